//! `cargo xtask soak`: all features together on five real nodes, under faults, for a long time.
//!
//! ```text
//! last release ─▶ upgrade ─▶ seeded faults and changes of members ─▶ steady state ─▶ restore into a new cluster
//! ```
//!
//! The run is a series of *phases*. Each has one [`events::Event`] under the same [`loads`], which verify their writes
//! when it ends. The [`ledger`] then checks that the keys of earlier phases are unchanged. No node restarts in the last
//! third of the time, in which [`resources`] must level off.
//!
//! Invariant: the soak passes only if every phase has run, and has compared something.

mod cluster;
mod events;
mod kill_rounds;
mod ledger;
mod loads;
mod report;
mod resources;

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant, SystemTime};

use support::process::Process;
use support::random::Random;

use crate::clients::install;
use crate::shell::{self, at};
use cluster::Cluster;
use events::Event;
use ledger::Ledger;
use loads::Loads;
use report::Report;
use resources::Sampler;

/// Builds the node, the load generator, and the tool that reads a node's files.
pub(crate) const RELEASE: [&str; 9] =
    ["build", "--release", "--locked", "-p", "annulus", "-p", "annulus-inspect", "-p", "annulus-load"];

#[derive(clap::Args)]
pub(crate) struct Arguments {
    /// At least this long; every event happens once in any case, and the steady state lasts
    /// eight minutes, which takes about twenty
    #[arg(long, default_value_t = 0)]
    minutes: u64,
    /// Chooses the order of events, their nodes and the clients' requests; from the clock unless told
    #[arg(long)]
    seed: Option<u64>,
    /// Only these events, once each and in this order; memory and disk are then not judged
    #[arg(long, value_enum, value_delimiter = ',', conflicts_with = "minutes")]
    events: Vec<Event>,
    /// Take annulus and annulus-load from this directory instead of making a release build
    #[arg(long, value_name = "DIR")]
    binaries: Option<PathBuf>,
    /// Run the tests' build with this deliberate bug, which the soak should find; src/bugs.rs and src/crates/object/mutation have the names
    #[arg(long, value_name = "NAME", conflicts_with = "binaries")]
    bug: Option<String>,
    /// Instead kill a standalone node so many times in each run, and inspect its files after each kill
    #[arg(long, value_name = "N", conflicts_with_all = ["events", "binaries", "bug"])]
    kills: Option<u32>,
}

/// The programs of a soak, and the directory of its files.
struct Setup {
    server: PathBuf,
    load_generator: PathBuf,
    /// The server of the last release, if the soak begins with an upgrade.
    released_server: Option<PathBuf>,
    bug: Option<String>,
    javascript: install::Interpreter,
    directory: PathBuf,
}

pub(crate) fn run(arguments: &Arguments) -> Result<(), String> {
    let clock = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).expect("the clock is past 1970");
    let (seed, length) = (arguments.seed.unwrap_or(clock.as_secs()), Duration::from_secs(arguments.minutes * 60));
    if let Some(kills) = arguments.kills {
        return kill_rounds::run(kills, seed, length);
    }
    if arguments.events.iter().skip(1).any(|event| *event == Event::Upgrade) {
        return Err("--events: an upgrade can only be the first".into());
    }
    let setup = Setup::prepare(arguments, seed)?;
    println!("soak with seed {seed}; its files are in {}", setup.directory.display());
    let cluster = Cluster::found(&setup)?;
    let sampler = Sampler::start(&cluster);
    let mut soak = Soak {
        setup: &setup,
        background: Vec::new(),
        cluster,
        random: Random::new(seed),
        ledger: Ledger::default(),
        report: Report::new(),
    };
    let outcome = soak.run(&arguments.events, length);
    let usage = sampler.stop();
    let plot = setup.directory.join("resources.svg");
    std::fs::write(&plot, usage.plot()?).map_err(at(&plot))?;
    println!("\n{}\n{}plots of memory and disk: {}", soak.report, usage.table(soak.report.steady), plot.display());
    outcome.and_then(|()| usage.check(soak.report.steady)).map_err(|why| format!("seed {seed}: {why}"))?;
    let resources = if soak.report.steady.is_some() { "level off" } else { "were not judged" };
    println!("passed: no abort, lost write or wrong answer; memory and disk {resources}");
    Ok(())
}

