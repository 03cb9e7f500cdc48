//! The result of a merge, as JSON and as text. Fields have the names and units of a run's report.

use std::collections::BTreeMap;
use std::io::{self, Write};

use hdrhistogram::Histogram;
use serde::Serialize;

use crate::interval::{Interval, add};
use crate::log::reader::Reader;
use crate::report::text::{self, count, figure, printable};
use crate::report::{FORMAT, Latency, Percentile, Second};
use crate::tally::histogram;

/// Logs that all cover less than this share of the merged time get a warning.
const COMMON_SHARE_MIN: f64 = 0.9;

/// The sums of one log while it is read.
pub(super) struct Part {
    first_s: u64,
    length_ns: u64,
    errors: u64,
    latency: Histogram<u64>,
    hiccups: Histogram<u64>,
}

/// One of the merged logs.
#[derive(Debug, Serialize)]
struct Log {
    path: String,
    started_unix_ms: u64,
    elapsed_s: f64,
    errors: u64,
    latency: Latency,
    hiccups: Option<Latency>,
}

/// The sum of all logs.
#[derive(Debug, Serialize)]
pub(super) struct Merged {
    format: u32,
    logs: Vec<Log>,
    started_unix_ms: u64,
    /// The seconds that at least one log covers.
    elapsed_s: f64,
    /// The seconds that every log covers.
    common_s: f64,
    replies: u64,
    /// `replies` divided by `elapsed_s`.
    throughput: f64,
    errors: u64,
    latency: Latency,
    operations: BTreeMap<String, Latency>,
    /// The stalls of all the generators' machines.
    hiccups: Option<Latency>,
    seconds: Vec<Second>,
    /// The reasons to doubt the result that its histograms do not show.
    pub warnings: Vec<String>,
}

impl Part {
    /// Begins with a log that has just been opened.
    pub(super) fn new(reader: &Reader) -> Self {
        let first_s = reader.next_unix_s().expect("a log without a second is refused");
        Self { first_s, length_ns: 0, errors: 0, latency: histogram(), hiccups: histogram() }
    }

    /// Adds one of its seconds.
    pub(super) fn add(&mut self, interval: &Interval) {
        self.length_ns += interval.length_ns;
        self.errors += interval.errors;
        add(&mut self.latency, &interval.all);
        add(&mut self.hiccups, &interval.hiccups);
    }
}

impl Log {
    fn new(part: &Part, reader: &Reader) -> Self {
        Self {
            path: reader.path.display().to_string(),
            started_unix_ms: part.first_s * 1000,
            elapsed_s: part.length_ns as f64 / 1e9,
            errors: part.errors,
            latency: Latency::of(&part.latency),
            hiccups: measured(&part.hiccups),
        }
    }

    fn cells(&self) -> Vec<String> {
        let p999 = |of: &Latency| Percentile::P999.shown(of.p999, of.count);
        vec![
            printable(&self.path),
            text::utc(self.started_unix_ms),
            format!("{:.1} s", self.elapsed_s),
            count(self.latency.count),
            count(self.errors),
            figure(p999(&self.latency)),
            figure(self.hiccups.as_ref().and_then(p999)),
        ]
    }
}

impl Merged {
    /// Summarises logs that have been read to their end.
    pub(super) fn new(
        total: &Interval,
        seconds: Vec<Second>,
        common_ns: u64,
        parts: &[Part],
        readers: &[Reader],
    ) -> Self {
        let logs: Vec<_> = parts.iter().zip(readers).map(|(part, reader)| Log::new(part, reader)).collect();
        let elapsed_s = total.length_ns as f64 / 1e9;
        let common_s = common_ns as f64 / 1e9;
        let mut warnings = Vec::new();
        for reader in readers {
            warnings.extend(reader.warnings.iter().map(|warning| format!("{}: {warning}", reader.path.display())));
        }
        if common_s < elapsed_s * COMMON_SHARE_MIN {
            warnings.push(format!(
                "the generators ran together for only {common_s:.1} of {elapsed_s:.1} s, or their clocks differ"
            ));
        }
        Self {
            format: FORMAT,
            started_unix_ms: logs.iter().map(|log| log.started_unix_ms).min().expect("there is a log"),
            logs,
            elapsed_s,
            common_s,
            replies: total.all.len(),
            throughput: if elapsed_s > 0.0 { total.all.len() as f64 / elapsed_s } else { 0.0 },
            errors: total.errors,
            latency: Latency::of(&total.all),
            operations: total.operations.iter().map(|(name, of)| (name.clone(), Latency::of(of))).collect(),
            hiccups: measured(&total.hiccups),
            seconds,
            warnings,
        }
    }

    /// Prints it, with a line for each second unless `quiet`.
    pub(super) fn write(&self, quiet: bool, out: &mut impl Write) -> io::Result<()> {
        if !quiet {
            for second in self.seconds.iter().filter(|second| second.is_shown()) {
                writeln!(out, "{}", text::second_line(second))?;
            }
            writeln!(out)?;
        }
        let head = ["log", "from", "measured", "replies", "errors", "p99.9", "hiccups p99.9"].map(str::to_owned);
        text::write_table(out, &Vec::from_iter([head.to_vec()].into_iter().chain(self.logs.iter().map(Log::cells))))?;
        writeln!(out)?;
        text::write_facts(out, self.facts())?;
        for warning in self.all_warnings() {
            writeln!(out, "warning: {}", printable(&warning))?;
        }
        writeln!(out)?;
        text::write_latencies(out, &text::latency_rows(&self.latency, &self.operations))
    }

    fn facts(&self) -> [(&'static str, String); 4] {
        [
            ("measured", format!("{:.1} s from {}", self.elapsed_s, text::utc(self.started_unix_ms))),
            ("throughput", text::per_second(self.throughput)),
            ("replies", count(self.replies)),
            ("errors", count(self.errors)),
        ]
    }

    fn all_warnings(&self) -> Vec<String> {
        let mut lines = self.warnings.clone();
        if self.errors > 0 {
            lines.push(format!(
                "the latencies leave out {} that failed or got no reply",
                text::counted(self.errors, "request")
            ));
        }
        for log in &self.logs {
            let warning = text::hiccup_warning(&log.latency, log.hiccups.as_ref());
            lines.extend(warning.map(|warning| format!("{}: {warning}", log.path)));
        }
        lines
    }
}

fn measured(hiccups: &Histogram<u64>) -> Option<Latency> {
    (!hiccups.is_empty()).then(|| Latency::of(hiccups))
}
