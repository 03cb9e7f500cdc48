//! A child process of a test or of `cargo xtask`. Errors name the process, and quote the end of its output.
//!
//! Invariant: the process is ended, by its id, no later than its guard is dropped; every wait for it has a timeout.

use std::fs::File;
use std::io::{BufRead, BufReader, Read};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

pub use rustix::process::Signal;
use rustix::process::{Pid, kill_process};

use crate::TIMEOUT;

/// How much of the output an error shows.
const TAIL_BYTES: usize = 2_000;
const TAIL_LINES: usize = 12;
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// A running or finished process. Dropping it kills the process.
pub struct Process {
    child: Child,
    name: String,
    log: Option<PathBuf>,
    /// The output of its pipes. The thread that reads a pipe holds a reference until the pipe closes.
    piped: Arc<Mutex<String>>,
    drop_signal: Option<Signal>,
}

impl Process {
    /// Starts the process, and collects the output that the command sends to pipes.
    pub fn spawn(command: &mut Command, name: &str) -> Result<Self, String> {
        Self::spawn_with(command, name, |_| {})
    }

    /// Like [`Process::spawn`], and also passes each line to `on_line`.
    pub fn spawn_with(command: &mut Command, name: &str, on_line: fn(&str)) -> Result<Self, String> {
        let mut child = command.spawn().map_err(|error| format!("{command:?}: {error}"))?;
        let piped = Arc::default();
        if let Some(stdout) = child.stdout.take() {
            collect(stdout, Arc::clone(&piped), on_line);
        }
        if let Some(stderr) = child.stderr.take() {
            collect(stderr, Arc::clone(&piped), on_line);
        }
        Ok(Self { child, name: name.into(), log: None, piped, drop_signal: None })
    }

    /// Starts the process, and appends its output to the file `log`.
    pub fn spawn_logged(mut command: Command, name: &str, log: &Path) -> Result<Self, String> {
        let open =
            || File::options().create(true).append(true).open(log).map_err(|error| format!("{name}: its log: {error}"));
        let mut process = Self::spawn(command.stdout(open()?).stderr(open()?), name)?;
        process.log = Some(log.into());
        Ok(process)
    }

    /// Makes a drop try this signal before SIGKILL, so that the process can end its own children.
    pub fn signal_on_drop(&mut self, signal: Signal) {
        self.drop_signal = Some(signal);
    }

    /// The process id.
    pub fn id(&self) -> u32 {
        self.child.id()
    }

    /// Its output so far.
    pub fn output(&self) -> String {
        match &self.log {
            Some(log) => String::from_utf8_lossy(&std::fs::read(log).unwrap_or_default()).into_owned(),
            None => self.piped.lock().expect("no reader panics").clone(),
        }
    }

    /// `None` while it runs.
    pub fn exit_status(&mut self) -> Option<ExitStatus> {
        self.child.try_wait().expect("our own child")
    }

    /// Fails if it has exited.
    pub fn check_alive(&mut self) -> Result<(), String> {
        self.exit_status().map_or(Ok(()), |status| Err(self.failure(&format!("ended with {status}"))))
    }

    /// Waits for a line of its output that begins with `prefix`, and returns the first one.
    pub fn wait_line(&mut self, prefix: &str, timeout: Duration) -> Result<String, String> {
        self.poll(&format!("print {prefix:?}"), timeout, |process| {
            let has_finished = process.finished().is_some();
            let line = process.output().lines().find(|line| line.starts_with(prefix)).map(str::to_owned);
            if line.is_none() && has_finished {
                process.check_alive()?;
            }
            Ok(line)
        })
    }

    /// Waits until it has exited and all its output has been read.
    pub fn wait(&mut self, timeout: Duration) -> Result<ExitStatus, String> {
        self.wait_beside(timeout, |_| Ok(()))
    }

    /// Like [`Process::wait`], but fails as soon as `check` does.
    pub fn wait_beside(
        &mut self,
        timeout: Duration,
        mut check: impl FnMut(&Self) -> Result<(), String>,
    ) -> Result<ExitStatus, String> {
        self.poll("end", timeout, |process| check(process).map(|()| process.finished()))
    }

    /// Sends a signal. Its exit must not have been observed yet, because the id is then free for another process.
    pub fn signal(&self, signal: Signal) -> Result<(), String> {
        kill_process(Pid::from_child(&self.child), signal).map_err(|error| self.failure(&error.to_string()))
    }

    /// Sends SIGTERM, and expects a successful exit.
    pub fn stop(&mut self, timeout: Duration) -> Result<(), String> {
        self.check_alive()?;
        self.signal(Signal::TERM)?;
        let status = self.wait(timeout)?;
        if status.success() { Ok(()) } else { Err(self.failure(&format!("ended with {status} after SIGTERM"))) }
    }

    /// Sends SIGKILL unless it has exited. The process is gone when this returns.
    pub fn kill(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }

    /// A message about it, with the end of its output.
    pub fn failure(&self, what: &str) -> String {
        let output = self.output();
        let start = output.ceil_char_boundary(output.len().saturating_sub(TAIL_BYTES));
        let lines: Vec<&str> = output[start..].lines().collect();
        match &lines[lines.len().saturating_sub(TAIL_LINES)..] {
            [] => format!("{} {what}; it printed nothing", self.name),
            tail => format!("{} {what}; the end of its log:\n    {}", self.name, tail.join("\n    ")),
        }
    }

    /// The exit status, once all pipes have closed.
    fn finished(&mut self) -> Option<ExitStatus> {
        if Arc::strong_count(&self.piped) == 1 { self.exit_status() } else { None }
    }

    fn poll<T>(
        &mut self,
        goal: &str,
        timeout: Duration,
        mut attempt: impl FnMut(&mut Self) -> Result<Option<T>, String>,
    ) -> Result<T, String> {
        let started = Instant::now();
        loop {
            if let Some(result) = attempt(self)? {
                return Ok(result);
            }
            if started.elapsed() > timeout {
                return Err(self.failure(&format!("did not {goal} within {timeout:?}")));
            }
            std::thread::sleep(POLL_INTERVAL);
        }
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        if let (Some(signal), Ok(None)) = (self.drop_signal, self.child.try_wait()) {
            let _ = self.signal(signal).and_then(|()| self.wait(TIMEOUT));
        }
        self.kill();
    }
}

/// Reads a pipe to its end on a separate thread, so that the process never blocks on it.
fn collect(pipe: impl Read + Send + 'static, output: Arc<Mutex<String>>, on_line: fn(&str)) {
    std::thread::spawn(move || {
        for line in BufReader::new(pipe).split(b'\n').map_while(Result::ok) {
            let line = String::from_utf8_lossy(&line);
            on_line(&line);
            output.lock().expect("no reader panics").extend([&line, "\n"]);
        }
    });
}

/// Fails the test with the error's text, whose line breaks `expect` would escape.
#[track_caller]
pub(crate) fn or_panic<T>(result: Result<T, String>) -> T {
    match result {
        Ok(value) => value,
        Err(error) => panic!("{error}"),
    }
}
