//! The cluster, the load and the kinds of faults that a seed chooses.

use annulus_cluster::base::limits::ControlLimits;

use super::transactions::TransactionMode;
use super::trees::TreeMode;
use crate::clock::{Instant, MILLISECOND, SECOND};
use crate::faults::{Kind, Kinds};
use crate::seeds::{Consumer, Random};

/// Copies of a key (N), as by default.
pub(super) const COPIES: usize = 3;
/// A node has at most this many cores.
pub(super) const CORES_MAX: u64 = 3;

/// Faults that need no second node.
const STANDALONE: Kinds = Kinds::of(&[
    Kind::Reset,
    Kind::Pause,
    Kind::Slow,
    Kind::Crash,
    Kind::Stop,
    Kind::Recore,
    Kind::SlowDisk,
    Kind::FailedAppend,
    Kind::FullDisk,
    Kind::Jump,
]);

/// A run may end with one of these, after the cluster has healed from the others.
const LAST: [Kind; 2] = [Kind::Clone, Kind::ClusterRestore];

/// A mild run has one or two of these. Most ordering bugs need no more than a delay, and errors would hide them.
const MILD: [Kind; 14] = [
    Kind::Late,
    Kind::Late,
    Kind::Late,
    Kind::Clog,
    Kind::Pause,
    Kind::Pause,
    Kind::Slow,
    Kind::SlowDisk,
    Kind::FullDisk,
    Kind::Jump,
    Kind::Jump,
    Kind::Stop,
    Kind::Reset,
    Kind::Join,
];

/// A run with a slow node has one of these from its start.
const LASTING: [Kind; 3] = [Kind::LastingDelay, Kind::Stutter, Kind::LastingSlowDisk];
/// Faults of a whole zone.
const ZONAL: [Kind; 2] = [Kind::ZoneCut, Kind::ZoneLoss];
/// Faults that harm only the node that they strike, and so can stay within a zone.
const CONFINED: [Kind; 4] = [Kind::Crash, Kind::Stop, Kind::Pause, Kind::SlowDisk];

/// The zones of a stretched cluster.
pub(super) const ZONES: usize = 3;

/// Nodes are dealt to the zones in turn.
pub(super) fn zone_of(node: usize) -> usize {
    node % ZONES
}

/// The subject of a run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Scenario {
    /// Any faults, in one data centre.
    Local,
    /// One node is slow from the start, for longer than probation and demotion take.
    SlowNode(Kind),
    /// Any faults, in a stretched cluster.
    Stretched,
    /// A stretched cluster without faults.
    Healthy,
    /// A stretched cluster whose faults all strike this zone.
    FailingZone(usize),
}

impl Scenario {
    fn draw(random: &mut Random, allowed: Kinds) -> Self {
        let lasting: Vec<Kind> = LASTING.into_iter().filter(|kind| allowed.has(*kind)).collect();
        let has_others = allowed.iter().any(|kind| !Self::brings(kind));
        let weights = [
            78 * u32::from(has_others || allowed.without(Kind::Copies) == Kinds(0)),
            9 * u32::from(!lasting.is_empty()),
            5 * u32::from(has_others && allowed.has(Kind::Stretch)),
            3 * u32::from(allowed.has(Kind::Stretch)),
            5 * u32::from(ZONAL.iter().any(|kind| allowed.has(*kind))),
        ];
        match random.weighted(&weights) {
            0 => Self::Local,
            1 => Self::SlowNode(*random.pick(&lasting)),
            2 => Self::Stretched,
            3 => Self::Healthy,
            _ => Self::FailingZone(random.index(ZONES)),
        }
    }

    /// Whether only a scenario brings this kind of fault.
    fn brings(kind: Kind) -> bool {
        kind == Kind::Stretch || kind == Kind::Copies || ZONAL.contains(&kind) || LASTING.contains(&kind)
    }

    pub(crate) fn is_stretched(self) -> bool {
        !matches!(self, Self::Local | Self::SlowNode(_))
    }
}

