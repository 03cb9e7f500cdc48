//! The life of a DYN.TRACE on the core of its key.
//!
//! ```text
//! begin: this core and the replicas record ─▶ the command runs ─▶ a survey collects the spans ─▶ the reply
//! ```
//!
//! The trace of a transaction shows the phases that its coordinator reports.

use std::sync::Arc;

use annulus_cluster::base::ids::NodeId;
use annulus_cluster::placement::route::Routes;
use annulus_net::resp::Protocol;
use serde::{Deserialize, Serialize};

use super::surveys::{collect_reports, why_unavailable};
use crate::commands::survey::trace::{self, Operation, Span, Traced};
use crate::commands::survey::{Query, Question, Survey};
use crate::commands::transaction::Transaction;
use crate::node::view::coverage;
use crate::peers::Channel;
use crate::shard::core::Core;
use crate::shard::core::tracer;
use crate::shard::execution::escalation::coordinator_of;
use crate::shard::execution::request::Request;
use crate::shard::execution::transaction::Timeline;
use crate::shard::jobs::JobResult;
use crate::shard::jobs::io::{Gathered, Io};
use crate::shard::links::Links;

/// The client's core passes these steady times on, as the first argument.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(in crate::shard) struct TraceOrigin {
    core: u16,
    arrived_us: u64,
    dispatched_us: u64,
}

impl TraceOrigin {
    /// The origin of a command that is being dispatched.
    pub(super) fn now(core: &Core, arrived_ns: u64) -> Self {
        Self { core: core.number, arrived_us: arrived_ns / 1000, dispatched_us: core.precise_ns() / 1000 }
    }

    /// The trace of a transaction that has ended with this reply. Each phase lasts until the next begins.
    pub(super) fn trace_transaction(
        self,
        core: &Core,
        transaction: &Transaction,
        timeline: &Timeline,
        reply: Vec<u8>,
    ) -> Vec<u8> {
        let coordinator = coordinator_of(core, transaction);
        let ended_us = core.precise_ns() / 1000;
        let waits = [
            ("queue", "behind earlier commands", self.core, self.arrived_us),
            ("core", "to the coordinator", coordinator, self.dispatched_us),
        ];
        let phases = timeline.iter().map(|(phase, at_ns)| (*phase, "transaction", coordinator, at_ns / 1000));
        let mut spans = Vec::new();
        let mut end_us = ended_us;
        for (step, detail, core, start_us) in waits.into_iter().chain(phases).rev() {
            let start_us = start_us.max(self.arrived_us).min(end_us);
            spans.push(wait(step, detail, core, start_us, end_us));
            end_us = start_us;
        }
        spans.reverse();
        let survey = Survey::new(Arc::clone(&core.cluster.view), transaction.protocol, None);
        let mut out = Vec::new();
        trace::write(&survey, &Traced { reply, arrived_us: self.arrived_us, ended_us }, &spans, &mut out);
        out
    }
}

/// The span of a wait on a core.
fn wait(step: &str, detail: &str, core: u16, start_us: u64, end_us: u64) -> Span {
    let duration_us = Some(end_us.saturating_sub(start_us));
    Span { operation: Operation::Wait, step: step.to_owned(), detail: detail.to_owned(), core, start_us, duration_us }
}

/// A trace whose command runs.
pub(in crate::shard) struct RunningTrace {
    id: u64,
    origin: TraceOrigin,
    began_us: u64,
    protocol: Protocol,
    recorders: Vec<(NodeId, u16)>,
    /// The disk operation that the command waits for on a standalone node, and since when.
    pub(in crate::shard) disk_wait: Option<(&'static str, u64)>,
}

impl RunningTrace {
    /// Begins to record a command's key, here and on its replicas. Returns `None` if this core records too many.
    pub(in crate::shard) fn begin(
        core: &mut Core,
        links: &mut Links,
        request: &Request<'_>,
        origin: TraceOrigin,
    ) -> Option<Self> {
        let id = core.next_random();
        let key = request.the_key();
        let began_us = core.precise_ns() / 1000;
        if !core.tracer.begin(id, key.hash, began_us) {
            return None;
        }
        let view = &core.cluster.view;
        let partition = key.partition;
        // Fallbacks stand in for the replicas that are down.
        let replicas = view.routes.owners(partition);
        let is_up = |node: &&NodeId| view.routes.is_up(**node);
        let down = replicas.len() - replicas.iter().filter(is_up).count();
        let involved = replicas.iter().chain(view.routes.fallbacks(partition).iter().filter(is_up).take(down));
        let recorders: Vec<_> = involved.filter(|node| **node != view.own).map(|node| (*node, partition)).collect();
        for (node, _) in recorders.iter().filter(|(node, _)| why_unavailable(view, *node).is_none()) {
            let peer = coverage::core_at(view, &core.map, *node, partition);
            links.send(core, peer, core.cluster.address(*node), Channel::Trace, &tracer::encode_begin(id, key.hash));
        }
        Some(Self { id, origin, began_us, protocol: request.protocol, recorders, disk_wait: None })
    }

    /// Awaits the command's reply, collects the spans of all recorders, and returns the trace's reply.
    pub(in crate::shard) async fn finish(self, io: Io, reply: impl Future<Output = Gathered>) -> JobResult {
        let gathered = reply.await;
        let ended_us = gathered.ended_us;
        let reply = gathered.into_only_reply().into_vec();
        let core = io.view();
        let command = Traced { reply, arrived_us: self.origin.arrived_us, ended_us };
        let question = Question::Spans { trace: self.id };
        let query = Query { question, key: Vec::new(), targets: self.recorders.clone() };
        let mut survey = Survey::new(Arc::clone(&core.cluster.view), self.protocol, None);
        collect_reports(&io, &query, &mut survey).await;
        // By now this core's recording also has the replicas that answered after the quorum.
        let recorded = io.end_recording(self.id).await;
        let mut spans = self.waits(core.number, &recorded, command.ended_us);
        spans.extend(recorded);
        let mut out = Vec::new();
        trace::write(&survey, &command, &spans, &mut out);
        Ok(out)
    }

    /// The spans of the command on this node, which the protocol does not record.
    fn waits(&self, core: u16, recorded: &[Span], ended_us: u64) -> Vec<Span> {
        let Self { origin, began_us, disk_wait, .. } = *self;
        let mut spans = Vec::new();
        spans.push(wait("queue", "behind earlier commands", origin.core, origin.arrived_us, origin.dispatched_us));
        if origin.core != core {
            spans.push(wait("core", "to the core of the key", core, origin.dispatched_us, began_us));
        }
        let quorum = recorded.iter().find(|span| matches!(span.operation, Operation::Quorum { .. }));
        let next_us = disk_wait.map(|(_, since_us)| since_us).or(quorum.map(|span| span.start_us));
        let next_us = next_us.unwrap_or(ended_us).min(ended_us);
        spans.push(wait("run", "admission, key queue and handler", core, began_us, next_us));
        if let Some((detail, since_us)) = disk_wait {
            spans.push(wait("disk", detail, core, since_us, ended_us));
        }
        spans
    }
}
