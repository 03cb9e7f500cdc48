//! `cargo xtask bench`: whole comparisons of Annulus beside Redis, Valkey and others, on one machine, by one command.
//!
//! Servers share one CPU, the load generator has another; all use 127.0.0.1. Rounds are interleaved and results are
//! ratios within a round, so drift in the machine's speed affects both sides.
//!
//! Invariant: whatever fails, every process is ended by its id and every data directory is removed. Results from before
//! a failure are stored and marked incomplete.

pub(crate) mod admission;
mod aims;
mod backups;
mod chart;
mod cluster;
mod collections;
mod commands;
mod compaction;
mod comparison;
mod copies;
mod copying;
mod counters;
mod exchange;
pub(crate) mod figures;
mod floor;
mod headline;
pub(crate) mod instructions;
pub(crate) mod load;
pub(crate) mod machine;
mod memory_group;
mod moving;
mod node;
mod outage;
mod overwrite;
mod peers;
pub(crate) mod process;
mod publish;
mod quorum;
mod redis_benchmark;
mod restart;
pub(crate) mod results;
pub(crate) mod runner;
mod scrape;
mod security;
pub(crate) mod server;
mod streams;
pub(crate) mod suite;
pub(crate) mod table;
mod timeline;
mod torture;
mod training;
mod transactions;
mod verdict;
pub(crate) mod wire;
mod ycsb;
mod zones;

use crate::{pgo, shell};
use machine::Machine;
use process::Scratch;
use results::{FORMAT, Results};
use runner::Context;
use server::Programs;
use std::path::{Path, PathBuf};
use std::time::Instant;
use suite::{Options, Part, SUITES, Suite};

const SECONDS: u32 = 4;
const SECONDS_QUICK: u32 = 1;
/// The length of a run with or without compaction, or a backup.
const TURN_SECONDS: u32 = 60;
const TURN_SECONDS_QUICK: u32 = 5;
/// The length of a run with or without an outage.
const OUTAGE_SECONDS: u32 = 24;
const OUTAGE_SECONDS_QUICK: u32 = 12;

/// The length of a run with stable membership: about as long as a rebalance.
const MOVING_SECONDS: u32 = 45;
const MOVING_SECONDS_QUICK: u32 = 10;
/// The length of one YCSB workload: long enough for many compactions.
const YCSB_SECONDS: u32 = 600;
const YCSB_SECONDS_QUICK: u32 = 3;

#[derive(clap::Args)]
pub(crate) struct Arguments {
    /// Which comparisons; all but ycsb, which takes hours, when none is named
    #[arg(value_name = "SUITE", value_parser = clap::builder::PossibleValuesParser::new(SUITES.iter().map(|suite| suite.name)))]
    suites: Vec<String>,
    /// Interleaved rounds of every case; ycsb always has one
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=99))]
    rounds: u32,
    /// Length of one run [default: 4, with --quick 1; of compaction and backups 60 and 5, of outage 24 and 12, of moving 45 and 10,
    /// of ycsb 600 and 3]
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=600))]
    seconds: Option<u32>,
    /// Short runs, at most a million keys: for trying out, not for figures
    #[arg(long)]
    quick: bool,
    /// Size of the data of cold-reads and ycsb
    #[arg(long, default_value_t = 8, value_parser = clap::value_parser!(u32).range(1..=4096))]
    gib: u32,
    /// Load of moving and admission, in per cent of the capacity; the aim is for 50
    #[arg(long, default_value_t = 50, value_parser = clap::value_parser!(u32).range(1..=100))]
    load: u32,
    /// Data of the servers goes below this directory [default: the target directory]
    #[arg(long, value_name = "DIR")]
    data: Option<PathBuf>,
    /// Where the results are stored [default: bench in the target directory]
    #[arg(long, value_name = "DIR")]
    out: Option<PathBuf>,
    /// Measure the server as the package has it: built by `cargo xtask pgo`
    #[arg(long)]
    pgo: bool,
    /// Use the release builds of the server and the load generator as they are
    #[arg(long)]
    no_build: bool,
    /// Measure this `annulus` program instead of building one
    #[arg(long, value_name = "FILE", requires = "load_generator", conflicts_with = "pgo")]
    server: Option<PathBuf>,
    /// The `annulus-load` program to use with --server
    #[arg(long, value_name = "FILE", requires = "server")]
    load_generator: Option<PathBuf>,
    /// The servers listen on free ports from this one upwards [default: from about 20000]
    #[arg(long, value_name = "PORT", value_parser = clap::value_parser!(u16).range(1024..32_000))]
    first_port: Option<u16>,
    /// Write the results into README.md and benches/; for plain release builds, and without a name all suites shown there.
    /// The suites quorum and headline need at least five rounds of five seconds
    #[arg(long, conflicts_with_all = ["quick", "pgo"])]
    update_docs: bool,
}

