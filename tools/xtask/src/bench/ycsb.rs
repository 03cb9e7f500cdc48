//! The suite `ycsb`: the workloads A to F (Cooper et al. 2010) beside Kvrocks, on data of ten times `memory-limit`.
//!
//! Both stores sync each write before they reply, and get the same CPU and the same memory. They take turns for each workload.
//!
//! Invariant: a run begins and ends with stores that write nothing, so its figures include the compaction that it has caused.

pub(crate) mod report;
mod store;

use super::counters::{Kernel, disk_usage};
use super::load::{Length, Load, Lookups, Paced, Report};
use super::results::{Metric, Run, Table, Timeline};
use super::runner::{self, Context};
use super::suite::{CONNECTIONS, Options};
use super::table;
use store::{Store, setups};

pub(crate) const SUITE: &str = "ycsb";

/// A record of YCSB has ten fields of 100 bytes. Here they are one value.
const VALUE_BYTES: u64 = 1000;
const RECORD_BYTES: u64 = 16 + VALUE_BYTES;
const DATA_PER_MEMORY: u64 = 10;
const DATA_BYTES_QUICK: u64 = 256 << 20;
/// The least `memory-limit`. Only a quick run may have less than ten times as much data.
const MEMORY_BYTES_MIN: u64 = 256 << 20;

/// One of YCSB's core workloads.
struct Workload {
    case: &'static str,
    /// Its name and its distribution in `annulus-load`.
    name: &'static str,
    distribution: &'static str,
}

/// The workloads that share one preload, in the order that YCSB recommends. D comes last because it adds records.
const DATA_SETS: [&[Workload]; 2] = [
    &[
        Workload { case: "A", name: "a", distribution: "zipf" },
        Workload { case: "B", name: "b", distribution: "zipf" },
        Workload { case: "C", name: "c", distribution: "zipf" },
        Workload { case: "F", name: "f", distribution: "zipf" },
        Workload { case: "D", name: "d", distribution: "latest" },
    ],
    &[Workload { case: "E", name: "e", distribution: "zipf" }],
];

/// The sizes of the data and of each store's memory.
#[derive(Debug, Clone, Copy, PartialEq)]
struct Sizes {
    records: u64,
    /// The `memory-limit` of Annulus.
    memory_mib: u64,
}

impl Sizes {
    fn of(options: &Options) -> Sizes {
        let bytes = if options.quick { DATA_BYTES_QUICK } else { u64::from(options.gib) << 30 };
        Sizes { records: bytes / RECORD_BYTES, memory_mib: (bytes / DATA_PER_MEMORY).max(MEMORY_BYTES_MIN) >> 20 }
    }

    /// The limit of a store's cgroup. By default, `memory-limit` is 80 % of that.
    fn cgroup_mib(self) -> u64 {
        self.memory_mib * 5 / 4
    }

    fn title(self) -> String {
        format!(
            "{} records of {} bytes make {} MiB. `memory-limit` is {} MiB, and each store's cgroup has {} MiB",
            table::grouped(self.records as f64),
            table::grouped(RECORD_BYTES as f64),
            table::grouped(((self.records * RECORD_BYTES) >> 20) as f64),
            self.memory_mib,
            self.cgroup_mib()
        )
    }
}

/// Runs all workloads. The table keeps the results from before a failure.
pub(crate) fn run(context: &Context, timelines: &mut Vec<Timeline>) -> (Table, Result<(), String>) {
    let sizes = Sizes::of(context.options);
    let setups = setups(sizes, true);
    let mut table = Table {
        title: sizes.title(),
        contestants: setups.iter().map(runner::contestant).collect(),
        pairs: vec![(setups[0].name.into(), setups[1].name.into())],
        columns: report::COLUMNS.to_vec(),
        runs: Vec::new(),
        notes: runner::not_measured(context, &setups),
    };
    println!("\n{}", table.title);
    if let Err(why) = check_size(context.options) {
        return (table, Err(why));
    }
    let result = DATA_SETS.iter().try_for_each(|workloads| {
        let result = run_on_new_stores(context, workloads, &mut table, timelines);
        result.and(runner::remove(context.scratch))
    });
    let result = result.and_then(|()| check_errors(&table.runs));
    (table, result)
}

fn check_size(options: &Options) -> Result<(), String> {
    let gib_min = (DATA_PER_MEMORY * MEMORY_BYTES_MIN).div_ceil(1 << 30);
    if options.quick || u64::from(options.gib) >= gib_min {
        return Ok(());
    }
    Err(format!("the data would not be ten times the memory limit: use --gib {gib_min} or more"))
}

/// A store that refuses requests has not done the same work as the other.
fn check_errors(runs: &[Run]) -> Result<(), String> {
    match runs.iter().find(|run| run.values[&Metric::Errors] > 0.0) {
        Some(run) => Err(format!("{} failed requests of workload {}", run.contestant, run.case)),
        None => Ok(()),
    }
}

