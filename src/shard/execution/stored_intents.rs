//! The intents that this core stores as a replica, for the commands that read the store without a quorum (rule TX27). The
//! store's index has no values, and takes every intent for a key.
//!
//! | command | an intent that creates or deletes its key |
//! |---|---|
//! | KEYS, SCAN | is listed twice, which makes the listing read the key |
//! | DBSIZE, DYN.RANGE, RANDOMKEY, a slot's keys | is awaited if it is recent and came first; then its before-image counts |
//!
//! Intents are noted as they arrive. The scan of pinned keys adds those from before a restart, or from a bootstrap.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use annulus_engine::{Disk, Key};
use annulus_net::resp::writer;
use annulus_object::mutation::{Mutation, mutated};
use annulus_object::value::transaction::{Image, Intent};
use annulus_object::{Database, Dot, ObjectView, value};

use super::Execution;
use super::request::{Parked, ReplyTo, Request};
use super::trees::OwnedKey;
use crate::commands::data::parse_integer;
use crate::commands::table::Command;
use crate::node::view::coverage::PartitionSet;
use crate::shard::core::Core;

/// The most intents in the table. Further ones count as keys.
const INTENTS_MAX: usize = 1 << 17;
/// The most listings that wait. Further ones run at once.
const HELD_MAX: usize = 1024;
const PRUNE_INTERVAL_US: u64 = 250_000;

#[derive(Debug)]
struct StoredIntent {
    key: OwnedKey,
    dot: Dot,
    /// Its place in the order of arrival.
    number: u64,
    stored_us: u64,
    exists_before: bool,
    exists_after: bool,
}

#[derive(Debug, Default)]
pub(super) struct StoredIntents {
    /// By the key's hash. The store may have replaced an intent since the last pruning.
    table: BTreeMap<u128, StoredIntent>,
    /// The number of intents so far.
    pub(super) arrivals: u64,
    /// The listings that wait, each with the arrivals before it.
    held: VecDeque<(u64, Parked)>,
    /// The next listing has waited already.
    is_resuming: bool,
    /// The time of the last tick.
    now_us: u64,
    pruned_us: u64,
}

impl StoredIntents {
    /// Observes an object that this core stores as a replica.
    #[inline]
    pub(super) fn on_store(&mut self, key: &Key<'_>, object: &[u8]) {
        if Intent::is_in(object) {
            self.note(key, object);
        }
    }

    fn note(&mut self, key: &Key<'_>, object: &[u8]) {
        let Some((dot, intent)) = Intent::find(object) else { return };
        if self.table.get(&key.hash).map_or(self.table.len() >= INTENTS_MAX, |known| known.dot >= dot) {
            return;
        }
        let is_visible = |stored: Option<&[u8]>| stored.is_some_and(|stored| !value::is_hidden(stored));
        let has_sibling = ObjectView::checked_before(object).siblings().any(|it| it.dot != dot && is_visible(it.value));
        self.arrivals += 1;
        let stored = StoredIntent {
            key: OwnedKey::of(key),
            dot,
            number: self.arrivals,
            stored_us: self.now_us,
            exists_before: has_sibling || is_visible(intent.image(Image::Before).value),
            exists_after: is_visible(intent.image(Image::After).value),
        };
        self.table.insert(key.hash, stored);
    }

    /// The keys of a database that an intent may create or delete.
    pub(super) fn undecided_keys(&self, database: Database) -> BTreeSet<&[u8]> {
        let undecided = self.table.values().filter(|intent| !(intent.exists_before && intent.exists_after));
        let names = undecided.map(|intent| Database::split(intent.key.borrow().bytes));
        names.filter_map(|(of, key)| (of == database).then_some(key)).collect()
    }

    /// The number of the first intent that listings wait for. They must reply within their sender's timeout.
    fn first_awaited(&self, core: &Core) -> Option<u64> {
        let recent = self.table.values().filter(|intent| core.now_us() < intent.stored_us + core.timeout_us() / 2);
        recent.filter(|intent| intent.exists_before != intent.exists_after).map(|intent| intent.number).min()
    }
}

