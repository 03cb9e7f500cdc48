//! The fields that do not fit into an index entry: instants of expiry and of ends, contexts with entries, siblings, actors beyond
//! the actor table, and the database of a key that is not in database 0.
//!
//! What it is: for each partition a hash-ordered table of 24-byte slots, as the index is, and what tells in which stretches of it
//! something is due ([`earliest`]).
//!
//! ```text
//! w0  hash high 64
//! w1  instant in Unix ms 48 (0 = never) │ database 4 │ bare 1 │ ends 1 │ expired 1 │ filled 1 │ hash low 8
//! w2  number of the details in the slab, plus one (0 = none)
//! ```
//!
//! The instant is that of the expiry; with `purge_time` the version ends then, too. With `bare` there is no expiry, only the end. Any
//! other end is in the details.
//!
//! A row waits for one instant at a time. First it waits for its expiry, by this node's clock. When that was noted, it waits until
//! the same instant has surely passed everywhere; then for its end.
//!
//! It neither reads a clock nor removes rows that are due, and it does not check that the index has an
//! entry for every row.
//!
//! Invariant: what any row waits for is found when its time has come.

mod databases;
mod earliest;

use crate::base::slab::Slab;
use crate::index::{IndexHash, Slot, Table};
use annulus_object::{Actor, Clock, Database, Version};

pub use self::databases::DatabaseKeys;
use self::databases::Databases;
use self::earliest::Earliest;
use crate::partitions::Partitions;

#[cfg(test)]
mod tests;

/// The last instant the table can hold, in the year 10889; later ones are taken for it.
pub const EXPIRY_MS_MAX: u64 = (1 << 48) - 1;

/// So many rows are looked at in one go for each that is wanted.
const LOOKS_PER_DUE: usize = 16;
const FILLED: u64 = 1 << 8;
const EXPIRED: u64 = 1 << 9;
const HAS_PURGE_TIME: u64 = 1 << 10;
const BARE: u64 = 1 << 11;
const DATABASE_SHIFT: u32 = 12;

const _: () = assert!(Database::COUNT <= 1 << (16 - DATABASE_SHIFT), "a row has four bits for the database");

/// The row of one key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Extra<'a> {
    /// When the value expires, in Unix milliseconds; 0 is never.
    pub expires_at_ms: u64,
    /// It was noted that it has.
    pub has_expired: bool,
    /// When a single version ends, see [`annulus_object::Sibling::ends_at_ms`]; 0 is never. Siblings have their own.
    pub ends_at_ms: u64,
    /// Actor and context floor, where the actor table had no slot for them.
    pub actor: Option<(Actor, Clock)>,
    /// Entries of the version's context.
    pub context: &'a [(Actor, Clock)],
    /// Where there is not one version: all siblings, ascending by dot.
    pub siblings: &'a [Version],
    /// The database of the key; [`Database::ZERO`] also where there is only a tombstone, which counts nowhere.
    pub database: Database,
}

impl Extra<'_> {
    /// Whether there is nothing to store.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        *self == Extra::default()
    }
}

struct Details {
    /// Of a single version that ends later than it expires.
    ends_at_ms: u64,
    actor: Option<(Actor, Clock)>,
    context: Box<[(Actor, Clock)]>,
    siblings: Box<[Version]>,
}

impl Details {
    fn heap_bytes(&self) -> usize {
        size_of_val(&*self.context) + size_of_val(&*self.siblings)
    }
}

/// What a row waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Awaited {
    /// Its expiry, by this node's clock.
    Expiry(u64),
    /// An instant that has to have passed everywhere: of its expiry, which was noted, or of an end.
    Passed(u64),
}

impl Awaited {
    fn instant(self) -> u64 {
        let (Self::Expiry(instant) | Self::Passed(instant)) = self;
        instant
    }

    /// Its place in [`SideTable::earliest`].
    fn place(self) -> usize {
        usize::from(matches!(self, Self::Passed(_)))
    }
}

/// What a row waits for.
fn awaited(details: &Slab<Details>, row: Packed) -> Option<Awaited> {
    let details = row.details().map(|number| details.get(number).expect("details live as long as their slot"));
    let siblings = details.map_or(&[][..], |details| &details.siblings);
    let of_single =
        if row.has(HAS_PURGE_TIME) { row.instant() } else { details.map_or(0, |details| details.ends_at_ms) };
    let purge_time = siblings.iter().map(|version| version.ends_at_ms.min(EXPIRY_MS_MAX)).chain([of_single]);
    let first_purge_time = purge_time.filter(|purge_time| *purge_time > 0).min();
    let expires = Some(row.expires_at_ms()).filter(|expires| *expires > 0);
    match expires {
        Some(expires) if !row.has(EXPIRED) && first_purge_time.is_none_or(|end| expires <= end) => {
            Some(Awaited::Expiry(expires))
        }
        // Then its bytes are needed no more.
        Some(expires) if row.has(EXPIRED) && siblings.is_empty() => Some(Awaited::Passed(expires)),
        _ => first_purge_time.map(Awaited::Passed),
    }
}

