//! The whole load generator against a server that is sound, slow, wrong, or gone.

use std::time::Duration;

use crate::support::{Faults, Server, number, run, run_on, run_with};

#[test]
fn a_count_of_requests_is_made_and_verified() {
    let server = Server::start(Faults::default());
    for (mix, options) in
        [("a", ""), ("d", "--threads 2"), ("f", "--pipeline 8"), ("mixed", "--key-bytes 20-40 --value-bytes 20-300")]
    {
        let options = format!(
            "--closed --connections 4 --keys 100 --count 3000 --warm-up 0s --verify --workload {mix} {options}"
        );
        let (output, report) = run(server.port, &options);
        assert_eq!(output.status.code(), Some(0), "{options}: {}", String::from_utf8_lossy(&output.stdout));
        assert_eq!((number(&report, "/due"), number(&report, "/replies")), (3000.0, 3000.0), "{options}");
        assert!(number(&report, "/verification/checked") > 1000.0);
        assert!(number(&report, "/verification/keys_at_end") >= 100.0);
        assert!(number(&report, "/latency/p999") >= number(&report, "/latency/p50"));
    }
}

#[test]
fn what_the_server_loses_or_damages_fails_the_run() {
    let forgets = Faults { forgets: Some(50), ..Faults::default() };
    let flips = Faults { flips: Some(50), ..Faults::default() };
    for (faults, found) in [(forgets, "/verification/lost"), (flips, "/verification/mismatches")] {
        let server = Server::start(faults);
        let (output, report) =
            run(server.port, "--closed --connections 4 --keys 200 --count 3000 --warm-up 0s --verify");
        assert_eq!(output.status.code(), Some(3), "{}", String::from_utf8_lossy(&output.stdout));
        assert!(number(&report, found) > 10.0, "{found} in {report}");
        assert!(String::from_utf8_lossy(&output.stdout).contains("FAILED"));
    }
}

/// An error is an answer: it leaves no doubt behind which a lost write could hide.
#[test]
fn refused_writes_do_not_hide_lost_ones() {
    let server = Server::start(Faults { refuses: Some(2), forgets: Some(5), ..Faults::default() });
    let options = "--closed --connections 1 --keys 1 --count 400 --warm-up 0s --verify --workload a";
    let (output, report) = run(server.port, options);
    assert_eq!(output.status.code(), Some(3), "{}", String::from_utf8_lossy(&output.stdout));
    assert!(number(&report, "/verification/lost") > 5.0 && number(&report, "/errors/OOM") > 50.0, "{report}");
}

#[test]
fn an_unoptimised_server_gets_a_warning() {
    let [fast, slow] =
        [false, true].map(|is_unoptimised| Server::start(Faults { is_unoptimised, ..Faults::default() }));
    let said = |endpoints: &str| {
        let (output, _) = run_on(endpoints, "--closed --connections 2 --workload set --count 10 --warm-up 0s", &[]);
        assert_eq!(output.status.code(), Some(0), "{output:?}");
        String::from_utf8(output.stderr).unwrap()
    };
    assert_eq!(said(&format!("127.0.0.1:{}", fast.port)), "");
    let warning = said(&format!("127.0.0.1:{},127.0.0.1:{}", fast.port, slow.port));
    assert!(warning.contains(&format!("127.0.0.1:{} was built without optimisation", slow.port)), "{warning}");
}

#[test]
fn errors_are_counted_by_kind() {
    let server = Server::start(Faults { refuses: Some(10), ..Faults::default() });
    let (output, report) = run(server.port, "--closed --connections 2 --workload set --count 1000 --warm-up 0s");
    assert_eq!(output.status.code(), Some(0));
    assert_eq!(number(&report, "/errors/OOM"), 100.0);
    assert_eq!(number(&report, "/replies"), 900.0);
}

#[test]
fn a_write_that_waits_is_done_when_its_copies_are_there() {
    let server = Server::start(Faults { refuses: Some(10), copies_less: Some(9), ..Faults::default() });
    let options = "--closed --connections 2 --pipeline 3 --workload set --count 1000 --warm-up 0s --wait 2";
    let (output, report) = run(server.port, options);
    assert_eq!(output.status.code(), Some(0));
    // A WAIT behind a write that was refused counts for nothing, whatever it says.
    assert_eq!((server.requests(), server.waits(), number(&report, "/errors/OOM")), (2000, 1000, 100.0), "{report}");
    let few = number(&report, "/errors/too-few-copies");
    assert!((90.0..=111.0).contains(&few) && number(&report, "/replies") + few == 900.0, "{report}");
}

