//! The [`Engine`] type: its state, events, life cycle and statistics.
//!
//! Writes start in `write` and `write::merge` and finish in `write::commit` and `index::update`. Reads are in `read`,
//! start-up in `recovery`, and background work in `housekeeping`.
//!
//! Invariant: the index points to exactly the newest durable record of every key (with memory durability: the newest).
//! That record holds the key's full state: all siblings and their context. Newer writes that are not yet durable are in
//! `pending`.

use std::collections::VecDeque;
use std::sync::Arc;

pub use annulus_object::Key;
use annulus_object::{Actor, Clock};
use siphasher::sip128::SipHasher13;

use crate::admission::Admission;
use crate::base::slab::Slab;
use crate::compaction::{Compaction, Pacing, Received, TakeError};
use crate::config::{Config, Durability};
use crate::cut::{Cuts, ViewLost, Views};
use crate::disk::{Completion, Disk, OperationId};
use crate::eviction::Eviction;
use crate::gc::GcState;
use crate::hints::Hints;
use crate::housekeeping::{DiskState, Failures};
use crate::index::directory::KeyDirectory;
use crate::keyspaces::KeyspaceState;
use crate::log::WriteAheadLog;
use crate::log::instance::{Commit, LogInstance};
use crate::memory_store::MemoryStore;
use crate::ordered::OrderedIndexes;
use crate::partition_files::PartitionFiles;
use crate::partitions::Partitions;
use crate::read::{ReadCaches, Reading, Record};
use crate::recovery::{Recovery, RecoveryReport};
use crate::removals::Removals;
use crate::scrub::Scrub;
use crate::scrub::repair::Damage;
use crate::snapshot::{SnapshotError, SnapshotReport, Snapshots};
use crate::statistics::Counts;
use crate::transfer::{Records, Transfers};
use crate::work::{Work, WorkKind};
use crate::write::dots::DotGenerator;
use crate::write::flush_all::FlushAllState;
use crate::write::redo::RedoState;
use crate::write::waiting_merges::WaitingMerges;
use crate::write::{PendingWrite, PendingWrites};
use crate::{ReadError, Statistics};

/// An event of the store. Events are delivered in order.
#[derive(Debug)]
pub enum Event {
    /// All commits of this log instance up to this one are on stable storage.
    Durable(Commit),
    /// This commit failed. Its writes are no longer visible.
    Failed(Commit),
    /// A disk read has completed.
    Read {
        /// The token passed when the read was started.
        token: u64,
        /// The record.
        result: Result<std::rc::Rc<Record>, ReadError>,
    },
    /// A write with a dot of this node was lost. Writes stall until [`Engine::adopt_incarnation`].
    NeedIncarnation,
    /// The disk failed again, and the store is now read-only.
    ReadOnly,
    /// A snapshot has ended.
    Snapshot(Result<SnapshotReport, SnapshotError>),
    /// The result of [`Engine::read_records`].
    Records {
        /// The token of the request.
        token: u64,
        /// The records.
        result: Result<Records, ReadError>,
    },
    /// The result of [`Engine::take_records`]: either all records are on stable storage and in the index, or none is.
    Taken {
        /// The token of the request.
        token: u64,
        /// Whether the records were ingested.
        result: Result<(), TakeError>,
    },
}

/// One core's store.
pub struct Engine<D: Disk> {
    pub(crate) disk: D,
    pub(crate) config: Config,
    pub(crate) dots: DotGenerator,
    /// The core's data partitions and hint partitions.
    pub(crate) partitions: Partitions,
    pub(crate) hints: Hints,
    pub(crate) keydir: KeyDirectory,
    pub(crate) keyspaces: KeyspaceState,
    pub(crate) ordered: OrderedIndexes,
    pub(crate) gc: GcState,
    pub(crate) eviction: Eviction,
    pub(crate) removals: Removals,
    pub(crate) caches: ReadCaches,
    /// Empty unless the durability is `memory`.
    pub(crate) memory_store: MemoryStore,
    pub(crate) pending: PendingWrites,
    /// Merges that wait for a disk read of the stored record.
    pub(crate) waiting_merges: WaitingMerges,
    pub(crate) flush_all: FlushAllState,
    pub(crate) redo: RedoState,
    pub(crate) wal: WriteAheadLog<D::File>,
    pub(crate) partition_files: PartitionFiles<D::File>,
    /// The running compaction.
    pub(crate) compaction: Option<Box<Compaction<D::File>>>,
    pub(crate) admission: Admission,
    pub(crate) pacing: Pacing,
    pub(crate) transfers: Transfers<D::File>,
    /// Records received from other nodes and not yet written to partition files.
    pub(crate) received: Received,
    pub(crate) scrub: Scrub<D::File>,
    pub(crate) damage: Damage,
    pub(crate) snapshots: Snapshots<D::File>,
    pub(crate) views: Views<D::File>,
    pub(crate) reads: Slab<Reading<D::File>>,
    /// The bytes of their records.
    pub(crate) reading_bytes: usize,
    pub(crate) events: VecDeque<Event>,
    pub(crate) work: VecDeque<Work<D>>,
    pub(crate) failures: Failures,
    pub(crate) disk_state: DiskState,
    pub(crate) now_us: u64,
    /// The time at the last tick, Unix milliseconds.
    pub(crate) now_ms: u64,
    pub(crate) closing: bool,
    pub(crate) counts: Counts,
    /// Memory that the core uses outside the store. It counts against the same limit.
    pub(crate) outside_bytes: usize,
    /// See [`Engine::set_upcoming_bytes`].
    upcoming_bytes: usize,
    pub(crate) recovery: Recovery,
}

