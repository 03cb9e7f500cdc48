//! The cut that a node's snapshot shares with those of the other members, and how far its cores are prepared for it.

use std::sync::atomic::{AtomicU16, AtomicU64, Ordering};

use annulus_engine::CutId;

#[derive(Debug, Default)]
pub(crate) struct SnapshotCut {
    /// 0 if the last snapshot shares none.
    cut: AtomicU64,
    ready_cores: AtomicU16,
}

impl SnapshotCut {
    /// Call it when a snapshot begins, before its cores do.
    pub(crate) fn set(&self, cut: Option<CutId>) {
        self.ready_cores.store(0, Ordering::SeqCst);
        self.cut.store(cut.map_or(0, CutId::number), Ordering::SeqCst);
    }

    pub(crate) fn get(&self) -> Option<CutId> {
        CutId::new(self.cut.load(Ordering::SeqCst))
    }

    pub(crate) fn add_ready_core(&self) {
        self.ready_cores.fetch_add(1, Ordering::SeqCst);
    }

    /// Whether so many cores wait for this cut.
    pub(crate) fn is_awaited(&self, cut: CutId, cores: u16) -> bool {
        self.get() == Some(cut) && self.ready_cores.load(Ordering::SeqCst) == cores
    }
}
