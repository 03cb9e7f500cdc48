//! Runs `annulus-load torture`, a self-verifying load, while a test injects faults into nodes.
//!
//! `ANNULUS_LOAD` names the binary to use; else cargo builds it, once for each test binary that asks.
//!
//! Invariant: a run that lost something, or compared nothing, fails the test that asked for it.

use super::process::{Process, Signal, or_panic};
use super::tool;
use serde_json::Value;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::OnceLock;
use std::time::Duration;

/// A running load. Dropping it kills the load.
pub struct Torture {
    process: Process,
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
        Self { process: or_panic(Process::spawn(&mut command, "the load")), json }
    }

    /// Stops the load early; its work so far is still verified. Panics if it had already ended.
    pub fn end(mut self) -> Outcome {
        let has_ended = self.process.exit_status().is_some();
        if !has_ended {
            or_panic(self.process.signal(Signal::TERM));
        }
        let outcome = self.finish();
        assert!(!has_ended, "the load was over before its end was wanted");
        outcome
    }

    /// Waits for its end; panics when anything was lost, or nothing was compared.
    pub fn finish(self) -> Outcome {
        Outcome { report: self.finish_allowing(&[]) }
    }

    /// Waits for its end, and returns its JSON report. Panics if it fails for any reason but these.
    pub fn finish_allowing(mut self, failures: &[&str]) -> Value {
        // The load has its own time limits, which its options set.
        let status = or_panic(self.process.wait(Duration::MAX));
        let said = self.process.output();
        eprintln!("{said}");
        let reasons: Vec<&str> = said.lines().filter_map(|line| line.strip_prefix("FAILED")).map(str::trim).collect();
        let is_allowed = !reasons.is_empty() && reasons.iter().all(|reason| failures.contains(reason));
        assert!(status.success() || is_allowed, "the load found a fault:\n{said}");
        let text = std::fs::read(&self.json).expect("it wrote its report");
        serde_json::from_slice(&text).expect("a report is JSON")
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
