//! The side table holds the fields that do not fit into an index entry: expiry and purge times, context entries,
//! siblings, actors that did not fit the actor table, and a database other than 0.
//!
//! Like the index, it has a hash-ordered table of 24-byte slots ([`packed`]) per partition. [`earliest`] tracks the hash ranges in
//! which a row is due.
//!
//! A row waits first for its expiry, by this node's clock; then, once marked expired, for that time to have passed on all
//! nodes; then for its purge time. A sibling's purge time may come before the row's expiry, and then it waits for both.
//!
//! The table neither reads a clock nor removes due rows, and does not check that the index has an entry for every row.
//!
//! Invariant: every row is found once its deadline is reached.

mod databases;
mod earliest;
mod packed;
mod pinned;

use std::collections::BTreeSet;
use std::ops::Bound;

use crate::AnchorId;
use crate::base::slab::Slab;
use crate::index::{IndexHash, Slot, Table};
use annulus_object::retention::{self, PINNED_MS};
use annulus_object::value::tree::Anchor;
use annulus_object::{Actor, Clock, Database, Version};
use smallvec::SmallVec;

pub use self::databases::DatabaseKeys;
use self::databases::Databases;
use self::earliest::Earliest;
use self::packed::{EXPIRED, HAS_PURGE_TIME, Packed};
use self::pinned::Pinned;
use crate::partitions::Partitions;

#[cfg(test)]
mod tests;

/// The latest time that the table can hold, in the year 10889; later times are clamped to it.
pub(crate) const EXPIRY_MS_MAX: u64 = (1 << 48) - 1;

/// Rows examined in one call per due row requested.
const LOOKS_PER_DUE: usize = 16;

/// The row of one key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Extra<'a> {
    /// When the value expires, in Unix milliseconds; 0 is never. With siblings, when the last of them does.
    pub expires_at_ms: u64,
    /// The value has been marked as expired.
    pub has_expired: bool,
    /// The purge time of a single version, see [`annulus_object::Sibling::ends_at_ms`]; 0 is never. Siblings have their
    /// own.
    pub ends_at_ms: u64,
    /// Actor and context floor, where the actor table had no slot for them.
    pub actor: Option<(Actor, Clock)>,
    /// Entries of the version's context.
    pub context: &'a [(Actor, Clock)],
    /// All siblings, ascending by dot, unless there is exactly one version.
    pub siblings: &'a [Version],
    /// The database of the key. [`Database::ZERO`] also for a sole tombstone, which counts in no database.
    pub database: Database,
    /// The only version expires, and is a hash with field expiries. The key's own expiry is then in the value.
    pub has_field_expiries: bool,
}

impl Extra<'_> {
    /// Whether there is nothing to store.
    #[must_use]
    pub(crate) fn is_empty(&self) -> bool {
        *self == Extra::default()
    }
}

struct Details {
    /// The purge time of a single version, if later than its expiry.
    ends_at_ms: u64,
    actor: Option<(Actor, Clock)>,
    /// The two other replicas need no allocation.
    context: SmallVec<[(Actor, Clock); 2]>,
    siblings: Box<[Version]>,
}

impl Details {
    fn heap_bytes(&self) -> usize {
        usize::from(self.context.spilled()) * size_of_val(&*self.context) + size_of_val(&*self.siblings)
    }

    fn has_only_context(&self) -> bool {
        self.ends_at_ms == 0 && self.actor.is_none() && self.siblings.is_empty()
    }
}

/// The deadline that a row waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Awaited {
    /// Its expiry, by this node's clock.
    Expiry(u64),
    /// A time that must have passed on all nodes: a processed expiry, or a purge time.
    Passed(u64),
}

impl Awaited {
    fn instant(self) -> u64 {
        let (Self::Expiry(instant) | Self::Passed(instant)) = self;
        instant
    }

    /// The index into [`SideTable::earliest`].
    fn place(self) -> usize {
        usize::from(matches!(self, Self::Passed(_)))
    }
}

/// The expiry that a row waits for.
fn awaited_expiry(row: Packed) -> Option<u64> {
    row.is_expiring().then(|| row.expires_at_ms())
}

