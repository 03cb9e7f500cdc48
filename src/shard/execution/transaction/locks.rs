//! The participant's side of a lock (rule TX1). A lock is a task in its key's queue. It loads the key like any batch, lends
//! a copy to the coordinator, and keeps the queue waiting. In a cluster, its [`LockKind`] says how it deals with other nodes.
//!
//! Invariant: every request is answered once, and only the coordinator ends a lock that it was granted.

mod duplicates;
mod granted_keys;
mod intents;
mod lender;
mod optimistic;
mod own_copy;
mod validation;

use std::collections::BTreeMap;
use std::sync::Arc;

use annulus_cluster::data_plane::effect::{Failure, Reach};
use annulus_cluster::paxos::Contention;
use annulus_engine::{Disk, Key};
use annulus_object::keyspace::{Conflicts, Policy};
use annulus_object::value::compression;
use annulus_object::value::tree::TreeId;
use annulus_object::{Clock, Dot, Fullness, KeyMap};
use smallvec::SmallVec;

use super::coordinator::no_lease;
use super::message::{BatchRef, Message};
use super::{BatchMemory, CleanupWaiter, Transactions, refusal, refusal_of};
use crate::bugs;
use crate::commands::call::Stop;
use crate::commands::consistency::ClientOptions;
use crate::commands::detached::DetachedKey;
use crate::commands::draft::Source;
use crate::commands::paged::OpenTree;
use crate::commands::read_object::ReadObject;
use crate::commands::transaction::{LockedKey, Refusal, RefusalKind};
use crate::node::shared::tracking::ClientRef;
use crate::shard::core::Core;
use crate::shard::execution::acceptors::has_majority;
use crate::shard::execution::batch::Missing;
use crate::shard::execution::deferred::has_versions;
use crate::shard::execution::own_writes::OwnWrites;
use crate::shard::execution::owned_key::OwnedKey;
use crate::shard::execution::paxos::Round;
use crate::shard::execution::request::Target;
use crate::shard::execution::task::{Task, TaskKind};
use crate::shard::execution::task_queues::{BatchState, TaskQueues};
use crate::shard::execution::tracking::ReadVersion;
use crate::shard::execution::trees::{FetchAccount, TreeSource};
use crate::shard::execution::{Answers, Execution, Fetched};
pub(super) use granted_keys::GrantedKeys;
pub(super) use intents::PrepareRequest;
use intents::Voting;
pub(super) use lender::LockTerms;
use own_copy::AllowedUses;

/// The interval between the renewals of an awaited lock.
const RENEWAL_US: u64 = 100_000;
/// Other locks are renewed at about this many per interval, but each at least every so many intervals.
const RENEWALS_MAX: u64 = 64;
const INTERVALS_MAX: u64 = 40;
/// The table of locks keeps room for so many after a large transaction.
const KEPT_CAPACITY: usize = 1024;

/// How a lock of a cluster keeps other nodes from changing its key unnoticed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum LockKind {
    /// It is a prepared CASPaxos round, for whose lease they wait.
    Leased,
    /// It has given up that lease after its read: see `optimistic`.
    Optimistic,
    /// It has read only this node's copy: see `own_copy`.
    OwnCopy,
}

pub(super) struct LockRequest {
    pub(super) batch: BatchRef,
    pub(super) key: OwnedKey,
    pub(super) options: ClientOptions,
    /// The read has to show the last writes of these clients.
    pub(super) clients: Arc<[u64]>,
    pub(super) fails_fast: bool,
    /// The lock is leased if its key does not allow this kind.
    pub(super) kind: LockKind,
    pub(super) memory: BatchMemory,
}

/// The answer to a [`LockRequest`].
pub(super) struct LockReply {
    /// That of the attempt.
    pub(super) number: u64,
    pub(super) key: OwnedKey,
    pub(super) grant: Result<Grant, Refusal>,
}

