//! The merge path: an object whose dots another node or this node's coordinator assigned is merged into its key's
//! stored state, as dotted version vectors (Preguiça et al. 2010).
//!
//! Most objects have one version whose writer had seen all that is stored. Such an object is the result. Otherwise:
//!
//! 1. versions: the dots of the stored state are in memory. If the object would not change the siblings, nothing is
//!    written, unless the stored record is damaged and the object has all its values, or a stored sibling loses;
//! 2. values: if the object has every live value of the result, the stored record is not needed. Otherwise the record
//!    is taken from memory, or the merge waits for a disk read ([`Merge::NeedsRead`]);
//! 3. under last-writer-wins the losing siblings are discarded. The record is written even if the stored siblings stay
//!    the same: only its context makes a replica with an older policy drop the loser too;
//! 4. the result is one record, which joins the write path at step 3.
//!
//! **A waiting object is not stored.** No command reads it and a crash loses it. On [`Merge::NeedsRead`] the caller
//! executes the read plan and finishes with [`Engine::merge_with`], or with [`Engine::abandon_merge`] if the read
//! fails. If this node assigned an abandoned object's dot, the node takes a new incarnation (rule S1). Meanwhile
//! [`Engine::versions`], dot assignment and writes see the object, so the key needs no lock. Merges of one key commute:
//! they may finish in any order.
//!
//! Invariant: each dot has exactly one value, so the value may be taken from any record that has it.

use std::rc::Rc;

use annulus_object::mutation::{Mutation, mutated};
use annulus_object::retention::PINNED_MS;
use annulus_object::{Clock, Context, ContextView, Dot, ObjectView, SiblingRef, encode_object, value};
use smallvec::SmallVec;

use crate::config::Durability;
use crate::disk::Disk;
use crate::engine::{Engine, Key};
use crate::format::record::{self, Kind, RecordFields};
use crate::index::versions::Versions;
use crate::index::{Entry, IndexHash, Place};
use crate::log::instance::Commit;
use crate::read::siblings_of;
use crate::write::KeyPresence;
use crate::write::fullness::SpaceCheck;
use crate::write::waiting_merges::WaitingMerge;
use crate::{MergeTicket, ReadPlan, Record, Refusal};

/// The result of a step of a merge.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Merge {
    /// The stored state includes the object.
    Done(Merged),
    /// The stored record must be read from disk before the merge can finish.
    NeedsRead {
        /// Identifies the merge.
        ticket: MergeTicket,
        /// The record to read.
        plan: ReadPlan,
    },
}

/// The outcome of a finished merge.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Merged {
    /// Whether anything was written.
    pub changed: bool,
    /// The commit that makes the stored state durable; `None` if the reply need not wait.
    pub after: Option<Commit>,
}

enum MergeAttempt {
    Done(Merged),
    NeedsRead(ReadPlan),
}

/// Whether an object has only a value that no time removes, such as an intent.
#[inline(always)]
fn is_one_pinned_value(object: &ObjectView<'_>) -> bool {
    object.only_sibling().is_some_and(|only| only.value.is_some() && only.ends_at_ms == PINNED_MS)
}

impl<D: Disk> Engine<D> {
    /// Assigns a new dot, above the clock, all earlier dots, and `above`. Returns `None` while the node waits for a new
    /// incarnation, when the store is read-only, and when the clock would overflow.
    pub fn stamp(&mut self, now_ms: u64, above: Clock) -> Option<Dot> {
        let is_able = !self.failures.awaits_incarnation && !self.failures.read_only;
        above.max(self.dots.clock.last()).checked_next().filter(|_| is_able)?;
        Some(self.dots.next_dot(now_ms, above))
    }

