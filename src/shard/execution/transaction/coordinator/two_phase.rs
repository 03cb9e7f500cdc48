//! The coordinator's side of two-phase commit (rules TX2 to TX6).
//!
//! Invariant: a batch asks for its entry only after all its intents are chosen, and its keys were validated after that.

use std::collections::BTreeSet;

use annulus_cluster::base::mutation::{Mutation, mutated};
use annulus_cluster::data_plane::effect::Failure;
use annulus_cluster::transaction::decision::Decision;
use annulus_engine::Disk;
use annulus_replica_store::ReplicaStore;

use super::votes::{Veto, Votes};
use super::{Phase, STRICT_ATTEMPTS, TransactionBatch};
use crate::commands::transaction::{Ending, KeyResult, KeyUse, RefusalKind};
use crate::shard::core::Core;
use crate::shard::execution::owned_key::OwnedKey;
use crate::shard::execution::transaction::commit_records::RecordChange;
use crate::shard::execution::transaction::locks::Vote;
use crate::shard::execution::transaction::message::Message;
use crate::shard::execution::transaction::outcomes::outcome_of;
use crate::shard::execution::transaction::{Transactions, refusal, refusal_of};

/// The bytes of the names in one entry of a commit record.
const NAME_BYTES_MAX: usize = 24 << 20;

const TOO_LARGE: &str = "ERR a key's old and new value exceed one record together, or the names of the changed keys \
    exceed 24 MiB; nothing was changed: make the transaction smaller";
const UNMERGED: &str = "TOOMANYSIBLINGS a rollback could drop a key's concurrent values of DYN.PUT; nothing was changed: \
    read them with DYN.GET, and write the merged value with DYN.PUT and that CONTEXT";
const IN_DOUBT: &[u8] =
    b"-INDOUBT too few nodes have confirmed the commit in time; all of the transaction takes effect \
    or none: read before retrying\r\n";

/// The keys that a transaction of the batch has watched and found unchanged.
fn watched_names(batch: &TransactionBatch) -> BTreeSet<&[u8]> {
    let members = batch.members.iter().zip(&batch.attempt.endings);
    let done = members.filter(|(_, ending)| matches!(ending, Ending::Done { .. }));
    done.flat_map(|(member, _)| &member.transaction.watched).map(|(name, _)| &name[..]).collect()
}

fn votes_of(phase: &mut Phase) -> &mut Votes {
    let Phase::Voting(votes) = phase else { unreachable!("the batch is voting") };
    votes
}

impl Transactions {
    pub(in crate::shard::execution::transaction) fn on_voted(
        &mut self,
        core: &mut Core,
        number: u64,
        hash: u128,
        vote: Vote,
    ) {
        let batch = self.batches.all.get_mut(&number).expect("a batch awaits its votes");
        let tolerates_races = batch.tolerates_races(core);
        let votes = votes_of(&mut batch.phase);
        votes.count(core, hash, vote, tolerates_races);
        if !votes.is_only_waiting() {
            let batch = self.batches.take(number);
            self.continue_voting(core, batch);
        }
    }

    fn continue_voting(&mut self, core: &mut Core, mut batch: Box<TransactionBatch>) {
        let last_live_ms = if batch.tolerates_races(core) { u64::MAX } else { batch.attempt.granted.last_live_ms() };
        let votes = votes_of(&mut batch.phase);
        let keys = &batch.attempt.keys;
        while let Some((hash, message)) = votes.next_message(core, last_live_ms) {
            self.send_to_participant(core, &keys[&hash].borrow(), message);
        }
        match votes.id {
            _ if votes.is_waiting() => {}
            _ if votes.veto.is_some() => return self.decide(core, batch, Decision::Aborted),
            Some(id) if votes.needs_entry() => {
                let keys = votes.intents().iter().map(|hash| keys[hash].name.to_vec()).collect();
                let commit = RecordChange::Commit { number: batch.number, keys };
                self.records.request(core, id, commit);
                batch.trace(core, "commit");
            }
            _ => return self.decide(core, batch, Decision::Committed),
        }
        self.batches.keep(batch);
    }

