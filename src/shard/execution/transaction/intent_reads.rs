//! Holds back a read that has found an intent until its outcome is known, and passes on the resolved object (rules TX7 and
//! TX9). So no command sees an intent.
//!
//! | outcome | Paxos round | read of a majority | read that may be stale |
//! |---|---|---|---|
//! | decided | the image | the image | the image |
//! | unlisted | the image, which it has to write | a Paxos round reads again | the same, or else as unknown |
//! | unknown | fails | fails | the before-image |

use std::collections::BTreeMap;

use annulus_cluster::base::ids::ClientToken;
use annulus_cluster::base::mutation::{Mutation, mutated};
use annulus_cluster::data_plane::effect::{Failure, Reach};
use annulus_cluster::transaction::decision::Outcome;
use annulus_engine::Disk;
use annulus_object::value::transaction::{BatchId, Image, Intent};

use super::commit_records::is_record_available;
use super::message::Message;
use super::outcomes::remote_coordinator;
use super::{CleanupWaiter, Transactions};
use crate::commands::consistency::ClientOptions;
use crate::shard::core::Core;
use crate::shard::execution::acceptors::has_majority;
use crate::shard::execution::operations::Purpose;
use crate::shard::execution::owned_key::OwnedKey;
use crate::shard::execution::protocol_requests::read_quorum;
use crate::shard::execution::request::Target;
use crate::shard::execution::task::CommitMode;
use crate::shard::execution::worker::RENEWAL_US;
use crate::shard::execution::{Answers, Execution};

/// A read waits for so many request timeouts, and one that may be stale for this long.
const TIMEOUTS_MAX: u64 = 2;
const STALE_WAIT_US: u64 = 500_000;

struct ParkedRead {
    token: ClientToken,
    key: OwnedKey,
    options: ClientOptions,
    /// `None` for a read outside a round.
    mode: Option<CommitMode>,
    object: Vec<u8>,
    reach: Reach,
    since_us: u64,
    renewed_us: u64,
}

impl ParkedRead {
    fn target<'a>(&'a self, core: &'a Core) -> Target<'a> {
        let key = self.key.borrow();
        Target { key, options: self.options, policy: core.cluster.keyspaces.policy(key.bytes) }
    }

    fn may_be_stale(&self, core: &Core) -> bool {
        let quorum = read_quorum(core, self.target(core));
        match self.mode {
            Some(CommitMode::Paxos | CommitMode::Local) => false,
            Some(CommitMode::Quorum | CommitMode::Deferred) => true,
            Some(CommitMode::QuorumRead) | None => self.reach != Reach::Owners || quorum.r < quorum.n - quorum.n / 2,
        }
    }
}

#[derive(Default)]
pub(super) struct IntentReads {
    /// The batches about which this core has inquired.
    waiting: BTreeMap<BatchId, Vec<ParkedRead>>,
    /// The reads that a round repeats, by their tokens, each with the object that the round has found.
    repeated: BTreeMap<u64, (ParkedRead, Vec<u8>)>,
    /// Their number for each key.
    repeated_keys: BTreeMap<u128, usize>,
}

impl IntentReads {
    pub(super) fn is_empty(&self) -> bool {
        self.waiting.is_empty() && self.repeated.is_empty()
    }

    pub(super) fn rereads_key(&self, hash: u128) -> bool {
        self.repeated_keys.contains_key(&hash)
    }
}

impl Transactions {
    /// Asks for a batch's outcome, unless this core knows it. Returns whether an answer is to come.
    pub(in crate::shard::execution) fn inquire(&mut self, core: &Core, id: BatchId) -> bool {
        let asks = self.outcomes.get(id).is_none() && u32::from(id.partition()) < core.map.partitions();
        if asks {
            self.reads_awaiting(core, id);
        }
        asks
    }

