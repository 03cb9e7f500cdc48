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

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use annulus_cluster::data_plane::effect::Failure;
use annulus_engine::{Disk, Engine, Key};
use annulus_net::resp::writer;
use annulus_object::mutation::{Mutation, mutated};
use annulus_object::value::transaction::{BatchId, Image, Intent};
use annulus_object::{Context, Database, Dot, KeyMap, ObjectView, value};

use super::Execution;
use super::owned_key::OwnedKey;
use super::request::{Parked, ReplyTo, Request};
use crate::commands::consistency::{Consistency, Count};
use crate::commands::data::parse_integer;
use crate::commands::range;
use crate::commands::table::{Command, Route};
use crate::node::view::coverage::PartitionSet;
use crate::shard::core::Core;

/// The most intents in the table. Further ones count as keys.
const INTENTS_MAX: usize = 1 << 17;
/// Bytes of the held listings, from which on further ones are refused.
const HELD_BYTES_MAX: usize = 16 << 20;
const KEPT_CAPACITY: usize = 1024;
const PRUNE_INTERVAL_US: u64 = 250_000;

#[derive(Debug)]
struct StoredIntent {
    key: OwnedKey,
    dot: Dot,
    /// Its place in the order of arrival.
    number: u64,
    batch: BatchId,
    replaces: Context,
    exists_before: bool,
    exists_after: bool,
}

/// A listing that waits for the outcomes of some batches.
#[derive(Debug)]
struct HeldListing {
    command: Parked,
    batches: Box<[BatchId]>,
    deadline_us: u64,
}

impl HeldListing {
    fn bytes(&self) -> usize {
        size_of::<Self>() - size_of::<Parked>() + self.command.bytes() + size_of_val(&*self.batches)
    }
}

