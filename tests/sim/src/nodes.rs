//! The whole-node mode (`sim --nodes`): RESP bytes in and out, through production shards and the production control plane.
//!
//! ```text
//! clients ── byte streams ──▶ cores: Shard<MemoryDisk> ◀── byte streams ──▶ cores of other nodes
//!    │                           │ views, requests
//! history ──▶ checker         Control ◀─────────────────── datagrams ─────▶ other control planes
//! ```
//!
//! The simulator stands in for the event-loop driver (`cores`), for `boot` (`machine`), and for TCP and the handshake (`network`).
//! A run founds its cluster, injects faults while clients work, lets the cluster heal, reads every key through every node, and
//! gives the clients' history to [`annulus_history::check`].
//!
//! Invariant: a run is a function of its seed and its options.

mod aimed;
mod backups;
mod cache;
mod carts;
mod clients;
mod collections;
mod copies;
mod cores;
mod drains;
mod faults;
mod first_join;
mod host;
mod long_commands;
mod machine;
mod maintenance;
mod network;
mod notifications;
mod phases;
mod policies;
mod policy_checks;
mod probes;
mod ranges;
mod recovery;
mod shape;
pub(crate) mod shop;
mod sloppy_reads;
mod slow_nodes;
mod snapshots;
mod status_check;
mod streams;
mod tally;
#[cfg(test)]
mod tests;
mod tracking;
mod transactions;
mod trees;
mod upgrade;
mod wiretap;
mod working_memory;
mod workloads;
mod zones;

use std::panic::{AssertUnwindSafe, catch_unwind};

use crate::agenda::Agenda;
use crate::checkers::{Compared, Promise, Violation};
use crate::clock::Instant;
use crate::faults::{Injected, Kind};
use crate::report::Tally;
use crate::seeds::{Consumer, Random};
use crate::trace::Trace;
use crate::versions::{RollingUpgrade, VersionChoice};
use crate::{Options, Report, StoreKind};
use cache::CacheClients;
use clients::Clients;
use collections::CollectionClients;
use cores::{CoreId, Input};
use faults::Faults;
use machine::Machine;
use network::{Dial, Network, SocketId};
use policies::Policies;
use probes::Probes;
use shape::Shape;
use wiretap::Wiretap;

pub use faults::KINDS;
pub use notifications::NOTIFICATION_SEEDS;
pub use streams::STREAM_SEEDS;
pub use tally::NodeTally;
pub use tracking::TRACKING_SEEDS;
pub use transactions::TRANSACTION_SEEDS;
pub use trees::TREE_SEEDS;
pub(crate) use upgrade::mixed_kinds;
pub use workloads::{WORKLOADS, Workload};

/// A run with more events than this has a loop that never sleeps.
const EVENTS_MAX: u64 = 3_000_000;

/// An entry of the agenda.
enum Event {
    /// A core's event loop wakes.
    Turn(CoreId),
    /// A node's control plane wakes.
    ControlTurn(usize),
    /// Something that a core has waited for is ready.
    Input(CoreId, Input),
    /// Segments may have reached a socket.
    Arrival(SocketId),
    /// A connection attempt reaches its target.
    Dial(Dial),
    /// A datagram reaches a node.
    Datagram { to: usize, bytes: Vec<u8> },
    /// A node's process starts.
    Start(usize),
    /// The operator lets a node join a standalone one.
    Join(usize),
    /// A disk has free space again.
    DiskFreed(usize),
    /// A fault of this kind strikes.
    Fault(Kind),
    /// The operator upgrades the next node.
    Upgrade,
    /// A client asks for a feature that older releases lack.
    NewerFeature,
    /// All clients become busy.
    Burst,
    /// A client sends its next pipeline.
    Send(usize),
    /// The next probe write is due.
    Probe,
    /// An operator changes a keyspace.
    PolicyChange,
    /// A scripted network partition goes on.
    RenewCut,
    /// The next step of the scenario with ordered indexes is due.
    RangeStep,
    /// A client of a run with backups goes on.
    BackupClient(usize),
    /// A client of a run with maintenance goes on.
    MaintenanceClient(usize),
    /// A stuttering node stands still once more.
    Stutter { node: usize, until: Instant },
}

