//! TCP connections as ordered byte streams, and UDP datagrams.
//!
//! A cut link holds segments back, as TCP's retransmission does, and drops datagrams. Bytes that were sent before a close still
//! arrive, however late. A reset loses a suffix of each direction, and each end learns of it in its own time.
//!
//! Invariant: a socket receives a prefix of what its other end has sent.

use std::collections::VecDeque;
use std::net::SocketAddr;

use annulus::peers::core_inbox::{Connected, CoreEvent, PeerCore};
use annulus::peers::limits::CONNECT_WITHIN;
use annulus::peers::{DialRequest, Offered};
use annulus_net::ring::ConnectionId;

use super::cores::{CoreId, Input, micros};
use super::machine::node_at;
use super::shape::Shape;
use super::{Event, World};
use crate::clock::{Instant, MILLISECOND};
use crate::faults::Kind;
use crate::seeds::{Consumer, Random};

/// The usual one-way delay between a client and a node.
const CLIENT_LATENCY: Instant = 60;
/// After a cut, each connection resumes within this time.
const RETRANSMIT_TIME: Instant = 30 * MILLISECOND;

/// One end of a connection. The two ends differ in the lowest bit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct SocketId(usize);

impl SocketId {
    pub(crate) fn other_end(self) -> Self {
        Self(self.0 ^ 1)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Owner {
    Core(CoreId),
    Client(usize),
    /// A script, which reads the socket's backlog.
    Script,
}

/// The unit in which a socket receives.
#[derive(Debug)]
pub(super) enum Segment {
    /// A client has connected to this address.
    ClientOpened(SocketAddr),
    PeerOpened(Connected),
    Bytes(Vec<u8>),
    Finished,
    Reset,
}

/// How the connections of a process end.
#[derive(Debug, Clone, Copy)]
pub(super) enum Ending {
    /// The kernel sends what it has, and closes.
    Orderly,
    /// Some of what was sent is lost.
    Reset { noticed_after: Instant },
}

pub(super) struct Socket {
    pub owner: Owner,
    /// The id under which a core has adopted it.
    pub connection: Option<ConnectionId>,
    pub is_closed: bool,
    /// Segments that have arrived since the core paused receiving. `None` while it receives.
    pub backlog: Option<Vec<Segment>>,
    /// Segments on their way to this socket, each with its earliest arrival.
    inbound: VecDeque<(Instant, Segment)>,
    /// The stream towards this socket has its last segment.
    is_sealed: bool,
}

/// One direction between two nodes.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Link {
    /// Until then, segments wait and datagrams are lost.
    pub cut_until: Instant,
    /// Until then, segments wait and datagrams pass.
    pub clogged_until: Instant,
    /// Until then, connection attempts fail at once, and datagrams pass.
    pub rejects_until: Instant,
    pub slow_until: Instant,
    pub slow_delay: Instant,
}

/// A connection attempt.
pub(super) struct Dial {
    from: CoreId,
    request: DialRequest,
    deadline: Instant,
}

pub(super) struct Network {
    random: Random,
    shape: Shape,
    /// By sender and receiver.
    pub links: Vec<Vec<Link>>,
    /// Until then, a third of all datagrams is lost.
    pub lossy_until: Instant,
    sockets: Vec<Socket>,
    offered: Offered,
}

impl Network {
    pub(crate) fn new(seed: u64, shape: &Shape) -> Self {
        Self {
            random: Random::new(seed, Consumer::Network, 0),
            shape: shape.clone(),
            links: vec![vec![Link::default(); shape.machines]; shape.machines],
            lossy_until: 0,
            sockets: Vec::new(),
            offered: Offered::here(),
        }
    }

    pub(crate) fn socket(&mut self, id: SocketId) -> &mut Socket {
        &mut self.sockets[id.0]
    }

    /// The sockets of a node's cores that are not closed.
    pub(crate) fn open_sockets_of(&self, node: usize) -> Vec<SocketId> {
        let is_open = |socket: &Socket| !socket.is_closed && matches!(socket.owner, Owner::Core(id) if id.node == node);
        self.sockets.iter().enumerate().filter(|(_, socket)| is_open(socket)).map(|(at, _)| SocketId(at)).collect()
    }

