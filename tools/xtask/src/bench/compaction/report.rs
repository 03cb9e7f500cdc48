//! The table of the suite in `benches/storage.md`, and its verdict.

use super::{COMPACTING, PAUSED, TURNS};
use crate::bench::publish::{conditions, table_row};
use crate::bench::results::Metric::{self, P50Us, P99Us, P999Us, Throughput};
use crate::bench::results::{Results, Table};
use crate::bench::table::{Spread, absolute, grouped, ratio};
use crate::bench::verdict::{at_most, median};

/// The maximum ratio of p99.9 with compaction to p99.9 without.
const RATIO_MAX: f64 = 2.0;
const PERCENTILES: [Metric; 3] = [P50Us, P99Us, P999Us];

fn slowdown(table: &Table, metric: Metric) -> Option<Spread> {
    ratio(table, TURNS, (COMPACTING, PAUSED), metric)
}

pub(crate) fn verdict(results: &Results) -> Vec<String> {
    let line = |table: &Table| {
        let what = format!("{}: p99.9 {COMPACTING} over p99.9 {PAUSED}, median of the rounds", table.title);
        at_most(&what, slowdown(table, P999Us).map(|spread| spread.median), RATIO_MAX)
    };
    results.tables.iter().map(line).collect()
}

/// The command, the conditions and the table.
pub(crate) fn details(results: &Results) -> Result<String, String> {
    let mut lines = vec![String::new(), format!("    {} --update-docs", results.command), String::new()];
    lines.extend(conditions(results));
    lines.push(String::new());
    lines.push("| servers | SETs/s | percentile | ms, paused | ms, compacting | ratio (smallest–largest) |".into());
    lines.push("|---|--:|---|--:|--:|--:|".into());
    for table in &results.tables {
        for percentile in PERCENTILES {
            let cells = cells(table, percentile).ok_or_else(|| format!("{} lacks a measurement", table.title))?;
            lines.push(table_row(&table.title, cells));
        }
    }
    Ok(lines.join("\n") + "\n\n")
}

fn cells(table: &Table, percentile: Metric) -> Option<[String; 5]> {
    let figure = |side, metric| median(std::slice::from_ref(table), TURNS, side, metric);
    Some([
        grouped(figure(COMPACTING, Throughput)?),
        percentile.title().into(),
        absolute(figure(PAUSED, percentile)? / 1000.0),
        absolute(figure(COMPACTING, percentile)? / 1000.0),
        slowdown(table, percentile)?.shown(|ratio| format!("{ratio:.2}")),
    ])
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::bench::results::{Run, example};

    fn run(side: &str, p999_us: f64) -> Run {
        let values = [(Throughput, 9_000.0), (P50Us, 500.0), (P99Us, 1_000.0), (P999Us, p999_us)].into();
        Run { case: TURNS.into(), contestant: side.into(), round: 1, values, remarks: Vec::new() }
    }

    #[test]
    fn the_table_compares_the_two_sides_in_milliseconds() {
        let results = example("compaction", &[], vec![run(COMPACTING, 5_000.0), run(PAUSED, 2_000.0)]);
        let text = details(&results).unwrap();
        assert!(text.contains("| 9,000 | p99.9 | 2.00 | 5.00 | 2.50 (2.50–2.50) |"), "{text}");
        assert!(verdict(&results)[0].contains("2.50, at most 2.00"));
        assert!(details(&example("compaction", &[], vec![run(COMPACTING, 5_000.0)])).is_err());
    }
}
