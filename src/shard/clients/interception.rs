//! The sessions of monitors and of paused clients.

use super::session::{Blocked, Requester};
use super::{BLOCKED_INPUT_BYTES, Clients, input_bytes_max, output_limit};
use crate::node::shared::monitors::Queue;
use crate::node::telemetry::metrics::Metric;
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

    /// Lets a session wait for the end of the pause, or closes it if its input has no room, as Redis does. Backpressure
    /// would hide the client's own close, and the writes that it has given up would run after the pause.
    #[cold]
    pub(super) fn hold_paused(&mut self, core: &mut Core, index: u32) {
        self.paused.insert(index);
        let session = self.sessions.get_mut(index);
        let client = &session.requester.client;
        let bytes = session.unparsed_bytes();
        if bytes > BLOCKED_INPUT_BYTES && self.input_bytes > input_bytes_max(core) {
            tracing::warn!(client = client.id, peer = %client.peer, bytes, "closing a paused client: memory-limit has no room for its input");
            core.counts.add(Metric::ProtocolErrors, 1);
            self.close_after_replies(index);
            self.count_input(index);
        }
    }

    /// Updates the metric of paused clients. Returns whether it has changed.
    pub(crate) fn count_paused(&self, core: &mut Core) -> bool {
        let before = core.counts.get(Metric::ClientsPaused);
        core.counts.set(Metric::ClientsPaused, self.paused.len() as u64);
        before != self.paused.len() as u64
    }

    pub(crate) fn release_paused(&mut self) {
        for index in std::mem::take(&mut self.paused) {
            self.sessions.get_mut(index).blocked = Blocked::No;
            self.ready.push(index);
        }
    }
}
