//! The commands that wait for a CASPaxos round, in one queue for each key. `paxos` runs the rounds.
//!
//! Invariant: a key has a proposer exactly while one of its rounds is due, is in flight, or waits for the key's tree.

use std::collections::VecDeque;

use annulus_engine::{AnchorId, Key};
use annulus_net::resp::Protocol;
use annulus_object::KeyMap;
use annulus_object::value::tree::TreeId;

use super::conflict::Conflict;
use super::receipts::Doubt;
use super::request::{Parked, ReplyBytes, ReplyTo, Request};
use crate::commands::consistency::Asker;
use crate::commands::paged::OpenTree;
use crate::commands::table::{self, Access};
use crate::limits;
use crate::shard::core::Core;

/// The job of a task.
#[derive(Debug, Clone, Copy)]
pub(super) enum Job {
    /// Run a client's command.
    Run(Access),
    /// Replace the siblings of a blind write, which has its reply already.
    Resolve(Conflict),
    /// Delete hidden values: those that a FLUSHALL has removed, or a SET has replaced. No client waits.
    Purge,
    /// Write the key's root with a shorter redo log, or start the checkpoint for that. No client waits.
    Checkpoint,
    /// Commit the key's state, if that lacks the tree of this anchor. No client waits.
    Fence(AnchorId, TreeId),
}

impl Job {
    pub(super) fn has_client(self) -> bool {
        matches!(self, Self::Run(_) | Self::Resolve(_))
    }
}

/// How often a task has stopped for its key's tree.
#[derive(Debug, Default, Clone, Copy)]
pub(super) struct Stops {
    pub(super) fetches: u16,
    /// The checkpoints that it has asked for.
    pub(super) checkpoints: u8,
    /// It has waited for a checkpoint, and now runs however long the redo log is.
    pub(super) has_waited: bool,
    /// The seed of its random elements, so that each run needs the same pages.
    pub(super) seed: u64,
}

/// A command in a round, or waiting for one.
#[derive(Debug)]
pub(super) struct Task {
    pub(super) command: Parked,
    pub(super) job: Job,
    /// It needs the stored key itself, for its version or its context.
    pub(super) is_solo: bool,
    /// It is refused if no majority is reachable.
    pub(super) needs_majority: bool,
    /// Its command works on the elements of a collection.
    pub(super) is_on_collection: bool,
    /// It only reads, and has joined the rounds to fetch pages. A quorum read serves it, which a full node takes too.
    pub(super) is_quorum_read: bool,
    pub(super) reply: ReplyBytes,
    pub(super) stops: Stops,
}

impl Task {
    /// A task that shares rounds, with or without a majority.
    pub(super) fn new(command: Parked, job: Job) -> Self {
        let (reply, stops) = (ReplyBytes::new(), Stops::default());
        Self {
            command,
            job,
            is_solo: false,
            needs_majority: false,
            is_on_collection: false,
            is_quorum_read: false,
            reply,
            stops,
        }
    }

    /// A task without a client.
    pub(super) fn internal(core: &Core, key: Key<'_>, job: Job) -> Self {
        let row = table::lookup(b"exists").expect("the table has EXISTS");
        let asker = Asker::internal();
        let mut command =
            Request::on_key(row, (Protocol::Resp2, asker), key, &[b"exists", key.bytes]).park(ReplyTo::Nobody);
        let is_on_tree = !matches!(job, Job::Purge);
        if is_on_tree {
            command.policy = *core.cluster.keyspaces.policy(key.bytes);
        }
        Self { is_solo: is_on_tree, needs_majority: is_on_tree, ..Self::new(command, job) }
    }
}

/// The tasks of one key that are in no round yet.
#[derive(Debug, Default)]
pub(super) struct Proposer {
    pub(super) waiting: VecDeque<Task>,
    /// The number of rounds that the first task has attempted. It retries until `deadline_us`.
    pub(super) tries: u8,
    pub(super) deadline_us: u64,
    /// A majority answered the first task's read through another node, although this node considers that majority down.
    pub(super) has_heard_majority: bool,
    /// Tasks whose write ended in doubt. The next round is theirs.
    pub(super) in_doubt: Option<Box<(VecDeque<Task>, Doubt)>>,
    /// The key's tree, with the pages that were fetched for the first task.
    pub(super) tree: Option<Box<OpenTree>>,
}

