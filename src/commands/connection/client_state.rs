//! The per-connection state that commands use: the client's metadata and its reply settings.
//!
//! Its connection, its unparsed bytes and its replies belong to the core that serves it; commands never touch them.

use std::net::SocketAddr;
use std::sync::Arc;

use annulus_cluster::base::ids::NodeId;
use annulus_net::resp::Protocol;
use annulus_object::Database;

use crate::commands::acl::login::Credential;
use crate::commands::acl::user::{DEFAULT, User};
use crate::commands::connection::failed_setup::FailedSetup;
use crate::commands::connection::tracking::{TrackingState, TrackingTag};
use crate::commands::consistency::{ClientOptions, Consistency, Promised};
use crate::commands::messages::Subscriptions;
use crate::commands::table::Command;
use crate::commands::transactions::Transaction;
use crate::config::Config;
use crate::config::runtime::{CommandOrder, TransactionMode};
use crate::node::shared::rdb_download::RdbContent;
use crate::node::shared::users::UserId;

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

/// The session state of one client.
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
    /// When it was last sent MOVED, in Unix milliseconds.
    pub last_moved_ms: u64,
    /// The partition that this redirect was for.
    pub(crate) moved_partition: u16,
    /// The length of its last input, if no other input was waiting then; else 0.
    pub(crate) lone_input_bytes: usize,
    /// The master that was last told of this Sentinel client, and when, in Unix milliseconds.
    pub(crate) last_referral: Option<(NodeId, u64)>,
    /// `READONLY`: it may read at any replica without MOVED.
    pub(crate) reads_at_replicas: bool,
    /// RESP2 or RESP3.
    pub protocol: Protocol,
    /// `SELECT`.
    pub database: Database,
    /// `DYN.CONSISTENCY`.
    pub consistency: Consistency,
    /// `DYN.CONSISTENCY ORDER`; `None` follows `command-order`.
    pub(crate) order: Option<CommandOrder>,
    /// `DYN.CONSISTENCY TRANSACTIONS`; `None` follows the setting `transactions`.
    pub(crate) transaction_mode: Option<TransactionMode>,
    /// Whether it has sent a command that may write.
    pub has_written: bool,
    /// It waits in a blocking pop.
    pub(crate) is_blocked: bool,
    /// `MONITOR`. Only the core changes it.
    pub(crate) is_monitor: bool,
    /// The number of its last command that was shown to the monitors.
    pub(crate) last_monitored: u64,
    /// The file that SYNC returns, after `REPLCONF rdb-only 1`.
    pub(crate) wanted_rdb: Option<RdbContent>,
    /// The weakest guarantee of its earlier writes, if below the current quorums.
    pub promised: Promised,
    /// `AUTH` was given or is not needed.
    pub authenticated: bool,
    /// Its user; `None` for `default` as long as that follows `requirepass`.
    pub(crate) user: Option<Arc<User>>,
    pub(crate) credential: Credential,
    pub(crate) logged_in_ms: u64,
    /// The user that its certificate names, if certificates log clients in.
    pub(crate) certified_user: Option<Arc<[u8]>>,
    /// Its connection has TLS.
    pub(crate) is_encrypted: bool,
    /// It is a thread of this node.
    pub(crate) is_internal: bool,
    /// A failed SELECT or AUTH that blocks its commands.
    pub astray: FailedSetup,
    /// Its subscriptions; `None` if it has none. Only the core changes them.
    pub subscriptions: Option<Box<Subscriptions>>,
    /// `MULTI` and `WATCH`.
    pub transaction: Option<Box<Transaction>>,
    /// `CLIENT TRACKING`, and its effect on the next command.
    pub(crate) tracking: Option<Box<TrackingState>>,
    pub(super) tracking_tag: TrackingTag,
    /// `CLIENT SETNAME`.
    pub name: Vec<u8>,
    /// `CLIENT SETINFO LIB-NAME`.
    pub driver_name: Vec<u8>,
    /// `CLIENT SETINFO LIB-VER`.
    pub driver_version: Vec<u8>,
    /// `CLIENT REPLY`.
    pub reply_mode: ReplyMode,
    /// `CLIENT NO-EVICT`: its commands are never shed.
    pub no_evict: bool,
    /// `CLIENT NO-TOUCH`, only shown.
    pub no_touch: bool,
    /// When it connected, Unix milliseconds.
    pub connected_ms: u64,
    /// When it last sent something, Unix milliseconds.
    pub last_ms: u64,
    /// Its last command.
    pub last_command: &'static str,
    /// Its last command, if that is a supported one.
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
            moved_partition: 0,
            lone_input_bytes: 0,
            last_referral: None,
            reads_at_replicas: false,
            protocol: Protocol::Resp2,
            database: Database::ZERO,
            consistency: Consistency::default(),
            order: None,
            transaction_mode: None,
            has_written: false,
            is_blocked: false,
            is_monitor: false,
            last_monitored: 0,
            wanted_rdb: None,
            promised: Promised::default(),
            authenticated,
            user: None,
            credential: Credential::None,
            logged_in_ms: now_ms,
            certified_user: None,
            is_encrypted: false,
            is_internal: false,
            astray: FailedSetup::default(),
            subscriptions: None,
            transaction: None,
            tracking: None,
            tracking_tag: TrackingTag::default(),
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

    pub(crate) fn user_name(&self) -> &[u8] {
        self.user.as_ref().map_or(DEFAULT, |user| &user.name)
    }

    /// Its user, unless that may do everything.
    #[inline]
    pub(crate) fn restricted_user(&self) -> Option<&User> {
        self.user.as_deref().filter(|user| user.id != UserId::UNRESTRICTED)
    }

    /// Whether `--rescue` applies to it.
    pub(crate) fn may_be_rescued(&self, config: &Config) -> bool {
        config.security.rescue && self.peer.ip().to_canonical().is_loopback()
    }

    /// Whether its next command waits under overload instead of being refused. A client without replies would not learn
    /// of a refusal.
    pub(crate) fn is_exempt_from_shedding(&self) -> bool {
        self.no_evict || self.is_muted()
    }

    /// The client id and consistency settings that accompany its commands to their key's core.
    #[inline]
    pub fn asker(&self) -> ClientOptions {
        let user = self.user.as_ref().map_or(UserId::UNRESTRICTED, |user| user.id);
        ClientOptions { client: self.id, consistency: self.consistency, user, tracking: self.tracking_tag }
    }

    /// The protocol and client for which replies are written.
    #[inline]
    pub fn reply_as(&self) -> (Protocol, ClientOptions) {
        (self.protocol, self.asker())
    }

    /// Advances CLIENT REPLY SKIP and CLIENT CACHING after a command has run or was refused.
    #[inline]
    pub fn end_command(&mut self) {
        self.reply_mode = match self.reply_mode {
            ReplyMode::SkipNext => ReplyMode::SkipThis,
            ReplyMode::SkipThis => ReplyMode::On,
            mode => mode,
        };
        if self.tracking.is_some() {
            self.end_tracked_command();
        }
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
    /// Bytes of an incomplete request.
    pub input_bytes: usize,
    /// Capacity of the input buffer.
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
    /// Its session state.
    pub state: &'a ClientState,
    /// Its connection's buffers.
    pub buffers: Buffers,
}
