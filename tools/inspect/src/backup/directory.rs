//! The objects of a backup in a local directory, read-only.

use std::path::PathBuf;
use std::time::Duration;
use std::{fs, io};

use annulus_backup_format::store::{Fault, FaultKind, Objects};

pub(super) struct Directory(pub PathBuf);

/// No fault is of a kind that the store retries.
fn fault(name: &str, error: &io::Error) -> Fault {
    let kind = match error.kind() {
        io::ErrorKind::NotFound => FaultKind::Missing,
        io::ErrorKind::PermissionDenied | io::ErrorKind::ReadOnlyFilesystem => FaultKind::Refused,
        _ => FaultKind::Unreadable,
    };
    Fault { kind, text: format!("{name}: {error}") }
}

impl Directory {
    fn collect(&self, directory: &str, found: &mut Vec<(String, u64)>) -> io::Result<()> {
        let entries = match fs::read_dir(self.0.join(directory)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            entries => entries?,
        };
        for entry in entries {
            let entry = entry?;
            let name = format!("{directory}/{}", entry.file_name().to_string_lossy());
            match entry.metadata() {
                Ok(metadata) if metadata.is_dir() => self.collect(&name, found)?,
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                metadata => found.push((name, metadata?.len())),
            }
        }
        Ok(())
    }
}

impl Objects for Directory {
    fn get(&self, name: &str) -> Result<Vec<u8>, Fault> {
        fs::read(self.0.join(name)).map_err(|error| fault(name, &error))
    }

    fn list(&self, directory: &str) -> Result<Vec<(String, u64)>, Fault> {
        let mut found = Vec::new();
        self.collect(directory, &mut found)
            .map_err(|error| Fault { kind: FaultKind::Refused, ..fault(directory, &error) })?;
        Ok(found)
    }

    fn put(&self, name: &str, _: &[u8]) -> Result<(), Fault> {
        Err(fault(name, &io::ErrorKind::ReadOnlyFilesystem.into()))
    }

    fn delete(&self, name: &str) -> Result<(), Fault> {
        Err(fault(name, &io::ErrorKind::ReadOnlyFilesystem.into()))
    }

    fn wait(&self, _: Duration) -> Duration {
        Duration::ZERO
    }
}
