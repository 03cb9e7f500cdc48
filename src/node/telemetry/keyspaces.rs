//! The use of each keyspace on this node. A core counts by the keyspace's index, and adds its counts to the node's
//! totals about every tick. A keyspace's totals begin when it is created or the node starts.

use std::collections::BTreeMap;
use std::sync::Mutex;

use annulus_object::keyspace::{KeyspaceName, Keyspaces};

/// The counts of one keyspace.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct KeyspaceUsage {
    /// Commands of this node's clients that only read, counted for each key.
    pub(crate) reads: u64,
    /// Those that may write.
    pub(crate) writes: u64,
    /// The bytes of the writes' arguments.
    pub(crate) written_bytes: u64,
    /// Range queries and prefix scans.
    pub(crate) scans: u64,
    /// Merges that left a key with several siblings on this replica.
    pub(crate) siblings: u64,
    /// Writes that last-writer-wins has discarded on this replica.
    pub(crate) discarded: u64,
}

/// A counter that is exported for each keyspace.
pub(crate) struct KeyspaceMetric {
    pub(crate) name: &'static str,
    pub(crate) help: &'static str,
    pub(crate) value: fn(&KeyspaceUsage) -> u64,
}

pub(crate) const KEYSPACE_METRICS: [KeyspaceMetric; 6] = [
    KeyspaceMetric {
        name: "keyspace_reads",
        help: "Reads of the keyspace by this node's clients",
        value: |of| of.reads,
    },
    KeyspaceMetric {
        name: "keyspace_writes",
        help: "Writes to the keyspace by this node's clients",
        value: |of| of.writes,
    },
    KeyspaceMetric {
        name: "keyspace_written_bytes",
        help: "Bytes of those writes' arguments",
        value: |of| of.written_bytes,
    },
    KeyspaceMetric {
        name: "keyspace_scans",
        help: "Range queries and prefix scans of the keyspace",
        value: |of| of.scans,
    },
    KeyspaceMetric {
        name: "keyspace_siblings",
        help: "Merges that left a key with siblings on this replica",
        value: |of| of.siblings,
    },
    KeyspaceMetric {
        name: "lww_discarded",
        help: "Concurrent writes that last-writer-wins discarded on this replica",
        value: |of| of.discarded,
    },
];

impl KeyspaceUsage {
    fn add(&mut self, more: &Self) {
        self.reads += more.reads;
        self.writes += more.writes;
        self.written_bytes += more.written_bytes;
        self.scans += more.scans;
        self.siblings += more.siblings;
        self.discarded += more.discarded;
    }
}

/// The node's totals.
#[derive(Debug, Default)]
pub(crate) struct KeyspaceTotals(Mutex<BTreeMap<KeyspaceName, KeyspaceUsage>>);

impl KeyspaceTotals {
    /// Moves a core's counts for the keyspaces of `table` into the totals.
    pub(crate) fn take_from(&self, table: &Keyspaces, counts: &mut [KeyspaceUsage]) {
        if counts.iter().all(|usage| *usage == KeyspaceUsage::default()) {
            return;
        }
        let mut totals = self.0.lock().expect("a panic ends the process");
        for (keyspace, usage) in table.list().iter().zip(counts) {
            let usage = std::mem::take(usage);
            totals.entry(keyspace.name).and_modify(|total| total.add(&usage));
        }
    }

    /// Makes the totals those of the keyspaces in `table`.
    pub(crate) fn follow(&self, table: &Keyspaces) {
        let mut totals = self.0.lock().expect("a panic ends the process");
        let names = table.list().iter().map(|keyspace| keyspace.name);
        *totals = names.map(|name| (name, totals.get(&name).copied().unwrap_or_default())).collect();
    }

    /// A copy of the totals.
    pub(crate) fn read(&self) -> BTreeMap<KeyspaceName, KeyspaceUsage> {
        self.0.lock().expect("a panic ends the process").clone()
    }
}