    /// The versions of a key, from memory: its siblings' dots and its context. Includes writes in flight and waiting
    /// merges (rule S2). Keys with the same 72 bits of hash are not distinguished.
    #[inline(always)]
    pub fn versions(&self, key: &Key<'_>) -> Versions {
        let mut versions = self.known_versions(key, false);
        let marker = self.flush_all.newest();
        if let Some(marker) = marker {
            versions.apply_flush_all(marker);
        }
        self.gc.prune_context(key.partition, &mut versions);
        if self.waiting_merges.is_waiting(key.hash) {
            self.waiting_merges.join(key.hash, &mut versions);
        }
        if let Some(marker) = marker {
            versions.apply_flush_all(marker);
        }
        // Report a key deleted by FLUSHALL as unknown: every store has the flush clock, and no replica should fetch the
        // remainder.
        if versions.siblings.is_empty() && versions.context.entries().is_empty() {
            versions.context.clear();
        }
        versions
    }

    /// Whether [`Engine::versions`] covers `dot` only through writes that are not durable yet. Always false without sync
    /// durability, where no reply waits for the disk.
    pub fn is_unsynced(&self, key: &Key<'_>, dot: Dot) -> bool {
        if self.is_settled(key) || self.config.durability != Durability::Sync {
            return false;
        }
        let entry = self.keydir.index.get(key.partition, IndexHash::of(key.hash));
        let durable = entry.map(|entry| self.keydir.versions_of_entry(key.partition, &entry)).unwrap_or_default();
        !durable.context.covers(dot) && self.versions(key).context.covers(dot)
    }

    /// Fast check that [`Engine::versions`] has `dot` as its only sibling. Also false if the index alone cannot decide.
    #[inline]
    pub fn has_only(&self, key: &Key<'_>, dot: Dot) -> bool {
        self.entry_of_only(key, dot).is_some()
    }

    /// As [`Engine::has_only`], and the key's whole context is below `clock`.
    #[inline]
    pub fn has_only_below(&self, key: &Key<'_>, dot: Dot, clock: Clock) -> bool {
        let Some(entry) = self.entry_of_only(key, dot) else { return false };
        let (_, floor) = self.keydir.version_of(key.partition, &entry);
        let context = self.keydir.context_of(key.partition, &entry);
        let is_below = dot.clock.max(floor) < clock && context.iter().all(|(_, seen)| *seen < clock);
        debug_assert!(!is_below || self.versions(key).context.highest() < clock);
        is_below
    }

    /// As [`Engine::has_only`], and `seen` includes the key's whole context.
    #[inline]
    pub fn has_only_within(&self, key: &Key<'_>, dot: Dot, seen: &Context) -> bool {
        let Some(entry) = self.entry_of_only(key, dot) else { return false };
        let (_, floor) = self.keydir.version_of(key.partition, &entry);
        let context = self.keydir.context_of(key.partition, &entry);
        let is_within = seen.covers(dot)
            && floor.max(self.flush_all.newest().unwrap_or(Clock::ZERO)) <= seen.floor()
            && context.iter().all(|&(actor, clock)| seen.covers(Dot::new(clock, actor)));
        debug_assert!(!is_within || seen.includes(&self.versions(key).context));
        is_within
    }

    #[inline(always)]
    fn entry_of_only(&self, key: &Key<'_>, dot: Dot) -> Option<Entry> {
        if !self.is_settled(key) || self.flush_all.hides(dot.clock) {
            return None;
        }
        let entry = self.keydir.index.get(key.partition, IndexHash::of(key.hash))?;
        if entry.has_siblings() || entry.is_gone() || self.keydir.dot_of(key.partition, &entry) != dot {
            return None;
        }
        debug_assert!(matches!(*self.versions(key).siblings, [only] if only.dot == dot));
        Some(entry)
    }

    /// Fast check that a context covers all siblings in [`Engine::versions`]. Also false if the index alone cannot decide.
    #[inline]
    pub fn is_covered_by(&self, key: &Key<'_>, context: ContextView<'_>) -> bool {
        let is_seen = |entry: Entry| !entry.has_siblings() && context.covers(self.keydir.dot_of(key.partition, &entry));
        let is_covered =
            self.is_settled(key) && self.keydir.index.get(key.partition, IndexHash::of(key.hash)).is_none_or(is_seen);
        debug_assert!(!is_covered || self.versions(key).siblings.iter().all(|version| context.covers(version.dot)));
        is_covered
    }

