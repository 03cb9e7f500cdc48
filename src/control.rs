//! The thread that drives a node's control plane ([`annulus_cluster::control_plane::node::ControlNode`]) and does its
//! I/O: clock, datagrams and disk.
//!
//! ```text
//!  datagrams ──▶ socket ─┐                      ┌─▶ datagrams
//!  cores ──▶ ControlSender ─▶ ControlNode ─▶ effects ─▶ map stored ─▶ view published, cores rung
//!  clock, names ─────────┘                      └─▶ core 0: messages for others' control planes
//! ```
//!
//! Each event-loop iteration (`turn`) feeds in the pending events, persists the map if it has changed, then sends the
//! output. An iteration takes a limited number of events, which bounds its memory.
//!
//! The protocol, not this thread, decides membership, liveness and placement. This module adds only the changes that a
//! node requests for itself, when it founds a cluster or has a configured zone (`joiner`).
//!
//! Invariant: the map is persisted before it is exposed in datagrams or messages, or to cores or operators.

mod copies;
mod data_loss;
mod deliver;
mod demotion;
mod drain;
mod flushall;
mod former;
mod founding;
mod gathering;
mod health;
mod host;
mod id_conflict;
mod joiner;
mod names;
mod operations;
mod own_address;
mod plan;
mod readiness;
mod replica_states;
mod rollback;
mod settings;
#[cfg(test)]
mod tests;
mod turn;
mod users;

use std::io;
use std::net::{SocketAddr, UdpSocket};
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use annulus_cluster::base::ids::NodeId;
use annulus_cluster::base::limits::ControlLimits;
use annulus_cluster::control_plane::failure_detector::Identity;
use annulus_cluster::control_plane::membership::{Announced, Membership, ReplicaSummary, Role};
use annulus_cluster::control_plane::node::{ControlNode, NodeEffects, NodeSetup};
use annulus_cluster::control_plane::route_table::Routing;
use annulus_cluster::placement::ring::Ring;
use annulus_cluster::rebalance::safety::Safety;
use rustix::event::{PollFd, PollFlags, Timespec, poll};

use crate::node::files::secrets::ClusterSecrets;
use crate::node::shared::control_inbox::{ControlInbox, ControlSender, ToControl};
use crate::node::telemetry::control_counts::ControlCounts;
use crate::node::view::announced::announced;
use crate::node::view::cluster_view::{ClusterView, Progress};
use crate::node::{Node, Phase};
use crate::node_meta::SharedMeta;
use copies::Copies;
use data_loss::LossRecord;
use deliver::Outgoing;
use demotion::Demotion;
use drain::Drain;
use flushall::Flushing;
use former::Former;
use gathering::Gathering;
use health::Reports;
use host::SystemHost;
use id_conflict::IdConflict;
use joiner::Joiner;
use operations::Operations;
use readiness::Readiness;
use users::Users;

pub use names::resolve;
pub(crate) use names::{resolve_all, source_address};
pub(crate) use own_address::OwnAddress;
// For the simulator.
#[doc(hidden)]
pub use {
    host::Host,
    names::{Answer, Wanted},
};

/// The longest sleep. Conditions that do not wake the thread are polled at this interval.
const SLEEP_MAX: Duration = Duration::from_millis(500);
/// The retry intervals for persisting the map, and for sending to a core whose inbox was full.
const STORE_RETRY: Duration = Duration::from_secs(1);
const TELL_RETRY: Duration = Duration::from_millis(5);

/// The inputs for starting the control plane.
pub struct ControlSetup {
    /// The node, which has the sending end of `inbox`.
    pub node: Arc<Node>,
    /// The secrets that sign datagrams.
    pub secrets: ClusterSecrets,
    /// `node.meta`; its generation was raised and stored for this start.
    pub meta: SharedMeta,
    /// The socket on which peers' datagrams arrive.
    pub socket: UdpSocket,
    /// Where others reach that socket.
    pub address: SocketAddr,
    /// Events from the cores.
    pub inbox: ControlInbox,
    /// The persisted membership map.
    pub map: Membership,
    /// Size limits and timeouts.
    pub limits: ControlLimits,
    /// Called once when the node cannot continue as a member and must stop.
    pub on_fatal: Box<dyn Fn(Fatal) + Send>,
}

