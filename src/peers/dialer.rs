//! A bounded thread pool that dials peers for the cores, and grows on demand.
//!
//! Invariant: every accepted dial results in one event for its core, unless that core's inbox is full.

use std::collections::VecDeque;
use std::io;
use std::net::{IpAddr, SocketAddr, TcpStream};
use std::sync::{Arc, Condvar, Mutex, MutexGuard};
use std::thread;

use annulus_cluster::base::ids::NodeId;
use annulus_net::handshake::{Dialled, Dialler, Established, HandshakeError, Introduced, Wish};
use annulus_net::tls::LinkKeys;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::Errno;
use rustix::net::{self, AddressFamily, SocketFlags, SocketType};

use super::DialRequest;
use super::handshaking::{HandshakeContext, HandshakeCounters, HandshakeFailed, Wire, hand_over, nonce};
use super::limits;
use crate::peers::core_inbox::{Connected, CoreEvent, CoreSender};

/// The dial was rejected: too many are queued, or no thread could be started.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("too many dials wait")]
pub struct TooManyDials;

/// Dials for the cores of a node; clones share their threads.
#[derive(Debug, Clone)]
pub struct Dialer {
    shared: Arc<Shared>,
}

#[derive(Debug)]
struct Shared {
    context: Arc<HandshakeContext>,
    senders: Vec<CoreSender>,
    state: Mutex<State>,
    wake: Condvar,
}

#[derive(Debug, Default)]
struct State {
    waiting: VecDeque<(u16, DialRequest)>,
    threads: usize,
    idle: usize,
    is_ending: bool,
}

impl Dialer {
    /// Creates a pool without threads. `senders` are the cores' inboxes, indexed by core.
    pub fn new(context: Arc<HandshakeContext>, senders: Vec<CoreSender>) -> Self {
        let shared = Shared { context, senders, state: Mutex::default(), wake: Condvar::new() };
        Self { shared: Arc::new(shared) }
    }

    /// Queues a dial without blocking. The core gets the result as an event.
    ///
    /// Errors: [`TooManyDials`]; the core gets no event.
    pub fn dial(&self, core: u16, request: DialRequest) -> Result<(), TooManyDials> {
        let mut state = self.shared.state();
        if state.is_ending || state.waiting.len() >= limits::DIALS_WAITING_MAX {
            return Err(TooManyDials);
        }
        let needs_thread = state.idle <= state.waiting.len() && state.threads < limits::DIALLERS_MAX;
        if needs_thread {
            let shared = Arc::clone(&self.shared);
            match thread::Builder::new().name("dial".to_owned()).spawn(move || shared.run()) {
                Ok(_) => state.threads += 1,
                Err(_) if state.threads > 0 => {}
                Err(_) => return Err(TooManyDials),
            }
        }
        state.waiting.push_back((core, request));
        self.shared.wake.notify_one();
        Ok(())
    }

    /// Stops accepting dials. Each thread exits after its current dial.
    pub fn end(&self) {
        let mut state = self.shared.state();
        state.is_ending = true;
        state.waiting.clear();
        self.shared.wake.notify_all();
    }
}

impl Shared {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("a panic ends the process")
    }

    /// The loop of one dial thread.
    fn run(&self) {
        while let Some((core, request)) = self.next() {
            self.dial(core, request);
        }
    }

    /// Waits for the next dial; `None` if this thread should exit.
    fn next(&self) -> Option<(u16, DialRequest)> {
        let mut state = self.state();
        let mut is_over = false;
        loop {
            if let Some(next) = state.waiting.pop_front() {
                return Some(next);
            }
            if state.is_ending || is_over {
                state.threads -= 1;
                return None;
            }
            state.idle += 1;
            let waited = self.wake.wait_timeout(state, limits::DIALLER_IDLE).expect("a panic ends the process");
            state = waited.0;
            state.idle -= 1;
            is_over = waited.1.timed_out();
        }
    }

    fn dial(&self, core: u16, request: DialRequest) {
        let DialRequest { peer, address } = request;
        let event = match connect(&self.context, core, request) {
            Ok(event) => {
                HandshakeCounters::count(&self.context.counters.established);
                event
            }
            Err(failed) => {
                self.context.counters.count_failure(&failed);
                // The core logs a warning if the reason is new.
                tracing::debug!(node = %peer.node, core = peer.core, %address, why = %failed, "a peer is not connected");
                CoreEvent::DialFailed { peer, why: failed.to_string(), is_refused: failed.is_refused() }
            }
        };
        if self.senders[usize::from(core)].send(event).is_err() {
            HandshakeCounters::count(&self.context.counters.not_taken);
        }
    }
}

