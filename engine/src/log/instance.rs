//! One instance of a core's write-ahead log, with group commit: records collect in frames, which are written one at a
//! time to successive segments.
//!
//! ```text
//! put → the last waiting frame → (no write in flight) sealed and written → durable → index
//! ```
//!
//! This module neither interprets records nor decides which segments are still needed (`log::segments`,
//! `housekeeping`).
//!
//! Invariants: at most one write is in flight; frames are written in ordinal order; every frame chains to the last
//! durable one. Recovery would replay a segment until a durable frame has moved the log tail past it.

use std::collections::VecDeque;
use std::ops::Range;

use annulus_object::Clock;

use crate::disk::File;
use crate::disk::buffer::AlignedBuffer;
use crate::format::frame::{self, BLOCK_BYTES, FRAME_HEADER_BYTES, FrameFields};
use crate::format::record::RECORD_ALIGNMENT;
use crate::format::segment::{SEGMENT_HEADER_BYTES, SegmentHeader};
use crate::limits::Limits;
use crate::log::segments::{SegmentState, Segments};

/// The instance of records up to `Limits::small_record_bytes_max`. On a full disk it takes any removal that fits a frame.
pub(crate) const SMALL: u8 = 0;
/// The instance of longer records, each in a frame of its own.
pub(crate) const LARGE: u8 = 1;

#[derive(Debug, Clone, Copy)]
struct Active {
    file: u16,
    offset: u64,
    number: u32,
}

/// One instance.
#[derive(Debug, Default)]
pub(crate) struct LogInstance {
    instance: u8,
    active: Option<Active>,
    waiting: VecDeque<WaitingFrame>,
    waiting_bytes: usize,
    /// Writers wait for compaction unless this is positive. Each record and frame takes the most bytes that it can cost.
    allowance: i64,
    pub(crate) in_flight: Option<InFlightFrame>,
    /// The newest durable frame and its bytes, until its records are indexed. It is in the active segment.
    pub(crate) unentered: Option<(InFlightFrame, AlignedBuffer)>,
    /// Preallocated segments.
    pub(crate) spares: VecDeque<u16>,
    /// Full segments that are still needed, oldest first.
    pub(crate) sealed: VecDeque<u16>,
    /// Segments that are no longer needed. They are reused once a durable frame has moved the log tail past them.
    pub(crate) passed: VecDeque<u16>,
    /// Each with the padding of the frame that it has held last.
    free_buffers: Vec<(AlignedBuffer, Range<usize>)>,
    /// The capacity of the buffers in `waiting` and in `free_buffers`.
    buffer_bytes: usize,
    next_ordinal: u64,
    previous_crc: u32,
    pub(crate) log_tail: u64,
    /// The tail in the newest durable frame: after a crash, segments with a smaller sequence are not replayed. 0 before
    /// the first frame.
    durable_tail: u64,
    /// The ordinal of the newest durable frame.
    durable_ordinal: u64,
    /// The highest segment sequence that was flushed to partition files.
    pub(crate) flushed_through: u64,
}

/// The fields of a new segment's header that are the same for all segments of the core.
#[derive(Debug, Clone, Copy)]
pub(crate) struct SegmentIdentity {
    pub(crate) layout: u32,
    pub(crate) core: u16,
    pub(crate) cores: u16,
    pub(crate) node: u64,
    pub(crate) cluster_id: [u8; 16],
}

impl SegmentIdentity {
    pub(crate) fn header(self, sequence: u64, segment_bytes: u64, instance: u8) -> SegmentHeader {
        let Self { layout, core, cores, node, cluster_id } = self;
        SegmentHeader { sequence, layout, core, cores, segment_bytes, node, cluster_id, instance }
    }
}

impl LogInstance {
    pub(crate) fn new(instance: u8) -> Self {
        Self { instance, allowance: i64::MAX, next_ordinal: 1, ..Self::default() }
    }

    /// Continues the log after the frames that recovery has accepted.
    pub(crate) fn continue_after(&mut self, sealed: VecDeque<u16>, previous_crc: u32, ordinal: u64, log_tail: u64) {
        assert!(self.active.is_none() && self.is_quiet(), "recovery ends before the first write begins");
        assert!(sealed.is_empty() || log_tail > 0, "a log that holds something begins with a segment");
        self.sealed = sealed;
        self.previous_crc = previous_crc;
        self.next_ordinal = ordinal + 1;
        self.durable_ordinal = ordinal;
        self.log_tail = log_tail;
        self.durable_tail = log_tail;
    }

