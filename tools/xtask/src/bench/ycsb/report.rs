//! The table of the suite in `benches/storage.md`, and its verdict.

use super::store::{ANNULUS, KVROCKS};
use crate::bench::publish::{conditions, table_row};
use crate::bench::results::Metric::{
    self, CpuUs, DeviceWriteAmplification, Errors, KernelCpuUs, P999Us, SpaceAtEnd, Throughput,
};
use crate::bench::results::Results;
use crate::bench::table::{absolute, grouped};
use crate::bench::verdict::{at_most, median};

pub(super) const COLUMNS: [Metric; 7] =
    [Throughput, CpuUs, KernelCpuUs, P999Us, DeviceWriteAmplification, SpaceAtEnd, Errors];
const CASES: [&str; 6] = ["A", "B", "C", "D", "E", "F"];

/// The CPU time of a request, with that of the kernel's threads.
fn cpu_us(results: &Results, case: &str, store: &str) -> Option<f64> {
    Some(median(&results.tables, case, store, CpuUs)? + median(&results.tables, case, store, KernelCpuUs)?)
}

/// The target is less CPU time than Kvrocks in every workload.
pub(crate) fn verdict(results: &Results) -> Vec<String> {
    let ratio = |case| Some(cpu_us(results, case, ANNULUS)? / cpu_us(results, case, KVROCKS)?);
    CASES.map(|case| at_most(&format!("{case}: CPU time over that of Kvrocks"), ratio(case), 1.0)).into()
}

/// The command, the conditions, the table, and a link to the plots.
pub(crate) fn details(results: &Results) -> Result<String, String> {
    let table = results.tables.first().ok_or("the suite has no table")?;
    let mut lines = vec![String::new(), format!("    {} --update-docs", results.command), String::new()];
    lines.extend(conditions(results));
    lines.extend([format!("* {}.", table.title), String::new()]);
    lines.push(
        "| workload | store | requests/s | CPU µs | p99.9 ms | write amplification | space amplification | errors |"
            .into(),
    );
    lines.push(format!("|---|---|{}", "--:|".repeat(6)));
    for case in CASES {
        for store in [ANNULUS, KVROCKS] {
            let cells = cells(results, case, store).ok_or_else(|| format!("{store} has not run workload {case}"))?;
            lines.push(table_row(case, cells));
        }
    }
    lines.extend([
        String::new(),
        format!("![Throughput and p99.9 over time, for each workload]({}.svg)", results.suite),
    ]);
    Ok(lines.join("\n") + "\n\n")
}

fn cells(results: &Results, case: &str, store: &str) -> Option<[String; 7]> {
    let figure = |metric| median(&results.tables, case, store, metric);
    Some([
        store.into(),
        grouped(figure(Throughput)?),
        absolute(cpu_us(results, case, store)?),
        absolute(figure(P999Us)? / 1000.0),
        figure(DeviceWriteAmplification).map_or_else(|| "no writes".into(), absolute),
        absolute(figure(SpaceAtEnd)?),
        grouped(figure(Errors)?),
    ])
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::bench::results::{Run, Values, example};

    /// Annulus takes less CPU time in its own threads, but more with those of the kernel.
    fn results(cases: &[&str]) -> Results {
        let run = |case: &str, store: &str, cpu, kernel| {
            let common = [(Throughput, 20_000.0), (P999Us, 2_500.0), (SpaceAtEnd, 1.5), (Errors, 0.0)];
            let values: Values = common.into_iter().chain([(CpuUs, cpu), (KernelCpuUs, kernel)]).collect();
            Run { case: case.into(), contestant: store.into(), round: 1, values, remarks: Vec::new() }
        };
        let runs = cases.iter().flat_map(|case| [run(case, ANNULUS, 10.0, 14.0), run(case, KVROCKS, 20.0, 0.0)]);
        example("ycsb", &[], runs.collect())
    }

    #[test]
    fn the_kernels_threads_count() {
        let results = results(&CASES);
        assert!(verdict(&results).iter().all(|line| line.contains("1.20") && line.contains("MISSED")));
        assert!(details(&results).unwrap().contains("| C | Annulus | 20,000 | 24.0 | 2.50 | no writes | 1.50 | 0 |"));
    }

    #[test]
    fn a_missing_workload_is_not_published() {
        let results = results(&CASES[..5]);
        assert!(verdict(&results)[5].contains("NOT MEASURED"));
        assert_eq!(details(&results), Err("Annulus has not run workload F".into()));
    }
}
