//! Fetches the pages that the first command of a key's batch lacks, from the disk or from other replicas. The
//! key's tasks wait meanwhile, and hold no promise. Then the batch begins again.
//!
//! Any copy of the right version will do (rule P3). So one replica is asked first, then a majority, then all. For a
//! prefetched page only one is asked. The segments of a long redo log come before all pages.

use std::collections::BTreeSet;
use std::ops::Range;

use annulus_engine::{Disk, Engine, Found, Key};
use annulus_object::ObjectView;
use annulus_object::value::tree::{InternalName, Missing, PageId, Tree, page_version};

use super::Trees;
use super::records::{Readers, Requester};
use crate::commands::backup::PageDump;
use crate::commands::paged::{Obstacle, OpenTree, Unavailable};
use crate::node::telemetry::metrics::Metric;
use crate::shard::core::Core;
use crate::shard::execution::Execution;
use crate::shard::execution::owned_key::OwnedKey;
use crate::shard::execution::request::ReplyTo;
use crate::shard::execution::task_queues::BatchState;
use crate::shard::execution::transaction::BatchMemory;

/// The most reads of one fetch that are queued or in flight.
const WINDOW: usize = 128;
/// Fewer large pages are read or loaded at once: about this many bytes.
pub(super) const WINDOW_BYTES: usize = 8 << 20;
/// A node that lacks more segments has not followed the tree. Its first fetch lets other rounds pass.
pub(super) const RECENT_SEGMENTS_MAX: usize = 8;
/// A larger page is loaded only for the command that waits for it, whose limit it counts against.
const PREFETCHED_PAGE_BYTES_MAX: usize = 32 << 10;

/// Whose working memory the fetched pages take.
#[derive(Debug)]
pub(in crate::shard::execution) enum FetchAccount {
    Command(ReplyTo),
    Transactions(BatchMemory),
}

impl FetchAccount {
    /// Returns whether a fetch that has loaded so many bytes may go on.
    fn try_reserve(&self, core: &mut Core, hash: u128, bytes: usize) -> bool {
        match self {
            // A command that has to wait loses its pages. Doubling bounds that work, and leaves room for the reply.
            Self::Command(to) => {
                !core.reservations.is_large(bytes) || core.reservations.try_reserve(*to, bytes.next_power_of_two(), 2)
            }
            Self::Transactions(memory) => memory.try_add_pages(hash, bytes),
        }
    }
}

/// The pages that a key's first command waits for.
#[derive(Debug)]
pub(super) struct Fetch {
    open: Box<OpenTree>,
    account: FetchAccount,
    partition: u16,
    /// The next page is the last.
    wanted: Vec<PageId>,
    /// The pages that are wanted after those, which are segments.
    after_segments: Vec<PageId>,
    /// The wanted pages that only later commands need.
    prefetched: BTreeSet<PageId>,
    /// The ranks of a long reply, and the first whose page may not be loaded yet.
    ranks: Range<usize>,
    next_rank: usize,
    reads: usize,
    /// A command that is completed on this root.
    dump: Option<PageDump>,
}

impl Fetch {
    pub(super) fn memory_bytes(&self) -> usize {
        self.open.loaded_bytes()
    }

    /// Completes the dump, or wants the pages that it lacks. Returns whether there are any. Each call has loaded or given
    /// up all pages of the one before.
    fn continue_dump(&mut self) -> bool {
        let Some(dump) = self.dump.take() else { return false };
        match dump.reply(&self.open.tree) {
            Ok(reply) => self.open.dumped = Some((dump, reply)),
            Err(Missing(pages)) if pages.iter().any(|id| self.open.unavailable.contains_key(id)) => {}
            Err(Missing(pages)) => {
                self.prefetched.clear();
                self.wanted = pages;
                self.dump = Some(dump);
            }
        }
        self.dump.is_some()
    }

    /// Checks the next ranks of a long reply, and wants the pages that they lack.
    fn check_next_ranks(&mut self) {
        let end = self.ranks.end.min(self.next_rank + self.open.paging.reply_step());
        match self.open.tree.range(self.next_rank..end) {
            Ok(_) => self.next_rank = end,
            Err(Missing(pages)) => self.wanted.extend(pages.into_iter().rev()),
        }
    }
}

/// Supplies a page from the redo log or from the engine's memory. Returns whether the tree has it now.
pub(super) fn supply_from_memory<D: Disk>(engine: &mut Engine<D>, key: &Key<'_>, tree: &mut Tree, id: PageId) -> bool {
    // A page never expires.
    tree.supply(id, None).is_ok()
        || matches!(engine.find(key, 0), Found::Here { record, .. } if tree.supply(id, Some(record.value(0))).is_ok())
}

impl<D: Disk> Execution<D> {
    /// Fetches the pages that a tree lacks, gives it to the key's task queue, and schedules the next batch.
    pub(in crate::shard::execution) fn fetch(
        &mut self,
        core: &mut Core,
        hash: u128,
        partition: u16,
        mut open: Box<OpenTree>,
        account: FetchAccount,
    ) {
        let Obstacle { mut missing, mut prefetched, unchecked, dump, .. } = std::mem::take(&mut open.obstacle);
        missing.retain(|id| !id.is_segment());
        missing.sort_unstable_by(|one, other| other.cmp(one));
        missing.dedup();
        prefetched.retain(|id| missing.binary_search_by(|other| id.cmp(other)).is_err());
        let after_segments = prefetched.iter().copied().chain(missing).collect();
        let wanted = open.wanted_segments();
        let fetch = Fetch {
            open,
            account,
            partition,
            wanted,
            after_segments,
            prefetched,
            next_rank: unchecked.start,
            ranks: unchecked,
            reads: 0,
            dump,
        };
        let other = self.trees.fetches.insert(hash, fetch);
        assert!(other.is_none(), "a key has one round at a time");
        self.continue_fetch(core, hash);
    }

