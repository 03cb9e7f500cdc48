//! Fault injection: the kinds of faults, and their random schedule and targets.
//!
//! The seed gives every run a profile that enables a random subset of the kinds (swarm testing, Groce et al. 2012).
//! Over many seeds every combination occurs, including those in which a fault does harm only in the absence of another.
//! The profile also sets the frequency and duration of faults.
//!
//! This module only chooses faults. [`crate::world::World`] applies them, skips any that would destroy the last copy of
//! a version, and counts those that had an effect.
//!
//! Invariant: kinds keep their numbers. New ones are appended, or saved seeds would produce different runs.

use crate::clock::{Instant, MILLISECOND, SECOND};
use crate::network::{Cut, Weather};
use crate::node::Troubles;
use crate::seeds::{Consumer, Random};
use crate::versions::UpgradeCounts;

macro_rules! kinds {
    ($($(#[doc = $text:literal])+ $name:ident = $word:literal,)+) => {
        /// A kind of fault.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Kind {
            $($(#[doc = $text])+ $name,)+
        }

        impl Kind {
            /// All of them.
            pub const ALL: &'static [Kind] = &[$(Kind::$name,)+];

            /// Its name.
            #[must_use]
            pub const fn name(self) -> &'static str {
                match self {
                    $(Kind::$name => $word,)+
                }
            }
        }
    };
}

kinds! {
    /// A packet is lost.
    Loss = "packets lost",
    /// A packet is delivered twice.
    Duplicate = "packets duplicated",
    /// A packet is overtaken.
    Reorder = "packets overtaken",
    /// A packet takes a hundred times as long.
    Late = "packets late",
    /// A network partition splits the cluster in two.
    Split = "splits",
    /// A link is cut in one direction.
    OneWay = "one-way cuts",
    /// A link holds everything back for a while.
    Clog = "links clogged",
    /// A node is paused and later resumes.
    Pause = "nodes paused",
    /// A node handles every event slowly.
    Slow = "nodes slowed",
    /// A process is killed.
    Crash = "crashes",
    /// A process is killed at a critical moment.
    AimedCrash = "aimed crashes",
    /// A process shuts down cleanly.
    Stop = "clean stops",
    /// A node starts with another number of cores.
    Recore = "restarts with other cores",
    /// A disk is replaced by an empty one.
    Wipe = "disks replaced",
    /// A disk is slow.
    SlowDisk = "disks slowed",
    /// A log write fails.
    FailedAppend = "failed log writes",
    /// A read fails.
    FailedRead = "failed reads",
    /// A disk is so full that it refuses new values, or all writes.
    FullDisk = "full disks",
    /// A bit of a file flips.
    Rot = "bits flipped",
    /// A new incarnation cannot be stored for a while.
    FailedMeta = "incarnations not stored",
    /// A wall clock jumps.
    Jump = "clock jumps",
    /// A node's clocks run too fast or too slow.
    Drift = "clocks drifting",
    /// A failure detector wrongly reports a live node as down.
    FalseAlarm = "false alarms",
    /// Packets of a process' earlier life arrive after its restart.
    Afterlife = "packets from an earlier life",
    /// A node is paused at a critical moment and later resumes.
    AimedPause = "aimed pauses",
    /// A node joins the cluster.
    Join = "members that join",
    /// A member is decommissioned.
    Leave = "members that leave",
    /// A member gets another weight.
    Weigh = "weights changed",
    /// A member dies and is removed, and comes back with its disk.
    Remove = "dead members removed",
    /// A machine is lost for good: its node is removed and forgotten.
    Forget = "burnt machines forgotten",
    /// A connection breaks. Only whole nodes have connections.
    Reset = "connections broken",
    /// A Paxos proposer is cut off between its prepare and its accept. Only whole nodes meet this.
    AimedCut = "proposers cut off",
    /// A machine is set back to an image from before the clients began. Only whole nodes meet this.
    Rollback = "machines rolled back",
    /// A node is restored from a snapshot that was taken while clients wrote. Only whole nodes meet this.
    Restore = "snapshots restored",
    /// An image of a running member starts on another machine. Only whole nodes meet this.
    Clone = "members cloned",
    /// All nodes are restored from snapshots, one after the other. Only whole nodes meet this.
    ClusterRestore = "clusters restored",
    /// The cluster has three zones with long round trips between them. Only whole nodes meet this and the kinds below.
    Stretch = "clusters stretched",
    /// A zone is cut off from the others.
    ZoneCut = "zones cut off",
    /// All nodes of a zone lose power and their disks.
    ZoneLoss = "zones destroyed",
    /// All links of a node are slow, for seconds.
    LastingDelay = "nodes behind a slow link",
    /// A node stands still for 50 ms of every 100, for seconds.
    Stutter = "nodes that stutter",
    /// A node's disk is slow, for seconds.
    LastingSlowDisk = "nodes with a slow disk",
    /// An operator sets another replication factor.
    Copies = "replication factors set",
}

/// A set of fault kinds, one bit each.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Kinds(pub u64);

impl Kinds {
    /// Every kind that applies to protocol-only runs.
    pub const ALL: Kinds = Kinds((1 << Kind::Reset as u32) - 1);
    /// Membership changes.
    pub const MOVES: Kinds = Kinds(
        1 << Kind::Join as u32
            | 1 << Kind::Leave as u32
            | 1 << Kind::Weigh as u32
            | 1 << Kind::Remove as u32
            | 1 << Kind::Forget as u32,
    );
    /// `ALL` without membership changes.
    pub const STILL: Kinds = Kinds(Self::ALL.0 & !Self::MOVES.0);

    /// The set of the given kinds.
    #[must_use]
    pub const fn of(kinds: &[Kind]) -> Kinds {
        match kinds {
            [] => Kinds(0),
            [first, rest @ ..] => Kinds(1 << *first as u32 | Self::of(rest).0),
        }
    }

    /// Iterates over the kinds in numeric order.
    pub fn iter(self) -> impl Iterator<Item = Kind> {
        Kind::ALL.iter().copied().filter(move |kind| self.has(*kind))
    }

    /// This set without `kind`.
    #[must_use]
    pub const fn without(self, kind: Kind) -> Kinds {
        Kinds(self.0 & !(1 << kind as u32))
    }

    /// This set plus membership changes.
    #[must_use]
    pub const fn with_moves(self) -> Kinds {
        Kinds(self.0 | Self::MOVES.0)
    }

    /// Whether the set includes a membership change.
    #[must_use]
    pub const fn has_moves(self) -> bool {
        self.0 & Self::MOVES.0 != 0
    }

    /// Whether a kind is among them.
    #[must_use]
    pub const fn has(self, kind: Kind) -> bool {
        self.0 >> kind as u32 & 1 == 1
    }

    /// Their names.
    #[must_use]
    pub fn names(self) -> String {
        let names: Vec<&str> = Kind::ALL.iter().filter(|kind| self.has(**kind)).map(|kind| kind.name()).collect();
        names.join(", ")
    }
}

/// Kinds that have an effect whatever else is in a profile.
const EFFECTIVE: [Kind; 10] = [
    Kind::Split,
    Kind::OneWay,
    Kind::Pause,
    Kind::Slow,
    Kind::Crash,
    Kind::Stop,
    Kind::SlowDisk,
    Kind::FullDisk,
    Kind::Jump,
    Kind::Drift,
];

/// Per-packet link faults. They are drawn together, as often as one other kind.
const WEATHER: [Kind; 4] = [Kind::Loss, Kind::Duplicate, Kind::Reorder, Kind::Late];

/// A critical moment at which to kill or pause a process.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Moment {
    /// It has assigned a dot and sent the write to other nodes, but its own store has not confirmed it.
    SentBeforeAppend,
    /// One of its writes became durable: the last acknowledgement may still be on its way.
    Appended,
    /// It has just answered a client.
    Answered,
    /// It has dropped a hint.
    ForgotHint,
    /// It has stored a hint.
    TookHint,
    /// It has sent a request to its disk or to other nodes, and has not assigned a dot yet.
    Asked,
}

/// A fault to apply. Nodes are given by their index in the world; a duration is the fault's length.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Action {
    /// A link's packet fault rates change.
    Weather(usize, usize, Weather),
    /// Links are cut.
    Cut(Vec<(usize, usize)>, Cut, Instant),
    /// A link clogs.
    Clog(usize, usize, Instant),
    /// A node is paused.
    Pause(usize, Instant),
    /// A node takes the given time for every event.
    Slow(usize, Instant, Instant),
    /// A process is killed and later restarts, optionally with another core count.
    Crash(usize, Instant, Option<u16>),
    /// A process is killed at the next such moment.
    AimedCrash(usize, Moment, Instant),
    /// A process is killed, and again at the first such moment after its restart. Each time it is back before the
    /// packets in flight to it arrive. The short life's request ids recur in the next life.
    Relapse(usize, Moment, Instant),
    /// A node is paused at the next such moment.
    AimedPause(usize, Moment, Instant),
    /// A process shuts down cleanly and restarts.
    Stop(usize, Instant, Option<u16>),
    /// A process is killed and its disk replaced.
    Wipe(usize, Instant),
    /// Like `Wipe`, but at the next such moment. The process is back before most nodes notice, so their reads find it
    /// empty.
    AimedWipe(usize, Moment, Instant),
    /// A disk has the given faults.
    Disk(usize, Troubles, Instant),
    /// Bits flip on a disk, which is replaced after a while.
    Rot(usize, Instant),
    /// No incarnation can be stored.
    FailedMeta(usize, Instant),
    /// A wall clock jumps.
    Jump(usize, i64),
    /// Clocks run at another speed.
    Drift(usize, i64),
    /// The first node wrongly considers the second down.
    FalseAlarm(usize, usize, Instant),
    /// A node joins the cluster.
    Join(usize),
    /// A member is decommissioned.
    Leave(usize),
    /// A member gets another weight.
    Weigh(usize, u16),
    /// A process is killed, and its node removed from the cluster; it starts again after a while.
    Remove(usize, Instant),
    /// A machine is lost for good, and its node is removed and forgotten.
    Forget(usize),
}

