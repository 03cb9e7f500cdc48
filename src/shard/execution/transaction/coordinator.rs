//! Takes a batch from its first lock to its commit, and repeats it after an abort (rules TX1 and TX15).
//!
//! ```text
//! Waiting ─▶ Locking ⇄ pass, OnThread ⇄ Paused ┬─▶ Voting ─▶ Committing ─▶ reply
//!    ▲                                         └─▶ LookingUp    │ abort
//!    └────────────────────────────────────────────────┴─────────┘
//! ```
//!
//! Invariant: an attempt releases no key that an ended transaction has used, unless it discards all its results.

mod attempt;
mod duplicates;
mod lease_shortage;
mod long_pass;
mod two_phase;
mod votes;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use annulus_cluster::base::mutation::{Mutation, mutated};
use annulus_cluster::paxos::Contention;
use annulus_engine::{Disk, Key};
use annulus_object::KeyMap;

use super::batch_memory::{BatchMemory, Shortage, allowance};
use super::locks::{LockReply, LockRequest, LockTerms};
use super::message::{BatchRef, Message};
use super::scheduler::Pending;
use super::{TransactionEvent, Transactions, refusal};
use crate::bugs;
use crate::commands::blocking;
use crate::commands::call::Scope;
use crate::commands::paged::OpenTree;
use crate::commands::table::Route;
use crate::commands::transaction::{
    Ending, Finding, KeyOrder, KeyResult, KeyUse, LockedKey, Needs, NodeFacts, Refusal, RefusalKind, Thread,
    WithoutMajority, Workspace,
};
use crate::config::runtime::TransactionMode;
use crate::node::shared::memory_budget::{Place, Reservation};
use crate::node::telemetry::metrics::Metric;
use crate::shard::core::Core;
use crate::shard::execution::Execution;
use crate::shard::execution::memory_waiters::MemoryWaiter;
use crate::shard::execution::owned_key::key_of;
use attempt::Attempt;
pub(in crate::shard) use attempt::Thresholds;
use lease_shortage::Turn;
pub(super) use lease_shortage::no_lease;
pub(in crate::shard::execution) use long_pass::LongPass;
use long_pass::PassThread;
use votes::Votes;

/// After so many passes the transactions that have ended commit without the others.
const PASSES_MAX: u32 = 4;
/// Later attempts may tolerate concurrent plain writes and expiries.
const STRICT_ATTEMPTS: u32 = 3;
/// A batch is refused after so many aborts, or so many request timeouts after its first.
const ABORTS_MAX: u32 = 32;
const RETRY_TIMEOUTS: u64 = 4;
/// The random delay after the first abort is below this. It doubles up to five times.
const BACKOFF_US: u64 = 2_000;
/// A batch that gets no lock for this long suspects a deadlock. The time doubles whenever it passes.
const LOCK_TIMEOUT_US: u64 = 100_000;
const LOOKUPS_MAX: usize = 100;
/// So many passes of a core may pause at one time, because each keeps its Lua memory.
const PAUSING_MAX: usize = 2;

const NEVER_FITS: &str =
    "ERR the values of these keys do not fit into memory-limit; nothing was changed: use fewer keys at once";
const TOO_MANY_LOOKUPS: &str =
    "ERR the scripts of a transaction make too many different calls of KEYS, SCAN or INFO; nothing was changed";
const CHANGED_MEANWHILE: &str = "BUSY the keys of this transaction keep changing; nothing was changed: send it again";

enum Phase {
    /// The next attempt begins at this time.
    Waiting(u64),
    AwaitingMemory,
    Locking(Box<Workspace>),
    OnThread,
    /// The pass waits on its thread for the key that the batch has asked for last.
    Paused(PassThread),
    /// It holds no lock, and awaits the answer to a script's lookup.
    LookingUp,
    Voting(Box<Votes>),
    /// A standalone node writes the changes.
    Committing,
}

fn reply_bytes(ending: &Ending) -> usize {
    if let Ending::Done { replies, .. } = ending { replies.iter().map(Vec::len).sum() } else { 0 }
}

