//! The commands: what each one does, one file per family, and the table that says how each is routed.
//!
//! A data command works on one key, on the core that owns it. Its row stands beside its handler, and `call` describes
//! the interface. The commands of [`dynamo`] use the replication protocol directly. Session commands ([`session::run`])
//! are answered by the client's own core, or by every core through a gather.

pub mod acknowledged;
pub mod acl;
pub mod admin;
pub mod astray;
pub(crate) mod backup;
mod bitmap;
pub(crate) mod blocking;
pub(crate) mod call;
pub mod changes;
pub mod client;
pub mod client_state;
pub mod cluster;
pub mod connection;
pub mod consistency;
pub mod data;
pub mod describe;
pub(crate) mod draft;
mod draft_tree;
mod dump;
pub mod dynamo;
pub(crate) mod elements;
pub mod error_replies;
pub mod expiry;
pub mod failures;
pub(crate) mod fields;
mod float;
pub mod glob;
mod hash;
mod hyperloglog;
pub mod info;
pub mod keys;
pub mod latency;
mod list;
pub mod messages;
pub mod packed;
pub(crate) mod paged;
pub(crate) mod range;
mod salvage;
pub mod scan_options;
pub mod scripts;
pub mod sentinel;
pub mod server;
pub mod session;
mod set;
pub(crate) mod several_keys;
pub mod slowlog;
mod sort;
mod sorted_set;
pub mod strings;
pub(crate) mod survey;
pub mod table;
pub mod transactions;
pub mod unit;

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
