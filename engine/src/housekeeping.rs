//! Periodic work: preallocating and recycling log segments, expiring keys, dropping tombstones, monitoring disk space
//! and handling write failures.
//!
//! A *tombstone* (including an expired value) hides older records of its key. It is dropped with its segment, and only
//! when nothing that it could hide is left: its segment is the oldest of its instance, and all remaining segments of
//! the other instance were started after it was closed.
//!
//! Invariant: a segment is reused only when no index entry and no read needs it, and a durable frame has moved the log
//! tail past it. Until then crash recovery replays it.

use crate::Refusal;
use crate::admission::Task;
use crate::disk::watermarks::DiskLevel;
use crate::disk::{Disk, DiskError};
use crate::engine::{Engine, Event};
use crate::index::{Flags, IndexHash, Place};
use crate::log::instance::{LARGE, SMALL};
use crate::log::segments::{Segment, SegmentState};
use crate::removals::RemovalCause;
use crate::work::{Done, WorkDone, WorkError, WorkKind};
use crate::write::commit_of;

/// The log counts as idle while its write rate is below `compaction_rate_min` divided by this.
const QUIET_SHARE: u64 = 64;
/// Keys expired, and keys purged, per event-loop iteration. Each takes up to 1.5 µs.
const EXPIRIES_PER_ITERATION: usize = 64;

/// Disk space as of the last check.
#[derive(Debug, Default)]
pub(crate) struct DiskState {
    pub(crate) level: DiskLevel,
    pub(crate) available_bytes: u64,
    pub(crate) total_bytes: u64,
    /// The part of the available bytes that compaction needs before it frees any.
    pub(crate) reserve_bytes: u64,
    looked_ms: u64,
    /// Per instance: after a failed preallocation, the earliest time for a retry.
    prepare_after_ms: [u64; 2],
    /// Per instance: the earliest time for the next segment that only removals may have, unless the last one was preallocated.
    removal_segment_after_ms: [u64; 2],
    /// Per instance: the log of a full disk has run short since it last got a spare segment.
    pub(crate) wants_room: [bool; 2],
    /// The last requested segment did not fit on the disk.
    pub(crate) is_full: bool,
    /// The last requested segment could not be preallocated for another reason.
    pub(crate) is_failing: bool,
}

impl DiskState {
    /// The disk watermark for this much free space. Values are also refused when compaction has no room to work.
    fn level_of(&self, total_bytes: u64, available_bytes: u64) -> DiskLevel {
        let level = DiskLevel::of(total_bytes, available_bytes);
        if available_bytes < self.reserve_bytes { level.max(DiskLevel::NoWrites) } else { level }
    }

    /// Whether at most `bytes` were free at the last check.
    pub(crate) fn is_near(&self, bytes: u64) -> bool {
        self.looked_ms > 0 && self.available_bytes <= bytes
    }

    /// Whether space is short, so that garbage should be reclaimed now.
    pub(crate) fn is_space_short(&self) -> bool {
        self.is_full || self.level >= DiskLevel::Hurry
    }

    /// Whether values are refused for lack of space.
    pub(crate) fn is_space_out(&self) -> bool {
        self.is_full || self.level >= DiskLevel::NoWrites
    }
}

/// The errors of Linux for a system and for a process that have no file descriptor left.
const ENFILE: i32 = 23;
const EMFILE: i32 = 24;

/// Failed log writes and the resulting state.
#[derive(Debug, Default)]
pub(crate) struct Failures {
    /// Time of the last failed write, on the monotonic clock, so that wall clock jumps have no effect.
    last_us: Option<u64>,
    pub(crate) awaits_incarnation: bool,
    pub(crate) read_only: bool,
}

impl<D: Disk> Engine<D> {
    /// Runs periodic work. Call it about every 20 ms.
    pub fn tick(&mut self, now_ms: u64) {
        self.now_ms = now_ms;
        self.enter_durable();
        self.undo_early_expiries();
        // If there were too few event-loop iterations for the last tick's batches, catch up now.
        let missed = std::mem::replace(&mut self.gc.expiries_left, self.config.limits.expire_per_tick);
        self.expire_some(missed.max(EXPIRIES_PER_ITERATION));
        self.admission.tick(self.now_us, now_ms);
        self.tend_ordered_indexes();
        self.tick_views();
        if self.is_memory() {
            self.evict_on_tick();
            return self.release_transfers();
        }
        self.watch_disk(now_ms);
        self.write_flush_marker();
        self.review_damage();
        self.pace_compaction();
        // After the compactor, which seals only a log that has nothing queued.
        self.end_idle_logs();
        self.continue_snapshot();
        self.resume_transfers(false);
        self.extend_reserve();
        self.renew_reserve();
        for instance in 0..self.wal.instances.len() {
            self.wal.advance_tail(instance);
            if self.needs_spare_segment(instance) {
                self.want_segment(instance);
            }
        }
        self.pace_scrub(now_ms);
    }

