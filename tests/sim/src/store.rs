//! The plain store: a reference implementation of a node's disk and stores, made of maps.
//!
//! It uses group commit like production: each core has one log write in flight, and later writes wait for the next. A
//! crash loses the waiting writes, and keeps or loses the one in flight as a whole. A failed write may reappear after a
//! restart.
//!
//! Invariant: a key's visible state is the merge of its state on disk and every write in flight (rule S2).

use std::cell::RefCell;
use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;

use annulus_cluster::base::ids::{Home, NodeId, PartitionId, StoreToken};
use annulus_cluster::base::mutation::{Mutation, mutated};
use annulus_cluster::data_plane::event::{Key, Now, StoreFailure};
use annulus_object::{Actor, Clock, Dot, HybridClock, Object};

use crate::clock::Instant;
use crate::node::{CoreStore, Disk, DiskCounts, Done, Opening, Troubles};
use crate::seeds::Random;
use crate::timing::distributions::LogNormal;

#[path = "../../../src/crates/cluster/tests/support/objects.rs"]
mod objects;
#[path = "../../../src/crates/cluster/tests/support/records.rs"]
mod records;
#[path = "../../../src/crates/cluster/tests/support/trees.rs"]
mod trees;

mod batches;
mod lookup;
mod purge;

use batches::Batch;
use objects::{Kept, Objects, Place, Write};
use trees::PlainTrees;

/// An instant counts as passed everywhere this long after a majority of clocks reach it. Engines use the same value.
pub(crate) const PASSED_AFTER_MS: u64 = 1_000;
/// Older hints are refused. Engines use the same value.
pub(crate) const HINT_AGE_MS: u64 = 1_000;
/// The mean duration of a log write on a healthy disk.
const APPEND_US: u64 = 150;
/// How long a read takes.
const READ_US: u64 = 80;

#[derive(Debug)]
struct State {
    objects: Objects,
    /// Failed writes that reached the disk anyway, and dropped hints. A restart may recover them.
    ghosts: Vec<(Place, Kept)>,
    /// After a start clocks are at or above this.
    ceiling: Clock,
    /// The hint watermark reported for each partition.
    lows: BTreeMap<PartitionId, Clock>,
    /// Cores of the process that ran last.
    cores: u16,
    troubles: Troubles,
    counts: DiskCounts,
    random: Random,
    /// The duration of a log write in the timing mode.
    commit_time: Option<LogNormal>,
}

impl State {
    /// Whether a hint is at or below the reported hint watermark.
    fn has_told(&self, (_, home): Place, object: &Object) -> bool {
        let low = self.lows.get(&home.partition()).filter(|_| matches!(home, Home::Hinted { .. }));
        low.is_some_and(|low| object.latest().is_some_and(|latest| latest.dot.clock <= *low))
    }

    fn keep(&mut self, place: Place, kept: Kept) {
        // Dropped while it was in flight.
        if kept.object.is_empty() {
            return;
        }
        let there = self.objects.entry(place).or_default();
        if mutated(Mutation::ReplaceInsteadOfMerge) {
            there.object = Object::default();
        }
        there.key = kept.key;
        take_in(&mut there.object, kept.object);
        if let Home::Owned(_) = place.1 {
            // The engine prunes a context or drops a tombstone on disk only when recovery can replay no older record,
            // failed frames included. This store does both at once, so a failed write must not outlast the record that
            // covers it.
            let is_covered = |ghost: &Kept| there.object.context().includes(ghost.object.context());
            self.ghosts.retain(|(other, ghost)| *other != place || !is_covered(ghost));
        }
        if mutated(Mutation::TombstoneDropped) && is_deleted(&there.object) {
            self.objects.remove(&place);
        }
    }
}

/// Merges, unless no sibling would remain. In that case each side has purged a version that the other still has and
/// will purge itself.
fn take_in(there: &mut Object, object: Object) {
    let before = there.clone();
    there.merge(object);
    if there.siblings().is_empty() {
        *there = before;
    }
}

fn is_deleted(object: &Object) -> bool {
    object.siblings().iter().all(|sibling| sibling.value.is_none())
}

