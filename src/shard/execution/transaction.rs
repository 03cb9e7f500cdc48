//! Locks and commits the keys of transactions: two-phase locking, and in a cluster two-phase commit over CASPaxos. The rules
//! TX are in `src/crates/cluster/transaction/README.md`.
//!
//! One core of the client's node, the *coordinator*, runs a batch of transactions on copies of their keys. The cores of those
//! keys on the same node are its *participants*.
//!
//! ```text
//! coordinator   scheduler ─▶ coordinator: lock, run ─┬─▶ two_phase ─▶ commit_records ─▶ reply
//!                                 │                  └─▶ local_commit, standalone
//! participant                   locks                    intents, validation ─────────▶ cleanup
//! any reader    intent_reads ─▶ outcomes ─▶ the coordinator, or else commit_records
//! ```
//!
//! Invariant: every transaction ends once, and runs again only if its earlier attempts cannot take effect.

mod batch_memory;
mod byte_window;
mod cleanup;
mod commit_records;
mod coordinator;
mod intent_reads;
mod local_commit;
mod locks;
mod message;
pub(super) mod outcome_cache;
mod outcomes;
mod scheduler;

use std::collections::VecDeque;
use std::sync::Arc;

use annulus_cluster::base::ids::ClientToken;
use annulus_cluster::data_plane::effect::{Answer, Effects, Failure};
use annulus_engine::Disk;
use annulus_net::resp::writer;

use super::task::{Task, TaskKind};
use super::{Answers, Execution};
use crate::commands::failures;
use crate::commands::transaction::{Ending, Finding, Lookup, Refusal, RefusalKind, Transaction};
use crate::shard::core::Core;
use message::{Mailbox, Message};
use outcome_cache::OutcomeCache;

pub(super) use batch_memory::BatchMemory;
pub(super) use cleanup::CleanupWaiter;
pub(super) use coordinator::LongPass;
pub(super) use message::BatchRef;
pub(in crate::shard) use message::Envelope;
pub(in crate::shard) use outcomes::is_outcome_frame;

/// The interval between two checks of the timers.
const TICK_US: u64 = 2_000;
/// The most times that a step begins batches, so that other work gets its turn.
const WAVES_MAX: usize = 8;
const NO_MAJORITY: &str =
    "NOQUORUM too few nodes answer for this transaction; nothing was changed: check which nodes are down";

