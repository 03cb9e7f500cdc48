//! Annulus: an always-writeable key-value store after Dynamo (DeCandia et al. 2007). It runs one thread per core on
//! io_uring and speaks the Redis protocol.
//!
//! The modules, from the outermost layer inwards. A module uses only those listed below it.
//!
//! | module | contents |
//! |---|---|
//! | [`command_line`] | the subcommands: `serve`, `dev`, `check`, `admin`, `restore`, `help`, completions |
//! | [`manual`] | the user manual and its search |
//! | [`boot`] | node startup and shutdown |
//! | [`control`] | the control plane's thread: runs the node's protocol and carries out its effects |
//! | [`mod@env`] | a core's runtime: executor, io_uring, disk and clock. No other module names them |
//! | [`shard`] | per-core state: clients, routing, execution |
//! | `console` | the HTTP port: health, metrics and the web console |
//! | `backup` | scheduled backups: threads beside the cores, which read as a client |
//! | [`commands`] | command handlers; one row per command, one file per family |
//! | [`node`] | per-node state: identity, cluster view, metrics, logging, snapshots |
//! | [`peers`] | frames and links to the cores of other nodes; messages are opaque to it |
//! | `client` | the client's side of RESP: pipelines and replies |
//! | [`config`], [`limits`] | the typed configuration, and all fixed limits |
//!
//! Separate crates hold the storage engine (`annulus_engine`), the replication protocol (`annulus_cluster`), the
//! versioned objects that both use (`annulus_object`), the adapter between the two (`annulus_replica_store`), node
//! identity and the mapping of keys to cores (`annulus_node_meta`), and io_uring with the codecs (`annulus_net`).

mod backup;
pub mod boot;
mod bugs;
mod client;
pub mod command_line;
pub mod commands;
mod compat;
pub mod config;
mod console;
pub mod control;
pub mod env;
pub mod limits;
pub mod manual;
pub mod node;
pub mod peers;
pub mod shard;

pub use annulus_node_meta as node_meta;
#[cfg(feature = "testing")]
pub use backup::simulated::{BackupConnection, SimulatedBackups, SimulatedRun};
#[cfg(feature = "testing")]
pub use bugs::deliberate_bug;

#[doc(hidden)]
pub use compat::*;