/// Transactions that share their locks and their commit.
pub(super) struct TransactionBatch {
    /// Each attempt has a new one.
    number: u64,
    phase: Phase,
    attempt: Attempt,
    members: Vec<Pending>,
    memory: BatchMemory,
    resources: Vec<u128>,
    clients: Arc<[u64]>,
    seed: u64,
    aborts: u32,
    deadline_us: Option<u64>,
    findings: Vec<Arc<Finding>>,
    /// The keys that have lacked a majority. A retry that waited for them again could lose its other locks again.
    unavailable: BTreeMap<u128, Refusal>,
    /// The bytes of the pages that all its attempts have copied for RENAME, COPY and MOVE.
    duplicated_bytes: usize,
    /// Its passes run on a separate thread.
    is_long: bool,
    turn: Turn,
}

impl TransactionBatch {
    /// Whether it commits beside concurrent plain writes and expiries, which could otherwise starve it (rule TX4). Under
    /// `strict` it is refused instead.
    fn tolerates_races(&self, core: &Core) -> bool {
        self.aborts >= STRICT_ATTEMPTS && core.runtime.transactions != TransactionMode::Strict
    }

    fn workspace(&mut self) -> &mut Workspace {
        let Phase::Locking(workspace) = &mut self.phase else { unreachable!("the batch is locking") };
        workspace
    }

    fn take_workspace(&mut self, next: Phase) -> Box<Workspace> {
        let Phase::Locking(workspace) = std::mem::replace(&mut self.phase, next) else {
            unreachable!("the batch is locking")
        };
        workspace
    }

    /// Takes the answer to a request for a lock.
    fn supply(&mut self, name: &[u8], key: Result<LockedKey, Refusal>) {
        match &mut self.phase {
            Phase::Locking(workspace) => workspace.insert(name, key),
            _ => self.attempt.arrived.push((name.to_vec(), key)),
        }
    }

    fn trace(&mut self, core: &Core, phase: &'static str) {
        for member in &mut self.members {
            member.trace(core, phase);
        }
    }

    /// An attempt also locks the undeclared keys that the one before it has used.
    fn begin_attempt(&mut self, core: &Core, hash_key: [u8; 16], thresholds: Thresholds) {
        let declared: usize = self.members.iter().map(|member| member.keys.len()).sum();
        let attempt = Attempt::new(thresholds, declared.max(self.attempt.keys.len()), core.now_us());
        let Attempt { keys: used, own_copies_except, .. } = std::mem::replace(&mut self.attempt, attempt);
        if thresholds.uses_own_copies && self.aborts == 0 {
            self.attempt.own_copies_except = own_copies_except;
        }
        if !used.is_empty() || self.memory.shortage().is_some() {
            self.memory = BatchMemory::new(core, self.members.len(), self.memory.close());
        }
        self.attempt.keys.reserve(self.resources.len());
        // Declared keys are the busy ones. And an optimistic lock accepts a write of the same value, which has to fail a WATCH.
        let are_few = declared <= thresholds.leased_keys;
        for member in self.members.iter().filter(|member| are_few || !member.transaction.watched.is_empty()) {
            for key in &member.keys {
                self.attempt.want_leased(&key.borrow());
            }
        }
        if !are_few {
            for key in self.members.iter().flat_map(|member| &member.keys) {
                self.attempt.want(&key.borrow());
            }
        }
        for key in used.values() {
            self.attempt.want(&key.borrow());
        }
        let transactions: Vec<_> = self.members.iter().map(|member| Arc::clone(&member.transaction)).collect();
        self.attempt.fails_fast =
            transactions.iter().all(|transaction| transaction.without_majority == WithoutMajority::PerKeyAtOnce);
        let order = KeyOrder { hash_key, partitions: core.map.partitions() };
        let subscribed = core.node.audience.all_names().clone();
        let node = NodeFacts { allowance: allowance(core), order, subscribed };
        let mut workspace = Workspace::new(transactions, self.seed, node).with_stopwatch(core.stopwatch);
        workspace.reserve(self.attempt.keys.len());
        for finding in &self.findings {
            workspace.add_finding(Arc::clone(finding));
        }
        self.phase = Phase::Locking(Box::new(workspace));
        self.trace(core, "lock");
    }
}

