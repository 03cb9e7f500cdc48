//! The participant's side of a lock (rule TX1). A lock is a task in its key's queue. It loads the key like any batch, lends
//! a copy to the coordinator, and keeps the queue waiting. In a cluster it is a prepared CASPaxos round, unless it is
//! `optimistic`.
//!
//! Invariant: every request is answered once, and only the coordinator ends a lock that it was granted.

mod granted_keys;
mod intents;
mod optimistic;

use std::collections::BTreeMap;
use std::sync::Arc;

use annulus_cluster::data_plane::effect::{Failure, Reach};
use annulus_cluster::paxos::Contention;
use annulus_engine::{Disk, Key};
use annulus_object::keyspace::{Conflicts, Keyspaces, Policy};
use annulus_object::value::tree::TreeId;
use annulus_object::{Clock, Dot, Fullness, KeyMap};
use smallvec::SmallVec;

use super::message::{BatchRef, Message};
use super::{BatchMemory, CleanupWaiter, Transactions, refusal, refusal_of};
use crate::commands::call::{self, NotLoaded, Stop};
use crate::commands::consistency::ClientOptions;
use crate::commands::detached::DetachedKey;
use crate::commands::draft::{Source, string_of};
use crate::commands::paged::{OpenTree, Paging};
use crate::commands::read_object::ReadObject;
use crate::commands::transaction::{LockedKey, Refusal, RefusalKind};
use crate::node::core_map::CoreMap;
use crate::node::shared::tracking::ClientRef;
use crate::shard::core::Core;
use crate::shard::execution::acceptors::has_majority;
use crate::shard::execution::batch::Missing;
use crate::shard::execution::deferred::has_versions;
use crate::shard::execution::engine_key::EngineKey;
use crate::shard::execution::owned_key::{OwnedKey, locate};
use crate::shard::execution::paxos::Round;
use crate::shard::execution::request::Target;
use crate::shard::execution::task::{CommitMode, Task, TaskKind};
use crate::shard::execution::task_queues::{BatchState, TaskQueues};
use crate::shard::execution::tracking::ReadVersion;
use crate::shard::execution::trees::{FetchAccount, TreeSource, paging};
use crate::shard::execution::{Answers, Execution, Fetched};
pub(super) use granted_keys::GrantedKeys;
use intents::Voting;

/// The interval between the renewals of an awaited lock.
const RENEWAL_US: u64 = 100_000;
/// Other locks are renewed at about this many per interval, but each at least every so many intervals.
const RENEWALS_MAX: u64 = 64;
const INTERVALS_MAX: u64 = 40;
/// The table of locks keeps room for so many after a large transaction.
const KEPT_CAPACITY: usize = 1024;

pub(super) struct LockRequest {
    pub(super) batch: BatchRef,
    pub(super) key: OwnedKey,
    pub(super) options: ClientOptions,
    /// The read has to show the last writes of these clients.
    pub(super) clients: Arc<[u64]>,
    pub(super) fails_fast: bool,
    /// The lock needs no lease, if the key allows that.
    pub(super) is_optimistic: bool,
    pub(super) memory: BatchMemory,
}

/// A granted lock, as the coordinator sees it.
pub(super) struct Grant {
    key: LockedKey,
    bytes: usize,
    expires_at_ms: Option<u64>,
    read_ms: u64,
    highest: Clock,
    is_local: bool,
    /// See [`EngineKey::versioned_original`].
    original: Option<Dot>,
    /// For client tracking, while the node has any.
    version: Option<Box<ReadVersion>>,
}

impl Grant {
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// The key's tree, which goes back to the participant if the lock is not needed.
    pub(super) fn into_tree(self) -> Option<Box<OpenTree>> {
        self.key.source.tree
    }

