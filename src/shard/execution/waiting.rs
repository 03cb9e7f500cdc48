//! Replies and commands that wait for something: a commit, a record from the disk, a key that another command holds.
//!
//! Invariant: everything here has a reply reserved somewhere, and leaves exactly once.

use std::collections::VecDeque;

use annulus_engine::Commit;
use annulus_object::KeyMap;

use super::request::{Parked, ReplyBytes, ReplyTo};

/// Replies that leave when a commit is durable, in commit order per instance of the log.
#[derive(Debug, Default)]
pub struct CommitWaiters {
    queues: [VecDeque<(Commit, ReplyTo, ReplyBytes)>; 2],
    bytes: usize,
}

impl CommitWaiters {
    /// Adds a reply.
    pub fn push(&mut self, commit: Commit, to: ReplyTo, reply: &[u8]) {
        assert!(!reply.is_empty(), "whoever waits for a commit gets a reply");
        let queue = &mut self.queues[usize::from(commit.instance)];
        self.bytes += reply.len();
        let waiter = (commit, to, ReplyBytes::from_slice(reply));
        if queue.back().is_none_or(|(last, ..)| *last <= commit) {
            return queue.push_back(waiter);
        }
        // A read may depend on an older commit than the newest write does, and must share that one's fate.
        let place = queue.partition_point(|(other, ..)| *other <= commit);
        queue.insert(place, waiter);
    }

    /// Takes the next reply whose commit is at or below `durable`.
    pub fn pop_durable(&mut self, durable: Commit) -> Option<(ReplyTo, ReplyBytes)> {
        let queue = &mut self.queues[usize::from(durable.instance)];
        if queue.front()?.0 > durable {
            return None;
        }
        let (commit, to, reply) = queue.pop_front().expect("there is a front");
        assert!(commit <= durable, "a reply leaves only when its commit is durable");
        assert!(self.bytes >= reply.len(), "a reply's bytes are counted while it waits");
        self.bytes -= reply.len();
        Some((to, reply))
    }

    /// Replies that wait.
    pub fn len(&self) -> usize {
        self.queues.iter().map(VecDeque::len).sum()
    }

    /// True when none waits.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Bytes of waiting replies.
    pub fn bytes(&self) -> usize {
        self.bytes
    }
}

/// Keys that a command holds while its record is read, and the commands that wait for them.
///
/// A command that writes a key after having read it must see no other write in between.
#[derive(Debug, Default)]
pub struct BusyKeys {
    waiting: KeyMap<VecDeque<Parked>>,
}

impl BusyKeys {
    /// True when no key is held: the common case, checked before anything else.
    pub fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    /// True when a command holds the key with this hash.
    pub fn is_held(&self, hash: u128) -> bool {
        self.waiting.contains_key(&hash)
    }

    /// Holds a key.
    pub fn hold(&mut self, hash: u128) {
        let before = self.waiting.insert(hash, VecDeque::new());
        assert!(before.is_none(), "a key is held once");
    }

    /// Lets a command wait for a held key.
    pub fn wait(&mut self, hash: u128, parked: Parked) {
        assert_eq!(parked.key_hash(), Some(hash), "a command waits for its own key");
        self.waiting.get_mut(&hash).expect("the key is held").push_back(parked);
    }

    /// The commands that wait for a held key.
    pub fn waiting(&mut self, hash: u128) -> &mut VecDeque<Parked> {
        self.waiting.get_mut(&hash).expect("the key is held")
    }

    /// The first of them.
    pub fn first_waiting(&self, hash: u128) -> Option<&Parked> {
        self.waiting.get(&hash)?.front()
    }

    /// Lets a key go: the commands that waited, to be run in this order.
    pub fn release(&mut self, hash: u128) -> VecDeque<Parked> {
        self.waiting.remove(&hash).expect("the key was held")
    }

    /// Commands that wait.
    pub fn len(&self) -> usize {
        self.waiting.values().map(VecDeque::len).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replies_leave_in_commit_order_and_per_instance() {
        let mut waiters = CommitWaiters::default();
        let commit = |instance, ordinal| Commit { instance, ordinal };
        waiters.push(commit(0, 2), ReplyTo::Nobody, b"a");
        waiters.push(commit(0, 1), ReplyTo::Nobody, b"b");
        waiters.push(commit(1, 1), ReplyTo::Nobody, b"c");
        assert_eq!(waiters.pop_durable(commit(0, 1)).unwrap().1.as_slice(), b"b");
        assert!(waiters.pop_durable(commit(0, 1)).is_none());
        assert_eq!(waiters.pop_durable(commit(0, 2)).unwrap().1.as_slice(), b"a");
        assert!(waiters.pop_durable(commit(0, 2)).is_none());
        assert_eq!(waiters.pop_durable(commit(1, 7)).unwrap().1.as_slice(), b"c");
        assert_eq!((waiters.len(), waiters.bytes()), (0, 0));
    }
}
