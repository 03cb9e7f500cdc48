//! Purging by time: an expired value loses its bytes, and a version is removed at its purge time.
//!
//! ```text
//! expiry ──▶ hidden and uncounted ──▶ passed on all nodes: bytes are garbage ──▶ purge time passed on all: removed
//! ```
//!
//! A version's *purge time* is when it and everything it ever superseded have expired
//! ([`annulus_object::Sibling::ends_at_ms`]). It then shadows no live data, and each store purges it independently.
//! Purging writes nothing: recovery finds the record again and purges it again. The key's older records are past their
//! purge times too, so none reappears. The exception is a key that was deleted, purged on all replicas (`gc::horizon`)
//! and then written again: its entry stays until the older records are gone ([`Flags::HIDES`]).
//!
//! The caller reports which time has passed on all nodes ([`Engine::settle`]), because this node's own clock may be
//! wrong.
//!
//! Invariant: all stores omit a version from their Merkle trees from the same cutoff epoch on, whenever each purges it.

use annulus_object::{Actor, Clock, Version};

use crate::disk::Disk;
use crate::engine::Engine;
use crate::format::record::{self, Kind, RecordFields, RecordRef};
use crate::index::side_table::Extra;
use crate::index::versions::SiblingDots;
use crate::index::{Entry, Flags, IndexHash};

impl<D: Disk> Engine<D> {
    /// Reports the time, in Unix milliseconds, that the clocks of a majority of members have reached; 0 while unknown.
    /// It may go back when clocks are corrected.
    pub fn settle(&mut self, come_ms: u64) {
        let limits = &self.config.limits;
        self.gc.passed_ms = come_ms.saturating_sub(limits.passed_after_ms);
        // No GC horizon is higher, so this node assigns no dot below one, however slow its clock is. The last quarter
        // of a hint's age is the least life of a new tombstone, in which WATCH reads it.
        let horizon_ms = (come_ms + limits.clock_adopt_ms).saturating_sub(limits.hint_age_ms / 4 * 3);
        self.dots.clock.observe(Clock::from_unix_ms(horizon_ms, 0));
    }

    /// Purges versions whose purge time has passed, and drops the bytes of expired values. Returns whether any were
    /// due.
    pub(crate) fn purge_due(&mut self, most: usize) -> bool {
        let mut due = Vec::new();
        self.keydir.side.passed(self.gc.passed_ms, most, &mut due);
        for &(partition, hash) in &due {
            let entry = self.keydir.index.get(partition, hash).expect("a purged key is indexed");
            let extra = self.keydir.side.get(partition, hash).expect("a purged key is in the side table");
            if entry.has_siblings() {
                self.purge_due_siblings(partition, &entry);
            } else if (1..=self.gc.passed_ms).contains(&extra.ends_at_ms) {
                let versions = self.keydir.versions_of_entry(partition, &entry).siblings;
                self.purge_key(partition, &entry, &versions);
            } else {
                self.drop_value(partition, &entry);
            }
        }
        !due.is_empty()
    }

    /// Purges each sibling whose purge time has passed, independently of the others.
    fn purge_due_siblings(&mut self, partition: u16, entry: &Entry) {
        let extra = self.keydir.side.get(partition, entry.hash).expect("siblings are in the side table");
        let has_ended = |version: &Version| version.has_ended(self.gc.passed_ms);
        let (purged, left): (SiblingDots, SiblingDots) = extra.siblings.iter().copied().partition(has_ended);
        assert!(!purged.is_empty(), "a sibling was waited for");
        match self.keydir.keep_siblings(partition, entry, &purged, &left) {
            true => self.tree_remove_purged(partition, entry.hash, &purged),
            false => self.purge_key(partition, entry, &purged),
        }
    }

    /// Purges a key whose last versions have passed their purge time.
    fn purge_key(&mut self, partition: u16, entry: &Entry, versions: &[Version]) {
        assert!(versions.iter().all(|version| version.has_ended(self.gc.passed_ms)), "only due versions are purged");
        self.counts.ended += 1;
        if entry.flags.contains(Flags::HIDES) {
            self.mark_purged(partition, entry);
            return self.tree_remove_purged(partition, entry.hash, versions);
        }
        assert!(self.keydir.index.remove(partition, entry.hash).is_some(), "the key is indexed");
        self.release_record(partition, entry);
        assert!(self.keydir.side.remove(partition, entry.hash), "a purged key is in the side table");
        self.tree_remove_purged(partition, entry.hash, versions);
    }

    /// Replaces a value that has expired on all nodes by a tombstone.
    fn drop_value(&mut self, partition: u16, entry: &Entry) {
        assert!(entry.flags.contains(Flags::EXPIRED), "a value is dropped when its expiry was noted");
        if !self.rewrite_now(partition, entry, |record| Some(as_tombstone(record))) {
            self.convert_to_tombstone(partition, entry);
        }
    }

    /// Turns an expired value's entry into a tombstone. The value's bytes are garbage until their file is compacted.
    pub(crate) fn convert_to_tombstone(&mut self, partition: u16, entry: &Entry) {
        let extra = self.keydir.side.get(partition, entry.hash).expect("an expiring key has a side row");
        let (actor, ends_at_ms, context) = (extra.actor, extra.ends_at_ms, extra.context.to_vec());
        let rest = Extra { actor, ends_at_ms, context: &context, ..Extra::default() };
        let keeps_extra = !rest.is_empty();
        self.keydir.side.set(partition, entry.hash, rest);
        self.update_entry(partition, entry, |entry| {
            entry.flags = entry.flags.with(Flags::TOMBSTONE).with(Flags::SPENT).without(Flags::EXPIRED);
            if !keeps_extra {
                entry.flags = entry.flags.without(Flags::EXTRA);
            }
        });
    }

    /// Removes purged versions from the Merkle tree as of the cutoff epoch at which they became purgeable, so that all
    /// stores agree.
    fn tree_remove_purged(&mut self, partition: u16, hash: IndexHash, versions: &[Version]) {
        let after_ms = self.config.limits.passed_after_ms;
        let gone_from = |version: &Version| Clock::from_unix_ms(version.ends_at_ms.saturating_add(after_ms), 0);
        self.keydir.tree_remove_at(partition, hash, versions.iter().map(|version| (version.dot, gone_from(version))));
    }
}

/// Re-encodes an expired value's record as a tombstone.
pub(crate) fn as_tombstone(record: &RecordRef<'_>) -> Vec<u8> {
    let context: Vec<_> = record.context_entries().collect();
    record::to_vec(&tombstone_fields(record, &context))
}

/// The fields of the tombstone that takes the place of a single-value record.
pub(crate) fn tombstone_fields<'a>(record: &RecordRef<'a>, context: &'a [(Actor, Clock)]) -> RecordFields<'a> {
    let fields = fields_of_single(record, context);
    RecordFields { kind: Kind::Tombstone, expires_at_ms: 0, value_dot: None, value: &[], ..fields }
}

/// The fields of a single-value record, with `context` as its causal context.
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
