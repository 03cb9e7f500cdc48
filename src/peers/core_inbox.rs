//! A core's inbox for events from non-core threads: the control plane, the dialler and the acceptor.
//!
//! Invariant: an inbox is bounded. A sender that finds it full keeps or drops its event, and never blocks.

use std::net::SocketAddr;
use std::os::fd::OwnedFd;
use std::sync::mpsc::{Receiver, SyncSender, TrySendError, sync_channel};
use std::sync::{Arc, OnceLock};

use annulus_cluster::base::ids::NodeId;
use annulus_cluster::control_plane::membership::{SettingChange, Settings};
use annulus_cluster::control_plane::node::{MapChange, Refusal};
use annulus_net::ring::Bell;
use annulus_net::tls::{HandshakeFailure, Negotiated};
use annulus_object::Actor;

/// Capacity of an inbox; far more than a core processes in one event-loop iteration.
const INBOX_MAX: usize = 4096;

/// A core of a node of the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct PeerCore {
    /// The node.
    pub node: NodeId,
    /// Its core.
    pub core: u16,
}

/// The properties of an established connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Connected {
    /// The other end.
    pub peer: PeerCore,
    /// The negotiated protocol version.
    pub version: u16,
    /// The capabilities that both ends have.
    pub capabilities: u64,
    /// This end has dialled.
    pub is_dialled: bool,
    /// How far the other node's clock is ahead of this one's, in milliseconds.
    pub skew_ms: i64,
}

/// The result of a successful admin request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Fulfilled {
    /// The change was applied.
    Made,
    /// Nothing was deleted, because a database other than 0 has keys.
    Shared,
    /// The result of a dry run.
    Planned(Box<Plan>),
    /// A setting was changed.
    Configured(Box<Configured>),
    /// This is the whole reply, which may be an error.
    Reply(Vec<u8>),
}

/// A change of a setting that was made.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Configured {
    /// The change.
    pub change: SettingChange,
    /// The settings before it.
    pub before: Settings,
    /// The settings after it.
    pub after: Settings,
    /// The members that had not confirmed it when the reply was due.
    pub unaware: Vec<NodeId>,
}

/// The rebalancing that some membership changes would cause.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Plan {
    /// The changes.
    pub changes: Vec<(NodeId, MapChange)>,
    /// Fingerprint of the membership. It changes when any member does.
    pub mark: u64,
    /// Partition replicas that move to another node.
    pub moves: u64,
    /// Average size of a partition on the queried node; 0 if it has none.
    pub partition_bytes: u64,
    /// Replicas per partition, before and after.
    pub copies: (usize, usize),
    /// The configured replication factor.
    pub wanted: usize,
    /// Each node's number of partitions, before and after.
    pub nodes: Vec<(NodeId, u64, u64)>,
}

/// An event in a core's inbox.
#[derive(Debug)]
pub enum CoreEvent {
    /// A connection to another node's core is established: both ends have authenticated, and no link frame has been
    /// sent yet.
    PeerConnected {
        /// The connection's properties.
        connected: Connected,
        /// The socket, non-blocking.
        socket: OwnedFd,
    },
    /// A dial that this core requested has failed.
    DialFailed {
        /// The other end.
        peer: PeerCore,
        /// The reason, for the log and for status output.
        why: String,
        /// The peer is up but refuses this node, so a quick retry is useless.
        is_refused: bool,
    },
    /// Sends a message to another node's control plane. Only core 0 gets this event.
    SendControl {
        /// The destination node.
        to: NodeId,
        /// Its address, if the membership map lacks it.
        at: Option<SocketAddr>,
        /// One message.
        bytes: Vec<u8>,
    },
    /// The result of an admin request.
    Operated {
        /// The request's token.
        token: u64,
        /// The outcome.
        result: Result<Fulfilled, Refusal>,
    },
    /// A new incarnation was stored; every core must assign dots under it from now on.
    Adopt(Actor),
    /// New writes could be lost, so the core must reject them.
    RefuseWrites,
    /// Like `PeerConnected`, for an encrypted link.
    EncryptedPeerConnected {
        /// The connection's properties.
        connected: Connected,
        /// The socket, non-blocking, with its TLS session.
        negotiated: Negotiated,
    },
    /// The TLS handshake of a client that this core accepted has ended.
    ClientNegotiated {
        /// The number of the listener.
        listener: u16,
        /// The client's address.
        peer: SocketAddr,
        /// The outcome.
        result: Result<Negotiated, HandshakeFailure>,
    },
    /// Another core has admitted this client for this core.
    ClientAdmitted(Negotiated),
    /// The client with this id has never logged in, and must make room for a new one.
    CloseClient(u64),
    /// A thread of this node is a client on the other end of this socket pair. It needs no login.
    InternalClient(OwnedFd),
    /// The console is a client on behalf of a browser. It logs in like any other client.
    ConsoleClient {
        /// One end of a socket pair, non-blocking.
        socket: OwnedFd,
        /// The browser's address, and that of the HTTP port; with `announce = node`, of a core's port.
        addresses: (SocketAddr, SocketAddr),
        /// Whether the browser uses HTTPS.
        is_encrypted: bool,
    },
}

/// The sending end; every thread has its own.
#[derive(Debug, Clone)]
pub struct CoreSender {
    /// The channel allocates all its slots at once, so they hold only pointers.
    sender: SyncSender<Box<CoreEvent>>,
    bell: Arc<Bell>,
}

impl CoreSender {
    /// Sends an event and wakes the core. Returns the event if the inbox is full or the core has stopped.
    pub fn send(&self, event: CoreEvent) -> Result<(), CoreEvent> {
        match self.sender.try_send(Box::new(event)) {
            Ok(()) => {
                self.bell.ring();
                Ok(())
            }
            Err(TrySendError::Full(event) | TrySendError::Disconnected(event)) => Err(*event),
        }
    }

    /// Wakes the core without an event, for work that it finds elsewhere.
    pub fn ring(&self) {
        self.bell.ring();
    }
}

/// The inbox senders, indexed by core. Each core sets its own once it has a ring.
pub type CoreSenders = Arc<[OnceLock<CoreSender>]>;

/// Creates empty slots for the senders of `cores` cores.
pub fn senders(cores: u16) -> CoreSenders {
    (0..cores).map(|_| OnceLock::new()).collect()
}

/// The receiving end of one core.
#[derive(Debug)]
pub struct CoreInbox {
    receiver: Receiver<Box<CoreEvent>>,
}

impl CoreInbox {
    /// Creates both ends of an inbox. `bell` wakes the core's ring.
    pub fn new(bell: Bell) -> (CoreSender, Self) {
        let (sender, receiver) = sync_channel(INBOX_MAX);
        (CoreSender { sender, bell: Arc::new(bell) }, Self { receiver })
    }

    /// The next event, if any; never blocks.
    pub fn next(&self) -> Option<CoreEvent> {
        self.receiver.try_recv().ok().map(|event| *event)
    }
}
