//! A cluster under virtual time: nodes with their cores, clocks and disks, a network, clients, and faults.
//!
//! One thread takes the next event from the queues, passes it to the right core, and carries out that core's effects.
//! `cores` drives the cores, `machine` starts and stops nodes, `clients` runs the clients, `disasters` applies faults,
//! and `healing` checks convergence.
//!
//! Invariant: a run is a function of its seed and its options. Nothing here reads a real clock or iterates in a
//! nondeterministic order.

mod clients;
mod cores;
mod disasters;
mod disk;
mod flushing;
mod healing;
mod machine;
mod members;
mod paxos;
mod replica_states;
mod rot;
mod upgrade;

use std::collections::BTreeMap;
use std::rc::Rc;

use annulus_cluster::base::ids::Home;
use annulus_cluster::control_plane::flushall::Flush;
use annulus_cluster::data_plane::effect::Effects;
use annulus_cluster::data_plane::store::Versions;
use annulus_cluster::rebalance::replica_states::CLAIMS_SINCE_VERSION;
use annulus_object::{Context, Object};

use crate::agenda::Agenda;
use crate::checkers::{Checkers, Promise, Violation};
use crate::clock::{Instant, MILLISECOND};
use crate::faults::{Faults, Injected, Kind};
use crate::model::{KeyIndex, OpId};
use crate::network::{Network, Packet};
use crate::node::{Disk, Protocol};
use crate::options::Options;
use crate::report::{Report, Tally};
use crate::ring::Ring;
use crate::seeds::{Consumer, Random};
use crate::shape::Shape;
use crate::trace::Trace;
use crate::versions::{NEWEST, RollingUpgrade, VersionChoice};
use crate::watched::Watched;
use crate::workload::{Client, Own};
use clients::Answered;
use machine::Machine;
use replica_states::Reported;

/// The key of the keyed hash in every run.
pub(crate) const HASH_KEY: [u8; 16] = *b"simulated cluste";
/// A step that no GC horizon ever takes: 300 years.
const FLOOR_STEP_NEVER_MS: u64 = 10_000_000_000_000;
/// The interval of a core's tick.
const TICK: Instant = 10 * MILLISECOND;
/// The interval of the failure detector's probes.
const PROBE: Instant = 50 * MILLISECOND;

/// A scheduled event.
#[derive(Debug)]
enum Happening {
    /// A core's periodic tick.
    Tick { node: usize, core: usize, life: u32 },
    /// A core's event-loop iteration ends.
    TurnEnds { node: usize, core: usize, life: u32 },
    /// A disk operation of a core completes.
    Disk { node: usize, core: usize, life: u32 },
    /// A packet that waited for its node.
    Packet(Packet),
    /// A node probes its peers.
    Probe { node: usize },
    /// A client begins its next operation.
    Wake { client: usize },
    /// A request reaches its node.
    Request { op: OpId },
    /// A command has completed its CASPaxos prepare phase and decided what to write.
    Claimed { node: usize, life: u32, op: OpId, context: Context },
    /// An answer reaches its client.
    Answer { client: usize, op: OpId, answered: Box<Answered> },
    /// A client's connection broke.
    Lost { client: usize, op: OpId },
    /// A client times out.
    Overdue { client: usize, op: OpId },
    /// The next fault.
    Fault,
    /// The operator upgrades the next node.
    Upgrade,
    /// A cut ends.
    Mend { links: Vec<(usize, usize)> },
    /// A disk's faults end, unless later ones have replaced them.
    Mended { node: usize, trouble: u64 },
    /// A disk with bit rot is replaced, unless it has the last copy of a write.
    Replace { node: usize },
    /// A process starts.
    Start { node: usize, life: u32 },
    /// A stopping process checks whether it is idle.
    Stopping { node: usize, life: u32, since: Instant },
    /// A node tries to store a new incarnation.
    Incarnation { node: usize, life: u32 },
    /// A node learns that a connection is gone.
    Unreachable { node: usize, life: u32, peer: usize },
    /// A link had no room for a packet.
    Unsent(Packet),
    /// A node learns of a membership change.
    Ring { node: usize, ring: Rc<Ring> },
    /// A node learns another node's announcement, and its replica states if it has sent any.
    Saying { from: usize, node: usize, saying: Option<Rc<Vec<u8>>> },
    /// A client sends FLUSHALL.
    Everything,
    /// A node learns another node's FLUSHALL state.
    Flush { from: usize, node: usize, flush: Flush },
    /// A node processes a core's report about a partition.
    Report { node: usize, core: usize, life: u32, report: Reported },
}

impl Happening {
    /// The node whose process handles it.
    fn process(&self) -> Option<usize> {
        match self {
            Happening::Tick { node, .. }
            | Happening::TurnEnds { node, .. }
            | Happening::Disk { node, .. }
            | Happening::Probe { node }
            | Happening::Ring { node, .. }
            | Happening::Saying { node, .. }
            | Happening::Flush { node, .. }
            | Happening::Report { node, .. }
            | Happening::Claimed { node, .. }
            | Happening::Unreachable { node, .. } => Some(*node),
            Happening::Packet(packet) => Some(packet.to),
            Happening::Unsent(packet) => Some(packet.from),
            _ => None,
        }
    }
}

