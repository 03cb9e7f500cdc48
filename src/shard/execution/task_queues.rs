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
    pub(super) state: BatchState,
    pub(super) waiting: VecDeque<Task>,
    /// Its first batch has begun. Until then no task has run, or has waited for anything.
    pub(super) has_begun: bool,
    /// The number of rounds that the first task has attempted. It retries until `deadline_us`.
    pub(super) tries: u8,
    pub(super) deadline_us: u64,
    extensions: u8,
    /// Its tasks have waited for working memory. A task of the node may have run in between.
    pub(super) has_awaited_memory: bool,
    pub(super) majority: Majority,
    /// The last notice about the current round.
    pub(super) contention: Option<Contention>,
    /// Tasks whose write ended in doubt. The next round is theirs.
    pub(super) in_doubt: Option<Box<(VecDeque<Task>, Doubt)>>,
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

    /// Gives the first task its full time, however long this event-loop iteration has taken so far.
    #[inline]
    pub(super) fn reset_deadline(&mut self, core: &Core) {
        self.reset_deadline_at(core, core.precise_ns());
    }

    /// The same, if the steady clock has just shown `now_ns`.
    #[inline]
    pub(super) fn reset_deadline_at(&mut self, core: &Core, now_ns: u64) {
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
    pub(super) due: VecDeque<u128>,
    /// Bytes of the commands of all tasks.
    pub(super) bytes: usize,
    /// Purges that have not ended.
    pub(super) purges: usize,
    /// The shutdown has cut off the clients, so a cluster member begins no further round.
    pub(super) is_closed: bool,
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
        match round.doubt {
            Some(doubt) => self.of(round.hash).in_doubt = Some(Box::new((round.tasks, *doubt))),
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
