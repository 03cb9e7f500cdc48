//! Two kinds of change are harmful if they end in doubt. A round writes the unchanged key first, and then runs its commands again.
//!
//! * A longer expiry may be on one replica alone. The others would purge the value, answer a DEL without a tombstone, and
//!   get the value back when that replica returns. So the value is first made a retained version, which stays until the GC
//!   horizon has passed its expiry (rule E7). Later writes inherit that, so only the first extension pays for it.
//! * A change may replace both an intent and a value of DYN.PUT. The intent's cleanup would supersede it, and its context
//!   would still remove that value. So the intent is replaced first (rule S22).
//!
//! Invariant: a preparatory write changes nothing that a client can read, and no reply depends on its outcome.

use annulus_cluster::base::feature::Feature;
use annulus_cluster::data_plane::effect::{Failure, Reach};
use annulus_cluster::placement::route::Routes;
use annulus_engine::Disk;
use annulus_object::value::field_expiry;
use annulus_object::{Actor, Clock, Dot, SiblingRef, retention};

use super::Round;
use crate::bugs;
use crate::commands::data::{Version, version_of};
use crate::commands::draft::Change;
use crate::commands::read_object::ReadObject;
use crate::shard::core::Core;
use crate::shard::execution::task::{CommitMode, Task, TaskKind};
use crate::shard::execution::task_queues::TaskQueues;
use crate::shard::execution::write_set::WriteSet;
use crate::shard::execution::{Answers, Execution};

/// A command is refused if so many preparatory writes have failed, or were replaced by other clients.
const PREPARATIONS_MAX: u8 = 8;

/// The preparatory writes for which a task has waited.
#[derive(Debug)]
pub(in crate::shard::execution) struct Preparation {
    count: u8,
    /// The highest clock of the key before the last one.
    above: Clock,
    /// The dot of the last one, once it is committed.
    dot: Option<Dot>,
    /// The version that the task has found before the first one, and the value of that version.
    version: Version,
    value: Option<ValueId>,
}

/// A value and its expiry. Copies that change neither have the same id.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct ValueId {
    origin: Dot,
    expires_at_ms: u64,
    /// In a hash with field expiries, a new expiry of the key may leave that of the version as it is.
    key_expiry_ms: u64,
}

impl ValueId {
    fn of(sibling: SiblingRef<'_>) -> Self {
        let expires_at_ms = sibling.expires_at_ms;
        let key_expiry_ms = field_expiry::key_expiry_ms(sibling.value.unwrap_or_default(), expires_at_ms);
        Self { origin: sibling.value_dot_of_copy(), expires_at_ms, key_expiry_ms }
    }
}

impl Preparation {
    /// The version that WATCH compares, if the key has only been copied since: by the preparatory write, or by a round that
    /// changed nothing.
    pub(super) fn watched_version(&self, object: &ReadObject<'_>) -> Option<Version> {
        let is_unchanged = object.siblings().count() == 1 && ValueId::of(object.visible()?) == self.value?;
        is_unchanged.then(|| self.version.clone())
    }

    /// Whether a version without a purge time is as good as a retained one. One that is newer than a preparatory write is,
    /// because no GC horizon passes it before the extension has spread. So a stream of SETs does not starve the task.
    fn is_followed_by(&self, version: &SiblingRef<'_>) -> bool {
        let is_set = version.dot.actor != Actor::CLAIMS && !version.dot.actor.is_versioned();
        let is_set_or_own = is_set || self.dot == Some(version.dot);
        version.ends_at_ms == 0 && version.dot.clock > self.above && is_set_or_own
    }
}

/// Whether a round's change has to wait for a preparatory write.
#[inline]
pub(super) fn needs_preparation(core: &Core, round: &Round, object: &ReadObject<'_>, change: &Change) -> bool {
    if *change == Change::None || round.mode != CommitMode::Paxos || round.is_in_doubt() || object.is_folded() {
        return false;
    }
    extends_purgeable_value(core, &round.tasks[0], object, change)
        || round.intent.is_some() && object.has_plain_versioned_value() && !bugs::CLEANUP_SUPERSEDES_MERGE.is_on()
}

/// Whether the change of a batch with this first task extends the expiry of a value that is not retained.
#[inline(always)]
pub(super) fn extends_purgeable_value(core: &Core, first: &Task, object: &ReadObject<'_>, change: &Change) -> bool {
    let (Change::Expiry(new_ms) | Change::Set { expires_at_ms: new_ms, .. }) = *change else { return false };
    let Some(old) = object.visible() else { return false };
    if old.expires_at_ms == 0 || (1..=old.expires_at_ms).contains(&new_ms) {
        return false;
    }
    let stays = retention::outlives_expiry(old.ends_at_ms)
        || first.preparation.as_ref().is_some_and(|preparation| preparation.is_followed_by(&old));
    // Under last-writer-wins every write stays until tombstone GC, and every delete writes a tombstone. Beside unmerged
    // values of DYN.PUT no expiry is extended, and a copy could drop one.
    !stays
        && !object.awaits_merge()
        && !first.target().policy.is_lww()
        && !core.cluster.is_standalone()
        && core.cluster.view.routes.supports(Feature::RetainedValues)
        && !bugs::EXTENDED_VALUE_PURGED.is_on()
}

impl<D: Disk> Execution<D> {
    /// Returns a round's tasks to their queue, and uses its ballot for the preparatory write.
    #[cold]
    pub(super) fn write_preparation(
        &mut self,
        core: &mut Core,
        answers: &mut impl Answers,
        mut round: Round,
        object: &ReadObject<'_>,
        reach: Reach,
    ) {
        let preparation = round.tasks[0].preparation.get_or_insert_with(|| {
            let version = version_of(object.siblings(), object.now_ms);
            let value = object.visible().map(ValueId::of);
            Box::new(Preparation { count: 0, above: Clock::ZERO, dot: None, version, value })
        });
        preparation.count += 1;
        preparation.above = object.highest();
        if preparation.count > PREPARATIONS_MAX {
            self.release(core, &round);
            self.tasks.put_back(round.hash, round.tasks.split_off(1));
            self.fail_task(core, answers, &round.tasks[0], Failure::Busy);
            return self.tasks.end_batch(round.hash);
        }
        let task = Task::internal(round.target(), TaskKind::Rewrite);
        let rewrite = Round {
            prepare: round.prepare,
            intent: round.intent,
            ..Round::new(round.hash, [task].into(), CommitMode::Paxos)
        };
        self.tasks.put_back(round.hash, round.tasks);
        let unchanged = WriteSet { change: Change::None, value_dot: None, tree_map: None };
        self.commit(core, answers, rewrite, object, reach, unchanged);
    }
}

impl TaskQueues {
    /// Tells the task behind a preparatory write of its commit.
    #[cold]
    pub(super) fn on_preparation_written(&mut self, hash: u128, dot: Dot) {
        if let Some(preparation) = self.of(hash).waiting.front_mut().and_then(|task| task.preparation.as_mut()) {
            preparation.dot = Some(dot);
        }
    }
}
