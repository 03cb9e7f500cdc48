//! The coordinator's side of two-phase commit (rules TX2 to TX6).
//!
//! Invariant: a batch asks for its entry only after all its intents are chosen and all its reads are validated.

use std::collections::BTreeSet;

use annulus_cluster::base::mutation::{Mutation, mutated};
use annulus_cluster::data_plane::effect::Failure;
use annulus_cluster::transaction::decision::Decision;
use annulus_engine::Disk;
use annulus_object::value::transaction::BatchId;
use annulus_replica_store::ReplicaStore;

use super::{Phase, STRICT_ATTEMPTS, TransactionBatch};
use crate::bugs;
use crate::commands::transaction::{Ending, KeyResult, KeyUse, RefusalKind};
use crate::node::telemetry::metrics::Metric;
use crate::shard::core::Core;
use crate::shard::execution::owned_key::OwnedKey;
use crate::shard::execution::transaction::cleanup::is_large;
use crate::shard::execution::transaction::commit_records::RecordChange;
use crate::shard::execution::transaction::locks::Vote;
use crate::shard::execution::transaction::message::Message;
use crate::shard::execution::transaction::outcomes::outcome_of;
use crate::shard::execution::transaction::{Transactions, refusal, refusal_of};

/// The most votes in flight.
const WINDOW: usize = 256;
/// The bytes of the names in one entry of a commit record.
const NAME_BYTES_MAX: usize = 24 << 20;

const TOO_LARGE: &str = "ERR a key's old and new value exceed one record together, or the names of the changed keys \
    exceed 24 MiB; nothing was changed: make the transaction smaller";
const UNMERGED: &str = "TOOMANYSIBLINGS a rollback could drop a key's concurrent values of DYN.PUT; nothing was changed: \
    read them with DYN.GET, and write the merged value with DYN.PUT and that CONTEXT";
const IN_DOUBT: &[u8] =
    b"-INDOUBT too few nodes have confirmed the commit in time; all of the transaction takes effect \
    or none: read before retrying\r\n";

/// Why a batch aborts.
#[derive(Clone, Copy)]
enum Veto {
    Conflict,
    Failed(Failure),
}

pub(super) struct Votes {
    id: Option<BatchId>,
    unsent: Vec<(OwnedKey, KeyResult)>,
    /// Groups that vote one after the other, the last group first: see [`take_watched`] and [`postpone_reads`].
    later: Vec<Vec<(OwnedKey, KeyResult)>>,
    /// The hashes of the watched keys. No attempt tolerates a plain write of these, because it must fail the WATCH.
    watched: BTreeSet<u128>,
    in_flight: usize,
    intents: Vec<OwnedKey>,
    veto: Option<Veto>,
}

impl Votes {
    fn next_to_send(&mut self) -> Option<(OwnedKey, KeyResult)> {
        while self.unsent.is_empty()
            && (self.in_flight == 0 || self.veto.is_some())
            && let Some(group) = self.later.pop()
        {
            self.unsent = group;
        }
        self.unsent.pop_if(|_| self.in_flight < WINDOW)
    }
}

/// Takes the keys that a transaction of the batch has watched and found unchanged. Returns the groups of [`Votes::later`].
///
/// * Written keys vote after the unwatched ones, because a rollback gives a key a new version. If another key always vetoes,
///   the fallback would answer null, and so would each retry of the client.
/// * Keys that are only read vote last, because they must stay unchanged until all intents are chosen.
fn take_watched(batch: &TransactionBatch, keys: &mut Vec<(OwnedKey, KeyResult)>) -> Vec<Vec<(OwnedKey, KeyResult)>> {
    let members = batch.members.iter().zip(&batch.attempt.endings);
    let done = members.filter(|(_, ending)| matches!(ending, Ending::Done { .. }));
    let names: BTreeSet<_> = done.flat_map(|(member, _)| &member.transaction.watched).map(|(name, _)| name).collect();
    if names.is_empty() {
        return Vec::new();
    }
    let watched = keys.extract_if(.., |(_, result)| names.contains(&result.name));
    if bugs::WATCHED_KEYS_VOTE_TOGETHER.is_on() {
        return vec![watched.collect()];
    }
    let (written, read) = watched.partition(|(_, result)| result.usage == KeyUse::Written);
    vec![read, written]
}

