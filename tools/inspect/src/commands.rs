//! The subcommands, one per file. Each is a function from paths to text.
//!
//! Invariant: every command reports the damage that it finds, on stderr if its output is meant for programs.

pub(crate) mod diff;
pub(crate) mod dump;
pub(crate) mod files;
pub(crate) mod get;
pub(crate) mod ls;
pub(crate) mod merkle;
pub(crate) mod salvage;
pub(crate) mod space;
pub(crate) mod stats;
pub(crate) mod verify;

use std::io::Write;

use annulus_object::Dot;

use crate::failure::Failure;
use crate::finding::Findings;
use crate::text;

/// The outcome of a command, which determines the exit code.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// No damage or differences were found.
    Fine,
    /// There is no such key, or only a part of its value.
    Absent,
    /// Damage or differences were found.
    Found,
}

/// Prints the findings to stderr and returns the verdict.
pub(crate) fn tell(findings: &Findings) -> Verdict {
    let mut error = std::io::stderr().lock();
    for finding in findings.iter() {
        // Stderr may be closed.
        let _ = writeln!(error, "annulus-inspect: {finding}");
    }
    if findings.damaged() > 0 { Verdict::Found } else { Verdict::Fine }
}

/// Refuses a partition that the cluster does not have. Without `node.meta` their number is unknown.
pub(crate) fn check_partition(wanted: Option<u16>, partitions: Option<usize>) -> Result<(), Failure> {
    match wanted.zip(partitions) {
        Some((wanted, partitions)) if usize::from(wanted) >= partitions => Err(Failure::Usage(format!(
            "there is no partition {wanted}: the {partitions} partitions are numbered from 0"
        ))),
        _ => Ok(()),
    }
}

/// Formats a dot for people: the clock's time and counter, then the actor's node id and incarnation.
pub(crate) fn dot_text(dot: Dot) -> String {
    format!(
        "{}+{} by {:012x}.{}",
        text::time(dot.clock.unix_ms()),
        dot.clock.logical(),
        dot.actor.node(),
        dot.actor.incarnation()
    )
}

/// Formats a dot for programs: the raw clock and actor in hexadecimal.
pub(crate) fn dot_json(dot: Dot) -> String {
    format!("{:014x}.{:016x}", dot.clock.raw(), dot.actor.raw())
}

/// A text table with right-aligned columns.
#[derive(Default)]
pub(crate) struct Table {
    rows: Vec<Vec<String>>,
}

impl Table {
    /// Creates a table with a header row.
    pub(crate) fn new(head: &[&str]) -> Self {
        Self { rows: vec![head.iter().map(ToString::to_string).collect()] }
    }

    /// Adds a row.
    pub(crate) fn row(&mut self, cells: impl IntoIterator<Item = String>) {
        self.rows.push(cells.into_iter().collect());
    }

    /// Writes it, every column as wide as its widest cell.
    pub(crate) fn write(&self, out: &mut dyn Write) -> std::io::Result<()> {
        let columns = self.rows.iter().map(Vec::len).max().unwrap_or(0);
        let width =
            |column: usize| self.rows.iter().filter_map(|row| row.get(column)).map(|cell| cell.chars().count()).max();
        let widths: Vec<usize> = (0..columns).map(|column| width(column).unwrap_or(0)).collect();
        for row in &self.rows {
            let cells = row.iter().zip(&widths).map(|(cell, width)| format!("{cell:>width$}"));
            writeln!(out, "{}", cells.collect::<Vec<_>>().join("  ").trim_end())?;
        }
        Ok(())
    }
}
