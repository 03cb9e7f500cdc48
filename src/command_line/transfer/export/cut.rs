//! An export of all keys as they were at one moment. It reads a cut, as a backup does.

use std::time::Duration;

use super::Output;
use crate::backup::cluster::{self, Client};
use crate::backup::contents::BackedUpKey;
use crate::backup::cut_keys::CutKeys;
use crate::backup::{BackupError, unix_ms};
use crate::client::{Pipeline, Reply};
use crate::command_line::transfer::TransferError;
use crate::command_line::transfer::connection::Connection;
use crate::commands::backup::NOT_FINALIZED;

pub(super) enum Outcome {
    Complete,
    /// This user or this version takes no cuts, for this cause. No key was written.
    Unavailable(String),
    /// Another cut may succeed. Some keys were written.
    Lost(String),
}

enum Failure {
    OfCut(BackupError),
    OfFile(TransferError),
}

impl From<BackupError> for Failure {
    fn from(error: BackupError) -> Self {
        Self::OfCut(error)
    }
}

/// Takes a cut, and writes its selected keys.
pub(super) fn copy_all(connection: &mut Connection, output: &mut Output<'_>) -> Result<Outcome, TransferError> {
    let keys = match CutKeys::take(connection) {
        Ok(Ok(keys)) => keys,
        Ok(Err(why)) if why.starts_with("NOPERM") => {
            return Ok(Outcome::Unavailable("the user needs +dyn.backup, and the right to read all keys".to_owned()));
        }
        Ok(Err(why)) if why.starts_with("ERR unknown") => {
            return Ok(Outcome::Unavailable("the node runs a version before 0.4".to_owned()));
        }
        Ok(Err(why)) if why == NOT_FINALIZED => return Ok(Outcome::Unavailable(why)),
        Ok(Err(why)) => return Ok(Outcome::Lost(why)),
        Err(error) => return Ok(Outcome::Lost(error.to_string())),
    };
    match keys.read_all(connection, |key| write(key, output).map_err(Failure::OfFile)) {
        Ok(()) => Ok(Outcome::Complete),
        Err(Failure::OfCut(BackupError::Read(why) | BackupError::Refused(why))) => Ok(Outcome::Lost(why)),
        Err(Failure::OfCut(error)) => Err(TransferError::Failed(error.to_string())),
        Err(Failure::OfFile(error)) => Err(error),
    }
}

/// Writes the value that GET has shown, if the flags select the key.
fn write(BackedUpKey { database, key, siblings }: BackedUpKey, output: &mut Output<'_>) -> Result<(), TransferError> {
    let flags = &output.export.common;
    let Some(to) = flags.target_of(database.number().into()) else { return Ok(()) };
    if !flags.selects(&key) {
        return Ok(());
    }
    output.counts.with_siblings += u64::from(siblings.len() > 1);
    let (value, expires_at_ms) = &siblings[0];
    output.write_key(to, &key, (*expires_at_ms > 0).then_some(expires_at_ms.cast_signed()), value)
}

impl Client for Connection {
    fn now_ms(&self) -> u64 {
        unix_ms()
    }

    /// It gives up soon, because the reader can turn to other replicas.
    fn ask(&mut self, pipeline: &Pipeline) -> Result<Vec<Reply>, BackupError> {
        cluster::retry_transient(self, |connection| {
            connection.send_once(0, pipeline).map_err(|error| BackupError::Read(error.to_string()))
        })
    }

    /// `--rate` counts the keys as they are written.
    fn pace(&mut self, _: usize) {}

    fn pause(&mut self, time: Duration) {
        std::thread::sleep(time);
    }
}
