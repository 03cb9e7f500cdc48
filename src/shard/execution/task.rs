//! A task: a client's command or some work of the node, which waits for a batch of its key.

use std::collections::VecDeque;

use annulus_object::Clock;
use annulus_object::keyspace::Policy;
use annulus_object::value::tree::TreeId;

use super::conflict::Conflict;
use super::forwarded_set::ForwardedSet;
use super::long_command::LongCommand;
use super::owned_key::OwnedKey;
use super::paxos::Preparation;
use super::request::{Parked, ReplyBytes, ReplyTo, Request, Target};
use super::stops::Stops;
use super::transaction::{BatchRef, CleanupWaiter};
use crate::commands::consistency::ClientOptions;
use crate::commands::table::Access;
use crate::commands::unit;
use crate::limits;
use crate::node::shared::event_queue::Events;
use crate::shard::jobs::Sender;

/// What a task does. Only the first three have a client.
#[derive(Debug, Clone, Copy)]
pub(super) enum TaskKind {
    /// Run a client's command.
    Run(Access),
    /// Replace the siblings of a blind write, which has its reply already.
    Resolve(Conflict),
    /// Settle the doubt of a forwarded SET, which has its reply already.
    Settle(ForwardedSet),
    /// Delete hidden values: those that a FLUSHALL has removed, or a SET has replaced.
    Purge,
    /// Fold the deferred writes, or age the metadata of a merging collection by this GC horizon.
    Fold(Clock),
    /// Write the key's root with a shorter redo log, or start the checkpoint for that.
    Checkpoint,
    /// Remove some expired fields of a large hash.
    ExpireFields,
    /// Commit the key's state, if that lacks this tree. The task confirms that it has done so.
    Fence(TreeId),
    /// Lend the key to a batch of transactions.
    Lock(BatchRef),
    /// Commit the key's state without an intent or a deferred write.
    Cleanup(CleanupWaiter),
    /// Commit the key's state without an intent, and as a retained version if it expires: see `paxos::preparation`.
    Rewrite,
}

#[derive(Debug)]
pub(super) enum Origin {
    Client(Parked),
    /// With the job that waits for the end of the task, if there is one.
    Node(OwnedKey, ClientOptions, Policy, Option<Sender<()>>),
}

/// What the committed steps of a command have left for the next one: see [`crate::commands::steps`].
#[derive(Debug)]
pub(super) struct Progress {
    pub(super) bytes: Vec<u8>,
    /// The number of the core's failed log writes at that time.
    pub(super) failed_commits: u64,
}

#[derive(Debug)]
pub(super) struct Task {
    pub(super) origin: Origin,
    pub(super) kind: TaskKind,
    /// The weakest mode that serves it in a cluster. With `Paxos` it is refused if no majority is reachable.
    pub(super) least_mode: CommitMode,
    /// A standalone node runs it on the engine, which knows neither contexts nor deferred writes.
    pub(super) is_local: bool,
    /// It shares no batch, as when it needs the stored key's version or context.
    pub(super) is_solo: bool,
    /// Its command works on the elements of a collection.
    pub(super) is_on_collection: bool,
    /// Its command runs on a separate thread, and `finished` then has the result.
    pub(super) is_long: bool,
    pub(super) finished: Option<Box<LongCommand>>,
    pub(super) reply: ReplyBytes,
    pub(super) progress: Option<Box<Progress>>,
    /// The keyspace events of the run that has made the reply.
    pub(super) events: Events,
    pub(super) stops: Stops,
    pub(super) preparation: Option<Box<Preparation>>,
    /// How often its read has lacked a cached write of its cart.
    pub(super) repairs: u8,
    /// The number of its first read, if the reply to that has found no memory.
    pub(super) read_number: Option<u64>,
}

impl Task {
    #[inline(always)]
    pub(super) fn new(origin: Origin, kind: TaskKind) -> Self {
        let needs_own_round = matches!(
            kind,
            TaskKind::Settle(_)
                | TaskKind::Fold(_)
                | TaskKind::Checkpoint
                | TaskKind::ExpireFields
                | TaskKind::Fence(..)
                | TaskKind::Lock(_)
                | TaskKind::Cleanup(_)
                | TaskKind::Rewrite
        );
        Self {
            origin,
            kind,
            least_mode: if needs_own_round { CommitMode::Paxos } else { CommitMode::Quorum },
            is_local: matches!(kind, TaskKind::Checkpoint | TaskKind::ExpireFields | TaskKind::Lock(_)),
            is_solo: needs_own_round,
            is_on_collection: false,
            is_long: false,
            finished: None,
            reply: ReplyBytes::new(),
            progress: None,
            events: Events::default(),
            stops: Stops::default(),
            preparation: None,
            repairs: 0,
            read_number: None,
        }
    }