    /// This node's copy of a key with the image in the place of its intent, if it has one whose outcome this core knows.
    #[inline]
    pub(in crate::shard::execution) fn resolve_decided(&self, object: &[u8]) -> Option<(Vec<u8>, Outcome)> {
        if !Intent::is_in(object) || !self.thresholds.uses_own_copies {
            return None;
        }
        let (dot, intent) = Intent::find(object)?;
        let outcome @ Outcome::Decided(image) = self.outcomes.get(intent.batch())? else { return None };
        Some((intent.resolve(object, dot, image), outcome))
    }

    pub(in crate::shard::execution) fn is_inquiring(&self, id: BatchId) -> bool {
        self.reads.waiting.contains_key(&id)
    }

    /// The reads that wait for a batch's outcome. The first call sends the inquiry.
    fn reads_awaiting(&mut self, core: &Core, id: BatchId) -> &mut Vec<ParkedRead> {
        self.reads.waiting.entry(id).or_insert_with(|| {
            self.mailbox.send(core.map.core_of(id.partition()), Message::Inquire { id, origin: core.number });
            Vec::new()
        })
    }

    /// Notes the object of a round that repeats a read.
    pub(in crate::shard::execution) fn on_reread_found(&mut self, token: ClientToken, object: &[u8]) {
        self.reads.repeated.get_mut(&token.0).expect("a read awaits its round").1 = object.to_vec();
    }
}

