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
use std::sync::Arc;

use super::{CutId, Cuts, KeyAtCut};
use crate::bugs::{GC_PASSES_VIEW, KEPT_SEGMENT_REUSED, VIEW_OUTLASTS_FLUSH, VIEW_SAVES_NOTHING};
use crate::disk::Disk;
use crate::disk::watermarks::DiskLevel;
use crate::engine::{Engine, Key};
use crate::index::{IndexHash, Place};
use crate::read::{ReadPlan, Record, ScanEntry};
use crate::work::WorkKind;

/// A view may take the core's memory limit divided by this. That comes on top, so that it causes no `OOM` or eviction.
const MEMORY_SHARE: usize = 16;
/// The memory of a saved key beside its record. The nodes of a B-tree are at least half full.
const SAVED_KEY_BYTES: usize = 2 * (size_of::<(IndexHash, Option<KeyAtCut>)>() + size_of::<IndexHash>());
const _: () = assert!(SAVED_KEY_BYTES <= 350, "the manual gives this size");

/// A tick closes so many files. Each takes a second descriptor meanwhile.
const CLOSED_PER_TICK: usize = 32;
/// A tick frees so many saved keys. All keys of a lost view at once would stall the core.
const FREED_PER_TICK: usize = 8192;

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
    partition: u16,
    /// Its number and its generation.
    file: (u16, u64),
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

/// One core's view.
pub(crate) struct CutView<F> {
    cuts: Arc<Cuts>,
    /// The cut that the other fields belong to.
    cut: Option<CutId>,
    loss: Option<ViewLost>,
    /// The partitions that the store has dropped since the cut.
    dropped: BTreeSet<u16>,
    partitions: BTreeMap<u16, SavedPartition<F>>,
    bytes: usize,
    /// The files that it no longer keeps. The next ticks close them in the background.
    released_files: Vec<F>,
    /// The keys that it no longer needs. The next ticks free them.
    released_keys: Vec<btree_map::IntoValues<IndexHash, Option<KeyAtCut>>>,
    /// A step of `evacuation` is in flight.
    pub(super) is_evacuating: bool,
}

impl<F> CutView<F> {
    pub(crate) fn new(cuts: Arc<Cuts>) -> Self {
        Self {
            cuts,
            cut: None,
            loss: None,
            dropped: BTreeSet::new(),
            partitions: BTreeMap::new(),
            bytes: 0,
            released_files: Vec::new(),
            released_keys: Vec::new(),
            is_evacuating: false,
        }
    }

    /// Begins an empty view if the node has taken another cut. No key has changed since, or a write would have done this.
    fn follow(&mut self) {
        let current = self.cuts.current();
        if self.cut != current {
            self.cut = current;
            self.loss = None;
            self.dropped.clear();
            self.release(|_| true);
        }
    }

    /// Drops the saved states of some partitions.
    fn release(&mut self, goes: impl Fn(u16) -> bool) {
        for (_, saved) in self.partitions.extract_if(.., |partition, _| goes(*partition)) {
            self.bytes -= saved.bytes;
            self.released_keys.push(saved.keys.into_values());
            self.released_files.extend(saved.files.into_values().map(|kept| kept.file.0));
        }
    }

    fn free_some_keys(&mut self) {
        let mut left = FREED_PER_TICK;
        while left > 0
            && let Some(keys) = self.released_keys.last_mut()
        {
            left -= keys.take(left).count();
            if keys.len() == 0 {
                self.released_keys.pop();
            }
        }
    }

    /// Drops the view of the current cut, if there is one.
    pub(crate) fn lose(&mut self, why: ViewLost) {
        self.follow();
        if why != ViewLost::FlushAll || !VIEW_OUTLASTS_FLUSH.is_on() {
            self.loss.get_or_insert(why);
            self.release(|_| true);
        }
    }

    /// Drops one partition of the view, because the store drops its keys.
    pub(crate) fn lose_partition(&mut self, partition: u16) {
        self.follow();
        self.dropped.insert(partition);
        self.release(|other| other == partition);
    }

    /// Whether a reader may yet ask this view for a partition.
    fn keeps(&mut self, partition: u16) -> bool {
        self.follow();
        self.cut.is_some_and(|cut| self.check(cut, partition).is_ok())
    }

    /// Whether a partition's tombstones and contexts have to stay as they are.
    pub(crate) fn holds_gc(&mut self, partition: u16) -> bool {
        self.keeps(partition) && !GC_PASSES_VIEW.is_on()
    }

