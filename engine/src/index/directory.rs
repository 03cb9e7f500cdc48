//! The key directory: everything that a core keeps in memory about its durable keys. It does no I/O.
//!
//! The name is Bitcask's (Sheehy and Smith, 2010). Ours holds hashes and versions instead of keys, and a Merkle tree
//! for each partition. Its methods that change entries are in `index::update` and `merkle::trees`.

use annulus_object::{Actor, Clock, Context, Database, Dot, Version};

use std::collections::VecDeque;

use crate::format::record::{Kind, RECORD_HEADER_BYTES, RecordHeader, RecordRef};
use crate::index::side_table::{DatabaseKeys, Extra, SideTable};
use crate::index::update::{FieldsView, RecordLists};
use crate::index::versions::{Relation, SiblingDots, Versions, relation_of_plain};
use crate::index::{ActorTable, Entry, Flags, Index, IndexHash, Place};
use crate::merkle::trees::Trees;
use crate::partitions::Partitions;
use crate::write::is_expired;

/// Prefetch distance, in records.
pub(crate) const PREFETCH_RECORDS: u32 = 16;

/// The records not yet prefetched: for chunk pointers (`far`), for slots (`near`) and for contexts (`next`). All run ahead
/// of the record being indexed, so that its memory is cached in time.
pub(crate) struct PrefetchCursor<'a> {
    far: &'a [u8],
    near: &'a [u8],
    next: &'a [u8],
}

/// The index, and the tables that change together with it.
pub(crate) struct KeyDirectory {
    pub(crate) index: Index,
    pub(crate) actors: ActorTable,
    pub(crate) side: SideTable,
    pub(crate) trees: Trees,
}

impl KeyDirectory {
    pub(crate) fn new(partitions: &Partitions) -> Self {
        Self {
            index: Index::over(partitions),
            actors: ActorTable::new(),
            side: SideTable::new(partitions),
            trees: Trees::new(partitions),
        }
    }

    /// Adds a hint partition.
    pub(crate) fn add_hints(&mut self) {
        self.index.add_hints();
        self.side.add_hints();
        self.trees.add_hints();
    }

    #[inline]
    pub(crate) fn memory_bytes(&self) -> usize {
        self.index.bytes() + self.side.bytes() + self.trees.bytes()
    }

    /// Actor and context floor of an entry's version.
    #[inline]
    pub(crate) fn version_of(&self, partition: u16, entry: &Entry) -> (Actor, Clock) {
        self.actors.resolve(entry.actor_slot).unwrap_or_else(|| self.version_in_side_table(partition, entry.hash))
    }

    #[cold]
    fn version_in_side_table(&self, partition: u16, hash: IndexHash) -> (Actor, Clock) {
        let extra = self.side.get(partition, hash);
        extra.and_then(|extra| extra.actor).expect("an actor without a slot is in the side table")
    }

    /// The dot of an entry's version; with siblings, that of the latest.
    #[inline]
    pub(crate) fn dot_of(&self, partition: u16, entry: &Entry) -> Dot {
        Dot::new(entry.clock, self.version_of(partition, entry).0)
    }

