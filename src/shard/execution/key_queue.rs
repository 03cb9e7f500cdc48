//! The order of one connection's commands on one key.
//!
//! A command starts only when the connection's earlier commands on its key have ended, so no route, retry or fault
//! below the executor can reorder them. Three cases need not wait, because they keep the order by themselves:
//!
//! * A read starts beside other reads.
//! * A command joins the batches of the commands before it, which run their commands in order.
//! * Of consecutive blind writes only the last is sent. The others get its reply.
//!
//! Other connections have their own queues, so a command that waits for a slow replica delays only its own client.
//!
//! Invariant: a queue exists exactly while one of its commands runs or waits.

use std::collections::VecDeque;
use std::collections::hash_map::Entry;

use annulus_cluster::base::mutation::{Mutation, mutated};
use annulus_object::KeyMap;

use super::request::{Parked, QueueId, ReplyTo};

/// How a command may overlap with others of its queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Mode {
    /// Concurrently with other reads.
    Read,
    /// Exclusively.
    Write,
    /// In the key's batches.
    Round,
}

/// The queue position of a command that wants to start.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Position {
    /// It has just arrived, behind those that wait.
    Last,
    /// It was taken from the front of its queue.
    First,
}

/// A command that waits for earlier ones.
#[derive(Debug)]
pub(super) struct Waiting {
    pub(super) command: Parked,
    pub(super) since_us: u64,
}

#[derive(Debug, Default)]
struct Backlog {
    waiting: VecDeque<Waiting>,
    /// Reply destinations of blind writes that were superseded before they were sent. They get the next write's reply.
    superseded: Vec<ReplyTo>,
}

#[derive(Debug)]
struct KeyQueue {
    running: u32,
    /// The mode of the running commands.
    mode: Mode,
    /// Most queues hold one command that runs, and never need this.
    backlog: Option<Box<Backlog>>,
}

impl KeyQueue {
    fn has_waiting(&self) -> bool {
        self.backlog.as_ref().is_some_and(|backlog| !backlog.waiting.is_empty())
    }

    /// The mode in which a command may start now.
    fn admit(&self, wanted: Mode, position: Position) -> Option<Mode> {
        match (self.mode, wanted) {
            _ if position == Position::Last && self.has_waiting() => None,
            _ if self.running == 0 => Some(wanted),
            (Mode::Read, Mode::Read) => Some(Mode::Read),
            (Mode::Round, Mode::Read | Mode::Round) => Some(Mode::Round),
            (Mode::Write, Mode::Read | Mode::Round) if mutated(Mutation::ReadOvertakesWrite) => Some(wanted),
            (Mode::Read | Mode::Write, Mode::Write) if mutated(Mutation::WriteOvertakes) => Some(wanted),
            _ => None,
        }
    }
}

/// The queues of one core.
#[derive(Debug, Default)]
pub(in crate::shard) struct KeyQueues {
    queues: KeyMap<KeyQueue>,
    /// Queues whose first command may start.
    ready: VecDeque<QueueId>,
    /// The commands that wait, and their bytes.
    waiting_count: usize,
    waiting_bytes: usize,
}

impl KeyQueues {
    /// True when no command runs or waits.
    #[inline]
    pub(in crate::shard) fn is_empty(&self) -> bool {
        self.queues.is_empty()
    }

    /// Commands that wait.
    #[inline]
    pub(in crate::shard) fn waiting_count(&self) -> usize {
        self.waiting_count
    }

    pub(super) fn len(&self) -> usize {
        self.queues.len()
    }

    /// Lets no further command start beside those that run.
    pub(super) fn make_exclusive(&mut self, id: QueueId) {
        if let Some(queue) = self.queues.get_mut(&id.0) {
            queue.mode = Mode::Write;
        }
    }

    pub(super) fn waiting_bytes(&self) -> usize {
        self.waiting_bytes
    }

    /// Whether an exclusive command could start now.
    #[inline]
    pub(super) fn is_free(&self, id: QueueId, position: Position) -> bool {
        self.is_empty() || self.queues.get(&id.0).is_none_or(|queue| queue.admit(Mode::Write, position).is_some())
    }

