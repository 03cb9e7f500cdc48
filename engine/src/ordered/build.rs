//! The build of ordered indexes: a pass reads the records of one partition, for all indexes that lack it.
//!
//! A pass is a partition transfer to this core itself, so admission control paces it. A transfer skips damaged records,
//! and may miss one that moves. So a pass first lists the partition's entries, and counts only if it has found the name
//! of each one that still needs it. Otherwise it is repeated after the other partitions, with exponential backoff.

use super::needs_name;
use crate::ReadError;
use crate::disk::Disk;
use crate::engine::Engine;
use crate::format::record::{Kind, records_of};
use crate::index::IndexHash;
use crate::read::expiries_in;
use crate::transfer::{Recipient, Records};

/// The bytes of records that one step reads.
const STEP_BYTES: usize = 128 << 10;
/// The pause after the first failed pass, and the longest one.
const BACKOFF_US: u64 = 20_000;
const BACKOFF_US_MAX: u64 = 30_000_000;
/// So many failed passes in a row are not explained by records that moved.
const STUCK_FAILURES: u32 = 3;

struct Pass {
    partition: u16,
    /// The entries at the start of the pass, ascending, and whether their names were found.
    entries: Vec<(IndexHash, bool)>,
}

/// The progress of the build.
#[derive(Default)]
pub(super) struct Build {
    pass: Option<Pass>,
    /// The next pass takes the first unbuilt partition from here on.
    next_partition: u16,
    /// Failed passes since the last one that succeeded.
    failures: u32,
    resume_us: u64,
}

impl Build {
    pub(super) fn is_stuck(&self) -> bool {
        self.failures >= STUCK_FAILURES
    }

    pub(super) fn memory_bytes(&self) -> usize {
        self.pass.as_ref().map_or(0, |pass| size_of_val(pass.entries.as_slice()))
    }

    /// Notes that the name of a key is at hand. Returns whether the pass was looking for it.
    pub(super) fn note_found(&mut self, partition: u16, hash: IndexHash) -> bool {
        let Some(Pass { entries, .. }) = self.pass.as_mut().filter(|pass| pass.partition == partition) else {
            return false;
        };
        let place = entries.binary_search_by_key(&hash, |(hash, _)| *hash);
        place.is_ok_and(|at| !std::mem::replace(&mut entries[at].1, true))
    }
}

impl<D: Disk> Engine<D> {
    /// Whether the memory limit lets indexes grow. A cache evicts keys for them.
    pub(super) fn has_memory_for_build(&self) -> bool {
        self.memory_bytes() <= self.config.memory_bytes || self.can_evict()
    }

    /// Ends the backoff, because a damaged record was replaced.
    pub(crate) fn resume_index_build(&mut self) {
        self.ordered.build.resume_us = 0;
    }

    /// Begins the next pass, if one is due. Empty partitions are built at once.
    pub(super) fn continue_index_build(&mut self) {
        let may_build = !self.closing && self.has_memory_for_build();
        while may_build && self.ordered.build.pass.is_none() && self.now_us >= self.ordered.build.resume_us {
            let indexes = &mut self.ordered.indexes;
            let first_from = |from: u16| indexes.iter().filter_map(|index| index.unbuilt.range(from..).next()).min();
            let Some(&partition) = first_from(self.ordered.build.next_partition).or_else(|| first_from(0)) else {
                self.ordered.build.failures = 0;
                return;
            };
            self.ordered.build.next_partition = partition + 1;
            // A batch that was copied before an index existed has yet to enter the hash index, without names.
            if self.received.has_any_of(partition) {
                return;
            }
            indexes.iter_mut().for_each(|index| index.is_in_pass = index.unbuilt.contains(&partition));
            let mut entries = Vec::with_capacity(self.keydir.index.len_in(partition));
            self.keydir.index.scan(partition, 0, usize::MAX, |entry| {
                entries.extend(needs_name(&entry).then_some((entry.hash, false)));
            });
            if entries.is_empty() {
                self.note_built(partition);
                continue;
            }
            entries.sort_unstable();
            self.ordered.build.pass = Some(Pass { partition, entries });
            self.begin_transfer(Recipient::OrderedIndex, partition, 0, STEP_BYTES);
        }
    }

    /// Handles the records that a step has read.
    pub(crate) fn on_index_records(&mut self, partition: u16, result: Result<Records, ReadError>) {
        let Records { bytes, next } = result.unwrap_or_default();
        for record in records_of(&bytes) {
            let hash = IndexHash::of(record.hash());
            if self.ordered.build.note_found(partition, hash) {
                self.ordered.add(&record, |index| index.is_in_pass);
            }
            // A footer may lack the expiry times of siblings, and ranges read no records.
            if record.kind() == Kind::Siblings {
                self.keydir.learn_expiry(partition, hash, &expiries_in(&record));
            }
        }
        self.limit_automatic_indexes();
        self.make_room(bytes.len());
        let is_wanted = self.ordered.indexes.iter().any(|index| index.is_in_pass && index.is_building());
        let goes_on = is_wanted && !self.closing && self.has_memory_for_build();
        if let Some(next) = next.filter(|_| goes_on) {
            return self.begin_transfer(Recipient::OrderedIndex, partition, next, STEP_BYTES);
        }
        let pass = self.ordered.build.pass.take().expect("a step belongs to a pass");
        if goes_on {
            self.end_pass(&pass);
        }
        self.ordered.recount_memory();
        self.continue_index_build();
    }

    fn end_pass(&mut self, Pass { partition, entries }: &Pass) {
        let is_needed = |hash| self.keydir.index.get(*partition, hash).as_ref().is_some_and(needs_name);
        let missing = || entries.iter().filter(|(hash, is_found)| !is_found && is_needed(*hash));
        let is_listed = missing().all(|(hash, _)| self.damaged_entry(*partition, *hash).is_some());
        let missing = missing().count();
        let build = &mut self.ordered.build;
        if missing == 0 {
            build.failures = 0;
            return self.note_built(*partition);
        }
        build.resume_us = self.now_us + (BACKOFF_US << build.failures.min(u16::BITS)).min(BACKOFF_US_MAX);
        build.failures += 1;
        if build.failures == STUCK_FAILURES {
            tracing::error!(
                core = self.config.core,
                partition,
                keys = missing,
                "an ordered index cannot be completed: records cannot be read; see `annulus admin scrub`"
            );
            // Other replicas repair only the damage that a scrub or a read has found.
            if !is_listed && !self.scrub_status().is_hurried {
                self.scrub_now();
            }
        }
    }

    fn note_built(&mut self, partition: u16) {
        for index in self.ordered.indexes.iter_mut().filter(|index| index.is_in_pass) {
            if index.unbuilt.remove(&partition) && !index.is_building() {
                // The sweep also removes duplicates: the names that both a write and a pass have added.
                index.unswept = index.names.len();
                let (keys, bytes) = (index.names.len(), index.names.memory_bytes());
                tracing::info!(core = self.config.core, prefix = %index.name, keys, bytes, "an ordered index is built");
            }
        }
    }
}
