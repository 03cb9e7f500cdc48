//! The commit of a batch on a standalone node (rules TX11 and TX12): two-phase commit between its cores, with one log write.
//! The engine's README has the rules for the disk.
//!
//! ```text
//! Prepare ─▶ the only participant writes an atomic frame, and unlocks ─▶ Voted ─▶ durable ────────────────────▶ Finished
//!        └─▶ each encodes its records ─▶ Voted ─▶ redo record ─▶ durable ─▶ Finish: each applies and unlocks ─▶ Finished
//! ```
//!
//! Invariant: each participant sends one `Voted` and then one `Finished`. The replies wait for all of them, so a client's
//! next command sees the batch on every core.

mod gate;
mod participant;

use std::collections::BTreeMap;

use annulus_engine::{self as engine, Disk, Engine, Redo, RedoError, WriteBatch};

use super::Transactions;
use super::message::{BatchRef, Message};
use crate::commands::data;
use crate::commands::transaction::{Ending, KeyResult, KeyUse, Refusal, RefusalKind};
use crate::shard::core::Core;
use crate::shard::execution::owned_key::OwnedKey;
use crate::shard::execution::{Answers, Execution, FAILED_WRITE};
use participant::Participant;

#[rustfmt::skip]
pub(super) enum LocalMessage {
    /// A batch `is_one_phase` if it has one participant, or writes nothing.
    Prepare { batch: BatchRef, keys: Vec<(OwnedKey, KeyResult)>, is_one_phase: bool },
    Voted { number: u64, from: u16, vote: Result<Vote, Failure> },
    /// A commit has no redo record if nothing goes to a disk.
    Finish { batch: BatchRef, decision: Result<Option<Redo>, Failure> },
    Finished { number: u64, has_failed: bool },
}

pub(super) enum Vote {
    /// The participant has unlocked its keys, and needs no decision.
    Done,
    Prepared(WriteBatch),
}

#[derive(Clone)]
pub(super) enum Failure {
    /// The batch runs again: a participant lacks room, or a failed log write may have taken back a value that it has read.
    Transient,
    Refused(engine::Refusal),
    InDoubt,
}

/// The coordinator's state of a commit.
#[derive(Default)]
struct Coordination {
    missing_votes: usize,
    unfinished: usize,
    /// The cores that await the decision, and their records.
    prepared: Vec<u16>,
    records: WriteBatch,
    failure: Option<Failure>,
}

/// The standalone commits in which a core takes part.
#[derive(Default)]
pub(super) struct LocalCommits {
    /// By the numbers of their batches.
    coordinated: BTreeMap<u64, Coordination>,
    participant: Participant,
    /// The log may have moved on.
    pub(super) is_due: bool,
    /// The node's gate counts this core.
    is_busy: bool,
}

impl LocalCommits {
    pub(super) fn is_idle(&self) -> bool {
        self.participant.is_idle() && !self.is_busy
    }

    fn coordination(&mut self, number: u64) -> &mut Coordination {
        self.coordinated.get_mut(&number).expect("a commit awaits its participants")
    }
}

impl<D: Disk> Execution<D> {
    pub(super) fn on_local_message(&mut self, core: &mut Core, answers: &mut impl Answers, message: LocalMessage) {
        match message {
            LocalMessage::Prepare { batch, keys, is_one_phase } => self.begin_part(core, batch, keys, is_one_phase),
            LocalMessage::Voted { number, from, vote } => self.on_local_vote(core, number, from, vote),
            LocalMessage::Finish { batch, decision } => self.finish_part(core, answers, batch, decision),
            LocalMessage::Finished { number, has_failed } => {
                self.transactions.on_part_finished(core, number, has_failed)
            }
        }
    }

    /// Continues the commits that wait for this core's log.
    pub(super) fn continue_local_commits(&mut self, core: &Core) {
        if std::mem::take(&mut self.transactions.local.is_due) {
            self.transactions.poll_redo_records(core, self.store.engine_mut());
            self.continue_parts(core);
            self.transactions.hasten_redo_cleanup(core, self.store.engine_mut());
        }
    }