/// The faults of one run.
#[derive(Debug)]
pub struct Faults {
    kinds: Kinds,
    mean_gap: Instant,
    mean_length: Instant,
    worst: u64,
    /// One fault in this many is a membership change, in addition to those drawn among all kinds.
    moving: Option<u64>,
    nodes: usize,
    random: Random,
}

impl Faults {
    /// Draws a seed's fault profile for `nodes` nodes, from the `allowed` kinds.
    #[must_use]
    pub fn new(seed: u64, nodes: usize, allowed: Kinds) -> Self {
        let mut random = Random::new(seed, Consumer::Faults, 0);
        let few = random.one_in(4);
        let mut kinds = Kinds(random.bits() & allowed.0);
        if few {
            kinds.0 &= random.bits() & random.bits();
        }
        // Ensure at least one kind that has an effect by itself.
        if !EFFECTIVE.iter().any(|kind| kinds.has(*kind)) {
            let effective: Vec<Kind> = EFFECTIVE.iter().copied().filter(|kind| allowed.has(*kind)).collect();
            let kind = if effective.is_empty() { Kind::Crash } else { *random.pick(&effective) };
            kinds.0 |= 1 << kind as u32;
        }
        let mean_gap = *random.pick(&[40, 120, 400]) * MILLISECOND;
        let mean_length = *random.pick(&[50, 300, 1500]) * MILLISECOND;
        let worst = *random.pick(&[10, 50, 250]);
        // Drawn among two dozen kinds, membership changes would rarely overlap.
        let moving = if allowed.has_moves() { *random.pick(&[None, Some(2), Some(5)]) } else { None };
        if moving.is_some() {
            kinds.0 |= allowed.0 & Kinds::MOVES.0;
        }
        Self { kinds, mean_gap, mean_length, worst, moving, nodes, random }
    }

