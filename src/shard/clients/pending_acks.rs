//! What WAIT and WAITAOF tell a connection: a number that holds unless a write of it is in doubt, which is known when all earlier
//! replies have come.
//!
//! ```text
//!  a write ends INDOUBT ──▶ WAIT tells 0, as often as it is asked ──▶ the next write ──▶ what is in force again
//! ```
//!
//! Invariant: a reply that waits here is given in its turn, and only after it was known how every earlier write ended.

use std::collections::VecDeque;

use super::replies::{Replies, Says};
use crate::shard::execution::request::ReplyBytes;

/// How the writes have ended since the last one that WAIT has not told of.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum Doubt {
    #[default]
    None,
    /// One is in doubt.
    Untold,
    /// The client has heard so from WAIT, and has written nothing since.
    Told,
}

/// A reply of WAIT's or WAITAOF's.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PendingAck {
    /// It holds if no earlier write is in doubt.
    pub kept: ReplyBytes,
    /// Else this is true.
    pub broken: &'static [u8],
}

/// See the module.
#[derive(Debug, Default)]
pub struct PendingAcks {
    doubt: Doubt,
    /// With the places of their replies, in order.
    waiting: VecDeque<(u32, PendingAck)>,
}

impl PendingAcks {
    /// The client writes.
    #[inline]
    pub fn note_write(&mut self) {
        if self.doubt == Doubt::Told {
            self.doubt = Doubt::None;
        }
    }

    /// Gives a promise at its turn: now, if no reply is outstanding.
    pub fn give(&mut self, replies: &mut Replies, promise: PendingAck) {
        if replies.outstanding() > 0 {
            let slot = replies.reserve();
            assert!(!replies.is_next(slot), "an acknowledgement waits behind earlier replies");
            self.waiting.push_back((slot, promise));
        } else {
            let reply = self.choose(&promise);
            replies.push(reply);
        }
    }

    /// A reply that was outstanding has come, and is in its place.
    #[inline]
    pub fn on_reply(&mut self, replies: &mut Replies, says: Says) {
        if says == Says::InDoubt {
            self.doubt = Doubt::Untold;
        }
        while let Some((slot, promise)) = self.waiting.pop_front_if(|(slot, _)| replies.is_next(*slot)) {
            let reply = self.choose(&promise);
            replies.fill_with(slot, reply);
        }
    }

    fn choose<'a>(&mut self, promise: &'a PendingAck) -> &'a [u8] {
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

    fn wait(promises: &mut PendingAcks, replies: &mut Replies) {
        promises.give(replies, PendingAck { kept: ReplyBytes::from_slice(b"1"), broken: b"0" });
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
                let (mut promises, mut replies) = (PendingAcks::default(), Replies::default());
                let slots = [replies.reserve(), replies.reserve()];
                wait(&mut promises, &mut replies);
                for at in order {
                    assert!(!output(&mut replies).ends_with(['0', '1']), "not before both are known");
                    let reply = [first, second][at];
                    let says = replies.fill_with(slots[at], reply);
                    promises.on_reply(&mut replies, says);
                }
                assert!(output(&mut replies).ends_with(expected.chars().last().unwrap()));
                assert_eq!(replies.outstanding(), 0);
            }
        }
    }

    #[test]
    fn a_doubt_is_told_until_the_client_writes_again() {
        let (mut promises, mut replies) = (PendingAcks::default(), Replies::default());
        wait(&mut promises, &mut replies);
        promises.on_reply(&mut replies, Says::InDoubt);
        // Nobody has told of it yet.
        promises.note_write();
        (0..2).for_each(|_| wait(&mut promises, &mut replies));
        promises.note_write();
        wait(&mut promises, &mut replies);
        assert_eq!(output(&mut replies), "1001");
    }
}