    fn on_local_vote(&mut self, core: &Core, number: u64, from: u16, vote: Result<Vote, Failure>) {
        let coordination = self.transactions.local.coordination(number);
        match vote {
            Ok(Vote::Done) => {}
            Ok(Vote::Prepared(records)) => {
                coordination.prepared.push(from);
                coordination.records.append(&records);
            }
            Err(failure) => coordination.failure = Some(failure),
        }
        coordination.missing_votes -= 1;
        if coordination.missing_votes > 0 {
            return;
        }
        match (coordination.failure.clone(), std::mem::take(&mut coordination.records)) {
            (Some(failure), _) => self.transactions.decide_locally(core, number, &Err(failure)),
            (None, records) if records.is_empty() => self.transactions.decide_locally(core, number, &Ok(None)),
            (None, records) => {
                self.engine_mut().log_redo(number, records, core.now.unix_ms);
                self.local.has_unlogged = true;
                self.transactions.poll_redo_records(core, self.store.engine_mut());
            }
        }
    }
}

impl Transactions {
    /// `keys` are those that the batch has read or written. All are locked.
    pub(super) fn commit_locally(&mut self, core: &Core, batch: BatchRef, keys: Vec<(OwnedKey, KeyResult)>) {
        let is_read_only = keys.iter().all(|(_, result)| result.usage != KeyUse::Written);
        let mut by_core: BTreeMap<u16, Vec<_>> = BTreeMap::new();
        let share = keys.len().div_ceil(core.map.cores().into());
        for key in keys {
            let owner = core.map.core_of(key.0.partition);
            by_core.entry(owner).or_insert_with(|| Vec::with_capacity(share)).push(key);
        }
        let cores = by_core.len();
        let coordination = Coordination { missing_votes: cores, unfinished: cores, ..Coordination::default() };
        self.local.coordinated.insert(batch.number, coordination);
        for (to, keys) in by_core {
            self.send_local(to, LocalMessage::Prepare { batch, keys, is_one_phase: is_read_only || cores == 1 });
        }
    }

    fn send_local(&mut self, to: u16, message: LocalMessage) {
        self.mailbox.send(to, Message::Local(Box::new(message)));
    }

    fn decide_locally(&mut self, core: &Core, number: u64, decision: &Result<Option<Redo>, Failure>) {
        let coordination = self.local.coordination(number);
        coordination.failure = decision.as_ref().err().cloned();
        let batch = BatchRef { core: core.number, number };
        for to in std::mem::take(&mut coordination.prepared) {
            self.send_local(to, LocalMessage::Finish { batch, decision: decision.clone() });
        }
        if decision.is_ok() {
            self.on_batch_released(number);
        }
    }

    fn on_part_finished(&mut self, core: &mut Core, number: u64, has_failed: bool) {
        let coordination = self.local.coordination(number);
        if has_failed {
            coordination.failure = Some(Failure::InDoubt);
        }
        coordination.unfinished -= 1;
        if coordination.unfinished > 0 {
            return;
        }
        let batch = self.batches.take(number);
        match self.local.coordinated.remove(&number).and_then(|ended| ended.failure) {
            None => self.end_batch(core, *batch, None),
            Some(Failure::Transient) => self.retry_batch(core, batch, None),
            Some(Failure::InDoubt) => self.end_batch(core, *batch, Some(&Ending::InDoubt(FAILED_WRITE.to_vec()))),
            Some(Failure::Refused(why)) => {
                let mut reply = Vec::new();
                data::refused(&mut reply, &why);
                assert!(!reply.is_empty(), "a commit waits out a stall");
                self.split_batch(core, batch, &Refusal { kind: RefusalKind::Other, reply });
            }
        }
    }

    fn poll_redo_records<D: Disk>(&mut self, core: &Core, engine: &mut Engine<D>) {
        while let Some((number, result)) = engine.poll_redo(core.now.unix_ms) {
            let decision = result.map(Some).map_err(|error| match error {
                RedoError::Refused(refusal) => Failure::Refused(refusal),
                _ => Failure::InDoubt,
            });
            self.decide_locally(core, number, &decision);
        }
    }
}