    /// Which kinds this run has.
    #[must_use]
    pub fn kinds(&self) -> Kinds {
        self.kinds
    }

    /// How long until the next fault.
    pub fn gap(&mut self) -> Instant {
        self.random.waiting(self.mean_gap) + 1
    }

    /// How long a fault lasts: now and then much longer than the others.
    pub fn length(&mut self) -> Instant {
        let mean = if self.random.one_in(8) { self.mean_length * 5 } else { self.mean_length };
        self.random.waiting(mean).min(4 * SECOND) + 1
    }

    /// The next fault.
    pub fn draw(&mut self) -> Action {
        let weather = WEATHER.into_iter().find(|kind| self.kinds.has(*kind));
        let others = Kind::ALL.iter().copied().filter(|kind| self.kinds.has(*kind) && !WEATHER.contains(kind));
        let kinds: Vec<Kind> = weather.into_iter().chain(others).collect();
        let is_move = self.moving.is_some_and(|one_in| self.random.one_in(one_in));
        let moves = Kind::ALL.iter().copied().filter(|kind| self.kinds.has(*kind) && Kinds::MOVES.has(*kind));
        let kinds = if is_move { moves.collect() } else { kinds };
        let kind = *self.random.pick(&kinds);
        let node = self.random.index(self.nodes);
        let (length, other) = (self.length(), self.other(node));
        match kind {
            Kind::Loss | Kind::Duplicate | Kind::Reorder | Kind::Late => {
                let weather = self.weather();
                Action::Weather(node, other, weather)
            }
            Kind::Split => self.split(length),
            Kind::OneWay => Action::Cut(vec![(node, other)], self.cut(), length),
            Kind::Clog => Action::Clog(node, other, length),
            Kind::Pause => Action::Pause(node, length),
            Kind::Slow => Action::Slow(node, self.random.between(100, 20_000), length),
            Kind::Crash => Action::Crash(node, length, None),
            Kind::Afterlife => {
                let moment = if self.random.one_in(2) { Moment::Asked } else { Moment::SentBeforeAppend };
                Action::Relapse(node, moment, self.random.between(50, 3_000))
            }
            Kind::AimedCrash => Action::AimedCrash(node, self.moment(), length),
            Kind::AimedPause => {
                let moment = if self.random.one_in(2) { Moment::Asked } else { self.moment() };
                Action::AimedPause(node, moment, length)
            }
            Kind::Stop => Action::Stop(node, length, None),
            Kind::Recore => {
                let cores = Some(*self.random.pick(&[1, 2, 3, 4]));
                if self.random.one_in(2) {
                    Action::Stop(node, length, cores)
                } else {
                    Action::Crash(node, length, cores)
                }
            }
            Kind::Wipe if self.random.one_in(2) => {
                let moment = if self.random.one_in(2) { Moment::Appended } else { Moment::Answered };
                Action::AimedWipe(node, moment, self.random.between(50, 3_000))
            }
            Kind::Wipe => Action::Wipe(node, length),
            Kind::SlowDisk => {
                let slowness = *self.random.pick(&[5, 50, 500, 5_000]);
                Action::Disk(node, Troubles { slowness, ..Troubles::NONE }, length)
            }
            Kind::FailedAppend => Action::Disk(node, Troubles { fails_append: true, ..Troubles::NONE }, length),
            Kind::FailedRead => Action::Disk(node, Troubles { fails_reads: true, ..Troubles::NONE }, length),
            Kind::FullDisk => {
                let read_only = self.random.one_in(3);
                Action::Disk(node, Troubles { no_writes: true, read_only, ..Troubles::NONE }, length)
            }
            Kind::Rot => Action::Rot(node, length),
            Kind::FailedMeta => Action::FailedMeta(node, length),
            Kind::Jump => Action::Jump(node, self.jump()),
            Kind::Drift => Action::Drift(node, self.drift()),
            Kind::FalseAlarm => Action::FalseAlarm(node, other, length),
            Kind::Join => Action::Join(node),
            Kind::Leave => Action::Leave(node),
            Kind::Weigh => Action::Weigh(node, *self.random.pick(&[50, 100, 200, 400])),
            Kind::Remove => Action::Remove(node, length),
            Kind::Forget => Action::Forget(node),
            _ => unreachable!("only whole nodes meet {kind:?}"),
        }
    }