    /// Whether the index has the key's newest state.
    #[inline]
    fn is_settled(&self, key: &Key<'_>) -> bool {
        self.pending.get(key.hash).is_none() && !self.waiting_merges.is_waiting(key.hash)
    }

    /// As [`Engine::versions`], but without waiting merges, and with the context of a purged key, which a new record of
    /// the key must include.
    pub(crate) fn stored_versions(&self, key: &Key<'_>) -> Versions {
        let mut versions = self.known_versions(key, true);
        if let Some(marker) = self.flush_all.newest() {
            versions.apply_flush_all(marker);
        }
        versions
    }

    /// The versions of a key's newest record, even those that a FLUSHALL hides.
    #[inline(always)]
    fn known_versions(&self, key: &Key<'_>, with_hidden: bool) -> Versions {
        if let Some(pending) = self.pending.get(key.hash) {
            return Versions::of_record(&pending.view());
        }
        match self.keydir.index.get(key.partition, IndexHash::of(key.hash)) {
            Some(entry) if with_hidden || !entry.is_gone() => self.keydir.versions_of_entry(key.partition, &entry),
            _ => Versions::default(),
        }
    }

    /// Merges an object into the stored state of a key. A refusal changes nothing. A tombstone is an ordinary version.
    /// The number of siblings is limited only by the length of a record.
    ///
    /// Versions past their purge time, or at or below the eviction horizon, count as merged, but are not stored.
    pub fn merge(&mut self, key: &Key<'_>, object: &ObjectView<'_>, now_ms: u64) -> Result<Merge, Refusal> {
        self.begin_merge(key, object, SpaceCheck::Required, now_ms)
    }

    /// As [`Engine::merge`], for a write that its coordinator has admitted. A full store takes it like a delete.
    pub fn merge_admitted(&mut self, key: &Key<'_>, object: &ObjectView<'_>, now_ms: u64) -> Result<Merge, Refusal> {
        self.begin_merge(key, object, SpaceCheck::Admitted, now_ms)
    }

    #[inline(always)]
    fn begin_merge(
        &mut self,
        key: &Key<'_>,
        object: &ObjectView<'_>,
        check: SpaceCheck,
        now_ms: u64,
    ) -> Result<Merge, Refusal> {
        if self.evicts() || object.has_ends() && !is_one_pinned_value(object) {
            return self.merge_living(key, object, check, now_ms);
        }
        self.merge_or_wait(key, object, check, now_ms)
    }

    /// Merges the versions of an object that are neither evicted nor past their purge time.
    #[inline(never)]
    fn merge_living(
        &mut self,
        key: &Key<'_>,
        object: &ObjectView<'_>,
        check: SpaceCheck,
        now_ms: u64,
    ) -> Result<Merge, Refusal> {
        self.make_room_for_key(key.bytes.len() + object.bytes().len());
        let (mut unpurged, mut unevicted) = (Vec::new(), Vec::new());
        let object = self.gc.without_purgeable(object, &mut unpurged);
        let Some(object) = &object.and_then(|object| self.without_evicted(key, object, &mut unevicted)) else {
            self.counts.merges_unchanged += 1;
            return Ok(Merge::Done(Merged { changed: false, after: None }));
        };
        self.merge_or_wait(key, object, check, now_ms)
    }

    #[inline(always)]
    fn merge_or_wait(
        &mut self,
        key: &Key<'_>,
        object: &ObjectView<'_>,
        check: SpaceCheck,
        now_ms: u64,
    ) -> Result<Merge, Refusal> {
        match self.try_merge(key, object, None, check, now_ms)? {
            MergeAttempt::Done(merged) => Ok(Merge::Done(merged)),
            MergeAttempt::NeedsRead(plan) => self.wait_for_read(key, object, check, plan),
        }
    }

    fn wait_for_read(
        &mut self,
        key: &Key<'_>,
        object: &ObjectView<'_>,
        check: SpaceCheck,
        plan: ReadPlan,
    ) -> Result<Merge, Refusal> {
        if self.waiting_merges.len() >= self.config.limits.reads_max {
            self.counts.stalls += 1;
            return Err(Refusal::Stall);
        }
        self.counts.merge_reads += 1;
        let ticket = self.waiting_merges.next_ticket();
        self.waiting_merges.insert(ticket, WaitingMerge::new(key, object, check));
        Ok(Merge::NeedsRead { ticket, plan })
    }

