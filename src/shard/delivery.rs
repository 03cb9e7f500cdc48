//! The receiving side of Pub/Sub: published messages and flow-control probes that arrive at a core.
//!
//! Invariant: neither waits for the store, so messages keep their order, and a probe arrives behind the messages that
//! it asks about.

use std::time::Duration;

use annulus_engine::Disk;
use annulus_net::resp::writer;
use smallvec::SmallVec;

use super::Shard;
use super::execution::Answers;
use super::execution::request::{Reply, ReplyTo, Request};
use super::routing::flow_control;
use super::routing::mesh::RequestFlags;
use crate::commands::messages::Message;
use crate::node::telemetry::metrics::Metric;

/// How long a probe is held before its sender is asked to probe again. Far below the sender's timeout.
const PROBE_HOLD: Duration = Duration::from_millis(250);

impl<D: Disk> Shard<D> {
    /// Delivers a message to this core's subscribers, and replies with their count.
    pub(super) fn deliver(&mut self, request: &Request<'_>, to: ReplyTo) {
        let given = self.deliver_here(request);
        self.answer_count(to, i64::try_from(given).expect("clients are far fewer"));
    }

    fn deliver_here(&mut self, request: &Request<'_>) -> usize {
        let partition = request.partition.checked_sub(1).filter(|it| u32::from(*it) < self.core.map.partitions());
        self.clients.deliver_in(&mut self.core, Message::of(request.row, request.args), partition)
    }

    /// Delivers a keyspace event, or a message from another node, to all subscribers of this node.
    pub(super) fn deliver_from_peer(&mut self, request: &Request<'_>) {
        let cores: SmallVec<[u16; 16]> = self.core.node.audience.cores().collect();
        for core in cores {
            if core == self.core.number {
                self.deliver_here(request);
            } else if self.routing.mesh.admit_published(core, flow_control::cost_of(request.args)) {
                let head = (RequestFlags::new(request.protocol, request.partition), request.asker);
                self.routing.send(&mut self.core, core, ReplyTo::Nobody, head, request.args);
            } else {
                self.core.counts.add(Metric::MessagesDropped, 1);
            }
        }
    }

    /// Answers this core's part of a probe, or holds it for [`Shard::pace_publishers`] while a subscriber lags.
    pub(super) fn hold_probe(&mut self, to: ReplyTo) {
        if self.clients.has_lagging_reader(&self.core) {
            self.held_probes.push((to, self.core.now.steady_ns))
        } else {
            self.answer_count(to, 0)
        }
    }

    /// Answers probes, sends the messages that acknowledgements have made room for, and unblocks publishers.
    #[inline]
    pub(super) fn pace_publishers(&mut self) {
        if !self.held_probes.is_empty() {
            self.answer_held_probes();
        }
        if self.routing.parts.windows.needs_work() {
            self.routing.parts.windows.work(&mut self.core, &mut self.links);
            self.routing.maybe_probe_locally(&mut self.core);
        }
        if !self.routing.parts.windows.is_full() {
            self.clients.release_publishers();
        }
    }

    fn answer_held_probes(&mut self) {
        let lags = self.clients.has_lagging_reader(&self.core);
        for (to, since_ns) in std::mem::take(&mut self.held_probes) {
            if lags && u128::from(self.core.now.steady_ns - since_ns) < PROBE_HOLD.as_nanos() {
                self.held_probes.push((to, since_ns));
            } else {
                self.answer_count(to, i64::from(lags));
            }
        }
    }

    fn answer_count(&mut self, to: ReplyTo, count: i64) {
        let (core, _, mut router) = self.layers();
        router.answer(core, to, |_, out| {
            writer::integer(out, count);
            Reply::Ready
        });
    }
}
