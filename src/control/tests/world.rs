//! Test harness: nodes with a control plane each, and a thread that delivers their messages in place of the cores.

use std::collections::{BTreeMap, HashMap};
use std::net::{SocketAddr, UdpSocket};
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU16, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use annulus_cluster::base::ids::{Fingerprint, NodeId};
use annulus_cluster::base::limits::ControlLimits;
use annulus_cluster::control_plane::membership::Role;
use annulus_cluster::control_plane::membership::SettingChange;
use annulus_cluster::control_plane::node::{MapChange, Refusal};
use annulus_cluster::placement::route::Routes;
use annulus_net::ring::{Ring, RingLimits};
use annulus_object::{Actor, Clock};

use crate::config::{Config, Environment, Raw, Sources};
use crate::control::{self, ControlSetup, ControlThread, Fatal};
use crate::node::Node;
use crate::node::core_map::CoreMap;
use crate::node::files::members_file;
use crate::node::files::secrets::ClusterSecrets;
use crate::node::shared::admin_request::{AdminMode, AdminRequest, Fulfilled, Operation};
use crate::node::shared::control_inbox::ToControl;
use crate::node::shared::flushes::CoreFlush;
use crate::node::telemetry::control_counts::ControlCounts;
use crate::node::telemetry::metrics::NodeMetrics;
use crate::node_meta::{self, MetaFile, NodeMeta, SharedMeta};
use crate::peers::core_inbox::{CoreEvent, CoreInbox};

/// The timeout for a condition that must eventually hold.
const TIMEOUT: Duration = Duration::from_secs(60);
const SECRET: &[u8] = b"the secret of the tests";

/// How a node is started.
pub(crate) struct Options {
    pub found: u8,
    /// The seeds, as node indexes.
    pub seeds: &'static [usize],
    pub zone: Option<&'static str>,
    pub secret: &'static [u8],
    pub name: &'static str,
}

impl Options {
    pub(crate) const NONE: Self = Self { found: 0, seeds: &[0, 1, 2], zone: None, secret: SECRET, name: "test" };
}

/// A running node.
struct Process {
    node: Arc<Node>,
    meta: SharedMeta,
    thread: ControlThread,
    fatal: Arc<OnceLock<Fatal>>,
    /// Keeps the inbox's wake-up handle alive.
    _ring: Ring<std::convert::Infallible>,
}

/// The state of the delivery thread.
#[derive(Default)]
struct Cores {
    /// The destinations of messages, by address.
    nodes: BTreeMap<SocketAddr, (NodeId, control::ControlSender, CoreInbox)>,
    answers: HashMap<u64, Result<(), Refusal>>,
    adopted: Vec<(SocketAddr, Actor)>,
    /// The fingerprint of the newest plan.
    plan: Option<u64>,
}

/// A test cluster, whose nodes are addressed by index.
pub(crate) struct World {
    directory: tempfile::TempDir,
    /// Indexed by node.
    addresses: Vec<SocketAddr>,
    processes: BTreeMap<usize, Process>,
    ids: BTreeMap<usize, NodeId>,
    cores: Arc<Mutex<Cores>>,
    is_paused: Arc<AtomicBool>,
    is_over: Arc<AtomicBool>,
    carrier: Option<JoinHandle<()>>,
    next_token: u64,
    /// The token of each node's last admin request.
    tokens: BTreeMap<usize, u64>,
}

/// A port that no other test of this process uses, below the ephemeral range.
fn port() -> u16 {
    static NEXT: AtomicU16 = AtomicU16::new(0);
    let offset = u16::try_from(std::process::id() % 500).unwrap() * 16;
    21_000 + offset + NEXT.fetch_add(1, Ordering::Relaxed)
}

