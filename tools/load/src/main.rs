//! `annulus-load`: a load generator for the Redis protocol.
//!
//! By default it is open-loop: requests are sent on a schedule regardless of replies, and latency is measured from the
//! scheduled time. This avoids coordinated omission, so a server cannot hide a stall. `--closed` sends the next request
//! when a reply arrives, which finds the maximum throughput.
//!
//! `torture` tests durability and consistency rather than speed: see [`torture`].
//!
//! [`mod@run`] owns the threads, [`worker`] is one thread with its sockets, and [`load`] generates requests and handles
//! replies.

#![allow(clippy::cast_precision_loss, reason = "counts become figures to read")]

mod arguments;
mod clock;
mod compare;
mod connection;
mod content;
mod credentials;
mod endpoints;
mod files;
mod filler;
mod hiccups;
mod interval;
mod ledger;
mod load;
mod log;
mod merge;
mod refresh;
mod reply;
mod report;
mod run;
mod schedule;
mod server_build;
mod settings;
mod sweep;
mod tally;
mod template;
mod torture;
mod watch;
mod worker;
mod workload;

use std::io::Write as _;
use std::process::ExitCode;

use clap::Parser;

use arguments::{Arguments, BadOption, Chore, RunArguments};
use endpoints::Endpoints;
use log::writer::{Writer, new_run_id};
use report::Report;

/// Verification found wrong or lost values, or could not read every key.
const EXIT_VERIFICATION: u8 = 3;
/// No request was answered, or the run could not start or was given up.
const EXIT_FAILED: u8 = 1;
/// The run missed an objective that an option has set.
const EXIT_MISSED: u8 = 4;

fn main() -> ExitCode {
    let Arguments { chore, credentials } = Arguments::parse();
    let has_credentials = credentials.is_given();
    let result = credentials.install().map_err(Into::into).and_then(|()| match chore {
        Chore::Run(arguments) => run(&arguments),
        Chore::Torture(options) => torture::run(&options),
        Chore::Merge(_) if has_credentials => {
            Err("merge connects to no server, so it takes no option of TLS or a login".into())
        }
        Chore::Merge(options) => {
            merge::run(&options, &mut std::io::stdout().lock()).map(|()| ExitCode::SUCCESS).map_err(Into::into)
        }
        Chore::Compare { a, b } => {
            compare::run(&a, &b, &mut std::io::stdout().lock()).map(|()| ExitCode::SUCCESS).map_err(Into::into)
        }
    });
    result.unwrap_or_else(|error| {
        // Stderr may be closed.
        let _ = writeln!(std::io::stderr(), "annulus-load: {error}");
        ExitCode::from(EXIT_FAILED)
    })
}

fn run(arguments: &RunArguments) -> Result<ExitCode, Box<dyn std::error::Error>> {
    let settings = arguments.settings()?;
    arguments.unused(&settings).iter().for_each(BadOption::warn);
    // Each step of a search starts from the current slot map.
    let endpoints = || match arguments.cluster {
        true => Endpoints::cluster(&arguments.endpoint),
        false => Endpoints::listed(&arguments.endpoint),
    };
    let first_endpoints = endpoints()?;
    server_build::warn_if_unoptimised(first_endpoints.addresses());
    let mut log = arguments.hdr_log.as_ref().map(|path| Writer::create(path, &[new_run_id()])).transpose()?;
    let mut report = match arguments.slo {
        None => run::run(&settings, &first_endpoints, arguments.quiet, log.as_mut())?,
        Some(slo) => {
            let slo_us = slo.as_secs_f64() * 1e6;
            let mut preloaded = false;
            let mut failure = None;
            let (steps, mut report) = sweep::search(arguments.first_rate(), slo_us, |rate| {
                let settings = arguments.at_rate(&settings, rate, !std::mem::replace(&mut preloaded, true));
                run::run(&settings, &endpoints()?, arguments.quiet, None).inspect(|step| {
                    if failure.is_none() {
                        failure = step.verification.clone().filter(report::text::failed);
                    }
                })
            })?;
            // A failed verification counts even if another step is reported.
            report.verification = failure.or(report.verification);
            report.sweep = steps;
            report.slo_us = Some(slo_us);
            report
        }
    };
    report.endpoint.clone_from(&arguments.endpoint);
    report.workload = arguments.workload_name(&settings);
    report.values = arguments::sends_values(&settings).then(|| settings.texture.to_string());
    // A log that failed does not cost the report.
    let logged = log.map_or(Ok(()), |log| log.finish(&log_warnings(arguments, &report)));
    write_report(arguments, &report)?;
    logged?;
    let Some((status, reason)) = failure(arguments, &report) else { return Ok(ExitCode::SUCCESS) };
    // Stderr may be closed.
    let _ = writeln!(std::io::stderr(), "annulus-load: {reason}");
    Ok(ExitCode::from(status))
}

/// The reasons to doubt a run that its histograms do not show.
fn log_warnings(arguments: &RunArguments, report: &Report) -> Vec<String> {
    let limited = report.generator.limited.as_ref().map(|reason| format!("load generator limited: {reason}"));
    let failed = failure(arguments, report).map(|(_, reason)| reason.to_owned());
    limited.into_iter().chain(failed).collect()
}

/// The exit status and its reason, unless the run succeeded.
fn failure(arguments: &RunArguments, report: &Report) -> Option<(u8, &'static str)> {
    let failed_share = report.failed_share().max(report.outage_share());
    if report.verification.as_ref().is_some_and(report::text::failed) {
        Some((EXIT_VERIFICATION, "the verification failed"))
    } else if report.gave_up {
        Some((EXIT_FAILED, "gave up before --count was reached, as the server had stopped replying"))
    } else if report.due == 0 {
        Some((EXIT_FAILED, "no request was due in the measured time"))
    } else if report.replies == 0 {
        Some((EXIT_FAILED, "no request succeeded"))
    } else if arguments.slo.is_some() && report::text::highest_met(report).is_none() {
        Some((EXIT_MISSED, "no rate that was tried meets --slo"))
    } else if arguments.max_errors.is_some_and(|percent| failed_share > percent / 100.0) {
        Some((EXIT_MISSED, "the failures exceed --max-errors"))
    } else {
        None
    }
}

fn write_report(arguments: &RunArguments, report: &Report) -> Result<(), Box<dyn std::error::Error>> {
    let named =
        |path: &std::path::Path, error: std::io::Error| format!("{} cannot be written: {error}", path.display());
    if let Some(path) = &arguments.json {
        std::fs::write(path, serde_json::to_string_pretty(report)?).map_err(|error| named(path, error))?;
    }
    if let Some(path) = &arguments.html {
        std::fs::write(path, report::page::render(report)?).map_err(|error| named(path, error))?;
    }
    report::text::write(report, &mut std::io::stdout().lock())?;
    Ok(())
}
