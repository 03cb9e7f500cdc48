//! One node of a local cluster as a process.
//!
//! It ends with this process, also when that one is killed.
//!
//! Invariant: a signal goes only to a child that has not been reaped, so its pid cannot have been reused.

use std::fs::{File, OpenOptions};
use std::io::{self, Read, Seek, SeekFrom};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};

use super::state::ProcessMark;
use crate::boot::{notify, parent};

/// Names another program for the nodes. Each start runs what the path then leads to, so a symbolic link can upgrade them.
const PROGRAM_VARIABLE: &str = "ANNULUS_DEV_PROGRAM";
/// How much of a log is shown when its process ended by itself.
const TAIL_BYTES: u64 = 2000;

fn program() -> io::Result<PathBuf> {
    let Some(path) = std::env::var_os(PROGRAM_VARIABLE).map(PathBuf::from) else { return std::env::current_exe() };
    path.canonicalize()
        .map_err(|error| io::Error::new(error.kind(), format!("{PROGRAM_VARIABLE}: {}: {error}", path.display())))
}

/// A node's process, running or ended.
#[derive(Debug)]
pub(super) struct NodeProcess {
    child: Child,
    mark: Option<ProcessMark>,
    ended: Option<ExitStatus>,
    log: PathBuf,
}

impl NodeProcess {
    /// Starts a node with these arguments, and appends its output to `log`.
    pub(crate) fn start(arguments: &[String], log: &Path) -> io::Result<Self> {
        let output = OpenOptions::new().create(true).append(true).open(log)?;
        let mut command = Command::new(program()?);
        // This process keeps the other end: the node ends when it is closed.
        command.env(parent::VARIABLE, "1");
        // A node must not report in the name of a service that runs this command.
        command.env_remove(notify::VARIABLE);
        command.args(arguments).stdin(Stdio::piped()).stdout(output.try_clone()?).stderr(output);
        // Ctrl-C is for the parent, which ends its nodes in order.
        command.process_group(0);
        let child = command.spawn()?;
        let mark = ProcessMark::of(child.id());
        Ok(Self { child, mark, ended: None, log: log.to_owned() })
    }

    /// Its pid and start time, while it runs.
    pub(crate) fn mark(&mut self) -> Option<ProcessMark> {
        if self.ended().is_some() { None } else { self.mark }
    }

    /// How it ended, if it has.
    pub(crate) fn ended(&mut self) -> Option<ExitStatus> {
        if self.ended.is_none() {
            self.ended = self.child.try_wait().ok().flatten();
        }
        self.ended
    }

    /// Sends a signal, unless it has ended.
    pub(crate) fn signal(&mut self, signal: Signal) -> io::Result<()> {
        if self.ended().is_some() {
            return Ok(());
        }
        let id = i32::try_from(self.child.id()).ok().and_then(Pid::from_raw).expect("a child has an id");
        kill_process(id, signal).map_err(io::Error::from)
    }

    /// Waits until it has ended; after `timeout` it is killed.
    pub(crate) fn wait(&mut self, timeout: Duration) -> io::Result<ExitStatus> {
        let deadline = Instant::now() + timeout;
        while Instant::now() < deadline {
            if let Some(status) = self.ended() {
                return Ok(status);
            }
            std::thread::sleep(Duration::from_millis(10));
        }
        self.child.kill()?;
        let status = self.child.wait()?;
        self.ended = Some(status);
        Ok(status)
    }

    /// The last lines that it printed.
    pub(crate) fn tail(&self) -> String {
        let read = || -> io::Result<String> {
            let mut file = File::open(&self.log)?;
            let length = file.metadata()?.len();
            file.seek(SeekFrom::Start(length.saturating_sub(TAIL_BYTES)))?;
            let mut bytes = Vec::new();
            file.read_to_end(&mut bytes)?;
            Ok(String::from_utf8_lossy(&bytes).trim_end().to_owned())
        };
        read().unwrap_or_default()
    }
}

impl Drop for NodeProcess {
    fn drop(&mut self) {
        if self.ended().is_none() {
            let _ = self.child.kill();
            let _ = self.child.wait();
        }
    }
}
