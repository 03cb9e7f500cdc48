//! A cut: one moment in the writes of all cores of a node, at which a backup reads their stores.
//!
//! The cut is the store to an atomic variable. Each core tests that variable before every write, so a write that is
//! acknowledged before the cut is in its core's view (see `view`), and one that begins after the cut is not. No core
//! pauses, and an idle one need not wake up.
//!
//! Invariant: ids rise, so the view of an earlier cut never passes for that of a later one.

mod evacuation;
mod view;

use std::fmt;
use std::num::NonZeroU64;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::SeqCst;

pub(crate) use evacuation::{Evacuated, Evacuation};
pub(crate) use view::CutView;
pub use view::ViewLost;

/// Names a cut of one process.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CutId(NonZeroU64);

impl CutId {
    /// The inverse of its text, which is a decimal number.
    pub fn parse(text: &str) -> Option<Self> {
        text.parse().ok().map(Self)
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
    /// The id of the current cut, or 0.
    current: AtomicU64,
    begun: AtomicU64,
    /// For each partition, the last cut whose reader no longer needs it.
    released: Box<[AtomicU64]>,
}

impl Cuts {
    /// For a node with so many partitions. It has no cut yet.
    pub fn new(partitions: u32) -> Self {
        let released = (0..partitions).map(|_| AtomicU64::new(0)).collect();
        Self { current: AtomicU64::new(0), begun: AtomicU64::new(0), released }
    }

    /// Takes a cut, and ends the previous one. The caller keeps the writes of several keys from straddling it.
    pub fn begin(&self) -> CutId {
        let id = NonZeroU64::MIN.saturating_add(self.begun.fetch_add(1, SeqCst));
        self.current.fetch_max(id.get(), SeqCst);
        CutId(id)
    }

    /// Lets the cores forget a partition's state at a cut.
    pub fn release(&self, cut: CutId, partition: u16) {
        self.released[usize::from(partition)].fetch_max(cut.0.get(), SeqCst);
    }

    /// Lets the cores drop their views of a cut.
    pub fn end(&self, cut: CutId) {
        // A later cut may have ended it already.
        let _ = self.current.compare_exchange(cut.0.get(), 0, SeqCst, SeqCst);
    }

    #[inline(always)]
    fn current(&self) -> Option<CutId> {
        NonZeroU64::new(self.current.load(SeqCst)).map(CutId)
    }

    /// Whether the reader of a cut may yet ask for a partition. It never asks for hints.
    fn needs(&self, cut: CutId, partition: u16) -> bool {
        self.released.get(usize::from(partition)).is_some_and(|released| released.load(SeqCst) < cut.0.get())
    }
}