impl<D: Disk> Engine<D> {
    /// An empty store; recovery fills it.
    pub(crate) fn empty(disk: D, mut config: Config) -> Self {
        config.limits.assert_valid();
        config.limits.fit_log_queue(config.memory_bytes);
        assert!(!config.partitions.is_empty(), "a core owns a partition");
        assert!(config.core < config.cores, "cores are numbered from 0");
        let cache_bytes = if config.durability == Durability::Memory { 0 } else { config.cache_bytes };
        let partitions = Partitions::new(config.partitions.clone(), config.hints_from);
        Self {
            disk,
            dots: DotGenerator::new(&config),
            hints: Hints::new(config.hints_from),
            keydir: KeyDirectory::new(&partitions),
            keyspaces: KeyspaceState::default(),
            ordered: OrderedIndexes::default(),
            gc: GcState::new(&partitions),
            eviction: Eviction::new(&partitions),
            removals: Removals::default(),
            caches: ReadCaches::new(cache_bytes, config.limits.resident_bytes_max),
            memory_store: MemoryStore::new(false),
            pending: PendingWrites::new(),
            waiting_merges: WaitingMerges::default(),
            flush_all: FlushAllState::default(),
            redo: RedoState::default(),
            wal: WriteAheadLog::new(&config),
            partition_files: PartitionFiles::new(&partitions),
            compaction: None,
            admission: Admission::new(),
            pacing: Pacing::default(),
            transfers: Transfers::new(),
            received: Received::default(),
            scrub: Scrub::new(config.now_unix_ms),
            damage: Damage::default(),
            snapshots: Snapshots::new(),
            views: Views::new(Arc::new(Cuts::new(0))),
            reads: Slab::new(),
            reading_bytes: 0,
            events: VecDeque::new(),
            work: VecDeque::new(),
            failures: Failures::default(),
            disk_state: DiskState::default(),
            now_us: 0,
            now_ms: config.now_unix_ms,
            closing: false,
            counts: Counts::default(),
            outside_bytes: 0,
            upcoming_bytes: 0,
            recovery: Recovery::default(),
            partitions,
            config,
        }
    }

