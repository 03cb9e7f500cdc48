//! All local versions of a key: this node's replica merged with its hints for other nodes.
//!
//! Dot assignment, reads and replies use all of them. A fallback that ignored its hints would assign a dot that wrongly
//! covers versions which only the hints hold (rule S4), and a replica may still have hints from before it became one.
//!
//! Invariant: `homes` hold among them every sibling of `versions`.

use smallvec::SmallVec;

use crate::base::ids::Home;
use crate::base::mutation::{Mutation, mutated};
use crate::data_plane::event::Key;
use crate::data_plane::store::{Store, Targets, Versions};

/// The result of a lookup; reused from key to key.
#[derive(Debug, Default)]
pub(crate) struct LocalVersions {
    /// The merged versions of all homes.
    pub(crate) versions: Versions,
    /// The homes of the objects that have these versions.
    pub(crate) homes: SmallVec<[Home; 2]>,
    one: Versions,
    targets: Targets,
}

impl LocalVersions {
    /// Looks a key up.
    pub(crate) fn look_up(&mut self, store: &dyn Store, key: &Key<'_>) {
        self.homes.clear();
        let owned = Home::Owned(key.partition);
        store.versions(owned, key, &mut self.versions);
        if !self.versions.is_empty() {
            self.homes.push(owned);
        }
        store.hinted_for(key, &mut self.targets);
        if mutated(Mutation::FallbackIgnoresOwnHints) {
            self.targets.clear();
        }
        for &target in &self.targets {
            let home = Home::Hinted { partition: key.partition, target };
            store.versions(home, key, &mut self.one);
            if !self.versions.includes(&self.one) {
                self.versions.merge(&self.one);
                self.homes.push(home);
            }
        }
        assert!(self.versions.is_empty() == self.homes.is_empty(), "known versions have a location");
    }
}