/// The cluster, its network and its clients.
struct World {
    seed: u64,
    shape: Shape,
    /// A restored cluster has a new one.
    cluster_name: &'static str,
    /// Clients have written while a restored cluster lacked snapshots.
    has_written_without_majority: bool,
    now: Instant,
    agenda: Agenda<Event>,
    machines: Vec<Machine>,
    network: Network,
    wiretap: Wiretap,
    clients: Clients,
    backups: backups::Backups,
    maintenance: maintenance::Maintenance,
    cache: CacheClients,
    collections: CollectionClients,
    carts: carts::Carts,
    trees: trees::TreeClients,
    streams: streams::StreamClients,
    operations: Vec<notifications::Operation>,
    probes: Probes,
    policies: Policies,
    ranges: Option<ranges::Ranges>,
    shop: shop::Shop,
    faults: Faults,
    upgrade: RollingUpgrade,
    /// Draws the durations of turns and disk operations.
    timing: Random,
    long_commands: long_commands::LongCommands,
    /// `None` for the server's own sizes.
    working_memory: Option<working_memory::WorkingMemory>,
    trace: Trace,
    injected: Injected,
    tally: NodeTally,
}

/// Runs a seed. A panic counts as a violation.
pub(crate) fn run(seed: u64, options: &Options, versions: VersionChoice) -> Report {
    let is_mixed = versions.is_mixed(seed, options);
    let mut world = match Workload::of(seed) {
        Some(workload) => (workload.world)(seed, options, is_mixed),
        None if transactions::is_in_share(seed, options) => World::with_transactions(seed, options, is_mixed),
        None if is_mixed => World::mixed(seed, options),
        None => World::new(seed, options),
    };
    // The known seeds of the deliberate bugs rely on their timing.
    if options.mutation.is_none() && !options.keeps_defaults {
        world.working_memory = working_memory::WorkingMemory::draw(seed);
    }
    let run = || world.run().and_then(|()| world.check_working_memory());
    let violation = match catch_unwind(AssertUnwindSafe(run)) {
        Ok(result) => result.err(),
        Err(panic) => Some(Violation::new(Promise::Assertions, None, crate::panic_text(panic.as_ref()))),
    };
    Report {
        seed,
        store: (StoreKind::Engine, false),
        is_moving: false,
        expires: false,
        claims: false,
        hash: world.trace.hash(),
        injected: world.injected,
        tally: Tally::default(),
        nodes: Some(world.tally),
        compared: Compared::default(),
        story: world.trace.story(violation.as_ref().and_then(|violation| violation.key)),
        violation,
    }
}

impl World {
    fn new(seed: u64, options: &Options) -> Self {
        let mut world = Self::with_shape(seed, Self::draw_shape(seed, options), options);
        if !options.keeps_defaults {
            world.long_commands.maybe_enable();
        }
        if world.carts.is_long() {
            world.machines.iter_mut().for_each(|machine| machine.cores = 1);
        }
        world
    }

    fn draw_shape(seed: u64, options: &Options) -> Shape {
        let mut shape = Shape { keeps_defaults: options.keeps_defaults, ..Shape::draw(seed, options.kinds) };
        if !shape.keeps_defaults {
            shape = shape.maybe_collections(seed, options.kinds).maybe_trees(seed, options.kinds);
            shape = shape.maybe_first_join(seed, options.kinds);
        }
        if !shape.keeps_defaults && !shape.has_collections {
            shape = shape.maybe_cache(seed, options.kinds).or_changing_copies(seed, options.kinds);
        }
        shape
    }

