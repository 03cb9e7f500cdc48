//! A round with very many units, or with large ones. All their copies together would hold the core, and take many times the
//! memory of the command. So the round sends a window of them at a time.

use std::sync::Arc;
use std::vec;

use crate::commands::unit::Unit;
use crate::limits::{WINDOW_BYTES, WINDOW_KEYS};
use crate::node::shared::memory_budget::{MemoryBudget, StoredBytes};
use crate::shard::execution::request::ReplyBytes;

/// The number of units in the first window of a round.
#[inline]
fn first_window(units: &[Unit]) -> usize {
    let mut bytes = 0;
    let mut count = 0;
    while count < units.len().min(WINDOW_KEYS) && bytes < WINDOW_BYTES {
        bytes += units[count].bytes();
        count += 1;
    }
    count
}

#[inline]
pub(super) fn needs_windows(units: &[Unit]) -> bool {
    units.len() > 1 && first_window(units) < units.len()
}

/// Such a round in flight.
pub(super) struct Windows {
    unsent: vec::IntoIter<Unit>,
    /// The replies of the earlier windows.
    replies: Vec<ReplyBytes>,
    reply_bytes: usize,
    memory: StoredBytes,
}

impl Windows {
    pub(super) fn new(units: Vec<Unit>, budget: &Arc<MemoryBudget>) -> Self {
        let replies = Vec::with_capacity(units.len());
        Self { unsent: units.into_iter(), replies, reply_bytes: 0, memory: StoredBytes::new(budget) }
    }

    /// Takes the units of the next window; none when all were sent.
    pub(super) fn next_window(&mut self) -> Vec<Unit> {
        let count = first_window(self.unsent.as_slice());
        self.unsent.by_ref().take(count).collect()
    }

    pub(super) fn add_replies(&mut self, replies: Vec<ReplyBytes>) {
        self.reply_bytes += replies.iter().map(ReplyBytes::len).sum::<usize>();
        self.replies.extend(replies);
        self.memory.set(self.replies.capacity() * size_of::<ReplyBytes>() + self.reply_bytes);
    }

    pub(super) fn reply_bytes(&self) -> usize {
        self.reply_bytes
    }

    pub(super) fn into_replies(self) -> Vec<ReplyBytes> {
        assert!(self.unsent.as_slice().is_empty(), "a round ends after its last window");
        self.replies
    }
}
