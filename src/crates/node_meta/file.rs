//! File I/O for `node.meta`: atomic creation, reading, and saving in place in two halves.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Read, Write};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use super::block::{self, BLOCK_BYTES, COPIES, FILE_BYTES};
use super::error::MetaError;
use super::{FILE_NAME, NodeMeta};

/// The temporary file that is renamed when a node is created; a leftover is overwritten.
const FOUNDING_NAME: &str = "node.meta.founding";
/// Name prefix of the write-ahead log's directories.
const LOG_PREFIX: &str = "log-";

/// The open `node.meta` of a running node.
#[derive(Debug)]
pub struct MetaFile {
    /// `None` in the simulator.
    file: Option<File>,
    path: PathBuf,
    /// The generation of the last save, or the largest seen.
    generation: u64,
    /// A save failed, so the outcome of another would be unknown.
    is_poisoned: bool,
}

/// Reads `node.meta` in `directory`; `None` if no node was created there. Changes nothing, so the preflight can use it.
pub fn read(directory: &Path) -> Result<Option<NodeMeta>, MetaError> {
    let path = directory.join(FILE_NAME);
    match File::open(&path) {
        Ok(mut file) => Ok(Some(read_all(&mut file, &path)?.meta)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => refuse_orphans(directory).map(|()| None),
        Err(error) => Err(MetaError::Io { action: "open", path, error }),
    }
}

impl MetaFile {
    /// Opens the node in `directory`, or creates one with the result of `found`. The returned flag is true if it was
    /// created. The caller holds the directory's lock.
    pub fn open_or_found(
        directory: &Path,
        found: impl FnOnce() -> Result<NodeMeta, MetaError>,
    ) -> Result<(Self, NodeMeta, bool), MetaError> {
        let path = directory.join(FILE_NAME);
        let founded = !fs::exists(&path).map_err(|error| io_error("look for", &path, error))?;
        if founded {
            refuse_orphans(directory)?;
            write_new(directory, &found()?)?;
        }
        let mut file =
            OpenOptions::new().read(true).write(true).open(&path).map_err(|error| io_error("open", &path, error))?;
        let chosen = read_all(&mut file, &path)?;
        let file = Self { file: Some(file), path, generation: chosen.generation_seen, is_poisoned: false };
        // Repair first: a save could otherwise overwrite the only two copies that agree. Always sync, because the data
        // just read may be in the page cache only.
        file.write_copies(&chosen.block, &chosen.stale)?;
        sync_directory(directory).map_err(|error| io_error("sync", directory, error))?;
        Ok((file, chosen.meta, founded))
    }

    /// A stand-in whose saves succeed and write nothing. The simulator keeps the [`NodeMeta`] over restarts itself.
    #[doc(hidden)]
    pub fn detached() -> Self {
        Self { file: None, path: PathBuf::new(), generation: 0, is_poisoned: false }
    }

    /// Saves `meta`; it is on stable storage when this returns. After an error the file holds either the new or the
    /// previous content, and further saves are rejected.
    pub fn save(&mut self, meta: &NodeMeta) -> Result<(), MetaError> {
        if self.is_poisoned {
            return Err(MetaError::Poisoned);
        }
        self.is_poisoned = true;
        self.generation = self.generation.checked_add(1).expect("2^64 saves do not happen");
        let block = block::encode(meta, self.generation);
        for half in [[0, 1], [2, 3]] {
            self.write_copies(&block, &half)?;
        }
        self.is_poisoned = false;
        Ok(())
    }

    /// Writes those copies and syncs.
    fn write_copies(&self, block: &[u8], copies: &[usize]) -> Result<(), MetaError> {
        assert!(block.len() == BLOCK_BYTES && copies.iter().all(|copy| *copy < COPIES));
        let Some(file) = &self.file else { return Ok(()) };
        for copy in copies {
            let written = file.write_all_at(block, (copy * BLOCK_BYTES) as u64);
            written.map_err(|error| io_error("write", &self.path, error))?;
        }
        file.sync_all().map_err(|error| io_error("sync", &self.path, error))
    }
}

/// Creates the file atomically in a directory that has none: writes a temporary file, syncs it, renames it, and syncs
/// the directory.
pub fn write_new(directory: &Path, meta: &NodeMeta) -> Result<(), MetaError> {
    let beside = directory.join(FOUNDING_NAME);
    let bytes = block::encode(meta, 1).repeat(COPIES);
    let write = || -> io::Result<()> {
        let mut file = OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(&beside)?;
        file.write_all(&bytes)?;
        file.sync_all()?;
        fs::rename(&beside, directory.join(FILE_NAME))?;
        sync_directory(directory)
    };
    write().map_err(|error| io_error("write", &directory.join(FILE_NAME), error))
}

fn read_all(file: &mut File, path: &Path) -> Result<block::Chosen, MetaError> {
    let mut bytes = Vec::with_capacity(FILE_BYTES);
    // Reading one extra byte detects an oversized file of any length.
    let read = file.take(FILE_BYTES as u64 + 1).read_to_end(&mut bytes);
    read.map_err(|error| io_error("read", path, error))?;
    block::choose(&bytes)
}

/// Fails if the directory has logs: without a `node.meta`, their node's identity is lost.
fn refuse_orphans(directory: &Path) -> Result<(), MetaError> {
    let entries = match fs::read_dir(directory) {
        Ok(entries) => entries,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        Err(error) => return Err(io_error("list", directory, error)),
    };
    for entry in entries {
        let entry = entry.map_err(|error| io_error("list", directory, error))?;
        if entry.file_name().to_string_lossy().starts_with(LOG_PREFIX) {
            return Err(MetaError::Missing(directory.to_owned()));
        }
    }
    Ok(())
}

fn sync_directory(directory: &Path) -> io::Result<()> {
    File::open(directory)?.sync_all()
}

fn io_error(action: &'static str, path: &Path, error: io::Error) -> MetaError {
    MetaError::Io { action, path: path.to_owned(), error }
}
