//! The ordered indexes of this node, as its cores last reported them.

use std::collections::BTreeMap;
use std::sync::Mutex;

use annulus_engine::OrderedStatus;

/// The report of each core that has an index.
#[derive(Debug, Default)]
pub(crate) struct OrderedIndexReports(Mutex<BTreeMap<u16, Vec<OrderedStatus>>>);

impl OrderedIndexReports {
    /// Replaces the report of a core.
    pub(crate) fn note(&self, core: u16, indexes: Vec<OrderedStatus>) {
        self.0.lock().expect("a panic ends the process").insert(core, indexes);
    }

    /// The indexes by name: the sums over the cores that have them, and the worst state.
    pub(crate) fn totals(&self) -> Vec<OrderedStatus> {
        let mut totals = BTreeMap::new();
        for index in self.0.lock().expect("a panic ends the process").values().flatten() {
            let add = |total: &mut OrderedStatus| {
                total.state = total.state.max(index.state);
                total.built += index.built;
                total.partitions += index.partitions;
                total.keys += index.keys;
                total.bytes += index.bytes;
            };
            totals.entry(index.name).and_modify(add).or_insert(*index);
        }
        totals.into_values().collect()
    }
}
