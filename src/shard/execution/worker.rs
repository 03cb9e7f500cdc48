//! Runs long commands on a separate thread, one at a time for each core. A core that ran them itself would keep its other
//! clients waiting. In a cluster it would also lose the lease of its Paxos round, and then its links. The other commands on the
//! key wait meanwhile.
//!
//! A command is long if it brings very many elements, or if its first run, which is discarded, has shown that: it was about to
//! read much of a tree, or its script has used up its time. A standalone node gives scripts no time limit on the core.
//!
//! Invariant: the core renews a round's lease only while its command runs. A round that waits for the thread has none.

use std::collections::VecDeque;
use std::time::Duration;

use annulus_cluster::base::ids::ClientToken;
use annulus_cluster::base::limits::Limits;
use annulus_cluster::base::mutation::{Mutation, mutated};
use annulus_cluster::data_plane::effect::{Failure, Reach};
use annulus_engine::Disk;
use annulus_object::Clock;

use super::long_command::LongCommand;
use super::paxos::Round;
use super::request::{Parked, Reply, Request};
use super::task::{CommitMode, Task};
use super::task_queues::{BatchState, TaskQueues};
use super::transaction::LongPass;
use super::{Answers, Execution, Fetched};
use crate::bugs;
use crate::commands::call::Halt;
use crate::commands::read_object::{Folded, ReadObject, without_removed};
use crate::commands::{failures, unit};
use crate::limits;
use crate::node::telemetry::metrics::Metric;
use crate::shard::core::Core;

/// The CPU time that the scripts of one event-loop iteration get on the core.
const SCRIPT_SLICE: Duration = Duration::from_millis(100);
/// A batch that has held the core for this long is repeated, because its lease may end before its write arrives.
pub(super) const RUN_NS_MAX: u64 = 200_000_000;
/// An argument that holds a whole collection counts as one for each so many bytes.
const ELEMENT_BYTES: usize = 16;
/// See [`is_very_long`].
const READ_ARGUMENTS_FACTOR: usize = 8;
/// The interval between the renewals of a round that waits for the thread, or for an intent.
pub(super) const RENEWAL_US: u64 = 100_000;

// A round learns at its renewal, up to a tick late, that its acceptors drain. After the drain its write would end in doubt.
const _: () = assert!(Limits::ACCEPT_WAIT_US > RENEWAL_US + limits::TICK.as_micros() as u64);

/// Whether a command's arguments show that it is long.
#[inline(always)]
pub(super) fn is_long(core: &Core, request: &Request<'_>) -> bool {
    let arguments_max = core.slices.arguments_max;
    // RESTORE and a unit have over three arguments, so most commands need no further test.
    let has_collections =
        request.args.len() > 3 && (request.row.name == "restore" || unit::has_excerpts(request.row, request.args));
    let elements = || request.args.iter().map(|argument| argument.len() / ELEMENT_BYTES).sum::<usize>();
    request.args.len() > arguments_max || has_collections && elements() > arguments_max
}

/// Whether a quorum read has so many arguments that it belongs on the thread. Otherwise such a read is no task of its key, and
/// delays no write. So it gets more time on the core than other commands do.
#[inline(always)]
pub(super) fn is_very_long(core: &Core, request: &Request<'_>) -> bool {
    request.args.len() / READ_ARGUMENTS_FACTOR > core.slices.arguments_max
}

/// The batch whose command runs on the thread.
enum Held {
    Replicated(Box<HeldRound>),
    Local(Box<HeldLocalBatch>),
}

/// Such a batch of a standalone node.
struct HeldLocalBatch {
    round: Round,
    /// The clock of the key's value; `None` if it had none.
    clock: Option<Clock>,
    /// The record that it has read from the disk.
    fetched: Option<Fetched>,
}

/// A round that waits between its read and its write, and the result of its read.
pub(super) struct HeldRound {
    round: Round,
    object: Vec<u8>,
    reach: Reach,
    read_ms: u64,
    renewal_us: u64,
}

