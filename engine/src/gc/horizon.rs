//! Tombstone garbage collection by GC horizon (`floor` in the API).
//!
//! A partition's GC horizon is a clock. The node that compares the replicas raises it once all of them have every live
//! version up to it. A tombstone at or below it then protects against no other node: it leaves the partition's Merkle
//! tree and is never sent again. On this disk it may still shadow older records of its key, so its entry stays, flagged
//! as purged ([`Flags::GONE`]), until compaction finds no older record.
//!
//! ```text
//! tombstone ──▶ at or below the GC horizon: in no tree, not sent ──▶ compaction finds nothing older: removed
//! ```
//!
//! GC horizons are kept in memory only. A restarted store has none and learns them from the other replicas, so it never
//! mistakes data lost while it was down for deleted data.
//!
//! Invariant: a GC horizon only rises while the partition is here, and every new dot is above it.

use annulus_object::retention::{self, is_purgeable};
use annulus_object::{Clock, Version};

use crate::disk::Disk;
use crate::engine::{Engine, Key};
use crate::gc::context_pruning::with_pruned_context;
use crate::index::side_table::Extra;
use crate::index::versions::{SiblingDots, Versions};
use crate::index::{Entry, Flags, IndexHash};

impl<D: Disk> Engine<D> {
    /// The GC horizon of one of this core's own partitions: a version at or below it that is not here was superseded or
    /// deleted.
    #[inline]
    pub fn floor(&self, partition: u16) -> Clock {
        self.gc.horizon(partition)
    }

    /// Raises a partition's GC horizon (it never falls) and purges the tombstones up to `horizon`. It does nothing while the
    /// view of a cut keeps the partition, and a later round raises the horizon.
    pub fn raise_floor(&mut self, partition: u16, horizon: Clock) {
        if self.views.holds_gc(partition) {
            return;
        }
        self.gc.set_horizon(partition, horizon.max(self.floor(partition)));
        self.leave_out(partition, horizon);
        self.prune_contexts(partition);
    }

    /// Prunes or counts a partition's prunable contexts after its GC horizon has risen.
    fn prune_contexts(&mut self, partition: u16) {
        // Siblings are few, and one of them replaces the others soon.
        let long =
            self.keydir.prunable_contexts(partition, self.floor(partition)).filter(|entry| !entry.has_siblings());
        let mut long: Vec<Entry> = long.collect();
        long.retain(|entry| !self.rewrite_now(partition, entry, |record| with_pruned_context(record, Clock::MAX)));
        self.gc.count_prunable(partition, &long);
    }

    /// Purges a partition's tombstones up to `horizon` from its Merkle tree, as other replicas have. Returns whether
    /// there were any.
    pub fn leave_out(&mut self, partition: u16, horizon: Clock) -> bool {
        assert!(self.partitions.owned().contains(&partition), "hints are dropped one by one");
        // A later dot at or below the horizon would be mistaken for a deleted version.
        self.dots.clock.observe(horizon);
        if horizon > self.floor(partition) && self.views.holds_gc(partition) {
            return false;
        }
        let mut settled = Vec::new();
        self.visit_purgeable_tombstones(partition, horizon, |entry| settled.push(entry));
        for entry in &settled {
            if entry.has_siblings() {
                let passed_ms = self.gc.passed_ms;
                let all = self.keydir.versions_of_entry(partition, entry).siblings;
                self.purge_siblings(partition, entry, |version| is_purgeable(version, &all, horizon, passed_ms));
            } else {
                self.keydir.tree_remove(partition, entry);
                self.mark_purged(partition, entry);
            }
        }
        !settled.is_empty()
    }

    /// Whether raising a partition's GC horizon to `horizon` would purge a tombstone or prune a context that other
    /// nodes still see, or may let a round collect the metadata of a pinned version.
    pub fn has_forgettable(&self, partition: u16, horizon: Clock) -> bool {
        self.has_pinned(partition)
            || self.has_purgeable_tombstones(partition, horizon)
            || self.keydir.prunable_contexts(partition, horizon).any(|entry| entry.clock > self.floor(partition))
    }