    /// Whether a record of this length can be appended now.
    #[inline(always)]
    pub(crate) fn has_room(&self, bytes: usize, limits: &Limits) -> bool {
        if self.fits_last(bytes, limits) {
            return true;
        }
        self.waiting.len() < limits.waiting_frames_max
            && (self.waiting.is_empty() || self.waiting_bytes + bytes <= limits.waiting_bytes_max)
    }

    /// As [`Self::has_room`], for a write that can wait for compaction.
    #[inline(always)]
    pub(crate) fn admits(&self, bytes: usize, limits: &Limits) -> bool {
        self.allowance > 0 && self.has_room(bytes, limits)
    }

    /// Admits writes for as long as they fit into `room_bytes`, together with the frames that are not written yet. Without
    /// room, it admits those that cost `more_bytes` in addition to those that it has admitted.
    pub(crate) fn allow(&mut self, room_bytes: u64, more_bytes: u64, limits: &Limits) {
        let in_flight = self.in_flight.as_ref().map_or(0, |frame| frame.payload_bytes);
        let taken = cost_of(self.waiting_bytes + in_flight) + cost_of(self.depth() * BLOCK_BYTES);
        let left = i64::try_from(room_bytes).unwrap_or(i64::MAX) - taken;
        self.allowance = if left > 0 {
            left
        } else {
            self.allowance.saturating_add_unsigned(more_bytes).min(cost_of(limits.frame_bytes_max))
        };
    }

    #[inline(always)]
    fn fits_last(&self, bytes: usize, limits: &Limits) -> bool {
        let last = self.waiting.back().map(WaitingFrame::payload_bytes);
        self.instance == SMALL && last.is_some_and(|payload| payload + bytes <= limits.frame_bytes_max)
    }

    fn begin_frame(&mut self, now_us: u64) {
        let (mut buffer, zeros) = self.free_buffers.pop().unwrap_or_default();
        self.buffer_bytes += resize(&mut buffer, PAYLOAD_START);
        let ordinal = self.next_ordinal;
        self.waiting.push_back(WaitingFrame {
            ordinal,
            buffer,
            zeros,
            records: 0,
            began_us: now_us,
            min_clock: Clock::MAX,
        });
        self.next_ordinal += 1;
        self.allowance -= cost_of(BLOCK_BYTES);
    }

    /// Reserves space for a record of `bytes` whose oldest clock is `clock`. Returns its commit and the space to fill.
    #[inline(always)]
    pub(crate) fn append(&mut self, bytes: usize, clock: Clock, now_us: u64, limits: &Limits) -> (Commit, &mut [u8]) {
        assert!(bytes > 0 && bytes.is_multiple_of(RECORD_ALIGNMENT), "records are aligned");
        // The log's smallest clock determines which tombstones may be purged.
        assert!(clock > Clock::ZERO, "no version is at clock zero");
        if !self.fits_last(bytes, limits) {
            assert!(self.has_room(bytes, limits), "the caller asked for room");
            self.begin_frame(now_us);
        }
        self.waiting_bytes += bytes;
        self.allowance -= cost_of(bytes);
        let last = self.waiting.back_mut().expect("pushed above or there");
        last.records += 1;
        last.min_clock = last.min_clock.min(clock);
        let start = last.buffer.len();
        self.buffer_bytes += resize(&mut last.buffer, start + bytes);
        // The device was the last to read this memory. Without a prefetch, a record's checksum would stall on cache
        // misses.
        last.buffer.prefetch_behind::<PREFETCH_BYTES>();
        let commit = Commit { instance: self.instance, ordinal: last.ordinal };
        (commit, &mut last.buffer.as_mut_slice()[start..])
    }

    /// Makes sure that the last frame has room for records of `bytes`, and returns its commit.
    pub(crate) fn reserve(&mut self, bytes: usize, now_us: u64, limits: &Limits) -> Commit {
        if !self.fits_last(bytes, limits) {
            self.begin_frame(now_us);
        }
        Commit { instance: self.instance, ordinal: self.waiting.back().expect("pushed above or there").ordinal }
    }

