//! The failure detector's output: payloads to send and notices, in reusable buffers.
//!
//! Invariant: a span indexes the bytes of the `Output` that it came from.

use std::net::SocketAddr;

use super::identity::Identity;
use crate::data_plane::effect::Span;

/// A change that the failure detector reports.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Notice {
    /// A member is live, for the first time or again.
    Up(Identity),
    /// A member is declared dead, or has left.
    Down(Identity),
    /// A member has a new identity, because it restarted or was declared dead. Does not imply that it is live.
    Replaced {
        /// The old identity.
        before: Identity,
        /// The new identity.
        after: Identity,
    },
    /// At least one member is live.
    Connected,
    /// No member is live.
    Alone,
    /// This node was declared dead and has started a new session. The member that reported this must learn of the
    /// session.
    Renewed {
        /// The member that reported it, or this node if none did.
        by: Identity,
    },
    /// Other members know a later generation of this node, or its sessions are exhausted. It needs a greater
    /// generation.
    Superseded {
        /// The greatest generation that was used.
        generation: u32,
    },
}

/// A datagram payload to send.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Sending {
    /// The destination.
    pub to: SocketAddr,
    /// The payload's position in the output.
    pub bytes: Span,
}

/// The payloads and notices produced since the last `clear`.
#[derive(Debug, Default)]
pub struct Output {
    sendings: Vec<Sending>,
    bytes: Vec<u8>,
    notices: Vec<Notice>,
}

impl Output {
    /// The payloads to send, in order.
    #[must_use]
    pub fn sendings(&self) -> &[Sending] {
        &self.sendings
    }

    /// The notices, in order.
    #[must_use]
    pub fn notices(&self) -> &[Notice] {
        &self.notices
    }

    /// The bytes of a span of this output.
    #[must_use]
    pub fn bytes(&self, span: &Span) -> &[u8] {
        self.bytes.get(span.start as usize..span.end as usize).expect("a span is of the list that it came with")
    }

    /// Empties the buffers and keeps their capacity.
    pub fn clear(&mut self) {
        self.sendings.clear();
        self.bytes.clear();
        self.notices.clear();
    }

    pub(super) fn notify(&mut self, notice: Notice) {
        self.notices.push(notice);
    }

    pub(super) fn send(&mut self, to: SocketAddr, bytes: &[u8]) {
        let limit = "what one event makes fits 4 GiB";
        let start = u32::try_from(self.bytes.len()).expect(limit);
        self.bytes.extend_from_slice(bytes);
        let end = u32::try_from(self.bytes.len()).expect(limit);
        self.sendings.push(Sending { to, bytes: start..end });
    }
}
