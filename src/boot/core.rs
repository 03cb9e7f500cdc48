//! Starts one core: its thread, its executor, its io_uring, recovery, and then the driver until shutdown. No other
//! place starts executors.
//!
//! Invariant: a core serves only after every core has recovered and their clocks are stored.

use std::os::fd::OwnedFd;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use annulus_engine as engine;
use annulus_net::ring::{Bell, Ring, RingLimits};
use annulus_object::{Actor, Clock};
use glommio::{LocalExecutorBuilder, Placement};

use super::identity::take_incarnation;
use super::{Report, Start};
use crate::config::Durability;
use crate::env::background::Background;
use crate::env::disk::{InFlight, RingDisk};
use crate::env::driver::{BASE_LISTENER, CORE_LISTENER, Doorbells, Driver, Ended, now};
use crate::env::helper::Helper;
use crate::env::stopwatch::stopwatch_ns;
use crate::env::watchdog::Gate;
use crate::node::core_map::CoreMap;
use crate::node::telemetry::logging::panics;
use crate::node::{Node, Phase};
use crate::peers::core_inbox::CoreInbox;
use crate::shard::routing::mesh::{Doorbell, Mesh};
use crate::shard::{Life, Shard};

/// An executor locks this memory for each of its three rings, so it gets the least that it takes. Its files are off the hot
/// path, and a larger buffer comes from the heap.
const EXECUTOR_IO_BYTES: usize = 64 << 10;
/// Entries of each of an executor's own rings.
const EXECUTOR_RING_ENTRIES: usize = 64;
/// How often a recovered core checks whether the others have recovered.
const LOADING_POLL: Duration = Duration::from_millis(1);
/// A new log is preallocated for this long before the node serves. On a slow disk, background work does the rest.
const PREALLOCATION_TIME: Duration = Duration::from_secs(1);

/// Does the process-wide setup for the executors, while the process still has one thread.
pub(super) fn prepare_process() {
    glommio::early_init();
    // Only this user may read the data, also in a snapshot.
    rustix::process::umask(rustix::fs::Mode::RWXG | rustix::fs::Mode::RWXO);
    // This signal would end the process at a write beyond `ulimit -f`. Once it is caught, only the write fails.
    let _ = signal_hook::flag::register(signal_hook::consts::SIGXFSZ, Arc::default());
}

/// By core: the redo records in its store, once it has recovered.
pub(super) type RecoveredRedo = Arc<[OnceLock<Option<engine::Redo>>]>;

/// The start parameters of one core.
pub(super) struct CoreStart {
    pub start: Start,
    pub mesh: Mesh,
    pub doorbells: Doorbells,
    pub listener: OwnedFd,
    pub base: Option<OwnedFd>,
    pub redo: RecoveredRedo,
}

/// Gives this core the bug that `ANNULUS_BUG` names, so that a test of real processes can show that it finds bugs. Release
/// builds, which abort at a panic, lack this switch.
#[cfg(panic = "unwind")]
fn switch_on_deliberate_bug() -> Option<annulus_object::mutation::BugGuard> {
    use annulus_object::mutation::{Bug, COMPILED_IN, switch_on_by_name};

    let name = std::env::var("ANNULUS_BUG").ok()?;
    let guard = if COMPILED_IN { crate::bugs::by_name(&name).map(Bug::switch_on) } else { None };
    if guard.is_some() || switch_on_by_name(&name) {
        tracing::error!(name, "ANNULUS_BUG has switched on a deliberate bug");
    } else {
        tracing::warn!(name, "ANNULUS_BUG is ignored: this build has no such bug");
    }
    guard
}

impl CoreStart {
    /// The core's thread, from its start to its end.
    pub(crate) fn run(self, gate: Gate) {
        let core = self.mesh.core();
        let sender = self.start.sender.clone();
        panics::enter_core(core);
        let _watchdog = annulus_script::Watchdog::start().inspect_err(|error| {
            tracing::warn!(core, %error, "no CPU timer: a script on large values can outlast busy-reply-threshold; raise `ulimit -i`");
        });
        #[cfg(panic = "unwind")]
        let _bug = switch_on_deliberate_bug();
        let config = &self.start.node.config;
        let placement = match config.unpinned {
            true => Placement::Unbound,
            false => Placement::Fixed(config.cores[usize::from(core)]),
        };
        let executor = LocalExecutorBuilder::new(placement)
            .name(&format!("core-{core}"))
            .preempt_timer(config.preempt_timer)
            .io_memory(EXECUTOR_IO_BYTES)
            .ring_depth(EXECUTOR_RING_ENTRIES)
            .make();
        let result = match executor {
            Ok(executor) => gate.run(&executor, async |gate| self.serve(gate).await),
            Err(error) => Err(format!("its executor does not start: {error}")),
        };
        // The receiver is gone if another core failed first.
        let _ = sender.send(Report::Ended { core, result });
    }