    #[inline(always)]
    pub(super) fn of(request: &Request<'_>, least_mode: CommitMode, to: ReplyTo) -> Self {
        let is_local = !request.carries_context();
        let mut task = Self::new(Origin::Client(Parked::new(request, to)), TaskKind::Run(request.access()));
        task.least_mode = least_mode;
        task.is_local = is_local;
        task.is_solo = !is_local || request.needs_version();
        task
    }

    /// A task without a client.
    pub(super) fn internal(target: Target<'_>, kind: TaskKind) -> Self {
        Self::new(Origin::Node(OwnedKey::of(&target.key), target.options, *target.policy, None), kind)
    }

    /// Tells the job that waits for this task that it has achieved its purpose.
    pub(super) fn confirm(&mut self) {
        if let Origin::Node(.., job) = &mut self.origin
            && let Some(job) = job.take()
        {
            job.send(());
        }
    }

    #[inline]
    pub(super) fn command(&self) -> Option<&Parked> {
        if let Origin::Client(command) = &self.origin { Some(command) } else { None }
    }

    #[inline(always)]
    pub(super) fn target(&self) -> Target<'_> {
        match &self.origin {
            Origin::Client(command) => command.target(),
            Origin::Node(key, options, policy, _) => Target { key: key.borrow(), options: *options, policy },
        }
    }

    #[inline]
    pub(super) fn key_hash(&self) -> u128 {
        match &self.origin {
            Origin::Client(command) => command.key_hash().expect("the command has a key"),
            Origin::Node(key, ..) => key.hash,
        }
    }

    /// Whether it reports or checks its key's version.
    #[inline]
    pub(super) fn needs_version(&self) -> bool {
        self.is_solo && self.command().is_some_and(|command| command.with(|request| request.needs_version()))
    }

    #[inline]
    pub(super) fn tells_version(&self) -> bool {
        self.needs_version() && self.command().is_some_and(|command| unit::tells_version(&command.arguments()))
    }

    /// Whether it may run before commands that wait for memory. It has no order with them, and takes none into its batch.
    pub(super) fn overtakes_memory_waiters(&self) -> bool {
        self.is_solo && self.command().is_none()
    }

    pub(super) fn progress(&self) -> &[u8] {
        self.progress.as_ref().map_or(&[], |progress| &progress.bytes)
    }

    /// Whether earlier steps of its command have changed the key. A failure then leaves it in doubt.
    pub(super) fn is_partly_done(&self) -> bool {
        self.progress.is_some() && self.command().is_some_and(|command| command.row.writes())
    }

    pub(super) fn needs_majority(&self) -> bool {
        self.least_mode == CommitMode::Paxos
    }
}

/// Takes the first tasks of a key, as many as can share a batch.
pub(super) fn take_batch(waiting: &mut VecDeque<Task>, mode: CommitMode) -> VecDeque<Task> {
    let first = &waiting[0];
    let can_share = |task: &&Task| match mode {
        _ if task.is_solo || first.is_solo => false,
        _ if task.is_long || first.is_long => false,
        CommitMode::Local => task.is_local,
        _ => task.least_mode <= mode && task.target().options.consistency == first.target().options.consistency,
    };
    let count = 1 + waiting.iter().take(limits::SHARED_CLAIM_COMMANDS_MAX).skip(1).take_while(can_share).count();
    if count == waiting.len() { std::mem::take(waiting) } else { waiting.drain(..count).collect() }
}

/// How a batch loads and commits its key. Each mode of a cluster also serves the tasks of those before it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum CommitMode {
    /// The engine of a standalone node.
    Local,
    /// R replicas. The batch only reads.
    QuorumRead,
    /// R and W replicas, while no majority is reachable.
    Quorum,
    /// The same in a keyspace that merges: a hash or a set gets a deferred write.
    Deferred,
    Paxos,
}