/// The batches that a core coordinates, by their numbers.
#[derive(Default)]
pub(super) struct Batches {
    all: BTreeMap<u64, Box<TransactionBatch>>,
    due: BTreeSet<u64>,
    last_number: u64,
}

impl Batches {
    pub(super) fn len(&self) -> usize {
        self.all.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    /// Whether a batch may hold a lock, or commits.
    pub(super) fn has_running(&self) -> bool {
        self.all
            .values()
            .any(|batch| !matches!(batch.phase, Phase::Waiting(_) | Phase::AwaitingMemory | Phase::LookingUp))
    }

    /// The number of passes that have begun, and may pause.
    fn pausing(&self) -> usize {
        let running = self.all.values().filter(|batch| matches!(batch.phase, Phase::OnThread | Phase::Paused(_)));
        running.filter(|batch| batch.attempt.pauses > 0).count()
    }

    pub(super) fn has_due(&self) -> bool {
        !self.due.is_empty()
    }

    pub(super) fn next_number(&mut self) -> u64 {
        self.last_number += 1;
        self.last_number
    }

    pub(super) fn take(&mut self, number: u64) -> Box<TransactionBatch> {
        self.all.remove(&number).expect("a batch awaits its answers")
    }

    fn keep(&mut self, batch: Box<TransactionBatch>) {
        self.all.insert(batch.number, batch);
    }

    pub(super) fn begin(&mut self, core: &mut Core, members: Vec<Pending>, resources: Vec<u128>) {
        let clients = if core.cluster.is_standalone() {
            BTreeSet::new()
        } else {
            members.iter().map(|member| member.transaction.asker.client).collect()
        };
        let mut attempt = Attempt::default();
        // The rollback after a stale copy would fail a WATCH.
        if members.iter().all(|member| member.transaction.watched.is_empty()) {
            attempt.own_copies_except = Some(KeyMap::default());
        }
        let batch = TransactionBatch {
            number: 0,
            phase: Phase::Waiting(0),
            attempt,
            clients: clients.into_iter().collect(),
            memory: BatchMemory::new(core, members.len(), None),
            members,
            resources,
            seed: core.next_random(),
            aborts: 0,
            deadline_us: None,
            findings: Vec::new(),
            unavailable: BTreeMap::new(),
            duplicated_bytes: 0,
            is_long: false,
            turn: Turn::NotNeeded,
        };
        core.counts.add(Metric::TransactionBatches, 1);
        self.restart(Box::new(batch), 0);
    }

    /// Schedules the next attempt of a batch that holds no lock.
    fn restart(&mut self, mut batch: Box<TransactionBatch>, at_us: u64) {
        batch.number = self.next_number();
        batch.phase = Phase::Waiting(at_us);
        self.due.insert(batch.number);
        self.keep(batch);
    }

    /// A batch that still collects locks. It is advanced next.
    fn locking(&mut self, number: u64) -> Option<&mut TransactionBatch> {
        let batch = self.all.get_mut(&number)?;
        if !matches!(batch.phase, Phase::Locking(_) | Phase::OnThread | Phase::Paused(_)) {
            return None;
        }
        self.due.insert(number);
        Some(batch)
    }

    pub(super) fn on_contention(&mut self, number: u64, hash: u128, contention: Contention) {
        if let Some(batch) = self.all.get_mut(&number) {
            batch.attempt.locks.on_contention(hash, contention);
            self.due.insert(number);
        }
    }

    pub(super) fn on_fetched(&mut self, number: u64, hash: u128, tree: Box<OpenTree>, refusal: Option<Refusal>) {
        let batch = self.locking(number).expect("a batch awaits its trees");
        let key = batch.attempt.keys[&hash].clone();
        batch.attempt.fetches -= 1;
        batch.attempt.has_failed_fetch |= refusal.is_some();
        batch.workspace().put_tree(key.borrow().bytes, tree, refusal);
    }

    pub(super) fn tick(&mut self, core: &Core) {
        for (number, batch) in &mut self.all {
            let attempt = &mut batch.attempt;
            let timeout_us = (LOCK_TIMEOUT_US + 8 * core.round_trip_us) << attempt.lock_timeouts.min(3);
            match batch.phase {
                Phase::Waiting(_) => {}
                Phase::Locking(_) | Phase::Paused(_) if core.now_us() >= attempt.progress_us + timeout_us => {
                    attempt.locks.on_timeout();
                    attempt.lock_timeouts += 1;
                    attempt.progress_us = core.now_us();
                }
                _ => continue,
            }
            self.due.insert(*number);
        }
    }
}

impl<D: Disk> Execution<D> {
    pub(super) fn advance_batches(&mut self, core: &mut Core) {
        for number in std::mem::take(&mut self.transactions.batches.due) {
            let Some(mut batch) = self.transactions.batches.all.remove(&number) else { continue };
            if matches!(batch.phase, Phase::Waiting(at_us) if at_us <= core.now_us()) {
                let mut pops = batch.members.iter().map(|member| &member.transaction).filter(|it| it.is_pop);
                if pops.any(|pop| core.node.abandoned_pops.contains(pop.asker.client)) {
                    self.transactions.split_batch(core, batch, &refusal(RefusalKind::Other, blocking::RESERVED));
                    continue;
                }
                if batch.turn.try_take(core) && self.transactions.local.try_enter(core) {
                    batch.begin_attempt(core, self.engine().hash_key(), self.transactions.thresholds);
                } else {
                    // The batch that has the turn, or the FLUSHALL that has closed the gate, may wait for this memory.
                    drop(batch.memory.close());
                }
            }
            match batch.phase {
                Phase::Locking(_) => self.advance(core, batch),
                Phase::Paused(_) => self.advance_paused(core, batch),
                _ => self.transactions.batches.keep(batch),
            }
        }
    }

