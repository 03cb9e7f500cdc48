//! The tasks that wait for a batch, in one queue for each key, and the state of the key's current batch.
//!
//! ```text
//! a task ─▶ Due ─▶ Loading ─┬─▶ Committing ─┬─▶ Due while tasks wait; otherwise the queue is removed
//!            ⇅       ⇅      ├─▶ Suspended ──┤
//!  AwaitingMemory  Running  ├─▶ Locked ─────┤
//!                           └───────────────┤
//! a standalone write of a busy key ─▶ Open ─┘
//! ```
//!
//! Invariant: a key has one batch at a time.

use std::collections::VecDeque;
use std::collections::hash_map::Entry;

use annulus_cluster::base::mutation::{Mutation, mutated};
use annulus_cluster::paxos::Contention;
use annulus_object::KeyMap;

use super::acceptors::Majority;
use super::doubt::Doubt;
use super::paxos::Round;
use super::request::Parked;
use super::standalone::OpenBatch;
use super::task::{Task, TaskKind};
use crate::commands::paged::OpenTree;
use crate::shard::core::Core;

/// The most rounds that the first task of a key attempts.
pub(super) const TRIES_MAX: u8 = 64;
/// So many rounds of a task may extend its deadline.
const EXTENDED_TRIES_MAX: u8 = 3;
/// So often a task gets more time because its replicas are slow.
const EXTENSIONS_MAX: u8 = 3;

#[derive(Debug, Default)]
pub(super) enum BatchState {
    /// The batch begins at the end of the event-loop iteration, so that the iteration's commands share it.
    #[default]
    Due,
    /// The first task waits for working memory.
    AwaitingMemory,
    Loading,
    /// It keeps its read while its command runs on a separate thread, or while it fetches segments of a redo log.
    Running,
    /// The first task waits for pages, a checkpoint, the engine or the thread. The batch holds no promise meanwhile.
    Suspended,
    /// Commands join the batch as they arrive.
    Open(Box<OpenBatch>),
    /// A batch of transactions holds the key.
    Locked,
    Committing,
}

/// The tasks of one key that are in no batch yet.
#[derive(Debug, Default)]
pub(super) struct TaskQueue {
    state: BatchState,
    pub(super) waiting: VecDeque<Task>,
    /// Its first batch has begun. Until then no task has run, or has waited for anything.
    has_begun: bool,
    /// The number of rounds that the first task has attempted. It retries until `deadline_us`.
    tries: u8,
    deadline_us: u64,
    extensions: u8,
    /// Its tasks have waited for working memory. A task of the node may have run in between.
    has_awaited_memory: bool,
    pub(super) majority: Majority,
    /// The last notice about the current round.
    pub(super) contention: Option<Contention>,
    /// Tasks whose write ended in doubt. The next round is theirs.
    in_doubt: Option<Box<(VecDeque<Task>, Doubt)>>,
    /// The key's tree, with the pages that were fetched for the first task.
    pub(super) tree: Option<Box<OpenTree>>,
}

impl TaskQueue {
    #[inline]
    pub(super) fn enter(&mut self, next: BatchState) {
        use BatchState::{AwaitingMemory, Committing, Due, Loading, Locked, Open, Running, Suspended};
        let is_legal = matches!(
            (&self.state, &next),
            (Due | Running | Locked, Loading)
                | (Loading, Running | Suspended | Locked | Committing)
                | (Due, AwaitingMemory)
                | (AwaitingMemory | Loading | Suspended | Locked | Committing | Open(_), Due)
        );
        assert!(is_legal, "a batch cannot go from {:?} to {next:?}", self.state);
        if matches!(next, Due) {
            self.contention = None;
        }
        self.state = next;
    }

    /// The batch that commands may join.
    pub(super) fn open_batch(&mut self) -> &mut OpenBatch {
        let BatchState::Open(open) = &mut self.state else { unreachable!("the batch is open") };
        open
    }

    /// The first task of the next batch, unless that batch is for the tasks in doubt.
    #[inline]
    pub(super) fn next_task(&self) -> Option<&Task> {
        if self.in_doubt.is_none() { self.waiting.front() } else { None }
    }

    pub(super) fn keep_in_doubt(&mut self, tasks: VecDeque<Task>, doubt: Doubt) {
        let earlier = self.in_doubt.replace(Box::new((tasks, doubt)));
        assert!(earlier.is_none(), "the next round of a key is for its tasks in doubt");
    }

