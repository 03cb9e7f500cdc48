//! `annulus-load merge`: adds up the interval logs of several generators, second by second of the wall clock.
//!
//! Percentiles cannot be averaged, but histograms can be added. The result is what one generator would have measured
//! for all the requests.
//!
//! Invariant: every run counts once, and nothing is reported unless every log is whole.

mod report;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use self::report::{Merged, Part};
use crate::files;
use crate::interval::Interval;
use crate::log::reader::{ReadError, Reader};
use crate::log::writer::{Unwritable, Writer};

/// Options of a merge.
#[derive(Debug, clap::Args)]
pub(crate) struct Options {
    /// The logs that `run --hdr-log` or earlier merges wrote
    #[arg(value_name = "LOG", required = true)]
    logs: Vec<PathBuf>,
    /// Write the sum as an interval log
    #[arg(long, value_name = "FILE")]
    hdr_log: Option<PathBuf>,
    /// Write the report as JSON
    #[arg(long, value_name = "FILE")]
    json: Option<PathBuf>,
    /// Do not print a line for each second
    #[arg(long)]
    quiet: bool,
}

/// Why a merge failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum MergeError {
    /// A log was refused.
    #[error(transparent)]
    Read(#[from] ReadError),
    /// The merged log could not be written.
    #[error(transparent)]
    Log(#[from] Unwritable),
    /// The JSON report could not be written.
    #[error("{} cannot be written: {error}", path.display())]
    Json { path: PathBuf, error: io::Error },
    /// An output names an input, or the other output.
    #[error("--{option} would overwrite {}", path.display())]
    Overwrites { option: &'static str, path: PathBuf },
    /// The result could not be printed.
    #[error("the report cannot be written: {0}")]
    Output(#[from] io::Error),
}

/// Merges the logs, and writes the outputs.
pub(crate) fn run(options: &Options, out: &mut impl Write) -> Result<(), MergeError> {
    check_output("json", options.json.as_deref(), &options.logs)?;
    check_output("hdr-log", options.hdr_log.as_deref(), options.logs.iter().chain(&options.json))?;
    let mut readers = options.logs.iter().map(|path| Reader::open(path)).collect::<Result<Vec<_>, _>>()?;
    let run_ids = distinct_runs(&readers)?;
    let mut log = options.hdr_log.as_ref().map(|path| Writer::create(path, &run_ids)).transpose()?;
    let merged = add_up(&mut readers, log.as_mut())?;
    if let Some(log) = log {
        log.finish(&merged.warnings)?;
    }
    if let Some(path) = &options.json {
        let json = serde_json::to_string_pretty(&merged).expect("the report has only numbers and text");
        std::fs::write(path, json).map_err(|error| MergeError::Json { path: path.clone(), error })?;
    }
    Ok(merged.write(options.quiet, out)?)
}

fn check_output<'a>(
    option: &'static str,
    output: Option<&Path>,
    others: impl IntoIterator<Item = &'a PathBuf>,
) -> Result<(), MergeError> {
    let Some(output) = output else { return Ok(()) };
    match others.into_iter().find(|other| files::is_same(output, other)) {
        Some(path) => Err(MergeError::Overwrites { option, path: path.clone() }),
        None => Ok(()),
    }
}

/// The runs of all logs. One that occurs twice is refused, be it by the same name, in a copy, or in an earlier merge.
fn distinct_runs(readers: &[Reader]) -> Result<Vec<String>, ReadError> {
    let mut first_paths = BTreeMap::new();
    for reader in readers {
        for (id, line) in &reader.runs {
            if let Some(first) = first_paths.insert(id.clone(), &reader.path) {
                let why = format!("this run is also in {}, and would count twice", first.display());
                return Err(ReadError::Bad { path: reader.path.clone(), line: *line, why });
            }
        }
    }
    Ok(first_paths.into_keys().collect())
}

/// Goes through all logs at once, so that only one second of each is in memory.
fn add_up(readers: &mut [Reader], mut log: Option<&mut Writer>) -> Result<Merged, ReadError> {
    let earliest = |readers: &[Reader]| readers.iter().filter_map(Reader::next_unix_s).min();
    let first_s = earliest(readers).expect("there is a log, and each has a second");
    if let Some(log) = &mut log {
        log.begin(first_s);
    }
    let mut parts: Vec<_> = readers.iter().map(Part::new).collect();
    let mut total = Interval::new();
    let mut seconds = Vec::new();
    let mut common_ns = 0;
    while let Some(unix_s) = earliest(readers) {
        let mut sum = Interval::new();
        let mut shortest_ns = u64::MAX;
        for (reader, part) in readers.iter_mut().zip(&mut parts) {
            let Some(interval) = reader.take(unix_s)? else {
                shortest_ns = 0;
                continue;
            };
            shortest_ns = shortest_ns.min(interval.length_ns);
            part.add(&interval);
            sum.length_ns = sum.length_ns.max(interval.length_ns);
            sum.add_counts(interval);
        }
        if let Some(log) = &mut log {
            log.append(unix_s - first_s, &sum);
        }
        seconds.push(sum.report(unix_s - first_s));
        common_ns += shortest_ns;
        total.length_ns += sum.length_ns;
        total.add_counts(sum);
    }
    Ok(Merged::new(&total, seconds, common_ns, &parts, readers))
}