/// A key's hash, an instant and number of its details.
#[derive(Clone, Copy)]
struct Packed([u64; 3]);

impl Packed {
    fn new(hash: IndexHash, extra: &Extra<'_>, details: Option<u64>) -> Packed {
        let number = details.map_or(0, |number| number + 1);
        let expired = if extra.has_expired { EXPIRED } else { 0 };
        let (instant, flags) = match (extra.expires_at_ms, extra.ends_at_ms) {
            (0, purge_time) if purge_time > 0 => (purge_time, HAS_PURGE_TIME | BARE),
            (expires, purge_time) if expires == purge_time && purge_time > 0 => (expires, HAS_PURGE_TIME | expired),
            (expires, _) => (expires, expired),
        };
        let instant = instant.min(EXPIRY_MS_MAX);
        let database = u64::from(extra.database.number()) << DATABASE_SHIFT;
        Packed([hash.high, instant << 16 | database | flags | FILLED | u64::from(hash.low), number])
    }

    fn has(self, flag: u64) -> bool {
        self.0[1] & flag != 0
    }

    fn instant(self) -> u64 {
        self.0[1] >> 16
    }

    fn expires_at_ms(self) -> u64 {
        if self.has(BARE) { 0 } else { self.instant() }
    }

    /// Whether its expiry is still to be noted.
    fn is_expiring(self) -> bool {
        self.expires_at_ms() > 0 && !self.has(EXPIRED)
    }

    fn details(self) -> Option<u64> {
        self.0[2].checked_sub(1)
    }

    fn database(self) -> Database {
        let number = self.0[1] >> DATABASE_SHIFT & 0xF;
        Database::new(number as u8).expect("four bits number a database")
    }
}

impl Slot for Packed {
    const EMPTY: Packed = Packed([0; 3]);

    #[inline]
    fn is_empty(&self) -> bool {
        self.0[1] & FILLED == 0
    }

    #[inline]
    fn high(&self) -> u64 {
        self.0[0]
    }

    #[inline]
    fn low(&self) -> u8 {
        self.0[1] as u8
    }
}

