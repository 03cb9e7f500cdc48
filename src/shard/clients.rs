//! The clients of one core: their connections, their input, and their replies.
//!
//! ```text
//! bytes ─▶ input: commands ─▶ routing … execution ─▶ replies, in command order ─▶ one send per iteration and client
//! ```
//!
//! Invariant: within a client, replies are in command order; `routing/ordering.rs` orders their effects. A session's
//! index is not reused while a list names it, or the list would later find another client there.

pub(crate) mod fair_queue;
pub mod input;
mod interception;
mod invalidations;
mod long_requests;
pub mod pending_acks;
pub mod replies;
pub mod session;
pub mod sessions;
mod subscribers;

#[doc(hidden)]
pub use crate::compat::in_clients::*;

use std::collections::BTreeSet;
use std::net::SocketAddr;

use annulus_net::limits::Limits as RespLimits;
use annulus_net::ring::ConnectionId;

use super::core::{Core, quarter_of_memory};
use super::execution::request::Reply;
use crate::commands::client_state::{ClientState, Listed};
use crate::config::OutputLimit;
use crate::limits;
use crate::node::shared::tracking::ClientRef;
use crate::node::telemetry::metrics::Metric;
use fair_queue::{Allowance, FairQueue, Grant, Waiter};
use replies::ReplyKind;
use session::{Blocked, Requester, Session};
use sessions::Sessions;

/// Receiving pauses when a blocked client has more unparsed bytes than this.
const BLOCKED_INPUT_BYTES: usize = 64 << 10;
/// The input buffers may grow by so much between two counts of the core's memory.
const UNCOUNTED_INPUT_BYTES_MAX: usize = 4 << 20;

/// A core's sessions, and the lists of those that wait or have output.
#[derive(Default)]
pub struct Clients {
    pub(super) sessions: Sessions,
    held_pushes: invalidations::HeldPushes,
    /// Sessions that may have output to send at the end of the iteration.
    dirty: Vec<u32>,
    /// Sessions whose output waits a moment for replies that come behind it.
    held: Vec<u32>,
    /// Sessions that wait for capacity in the core or the mesh.
    pub(super) waiting: FairQueue,
    /// Sessions whose next command publishes, and waits for flow control.
    publishers: Vec<u32>,
    /// Sessions that wait for the end of CLIENT PAUSE.
    paused: BTreeSet<u32>,
    /// Subscribers that have much to read.
    lagging: Vec<u32>,
    /// This iteration sends to a lagging subscriber.
    awaits_sends: bool,
    /// Sessions that were unblocked.
    ready: Vec<u32>,
    /// Emptied output buffers.
    buffers: Vec<Vec<u8>>,
    /// Memory of all sessions' unfinished requests.
    input_bytes: usize,
    /// The same when the core last counted its memory.
    counted_input_bytes: usize,
    pub(super) long_requests: long_requests::LongRequests,
    /// Bytes of the replies that wait only for their clients.
    pub(super) unread_bytes: usize,
    /// The unread replies of all cores fill the working memory.
    is_memory_short: bool,
    /// Bytes of all other output, as of the last sweep.
    output_bytes: usize,
}

impl Clients {
    /// The number of sessions, including closed ones that still wait for replies.
    pub fn len(&self) -> usize {
        self.sessions.len()
    }

    /// True without sessions.
    pub fn is_empty(&self) -> bool {
        self.sessions.is_empty()
    }

    /// Whether an unblocked session waits to run.
    pub fn has_ready(&self) -> bool {
        !self.ready.is_empty()
    }

    /// True when output is held back for a moment.
    pub fn has_held(&self) -> bool {
        !self.held.is_empty()
    }

    /// The session of a connection.
    pub fn of(&self, connection: ConnectionId) -> u32 {
        self.sessions.of(connection)
    }

    /// A session.
    pub fn session(&mut self, index: u32) -> &mut Session {
        self.sessions.get_mut(index)
    }