/// A disk that holds objects.
#[derive(Debug)]
pub struct PlainDisk {
    partitions: u16,
    state: Rc<RefCell<State>>,
}

impl PlainDisk {
    pub(crate) fn with_commit_time(self, time: LogNormal) -> Self {
        self.state.borrow_mut().commit_time = Some(time);
        self
    }
}

impl Disk for PlainDisk {
    type Core = PlainStore;
    // Maps have no bytes to corrupt.
    const ROTS: bool = false;

    fn new(partitions: u16, random: Random) -> Self {
        let state = State {
            objects: BTreeMap::new(),
            ghosts: Vec::new(),
            lows: BTreeMap::new(),
            ceiling: Clock::ZERO,
            cores: 0,
            troubles: Troubles::NONE,
            counts: DiskCounts::default(),
            random,
            commit_time: None,
        };
        Self { partitions, state: Rc::new(RefCell::new(state)) }
    }

    fn open(&mut self, opening: Opening) -> Vec<PlainStore> {
        let mut state = self.state.borrow_mut();
        if mutated(Mutation::HintLostAtRestart) {
            state.objects.retain(|place, _| matches!(place.1, Home::Owned(_)));
        }
        for (place, kept) in std::mem::take(&mut state.ghosts) {
            state.counts.ghosts += 1;
            if !state.has_told(place, &kept.object) || mutated(Mutation::ForgottenHintsReturn) {
                state.keep(place, kept);
            }
        }
        if state.cores != opening.cores {
            // One core's hint watermark does not hold for the hints of another.
            state.lows.clear();
            state.cores = opening.cores;
        }
        let highest = state.objects.values().map(|kept| kept.object.context().highest()).max();
        let clock = highest.unwrap_or(Clock::ZERO).max(opening.clock).max(state.ceiling);
        let empty = |core| PlainStore {
            disk: Rc::clone(&self.state),
            core,
            partitions: self.partitions,
            cores: opening.cores,
            actor: Some(opening.actor),
            clock: HybridClock::new(clock),
            visible: BTreeMap::new(),
            // Nodes have trees of different sizes.
            trees: PlainTrees::new(
                [1, 6, 8][usize::from(opening.actor.node() % 3 == 1) + usize::from(opening.cores > 1)],
            ),
            epoch: None,
            hints: BTreeMap::new(),
            waiting: Vec::new(),
            writing: Vec::new(),
            written_at: 0,
            loads: VecDeque::new(),
            batches: Vec::new(),
            done: VecDeque::new(),
            passed_ms: 0,
            next_end_ms: u64::MAX,
            now_ms: opening.now.unix_ms,
            horizons: BTreeMap::new(),
        };
        let mut cores: Vec<PlainStore> = (0..opening.cores).map(empty).collect();
        for (place, kept) in &state.objects {
            let core = core_of(place.1.partition(), self.partitions, opening.cores);
            cores[usize::from(core)].show(*place, kept.clone());
        }
        cores
    }

    fn crash(&mut self, cores: Vec<PlainStore>) {
        let mut state = self.state.borrow_mut();
        for core in cores {
            state.counts.lost_in_crash += core.waiting.len() as u64;
            // A frame is atomic: it survives whole or not at all.
            let survives = state.random.one_in(2);
            let counts = &mut state.counts;
            *(if survives { &mut counts.kept_in_crash } else { &mut counts.lost_in_crash }) +=
                core.writing.len() as u64;
            if survives {
                core.writing.into_iter().for_each(|write| state.keep(write.place, write.kept));
            }
            core.batches.into_iter().for_each(|batch| batch.tear(&mut state));
        }
    }

    fn wipe(&mut self) {
        let mut state = self.state.borrow_mut();
        state.objects.clear();
        state.ghosts.clear();
        state.ceiling = Clock::ZERO;
    }

    fn set_troubles(&mut self, troubles: Troubles) {
        self.state.borrow_mut().troubles = troubles;
    }

    fn rot(&mut self) -> u64 {
        0
    }

    fn counts(&self) -> DiskCounts {
        self.state.borrow().counts
    }
}

