//! The send queue of a link.
//!
//! A short (single-frame) message is framed directly into its send buffer, a batch. A long message is split when it is
//! queued, one buffer per chunk. Either way the bytes are copied once. Batches and chunks are sent alternately. The
//! first few long messages are active, and send their chunks round-robin.
//!
//! A long message starts after everything queued before it, so it overtakes nothing. Later messages overtake it, unless
//! they are in the same lane: such a message waits behind it as a stream of one chunk. Consecutive short messages in
//! that lane share that chunk's buffer.
//!
//! Long, short and urgent messages have separate byte limits, so that large values never crowd out replies. Urgent
//! messages are sent first.
//!
//! Invariant: the sender observes the receiver's limits on messages in flight ([`LinkLimits::streams_max`],
//! [`LinkLimits::stream_bytes_max`]), so the receiver never has to reject one.

use std::collections::VecDeque;

use bytemuck::{Pod, Zeroable};

use super::SendError;
use crate::limits::LinkLimits;
use crate::peer_frame::{CHANNEL_CHUNK, FLAG_FIRST, HEADER_BYTES, Label, write};

/// Number of empty buffers kept for reuse.
const SPARE_BUFFERS: usize = 2;

/// The header in a message's first chunk.
#[derive(Debug, Clone, Copy, Pod, Zeroable)]
#[repr(C)]
pub(super) struct ChunkHead {
    pub(super) message_bytes: [u8; 4],
    pub(super) channel: u8,
    pub(super) zero: [u8; 3],
}

/// Frames that are sent in one buffer.
#[derive(Debug, Default)]
struct Batch {
    bytes: Vec<u8>,
    messages: usize,
}

/// A chunked message.
#[derive(Debug)]
struct Outgoing {
    /// The unsent chunks.
    chunks: VecDeque<Vec<u8>>,
    /// Bytes of the message.
    total: usize,
    /// One, plus the short messages that `join_last_stream` has appended.
    messages: usize,
    lane: Option<u32>,
    /// The message may start once `Outbox::batches` has reached this value.
    after_batches: u64,
}

#[derive(Debug)]
pub(super) struct Outbox {
    limits: LinkLimits,
    /// The batch being filled.
    open: Batch,
    /// Full batches, waiting to be sent.
    full: VecDeque<Batch>,
    /// The batch that is sent before all others.
    urgent: Batch,
    /// Number of batches sent.
    batches: u64,
    /// Chunked messages in queue order; the first `begun` are active and may send chunks.
    streams: VecDeque<Outgoing>,
    begun: usize,
    /// Total size of the active messages.
    begun_bytes: usize,
    /// Round-robin index into the active messages.
    turn: usize,
    next_stream: u32,
    /// The last buffer sent was a batch.
    is_chunks_turn: bool,
    spare: Vec<Vec<u8>>,
    bytes: usize,
    /// The part of `bytes` that belongs to messages longer than a chunk.
    long_bytes: usize,
    messages: usize,
}

