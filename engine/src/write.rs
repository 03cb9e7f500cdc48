//! The write path:
//!
//! 1. look up the version that the write replaces ([`Engine::put`]);
//! 2. assign a dot, above the hybrid logical clock, the stored dot and the context floor;
//! 3. encode the record directly into the queued frame and add it to `pending`, which makes it visible;
//! 4. [`Engine::end_turn`]: when no log write is in flight, seal the frame and write it (group commit);
//! 5. when it is durable: emit the event that releases the replies, and move `pending` → index, side table, log cache.
//!
//! With memory durability, step 3 puts the record into the memory store and the index at once. Versions whose dot was
//! assigned by another node or by this node's coordinator enter through `write::merge` and continue with step 3.
//!
//! Invariants (rule S2): a write's dot and context cover every earlier write of its key, even one still in flight.
//! Every record of a key includes the state of the key's earlier records, so the later of two records replaces the
//! other.

pub(crate) mod atomic;
pub(crate) mod commit;
pub(crate) mod dots;
pub(crate) mod flush_all;
pub(crate) mod fullness;
mod last_frame;
pub(crate) mod merge;
pub(crate) mod pending;
pub(crate) mod redo;
mod reserve;
pub(crate) mod trees;
pub(crate) mod waiting_merges;

use std::rc::Rc;

use annulus_object::{CONTEXT_ENTRIES_MAX, Clock, Context, Database, Dot, ObjectView, Version, value};

use crate::Refusal;
use crate::config::Durability;
use crate::cut::ViewLost;
use crate::disk::watermarks::DiskLevel;
use crate::disk::{Disk, File, OperationId};
use crate::engine::{Engine, Key};
use crate::format::frame::BLOCK_BYTES;
use crate::format::record::{self, Kind, RecordFields, RecordRef};
use crate::index::versions::Versions;
use crate::index::{Entry, IndexHash};
use crate::log::instance::{Commit, LARGE, NoWrite, SMALL, Write};
use crate::write::fullness::SpaceCheck;
use crate::write::pending::{Pending, PendingLimits};

/// Bounds the pending table itself. The log's limits on queued frames are reached first.
const PENDING_LIMITS: PendingLimits = PendingLimits { entries_max: 4 << 20, bytes_max: 1 << 30 };

/// A disk with room for only this many large segments may fill up before the next check of free space.
const NEAR_SEGMENTS: u64 = 16;

/// Reserved for two empty frames: one advances the log tail, and one is for a retry if that write fails.
pub(crate) const TAIL_BYTES: u64 = 2 * BLOCK_BYTES as u64;

/// A write that is not durable yet.
pub(crate) struct PendingWrite {
    pub(crate) commit: Commit,
    pub(crate) partition: u16,
    /// The record's [`RecordRef::counts_as_key`].
    pub(crate) counts_as_key: bool,
    /// The encoded record. Once durable, it goes into the record cache if the log cache has no room for it.
    pub(crate) record: Rc<[u8]>,
    /// An earlier pending write of the key in the other log instance. It becomes current again if this one fails.
    pub(crate) earlier: Option<Box<PendingWrite>>,
}

impl PendingWrite {
    #[inline(always)]
    pub(crate) fn view(&self) -> RecordRef<'_> {
        RecordRef::checked_before(&self.record)
    }

    /// Whether the key belongs to `database`.
    pub(crate) fn is_of(&self, database: Database) -> bool {
        Database::split(self.view().key()).0 == database
    }
}

/// The writes that are not durable yet.
pub(crate) struct PendingWrites {
    pub(crate) table: Pending<PendingWrite>,
    /// Some pending write may hide an earlier one of the other instance.
    has_hidden_writes: bool,
    /// Some pending write may belong to a database other than 0.
    pub(crate) writes_databases: bool,
    /// Keys that pending writes add, minus those that they remove.
    pub(crate) added_keys: i64,
    /// For each log instance, the newest commit with a write that was acknowledged early.
    pub(crate) acknowledged_early: [Option<Commit>; 2],
}

impl PendingWrites {
    pub(crate) fn new() -> Self {
        Self {
            table: Pending::new(PENDING_LIMITS),
            has_hidden_writes: false,
            writes_databases: false,
            added_keys: 0,
            acknowledged_early: [None; 2],
        }
    }

