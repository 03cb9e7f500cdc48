//! An established connection between cores of two nodes, as a state machine without I/O or clock. It turns messages
//! into send buffers, and received bytes into messages.
//!
//! ```text
//! send ──▶ outbox ── take_output ──▶ one buffer to send ──▶ on_sent
//!            ▲ pings and pongs                                   at most one buffer is in flight
//! on_received ──▶ decoder ──▶ whole messages ──▶ deliver
//!                         └─▶ chunks ──▶ incoming streams ──▶ whole messages ──▶ deliver
//! ```
//!
//! Single-frame messages arrive in order. Longer messages are split into interleaved chunks, and later messages may
//! overtake them, so that a large value causes no head-of-line blocking. Only messages in the same lane stay in order
//! regardless of length.
//!
//! Times are microseconds of a monotonic clock that pauses while this process is stopped, so that a resumed process
//! does not consider its peers dead.
//!
//! Invariants: whatever the peer sends, at most [`LinkLimits::stream_bytes_max`] plus one frame is buffered for it. A
//! message that [`Link::send`] has accepted is sent unless the connection closes.

mod heartbeat;
mod outbox;
mod streams;
#[cfg(test)]
mod tests;

use crate::limits::LinkLimits;
use crate::peer_frame::{
    CHANNEL_ANSWER, CHANNEL_CHUNK, CHANNEL_QUESTION, CHANNELS_RESERVED, Frame, FrameDecoder, FrameError, Label,
    PAYLOAD_BYTES_MAX, write,
};
use heartbeat::Heartbeat;
use outbox::Outbox;
use streams::IncomingStreams;

pub use streams::StreamError;

/// The interval at which a link frees its empty buffers. A core has a link to every node, and most are nearly idle; a
/// busy one allocates a few buffers again.
const TRIM_EVERY_US: u64 = 1_000_000;

/// The reason why a message was rejected; no part of it is sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum SendError {
    /// The send queue is full.
    #[error("the queue to the peer is full")]
    Full,
    /// The message exceeds the size limit.
    #[error("a message of {bytes} bytes; the maximum is {most}")]
    TooLong {
        /// The message's length.
        bytes: usize,
        /// The limit.
        most: usize,
    },
}

/// A protocol error after which the connection must be closed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum LinkError {
    /// An invalid frame.
    #[error(transparent)]
    Frame(#[from] FrameError),
    /// An invalid or unexpected chunk.
    #[error(transparent)]
    Stream(#[from] StreamError),
    /// A frame on a channel that links do not use, or with fields that its channel does not allow.
    #[error("a frame that does not belong on a link (channel {0})")]
    Misplaced(u8),
}

/// The peer's liveness, according to the heartbeat.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Standing {
    /// The peer has sent something recently, or has not been pinged yet.
    Alive,
    /// A ping is unanswered.
    Doubtful,
    /// The peer has timed out; the caller must close the connection.
    Dead,
}

/// Traffic counters of a link.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct LinkCounts {
    /// Bytes received, including frame headers.
    pub bytes_in: u64,
    /// Bytes handed over to be sent.
    pub bytes_out: u64,
    /// Messages delivered.
    pub messages_in: u64,
    /// Messages accepted for sending.
    pub messages_out: u64,
}

/// One end of a peer connection: send queue, frame decoder and heartbeat.
#[derive(Debug)]
pub struct Link {
    limits: LinkLimits,
    outbox: Outbox,
    heartbeat: Heartbeat,
    decoder: FrameDecoder,
    streams: IncomingStreams,
    /// A send buffer is in flight.
    is_sending: bool,
    counts: LinkCounts,
    trimmed_us: u64,
}

impl Link {
    /// Creates a link. Messages may be queued before its connection is established.
    pub fn new(limits: LinkLimits, now_us: u64) -> Self {
        limits.assert_valid();
        Self {
            limits,
            outbox: Outbox::new(limits),
            heartbeat: Heartbeat::new(now_us),
            decoder: FrameDecoder::new(),
            streams: IncomingStreams::new(limits),
            is_sending: false,
            counts: LinkCounts::default(),
            trimmed_us: now_us,
        }
    }

    /// Restarts the heartbeat; call it when the connection is established.
    pub fn begin(&mut self, now_us: u64) {
        self.heartbeat = Heartbeat::new(now_us);
    }

    /// Queues a message, copying it once. Asserts that `channel` is below [`CHANNELS_RESERVED`].
    ///
    /// Errors: see [`SendError`].
    pub fn send(&mut self, channel: u8, message: &[u8]) -> Result<(), SendError> {
        self.take(channel, None, message)
    }

    /// Like `send`, but messages in one lane arrive in send order, whatever their channels. A long message delays those
    /// behind it in its lane, so use many lanes.
    pub fn send_in_lane(&mut self, channel: u8, lane: u32, message: &[u8]) -> Result<(), SendError> {
        self.take(channel, Some(lane), message)
    }

