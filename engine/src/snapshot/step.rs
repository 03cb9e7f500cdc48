//! One step of a snapshot in the background: directories, links, a piece of a copy, the manifest.
//!
//! A step only performs I/O. Its one decision is whether a hard link is possible.
//!
//! Invariant: after a successful step, a name that a later step makes durable refers only to durable bytes.

use std::collections::BTreeSet;

use super::SnapshotError;
use crate::disk::buffer::AlignedBuffer;
use crate::disk::{Disk, DiskError, File, OpenMode};
use crate::format::frame::BLOCK_BYTES;

/// The work of a step.
pub(crate) enum SnapshotStep<F> {
    /// Checks that the core's part does not exist yet, and creates its directories.
    Begin { directory: String, log_directory: String, manifest: String },
    /// Creates hard links. Each pair is the existing path and the new one.
    Link(Vec<(String, String)>),
    /// Copies a piece of a file.
    Copy(Piece<F>),
    /// Writes a file of the supplement.
    Write { path: String, contents: AlignedBuffer },
    /// Syncs the directories, checks that all `files` still exist, and then writes the manifest.
    End { directories: Vec<String>, files: Vec<String>, manifest: String, text: String },
}

/// A piece of a file that is copied.
pub(crate) struct Piece<F> {
    pub(crate) from: F,
    /// `None`: the file is created at `path`.
    pub(crate) to: Option<F>,
    pub(crate) path: String,
    pub(crate) offset: u64,
    pub(crate) bytes: usize,
    /// The copy's length, when this is the last piece. The part that is not copied is a hole.
    pub(crate) length: Option<u64>,
}

/// The result of a step.
pub(crate) enum SnapshotStepOutcome<F> {
    Begun,
    /// The indices of the links that the file system could not create.
    Linked(Vec<usize>),
    Copied(F),
    Written,
    Ended,
}

/// A step's result, with the id of its snapshot.
pub(crate) struct SnapshotStepDone<F> {
    pub(crate) id: u64,
    pub(crate) result: Result<SnapshotStepOutcome<F>, SnapshotError>,
}

impl<F: File> SnapshotStep<F> {
    /// Performs the step.
    pub(crate) async fn run<D: Disk<File = F>>(self, disk: &D) -> Result<SnapshotStepOutcome<F>, SnapshotError> {
        match self {
            SnapshotStep::Begin { directory, log_directory, manifest } => {
                begin(disk, &directory, &log_directory, &manifest).await.map(|()| SnapshotStepOutcome::Begun)
            }
            SnapshotStep::Link(links) => link(disk, links).await.map(SnapshotStepOutcome::Linked),
            SnapshotStep::Copy(piece) => {
                let path = piece.path.clone();
                copy(disk, piece)
                    .await
                    .map(SnapshotStepOutcome::Copied)
                    .map_err(|error| SnapshotError::Disk { path, error })
            }
            SnapshotStep::Write { path, contents } => {
                let failed = |error| SnapshotError::Disk { path: path.clone(), error };
                let file = disk.open(&path, OpenMode::Prepare).await.map_err(failed)?;
                file.write_at(0, contents, 0).await.map_err(failed)?;
                file.sync().await.map_err(failed)?;
                Ok(SnapshotStepOutcome::Written)
            }
            SnapshotStep::End { directories, files, manifest, text } => {
                let mut present = BTreeSet::new();
                for path in directories {
                    let failed = |error| SnapshotError::Disk { path: path.clone(), error };
                    disk.sync_directory(&path).await.map_err(failed)?;
                    present.extend(disk.list(&path).await.map_err(failed)?.iter().map(|name| format!("{path}/{name}")));
                }
                if let Some(path) = files.into_iter().find(|path| !present.contains(path)) {
                    return Err(SnapshotError::Disk { path, error: DiskError::NotFound });
                }
                let written = write(disk, &manifest, text.as_bytes()).await;
                written.map_err(|error| SnapshotError::Disk { path: manifest, error })?;
                Ok(SnapshotStepOutcome::Ended)
            }
        }
    }
}

async fn begin<D: Disk>(disk: &D, directory: &str, log_directory: &str, manifest: &str) -> Result<(), SnapshotError> {
    let at = |path: &str| {
        let path = path.to_owned();
        move |error| SnapshotError::Disk { path, error }
    };
    let names = disk.list(directory).await.map_err(at(directory))?;
    let logs = disk.list(log_directory).await.map_err(at(log_directory))?;
    let manifest_name = manifest.rsplit('/').next().unwrap_or(manifest);
    if names.iter().any(|name| name == manifest_name) || !logs.is_empty() {
        return Err(SnapshotError::NotEmpty(directory.to_owned()));
    }
    for path in [directory, &format!("{directory}/{}", crate::partition_files::DIRECTORY), log_directory] {
        disk.create_directory(path).await.map_err(at(path))?;
    }
    Ok(())
}

async fn link<D: Disk>(disk: &D, links: Vec<(String, String)>) -> Result<Vec<usize>, SnapshotError> {
    let mut impossible = Vec::new();
    for (number, (from, to)) in links.into_iter().enumerate() {
        match disk.link(&from, &to).await {
            Ok(()) => {}
            Err(error) if error.is_no_link() => impossible.push(number),
            Err(error) => return Err(SnapshotError::Disk { path: to, error }),
        }
    }
    Ok(impossible)
}

async fn copy<D: Disk>(disk: &D, piece: Piece<D::File>) -> Result<D::File, DiskError> {
    let Piece { from, to, path, offset, bytes, length } = piece;
    assert!(offset.is_multiple_of(BLOCK_BYTES as u64), "a piece begins at a block");
    assert!(length.is_none_or(|length| offset + bytes as u64 <= length), "a copy is as long as what it is of");
    let to = match to {
        Some(to) => to,
        None => disk.open(&path, OpenMode::Prepare).await?,
    };
    let buffer = from.read_at(offset, bytes).await?;
    if buffer.len() < bytes {
        return Err(DiskError::Short { what: "read", bytes: buffer.len() as u64, expected: bytes as u64 });
    }
    to.write_at(offset, buffer, 0).await?;
    if let Some(length) = length {
        if offset + (bytes as u64) < length {
            let mut zeros = AlignedBuffer::default();
            zeros.resize_zeroed(BLOCK_BYTES);
            to.write_at(length - BLOCK_BYTES as u64, zeros, 0).await?;
        }
        to.sync().await?;
    }
    Ok(to)
}

/// Writes a file and makes it and its name durable. A partial write is detected by the manifest's last line.
async fn write<D: Disk>(disk: &D, path: &str, bytes: &[u8]) -> Result<(), DiskError> {
    let file = disk.open(path, OpenMode::Prepare).await?;
    let mut buffer = AlignedBuffer::with_capacity(bytes.len().next_multiple_of(BLOCK_BYTES));
    buffer.extend_from_slice(bytes);
    buffer.resize_zeroed(bytes.len().next_multiple_of(BLOCK_BYTES));
    file.write_at(0, buffer, 0).await?;
    file.truncate(bytes.len() as u64).await?;
    file.sync().await?;
    let (directory, _) = path.rsplit_once('/').unwrap_or(("", path));
    disk.sync_directory(directory).await
}
