//! State shared by all cores of a node: its identity and addresses, the mapping of partitions to cores, and the current
//! cluster view.

pub mod files;
pub(crate) mod reload;
pub mod shared;
pub(crate) mod standalone_settings;
pub mod telemetry;
pub mod view;

#[doc(hidden)]
pub use crate::compat::in_node::*;

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU16, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use annulus_engine::Progress;
pub use annulus_node_meta::{core_map, slot};
use annulus_object::Actor;

use crate::config::Announce;
use crate::config::Config;
use crate::node::core_map::CoreMap;
use crate::node::files::certificates::ClientTls;
use crate::node::reload::SharedSecrets;
use crate::node::shared::abandoned_pops::AbandonedPops;
use crate::node::shared::admin_request::{NotDone, Operation};
use crate::node::shared::backups::Backups;
use crate::node::shared::control_inbox::{ControlSender, ToControl};
use crate::node::shared::drain::NodeDrain;
use crate::node::shared::event_queue::EventQueue;
use crate::node::shared::flushes::Flushes;
use crate::node::shared::lease_turn::LeaseTurn;
use crate::node::shared::memory_budget::MemoryBudget;
use crate::node::shared::page_budget::PageBudget;
use crate::node::shared::scripts::KnownScripts;
use crate::node::shared::startup::Startup;
use crate::node::shared::subscriptions::NodeSubscriptions;
use crate::node::shared::tracking::NodeTracking;
use crate::node::shared::transaction_gate::TransactionGate;
use crate::node::shared::unauthenticated::UnauthenticatedClients;
use crate::node::shared::users::{SharedUsers, UserChange};
use crate::node::standalone_settings::SettingsLock;
use crate::node::telemetry::databases::Databases;
use crate::node::telemetry::hot_keys::FrequentKeys;
use crate::node::telemetry::latency::Latency;
use crate::node::telemetry::load_history::LoadHistory;
use crate::node::telemetry::metrics::NodeMetrics;
use crate::node::telemetry::slow_requests::SlowRequests;
use crate::node::view::bootstrap_progress::BootstrapProgress;
use crate::node::view::clock_skews::ClockSkews;
use crate::node::view::cluster_view::SharedView;
use crate::node::view::health::SharedHealth;
use crate::node::view::quorums::Quorums;
use crate::node::view::topology::TopologyCache;
use crate::peers::core_inbox::{self, CoreEvent, CoreSender, CoreSenders};
use crate::peers::dialer::Dialer;
use crate::peers::refusal_log::RefusalLog;

/// Offset of the peer port from the base port.
pub const PEERS_PORT_OFFSET: u16 = 10_000;