    /// The open sessions, as CLIENT LIST and CLIENT KILL see them.
    pub fn list(&self) -> Vec<Listed<'_>> {
        self.sessions.iter().filter(|session| !session.closed).map(Session::listed).collect()
    }

    /// Creates the session of a new connection.
    pub fn connect(&mut self, core: &mut Core, connection: ConnectionId, addresses: (SocketAddr, SocketAddr)) {
        let limits = RespLimits {
            bulk_bytes_max: usize::try_from(core.runtime.bulk_bytes_max).expect("checked with the configuration"),
            ..RespLimits::PRODUCTION
        };
        let mut client = ClientState::new(core.node.next_client_id(), addresses, false, core.now.unix_ms);
        core.login(&mut client).reset();
        core.node.tracking.on_connected(ClientRef { id: client.id, core: core.number });
        if !client.authenticated {
            core.node.unauthenticated.add(client.id, core.number);
        }
        client.on_core_port = addresses.1.port() == core.node.core_port(core.number);
        let mut session = Session::new(client, connection, limits);
        session.requester.promises.watch_shrunk_writes(&core.node.shrunk_writes);
        session.requester.limit_unread(self.is_memory_short);
        self.sessions.add(session);
        core.counts.set(Metric::ConnectionsOpen, self.sessions.len() as u64);
    }

    /// Lowers the guarantee that WAIT reports to these W and DW, for every client that has written.
    pub fn promise_at_most(&mut self, write: u8, durable: u8) {
        for (_, session) in self.sessions.iter_mut().filter(|(_, session)| session.requester.client.has_written) {
            session.requester.client.promised.lower(write, durable);
        }
    }

    /// Memory of incomplete requests and unread replies.
    pub fn buffer_bytes(&self) -> usize {
        self.input_bytes + self.unread_bytes + self.output_bytes + self.held_pushes.bytes()
    }

    /// Whether the input buffers have grown much since the core last counted its memory.
    #[inline]
    pub(super) fn has_uncounted_input(&self) -> bool {
        self.input_bytes > self.counted_input_bytes + UNCOUNTED_INPUT_BYTES_MAX
    }

    pub(super) fn note_input_counted(&mut self) {
        self.counted_input_bytes = self.input_bytes;
    }

    /// Lets clients wait after fewer unread replies while memory is short.
    pub(super) fn pace_output(&mut self, is_memory_short: bool) {
        if std::mem::replace(&mut self.is_memory_short, is_memory_short) == is_memory_short {
            return;
        }
        for index in self.indexes() {
            let session = self.sessions.get_mut(index);
            session.requester.limit_unread(is_memory_short);
            if session.blocked == Blocked::SlowReader {
                self.maybe_unblock(index);
            }
        }
    }

    /// Updates the memory accounting for a session's incomplete request.
    fn count_input(&mut self, index: u32) {
        let session = self.sessions.get_mut(index);
        // An empty buffer that is kept for the next request does not count.
        let bytes = if session.input.is_empty() { 0 } else { session.input.capacity() };
        let before = std::mem::replace(&mut session.counted_bytes, bytes);
        assert!(self.input_bytes >= before, "a session's input bytes are counted");
        self.input_bytes = self.input_bytes - before + session.counted_bytes;
    }

    /// Lets `write` answer a command that a session waits for.
    pub fn answer(
        &mut self,
        core: &mut Core,
        (index, slot): (u32, u32),
        write: impl FnOnce(&mut Core, &mut Vec<u8>) -> Reply,
    ) {
        let session = self.sessions.get_mut(index);
        let Requester { client, replies, promises: pending_acks, .. } = &mut session.requester;
        let slow =
            replies.labelled(slot).and_then(|(arrived_ns, label)| Some((core.slow_duration_ns(arrived_ns)?, *label)));
        let Some(says) = replies.fill(slot, |out| write(core, out)) else { return };
        if let Some((duration_ns, label)) = slow {
            core.note_slow(label, client.peer, duration_ns);
        }
        core.counts.add(Metric::CommandErrors, u64::from(says != ReplyKind::Done));
        pending_acks.on_reply(replies, says);
        core.completed.take_from(&mut replies.completed);
        core.begin(session.requester.begin_alone());
        if session.connection.is_none() {
            session.requester.replies.drop_output();
            return self.maybe_forget(core, index);
        }
        let is_blocked = session.blocked == Blocked::Outstanding;
        self.mark_dirty(index);
        if is_blocked {
            self.maybe_unblock(index);
        }
    }

    /// Resumes a session that has waited for the function libraries at this reply slot.
    pub(crate) fn on_libraries_read(&mut self, core: &mut Core, (index, slot): (u32, u32), has_succeeded: bool) {
        if let Some(read) = &mut self.sessions.get_mut(index).requester.function_read {
            read.has_succeeded = Some(has_succeeded);
        }
        self.answer(core, (index, slot), |_, _| Reply::Ready);
    }

    /// Buffers a session's unprocessed input, and records why it stopped. `rest` is newly received input that is not in
    /// the session's own buffer; `consumed` bytes of that buffer were run. At least `needed` more bytes will come.
    pub fn stop_input(
        &mut self,
        core: &mut Core,
        index: u32,
        (rest, consumed): (&[u8], usize),
        (needed, blocked): (usize, Blocked),
    ) {
        assert!(rest.is_empty() || consumed == 0, "bytes were parsed in one place");
        assert!(needed == 0 || blocked == Blocked::No, "only who waits for bytes needs more of them");
        let session = self.sessions.get_mut(index);
        if session.requester.closing {
            session.input = Vec::new();
        } else {
            // A session that blocks repeatedly would otherwise move its whole input for each command.
            let keeps_place = blocked != Blocked::No && consumed < session.input.len() / 2;
            session.input_start = if keeps_place { consumed } else { 0 };
            session.consume_input(consumed - session.input_start);
            // Room for a long request is made when its rest is received.
            let is_long = session.input.len() + rest.len() + needed >= limits::LONG_REQUEST_BYTES;
            session.input.reserve(rest.len() + if is_long { 0 } else { needed });
            session.input.extend_from_slice(rest);
        }
        self.count_input(index);
        let session = self.sessions.get_mut(index);
        session.needed_bytes = needed;
        // For any other reason the session may wait indefinitely, and the requests of other clients would wait with it.
        if session.requester.reservation.is_some() && !matches!(blocked, Blocked::Memory | Blocked::Busy) {
            session.requester.reservation = None;
        }
        session.end_timing(core, blocked);
        // A paused or shed session that stops inside a command has not caught up: its socket holds more.
        let is_behind = !session.input.is_empty() && (session.paused || session.requester.allowance == Allowance::Shed);
        if blocked == Blocked::No && !is_behind {
            session.waiting_since_ns = None;
        }
        if blocked != Blocked::No {
            if blocked == Blocked::Busy && session.blocked != Blocked::Busy {
                let is_new = session.waiting_since_ns.is_none();
                let waiter = Waiter { index, since_ns: *session.waiting_since_ns.get_or_insert(core.now.steady_ns) };
                if is_new { self.waiting.push_new(waiter) } else { self.waiting.push_old(waiter) }
            }
            if (blocked == Blocked::Window) != (session.blocked == Blocked::Window) {
                self.publishers.retain(|other| *other != index);
                if blocked == Blocked::Window {
                    self.publishers.push(index);
                }
            }
            let before = std::mem::replace(&mut session.blocked, blocked);
            if blocked == Blocked::Paused {
                self.hold_paused(core, index);
            } else if before == Blocked::Paused {
                self.paused.remove(&index);
            }
            self.pace_receiving(core, index);
        } else if std::mem::take(&mut session.paused) {
            core.outbox.receives.extend(session.connection.map(|connection| (connection, true)));
        }
        self.mark_dirty(index);
    }

    /// Pauses receiving while a blocked session has much input. The close of a connection arrives behind its input, so a
    /// client that waits for CLIENT PAUSE is read on. So is one in a pop, up to a quarter of the memory for input.
    pub(super) fn pace_receiving(&mut self, core: &mut Core, index: u32) {
        let session = self.sessions.get_mut(index);
        let reads_on = session.blocked == Blocked::Paused
            || session.requester.client.is_blocked && self.input_bytes < input_bytes_max(core) / 4;
        let lacks_room = session.blocked == Blocked::Memory && self.long_requests.lacks_room();
        let has_enough = session.unparsed_bytes() > BLOCKED_INPUT_BYTES || lacks_room;
        let pauses = session.blocked != Blocked::No && has_enough && !reads_on;
        if !session.closed && std::mem::replace(&mut session.paused, pauses) != pauses {
            core.outbox.receives.extend(session.connection.map(|connection| (connection, !pauses)));
        }
    }

    /// Lets `receive` append directly to a long incomplete request, which saves a copy, and returns whether it did.
    /// `receive` gets the number of missing bytes, and whether it may wait for all of them at once.
    #[inline]
    pub fn receive_rest(
        &mut self,
        core: &mut Core,
        connection: ConnectionId,
        receive: impl FnOnce(&mut Vec<u8>, usize, bool),
    ) -> bool {
        let index = self.sessions.of(connection);
        let session = self.sessions.get_mut(index);
        let before = session.input.len();
        let needed = session.needed_bytes;
        if needed == 0 || before + needed < limits::LONG_REQUEST_BYTES || session.is_over() {
            return false;
        }
        // A slow client would seem idle, or stuck to those that wait for its memory, while its bytes accumulate.
        receive(&mut session.input, needed, core.runtime.timeout_s == 0 && !self.long_requests.is_privileged(index));
        let bytes = (session.input.len() - before) as u64;
        session.requester.client.bytes_in += bytes;
        core.counts.add(Metric::ReceivedBytes, bytes);
        self.count_input(index);
        bytes > 0
    }

    /// Schedules a session for the next flush.
    fn mark_dirty(&mut self, index: u32) {
        let session = self.sessions.get_mut(index);
        if !std::mem::replace(&mut session.dirty, true) {
            self.dirty.push(index);
        }
    }

    /// Unblocks a session if nothing blocks it any more.
    fn maybe_unblock(&mut self, index: u32) {
        let session = self.sessions.get_mut(index);
        let Requester { replies, barriers, .. } = &session.requester;
        match session.blocked {
            Blocked::Outstanding if replies.awaits_before(barriers.awaited) => {}
            Blocked::Outstanding | Blocked::SlowReader => {
                // The reason may change: the awaited reply may be so large that the client is now a slow reader.
                session.blocked = session.requester.why_blocked();
                if session.blocked == Blocked::No {
                    self.ready.push(index);
                }
            }
            Blocked::No | Blocked::Busy | Blocked::Window | Blocked::Paused | Blocked::Memory => {}
        }
    }

    /// Takes the unblocked sessions.
    pub(crate) fn take_unblocked(&mut self) -> Vec<u32> {
        std::mem::take(&mut self.ready)
    }

    /// Unblocks the next session that waits for capacity.
    pub(crate) fn next_waiting(&mut self, quantum: usize) -> Option<Grant> {
        let grant = self.waiting.pop(quantum)?;
        self.sessions.get_mut(grant.index).blocked = Blocked::No;
        Some(grant)
    }

    /// Unblocks a session that has waited for `shed-after`, so that its commands can be refused.
    pub(super) fn next_late(&mut self, core: &Core) -> Option<u32> {
        let may_shed = |index| !self.sessions.get_mut(index).requester.client.is_exempt_from_shedding();
        let index = self.waiting.pop_late(core.now.steady_ns, core.runtime.shed_after, may_shed)?;
        self.sessions.get_mut(index).blocked = Blocked::No;
        Some(index)
    }

    /// Prepares to resume a session; false if its client is gone. Receiving resumes only when most of its buffered
    /// input has run, or the input would grow with each wait.
    pub fn resume(&mut self, core: &mut Core, index: u32) -> bool {
        let session = self.sessions.get_mut(index);
        if session.connection.is_none() || session.closed {
            self.maybe_forget(core, index);
            return false;
        }
        if session.is_over() && std::mem::take(&mut session.paused) {
            core.outbox.receives.extend(session.connection.map(|connection| (connection, true)));
        }
        true
    }

    /// Handles the completion of a send. More output, or the close of a closing session, may follow.
    pub fn on_sent(&mut self, core: &mut Core, connection: ConnectionId, buffer: Vec<u8>, sent: bool) {
        let sent_bytes = buffer.len();
        self.recycle(buffer);
        let index = self.sessions.of(connection);
        let session = self.sessions.get_mut(index);
        assert!(session.sending, "a send ends once");
        if !session.unsent_parts.is_empty() && sent && !session.closed {
            session.requester.replies.sent_part(sent_bytes);
            return self.send_next_part(core, index);
        }
        session.sending = false;
        session.requester.replies.sent();
        session.count_unread(&mut self.unread_bytes);
        if !sent {
            return self.close_now(core, index);
        }
        if session.requester.replies.has_output() || session.requester.closing {
            self.mark_dirty(index);
        }
        if self.sessions.get_mut(index).blocked == Blocked::SlowReader {
            self.maybe_unblock(index);
        }
    }

    /// Handles the end of a client's input. After an orderly end, its commands are still run and answered. Those that
    /// CLIENT PAUSE holds back are dropped, or they would overwrite what the client has written elsewhere since.
    pub fn end_input(&mut self, core: &mut Core, index: u32, orderly: bool) {
        if !orderly {
            return self.close_now(core, index);
        }
        let session = self.sessions.get_mut(index);
        session.ended = true;
        // A session that is about to resume runs its buffered input first.
        if matches!(session.blocked, Blocked::No | Blocked::Paused) && !self.ready.contains(&index) {
            self.close_after_replies(index);
        }
    }

    /// Handles the final close of a connection. Its id may be reused.
    pub fn on_closed(&mut self, core: &mut Core, connection: ConnectionId) {
        let index = self.sessions.disconnect(connection);
        core.node.remove_client(core.number);
        // Its output will never be read, so no send would unblock it.
        let session = self.sessions.get_mut(index);
        session.abandon();
        session.count_unread(&mut self.unread_bytes);
        self.long_requests.forget(index);
        core.node.tracking.on_closed(session.requester.client.id);
        if !session.requester.client.authenticated {
            core.node.unauthenticated.remove(session.requester.client.id);
        }
        core.forget_subscriptions((index, &mut session.requester.client));
        self.waiting.remove(index);
        self.paused.remove(&index);
        for list in [&mut self.publishers, &mut self.lagging] {
            list.retain(|other| *other != index);
        }
        self.maybe_forget(core, index);
    }

    /// Runs nothing more of a session, and closes it when its replies have been sent.
    pub fn close_after_replies(&mut self, index: u32) {
        self.sessions.get_mut(index).close_after_replies();
        self.mark_dirty(index);
    }

    /// Sends some bytes of the first outstanding reply, which is too long to wait for.
    pub(super) fn send_part_of_reply(&mut self, index: u32, slot: u32, bytes: &[u8]) {
        let replies = &mut self.sessions.get_mut(index).requester.replies;
        assert!(replies.is_next(slot), "the earlier replies are in the output");
        // The output does not wait for the rest of its burst.
        replies.begin_burst();
        replies.output_mut().extend_from_slice(bytes);
        self.mark_dirty(index);
    }

    /// Like `close_after_replies`, for all sessions.
    pub fn close_all_after_replies(&mut self) {
        for index in self.indexes() {
            self.close_after_replies(index);
        }
    }

    /// Closes all remaining connections at once.
    pub fn abandon_all(&mut self, core: &mut Core) {
        for index in self.indexes() {
            if self.sessions.get_mut(index).connection.is_some() {
                self.close_now(core, index);
            }
        }
    }

    fn indexes(&self) -> Vec<u32> {
        self.sessions.iter().map(|session| session.requester.index).collect()
    }

    pub(super) fn close_now(&mut self, core: &mut Core, index: u32) {
        let session = self.sessions.get_mut(index);
        if !session.closed {
            session.closed = true;
            session.close_after_replies();
            core.outbox.closes.extend(session.connection);
        }
    }

    /// Closes a client that has exceeded its output limit.
    pub(super) fn close_slow(&mut self, core: &mut Core, index: u32) {
        let session = self.sessions.get_mut(index);
        if !session.closed {
            let Requester { client, replies, .. } = &session.requester;
            let bytes = replies.unread_bytes();
            let subscribes = client.subscriptions.is_some();
            tracing::warn!(client = client.id, peer = %client.peer, bytes, subscribes, "closing a client that does not read its replies");
            core.counts.add(Metric::ConnectionsSlowClosed, 1);
            self.close_now(core, index);
        }
    }

    /// Frees a session's index when nothing refers to it any more.
    fn maybe_forget(&mut self, core: &mut Core, index: u32) {
        let session = self.sessions.get_mut(index);
        if session.is_finished() && !session.dirty && session.blocked == Blocked::No && !self.ready.contains(&index) {
            core.untrack_prefixes(session.requester.client.id, &session.requester.client.tracked_prefixes());
            session.input = Vec::new();
            self.count_input(index);
            let is_listed =
                self.paused.contains(&index) || self.publishers.contains(&index) || self.lagging.contains(&index);
            assert!(!is_listed, "a list would find another client at this index");
            self.sessions.remove(index);
            core.counts.set(Metric::ConnectionsOpen, self.sessions.len() as u64);
        }
    }

    /// Sends the sessions' pending output.
    pub fn flush(&mut self, core: &mut Core) {
        let mut dirty = std::mem::take(&mut self.dirty);
        dirty.append(&mut self.held);
        for index in dirty.drain(..) {
            self.flush_session(core, index);
        }
        // Sessions that became dirty meanwhile are flushed in the next iteration.
        dirty.append(&mut self.dirty);
        self.dirty = dirty;
    }

    fn flush_session(&mut self, core: &mut Core, index: u32) {
        let session = self.sessions.get_mut(index);
        session.dirty = false;
        let Some(connection) = session.connection else {
            session.blocked = Blocked::No;
            self.waiting.remove(index);
            return self.maybe_forget(core, index);
        };
        session.count_unread(&mut self.unread_bytes);
        if session.closed || session.sending {
            return;
        }
        let Requester { client, replies, closing, .. } = &mut session.requester;
        if replies.has_output() && replies.is_within_burst() && !*closing {
            // The rest of this burst's replies will come soon, and one send for all is cheaper for both sides.
            let since = *session.held_since_ns.get_or_insert(core.now.steady_ns);
            if core.now.steady_ns - since < limits::PARTIAL_REPLIES_HOLD.as_nanos() as u64 {
                self.held.push(index);
                session.dirty = true;
                return;
            }
        }
        session.held_since_ns = None;
        // The largest limit is one byte more than the longest send.
        if replies.unread_bytes() as u64 > core.runtime.output_limit.hard_bytes.min(u32::MAX.into()) {
            return self.close_slow(core, index);
        }
        if replies.has_output() {
            let output = replies.take_output(self.buffers.pop().unwrap_or_default());
            session.sending = true;
            client.bytes_out += output.len() as u64;
            core.counts.add(Metric::SentBytes, output.len() as u64);
            if client.subscriptions.is_some() {
                return self.send_to_subscriber(core, index, output);
            }
            session.send_began_ns = core.now.steady_ns;
            core.outbox.sends.push((connection, output));
        } else if *closing && session.is_drained() {
            self.close_now(core, index);
        }
    }

    fn recycle(&mut self, mut buffer: Vec<u8>) {
        if buffer.capacity() <= limits::SESSION_BUFFER_KEEP_BYTES && self.buffers.len() < limits::OUTPUT_BUFFERS_KEPT {
            buffer.clear();
            self.buffers.push(buffer);
        }
    }

    /// Closes clients that have been idle for too long, and those that have not read for too long. A node that is cut
    /// off closes the earlier connections of Sentinel clients too, so that they look for another master.
    pub fn close_idle(&mut self, core: &mut Core) {
        let timeout_ms = u64::from(core.runtime.timeout_s) * 1000;
        let now = core.now.unix_ms;
        let mut idle = Vec::new();
        let mut slow = Vec::new();
        let mut stranded = Vec::new();
        let cut_off_ms =
            core.cluster.view.health.cut_off_since_ms.filter(|since_ms| now >= since_ms + limits::CUT_OFF_GRACE_MS);
        let needs_eviction = core.node.memory_budget.needs_eviction();
        self.output_bytes = 0;
        for (index, session) in self.sessions.iter_mut() {
            let client = &session.requester.client;
            // A subscriber or a monitor may be silent for ever.
            let may_idle = timeout_ms == 0
                || client.subscriptions.is_some()
                || client.is_monitor
                || session.blocked == Blocked::Paused
                || session.requester.reservation.is_some();
            if !may_idle && session.is_drained() && now.saturating_sub(client.last_ms) > timeout_ms {
                idle.push(index);
            } else if cut_off_ms.is_some_and(|since_ms| client.connected_ms < since_ms)
                && core.node.health.has_sentinel_client(client.peer.ip())
            {
                stranded.push(index);
                continue;
            }
            let limit = output_limit(core, client);
            let unread_bytes = session.requester.replies.unread_bytes() as u64;
            self.output_bytes += session.requester.replies.unread_bytes().saturating_sub(session.counted_unread_bytes);
            if needs_eviction && session.is_stuck(core.now.steady_ns) {
                slow.push(index);
            } else if limit.soft_bytes == 0 || unread_bytes <= limit.soft_bytes {
                session.above_soft_since_ms = now;
            } else if now.saturating_sub(session.above_soft_since_ms) > u64::from(limit.soft_seconds) * 1000 {
                slow.push(index);
            }
        }
        core.counts.add(Metric::ConnectionsIdleClosed, idle.len() as u64);
        for index in idle.into_iter().chain(stranded) {
            self.close_after_replies(index);
        }
        for index in slow {
            self.close_slow(core, index);
        }
    }
}

/// The memory for the buffered input of all clients of a core.
fn input_bytes_max(core: &Core) -> usize {
    quarter_of_memory(&core.node).max(usize::try_from(core.runtime.bulk_bytes_max + (1 << 20)).unwrap_or(usize::MAX))
}

/// The output buffer limit of a client.
fn output_limit(core: &Core, client: &ClientState) -> OutputLimit {
    core.runtime.output_limit_of(client.subscriptions.is_some() || client.is_monitor)
}
