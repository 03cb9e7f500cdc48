//! The sessions of monitors and of paused clients.

use super::session::{Blocked, Requester};
use super::{Clients, output_limit};
use crate::node::shared::monitors::Queue;
use crate::shard::core::Core;
use crate::shard::execution::request::Reply;

impl Clients {
    /// Appends lines to the output of every monitor, and closes those that cannot take them.
    pub(crate) fn feed_monitors(&mut self, core: &mut Core, queue: &Queue) {
        if queue.lines.is_empty() && !queue.has_overflowed {
            return;
        }
        for index in core.interception.monitors.clone() {
            let session = self.sessions.get_mut(index);
            if session.is_over() {
                continue;
            }
            let Requester { client, replies, .. } = &mut session.requester;
            let unread_bytes = (replies.unread_bytes() + queue.lines.len()) as u64;
            if queue.has_overflowed || unread_bytes > output_limit(core, client).hard_bytes {
                self.close_slow(core, index);
                continue;
            }
            replies.answer(|_, out| {
                out.extend_from_slice(&queue.lines);
                Reply::Ready
            });
            self.mark_dirty(index);
        }
    }

    pub(crate) fn release_paused(&mut self) {
        for index in std::mem::take(&mut self.paused) {
            self.sessions.get_mut(index).blocked = Blocked::No;
            self.ready.push(index);
        }
    }
}
