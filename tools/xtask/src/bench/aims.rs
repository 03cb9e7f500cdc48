//! Speed and memory targets, compared with a suite's measurements.
//!
//! Invariant: a target relative to several contestants is judged against the best of them, and only if all of them ran.

use super::results::Metric::{self, BytesPerKey, Compactions, CpuUs, Drains, P999Us, ResidentMib, Throughput};
use super::results::{Results, Table};
use super::suite::TAILS;
use super::table::ratio;
use super::verdict::{at_least, at_most, median};

const NODE: &str = "annulus";
const REDIS: &[&str] = &["redis"];

/// A contestant's median ratio to the best of the others, in the first table that has the case.
pub(crate) fn worst_ratio(tables: &[Table], case: &str, (own, others): (&str, &[&str]), metric: Metric) -> Option<f64> {
    let over = |other: &&str| Some(tables.iter().find_map(|table| ratio(table, case, (own, other), metric))?.median);
    let ratios = others.iter().map(over).collect::<Option<Vec<f64>>>()?.into_iter();
    if metric == Throughput { ratios.min_by(f64::total_cmp) } else { ratios.max_by(f64::total_cmp) }
}

/// Judges that ratio. The bound is a minimum for throughput, and a maximum for every other metric.
pub(crate) fn beside(
    tables: &[Table],
    case: &str,
    (own, others): (&str, &[&str]),
    metric: Metric,
    bound: f64,
) -> String {
    let ratio = worst_ratio(tables, case, (own, others), metric);
    let what = format!("{case}: {} of {own} over that of {}", metric.title(), others.join(" or "));
    if metric == Throughput { at_least(&what, ratio, bound) } else { at_most(&what, ratio, bound) }
}

pub(crate) fn memory(results: &Results) -> Vec<String> {
    let cases = ["SET", "GET"].map(|command| format!("{command} open at 10 % of Redis' best P1"));
    cases.map(|case| beside(&results.tables, &case, (NODE, REDIS), CpuUs, 1.0)).into()
}

pub(crate) fn values(results: &Results) -> Vec<String> {
    ["SET 128 KiB", "SET 1 MiB"].map(|case| beside(&results.tables, case, (NODE, REDIS), CpuUs, 1.0)).into()
}

pub(crate) fn growth(results: &Results) -> Vec<String> {
    vec![beside(&results.tables, "GET P16", (NODE, REDIS), ResidentMib, 1.0)]
}

pub(crate) fn cores(results: &Results) -> Vec<String> {
    ["SET P1", "GET P1"].map(|case| beside(&results.tables, case, ("2 cores", &["1 core"]), CpuUs, 1.3)).into()
}

pub(crate) fn tails(results: &Results) -> Vec<String> {
    let meanwhile = |metric: Metric| {
        at_least(&format!("{} meanwhile", metric.title()), median(&results.tables, TAILS, NODE, metric), 1.0)
    };
    let tail = |case| beside(&results.tables, case, (NODE, REDIS), P999Us, 1.0);
    vec![tail("SET P1"), tail(TAILS), meanwhile(Drains), meanwhile(Compactions)]
}

pub(crate) fn keys(results: &Results) -> Vec<String> {
    vec![at_most(BytesPerKey.title(), median(&results.tables, "GET P1", NODE, BytesPerKey), 30.0)]
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::bench::torture::{CASE, table_of};

    const BOTH: &[&str] = &["redis", "valkey"];

    #[test]
    fn the_best_of_the_others_counts_and_none_may_be_missing() {
        let tables = [table_of(&[
            (NODE, 1, &[(CpuUs, 2.0), (Throughput, 6.0)]),
            ("redis", 1, &[(CpuUs, 5.0), (Throughput, 2.0)]),
            ("valkey", 1, &[(CpuUs, 4.0), (Throughput, 3.0)]),
        ])];
        let line = |others, metric, bound| beside(&tables, CASE, (NODE, others), metric, bound);
        assert!(line(BOTH, CpuUs, 0.45).ends_with("0.50, at most 0.45: MISSED"));
        assert!(line(BOTH, Throughput, 2.0).ends_with("2.00, at least 2.00: kept"));
        assert!(line(&["redis", "absent"], CpuUs, 0.45).contains("NOT MEASURED"));
    }
}