    /// Whether packets pass in both directions.
    pub(crate) fn connects(&self, one: usize, other: usize, now: Instant) -> bool {
        self.links[one][other].cut_until <= now && self.links[other][one].cut_until <= now
    }

    /// The sending and the receiving core of the stream towards a socket, if it runs between two nodes.
    pub(crate) fn cores_towards(&self, id: SocketId) -> Option<(CoreId, CoreId)> {
        match (self.sockets[id.other_end().0].owner, self.sockets[id.0].owner) {
            (Owner::Core(from), Owner::Core(to)) => Some((from, to)),
            _ => None,
        }
    }

    /// Makes a connection, and returns the end of `near`.
    pub(crate) fn connect(&mut self, near: Owner, far: Owner) -> SocketId {
        for owner in [near, far] {
            let inbound = VecDeque::new();
            self.sockets.push(Socket {
                owner,
                connection: None,
                is_closed: false,
                backlog: None,
                inbound,
                is_sealed: false,
            });
        }
        SocketId(self.sockets.len() - 2)
    }

    fn delay(&mut self, from: usize, to: usize, now: Instant) -> Instant {
        let link = self.links[from][to];
        let extra = if link.slow_until > now { link.slow_delay } else { 0 };
        let latency = self.shape.latency;
        // One packet in fifty meets a queue.
        let jitter = if self.random.one_in(50) { 10 * latency } else { latency / 2 };
        self.shape.distance(from, to) + extra + latency / 2 + self.random.waiting(jitter)
    }
}

impl World {
    /// Puts a segment on its way to a socket, `extra` later than the network would bring it.
    pub(super) fn transmit(&mut self, to: SocketId, segment: Segment, extra: Instant) {
        let network = &mut self.network;
        let delay = match network.cores_towards(to) {
            Some((from, to)) => network.delay(from.node, to.node, self.now),
            None => CLIENT_LATENCY / 2 + network.random.waiting(CLIENT_LATENCY / 2),
        };
        let socket = network.socket(to);
        if socket.is_sealed || socket.is_closed {
            return;
        }
        socket.is_sealed = matches!(segment, Segment::Finished | Segment::Reset);
        let at = socket.inbound.back().map_or(0, |(at, _)| *at).max(self.now + delay + extra);
        socket.inbound.push_back((at, segment));
        self.agenda.add(at, Event::Arrival(to));
    }

    /// Sends bytes from a socket. Now and then they arrive in two parts.
    pub(super) fn send(&mut self, from: SocketId, bytes: &[u8]) {
        self.trace.note_bytes(from.0 as u64, bytes);
        let random = &mut self.network.random;
        let split = if random.one_in(8) { random.index(bytes.len()) } else { 0 };
        for part in <[&[u8]; 2]>::from(bytes.split_at(split)).into_iter().filter(|part| !part.is_empty()) {
            self.transmit(from.other_end(), Segment::Bytes(part.to_vec()), 0);
        }
    }

    /// Closes a socket. The other end still receives what was sent.
    pub(super) fn close(&mut self, socket: SocketId) {
        self.network.socket(socket).is_closed = true;
        self.transmit(socket.other_end(), Segment::Finished, 0);
    }

    /// Loses a suffix of the bytes on their way to a socket, and lets it find the connection reset.
    pub(super) fn reset(&mut self, socket: SocketId, noticed_after: Instant) {
        let Network { sockets, random, .. } = &mut self.network;
        let state = &mut sockets[socket.0];
        if state.is_sealed {
            return;
        }
        let opening = state.inbound.iter().take_while(|(_, segment)| !matches!(segment, Segment::Bytes(_))).count();
        state.inbound.truncate(opening.max(random.index(state.inbound.len() + 1)));
        self.transmit(socket, Segment::Reset, noticed_after);
    }

    /// Resets both ends of a connection, and loses all bytes on their way.
    pub(super) fn break_connection(&mut self, socket: SocketId) {
        for end in [socket, socket.other_end()] {
            self.network.socket(end).inbound.retain(|(_, segment)| !matches!(segment, Segment::Bytes(_)));
            self.reset(end, 0);
        }
    }

