//! `annulus-load torture`: clients write under fault injection, and afterwards every acknowledged write must be
//! present.
//!
//! [`workload`] makes the writes, [`client`] manages a connection, [`faults`] injects faults through [`hook`] and
//! records connectivity in [`reach`], [`verify`] reads the final state, and [`verdict`] checks it.
//! [`service_level`] counts the failed and late requests of each fault.
//!
//! [`consistency`] has the workloads with clients and a verdict of their own. They share the faults.

mod client;
mod consistency;
mod conversation;
mod faults;
mod history;
mod hook;
pub(crate) mod options;
mod reach;
mod report;
mod service_level;
mod verdict;
mod verify;
mod workload;

use std::collections::{BTreeMap, BTreeSet};
use std::process::ExitCode;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use client::{Log, Shared};
use faults::Driver;
use history::{History, Key, Kind, Outcome};
use options::{Options, Settings};
use reach::Reach;
use report::Report;
use service_level::ServiceLevel;
use signal_hook::consts::{SIGINT, SIGTERM};
use signal_hook::flag;
use workload::{Attempt, Keys};

/// How long the nodes may take to found their cluster.
const FOUNDED_TIMEOUT: Duration = Duration::from_secs(60);
/// Interval between progress lines.
const PROGRESS_EVERY: Duration = Duration::from_secs(5);
/// How long a running node may take to answer PING.
const PRESENT_TIMEOUT: Duration = Duration::from_secs(10);

