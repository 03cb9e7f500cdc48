//! Garbage collection of tombstones, expired versions, causal contexts and delivered hints.

pub(crate) mod context_pruning;
pub(crate) mod early_expiry;
pub(crate) mod hint_watermark;
pub(crate) mod horizon;
pub(crate) mod pinned;
pub(crate) mod purge;

use annulus_object::{Clock, ObjectView, SiblingRef, encode_object};

use crate::format::record::RecordRef;
use crate::gc::context_pruning::PrunableContexts;
use crate::gc::early_expiry::EarlyExpiries;
use crate::gc::hint_watermark::HintWatermark;
use crate::partitions::Partitions;

/// The clocks and times up to which a core may purge, and the work that is due.
pub(crate) struct GcState {
    /// Gives a data partition's slot in `horizons` and `contexts`.
    partitions: Partitions,
    /// The GC horizons of the core's data partitions.
    horizons: Vec<Clock>,
    pub(crate) contexts: PrunableContexts,
    pub(crate) hint_watermark: HintWatermark,
    /// Times up to this one have passed on all nodes; 0 while unknown.
    pub(crate) passed_ms: u64,
    /// The number of keys that may still expire before the next tick; 0 if none is due.
    pub(crate) expiries_left: usize,
    /// See [`crate::Engine::pause_expiry`].
    pub(crate) is_expiry_paused: bool,
    pub(crate) early_expiries: EarlyExpiries,
}

impl GcState {
    pub(crate) fn new(partitions: &Partitions) -> Self {
        Self {
            partitions: partitions.clone(),
            horizons: vec![Clock::ZERO; partitions.owned().len()],
            contexts: PrunableContexts::new(partitions),
            hint_watermark: HintWatermark::default(),
            passed_ms: 0,
            expiries_left: 0,
            is_expiry_paused: false,
            early_expiries: EarlyExpiries::default(),
        }
    }

    #[inline]
    fn horizon(&self, partition: u16) -> Clock {
        self.horizons[self.partitions.slot(partition)]
    }

    pub(crate) fn set_horizon(&mut self, partition: u16, horizon: Clock) {
        self.horizons[self.partitions.slot(partition)] = horizon;
    }

    /// The object without the siblings whose purge time has passed. `None` if no sibling remains.
    #[inline]
    pub(crate) fn without_purgeable<'a>(
        &self,
        object: &ObjectView<'a>,
        rest: &'a mut Vec<u8>,
    ) -> Option<ObjectView<'a>> {
        if object.has_ends() { self.without_ended(object, rest) } else { Some(*object) }
    }

    /// As [`GcState::without_purgeable`], for an object with purge times.
    fn without_ended<'a>(&self, object: &ObjectView<'a>, rest: &'a mut Vec<u8>) -> Option<ObjectView<'a>> {
        let has_ended = |sibling: &SiblingRef<'_>| sibling.has_ended(self.passed_ms);
        if !object.siblings().any(|sibling| has_ended(&sibling)) {
            return Some(*object);
        }
        let mut left = object.siblings().filter(|sibling| !has_ended(sibling)).peekable();
        left.peek()?;
        encode_object(&object.context().to_context(), left, rest);
        Some(ObjectView::checked_before(rest))
    }

    /// Whether the purge times of all of a record's versions have passed.
    pub(crate) fn is_purgeable(&self, record: &RecordRef<'_>) -> bool {
        record.has_ends() && record.siblings().all(|sibling| sibling.has_ended(self.passed_ms))
    }
}