/// Per-process state, shared read-only by the cores. The few atomics are counters and the node's phase.
#[derive(Debug)]
pub struct Node {
    /// The configuration in force at start.
    pub config: Config,
    /// The cluster's id, random at founding.
    pub cluster_id: [u8; 16],
    /// This node's id: 48 bits, random at founding.
    pub node_id: u64,
    /// The newest incarnation.
    incarnation: AtomicU16,
    /// The actor under which the cores assign dots, if recovery found that the stored one must not be reused.
    replacement: OnceLock<Actor>,
    /// 40 hexadecimal digits, different for each start.
    pub run_id: String,
    /// Which core owns which partition.
    pub map: CoreMap,
    /// The base port's address.
    pub listen: SocketAddr,
    /// The cluster topology as reported to cluster clients.
    pub topologies: TopologyCache,
    /// How far other nodes' clocks are from this one's.
    pub skews: ClockSkews,
    /// The default quorums at the replication factor with which the cluster was founded.
    pub wanted: Quorums,
    /// Start time of the process, in Unix milliseconds.
    pub started_ms: u64,
    /// The cores' published metrics.
    pub metrics: Arc<NodeMetrics>,
    /// Command latencies, per core.
    pub latency: Box<[Latency]>,
    pub(crate) slow_commands: Arc<std::sync::Mutex<telemetry::slow_commands::SlowCommands>>,
    pub(crate) monitors: Arc<shared::monitors::MonitorFeed>,
    /// The cores' progress in recovery.
    pub progress: Arc<Progress>,
    /// The current cluster view. A standalone node is its only member.
    pub view: SharedView,
    /// Sends to the control plane; `None` on a standalone node.
    pub control: Option<ControlSender>,
    /// Opens connections to other nodes. Set once every core can receive one.
    pub dialer: OnceLock<Dialer>,
    /// The cores' inboxes. Each core registers its own before it has recovered.
    pub inboxes: CoreSenders,
    /// The partitions that this node is still bootstrapping or catching up on.
    pub refilling: BootstrapProgress,
    /// The cores' progress in cluster-wide FLUSHALLs.
    pub flushes: Flushes,
    pub(crate) transaction_gate: TransactionGate,
    pub(crate) lease_turn: Arc<LeaseTurn>,
    pub(crate) events: EventQueue,
    /// Grows before a write is acknowledged with a smaller W or DW than it began with.
    pub(crate) shrunk_writes: Arc<AtomicU64>,
    /// The size of the I/O window, as background work has last seen it.
    pub(crate) io_window_bytes: Arc<AtomicU64>,
    /// The node's pub/sub subscribers.
    pub audience: NodeSubscriptions,
    /// The script cache.
    pub scripts: Arc<KnownScripts>,
    /// How many keys each database has.
    pub databases: Databases,
    /// Remembers which clients the log has reported for not speaking the Redis protocol.
    pub foreigners: RefusalLog,
    /// The cores' most frequent keys.
    pub(crate) frequent_keys: FrequentKeys,
    pub(crate) page_budget: PageBudget,
    pub(crate) memory_budget: Arc<MemoryBudget>,
    pub(crate) abandoned_pops: AbandonedPops,
    pub(crate) load_history: LoadHistory,
    pub(crate) slow_requests: SlowRequests,
    /// The cores' health reports.
    pub(crate) health: SharedHealth,
    /// Set only on the placeholder that answers clients while the real node loads: the real node's startup status.
    pub(crate) loading: Option<Arc<Startup>>,
    /// The users.
    pub users: Arc<SharedUsers>,
    /// `None` without a certificate.
    pub(crate) tls: Option<Arc<ClientTls>>,
    pub(crate) secrets: SharedSecrets,
    pub(crate) unauthenticated: UnauthenticatedClients,
    pub(crate) tracking: Arc<NodeTracking>,
    /// The placeholder still answers the clients. The cores serve only peers, who may have newer users.
    pub(crate) defers_clients: AtomicBool,
    pub(crate) settings_lock: SettingsLock,
    pub(crate) backups: Backups,
    pub(crate) drain: NodeDrain,
    /// This process has found its data directory empty.
    pub(crate) began_empty: AtomicBool,
    /// Founding nodes seen and expected; both 0 if this node is not founding a cluster.
    founding: [AtomicU8; 2],
    phase: AtomicU8,
    next_client_id: AtomicU64,
    /// Clients of each core, for spreading those of the base port and for `maxclients`.
    clients: Box<[AtomicU64]>,
    /// Cores that have no client left. A core exits only when all are drained, because other cores' clients may need
    /// it.
    drained: Box<[AtomicBool]>,
    looked: Box<[AtomicBool]>,
    /// Cores that have not finished their part of the snapshot.
    snapshot_parts: AtomicU16,
}

/// A node's lifecycle phase.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub enum Phase {
    /// Recovering from disk.
    Loading = 0,
    /// Serving.
    Ready = 1,
    /// Shutting down: commands in flight finish, then clients are disconnected.
    Draining = 2,
}

