//! Contexts that become short again: what a key's version had replaced is forgotten once all owners have.
//!
//! Each version says what its writer had seen, an entry for every node that ever stamped the key. That keeps replaced versions from coming
//! back. When the floor of a partition (`gc::horizon`) has passed a key's newest version, all owners have that and none has any other. So nobody
//! has to be told of the replaced ones again. Where the newest version is above the floor, another owner may still have what it has
//! replaced, however old that is. On this disk the entries may hide older records of the key. So a record keeps them until it is copied and
//! no older one is left, as a tombstone stays until then.
//!
//! ```text
//! version ──▶ at or below the floor: what it has replaced is told to nobody ──▶ compaction finds nothing older: that leaves record and memory
//! ```
//!
//! Compaction comes by as garbage gathers. Where nothing is written any more, keys that tell more than they need are counted, and the log
//! and partition files are tidied for them as they are for deleted keys.
//!
//! Invariant: what memory says that a version has seen includes what its record needs to hide.

use annulus_object::Clock;

use crate::disk::Disk;
use crate::engine::Engine;
use crate::format::record::{self, Kind, RecordRef};
use crate::gc::purge::fields_of_single;
use crate::index::Entry;
use crate::index::versions::Versions;
use crate::partitions::Partitions;

/// Keys of a partition that tell more than they need, by where their records are.
#[derive(Debug, Clone, Copy, Default)]
struct PrunableCounts {
    in_log: u64,
    in_files: u64,
}

/// How many such keys each of a core's own partitions had when its floor was raised last, as far as nothing was done for them since.
#[derive(Debug)]
pub(crate) struct PrunableContexts(Vec<PrunableCounts>);

impl PrunableContexts {
    /// None yet.
    pub(crate) fn new(partitions: &Partitions) -> Self {
        Self(vec![PrunableCounts::default(); partitions.owned().len()])
    }

    /// Whether there are any.
    pub(crate) fn has_any(&self) -> bool {
        self.0.iter().any(|long| long.in_log + long.in_files > 0)
    }

    /// Those whose records are in the log.
    pub(crate) fn count_in_log(&self) -> u64 {
        self.0.iter().map(|long| long.in_log).sum()
    }

    /// The log is emptied into partition files.
    pub(crate) fn on_forced_flush(&mut self) {
        self.0.iter_mut().for_each(|long| *long = PrunableCounts { in_log: 0, in_files: long.in_files + long.in_log });
    }
}

impl<D: Disk> Engine<D> {
    /// Takes out of a key's versions what all owners have forgotten: nobody is told of that.
    pub(crate) fn prune_context(&self, partition: u16, versions: &mut Versions) {
        // Nearly all keys have one version, and its writer had seen no other.
        if versions.context.entries().len() <= 1 || self.partitions.is_hints(partition) {
            return;
        }
        if versions.latest().is_some_and(|latest| latest.dot.clock <= self.floor(partition)) {
            versions.context.keep_only(versions.siblings.iter().map(|version| version.dot));
        }
    }

    /// Whether a floor would make a key forget what it has replaced, and the present one does not.
    pub(crate) fn has_prunable_contexts(&self, partition: u16, horizon: Clock) -> bool {
        let own_horizon = self.floor(partition);
        self.keydir.prunable_contexts(partition, horizon).any(|entry| entry.clock > own_horizon)
    }

    /// The floor of a partition was raised.
    pub(crate) fn prune_contexts(&mut self, partition: u16) {
        // Siblings are few, and one of them replaces the others soon.
        let long =
            self.keydir.prunable_contexts(partition, self.floor(partition)).filter(|entry| !entry.has_siblings());
        let mut long: Vec<Entry> = long.collect();
        long.retain(|entry| !self.rewrite_now(partition, entry, |record| with_pruned_context(record, Clock::MAX)));
        let in_log = long.iter().filter(|entry| !entry.place.is_cold()).count();
        let slot = self.partitions.slot(partition);
        self.gc.contexts.0[slot] = PrunableCounts { in_log: in_log as u64, in_files: (long.len() - in_log) as u64 };
    }

    /// Keys in a partition's files of which compaction would make the contexts short; the log has no record older than `replayed_from`.
    pub(crate) fn prunable_in_files(&self, partition: u16, replayed_from: Clock) -> u64 {
        match self.partitions.is_hints(partition) || self.floor(partition) >= replayed_from {
            true => 0,
            false => self.gc.contexts.0[self.partitions.slot(partition)].in_files,
        }
    }

    /// A partition's files were compacted.
    pub(crate) fn on_contexts_pruned(&mut self, partition: u16) {
        if !self.partitions.is_hints(partition) {
            self.gc.contexts.0[self.partitions.slot(partition)].in_files = 0;
        }
    }

    /// Up to which clock the record of a version that is copied need not say what that has replaced. `older`: the smallest clocks of the
    /// records that stay beside it.
    pub(crate) fn prunable_up_to(
        &self,
        partition: u16,
        version: Clock,
        older: impl IntoIterator<Item = Clock>,
    ) -> Clock {
        let is_settled = |version| self.config.is_alone || version <= self.floor(partition);
        if self.partitions.is_hints(partition) || !is_settled(version) {
            return Clock::ZERO;
        }
        let below = |clock: Clock| Clock::from_raw(clock.raw().saturating_sub(1)).expect("it is no later");
        older.into_iter().map(below).min().unwrap_or(Clock::MAX)
    }
}

/// The record of one value without what that has replaced up to a clock; `None` where that is nothing.
pub(crate) fn with_pruned_context(record: &RecordRef<'_>, to: Clock) -> Option<Vec<u8>> {
    if record.is_plain() || record.kind() != Kind::Value {
        return None;
    }
    let context: Vec<_> = record.context_entries().collect();
    let left: Vec<_> = context.iter().copied().filter(|(_, clock)| *clock > to).collect();
    if left.len() == context.len() {
        return None;
    }
    let fields = fields_of_single(record, &left);
    let mut bytes = vec![0; record::encoded_bytes(&fields)];
    record::encode(&fields, &mut bytes);
    Some(bytes)
}