impl Arguments {
    fn options(&self) -> Options {
        let seconds = |long, quick| self.seconds.unwrap_or(if self.quick { quick } else { long });
        Options {
            rounds: self.rounds,
            seconds: seconds(SECONDS, SECONDS_QUICK),
            turn_seconds: seconds(TURN_SECONDS, TURN_SECONDS_QUICK),
            outage_seconds: seconds(OUTAGE_SECONDS, OUTAGE_SECONDS_QUICK),
            moving_seconds: seconds(MOVING_SECONDS, MOVING_SECONDS_QUICK),
            ycsb_seconds: seconds(YCSB_SECONDS, YCSB_SECONDS_QUICK),
            quick: self.quick,
            gib: self.gib,
            load: self.load,
        }
    }

    /// The command that reproduces a suite. It omits the data and result paths, which are private and irrelevant.
    fn shown(&self, suite: &str) -> String {
        let Options { rounds, seconds, turn_seconds, outage_seconds, moving_seconds, ycsb_seconds, quick, gib, load } =
            self.options();
        let rest = match suite {
            "cold-reads" if !quick => format!(" --seconds {seconds} --gib {gib}"),
            ycsb::SUITE => format!(" --seconds {ycsb_seconds} --gib {gib}"),
            compaction::SUITE | "backups" => format!(" --seconds {turn_seconds}"),
            "outage" => format!(" --seconds {outage_seconds}"),
            "moving" => format!(" --seconds {moving_seconds} --load {load}"),
            "admission" => format!(" --load {load}"),
            "copying" | "exchange" => String::new(),
            _ => format!(" --seconds {seconds}"),
        };
        let (quick, pgo) = (if quick { " --quick" } else { "" }, if self.pgo { " --pgo" } else { "" });
        let rounds = if suite == ycsb::SUITE { String::new() } else { format!(" --rounds {rounds}") };
        format!("cargo xtask bench {suite}{rounds}{rest}{quick}{pgo}")
    }

    fn is_wanted(&self, suite: &Suite) -> bool {
        if !self.suites.is_empty() {
            return self.suites.iter().any(|name| name == suite.name);
        }
        suite.name != ycsb::SUITE && (!self.update_docs || publish::page_of(suite.name, &shell::root()).is_some())
    }

    fn programs(&self) -> Result<Programs, String> {
        let mut programs = match (&self.server, &self.load_generator) {
            (Some(server), Some(load)) => Programs::new(existing(server)?, existing(load)?, &machine::cpus())?,
            _ if self.pgo => programs(pgo::program()?)?,
            _ => programs(shell::target().join("release/annulus"))?,
        };
        programs.first_port = self.first_port.unwrap_or(programs.first_port);
        Ok(programs.with_others())
    }
}