#[test]
fn lost_connections_come_back_and_lose_no_acknowledged_write() {
    let server = Server::start(Faults { closes: Some(500), ..Faults::default() });
    let (output, report) = run(
        server.port,
        "--rate 4000 --connections 4 --keys 50 --workload a --duration 2s --warm-up 0s --verify --pipeline 4",
    );
    // The preload may meet a lost connection too, which ends the run with that reason.
    if output.status.code() == Some(1) {
        return assert!(String::from_utf8_lossy(&output.stderr).contains("before the run"));
    }
    assert_eq!(output.status.code(), Some(0), "{}", String::from_utf8_lossy(&output.stdout));
    assert!(number(&report, "/errors/connection-lost") > 0.0);
    assert!(number(&report, "/replies") > 100.0);
}

#[test]
fn a_server_that_dies_leaves_a_report() {
    let server = Server::start(Faults { dies: Some(2000), ..Faults::default() });
    let (output, report) = run(server.port, "--rate 4000 --connections 4 --duration 2s --warm-up 0s --timeout 200ms");
    assert_eq!(output.status.code(), Some(0));
    let errors: f64 =
        report["errors"].as_object().expect("by kind").values().filter_map(serde_json::Value::as_f64).sum();
    assert!(number(&report, "/errors/not-connected") > 1000.0, "{report}");
    assert_eq!(number(&report, "/replies") + errors, number(&report, "/due"));
    assert!(server.requests() >= 2000);
}

/// A closed loop has nothing that would make it wait for a server that has gone.
#[test]
fn a_closed_loop_ends_when_its_server_has_died() {
    let server = Server::start(Faults { dies: Some(100), ..Faults::default() });
    let began = std::time::Instant::now();
    let (output, report) = run(server.port, "--closed --connections 4 --duration 1s --warm-up 0s --timeout 200ms");
    assert_eq!(output.status.code(), Some(0));
    assert!(began.elapsed() < Duration::from_secs(60), "it did not end by itself");
    let errors: f64 =
        report["errors"].as_object().expect("by kind").values().filter_map(serde_json::Value::as_f64).sum();
    assert!((1.0..10_000.0).contains(&errors), "{report}");
}

#[test]
fn nobody_there_is_said_before_anything_is_sent() {
    let free = std::net::TcpListener::bind("127.0.0.1:0").expect("a port").local_addr().expect("bound").port();
    let (output, report) = run(free, "--rate 10");
    assert_eq!((output.status.code(), report.is_null()), (Some(1), true));
    assert!(String::from_utf8_lossy(&output.stderr).contains("no server answers"));
    let (output, _) = run(free, "");
    assert!(String::from_utf8_lossy(&output.stderr).contains("--rate"));
}

/// No coordinated omission: everything that was due during the pause waited for its end.
#[test]
fn a_pause_shows_at_its_full_length_in_an_open_loop() {
    let pause = Duration::from_millis(400);
    let server = Server::start(Faults { pauses: Some((1000, pause)), ..Faults::default() });
    let (output, report) = run(server.port, "--rate 2000 --connections 4 --duration 2s --warm-up 0s");
    assert_eq!(output.status.code(), Some(0));
    let (p90, p999) = (number(&report, "/latency/p90"), number(&report, "/latency/p999"));
    assert!(p999 > 380_000.0, "p99.9 is {p999} µs");
    assert!(p90 > 100_000.0, "a fifth of the requests were due in the pause, yet p90 is {p90} µs");
}

#[test]
#[ignore = "slow"]
fn a_search_ends_with_a_rate_that_met_the_target() {
    let server = Server::start(Faults::default());
    let (output, report) = run(
        server.port,
        "--rate 200 --slo 10s --timeout 500ms --connections 2 --duration 100ms --warm-up 0s --keys 100",
    );
    assert_eq!(output.status.code(), Some(0), "{output:?}");
    let steps = report["sweep"].as_array().expect("steps");
    assert!(steps.len() > 1);
    let best =
        steps.iter().filter(|step| step["met"] == true).filter_map(|step| step["rate"].as_f64()).fold(0.0, f64::max);
    assert_eq!(number(&report, "/rate"), best, "{report}");
}

#[test]
fn verification_fails_if_the_keys_cannot_be_read() {
    let server = Server::start(Faults { dies: Some(21), ..Faults::default() });
    let options = "--closed --connections 1 --keys 20 --count 5 --warm-up 0s --timeout 200ms --verify";
    let (output, report) = run(server.port, options);
    assert_eq!(output.status.code(), Some(3), "{report}");
    assert_eq!((number(&report, "/verification/keys_at_end"), number(&report, "/verification/unread")), (0.0, 20.0));
    assert!(String::from_utf8_lossy(&output.stdout).contains("20 keys could not be read"));
}

