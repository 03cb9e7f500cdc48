//! Runs commands on the core that owns their key, and holds those that wait: for the disk, a commit, other nodes, an
//! earlier command of their connection, or capacity. `executor` is the entry point for commands on one key.
//!
//! ```text
//! run ─┬─ the reply is written at once ──────────────────────────▶ Ready
//!      └─ waits ─▶ … ─▶ on_disk, end_turn, carry_out ─▶ Answers ─▶ the client's core
//! ```
//!
//! Execution knows no connections. It gets a buffer for an immediate reply, and [`Answers`] for deferred replies.
//!
//! Invariant: every command is answered once, and a connection's commands on one key take effect in arrival order.

mod acceptors;
mod admission;
mod answers;
pub(super) mod backup;
mod batch;
pub(super) mod cache_loan;
mod cart_cache;
mod conflict;
mod deferred;
mod doubt;
pub(super) mod engine_key;
pub(super) mod escalation;
mod executor;
mod field_timers;
mod flushall;
mod folds;
mod forwarded_set;
mod growth;
mod held_listings;
mod inspection;
mod jobs;
mod key_queue;
mod listings;
mod long_command;
mod memory_waiters;
mod merging;
mod operations;
pub mod own_writes;
mod owned_key;
mod paxos;
mod proposer_ids;
mod protocol_requests;
mod purge;
mod quorum;
mod range;
mod read_your_writes;
mod readings;
mod receipts;
mod registers;
mod removals;
mod replicas;
pub mod replication;
pub mod request;
pub mod scan;
mod snapshot;
mod snapshot_inbox;
pub(crate) mod standalone;
mod stops;
mod stored_intents;
mod suspects;
mod suspension;
mod task;
mod task_queues;
#[cfg(test)]
mod tests;
pub(super) mod tracking;
pub(in crate::shard) mod transaction;
mod trees;
pub(in crate::shard) mod waiters;
pub mod waiting;
mod watches;
mod window;
pub(super) mod worker;
mod write_set;

use std::collections::VecDeque;
use std::panic::{RefUnwindSafe, UnwindSafe};

use annulus_cluster::base::mutation::{Mutation, mutated};
use annulus_cluster::data_plane::event::Now as ProtocolNow;
use annulus_cluster::placement::route::Routes;
use annulus_engine as engine;
use annulus_engine::{Commit, Completion, Disk, Engine, Key, Need};
use annulus_object::value::transaction::IntentOutline;
use annulus_object::{ObjectView, SiblingRef, value};
use annulus_replica_store::ReplicaStore;

use super::core::{Core, Now, quarter_of_memory};
use super::slab::Slab;
use crate::commands::draft::Change;
use crate::limits;
use crate::node::telemetry::core_facts::{CoreFacts, LinkFact};
use crate::node::telemetry::metrics::Metric;
use admission::Iterations;
use answers::FAILED_WRITE;
use cart_cache::CartCache;
use escalation::Escalations;
use folds::Folds;
use held_listings::HeldListings;
use jobs::ExecutionJobs;
use key_queue::KeyQueues;
use operations::Operations;
use own_writes::OwnWrites;
use proposer_ids::ProposerIds;
use purge::{FlushPause, Purge};
use readings::{Reading, Readings};
use replication::{Life, Replication};
use request::{Parked, Reply, ReplyTo, Request};
use scan::Scans;
use snapshot_inbox::SnapshotInbox;
use standalone::LocalBatches;
use task_queues::TaskQueues;
use trees::Trees;
use waiters::Waiters;
use waiting::CommitWaiters;
use watches::Watches;
use worker::Worker;

pub use answers::Answers;
pub(super) use answers::move_reply;
pub use engine_key::Fetched;

