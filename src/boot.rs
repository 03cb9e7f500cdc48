//! Startup and shutdown of a node: preflight, identity, one thread per core, recovery on every core, then serving.
//!
//! Each step runs only after the one before has succeeded: lock the directory → preflight → bind the ports, and reply
//! LOADING to clients → identity (from `node.meta` or the seeds; after an unclean shutdown a new incarnation is made
//! durable before any dot is assigned) → recover every core → store the layout → control plane → serve → graceful
//! shutdown → record the clean shutdown.
//!
//! Invariant: `node.meta` records "clean" only while no process runs, and only after every core has made everything
//! durable.

use std::fmt::Write as _;
use std::io::Write as _;
use std::net::UdpSocket;
use std::os::fd::OwnedFd;
use std::sync::atomic::Ordering;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::sync::{Arc, Mutex, OnceLock};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use annulus_cluster::control_plane::membership::Membership;
use annulus_engine::Corruption;
use annulus_net::listener;
use annulus_object::Clock;

use self::check::DataLock;
use crate::config::{Config, IS_OPTIMISED, QuorumConfig, UNOPTIMISED_WARNING};
use crate::control::Fatal;
use crate::env::disk::{SharedInventory, sync_device};
use crate::env::driver::{Doorbells, Ended, now};
use crate::env::io_window::IoWindow;
use crate::env::resident;
use crate::env::watchdog::Watchdog;
use crate::limits::CUT_WITHIN;
use crate::node::core_map::CoreMap;
use crate::node::files::secrets::ClusterSecrets;
use crate::node::files::snapshot::Desk;
use crate::node::reload::SharedSecrets;
use crate::node::shared::control_inbox::{self, ControlInbox};
use crate::node::shared::startup::Startup;
use crate::node::telemetry::logging::{self, panics};
use crate::node::{Node, Phase};
use crate::node_meta::{Loss, NodeMeta, SharedMeta};
use crate::shard::routing::mesh::Mesh;

mod anew;
pub mod check;
mod core;
pub(crate) mod damage;
pub mod exit;
mod files;
mod health;
mod identity;
pub mod introduction;
mod loading;
mod membership;
pub(crate) mod notify;
mod original;
pub mod parent;
mod partition_count;
mod peers;
mod security;
mod signals;

use self::core::{CoreStart, RecoveredRedo};
use self::files::Files;
use self::health::Health;
use self::loading::Loading;
use self::membership::{Member, PeerSockets, Running};
use self::partition_count::FoundersWatch;
use self::security::Security;
use self::signals::Signals;
pub(crate) use self::signals::exit_on_signal;
use identity::{OldLayout, identify, remove_layouts_but, save, take_incarnation};

/// How long binding retries a port that is in use, and at which interval.
const BIND_TIMEOUT: Duration = Duration::from_secs(3);
const BIND_RETRY: Duration = Duration::from_millis(20);
/// Time between two log lines about the progress of loading.
const LOG_EVERY: Duration = Duration::from_secs(1);

/// Why a node failed to start, or failed while running.
#[derive(Debug, thiserror::Error)]
pub enum BootError {
    /// The preflight check failed.
    #[error("{0}")]
    Preflight(String),
    /// The data directory cannot be used.
    #[error("{0}")]
    Data(String),
    /// A port cannot be bound.
    #[error("{0}")]
    Bind(String),
    /// A core could not start or recover.
    #[error("core {core}: {error}")]
    Core {
        /// Which core.
        core: u16,
        /// The cause.
        error: String,
    },
    /// The cluster's secret, or the TLS certificate, cannot be used.
    #[error("{0}")]
    Secret(String),
    /// The node ran, but cannot continue as a member of its cluster.
    #[error("{0}")]
    NoMember(Fatal),
    /// Any other operating system error.
    #[error("{0}")]
    System(String),
}

impl BootError {
    /// The process' exit code.
    pub fn exit_code(&self) -> u8 {
        match self {
            Self::Preflight(_) => exit::EXIT_PREFLIGHT,
            Self::Secret(_) => exit::EXIT_USAGE,
            Self::NoMember(_) => exit::EXIT_NO_MEMBER,
            _ => exit::EXIT_FAILED,
        }
    }
}

/// A core's report to the boot thread.
enum Report {
    Recovered { core: u16, clock: Clock, damage: Vec<Corruption> },
    Ended { core: u16, result: Result<Ended, String> },
}