    /// Counts a command as running, in the mode returned; `None` if it must wait.
    #[inline]
    pub(super) fn start(&mut self, id: QueueId, wanted: Mode, position: Position) -> Option<Mode> {
        let queue = self.queues.entry(id.0).or_insert(KeyQueue { running: 0, mode: wanted, backlog: None });
        queue.mode = queue.admit(wanted, position)?;
        queue.running += 1;
        Some(queue.mode)
    }

    /// Ends a running command. Returns the superseded writes, which get the same reply.
    #[inline]
    pub(super) fn end(&mut self, id: QueueId) -> Vec<ReplyTo> {
        let Entry::Occupied(mut entry) = self.queues.entry(id.0) else { unreachable!("a running command has a queue") };
        let queue = entry.get_mut();
        queue.running -= 1;
        let superseded = queue.backlog.as_mut().map(|backlog| std::mem::take(&mut backlog.superseded));
        match (queue.running, queue.has_waiting()) {
            (0, false) => drop(entry.remove()),
            (0, true) => self.ready.push_back(id),
            _ => {}
        }
        superseded.unwrap_or_default()
    }

    /// Queues a command, at the back or the front.
    pub(super) fn wait(&mut self, id: QueueId, waiting: Waiting, position: Position) {
        self.waiting_count += 1;
        self.waiting_bytes += waiting.command.bytes();
        let queue = self.queues.entry(id.0).or_insert(KeyQueue { running: 0, mode: Mode::Write, backlog: None });
        let backlog = queue.backlog.get_or_insert_default();
        match position {
            Position::Last => backlog.waiting.push_back(waiting),
            Position::First => backlog.waiting.push_front(waiting),
        }
    }

    /// The commands that wait in a queue, in order.
    pub(super) fn waiting(&self, id: QueueId) -> impl Iterator<Item = &Waiting> {
        self.queues.get(&id.0).into_iter().flat_map(|queue| &queue.backlog).flat_map(|backlog| &backlog.waiting)
    }

    /// Takes the first command that waits. Call it until it returns `None`, or put the command back.
    pub(super) fn take_first(&mut self, id: QueueId) -> Option<Waiting> {
        let Entry::Occupied(mut entry) = self.queues.entry(id.0) else { return None };
        let first = entry.get_mut().backlog.as_mut().and_then(|backlog| backlog.waiting.pop_front());
        match &first {
            Some(first) => {
                self.waiting_count -= 1;
                self.waiting_bytes -= first.command.bytes();
            }
            None if entry.get().running == 0 => {
                let backlog = entry.remove().backlog.unwrap_or_default();
                assert!(backlog.superseded.is_empty(), "a superseded write is answered with the one that replaced it");
            }
            None => {}
        }
        first
    }

    /// Drops the first command that waits: a blind write, which the second one replaces.
    pub(super) fn supersede_first(&mut self, id: QueueId) {
        let first = self.take_first(id).expect("two commands wait");
        let queue = self.queues.get_mut(&id.0).expect("the second command waits");
        assert_eq!(queue.running, 0, "the next command to end is the one that replaces it");
        queue.backlog.as_mut().expect("the second command waits").superseded.push(first.command.to);
    }

    /// Whether a command waits in a queue.
    pub(super) fn has_waiting(&self, id: QueueId) -> bool {
        self.queues.get(&id.0).is_some_and(KeyQueue::has_waiting)
    }

    /// Whether no command of a queue runs.
    pub(super) fn is_idle(&self, id: QueueId) -> bool {
        self.queues.get(&id.0).is_none_or(|queue| queue.running == 0)
    }

    /// How many queues are ready.
    #[inline]
    pub(super) fn ready_count(&self) -> usize {
        self.ready.len()
    }

    pub(super) fn next_ready(&mut self) -> Option<QueueId> {
        self.ready.pop_front()
    }

    /// Marks a queue as ready again, after its first command found no capacity.
    pub(super) fn retry_later(&mut self, id: QueueId) {
        self.ready.push_back(id);
    }
}

/// Why a command cannot start now. It has had no effect.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Blocked {
    /// An earlier command of its connection on its key has not ended.
    Behind,
    /// The engine's buffers are full, or too many requests are in flight.
    NoRoom,
}
