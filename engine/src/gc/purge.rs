//! What ends by itself: a value that has expired loses its bytes, and a version that hides nothing any more leaves.
//!
//! ```text
//! expiry ──▶ noted: not shown, not counted ──▶ passed everywhere: its bytes are garbage ──▶ its end has passed everywhere: it leaves
//! ```
//!
//! A version *ends* when it has expired, and so has everything that it ever replaced ([`annulus_object::Sibling::ends_at_ms`]). Then it
//! protects from nothing, and each store lets go of it alone. Nothing is written for that: a start finds the record again, and lets go
//! of it once more. Older records of the key have ended as well, so none of them comes back. There is one exception: a key was deleted for
//! good, all owners have forgotten that (`gc::horizon`), and then it was written again. Of such a key the entry stays until older records have
//! gone ([`Flags::HIDES`]).
//!
//! An instant has passed everywhere when the store is told so ([`Engine::settle`]): this node's own clock may be wrong.
//!
//! Invariant: all stores leave a version out of their trees from the same cut on, whenever they let go of it.

use annulus_object::{Actor, Clock, Dot, ObjectView, SiblingRef, Version, encode_object};
use smallvec::SmallVec;

use crate::disk::Disk;
use crate::engine::Engine;
use crate::format::record::{self, Kind, RecordFields, RecordRef};
use crate::index::side_table::Extra;
use crate::index::{Entry, Flags, IndexHash};

impl<D: Disk> Engine<D> {
    /// The clocks of most members have come to this instant, in Unix milliseconds; 0 while that is not known. It may go back, when
    /// clocks are set right.
    pub fn settle(&mut self, come_ms: u64) {
        let limits = &self.config.limits;
        self.passed_ms = come_ms.saturating_sub(limits.passed_after_ms);
        // No partition's floor is higher, so no stamp of this node is below one, however slow its clock is.
        let horizon_ms = (come_ms + limits.clock_adopt_ms).saturating_sub(limits.hint_age_ms);
        self.clock.observe(Clock::from_unix_ms(horizon_ms, 0));
    }

    /// Lets go of what has ended, and of the bytes of values that have expired; whether there was anything.
    pub(crate) fn purge_due(&mut self, most: usize) -> bool {
        let mut due = Vec::new();
        self.side.passed(self.passed_ms, most, &mut due);
        for &(partition, hash) in &due {
            let entry = self.index.get(partition, hash).expect("what ends is indexed");
            let extra = self.side.get(partition, hash).expect("what ends is in the side table");
            if entry.has_siblings() {
                self.purge_due_siblings(partition, &entry);
            } else if (1..=self.passed_ms).contains(&extra.ends_at_ms) {
                let versions = self.versions_of_entry(partition, &entry).siblings;
                self.purge_key(partition, &entry, &versions);
            } else {
                self.drop_value(partition, &entry);
            }
        }
        !due.is_empty()
    }

    /// Each sibling leaves by itself, whatever is beside it.
    fn purge_due_siblings(&mut self, partition: u16, entry: &Entry) {
        let extra = self.side.get(partition, entry.hash).expect("siblings are in the side table");
        let has_ended = |version: &&Version| version.has_ended(self.passed_ms);
        let purged: SmallVec<[Version; 2]> = extra.siblings.iter().filter(has_ended).copied().collect();
        let left: SmallVec<[Version; 2]> =
            extra.siblings.iter().filter(|version| !has_ended(version)).copied().collect();
        assert!(!purged.is_empty(), "a sibling was waited for");
        match self.keep_siblings(partition, entry, &purged, &left) {
            true => self.tree_remove_purged(partition, entry.hash, &purged),
            false => self.purge_key(partition, entry, &purged),
        }
    }

    /// Of a key's siblings some have gone, and these are left. False where there are none: then nothing was changed.
    pub(crate) fn keep_siblings(
        &mut self,
        partition: u16,
        entry: &Entry,
        purged: &[Version],
        left: &[Version],
    ) -> bool {
        let extra = self.side.get(partition, entry.hash).expect("siblings are in the side table");
        assert!(extra.siblings.len() == purged.len() + left.len(), "each sibling stays or goes");
        let Some(latest) = left.last().copied() else { return false };
        let (actor, context, database) = (extra.actor, extra.context.to_vec(), extra.database);
        // Where it is not known when the latest of them expires, that is no later than its end.
        let is_newest_left = extra.siblings.last().is_some_and(|newest| newest.dot == latest.dot);
        let (expires_at_ms, has_expired) = match is_newest_left {
            true => (extra.expires_at_ms, extra.has_expired),
            false if latest.deletes => (0, false),
            false if latest.expires_at_ms > 0 => (latest.expires_at_ms, false),
            false => (latest.ends_at_ms, false),
        };
        let rest =
            Extra { expires_at_ms, has_expired, ends_at_ms: 0, actor, context: &context, siblings: left, database };
        self.side.set(partition, entry.hash, rest);
        if !is_newest_left {
            let flags = entry.flags.without(Flags::TOMBSTONE).without(Flags::EXPIRED);
            let flags = if latest.deletes { flags.with(Flags::TOMBSTONE) } else { flags };
            let updated = self.index.update(partition, entry.hash, |entry| entry.flags = flags);
            assert!(updated.is_some(), "the key is indexed");
        }
        true
    }

