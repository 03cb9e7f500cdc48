//! The executor: orders a command in its key queue, and picks the back end that runs it.
//!
//! ```text
//! command ─▶ key queue ─┬─ a node without peers ────▶ standalone: the engine
//!                       ├─ read, blind write, DYN ──▶ quorum: R or W replicas
//!                       └─ exact, delete, expiry ───▶ paxos: a CASPaxos round
//! ```
//!
//! A back end loads the key, lets a batch run the commands, and commits their change.

use annulus_cluster::data_plane::effect::Failure;
use annulus_engine::Disk;
use annulus_net::resp::writer;

use super::acceptors::has_majority;
use super::batch::{Missing, run_handler};
use super::key_queue::{Blocked, KeyQueues, Mode, Position, Waiting};
use super::memory_waiters::reserve_padding;
use super::request::{Parked, QueueId, Reply, ReplyTo, Request};
use super::task::{CommitMode, Task};
use super::task_queues::BatchState;
use super::trees::UnfinishedReply;
use super::worker::{is_long, is_very_long};
use super::{Answers, Execution, Fetched, escalation};
use crate::commands::draft::{Change, Unloaded};
use crate::commands::table::{Access, Command, Route};
use crate::commands::{failures, unit};
use crate::config::EventClasses;
use crate::node::telemetry::keyspaces::KeyspaceUsage;
use crate::shard::core::Core;
use crate::shard::core::time_slices::CommandSource;

#[inline]
fn count_use(usage: &mut KeyspaceUsage, request: &Request<'_>) {
    if request.row.writes() {
        usage.writes += 1;
        usage.written_bytes += request.args[1..].iter().map(|argument| argument.len() as u64).sum::<u64>();
    } else {
        usage.reads += 1;
    }
}

/// Skips the blind writes at the front of a queue that the next command replaces.
fn supersede_writes(core: &mut Core, queues: &mut KeyQueues, id: QueueId) {
    if queues.waiting(id).nth(1).is_none() || !queues.is_idle(id) {
        return;
    }
    let rules = |waiting: &Waiting| (waiting.command.asker.consistency, waiting.command.policy);
    let first_rules = queues.waiting(id).next().map(rules);
    let is_alike = |waiting: &&Waiting| Some(rules(waiting)) == first_rules;
    let mut out = Vec::new();
    let alike = queues.waiting(id).take_while(is_alike);
    let writes = alike.take_while(|waiting| is_plain_set(core, &waiting.command, &mut out)).count();
    for _ in 1..writes {
        let first = &queues.waiting(id).next().expect("it was counted").command;
        core.count_call(first.row, &first.arguments(), writer::OK);
        queues.supersede_first(id);
    }
}

impl<D: Disk> Execution<D> {
    /// Runs a command on one key that has just arrived.
    #[inline]
    pub(super) fn run_on_key(
        &mut self,
        core: &mut Core,
        request: &Request<'_>,
        to: ReplyTo,
        out: &mut Vec<u8>,
    ) -> Reply {
        // Two cores that assign dots for one partition could give the same dot to two writes.
        assert_eq!(core.map.core_of(request.partition), core.number, "one core runs the commands of a partition");
        if core.hot_keys.is_sample_due() {
            let key = request.the_key();
            let random = core.next_random();
            core.hot_keys.sample(key.hash, key.bytes, random);
        }
        let mut keyspace = None;
        let resolved = &mut None;
        let request = if core.cluster.keyspaces.is_default() {
            request
        } else {
            keyspace = core.cluster.keyspaces.find(request.the_key().bytes);
            resolved.insert(Request { policy: *core.cluster.keyspaces.policy_at(keyspace), ..*request })
        };
        let reply = match self.start(core, request, Position::Last, None, to, out) {
            Ok(Reply::Ready) => {
                core.reservations.end(to, out.len());
                Reply::Ready
            }
            Ok(Reply::Later) => Reply::Later,
            Err(Blocked::Behind) if self.has_room_to_wait() => {
                let waiting = Waiting { command: request.park(to), since_us: core.now_us() };
                self.queues.wait(request.queue(), waiting, Position::Last);
                Reply::Later
            }
            Err(Blocked::Behind | Blocked::NoRoom) => return self.stall(request.park(to)),
        };
        if let Some(keyspace) = keyspace {
            count_use(&mut core.keyspace_usage[keyspace], request);
        }
        reply
    }

