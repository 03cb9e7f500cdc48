//! One client of a core: its state, its unparsed input, and its replies in order.
//!
//! Invariant: a session outlives its connection until every reply that it waits for has come (see
//! [`Session::is_finished`]), so a late reply never reaches another client.

use std::collections::VecDeque;

use annulus_net::limits::Limits as RespLimits;
use annulus_net::resp::{Parser, Passing};
use annulus_net::ring::ConnectionId;

use super::fair_queue::Allowance;
use super::pending_acks::{PendingAck, PendingAcks};
use super::replies::{Replies, ReplyKind};
use crate::commands::client_state::{Buffers, ClientState, Listed};
use crate::limits;
use crate::node::shared::request_budget::RequestReservation;
use crate::shard::core::timing::Arrivals;
use crate::shard::core::{Core, Lone};
use crate::shard::execution::request::{Reply, ReplyTo};

/// The time that a send may take while other commands wait for its memory: 3 s, and a second for each 2 MB, up to 10 s.
const SEND_GRACE_NS: u64 = 3_000_000_000;
const SEND_NS_PER_BYTE: u64 = 500;
const SEND_NS_MAX: u64 = 10_000_000_000;
/// The buffer of shorter requests is used again for the next ones of a pipeline.
const RELEASED_INPUT_BYTES: usize = 4 << 20;

/// Why a session cannot run its next command.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Blocked {
    /// It is not blocked.
    No,
    /// The core or the mesh cannot take more work for now, or other sessions are served first.
    Busy,
    /// The client does not read its replies.
    SlowReader,
    /// Too many replies are outstanding, or the command has to wait for earlier ones.
    Outstanding,
    /// The command publishes, and a window of flow control is full.
    Window,
    /// CLIENT PAUSE holds the command back.
    Paused,
    /// Its next request waits for memory.
    Memory,
}

/// The state of a command that runs while no other command of its client is in flight.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Alone {
    /// It waits for earlier replies.
    Waits(Lone),
    /// It runs, and its reply is the only one outstanding.
    Runs,
}

/// Positions among a client's reply slots, each behind its last command of one class that had not taken effect when it
/// was dispatched. A barrier is passed when all replies before it have come. See `routing/ordering.rs`.
#[derive(Debug, Default)]
pub(crate) struct Barriers {
    /// Behind a command of any class.
    pub(crate) any: u32,
    /// Behind a command other than PUBLISH.
    pub(crate) command: u32,
    /// Behind an exact command or a delete.
    pub(crate) exact: u32,
    /// The key of that command after the number of its database; empty if it has several keys.
    pub(crate) exact_key: Vec<u8>,
    /// Behind an exact command or a delete on any other key.
    pub(crate) exact_on_other_keys: u32,
    /// Behind a command that went to another core, or anywhere but to the executor.
    pub(crate) elsewhere: u32,
    /// Behind a write, or a script or an EXEC, which may be repeated as a transaction.
    pub(crate) write: u32,
    /// Behind a command on all keys.
    pub(crate) listing: u32,
    /// Behind a reply that no push may interrupt: one with several slots, or an RDB file.
    pub(crate) reply_parts: u32,
    /// The barrier at which the client's next command waits.
    pub(crate) awaited: u32,
}

/// A read of the function libraries of a majority. See `routing/functions.rs`.
#[derive(Debug, Clone, Copy)]
pub(crate) struct LibraryRead {
    /// The number of the client's commands before the one that needs it.
    pub(crate) command: u64,
    /// `None` until it ends.
    pub(crate) has_succeeded: Option<bool>,
}

/// The part of a session that a running command uses: the client's state and its replies.
#[derive(Debug)]
pub struct Requester {
    /// The session's index on its core.
    pub index: u32,
    /// The number of its connection, for CLIENT INFO.
    pub connection: usize,
    /// The client as commands see it.
    pub client: ClientState,
    /// Replies in order.
    pub replies: Replies,
    /// The pending acknowledgements of WAIT and WAITAOF.
    pub promises: PendingAcks,
    /// A FLUSHDB, a cluster-wide FLUSHALL, or a multi-round command is in flight, and no other command runs.
    pub alone: Option<Alone>,
    /// A blocking pop is in flight, perhaps still in its first attempt.
    pub(in crate::shard) has_pop: bool,
    /// The client sends no more. Its input may still have commands.
    pub(in crate::shard) has_left: bool,
    /// The earlier commands that later ones wait for.
    pub(crate) barriers: Barriers,
    /// The number of its transactions in flight, and the core that coordinates them.
    pub(crate) transactions: usize,
    pub(crate) coordinator: u16,
    /// Its runs of scripts whose footprint was unknown.
    pub(crate) first_script_runs: u8,
    pub(crate) function_read: Option<LibraryRead>,
    /// The memory of its next request, if that is a large one which waits for its admission or for the core.
    pub(crate) reservation: Option<RequestReservation>,
    /// The commands that may run before other sessions are served.
    pub(crate) allowance: Allowance,
    /// The unread bytes above which its next command waits.
    unread_bytes_max: usize,
    /// No further command is run, and the connection is closed when every reply has been sent.
    pub closing: bool,
}

