//! The measurements as text and as JSON: a table, and a chart of every figure against the cluster size.
//!
//! Invariant: the text says everything that the JSON holds.

use std::fmt;

use serde_json::{Value, json};

use super::Options;
use super::measure::{Death, Wall};
use super::world::{DATAGRAM_HEAD_BYTES, MESSAGE_HEAD_BYTES, Sent};

const SECOND: f64 = 1e6;
/// The width of the longest bar.
const BAR_WIDTH: f64 = 48.0;

/// The results for one cluster size. Bytes are per node and include network headers.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Row {
    /// Nodes.
    pub size: usize,
    /// The time from a cold start until all nodes see each other as up and all maps agree.
    pub start_agree_us: u64,
    /// Bytes from a cold start until gossip about it has ended.
    pub start_bytes: Sent,
    /// Mean idle traffic, in bytes per second.
    pub quiet: Sent,
    /// The idle traffic of the busiest node.
    pub quiet_most: Sent,
    /// From a change of an entry until all maps agree.
    pub changes_us: Vec<u64>,
    /// Bytes caused by each change, in excess of the idle traffic.
    pub change_bytes: Vec<Sent>,
    /// When other nodes detected each crash.
    pub deaths_us: Vec<Death>,
    /// The time from a new node's start until all maps agree and all nodes see each other as up.
    pub joins_us: Vec<u64>,
    /// Bytes caused by each join, in excess of the idle traffic.
    pub join_bytes: Vec<Sent>,
    /// The time from the end of a network partition until all nodes see each other as up and all maps agree.
    pub heal_us: u64,
    /// Bytes caused by healing the partition.
    pub heal_bytes: Sent,
    /// The failure detector's false positives: running nodes that were declared dead.
    pub false_deaths: u64,
    /// How often a node rejoined after being declared dead, summed over the nodes running at the end.
    pub renewals: u64,
    /// Waits that timed out.
    pub gave_up: u64,
    /// No node counted an internal error.
    pub is_faultless: bool,
    /// Events that were simulated.
    pub events: u64,
    /// Virtual time that passed.
    pub virtual_us: u64,
    /// Real time that passed.
    pub wall: Wall,
}

/// All sizes.
#[derive(Debug, Clone, PartialEq)]
pub struct Report {
    /// The options of the measurement.
    pub options: Options,
    /// Ascending by size.
    pub rows: Vec<Row>,
}

/// One figure over the sizes.
#[derive(Debug, Clone)]
pub struct Curve {
    /// The label in the legend.
    pub name: &'static str,
    /// Size and value.
    pub points: Vec<(f64, f64)>,
}

/// Curves that belong together.
#[derive(Debug, Clone)]
pub struct Chart {
    /// The title, with the unit.
    pub title: &'static str,
    /// In the order of their names.
    pub curves: Vec<Curve>,
}

fn mean(values: impl IntoIterator<Item = u64>) -> f64 {
    let (sum, count) = values.into_iter().fold((0.0, 0.0), |(sum, count), value| (sum + value as f64, count + 1.0));
    if count > 0.0 { sum / count } else { 0.0 }
}

fn seconds(values: impl IntoIterator<Item = u64>) -> f64 {
    mean(values) / SECOND
}

impl Row {
    fn total(sent: &[Sent]) -> f64 {
        mean(sent.iter().map(|sent| sent.datagram_bytes + sent.message_bytes))
    }
}

impl Report {
    /// Whether there was no false positive, no timeout and no internal error.
    #[must_use]
    pub fn is_stable(&self) -> bool {
        self.rows.iter().all(|row| row.false_deaths == 0 && row.gave_up == 0 && row.is_faultless)
    }

    /// The charts, for `cargo xtask paper`.
    #[must_use]
    pub fn json(&self) -> Value {
        let curve = |curve: &Curve| json!({ "name": curve.name, "points": curve.points });
        let chart =
            |chart: &Chart| json!({ "title": chart.title, "curves": Value::from_iter(chart.curves.iter().map(curve)) });
        json!({
            "loss_per_million": self.options.loss_per_million,
            "sizes": self.options.sizes,
            "is_stable": self.is_stable(),
            "charts": Value::from_iter(self.charts().iter().map(chart)),
        })
    }

    fn curve(&self, name: &'static str, value: impl Fn(&Row) -> f64) -> Curve {
        Curve { name, points: self.rows.iter().map(|row| (row.size as f64, value(row))).collect() }
    }