/// Runs a node until it has shut down.
pub fn serve(config: Config) -> Result<(), BootError> {
    core::prepare_process();
    resident::watch(config.memory_limit_bytes, config.core_count());
    anew::restore_name();
    let log = logging::install(config.runtime.log_level).map_err(BootError::System)?;
    panics::install();
    let signals = Signals::watch().map_err(|error| BootError::System(format!("signals cannot be watched: {error}")))?;
    let result = run_node(&config, log, &signals);
    let result = match result {
        Err(BootError::NoMember(Fatal::Returns(_))) => Ok(Next::Restart),
        result => result,
    };
    logging::flush();
    let is_asked_to_stop = signals.on_node_ended(result.is_err());
    match result? {
        Next::Restart if !is_asked_to_stop => Err(anew::begin()),
        _ => Ok(()),
    }
}

/// What the process does when its node has ended.
enum Next {
    Exit,
    Restart,
}

fn run_node(config: &Config, log: logging::LogHandle, signals: &Signals) -> Result<Next, BootError> {
    let mut config = partition_count::of_directory(config);
    config.log();
    if !IS_OPTIMISED {
        tracing::warn!("{UNOPTIMISED_WARNING}");
    }
    let security = Security::read(&config)?;
    let _lock = DataLock::acquire(&config.data).map_err(|error| BootError::Data(error.to_string()))?;
    let began_empty = !config.data.join(crate::node_meta::FILE_NAME).exists();
    let own_partitions = config.partitions;
    config.partitions = partition_count::least_possible(&config, began_empty);
    preflight(&config)?.log_warnings();
    let locked_at = Instant::now();
    config.fit_clients_into(check::raise_descriptor_limit());
    let secrets = membership::secrets(&config)?;
    original::refuse_copy(&config, secrets.as_ref())?;
    let Sockets { base, cores, peers } = bind(&config)?;
    let health = Health::new(config.core_count());
    let _reporting = notify::start(&health);
    let loading =
        Loading::start(std::iter::once(&base).chain(&cores), &config, &health.startup, &security).map(Arc::new);
    let loading =
        loading.map_err(|error| BootError::System(format!("clients cannot be answered while loading: {error}")))?;
    let http = health.serve(&config, &security).map_err(|error| BootError::System(error.to_string()))?;
    let checked_partitions = std::mem::replace(&mut config.partitions, own_partitions);
    let (meta_file, mut meta, migrate_from) =
        identify(&config, secrets.as_ref(), &peers::introducer(secrets.as_ref(), &config), &health.startup)?;
    if meta.partitions != config.partitions {
        tracing::info!(partitions = meta.partitions, "this node takes the number of partitions from its seed");
        config.partitions = meta.partitions;
    }
    if config.partitions > checked_partitions {
        // More partitions need more descriptors.
        preflight(&config)?;
        config.fit_clients_into(check::raise_descriptor_limit());
    }
    let meta_file = Arc::new(Mutex::new((meta_file, meta.clone())));
    let mut files = Files::begin(&config, &meta_file)?;
    let map = membership::stored_map(&config)?;
    let is_alone = membership::is_alone(&meta, &map);
    let is_active = membership::is_active(&meta, &map);
    let is_restarted_member = membership::knows_others(&meta, &map);
    security.check_users(&config, &meta, &meta_file, is_alone)?;
    let (node, inbox) = new_node(config, &meta, &health, &security, secrets.clone())?;
    node.began_empty.store(began_empty, Ordering::Relaxed);
    if node.control.is_none() {
        node.publish_settings(map.settings());
    }
    let links = peers::Links::of(&node, &meta, map.settings());
    let (member, peer_listener) = member(&node, secrets.clone(), peers, inbox, map);
    signals.on_node_made(&node, &loading);

    let watchdog = Watchdog::start(node.map.cores())
        .map_err(|error| BootError::System(format!("a thread cannot be started: {error}")))?;
    let (sender, reports) = channel();
    let start = Start {
        node: Arc::clone(&node),
        log,
        meta: meta.clone(),
        migrate_from,
        is_alone,
        meta_file: Arc::clone(&meta_file),
        snapshots: Arc::new(Desk::new(Arc::clone(&node), Arc::clone(&meta_file))),
        inventory: files.inventory(),
        io_window: Arc::new(io_window(&node)),
        sender,
    };
    let cores = start_cores(&start, &watchdog, base, cores)?;
    drop(start);
    let (clock, damage) = wait_recovered(&reports, node.map.cores(), &health.startup)?;
    if is_alone {
        damage::check(&node.config.data, &damage)?;
    }
    meta.clock = meta.clock.max(clock.raw());
    save(&meta_file, |stored| stored.clock = meta.clock)?;
    if !damage.is_empty() {
        replace_damaged_actor(&node, &meta_file)?;
    }
    // The new layout is stored, and holds all data of the old one.
    files.remove_layouts_but(meta.layout);
    remove_layouts_but(&node.config, meta.layout)?;
    if is_restarted_member {
        // The last process may have stored writes from after a cut, and this one would pass them on without its marker.
        std::thread::sleep(CUT_WITHIN.saturating_sub(locked_at.elapsed()));
    }
    let links = links.zip(peer_listener).map(|(links, listener)| links.start(&node, listener)).transpose()?;
    if is_active && !node.users.get().stored.is_incomplete {
        // The other nodes send clients to an active member as soon as they hear of it. Its remaining waits have timeouts,
        // so these clients wait in the kernel's backlog, and get no LOADING.
        loading.stop();
    }
    let control = member.map(|member| Running::start(member, &node, &meta_file, &loading)).transpose()?;
    control.iter().for_each(|control| control.wait_heard(&node));
    security::begin_serving(&node, &loading, &health.startup);
    crate::backup::schedule::start(&node);
    let founders = FoundersWatch::start(&node, &loading, &meta, secrets)?;
    let ended = run(&node, &reports, &mut files);
    let told = control.map_or(Ok(()), Running::end);
    drop(links);
    for core in cores {
        // A core that failed has reported it.
        let _ = core.join();
    }
    let ended = ended?;
    store_end(&meta_file, &ended)?;
    files.end();
    drop(http);
    told?;
    if !ended.kept_everything {
        return Err(BootError::Data("the node has ended after failed writes; its log has the cause".into()));
    }
    Ok(if founders.end(&node, &meta_file)? { Next::Restart } else { Next::Exit })
}

