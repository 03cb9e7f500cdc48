//! Durability modes.

/// The durability guarantee of an acknowledged write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Durability {
    /// A reply means the write is on stable storage.
    Sync,
    /// Replies at once; on stable storage within the configured `interval`.
    Interval,
    /// Values live in memory only.
    Memory,
}

impl Durability {
    /// As written in the configuration.
    pub fn name(self) -> &'static str {
        match self {
            Self::Sync => "sync",
            Self::Interval => "interval",
            Self::Memory => "memory",
        }
    }
}
