//! Background Paxos rounds that fold deferred writes, and collect the metadata of merging collections (rule D11).
//!
//! A replica notes each key for which it stores a deferred write, and folds it as soon as a majority is reachable. It also
//! scans the [pinned](annulus_object::retention) keys of its store. The scan finds metadata that is due, and the folds that
//! have failed or that a restart has forgotten.
//!
//! Invariant: a round ages metadata only by a GC horizon that was known before its read.

use std::collections::BTreeMap;

use annulus_engine::{Disk, Engine, Key, PinnedKey, ScanEntry};
use annulus_object::mutation::{Mutation, mutated};
use annulus_object::value::or_map;
use annulus_object::value::transaction::{CommitRecord, Intent};
use annulus_object::{Clock, encode_object};

use super::readings::Reading;
use super::task::TaskKind;
use super::{Execution, Fetched};
use crate::commands::read_object::{ReadObject, without_removed};
use crate::node::telemetry::metrics::Metric;
use crate::shard::core::Core;

/// The most keys that a core notes. The scan finds the others.
const NOTED_MAX: usize = 1 << 16;
/// The most rounds and disk reads in flight on a core.
const IN_FLIGHT_MAX: usize = 64;
/// The pause between two scans.
const SCAN_PAUSE_US: u64 = 5_000_000;
/// The scan leaves a younger intent to its coordinator, whose next batch on that key a round of another node would abort.
const INTENT_AGE_MS: u64 = 2_000;

#[derive(Debug, Default)]
pub(super) struct Folds {
    /// The keys for which this core has stored a deferred write, by hash, with their partitions and names.
    noted: BTreeMap<u128, (u16, Box<[u8]>)>,
    /// The last key that the scan has visited.
    cursor: Option<PinnedKey>,
    next_scan_us: u64,
    reads: usize,
}

impl Folds {
    /// Whether the scan has examined the pinned keys from before this core's start.
    pub(super) fn has_scanned(&self) -> bool {
        self.next_scan_us > 0 && self.reads == 0
    }

    /// Observes a deferred write that this core stores as a replica.
    pub(super) fn on_deferred_write(&mut self, key: &Key<'_>) {
        if self.noted.len() < NOTED_MAX {
            self.noted.insert(key.hash, (key.partition, key.bytes.into()));
        }
    }
}

/// The value that a background round writes to age its key's metadata, if that is due at a GC horizon. `clock` is the
/// store's, which follows the cluster even if this node's wall clock is slow.
pub(super) fn collected(object: &ReadObject<'_>, horizon: Clock, clock: Clock) -> Option<Vec<u8>> {
    if object.is_folded() || object.has_rivals() {
        return None;
    }
    let stored = object.shown_or_retained()?.value?;
    or_map::collect_garbage(
        stored,
        horizon,
        object.highest().next().max(clock).max(Clock::from_unix_ms(object.now_ms, 0)),
    )
}

/// No deferred write can still reach a standalone node.
fn horizon_for_folds<D: Disk>(core: &Core, engine: &Engine<D>, partition: u16) -> Clock {
    if core.cluster.is_standalone() { Clock::MAX } else { engine.floor(partition) }
}

impl<D: Disk> Execution<D> {
    /// Begins rounds for some of the keys that need one, and whose majority is reachable.
    pub(super) fn tick_folds(&mut self, core: &mut Core) {
        core.counts.set(Metric::PinnedKeys, self.engine().pinned_count() as u64);
        if !core.suspects.is_empty() {
            // The view may count them for a majority.
            return;
        }
        let folds = &mut self.observers.folds;
        let room = IN_FLIGHT_MAX.saturating_sub(self.tasks.purges() + folds.reads);
        let due = folds.noted.extract_if(.., |_, (partition, _)| core.cluster.has_acceptors(*partition));
        let due: Vec<_> = due.take(room).collect();
        for (hash, (partition, name)) in &due {
            self.propose_fold(core, Key { bytes: name, partition: *partition, hash: *hash });
        }
        for _ in due.len()..room {
            let folds = &mut self.observers.folds;
            if core.now_us() < folds.next_scan_us {
                return;
            }
            let next = self.store.engine().next_pinned(folds.cursor);
            match next {
                None => folds.next_scan_us = core.now_us() + SCAN_PAUSE_US,
                // The first scan also looks for the intents from before a restart.
                Some(key) if folds.next_scan_us == 0 || core.cluster.has_acceptors(key.partition()) => {
                    if !self.read_pinned(core, key) {
                        return;
                    }
                }
                Some(_) => {}
            }
            self.observers.folds.cursor = next;
        }
    }

    fn propose_fold(&mut self, core: &Core, key: Key<'_>) {
        self.tasks.propose_task(
            core,
            key,
            TaskKind::Fold(horizon_for_folds(core, self.store.engine(), key.partition)),
            None,
        );
    }

    /// Returns false if the disk takes no further read now. Skipping the key would skip it in every scan.
    fn read_pinned(&mut self, core: &Core, key: PinnedKey) -> bool {
        match self.store.engine_mut().pinned_record(key) {
            None => {}
            Some(ScanEntry::InMemory(record)) => self.examine_pinned(core, &Ok(record)),
            Some(ScanEntry::OnDisk(plan)) if self.readings.start(self.store.engine_mut(), &plan, Reading::Pinned) => {
                self.observers.folds.reads += 1
            }
            Some(ScanEntry::OnDisk(_)) => return mutated(Mutation::PinnedScanSkipsKeys),
        }
        true
    }

    pub(super) fn on_pinned_read(&mut self, core: &Core, record: &Fetched) {
        self.observers.folds.reads -= 1;
        self.examine_pinned(core, record);
    }

    fn examine_pinned(&mut self, core: &Core, record: &Fetched) {
        let Ok(record) = record.as_ref().map(|record| record.view()) else { return };
        let key = Key { bytes: record.key(), partition: record.partition(), hash: record.hash() };
        let mut bytes = vec![];
        encode_object(&record.context(), record.siblings(), &mut bytes);
        self.observers.intents.on_scanned(&key, &bytes);
        if !core.cluster.has_acceptors(key.partition) {
            return;
        }
        if let Some((dot, _)) = Intent::find(&bytes) {
            if dot.clock.unix_ms().abs_diff(core.now.unix_ms) >= INTENT_AGE_MS {
                self.transactions.sweep_intent(&key, bytes.len());
            }
            return;
        }
        let bytes = without_removed(&bytes, self.engine().eviction_horizon(key.partition), core.cluster.view.dead);
        let object = ReadObject::new(&bytes, core.now.unix_ms);
        let is_first = core.cluster.reachable_replicas(key.partition).next() == Some(core.cluster.view.own);
        if let Some(record) = object.shown().and_then(|shown| CommitRecord::decode(shown.value?))
            && is_first
        {
            return self.transactions.sweep_record(core, key.partition, record);
        }
        let is_due = object
            .next_collection()
            .is_some_and(|due| due <= horizon_for_folds(core, self.store.engine(), key.partition));
        let has_garbage = is_due && !object.has_rivals() || object.has_obsolete_pinned();
        if object.deferred().next().is_some() || is_first && has_garbage {
            self.propose_fold(core, key);
        }
    }
}
