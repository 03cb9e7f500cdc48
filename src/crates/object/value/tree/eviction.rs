//! Chooses the pages to unload, by generalised CLOCK (Smith 1978). A use sets a page's counter, the hand lowers it, and
//! the hand unloads a page whose counter is zero.
//!
//! A page is used whenever one of its children is, and gets a higher count. So leaves go first, and yet an inner page
//! that no command needs does not displace them.

use std::sync::atomic::AtomicU8;
use std::sync::atomic::Ordering::Relaxed;

use super::{FIRST_PAGE, Tree};

/// The number of times that the hand spares a page. Reads set it through a shared reference.
#[derive(Debug)]
pub(super) struct UsageCount(AtomicU8);

impl UsageCount {
    /// The count of a page of this height that was just used.
    #[inline]
    pub(super) fn new(height: u8) -> Self {
        Self(AtomicU8::new(height.saturating_add(1)))
    }

    #[inline]
    pub(super) fn note_use(&self, height: u8) {
        self.0.store(Self::new(height).0.into_inner(), Relaxed);
    }

    /// Returns whether it was above zero.
    fn decrement(&mut self) -> bool {
        let count = self.0.get_mut();
        std::mem::replace(count, count.saturating_sub(1)) > 0
    }
}

impl Clone for UsageCount {
    fn clone(&self) -> Self {
        Self(AtomicU8::new(self.0.load(Relaxed)))
    }
}

impl Tree {
    /// Whether any page is in memory.
    #[must_use]
    pub fn has_loaded_pages(&self) -> bool {
        self.nodes.table.len() > (0..FIRST_PAGE).filter(|top| self.nodes.get(*top).is_some()).count()
    }

    /// Unloads the pages that were not used lately, until about `bytes` are freed. Edited pages stay.
    pub fn unload_pages(&mut self, bytes: usize) {
        let goal = self.nodes.bytes.saturating_sub(bytes);
        let edited = self.dirty.iter().map(|dirty| dirty.number).filter(|number| *number >= FIRST_PAGE);
        let staying = (0..FIRST_PAGE).chain(edited).filter(|number| self.nodes.get(*number).is_some()).count();
        while self.nodes.bytes > goal && self.nodes.table.len() > staying {
            self.advance_clock(self.nodes.bytes - goal, usize::MAX);
        }
    }

    /// Moves the hand until it has freed `bytes`, has passed `pages_max` pages, or has ended a revolution. Returns whether
    /// it has ended one: a cache of several trees then goes on with the next.
    pub fn advance_clock(&mut self, bytes: usize, pages_max: usize) -> bool {
        let nodes = &mut self.nodes;
        let goal = nodes.bytes.saturating_sub(bytes);
        if !(1..=nodes.order.len()).contains(&nodes.ahead_of_hand) {
            nodes.ahead_of_hand = nodes.order.len();
        }
        for _ in 0..nodes.ahead_of_hand.min(pages_max) {
            let Some(number) = nodes.order.pop_front_if(|_| nodes.bytes > goal) else { break };
            nodes.ahead_of_hand -= 1;
            let Some(node) = nodes.get_mut(number) else { continue };
            if node.usage.decrement() || number < FIRST_PAGE || node.dirty.is_some() {
                nodes.order.push_back(number);
            } else {
                nodes.remove(number);
                self.has_all_ranks = false;
                self.undo.forget_commits();
            }
        }
        if self.dirty.is_empty() {
            self.dirty = Vec::new();
        }
        if nodes.table.capacity() > 8 * nodes.table.len() + 64 {
            nodes.table.shrink_to_fit();
            nodes.order.shrink_to_fit();
        }
        nodes.ahead_of_hand == 0
    }
}