impl HeldRound {
    pub(super) fn new(core: &Core, round: Round, object: &ReadObject<'_>, reach: Reach) -> Self {
        Self { round, object: object.encoded().to_vec(), reach, read_ms: object.now_ms, renewal_us: core.now_us() }
    }

    /// The round, and the object that it has read.
    pub(super) fn into_read(self) -> (Round, Vec<u8>, Reach) {
        (self.round, self.object, self.reach)
    }

    /// Its prepare and its key's hash, if its lease is due for a renewal.
    #[inline]
    pub(super) fn take_renewal(&mut self, core: &Core) -> Option<(ClientToken, u128)> {
        if core.now_us() < self.renewal_us {
            return None;
        }
        let prepare = self.round.prepare?;
        self.renewal_us = core.now_us() + RENEWAL_US;
        Some((prepare, self.round.hash))
    }
}

/// Work that would hold its core for too long. It does no I/O.
pub struct LongJob(Work);

enum Work {
    Command(Box<LongCommand>),
    Pass(Box<LongPass>),
}

impl LongJob {
    /// Runs it. The thread needs a stack of [`annulus_script::STACK_BYTES`].
    pub fn run(&mut self) {
        match &mut self.0 {
            Work::Command(command) => command.run(),
            Work::Pass(pass) => pass.run(),
        }
    }
}

impl std::fmt::Debug for LongJob {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match &self.0 {
            Work::Command(command) => command.fmt(formatter),
            Work::Pass(_) => formatter.write_str("transactions"),
        }
    }
}

enum Waiting {
    Pass(Box<LongPass>),
    Batch(u128),
    /// A script without a key.
    Script(Box<LongCommand>),
}

pub(in crate::shard) struct Worker {
    /// The command that the driver has yet to start.
    pub(in crate::shard) next: Option<LongJob>,
    is_busy: bool,
    held: Option<Held>,
    waiting: VecDeque<Waiting>,
    script_bytes: usize,
    /// The key whose turn has come, and until when the thread waits for its prepare.
    reserved: Option<(u128, u64)>,
}

impl Worker {
    pub(super) fn new() -> Self {
        Self { next: None, is_busy: false, held: None, waiting: VecDeque::new(), script_bytes: 0, reserved: None }
    }

    pub(super) fn is_idle(&self) -> bool {
        !self.is_busy && self.waiting.is_empty()
    }

    /// Whether the thread repeats a command whose write has found no room. New input waits, or it would take the room again.
    #[inline]
    pub(super) fn has_backlog(&self) -> bool {
        matches!(&self.held, Some(Held::Local(held)) if held.round.tasks[0].stops.has_stalled)
    }

    /// The keys whose batch runs on the thread or waits for it, and the tasks of the batch that runs.
    pub(super) fn batches(&self) -> (impl Iterator<Item = u128>, impl Iterator<Item = &Task>) {
        let running = if let Some(Held::Local(held)) = &self.held { Some(&held.round) } else { None };
        let waiting = self.waiting.iter().filter_map(|waiting| match waiting {
            Waiting::Batch(hash) => Some(*hash),
            Waiting::Pass(_) | Waiting::Script(_) => None,
        });
        (waiting.chain(running.map(|round| round.hash)), running.into_iter().flat_map(|round| &round.tasks))
    }

    /// Queues a script without a key, or appends the refusal.
    pub(in crate::shard) fn queue_script(&mut self, core: &mut Core, script: Parked, out: &mut Vec<u8>) -> Reply {
        if self.script_bytes >= limits::QUEUED_COMMAND_BYTES_MAX {
            failures::write(out, Failure::Busy);
            return Reply::Ready;
        }
        self.script_bytes += script.bytes();
        self.waiting.push_back(Waiting::Script(LongCommand::of_script(core, script)));
        Reply::Later
    }

    pub(super) fn queue_pass(&mut self, pass: Box<LongPass>) {
        self.waiting.push_back(Waiting::Pass(pass));
    }

