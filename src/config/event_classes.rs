//! The value of `notify-keyspace-events`: which keyspace events are published, and on which channels.

use std::fmt::{self, Write};

/// The letter of each bit. The membership map stores the bits, so a new letter goes last.
const LETTERS: &str = "g$lshzxetdnKEm";

/// A set of Redis' event classes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct EventClasses(pub(crate) u16);

impl EventClasses {
    pub(crate) const SETTING: &str = "notify-keyspace-events";

    pub(crate) const NONE: Self = Self(0);
    pub(crate) const GENERIC: Self = Self(1);
    pub(crate) const STRING: Self = Self(1 << 1);
    pub(crate) const LIST: Self = Self(1 << 2);
    pub(crate) const SET: Self = Self(1 << 3);
    pub(crate) const HASH: Self = Self(1 << 4);
    pub(crate) const SORTED_SET: Self = Self(1 << 5);
    pub(crate) const EXPIRED: Self = Self(1 << 6);
    pub(crate) const EVICTED: Self = Self(1 << 7);
    pub(crate) const STREAM: Self = Self(1 << 8);
    pub(crate) const NEW: Self = Self(1 << 10);
    pub(crate) const KEYSPACE: Self = Self(1 << 11);
    pub(crate) const KEYEVENT: Self = Self(1 << 12);
    pub(crate) const MISS: Self = Self(1 << 13);
    /// The letter `A`.
    const ALL: Self = Self(Self::NEW.0 - 1);

    /// The error is Redis' text.
    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        let bits_of = |letter| if letter == 'A' { Some(Self::ALL.0) } else { LETTERS.find(letter).map(|at| 1 << at) };
        let bits = text.chars().try_fold(0, |bits, letter| Some(bits | bits_of(letter)?));
        bits.map(Self).ok_or_else(|| "Invalid event class character. Use 'Ag$lshzxeKEtmdn'.".to_owned())
    }

    #[inline]
    pub(crate) fn has(self, other: Self) -> bool {
        self.0 & other.0 == other.0
    }

    pub(crate) fn without(self, other: Self) -> Self {
        Self(self.0 & !other.0)
    }

    /// No class is in force without a kind of channel.
    pub(crate) fn in_force(self) -> Self {
        if self.has(Self::KEYSPACE) || self.has(Self::KEYEVENT) { self } else { Self::NONE }
    }
}

impl fmt::Display for EventClasses {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.has(Self::ALL) {
            return write!(formatter, "A{}", self.without(Self::ALL));
        }
        let mut letters = LETTERS.char_indices().filter(|(at, _)| self.has(Self(1 << at)));
        letters.try_for_each(|(_, letter)| formatter.write_char(letter))
    }
}
