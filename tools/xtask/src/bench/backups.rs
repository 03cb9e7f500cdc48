//! The backups suite: the cost of a delta beside that of a full run, and the clients' latency with and without a delta.
//!
//! Scheduled runs begin at multiples of `backup-every`, so the suite aligns its measurements with the clock.
//!
//! Invariant: a measurement fails unless the store has got exactly the runs that it is about.

use super::figures;
use super::load::{self, Length, Load, Paced};
use super::results::{Contestant, Metric, Results, Run, Table, Values};
use super::runner::{Context, contestant, remove, spent, summary, under_load};
use super::server::{Product, Server, Setup};
use super::suite::{Options, Part};
use super::table::ratio;
use super::verdict::at_most;
use super::wire;
use crate::shell::at;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};
use support::directory::files_below;

const KEYS: u64 = 1_000_000;
const KEYS_QUICK: u64 = 20_000;
const VALUE_BYTES: u64 = 100;
/// Clients use one key in so many.
const KEYS_PER_CHANGED: u64 = 100;
const REQUESTS_PER_SECOND: f64 = 5_000.0;
/// The time between two runs while their cost is measured.
const COST_PERIOD: Duration = Duration::from_secs(10);
/// A measurement of CPU time begins so long before the run is due.
const LEAD: Duration = Duration::from_millis(300);
const RUN_TIMEOUT: Duration = Duration::from_secs(600);

const LATENCY: &str = "SET and GET";
const WITH_DELTA: &str = "with a delta";
const WITHOUT: &str = "without";
const COST: &str = "one run";
const DELTA: &str = "delta";
const FULL: &str = "full run";
/// The targets.
const P999_RATIO_MAX: f64 = 1.5;
const COST_PERCENT_MAX: f64 = 5.0;

/// The parts of the suite.
pub(crate) fn parts(_: &Options) -> Vec<Part> {
    let one = Setup::new("one node", Product::Annulus, &[]);
    let three = Setup::new("three nodes", Product::Annulus, &[]).replicated();
    [one, three].into_iter().flat_map(|setup| [Part::BackupLatency(setup.clone()), Part::BackupCost(setup)]).collect()
}

/// Compares turns of the same load. Every second turn has a delta in its middle.
pub(crate) fn latency(context: &Context, setup: &Setup) -> (Table, Result<(), String>) {
    let columns = vec![Metric::CpuUs, Metric::P50Us, Metric::P99Us, Metric::P999Us];
    let mut table = new_table(context, setup, [WITH_DELTA, WITHOUT], columns);
    let turn = Duration::from_secs(context.options.turn_seconds.into());
    // The margin keeps the turns apart, so that none has to wait for a later period.
    let period = 2 * turn + Duration::from_secs(4);
    let result = Scene::measure(context, setup, period, &[], |scene, round| {
        sleep_until_before_run(period, turn / 2);
        for (side, expected) in [(WITH_DELTA, Runs { ordinary: 0, deltas: 1 }), (WITHOUT, Runs::default())] {
            let before = scene.runs();
            let load = Load {
                workload: "mixed",
                distribution: "uniform",
                paced: Paced::Open { rate: REQUESTS_PER_SECOND },
                keys: scene.changed_keys,
                value_bytes: VALUE_BYTES,
                length: Length::Seconds(context.options.turn_seconds),
                seed: round,
                warm_up_ms: load::WARM_UP_MS,
                extra: Vec::new(),
            };
            let (values, remarks) = under_load(context, &mut scene.server, &load)?;
            scene.require_new_runs(before, expected)?;
            println!("  {side} · round {round}: {}", summary(&values));
            table.runs.push(Run { case: LATENCY.into(), contestant: side.into(), round, values, remarks });
        }
        Ok(())
    });
    (table, result)
}

/// Compares a delta with a full run, while no client is active.
pub(crate) fn cost(context: &Context, setup: &Setup) -> (Table, Result<(), String>) {
    let columns = vec![Metric::CpuMs, Metric::StoredKb, Metric::ObjectsStored];
    let mut table = new_table(context, setup, [DELTA, FULL], columns);
    let result = Scene::measure(context, setup, COST_PERIOD, &["--backup-rate", "1gb"], |scene, round| {
        // The keys must change well before the next run, which needs a chain to build on.
        scene.wait_for_delta()?;
        // A delta that is overdue after a long run may end just before the next is due.
        scene.wait_for_delta()?;
        load::preload(context.programs, &mut scene.server, scene.changed_keys, VALUE_BYTES, context.scratch)?;
        let before = scene.runs();
        sleep_until_before_run(COST_PERIOD, LEAD);
        let delta = scene.cost_of(|scene| scene.wait_for_other_runs_than(before))?;
        scene.require_new_runs(before, Runs { ordinary: 0, deltas: 1 })?;

        let before = scene.runs();
        let full = scene.cost_of(|scene| {
            wire::ask(scene.server.port(), &["DYN.ADMIN", "BACKUP", "NOW", "FULL"], RUN_TIMEOUT).map(drop)
        })?;
        scene.require_new_runs(before, Runs { ordinary: 1, deltas: 0 })?;
        for (side, values) in [(DELTA, delta), (FULL, full)] {
            println!("  {side} · round {round}: {:.0} ms of CPU", values[&Metric::CpuMs]);
            table.runs.push(Run { case: COST.into(), contestant: side.into(), round, values, remarks: Vec::new() });
        }
        Ok(())
    });
    (table, result)
}

fn keys(context: &Context) -> u64 {
    if context.options.quick { KEYS_QUICK } else { KEYS }
}