    fn start(&mut self, core: &mut Core, work: Work) {
        assert!(!std::mem::replace(&mut self.is_busy, true), "the thread runs one command at a time");
        let is_resumed = matches!(&work, Work::Pass(pass) if pass.is_resumed());
        core.counts.add(Metric::LongCommands, u64::from(!is_resumed));
        self.next = Some(LongJob(work));
    }

    /// Repeats a released round when the thread is free.
    pub(super) fn repeat_when_free(&mut self, tasks: &mut TaskQueues, round: Round) {
        self.waiting.push_back(Waiting::Batch(round.hash));
        tasks.of(round.hash).enter(BatchState::Suspended);
        tasks.restart(round);
    }

    /// Gives a free thread to the command that has waited longest.
    pub(super) fn pass_thread(&mut self, core: &mut Core, tasks: &mut TaskQueues) {
        if self.is_busy || self.reserved.is_some() {
            return;
        }
        match self.waiting.pop_front() {
            None => {}
            Some(Waiting::Pass(pass)) => self.start(core, Work::Pass(pass)),
            Some(Waiting::Batch(hash)) => {
                self.reserved = Some((hash, core.now_us() + core.timeout_us()));
                tasks.retry(hash, VecDeque::new());
            }
            Some(Waiting::Script(script)) => {
                self.script_bytes -= script.command.bytes();
                self.start(core, Work::Command(script));
            }
        }
    }
}

impl<D: Disk> Execution<D> {
    /// Hands the only command of a round to the thread.
    pub(super) fn detach(
        &mut self,
        core: &mut Core,
        round: Round,
        object: &ReadObject<'_>,
        reach: Reach,
        command: Box<LongCommand>,
    ) {
        self.hand_over(core, round, command, |core, round| {
            Held::Replicated(Box::new(HeldRound::new(core, round, object, reach)))
        });
    }

    /// The same on a standalone node. `fetched` is the record that the batch has waited for.
    pub(super) fn detach_local(
        &mut self,
        core: &mut Core,
        round: Round,
        fetched: Option<&Fetched>,
        command: Box<LongCommand>,
    ) {
        let clock = self.clock_of_key(core, &round);
        let fetched = fetched.cloned();
        self.hand_over(core, round, command, |_, round| {
            Held::Local(Box::new(HeldLocalBatch { round, clock, fetched }))
        });
    }

    fn clock_of_key(&self, core: &Core, round: &Round) -> Option<Clock> {
        self.engine().describe(&round.target().key, core.now.unix_ms).map(|found| found.clock)
    }

    fn hand_over(
        &mut self,
        core: &mut Core,
        round: Round,
        mut command: Box<LongCommand>,
        hold: impl FnOnce(&Core, Round) -> Held,
    ) {
        assert_eq!(round.tasks.len(), 1, "a long command shares no batch");
        if self.worker.is_busy || self.worker.reserved.is_some_and(|(hash, _)| hash != round.hash) {
            self.tasks.of(round.hash).tree = command.take_tree();
            self.release(core, &round);
            return self.worker.repeat_when_free(&mut self.tasks, round);
        }
        self.tasks.of(round.hash).enter(BatchState::Running);
        self.worker.held = Some(hold(core, round));
        self.worker.start(core, Work::Command(command));
    }

    /// Runs in each event-loop iteration.
    #[inline]
    pub(in crate::shard) fn step_worker(&mut self, core: &mut Core) {
        if !core.cluster.is_standalone() {
            core.scripts.slice = Some(SCRIPT_SLICE);
        }
        if !self.worker.is_idle() || self.worker.reserved.is_some() {
            self.step_busy_worker(core);
        }
    }