impl Setup {
    fn prepare(arguments: &Arguments, seed: u64) -> Result<Self, String> {
        let target = shell::root().join(shell::target());
        let binaries = match (&arguments.binaries, &arguments.bug) {
            (Some(binaries), _) => binaries.canonicalize().map_err(at(binaries))?,
            (None, Some(_)) => {
                shell::build_ci_programs()?;
                shell::root().join(shell::ci_programs())
            }
            (None, None) => {
                shell::run(&mut shell::cargo(&RELEASE))?;
                target.join("release")
            }
        };
        let upgrades = arguments.events.first().is_none_or(|event| *event == Event::Upgrade);
        let directory = target.join(format!("soak/{seed}"));
        recreate(&directory)?;
        Ok(Self {
            server: binaries.join("annulus"),
            load_generator: binaries.join("annulus-load"),
            released_server: upgrades.then(support::release::optimised_server).transpose()?,
            bug: arguments.bug.clone(),
            javascript: install::node(&target.join("clients"))?,
            directory,
        })
    }
}

fn recreate(directory: &Path) -> Result<(), String> {
    if directory.exists() {
        std::fs::remove_dir_all(directory).map_err(at(directory))?;
    }
    std::fs::create_dir_all(directory).map_err(at(directory))
}

struct Soak<'a> {
    setup: &'a Setup,
    background: Vec<Process>,
    cluster: Cluster,
    random: Random,
    ledger: Ledger,
    report: Report,
}

impl Soak<'_> {
    fn run(&mut self, chosen: &[Event], length: Duration) -> Result<(), String> {
        let began = Instant::now();
        self.background = loads::start_background(self.setup, &self.cluster)?;
        if chosen.is_empty() {
            self.phase(Event::Upgrade)?;
            let mut due = self.shuffled_events();
            for count in 1.. {
                if due.is_empty() {
                    due = self.shuffled_events();
                }
                self.phase(due.pop().expect("there are events"))?;
                if count >= Event::WITH_RESTARTS.len() && began.elapsed() >= length * 2 / 3 {
                    break;
                }
            }
            let steady_from = Instant::now();
            while began.elapsed() < length || steady_from.elapsed() < resources::STEADY_MIN.max(length / 4) {
                self.phase(Event::Steady)?;
            }
            self.report.steady = Some((steady_from, Instant::now()));
        }
        chosen.iter().try_for_each(|event| self.phase(*event))?;
        self.background.clear();
        self.restore()
    }

    fn shuffled_events(&mut self) -> Vec<Event> {
        let mut events = Event::WITH_RESTARTS.to_vec();
        events.sort_by_cached_key(|_| self.random.bits());
        events
    }

    fn phase(&mut self, event: Event) -> Result<(), String> {
        let number = self.report.begin_phase(event);
        let loads = Loads::start(self.setup, &self.cluster, event, number, self.random.bits() >> 1)?;
        let happened = event.happen(self.setup, &self.cluster, &mut self.random);
        // An abort explains whatever else has failed.
        happened.map_err(|why| self.cluster.check_no_abort().err().unwrap_or(why))?;
        let verified = loads.finish(&mut self.report);
        self.cluster.check_no_abort()?;
        let run = verified?;
        self.background.iter_mut().try_for_each(Process::check_alive)?;
        self.cluster.wait_healthy()?;
        self.report.keys_rechecked += self.ledger.advance(&mut self.cluster.checker()?, &run)?;
        Ok(())
    }

    /// Restores the newest backup into a new cluster, which must then have the same keys, keyspaces and users.
    fn restore(&mut self) -> Result<(), String> {
        self.report.say("restore");
        self.cluster.wait_healthy()?;
        self.cluster.admin(0, "backup now")?;
        self.cluster.admin(0, "backup verify")?;
        self.report.backups = self.cluster.admin(0, "backup list")?.lines().count().saturating_sub(1);
        if self.report.backups < 2 {
            return Err("no scheduled backup was made".into());
        }
        let restored = Cluster::restore(self.setup, &self.cluster)?;
        let [expected, found] = [&self.cluster, &restored].map(|cluster| ledger::read_all(&mut cluster.checker()?));
        self.report.keys_restored =
            ledger::compare(&expected?, &found?).map_err(|why| format!("the restore: {why}"))?;
        let [expected, found] = [&self.cluster, &restored].map(Cluster::definitions);
        let (expected, found) = (expected?, found?);
        if expected != found {
            return Err(format!("the restore has other users or keyspaces: {found} instead of {expected}"));
        }
        self.cluster.check_no_abort().and_then(|()| restored.check_no_abort())
    }
}
