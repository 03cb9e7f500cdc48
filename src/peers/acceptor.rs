//! Accepts peer connections: one thread on the peer port, and a short-lived thread per handshake.
//!
//! Invariant: at most [`limits::HANDSHAKES_MAX`] unauthenticated connections are served at a time, each for at most
//! [`limits::HANDSHAKE_WITHIN`], and silent ones cannot keep a member out.

use std::fmt;
use std::io;
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::os::fd::{AsFd, OwnedFd};
use std::sync::Arc;
use std::thread::{self, JoinHandle};

use annulus_cluster::base::ids::NodeId;
use annulus_net::handshake::{self, Accepted, HandshakeError, Introduction, KnownNode, RefusalCode};
use annulus_net::tls::LinkKeys;
use rustix::event::{EventfdFlags, PollFd, PollFlags, eventfd, poll};

use super::handshaking::{HandshakeContext, HandshakeCounters, HandshakeFailed, Wire, hand_over, nonce};
use super::limits;
use super::seats::{Seat, Seats};
use crate::peers::core_inbox::{Connected, CoreSender, PeerCore};

/// Finds the unreachable member that had a given host and port, for a node that returns with an empty disk.
pub type Lookup = dyn Fn(&str, u16) -> Option<KnownNode> + Send + Sync;

/// The thread that listens on the peer port.
#[derive(Debug)]
pub struct Acceptor {
    thread: JoinHandle<()>,
    /// An eventfd that stops the thread.
    stop: Arc<OwnedFd>,
}

struct Shared {
    context: Arc<HandshakeContext>,
    senders: Vec<CoreSender>,
    lookup: Arc<Lookup>,
    seats: Arc<Seats>,
}

impl fmt::Debug for Shared {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("Shared").field("context", &self.context).finish_non_exhaustive()
    }
}

impl Acceptor {
    /// Starts accepting. `senders` are the cores' inboxes, indexed by core.
    ///
    /// Errors: no descriptor or thread is left.
    pub fn start(
        listener: TcpListener,
        context: Arc<HandshakeContext>,
        senders: Vec<CoreSender>,
        lookup: Arc<Lookup>,
    ) -> io::Result<Self> {
        assert_eq!(senders.len(), usize::from(context.cores), "every core is told of its connections");
        listener.set_nonblocking(true)?;
        let stop = Arc::new(eventfd(0, EventfdFlags::CLOEXEC | EventfdFlags::NONBLOCK)?);
        let shared = Arc::new(Shared { context, senders, lookup, seats: Seats::new(limits::HANDSHAKES_MAX) });
        let stopped = Arc::clone(&stop);
        let run = move || shared.run(&listener, &stopped);
        let thread = thread::Builder::new().name("peers-accept".to_owned()).spawn(run)?;
        Ok(Self { thread, stop })
    }

    /// Closes the port. Handshakes in flight finish on their own.
    pub fn end(self) {
        // This fails only if the counter overflows after 2^64 writes.
        let _ = rustix::io::write(&self.stop, &1_u64.to_ne_bytes());
        let ended = self.thread.join();
        assert!(ended.is_ok(), "a panic ends the process");
    }
}