    /// Resumes a waiting merge with the record read for its plan. After a refusal the merge keeps waiting: retry. If
    /// the key's record has changed meanwhile, another read may be needed.
    pub fn merge_with(&mut self, ticket: MergeTicket, fetched: &Rc<Record>, now_ms: u64) -> Result<Merge, Refusal> {
        self.go_on(ticket, Some(fetched), now_ms)
    }

    /// Restarts a waiting merge whose record disappeared before it could be read.
    pub fn merge_again(&mut self, ticket: MergeTicket, now_ms: u64) -> Result<Merge, Refusal> {
        self.go_on(ticket, None, now_ms)
    }

    fn go_on(&mut self, ticket: MergeTicket, fetched: Option<&Rc<Record>>, now_ms: u64) -> Result<Merge, Refusal> {
        let waiting = self.waiting_merges.remove(ticket);
        let tried = self.try_merge(&waiting.key(), &waiting.object(), fetched, waiting.check, now_ms);
        if !matches!(tried, Ok(MergeAttempt::Done(_))) {
            self.waiting_merges.insert(ticket, waiting);
        }
        tried.map(|tried| match tried {
            MergeAttempt::Done(merged) => Merge::Done(merged),
            MergeAttempt::NeedsRead(plan) => Merge::NeedsRead { ticket, plan },
        })
    }