    /// Queues a frame whose write has failed again, before all others.
    pub(crate) fn requeue(&mut self, failed: &InFlightFrame, mut buffer: AlignedBuffer) {
        let InFlightFrame { ordinal, records, min_clock, payload_bytes, .. } = *failed;
        buffer.resize(PAYLOAD_START + payload_bytes);
        self.waiting_bytes += payload_bytes;
        self.buffer_bytes += buffer.capacity();
        self.waiting.push_front(WaitingFrame { ordinal, buffer, zeros: 0..0, records, began_us: 0, min_clock });
    }

    /// The ordinal of the next frame to be written.
    pub(crate) fn first_waiting(&self) -> Option<u64> {
        self.waiting.front().map(|frame| frame.ordinal)
    }

    /// Queues an empty frame to persist its header fields, unless a frame is already queued or in flight.
    pub(crate) fn append_nothing(&mut self, now_us: u64) {
        if self.waiting.is_empty() && self.in_flight.is_none() {
            self.begin_frame(now_us);
        }
    }

    /// True when the first waiting frame should be written now: always without `eager`, else when it is large or old
    /// enough.
    pub(crate) fn is_due(&self, now_us: u64, eager: Option<(usize, u64)>) -> bool {
        let (Some(first), None) = (self.waiting.front(), &self.in_flight) else {
            return false;
        };
        match eager {
            None => true,
            Some((bytes, age_us)) => {
                self.waiting.len() > 1
                    || first.payload_bytes() >= bytes
                    || now_us.saturating_sub(first.began_us) >= age_us
            }
        }
    }

    /// Seals the first waiting frame and returns the write to start. Activates a spare segment when the active one is
    /// full.
    pub(crate) fn next_write<F: File>(
        &mut self,
        segments: &mut Segments<F>,
        sequence: &mut u64,
        identity: &SegmentIdentity,
        clock_ceiling: Clock,
    ) -> Result<Write, NoWrite> {
        if self.in_flight.is_some() || self.waiting.is_empty() {
            return Err(NoWrite::Nothing);
        }
        let payload_bytes = self.waiting[0].payload_bytes();
        let frame_bytes = frame::frame_bytes(payload_bytes);
        if !self.fits_active(segments) {
            self.seal(segments);
        }
        let active = match self.active {
            Some(active) => active,
            None => self.activate(segments, sequence).ok_or(NoWrite::NoSegment)?,
        };
        let segment = segments.get(active.file);
        assert!(active.offset.is_multiple_of(BLOCK_BYTES as u64), "frames begin at blocks");
        assert!(active.offset + frame_bytes as u64 <= segment.bytes, "a frame fits its segment");
        assert_eq!(active.number == 0, active.offset == HEADROOM as u64, "the header is written with the first frame");
        assert!(self.log_tail >= self.durable_tail, "the log's tail only moves forward");
        let WaitingFrame { ordinal, mut buffer, zeros, records, min_clock, .. } =
            self.pop_waiting().expect("checked above");
        buffer.resize(HEADROOM + frame_bytes);
        let (header, frame_part) = buffer.as_mut_slice().split_at_mut(HEADROOM);
        let fields = FrameFields {
            sequence: segment.sequence,
            number: active.number,
            payload_bytes,
            previous_crc: self.previous_crc,
            records,
            clock_ceiling,
            log_tail: self.log_tail,
            ordinal,
        };
        let crc = frame::seal_over(frame_part, &fields, zeros);
        let is_first = active.number == 0;
        if is_first {
            identity.header(segment.sequence, segment.bytes, self.instance).encode(header);
        }
        let frame_offset = active.offset;
        let log_tail = self.log_tail;
        self.in_flight = Some(InFlightFrame {
            ordinal,
            records,
            payload_bytes,
            file: active.file,
            frame_offset,
            log_tail,
            crc,
            min_clock,
            clock_ceiling,
        });
        let (offset, skip) = if is_first { (0, 0) } else { (frame_offset, HEADROOM) };
        Ok(Write { file: active.file, offset, buffer, skip })
    }

