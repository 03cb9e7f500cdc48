//! The commands that wait for working memory. A command reserves memory before it loads or pads a large record, and while it
//! fetches pages. The size of a reply is known only afterwards, so a run whose reply finds no room is discarded and repeated,
//! unless it has changed its key. A run that has made a long value without room for it is repeated too.
//!
//! Invariant: a waiter holds neither memory nor a lock, and keeps its place among its connection's commands on its key.

use std::collections::BTreeSet;

use annulus_cluster::base::mutation::{Mutation, mutated};
use annulus_engine::{Disk, Key};

use super::key_queue::{Blocked, KeyQueues, Mode, Position, Waiting};
use super::request::{Parked, QueueId, Reply, ReplyTo, Request};
use super::task::{CommitMode, Task, TaskKind};
use super::task_queues::BatchState;
use super::{Answers, Execution};
use crate::commands::table::Command;
use crate::commands::unit;
use crate::node::shared::memory_budget::{MemoryRequest, Place};
use crate::node::telemetry::metrics::Metric;
use crate::shard::core::Core;
use crate::shard::core::reservations::REPLY_COPIES;

pub(in crate::shard) enum MemoryWaiter {
    /// The only running command of its key queue.
    Command(Parked),
    /// A task of the key with this hash.
    Task(u128, ReplyTo),
    /// The batch of transactions with this number.
    Transactions(u64),
}

impl CommitMode {
    /// The copies of a record that exist at once: in disk buffers, drafts, messages and replies.
    pub(super) fn record_copies(self) -> usize {
        match self {
            Self::Local => 3,
            Self::QuorumRead => 4,
            Self::Quorum | Self::Deferred | Self::Paxos => 8,
        }
    }
}

/// The length of the string that a command is about to make from an offset, or 0.
#[inline(always)]
pub(super) fn padded_bytes(core: &Core, command: &Parked) -> usize {
    if command.row.pads() { command.row.padded_bytes(&command.arguments(), core.value_bytes_max()) } else { 0 }
}

/// Reserves the memory for such a string on a standalone node. Returns false if the command has to wait.
#[inline(never)]
pub(super) fn reserve_padding(core: &mut Core, request: &Request<'_>, to: ReplyTo) -> bool {
    let bytes = request.row.padded_bytes(request.args, core.value_bytes_max());
    core.reservations.try_reserve(to, bytes, CommitMode::Local.record_copies())
}

fn place_of(to: ReplyTo) -> Place {
    match to {
        ReplyTo::Core { token, .. } => place_of(ReplyTo::from_token(token)),
        ReplyTo::Gather { gather, .. } => Place::PartOf(gather),
        ReplyTo::Session { slot, .. } => Place::Slot(slot),
        _ => Place::Slot(0),
    }
}

/// Puts the repeated reads at the front of a queue into the order in which they began. Replicas answer in any order, and many
/// MGETs would each hold some of their values.
#[cold]
fn sort_repeated_reads(tasks: &mut [Task]) {
    let count = tasks.iter().take_while(|task| task.read_number.is_some()).count();
    tasks[..count].sort_by_key(|task| task.read_number);
}

/// The later parts of a command that names a key several times. They get their memory together, or all clients' replies
/// would grow in step and none would leave.
fn repetitions(queues: &KeyQueues, queue: QueueId, to: ReplyTo) -> impl Iterator<Item = ReplyTo> {
    let is_part = move |other: &ReplyTo| matches!(place_of(to), Place::PartOf(_)) && place_of(*other) == place_of(to);
    queues.waiting(queue).map(|waiting| waiting.command.to).take_while(is_part)
}

impl<D: Disk> Execution<D> {
    /// The size of this node's record of a key, or a little more.
    #[inline]
    pub(super) fn record_bytes(&self, core: &Core, key: &Key<'_>) -> usize {
        self.engine().describe(key, core.now.unix_ms).map_or(0, |found| found.record_bytes)
    }

    /// When the oldest first read for a multi-key command began. A node without a copy does not know the value's size yet.
    #[cold]
    pub(in crate::shard) fn oldest_part_read_us(&self) -> Option<u64> {
        let parts = self.operations.reads().filter(|(to, _)| matches!(place_of(*to), Place::PartOf(_)));
        parts.map(|(_, began_us)| began_us).min()
    }

