//! The CASPaxos rounds on the commit records of a core's partitions. All changes that wait share a round.
//!
//! Invariant: a change has its result only once its round's write is chosen, and that write's dot is above the change's batch.

use std::collections::BTreeMap;

use annulus_cluster::base::ids::ClientToken;
use annulus_cluster::base::mutation::{Mutation, mutated};
use annulus_cluster::data_plane::effect::{Answer, Effects, Failure};
use annulus_cluster::data_plane::store::Store;
use annulus_cluster::paxos::acceptor::can_prepare;
use annulus_cluster::transaction::decision::{self, Decision, Outcome};
use annulus_engine::{Disk, Key};
use annulus_object::value::transaction::{BatchId, CommitRecord};
use annulus_object::{Actor, Clock, Dot, Write};
use annulus_replica_store::ReplicaStore;

use super::message::Message;
use super::{TransactionRequest, Transactions};
use crate::commands::read_object::{ReadObject, without_evicted};
use crate::node::telemetry::metrics::Metric;
use crate::shard::core::Core;
use crate::shard::execution::Execution;
use crate::shard::execution::operations::Purpose;
use crate::shard::execution::protocol_requests::{Basis, majority_quorum};

/// The removal of an entry waits this long for a round that it can share.
const REMOVAL_DELAY_US: u64 = 200_000;
/// A commit in doubt is repeated for so many request timeouts.
const DOUBT_TIMEOUTS: u64 = 3;
/// The longest pause after a failed round. Its length is random, so that two proposers do not keep preempting each other.
const RETRY_US: u64 = 10_000;

pub(super) enum RecordChange {
    /// For the batch with this number.
    Commit {
        number: u64,
        keys: Vec<Vec<u8>>,
    },
    Resolve,
    /// The coordinator removes its entry.
    Remove,
    /// The sweeper makes sure that an entry is chosen, and later removes it.
    Sweep,
    Forget,
}

struct Request {
    id: BatchId,
    change: RecordChange,
    due_us: u64,
    /// An earlier round may have made the change.
    is_repeated: bool,
}

/// What follows from a change once it is chosen.
enum Sequel {
    None,
    Send(Message),
    Sweep(Vec<Vec<u8>>),
}

impl Request {
    fn apply(&self, record: &mut CommitRecord) -> Sequel {
        match &self.change {
            RecordChange::Commit { number, keys } => {
                let decision = Some(decision::commit(record, self.id, keys, self.is_repeated));
                return Sequel::Send(Message::Decided { number: *number, decision });
            }
            RecordChange::Resolve => {
                return Sequel::Send(Message::Resolved {
                    id: self.id,
                    outcome: Some(decision::resolve(record, self.id)),
                });
            }
            RecordChange::Sweep => return record.entries.get(&self.id).cloned().map_or(Sequel::None, Sequel::Sweep),
            RecordChange::Remove => drop(record.entries.remove(&self.id)),
            RecordChange::Forget => decision::forget(record, self.id),
        }
        Sequel::None
    }

    /// The message after its last round has failed.
    fn give_up(&self) -> Option<Message> {
        let is_in_doubt = self.is_repeated && !mutated(Mutation::DoubtCountsAsAbort);
        match self.change {
            RecordChange::Commit { number, .. } => {
                Some(Message::Decided { number, decision: is_in_doubt.then_some(Decision::InDoubt) })
            }
            RecordChange::Resolve => Some(Message::Resolved { id: self.id, outcome: None }),
            RecordChange::Remove | RecordChange::Sweep | RecordChange::Forget => None,
        }
    }
}

#[derive(Default)]
struct Register {
    waiting: Vec<Request>,
    /// The changes of the accept in flight.
    written: Vec<(Request, Sequel)>,
    has_round: bool,
    /// The last round has run on this node's own copy, and has not succeeded. So the next one has a prepare phase.
    has_tried_own_copy: bool,
    retry_us: u64,
}

pub(super) struct CommitRecords {
    /// The records that have changes to make, by partition.
    registers: BTreeMap<u16, Register>,
    pub(super) is_due: bool,
    session: u64,
    /// The next batch needs a higher clock.
    last_clock: Clock,
    /// The search for the next batch's record begins at this one of the core's partitions.
    preferred: usize,
}

impl CommitRecords {
    pub(super) fn new(session: u64) -> Self {
        Self { registers: BTreeMap::new(), is_due: false, session, last_clock: Clock::ZERO, preferred: 0 }
    }