    /// Copies a key, and moves its tree.
    fn of<D: Disk>(
        source: &mut TreeSource<'_, D>,
        policy: &Policy,
        fullness: Option<Fullness>,
        read_ms: u64,
    ) -> Result<Self, Stop> {
        let object = source.object;
        source.merges = policy.conflicts == Conflicts::Merge || object.is_some_and(|object| has_versions(&object));
        let value = source.value()?;
        let is_string = value.as_ref().is_some_and(|value| string_of(value.bytes).is_ok());
        let (bytes, expires_at_ms) = value.map_or((0, 0), |value| (value.bytes.len(), value.expires_at_ms));
        let mut key = LockedKey {
            source: DetachedKey::of(source),
            default_ttl_ms: policy.default_expiry_ms(read_ms).saturating_sub(read_ms),
            tracks_additions: source.merges && object.is_some(),
            growth_limit: fullness.map(|fullness| source.growth_limit(fullness)),
        };
        let original = if is_string && object.is_none() { source.key.versioned_original()? } else { None };
        source.load_recent_segments();
        key.source.tree = source.take_tree();
        let highest = object.map_or(source.key.engine.clock(), |object| object.highest());
        let expires_at_ms = (expires_at_ms != 0).then_some(expires_at_ms);
        Ok(Self { key, bytes, expires_at_ms, read_ms, highest, is_local: object.is_none(), original, version: None })
    }
}

/// A participant's answer to the request to prepare its key.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Vote {
    pub(super) failure: Option<Failure>,
    /// An acceptor has a plain version that the batch has not read.
    pub(super) has_unread: bool,
    /// The key may have an intent, so the participant awaits the decision.
    pub(super) has_intent: bool,
}

/// A granted lock, as the participant sees it.
struct HeldLock {
    batch: BatchRef,
    round: Round,
    /// The result of the prepare, without an intent.
    object: Vec<u8>,
    reach: Reach,
    read_ms: u64,
    voting: Option<Voting>,
    is_awaited: bool,
    /// Its round has given up its lease after the read.
    is_optimistic: bool,
    /// A log write has failed since the key was copied.
    is_stale: bool,
    lent_tree: Option<TreeId>,
    original: Option<Dot>,
    version: Option<Box<ReadVersion>>,
    renewed_us: u64,
}

impl HeldLock {
    fn new(batch: BatchRef, round: Round, grant: &Grant) -> Box<Self> {
        Box::new(Self {
            lent_tree: grant.key.source.tree.as_ref().map(|open| open.tree.id()),
            original: grant.original,
            version: grant.version.clone(),
            ..Self::of_round(batch, round, grant.read_ms)
        })
    }

    fn of_round(batch: BatchRef, round: Round, read_ms: u64) -> Self {
        Self {
            batch,
            round,
            object: Vec::new(),
            reach: Reach::Owners,
            read_ms,
            voting: None,
            is_awaited: false,
            is_optimistic: false,
            is_stale: false,
            lent_tree: None,
            original: None,
            version: None,
            renewed_us: 0,
        }
    }
}

#[derive(Clone, Copy)]
struct Requester {
    batch: BatchRef,
    is_optimistic: bool,
}

#[derive(Default)]
struct KeyLocks {
    /// The batches that hold or await the key, in order.
    batches: SmallVec<[Requester; 1]>,
    held: Option<Box<HeldLock>>,
}

/// The locks on a core's keys, by their hashes.
#[derive(Default)]
pub(super) struct Locks {
    keys: KeyMap<KeyLocks>,
    /// The keys whose rounds may have a lease to renew.
    leased: KeyMap<()>,
    /// The optimistic locks that prepare again, for their votes.
    relocks: BTreeMap<u128, optimistic::Relock>,
    next_renewal_us: u64,
}

