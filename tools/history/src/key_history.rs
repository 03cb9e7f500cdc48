//! Order, overlap and visibility among one key's operations. An operation is named by its index in start order.

use std::time::Duration;

use crate::check::Level;
use crate::decode::{Access, Flush, Operation, Step};
use crate::history::Timestamp;
use crate::model::{self, Action, Effect, Entry, Instruction, Window};
use crate::value::Domain;

/// A server rounds the start of an expiry and its own clock to whole milliseconds.
const ROUNDING_NANOS: u64 = 2_000_000;

/// The acknowledged writes that a command may miss.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Staleness {
    None,
    OtherConnections,
    Any,
}

/// The parts of the contract that are in force. The diagnosis of a violation switches them off one by one.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Rules {
    pub(crate) staleness: Staleness,
    pub(crate) keeps_connection_order: bool,
    pub(crate) keeps_cross_key_order: bool,
    pub(crate) flush_removes_values: bool,
    pub(crate) delete_always_writes: bool,
    pub(crate) slack_nanos: u64,
}

impl Rules {
    pub(crate) fn new(level: Level, clock_slack: Duration) -> Self {
        let is_strict = level <= Level::LastWriterWins;
        Self {
            staleness: if is_strict { Staleness::None } else { Staleness::OtherConnections },
            keeps_connection_order: true,
            keeps_cross_key_order: true,
            flush_removes_values: is_strict,
            delete_always_writes: level == Level::LastWriterWins,
            slack_nanos: u64::try_from(clock_slack.as_nanos()).unwrap_or(u64::MAX).saturating_add(ROUNDING_NANOS),
        }
    }
}

pub(crate) struct KeyHistory<'a> {
    pub(crate) operations: &'a [Operation],
    pub(crate) rules: Rules,
    pub(crate) instructions: Vec<Vec<Instruction>>,
    pub(crate) flushes: &'a [Flush],
    pub(crate) domain: Domain,
}

impl<'a> KeyHistory<'a> {
    pub(crate) fn new(operations: &'a [Operation], flushes: &'a [Flush], rules: Rules) -> Self {
        let domain = Domain::new(operations);
        let translate = |operation: &Operation| operation.steps.iter().map(|s| Instruction::new(s, &domain)).collect();
        Self { operations, rules, instructions: operations.iter().map(translate).collect(), flushes, domain }
    }

    pub(crate) fn indices(&self) -> std::ops::Range<usize> {
        0..self.operations.len()
    }

    pub(crate) fn start(&self, operation: usize) -> Timestamp {
        self.operations[operation].start
    }

    pub(crate) fn end(&self, operation: usize) -> Timestamp {
        let operation = &self.operations[operation];
        if self.rules.keeps_cross_key_order { operation.completed_by } else { operation.end }
    }

    pub(crate) fn is_read(&self, operation: usize) -> bool {
        self.operations[operation].access == Access::Read
    }

    pub(crate) fn is_blind(&self, operation: usize) -> bool {
        self.operations[operation].access == Access::Blind
    }

    pub(crate) fn is_in_doubt(&self, operation: usize) -> bool {
        self.operations[operation].is_in_doubt()
    }

    pub(crate) fn is_always_exact(&self) -> bool {
        self.flushes.is_empty() && self.operations.iter().all(|o| matches!(o.access, Access::Read | Access::Exact))
    }

    /// Whether the connection's send order puts `first` before `second`.
    pub(crate) fn is_sent_before(&self, first: usize, second: usize) -> bool {
        self.rules.keeps_connection_order
            && first < second
            && self.operations[first].connection == self.operations[second].connection
            && !self.is_in_doubt(first)
            && !(self.is_read(first) && self.is_read(second))
    }

    /// Whether `first` has to take effect before `second` (rule 1).
    pub(crate) fn precedes(&self, first: usize, second: usize) -> bool {
        self.end(first) < self.start(second) || self.is_sent_before(first, second)
    }

    /// Whether the two operations overlap, both write, and at least one is blind (rule 4).
    pub(crate) fn may_be_siblings(&self, a: usize, b: usize) -> bool {
        a != b
            && (self.is_blind(a) || self.is_blind(b))
            && !(self.is_read(a) || self.is_read(b))
            && !(self.precedes(a, b) || self.precedes(b, a))
    }

    /// Whether the operation overlaps a flush that began before `until`.
    pub(crate) fn overlaps_flush(&self, operation: usize, until: Timestamp) -> bool {
        let until = until.min(self.end(operation));
        self.flushes.iter().any(|flush| flush.start < until && self.start(operation) < flush.end)
    }

    /// The WATCH that guards a transaction.
    pub(crate) fn watch_of(&self, transaction: usize) -> Option<usize> {
        let record = self.operations[transaction].watch?;
        self.operations.iter().position(|operation| operation.record == record)
    }

    /// Whether a transaction has succeeded although a write came after its WATCH and before it.
    pub(crate) fn has_missed_write(&self, transaction: usize) -> bool {
        let Some(watch) = self.watch_of(transaction) else { return false };
        let is_certain = |operation| !self.is_in_doubt(operation) && !self.overlaps_flush(operation, Timestamp::NEVER);
        let is_between = |write: &usize| self.precedes(watch, *write) && self.precedes(*write, transaction);
        let has_written = |write: usize| self.operations[write].has_written() && is_certain(write);
        is_certain(transaction) && self.indices().filter(is_between).any(has_written)
    }

    /// Whether `reader` may find the entry alive (rules 5 and 6).
    pub(crate) fn may_be_alive(&self, entry: &Entry, reader: usize) -> bool {
        let start = self.start(reader);
        entry.is_present()
            && start < entry.flushed_by
            && entry.expiry.is_none_or(|expiry| start.nanos <= expiry.latest.saturating_add(self.rules.slack_nanos))
    }

    /// Whether an operation that ends at `end` may find `writer`'s entry deleted, expired or flushed.
    pub(crate) fn may_be_gone(&self, entry: &Entry, writer: usize, end: Timestamp) -> bool {
        !entry.is_present()
            || entry.expiry.is_some_and(|expiry| expiry.earliest <= end.nanos.saturating_add(self.rules.slack_nanos))
            || self.flushes.iter().any(|flush| flush.start < end && self.start(writer) < flush.end)
    }

    /// Runs the operation on `base`. `None` if its replies rule that base out.
    pub(crate) fn execute(&self, operation: usize, base: Entry) -> Option<Effect> {
        let end = self.end(operation);
        let interval = Window { earliest: self.start(operation).nanos, latest: end.nanos };
        let mut effect = model::execute(&self.instructions[operation], base, interval, &self.domain)?;
        let deletes = |step: &Step| matches!(step.action, Action::Delete | Action::GetDelete);
        effect.has_written |= self.rules.delete_always_writes && self.operations[operation].steps.iter().any(deletes);
        if self.rules.flush_removes_values && effect.has_written && effect.entry.is_present() {
            // A flush answers for the writes whose replies, not whose bounds, came before it.
            let replied = self.operations[operation].end;
            let later_flushes = self.flushes.iter().filter(|flush| flush.is_acknowledged && replied < flush.start);
            effect.entry.flushed_by = later_flushes.map(|flush| flush.end).fold(effect.entry.flushed_by, Ord::min);
        }
        Some(effect)
    }
}
