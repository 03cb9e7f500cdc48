//! A directory of backups (see [`annulus_backup_format`]).
//!
//! [`runs`] lists and verifies all runs. [`keys`] shows the keys of one, and [`values`] their values.

mod directory;
pub(crate) mod keys;
pub(crate) mod runs;
mod values;

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use annulus_backup_format::BackupError;
use annulus_backup_format::manifest::Manifest;
use annulus_backup_format::store::Store;

use crate::failure::Failure;
use crate::finding::{Findings, Site};
use directory::Directory;

pub(crate) fn is_backup(path: &Path) -> bool {
    !path.join(annulus_node_meta::FILE_NAME).exists()
        && ["runs", "checkpoints"].iter().any(|name| path.join(name).is_dir())
}

fn open(path: &Path) -> Store {
    Store::new(Arc::new(Directory(path.to_owned())), path.display().to_string(), Duration::ZERO)
}

fn no_run(path: &Path) -> Failure {
    Failure::Usage(format!("{} has no finished run, and so no backup", path.display()))
}

/// Turns damage into a finding, and any other error into a failure.
fn note(path: &Path, error: BackupError, findings: &mut Findings) -> Result<(), Failure> {
    match error {
        BackupError::Damaged(object, fault) => findings.damage(Site::file(&path.join(object)), format!("it {fault}")),
        BackupError::Key(what) => findings.damage(Site::file(path), what),
        error => return Err(error.into()),
    }
    Ok(())
}

/// Reports the keys that a run could not read.
fn note_incomplete(path: &Path, manifest: &Manifest, findings: &mut Findings) -> Result<(), Failure> {
    manifest.require_complete().or_else(|error| note(path, error, findings))
}
