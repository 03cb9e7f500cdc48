//! `annulus admin restore`: restores a snapshot as a data directory, or one of its partitions into an existing
//! directory.
//!
//! It works on directories that no node has open, and copies: nothing of the snapshot is changed or shared.
//!
//! A restore is not crash-atomic. An interrupted full restore leaves a directory that no node accepts. An interrupted
//! partition restore can be repeated.
//!
//! Invariant: the snapshot is checked before anything is written. The next start takes a new incarnation, because
//! writes that were acknowledged after the snapshot may be lost.

mod cluster;
mod newest;
mod partition;
mod records;
mod source;

use std::fs::{self, DirBuilder, File};
use std::io::{self, Read, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use annulus_engine::log_directory;
use annulus_engine::snapshot::ManifestError;

use crate::boot::check::DataLock;
use crate::node::files::{members_file, snapshot, users_file};
use crate::node_meta::inventory::Inventory;
use crate::node_meta::{self, NodeMeta};

use cluster::Member;
use source::Source;

/// Directory of the partition files.
const PARTITIONS: &str = "partitions";

/// The source and target of a restore.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Restore {
    /// The snapshot's directory.
    pub snapshot: PathBuf,
    /// The data directory.
    pub data: PathBuf,
    /// One partition, into the directory of a stopped node; `None`: everything, into an empty or new directory.
    pub partition: Option<u16>,
}

/// Why a restore failed.
#[derive(Debug, thiserror::Error)]
pub enum RestoreError {
    /// The snapshot is missing or incomplete.
    #[error("{}: this is no complete snapshot: {what}", .path.display())]
    NoSnapshot {
        /// The snapshot's directory.
        path: PathBuf,
        /// The missing or wrong part.
        what: String,
    },
    /// A manifest cannot be used.
    #[error("{}: {error}", .path.display())]
    Manifest {
        /// The manifest's path.
        path: PathBuf,
        /// The cause.
        error: ManifestError,
    },
    /// A file's contents are damaged.
    #[error("{}: {what}", .path.display())]
    Damaged {
        /// Which file.
        path: PathBuf,
        /// The damage.
        what: String,
    },
    /// The data directory is not a valid target.
    #[error("{0}")]
    Target(String),
    /// The file system failed.
    #[error("{}: {error}", .path.display())]
    Io {
        /// Which file or directory.
        path: PathBuf,
        /// The cause.
        error: io::Error,
    },
}

fn at(path: &Path) -> impl FnOnce(io::Error) -> RestoreError + '_ {
    move |error| RestoreError::Io { path: path.to_owned(), error }
}

fn target(error: impl std::fmt::Display) -> RestoreError {
    RestoreError::Target(error.to_string())
}

/// Runs a restore, and returns the text to print.
pub fn run(restore: &Restore) -> Result<String, RestoreError> {
    let source = Source::open(&restore.snapshot)?;
    match restore.partition {
        Some(partition) => partition::restore(&source, &restore.data, partition),
        None => restore_all(&source, &restore.data, None),
    }
}

/// Restores a snapshot as a node of a new cluster with this name, and returns the text to print.
pub fn run_as_new_cluster(snapshot: &Path, data: &Path, name: &str) -> Result<String, RestoreError> {
    restore_all(&Source::open(snapshot)?, data, Some(name))
}