    fn advance(&mut self, core: &mut Core, mut batch: Box<TransactionBatch>) {
        self.request_locks(core, &mut batch);
        if batch.attempt.fetches > 0 {
            return self.transactions.batches.keep(batch);
        }
        if batch.attempt.lacks_lease {
            return self.transactions.on_lease_shortage(core, batch);
        }
        if batch.attempt.has_failed_fetch && batch.attempt.granted.has_own_copy() {
            return self.transactions.restart_with_leases(core, batch);
        }
        let has_ended = batch.workspace().ended() > 0;
        while let Some(hash) = batch.attempt.locks.next_to_yield() {
            if has_ended {
                return self.commit_batch(core, batch);
            }
            let key = batch.attempt.keys[&hash].clone();
            self.transactions.send_unlock(core, &key.borrow(), batch.workspace().remove(key.borrow().bytes));
        }
        if batch.attempt.has_room(&batch.memory) && !batch.attempt.locks.is_complete() {
            self.transactions.batches.keep(batch);
        } else if batch.memory.shortage().is_none() {
            self.run_pass(core, batch);
        } else if has_ended {
            self.commit_batch(core, batch);
        } else {
            self.transactions.unlock_all(core, &mut batch, Phase::Committing);
            self.on_shortage(core, batch);
        }
    }