    pub(super) fn await_memory(
        &mut self,
        core: &mut Core,
        waiter: MemoryWaiter,
        client: u64,
        place: Place,
        bytes: usize,
    ) {
        let ticket = self.memory_waiters.insert(waiter);
        core.counts.add(Metric::MemoryWaits, 1);
        core.node
            .memory_budget
            .enqueue(MemoryRequest { client, place, core: core.number, ticket, bytes }, core.now_us());
    }

    /// Lets a command wait whose reservation was refused. It is the first of its key queue that does not run.
    #[cold]
    pub(super) fn hold_command(
        &mut self,
        core: &mut Core,
        request: &Request<'_>,
        to: ReplyTo,
    ) -> Result<Reply, Blocked> {
        if !mutated(Mutation::MemoryWaiterOvertaken) {
            self.queues.start(request.queue(), Mode::Write, Position::First).ok_or(Blocked::Behind)?;
        }
        let command = request.park(to);
        self.tasks.bytes += command.bytes();
        core.counts.add(Metric::MemoryWaits, 1);
        core.reservations.held.push(self.memory_waiters.insert(MemoryWaiter::Command(command)));
        Ok(Reply::Later)
    }

    /// Asks for the memory of the commands that were held in this event-loop iteration. All their parts have arrived by now.
    fn enqueue_held(&mut self, core: &mut Core) {
        for ticket in std::mem::take(&mut core.reservations.held) {
            let MemoryWaiter::Command(command) = self.memory_waiters.get(ticket) else { unreachable!("it was held") };
            let bytes = core.reservations.of(command.to).expect("its reservation was refused").needed_bytes;
            let mut parts = 1;
            for repetition in repetitions(&self.queues, command.queue(), command.to) {
                core.reservations.give_back(repetition);
                parts += 1;
            }
            let budget = &core.node.memory_budget;
            let bytes = (parts * bytes).min(REPLY_COPIES * budget.command_bytes_max()).max(bytes);
            let client = command.asker.client;
            let place = place_of(command.to);
            budget.enqueue(MemoryRequest { client, place, core: core.number, ticket, bytes }, core.now_us());
        }
    }

    /// Queues a client's task.
    #[inline(always)]
    pub(super) fn push_command(&mut self, core: &mut Core, task: Task) {
        if !self.memory_waiters.is_empty()
            && let Some(BatchState::AwaitingMemory) = self.tasks.state(task.target().key.hash)
            && let Some(command) = task.command()
        {
            core.reservations.give_back(command.to);
        }
        self.tasks.push(task);
    }

    /// Queues a quorum read whose reply has found no room.
    #[cold]
    pub(super) fn repeat_read(&mut self, core: &mut Core, request: &Request<'_>, number: u64, to: ReplyTo) -> Reply {
        let task = Task::of(request, CommitMode::QuorumRead, to);
        self.push_command(core, Task { is_on_collection: true, read_number: Some(number), ..task });
        Reply::Later
    }

    /// Reserves the memory of a key's next batch. Returns false if the key has to wait.
    #[inline]
    pub(super) fn reserve_for_batch(&mut self, core: &mut Core, hash: u128) -> bool {
        let queue = self.tasks.of(hash);
        if queue.waiting.front().is_some_and(|first| first.read_number.is_some()) {
            sort_repeated_reads(queue.waiting.make_contiguous());
        }
        if queue.end_memory_wait() {
            core.node.abandoned_pops.on_resumed(queue.waiting.iter().map(|task| task.target().options.client));
        }
        let queue = self.tasks.get(hash);
        let first = queue.next_task().filter(|first| matches!(first.kind, TaskKind::Run(_)));
        let Some((first, command)) = first.and_then(|first| Some((first, first.command()?))) else { return true };
        let mode = if core.cluster.is_standalone() { CommitMode::Local } else { first.least_mode };
        let combines = core.reservations.is_large(command.bytes())
            && command.row.command() == Some(Command::Exec)
            && unit::has_excerpts(command.row, &command.arguments());
        let bytes = self.record_bytes(core, &command.target().key).max(if combines { command.bytes() } else { 0 });
        let bytes = bytes.max(padded_bytes(core, command));
        let to = command.to;
        let client = command.asker.client;
        core.reservations.try_reserve(to, bytes, mode.record_copies()) && core.reservations.try_renew(to)
            || self.hold_tasks(core, hash, to, client, if combines { Place::First } else { place_of(to) })
    }