/// The fixed choices of one run.
#[derive(Debug, Clone)]
pub(super) struct Shape {
    pub scenario: Scenario,
    /// The nodes that found the cluster. A single one is standalone, and has a control plane only if others join.
    pub founders: usize,
    /// The founders, and a spare node where one joins.
    pub machines: usize,
    pub partitions: u32,
    /// N: [`COPIES`], or 1 in some runs whose only fault is a slow node.
    pub copies: usize,
    /// Operators change N. A keyspace then gives the clients their primary quorums.
    pub changes_copies: bool,
    /// Clients send `DYN.CONSISTENCY PR 2 PW 2`, so no fallback counts towards their quorums.
    pub uses_primary_quorums: bool,
    pub kinds: Vec<Kind>,
    pub faults: u64,
    /// The length of the phase with clients and faults.
    pub duration: Instant,
    /// The usual one-way delay between two nodes.
    pub latency: Instant,
    /// The further one-way delay between two zones, by the number of the third zone.
    pub distances: [Instant; ZONES],
    /// A client's mean pause between two pipelines of a burst.
    pub think_time: Instant,
    /// Clients connect to this many nodes, the first that serve. With few, their commands often meet at one coordinator.
    pub client_nodes: usize,
    /// A client sends fewer pipelines than this in a burst.
    pub burst_pipelines: u64,
    /// Clients send each request only after the reply to the one before. That bounds its time of effect most tightly.
    pub awaits_replies: bool,
    /// After healing, the status line is held against a lasting fault. That takes three times as long as the rest of a run.
    pub checks_status: bool,
    /// See [`crate::Options::keeps_defaults`].
    pub keeps_defaults: bool,
    /// The control plane's times are not shortened.
    pub has_production_timeouts: bool,
    /// The nodes are a cache: see `cache`.
    pub is_cache: bool,
    /// The clients use collections.
    pub has_collections: bool,
    /// The clients use large collections.
    pub trees: Option<TreeMode>,
    /// The clients send transactions on several keys.
    pub transactions: Option<TransactionMode>,
    /// A page holds a few elements.
    pub has_small_pages: bool,
    /// The time between two log writes in [`TreeMode::Interval`].
    pub interval_ms: u32,
    /// A node stays down for at least this time. That stands for the wait in `boot`, which only backups rely on.
    pub least_downtime: Instant,
    /// One of [`LAST`].
    pub last_fault: Option<Kind>,
}

impl Shape {
    pub(crate) fn draw(seed: u64, allowed: Kinds) -> Self {
        let mut random = Random::new(seed, Consumer::Shape, 0);
        let mut placement = Random::new(seed, Consumer::Placement, 0);
        let scenario = Scenario::draw(&mut placement, allowed);
        let founders = match (scenario, [1, 3, 4, 5][random.weighted(&[2, 11, 4, 3])]) {
            (Scenario::Local, founders) => founders,
            (Scenario::SlowNode(_), founders) => founders.max(COPIES),
            _ => *placement.pick(&[ZONES, 2 * ZONES]),
        };
        let is_possible = |kind: &Kind| match (founders, kind) {
            _ if !allowed.has(*kind) || LAST.contains(kind) || Scenario::brings(*kind) => false,
            (1, _) => STANDALONE.has(*kind),
            (5.., Kind::Join) => false,
            _ => true,
        };
        let possible: Vec<Kind> = super::KINDS.iter().filter(is_possible).collect();
        let mild: Vec<Kind> = MILD.into_iter().filter(is_possible).collect();
        let is_mild = random.one_in(2) && !mild.is_empty();
        let (mut kinds, faults): (Vec<Kind>, u64) = if is_mild {
            ((0..random.between(1, 2)).map(|_| *random.pick(&mild)).collect(), random.between(1, 5))
        } else {
            let has_moves = random.one_in(3);
            let is_drawn = |kind: &Kind| if Kinds::MOVES.has(*kind) { has_moves } else { random.one_in(2) };
            (possible.iter().copied().filter(is_drawn).collect(), random.between(3, 14))
        };
        if kinds.is_empty() {
            kinds = possible;
        }
        let has_only_last = kinds.is_empty();
        let is_allowed = |kind: &Kind| allowed.has(*kind);
        match scenario {
            Scenario::SlowNode(_) if placement.one_in(2) => kinds.clear(),
            Scenario::Local | Scenario::SlowNode(_) => {}
            Scenario::Stretched => kinds.extend(Some(Kind::ZoneCut).filter(is_allowed)),
            Scenario::Healthy => kinds.clear(),
            Scenario::FailingZone(_) => {
                kinds = [ZONAL, ZONAL].concat().into_iter().chain(CONFINED).filter(is_allowed).collect()
            }
        }
        let machines = founders + usize::from(kinds.contains(&Kind::Join));
        // These scenarios have their own checks after healing.
        let may_go_on = matches!(scenario, Scenario::Local | Scenario::Stretched);
        let is_only_slow = matches!(scenario, Scenario::SlowNode(_)) && kinds.is_empty();
        let copies = if is_only_slow && placement.one_in(4) { 1 } else { COPIES };
        Self {
            scenario,
            copies,
            changes_copies: false,
            distances: if scenario.is_stretched() { draw_distances(&mut placement) } else { [0; ZONES] },
            founders,
            machines,
            partitions: *random.pick(&[4, 8, 16]),
            uses_primary_quorums: machines > COPIES && random.one_in(2) && copies == COPIES,
            kinds,
            faults,
            duration: random.between(if is_mild { SECOND } else { 2 * SECOND }, 3 * SECOND),
            latency: *random.pick(&[50, 200, 1000]),
            think_time: *random.pick(&[100, 1000, 5000]),
            burst_pipelines: *random.pick(&[4, 4, 8]),
            awaits_replies: random.one_in(4),
            client_nodes: *random.pick(&[2, machines]),
            checks_status: founders > 1 && random.one_in(10) && may_go_on,
            keeps_defaults: false,
            has_production_timeouts: false,
            is_cache: false,
            has_collections: false,
            trees: None,
            transactions: None,
            has_small_pages: false,
            interval_ms: 200,
            least_downtime: 0,
            last_fault: LAST
                .into_iter()
                .find(|kind| may_go_on && founders > 1 && allowed.has(*kind) && (has_only_last || random.one_in(16))),
        }
    }