/// The core that serves a partition. Each core has a contiguous range.
#[must_use]
pub fn core_of(partition: PartitionId, partitions: u16, cores: u16) -> u16 {
    annulus_object::core_among(partition, partitions.into(), cores)
}

#[derive(Debug)]
struct Reading {
    due: Instant,
    token: StoreToken,
    place: Place,
}

/// The store of one core.
#[derive(Debug)]
pub struct PlainStore {
    disk: Rc<RefCell<State>>,
    core: u16,
    partitions: u16,
    cores: u16,
    /// `None` until a new one is durable.
    actor: Option<Actor>,
    clock: HybridClock,
    visible: Objects,
    trees: PlainTrees,
    /// The cutoff epoch that the trees have open.
    epoch: Option<u64>,
    hints: BTreeMap<(NodeId, u128), PartitionId>,
    waiting: Vec<Write>,
    writing: Vec<Write>,
    written_at: Instant,
    loads: VecDeque<Reading>,
    batches: Vec<Batch>,
    done: VecDeque<Done>,
    /// All instants up to this one have passed everywhere.
    passed_ms: u64,
    /// A lower bound on the purge times of visible versions.
    next_end_ms: u64,
    /// The approximate current time.
    now_ms: u64,
    horizons: BTreeMap<PartitionId, Clock>,
}

/// The earliest purge time of an object's siblings.
fn first_end_ms(object: &Object) -> u64 {
    object.siblings().iter().map(|sibling| sibling.ends_at_ms).filter(|ends| *ends > 0).min().unwrap_or(u64::MAX)
}

impl PlainStore {
    /// Purges all siblings whose purge time has passed.
    fn end_passed(&mut self) {
        if self.next_end_ms > self.passed_ms {
            return;
        }
        let ends = |kept: &Kept| first_end_ms(&kept.object) <= self.passed_ms;
        let ended: Vec<Place> = self.visible.iter().filter(|(_, kept)| ends(kept)).map(|(place, _)| *place).collect();
        ended.into_iter().for_each(|place| self.end(place));
        self.next_end_ms = self.visible.values().map(|kept| first_end_ms(&kept.object)).min().unwrap_or(u64::MAX);
    }

    fn end(&mut self, place: Place) {
        let passed_ms = self.passed_ms;
        let kept = self.visible.get_mut(&place).expect("it was just seen");
        let gone = kept.object.siblings().iter().filter(|sibling| sibling.has_ended(passed_ms));
        let gone_ms = gone.map(|sibling| sibling.ends_at_ms).max().expect("something has ended") + PASSED_AFTER_MS;
        kept.object.drop_ended(|sibling| sibling.has_ended(passed_ms));
        if kept.object.siblings().is_empty() {
            self.visible.remove(&place);
            if let Home::Hinted { target, .. } = place.1 {
                self.hints.remove(&(target, place.0));
            }
        }
        if let Home::Owned(partition) = place.1 {
            let left = self.visible.get(&place).map(|kept| &kept.object);
            self.trees.set(partition, place.0, left, Some(gone_ms));
            self.forget_if_settled(place);
        }
        let mut state = self.disk.borrow_mut();
        if let Some(stored) = state.objects.get_mut(&place) {
            stored.object.drop_ended(|sibling| sibling.has_ended(passed_ms));
            if stored.object.siblings().is_empty() {
                state.objects.remove(&place);
            }
        }
    }

    fn show(&mut self, place: Place, kept: Kept) {
        if let Home::Hinted { partition, target } = place.1 {
            self.hints.insert((target, place.0), partition);
        }
        if !mutated(Mutation::StampIgnoresStored) {
            self.clock.observe(kept.object.context().highest());
        }
        let there = self.visible.entry(place).or_default();
        if mutated(Mutation::ReplaceInsteadOfMerge) {
            there.object = Object::default();
        }
        there.key = kept.key;
        take_in(&mut there.object, kept.object);
        self.next_end_ms = self.next_end_ms.min(first_end_ms(&there.object));
        self.follow(place);
        self.forget_if_settled(place);
    }

