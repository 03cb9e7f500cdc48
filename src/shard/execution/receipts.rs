//! The Paxos write of a collection, and its settlement after a doubt (rule G3).
//!
//! ```text
//! write with a receipt ─▶ in doubt ─▶ a new round reads ─┬─ the receipt is there: write again, send the saved replies
//!                                                        ├─ it is not: run the commands again
//!                                                        └─ the history is incomplete: INDOUBT
//! ```
//!
//! So a replica that dies loses no popped element and pops none twice. An emptied collection stays for a while, without
//! elements, to keep its receipts.
//!
//! Invariant: commands whose write is in doubt stay together, and end with the replies of the one write that took
//! effect, or with INDOUBT.

use std::collections::VecDeque;

use annulus_cluster::base::mutation::{Mutation, mutated};
use annulus_engine::{Disk, Engine};
use annulus_object::value::or_map::{Addition, OrMap};
use annulus_object::value::{self, Collection, Outcome, Receipt, Receipts};
use annulus_object::{Clock, Fullness};

use super::Execution;
use super::object::ReadObject;
use super::request::ReplyBytes;
use super::task::Task;
use crate::commands::draft::{Change, NewValue};
use crate::shard::core::Core;

/// How long an emptied collection, and the receipts of an idle one, are kept.
const KEPT_MS: u64 = 60_000;
/// After this time a missing receipt proves nothing: the key may have been purged.
const CONCLUSIVE_US: u64 = 8_000_000;

/// The expiry of a collection that is emptied now.
pub(super) fn kept_until_ms(now_ms: u64) -> u64 {
    now_ms + KEPT_MS
}

/// A write that ended in doubt, with the replies of its tasks.
#[derive(Debug)]
struct Attempt {
    receipt: Receipt,
    replies: Vec<ReplyBytes>,
}

/// The writes of some tasks that ended in doubt.
#[derive(Debug)]
pub(super) struct Doubt {
    attempts: Vec<Attempt>,
    /// When the first of them was sent.
    sent_us: u64,
    /// The tag of their additions. A new attempt keeps it, because a deferred removal may have seen an earlier one.
    pub(super) tag: u128,
    /// The least fullness at which they ran. A read may have shown their writes, so a new attempt admits them again.
    pub(super) fullness: Option<Fullness>,
}

impl Doubt {
    pub(super) fn new(sent_us: u64, fullness: Option<Fullness>) -> Self {
        Self { attempts: Vec::new(), sent_us, tag: 0, fullness }
    }

    pub(super) fn add(&mut self, receipt: Receipt, tasks: &VecDeque<Task>) {
        self.attempts.push(Attempt { receipt, replies: tasks.iter().map(|task| task.reply.clone()).collect() });
    }

    /// Decides by the key's receipts. If a write was applied, the tasks get its replies.
    pub(super) fn settle(&self, receipts: &Receipts, tasks: &mut VecDeque<Task>, now_us: u64) -> Outcome {
        let with = |outcome| self.attempts.iter().find(|attempt| receipts.outcome(&attempt.receipt) == outcome);
        let applied = with(Outcome::Applied).filter(|_| !mutated(Mutation::RetryIgnoresReceipt));
        if let Some(applied) = applied.or(self.attempts.last().filter(|_| mutated(Mutation::DoubtCountsAsApplied))) {
            assert_eq!(applied.replies.len(), tasks.len(), "tasks in doubt stay together");
            tasks.iter_mut().zip(&applied.replies).for_each(|(task, reply)| task.reply.clone_from(reply));
            return Outcome::Applied;
        }
        let is_late = now_us - self.sent_us > CONCLUSIVE_US;
        if is_late || with(Outcome::Unknown).is_some() { Outcome::Unknown } else { Outcome::NotApplied }
    }
}

/// The clock up to which a key's history may have left no trace in an object.
pub(super) fn history_clock<D: Disk>(
    engine: &Engine<D>,
    core: &Core,
    partition: u16,
    object: &ReadObject<'_>,
) -> Clock {
    object.highest().max(core.cluster.view.dead).max(engine.floor(partition)).max(engine.eviction_horizon(partition))
}

impl<D: Disk> Execution<D> {
    pub(super) fn receipts_of(&self, core: &Core, partition: u16, object: &ReadObject<'_>) -> Receipts {
        Receipts::of_stored(
            object.shown().and_then(|shown| shown.value),
            history_clock(self.engine(), core, partition, object),
        )
    }

    /// Completes a change that writes a collection: with versions if there are `additions` and their tag, and with a receipt.
    pub(super) fn seal(
        &self,
        core: &mut Core,
        partition: u16,
        object: &ReadObject<'_>,
        change: &mut Change,
        additions: Option<(Vec<Addition>, u128)>,
    ) -> Option<Receipt> {
        let Change::Set { value: NewValue::Collection(stored), expires_at_ms } = change else { return None };
        // A root is neither empty nor has it versions.
        let packed = value::collection_of(stored);
        if packed.is_some_and(|new| new.is_empty()) {
            *expires_at_ms = kept_until_ms(core.now.unix_ms);
        } else if let Some((new, (mut additions, tag))) =
            packed.filter(|new| new.of_type().is_mergeable()).zip(additions)
        {
            let old = object.collection().filter(|old| old.of_type() == new.of_type());
            let mut map = OrMap::of(old.unwrap_or(Collection::empty(new.of_type())));
            // Here an increment is exact, and replaces the versions of its field.
            additions.iter_mut().for_each(|addition| addition.is_increment = false);
            map.apply(&[map.changes_to(new, &additions, tag)]);
            let only_removes = value::only_removes(stored);
            *stored = map.encode();
            value::set_only_removes(stored, only_removes);
        }
        let mut receipts = self.receipts_of(core, partition, object);
        if object.highest().unix_ms() + KEPT_MS < core.now.unix_ms {
            receipts.keep_newest(0);
        }
        let base = history_clock(self.engine(), core, partition, object);
        let receipt = Receipt { node: core.cluster.view.own.raw(), token: core.next_random(), base };
        receipts.add(receipt);
        receipts.append_to(stored);
        Some(receipt)
    }
}
