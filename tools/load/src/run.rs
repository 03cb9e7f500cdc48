//! One run: its threads, its progress, and its report.
//!
//! Invariant: a report is made whatever the server did once the run had begun.

use std::io::Write as _;
use std::sync::Arc;
use std::sync::mpsc::sync_channel;
use std::thread::JoinHandle;
use std::time::Duration;

use crate::clock::{Clock, unix_time};
use crate::endpoints::Endpoints;
use crate::ledger::Ledger;
use crate::load::{Load, UNSENT};
use crate::log::writer::Writer;
use crate::report::{FORMAT, Generator, Latency, Report, Second, Traffic, Verification, text};
use crate::settings::{Mode, Settings};
use crate::tally::{Tally, histogram_of, operation_names};
use crate::watch::{SECONDS_AHEAD_MAX, Watch};
use crate::worker::{Shared, Worker, WorkerError};
use crate::{hiccups, interval};

/// Above this CPU share the generator is the bottleneck.
const CPU_SHARE_MAX: f64 = 0.95;
/// Limit on the p99 send delay: this fraction of the median latency, but at least this many microseconds.
const LATENESS_PART: f64 = 0.5;
const LATENESS_LEAST_US: f64 = 200.0;

/// Runs the load, printing progress every second unless `quiet`. The caller finishes the log.
pub(crate) fn run(
    settings: &Settings,
    endpoints: &Endpoints,
    quiet: bool,
    mut log: Option<&mut Writer>,
) -> Result<Report, WorkerError> {
    let started_unix_ms = u64::try_from(unix_time().as_millis()).expect("milliseconds fit");
    // This thread waits for the start too.
    let clock = Arc::new(Clock::new(settings.threads as usize + 1, settings.warm_up, log.is_some()));
    let measuring = Arc::new(());
    let (to_watch, from_meter) = sync_channel(SECONDS_AHEAD_MAX);
    let digits = settings.second_digits;
    let mut watch =
        Watch { workers: Vec::new(), hiccups: from_meter, names: operation_names(&settings.requests), digits };
    let mut workers = Vec::new();
    for thread in 0..settings.threads {
        let (seconds, from_worker) = sync_channel(SECONDS_AHEAD_MAX);
        let shared = Shared { clock: Arc::clone(&clock), seconds, measuring: Some(Arc::clone(&measuring)) };
        workers.push(spawn_worker(settings.clone(), endpoints.clone(), thread, shared));
        watch.workers.push(from_worker);
    }
    let start = clock.begin();
    let workers_measuring = Arc::downgrade(&measuring);
    drop(measuring);
    let measure =
        move || hiccups::measure(&clock, start.measured_ns, digits, || workers_measuring.strong_count() > 0, &to_watch);
    let meter = settings.measures_hiccups.then(|| std::thread::spawn(measure));

    if let Some(log) = &mut log {
        log.begin(start.unix_s);
    }
    let mut seconds = Vec::new();
    let mut hiccups = histogram_of(digits);
    for (at, interval) in (0..).zip(watch) {
        let second = interval.report(at);
        if !quiet && second.is_shown() {
            // Stderr may be closed.
            let _ = writeln!(std::io::stderr(), "{}", text::second_line(&second));
        }
        seconds.push(second);
        if let Some(log) = &mut log {
            log.append(at, &interval);
        }
        interval::add(&mut hiccups, &interval.hiccups);
    }
    let loads: Result<Vec<Load>, WorkerError> =
        workers.into_iter().map(|worker| worker.join().expect("a panic ends the process")).collect();
    if let Some(meter) = meter {
        meter.join().expect("a panic ends the process");
    }
    let hiccups = settings.measures_hiccups.then(|| Latency::of(&hiccups));
    Ok(Report { hiccups, ..report(settings, &loads?, seconds, started_unix_ms) })
}

fn spawn_worker(
    settings: Settings,
    endpoints: Endpoints,
    thread: u32,
    shared: Shared,
) -> JoinHandle<Result<Load, WorkerError>> {
    std::thread::spawn(move || {
        let clock = Arc::clone(&shared.clock);
        match Worker::connect(&settings, &endpoints, thread, shared) {
            Ok(worker) => worker.run(),
            Err(error) => {
                // The others wait for this thread.
                clock.begin();
                Err(error)
            }
        }
    })
}