    /// Like `send`, but the message goes ahead of everything queued. Use it sparingly. A message that is too long for
    /// one frame is queued normally.
    ///
    /// Errors: see [`SendError`].
    pub fn send_urgent(&mut self, channel: u8, message: &[u8]) -> Result<(), SendError> {
        assert!(channel < CHANNELS_RESERVED, "messages have channels of their own");
        if message.len() > PAYLOAD_BYTES_MAX {
            return self.send(channel, message);
        }
        self.outbox.push_urgent(channel, message)?;
        self.counts.messages_out += 1;
        Ok(())
    }

    fn take(&mut self, channel: u8, lane: Option<u32>, message: &[u8]) -> Result<(), SendError> {
        assert!(channel < CHANNELS_RESERVED, "messages have channels of their own");
        self.outbox.push(channel, lane, message)?;
        self.counts.messages_out += 1;
        Ok(())
    }

    /// Whether [`Link::take_output`] has something.
    pub fn has_output(&self) -> bool {
        !self.is_sending && (!self.outbox.is_empty() || self.heartbeat.has_output())
    }

    /// Returns the next buffer to send: a batch of short messages, or one chunk of a long one. `None` if a buffer is in
    /// flight or nothing is queued. Return the buffer with [`Link::on_sent`].
    pub fn take_output(&mut self, now_us: u64) -> Option<Vec<u8>> {
        if !self.has_output() {
            return None;
        }
        let mut buffer = self.outbox.take();
        let has_messages = !buffer.is_empty();
        // Pings and pongs go at the end of this buffer, not at the end of the queue.
        if let Some(number) = self.heartbeat.take_answer() {
            write(Label { channel: CHANNEL_ANSWER, flags: 0, stream: number }, [&[], &[]], &mut buffer);
        }
        if let Some(number) = self.heartbeat.take_ping() {
            write(Label { channel: CHANNEL_QUESTION, flags: 0, stream: number }, [&[], &[]], &mut buffer);
        }
        self.heartbeat.on_sending(now_us, has_messages);
        self.is_sending = true;
        self.counts.bytes_out += buffer.len() as u64;
        Some(buffer)
    }

    /// Takes back a buffer that was sent completely.
    pub fn on_sent(&mut self, buffer: Vec<u8>, now_us: u64) {
        assert!(self.is_sending, "only a buffer that is away comes back");
        self.is_sending = false;
        self.heartbeat.on_sent(now_us, &self.limits);
        self.outbox.recycle(buffer);
    }

    /// Decodes received bytes, and delivers each complete message with its channel.
    ///
    /// Errors: see [`LinkError`]; the connection must be closed. Messages delivered before the error are valid.
    pub fn on_received(
        &mut self,
        bytes: &[u8],
        now_us: u64,
        deliver: &mut dyn FnMut(u8, &[u8]),
    ) -> Result<(), LinkError> {
        self.heartbeat.on_heard(now_us);
        self.counts.bytes_in += bytes.len() as u64;
        let mut rest = bytes;
        let Self { decoder, streams, heartbeat, counts, .. } = self;
        while let Some(Frame { label, payload }) = decoder.next(&mut rest)? {
            let Label { channel, flags, stream } = label;
            match channel {
                _ if channel < CHANNELS_RESERVED && flags == 0 && stream == 0 => {
                    counts.messages_in += 1;
                    deliver(channel, payload);
                }
                CHANNEL_CHUNK => {
                    if let Some((channel, message)) = streams.take(label, payload)? {
                        counts.messages_in += 1;
                        deliver(channel, &message);
                    }
                }
                CHANNEL_QUESTION if flags == 0 && payload.is_empty() => heartbeat.on_ping(stream),
                CHANNEL_ANSWER if flags == 0 && payload.is_empty() => {}
                _ => return Err(LinkError::Misplaced(channel)),
            }
        }
        Ok(())
    }

    /// Checks the heartbeat timeouts, and may queue a ping. Call it every few dozen milliseconds.
    pub fn tick(&mut self, now_us: u64) -> Standing {
        if now_us.saturating_sub(self.trimmed_us) >= TRIM_EVERY_US {
            self.trimmed_us = now_us;
            self.outbox.trim();
            self.decoder.trim();
        }
        self.heartbeat.tick(now_us, &self.limits)
    }

    /// Whether a ping is unanswered. Only `tick` reports a dead peer.
    pub fn is_doubtful(&self) -> bool {
        self.heartbeat.is_asked()
    }

    /// Bytes in the send queue.
    pub fn queued_bytes(&self) -> usize {
        self.outbox.bytes()
    }

    /// Messages in the send queue.
    pub fn queued_messages(&self) -> usize {
        self.outbox.messages()
    }

    /// The traffic counters.
    pub fn counts(&self) -> LinkCounts {
        self.counts
    }
}