impl<D: Disk> Execution<D> {
    /// Takes over the answer to a read. Returns false if the reader takes the object as it is.
    #[cold]
    pub(in crate::shard::execution) fn on_intent_found(
        &mut self,
        core: &mut Core,
        answers: &mut impl Answers,
        token: ClientToken,
        object: &[u8],
        reach: Reach,
    ) -> bool {
        let operation = self.operations.get_mut(token);
        let mode = match &operation.purpose {
            Purpose::Read(..) | Purpose::CartRead(_) => None,
            Purpose::Round(round) => round.as_ref().map(|round| round.mode),
            _ => return false,
        };
        let is_valid = |(_, intent): &(_, Intent<'_>)| u32::from(intent.batch().partition()) < core.map.partitions();
        let Some((_, intent)) = Intent::find(object).filter(is_valid) else { return false };
        let (key, options) = operation.key_and_options(intent.key());
        let since_us = core.now_us();
        let read =
            ParkedRead { token, key, options, mode, object: object.to_vec(), reach, since_us, renewed_us: since_us };
        let id = intent.batch();
        let transactions = &mut self.transactions;
        transactions.is_active = true;
        match transactions.outcomes.get(id) {
            _ if mode.is_none() && mutated(Mutation::GetShowsBefore) => self.show(core, answers, &read, Image::Before),
            _ if mode.is_none() && mutated(Mutation::GetShowsAfter) => self.show(core, answers, &read, Image::After),
            Some(outcome) => self.resume_read(core, answers, read, outcome),
            None => transactions.reads_awaiting(core, id).push(read),
        }
        true
    }

    pub(super) fn on_inquired(
        &mut self,
        core: &mut Core,
        answers: &mut impl Answers,
        id: BatchId,
        outcome: Option<Outcome>,
    ) {
        self.transactions.outcomes.remember(id, outcome);
        for read in self.transactions.reads.waiting.remove(&id).unwrap_or_default() {
            match outcome {
                Some(outcome) => self.resume_read(core, answers, read, outcome),
                None => self.give_up_read(core, answers, &read),
            }
        }
    }

    fn resume_read(&mut self, core: &mut Core, answers: &mut impl Answers, read: ParkedRead, outcome: Outcome) {
        let (Outcome::Decided(image) | Outcome::Unlisted(image)) = outcome;
        let is_proven = outcome == Outcome::Decided(image) || mutated(Mutation::GetTrustsMissingEntry);
        match &mut self.operations.get_mut(read.token).purpose {
            Purpose::Round(Some(round)) if round.mode == CommitMode::Paxos => {
                round.intent = Some(outcome);
                self.show(core, answers, &read, image);
            }
            _ if is_proven => self.show(core, answers, &read, image),
            _ if !has_majority(core, read.target(core)) => self.give_up_read(core, answers, &read),
            Purpose::Round(round) => {
                let Some(mut round) = round.take_if(|round| round.mode == CommitMode::QuorumRead) else {
                    return self.give_up_read(core, answers, &read);
                };
                self.operations.remove(read.token);
                round.tasks[0].least_mode = CommitMode::Quorum;
                self.tasks.retry(round.hash, round.tasks);
            }
            _ => {
                let Transactions { cleanups, reads, .. } = &mut self.transactions;
                self.tasks.push(cleanups.task(core, read.key.borrow(), CleanupWaiter::Read(read.token)));
                *reads.repeated_keys.entry(read.key.hash).or_default() += 1;
                reads.repeated.insert(read.token.0, (read, Vec::new()));
            }
        }
    }

    pub(super) fn on_intent_reread(
        &mut self,
        core: &mut Core,
        answers: &mut impl Answers,
        token: ClientToken,
        is_chosen: bool,
    ) {
        let reads = &mut self.transactions.reads;
        let (read, object) = reads.repeated.remove(&token.0).expect("a read awaits its round");
        let hash = read.key.hash;
        if let Some(count @ 2..) = reads.repeated_keys.remove(&hash) {
            reads.repeated_keys.insert(hash, count - 1);
        }
        if !is_chosen {
            return self.give_up_read(core, answers, &read);
        }
        let operation = self.operations.remove(token);
        self.on_object(core, answers, (token, operation), &object, Reach::Owners);
    }

    fn show(&mut self, core: &mut Core, answers: &mut impl Answers, read: &ParkedRead, image: Image) {
        let (dot, intent) = Intent::find(&read.object).expect("the read has found it");
        let operation = self.operations.remove(read.token);
        self.on_object(core, answers, (read.token, operation), &intent.resolve(&read.object, dot, image), read.reach);
    }

    fn give_up_read(&mut self, core: &mut Core, answers: &mut impl Answers, read: &ParkedRead) {
        if read.may_be_stale(core) {
            return self.show(core, answers, read, Image::Undecided);
        }
        let operation = self.operations.remove(read.token);
        if let Purpose::Round(Some(round)) = &operation.purpose {
            self.release(core, round);
        }
        let failure = if read.mode == Some(CommitMode::Paxos) { Failure::NoReplicas } else { Failure::ReadTimeout };
        self.on_failed(core, answers, operation, failure);
    }

    pub(super) fn tick_intent_reads(&mut self, core: &mut Core, answers: &mut impl Answers) {
        let now_us = core.now_us();
        let mut late = Vec::new();
        let mut leases = Vec::new();
        for (id, reads) in &mut self.transactions.reads.waiting {
            let is_cut_off = remote_coordinator(core, *id).is_none() && !is_record_available(core, id.partition());
            // Another core of this node may know the outcome, and needs a moment to tell.
            let stale_wait_us = if is_cut_off { STALE_WAIT_US / 100 } else { STALE_WAIT_US + 4 * core.round_trip_us };
            late.extend(reads.extract_if(.., |read| {
                let waited_us = now_us - read.since_us;
                waited_us >= TIMEOUTS_MAX * core.timeout_us() || waited_us >= stale_wait_us && read.may_be_stale(core)
            }));
            let is_due =
                |read: &&mut ParkedRead| read.mode == Some(CommitMode::Paxos) && now_us >= read.renewed_us + RENEWAL_US;
            for read in reads.iter_mut().filter(is_due) {
                read.renewed_us = now_us;
                leases.push((read.token, read.key.hash));
            }
        }
        for (prepare, hash) in leases {
            self.renew_lease(core, prepare, hash);
        }
        for read in late {
            self.give_up_read(core, answers, &read);
        }
    }
}
