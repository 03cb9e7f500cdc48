//! The commands: what each one does, one file per family, and the table that says how each is routed. The
//! families are in the folders `data`, `connection`, `server` and `admin`.
//!
//! A data command works on one key, on the core that owns it. Its row stands beside its handler, and `call` describes
//! the interface. The commands of [`dynamo`] use the replication protocol directly. Session commands ([`session::run`])
//! are answered by the client's own core, or by every core through a gather.

pub mod admin;
pub(crate) mod call;
pub(crate) mod compression;
pub mod connection;
pub mod data;
pub(crate) mod detached;
pub(crate) mod draft;
mod draft_tree;
pub mod error_replies;
pub(crate) mod events;
pub mod failures;
pub(crate) mod fields;
#[cfg(feature = "testing")]
pub mod fuzzing;
pub mod glob;
pub(crate) mod growth;
pub mod owned_args;
pub(crate) mod paged;
pub(crate) mod read_object;
pub(crate) mod request_memory;
pub mod server;
pub mod session;
pub(crate) mod steps;
pub mod table;
pub(crate) mod transaction;
pub mod unit;

// A module in a folder also has a short path, which released programs use.
use admin::salvage;
pub(crate) use admin::{backup, survey};
pub use connection::{acknowledged, acl, client, client_state, consistency, messages, transactions};
use data::{bitmap, dump, float, hyperloglog, list, set, sort, sorted_set};
pub(crate) use data::{blocking, elements, hash, range, several_keys, stream};
pub use data::{changes, dynamo, expiry, keys, scan_options, scripts, strings};
pub use server::{cluster, describe, info, latency, sentinel, slowlog};

/// The released name of `connection::failed_setup`.
pub mod astray {
    pub use crate::commands::connection::failed_setup::FailedSetup as Astray;
}

#[doc(hidden)]
pub use crate::compat::in_commands::*;

/// A command's arguments, its name first.
pub type Args<'a> = &'a [&'a [u8]];

/// Parses a yes/no option. The error is the reply.
fn yes_or_no(option: &str, argument: &[u8]) -> Result<bool, String> {
    match argument.to_ascii_lowercase().as_slice() {
        b"yes" => Ok(true),
        b"no" => Ok(false),
        _ => Err(format!("ERR {option} must be yes or no")),
    }
}
