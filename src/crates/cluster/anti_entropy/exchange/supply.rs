//! Reads the objects that other replicas lack, and sends them as repairs.
//!
//! A bootstrapping replica is served at a higher rate than one that missed a few writes, because the partition has one
//! complete replica fewer until it finishes. Both share one budget, in which an ordinary repair costs more.
//!
//! Invariant: a repair carries an entire local object (rule S3); the queue stays within its limit.

use std::collections::VecDeque;

use annulus_object::{Context, ObjectView, encode_object};

use crate::base::budget::Budget;
use crate::base::ids::{Home, NodeId, PartitionId};
use crate::base::limits::Limits;
use crate::base::mutation::{Mutation, mutated};
use crate::base::slab::{Handle, Kind, Slab};
use crate::data_plane::event::Key;
use crate::data_plane::event_context::EventContext;
use crate::data_plane::message::Message;

/// The most object reads in flight.
const LOADS_MAX: usize = 16;

/// An object is charged once more for each this many bytes.
const OBJECT_BYTES: usize = 16 << 10;

/// An object of which a node lacks versions, identified by the hash prefix that stores report.
#[derive(Debug, Clone, Copy)]
struct Lacking {
    node: NodeId,
    partition: PartitionId,
    hash: u128,
}

/// The queue of objects to send.
pub(super) struct Supply {
    waiting: VecDeque<Lacking>,
    loads: Slab<Option<Lacking>>,
    pub(super) budget: Budget,
}

impl Supply {
    pub(super) fn new(limits: &Limits) -> Self {
        let budget = Budget::new(limits.filling_objects_per_second);
        Self { waiting: VecDeque::new(), loads: Slab::new(Kind::Supply, LOADS_MAX), budget }
    }

    /// Whether the queue has room for `count` more.
    pub(super) fn has_room(&self, limits: &Limits, count: usize) -> bool {
        self.waiting.len() + count <= limits.exchange_objects_waiting_max
    }

    /// Whether nothing is queued or being read.
    pub(super) fn is_idle(&self) -> bool {
        self.waiting.is_empty() && self.loads.len() == 0
    }

    /// Queues objects of which a node lacks versions.
    pub(super) fn add(
        &mut self,
        context: &mut EventContext<'_>,
        (node, partition): (NodeId, PartitionId),
        hashes: impl Iterator<Item = u128>,
    ) {
        for hash in hashes {
            if self.has_room(&context.common.limits, 1) {
                assert!(node != context.common.node, "this node lacks nothing that it has");
                self.waiting.push_back(Lacking { node, partition, hash });
            } else {
                context.common.counters.exchange_objects_skipped += 1;
            }
        }
        self.go_on(context);
    }

    /// Starts as many reads as the budget and the limit allow.
    pub(super) fn go_on(&mut self, context: &mut EventContext<'_>) {
        while !self.waiting.is_empty() && self.budget.has_any(context.now) {
            let Some(handle) = self.loads.reserve() else { return };
            let lacking = self.waiting.pop_front().expect("one waits");
            *self.loads.get(handle).expect("just allocated") = Some(lacking);
            self.budget.spend(cost(context, &lacking));
            let partition = lacking.partition;
            let hash = lacking.hash;
            context.load(handle.token(0), Home::Owned(partition), &Key { bytes: &[], partition, hash });
        }
    }

    /// Sends an object whose read has completed.
    pub(super) fn on_loaded(
        &mut self,
        context: &mut EventContext<'_>,
        handle: Handle,
        (key, hash): (&[u8], u128),
        object: Option<&[u8]>,
    ) {
        let Some(Some(lacking)) = self.loads.get(handle).copied() else { return };
        self.loads.release(handle);
        match object {
            // Purged meanwhile.
            Some([]) => {}
            Some(object) if is_left_out(object) => {}
            Some(object) => {
                assert!(hash >> 56 == lacking.hash >> 56, "the store gives the object that was asked for");
                let single = mutated(Mutation::ExchangeSendsSingleVersions).then(|| latest_alone(object));
                let object = single.as_deref().unwrap_or(object);
                let repair = Message::Repair { hash, key, object };
                let message = context.write_message(lacking.partition, handle.request(), &repair);
                context.send(lacking.node, lacking.partition, &message);
                // A large object counts as many.
                self.budget.spend(object.len() / OBJECT_BYTES * cost(context, &lacking));
                context.common.counters.exchange_objects_sent += 1;
                context.note_pair((lacking.partition, lacking.node), |fact| {
                    fact.objects_sent += 1;
                    fact.bytes_sent += (key.len() + object.len()) as u64;
                });
            }
            None => context.common.counters.exchange_objects_skipped += 1,
        }
        self.go_on(context);
    }

    /// Drops the objects queued for an unreachable node.
    pub(super) fn on_unreachable(&mut self, node: NodeId) {
        self.waiting.retain(|lacking| lacking.node != node);
    }
}

/// The budget cost of a small object.
fn cost(context: &EventContext<'_>, lacking: &Lacking) -> usize {
    let limits = &context.common.limits;
    if context.is_complete_replica(lacking.partition, lacking.node) {
        (limits.filling_objects_per_second / limits.exchange_objects_per_second) as usize
    } else {
        1
    }
}

/// A deliberate bug: deletes are not sent.
fn is_left_out(object: &[u8]) -> bool {
    mutated(Mutation::ExchangeSkipsTombstones)
        && ObjectView::check(object).is_ok_and(|view| view.siblings().all(|sibling| sibling.value.is_none()))
}

/// A deliberate bug: only the latest version, without its siblings and context.
fn latest_alone(object: &[u8]) -> Vec<u8> {
    let view = ObjectView::check(object).expect("the store gives objects");
    let latest = view.latest();
    let mut context = Context::default();
    latest.iter().for_each(|sibling| context.insert(sibling.dot));
    let mut out = Vec::new();
    encode_object(&context, latest, &mut out);
    out
}