    /// Lets a batch that holds no lock wait for the memory that it has lacked.
    #[cold]
    fn on_shortage(&mut self, core: &mut Core, mut batch: Box<TransactionBatch>) {
        let first = &batch.members[0].transaction;
        let Shortage::Temporary(bytes) = batch.memory.shortage().expect("a reservation was refused") else {
            // Key by key, a command that combines its keys would need even more.
            let combines = matches!(&first.statements[..], [only] if only.row.route == Route::SeveralKeys);
            let kind = if combines { RefusalKind::Other } else { RefusalKind::Limit };
            return self.transactions.split_batch(core, batch, &refusal(kind, NEVER_FITS));
        };
        let client = first.asker.client;
        drop(batch.memory.close());
        batch.trace(core, "memory");
        batch.phase = Phase::AwaitingMemory;
        let waiter = MemoryWaiter::Transactions(batch.number);
        self.transactions.batches.keep(batch);
        self.await_memory(core, waiter, client, Place::Slot(0), bytes);
    }

    fn request_locks(&mut self, core: &Core, batch: &mut TransactionBatch) {
        let own = BatchRef { core: core.number, number: batch.number };
        let options = batch.members[0].transaction.asker;
        let mut lender = self.lender(core);
        let mut requests = Vec::new();
        while batch.attempt.has_room(&batch.memory)
            && let Some(hash) = batch.attempt.locks.next_request()
        {
            let key = batch.attempt.keys[&hash].clone();
            if let Some(refusal) = batch.unavailable.get(&hash).cloned()
                && !mutated(Mutation::RetryAwaitsRefusedKey)
            {
                batch.attempt.fails_fast = true;
                batch.attempt.locks.on_answer(hash, false);
                batch.supply(key.borrow().bytes, Err(refusal));
                continue;
            }
            let terms = LockTerms { batch: own, options, clients: &batch.clients, memory: &batch.memory };
            match lender.try_lock(terms, &key.borrow(), batch.attempt.kind_of(hash)) {
                Some(grant) => {
                    let locked = batch.attempt.accept(hash, grant, &batch.memory);
                    batch.supply(key.borrow().bytes, Ok(locked));
                }
                None => requests.push(key),
            }
        }
        for key in requests {
            let to = core.map.core_of(key.partition);
            let clients = Arc::clone(&batch.clients);
            let fails_fast = batch.attempt.fails_fast;
            let memory = batch.memory.clone();
            let kind = batch.attempt.kind_of(key.hash);
            let request = LockRequest { batch: own, key, options, clients, fails_fast, kind, memory };
            self.transactions.mailbox.send(to, Message::Lock(Box::new(request)));
        }
    }

    fn run_pass(&mut self, core: &mut Core, mut batch: Box<TransactionBatch>) {
        batch.trace(core, "run");
        let mut workspace = batch.take_workspace(Phase::OnThread);
        let attempt = &mut batch.attempt;
        attempt.passes += 1;
        let now_ms =
            *attempt.now_ms.insert(attempt.now_ms.unwrap_or(core.now.unix_ms).min(attempt.granted.last_live_ms()));
        if attempt.pauses > 0
            && self.transactions.batches.pausing() >= PAUSING_MAX
            && !bugs::PAUSES_ARE_UNLIMITED.is_on()
        {
            attempt.pauses = 0;
        }
        if batch.is_long || attempt.pauses > 0 {
            let pass = LongPass::new(core, batch.number, workspace, now_ms, attempt.pauses);
            return self.queue_pass(core, batch, pass);
        }
        let mut lender = self.lender(core);
        let terms = LockTerms {
            batch: BatchRef { core: core.number, number: batch.number },
            options: batch.members[0].transaction.asker,
            clients: &batch.clients,
            memory: &batch.memory,
        };
        let may_lock = core.cluster.is_standalone() || attempt.own_copies_except.is_some();
        let lock = &mut |name: &[u8]| {
            if !may_lock || !attempt.has_room(&batch.memory) {
                return None;
            }
            let key = lender.locate(name);
            let grant = lender.try_lock(terms, &key, attempt.kind_of(key.hash))?;
            attempt.add(&key);
            Some(attempt.accept(key.hash, grant, &batch.memory))
        };
        core.start_timing();
        let needs = workspace.run(Thread::Core, Scope { now_ms, ..core.scope(None) }, lock);
        batch.phase = Phase::Locking(workspace);
        self.after_pass(core, batch, needs);
    }

