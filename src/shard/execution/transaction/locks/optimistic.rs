//! Optimistic locks (rule TX29). The acceptors can keep only so many leases, so most locks of a large batch give up
//! theirs after the read. Such a lock still holds back this node's commands. If its key needs a write it prepares again, and
//! vetoes if the value has changed.
//!
//! Invariant: a key is written under a ballot whose prepare has shown the value that the batch has read.

use annulus_cluster::base::feature::Feature;
use annulus_cluster::data_plane::effect::{Failure, Reach};
use annulus_cluster::placement::route::Routes;
use annulus_engine::Disk;

use super::intents::{PrepareRequest, deletes_nothing};
use super::{Grant, HeldLock, LockKind, Locks, Vote};
use crate::bugs;
use crate::commands::data::has_same_bytes;
use crate::commands::draft::Change;
use crate::commands::read_object::ReadObject;
use crate::commands::transaction::KeyResult;
use crate::shard::core::Core;
use crate::shard::execution::Execution;
use crate::shard::execution::paxos::{Round, is_self_contained};
use crate::shard::execution::task_queues::BatchState;
use crate::shard::execution::transaction::message::Message;
use crate::shard::execution::transaction::{BatchRef, Transactions};

/// An optimistic lock whose second prepare is under way.
pub(super) struct Relock {
    batch: BatchRef,
    /// The result of the first prepare.
    object: Vec<u8>,
    read_ms: u64,
    /// `None` once the key has vetoed.
    request: Option<Box<PrepareRequest>>,
    /// It vetoes at this time. A batch that votes cannot yield its locks, so it may be part of a deadlock.
    deadline_us: u64,
}

impl Relock {
    /// Whether the batch would have done the same with the object of the second prepare.
    fn is_valid_on(&self, object: &ReadObject<'_>, result: &KeyResult, now_ms: u64) -> bool {
        if object.encoded() == self.object || bugs::OPTIMISTIC_LOCK_NOT_CHECKED.is_on() {
            return true;
        }
        // The id of a new tree depends on the object.
        if !is_self_contained(object) || result.tree.is_some() {
            return false;
        }
        let read = ReadObject::new(&self.object, self.read_ms);
        let current = ReadObject::new(object.encoded(), self.read_ms);
        match (read.visible(), current.visible()) {
            (Some(read), Some(current)) => {
                has_same_bytes(&read, &current) && read.expires_at_ms == current.expires_at_ms
            }
            // Rule TX4 judges the expiry, as if the value were not purged yet.
            (Some(read), None) => !read.is_live(now_ms) && matches!(result.change, Change::None | Change::Delete),
            (None, current) => current.is_none(),
        }
    }
}

/// Whether a lock may be optimistic. A tree, a cart or a key with siblings has more state than its value, so it keeps its lease.
/// The transactions of older versions rely on the promises of readers (rule TX30).
pub(super) fn is_possible(core: &Core, grant: &Grant, object: &ReadObject<'_>) -> bool {
    grant.key.source.tree.is_none()
        && !grant.key.tracks_additions
        && is_self_contained(object)
        && core.cluster.view.routes.supports(Feature::ConditionalAccepts)
}

impl HeldLock {
    /// Whether the key of an optimistic lock may need an intent or a rewrite.
    pub(super) fn may_write(&self, result: &KeyResult) -> bool {
        let object = ReadObject::new(&self.object, self.read_ms);
        let is_unchanged = match result.change {
            Change::None => true,
            Change::Delete => deletes_nothing(&object, self.round.target().policy),
            _ => false,
        };
        !is_unchanged || !self.is_chosen(&object)
    }
}

impl Locks {
    pub(super) fn take_relock(&mut self, hash: u128, batch: BatchRef) -> Option<Relock> {
        if self.relocks.get(&hash)?.batch == batch { self.relocks.remove(&hash) } else { None }
    }
}

fn veto(batch: BatchRef, hash: u128, failure: Failure) -> Message {
    Message::Voted { number: batch.number, hash, vote: Vote::veto(failure) }
}

impl Transactions {
    pub(super) fn veto_relock(&mut self, hash: u128, Relock { batch, request, .. }: Relock, failure: Failure) {
        if request.is_some() {
            self.mailbox.send(batch.core, veto(batch, hash, failure));
        }
    }

    pub(in crate::shard::execution::transaction) fn abandon_late_relocks(&mut self, core: &Core) {
        for (hash, relock) in &mut self.locks.relocks {
            if core.now_us() >= relock.deadline_us && relock.request.take().is_some() {
                self.mailbox.send(relock.batch.core, veto(relock.batch, *hash, Failure::Busy));
            }
        }
    }
}

impl<D: Disk> Execution<D> {
    /// Begins the second prepare of an optimistic lock. It stays first in its key's queue.
    pub(super) fn relock(&mut self, core: &Core, held: HeldLock, request: Box<PrepareRequest>) {
        let HeldLock { batch, round, object, read_ms, .. } = held;
        let hash = round.hash;
        let deadline_us = core.now_us() + core.timeout_us() / 2;
        let relock = Relock { batch, object, read_ms, request: Some(request), deadline_us };
        assert!(self.transactions.locks.relocks.insert(hash, relock).is_none(), "one batch holds a key");
        self.tasks.restart(round);
        self.tasks.retry(hash, Default::default());
    }

    /// Writes under the ballot of that prepare.
    pub(super) fn on_relocked(
        &mut self,
        core: &mut Core,
        round: Round,
        mut relock: Relock,
        prepared: (ReadObject<'_>, Reach),
    ) {
        let (object, reach) = prepared;
        let hash = round.hash;
        let is_valid = relock
            .request
            .as_ref()
            .is_some_and(|request| relock.is_valid_on(&object, &request.result, core.now.unix_ms));
        let held = HeldLock {
            object: object.encoded().to_vec(),
            reach,
            kind: LockKind::Optimistic,
            floor: self.engine().floor(round.target().key.partition),
            is_relocked: true,
            ..HeldLock::of_round(relock.batch, round, relock.read_ms)
        };
        if is_valid && let Some(request) = relock.request.take() {
            self.tasks.of(hash).enter(BatchState::Locked);
            self.prepare_key(core, Box::new(held), *request);
        } else {
            self.end_lock(core, &held);
            self.transactions.veto_relock(hash, relock, Failure::Busy);
        }
    }
}
