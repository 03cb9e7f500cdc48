//! A client as commands see it: what it has told of itself, and how it wants to be answered.
//!
//! Its connection, its unparsed bytes and its replies belong to the core that serves it; commands never touch them.

use std::net::SocketAddr;

use annulus_net::resp::Protocol;
use annulus_object::Database;

use super::astray::Astray;
use super::consistency::{Asker, Consistency, Promised};
use super::messages::Subscriptions;
use super::table::Command;
use super::transactions::Transaction;
use crate::config::runtime::CommandOrder;

/// `CLIENT REPLY`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReplyMode {
    /// Every command is answered.
    On,
    /// No command is answered.
    Off,
    /// The next command is not answered.
    SkipNext,
    /// This command is not answered.
    SkipThis,
}

/// See the module.
#[derive(Debug)]
pub struct ClientState {
    /// `CLIENT ID`: unique in the node's lifetime.
    pub id: u64,
    /// The client's address.
    pub peer: SocketAddr,
    /// The address that the client reached.
    pub local: SocketAddr,
    /// True when it came through a core's own port.
    pub on_core_port: bool,
    /// When a MOVED was last given, Unix milliseconds.
    pub last_moved_ms: u64,
    /// RESP2 or RESP3.
    pub protocol: Protocol,
    /// `SELECT`.
    pub database: Database,
    /// `DYN.CONSISTENCY`.
    pub consistency: Consistency,
    /// `DYN.CONSISTENCY ORDER`; `None` follows `command-order`.
    pub(crate) order: Option<CommandOrder>,
    /// A command that may write has come.
    pub has_written: bool,
    /// What its earlier writes were promised, where that is less than what is in force.
    pub promised: Promised,
    /// `AUTH` was given or is not needed.
    pub authenticated: bool,
    /// What it was refused and takes for granted.
    pub astray: Astray,
    /// What it has subscribed to; `None` of a client without any subscription. Only the core changes it.
    pub subscriptions: Option<Box<Subscriptions>>,
    /// `MULTI` and `WATCH`.
    pub transaction: Option<Box<Transaction>>,
    /// `CLIENT SETNAME`.
    pub name: Vec<u8>,
    /// `CLIENT SETINFO LIB-NAME`.
    pub driver_name: Vec<u8>,
    /// `CLIENT SETINFO LIB-VER`.
    pub driver_version: Vec<u8>,
    /// `CLIENT REPLY`.
    pub reply_mode: ReplyMode,
    /// `CLIENT NO-EVICT`, only shown: nothing is evicted.
    pub no_evict: bool,
    /// `CLIENT NO-TOUCH`, only shown.
    pub no_touch: bool,
    /// When it connected, Unix milliseconds.
    pub connected_ms: u64,
    /// When it last sent something, Unix milliseconds.
    pub last_ms: u64,
    /// Its last command.
    pub last_command: &'static str,
    /// The same, when it is a served one.
    pub last_served: Option<Command>,
    /// Commands run.
    pub commands: u64,
    /// Bytes received.
    pub bytes_in: u64,
    /// Bytes sent.
    pub bytes_out: u64,
}

impl ClientState {
    /// A client that has just connected.
    pub fn new(id: u64, (peer, local): (SocketAddr, SocketAddr), authenticated: bool, now_ms: u64) -> Self {
        Self {
            id,
            peer,
            local,
            on_core_port: false,
            last_moved_ms: 0,
            protocol: Protocol::Resp2,
            database: Database::ZERO,
            consistency: Consistency::default(),
            order: None,
            has_written: false,
            promised: Promised::default(),
            authenticated,
            astray: Astray::default(),
            subscriptions: None,
            transaction: None,
            name: Vec::new(),
            driver_name: Vec::new(),
            driver_version: Vec::new(),
            reply_mode: ReplyMode::On,
            no_evict: false,
            no_touch: false,
            connected_ms: now_ms,
            last_ms: now_ms,
            last_command: "",
            last_served: None,
            commands: 0,
            bytes_in: 0,
            bytes_out: 0,
        }
    }

    /// What its commands take along to the core of their key.
    #[inline]
    pub fn asker(&self) -> Asker {
        Asker { client: self.id, consistency: self.consistency }
    }

    /// How and for whom its commands are answered.
    #[inline]
    pub fn reply_as(&self) -> (Protocol, Asker) {
        (self.protocol, self.asker())
    }

    /// A command was run or refused: CLIENT REPLY SKIP is of the one behind it.
    #[inline]
    pub fn end_command(&mut self) {
        self.reply_mode = match self.reply_mode {
            ReplyMode::SkipNext => ReplyMode::SkipThis,
            ReplyMode::SkipThis => ReplyMode::On,
            mode => mode,
        };
    }

    /// True when the current command is not to be answered.
    #[inline]
    pub fn is_muted(&self) -> bool {
        self.reply_mode != ReplyMode::On
    }
}

/// The memory and the descriptor of a client's connection, which CLIENT LIST and CLIENT INFO show.
#[derive(Debug, Clone, Copy, Default)]
pub struct Buffers {
    /// The connection's number; `None` when it has gone.
    pub connection: Option<usize>,
    /// Bytes that are no whole command yet.
    pub input_bytes: usize,
    /// Memory for those.
    pub input_capacity: usize,
    /// Bytes of replies that were not sent yet.
    pub output_bytes: usize,
    /// The client is closed when its replies were sent.
    pub is_closing: bool,
}

/// A client of a core, for the commands about clients.
#[derive(Debug, Clone, Copy)]
pub struct Listed<'a> {
    /// Its place among the core's clients.
    pub index: u32,
    /// What it told of itself.
    pub state: &'a ClientState,
    /// Of its connection.
    pub buffers: Buffers,
}
