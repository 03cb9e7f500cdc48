//! Settles a Paxos write that has ended in doubt, by the key's `receipts`, or else by the write's ballot.
//!
//! A delete has no receipt, but its tombstone has its ballot as a dot. So it has taken effect if the next round finds that
//! version (rule G4). The key's context proves nothing: replicas with equal versions may have different contexts, and a round
//! reads only one of them. Nor does the ballot of a conditional accept, which another node may have taken too.
//!
//! A SET that is written again, because another value has hidden it, has no receipt either. The birth of the key's value
//! settles it (rule G5).
//!
//! Invariant: commands whose write is in doubt stay together, and end with the replies of the one write that took
//! effect, or with INDOUBT.

use std::collections::VecDeque;

use annulus_cluster::base::mutation::{Mutation, mutated};
use annulus_cluster::data_plane::effect::Failure;
use annulus_object::value::{Outcome, Receipt, Receipts};
use annulus_object::{Actor, Clock, Dot, Fullness};

use super::conflict::RepeatedSet;
use super::proposer_ids::WriteId;
use super::request::ReplyBytes;
use super::task::Task;
use crate::bugs;
use crate::commands::read_object::ReadObject;
use crate::node::shared::event_queue::Events;
use crate::node::telemetry::metrics::Metric;
use crate::shard::core::Core;

/// After this time a missing receipt proves nothing: the key may have been purged.
pub(super) const CONCLUSIVE_US: u64 = 8_000_000;

/// The write of a round, as far as it matters after a doubt.
#[derive(Debug, Clone, Copy, Default)]
pub(super) enum Sent {
    /// No write, or one of the unchanged value.
    #[default]
    NoChange,
    /// A value with this receipt, at this time.
    WithReceipt(Receipt, u64),
    /// A write that has read the key up to this clock, and drops its receipts, at this time.
    WithoutReceipt(Clock, u64),
    /// A SET that is written again, at this time.
    RepeatedSet(RepeatedSet, u64),
    Deferred,
    /// A write whose outcome no later round can tell.
    Other,
}

impl Sent {
    /// What a later round looks for, and the time of the write.
    fn evidence(self) -> Option<(Evidence, u64)> {
        match self {
            Self::WithReceipt(receipt, sent_us) => Some((Evidence::Receipt(receipt), sent_us)),
            Self::WithoutReceipt(base, sent_us) => {
                let base = if bugs::CHANGED_KEY_DENIES_WRITE.is_on() { Clock::MAX } else { base };
                // No key has a receipt whose node is 0.
                Some((Evidence::Receipt(Receipt { node: 0, token: 0, base }), sent_us))
            }
            Self::RepeatedSet(set, sent_us) => Some((Evidence::Birth(set), sent_us)),
            Self::NoChange | Self::Deferred | Self::Other => None,
        }
    }
}

/// What tells a later round the outcome of a write.
#[derive(Debug, Clone, Copy)]
enum Evidence {
    Receipt(Receipt),
    Birth(RepeatedSet),
}

/// A write that ended in doubt, with the replies of its tasks.
#[derive(Debug)]
struct Attempt {
    evidence: Evidence,
    /// The ballot that a majority has promised to its round.
    ballot: Option<Clock>,
    replies: Vec<(ReplyBytes, Events)>,
}

impl Attempt {
    fn outcome(&self, receipts: &Receipts, object: &ReadObject<'_>) -> Outcome {
        let is_own = |dot: Dot| {
            dot.actor == Actor::CLAIMS && (Some(dot.clock) == self.ballot || bugs::ANY_BALLOT_CONFIRMS_WRITE.is_on())
        };
        let by_evidence = match &self.evidence {
            Evidence::Receipt(receipt) => receipts.outcome(receipt),
            Evidence::Birth(set) => set.outcome(object, self.ballot),
        };
        match by_evidence {
            Outcome::Unknown if object.siblings().any(|version| is_own(version.dot)) => Outcome::Applied,
            known => known,
        }
    }
}

/// The writes of some tasks that ended in doubt.
#[derive(Debug)]
pub(super) struct Doubt {
    attempts: Vec<Attempt>,
    /// When the first of them was sent.
    sent_us: u64,
    write_id: Option<WriteId>,
    /// The least fullness at which they ran. A read may have shown their writes, so a new attempt admits them again.
    fullness: Option<Fullness>,
}

