//! The programs and the scratch directory that the panels run with.
//!
//! Invariant: all building ends before the first measurement begins.

use std::path::{Path, PathBuf};
use std::process::Command;

use serde::Deserialize;
use serde_json::Value;

use super::{Arguments, Method, Panel};
use crate::bench::machine::{self, Machine};
use crate::bench::process::Scratch;
use crate::bench::server::Programs;
use crate::bench::{self, runner};
use crate::shell;

/// The size of a quick simulation.
const QUICK_PERCENT: &str = "5";
/// The seeds of the loads that one seed of a run stands for.
const LOADS_PER_SEED: u32 = 1_000;

pub(super) struct Lab {
    pub(super) programs: Programs,
    simulator: PathBuf,
    scratch: Scratch,
    pub(super) seed: u32,
    pub(super) is_quick: bool,
}

/// The parameters of the simulator's timing mode.
#[derive(Deserialize)]
pub(super) struct TimingModel {
    pub(super) nodes: u32,
    pub(super) link_us: f64,
    pub(super) link_sigma: f64,
    pub(super) commit_us: f64,
    pub(super) commit_sigma: f64,
    pub(super) iteration_us: u64,
    pub(super) event_us: u64,
}

impl Lab {
    /// Builds the programs that the panels need and the arguments do not name.
    pub(super) fn prepare(arguments: &Arguments, panels: &[&Panel]) -> Result<Lab, String> {
        let target = bench::absolute(shell::target())?;
        let program = |given: &Option<PathBuf>, built| given.as_deref().map_or(Ok(target.join(built)), bench::existing);
        let server = program(&arguments.server, "release/annulus")?;
        let load = program(&arguments.load_generator, "release/annulus-load")?;
        let simulator = program(&arguments.simulator, "sim/sim")?;
        let needs = |method| panels.iter().any(|panel| panel.method == method);
        if needs(Method::Measured) && arguments.server.is_none() {
            bench::build()?;
        }
        if needs(Method::Simulated) && arguments.simulator.is_none() {
            shell::run(&mut shell::cargo(&["build", "--profile", "sim", "--locked", "--package", "sim"]))?;
        }
        let lab = Lab {
            programs: Programs::new(server, load, &machine::cpus())?,
            simulator,
            scratch: Scratch::create(&bench::absolute(arguments.data.clone().unwrap_or(target))?, "bench-data")?,
            seed: arguments.seed,
            is_quick: arguments.quick,
        };
        lab.clean().map(|()| lab)
    }

    pub(super) fn scratch(&self) -> &Path {
        self.scratch.path()
    }

    pub(super) fn first_load_seed(&self) -> u32 {
        self.seed * LOADS_PER_SEED
    }

    /// Removes the servers' data, and writes out dirty pages, which would stall the next servers' disk.
    pub(super) fn clean(&self) -> Result<(), String> {
        runner::remove(self.scratch())?;
        runner::sync(self.scratch())
    }

    /// The commit, machine, date and seed of a run that begins now.
    pub(super) fn origin(&self, method: Method) -> String {
        let Machine { cpu, cpus, kernel, file_system, versions, commit, date, .. } =
            Machine::here(&self.programs, self.scratch());
        // A prebuilt server knows its own commit.
        let server = versions.into_iter().next().filter(|_| method == Method::Measured);
        let program = server.unwrap_or(format!("commit {commit}"));
        format!("{program}; {cpu}, {cpus} CPUs, Linux {kernel}, {file_system}; {date}; seed {}", self.seed)
    }

    /// Runs the simulator, and returns the JSON that it prints.
    pub(super) fn simulate(&self, arguments: &[&str]) -> Result<Value, String> {
        let mut command = Command::new(&self.simulator);
        command.args(arguments).args(["--seed", &self.seed.to_string()]);
        println!("$ {}", shell::shown(&command));
        serde_json::from_str(&shell::output(&mut command)?).map_err(|error| format!("sim printed no JSON: {error}"))
    }

    /// Runs an experiment of the simulator.
    pub(super) fn experiment(&self, name: &str) -> Result<Value, String> {
        self.simulate(&["--experiment", name, "--percent", if self.is_quick { QUICK_PERCENT } else { "100" }])
    }
}