fn report(settings: &Settings, loads: &[Load], seconds: Vec<Second>, started_unix_ms: u64) -> Report {
    let mut tally = Tally::new(settings.requests.len(), settings.second_digits);
    loads.iter().for_each(|load| tally.add(&load.tally));
    let elapsed_s = tally.elapsed_ns as f64 / 1e9;
    let replies = tally.replies();
    let per_second = |count: u64| if elapsed_s > 0.0 { count as f64 / elapsed_s } else { 0.0 };
    let latency = tally.latency();
    let generator = generator(settings, &tally, latency.p50);
    Report {
        format: FORMAT,
        started_unix_ms,
        command: std::env::args().collect(),
        endpoint: String::new(),
        workload: String::new(),
        mode: if settings.mode == Mode::Closed { "closed" } else { "open" }.to_owned(),
        rate: match settings.mode {
            Mode::Open { rate, .. } => Some(rate),
            Mode::Closed => None,
        },
        connections: settings.connections,
        pipeline: settings.pipeline,
        threads: settings.threads,
        keys: settings.keys,
        elapsed_s,
        due: tally.due,
        replies,
        throughput: per_second(replies),
        errors: tally.errors.clone(),
        operations: tally.operations(&settings.requests),
        latency,
        seconds,
        generator,
        verification: verification(loads.iter().filter_map(|load| load.ledger.as_ref())),
        sweep: Vec::new(),
        slo_us: None,
        traffic: Some(Traffic {
            hits: tally.hits,
            misses: tally.misses,
            hits_per_s: per_second(tally.hits),
            misses_per_s: per_second(tally.misses),
            sent_bytes_per_s: per_second(tally.sent_bytes),
            received_bytes_per_s: per_second(tally.received_bytes),
        }),
        first_errors: tally.first_errors.clone(),
        outage_s: (settings.mode == Mode::Closed).then(|| elapsed_s.min(tally.outage_ns as f64 / 1e9)),
        gave_up: loads.iter().any(|load| load.has_given_up),
        values: None,
        hiccups: None,
    }
}

fn generator(settings: &Settings, tally: &Tally, p50_us: f64) -> Generator {
    // The elapsed time of an open loop includes the wait for its backlog, in which nothing is sent.
    let sending_ns = Duration::from_nanos(tally.elapsed_ns).min(settings.duration).as_nanos() as f64;
    let cpu_share = if sending_ns > 0.0 { (tally.busy_ns as f64 / sending_ns).min(1.0) } else { 0.0 };
    let lateness_p99 = tally.lateness.value_at_quantile(0.99) as f64 / 1000.0;
    let limited = if cpu_share > CPU_SHARE_MAX {
        Some(format!("a thread of the client used {:.0} % of a CPU; give it --threads or more CPUs", cpu_share * 100.0))
    } else if let Some(unsent) = tally.errors.get(UNSENT) {
        Some(format!("it was too slow to make {unsent} of the requests; give it --threads or more CPUs"))
    } else if settings.mode != Mode::Closed && lateness_p99 > (p50_us * LATENESS_PART).max(LATENESS_LEAST_US) {
        Some(format!("requests left late by {lateness_p99:.0} µs (p99) although the server had taken those before"))
    } else {
        None
    };
    Generator { cpu_share, lateness_p99, limited }
}

fn verification<'a>(ledgers: impl Iterator<Item = &'a Ledger>) -> Option<Verification> {
    ledgers.fold(None, |sum, ledger| {
        let mut sum: Verification = sum.unwrap_or_default();
        sum.checked += ledger.checked;
        sum.mismatches += ledger.mismatches;
        sum.lost += ledger.lost;
        sum.keys_at_end += ledger.read_at_end;
        sum.unread += ledger.len() - ledger.read_at_end;
        sum.examples.extend(ledger.examples.iter().cloned());
        Some(sum)
    })
}
