//! Runs a block of cases in interleaved rounds, sampling the counters before and after every run.
//!
//! Invariant: within a round all contestants run the same case together or directly after each other, at the same rate.

use super::counters::{Cpu, Disk, Kernel, Machine};
use super::figures::{self, Figures};
use super::load::{self, Length, Load, Paced, WARM_UP_MS};
use super::node::ANSWER;
use super::redis_benchmark::Benchmark;
use super::results::{Contestant, Metric, Run, Table, Values};
use super::server::{Product, Programs, START, Server, Setup};
use super::suite::{Block, Case, Company, Options, Pace, Whose, Work};
use super::wire;
use crate::shell;
use std::path::Path;
use std::time::{Duration, Instant};

/// The pause before a run, for the previous run's work to finish.
const SETTLE: Duration = Duration::from_millis(200);
/// How long an idle server is measured; shorter with `--quick`.
const IDLE: Duration = Duration::from_secs(5);
const IDLE_QUICK: Duration = Duration::from_secs(1);

/// One more than the maximum number of rounds.
const ROUNDS_MAX: u32 = 100;
/// A server that waits for its CPU longer than this fraction of the time shared it with another process.
const WAITED_MAX: f64 = 0.1;
const DISTURBED: &str = "disturbed";
/// Begins the note about a server whose program is missing. A suite with such a note is not complete.
pub(crate) const NOT_MEASURED: &str = "**Not measured:**";

/// The context shared by all parts.
pub(crate) struct Context<'a> {
    pub programs: &'a Programs,
    pub options: &'a Options,
    /// data and logs; each part removes what it put there
    pub scratch: &'a Path,
}

/// Runs a block. The table keeps the results from before a failure.
pub(crate) fn run(context: &Context, block: &Block) -> (Table, Result<(), String>) {
    let present = |setup: &&Setup| context.programs.of(setup.product).is_some();
    let setups: Vec<&Setup> = block.contestants.iter().filter(present).collect();
    let known = |name: &str| setups.iter().any(|setup| setup.name == name);
    let pairs = block.pairs.iter().filter(|(left, right)| known(left) && known(right));
    let missing = not_measured(context, &block.contestants);
    let table = Table {
        title: block.title.clone(),
        contestants: setups.iter().map(|setup| contestant(setup)).collect(),
        pairs: pairs.map(|(left, right)| (left.to_string(), right.to_string())).collect(),
        columns: block.columns.clone(),
        runs: Vec::new(),
        notes: block.notes.iter().cloned().chain(missing).collect(),
    };
    println!("\n{}: {} keys of {} bytes", block.title, block.keys, block.value_bytes);
    let mut runner = Runner { context, block, setups, table };
    let result = if block.company == Company::None { runner.one_by_one() } else { runner.side_by_side() };
    let removed = remove(context.scratch);
    (runner.table, result.and(removed))
}

/// A note for each setup whose program is missing.
pub(crate) fn not_measured<'a>(context: &Context, setups: impl IntoIterator<Item = &'a Setup>) -> Vec<String> {
    let missing = setups.into_iter().filter(|setup| context.programs.of(setup.product).is_none());
    missing.map(|setup| format!("{NOT_MEASURED} {}, whose program is not on the path.", setup.name)).collect()
}

/// A setup's description in the results.
pub(crate) fn contestant(setup: &Setup) -> Contestant {
    Contestant { name: setup.name.into(), command: setup.shown() }
}

/// Empties the directory of data.
pub(crate) fn remove(scratch: &Path) -> Result<(), String> {
    let fail = |error: std::io::Error| format!("removing data: {error}");
    for entry in std::fs::read_dir(scratch).map_err(fail)?.flatten() {
        let path = entry.path();
        if path.is_dir() { std::fs::remove_dir_all(path) } else { std::fs::remove_file(path) }.map_err(fail)?;
    }
    Ok(())
}

/// Writes out the dirty pages of a file system, which would otherwise stall the next server's syncs for seconds.
pub(crate) fn sync(directory: &Path) -> Result<(), String> {
    shell::output(shell::command("sync", &["--file-system"]).arg(directory)).map(drop)
}