    async fn serve(self, gate: Gate) -> Result<Ended, String> {
        let Self { start, mesh, doorbells, listener, base, redo } = self;
        let core = mesh.core();
        let (ring, inbox, bell) = new_ring(&start.node, core, &RingLimits::PRODUCTION, &doorbells)?;
        let helper = Helper::within(Arc::clone(&start.io_window), bell);
        let disk = RingDisk::new(&start.node.config.data, start.inventory.clone()).with_helper(helper);
        let began = Instant::now();
        let mut engine =
            engine::Engine::open(disk.clone(), engine_config(&start, core)).await.map_err(|error| error.to_string())?;
        replay_redo(core, &mut engine, redo).await;
        log_recovery(core, &engine);
        let is_new = engine.recovery().segments == 0;
        let has_time = || is_new && began.elapsed() < PREALLOCATION_TIME;
        engine.preallocate_log(has_time).await.map_err(|error| error.to_string())?;
        let clock = engine.clock();
        let damage = engine.recovery().corruption.clone();
        start
            .sender
            .send(Report::Recovered { core, clock, damage })
            .map_err(|_| "another core failed to start".to_owned())?;
        while start.node.phase() == Phase::Loading {
            glommio::timer::sleep(LOADING_POLL).await;
        }
        if let Some(actor) = start.node.replacement_actor() {
            engine.adopt_incarnation(actor);
        }
        let life = Life { session: session()?, earlier_actor: Some(engine.actor()) };
        let shard = Shard::new(Arc::clone(&start.node), engine, mesh, life, stopwatch_ns);
        let background = Background::new(gate, take_incarnation(&start.meta_file), Arc::clone(&start.snapshots));
        if start.node.config.background_load {
            tracing::warn!(core, "a synthetic background task runs, as background-load wants");
            background.start_synthetic();
        }
        let mut driver =
            Driver::new(Arc::clone(&start.node), ring, disk, shard, (doorbells, inbox), background, start.log);
        driver.listen(CORE_LISTENER, listener);
        if let Some(base) = base {
            driver.listen(BASE_LISTENER, base);
        }
        driver.run().await.map_err(|error| format!("its ring failed: {error}"))
    }
}

/// Completes the transactions that the last run has committed, when all cores have read their redo records (rule TX13).
async fn replay_redo(core: u16, engine: &mut engine::Engine<RingDisk>, all: RecoveredRedo) {
    assert!(all[usize::from(core)].set(engine.take_recovered_redo()).is_ok(), "a core starts once");
    while all.iter().any(|redo| redo.get().is_none()) {
        glommio::timer::sleep(LOADING_POLL).await;
    }
    for redo in all.iter().filter_map(OnceLock::get).flatten() {
        engine.apply_redo(redo);
    }
}

/// Creates a core's ring, and registers the doorbell and the inbox through which other threads wake it.
pub(super) fn new_ring(
    node: &Node,
    core: u16,
    limits: &RingLimits,
    doorbells: &Doorbells,
) -> Result<(Ring<InFlight>, CoreInbox, Bell), String> {
    let mut ring = Ring::new(limits).map_err(|error| format!("its ring cannot be made: {error}"))?;
    assert!(doorbells[usize::from(core)].set(Doorbell::new(ring.address())).is_ok(), "a core starts once");
    let bell = ring.bell().map_err(|error| format!("its bell cannot be made: {error}"))?;
    let (sender, inbox) = CoreInbox::new(bell.clone());
    assert!(node.inboxes[usize::from(core)].set(sender).is_ok(), "a core starts once");
    Ok((ring, inbox, bell))
}

/// A random session id, unique in the cluster barring a 64-bit collision.
fn session() -> Result<u64, String> {
    getrandom::u64().map_err(|error| format!("no random bytes: {error}"))
}

fn partition(number: u32) -> u16 {
    u16::try_from(number).expect("at most 16384 partitions")
}

fn partitions_of(map: &CoreMap, core: u16) -> std::ops::Range<u16> {
    partition(map.owned(core).start)..partition(map.owned(core).end)
}

/// The configuration of an empty memory store for a core of `node`.
pub(super) fn memory_store(node: &Node, core: u16) -> engine::Config {
    let config = &node.config;
    let bytes = |bytes: u64| usize::try_from(bytes / u64::from(node.map.cores())).expect("memory is addressable");
    engine::Config {
        core,
        cores: node.map.cores(),
        layout: 0,
        migrate_from: None,
        partitions: partitions_of(&node.map, core),
        hints_from: partition(node.map.partitions()),
        hash_key: [0; 16],
        cluster_id: node.cluster_id,
        actor: Actor::new(node.node_id, node.incarnation()),
        clock: Clock::ZERO,
        durability: engine::Durability::Memory,
        is_alone: true,
        hot_log_bytes: config.hot_log_bytes_per_core(0),
        hot_log_bytes_max: config.hot_log_bytes_per_core(u64::MAX),
        cache_bytes: bytes(config.cache_bytes),
        memory_bytes: bytes(config.memory_limit_bytes),
        limits: engine::Limits::PRODUCTION,
        now_unix_ms: now().unix_ms,
        progress: Arc::clone(&node.progress),
    }
}

/// The configuration of a core's engine, for the stored data.
fn engine_config(start: &Start, core: u16) -> engine::Config {
    let Start { node, meta, .. } = start;
    engine::Config {
        layout: meta.layout,
        migrate_from: start.migrate_from.map(|(layout, cores)| {
            let before = CoreMap::new(node.map.partitions(), cores);
            (layout, (0..cores).map(|core| partitions_of(&before, core)).collect())
        }),
        hash_key: meta.hash_key,
        actor: Actor::new(meta.node_id, meta.incarnation),
        clock: Clock::from_raw(meta.clock).unwrap_or(Clock::ZERO),
        durability: match node.config.durability {
            Durability::Sync => engine::Durability::Sync,
            Durability::Interval => engine::Durability::Interval {
                ms: u32::try_from(node.config.interval.as_millis()).expect("at most a second"),
            },
            Durability::Memory => engine::Durability::Memory,
        },
        is_alone: start.is_alone,
        ..memory_store(node, core)
    }
}

fn log_recovery(core: u16, engine: &engine::Engine<RingDisk>) {
    let report = engine.recovery();
    let (records, segments) = (report.records, report.segments);
    let (runs, interrupted_runs) = (report.runs, report.interrupted_runs);
    tracing::info!(core, keys = engine.keys(), records, segments, runs, interrupted_runs, "recovered");
    for corruption in &report.corruption {
        tracing::error!(core, %corruption, "acknowledged data is damaged, and its records are missing");
    }
}