/// Connects to a peer and runs the handshakes. Returns the event for the core.
fn connect(context: &HandshakeContext, core: u16, request: DialRequest) -> Result<CoreEvent, HandshakeFailed> {
    let DialRequest { peer, address } = request;
    let intent = Wish::Link { node: peer.node.raw(), from_core: core, to_core: peer.core };
    let (stream, dialled, link_keys) = shake_hands(context, address, intent)?;
    let Dialled::Link(Established { version, capabilities, skew_ms, .. }) = dialled else {
        unreachable!("a link request yields a link or an error")
    };
    let connected = Connected { peer, version, capabilities, is_dialled: true, skew_ms };
    let encryption = Wire::new(&stream, limits::HANDSHAKE_WITHIN)?.encrypt(&connected, &link_keys)?;
    let encrypted = encryption.is_some();
    tracing::info!(node = %peer.node, core = peer.core, %address, version, skew_ms, encrypted, "a peer is connected");
    Ok(hand_over(stream, connected, encryption)?)
}

/// Asks a node for its cluster's identity, on behalf of a node that has no cluster yet. Blocks for at most three
/// seconds.
///
/// Errors: the connection or the handshake failed.
pub fn introduce(context: &HandshakeContext, address: SocketAddr) -> Result<Introduced, HandshakeFailed> {
    match shake_hands(context, address, Wish::Introduction) {
        Ok((_, Dialled::Introduced(introduced), _)) if NodeId::checked(introduced.node).is_some() => Ok(introduced),
        Ok(_) => Err(HandshakeError::malformed("no introduction").into()),
        Err(failed) => {
            context.counters.count_failure(&failed);
            Err(failed)
        }
    }
}

fn shake_hands(
    context: &HandshakeContext,
    address: SocketAddr,
    intent: Wish,
) -> Result<(TcpStream, Dialled, LinkKeys), HandshakeFailed> {
    let stream = connect_from(context.source, address).map_err(HandshakeFailed::Unreachable)?;
    let mut wire = Wire::new(&stream, limits::HANDSHAKE_WITHIN)?;
    let result = speak(context, intent, &mut wire);
    if let Err(failed) = &result {
        wire.tell(failed);
    }
    result.map(|(dialled, link_keys)| (stream, dialled, link_keys))
}

/// Connects from `source` to `address`, with a timeout. Firewalls and proxies between nodes identify them by source
/// address.
fn connect_from(source: IpAddr, address: SocketAddr) -> io::Result<TcpStream> {
    if source.is_unspecified() || source.is_ipv4() != address.is_ipv4() {
        return TcpStream::connect_timeout(&address, limits::CONNECT_WITHIN);
    }
    let family = if address.is_ipv4() { AddressFamily::INET } else { AddressFamily::INET6 };
    let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
    let socket = net::socket_with(family, SocketType::STREAM, flags, None)?;
    net::bind(&socket, &SocketAddr::new(source, 0))?;
    match net::connect(&socket, &address) {
        Ok(()) | Err(Errno::INPROGRESS) => {}
        Err(error) => return Err(error.into()),
    }
    let timeout = Timespec::try_from(limits::CONNECT_WITHIN).expect("a second");
    if poll(&mut [PollFd::new(&socket, PollFlags::OUT)], Some(&timeout))? == 0 {
        return Err(io::ErrorKind::TimedOut.into());
    }
    net::sockopt::socket_error(&socket)??;
    let stream = TcpStream::from(socket);
    stream.set_nonblocking(false)?;
    Ok(stream)
}

fn speak(
    context: &HandshakeContext,
    intent: Wish,
    wire: &mut Wire<'_>,
) -> Result<(Dialled, LinkKeys), HandshakeFailed> {
    let clock_ms = &context.clock_ms;
    let (identity, keys) = (context.current_identity(), (context.keys)());
    let (dialler, hello) = Dialler::hello(&identity, &keys, intent, nonce()?, clock_ms());
    wire.send(&hello)?;
    let (proven, proof) = dialler.prove(&wire.receive()?, clock_ms())?;
    context.check_encryption(proven.capabilities())?;
    wire.send(&proof)?;
    let link_keys = proven.link_keys();
    Ok((proven.finish(&wire.receive()?)?, link_keys))
}
