//! The way out of the execution layer, for replies that were deferred and for frames to other nodes.

use std::net::SocketAddr;

use annulus_net::resp::writer;

use super::request::{Reply, ReplyBytes, ReplyTo};
use crate::limits;
use crate::peers::Channel;
use crate::peers::core_inbox::PeerCore;
use crate::shard::core::Core;

/// The reply of a command whose log write failed.
pub(super) const FAILED_WRITE: &[u8] =
    b"-INDOUBT writing to the disk failed: the write was not acknowledged and may or may not survive; read before retrying\r\n";

/// The sink for deferred replies and protocol messages.
pub trait Answers {
    /// Lets `write` append a reply at its destination. If the reply is deferred again, the written bytes are discarded.
    fn answer(&mut self, core: &mut Core, to: ReplyTo, write: impl FnOnce(&mut Core, &mut Vec<u8>) -> Reply);

    /// Sends a frame to a core of another node. Returns false if that node is reachable but its link is full. An
    /// unreachable node is reported as lost at the end of the iteration.
    fn send(
        &mut self,
        core: &Core,
        peer: PeerCore,
        address: Option<SocketAddr>,
        channel: Channel,
        bytes: &[u8],
    ) -> bool;

    /// Whether a read need not run, because any reply to it will be replaced with an error. It still has to get one.
    fn is_unwanted(&self, _to: ReplyTo) -> bool {
        false
    }

    /// Sends a complete reply.
    fn reply(&mut self, core: &mut Core, to: ReplyTo, reply: &[u8]) {
        self.answer(core, to, |_, out| {
            out.extend_from_slice(reply);
            Reply::Ready
        });
    }

    /// Sends an error reply.
    fn fail(&mut self, core: &mut Core, to: ReplyTo, text: &str) {
        self.answer(core, to, |_, out| {
            writer::error(out, text);
            Reply::Ready
        });
    }
}

/// As [`Answers::reply`], but a large reply becomes its destination's buffer if that is empty, which saves a copy.
#[inline]
pub(in crate::shard) fn move_reply(answers: &mut impl Answers, core: &mut Core, to: ReplyTo, reply: ReplyBytes) {
    answers.answer(core, to, |_, out| {
        if reply.len() >= limits::LARGE_VALUE_BYTES && out.is_empty() {
            *out = reply.into_vec();
        } else {
            out.extend_from_slice(&reply);
        }
        Reply::Ready
    });
}