/// Why a node must stop.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Fatal {
    /// The cluster has forgotten this node.
    #[error(
        "this node has left its cluster or was removed from it, and the cluster has forgotten it: it can never be a member again \
         under its node id. Start it with an empty directory to have it join as a new node"
    )]
    Forgotten,
    /// Another process has this node's id.
    #[error(
        "another process is this node, too: the members hear node {0} at another address. Was this data directory copied? \
         Keep one of both, and start the other with an empty directory"
    )]
    Twice(NodeId),
    /// The node started with a new id, but was this member before it lost its disk: see `former`.
    #[error("this node was member {0} of the cluster before it lost its disk: it restarts under that node id")]
    Returns(NodeId),
    /// The node needs a new incarnation and cannot persist one.
    #[error("this node needs a new incarnation and cannot store one: {0}")]
    Incarnation(String),
}

/// The running thread.
#[derive(Debug)]
pub struct ControlThread {
    thread: JoinHandle<()>,
    sender: ControlSender,
}

impl ControlThread {
    /// Announces the node's shutdown to its peers, and waits up to two seconds for that to finish.
    pub fn leave(self) {
        // If the inbox is full, the thread learns of the shutdown from the node's phase.
        let _ = self.sender.send(ToControl::Leave);
        if self.thread.join().is_err() {
            tracing::error!("the control plane's thread panicked");
        }
    }
}

/// Starts the thread. The view of the persisted map is published by the time this returns. Fails on OS errors.
pub fn start(setup: ControlSetup) -> io::Result<ControlThread> {
    let ControlSetup { node, secrets, meta, socket, address, inbox, map, limits, on_fatal } = setup;
    let sender = node.control.clone().expect("a node with a control plane has its sender");
    let host = SystemHost::new(Arc::clone(&node), socket)?;
    let control = Control::start(ControlStart { node, secrets, meta, address, inbox, map, limits, on_fatal }, host)?;
    let thread = std::thread::Builder::new().name("control".to_owned()).spawn(move || control.run())?;
    Ok(ControlThread { thread, sender })
}

/// A [`ControlSetup`] without the socket, which belongs to the [`Host`].
#[doc(hidden)]
pub struct ControlStart {
    pub node: Arc<Node>,
    pub secrets: ClusterSecrets,
    pub meta: SharedMeta,
    pub address: SocketAddr,
    pub inbox: ControlInbox,
    pub map: Membership,
    pub limits: ControlLimits,
    pub on_fatal: Box<dyn Fn(Fatal) + Send>,
}

/// A node's control plane without a thread. It is public for the simulator, which runs the iterations itself.
#[doc(hidden)]
pub struct Control<H> {
    node: Arc<Node>,
    own: NodeId,
    meta: SharedMeta,
    host: H,
    inbox: ControlInbox,
    control: ControlNode,
    routing: Routing,
    joiner: Joiner,
    effects: NodeEffects,
    outgoing: Outgoing,
    counts: ControlCounts,
    id_conflict: IdConflict,
    former: Former,
    /// This node's replica summary at the last check.
    summary: ReplicaSummary,
    gathering: Gathering,
    reports: Reports,
    operations: Operations,
    flushing: Flushing,
    copies: Copies,
    users: Users,
    /// The reloads of the secrets that the datagrams follow.
    secret_reloads: u64,
    on_fatal: Box<dyn Fn(Fatal) + Send>,
    /// A seed introduced this node to a cluster, and the node started without that cluster's map.
    is_newcomer: bool,
    /// A newcomer serves no partition until it has enough of the map.
    awaits_map: bool,
    readiness: Readiness,
    losses: LossRecord,
    is_founder: bool,
    drain: Option<Drain>,
    is_leaving: bool,
    /// The shutdown has been announced, or a fatal error has occurred.
    is_over: bool,
}

impl<H: Host> Control<H> {
    /// Publishes the view of the persisted map and runs the first iteration. Fails if the host has no random bytes.
    pub fn start(start: ControlStart, host: H) -> io::Result<Self> {
        let mut control = Self::new(start, host)?;
        control.publish();
        control.joiner.ask_names(&mut control.host);
        // A single-node cluster serves all partitions by the time this returns.
        control.turn();
        Ok(control)
    }