impl Outbox {
    pub(super) fn new(limits: LinkLimits) -> Self {
        Self {
            limits,
            open: Batch::default(),
            full: VecDeque::new(),
            urgent: Batch::default(),
            batches: 0,
            streams: VecDeque::new(),
            begun: 0,
            begun_bytes: 0,
            turn: 0,
            next_stream: 0,
            is_chunks_turn: false,
            spare: Vec::new(),
            bytes: 0,
            long_bytes: 0,
            messages: 0,
        }
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn messages(&self) -> usize {
        self.messages
    }

    pub(super) fn is_empty(&self) -> bool {
        self.messages == 0
    }

    pub(super) fn push(&mut self, channel: u8, lane: Option<u32>, message: &[u8]) -> Result<(), SendError> {
        if message.len() > self.limits.message_bytes_max {
            return Err(SendError::TooLong { bytes: message.len(), most: self.limits.message_bytes_max });
        }
        let short_bytes = self.bytes - self.long_bytes - self.urgent.bytes.len();
        let waiting = if self.is_long(message.len()) { self.long_bytes } else { short_bytes };
        if waiting >= self.limits.queue_bytes_max || self.messages >= self.limits.queue_messages_max {
            return Err(SendError::Full);
        }
        self.messages += 1;
        // An empty message cannot be chunked, and has no content whose order could matter.
        let is_behind = lane.is_some() && self.streams.iter().any(|stream| stream.lane == lane);
        if is_behind && self.join_last_stream(channel, lane, message) {
            return Ok(());
        }
        if self.is_long(message.len()) || (is_behind && !message.is_empty()) {
            self.push_chunks(channel, lane, message);
            return Ok(());
        }
        let frame_bytes = HEADER_BYTES + message.len();
        if !self.open.bytes.is_empty() && self.open.bytes.len() + frame_bytes > self.limits.output_bytes {
            let next = Batch { bytes: self.spare.pop().unwrap_or_default(), messages: 0 };
            self.full.push_back(std::mem::replace(&mut self.open, next));
        }
        write(Label::message(channel), [message, &[]], &mut self.open.bytes);
        self.open.messages += 1;
        self.bytes += frame_bytes;
        Ok(())
    }

    /// Queues a single-frame message ahead of all but earlier urgent messages.
    pub(super) fn push_urgent(&mut self, channel: u8, message: &[u8]) -> Result<(), SendError> {
        if self.urgent.bytes.len() >= self.limits.queue_bytes_max {
            return Err(SendError::Full);
        }
        write(Label::message(channel), [message, &[]], &mut self.urgent.bytes);
        self.urgent.messages += 1;
        self.messages += 1;
        self.bytes += HEADER_BYTES + message.len();
        Ok(())
    }

    fn is_long(&self, message_bytes: usize) -> bool {
        message_bytes > self.limits.chunk_bytes
    }

    /// The value of `batches` once all queued short messages are sent.
    fn batches_queued(&self) -> u64 {
        self.batches + (self.full.len() + usize::from(self.open.messages > 0)) as u64
    }

    /// Appends a short message to the last stream, if that is a short message of the same lane. Without this, a lane
    /// that never runs empty would take one send for each message after its first long one.
    fn join_last_stream(&mut self, channel: u8, lane: Option<u32>, message: &[u8]) -> bool {
        let (after_batches, limits) = (self.batches_queued(), self.limits);
        let Some(last) = self.streams.back_mut() else { return false };
        let are_short = last.total.max(message.len()) <= limits.chunk_bytes;
        let follows = are_short && last.lane == lane && last.after_batches == after_batches;
        let frame_bytes = HEADER_BYTES + message.len();
        let has_room = |buffer: &&mut Vec<u8>| follows && buffer.len() + frame_bytes <= limits.output_bytes;
        let Some(buffer) = last.chunks.back_mut().filter(has_room) else { return false };
        write(Label::message(channel), [message, &[]], buffer);
        last.messages += 1;
        self.bytes += frame_bytes;
        true
    }

    fn push_chunks(&mut self, channel: u8, lane: Option<u32>, message: &[u8]) {
        let message_bytes = u32::try_from(message.len()).expect("limits: a message is at most 1 GiB").to_le_bytes();
        let head = ChunkHead { message_bytes, channel, zero: [0; 3] };
        let stream = self.next_stream;
        self.next_stream = self.next_stream.wrapping_add(1);
        let mut chunks = VecDeque::with_capacity(message.len().div_ceil(self.limits.chunk_bytes));
        for part in message.chunks(self.limits.chunk_bytes) {
            let is_first = chunks.is_empty();
            let head = if is_first { bytemuck::bytes_of(&head) } else { &[] };
            let flags = if is_first { FLAG_FIRST } else { 0 };
            let mut chunk = Vec::with_capacity(part.len() + head.len() + 3 * HEADER_BYTES);
            write(Label { channel: CHANNEL_CHUNK, flags, stream }, [head, part], &mut chunk);
            self.bytes += chunk.len();
            self.long_bytes += if self.is_long(message.len()) { chunk.len() } else { 0 };
            chunks.push_back(chunk);
        }
        let after_batches = self.batches_queued();
        self.streams.push_back(Outgoing { chunks, total: message.len(), messages: 1, lane, after_batches });
    }

    /// Returns the next buffer to send; it is empty if nothing is queued.
    pub(super) fn take(&mut self) -> Vec<u8> {
        if self.urgent.messages > 0 {
            let urgent = std::mem::take(&mut self.urgent);
            self.messages -= urgent.messages;
            self.bytes -= urgent.bytes.len();
            return urgent.bytes;
        }
        self.begin_streams();
        let has_batch = self.open.messages > 0 || !self.full.is_empty();
        let is_chunk = self.begun > 0 && (self.is_chunks_turn || !has_batch);
        assert!(is_chunk || has_batch || self.streams.is_empty(), "a long message waits for others only");
        self.is_chunks_turn = !is_chunk;
        let buffer = if is_chunk { self.take_chunk() } else { self.take_batch() };
        self.bytes -= buffer.len();
        buffer
    }

    fn take_batch(&mut self) -> Vec<u8> {
        let batch = self.full.pop_front().unwrap_or_else(|| {
            let next = Batch { bytes: self.spare.pop().unwrap_or_default(), messages: 0 };
            std::mem::replace(&mut self.open, next)
        });
        self.messages -= batch.messages;
        self.batches += u64::from(batch.messages > 0);
        batch.bytes
    }

    fn take_chunk(&mut self) -> Vec<u8> {
        self.turn = if self.turn < self.begun { self.turn } else { 0 };
        let stream = &mut self.streams[self.turn];
        let chunk = stream.chunks.pop_front().expect("a message leaves with its last chunk");
        self.long_bytes -= if stream.total > self.limits.chunk_bytes { chunk.len() } else { 0 };
        if stream.chunks.is_empty() {
            self.begun -= 1;
            self.begun_bytes -= stream.total;
            self.messages -= stream.messages;
            // The next stream moves to index `turn`, so it sends next.
            self.streams.remove(self.turn);
        } else {
            self.turn += 1;
        }
        chunk
    }

    /// Activates as many chunked messages as the receiver's limits allow.
    fn begin_streams(&mut self) {
        while self.begun < self.limits.streams_max
            && let Some(next) = self.streams.get(self.begun)
            && self.begun_bytes + next.total <= self.limits.stream_bytes_max
            && next.after_batches <= self.batches
            && !(next.lane.is_some() && self.streams.range(..self.begun).any(|begun| begun.lane == next.lane))
        {
            self.begun += 1;
            self.begun_bytes += next.total;
        }
    }

    /// Frees the buffers that hold no message.
    pub(super) fn trim(&mut self) {
        self.spare.clear();
        if self.open.messages == 0 {
            self.open = Batch::default();
        }
    }

    /// Keeps a sent buffer for reuse.
    pub(super) fn recycle(&mut self, mut buffer: Vec<u8>) {
        // Drop buffers that grew during a backlog: there are many links, and most are idle.
        if self.spare.len() < SPARE_BUFFERS && buffer.capacity() <= 2 * self.limits.chunk_bytes {
            buffer.clear();
            self.spare.push(buffer);
        }
    }
}