/// Rule: an actor that may have lost acknowledged writes never assigns a dot again.
fn replace_damaged_actor(node: &Node, meta_file: &SharedMeta) -> Result<(), BootError> {
    let actor = take_incarnation(meta_file)().map_err(BootError::Data)?;
    tracing::warn!(incarnation = actor.incarnation(), "a new incarnation, because acknowledged data was damaged");
    node.replace_actor(actor);
    save(meta_file, |stored| {
        stored.note_loss(Loss::Damage);
        node.refilling.note(stored.cluster.is_refilling);
    })
}

/// Runs the preflight check. Its report has no failure.
fn preflight(config: &Config) -> Result<check::Report, BootError> {
    let report = check::run(config, check::Ports::Skip);
    if report.failed() {
        return Err(BootError::Preflight(report.failures().to_string()));
    }
    Ok(report)
}

/// Stores how the run has ended.
fn store_end(meta: &SharedMeta, ended: &Ended) -> Result<(), BootError> {
    let mut has_actor = ended.may_keep_actor;
    save(meta, |stored| {
        // Where no new incarnation can be had now, the next start takes one as after a crash.
        has_actor = has_actor || stored.take_incarnation().is_ok();
        stored.clean = ended.kept_everything && has_actor;
        stored.clock = stored.clock.max(ended.clock.raw());
    })?;
    match (ended.kept_everything, has_actor) {
        (true, true) => tracing::info!("ended cleanly"),
        (true, false) => tracing::warn!("ended without a new incarnation: the next start is as after a crash"),
        (false, _) => tracing::warn!("ended after failed writes: the next start takes a new incarnation"),
    }
    Ok(())
}

/// All bound sockets.
struct Sockets {
    base: OwnedFd,
    cores: Vec<OwnedFd>,
    /// `None` for a node without a cluster.
    peers: Option<PeerSockets>,
}

fn bind(config: &Config) -> Result<Sockets, BootError> {
    let ports = config.ports();
    let refused = |address, whose: &str, error: &std::io::Error| {
        let finding = check::bind_failure("port", whose, address, error);
        BootError::Bind(format!("{}: {}", finding.text, finding.remedy))
    };
    let listen = |address, whose: &str| {
        bind_patiently(|| listener::bind(address)).map_err(|error| refused(address, whose, &error))
    };
    let base = listen(ports.base(), "every client's port")?;
    let of_core = |core| listen(ports.core(core), &format!("the port of core {core}"));
    let cores = (0..config.core_count()).map(of_core).collect::<Result<_, _>>()?;
    let of_peers = |address| {
        let whose = "the peers' port";
        let gossip = bind_patiently(|| UdpSocket::bind(address)).map_err(|error| refused(address, whose, &error))?;
        Ok(PeerSockets { listener: listen(address, whose)?, gossip })
    };
    let peers = ports.gossip().map(of_peers).transpose()?;
    Ok(Sockets { base, cores, peers })
}

