//! The result of the consistency workload, as text and as JSON.

use std::collections::BTreeMap;
use std::io::{self, Write};

use annulus_history::{Level, Statistics, Violation};
use serde::Serialize;

use crate::torture::client::Shared;
use crate::torture::faults;

/// The number of violations that the JSON report lists.
const LISTED_MAX: usize = 100;

/// The totals over all rounds. The counts of operations and keys cover the rounds without a violation.
#[derive(Debug, Default, Serialize)]
pub(crate) struct Report {
    run: String,
    seed: u64,
    workload: &'static str,
    level: &'static str,
    nodes: usize,
    /// The duration of the load in seconds.
    pub elapsed_s: f64,
    faults: BTreeMap<&'static str, u64>,
    /// The error that ended the fault driver early.
    fault_driver: Option<String>,
    rounds: u64,
    /// The rounds of transactions whose final reads never succeeded.
    pub unread_rounds: usize,
    acknowledged: u64,
    refused: u64,
    in_doubt: u64,
    messages: u64,
    keys: u64,
    undecided: u64,
    /// The number of rounds that broke each guarantee.
    violated: BTreeMap<String, u64>,
    /// The first violations, and the first of each guarantee.
    violations: Vec<Finding>,
}

#[derive(Debug, Serialize)]
struct Finding {
    /// The seed of the round.
    seed: u64,
    key: String,
    guarantee: String,
    excerpt: String,
}

impl Report {
    /// A report without rounds.
    pub(crate) fn new(shared: &Shared, settings: &super::Settings) -> Self {
        let workload = match (settings.has_bank, settings.has_list_append) {
            (false, false) => "consistency",
            (true, false) => "bank",
            (false, true) => "list-append",
            (true, true) => "bank and list-append",
        };
        let level = match settings.level {
            Level::Strict => "strict",
            Level::LastWriterWins => "last-writer-wins",
            Level::Sloppy => "sloppy",
            Level::Lossy => "lossy",
        };
        Self {
            run: shared.keys.run.clone(),
            seed: shared.seed,
            workload,
            level,
            nodes: shared.endpoints.len(),
            ..Self::default()
        }
    }

    /// Adds the checker's result for one round.
    pub(crate) fn add_round(&mut self, seed: u64, result: Result<Statistics, Violation>) {
        self.rounds += 1;
        match result {
            Ok(statistics) => {
                self.acknowledged += statistics.acknowledged;
                self.refused += statistics.refused;
                self.in_doubt += statistics.in_doubt;
                self.messages += statistics.messages;
                self.keys += statistics.keys;
                self.undecided += statistics.undecided;
            }
            Err(Violation { key, guarantee, excerpt }) => {
                let count = self.violated.entry(guarantee.to_string()).or_default();
                *count += 1;
                if *count == 1 || self.violations.len() < LISTED_MAX {
                    self.violations.push(Finding { seed, key, guarantee: guarantee.to_string(), excerpt });
                }
            }
        }
    }

    /// Adds the fault driver's result.
    pub(crate) fn with_faults(self, done: faults::Done) -> Self {
        Self { faults: done.counts, fault_driver: done.failure, ..self }
    }

    /// Whether the run shows that the contract held.
    pub(crate) fn passed(&self) -> bool {
        self.failure().is_none()
    }

    fn failure(&self) -> Option<String> {
        let violated: u64 = self.violated.values().sum();
        if violated > 0 {
            Some(format!("{violated} of {} rounds break the contract", self.rounds))
        } else if self.unread_rounds > 0 {
            Some(format!("the keys of {} rounds cannot be read after the faults", self.unread_rounds))
        } else if self.acknowledged == 0 || self.undecided == self.keys {
            Some("no acknowledged command was checked, so nothing is shown".to_owned())
        } else {
            self.fault_driver.as_ref().map(|error| format!("the fault driver ended early: {error}"))
        }
    }

    /// Prints the first violation of each guarantee, then the totals.
    pub(crate) fn write(&self, out: &mut impl Write) -> io::Result<()> {
        for (guarantee, count) in &self.violated {
            if let Some(first) = self.violations.iter().find(|finding| finding.guarantee == *guarantee) {
                writeln!(out, "{guarantee}: {count} rounds, first with seed {} at {}", first.seed, first.key)?;
                writeln!(out, "{}\n", first.excerpt)?;
            }
        }
        let Self { workload, level, nodes, seed, rounds, elapsed_s, .. } = self;
        writeln!(out, "{workload}, level {level}: {rounds} rounds in {elapsed_s:.1} s on {nodes} nodes, seed {seed}")?;
        let faults: Vec<String> = self.faults.iter().map(|(fault, count)| format!("{count} {fault}")).collect();
        writeln!(out, "faults: {}", if faults.is_empty() { "none".to_owned() } else { faults.join(", ") })?;
        let Self { acknowledged, refused, in_doubt, messages, keys, undecided, .. } = self;
        writeln!(
            out,
            "clean rounds: {acknowledged} operations acknowledged, {refused} refused, {in_doubt} in doubt; \
             {messages} messages; {keys} keys, {undecided} undecided"
        )?;
        match self.failure() {
            Some(failure) => writeln!(out, "FAILED: {failure}"),
            None => writeln!(out, "passed"),
        }
    }
}