impl<D: Disk> Execution<D> {
    /// Drops the intents that the store no longer has.
    fn prune_intents(&mut self) {
        let (intents, engine) = (&mut self.observers.intents, self.store.engine());
        intents.pruned_us = intents.now_us;
        intents.table.retain(|_, intent| {
            let siblings = engine.versions(&intent.key.borrow()).siblings;
            intent.exists_before |= siblings.iter().any(|version| version.dot != intent.dot && !version.deletes);
            siblings.iter().any(|version| version.dot == intent.dot)
        });
    }

    /// The keys that still have one of the first `arrivals` intents.
    pub(super) fn keys_with_intents(&mut self, arrivals: u64) -> Vec<OwnedKey> {
        self.prune_intents();
        let intents = self.observers.intents.table.values();
        intents.filter(|intent| intent.number <= arrivals).map(|intent| intent.key.clone()).collect()
    }

    /// The keys of a database that the store has only for an intent, with their partitions.
    pub(super) fn uncommitted_keys(&mut self, database: Database) -> BTreeMap<Vec<u8>, u16> {
        self.prune_intents();
        let intents = self.observers.intents.table.values().filter(|_| !mutated(Mutation::ListingShowsIntent));
        let mut keys = BTreeMap::new();
        for intent in intents.filter(|intent| !intent.exists_before) {
            let (of, key) = Database::split(intent.key.borrow().bytes);
            keys.extend((of == database).then(|| (key.to_vec(), intent.key.borrow().partition)));
        }
        keys
    }

    /// Takes those keys out of this core's reply to DBSIZE.
    pub(in crate::shard) fn discount_intents(&mut self, core: &Core, request: &Request<'_>, reply: &mut Vec<u8>) {
        let keys = self.uncommitted_keys(request.database);
        let Some(count) = parse_integer(reply[1..].trim_ascii_end()).filter(|_| !keys.is_empty()) else { return };
        let listed = PartitionSet::of_part(request.args.get(1).copied(), core.cluster.coverage.as_ref());
        let counted = keys.values().filter(|partition| listed.as_ref().is_none_or(|it| it.contains(**partition)));
        reply.clear();
        writer::integer(reply, count.saturating_sub_unsigned(counted.count() as u64).max(0));
    }

    /// Holds a command on all keys back if it has to wait for intents, and returns whether it did.
    pub(in crate::shard) fn hold_listing(&mut self, core: &Core, request: &Request<'_>, to: ReplyTo) -> bool {
        use Command::{ClusterCountKeysInSlot, ClusterGetKeysInSlot, DbSize, DynRange, RandomKey};
        let asks_one_replica =
            matches!(request.command(), DbSize | DynRange | RandomKey | ClusterCountKeysInSlot | ClusterGetKeysInSlot);
        let has_waited = std::mem::take(&mut self.observers.intents.is_resuming);
        if has_waited || !asks_one_replica || mutated(Mutation::ListingMissesCommit) {
            return false;
        }
        self.prune_intents();
        let intents = &mut self.observers.intents;
        let waits = intents.held.len() < HELD_MAX && intents.first_awaited(core).is_some();
        if waits {
            intents.held.push_back((intents.arrivals, request.park(to)));
        }
        waits
    }

    /// Returns the number of held listings whose wait is over.
    pub(in crate::shard) fn tick_intents(&mut self, core: &Core) -> usize {
        let intents = &mut self.observers.intents;
        intents.now_us = core.now_us();
        if intents.held.is_empty() && intents.now_us < intents.pruned_us + PRUNE_INTERVAL_US {
            return 0;
        }
        self.prune_intents();
        let first = self.observers.intents.first_awaited(core).unwrap_or(u64::MAX);
        self.observers.intents.held.partition_point(|(arrivals, _)| *arrivals < first)
    }

    /// Takes the first of them, which the caller runs at once.
    pub(in crate::shard) fn resume_listing(&mut self) -> Parked {
        self.observers.intents.is_resuming = true;
        self.observers.intents.held.pop_front().expect("it was counted").1
    }
}
