//! The path of a write:
//!
//! 1. look up the version that the write replaces ([`Engine::put`]);
//! 2. stamp: above the clock, the stored dot and the floor;
//! 3. encode the record straight into the waiting frame, and enter it into `pending`: visible from here on;
//! 4. [`Engine::end_turn`]: when no write is in flight, seal the frame and write it — one group commit;
//! 5. when it is durable: the event that lets the replies go, and `pending` → index, side table, resident part of the log.
//!
//! With memory durability, step 3 puts the record into the memory store and the index at once. Versions that other nodes or
//! this node's coordinator have stamped come in by `write::merge` and continue with step 3.
//!
//! Invariants (rule S2): a stamp covers every earlier write of its key, also one that is still in flight. Every record of a key
//! includes the state of the key's earlier records, so the later one of two records replaces the other.

pub(crate) mod commit;
pub(crate) mod dots;
pub(crate) mod flush_all;
pub(crate) mod merge;
pub(crate) mod pending;
pub(crate) mod waiting_merges;

use std::rc::Rc;

use annulus_object::{CONTEXT_ENTRIES_MAX, Clock, Context, Database, Dot, ObjectView, Version};

use crate::Refusal;
use crate::config::Durability;
use crate::disk::watermarks::DiskLevel;
use crate::disk::{Disk, File, OperationId};
use crate::engine::{Engine, Key};
use crate::format::frame::BLOCK_BYTES;
use crate::format::record::{self, Kind, RecordFields, RecordRef};
use crate::index::versions::Versions;
use crate::index::{Entry, IndexHash};
use crate::log::instance::{Commit, LARGE, NoWrite, SMALL, Write};
use crate::write::pending::{Pending, PendingLimits};

/// The log's own limits on waiting frames bind first; this bounds the table itself.
const PENDING_LIMITS: PendingLimits = PendingLimits { entries_max: 4 << 20, bytes_max: 1 << 30 };

/// A disk on which only so many segments of large records fit any more may be full before it is looked at again.
const NEAR_SEGMENTS: u64 = 16;

/// Kept for frames without records: one moves the tail, and another one is there if its write fails.
pub(crate) const TAIL_BYTES: u64 = 2 * BLOCK_BYTES as u64;

/// A write that is not durable yet.
pub(crate) struct PendingWrite {
    pub(crate) commit: Commit,
    pub(crate) partition: u16,
    /// The encoded record; goes into the cache when it is durable and the log's resident part cannot take it.
    pub(crate) record: Rc<[u8]>,
    /// An earlier write of the key in the other instance, whose outcome is open too: it counts again if this one fails.
    pub(crate) earlier: Option<Box<PendingWrite>>,
}

impl PendingWrite {
    pub(crate) fn view(&self) -> RecordRef<'_> {
        RecordRef::checked_before(&self.record)
    }

    /// Whether its key is of a database.
    pub(crate) fn is_of(&self, database: Database) -> bool {
        Database::split(self.view().key()).0 == database
    }
}

/// The writes that are not durable yet.
pub(crate) struct PendingWrites {
    pub(crate) table: Pending<PendingWrite>,
    /// Some pending write may hide an earlier one of the other instance.
    has_hidden_writes: bool,
    /// Some pending write may be of another database than 0.
    pub(crate) writes_databases: bool,
    /// Keys that pending writes add, less those that they remove.
    pub(crate) added_keys: i64,
}

impl PendingWrites {
    pub(crate) fn new() -> Self {
        Self { table: Pending::new(PENDING_LIMITS), has_hidden_writes: false, writes_databases: false, added_keys: 0 }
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

    /// A commit has ended. Drops its write of this key if a later write of the other instance hides it.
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
    /// Its dot.
    pub dot: Dot,
    /// Whether the key was there before.
    pub existed: bool,
    /// The commit that the reply waits for; `None` if it need not wait.
    pub after: Option<Commit>,
}

impl<D: Disk> Engine<D> {
    /// Stores a value that expires at `expires_at_ms` (0: never; must be ahead).
    pub fn put(&mut self, key: &Key<'_>, value: &[u8], expires_at_ms: u64, now_ms: u64) -> Result<Written, Refusal> {
        let before = self.before(key, now_ms);
        self.check_may_assign_dot()?;
        self.check_may_write(!before.counted.known, false)?;
        self.write(key, Kind::Value, value, expires_at_ms, &before, now_ms)
    }