    fn after_pass(&mut self, core: &mut Core, mut batch: Box<TransactionBatch>, needs: Option<Needs>) {
        let has_ended = batch.workspace().ended() > 0;
        let is_slow = |needs: &Needs| needs.thread || needs.lookup.is_some() || batch.attempt.passes >= PASSES_MAX;
        let Some(needs) = needs.filter(|needs| !(has_ended && is_slow(needs))) else {
            return self.commit_batch(core, batch);
        };
        if let Some(lookup) = needs.lookup {
            self.transactions.unlock_all(core, &mut batch, Phase::LookingUp);
            drop(batch.memory.close());
            batch.trace(core, "list");
            let event = TransactionEvent::LookUp { token: batch.number, lookup };
            self.transactions.mailbox.send_to_self(Message::Event(Box::new(event)));
            return self.transactions.batches.keep(batch);
        }
        if let Some(need) = &needs.duplicate {
            return self.transactions.begin_duplication(core, batch, need);
        }
        // Without leases, any write of another node would repeat a long pass.
        if needs.thread && batch.attempt.granted.has_own_copy() {
            batch.is_long = true;
            return self.transactions.restart_with_leases(core, batch);
        }
        if !has_ended && !core.cluster.is_standalone() && batch.attempt.outgrows_leases(needs.keys.len()) {
            for name in &needs.keys {
                batch.attempt.add(&key_of(core, name));
            }
            self.transactions.unlock_all(core, &mut batch, Phase::Committing);
            return self.transactions.batches.restart(batch, 0);
        }
        let trees: Vec<_> = needs.trees.iter().map(|name| (name, batch.workspace().take_tree(name))).collect();
        if has_ended && trees.iter().any(|(_, tree)| tree.obstacle.is_log_full) {
            for (name, tree) in trees {
                batch.workspace().put_tree(name, tree, None);
            }
            return self.commit_batch(core, batch);
        }
        for (name, tree) in trees {
            let key = key_of(core, name);
            if tree.obstacle.is_log_full {
                batch.workspace().remove(name);
                batch.attempt.locks.on_requeued(key.hash);
            } else {
                batch.attempt.fetches += 1;
            }
            self.transactions.send_to_participant(
                core,
                &key,
                Message::Fetch { hash: key.hash, tree, memory: batch.memory.clone() },
            );
        }
        for name in &needs.keys {
            batch.attempt.want(&key_of(core, name));
        }
        // The workspace keeps the speculated changes meanwhile. A shortage ends the attempt before its next pass.
        let change_bytes = batch.workspace().change_bytes();
        batch.memory.try_add_results(0, change_bytes);
        batch.attempt.on_pass();
        batch.is_long |= needs.thread;
        batch.attempt.progress_us = core.precise_ns() / 1000;
        batch.trace(core, "lock");
        self.transactions.batches.due.insert(batch.number);
        self.transactions.batches.keep(batch);
    }

