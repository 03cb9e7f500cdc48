//! Replaces intents by their images, and then removes their entry from its commit record (rule TX10). The participants do
//! that after each decision. The sweeper does it for coordinators that have died: the scan of pinned keys finds their records.
//!
//! Invariant: an entry is removed only after a round on each of its keys, begun after the commit, has chosen a state without
//! its intent.

mod lone;

use std::collections::{BTreeMap, BTreeSet, VecDeque, hash_map};

use annulus_cluster::base::ids::ClientToken;
use annulus_cluster::base::mutation::{Mutation, mutated};
use annulus_engine::{Disk, Key};
use annulus_object::value::transaction::{BatchId, CommitRecord};
use annulus_object::{Dot, KeyMap};

use super::Transactions;
use super::byte_window::ByteWindow;
use super::commit_records::RecordChange;
use super::message::{BatchRef, Message};
use crate::commands::consistency::{ClientOptions, Count};
use crate::limits;
use crate::node::shared::memory_budget::Reservation;
use crate::shard::core::Core;
use crate::shard::execution::Execution;
use crate::shard::execution::acceptors::has_majority;
use crate::shard::execution::owned_key::{OwnedKey, owned_key};
use crate::shard::execution::paxos::Round;
use crate::shard::execution::protocol_requests::majority_quorum;
use crate::shard::execution::request::Target;
use crate::shard::execution::task::{Task, TaskKind};
use crate::shard::execution::task_queues::{BatchState, TaskQueues};
use crate::shard::execution::trees::PendingCheckpoint;

/// A cleanup waits this long for the key's next write, which makes it needless, and so much longer while the key is busy.
const DELAY_US: u64 = 5_000;
const BUSY_DELAY_US: u64 = 100_000;
/// As a due time, it stands for the end of the key's lock.
const UNLOCKED: u64 = u64::MAX;
const IN_FLIGHT_MAX: usize = 256;
/// The table of delayed cleanups keeps room for so many after a large batch.
const KEPT_CAPACITY: usize = 4096;

/// Who learns the result of a cleanup.
#[derive(Debug, Clone, Copy)]
pub(in crate::shard::execution) enum CleanupWaiter {
    Nobody,
    Entry(BatchRef),
    /// A plain read, which takes the round's object (rule TX9).
    Read(ClientToken),
}

/// A key whose intent is to be replaced.
pub(super) struct Cleanup {
    pub(super) key: OwnedKey,
    pub(super) waiter: CleanupWaiter,
    /// The key's object with the after-image in the intent's place, if the participant has kept that. It may be out of date.
    pub(super) resolved: Option<Vec<u8>>,
    /// 0 if this core has neither written nor scanned the intent.
    pub(super) intent_bytes: usize,
}

struct Delayed {
    cleanup: Box<Cleanup>,
    since_us: u64,
    due_us: u64,
    is_large: bool,
}

/// The checkpoint of an after-image. While the intent is stored, a crash or a snapshot may need the before-image's pages
/// (rule TX23).
struct DeferredCheckpoint {
    key: OwnedKey,
    checkpoint: PendingCheckpoint,
    dot: Dot,
    birth: Dot,
}

/// An entry whose keys are being cleaned.
struct Entry {
    id: BatchId,
    keys: usize,
    is_large: bool,
    /// `None` after a failure, which leaves the entry to the sweeper.
    removal: Option<RecordChange>,
    /// That of the batch, because the cleanups load and write its values again.
    _memory: Option<Reservation>,
}