    /// Notes when siblings expire, as their record tells. Runs do not tell that which older programs have written.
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
        let (actor, context, ends_at_ms) = (extra.actor, extra.context.to_vec(), extra.ends_at_ms);
        let database = extra.database;
        let newest = siblings.last().map_or(0, |newest| newest.expires_at_ms);
        let (expires_at_ms, has_expired) = match extra.expires_at_ms {
            0 => (newest, false),
            known => (known, extra.has_expired),
        };
        let learnt =
            Extra { expires_at_ms, has_expired, ends_at_ms, actor, context: &context, siblings: &siblings, database };
        self.side.set(partition, hash, learnt);
    }

    /// A key's last versions have ended: nothing of it is left.
    fn purge_key(&mut self, partition: u16, entry: &Entry, versions: &[Version]) {
        assert!(versions.iter().all(|version| version.has_ended(self.passed_ms)), "what has not ended stays");
        self.counts.ended += 1;
        if entry.flags.contains(Flags::HIDES) {
            self.mark_purged(partition, entry);
            return self.tree_remove_purged(partition, entry.hash, versions);
        }
        assert!(self.index.remove(partition, entry.hash).is_some(), "the key is indexed");
        match self.is_memory() {
            true => self.store.remove(entry.place.raw()),
            false => self.lost(partition, entry),
        }
        assert!(self.side.remove(partition, entry.hash), "what ends is in the side table");
        self.tree_remove_purged(partition, entry.hash, versions);
    }

    /// A value has expired everywhere: it goes on as a version that deletes.
    fn drop_value(&mut self, partition: u16, entry: &Entry) {
        assert!(entry.flags.contains(Flags::EXPIRED), "a value is dropped when its expiry was noted");
        if self.is_memory() {
            let tombstone = as_tombstone(&self.record_in_memory(partition, entry, None));
            return self.enter_in_memory(partition, tombstone);
        }
        self.convert_to_tombstone(partition, entry);
    }

    /// Only a tombstone is needed of a value that has expired: its bytes are garbage, and go when their file is compacted.
    pub(crate) fn convert_to_tombstone(&mut self, partition: u16, entry: &Entry) {
        let extra = self.side.get(partition, entry.hash).expect("what expires is in the side table");
        let (actor, ends_at_ms, context) = (extra.actor, extra.ends_at_ms, extra.context.to_vec());
        let rest = Extra { actor, ends_at_ms, context: &context, ..Extra::default() };
        let keeps_extra = !rest.is_empty();
        self.side.set(partition, entry.hash, rest);
        let updated = self.index.update(partition, entry.hash, |entry| {
            entry.flags = entry.flags.with(Flags::TOMBSTONE).with(Flags::SPENT).without(Flags::EXPIRED);
            if !keeps_extra {
                entry.flags = entry.flags.without(Flags::EXTRA);
            }
        });
        self.lost(partition, entry);
        self.gained(partition, &updated.expect("the key is indexed"));
    }

    /// What is to be merged of an object: all of it where nothing has ended. `None` where all of it has.
    pub(crate) fn without_purgeable<'a>(
        &self,
        object: &ObjectView<'a>,
        rest: &'a mut Vec<u8>,
    ) -> Option<ObjectView<'a>> {
        let has_ended = |sibling: &SiblingRef<'_>| sibling.has_ended(self.passed_ms);
        if !object.has_ends() || !object.siblings().any(|sibling| has_ended(&sibling)) {
            return Some(*object);
        }
        let mut left = object.siblings().filter(|sibling| !has_ended(sibling)).peekable();
        left.peek()?;
        encode_object(&object.context().to_context(), left, rest);
        Some(ObjectView::checked_before(rest))
    }

    /// Versions have left by themselves. Every store leaves them out from the cut on at which they may go, whenever it comes to that.
    fn tree_remove_purged(&mut self, partition: u16, hash: IndexHash, versions: &[Version]) {
        let after_ms = self.config.limits.passed_after_ms;
        let gone_from = |version: &Version| Clock::from_unix_ms(version.ends_at_ms.saturating_add(after_ms), 0);
        self.tree_remove_at(partition, hash, versions.iter().map(|version| (version.dot, gone_from(version))));
    }

    /// Whether everything that a record says has ended.
    pub(crate) fn has_ended(&self, record: &RecordRef<'_>) -> bool {
        record.has_ends() && record.siblings().all(|sibling| sibling.has_ended(self.passed_ms))
    }
}

/// The record of a value that is over, without the value.
pub(crate) fn as_tombstone(record: &RecordRef<'_>) -> Vec<u8> {
    let context: Vec<_> = record.context_entries().collect();
    let fields = fields_of_single(record, &context);
    let fields = RecordFields { kind: Kind::Tombstone, expires_at_ms: 0, value_dot: None, value: &[], ..fields };
    let mut bytes = vec![0; record::encoded_bytes(&fields)];
    record::encode(&fields, &mut bytes);
    bytes
}

/// The fields of a record of one value, whose writer had seen what `context` says.
pub(crate) fn fields_of_single<'a>(record: &RecordRef<'a>, context: &'a [(Actor, Clock)]) -> RecordFields<'a> {
    assert!(record.kind() == Kind::Value, "of siblings the object says what was seen");
    let only = record.siblings().next().expect("there is one version");
    RecordFields {
        dot: record.dot(),
        hash: record.hash(),
        partition: record.partition(),
        partition_incarnation: record.partition_incarnation(),
        kind: Kind::Value,
        floor: record.floor(),
        expires_at_ms: only.expires_at_ms,
        context,
        value_dot: only.value_dot,
        ends_at_ms: only.ends_at_ms,
        key: record.key(),
        value: record.body(),
    }
}
