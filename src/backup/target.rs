//! Checks the place of the backups as a whole.
//!
//! A mount point without its file system is an empty directory, and backups in it would fill the wrong disk. So a node
//! notes in its data directory where it has seen backups.

use std::os::unix::ffi::OsStrExt;

use super::manifest::Manifest;
use super::store::{SHORT_RETRY, Store};
use super::{BackupError, unix_ms};
use crate::config::Config;
use crate::config::backup::Target;
use crate::node::files::atomic_file::{self, Kind};

/// Its content is the directory's path.
const SEEN: Kind = Kind::BACKUP_DIRECTORY;

fn directory(config: &Config) -> Option<Vec<u8>> {
    let Some(Target::Directory(path)) = &config.backup.target else { return None };
    Some(path.components().as_path().as_os_str().as_bytes().to_vec())
}

fn is_noted(config: &Config, directory: &[u8]) -> bool {
    atomic_file::read(&config.data, &SEEN).is_ok_and(|seen| seen.as_deref() == Some(directory))
}

/// Notes that the target has backups.
pub(super) fn note_backups(config: &Config) {
    if let Some(directory) = directory(config).filter(|directory| !is_noted(config, directory))
        && let Err(error) = atomic_file::write(&config.data, &SEEN, &directory)
    {
        tracing::warn!(%error, "the file `{}` cannot be written", SEEN.name());
    }
}

/// Refuses a directory that has had backups, and has none now.
pub(super) fn check_mounted(config: &Config, store: &Store) -> Result<(), BackupError> {
    if directory(config).is_some_and(|directory| is_noted(config, &directory)) && Manifest::list(store)?.is_empty() {
        return Err(BackupError::Refused(format!(
            "{} has lost its backups: mount it, or begin anew with `annulus admin backup now --force`",
            store.name()
        )));
    }
    Ok(())
}

/// For `annulus check`: tries each kind of request, and describes the target.
pub(crate) fn probe(config: &Config, target: &Target) -> Result<String, BackupError> {
    let store = super::open_store(target, SHORT_RETRY)?;
    check_mounted(config, &store)?;
    let newest = Manifest::newest(&store, unix_ms())?;
    let name = format!("check-{}-{}", unix_ms(), std::process::id());
    store.put(&name, Vec::new()).and(store.delete(&name))?;
    Ok(match newest {
        Some(newest) => format!("{target} is writable; its newest run began at {}", newest.run.time()),
        None => format!("{target} is writable, and has no backup yet"),
    })
}
