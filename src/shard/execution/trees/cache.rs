//! The open trees of a core, with their loaded pages. A command takes its tree out, and has it to itself until it puts
//! it back. So no page is unloaded under a command that waits.

use std::collections::VecDeque;

use annulus_base::random;
use annulus_object::KeyMap;

use crate::commands::paged::{Obstacle, OpenTree};

/// A tree that was not used for this long is closed.
const IDLE_US: u64 = 240_000_000;
/// The most bytes that are unloaded at once.
const STEP_BYTES: usize = 1 << 20;
/// The most trees that a step looks at.
const STEP_TREES: usize = 64;

#[derive(Debug, Default)]
struct Slot {
    tree: Option<Box<OpenTree>>,
    bytes: usize,
    used_us: u64,
}

#[derive(Debug)]
pub(in crate::shard::execution) struct TreeCache {
    slots: KeyMap<Slot>,
    /// The keys of the slots, in the order in which they are asked to unload pages.
    order: VecDeque<u128>,
    bytes: usize,
    budget_bytes: usize,
    /// The time of the last tick.
    now_us: u64,
    random: u64,
}

impl TreeCache {
    pub(super) fn new(budget_bytes: usize, seed: u64) -> Self {
        Self { slots: KeyMap::default(), order: VecDeque::new(), bytes: 0, budget_bytes, now_us: 0, random: seed }
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn budget_bytes(&self) -> usize {
        self.budget_bytes
    }

    #[inline]
    pub(super) fn is_over_budget(&self) -> bool {
        self.bytes > self.budget_bytes
    }

    /// A random number for the id or the versions of a tree.
    pub(super) fn next_random(&mut self) -> u64 {
        self.random = random::mix(self.random.wrapping_add(1));
        self.random
    }

    /// The tree that a key had when it was last used. It may be of another root.
    #[inline]
    pub(super) fn take(&mut self, hash: u128) -> Option<Box<OpenTree>> {
        let slot = self.slots.get_mut(&hash)?;
        self.bytes -= std::mem::take(&mut slot.bytes);
        slot.tree.take()
    }

    /// Keeps a tree without its uncommitted edits.
    #[inline]
    pub(in crate::shard::execution) fn put(&mut self, hash: u128, mut open: Box<OpenTree>) {
        if open.tree.is_dirty() {
            open.roll_back();
        }
        (open.obstacle, open.checked, open.never_waits) = (Obstacle::default(), None, false);
        open.unavailable.clear();
        open.copies.clear();
        let slot = self.slots.entry(hash).or_insert_with(|| {
            self.order.push_back(hash);
            Slot::default()
        });
        let bytes = open.tree.memory_bytes();
        self.bytes = self.bytes + bytes - slot.bytes;
        *slot = Slot { tree: Some(open), bytes, used_us: self.now_us };
    }

    /// Unloads some pages if the cache is over its budget.
    pub(super) fn shrink(&mut self) {
        let goal = self.budget_bytes.max(self.bytes.saturating_sub(STEP_BYTES));
        for _ in 0..STEP_TREES {
            if self.bytes > goal {
                self.unload_next(self.bytes - goal);
            }
        }
    }

    /// Unloads some pages of idle trees.
    pub(super) fn tick(&mut self, now_us: u64) {
        self.now_us = now_us;
        let goal = self.bytes.saturating_sub(STEP_BYTES);
        for _ in 0..self.order.len().min(STEP_TREES) {
            if self.slots[&self.order[0]].used_us + IDLE_US < now_us && self.bytes >= goal {
                self.unload_next(STEP_BYTES);
            } else {
                self.order.rotate_left(1);
            }
        }
    }

    /// Unloads pages of the next tree, and closes it if it has none left.
    fn unload_next(&mut self, bytes: usize) {
        let Some(hash) = self.order.pop_front() else { return };
        let slot = self.slots.get_mut(&hash).expect("the order lists the slots");
        let left = slot.tree.as_mut().map_or(0, |open| {
            open.tree.unload_pages(bytes);
            open.tree.memory_bytes()
        });
        if left < slot.bytes {
            self.bytes -= std::mem::replace(&mut slot.bytes, left) - left;
            self.order.push_back(hash);
        } else {
            self.bytes -= slot.bytes;
            self.slots.remove(&hash);
        }
    }
}