    /// Deletes a key; `None` when it was not there.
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

    /// Deletes every key of this core. The stamp is above all that there is, so that nothing is half deleted.
    pub fn flush_all(&mut self, now_ms: u64) -> Result<Written, Refusal> {
        self.check_may_assign_dot()?;
        self.check_may_write(false, true)?;
        let counted = KeyPresence { existed: true, known: true, counts: false, entry: None };
        let before = PriorState { counted, above: self.dots.clock.last().max(self.dots.highest), seen: None };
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

    /// Whether the disk takes a write: new values leave a quarter of a segment to deletes, and these the last blocks to frames
    /// that only move the log's tail, without which nothing that was drained could go.
    fn check_disk_room(&self, frees: bool) -> Result<(), Refusal> {
        let takes_writes = self.disk_state.level < DiskLevel::NoWrites;
        if !takes_writes && !frees {
            return Err(Refusal::DiskFull);
        }
        let log = &self.wal.instances[usize::from(SMALL)];
        let is_full = self.disk_state.is_full || !takes_writes;
        // Between two looks a disk may become full. Before the first segment, and where the disk fails, a write finds out by
        // itself.
        let is_near = self.disk_state.is_near(NEAR_SEGMENTS * self.config.segment_bytes(LARGE));
        if !is_full && (!is_near || log.is_fresh() || self.disk_state.is_failing) {
            return Ok(());
        }
        let quarter = self.config.segment_bytes(SMALL) / 4;
        let frame = self.config.limits.frame_bytes_max as u64;
        let kept_for_deletes = match (frees, is_full) {
            (true, _) => 0,
            (false, false) => quarter,
            // Prepared segments need no more space on the disk. They stay in reserve.
            (false, true) => log.spare_bytes(&self.wal.segments).max(quarter) + frame,
        };
        // A frame that does not fit the active segment any more leaves its end unused.
        let unused = if log.spares.is_empty() { 0 } else { frame };
        if log.room(&self.wal.segments) > kept_for_deletes + unused + TAIL_BYTES {
            return Ok(());
        }
        // Either the next segment is on its way, or it will turn out that there is none.
        Err(if is_full { Refusal::DiskFull } else { Refusal::Stall })
    }

    /// Whether this node may stamp: not while it waits for another incarnation.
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

    /// Whether there is memory for a value that grows under few bytes of a client's. Other writes of keys that are there go on.
    pub fn check_may_grow(&mut self, bytes: usize) -> Result<(), Refusal> {
        if self.is_memory() && self.memory_bytes() + bytes > self.config.memory_bytes {
            self.counts.refused_memory += 1;
            return Err(Refusal::OutOfMemory);
        }
        Ok(())
    }

    /// Whether the store takes a record: of a key that it does not have, or one that may let others go.
    pub(crate) fn check_may_write(&mut self, is_new: bool, frees: bool) -> Result<(), Refusal> {
        if self.failures.read_only {
            return Err(Refusal::ReadOnly);
        }
        if let Err(refusal) = if self.is_memory() { Ok(()) } else { self.check_disk_room(frees) } {
            if refusal == Refusal::DiskFull {
                self.counts.refused_disk += 1;
            } else {
                self.counts.stalls += 1;
                self.want_segment(usize::from(SMALL));
            }
            return Err(refusal);
        }
        if is_new && self.memory_bytes() > self.config.memory_bytes {
            self.counts.refused_memory += 1;
            return Err(Refusal::OutOfMemory);
        }
        Ok(())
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
        // The floor covers all versions that this node had merged when it opened, and the dot covers the actor's own later ones.
        // Only other versions have entries in the context.
        let seen = before.seen.as_ref().map(|seen| {
            let mut seen = seen.clone();
            seen.raise_floor(self.dots.context_floor);
            seen
        });
        let mut fields = RecordFields {
            dot: Dot::new(Clock::ZERO.next(), self.dots.actor),
            hash: key.hash,
            partition: key.partition,
            partition_incarnation: 0,
            kind,
            floor: seen.as_ref().map_or(self.dots.context_floor, Context::floor),
            expires_at_ms,
            context: seen.as_ref().map_or(&[], Context::entries),
            value_dot: None,
            ends_at_ms: 0,
            key: key.bytes,
            value,
        };
        // The length does not depend on the clock, as long as the clock is above every version in the context.
        fields.dot.clock = before.above.next();
        let bytes = self.check_length(&fields)?;
        debug_assert!(kind == Kind::Mark || self.replaces_all(key, &fields), "a stamp covers all versions of its key");
        let destination = self.destination_for(bytes)?;
        fields.dot.clock = self.dots.clock.stamp(now_ms, before.above);
        let after = self.store_record(key, &fields, bytes, destination, &before.counted);
        Ok(Written { dot: fields.dot, existed: before.counted.existed, after })
    }

    /// Whether a record's context covers every version that the key has now, so that none comes back (rule S2).
    fn replaces_all(&self, key: &Key<'_>, fields: &RecordFields<'_>) -> bool {
        let context = Versions::single(Version::new(fields.dot, false), fields.floor, fields.context).context;
        self.versions(key).siblings.iter().all(|version| context.covers(version.dot))
    }

    /// Bytes of a record, if they are not too many.
    pub(crate) fn check_length(&self, fields: &RecordFields<'_>) -> Result<usize, Refusal> {
        let max = self.config.limits.record_bytes_max();
        let (key_bytes, value_bytes, entries) = (fields.key.len(), fields.value.len(), fields.context.len());
        if key_bytes > record::KEY_BYTES_MAX || value_bytes > record::VALUE_BYTES_MAX || entries > CONTEXT_ENTRIES_MAX {
            return Err(Refusal::TooLarge { bytes: key_bytes + value_bytes + size_of_val(fields.context), max });
        }
        let bytes = record::encoded_bytes(fields);
        if bytes > max { Err(Refusal::TooLarge { bytes, max }) } else { Ok(bytes) }
    }

    /// The instance that a record of so many bytes goes to, if there is room.
    pub(crate) fn instance_for(&mut self, bytes: usize) -> Result<u8, Refusal> {
        let instance = if bytes <= self.config.limits.small_record_bytes_max { SMALL } else { LARGE };
        let log = &self.wal.instances[usize::from(instance)];
        if instance == LARGE && self.disk_state.is_full && log.room(&self.wal.segments) < 2 * bytes as u64 {
            self.counts.refused_disk += 1;
            return Err(Refusal::DiskFull);
        }
        if !log.has_room(bytes, &self.config.limits) || !self.pending.table.has_room(bytes) {
            self.counts.stalls += 1;
            return Err(Refusal::Stall);
        }
        Ok(instance)
    }

    /// Appends a record to the waiting frame of its instance and makes the record visible. The caller has checked the room.
    pub(crate) fn append(
        &mut self,
        key: &Key<'_>,
        fields: &RecordFields<'_>,
        (bytes, instance): (usize, u8),
        counted: &KeyPresence,
    ) -> Commit {
        // The record is found again by these two when it has become durable.
        assert!((fields.partition, fields.hash) == (key.partition, key.hash), "the record is the key's");
        assert!(self.partitions.contains(key.partition), "a core writes records of its own partitions");
        let log = &mut self.wal.instances[usize::from(instance)];
        let (commit, place) = log.append(bytes, oldest_clock(fields), self.now_us, &self.config.limits);
        record::encode(fields, place);
        if fields.kind == Kind::Mark {
            assert!(self.flush_all.newest() < Some(fields.dot.clock), "a FLUSHALL hides more than the one before it");
            self.flush_all.pending = Some(PendingFlushMarker { clock: fields.dot.clock, commit });
            self.pending.added_keys = 0;
            return commit;
        }
        self.pending.writes_databases |= Database::split(key.bytes).0 != Database::ZERO;
        let record: Rc<[u8]> = Rc::from(&*place);
        let deletes = RecordRef::checked_before(&record).deletes();
        let write = PendingWrite { commit, partition: key.partition, record, earlier: None };
        if let Some(old) = self.pending.table.insert(key.hash, write, bytes) {
            assert!(old.commit.instance != commit.instance || old.commit <= commit, "a later write has a later commit");
            let earlier = if old.commit.instance == commit.instance { old.earlier } else { Some(Box::new(old)) };
            self.pending.has_hidden_writes |= earlier.is_some();
            self.pending.table.get_mut(key.hash).expect("just inserted").earlier = earlier;
        }
        if self.partitions.is_hints(key.partition) {
            if !counted.known {
                self.note_added_hint(key.partition, true);
            }
        } else {
            self.pending.added_keys += i64::from(!deletes) - i64::from(counted.counts);
        }
        commit
    }

    /// Ends a turn: starts the write of waiting frames that are due.
    pub fn end_turn(&mut self, now_us: u64) {
        self.set_time(now_us);
        self.go_on_expiring();
        if self.is_memory() {
            return;
        }
        for instance in [SMALL, LARGE] {
            self.maybe_commit(usize::from(instance));
        }
    }

    pub(crate) fn maybe_commit(&mut self, instance: usize) {
        let eager = match self.config.durability {
            Durability::Interval { ms } if !self.closing => {
                Some((self.config.limits.frame_bytes_eager, u64::from(ms) * 1000 / 2))
            }
            _ => None,
        };
        let is_put_off = self.now_us.saturating_sub(self.pacing.log_write_us[instance]) < self.pacing.write_delay_us;
        if !self.wal.instances[instance].is_due(self.now_us, eager) || (is_put_off && !self.closing) {
            return;
        }
        match self.next_write(instance) {
            Ok(Write { file, offset, buffer, skip }) => {
                let operation = OperationId(instance as u64);
                self.pacing.log_write_us[instance] = self.now_us;
                self.pacing.write_began_us[instance] = self.now_us;
                self.wal.segments.get(file).file.start_write(operation, offset, buffer, skip);
            }
            Err(NoWrite::NoSegment) => self.want_segment(instance),
            Err(NoWrite::Nothing) => {}
        }
    }

    /// Whether the clock will be at or above this one after every start. If not, it soon will: a frame on its way says so. While this is
    /// asked again and again, such frames are written before they are needed. Where writes are answered before they are on the disk,
    /// nothing has to be there that is more durable.
    pub fn keep_clock(&mut self, clock: Clock) -> bool {
        if self.config.durability != Durability::Sync {
            return true;
        }
        self.dots.clock.observe(clock);
        let soon_ms = clock.unix_ms() + self.config.limits.clock_ceiling_ms / 2;
        // Right behind a failed write, a second failure would make the core read-only.
        let may_write = || self.keeps_clocks() && !self.failures.awaits_incarnation && !self.closing;
        if self.dots.kept_clock.unix_ms() < soon_ms && may_write() {
            self.wal.instances[usize::from(SMALL)].append_nothing(self.now_us);
        }
        clock <= self.dots.kept_clock
    }

    /// Whether [`Engine::keep_clock`] may write. On a full disk it may, because a delete in a cluster needs a promise. It
    /// leaves the last half of the reserve to the deletes themselves.
    pub fn keeps_clocks(&self) -> bool {
        let has_reserve =
            || self.wal.instances[usize::from(SMALL)].room(&self.wal.segments) > self.config.segment_bytes(SMALL) / 8;
        self.takes_values() || !self.failures.read_only && self.check_disk_room(true).is_ok() && has_reserve()
    }

    pub(crate) fn next_write(&mut self, instance: usize) -> Result<Write, NoWrite> {
        let ceiling_ms = self.dots.clock.last().unix_ms() + self.config.limits.clock_ceiling_ms;
        let ceiling = Clock::from_unix_ms(ceiling_ms, 0);
        // After a crash the clock goes on above it: a smaller one would let a dot be issued twice.
        assert!(ceiling >= self.dots.clock.last(), "the ceiling is above all stamps");
        if !self.wal.instances[instance].fits_active(&self.wal.segments) {
            self.enter_durable();
        }
        let write = self.wal.instances[instance].next_write(
            &mut self.wal.segments,
            &mut self.wal.sequence,
            &self.wal.identity,
            ceiling,
        );
        if self.wal.instances[instance].wants_segment(&self.wal.segments) {
            self.want_segment(instance);
        }
        write
    }
}

/// The smallest clock of a version in a record. A mark is no version of any key.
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

/// True when an expiry instant, 0 for none, has come.
#[inline]
pub(crate) fn is_expired(expires_at_ms: u64, now_ms: u64) -> bool {
    (1..=now_ms).contains(&expires_at_ms)
}

/// The key's state before a write, as far as the write needs it. Nearly always a stamp covers all of it without naming anything:
/// its own actor's earlier dots, and everything up to its floor.
pub(crate) struct PriorState {
    /// Whether the key is there, and whether it is counted.
    counted: KeyPresence,
    /// The stamp must be above this clock.
    above: Clock,
    /// The state's context, where a stamp's own actor and floor do not cover it.
    seen: Option<Context>,
}

/// Whether a key is there before a write, and whether it is counted.
pub(crate) struct KeyPresence {
    /// Whether it has a value to be shown, as far as is known without its record.
    existed: bool,
    /// Whether memory holds anything of it.
    pub(crate) known: bool,
    /// Whether [`Engine::keys`] counts it, by its latest sibling: also a value that has expired, until that is noted.
    pub(crate) counts: bool,
    /// What the index has, unless a pending write hides it.
    pub(crate) entry: Option<Entry>,
}

impl<D: Disk> Engine<D> {
    /// The key's state, as far as a write must know it.
    fn before(&mut self, key: &Key<'_>, now_ms: u64) -> PriorState {
        let counted = self.counted(key, now_ms);
        let plain = match (self.pending.get(key.hash), &counted.entry) {
            (Some(pending), _) => self.dots.plain_clock_of_record(&pending.view()),
            (None, Some(entry)) => self.plain_clock_of_entry(key.partition, entry),
            (None, None) => Some(Clock::ZERO),
        };
        if let Some(above) = plain.filter(|_| !self.waiting_merges.is_waiting(key.hash)) {
            return PriorState { counted, above, seen: None };
        }
        let seen = self.versions(key).context;
        PriorState { counted, above: seen.highest(), seen: Some(seen) }
    }

    /// The clock of a state of which a stamp's own actor and floor cover everything: nearly always. `None` of another one.
    #[inline]
    fn plain_clock_of_entry(&self, partition: u16, entry: &Entry) -> Option<Clock> {
        if !self.keydir.is_plain(partition, entry) {
            return None;
        }
        let (actor, floor) = self.keydir.version_of(partition, entry);
        self.dots.is_covered(Dot::new(entry.clock, actor), floor).then_some(entry.clock)
    }

    /// What a key counts for. A value that has expired is noted to be, so that the count of keys changes once.
    pub(crate) fn counted(&mut self, key: &Key<'_>, now_ms: u64) -> KeyPresence {
        if let Some(pending) = self.pending.get(key.hash) {
            let record = pending.view();
            let counts = !record.deletes() && !self.flush_all.hides(record.dot().clock);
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
            self.expire(key.partition, hash);
            entry = self.keydir.index.get(key.partition, hash);
            counts = false;
        }
        // Of several siblings with values it is not known here that all have expired.
        let existed = counts || entry.is_some_and(|entry| self.keydir.has_sibling_with_value(key.partition, &entry));
        KeyPresence { existed, known: entry.is_some(), counts, entry }
    }
}
