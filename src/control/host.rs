//! The control plane's interface to its machine: clock, randomness, datagrams, name resolution, files and the cores'
//! inboxes.
//!
//! The server uses `SystemHost`. The simulator supplies its own [`Host`], and so runs the same control plane under
//! virtual time.

use std::io;
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::sync::Arc;

use annulus_cluster::base::ids::NodeId;
use annulus_cluster::control_plane::membership::Membership;
use annulus_cluster::data_plane::event::Now;
use annulus_cluster::rebalance::replica_states::ReplicaStates;

use super::names::{self, Answer, Names, Wanted};
use crate::console::health::SILENCE_MAX_MS;
use crate::env::driver;
use crate::node::files::members_file;
use crate::node::files::replica_states_file::{self, HoldingsError};
use crate::node::files::users_file::{self, StoredUsers};
use crate::node::files::watermarks_file;
use crate::node::{Node, Phase};
use crate::peers::Offered;
use crate::peers::core_inbox::CoreEvent;

/// The machine below a control plane. Only the file operations may block.
pub trait Host {
    /// The wall clock and the monotonic clock.
    fn now(&self) -> Now;
    /// The protocol version that the node announces. The simulator's nodes also act as older releases.
    fn protocol_version(&self) -> u32 {
        (*Offered::here().versions.end()).into()
    }
    /// A seed for the protocol's random numbers.
    fn random_seed(&mut self) -> io::Result<u64>;
    /// Reads one datagram and returns its length. Fails with `WouldBlock` when none has arrived.
    fn receive_datagram(&mut self, buffer: &mut [u8]) -> io::Result<usize>;
    /// The source of the last datagram, if that is known.
    fn last_sender(&self) -> Option<SocketAddr> {
        None
    }
    /// Sends one datagram.
    fn send_datagram(&mut self, to: SocketAddr, bytes: &[u8]) -> io::Result<()>;
    /// Starts to resolve a name. The request may be dropped.
    fn resolve(&mut self, wanted: Wanted, name: &str, port: u16);
    /// The result of an earlier [`Host::resolve`].
    fn next_resolved(&mut self) -> Option<Answer>;
    /// This machine's address on the route to another one, if that is known.
    fn source_address(&self, _to: SocketAddr) -> Option<IpAddr> {
        None
    }
    /// Stores the membership map durably.
    fn write_members(&mut self, map: &Membership) -> io::Result<()>;
    /// Stores the users durably.
    fn write_users(&mut self, users: &StoredUsers) -> io::Result<()>;
    /// The stored replica states, if there are any.
    fn read_holdings(
        &mut self,
        own: NodeId,
        partitions: u16,
        copies: u8,
    ) -> Result<Option<ReplicaStates>, HoldingsError>;
    /// Moves stored replica states that cannot be read out of the way.
    fn set_holdings_aside(&mut self);
    /// Stores the encoded replica states durably.
    fn write_holdings(&mut self, encoded: &[u8]) -> io::Result<()>;
    /// The stored watermarks, if there are any that can be read.
    fn read_watermarks(&mut self) -> Option<Vec<u8>>;
    /// Begins to store the encoded watermarks durably. Only one write is in flight at a time.
    fn write_watermarks(&mut self, encoded: Vec<u8>);
    /// The result of that write, once it has ended.
    fn watermarks_written(&mut self) -> Option<io::Result<()>>;
    /// Whether the event loop of a core that should be serving is stuck.
    fn has_hanging_core(&self) -> bool;
    /// Queues an event for a core and wakes it. Returns the event when the core's inbox is full.
    fn tell_core(&mut self, core: u16, event: CoreEvent) -> Result<(), CoreEvent>;
    /// Wakes every core, so that it sees a new view.
    fn wake_cores(&mut self);
}

/// The real machine.
pub(super) struct SystemHost {
    node: Arc<Node>,
    pub(super) socket: UdpSocket,
    last_sender: Option<SocketAddr>,
    names: Names,
    watermarks: watermarks_file::Writer,
}

impl SystemHost {
    /// Starts the thread that resolves names.
    pub(super) fn new(node: Arc<Node>, socket: UdpSocket) -> io::Result<Self> {
        let sender = node.control.clone().expect("a node with a control plane has its sender");
        let watermarks = watermarks_file::Writer::start(node.config.data.clone(), sender.clone())?;
        let names = Names::start(sender, socket.local_addr()?.is_ipv4())?;
        socket.set_nonblocking(true)?;
        Ok(Self { node, socket, last_sender: None, names, watermarks })
    }
}

impl Host for SystemHost {
    fn now(&self) -> Now {
        let now = driver::now();
        Now { unix_ms: now.unix_ms, steady_us: now.steady_ns / 1000 }
    }

    fn random_seed(&mut self) -> io::Result<u64> {
        getrandom::u64().map_err(|error| io::Error::other(error.to_string()))
    }

    fn receive_datagram(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let (length, sender) = self.socket.recv_from(buffer)?;
        self.last_sender = Some(sender);
        Ok(length)
    }

    fn last_sender(&self) -> Option<SocketAddr> {
        self.last_sender
    }

    fn send_datagram(&mut self, to: SocketAddr, bytes: &[u8]) -> io::Result<()> {
        self.socket.send_to(bytes, to).map(|_| ())
    }

    fn resolve(&mut self, wanted: Wanted, name: &str, port: u16) {
        self.names.ask(wanted, name, port);
    }

    fn next_resolved(&mut self) -> Option<Answer> {
        self.names.next()
    }

    fn source_address(&self, to: SocketAddr) -> Option<IpAddr> {
        names::source_address(to)
    }

    fn write_members(&mut self, map: &Membership) -> io::Result<()> {
        members_file::write(&self.node.config.data, map)
    }

    fn read_holdings(
        &mut self,
        own: NodeId,
        partitions: u16,
        copies: u8,
    ) -> Result<Option<ReplicaStates>, HoldingsError> {
        replica_states_file::read(&self.node.config.data, own, partitions, copies)
    }

    fn write_users(&mut self, users: &StoredUsers) -> io::Result<()> {
        users_file::write(&self.node.config.data, users)
    }

    fn set_holdings_aside(&mut self) {
        replica_states_file::set_aside(&self.node.config.data);
    }

    fn write_holdings(&mut self, encoded: &[u8]) -> io::Result<()> {
        replica_states_file::write(&self.node.config.data, encoded)
    }

    fn read_watermarks(&mut self) -> Option<Vec<u8>> {
        let read = watermarks_file::read(&self.node.config.data);
        read.inspect_err(|error| tracing::warn!(%error, "the watermarks cannot be read: this node may bootstrap again"))
            .ok()?
    }

    fn write_watermarks(&mut self, encoded: Vec<u8>) {
        self.watermarks.write(encoded);
    }

    fn watermarks_written(&mut self) -> Option<io::Result<()>> {
        self.watermarks.result()
    }

    fn has_hanging_core(&self) -> bool {
        self.node.phase() == Phase::Ready && self.node.metrics.silence_ms().any(|ms| ms >= SILENCE_MAX_MS)
    }

    fn tell_core(&mut self, core: u16, event: CoreEvent) -> Result<(), CoreEvent> {
        match self.node.inboxes[usize::from(core)].get() {
            Some(sender) => sender.send(event),
            None => Err(event),
        }
    }

    fn wake_cores(&mut self) {
        self.node.wake_cores();
    }
}