    /// Everything that is drawn.
    #[must_use]
    pub fn charts(&self) -> Vec<Chart> {
        vec![
            Chart {
                title: "Idle traffic, bytes per node and second",
                curves: vec![
                    self.curve("datagrams", |row| row.quiet.datagram_bytes as f64),
                    self.curve("over TCP", |row| row.quiet.message_bytes as f64),
                    self.curve("busiest node", |row| {
                        (row.quiet_most.datagram_bytes + row.quiet_most.message_bytes) as f64
                    }),
                ],
            },
            Chart {
                title: "Traffic of a change, bytes per node",
                curves: vec![
                    self.curve("an entry changes", |row| Row::total(&row.change_bytes)),
                    self.curve("a node joins", |row| Row::total(&row.join_bytes)),
                ],
            },
            Chart {
                title: "Failure detection, s",
                curves: vec![
                    self.curve("by the first node", |row| seconds(row.deaths_us.iter().map(|death| death.first_us))),
                    self.curve("by half", |row| seconds(row.deaths_us.iter().map(|death| death.median_us))),
                    self.curve("by all", |row| seconds(row.deaths_us.iter().map(|death| death.all_us))),
                ],
            },
            Chart {
                title: "Convergence after a change, s",
                curves: vec![
                    self.curve("an entry changes", |row| seconds(row.changes_us.iter().copied())),
                    self.curve("a node joins", |row| seconds(row.joins_us.iter().copied())),
                ],
            },
            Chart {
                title: "Convergence after an outage, s",
                curves: vec![
                    self.curve("all start within 1 s", |row| row.start_agree_us as f64 / SECOND),
                    self.curve("a network partition heals", |row| row.heal_us as f64 / SECOND),
                ],
            },
            Chart {
                title: "Traffic after an outage, kB per node",
                curves: vec![
                    self.curve("all start within 1 s", |row| Row::total(&[row.start_bytes]) / 1e3),
                    self.curve("a network partition heals", |row| Row::total(&[row.heal_bytes]) / 1e3),
                ],
            },
        ]
    }
}

/// Formats a value with three significant digits.
fn short(value: f64) -> String {
    match value {
        0.0..10.0 => format!("{value:.2}"),
        10.0..100.0 => format!("{value:.1}"),
        _ => format!("{value:.0}"),
    }
}

impl fmt::Display for Chart {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(formatter, "{}", self.title)?;
        let most = self.curves.iter().flat_map(|curve| &curve.points).map(|point| point.1).fold(0.0, f64::max);
        for curve in &self.curves {
            let growth = match (curve.points.first(), curve.points.last()) {
                (Some(first), Some(last)) if last.0 > first.0 && first.1 > 0.0 && last.1 > 0.0 => {
                    let tenfolds = (last.0 / first.0).log10();
                    format!(", ×{:.2} for ten times the nodes", (last.1 / first.1).powf(1.0 / tenfolds))
                }
                _ => String::new(),
            };
            writeln!(formatter, "  {}{growth}", curve.name)?;
            for (size, value) in &curve.points {
                let length = if most > 0.0 { (value / most * BAR_WIDTH).round() as usize } else { 0 };
                writeln!(formatter, "  {size:>6} {:>9} {}", short(*value), "▇".repeat(length))?;
            }
        }
        Ok(())
    }
}

impl fmt::Display for Report {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Options { seed, loss_per_million, rounds, .. } = self.options;
        writeln!(
            formatter,
            "seed {seed}; {loss_per_million} of a million datagrams lost; bytes with {DATAGRAM_HEAD_BYTES} for each \
             datagram's and {MESSAGE_HEAD_BYTES} for each message's head; means of {rounds}\n"
        )?;
        for chart in self.charts() {
            writeln!(formatter, "{chart}")?;
        }
        writeln!(formatter, "Renewals: each node once because of the split. False deaths: none is counted then.")?;
        writeln!(formatter, "nodes  false deaths  renewals  waits given up    events  virtual s  wall s")?;
        for row in &self.rows {
            writeln!(
                formatter,
                "{:>5}  {:>12}  {:>8}  {:>14}  {:>8}  {:>9.0}  {:>6.1}",
                row.size,
                row.false_deaths,
                row.renewals,
                row.gave_up,
                row.events,
                row.virtual_us as f64 / SECOND,
                row.wall.0.as_secs_f64()
            )?;
        }
        Ok(())
    }
}
