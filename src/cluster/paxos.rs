//! CASPaxos (Rystsov, 2018): linearizable read-modify-write of one key, without a leader or a log.

pub mod acceptor;
pub(crate) mod drain;
pub(crate) mod lease;
pub(crate) mod proposer;
pub(crate) mod unanimous;
pub(crate) mod unsynced;