    fn new(start: ControlStart, mut host: H) -> io::Result<Self> {
        let ControlStart { node, secrets, meta, address, inbox, map, limits, on_fatal } = start;
        let own = NodeId::new(node.node_id);
        let (generation, founding, was_introduced) = {
            let guard = meta.lock().expect("a panic ends the process");
            (guard.1.cluster.generation, guard.1.cluster.founding, guard.1.cluster.has_others)
        };
        let seed = host.random_seed()?;
        let config = &node.config;
        let version = host.protocol_version();
        let announced = Announced { founding, version, ..announced(config, node.incarnation(), node.map.cores()) };
        let has_others = map.stamps().any(|(other, _)| other != own);
        let identity = Identity::new(own, generation, address);
        let partitions = u16::try_from(node.map.partitions()).expect("at most 16384 partitions");
        let mut routing = Routing::new(own, partitions, config.quorums.copies).for_cache(config.is_cache());
        if founding == 0 {
            routing.on_ring(Ring::of(&map, partitions, config.quorums.copies));
        }
        let cluster = config.cluster.as_ref().expect("a node with a control plane has a cluster");
        let is_newcomer = was_introduced && !has_others && !cluster.seeds.is_empty();
        let holdings = replica_states::stored(&mut host, &node, &map, routing.ring(), &meta, is_newcomer);
        let is_refilling = meta.lock().expect("a panic ends the process").1.cluster.is_refilling;
        let reports = Reports::new(&mut host, is_refilling, Demotion::lasting(limits.stall_memory_us));
        let summary = holdings.summary();
        node.refilling.note(summary.pending > 0);
        let node_setup =
            NodeSetup { identity, announced: announced.clone(), holdings, secrets: secrets.gossip(), seed, limits };
        let joiner = Joiner::new(config, cluster, announced, host.now().steady_us);
        node.note_founding((founding > 0).then_some((1, founding)));
        let mut users = Users::new(&node, own, host.now().steady_us, seed);
        if is_newcomer {
            users.await_table(&node);
        } else if is_refilling {
            users.replication.mark_stale();
        }
        node.users.set_awaited(founding == 0 && !config.security.rescue);
        Ok(Self {
            users,
            secret_reloads: 0,
            own,
            meta,
            host,
            inbox,
            control: ControlNode::new(node_setup, map),
            routing,
            joiner,
            effects: NodeEffects::default(),
            outgoing: Outgoing::new(has_others),
            counts: ControlCounts::default(),
            id_conflict: IdConflict::new(generation),
            former: Former::default(),
            summary,
            gathering: Gathering::default(),
            reports,
            operations: Operations::default(),
            flushing: Flushing::default(),
            copies: Copies::default(),
            on_fatal,
            is_newcomer,
            awaits_map: is_newcomer,
            readiness: Readiness::default(),
            losses: LossRecord::default(),
            is_founder: founding > 0,
            drain: None,
            is_leaving: false,
            is_over: false,
            node,
        })
    }

    /// The time until the next iteration is due, if no datagram arrives and the inbox is not rung.
    pub fn sleep_at_most(&self) -> Duration {
        let now_us = self.now().steady_us;
        let due_us = [
            self.control.next_due_us(),
            self.joiner.next_due_us(),
            self.outgoing.next_due_us(now_us),
            self.gathering.due_us(),
            self.reports.next_due_us(),
            self.drain_due_us(),
            self.users.replication.next_due_us(now_us),
        ];
        let wait_us = due_us.into_iter().flatten().min().map_or(u64::MAX, |due_us| due_us.saturating_sub(now_us));
        SLEEP_MAX.min(Duration::from_micros(wait_us))
    }

    /// Whether the control plane has ended: it has announced the node's shutdown, or met a [`Fatal`] error.
    pub fn is_over(&self) -> bool {
        self.is_over
    }

    /// Whether the inbox was rung since the last iteration. Only for an inbox of
    /// [`crate::node::shared::control_inbox::polled_channel`].
    pub fn is_rung(&self) -> bool {
        self.inbox.is_rung()
    }

    /// The interface to the machine.
    pub fn host(&mut self) -> &mut H {
        &mut self.host
    }

    fn now(&self) -> annulus_cluster::data_plane::event::Now {
        self.host.now()
    }

    /// The newest protocol version that both this node and a member speak; `None` until the member has announced its own.
    fn common_version(&self, node: NodeId) -> Option<u32> {
        Some(self.control.map().get(node)?.announced()?.version.min(self.joiner.announced().version))
    }

