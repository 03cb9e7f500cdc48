//! The cluster, the load and the kinds of faults that a seed chooses.

use annulus_cluster::base::limits::ControlLimits;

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

/// The fixed choices of one run.
#[derive(Debug, Clone)]
pub(super) struct Shape {
    /// The nodes that found the cluster. A single one is standalone and has no control plane.
    pub founders: usize,
    /// The founders, and a spare node where one joins.
    pub machines: usize,
    pub partitions: u32,
    /// Clients send `DYN.CONSISTENCY PR 2 PW 2`, so no fallback counts towards their quorums.
    pub uses_primary_quorums: bool,
    pub kinds: Vec<Kind>,
    pub faults: u64,
    /// The length of the phase with clients and faults.
    pub duration: Instant,
    /// The usual one-way delay between two nodes.
    pub latency: Instant,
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
    /// One of [`LAST`].
    pub last_fault: Option<Kind>,
}

impl Shape {
    pub fn draw(seed: u64, allowed: Kinds) -> Self {
        let mut random = Random::new(seed, Consumer::Shape, 0);
        let founders = [1, 3, 4, 5][random.weighted(&[2, 11, 4, 3])];
        let is_possible = |kind: &Kind| match (founders, kind) {
            _ if !allowed.has(*kind) || LAST.contains(kind) => false,
            (1, _) => STANDALONE.has(*kind),
            (5, Kind::Join) => false,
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
        let machines = founders + usize::from(kinds.contains(&Kind::Join));
        Self {
            founders,
            machines,
            partitions: *random.pick(&[4, 8, 16]),
            uses_primary_quorums: machines > COPIES && random.one_in(2),
            kinds,
            faults,
            duration: random.between(if is_mild { SECOND } else { 2 * SECOND }, 3 * SECOND),
            latency: *random.pick(&[50, 200, 1000]),
            think_time: *random.pick(&[100, 1000, 5000]),
            burst_pipelines: *random.pick(&[4, 4, 8]),
            awaits_replies: random.one_in(4),
            client_nodes: *random.pick(&[2, machines]),
            checks_status: founders > 1 && random.one_in(10),
            last_fault: LAST
                .into_iter()
                .find(|kind| founders > 1 && allowed.has(*kind) && (has_only_last || random.one_in(16))),
        }
    }

    pub fn is_standalone(&self) -> bool {
        self.founders == 1
    }

    /// Whether a node that is no replica of a key can count towards a client's quorum.
    pub fn may_use_fallbacks(&self) -> bool {
        self.machines > COPIES && !self.uses_primary_quorums
    }
}

/// The production limits with shorter times, so that a run of a few seconds detects failures and completes a rebalance.
pub(super) fn control_limits() -> ControlLimits {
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
        settle_us: 300 * MILLISECOND,
        compare_every_us: 500 * MILLISECOND,
        compare_every_us_max: 2 * SECOND,
        avoid_us_max: SECOND,
        announce_self_every_us: 50 * MILLISECOND,
        ring_settle_us: 100 * MILLISECOND,
        leave_us: 300 * MILLISECOND,
        removal_wait_us: SECOND,
        ..ControlLimits::default()
    }
}
