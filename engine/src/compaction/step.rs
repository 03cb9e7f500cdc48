//! One step of a compaction in the background: reads, writes, syncs, removals.
//!
//! A step only performs I/O: it makes no decisions and parses no records.
//!
//! Invariant: after a successful step, everything it was asked to sync is durable, including the names of new and
//! removed files.

use super::output::RunId;
use crate::base::join::{self, both};
use crate::disk::buffer::AlignedBuffer;
use crate::disk::{Disk, DiskError, File, OpenMode};
use crate::format::frame::BLOCK_BYTES;
use crate::scrub::Fetch;
use crate::work::WorkError;

/// A write to a partition's file.
pub(crate) struct WriteOp<F> {
    pub(crate) part: RunId,
    /// `None`: the file is created at `path`.
    pub(crate) file: Option<F>,
    pub(crate) path: String,
    pub(crate) offset: u64,
    pub(crate) buffer: AlignedBuffer,
}

/// The operations of a step, in the order of the fields. The read runs beside the writes.
pub(crate) struct CompactionStep<F> {
    pub(crate) read: Option<(F, u64, usize)>,
    /// Another file. If the read fails and this file can be read, the disk works and the input has bad blocks.
    pub(crate) probe: Option<F>,
    pub(crate) writes: Vec<WriteOp<F>>,
    pub(crate) truncates: Vec<(F, u64)>,
    pub(crate) syncs: Vec<F>,
    pub(crate) removes: Vec<String>,
    /// Directories to sync, because files in them were created or removed.
    pub(crate) names_in: Vec<String>,
}

/// How a step ended.
pub(crate) struct CompactionStepDone<F> {
    pub(crate) read: Option<AlignedBuffer>,
    pub(crate) opened: Vec<(RunId, F)>,
    pub(crate) result: Result<(), WorkError>,
}

impl<F> Default for CompactionStep<F> {
    fn default() -> Self {
        Self {
            read: None,
            probe: None,
            writes: Vec::new(),
            truncates: Vec::new(),
            syncs: Vec::new(),
            removes: Vec::new(),
            names_in: Vec::new(),
        }
    }
}

impl<F: File> CompactionStep<F> {
    /// Performs the operations.
    pub(crate) async fn run<D: Disk<File = F>>(mut self, disk: &D) -> CompactionStepDone<F> {
        let mut opened = Vec::new();
        let probe = self.probe.take();
        let Self { read, writes, .. } = &mut self;
        let (read, writes) = (read.take(), std::mem::take(writes));
        let reading = async {
            match read {
                None => Ok(None),
                Some((file, offset, bytes)) => {
                    read_past_bad_blocks(Fetch { file, offset, bytes }, probe).await.map(Some)
                }
            }
        };
        let (read, written) = both(reading, write(disk, writes, &mut opened)).await;
        let (read, result) = match (read, written) {
            (Err(error), _) | (_, Err(error)) => (None, Err(WorkError::Disk(error))),
            (Ok(read), Ok(())) => (read, finish(disk, self).await),
        };
        CompactionStepDone { read, opened, result }
    }
}

/// Reads bad blocks as zeros, which the compaction then finds as damage. A disk that refuses `probe` too is failing as
/// a whole, perhaps for a short time: that is an error, and says nothing about the records.
async fn read_past_bad_blocks<F: File>(fetch: Fetch<F>, probe: Option<F>) -> Result<AlignedBuffer, DiskError> {
    match (fetch.file.read_at(fetch.offset, fetch.bytes).await, probe) {
        (Err(_), Some(probe)) => {
            probe.read_at(0, BLOCK_BYTES).await?;
            Ok(fetch.run().await.bytes)
        }
        (result, _) => result,
    }
}

async fn write<D: Disk>(
    disk: &D,
    writes: Vec<WriteOp<D::File>>,
    opened: &mut Vec<(RunId, D::File)>,
) -> Result<(), DiskError> {
    // Create the files concurrently: creating a file takes longer than writing a small one.
    let new = writes.iter().filter(|write| write.file.is_none());
    let made = new.map(|write| async move { (write.part, disk.open(&write.path, OpenMode::Prepare).await) });
    let mut result = Ok(());
    for (part, file) in join::all(made.collect()).await {
        match file {
            Ok(file) => opened.push((part, file)),
            Err(error) => result = result.and(Err(error)),
        }
    }
    result?;
    let mut made = opened.iter();
    let mut ready = Vec::with_capacity(writes.len());
    for WriteOp { file, offset, buffer, .. } in writes {
        let is_complete = offset.is_multiple_of(BLOCK_BYTES as u64) && buffer.len().is_multiple_of(BLOCK_BYTES);
        assert!(is_complete && !buffer.is_empty(), "a write is of whole blocks");
        let file = file.unwrap_or_else(|| made.next().expect("every new file was made").1.clone());
        ready.push((file, offset, buffer));
    }
    if ready.is_empty() { Ok(()) } else { disk.write_many(ready).await }
}

/// Performs the operations that follow the writes.
async fn finish<D: Disk>(disk: &D, step: CompactionStep<D::File>) -> Result<(), WorkError> {
    let CompactionStep { truncates, syncs, removes, names_in, .. } = step;
    for (file, bytes) in truncates {
        assert!(bytes >= BLOCK_BYTES as u64, "a file keeps its header");
        file.truncate(bytes).await.map_err(WorkError::Disk)?;
    }
    if !syncs.is_empty() {
        disk.sync_many(syncs).await.map_err(WorkError::Sync)?;
    }
    if !removes.is_empty() {
        disk.remove_many(removes).await.map_err(WorkError::Disk)?;
    }
    for directory in names_in {
        disk.sync_directory(&directory).await.map_err(WorkError::Sync)?;
    }
    Ok(())
}