/// A store that has lost records has not done the same work either. Only a read that overtakes an insert may find nothing.
fn check_lookups(Lookups { hits, misses }: Lookups, inserts: u64) -> Result<(), String> {
    let misses_max = if inserts == 0 { 0 } else { hits };
    if misses > misses_max { Err(format!("{misses} of {} reads found nothing", hits + misses)) } else { Ok(()) }
}

fn run_on_new_stores(
    context: &Context,
    workloads: &[Workload],
    table: &mut Table,
    timelines: &mut Vec<Timeline>,
) -> Result<(), String> {
    let mut stores = Store::preload_all(context, Sizes::of(context.options), workloads[0].name)?;
    for (seed, workload) in (1..).zip(workloads) {
        for store in &mut stores {
            let (run, report) = measure(context, store, workload, seed)?;
            println!("  {} · {}: {}", run.case, run.contestant, table::line(&table.columns, &run.values));
            run.remarks.iter().for_each(|remark| println!("    {remark}"));
            timelines.push(Timeline::of(&run.case, &run.contestant, &report));
            table.runs.push(run);
        }
    }
    stores.into_iter().try_for_each(|store| store.server.stop())
}

fn measure(context: &Context, store: &mut Store, workload: &Workload, seed: u32) -> Result<(Run, Report), String> {
    let load = Load {
        workload: workload.name,
        distribution: workload.distribution,
        paced: Paced::Closed { connections: CONNECTIONS, pipeline: 1 },
        keys: Sizes::of(context.options).records,
        value_bytes: VALUE_BYTES,
        length: Length::Seconds(context.options.ycsb_seconds),
        seed,
        warm_up_ms: 0,
        extra: Vec::new(),
    };
    let cpu_before = store.server.cpu()?;
    let kernel_before = Kernel::now();
    let written_before = store.server.written_bytes()?;

    let report = load.run(context.programs, &mut store.server, context.scratch)?;
    let disk_bytes = disk_usage(&store.data);
    store.wait_until_idle()?;

    let count = |operation| report.operations.get(operation).map_or(0, |latency| latency.count);
    let lookups = report.traffic.ok_or("the load generator does not count hits")?;
    check_lookups(lookups, count("insert"))
        .map_err(|why| format!("{}, workload {}: {why}", store.name, workload.case))?;
    let per_request_us = |nanoseconds: u64| nanoseconds as f64 / 1000.0 / report.replies as f64;
    let mut values = report.values();
    values.insert(Metric::CpuUs, per_request_us(runner::spent(&cpu_before, &store.server.cpu()?)));
    values.insert(Metric::KernelCpuUs, per_request_us(Kernel::now().since(&kernel_before)));
    values.insert(Metric::SpaceAtEnd, disk_bytes as f64 / ((load.keys + count("insert")) * RECORD_BYTES) as f64);
    let writes = count("update") + count("insert") + count("read-then-write");
    if writes > 0 {
        let written = store.server.written_bytes()? - written_before;
        values.insert(Metric::DeviceWriteAmplification, written as f64 / (writes * RECORD_BYTES) as f64);
    }
    let case = workload.case.into();
    Ok((Run { case, contestant: store.name.into(), round: 1, values, remarks: report.remarks() }, report))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_data_is_ten_times_the_memory_limit() {
        let sizes = Sizes::of(&Options { gib: 5, ..Options::default() });
        assert_eq!((sizes.memory_mib, sizes.cgroup_mib()), (512, 640));
        assert_eq!((sizes.records * RECORD_BYTES).div_ceil(1 << 20), 5120);
        assert!(check_size(&Options { gib: 2, ..Options::default() }).unwrap_err().contains("--gib 3"));
        assert_eq!(check_size(&Options { gib: 3, ..Options::default() }), Ok(()));
    }

    #[test]
    fn only_a_few_reads_beside_inserts_may_find_nothing() {
        let check = |misses, inserts| check_lookups(Lookups { hits: 90, misses }, inserts);
        assert_eq!((check(0, 0), check(10, 5)), (Ok(()), Ok(())));
        assert_eq!(check(1, 0), Err("1 of 91 reads found nothing".into()));
        assert!(check(91, 5).is_err());
    }

    #[test]
    fn a_failed_request_fails_the_suite() {
        let run = |errors| Run {
            case: "D".into(),
            contestant: "Annulus".into(),
            round: 1,
            values: [(Metric::Errors, errors)].into(),
            remarks: Vec::new(),
        };
        assert_eq!(check_errors(&[run(0.0)]), Ok(()));
        assert_eq!(check_errors(&[run(0.0), run(1.0)]), Err("Annulus failed requests of workload D".into()));
    }
}
