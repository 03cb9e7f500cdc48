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

/// The page if only one panel has results.
fn page_of(name: &str, results: &Value) -> Result<Page, String> {
    page_over("", name, results)
}

fn page_over(published: &str, name: &str, results: &Value) -> Result<Page, String> {
    let record =
        || Record { origin: "commit abc; seed 7".into(), is_quick: false, seconds: 1, results: results.clone() };
    page::render(&PANELS, published, |panel| Ok((panel.name == name).then(record)))
}

fn verdicts(panel: &Panel, results: &Value) -> Vec<Verdict> {
    (panel.render)(results).unwrap().comparisons.iter().map(|comparison| comparison.verdict).collect()
}

#[test]
fn a_result_of_an_assumed_load_is_not_comparable() {
    for peak_ms in [4.0, 6.0] {
        let day = |night_ms, peak_ms| [window(500.0, night_ms, 20_000), window(4e3, peak_ms, 20_000)];
        let results = json!({ "capacity": 1e4, "sync": day(50.0, peak_ms), "interval": day(1.0, 1.0) });
        let page = page_of("buffering", &results).unwrap();
        let [(plot, _), (_, text)] = &page.files[..] else { panic!("one plot and the page") };
        assert!(text.contains(&format!("| 5 | {peak_ms:.2} | not comparable |")), "{text}");
        assert!(text.contains("in 0 of 0 comparisons. Another 1 "), "{text}");
        assert!(text.contains("**Figure 5, measured.**") && text.contains("commit abc; seed 7") && text.contains(plot));
        assert!(!page.is_complete && text.contains("Figure 4 has no results") && !text.contains("samples"));
    }
}

#[test]
fn one_slow_window_and_too_few_samples_are_reported() {
    let windows = [window(500.0, 2.0, 9_999), window(1e3, 2.0, 20_000), window(4e3, 301.0, 20_000)];
    let results = json!({ "capacity": 1e4, "windows": windows });
    assert_eq!(verdicts(&latency::PANEL, &results), [Verdict::NotComparable; 4]);
    assert_eq!((latency::PANEL.render)(&results).unwrap().comparisons[2].ours, "301");
    assert!((latency::PANEL.render)(&results).unwrap().body.contains("In 1 of 3 windows, a p99.9 rests on fewer"));
    assert_eq!([20_000.0, 3_000.0, 10.0].map(|rate| latency::PLAN.seconds_at(rate)), [5, 7, 10]);
}

#[test]
fn idle_nodes_are_out_of_balance_too() {
    assert_eq!(imbalance::percent_out_of_balance(&[85.0, 86.0, 114.0, 115.0]), 50.0);
}

fn carts(has_preset: bool, failed: u64, lost: u64) -> Value {
    let case = |has_preset: bool, has_faults: bool| {
        json!({
            "robots": 0, "has_faults": has_faults, "has_preset": has_preset, "store_merges": false, "updates": 100_000,
            "reads": [9, 1, 0, 0, 0], "failed": failed, "errors": { "INDOUBT": failed }, "lost": lost,
        })
    };
    json!({
        "nodes": 30, "link_us": 1, "policy": "preset cart", "carts": 1, "robot_carts": 1, "people_per_second": 1,
        "robot_per_second": 1, "fault_percent": 1, "cut_off": 1, "cases": [case(true, false), case(has_preset, true)],
    })
}

#[test]
fn only_the_cart_preset_has_a_target_for_failed_updates() {
    use Verdict::{NotComparable, TargetMet, TargetMissed};
    for (has_preset, failed, verdict) in [(true, 1, TargetMet), (true, 2, TargetMissed), (false, 2, NotComparable)] {
        assert_eq!(
            verdicts(&versions::PANEL, &carts(has_preset, failed, 0)),
            [NotComparable, NotComparable, verdict, TargetMet]
        );
    }
}

#[test]
fn a_lost_item_fails_the_command() {
    assert_eq!(page_of("versions", &carts(true, 0, 1)).unwrap().violations, ["2 acknowledged items were lost"]);
}

#[test]
fn panels_without_results_keep_their_published_parts() {
    let published = std::fs::read_to_string(shell::root().join("benches").join(page::FILE)).unwrap();
    assert_eq!(page::render(&PANELS, &published, |_| Ok(None)).unwrap().files[0].1, published);
    let page = page_over(&published, "versions", &carts(true, 0, 0)).unwrap();
    let [_, (_, text)] = &page.files[..] else { panic!("one plot and the page") };
    let changed = text.split("\n## ").skip(1).filter(|section| !published.contains(section));
    assert_eq!(Vec::from_iter(changed.filter_map(|section| section.lines().next())), ["Divergent versions"]);
    assert!(page.is_complete);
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
