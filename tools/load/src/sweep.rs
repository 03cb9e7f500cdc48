//! Searches for the highest rate that meets a latency target.
//!
//! The rate doubles until a step misses the target, then the search bisects. A step misses if its p99.9 is above the
//! target, if there were errors, or if too few due requests were answered. Latencies include the generator's lateness,
//! so a step that meets the target passes regardless of it. A miss while the generator was the limit is inconclusive.
//!
//! Invariant: the answer is a rate that was really run and met the target.

use crate::report::{Report, Step};

/// Maximum number of doublings, and number of bisection steps.
const DOUBLINGS_MAX: u32 = 24;
const HALVINGS: u32 = 5;
/// Fraction of the due requests that must be answered. The number due in a short step is random.
const ANSWERED_PART: f64 = 0.99;

/// Searches from the rate `first`. Returns the steps, and the report of the best passing step or else of the first.
pub(crate) fn search<E>(
    first: f64,
    slo_us: f64,
    mut run_at: impl FnMut(f64) -> Result<Report, E>,
) -> Result<(Vec<Step>, Report), E> {
    let mut steps = Vec::new();
    let mut best: Option<Report> = None;
    let mut try_rate = |rate: f64, best: &mut Option<Report>| -> Result<bool, E> {
        let report = run_at(rate)?;
        let step = judge(rate, slo_us, &report);
        let met = step.met;
        steps.push(step);
        if met || best.is_none() {
            *best = Some(report);
        }
        Ok(met)
    };
    let mut good = 0.0;
    let mut bad = None;
    let mut rate = first;
    for _ in 0..DOUBLINGS_MAX {
        if !try_rate(rate, &mut best)? {
            bad = Some(rate);
            break;
        }
        good = rate;
        rate *= 2.0;
    }
    if let Some(mut bad) = bad {
        for _ in 0..HALVINGS {
            let rate = f64::midpoint(good, bad);
            if try_rate(rate, &mut best)? { good = rate } else { bad = rate }
        }
    }
    Ok((steps, best.expect("at least one rate was tried")))
}

fn judge(rate: f64, slo_us: f64, report: &Report) -> Step {
    let errors = report.errors.values().sum();
    let generator_limited = report.generator.limited.is_some();
    let answered = report.due > 0 && report.replies as f64 >= report.due as f64 * ANSWERED_PART;
    let met = errors == 0 && answered && report.latency.p999 <= slo_us;
    Step {
        rate,
        throughput: report.throughput,
        p50: report.latency.p50,
        p99: report.latency.p99,
        p999: report.latency.p999,
        errors,
        generator_limited,
        met,
        replies: report.replies,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::report::{FORMAT, Generator, Latency};

    fn report(throughput: f64, p999: f64) -> Report {
        Report {
            format: FORMAT,
            started_unix_ms: 0,
            command: Vec::new(),
            endpoint: String::new(),
            workload: String::new(),
            mode: "open".to_owned(),
            rate: None,
            connections: 1,
            pipeline: 1,
            threads: 1,
            keys: 1,
            elapsed_s: 1.0,
            due: 1,
            replies: 1,
            throughput,
            errors: std::collections::BTreeMap::new(),
            latency: Latency { p999, ..Latency::default() },
            operations: std::collections::BTreeMap::new(),
            seconds: Vec::new(),
            generator: Generator::default(),
            verification: None,
            sweep: Vec::new(),
            slo_us: None,
            traffic: None,
            first_errors: std::collections::BTreeMap::new(),
            outage_s: None,
            gave_up: false,
            values: None,
            hiccups: None,
        }
    }

    fn sweep(limit: f64) -> (Vec<Step>, Report) {
        let run =
            |rate: f64| Ok::<_, std::convert::Infallible>(report(rate, if rate <= limit { 900.0 } else { 5000.0 }));
        search(1000.0, 1000.0, run).unwrap()
    }

    #[test]
    fn finds_the_limit_within_the_last_gap() {
        for limit in [1000.0, 1700.0, 63_000.0, 1e6] {
            let (steps, best) = sweep(limit);
            assert!(best.throughput <= limit && best.throughput > limit * 0.9, "{limit}: {}", best.throughput);
            assert!(steps.iter().all(|step| step.met == (step.rate <= limit)));
        }
    }

    #[test]
    fn what_was_due_decides_and_not_the_rate_that_chance_made_of_it() {
        let few = Report { due: 15, replies: 15, ..report(150.0, 10.0) };
        assert!(judge(200.0, 1000.0, &few).met);
        assert!(!judge(200.0, 1000.0, &Report { replies: 14, ..few }).met);
    }

    #[test]
    fn says_when_nothing_met_the_target() {
        let (steps, _) = sweep(0.0);
        assert!(!steps.is_empty() && steps.iter().all(|step| !step.met));
    }

    #[test]
    fn a_late_generator_does_not_fail_a_rate_that_meets_the_target() {
        let generator = Generator { limited: Some("late".to_owned()), ..Generator::default() };
        let late = Report { generator, ..report(5000.0, 5000.0) };
        assert!(judge(5000.0, 50_000.0, &late).met);
        let missed = judge(5000.0, 1000.0, &late);
        assert!(!missed.met && missed.generator_limited);
    }
}
