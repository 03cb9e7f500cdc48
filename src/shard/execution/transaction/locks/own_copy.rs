//! Locks that read only this node's copy of their key (rule TX32). Such a lock sends no message, and holds back only this
//! node's commands. If the batch writes the key, the intent is a conditional accept. Otherwise `validation` finds out
//! whether the copy was current.
//!
//! Invariant: a batch uses such a key only in the ways that its grant allows.

use std::borrow::Cow;
use std::collections::VecDeque;

use annulus_cluster::data_plane::effect::Reach;
use annulus_engine::Disk;
use annulus_object::SiblingRef;
use annulus_object::value::field_expiry::ExpirySummary;

use super::intents::deletes_nothing;
use super::lender::Lender;
use super::{Grant, HeldLock, LockKind};
use crate::bugs;
use crate::commands::draft::Change;
use crate::commands::read_object::{ReadObject, without_flushed};
use crate::commands::transaction::{KeyResult, KeyUse};
use crate::shard::core::Core;
use crate::shard::execution::Execution;
use crate::shard::execution::paxos::{Round, allows_own_copy, needs_no_merge};
use crate::shard::execution::removals::recent_expiry_ms;
use crate::shard::execution::task::{CommitMode, Task};
use crate::shard::execution::transaction::BatchRef;

/// An intent with two images of this size, each with the key's name, fits a conditional accept.
const IMAGE_BYTES_MAX: usize = 22 << 10;

/// What a batch may do with a locked key. For any other use it begins again, with a lease on that key.
#[derive(Debug, Clone, Copy)]
pub(super) struct AllowedUses {
    /// It may read the key without writing it.
    read: bool,
    write: bool,
    /// The key is absent, so a delete only reads it.
    is_absent: bool,
}

impl AllowedUses {
    pub(super) const ALL: Self = Self { read: true, write: true, is_absent: false };

    pub(super) fn include(self, result: &KeyResult) -> bool {
        let after_bytes = match &result.change {
            _ if result.usage == KeyUse::Unused => return true,
            Change::None => return self.read,
            Change::Delete if self.is_absent => return self.read,
            _ if let Some(open) = &result.tree => open.tree.log_bytes(),
            Change::Set { value, .. } => value.bytes(&[]).len(),
            Change::Expiry(_) | Change::Delete | Change::SetAndDelete => 0,
        };
        self.write && result.name.len() + after_bytes <= IMAGE_BYTES_MAX
    }
}

/// Whether a version shows less than it once did, because time has passed. Another node may have extended the expiry just
/// before, and only a promise or a write stops that accept (rule TX33).
fn has_expired(version: &SiblingRef<'_>, now_ms: u64) -> bool {
    let has_expired = match version.value {
        Some(stored) => {
            !version.is_live(now_ms) || ExpirySummary::of(stored).is_some_and(|fields| fields.earliest_ms() <= now_ms)
        }
        // The store turns an expired value into a tombstone.
        None => version.ends_at_ms != 0,
    };
    has_expired && !bugs::EXPIRED_COPY_READ.is_on()
}

impl<D: Disk> Lender<'_, D> {
    /// Makes the lock of a task from this node's copy of its key. Returns the task if the lock needs a prepare phase.
    pub(super) fn lock_own_copy(
        &mut self,
        batch: BatchRef,
        tasks: VecDeque<Task>,
    ) -> Result<(Box<HeldLock>, Grant), VecDeque<Task>> {
        let target = tasks[0].target();
        let hash = target.key.hash;
        let dead = self.cluster.view.dead;
        // Only a prepare tells whether the quorum has room.
        if !allows_own_copy(&self.cluster, target.policy) || self.fullness.is_some() {
            return Err(tasks);
        }
        let Some((stored, known)) = self.execution.read_for_lock(&self.cluster, self.now, target) else {
            return Err(tasks);
        };
        let (mut bytes, intent) = match self.execution.transactions.resolve_decided(&stored) {
            Some((image, outcome)) => (image, Some(outcome)),
            None => (stored, None),
        };
        if let Cow::Owned(unflushed) = without_flushed(&bytes, dead) {
            bytes = unflushed;
        }
        let object = ReadObject::new(&bytes, self.now.unix_ms);
        let own_write = self.execution.own_writes.last(target.options.client, hash);
        let has_own_write = own_write.is_none_or(|own| own.dot.clock <= dead || object.covers(own.dot));
        if !has_own_write || !needs_no_merge(&object) || target.key.bytes.len() + bytes.len() > IMAGE_BYTES_MAX {
            return Err(tasks);
        }
        // Only a majority's object proves an expiry.
        if self.announces_expiries && recent_expiry_ms(&object).is_some() {
            return Err(tasks);
        }
        let is_chosen = known.is_chosen() || bugs::UNCHOSEN_COPY_READ.is_on();
        let needs_no_write = is_chosen && !object.siblings().any(|only| has_expired(&only, self.now.unix_ms));
        // A prepare phase would also end in a rewrite of a version whose commit is forgotten (rule S18).
        let read = needs_no_write || known.is_forgotten() && known.is_free();
        let uses = AllowedUses { read, write: known.is_free(), is_absent: deletes_nothing(&object, target.policy) };
        if !uses.read && !uses.write {
            return Err(tasks);
        }
        let Some(mut grant) = self.try_copy_key(&tasks[0], Some(object)) else { return Err(tasks) };
        grant.kind = LockKind::OwnCopy;
        grant.uses = uses;
        let mut round = Round::new(hash, tasks, CommitMode::Paxos);
        round.intent = intent;
        let mut held = HeldLock::new(batch, round, &grant);
        held.object = bytes;
        held.floor = self.execution.engine().floor(held.round.target().key.partition);
        held.reach = if needs_no_write { Reach::Owners } else { Reach::Nodes };
        Ok((held, grant))
    }
}

impl<D: Disk> Execution<D> {
    /// Grants such a lock when its task has come to the front of the key's queue. Returns the task otherwise.
    pub(in crate::shard::execution) fn lock_own_copy_in_turn(
        &mut self,
        core: &Core,
        batch: BatchRef,
        tasks: VecDeque<Task>,
    ) -> Result<(), VecDeque<Task>> {
        if self.transactions.locks.requested(tasks[0].key_hash(), batch) != LockKind::OwnCopy {
            return Err(tasks);
        }
        let (held, grant) = self.lender(core).lock_own_copy(batch, tasks)?;
        self.hand_out(held, grant);
        Ok(())
    }
}
