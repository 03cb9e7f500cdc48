//! The terminal report, and the formatting that it shares with the HTML page and the comparison.
//!
//! This is not the stored format. Invariant: text from a server or a file is printed without control characters, and
//! every caveat (a limited generator, failed checks, errors) is printed.

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::time::{Duration, UNIX_EPOCH};

use super::{Latency, Percentile, Report, Second, Step, Traffic, Verification};

/// Placeholder for a missing value.
pub(crate) const NOTHING: &str = "–";
/// Heads of the columns of [`latency_cells`].
pub(crate) const LATENCY_HEADS: [&str; 7] = ["count", "p50", "p90", "p99", "p99.9", "p99.99", "max"];
/// Heads of the columns of [`step_cells`].
pub(crate) const STEP_HEADS: [&str; 7] = ["rate", "throughput", "p50", "p99", "p99.9", "errors", "result"];
/// Label of the row that covers all operations.
pub(crate) const ALL: &str = "all";
/// Columns before a value: the longest label and two spaces.
const LABEL_WIDTH: usize = 14;
/// Hiccups get a warning if their p99.9 is this share of the requests' p99.9, and at least this many microseconds.
const HICCUP_SHARE: f64 = 0.5;
const HICCUP_LEAST_US: f64 = 1000.0;

/// Writes the whole report.
pub(crate) fn write(report: &Report, out: &mut impl Write) -> io::Result<()> {
    write_facts(out, settings(report).into_iter().chain(results(report)))?;
    for example in report.verification.iter().flat_map(|found| &found.examples) {
        writeln!(out, "  {}", printable(example))?;
    }
    if let Some(reason) = &report.generator.limited {
        writeln!(out, "load generator limited: {}", printable(reason))?;
    }
    for warning in failure_warnings(report).into_iter().chain(hiccup_warning(&report.latency, report.hiccups.as_ref()))
    {
        writeln!(out, "warning: {warning}")?;
    }
    writeln!(out)?;
    write_latencies(out, &latency_rows(&report.latency, &report.operations))?;
    if report.sweep.is_empty() {
        return Ok(());
    }
    writeln!(out)?;
    let head = STEP_HEADS.map(str::to_owned).to_vec();
    let rows: Vec<_> = [head].into_iter().chain(report.sweep.iter().map(step_cells)).collect();
    write_table(out, &rows)?;
    sweep_result(report).map_or(Ok(()), |line| writeln!(out, "{line}"))
}