    /// The newest write of a key.
    #[inline]
    pub(crate) fn get(&self, hash: u128) -> Option<&PendingWrite> {
        self.table.get(hash)
    }

    /// The newest write of each key.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (u128, &PendingWrite)> {
        self.table.iter()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.table.is_empty()
    }

    /// Called when a commit ends. Drops its write of this key if a later write in the other instance hides it.
    pub(crate) fn drop_earlier_write(&mut self, hash: u128, commit: Commit) {
        if !self.has_hidden_writes {
            return;
        }
        let Some(newest) = self.table.get_mut(hash) else {
            return;
        };
        let mut link = &mut newest.earlier;
        while link.as_ref().is_some_and(|earlier| earlier.commit != commit) {
            link = &mut link.as_mut().expect("just seen").earlier;
        }
        *link = link.take().and_then(|settled| settled.earlier);
    }
}

/// A FLUSHALL that is not durable yet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct PendingFlushMarker {
    /// Versions with a clock up to this one are hidden.
    pub(crate) clock: Clock,
    pub(crate) commit: Commit,
}

/// The result of a write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Written {
    /// The dot assigned to the write.
    pub dot: Dot,
    /// Whether the key existed before.
    pub existed: bool,
    /// The commit that the reply waits for; `None` if it need not wait.
    pub after: Option<Commit>,
}

impl<D: Disk> Engine<D> {
    /// Stores a value that expires at `expires_at_ms`, which is 0 (never) or in the future.
    pub fn put(&mut self, key: &Key<'_>, value: &[u8], expires_at_ms: u64, now_ms: u64) -> Result<Written, Refusal> {
        self.make_room_for_value(key, value)?;
        let before = self.before(key, now_ms);
        self.check_may_assign_dot()?;
        let is_new = !before.counted.known && !value::is_internal(value);
        self.check_may_write(is_new || self.grows_collection(value), value::only_removes(value))?;
        self.write(key, Kind::Value, value, expires_at_ms, &before, now_ms)
    }

    /// As [`Engine::put`], for a write that a full store takes like a delete, such as a value with a new expiry. The write
    /// that created an unchanged value is its `original`, and becomes the record's value dot.
    #[inline(never)]
    pub fn put_admitted(
        &mut self,
        key: &Key<'_>,
        value: &[u8],
        expires_at_ms: u64,
        original: Option<Dot>,
        now_ms: u64,
    ) -> Result<Written, Refusal> {
        self.make_room_for_value(key, value)?;
        let before = PriorState { check: SpaceCheck::Admitted, original, ..self.before(key, now_ms) };
        self.check_may_assign_dot()?;
        self.check_admitted(false, value::only_removes(value))?;
        self.write(key, Kind::Value, value, expires_at_ms, &before, now_ms)
    }

    /// Deletes a key; `None` if it did not exist.
    pub fn delete(&mut self, key: &Key<'_>, now_ms: u64) -> Result<Option<Written>, Refusal> {
        let before = self.before(key, now_ms);
        if !before.counted.existed {
            return Ok(None);
        }
        self.check_may_assign_dot()?;
        self.check_may_write(false, true)?;
        if !self.needs_tombstones() {
            self.remove_entry(key.partition, IndexHash::of(key.hash));
            let dot = self.dots.next_dot(now_ms, before.above);
            return Ok(Some(Written { dot, existed: true, after: None }));
        }
        self.write(key, Kind::Tombstone, &[], 0, &before, now_ms).map(Some)
    }

    /// FLUSHALL for this core. The flush marker's clock is above all stored versions, so no key is partly deleted.
    pub fn flush_all(&mut self, now_ms: u64) -> Result<Written, Refusal> {
        self.check_may_assign_dot()?;
        self.check_may_write(false, true)?;
        self.redo.check_may_flush()?;
        let counted = KeyPresence { existed: true, known: true, counts: false, entry: None };
        let before = PriorState {
            counted,
            above: self.dots.clock.last().max(self.dots.highest),
            seen: None,
            check: SpaceCheck::Required,
            original: None,
        };
        self.views.lose(ViewLost::FlushAll);
        if self.is_memory() {
            self.keydir.index.clear();
            self.keydir.side.clear();
            self.memory_store.clear();
            self.keydir.build_trees();
            let dot = self.dots.next_dot(now_ms, before.above);
            return Ok(Written { dot, existed: true, after: None });
        }
        let key = Key { bytes: &[], partition: self.config.partitions.start, hash: 0 };
        self.write(&key, Kind::Mark, &[], 0, &before, now_ms)
    }

