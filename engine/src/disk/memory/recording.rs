//! The ordered log of all changes to an in-memory disk, from which crash images are built.
//!
//! Crash outcomes are computed in `crash_image`. Failures are not recorded: a write that a test makes fail appears as
//! one that never completed.
//!
//! Invariant: applying the changes in order to the initial state yields the disk's current state.

use std::collections::BTreeMap;
use std::rc::Rc;

use super::MemoryDisk;

/// Identifies a file independently of its names, like an inode number.
pub type FileId = u64;

/// One change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// A write to a file. One that is durable on completion is in flight until it has completed.
    Write {
        /// Which file.
        file: FileId,
        /// The file offset.
        offset: usize,
        /// The bytes written.
        bytes: Rc<[u8]>,
        /// It is durable when it has [`Change::Ended`]; otherwise with the next [`Change::Synced`] of its file.
        durable_at_end: bool,
    },
    /// A write that is durable on completion has completed.
    Ended {
        /// The number of the change that began it.
        write: usize,
    },
    /// A file was truncated to this length, or extended with zeros.
    Cut {
        /// Which file.
        file: FileId,
        /// Its length from now on.
        bytes: usize,
    },
    /// Earlier writes to a file are durable.
    Synced {
        /// Which file.
        file: FileId,
    },
    /// A file has this name from now on: it was created, or linked.
    Named {
        /// The name.
        path: String,
        /// Which file.
        file: FileId,
    },
    /// A name was unlinked.
    Removed {
        /// The name.
        path: String,
    },
    /// The names in a directory are durable.
    SyncedDirectory {
        /// Which one.
        path: String,
    },
    /// The process exited without a machine crash: writes in flight have reached their files, and become durable with
    /// the next sync of those files.
    Stopped,
}

/// The contents of a disk.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Holding {
    pub(super) names: BTreeMap<String, FileId>,
    pub(super) files: BTreeMap<FileId, Vec<u8>>,
}

/// A disk's initial, durable contents, and every change since.
#[derive(Clone, Debug, Default)]
pub struct Recording {
    pub(super) before: Holding,
    changes: Vec<Change>,
}

impl Recording {
    pub(super) fn new(before: Holding) -> Recording {
        Recording { before, changes: Vec::new() }
    }

    pub(super) fn push(&mut self, change: Change) -> usize {
        self.changes.push(change);
        self.changes.len() - 1
    }

    /// The changes, in order.
    #[must_use]
    pub fn changes(&self) -> &[Change] {
        &self.changes
    }

    /// A human-readable description of a change.
    #[must_use]
    pub fn describe(&self, number: usize) -> String {
        match &self.changes[number] {
            Change::Write { file, offset, bytes, durable_at_end } => {
                let how = if *durable_at_end { "" } else { ", unsynced" };
                format!("write {} at {offset} of {}{how}", bytes.len(), self.name_of(*file))
            }
            Change::Ended { write } => format!("end of change {write}"),
            Change::Cut { file, bytes } => format!("cut {} to {bytes}", self.name_of(*file)),
            Change::Synced { file } => format!("sync {}", self.name_of(*file)),
            Change::Named { path, file } => format!("name file {file} {path}"),
            Change::Removed { path } => format!("remove {path}"),
            Change::SyncedDirectory { path } => format!("sync directory {path}"),
            Change::Stopped => "the process ends".to_owned(),
        }
    }

    /// Any name that the file ever had.
    fn name_of(&self, wanted: FileId) -> &str {
        let named = self.changes.iter().find_map(|change| match change {
            Change::Named { path, file } if *file == wanted => Some(path),
            _ => None,
        });
        let before = self.before.names.iter().find_map(|(path, file)| (*file == wanted).then_some(path));
        named.or(before).map_or("a file without a name", String::as_str)
    }
}

impl Change {
    /// The file whose contents it changes.
    pub(super) fn file(&self) -> Option<FileId> {
        match self {
            Change::Write { file, .. } | Change::Cut { file, .. } => Some(*file),
            _ => None,
        }
    }

    /// The name that it changes.
    pub(super) fn path(&self) -> Option<&str> {
        match self {
            Change::Named { path, .. } | Change::Removed { path } => Some(path),
            _ => None,
        }
    }
}

impl MemoryDisk {
    /// A disk with the same files, all durable, and another seed.
    #[must_use]
    pub fn copy(&self, seed: u64) -> MemoryDisk {
        MemoryDisk::with(&self.holding(), seed)
    }

    pub(super) fn with(holding: &Holding, seed: u64) -> MemoryDisk {
        let disk = MemoryDisk::new(seed);
        let mut guard = disk.state.borrow_mut();
        let state = &mut *guard;
        let mut files = BTreeMap::new();
        for (name, id) in &holding.names {
            let bytes = || holding.files.get(id).cloned().unwrap_or_default();
            let file = files.entry(*id).or_insert_with(|| state.new_file(bytes()));
            state.names.insert(name.clone(), Rc::clone(file));
        }
        state.durable_names.clone_from(&state.names);
        drop(guard);
        disk
    }

    fn holding(&self) -> Holding {
        let state = self.state.borrow();
        let mut holding = Holding::default();
        for (name, file) in &state.names {
            let file = file.borrow();
            holding.names.insert(name.clone(), file.id);
            holding.files.entry(file.id).or_insert_with(|| file.bytes.clone());
        }
        holding
    }

    /// Records every change from now on. The current contents count as durable.
    pub fn record(&self) {
        let before = self.holding();
        let mut state = self.state.borrow_mut();
        assert!(state.operations.is_empty(), "an operation in flight would be missing");
        state.recording = Some(Recording::new(before));
    }

    /// How many changes were recorded.
    #[must_use]
    pub fn recorded(&self) -> usize {
        self.state.borrow().recording.as_ref().map_or(0, |recording| recording.changes.len())
    }

    /// Stops recording and returns the recording.
    #[must_use]
    pub fn take_recording(&self) -> Recording {
        self.state.borrow_mut().recording.take().unwrap_or_default()
    }

    /// Simulates a process exit without a machine crash: writes in flight reach their files, and nothing is lost. Open
    /// files become invalid.
    pub fn stop(&self) {
        let mut state = self.state.borrow_mut();
        let failed = state.injected.failed_calls > 0 && state.recording.is_some();
        assert!(!failed, "how much a failed write has brought into its file was not recorded");
        for operation in std::mem::take(&mut state.operations) {
            if let Some(from) = operation.write_from {
                let bytes = &operation.buffer.as_slice()[from..];
                operation.file.borrow_mut().write(operation.offset, bytes, false);
            }
        }
        state.note(Change::Stopped);
    }
}