/// Writes labels and their values in two columns.
pub(crate) fn write_facts(
    out: &mut impl Write,
    facts: impl IntoIterator<Item = (&'static str, String)>,
) -> io::Result<()> {
    facts.into_iter().try_for_each(|(label, value)| writeln!(out, "{label:<LABEL_WIDTH$}{value}"))
}

/// The run's settings, as labels and values.
pub(crate) fn settings(report: &Report) -> Vec<(&'static str, String)> {
    let rate = report.rate.map(|rate| format!(" at {}", per_second(rate))).unwrap_or_default();
    let load = format!(
        "{} loop{rate}, {}, pipeline {}, {}",
        printable(&report.mode),
        counted(report.connections.into(), "connection"),
        report.pipeline,
        counted(report.threads.into(), "thread"),
    );
    let command: Vec<_> = report.command.iter().map(|argument| printable(argument)).collect();
    vec![
        ("command", command.join(" ")),
        ("endpoint", printable(&report.endpoint)),
        ("workload", format!("{}, {}", printable(&report.workload), counted(report.keys, "key"))),
        ("load", load),
        ("measured", format!("{:.1} s from {}", report.elapsed_s, utc(report.started_unix_ms))),
    ]
}

/// The run's results, as labels and values. Latencies have their own table.
pub(crate) fn results(report: &Report) -> Vec<(&'static str, String)> {
    let answered = match report.due {
        0 => String::new(),
        due => format!(" ({:.2} % of those due)", 100.0 * report.replies as f64 / due as f64),
    };
    let generator = format!(
        "{} of one CPU in its busiest thread, requests left late by {} at p99",
        percent(report.generator.cpu_share),
        latency(report.generator.lateness_p99)
    );
    let mut rows = vec![
        ("throughput", per_second(report.throughput)),
        ("due", count(report.due)),
        ("replies", format!("{}{answered}", count(report.replies))),
        ("errors", errors(report)),
    ];
    rows.extend(report.traffic.iter().flat_map(traffic));
    rows.push(("generator", generator));
    rows.push(("verification", report.verification.as_ref().map_or_else(|| "none".to_owned(), verification)));
    rows.extend(report.values.iter().map(|values| ("values", printable(values))));
    rows.extend(report.hiccups.iter().map(|of| ("hiccups", hiccups(of))));
    rows
}

fn hiccups(of: &Latency) -> String {
    let [_, _, p99, p999, _, max] = of.figures().map(figure);
    format!("the generator's machine stalled for {p99} at p99, {p999} at p99.9 and {max} at most")
}

/// Warns if the generator's machine stalled enough to explain much of the tail.
pub(crate) fn hiccup_warning(requests: &Latency, hiccups: Option<&Latency>) -> Option<String> {
    let p999 = |of: &Latency| Percentile::P999.shown(of.p999, of.count);
    let tail = p999(requests)?;
    let stall = p999(hiccups?)?;
    (stall >= HICCUP_LEAST_US && stall >= tail * HICCUP_SHARE).then(|| {
        let [stall, tail] = [stall, tail].map(latency);
        format!("the generator's machine stalled for {stall} at p99.9, so the p99.9 of {tail} may not be the server's")
    })
}

fn traffic(of: &Traffic) -> [(&'static str, String); 4] {
    let lookups = |number: u64, rate: f64| match of.hits.saturating_add(of.misses) {
        0 => NOTHING.to_owned(),
        all => format!("{} ({:.2} % of the lookups)", per_second(rate), 100.0 * number as f64 / all as f64),
    };
    [
        ("hits", lookups(of.hits, of.hits_per_s)),
        ("misses", lookups(of.misses, of.misses_per_s)),
        ("sent", bytes_per_second(of.sent_bytes_per_s)),
        ("received", bytes_per_second(of.received_bytes_per_s)),
    ]
}

/// Formats a bandwidth in decimal units.
pub(crate) fn bytes_per_second(rate: f64) -> String {
    if rate < 1e6 { format!("{:.2} kB/s", rate / 1e3) } else { format!("{:.2} MB/s", rate / 1e6) }
}

/// Sum of all errors.
pub(crate) fn errors_total(report: &Report) -> u64 {
    report.errors.values().fold(0, |sum, errors| sum.saturating_add(*errors))
}

fn errors(report: &Report) -> String {
    let kinds: Vec<_> =
        report.errors.iter().map(|(kind, errors)| format!("{} {}", printable(kind), count(*errors))).collect();
    let total = count(errors_total(report));
    if kinds.is_empty() { total } else { format!("{total}: {}", kinds.join(", ")) }
}

/// Warnings about the requests that failed, one for each line.
pub(crate) fn failure_warnings(report: &Report) -> Vec<String> {
    let failed = report.due.saturating_sub(report.replies);
    if failed == 0 {
        return Vec::new();
    }
    let part = |number: u64| format!("{} ({:.2} %)", count(number), 100.0 * number as f64 / report.due as f64);
    let unanswered = report.errors.get("unanswered").map_or(0, |unanswered| failed.min(*unanswered));
    let mut lines = vec![format!(
        "of {}, {} failed and {} got no reply in time; the latencies leave them out",
        counted(report.due, "request"),
        part(failed - unanswered),
        part(unanswered),
    )];
    if let Some(outage_s) = report.outage_s.filter(|outage_s| *outage_s > 0.0) {
        lines.push(format!(
            "no request succeeded for {outage_s:.1} s ({} of the run); a closed loop sends few requests in that time",
            percent(report.outage_share()),
        ));
    }
    let first = |(kind, text): (&String, &String)| format!("first {} error: {}", printable(kind), printable(text));
    lines.extend(report.first_errors.iter().map(first));
    lines
}

/// Whether verification found mismatches or lost writes, or could not read every key.
pub(crate) fn failed(found: &Verification) -> bool {
    found.mismatches > 0 || found.lost > 0 || found.unread > 0
}

/// The result of the checks in one line.
pub(crate) fn verification(found: &Verification) -> String {
    let counts = format!(
        "{} checked, {}, {}, {} read at the end",
        counted(found.checked, "read"),
        if found.mismatches == 1 { "1 mismatch".to_owned() } else { format!("{} mismatches", count(found.mismatches)) },
        counted(found.lost, "lost acknowledged write"),
        counted(found.keys_at_end, "key"),
    );
    match found {
        _ if found.unread > 0 => format!("FAILED: {counts}, {} could not be read", counted(found.unread, "key")),
        _ if failed(found) => format!("FAILED: {counts}"),
        Verification { checked: 0, keys_at_end: 0, .. } => "nothing was checked".to_owned(),
        _ => format!("passed: {counts}"),
    }
}

/// The table of latencies, its head first: all operations, then each.
pub(crate) fn latency_rows(all: &Latency, operations: &BTreeMap<String, Latency>) -> Vec<Vec<String>> {
    let row = |name: &str, latency: &Latency| [printable(name)].into_iter().chain(latency_cells(latency)).collect();
    let mut rows = vec![["latency"].into_iter().chain(LATENCY_HEADS).map(str::to_owned).collect()];
    rows.push(row(ALL, all));
    rows.extend(operations.iter().map(|(name, latency)| row(name, latency)));
    rows
}

/// Count and percentiles of one operation, in the order of [`LATENCY_HEADS`].
fn latency_cells(of: &Latency) -> Vec<String> {
    [count(of.count)].into_iter().chain(of.figures().map(figure)).collect()
}

/// Explains the placeholders in a table of latencies, if it has any.
pub(crate) fn placeholder_note(rows: &[Vec<String>]) -> Option<String> {
    let has_placeholder = rows.iter().flatten().any(|cell| cell == NOTHING);
    has_placeholder.then(|| format!("{NOTHING} means too few samples: p99 needs 100, p99.9 needs 1,000, and so on"))
}

/// Writes a table of latencies, and explains its placeholders.
pub(crate) fn write_latencies(out: &mut impl Write, rows: &[Vec<String>]) -> io::Result<()> {
    write_table(out, rows)?;
    placeholder_note(rows).map_or(Ok(()), |note| writeln!(out, "{note}"))
}

/// The line of one second. Scripts may read it by position, so new figures go at its end.
pub(crate) fn second_line(second: &Second) -> String {
    let [p50, p99, p999, max] = second.figures().map(whole_micros);
    let hiccup = second.hiccup_max.map(|us| format!("  hiccup {us:.0} µs")).unwrap_or_default();
    format!(
        "{:>4} s {:>9.0}/s  errors {}  p50 {p50} µs  p99 {p99} µs  max {max} µs  p99.9 {p999} µs{hiccup}",
        second.at + 1,
        second.rate(second.replies),
        second.errors,
    )
}

/// Formats microseconds without a unit, or a placeholder.
pub(crate) fn whole_micros(us: Option<f64>) -> String {
    us.map_or_else(|| NOTHING.to_owned(), |us| format!("{us:.0}"))
}

/// Formats a latency, or a placeholder.
pub(crate) fn figure(us: Option<f64>) -> String {
    us.map_or_else(|| NOTHING.to_owned(), latency)
}

/// One step of a sweep, in the order of [`STEP_HEADS`].
pub(crate) fn step_cells(step: &Step) -> Vec<String> {
    let result = match step {
        Step { met: true, .. } => "met",
        Step { generator_limited: true, .. } => "inconclusive: generator limited",
        _ => "missed",
    };
    vec![
        per_second(step.rate),
        per_second(step.throughput),
        figure(Percentile::P50.shown(step.p50, step.replies)),
        figure(Percentile::P99.shown(step.p99, step.replies)),
        figure(Percentile::P999.shown(step.p999, step.replies)),
        count(step.errors),
        result.to_owned(),
    ]
}

/// The step with the highest rate that met the target.
pub(crate) fn highest_met(report: &Report) -> Option<&Step> {
    let met = report.sweep.iter().filter(|step| step.met);
    met.max_by(|a, b| a.rate.total_cmp(&b.rate))
}

/// The result of the sweep, if there was one with a target.
pub(crate) fn sweep_result(report: &Report) -> Option<String> {
    let slo = latency(report.slo_us.filter(|_| !report.sweep.is_empty())?);
    let lowest_miss = report.sweep.iter().filter(|step| !step.met).min_by(|a, b| a.rate.total_cmp(&b.rate));
    let mut caveat = match lowest_miss.filter(|step| step.generator_limited) {
        Some(step) => format!(" (inconclusive at {}: the load generator was the limit)", per_second(step.rate)),
        None => String::new(),
    };
    if highest_met(report)
        .or(lowest_miss)
        .is_some_and(|step| (1..Percentile::P999.samples_min()).contains(&step.replies))
    {
        caveat += " (judged by the maximum, as p99.9 had too few samples; raise --duration)";
    }
    Some(match highest_met(report) {
        Some(step) => format!("highest rate that meets p99.9 ≤ {slo}: {}{caveat}", per_second(step.rate)),
        None => format!("no rate that was tried meets p99.9 ≤ {slo}{caveat}"),
    })
}

/// Writes a table with the first column left-aligned and the others right-aligned.
pub(crate) fn write_table(out: &mut impl Write, rows: &[Vec<String>]) -> io::Result<()> {
    let columns = rows.iter().map(Vec::len).max().unwrap_or(0);
    let width = |column: usize| rows.iter().filter_map(|row| row.get(column)).map(|cell| cell.chars().count()).max();
    let widths: Vec<usize> = (0..columns).map(|column| width(column).unwrap_or(0)).collect();
    for row in rows {
        let mut line = String::new();
        for (column, (cell, width)) in row.iter().zip(&widths).enumerate() {
            line += &if column == 0 { format!("{cell:<width$}") } else { format!("  {cell:>width$}") };
        }
        writeln!(out, "{}", line.trim_end())?;
    }
    Ok(())
}

/// Formats a latency given in microseconds: as µs below 10 ms, else as ms.
pub(crate) fn latency(us: f64) -> String {
    match us {
        _ if !us.is_finite() => NOTHING.to_owned(),
        _ if us < 100.0 => format!("{us:.1} µs"),
        _ if us < 10_000.0 => format!("{us:.0} µs"),
        _ if us < 1_000_000.0 => format!("{:.1} ms", us / 1000.0),
        _ => format!("{:.0} ms", us / 1000.0),
    }
}

/// Formats a number with thousands separators.
pub(crate) fn count(number: u64) -> String {
    let digits = number.to_string();
    let mut text = String::with_capacity(digits.len() + digits.len() / 3);
    for (index, digit) in digits.chars().enumerate() {
        if index > 0 && (digits.len() - index).is_multiple_of(3) {
            text.push(',');
        }
        text.push(digit);
    }
    text
}

/// A number followed by a singular or plural noun.
pub(crate) fn counted(number: u64, noun: &str) -> String {
    format!("{} {noun}{}", count(number), if number == 1 { "" } else { "s" })
}

/// A rate: whole numbers, but two digits after the point where it is small.
pub(crate) fn per_second(rate: f64) -> String {
    match rate {
        _ if !rate.is_finite() => NOTHING.to_owned(),
        _ if rate < 100.0 && rate.fract() != 0.0 => format!("{rate:.2}/s"),
        // Saturates: no rate is near the limit.
        _ => format!("{}/s", count(rate.round() as u64)),
    }
}

/// Formats a fraction as a percentage.
pub(crate) fn percent(share: f64) -> String {
    format!("{:.0} %", share * 100.0)
}

/// Escapes control characters, so that a server's text cannot control the terminal.
pub(crate) fn printable(text: &str) -> String {
    let mut clean = String::with_capacity(text.len());
    for letter in text.chars() {
        if letter.is_control() { clean.extend(letter.escape_default()) } else { clean.push(letter) }
    }
    clean
}

/// Formats a UTC time to the second. Times after the year 9999, which only damaged reports have, are clamped.
pub(crate) fn utc(unix_ms: u64) -> String {
    const LAST_SECOND: u64 = 253_402_300_799;
    let time = UNIX_EPOCH + Duration::from_secs((unix_ms / 1000).min(LAST_SECOND));
    humantime::format_rfc3339_seconds(time).to_string().replace('T', " ").replace('Z', " UTC")
}