impl Locks {
    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.keys.is_empty()
    }

    /// Whether a batch holds or awaits a key.
    pub(super) fn has(&self, hash: u128) -> bool {
        self.keys.contains_key(&hash)
    }

    /// Takes a held lock, until [`Locks::keep`] or [`Execution::end_lock`].
    fn take(&mut self, hash: u128) -> Box<HeldLock> {
        self.keys.get_mut(&hash).and_then(|key| key.held.take()).expect("the coordinator holds the lock")
    }

    fn keep(&mut self, held: Box<HeldLock>) {
        let key = self.keys.get_mut(&held.round.hash).expect("the lock was requested");
        assert!(key.held.replace(held).is_none(), "one batch holds a key");
    }

    pub(super) fn mark_stale(&mut self) {
        for held in self.keys.values_mut().filter_map(|key| key.held.as_mut()) {
            held.is_stale = true;
        }
    }

    pub(super) fn is_stale(&self, hash: u128) -> bool {
        self.keys[&hash].held.as_ref().is_some_and(|held| held.is_stale)
    }

    /// The DYN.PUT that has written a locked key's value, on a standalone node.
    pub(super) fn versioned_original(&self, hash: u128) -> Option<Dot> {
        self.keys[&hash].held.as_ref()?.original
    }

    fn remove(&mut self, hash: u128, batch: BatchRef) {
        let Some(key) = self.keys.get_mut(&hash) else { return };
        key.batches.retain(|other| other.batch != batch);
        if key.batches.is_empty() {
            self.keys.remove(&hash);
        }
        if self.keys.is_empty() {
            self.keys.shrink_to(KEPT_CAPACITY);
            self.leased.shrink_to(KEPT_CAPACITY);
        }
    }
}

impl Transactions {
    /// Whether a key's rounds bypass the admission window, which may be full of rounds that wait for the same batch.
    pub(in crate::shard::execution) fn is_urgent(&self, hash: u128) -> bool {
        self.locks.has(hash) || self.reads.rereads_key(hash)
    }

    /// The tree of a key that a batch holds. The batch may write the root again, even if the stored one has expired.
    pub(in crate::shard::execution) fn lent_tree(&self, hash: u128) -> Option<TreeId> {
        self.locks.keys.get(&hash)?.held.as_ref()?.lent_tree
    }

    fn remove_lock(&mut self, hash: u128, batch: BatchRef) {
        self.locks.remove(hash, batch);
        self.cleanups.on_unlocked(hash);
    }

    pub(super) fn refuse_lock(&mut self, batch: BatchRef, key: &Key<'_>, refusal: Refusal) {
        self.remove_lock(key.hash, batch);
        if let Some(relock) = self.locks.take_relock(key.hash, batch) {
            let failure = if refusal.kind == RefusalKind::NoQuorum { Failure::NoReplicas } else { Failure::Busy };
            return self.veto_relock(key.hash, relock, failure);
        }
        self.mailbox
            .send(batch.core, Message::Locked { number: batch.number, key: OwnedKey::of(key), grant: Err(refusal) });
    }

    fn report(&mut self, batch: BatchRef, hash: u128, contention: Contention) {
        self.mailbox.send(batch.core, Message::Contended { number: batch.number, hash, contention });
    }

    fn report_awaited(&mut self, hash: u128) {
        if let Some(held) = self.locks.keys.get_mut(&hash).and_then(|key| key.held.as_mut())
            && !std::mem::replace(&mut held.is_awaited, true)
        {
            let batch = held.batch;
            self.report(batch, hash, Contention::Awaited);
        }
    }

    /// Returns the tree of a locked key to its coordinator.
    pub(in crate::shard::execution) fn on_tree_fetched(
        &mut self,
        hash: u128,
        tree: Box<OpenTree>,
        refusal: Option<Refusal>,
    ) {
        let BatchRef { core, number } = self.locks.keys[&hash].held.as_ref().expect("a lock outlasts its fetch").batch;
        self.mailbox.send(core, Message::Fetched { number, hash, tree, refusal });
    }

    /// Handles a notice about a key's current round.
    pub(in crate::shard::execution) fn on_contention(
        &mut self,
        tasks: &mut TaskQueues,
        hash: u128,
        contention: Contention,
    ) {
        if tasks.state(hash).is_none() {
            return;
        }
        tasks.of(hash).contention = Some(contention);
        match (contention, self.locks.keys.get(&hash).map(|key| key.batches[0].batch)) {
            (Contention::Blocked, Some(first)) => self.report(first, hash, contention),
            (Contention::Blocked, None) => {}
            (Contention::Awaited, _) => self.report_awaited(hash),
        }
    }
}

