//! `cargo xtask ci`: the checks that the CI server runs on every change, in a clean clone, non-interactively.
//!
//! Every step runs even when an earlier one failed, so that one run shows all that is wrong; the last lines are the
//! test runners' own results, and the status is 0 only when every step's is.

use crate::{clients, console, shell, tidy};
use std::ffi::OsStr;
use std::process::Command;
use std::time::{Duration, Instant};

/// Seeds of the simulator that every change runs, beside the known ones of deliberate bugs. The test adds a share of them
/// for each other mode: members that move, expiry, CASPaxos and whole nodes.
const SEEDS: &str = "600";
/// The test that runs them.
const SEEDS_TEST: &str = "campaign::tests::seeds_keep_every_promise";
/// Kill rounds of every change, beside those of the tests; `cargo xtask soak` does more.
const KILL_ROUNDS: &str = "32";

type Outcome = Result<Vec<String>, String>;
type Lint = fn() -> Result<String, String>;

const LINTS: [(&str, Lint); 3] = [("clippy", clippy), ("documentation", documentation), ("fuzz targets", fuzz)];

/// The steps' results so far.
#[derive(Default)]
struct Report {
    times: Vec<(&'static str, Duration, bool)>,
    results: Vec<(&'static str, String)>,
    failures: Vec<String>,
}

impl Report {
    fn step(&mut self, name: &'static str, run: impl FnOnce() -> Outcome) {
        println!("\n==> {name}");
        let started = Instant::now();
        let outcome = run();
        self.times.push((name, started.elapsed(), outcome.is_ok()));
        match outcome {
            Ok(lines) => self.results.extend(lines.into_iter().map(|line| (name, line))),
            Err(error) => {
                println!("step {name} failed: {error}");
                self.failures.push(format!("{name}: {error}"));
            }
        }
    }

    /// Prints a table of times and the test runners' lines.
    fn end(self) -> Result<(), String> {
        println!("\n==> times");
        for (name, time, passed) in &self.times {
            println!("{:<16}{:>8.1} s  {}", name, time.as_secs_f64(), if *passed { "ok" } else { "FAILED" });
        }
        println!("{:<16}{:>8.1} s", "all", self.times.iter().map(|(_, time, _)| time.as_secs_f64()).sum::<f64>());
        println!("\n==> results");
        for (step, line) in &self.results {
            println!("{step}: {line}");
        }
        let failed = self.failures.len();
        println!(
            "test result: {}. {} steps passed; {failed} failed",
            if failed == 0 { "ok" } else { "FAILED" },
            self.times.len() - failed
        );
        if failed == 0 { Ok(()) } else { Err(self.failures.join("; ")) }
    }
}

/// Runs every step. Real nodes mostly wait, so the simulator and the lints run beside them, and the kill rounds beside the
/// clients. The time reported for those is only the wait for them after the other steps.
pub fn run() -> Result<(), String> {
    let mut report = Report::default();
    report.step("format", format);
    report.step("tidy", || tidy::run().map(|()| Vec::new()));
    let page_lints = std::thread::spawn(|| console::install().and_then(|()| console::lint()));
    report.step("tests' build", || shell::run(&mut shell::cargo(&["test", "--workspace", "--no-run"])));
    report.step("console's lints", || page_lints.join().expect("what goes wrong is returned"));
    let simulator = std::thread::spawn(|| shell::output(&mut simulator()));
    let lints = std::thread::spawn(|| LINTS.map(|(name, lint)| (name, lint())));
    report.step("tests", tests);
    let kill_rounds = std::thread::spawn(kills);
    report.step("clients", || clients::run_for_results(&clients::Arguments::of_tests()));
    report.step("kill rounds", || kill_rounds.join().expect("what goes wrong is returned"));
    report.step("console", || console::test(&console::debug_binary()));
    report.step("simulator", || {
        let said = simulator.join().expect("what goes wrong is returned")?;
        println!("{said}");
        let passed = said.lines().filter(|line| line.starts_with("test result:") && line.contains(" 1 passed"));
        let results: Vec<String> = passed.map(str::to_owned).collect();
        if results.is_empty() { Err(format!("no test is called {SEEDS_TEST}")) } else { Ok(results) }
    });
    let mut outcomes = Vec::new();
    report.step("wait for lints", || {
        outcomes.extend(lints.join().expect("what goes wrong is returned"));
        Ok(Vec::new())
    });
    for (name, outcome) in outcomes {
        report.step(name, || outcome.map(|_| Vec::new()));
    }
    report.end()
}

/// `cargo` at idle priority, for CPU-bound work beside the tests.
fn idle_cargo(arguments: &[&str]) -> Command {
    let (cargo, mut idle) = (shell::cargo(arguments), shell::command("chrt", &["--idle", "0"]));
    idle.arg(cargo.get_program()).args(cargo.get_args());
    idle
}

/// Runs a lint in a build directory of its own, so that no test waits for cargo's lock.
fn lint(arguments: &[&str], variables: &[(&str, &OsStr)]) -> Result<String, String> {
    let mut cargo = idle_cargo(arguments);
    shell::output(cargo.env("CARGO_TARGET_DIR", shell::target().join("lints")).envs(variables.iter().copied()))
}

fn format() -> Outcome {
    shell::run(&mut shell::cargo(&["fmt", "--all", "--check"]))
}

/// Lints with the deliberate bugs compiled in, as in any build that includes the simulator.
fn clippy() -> Result<String, String> {
    lint(&["clippy", "--workspace", "--all-targets", "--locked", "--", "-D", "warnings"], &[])
}

fn documentation() -> Result<String, String> {
    lint(&["doc", "--workspace", "--no-deps", "--locked"], &[("RUSTDOCFLAGS", "-D warnings".as_ref())])
}

/// The fuzz targets are a workspace of their own, whose runtime needs a nightly compiler to link: they are formatted and
/// type-checked, with the versions that the product is built with, and run by hand (tests/fuzz).
fn fuzz() -> Result<String, String> {
    let root = shell::root();
    let (lock, manifest) = (root.join("tests/fuzz/Cargo.lock"), root.join("tests/fuzz/Cargo.toml"));
    std::fs::copy(root.join("Cargo.lock"), &lock).map_err(|error| format!("{}: {error}", lock.display()))?;
    let path = manifest.to_str().ok_or("the path of tests/fuzz is no text")?;
    lint(&["fmt", "--check", "--manifest-path", path], &[]).map_err(|error| format!("not formatted: {error}"))?;
    // Nothing is linked, so the fuzzer's own runtime need not be there: it takes a minute to compile.
    let runtime = shell::target().join("none/libfuzzer.a");
    lint(&["check", "--manifest-path", path], &[("CUSTOM_LIBFUZZER_PATH", runtime.as_os_str())])
}

/// The README's test command; one failing test program does not hide the others' results.
fn tests() -> Outcome {
    shell::run(&mut shell::cargo(&["test", "--workspace", "--no-fail-fast"]))
}

/// Seeds that must keep every guarantee. The tests show that each deliberate bug breaks one, in its known seed or in a
/// narrow test.
fn simulator() -> Command {
    // Uses `--workspace` like the tests; otherwise the simulator's packages would be rebuilt.
    let mut cargo = idle_cargo(&["test", "--workspace", "--lib", "--", "--nocapture", "--exact", SEEDS_TEST]);
    cargo.env("ANNULUS_SEEDS", SEEDS);
    cargo
}

fn kills() -> Outcome {
    // Uses `--workspace` like the tests; otherwise the package would be rebuilt with different features.
    let test = ["test", "--workspace", "--test", "node", "--", "--nocapture", "acknowledged_writes"];
    shell::run(shell::cargo(&test).env("ANNULUS_KILL_ROUNDS", KILL_ROUNDS))
}