    fn mixed(seed: u64, options: &Options) -> Self {
        let mut world = Self::with_shape(seed, Shape::draw_mixed(seed, options.kinds), options);
        world.upgrade = RollingUpgrade::draw(seed, world.shape.machines, 0);
        world.injected.upgrades.mixed_runs = 1;
        world
    }

    fn with_shape(seed: u64, shape: Shape, options: &Options) -> Self {
        Self {
            seed,
            cluster_name: "simulated",
            has_written_without_majority: false,
            now: 0,
            agenda: Agenda::default(),
            machines: (0..shape.machines).map(|node| Machine::new(seed, node).for_shape(&shape)).collect(),
            network: Network::new(seed, &shape),
            wiretap: Wiretap::default(),
            clients: Clients::new(seed, &shape),
            backups: backups::Backups::default(),
            maintenance: maintenance::Maintenance::new(seed),
            cache: CacheClients::default(),
            collections: CollectionClients::default(),
            carts: carts::Carts::new(seed, &shape),
            trees: trees::TreeClients::default(),
            streams: streams::StreamClients::default(),
            operations: Vec::new(),
            probes: Probes::default(),
            policies: Policies::new(seed, &shape),
            ranges: None,
            shop: shop::Shop::default(),
            faults: Faults::new(seed),
            upgrade: RollingUpgrade::none(seed, shape.machines),
            timing: Random::new(seed, Consumer::Turns, 0),
            long_commands: long_commands::LongCommands::new(seed),
            working_memory: None,
            trace: Trace::new(options.keeps_story),
            injected: Injected::default(),
            tally: NodeTally::default(),
            shape,
        }
    }

    /// Handles every event up to `end`, and moves the time there.
    fn run_until(&mut self, end: Instant) -> Result<(), Violation> {
        while self.agenda.next_due().is_some_and(|due| due <= end) {
            let (at, event) = self.agenda.take().expect("an event is due");
            assert!(at >= self.now, "virtual time never goes back");
            self.now = at;
            self.tally.events += 1;
            if self.tally.events > EVENTS_MAX {
                return Err(Violation::new(Promise::Bounded, None, format!("more than {EVENTS_MAX} events")));
            }
            self.handle(event);
            if let Some(violation) = self.probes.violation.take() {
                return Err(violation);
            }
        }
        self.now = end;
        Ok(())
    }

    fn handle(&mut self, event: Event) {
        match event {
            Event::Turn(core) => self.turn(core),
            Event::ControlTurn(node) => self.control_turn(node),
            Event::Input(core, input) => self.give(core, input),
            Event::Arrival(socket) => self.on_arrival(socket),
            Event::Dial(dial) => self.on_dial(dial),
            Event::Datagram { to, bytes } => self.on_datagram(to, bytes),
            Event::Start(node) => self.start(node),
            Event::Join(node) => self.ask_to_join(node),
            Event::DiskFreed(node) => self.free_disk(node),
            Event::Fault(kind) => self.inject(kind),
            Event::Upgrade => self.on_upgrade(),
            Event::NewerFeature => self.request_newer_feature(),
            Event::Burst => self.burst(),
            Event::Send(client) => self.send_pipeline(client),
            Event::Probe => self.probe(),
            Event::PolicyChange => self.change_policy(),
            Event::RenewCut => self.renew_cut(),
            Event::RangeStep => self.range_step(),
            Event::BackupClient(number) => self.step_backup_client(number),
            Event::MaintenanceClient(number) => self.step_maintenance_client(number),
            Event::Stutter { node, until } => self.stutter(node, until),
        }
    }

    fn after(&mut self, delay: Instant, event: Event) {
        self.agenda.add(self.now + delay, event);
    }

    /// Adds a line that concerns every key to the story.
    fn tell(&mut self, text: impl FnOnce() -> String) {
        self.trace.tell(self.now, None, text);
    }
}
