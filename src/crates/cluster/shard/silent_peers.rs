//! Pings peers, and passes their silence and their replies to [`crate::data_plane::suspicion`].

use super::{Parts, Shard};
use crate::base::feature::Feature;
use crate::base::ids::{NodeId, PartitionId, RequestId};
use crate::data_plane::cut_off::Suspects;
use crate::data_plane::event_context::EventContext;
use crate::data_plane::latency::{Responsiveness, Timing};
use crate::data_plane::message::Message;
use crate::data_plane::suspicion::OVERDUE_US;

/// An awaited peer that answers its pings has replied within this time and two round trips.
const PING_CYCLE_US: u64 = 60_000;

impl Shard {
    /// The peers that this core suspects.
    #[inline]
    #[must_use]
    pub fn suspects(&self) -> &Suspects {
        &self.common.suspicion.suspects
    }

    /// How often a peer has become a suspect.
    #[must_use]
    pub fn suspicions(&self) -> u64 {
        self.common.suspicion.count
    }

    /// A number that grows before a write is acknowledged with a smaller W or DW than it began with.
    #[inline]
    #[must_use]
    pub fn shrunk_writes(&self) -> u64 {
        self.common.shrunk_writes
    }
}

impl Parts {
    /// Pings the silent peers that requests wait for, and lets requests react to the suspects.
    pub(super) fn watch_peers(&mut self, context: &mut EventContext<'_>) {
        let routes = context.routes;
        let now_us = context.now.steady_us;
        let suspicion = &mut context.common.suspicion;
        let latencies = &context.common.latencies;
        let last_tick_us = suspicion.ticked_us;
        suspicion.advance(now_us, |node| routes.is_up(node) && routes.supports(Feature::PurgeTimes));
        let mut overdue = Vec::new();
        if self.requests.len() > 0 && routes.supports(Feature::PurgeTimes) && latencies.has_silent_peer(last_tick_us) {
            self.requests.visit_awaited(routes, &mut |node, partition| {
                if let Some(round_trip_us) = latencies.round_trip_if_silent(node, last_tick_us)
                    && routes.is_up(node)
                    && suspicion.on_awaited(node, partition, round_trip_us)
                {
                    overdue.push(partition);
                }
            });
        }
        overdue.sort_unstable();
        overdue.dedup();
        for partition in overdue {
            // Otherwise the timeouts of the replicas and of each fallback would add up.
            for &node in routes.owners(partition).iter().chain(routes.fallbacks(partition)) {
                context.ping_if_silent(node, partition, OVERDUE_US);
            }
        }
        for (node, partition) in context.common.suspicion.take_due_pings() {
            context.ping(node, partition);
        }
        if std::mem::take(&mut context.common.suspicion.has_lost_member) || !context.suspects().is_empty() {
            self.requests.on_suspects(context);
        }
        self.requests.wake_held_forwards();
    }

    /// Notes that a peer has replied to a request or a ping.
    #[inline]
    pub(super) fn end_silence(&mut self, context: &mut EventContext<'_>, node: NodeId) {
        if context.is_suspected(node) {
            self.requests.hurry();
        }
        if !context.common.suspicion.is_idle() && context.common.suspicion.on_reply(node) {
            self.requests.wake_held_forwards();
        }
    }

    pub(super) fn on_clock_reply(
        &mut self,
        context: &mut EventContext<'_>,
        from: NodeId,
        request: RequestId,
        unix_ms: u64,
    ) {
        let latencies = &mut context.common.latencies;
        self.clocks.on_told(context.now, from, request, unix_ms, latencies.distance_us(from));
        latencies.on_probe_reply(from, request.0, context.now.steady_us);
        self.end_silence(context, from);
    }
}

impl EventContext<'_> {
    /// Whether this core would suspect a peer that falls silent. Version 0.1.0 answers no ping.
    pub(crate) fn can_ping(&self, node: NodeId) -> bool {
        self.routes.supports(Feature::PurgeTimes) && self.common.latencies.has_replied(node, 0)
    }

    /// Whether a peer answers pings in time and is no slower than the others. Its late reply waits for a disk or a third node.
    pub(crate) fn answers_pings(&self, node: NodeId) -> bool {
        let latencies = &self.common.latencies;
        let since_us = self.now.steady_us.saturating_sub(PING_CYCLE_US + 2 * latencies.distance_us(node));
        latencies.has_replied(node, since_us)
            && self.is_usable(node)
            && self.rank(node).responsiveness == Responsiveness::Normal
    }

    /// Avoids a peer whose reply has timed out, unless it answers pings.
    pub(crate) fn avoid_if_silent(&mut self, node: NodeId) {
        if !self.answers_pings(node) {
            self.avoid(node);
        }
    }

    /// Pings a peer that has not replied for `silent_us`, unless it owes the reply to a ping already.
    #[inline]
    pub(crate) fn ping_if_silent(&mut self, node: NodeId, partition: PartitionId, silent_us: u64) {
        let since_us = self.now.steady_us.saturating_sub(silent_us);
        if let Some(round_trip_us) = self.common.latencies.round_trip_if_silent(node, since_us)
            && self.routes.is_up(node)
            && self.routes.supports(Feature::PurgeTimes)
            && self.common.suspicion.begin_ping(node, partition, round_trip_us, silent_us)
        {
            self.ping(node, partition);
        }
    }

    /// A partition's messages arrive in order. So the ping takes the next partition, and does not wait behind a large value.
    fn ping(&mut self, node: NodeId, awaited: PartitionId) {
        let next = self.store.partition_from(awaited + 1).or_else(|| self.store.partition_from(0));
        let now_us = self.now.steady_us;
        self.common.latencies.on_request(node, RequestId(now_us), Some(Timing::Read), now_us);
        self.send_probe(node, next.filter(|next| self.routes.has(*next)).unwrap_or(awaited));
    }

    fn send_probe(&mut self, node: NodeId, partition: PartitionId) {
        let probe = self.write_message(partition, RequestId(self.now.steady_us), &Message::ClockRead);
        self.send(node, partition, &probe);
    }

    /// Sends the latency probes that are due. Their replies also carry the peers' clocks.
    pub(super) fn probe_peers(&mut self) {
        // Any partition of this core serves to address a core on the peer.
        let Some(partition) = self.store.partition_from(0) else { return };
        if !self.routes.supports(Feature::PurgeTimes) {
            return;
        }
        let common = &mut *self.common;
        for node in common.latencies.on_tick(common.node, self.routes, self.now.steady_us, &common.limits) {
            self.send_probe(node, partition);
        }
    }
}
