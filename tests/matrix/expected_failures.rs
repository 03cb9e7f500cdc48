//! Known faults whose fix needs a new design of the executor. Remove an entry together with its fault.

use crate::cell::{Cell, Mode, Topology};

pub(crate) struct ExpectedFailure {
    pub(crate) reason: &'static str,
    /// The cells that may have the fault.
    pub(crate) cells: fn(&Cell) -> bool,
    /// The failure contains one of these texts.
    symptoms: &'static [&'static str],
    /// A cell that is part of every run. The test fails if it does not show the fault. Only a fault that depends on
    /// timing or on a node's random hash key has none.
    pub(crate) example: Option<&'static str>,
}

impl ExpectedFailure {
    pub(crate) fn explains(&self, cell: &Cell, failure: &str) -> bool {
        (self.cells)(cell) && self.symptoms.iter().any(|symptom| failure.contains(symptom))
    }
}

pub(crate) static EXPECTED_FAILURES: &[ExpectedFailure] = &[ExpectedFailure {
    reason: "a script that reads a part of a string commits all of it again",
    cells: |cell| {
        cell.topology == Topology::ThreeNodes && cell.mode == Mode::Script && cell.case.text.contains("@string")
    },
    symptoms: &["work: link_sent_bytes", "work: log_written_bytes"],
    example: Some("SUBSTR @string -5 -1, Default, TenfoldValues, ThreeNodes, Script, Cold, Resp2"),
}];
