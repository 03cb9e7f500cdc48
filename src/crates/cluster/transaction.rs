//! The decisions of two-phase commit over CASPaxos (after Gray and Lamport, "Consensus on Transaction Commit", 2006): which
//! locks a batch of transactions waits for, and what a round on its commit record means. The server's
//! `shard::execution::transaction` runs the rounds.

pub mod decision;
pub mod lock_set;