impl Phase {
    /// The name shown to users.
    pub fn name(self) -> &'static str {
        match self {
            Self::Loading => "loading",
            Self::Ready => "ready",
            Self::Draining => "draining",
        }
    }
}

impl Node {
    /// A node that is loading.
    #[allow(clippy::too_many_arguments, reason = "one constructor of plain facts")]
    pub fn new(
        config: Config,
        (cluster_id, node_id, incarnation): ([u8; 16], u64, u16),
        run_id: String,
        map: CoreMap,
        listen: SocketAddr,
        started_ms: u64,
        metrics: Arc<NodeMetrics>,
    ) -> Self {
        assert_eq!(metrics.cores().len(), usize::from(map.cores()), "one set of counters per core");
        assert_eq!(run_id.len(), 40);
        let clients = (0..map.cores()).map(|_| AtomicU64::new(0)).collect();
        let latency = (0..map.cores()).map(|_| Latency::new()).collect();
        let drained = (0..map.cores()).map(|_| AtomicBool::new(false)).collect();
        let looked = (0..map.cores()).map(|_| AtomicBool::new(false)).collect();
        let phase = AtomicU8::new(Phase::Loading as u8);
        let next_client_id = AtomicU64::new(1);
        let view = SharedView::new(view::cluster_view::alone(&config, node_id, incarnation, map.cores()));
        let wanted = Quorums::of(&config.quorums);
        Self {
            view,
            control: None,
            dialer: OnceLock::new(),
            inboxes: core_inbox::senders(map.cores()),
            refilling: BootstrapProgress::new(map.partitions()),
            shrunk_writes: Arc::default(),
            io_window_bytes: Arc::default(),
            flushes: Flushes::new(map.cores()),
            transaction_gate: TransactionGate::default(),
            lease_turn: Arc::default(),
            slow_commands: Arc::default(),
            monitors: Arc::default(),
            events: EventQueue::default(),
            audience: NodeSubscriptions::new(map.cores()),
            scripts: Arc::new(KnownScripts::within(config.memory_limit_bytes)),
            databases: Databases::new(map.cores()),
            foreigners: RefusalLog::default(),
            memory_budget: MemoryBudget::of(&config),
            abandoned_pops: AbandonedPops::default(),
            page_budget: PageBudget::new(config.memory_limit_bytes, map.cores()),
            frequent_keys: FrequentKeys::new(map.cores()),
            load_history: LoadHistory::new(map.cores()),
            slow_requests: SlowRequests::new(map.cores()),
            health: SharedHealth::new(map.cores()),
            loading: None,
            users: Arc::default(),
            tls: None,
            secrets: SharedSecrets::default(),
            unauthenticated: UnauthenticatedClients::default(),
            tracking: Arc::default(),
            defers_clients: AtomicBool::new(false),
            settings_lock: SettingsLock::default(),
            backups: Backups::new(map.partitions()),
            drain: NodeDrain::default(),
            began_empty: AtomicBool::new(false),
            founding: [AtomicU8::new(0), AtomicU8::new(0)],
            config,
            cluster_id,
            node_id,
            incarnation: AtomicU16::new(incarnation),
            replacement: OnceLock::new(),
            run_id,
            map,
            listen,
            topologies: TopologyCache::default(),
            skews: ClockSkews::default(),
            wanted,
            started_ms,
            metrics,
            latency,
            progress: Arc::default(),
            phase,
            next_client_id,
            clients,
            drained,
            looked,
            snapshot_parts: AtomicU16::new(0),
        }
    }

    /// The newest incarnation.
    pub fn incarnation(&self) -> u16 {
        self.incarnation.load(Ordering::Relaxed)
    }

    /// Records that an incarnation was stored. Cores take incarnations concurrently and report them in any order. The
    /// greatest must win, because it states up to which incarnation a partition was given up (rule S4).
    pub fn note_incarnation(&self, actor: Actor) {
        if actor.node() == self.node_id {
            self.incarnation.fetch_max(actor.incarnation(), Ordering::Relaxed);
        } else {
            // Incarnations were exhausted, and restart under another node id in the actor.
            self.incarnation.store(actor.incarnation(), Ordering::Relaxed);
        }
    }