    fn step_busy_worker(&mut self, core: &mut Core) {
        if let Some(Held::Replicated(held)) = &mut self.worker.held
            && let Some((prepare, hash)) = held.take_renewal(core)
        {
            self.renew_lease(core, prepare, hash);
        }
        let is_loading = |hash| matches!(self.tasks.state(hash), Some(BatchState::Due | BatchState::Loading));
        self.worker.reserved =
            self.worker.reserved.filter(|(hash, until_us)| core.now_us() < *until_us && is_loading(*hash));
        self.worker.pass_thread(core, &mut self.tasks);
    }

    /// Goes on with a command that has run on the thread.
    pub(in crate::shard) fn on_long_command(
        &mut self,
        core: &mut Core,
        answers: &mut impl Answers,
        LongJob(work): LongJob,
    ) {
        assert!(std::mem::take(&mut self.worker.is_busy), "the thread had a command");
        let mut done = match work {
            Work::Command(command) => command,
            Work::Pass(pass) => return self.on_long_pass(core, *pass),
        };
        let Some(held) = self.worker.held.take() else {
            let mut reply = Vec::new();
            if let Err(halt) = done.finish(core, &mut reply) {
                assert_eq!(halt, Halt::NeedsTransaction, "a script without a key lacks no page");
                return answers
                    .answer(core, done.command.to, |core, out| self.escalate_keyless(core, done.command, out));
            }
            core.count_call(done.command.row, &done.command.arguments(), &reply);
            return answers.reply(core, done.command.to, &reply);
        };
        match held {
            Held::Replicated(held) => self.finish_replicated(core, answers, *held, done),
            Held::Local(held) => self.finish_local(core, answers, *held, done),
        }
        self.worker.pass_thread(core, &mut self.tasks);
    }

    /// Commits the result of a standalone node's command, unless its key has changed meanwhile: by an expiry, a FLUSHALL, an
    /// eviction or a failed log write.
    fn finish_local(
        &mut self,
        core: &mut Core,
        answers: &mut impl Answers,
        held: HeldLocalBatch,
        done: Box<LongCommand>,
    ) {
        let HeldLocalBatch { mut round, clock, fetched } = held;
        let hash = round.hash;
        self.tasks.of(hash).enter(BatchState::Loading);
        if !core.cluster.is_standalone() {
            // The node has joined others, and writes only through them.
            return self.tasks.retry(hash, round.tasks);
        }
        if self.clock_of_key(core, &round) != clock && !bugs::LONG_COMMAND_MISSES_CHANGE.is_on() {
            if self.discard_run(core, answers, &mut round) {
                self.worker.repeat_when_free(&mut self.tasks, round);
            }
            return;
        }
        round.tasks[0].finished = Some(done);
        self.tasks.put_back(hash, round.tasks);
        self.run_local_tasks(core, answers, hash, fetched.as_ref());
    }

    fn finish_replicated(
        &mut self,
        core: &mut Core,
        answers: &mut impl Answers,
        held: HeldRound,
        done: Box<LongCommand>,
    ) {
        let HeldRound { mut round, object, reach, read_ms, .. } = held;
        self.tasks.of(round.hash).enter(BatchState::Loading);
        let current = without_removed(
            &object,
            self.engine().eviction_horizon(round.target().key.partition),
            core.cluster.view.dead,
        );
        let object = ReadObject::new(&object, read_ms);
        let current = ReadObject::new(&current, core.now.unix_ms);
        let folded = Folded::of(&object, read_ms);
        let folded_now = Folded::of(&current, core.now.unix_ms);
        let object = object.with(folded.as_ref());
        let has_vanished = object.visible().is_some() && current.with(folded_now.as_ref()).visible().is_none();
        if has_vanished && round.mode != CommitMode::QuorumRead && !mutated(Mutation::LongCommandRevivesValue) {
            // The value has expired or was removed. Other clients may have seen that, so it must not come back.
            self.release(core, &round);
            if self.discard_run(core, answers, &mut round) {
                self.worker.repeat_when_free(&mut self.tasks, round);
            }
            return;
        }
        round.tasks[0].finished = Some(done);
        self.run_and_commit(core, answers, round, object, reach);
    }
}
