//! The entries that each operation can have seen: a fixpoint over a reads-from relation, as in data-flow analysis.
//!
//! The result is a superset of what any legal order allows. An operation that no entry
//! explains is a violation. The search takes from here the reads that regular semantics explain without an order, the
//! values that a WATCH can have read, and the stale bases that rules 4 and 6 allow.

use std::collections::hash_map::Entry as Slot;

use crate::hash::Map;
use crate::history::Timestamp;
use crate::key_history::{KeyHistory, Staleness};
use crate::model::{Entry, Window};
use crate::resp::Reply;
use crate::value::Value;

/// Results that are offered to readers at most, and so many more for each pair of operations. Many increments in doubt
/// can make every sum of them a possible value.
const BUDGET: usize = 2_000_000;
const BUDGET_PER_PAIR: usize = 16;

/// Entries with one value are merged into the most permissive one with an expiry, and one without.
#[derive(Debug, Clone, Default)]
struct EntrySet(Map<(Value, bool), Entry>);

impl EntrySet {
    /// Returns the merged entry if the set has grown.
    fn insert(&mut self, entry: Entry) -> Option<Entry> {
        let entry = Entry { expiry: entry.expiry.map(|window| Window { latest: u64::MAX, ..window }), ..entry };
        match self.0.entry((entry.value, entry.expiry.is_some())) {
            Slot::Vacant(slot) => Some(*slot.insert(entry)),
            Slot::Occupied(mut slot) => {
                let old = *slot.get();
                let (expiry, flushed_by) = (old.expiry.min(entry.expiry), old.flushed_by.max(entry.flushed_by));
                slot.insert(Entry { expiry, flushed_by, ..old });
                Some(*slot.get()).filter(|merged| *merged != old)
            }
        }
    }
}

pub(crate) struct DataFlow<'a> {
    key: &'a KeyHistory<'a>,
    /// For each write, the operations that may see its result.
    readers: Vec<Vec<usize>>,
    /// For each operation, the entries that it may see and that fit its replies.
    bases: Vec<EntrySet>,
    results: Vec<EntrySet>,
}

impl<'a> DataFlow<'a> {
    /// `None` if the fixpoint exceeds its budget.
    pub(crate) fn new(key: &'a KeyHistory<'a>) -> Option<Self> {
        let relation = ReadsFrom::new(key);
        let readers_of = |writer| match key.is_read(writer) {
            true => Vec::new(),
            false => key.indices().filter(|reader| relation.may_see(*reader, writer)).collect(),
        };
        let empty = vec![EntrySet::default(); key.operations.len()];
        let mut flow =
            Self { key, readers: key.indices().map(readers_of).collect(), bases: empty.clone(), results: empty };
        let mut tried = flow.bases.clone();
        let mut work: Vec<(usize, Entry)> = key
            .indices()
            .filter(|reader| relation.may_see_initial_state(*reader))
            .map(|r| (r, Entry::ABSENT))
            .collect();
        let mut budget = BUDGET + BUDGET_PER_PAIR * key.operations.len().pow(2);
        while let Some((operation, base)) = work.pop() {
            let Some(result) = flow.run(operation, base) else { continue };
            budget = budget.checked_sub(1 + flow.readers[operation].len())?;
            for &reader in &flow.readers[operation] {
                let views = flow.views(reader, operation, result).filter_map(|view| tried[reader].insert(view));
                work.extend(views.map(|view| (reader, view)));
            }
        }
        Some(flow)
    }

    /// Returns the operation's result on `base` if that is new.
    fn run(&mut self, operation: usize, base: Entry) -> Option<Entry> {
        let effect = self.key.execute(operation, base)?;
        self.bases[operation].insert(base);
        let is_proposed = effect.has_written || (effect.entry.is_present() && !self.key.is_read(operation));
        is_proposed.then(|| self.results[operation].insert(effect.entry))?
    }

    /// The ways in which `writer`'s result may look to `reader`.
    fn views(&self, reader: usize, writer: usize, result: Entry) -> impl Iterator<Item = Entry> + use<> {
        let alive = self.key.may_be_alive(&result, reader).then_some(result);
        alive.into_iter().chain(self.key.may_be_gone(&result, writer, self.key.end(reader)).then_some(Entry::ABSENT))
    }

    /// The earliest acknowledged operation that no entry explains.
    pub(crate) fn first_unexplained(&self) -> Option<usize> {
        let is_unexplained = |index: &usize| !self.key.is_in_doubt(*index) && self.bases[*index].0.is_empty();
        self.key.indices().filter(is_unexplained).min_by_key(|index| self.key.end(*index))
    }

    pub(crate) fn bases(&self, operation: usize) -> impl Iterator<Item = Entry> {
        self.bases[operation].0.values().copied()
    }