    pub(super) fn close_sockets_of(&mut self, node: usize, ending: Ending) {
        for socket in self.network.open_sockets_of(node) {
            if let Ending::Reset { noticed_after } = ending {
                self.reset(socket.other_end(), noticed_after);
            }
            self.close(socket);
        }
    }

    pub(super) fn on_arrival(&mut self, id: SocketId) {
        if let Some((from, to)) = self.network.cores_towards(id) {
            let link = self.network.links[from.node][to.node];
            let held_until = link.cut_until.max(link.clogged_until);
            if held_until > self.now {
                let at = held_until + self.network.random.below(RETRANSMIT_TIME);
                return self.agenda.add(at, Event::Arrival(id));
            }
        }
        let now = self.now;
        while let Some((_, segment)) = self.network.socket(id).inbound.pop_front_if(|(at, _)| *at <= now) {
            let socket = self.network.socket(id);
            match socket.owner {
                _ if socket.is_closed => {}
                Owner::Core(core) => self.give(core, Input::Segment(id, segment)),
                Owner::Client(client) => self.on_client_segment(client, segment),
                Owner::Script => socket.backlog.get_or_insert_default().push(segment),
            }
        }
    }

    pub(super) fn send_datagram(&mut self, from: usize, address: SocketAddr, bytes: Vec<u8>) {
        let (to, network) = (node_at(address), &mut self.network);
        self.trace.note_bytes(to as u64, &bytes);
        if network.lossy_until > self.now && network.random.one_in(3) {
            self.injected.add(Kind::Loss, 1);
        } else if network.links[from][to].cut_until <= self.now {
            let delay = network.delay(from, to, self.now);
            self.after(delay, Event::Datagram { to, bytes });
        }
    }

    pub(super) fn dial(&mut self, from: CoreId, request: DialRequest) {
        let to = node_at(request.address);
        let round_trip = self.network.delay(from.node, to, self.now) + self.network.delay(to, from.node, self.now);
        self.after(round_trip, Event::Dial(Dial { from, request, deadline: self.now + micros(CONNECT_WITHIN) }));
    }

    /// Completes a connection attempt as the dialler's and the acceptor's handshake would.
    pub(super) fn on_dial(&mut self, dial: Dial) {
        let (from, peer, to) = (dial.from, dial.request.peer, node_at(dial.request.address));
        if self.machines[from.node].core(from).is_none_or(|core| core.has_ended) {
            return;
        }
        let target = &self.machines[to];
        let is_silent = !self.network.connects(from.node, to, self.now) || target.paused_until > self.now;
        let why = match target.process.as_ref().map(|process| &process.node) {
            _ if is_silent && self.now < dial.deadline => return self.after(50 * MILLISECOND, Event::Dial(dial)),
            _ if is_silent => "timed out",
            _ if self.network.links[from.node][to].rejects_until > self.now => "connection refused",
            None => "connection refused",
            Some(node) if node.has_left() => "the node shuts down",
            Some(_) if target.id != peer.node => "another node is at this address",
            Some(node) if peer.core >= node.map.cores() => "no such core",
            Some(_) => return self.link(from, target.core_id(peer.core)),
        };
        self.give(from, Input::Core(CoreEvent::DialFailed { peer, why: why.to_owned(), is_refused: false }));
    }

    fn link(&mut self, dialler: CoreId, acceptor: CoreId) {
        let near = self.network.connect(Owner::Core(dialler), Owner::Core(acceptor));
        let version = self.upgrade.version(dialler.node).min(self.upgrade.version(acceptor.node));
        for (socket, own, other) in [(near, dialler, acceptor), (near.other_end(), acceptor, dialler)] {
            let error_ms = |core: CoreId| self.machines[core.node].clock.error_ms(self.now);
            let connected = Connected {
                peer: PeerCore { node: self.machines[other.node].id, core: other.core },
                version: u16::try_from(version).expect("versions are few"),
                capabilities: self.network.offered.capabilities,
                is_dialled: own == dialler,
                skew_ms: error_ms(other) - error_ms(own),
            };
            self.transmit(socket, Segment::PeerOpened(connected), 0);
        }
    }
}
