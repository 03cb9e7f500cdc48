//! The totals of a soak, from the JSON reports of its loads.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Instant;

use serde_json::Value;

use super::events::Event;

#[derive(Default)]
struct Writes {
    acknowledged: u64,
    lost: u64,
    /// Resurrected, duplicated or invented values, diverged keys, and histories that break a guarantee.
    wrong: u64,
}

#[derive(Default)]
struct Requests {
    due: u64,
    failed: u64,
    late: u64,
    longest_ms: f64,
}

pub(super) struct Report {
    began: Instant,
    phases: usize,
    /// By workload.
    writes: BTreeMap<String, Writes>,
    /// By event.
    requests: BTreeMap<String, Requests>,
    /// The time in which no node was restarted.
    pub(super) steady: Option<(Instant, Instant)>,
    pub(super) keys_rechecked: usize,
    pub(super) backups: usize,
    pub(super) keys_restored: usize,
}

fn count(json: &Value, name: &str) -> u64 {
    json[name].as_u64().unwrap_or_else(|| panic!("the report has no number {name}"))
}

fn fields(json: &Value) -> impl Iterator<Item = (&String, &Value)> {
    json.as_object().expect("the report has this map").iter()
}

impl Report {
    pub(super) fn new() -> Self {
        Self {
            began: Instant::now(),
            phases: 0,
            writes: BTreeMap::new(),
            requests: BTreeMap::new(),
            steady: None,
            keys_rechecked: 0,
            backups: 0,
            keys_restored: 0,
        }
    }

    /// Prints a line of progress.
    pub(super) fn say(&self, text: &str) {
        let seconds = self.began.elapsed().as_secs();
        println!("{:3}:{:02}  {text}", seconds / 60, seconds % 60);
    }

    /// Returns the phase's number.
    pub(super) fn begin_phase(&mut self, event: Event) -> usize {
        self.phases += 1;
        self.say(&format!("phase {}: {}", self.phases, event.name()));
        self.phases
    }

    fn add(&mut self, workload: &str, acknowledged: u64, lost: u64, wrong: u64) {
        let writes = self.writes.entry(workload.to_owned()).or_default();
        writes.acknowledged += acknowledged;
        writes.lost += lost;
        writes.wrong += wrong;
    }

    pub(super) fn add_durability(&mut self, event: Event, json: &Value) {
        for (workload, verdict) in fields(&json["verdicts"]) {
            let wrong = ["resurrected", "duplicated", "invented", "diverged"].map(|name| count(verdict, name));
            self.add(workload, count(verdict, "acknowledged"), count(verdict, "lost"), wrong.iter().sum());
        }
        let (total, requests) = (&json["service_level"]["total"], self.requests.entry(event.name()).or_default());
        requests.due += count(total, "due");
        requests.failed += count(total, "failed");
        requests.late += count(total, "late");
        requests.longest_ms = requests.longest_ms.max(total["longest_ms"].as_f64().expect("it is a number"));
    }

    pub(super) fn add_history(&mut self, json: &Value) {
        let violations = fields(&json["violated"]).filter_map(|(_, rounds)| rounds.as_u64()).sum();
        self.add(json["workload"].as_str().expect("it has a name"), count(json, "acknowledged"), 0, violations);
    }

    pub(super) fn add_jobs(&mut self, json: &Value) {
        self.add(json["library"].as_str().expect("it has a name"), count(json, "acknowledged"), count(json, "lost"), 0);
    }
}

impl fmt::Display for Report {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(out, "{:<22}{:>13}{:>7}{:>7}", "workload", "acknowledged", "lost", "wrong")?;
        for (workload, Writes { acknowledged, lost, wrong }) in &self.writes {
            writeln!(out, "{workload:<22}{acknowledged:>13}{lost:>7}{wrong:>7}")?;
        }
        let Self { keys_rechecked, backups, keys_restored, .. } = self;
        writeln!(out, "{keys_rechecked} keys were unchanged after later phases")?;
        writeln!(out, "{backups} backups; {keys_restored} keys were restored equal\n")?;
        writeln!(
            out,
            "{:<22}{:>13}{:>13}{:>16}{:>12}",
            "event", "requests", "succeeded %", "within 300 ms %", "longest ms"
        )?;
        for (event, Requests { due, failed, late, longest_ms }) in &self.requests {
            let [succeeded, in_time] =
                [failed, late].map(|missed| 100.0 * (due - missed) as f64 / (*due).max(1) as f64);
            writeln!(out, "{event:<22}{due:>13}{succeeded:>13.3}{in_time:>16.3}{longest_ms:>12.0}")?;
        }
        Ok(())
    }
}
