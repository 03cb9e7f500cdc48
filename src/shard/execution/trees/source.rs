//! The [`Source`] of a key that may hold a large collection. It opens the tree when a command first asks for it.

use annulus_engine::Disk;
use annulus_object::value::tree::{self, InternalName, Missing, Progress, RootId, Tree, TreeId, TreeVersion};
use annulus_object::{Clock, Dot, value};

use super::Trees;
use super::checkpoint::{DRAIN_US, IDLE_US, RootWrite, Writer};
use super::fetch::{RECENT_SEGMENTS_MAX, WINDOW_BYTES, supply_from_memory};
use crate::commands::Args;
use crate::commands::call::{NotLoaded, Stop};
use crate::commands::data::Version;
use crate::commands::detached::UNREADABLE;
use crate::commands::draft::{Change, Content, Metadata, NewValue, SiblingValues, Source, Value};
use crate::commands::paged::{OpenTree, Pagination, Paging};
use crate::commands::read_object::ReadObject;
use crate::shard::core::{Core, Surroundings};
use crate::shard::execution::engine_key::{EngineKey, Unwritten};
use crate::shard::execution::receipts::history_clock;
use crate::shard::execution::stops::Stops;

/// The most pages that a run of a command loads. `fetch` loads further ones in steps.
const LOADED_AT_ONCE: usize = 256;

/// A key in the engine or as its replicas returned it, and its tree.
pub(in crate::shard::execution) struct TreeSource<'a, D: Disk> {
    pub(in crate::shard::execution) key: EngineKey<'a, D>,
    /// Takes the place of the engine's copy.
    pub(in crate::shard::execution) object: Option<ReadObject<'a>>,
    trees: &'a mut Trees,
    pub(in crate::shard::execution) paging: Paging,
    open: Option<Box<OpenTree>>,
    /// `open` is known to be of the key's root.
    is_current: bool,
    /// See [`OpenTree::never_waits`].
    pub(in crate::shard::execution) never_waits: bool,
    /// The commands have waited for a checkpoint. They now pass a full redo log, as long as the root fits into a record.
    has_waited: bool,
    /// That holds too once the redo log has lost the patches of this version.
    awaited_patch: Option<TreeVersion>,
    /// No client writes the root: the batch only shortens its redo log, or removes expired fields.
    pub(in crate::shard::execution) is_copy: bool,
    /// The version of the key while it is absent: see `execution::watches`.
    pub(in crate::shard::execution) generation: u32,
    /// The version that WATCH compares in the place of the stored one, which is only a preparatory write.
    pub(in crate::shard::execution) watched_version: Option<Box<Version>>,
    /// See [`Pagination::merges`].
    pub(in crate::shard::execution) merges: bool,
    /// See [`Tree::limit_reads`]. It holds anew each time that a command asks for the tree.
    read_limit: usize,
}

impl<'a, D: Disk> TreeSource<'a, D> {
    #[inline]
    pub(in crate::shard::execution) fn new(key: EngineKey<'a, D>, trees: &'a mut Trees, paging: Paging) -> Self {
        Self {
            key,
            object: None,
            trees,
            paging,
            open: None,
            is_current: false,
            never_waits: false,
            has_waited: false,
            awaited_patch: None,
            is_copy: false,
            generation: 0,
            watched_version: None,
            merges: false,
            read_limit: usize::MAX,
        }
    }

    /// Limits the reads of the next command. [`TreeSource::lift_read_limit`] follows.
    #[inline(always)]
    pub(in crate::shard::execution) fn limit_reads(&mut self, elements: usize) {
        self.read_limit = elements;
    }

    #[inline(always)]
    pub(in crate::shard::execution) fn lift_read_limit(&mut self) {
        self.read_limit = usize::MAX;
        if let Some(open) = &mut self.open {
            open.tree.limit_reads(usize::MAX);
        }
    }

    /// Takes over how long a task has waited for a shorter redo log.
    #[inline]
    pub(in crate::shard::execution) fn follow(&mut self, stops: Stops) {
        (self.has_waited, self.awaited_patch) = stops.log_wait();
    }

    /// Uses the pages that were fetched for an earlier run.
    #[inline]
    pub(in crate::shard::execution) fn reuse_pages(&mut self, earlier: Option<Box<OpenTree>>) {
        self.open = earlier;
    }

    /// Takes those pages back, if the run has stopped before it could open the root.
    pub(in crate::shard::execution) fn take_unused_pages(&mut self) -> Option<Box<OpenTree>> {
        self.open.take_if(|_| !self.is_current)
    }

    /// Goes on with a tree that has edits which are not written yet.
    #[inline]
    pub(in crate::shard::execution) fn resume(&mut self, edited: Option<Box<OpenTree>>) {
        self.is_current = edited.is_some();
        self.open = edited;
    }

    /// Takes the tree that commands have used, instead of leaving it to the cache.
    #[inline]
    pub(in crate::shard::execution) fn take_tree(&mut self) -> Option<Box<OpenTree>> {
        if std::mem::take(&mut self.is_current) { self.open.take() } else { None }
    }