    /// Checks for disk space. Values leave a quarter of a segment for deletes. Deletes leave the last blocks for frames
    /// that only advance the log tail, without which flushed segments could not be freed.
    #[inline(always)]
    fn check_disk_room(&self, frees: bool) -> Result<(), Refusal> {
        let takes_writes = self.disk_state.level < DiskLevel::NoWrites;
        if !takes_writes && !frees {
            return Err(Refusal::DiskFull);
        }
        let log = &self.wal.instances[usize::from(SMALL)];
        let is_full = self.disk_state.is_full || !takes_writes;
        // The disk may fill up between two checks of free space. Before the first segment exists, or on a failing disk,
        // the write itself detects that.
        let is_near = self.disk_state.is_near(NEAR_SEGMENTS * self.config.segment_bytes(LARGE));
        if !is_full && (!is_near || log.is_fresh() || self.disk_state.is_failing) {
            return Ok(());
        }
        self.check_last_room(frees, is_full)
    }

    /// As [`Engine::check_disk_room`], on a disk that is full or nearly so.
    #[cold]
    fn check_last_room(&self, frees: bool, is_full: bool) -> Result<(), Refusal> {
        let log = &self.wal.instances[usize::from(SMALL)];
        let quarter = self.config.segment_bytes(SMALL) / 4;
        let frame = self.config.limits.frame_bytes_max as u64;
        let kept_for_deletes = match (frees, is_full) {
            (true, _) => 0,
            (false, false) => quarter,
            // Preallocated segments need no further disk space. They stay in reserve.
            (false, true) => log.spare_bytes(&self.wal.segments).max(quarter) + frame,
        };
        // A frame that does not fit the active segment leaves the segment's end unused.
        let unused = if log.spares.is_empty() { 0 } else { frame };
        if log.room(&self.wal.segments) > kept_for_deletes + unused + TAIL_BYTES {
            return Ok(());
        }
        // Stall until the log has its next segment or the disk proves to be full.
        let awaits_segment = frees && self.is_room_coming(SMALL);
        Err(if is_full && !awaits_segment { Refusal::DiskFull } else { Refusal::Stall })
    }

    /// Checks that this node may assign dots. It may not while it waits for a new incarnation.
    fn check_may_assign_dot(&mut self) -> Result<(), Refusal> {
        if self.failures.read_only {
            return Err(Refusal::ReadOnly);
        }
        if self.failures.awaits_incarnation {
            self.counts.stalls += 1;
            return Err(Refusal::Stall);
        }
        Ok(())
    }

    /// Checks the memory limit for a small request that grows a value by `bytes`. Other writes to existing keys are
    /// exempt from the limit, and a cache makes room when it writes.
    pub fn check_may_grow(&mut self, bytes: usize) -> Result<(), Refusal> {
        if self.is_memory() && !self.evicts() && self.lasting_bytes() + bytes > self.config.memory_bytes {
            self.counts.refused_memory += 1;
            return Err(Refusal::OutOfMemory);
        }
        Ok(())
    }

    /// Whether a value may add elements to a collection in memory, or pages to the index. The memory limit applies to it
    /// as to a new key.
    #[inline(always)]
    pub fn grows_collection(&self, value: &[u8]) -> bool {
        value::is_typed(value)
            && (self.is_memory() || value::is_paged(value))
            && !value::only_removes(value)
            && !value::is_string(value)
    }

    /// Admission control for a record. `is_new`: the store does not have the key. `frees`: the record may free space.
    #[inline(always)]
    pub(crate) fn check_may_write(&mut self, is_new: bool, frees: bool) -> Result<(), Refusal> {
        if self.failures.read_only {
            return Err(Refusal::ReadOnly);
        }
        if frees && !self.is_memory() {
            self.extend_reserve();
        }
        if !self.is_memory()
            && let Err(refusal) = self.check_disk_room(frees)
        {
            self.note_no_disk_room(&refusal);
            return Err(refusal);
        }
        if is_new && self.is_out_of_memory() {
            self.counts.refused_memory += 1;
            return Err(Refusal::OutOfMemory);
        }
        Ok(())
    }

