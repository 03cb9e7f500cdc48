//! The open trees of a core, with their loaded pages. A command takes its tree out, and has it to itself until it puts
//! it back. So no page is unloaded under a command that waits.
//!
//! One CLOCK hand passes the pages of all trees in turn. A tree that is taken out stays in the core's account with the
//! size that it had. The pages that it loads meanwhile count against its command.

use std::collections::VecDeque;
use std::sync::Arc;

use annulus_base::random;
use annulus_object::KeyMap;
use annulus_object::value::tree::RootId;

use crate::commands::paged::{Obstacle, OpenTree};
use crate::commands::read_object::ReadObject;
use crate::node::shared::page_budget::{PageAccount, PageBudget};

/// A tree that was not used for this long is closed.
const IDLE_US: u64 = 240_000_000;
/// The bytes that are unloaded at once.
const STEP_BYTES: usize = 1 << 20;
/// The most moves of the hand in a step, and the most pages of one tree that a move passes.
const STEP_MOVES: usize = 64;
const MOVE_PAGES: usize = 256;

#[derive(Debug, Default)]
struct Slot {
    tree: Option<Box<OpenTree>>,
    /// The tree was used since the hand last left it.
    is_referenced: bool,
    used_us: u64,
}

#[derive(Debug)]
pub(in crate::shard::execution) struct TreeCache {
    slots: KeyMap<Slot>,
    /// The keys of the slots, in the order in which the hand reaches them.
    order: VecDeque<u128>,
    account: Arc<PageAccount>,
    /// The part of the account for the trees that are not taken out.
    idle_bytes: usize,
    budget_bytes: usize,
    /// It was over its budget since the last tick.
    has_shrunk: bool,
    /// The time of the last tick.
    now_us: u64,
    random: u64,
}

impl TreeCache {
    pub(super) fn new(budget: &PageBudget, core: u16, seed: u64) -> Self {
        Self {
            slots: KeyMap::default(),
            order: VecDeque::new(),
            account: budget.account(core),
            idle_bytes: 0,
            budget_bytes: budget.limit_of(core),
            has_shrunk: false,
            now_us: 0,
            random: seed,
        }
    }

    #[inline]
    pub(super) fn bytes(&self) -> usize {
        self.account.bytes()
    }

    /// The bytes that it could take without unloading a page.
    #[inline]
    pub(super) fn spare_bytes(&self) -> usize {
        self.budget_bytes.saturating_sub(self.bytes())
    }

    /// Whether it has to unload pages, and can.
    #[inline]
    pub(super) fn is_over_budget(&self) -> bool {
        self.idle_bytes > 0 && self.bytes() > self.budget_bytes
    }

    /// A random number for the id or the versions of a tree.
    pub(super) fn next_random(&mut self) -> u64 {
        self.random = random::mix(self.random.wrapping_add(1));
        self.random
    }

    /// The tree that a key had when it was last used. It may be of another root.
    #[inline]
    pub(in crate::shard::execution) fn take(&mut self, hash: u128) -> Option<Box<OpenTree>> {
        let open = self.slots.get_mut(&hash)?.tree.take()?;
        self.idle_bytes -= open.charged_bytes();
        Some(open)
    }

    /// Whether a key's tree has a long redo log, and is of a later root than an object. Its pages could go back only by a
    /// replay of all their patches, so a read should wait for the key's running round instead.
    #[inline]
    pub(in crate::shard::execution) fn is_ahead_of(&self, hash: u128, object: &ReadObject<'_>) -> bool {
        let Some(open) = self.slots.get(&hash).and_then(|slot| slot.tree.as_ref()) else { return false };
        let Some(root) = object.shown().and_then(|shown| RootId::of(shown.value?)) else { return false };
        root.tree == open.tree.id() && root.version < open.tree.root_id().version && open.tree.has_long_log()
    }

    /// Takes the pages that earlier commands have loaded into the account, as far as unloading the idle trees makes room.
    pub(in crate::shard::execution) fn adopt_pages(&self, open: &mut OpenTree) {
        open.charge_to(&self.account);
        open.tree.unload_pages((self.bytes() - self.idle_bytes).saturating_sub(self.budget_bytes));
        open.charge_to(&self.account);
    }

    /// Keeps a tree without its uncommitted edits.
    #[inline]
    pub(in crate::shard::execution) fn put(&mut self, hash: u128, mut open: Box<OpenTree>) {
        if open.tree.is_dirty() {
            open.roll_back();
        }
        open.obstacle = Obstacle::default();
        open.checked = None;
        open.never_waits = false;
        open.unavailable.clear();
        open.stale_copies.clear();
        open.copies.clear();
        let slot = self.slots.entry(hash).or_insert_with(|| {
            self.order.push_back(hash);
            Slot::default()
        });
        open.charge_to(&self.account);
        self.idle_bytes += open.charged_bytes();
        self.idle_bytes -= slot.tree.as_ref().map_or(0, |replaced| replaced.charged_bytes());
        *slot = Slot { tree: Some(open), is_referenced: true, used_us: self.now_us };
    }

