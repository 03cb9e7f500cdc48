//! Prunes the causal contexts of dotted version vectors (Preguiça et al. 2010) below the GC horizon.
//!
//! A version's context has an entry for every node that ever assigned a dot to the key, which keeps superseded versions
//! from reappearing. Once a partition's GC horizon (`gc::horizon`) has passed a key's newest version, all replicas have
//! that version and no other, so the entries need not be sent again. While the newest version is above the horizon,
//! another replica may still hold a superseded one, however old. On this disk the entries may shadow older records of
//! the key. So, like a tombstone, they stay until the record is copied and no older one is left.
//!
//! ```text
//! version ──▶ at or below the GC horizon: sent pruned ──▶ compaction finds nothing older: pruned in record and memory
//! ```
//!
//! Compaction normally runs as garbage accumulates. For the case that writes stop, keys with prunable contexts are
//! counted, and trigger log flushes and compactions as deleted keys do.
//!
//! Invariant: a version's context in memory covers everything that its record must shadow.

use annulus_object::{Clock, Context};

use crate::format::record::{self, Kind, RecordRef};
use crate::gc::GcState;
use crate::gc::purge::fields_of_single;
use crate::index::Entry;
use crate::index::versions::Versions;
use crate::partitions::Partitions;

/// A partition's keys with prunable contexts, counted by the location of their records.
#[derive(Debug, Clone, Copy, Default)]
struct PrunableCounts {
    in_log: u64,
    in_files: u64,
}

/// For each of a core's own partitions, the prunable contexts counted when its GC horizon last rose, less those pruned
/// since.
#[derive(Debug)]
pub(crate) struct PrunableContexts(Vec<PrunableCounts>);

impl PrunableContexts {
    /// Starts with all counts at zero.
    pub(crate) fn new(partitions: &Partitions) -> Self {
        Self(vec![PrunableCounts::default(); partitions.owned().len()])
    }

    /// Whether any context is prunable.
    pub(crate) fn has_any(&self) -> bool {
        self.0.iter().any(|long| long.in_log + long.in_files > 0)
    }

    /// The number of prunable contexts whose records are in the log.
    pub(crate) fn count_in_log(&self) -> u64 {
        self.0.iter().map(|long| long.in_log).sum()
    }

    /// Moves the log's counts to the partition files.
    pub(crate) fn on_forced_flush(&mut self) {
        self.0.iter_mut().for_each(|long| *long = PrunableCounts { in_log: 0, in_files: long.in_files + long.in_log });
    }
}

impl GcState {
    /// Prunes the context of a key whose newest version is at or below the GC horizon, so that other nodes do not see
    /// the entries.
    #[inline(always)]
    pub(crate) fn prune_context(&self, partition: u16, versions: &mut Versions) {
        if versions.latest().is_some_and(|latest| self.is_prunable(partition, &versions.context, latest.dot.clock)) {
            versions.context.keep_only(versions.siblings.iter().map(|version| version.dot));
        }
    }

    /// Whether [`GcState::prune_context`] applies to a key whose newest version has the clock `newest`.
    #[inline(always)]
    pub(crate) fn is_prunable(&self, partition: u16, context: &Context, newest: Clock) -> bool {
        // Nearly all keys have one version, and its writer had seen no other.
        context.entries().len() > 1 && !self.partitions.is_hints(partition) && newest <= self.horizon(partition)
    }

    /// Counts the entries of a partition whose contexts only a compaction can prune.
    pub(super) fn count_prunable(&mut self, partition: u16, entries: &[Entry]) {
        let in_files = entries.iter().filter(|entry| entry.place.is_cold()).count() as u64;
        self.contexts.0[self.partitions.slot(partition)] =
            PrunableCounts { in_log: entries.len() as u64 - in_files, in_files };
    }

    /// The number of contexts that compacting a partition's files would prune. The log has no record older than
    /// `replayed_from`.
    pub(crate) fn prunable_in_files(&self, partition: u16, replayed_from: Clock) -> u64 {
        match self.partitions.is_hints(partition) || self.horizon(partition) >= replayed_from {
            true => 0,
            false => self.contexts.0[self.partitions.slot(partition)].in_files,
        }
    }

    /// Resets the count after a partition's files were compacted.
    pub(crate) fn on_contexts_pruned(&mut self, partition: u16) {
        if !self.partitions.is_hints(partition) {
            self.contexts.0[self.partitions.slot(partition)].in_files = 0;
        }
    }

    /// The clock up to which context entries may be dropped when a version's record is copied. `older` holds the
    /// smallest clocks of the records that remain on disk.
    pub(crate) fn prunable_up_to(
        &self,
        partition: u16,
        version: Clock,
        is_standalone: bool,
        older: impl IntoIterator<Item = Clock>,
    ) -> Clock {
        if self.partitions.is_hints(partition) || !is_standalone && version > self.horizon(partition) {
            return Clock::ZERO;
        }
        let below = |clock: Clock| Clock::from_raw(clock.raw().saturating_sub(1)).expect("it is no later");
        older.into_iter().map(below).min().unwrap_or(Clock::MAX)
    }
}

/// Re-encodes a single-value record without its context entries up to `to`. `None` if it has no such entry.
pub(crate) fn with_pruned_context(record: &RecordRef<'_>, to: Clock) -> Option<Vec<u8>> {
    if record.is_plain() || record.kind() != Kind::Value {
        return None;
    }
    let context: Vec<_> = record.context_entries().collect();
    let left: Vec<_> = context.iter().copied().filter(|(_, clock)| *clock > to).collect();
    if left.len() == context.len() {
        return None;
    }
    Some(record::to_vec(&fields_of_single(record, &left)))
}
