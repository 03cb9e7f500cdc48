//! Drains the CASPaxos rounds in flight before a core adopts new routes.
//!
//! An accept counts only under the routes fingerprint of its promises. A core that changed its routes between the two
//! phases would leave the write in doubt, although no node has failed. So it first stops promising for the partitions
//! whose fingerprint changes, and keeps its routes until it has acknowledged the accepts that it expects.
//!
//! Invariant: a draining core only withholds promises and adopts routes later, by one lease at most. Safety does not
//! depend on it.

use std::collections::VecDeque;

use crate::base::ids::PartitionId;
use crate::base::limits::Limits;
use crate::data_plane::event_context::EventContext;
use crate::paxos::lease::lease_us;
use crate::placement::route::Routes;

/// The most recent promises that are remembered.
const PROMISES_MAX: usize = 1 << 13;

/// A promise to another node's proposer.
#[derive(Debug)]
struct RecentPromise {
    hash: u128,
    partition: PartitionId,
    /// Its accept is expected until then. A round that writes nothing does not tell the acceptors.
    until_us: u64,
}

/// One core's drain.
#[derive(Debug, Default)]
pub(crate) struct Drain {
    /// The oldest first.
    promises: VecDeque<RecentPromise>,
    /// The partitions that are being drained, ascending, and the deadline for that.
    partitions: Vec<PartitionId>,
    deadline_us: u64,
}

impl Drain {
    /// Whether a partition gives no new promises.
    #[inline]
    pub(crate) fn includes(&self, partition: PartitionId) -> bool {
        self.partitions.binary_search(&partition).is_ok()
    }

    /// Whether rounds may still be waited for.
    pub(crate) fn is_running(&self, now_us: u64) -> bool {
        !self.partitions.is_empty() && now_us < self.deadline_us
    }

    /// Notes that the core has adopted new routes.
    pub(crate) fn end(&mut self) {
        self.partitions.clear();
    }
}

/// Remembers a promise to another node.
#[inline]
pub(crate) fn expect_accept(context: &mut EventContext<'_>, partition: PartitionId, hash: u128) {
    let now_us = context.now.steady_us;
    // A round that takes longer renews its promises before then, and so learns of the drain.
    let until_us =
        now_us + Limits::accept_wait_us(context.common.limits.reroute_after_us) + 3 * context.round_trip_us();
    let promises = &mut context.common.drain.promises;
    while promises.len() >= PROMISES_MAX || promises.front().is_some_and(|oldest| oldest.until_us <= now_us) {
        promises.pop_front();
    }
    promises.push_back(RecentPromise { hash, partition, until_us });
}

/// Whether the accept of a recent promise in a draining partition has yet to arrive.
pub(crate) fn expects_accept(context: &EventContext<'_>) -> bool {
    let drain = &context.common.drain;
    let acceptor = &context.common.acceptor;
    let mut recent = drain.promises.iter().rev().take_while(|promise| promise.until_us > context.now.steady_us);
    recent.any(|promise| drain.includes(promise.partition) && acceptor.awaits_accept(promise.hash))
}

/// Begins to drain the partitions that have another fingerprint under the `next` routes, unless a drain has begun.
pub(crate) fn begin(context: &mut EventContext<'_>, next: &dyn Routes) {
    if !context.common.drain.partitions.is_empty() {
        return;
    }
    let store = &*context.store;
    let routes = context.routes;
    let partitions = std::iter::successors(store.partition_from(0), |last| store.partition_from(last.checked_add(1)?));
    let has_changed = |partition: &PartitionId| routes.standing(*partition).mark != next.standing(*partition).mark;
    context.common.drain.partitions = partitions.filter(has_changed).collect();
    context.common.drain.deadline_us = context.now.steady_us + lease_us(context);
}