/// The time that must next pass on all nodes for a row.
fn awaited_everywhere(details: &Slab<Details>, row: Packed) -> Option<u64> {
    let details = row.details().map(|number| details.get(number).expect("details live as long as their slot"));
    let siblings = details.map_or(&[][..], |details| &details.siblings);
    let of_single =
        if row.has(HAS_PURGE_TIME) { row.instant() } else { details.map_or(0, |details| details.ends_at_ms) };
    let purge_time = siblings.iter().map(|version| version.ends_at_ms.min(EXPIRY_MS_MAX)).chain([of_single]);
    let first_purge_time = purge_time.filter(|purge_time| *purge_time > 0).min();
    let expires = Some(row.expires_at_ms()).filter(|expires| *expires > 0);
    match expires {
        Some(expires) if !row.has(EXPIRED) => first_purge_time.filter(|purge_time| *purge_time < expires),
        // After that the value's bytes are no longer needed.
        Some(expires) if siblings.is_empty() && !retention::outlives_expiry(of_single) => Some(expires),
        _ => first_purge_time,
    }
}

/// One core's side table over its partitions. All methods panic for one that it does not have.
pub(crate) struct SideTable {
    partitions: Partitions,
    tables: Vec<Table<Packed>>,
    details: Slab<Details>,
    /// Earliest deadlines per partition: first for [`Awaited::Expiry`], then for [`Awaited::Passed`].
    earliest: [Vec<Earliest>; 2],
    /// The minimum of each kind, so that a tick with nothing due examines no partition.
    least: [u64; 2],
    earliest_bytes: usize,
    /// Per partition: rows with context entries.
    with_context: Vec<u32>,
    len: usize,
    expiring: usize,
    /// Keys by database.
    databases: Databases,
    /// Rows with a database other than 0, including hints and expired values.
    in_databases: usize,
    /// Those of them with [`Database::HIDDEN`].
    hidden: usize,
    /// Those of them that have the expiry of an anchor.
    anchors: BTreeSet<AnchorId>,
    pinned: Pinned,
    slot_bytes: usize,
    heap_bytes: usize,
}

impl SideTable {
    /// An empty table over `partitions`.
    #[must_use]
    pub(crate) fn new(partitions: &Partitions) -> SideTable {
        SideTable {
            partitions: partitions.clone(),
            tables: partitions.all().map(Table::new).collect(),
            details: Slab::new(),
            earliest: std::array::from_fn(|_| partitions.all().map(|_| Earliest::default()).collect()),
            least: [u64::MAX; 2],
            earliest_bytes: 0,
            with_context: partitions.all().map(|_| 0).collect(),
            len: 0,
            expiring: 0,
            databases: Databases::new(partitions.all().count()),
            in_databases: 0,
            hidden: 0,
            anchors: BTreeSet::new(),
            pinned: Pinned::new(partitions.all().count()),
            slot_bytes: 0,
            heap_bytes: 0,
        }
    }

    /// Adds a hint partition.
    pub(crate) fn add_hints(&mut self) {
        let partition = self.partitions.add_hints().expect("a hint partition number is free");
        self.tables.push(Table::new(partition));
        self.databases.add_partition();
        self.pinned.add_partition();
        self.earliest.iter_mut().for_each(|earliest| earliest.push(Earliest::default()));
        self.with_context.push(0);
    }

    /// Rows of a partition.
    #[must_use]
    pub(crate) fn len_in(&self, partition: u16) -> usize {
        self.table(partition).len()
    }

    /// Whether any row of a partition has context entries.
    #[inline]
    pub(crate) fn has_contexts(&self, partition: u16) -> bool {
        self.with_context[self.partitions.slot(partition)] > 0
    }

    /// Whether a partition may have an expired value that is not yet marked as such.
    #[inline]
    pub(crate) fn may_be_due(&self, partition: u16, now_ms: u64) -> bool {
        self.earliest[Awaited::Expiry(now_ms).place()][self.partitions.slot(partition)].least() <= now_ms
    }

