//! The pending acknowledgements of WAIT and WAITAOF. Their replica count holds unless a write of the connection is in
//! doubt, which is known once all earlier replies have come.
//!
//! ```text
//!  a write ends INDOUBT ──▶ WAIT replies 0, however often it is sent ──▶ the next write ──▶ the normal count again
//! ```
//!
//! A write whose quorum has shrunk in flight counts like one in doubt, for each connection of its node that had written
//! since its last acknowledgement.
//!
//! Invariant: a pending acknowledgement is sent in command order, and only after the outcome of every earlier write is
//! known.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use super::replies::{Replies, ReplyKind};
use crate::shard::execution::request::ReplyBytes;

/// Whether a write of the connection is in doubt, and whether WAIT has reported it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum Doubt {
    #[default]
    None,
    /// A write is in doubt, and WAIT has not reported it.
    Untold,
    /// WAIT has reported it, and the client has written nothing since.
    Told,
}

/// The two possible replies of a WAIT or WAITAOF.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PendingAck {
    /// The reply if no earlier write is in doubt.
    pub kept: ReplyBytes,
    /// The reply otherwise.
    pub broken: &'static [u8],
}

/// One connection's pending acknowledgements.
#[derive(Debug, Default)]
pub struct PendingAcks {
    doubt: Doubt,
    /// Each with its reply slot, in order.
    waiting: VecDeque<(u32, PendingAck)>,
    /// The node's count of shrunk writes, and its value before the first write that no acknowledgement covers.
    shrunk_writes: Option<(Arc<AtomicU64>, u64)>,
    /// The connection has written since its last WAIT.
    has_new_writes: bool,
}

impl PendingAcks {
    pub(super) fn watch_shrunk_writes(&mut self, count: &Arc<AtomicU64>) {
        self.shrunk_writes = Some((Arc::clone(count), count.load(Ordering::Acquire)));
    }

    /// Records a new write, which clears a doubt that was already reported.
    #[inline]
    pub fn note_write(&mut self) {
        if self.doubt == Doubt::Told {
            self.doubt = Doubt::None;
        }
        if !self.has_new_writes {
            self.skip_earlier_shrinking();
            self.has_new_writes = true;
        }
    }

    /// Quorums that have shrunk so far concern none of this connection's writes, unless a WAIT is still pending.
    fn skip_earlier_shrinking(&mut self) {
        if let Some((count, seen)) = self.shrunk_writes.as_mut()
            && self.waiting.is_empty()
        {
            *seen = count.load(Ordering::Acquire);
        }
    }

    /// Queues an acknowledgement behind the outstanding replies, or sends it now if there are none.
    pub fn give(&mut self, replies: &mut Replies, promise: PendingAck) {
        if !std::mem::take(&mut self.has_new_writes) {
            self.skip_earlier_shrinking();
        }
        if replies.outstanding() > 0 {
            let slot = replies.reserve();
            assert!(!replies.is_next(slot), "an acknowledgement waits behind earlier replies");
            self.waiting.push_back((slot, promise));
        } else {
            let reply = self.choose(&promise);
            replies.push(reply);
        }
    }

    /// Records the outcome of a reply that has filled its slot, and sends the acknowledgements that are now due.
    #[inline]
    pub fn on_reply(&mut self, replies: &mut Replies, says: ReplyKind) {
        if says == ReplyKind::InDoubt {
            self.doubt = Doubt::Untold;
        }
        while let Some((slot, promise)) = self.waiting.pop_front_if(|(slot, _)| replies.is_next(*slot)) {
            let reply = self.choose(&promise);
            replies.fill_with(slot, reply);
        }
    }

    fn choose<'a>(&mut self, promise: &'a PendingAck) -> &'a [u8] {
        if let Some((count, seen)) = &mut self.shrunk_writes {
            let count = count.load(Ordering::Acquire);
            if std::mem::replace(seen, count) != count {
                self.doubt = Doubt::Untold;
            }
        }
        if self.doubt == Doubt::None {
            return &promise.kept;
        }
        self.doubt = Doubt::Told;
        promise.broken
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const IN_DOUBT: &[u8] = b"-INDOUBT x\r\n";

    fn wait(pending_acks: &mut PendingAcks, replies: &mut Replies) {
        pending_acks.give(replies, PendingAck { kept: ReplyBytes::from_slice(b"1"), broken: b"0" });
    }

    fn output(replies: &mut Replies) -> String {
        let output = replies.take_output(Vec::new());
        replies.sent();
        String::from_utf8(output).unwrap()
    }

    #[test]
    fn a_promise_waits_for_every_earlier_write() {
        for (first, second, expected) in [(&b"+"[..], &b"+"[..], "++1"), (IN_DOUBT, b"+", "0"), (b"+", IN_DOUBT, "0")] {
            for order in [[0, 1], [1, 0]] {
                let (mut pending_acks, mut replies) = (PendingAcks::default(), Replies::default());
                let slots = [replies.reserve(), replies.reserve()];
                wait(&mut pending_acks, &mut replies);
                for at in order {
                    assert!(!output(&mut replies).ends_with(['0', '1']), "not before both are known");
                    let reply = [first, second][at];
                    let says = replies.fill_with(slots[at], reply);
                    pending_acks.on_reply(&mut replies, says);
                }
                assert!(output(&mut replies).ends_with(expected.chars().last().unwrap()));
                assert_eq!(replies.outstanding(), 0);
            }
        }
    }

    #[test]
    fn a_quorum_that_has_shrunk_concerns_only_earlier_writes() {
        let (mut pending_acks, mut replies, count) = (PendingAcks::default(), Replies::default(), Arc::default());
        pending_acks.watch_shrunk_writes(&count);
        for (before, after) in [(1, 0), (0, 1), (0, 0)] {
            count.fetch_add(before, Ordering::Release);
            pending_acks.note_write();
            count.fetch_add(after, Ordering::Release);
            wait(&mut pending_acks, &mut replies);
        }
        assert_eq!(output(&mut replies), "101");
    }

    #[test]
    fn a_doubt_is_told_until_the_client_writes_again() {
        let (mut pending_acks, mut replies) = (PendingAcks::default(), Replies::default());
        wait(&mut pending_acks, &mut replies);
        pending_acks.on_reply(&mut replies, ReplyKind::InDoubt);
        // Nobody has told of it yet.
        pending_acks.note_write();
        (0..2).for_each(|_| wait(&mut pending_acks, &mut replies));
        pending_acks.note_write();
        wait(&mut pending_acks, &mut replies);
        assert_eq!(output(&mut replies), "1001");
    }
}