    #[cold]
    fn note_no_disk_room(&mut self, refusal: &Refusal) {
        if *refusal == Refusal::DiskFull {
            self.counts.refused_disk += 1;
        } else {
            self.counts.stalls += 1;
            self.want_segment(usize::from(SMALL));
        }
    }

    fn write(
        &mut self,
        key: &Key<'_>,
        kind: Kind,
        value: &[u8],
        expires_at_ms: u64,
        before: &PriorState,
        now_ms: u64,
    ) -> Result<Written, Refusal> {
        // The context floor covers all versions that this node had merged when it opened, and the dot covers the
        // actor's own later ones. Only other versions need context entries.
        let seen = before.seen.as_ref().map(|seen| {
            let mut seen = seen.clone();
            seen.raise_floor(self.dots.context_floor);
            seen
        });
        let (floor, context) =
            seen.as_ref().map_or((self.dots.context_floor, &[][..]), |seen| (seen.floor(), seen.entries()));
        // The length does not depend on the clock, as long as the clock is above every version in the context.
        let value_dot = before.original.or_else(|| self.birth_in_tree(key, value));
        let above = value_dot.map_or(before.above, |birth| birth.clock.max(before.above));
        let bare = RecordFields::bare(key, kind, Dot::new(above.next(), self.dots.actor), floor);
        let mut fields = RecordFields { expires_at_ms, context, value, value_dot, ..bare };
        let bytes = self.check_length(&fields)?;
        debug_assert!(kind == Kind::Mark || self.replaces_all(key, &fields), "a write covers all versions of its key");
        let destination = self.destination_for(bytes, (kind == Kind::Value).then_some(value), before.check)?;
        fields.dot.clock = self.dots.clock.stamp(now_ms, above);
        let after = self.store_record(key, &fields, bytes, destination, &before.counted);
        Ok(Written { dot: fields.dot, existed: before.counted.existed, after })
    }

    /// Whether a record's context covers every current version of the key, so that none is resurrected (rule S2).
    fn replaces_all(&self, key: &Key<'_>, fields: &RecordFields<'_>) -> bool {
        let context = Versions::single(Version::new(fields.dot, false), fields.floor, fields.context).context;
        self.versions(key).siblings.iter().all(|version| context.covers(version.dot))
    }

    /// Returns the encoded length of a record, or refuses it as too large.
    #[inline(always)]
    pub(crate) fn check_length(&self, fields: &RecordFields<'_>) -> Result<usize, Refusal> {
        let max = self.config.limits.record_bytes_max();
        let (key_bytes, value_bytes, entries) = (fields.key.len(), fields.value.len(), fields.context.len());
        if key_bytes > record::KEY_BYTES_MAX || value_bytes > record::VALUE_BYTES_MAX || entries > CONTEXT_ENTRIES_MAX {
            let bytes = key_bytes + value_bytes + size_of_val(fields.context);
            let max = if value_bytes > record::VALUE_BYTES_MAX { key_bytes + record::VALUE_BYTES_MAX } else { max };
            return Err(Refusal::TooLarge { bytes, max });
        }
        let bytes = record::encoded_bytes(fields);
        if bytes > max { Err(Refusal::TooLarge { bytes, max }) } else { Ok(bytes) }
    }

    /// Selects the log instance for a record of `bytes`, and checks that it has room. `value` is the record's newest.
    #[inline(always)]
    pub(crate) fn instance_for(
        &mut self,
        bytes: usize,
        value: Option<&[u8]>,
        check: SpaceCheck,
    ) -> Result<u8, Refusal> {
        let mut instance = if bytes <= self.config.limits.small_record_bytes_max { SMALL } else { LARGE };
        if self.disk_state.is_space_out() {
            instance = self.reserve_room(instance, bytes, value, check)?;
        }
        let log = &self.wal.instances[usize::from(instance)];
        if !log.admits(bytes, &self.config.limits) || !self.pending.table.has_room(bytes) {
            self.counts.stalls += 1;
            return Err(Refusal::Stall);
        }
        Ok(instance)
    }

