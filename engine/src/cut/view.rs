//! A core's view of a cut: its keys as they were at that moment, kept by copy-on-write.
//!
//! Before a key first changes or goes, the view saves its state. It shares or copies a record that is in memory. Of a
//! record on the disk it keeps the place and the open file, which stays readable after a compaction has removed it. A log
//! segment that it keeps is removed instead of being reused. All other keys are read from the store itself.
//! `evacuation` limits the open files.
//!
//! An expiry is no change: a restore would leave that key out anyway. Nor is an eviction in a cluster, whose reader applies
//! the eviction horizon. Tombstone GC waits for a partition until it is released, because another replica's view may have the
//! value that a tombstone has deleted.
//!
//! Invariant: the view never delays or refuses a write. If it cannot save a state, it is lost as a whole.

use std::collections::{BTreeMap, BTreeSet, btree_map};
use std::rc::Rc;

use super::{CutId, KeyAtCut};
use crate::index::{IndexHash, Place};
use crate::read::{ReadPlan, Record, ScanEntry};

/// The memory of a saved key beside its record. The nodes of a B-tree are at least half full.
const SAVED_KEY_BYTES: usize = 2 * (size_of::<(IndexHash, Option<KeyAtCut>)>() + size_of::<IndexHash>());
const _: () = assert!(SAVED_KEY_BYTES <= 350, "the manual gives this size");

/// Why a core cannot be read as of a cut.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ViewLost {
    /// The cut was never taken or has ended, or the partition was released.
    #[error("the cut is unknown, or has ended")]
    Unknown,
    /// The saved states have outgrown their share of the memory.
    #[error("the keys that have changed meanwhile take more than a sixteenth of a core's share of memory-limit")]
    Memory,
    /// The removed files that it keeps fill the disk.
    #[error("the disk is too full to keep the keys that have changed meanwhile")]
    DiskSpace,
    /// Compactions have removed its files faster than it could read its records out of them.
    #[error("the keys that have changed meanwhile keep too many files open")]
    OpenFiles,
    /// A record could not be read out of a removed file.
    #[error("the old record of a key that has changed meanwhile cannot be read")]
    Unreadable,
    /// It may have writes that were then taken back.
    #[error("a log write has failed")]
    FailedWrite,
    /// All keys have gone at once.
    #[error("a FLUSHALL has run")]
    FlushAll,
    /// Keys now also arrive and leave by partition.
    #[error("the node has joined a cluster")]
    Joined,
    /// The node has dropped this partition.
    #[error("the partition has moved to another node")]
    HandedOff,
    /// The core does not know all keys that were written since an earlier cut.
    #[error("the list of changed keys is not kept, or was lost")]
    Changes,
}

/// A file with saved records.
struct KeptFile<F> {
    /// The open file, and its length.
    file: (F, u64),
    /// The keys whose saved record is in it.
    keys: BTreeSet<IndexHash>,
}

/// Names a kept file.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct KeptFileId {
    pub(super) partition: u16,
    /// Its number and its generation.
    pub(super) file: (u16, u64),
}

impl KeptFileId {
    pub(super) fn is_segment(self) -> bool {
        self.file.0 < Place::LOG_FILES
    }
}

/// The saved part of one partition.
struct SavedPartition<F> {
    /// `None` stands for a key that was absent.
    keys: BTreeMap<IndexHash, Option<KeyAtCut>>,
    /// By file number and generation.
    files: BTreeMap<(u16, u64), KeptFile<F>>,
    bytes: usize,
}

impl<F> Default for SavedPartition<F> {
    fn default() -> Self {
        Self { keys: BTreeMap::new(), files: BTreeMap::new(), bytes: 0 }
    }
}

/// The parts that views no longer need. The next ticks free them.
pub(super) struct Garbage<F> {
    pub(super) files: Vec<F>,
    pub(super) keys: Vec<btree_map::IntoValues<IndexHash, Option<KeyAtCut>>>,
}

/// One core's view of one cut.
pub(super) struct CutView<F> {
    pub(super) cut: CutId,
    /// The reader no longer needs so many partitions, from the first on.
    released: u32,
    loss: Option<ViewLost>,
    /// The partitions that the store has dropped since the cut.
    dropped: BTreeSet<u16>,
    partitions: BTreeMap<u16, SavedPartition<F>>,
    bytes: usize,
    /// A step of `evacuation` is in flight.
    pub(super) is_evacuating: bool,
}

