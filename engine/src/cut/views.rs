//! All that one core keeps for its node's cuts: a view of each, and the list of changed keys. This module follows the
//! node's [`Cuts`], and has the hooks that the write path calls.

use std::sync::Arc;

use annulus_object::{Clock, Database};

use super::changes::Changes;
use super::shared::Kept;
use super::view::{CutView, Garbage, KeptFileId, ViewLost};
use super::{CutId, Cuts};
use crate::bugs::{GC_PASSES_VIEW, KEPT_SEGMENT_REUSED, VIEW_OUTLASTS_FLUSH, VIEW_SAVES_NOTHING};
use crate::disk::Disk;
use crate::disk::watermarks::DiskLevel;
use crate::engine::{Engine, Key};
use crate::index::{IndexHash, Place};
use crate::read::{ReadPlan, ScanEntry};
use crate::work::WorkKind;

/// A view may take the core's memory limit divided by this, and so may the list of changes. That comes on top, so that it
/// causes no `OOM` or eviction.
const MEMORY_SHARE: usize = 16;
/// A tick closes so many files. Each takes a second descriptor meanwhile.
const CLOSED_PER_TICK: usize = 32;
/// A tick frees so many saved keys. All keys of a lost view at once would stall the core.
const FREED_PER_TICK: usize = 8192;

pub(crate) struct Views<F> {
    pub(super) cuts: Arc<Cuts>,
    /// Tells whether `cuts` has changed.
    seen: [u64; 2],
    latest: Option<CutId>,
    pub(super) list: Vec<CutView<F>>,
    changes: Changes,
    /// The cut since which a reader may ask for the changes.
    changes_since: Option<CutId>,
    pub(super) garbage: Garbage<F>,
}

impl<F> Views<F> {
    pub(crate) fn new(cuts: Arc<Cuts>) -> Self {
        Self {
            cuts,
            seen: [0; 2],
            latest: None,
            list: Vec::new(),
            changes: Changes::default(),
            changes_since: None,
            garbage: Garbage { files: Vec::new(), keys: Vec::new() },
        }
    }

    /// Begins an empty view of each new cut. No key has changed since that cut, or its write would have done this.
    pub(super) fn follow(&mut self) {
        let Some(Kept { latest, views, changes }) = self.cuts.changed_since(&mut self.seen) else { return };
        for mut ended in self.list.extract_if(.., |view| views.iter().all(|kept| kept.cut != view.cut)) {
            ended.lose(ViewLost::Unknown, &mut self.garbage);
        }
        self.list.extend(views.iter().filter(|kept| Some(kept.cut) > self.latest).map(|kept| CutView::new(kept.cut)));
        assert_eq!(self.list.len(), views.len(), "a cut gets its view when it is the latest");
        for (view, kept) in self.list.iter_mut().zip(&views) {
            view.release(kept.released, &mut self.garbage);
        }
        self.latest = latest;
        self.changes_since = changes.map(|(since, _)| since);
        self.changes.set_needed_since(views.iter().map(|kept| kept.cut).chain(self.changes_since).min());
    }

    /// The last cut that the node has taken.
    pub(crate) fn latest_cut(&self) -> Option<CutId> {
        self.cuts.latest()
    }

    /// Drops all views, and the list of changes.
    pub(crate) fn lose(&mut self, why: ViewLost) {
        self.lose_changes();
        if why != ViewLost::FlushAll || !VIEW_OUTLASTS_FLUSH.is_on() {
            self.list.iter_mut().for_each(|view| view.lose(why, &mut self.garbage));
        }
    }

    /// Drops one partition of each view, because the store drops its keys.
    pub(crate) fn lose_partition(&mut self, partition: u16) {
        self.lose_changes();
        self.list.iter_mut().for_each(|view| view.lose_partition(partition, &mut self.garbage));
    }

    fn lose_changes(&mut self) {
        self.follow();
        self.changes.lose(self.latest);
    }

    /// Whether a partition's tombstones and contexts have to stay as they are.
    pub(crate) fn holds_gc(&mut self, partition: u16) -> bool {
        self.follow();
        self.cuts.is_data(partition)
            && self.list.iter().any(|view| view.check(partition).is_ok())
            && !GC_PASSES_VIEW.is_on()
    }

    /// The position of the view that has a partition as of a cut.
    pub(super) fn find(&mut self, cut: CutId, partition: u16) -> Result<usize, ViewLost> {
        self.follow();
        let position = self.list.iter().position(|view| view.cut == cut).ok_or(ViewLost::Unknown)?;
        self.list[position].check(partition).map(|()| position)
    }

    /// The file of a saved record, and its length.
    pub(crate) fn kept_file(&self, plan: &ReadPlan) -> Option<&(F, u64)> {
        self.list.iter().find_map(|view| view.kept_file(plan))
    }

    /// Whether this use of a log segment has saved records.
    pub(crate) fn keeps_segment(&self, file: u16, sequence: u64) -> bool {
        assert!(file < Place::LOG_FILES, "only the numbers of segments are the same in all partitions");
        self.list.iter().any(|view| view.keeps_segment(file, sequence)) && !KEPT_SEGMENT_REUSED.is_on()
    }

    /// Drops what takes more than its share of a core's memory limit.
    pub(super) fn limit_memory(&mut self, limit_bytes: usize) {
        for view in self.list.iter_mut().filter(|view| view.bytes() > limit_bytes / MEMORY_SHARE) {
            view.lose(ViewLost::Memory, &mut self.garbage);
        }
        if self.changes.bytes() > limit_bytes / MEMORY_SHARE {
            self.changes.lose(self.latest);
        }
    }

