//! Reassembly of chunked messages.
//!
//! The first chunk of a message begins with
//!
//! ```text
//!  0  4  bytes of the message
//!  4  1  its channel
//!  5  3  zero
//! ```
//!
//! Invariant: the number of incomplete messages and their announced bytes stay within the limits.

use super::outbox::ChunkHead;
use crate::limits::{CHUNK_HEAD_BYTES, LinkLimits};
use crate::peer_frame::{CHANNELS_RESERVED, FLAG_FIRST, Label};

/// An invalid chunk, which closes the connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum StreamError {
    /// The chunk belongs to no open stream.
    #[error("a chunk of a message that has not begun")]
    Unknown,
    /// A first chunk reuses the stream number of an incomplete message.
    #[error("a message begins twice")]
    Twice,
    /// The chunk is empty, overruns its message, or has invalid fields.
    #[error("a malformed chunk")]
    Malformed,
    /// The announced length exceeds the message size limit.
    #[error("a message of {0} bytes is announced")]
    TooLong(usize),
    /// Too many messages, or too many bytes, are in flight.
    #[error("too many messages are in flight")]
    TooMany,
}

#[derive(Debug)]
struct Incoming {
    stream: u32,
    channel: u8,
    message: Vec<u8>,
    /// Bytes of the whole message.
    total: usize,
}

#[derive(Debug)]
pub(super) struct IncomingStreams {
    limits: LinkLimits,
    /// The incomplete messages. There are few, so a linear search suffices.
    under_way: Vec<Incoming>,
    /// Total announced size of the incomplete messages.
    bytes: usize,
}

impl IncomingStreams {
    pub(super) fn new(limits: LinkLimits) -> Self {
        Self { limits, under_way: Vec::new(), bytes: 0 }
    }

    /// Total announced size of the incomplete messages.
    #[cfg(test)]
    pub(super) fn announced_bytes(&self) -> usize {
        self.bytes
    }

    /// Adds a chunk. Returns the channel and the message if it is now complete.
    pub(super) fn take(&mut self, label: Label, payload: &[u8]) -> Result<Option<(u8, Vec<u8>)>, StreamError> {
        let found = self.under_way.iter().position(|incoming| incoming.stream == label.stream);
        let (at, part) = match (label.flags, found) {
            (0, Some(at)) => (at, payload),
            (0, None) => return Err(StreamError::Unknown),
            (FLAG_FIRST, Some(_)) => return Err(StreamError::Twice),
            (FLAG_FIRST, None) => (self.under_way.len(), self.begin(label.stream, payload)?),
            _ => return Err(StreamError::Malformed),
        };
        let incoming = &mut self.under_way[at];
        if part.is_empty() || part.len() > incoming.total - incoming.message.len() {
            return Err(StreamError::Malformed);
        }
        incoming.message.extend_from_slice(part);
        if incoming.message.len() < incoming.total {
            return Ok(None);
        }
        let whole = self.under_way.swap_remove(at);
        self.bytes -= whole.total;
        Ok(Some((whole.channel, whole.message)))
    }

    /// Opens a stream, and returns the message bytes of its first chunk.
    fn begin<'a>(&mut self, stream: u32, payload: &'a [u8]) -> Result<&'a [u8], StreamError> {
        let (head, part) = payload.split_at_checked(CHUNK_HEAD_BYTES).ok_or(StreamError::Malformed)?;
        let head: ChunkHead = bytemuck::pod_read_unaligned(head);
        let total = u32::from_le_bytes(head.message_bytes) as usize;
        if head.zero != [0; 3] || head.channel >= CHANNELS_RESERVED {
            return Err(StreamError::Malformed);
        }
        if total > self.limits.message_bytes_max {
            return Err(StreamError::TooLong(total));
        }
        if self.under_way.len() == self.limits.streams_max || self.bytes + total > self.limits.stream_bytes_max {
            return Err(StreamError::TooMany);
        }
        self.bytes += total;
        self.under_way.push(Incoming { stream, channel: head.channel, message: Vec::with_capacity(total), total });
        Ok(part)
    }
}