    /// Checks that the view has a partition as of a cut.
    pub(super) fn check(&mut self, cut: CutId, partition: u16) -> Result<(), ViewLost> {
        self.follow();
        if self.cut != Some(cut) || !self.cuts.needs(cut, partition) {
            return Err(ViewLost::Unknown);
        }
        if self.dropped.contains(&partition) {
            return Err(ViewLost::HandedOff);
        }
        self.loss.map_or(Ok(()), Err)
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

    /// The file of a saved record, and its length.
    pub(crate) fn kept_file(&self, plan: &ReadPlan) -> Option<&(F, u64)> {
        Some(&self.partitions.get(&plan.partition)?.files.get(&plan.file_and_use())?.file)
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
    pub(super) fn move_to_memory(&mut self, plan: &ReadPlan, record: Rc<[u8]>) {
        let saved = self.partitions.get_mut(&plan.partition).expect("the partition is not released");
        saved.bytes += record.len();
        self.bytes += record.len();
        let key = saved.keys.get_mut(&plan.hash).and_then(Option::as_mut).expect("a saved key stays");
        key.record = ScanEntry::InMemory(Rc::new(Record::new(record)));
        let kept = saved.files.get_mut(&plan.file_and_use()).expect("a saved record has its file");
        assert!(kept.keys.remove(&plan.hash), "a record is moved once");
        if kept.keys.is_empty() {
            self.released_files.extend(saved.files.remove(&plan.file_and_use()).map(|kept| kept.file.0));
        }
    }

    /// Whether this use of a log segment has saved records.
    pub(crate) fn keeps_segment(&self, file: u16, sequence: u64) -> bool {
        assert!(file < Place::LOG_FILES, "only the numbers of segments are the same in all partitions");
        self.partitions.values().any(|saved| saved.files.contains_key(&(file, sequence)))
            && !KEPT_SEGMENT_REUSED.is_on()
    }
}

impl<D: Disk> Engine<D> {
    /// Makes this store keep a view of each of its node's cuts.
    pub fn follow_cuts(&mut self, cuts: Arc<Cuts>) {
        self.view = CutView::new(cuts);
    }

    /// Saves a key's state for the current cut. Call it before each write of the key.
    #[inline(always)]
    pub(crate) fn save_before_write(&mut self, key: &Key<'_>) {
        if self.view.cuts.current().is_some() {
            self.save_state(key.partition, key.hash);
        }
    }

    /// The same before a standalone node evicts a key, or otherwise removes it without a write.
    #[inline]
    pub(crate) fn save_before_removal(&mut self, partition: u16, hash: IndexHash) {
        // Without files no write is pending. With them, only keys without a value are removed.
        if self.view.cuts.current().is_some()
            && self.is_memory()
            && self.config.is_alone
            && self.visible(partition, hash, self.now_ms).is_some()
        {
            self.save_state(partition, hash.widen());
        }
    }

    #[cold]
    fn save_state(&mut self, partition: u16, hash: u128) {
        let is_needed = self.view.keeps(partition) && self.view.saved(partition, IndexHash::of(hash)).is_none();
        if !is_needed || VIEW_SAVES_NOTHING.is_on() {
            return;
        }
        let key = self.present_state(partition, hash);
        let mut bytes = SAVED_KEY_BYTES;
        let mut file = None;
        match key.as_ref().map(|key| &key.record) {
            Some(ScanEntry::InMemory(record)) => bytes += record.view().total_bytes(),
            Some(ScanEntry::OnDisk(plan)) => file = Some((plan.file_and_use(), self.file_to_read(plan))),
            None => {}
        }
        self.view.bytes += bytes;
        let saved = self.view.partitions.entry(partition).or_default();
        saved.bytes += bytes;
        saved.keys.insert(IndexHash::of(hash), key);
        if let Some((id, file)) = file {
            // The file may have grown since an earlier record of it was saved.
            let mut keys = saved.files.remove(&id).map(|kept| kept.keys).unwrap_or_default();
            keys.insert(IndexHash::of(hash));
            saved.files.insert(id, KeptFile { file, keys });
        }
        self.limit_view_memory();
    }

    pub(super) fn limit_view_memory(&mut self) {
        if self.view.bytes > self.config.memory_bytes / MEMORY_SHARE {
            self.view.lose(ViewLost::Memory);
        }
    }

    /// Frees what the reader no longer needs, and limits the files that the view keeps.
    pub(crate) fn tick_view(&mut self) {
        self.view.follow();
        if let Some(cut) = self.view.cut {
            let cuts = Arc::clone(&self.view.cuts);
            self.view.release(|partition| !cuts.needs(cut, partition));
            let is_disk_short = self.disk_state.is_full || self.disk_state.level >= DiskLevel::NoTransfers;
            if is_disk_short && self.removed_files_of_view().next().is_some() {
                self.view.lose(ViewLost::DiskSpace);
            }
            self.limit_removed_files(cut);
        }
        self.view.free_some_keys();
        if !self.view.released_files.is_empty() {
            let staying = self.view.released_files.len().saturating_sub(CLOSED_PER_TICK);
            let files = self.view.released_files.split_off(staying);
            self.queue_work(WorkKind::Close(files));
        }
    }

    /// The files that only the view keeps. A log segment comes once for each partition with saved records in it.
    pub(super) fn removed_files_of_view(&self) -> impl Iterator<Item = KeptFileId> {
        let partitions = self.view.partitions.iter();
        let kept = partitions
            .flat_map(|(&partition, saved)| saved.files.keys().map(move |&file| KeptFileId { partition, file }));
        kept.filter(|id| self.file_use(id.partition, id.file.0) != Some(id.file.1))
    }

    /// The number of removed partition files that the current view keeps open.
    pub fn view_files(&self) -> usize {
        self.removed_files_of_view().filter(|file| !file.is_segment()).count()
    }

    /// The memory of the current view. It does not count against the limit.
    pub fn view_bytes(&self) -> usize {
        self.view.bytes
    }
}