    /// Appends a record to its instance's queued frame and makes it visible. The caller has checked for room.
    #[inline(always)]
    pub(crate) fn append(
        &mut self,
        key: &Key<'_>,
        fields: &RecordFields<'_>,
        (bytes, instance): (usize, u8),
        counted: &KeyPresence,
    ) -> Commit {
        // Partition and hash identify the record when it has become durable.
        assert!((fields.partition, fields.hash) == (key.partition, key.hash), "the record is the key's");
        assert!(self.partitions.contains(key.partition), "a core writes records of its own partitions");
        self.follow_shared_cut();
        let log = &mut self.wal.instances[usize::from(instance)];
        let (commit, place) = log.append(bytes, oldest_clock(fields), self.now_us, &self.config.limits);
        record::encode(fields, place);
        if fields.kind == Kind::Mark {
            assert!(self.flush_all.newest() < Some(fields.dot.clock), "a FLUSHALL hides more than the one before it");
            self.flush_all.pending = Some(PendingFlushMarker { clock: fields.dot.clock, commit });
            self.pending.added_keys = 0;
            return commit;
        }
        let record = Rc::from(&*place);
        self.add_pending(key, record, commit, counted);
        commit
    }

    /// Makes a record visible as its key's newest.
    #[inline(always)]
    fn add_pending(&mut self, key: &Key<'_>, record: Rc<[u8]>, commit: Commit, counted: &KeyPresence) {
        self.save_before_write(key);
        self.pending.writes_databases |= Database::split(key.bytes).0 != Database::ZERO;
        let bytes = record.len();
        let view = RecordRef::checked_before(&record);
        let counts = view.counts_as_key();
        let write = PendingWrite { commit, partition: key.partition, counts_as_key: counts, record, earlier: None };
        if let Some(old) = self.pending.table.insert(key.hash, write, bytes) {
            assert!(old.commit.instance != commit.instance || old.commit <= commit, "a later write has a later commit");
            let earlier = if old.commit.instance == commit.instance { old.earlier } else { Some(Box::new(old)) };
            self.pending.has_hidden_writes |= earlier.is_some();
            self.pending.table.get_mut(key.hash).expect("just inserted").earlier = earlier;
        }
        if self.partitions.is_hints(key.partition) {
            if !counted.known {
                self.hints.note_added(key.partition, true);
            }
        } else {
            self.pending.added_keys += i64::from(counts) - i64::from(counted.counts);
        }
    }

    /// Records that a replica acknowledges a write without waiting for its commit: see [`Engine::has_unwritten`].
    pub fn acknowledge_early(&mut self, commit: Commit) {
        let newest = &mut self.pending.acknowledged_early[usize::from(commit.instance)];
        *newest = Some(commit).max(*newest);
    }

    /// Ends an event-loop iteration: starts writing the queued frames that are due.
    pub fn end_turn(&mut self, now_us: u64) {
        self.set_time(now_us);
        self.go_on_expiring();
        if self.is_memory() {
            return;
        }
        for instance in [SMALL, LARGE] {
            self.maybe_commit(usize::from(instance));
        }
        self.resume_rested();
    }

    /// The time after `now_us` until which a log write is delayed, because compaction is behind.
    pub fn delayed_write_due_us(&self, now_us: u64) -> Option<u64> {
        let logs = self.wal.instances.iter().zip(self.pacing.write_began_us);
        let waiting = logs.filter(|(log, _)| log.is_due(now_us, None));
        waiting.map(|(_, began_us)| began_us + self.pacing.write_delay_us).filter(|due_us| *due_us > now_us).min()
    }