/// The phases of a traced transaction, each with its start by the steady clock, in nanoseconds.
pub(in crate::shard) type Timeline = Vec<(&'static str, u64)>;

/// An event for the routing layer.
pub(in crate::shard) enum TransactionEvent {
    /// On the core that has submitted the transaction.
    Ended { ticket: u64, ending: Ending, timeline: Timeline },
    /// On the coordinator: a script asks something beyond its keys. [`Transactions::on_finding`] takes the answer.
    LookUp { token: u64, lookup: Lookup },
}

/// A request of this module in the replication protocol.
#[derive(Debug, Clone, Copy)]
pub(super) enum TransactionRequest {
    /// The intent or rewrite of the locked key with this hash.
    Write(u128),
    /// The second prepare of its lease.
    Renewal(u128),
    /// The read that validates it without a lease.
    Check { hash: u128, is_final: bool },
    /// The conditional accept that replaces the intent of this key.
    Cleanup(u128),
    /// The prepare or the accept of this partition's commit record.
    CommitRecord(u16),
}

/// The transactions of one core.
pub(in crate::shard) struct Transactions {
    mailbox: Mailbox,
    events: VecDeque<TransactionEvent>,
    scheduler: scheduler::Scheduler,
    batches: coordinator::Batches,
    locks: locks::Locks,
    local: local_commit::LocalCommits,
    records: commit_records::CommitRecords,
    outcomes: OutcomeCache,
    inquiries: outcomes::Inquiries,
    reads: intent_reads::IntentReads,
    cleanups: cleanup::Cleanups,
    /// Some part may have work. The event loop tests only this and the mailbox.
    is_active: bool,
    next_tick_us: u64,
    pub(in crate::shard) thresholds: coordinator::Thresholds,
}

impl Transactions {
    /// `session` differs between all runs of all cores.
    pub(super) fn new(core: &Core, session: u64) -> Self {
        Self {
            mailbox: Mailbox::new(core.number),
            events: VecDeque::new(),
            scheduler: Default::default(),
            batches: Default::default(),
            locks: Default::default(),
            local: Default::default(),
            records: commit_records::CommitRecords::new(session),
            outcomes: Default::default(),
            inquiries: Default::default(),
            reads: Default::default(),
            cleanups: Default::default(),
            is_active: false,
            next_tick_us: 0,
            thresholds: Default::default(),
        }
    }

    pub(super) fn outcomes(&self) -> &OutcomeCache {
        &self.outcomes
    }

    pub(in crate::shard) fn next_event(&mut self) -> Option<TransactionEvent> {
        self.events.pop_front()
    }

    /// Whether the core must not sleep.
    #[inline]
    pub(in crate::shard) fn has_due(&self) -> bool {
        self.mailbox.has_messages()
            || self.is_active
                && (self.scheduler.is_due || self.batches.has_due() || self.records.is_due || self.local.is_due)
    }

    #[inline]
    pub(in crate::shard) fn is_idle(&self) -> bool {
        !self.is_active && !self.mailbox.has_messages()
    }

    /// Whether this core coordinates a batch.
    pub(in crate::shard) fn has_batches(&self) -> bool {
        !self.batches.is_empty()
    }

    fn has_work(&self) -> bool {
        let is_quiet =
            self.scheduler.is_empty() && self.records.is_idle() && self.inquiries.is_idle() && self.reads.is_empty();
        !is_quiet || !self.local.is_idle() || self.has_batches() || !self.locks.is_empty() || !self.cleanups.is_empty()
    }

    /// Sends a transaction to its coordinator. Those of one client from one core to one coordinator run in order.
    pub(in crate::shard) fn submit(
        &mut self,
        core: &mut Core,
        coordinator: u16,
        transaction: Arc<Transaction>,
        ticket: u64,
    ) {
        self.mailbox.send(coordinator, Message::Submit { transaction, origin: core.number, ticket });
    }

    /// Lets a client's transactions go on: see [`Transaction::suspends_pipeline`].
    pub(in crate::shard) fn resume_pipeline(&mut self, coordinator: u16, client: u64) {
        self.mailbox.send(coordinator, Message::Resume { client });
    }

    /// Answers a [`TransactionEvent::LookUp`]. The error is the transaction's reply.
    pub(in crate::shard) fn on_finding(&mut self, token: u64, finding: Result<Finding, Vec<u8>>) {
        self.mailbox.send_to_self(Message::Found { number: token, finding: finding.map(Arc::new) });
    }

    /// Reports the failure of a task without a client.
    pub(super) fn on_task_failed(&mut self, task: &Task, refusal: Refusal) {
        match task.kind {
            TaskKind::Lock(batch) => self.refuse_lock(batch, &task.target().key, refusal),
            TaskKind::Cleanup(waiter) => self.on_cleanup_ended(task.target().key.hash, waiter, false),
            _ => {}
        }
    }
}

fn refusal(kind: RefusalKind, text: &str) -> Refusal {
    let mut reply = Vec::new();
    writer::error(&mut reply, text);
    Refusal { kind, reply }
}

/// The refusal after a failed round. An intent in doubt has no effect without a commit.
pub(super) fn refusal_of(failure: Failure) -> Refusal {
    match failure {
        Failure::InDoubt | Failure::NoReplicas | Failure::NotCoordinating | Failure::ReadTimeout => {
            refusal(RefusalKind::NoQuorum, NO_MAJORITY)
        }
        _ => Refusal { kind: RefusalKind::Other, reply: failures::reply(failure) },
    }
}

impl<D: Disk> Execution<D> {
    /// Handles this core's messages and timers, and advances its batches.
    pub(in crate::shard) fn step_transactions(&mut self, core: &mut Core, answers: &mut impl Answers) {
        core.unpublished = true;
        if core.now_us() >= self.transactions.next_tick_us {
            self.transactions.next_tick_us = core.now_us() + TICK_US;
            self.transactions.batches.tick(core);
            self.transactions.records.is_due = true;
            self.transactions.local.is_due = true;
            self.renew_locks(core);
            self.transactions.abandon_late_relocks(core);
            self.transactions.tick_outcomes(core, answers);
            self.tick_intent_reads(core, answers);
        }
        self.continue_local_commits(core);
        for _ in 0..WAVES_MAX {
            while let Some(message) = self.transactions.mailbox.next_own() {
                self.on_message(core, answers, message);
            }
            self.transactions.schedule_batches(core);
            if !self.transactions.batches.has_due() {
                break;
            }
            self.advance_batches(core);
        }
        self.begin_cleanups(core);
        self.begin_record_rounds(core);
        self.transactions.update_gate(core, self.store.engine());
        self.transactions.is_active = self.transactions.has_work();
    }

    fn on_message(&mut self, core: &mut Core, answers: &mut impl Answers, message: Message) {
        let transactions = &mut self.transactions;
        match message {
            Message::Submit { transaction, origin, ticket } => {
                transactions.scheduler.push(core, transaction, origin, ticket)
            }
            Message::Resume { client } => transactions.scheduler.resume(client),
            Message::Event(event) => transactions.events.push_back(*event),
            Message::Found { number, finding } => self.transactions.on_found(core, number, finding),
            Message::Lock(request) => self.on_lock(core, &request),
            Message::Locked(reply) => self.transactions.on_locked(core, *reply),
            Message::Contended { number, hash, contention } => {
                transactions.batches.on_contention(number, hash, contention)
            }
            Message::Fetch { hash, tree, memory } => self.on_fetch(core, answers, hash, tree, memory),
            Message::Fetched { number, hash, tree, refusal } => {
                transactions.batches.on_fetched(number, hash, tree, refusal)
            }
            Message::ReadPages(duplication) => self.on_read_pages(duplication),
            Message::WritePages(duplication) => self.on_write_pages(core, duplication),
            Message::Duplicated { number, duplication } => transactions.on_duplicated(core, number, *duplication),
            Message::Track { hash, readers, is_written, noloop_writer } => {
                self.on_track(core, hash, &readers, is_written, noloop_writer);
            }
            Message::Unlock { hash, tree } => self.unlock(core, hash, tree),
            Message::Local(message) => self.on_local_message(core, answers, *message),
            Message::Prepare { hash, request } => self.on_prepare(core, hash, request),
            Message::Validate { hash, is_final } => self.on_validate(core, hash, is_final),
            Message::Voted { number, hash, vote } => self.transactions.on_voted(core, number, hash, vote),
            Message::Decided { number, decision } => self.transactions.on_decided(core, number, decision),
            Message::Finish { id, hash, decision, is_large } => self.on_finish(core, id, hash, decision, is_large),
            Message::Clean { key, batch } => transactions.cleanups.push(*key, CleanupWaiter::Entry(batch), 0),
            Message::Cleaned { number, is_clean } => self.transactions.on_cleaned(core, number, is_clean),
            Message::Inquire { id, origin } => self.transactions.on_inquire(core, answers, id, origin),
            Message::Resolved { id, outcome } => self.transactions.on_resolved(core, answers, id, outcome),
            Message::Inquired { id, outcome } => self.on_inquired(core, answers, id, outcome),
            Message::Reread { token, is_chosen } => self.on_intent_reread(core, answers, token, is_chosen),
        }
    }

    pub(super) fn on_transaction_answer(
        &mut self,
        core: &mut Core,
        request: TransactionRequest,
        token: ClientToken,
        answer: &Answer,
        effects: &Effects,
    ) {
        match request {
            TransactionRequest::Write(hash) => self.on_write_answer(core, hash, answer, effects),
            TransactionRequest::Renewal(hash) => self.on_renewal_answer(core, hash, answer),
            TransactionRequest::Check { hash, is_final } => self.on_check_answer(core, hash, is_final, answer, effects),
            TransactionRequest::Cleanup(hash) => self.on_lone_cleanup_answer(core, hash, answer),
            TransactionRequest::CommitRecord(partition) => {
                self.on_record_answer(core, partition, token, answer, effects)
            }
        }
    }
}