/// One core's side table over its partitions. All methods panic for one that it does not have.
pub struct SideTable {
    partitions: Partitions,
    tables: Vec<Table<Packed>>,
    details: Slab<Details>,
    /// When something of each partition is due: for rows that wait for [`Awaited::Expiry`], then for those of [`Awaited::Passed`].
    earliest: [Vec<Earliest>; 2],
    /// The least of each: most ticks find nothing due, and look at no partition.
    least: [u64; 2],
    earliest_bytes: usize,
    /// Rows of each partition with entries of a context.
    with_context: Vec<u32>,
    len: usize,
    expiring: usize,
    /// Keys by database.
    databases: Databases,
    /// Rows that name a database, hints included, and those whose value has expired.
    in_databases: usize,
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
            slot_bytes: 0,
            heap_bytes: 0,
        }
    }

    /// Covers one more partition, for hints.
    pub(crate) fn add_hints(&mut self) {
        let partition = self.partitions.add_hints().expect("whoever adds a partition has a number for it");
        self.tables.push(Table::new(partition));
        self.databases.add_partition();
        self.earliest.iter_mut().for_each(|earliest| earliest.push(Earliest::default()));
        self.with_context.push(0);
    }

    /// Rows of a partition.
    #[must_use]
    pub fn len_in(&self, partition: u16) -> usize {
        self.table(partition).len()
    }

    /// Whether any row of a partition has entries of a context.
    #[inline]
    pub(crate) fn has_contexts(&self, partition: u16) -> bool {
        self.with_context[self.partitions.slot(partition)] > 0
    }

    /// Whether a value of a partition may have expired of which that was not noted yet.
    #[inline]
    pub(crate) fn may_be_due(&self, partition: u16, now_ms: u64) -> bool {
        self.earliest[Awaited::Expiry(now_ms).place()][self.partitions.slot(partition)].least() <= now_ms
    }

    /// The key's row.
    #[must_use]
    #[inline]
    pub fn get(&self, partition: u16, hash: IndexHash) -> Option<Extra<'_>> {
        let slot = *self.table(partition).get(hash)?;
        let mut extra = Extra {
            expires_at_ms: slot.expires_at_ms(),
            has_expired: slot.has(EXPIRED),
            ends_at_ms: if slot.has(HAS_PURGE_TIME) { slot.instant() } else { 0 },
            database: slot.database(),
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

    /// Moves the expiry of a key whose row says nothing else, as a session that is written again does. False, and nothing is changed,
    /// if either row says more or the instant is earlier.
    #[inline]
    fn prolong(&mut self, partition: u16, hash: IndexHash, extra: &Extra<'_>) -> bool {
        let Extra { expires_at_ms, ends_at_ms, .. } = *extra;
        let says_more =
            extra.has_expired || extra.actor.is_some() || !extra.context.is_empty() || !extra.siblings.is_empty();
        if says_more || ends_at_ms != 0 && ends_at_ms != expires_at_ms {
            return false;
        }
        let Some(row) = self.tables[self.partitions.slot(partition)].get_mut(hash) else { return false };
        // What was noted for the instant before is early enough for a later one, and no count changes.
        let may = row.details().is_none()
            && row.is_expiring()
            && row.database() == extra.database
            && (row.instant()..=EXPIRY_MS_MAX).contains(&expires_at_ms);
        if may {
            row.0[1] = expires_at_ms << 16
                | row.0[1] & 0xFFFF & !HAS_PURGE_TIME
                | if ends_at_ms > 0 { HAS_PURGE_TIME } else { 0 };
        }
        may
    }

    /// Whether the key's row, which is there, says nothing but when its value expires, and ends with that.
    pub(crate) fn has_instant_only(&self, partition: u16, hash: IndexHash) -> bool {
        let row = self.table(partition).get(hash).expect("an entry with the flag has a row");
        row.details().is_none() && row.is_expiring()
    }

    /// Asks for the memory where the key's row is looked for: first what says where that is, then the row.
    #[inline]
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

    fn details_of(&self, slot: Packed) -> Option<&Details> {
        slot.details().map(|number| self.details.get(number).expect("details live as long as their slot"))
    }

    /// Stores `extra` for the key in place of whatever was there; an empty one just removes that.
    /// Instants beyond [`EXPIRY_MS_MAX`] are taken for it.
    pub fn set(&mut self, partition: u16, hash: IndexHash, extra: Extra<'_>) {
        if self.prolong(partition, hash, &extra) {
            return;
        }
        if extra.is_empty() {
            self.remove(partition, hash);
            return;
        }
        assert!(!extra.has_expired || extra.expires_at_ms > 0, "what has expired was to");
        let is_purged_later =
            extra.expires_at_ms > 0 && extra.ends_at_ms != extra.expires_at_ms && extra.ends_at_ms > 0;
        let has_lists = !extra.context.is_empty() || !extra.siblings.is_empty();
        let details = (extra.actor.is_some() || has_lists || is_purged_later).then(|| {
            let (context, siblings) = (extra.context.into(), extra.siblings.into());
            let ends_at_ms = if is_purged_later { extra.ends_at_ms.min(EXPIRY_MS_MAX) } else { 0 };
            let details = Details { ends_at_ms, actor: extra.actor, context, siblings };
            self.heap_bytes += details.heap_bytes();
            self.with_context[self.partitions.slot(partition)] += u32::from(!details.context.is_empty());
            self.details.insert(details)
        });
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

    /// Notes that the expiry of a key has come, which was to (asserted).
    pub fn note_expired(&mut self, partition: u16, hash: IndexHash) {
        let before = *self.table(partition).get(hash).expect("what expires has a row");
        assert!(before.is_expiring(), "a value expires once");
        let mut now = before;
        now.0[1] |= EXPIRED;
        self.change_table(partition, |table| *table.get_mut(hash).expect("it was just seen") = now);
        self.expiring -= 1;
        self.recount(partition, Some(before), Some(now));
        self.note_awaited(partition, now);
        self.assert_counts();
    }

    /// Removes the key's row; returns whether there was one.
    pub fn remove(&mut self, partition: u16, hash: IndexHash) -> bool {
        let Some(old) = self.change_table(partition, |table| table.remove(hash)) else {
            return false;
        };
        self.len -= 1;
        self.expiring -= usize::from(old.is_expiring());
        self.recount(partition, Some(old), None);
        self.drop_details(partition, Some(old));
        self.assert_counts();
        true
    }

    /// One row takes another's place; the details of both are there.
    #[inline]
    fn recount(&mut self, partition: u16, before: Option<Packed>, now: Option<Packed>) {
        let names_any = |row: Option<Packed>| row.is_some_and(|row| row.database() != Database::ZERO);
        if !names_any(before) && !names_any(now) {
            return;
        }
        self.in_databases = self.in_databases + usize::from(names_any(now)) - usize::from(names_any(before));
        let partition = self.partitions.slot(partition);
        if let Some(row) = before.filter(|row| self.is_counted(*row)) {
            self.databases.lost(partition, row.database(), row.is_expiring());
        }
        if let Some(row) = now.filter(|row| self.is_counted(*row)) {
            self.databases.gained(partition, row.database(), row.is_expiring());
        }
    }

    /// Whether the key of a row counts for the database that the row names: as the index counts it, by the latest of siblings.
    fn is_counted(&self, row: Packed) -> bool {
        let latest = self.details_of(row).and_then(|details| details.siblings.last());
        row.database() != Database::ZERO && !row.has(EXPIRED) && !latest.is_some_and(|latest| latest.deletes)
    }

    /// Whether any key is, or was until it expired, in another database than 0, hints included.
    #[inline]
    pub(crate) fn has_databases(&self) -> bool {
        self.in_databases > 0
    }

    /// Keys that a partition has of each database but 0, by its number; `None` where there never were any.
    #[inline]
    pub(crate) fn databases_in(&self, partition: u16) -> Option<&[DatabaseKeys; Database::COUNT]> {
        self.databases.of(self.partitions.slot(partition))
    }

    fn assert_counts(&self) {
        assert!(self.expiring <= self.len && self.details.len() <= self.len, "what is kept beside the rows is theirs");
    }

    /// Appends to `due` the keys whose expiry is at or before `now_ms` and was not noted: about `max` at most. What the caller leaves as
    /// it is, is found again.
    pub fn due(&mut self, now_ms: u64, max: usize, due: &mut Vec<(u16, IndexHash)>) {
        self.find_due(Awaited::Expiry(now_ms), max, due);
    }

    /// The same of keys that wait for an instant to pass everywhere, which all up to `passed_ms` have: of an expiry that was noted,
    /// or of an end.
    pub fn passed(&mut self, passed_ms: u64, max: usize, due: &mut Vec<(u16, IndexHash)>) {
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
        // Where stretches were split much is looked through once, and little found.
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
                    let awaited = awaited(details, *row).filter(|awaited| awaited.place() == until.place());
                    let Some(instant) = awaited.map(Awaited::instant) else { continue };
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
    pub fn clear(&mut self) {
        self.tables.iter_mut().for_each(Table::clear);
        self.details.clear();
        self.earliest.iter_mut().flatten().for_each(|earliest| *earliest = Earliest::default());
        self.earliest_bytes = 0;
        self.with_context.fill(0);
        self.databases.clear();
        (self.len, self.expiring, self.in_databases, self.slot_bytes, self.heap_bytes) = (0, 0, 0, 0, 0);
    }

    /// The keys of a partition that tell of actors none of whose versions is left. Of a single version's actor nothing is said here.
    pub(crate) fn with_replaced(&self, partition: u16) -> impl Iterator<Item = IndexHash> {
        // Most partitions of most stores: nothing to look through.
        let has_any = self.with_context[self.partitions.slot(partition)] > 0;
        let rows = has_any.then(|| self.table(partition).iter_from(0)).into_iter().flatten();
        let is_long = |details: &Details| {
            let is_here = |actor: Actor| details.siblings.iter().any(|version| version.dot.actor == actor);
            details.context.iter().any(|(actor, _)| !is_here(*actor))
        };
        rows.filter(move |row| self.details_of(**row).is_some_and(is_long)).map(|row| row.hash())
    }

    /// Rows with entries of a context.
    #[must_use]
    pub fn with_context(&self) -> u64 {
        self.with_context.iter().map(|rows| u64::from(*rows)).sum()
    }

    /// Keys whose expiry is still to come.
    #[must_use]
    pub fn expiring(&self) -> usize {
        self.expiring
    }

    /// Bytes of memory in use.
    #[must_use]
    pub fn bytes(&self) -> usize {
        let tables = self.tables.capacity() * size_of::<Table<Packed>>();
        tables + self.slot_bytes + self.details.bytes() + self.heap_bytes + self.earliest_bytes + self.databases.bytes()
    }

    /// A row is found when what it waits for has come.
    #[inline]
    fn note_awaited(&mut self, partition: u16, row: Packed) {
        let Some(awaited) = awaited(&self.details, row) else { return };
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
