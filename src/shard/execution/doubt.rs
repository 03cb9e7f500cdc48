//! Settles the write of a collection that has ended in doubt, by the key's `receipts`.
//!
//! Invariant: commands whose write is in doubt stay together, and end with the replies of the one write that took
//! effect, or with INDOUBT.

use std::collections::VecDeque;

use annulus_cluster::base::mutation::{Mutation, mutated};
use annulus_object::Fullness;
use annulus_object::value::{Outcome, Receipt, Receipts};

use super::proposer_ids::WriteId;
use super::request::ReplyBytes;
use super::task::Task;
use crate::node::shared::event_queue::Events;

/// After this time a missing receipt proves nothing: the key may have been purged.
const CONCLUSIVE_US: u64 = 8_000_000;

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
        let mut applied = with(Outcome::Applied);
        if mutated(Mutation::RetryIgnoresReceipt) {
            applied = None;
        }
        if applied.is_none() && mutated(Mutation::DoubtCountsAsApplied) {
            applied = self.attempts.last();
        }
        if let Some(applied) = applied {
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