/// The control plane's start state and the peer listener, if the node has a cluster.
fn member(
    node: &Node,
    secrets: Option<ClusterSecrets>,
    peers: Option<PeerSockets>,
    inbox: Option<ControlInbox>,
    map: Membership,
) -> (Option<Member>, Option<OwnedFd>) {
    let (Some(secrets), Some(peers), Some(inbox), Some(cluster)) = (secrets, peers, inbox, &node.config.cluster) else {
        return (None, None);
    };
    let address = membership::own_address(&node.config, cluster);
    (Some(Member { secrets, gossip: peers.gossip, inbox, map, address }), Some(peers.listener))
}

/// Binds, and retries briefly if a process that was just killed still holds the port: the kernel closes an io_uring's
/// sockets shortly after its process has exited.
fn bind_patiently<T>(bind: impl Fn() -> std::io::Result<T>) -> std::io::Result<T> {
    let deadline = Instant::now() + BIND_TIMEOUT;
    loop {
        match bind() {
            Err(error) if error.kind() == std::io::ErrorKind::AddrInUse && Instant::now() < deadline => {
                std::thread::sleep(BIND_RETRY);
            }
            result => return result,
        }
    }
}

/// Begins the shutdown of a node that may still be loading.
fn begin_shutdown(node: &Node, loading: &Loading) {
    loading.stop();
    node.enter(Phase::Draining);
}

fn new_node(
    config: Config,
    meta: &NodeMeta,
    health: &Health,
    security: &Security,
    secrets: Option<ClusterSecrets>,
) -> Result<(Arc<Node>, Option<ControlInbox>), BootError> {
    let mut random = [0; 20];
    getrandom::fill(&mut random).map_err(|error| BootError::System(format!("no random bytes: {error}")))?;
    let mut run_id = String::with_capacity(40);
    for byte in random {
        write!(run_id, "{byte:02x}").expect("writing to a string");
    }
    let map = CoreMap::new(meta.partitions, meta.cores);
    let identity = (meta.cluster_id, meta.node_id, meta.incarnation);
    let listen = config.listen;
    let mut node = Node::new(config, identity, run_id, map, listen, now().unix_ms, Arc::clone(&health.metrics));
    security.give_to(&mut node);
    (node.secrets, node.defers_clients) = (SharedSecrets::new(secrets), true.into());
    node.progress = Arc::clone(&health.startup.progress);
    node.refilling.note(meta.cluster.is_refilling);
    let failed = |error| BootError::System(format!("the control plane cannot be told anything: {error}"));
    let channel = node.config.cluster.as_ref().map(|_| control_inbox::channel().map_err(failed)).transpose()?;
    let (control, inbox) = channel.unzip();
    node.control = control;
    let node = Arc::new(node);
    assert!(health.node.set(Arc::clone(&node)).is_ok(), "a process is one node");
    Ok((node, inbox))
}

/// The start parameters that all cores share.
#[derive(Clone)]
struct Start {
    node: Arc<Node>,
    log: logging::LogHandle,
    meta: NodeMeta,
    migrate_from: Option<OldLayout>,
    is_alone: bool,
    meta_file: SharedMeta,
    snapshots: Arc<Desk>,
    inventory: Option<SharedInventory>,
    io_window: Arc<IoWindow>,
    sender: Sender<Report>,
}

fn io_window(node: &Node) -> IoWindow {
    let data = node.config.data.clone();
    IoWindow::new(Arc::clone(&node.io_window_bytes), move || sync_device(&data))
}

