//! The log's reserve: how a full disk goes on taking removals. Each of them is a new record, so the log must recycle its
//! segments as fast as they fill.
//!
//! A log that runs short gets a new segment if the disk can spare one, or else flushes its oldest segment before any other
//! compaction. Writes stall while room is coming: a refused pop would be in doubt in a cluster.
//!
//! Invariant: a write that removes nothing takes neither the last room of a log nor the disk space that its flush needs.
//! A collection counts as a removal while it has the mark of one, also when it is stored again with a new expiry.

use annulus_object::value;

use super::TAIL_BYTES;
use super::fullness::SpaceCheck;
use crate::Refusal;
use crate::compaction::schedule::estimate;
use crate::disk::Disk;
use crate::disk::watermarks::DiskLevel;
use crate::engine::Engine;
use crate::format::frame::BLOCK_BYTES;
use crate::log::instance::{LARGE, SMALL};

/// By instance: the number of segments to which a log may grow beyond the last watermark. Recycling needs two.
const RESERVE_SEGMENTS: [u64; 2] = [4, 2];

impl<D: Disk> Engine<D> {
    /// Selects the log instance for a record on a full disk. `value` is the record's newest, or `None` for a delete.
    #[cold]
    pub(super) fn reserve_room(
        &mut self,
        instance: u8,
        bytes: usize,
        value: Option<&[u8]>,
        check: SpaceCheck,
    ) -> Result<u8, Refusal> {
        let removes = value.is_none_or(value::only_removes);
        // The disk may have no space for a large segment.
        let fits_small_log = removes && bytes <= self.config.limits.frame_bytes_max;
        let instance = if fits_small_log && self.room_after(instance, bytes) < TAIL_BYTES { SMALL } else { instance };
        let is_allowed = removes || self.disk_stays_below(DiskLevel::ReadOnly, 0) || self.has_flush_space(instance, 0);
        let may_wait = is_allowed && (removes || check == SpaceCheck::Admitted);
        let room = self.room_after(instance, bytes);
        let is_short = room < (self.config.segment_bytes(instance) / 4).max(TAIL_BYTES);
        if is_short && may_wait {
            self.want_room(instance, removes);
        }
        if is_allowed && !is_short || removes && room >= BLOCK_BYTES as u64 {
            Ok(instance)
        } else if may_wait && self.is_room_coming(instance) {
            self.counts.stalls += 1;
            Err(Refusal::Stall)
        } else {
            self.counts.refused_disk += 1;
            Err(Refusal::DiskFull)
        }
    }

    fn room_after(&self, instance: u8, bytes: usize) -> u64 {
        self.wal.instances[usize::from(instance)].room_after(bytes, &self.wal.segments, &self.config.limits)
    }

    /// Keeps the small-record log of a full disk ahead of its removals, so that they need not stall.
    #[inline]
    pub(crate) fn extend_reserve(&mut self) {
        let room = || self.wal.instances[usize::from(SMALL)].room(&self.wal.segments);
        if self.disk_state.is_space_out() && room() < self.config.segment_bytes(SMALL) * 3 / 2 {
            self.want_room(SMALL, true);
        }
    }

    /// Adds a second segment to the log of a full disk when the first refuses promises. Without promises a cluster
    /// deletes nothing, so the segment would never be sealed, flushed and recycled.
    pub(crate) fn renew_reserve(&mut self) {
        let log = &self.wal.instances[usize::from(SMALL)];
        let has_one_segment = log.sealed.is_empty() && log.passed.is_empty() && log.spares.is_empty();
        if has_one_segment && !self.keeps_clocks() {
            self.want_tail_segment(usize::from(SMALL));
        }
    }

    /// Asks for a spare segment, new or recycled. Only removals get a new one beyond the last watermark.
    fn want_room(&mut self, instance: u8, removes: bool) {
        let number = usize::from(instance);
        self.disk_state.wants_room[number] = true;
        if !self.may_prepare_reserve(number) {
            return;
        }
        let bytes = self.config.segment_bytes(instance);
        let has_few = self.wal.allocated_bytes(instance) < RESERVE_SEGMENTS[number] * bytes;
        let is_needed = removes && (has_few || !self.can_advance_tail(instance));
        if self.disk_stays_below(DiskLevel::ReadOnly, bytes) && self.can_spare(bytes)
            || is_needed && self.has_flush_space(SMALL, bytes)
        {
            self.prepare_reserve(instance);
        }
    }

    /// Whether the disk has this much space beside the reserve for compaction.
    fn can_spare(&self, bytes: u64) -> bool {
        self.disk.space().is_ok_and(|space| space.available_bytes > bytes + self.disk_state.reserve_bytes)
    }

    /// Whether the flush of any one segment would still fit after an allocation of `bytes`.
    fn has_flush_space(&self, instance: u8, bytes: u64) -> bool {
        self.can_spare(bytes + 2 * self.config.segment_bytes(instance))
    }

    /// Whether a log has room for the frame that releases flushed segments.
    fn can_advance_tail(&self, instance: u8) -> bool {
        self.wal.instances[usize::from(instance)].room(&self.wal.segments) >= BLOCK_BYTES as u64
    }

    /// Whether a log's oldest segment is flushed before all other compactions, even if that frees no disk space.
    pub(crate) fn must_recycle(&self, instance: u8) -> bool {
        let number = usize::from(instance);
        let is_wanted = self.disk_state.is_space_out() && self.disk_state.wants_room[number];
        let fits = |file: u16| self.can_spare(estimate(self.wal.segments.get(file).live_bytes(), 0));
        is_wanted
            && !self.wal.preparing[number]
            && self.can_advance_tail(instance)
            && self.flushable_segments(instance).next().is_some_and(fits)
    }

    /// Whether a log is about to get a spare segment.
    pub(super) fn is_room_coming(&self, instance: u8) -> bool {
        let (log, segments) = (&self.wal.instances[usize::from(instance)], &self.wal.segments);
        let is_released = !log.tail_is_durable() || log.sealed.front().is_some_and(|it| segments.get(*it).live == 0);
        // No compaction begins while the other log cannot release the segments of its last flush.
        let is_blocked = [SMALL, LARGE].into_iter().any(|other| {
            !self.wal.instances[usize::from(other)].flushes_are_durable() && !self.can_advance_tail(other)
        });
        let may_begin = !is_blocked && self.now_us >= self.pacing.not_before_us;
        // A compaction that runs or is about to begin is that flush, or makes space for it.
        let makes_space = || !log.sealed.is_empty() && (self.is_compacting() || may_begin && self.can_free_space());
        let is_recycling = || is_released || may_begin && self.must_recycle(instance) || makes_space();
        self.wal.preparing[usize::from(instance)]
            || self.may_flush_log() && self.can_advance_tail(instance) && is_recycling()
    }
}