    /// Whether keys remain to be expired or purged in the next event-loop iteration. If so, the core does not sleep.
    pub fn is_expiring(&self) -> bool {
        self.gc.expiries_left > 0
    }

    /// Processes one more batch of the keys that were due at the last tick. [`Engine::end_turn`] also does this.
    #[inline]
    pub fn go_on_expiring(&mut self) {
        if self.is_expiring() {
            // All pending writes are recounted after a batch, which must not cost more than the batch itself.
            let most = self.gc.expiries_left.min(EXPIRIES_PER_ITERATION.max(self.pending.table.len() / 4));
            self.gc.expiries_left -= most;
            self.expire_some(most);
        }
    }

    /// Stops or resumes expiry and purging in the background. A caller that doubts its clock stops them, so that no key
    /// is reported as expired too early.
    pub fn pause_expiry(&mut self, is_paused: bool) {
        self.gc.is_expiry_paused = is_paused;
    }

    fn expire_some(&mut self, most: usize) {
        if self.gc.is_expiry_paused {
            self.gc.expiries_left = 0;
            return;
        }
        let (have_expired, have_purged) = (self.expire_due(most), self.purge_due(most));
        if (have_expired || have_purged) && !self.pending.is_empty() {
            self.recount_pending();
        }
        if !self.keydir.side.may_have_due(self.now_ms, self.gc.passed_ms) {
            self.gc.expiries_left = 0;
        }
    }

    /// Expires up to `most` due keys; returns whether there were any.
    pub(crate) fn expire_due(&mut self, most: usize) -> bool {
        if self.config.is_alone && self.removals.has_backlog() {
            return false;
        }
        let mut due = Vec::new();
        self.keydir.side.due(self.now_ms, most, &mut due);
        due.iter().for_each(|(partition, hash)| self.expire(*partition, *hash, None));
        !due.is_empty()
    }

    /// Marks a value, or all of several siblings, as expired. On a standalone node it becomes a tombstone, or is
    /// removed with memory durability. In a cluster, or beside siblings, it stays until its expiry time has passed on
    /// all nodes or a write replaces it.
    pub(crate) fn expire(&mut self, partition: u16, hash: IndexHash, name: Option<&[u8]>) {
        self.counts.expired += 1;
        let entry = self.keydir.index.get(partition, hash).expect("expiring keys are indexed");
        assert!(!entry.is_tombstone() || entry.has_siblings(), "a value expires once");
        if self.reports_removal(RemovalCause::Expired, partition, &entry)
            && !self.keydir.is_deleted_after_expiry(partition, &entry)
        {
            self.report_removal(RemovalCause::Expired, partition, &entry, name);
        }
        if !self.config.is_alone || entry.has_siblings() {
            let expires_at_ms = self.keydir.side.note_expired(partition, hash);
            self.gc.early_expiries.note_expired(expires_at_ms);
            let updated = self.keydir.index.update(partition, hash, |entry| {
                entry.flags = entry.flags.with(Flags::TOMBSTONE).with(Flags::EXPIRED);
            });
            assert!(updated.is_some(), "expiring keys are indexed");
            return;
        }
        if !self.needs_tombstones() {
            return self.remove_entry(partition, hash);
        }
        self.convert_to_tombstone(partition, &entry);
    }

    /// Whether `bytes` can be allocated without reaching the watermark at which writes are refused.
    fn disk_takes(&self, bytes: u64) -> bool {
        self.disk_stays_below(DiskLevel::NoWrites, bytes)
    }

    /// Whether `bytes` can be allocated without reaching the watermark `level`. Queries the disk each time, because a
    /// fast disk can fill up between two periodic checks.
    pub(crate) fn disk_stays_below(&self, level: DiskLevel, bytes: u64) -> bool {
        self.disk.space().map_or(true, |space| {
            let left = space.available_bytes.saturating_sub(bytes);
            left > 0 && self.disk_state.level_of(space.total_bytes, left) < level
        })
    }