    fn is_shutting_down(&self) -> bool {
        self.node.phase() == Phase::Draining
    }

    /// Lets a newcomer serve once it has the users, and its ring cannot have too few replicas. After losing its disk, a
    /// node may learn the roles of only some members first. A ring of those would lower N and W, or make it a single-node
    /// cluster.
    fn admit_newcomer(&mut self) {
        let is_alone = || self.control.map().stamps().all(|(node, _)| node == self.own);
        if !self.awaits_map || is_alone() || !self.users.replication.may_serve() {
            return;
        }
        let ring = self.routing.ring();
        let is_full = ring.copies() == ring.wanted();
        let is_last = self.control.map().iter().all(|(node, entry)| node == self.own || entry.role() == Role::Removed);
        if is_full || self.is_founder || ((is_last || self.control.has_matched_map()) && !self.control.hurry_ring()) {
            self.awaits_map = false;
            self.outgoing.view_is_old();
        }
    }

    /// Publishes the current view and wakes the cores.
    fn publish(&mut self) {
        let number = self.node.view.get().number + 1;
        self.routing.set_members(self.control.map(), &self.reports.health.avoided());
        self.routing.set_withdrawn(&self.reports.health.withdrawn);
        let mut routes = Arc::clone(self.routing.table(self.control.holdings()));
        if self.awaits_map {
            let (config, partitions) = (&self.node.config, self.routing.ring().partitions());
            let mut empty = Routing::new(self.own, partitions, config.quorums.copies).for_cache(config.is_cache());
            routes = Arc::clone(empty.table(self.control.holdings()));
        }
        let heard = |node| self.control.detector().members().find(|member| member.node() == node);
        let address = |node| heard(node).map(|member| member.address()).or_else(|| self.joiner.address(node));
        let mut view = ClusterView::of(number, self.own, self.control.map(), routes, self.routing.ring(), address);
        let now = self.now();
        for member in view.members.iter_mut().filter(|member| !self.control.is_heard(member.node)) {
            // A member that has just gone down is recorded only at the next tick.
            let since_us = self.control.silent_since_us(member.node).unwrap_or(now.steady_us);
            let silent_ms = now.steady_us.saturating_sub(since_us) / 1000;
            member.silent_since_ms = Some(now.unix_ms.saturating_sub(silent_ms));
        }
        // A member that requests avoid for a moment still has its data, so it counts.
        let partitions = self.routing.ring().partitions();
        view.safety = Safety::of_routes(&*view.routes, partitions, |node| self.control.is_heard(node));
        view.health = self.reports.health.clone();
        if !view.health.faults.is_empty() {
            let works = |node| self.control.is_heard(node) && !view.health.faults.contains_key(&node);
            view.safety = Safety { moving: view.safety.moving, ..Safety::of_routes(&*view.routes, partitions, works) };
        }
        view.is_settling = self.control.is_settling(now.steady_us);
        view.progress = Progress::next(self.node.view.get().progress, view.safety.moving, now.unix_ms);
        view.held_back = self.control.held_back();
        view.decided = self.control.decided().into();
        view.other_founding = self.control.other_founding().cloned();
        view.copies_change = self.copies.change;
        view.unaccepted_loss = self.losses.unaccepted();
        self.report_copies(&view);
        self.outgoing.view_is_new();
        self.node.view.publish(view);
        self.host.wake_cores();
    }

    fn fail(&mut self, fatal: Fatal) {
        if !self.is_over {
            match &fatal {
                Fatal::Returns(_) => tracing::warn!("{fatal}"),
                _ => tracing::error!("{fatal}"),
            }
            self.node.drain.note_left();
            (self.on_fatal)(fatal);
            self.is_over = true;
        }
    }
}

impl Control<SystemHost> {
    fn run(mut self) {
        while !self.is_over {
            self.turn();
            if !self.is_over {
                self.wait();
            }
        }
    }

    /// Sleeps until a datagram arrives, the inbox is rung or a timer is due.
    fn wait(&self) {
        let timeout = Timespec::try_from(self.sleep_at_most()).expect("half a second");
        let mut sources =
            [PollFd::new(&self.host.socket, PollFlags::IN), PollFd::from_borrowed_fd(self.inbox.bell(), PollFlags::IN)];
        // Ignore interruptions: the next iteration checks all sources anyway.
        let _ = poll(&mut sources, Some(&timeout));
    }
}
