//! The outcomes of the latest batches that a core has learnt.

use std::collections::{BTreeMap, VecDeque};

use annulus_cluster::base::mutation::{Mutation, mutated};
use annulus_cluster::transaction::decision::Outcome;
use annulus_object::value::transaction::{BatchId, Image};

const CACHED_MAX: usize = 4096;

#[derive(Default)]
pub(in crate::shard::execution) struct OutcomeCache {
    cached: BTreeMap<BatchId, Outcome>,
    order: VecDeque<BatchId>,
}

impl OutcomeCache {
    pub(super) fn get(&self, id: BatchId) -> Option<Outcome> {
        self.cached.get(&id).copied()
    }

    pub(super) fn remember(&mut self, id: BatchId, outcome: Option<Outcome>) {
        let Some(outcome) = outcome else { return };
        let known = self.cached.entry(id).or_insert_with(|| {
            self.order.push_back(id);
            outcome
        });
        if let Outcome::Decided(_) = outcome {
            *known = outcome;
        }
        if self.order.len() > CACHED_MAX
            && let Some(oldest) = self.order.pop_front()
        {
            self.cached.remove(&oldest);
        }
    }

    /// The image that a batch's intents stand for, if this core knows the decision.
    pub(in crate::shard::execution) fn decided_image(&self, id: BatchId) -> Option<Image> {
        let Outcome::Decided(image) = self.get(id)? else { return None };
        (!mutated(Mutation::ListingMissesCommit)).then_some(image)
    }
}