    pub(super) fn has_room_to_wait(&self) -> bool {
        self.queues.waiting_bytes() + self.tasks.bytes < self.queued_bytes_max || self.local.is_gate_closed
    }

    /// Starts a command on its back end. `fetched` is the record that its last run had to wait for.
    #[inline(always)]
    fn start(
        &mut self,
        core: &mut Core,
        request: &Request<'_>,
        position: Position,
        fetched: Option<&Fetched>,
        to: ReplyTo,
        out: &mut Vec<u8>,
    ) -> Result<Reply, Blocked> {
        let id = request.queue();
        let hash = request.the_key().hash;
        // The engine knows nothing of other nodes or contexts.
        if !core.cluster.is_standalone() || matches!(request.row.route, Route::Protocol) || request.carries_context() {
            let may_be_held = core.cluster.is_standalone() || self.local.has_open();
            let is_held = || match self.tasks.state(hash) {
                Some(BatchState::Loading) => self.operations.are_writes_awaited(hash),
                state => matches!(state, Some(BatchState::Open(_) | BatchState::Locked)),
            };
            if may_be_held && is_held() {
                return Err(if self.queues.is_free(id, position) { Blocked::NoRoom } else { Blocked::Behind });
            }
            return self.start_replicated(core, request, position, to, out);
        }
        let is_free = self.queues.is_free(id, position);
        match self.tasks.state(hash) {
            None | Some(BatchState::Open(_)) if !is_free => Err(Blocked::Behind),
            Some(BatchState::Open(_)) => self.join_local(core, request, to, out),
            // A read need not wait for the tasks of other connections. But a transaction may show on other cores already, and a
            // long command takes effect as of the time at which it began.
            Some(BatchState::Locked | BatchState::Running) => self.queue_local(core, request, position, to, out),
            Some(_) if !is_free || request.access() != Access::Read => {
                self.queue_local(core, request, position, to, out)
            }
            Some(_) if self.tasks.get(hash).next_task().is_some_and(Task::is_partly_done) => {
                self.queue_local(core, request, position, to, out)
            }
            _ if is_long(core, request) => self.queue_local(core, request, position, to, out),
            _ if request.row.pads() && !reserve_padding(core, request, to) => self.hold_command(core, request, to),
            _ => self.begin_local(core, request, fetched, to, out),
        }
    }

    /// Makes a command of a standalone node a task of its key.
    #[inline(never)]
    fn queue_local(
        &mut self,
        core: &mut Core,
        request: &Request<'_>,
        position: Position,
        to: ReplyTo,
        out: &mut Vec<u8>,
    ) -> Result<Reply, Blocked> {
        if position == Position::Last && !self.has_room_to_wait() {
            return Err(Blocked::NoRoom);
        }
        self.queues.start(request.queue(), Mode::Round, position).ok_or(Blocked::Behind)?;
        Ok(self.propose(core, request, to, out))
    }

    /// Goes on with a running command that could not end at once: as a reply in steps, or as a task of its key.
    pub(super) fn postpone(&mut self, core: &mut Core, request: &Request<'_>, missing: Missing, to: ReplyTo) -> Reply {
        let is_long = matches!(missing, Missing::Time);
        match UnfinishedReply::of(core, request, to, missing) {
            Ok(reply) => {
                self.queues.end(request.queue());
                self.trees.finish_in_steps(*reply);
                return Reply::Later;
            }
            Err(Missing::Tree(open, _)) => self.trees.cache.put(request.the_key().hash, open),
            Err(_) => {}
        }
        self.queue_task(core, request, to, is_long)
    }

    pub(super) fn queue_task(&mut self, core: &mut Core, request: &Request<'_>, to: ReplyTo, is_long: bool) -> Reply {
        let least_mode = if request.access() == Access::Read { CommitMode::QuorumRead } else { CommitMode::Paxos };
        self.push_command(core, Task { is_on_collection: true, is_long, ..Task::of(request, least_mode, to) });
        Reply::Later
    }