    /// An entry's row in the side table.
    #[inline(always)]
    pub(crate) fn extra_of(&self, partition: u16, entry: &Entry) -> Option<Extra<'_>> {
        if !entry.flags.contains(Flags::EXTRA) {
            return None;
        }
        let extra = self.side.get(partition, entry.hash);
        // Without its row the version would appear to have no context and no expiry.
        assert!(extra.is_some(), "an entry with the flag has a row");
        extra
    }

    /// The context entries in an entry's row.
    #[inline(always)]
    pub(crate) fn context_of(&self, partition: u16, entry: &Entry) -> &[(Actor, Clock)] {
        // Most rows exist only for an expiry time or an intent, and need no lookup here.
        let may_have_context = entry.flags.contains(Flags::EXTRA) && self.side.has_contexts(partition);
        if may_have_context { self.side.context_of(partition, entry.hash) } else { &[] }
    }

    /// Whether an entry is a single version whose dot and context floor are its whole context.
    #[inline]
    pub(crate) fn is_plain(&self, partition: u16, entry: &Entry) -> bool {
        !entry.has_siblings() && self.context_of(partition, entry).is_empty()
    }

    /// The versions of an entry. For a purged key, only the context that it hides.
    #[inline(always)]
    pub(crate) fn versions_of_entry(&self, partition: u16, entry: &Entry) -> Versions {
        let extra = self.extra_of(partition, entry).unwrap_or_default();
        let (actor, floor) = self.version_of(partition, entry);
        if entry.has_siblings() {
            let context = Context::from_parts(floor, extra.context.iter().copied());
            return Versions { siblings: extra.siblings.into(), context };
        }
        if entry.is_gone() {
            let mut context = Context::from_parts(floor, extra.context.iter().copied());
            context.insert(Dot::new(entry.clock, actor));
            return Versions { siblings: SiblingDots::new(), context };
        }
        let deletes = entry.is_tombstone() && !entry.flags.contains(Flags::EXPIRED);
        let expires_at_ms = if deletes { 0 } else { extra.expires_at_ms };
        let version =
            Version { dot: Dot::new(entry.clock, actor), deletes, ends_at_ms: extra.ends_at_ms, expires_at_ms };
        Versions::single(version, floor, extra.context)
    }

    /// The effect of merging a record into an entry.
    #[inline(always)]
    pub(crate) fn relation(&self, partition: u16, old: &Entry, new: &FieldsView<'_>) -> Relation {
        if let Some(new) = new.plain()
            && !old.is_gone()
            && self.is_plain(partition, old)
        {
            let (actor, floor) = self.version_of(partition, old);
            return relation_of_plain((Dot::new(old.clock, actor), floor), new);
        }
        if new.siblings.is_none() && self.is_superseded(partition, old, new.dot, new.floor, |dot| new.covers(dot)) {
            debug_assert_eq!(self.relation_of_versions(partition, old, new), Relation::Newer);
            return Relation::Newer;
        }
        self.relation_of_versions(partition, old, new)
    }

    /// The general case of [`KeyDirectory::relation`].
    #[inline(never)]
    fn relation_of_versions(&self, partition: u16, old: &Entry, new: &FieldsView<'_>) -> Relation {
        self.versions_of_entry(partition, old).relation(&new.versions())
    }

    /// Whether a single version is later than all that an entry has seen, and has seen all of that. Its context has this
    /// floor, and the dots that it `covers`.
    #[inline(always)]
    pub(crate) fn is_superseded(
        &self,
        partition: u16,
        old: &Entry,
        dot: Dot,
        floor: Clock,
        covers: impl Fn(Dot) -> bool,
    ) -> bool {
        let (actor, old_floor) = self.version_of(partition, old);
        let is_seen = |&(actor, clock): &(Actor, Clock)| clock < dot.clock && covers(Dot::new(clock, actor));
        old_floor <= floor
            && old_floor < dot.clock
            && is_seen(&(actor, old.clock))
            && self.context_of(partition, old).iter().all(is_seen)
    }

    #[inline]
    pub(crate) fn has_expired(&self, partition: u16, entry: &Entry, now_ms: u64) -> bool {
        let has_expired = || self.expires_at(partition, entry).is_some_and(|at| is_expired(at, now_ms));
        // Sessions are read far more often than one in their partition expires, so the row lookup can usually be
        // skipped.
        if entry.flags == Flags::EXTRA && !self.side.may_be_due(partition, now_ms) {
            debug_assert!(!has_expired(), "nothing is due before the least instant");
            return false;
        }
        has_expired()
    }

    /// When the entry's value expires.
    #[inline]
    pub(crate) fn expires_at(&self, partition: u16, entry: &Entry) -> Option<u64> {
        if !entry.flags.contains(Flags::EXTRA) {
            return None;
        }
        Some(self.side.expires_at_ms(partition, entry.hash)).filter(|at| *at > 0)
    }

    /// Whether an entry has siblings of which one is not a tombstone. Only the record shows which of them have expired.
    #[inline]
    pub(crate) fn has_sibling_with_value(&self, partition: u16, entry: &Entry) -> bool {
        entry.has_siblings() && self.siblings_of(partition, entry).iter().any(|version| !version.deletes)
    }

    #[cold]
    fn siblings_of(&self, partition: u16, entry: &Entry) -> &[Version] {
        self.extra_of(partition, entry).map_or(&[], |extra| extra.siblings)
    }

    /// Whether an entry's latest sibling is a tombstone that was written when all other siblings had expired.
    pub(crate) fn is_deleted_after_expiry(&self, partition: u16, entry: &Entry) -> bool {
        let extra = self.extra_of(partition, entry).unwrap_or_default();
        extra.siblings.last().is_some_and(|latest| latest.deletes && latest.dot.clock.unix_ms() >= extra.expires_at_ms)
    }

    /// Number of durable keys of a database in a partition.
    pub(crate) fn durable_keys_of(&self, partition: u16, database: Database) -> usize {
        let keys = |count: &DatabaseKeys| usize::try_from(count.keys).expect("keys fit memory");
        let counts = self.side.databases_in(partition);
        match database {
            // Database 0 has all other keys.
            Database::ZERO => self.index.live_in(partition) - counts.into_iter().flatten().map(keys).sum::<usize>(),
            other => counts.map_or(0, |counts| keys(&counts[usize::from(other.number())])),
        }
    }

    /// The durable keys of a partition in all databases: its live records, without the hidden ones.
    pub(crate) fn shown_keys_in(&self, partition: u16) -> usize {
        self.index.live_in(partition) - self.durable_keys_of(partition, Database::HIDDEN)
    }

    /// Whether a key's only values are empty collections, or it is a page or an anchor.
    #[inline]
    pub(crate) fn is_hidden(&self, partition: u16, hash: IndexHash) -> bool {
        self.side.has_hidden() && self.side.get(partition, hash).is_some_and(|extra| extra.database == Database::HIDDEN)
    }

    /// As [`KeyDirectory::is_hidden`]. Most entries have no row, and need no lookup.
    #[inline]
    pub(crate) fn is_entry_hidden(&self, partition: u16, entry: &Entry) -> bool {
        self.side.has_hidden() && self.database_of(partition, entry) == Database::HIDDEN
    }

    /// The database that an entry's key counts for.
    #[inline(always)]
    pub(crate) fn database_of(&self, partition: u16, entry: &Entry) -> Database {
        self.extra_of(partition, entry).unwrap_or_default().database
    }

    /// Whether a record holds the state that the index has for its key. The places may differ: during or after a
    /// compaction the index may point to a copy.
    pub(crate) fn is_current(&self, record: &RecordRef<'_>, place: Place) -> bool {
        let partition = record.partition();
        let entry = self.index.get(partition, IndexHash::of(record.hash()));
        let is_it = |entry: &Entry| entry.clock == record.dot().clock && !entry.is_gone();
        let Some(entry) = entry.filter(is_it) else { return false };
        entry.place == place || {
            let lists = RecordLists::of(record);
            self.relation(partition, &entry, &FieldsView::of_record(record, &lists)) == Relation::Same
        }
    }

    /// Offsets and key hashes of the records that the index points to in a partition's file, ascending.
    pub(crate) fn records_in(&self, partition: u16, file: u16) -> VecDeque<(u64, IndexHash)> {
        let mut records = Vec::new();
        self.index.scan(partition, 0, usize::MAX, |entry| {
            if entry.place.file == file {
                records.push((entry.place.offset(), entry.hash));
            }
        });
        records.sort_unstable();
        records.into()
    }

    /// The entries whose context can be pruned at this GC horizon.
    pub(crate) fn prunable_contexts(&self, partition: u16, horizon: Clock) -> impl Iterator<Item = Entry> {
        let entry_of = move |hash| self.index.get(partition, hash).expect("a row's key is indexed");
        let entries = self.side.with_replaced(partition).map(entry_of);
        entries.filter(move |entry| entry.clock <= horizon && !entry.is_only_tombstone() && !entry.is_gone())
    }

    /// Starts prefetching index memory for `records`. Call [`KeyDirectory::prefetch_next`] before indexing each one.
    pub(crate) fn begin_prefetch<'a>(&self, records: &'a [u8]) -> PrefetchCursor<'a> {
        let mut cursor = PrefetchCursor { far: records, near: records, next: records };
        (0..PREFETCH_RECORDS).for_each(|_| self.prefetch_first(&mut cursor.far, false));
        (0..PREFETCH_RECORDS / 2).for_each(|_| self.prefetch_first(&mut cursor.near, true));
        (0..PREFETCH_RECORDS / 8).for_each(|_| self.prefetch_context(&mut cursor.next));
        cursor
    }

    /// Prefetches only the Merkle trees that some records change, all at once.
    pub(crate) fn prefetch_trees(&self, records: &[u8]) {
        for is_near in [false, true] {
            let mut rest = records;
            while !rest.is_empty() {
                if let Some((partition, hash)) = take_key(&mut rest) {
                    self.trees.prefetch(partition, hash, is_near);
                }
            }
        }
    }

    /// Advances the prefetch by one record.
    #[inline(always)]
    pub(crate) fn prefetch_next(&self, cursor: &mut PrefetchCursor<'_>) {
        self.prefetch_first(&mut cursor.far, false);
        self.prefetch_first(&mut cursor.near, true);
        self.prefetch_context(&mut cursor.next);
    }

    #[inline(always)]
    fn prefetch_first(&self, records: &mut &[u8], is_near: bool) {
        if let Some((partition, hash)) = take_key(records) {
            self.index.prefetch(partition, hash, is_near);
            self.trees.prefetch(partition, hash, is_near);
            self.side.prefetch(partition, hash, is_near);
        }
    }

    #[inline(always)]
    fn prefetch_context(&self, records: &mut &[u8]) {
        if self.side.has_details()
            && let Some((partition, hash)) = take_key(records)
        {
            self.side.prefetch_details(partition, hash);
        }
    }
}

/// Takes the first of some records, and returns its key unless it is a flush marker.
#[inline(always)]
fn take_key(records: &mut &[u8]) -> Option<(u16, IndexHash)> {
    let header: RecordHeader = bytemuck::pod_read_unaligned(records.first_chunk::<RECORD_HEADER_BYTES>()?);
    *records = &records[header.total_bytes as usize..];
    (header.kind != Kind::Mark as u8).then(|| (header.partition, IndexHash::of(u128::from_le_bytes(header.hash))))
}