/// Locks the free keys of a standalone coordinator's own core at once, also in the middle of a script.
pub(super) struct Lender<'a, D: Disk> {
    execution: &'a mut Execution<D>,
    batch: BatchRef,
    /// `None` in a cluster.
    keyspaces: Option<Arc<Keyspaces>>,
    map: CoreMap,
    paging: Paging,
    has_tracking_clients: bool,
    now_ms: u64,
}

impl<D: Disk> Lender<'_, D> {
    pub(super) fn locate<'n>(&self, name: &'n [u8]) -> Option<Key<'n>> {
        self.keyspaces.is_some().then(|| locate(name, self.map.partitions(), &self.execution.engine().hash_key()))
    }

    pub(super) fn try_lock(&mut self, key: &Key<'_>, memory: &BatchMemory) -> Option<Grant> {
        let Execution { store, trees, tasks, observers, transactions, operations, .. } = &mut *self.execution;
        let policy = self.keyspaces.as_ref()?.policy(key.bytes);
        if self.map.core_of(key.partition) != self.batch.core
            || tasks.state(key.hash).is_some()
            || operations.is_writing(key.hash)
        {
            return None;
        }
        let record = store.engine().describe(key, self.now_ms);
        if record.is_some_and(|record| !memory.try_add_record(key.hash, record.record_bytes)) {
            return None;
        }
        let fullness = store.engine().fullness();
        let mut source = TreeSource::new(EngineKey::new(store.engine_mut(), key, self.now_ms), trees, self.paging);
        source.generation = observers.watches.generation(key.hash);
        let version = observers.tracking.on_locked(&mut source, self.has_tracking_clients);
        let grant = Grant { version, ..Grant::of(&mut source, policy, fullness, self.now_ms).ok()? };
        let task = Task::internal(
            Target { key: *key, options: ClientOptions::internal(), policy },
            TaskKind::Lock(self.batch),
        );
        let held = HeldLock::new(self.batch, Round::new(key.hash, [task].into(), CommitMode::Local), &grant);
        tasks.begin(key.hash, BatchState::Locked);
        let requester = Requester { batch: self.batch, is_optimistic: false };
        transactions.locks.keys.insert(key.hash, KeyLocks { batches: [requester].into(), held: Some(held) });
        Some(grant)
    }
}