#[test]
fn a_cluster_run_follows_the_slots_of_a_silent_node_to_a_new_one() {
    let silent = Server::start(Faults { pauses: Some((5, Duration::from_secs(100))), ..Faults::default() });
    let [seed, successor] = [Faults::default(); 2].map(Server::start);
    seed.announce(&[[seed.port, silent.port], [seed.port, successor.port]]);
    let options = "--cluster --closed --connections 2 --count 500 --duration 60s --warm-up 0s";
    let (_, report) = run(seed.port, options);
    assert!(successor.requests() > 100 && number(&report, "/replies") > 400.0, "{report}");
    assert!(number(&report, "/errors/slot-moved") > 0.0);
}

#[test]
fn connections_are_spread_over_several_endpoints() {
    let servers = [Faults::default(); 3].map(Server::start);
    let endpoints = servers.each_ref().map(|server| format!("127.0.0.1:{}", server.port)).join(",");
    let (output, report) = run_on(&endpoints, "--closed --connections 3 --count 300 --warm-up 0s", &[]);
    assert_eq!((output.status.code(), number(&report, "/replies")), (Some(0), 300.0));
    assert!(servers.iter().all(|server| server.requests() > 0));
    let (output, _) = run_on(&format!("{endpoints},"), "--closed --count 1", &[]);
    assert!(!output.status.success() && String::from_utf8_lossy(&output.stderr).contains("HOST:PORT"));
}

#[test]
fn hits_misses_and_bytes_are_counted_without_the_preload() {
    let server = Server::start(Faults::default());
    for (preload, hits, reply_bytes) in [("", 0.0, 5.0), ("--preload", 50.0, 108.0)] {
        let options = format!("--closed --connections 2 --workload get --keys 9 --count 50 --warm-up 0s {preload}");
        let (_, report) = run(server.port, &options);
        assert_eq!((number(&report, "/traffic/hits"), number(&report, "/traffic/misses")), (hits, 50.0 - hits));
        let per_request = |path| (number(&report, path) / number(&report, "/throughput")).round();
        assert_eq!(per_request("/traffic/sent_bytes_per_s"), 36.0);
        assert_eq!(per_request("/traffic/received_bytes_per_s"), reply_bytes);
    }
}

#[test]
fn a_template_counts_as_one_request_in_its_ratio() {
    let server = Server::start(Faults::default());
    let options = "--closed --connections 2 --pipeline 4 --count 400 --warm-up 0s --key-prefix my: \
                   --command-ratio 3 --command-ratio 1 --command-key-pattern S --command-key-pattern R";
    let (_, report) = run_with(server.port, options, &["SET __key__ __data__; GET __same_key__", "BAD; BAD"]);
    let replies = number(&report, "/operations/set+get/count");
    assert!((260.0..340.0).contains(&replies), "{report}");
    assert_eq!((number(&report, "/traffic/hits"), number(&report, "/errors/ERR")), (replies, 400.0 - replies));
    assert_eq!(server.requests(), 800);
    assert!((0..260).all(|key| server.has(&format!("my:{key:012}"))));
}

#[test]
fn a_counted_run_lasts_until_its_last_reply() {
    let server = Server::start(Faults { pauses: Some((1, Duration::from_millis(500))), ..Faults::default() });
    let (_, report) = run(server.port, "--closed --connections 1 --pipeline 4 --count 4 --warm-up 0s --timeout 60s");
    assert_eq!(number(&report, "/replies"), 4.0);
    assert!(number(&report, "/throughput") <= 8.0, "{report}");
}

#[test]
fn an_open_loop_lasts_until_its_backlog_is_answered() {
    let server = Server::start(Faults { pauses: Some((1, Duration::from_secs(2))), ..Faults::default() });
    let (_, report) = run(server.port, "--rate 200 --connections 1 --duration 500ms --warm-up 0s --timeout 60s");
    assert!(number(&report, "/replies") > 0.0 && number(&report, "/elapsed_s") > 1.9, "{report}");
}

#[test]
fn an_unused_option_is_a_warning() {
    let server = Server::start(Faults::default());
    let (output, _) = run(server.port, "--closed --connections 1 --count 4 --warm-up 0s --workload a --gets 9");
    assert!(output.status.success());
    assert!(String::from_utf8_lossy(&output.stderr).contains("warning: --gets: has no effect"), "{output:?}");
}