    /// Visits a key's objects whose merge waits for a read. [`Engine::versions`] includes them; [`Engine::object`] does
    /// not yet.
    pub fn waiting_objects(&self, key: &Key<'_>, visit: impl FnMut(ObjectView<'_>)) {
        self.waiting_merges.objects(key.hash).for_each(visit);
    }

    /// Abandons a waiting merge. Its object is not stored.
    pub fn abandon_merge(&mut self, ticket: MergeTicket) {
        drop(self.waiting_merges.remove(ticket));
    }

    fn try_merge(
        &mut self,
        key: &Key<'_>,
        object: &ObjectView<'_>,
        fetched: Option<&Rc<Record>>,
        check: SpaceCheck,
        now_ms: u64,
    ) -> Result<MergeAttempt, Refusal> {
        let counted = self.counted(key, now_ms);
        if let Some(only) = object.only_sibling()
            && self.is_superseded(key, &counted, only.dot, object.context())
        {
            return self.replace(key, object, only, &counted, check, now_ms).map(MergeAttempt::Done);
        }
        self.join(key, object, fetched, &counted, check, now_ms)
    }

    /// Fast check that a merge with a single version leaves nothing of the stored state. Also false if the index alone
    /// cannot decide.
    #[inline(always)]
    fn is_superseded(&self, key: &Key<'_>, counted: &KeyPresence, dot: Dot, context: ContextView<'_>) -> bool {
        let (floor, covers) = (context.floor(), |dot| context.covers(dot) || mutated(Mutation::UnseenReplaced));
        self.flush_all.newest().is_none_or(|marker| marker <= floor && marker < dot.clock)
            && match &counted.entry {
                Some(entry) => self.keydir.is_superseded(key.partition, entry, dot, floor, covers),
                None => !counted.known,
            }
    }

    /// Stores an object that supersedes the stored state.
    #[inline(always)]
    fn replace(
        &mut self,
        key: &Key<'_>,
        object: &ObjectView<'_>,
        only: SiblingRef<'_>,
        counted: &KeyPresence,
        check: SpaceCheck,
        now_ms: u64,
    ) -> Result<Merged, Refusal> {
        debug_assert!(
            mutated(Mutation::UnseenReplaced) || {
                let (mut stored, incoming) = (self.stored_versions(key), Versions::of_object(object));
                !stored.is_unchanged_by(&incoming) && stored.take_in(&incoming) && stored == incoming
            },
            "the general merge has the same result"
        );
        self.check_merge(key, only.value.unwrap_or_default(), only.value.is_none(), counted, check)?;
        let seen = object.context();
        let is_implied = |(actor, clock)| Dot::new(clock, actor) == only.dot;
        let after = match only {
            // Without its implied entry, the record of a lasting value can take the place of the one before it.
            SiblingRef {
                dot,
                value: Some(value),
                value_dot,
                expires_at_ms: 0,
                ends_at_ms: ends_at_ms @ (0 | PINNED_MS),
            } if seen.entries().all(is_implied) => {
                let fields = RecordFields {
                    value,
                    value_dot,
                    ends_at_ms,
                    ..RecordFields::bare(key, Kind::Value, dot, seen.floor())
                };
                self.store_merged(key, &fields, only.value, counted, check)?
            }
            _ => {
                let context = seen.to_context();
                let fields = fields_of_only(key, without_idle_expiry(only), &context);
                self.store_merged(key, &fields, only.value, counted, check)?
            }
        };
        self.adopt_clocks([only.dot].into_iter(), now_ms);
        self.counts.merges += 1;
        Ok(Merged { changed: true, after })
    }

    /// Stores the record of a single version with this value. Returns the commit that a reply waits for.
    #[inline(always)]
    fn store_merged(
        &mut self,
        key: &Key<'_>,
        fields: &RecordFields<'_>,
        value: Option<&[u8]>,
        counted: &KeyPresence,
        check: SpaceCheck,
    ) -> Result<Option<Commit>, Refusal> {
        let bytes = self.check_length(fields)?;
        let destination = self.destination_for(bytes, value, check)?;
        Ok(self.store_record(key, fields, bytes, destination, counted))
    }

    /// Admission control for a merge whose incoming value is `newest`. `deletes`: it leaves only tombstones.
    #[inline(always)]
    fn check_merge(
        &mut self,
        key: &Key<'_>,
        newest: &[u8],
        deletes: bool,
        counted: &KeyPresence,
        check: SpaceCheck,
    ) -> Result<(), Refusal> {
        if self.hints.is_drop_pending(key.hash) {
            self.counts.stalls += 1;
            return Err(Refusal::Stall);
        }
        let frees = deletes || value::only_removes(newest);
        let grows = || !counted.known && !value::is_hidden(newest) || self.grows_collection(newest);
        match check {
            SpaceCheck::Required => self.check_may_write(grows(), frees),
            SpaceCheck::Admitted => self.check_admitted(!counted.known && newest.is_empty(), frees),
        }
    }

    /// The general merge.
    #[inline(never)]
    fn join(
        &mut self,
        key: &Key<'_>,
        object: &ObjectView<'_>,
        fetched: Option<&Rc<Record>>,
        counted: &KeyPresence,
        check: SpaceCheck,
        now_ms: u64,
    ) -> Result<MergeAttempt, Refusal> {
        let incoming = Versions::of_object(object);
        let mut merged = self.stored_versions(key);
        let is_known = merged.is_unchanged_by(&incoming)
            && (self.partitions.is_hints(key.partition) || !self.keyspaces.has_stored_loser(key, &merged, object));
        let damaged = if is_known { self.repaired_by(key, &merged, object) } else { None };
        if is_known && damaged.is_none() || !merged.take_in(&incoming) {
            match is_known {
                true => self.restore_tombstone(key),
                false => self.purge_expired_remainder(key),
            }
            self.counts.merges_unchanged += 1;
            let after = match super::trees::has_stable_value(object) {
                true => self.hurry_commit(key),
                false => self.open_commit(key).and_then(|commit| self.wait_for(commit)),
            };
            return Ok(MergeAttempt::Done(Merged { changed: false, after }));
        }
        debug_assert!(merged.includes(&incoming), "a merge loses nothing of what it takes in");
        let newest = object.latest().and_then(|latest| latest.value).unwrap_or_default();
        self.check_merge(key, newest, merged.siblings.iter().all(|version| version.deletes), counted, check)?;
        if !merged.context.fits() {
            let max = self.config.limits.record_bytes_max();
            return Err(Refusal::TooLarge { bytes: merged.context.encoded_bytes(), max });
        }
        let has_all = merged.siblings.iter().all(|version| version.deletes || value_in(object, version.dot).is_some());
        let joined = match has_all {
            true => None,
            false => match self.join_stored(key, &merged, object, fetched) {
                Ok(joined) => joined,
                Err(plan) => return Ok(MergeAttempt::NeedsRead(plan)),
            },
        };
        let source = joined.as_deref().map_or(*object, ObjectView::checked_before);
        // On a hash collision the stored state belongs to another key, and is ignored.
        let merged = if has_all || joined.is_some() { merged } else { incoming };
        self.write_merged(key, &merged, &source, counted, check).map(|after| {
            self.adopt_clocks(merged.siblings.iter().map(|version| version.dot), now_ms);
            self.counts.merges += 1;
            if let Some(place) = damaged {
                self.counts.records_repaired += 1;
                self.mark_file_damaged(key.partition, place);
            }
            debug_assert!(self.stored_versions(key).includes(&merged), "a merge is visible at once");
            MergeAttempt::Done(Merged { changed: true, after })
        })
    }

    /// The location of a key's damaged record, if `object` has all values needed to rewrite the `stored` versions.
    fn repaired_by(&self, key: &Key<'_>, stored: &Versions, object: &ObjectView<'_>) -> Option<Place> {
        let entry = self.damaged_entry(key.partition, IndexHash::of(key.hash))?;
        let has_all = stored.siblings.iter().all(|version| version.deletes || value_in(object, version.dot).is_some());
        (has_all && !entry.is_gone() && self.pending.get(key.hash).is_none()).then_some(entry.place)
    }

    /// Encodes an object with all live values of the result; `None` if the stored record belongs to another key.
    fn join_stored(
        &mut self,
        key: &Key<'_>,
        merged: &Versions,
        object: &ObjectView<'_>,
        fetched: Option<&Rc<Record>>,
    ) -> Result<Option<Vec<u8>>, ReadPlan> {
        let missing = |dot: &Dot| value_in(object, *dot).is_none();
        let live = merged.siblings.iter().filter(|version| !version.deletes).map(|version| version.dot);
        let wanted: SmallVec<[Dot; 2]> = live.filter(missing).collect();
        let core = self.config.core;
        let record = self.stored_record((key.partition, key.hash), &wanted, fetched)?;
        if record.key() != key.bytes {
            // Otherwise the key's own state would be taken for another key's, and dropped.
            assert!(IndexHash::of(record.hash()) == IndexHash::of(key.hash), "the index names the record of this hash");
            tracing::error!(core, partition = key.partition, "two keys share 72 bits of hash: one replaces the other");
            self.counts.hash_collisions += 1;
            return Ok(None);
        }
        let stored = |dot| record.sibling(dot).filter(|sibling| sibling.value.is_some());
        let siblings = siblings_of(merged, |dot| value_in(object, dot).or_else(|| stored(dot)));
        let mut joined = Vec::new();
        encode_object(&merged.context, siblings, &mut joined);
        Ok(Some(joined))
    }

    /// Writes a result whose live values are all in `source`. Returns the commit that a reply waits for.
    fn write_merged(
        &mut self,
        key: &Key<'_>,
        merged: &Versions,
        source: &ObjectView<'_>,
        counted: &KeyPresence,
        check: SpaceCheck,
    ) -> Result<Option<Commit>, Refusal> {
        let siblings: SmallVec<[_; 4]> = siblings_of(merged, |dot| value_in(source, dot)).collect();
        // A hint keeps all siblings, so that only replicas count the discarded ones.
        let is_replica = !self.partitions.is_hints(key.partition);
        let winners = self.keyspaces.winners(key, &siblings).filter(|_| is_replica);
        let kept = winners.as_deref().unwrap_or(&siblings);
        let forgetful = (mutated(Mutation::DiscardNotWritten) && kept.len() < siblings.len())
            .then(|| self.stored_versions(key))
            .filter(|stored| kept.iter().all(|sibling| stored.has(sibling.dot)));
        let mut body = Vec::new();
        let fields = fields_of(key, kept, &forgetful.as_ref().unwrap_or(merged).context, &mut body);
        let bytes = self.check_length(&fields)?;
        let newest = source.latest().and_then(|latest| latest.value);
        let destination = self.destination_for(bytes, newest, check)?;
        self.counts.siblings_written += u64::from(kept.len() > 1);
        if siblings.len() > 1 && is_replica {
            self.keyspaces.note_conflict(key, siblings.len(), kept.len());
        }
        Ok(self.store_record(key, &fields, bytes, destination, counted))
    }

    /// Advances the hybrid logical clock past other nodes' dots. Clocks far ahead are ignored, so that one wrong clock
    /// does not spread through the cluster. Only a write that replaces such a version gets a dot above it.
    ///
    /// A cache adopts every clock. It evicts in their order, so the writes of a node that lags would go first.
    pub(crate) fn adopt_clocks(&mut self, dots: impl Iterator<Item = Dot>, now_ms: u64) {
        let latest = Clock::from_unix_ms(now_ms.saturating_add(self.config.limits.clock_adopt_ms), 0);
        for dot in dots {
            self.dots.highest = self.dots.highest.max(dot.clock);
            if dot.clock <= latest || self.evicts() {
                self.dots.clock.observe(dot.clock);
            }
        }
    }
}

