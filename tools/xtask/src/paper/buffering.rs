//! Figure 5: the p99.9 of writes that wait for the disk, and of writes that are buffered in memory.

use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::day::{self, DayPlan, Window};
use super::lab::Lab;
use super::numbers::{max, median, min, short};
use super::page::{Comparison, Section, Verdict};
use super::plot::{self, BLUE, Chart, Mark, RED, Scale, Series};
use super::{Method, Panel, decode, encode};
use crate::bench::figures;

pub(super) const PANEL: Panel =
    Panel { name: "buffering", source: "Figure 5", title: "Buffered writes", method: Method::Measured, run, render };

const PLAN: DayPlan = DayPlan { workload: "set", write_share: 1.0, windows: 8, window_seconds: 2 };
const ROUNDS: u32 = 3;
/// A window with this share of the highest rate counts as peak traffic.
const PEAK_SHARE: f64 = 0.8;
const PAPER_FACTOR: f64 = 5.0;

#[derive(Serialize, Deserialize)]
struct Rounds {
    capacity: f64,
    sync: Vec<Window>,
    interval: Vec<Window>,
}

fn run(lab: &Lab) -> Result<Value, String> {
    let (mut sync, mut interval) = (day::start(lab, "sync")?, day::start(lab, "interval")?);
    let mut rounds = Rounds { capacity: PLAN.capacity(lab, &mut sync)?, sync: Vec::new(), interval: Vec::new() };
    for round in 0..if lab.is_quick { 1 } else { ROUNDS } {
        for (server, windows) in [(&mut sync, &mut rounds.sync), (&mut interval, &mut rounds.interval)] {
            windows.extend(PLAN.run(lab, server, rounds.capacity, round)?);
            // Its compaction would otherwise slow the other cluster.
            figures::rest(server)?;
        }
    }
    sync.stop()?;
    interval.stop()?;
    encode(&rounds)
}

fn render(results: &Value) -> Result<Section, String> {
    let Rounds { capacity, sync, interval } = decode(results)?;
    let mut section = Section::default();
    section.paragraph(&format!(
        "In the paper, a write buffer in memory lowers the p99.9 by a factor of {PAPER_FACTOR} at peak traffic. Here two \
         clusters of three nodes take turns at the same day of SETs. With `--durability sync` a replica acknowledges a \
         write after it has synced its log, and with `interval` before."
    ));
    let curve = |name, colour, windows: &[Window]| {
        Series::new(name, colour, Mark::Line, windows.iter().map(|window| (window.day, window.write.p999 / 1e3)))
    };
    let series = vec![curve("sync", RED, &sync), curve("interval (buffered)", BLUE, &interval)];
    let title = "p99.9 of writes, ms (measured)".into();
    let chart = Chart { title, x_title: "", x: Scale::Linear, y: Scale::Linear, series, height: 320 };
    let svg = plot::draw(&[chart, day::rate_chart(&sync, "days, one a round")], 1)?;
    section.plot("buffering", "p99.9 of synced and of buffered writes", svg);

    let peak_rate = PEAK_SHARE * max(sync.iter().map(|window| window.rate));
    let peaks = || sync.iter().zip(&interval).filter(|(window, _)| window.rate >= peak_rate);
    let factors = |of: fn(&Window) -> f64| peaks().map(move |(sync, interval)| of(sync) / of(interval));
    let row = |name: &str, of: fn(&Window) -> f64| {
        let sync = short(median(peaks().map(|pair| of(pair.0))) / 1e3);
        let interval = short(median(peaks().map(|pair| of(pair.1))) / 1e3);
        let [factor, least, most] = [median(factors(of)), min(factors(of)), max(factors(of))].map(short);
        format!("{name} | {sync} | {interval} | {factor} ({least}–{most})")
    };
    section.table(
        &format!("median of {} peak windows | `sync`, ms | `interval`, ms | factor (range)", peaks().count()),
        [row("mean", |window| window.write.mean), row("p99.9", |window| window.write.p999)],
    );
    day::describe(&mut section, capacity, &Vec::from_iter(sync.iter().chain(&interval)));
    let factor = median(factors(|window| window.write.p999));
    section.comparisons.push(Comparison {
        subject: "factor by which buffering lowers the p99.9 at peak".into(),
        paper: PAPER_FACTOR.to_string(),
        ours: short(factor),
        verdict: Verdict::NotComparable,
    });
    Ok(section)
}