    /// Updates the Merkle tree with a key's visible state.
    fn follow(&mut self, (hash, home): Place) {
        if let Home::Owned(partition) = home {
            self.trees.set(partition, hash, self.visible.get(&(hash, home)).map(|kept| &kept.object), None);
        }
    }

    fn hide(&mut self, place: Place) {
        self.visible.remove(&place);
        self.follow(place);
        if let Home::Hinted { target, .. } = place.1 {
            self.hints.remove(&(target, place.0));
        }
    }

    /// Rebuilds a key's visible state from the disk and the writes in flight, after a failure.
    fn look_again(&mut self, place: Place) {
        self.hide(place);
        let durable = self.disk.borrow().objects.get(&place).cloned();
        let under_way = self.waiting.iter().chain(&self.writing);
        let open = under_way.filter(|write| write.place == place).map(|write| write.kept.clone());
        let all: Vec<Kept> = durable.into_iter().chain(open).filter(|kept| !kept.object.is_empty()).collect();
        all.into_iter().for_each(|kept| self.show(place, kept));
    }

    fn finish_write(&mut self) {
        let writes = std::mem::take(&mut self.writing);
        let mut state = self.disk.borrow_mut();
        let failed = std::mem::take(&mut state.troubles.fails_append);
        if !failed {
            for write in writes {
                if mutated(Mutation::TombstoneDropped) && is_deleted(&write.kept.object) {
                    self.visible.remove(&write.place);
                }
                state.keep(write.place, write.kept);
                self.done.push_back(Done::Stored { token: write.token, result: Ok(()) });
            }
            return;
        }
        state.counts.failed_appends += 1;
        let haunts = state.random.one_in(2);
        if haunts {
            state.ghosts.extend(writes.iter().map(|write| (write.place, write.kept.clone())));
        }
        drop(state);
        self.actor = None;
        for write in &writes {
            self.look_again(write.place);
            self.done.push_back(Done::Stored { token: write.token, result: Err(StoreFailure::Unknown) });
        }
        self.done.push_back(Done::NeedIncarnation);
    }

    fn finish_load(&mut self, place: Place, token: StoreToken) {
        let mut state = self.disk.borrow_mut();
        if state.troubles.fails_reads && state.random.one_in(4) {
            state.counts.failed_reads += 1;
            self.done.push_back(Done::Loaded { token, home: place.1, key: Vec::new(), object: None, hash: place.0 });
            return;
        }
        let mut object = Vec::new();
        let there = self.visible.get(&place);
        if let Some(kept) = there {
            kept.object.encode(&mut object);
        }
        let key = there.map(|kept| kept.key.clone()).unwrap_or_default();
        self.done.push_back(Done::Loaded { token, home: place.1, key, object: Some(object), hash: place.0 });
    }
}

impl CoreStore for PlainStore {
    fn start_store(&mut self, token: StoreToken, home: Home, key: &Key<'_>, object: &[u8], _now: Now) {
        let is_own = core_of(home.partition(), self.partitions, self.cores) == self.core;
        assert!(is_own || mutated(Mutation::AnyCoreStamps), "a core stores its own partitions");
        let mut state = self.disk.borrow_mut();
        if state.troubles.read_only {
            state.counts.refused += 1;
            drop(state);
            self.done.push_back(Done::Stored { token, result: Err(StoreFailure::Refused) });
            return;
        }
        drop(state);
        let mut object = Object::decode(object).expect("the protocol stores what it has encoded or checked");
        if object.drop_ended(|sibling| sibling.has_ended(self.passed_ms)) && object.siblings().is_empty() {
            self.done.push_back(Done::Stored { token, result: Ok(()) });
            return;
        }
        let kept = Kept { key: key.bytes.to_vec(), object };
        let place = (key.hash, home);
        self.waiting.push(Write { token, place, kept: kept.clone() });
        self.show(place, kept);
    }

    fn start_load(&mut self, token: StoreToken, home: Home, key: &Key<'_>, _now: Now) {
        // The completion is scheduled at the end of the event-loop iteration.
        let place =
            if key.bytes.is_empty() { objects::find(&self.visible, (key.hash, home)) } else { (key.hash, home) };
        self.loads.push_back(Reading { due: Instant::MAX, token, place });
    }