impl<F> CutView<F> {
    /// An empty view. No key may have changed since the cut.
    pub(super) fn new(cut: CutId) -> Self {
        Self {
            cut,
            released: 0,
            loss: None,
            dropped: BTreeSet::new(),
            partitions: BTreeMap::new(),
            bytes: 0,
            is_evacuating: false,
        }
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Drops the saved states of some partitions.
    fn discard(&mut self, goes: impl Fn(u16) -> bool, garbage: &mut Garbage<F>) {
        for (_, saved) in self.partitions.extract_if(.., |partition, _| goes(*partition)) {
            self.bytes -= saved.bytes;
            garbage.keys.push(saved.keys.into_values());
            garbage.files.extend(saved.files.into_values().map(|kept| kept.file.0));
        }
    }

    /// Forgets so many partitions, from the first on.
    pub(super) fn release(&mut self, released: u32, garbage: &mut Garbage<F>) {
        if released > self.released {
            self.released = released;
            self.discard(|partition| u32::from(partition) < released, garbage);
        }
    }

    pub(super) fn lose(&mut self, why: ViewLost, garbage: &mut Garbage<F>) {
        self.loss.get_or_insert(why);
        self.discard(|_| true, garbage);
    }

    /// Drops one partition, because the store drops its keys.
    pub(super) fn lose_partition(&mut self, partition: u16, garbage: &mut Garbage<F>) {
        self.dropped.insert(partition);
        self.discard(|other| other == partition, garbage);
    }

    /// Checks that it has a partition as of its cut.
    pub(super) fn check(&self, partition: u16) -> Result<(), ViewLost> {
        if u32::from(partition) < self.released {
            return Err(ViewLost::Unknown);
        }
        if self.dropped.contains(&partition) {
            return Err(ViewLost::HandedOff);
        }
        self.loss.map_or(Ok(()), Err)
    }

    /// Saves a key's state. A record on the disk comes with its open file, and that file's length.
    pub(super) fn save(&mut self, partition: u16, hash: IndexHash, key: Option<KeyAtCut>, file: Option<(F, u64)>) {
        let saved = self.partitions.entry(partition).or_default();
        let mut bytes = SAVED_KEY_BYTES;
        match key.as_ref().map(|key| &key.record) {
            Some(ScanEntry::InMemory(record)) => bytes += record.view().total_bytes(),
            Some(ScanEntry::OnDisk(plan)) => {
                // The file may have grown since an earlier record of it was saved.
                let mut keys = saved.files.remove(&plan.file_and_use()).map(|kept| kept.keys).unwrap_or_default();
                keys.insert(hash);
                let file = file.expect("a record on the disk comes with its file");
                saved.files.insert(plan.file_and_use(), KeptFile { file, keys });
            }
            None => {}
        }
        self.bytes += bytes;
        saved.bytes += bytes;
        assert!(saved.keys.insert(hash, key).is_none(), "only the first state after the cut is saved");
    }

    /// The files with saved records. A log segment comes once for each partition with saved records in it.
    pub(super) fn files(&self) -> impl Iterator<Item = KeptFileId> {
        let partitions = self.partitions.iter();
        partitions.flat_map(|(&partition, saved)| saved.files.keys().map(move |&file| KeptFileId { partition, file }))
    }

    /// The saved state of a key, if it has changed since the cut.
    pub(super) fn saved(&self, partition: u16, hash: IndexHash) -> Option<&Option<KeyAtCut>> {
        self.partitions.get(&partition)?.keys.get(&hash)
    }

    /// The saved states of a partition from a hash on, in the order of their hashes.
    pub(super) fn saved_from(
        &self,
        partition: u16,
        first: IndexHash,
    ) -> impl Iterator<Item = (&IndexHash, &Option<KeyAtCut>)> + Clone {
        self.partitions.get(&partition).into_iter().flat_map(move |saved| saved.keys.range(first..))
    }

    /// The file of a saved record, and its length. Another record of that file may lie beyond this length.
    pub(super) fn kept_file(&self, plan: &ReadPlan) -> Option<&(F, u64)> {
        let partition = self.partitions.get(&plan.partition)?;
        match partition.keys.get(&plan.hash)? {
            Some(KeyAtCut { record: ScanEntry::OnDisk(saved), .. }) if saved.is_same(plan) => {
                Some(&partition.files[&plan.file_and_use()].file)
            }
            _ => None,
        }
    }

    /// The places of the saved records in some files.
    pub(super) fn plans_in<'a>(&'a self, files: &'a BTreeSet<KeptFileId>) -> impl Iterator<Item = &'a ReadPlan> {
        files.iter().flat_map(|id| {
            let saved = &self.partitions[&id.partition];
            saved.files[&id.file].keys.iter().map(|hash| match &saved.keys[hash] {
                Some(KeyAtCut { record: ScanEntry::OnDisk(plan), .. }) => plan,
                _ => unreachable!("a file lists the keys whose saved record it has"),
            })
        })
    }

    /// Replaces a saved record's place by its bytes, and releases a file that has no further one.
    pub(super) fn move_to_memory(&mut self, plan: &ReadPlan, record: Rc<[u8]>, garbage: &mut Garbage<F>) {
        let saved = self.partitions.get_mut(&plan.partition).expect("the partition is not released");
        saved.bytes += record.len();
        self.bytes += record.len();
        let key = saved.keys.get_mut(&plan.hash).and_then(Option::as_mut).expect("a saved key stays");
        key.record = ScanEntry::InMemory(Rc::new(Record::new(record)));
        let kept = saved.files.get_mut(&plan.file_and_use()).expect("a saved record has its file");
        assert!(kept.keys.remove(&plan.hash), "a record is moved once");
        if kept.keys.is_empty() {
            garbage.files.extend(saved.files.remove(&plan.file_and_use()).map(|kept| kept.file.0));
        }
    }

    /// Whether this use of a log segment has saved records.
    pub(super) fn keeps_segment(&self, file: u16, sequence: u64) -> bool {
        self.partitions.values().any(|saved| saved.files.contains_key(&(file, sequence)))
    }
}
