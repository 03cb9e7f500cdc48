//! Deletes that all owners have seen, and what is left of them here.
//!
//! The *floor* of a partition is a clock. It is raised by whoever compares the owners, once every version up to it that still counts is on
//! all of them. From then on a tombstone up to the floor protects from nothing outside. It leaves the partition's tree, and no other node
//! hears of it. On this disk it may still hide older records of its key. So its entry stays, as one of which nothing is left
//! ([`Flags::GONE`]), until compaction finds no older record.
//!
//! ```text
//! tombstone ──▶ at or below the floor: in no tree, told to nobody ──▶ compaction finds nothing older: entry and record go
//! ```
//!
//! Floors are in memory only. A store that opens has none, and hears of them from the other owners. So whatever it has lost while it was
//! closed, it never takes that for deleted.
//!
//! Invariant: a floor only rises while the partition is here, and every stamp is above it.

use annulus_object::{Clock, Dot, Version};

use crate::disk::Disk;
use crate::engine::{Engine, Key};
use crate::index::side_table::Extra;
use crate::index::versions::{SiblingDots, Versions};
use crate::index::{Entry, Flags, IndexHash};
use crate::partitions::Partitions;

/// The floors of a core's own partitions, by slot.
#[derive(Debug)]
pub(crate) struct GcHorizons(Vec<Clock>);

impl GcHorizons {
    /// None yet.
    pub(crate) fn new(partitions: &Partitions) -> Self {
        Self(vec![Clock::ZERO; partitions.owned().len()])
    }
}

impl<D: Disk> Engine<D> {
    /// The floor of one of this core's own partitions: what was stamped up to it and is not here was replaced or deleted.
    #[inline]
    pub fn floor(&self, partition: u16) -> Clock {
        self.gc.horizons.0[self.partitions.slot(partition)]
    }

    /// Raises the floor of a partition, and leaves out what it was raised for. A lower one changes nothing.
    pub fn raise_floor(&mut self, partition: u16, horizon: Clock) {
        let slot = self.partitions.slot(partition);
        self.gc.horizons.0[slot] = self.gc.horizons.0[slot].max(horizon);
        self.leave_out(partition, horizon);
        self.prune_contexts(partition);
    }

    /// The partition is not here any more.
    pub(crate) fn reset_gc_horizon(&mut self, partition: u16) {
        self.gc.horizons.0[self.partitions.slot(partition)] = Clock::ZERO;
    }

    /// Takes tombstones up to a clock out of a partition's tree: others have done so. Returns whether there were any.
    pub fn leave_out(&mut self, partition: u16, horizon: Clock) -> bool {
        assert!(self.partitions.owned().contains(&partition), "hints are forgotten one by one");
        // A later stamp at or below the floor would be taken for one that was deleted.
        self.dots.clock.observe(horizon);
        let mut settled = Vec::new();
        self.visit_purgeable_tombstones(partition, horizon, |entry| settled.push(entry));
        for entry in &settled {
            if entry.has_siblings() {
                let passed_ms = self.gc.passed_ms;
                self.purge_siblings(partition, entry, |version| is_purgeable(version, horizon, passed_ms));
            } else {
                self.keydir.tree_remove(partition, entry);
                self.mark_purged(partition, entry);
            }
        }
        !settled.is_empty()
    }

    /// Whether others are told of something in a partition that such a floor would make this store forget: of tombstones, or of what
    /// versions have replaced.
    pub fn has_forgettable(&self, partition: u16, horizon: Clock) -> bool {
        self.has_purgeable_tombstones(partition, horizon) || self.has_prunable_contexts(partition, horizon)
    }

