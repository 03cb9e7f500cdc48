//! Runs `annulus-load torture`, a self-verifying load, while a test injects faults into nodes.
//!
//! `ANNULUS_LOAD` names the binary to use; else cargo builds it, once for each test binary that asks.
//!
//! Invariant: a run that lost something, or compared nothing, fails the test that asked for it.

use super::tool;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::OnceLock;

/// A running load. Dropping it kills the load.
pub struct Torture {
    /// `None` once it has been waited for
    child: Option<Child>,
    json: PathBuf,
}

/// The report of a finished load.
pub struct Outcome {
    report: Value,
}

fn binary() -> &'static Path {
    static BINARY: OnceLock<PathBuf> = OnceLock::new();
    BINARY.get_or_init(|| tool::binary("annulus-load", "ANNULUS_LOAD"))
}

impl Torture {
    /// Builds the tool if need be, so that it takes no time once nodes run.
    pub fn prepare() {
        binary();
    }

    /// Starts load on the nodes at these ports; `options` are the tool's. Its files are in `directory`.
    pub fn start(ports: &[u16], directory: &Path, options: &str) -> Self {
        let json = directory.join("torture.json");
        let _ = std::fs::remove_file(&json);
        let endpoints: Vec<String> = ports.iter().map(|port| format!("127.0.0.1:{port}")).collect();
        let mut command = Command::new(binary());
        command.args(["torture", "--endpoints", &endpoints.join(","), "--json"]).arg(&json);
        command.args(options.split_whitespace()).stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
        Self { child: Some(command.spawn().expect("the load can be started")), json }
    }

    /// Stops the load early; its work so far is still verified. Panics if it had already ended.
    pub fn end(mut self) -> Outcome {
        let child = self.child.as_mut().expect("nobody has waited for it");
        let has_ended = child.try_wait().expect("our own child").is_some();
        if !has_ended {
            let id = i32::try_from(child.id()).ok().and_then(Pid::from_raw).expect("a process id");
            kill_process(id, Signal::TERM).expect("our own child");
        }
        let outcome = self.finish();
        assert!(!has_ended, "the load was over before its end was wanted");
        outcome
    }

    /// Waits for its end; panics when anything was lost, or nothing was compared.
    pub fn finish(mut self) -> Outcome {
        let child = self.child.take().expect("nobody has waited for it");
        let output = child.wait_with_output().expect("our own child");
        let said = [output.stdout, output.stderr].concat();
        let said = String::from_utf8_lossy(&said);
        eprintln!("{said}");
        assert!(output.status.success(), "the load found a fault:\n{said}");
        let text = std::fs::read(&self.json).expect("it wrote its report");
        Outcome { report: serde_json::from_slice(&text).expect("a report is JSON") }
    }
}

impl Drop for Torture {
    fn drop(&mut self) {
        if let Some(child) = &mut self.child {
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}

impl Outcome {
    /// Writes that were acknowledged, over all workloads; as many survived.
    pub fn acknowledged(&self) -> u64 {
        let verdicts = self.report["verdicts"].as_object().expect("by workload");
        let count =
            |name: &str| -> u64 { verdicts.values().map(|verdict| verdict[name].as_u64().expect("a number")).sum() };
        assert_eq!((count("survived"), count("lost")), (count("acknowledged"), 0), "what passed lost nothing");
        count("acknowledged")
    }

    /// A count from the report of the consistency workload, such as `acknowledged` or `undecided`.
    pub fn count(&self, name: &str) -> u64 {
        self.report[name].as_u64().expect("a number")
    }

    /// The number of attempts that failed with this kind of error.
    pub fn errors(&self, kind: &str) -> u64 {
        self.report["errors"][kind].as_u64().unwrap_or(0)
    }

    /// The kinds of errors that occurred.
    pub fn kinds(&self) -> Vec<&str> {
        self.report["errors"].as_object().expect("by kind").keys().map(String::as_str).collect()
    }

    /// How many attempts failed at all.
    pub fn failed(&self) -> u64 {
        self.report["errors"].as_object().expect("by kind").values().filter_map(Value::as_u64).sum()
    }

    /// The number of reconnects.
    pub fn reconnects(&self) -> u64 {
        self.report["reconnects"].as_u64().expect("a number")
    }
}