    fn free_some_keys(&mut self) {
        let mut left = FREED_PER_TICK;
        while left > 0
            && let Some(keys) = self.garbage.keys.last_mut()
        {
            left -= keys.take(left).count();
            if keys.len() == 0 {
                self.garbage.keys.pop();
            }
        }
        self.changes.prune_some();
    }
}

impl<D: Disk> Engine<D> {
    /// Makes this store keep a view of each of its node's cuts.
    pub fn follow_cuts(&mut self, cuts: Arc<Cuts>) {
        self.views = Views::new(cuts);
    }

    /// Saves a key's state for the cuts, and notes its change. Call it before each write of the key.
    #[inline(always)]
    pub(crate) fn save_before_write(&mut self, key: &Key<'_>) {
        if !self.views.cuts.is_idle() {
            self.save_state(key.partition, key.hash, Database::split_user_key(key.bytes).is_some());
        }
    }

    /// The same before a standalone node evicts a key, or otherwise removes it without a write.
    #[inline]
    pub(crate) fn save_before_removal(&mut self, partition: u16, hash: IndexHash) {
        // Without files no write is pending. With them, only keys without a value are removed.
        if !self.views.cuts.is_idle()
            && self.is_memory()
            && self.config.is_alone
            && self.visible(partition, hash, self.now_ms).is_some()
        {
            let entry = self.keydir.index.get(partition, hash).expect("a visible key is indexed");
            let is_user_key = self.keydir.database_of(partition, &entry) != Database::HIDDEN;
            self.save_state(partition, hash.widen(), is_user_key);
        }
    }

    /// The eviction horizon that the reader of a view has to apply. A store that was never in a cluster saves its evicted
    /// keys instead.
    pub fn eviction_horizon_of_views(&self, partition: u16) -> Clock {
        if self.config.is_alone { Clock::ZERO } else { self.eviction_horizon(partition) }
    }

    /// As [`Engine::save_before_write`], before a record from another node's batch replaces a key, of which no write is pending.
    #[inline]
    pub(crate) fn save_before_transfer(&mut self, partition: u16, hash: IndexHash) {
        if !self.views.cuts.is_idle() {
            // Without the record's name, a page cannot be told from a key.
            self.views.lose_changes();
            self.save_state(partition, hash.widen(), false);
        }
    }

    #[cold]
    fn save_state(&mut self, partition: u16, hash: u128, is_user_key: bool) {
        self.views.follow();
        if !self.views.cuts.is_data(partition) {
            return;
        }
        if let (Some(latest), true) = (self.views.latest, is_user_key) {
            self.views.changes.note(partition, IndexHash::of(hash), latest);
        }
        for position in 0..self.views.list.len() {
            let view = &self.views.list[position];
            let is_needed = view.check(partition).is_ok() && view.saved(partition, IndexHash::of(hash)).is_none();
            if is_needed && !VIEW_SAVES_NOTHING.is_on() {
                let key = self.present_state(partition, hash);
                let file = match key.as_ref().map(|key| &key.record) {
                    Some(ScanEntry::OnDisk(plan)) => Some(self.file_to_read(plan)),
                    _ => None,
                };
                self.views.list[position].save(partition, IndexHash::of(hash), key, file);
            }
        }
        self.views.limit_memory(self.config.memory_bytes);
    }

    /// Visits the upper 72 bits of the hashes of all keys that were written since a cut, and perhaps of some others. It
    /// looks at about `max` keys from the upper half `from` of a hash on, and returns where to resume.
    pub fn scan_changes(
        &mut self,
        since: CutId,
        partition: u16,
        from: u64,
        max: usize,
        visit: impl FnMut(u128),
    ) -> Result<Option<u64>, ViewLost> {
        self.views.follow();
        if self.views.changes_since != Some(since) || !self.views.changes.is_complete_since(since) {
            return Err(ViewLost::Changes);
        }
        Ok(self.views.changes.scan(since, partition, from, max, visit))
    }

    /// Frees what the readers no longer need, and limits the files that the views keep.
    pub(crate) fn tick_views(&mut self) {
        self.views.follow();
        let is_disk_short = self.disk_state.is_full || self.disk_state.level >= DiskLevel::NoTransfers;
        for position in 0..self.views.list.len() {
            if is_disk_short && self.removed_files_of_view(position).next().is_some() {
                self.views.list[position].lose(ViewLost::DiskSpace, &mut self.views.garbage);
            }
            self.limit_removed_files(position);
        }
        self.views.free_some_keys();
        let files = &mut self.views.garbage.files;
        if !files.is_empty() {
            let closed = files.split_off(files.len().saturating_sub(CLOSED_PER_TICK));
            self.queue_work(WorkKind::Close(closed));
        }
    }

    /// The files of a view that the store itself no longer has.
    pub(super) fn removed_files_of_view(&self, position: usize) -> impl Iterator<Item = KeptFileId> {
        self.views.list[position].files().filter(|id| self.file_use(id.partition, id.file.0) != Some(id.file.1))
    }

    /// The number of removed partition files that the views keep open.
    pub fn view_files(&self) -> usize {
        let removed = (0..self.views.list.len()).flat_map(|position| self.removed_files_of_view(position));
        removed.filter(|file| !file.is_segment()).count()
    }

    /// The memory of the views. It does not count against the limit.
    pub fn view_bytes(&self) -> usize {
        self.views.list.iter().map(CutView::bytes).sum()
    }

    /// The memory of the list of changed keys. It does not count against the limit either.
    pub fn change_list_bytes(&self) -> usize {
        self.views.changes.bytes()
    }
}
