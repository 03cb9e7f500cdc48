//! A suite's results: plain data, stored as JSON and printed by `table`.
//!
//! Invariant: a value is only ever compared with one of the same case, metric and round; names and units stay as they
//! are once stored.

use super::machine::Machine;
use serde::Serialize;
use std::collections::BTreeMap;

/// The version of the stored format.
pub(crate) const FORMAT: u32 = 1;

/// A quantity measured in a run; columns are in this order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Metric {
    Throughput,
    CpuUs,
    KernelCpuUs,
    MeanUs,
    P50Us,
    P99Us,
    P999Us,
    RecordReads,
    DeviceReads,
    QueueDepth,
    WriteAmplification,
    DeviceWriteAmplification,
    SpaceMean,
    SpaceMax,
    SpaceAtEnd,
    CompactedMib,
    BackgroundShare,
    SlowWaitsPercent,
    StolenPercent,
    IdleCpuMs,
    StartMs,
    GapMs,
    GapMedianMs,
    Acknowledged,
    Lost,
    Errors,
    Hints,
    HintsGoneS,
    EqualS,
    ShownS,
    ExchangedKb,
    ObjectsSent,
    KeysCompared,
    LinkKb,
    RestKb,
    ObjectsKb,
    ClientShare,
    MovedS,
    CopiedShare,
    CopyRate,
    ResidentMib,
    BytesPerKey,
    Drains,
    Compactions,
    CpuMs,
    StoredKb,
    ObjectsStored,
}

impl Metric {
    /// The column heading.
    pub(crate) fn title(self) -> &'static str {
        match self {
            Metric::Throughput => "throughput",
            Metric::CpuUs => "CPU/request",
            Metric::KernelCpuUs => "kernel threads/request",
            Metric::MeanUs => "mean",
            Metric::P50Us => "p50",
            Metric::P99Us => "p99",
            Metric::P999Us => "p99.9",
            Metric::RecordReads => "reads/request, as the node counts",
            Metric::DeviceReads => "device reads/request",
            Metric::QueueDepth => "device queue depth",
            Metric::WriteAmplification => "log and files written per byte",
            Metric::DeviceWriteAmplification => "process wrote per byte",
            Metric::SpaceMean => "disk space per live byte, mean",
            Metric::SpaceMax => "largest",
            Metric::SpaceAtEnd => "disk space per live byte",
            Metric::CompactedMib => "compacted",
            Metric::BackgroundShare => "background share",
            Metric::SlowWaitsPercent => "local waits above target",
            Metric::StolenPercent => "stolen CPU",
            Metric::IdleCpuMs => "idle CPU",
            Metric::StartMs => "start to first answer",
            Metric::GapMs => "longest gap",
            Metric::GapMedianMs => "longest gap, median client",
            Metric::Acknowledged => "acknowledged",
            Metric::Lost => "lost",
            Metric::Errors => "errors",
            Metric::Hints => "hints",
            Metric::HintsGoneS => "no hint kept after",
            Metric::EqualS => "equal after",
            Metric::ShownS => "shown by exchanges after",
            Metric::ExchangedKb => "exchanged",
            Metric::ObjectsSent => "objects sent",
            Metric::KeysCompared => "keys compared",
            Metric::LinkKb => "all links",
            Metric::RestKb => "of it at rest",
            Metric::ObjectsKb => "of it objects",
            Metric::ClientShare => "client's CPU",
            Metric::MovedS => "moved after",
            Metric::CopiedShare => "copied",
            Metric::CopyRate => "rate",
            Metric::ResidentMib => "resident memory",
            Metric::BytesPerKey => "resident bytes per key",
            Metric::Drains => "drains",
            Metric::Compactions => "partitions compacted",
            Metric::CpuMs => "CPU",
            Metric::StoredKb => "bytes stored",
            Metric::ObjectsStored => "objects stored",
        }
    }

    /// The unit of its absolute values.
    pub(crate) fn unit(self) -> &'static str {
        match self {
            Metric::Throughput => "1/s",
            Metric::CpuUs | Metric::KernelCpuUs | Metric::MeanUs | Metric::P50Us | Metric::P99Us | Metric::P999Us => {
                "µs"
            }
            Metric::RecordReads
            | Metric::DeviceReads
            | Metric::QueueDepth
            | Metric::WriteAmplification
            | Metric::DeviceWriteAmplification
            | Metric::SpaceMean
            | Metric::SpaceMax
            | Metric::SpaceAtEnd
            | Metric::Acknowledged
            | Metric::Lost
            | Metric::Errors
            | Metric::Hints
            | Metric::ObjectsSent
            | Metric::ObjectsStored
            | Metric::CopiedShare
            | Metric::BackgroundShare
            | Metric::BytesPerKey
            | Metric::Drains
            | Metric::Compactions
            | Metric::KeysCompared => "",
            Metric::CompactedMib | Metric::ResidentMib => "MiB",
            Metric::CopyRate => "MB/s",
            Metric::StolenPercent | Metric::SlowWaitsPercent => "%",
            Metric::IdleCpuMs => "ms/s",
            Metric::CpuMs | Metric::StartMs | Metric::GapMs | Metric::GapMedianMs => "ms",
            Metric::HintsGoneS | Metric::EqualS | Metric::ShownS | Metric::MovedS => "s",
            Metric::ExchangedKb | Metric::LinkKb | Metric::RestKb | Metric::ObjectsKb | Metric::StoredKb => "KB",
            Metric::ClientShare => "of a core",
        }
    }
}

