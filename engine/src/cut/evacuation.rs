//! Limits the removed files that a view keeps open.
//!
//! Each compaction moves a partition's unchanged keys to a new file, so a long run could keep every generation of every
//! partition. Beyond a few such files, the view reads their saved records into memory in the background, and closes them.

use std::collections::BTreeSet;

use super::CutId;
use super::view::ViewLost;
use crate::base::join;
use crate::disk::buffer::AlignedBuffer;
use crate::disk::{Disk, DiskError, File};
use crate::engine::Engine;
use crate::read::ReadPlan;
use crate::work::WorkKind;

/// A step reads at most so many records, and no further one beyond so many bytes.
const STEP_RECORDS_MAX: usize = 128;
const STEP_BYTES_MAX: usize = 1 << 20;
/// The view is lost with more removed files than so many for each partition, and some more. One compaction may replace a
/// file of every partition.
const FILES_PER_PARTITION_MAX: usize = 2;
const FURTHER_FILES_MAX: usize = 16;
/// An evacuation begins with more than one removed file for so many partitions.
const PARTITIONS_PER_FILE: usize = 4;

/// The reads of one step.
pub(crate) struct Evacuation<F> {
    cut: CutId,
    /// Each record with its file, and that file's length.
    reads: Vec<(ReadPlan, (F, u64))>,
}

/// The blocks of each record.
pub(crate) struct Evacuated {
    cut: CutId,
    blocks: Vec<(ReadPlan, Result<AlignedBuffer, DiskError>)>,
}

impl<F: File> Evacuation<F> {
    pub(crate) async fn run(self) -> Evacuated {
        let read = async |(plan, (file, file_bytes)): (ReadPlan, (F, u64))| {
            let blocks = plan.blocks(file_bytes);
            let bytes = usize::try_from(blocks.end - blocks.start).expect("a record fits memory");
            (plan, file.read_at(blocks.start, bytes).await)
        };
        Evacuated { cut: self.cut, blocks: join::all(self.reads.into_iter().map(read).collect()).await }
    }
}

impl<D: Disk> Engine<D> {
    /// Begins the next step if the view keeps too many removed files, or gives the view up.
    pub(super) fn limit_removed_files(&mut self, position: usize) {
        // The log segments are no more than the log had at the cut.
        let removed: BTreeSet<_> = self.removed_files_of_view(position).filter(|file| !file.is_segment()).collect();
        let view = &mut self.views.list[position];
        let partitions = self.partitions.owned().len();
        if removed.len() > FILES_PER_PARTITION_MAX * partitions + FURTHER_FILES_MAX {
            return view.lose(ViewLost::OpenFiles, &mut self.views.garbage);
        }
        if removed.len() <= partitions / PARTITIONS_PER_FILE || view.is_evacuating {
            return;
        }
        let mut reads = Vec::new();
        let mut bytes = 0;
        for plan in view.plans_in(&removed).take(STEP_RECORDS_MAX) {
            reads.push((plan.clone(), view.kept_file(plan).expect("a saved record has its file").clone()));
            bytes += plan.record_bytes();
            if bytes >= STEP_BYTES_MAX {
                break;
            }
        }
        view.is_evacuating = true;
        let cut = view.cut;
        self.queue_work(WorkKind::Evacuate(Evacuation { cut, reads }));
    }

    /// Takes the records of a step into memory, and begins the next one.
    pub(crate) fn on_evacuated(&mut self, Evacuated { cut, blocks }: Evacuated) {
        self.views.follow();
        // The reader may have finished with the cut meanwhile, or with some partitions.
        let Some(view) = self.views.list.iter_mut().find(|view| view.cut == cut) else { return };
        view.is_evacuating = false;
        for (plan, blocks) in blocks {
            if view.check(plan.partition).is_err() {
                continue;
            }
            let blocks = blocks.unwrap_or_default();
            match plan.record_in(blocks.as_slice()) {
                Ok(record) => view.move_to_memory(&plan, record.bytes().into(), &mut self.views.garbage),
                Err(_) => view.lose(ViewLost::Unreadable, &mut self.views.garbage),
            }
        }
        self.views.limit_memory(self.config.memory_bytes);
        self.tick_views();
    }
}
