//! Small clusters: the same numbers twice, stable, and fast enough.

use super::{Options, run};

#[test]
#[ignore = "slow"]
fn the_same_seed_gives_the_same_numbers() {
    for sizes in [vec![10], vec![50]] {
        let options = Options { sizes, rounds: 2, quiet_s: 20, ..Options::default() };
        let report = run(&options);
        assert_eq!(report, run(&options));
        assert!(report.is_stable(), "{report}");
        assert_ne!(report.rows, run(&Options { seed: 2, ..options }).rows, "another seed gives others");
        assert!(report.rows.iter().all(|row| row.events > 1000 && row.quiet.datagram_bytes > 100));
    }
}

#[test]
#[ignore = "slow"]
fn a_lossy_network_is_slower_but_nobody_is_taken_for_dead() {
    let options = Options { sizes: vec![20], rounds: 2, loss_per_million: 50_000, ..Options::default() };
    let report = run(&options);
    assert!(report.is_stable(), "{report}");
}

#[test]
fn the_text_and_the_json_show_every_curve() {
    let report = run(&Options { sizes: vec![3, 6], rounds: 1, quiet_s: 5, ..Options::default() });
    let text = report.to_string();
    let json = report.json().to_string();
    for chart in report.charts() {
        assert!(text.contains(chart.title) && json.contains(chart.title));
        assert!(chart.curves.iter().all(|curve| text.contains(curve.name) && json.contains(curve.name)));
    }
}