#[derive(Debug, Default)]
pub(super) struct StoredIntents {
    /// By the key's hash. The store may have replaced an intent since the last pruning.
    table: KeyMap<StoredIntent>,
    /// The number of intents so far.
    arrivals: u64,
    held: VecDeque<HeldListing>,
    held_bytes: usize,
    /// The batches for which the next listing has waited already, ascending.
    awaited: Option<Box<[BatchId]>>,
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
            batch: intent.batch(),
            replaces: intent.replaces().clone(),
            exists_before: has_sibling || is_visible(intent.image(Image::Before).value),
            exists_after: is_visible(intent.image(Image::After).value),
        };
        self.table.insert(key.hash, stored);
    }

    /// Drops the intents that the store no longer has.
    fn prune<D: Disk>(&mut self, engine: &Engine<D>) {
        self.table.retain(|_, intent| {
            let siblings = engine.versions(&intent.key.borrow()).siblings;
            for other in siblings.iter().filter(|version| version.dot != intent.dot && !version.deletes) {
                intent.exists_before = true;
                intent.exists_after |= !intent.replaces.covers(other.dot);
            }
            siblings.iter().any(|version| version.dot == intent.dot)
        });
        self.table.shrink_to(KEPT_CAPACITY.max(4 * self.table.len()));
        self.held.shrink_to(KEPT_CAPACITY.max(4 * self.held.len()));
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

/// Selects the keys on which a core's part of a listing depends.
fn key_filter(core: &Core, request: &Request<'_>) -> impl Fn(&Key<'_>) -> bool + use<> {
    let (partitions, range) = match request.row.route {
        Route::Slot => (None, None),
        Route::Range => {
            let part = range::parse_part(request.database, request.args).ok();
            part.map(|(options, partitions)| (partitions, options.range)).unzip()
        }
        _ => (PartitionSet::of_part(request.args.get(1).copied(), core.cluster.coverage.as_ref()), None),
    };
    let database = request.database;
    let of_slot = (request.row.route == Route::Slot).then_some(request.partition);
    move |key| {
        let (of, name) = Database::split(key.bytes);
        of == database
            && of_slot.is_none_or(|partition| partition == key.partition)
            && partitions.as_ref().is_none_or(|partitions| partitions.contains(key.partition))
            && range.as_ref().is_none_or(|range| range.contains(name))
    }
}

/// Whether a read of a key needs no majority: by its R, or because the key is served on a node that is cut off.
fn may_be_stale(core: &Core, consistency: Consistency, key: &Key<'_>) -> bool {
    let policy = core.cluster.keyspaces.policy(key.bytes);
    let quorum = core.quorum(consistency, policy);
    let majority = quorum.n - quorum.n / 2;
    quorum.pr < majority
        && (quorum.r < majority || core.cluster.serves_cut_off(policy) && consistency.said(Count::R).is_none())
}

impl<D: Disk> Execution<D> {
    /// The keys of a database whose intents stand for no value, with their partitions.
    pub(super) fn absent_keys(&mut self, database: Database) -> BTreeMap<Vec<u8>, u16> {
        self.observers.intents.prune(self.store.engine());
        let is_absent = |intent: &&StoredIntent| {
            let exists = match self.transactions.decided_image(intent.batch) {
                Some(Image::After) => intent.exists_after,
                _ => intent.exists_before,
            };
            // A later plain write stays, whatever the intent stands for.
            let newest_value = || {
                let versions = self.engine().versions(&intent.key.borrow());
                versions.siblings.iter().rfind(|version| !version.deletes).map(|version| version.dot)
            };
            !exists && newest_value() == Some(intent.dot) && !mutated(Mutation::ListingShowsIntent)
        };
        let mut keys = BTreeMap::new();
        for intent in self.observers.intents.table.values().filter(is_absent) {
            let (of, key) = Database::split(intent.key.borrow().bytes);
            keys.extend((of == database).then(|| (key.to_vec(), intent.key.borrow().partition)));
        }
        keys
    }

    /// Takes those keys out of this core's reply to DBSIZE.
    pub(in crate::shard) fn discount_intents(&mut self, core: &Core, request: &Request<'_>, reply: &mut Vec<u8>) {
        let keys = self.absent_keys(request.database);
        let Some(count) = parse_integer(reply[1..].trim_ascii_end()) else { return };
        if keys.is_empty() {
            return;
        }
        let listed = PartitionSet::of_part(request.args.get(1).copied(), core.cluster.coverage.as_ref());
        let counted = keys.values().filter(|partition| listed.as_ref().is_none_or(|it| it.contains(**partition)));
        reply.clear();
        writer::integer(reply, count.saturating_sub_unsigned(counted.count() as u64).max(0));
    }

    /// Holds a command on all keys back if it has to wait for outcomes, and returns whether it did. Without room, or
    /// without an outcome after the wait, it fails, because its reply could miss a committed transaction.
    pub(in crate::shard) fn hold_listing(
        &mut self,
        core: &Core,
        request: &Request<'_>,
        to: ReplyTo,
    ) -> Result<bool, Failure> {
        use Command::{ClusterCountKeysInSlot, ClusterGetKeysInSlot, DbSize, DynRange, RandomKey};
        let asks_one_replica =
            matches!(request.command(), DbSize | DynRange | RandomKey | ClusterCountKeysInSlot | ClusterGetKeysInSlot);
        if let Some(batches) = self.observers.intents.awaited.take() {
            return if self.lacks_outcome(core, request, &batches) { Err(Failure::ReadTimeout) } else { Ok(false) };
        }
        if !asks_one_replica || mutated(Mutation::ListingMissesCommit) {
            return Ok(false);
        }
        self.observers.intents.prune(self.store.engine());
        let intents = &mut self.observers.intents;
        let changing = intents.table.values().filter(|intent| intent.exists_before != intent.exists_after);
        let mut batches: BTreeSet<_> = changing.map(|intent| intent.batch).collect();
        batches.retain(|batch| self.transactions.inquire(core, *batch));
        if batches.is_empty() {
            return Ok(false);
        }
        if intents.held_bytes >= HELD_BYTES_MAX {
            return Err(Failure::Busy);
        }
        // It must reply within its sender's timeout.
        let deadline_us = core.now_us() + core.timeout_us() * 3 / 4;
        let listing = HeldListing { command: request.park(to), batches: batches.into_iter().collect(), deadline_us };
        intents.held_bytes += listing.bytes();
        intents.held.push_back(listing);
        Ok(true)
    }

    /// Whether a listing needs an outcome of these batches that is still unknown. It then asks for that again.
    fn lacks_outcome(&mut self, core: &Core, request: &Request<'_>, batches: &[BatchId]) -> bool {
        self.observers.intents.prune(self.store.engine());
        let is_listed = key_filter(core, request);
        self.observers.intents.table.values().any(|intent| {
            let key = intent.key.borrow();
            intent.exists_before != intent.exists_after
                && batches.binary_search(&intent.batch).is_ok()
                && is_listed(&key)
                && !may_be_stale(core, request.asker.consistency, &key)
                && self.transactions.inquire(core, intent.batch)
        })
    }

    pub(in crate::shard) fn held_listing_bytes(&self) -> usize {
        self.observers.intents.held_bytes
    }

    /// Returns the number of held listings whose wait is over.
    pub(in crate::shard) fn tick_intents(&mut self, core: &Core) -> usize {
        if core.now_us() >= self.observers.intents.pruned_us + PRUNE_INTERVAL_US {
            self.observers.intents.pruned_us = core.now_us();
            self.observers.intents.prune(self.store.engine());
        }
        let is_over = |listing: &&HeldListing| {
            core.now_us() >= listing.deadline_us
                || !listing.batches.iter().any(|batch| self.transactions.is_inquiring(*batch))
        };
        self.observers.intents.held.iter().take_while(is_over).count()
    }

    /// Takes the first of them, which the caller runs at once.
    pub(in crate::shard) fn resume_listing(&mut self) -> Parked {
        let intents = &mut self.observers.intents;
        let listing = intents.held.pop_front().expect("it was counted");
        intents.held_bytes -= listing.bytes();
        intents.awaited = Some(listing.batches);
        listing.command
    }
}