    fn has_purgeable_tombstones(&self, partition: u16, horizon: Clock) -> bool {
        // The common case: no tombstones or siblings, so no scan.
        if self.keydir.index.live_in(partition) == self.keydir.index.len_in(partition)
            && self.keydir.side.len_in(partition) == 0
        {
            return false;
        }
        let mut any = false;
        self.visit_purgeable_tombstones(partition, horizon, |_| any = true);
        any
    }

    fn visit_purgeable_tombstones(&self, partition: u16, horizon: Clock, mut visit: impl FnMut(Entry)) {
        let has_siblings = |entry: &Entry| {
            let siblings = self.keydir.side.get(partition, entry.hash).map_or(&[][..], |extra| extra.siblings);
            siblings.iter().any(|version| is_purgeable(version, siblings, horizon, self.gc.passed_ms))
        };
        // Any other expired value becomes a tombstone first.
        let was_retained = |entry: &Entry| {
            let is_expired = entry.flags.contains(Flags::EXPIRED) && !entry.has_siblings() && !entry.is_gone();
            let is_due =
                |only: &Version| retention::outlives_expiry(only.ends_at_ms) && is_purgeable(only, &[], horizon, 0);
            is_expired && self.keydir.versions_of_entry(partition, entry).siblings.iter().all(is_due)
        };
        self.keydir.index.scan(partition, 0, usize::MAX, |entry| {
            let is_one = entry.clock <= horizon && (entry.is_only_tombstone() || was_retained(&entry));
            if is_one || (entry.has_siblings() && !entry.is_gone() && has_siblings(&entry)) {
                visit(entry);
            }
        });
    }

    /// Purges versions that another replica no longer has. `left` is its state of the key, which is identified by the
    /// index's part of `hash`. A version at or below its `horizon` and absent from `left` has expired, or was
    /// superseded or deleted without this node noticing.
    pub fn bury(&mut self, partition: u16, hash: u128, horizon: Clock, left: &Versions) {
        let hash = IndexHash::of(hash);
        let Some(entry) = self.keydir.index.get(partition, hash).filter(|entry| !entry.is_gone()) else { return };
        // A version that was superseded there stays until its successor arrives and supersedes it here too.
        let is_left_out = |version: &Version| {
            version.dot.clock <= horizon && !left.has(version.dot) && !left.context.covers(version.dot)
        };
        // All replicas had this version when the local horizon was raised, and no version has superseded it here.
        let (own_horizon, now_ms) = (self.floor(partition), self.now_ms);
        let is_held = |version: &Version| version.dot.clock <= own_horizon && !version.is_over(now_ms);
        let versions = self.keydir.versions_of_entry(partition, &entry).siblings;
        if versions.iter().any(|version| is_left_out(version) && is_held(version)) {
            let core = self.config.core;
            tracing::error!(
                core,
                partition,
                "another replica has lost a value below the GC horizon: this replica keeps it"
            );
            // Or it has expired, and its run's footer lacks the siblings' expiry times. A compaction reads them from
            // the record.
            if entry.has_siblings() && entry.place.is_cold() {
                self.partition_files.set_mut(partition).must_compact = true;
                self.pacing.compacts_purged = true;
            }
        }
        self.purge_versions(partition, &entry, |version| is_left_out(version) && !is_held(version));
    }

    /// Removes the versions that match `is_over` from a key's entry and from the Merkle tree.
    fn purge_versions(&mut self, partition: u16, entry: &Entry, is_over: impl Fn(&Version) -> bool) {
        if self.views.holds_gc(partition) {
            return;
        }
        if entry.has_siblings() {
            self.purge_siblings(partition, entry, is_over);
        } else if self.keydir.versions_of_entry(partition, entry).siblings.iter().all(is_over) {
            self.keydir.tree_remove(partition, entry);
            self.mark_purged(partition, entry);
        }
    }