impl Shared {
    fn run(self: &Arc<Self>, listener: &TcpListener, stop: &OwnedFd) {
        loop {
            let mut watched =
                [PollFd::from_borrowed_fd(listener.as_fd(), PollFlags::IN), PollFd::new(stop, PollFlags::IN)];
            // If interrupted, the loop polls again.
            let _ = poll(&mut watched, None);
            if !watched[1].revents().is_empty() {
                return;
            }
            match listener.accept() {
                Ok((stream, from)) => self.receive(stream, from),
                Err(error) if matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::Interrupted) => {}
                Err(error) => {
                    tracing::warn!(%error, "a peer could not be accepted");
                    thread::sleep(limits::ACCEPT_RETRY);
                }
            }
        }
    }

    /// Runs the handshake of a new connection on its own thread.
    fn receive(self: &Arc<Self>, stream: TcpStream, from: SocketAddr) {
        let (shared, counters) = (Arc::clone(self), &self.context.counters);
        let started = self.seats.take(&stream).and_then(|seat| {
            if seat.has_displaced {
                HandshakeCounters::count(&counters.turned_away);
                if counters.may_log(from, "turned away") {
                    tracing::warn!(%from, "too many handshakes are in progress: the oldest silent one is closed");
                }
            }
            thread::Builder::new().name("handshake".to_owned()).spawn(move || shared.shake_hands(stream, from, seat))
        });
        if let Err(error) = started {
            counters.count_failure(&error.into());
        }
    }

    fn shake_hands(&self, stream: TcpStream, from: SocketAddr, seat: Seat) {
        let Err(failed) = self.try_to(stream, from, seat) else {
            return;
        };
        self.context.counters.count_failure(&failed);
        let why = failed.to_string();
        if matches!(failed, HandshakeFailed::Ended) {
            // A port probe does this, and so does a node that gave up waiting while this one was loading.
            tracing::debug!(%from, why, "a peer has disconnected during the handshake");
        } else if self.context.counters.may_log(from, &why) {
            tracing::warn!(%from, why, "a peer's handshake is refused");
        }
    }

    fn try_to(&self, stream: TcpStream, from: SocketAddr, seat: Seat) -> Result<(), HandshakeFailed> {
        stream.set_nonblocking(false)?;
        let mut wire = Wire::new(&stream, limits::HANDSHAKE_WITHIN)?;
        let result = self.speak(&mut wire, from, &seat);
        if let Err(failed) = &result {
            wire.tell(failed);
        }
        // The dialler has proved the secret, or is gone.
        drop(seat);
        result?.map_or(Ok(()), |(established, link_keys)| self.hand_over(stream, established, &link_keys))
    }

    /// Runs the handshake and returns the link's parameters; `None` if the dialler only wanted an introduction.
    fn speak(
        &self,
        wire: &mut Wire<'_>,
        from: SocketAddr,
        seat: &Seat,
    ) -> Result<Option<(handshake::Established, LinkKeys)>, HandshakeFailed> {
        let (context, hello) = (&*self.context, wire.receive()?);
        let (identity, keys) = (context.current_identity(), (context.keys)());
        let gate = (context.cores, (context.gate)());
        let (acceptor, challenge) =
            handshake::Acceptor::challenge(&identity, &keys, gate, &hello, nonce()?, (context.clock_ms)())?;
        context.check_encryption(acceptor.capabilities())?;
        seat.protect();
        wire.send(&challenge)?;
        match acceptor.check_with_keys(&wire.receive()?)? {
            (Accepted::Link { welcome, established }, link_keys) => {
                if NodeId::checked(established.node).is_none() {
                    return Err(HandshakeError::malformed("no node id").into());
                }
                wire.send(&welcome)?;
                Ok(Some((established, link_keys)))
            }
            (Accepted::Introduction(newcomer), _) => {
                wire.send(&self.introduce(&newcomer))?;
                HandshakeCounters::count(&context.counters.introduced);
                let (host, port) = newcomer.place();
                tracing::info!(%from, host, port, "a newcomer was told which cluster this is");
                Ok(None)
            }
        }
    }

    fn introduce(&self, newcomer: &Introduction<'_>) -> Vec<u8> {
        let (host, port) = newcomer.place();
        let known = if host.is_empty() { None } else { (self.lookup)(host, port) };
        newcomer.welcome(self.context.hash_key, known)
    }

    fn hand_over(
        &self,
        stream: TcpStream,
        established: handshake::Established,
        link_keys: &LinkKeys,
    ) -> Result<(), HandshakeFailed> {
        let handshake::Established { node, from_core, to_core, version, capabilities, skew_ms, .. } = established;
        let node = NodeId::checked(node).expect("checked before the welcome");
        let peer = PeerCore { node, core: from_core };
        let connected = Connected { peer, version, capabilities, is_dialled: false, skew_ms };
        let encryption = Wire::new(&stream, limits::HANDSHAKE_WITHIN)?.encrypt(&connected, link_keys)?;
        let encrypted = encryption.is_some();
        let event = hand_over(stream, connected, encryption)?;
        // The handshake has checked that the core is there.
        if self.senders[usize::from(to_core)].send(event).is_err() {
            HandshakeCounters::count(&self.context.counters.not_taken);
            return Err(HandshakeError::ours(RefusalCode::TooMany, "the core's inbox is full").into());
        }
        HandshakeCounters::count(&self.context.counters.established);
        tracing::info!(node = %peer.node, core = peer.core, to_core, version, skew_ms, encrypted, "a peer has connected");
        Ok(())
    }
}
