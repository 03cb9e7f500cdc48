//! Coordinates a node's snapshot: one at a time, with one part per core. It is complete when all parts and `node.meta`
//! are written.
//!
//! ```text
//! client's core: taken? ──▶ every core: prepare ──▶ its engine's part ──▶ finish ──▶ reply
//!                                       (the first makes DIR)      (the last writes members, holdings and node.meta)
//! ```
//!
//! `annulus_engine::snapshot` copies each core's data, and `restore` restores it.
//!
//! Invariant: `node.meta` is in the directory only once every core's part is complete. It records an unclean shutdown,
//! so that a node started from it assigns dots under another actor.

use std::fs::{self, DirBuilder, File, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt, PermissionsExt};
use std::path::{Component, Path, PathBuf};
use std::sync::{Arc, Mutex};

use annulus_cluster::base::ids::NodeId;
use annulus_engine::snapshot::manifest_name;
use annulus_engine::{CutId, SnapshotReport};

use crate::node::Node;
use crate::node::files::backup_mount::on_mount;
use crate::node::files::members_file;
use crate::node::files::{replica_states_file, users_file};
use crate::node_meta::{self, MetaFile, NodeMeta};

/// The snapshots of `--all` have this file. Its one line is the number of their cut.
const CUT_FILE_NAME: &str = "cut";

/// How a core's part ended.
pub type PartResult = Result<SnapshotReport, String>;

/// Blocking work that a core runs outside its event loop.
#[derive(Debug, Clone)]
pub enum Task {
    /// Check or create the directory.
    Prepare(PathBuf),
    /// The core's part has ended.
    Finish(PathBuf, PartResult),
}

/// The result of a task.
#[derive(Debug, Clone)]
pub enum Done {
    /// Whether the core may begin its part.
    Prepared(Result<(), String>),
    /// This core's part of the reply.
    Finished(PartResult),
}

#[derive(Debug, Default)]
struct State {
    /// The result of the first core's `Prepare`.
    prepared: Option<Result<(), String>>,
    /// The replica states when the snapshot began.
    holdings: Option<Vec<u8>>,
    ended: u16,
    failed: bool,
}

/// Synchronises the cores of a node during a snapshot.
pub struct Desk {
    node: Arc<Node>,
    meta: Arc<Mutex<(MetaFile, NodeMeta)>>,
    state: Mutex<State>,
}

impl Desk {
    /// Creates the snapshot state of a running node.
    pub fn new(node: Arc<Node>, meta: Arc<Mutex<(MetaFile, NodeMeta)>>) -> Self {
        Self { node, meta, state: Mutex::default() }
    }

    /// The node's `node.meta`.
    pub(crate) fn meta(&self) -> &node_meta::SharedMeta {
        &self.meta
    }

    /// Runs a core's task. May block on the disk.
    pub fn run(&self, task: Task) -> Done {
        let mut state = self.state.lock().expect("a panic ends the process");
        match task {
            Task::Prepare(directory) => {
                if state.prepared.is_none() {
                    state.holdings = self.stored_states();
                }
                let prepared = state.prepared.get_or_insert_with(|| {
                    let root = self.node.config.security.snapshot_root.clone();
                    on_mount(&directory, move |directory| prepare(directory, root.as_deref()))
                        .map_err(|text| format!("{}: {text}", directory.display()))
                });
                Done::Prepared(prepared.clone())
            }
            Task::Finish(directory, mut part) => {
                state.ended += 1;
                state.failed |= part.is_err();
                if state.ended == self.node.map.cores() {
                    if !state.failed
                        && let Err(error) = self.write_cluster(&directory, state.holdings.take())
                    {
                        part = Err(error);
                    }
                    *state = State::default();
                }
                Done::Finished(part)
            }
        }
    }

    fn stored_states(&self) -> Option<Vec<u8>> {
        replica_states_file::read_encoded(&self.node.config.data).ok()?
    }

