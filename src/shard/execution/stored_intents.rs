//! The intents that this core stores as a replica, for the commands that read the store without a quorum (rule TX27). The
//! store's index has no values, and takes every intent for a key.
//!
//! | command | an intent that creates or deletes its key |
//! |---|---|
//! | KEYS, SCAN | is listed twice, which makes the listing read the key |
//! | DBSIZE, DYN.RANGE, RANDOMKEY, a slot's keys | counts as the image that its batch has decided; the listing first asks for that |
//!
//! Without the decision such a listing fails. As with GET, it gets the before-image only if it may be stale.
//!
//! Intents are noted as they arrive. The scan of pinned keys adds those from before a restart, or from a bootstrap.

use std::collections::hash_map::Entry;
use std::collections::{BTreeMap, BTreeSet};

use annulus_engine::{Disk, Engine, Key};
use annulus_object::mutation::{Mutation, mutated};
use annulus_object::value::transaction::{BatchId, Image, Intent, IntentOutline};
use annulus_object::{Context, Database, Dot, KeyMap, ObjectView, value};
use smallvec::SmallVec;

use super::owned_key::OwnedKey;
use super::transaction::outcome_cache::OutcomeCache;

/// The most intents in the table. Further ones count as keys.
const INTENTS_MAX: usize = 1 << 17;
const KEPT_CAPACITY: usize = 1024;
const PRUNE_INTERVAL_US: u64 = 250_000;

#[derive(Debug)]
struct StoredIntent {
    key: OwnedKey,
    dot: Dot,
    /// Its place in the order of arrival.
    number: u64,
    batch: BatchId,
    /// An encoded context.
    replaces: SmallVec<[u8; 32]>,
    exists_before: bool,
    exists_after: bool,
}

#[derive(Debug, Default)]
pub(super) struct StoredIntents {
    /// By the key's hash. The store may have replaced an intent since the last pruning.
    table: KeyMap<StoredIntent>,
    /// The number of intents so far.
    arrivals: u64,
    pruned_us: u64,
}

impl StoredIntents {
    /// Observes an object that the scan of pinned keys has read. It is empty if the key has gone.
    pub(super) fn on_scanned(&mut self, key: &Key<'_>, object: &[u8]) {
        if Intent::is_in(object) {
            let view = ObjectView::checked_before(object);
            if let Some((dot, intent)) =
                view.siblings().find_map(|it| Some((it.dot, IntentOutline::decode(it.value?)?)))
            {
                self.on_store(key, view, dot, &intent);
            }
        }
    }

    /// Observes an intent that this core stores as a replica, as the version `dot` of an object.
    pub(super) fn on_store(&mut self, key: &Key<'_>, view: ObjectView<'_>, dot: Dot, intent: &IntentOutline<'_>) {
        let is_full = self.table.len() >= INTENTS_MAX;
        let entry = self.table.entry(key.hash);
        let is_needless = match &entry {
            Entry::Occupied(known) => known.get().dot >= dot,
            Entry::Vacant(_) => is_full,
        };
        if is_needless {
            return;
        }
        let is_visible = |stored: Option<&[u8]>| stored.is_some_and(|stored| !value::is_hidden(stored));
        let has_sibling = view.siblings().len() > 1 && view.siblings().any(|it| it.dot != dot && is_visible(it.value));
        let [before, after] = intent.values();
        self.arrivals += 1;
        let stored = StoredIntent {
            key: OwnedKey::of(key),
            dot,
            number: self.arrivals,
            batch: intent.batch(),
            replaces: SmallVec::from_slice(intent.replaces()),
            exists_before: has_sibling || is_visible(before),
            exists_after: is_visible(after),
        };
        entry.insert_entry(stored);
    }

    /// Drops the intents that the store no longer has.
    fn prune<D: Disk>(&mut self, engine: &Engine<D>) {
        self.table.retain(|_, intent| {
            let siblings = engine.versions(&intent.key.borrow()).siblings;
            for other in siblings.iter().filter(|version| version.dot != intent.dot && !version.deletes) {
                intent.exists_before = true;
                intent.exists_after |= !Context::decode(&intent.replaces).is_ok_and(|it| it.covers(other.dot));
            }
            siblings.iter().any(|version| version.dot == intent.dot)
        });
        self.table.shrink_to(KEPT_CAPACITY.max(4 * self.table.len()));
    }

    pub(super) fn tick<D: Disk>(&mut self, now_us: u64, engine: &Engine<D>) {
        if now_us >= self.pruned_us + PRUNE_INTERVAL_US {
            self.pruned_us = now_us;
            self.prune(engine);
        }
    }

    /// The keys that an intent creates or deletes, each with the intent's batch.
    pub(super) fn changing_keys<D: Disk>(
        &mut self,
        engine: &Engine<D>,
    ) -> impl Iterator<Item = (Key<'_>, BatchId)> + use<'_, D> {
        self.prune(engine);
        let changing = self.table.values().filter(|intent| intent.exists_before != intent.exists_after);
        changing.map(|intent| (intent.key.borrow(), intent.batch))
    }

    /// The keys of a database whose intents stand for no value, with their partitions.
    pub(super) fn absent_keys<D: Disk>(
        &mut self,
        engine: &Engine<D>,
        outcomes: &OutcomeCache,
        database: Database,
    ) -> BTreeMap<Vec<u8>, u16> {
        self.prune(engine);
        let mut keys = BTreeMap::new();
        for intent in self.table.values() {
            let exists = match outcomes.decided_image(intent.batch) {
                Some(Image::After) => intent.exists_after,
                _ => intent.exists_before,
            };
            // A later plain write stays, whatever the intent stands for.
            let newest_value = || {
                let versions = engine.versions(&intent.key.borrow());
                versions.siblings.iter().rfind(|version| !version.deletes).map(|version| version.dot)
            };
            let (of, key) = Database::split(&intent.key.name);
            if of == database && !exists && newest_value() == Some(intent.dot) && !mutated(Mutation::ListingShowsIntent)
            {
                keys.insert(key.to_vec(), intent.key.partition);
            }
        }
        keys
    }

    pub(super) fn arrivals(&self) -> u64 {
        self.arrivals
    }

    /// The keys that still have one of the first `arrivals` intents.
    pub(super) fn keys<D: Disk>(&mut self, engine: &Engine<D>, arrivals: u64) -> Vec<OwnedKey> {
        self.prune(engine);
        self.table.values().filter(|intent| intent.number <= arrivals).map(|intent| intent.key.clone()).collect()
    }

    /// The keys of a database that an intent may create or delete.
    pub(super) fn undecided_keys(&self, database: Database) -> BTreeSet<&[u8]> {
        let undecided = self.table.values().filter(|intent| !(intent.exists_before && intent.exists_after));
        let names = undecided.map(|intent| Database::split(intent.key.borrow().bytes));
        names.filter_map(|(of, key)| (of == database).then_some(key)).collect()
    }
}