    fn start_replicated(
        &mut self,
        core: &mut Core,
        request: &Request<'_>,
        position: Position,
        to: ReplyTo,
        out: &mut Vec<u8>,
    ) -> Result<Reply, Blocked> {
        if !self.has_room() || position == Position::Last && !self.has_room_to_wait() {
            return Err(Blocked::NoRoom);
        }
        let access = request.row.access_class(request.args);
        let wanted = match access {
            Some(Access::Read) if !request.carries_context() => Mode::Read,
            Some(Access::Delete | Access::Expiry | Access::Merge | Access::Exact) => Mode::Round,
            // A reply with a context needs a request of its own.
            Some(Access::Read | Access::Overwrite) | None => Mode::Write,
        };
        let mode = self.queues.start(request.queue(), wanted, position).ok_or(Blocked::Behind)?;
        let reads = mode != Mode::Round && access.map_or(!request.row.writes(), |access| access == Access::Read);
        let record_bytes = if reads { self.engine().record_bytes(request.the_key()) } else { 0 };
        // Without a copy of the key, this node learns its size from the reply. A read that finds no room is then repeated.
        let is_remote = reads && record_bytes == 0 && !core.cluster.is_replica(request.partition);
        let record_bytes = if reads && access.is_none() {
            core.collections.compression.bytes_to_reserve(request.the_key().bytes, record_bytes)
        } else {
            record_bytes
        };
        if !core.reservations.try_reserve(to, record_bytes, CommitMode::QuorumRead.record_copies()) {
            self.queues.end(request.queue());
            return self.hold_command(core, request, to);
        }
        let combines = || unit::has_excerpts(request.row, request.args);
        // The short path of GET does not keep the name of its key.
        let reports_miss = || core.collections.events.classes.has(EventClasses::MISS);
        let is_tracked = || {
            self.observers.may_track(request) && self.observers.tracking.wants_read(request.asker, request.the_key())
        };
        let reply = match access {
            None => self.run_dynamo(core, request, to, out),
            Some(Access::Read)
                if mode != Mode::Round
                    && request.command() == Command::Get
                    && !is_remote
                    && !core.collections.compression.may_expand(request.the_key().bytes)
                    && !reports_miss()
                    && !is_tracked() =>
            {
                self.get(core, request, to)
            }
            // Such a command need not read its own key, so a blind run would do all its work.
            Some(_) if combines() && mode == Mode::Round => self.propose(core, request, to, out),
            Some(Access::Read) if combines() && is_long(core, request) => self.queue_task(core, request, to, true),
            Some(Access::Read) if mode == Mode::Read && is_very_long(core, request) => {
                self.queue_task(core, request, to, true)
            }
            // Its key is its only argument, so a blind run would find no error.
            Some(Access::Exact | Access::Delete) if request.args.len() == 2 => {
                core.start_timing();
                self.propose(core, request, to, out)
            }
            Some(access) => match self.try_blind(core, request, access, to, out) {
                Some(reply) => reply,
                None if access == Access::Read && mode != Mode::Round => self.read(core, request, to),
                None => self.propose(core, request, to, out),
            },
        };
        if reply == Reply::Ready {
            let superseded = self.queues.end(request.queue());
            assert!(superseded.is_empty(), "only a write that is sent replaces others");
        }
        Ok(reply)
    }

    /// Runs a command without loading its key. That is enough for a blind write, and for an error in the arguments.
    fn try_blind(
        &mut self,
        core: &mut Core,
        request: &Request<'_>,
        access: Access,
        to: ReplyTo,
        out: &mut Vec<u8>,
    ) -> Option<Reply> {
        let reply_start = out.len();
        // Only a Paxos round writes a collection (rule G1).
        let is_blind =
            |change: &Change| *change == Change::None || access == Access::Overwrite && change.collection().is_none();
        let change = run_handler(core, request, &mut Unloaded, 0, out).ok().filter(is_blind);
        // A SET with an expiry in the past publishes `del` only if the key exists, which a round finds out.
        let needs_round = |change: &Change| {
            matches!(change, Change::Delete | Change::SetAndDelete)
                && core.collections.events.is_on()
                && has_majority(core, request.target())
        };
        let Some(change) = change.filter(|change| !needs_round(change)) else {
            out.truncate(reply_start);
            core.start_timing();
            return None;
        };
        core.count_call(request.row, request.args, &out[reply_start..]);
        if change == Change::None {
            return Some(Reply::Ready);
        }
        if request.asker.tracking.is_set() {
            self.observers.track_blind_write(core, request);
        }
        self.write_blind(core, request, &change, &out[reply_start..], to);
        Some(Reply::Later)
    }