/// The parts of a core that follow its writes.
#[derive(Default)]
pub(super) struct Observers {
    purge: Purge,
    folds: Folds,
    field_timers: field_timers::FieldTimers,
    intents: stored_intents::StoredIntents,
    pub(super) waiters: Waiters,
    pub(super) watches: Watches,
    pub(super) tracking: tracking::Tracking,
    /// Some key is awaited, watched or tracked. Commands test this instead of the tables.
    has_interest: bool,
}

/// A write that a core stores.
#[derive(Clone, Copy)]
enum Applied<'a> {
    /// The change of a standalone batch.
    Local(&'a Change),
    /// An object from the replication protocol.
    Replicated(&'a [u8]),
}

impl Observers {
    /// Notes a deferred write or an intent among the versions of a replicated object.
    #[inline(always)]
    fn on_version_stored(&mut self, key: &Key<'_>, object: ObjectView<'_>, version: &SiblingRef<'_>) {
        let Some(typed) = version.value.filter(|stored| value::is_typed(stored)) else { return };
        if value::is_deferred(typed) {
            self.folds.on_deferred_write(key);
        } else if let Some(intent) = IntentOutline::decode(typed) {
            self.intents.on_store(key, object, version.dot, &intent);
        }
    }

    /// Runs on each replica that stores a write.
    #[inline(always)]
    fn on_applied(&mut self, key: &Key<'_>, write: Applied<'_>) {
        if let Applied::Replicated(object) = write {
            self.purge.on_store(key, object);
            let object = ObjectView::checked_before(object);
            match object.only_sibling() {
                Some(only) => self.on_version_stored(key, object, &only),
                None => object.siblings().for_each(|sibling| self.on_version_stored(key, object, &sibling)),
            }
        }
        if self.field_timers.is_on() {
            self.field_timers.on_applied(key, write);
        }
        if self.has_interest {
            self.waiters.on_write(key.hash);
            self.tracking.on_applied(key, write);
            // A delete changes nothing about a key that was absent.
            if !matches!(write, Applied::Local(Change::Delete)) {
                self.watches.on_write(key.hash);
            }
        }
    }

    /// Call this after adding or removing a waiter or a watch.
    pub(super) fn update_interest(&mut self) {
        self.has_interest = !self.waiters.is_empty() || !self.watches.is_empty() || self.tracking.has_interest();
    }
}

#[inline(always)]
fn prefetch_routes<'k>(core: &Core, keys: impl Iterator<Item = &'k Key<'k>>) {
    let routes = &*core.cluster.view.routes;
    for partition in keys.map(|key| key.partition).filter(|partition| routes.has(*partition)) {
        std::hint::black_box((routes.standing(partition).mark, routes.owners(partition).first().copied()));
    }
}

/// The command execution state of one core.
pub struct Execution<D: Disk> {
    pub(super) store: ReplicaStore<D>,
    pub(super) replication: Replication,
    queues: KeyQueues,
    operations: Operations,
    tasks: TaskQueues,
    escalations: Escalations,
    own_writes: OwnWrites,
    pub(super) cart_cache: CartCache,
    pub(super) local: LocalBatches,
    pub(super) trees: Trees,
    pub(super) transactions: transaction::Transactions,
    pub(super) worker: Worker,
    pub(super) observers: Observers,
    flush_pause: FlushPause,
    proposer_ids: ProposerIds,
    removals: removals::RemovalChecks,
    commits: CommitWaiters,
    readings: Readings,
    pub(super) memory_waiters: Slab<memory_waiters::MemoryWaiter>,
    scans: Scans,
    held_listings: HeldListings,
    jobs: ExecutionJobs<D>,
    snapshot: SnapshotInbox,
    /// Commands that stalled on full engine buffers or the protocol's in-flight limit, in order.
    stalled: VecDeque<Parked>,
    /// The bytes of the commands that may wait in key queues and for batches.
    queued_bytes_max: usize,
    /// Since when only repair writes have been waiting for the log.
    repairs_since_us: Option<u64>,
    iterations: Iterations,
}

// The released type is unwind safe. The `LongCommand` of its worker would remove the auto trait.
impl<D: Disk + UnwindSafe> UnwindSafe for Execution<D> where D::File: UnwindSafe + RefUnwindSafe {}

