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