    fn other(&mut self, node: usize) -> usize {
        (node + 1 + self.random.index(self.nodes - 1)) % self.nodes
    }

    fn cut(&mut self) -> Cut {
        if self.random.one_in(2) { Cut::Drops } else { Cut::Holds }
    }

    /// Partitions the network into two non-empty sides.
    fn split(&mut self, length: Instant) -> Action {
        let mut order: Vec<usize> = (0..self.nodes).collect();
        self.random.shuffle(&mut order);
        let (left, right) = order.split_at(1 + self.random.index(self.nodes - 1));
        let both = left.iter().flat_map(|left| right.iter().flat_map(|right| [(*left, *right), (*right, *left)]));
        Action::Cut(both.collect(), self.cut(), length)
    }

    /// Draws a link's packet fault rates, for the kinds that this run has.
    fn weather(&mut self) -> Weather {
        let mut rate = |kind| if self.kinds.has(kind) { self.random.below(self.worst + 1) } else { 0 };
        Weather {
            loss: rate(Kind::Loss),
            duplicate: rate(Kind::Duplicate),
            reorder: rate(Kind::Reorder),
            late: rate(Kind::Late),
        }
    }

    fn moment(&mut self) -> Moment {
        let moments = [
            Moment::SentBeforeAppend,
            Moment::SentBeforeAppend,
            Moment::Appended,
            Moment::Answered,
            Moment::ForgotHint,
            Moment::TookHint,
        ];
        *self.random.pick(&moments)
    }