struct Runner<'a> {
    context: &'a Context<'a>,
    block: &'a Block,
    setups: Vec<&'a Setup>,
    table: Table,
}

impl Runner<'_> {
    /// All servers run throughout.
    fn side_by_side(&mut self) -> Result<(), String> {
        let mut servers = Vec::new();
        for setup in self.setups.clone() {
            servers.push(self.start(setup, setup.name)?);
        }
        for case in &self.block.cases {
            let pace = self.pace(case)?;
            for round in 1..=self.context.options.rounds {
                let takes_part = |(_, setup): &(_, &&Setup)| self.takes_part(setup, case);
                let turns = servers.iter_mut().zip(&self.setups).filter(takes_part);
                let measure = |(server, setup): (&mut Server, &&Setup)| self.measure(server, setup, case, round, pace);
                let runs: Vec<_> = match self.block.company {
                    Company::Loaded => std::thread::scope(|scope| {
                        let threads: Vec<_> = turns.map(|turn| scope.spawn(move || measure(turn))).collect();
                        threads.into_iter().map(|thread| thread.join().expect("measuring does not panic")).collect()
                    }),
                    Company::Idle | Company::None => turns.map(measure).collect(),
                };
                for run in runs {
                    self.table.runs.push(run?);
                }
            }
        }
        servers.into_iter().try_for_each(Server::stop)
    }

    /// A server for every run, so that the others cannot disturb it.
    fn one_by_one(&mut self) -> Result<(), String> {
        for case in &self.block.cases {
            let pace = self.pace(case)?;
            for round in 1..=self.context.options.rounds {
                for setup in self.setups.clone() {
                    if self.takes_part(setup, case) {
                        let mut server = self.start(setup, &format!("{}-{round}", setup.name))?;
                        self.table.runs.push(self.measure(&mut server, setup, case, round, pace)?);
                        server.stop()?;
                        remove(self.context.scratch)?;
                    }
                }
            }
        }
        Ok(())
    }

    fn takes_part(&self, setup: &Setup, case: &Case) -> bool {
        case.only.is_none_or(|only| only == setup.name || self.setups.iter().all(|other| other.name != only))
    }

    /// Starts one and stores every key.
    fn start(&self, setup: &Setup, directory: &str) -> Result<Server, String> {
        let Context { programs, scratch, .. } = *self.context;
        let mut server = Server::start(programs, setup, &scratch.join(directory.replace(' ', "-")))?;
        let started = Instant::now();
        // With WAIT behind every SET, storing the keys would take a minute.
        let options = if setup.load.contains(&"--wait") { &[] } else { &setup.load[..] };
        load::preload_with(programs, &mut server, (self.block.keys, self.block.value_bytes), options, scratch)?;
        println!("  {}: loaded in {:.1} s", setup.name, started.elapsed().as_secs_f64());
        if self.block.rests {
            rest(&mut server, setup.product)?;
            println!("  {}: at rest {:.1} s later", setup.name, started.elapsed().as_secs_f64());
        }
        Ok(server)
    }

    /// The case's pacing, resolved from earlier cases' results; `None` if it does not use `annulus-load`.
    fn pace(&self, case: &Case) -> Result<Option<Paced>, String> {
        let Work::Load { pace, .. } = &case.work else { return Ok(None) };
        match pace {
            Pace::Closed { connections, pipeline } => {
                Ok(Some(Paced::Closed { connections: *connections, pipeline: *pipeline }))
            }
            Pace::Fixed { rate } => Ok(Some(Paced::Open { rate: *rate })),
            Pace::Open { share, of, whose } => match best(&self.table, of, *whose) {
                Some(best) => Ok(Some(Paced::Open { rate: share * best })),
                None => Err(format!("{}: nobody has run {of}", case.name)),
            },
        }
    }

    fn measure(
        &self,
        server: &mut Server,
        setup: &Setup,
        case: &Case,
        round: u32,
        pace: Option<Paced>,
    ) -> Result<Run, String> {
        // Detects a server that died while idle.
        server.check_alive()?;
        std::thread::sleep(SETTLE);
        let is_counted = setup.product == Product::Annulus && self.block.columns.contains(&Metric::Drains);
        let before = is_counted.then(|| Figures::of(server)).transpose()?;
        let Block { keys, value_bytes, .. } = *self.block;
        let (mut values, mut remarks) = match (&case.work, pace) {
            (Work::Benchmark { command, pipeline }, _) => {
                let benchmark = Benchmark { command, pipeline: *pipeline, keys, value_bytes };
                benchmark.measure(self.context, server).map_err(|error| format!("{}: {error}", case.name))?
            }
            (Work::Load { workload, options, .. }, Some(paced)) => {
                let (length, distribution) = (Length::Seconds(self.context.options.seconds), "uniform");
                // Each case uses different keys, or it would hit the cache that the previous case filled.
                let number = self.block.cases.iter().position(|other| other.name == case.name).unwrap_or(0);
                let seed = round + ROUNDS_MAX * u32::try_from(number).expect("few cases");
                let warm_up_ms = if setup.copies == 1 { WARM_UP_MS } else { 0 };
                let is_spread = setup.spreads_clients && (setup.product == Product::Annulus || *workload == "get");
                server.loaded_copies = if is_spread { setup.copies } else { 1 };
                let extra = [&setup.load[..], options].concat();
                let load = Load { workload, distribution, paced, keys, value_bytes, length, seed, warm_up_ms, extra };
                under_load(self.context, server, &load).map_err(|error| format!("{}: {error}", case.name))?
            }
            _ => (idle(server, if self.context.options.quick { IDLE_QUICK } else { IDLE })?, Vec::new()),
        };
        remarks.retain(|remark| self.block.company != Company::Loaded || !remark.starts_with(DISTURBED));
        if let Some(before) = before {
            let after = Figures::of(server)?;
            values.insert(Metric::Drains, (after.drains - before.drains) as f64);
            values.insert(Metric::Compactions, (after.compactions - before.compactions) as f64);
        }
        if self.block.rests {
            rest(server, setup.product)?;
        }
        println!("  {} · {} · round {round}: {}", case.name, setup.name, summary(&values));
        remarks.iter().for_each(|remark| println!("    {remark}"));
        let (case, contestant) = (case.name.clone(), setup.name.to_string());
        Ok(Run { case, contestant, round, values, remarks })
    }
}