    fn watch_disk(&mut self, now_ms: u64) {
        let state = &self.disk_state;
        // A clock that was set back must not stop the checks.
        if (state.looked_ms..state.looked_ms + self.config.limits.space_interval_ms).contains(&now_ms) {
            return;
        }
        let takes_more = self.disk_takes(self.config.segment_bytes(LARGE));
        let reserve_bytes = self.compaction_reserve();
        let state = &mut self.disk_state;
        let latest = now_ms + self.config.limits.space_interval_ms;
        state.prepare_after_ms = state.prepare_after_ms.map(|after| after.min(latest));
        state.removal_segment_after_ms = state.removal_segment_after_ms.map(|after| after.min(latest));
        (state.looked_ms, state.reserve_bytes) = (now_ms, reserve_bytes);
        match self.disk.space() {
            Err(error) => tracing::warn!(core = self.config.core, %error, "the free space of the disk cannot be read"),
            Ok(space) => {
                let level = state.level_of(space.total_bytes, space.available_bytes);
                (state.available_bytes, state.total_bytes) = (space.available_bytes, space.total_bytes);
                state.is_full &= !takes_more;
                self.set_disk_level(level);
            }
        }
        [SMALL, LARGE].into_iter().for_each(|instance| self.trim_spares(instance));
        self.complete_idle_log();
    }

    fn set_disk_level(&mut self, level: DiskLevel) {
        let before = std::mem::replace(&mut self.disk_state.level, level);
        if level != before {
            let available_mib = self.disk_state.available_bytes >> 20;
            tracing::warn!(core = self.config.core, ?level, ?before, available_mib, "a disk watermark is crossed");
        }
    }

    /// Deletes a spare segment that exceeds the log's budget or that a filling disk needs, but only while the log is idle:
    /// segments created for a burst stay while the burst lasts.
    fn trim_spares(&mut self, instance: u8) {
        let is_busy = self.pacing.write_rate > self.config.limits.compaction_rate_min / QUIET_SHARE;
        let has_many = self.wal.instances[usize::from(instance)].spares.len() > self.config.limits.spare_segments;
        let kept_bytes = self.log_budget(instance).max(self.config.kept_log_bytes(instance));
        let is_kept = self.wal.allocated_bytes(instance) <= kept_bytes && !self.disk_state.is_space_short();
        if is_busy || !has_many || is_kept {
            return;
        }
        let file = self.wal.instances[usize::from(instance)].spares.pop_back().expect("there are many");
        let segment = self.wal.segments.remove(file);
        assert!(segment.state == SegmentState::Spare && segment.live == 0, "nothing counts in a spare segment");
        self.counts.segments_removed += 1;
        self.queue_work(WorkKind::Remove { path: segment.path });
    }

    /// A frame with this tail is durable: the segments before the tail may be reused.
    pub(crate) fn after_durable(&mut self, instance: usize, log_tail: u64) {
        assert!(log_tail <= self.wal.instances[instance].log_tail, "no frame says more than memory knows");
        while let Some(&file) = self.wal.instances[instance].passed.front() {
            let segment = self.wal.segments.get(file);
            if segment.sequence >= log_tail || segment.pins > 0 {
                return;
            }
            assert!(
                segment.live == 0 && segment.state == SegmentState::Passed,
                "nothing counts in a segment that is reused"
            );
            let is_kept_by_view = self.views.keeps_segment(file, segment.sequence);
            self.wal.instances[instance].passed.pop_front();
            let is_within_budget = self.is_log_within_budget(instance);
            let log = &mut self.wal.instances[instance];
            let number = u8::try_from(instance).expect("there are two instances");
            let right_size = self.wal.segments.get(file).bytes == self.config.segment_bytes(number);
            // Within the budget, keep the segment: a new one would be written twice (zeros, then data).
            let is_wanted = log.spares.len() < self.config.limits.spare_segments || is_within_budget;
            if right_size && is_wanted && !is_kept_by_view {
                self.disk_state.is_full = false;
                self.disk_state.wants_room[instance] = false;
                let segment = self.wal.segments.get_mut(file);
                segment.state = SegmentState::Spare;
                // A read plan from before the reuse must not match.
                segment.sequence = 0;
                log.spares.push_back(file);
                self.counts.segments_recycled += 1;
            } else {
                let segment = self.wal.segments.remove(file);
                self.counts.segments_removed += 1;
                self.queue_work(WorkKind::Remove { path: segment.path });
            }
        }
    }