    /// Keeps a tree that may have loaded far more than the cache holds.
    pub(in crate::shard::execution) fn put_trimmed(&mut self, hash: u128, mut open: Box<OpenTree>) {
        open.roll_back();
        self.adopt_pages(&mut open);
        self.put(hash, open);
    }

    /// Unloads some pages if the cache is over its budget. Call it before each tree that is opened or built, because one
    /// event-loop iteration may add more trees than a step removes.
    pub(super) fn shrink(&mut self) {
        // Long reads may add more than a step in each event-loop iteration.
        let step_bytes = STEP_BYTES.max(self.idle_bytes.saturating_sub(self.budget_bytes) / 2);
        let goal = self.budget_bytes.max(self.bytes().saturating_sub(step_bytes));
        for _ in 0..STEP_MOVES {
            let Some(excess @ 1..) = self.bytes().checked_sub(goal) else { break };
            self.move_hand(excess);
            self.has_shrunk = true;
        }
    }

    /// Takes the core's new budget, and unloads some pages of idle trees.
    pub(super) fn tick(&mut self, now_us: u64, budget_bytes: usize) {
        self.now_us = now_us;
        self.budget_bytes = budget_bytes;
        // While memory is short the hand reaches idle trees anyway, and must not skip others.
        if std::mem::take(&mut self.has_shrunk) {
            return;
        }
        let goal = self.bytes().saturating_sub(STEP_BYTES);
        for _ in 0..self.order.len().min(STEP_MOVES) {
            if self.slots[&self.order[0]].used_us + IDLE_US < now_us && self.bytes() >= goal {
                self.move_hand(STEP_BYTES);
            } else {
                self.order.rotate_left(1);
            }
        }
    }

    /// Unloads pages of the tree at the hand. After its last page, closes it if it has none left and is not in use.
    fn move_hand(&mut self, bytes: usize) {
        let Some(&hash) = self.order.front() else { return };
        let slot = self.slots.get_mut(&hash).expect("the order lists the slots");
        if let Some(open) = &mut slot.tree {
            self.idle_bytes -= open.charged_bytes();
            let has_passed_all = open.tree.advance_clock(bytes, MOVE_PAGES);
            open.charge_to(&self.account);
            if !has_passed_all || std::mem::take(&mut slot.is_referenced) || open.tree.has_loaded_pages() {
                self.idle_bytes += open.charged_bytes();
                return self.order.rotate_left(usize::from(has_passed_all));
            }
        }
        self.order.pop_front();
        self.slots.remove(&hash);
    }
}

#[cfg(test)]
mod tests {
    use annulus_object::value::tree::{Tree, TreeId};
    use annulus_object::value::{CollectionType, Element, collection_of, pack};

    use super::*;
    use crate::commands::paged::Paging;

    const LENGTH: usize = 1000;

    /// A cache with three loaded lists, and the size of one.
    fn three_lists() -> (TreeCache, usize) {
        let mut cache = TreeCache::new(&PageBudget::new(1 << 30, 1), 0, 1);
        let packed = pack(CollectionType::List, std::iter::repeat_n(Element::bare(b"element"), LENGTH));
        for hash in 0..3 {
            let paging = Paging::new(32);
            let sizes = paging.sizes(CollectionType::List);
            let mut tree = Tree::from_packed(TreeId(hash), collection_of(&packed).unwrap(), sizes);
            tree.commit(1);
            tree.trim_log(tree.root_id().version);
            // This frees the buffer of the commit, so that the size is that of the pages.
            tree.advance_clock(0, 0);
            cache.put(hash, Box::new(OpenTree::new(tree, paging, 1)));
        }
        let bytes = cache.bytes() / 3;
        (cache, bytes)
    }

    #[test]
    fn a_tree_in_use_keeps_its_pages_while_others_have_any() {
        let (mut cache, bytes) = three_lists();
        while cache.bytes() > bytes {
            cache.move_hand(1000);
            let open = cache.take(0).unwrap();
            assert!(open.tree.range(0..LENGTH).is_ok());
            cache.put(0, open);
        }
        assert_eq!(cache.order, [0]);
    }

    #[test]
    fn a_tree_that_is_taken_out_counts_until_it_is_dropped() {
        let (mut cache, bytes) = three_lists();
        let mut open = cache.take(0).unwrap();
        cache.tick(0, bytes);
        cache.adopt_pages(&mut open);
        cache.shrink();
        assert_eq!((cache.bytes(), cache.idle_bytes), (bytes, 0));
        cache.tick(0, bytes / 2);
        assert!(!cache.is_over_budget(), "the core may sleep");
        cache.adopt_pages(&mut open);
        assert!((bytes / 3..=bytes / 2).contains(&cache.bytes()));
        drop(open);
        assert_eq!(cache.bytes(), 0);
    }
}