    fn activate<F>(&mut self, segments: &mut Segments<F>, sequence: &mut u64) -> Option<Active> {
        assert!(self.active.is_none(), "the active segment is sealed before the next one is used");
        let file = self.spares.pop_front()?;
        *sequence += 1;
        let segment = segments.get_mut(file);
        assert_eq!(segment.state, SegmentState::Spare);
        assert!(segment.live == 0 && segment.pins == 0 && !segment.held, "a spare segment holds nothing");
        assert_eq!(segment.sequence, 0, "no plan for a read names a spare segment");
        segment.state = SegmentState::Active;
        segment.log_cache.clear();
        segment.sequence = *sequence;
        segment.written = HEADROOM as u64;
        segment.begin_use();
        let active = Active { file, offset: HEADROOM as u64, number: 0 };
        self.active = Some(active);
        if self.log_tail == 0 || self.sealed.is_empty() {
            self.log_tail = *sequence;
        }
        Some(active)
    }

    /// Closes the active segment.
    pub(crate) fn seal<F>(&mut self, segments: &mut Segments<F>) {
        let Some(active) = self.active.take() else { return };
        assert!(self.in_flight.is_none(), "a segment is not sealed while it is written");
        // Otherwise the tail could pass a segment whose records are not indexed yet.
        assert!(self.unentered.is_none(), "all records of a sealed segment have entered the index");
        let newest = self.sealed.back().map(|file| segments.get(*file).sequence);
        let segment = segments.get_mut(active.file);
        assert_eq!(segment.state, SegmentState::Active);
        assert!(newest < Some(segment.sequence), "segments are sealed in the order of their sequences");
        segment.state = SegmentState::Sealed;
        self.sealed.push_back(active.file);
    }

    /// Handles the success of the write in flight.
    pub(crate) fn on_written<F>(&mut self, segments: &mut Segments<F>) -> InFlightFrame {
        let written = self.in_flight.take().expect("a write that ended was in flight");
        let active = self.active.as_mut().expect("a segment stays active while it is written");
        assert_eq!((active.file, active.offset), (written.file, written.frame_offset), "frames lie back to back");
        // A reply waits for one ordinal and assumes that all smaller ones are durable.
        assert!(written.ordinal > self.durable_ordinal, "frames become durable in their order");
        assert!(written.log_tail >= self.durable_tail, "the durable tail only moves forward");
        self.durable_ordinal = written.ordinal;
        active.offset = written.frame_offset + frame::frame_bytes(written.payload_bytes) as u64;
        active.number += 1;
        let segment = segments.get_mut(written.file);
        segment.written = active.offset;
        segment.min_clock = segment.min_clock.min(written.min_clock);
        self.previous_crc = written.crc;
        self.durable_tail = written.log_tail;
        written
    }

    /// Handles the failure of the write in flight: its segment is retired.
    pub(crate) fn on_failed<F>(&mut self, segments: &mut Segments<F>) -> InFlightFrame {
        let failed = self.in_flight.take().expect("a write that ended was in flight");
        let active = self.active.expect("a segment stays active while it is written");
        assert_eq!(
            (active.file, active.offset),
            (failed.file, failed.frame_offset),
            "the frame was the segment's last"
        );
        let segment = segments.get_mut(active.file);
        segment.min_clock = segment.min_clock.min(failed.min_clock);
        self.seal(segments);
        if active.number == 0 {
            // Nothing durable is in it, so the log never begins with it.
            let file = self.sealed.pop_back().expect("it was just sealed");
            segments.get_mut(file).state = SegmentState::Passed;
            self.passed.push_back(file);
        }
        failed
    }

    /// Removes the first queued frame, which the caller then writes or fails.
    pub(crate) fn pop_waiting(&mut self) -> Option<WaitingFrame> {
        let waiting = self.waiting.pop_front()?;
        self.waiting_bytes -= waiting.payload_bytes();
        self.buffer_bytes -= waiting.buffer.capacity();
        Some(waiting)
    }