/// A cluster, its clients and its faults.
pub struct World<D: Disk, P> {
    shape: Shape,
    /// The newest ring. Nodes learn of it one after another.
    ring: Rc<Ring>,
    members: Random,
    upgrade: RollingUpgrade,
    now: Instant,
    agenda: Agenda<Happening>,
    network: Network,
    machines: Vec<Machine<D, P>>,
    clients: Vec<Client>,
    faults: Faults,
    detector: Random,
    turns: Random,
    everything: Random,
    checkers: Checkers,
    trace: Trace,
    injected: Injected,
    tally: Tally,
    /// Faults have ended, and clients begin no more operations.
    is_healing: bool,
    /// The time at which the last process that was paused when the faults ended resumes.
    quiet_from: Instant,
    /// The context and the connection's last write of each request that has not reached its node yet.
    requests: BTreeMap<OpId, (Option<Context>, Option<Own>)>,
    /// The results of the final reads.
    swept: BTreeMap<OpId, Object>,
    effects: Effects,
    before: Vec<(Home, Versions)>,
    /// The driven core's versions of keys when the current event arrived, for the keys looked up so far.
    at_event: BTreeMap<KeyIndex, Vec<(Home, Versions)>>,
    has_several_stores: bool,
    next_trouble: u64,
    /// When the last value expires, in Unix milliseconds.
    last_expiry_ms: u64,
}

impl<D: Disk, P: Protocol<Watched<D::Core>>> World<D, P> {
    /// The world of a seed.
    #[must_use]
    pub fn new(seed: u64, options: &Options) -> Self {
        Self::with_versions(seed, options, VersionChoice::BySeed)
    }

    pub(crate) fn with_versions(seed: u64, options: &Options, versions: VersionChoice) -> Self {
        let mut shape = Shape::of(seed, options.work);
        if options.kinds.has_moves() {
            shape = shape.with_spares(seed);
        }
        (shape.expires, shape.claims) = (options.expires, options.claims);
        if shape.expires {
            // Only anti-entropy finds versions that just some replicas have purged.
            shape.limits.exchange_interval_us = shape.limits.exchange_interval_us.min(2_000_000);
        } else {
            // Without GC the checkers can account for every tombstone, and any number of clocks may be wrong.
            shape.limits.floor_step_ms = FLOOR_STEP_NEVER_MS;
        }
        let nodes = (shape.nodes, shape.spares);
        let upgrade = match versions.is_mixed(seed, options) {
            true => RollingUpgrade::draw(seed, shape.nodes, if shape.claims { CLAIMS_SINCE_VERSION } else { 0 }),
            false => RollingUpgrade::none(seed, shape.nodes),
        };
        let ring = Rc::new(Ring::new(seed, shape.partitions, nodes, usize::from(shape.quorum.n), NEWEST));
        let (least, mean) = shape.latency;
        let network = Network::new(shape.nodes, least, mean, Random::new(seed, Consumer::Network, 0));
        let machines = (0..shape.nodes).map(|node| Machine::new(seed, node, &shape, &ring)).collect();
        let mut world = Self {
            ring,
            members: Random::new(seed, Consumer::Members, 1),
            upgrade,
            now: 0,
            agenda: Agenda::default(),
            network,
            machines,
            clients: (0..shape.clients).map(|client| Client::new(seed, client, &shape)).collect(),
            faults: Faults::new(seed, shape.nodes, options.kinds_on(D::ROTS)),
            detector: Random::new(seed, Consumer::Detector, 0),
            turns: Random::new(seed, Consumer::Turns, 0),
            everything: Random::new(seed, Consumer::Everything, 0),
            checkers: Checkers::default(),
            trace: Trace::new(options.keeps_story),
            injected: Injected::default(),
            tally: Tally::default(),
            is_healing: false,
            quiet_from: 0,
            requests: BTreeMap::new(),
            swept: BTreeMap::new(),
            effects: Effects::default(),
            before: Vec::new(),
            at_event: BTreeMap::new(),
            has_several_stores: false,
            next_trouble: 0,
            last_expiry_ms: 0,
            shape,
        };
        world.begin();
        if options.flushes(seed) {
            world.want_everything();
        }
        world
    }

    fn begin(&mut self) {
        self.add_keys();
        let (nodes, kinds) = (self.shape.nodes, self.faults.kinds());
        self.checkers.model.clocks_are_right = !kinds.has(Kind::Jump) && !kinds.has(Kind::Drift);
        self.checkers.model.are_members_moving = kinds.has_moves();
        self.checkers.model.expires = self.shape.expires;
        self.checkers.model.claims = self.shape.claims;
        self.trace.tell(0, None, || format!("{nodes} nodes; faults of this run: {}", kinds.names()));
        self.found();
        for node in 0..nodes {
            self.start(node);
            self.agenda.add(PROBE + node as u64, Happening::Probe { node });
        }
        for client in 0..self.shape.clients {
            let pause = self.clients[client].pause(&self.shape);
            self.agenda.add(pause, Happening::Wake { client });
        }
        let gap = self.fault_gap();
        self.agenda.add(gap, Happening::Fault);
        self.injected.upgrades.mixed_runs = u64::from(self.upgrade.is_mixed());
        self.schedule_upgrade();
    }

