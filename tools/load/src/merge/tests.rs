//! Tests of merging: sums by the wall clock, and the logs that are refused.

use serde_json::{Value, json};

use super::*;
use crate::clock::SECOND_NS;
use crate::tally::histogram;

const START_S: u64 = 1_790_000_000;

struct Files(tempfile::TempDir);

impl Files {
    fn new() -> Self {
        Self(tempfile::tempdir().unwrap())
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    /// Writes and returns a log of 15 lines. Each of its two seconds has 500 replies of this latency, a hiccup and an
    /// error.
    fn log(&self, name: &str, start_s: u64, operation: &str, latency_ns: u64) -> String {
        let mut log = Writer::create(&self.path(name), &[name.to_owned()]).unwrap();
        log.begin(start_s);
        for at in 0..2 {
            let mut interval = Interval { length_ns: SECOND_NS, errors: 1, ..Interval::new() };
            interval.all.record_n(latency_ns, 500).unwrap();
            interval.add_operation(operation, interval.all.clone());
            interval.hiccups.record(latency_ns / 2).unwrap();
            log.append(at, &interval);
        }
        log.finish(&[]).unwrap();
        std::fs::read_to_string(self.path(name)).unwrap()
    }

    /// Returns the text and the JSON, or the error without the directory.
    fn merge(&self, names: &[&str], output: &str) -> Result<(String, Value), String> {
        let logs = names.iter().map(|name| self.path(name)).collect();
        let options = Options { logs, hdr_log: Some(self.path(output)), json: Some(self.path("json")), quiet: false };
        let mut out = Vec::new();
        if let Err(error) = run(&options, &mut out) {
            assert!(out.is_empty(), "a merge that fails prints no result");
            return Err(error.to_string().replace(&format!("{}/", self.0.path().display()), ""));
        }
        Ok((
            String::from_utf8(out).unwrap(),
            serde_json::from_slice(&std::fs::read(self.path("json")).unwrap()).unwrap(),
        ))
    }

    fn merge_text(&self, text: impl AsRef<[u8]>) -> Result<Value, String> {
        std::fs::write(self.path("x"), text).unwrap();
        self.merge(&["x"], "out").map(|(_, json)| json)
    }
}

fn column(json: &Value, name: &str) -> Value {
    json["seconds"].as_array().unwrap().iter().map(|second| second[name].clone()).collect()
}

/// A latency as a report has it.
fn reported(ns: u64) -> f64 {
    histogram().highest_equivalent(ns) as f64 / 1000.0
}

#[test]
fn seconds_are_added_by_the_wall_clock() {
    let files = Files::new();
    files.log("late", START_S + 1, "odd name,", 9_000_000);
    files.log("early", START_S, "read", 100_000);
    files.log("apart", START_S + 100, "read", 100_000);
    let (text, json) = files.merge(&["late", "early"], "both").unwrap();
    let [fast, slow] = [100_000, 9_000_000].map(reported);
    assert_eq!(column(&json, "replies"), json!([500, 1000, 500]));
    assert_eq!(column(&json, "errors"), json!([1, 2, 1]));
    assert_eq!(column(&json, "p50"), json!([fast, fast, slow]));
    assert_eq!(column(&json, "p999"), json!([fast, slow, slow]));
    assert_eq!(column(&json, "too_few_samples"), json!([["p999"], [], ["p999"]]));
    assert_eq!(column(&json, "hiccup_max"), json!([50_000, 4_500_000, 4_500_000].map(reported)));
    assert_eq!(
        json!([json["started_unix_ms"], json["elapsed_s"], json["common_s"]]),
        json!([START_S * 1000, 3.0, 1.0])
    );
    assert_eq!(json["operations"]["odd_name_"]["count"], 1000);
    assert_eq!(json["logs"][1]["latency"]["max"], fast);
    for expected in [
        "   2 s      1000/s  errors 2  p50 100 µs  p99 9003 µs  max 9003 µs  p99.9 9003 µs  hiccup 4502 µs\n",
        "throughput    667/s\n",
        "warning: the generators ran together for only 1.0 of 3.0 s",
        "warning: the latencies leave out 4 requests",
    ] {
        assert!(text.contains(expected), "{expected:?} is not in:\n{text}");
    }

    let (text, in_steps) = files.merge(&["both", "apart"], "out").unwrap();
    assert!(text.contains("both: the generators ran together for only 1.0"), "{text}");
    let (_, at_once) = files.merge(&["early", "late", "apart"], "out").unwrap();
    assert_eq!(column(&at_once, "at"), json!([0, 1, 2, 100, 101]));
    for field in ["seconds", "latency", "operations", "hiccups", "errors", "throughput"] {
        assert_eq!(in_steps[field], at_once[field], "{field}");
    }
}

#[test]
fn a_run_counts_once_and_no_input_is_overwritten() {
    let files = Files::new();
    let text = files.log("a", START_S, "read", 100_000);
    std::fs::write(files.path("copy"), &text).unwrap();
    std::fs::hard_link(files.path("a"), files.path("link")).unwrap();
    files.merge(&["a"], "merged").unwrap();
    for again in ["a", "copy", "merged"] {
        let said = files.merge(&["a", again], "out").unwrap_err();
        assert_eq!(said, format!("{again}:3: this run is also in a, and would count twice"));
    }
    assert_eq!(files.merge(&["a"], "link").unwrap_err(), "--hdr-log would overwrite a");
    assert_eq!(files.merge(&["a"], "json").unwrap_err(), "--hdr-log would overwrite json");
    assert_eq!(std::fs::read_to_string(files.path("a")).unwrap(), text);
    assert!(files.merge(&["absent"], "out").unwrap_err().starts_with("absent cannot be read: "));
}

#[test]
fn line_ends_of_windows_and_a_byte_order_mark_change_nothing() {
    let files = Files::new();
    let text = files.log("a", START_S, "read", 100_000);
    let expected = files.merge_text(&text).unwrap();
    for variant in
        [format!("\u{feff}{}", text.replace('\n', "\r\n")), text.trim_end().to_owned(), format!("\n{text}\n")]
    {
        assert_eq!(files.merge_text(variant).unwrap(), expected);
    }
}

#[test]
fn a_bad_log_is_refused_by_its_line() {
    let files = Files::new();
    let text = files.log("a", START_S, "read", 100_000);
    let lines: Vec<_> = text.split_inclusive('\n').collect();
    let without = |line: usize| [&lines[..line - 1], &lines[line..]].concat().concat();
    for (bad, expected) in [
        (String::new(), "x:1: the file ends before its header"),
        ("{\n}".to_owned(), "x:1: this is no log of"),
        ("#".repeat(2 << 20), "x:1: this line is too long"),
        (without(3), "x:5: this is no log of"),
        (without(5), "x:5: the header has no BaseTime"),
        (without(7), "x:7: this line belongs to no second"),
        (without(11), "x:11: this line belongs to no second"),
        (without(12), "x:14: the log has 5 histograms, but"),
        (without(15), "x:14: the log is truncated"),
        (lines[..6].concat() + "#[End: 0 histograms]", "x:7: the log has no intervals"),
        (text.repeat(2), "x:16: this line follows the end"),
        (text.replace("\n1.000,", "\n0.000,"), "x:11: this second is repeated"),
        (text.replace("\n1.000,", "\n1.500,"), "x:11: this time is no whole second"),
        (text.replace("\n1.000,1.000", "\n1.000,5.000"), "x:11: this interval is longer"),
        (text.replace("\n1.000,", "\n1,000,"), "x:11: this line is neither"),
        (text.replace("Errors: 1", "Errors: -1"), "x:10: the number of errors"),
        (text.replace("Errors: 1]", "Errors: 1"), "x:10: this line is damaged"),
    ] {
        let said = files.merge_text(bad).unwrap_err();
        assert!(said.starts_with(expected), "{said:?} and not {expected:?}");
    }
    assert_eq!(files.merge_text(b"#\n\xff\xfe").unwrap_err(), "x:2: this line is not UTF-8 text");
    let repaired = without(15) + files.merge_text(without(15)).unwrap_err().split('`').nth(1).unwrap();
    assert_eq!(files.merge_text(repaired).unwrap()["replies"], 1000);
}

#[test]
fn a_cut_or_changed_histogram_is_never_misread() {
    let files = Files::new();
    let text = files.log("a", START_S, "read", 100_000);
    let expected = files.merge_text(&text).unwrap();
    let start = text.find("HIST").unwrap();
    let end = start + text[start..].find('\n').unwrap();
    for at in start..end {
        let cut = [&text[..at], &text[end..]].concat();
        assert_eq!(files.merge_text(cut).unwrap_err(), "x:7: the histogram is damaged or truncated");
        let mut changed = text.clone().into_bytes();
        changed[at] = if changed[at] == b'A' { b'B' } else { b'A' };
        match files.merge_text(changed) {
            Ok(json) => assert_eq!(json, expected, "byte {at}"),
            Err(said) => assert_eq!(said, "x:7: the histogram is damaged or truncated"),
        }
    }
}
