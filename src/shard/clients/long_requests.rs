//! The sessions whose next request waits for memory. An incomplete request without room in the input buffers stays in its
//! socket. A complete one stays in its buffer until it is admitted: see `routing::large_requests`.
//!
//! Invariant: one session at a time may exceed the quota, so incomplete requests never only wait for each other.

use super::session::Blocked;
use super::{Clients, input_bytes_max};
use crate::limits;
use crate::shard::core::Core;

/// Requests are refused instead once no long request has ended or grown by a MiB for this long.
const STUCK_NS: u64 = 5_000_000_000;
const RETRY_NS: u64 = 2_000_000;
/// A core's share of the backlog is rounded down to a multiple of this, so small checkpoints do not write to the shared sum.
const BACKLOG_STEP_BYTES: usize = 4 << 20;

#[derive(Debug, Default)]
pub(in crate::shard) struct LongRequests {
    /// The sessions whose incomplete request waits for room.
    waiting: Vec<u32>,
    /// The sessions whose complete request waits for its reservation, or as a long MGET for earlier ones.
    unadmitted: Vec<u32>,
    /// The session that may exceed the quota.
    privileged: Option<u32>,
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
        self.waiting.len() + self.unadmitted.len()
    }

    /// Whether a session waits for room for its request.
    #[inline]
    pub(in crate::shard) fn lacks_room(&self) -> bool {
        !self.waiting.is_empty()
    }

    #[inline]
    pub(in crate::shard) fn set_backlog(&mut self, core: &Core, own_bytes: usize) {
        let backlog = &core.node.memory_budget.requests.backlog;
        backlog.update(&mut self.backlog_share, own_bytes - own_bytes % BACKLOG_STEP_BYTES);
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
        self.unadmitted.retain(|other| *other != index);
        self.privileged.take_if(|other| *other == index);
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
        // Most of the room is kept for the one session that may exceed the quota.
        let quota = if requests.privileged.is_some() && requests.is_stuck(core) { bytes_max } else { bytes_max / 4 };
        let budget = &core.node.memory_budget.requests;
        let backlog_bytes = if requests.is_stuck(core) { 0 } else { requests.backlog_bytes };
        let is_overdrawn = budget.reserved_bytes() + backlog_bytes > budget.capacity_bytes();
        if budget.reserved_bytes() > budget.capacity_bytes() || !requests.unadmitted.is_empty() {
            // This memory comes free without the help of any client.
            requests.progress_ns = core.now.steady_ns;
        }
        if requests.waiting.is_empty() && self.input_bytes + needed <= quota {
            return true;
        }
        if requests.waiting.is_empty() && requests.privileged.is_none() && !is_overdrawn {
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

    /// Queues a session whose complete request has to wait.
    pub(in crate::shard) fn await_admission(&mut self, index: u32) {
        if self.sessions.get_mut(index).blocked != Blocked::Memory {
            self.long_requests.unadmitted.push(index);
        }
    }

    /// Notes that a session has run so many bytes of its buffered input.
    pub(in crate::shard) fn on_input_run(&mut self, core: &Core, index: u32, bytes: usize) {
        let requests = &mut self.long_requests;
        if requests.privileged.take_if(|other| *other == index).is_some() || bytes >= limits::LONG_REQUEST_BYTES {
            requests.note_progress(core);
        }
    }

    /// Resumes the sessions whose request was admitted. The others that wait try again from time to time.
    pub(in crate::shard) fn retry_long_requests(&mut self, core: &Core) {
        let Self { long_requests: requests, sessions, ready, .. } = self;
        core.node.memory_budget.requests.admit_waiters(core.now_us());
        let is_due = core.now.steady_ns >= requests.retry_ns;
        let mut resumed = Vec::new();
        if is_due {
            requests.retry_ns = core.now.steady_ns + RETRY_NS;
            resumed.append(&mut requests.waiting);
        }
        let may_run = |index: &mut u32| match &sessions.get_mut(*index).requester.reservation {
            Some(reservation) => reservation.is_admitted(),
            None => is_due,
        };
        resumed.extend(requests.unadmitted.extract_if(.., may_run));
        for index in resumed {
            let session = sessions.get_mut(index);
            if session.blocked == Blocked::Memory {
                session.blocked = Blocked::No;
                ready.push(index);
            }
        }
    }
}
