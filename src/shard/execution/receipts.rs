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
use annulus_object::value::{self, Outcome, Receipt, Receipts};
use annulus_object::{Clock, Fullness};

use super::Execution;
use super::merging::WriteId;
use super::object::ReadObject;
use super::request::ReplyBytes;
use super::task::Task;
use crate::commands::draft::{Change, NewValue};
use crate::node::shared::event_queue::Events;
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
    replies: Vec<(ReplyBytes, Events)>,
}

/// The writes of some tasks that ended in doubt.
#[derive(Debug)]
pub(super) struct Doubt {
    attempts: Vec<Attempt>,
    /// When the first of them was sent.
    sent_us: u64,
    pub(super) write_id: Option<WriteId>,
    /// The least fullness at which they ran. A read may have shown their writes, so a new attempt admits them again.
    pub(super) fullness: Option<Fullness>,
}

impl Doubt {
    pub(super) fn new(sent_us: u64, fullness: Option<Fullness>) -> Self {
        Self { attempts: Vec::new(), sent_us, write_id: None, fullness }
    }

    pub(super) fn add(&mut self, receipt: Receipt, tasks: &VecDeque<Task>) {
        self.attempts.push(Attempt {
            receipt,
            replies: tasks.iter().map(|task| (task.reply.clone(), task.events.clone())).collect(),
        });
    }

    /// Decides by the key's receipts. If a write was applied, the tasks get its replies.
    pub(super) fn settle(&self, receipts: &Receipts, tasks: &mut VecDeque<Task>, now_us: u64) -> Outcome {
        let with = |outcome| self.attempts.iter().find(|attempt| receipts.outcome(&attempt.receipt) == outcome);
        let applied = with(Outcome::Applied).filter(|_| !mutated(Mutation::RetryIgnoresReceipt));
        if let Some(applied) = applied.or(self.attempts.last().filter(|_| mutated(Mutation::DoubtCountsAsApplied))) {
            assert_eq!(applied.replies.len(), tasks.len(), "tasks in doubt stay together");
            for (task, (reply, events)) in tasks.iter_mut().zip(&applied.replies) {
                task.reply.clone_from(reply);
                task.events.clone_from(events);
            }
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
            object.shown_or_retained().and_then(|shown| shown.value),
            history_clock(self.engine(), core, partition, object),
        )
    }

    /// Completes a change that writes a collection with a receipt.
    pub(super) fn seal(
        &self,
        core: &mut Core,
        partition: u16,
        object: &ReadObject<'_>,
        change: &mut Change,
    ) -> Option<Receipt> {
        let Change::Set { value: NewValue::Collection(stored), expires_at_ms } = change else { return None };
        if value::is_hidden(stored) {
            *expires_at_ms = kept_until_ms(core.now.unix_ms);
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
