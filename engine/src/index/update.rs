//! Changes to the key directory, and the fields of a record that it needs.
//!
//! The caller has already decided which of two versions wins.
//!
//! Invariant: an entry has a row in the side table exactly when its `EXTRA` flag says so.

use annulus_object::{Actor, Clock, Context, Database, Dot, Version, retention};

use smallvec::SmallVec;

use crate::format::record::RecordRef;
use crate::format::sealed_run::FooterEntry;
use crate::index::directory::KeyDirectory;
use crate::index::side_table::Extra;
use crate::index::versions::{SiblingDots, Versions};
use crate::index::{ACTOR_IN_SIDE_TABLE, Entry, Flags, IndexHash, Place, size_class};

/// So many context entries of a record need no allocation.
const INLINE_ENTRIES: usize = 4;

/// Whether a record's context has the dot `seen`. The context consists of the record's own dot, its floor and its entries.
#[inline(always)]
fn record_covers(own: Dot, floor: Clock, mut entries: impl Iterator<Item = (Actor, Clock)>, seen: Dot) -> bool {
    let has = |(actor, clock): (Actor, Clock)| actor == seen.actor && clock >= seen.clock;
    seen.clock <= floor || has((own.actor, own.clock)) || entries.any(has)
}

/// The fields of a record that the index needs. They come from a record, or from the footer of a run.
pub(crate) struct FieldsView<'a> {
    pub(crate) hash: u128,
    /// With siblings, the latest one's dot.
    pub(crate) dot: Dot,
    pub(crate) floor: Clock,
    /// With siblings, the latest one's.
    pub(crate) expires_at_ms: u64,
    /// The purge time of a single version; siblings have their own.
    pub(crate) ends_at_ms: u64,
    pub(crate) context: &'a [(Actor, Clock)],
    /// `None` for a single version.
    pub(crate) siblings: Option<&'a [Version]>,
    /// Whether no version has a value.
    pub(crate) is_tombstone: bool,
    /// The database that the key counts for, see [`RecordRef::database`].
    pub(crate) database: Database,
    /// See [`Extra::has_field_expiries`].
    pub(crate) has_field_expiries: bool,
}

/// The lists of a record: the entries of its context, and its siblings.
pub(crate) struct RecordLists {
    context: SmallVec<[(Actor, Clock); INLINE_ENTRIES]>,
    siblings: Option<SiblingDots>,
}

impl RecordLists {
    #[inline(always)]
    pub(crate) fn of(record: &RecordRef<'_>) -> Self {
        if record.is_plain() {
            return Self { context: SmallVec::new(), siblings: None };
        }
        let entries = record.single_context_entries();
        let count = entries.len();
        if record.has_siblings() || count > INLINE_ENTRIES {
            return Self::of_any(record);
        }
        // Filling an array takes half the instructions of `collect`.
        let mut inline = [(Actor::from_raw(0), Clock::ZERO); INLINE_ENTRIES];
        for (slot, entry) in inline.iter_mut().zip(entries) {
            *slot = entry;
        }
        Self { context: SmallVec::from_buf_and_len(inline, count), siblings: None }
    }

    #[inline(never)]
    fn of_any(record: &RecordRef<'_>) -> Self {
        if !record.has_siblings() {
            return Self { context: record.single_context_entries().collect(), siblings: None };
        }
        let dots = record.siblings().map(|sibling| Version::of(&sibling)).collect();
        Self { context: record.context_entries().collect(), siblings: Some(dots) }
    }
}

impl<'a> FieldsView<'a> {
    #[inline(always)]
    pub(crate) fn of_record(record: &RecordRef<'_>, lists: &'a RecordLists) -> Self {
        let (expires_at_ms, ends_at_ms) = match record.single() {
            Some(only) => (only.expires_at_ms, only.ends_at_ms),
            None => (record.expires_at_ms(), 0),
        };
        Self {
            hash: record.hash(),
            dot: record.dot(),
            floor: record.floor(),
            expires_at_ms,
            ends_at_ms,
            context: &lists.context,
            siblings: lists.siblings.as_deref(),
            is_tombstone: !record.has_value(),
            database: record.database(),
            has_field_expiries: expires_at_ms != 0 && record.has_field_expiries(),
        }
    }