/// Builds, runs every wanted suite, stores.
pub(crate) fn run(arguments: &Arguments) -> Result<(), String> {
    let programs = arguments.programs()?;
    if arguments.update_docs {
        for suite in SUITES.iter().filter(|suite| arguments.is_wanted(suite)) {
            publish::check(suite.name, &arguments.options(), &programs, &shell::root())?;
        }
    }
    if !arguments.no_build {
        if arguments.pgo {
            pgo::run()?;
        } else if arguments.server.is_none() {
            build()?;
        }
        let has_floor = |part: &Part| matches!(part, Part::Floor { .. });
        let wanted = || SUITES.iter().filter(|suite| arguments.is_wanted(suite));
        if wanted().any(|suite| (suite.parts)(&arguments.options()).iter().any(has_floor)) {
            floor::build()?;
        }
    }
    let data = absolute(arguments.data.clone().unwrap_or_else(shell::target))?;
    let out = absolute(arguments.out.clone().unwrap_or_else(|| shell::target().join("bench")))?;
    std::fs::create_dir_all(&out).map_err(|error| format!("{}: {error}", out.display()))?;
    let scratch = Scratch::create(&data, "bench-data")?;
    let (started, options) = (Instant::now(), arguments.options());
    let context = Context { programs: &programs, options: &options, scratch: scratch.path() };
    let mut failures = Vec::new();
    for suite in SUITES.iter().filter(|suite| arguments.is_wanted(suite)) {
        runner::sync(&data)?;
        let results = run_suite(&context, suite, arguments);
        store(&results, &out)?;
        println!("\n{}", table::markdown(&results));
        if let Some(failure) = &results.failure {
            println!("FAILED {}: {failure}", suite.name);
            failures.push(suite.name);
        } else if arguments.update_docs {
            publish::write(&results, &shell::root())?;
        }
    }
    println!("{:.1} minutes; results are in {}", started.elapsed().as_secs_f64() / 60.0, out.display());
    if failures.is_empty() { Ok(()) } else { Err(format!("not complete: {}", failures.join(", "))) }
}

/// Builds the server and the load generator for release.
pub(crate) fn build() -> Result<(), String> {
    let options = ["build", "--release", "--locked", "--package", "annulus", "--package", "annulus-load"];
    shell::run(&mut shell::cargo(&options)).map(drop)
}

/// Runs the PGO training workloads against an instrumented server.
pub(crate) fn train(server: PathBuf) -> Result<(), String> {
    let scratch = Scratch::create(&absolute(shell::target())?, "bench-data")?;
    training::run(&programs(server)?, scratch.path())
}

fn programs(server: PathBuf) -> Result<Programs, String> {
    Programs::new(server, shell::target().join("release/annulus-load"), &machine::cpus())
}

pub(crate) fn existing(path: &Path) -> Result<PathBuf, String> {
    path.canonicalize().map_err(|error| format!("{}: {error}", path.display()))
}

/// Cargo's target directory may be relative, and the servers have a different working directory.
pub(crate) fn absolute(path: PathBuf) -> Result<PathBuf, String> {
    std::path::absolute(&path).map_err(|error| format!("{}: {error}", path.display()))
}