impl<D: Disk> Execution<D> {
    pub(super) fn lender(&mut self, core: &Core, batch: BatchRef) -> Lender<'_, D> {
        let keyspaces = core.cluster.is_standalone().then(|| Arc::clone(&core.cluster.keyspaces));
        Lender {
            execution: self,
            batch,
            keyspaces,
            map: core.map.clone(),
            paging: paging(core),
            has_tracking_clients: core.node.tracking.clients.get() > 0,
            now_ms: core.now.unix_ms,
        }
    }

    pub(super) fn on_lock(&mut self, core: &Core, request: &LockRequest) {
        let batch = request.batch;
        let key = request.key.borrow();
        let writes =
            request.clients.iter().filter_map(|client| Some((self.own_writes.last(*client, key.hash)?.dot, *client)));
        let options = ClientOptions {
            client: writes.max().map_or(request.options.client, |(_, client)| client),
            ..request.options
        };
        let target = Target { key, options, policy: core.cluster.keyspaces.policy(key.bytes) };
        if request.fails_fast && !core.cluster.is_standalone() && !has_majority(core, target) {
            return self.transactions.refuse_lock(batch, &key, refusal_of(Failure::NoReplicas));
        }
        if !request.memory.try_add_record(key.hash, self.record_bytes(core, &key)) {
            // The coordinator finds the shortage in the account, and runs no command on this refusal.
            return self.transactions.refuse_lock(batch, &key, refusal_of(Failure::Busy));
        }
        self.tasks.push(Task::internal(target, TaskKind::Lock(batch)));
        let batches = &mut self.transactions.locks.keys.entry(key.hash).or_default().batches;
        batches.push(Requester { batch, is_optimistic: request.is_optimistic });
        if batches.len() > 1 || self.tasks.of(key.hash).contention == Some(Contention::Blocked) {
            self.transactions.report(batch, key.hash, Contention::Blocked);
            self.transactions.report_awaited(key.hash);
        }
    }

    /// Grants the lock of a round: on the object that it has prepared, or else on the engine's record.
    pub(in crate::shard::execution) fn grant_lock(
        &mut self,
        core: &mut Core,
        answers: &mut impl Answers,
        round: Round,
        prepared: Option<(ReadObject<'_>, Reach)>,
        fetched: Option<&Fetched>,
    ) {
        let TaskKind::Lock(batch) = round.tasks[0].kind else { unreachable!("the round is a lock") };
        let hash = round.hash;
        if let Some(relock) = self.transactions.locks.take_relock(hash, batch) {
            return self.on_relocked(core, round, relock, prepared.expect("only a cluster has optimistic locks"));
        }
        let object = prepared.map(|(object, _)| object);
        let grant = match self.copy_key(core, &round, object, fetched) {
            Ok(Ok(grant)) => grant,
            Ok(Err(refusal)) => {
                self.release(core, &round);
                self.transactions.on_task_failed(&round.tasks[0], refusal);
                return self.tasks.end_batch(hash);
            }
            Err(missing) => return self.postpone_lock(core, answers, round, missing),
        };
        let key = OwnedKey::of(&round.target().key);
        let mut held = HeldLock::new(batch, round, &grant);
        if let Some((object, reach)) = prepared {
            held.object = object.encoded().to_vec();
            held.reach = reach;
            held.renewed_us = core.now_us();
            if self.transactions.locks.may_be_optimistic(core, &held, &grant, &object) {
                self.release(core, &held.round);
                held.round.prepare = None;
                held.is_optimistic = true;
            } else {
                self.transactions.locks.leased.insert(hash, ());
            }
        }
        let queue = self.tasks.of(hash);
        let transactions = &mut self.transactions;
        queue.enter(BatchState::Locked);
        transactions.locks.keep(held);
        transactions
            .mailbox
            .send(batch.core, Message::Locked { number: batch.number, key, grant: Ok(Box::new(grant)) });
        if queue.contention == Some(Contention::Awaited) || transactions.locks.keys[&hash].batches.len() > 1 {
            transactions.report_awaited(hash);
        }
    }

    fn copy_key(
        &mut self,
        core: &Core,
        round: &Round,
        object: Option<ReadObject<'_>>,
        fetched: Option<&Fetched>,
    ) -> Result<Result<Grant, Refusal>, Missing> {
        if object.is_some_and(|object| object.needs_fold()) {
            return Err(Missing::Fold);
        }
        let Target { key, policy, .. } = round.target();
        let stops = round.tasks[0].stops;
        let now_ms = core.now.unix_ms;
        let fullness = match round.prepare {
            Some(prepare) => self.replication.fullness_of_round(prepare, key.hash),
            None => self.engine().fullness(),
        };
        let stored = EngineKey::new(self.store.engine_mut(), &key, now_ms).with_fetched(fetched);
        let mut source = TreeSource::new(stored, &mut self.trees, paging(core));
        source.object = object;
        source.generation = self.observers.watches.generation(key.hash);
        source.follow(stops);
        let version = self.observers.tracking.on_locked(&mut source, core.node.tracking.clients.get() > 0);
        match Grant::of(&mut source, policy, fullness, now_ms) {
            Ok(mut grant) => {
                // An intent has the redo log twice.
                let log_bytes_max = (source.key.engine.value_bytes_max() / 4).max(source.paging.checkpoint_bytes());
                let may_wait = object.is_some() && stops.may_shorten_log();
                if let Some(mut tree) =
                    grant.key.source.tree.take_if(|open| may_wait && open.tree.log_bytes() > log_bytes_max)
                {
                    tree.obstacle.is_log_full = true;
                    return Err(Missing::Tree(tree, None));
                }
                let value_dot =
                    |object: ReadObject<'_>| Some(Dot::of_change(object.visible()?.made_by().clock, now_ms));
                grant.key.source.new_id = object.map(|object| source.new_id(core, value_dot(object)));
                Ok(Ok(Grant { version, ..grant }))
            }
            Err(stop) => {
                let mut reply = Vec::new();
                let missing = |NotLoaded| source.key.plan.take().map_or(Missing::Fold, Missing::Record);
                call::stopped(stop, &mut reply, 0).map_err(missing)?;
                Ok(Err(Refusal { kind: RefusalKind::Other, reply }))
            }
        }
    }

    fn postpone_lock(&mut self, core: &mut Core, answers: &mut impl Answers, mut round: Round, missing: Missing) {
        self.release(core, &round);
        if !matches!(missing, Missing::Fold) {
            self.suspend(core, answers, round, missing);
        } else if self.discard_run(core, answers, &mut round) {
            let fold = self.transactions.cleanups.task(core, round.target().key, CleanupWaiter::Nobody);
            round.tasks.push_front(fold);
            self.tasks.retry(round.hash, round.tasks);
        }
    }

    /// Fetches pages under the lock, or a busy tree could change before each pass. A checkpoint needs a round of its own.
    pub(super) fn on_fetch(
        &mut self,
        core: &mut Core,
        answers: &mut impl Answers,
        hash: u128,
        mut tree: Box<OpenTree>,
        memory: BatchMemory,
    ) {
        let mut held = self.transactions.locks.take(hash);
        if tree.obstacle.is_log_full {
            self.tasks.of(hash).enter(BatchState::Loading);
            return self.postpone_lock(core, answers, held.round, Missing::Tree(tree, None));
        }
        let task = &mut held.round.tasks[0];
        core.start_timing();
        let prepared = self.trees.prepare_fetch(core, task, &mut tree);
        let partition = task.target().key.partition;
        task.stops.count_fetch(core);
        self.transactions.locks.keep(held);
        match prepared {
            Ok(()) => self.fetch(core, hash, partition, tree, FetchAccount::Transactions(memory)),
            Err(text) => self.transactions.on_tree_fetched(hash, tree, Some(refusal(RefusalKind::Other, &text))),
        }
    }

    /// Tracks a locked key for the clients that have read it.
    pub(super) fn on_track(
        &mut self,
        core: &Core,
        hash: u128,
        readers: &[ClientRef],
        is_written: bool,
        noloop_writer: Option<u64>,
    ) {
        let held = self.transactions.locks.take(hash);
        let key = held.round.target().key;
        for reader in readers {
            let version = if is_written { None } else { held.version.as_deref().cloned() };
            self.observers.tracking.on_read(Some(*reader), &key, version);
        }
        // In a cluster the intent and its cleanup are writes of the node.
        if let Some(client) = noloop_writer
            && core.cluster.is_standalone()
        {
            self.observers.expect_own_write(core, client, &key);
        }
        self.transactions.locks.keep(held);
    }

    /// Ends a lock, and takes back its tree.
    pub(super) fn unlock(&mut self, core: &Core, hash: u128, tree: Option<Box<OpenTree>>) {
        if let Some(tree) = tree {
            self.trees.cache.put(hash, tree);
        }
        let held = self.transactions.locks.take(hash);
        self.end_lock(core, &held);
    }

    fn end_lock(&mut self, core: &Core, held: &HeldLock) {
        self.release(core, &held.round);
        self.transactions.remove_lock(held.round.hash, held.batch);
        self.tasks.end_batch(held.round.hash);
    }

    pub(super) fn renew_locks(&mut self, core: &Core) {
        let locks = &mut self.transactions.locks;
        let now_us = core.now_us();
        if now_us < locks.next_renewal_us || core.cluster.is_standalone() {
            return;
        }
        locks.next_renewal_us = now_us + RENEWAL_US / 4;
        let intervals = (1 + locks.leased.len() as u64 / RENEWALS_MAX).min(INTERVALS_MAX);
        let mut due = Vec::new();
        locks.leased.retain(|hash, ()| {
            let Some(held) = locks.keys.get_mut(hash).and_then(|key| key.held.as_mut()) else { return false };
            let Some(prepare) = held.round.prepare else { return false };
            if now_us >= held.renewed_us + RENEWAL_US * if held.is_awaited { 1 } else { intervals } {
                held.renewed_us = now_us;
                due.push((prepare, *hash));
            }
            true
        });
        for (prepare, hash) in due {
            self.renew_lease(core, prepare, hash);
        }
    }
}
