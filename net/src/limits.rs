//! Limits on client requests and on peer links. The io_uring sizes are in [`crate::ring`].
//!
//! Invariant: every position inside one unfinished command fits 32 bits ([`Limits::assert_valid`]).

/// The largest `bulk_bytes_max` that may be configured: the log stores no larger record.
pub const BULK_BYTES_CEILING: usize = 32 * 1024 * 1024;

/// Maximum framing bytes per argument: `$`, eight digits and CR LF before it, and CR LF after it.
const ARGUMENT_FRAME_BYTES: usize = 13;

/// Limits on one client's requests.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Limits {
    /// Maximum bytes of an inline command or a header line before its line ending.
    pub inline_bytes_max: usize,
    /// Bytes of one argument.
    pub bulk_bytes_max: usize,
    /// Arguments of one command, its name included.
    pub arguments_max: usize,
    /// Bytes of one command's arguments together.
    pub command_bytes_max: usize,
    /// Arguments of one command before the client has authenticated.
    pub unauthenticated_arguments_max: usize,
    /// Bytes of one argument before the client has authenticated.
    pub unauthenticated_bulk_bytes_max: usize,
}

impl Limits {
    /// The production defaults.
    pub const PRODUCTION: Self = Self {
        inline_bytes_max: 64 * 1024,
        bulk_bytes_max: 16 * 1024 * 1024,
        arguments_max: 1024 * 1024,
        command_bytes_max: 64 * 1024 * 1024,
        unauthenticated_arguments_max: 10,
        unauthenticated_bulk_bytes_max: 16 * 1024,
    };

    /// Asserts how the limits must relate.
    pub fn assert_valid(&self) {
        assert!(self.inline_bytes_max >= 64, "a header line has to fit");
        assert!(self.bulk_bytes_max >= 1, "an argument has at least one byte");
        assert!(self.bulk_bytes_max <= BULK_BYTES_CEILING, "the log stores no larger record");
        assert!(self.bulk_bytes_max <= self.command_bytes_max);
        assert!(self.arguments_max >= 1);
        assert!(self.unauthenticated_arguments_max <= self.arguments_max);
        assert!(self.unauthenticated_bulk_bytes_max <= self.bulk_bytes_max);
        assert!(self.command_bytes_max <= 1 << 30 && self.arguments_max <= 1 << 24 && self.inline_bytes_max <= 1 << 24);
        assert!(u32::try_from(self.buffer_bytes_max()).is_ok(), "positions fit 32 bits");
    }

    /// Maximum bytes that a connection may have to buffer for one incomplete command.
    pub fn buffer_bytes_max(&self) -> usize {
        self.command_bytes_max + self.arguments_max * ARGUMENT_FRAME_BYTES + self.inline_bytes_max + 2
    }
}

impl Default for Limits {
    fn default() -> Self {
        Self::PRODUCTION
    }
}

/// Limits on one connection to another node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LinkLimits {
    /// Maximum bytes of a message.
    pub message_bytes_max: usize,
    /// Maximum bytes of a single-frame message. Longer messages are split into chunks of this size.
    pub chunk_bytes: usize,
    /// Queued bytes at which further messages are rejected, counted separately for long (chunked), short and urgent
    /// messages. One message may overshoot the limit, so that the largest message fits.
    pub queue_bytes_max: usize,
    /// Maximum number of queued messages.
    pub queue_messages_max: usize,
    /// Maximum bytes of one send buffer, unless a single frame is longer.
    pub output_bytes: usize,
    /// Maximum number of chunked messages in flight per direction.
    pub streams_max: usize,
    /// Maximum total bytes of those messages per direction.
    pub stream_bytes_max: usize,
    /// Microseconds without a received byte after which the link sends a ping.
    pub ask_idle_us: u64,
    /// Microseconds after a send, with nothing received since, after which the link sends a ping.
    pub ask_awaited_us: u64,
    /// Microseconds after a send, with nothing received since, after which the peer is considered dead.
    pub dead_us: u64,
    /// A send that takes this many microseconds was blocked until the peer read, so it counts as a sign of life.
    pub slow_send_us: u64,
}

impl LinkLimits {
    /// The production defaults.
    ///
    /// A side that awaits a reply detects a network partition within [`LinkLimits::dead_us`], which equals the default
    /// request timeout. An idle side needs up to [`LinkLimits::ask_idle_us`] more. The ping is sent early enough for a
    /// core that stalls for half a second to answer it.
    pub const PRODUCTION: Self = Self {
        message_bytes_max: 64 << 20,
        chunk_bytes: 64 << 10,
        queue_bytes_max: 32 << 20,
        queue_messages_max: 64 << 10,
        output_bytes: 256 << 10,
        streams_max: 8,
        stream_bytes_max: 128 << 20,
        ask_idle_us: 1_000_000,
        ask_awaited_us: 250_000,
        dead_us: 1_000_000,
        slow_send_us: 20_000,
    };

    /// Asserts how the limits must relate.
    pub fn assert_valid(&self) {
        assert!(self.chunk_bytes > 0 && self.chunk_bytes + CHUNK_HEAD_BYTES <= crate::peer_frame::PAYLOAD_BYTES_MAX);
        assert!(self.chunk_bytes <= self.message_bytes_max && self.message_bytes_max <= 1 << 30);
        assert!(self.message_bytes_max <= self.stream_bytes_max, "the longest message can travel");
        assert!(self.queue_bytes_max > 0 && self.queue_messages_max > 0 && self.output_bytes > 0);
        assert!(self.streams_max > 0);
        assert!(self.ask_awaited_us < self.dead_us, "a ping has time for its reply");
        assert!(self.ask_idle_us > 0 && self.slow_send_us > 0);
    }
}

/// Size of the header in a message's first chunk.
pub(crate) const CHUNK_HEAD_BYTES: usize = 8;
