//! Made-up logs of five nodes. Times are in milliseconds.

use super::*;
use crate::torture::conversation::Failure;
use crate::torture::workload::Attempt;

const MS: u64 = 1_000_000;

fn request(kind: Kind, times: [u64; 3]) -> Made {
    let [due_ns, begun_ns, done_ns] = times.map(|time| time * MS);
    Made { kind, attempt: Attempt::Write, due_ns, begun_ns, done_ns, failure: None, follows_read: false }
}

fn log(node: usize, made: &[Made]) -> Log {
    Log { nodes: vec![(0, node)], made: made.to_vec(), ..Log::default() }
}

/// Node 0 is killed after 10 s and cut off after 20 s. After 30 s it is split off together with node 1.
fn measure(log: Log) -> ServiceLevel {
    let [mut killed, mut cut, mut split] = [5; 3].map(Links::sound);
    killed.set_up(0, false);
    cut.set_cut(0, false, true, true);
    split.set_split(2, true);
    let mut reach = Reach::new(5, 2);
    for (at, name, links) in [(10_000, "kill", killed), (20_000, "cut-in", cut), (30_000, "split", split)] {
        reach.change(at * MS, links);
        reach.begin_phase(name.to_owned());
    }
    ServiceLevel::measure(&[log], &reach, 10.0)
}

#[test]
fn only_requests_that_the_design_can_serve_count() {
    for (node, kind, expected) in [
        (0, Kind::Cart, "none cut-in split"),
        (4, Kind::Cart, "none kill cut-in split"),
        (0, Kind::Queue, "none"),
        (4, Kind::Register, "none kill cut-in"),
    ] {
        let level = measure(log(node, &[5_000, 15_000, 25_000, 35_000].map(|at| request(kind, [at, at, at + 1]))));
        let counted: Vec<&str> = level.rows.iter().filter(|row| row.tally.due > 0).map(|row| &*row.fault).collect();
        assert_eq!(counted.join(" "), expected);
        assert_eq!(level.total.due + level.total.excluded, 4);
    }
}

#[test]
fn a_stall_makes_queued_and_unsent_requests_late() {
    let made = [[0, 0, 500], [100, 500, 501], [202, 501, 502], [600, 600, 2_000]];
    let first_unsent = Some(request(Kind::Cart, [700, 2_000, 2_000]));
    let total = measure(Log { first_unsent, ..log(1, &made.map(|times| request(Kind::Cart, times))) }).total;
    assert_eq!((total.due, total.late, total.failed, total.longest_ms), (14, 13, 0, 1_400.0));
}

#[test]
fn a_request_in_flight_belongs_to_the_fault_that_strikes_it() {
    let failure = Some(Failure::InDoubt("INDOUBT".into()));
    let level = measure(log(1, &[Made { failure, ..request(Kind::Queue, [9_999, 9_999, 11_000]) }]));
    let Row { fault, workload, tally } = &level.rows[0];
    assert_eq!(tally.cells(fault, workload), ["kill", "queue", "1", "1", "1", "1001", "0", "INDOUBT 1"]);
}

#[test]
fn the_backlog_of_a_dead_node_does_not_count_against_the_next_fault() {
    let made = [[19_000, 19_000, 21_000], [20_500, 21_000, 21_001], [22_000, 22_000, 22_001]];
    let total = measure(log(0, &made.map(|times| request(Kind::Cart, times)))).total;
    assert_eq!((total.due, total.late, total.excluded), (1, 0, 2));
}

#[test]
fn the_targets_are_inclusive_and_need_requests() {
    let is_met = |due, failed, late| Tally { due, failed, late, ..Tally::default() }.is_met();
    assert!(is_met(10_000, 1, 10));
    assert!(!is_met(10_000, 2, 0) && !is_met(10_000, 0, 11) && !is_met(0, 0, 0));
}
