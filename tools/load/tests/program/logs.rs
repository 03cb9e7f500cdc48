//! Interval logs of real runs, and their merge.

use std::collections::BTreeMap;
use std::process::Command;
use std::time::{SystemTime, UNIX_EPOCH};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use hdrhistogram::Histogram;
use hdrhistogram::serialization::Deserializer;
use hdrhistogram::serialization::interval_log::{IntervalLogIterator, LogEntry};

use crate::support::{Faults, Server, number, run};

const LOAD: &str = "--closed --connections 2 --threads 2 --count 1500 --warm-up 0s --timeout 60s";

#[test]
fn the_library_reads_a_log_and_finds_the_figures_of_the_report() {
    let server = Server::start(Faults::default());
    let directory = tempfile::tempdir().expect("a temporary directory");
    let path = directory.path().join("run.hlog");
    let before = SystemTime::now();
    let (output, report) = run(server.port, &format!("{LOAD} --hdr-log {}", path.display()));
    assert_eq!(output.status.code(), Some(0), "{output:?}");

    let mut sums: BTreeMap<String, Histogram<u64>> = BTreeMap::new();
    for entry in IntervalLogIterator::new(&std::fs::read(path).expect("a log")) {
        match entry.expect("a line of the standard format") {
            LogEntry::StartTime(time) | LogEntry::BaseTime(time) => {
                assert!((before..SystemTime::now()).contains(&(UNIX_EPOCH + time)) && time.subsec_nanos() == 0);
            }
            LogEntry::Interval(interval) => {
                let bytes = STANDARD.decode(interval.encoded_histogram()).expect("Base64");
                let histogram: Histogram<u64> = Deserializer::new().deserialize(&mut &bytes[..]).expect("a histogram");
                let tag = interval.tag().map_or("", |tag| tag.as_str()).to_owned();
                *sums.entry(tag).or_insert_with(|| Histogram::new_from(&histogram)) += &histogram;
            }
        }
    }
    assert_eq!(Vec::from_iter(sums.keys()), ["", "HICCUP", "read", "update"]);
    assert_eq!(sums[""].len(), 1500);
    for (sum, place) in sums.values().zip(["latency", "hiccups", "operations/read", "operations/update"]) {
        assert_eq!(sum.len() as f64, number(&report, &format!("/{place}/count")));
        let p99_ns = (number(&report, &format!("/{place}/p99")) * 1000.0).round();
        assert_eq!(sum.value_at_quantile(0.99) as f64, p99_ns);
    }
}

#[test]
fn a_merge_has_the_requests_of_all_generators() {
    let server = Server::start(Faults { refuses: Some(10), ..Faults::default() });
    let directory = tempfile::tempdir().expect("a temporary directory");
    let [a, b] = ["a", "b"].map(|name| {
        run(server.port, &format!("{LOAD} --workload set --hdr-log {}", directory.path().join(name).display())).1
    });
    let merge = |arguments: &str| {
        let mut command = Command::new(env!("CARGO_BIN_EXE_annulus-load"));
        command.arg("merge").args(arguments.split(' ')).current_dir(directory.path()).output().expect("it starts")
    };
    let output = merge("a b --json sum.json");
    assert_eq!(output.status.code(), Some(0), "{output:?}");
    let json = std::fs::read(directory.path().join("sum.json")).expect("a report");
    let sum: serde_json::Value = serde_json::from_slice(&json).expect("JSON");
    assert_eq!((number(&sum, "/replies"), number(&sum, "/errors")), (2700.0, 300.0));
    assert_eq!((&sum["logs"][0]["latency"], &sum["logs"][1]["latency"]), (&a["latency"], &b["latency"]));
    assert_eq!(number(&sum, "/latency/max"), number(&a, "/latency/max").max(number(&b, "/latency/max")));

    for (arguments, reason) in [("a b ./a", "./a:3: this run is also in a"), ("a --tls", "connects to no server")] {
        let output = merge(arguments);
        assert_eq!((output.status.code(), output.stdout.len()), (Some(1), 0), "{output:?}");
        assert!(String::from_utf8_lossy(&output.stderr).contains(reason), "{output:?}");
    }
}

#[test]
fn a_log_that_cannot_be_written_is_refused_before_the_run() {
    let server = Server::start(Faults::default());
    let directory = tempfile::tempdir().expect("a temporary directory");
    let (output, _) = run(server.port, &format!("{LOAD} --hdr-log {}", directory.path().join("absent/log").display()));
    assert_eq!((output.status.code(), server.requests()), (Some(1), 0));
    assert!(String::from_utf8_lossy(&output.stderr).contains("absent/log cannot be written"), "{output:?}");
    assert_eq!(run(server.port, "--slo 1s --hdr-log unused").0.status.code(), Some(2));
}