    /// The hash's lower bits are zeros: the index does not know them either.
    pub(crate) fn of_footer(found: &'a mut FooterEntry) -> Self {
        // A footer always has the expiry time of the latest sibling, but apart from the list.
        let latest = found.siblings.as_mut().and_then(|siblings| siblings.last_mut());
        if let Some(latest) = latest.filter(|latest| !latest.deletes && latest.expires_at_ms == 0) {
            latest.expires_at_ms = found.expires_at_ms;
        }
        let entry = &found.entry;
        Self {
            hash: entry.hash.widen(),
            dot: Dot::new(entry.clock, found.actor),
            floor: found.floor,
            expires_at_ms: found.expires_at_ms,
            ends_at_ms: found.ends_at_ms,
            context: &found.context,
            siblings: found.siblings.as_deref(),
            // The footer's flag is that of the latest sibling.
            is_tombstone: entry.is_tombstone() && found.siblings.iter().flatten().all(|version| version.deletes),
            database: found.database,
            has_field_expiries: entry.flags.contains(Flags::FIELD_EXPIRIES),
        }
    }

    /// Dot and context floor, if they are the whole context.
    pub(super) fn plain(&self) -> Option<(Dot, Clock)> {
        (self.siblings.is_none() && self.context.is_empty()).then_some((self.dot, self.floor))
    }

    /// Whether its context has a dot.
    #[inline]
    pub(super) fn covers(&self, dot: Dot) -> bool {
        record_covers(self.dot, self.floor, self.context.iter().copied(), dot)
    }

    /// The dots of its siblings.
    pub(crate) fn dots(&self) -> impl Iterator<Item = Dot> + use<'a> {
        let single = self.siblings.is_none().then_some(self.dot);
        single.into_iter().chain(self.siblings.unwrap_or_default().iter().map(|version| version.dot))
    }

    pub(crate) fn versions(&self) -> Versions {
        match self.siblings {
            None => {
                let expires_at_ms = if self.is_tombstone { 0 } else { self.expires_at_ms };
                let (dot, deletes, ends_at_ms) = (self.dot, self.is_tombstone, self.ends_at_ms);
                let version = Version { dot, deletes, ends_at_ms, expires_at_ms };
                Versions::single(version, self.floor, self.context)
            }
            Some(siblings) => {
                let context = Context::from_parts(self.floor, self.context.iter().copied());
                Versions { siblings: siblings.into(), context }
            }
        }
    }
}

/// When the last value among siblings expires; 0 is never. Where a footer lacks an expiry time, the purge time is an upper bound.
fn last_expiry(siblings: &[Version]) -> u64 {
    let expiries = siblings.iter().filter(|version| !version.deletes).map(|version| match version.expires_at_ms {
        0 if version.ends_at_ms != retention::PINNED_MS => version.ends_at_ms,
        expires_at_ms => expires_at_ms,
    });
    expiries.max_by_key(|at_ms| (*at_ms == 0, *at_ms)).unwrap_or(0)
}

impl KeyDirectory {
    /// Removes the `purged` siblings of a key and keeps those in `left`. Returns false and changes nothing if `left` is
    /// empty.
    pub(crate) fn keep_siblings(
        &mut self,
        partition: u16,
        entry: &Entry,
        purged: &[Version],
        left: &[Version],
    ) -> bool {
        let extra = self.side.get(partition, entry.hash).expect("siblings are in the side table");
        assert!(extra.siblings.len() == purged.len() + left.len(), "each sibling stays or goes");
        if left.is_empty() {
            return false;
        }
        let context = extra.context.to_vec();
        let has_value = left.iter().any(|version| !version.deletes);
        let has_expired = extra.has_expired && has_value;
        let expires_at_ms = if has_expired { extra.expires_at_ms } else { last_expiry(left) };
        let rest = Extra { expires_at_ms, has_expired, ends_at_ms: 0, context: &context, siblings: left, ..extra };
        self.side.set(partition, entry.hash, rest);
        if !has_value {
            let flags = entry.flags.with(Flags::TOMBSTONE).without(Flags::EXPIRED);
            let updated = self.index.update(partition, entry.hash, |entry| entry.flags = flags);
            assert!(updated.is_some(), "the key is indexed");
        }
        true
    }