    fn start_batch_read(&mut self, token: StoreToken, partition: PartitionId, from: u64) {
        self.begin_batch(Batch::read(token, partition, from));
    }

    fn start_batch(&mut self, token: StoreToken, partition: PartitionId, records: &[u8]) {
        self.begin_batch(Batch::take(token, partition, records));
    }

    fn forget(&mut self, home: Home, key: &Key<'_>, _dot: Dot) {
        let place = (key.hash, home);
        self.hide(place);
        let state = &mut *self.disk.borrow_mut();
        if let Some(kept) = state.objects.remove(&place).filter(|_| state.lows.contains_key(&home.partition())) {
            // Dropping a hint is not logged, so a restart may recover it.
            state.ghosts.push((place, kept));
        }
        // A write in flight would bring the hint back.
        for write in self.waiting.iter_mut().chain(&mut self.writing).filter(|write| write.place == place) {
            write.kept.object = Object::default();
        }
    }

    fn drop_partition(&mut self, partition: PartitionId) {
        let home = Home::Owned(partition);
        let gone: Vec<Place> = self.visible.keys().copied().filter(|place| place.1 == home).collect();
        for place in gone {
            self.hide(place);
            self.disk.borrow_mut().objects.remove(&place);
        }
        self.horizons.remove(&partition);
    }

    fn end_turn(&mut self, instant: Instant, _now: Now) {
        let mut state = self.disk.borrow_mut();
        let slowness = state.troubles.slowness;
        for load in self.loads.iter_mut().filter(|load| load.due == Instant::MAX) {
            load.due = instant + state.random.waiting(READ_US) * slowness;
        }
        for batch in self.batches.iter_mut().filter(|batch| batch.due == Instant::MAX) {
            // Even a slow disk must complete the batch within the run's healing time.
            batch.due = instant + (state.random.waiting(batch.mean_us()) * slowness).min(30 * crate::clock::SECOND);
        }
        if self.writing.is_empty() && !self.waiting.is_empty() {
            self.writing = std::mem::take(&mut self.waiting);
            let takes = match state.commit_time {
                Some(time) => time.draw(&mut state.random),
                None => APPEND_US / 3 + state.random.waiting(APPEND_US) * slowness,
            };
            self.written_at = instant + takes;
        }
    }

    fn next_due(&self) -> Option<Instant> {
        let write = (!self.writing.is_empty()).then_some(self.written_at);
        let loads = self.loads.iter().map(|load| load.due);
        loads.chain(write).chain(self.batches.iter().map(|batch| batch.due)).min()
    }

    fn advance(&mut self, instant: Instant, _now: Now) {
        if !self.writing.is_empty() && self.written_at <= instant {
            self.finish_write();
        }
        while let Some(index) = self.loads.iter().position(|load| load.due <= instant) {
            let load = self.loads.remove(index).expect("it was found there");
            self.finish_load(load.place, load.token);
        }
        while let Some(index) = self.batches.iter().position(|batch| batch.due <= instant) {
            let batch = self.batches.remove(index);
            self.finish_batch(&batch);
        }
    }

    fn next_done(&mut self) -> Option<Done> {
        self.done.pop_front()
    }

    fn adopt(&mut self, actor: Actor) {
        self.actor = Some(actor);
    }

    fn stamp_above(&mut self, clock: Clock) -> Clock {
        let newest = self.clock.last();
        self.clock.observe(clock);
        newest
    }

    fn flush_to(&mut self, _: Clock) {
        unreachable!("everything is deleted over the engine only: see `Options::flushes`");
    }

    fn is_idle(&self) -> bool {
        let is_writing = !self.waiting.is_empty() || !self.writing.is_empty();
        !is_writing && self.loads.is_empty() && self.batches.is_empty() && self.done.is_empty()
    }

    fn object(&mut self, home: Home, key: &Key<'_>) -> Option<Object> {
        self.visible.get(&(key.hash, home)).map(|kept| kept.object.clone())
    }

    fn root(&self, partition: u16) -> Option<u128> {
        Some(self.trees.root_at(partition, u64::MAX))
    }
}

#[cfg(test)]
mod tests;