    fn jump(&mut self) -> i64 {
        let by_ms = *self.random.pick(&[20, 500, 5_000, 60_000, 3_600_000]);
        if self.random.one_in(2) { by_ms } else { -by_ms }
    }

    fn drift(&mut self) -> i64 {
        let ppm = *self.random.pick(&[50, 5_000, 100_000]);
        if self.random.one_in(2) { ppm } else { -ppm }
    }
}

/// How often each kind had an effect, and how many nodes were upgraded.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Injected {
    effects: [u64; Kind::ALL.len()],
    pub(crate) upgrades: UpgradeCounts,
}

impl Default for Injected {
    fn default() -> Self {
        Self { effects: [0; Kind::ALL.len()], upgrades: UpgradeCounts::default() }
    }
}

impl Injected {
    /// Counts effects.
    pub fn add(&mut self, kind: Kind, count: u64) {
        self.effects[kind as usize] += count;
    }

    /// Effects of a kind.
    #[must_use]
    pub fn of(&self, kind: Kind) -> u64 {
        self.effects[kind as usize]
    }

    /// The sum over all kinds.
    #[must_use]
    pub fn total(&self) -> u64 {
        self.effects.iter().sum()
    }

    /// Adds the counts of another run.
    pub fn merge(&mut self, other: &Injected) {
        self.effects.iter_mut().zip(other.effects).for_each(|(count, other)| *count += other);
        self.upgrades.merge(&other.upgrades);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn over_many_seeds_every_pair_of_kinds_is_there_and_absent() {
        let profiles: Vec<Kinds> = (0..400).map(|seed| Faults::new(seed, 5, Kinds::ALL).kinds()).collect();
        for a in Kinds::ALL.iter() {
            for b in Kinds::ALL.iter().filter(|b| *b != a) {
                let found = |wants_b| profiles.iter().any(|kinds| kinds.has(a) && kinds.has(b) == wants_b);
                assert!(found(true) && found(false), "{a:?} with and without {b:?}");
            }
        }
    }

    #[test]
    fn a_run_has_only_its_own_kinds() {
        let only = Kinds(1 << Kind::Split as u32);
        let mut faults = Faults::new(9, 4, only);
        for _ in 0..100 {
            let Action::Cut(links, ..) = faults.draw() else { panic!("only splits were allowed") };
            assert!([6, 8].contains(&links.len()), "two parts of four nodes: {links:?}");
        }
    }
}