    /// The one-way delay between two nodes that their zones add.
    pub(crate) fn distance(&self, from: usize, to: usize) -> Instant {
        let (from, to) = (zone_of(from), zone_of(to));
        if from == to { 0 } else { self.distances[ZONES - from - to] }
    }

    /// The longest round trip that zones add.
    pub(crate) fn round_trip(&self) -> Instant {
        2 * self.distances.into_iter().fold(0, Instant::max)
    }

    pub(crate) fn is_standalone(&self) -> bool {
        self.machines == 1
    }

    /// Whether a node that is no replica of a key can count towards a client's quorum.
    pub(crate) fn may_use_fallbacks(&self) -> bool {
        self.machines > self.copies && !self.uses_primary_quorums
    }
}

/// Round trips of 20 to 150 ms: all the same, or each its own.
fn draw_distances(random: &mut Random) -> [Instant; ZONES] {
    let distances = [(); ZONES].map(|()| *random.pick(&[20, 40, 80, 150]) * MILLISECOND / 2);
    if random.one_in(2) { [distances[0]; ZONES] } else { distances }
}

/// The production limits with shorter times, so that a run of a few seconds detects failures and completes a rebalance.
pub(super) fn control_limits(shape: &Shape) -> ControlLimits {
    if shape.has_production_timeouts {
        return ControlLimits::default();
    }
    // The production times for gossip to spread are seconds, and so cover any round trip.
    let spread = 2 * shape.round_trip();
    ControlLimits {
        probe_period_us: 400 * MILLISECOND,
        probe_wait_us: 200 * MILLISECOND,
        probe_wait_us_max: SECOND,
        stall_us: 300 * MILLISECOND,
        stall_memory_us: 2 * SECOND,
        gossip_every_us: 50 * MILLISECOND,
        announce_every_us: 2 * SECOND,
        seed_retry_us_min: 50 * MILLISECOND,
        seed_retry_us_max: 500 * MILLISECOND,
        contact_every_us: 500 * MILLISECOND,
        answer_timeout_us: SECOND,
        settle_us: 300 * MILLISECOND + spread,
        compare_every_us: 500 * MILLISECOND,
        compare_every_us_max: 2 * SECOND,
        avoid_us_max: SECOND,
        announce_self_every_us: 50 * MILLISECOND,
        ring_settle_us: 100 * MILLISECOND + spread,
        leave_us: 300 * MILLISECOND + spread,
        removal_wait_us: SECOND,
        ..ControlLimits::default()
    }
}