    /// Processes all events that are due by `end`.
    fn run_until(&mut self, end: Instant) -> Result<(), Violation> {
        loop {
            let packet = self.network.next_due().unwrap_or(Instant::MAX);
            let other = self.agenda.next_due().unwrap_or(Instant::MAX);
            let due = packet.min(other);
            if due > end {
                self.now = end;
                return Ok(());
            }
            assert!(due >= self.now, "time goes forward");
            self.now = due;
            self.checkers.model.now = due;
            self.tally.events += 1;
            let happening = if packet <= other {
                Happening::Packet(self.network.take().expect("a packet is due"))
            } else {
                self.agenda.take().expect("something is due").1
            };
            self.happen(happening)?;
        }
    }

    fn happen(&mut self, happening: Happening) -> Result<(), Violation> {
        if let Some(node) = happening.process() {
            let until = self.machines[node].stands_still_until(self.now);
            if until > self.now {
                self.agenda.add(until, happening);
                return Ok(());
            }
        }
        match happening {
            Happening::Tick { node, core, life } => self.on_tick(node, core, life)?,
            Happening::TurnEnds { node, core, life } => self.on_turn_end((node, core), life)?,
            Happening::Disk { node, core, life } => self.on_disk(node, core, life)?,
            Happening::Packet(packet) => self.on_packet(packet)?,
            Happening::Probe { node } => self.on_probe(node)?,
            Happening::Unreachable { node, life, peer } => self.on_unreachable(node, life, peer)?,
            Happening::Unsent(packet) => self.on_unsent(&packet)?,
            Happening::Wake { client } => self.on_wake(client),
            Happening::Request { op } => self.on_request(op)?,
            Happening::Answer { client, op, answered } => self.on_answered(client, op, *answered),
            Happening::Lost { client, op } => self.on_lost(client, op),
            Happening::Overdue { client, op } => self.on_overdue(client, op)?,
            Happening::Fault => self.on_fault()?,
            Happening::Upgrade => self.on_upgrade(),
            Happening::Mend { links } => self.on_mend(&links),
            Happening::Mended { node, trouble } => self.on_mended(node, trouble),
            Happening::Replace { node } => self.on_replace(node),
            Happening::Start { node, life } => self.on_start(node, life),
            Happening::Stopping { node, life, since } => self.on_stopping(node, life, since)?,
            Happening::Ring { node, ring } => self.on_ring(node, ring)?,
            Happening::Saying { from, node, saying } => self.on_saying(from, node, saying)?,
            Happening::Everything => self.on_everything(),
            Happening::Flush { from, node, flush } => self.on_flush(from, node, flush)?,
            Happening::Report { node, core, life, report } => self.on_report((node, core), life, report)?,
            Happening::Claimed { node, life, op, context } => self.on_decided((node, life), op, &context)?,
            Happening::Incarnation { node, life } => self.on_incarnation(node, life),
        }
        Ok(())
    }

    /// Builds the run's report.
    #[must_use]
    pub fn report(mut self, seed: u64, options: &Options, violation: Option<Violation>) -> Report {
        self.count_injected();
        self.tally.link_depth_max = self.network.deepest() as u64;
        self.checkers.compared.add(Promise::Assertions, self.tally.events);
        let of = violation.as_ref().and_then(|violation| violation.key);
        Report {
            nodes: None,
            seed,
            store: (options.store_of(seed), options.store.is_some()),
            is_moving: options.kinds.has_moves(),
            expires: options.expires,
            claims: options.claims,
            hash: self.trace.hash(),
            injected: self.injected,
            tally: self.tally,
            compared: self.checkers.compared,
            story: self.trace.story(of),
            violation,
        }
    }

    /// Collects the counts that the network and the disks have kept.
    fn count_injected(&mut self) {
        let network = self.network.counts();
        let mut disks = crate::node::DiskCounts::default();
        for counts in self.machines.iter().map(|machine| machine.disk.counts()) {
            disks.add(&counts);
        }
        self.injected.add(Kind::Loss, network.lost);
        self.injected.add(Kind::Duplicate, network.duplicated);
        self.injected.add(Kind::Reorder, network.reordered);
        self.injected.add(Kind::Late, network.late);
        self.injected.add(Kind::Clog, network.clogged);
        self.injected.add(Kind::FailedAppend, disks.failed_appends);
        self.injected.add(Kind::FailedRead, disks.failed_reads);
        self.tally.packets = network.sent;
        self.tally.lost_in_crash = disks.lost_in_crash;
        self.tally.ghosts = disks.ghosts;
        self.tally.disks = disks;
    }

    /// Adds a line to the story, about one key or all.
    fn tell(&mut self, key: Option<u32>, text: impl FnOnce() -> String) {
        self.trace.tell(self.now, key, text);
    }
}