/// Waits until a server has no work in the background.
fn rest(server: &mut Server, product: Product) -> Result<(), String> {
    if product == Product::Annulus {
        return figures::rest(server).map(drop);
    }
    let is_over = |info: String| wire::field(&info, "aof_rewrite_in_progress") == Some(0);
    server.wait_until(START, |port| wire::ask(port, &["INFO", "persistence"], ANSWER).is_ok_and(is_over)).map(drop)
}

/// The best throughput of a case.
fn best(table: &Table, case: &str, whose: Whose) -> Option<f64> {
    let peaks = || table.contestants.iter().filter_map(|contestant| table.peak(case, &contestant.name));
    let slowest = || peaks().min_by(f64::total_cmp);
    match whose {
        Whose::One(name) => table.peak(case, name).or_else(slowest),
        Whose::Slowest => slowest(),
    }
}

/// Runs the load, sampling the server, the kernel and the device before and after.
pub(crate) fn under_load(context: &Context, server: &mut Server, load: &Load) -> Result<(Values, Vec<String>), String> {
    let (commands, reads, machine) = (server.commands()?, server.record_reads()?, Machine::now());
    let (disk, kernel, cpu) = (Disk::of(context.scratch), Kernel::now(), server.cpu()?);
    let report = load.run(context.programs, server, context.scratch)?;
    let (cpu_now, kernel_now, disk_now) = (server.cpu()?, Kernel::now(), Disk::of(context.scratch));
    // The server's own count includes the warm-up, as its CPU time does.
    let counted = server.commands()?.zip(commands).map_or(0, |(now, before)| now.saturating_sub(before));
    let served = counted.max(report.replies) as f64;
    let mut values = report.values();
    values.insert(Metric::CpuUs, spent(&cpu, &cpu_now) as f64 / 1000.0 / served);
    values.insert(Metric::KernelCpuUs, kernel_now.since(&kernel) as f64 / 1000.0 / served);
    let resident = server.resident_bytes()? as f64;
    values.insert(Metric::ResidentMib, resident / f64::from(1 << 20));
    values.insert(Metric::BytesPerKey, resident / load.keys as f64);
    values.insert(Metric::StolenPercent, Machine::now().stolen_since(&machine));
    if let (Some(before), Some(after)) = (reads, server.record_reads()?) {
        values.insert(Metric::RecordReads, after.saturating_sub(before) as f64 / served);
    }
    let seconds = report.elapsed_s + f64::from(load.warm_up_ms) / 1000.0;
    if let (Some(before), Some(after)) = (disk, disk_now) {
        values.insert(Metric::DeviceReads, after.reads_since(&before) / served);
        values.insert(Metric::QueueDepth, after.depth_since(&before, seconds));
    }
    let mut remarks = report.remarks();
    remarks.extend(disturbance(&cpu, &cpu_now, seconds));
    Ok((values, remarks))
}