/// The values of one run.
pub(crate) type Values = BTreeMap<Metric, f64>;

/// One contestant's run of one case in one round.
#[derive(Debug, Clone, Serialize)]
pub(crate) struct Run {
    pub case: String,
    pub contestant: String,
    /// from 1
    pub round: u32,
    pub values: Values,
    /// Reasons to doubt the values, such as a saturated client or errors.
    pub remarks: Vec<String>,
}

/// One of the compared servers.
#[derive(Debug, Clone, Serialize)]
pub(crate) struct Contestant {
    pub name: String,
    /// The command line, with the placeholders `DIR` and `PORT`.
    pub command: String,
}

/// Runs that belong together: the same contestants and columns.
#[derive(Debug, Clone, Serialize)]
pub(crate) struct Table {
    pub title: String,
    pub contestants: Vec<Contestant>,
    /// The numerator and denominator of each ratio.
    pub pairs: Vec<(String, String)>,
    pub columns: Vec<Metric>,
    pub runs: Vec<Run>,
    pub notes: Vec<String>,
}

impl Table {
    /// The cases in the order in which they were run.
    pub(crate) fn cases(&self) -> Vec<&str> {
        let mut cases: Vec<&str> = Vec::new();
        for run in &self.runs {
            if !cases.contains(&run.case.as_str()) {
                cases.push(&run.case);
            }
        }
        cases
    }

    /// One contestant's values of one case, with their rounds.
    pub(crate) fn values(&self, case: &str, contestant: &str, metric: Metric) -> Vec<(u32, f64)> {
        let runs = self.runs.iter().filter(|run| run.case == case && run.contestant == contestant);
        runs.filter_map(|run| Some((run.round, *run.values.get(&metric)?))).collect()
    }

    /// The best throughput of any round.
    pub(crate) fn peak(&self, case: &str, contestant: &str) -> Option<f64> {
        let values = self.values(case, contestant, Metric::Throughput);
        values.into_iter().map(|(_, value)| value).max_by(f64::total_cmp)
    }
}

/// One measurement of the raw machine: its parameters and figures under the names that the bench gave them.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub(crate) struct FloorRow {
    pub name: String,
    pub figures: Vec<(String, f64)>,
}

/// The course of one run, for plots.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub(crate) struct Timeline {
    pub case: String,
    pub contestant: String,
    /// The replies of each second.
    pub throughput: Vec<u64>,
    /// The p99.9 of each second, in microseconds.
    pub p999_us: Vec<f64>,
}

/// One suite, complete.
#[derive(Debug, Clone, Serialize)]
pub(crate) struct Results {
    pub format: u32,
    pub suite: String,
    pub about: String,
    /// The command that reproduces the results.
    pub command: String,
    pub rounds: u32,
    /// The length of one run; 0 if runs end when their work is done.
    pub seconds: u32,
    pub machine: Machine,
    pub tables: Vec<Table>,
    /// The hardware baselines.
    pub floor: Vec<FloorRow>,
    pub timelines: Vec<Timeline>,
    pub notes: Vec<String>,
    /// Each target, and whether it was met.
    pub verdict: Vec<String>,
    /// The error that left the results incomplete.
    pub failure: Option<String>,
}

/// The results of a made-up run with one table, for the tests of reports.
#[cfg(test)]
pub(crate) fn example(suite: &str, versions: &[&str], runs: Vec<Run>) -> Results {
    let machine = Machine {
        cpu: "AMD EPYC".into(),
        cpus: 2,
        server_cpu: 0,
        client_cpu: 1,
        memory_mib: 1024,
        kernel: "6.1".into(),
        file_system: "ext4".into(),
        device: "vda".into(),
        versions: versions.iter().map(ToString::to_string).collect(),
        commit: "abc".into(),
        date: "2026-01-01 00:00 UTC".into(),
    };
    let table =
        Table { title: String::new(), contestants: vec![], pairs: vec![], columns: vec![], runs, notes: vec![] };
    Results {
        format: FORMAT,
        suite: suite.into(),
        about: String::new(),
        command: String::new(),
        rounds: 1,
        seconds: 1,
        machine,
        tables: vec![table],
        floor: vec![],
        timelines: vec![],
        notes: vec![],
        verdict: vec![],
        failure: None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cases_keep_their_order_and_the_peak_is_the_best_round() {
        let run = |case: &str, round, throughput| Run {
            case: case.into(),
            contestant: "annulus".into(),
            round,
            values: Values::from([(Metric::Throughput, throughput)]),
            remarks: Vec::new(),
        };
        let runs = vec![run("z", 1, 5.0), run("z", 2, 9.0), run("a", 1, 20.0)];
        let (title, contestants, pairs, columns) = (String::new(), Vec::new(), Vec::new(), Vec::new());
        let table = Table { title, contestants, pairs, columns, runs, notes: Vec::new() };
        assert_eq!(table.cases(), ["z", "a"]);
        assert_eq!(table.peak("z", "annulus"), Some(9.0));
        assert_eq!(table.peak("z", "redis"), None);
        let stored = serde_json::to_value(&table.runs[0]).unwrap();
        assert_eq!(stored["values"]["throughput"], 5.0);
    }
}