    /// Ends a running command with a reply. The blind writes that it superseded get the same reply.
    pub(super) fn finish(
        &mut self,
        core: &mut Core,
        answers: &mut impl Answers,
        id: QueueId,
        to: ReplyTo,
        reply: &[u8],
    ) {
        for superseded in self.queues.end(id) {
            answers.reply(core, superseded, reply);
        }
        answers.reply(core, to, reply);
    }

    /// Ends a running command with an error. Commands that have waited behind it for two timeouts are refused: each
    /// would else wait for its own timeout, and a long pipeline would hang for minutes.
    pub(super) fn fail(
        &mut self,
        core: &mut Core,
        answers: &mut impl Answers,
        id: QueueId,
        to: ReplyTo,
        failure: Failure,
    ) {
        self.finish(core, answers, id, to, &failures::reply(failure));
        if let Some(fullness) = failure.fullness() {
            return self.engine_mut().count_refusal(fullness);
        }
        let overdue_us = core.now_us().saturating_sub(2 * core.timeout_us());
        while self.queues.waiting(id).next().is_some_and(|first| first.since_us < overdue_us) {
            let refused = self.queues.take_first(id).expect("it waits");
            answers.reply(core, refused.command.to, &failures::reply(Failure::NoReplicas));
        }
    }

    /// Starts the commands at the front of the ready queues.
    pub(super) fn resume_queues(&mut self, core: &mut Core, answers: &mut impl Answers) {
        for _ in 0..self.queues.ready_count() {
            if !self.has_room() || !core.has_time_for(CommandSource::KeyQueues) {
                return;
            }
            let Some(id) = self.queues.next_ready() else { return };
            self.resume(core, answers, id, None);
        }
    }

    /// Starts a queue's commands until one is blocked, or their time slice ends. `fetched` is the record that the first one
    /// has waited for.
    pub(super) fn resume(
        &mut self,
        core: &mut Core,
        answers: &mut impl Answers,
        id: QueueId,
        mut fetched: Option<&Fetched>,
    ) {
        core.start_timing();
        if !core.cluster.is_standalone() {
            supersede_writes(core, &mut self.queues, id);
        }
        while let Some(first) = self.queues.take_first(id) {
            let to = first.command.to;
            let fetched = fetched.take();
            if answers.is_unwanted(to) {
                answers.reply(core, to, &[]);
                continue;
            }
            let mut blocked = None;
            answers.answer(core, to, |core, out| {
                let started =
                    first.command.with(|request| self.start(core, request, Position::First, fetched, to, out));
                started.unwrap_or_else(|why| {
                    blocked = Some(why);
                    Reply::Later
                })
            });
            if let Some(why) = blocked {
                self.queues.wait(id, first, Position::First);
                if why == Blocked::NoRoom {
                    self.queues.retry_later(id);
                }
                return;
            }
            // Otherwise each script of a pipeline would take all later ones back from the key's tasks.
            if escalation::is_likely(core, &first.command) {
                self.queues.make_exclusive(id);
            }
            if self.queues.has_waiting(id) && !core.has_time_for(CommandSource::KeyQueues) {
                return self.queues.retry_later(id);
            }
        }
    }
}

/// Whether a command replaces its key without reading it, replies with a bare OK, and has no events.
fn is_plain_set(core: &mut Core, command: &Parked, out: &mut Vec<u8>) -> bool {
    out.clear();
    command.with(|request| {
        request.row.access_class(request.args) == Some(Access::Overwrite)
            && request.command() != Command::Exec
            && !request.carries_context()
            && run_handler(core, request, &mut Unloaded, 0, out).is_ok_and(|change| change != Change::None)
            && core.collections.events.take().is_empty()
            && out == writer::OK
    })
}