impl World {
    pub(crate) fn new() -> Self {
        let cores = Arc::new(Mutex::new(Cores::default()));
        let (is_over, is_paused) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicBool::new(false)));
        let carrier = {
            let (cores, is_over, is_paused) = (Arc::clone(&cores), Arc::clone(&is_over), Arc::clone(&is_paused));
            std::thread::spawn(move || {
                while !is_over.load(Ordering::Relaxed) {
                    if !is_paused.load(Ordering::Relaxed) {
                        cores.lock().unwrap().carry();
                    }
                    std::thread::sleep(Duration::from_millis(1));
                }
            })
        };
        let addresses = std::iter::repeat_with(|| SocketAddr::from(([127, 0, 0, 1], port())));
        let free = addresses.filter(|address| UdpSocket::bind(address).is_ok());
        Self {
            directory: tempfile::tempdir().unwrap(),
            addresses: free.take(6).collect(),
            processes: BTreeMap::new(),
            ids: BTreeMap::new(),
            cores,
            is_paused,
            is_over,
            carrier: Some(carrier),
            next_token: 0,
            tokens: BTreeMap::new(),
        }
    }

    pub(crate) fn data(&self, at: usize) -> PathBuf {
        self.directory.path().join(at.to_string())
    }

    fn config(&self, at: usize, options: &Options) -> Config {
        let mut sources = Sources::none();
        let base = |at: usize| format!("127.0.0.1:{}", self.addresses[at].port() - 10_000);
        let seeds: Vec<String> = options.seeds.iter().map(|seed| base(*seed)).collect();
        let mut flags = vec![
            ("data", self.data(at).display().to_string()),
            ("listen", base(at)),
            ("cluster", options.name.to_owned()),
            ("secret-file", "/dev/null".to_owned()),
            ("partitions", "64".to_owned()),
        ];
        flags.extend((!seeds.is_empty()).then(|| ("seeds", seeds.join(","))));
        flags.extend(options.zone.map(|zone| ("zone", zone.to_owned())));
        for (key, value) in flags {
            sources.flag(key, Raw::Text(value));
        }
        Config::build(&sources, &Environment { affinity: vec![0], cpu_quota: None, memory_bytes: 1 << 30 }).unwrap()
    }

    /// Starts a node as the server does, but without cores.
    pub(crate) fn start(&mut self, at: usize, options: &Options) {
        let config = self.config(at, options);
        std::fs::create_dir_all(&config.data).unwrap();
        let (mut file, mut meta, founded) = MetaFile::open_or_found(&config.data, || {
            let mut meta = NodeMeta::found(1, config.partitions)?;
            meta.cluster.name_hash = crate::node::files::secrets::name_hash("c");
            Ok(meta)
        })
        .unwrap();
        if founded {
            meta.cluster.founding = options.found;
        }
        meta.take_generation();
        file.save(&meta).unwrap();
        let map = members_file::read(&config.data).unwrap().unwrap_or_default();
        let identity = (meta.cluster_id, meta.node_id, meta.incarnation);
        let (listen, metrics) = (config.listen, NodeMetrics::new(1));
        let mut node =
            Node::new(config, identity, "0".repeat(40), CoreMap::new(meta.partitions, 1), listen, 1, metrics);
        let (sender, inbox) = crate::node::shared::control_inbox::channel().unwrap();
        node.control = Some(sender.clone());
        let mut ring: Ring<std::convert::Infallible> = Ring::new(&RingLimits::PRODUCTION).unwrap();
        let (core, of_core) = CoreInbox::new(ring.bell().unwrap());
        assert!(node.inboxes[0].set(core).is_ok());
        let (node, meta) = (Arc::new(node), Arc::new(Mutex::new((file, meta))));
        let (fatal, own) = (Arc::new(OnceLock::new()), NodeId::new(node.node_id));
        let noted = Arc::clone(&fatal);
        let setup = ControlSetup {
            node: Arc::clone(&node),
            secrets: ClusterSecrets::new(&[options.secret], options.name),
            meta: Arc::clone(&meta),
            socket: UdpSocket::bind(self.addresses[at]).unwrap(),
            address: self.addresses[at],
            inbox,
            map,
            limits: limits(),
            on_fatal: Box::new(move |fatal| noted.set(fatal).unwrap()),
        };
        self.cores.lock().unwrap().nodes.insert(self.addresses[at], (own, sender, of_core));
        let thread = control::start(setup).unwrap();
        self.ids.insert(at, own);
        self.processes.insert(at, Process { node, meta, thread, fatal, _ring: ring });
    }

    pub(crate) fn stop(&mut self, at: usize) {
        self.cores.lock().unwrap().nodes.remove(&self.addresses[at]);
        self.processes.remove(&at).unwrap().thread.leave();
    }

    /// Waits until a condition holds, and panics on a timeout.
    pub(crate) fn until(&self, what: &str, holds: impl Fn(&Self) -> bool) {
        let deadline = Instant::now() + TIMEOUT;
        while !holds(self) {
            assert!(Instant::now() < deadline, "never: {what}");
            std::thread::sleep(Duration::from_millis(5));
        }
    }

    pub(crate) fn node(&self, at: usize) -> &Arc<Node> {
        &self.processes[&at].node
    }

    pub(crate) fn id(&self, at: usize) -> NodeId {
        self.ids[&at]
    }

    pub(crate) fn address(&self, at: usize) -> SocketAddr {
        self.addresses[at]
    }

    pub(crate) fn roles(&self, at: usize) -> Vec<Role> {
        self.node(at).view.get().members.iter().map(|member| member.role).collect()
    }

    /// The role of node `of` as node `at` sees it.
    pub(crate) fn role(&self, at: usize, of: usize) -> Role {
        self.node(at).view.get().member(self.id(of)).unwrap().role
    }

    pub(crate) fn is_up(&self, at: usize, node: NodeId) -> bool {
        self.node(at).view.get().member(node).is_some_and(|member| member.is_up)
    }

    pub(crate) fn fingerprint(&self, at: usize) -> Fingerprint {
        self.node(at).view.get().routes.fingerprint()
    }

    /// The incarnation of `node` as node `at` sees it.
    pub(crate) fn incarnation(&self, at: usize, node: NodeId) -> u16 {
        let view = self.node(at).view.get();
        view.member(node).and_then(|member| member.announced.as_ref()).map_or(0, |announced| announced.incarnation)
    }

    /// The node's persisted metadata.
    pub(crate) fn meta(&self, at: usize) -> NodeMeta {
        node_meta::read(&self.data(at)).unwrap().unwrap()
    }

    pub(crate) fn shared_meta(&self, at: usize) -> SharedMeta {
        Arc::clone(&self.processes[&at].meta)
    }

    pub(crate) fn take_incarnation(&self, at: usize) -> Actor {
        node_meta::save(&self.shared_meta(at), |meta| meta.take_incarnation().unwrap()).unwrap();
        let meta = self.meta(at);
        Actor::new(meta.node_id, meta.incarnation)
    }

    /// Rolls the directory back to the first incarnation: only the node id is kept.
    pub(crate) fn put_back(&self, at: usize) {
        let mut meta = self.meta(at);
        (meta.incarnation, meta.cluster.generation) = (1, 1);
        std::fs::remove_dir_all(self.data(at)).unwrap();
        std::fs::create_dir_all(self.data(at)).unwrap();
        node_meta::write_new(&self.data(at), &meta).unwrap();
    }

    pub(crate) fn wipe(&self, at: usize) {
        std::fs::remove_dir_all(self.data(at)).unwrap();
    }

    pub(crate) fn copy_directory(&self, from: usize, to: usize) {
        std::fs::create_dir_all(self.data(to)).unwrap();
        for entry in std::fs::read_dir(self.data(from)).unwrap() {
            let entry = entry.unwrap();
            std::fs::copy(entry.path(), self.data(to).join(entry.file_name())).unwrap();
        }
    }

    pub(crate) fn hide_directory(&self, at: usize) {
        std::fs::rename(self.data(at), self.data(at).with_extension("hidden")).unwrap();
    }

    pub(crate) fn bring_directory_back(&self, at: usize) {
        std::fs::rename(self.data(at).with_extension("hidden"), self.data(at)).unwrap();
    }

    pub(crate) fn fatal(&self, at: usize) -> Option<Fatal> {
        self.processes[&at].fatal.get().cloned()
    }

    pub(crate) fn counts(&self, at: usize) -> ControlCounts {
        self.node(at).control.as_ref().unwrap().counts()
    }

    pub(crate) fn refused(&self, at: usize) -> u64 {
        self.counts(at).node.refused_datagrams
    }

    pub(crate) fn tell(&self, at: usize, what: ToControl) {
        self.node(at).control.as_ref().unwrap().send(what).unwrap();
    }

    /// Sends an admin request to node `at` to change node `of`.
    pub(crate) fn request_change(&mut self, at: usize, of: usize, change: MapChange) {
        self.admin_request_of(at, self.id(of), change);
    }

    fn admin_request_of(&mut self, at: usize, node: NodeId, change: MapChange) {
        self.admin_request_in(at, (node, change), AdminMode::Plain);
    }

    fn admin_request_in(&mut self, at: usize, change: (NodeId, MapChange), mode: AdminMode) {
        self.send_admin_request(at, AdminRequest { changes: vec![change], manner: mode });
    }

    fn send_admin_request(&mut self, at: usize, request: AdminRequest) {
        self.next_token += 1;
        self.tokens.insert(at, self.next_token);
        self.tell(at, ToControl::Operate { core: 0, operation: Operation { token: self.next_token, wish: request } });
    }

    pub(crate) fn configure(&mut self, at: usize, change: SettingChange) -> Result<(), Refusal> {
        self.send_admin_request(at, AdminRequest { changes: Vec::new(), manner: AdminMode::Configure(change) });
        self.until("an operator is answered", |world| world.answer(at).is_some());
        self.answer(at).unwrap()
    }

    /// Requests a change whose reply comes when it has ended.
    pub(crate) fn configure_and_wait(&mut self, at: usize, change: SettingChange) {
        self.send_admin_request(at, AdminRequest { changes: Vec::new(), manner: AdminMode::ConfigureAndWait(change) });
    }

    /// Requests a FLUSHALL at a node.
    pub(crate) fn flush(&mut self, at: usize) {
        self.send_admin_request(at, AdminRequest { changes: Vec::new(), manner: AdminMode::Flush });
    }

    /// Simulates a node's cores carrying out the FLUSHALL in the view. `stamped` is the clock of their newest dot.
    pub(crate) fn flush_cores(&self, at: usize, stamped: Clock) {
        let (node, view) = (self.node(at), self.node(at).view.get());
        (0..node.map.cores()).for_each(|core| {
            node.flushes.note(core, CoreFlush { heard: view.question, stamped, has_databases: false, gone: view.dead });
        });
    }

    /// The reply to a node's last admin request.
    pub(crate) fn answer(&self, at: usize) -> Option<Result<(), Refusal>> {
        self.cores.lock().unwrap().answers.get(&self.tokens[&at]).copied()
    }

    pub(crate) fn operate(&mut self, at: usize, of: usize, change: MapChange) -> Result<(), Refusal> {
        self.operate_on(at, self.id(of), change)
    }

    pub(crate) fn operate_on(&mut self, at: usize, node: NodeId, change: MapChange) -> Result<(), Refusal> {
        self.admin_request_of(at, node, change);
        self.until("an operator is answered", |world| world.answer(at).is_some());
        self.answer(at).unwrap()
    }

    /// Forgets a node, giving up the data that only it has.
    pub(crate) fn give_up(&mut self, at: usize, node: NodeId) -> Result<(), Refusal> {
        self.admin_request_in(at, (node, MapChange::Forget), AdminMode::GivesUp);
        self.until("an operator is answered", |world| world.answer(at).is_some());
        self.answer(at).unwrap()
    }

    /// Requests a plan, then applies it by its fingerprint.
    pub(crate) fn plan_and_apply(&mut self, at: usize, changes: &[(NodeId, MapChange)]) {
        let request = |mode| AdminRequest { changes: changes.to_vec(), manner: mode };
        self.send_admin_request(at, request(AdminMode::Plan));
        self.until("there is a plan", |world| world.cores.lock().unwrap().plan.is_some());
        let mark = self.cores.lock().unwrap().plan.take().unwrap();
        self.send_admin_request(at, request(AdminMode::AsPlanned(mark)));
    }

    /// The actors under which a node's core was ordered to assign dots.
    pub(crate) fn adopted(&self, at: usize) -> Vec<Actor> {
        let adopted = self.cores.lock().unwrap();
        adopted.adopted.iter().filter(|(place, _)| *place == self.addresses[at]).map(|(_, actor)| *actor).collect()
    }

    pub(crate) fn pause_cores(&self) {
        self.is_paused.store(true, Ordering::Relaxed);
        // A delivery round may be in progress.
        std::thread::sleep(Duration::from_millis(20));
    }

    pub(crate) fn resume_cores(&self) {
        self.is_paused.store(false, Ordering::Relaxed);
    }
}

