//! Replies that wait until a commit is durable.
//!
//! Invariant: every reply here has a reserved slot, and is sent exactly once.

use std::collections::VecDeque;

use annulus_engine::Commit;

use super::request::{ReplyBytes, ReplyTo};

/// Replies that are sent when a commit is durable, in commit order per log instance.
#[derive(Debug, Default)]
pub struct CommitWaiters {
    queues: [VecDeque<(Commit, ReplyTo, ReplyBytes)>; 2],
    bytes: usize,
}

impl CommitWaiters {
    /// Adds a reply.
    pub fn push(&mut self, commit: Commit, to: ReplyTo, reply: &[u8]) {
        self.push_owned(commit, to, ReplyBytes::from_slice(reply));
    }

    /// The same without a copy.
    #[inline(always)]
    pub(super) fn push_owned(&mut self, commit: Commit, to: ReplyTo, reply: ReplyBytes) {
        assert!(!reply.is_empty(), "a commit's waiter gets a reply");
        let queue = &mut self.queues[usize::from(commit.instance)];
        self.bytes += reply.len();
        let waiter = (commit, to, reply);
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

    /// The number of waiting replies.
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
