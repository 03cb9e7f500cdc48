//! Copies a key for its lock. A free key of the coordinator's own core is locked at once, also in the middle of a script, if
//! that needs no other node.
//!
//! Invariant: such a lock overtakes no task of its key.

use annulus_cluster::data_plane::event::Now;
use annulus_engine::{Disk, Key};
use annulus_object::{Dot, Fullness};

use super::{Grant, HeldLock, KeyLocks, LockKind, Requester, options_of_last_writer};
use crate::commands::call::{self, NotLoaded};
use crate::commands::consistency::ClientOptions;
use crate::commands::paged::Paging;
use crate::commands::read_object::ReadObject;
use crate::commands::transaction::{Refusal, RefusalKind};
use crate::node::core_map::CoreMap;
use crate::shard::core::{Core, Surroundings};
use crate::shard::execution::batch::Missing;
use crate::shard::execution::engine_key::EngineKey;
use crate::shard::execution::owned_key::locate;
use crate::shard::execution::paxos::Round;
use crate::shard::execution::removals::announces_met_expiries;
use crate::shard::execution::request::Target;
use crate::shard::execution::task::{CommitMode, Task, TaskKind};
use crate::shard::execution::task_queues::BatchState;
use crate::shard::execution::transaction::{BatchMemory, BatchRef};
use crate::shard::execution::trees::{TreeSource, paging};
use crate::shard::execution::{Execution, Fetched};

/// What all locks of an attempt have in common.
#[derive(Clone, Copy)]
pub(in crate::shard::execution::transaction) struct LockTerms<'a> {
    pub(in crate::shard::execution::transaction) batch: BatchRef,
    pub(in crate::shard::execution::transaction) options: ClientOptions,
    /// The read has to show the last writes of these clients.
    pub(in crate::shard::execution::transaction) clients: &'a [u64],
    pub(in crate::shard::execution::transaction) memory: &'a BatchMemory,
}

/// It has copies of what it needs of the core, because a running script borrows that.
pub(in crate::shard::execution::transaction) struct Lender<'a, D: Disk> {
    pub(super) execution: &'a mut Execution<D>,
    pub(super) cluster: Surroundings,
    pub(super) now: Now,
    map: CoreMap,
    paging: Paging,
    has_tracking_clients: bool,
    has_events: bool,
    /// That of this core's engine.
    pub(super) fullness: Option<Fullness>,
    pub(super) announces_expiries: bool,
}

impl<D: Disk> Execution<D> {
    pub(in crate::shard::execution::transaction) fn lender(&mut self, core: &Core) -> Lender<'_, D> {
        Lender {
            fullness: self.engine().fullness(),
            execution: self,
            cluster: core.cluster.clone(),
            now: core.protocol_now(),
            map: core.map.clone(),
            paging: paging(core),
            has_tracking_clients: core.node.tracking.clients.get() > 0,
            has_events: core.collections.events.is_on(),
            announces_expiries: announces_met_expiries(core),
        }
    }
}