impl Requester {
    /// Lets `run` answer the current command: at once into the buffer, or later to the destination that it is given.
    #[inline]
    pub fn answer(&mut self, run: impl FnOnce(ReplyTo, &mut Vec<u8>) -> Reply) -> ReplyKind {
        let session = self.index;
        let run = |slot, out: &mut Vec<u8>| run(ReplyTo::Session { session, slot }, out);
        if self.client.is_muted() { self.replies.answer_muted(run) } else { self.replies.answer(run) }
    }

    /// Reserves a slot for the current command's deferred reply, and returns its destination.
    pub fn reserve(&mut self) -> ReplyTo {
        let mut reserved = ReplyTo::Nobody;
        self.answer(|to, _| {
            reserved = to;
            Reply::Later
        });
        reserved
    }

    /// Answers a WAIT or WAITAOF, once the outcome of all earlier writes is known.
    pub fn promise(&mut self, promise: PendingAck) {
        if !self.client.is_muted() {
            self.promises.give(&mut self.replies, promise);
        }
    }

    /// Queues a command that must see all earlier writes and no later ones. It begins after all earlier replies.
    pub fn run_alone(&mut self, lone: Lone) {
        assert!(self.alone.is_none(), "nothing is run beside it");
        self.alone = Some(Alone::Waits(lone));
    }

    /// The queued command, if it may begin now. Call this after queueing it, and after each reply.
    #[inline]
    pub fn begin_alone(&mut self) -> Option<Lone> {
        self.alone.as_ref()?;
        match (self.alone.take(), self.replies.outstanding()) {
            (Some(Alone::Waits(lone)), 1) => {
                self.alone = Some(Alone::Runs);
                Some(lone)
            }
            (Some(Alone::Runs), 0) => None,
            (alone, _) => {
                self.alone = alone;
                None
            }
        }
    }

    pub(super) fn limit_unread(&mut self, is_memory_short: bool) {
        self.unread_bytes_max =
            if is_memory_short { limits::SESSION_OUTPUT_FREE_BYTES } else { limits::SESSION_OUTPUT_PAUSE_BYTES };
    }

    /// Why the client may not run its next command, if it may not.
    pub fn why_blocked(&self) -> Blocked {
        if self.replies.unread_bytes() > self.unread_bytes_max {
            Blocked::SlowReader
        } else if self.alone.is_some() || self.replies.expects_too_much() {
            Blocked::Outstanding
        } else {
            Blocked::No
        }
    }
}

/// One client's connection, buffers and replies.
pub struct Session {
    /// The client's state and its replies.
    pub requester: Requester,
    /// Its connection, until that is closed.
    pub connection: Option<ConnectionId>,
    /// Turns bytes into commands.
    pub parser: Parser,
    /// An oversized command whose remaining bytes are being discarded.
    pub passing: Option<Box<Passing>>,
    /// Bytes that are not a whole command yet.
    pub input: Vec<u8>,
    /// Bytes at the start of `input` that were run already. Only a blocked session keeps any.
    pub(crate) input_start: usize,
    /// When the commands in `input` arrived.
    pub(crate) arrivals: Arrivals,
    /// The commands that were answered at once and are counted in the request durations.
    pub(crate) timed_at_once: u64,
    /// The input's memory, as last counted.
    pub counted_bytes: usize,
    /// Its share of the core's unread replies, as last counted.
    pub(crate) counted_unread_bytes: usize,
    /// The minimum number of bytes that the incomplete command still needs.
    pub needed_bytes: usize,
    /// A send is in flight.
    pub sending: bool,
    /// The parts of a subscriber's output that follow that send.
    pub(crate) unsent_parts: VecDeque<Vec<u8>>,
    /// When its last send began, steady nanoseconds.
    pub(crate) send_began_ns: u64,
    /// It is in the core's list of lagging subscribers.
    pub(crate) is_lagging: bool,
    /// When its unread output was last within the soft limit, in Unix milliseconds.
    pub above_soft_since_ms: u64,
    /// It is in the core's list of sessions to flush.
    pub dirty: bool,
    /// Since when replies are held back until those behind them are ready, steady nanoseconds.
    pub held_since_ns: Option<u64>,
    /// Receiving is paused.
    pub paused: bool,
    /// Why it waits.
    pub blocked: Blocked,
    /// When it first had to wait for capacity since its input was last empty, steady nanoseconds.
    pub(crate) waiting_since_ns: Option<u64>,
    /// The client sends no more.
    pub ended: bool,
    /// The connection is being closed.
    pub closed: bool,
}