    /// The key's row.
    #[must_use]
    #[inline(always)]
    pub(crate) fn get(&self, partition: u16, hash: IndexHash) -> Option<Extra<'_>> {
        let slot = *self.table(partition).get(hash)?;
        let mut extra = Extra {
            expires_at_ms: slot.expires_at_ms(),
            has_expired: slot.has(EXPIRED),
            ends_at_ms: if slot.has(HAS_PURGE_TIME) { slot.instant() } else { 0 },
            database: slot.database(),
            has_field_expiries: slot.has_field_expiries(),
            ..Extra::default()
        };
        if let Some(details) = self.details_of(slot) {
            extra.ends_at_ms = extra.ends_at_ms.max(details.ends_at_ms);
            extra.actor = details.actor;
            extra.context = &details.context;
            extra.siblings = &details.siblings;
        }
        Some(extra)
    }

    /// The context entries in the key's row, which must exist.
    #[inline(always)]
    pub(crate) fn context_of(&self, partition: u16, hash: IndexHash) -> &[(Actor, Clock)] {
        let row = self.table(partition).get(hash).expect("an entry with the flag has a row");
        self.details_of(*row).map_or(&[], |details| &details.context)
    }

    /// Pins or unpins a value of database 0 without an expiry, and replaces as many context entries as it has. The key has a
    /// row if it needs one. No deadline is noted, because the purge time of a pinned value never comes. Returns false and changes nothing if it has any other fields.
    #[inline(always)]
    pub(crate) fn replace_lasting_row(
        &mut self,
        partition: u16,
        hash: IndexHash,
        is_pinned: bool,
        context: impl ExactSizeIterator<Item = (Actor, Clock)>,
    ) -> bool {
        let old = self.table(partition).get(hash).copied();
        let number = old.and_then(Packed::details);
        let was_pinned = old.is_some_and(|old| old.instant() != 0);
        if old.is_some_and(|old| old.0 != Packed::of_lasting_value(hash, was_pinned, number).0) {
            return false;
        }
        match number.map(|number| self.details.get_mut(number).expect("details live as long as their slot")) {
            None if context.len() == 0 => {}
            Some(details) if details.has_only_context() && details.context.len() == context.len() => {
                details.context.iter_mut().zip(context).for_each(|(slot, entry)| *slot = entry);
            }
            _ => return false,
        }
        if is_pinned == was_pinned {
            return true;
        }
        let row = Packed::of_lasting_value(hash, is_pinned, number);
        if is_pinned || number.is_some() {
            self.change_table(partition, |table| table.insert(row));
            self.len += usize::from(old.is_none());
        } else {
            self.change_table(partition, |table| table.remove(hash));
            self.len -= 1;
        }
        if is_pinned {
            self.pinned.insert(self.partitions.slot(partition), hash);
        } else {
            self.pinned.remove(self.partitions.slot(partition), hash);
        }
        true
    }

    /// The [`Extra::expires_at_ms`] of the key's row, which must exist.
    pub(crate) fn expires_at_ms(&self, partition: u16, hash: IndexHash) -> u64 {
        self.table(partition).get(hash).expect("an entry with the flag has a row").expires_at_ms()
    }

    /// Fast path for a row that keeps its form, as that of a refreshed session or of a key that several nodes write: only
    /// its context changes, and its expiry moves on. Returns false and changes nothing otherwise.
    #[inline(always)]
    fn update_in_place(&mut self, partition: u16, hash: IndexHash, extra: &Extra<'_>) -> bool {
        let Extra { expires_at_ms, ends_at_ms, context, .. } = *extra;
        let says_more = extra.has_expired || extra.actor.is_some() || !extra.siblings.is_empty();
        if says_more || ends_at_ms != 0 && ends_at_ms != expires_at_ms {
            return false;
        }
        let Some(row) = self.tables[self.partitions.slot(partition)].get_mut(hash) else { return false };
        // The deadline recorded for the old time is still a lower bound, and no count changes.
        let keeps_deadline = match expires_at_ms {
            0 => row.instant() == 0,
            _ => row.is_expiring() && (row.instant()..=EXPIRY_MS_MAX).contains(&expires_at_ms),
        };
        if !keeps_deadline || row.database() != extra.database || row.has_field_expiries() != extra.has_field_expiries {
            return false;
        }
        let details = row.details().map(|number| self.details.get_mut(number));
        match details.map(|details| details.expect("details live as long as their slot")) {
            None if context.is_empty() => {}
            Some(details) if details.has_only_context() && !context.is_empty() => {
                if details.context.len() == context.len() {
                    details.context.copy_from_slice(context);
                } else {
                    self.heap_bytes -= details.heap_bytes();
                    details.context = SmallVec::from_slice(context);
                    self.heap_bytes += details.heap_bytes();
                }
            }
            _ => return false,
        }
        row.0[1] =
            expires_at_ms << 16 | row.0[1] & 0xFFFF & !HAS_PURGE_TIME | if ends_at_ms > 0 { HAS_PURGE_TIME } else { 0 };
        true
    }

    /// Whether the key's row (which must exist) holds only a future expiry time, and at most an equal purge time.
    pub(crate) fn has_instant_only(&self, partition: u16, hash: IndexHash) -> bool {
        let row = self.table(partition).get(hash).expect("an entry with the flag has a row");
        row.details().is_none() && row.is_expiring()
    }

    /// Prefetches for a lookup of the key's row: first the chunk pointer, then (`is_near`) the slots.
    #[inline(always)]
    pub(crate) fn prefetch(&self, partition: u16, hash: IndexHash, is_near: bool) {
        // Most stores have no rows, and every request comes here.
        if self.len == 0 {
            return;
        }
        let table = self.table(partition);
        if is_near {
            table.prefetch_slots(hash);
        } else {
            table.prefetch_chunk(hash);
        }
    }

    #[inline]
    pub(crate) fn has_details(&self) -> bool {
        self.details.len() > 0
    }

    /// Prefetches a context, after [`SideTable::prefetch`].
    #[inline(always)]
    pub(crate) fn prefetch_details(&self, partition: u16, hash: IndexHash) {
        if self.has_details()
            && let Some(number) = self.table(partition).get(hash).and_then(|row| row.details())
        {
            self.details.prefetch(number);
        }
    }

    #[inline]
    fn details_of(&self, slot: Packed) -> Option<&Details> {
        slot.details().map(|number| self.details.get(number).expect("details live as long as their slot"))
    }

    /// Replaces the key's row by `extra`; an empty one removes the row. Times are clamped to [`EXPIRY_MS_MAX`].
    #[inline(always)]
    pub(crate) fn set(&mut self, partition: u16, hash: IndexHash, extra: Extra<'_>) {
        if !self.update_in_place(partition, hash, &extra) {
            self.replace_row(partition, hash, extra);
        }
    }

    fn replace_row(&mut self, partition: u16, hash: IndexHash, extra: Extra<'_>) {
        if extra.is_empty() {
            self.remove(partition, hash);
            return;
        }
        assert!(!extra.has_expired || extra.expires_at_ms > 0, "expired keys have a TTL");
        let is_purged_later =
            extra.expires_at_ms > 0 && extra.ends_at_ms != extra.expires_at_ms && extra.ends_at_ms > 0;
        let has_lists = !extra.context.is_empty() || !extra.siblings.is_empty();
        let details = (extra.actor.is_some() || has_lists || is_purged_later).then(|| {
            let (context, siblings) = (SmallVec::from_slice(extra.context), extra.siblings.into());
            let ends_at_ms = if is_purged_later { extra.ends_at_ms.min(EXPIRY_MS_MAX) } else { 0 };
            let details = Details { ends_at_ms, actor: extra.actor, context, siblings };
            self.heap_bytes += details.heap_bytes();
            self.with_context[self.partitions.slot(partition)] += u32::from(!details.context.is_empty());
            self.details.insert(details)
        });
        if extra.ends_at_ms == PINNED_MS || extra.siblings.iter().any(|version| version.ends_at_ms == PINNED_MS) {
            self.pinned.insert(self.partitions.slot(partition), hash);
        } else if self.table(partition).get(hash).is_some() {
            self.pinned.remove(self.partitions.slot(partition), hash);
        }
        let slot = Packed::new(hash, &extra, details);
        let old = self.change_table(partition, |table| table.insert(slot));
        self.len += usize::from(old.is_none());
        self.expiring += usize::from(slot.is_expiring());
        self.expiring -= usize::from(old.is_some_and(Packed::is_expiring));
        self.recount(partition, old, Some(slot));
        self.drop_details(partition, old);
        self.note_awaited(partition, slot);
        self.assert_counts();
    }

    /// Marks a key as expired, and returns its expiry time. That time must be unprocessed (asserted).
    pub(crate) fn note_expired(&mut self, partition: u16, hash: IndexHash) -> u64 {
        let before = *self.table(partition).get(hash).expect("expiring keys have rows");
        assert!(before.is_expiring(), "a value expires once");
        self.expiring -= 1;
        self.flip_expired(partition, before);
        before.expires_at_ms()
    }

    /// Removes the mark of an expired key (asserted), which then waits for its expiry again.
    pub(crate) fn note_unexpired(&mut self, partition: u16, hash: IndexHash) {
        let before = *self.table(partition).get(hash).expect("expired keys have rows");
        assert!(before.has(EXPIRED), "the key is marked as expired");
        self.expiring += 1;
        self.flip_expired(partition, before);
    }

    fn flip_expired(&mut self, partition: u16, before: Packed) {
        let mut now = before;
        now.0[1] ^= EXPIRED;
        self.change_table(partition, |table| *table.get_mut(before.hash()).expect("it was just seen") = now);
        self.recount(partition, Some(before), Some(now));
        self.note_awaited(partition, now);
        self.assert_counts();
    }

    /// The keys of a partition that are marked as expired, although their expiry is after `now_ms`.
    pub(crate) fn expired_after(&self, partition: u16, now_ms: u64) -> Vec<IndexHash> {
        let rows = self.table(partition).iter_from(0);
        rows.filter(|row| row.has(EXPIRED) && row.expires_at_ms() > now_ms).map(|row| row.hash()).collect()
    }

    /// Removes the key's row; returns whether there was one.
    pub(crate) fn remove(&mut self, partition: u16, hash: IndexHash) -> bool {
        let Some(old) = self.change_table(partition, |table| table.remove(hash)) else {
            return false;
        };
        self.len -= 1;
        self.pinned.remove(self.partitions.slot(partition), hash);
        self.expiring -= usize::from(old.is_expiring());
        self.recount(partition, Some(old), None);
        self.drop_details(partition, Some(old));
        self.assert_counts();
        true
    }

    /// Whether the key has a pinned version.
    #[inline]
    pub(crate) fn is_pinned(&self, partition: u16, hash: IndexHash) -> bool {
        self.pinned.contains(self.partitions.slot(partition), hash)
    }

    /// The first such key of a partition behind `after`.
    pub(crate) fn next_pinned(&self, partition: u16, after: Option<IndexHash>) -> Option<IndexHash> {
        self.pinned.next(self.partitions.slot(partition), after)
    }

    pub(crate) fn pinned_count(&self) -> usize {
        self.pinned.len()
    }

    /// Updates the database counts when a row is replaced. The details of both rows must still exist.
    #[inline]
    fn recount(&mut self, partition: u16, before: Option<Packed>, now: Option<Packed>) {
        let names_any = |row: Option<Packed>| row.is_some_and(|row| row.database() != Database::ZERO);
        if !names_any(before) && !names_any(now) {
            return;
        }
        self.in_databases = self.in_databases + usize::from(names_any(now)) - usize::from(names_any(before));
        let hides = |row: Option<Packed>| usize::from(row.is_some_and(|row| row.database() == Database::HIDDEN));
        self.hidden = self.hidden + hides(now) - hides(before);
        let anchor = |row: Option<Packed>| {
            let row = row.filter(|row| row.instant() == Anchor::EXPIRES_AT_MS && row.database() == Database::HIDDEN)?;
            Some(AnchorId { partition, hash: row.hash() })
        };
        anchor(before).map(|old| self.anchors.remove(&old));
        self.anchors.extend(anchor(now));
        let partition = self.partitions.slot(partition);
        if let Some(row) = before.filter(|row| row.database() != Database::ZERO) {
            self.databases.remove_row(partition, row.database());
        }
        if let Some(row) = now.filter(|row| row.database() != Database::ZERO) {
            self.databases.add_row(partition, row.database());
        }
        if let Some(row) = before.filter(|row| self.is_counted(*row)) {
            self.databases.lost(partition, row.database(), row.is_expiring());
        }
        if let Some(row) = now.filter(|row| self.is_counted(*row)) {
            self.databases.gained(partition, row.database(), row.is_expiring());
        }
    }

    /// Whether a row's key counts for its database.
    fn is_counted(&self, row: Packed) -> bool {
        let siblings = self.details_of(row).map_or(&[][..], |details| &details.siblings);
        let has_value = siblings.is_empty() || siblings.iter().any(|version| !version.deletes);
        row.database() != Database::ZERO && !row.has(EXPIRED) && has_value
    }

    /// Whether any key, even an expired one or a hint, is in a database other than 0.
    #[inline]
    pub(crate) fn has_databases(&self) -> bool {
        self.in_databases > self.hidden
    }

    pub(crate) fn anchors_after(&self, after: Option<AnchorId>) -> impl Iterator<Item = AnchorId> {
        self.anchors.range((after.map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded)).copied()
    }

    pub(crate) fn anchors_from(&self, first: AnchorId) -> impl Iterator<Item = AnchorId> {
        self.anchors.range(first..).copied()
    }

    pub(crate) fn anchor_count(&self) -> usize {
        self.anchors.len()
    }

    /// Whether any record is an empty collection, a page or an anchor.
    #[inline]
    pub(crate) fn has_hidden(&self) -> bool {
        self.hidden > 0
    }

    /// A partition's key counts for databases other than 0, by number; `None` if it never had such keys.
    #[inline]
    pub(crate) fn databases_in(&self, partition: u16) -> Option<&[DatabaseKeys; Database::COUNT + 1]> {
        self.databases.of(self.partitions.slot(partition))
    }

    /// Whether a partition has a row of a database other than 0, even that of an expired key.
    pub(crate) fn has_rows_of(&self, partition: u16, database: Database) -> bool {
        self.databases.has_rows(self.partitions.slot(partition), database)
    }

    fn assert_counts(&self) {
        assert!(self.expiring <= self.len && self.details.len() <= self.len, "expiries and details never exceed rows");
    }

    /// Appends to `due` up to about `max` keys whose expiry is at or before `now_ms` and not yet marked. A key that the
    /// caller leaves unchanged is found again.
    pub(crate) fn due(&mut self, now_ms: u64, max: usize, due: &mut Vec<(u16, IndexHash)>) {
        self.find_due(Awaited::Expiry(now_ms), max, due);
    }

    /// Likewise for keys whose processed expiry or purge time is at or before `passed_ms`, a time that has passed on
    /// all nodes.
    pub(crate) fn passed(&mut self, passed_ms: u64, max: usize, due: &mut Vec<(u16, IndexHash)>) {
        self.find_due(Awaited::Passed(passed_ms), max, due);
    }

    /// False where neither [`SideTable::due`] nor [`SideTable::passed`] would find a key.
    pub(crate) fn may_have_due(&self, now_ms: u64, passed_ms: u64) -> bool {
        [Awaited::Expiry(now_ms), Awaited::Passed(passed_ms)]
            .iter()
            .any(|until| self.least[until.place()] <= until.instant())
    }

    fn find_due(&mut self, until: Awaited, max: usize, due: &mut Vec<(u16, IndexHash)>) {
        let (until_ms, end) = (until.instant(), due.len().saturating_add(max));
        if self.least[until.place()] > until_ms {
            return;
        }
        // After ranges were split, one pass examines many rows and finds few, so bound the work.
        let mut looks = max.saturating_mul(LOOKS_PER_DUE);
        let Self { partitions, tables, details, earliest, .. } = self;
        for ((partition, table), earliest) in partitions.all().zip(tables).zip(&mut earliest[until.place()]) {
            let mut from = 0;
            while let Some(stretch) = earliest.find(from, until_ms) {
                if due.len() >= end || looks == 0 {
                    return;
                }
                let rows = table.iter_from(earliest.start(stretch));
                let mut next = u64::MAX;
                for row in rows.take_while(|row| earliest.stretch(row.high()) == stretch) {
                    looks = looks.saturating_sub(1);
                    let awaited = match until {
                        Awaited::Expiry(_) => awaited_expiry(*row),
                        Awaited::Passed(_) => awaited_everywhere(details, *row),
                    };
                    let Some(instant) = awaited else { continue };
                    next = next.min(instant);
                    if instant <= until_ms {
                        due.push((partition, row.hash()));
                    }
                }
                earliest.set(stretch, next);
                from = stretch + 1;
            }
            if from > 0 {
                earliest.settle();
            }
        }
        self.least[until.place()] = earliest[until.place()].iter().map(Earliest::least).min().unwrap_or(u64::MAX);
    }

    /// Removes everything.
    pub(crate) fn clear(&mut self) {
        self.tables.iter_mut().for_each(Table::clear);
        self.details.clear();
        self.earliest.iter_mut().flatten().for_each(|earliest| *earliest = Earliest::default());
        self.earliest_bytes = 0;
        self.with_context.fill(0);
        self.databases.clear();
        self.hidden = 0;
        self.anchors.clear();
        self.pinned.clear();
        (self.len, self.expiring, self.in_databases, self.slot_bytes, self.heap_bytes) = (0, 0, 0, 0, 0);
    }

    /// The keys of a partition whose context has an actor without a sibling in the row. A single version's own actor is
    /// not considered.
    pub(crate) fn with_replaced(&self, partition: u16) -> impl Iterator<Item = IndexHash> {
        // Skip the scan if no row has a context, which is the common case.
        let has_any = self.with_context[self.partitions.slot(partition)] > 0;
        let rows = has_any.then(|| self.table(partition).iter_from(0)).into_iter().flatten();
        let is_long = |details: &Details| {
            let is_here = |actor: Actor| details.siblings.iter().any(|version| version.dot.actor == actor);
            details.context.iter().any(|(actor, _)| !is_here(*actor))
        };
        rows.filter(move |row| self.details_of(**row).is_some_and(is_long)).map(|row| row.hash())
    }

    /// Rows with context entries.
    #[must_use]
    pub(crate) fn with_context(&self) -> u64 {
        self.with_context.iter().map(|rows| u64::from(*rows)).sum()
    }

    /// Keys whose expiry is still to come.
    #[must_use]
    pub(crate) fn expiring(&self) -> usize {
        self.expiring
    }

    /// Bytes of memory in use.
    #[must_use]
    #[inline]
    pub(crate) fn bytes(&self) -> usize {
        let tables = self.tables.capacity() * size_of::<Table<Packed>>() + self.pinned.bytes();
        tables + self.slot_bytes + self.details.bytes() + self.heap_bytes + self.earliest_bytes + self.databases.bytes()
    }

    /// Registers a row's next deadlines, so that the row is found when due.
    #[inline]
    fn note_awaited(&mut self, partition: u16, row: Packed) {
        if let Some(instant) = awaited_expiry(row) {
            self.note_deadline(partition, row, Awaited::Expiry(instant));
        }
        if let Some(instant) = awaited_everywhere(&self.details, row) {
            self.note_deadline(partition, row, Awaited::Passed(instant));
        }
    }

    #[inline]
    fn note_deadline(&mut self, partition: u16, row: Packed, awaited: Awaited) {
        let number = self.partitions.slot(partition);
        let rows = self.tables[number].len();
        self.least[awaited.place()] = self.least[awaited.place()].min(awaited.instant());
        self.earliest_bytes += self.earliest[awaited.place()][number].note(row.high(), awaited.instant(), rows);
    }

    fn drop_details(&mut self, partition: u16, slot: Option<Packed>) {
        if let Some(number) = slot.and_then(Packed::details) {
            let details = self.details.remove(number).expect("details live as long as their slot");
            self.heap_bytes -= details.heap_bytes();
            self.with_context[self.partitions.slot(partition)] -= u32::from(!details.context.is_empty());
        }
    }

    #[inline(always)]
    fn change_table<R>(&mut self, partition: u16, change: impl FnOnce(&mut Table<Packed>) -> R) -> R {
        let table = self.tables.get_mut(self.partitions.slot(partition)).expect("the partition is this core's");
        let bytes = table.bytes();
        let result = change(table);
        self.slot_bytes = self.slot_bytes + table.bytes() - bytes;
        result
    }

    #[inline]
    fn table(&self, partition: u16) -> &Table<Packed> {
        self.tables.get(self.partitions.slot(partition)).expect("the partition is this core's")
    }
}
