//! Checks the history of one cart against an observed-remove map with counters, from its clients' replies alone.
//!
//! The n-th addition to a field has the amount 4ⁿ, so the field's number shows how often each addition counts. A member of a set
//! is a field with one addition. Most removals run in a transaction behind a read, which shows the additions that they remove.
//!
//! A read has to *reflect* the acknowledged writes of its connection, and after healing those of all connections:
//!
//! * No addition counts twice, before it was sent, or although it was refused. Of a field's values one counts.
//! * A reflected addition counts, unless a removal may have seen it, or it is a value and a later value is shown.
//! * An addition does not count if a reflected removal has seen it.

use std::collections::BTreeMap;

use crate::clock::{Instant, SECOND};

/// So many additions fit into the number of a field.
pub(super) const ADDITIONS_MAX: u32 = 30;
/// Read-your-writes holds for a minute by the nodes' clocks, of which one may be 20 s off.
const OWN_WRITES_WINDOW: Instant = 30 * SECOND;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Scope {
    Field(usize),
    Cart,
}

impl Scope {
    fn includes(self, field: usize) -> bool {
        self == Self::Cart || self == Self::Field(field)
    }
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Addition {
    pub field: usize,
    /// The number of earlier additions to the field.
    pub position: u32,
    /// It is an HSET.
    pub is_value: bool,
}

impl Addition {
    pub(super) fn amount(self) -> i64 {
        4_i64.pow(self.position)
    }
}

/// The numbers that a command has found, before its own change.
#[derive(Debug, Clone)]
pub(super) struct View {
    pub scope: Scope,
    pub numbers: BTreeMap<usize, i64>,
}

impl View {
    fn counts(&self, addition: Addition) -> bool {
        self.numbers.get(&addition.field).is_some_and(|number| number & addition.amount() != 0)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) enum Outcome {
    #[default]
    InDoubt,
    Refused,
    Acknowledged,
}

#[derive(Debug, Clone, Default)]
pub(super) struct Operation {
    pub command: String,
    /// A connection has one operation in flight. `None` for a read after healing.
    pub connection: Option<usize>,
    pub began: Instant,
    /// It reads nothing after this time.
    pub ended: Instant,
    pub outcome: Outcome,
    pub adds: Option<Addition>,
    pub removes: Option<Scope>,
    pub view: Option<View>,
}

impl Operation {
    fn must_reflect(&self, write: &Self) -> bool {
        let is_own = self.connection == write.connection && self.ended < write.began + OWN_WRITES_WINDOW;
        write.outcome == Outcome::Acknowledged && write.ended <= self.began && (is_own || self.connection.is_none())
    }

    fn describe(&self) -> String {
        format!("`{}` ({:?}, {} to {} µs)", self.command, self.outcome, self.began, self.ended)
    }
}

/// An acknowledged addition, and its removals.
struct Element<'a> {
    addition: Addition,
    write: &'a Operation,
    /// No removal can have taken effect before this time. `None` if none can have seen it.
    removable_from: Option<Instant>,
    /// The removals that have certainly seen it.
    removed_by: Vec<&'a Operation>,
}

pub(super) struct Checker<'a> {
    operations: &'a [Operation],
    /// The additions that were not refused, by field.
    additions: BTreeMap<usize, Vec<(Addition, &'a Operation)>>,
    elements: Vec<Element<'a>>,
    /// The most by which two nodes' clocks differ.
    clock_slack: Instant,
}

impl<'a> Checker<'a> {
    pub(super) fn new(operations: &'a [Operation], clock_slack: Instant) -> Self {
        let mut checker = Self { operations, additions: BTreeMap::new(), elements: Vec::new(), clock_slack };
        for write in operations.iter().filter(|write| write.outcome != Outcome::Refused) {
            if let Some(addition) = write.adds {
                checker.additions.entry(addition.field).or_default().push((addition, write));
            }
        }
        let acknowledged =
            checker.additions.values().flatten().filter(|(_, write)| write.outcome == Outcome::Acknowledged);
        checker.elements = acknowledged.map(|(addition, write)| checker.element(*addition, write)).collect();
        checker
    }

    fn element(&self, addition: Addition, write: &'a Operation) -> Element<'a> {
        let is_candidate = |removal: &&Operation| {
            removal.removes.is_some_and(|scope| scope.includes(addition.field))
                && removal.outcome != Outcome::Refused
                && write.began < removal.ended
                && !std::ptr::eq(*removal, write)
        };
        let candidates = || self.operations.iter().filter(is_candidate);
        let may_have_seen = |view: &View| view.counts(addition) || self.may_hide(view, addition, write);
        let possible: Vec<_> = candidates().filter(|removal| removal.view.as_ref().is_none_or(may_have_seen)).collect();
        // A removal reads its connection's addition, unless another removal has come first.
        let has_seen = |removal: &&Operation| {
            removal.view.as_ref().is_some_and(|view| view.counts(addition))
                || possible.len() == 1 && removal.must_reflect(write)
        };
        // A Paxos round may run again, and a read may show the effect of its first run, which saw more.
        let removable_from = candidates().map(|removal| removal.began).min().filter(|_| !possible.is_empty());
        Element { addition, write, removable_from, removed_by: possible.iter().copied().filter(has_seen).collect() }
    }

    /// Whether the addition is a value, and the view shows another one that may be later.
    fn may_hide(&self, view: &View, addition: Addition, write: &Operation) -> bool {
        let is_later = |(other, by): &(Addition, &Operation)| {
            other.is_value && view.counts(*other) && write.began <= by.ended + self.clock_slack
        };
        addition.is_value && self.additions[&addition.field].iter().any(is_later)
    }

    /// Checks the views of all operations.
    pub(super) fn check_all(&self) -> Result<(), String> {
        self.operations.iter().try_for_each(|operation| self.check(operation))
    }

    /// Checks the view of one operation, if it has one.
    pub(super) fn check(&self, read: &Operation) -> Result<(), String> {
        let Some(view) = &read.view else { return Ok(()) };
        let checked = self.check_sums(read, view).and_then(|()| self.check_elements(read, view));
        checked.map_err(|fault| format!("{} finds {:?}: {fault}", read.describe(), view.numbers))
    }

    fn check_sums(&self, read: &Operation, view: &View) -> Result<(), String> {
        for (field, number) in &view.numbers {
            let additions = self.additions.get(field).into_iter().flatten();
            let sent = additions.filter(|(_, write)| write.began < read.ended && !std::ptr::eq(*write, read));
            let counted = sent.map(|(addition, _)| *addition).filter(|addition| view.counts(*addition));
            if *number == 0 || counted.clone().map(Addition::amount).sum::<i64>() != *number {
                return Err(format!("field {field} is no sum of additions that were sent and not refused, each once"));
            }
            if counted.filter(|addition| addition.is_value).count() > 1 {
                return Err(format!("field {field} is a sum of two values"));
            }
        }
        Ok(())
    }

    fn check_elements(&self, read: &Operation, view: &View) -> Result<(), String> {
        for element in self.elements.iter().filter(|element| view.scope.includes(element.addition.field)) {
            let Element { addition, write, removable_from, .. } = *element;
            if view.counts(addition) {
                if let Some(removal) = element.removed_by.iter().find(|removal| read.must_reflect(removal)) {
                    return Err(format!("{} is back after {}", write.describe(), removal.describe()));
                }
            } else if read.must_reflect(write)
                && removable_from.is_none_or(|from| read.ended <= from)
                && !self.may_hide(view, addition, write)
            {
                return Err(format!("{} is missing", write.describe()));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests;