impl Session {
    /// A client that has just connected.
    pub fn new(client: ClientState, connection: ConnectionId, limits: RespLimits) -> Self {
        Self {
            above_soft_since_ms: client.connected_ms,
            requester: Requester {
                index: u32::MAX,
                connection: connection.index(),
                client,
                replies: Replies::default(),
                promises: PendingAcks::default(),
                alone: None,
                has_pop: false,
                has_left: false,
                barriers: Barriers::default(),
                transactions: 0,
                coordinator: 0,
                first_script_runs: 0,
                function_read: None,
                reservation: None,
                allowance: Allowance::UNLIMITED,
                unread_bytes_max: limits::SESSION_OUTPUT_PAUSE_BYTES,
                closing: false,
            },
            connection: Some(connection),
            parser: Parser::new(limits),
            passing: None,
            input: Vec::new(),
            input_start: 0,
            arrivals: Arrivals::default(),
            timed_at_once: 0,
            counted_bytes: 0,
            counted_unread_bytes: 0,
            needed_bytes: 0,
            sending: false,
            unsent_parts: VecDeque::new(),
            send_began_ns: 0,
            is_lagging: false,
            dirty: false,
            held_since_ns: None,
            paused: false,
            blocked: Blocked::No,
            waiting_since_ns: None,
            ended: false,
            closed: false,
        }
    }

    /// True when no further command is run.
    pub fn is_over(&self) -> bool {
        self.requester.closing || self.closed
    }

    /// Bytes of the input that were not run. The input of a closing session is empty, wherever it had stopped.
    pub(crate) fn unparsed_bytes(&self) -> usize {
        self.input.len().saturating_sub(self.input_start)
    }

    /// Prepares the timing of the commands that run next.
    #[inline]
    pub(crate) fn begin_timing(&mut self, core: &Core) {
        self.requester.replies.arrived_ns = self.arrivals.first_ns().unwrap_or(core.now.steady_ns);
    }

    /// Hands the requests that were answered since [`Session::begin_timing`] to the core, and keeps the arrival of
    /// those that wait. An incomplete command arrives with its last byte.
    #[inline]
    pub(crate) fn end_timing(&mut self, core: &mut Core, blocked: Blocked) {
        let waiting = if blocked == Blocked::No { 0 } else { self.unparsed_bytes() };
        let Requester { client, replies, .. } = &mut self.requester;
        self.arrivals.keep(client.bytes_in, waiting, core.now.steady_ns);
        let at_once = client.commands.saturating_sub(replies.deferred + self.timed_at_once);
        self.timed_at_once += at_once;
        core.completed.add(replies.arrived_ns, at_once);
        core.completed.take_from(&mut replies.completed);
    }

    /// Updates its share of `total`: the replies that wait only for their clients. Messages have limits of their own.
    #[inline]
    pub(super) fn count_unread(&mut self, total: &mut usize) {
        let Requester { client, replies, .. } = &self.requester;
        let counts = self.connection.is_some() && client.subscriptions.is_none() && !client.is_monitor;
        let bytes = if counts { replies.unread_bytes() - replies.held_bytes() } else { 0 };
        *total = *total + bytes - std::mem::replace(&mut self.counted_unread_bytes, bytes);
    }

    /// Whether the client holds working memory, and reads too slowly to keep it while others wait.
    pub(super) fn is_stuck(&self, now_ns: u64) -> bool {
        let allowed_ns = SEND_GRACE_NS + SEND_NS_PER_BYTE * self.requester.replies.sending_bytes() as u64;
        self.sending
            && self.counted_unread_bytes >= limits::LARGE_VALUE_BYTES
            && now_ns - self.send_began_ns > allowed_ns.min(SEND_NS_MAX)
    }

    /// Drops the first `consumed` bytes of the input.
    pub fn consume_input(&mut self, consumed: usize) {
        assert!(consumed <= self.input.len(), "only what has arrived is consumed");
        if consumed == self.input.len() {
            self.input.clear();
            if self.input.capacity() > limits::SESSION_BUFFER_KEEP_BYTES {
                self.input = Vec::new();
            }
        } else if consumed > 0 {
            self.input.drain(..consumed);
            // The commands behind a long request must not keep its memory.
            if consumed >= RELEASED_INPUT_BYTES {
                self.input.shrink_to_fit();
            }
        }
    }

    /// Drops the remaining input, and closes the session once its replies are sent.
    pub fn close_after_replies(&mut self) {
        self.requester.closing = true;
        self.requester.reservation = None;
        self.input = Vec::new();
    }

    /// Drops the input and output of a session whose connection is gone.
    pub fn abandon(&mut self) {
        assert!(self.connection.is_none(), "a client that is there is told");
        self.blocked = Blocked::No;
        self.close_after_replies();
        self.requester.replies.drop_output();
        self.unsent_parts.clear();
    }

    /// True when it can be closed: nothing is left to run or to send.
    pub fn is_drained(&self) -> bool {
        let replies = &self.requester.replies;
        !self.sending && replies.outstanding() == 0 && !replies.has_output()
    }

    /// Whether its index may be reused.
    pub fn is_finished(&self) -> bool {
        self.connection.is_none() && self.requester.replies.outstanding() == 0
    }

    /// The session as CLIENT LIST and CLIENT KILL see it.
    pub fn listed(&self) -> Listed<'_> {
        let Requester { index, client, replies, closing, .. } = &self.requester;
        let buffers = Buffers {
            connection: self.connection.map(ConnectionId::index),
            input_bytes: self.unparsed_bytes(),
            input_capacity: self.input.capacity(),
            output_bytes: replies.bytes(),
            is_closing: *closing,
        };
        Listed { index: *index, state: client, buffers }
    }
}