    /// Commits the transactions that have ended, and returns the others to the scheduler.
    fn commit_batch(&mut self, core: &mut Core, mut batch: Box<TransactionBatch>) {
        self.announce_met_removals(core);
        let granted = &batch.attempt.granted;
        if granted.spans_join(core) || granted.has_expired_key() && !batch.tolerates_races(core) {
            self.transactions.unlock_all(core, &mut batch, Phase::Committing);
            return self.transactions.retry_batch(core, batch, None);
        }
        let change_bytes = batch.workspace().change_bytes();
        let (endings, results) = batch.take_workspace(Phase::Committing).finish();
        assert!(!endings.is_empty(), "a batch makes progress");
        let keys: Vec<_> = results.iter().map(|result| batch.attempt.keys[&result.hash].clone()).collect();
        if batch.attempt.lease_misused_keys(&results) {
            self.transactions.discard_results(core, results);
            return self.transactions.batches.restart(batch, 0);
        }
        if !batch.memory.try_add_results(endings.iter().map(reply_bytes).sum(), change_bytes) {
            self.transactions.discard_results(core, results);
            return self.on_shortage(core, batch);
        }
        self.transactions.scheduler.put_back(batch.members.split_off(endings.len()));
        let falls_back = batch.members[0].transaction.suspends_pipeline(&endings[0]);
        batch.attempt.endings = endings;
        let mut used = Vec::with_capacity(results.len());
        let options = batch.members.iter().map(|member| member.transaction.asker);
        let noloop: BTreeSet<_> =
            options.filter(|options| options.tracking.is_noloop()).map(|options| options.client).collect();
        for (owned, mut result) in keys.into_iter().zip(results) {
            let key = owned.borrow();
            let noloop_writer =
                result.writers.first().copied().filter(|first| result.writers.len() == 1 && noloop.contains(first));
            if !result.readers.is_empty() || noloop_writer.is_some() {
                let readers = std::mem::take(&mut result.readers);
                let is_written = result.usage == KeyUse::Written;
                self.transactions.send_to_participant(
                    core,
                    &key,
                    Message::Track { hash: key.hash, readers, is_written, noloop_writer },
                );
            }
            match result.usage {
                KeyUse::Unused => self.transactions.send_unlock(core, &key, result.tree),
                KeyUse::Read if falls_back => self.transactions.send_unlock(core, &key, result.tree),
                KeyUse::Read | KeyUse::Written => used.push((owned, result)),
            }
        }
        if used.is_empty() {
            self.transactions.end_batch(core, *batch, None);
        } else if core.cluster.is_standalone() {
            batch.trace(core, "commit");
            let own = BatchRef { core: core.number, number: batch.number };
            self.transactions.batches.keep(batch);
            self.transactions.commit_locally(core, own, used);
        } else {
            self.transactions.begin_voting(core, &mut self.store, batch, used);
        }
    }
}

impl Transactions {
    fn send_to_participant(&mut self, core: &Core, key: &Key<'_>, message: Message) {
        self.mailbox.send(core.map.core_of(key.partition), message);
    }

    fn send_unlock(&mut self, core: &Core, key: &Key<'_>, tree: Option<Box<OpenTree>>) {
        self.send_to_participant(core, key, Message::Unlock { hash: key.hash, tree });
    }

    pub(super) fn on_locked(&mut self, core: &Core, LockReply { number, key, grant }: LockReply) {
        let key = &key.borrow();
        let Some(batch) = self.batches.locking(number) else {
            if let Ok(grant) = grant {
                self.send_unlock(core, key, grant.into_tree());
            }
            return;
        };
        let attempt = &mut batch.attempt;
        attempt.progress_us = core.now_us();
        if let Err(refusal) = &grant {
            attempt.locks.on_answer(key.hash, false);
            attempt.lacks_lease |= refusal.kind == RefusalKind::NoLease;
            if refusal.kind == RefusalKind::NoQuorum {
                attempt.fails_fast = true;
                batch.unavailable.insert(key.hash, refusal.clone());
            }
        }
        if let Ok(grant) = &grant {
            // A node that has no copy of the key learns its size only now.
            batch.memory.try_add_record(key.hash, grant.bytes());
        }
        let locked = grant.map(|grant| attempt.accept(key.hash, grant, &batch.memory));
        batch.supply(key.bytes, locked);
    }

    pub(in crate::shard::execution) fn on_batch_memory(&mut self, core: &Core, number: u64, reservation: Reservation) {
        let mut batch = self.batches.take(number);
        core.node.abandoned_pops.on_resumed(batch.members.iter().map(|member| member.transaction.asker.client));
        batch.memory = BatchMemory::new(core, batch.members.len(), Some(reservation));
        self.batches.restart(batch, 0);
    }