#[derive(Default)]
pub(super) struct Cleanups {
    /// By the hashes of their keys.
    delayed: KeyMap<Delayed>,
    checkpoints: BTreeMap<u128, DeferredCheckpoint>,
    timers: VecDeque<(u64, u128)>,
    ready: VecDeque<Box<Cleanup>>,
    /// Those of large batches.
    bulk: VecDeque<Box<Cleanup>>,
    /// Those of long intents that wait for room in `long_writes`. No other cleanup waits for them.
    long: VecDeque<Box<Cleanup>>,
    long_writes: ByteWindow,
    in_flight: usize,
    /// Those in flight that have no task.
    lone: KeyMap<Box<Cleanup>>,
    /// By the numbers of their batches.
    entries: BTreeMap<u64, Entry>,
    awaited_keys: usize,
    /// The entries that the last scan has found in each partition's record.
    scanned: BTreeMap<u16, BTreeSet<BatchId>>,
}

impl Cleanups {
    pub(super) fn is_empty(&self) -> bool {
        self.delayed.is_empty()
            && self.ready.is_empty()
            && self.bulk.is_empty()
            && self.long.is_empty()
            && self.in_flight == 0
            && self.entries.is_empty()
    }

    /// Whether further batches have to wait. Each commit writes the names of all keys that await their cleanup.
    pub(super) fn has_backlog(&self) -> bool {
        self.awaited_keys >= limits::BATCH_KEYS_MAX
    }

    /// Schedules the cleanup of a key that is still locked, so that all its later rounds follow the decision.
    pub(super) fn schedule(&mut self, core: &Core, cleanup: Cleanup, is_large: bool) {
        let since_us = core.now_us();
        let due_us = core.now_us() + DELAY_US;
        let hash = cleanup.key.hash;
        self.timers.push_back((due_us, hash));
        if let Some(earlier) =
            self.delayed.insert(hash, Delayed { cleanup: Box::new(cleanup), since_us, due_us, is_large })
        {
            self.enqueue(earlier);
        }
    }

    /// Schedules the cleanup that has waited for the end of a key's lock.
    #[inline]
    pub(super) fn on_unlocked(&mut self, hash: u128) {
        if !self.delayed.is_empty()
            && let hash_map::Entry::Occupied(delayed) = self.delayed.entry(hash)
            && delayed.get().due_us == UNLOCKED
        {
            let delayed = delayed.remove();
            self.enqueue(delayed);
        }
    }

    /// Keeps the checkpoint of a committed intent with this dot until the intent is replaced.
    pub(super) fn defer_checkpoint(&mut self, round: &mut Round, dot: Dot) {
        if let Some((checkpoint, birth)) = round.take_checkpoint(dot) {
            let key = OwnedKey::of(&round.target().key);
            self.checkpoints.insert(round.hash, DeferredCheckpoint { key, checkpoint, dot, birth });
        }
    }

    fn enqueue(&mut self, Delayed { cleanup, is_large, .. }: Delayed) {
        let queue = if is_large { &mut self.bulk } else { &mut self.ready };
        queue.push_back(cleanup);
    }

    pub(super) fn push(&mut self, key: OwnedKey, waiter: CleanupWaiter, intent_bytes: usize) {
        self.ready.push_back(Box::new(Cleanup { key, waiter, resolved: None, intent_bytes }));
    }

    /// The task of a cleanup, which the caller queues.
    pub(super) fn task(&mut self, core: &Core, key: Key<'_>, waiter: CleanupWaiter) -> Task {
        self.in_flight += 1;
        let mut options = ClientOptions::internal();
        let majority = majority_quorum(core).w;
        options.consistency.set(Count::R, majority);
        options.consistency.set(Count::W, majority);
        Task::internal(
            Target { key, options, policy: core.cluster.keyspaces.policy(key.bytes) },
            TaskKind::Cleanup(waiter),
        )
    }

    pub(super) fn await_keys(
        &mut self,
        number: u64,
        id: BatchId,
        keys: usize,
        is_large: bool,
        removal: RecordChange,
        memory: Option<Reservation>,
    ) {
        if !is_large {
            self.awaited_keys += keys;
        }
        self.entries.insert(number, Entry { id, keys, is_large, removal: Some(removal), _memory: memory });
    }
}

