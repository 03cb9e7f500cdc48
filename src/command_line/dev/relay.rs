//! Fault-injecting proxies between the nodes of a local cluster: one-way or two-way partitions, and added latency.
//!
//! A node announces one endpoint to all others, but a cut is between two nodes, and may be one-way. The relay
//! identifies the sender by its source address. So every node has its own loopback address, which needs no privilege on
//! Linux, and binds it whenever it dials or sends to another node:
//!
//! ```text
//! node i   listens for peers on A(i):R(i), dials from A(i); announces A(i):F(i), where its relay listens
//!
//!   node i ── TCP from A(i) ──▶ A(j):F(j) relay ──▶ A(j):R(j) node j      both directions of a stream are links of their own
//!   node i ── UDP from A(i):R(i) ──▶ A(j):F(j) ┄ sent on from A(i):F(i) ┄▶ A(j):R(j)
//! ```
//!
//! A forwarded datagram comes from the endpoint that its sender announces, so a reply to its source passes the relays
//! again. A source that is not a node counts as outside: only the faults of the destination node apply to it.
//!
//! * **cut** on TCP holds back bytes and the end of the stream, as lost packets would. They arrive when the link is
//!   healed. Datagrams are dropped.
//! * **slow**, and the distance between two zones, delay bytes and datagrams in a timed queue. A stream reads ahead, so
//!   a delay does not limit its throughput.
//!
//! Invariant: a relay changes neither the bytes of a stream nor their order.

mod datagrams;
mod delay;
mod faults;
mod streams;
#[cfg(test)]
mod tests;

use std::io;
use std::net::{IpAddr, SocketAddr, TcpListener, UdpSocket};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use super::command::Scope;
use super::zones::Zones;
use faults::Faults;

/// How often a waiting thread checks whether it should stop.
const LOOK: Duration = Duration::from_millis(50);

/// The peer addresses of one node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RelayedNode {
    /// The announced address. The relay listens there, TCP and UDP.
    pub front: SocketAddr,
    /// Where it listens for peers itself. It dials from this address.
    pub real: SocketAddr,
}

/// The relays of all nodes; they end when it is dropped.
#[derive(Debug)]
pub struct Relay {
    shared: Arc<Shared>,
}

#[derive(Debug)]
struct Shared {
    nodes: Vec<RelayedNode>,
    faults: Faults,
    fronts: Vec<UdpSocket>,
    streams: AtomicUsize,
    stopped: AtomicBool,
}

impl Relay {
    /// Binds every front address and starts relaying. An error names the address that cannot be bound.
    pub fn start(nodes: &[RelayedNode]) -> io::Result<Self> {
        Self::start_in_zones(nodes, Zones::single())
    }

    /// The same, with the delays between zones.
    pub(super) fn start_in_zones(nodes: &[RelayedNode], zones: Zones) -> io::Result<Self> {
        let named = |address: SocketAddr| {
            move |error: io::Error| io::Error::new(error.kind(), format!("relay at {address}: {error}"))
        };
        let mut listeners = Vec::new();
        let mut fronts = Vec::new();
        for node in nodes {
            let listener = TcpListener::bind(node.front).map_err(named(node.front))?;
            listener.set_nonblocking(true)?;
            listeners.push(listener);
            let socket = UdpSocket::bind(node.front).map_err(named(node.front))?;
            socket.set_read_timeout(Some(LOOK))?;
            fronts.push(socket);
        }
        let shared = Arc::new(Shared {
            nodes: nodes.to_vec(),
            faults: Faults::none(nodes.len(), zones),
            fronts,
            streams: AtomicUsize::new(0),
            stopped: AtomicBool::new(false),
        });
        // Dropped on an error, so that threads which were started end.
        let relay = Self { shared };
        for (number, listener) in listeners.into_iter().enumerate() {
            let shared = Arc::clone(&relay.shared);
            spawn(format!("relay-tcp-{number}"), move || streams::accept(&shared, &listener, number))?;
            let shared = Arc::clone(&relay.shared);
            spawn(format!("relay-udp-{number}"), move || datagrams::forward(&shared, number))?;
        }
        Ok(relay)
    }

    pub(super) fn faults(&self) -> &Faults {
        &self.shared.faults
    }

    /// Cuts or heals the direction from one node to another.
    pub fn cut_link(&self, from: usize, to: usize, is_cut: bool) {
        self.shared.faults.cut_link(from, to, is_cut);
    }

    /// Cuts a node's outgoing traffic, its incoming traffic, or both.
    pub fn cut_node(&self, node: usize, outwards: bool, inwards: bool) {
        self.shared.faults.of(Scope::Node, node).cut(outwards, inwards);
    }

    /// Delays all traffic to and from a node.
    pub fn slow_node(&self, node: usize, delay: Duration) {
        self.shared.faults.of(Scope::Node, node).slow(delay);
    }

    /// Undoes [`Relay::cut_node`], [`Relay::slow_node`] and [`Relay::cut_link`] for a node. Cuts of other nodes stay.
    pub fn heal_node(&self, node: usize) {
        self.shared.faults.heal_node(node);
    }
}

impl Drop for Relay {
    fn drop(&mut self) {
        self.shared.stopped.store(true, Ordering::Release);
    }
}

impl Shared {
    /// The node that has this address.
    fn node_of(&self, source: IpAddr) -> Option<usize> {
        self.nodes.iter().position(|node| node.real.ip() == source)
    }

    fn is_stopped(&self) -> bool {
        self.stopped.load(Ordering::Acquire)
    }

    /// Waits while the link is cut. Returns false if the relay stops.
    fn wait_passage(&self, from: Option<usize>, to: Option<usize>) -> bool {
        while !self.is_stopped() {
            if self.faults.passes(from, to) {
                return true;
            }
            std::thread::sleep(Duration::from_millis(5));
        }
        false
    }
}

fn spawn(name: String, body: impl FnOnce() + Send + 'static) -> io::Result<()> {
    std::thread::Builder::new().name(name).spawn(body).map(drop)
}
