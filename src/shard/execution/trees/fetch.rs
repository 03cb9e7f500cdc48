//! Fetches the pages that the first command of a key's CASPaxos round lacks, from the disk or from other replicas. The
//! key's rounds wait meanwhile, and hold no promise. Then the round begins again.
//!
//! Any copy of the right version will do (rule P3). So one replica is asked first, then a majority, then all.

use annulus_engine::{Disk, Engine, Found, Key};
use annulus_object::ObjectView;
use annulus_object::value::tree::{InternalName, PageId, Tree, page_version};

use super::Trees;
use super::records::{Readers, Requester};
use crate::commands::paged::{OpenTree, Unavailable};
use crate::node::telemetry::metrics::Metric;
use crate::shard::core::Core;
use crate::shard::execution::Execution;

/// The most reads of one fetch that are queued or in flight.
const WINDOW: usize = 128;
/// One command may load half of its core's memory limit, but at least and at most these bytes.
const LOADED_BYTES: std::ops::RangeInclusive<usize> = 64 << 20..=2 << 30;

/// The pages that a key's first command waits for.
#[derive(Debug)]
pub(super) struct Fetch {
    open: Box<OpenTree>,
    partition: u16,
    /// The next page is the last.
    wanted: Vec<PageId>,
    reads: usize,
}

impl Fetch {
    pub(super) fn memory_bytes(&self) -> usize {
        self.open.tree.memory_bytes()
    }
}

/// Supplies a page from the redo log or from the engine's memory. Returns whether the tree has it now.
pub(super) fn supply_from_memory<D: Disk>(engine: &mut Engine<D>, key: &Key<'_>, tree: &mut Tree, id: PageId) -> bool {
    // A page never expires.
    tree.supply(id, None).is_ok()
        || matches!(engine.find(key, 0), Found::Here { record, .. } if tree.supply(id, Some(record.value(0))).is_ok())
}

impl<D: Disk> Execution<D> {
    /// The most memory that the tree of one command may take.
    pub(in crate::shard::execution) fn loaded_bytes_max(&self) -> usize {
        (self.trees.cache.budget_bytes() * super::CACHE_SHARE / 2).clamp(*LOADED_BYTES.start(), *LOADED_BYTES.end())
    }

    /// Fetches the pages that a tree lacks, gives it to the key's proposer, and schedules the next round.
    pub(in crate::shard::execution) fn fetch(&mut self, hash: u128, partition: u16, mut open: Box<OpenTree>) {
        let mut wanted = std::mem::take(&mut open.obstacle).missing;
        wanted.sort_unstable_by(|one, other| other.cmp(one));
        wanted.dedup();
        let other = self.trees.fetches.insert(hash, Fetch { open, partition, wanted, reads: 0 });
        assert!(other.is_none(), "a key has one round at a time");
        self.continue_fetch(hash);
    }

    fn continue_fetch(&mut self, hash: u128) {
        let bytes_max = self.loaded_bytes_max();
        let (bytes, left) = (self.trees.fetches[&hash].memory_bytes(), self.trees.fetches[&hash].wanted.len());
        // The sum over all commands is computed once for each window.
        let is_full = bytes > bytes_max
            || left % WINDOW == 1 && Trees::lacks_room(bytes, self.trees.held_bytes() - bytes, bytes_max);
        let fetch = self.trees.fetches.get_mut(&hash).expect("a fetch ends after its reads");
        if is_full {
            fetch.wanted.clear();
        }
        while fetch.reads < WINDOW
            && let Some(id) = fetch.wanted.pop()
        {
            fetch.reads += 1;
            let name = InternalName::Page(fetch.open.tree.id(), id.number).encode();
            let key = self.store.engine().key(&name, fetch.partition);
            self.trees.records.read(&key, Readers::Memory, Requester::Fetch(hash, id));
        }
        if fetch.reads == 0 {
            self.proposers.of(hash).tree = self.trees.fetches.remove(&hash).map(|fetch| fetch.open);
            self.proposers.retry(hash, Default::default());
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
        let is_settled = if readers == Readers::Memory {
            supply_from_memory(self.store.engine_mut(), key, tree, id)
        } else {
            core.counts.add(Metric::PagesFetched, 1);
            // A copy that is too new does no harm: the next round's root then names another version of the page.
            let copy = copies.find(|copy| tree.supply(id, Some(copy)).is_ok());
            fetch.open.copies.extend(copy.filter(|_| fetch.open.never_waits).map(|copy| (id.number, copy.to_vec())));
            copy.is_some()
        };
        match readers.more() {
            _ if is_settled => {}
            Some(more) => return self.trees.records.read(key, more, Requester::Fetch(hash, id)),
            None => {
                let is_lost = object.is_some() && readers == Readers::All && !is_unknown;
                fetch.open.unavailable.insert(id, if is_lost { Unavailable::Lost } else { Unavailable::Unreachable });
                // Only a salvage goes on without a page.
                fetch.wanted.retain(|_| is_lost);
            }
        }
        fetch.reads -= 1;
        self.continue_fetch(hash);
    }
}
