//! The outcomes of the latest batches that a core has learnt.

use std::cell::Cell;
use std::collections::{BTreeMap, VecDeque};

use annulus_cluster::base::mutation::{Mutation, mutated};
use annulus_cluster::transaction::decision::Outcome;
use annulus_object::value::transaction::{BatchId, Image};

const CACHED_MAX: usize = 4096;

#[derive(Default)]
pub(in crate::shard::execution) struct OutcomeCache {
    cached: BTreeMap<BatchId, Outcome>,
    order: VecDeque<BatchId>,
    last_found: Cell<Option<(BatchId, Outcome)>>,
}

impl OutcomeCache {
    pub(super) fn get(&self, id: BatchId) -> Option<Outcome> {
        // The keys of a batch are usually looked up one after the other.
        if let Some((last, outcome)) = self.last_found.get()
            && last == id
        {
            return Some(outcome);
        }
        let outcome = *self.cached.get(&id)?;
        if let Outcome::Decided(_) = outcome {
            self.last_found.set(Some((id, outcome)));
        }
        Some(outcome)
    }

    pub(super) fn remember(&mut self, id: BatchId, outcome: Option<Outcome>) {
        let Some(outcome) = outcome.filter(|outcome| self.get(id) != Some(*outcome)) else { return };
        self.last_found.set(None);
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
