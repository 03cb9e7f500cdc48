//! Plots of throughput and p99.9 over the time of a run: one row for each case, one line for each contestant.

use super::load::Report;
use super::results::{Results, Timeline};
use crate::paper::plot::{self, BLUE, Chart, GREEN, Mark, RED, Scale, Series};

/// A longer run has several seconds in each point.
const POINTS_MAX: usize = 120;
const HEIGHT: u32 = 260;

impl Timeline {
    /// The whole seconds of a run.
    pub(crate) fn of(case: &str, contestant: &str, report: &Report) -> Timeline {
        let seconds = || report.seconds.iter().filter(|second| second.partial_s.is_none());
        Timeline {
            case: case.into(),
            contestant: contestant.into(),
            throughput: seconds().map(|second| second.replies).collect(),
            p999_us: seconds().map(|second| second.p999).collect(),
        }
    }

    fn throughput_points(&self) -> Vec<(f64, f64)> {
        points(&self.throughput, |seconds| seconds.iter().sum::<u64>() as f64 / seconds.len() as f64)
    }

    /// Each point has the worst of its seconds, in milliseconds. So no stall is averaged away.
    fn p999_points(&self) -> Vec<(f64, f64)> {
        points(&self.p999_us, |seconds| seconds.iter().copied().fold(0.0, f64::max) / 1000.0)
    }
}

/// Joins consecutive seconds into points. Each stands at the end of its last second.
fn points<T>(seconds: &[T], join: impl Fn(&[T]) -> f64) -> Vec<(f64, f64)> {
    let step = seconds.len().div_ceil(POINTS_MAX).max(1);
    let point = |(index, chunk): (usize, &[T])| ((index * step + chunk.len()) as f64, join(chunk));
    seconds.chunks(step).enumerate().map(point).collect()
}

/// The plots as SVG; `None` if the suite has no timelines.
pub(crate) fn plots(results: &Results) -> Result<Option<String>, String> {
    let mut timelines: Vec<&Timeline> = results.timelines.iter().collect();
    timelines.sort_by_key(|timeline| &timeline.case);
    let mut charts = Vec::new();
    for case in timelines.chunk_by(|one, other| one.case == other.case) {
        charts.push(chart(case, "requests a second", Scale::Linear, Timeline::throughput_points));
        charts.push(chart(case, "p99.9 in ms", Scale::Log, Timeline::p999_points));
    }
    if charts.is_empty() { Ok(None) } else { plot::draw(&charts, 2).map(Some) }
}

fn chart(case: &[&Timeline], quantity: &str, y: Scale, points: fn(&Timeline) -> Vec<(f64, f64)>) -> Chart {
    let lines = case.iter().zip([BLUE, RED, GREEN].into_iter().cycle());
    Chart {
        title: format!("{}: {quantity}", case[0].case),
        x_title: "seconds",
        x: Scale::Linear,
        y,
        series: lines.map(|(line, colour)| Series::new(&line.contestant, colour, Mark::Curve, points(line))).collect(),
        height: HEIGHT,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::bench::results;

    #[test]
    fn a_long_run_keeps_its_mean_throughput_and_its_worst_second() {
        let mut timeline =
            Timeline { case: "A".into(), contestant: "one".into(), throughput: vec![10; 600], p999_us: vec![1e3; 600] };
        timeline.throughput[7] = 0;
        timeline.p999_us[7] = 900e3;
        assert_eq!(timeline.throughput_points()[..2], [(5.0, 10.0), (10.0, 8.0)]);
        assert_eq!(timeline.p999_points()[..2], [(5.0, 1.0), (10.0, 900.0)]);
        assert_eq!(timeline.p999_points().len(), POINTS_MAX);

        let mut results = results::example("any", &[], Vec::new());
        assert_eq!(plots(&results), Ok(None));
        results.timelines.push(timeline);
        assert!(plots(&results).unwrap().unwrap().contains("A: p99.9 in ms"));
    }
}
