//! The root of a test program with only the commands and the layers below them. It compiles several times faster than
//! the whole library:
//!
//!     cargo test --workspace --test commands strings
//!
//! The library's own unit tests include all of these tests, so `cargo test --workspace` leaves this program out.

#![allow(dead_code, unreachable_pub, unused_imports, reason = "the layers above and the released paths are missing")]

mod bugs;
pub mod commands;
pub mod config;
pub mod limits;
pub mod node;
pub mod peers;

pub use annulus_node_meta as node_meta;

/// No test uses the released paths, and some of them lead to higher layers.
mod compat {
    pub(crate) mod in_commands {}
    pub(crate) mod in_data {}
    pub(crate) mod in_dynamo {}
    pub(crate) mod in_node {}
    pub(crate) mod in_unit {}
}