fn start_cores(
    start: &Start,
    watchdog: &Watchdog,
    base: OwnedFd,
    listeners: Vec<OwnedFd>,
) -> Result<Vec<JoinHandle<()>>, BootError> {
    let node = &start.node;
    let doorbells: Doorbells = (0..node.map.cores()).map(|_| OnceLock::new()).collect();
    let redo: RecoveredRedo = (0..node.map.cores()).map(|_| OnceLock::new()).collect();
    let meshes = Mesh::for_cores(node.map.cores());
    let mut base = Some(base);
    let mut threads = Vec::new();
    for (mesh, listener) in meshes.into_iter().zip(listeners) {
        let core = mesh.core();
        let core_start = CoreStart {
            start: start.clone(),
            mesh,
            doorbells: Arc::clone(&doorbells),
            listener,
            base: base.take(),
            redo: Arc::clone(&redo),
        };
        let gate = watchdog.gate(core);
        let thread = std::thread::Builder::new()
            .name(format!("core-{core}"))
            .stack_size(annulus_script::STACK_BYTES)
            .spawn(move || core_start.run(gate))
            .map_err(|error| BootError::Core { core, error: format!("its thread does not start: {error}") })?;
        threads.push(thread);
    }
    Ok(threads)
}

/// Waits until every core has recovered. Returns their highest clock, and whether any found damage. Logs the
/// progress meanwhile.
fn wait_recovered(
    reports: &Receiver<Report>,
    mut cores: u16,
    startup: &Startup,
) -> Result<(Clock, Vec<Corruption>), BootError> {
    let (mut clock, mut damage) = (Clock::ZERO, Vec::new());
    while cores > 0 {
        match reports.recv_timeout(LOG_EVERY) {
            Err(RecvTimeoutError::Timeout) => tracing::info!("{}", startup.line(now().steady_ns / 1_000_000_000)),
            Ok(Report::Recovered { clock: of_core, damage: found, .. }) => {
                cores -= 1;
                clock = clock.max(of_core);
                damage.extend(found);
            }
            Ok(Report::Ended { core, result }) => {
                let error = result.err().unwrap_or_else(|| "ended before it served".to_owned());
                return Err(BootError::Core { core, error });
            }
            Err(_) => return Err(BootError::System("a core ended without a word".to_owned())),
        }
    }
    Ok((clock, damage))
}

/// Serves until every core has ended.
fn run(node: &Arc<Node>, reports: &Receiver<Report>, files: &mut Files) -> Result<Ended, BootError> {
    // The phase is not `Ready` if the node was asked to stop while it loaded.
    if node.phase() == Phase::Ready {
        print_ready(node);
    }
    let mut ended = Ended { clock: Clock::ZERO, kept_everything: true, may_keep_actor: true };
    for _ in 0..node.map.cores() {
        match files.watch(node, reports) {
            Some(Report::Ended { result: Ok(of_core), .. }) => {
                ended.clock = ended.clock.max(of_core.clock);
                ended.kept_everything &= of_core.kept_everything;
                ended.may_keep_actor &= of_core.may_keep_actor;
            }
            Some(Report::Ended { core, result: Err(error) }) => return Err(BootError::Core { core, error }),
            Some(Report::Recovered { core, .. }) => unreachable!("core {core} recovers once"),
            None => return Err(BootError::System("a core ended without a word".to_owned())),
        }
    }
    Ok(ended)
}

/// Prints the `ready` line with the node's addresses.
fn print_ready(node: &Node) {
    let config = &node.config;
    let host = node.listen.ip();
    let cores = node.map.cores();
    let ports = if cores == 1 {
        format!("{}", node.core_port(0))
    } else {
        format!("{}-{}", node.core_port(0), node.core_port(cores - 1))
    };
    let http = config.http.map_or_else(|| "off".to_owned(), |address| format!("http://{address}"));
    let durability = config.durability.name();
    let peers = config.cluster.as_ref().map_or_else(|| "off".to_owned(), |cluster| cluster.peer_listen.to_string());
    let QuorumConfig { copies, read, write, .. } =
        config.quorums_at(node.view.get().wanted).capped(node.view.get().copies);
    let line = format!(
        "ready clients={} cores={host}:{ports} http={http} peers={peers} durability={durability} N={copies} R={read} W={write} \
         data={}",
        node.listen,
        config.data.display()
    );
    // Standard output may be the pipe of a log whose reader has stalled.
    let print = move || {
        logging::flush();
        let mut out = std::io::stdout().lock();
        // The parent may have closed the node's standard output.
        let _ = writeln!(out, "{line}").and_then(|()| out.flush());
    };
    if let Err(error) = std::thread::Builder::new().name("ready".to_owned()).spawn(print) {
        tracing::warn!(%error, "the line `ready` is not printed, because no thread can be started");
    }
}
