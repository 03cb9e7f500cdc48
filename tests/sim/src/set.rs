//! The set test, as in Jepsen: five clients add elements to one set by read-modify-write with the context that they
//! read, under repeated network partitions. Every acknowledged element must be present in the end.
//!
//! It runs twice with the same partitions. Readers either take the union of all siblings, which loses nothing, or keep
//! only the newest, which shows how much last-writer-wins loses.
//!
//! Invariant: both runs are functions of the seed, and only acknowledged additions are counted.

use std::fmt::Write as _;

use crate::faults::{Kind, Kinds};
use crate::report::Report;
use crate::shape::{Resolution, Work};
use crate::{Options, run};

/// Only network partitions, which are what creates siblings.
pub const SPLITS: Kinds = Kinds(1 << Kind::Split as u32);

/// The results for one way of resolving siblings.
#[derive(Debug)]
pub struct Row {
    /// How siblings were resolved.
    pub resolution: Resolution,
    /// One report per seed.
    pub reports: Vec<Report>,
}

impl Row {
    fn sum(&self, of: impl Fn(&Report) -> u64) -> u64 {
        self.reports.iter().map(of).sum()
    }

    fn text(&self) -> String {
        let name = match self.resolution {
            Resolution::Union => "siblings, taken together",
            Resolution::Newest => "the newest sibling wins",
        };
        let (added, lost) = (self.sum(|report| report.tally.set_added), self.sum(|report| report.tally.set_lost));
        format!(
            "| {name} | {} | {} | {added} | {} | {lost} | {:.1} % |",
            self.reports.len(),
            self.sum(|report| report.injected.of(Kind::Split)),
            self.sum(|report| report.tally.conflicts),
            100.0 * lost as f64 / added.max(1) as f64,
        )
    }
}

/// Runs both resolutions for `count` seeds starting at `first`, with `adds` additions each.
#[must_use]
pub fn compare(first: u64, count: u64, adds: u32, kinds: Kinds) -> [Row; 2] {
    [Resolution::Union, Resolution::Newest].map(|resolution| {
        let options = Options { kinds, work: Work::Set { adds, resolution }, ..Options::default() };
        Row { resolution, reports: (first..first + count).map(|seed| run(seed, &options)).collect() }
    })
}

/// Formats the results as a table.
#[must_use]
pub fn table(rows: &[Row]) -> String {
    let mut out = String::from(
        "| readers keep | seeds | splits | added | reads that found siblings | lost | |\n|---|---|---|---|---|---|---|\n",
    );
    rows.iter().for_each(|row| writeln!(out, "{}", row.text()).expect("a string takes everything"));
    out
}
