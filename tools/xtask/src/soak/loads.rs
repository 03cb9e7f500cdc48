//! The clients of a soak. All use TLS and log in. Their logs and reports stay in the soak's directory.

use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::Duration;

use serde_json::Value;
use support::TIMEOUT;
use support::process::{Process, Signal};

use super::Setup;
use super::cluster::{Cluster, NODES, PASSWORD};
use super::events::Event;
use super::report::Report;
use crate::shell::{self, at};

/// The workloads that the last release serves too.
const WORKLOADS: &str = "set,siblings,register,delete,cart,queue,sorted-set";
/// Loads that overwrite, expire and grow data for the whole soak. Only the restore checks their keys.
const BACKGROUND: [(&str, &str); 3] = [
    ("items", "--key-prefix item: --keys 20000 --value-bytes 500-4000 --gets 30 --rate 120"),
    ("sessions", "--key-prefix session: --workload insert --rate 50"),
    ("leaderboard", "--workload leaderboard --keys 20000 --rate 20"),
];
/// Fills the leaderboard through one node, which redirects nothing.
const PRELOAD: &str = "run --workload leaderboard --keys 20000 --preload --rate 20 --duration 1s --endpoint";
/// The time for a load to inject its faults and to verify its writes.
const FINISH_TIMEOUT: Duration = Duration::from_secs(600);
/// A missed service level is reported, and fails no soak: the nodes and clients share a machine.
const TOLERATED: &str = "the service level was missed";

pub(super) fn start_background(setup: &Setup, cluster: &Cluster) -> Result<Vec<Process>, String> {
    shell::output(load_generator(setup, cluster, "app").args(PRELOAD.split(' ')).arg(cluster.endpoint(0)))?;
    let start = |(name, flags): &(&str, &str)| {
        let mut load = load_generator(setup, cluster, "app");
        load.args([
            "run",
            "--cluster",
            "--endpoint",
            &cluster.endpoint(0),
            "--duration",
            "6000m",
            "--connections",
            "10",
        ]);
        load.args(["--threads", "1"]).args(flags.split(' '));
        Process::spawn_logged(load, name, &setup.directory.join(format!("{name}.log")))
    };
    BACKGROUND.iter().map(start).collect()
}

fn load_generator(setup: &Setup, cluster: &Cluster, user: &str) -> Command {
    let mut load = Command::new(&setup.load_generator);
    load.args(["--user", user, "--cacert"]).arg(cluster.authority());
    load.env("ANNULUS_PASSWORD", PASSWORD).stdin(Stdio::null());
    load
}

/// A run of `annulus-load torture`.
struct Torture {
    process: Process,
    json: PathBuf,
}

impl Torture {
    fn start(setup: &Setup, cluster: &Cluster, name: &str, user: &str, flags: &str) -> Result<Self, String> {
        let json = setup.directory.join(format!("{name}.json"));
        let mut load = load_generator(setup, cluster, user);
        load.args(["torture", "--dev"]).arg(&cluster.directory).arg("--json").arg(&json).args(flags.split(' '));
        Ok(Self { process: Process::spawn_logged(load, name, &json.with_extension("log"))?, json })
    }

    /// Waits for its first line of progress. It begins only while all nodes serve.
    fn wait_running(&mut self) -> Result<(), String> {
        self.process.wait_line("torture: ", TIMEOUT).map(drop)
    }

    /// Waits until it has verified its writes, and passes its report on. Fails if it has found a fault.
    fn finish(mut self, count: impl FnOnce(&Value)) -> Result<Value, String> {
        let status = self.process.wait(FINISH_TIMEOUT)?;
        let text = std::fs::read(&self.json).map_err(|_| self.process.failure("wrote no report"))?;
        let report = serde_json::from_slice(&text).map_err(|error| at(&self.json)(error.into()))?;
        count(&report);
        let output = self.process.output();
        let reasons: Vec<&str> = output.lines().filter_map(|line| line.strip_prefix("FAILED")).map(str::trim).collect();
        if status.success() || reasons == [TOLERATED] {
            return Ok(report);
        }
        Err(format!("{}: see {}", reasons.join("; "), self.json.with_extension("log").display()))
    }
}

/// The verifying clients of one phase.
pub(super) struct Loads {
    event: Event,
    /// Checks the final state of strings, carts, collections and streams.
    durability: Torture,
    /// Check the histories of transactions and of single commands.
    histories: Vec<Torture>,
    queues: Option<Process>,
}

impl Loads {
    /// Returns when all are running. During an upgrade there is no client that needs the new version.
    pub(super) fn start(
        setup: &Setup,
        cluster: &Cluster,
        event: Event,
        phase: usize,
        seed: u64,
    ) -> Result<Self, String> {
        let name = |load: &str| format!("{phase:02}-{}-{load}", event.name());
        let is_upgraded = event != Event::Upgrade;
        let (mut histories, mut queues) = (Vec::new(), None);
        if is_upgraded {
            for (load, workloads) in [("transactions", "bank,list-append"), ("consistency", "consistency")] {
                let flags = format!("--workload {workloads} --level sloppy --rate 80 --seconds 3600 --seed {seed}");
                histories.push(Torture::start(setup, cluster, &name(load), "app", &flags)?);
            }
            let mut script = setup.javascript.unlimited("queue_soak.mjs");
            script.env("ANNULUS_PORT", cluster.ports[phase % NODES].to_string()).env("ANNULUS_PASSWORD", PASSWORD);
            script.env("ANNULUS_CACERT", cluster.authority());
            let log = setup.directory.join(name("queues.log"));
            queues.insert(Process::spawn_logged(script, &name("queues"), &log)?).wait_line("ready", TIMEOUT)?;
            histories.iter_mut().try_for_each(Torture::wait_running)?;
        }
        let flags = format!(
            "--workload {WORKLOADS}{} --clients 40 --keys 8 --rate 300 --seed {seed} {}",
            if is_upgraded { ",stream" } else { "" },
            event.torture_flags().unwrap_or("--seconds 3600")
        );
        let mut durability = Torture::start(setup, cluster, &name("durability"), "operator", &flags)?;
        durability.wait_running()?;
        Ok(Self { event, durability, histories, queues })
    }

    /// Ends the loads, and adds their results to the report. Returns the name in the keys of the durability workloads.
    pub(super) fn finish(mut self, report: &mut Report) -> Result<String, String> {
        if self.event.torture_flags().is_none() {
            end(&mut self.durability.process)?;
        }
        let durability = self.durability.finish(|json| report.add_durability(self.event, json))?;
        let others = self.histories.iter_mut().map(|torture| &mut torture.process);
        others.chain(&mut self.queues).try_for_each(end)?;
        for torture in self.histories {
            torture.finish(|json| report.add_history(json))?;
        }
        if let Some(mut queues) = self.queues {
            let status = queues.wait(FINISH_TIMEOUT)?;
            let output = queues.output();
            let counts = output.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
            counts.for_each(|json| report.add_jobs(&json));
            if !status.success() {
                return Err(queues.failure("has failed"));
            }
        }
        Ok(durability["run"].as_str().expect("a run has a name").to_owned())
    }
}

/// Makes a load end its requests and verify them.
fn end(load: &mut Process) -> Result<(), String> {
    load.check_alive().and_then(|()| load.signal(Signal::TERM))
}
