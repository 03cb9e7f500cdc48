//! The codec for the RDB files and DUMP payloads of Redis and Valkey. It opens no file and no socket.
//!
//! [`Reader`] and [`restore`] read every encoding of Redis up to RDB version 14 and of Valkey's version 80. [`Writer`]
//! and [`dump`] write the plain types, which both families load, except that each has its own for field expiries.
//! The format is defined by `rdb.c` of each family.
//!
//! ```text
//! file     header (opcode operands | type key value)* 0xFF CRC-64     reader.rs, writer.rs
//! payload  type value version CRC-64                                  payload.rs
//! value    decode.rs (kept), skip.rs (read past), encode.rs
//!            packed/: listpack, ziplist, zipmap and intset, each inside one string
//!            stream/: entries and consumer groups; spool.rs holds the entries of a large stream
//! string   a length and bytes, an integer, or LZF                     input.rs, lzf.rs
//! ```
//!
//! RESTORE runs the decoder on a client's bytes inside a node, where a panic ends the process. The decoder therefore
//! allocates by the bytes that it has read, never by an announced length, and each turn of a loop consumes a byte.

mod collector;
mod decode;
mod encode;
mod error;
mod format;
mod functions;
mod input;
mod lzf;
mod packed;
mod payload;
mod reader;
mod skip;
mod spool;
pub mod stream;
#[cfg(test)]
mod tests;
mod value;
mod value_ref;
mod writer;

pub use error::{PayloadError, ReadError};
pub use format::Family;
pub use functions::{dump_libraries, restore_libraries};
pub use payload::{dump, restore, restore_with_spool};
pub use reader::{Entry, Reader};
pub use spool::{Blob, Spool};
pub use value::{ExpiringField, Limits, Unsupported, Value};
pub use value_ref::{ExpiringFieldRef, ValueRef};
pub use writer::Writer;
