//! The keyspaces as the store needs them: the conflict rule of a merge, and the counts of conflicts.

use std::sync::Arc;

use annulus_object::keyspace::Keyspaces;
use annulus_object::mutation::{Mutation, mutated};
use annulus_object::{Database, Key, ObjectView, SiblingRef, lww};

use crate::disk::Disk;
use crate::engine::Engine;
use crate::index::versions::Versions;

/// The bytes of a key that a log line shows.
const LOGGED_KEY_BYTES: usize = 128;

/// The merges of a keyspace that met concurrent writes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ConflictCounts {
    /// Merges that left a key with several siblings.
    pub siblings: u64,
    /// Writes that last-writer-wins has discarded.
    pub discarded: u64,
}

/// A store's keyspaces.
#[derive(Default)]
pub(crate) struct KeyspaceState {
    pub(crate) table: Arc<Keyspaces>,
    /// By the index of the keyspace, since they were last taken. Empty while there are none.
    conflicts: Vec<ConflictCounts>,
    /// All discarded writes, in a keyspace or not.
    discarded: u64,
}

impl KeyspaceState {
    /// The siblings that a merge stores, if the key's conflict rule discards any.
    #[inline]
    pub(crate) fn winners<'a>(&self, key: &Key<'_>, siblings: &[SiblingRef<'a>]) -> Option<Vec<SiblingRef<'a>>> {
        let applies = siblings.len() > 1 && self.table.policy(key.bytes).is_lww();
        (applies && !mutated(Mutation::LoserOnlyHidden)).then(|| lww::winners(siblings).collect())
    }

    /// Whether an object shows that one of the `stored` siblings loses, as one from before the key's policy may.
    #[inline]
    pub(crate) fn has_stored_loser(&self, key: &Key<'_>, stored: &Versions, object: &ObjectView<'_>) -> bool {
        stored.siblings.len() > 1 && {
            let siblings: Vec<_> = object.siblings().filter(|sibling| stored.has(sibling.dot)).collect();
            self.winners(key, &siblings).is_some_and(|winners| winners.len() < siblings.len())
        }
    }

    /// Counts a merge of `met` siblings that has stored `kept`.
    #[cold]
    pub(crate) fn note_conflict(&mut self, key: &Key<'_>, met: usize, kept: usize) {
        let discarded = (met - kept) as u64;
        if let Some(index) = self.table.find(key.bytes) {
            self.conflicts.resize(self.table.list().len(), ConflictCounts::default());
            self.conflicts[index].siblings += u64::from(kept > 1);
            self.conflicts[index].discarded += discarded;
        }
        let before = self.discarded;
        self.discarded += discarded;
        // One line each time the count doubles.
        if self.discarded.checked_ilog2() > before.checked_ilog2() {
            let (database, name) = Database::split(key.bytes);
            tracing::info!(
                key = %name[..name.len().min(LOGGED_KEY_BYTES)].escape_ascii(),
                database = database.number(),
                total = self.discarded,
                "last-writer-wins has discarded a concurrent write"
            );
        }
    }
}

impl<D: Disk> Engine<D> {
    /// Adopts a table of keyspaces. Conflict counts that were not taken are dropped.
    pub fn set_keyspaces(&mut self, table: Arc<Keyspaces>) {
        self.keyspaces.table = table;
        self.keyspaces.conflicts.clear();
        self.follow_index_policies();
    }

    /// The conflicts since the last call, by the index of the keyspace; empty if there were none.
    pub fn take_conflict_counts(&mut self) -> Vec<ConflictCounts> {
        std::mem::take(&mut self.keyspaces.conflicts)
    }
}