    /// Makes every core assign dots under another actor, from its first write on.
    pub fn replace_actor(&self, actor: Actor) {
        self.note_incarnation(actor);
        self.replacement.set(actor).expect("the actor is replaced once, before the node is ready");
    }

    /// The actor that replaces the one with which the cores were opened.
    pub fn replacement_actor(&self) -> Option<Actor> {
        self.replacement.get().copied()
    }

    /// Founding nodes seen (including this one) and expected; `None` if this node is not founding a cluster.
    pub fn founding(&self) -> Option<(u8, u8)> {
        let [seen, wanted] = [0, 1].map(|at| self.founding[at].load(Ordering::Relaxed));
        (wanted > 0).then_some((seen, wanted))
    }

    /// The CLUSTERDOWN error text for clients while partitions have no replicas.
    pub fn why_unowned(&self) -> String {
        match self.founding() {
            Some((seen, wanted)) => {
                format!("CLUSTERDOWN the cluster is not founded yet: {seen} of {wanted} nodes seen")
            }
            None => "CLUSTERDOWN no member of the cluster owns partitions yet: `annulus admin join` makes one Active"
                .to_owned(),
        }
    }

    /// Records the progress of cluster founding.
    pub fn note_founding(&self, founding: Option<(u8, u8)>) {
        let (seen, wanted) = founding.unwrap_or((0, 0));
        self.founding[0].store(seen, Ordering::Relaxed);
        self.founding[1].store(wanted, Ordering::Relaxed);
    }

    /// Passes a core's admin request to the control plane. A draining node refuses it: the control plane may exit
    /// first, and the waiting client would block the shutdown for ever.
    pub fn operate(&self, core: u16, operation: Operation) -> Result<(), NotDone> {
        self.ask_control(ToControl::Operate { core, operation })
    }

    /// Like [`Node::operate`], for a change of users.
    pub fn change_users(&self, core: u16, change: UserChange) -> Result<(), NotDone> {
        self.ask_control(ToControl::ChangeUsers { core, change })
    }

    fn ask_control(&self, request: ToControl) -> Result<(), NotDone> {
        let control = self.control.as_ref().ok_or(NotDone::NoCluster)?;
        let is_sent = self.phase() != Phase::Draining && control.send(request).is_ok();
        if is_sent { Ok(()) } else { Err(NotDone::Busy) }
    }

    /// The current lifecycle phase.
    pub fn phase(&self) -> Phase {
        match self.phase.load(Ordering::Acquire) {
            0 => Phase::Loading,
            1 => Phase::Ready,
            _ => Phase::Draining,
        }
    }

    /// Advances to `phase`, never backwards: a node that is asked to stop while loading never becomes ready.
    pub fn enter(&self, phase: Phase) {
        self.phase.fetch_max(phase as u8, Ordering::AcqRel);
    }

    /// Whether the node moves its work to the other members: it shuts down, or an operator has drained it.
    pub(crate) fn is_draining(&self) -> bool {
        self.phase() == Phase::Draining || self.drain.is_requested()
    }

    /// Whether the node shuts down, and has told its peers so. Until then it accepts their links and serves their requests.
    pub fn has_left(&self) -> bool {
        self.phase() == Phase::Draining && (self.control.is_none() || self.drain.has_left())
    }

    /// An id for a client, unique in this process.
    pub fn next_client_id(&self) -> u64 {
        self.next_client_id.fetch_add(1, Ordering::Relaxed)
    }

    /// Counts a new client of a core. Returns `false`, without counting it, if the node already has `max`.
    pub fn add_client(&self, core: u16, max: u64) -> bool {
        self.clients[usize::from(core)].fetch_add(1, Ordering::Relaxed);
        if self.clients() > max {
            self.remove_client(core);
            return false;
        }
        true
    }

