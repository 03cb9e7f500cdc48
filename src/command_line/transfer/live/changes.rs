//! The keys that have changed at the source and are still to be copied. The feeds add them, and the follower takes them.
//!
//! Invariant: a key leaves the queue before the source is read, so a change during its copy queues it again.

use std::collections::{HashSet, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use super::Key;
use crate::command_line::transfer::TransferError;

/// The memory of the queue. Beyond it the keys are dropped, which is a gap.
const QUEUE_BYTES_MAX: usize = 128 << 20;
const KEY_OVERHEAD_BYTES: usize = 120;

/// Distinct keys, in the order of their first change.
#[derive(Default)]
pub(super) struct KeyQueue {
    order: VecDeque<(Arc<Key>, Instant)>,
    members: HashSet<Arc<Key>>,
    bytes: usize,
}

impl KeyQueue {
    pub(super) fn push(&mut self, key: Key, changed: Instant) {
        let key = Arc::new(key);
        if self.members.insert(Arc::clone(&key)) {
            self.bytes += key.name.len() + KEY_OVERHEAD_BYTES;
            self.order.push_back((key, changed));
        }
    }

    /// Takes the oldest keys.
    pub(super) fn take(&mut self, count: usize) -> Vec<Key> {
        let take = |(key, _): (Arc<Key>, Instant)| {
            self.members.remove(&key);
            self.bytes -= key.name.len() + KEY_OVERHEAD_BYTES;
            Arc::unwrap_or_clone(key)
        };
        self.order.drain(..count.min(self.order.len())).map(take).collect()
    }

    pub(super) fn len(&self) -> usize {
        self.order.len()
    }

    pub(super) fn is_full(&self) -> bool {
        self.bytes > QUEUE_BYTES_MAX
    }

    /// For how long the oldest key has waited.
    pub(super) fn age(&self) -> Duration {
        self.order.front().map_or(Duration::ZERO, |(_, changed)| changed.elapsed())
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Change {
    /// The source also removes keys and fields by itself, when they expire or are evicted.
    Removal,
    /// A client has written.
    Write,
}

#[derive(Default)]
pub(super) struct Changes {
    pub(super) queue: KeyQueue,
    /// Keys may have changed that are not in the queue. A full comparison that begins afterwards finds them.
    pub(super) has_gap: bool,
    /// The key of some [`Change::Write`] since this field was cleared.
    pub(super) written: Option<Vec<u8>>,
    /// The command with which the source has emptied or swapped a selected database.
    pub(super) flush: Option<String>,
    /// The reason why a feed has given up.
    pub(super) failure: Option<TransferError>,
}

impl Changes {
    pub(super) fn add(&mut self, key: Key, change: Change) {
        if change == Change::Write && self.written.is_none() {
            self.written = Some(key.name.clone());
        }
        self.queue.push(key, Instant::now());
        if self.queue.is_full() {
            (self.queue, self.has_gap) = (KeyQueue::default(), true);
        }
    }
}

#[derive(Clone, Default)]
pub(super) struct SharedChanges(Arc<Mutex<Changes>>);

impl SharedChanges {
    pub(super) fn lock(&self) -> MutexGuard<'_, Changes> {
        self.0.lock().expect("no feed panics")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_is_queued_once_and_an_overflow_is_a_gap() {
        let (mut changes, key) = (Changes::default(), |name: &[u8]| Key { database: 0, name: name.to_vec() });
        [b"a", b"b", b"a"].into_iter().for_each(|name| changes.add(key(name), Change::Removal));
        assert_eq!(changes.queue.take(1), [key(b"a")]);
        changes.add(key(b"a"), Change::Write);
        assert_eq!(changes.queue.take(9), [key(b"b"), key(b"a")]);
        assert!(changes.queue.bytes == 0 && !changes.has_gap && changes.written == Some(b"a".to_vec()));
        changes.queue.bytes = QUEUE_BYTES_MAX;
        changes.add(key(b"c"), Change::Write);
        assert!(changes.queue.len() == 0 && changes.has_gap);
    }
}
