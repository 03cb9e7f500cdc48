//! Known faults whose fix needs a new design of the executor. Remove an entry together with its fault.

use annulus::commands::table::Promise;

use crate::cell::{Cell, Condition, Mode, Topology};
use crate::sizes::Size;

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

fn is_full_cluster(cell: &Cell) -> bool {
    cell.topology == Topology::ThreeNodes && cell.condition == Condition::Full
}

pub(crate) static EXPECTED_FAILURES: &[ExpectedFailure] = &[
    ExpectedFailure {
        reason: "a full cluster does not refuse growth with OOM: it sends the write, which no replica confirms",
        cells: |cell| is_full_cluster(cell) && cell.case.may_grow(),
        symptoms: &["-INDOUBT", "-NOQUORUM"],
        example: Some("SETNX @none $new, Small, Above(Packed), ThreeNodes, Alone, Full, Resp2"),
    },
    ExpectedFailure {
        reason: "a standalone node runs a Paxos round to wait for pages, so when it is full it replies INDOUBT, not OOM",
        cells: |cell| {
            cell.condition == Condition::Full && cell.topology != Topology::ThreeNodes && cell.case.may_grow()
        },
        symptoms: &["-INDOUBT"],
        example: Some("ZUNIONSTORE @zset 1 @zset WEIGHTS 2, Small, TenfoldValues, OneCore, Pipeline, Full, Resp2"),
    },
    ExpectedFailure {
        reason: "a Paxos round rewrites a packed collection for a new expiry, which full replicas take for growth",
        cells: |cell| is_full_cluster(cell) && cell.case.row().promise == Some(Promise::Expiry),
        symptoms: &["-INDOUBT"],
        example: Some("PERSIST @set, Small, Below(Packed), ThreeNodes, Alone, Full, Resp2"),
    },
    ExpectedFailure {
        reason: "a command on many MiB can outlast its Paxos round, or the time limit of a script",
        cells: |cell| cell.size.bytes(cell.settings) > 8 << 20,
        symptoms: &["-INDOUBT", "-NOQUORUM", "-BUSY The script ran longer"],
        example: None,
    },
    ExpectedFailure {
        reason: "a script is ended after 50 ms, which a command on ten thousand elements can take",
        cells: |cell| cell.mode == Mode::Script && cell.size == Size::TenfoldValues && cell.case.is_linear,
        symptoms: &["-BUSY The script ran longer"],
        example: None,
    },
    ExpectedFailure {
        reason: "a reply that is written in steps visits its pages twice: the command first checks that all are loaded",
        cells: |cell| {
            cell.size == Size::TenfoldValues
                && ["HVALS @hash", "HKEYS @hash", "HGETALL @hash"].contains(&cell.case.text)
        },
        symptoms: &["work: core_collection_visited_pages"],
        example: None,
    },
    ExpectedFailure {
        reason: "a script that reads a part of a string commits all of it again",
        cells: |cell| {
            cell.topology == Topology::ThreeNodes && cell.mode == Mode::Script && cell.case.text.contains("@string")
        },
        symptoms: &["work: link_sent_bytes", "work: log_written_bytes"],
        example: Some("SUBSTR @string -5 -1, Default, TenfoldValues, ThreeNodes, Script, Cold, Resp2"),
    },
    ExpectedFailure {
        reason: "a full node replies INDOUBT to DYN.DEL of an absent key",
        cells: |cell| {
            cell.condition == Condition::Full && cell.size == Size::Absent && cell.case.text.starts_with("DYN.DEL")
        },
        symptoms: &["-INDOUBT"],
        example: Some("DYN.DEL @string, Small, Absent, OneCore, Alone, Full, Resp3"),
    },
];