    /// Preallocates a segment, unless a preallocation is in flight or has just failed.
    pub(crate) fn want_segment(&mut self, instance: usize) {
        let number = u8::try_from(instance).expect("there are two instances");
        if !self.may_prepare(instance) {
            return;
        }
        if !self.disk_takes(self.config.segment_bytes(number)) {
            let now_ms = self.disk_state.looked_ms;
            self.disk_state.prepare_after_ms[instance] = now_ms + self.config.limits.space_interval_ms;
            self.disk_state.is_full = true;
            self.fail_waiting(instance);
            return;
        }
        self.prepare_segment(instance);
    }

    /// Preallocates a segment for the frame that advances the log tail, ignoring the disk watermarks.
    pub(crate) fn want_tail_segment(&mut self, instance: usize) {
        let number = u8::try_from(instance).expect("there are two instances");
        let bytes = self.config.segment_bytes(number);
        if self.may_prepare(instance) && self.disk.space().is_ok_and(|space| space.available_bytes > bytes) {
            self.prepare_segment(instance);
        }
    }

    /// Whether no preallocation for a log's reserve is in flight or has just failed.
    pub(crate) fn may_prepare_reserve(&self, instance: usize) -> bool {
        let is_due = self.disk_state.looked_ms >= self.disk_state.removal_segment_after_ms[instance];
        is_due && !self.wal.preparing[instance] && !self.failures.read_only
    }

    /// Preallocates a segment for the reserve of a full disk.
    pub(crate) fn prepare_reserve(&mut self, instance: u8) {
        let retry_ms = self.disk_state.looked_ms + self.config.limits.space_interval_ms;
        self.disk_state.removal_segment_after_ms[usize::from(instance)] = retry_ms;
        if !self.disk_takes(self.config.segment_bytes(instance)) {
            // Values must not get the segment before the next check of the free space.
            self.set_disk_level(self.disk_state.level.max(DiskLevel::NoWrites));
        }
        self.prepare_segment(usize::from(instance));
    }

    fn may_prepare(&self, instance: usize) -> bool {
        let is_due = self.disk_state.looked_ms >= self.disk_state.prepare_after_ms[instance];
        is_due && !self.wal.preparing[instance] && !self.failures.read_only
    }

    fn prepare_segment(&mut self, instance: usize) {
        assert!(!self.wal.preparing[instance], "an instance prepares one segment at a time");
        self.wal.preparing[instance] = true;
        let path = self.wal.next_segment_path(&self.config.directory(), instance);
        let instance = u8::try_from(instance).expect("there are two instances");
        let bytes = self.config.segment_bytes(instance);
        self.queue_work(WorkKind::Prepare { instance, path, bytes });
    }

    /// Handles the result of background work.
    pub fn on_work_done(&mut self, done: WorkDone<D>, now_ms: u64) {
        match done.0 {
            Done::Prepared { instance, path, bytes, result } => {
                self.wal.preparing[usize::from(instance)] = false;
                match result {
                    Ok(file) => self.add_spare(instance, path, bytes, file),
                    Err(error) => self.on_prepare_failed(usize::from(instance), &path, &error, now_ms),
                }
            }
            Done::Compacted(done) => {
                self.admission.end_step(Task::Compaction, self.now_us);
                self.on_step_done(done);
            }
            Done::Scrubbed(fetched) => {
                self.admission.end_step(Task::Scrub, self.now_us);
                self.on_scrubbed(fetched);
            }
            Done::Transferred(transfer, fetched) => {
                // The next read of the same batch begins first, so that the rest is for the whole batch.
                self.on_transfer_read(transfer, fetched);
                self.admission.end_step(Task::Transfer, self.now_us);
                self.release_transfers();
            }
            Done::Snapshot(done) => self.on_snapshot_step(done),
            Done::HintWatermark(result) => self.gc.hint_watermark.on_stored(self.config.core, result),
            Done::Closed => {}
            Done::Evacuated(done) => self.on_evacuated(done),
            Done::Removed { path, result } => {
                if let Err(error) = result {
                    tracing::warn!(core = self.config.core, segment = %path, %error, "an unused log segment cannot be removed");
                }
            }
        }
        // The scrub runs in the rests of a compaction.
        self.continue_scrub();
    }