    /// Takes a step of one fetch that checks a long range.
    pub(super) fn continue_range_checks(&mut self, core: &mut Core) {
        let Some(hash) = self.trees.range_checks.pop_front() else { return };
        self.trees.fetches.get_mut(&hash).expect("a fetch ends after its checks").check_next_ranks();
        self.continue_fetch(core, hash);
    }

    fn continue_fetch(&mut self, core: &mut Core, hash: u128) {
        let bytes_max = self.trees.loaded_bytes_max();
        let fetch = self.trees.fetches.get_mut(&hash).expect("a fetch ends after its reads");
        let bytes = fetch.memory_bytes();
        let is_full = bytes > bytes_max || !fetch.account.try_reserve(core, hash, bytes);
        if is_full {
            fetch.wanted.clear();
        } else if fetch.wanted.is_empty() && fetch.reads == 0 && !fetch.open.lacks_segments() {
            fetch.wanted = std::mem::take(&mut fetch.after_segments);
        }
        let engine = self.store.engine();
        while fetch.reads < WINDOW
            && let Some(&id) = fetch.wanted.last()
        {
            let name = InternalName::Page(fetch.open.tree.id(), id.number).encode();
            let key = engine.key(&name, fetch.partition);
            if engine.describe(&key, 0).is_some_and(|page| fetch.reads * page.record_bytes > WINDOW_BYTES) {
                break;
            }
            fetch.wanted.pop();
            fetch.reads += 1;
            self.trees.records.read(OwnedKey::of(&key), Readers::Memory, Requester::Fetch(hash, id));
        }
        if fetch.reads > 0 {
            return;
        }
        if !is_full && fetch.continue_dump() {
            return self.continue_fetch(core, hash);
        }
        if fetch.next_rank < fetch.ranks.end && !is_full && fetch.open.unavailable.is_empty() {
            return self.trees.range_checks.push_back(hash);
        }
        let Fetch { mut open, ranks, next_rank, .. } = self.trees.fetches.remove(&hash).expect("it was found");
        if !ranks.is_empty() {
            open.checked = Some((open.tree.root_id(), ranks.start..next_rank));
        }
        if let Some(BatchState::Locked) = self.tasks.state(hash) {
            return self.transactions.on_tree_fetched(hash, open, None);
        }
        self.tasks.of(hash).tree = Some(open);
        if self.trees.held_rounds.contains_key(&hash) {
            self.trees.resumed_rounds.push_back(hash)
        } else {
            self.tasks.retry(hash, Default::default())
        }
    }

    /// Handles a page's object from some replicas; `None` if too few have answered.
    pub(super) fn on_page_read(
        &mut self,
        core: &mut Core,
        (hash, id): (u128, PageId),
        (key, readers): (&Key<'_>, Readers),
        object: Option<&[u8]>,
    ) {
        let fetch = self.trees.fetches.get_mut(&hash).expect("a fetch ends after its reads");
        let tree = &mut fetch.open.tree;
        let view = object.filter(|object| !object.is_empty()).map(ObjectView::checked_before);
        let mut copies = view.into_iter().flat_map(ObjectView::siblings).filter_map(|sibling| sibling.value);
        // A salvage must not cut off a page that a newer version has written.
        let is_unknown = view
            .into_iter()
            .flat_map(ObjectView::siblings)
            .any(|it| it.value.is_some_and(|page| page_version(page).is_none()));
        let is_prefetched = fetch.prefetched.contains(&id);
        let is_settled = if readers == Readers::Memory {
            supply_from_memory(self.store.engine_mut(), key, tree, id)
        } else if is_prefetched && object.is_some_and(|object| object.len() > PREFETCHED_PAGE_BYTES_MAX) {
            fetch.open.has_large_pages = true;
            fetch.wanted.retain(|id| !fetch.prefetched.contains(id));
            true
        } else {
            core.counts.add(Metric::PagesFetched, 1);
            // A copy that is too new does no harm: the next round's root then names another version of the page.
            let copy = copies.find(|copy| tree.supply(id, Some(copy)).is_ok());
            let is_kept = fetch.open.never_waits && !id.is_segment();
            if is_kept {
                fetch.open.copies.extend(copy.map(|copy| (id.number, copy.to_vec())));
            }
            copy.is_some() || is_prefetched
        };
        match readers.more() {
            _ if is_settled => {}
            Some(more) => return self.trees.records.read(OwnedKey::of(key), more, Requester::Fetch(hash, id)),
            None => {
                let why = match readers {
                    _ if is_unknown => Unavailable::Unreadable,
                    _ if !id.is_segment() && fetch.open.lacks_segments() => Unavailable::Unreachable,
                    Readers::All if object.is_some() => Unavailable::Lost,
                    _ => Unavailable::Unreachable,
                };
                fetch.open.unavailable.insert(id, why);
                let stale = view.and_then(|view| view.latest()?.value);
                fetch.open.stale_copies.extend(stale.map(|copy| (id.number, copy.to_vec())));
                // Only a salvage goes on without a page.
                fetch.wanted.retain(|_| why == Unavailable::Lost);
            }
        }
        fetch.reads -= 1;
        self.continue_fetch(core, hash);
    }
}

impl Trees {
    /// The most memory that one command may take for the pages that it loads.
    pub(in crate::shard::execution) fn loaded_bytes_max(&self) -> usize {
        self.loaded_bytes_max
    }
}
