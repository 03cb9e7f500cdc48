//! Extends the lease (Gray and Cheriton 1989) with which a prepared CASPaxos round holds its key.
//!
//! A lease lasts [`crate::base::limits::Limits::claim_us`]. A client that runs for longer renews it, and a large object
//! extends it by its transfer time. The timeouts of the key's other rounds stand still meanwhile.
//!
//! ```text
//! client's node ── renew ──▶ proposing acceptor ─┬─ lease extended ─▶ the nodes whose rounds wait there
//!                                                └─ prepare again ──▶ the other acceptors, which evict old promises
//! ```
//!
//! A partition's messages arrive in order, so a transfer is announced before it begins.
//!
//! Invariant: a lease only keeps proposers from preempting each other. Safety rests on the promises alone.

use annulus_object::KeyMap;

use crate::base::feature::Feature;
use crate::base::ids::{NodeId, PartitionId, RequestId};
use crate::base::limits::carrying_us;
use crate::data_plane::event_context::EventContext;
use crate::data_plane::message::Message;

/// A shorter transfer fits the ordinary timeouts.
const TRANSFER_US_MIN: u64 = 50_000;
/// The most keys with an extended lease. Further leases are not extended.
const EXTENSIONS_MAX: usize = 1 << 16;

#[derive(Debug, Clone, Copy)]
struct Extension {
    /// The time of the renewal, or the latest end of the transfer.
    until_us: u64,
    /// The node on which the transfer depends.
    peer: NodeId,
    /// Another node has reported it. Such a report is not passed on, or two nodes could extend each other's for ever.
    is_reported: bool,
}

/// The last extension of each key's lease that a core knows of.
#[derive(Debug, Default)]
pub(crate) struct Leases {
    extensions: KeyMap<Extension>,
}

impl Leases {
    /// Stops the timeouts of a key's rounds up to `until_us`. This replaces an earlier extension.
    pub(crate) fn extend(&mut self, hash: u128, until_us: u64, peer: NodeId) {
        self.insert(hash, Extension { until_us, peer, is_reported: false });
    }

    /// The same for the lease of another node's round.
    pub(crate) fn on_reported(&mut self, hash: u128, until_us: u64, peer: NodeId) {
        self.insert(hash, Extension { until_us, peer, is_reported: true });
    }

    /// Whether the key's last extension is for a round of this core.
    pub(crate) fn is_own(&self, hash: u128) -> bool {
        self.extensions.get(&hash).is_some_and(|extension| !extension.is_reported)
    }

    fn insert(&mut self, hash: u128, extension: Extension) {
        if self.extensions.len() < EXTENSIONS_MAX || self.extensions.contains_key(&hash) {
            self.extensions.insert(hash, extension);
        }
    }

    /// The time up to which the timeouts of a key's rounds stand still.
    #[inline]
    pub(crate) fn extended_until_us(&self, hash: u128) -> Option<u64> {
        self.extensions.get(&hash).map(|extension| extension.until_us)
    }

    /// Notes that no transfer delays the key any more.
    #[inline]
    pub(crate) fn end_transfer(&mut self, hash: u128, now_us: u64) {
        if let Some(extension) = self.extensions.get_mut(&hash) {
            extension.until_us = extension.until_us.min(now_us);
        }
    }

    /// Ends the transfers from and to a node.
    pub(crate) fn on_unreachable(&mut self, node: NodeId, now_us: u64) {
        for extension in self.extensions.values_mut().filter(|extension| extension.peer == node) {
            extension.until_us = extension.until_us.min(now_us);
        }
    }

    /// Drops the past extensions of keys without a round.
    pub(crate) fn prune(&mut self, now_us: u64, has_round: impl Fn(u128) -> bool) {
        self.extensions.retain(|hash, extension| extension.until_us > now_us || has_round(*hash));
    }
}

/// The length of a lease from its start or last extension.
pub(crate) fn lease_us(context: &EventContext<'_>) -> u64 {
    context.common.limits.claim_us + 2 * context.round_trip_us()
}

/// The time by which the transfer of an object extends a lease; `None` for a small one.
pub(crate) fn transfer_us(bytes: usize) -> Option<u32> {
    let time_us = carrying_us(bytes);
    (time_us >= TRANSFER_US_MIN).then(|| u32::try_from(time_us).unwrap_or(u32::MAX))
}

/// Ends the extension up to `until_us` of a write that is committed, here and at the other replicas.
pub(crate) fn end_write(context: &mut EventContext<'_>, partition: PartitionId, hash: u128, until_us: u64) {
    let now_us = context.now.steady_us;
    let own = context.common.node;
    let is_of_next_round = |current_us: u64| current_us != until_us && current_us > now_us;
    if context.common.leases.extended_until_us(hash).is_some_and(is_of_next_round) {
        return;
    }
    context.common.leases.end_transfer(hash, now_us);
    for replica in context.routes.owners(partition).iter().filter(|replica| **replica != own) {
        if context.routes.is_up(*replica) {
            notify(context, *replica, partition, &Message::LeaseExtended { hash, transfer_us: 0 });
        }
    }
}

/// Sends a message about a lease, unless the node's version lacks them. No reply follows.
pub(crate) fn notify(context: &mut EventContext<'_>, to: NodeId, partition: PartitionId, message: &Message<'_>) {
    if context.routes.supports_with(to, Feature::LeaseRenewal) {
        let message = context.write_message(partition, RequestId::NONE, message);
        context.send(to, partition, &message);
    }
}