/// A granted lock, as the coordinator sees it.
pub(super) struct Grant {
    key: LockedKey,
    bytes: usize,
    /// The length of its string, if that is compressed; else 0.
    decompressed_bytes: usize,
    expires_at_ms: Option<u64>,
    read_ms: u64,
    highest: Clock,
    is_local: bool,
    /// The DYN.PUT that has written the value, on a standalone node.
    original: Option<Dot>,
    /// For client tracking, while the node has any.
    version: Option<Box<ReadVersion>>,
    kind: LockKind,
    uses: AllowedUses,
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
        let is_string = value.as_ref().is_some_and(|value| annulus_object::value::is_string(value.bytes));
        let decompressed_bytes = value.and_then(|value| compression::plain_length(value.bytes)).unwrap_or(0);
        let (bytes, expires_at_ms) = value.map_or((0, 0), |value| (value.bytes.len(), value.expires_at_ms));
        let mut key = LockedKey {
            hash: source.key.key.hash,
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
        Ok(Self {
            key,
            bytes,
            decompressed_bytes,
            expires_at_ms,
            read_ms,
            highest,
            is_local: object.is_none(),
            original,
            version: None,
            kind: LockKind::Leased,
            uses: AllowedUses::ALL,
        })
    }
}

/// A participant's answer to the request to prepare or to validate its key.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Vote {
    pub(super) failure: Option<Failure>,
    /// A replica has a plain version that the batch has not read.
    pub(super) has_unread: bool,
    /// The key has no value, so one that has come and gone is noticed only while its tombstone lasts.
    pub(super) rests_on_absence: bool,
    pub(super) held: Held,
}

impl Vote {
    fn veto(failure: Failure) -> Self {
        Self { failure: Some(failure), ..Self::default() }
    }
}

/// The state of a lock after its vote.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Held {
    #[default]
    NoLonger,
    /// Its key is as the batch has read it.
    Unwritten,
    /// Its key is known to have that value only from this vote on, because it was written or read again.
    Rewritten,
    /// Its key may have an intent, so the participant awaits the decision.
    WithIntent,
}

/// A granted lock, as the participant sees it.
struct HeldLock {
    batch: BatchRef,
    round: Round,
    kind: LockKind,
    /// What it has read, without an intent.
    object: Vec<u8>,
    reach: Reach,
    read_ms: u64,
    /// The GC horizon at that read. A replica may still have older versions that were replaced.
    floor: Clock,
    /// It is an optimistic lock that has read its key a second time.
    is_relocked: bool,
    voting: Option<Voting>,
    /// The dot of its intent or rewrite, once that is chosen.
    written: Option<Dot>,
    /// It has reported a version that the batch has not read.
    has_unread: bool,
    is_awaited: bool,
    /// A log write has failed since the key was copied.
    is_stale: bool,
    lent_tree: Option<TreeId>,
    /// The trees whose pages were written for this key under the lock.
    duplicates: Vec<TreeId>,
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
            kind: grant.kind,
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
            floor: Clock::ZERO,
            is_relocked: false,
            voting: None,
            kind: LockKind::Leased,
            written: None,
            has_unread: false,
            is_awaited: false,
            is_stale: false,
            lent_tree: None,
            duplicates: Vec::new(),
            original: None,
            version: None,
            renewed_us: 0,
        }
    }
}

#[derive(Clone, Copy)]
struct Requester {
    batch: BatchRef,
    kind: LockKind,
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

