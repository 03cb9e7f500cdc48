//! The channel numbers of messages on a link.
//!
//! Invariant: a number never changes its meaning. The markers of a cut have the number 8. The link layer reserves the numbers from
//! [`annulus_net::peer_frame::CHANNELS_RESERVED`] up.

/// The kind of a message, which selects its handler.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Channel {
    /// A message of the data plane, between the cores that have the same partitions.
    Data,
    /// A message of the control plane, between cores 0.
    Control,
    /// A command forwarded to another node's core.
    Command,
    /// The reply to a forwarded command.
    Reply,
    /// A message about a key that blocked clients wait for.
    Signal,
    /// A request to record the work on a key, for DYN.TRACE. Since version 9.
    Trace,
    /// The messages of a snapshot, such as a list of the anchors of large collections. Since version 10.
    Anchors,
}

impl Channel {
    /// The channel's number on the wire.
    pub const fn number(self) -> u8 {
        match self {
            Self::Data => 1,
            Self::Control => 2,
            Self::Command => 3,
            Self::Reply => 4,
            Self::Signal => 5,
            Self::Trace => 6,
            Self::Anchors => 7,
        }
    }

    /// Decodes a wire number; `None` if it is unknown.
    pub const fn from_number(number: u8) -> Option<Self> {
        match number {
            1 => Some(Self::Data),
            2 => Some(Self::Control),
            3 => Some(Self::Command),
            4 => Some(Self::Reply),
            5 => Some(Self::Signal),
            6 => Some(Self::Trace),
            7 => Some(Self::Anchors),
            _ => None,
        }
    }
}