    /// Purges each sibling that matches `is_over`, independently of the others.
    pub(crate) fn purge_siblings(&mut self, partition: u16, entry: &Entry, is_over: impl Fn(&Version) -> bool) {
        let extra = self.keydir.side.get(partition, entry.hash).expect("siblings are in the side table");
        let (purged, left): (SiblingDots, SiblingDots) = extra.siblings.iter().copied().partition(is_over);
        if purged.is_empty() {
            return;
        }
        if !self.keydir.keep_siblings(partition, entry, &purged, &left) {
            self.mark_purged(partition, entry);
        }
        let purged = purged.iter().map(|version| (version.dot, version.dot.clock));
        self.keydir.tree_remove_at(partition, entry.hash, purged);
    }

    /// Marks a key as purged once it has left the Merkle tree. Its entry only shadows older records.
    pub(crate) fn mark_purged(&mut self, partition: u16, entry: &Entry) {
        if !self.keeps_purged_entries(partition) {
            // An empty hint could never be handed off, and would hold back every GC horizon.
            assert!(self.keydir.index.remove(partition, entry.hash).is_some(), "the key is indexed");
            self.keydir.side.remove(partition, entry.hash);
            return self.release_record(partition, entry);
        }
        let extra = self.keydir.extra_of(partition, entry).unwrap_or_default();
        let (actor, context) = (extra.actor, extra.context.to_vec());
        let rest = Extra { actor, context: &context, ..Extra::default() };
        let flags = if rest.is_empty() { Flags::GONE } else { Flags::GONE.with(Flags::EXTRA) };
        if entry.flags.contains(Flags::EXTRA) {
            self.keydir.side.set(partition, entry.hash, rest);
        }
        self.update_entry(partition, entry, |entry| entry.flags = flags);
    }

    /// Turns a purged entry back into a tombstone, because another node still has versions that this store knows to be
    /// superseded. All replicas later purge it together. This happens only while the GC horizon is unknown here.
    pub(crate) fn restore_tombstone(&mut self, key: &Key<'_>) {
        let hash = IndexHash::of(key.hash);
        let Some(entry) = self.keydir.index.get(key.partition, hash).filter(Entry::is_gone) else { return };
        if self.pending.get(key.hash).is_some() {
            return;
        }
        let flags = Flags::TOMBSTONE.with(Flags::SPENT);
        let flags = if entry.flags.contains(Flags::EXTRA) { flags.with(Flags::EXTRA) } else { flags };
        let updated = self.update_entry(key.partition, &entry, |entry| entry.flags = flags);
        self.keydir.tree_insert(key.partition, hash, self.keydir.dot_of(key.partition, &updated), None);
    }

    /// Handles a key for which this store and another have each purged all that the other still has. Their Merkle trees
    /// would differ for ever, so no GC horizon would cover the rest. Purges the remaining versions that are deleted or
    /// expired and have no purge time.
    pub(crate) fn purge_expired_remainder(&mut self, key: &Key<'_>) {
        let is_own = !self.partitions.is_hints(key.partition) && self.pending.get(key.hash).is_none();
        let entry = self.keydir.index.get(key.partition, IndexHash::of(key.hash));
        if let Some(entry) = entry.filter(|entry| is_own && !entry.is_gone()) {
            let passed_ms = self.gc.passed_ms;
            self.purge_versions(key.partition, &entry, |version| {
                version.awaits_tombstone_gc() && version.is_over(passed_ms)
            });
        }
    }

    /// Flags a key that may have older records on disk which outlast its newest version's purge time.
    pub(crate) fn note_shadowed_records(&mut self, partition: u16, hash: IndexHash) {
        // A hint is removed entirely at its purge time.
        if self.keeps_purged_entries(partition) {
            let updated =
                self.keydir.index.update(partition, hash, |entry| entry.flags = entry.flags.with(Flags::HIDES));
            assert!(updated.is_some(), "the key is indexed");
        }
    }
}