    pub(super) fn is_idle(&self) -> bool {
        self.registers.is_empty()
    }

    pub(super) fn request(&mut self, core: &Core, id: BatchId, change: RecordChange) {
        assert_eq!(core.map.core_of(id.partition()), core.number, "one core runs the rounds of a partition");
        let due_us = core.now_us() + if matches!(change, RecordChange::Remove) { REMOVAL_DELAY_US } else { 0 };
        self.registers.entry(id.partition()).or_default().waiting.push(Request {
            id,
            change,
            due_us,
            is_repeated: false,
        });
        self.is_due = true;
    }

    /// Lets the next batches use another record, so that their commits need not rewrite the entry of a large one.
    pub(super) fn leave_record(&mut self) {
        self.preferred += 1;
    }

    fn of(&mut self, partition: u16) -> &mut Register {
        self.registers.get_mut(&partition).expect("a register outlasts its round")
    }

    /// The id of a batch that has read versions up to `highest`. It prefers a record whose rounds this node proposes.
    pub(super) fn new_batch_id<D: Disk>(
        &mut self,
        core: &Core,
        store: &mut ReplicaStore<D>,
        highest: Clock,
    ) -> BatchId {
        let owned = core.map.owned(core.number);
        let view = &core.cluster.view;
        let partition_at = |at: usize| (owned.start as usize + at % owned.len()) as u16;
        let available = (self.preferred..).take(owned.len()).filter(|at| is_record_available(core, partition_at(*at)));
        let own =
            available.clone().find(|at| core.cluster.reachable_replicas(partition_at(*at)).next() == Some(view.own));
        self.preferred = own.or_else(|| available.clone().next()).unwrap_or(self.preferred);
        let partition = partition_at(self.preferred);
        let above = highest.max(self.last_clock).max(view.dead).max(store.engine().eviction_horizon(partition));
        self.last_clock = store.stamp(core.now.unix_ms, above).map_or(above.next(), |dot| dot.clock);
        BatchId::new(self.last_clock, view.own.raw(), partition, self.session)
    }
}

/// Whether a round on a partition's commit record is likely to succeed.
pub(super) fn is_record_available(core: &Core, partition: u16) -> bool {
    let view = &core.cluster.view;
    let quorum = majority_quorum(core);
    let trusted =
        core.cluster.reachable_replicas(partition).filter(|node| core.suspects.nodes().all(|suspect| suspect != *node));
    can_prepare(&*view.routes, view.own, partition, quorum) && trusted.count() >= usize::from(quorum.w)
}

fn purpose_of(partition: u16) -> Purpose {
    Purpose::Transaction(TransactionRequest::CommitRecord(partition))
}

impl<D: Disk> Execution<D> {
    pub(super) fn begin_record_rounds(&mut self, core: &mut Core) {
        let records = &mut self.transactions.records;
        let now_us = core.now_us();
        let mut due = Vec::new();
        if !std::mem::take(&mut records.is_due) {
            return;
        }
        records.registers.retain(|_, register| register.has_round || !register.waiting.is_empty());
        for (partition, register) in records.registers.iter_mut().filter(|(_, register)| !register.has_round) {
            register.has_round = register.retry_us <= now_us && register.waiting.iter().any(|it| it.due_us <= now_us);
            due.extend(register.has_round.then_some(*partition));
        }
        for partition in due {
            let name = CommitRecord::name(partition);
            let key = self.key(&name, partition);
            if !self.try_own_record(core, &key) {
                self.prepare_register(core, key, purpose_of(partition));
            }
        }
    }

    /// Applies the waiting changes to this node's own copy of a record, unless the last round has tried that (rule TX34).
    fn try_own_record(&mut self, core: &mut Core, key: &Key<'_>) -> bool {
        let has_tried = std::mem::take(&mut self.transactions.records.of(key.partition).has_tried_own_copy);
        if has_tried || !self.transactions.thresholds.uses_own_copies {
            return false;
        }
        let Some(bytes) = self.read_if_free(core, key, majority_quorum(core)) else { return false };
        let object = ReadObject::new(&bytes, core.now.unix_ms);
        let is_usable = object.siblings().count() <= 1;
        if is_usable {
            self.transactions.records.of(key.partition).has_tried_own_copy = true;
            self.write_record(core, key.partition, Basis::OwnCopy(object.latest()), &bytes);
        }
        self.replication.reuse_buffer(bytes);
        is_usable
    }