impl<D: Disk> Execution<D> {
    /// Creates the execution state over a recovered engine.
    pub fn new(core: &Core, engine: Engine<D>, life: Life) -> Self {
        let durability = engine.durability();
        let start = life.start(&core.node, engine.value_bytes_max());
        let mut trees = Trees::new(core, life.session);
        if core.node.refilling.is_under_way() && engine.anchor_count() > 0 {
            trees.audits.request_all();
        }
        Self {
            store: ReplicaStore::new(engine, durability),
            replication: Replication::new(start),
            queues: KeyQueues::default(),
            operations: Operations::default(),
            tasks: TaskQueues::default(),
            escalations: Escalations::default(),
            own_writes: OwnWrites::default(),
            cart_cache: CartCache::new(core.node.config.memory_limit_bytes / u64::from(core.map.cores())),
            local: LocalBatches::default(),
            trees,
            transactions: transaction::Transactions::new(core, life.session),
            observers: Observers::default(),
            flush_pause: FlushPause::default(),
            proposer_ids: ProposerIds::default(),
            removals: removals::RemovalChecks::default(),
            worker: Worker::new(),
            commits: CommitWaiters::default(),
            readings: Readings::default(),
            memory_waiters: Slab::default(),
            scans: Scans::default(),
            held_listings: HeldListings::default(),
            jobs: ExecutionJobs::new(),
            snapshot: SnapshotInbox::default(),
            stalled: VecDeque::new(),
            queued_bytes_max: (quarter_of_memory(&core.node) / 2)
                .clamp(limits::QUEUED_COMMAND_BYTES_MIN, limits::QUEUED_COMMAND_BYTES_MAX),
            repairs_since_us: None,
            iterations: Iterations::default(),
        }
    }

    /// The core's storage engine.
    pub fn engine(&self) -> &Engine<D> {
        self.store.engine()
    }

    /// The core's storage engine, mutably.
    pub fn engine_mut(&mut self) -> &mut Engine<D> {
        self.store.engine_mut()
    }

    /// Whether the protocol has nothing in flight, for clients or for other nodes.
    pub fn is_idle(&self) -> bool {
        self.replication.is_idle()
            && self.queues.is_empty()
            && self.tasks.is_empty()
            && self.escalations.is_empty()
            && self.trees.is_idle()
            && self.worker.is_idle()
            && self.transactions.is_idle()
    }

    /// Whether this core coordinates no command, round or transaction. It may still work as a replica.
    pub(super) fn has_no_requests(&self) -> bool {
        self.replication.has_no_requests() && self.tasks.is_empty() && self.transactions.is_idle()
    }

    /// Refuses the transactions and Paxos rounds that have not begun, from now on: their clients were cut off, and each
    /// could wait for its own deadline.
    pub(super) fn refuse_backlog(&mut self) {
        if !mutated(Mutation::ShutdownRunsBacklog) {
            self.transactions.close();
            self.tasks.close();
        }
    }

    /// The node's time: the wall clock, unless that is far from the time on which a majority of members last agreed.
    #[inline]
    pub fn judge_time(&self, now: Now) -> u64 {
        self.replication.shard().judge_time(ProtocolNow { unix_ms: now.unix_ms, steady_us: now.steady_ns / 1000 })
    }

    /// Whether all of the protocol's messages and replies have been sent.
    pub fn is_carried_out(&self) -> bool {
        self.replication.is_carried_out()
    }

    /// Whether commands wait for capacity. Callers must then send no more.
    pub fn is_stalled(&self) -> bool {
        !self.stalled.is_empty() && !self.operations.uses_reserve
    }

    /// Whether new input waits for earlier work. Commands that have waited for their key get the room in the admission window
    /// first, and checkpoints must free their memory.
    #[inline]
    pub(super) fn has_backlog(&self) -> bool {
        self.queues.ready_count() > 0 && !self.has_room() || self.trees.has_backlog() || self.worker.has_backlog()
    }

