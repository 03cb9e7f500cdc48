//! Holds a promise back until the plain versions that it reports are on the acceptor's disk.
//!
//! A round replaces a plain value only if a majority of the acceptors has it. A copy that is still on its way to the
//! write-ahead log must not count: after a failed log write or a power loss, the next round could miss both the value and
//! the write that has replaced it, and replace that write in turn.

use annulus_object::{Actor, Dot};
use smallvec::SmallVec;

use crate::base::mutation::{Mutation, mutated};
use crate::data_plane::event::Key;
use crate::data_plane::local_versions::LocalVersions;
use crate::data_plane::store::Store;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SyncState {
    Synced,
    /// [`crate::data_plane::event::Event::ClockKept`] signals when to poll again.
    Pending,
    /// A reported version is gone, so the promise must not count.
    Lost,
}

/// The plain versions of a promise that are not on the disk yet. Later writes of the key do not prolong the wait.
#[derive(Debug, Default)]
pub(crate) struct UnsyncedVersions(SmallVec<[Dot; 1]>);

fn is_unsynced(store: &mut dyn Store, key: &Key<'_>, held: &LocalVersions, dot: Dot) -> bool {
    held.homes.iter().any(|home| store.is_unsynced(*home, key, dot))
}

impl UnsyncedVersions {
    /// Those among `held`, the key's current versions.
    #[inline]
    pub(crate) fn of(store: &mut dyn Store, key: &Key<'_>, held: &LocalVersions) -> Self {
        let dots = held.versions.siblings.iter().map(|version| version.dot);
        let plain = dots.filter(|dot| dot.actor != Actor::CLAIMS && !mutated(Mutation::UnsyncedValueCounts));
        Self(plain.filter(|dot| is_unsynced(store, key, held, *dot)).collect())
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Drops the versions that have reached the disk. `held` is scratch.
    pub(crate) fn poll(&mut self, store: &mut dyn Store, key: &Key<'_>, held: &mut LocalVersions) -> SyncState {
        if self.is_empty() {
            return SyncState::Synced;
        }
        held.look_up(&*store, key);
        if !self.0.iter().all(|dot| held.versions.context.covers(*dot)) {
            return SyncState::Lost;
        }
        self.0.retain(|dot| is_unsynced(store, key, held, *dot));
        if self.is_empty() { SyncState::Synced } else { SyncState::Pending }
    }
}
