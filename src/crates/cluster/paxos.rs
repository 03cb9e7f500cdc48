//! CASPaxos (Rystsov, 2018): linearizable read-modify-write of one key, without a leader or a log.

pub mod acceptor;
pub(crate) mod conditional;
pub(crate) mod drain;
pub(crate) mod lease;
pub(crate) mod proposer;
pub(crate) mod unanimous;
pub(crate) mod unsynced;

/// A hint with which transactions avoid deadlocks. A *lock* is a round that was prepared with
/// [`crate::data_plane::cut_off::RequestOptions::IS_LOCK`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Contention {
    /// A client's round is queued behind a lock, on this core or at the acceptor that proposes it.
    Blocked,
    /// Another round waits for a lock that a client of this core holds.
    Awaited,
}

/// What a node knows about its own copy of a key, which has at most one version.
#[derive(Debug, Clone, Copy)]
pub struct OwnCopy {
    is_chosen: bool,
    is_forgotten: bool,
    is_free: bool,
}

impl OwnCopy {
    /// Whether every later round finds this version, or one that follows from it (rule S18).
    #[must_use]
    pub fn is_chosen(self) -> bool {
        self.is_chosen
    }

    /// Whether it is a Paxos write of so long ago that no node is likely to remember its commit.
    #[must_use]
    pub fn is_forgotten(self) -> bool {
        self.is_forgotten
    }

    /// Whether a conditional accept is likely to succeed on it.
    #[must_use]
    pub fn is_free(self) -> bool {
        self.is_free
    }
}