/// A warning if another process took the server's CPU during a run.
pub(crate) fn disturbance(before: &[Cpu], after: &[Cpu], seconds: f64) -> Option<String> {
    // Replicas share their CPU on purpose.
    let ([before], [after]) = (before, after) else { return None };
    let waited = after.waited_since(before) as f64 / 1e9 / seconds;
    (waited > WAITED_MAX)
        .then(|| format!("{DISTURBED}: the server waited {:.0} % of the time for its CPU", waited * 100.0))
}

/// CPU time of all processes between two samples, in nanoseconds.
pub(crate) fn spent(before: &[Cpu], after: &[Cpu]) -> u64 {
    after.iter().zip(before).map(|(after, before)| after.since(before)).sum()
}

/// CPU time without load.
fn idle(server: &Server, length: Duration) -> Result<Values, String> {
    let (before, started) = (server.cpu()?, Instant::now());
    std::thread::sleep(length);
    let spent = spent(&before, &server.cpu()?) as f64 / 1e6;
    Ok(Values::from([(Metric::IdleCpuMs, spent / started.elapsed().as_secs_f64())]))
}

/// A one-line progress summary.
pub(crate) fn summary(values: &Values) -> String {
    let shown = [Metric::Throughput, Metric::CpuUs, Metric::P50Us, Metric::P99Us, Metric::P999Us, Metric::IdleCpuMs];
    let of = |metric: &Metric| {
        let value = super::table::absolute(*values.get(metric)?);
        Some(format!("{} {value} {}", metric.title(), metric.unit()))
    };
    shown.iter().filter_map(of).collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rates_come_from_the_named_or_the_slowest() {
        let run = |contestant: &str, round, throughput| Run {
            case: "SET P1".into(),
            contestant: contestant.into(),
            round,
            values: Values::from([(Metric::Throughput, throughput)]),
            remarks: Vec::new(),
        };
        let named = |name: &str| Contestant { name: name.into(), command: String::new() };
        let table = Table {
            title: String::new(),
            contestants: vec![named("annulus"), named("redis")],
            pairs: Vec::new(),
            columns: Vec::new(),
            runs: vec![run("annulus", 1, 80.0), run("annulus", 2, 90.0), run("redis", 1, 60.0), run("redis", 2, 50.0)],
            notes: Vec::new(),
        };
        assert_eq!(best(&table, "SET P1", Whose::One("annulus")), Some(90.0));
        assert_eq!(best(&table, "SET P1", Whose::Slowest), Some(60.0));
        assert_eq!(best(&table, "SET P1", Whose::One("valkey")), Some(60.0));
        assert_eq!(best(&table, "GET P1", Whose::Slowest), None);
    }
}