    /// The root that a change writes: of the open tree, or of a new one for a packed collection that has outgrown its
    /// record.
    #[inline(always)]
    pub(in crate::shard::execution) fn encode_root(
        &mut self,
        core: &Core,
        change: &Change,
        value_dot: Option<Dot>,
    ) -> Option<RootWrite> {
        let Change::Set { value: new, .. } = change else { return None };
        match new {
            NewValue::Tree(_) => assert!(self.is_current, "a command has edited the tree"),
            NewValue::Collection(packed) if packed.len() > self.paging.packed_bytes_max() => {
                self.trees.has_written_much = true;
                self.trees.cache.shrink();
                self.open = Some(
                    self.pagination()?.paginate(change, || self.new_id(&core.cluster, core.now.unix_ms, value_dot))?,
                );
                self.is_current = true;
            }
            _ => return None,
        }
        let owner = self.key.key;
        let before = self.object.and_then(|object| object.shown()?.value);
        let writer = if self.is_copy { Writer::Background } else { Writer::after(core, owner.partition, before) };
        let mut root = self.trees.encode_root(core, owner, self.open.as_deref_mut()?, writer);
        self.trees.cache_loan.on_root(core, self.key.engine, root.stored.len());
        value::set_only_removes(&mut root.stored, value::only_removes(new.bytes(&[])));
        Some(root)
    }

    /// The id of a new tree, and the seed of its versions. The tree is as old as `value_dot`, or is born now.
    pub(in crate::shard::execution) fn new_id(
        &mut self,
        cluster: &Surroundings,
        now_ms: u64,
        value_dot: Option<Dot>,
    ) -> (TreeId, u64) {
        let birth = value_dot.map_or_else(|| self.new_birth(cluster, now_ms), |dot| dot.clock);
        (TreeId::new(birth, self.trees.cache.next_random()), self.trees.cache.next_random())
    }

    /// A clock that no FLUSHALL and no eviction has passed.
    fn new_birth(&self, cluster: &Surroundings, now_ms: u64) -> Clock {
        let engine = &*self.key.engine;
        let past = self
            .object
            .map_or(engine.clock(), |object| history_clock(engine, cluster, self.key.key.partition, &object));
        past.next().max(Clock::from_unix_ms(now_ms, 0))
    }

    /// Follows the commits of other nodes, if this replica has their segments in memory.
    #[inline]
    pub(in crate::shard::execution) fn load_recent_segments(&mut self) {
        let Some(OpenTree { tree, .. }) = self.open.as_deref_mut() else { return };
        if !self.is_current {
            return;
        }
        let segments = tree.missing_segments();
        if segments.len() <= RECENT_SEGMENTS_MAX {
            for id in &segments {
                let name = InternalName::Page(tree.id(), id.number).encode();
                let key = self.key.engine.key(&name, self.key.key.partition);
                supply_from_memory(self.key.engine, &key, tree, *id);
            }
        }
    }

    /// Stops a write that is to drain an idle tree's redo log, unless that is loaded.
    pub(in crate::shard::execution) fn load_log_to_drain(&mut self) -> Result<(), NotLoaded> {
        let Ok(Some(Content::Tree(tree))) = self.content() else { return Ok(()) };
        let root = tree.root_id();
        let segments = tree.missing_segments();
        if segments.is_empty() || !self.trees.checkpoints.is_idle(root) {
            return Ok(());
        }
        self.open.as_mut().expect("it was just opened").obstacle.missing = segments;
        Err(NotLoaded)
    }

    /// Writes a change to the engine of a standalone node, and starts a checkpoint if one is due.
    #[inline]
    pub(in crate::shard::execution) fn write(
        &mut self,
        core: &Core,
        change: &Change,
        args: Args<'_>,
    ) -> Result<(), Unwritten> {
        let (Some(root), Change::Set { expires_at_ms, .. }) = (self.encode_root(core, change, None), change) else {
            return self.key.write(change, args);
        };
        self.key.put(&root.stored, *expires_at_ms)?;
        if let Some(checkpoint) = root.checkpoint {
            let commit = self.key.engine.hurry_commit(self.key.key);
            self.trees.begin_checkpoint_after(core, self.key.key, *checkpoint, commit);
        }
        Ok(())
    }
}

impl<D: Disk> Drop for TreeSource<'_, D> {
    #[inline]
    fn drop(&mut self) {
        if let Some(open) = self.open.take() {
            self.trees.cache.put(self.key.key.hash, open);
        }
    }
}