#[test]
fn the_wait_for_the_last_replies_has_its_own_seconds() {
    let server = Server::start(Faults { pauses: Some((1, Duration::from_millis(1900))), ..Faults::default() });
    let (_, report) = run(server.port, "--closed --connections 1 --count 1 --warm-up 0s --timeout 60s");
    let seconds = report["seconds"].as_array().expect("seconds");
    assert_eq!(number(&report, "/seconds/0/replies"), 0.0, "{report}");
    assert!(seconds.len() > 1 && seconds[seconds.len() - 1]["partial_s"].is_f64(), "{report}");
}

#[test]
fn errors_are_a_warning_and_fail_the_run_only_above_a_given_share() {
    let server = Server::start(Faults { refuses: Some(10), ..Faults::default() });
    for (limit, status) in [("", 0), ("--max-errors 100", 0), ("--max-errors 9.5", 4)] {
        let options = format!("--closed --connections 1 --workload set --count 100 --warm-up 0s {limit}");
        let (output, _) = run(server.port, &options);
        let text = String::from_utf8_lossy(&output.stdout);
        assert_eq!(output.status.code(), Some(status), "{output:?}");
        assert!(text.contains("warning: of 100 requests, 10 (10.00 %) failed"), "{text}");
        assert!(text.contains("warning: first OOM error: OOM command not allowed\n"), "{text}");
    }
}

#[test]
fn the_outage_of_a_closed_loop_is_measured_in_time() {
    let server = Server::start(Faults { dies: Some(100), ..Faults::default() });
    let (output, report) = run(server.port, "--closed --connections 1 --count 120 --warm-up 0s --max-errors 20");
    assert!(number(&report, "/replies") == 99.0 && number(&report, "/outage_s") > 0.0, "{report}");
    assert!(String::from_utf8_lossy(&output.stdout).contains("warning: no request succeeded for"), "{output:?}");
    let is_above = number(&report, "/outage_s") > 0.2 * number(&report, "/elapsed_s");
    assert_eq!(output.status.code(), Some(if is_above { 4 } else { 0 }), "{report}");
}

#[test]
fn a_search_fails_if_no_rate_meets_the_target() {
    let server = Server::start(Faults::default());
    let (output, _) = run(server.port, "--rate 1000 --slo 1us --connections 1 --duration 50ms --warm-up 0s");
    assert_eq!(output.status.code(), Some(4), "{output:?}");
}

#[test]
fn a_counted_run_gives_up_on_a_dead_or_silent_server() {
    let dies = Faults { dies: Some(10), ..Faults::default() };
    let pauses = Faults { pauses: Some((10, Duration::from_secs(100))), ..Faults::default() };
    for faults in [dies, pauses] {
        let server = Server::start(faults);
        let (output, report) = run(server.port, "--closed --connections 1 --count 2000 --warm-up 0s --timeout 100ms");
        assert_eq!((output.status.code(), report["gave_up"].as_bool()), (Some(1), Some(true)), "{output:?}");
        assert!(String::from_utf8_lossy(&output.stderr).contains("gave up"), "{output:?}");
    }
}

#[test]
fn a_rate_beyond_the_generator_ends_at_the_timeout_and_counts_what_was_not_sent() {
    let server = Server::start(Faults::default());
    let (_, report) =
        run(server.port, "--rate 1000000000 --connections 1 --duration 100ms --warm-up 0s --timeout 100ms");
    let errors: f64 =
        report["errors"].as_object().expect("by kind").values().filter_map(serde_json::Value::as_f64).sum();
    assert_eq!(number(&report, "/replies") + errors, number(&report, "/due"));
    assert!(number(&report, "/errors/unsent") > 9e7 && report["generator"]["limited"].is_string(), "{report}");
}

#[test]
fn values_differ_and_have_the_padding_of_their_ratio() {
    for (options, templates, padding) in [
        ("--preload", &[][..], 0),
        ("--verify --compression-ratio 4", &[], 150),
        ("--compression-ratio 2 --command-key-pattern S", &["SET __key__ __data__"], 110),
    ] {
        let server = Server::start(Faults::default());
        let all = format!(
            "--closed --connections 2 --threads 2 --keys 100 --count 200 --warm-up 0s --value-bytes 220 {options}"
        );
        let (output, report) = run_with(server.port, &all, templates);
        assert_eq!(output.status.code(), Some(0), "{output:?}");
        assert!(report["values"].as_str().is_some_and(|values| values.starts_with("distinct")), "{report}");
        let values = server.values();
        let bodies: std::collections::BTreeSet<_> = values.iter().map(|value| &value[20..]).collect();
        assert_eq!(bodies.len(), 100, "{options}");
        let dots = |value: &Vec<u8>| value.iter().rev().take_while(|byte| **byte == b'.').count();
        assert_eq!(values.iter().map(dots).min(), Some(padding), "{options}");
    }
}