impl<D: Disk> Lender<'_, D> {
    pub(in crate::shard::execution::transaction) fn locate<'n>(&self, name: &'n [u8]) -> Key<'n> {
        locate(name, self.map.partitions(), &self.execution.engine().hash_key())
    }

    /// Grants a lock at once, if the key and the kind of lock allow that.
    pub(in crate::shard::execution::transaction) fn try_lock(
        &mut self,
        terms: LockTerms<'_>,
        key: &Key<'_>,
        kind: LockKind,
    ) -> Option<Grant> {
        let LockTerms { batch, memory, .. } = terms;
        let is_standalone = self.cluster.is_standalone();
        let Execution { store, tasks, operations, own_writes, .. } = &*self.execution;
        if !is_standalone && (kind != LockKind::OwnCopy || tasks.is_closed())
            || self.map.core_of(key.partition) != batch.core
            || tasks.state(key.hash).is_some()
            || operations.is_writing(key.hash)
        {
            return None;
        }
        // An own copy is small.
        let record = if is_standalone { store.engine().describe(key, self.now.unix_ms) } else { None };
        if record.is_some_and(|record| !memory.try_add_record(key.hash, record.record_bytes)) {
            return None;
        }
        let options = options_of_last_writer(own_writes, terms.options, terms.clients, key.hash);
        let target = Target { key: *key, options, policy: self.cluster.keyspaces.policy(key.bytes) };
        let tasks = [Task::internal(target, TaskKind::Lock(batch))].into();
        let (held, grant) = if is_standalone {
            if self.has_events {
                self.execution.meet_removal(key, self.now.unix_ms);
            }
            let round = Round::new(key.hash, tasks, CommitMode::Local);
            let grant = self.try_copy_key(&round.tasks[0], None)?;
            (HeldLock::new(batch, round, &grant), grant)
        } else {
            self.lock_own_copy(batch, tasks).ok()?
        };
        self.execution.tasks.begin(key.hash, BatchState::Locked);
        let locks = KeyLocks { batches: [Requester { batch, kind }].into(), held: Some(held) };
        self.execution.transactions.locks.keys.insert(key.hash, locks);
        Some(grant)
    }

    /// Copies a key unless anything is in the way. The lock then takes the general path, which deals with that.
    pub(super) fn try_copy_key(&mut self, lock: &Task, object: Option<ReadObject<'_>>) -> Option<Grant> {
        match self.copy_key(lock, object, None, self.fullness) {
            Ok(copied) => copied.ok(),
            Err(Missing::Tree(tree, _)) => {
                self.execution.trees.cache.put(lock.key_hash(), tree);
                None
            }
            Err(_) => None,
        }
    }

    /// Copies the object of a lock's key, or else the engine's record.
    pub(super) fn copy_key(
        &mut self,
        lock: &Task,
        object: Option<ReadObject<'_>>,
        fetched: Option<&Fetched>,
        fullness: Option<Fullness>,
    ) -> Result<Result<Grant, Refusal>, Missing> {
        if object.is_some_and(|object| object.needs_fold()) {
            return Err(Missing::Fold);
        }
        let Execution { store, trees, observers, .. } = &mut *self.execution;
        let Target { key, policy, .. } = lock.target();
        let now_ms = self.now.unix_ms;
        let stored = EngineKey::new(store.engine_mut(), &key, now_ms).with_fetched(fetched);
        let mut source = TreeSource::new(stored, trees, self.paging);
        source.object = object;
        source.generation = observers.watches.generation(key.hash);
        source.follow(lock.stops);
        let version = observers.tracking.on_locked(&mut source, self.has_tracking_clients);
        let mut grant = match Grant::of(&mut source, policy, fullness, now_ms) {
            Ok(grant) => Grant { version, ..grant },
            Err(stop) => {
                let mut reply = Vec::new();
                let missing = |NotLoaded| source.key.plan.take().map_or(Missing::Fold, Missing::Record);
                call::stopped(stop, &mut reply, 0).map_err(missing)?;
                return Ok(Err(Refusal { kind: RefusalKind::Other, reply }));
            }
        };
        let Some(object) = object else { return Ok(Ok(grant)) };
        // An intent has the redo log twice.
        let log_bytes_max = (source.key.engine.value_bytes_max() / 4).max(source.paging.checkpoint_bytes());
        let may_wait = lock.stops.may_shorten_log();
        if let Some(mut tree) = grant.key.source.tree.take_if(|open| may_wait && open.tree.log_bytes() > log_bytes_max)
        {
            tree.obstacle.is_log_full = true;
            return Err(Missing::Tree(tree, None));
        }
        let value_dot = object.visible().map(|shown| Dot::of_change(shown.made_by().clock, now_ms));
        grant.key.source.new_id = Some(source.new_id(&self.cluster, now_ms, value_dot));
        Ok(Ok(grant))
    }
}