/// Opens a stored root, and keeps the pages that `earlier` has loaded.
fn open_root(
    trees: &mut Trees,
    paging: Paging,
    stored: &[u8],
    earlier: Option<Box<OpenTree>>,
) -> Result<Box<OpenTree>, Stop> {
    let root = RootId::of(stored).ok_or(UNREADABLE)?;
    let mut open = match earlier.filter(|earlier| earlier.tree.id() == root.tree && earlier.paging == paging) {
        Some(mut open) => {
            // Another node may have trimmed the log without a new version.
            if open.tree.is_of_root(stored) && stored.len() >= open.root_bytes {
                open.tree.confirm();
            } else {
                let progress = trees.checkpoints.progress(root.tree);
                open.reopen(stored, progress.unwrap_or(&Progress::default())).map_err(|_| UNREADABLE)?;
            }
            open
        }
        None => {
            trees.cache.shrink();
            let tree = Tree::open(stored, |of_type| paging.sizes(of_type)).map_err(|_| UNREADABLE)?;
            Box::new(OpenTree::new(tree, paging, trees.cache.next_random()))
        }
    };
    trees.checkpoints.trim(&mut open.tree);
    open.root_bytes = stored.len();
    Ok(open)
}

impl<D: Disk> Source for TreeSource<'_, D> {
    #[inline]
    fn value(&mut self) -> Result<Option<Value<'_>>, Stop> {
        self.object.as_mut().map_or_else(|| self.key.value(), Source::value)
    }

    #[inline]
    fn bytes(&mut self) -> Result<Option<&[u8]>, Stop> {
        self.object.as_mut().map_or_else(|| self.key.bytes(), Source::bytes)
    }

    #[inline]
    fn metadata(&mut self) -> Result<Option<Metadata>, Stop> {
        self.object.as_mut().map_or_else(|| self.key.metadata(), Source::metadata)
    }

    fn version(&mut self) -> Result<Version, Stop> {
        if self.metadata()?.is_none() {
            // It is shorter than the version of any value.
            return Ok(Version::from_slice(&self.generation.to_be_bytes()));
        }
        if let Some(version) = &self.watched_version {
            return Ok(Version::clone(version));
        }
        self.object.as_mut().map_or_else(|| self.key.version(), Source::version)
    }

    fn rivals(&mut self) -> Result<SiblingValues, Stop> {
        self.object.as_mut().map_or_else(|| self.key.rivals(), Source::rivals)
    }

    #[inline]
    fn content(&mut self) -> Result<Option<Content<'_>>, Stop> {
        let may_pass_full_log = self.has_waited || self.awaited_patch.is_some();
        let overfull_log_bytes_max = if may_pass_full_log && !self.never_waits {
            self.pagination().map_or(usize::MAX, Pagination::stored_log_bytes_max)
        } else {
            usize::MAX
        };
        if !self.is_current {
            let key = self.key.key;
            let object = self.object;
            let stored = self.object.as_mut().map_or_else(|| self.key.bytes(), Source::bytes)?;
            let Some(root) = stored.filter(|stored| value::is_paged(stored)) else {
                return Ok(stored.map(Content::Stored));
            };
            let earlier = self.open.take().or_else(|| self.trees.cache.take(key.hash));
            let open = self.open.insert(open_root(self.trees, self.paging, root, earlier)?);
            // A read must not lead to a write that replaces siblings.
            let is_large = open.has_large_root();
            if (is_large || tree::has_long_log(root)) && !object.is_some_and(|object| object.has_hidden_values()) {
                // The node that has written the root goes first.
                let delay_us = if is_large { IDLE_US } else { 4 * DRAIN_US };
                self.trees.checkpoints.note_long_log(key, open.tree.root_id(), delay_us);
            }
            self.has_waited |= self.awaited_patch.is_some() && open.tree.oldest_patch() > self.awaited_patch;
            self.is_current = true;
        }
        let open = self.open.as_mut().expect("a current tree is open");
        open.never_waits = self.never_waits || self.has_waited;
        open.overfull_log_bytes_max = overfull_log_bytes_max;
        open.tree.limit_reads(self.read_limit);
        Ok(Some(Content::Tree(&open.tree)))
    }

    #[inline]
    fn tree(&mut self) -> Option<&mut OpenTree> {
        if self.is_current { self.open.as_deref_mut() } else { None }
    }

    fn pagination(&self) -> Option<Pagination> {
        Some(Pagination { paging: self.paging, root_bytes_max: self.key.engine.value_bytes_max(), merges: self.merges })
    }

    fn close_tree(&mut self) {
        self.tree().into_iter().for_each(OpenTree::roll_back);
        self.is_current = false;
    }

    fn load_pages(&mut self, Missing(pages): Missing) {
        self.load_recent_segments();
        let open = self.open.as_mut().expect("only an open tree lacks pages");
        let (now, later) = pages.split_at(pages.len().min(LOADED_AT_ONCE));
        let engine = &mut *self.key.engine;
        let partition = self.key.key.partition;
        let bytes_max = open.tree.memory_bytes() + WINDOW_BYTES;
        open.load_pages(now, |OpenTree { tree, copies, .. }, id| {
            let name = InternalName::Page(tree.id(), id.number).encode();
            copies.get(&id.number).is_some_and(|copy| tree.supply(id, Some(copy)).is_ok())
                || tree.memory_bytes() <= bytes_max
                    && supply_from_memory(engine, &engine.key(&name, partition), tree, id)
        });
        open.obstacle.missing.extend(later);
    }
}
