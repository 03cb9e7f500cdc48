//! One client of a core: what it is, its bytes that are not yet a command, and its replies in order.
//!
//! Invariant: a session outlives its connection until every reply that it waits for has come (see [`Session::is_finished`]),
//! so a late reply never reaches another client.

use annulus_net::limits::Limits as RespLimits;
use annulus_net::resp::{Parser, Passing};
use annulus_net::ring::ConnectionId;

use super::promises::{Promise, Promises};
use super::replies::{Replies, Says};
use crate::commands::client_state::{Buffers, ClientState, Listed};
use crate::limits;
use crate::shard::core::Lone;
use crate::shard::execution::request::{Reply, ReplyTo};

/// What keeps a session from running its next command.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Blocked {
    /// Nothing.
    No,
    /// The core or the mesh cannot take more work for now.
    Busy,
    /// The client does not read its replies.
    SlowReader,
    /// Too many replies are outstanding.
    Outstanding,
}

/// An operation beside which nothing else of its client is run.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Alone {
    /// For earlier replies.
    Waits(Lone),
    /// Its reply is the only one to come.
    Runs,
}

/// The part of a session that a command works on while it runs: who asks, and where the reply goes.
#[derive(Debug)]
pub struct Requester {
    /// The session's place among those of its core.
    pub index: u32,
    /// The number of its connection, for CLIENT INFO.
    pub connection: usize,
    /// The client as commands see it.
    pub client: ClientState,
    /// Replies in order.
    pub replies: Replies,
    /// Whether one of its writes is in doubt, and which replies wait to tell.
    pub promises: Promises,
    /// A FLUSHDB, a FLUSHALL of the cluster, or a command in several rounds is under way: nothing else is run.
    pub alone: Option<Alone>,
    /// No further command is run, and the connection is closed when every reply has been sent.
    pub closing: bool,
}

impl Requester {
    /// Lets `run` answer the current command: into the buffer that it is given, or later under the name that it is given.
    #[inline]
    pub fn answer(&mut self, run: impl FnOnce(ReplyTo, &mut Vec<u8>) -> Reply) -> Says {
        if self.client.is_muted() {
            let mut unsent = Vec::new();
            let _ = run(ReplyTo::Nobody, &mut unsent);
            return Says::of(&unsent);
        }
        let session = self.index;
        self.replies.answer(|slot, out| run(ReplyTo::Session { session, slot }, out))
    }

    /// Where the reply to the current command goes, which comes later.
    pub fn reserve(&mut self) -> ReplyTo {
        let mut reserved = ReplyTo::Nobody;
        self.answer(|to, _| {
            reserved = to;
            Reply::Later
        });
        reserved
    }

    /// Answers with what holds only if no earlier write is in doubt.
    pub fn promise(&mut self, promise: Promise) {
        if !self.client.is_muted() {
            self.promises.give(&mut self.replies, promise);
        }
    }

    /// Runs an operation that concerns everything written before it and nothing written later: after all replies before its own.
    pub fn run_alone(&mut self, lone: Lone) {
        assert!(self.alone.is_none(), "nothing is run beside it");
        self.alone = Some(Alone::Waits(lone));
    }

    /// A reply has come, or none is waited for: the operation that may begin now.
    #[inline]
    pub fn begin_alone(&mut self) -> Option<Lone> {
        self.alone.as_ref()?;
        match (self.alone.take(), self.replies.outstanding()) {
            (Some(Alone::Waits(lone)), 0 | 1) => {
                // Of a client that wants no reply nobody hears when it has ended.
                self.alone = (self.replies.outstanding() == 1).then_some(Alone::Runs);
                Some(lone)
            }
            (Some(Alone::Runs), 0) => None,
            (alone, _) => {
                self.alone = alone;
                None
            }
        }
    }

    /// What the client may not do more of now, if anything.
    pub fn why_blocked(&self) -> Blocked {
        if self.replies.unread_bytes() > limits::SESSION_OUTPUT_PAUSE_BYTES {
            Blocked::SlowReader
        } else if self.alone.is_some() || self.replies.outstanding() >= limits::SESSION_OUTSTANDING_MAX {
            Blocked::Outstanding
        } else {
            Blocked::No
        }
    }
}

/// See the module.
pub struct Session {
    /// Who asks, and where replies go.
    pub requester: Requester,
    /// Its connection, until that is closed.
    pub connection: Option<ConnectionId>,
    /// Turns bytes into commands.
    pub parser: Parser,
    /// A command that is too long, of which more comes.
    pub passing: Option<Box<Passing>>,
    /// Bytes that are not a whole command yet.
    pub input: Vec<u8>,
    /// Memory of these as it was last counted.
    pub counted_bytes: usize,
    /// Bytes that the unfinished command lacks at least.
    pub needed_bytes: usize,
    /// A send is in flight.
    pub sending: bool,
    /// Until when it had read enough, Unix milliseconds.
    pub above_soft_since_ms: u64,
    /// The core's list of sessions to flush has it.
    pub dirty: bool,
    /// Since when replies are held back until those behind them are ready, steady nanoseconds.
    pub held_since_ns: Option<u64>,
    /// Receiving is paused.
    pub paused: bool,
    /// Why it waits.
    pub blocked: Blocked,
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
                promises: Promises::default(),
                alone: None,
                closing: false,
            },
            connection: Some(connection),
            parser: Parser::new(limits),
            passing: None,
            input: Vec::new(),
            counted_bytes: 0,
            needed_bytes: 0,
            sending: false,
            dirty: false,
            held_since_ns: None,
            paused: false,
            blocked: Blocked::No,
            ended: false,
            closed: false,
        }
    }

    /// True when no further command is run.
    pub fn is_over(&self) -> bool {
        self.requester.closing || self.closed
    }

    /// Forgets the first `consumed` bytes of the input.
    pub fn consume_input(&mut self, consumed: usize) {
        assert!(consumed <= self.input.len(), "only what has arrived is consumed");
        if consumed == self.input.len() {
            self.input.clear();
            if self.input.capacity() > limits::SESSION_BUFFER_KEEP_BYTES {
                self.input = Vec::new();
            }
        } else if consumed > 0 {
            self.input.drain(..consumed);
        }
    }

    /// Runs nothing more of what the client has sent.
    pub fn close_after_replies(&mut self) {
        self.requester.closing = true;
        self.input = Vec::new();
    }

    /// Drops what nobody will read or run any more: its connection has gone.
    pub fn abandon(&mut self) {
        assert!(self.connection.is_none(), "a client that is there is told");
        self.blocked = Blocked::No;
        self.close_after_replies();
        self.requester.replies.drop_output();
    }

    /// True when it can be closed: nothing is left to run or to send.
    pub fn is_drained(&self) -> bool {
        let replies = &self.requester.replies;
        !self.sending && replies.outstanding() == 0 && !replies.has_output()
    }

    /// True when its place may be given to another client.
    pub fn is_finished(&self) -> bool {
        self.connection.is_none() && self.requester.replies.outstanding() == 0
    }

    /// As the commands about clients show it.
    pub fn listed(&self) -> Listed<'_> {
        let Requester { index, client, replies, closing, .. } = &self.requester;
        let buffers = Buffers {
            connection: self.connection.map(ConnectionId::index),
            input_bytes: self.input.len(),
            input_capacity: self.input.capacity(),
            output_bytes: replies.bytes(),
            is_closing: *closing,
        };
        Listed { index: *index, state: client, buffers }
    }
}