impl Doubt {
    /// Decides by a majority's object and its receipts. If a write was applied, the tasks get its replies.
    fn settle(&self, receipts: &Receipts, object: &ReadObject<'_>, tasks: &mut VecDeque<Task>, now_us: u64) -> Outcome {
        let with = |outcome| self.attempts.iter().find(|attempt| attempt.outcome(receipts, object) == outcome);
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

/// What a round knows about the writes of its tasks, in case they end in doubt.
#[derive(Debug, Default)]
pub(super) struct Settlement {
    /// The earlier writes that have ended in doubt.
    doubt: Option<Box<Doubt>>,
    /// One of them has taken effect, so the tasks do not run again.
    has_applied: bool,
    sent: Sent,
    /// The ballot of that write, if it has had a prepare phase.
    ballot: Option<Clock>,
    /// The fullness at which the tasks have run, if they have.
    fullness: Option<Fullness>,
    /// The identity of their additions to a hash or a set with versions.
    write_id: Option<WriteId>,
}

impl Settlement {
    pub(super) fn of(doubt: Doubt) -> Self {
        Self { doubt: Some(Box::new(doubt)), ..Self::default() }
    }

    #[inline]
    pub(super) fn is_in_doubt(&self) -> bool {
        self.doubt.is_some()
    }

    #[inline]
    pub(super) fn has_applied(&self) -> bool {
        self.has_applied
    }

    #[inline]
    pub(super) fn sent(&self) -> Sent {
        self.sent
    }

    #[inline]
    pub(super) fn on_sent(&mut self, sent: Sent) {
        self.sent = sent;
    }

    #[inline]
    pub(super) fn set_ballot(&mut self, ballot: Option<Clock>) {
        self.ballot = ballot;
    }

    /// Returns whether a majority's object and its receipts tell the outcome of the earlier writes.
    pub(super) fn try_settle(
        &mut self,
        receipts: &Receipts,
        object: &ReadObject<'_>,
        tasks: &mut VecDeque<Task>,
        now_us: u64,
    ) -> bool {
        let outcome = self.doubt.as_ref().expect("a write is in doubt").settle(receipts, object, tasks, now_us);
        self.has_applied = outcome == Outcome::Applied;
        outcome != Outcome::Unknown
    }

    /// Returns the fullness at which the tasks run, given that of their quorum.
    #[inline]
    pub(super) fn run_at(&mut self, fullness: Option<Fullness>) -> Option<Fullness> {
        self.fullness = match &self.doubt {
            Some(doubt) if !mutated(Mutation::RefusedAfterDoubt) => fullness.min(doubt.fullness),
            _ => fullness,
        };
        self.fullness
    }

    /// The identity of the write: that of an earlier attempt, or else a new one.
    pub(super) fn identify(&mut self, new: impl FnOnce() -> WriteId) -> WriteId {
        *self.write_id.insert(self.doubt.as_ref().and_then(|doubt| doubt.write_id).unwrap_or_else(new))
    }

    pub(super) fn is_identified(&self) -> bool {
        self.write_id.is_some()
    }

    /// The earlier writes, for a round that has sent none itself.
    pub(super) fn into_doubt(self) -> Option<Doubt> {
        self.doubt.map(|doubt| *doubt)
    }

    /// The writes in doubt after the round has failed.
    pub(super) fn after_failure(self, core: &mut Core, failure: Failure, tasks: &VecDeque<Task>) -> Doubt {
        let sent_us = self.sent.evidence().map_or(core.now_us(), |(_, sent_us)| sent_us);
        let first = || Doubt { attempts: Vec::new(), sent_us, write_id: None, fullness: self.fullness };
        let mut doubt = self.doubt.map_or_else(first, |doubt| *doubt);
        doubt.write_id = doubt.write_id.or(self.write_id);
        if let (Some((evidence, _)), Failure::InDoubt) = (self.sent.evidence(), failure) {
            core.counts.add(Metric::WritesRechecked, 1);
            let replies = tasks.iter().map(|task| (task.reply.clone(), task.events.clone())).collect();
            doubt.attempts.push(Attempt { evidence, ballot: self.ballot, replies });
            doubt.fullness = doubt.fullness.min(self.fullness);
        }
        doubt
    }
}