    pub(in crate::shard::execution::transaction) fn on_decided(
        &mut self,
        core: &mut Core,
        number: u64,
        decision: Option<Decision>,
    ) {
        let mut batch = self.batches.take(number);
        votes_of(&mut batch.phase).veto = decision.is_none().then_some(Veto::Failed(Failure::NoReplicas));
        self.decide(core, batch, decision.unwrap_or(Decision::Aborted));
    }

    fn decide(&mut self, core: &mut Core, mut batch: Box<TransactionBatch>, decision: Decision) {
        let votes = votes_of(&mut batch.phase);
        if let Some(id) = votes.id {
            let decision = if votes.needs_entry() { decision } else { Decision::Aborted };
            self.mailbox.send_to_self(Message::Resolved { id, outcome: outcome_of(decision) });
            let is_large = self.thresholds.is_large_commit(votes.intents().len());
            for key in votes.intents().iter().map(|hash| batch.attempt.keys[hash].borrow()) {
                self.send_to_participant(core, &key, Message::Finish { id, hash: key.hash, decision, is_large });
            }
            if decision == Decision::Committed {
                let keys = votes.intents().len();
                let memory = batch.memory.close();
                self.cleanups.await_keys(batch.number, id, keys, is_large, RecordChange::Remove, memory);
            }
        }
        match (decision, votes.veto) {
            (Decision::Committed, _) => self.end_batch(core, *batch, None),
            (Decision::InDoubt, _) => self.end_batch(core, *batch, Some(&Ending::InDoubt(IN_DOUBT.to_vec()))),
            (Decision::Aborted, None | Some(Veto::Conflict)) => self.retry_batch(core, batch, None),
            (Decision::Aborted, Some(Veto::Failed(failure))) => match failure {
                Failure::TooLarge => self.split_batch(core, batch, &refusal(RefusalKind::Limit, TOO_LARGE)),
                Failure::TooManySiblings => self.split_batch(core, batch, &refusal(RefusalKind::Unmerged, UNMERGED)),
                Failure::OutOfMemory | Failure::DiskFull => self.split_batch(core, batch, &refusal_of(failure)),
                _ if batch.aborts >= STRICT_ATTEMPTS && batch.members.len() > 1 => {
                    self.split_batch(core, batch, &refusal_of(failure))
                }
                _ => self.retry_batch(core, batch, Some(refusal_of(failure))),
            },
        }
    }

    pub(super) fn begin_voting<D: Disk>(
        &mut self,
        core: &mut Core,
        store: &mut ReplicaStore<D>,
        mut batch: Box<TransactionBatch>,
        mut keys: Vec<(OwnedKey, KeyResult)>,
    ) {
        if keys.len() < batch.attempt.keys.len() {
            batch.attempt.keys = keys.iter().map(|(key, _)| (key.hash, key.clone())).collect();
        }
        if mutated(Mutation::ValidationBeforeLastLock) && batch.attempt.passes > 1 {
            let declared = &batch.members[0].transaction.keys;
            for (key, result) in keys.extract_if(.., |(_, it)| it.usage == KeyUse::Read && declared.contains(&it.name))
            {
                self.send_unlock(core, &key.borrow(), result.tree);
            }
        }
        let written = || keys.iter().filter(|(_, result)| result.usage == KeyUse::Written);
        let is_too_large = written().map(|(_, result)| result.name.len()).sum::<usize>() > NAME_BYTES_MAX;
        let skips_intent = mutated(Mutation::LoneWriteSkipsIntent);
        let holds_rewrites = batch.aborts > 0 && keys.len() > 1 && !skips_intent;
        let needs_id = holds_rewrites || written().count() > usize::from(skips_intent);
        let id = needs_id.then(|| self.records.new_batch_id(core, store, batch.attempt.granted.highest()));
        if self.thresholds.is_large_commit(written().count()) {
            self.records.leave_record();
        }
        if let Some(id) = id {
            self.inquiries.begin_own(id);
        }
        let watched = watched_names(&batch);
        let results = keys.into_iter().map(|(key, result)| (key.hash, result));
        let mut votes = Votes::new(core, id, results, &watched, batch.attempt.granted.has_unleased_lock());
        votes.holds_rewrites = holds_rewrites;
        votes.veto = is_too_large.then_some(Veto::Failed(Failure::TooLarge));
        batch.phase = Phase::Voting(Box::new(votes));
        batch.trace(core, "prepare");
        self.continue_voting(core, batch);
    }
}