    /// Fills in the siblings' expiry times from their record. A run's footer may lack them.
    pub(crate) fn learn_expiry(&mut self, partition: u16, hash: IndexHash, expiries: &[(Dot, u64)]) {
        let Some(extra) = self.side.get(partition, hash) else { return };
        let expiry_of = |version: &Version| {
            let unknown = !version.deletes && version.expires_at_ms == 0;
            expiries.iter().find(|(dot, _)| unknown && *dot == version.dot).map(|(_, expires_at_ms)| *expires_at_ms)
        };
        if extra.siblings.iter().all(|version| expiry_of(version).is_none()) {
            return;
        }
        let learn = |version: &Version| match expiry_of(version) {
            Some(expires_at_ms) => Version { expires_at_ms, ..*version },
            None => *version,
        };
        let siblings: SmallVec<[Version; 2]> = extra.siblings.iter().map(learn).collect();
        let context = extra.context.to_vec();
        let expires_at_ms = if extra.has_expired { extra.expires_at_ms } else { last_expiry(&siblings) };
        let learnt = Extra { expires_at_ms, context: &context, siblings: &siblings, ..extra };
        self.side.set(partition, hash, learnt);
    }

    /// After the record of a key's only version was copied, prunes the in-memory context to that of the copy.
    pub(crate) fn adopt_context(&mut self, partition: u16, entry: &Entry, copied: impl FnOnce() -> FooterEntry) {
        let extra = self.side.get(partition, entry.hash).expect("an entry with the flag has a row");
        let known = extra.context;
        if known.is_empty() {
            return;
        }
        let copied = copied().context;
        assert!(copied.iter().all(|entry| known.contains(entry)), "a copy says nothing new");
        let rest = Extra { context: &copied, siblings: &[], ..extra };
        let is_empty = rest.is_empty();
        self.side.set(partition, entry.hash, rest);
        if is_empty {
            let updated =
                self.index.update(partition, entry.hash, |entry| entry.flags = entry.flags.without(Flags::EXTRA));
            assert!(updated.is_some(), "the key is indexed");
        }
    }

    /// Makes a record the key's newest in index and side table. Returns its entry and the one that it replaced.
    pub(crate) fn insert(
        &mut self,
        partition: u16,
        record: &FieldsView<'_>,
        place: Place,
        bytes: usize,
    ) -> (Entry, Option<Entry>) {
        let hash = IndexHash::of(record.hash);
        let (actor_slot, actor) = match self.actors.intern(record.dot.actor, record.floor) {
            Ok(slot) => (slot, None),
            Err(_) => (ACTOR_IN_SIDE_TABLE, Some((record.dot.actor, record.floor))),
        };
        let FieldsView { ends_at_ms, context, database, has_field_expiries, .. } = *record;
        let expires_at_ms = record.siblings.map_or(record.expires_at_ms, last_expiry);
        let siblings = record.siblings.unwrap_or_default();
        let extra = Extra {
            expires_at_ms,
            has_expired: false,
            ends_at_ms,
            actor,
            context,
            siblings,
            database,
            has_field_expiries,
        };
        let mut flags = if record.is_tombstone { Flags::TOMBSTONE } else { Flags::NONE };
        if record.siblings.is_some() {
            flags = flags.with(Flags::SIBLINGS);
        }
        let has_row = !extra.is_empty();
        if has_row {
            flags = flags.with(Flags::EXTRA);
        }
        let entry = Entry { hash, clock: record.dot.clock, actor_slot, place, size_class: size_class(bytes), flags };
        let old = self.index.insert(partition, entry);
        if record.siblings.is_none() && !old.is_some_and(|old| old.has_siblings()) {
            let old_dot = old.filter(|old| !old.is_gone()).map(|old| self.dot_of(partition, &old));
            self.tree_insert(partition, hash, record.dot, old_dot);
        } else {
            self.tree_insert_siblings(partition, record, old);
        }
        if has_row {
            self.side.set(partition, hash, extra);
        } else if old.is_some_and(|old| old.flags.contains(Flags::EXTRA)) {
            assert!(self.side.remove(partition, hash), "an entry with the flag has a row");
        } else {
            debug_assert!(self.side.get(partition, hash).is_none(), "an entry without the flag has no row");
        }
        if old.is_none() {
            self.grow_tree(partition);
        }
        (entry, old)
    }