/// The sibling of this dot, if it has a value.
fn value_in<'a>(object: &ObjectView<'a>, dot: Dot) -> Option<SiblingRef<'a>> {
    object.sibling(dot).filter(|sibling| sibling.value.is_some())
}

/// The record fields for `siblings` and their context. Several siblings are encoded into `body`.
pub(crate) fn fields_of<'a>(
    key: &Key<'a>,
    siblings: &[SiblingRef<'a>],
    context: &'a Context,
    body: &'a mut Vec<u8>,
) -> RecordFields<'a> {
    if let [only] = siblings {
        return fields_of_only(key, *only, context);
    }
    let dot = siblings.last().map_or_else(|| highest_dot(context), |latest| latest.dot);
    encode_object(context, siblings.iter().copied(), body);
    RecordFields { value: body, ..RecordFields::bare(key, Kind::Siblings, dot, context.floor()) }
}

/// The record fields for a single version and its context.
#[inline]
fn fields_of_only<'a>(key: &Key<'a>, only: SiblingRef<'a>, context: &'a Context) -> RecordFields<'a> {
    let kind = if only.value.is_some() { Kind::Value } else { Kind::Tombstone };
    RecordFields {
        expires_at_ms: only.expires_at_ms,
        context: context.entries(),
        value_dot: only.value_dot,
        ends_at_ms: only.ends_at_ms,
        value: only.value.unwrap_or_default(),
        ..RecordFields::bare(key, kind, only.dot, context.floor())
    }
}

