//! A snapshot that ends exactly at one of the node's cuts, so that those of all members are of one moment.
//!
//! The snapshot is prepared first. Before its first record after the cut, the core closes its log frames. Later frames
//! are not written until those are durable, and the snapshot has fixed its contents. Frames are written one at a time
//! anyway, so a write waits at most for one frame of the other log instance.
//!
//! Invariant: no record from after the cut becomes durable before the snapshot has fixed its contents.

use super::{SnapshotError, SnapshotStage};
use crate::bugs::SNAPSHOT_PASSES_CUT;
use crate::cut::CutId;
use crate::disk::Disk;
use crate::engine::Engine;

#[derive(Debug, Clone, Copy)]
pub(super) enum SharedCut {
    Awaited(CutId),
    /// For each log instance, the first frame after the cut.
    Closed {
        first_after: [u64; 2],
    },
}

impl<D: Disk> Engine<D> {
    /// As [`Engine::begin_snapshot`], with exactly the writes before a cut. The node must take that cut only once
    /// [`Engine::is_ready_for_cut`] holds, and before any later one.
    pub fn begin_snapshot_at(&mut self, directory: &str, cut: CutId) -> Result<(), SnapshotError> {
        assert!(!self.config.is_alone, "a standalone node also logs records that do not pass this module");
        self.begin_snapshot(directory)?;
        self.snapshots.shared_cut = Some(SharedCut::Awaited(cut));
        Ok(())
    }

    /// Whether a snapshot has made its directories, and has yet to fix its contents.
    pub fn is_ready_for_cut(&self) -> bool {
        self.snapshots.current.as_ref().is_some_and(|job| job.stage == SnapshotStage::WaitingFrame)
    }

    /// Closes the log frames if the node has taken the awaited cut. Call it before each record is appended.
    #[inline(always)]
    pub(crate) fn follow_shared_cut(&mut self) {
        if let Some(SharedCut::Awaited(cut)) = self.snapshots.shared_cut {
            self.close_frames_at(cut);
        }
    }

    #[cold]
    fn close_frames_at(&mut self, cut: CutId) {
        if self.views.latest_cut() >= Some(cut) {
            let first_after = self.wal.instances.each_mut().map(|log| log.close_frames(self.now_us));
            self.snapshots.shared_cut = Some(SharedCut::Closed { first_after });
        }
    }

    /// Whether a log instance's next frame has to wait for the snapshot. The snapshot goes on first, if it can.
    #[inline]
    pub(crate) fn is_held_by_snapshot(&mut self, instance: usize) -> bool {
        let Some(SharedCut::Closed { first_after }) = self.snapshots.shared_cut else { return false };
        if self.wal.instances[instance].first_waiting() < Some(first_after[instance]) || SNAPSHOT_PASSES_CUT.is_on() {
            return false;
        }
        // If that ends the wait, it also starts the writes.
        self.continue_snapshot();
        true
    }

    /// Lets the frames after the cut be written.
    pub(super) fn end_shared_cut(&mut self) {
        if let Some(SharedCut::Closed { .. }) = self.snapshots.shared_cut.take() {
            (0..self.wal.instances.len()).for_each(|instance| self.maybe_commit(instance));
        }
    }
}