    /// Keeps a buffer for the next frame.
    pub(crate) fn recycle_buffer(&mut self, written: &InFlightFrame, mut buffer: AlignedBuffer, limits: &Limits) {
        if self.instance == SMALL
            && self.free_buffers.len() < 3
            && buffer.capacity() <= 2 * limits.frame_bytes_max + HEADROOM
        {
            buffer.clear();
            self.buffer_bytes += buffer.capacity();
            let padding = FRAME_HEADER_BYTES + written.payload_bytes..frame::frame_bytes(written.payload_bytes);
            self.free_buffers.push((buffer, padding));
        }
    }

    /// Whether the active segment has records.
    pub(crate) fn has_active_records<F>(&self, segments: &Segments<F>) -> bool {
        self.active.is_some_and(|active| segments.get(active.file).min_clock < Clock::MAX)
    }

    /// True when no record is pending: none is queued, in flight, or waiting to be indexed.
    pub(crate) fn is_quiet(&self) -> bool {
        self.depth() == 0
    }

    /// Whether a frame waits for its write to begin.
    pub(crate) fn has_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// Commits whose records are pending.
    pub(crate) fn depth(&self) -> usize {
        self.waiting.len() + usize::from(self.in_flight.is_some()) + usize::from(self.unentered.is_some())
    }

    /// Whether a commit whose records are pending has yet to become durable.
    #[inline]
    pub(crate) fn is_open(&self, ordinal: u64) -> bool {
        ordinal > self.durable_ordinal
    }

    /// Memory of frames and buffers.
    #[inline]
    pub(crate) fn memory_bytes(&self) -> usize {
        let free = self.free_buffers.iter().map(|(buffer, _)| buffer);
        let buffers = self.waiting.iter().map(|waiting| &waiting.buffer).chain(free);
        debug_assert_eq!(self.buffer_bytes, buffers.map(AlignedBuffer::capacity).sum(), "every buffer is counted");
        let unentered = self.unentered.as_ref().map_or(0, |(_, buffer)| buffer.capacity());
        self.buffer_bytes + unentered + self.in_flight.as_ref().map_or(0, |in_flight| in_flight.payload_bytes)
    }
}

/// The most that so many bytes of frames take of the log. Frames may leave half of a segment unused.
#[inline(always)]
fn cost_of(bytes: usize) -> i64 {
    (2 * bytes as u64).cast_signed()
}

/// Resizes a buffer, and returns by how much its capacity has grown.
#[inline(always)]
fn resize(buffer: &mut AlignedBuffer, bytes: usize) -> usize {
    let capacity = buffer.capacity();
    buffer.resize(bytes);
    buffer.capacity() - capacity
}

/// Room at the start of every frame's buffer for a segment's header, so that activating a segment is part of the first
/// frame's write.
const HEADROOM: usize = SEGMENT_HEADER_BYTES;

/// Bytes to prefetch after a record: room for the next one or two of typical size.
const PREFETCH_BYTES: usize = 384;

/// Where the records begin in a frame's buffer.
const PAYLOAD_START: usize = HEADROOM + FRAME_HEADER_BYTES;

/// One group commit of one instance of a core's log. Ordered within an instance.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Commit {
    /// Which instance.
    pub instance: u8,
    /// Its number, ever increasing while the process runs.
    pub ordinal: u64,
}

/// Records that will be written together.
#[derive(Debug)]
pub(crate) struct WaitingFrame {
    pub(crate) ordinal: u64,
    pub(crate) buffer: AlignedBuffer,
    /// The offsets in the frame that were padding in the buffer's last one. Behind the records they are still zeros.
    zeros: Range<usize>,
    pub(crate) records: u32,
    began_us: u64,
    /// The smallest clock of its records.
    min_clock: Clock,
}

impl WaitingFrame {
    fn payload_bytes(&self) -> usize {
        self.buffer.len() - PAYLOAD_START
    }

    /// The records.
    pub(crate) fn payload(&self) -> &[u8] {
        &self.buffer.as_slice()[PAYLOAD_START..]
    }
}

/// A frame whose write is in flight.
#[derive(Debug)]
pub(crate) struct InFlightFrame {
    pub(crate) ordinal: u64,
    pub(crate) records: u32,
    pub(crate) payload_bytes: usize,
    /// Which segment.
    pub(crate) file: u16,
    /// Where the frame begins in it.
    pub(crate) frame_offset: u64,
    pub(crate) log_tail: u64,
    crc: u32,
    /// The smallest clock of its records.
    pub(crate) min_clock: Clock,
    /// After a restart the clock is at or above this.
    pub(crate) clock_ceiling: Clock,
}