    pub(super) fn on_record_answer(
        &mut self,
        core: &mut Core,
        partition: u16,
        token: ClientToken,
        answer: &Answer,
        effects: &Effects,
    ) {
        match answer {
            Answer::Found { object, .. } => {
                self.write_record(core, partition, Basis::Prepared(token), effects.bytes(object))
            }
            Answer::Written { .. } | Answer::WrittenBeside { .. } => {
                self.transactions.on_record_chosen(core, partition)
            }
            Answer::Failed(failure) => self.transactions.on_record_failed(core, partition, *failure),
        }
    }

    fn write_record(&mut self, core: &mut Core, partition: u16, basis: Basis, object: &[u8]) {
        let name = CommitRecord::name(partition);
        let key = self.key(&name, partition);
        let horizon = self.engine().eviction_horizon(partition).max(core.cluster.view.dead);
        let object = without_evicted(object, horizon);
        let object = ReadObject::new(&object, core.now.unix_ms);
        let stored = object.shown().and_then(|shown| shown.value).map(CommitRecord::decode);
        if stored == Some(None) {
            // A newer version has written it.
            if let Basis::Prepared(prepare) = basis {
                self.release_register(core, prepare, key);
            }
            return self.transactions.on_record_failed(core, partition, Failure::NotCoordinating);
        }
        let mut record = decision::open(stored.flatten(), horizon);
        let mut context = object.context();
        let records = &mut self.transactions.records;
        records.last_clock = records.last_clock.max(record.closed);
        let register = records.of(partition);
        for request in std::mem::take(&mut register.waiting) {
            context.insert(Dot::new(request.id.clock(), Actor::CLAIMS));
            let sequel = request.apply(&mut record);
            register.written.push((request, sequel));
        }
        let is_listed = |(_, it): &(_, Sequel)| {
            matches!(it, Sequel::Send(Message::Resolved { outcome: Some(Outcome::Decided(_)), .. }))
        };
        if mutated(Mutation::OutcomeFromQuorumRead)
            && register.written.iter().all(is_listed)
            && let Basis::Prepared(prepare) = basis
        {
            self.release_register(core, prepare, key);
            return self.transactions.on_record_chosen(core, partition);
        }
        self.accept_register(core, basis, key, Write::value(&record.encode(), 0), &context, purpose_of(partition));
    }
}

impl Transactions {
    fn on_record_chosen(&mut self, core: &mut Core, partition: u16) {
        let records = &mut self.records;
        records.is_due = true;
        records.of(partition).has_round = false;
        records.of(partition).has_tried_own_copy = false;
        for (request, sequel) in std::mem::take(&mut records.of(partition).written) {
            core.counts.add(Metric::TransactionRecoveries, matches!(request.change, RecordChange::Resolve).into());
            match sequel {
                Sequel::None => {}
                Sequel::Send(message) => self.send_record_result(message),
                Sequel::Sweep(keys) => self.sweep_entry(core, request.id, &keys),
            }
        }
    }

    /// After a failed commit the next batch tries another record, because this one may be full or cut off.
    fn send_record_result(&mut self, message: Message) {
        if matches!(message, Message::Decided { decision, .. } if decision != Some(Decision::Committed)) {
            self.records.leave_record();
        }
        self.mailbox.send_to_self(message);
    }

    fn on_record_failed(&mut self, core: &mut Core, partition: u16, failure: Failure) {
        self.records.is_due = true;
        let register = self.records.of(partition);
        register.has_round = false;
        if !register.has_tried_own_copy {
            register.retry_us = core.now_us() + core.next_random() % RETRY_US;
        }
        for (mut request, _) in register.written.drain(..) {
            request.is_repeated |= failure == Failure::InDoubt;
            register.waiting.push(request);
        }
        let is_late = |request: &mut Request| {
            let timeouts = if request.is_repeated { DOUBT_TIMEOUTS } else { 1 };
            core.now_us() >= request.due_us + timeouts * core.timeout_us()
                || request.is_repeated && mutated(Mutation::DoubtCountsAsAbort)
        };
        let late: Vec<_> = register.waiting.extract_if(.., is_late).filter_map(|request| request.give_up()).collect();
        for message in late {
            self.send_record_result(message);
        }
    }
}
