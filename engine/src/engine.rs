//! One core's store: its state, its events, and questions about the store itself.
//!
//! Writes are in `write` and `write::merge`, the end of a write in `write::commit` and `index::update`, reads in `read`, the start in
//! `recovery`, and background work in `housekeeping`.
//!
//! Invariant: the index names exactly the durable, newest record of every key (with memory durability: the newest), which says
//! the key's whole state: all siblings and their context. Newer writes that are not durable yet are in `pending`.

use std::collections::VecDeque;

pub use annulus_object::Key;
use annulus_object::{Actor, Clock};
use siphasher::sip128::SipHasher13;

use crate::base::slab::Slab;
use crate::compaction::{Compaction, Pacing, Received, TakeError};
use crate::config::{Config, Durability};
use crate::disk::{Completion, Disk, OperationId};
use crate::gc::GcState;
use crate::hints::Hints;
use crate::housekeeping::{DiskState, Failures};
use crate::index::directory::KeyDirectory;
use crate::log::WriteAheadLog;
use crate::log::instance::{Commit, LogInstance};
use crate::memory_store::MemoryStore;
use crate::partition_files::PartitionFiles;
use crate::partitions::Partitions;
use crate::read::{ReadCaches, Reading, Record};
use crate::recovery::{Recovery, RecoveryReport};
use crate::scrub::Scrub;
use crate::scrub::repair::Damage;
use crate::snapshot::{SnapshotError, SnapshotReport, Snapshots};
use crate::statistics::Counts;
use crate::transfer::{Records, Transfers};
use crate::work::Work;
use crate::write::dots::DotGenerator;
use crate::write::flush_all::FlushAllState;
use crate::write::waiting_merges::WaitingMerges;
use crate::write::{PendingWrite, PendingWrites};
use crate::{ReadError, Statistics};

/// An event of the store. Events are given out in their order.
#[derive(Debug)]
pub enum Event {
    /// Every commit of this instance up to this one is on stable storage.
    Durable(Commit),
    /// This commit has failed. Its writes are not visible any more.
    Failed(Commit),
    /// A read has ended.
    Read {
        /// The number given at its start.
        token: u64,
        /// The record.
        result: Result<std::rc::Rc<Record>, ReadError>,
    },
    /// Writes wait for [`Engine::adopt_incarnation`]: an own write was lost.
    NeedIncarnation,
    /// The disk failed again: nothing more is written.
    ReadOnly,
    /// A snapshot has ended.
    Snapshot(Result<SnapshotReport, SnapshotError>),
    /// Records that were asked for by [`Engine::read_records`].
    Records {
        /// The number given with the request.
        token: u64,
        /// The records.
        result: Result<Records, ReadError>,
    },
    /// Records that came by [`Engine::take_records`] are on stable storage and in the index, or nothing of them counts.
    Taken {
        /// The number given with them.
        token: u64,
        /// Whether they were taken.
        result: Result<(), TakeError>,
    },
}

/// One core's store.
pub struct Engine<D: Disk> {
    pub(crate) disk: D,
    pub(crate) config: Config,
    pub(crate) dots: DotGenerator,
    /// Its own, and those for hints.
    pub(crate) partitions: Partitions,
    pub(crate) hints: Hints,
    pub(crate) keydir: KeyDirectory,
    pub(crate) gc: GcState,
    pub(crate) caches: ReadCaches,
    /// Empty unless the durability is `memory`.
    pub(crate) memory_store: MemoryStore,
    pub(crate) pending: PendingWrites,
    /// Objects that cannot be merged before a record is read.
    pub(crate) waiting_merges: WaitingMerges,
    pub(crate) flush_all: FlushAllState,
    pub(crate) wal: WriteAheadLog<D::File>,
    pub(crate) partition_files: PartitionFiles<D::File>,
    /// The compaction under way.
    pub(crate) compaction: Option<Box<Compaction<D::File>>>,
    pub(crate) pacing: Pacing,
    pub(crate) transfers: Transfers<D::File>,
    /// Records of other nodes that are on their way into partition files.
    pub(crate) received: Received,
    pub(crate) scrub: Scrub<D::File>,
    pub(crate) damage: Damage,
    pub(crate) snapshots: Snapshots<D::File>,
    pub(crate) reads: Slab<Reading<D::File>>,
    pub(crate) events: VecDeque<Event>,
    pub(crate) work: VecDeque<Work<D>>,
    pub(crate) failures: Failures,
    pub(crate) disk_state: DiskState,
    pub(crate) now_us: u64,
    /// The time at the last tick, Unix milliseconds.
    pub(crate) now_ms: u64,
    pub(crate) closing: bool,
    pub(crate) counts: Counts,
    /// Memory of the core that is not the store's, and counts against the same limit.
    pub(crate) outside_bytes: usize,
    pub(crate) recovery: Recovery,
}

