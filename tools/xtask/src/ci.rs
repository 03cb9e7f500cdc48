//! `cargo xtask ci`: the checks of every change: tests, simulator seeds and lints. `--full` adds the slow ones.
//!
//! Every step runs even when an earlier one failed, so that one run shows all that is wrong; the last lines are the
//! test runners' own results, and the status is 0 only when every step's is.

use crate::{clients, console, semver, shell, site, tidy};
use std::process::Command;
use std::time::{Duration, Instant};

/// Selects the simulator's campaigns among the tests.
const SEEDS_TESTS: &str = "campaign::tests::seeds_";
/// The ignored tests that only `--full` runs. Every change passes all others.
const FULL_TESTS: [&str; 5] = [
    "a_key_costs_at_most_33_bytes_among_many",
    "prometheus_runs_every_query_and_alerts_for_faults",
    "a_backup_of_three_nodes_in_s3_restores_into_one_and_into_five",
    "unequal_nodes_pass_every_torture_workload",
    "a_cluster_of_the_last_release_is_upgraded_under_load",
];

#[derive(clap::Args)]
pub(crate) struct Arguments {
    /// Also the slow checks: the first tier without optimisation, S3, Prometheus, an upgrade from the last release,
    /// the full matrix, clients and their own test suites, the browser, rustdoc, the site, fuzz targets, release builds,
    /// public Rust items
    #[arg(long)]
    full: bool,
    /// Only the slow checks, after the others have passed
    #[arg(long, conflicts_with = "full")]
    slow_only: bool,
}

type Outcome = Result<Vec<String>, String>;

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

/// Runs every step.
pub(crate) fn run(arguments: &Arguments) -> Result<(), String> {
    let mut report = Report::default();
    report.step("format", || shell::run(&mut shell::cargo(&["fmt", "--all", "--check"])));
    report.step("tidy", || tidy::run().map(|()| Vec::new()));
    report.step("tests' build", || shell::run(cargo_test().arg("--no-run")));
    report.step("lints' build", seed_lints);
    if !arguments.slow_only {
        usual_steps(&mut report);
    }
    if arguments.full || arguments.slow_only {
        slow_steps(&mut report);
    }
    report.end()
}

/// Real nodes mostly wait, so the seeds and Clippy run beside the tests, at idle priority. The time reported for those
/// is only the wait for them after the tests.
fn usual_steps(report: &mut Report) {
    let seeds = std::thread::spawn(|| shell::output(&mut idle(&tests(&["--nocapture", SEEDS_TESTS]))));
    // `--all-targets` leaves out the program `commands`, which runs only on request.
    let clippy = std::thread::spawn(|| clippy("--all-targets").and_then(|()| clippy("--test=commands")));
    let skips = std::iter::once(SEEDS_TESTS).chain(FULL_TESTS).flat_map(|name| ["--skip", name]);
    report.step("tests", || run_tests(tests(&[]).args(skips)));
    report.step("console's lints", || console::install_packages().and_then(|()| console::lint()));
    report.step("seeds", || {
        let output = seeds.join().expect("what goes wrong is returned")?;
        println!("{output}");
        nonempty_results(output.lines().map(str::to_owned).collect())
    });
    report.step("clippy", || clippy.join().expect("what goes wrong is returned").map(|()| Vec::new()));
}

fn clippy(targets: &str) -> Result<(), String> {
    let clippy = lint(&["clippy", "--workspace", targets, "--profile", "ci", "--locked", "--", "-D", "warnings"]);
    shell::output(&mut idle(&clippy)).map(drop)
}