fn new_table(context: &Context, setup: &Setup, sides: [&str; 2], columns: Vec<Metric>) -> Table {
    let title = format!("{} keys on {}, of which 1 % change", keys(context), setup.name);
    println!("\n{title}");
    Table {
        title,
        contestants: sides.map(|side| Contestant { name: side.into(), ..contestant(setup) }).into(),
        pairs: vec![(sides[0].into(), sides[1].into())],
        columns,
        runs: Vec::new(),
        notes: Vec::new(),
    }
}

fn sleep_until_before_run(period: Duration, lead: Duration) {
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).expect("the clock is past 1970");
    let into_period_ms = u64::try_from((now + lead).as_millis() % period.as_millis()).expect("a period is short");
    std::thread::sleep(period - Duration::from_millis(into_period_ms));
}

/// Numbers of manifests.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct Runs {
    ordinary: usize,
    deltas: usize,
}

impl Runs {
    fn in_store(store: &Path) -> Self {
        Self { ordinary: manifests(&store.join("runs")), deltas: manifests(&store.join("deltas")) }
    }
}

/// A server with all keys, and the directory of its backups.
struct Scene {
    server: Server,
    store: PathBuf,
    changed_keys: u64,
}

impl Scene {
    /// Calls `round` for each round, once the schedule has stored all keys and a first delta.
    fn measure(
        context: &Context,
        setup: &Setup,
        period: Duration,
        flags: &[&'static str],
        mut round: impl FnMut(&mut Self, u32) -> Result<(), String>,
    ) -> Result<(), String> {
        let data = context.scratch.join("backups");
        let store = context.scratch.join("store");
        std::fs::create_dir(&store).map_err(at(&store))?;
        let mut server = Server::start(context.programs, setup, &data)?;
        load::preload(context.programs, &mut server, keys(context), VALUE_BYTES, context.scratch)?;
        figures::rest(&mut server)?;
        server.stop()?;

        let mut setup = setup.clone();
        let place: &str = store.display().to_string().leak();
        let every: &str = format!("{}s", period.as_secs()).leak();
        setup
            .flags
            .extend(["--backup-to", place, "--backup-every", every].iter().chain(flags).map(ToString::to_string));
        let server = Server::start(context.programs, &setup, &data)?;
        let mut scene = Self { server, store, changed_keys: keys(context) / KEYS_PER_CHANGED };
        scene.wait_for_delta()?;
        (1..=context.options.rounds).try_for_each(|number| round(&mut scene, number))?;
        scene.server.stop().and_then(|()| remove(context.scratch))
    }

    fn runs(&self) -> Runs {
        Runs::in_store(&self.store)
    }

    fn require_new_runs(&self, before: Runs, expected: Runs) -> Result<(), String> {
        let now = self.runs();
        let new = Runs { ordinary: now.ordinary - before.ordinary, deltas: now.deltas - before.deltas };
        if new == expected {
            return Ok(());
        }
        // Any node may have led the run, and its log has the cause.
        let logs: Vec<String> = self.server.nodes().iter().map(|node| node.failure("is a possible leader")).collect();
        Err(format!("the store has got {new:?} instead of {expected:?}\n{}", logs.join("\n")))
    }

    fn wait_for_delta(&mut self) -> Result<(), String> {
        let before = self.runs();
        self.server.wait_until(RUN_TIMEOUT, |_| Runs::in_store(&self.store).deltas > before.deltas).map(drop)
    }

    fn wait_for_other_runs_than(&mut self, before: Runs) -> Result<(), String> {
        self.server.wait_until(RUN_TIMEOUT, |_| Runs::in_store(&self.store) != before).map(drop)
    }

    /// The CPU time of all nodes during `run`, and the objects that are new afterwards.
    fn cost_of(&mut self, run: impl FnOnce(&mut Self) -> Result<(), String>) -> Result<Values, String> {
        let old = self.objects();
        let before = self.server.cpu()?;
        run(self)?;
        let cpu_ns = spent(&before, &self.server.cpu()?);
        let mut new = self.objects();
        new.retain(|path, _| !old.contains_key(path));
        Ok(Values::from([
            (Metric::CpuMs, cpu_ns as f64 / 1e6),
            (Metric::StoredKb, new.values().sum::<u64>() as f64 / 1e3),
            (Metric::ObjectsStored, new.len() as f64),
        ]))
    }

    /// The size of each object.
    fn objects(&self) -> BTreeMap<PathBuf, u64> {
        let with_size = |path: PathBuf| Some((path.clone(), path.metadata().ok()?.len()));
        files_below(&self.store).into_iter().filter_map(with_size).collect()
    }
}

/// Counts the files of a directory, except those that are still being written.
fn manifests(directory: &Path) -> usize {
    let Ok(entries) = std::fs::read_dir(directory) else { return 0 };
    entries.flatten().filter(|entry| !entry.file_name().to_string_lossy().contains('#')).count()
}

/// Judges the results against the targets.
pub(crate) fn verdict(results: &Results) -> Vec<String> {
    let mut lines = Vec::new();
    for table in &results.tables {
        if let Some(p999) = ratio(table, LATENCY, (WITH_DELTA, WITHOUT), Metric::P999Us) {
            let what = format!("{}: p99.9 with a delta over that without", table.title);
            lines.push(at_most(&what, Some(p999.median), P999_RATIO_MAX));
        }
        for metric in &table.columns {
            if let Some(share) = ratio(table, COST, (DELTA, FULL), *metric) {
                let what = format!("{}: {}, delta in % of full run", table.title, metric.title());
                lines.push(at_most(&what, Some(100.0 * share.median), COST_PERCENT_MAX));
            }
        }
    }
    lines
}