/// The keys of a core that have a round, in flight or due.
#[derive(Debug, Default)]
pub(super) struct Proposers {
    keys: KeyMap<Proposer>,
    /// Keys whose next round begins at the end of the event-loop iteration, so that its commands share it.
    due: VecDeque<u128>,
    /// Bytes of the commands of all tasks.
    bytes: usize,
    purges: usize,
}

impl Proposers {
    #[inline]
    pub(super) fn has(&self, hash: u128) -> bool {
        !self.keys.is_empty() && self.keys.contains_key(&hash)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.keys.is_empty()
    }

    #[inline]
    pub(super) fn due_count(&self) -> usize {
        self.due.len()
    }

    #[inline]
    pub(super) fn waiting_bytes(&self) -> usize {
        self.bytes
    }

    /// Purges that have not ended.
    pub(super) fn purge_count(&self) -> usize {
        self.purges
    }

    pub(super) fn push(&mut self, task: Task) {
        let hash = task.command.key_hash().expect("a task has a key");
        self.bytes += task.command.bytes();
        self.purges += usize::from(matches!(task.job, Job::Purge));
        let proposer = self.keys.entry(hash).or_insert_with(|| {
            self.due.push_back(hash);
            Proposer { waiting: VecDeque::with_capacity(1), ..Proposer::default() }
        });
        proposer.waiting.push_back(task);
    }

    /// Adds a task before all that wait for its key, which has a proposer.
    pub(super) fn push_front(&mut self, task: Task) {
        let hash = task.command.key_hash().expect("a task has a key");
        self.push(task);
        self.of(hash).waiting.rotate_right(1);
    }

    pub(super) fn of(&mut self, hash: u128) -> &mut Proposer {
        self.keys.get_mut(&hash).expect("a key has its proposer until its last round has ended")
    }

    /// The keys whose rounds may begin, in order.
    pub(super) fn due(&self) -> impl Iterator<Item = u128> {
        self.due.iter().copied()
    }

    /// The next key whose round may begin.
    pub(super) fn next_due(&mut self) -> Option<u128> {
        self.due.pop_front()
    }

    /// Schedules another round for the tasks of a round that had no effect.
    pub(super) fn retry(&mut self, hash: u128, tasks: VecDeque<Task>) {
        self.put_back(hash, tasks);
        self.due.push_back(hash);
    }

    /// Removes a task from the accounting. Returns whether a client waits for it.
    pub(super) fn end_task(&mut self, task: &Task) -> bool {
        self.bytes -= task.command.bytes();
        self.purges -= usize::from(matches!(task.job, Job::Purge));
        task.job.has_client()
    }

    /// Puts tasks back at the front of their key's queue.
    pub(super) fn put_back(&mut self, hash: u128, tasks: VecDeque<Task>) {
        let waiting = &mut self.of(hash).waiting;
        tasks.into_iter().rev().for_each(|task| waiting.push_front(task));
    }

    /// Schedules the key's next round after its first tasks were answered, or removes its proposer if no task waits.
    pub(super) fn go_on(&mut self, hash: u128) {
        let proposer = self.of(hash);
        (proposer.tries, proposer.has_heard_majority) = (0, false);
        match proposer.waiting.is_empty() {
            true => drop(self.keys.remove(&hash)),
            false => self.due.push_back(hash),
        }
    }
}

/// Takes the first tasks of a key, as many as can share a round.
pub(super) fn take_batch(waiting: &mut VecDeque<Task>, is_paxos: bool) -> VecDeque<Task> {
    let first = &waiting[0];
    let can_share = |task: &&Task| {
        !task.is_solo
            && !first.is_solo
            && task.command.asker.consistency == first.command.asker.consistency
            && (is_paxos || !task.needs_majority)
            && (task.is_quorum_read || !first.is_quorum_read)
    };
    let count = 1 + waiting.iter().take(limits::SHARED_CLAIM_COMMANDS_MAX).skip(1).take_while(can_share).count();
    if count == waiting.len() { std::mem::take(waiting) } else { waiting.drain(..count).collect() }
}