    /// Adds the members, the users, the replica states and `node.meta`. States that have changed since `states_before` may
    /// describe other data than the snapshot has. They are left out, and a node that is restored from it bootstraps.
    fn write_cluster(&self, directory: &Path, states_before: Option<Vec<u8>>) -> Result<(), String> {
        let map = members_file::read(&self.node.config.data).map_err(|error| error.to_string())?;
        let holdings = self.stored_states().filter(|now| Some(now) == states_before.as_ref());
        let mut meta = self.meta.lock().expect("a panic ends the process").1.clone();
        meta.clean = false;
        // An empty map tells a restore that no keyspaces are missing.
        let has_nothing = !meta.cluster.has_others && !self.node.has_keyspaces();
        let map = map.or_else(|| has_nothing.then(Default::default));
        let users = users_file::read(&self.node.config.data).map_err(|error| error.to_string())?;
        let cut = self.node.backups.snapshot_cut.get();
        on_mount(directory, move |directory| {
            if let Some(cut) = cut {
                write_cut(directory, cut).map_err(|error| format!("{CUT_FILE_NAME}: {error}"))?;
            }
            if let Some(map) = map {
                members_file::write(directory, &map).map_err(|error| error.to_string())?;
            }
            if let Some(holdings) = holdings {
                replica_states_file::write(directory, &holdings).map_err(|error| error.to_string())?;
            }
            if let Some(users) = users {
                users_file::write(directory, &users).map_err(|error| error.to_string())?;
            }
            node_meta::write_new(directory, &meta).map_err(|error| error.to_string())
        })
    }
}

/// The name becomes durable with that of `node.meta`.
fn write_cut(directory: &Path, cut: CutId) -> io::Result<()> {
    let mut file = File::options().write(true).create_new(true).mode(0o600).open(directory.join(CUT_FILE_NAME))?;
    writeln!(file, "{cut}")?;
    file.sync_all()
}

/// The cut that a snapshot shares with those of the other members, if it has a readable one.
pub(crate) fn read_cut(directory: &Path) -> Option<CutId> {
    CutId::new(fs::read_to_string(directory.join(CUT_FILE_NAME)).ok()?.trim().parse().ok()?)
}

/// The directory of one node's snapshot below that of all.
pub(crate) fn directory_of(node: NodeId, all: &Path) -> PathBuf {
    all.join(node.to_string())
}

/// Creates the directory, or accepts an empty one. Either way only the node's user can read it.
fn prepare(directory: &Path, root: Option<&Path>) -> Result<(), String> {
    if let Some(root) = root {
        check_confined(directory, root)?;
    }
    match fs::read_dir(directory) {
        Ok(mut entries) => match entries.next() {
            None => {
                // Another user's directory keeps its mode. The files in it are private all the same.
                let _ = fs::set_permissions(directory, Permissions::from_mode(0o700));
                Ok(())
            }
            Some(_) => Err("the directory is not empty: a snapshot needs one of its own".to_owned()),
        },
        Err(error) if error.kind() == io::ErrorKind::NotFound => make(directory).map_err(|error| error.to_string()),
        Err(error) => Err(error.to_string()),
    }
}

/// Checks that a directory, which may not exist yet, is below `snapshot-root` when all symbolic links are followed.
fn check_confined(directory: &Path, root: &Path) -> Result<(), String> {
    let real_root = root.canonicalize().map_err(|error| format!("snapshot-root {}: {error}", root.display()))?;
    let existing = directory.ancestors().find_map(|ancestor| ancestor.canonicalize().ok());
    let goes_up = directory.components().any(|component| component == Component::ParentDir);
    match !goes_up && existing.is_some_and(|existing| existing.starts_with(real_root)) {
        true => Ok(()),
        false => Err(format!("it is not below snapshot-root, {}", root.display())),
    }
}

fn make(directory: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(directory)?;
    directory.parent().map_or(Ok(()), |parent| File::open(parent)?.sync_all())
}

/// Whether a directory holds a snapshot, complete or not. Its files may be hard links into another directory.
pub fn is_snapshot(directory: &Path) -> bool {
    directory.join(manifest_name(0)).exists()
}

/// The error reply for a core's failed part.
pub fn failure(core: u16, directory: &Path, error: &str) -> String {
    let directory = directory.display();
    format!("ERR core {core} made no snapshot: {error}; {directory} holds no usable snapshot")
}

/// Parses the snapshot directory argument. The error is the reply.
pub fn parse_directory(argument: &[u8]) -> Result<&Path, &'static str> {
    let text = std::str::from_utf8(argument).map_err(|_| "ERR the directory's name is no UTF-8")?;
    let has_blank = text.chars().any(char::is_control);
    let path = Path::new(text);
    match path.is_absolute() && !has_blank && path.file_name().is_some() {
        true => Ok(path),
        false => Err("ERR the directory is a path on the node's machine, from the root on"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_file_of_a_cut_keeps_its_format() {
        const STORED: &str = include_str!("../../../tests/fixtures/snapshot-cut-1/cut");
        let directory = tempfile::tempdir().unwrap();
        assert_eq!(read_cut(directory.path()), None);
        let cut = CutId::new(117_910_388_736_012_345).unwrap();
        write_cut(directory.path(), cut).unwrap();
        assert_eq!(fs::read_to_string(directory.path().join(CUT_FILE_NAME)).unwrap(), STORED);
        assert_eq!(read_cut(directory.path()), Some(cut));
    }
}