impl Transactions {
    /// Whether a batch of this node has left an intent in a key, whose cleanup has not begun.
    #[inline]
    pub(in crate::shard::execution) fn has_intent(&self, hash: u128) -> bool {
        self.is_active && self.cleanups.delayed.contains_key(&hash)
    }

    pub(in crate::shard::execution) fn on_cleanup_ended(&mut self, hash: u128, waiter: CleanupWaiter, is_clean: bool) {
        self.cleanups.checkpoints.remove(&hash);
        self.cleanups.in_flight -= 1;
        self.cleanups.long_writes.remove(hash);
        self.report_cleanup(waiter, is_clean);
    }

    fn report_cleanup(&mut self, waiter: CleanupWaiter, is_clean: bool) {
        match waiter {
            CleanupWaiter::Nobody => {}
            CleanupWaiter::Entry(BatchRef { core, number }) => {
                self.mailbox.send(core, Message::Cleaned { number, is_clean })
            }
            CleanupWaiter::Read(token) => self.mailbox.send_to_self(Message::Reread { token, is_chosen: is_clean }),
        }
    }

    /// Resolves an intent that the scan has found.
    pub(in crate::shard::execution) fn sweep_intent(&mut self, key: &Key<'_>, intent_bytes: usize) {
        let is_known = self.is_urgent(key.hash) || self.cleanups.delayed.contains_key(&key.hash);
        if !is_known && self.cleanups.ready.len() + self.cleanups.long.len() < limits::BATCH_KEYS_MAX {
            self.cleanups.push(OwnedKey::of(key), CleanupWaiter::Nobody, intent_bytes);
            self.is_active = true;
        }
    }

    /// Sweeps the entries that two scans in a row have found.
    pub(in crate::shard::execution) fn sweep_record(&mut self, core: &Core, partition: u16, record: CommitRecord) {
        let mut found: BTreeSet<_> = record.entries.into_keys().filter(|id| id.partition() == partition).collect();
        for entry in self.cleanups.entries.values() {
            found.remove(&entry.id);
        }
        let scanned = self.cleanups.scanned.entry(partition).or_default();
        for id in found.intersection(scanned) {
            self.records.request(core, *id, RecordChange::Sweep);
            self.is_active = true;
        }
        *scanned = found;
    }

    /// Cleans the keys of an entry that is chosen.
    pub(super) fn sweep_entry(&mut self, core: &Core, id: BatchId, names: &[Vec<u8>]) {
        let batch = BatchRef { core: core.number, number: self.batches.next_number() };
        let is_large = self.thresholds.is_large_commit(names.len());
        self.cleanups.await_keys(batch.number, id, names.len(), is_large, RecordChange::Forget, None);
        for key in names.iter().map(|name| owned_key(core, name)) {
            self.mailbox.send(core.map.core_of(key.partition), Message::Clean { key: Box::new(key), batch });
        }
    }

    pub(super) fn on_cleaned(&mut self, core: &Core, number: u64, is_clean: bool) {
        let Self { cleanups, records, scheduler, .. } = self;
        scheduler.is_due |= cleanups.has_backlog();
        let entry = cleanups.entries.get_mut(&number).expect("an entry awaits its keys");
        entry.keys -= 1;
        cleanups.awaited_keys -= usize::from(!entry.is_large);
        if !is_clean && !mutated(Mutation::EntryDroppedEarly) {
            entry.removal = None;
        }
        if entry.keys == 0
            && let Some(Entry { id, removal: Some(removal), .. }) = cleanups.entries.remove(&number)
        {
            records.request(core, id, removal);
        }
    }

    fn next_cleanup(&mut self, core: &Core) -> Option<Box<Cleanup>> {
        loop {
            if !self.cleanups.long_writes.is_full(core)
                && let Some(cleanup) = self.next_unlocked(|cleanups| &mut cleanups.long)
            {
                return Some(cleanup);
            }
            let cleanup =
                self.cleanups.ready.pop_front().or_else(|| self.next_unlocked(|cleanups| &mut cleanups.bulk))?;
            if !core.reservations.is_large(cleanup.intent_bytes) {
                return Some(cleanup);
            }
            self.cleanups.long.push_back(cleanup);
        }
    }

