//! The ids under which a core writes hashes and sets that merge.

use annulus_cluster::base::mutation::{Mutation, mutated};

/// A core has so many proposer ids, so that a write in doubt begins new totals in few other keys.
const PROPOSER_IDS: usize = 256;

/// The identity of a write's additions. A new attempt keeps it, because a deferred removal may have seen an earlier one.
#[derive(Debug, Clone, Copy)]
pub(super) struct WriteId {
    pub(super) tag: u128,
    pub(super) proposer: u64,
}

/// The ids under which a core adds to running totals (rule D9), by the hash of the key. They are random, and new after
/// each start.
#[derive(Debug, Default)]
pub(super) struct ProposerIds(Vec<Option<u64>>);

impl ProposerIds {
    fn of(&mut self, hash: u128) -> &mut Option<u64> {
        self.0.resize(PROPOSER_IDS, None);
        &mut self.0[hash as usize % PROPOSER_IDS]
    }

    /// The id for a key. If it has none, `new_id` makes one.
    pub(super) fn get_or_insert(&mut self, hash: u128, new_id: impl FnOnce() -> u64) -> u64 {
        *self.of(hash).get_or_insert_with(new_id)
    }

    /// A write of this key is in doubt.
    pub(super) fn retire(&mut self, hash: u128) {
        if !mutated(Mutation::ProposerIdKeptAfterDoubt) {
            *self.of(hash) = None;
        }
    }
}