    pub(crate) fn may_have_seen(&self, operation: usize, value: Value) -> bool {
        [false, true].iter().any(|has_expiry| self.bases[operation].0.contains_key(&(value, *has_expiry)))
    }

    /// Whether a concurrent operation explains the read, so that the read puts no constraint on the order of writes.
    pub(crate) fn is_explained_by_overlap(&self, read: usize) -> bool {
        let key = self.key;
        let is_concurrent = |write: usize| !key.precedes(write, read) && !key.precedes(read, write);
        let concurrent: Vec<usize> = key.indices().filter(|w| !key.is_read(*w) && is_concurrent(*w)).collect();
        let is_unsettled = |writer: usize| match is_concurrent(writer) {
            true => key.is_in_doubt(writer) || key.operations[writer].has_written(),
            false => concurrent.iter().any(|rival| key.may_be_siblings(writer, *rival)),
        };
        let explains = |writer: usize| {
            let mut views = self.results[writer].0.values().flat_map(|result| self.views(read, writer, *result));
            views.any(|view| self.may_have_seen(read, view.value))
        };
        key.overlaps_flush(read, Timestamp::NEVER)
            || key.indices().any(|w| self.readers[w].binary_search(&read).is_ok() && is_unsettled(w) && explains(w))
    }
}

/// The writes whose results an operation may see.
struct ReadsFrom<'a> {
    key: &'a KeyHistory<'a>,
    /// The acknowledged writes that no flush can have undone.
    durable: Vec<usize>,
    /// For each operation, the earliest end of a durable write that follows it.
    replaced_at: Vec<Timestamp>,
    /// For each operation, its connection's last durable write before it.
    own_write: Vec<Option<usize>>,
    /// For each write, the durable writes whose replies show that they replaced its value.
    replaced_by: Vec<Vec<usize>>,
}

impl<'a> ReadsFrom<'a> {
    fn new(key: &'a KeyHistory<'a>) -> Self {
        let is_durable = |w: &usize| key.operations[*w].has_written() && !key.overlaps_flush(*w, Timestamp::NEVER);
        let durable: Vec<usize> = key.indices().filter(is_durable).collect();
        let replaced_at = |write| {
            let later = durable.iter().filter(|later| key.precedes(write, **later));
            later.map(|later| key.end(*later)).min().unwrap_or(Timestamp::NEVER)
        };
        let own_write = |operation| durable.iter().rev().copied().find(|write| key.is_sent_before(*write, operation));
        let replaced_by = |write: usize| {
            let written = key.operations[write].steps.last().filter(|_| !key.is_in_doubt(write));
            let has_replaced = |later: &usize| match (key.operations[*later].steps.as_slice(), written) {
                ([step], Some(written)) => matches!(&step.reply, Some(Reply::Bulk(old)) if *old == written.argument),
                _ => false,
            };
            durable.iter().copied().filter(has_replaced).collect()
        };
        Self {
            key,
            replaced_at: key.indices().map(replaced_at).collect(),
            own_write: key.indices().map(own_write).collect(),
            replaced_by: key.indices().map(replaced_by).collect(),
            durable,
        }
    }

    fn may_see(&self, reader: usize, writer: usize) -> bool {
        let key = self.key;
        if reader == writer || key.is_blind(reader) || key.precedes(reader, writer) {
            return false;
        }
        let own_write = self.own_write[reader];
        match self.staleness(reader) {
            Staleness::None => {
                key.start(reader) < self.replaced_at[writer] && !own_write.is_some_and(|own| key.precedes(writer, own))
            }
            Staleness::OtherConnections => {
                !own_write.is_some_and(|own| key.is_sent_before(writer, own))
                    && !self.replaced_by[writer].iter().any(|own| key.is_sent_before(*own, reader))
            }
            Staleness::Any => true,
        }
    }

    fn may_see_initial_state(&self, reader: usize) -> bool {
        let key = self.key;
        match self.staleness(reader) {
            _ if key.is_blind(reader) => true,
            Staleness::None => !self.durable.iter().any(|write| key.precedes(*write, reader)),
            // The connection has itself replaced the initial state if no other write can have come first.
            Staleness::OtherConnections => {
                let Some(&own) = self.durable.iter().find(|write| key.is_sent_before(**write, reader)) else {
                    return true;
                };
                let is_foreign = |write: usize| key.operations[write].connection != key.operations[own].connection;
                key.indices().any(|write| !key.is_read(write) && is_foreign(write) && !key.precedes(own, write))
            }
            Staleness::Any => true,
        }
    }

    fn staleness(&self, reader: usize) -> Staleness {
        if self.key.overlaps_flush(reader, Timestamp::NEVER) { Staleness::Any } else { self.key.rules.staleness }
    }
}
