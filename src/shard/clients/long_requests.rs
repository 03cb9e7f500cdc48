//! The memory of long requests, from their first byte to their reply. A request without room stays in its socket. This
//! quota is apart from the working memory, because a request holds it while its command waits for that.
//!
//! Invariant: one session at a time may exceed the quota, so incomplete requests never only wait for each other.

use super::session::Blocked;
use super::{Clients, input_bytes_max};
use crate::limits;
use crate::shard::core::Core;

/// Requests are refused instead once no long request has ended or grown by a MiB for this long.
const STUCK_NS: u64 = 5_000_000_000;
const RETRY_NS: u64 = 2_000_000;

#[derive(Debug, Clone, Copy)]
struct Unanswered {
    session: u32,
    /// The reply slot behind the request.
    barrier: u32,
    bytes: usize,
}

#[derive(Debug, Default)]
pub(in crate::shard) struct LongRequests {
    waiting: Vec<u32>,
    /// The sessions whose long MGET waits for earlier ones. They are tried again together with the others.
    readers: Vec<u32>,
    /// The session that may exceed the quota.
    privileged: Option<u32>,
    unanswered: Vec<Unanswered>,
    unanswered_bytes: usize,
    /// The node's backlog of checkpoints, and this core's share of it. A request may be for any core.
    backlog_bytes: usize,
    backlog_share: usize,
    /// The whole MiB that the privileged session had sent when it was last seen.
    received_mib: usize,
    progress_ns: u64,
    /// When the waiting sessions are tried again.
    retry_ns: u64,
}

impl LongRequests {
    /// The number of waiting sessions.
    pub(in crate::shard) fn len(&self) -> usize {
        self.waiting.len() + self.readers.len()
    }

    /// Whether a session waits for room for its request.
    #[inline]
    pub(in crate::shard) fn lacks_room(&self) -> bool {
        !self.waiting.is_empty()
    }

    #[inline]
    pub(in crate::shard) fn is_idle(&self) -> bool {
        self.len() == 0 && self.unanswered.is_empty()
    }

    #[inline]
    pub(in crate::shard) fn set_backlog(&mut self, core: &Core, own_bytes: usize) {
        let backlog = &core.node.memory_budget.backlog;
        // Small checkpoints cause no write to the shared counter.
        backlog.update(&mut self.backlog_share, own_bytes >> 22 << 22);
        let bytes = backlog.total();
        if std::mem::replace(&mut self.backlog_bytes, bytes) >= bytes + limits::LONG_REQUEST_BYTES {
            self.note_progress(core);
        }
    }

    pub(super) fn is_privileged(&self, index: u32) -> bool {
        self.privileged == Some(index)
    }

    fn is_stuck(&self, core: &Core) -> bool {
        core.now.steady_ns >= self.progress_ns + STUCK_NS
    }

    fn note_progress(&mut self, core: &Core) {
        self.progress_ns = core.now.steady_ns;
        self.retry_ns = 0;
    }

    pub(super) fn forget(&mut self, index: u32) {
        self.waiting.retain(|other| *other != index);
        self.readers.retain(|other| *other != index);
        self.privileged.take_if(|other| *other == index);
        for request in self.unanswered.extract_if(.., |request| request.session == index) {
            self.unanswered_bytes -= request.bytes;
        }
    }
}

impl Clients {
    /// Whether a session may buffer `needed` more bytes of an incomplete request now.
    pub fn may_hold(&mut self, core: &Core, index: u32, needed: usize) -> bool {
        let input = &self.sessions.get_mut(index).input;
        if input.len() + needed <= limits::SESSION_INPUT_FREE_BYTES {
            return true;
        }
        let requests = &mut self.long_requests;
        let bytes_max = input_bytes_max(core);
        let mib = input.len() >> 20;
        if requests.is_privileged(index) && std::mem::replace(&mut requests.received_mib, mib) < mib {
            requests.note_progress(core);
        }
        if input.capacity() - input.len() >= needed {
            return true;
        }
        if input.len() + needed > bytes_max {
            return false;
        }
        // A request is copied several times on its way to the disk.
        let quota = if requests.privileged.is_some() && requests.is_stuck(core) { bytes_max } else { bytes_max / 4 };
        let held_bytes = requests.unanswered_bytes + if requests.is_stuck(core) { 0 } else { requests.backlog_bytes };
        if requests.waiting.is_empty() && self.input_bytes + held_bytes + needed <= quota {
            return true;
        }
        if requests.waiting.is_empty() && requests.privileged.is_none() && held_bytes <= quota {
            requests.privileged = Some(index);
            requests.note_progress(core);
        }
        requests.is_privileged(index)
    }

    /// Queues a session whose request has no room. Returns false if the request is to be refused.
    pub(in crate::shard) fn await_room(&mut self, core: &Core, index: u32, needed: usize) -> bool {
        let requests = &mut self.long_requests;
        let session = self.sessions.get_mut(index);
        let waits = !requests.is_stuck(core) && session.input.len() + needed <= input_bytes_max(core);
        if !waits {
            requests.privileged.take_if(|other| *other == index);
        } else if session.blocked != Blocked::Memory {
            requests.waiting.push(index);
        }
        waits
    }

    pub(in crate::shard) fn await_gathers(&mut self, index: u32) {
        if self.sessions.get_mut(index).blocked != Blocked::Memory {
            self.long_requests.readers.push(index);
        }
    }

    /// Notes that a session has run so many bytes of its buffered input.
    pub(in crate::shard) fn on_input_run(&mut self, core: &Core, index: u32, bytes: usize) {
        let requests = &mut self.long_requests;
        let requester = &self.sessions.get_mut(index).requester;
        let is_long = bytes >= limits::LONG_REQUEST_BYTES;
        if requests.privileged.take_if(|other| *other == index).is_some() || is_long {
            requests.note_progress(core);
        }
        if is_long && requester.replies.outstanding() > 0 {
            requests.unanswered.push(Unanswered { session: index, barrier: requester.replies.next_slot(), bytes });
            requests.unanswered_bytes += bytes;
        }
    }

    /// Frees the memory of the answered requests, and lets the waiting sessions try again.
    pub(in crate::shard) fn retry_long_requests(&mut self, core: &Core) {
        let Self { long_requests: requests, sessions, ready, .. } = self;
        let is_answered = |request: &mut Unanswered| {
            let requester = &sessions.get_mut(request.session).requester;
            // A blocking pop may have followed the request.
            !requester.replies.awaits_before(request.barrier) || requester.client.is_blocked
        };
        let freed: usize = requests.unanswered.extract_if(.., is_answered).map(|request| request.bytes).sum();
        if freed > 0 {
            requests.unanswered_bytes -= freed;
            requests.note_progress(core);
        }
        if core.now.steady_ns < requests.retry_ns {
            return;
        }
        requests.retry_ns = core.now.steady_ns + RETRY_NS;
        for index in requests.waiting.drain(..).chain(requests.readers.drain(..)) {
            let session = sessions.get_mut(index);
            if session.blocked == Blocked::Memory {
                session.blocked = Blocked::No;
                ready.push(index);
            }
        }
    }
}
