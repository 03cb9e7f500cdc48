//! Annulus: an always-writeable key-value store, one thread per core on io_uring, spoken to in the Redis protocol.
//!
//! The rooms of this crate, from the door inwards. A module uses those below its own, never those above.
//!
//! | room | what it holds |
//! |---|---|
//! | [`command_line`] | what a person types: `serve`, `dev`, `check`, `admin`, `restore`, `help`, completions |
//! | [`manual`] | the pages for users, and the search in them |
//! | [`boot`] | the one place that starts and ends a node |
//! | [`control`] | the control plane's thread: runs the protocol of a node, carries out its effects |
//! | [`mod@env`] | what runs a core: the executor, the ring, the disk, the clock. Nothing else names them |
//! | [`shard`] | what exists once per core: clients, routing, execution |
//! | [`commands`] | what each command does; one row per command, one file per family |
//! | [`node`] | what exists once per node: who it is, the view of the cluster, metrics, HTTP, logging, snapshots |
//! | [`peers`] | frames and links to cores of other nodes: carries messages, does not read them |
//! | [`config`], [`limits`] | one typed configuration, and every fixed bound |
//!
//! The store (`annulus_engine`), the replication protocol (`annulus_cluster`), what both share (`annulus_object`), the engine
//! as the protocol sees it (`annulus_replica_store`), who a node is and which core has a key (`annulus_node_meta`) and the ring with the codecs (`annulus_net`) are crates of their own.

pub mod boot;
pub mod command_line;
pub mod commands;
mod compat;
pub mod config;
pub mod control;
pub mod env;
pub mod limits;
pub mod manual;
pub mod node;
pub mod peers;
pub mod shard;

pub use annulus_node_meta as node_meta;

#[doc(hidden)]
pub use compat::*;
