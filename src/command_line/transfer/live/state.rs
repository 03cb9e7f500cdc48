//! The directory of `--state`. It says which import owns the target's keys, and whether that import may continue.
//!
//! It holds no keys and no offset, because an import continues with a full comparison.

use std::fs::{self, DirBuilder, File, TryLockError};
use std::io::{self, Write};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use serde_json::{Value, json};

use crate::command_line::transfer::{CommonFlags, TransferError};

const FILE_NAME: &str = "state.json";

pub(super) enum Phase {
    Following,
    /// The source has run this command, which emptied or swapped a database.
    Flushed(String),
    /// The cut-over is done, with this report. Clients may have written to the target since.
    Finished(Value),
}

/// A directory that this process has locked.
pub(super) struct State {
    path: PathBuf,
    directory: File,
    /// The arguments that must be the same when the import continues.
    arguments: Value,
}

impl State {
    pub(super) fn lock(path: &Path, source: &str, flags: &CommonFlags) -> Result<Self, TransferError> {
        DirBuilder::new().recursive(true).mode(0o700).create(path).map_err(|error| failed(path, error))?;
        let directory = File::open(path).map_err(|error| failed(path, error))?;
        directory.try_lock().map_err(|error| match error {
            TryLockError::WouldBlock => failed(path, "another import is running with this directory"),
            TryLockError::Error(error) => failed(path, error),
        })?;
        let database = flags.database.map(|choice| format!("{}:{}", choice.from, choice.to));
        let arguments =
            json!({ "source": source, "endpoint": flags.client.endpoint(), "match": flags.pattern, "db": database });
        Ok(Self { path: path.to_owned(), directory, arguments })
    }

    /// `None` if no import has written with this directory. Fails if one with other arguments has.
    pub(super) fn phase(&self) -> Result<Option<Phase>, TransferError> {
        match read(&self.path)? {
            Some((arguments, _)) if arguments != self.arguments => Err(failed(
                &self.path,
                format!("it belongs to the import {arguments}: repeat those arguments, or use another directory"),
            )),
            found => Ok(found.map(|(_, phase)| phase)),
        }
    }

    /// Returns when the phase is durable.
    pub(super) fn save(&self, phase: &Phase) -> Result<(), TransferError> {
        let (name, detail) = match phase {
            Phase::Following => ("following", Value::Null),
            Phase::Flushed(command) => ("flushed", json!(command)),
            Phase::Finished(report) => ("finished", report.clone()),
        };
        let partial = self.path.join(format!("{FILE_NAME}.partial"));
        let save = || {
            let mut file = File::create(&partial)?;
            writeln!(file, "{:#}", json!({ "arguments": self.arguments, "phase": name, "detail": detail }))?;
            file.sync_all()?;
            fs::rename(&partial, self.path.join(FILE_NAME))?;
            self.directory.sync_all()
        };
        save().map_err(|error| failed(&self.path, error))
    }
}

/// The arguments and the phase in a directory.
pub(super) fn read(path: &Path) -> Result<Option<(Value, Phase)>, TransferError> {
    let bytes = match fs::read(path.join(FILE_NAME)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        result => result.map_err(|error| failed(path, error))?,
    };
    let state: Value = serde_json::from_slice(&bytes).unwrap_or_default();
    let phase = match (state["phase"].as_str(), &state["detail"]) {
        (Some("following"), _) => Phase::Following,
        (Some("flushed"), Value::String(command)) => Phase::Flushed(command.clone()),
        (Some("finished"), report) => Phase::Finished(report.clone()),
        _ => return Err(failed(path, format!("{FILE_NAME} is damaged: empty the target, and use another directory"))),
    };
    Ok(Some((state["arguments"].clone(), phase)))
}

pub(super) fn failed(path: &Path, why: impl std::fmt::Display) -> TransferError {
    TransferError::Failed(format!("--state {}: {why}", path.display()))
}