fn restore_all(source: &Source, data: &Path, new_cluster: Option<&str>) -> Result<String, RestoreError> {
    let member = Member::of(source, new_cluster)?;
    let damaged = |what: String| RestoreError::Damaged { path: source.root.clone(), what };
    let users = users_file::read(&source.root).map_err(|error| damaged(error.to_string()))?;
    if source.meta.cluster.has_users && users.is_none() {
        return Err(damaged("the file `users` is missing".to_owned()));
    }
    DataLock::probe(data).map_err(target)?;
    match fs::read_dir(data) {
        Ok(mut entries) => {
            if entries.next().is_some() {
                let data = data.display();
                return Err(target(format!("{data} is not empty: a snapshot is restored into a directory of its own")));
            }
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        Err(error) => return Err(at(data)(error)),
    }
    let _lock = DataLock::acquire(data).map_err(target)?;
    let layout = source.meta.layout;
    // Create the log directories first: a node refuses to start in a directory that has them but no `node.meta`.
    let logs = (0..source.meta.cores).map(|core| data.join(log_directory(layout, core)));
    let directories: Vec<PathBuf> = logs.chain([data.join(PARTITIONS)]).collect();
    for directory in &directories {
        DirBuilder::new().recursive(true).mode(0o700).create(directory).map_err(at(directory))?;
    }
    sync_directory(data)?;
    let (mut files, mut segments, mut bytes) = (0, 0, 0);
    for manifest in &source.manifests {
        for file in &manifest.files {
            copy(&source.root.join(&file.path), &data.join(&file.path), file.bytes, file.bytes)?;
            (files, bytes) = (files + 1, bytes + file.bytes);
        }
        for segment in &manifest.segments {
            copy(&source.root.join(&segment.path), &data.join(&segment.path), segment.written, segment.bytes)?;
            (segments, bytes) = (segments + 1, bytes + segment.bytes);
        }
    }
    for directory in &directories {
        sync_directory(directory)?;
        directory.parent().map_or(Ok(()), sync_directory)?;
    }
    member.write(source, data)?;
    users.map_or(Ok(()), |users| users_file::write(data, &users)).map_err(at(data))?;
    list_files(data, &member.meta).map_err(at(data))?;
    node_meta::write_new(data, &member.meta).map_err(target)?;
    verify(source, data).map_err(|error| {
        let advice = "restore another snapshot, or start the node and read about damage in `annulus help operations`";
        damaged(format!("it is restored, but has damage: {error}; {advice}"))
    })?;
    let mut advice = member.advice(new_cluster);
    if source.meta.cluster.has_others {
        advice += &match snapshot::read_cut(&source.root) {
            Some(cut) => format!("\nits cut is {cut}: the restored nodes are of one moment if each prints the same"),
            None => {
                "\nseparate snapshots are not one cut, so the restored nodes can have part of a transaction; those of \
                     `annulus admin snapshot DIR --all` are"
                    .to_owned()
            }
        };
    }
    let cores = source.meta.cores;
    Ok(format!(
        "restored {files} partition files and {segments} segments of {cores} cores, {bytes} bytes, to {}\nthe node takes a new incarnation when it starts\n{advice}",
        data.display()
    ))
}

/// Writes the inventory, so that the first start notices a file that has got lost since the restore.
fn list_files(data: &Path, meta: &NodeMeta) -> io::Result<()> {
    let mut inventory = Inventory::begin(data, meta)?;
    if data.join(members_file::FILE_NAME).exists() {
        inventory.add([members_file::FILE_NAME.to_owned()]);
    }
    Ok(())
}

/// Checks the checksums of all records in the copies.
fn verify(source: &Source, data: &Path) -> Result<(), RestoreError> {
    for manifest in &source.manifests {
        for file in &manifest.files {
            let path = data.join(&file.path);
            records::runs(&path, file.bytes, false)?
                .iter()
                .try_for_each(|run| records::of_run(&path, run, &mut |_| Ok(())))?;
        }
        for segment in &manifest.segments {
            let path = data.join(&segment.path);
            if records::of_segment(&path, &mut |_| Ok(()))?.is_none_or(|scanned| scanned.end < segment.written) {
                return Err(RestoreError::Damaged { path, what: "a frame is damaged".to_owned() });
            }
        }
    }
    Ok(())
}

/// Copies the first `bytes` of a file and makes the copy `length` long, with zeros that are really written: the log
/// writes into them in place.
fn copy(from: &Path, to: &Path, bytes: u64, length: u64) -> Result<(), RestoreError> {
    let mut source = File::open(from).map_err(at(from))?.take(bytes);
    let mut target = File::options().write(true).create_new(true).mode(0o600).open(to).map_err(at(to))?;
    let copied = io::copy(&mut source, &mut target).map_err(at(to))?;
    if copied < bytes {
        let what = format!("it has {copied} of {bytes} bytes");
        return Err(RestoreError::Damaged { path: from.to_owned(), what });
    }
    io::copy(&mut io::repeat(0).take(length - bytes), &mut target).map_err(at(to))?;
    target.flush().and_then(|()| target.sync_all()).map_err(at(to))
}

fn sync_directory(path: &Path) -> Result<(), RestoreError> {
    File::open(path).and_then(|directory| directory.sync_all()).map_err(at(path))
}