    /// The next cleanup of a queue. That of a locked key waits for the end of the lock. The next attempt of a large batch may
    /// hold its keys for many seconds, and their cleanups would leave no room for any other.
    fn next_unlocked(&mut self, queue: fn(&mut Cleanups) -> &mut VecDeque<Box<Cleanup>>) -> Option<Box<Cleanup>> {
        loop {
            let cleanup = queue(&mut self.cleanups).pop_front()?;
            let hash = cleanup.key.hash;
            if !self.locks.has(hash) || self.cleanups.delayed.contains_key(&hash) {
                return Some(cleanup);
            }
            self.cleanups.delayed.insert(hash, Delayed { cleanup, since_us: 0, due_us: UNLOCKED, is_large: true });
        }
    }

    fn ready_due_cleanups(&mut self, core: &Core, tasks: &TaskQueues) {
        let cleanups = &mut self.cleanups;
        let now_us = core.now_us();
        while let Some((due_us, hash)) = cleanups.timers.pop_front_if(|(due_us, _)| *due_us <= now_us) {
            let Some(delayed) = cleanups.delayed.get_mut(&hash).filter(|delayed| delayed.due_us == due_us) else {
                continue;
            };
            let is_busy = !matches!(tasks.state(hash), None | Some(BatchState::AwaitingMemory));
            if is_busy && now_us < delayed.since_us + BUSY_DELAY_US {
                delayed.due_us = now_us + DELAY_US;
                cleanups.timers.push_back((delayed.due_us, hash));
            } else if let Some(delayed) = cleanups.delayed.remove(&hash) {
                cleanups.enqueue(delayed);
            }
        }
        if cleanups.delayed.is_empty() {
            cleanups.delayed.shrink_to(KEPT_CAPACITY);
        }
    }
}

impl<D: Disk> Execution<D> {
    pub(super) fn begin_cleanups(&mut self, core: &Core) {
        self.transactions.ready_due_cleanups(core, &self.tasks);
        while self.transactions.cleanups.in_flight < IN_FLIGHT_MAX
            && let Some(mut cleanup) = self.transactions.next_cleanup(core)
        {
            self.transactions.cleanups.long_writes.add(core, cleanup.key.hash, cleanup.intent_bytes);
            let resolved = cleanup.resolved.take();
            if self.try_clean_alone(core, &cleanup.key.borrow(), resolved) {
                let cleanups = &mut self.transactions.cleanups;
                cleanups.in_flight += 1;
                cleanups.lone.insert(cleanup.key.hash, cleanup);
                continue;
            }
            let Cleanup { key, waiter, .. } = *cleanup;
            let task = self.transactions.cleanups.task(core, key.borrow(), waiter);
            if core.cluster.is_standalone() || has_majority(core, task.target()) {
                self.tasks.push(task)
            } else {
                self.transactions.on_cleanup_ended(key.hash, waiter, false)
            }
        }
    }

    /// Observes a round of this core that has chosen a state without any earlier intent.
    #[inline]
    pub(in crate::shard::execution) fn on_key_rewritten(&mut self, core: &Core, hash: u128) {
        let transactions = &mut self.transactions;
        if !transactions.is_active {
            return;
        }
        if let Some(delayed) = transactions.cleanups.delayed.remove(&hash) {
            transactions.report_cleanup(delayed.cleanup.waiter, true);
        }
        if let Some(DeferredCheckpoint { key, checkpoint, dot, birth }) =
            transactions.cleanups.checkpoints.remove(&hash)
        {
            self.trees.begin_checkpoint(core, &key.borrow(), checkpoint, (dot, birth));
        }
    }
}