    /// As [`KeyDirectory::insert`], for a value that never expires. Returns `None` and changes nothing unless it supersedes
    /// such a value of database 0, whose context has as many entries. Either may be pinned, as the intent of a transaction is.
    #[inline(always)]
    pub(crate) fn replace_lasting_value(&mut self, record: &RecordRef<'_>, place: Place) -> Option<(Entry, Entry)> {
        let (context, is_pinned) = record.context_of_lasting_value()?;
        let partition = record.partition();
        let dot = record.dot();
        let floor = record.floor();
        let hash = IndexHash::of(record.hash());
        let actor_slot = self.actors.intern(dot.actor, floor).ok()?;
        let flags = if is_pinned || context.len() > 0 { Flags::EXTRA } else { Flags::NONE };
        let new =
            Entry { hash, clock: dot.clock, actor_slot, place, size_class: size_class(record.total_bytes()), flags };
        let is_own_predecessor = |old: &Entry| old.actor_slot == actor_slot && old.clock < dot.clock;
        if flags == Flags::NONE
            && let Some(old) = self.index.replace_if(partition, new, is_own_predecessor)
        {
            self.tree_insert(partition, hash, dot, Some(Dot::new(old.clock, dot.actor)));
            return Some((new, old));
        }
        let old =
            self.index.get(partition, hash).filter(|old| old.flags == Flags::NONE || old.flags == Flags::EXTRA)?;
        let (old_actor, _) = self.actors.resolve(old.actor_slot)?;
        let covers = |seen| record_covers(dot, floor, context.clone(), seen);
        if !self.is_superseded(partition, &old, dot, floor, covers)
            || !self.side.replace_lasting_row(partition, hash, is_pinned, context)
        {
            return None;
        }
        self.index.replace_live(partition, new);
        self.tree_insert(partition, hash, dot, Some(Dot::new(old.clock, old_actor)));
        Some((new, old))
    }

    /// Removes a key from index, side table and Merkle tree. Returns its entry.
    pub(crate) fn remove(&mut self, partition: u16, hash: IndexHash) -> Entry {
        let entry = self.index.remove(partition, hash).expect("the key is indexed");
        self.tree_remove(partition, &entry);
        if entry.flags.contains(Flags::EXTRA) {
            assert!(self.side.remove(partition, hash), "an entry with the flag has a row");
        }
        entry
    }

    /// Removes the entries that `keep` rejects from index and side table, but not from the Merkle tree. Returns whether
    /// there were any.
    pub(crate) fn retain(&mut self, partition: u16, mut keep: impl FnMut(&Entry) -> bool) -> bool {
        let removed = self.index.retain(partition, |entry| {
            let stays = keep(entry);
            if !stays && entry.flags.contains(Flags::EXTRA) {
                assert!(self.side.remove(partition, entry.hash), "an entry with the flag has a row");
            }
            stays
        });
        removed > 0
    }
}