    #[inline]
    pub(super) fn take_in_doubt(&mut self) -> Option<(VecDeque<Task>, Doubt)> {
        self.in_doubt.take().map(|boxed| *boxed)
    }

    /// Notes that a batch begins, and returns whether it is the first.
    #[inline]
    pub(super) fn begin_batch(&mut self) -> bool {
        !std::mem::replace(&mut self.has_begun, true)
    }

    /// Counts a round of the first task, and returns its deadline.
    #[inline]
    pub(super) fn begin_attempt(&mut self, core: &Core) -> u64 {
        if self.tries == 0 {
            self.reset_deadline(core);
        }
        self.tries = self.tries.saturating_add(1);
        self.deadline_us
    }

    #[inline]
    pub(super) fn is_first_attempt(&self) -> bool {
        self.tries == 1
    }

    /// Counts the write of a command that has needed no batch as its first attempt.
    #[inline]
    pub(super) fn begin_lone_commit(&mut self, core: &Core) {
        self.enter(BatchState::Loading);
        self.reset_deadline_at(core, core.timed_ns());
        self.tries = 1;
        self.enter(BatchState::Committing);
    }

    pub(super) fn may_retry(&self, core: &Core) -> bool {
        self.tries < TRIES_MAX && core.now_us() < self.deadline_us
    }

    /// Two nodes that both repeat a WATCH can keep each other's write uncommitted (rule S18). So the repetitions end well
    /// before the deadline; the version is then outdated, and fails its transaction.
    pub(super) fn may_repeat_watch(&self, core: &Core) -> bool {
        let has_time = core.now_us() + core.timeout_us() / 2 < self.deadline_us;
        (has_time || mutated(Mutation::WatchRepeatsUntilDeadline)) && self.may_retry(core)
    }

    /// Notes that its tasks wait for working memory. Their deadline begins anew afterwards.
    pub(super) fn await_memory(&mut self) {
        self.tries = 0;
        self.has_awaited_memory = true;
    }

    /// Returns whether a command is next, and has waited for working memory.
    #[inline]
    pub(super) fn end_memory_wait(&mut self) -> bool {
        self.has_awaited_memory
            && self.waiting.front().is_some_and(|first| first.command().is_some())
            && std::mem::take(&mut self.has_awaited_memory)
    }

    /// Gives the first task its full time, however long this event-loop iteration has taken so far.
    #[inline]
    pub(super) fn reset_deadline(&mut self, core: &Core) {
        self.reset_deadline_at(core, core.precise_ns());
    }

    /// The same, if the steady clock has just shown `now_ns`.
    #[inline]
    fn reset_deadline_at(&mut self, core: &Core, now_ns: u64) {
        self.tries = 0;
        self.extensions = 0;
        self.deadline_us = now_ns / 1000 + core.timeout_us();
    }

    /// Extends a deadline that is about to pass, by twice as much each time: a new round queues behind all others again.
    pub(super) fn extend_deadline(&mut self, core: &Core) {
        if self.deadline_us <= core.now_us() + core.timeout_us() / 2 && self.extensions < EXTENSIONS_MAX {
            self.extensions += 1;
            self.deadline_us = core.now_us() + (core.timeout_us() << self.extensions);
        }
    }

    /// A round that has held or awaited a long lease still gets the time to repeat a refused write.
    #[inline]
    pub(super) fn begin_commit(&mut self, core: &Core) {
        self.enter(BatchState::Committing);
        if self.deadline_us <= core.now_us() && self.tries <= EXTENDED_TRIES_MAX {
            self.deadline_us = core.now_us() + core.timeout_us();
        }
    }
}

/// The keys of a core that have a batch.
#[derive(Debug, Default)]
pub(super) struct TaskQueues {
    keys: KeyMap<TaskQueue>,
    /// The keys in the state `Due`, in order.
    due: VecDeque<u128>,
    /// Bytes of the commands of all tasks.
    pub(super) bytes: usize,
    /// Purges that have not ended.
    purges: usize,
    /// The shutdown has cut off the clients, so a cluster member begins no further round.
    is_closed: bool,
}

