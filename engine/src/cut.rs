//! A cut: one moment in the writes of all cores of a node, at which a backup reads their stores.
//!
//! The cut is the store to an atomic variable. Each core tests that variable before every write, so a write that is
//! acknowledged before the cut is in its core's view (see `view`), and one that begins after the cut is not. No core
//! pauses, and an idle one need not wake up.
//!
//! Invariant: ids rise, so the view of an earlier cut never passes for that of a later one.

mod evacuation;
mod reads;
mod view;

use std::fmt;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::SeqCst;

pub(crate) use evacuation::{Evacuated, Evacuation};
pub use reads::KeyAtCut;
pub(crate) use view::CutView;
pub use view::ViewLost;

/// The bits of an id that tell apart the cuts that several nodes begin in the same millisecond.
const RANDOM_BITS: u32 = u16::BITS;
const ID_MAX: u64 = (1 << 62) - 1;
/// Marks the latest cut as ended.
const ENDED: u64 = 1;

/// Names a cut. In a cluster all members use the same id.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CutId(u64);

impl CutId {
    /// The inverse of [`CutId::number`].
    pub fn new(number: u64) -> Option<Self> {
        (1..=ID_MAX).contains(&number).then_some(Self(number))
    }

    /// A later cut has a higher one. It is never 0.
    pub fn number(self) -> u64 {
        self.0
    }
}

impl fmt::Display for CutId {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(formatter)
    }
}

/// The cut that the cores of a node share. There is at most one at a time.
#[derive(Debug)]
pub struct Cuts {
    /// Twice the highest id, plus [`ENDED`]. It is one word, so no core can know of a cut without keeping its view.
    latest: AtomicU64,
    /// For each partition, the last cut whose reader no longer needs it.
    released: Box<[AtomicU64]>,
}

impl Cuts {
    /// For a node with so many partitions. It has no cut yet.
    pub fn new(partitions: u32) -> Self {
        let released = (0..partitions).map(|_| AtomicU64::new(0)).collect();
        Self { latest: AtomicU64::new(ENDED), released }
    }

    /// Takes a new cut, and ends the previous one. Its id is above all that this node knows, whatever the time is.
    pub fn begin(&self, unix_ms: u64, random: u16) -> CutId {
        let next_ms = self.latest().map_or(1, |latest| (latest.0 >> RANDOM_BITS) + 1);
        let cut = CutId(unix_ms.max(next_ms).min(ID_MAX >> RANDOM_BITS) << RANDOM_BITS | u64::from(random));
        self.follow(cut);
        cut
    }

    /// Takes a cut that another node has begun, unless this node has taken that one or a later one already.
    pub fn follow(&self, cut: CutId) {
        self.latest.fetch_max(cut.0 << 1, SeqCst);
    }

    /// Lets the cores forget a partition's state at a cut.
    pub fn release(&self, cut: CutId, partition: u16) {
        self.released[usize::from(partition)].fetch_max(cut.0, SeqCst);
    }

    /// Lets the cores drop their views of a cut.
    pub fn end(&self, cut: CutId) {
        // A later cut may have ended it already.
        let _ = self.latest.compare_exchange(cut.0 << 1, cut.0 << 1 | ENDED, SeqCst, SeqCst);
    }

    /// The last cut that this node has taken, also if it has ended.
    #[inline]
    pub fn latest(&self) -> Option<CutId> {
        CutId::new(self.latest.load(SeqCst) >> 1)
    }

    /// The cut of which the cores keep their views.
    #[inline(always)]
    pub fn current(&self) -> Option<CutId> {
        let latest = self.latest.load(SeqCst);
        (latest & ENDED == 0).then_some(CutId(latest >> 1))
    }

    /// Whether the reader of a cut may yet ask for a partition. It never asks for hints.
    fn needs(&self, cut: CutId, partition: u16) -> bool {
        self.released.get(usize::from(partition)).is_some_and(|released| released.load(SeqCst) < cut.0)
    }
}