    /// Lets commands overtake the stalled ones and use the reserve, until [`Execution::close_reserve`] or until one
    /// stalls. Their connection must have no other command in flight. Returns false if the reserve is full.
    pub(super) fn open_reserve(&mut self) -> bool {
        self.operations.uses_reserve = true;
        self.operations.uses_reserve = self.has_room() && self.has_room_to_wait();
        self.operations.uses_reserve
    }

    /// Admits commands through the window again.
    #[inline]
    pub(super) fn close_reserve(&mut self) {
        self.operations.uses_reserve = false;
    }

    /// This core's replication state, as commands report it.
    pub fn facts(&self, links: Vec<LinkFact>) -> CoreFacts {
        CoreFacts::of(self.replication.shard(), &self.store, links)
    }

    /// A key of this core, with its hash.
    #[inline]
    pub fn key<'k>(&self, bytes: &'k [u8], partition: u16) -> Key<'k> {
        self.store.engine().key(bytes, partition)
    }

    /// Prefetches several keys at once: cache misses are most of the cost of a small command.
    pub fn warm<'k, Keys: Iterator<Item = &'k Key<'k>>>(&self, keys: impl Fn() -> Keys) {
        self.store.engine().warm_keys(Need::Write, keys);
    }

    /// Prefetches as much of several keys as `need` requires, and in a cluster their routes.
    #[inline]
    pub(super) fn prefetch<'k, Keys: Iterator<Item = &'k Key<'k>>>(
        &self,
        core: &Core,
        need: Need,
        keys: impl Fn() -> Keys,
    ) {
        self.store.engine().warm_keys(need, &keys);
        if !core.cluster.is_standalone() {
            prefetch_routes(core, keys());
        }
    }

    /// Prefetches what digest requests need of their keys. They compare one dot, and read no context.
    #[inline]
    pub(super) fn prefetch_for_digests(&self, core: &Core, keys: &[Key<'_>]) {
        self.store.engine().warm_entries(keys);
        prefetch_routes(core, keys.iter());
    }

    /// Prefetches what accepts need of their keys. All Paxos writes share one actor, so few of these keys have a context.
    #[inline]
    pub(super) fn prefetch_for_accepts(&self, keys: &[Key<'_>]) {
        self.store.engine().warm_entries(keys);
        self.replication.prefetch_promises(keys.iter().map(|key| key.hash));
    }

    /// Runs a command on keys. Its reply goes into `out`, or later to `to`.
    #[inline]
    pub fn run(&mut self, core: &mut Core, request: &Request<'_>, to: ReplyTo, out: &mut Vec<u8>) -> Reply {
        if self.is_stalled() {
            return self.stall(request.park(to));
        }
        match request.key {
            Some(_) => self.run_on_key(core, request, to, out),
            None => self.list(core, request, to, out),
        }
    }

    /// Queues a command until there is capacity.
    pub fn stall(&mut self, parked: Parked) -> Reply {
        self.close_reserve();
        self.stalled.push_back(parked);
        Reply::Later
    }

    /// Whether the protocol accepts one more command, in addition to the rounds that are about to begin.
    #[inline(always)]
    fn has_room(&self) -> bool {
        self.has_room_for(1 + self.tasks.due().len())
    }

    #[inline(always)]
    fn has_room_for(&self, requests: usize) -> bool {
        self.operations.has_room_for(requests) && self.replication.has_room()
    }

    /// Handles a record that was read from disk.
    fn on_read(&mut self, core: &mut Core, answers: &mut impl Answers, token: u64, result: &Fetched) {
        match self.readings.end(token) {
            Reading::Scan { scan, place } => self.on_scan_read(core, answers, scan, place, result),
            Reading::Removal(removal) => self.removals.on_name_read(core, removal, result),
            Reading::Pinned => self.on_pinned_read(core, result),
            Reading::Job(job) | Reading::Inspection(job) => job.send(result.clone()),
            Reading::Batch(hash) => self.continue_loading(core, answers, hash, Some(result)),
            Reading::Command(command) => self.on_fetched(core, answers, command, result),
        }
    }

    /// Takes the stalled commands for a retry, if there may be capacity. Return those that do not run with
    /// [`Execution::stall_again`].
    pub fn take_stalled(&mut self) -> VecDeque<Parked> {
        // Without capacity each command would be copied only to stall again.
        if self.stalled.is_empty() || !self.has_room() || !self.has_room_to_wait() {
            VecDeque::new()
        } else {
            std::mem::take(&mut self.stalled)
        }
    }

    /// Whether a command of a cluster node has stalled, and the admission window has room for it by now.
    #[inline]
    pub(super) fn can_retry_stalled(&self, core: &Core) -> bool {
        let is_on_key = self.stalled.front().is_some_and(|first| first.row.key_argument().is_some());
        is_on_key && !core.cluster.is_standalone() && self.has_room() && self.has_room_to_wait()
    }

    /// The memory of the commands that wait for their key, and of the open batches.
    pub(super) fn queued_bytes(&self) -> usize {
        self.queues.waiting_bytes() + self.tasks.bytes + self.local.open_bytes()
    }

    /// A number that grows with each command whose reply waits for the log.
    #[inline]
    pub(super) fn commit_waiters(&self) -> usize {
        self.commits.len() + self.local.commands
    }

    /// The number of records that are being read from the disk.
    #[inline]
    pub(super) fn disk_reads(&self) -> usize {
        self.readings.len()
    }

    /// The size of the admission window.
    pub(super) fn window_size(&self) -> usize {
        self.operations.window.size()
    }

    /// Adapts the admission window to the latency of recent requests.
    #[inline]
    pub(super) fn adjust_window(&mut self, core: &Core) {
        self.operations.adjust_window(core.now_us(), self.queues.waiting_count());
    }

    /// Puts back the commands that were not retried, behind those that stalled again, which are older.
    pub fn stall_again(&mut self, mut waiting: VecDeque<Parked>) {
        self.stalled.append(&mut waiting);
    }

    /// Whether a command on all keys has to wait. On a standalone node it must see the effects of earlier commands,
    /// including those that wait for a record. In a cluster, where they may wait for another node, it sees the current
    /// state. It waits for no escalated script, which may itself wait for a listing.
    pub fn must_wait_for_keys(&self, core: &Core) -> bool {
        core.cluster.is_standalone() && (self.queues.len() != self.escalations.held_queues || self.local.has_open())
    }

    /// Holds back a reply until the commit that it depends on is durable.
    pub fn wait_for_commit(&mut self, commit: Commit, to: ReplyTo, reply: &[u8]) {
        self.commits.push(commit, to, reply);
    }

    /// Handles the completion of one of the engine's file operations.
    pub fn on_disk(&mut self, core: &mut Core, answers: &mut impl Answers, completion: Completion) {
        self.store.engine_mut().set_time(core.now_us());
        self.store.on_completion(completion, core.protocol_now());
        self.take_ended(core, answers);
    }

    /// Handles the completion of the engine's background work.
    pub fn on_work_done(&mut self, core: &mut Core, answers: &mut impl Answers, done: engine::WorkDone<D>) {
        self.store.engine_mut().set_time(core.now_us());
        self.store.on_work_done(done, core.protocol_now());
        self.take_ended(core, answers);
    }

    /// The engine's next background job.
    pub fn next_work(&mut self) -> Option<engine::Work<D>> {
        self.store.next_work()
    }

    /// Housekeeping of the store.
    pub fn tick(&mut self, core: &mut Core, answers: &mut impl Answers) {
        self.store.engine_mut().set_time(core.now_us());
        // A process's first view does not describe the cluster yet.
        let awaits_members = core.node.control.is_some() && core.cluster.view.number <= 1;
        self.store.engine_mut().pause_expiry(awaits_members || self.replication.shard().awaits_clocks());
        self.store.tick(core.store_now());
        self.replication.follow_admission(self.store.engine());
        self.local.is_gate_closed = core.cluster.is_standalone() && core.node.transaction_gate.is_closed();
        self.transactions.tick_redo(self.store.engine_mut());
        self.tick_folds(core);
        self.tick_removals(core);
        self.tick_field_timers(core);
        self.reread_watched(core);
        self.observers.intents.tick(core.now_us(), self.store.engine());
        self.cart_cache.expire(core.now.unix_ms, core.cluster.view.dead);
        if !core.cluster.is_standalone() {
            let now = core.protocol_now();
            core.collections.field_expiry.cluster_time_ms = self.replication.shard().cluster_time_ms(now).or(Some(0));
        }
        self.tick_trees(core);
        self.run_jobs(core, answers);
        self.take_ended(core, answers);
    }

    /// Starts the log write. All writes of this iteration share one group commit.
    pub fn write_log(&mut self, core: &Core) {
        self.local.has_unlogged = false;
        self.store.end_turn(core.protocol_now());
    }

    /// Whether the log write is deferred because it would hold only repairs. A bootstrapping node receives every write
    /// as a repair, and a commit for each would cost as much as for a write that counts towards W.
    pub fn gathers_repairs(&mut self, core: &Core) -> bool {
        let now_us = core.now_us();
        let since_us = self.repairs_since_us.take();
        if self.store.has_only_repairs() && self.commits.is_empty() {
            let is_recent = |since_us: &u64| u128::from(now_us - since_us) < limits::REPAIRS_GATHER.as_micros();
            self.repairs_since_us = Some(since_us.unwrap_or(now_us)).filter(is_recent);
        }
        self.repairs_since_us.is_some()
    }

    /// Handles an engine event: a commit, or the result of a read or snapshot that this core started.
    fn on_engine_event(&mut self, core: &mut Core, answers: &mut impl Answers, event: engine::Event) {
        match event {
            engine::Event::Durable(commit) => {
                self.trees.on_commit_of_trees(commit, true);
                self.transactions.on_log_commit(commit, true);
                core.notifier.on_log_commit(commit, true);
                while let Some((to, reply)) = self.commits.pop_durable(commit) {
                    move_reply(answers, core, to, reply);
                }
            }
            engine::Event::Failed(commit) => {
                self.local.failed_commits += 1;
                self.trees.on_commit_of_trees(commit, false);
                self.transactions.on_log_commit(commit, false);
                core.notifier.on_log_commit(commit, false);
                self.observers.tracking.invalidate_all(core, "a log write has failed");
                tracing::error!(
                    core = core.number,
                    commit = commit.ordinal,
                    "a log write failed; its clients are told"
                );
                while let Some((to, _)) = self.commits.pop_durable(commit) {
                    answers.reply(core, to, FAILED_WRITE);
                }
            }
            engine::Event::Read { token, result } => self.on_read(core, answers, token, &result),
            engine::Event::Snapshot(result) => self.snapshot.on_end(result.map_err(|error| error.to_string())),
            engine::Event::NeedIncarnation
            | engine::Event::ReadOnly
            | engine::Event::Records { .. }
            | engine::Event::Taken { .. } => unreachable!("the store tells of these itself"),
        }
    }

    /// Reports the duration of an event-loop iteration to the admission controller.
    #[inline]
    pub(super) fn note_iteration(&mut self, core: &Core, took_us: u64) {
        self.operations.window.on_iteration(took_us);
        let local = core.counts.get(Metric::ReceivedBytes) + core.counts.get(Metric::MeshReceived);
        let served = local + self.replication.shard().peer_requests();
        if let Some(wait_us) = self.iterations.client_wait_us(served, took_us) {
            self.engine_mut().note_client_iteration(wait_us);
        }
    }
}