impl InFlightFrame {
    /// The records in the buffer that the completion returned.
    pub(crate) fn payload<'a>(&self, buffer: &'a AlignedBuffer) -> &'a [u8] {
        assert_eq!(buffer.len(), HEADROOM + frame::frame_bytes(self.payload_bytes), "the buffer is this frame's");
        &buffer.as_slice()[PAYLOAD_START..PAYLOAD_START + self.payload_bytes]
    }

    /// Where the payload begins in the segment.
    pub(crate) fn payload_offset(&self) -> u64 {
        self.frame_offset + FRAME_HEADER_BYTES as u64
    }
}

/// The next write of the log.
#[derive(Debug)]
pub(crate) struct Write {
    pub(crate) file: u16,
    pub(crate) offset: u64,
    pub(crate) buffer: AlignedBuffer,
    pub(crate) skip: usize,
}

/// Why nothing can be written now.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum NoWrite {
    /// A write is in flight, or no frame is queued.
    Nothing,
    /// A segment is needed first.
    NoSegment,
}

impl LogInstance {
    /// True when a segment should be preallocated: the active one is half full, or there is none. The instance for
    /// small records keeps one more in reserve, so that deletes can be logged after a restart on a full disk.
    pub(crate) fn wants_segment<F>(&self, segments: &Segments<F>) -> bool {
        match (self.spares.len(), self.active) {
            (0, Some(active)) => active.offset > segments.get(active.file).bytes / 2,
            (0, None) => self.instance == SMALL || !self.waiting.is_empty(),
            (1, Some(_)) => self.instance == SMALL,
            _ => false,
        }
    }

    /// Bytes of the spare segments.
    pub(crate) fn spare_bytes<F>(&self, segments: &Segments<F>) -> u64 {
        self.spares.iter().map(|file| segments.get(*file).bytes - HEADROOM as u64).sum()
    }

    /// The smallest clock among records that are queued, in flight, or would be replayed after a crash, ignoring the
    /// segments in `but`. Segments behind the in-memory tail count until the durable tail has passed them too.
    pub(crate) fn min_clock<F>(&self, segments: &Segments<F>, but: &[u16]) -> Clock {
        let on_its_way =
            self.in_flight.iter().map(|frame| frame.min_clock).chain(self.waiting.iter().map(|frame| frame.min_clock));
        let replayed = self.replayed(segments).filter(|file| !but.contains(file)).map(|file| segments.get(file));
        on_its_way.chain(replayed.map(|segment| segment.min_clock)).min().unwrap_or(Clock::MAX)
    }

    /// The active segment.
    pub(crate) fn active_file(&self) -> Option<u16> {
        self.active.map(|active| active.file)
    }

    /// Whether crash recovery would skip every flushed segment.
    pub(crate) fn flushes_are_durable(&self) -> bool {
        self.flushed_through == 0 || self.durable_tail > self.flushed_through
    }

    /// The segments that crash recovery would replay, oldest first, including those that only the in-memory tail has
    /// passed.
    pub(crate) fn replayed<F>(&self, segments: &Segments<F>) -> impl Iterator<Item = u16> {
        let used = self.passed.iter().chain(&self.sealed).copied().chain(self.active_file());
        used.filter(|file| segments.get(*file).sequence >= self.durable_tail)
    }

    /// The ordinal of the next commit that is begun.
    pub(crate) fn next_ordinal(&self) -> u64 {
        self.next_ordinal
    }

    /// Whether all commits before this one have ended, and the index has their records.
    pub(crate) fn is_durable_before(&self, ordinal: u64) -> bool {
        let written = self.unentered.iter().map(|(frame, _)| frame).chain(&self.in_flight).map(|frame| frame.ordinal);
        written.chain(self.waiting.front().map(|frame| frame.ordinal)).all(|other| other >= ordinal)
    }

    /// Whether crash recovery would skip every segment that the in-memory tail has passed.
    pub(crate) fn tail_is_durable(&self) -> bool {
        self.durable_tail == self.log_tail || self.passed.is_empty()
    }

