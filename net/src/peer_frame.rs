//! Framing between nodes: a fixed header and a payload.
//!
//! ```text
//!  0  4  CRC-32 of everything after this field
//!  4  4  bytes of the payload
//!  8  1  channel
//!  9  1  flags
//! 10  2  zero
//! 12  4  stream, or ping number
//! 16     the payload
//! ```
//!
//! Integers are little-endian. Channels below [`CHANNELS_RESERVED`] belong to the link's user; this crate does not
//! interpret them.
//!
//! Invariant: only complete frames with a valid checksum are returned. On any input, the decoder buffers at most one
//! incomplete frame, and returns an error rather than panicking.

#[cfg(test)]
mod tests;

use bytemuck::{Pod, Zeroable};

/// Size of the frame header.
pub const HEADER_BYTES: usize = size_of::<Header>();
/// Maximum payload size; longer messages are sent in chunks.
pub const PAYLOAD_BYTES_MAX: usize = 256 << 10;

/// The first channel that is not for messages.
pub const CHANNELS_RESERVED: u8 = 0xf0;
/// A part of a message that is too long for one frame.
pub const CHANNEL_CHUNK: u8 = 0xf0;
/// A heartbeat ping.
pub const CHANNEL_QUESTION: u8 = 0xf1;
/// A heartbeat pong.
pub const CHANNEL_ANSWER: u8 = 0xf2;
/// Frames of the [`crate::handshake`], before the link is established.
pub const CHANNEL_HANDSHAKE: u8 = 0xff;

/// Marks the first chunk of a stream, which starts with the message's length and channel.
pub const FLAG_FIRST: u8 = 1;

/// The header in wire layout.
#[derive(Debug, Clone, Copy, Pod, Zeroable)]
#[repr(C)]
struct Header {
    checksum: [u8; 4],
    payload_bytes: [u8; 4],
    channel: u8,
    flags: u8,
    zero: [u8; 2],
    stream: [u8; 4],
}

impl Header {
    fn payload_bytes(&self) -> usize {
        u32::from_le_bytes(self.payload_bytes) as usize
    }

    /// Validates the header before the payload arrives, so that nothing is allocated for an illegal length.
    fn check(&self, payload_bytes_max: usize) -> Result<(), FrameError> {
        if self.payload_bytes() > payload_bytes_max {
            return Err(FrameError::TooLong { bytes: self.payload_bytes(), most: payload_bytes_max });
        }
        if self.zero != [0; 2] { Err(FrameError::Malformed) } else { Ok(()) }
    }
}

/// A frame's metadata.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Label {
    /// The channel, which selects the consumer.
    pub channel: u8,
    /// [`FLAG_FIRST`] on a first chunk, otherwise 0.
    pub flags: u8,
    /// A chunk's stream number, or the number of a ping or pong; otherwise 0.
    pub stream: u32,
}

impl Label {
    /// The label of a single-frame message.
    pub const fn message(channel: u8) -> Self {
        Self { channel, flags: 0, stream: 0 }
    }
}

/// A frame with a verified checksum.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Frame<'a> {
    /// Channel, flags and stream.
    pub label: Label,
    /// The bytes after the header.
    pub payload: &'a [u8],
}

/// A framing error. The connection is unusable afterwards, because the next frame boundary is unknown.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum FrameError {
    /// The announced payload exceeds the limit.
    #[error("a frame of {bytes} bytes; the maximum is {most}")]
    TooLong {
        /// The announced length.
        bytes: usize,
        /// The limit.
        most: usize,
    },
    /// The checksum is wrong.
    #[error("a frame's checksum is wrong")]
    Damaged,
    /// The header is invalid.
    #[error("a frame's header is malformed")]
    Malformed,
}

/// Appends a frame whose payload is the concatenation of `parts`. Asserts that it fits [`PAYLOAD_BYTES_MAX`].
pub fn write(label: Label, parts: [&[u8]; 2], out: &mut Vec<u8>) {
    let bytes = parts[0].len() + parts[1].len();
    assert!(bytes <= PAYLOAD_BYTES_MAX, "longer payloads are chunked");
    let payload_bytes = u32::try_from(bytes).expect("below the maximum").to_le_bytes();
    let Label { channel, flags, stream } = label;
    let header = Header { checksum: [0; 4], payload_bytes, channel, flags, zero: [0; 2], stream: stream.to_le_bytes() };
    let start = out.len();
    out.reserve(HEADER_BYTES + bytes);
    out.extend_from_slice(bytemuck::bytes_of(&header));
    parts.iter().for_each(|part| out.extend_from_slice(part));
    let sum = checksum(&out[start..]).to_le_bytes();
    out[start..start + sum.len()].copy_from_slice(&sum);
}