/// Lets all keys that are only read vote last. An optimistic lock begins with its vote, and a read must still be valid once
/// the last written key is locked (rule TX30).
fn postpone_reads(keys: &mut Vec<(OwnedKey, KeyResult)>, later: &mut Vec<Vec<(OwnedKey, KeyResult)>>) {
    if later.is_empty() {
        later.push(Vec::new());
    }
    later[0].extend(keys.extract_if(.., |(_, result)| result.usage == KeyUse::Read));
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
        let mut batch = self.batches.take(number);
        let tolerates_races = batch.tolerates_races(core);
        let votes = votes_of(&mut batch.phase);
        let is_strict = !tolerates_races || votes.watched.contains(&hash);
        votes.in_flight -= 1;
        if vote.has_intent {
            votes.intents.push(batch.attempt.keys[&hash].clone());
        }
        core.counts.add(Metric::TransactionRaces, (vote.has_unread && !is_strict).into());
        let is_conflict = vote.has_unread && is_strict && !mutated(Mutation::PlainWriteIgnored);
        let failure = if vote.has_intent && mutated(Mutation::CommitBeforeIntents) { None } else { vote.failure };
        votes.veto = votes.veto.or(failure.map(Veto::Failed)).or(is_conflict.then_some(Veto::Conflict));
        self.continue_voting(core, batch);
    }

    fn continue_voting(&mut self, core: &mut Core, mut batch: Box<TransactionBatch>) {
        let is_optimistic = !batch.attempt.optimistic.is_empty();
        // The last lock of such a batch is among its votes, so no key may have expired until then (rule TX4).
        let has_expired_key =
            is_optimistic && batch.attempt.granted.last_live_ms() < core.now.unix_ms && !batch.tolerates_races(core);
        let votes = votes_of(&mut batch.phase);
        votes.veto = votes.veto.or(has_expired_key.then_some(Veto::Conflict));
        while let Some((key, result)) = votes.next_to_send() {
            let key = key.borrow();
            if votes.veto.is_some() {
                self.send_unlock(core, &key, result.tree);
            } else {
                votes.in_flight += 1;
                self.send_to_participant(
                    core,
                    &key,
                    Message::Prepare { id: votes.id, hash: key.hash, result: Box::new(result), is_optimistic },
                );
            }
        }
        let id = if votes.intents.is_empty() { None } else { votes.id };
        match id {
            _ if votes.in_flight > 0 => {}
            _ if votes.veto.is_some() => return self.decide(core, batch, Decision::Aborted),
            None => return self.decide(core, batch, Decision::Committed),
            Some(id) => {
                let keys = votes.intents.iter().map(|key| key.borrow().bytes.to_vec()).collect();
                let commit = RecordChange::Commit { number: batch.number, keys };
                self.records.request(core, id, commit);
                batch.trace(core, "commit");
            }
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
            self.mailbox.send_to_self(Message::Resolved { id, outcome: outcome_of(decision) });
            let is_large = is_large(votes.intents.len());
            for key in votes.intents.iter().map(OwnedKey::borrow) {
                self.send_to_participant(core, &key, Message::Finish { id, hash: key.hash, decision, is_large });
            }
            if decision == Decision::Committed && !votes.intents.is_empty() {
                let keys = votes.intents.len();
                let memory = batch.memory.close();
                self.cleanups.await_keys(batch.number, id, keys, RecordChange::Remove, memory);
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
        batch.attempt.keys = keys.iter().map(|(key, _)| (key.hash, key.clone())).collect();
        if mutated(Mutation::ValidationBeforeLastLock) && batch.attempt.passes > 1 {
            let declared = &batch.members[0].transaction.keys;
            for (key, result) in keys.extract_if(.., |(_, it)| it.usage == KeyUse::Read && declared.contains(&it.name))
            {
                self.send_unlock(core, &key.borrow(), result.tree);
            }
        }
        let written = || keys.iter().filter(|(_, result)| result.usage == KeyUse::Written);
        let is_too_large = written().map(|(_, result)| result.name.len()).sum::<usize>() > NAME_BYTES_MAX;
        let needs_id = written().count() > usize::from(mutated(Mutation::LoneWriteSkipsIntent));
        let id = needs_id.then(|| self.records.new_batch_id(core, store, batch.attempt.granted.highest()));
        if is_large(written().count()) {
            self.records.leave_record();
        }
        if let Some(id) = id {
            self.inquiries.begin_own(id);
        }
        let veto = is_too_large.then_some(Veto::Failed(Failure::TooLarge));
        let mut later = take_watched(&batch, &mut keys);
        let watched = later.iter().flatten().map(|(key, _)| key.hash).collect();
        if !batch.attempt.optimistic.is_empty() && !bugs::READS_VOTE_BEFORE_LAST_LOCK.is_on() {
            postpone_reads(&mut keys, &mut later);
        }
        batch.phase =
            Phase::Voting(Votes { id, unsent: keys, later, watched, in_flight: 0, intents: Vec::new(), veto });
        batch.trace(core, "prepare");
        self.continue_voting(core, batch);
    }
}
