//! Section 6.5: the clients' latency and the background share over time, from the benchmark suite `admission`.

use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::lab::Lab;
use super::numbers::{grouped, max, median, short};
use super::page::{Comparison, Section, Verdict};
use super::plot::{self, BLUE, Chart, Mark, RED, Scale, Series};
use super::{Method, Panel, decode, encode};
use crate::bench::admission::{self, BUSY, FULL, QUIET, SLICE_SECONDS, SlicePlan};
use crate::bench::results::{Metric, Run};
use crate::bench::runner::Context;
use crate::bench::suite::Options;

pub(super) const PANEL: Panel = Panel {
    name: "admission",
    source: "Section 6.5",
    title: "Admission control",
    method: Method::Measured,
    run,
    render,
};

const LOAD_PERCENT: u32 = 50;
const QUICK: SlicePlan = SlicePlan { keys: 500, hinted_keys: 250, busy_max: 6, ..FULL };

#[derive(Serialize, Deserialize)]
struct Slices {
    hinted_keys: u64,
    quiet: Vec<Slice>,
    busy: Vec<Slice>,
    /// `None` if the background work outlasted the run.
    ended_after_s: Option<f64>,
}

#[derive(Serialize, Deserialize)]
struct Slice {
    throughput: f64,
    p99_us: f64,
    background_share: f64,
    has_errors: bool,
}

fn run(lab: &Lab) -> Result<Value, String> {
    let options = Options { load: LOAD_PERCENT, ..Options::default() };
    let context = Context { programs: &lab.programs, options: &options, scratch: lab.scratch() };
    let plan = SlicePlan { first_seed: lab.first_load_seed(), ..if lab.is_quick { QUICK } else { FULL } };
    let (table, result) = admission::run_slices(&context, plan);
    result?;
    let slice = |run: &Run| {
        let value =
            |metric: Metric| run.values.get(&metric).copied().ok_or(format!("{} was not measured", metric.title()));
        Ok(Slice {
            throughput: value(Metric::Throughput)?,
            p99_us: value(Metric::P99Us)?,
            background_share: value(Metric::BackgroundShare)?,
            has_errors: value(Metric::Errors)? > 0.0,
        })
    };
    let side = |name| table.runs.iter().filter(|run| run.contestant == name).map(slice).collect::<Result<_, String>>();
    encode(&Slices {
        hinted_keys: plan.hinted_keys,
        quiet: side(QUIET)?,
        busy: side(BUSY)?,
        ended_after_s: admission::ended_after_s(&table),
    })
}

fn render(results: &Value) -> Result<Section, String> {
    let slices: Slices = decode(results)?;
    let Slices { hinted_keys, quiet, busy, ended_after_s } = &slices;
    let target_ms = admission::target_us(median(quiet.iter().map(|slice| slice.p99_us))) / 1e3;
    let p99s = || busy.iter().map(|slice| slice.p99_us / 1e3);
    let compare = |slice: &str, p99_ms: f64| Comparison {
        subject: format!("p99 beside background work in the {slice} slice, ms"),
        paper: "no figure".into(),
        ours: format!("{} (target {})", short(p99_ms), short(target_ms)),
        verdict: Verdict::met_if(p99_ms <= target_ms),
    };
    let unfinished = format!("over {}", busy.len() as u32 * SLICE_SECONDS);
    let ending = Comparison {
        subject: "time until the background work ends, s".into(),
        paper: "no figure".into(),
        ours: ended_after_s.map_or(unfinished, short),
        verdict: Verdict::met_if(ended_after_s.is_some()),
    };
    let comparisons = vec![compare("median", median(p99s())), compare("worst", max(p99s())), ending];
    let mut section = Section { comparisons, ..Section::default() };
    section.paragraph(&format!(
        "The paper describes a controller that grants time to background work while foreground latency allows, and gives \
         no measurement. Here three nodes serve {LOAD_PERCENT} % of their capacity, {} requests a second. Then one of \
         them receives the hints for {} keys, a fourth node joins, and all compact. The target is that of \
         [our controller](../src/manual/background-work.md#admission-control), applied to the clients' p99.",
        short(median(quiet.iter().map(|slice| slice.throughput))),
        grouped(*hinted_keys),
    ));
    section.plot("admission", "p99 and background share over time", plot::draw(&charts(&slices, target_ms), 1)?);
    section.paragraph(&format!(
        "Each point is a slice of {SLICE_SECONDS} s. Beside background work, {} of {} slices missed the target, and {} had \
         failed requests. The three nodes share one CPU and all four share one disk, so each controller also sees the \
         other nodes' work, which it cannot slow down. The server has no setting that turns the controller off, so the \
         plot does not show how much latency the controller saves.",
        p99s().filter(|p99_ms| *p99_ms > target_ms).count(),
        busy.len(),
        busy.iter().filter(|slice| slice.has_errors).count(),
    ));
    Ok(section)
}

fn charts(Slices { quiet, busy, .. }: &Slices, target_ms: f64) -> [Chart; 2] {
    let end_s = |slices: usize| slices as f64 * f64::from(SLICE_SECONDS);
    let chart = |title: &str, x_title, height, of: fn(&Slice) -> f64| {
        let series = vec![
            Series::new(QUIET, BLUE, Mark::Line, (1..).map(end_s).zip(quiet.iter().map(of))),
            Series::new(BUSY, RED, Mark::Line, (quiet.len() + 1..).map(end_s).zip(busy.iter().map(of))),
        ];
        Chart { title: title.into(), x_title, x: Scale::Linear, y: Scale::Linear, series, height }
    };
    let mut latency = chart("p99 of clients, ms (measured)", "", 290, |slice| slice.p99_us / 1e3);
    latency.series.push(Series::level("target", target_ms, 0.0..end_s(quiet.len() + busy.len())));
    [latency, chart("Share of time granted to background work", "seconds of load", 240, |slice| slice.background_share)]
}