/// Encodes an object as the record that a store would write; `None` if it is too long.
pub fn object_record(key: &Key<'_>, object: &ObjectView<'_>) -> Option<Vec<u8>> {
    let (context, mut body) = (object.context().to_context(), Vec::new());
    let siblings: Vec<SiblingRef<'_>> = object.siblings().map(without_idle_expiry).collect();
    let fields = fields_of(key, &siblings, &context, &mut body);
    if key.bytes.len() > record::KEY_BYTES_MAX || fields.value.len() > record::VALUE_BYTES_MAX {
        return None;
    }
    Some(record::to_vec(&fields))
}

/// The dot of a record without siblings: the largest that its context covers.
pub(crate) fn highest_dot(context: &Context) -> Dot {
    let newest = context.entries().iter().map(|(actor, clock)| Dot::new(*clock, *actor)).max();
    newest.unwrap_or_else(|| Dot::new(context.floor(), annulus_object::Actor::from_raw(0)))
}

/// Clears the expiry time of a tombstone, which never expires.
pub(crate) fn without_idle_expiry(sibling: SiblingRef<'_>) -> SiblingRef<'_> {
    let expires_at_ms = if sibling.value.is_some() { sibling.expires_at_ms } else { 0 };
    SiblingRef { expires_at_ms, ..sibling }
}
