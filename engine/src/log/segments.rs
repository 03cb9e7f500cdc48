//! The log segments of a core by file number, with counts of their live records.
//!
//! Invariant: `live` is the number of index entries that point into the segment (a flush marker counts as one). A
//! segment is reused only when `live` and `pins` are zero and the log's durable tail has passed it.

use annulus_object::Clock;

use crate::index::{GONE_CLASS, Place, class_bytes};
use crate::read::log_cache::CachedBlocks;

/// The state of a segment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SegmentState {
    /// Zero-filled or recycled, waiting to be activated.
    Spare,
    /// Being written.
    Active,
    /// Full, or retired after a failed write; its intact frames are still read.
    Sealed,
    /// No longer needed; reused once a durable frame has moved the log tail past it.
    Passed,
    /// Belongs to another log layout: read while its records migrate into this one.
    Foreign,
}

/// One segment.
#[derive(Debug)]
pub(crate) struct Segment<F> {
    /// The open file.
    pub file: F,
    /// Its path below the data directory.
    pub path: String,
    /// Length.
    pub bytes: u64,
    /// Sequence number of the current use; 0 before the first.
    pub sequence: u64,
    /// Bytes written in this use, the header included.
    pub written: u64,
    /// Index entries that point here, plus one for a flush marker.
    pub live: u32,
    /// Index entries among these whose keys are purged.
    pub purged: u32,
    /// Reads in flight.
    pub pins: u32,
    /// Its state.
    pub state: SegmentState,
    /// Sum of size classes, in bytes: of the records written in this use, and of those that the index points to.
    pub class_bytes: (u64, u64),
    /// Bytes of the records that were written in this use.
    pub record_bytes: u64,
    /// The smallest clock in it.
    pub min_clock: Clock,
    /// It holds the newest FLUSHALL mark.
    pub has_flush_marker: bool,
    /// A log flush is reading the segment. The log tail passes all segments of a flush at once, or none: recovery
    /// ignores a flushed run while the log still has one of its source segments, and then needs all of them.
    pub held: bool,
    /// The segment's blocks in the log cache.
    pub log_cache: CachedBlocks,
    /// Its header was found damaged. Its sequence was read from its frames.
    pub header_damaged: bool,
    /// Live records are unreadable, so the segment is not flushed.
    pub damaged: bool,
}

impl<F> Segment<F> {
    /// A segment that holds nothing yet.
    pub(crate) fn new(file: F, path: String, bytes: u64, state: SegmentState) -> Self {
        Self {
            file,
            path,
            bytes,
            sequence: 0,
            written: 0,
            live: 0,
            purged: 0,
            pins: 0,
            state,
            class_bytes: (0, 0),
            record_bytes: 0,
            min_clock: Clock::MAX,
            has_flush_marker: false,
            held: false,
            log_cache: CachedBlocks::default(),
            header_damaged: false,
            damaged: false,
        }
    }

    /// Resets the counts of the previous use.
    pub(crate) fn begin_use(&mut self) {
        (self.class_bytes, self.record_bytes, self.min_clock) = ((0, 0), 0, Clock::MAX);
        self.damaged = false;
    }

    /// Approximate bytes of its records that the index points to.
    pub(crate) fn live_bytes(&self) -> u64 {
        share(self.record_bytes, self.class_bytes)
    }
}

/// Scales `bytes` by `live / all`.
pub(crate) fn share(bytes: u64, (all, live): (u64, u64)) -> u64 {
    if all == 0 {
        return 0;
    }
    let share = u128::from(bytes) * u128::from(live.min(all)) / u128::from(all);
    u64::try_from(share).expect("a share is not more than the whole")
}

/// All segments of a core.
#[derive(Debug)]
pub(crate) struct Segments<F> {
    by_file: Vec<Option<Segment<F>>>,
}

impl<F> Segments<F> {
    /// An empty table.
    pub(crate) fn new() -> Self {
        Self { by_file: Vec::new() }
    }

    /// Adds a segment and numbers it; `None` when no number is left.
    pub(crate) fn add(&mut self, segment: Segment<F>) -> Option<u16> {
        let file = match self.by_file.iter().position(Option::is_none) {
            Some(free) => free,
            None if self.by_file.len() < usize::from(Place::LOG_FILES) => {
                self.by_file.push(None);
                self.by_file.len() - 1
            }
            None => return None,
        };
        self.by_file[file] = Some(segment);
        Some(u16::try_from(file).expect("below Place::LOG_FILES"))
    }