    fn has_purgeable_tombstones(&self, partition: u16, horizon: Clock) -> bool {
        // Most partitions of most stores: nothing to look through.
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
            siblings.iter().any(|version| is_purgeable(version, horizon, self.gc.passed_ms))
        };
        self.keydir.index.scan(partition, 0, usize::MAX, |entry| {
            let is_one = entry.is_only_tombstone() && entry.clock <= horizon;
            if is_one || (entry.has_siblings() && !entry.is_gone() && has_siblings(&entry)) {
                visit(entry);
            }
        });
    }

    /// Another owner has told what is left of a key of which this one has more, known by the index's part of its hash. What is at or
    /// below that one's floor and not there goes: it was replaced or deleted while this node did not notice, or has expired.
    pub fn bury(&mut self, partition: u16, hash: u128, horizon: Clock, left: &Versions) {
        let hash = IndexHash::of(hash);
        let Some(entry) = self.keydir.index.get(partition, hash).filter(|entry| !entry.is_gone()) else { return };
        // Of what was replaced there, the successor comes and takes its place here as well: until then it stays.
        let is_left_out = |version: &Version| {
            version.dot.clock <= horizon && !left.has(version.dot) && !left.context.covers(version.dot)
        };
        // All owners had it when this one's floor was raised, and nothing has replaced it here.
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
            // Or it has expired, and its run does not tell that of siblings. A compaction reads the record, and learns it.
            if entry.has_siblings() && entry.place.is_cold() {
                self.partition_files.set_mut(partition).must_compact = true;
                self.pacing.compacts_purged = true;
            }
        }
        self.purge_versions(partition, &entry, |version| is_left_out(version) && !is_held(version));
    }

    /// Takes the versions of a key that are over out of its entry and its tree.
    fn purge_versions(&mut self, partition: u16, entry: &Entry, is_over: impl Fn(&Version) -> bool) {
        if entry.has_siblings() {
            self.purge_siblings(partition, entry, is_over);
        } else if self.keydir.versions_of_entry(partition, entry).siblings.iter().all(is_over) {
            self.keydir.tree_remove(partition, entry);
            self.mark_purged(partition, entry);
        }
    }

    /// Each sibling leaves by itself, whatever is beside it.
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

    /// Nothing is left of a key, and no tree has it any more. Its entry only hides older records.
    pub(crate) fn mark_purged(&mut self, partition: u16, entry: &Entry) {
        if !self.keeps_purged_entries(partition) {
            // An empty hint could never be handed over, and would keep every floor down.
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
        let updated = self.keydir.index.update(partition, entry.hash, |entry| entry.flags = flags);
        self.lost(partition, entry);
        self.gained(partition, &updated.expect("the key is indexed"));
    }

    /// Another node still has versions of a key of which nothing is left here, and this store knows that they were replaced. It becomes a
    /// tombstone once more, which all owners forget together. Only where the floor is not known here can that happen.
    pub(crate) fn restore_tombstone(&mut self, key: &Key<'_>) {
        let hash = IndexHash::of(key.hash);
        let Some(entry) = self.keydir.index.get(key.partition, hash).filter(Entry::is_gone) else { return };
        if self.pending.get(key.hash).is_some() {
            return;
        }
        self.lost(key.partition, &entry);
        let flags = Flags::TOMBSTONE.with(Flags::SPENT);
        let flags = if entry.flags.contains(Flags::EXTRA) { flags.with(Flags::EXTRA) } else { flags };
        let updated = self.keydir.index.update(key.partition, hash, |entry| entry.flags = flags).expect("it is there");
        self.gained(key.partition, &updated);
        let (actor, _) = self.keydir.version_of(key.partition, &updated);
        self.keydir.tree_insert(key.partition, hash, Dot::new(updated.clock, actor), None);
    }

    /// This store and another one have each let go of all that the other still has of a key. Their trees would differ for ever, so no
    /// floor would take the rest. It goes now, if it shows nothing and does not end by itself.
    pub(crate) fn purge_expired_remainder(&mut self, key: &Key<'_>) {
        let is_own = !self.partitions.is_hints(key.partition) && self.pending.get(key.hash).is_none();
        let entry = self.keydir.index.get(key.partition, IndexHash::of(key.hash));
        if let Some(entry) = entry.filter(|entry| is_own && !entry.is_gone()) {
            let passed_ms = self.gc.passed_ms;
            self.purge_versions(key.partition, &entry, |version| version.ends_at_ms == 0 && version.is_over(passed_ms));
        }
    }

    /// Older records of a key may be on the disk that do not end with its newest one.
    pub(crate) fn note_shadowed_records(&mut self, partition: u16, hash: IndexHash) {
        // Of a hint everything goes when it has ended.
        if self.keeps_purged_entries(partition) {
            let updated =
                self.keydir.index.update(partition, hash, |entry| entry.flags = entry.flags.with(Flags::HIDES));
            assert!(updated.is_some(), "the key is indexed");
        }
    }
}

/// Whether nobody needs a version any more that has this floor.
fn is_purgeable(version: &Version, horizon: Clock, passed_ms: u64) -> bool {
    version.dot.clock <= horizon && version.is_over(passed_ms)
}