    pub(crate) fn maybe_commit(&mut self, instance: usize) {
        let is_hurried = || self.wal.hurried[instance].is_some_and(|commit| self.wal.is_open(commit));
        let eager = match self.config.durability {
            Durability::Interval { ms } if !self.closing && !is_hurried() => {
                Some((self.config.limits.frame_bytes_eager, u64::from(ms) * 1000 / 2))
            }
            _ => None,
        };
        let is_put_off = self.now_us.saturating_sub(self.pacing.write_began_us[instance]) < self.pacing.write_delay_us;
        if !self.wal.instances[instance].is_due(self.now_us, eager) || (is_put_off && !self.closing) {
            return;
        }
        if instance == usize::from(LARGE) && self.awaits_atomic_frame() {
            return;
        }
        if self.is_held_by_snapshot(instance) {
            return;
        }
        match self.next_write(instance) {
            Ok(Write { file, offset, buffer, skip }) => {
                let operation = OperationId(instance as u64);
                self.pacing.write_began_us[instance] = self.now_us;
                self.wal.segments.get(file).file.start_write(operation, offset, buffer, skip);
            }
            Err(NoWrite::NoSegment) => self.want_segment(instance),
            Err(NoWrite::Nothing) => {}
        }
    }

    /// Whether the clock is guaranteed to be at or above `clock` after any restart. If not, queues a frame that
    /// persists a higher clock ceiling. Under repeated calls such frames are written ahead of need. Always true without
    /// sync durability: the clock need not be more durable than the writes.
    pub fn keep_clock(&mut self, clock: Clock) -> bool {
        if self.config.durability != Durability::Sync {
            return true;
        }
        self.dots.clock.observe(clock);
        let soon_ms = clock.unix_ms() + self.config.limits.clock_ceiling_ms / 2;
        // Right after a failed write, a second failure would make the core read-only.
        let may_write = || self.has_room_for_clock() && !self.failures.awaits_incarnation && !self.closing;
        if self.dots.kept_clock.unix_ms() < soon_ms && may_write() {
            self.wal.instances[usize::from(SMALL)].append_nothing(self.now_us);
        }
        clock <= self.dots.kept_clock
    }

    /// Whether [`Engine::keep_clock`] may write, now or once the log has its next segment. It may on a full disk, because a
    /// delete in a cluster needs a Paxos promise.
    pub fn keeps_clocks(&self) -> bool {
        self.has_room_for_clock() || !self.failures.read_only && self.is_room_coming(SMALL)
    }

    /// Clocks leave the last half of the reserve to the deletes themselves.
    fn has_room_for_clock(&self) -> bool {
        // Deletes can use neither the tail's blocks nor the padding of their own frame.
        let reserve = || self.config.segment_bytes(SMALL) / 8 + TAIL_BYTES + BLOCK_BYTES as u64;
        let has_reserve = || self.wal.instances[usize::from(SMALL)].room(&self.wal.segments) > reserve();
        self.takes_values() || !self.failures.read_only && self.check_disk_room(true).is_ok() && has_reserve()
    }

    pub(crate) fn next_write(&mut self, instance: usize) -> Result<Write, NoWrite> {
        let ceiling_ms = self.dots.clock.last().unix_ms() + self.config.limits.clock_ceiling_ms;
        let ceiling = Clock::from_unix_ms(ceiling_ms, 0);
        // After a crash the clock resumes above the ceiling. A lower ceiling would let a dot be issued twice.
        assert!(ceiling >= self.dots.clock.last(), "the ceiling is above all dots");
        if !self.wal.instances[instance].fits_active(&self.wal.segments) {
            self.enter_durable();
        }
        let write = self.wal.instances[instance].next_write(
            &mut self.wal.segments,
            &mut self.wal.sequence,
            &self.wal.identity,
            ceiling,
        );
        self.extend_reserve();
        if self.needs_spare_segment(instance) {
            self.want_segment(instance);
        }
        write
    }
}

/// The smallest clock of a version in a record. A flush marker is not a version of any key.
#[inline(always)]
pub(crate) fn oldest_clock(fields: &RecordFields<'_>) -> Clock {
    if fields.kind == Kind::Mark {
        return Clock::MAX;
    }
    if fields.kind != Kind::Siblings {
        return fields.dot.clock;
    }
    let oldest = ObjectView::checked_before(fields.value).siblings().next();
    oldest.map_or(fields.dot.clock, |oldest| oldest.dot.clock)
}

pub(crate) fn commit_of(instance: usize, ordinal: u64) -> Commit {
    Commit { instance: u8::try_from(instance).expect("there are two instances"), ordinal }
}

