//! Verdicts follow the results, and the page says where they come from.

use serde_json::{Value, json};

use super::page::{Page, Verdict};
use super::plot::{BLUE, Chart, Mark, Scale, Series};
use super::*;

fn window(rate: f64, p999_ms: f64, count: u64) -> Value {
    let latency = json!({ "count": count, "mean": 1e3, "p50": 1e3, "p99": 1e3, "p999": p999_ms * 1e3 });
    json!({
        "day": rate / 1e4, "rate": rate, "seconds": 5, "read": latency, "write": latency,
        "errors": 0, "is_generator_limited": false,
    })
}

fn model() -> Value {
    json!({
        "nodes": 30, "link_us": 1, "link_sigma": 1, "commit_us": 1, "commit_sigma": 1, "iteration_us": 1, "event_us": 1,
    })
}

/// The page if only one panel has results.
fn page_of(name: &str, results: &Value) -> Result<Page, String> {
    let record =
        || Record { origin: "commit abc; seed 7".into(), is_quick: false, seconds: 1, results: results.clone() };
    page::render(&PANELS, |panel| Ok((panel.name == name).then(record)))
}

fn verdicts(panel: &Panel, results: &Value) -> Vec<Verdict> {
    (panel.render)(results).unwrap().comparisons.iter().map(|comparison| comparison.verdict).collect()
}

#[test]
fn the_page_says_worse_only_if_buffering_gains_too_little_at_peak() {
    for (peak_ms, is_worse) in [(4.0, true), (6.0, false)] {
        let day = |night_ms, peak_ms| [window(500.0, night_ms, 20_000), window(4e3, peak_ms, 20_000)];
        let results = json!({ "capacity": 1e4, "sync": day(50.0, peak_ms), "interval": day(1.0, 1.0) });
        let page = page_of("buffering", &results).unwrap();
        let [(plot, _), (_, text)] = &page.files[..] else { panic!("one plot and the page") };
        assert_eq!([text.contains("**worse**"), text.contains("**Worse than the paper:**")], [is_worse; 2], "{text}");
        assert!(text.contains("**Figure 5, measured.**") && text.contains("commit abc; seed 7") && text.contains(plot));
        assert!(!page.is_complete && text.contains("Figure 4 has no results") && !text.contains("samples"));
    }
}

#[test]
fn one_slow_window_and_too_few_samples_are_reported() {
    use Verdict::{NoWorse, Worse};
    let windows = [window(500.0, 2.0, 9_999), window(1e3, 2.0, 20_000), window(4e3, 301.0, 20_000)];
    let results = json!({ "capacity": 1e4, "windows": windows });
    assert_eq!(verdicts(&latency::PANEL, &results), [NoWorse, NoWorse, Worse, NoWorse]);
    assert!((latency::PANEL.render)(&results).unwrap().body.contains("In 1 of 3 windows, a p99.9 rests on fewer"));
    assert_eq!([20_000.0, 3_000.0, 10.0].map(|rate| latency::PLAN.seconds_at(rate)), [5, 7, 10]);
}

#[test]
fn idle_nodes_are_out_of_balance_too() {
    assert_eq!(imbalance::percent_out_of_balance(&[85.0, 86.0, 114.0, 115.0]), 50.0);
}

#[test]
fn a_lost_item_fails_the_command() {
    let results = json!({
        "model": model(), "updates": 1, "carts": 1, "robot_carts": 1, "people_per_second": 1, "robot_per_second": 1,
        "fault_percent": 1, "cut_off": 1,
        "cases": [{ "robots": 0, "has_faults": false, "reads": [9, 0, 0, 0, 0], "failed": 0, "lost": 2 }],
    });
    assert_eq!(verdicts(&versions::PANEL, &results), [Verdict::NoWorse, Verdict::NoWorse, Verdict::Worse]);
    assert_eq!(page_of("versions", &results).unwrap().violations, ["2 acknowledged items were lost"]);
}

#[test]
fn unfinished_background_work_misses_its_target() {
    use Verdict::{TargetMet, TargetMissed};
    let slice = |p99_us| json!({ "throughput": 1, "p99_us": p99_us, "background_share": 0.5, "has_errors": false });
    let results = json!({ "hinted_keys": 1, "quiet": [slice(750)], "busy": [slice(900), slice(2_000), slice(2_001)] });
    assert_eq!(verdicts(&admission::PANEL, &results), [TargetMet, TargetMissed, TargetMissed]);
}

#[test]
fn results_of_another_format_name_their_panel() {
    for panel in &PANELS {
        assert!(page_of(panel.name, &json!({})).is_err_and(|error| error.starts_with(panel.name)));
    }
}

#[test]
fn a_log_axis_has_decades_and_leaves_out_zero() {
    let series = vec![Series::new("", BLUE, Mark::Line, [(0.0, 0.0), (1.0, 0.02), (2.0, 900.0), (3.0, f64::NAN)])];
    let chart = Chart { title: String::new(), x_title: "", x: Scale::Linear, y: Scale::Log, series, height: 300 };
    let svg = plot::draw(&[chart], 1).unwrap();
    assert_eq!(svg.matches("<circle").count(), 2);
    assert!(svg.contains("\n0.01\n") && svg.contains("\n1,000\n"), "{svg}");
}