    /// Bytes of the sealed and active segments.
    pub(crate) fn bytes_in_use<F>(&self, segments: &Segments<F>) -> u64 {
        self.sealed.iter().copied().chain(self.active_file()).map(|file| segments.get(file).bytes).sum()
    }

    /// Bytes of the active segment that are not written yet.
    pub(crate) fn unwritten_bytes<F>(&self, segments: &Segments<F>) -> u64 {
        self.active.map_or(0, |active| segments.get(active.file).bytes - active.offset)
    }

    /// Bytes of the spare and passed segments.
    pub(crate) fn idle_bytes<F>(&self, segments: &Segments<F>) -> u64 {
        self.spares.iter().chain(&self.passed).map(|file| segments.get(*file).bytes).sum()
    }

    /// Lets no further record into the frames that exist now. Returns the ordinal of the next one.
    pub(crate) fn close_frames(&mut self, now_us: u64) -> u64 {
        let next = self.next_ordinal;
        if self.instance == SMALL && self.has_waiting() {
            self.begin_frame(now_us);
        }
        next
    }

    /// Queues an empty frame, to make the log tail durable.
    pub(crate) fn append_empty(&mut self, now_us: u64) {
        assert!(self.is_quiet(), "other frames carry the tail just as well");
        assert!(self.log_tail > 0, "a log without segments has no tail to make durable");
        self.begin_frame(now_us);
    }

    /// True before the first segment: none was written or preallocated.
    pub(crate) fn is_fresh(&self) -> bool {
        self.active.is_none() && self.sealed.is_empty() && self.spares.is_empty()
    }

    /// Whether the first waiting frame has a segment to go to.
    pub(crate) fn can_write<F>(&self, segments: &Segments<F>) -> bool {
        !self.spares.is_empty() || self.fits_active(segments)
    }

    /// Whether the active segment has room for the first waiting frame, if there is one.
    pub(crate) fn fits_active<F>(&self, segments: &Segments<F>) -> bool {
        let Some(first) = self.waiting.front() else { return true };
        let bytes = frame::frame_bytes(first.payload_bytes()) as u64;
        self.active.is_some_and(|active| active.offset + bytes <= segments.get(active.file).bytes)
    }

    /// Bytes that can be written without another segment.
    pub(crate) fn room<F>(&self, segments: &Segments<F>) -> u64 {
        let active = self.unwritten_bytes(segments);
        let spares = self.spare_bytes(segments);
        // Every frame that waits, and the one in flight, has a header and is padded.
        let frames = self.waiting.len() + usize::from(self.in_flight.is_some());
        let waiting = self.waiting_bytes + frames * (frame::BLOCK_BYTES + FRAME_HEADER_BYTES);
        let in_flight = self.in_flight.as_ref().map_or(0, |in_flight| in_flight.payload_bytes);
        (active + spares).saturating_sub((waiting + in_flight) as u64)
    }

    /// The room that a further record would leave; 0 if it does not fit. Unlike [`Self::room`], it allows for the unused
    /// ends of segments.
    pub(crate) fn room_after<F>(&self, bytes: usize, segments: &Segments<F>, limits: &Limits) -> u64 {
        let mut waiting = self.waiting.iter().map(WaitingFrame::payload_bytes);
        let shared = if self.fits_last(bytes, limits) { waiting.next_back() } else { None };
        let in_flight = self.in_flight.iter().map(|frame| frame.payload_bytes);
        let mut spares = self.spares.iter().map(|file| segments.get(*file).bytes - HEADROOM as u64);
        let mut room = self.unwritten_bytes(segments);
        for payload in in_flight.chain(waiting).chain([shared.unwrap_or(0) + bytes]) {
            let needed = frame::frame_bytes(payload) as u64;
            let Some(left) = room.checked_sub(needed).or_else(|| spares.next()?.checked_sub(needed)) else { return 0 };
            room = left;
        }
        room + spares.sum::<u64>()
    }

    /// Sequence of the segment after the oldest sealed one, or of the next that will be activated.
    pub(crate) fn sequence_after_oldest<F>(&self, segments: &Segments<F>, newest: u64) -> u64 {
        self.sealed.get(1).copied().or(self.active_file()).map_or(newest + 1, |file| segments.get(file).sequence)
    }
}
