//! The Dynamo protocol of a node (DeCandia et al., 2007), as pure code: events in, effects out.
//!
//! Its driver has the sockets and the disk: the shard loop in production, the simulator in tests. This crate reads no
//! clock, draws no random number, starts no thread, and iterates in a fixed order: the same events give the same
//! effects.
//!
//! * The data plane runs on each core. An [`data_plane::event::Event`] goes into the [`shard::Shard`], which answers
//!   with [`data_plane::effect::Effects`]. `coordinator` runs clients' reads and writes, `replica` answers other
//!   coordinators and keeps hints, [`paxos`] orders read-modify-write commands, [`anti_entropy`] compares replicas,
//!   `gc` purges tombstones, and [`rebalance`] moves partitions.
//! * The [`control_plane`] runs once on each node. It gossips the membership map and detects failures. [`placement`]
//!   derives the ring from that map, and the data plane sees the result as [`placement::route::Routes`].
//!
//! The README of this directory states the rules and invariants that comments name by letter and number.
#![forbid(unsafe_code)]
#![warn(clippy::match_bool)]

pub mod anti_entropy;
pub mod base;
mod bugs;
mod compat;
pub mod control_plane;
mod coordinator;
pub mod data_plane;
mod gc;
pub mod paxos;
pub mod placement;
pub mod rebalance;
mod replica;
pub mod shard;
pub mod transaction;

pub use bugs::DELIBERATE_BUGS;
#[doc(hidden)]
pub use compat::*;
pub use coordinator::forward::dot_range::SetInDoubt;
pub use coordinator::read_resolver::merge_replicas;