    /// A key of one of this core's partitions.
    #[inline]
    pub fn key<'a>(&self, bytes: &'a [u8], partition: u16) -> Key<'a> {
        debug_assert!(self.partitions.owned().contains(&partition), "the core owns the partition");
        Key { bytes, partition, hash: keyed_hash(&self.config.hash_key, bytes) }
    }

    /// Returns `commit` if a reply that depends on it must wait for it.
    #[inline]
    pub(crate) fn wait_for(&self, commit: Commit) -> Option<Commit> {
        (self.config.durability == Durability::Sync && self.wal.is_open(commit)).then_some(commit)
    }

    /// The key of [`keyed_hash`].
    pub fn hash_key(&self) -> [u8; 16] {
        self.config.hash_key
    }

    /// The actor that the store was opened with.
    pub fn actor(&self) -> Actor {
        self.config.actor
    }

    /// The actor of newly assigned dots: see [`Engine::adopt_incarnation`].
    pub fn present_actor(&self) -> Actor {
        self.dots.actor
    }

    /// The durability that the store was opened with.
    pub fn durability(&self) -> Durability {
        self.config.durability
    }

    /// The largest value, or set of siblings with their context, that can be stored under any key, in bytes. In a cache
    /// it is at most half of the memory limit.
    pub fn value_bytes_max(&self) -> usize {
        self.config.limits.value_bytes_max().min(self.cached_value_bytes_max())
    }

    /// The report of the recovery.
    pub fn recovery(&self) -> &RecoveryReport {
        &self.recovery.report
    }

    /// The hybrid logical clock: an upper bound on all clocks assigned or observed.
    pub fn clock(&self) -> Clock {
        self.dots.clock.last()
    }

    /// Number of keys, including writes that are not yet durable.
    pub fn keys(&self) -> u64 {
        let visible = if self.flush_all.pending.is_some() {
            0
        } else {
            self.keydir.index.live() - self.hidden_keys().keys as usize
        };
        let keys = i64::try_from(visible).expect("keys are counted in i64") + self.pending.added_keys;
        u64::try_from(keys).unwrap_or(0)
    }

    /// Number of durable keys that expire.
    pub fn expiring_keys(&self) -> u64 {
        self.keydir.side.expiring() as u64
    }

    /// Number of index entries of a partition, including tombstones and excluding pending writes.
    pub fn entries_in(&self, partition: u16) -> u64 {
        self.keydir.index.len_in(partition) as u64
    }

    /// Number of keys of a partition, including writes that are not yet durable.
    pub fn keys_in(&self, partition: u16) -> u64 {
        let durable = if self.flush_all.pending.is_some() {
            0
        } else {
            self.keydir.index.live_in(partition)
                - self.keydir.durable_keys_of(partition, annulus_object::Database::HIDDEN)
        };
        self.with_pending(durable, |write| write.partition == partition)
    }

    /// Adjusts a count of durable keys by the pending writes that `is_wanted` selects.
    pub(crate) fn with_pending(&self, durable: usize, is_wanted: impl Fn(&PendingWrite) -> bool) -> u64 {
        let keys = i64::try_from(durable).expect("keys are counted in i64") + self.change_by_pending(is_wanted);
        u64::try_from(keys).unwrap_or(0)
    }

    /// The next event.
    #[inline]
    pub fn next_event(&mut self) -> Option<Event> {
        self.events.pop_front()
    }

    /// The next piece of background work; its result goes to [`Engine::on_work_done`].
    #[inline]
    pub fn next_work(&mut self) -> Option<Work<D>> {
        self.work.pop_front()
    }

    /// Queues background work for the event loop.
    pub(crate) fn queue_work(&mut self, kind: WorkKind<D>) {
        if let Some(task) = kind.task() {
            self.admission.begin_step(task, self.now_us);
        }
        self.work.push_back(Work { disk: self.disk.clone(), kind });
    }

    /// Sets the monotonic time, as [`Engine::end_turn`] does. After sleeping, a core calls this before it delivers a
    /// completion, because the durations of disk operations and of steps pace background work.
    pub fn set_time(&mut self, now_us: u64) {
        self.now_us = now_us;
    }

    /// Handles the completion of a disk operation. The rate of disk failures is measured on the monotonic clock of
    /// [`Engine::set_time`], not on the wall clock passed here, which can jump.
    pub fn on_completion(&mut self, completion: Completion, _now_unix_ms: u64) {
        match completion.operation {
            OperationId(instance @ 0..2) => {
                self.on_log_write(usize::try_from(instance).expect("below 2"), completion);
            }
            OperationId(read) => self.on_record_read(read - 2, completion),
        }
    }

    /// Switches to a new actor for assigning dots, and accepts writes again.
    pub fn adopt_incarnation(&mut self, actor: Actor) {
        assert_ne!(actor, self.dots.actor, "an actor that may have lost a write is not used again");
        let is_same_node = actor.node() == self.dots.actor.node();
        assert!(
            !is_same_node || actor.incarnation() > self.dots.actor.incarnation(),
            "incarnations of a node only rise"
        );
        self.dots.actor = actor;
        // On a standalone node the new actor supersedes all versions of earlier actors, which this store has merged.
        if self.config.is_alone {
            self.dots.context_floor = self.dots.clock.last();
        }
        self.wal.identity.node = actor.node();
        self.failures.awaits_incarnation = false;
    }

    /// Leaves standalone mode: other nodes may now hold versions of these keys. This cannot be undone while the store
    /// is open. Earlier writes cover all versions that existed, and no other node had any: a joining node assigns dots
    /// above this store's clock.
    pub fn join_others(&mut self) {
        self.enter_durable();
        self.views.lose(ViewLost::Joined);
        self.config.is_alone = false;
        // A later write must not cover the dots of another node whose clock is behind.
        self.dots.context_floor = Clock::ZERO;
    }

    /// Makes the store read-only, for when a new incarnation cannot be persisted.
    pub fn refuse_writes(&mut self) {
        self.become_read_only();
    }

    /// Begins shutdown: all pending writes are made durable. See [`Engine::is_closed`].
    pub fn begin_close(&mut self) {
        self.closing = true;
        self.abandon_snapshot();
        self.end_idle_logs();
    }

    /// True when shutdown has begun and no read or write waits for the disk.
    pub fn is_closed(&self) -> bool {
        self.closing && self.wal.is_quiet() && self.reads.len() == 0
    }

    /// True when no write waits for the disk.
    pub fn is_quiet(&self) -> bool {
        self.wal.is_quiet()
    }

    /// True when a write failed and the actor has not changed since. The next start must then use a new incarnation.
    pub fn may_have_lost_writes(&self) -> bool {
        self.failures.read_only || self.failures.awaits_incarnation
    }

    /// Sets the memory that the core uses outside the store. It counts against the same limit.
    pub fn set_outside_bytes(&mut self, bytes: usize) {
        self.outside_bytes = bytes;
    }

    /// The memory that the core uses outside the store.
    pub fn outside_bytes(&self) -> usize {
        self.outside_bytes
    }

    /// Sets the memory of the writes that the core has yet to pass to the store. Like the store's own queue it counts against
    /// the limit, but causes no refusal.
    pub fn set_upcoming_bytes(&mut self, bytes: usize) {
        self.upcoming_bytes = bytes;
    }

    /// Memory that counts against the limit.
    pub fn memory_bytes(&self) -> usize {
        self.lasting_bytes()
            + self.upcoming_bytes
            + self.pending.table.bytes()
            + self.wal.memory_bytes()
            + self.pacing.memory_bytes
    }

    /// The part of that memory which does not come free when the writes and the compaction in progress have ended.
    pub(crate) fn lasting_bytes(&self) -> usize {
        self.outside_bytes
            + self.keydir.memory_bytes()
            + self.ordered.memory_bytes()
            + self.caches.capacity_bytes()
            + self.memory_store.bytes()
            + self.waiting_merges.bytes()
            + self.redo.unstored_bytes
            + self.received.memory_bytes()
            + self.scrub.memory_bytes()
    }

    /// Figures for INFO and the metrics.
    pub fn statistics(&self) -> Statistics {
        Statistics {
            keys: self.keys(),
            expiring: self.expiring_keys(),
            tombstones: self.keydir.index.tombstones() as u64,
            keys_with_context: self.keydir.side.with_context(),
            index_bytes: self.keydir.index.bytes() as u64,
            index_entries: self.keydir.index.len() as u64,
            side_table_bytes: self.keydir.side.bytes() as u64,
            cache_bytes: self.caches.used_bytes() as u64,
            cache_capacity_bytes: self.caches.capacity_bytes() as u64,
            cache_hits: self.caches.hits(),
            cache_misses: self.caches.records.misses(),
            memory_store_bytes: self.memory_store.bytes() as u64,
            memory_bytes: self.memory_bytes() as u64,
            log_segments: self.wal.segments.len() as u64,
            log_segments_pinned: self.wal.segments.iter().filter(|(_, segment)| segment.pins > 0).count() as u64,
            log_bytes: self.wal.segments.bytes(),
            log_tail_bytes_live: self
                .wal
                .segments
                .iter()
                .filter(|(_, segment)| segment.live > 0)
                .map(|(_, s)| s.written)
                .sum(),
            partition_files: self.partition_files.totals().files,
            runs: self.partition_files.totals().runs,
            partition_file_bytes: self.partition_files.bytes(),
            live_bytes: self.live_bytes(),
            partitions_damaged: self.partitions_damaged(),
            write_delay_us: self.pacing.write_delay_us,
            pending_writes: self.pending.table.len() as u64,
            pending_bytes: self.pending.table.bytes() as u64,
            pending_commits: self.wal.instances.iter().map(LogInstance::depth).sum::<usize>() as u64,
            reads_in_flight: self.reads.len() as u64,
            is_read_only: self.failures.read_only,
            disk_state: self.disk_state.level,
            disk_available_bytes: self.disk_state.available_bytes,
            counts: self.counts.clone(),
        }
    }

    /// A number that identifies the write of the log that is in flight, if one is.
    pub fn log_write_in_flight(&self) -> Option<u64> {
        let is_writing = self.wal.instances.iter().any(|log| log.in_flight.is_some());
        is_writing.then_some(self.counts.commits + self.counts.write_failures)
    }

    /// The size of the data's file system at the last check; 0 before that, and with memory durability.
    pub fn disk_total_bytes(&self) -> u64 {
        self.disk_state.total_bytes
    }
}

/// The 128-bit keyed hash of a key.
#[inline]
#[must_use]
pub fn keyed_hash(hash_key: &[u8; 16], bytes: &[u8]) -> u128 {
    SipHasher13::new_with_key(hash_key).hash(bytes).as_u128()
}
