//! Background work: I/O tasks of the store, as futures that the core's event loop runs.

use crate::admission::Task;
use crate::base::join;
use crate::compaction::{CompactionStep, CompactionStepDone};
use crate::cut::{Evacuated, Evacuation};
use crate::disk::{Disk, DiskError, File, OpenMode};
use crate::format::frame::BLOCK_BYTES;
use crate::gc::hint_watermark::StoredWatermark;
use crate::scrub::{Fetch, Fetched};
use crate::snapshot;
use crate::transfer::Transfer;

/// A piece of background work.
pub struct Work<D: Disk> {
    pub(crate) disk: D,
    pub(crate) kind: WorkKind<D>,
}

pub(crate) enum WorkKind<D: Disk> {
    Prepare {
        instance: u8,
        path: String,
        bytes: u64,
    },
    Remove {
        path: String,
    },
    /// Files that may have been removed while they were open.
    Close(Vec<D::File>),
    Evacuate(Evacuation<D::File>),
    Compact(CompactionStep<D::File>),
    Scrub {
        fetch: Fetch<D::File>,
        probe: Option<D::File>,
    },
    /// Concurrent reads for a transfer.
    Transfer(Box<Transfer<D::File>>, Vec<Fetch<D::File>>),
    Snapshot {
        id: u64,
        step: snapshot::SnapshotStep<D::File>,
    },
    HintWatermark {
        directory: String,
        watermark: StoredWatermark,
    },
}

impl<D: Disk> WorkKind<D> {
    /// The task of which this is a step, if admission control applies to it.
    pub(crate) fn task(&self) -> Option<Task> {
        match self {
            Self::Compact(_) => Some(Task::Compaction),
            Self::Transfer(..) => Some(Task::Transfer),
            Self::Scrub { .. } => Some(Task::Scrub),
            Self::Prepare { .. }
            | Self::Remove { .. }
            | Self::Close(_)
            | Self::Evacuate(_)
            | Self::Snapshot { .. }
            | Self::HintWatermark { .. } => None,
        }
    }
}

/// The result of a piece of work.
pub struct WorkDone<D: Disk>(pub(crate) Done<D>);

pub(crate) enum Done<D: Disk> {
    Prepared { instance: u8, path: String, bytes: u64, result: Result<D::File, WorkError> },
    Removed { path: String, result: Result<(), DiskError> },
    Closed,
    Evacuated(Evacuated),
    Compacted(CompactionStepDone<D::File>),
    Scrubbed(Fetched),
    Transferred(Box<Transfer<D::File>>, Vec<Fetched>),
    Snapshot(snapshot::SnapshotStepDone<D::File>),
    HintWatermark(Result<(), DiskError>),
}

/// A failure of background work that writes.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum WorkError {
    /// A retry is safe.
    #[error("{0}")]
    Disk(DiskError),
    /// A sync failed, so it is unknown what is durable.
    #[error("syncing failed: {0}")]
    Sync(DiskError),
}

impl<D: Disk> Work<D> {
    /// Performs the work.
    pub async fn run(self) -> WorkDone<D> {
        let Self { disk, kind } = self;
        WorkDone(match kind {
            WorkKind::Prepare { instance, path, bytes } => {
                let result = prepare(&disk, &path, bytes).await;
                Done::Prepared { instance, path, bytes, result }
            }
            WorkKind::Remove { path } => {
                let result = remove(&disk, &path).await;
                Done::Removed { path, result }
            }
            WorkKind::Close(files) => {
                disk.close_many(files).await;
                Done::Closed
            }
            WorkKind::Evacuate(step) => Done::Evacuated(step.run().await),
            WorkKind::Compact(step) => Done::Compacted(step.run(&disk).await),
            WorkKind::Scrub { fetch, probe } => Done::Scrubbed(fetch.run_after_probe(probe).await),
            WorkKind::Transfer(transfer, reads) => {
                Done::Transferred(transfer, join::all(reads.into_iter().map(Fetch::run).collect()).await)
            }
            WorkKind::Snapshot { id, step } => {
                let result = step.run(&disk).await;
                Done::Snapshot(snapshot::SnapshotStepDone { id, result })
            }
            WorkKind::HintWatermark { directory, watermark } => {
                Done::HintWatermark(watermark.write(&disk, &directory).await)
            }
        })
    }
}

/// Preallocates a segment: zero-filled and synced, so that log writes change no file metadata.
pub(crate) async fn prepare<D: Disk>(disk: &D, path: &str, bytes: u64) -> Result<D::File, WorkError> {
    assert!(bytes.is_multiple_of(BLOCK_BYTES as u64));
    let file = disk.open(path, OpenMode::Prepare).await.map_err(WorkError::Disk)?;
    let filled = fill(&file, bytes).await;
    if let Err(error) = filled {
        // Release the allocated space, or a full disk would stay full.
        let _ = disk.remove(path).await;
        return Err(error);
    }
    disk.sync_directory(parent(path)).await.map_err(WorkError::Sync)?;
    disk.open(path, OpenMode::Log).await.map_err(WorkError::Disk)
}

async fn fill<F: File>(file: &F, bytes: u64) -> Result<(), WorkError> {
    file.fill_zeros(bytes).await.map_err(WorkError::Disk)?;
    file.sync().await.map_err(WorkError::Sync)
}

async fn remove<D: Disk>(disk: &D, path: &str) -> Result<(), DiskError> {
    disk.remove(path).await?;
    disk.sync_directory(parent(path)).await
}

fn parent(path: &str) -> &str {
    path.rsplit_once('/').map_or("", |(parent, _)| parent)
}
