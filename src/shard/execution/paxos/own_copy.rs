//! A round without a prepare phase: its commands run on this node's own copy of the key, and its write is a conditional
//! accept. The other replicas take that only if they have the same version.
//!
//! The copy may be stale, so only a committed write proves the replies right. A batch that changes nothing, or needs more
//! than one plain write, runs again in a classic round. So does one whose write all other replicas have refused. An intent
//! whose outcome this core knows is a base like any other.
//!
//! Invariant: a run on the own copy has no effect but through its write.

use std::collections::VecDeque;

use annulus_cluster::data_plane::effect::Reach;
use annulus_engine::Disk;
use annulus_object::keyspace::{Conflicts, Policy};
use annulus_object::value;

use super::Round;
use super::preparation::needs_preparation;
use crate::bugs;
use crate::commands::draft::Change;
use crate::commands::read_object::{ReadObject, without_flushed};
use crate::shard::core::{Core, Surroundings};
use crate::shard::execution::batch::Missing;
use crate::shard::execution::deferred::has_versions;
use crate::shard::execution::own_writes::OwnWrites;
use crate::shard::execution::protocol_requests::quorum;
use crate::shard::execution::removals::{announces_met_expiries, recent_expiry_ms};
use crate::shard::execution::task::{CommitMode, Task, TaskKind};
use crate::shard::execution::write_set::WriteSet;
use crate::shard::execution::{Answers, Execution};

/// The write of a larger command would not fit a conditional accept, so the command would run twice.
const COMMAND_BYTES_MAX: usize = 15 << 10;

/// Whether a batch has only ordinary commands.
#[inline]
pub(super) fn is_ordinary(core: &Core, tasks: &VecDeque<Task>) -> bool {
    let is_plain = |task: &Task| {
        let is_short = task.command().is_some_and(|command| command.bytes() < COMMAND_BYTES_MAX);
        matches!(task.kind, TaskKind::Run(_)) && is_short && !task.is_solo && !task.is_long
    };
    let Some(first) = tasks[0].command() else { return false };
    tasks.iter().all(is_plain) && allows_own_copy(&core.cluster, &first.policy)
}

/// A cart needs its connection's writes. A key that is served when cut off has to learn of that before it is written.
#[inline]
pub(in crate::shard::execution) fn allows_own_copy(cluster: &Surroundings, policy: &Policy) -> bool {
    policy.conflicts != Conflicts::Merge && !cluster.serves_cut_off(policy)
}

/// Whether an object is empty, or has one version that needs no other key and no other round.
#[inline(always)]
pub(in crate::shard::execution) fn is_self_contained(object: &ReadObject<'_>) -> bool {
    is_one_version(object, |typed| !value::is_paged(typed))
}

/// The same, but the version may be the root of a tree.
#[inline]
pub(in crate::shard::execution) fn needs_no_merge(object: &ReadObject<'_>) -> bool {
    is_one_version(object, |typed| !value::is_paged(typed) || !value::is_cumulative(typed))
}

#[inline(always)]
fn is_one_version(object: &ReadObject<'_>, is_allowed: impl Fn(&[u8]) -> bool) -> bool {
    if object.encoded().is_empty() {
        return true;
    }
    let only = if object.shows_only_sibling() { object.shown() } else { object.only_sibling() };
    let Some(only) = only else { return false };
    let Some(typed) = only.value.filter(|stored| value::is_typed(stored)) else { return true };
    is_allowed(typed) && !value::is_intent(typed) && !value::is_deferred(typed) && !has_versions(object)
}

/// Whether a change of such an object needs a write.
#[inline]
pub(super) fn writes(object: &ReadObject<'_>, change: &Change) -> bool {
    match change {
        Change::None => false,
        Change::Delete => object.has_value_to_delete(),
        Change::Set { .. } | Change::Expiry(_) | Change::SetAndDelete => true,
    }
}

/// Whether a client's commands may run on this object from the own copy.
#[inline(always)]
pub(super) fn may_run_on(
    core: &Core,
    own_writes: &OwnWrites,
    client: u64,
    hash: u128,
    object: &ReadObject<'_>,
) -> bool {
    own_writes.last_unflushed(core, client, hash).is_none_or(|own| object.covers(own.dot))
        && is_self_contained(object)
        && !has_expiry_to_announce(core, object)
}

/// Only a majority's object proves an expiry (rule K2).
#[inline(always)]
pub(in crate::shard::execution) fn has_expiry_to_announce(core: &Core, object: &ReadObject<'_>) -> bool {
    announces_met_expiries(core) && recent_expiry_ms(object).is_some()
}

impl<D: Disk> Execution<D> {
    /// Runs a batch on this node's copy, and sends its write. Returns the batch if it needs a prepare phase.
    pub(super) fn try_on_own_copy(
        &mut self,
        core: &mut Core,
        answers: &mut impl Answers,
        hash: u128,
        tasks: VecDeque<Task>,
    ) -> Result<(), VecDeque<Task>> {
        let target = tasks[0].target();
        if let TaskKind::Lock(batch) = tasks[0].kind {
            return self.lock_own_copy_in_turn(core, batch, tasks);
        }
        if !is_ordinary(core, &tasks) {
            return Err(tasks);
        }
        let Some(bytes) = self.read_if_free(core, &target.key, quorum(core, target.options, target.policy)) else {
            return Err(tasks);
        };
        let resolved = self.transactions.resolve_decided(&bytes);
        let unflushed = without_flushed(resolved.as_ref().map_or(&bytes, |(image, _)| image), core.cluster.view.dead);
        let object = ReadObject::new(&unflushed, core.now.unix_ms);
        let result = if may_run_on(core, &self.own_writes, target.options.client, hash, &object) {
            let intent = resolved.as_ref().map(|(_, outcome)| *outcome);
            self.run_on_own_copy(core, answers, Round { intent, ..Round::new(hash, tasks, CommitMode::Paxos) }, object)
        } else {
            Err(tasks)
        };
        self.replication.reuse_buffer(bytes);
        result
    }

    fn run_on_own_copy(
        &mut self,
        core: &mut Core,
        answers: &mut impl Answers,
        mut round: Round,
        object: ReadObject<'_>,
    ) -> Result<(), VecDeque<Task>> {
        let lookups = (core.hits, core.misses);
        core.start_timing();
        round.is_conditional = true;
        match self.run_batch(core, &mut round, object) {
            Ok(mut write_set) if is_one_write(core, &round, &object, &write_set) => {
                self.encode(core, &mut round, &object, &mut write_set, None);
                self.commit(core, answers, round, &object, Reach::Nodes, write_set);
                Ok(())
            }
            Ok(_) if bugs::STALE_COPY_ANSWERS.is_on() => {
                self.on_committed(core, answers, round, None);
                Ok(())
            }
            Err(Missing::Transaction) => {
                self.suspend(core, answers, round, Missing::Transaction);
                Ok(())
            }
            Ok(_) | Err(_) => {
                (core.hits, core.misses) = lookups;
                Err(round.tasks)
            }
        }
    }
}

/// Whether a batch's result is a change that one write commits. A round always replaces an intent (rule TX7).
fn is_one_write(core: &Core, round: &Round, object: &ReadObject<'_>, write_set: &WriteSet) -> bool {
    (writes(object, &write_set.change) || round.intent.is_some())
        && round.checkpoint.is_none()
        && round.long_reply.is_none()
        && !needs_preparation(core, round, object, &write_set.change)
}