    /// The kind of lock that a batch has asked for.
    fn requested(&self, hash: u128, batch: BatchRef) -> LockKind {
        let mut requesters = self.keys[&hash].batches.iter();
        requesters.find(|requester| requester.batch == batch).expect("the lock was requested").kind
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

    /// The trees whose root a batch may write to a key that it holds: the key's own, even if that has expired, and its duplicates.
    pub(in crate::shard::execution) fn lent_trees(&self, hash: u128) -> Vec<TreeId> {
        let Some(held) = self.locks.keys.get(&hash).and_then(|key| key.held.as_ref()) else { return Vec::new() };
        let duplicates = if bugs::DUPLICATE_SWEPT.is_on() { &[] } else { &held.duplicates[..] };
        held.lent_tree.iter().chain(duplicates).copied().collect()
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
        let reply = LockReply { number: batch.number, key: OwnedKey::of(key), grant: Err(refusal) };
        self.mailbox.send(batch.core, Message::Locked(Box::new(reply)));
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

/// The options of a lock, whose read has to show the last write of any of these clients.
fn options_of_last_writer(
    own_writes: &OwnWrites,
    options: ClientOptions,
    clients: &[u64],
    hash: u128,
) -> ClientOptions {
    let writes = clients.iter().filter_map(|client| Some((own_writes.last(*client, hash)?.dot, *client)));
    ClientOptions { client: writes.max().map_or(options.client, |(_, client)| client), ..options }
}

impl<D: Disk> Execution<D> {
    pub(super) fn on_lock(&mut self, core: &Core, request: &LockRequest) {
        let batch = request.batch;
        let key = request.key.borrow();
        let options = options_of_last_writer(&self.own_writes, request.options, &request.clients, key.hash);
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
        batches.push(Requester { batch, kind: request.kind });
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
        let fullness = match round.prepare {
            Some(prepare) => self.replication.fullness_of_round(prepare, hash),
            None => self.engine().fullness(),
        };
        let mut grant = match self.lender(core).copy_key(&round.tasks[0], object, fetched, fullness) {
            Ok(Ok(grant)) => grant,
            Ok(Err(refusal)) => return self.refuse_round(core, &round, refusal),
            Err(missing) => return self.postpone_lock(core, answers, round, missing),
        };
        let mut held = HeldLock::new(batch, round, &grant);
        if let Some((object, reach)) = prepared {
            held.object = object.encoded().to_vec();
            held.reach = reach;
            held.floor = self.engine().floor(held.round.target().key.partition);
            held.renewed_us = core.now_us();
            let is_optimistic = self.transactions.locks.requested(hash, batch) == LockKind::Optimistic;
            if is_optimistic && optimistic::is_possible(core, &grant, &object) {
                self.release(core, &held.round);
                held.round.prepare = None;
                held.kind = LockKind::Optimistic;
                grant.kind = LockKind::Optimistic;
            } else if self.transactions.locks.leased.len() < self.transactions.thresholds.leases_max {
                self.transactions.locks.leased.insert(hash, ());
            } else {
                if let Some(tree) = grant.into_tree() {
                    self.trees.cache.put(hash, tree);
                }
                return self.refuse_round(core, &held.round, no_lease());
            }
        }
        self.hand_out(held, grant);
    }

    /// Ends the round of a lock that is not granted.
    fn refuse_round(&mut self, core: &Core, round: &Round, refusal: Refusal) {
        self.release(core, round);
        self.transactions.on_task_failed(&round.tasks[0], refusal);
        self.tasks.end_batch(round.hash);
    }

    /// Keeps a lock that has had its turn, and sends its grant to the coordinator.
    fn hand_out(&mut self, held: Box<HeldLock>, grant: Grant) {
        let hash = held.round.hash;
        let BatchRef { core, number } = held.batch;
        let key = OwnedKey::of(&held.round.target().key);
        let queue = self.tasks.of(hash);
        let transactions = &mut self.transactions;
        queue.enter(BatchState::Locked);
        transactions.locks.keep(held);
        transactions.mailbox.send(core, Message::Locked(Box::new(LockReply { number, key, grant: Ok(grant) })));
        if queue.contention == Some(Contention::Awaited) || transactions.locks.keys[&hash].batches.len() > 1 {
            transactions.report_awaited(hash);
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
        if held.kind == LockKind::Leased && !self.transactions.locks.leased.is_empty() {
            self.transactions.locks.leased.remove(&held.round.hash);
        }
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