/// Runs the test and prints the report. The exit code shows whether it passed.
pub(crate) fn run(options: &Options) -> Result<ExitCode, Box<dyn std::error::Error>> {
    let unix_ns = SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |time| time.as_nanos());
    let unix_ns = u64::try_from(unix_ns)?;
    let settings = options.settings(unix_ns)?;
    for unused in options.unused(&settings) {
        unused.warn();
    }
    await_nodes(&settings)?;
    let cart_policy =
        settings.kinds.contains(&Kind::Cart).then(|| workload::cart::create_keyspace(settings.endpoints[0]));
    let cart_policy =
        cart_policy.transpose().map_err(|failure| format!("the carts' keyspace cannot be created: {failure}"))?;
    let shared = start(&settings, format!("{:x}", unix_ns / 1_000_000))?;
    let passed = if let Some(consistency) = &settings.consistency {
        let load = under_faults(&settings, &shared, || {
            if consistency.has_bank || consistency.has_list_append {
                consistency::transactions::run(consistency, &shared, settings.settle)
            } else {
                consistency::run(consistency, &shared, settings.skew)
            }
        });
        let report = load.result.with_faults(load.faults);
        write_json(options, &report)?;
        report.write(&mut std::io::stdout().lock())?;
        report.passed()
    } else {
        let load = under_faults(&settings, &shared, || run_clients(&settings, &shared));
        let report = assess(&settings, &shared, load, cart_policy);
        write_json(options, &report)?;
        report.write(&mut std::io::stdout().lock())?;
        report.passed()
    };
    Ok(if passed { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

fn write_json(options: &Options, report: &impl serde::Serialize) -> Result<(), Box<dyn std::error::Error>> {
    if let Some(path) = &options.json {
        let text = serde_json::to_string_pretty(report)?;
        std::fs::write(path, text).map_err(|error| format!("{} cannot be written: {error}", path.display()))?;
    }
    Ok(())
}

/// A flag set by SIGINT or SIGTERM, which ends the load and starts verification. A second signal ends the process.
fn ended_by_signals() -> Result<Arc<AtomicBool>, String> {
    let ended = Arc::new(AtomicBool::new(false));
    for signal in [SIGINT, SIGTERM] {
        flag::register_conditional_shutdown(signal, 1, Arc::clone(&ended))
            .and_then(|_| flag::register(signal, Arc::clone(&ended)))
            .map_err(|error| format!("signals cannot be taken: {error}"))?;
    }
    Ok(ended)
}

/// Waits until every node serves.
fn await_nodes(settings: &Settings) -> Result<(), String> {
    for endpoint in &settings.endpoints {
        if !faults::answers(*endpoint, PRESENT_TIMEOUT) {
            return Err(format!("no node answers at {endpoint}"));
        }
    }
    for endpoint in &settings.endpoints {
        if !faults::serves(*endpoint, FOUNDED_TIMEOUT) {
            return Err(format!("the node at {endpoint} serves no keys after {} s", FOUNDED_TIMEOUT.as_secs()));
        }
    }
    Ok(())
}

/// Starts the run's clock.
fn start(settings: &Settings, run: String) -> Result<Arc<Shared>, String> {
    let epoch = Instant::now();
    Ok(Arc::new(Shared {
        endpoints: settings.endpoints.clone(),
        kinds: settings.kinds.clone(),
        keys: Keys::new(run, settings.keys),
        epoch,
        end: epoch + settings.length,
        timeout: settings.timeout,
        rate: settings.rate,
        stays: settings.stays,
        has_dedicated_clients: settings.requires_service_level,
        stopped: ended_by_signals()?,
        attempts: AtomicU64::new(0),
        attempts_max: settings.attempts_max,
        seed: settings.seed,
    }))
}

/// A finished load, and the faults that it ran under.
struct FinishedLoad<T> {
    result: T,
    elapsed: Duration,
    reach: Reach,
    faults: faults::Done,
}

/// Runs `load` beside the fault driver, and heals every node afterwards.
fn under_faults<T>(settings: &Settings, shared: &Arc<Shared>, load: impl FnOnce() -> T) -> FinishedLoad<T> {
    let reach = Arc::new(Mutex::new(Reach::new(settings.endpoints.len(), settings.write_quorum)));
    let driver = settings.faults.clone().map(|(hook, plan)| {
        let driver = Driver::new(hook, Arc::clone(shared), Arc::clone(&reach));
        std::thread::spawn(move || driver.run(plan))
    });
    // A sequence of faults prints its own progress.
    if !settings.requires_service_level {
        let told = Arc::clone(shared);
        // The thread is detached; it ends with the run.
        std::thread::spawn(move || tell_progress(&told));
    }
    let result = load();
    let elapsed = shared.epoch.elapsed();
    shared.stopped.store(true, Ordering::Relaxed);
    let faults = driver.map(|thread| thread.join().expect("the driver does not panic")).unwrap_or_default();
    let reach = reach.lock().expect("no thread panics with it").clone();
    FinishedLoad { result, elapsed, reach, faults }
}

fn run_clients(settings: &Settings, shared: &Arc<Shared>) -> Vec<Log> {
    let clients: Vec<_> = (0..settings.clients)
        .map(|number| {
            let shared = Arc::clone(shared);
            std::thread::spawn(move || client::run(shared, number))
        })
        .collect();
    let logs = clients.into_iter().map(|thread| thread.join().expect("a client does not panic")).collect();
    let (elapsed, attempts) = (shared.epoch.elapsed(), shared.attempts.load(Ordering::Relaxed));
    eprintln!("torture: {} s, {attempts} commands; now everything is read back", elapsed.as_secs());
    logs
}

/// Prints progress every few seconds.
fn tell_progress(shared: &Shared) {
    let whole_s = shared.end.saturating_duration_since(shared.epoch).as_secs();
    loop {
        std::thread::sleep(PROGRESS_EVERY);
        if shared.stopped.load(Ordering::Relaxed) || Instant::now() >= shared.end {
            return;
        }
        let (passed_s, attempts) = (shared.epoch.elapsed().as_secs(), shared.attempts.load(Ordering::Relaxed));
        eprintln!("torture: {passed_s} of {whole_s} s, {attempts} commands so far");
    }
}

/// Verifies the history and builds the report.
fn assess(settings: &Settings, shared: &Shared, load: FinishedLoad<Vec<Log>>, cart_policy: Option<String>) -> Report {
    let FinishedLoad { result: mut logs, elapsed, reach, faults: done } = load;
    let until_ns = nanoseconds(elapsed);
    let mut history = History::default();
    logs.iter_mut().for_each(|log| history.absorb(std::mem::take(&mut log.history)));
    let plan = verify::Plan {
        endpoints: &settings.endpoints,
        run: &shared.keys.run,
        settle_timeout: settings.settle,
        skew_ns: nanoseconds(settings.skew),
    };
    let found = verify::run(plan, &history);
    let mut errors = BTreeMap::new();
    for (kind, count) in logs.iter().flat_map(|log| &log.errors) {
        *errors.entry(kind.clone()).or_insert(0) += count;
    }
    let times = (until_ns, nanoseconds(settings.grace));
    let availability = |wanted| report::availability(wanted, &logs, &reach, times);
    Report {
        run: shared.keys.run.clone(),
        seed: settings.seed,
        elapsed_s: elapsed.as_secs_f64(),
        clients: settings.clients,
        nodes: settings.endpoints.len(),
        faults: done.counts,
        fault_driver: done.failure,
        verdicts: report::verdicts(&settings.kinds, found.verdicts),
        invented_reads: invented_reads(&logs, &history),
        reads_checked: logs.iter().map(|log| log.own.reads_made).sum(),
        answers_compared: found.answers,
        agreed_after_s: found.agreed_after_s,
        availability: availability(Attempt::Write),
        read_availability: availability(Attempt::Read),
        errors,
        reconnects: logs.iter().map(|log| log.reconnects).sum(),
        longest_gap_ms: logs.iter().map(|log| report::longest_gap_ms(log, until_ns)).collect(),
        writes: report::latency(&logs, Attempt::Write),
        reads: report::latency(&logs, Attempt::Read),
        cart_policy,
        service_level: settings.rate.map(|rate| ServiceLevel::measure(&logs, &reach, rate)),
        requires_service_level: settings.requires_service_level,
    }
}

fn nanoseconds(time: Duration) -> u64 {
    u64::try_from(time.as_nanos()).expect("a run is shorter than 500 years")
}

/// Counts reads during the run that returned a value that was never sent to their key, or was refused.
fn invented_reads(logs: &[Log], history: &History) -> u64 {
    let mut known: BTreeMap<Key, BTreeSet<_>> = BTreeMap::new();
    let mut invented = 0;
    for log in logs {
        invented += log.own.foreign_reads.len() as u64;
        for (key, id) in &log.own.reads {
            let written = known.entry(*key).or_insert_with(|| {
                history.of(*key).iter().filter(|write| write.outcome != Outcome::Refused).filter_map(|w| w.id).collect()
            });
            invented += u64::from(!written.contains(id));
        }
    }
    invented
}