impl Drop for World {
    fn drop(&mut self) {
        for (_, process) in std::mem::take(&mut self.processes) {
            process.thread.leave();
        }
        self.is_over.store(true, Ordering::Relaxed);
        self.carrier.take().unwrap().join().unwrap();
    }
}

impl Cores {
    /// Delivers the events in every core's inbox.
    fn carry(&mut self) {
        let mut told = Vec::new();
        for (address, (node, _, inbox)) in &self.nodes {
            told.extend(std::iter::from_fn(|| inbox.next()).map(|event| (*address, *node, event)));
        }
        for (address, from, event) in told {
            match event {
                CoreEvent::SendControl { to, at, bytes } => {
                    // Use an existing connection, or dial the address from the failure detector.
                    let by_number = self.nodes.values().find(|(node, ..)| *node == to);
                    let receiver = at.map_or(by_number, |at| self.nodes.get(&at).filter(|(node, ..)| *node == to));
                    let unsent = match receiver {
                        Some((_, sender, _)) => sender.send(ToControl::Message { from, bytes }).is_err(),
                        None => true,
                    };
                    if unsent && let Some((_, sender, _)) = self.nodes.get(&address) {
                        let _ = sender.send(ToControl::Unreachable { peer: to });
                    }
                }
                CoreEvent::Operated { token, result } => {
                    if let Ok(Fulfilled::Planned(plan)) = &result {
                        self.plan = Some(plan.mark);
                    }
                    self.answers.insert(token, result.map(|_| ()));
                }
                CoreEvent::Adopt(actor) => self.adopted.push((address, actor)),
                CoreEvent::PeerConnected { .. }
                | CoreEvent::EncryptedPeerConnected { .. }
                | CoreEvent::ClientNegotiated { .. }
                | CoreEvent::ClientAdmitted(_)
                | CoreEvent::InternalClient(_)
                | CoreEvent::ConsoleClient { .. }
                | CoreEvent::CloseClient(_)
                | CoreEvent::DialFailed { .. }
                | CoreEvent::RefuseWrites => {
                    unreachable!("nobody dials here, or has files")
                }
            }
        }
    }
}

/// The production limits with shorter timeouts.
fn limits() -> ControlLimits {
    const MS: u64 = 1000;
    ControlLimits {
        probe_period_us: 400 * MS,
        probe_wait_us: 200 * MS,
        stall_us: 300 * MS,
        gossip_every_us: 50 * MS,
        seed_retry_us_min: 50 * MS,
        seed_retry_us_max: 500 * MS,
        contact_every_us: 500 * MS,
        settle_us: 500 * MS,
        compare_every_us: 500 * MS,
        announce_self_every_us: 50 * MS,
        ring_settle_us: 100 * MS,
        leave_us: 300 * MS,
        removal_wait_us: 1000 * MS,
        ..ControlLimits::default()
    }
}