/// True when the expiry time (0: none) has been reached.
#[inline]
pub(crate) fn is_expired(expires_at_ms: u64, now_ms: u64) -> bool {
    (1..=now_ms).contains(&expires_at_ms)
}

/// A key's state before a write. Nearly always the new dot covers all of it without context entries: the actor's own
/// earlier dots, and everything up to the context floor.
pub(crate) struct PriorState {
    counted: KeyPresence,
    /// The new dot must be above this clock.
    above: Clock,
    /// The key's context, if the new dot's actor and the context floor do not cover it.
    seen: Option<Context>,
    /// Whether the write has yet to pass the disk watermarks.
    check: SpaceCheck,
    /// The write whose value the new one copies.
    original: Option<Dot>,
}

/// Whether a key exists before a write, and whether the key count includes it.
pub(crate) struct KeyPresence {
    /// Whether the key has a visible value, as far as is known without reading its record.
    existed: bool,
    /// Whether the key has an index entry or a pending write.
    pub(crate) known: bool,
    /// Whether [`Engine::keys`] counts it. An expired value counts until its expiry is processed.
    pub(crate) counts: bool,
    /// The index entry, unless a pending write hides it.
    pub(crate) entry: Option<Entry>,
}

impl<D: Disk> Engine<D> {
    #[inline(always)]
    fn before(&mut self, key: &Key<'_>, now_ms: u64) -> PriorState {
        let counted = self.counted(key, now_ms);
        let plain = match (self.pending.get(key.hash), &counted.entry) {
            (Some(pending), _) => self.dots.plain_clock_of_record(&pending.view()),
            (None, Some(entry)) => self.plain_clock_of_entry(key.partition, entry),
            (None, None) => Some(Clock::ZERO),
        };
        if let Some(above) = plain.filter(|_| !self.waiting_merges.is_waiting(key.hash)) {
            return PriorState { counted, above, seen: None, check: SpaceCheck::Required, original: None };
        }
        let seen = self.versions(key).context;
        PriorState { counted, above: seen.highest(), seen: Some(seen), check: SpaceCheck::Required, original: None }
    }

    /// The entry's clock if a new dot's actor and the context floor cover its whole state (the common case), else
    /// `None`.
    #[inline]
    fn plain_clock_of_entry(&self, partition: u16, entry: &Entry) -> Option<Clock> {
        if !self.keydir.is_plain(partition, entry) {
            return None;
        }
        let (actor, floor) = self.keydir.version_of(partition, entry);
        self.dots.is_covered(Dot::new(entry.clock, actor), floor).then_some(entry.clock)
    }

    /// Looks up a key's presence. An expired value is marked as expired here, so that the key count changes only once.
    #[inline(always)]
    pub(crate) fn counted(&mut self, key: &Key<'_>, now_ms: u64) -> KeyPresence {
        if let Some(pending) = self.pending.get(key.hash) {
            let record = pending.view();
            let counts = pending.counts_as_key && !self.flush_all.hides(record.dot().clock);
            let existed = record.is_shown(now_ms) && !self.flush_all.hides(record.dot().clock);
            return KeyPresence { existed, known: true, counts, entry: None };
        }
        let hash = IndexHash::of(key.hash);
        let Some(entry) = self.keydir.index.get(key.partition, hash) else {
            return KeyPresence { existed: false, known: false, counts: false, entry: None };
        };
        if self.flush_all.hides(entry.clock) {
            return KeyPresence { existed: false, known: true, counts: false, entry: Some(entry) };
        }
        let mut entry = Some(entry);
        let mut counts = entry.is_some_and(|entry| !entry.is_tombstone());
        if counts && entry.is_some_and(|entry| self.keydir.has_expired(key.partition, &entry, now_ms)) {
            self.expire(key.partition, hash, Some(key.bytes));
            entry = self.keydir.index.get(key.partition, hash);
            counts = false;
        }
        // With several siblings, the index cannot show that all of their values have expired.
        let existed = counts || entry.is_some_and(|entry| self.keydir.has_sibling_with_value(key.partition, &entry));
        let counts = counts && entry.is_some_and(|entry| !self.keydir.is_entry_hidden(key.partition, &entry));
        KeyPresence { existed, known: entry.is_some(), counts, entry }
    }
}