impl TaskQueues {
    #[inline]
    pub(super) fn state(&self, hash: u128) -> Option<&BatchState> {
        if self.is_empty() { None } else { self.keys.get(&hash).map(|queue| &queue.state) }
    }

    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.keys.is_empty()
    }

    /// The keys whose next batch is due, in order.
    #[inline]
    pub(super) fn due(&self) -> impl ExactSizeIterator<Item = u128> {
        self.due.iter().copied()
    }

    #[inline]
    pub(super) fn next_due(&mut self) -> Option<u128> {
        self.due.pop_front()
    }

    /// Takes back the due keys whose batches have not begun.
    pub(super) fn keep_due(&mut self, keys: VecDeque<u128>) {
        assert!(self.due.is_empty(), "a key that is due must not be dropped");
        self.due = keys;
    }

    pub(super) fn purges(&self) -> usize {
        self.purges
    }

    pub(super) fn close(&mut self) {
        self.is_closed = true;
    }

    #[inline]
    pub(super) fn is_closed(&self) -> bool {
        self.is_closed
    }

    pub(super) fn get(&self, hash: u128) -> &TaskQueue {
        &self.keys[&hash]
    }

    #[inline(always)]
    pub(super) fn of(&mut self, hash: u128) -> &mut TaskQueue {
        self.keys.get_mut(&hash).expect("a key has its queue until its last batch has ended")
    }

    /// Begins a batch of a free key at once.
    pub(super) fn begin(&mut self, hash: u128, state: BatchState) {
        let queue = TaskQueue { state, ..TaskQueue::default() };
        assert!(self.keys.insert(hash, queue).is_none(), "a key has one batch at a time");
    }

    #[inline(always)]
    pub(super) fn push(&mut self, task: Task) {
        let hash = task.key_hash();
        self.bytes += task.command().map_or(0, Parked::bytes);
        self.purges += usize::from(matches!(task.kind, TaskKind::Purge | TaskKind::Fold(_)));
        let queue = match self.keys.entry(hash) {
            Entry::Occupied(entry) => entry.into_mut(),
            Entry::Vacant(entry) => {
                entry.insert(TaskQueue { waiting: vec![task].into(), ..TaskQueue::default() });
                return self.due.push_back(hash);
            }
        };
        if matches!(queue.state, BatchState::AwaitingMemory) && task.overtakes_memory_waiters() {
            queue.enter(BatchState::Due);
            self.due.push_back(hash);
        }
        queue.waiting.push_back(task);
    }

    /// Schedules another batch for the tasks of one that had no effect.
    pub(super) fn retry(&mut self, hash: u128, tasks: VecDeque<Task>) {
        self.put_back(hash, tasks);
        self.of(hash).enter(BatchState::Due);
        self.due.push_back(hash);
    }

    /// Takes back the tasks of a suspended batch. Their deadline begins anew.
    pub(super) fn restart(&mut self, round: Round) {
        self.of(round.hash).tries = 0;
        match round.settlement.into_doubt() {
            Some(doubt) => self.of(round.hash).keep_in_doubt(round.tasks, doubt),
            None => self.put_back(round.hash, round.tasks),
        }
    }

    /// Removes a task from the accounting. Returns its command, if a client waits for it.
    pub(super) fn end_task<'t>(&mut self, task: &'t Task) -> Option<&'t Parked> {
        self.bytes -= task.command().map_or(0, Parked::bytes);
        self.purges -= usize::from(matches!(task.kind, TaskKind::Purge | TaskKind::Fold(_)));
        task.command()
    }

    /// Puts tasks back at the front of their key's queue.
    pub(super) fn put_back(&mut self, hash: u128, tasks: VecDeque<Task>) {
        let waiting = &mut self.of(hash).waiting;
        tasks.into_iter().rev().for_each(|task| waiting.push_front(task));
    }

    /// Ends a batch whose tasks were answered, and schedules the next one if a task waits.
    pub(super) fn end_batch(&mut self, hash: u128) {
        let Entry::Occupied(mut entry) = self.keys.entry(hash) else { unreachable!("a batch has a queue") };
        let queue = entry.get_mut();
        assert!(queue.in_doubt.is_none(), "tasks in doubt are answered or retried");
        queue.enter(BatchState::Due);
        if queue.waiting.is_empty() {
            entry.remove();
            return;
        }
        queue.tries = 0;
        queue.majority = Majority::ByView;
        self.due.push_back(hash);
    }
}