    pub(crate) fn add_spare(&mut self, instance: u8, path: String, bytes: u64, file: D::File) {
        assert_eq!(bytes, self.config.segment_bytes(instance), "the longest frame of the instance fits");
        let segment = Segment::new(file, path.clone(), bytes, SegmentState::Spare);
        let Some(file) = self.wal.segments.add(segment) else {
            tracing::error!(
                core = self.config.core,
                max = Place::LOG_FILES,
                "the log has reached its limit of segments"
            );
            self.queue_work(WorkKind::Remove { path });
            self.disk_state.is_full = true;
            self.fail_waiting(usize::from(instance));
            return;
        };
        self.counts.segments_created += 1;
        self.disk_state.removal_segment_after_ms = [0; 2];
        self.disk_state.wants_room[usize::from(instance)] = false;
        (self.disk_state.is_full, self.disk_state.is_failing) = (false, false);
        self.wal.instances[usize::from(instance)].spares.push_back(file);
    }

    fn on_prepare_failed(&mut self, instance: usize, path: &str, error: &WorkError, now_ms: u64) {
        tracing::error!(core = self.config.core, segment = %path, %error, "a segment cannot be prepared");
        self.disk_state.prepare_after_ms[instance] = now_ms + self.config.limits.space_interval_ms;
        if matches!(error, WorkError::Disk(DiskError::Io { errno: ENFILE | EMFILE, .. })) {
            // The disk is sound, and a burst of connections holds the descriptors only until they are refused.
            return;
        }
        let is_full = matches!(error, WorkError::Disk(DiskError::Full));
        self.disk_state.is_full |= is_full;
        self.disk_state.is_failing = !is_full;
        if matches!(error, WorkError::Sync(_)) {
            // After a failed sync nothing that the disk reports as durable can be trusted.
            return self.become_read_only();
        }
        // Writes that wait for the segment fail now: they cannot be stored and must not appear to be in flight.
        if self.fail_waiting(instance) && !self.disk_state.is_full {
            self.note_failure();
        }
    }

    /// Fails the queued frames that have no segment; returns whether any held records.
    fn fail_waiting(&mut self, instance: usize) -> bool {
        let mut any = false;
        while self.wal.instances[instance].in_flight.is_none()
            && !self.wal.instances[instance].can_write(&self.wal.segments)
        {
            if self.wal.atomic.depend_on(instance) {
                if self.wal.atomic.is_in_doubt {
                    self.become_read_only();
                }
                self.fail_all_waiting();
                any = true;
                break;
            }
            let waiting = self.wal.instances[instance].pop_waiting().expect("a frame that cannot be written waits");
            self.roll_back_frame(commit_of(instance, waiting.ordinal), waiting.payload(), waiting.records);
            any |= waiting.records > 0;
        }
        if any && !self.failures.awaits_incarnation {
            self.failures.awaits_incarnation = true;
            self.events.push_back(Event::NeedIncarnation);
        }
        any
    }

    /// Handles a lost local write: requests a new incarnation, or becomes read-only on a second failure within the
    /// window.
    pub(crate) fn note_failure(&mut self) {
        let again = self
            .failures
            .last_us
            .is_some_and(|last| self.now_us.saturating_sub(last) < self.config.limits.failure_window_ms * 1000);
        self.failures.last_us = Some(self.now_us);
        if again {
            return self.become_read_only();
        }
        if !self.failures.awaits_incarnation {
            self.failures.awaits_incarnation = true;
            self.events.push_back(Event::NeedIncarnation);
        }
    }

    pub(crate) fn become_read_only(&mut self) {
        if std::mem::replace(&mut self.failures.read_only, true) {
            return;
        }
        self.events.push_back(Event::ReadOnly);
        self.fail_all_waiting();
    }

    /// Whether the disk's state allows new values now.
    pub fn takes_values(&self) -> bool {
        !self.failures.read_only && !self.disk_state.is_full && self.disk_state.level < DiskLevel::NoWrites
    }

    /// Whether a value under a new key would be accepted: the disk allows it, and memory is below its limit or can be
    /// freed.
    pub fn takes_new_keys(&self) -> bool {
        self.takes_values() && !self.is_out_of_memory()
    }

    /// The refusal of every write while the store is read-only.
    pub fn write_refusal(&self) -> Option<Refusal> {
        self.failures.read_only.then_some(Refusal::ReadOnly)
    }
}
