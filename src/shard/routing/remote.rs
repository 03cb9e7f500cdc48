//! Parts of whole-keyspace commands that run on other nodes: their wire format and their validation.
//!
//! ```text
//!  Channel::Command    token u64 | flags u32 | RESP command
//!  Channel::Reply      token u64 | RESP reply                       little-endian; the token is the sender's
//! ```
//!
//! The flags are [`RequestFlags`]. Their partition field holds the partition of a command on a slot, or the end of a
//! SCAN's walk ([`step_until`]). Commands and replies from another node are validated, because it may run another
//! version or have a bug.
//!
//! Invariant: the parts in flight are bounded, and each ends once: with its reply, its timeout, or the loss of its
//! node.

mod asked;
mod served;
#[cfg(test)]
mod tests;

use annulus_net::resp::writer;

use crate::commands::Args;
use crate::shard::routing::mesh::RequestFlags;

pub use crate::shard::core::part_reply::{Expected, StepReply, decode_reply, encode_reply, read_step};
pub use crate::shard::execution::scan::{step_end, step_until};
pub use asked::{Asked, Given};
pub use served::{Part, check, parser};

/// Appends a message for `Channel::Command`.
pub fn encode_command(out: &mut Vec<u8>, token: u64, flags: RequestFlags, args: Args<'_>) {
    assert!(!args.is_empty(), "a command has a name");
    out.extend_from_slice(&token.to_le_bytes());
    out.extend_from_slice(&flags.to_bits().to_le_bytes());
    writer::array_header(out, args.len());
    args.iter().for_each(|arg| writer::bulk(out, arg));
}

/// Splits a message into token, flags and command; `None` if it is malformed. The command is not validated.
pub fn decode_command(message: &[u8]) -> Option<(u64, RequestFlags, &[u8])> {
    let (token, rest) = message.split_first_chunk()?;
    let (bits, command) = rest.split_first_chunk()?;
    Some((u64::from_le_bytes(*token), RequestFlags::from_bits(u32::from_le_bytes(*bits))?, command))
}