    pub(super) fn on_found(&mut self, core: &mut Core, number: u64, finding: Result<Arc<Finding>, Vec<u8>>) {
        let mut batch = self.batches.take(number);
        assert!(matches!(batch.phase, Phase::LookingUp), "the batch has asked for it");
        let refusal = match finding {
            Ok(_) if batch.findings.len() >= LOOKUPS_MAX => refusal(RefusalKind::Limit, TOO_MANY_LOOKUPS),
            Ok(finding) => {
                batch.findings.push(finding);
                return self.batches.restart(batch, 0);
            }
            Err(reply) => Refusal { kind: RefusalKind::Other, reply },
        };
        self.scheduler.put_back(batch.members.split_off(1));
        self.end_batch(core, *batch, Some(&Ending::Refused(refusal)));
    }

    /// Begins again, without own copies.
    fn restart_with_leases(&mut self, core: &Core, mut batch: Box<TransactionBatch>) {
        batch.attempt.own_copies_except = None;
        self.unlock_all(core, &mut batch, Phase::Committing);
        self.batches.restart(batch, 0);
    }

    fn unlock_all(&mut self, core: &Core, batch: &mut TransactionBatch, next: Phase) {
        self.discard_results(core, batch.take_workspace(next).finish().1);
    }

    fn discard_results(&mut self, core: &Core, results: Vec<KeyResult>) {
        for KeyResult { name, tree, .. } in results {
            self.send_unlock(core, &key_of(core, &name), tree);
        }
    }

    /// Repeats a batch that has had no effect and holds no lock, or else refuses it. Without a `reason`, a key has changed.
    pub(super) fn retry_batch(&mut self, core: &mut Core, mut batch: Box<TransactionBatch>, reason: Option<Refusal>) {
        let is_starving = reason.is_none() && batch.aborts >= STRICT_ATTEMPTS && !batch.tolerates_races(core);
        if is_starving && batch.members.len() > 1 {
            return self.split_batch(core, batch, &refusal(RefusalKind::Other, CHANGED_MEANWHILE));
        }
        let deadline_us = *batch.deadline_us.get_or_insert(core.now_us() + RETRY_TIMEOUTS * core.timeout_us());
        if batch.aborts >= ABORTS_MAX || batch.aborts >= STRICT_ATTEMPTS && core.now_us() >= deadline_us {
            let reason = reason.unwrap_or_else(|| refusal(RefusalKind::Other, CHANGED_MEANWHILE));
            return self.end_batch(core, *batch, Some(&Ending::Refused(reason)));
        }
        core.counts.add(Metric::TransactionRetries, batch.members.len() as u64);
        let delay_us = if batch.aborts == 0 { 0 } else { core.next_random() % (BACKOFF_US << batch.aborts.min(5)) };
        batch.aborts += 1;
        batch.trace(core, "retry");
        self.batches.restart(batch, core.now_us() + delay_us);
    }

    /// Repeats the first half of such a batch, so that only a transaction that is at fault gets the refusal.
    pub(super) fn split_batch(&mut self, core: &mut Core, mut batch: Box<TransactionBatch>, refusal: &Refusal) {
        if batch.members.len() == 1 {
            return self.end_batch(core, *batch, Some(&Ending::Refused(refusal.clone())));
        }
        self.scheduler.put_back(batch.members.split_off(batch.members.len() / 2));
        batch.attempt.keys.clear();
        drop(batch.memory.close());
        self.batches.restart(batch, 0);
    }

    /// Lets the next batch with the same keys or clients begin, while this one waits for the disk.
    pub(super) fn on_batch_released(&mut self, number: u64) {
        let batch = self.batches.all.get_mut(&number).expect("a batch awaits its commit");
        self.scheduler.release(&std::mem::take(&mut batch.resources));
    }

    pub(super) fn end_batch(&mut self, core: &mut Core, batch: TransactionBatch, failure: Option<&Ending>) {
        let mut endings = batch.attempt.endings.into_iter();
        for member in batch.members {
            let ending = failure.cloned().or_else(|| endings.next()).expect("a committed transaction has ended");
            self.end(core, member, ending);
        }
        core.reservations.answered.extend(batch.memory.close().map(|reservation| (core.number, reservation)));
        self.scheduler.release(&batch.resources);
    }
}