    /// A segment.
    pub(crate) fn get(&self, file: u16) -> &Segment<F> {
        self.by_file[usize::from(file)].as_ref().expect("places name segments that are there")
    }

    /// A segment's sequence number; `None` if the file number is unused.
    pub(crate) fn sequence(&self, file: u16) -> Option<u64> {
        self.by_file.get(usize::from(file))?.as_ref().map(|segment| segment.sequence)
    }

    /// A segment.
    pub(crate) fn get_mut(&mut self, file: u16) -> &mut Segment<F> {
        self.by_file[usize::from(file)].as_mut().expect("places name segments that are there")
    }

    /// Removes a segment that is no longer needed.
    pub(crate) fn remove(&mut self, file: u16) -> Segment<F> {
        let segment = self.by_file[usize::from(file)].take().expect("a segment is removed once");
        assert!(segment.live == 0 && segment.pins == 0, "nothing points at a segment that goes");
        assert!(!segment.held, "a segment stays while it is flushed");
        segment
    }

    /// All, with their numbers.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (u16, &Segment<F>)> {
        self.by_file.iter().enumerate().filter_map(|(file, segment)| {
            Some((u16::try_from(file).expect("below Place::LOG_FILES"), segment.as_ref()?))
        })
    }

    /// Accounts for a record written to `file`.
    #[inline(always)]
    pub(crate) fn wrote(&mut self, file: u16, record_bytes: usize, class: u8) {
        assert!(record_bytes <= class_bytes(class), "a read of the size class brings the whole record");
        let segment = self.get_mut(file);
        segment.record_bytes += record_bytes as u64;
        segment.class_bytes.0 += class_bytes(class) as u64;
    }

    /// Accounts for an index entry that now points into `file`.
    #[inline(always)]
    pub(crate) fn gained(&mut self, file: u16, class: u8) {
        let segment = self.get_mut(file);
        assert!(
            matches!(segment.state, SegmentState::Active | SegmentState::Sealed),
            "the index names records of segments that stay"
        );
        segment.live += 1;
        segment.purged += u32::from(class == GONE_CLASS);
        segment.class_bytes.1 += class_bytes(class) as u64;
    }

    /// Accounts for an index entry that no longer points into `file`.
    #[inline(always)]
    pub(crate) fn lost(&mut self, file: u16, class: u8) {
        let segment = self.get_mut(file);
        assert!(segment.live > 0, "an entry is counted once");
        segment.live -= 1;
        segment.purged -= u32::from(class == GONE_CLASS);
        segment.class_bytes.1 -= class_bytes(class) as u64;
        let is_empty = segment.live == u32::from(segment.has_flush_marker);
        assert!(!is_empty || segment.class_bytes.1 == 0, "entries leave with the size class that they came with");
    }

    /// Records that `file` holds the newest flush marker.
    pub(crate) fn add_flush_marker(&mut self, file: u16) {
        let segment = self.get_mut(file);
        assert!(!std::mem::replace(&mut segment.has_flush_marker, true), "one newest flush marker");
        assert!(
            matches!(segment.state, SegmentState::Active | SegmentState::Sealed),
            "the flush marker's segment is in use"
        );
        segment.live += 1;
    }

    /// Records that `file` no longer holds the newest flush marker.
    pub(crate) fn remove_flush_marker(&mut self, file: u16) {
        let segment = self.get_mut(file);
        assert!(std::mem::replace(&mut segment.has_flush_marker, false), "the marker is counted");
        segment.live -= 1;
    }

    /// Approximate bytes of the records that the index points to.
    pub(crate) fn live_bytes(&self) -> u64 {
        self.iter().map(|(_, segment)| segment.live_bytes()).sum()
    }

    /// Length of all files.
    pub(crate) fn bytes(&self) -> u64 {
        self.iter().map(|(_, segment)| segment.bytes).sum()
    }

    /// Number of segments.
    pub(crate) fn len(&self) -> usize {
        self.iter().count()
    }
}