/// Checksums a frame in one call: each extra call costs about as much as a short message.
fn checksum(frame: &[u8]) -> u32 {
    crc32fast::hash(&frame[size_of::<u32>()..])
}

/// Returns the length of the frame at the start of `bytes`, or the header's length if the header is incomplete.
fn needed(bytes: &[u8], payload_bytes_max: usize) -> Result<usize, FrameError> {
    let Some(head) = bytes.get(..HEADER_BYTES) else {
        return Ok(HEADER_BYTES);
    };
    let header: Header = bytemuck::pod_read_unaligned(head);
    header.check(payload_bytes_max)?;
    Ok(HEADER_BYTES + header.payload_bytes())
}

/// Verifies and decodes `bytes`, which must be exactly one frame.
fn check(bytes: &[u8]) -> Result<Frame<'_>, FrameError> {
    let (head, payload) = bytes.split_at_checked(HEADER_BYTES).ok_or(FrameError::Malformed)?;
    let header: Header = bytemuck::pod_read_unaligned(head);
    if checksum(bytes) != u32::from_le_bytes(header.checksum) {
        return Err(FrameError::Damaged);
    }
    let label = Label { channel: header.channel, flags: header.flags, stream: u32::from_le_bytes(header.stream) };
    Ok(Frame { label, payload })
}

/// Returns the payload length that a header announces, for callers that read one frame at a time.
///
/// Errors: see [`FrameError`]. The checksum is not verified, because the payload has not been read yet.
pub fn announced_bytes(header: &[u8; HEADER_BYTES], payload_bytes_max: usize) -> Result<usize, FrameError> {
    let header: Header = bytemuck::pod_read_unaligned(header);
    header.check(payload_bytes_max)?;
    Ok(header.payload_bytes())
}

/// Decodes a buffer that holds exactly one frame.
///
/// Errors: see [`FrameError`]; a truncated frame is `Malformed`.
pub fn decode_one(bytes: &[u8], payload_bytes_max: usize) -> Result<Frame<'_>, FrameError> {
    let is_whole = bytes.len() == needed(bytes, payload_bytes_max)?;
    if is_whole { check(bytes) } else { Err(FrameError::Malformed) }
}

/// An incremental frame decoder. A frame that arrives in one piece is borrowed from the receive buffer; any other is
/// copied once.
#[derive(Debug, Default)]
pub struct FrameDecoder {
    /// The received part of an incomplete frame.
    unfinished: Vec<u8>,
    /// `unfinished` holds a frame that has already been returned.
    is_given: bool,
}

impl FrameDecoder {
    /// Buffer capacity that is kept for the next incomplete frame.
    const KEEP_BYTES: usize = 64 << 10;

    /// Creates a decoder at a frame boundary.
    pub fn new() -> Self {
        Self::default()
    }

    /// Returns the next frame, and advances `received` past the consumed bytes. After `None`, `received` is empty.
    ///
    /// Errors: see [`FrameError`]; close the connection and discard the decoder.
    pub fn next<'s, 'r: 's>(&'s mut self, received: &mut &'r [u8]) -> Result<Option<Frame<'s>>, FrameError> {
        if self.is_given {
            self.is_given = false;
            self.unfinished.clear();
            self.unfinished.shrink_to(Self::KEEP_BYTES);
        }
        if self.unfinished.is_empty() {
            let needed = needed(received, PAYLOAD_BYTES_MAX)?;
            if let Some((frame, rest)) = received.split_at_checked(needed) {
                *received = rest;
                return check(frame).map(Some);
            }
        }
        loop {
            let missing = needed(&self.unfinished, PAYLOAD_BYTES_MAX)? - self.unfinished.len();
            if missing == 0 {
                break;
            }
            if received.is_empty() {
                return Ok(None);
            }
            let (taken, rest) = received.split_at(missing.min(received.len()));
            self.unfinished.reserve_exact(missing);
            self.unfinished.extend_from_slice(taken);
            *received = rest;
        }
        self.is_given = true;
        check(&self.unfinished).map(Some)
    }

    /// Frees the buffer, unless it holds an incomplete frame.
    pub(crate) fn trim(&mut self) {
        if self.unfinished_bytes() == 0 {
            *self = Self::new();
        }
    }

    /// Buffered bytes of an incomplete frame.
    pub fn unfinished_bytes(&self) -> usize {
        if self.is_given { 0 } else { self.unfinished.len() }
    }
}