fn slow_steps(report: &mut Report) {
    report.step("first tier", || run_tests(&mut shell::cargo(&["test", "--workspace"])));
    report.step("slow tests", || run_tests(&mut tests(&FULL_TESTS)));
    report.step("full matrix", || run_tests(tests(&["matrix"]).env("ANNULUS_FULL", "1")));
    report.step("clients", || clients::run_for_results(&clients::Arguments::of_full_ci()));
    report.step("clients' suites", || clients::run_for_results(&clients::Arguments::of_suites()));
    report.step("console", || console::install().and_then(|()| console::test(&console::ci_binary())));
    report.step("documentation", || {
        shell::run(
            lint(&["doc", "--workspace", "--no-deps", "--profile", "ci", "--locked"])
                .env("RUSTDOCFLAGS", "-D warnings"),
        )
    });
    report.step("site", || site::build().map(|_| Vec::new()));
    report.step("fuzz targets", fuzz);
    report.step("shipped builds", shipped_builds);
    report.step("public items", || semver::run(support::release::LAST).map(|()| Vec::new()));
}

/// The README's test command, optimised. Every step keeps `--workspace`, because fewer packages would be built again with
/// other features.
fn cargo_test() -> Command {
    shell::cargo(&["test", "--workspace", "--profile", "ci", "--no-fail-fast"])
}

/// Both tiers of tests, with CI's numbers of seeds and kill rounds, and without skips. The arguments go to the test runner.
fn tests(arguments: &[&str]) -> Command {
    let mut cargo = cargo_test();
    cargo.args(["--", "--include-ignored"]).args(arguments).env("ANNULUS_CI", "1");
    cargo
}

/// Runs `cargo test`, and fails if it has run no test.
pub(crate) fn run_tests(command: &mut Command) -> Outcome {
    shell::run(command).and_then(nonempty_results)
}

/// The result lines of the programs that ran a test. A filter that matches no test is an error.
fn nonempty_results(mut lines: Vec<String>) -> Outcome {
    lines.retain(|line| line.starts_with("test result:") && !line.contains(" 0 passed"));
    if lines.is_empty() { Err("no test ran".into()) } else { Ok(lines) }
}

/// The same command at idle priority.
fn idle(command: &Command) -> Command {
    let mut idle = shell::command("chrt", &["--idle", "0"]);
    idle.arg(command.get_program()).args(command.get_args());
    idle.envs(command.get_envs().filter_map(|(name, value)| Some((name, value?))));
    idle
}

/// `cargo` in a build directory of its own, so that no test waits for cargo's lock.
fn lint(arguments: &[&str]) -> Command {
    let mut cargo = shell::cargo(arguments);
    cargo.env("CARGO_TARGET_DIR", shell::target().join("lints"));
    cargo
}

/// Begins the lints' build directory as a copy of the tests', which has the macros and C libraries that lints need too.
fn seed_lints() -> Outcome {
    let lints = shell::target().join("lints/ci");
    if lints.exists() {
        return Ok(Vec::new());
    }
    std::fs::create_dir_all(&lints).map_err(|error| format!("{}: {error}", lints.display()))?;
    shell::run(shell::command("cp", &["--archive"]).arg(shell::ci_programs().join("build")).arg(lints))
}

/// No server that a user builds has the simulator's deliberate bugs. `cargo run` and `cargo install` must not enable
/// their feature. A build of the workspace does, so `src/main.rs` asserts at compile time that a release has none.
fn shipped_builds() -> Outcome {
    let tree = ["tree", "--locked", "--package", "annulus", "--edges", "normal", "--format", "{f}"];
    if shell::output(&mut shell::cargo(&tree))?.contains("mutations") {
        return Err("a dependency of the server enables the feature `mutations`".into());
    }
    shell::run(&mut lint(&["check", "--release", "--workspace", "--locked", "--bin", "annulus"]))
}

/// The fuzz targets are a workspace of their own. They are formatted and type-checked here; `cargo xtask fuzz` runs them.
fn fuzz() -> Outcome {
    let manifest = crate::fuzz::MANIFEST;
    crate::fuzz::copy_lock_file()?;
    shell::run(&mut lint(&["fmt", "--check", "--manifest-path", manifest]))?;
    // Nothing is linked, so the fuzzer's own runtime need not be there: it takes a minute to compile.
    let runtime = shell::target().join("none/libfuzzer.a");
    shell::run(lint(&["check", "--manifest-path", manifest]).env("CUSTOM_LIBFUZZER_PATH", runtime))
}
