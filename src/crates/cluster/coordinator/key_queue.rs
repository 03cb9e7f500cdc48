//! Per-key queues of commands that wait until an earlier write of their key has its dot.
//!
//! Most writes get their dot on arrival. But a plain delete first asks other replicas, and a write with surviving
//! siblings first reads their values. Meanwhile later commands for the key queue up, so that a client's commands take
//! effect in order.
//!
//! A write is visible in the store from the next event on. So a queue advances by at most one write per event: a second
//! write would not see the first (rule S2).
//!
//! The Paxos rounds of a key have a separate queue. There may be as many queues as commands, and every command checks
//! whether its key has one.
//!
//! Invariant: at most one write per key is preparing its dot; the commands behind it run in order of arrival.

use std::collections::VecDeque;

use annulus_object::KeyMap;

use crate::base::slab::Handle;

/// The queues of a core, by key hash.
#[derive(Debug, Default)]
pub(crate) struct KeyQueue {
    keys: KeyMap<Row>,
    /// Keys whose queue advances with the next event.
    moving: VecDeque<u128>,
}

/// The queue of one key.
#[derive(Debug, Default)]
struct Row {
    ahead: Option<Handle>,
    waiting: VecDeque<Handle>,
    is_moving: bool,
    /// Counts the Paxos rounds that have got their promises, and wraps.
    prepared: u32,
}

impl Row {
    fn is_taken(&self) -> bool {
        self.ahead.is_some() || self.is_moving
    }
}

impl KeyQueue {
    /// Whether a command for the key has to wait.
    pub(crate) fn is_taken(&self, hash: u128) -> bool {
        self.keys.get(&hash).is_some_and(Row::is_taken)
    }

    /// Makes a write the head of its key's queue, unless it is already.
    pub(crate) fn enter(&mut self, hash: u128, write: Handle) {
        let row = self.keys.entry(hash).or_default();
        debug_assert!(!row.waiting.contains(&write), "no write waits for itself");
        assert!(*row.ahead.get_or_insert(write) == write, "one write of a key at a time");
    }

    /// Notes that the Paxos round at the head has got its promises.
    pub(crate) fn note_prepared(&mut self, hash: u128) {
        let row = self.keys.get_mut(&hash).expect("a round holds its key");
        row.prepared = row.prepared.wrapping_add(1);
    }

    /// A number that changes whenever a Paxos round of the queue gets its promises.
    pub(crate) fn prepared(&self, hash: u128) -> u32 {
        self.keys.get(&hash).map_or(0, |row| row.prepared)
    }

    /// Replaces the handle of the Paxos round at the head.
    pub(crate) fn pass(&mut self, hash: u128, proposer: Handle, renewed: Handle) {
        let ahead = self.keys.get_mut(&hash).and_then(|row| row.ahead.replace(renewed));
        assert!(ahead == Some(proposer), "a round holds its key");
    }

    /// The write or Paxos round at the head of the key's queue.
    pub(crate) fn ahead(&self, hash: u128) -> Option<Handle> {
        self.keys.get(&hash)?.ahead
    }

    /// Whether a command of the key waits.
    pub(crate) fn has_behind(&self, hash: u128) -> bool {
        self.keys.get(&hash).is_some_and(|row| !row.waiting.is_empty())
    }

    /// The key's waiting commands.
    pub(crate) fn behind(&self, hash: u128) -> impl Iterator<Item = Handle> {
        self.keys.get(&hash).into_iter().flat_map(|row| row.waiting.iter().copied())
    }

    /// Appends a command to its key's queue.
    pub(crate) fn wait(&mut self, hash: u128, command: Handle) {
        let row = self.keys.entry(hash).or_default();
        assert!(row.is_taken(), "a command waits only for a key that is held");
        row.waiting.push_back(command);
    }

    /// Removes a write that has its dot, or a command that has ended.
    pub(crate) fn leave(&mut self, hash: u128, command: Handle) {
        let Some(row) = self.keys.get_mut(&hash) else { return };
        if row.ahead == Some(command) {
            row.ahead = None;
            if !row.waiting.is_empty() {
                self.hold(hash);
            }
        } else {
            row.waiting.retain(|other| *other != command);
        }
        self.forget_idle(hash);
    }

    /// Blocks the key until the next event. If a write is at the head, that write blocks it instead.
    pub(crate) fn hold(&mut self, hash: u128) {
        let row = self.keys.entry(hash).or_default();
        if !row.is_taken() {
            row.is_moving = true;
            self.moving.push_back(hash);
        }
    }

    /// The number of queues due to advance, oldest first.
    pub(crate) fn moving(&self) -> usize {
        self.moving.len()
    }

    /// Takes the key of the next queue to advance.
    pub(crate) fn take_moving(&mut self) -> Option<u128> {
        let hash = self.moving.pop_front()?;
        self.keys.get_mut(&hash).expect("an advancing queue exists").is_moving = false;
        self.forget_idle(hash);
        Some(hash)
    }

    /// Takes the key's next waiting command.
    pub(crate) fn next(&mut self, hash: u128) -> Option<Handle> {
        let command = self.keys.get_mut(&hash)?.waiting.pop_front();
        self.forget_idle(hash);
        command
    }

    fn forget_idle(&mut self, hash: u128) {
        if self.keys.get(&hash).is_some_and(|row| !row.is_taken() && row.waiting.is_empty()) {
            self.keys.remove(&hash);
        }
    }

    /// Whether any queue holds a command.
    pub(crate) fn has_commands(&self) -> bool {
        self.keys.values().any(|row| row.ahead.is_some() || !row.waiting.is_empty())
    }

    /// Whether there are no queues.
    pub(crate) fn is_empty(&self) -> bool {
        self.keys.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::slab::{Kind, Slab};

    #[test]
    fn commands_of_a_key_go_on_in_their_order() {
        let mut slab: Slab<()> = Slab::new(Kind::Put, 8);
        let mut handle = || slab.reserve().unwrap();
        let (first, second, third, other) = (handle(), handle(), handle(), handle());
        let mut queue = KeyQueue::default();
        queue.enter(1, first);
        queue.wait(1, second);
        queue.wait(1, third);
        assert!(queue.is_taken(1) && !queue.is_taken(2));
        queue.enter(2, other);
        queue.leave(1, first);
        assert!(queue.is_taken(1), "until the next event");
        assert_eq!((queue.moving(), queue.take_moving(), queue.take_moving()), (1, Some(1), None));
        assert_eq!(queue.next(1), Some(second));
        queue.enter(1, second);
        queue.leave(1, third);
        queue.leave(1, second);
        queue.leave(2, other);
        assert!(queue.is_empty(), "the third gave up");
    }
}