    /// Counts a new client of a full node in place of the oldest one that has never logged in, which is closed.
    pub(crate) fn displace_client(&self, core: u16) -> bool {
        let close = |(client, of_core): (u64, u16)| {
            self.inboxes[usize::from(of_core)].get()?.send(CoreEvent::CloseClient(client)).ok()
        };
        self.unauthenticated.take_oldest().and_then(close).is_some() && self.add_client(core, u64::MAX)
    }

    /// Wakes every core, so that it sees new shared state.
    pub(crate) fn wake_cores(&self) {
        self.inboxes.iter().filter_map(OnceLock::get).for_each(CoreSender::ring);
    }

    /// Stops counting a client of a core.
    pub fn remove_client(&self, core: u16) {
        let before = self.clients[usize::from(core)].fetch_sub(1, Ordering::Relaxed);
        assert!(before > 0, "a client was counted in");
    }

    /// Clients of the node.
    pub fn clients(&self) -> u64 {
        self.clients.iter().map(|clients| clients.load(Ordering::Relaxed)).sum()
    }

    pub(crate) fn clients_of(&self, core: u16) -> u64 {
        self.clients[usize::from(core)].load(Ordering::Relaxed)
    }

    /// The core with the fewest clients.
    pub fn least_busy_core(&self) -> u16 {
        let clients = |core: &usize| self.clients[*core].load(Ordering::Relaxed);
        let core = (0..self.clients.len()).min_by_key(clients).expect("a node has a core");
        u16::try_from(core).expect("cores are counted in u16")
    }

    /// Records that a core has checked its partitions against the cluster view, and has published its metrics since.
    pub fn core_has_looked(&self, core: u16) {
        self.looked[usize::from(core)].store(true, Ordering::Release);
    }

    /// Whether every core has called `core_has_looked`.
    pub fn have_cores_looked(&self) -> bool {
        self.looked.iter().all(|looked| looked.load(Ordering::Acquire))
    }

    /// Records that a core has no client left. Returns true once that holds for every core.
    pub fn core_has_drained(&self, core: u16) -> bool {
        self.drained[usize::from(core)].store(true, Ordering::SeqCst);
        self.have_cores_drained()
    }

    /// Whether any core may end as soon as the transaction gate is empty.
    pub(crate) fn have_cores_drained(&self) -> bool {
        self.drained.iter().all(|drained| drained.load(Ordering::SeqCst))
    }

    /// Starts a snapshot, with one part per core. Returns `false` if one is already in progress.
    pub fn begin_snapshot(&self) -> bool {
        let parts = self.map.cores();
        let has_begun = self.snapshot_parts.compare_exchange(0, parts, Ordering::AcqRel, Ordering::Relaxed).is_ok();
        if has_begun {
            self.transaction_gate.close(parts.into());
            self.backups.snapshot_cut.set(None);
        }
        has_begun
    }

    /// Records that a core's part has ended. The snapshot ends with the last part.
    pub fn end_snapshot_part(&self) {
        let before = self.snapshot_parts.fetch_sub(1, Ordering::AcqRel);
        assert!(before > 0, "a part ends once");
    }

    /// Whether each core is announced to cluster clients as a node of its own.
    pub fn announces_cores(&self) -> bool {
        self.config.announce == Announce::Core
    }

    /// The port of a core.
    pub fn core_port(&self, core: u16) -> u16 {
        self.listen.port().checked_add(1 + core).expect("checked with the configuration")
    }

    /// The 40 hexadecimal digits under which a core of this node is announced: see
    /// [`crate::node::view::topology::core_id`].
    pub fn core_id(&self, core: u16) -> String {
        crate::node::view::topology::core_id(&self.cluster_id, self.node_id, core)
    }
}
