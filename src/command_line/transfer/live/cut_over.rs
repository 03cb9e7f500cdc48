//! `annulus import --finish` asks the running import for the cut-over, through a socket in the state directory.
//!
//! Connecting is the request. The import sends lines of progress, and a last line if it refuses. A success is read from
//! the state, where it is durable.

use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, Write};
use std::os::fd::AsRawFd;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::Path;

use serde_json::Value;

use super::state::{self, Phase, failed};
use crate::command_line::transfer::TransferError;
use crate::command_line::transfer::progress::StatusLine;

const PROGRESS: &str = "progress ";

/// A socket's path has at most 107 bytes, so the directory is named by a descriptor.
fn with_socket_path<T>(directory: &Path, action: impl FnOnce(&str) -> io::Result<T>) -> io::Result<T> {
    let directory = File::open(directory)?;
    action(&format!("/proc/self/fd/{}/finish.socket", directory.as_raw_fd()))
}

pub(in super::super) fn finish(directory: &Path, is_json: bool) -> Result<String, TransferError> {
    let mut refusal = Vec::new();
    let socket = with_socket_path(directory, |path| UnixStream::connect(path));
    let was_running = socket.is_ok();
    if let Ok(socket) = socket {
        let mut status = StatusLine::new();
        for line in BufReader::new(socket).lines().map_while(Result::ok) {
            match line.strip_prefix(PROGRESS) {
                Some(progress) if status.is_due() => status.show(progress),
                Some(_) => {}
                None => refusal.push(line),
            }
        }
    }
    match state::read(directory)? {
        Some((_, Phase::Finished(report))) if was_running => Ok(render(&report, is_json)),
        Some((_, Phase::Finished(_))) => {
            Err(failed(directory, "its import was finished earlier, and has copied no later change"))
        }
        _ if !refusal.is_empty() => Err(TransferError::Failed(refusal.join("\n"))),
        _ => Err(failed(directory, "no import is running with it: start the import with --follow, and then --finish")),
    }
}

/// The report of a cut-over has the fields `json` and `text`.
pub(super) fn render(report: &Value, is_json: bool) -> String {
    if is_json { report["json"].to_string() } else { report["text"].as_str().unwrap_or_default().to_owned() }
}

pub(super) struct FinishListener(UnixListener);

impl FinishListener {
    /// The caller holds the directory's lock, so a socket that is there has no listener.
    pub(super) fn bind(directory: &Path) -> Result<Self, TransferError> {
        let bound = with_socket_path(directory, |path| {
            let _ = fs::remove_file(path);
            let listener = UnixListener::bind(path)?;
            listener.set_nonblocking(true).map(|()| Self(listener))
        });
        bound.map_err(|error| failed(directory, error))
    }

    pub(super) fn accept(&self) -> Option<FinishRequest> {
        let (socket, _) = self.0.accept().ok()?;
        socket.set_nonblocking(true).ok().map(|()| FinishRequest(socket))
    }
}

/// Dropping it ends the waiting `--finish`.
pub(super) struct FinishRequest(UnixStream);

impl FinishRequest {
    /// Returns whether `--finish` still waits.
    pub(super) fn show(&mut self, progress: &str) -> bool {
        let sent = self.0.write_all(format!("{PROGRESS}{progress}\n").as_bytes());
        sent.err().is_none_or(|error| error.kind() == io::ErrorKind::WouldBlock)
    }

    pub(super) fn refuse(mut self, why: &str) {
        let _ = writeln!(self.0, "{why}");
    }
}
