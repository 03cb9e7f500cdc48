//! Figure 4: the mean and the p99.9 of reads and writes under a daily swing of load.

use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::day::{self, DayPlan, Window};
use super::lab::Lab;
use super::numbers::{grouped, max, median, short};
use super::page::{Comparison, Section, Verdict};
use super::plot::{self, AMBER, BLUE, Chart, GREEN, Mark, RED, Scale, Series};
use super::{Method, Panel, decode, encode};
use crate::bench::load::Latency;

pub(super) const PANEL: Panel =
    Panel { name: "latency", source: "Figure 4", title: "Latency over days", method: Method::Measured, run, render };

pub(super) const PLAN: DayPlan = DayPlan { workload: "mixed", write_share: 0.5, windows: 12, window_seconds: 5 };
const DAYS: u32 = 3;
const PAPER_P999_MS: f64 = 200.0;
const PAPER_SLA_MS: f64 = 300.0;
/// "An order of magnitude higher than the averages."
const PAPER_TAIL_FACTOR: f64 = 10.0;
/// From section 6.6.
pub(super) const PAPER_SUCCESS_PERCENT: f64 = 99.9995;

#[derive(Serialize, Deserialize)]
struct Days {
    capacity: f64,
    windows: Vec<Window>,
}

fn run(lab: &Lab) -> Result<Value, String> {
    let mut server = day::start(lab, "sync")?;
    let mut days = Days { capacity: PLAN.capacity(lab, &mut server)?, windows: Vec::new() };
    for day in 0..DAYS {
        days.windows.extend(PLAN.run(lab, &mut server, days.capacity, day)?);
    }
    server.stop()?;
    encode(&days)
}

fn render(results: &Value) -> Result<Section, String> {
    let Days { capacity, windows } = decode(results)?;
    let mut section = Section { comparisons: compare(&windows), ..Section::default() };
    section.paragraph(&format!(
        "In the paper, latency follows the daily load, and writes are slower than reads. The p99.9 is around \
         {PAPER_P999_MS} ms, an order of magnitude above the mean, and a typical SLA allows {PAPER_SLA_MS} ms. Here three \
         nodes with `--durability sync` serve GET and SET in equal parts for {DAYS} compressed days."
    ));
    let curve = |name, colour, micros: fn(&Window) -> f64| {
        let points: Vec<_> = windows.iter().map(|window| (window.day, micros(window) / 1e3)).collect();
        let values = || points.iter().map(|point| point.1);
        let row = format!("{name} | {} | {}", short(median(values())), short(max(values())));
        (row, Series::new(name, colour, Mark::Line, points))
    };
    let curves = [
        curve("write p99.9", RED, |window| window.write.p999),
        curve("read p99.9", BLUE, |window| window.read.p999),
        curve("write mean", AMBER, |window| window.write.mean),
        curve("read mean", GREEN, |window| window.read.mean),
    ];
    let (rows, mut series): (Vec<_>, Vec<_>) = curves.into_iter().unzip();
    series.push(Series::level("the paper's p99.9", PAPER_P999_MS, 0.0..max(windows.iter().map(|window| window.day))));
    let title = "Latency, ms (measured)".into();
    let chart = Chart { title, x_title: "", x: Scale::Linear, y: Scale::Log, series, height: 360 };
    section.plot("latency", "latency and load over days", plot::draw(&[chart, day::rate_chart(&windows, "days")], 1)?);
    section.table("ms | median window | worst window", rows);
    day::describe(&mut section, capacity, &Vec::from_iter(&windows));
    Ok(section)
}

fn compare(windows: &[Window]) -> Vec<Comparison> {
    let typical = |subject: &str, paper: f64, of: fn(&Latency) -> f64| {
        let read = median(windows.iter().map(|window| of(&window.read)));
        let write = median(windows.iter().map(|window| of(&window.write)));
        Comparison {
            subject: subject.into(),
            paper: format!("about {paper}"),
            ours: format!("{} / {}", short(read), short(write)),
            verdict: Verdict::NotComparable,
        }
    };
    let worst = max(windows.iter().map(|window| window.read.p999.max(window.write.p999) / 1e3));
    let replies: u64 = windows.iter().map(|window| window.read.count + window.write.count).sum();
    let requests = replies + windows.iter().map(|window| window.errors).sum::<u64>();
    let success = 100.0 * replies as f64 / requests as f64;
    vec![
        typical("p99.9 of reads / writes in the median window, ms", PAPER_P999_MS, |latency| latency.p999 / 1e3),
        typical("p99.9 over mean, reads / writes", PAPER_TAIL_FACTOR, |latency| latency.p999 / latency.mean),
        Comparison {
            subject: "p99.9 in the worst window, ms".into(),
            paper: format!("an SLA of {PAPER_SLA_MS}"),
            ours: short(worst),
            verdict: Verdict::NotComparable,
        },
        Comparison {
            subject: "successful requests".into(),
            paper: format!("{PAPER_SUCCESS_PERCENT} % in two years"),
            ours: format!("{success:.4} % of {}", grouped(requests)),
            verdict: Verdict::NotComparable,
        },
    ]
}