    /// Lets a key's first task wait. Returns true if a task of the node runs meanwhile: a transaction may hold the memory,
    /// and wait for this key.
    #[cold]
    fn hold_tasks(&mut self, core: &mut Core, hash: u128, to: ReplyTo, client: u64, place: Place) -> bool {
        let memory = core.reservations.of(to).expect("its reservation was refused");
        if !std::mem::replace(&mut memory.is_queued, true) {
            let bytes = memory.needed_bytes;
            self.await_memory(core, MemoryWaiter::Task(hash, to), client, place, bytes);
        }
        let queue = self.tasks.of(hash);
        queue.await_memory();
        if let Some(open) = queue.tree.take() {
            self.trees.cache.put_trimmed(hash, open);
        }
        for command in queue.waiting.iter().filter_map(Task::command) {
            core.reservations.give_back(command.to);
        }
        let Some(at) = queue.waiting.iter().position(Task::overtakes_memory_waiters) else {
            queue.enter(BatchState::AwaitingMemory);
            return false;
        };
        queue.waiting.make_contiguous()[..=at].rotate_right(1);
        true
    }

    /// Whether all unfinished commands are those of other clients, and wait for memory or for a long command. A command on all
    /// keys runs before them, because the whole core would wait with it.
    pub(in crate::shard) fn only_others_wait_long(&self, client: u64) -> bool {
        let (long_keys, running) = self.worker.batches();
        let waiting = long_keys.flat_map(|hash| &self.tasks.get(hash).waiting);
        let mut commands: Vec<_> = running.chain(waiting).filter_map(Task::command).collect();
        for waiter in self.memory_waiters.values() {
            match waiter {
                MemoryWaiter::Command(command) => commands.push(command),
                MemoryWaiter::Task(hash, _) if matches!(self.tasks.state(*hash), Some(BatchState::AwaitingMemory)) => {
                    commands.extend(self.tasks.get(*hash).waiting.iter().filter_map(Task::command));
                }
                MemoryWaiter::Task(..) | MemoryWaiter::Transactions(_) => {}
            }
        }
        let queues: BTreeSet<_> =
            commands.into_iter().filter(|it| it.asker.client != client).map(Parked::queue).collect();
        self.queues.len() == queues.len() + self.escalations.held_queues && !self.local.has_open()
    }

    /// Resumes the waiters that have got their memory.
    #[cold]
    pub(in crate::shard) fn take_memory_grants(&mut self, core: &mut Core, answers: &mut impl Answers) {
        self.enqueue_held(core);
        for (ticket, reservation) in core.node.memory_budget.take_grants(core.number, core.now_us()) {
            match self.memory_waiters.remove(ticket) {
                MemoryWaiter::Command(command) => {
                    let id = command.queue();
                    core.node.abandoned_pops.on_resumed(std::iter::once(command.asker.client));
                    core.reservations.grant(command.to, repetitions(&self.queues, id, command.to), reservation);
                    self.tasks.bytes -= command.bytes();
                    self.queues.wait(id, Waiting { command, since_us: core.now_us() }, Position::First);
                    if !mutated(Mutation::MemoryWaiterOvertaken) {
                        assert!(self.queues.end(id).is_empty(), "only a blind write supersedes others");
                    }
                    self.resume(core, answers, id, None);
                }
                MemoryWaiter::Task(hash, to) => {
                    // The task may have run behind a task of the node meanwhile.
                    if let Some(memory) = core.reservations.of(to).filter(|memory| memory.is_queued) {
                        memory.reservation = reservation;
                        memory.is_queued = false;
                    }
                    if let Some(BatchState::AwaitingMemory) = self.tasks.state(hash) {
                        self.tasks.retry(hash, Default::default());
                    }
                }
                MemoryWaiter::Transactions(number) => self.transactions.on_batch_memory(core, number, reservation),
            }
        }
    }
}