impl<D: Disk> Engine<D> {
    /// An empty store; recovery fills it.
    pub(crate) fn empty(disk: D, config: Config) -> Self {
        config.limits.assert_valid();
        assert!(!config.partitions.is_empty(), "a core owns a partition");
        assert!(config.core < config.cores, "cores are numbered from 0");
        let cache_bytes = if config.durability == Durability::Memory { 0 } else { config.cache_bytes };
        let partitions = Partitions::new(config.partitions.clone(), config.hints_from);
        Self {
            disk,
            dots: DotGenerator::new(&config),
            hints: Hints::default(),
            keydir: KeyDirectory::new(&partitions),
            gc: GcState::new(&partitions),
            caches: ReadCaches::new(cache_bytes, config.limits.resident_bytes_max),
            memory_store: MemoryStore::new(),
            pending: PendingWrites::new(),
            waiting_merges: WaitingMerges::default(),
            flush_all: FlushAllState::default(),
            wal: WriteAheadLog::new(&config),
            partition_files: PartitionFiles::new(&partitions),
            compaction: None,
            pacing: Pacing::default(),
            transfers: Transfers::new(config.limits.compaction_rate_min.div_ceil(4)),
            received: Received::default(),
            scrub: Scrub::new(config.now_unix_ms),
            damage: Damage::default(),
            snapshots: Snapshots::new(),
            reads: Slab::new(),
            events: VecDeque::new(),
            work: VecDeque::new(),
            failures: Failures::default(),
            disk_state: DiskState::default(),
            now_us: 0,
            now_ms: config.now_unix_ms,
            closing: false,
            counts: Counts::default(),
            outside_bytes: 0,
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

    /// The commit, if a reply that depends on it has to wait.
    #[inline]
    pub(crate) fn wait_for(&self, commit: Commit) -> Option<Commit> {
        (self.config.durability == Durability::Sync && self.wal.is_open(commit)).then_some(commit)
    }

    /// The actor that the store was opened with.
    pub fn actor(&self) -> Actor {
        self.config.actor
    }

    /// The actor that stamps now: see [`Engine::adopt_incarnation`].
    pub fn present_actor(&self) -> Actor {
        self.dots.actor
    }

    /// The durability that the store was opened with.
    pub fn durability(&self) -> Durability {
        self.config.durability
    }

    /// Bytes of a value, or of several siblings with their context, that can be stored whatever their key is.
    pub fn value_bytes_max(&self) -> usize {
        self.config.limits.value_bytes_max()
    }

    /// The report of the recovery.
    pub fn recovery(&self) -> &RecoveryReport {
        &self.recovery.report
    }

    /// Above everything that was stamped or met.
    pub fn clock(&self) -> Clock {
        self.dots.clock.last()
    }

    /// Number of keys, with writes that are not durable yet.
    pub fn keys(&self) -> u64 {
        let visible = if self.flush_all.pending.is_some() { 0 } else { self.keydir.index.live() };
        let keys = i64::try_from(visible).expect("keys are counted in i64") + self.pending.added_keys;
        u64::try_from(keys).unwrap_or(0)
    }

    /// Number of durable keys that expire.
    pub fn expiring_keys(&self) -> u64 {
        self.keydir.side.expiring() as u64
    }

    /// Number of keys of a partition that are on the disk, or in memory where nothing is, deleted ones included.
    pub fn entries_in(&self, partition: u16) -> u64 {
        self.keydir.index.len_in(partition) as u64
    }

    /// Number of keys of a partition, with writes that are not durable yet.
    pub fn keys_in(&self, partition: u16) -> u64 {
        let durable = if self.flush_all.pending.is_some() { 0 } else { self.keydir.index.live_in(partition) };
        self.with_pending(durable, |write| write.partition == partition)
    }

    /// So many durable keys, and what pending writes change of them.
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

    /// Tells the steady clock, as [`Engine::end_turn`] does. A core that has slept does so before a completion: how long log writes take
    /// sets the pace of background work.
    pub fn set_time(&mut self, now_us: u64) {
        self.now_us = now_us;
    }

    /// A started operation has ended. How often a disk may fail is judged by the steady clock of [`Engine::set_time`], not by this
    /// one, which may be set.
    pub fn on_completion(&mut self, completion: Completion, _now_unix_ms: u64) {
        match completion.operation {
            OperationId(instance @ 0..2) => {
                self.on_log_write(usize::try_from(instance).expect("below 2"), completion);
            }
            OperationId(read) => self.on_record_read(read - 2, completion),
        }
    }

    /// Stamps by another actor from now on, and takes writes again.
    pub fn adopt_incarnation(&mut self, actor: Actor) {
        assert_ne!(actor, self.dots.actor, "an actor that may have lost a write is not used again");
        let is_same_node = actor.node() == self.dots.actor.node();
        assert!(
            !is_same_node || actor.incarnation() > self.dots.actor.incarnation(),
            "incarnations of a node only rise"
        );
        self.dots.actor = actor;
        // A lone node's new actor replaces what earlier ones stamped, all of which this store has merged.
        if self.config.is_alone {
            self.dots.context_floor = self.dots.clock.last();
        }
        self.wal.identity.node = actor.node();
        self.failures.awaits_incarnation = false;
    }

    /// From now on other nodes may have versions of these keys, so the store stops everything that only a store on its own may
    /// do. There is no way back while the store is open. Earlier stamps cover all versions that existed, and no other node had
    /// any: a node that joins stamps above this store's clock.
    pub fn join_others(&mut self) {
        self.enter_durable();
        self.config.is_alone = false;
        // A later stamp must not cover the stamps of another node whose clock is behind.
        self.dots.context_floor = Clock::ZERO;
    }

    /// Takes no more writes: no new incarnation can be stored.
    pub fn refuse_writes(&mut self) {
        self.become_read_only();
    }

    /// Lets everything become durable; see [`Engine::is_closed`].
    pub fn begin_close(&mut self) {
        self.closing = true;
        self.abandon_snapshot();
    }

    /// True when nothing waits for the disk.
    pub fn is_closed(&self) -> bool {
        self.closing && self.wal.is_quiet() && self.reads.len() == 0
    }

    /// True when no write waits for the disk.
    pub fn is_quiet(&self) -> bool {
        self.wal.is_quiet()
    }

    /// True when a write failed and nobody stamps by another actor yet: the next start must.
    pub fn may_have_lost_writes(&self) -> bool {
        self.failures.read_only || self.failures.awaits_incarnation
    }

    /// Notes how much memory the core has beside the store: it counts against the same limit.
    pub fn set_outside_bytes(&mut self, bytes: usize) {
        self.outside_bytes = bytes;
    }

    /// The same.
    pub fn outside_bytes(&self) -> usize {
        self.outside_bytes
    }

    /// Memory that counts against the limit.
    pub fn memory_bytes(&self) -> usize {
        self.outside_bytes
            + self.keydir.memory_bytes()
            + self.caches.capacity_bytes()
            + self.memory_store.bytes()
            + self.pending.table.bytes()
            + self.waiting_merges.bytes()
            + self.pacing.memory_bytes
            + self.received.memory_bytes()
            + self.scrub.memory_bytes()
            + self.wal.memory_bytes()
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
}

/// The 128-bit keyed hash of a key.
#[inline]
#[must_use]
pub fn keyed_hash(hash_key: &[u8; 16], bytes: &[u8]) -> u128 {
    SipHasher13::new_with_key(hash_key).hash(bytes).as_u128()
}