/// Runs the parts of a suite, up to the first failure.
fn run_suite(context: &Context, suite: &Suite, arguments: &Arguments) -> Results {
    println!("\n=== {} ===", suite.name);
    let options = context.options;
    let parts = (suite.parts)(options);
    let paces = || parts.iter().map(|part| part.pace(options));
    let mut results = Results {
        format: FORMAT,
        suite: suite.name.into(),
        about: suite.about.into(),
        command: arguments.shown(suite.name),
        rounds: if paces().any(|(has_rounds, _)| has_rounds) { options.rounds } else { 1 },
        seconds: paces().filter_map(|(_, seconds)| seconds).max().unwrap_or(0),
        machine: Machine::here(context.programs, context.scratch),
        tables: Vec::new(),
        floor: Vec::new(),
        timelines: Vec::new(),
        notes: Vec::new(),
        verdict: Vec::new(),
        failure: None,
    };
    for part in parts {
        let (table, ended) = match part {
            Part::Loads(block) => runner::run(context, &block),
            Part::Restart { keys, rounds } => restart::run(context, keys, rounds),
            Part::Overwrite(plan) => overwrite::run(context, &plan),
            Part::Compaction(plan) => compaction::run(context, &plan),
            Part::Outage(plan) => outage::run(context, &plan),
            Part::Moving(plan) => moving::run(context, &plan),
            Part::Admission => admission::run(context),
            Part::Quorum => {
                results.machine.versions = quorum::store::versions(context.programs);
                quorum::run(context)
            }
            Part::BackupLatency(setup) => backups::latency(context, &setup),
            Part::BackupCost(setup) => backups::cost(context, &setup),
            Part::Copying => copying::run(context),
            Part::Transactions => transactions::run(context),
            Part::Streams => streams::run(context),
            Part::Zones => zones::run(context),
            Part::Exchange(plan) => exchange::run(context, &plan),
            Part::Ycsb => {
                results.machine.versions = machine::versions_beside_kvrocks(context.programs);
                ycsb::run(context, &mut results.timelines)
            }
            Part::Floor { part, bytes } => {
                let ended = floor::run(context, part, bytes);
                match ended.and_then(|rows| runner::remove(context.scratch).map(|()| rows)) {
                    Ok(rows) => results.floor.extend(rows),
                    Err(why) => results.notes.push(format!("The raw machine was not measured: {why}")),
                }
                continue;
            }
        };
        results.tables.push(table);
        if let Err(error) = ended {
            results.failure = Some(error);
            break;
        }
    }
    let mut notes = results.tables.iter().flat_map(|table| &table.notes);
    if results.failure.is_none() && notes.any(|note| note.starts_with(runner::NOT_MEASURED)) {
        results.failure = Some("a peer is not on the path; benches/README.md says how to install it".into());
    }
    results.verdict = (suite.verdict)(&results);
    results
}

fn store(results: &Results, out: &Path) -> Result<(), String> {
    let json = serde_json::to_string_pretty(results).map_err(|error| format!("results: {error}"))?;
    let plots = timeline::plots(results)?.map(|svg| ("svg", svg));
    for (ending, text) in [("json", json), ("md", table::markdown(results))].into_iter().chain(plots) {
        let path = out.join(format!("{}.{ending}", results.suite));
        std::fs::write(&path, text).map_err(|error| format!("{}: {error}", path.display()))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::Parser;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        arguments: Arguments,
    }

    #[test]
    fn suites_are_chosen_by_name_and_the_command_can_be_repeated() {
        let parse = |words: &[&str]| Line::try_parse_from([&["bench"], words].concat()).map(|line| line.arguments);
        let two = parse(&["memory", "floor", "--quick", "--data", "somewhere"]).unwrap();
        let wanted: Vec<&str> = SUITES.iter().filter(|suite| two.is_wanted(suite)).map(|suite| suite.name).collect();
        assert_eq!(wanted, ["memory", "floor"]);
        assert_eq!(two.shown("memory"), "cargo xtask bench memory --rounds 3 --seconds 1 --quick");
        assert!(parse(&["cold-reads", "--gib", "2"]).unwrap().shown("cold-reads").ends_with("--seconds 4 --gib 2"));
        assert!(two.shown("outage").ends_with("--rounds 3 --seconds 12 --quick"));
        assert!(parse(&["exchange"]).unwrap().shown("exchange").ends_with("exchange --rounds 3"));
        assert!(parse(&["--pgo"]).unwrap().shown("memory").ends_with("--seconds 4 --pgo"));
        assert!(SUITES.iter().all(|suite| parse(&[]).unwrap().is_wanted(suite) == (suite.name != ycsb::SUITE)));
        assert_eq!(parse(&["ycsb"]).unwrap().shown("ycsb"), "cargo xtask bench ycsb --seconds 600 --gib 8");
        assert!(parse(&["no-such"]).is_err() && parse(&["--rounds", "0"]).is_err());
        assert!(parse(&["--update-docs", "--quick"]).is_err() && parse(&["--update-docs", "--pgo"]).is_err());
        assert!(parse(&["--server", "a"]).is_err() && parse(&["--server", "a", "--load-generator", "b"]).is_ok());
    }
}
