//! The life of a DYN.TRACE on the core of its key.
//!
//! ```text
//! begin: this core and the replicas record ─▶ the command runs ─▶ a survey collects the spans ─▶ the reply
//! ```

use std::sync::Arc;

use annulus_cluster::base::ids::NodeId;
use annulus_cluster::placement::route::Routes;
use annulus_net::resp::Protocol;
use serde::{Deserialize, Serialize};

use super::Routing;
use super::surveys::{PendingSurvey, why_unavailable};
use crate::commands::survey::trace::{self, Operation, Span, Traced};
use crate::commands::survey::{Query, Question, Survey};
use crate::node::view::coverage;
use crate::peers::Channel;
use crate::shard::core::Core;
use crate::shard::execution::request::{ReplyTo, Request};
use crate::shard::links::Links;
use crate::shard::tracer;

/// The client's core passes these steady times on, as the first argument.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(in crate::shard) struct TraceOrigin {
    pub(super) core: u16,
    pub(super) arrived_us: u64,
    pub(super) dispatched_us: u64,
}

/// A trace whose command runs.
pub(in crate::shard) struct RunningTrace {
    id: u64,
    origin: TraceOrigin,
    began_us: u64,
    protocol: Protocol,
    to: ReplyTo,
    recorders: Vec<(NodeId, u16)>,
    /// The disk operation that the command waits for on a standalone node, and since when.
    pub(in crate::shard) disk_wait: Option<(&'static str, u64)>,
}

/// A trace whose command has ended.
pub(super) struct EndedTrace {
    trace: RunningTrace,
    command: Traced,
}

impl Routing {
    /// Begins to record a command's key. Returns the trace's index; `None` if this core records too many.
    pub(in crate::shard) fn begin_trace(
        &mut self,
        core: &mut Core,
        links: &mut Links,
        request: &Request<'_>,
        origin: TraceOrigin,
        to: ReplyTo,
    ) -> Option<u32> {
        let (id, key, began_us) = (core.next_random(), request.the_key(), core.precise_ns() / 1000);
        core.tracer.begin(id, key.hash, began_us).then_some(())?;
        let (view, partition) = (&core.cluster.view, key.partition);
        // Fallbacks stand in for the replicas that are down.
        let (replicas, is_up) = (view.routes.owners(partition), |node: &&NodeId| view.routes.is_up(**node));
        let down = replicas.len() - replicas.iter().filter(is_up).count();
        let involved = replicas.iter().chain(view.routes.fallbacks(partition).iter().filter(is_up).take(down));
        let recorders: Vec<_> = involved.filter(|node| **node != view.own).map(|node| (*node, partition)).collect();
        for (node, _) in recorders.iter().filter(|(node, _)| why_unavailable(view, *node).is_none()) {
            let peer = coverage::core_at(view, &core.map, *node, partition);
            links.send(core, peer, core.cluster.address(*node), Channel::Trace, &tracer::encode_begin(id, key.hash));
        }
        let protocol = request.protocol;
        Some(self.traces.insert(RunningTrace { id, origin, began_us, protocol, to, recorders, disk_wait: None }))
    }

    /// Takes the command's reply. If no other node has spans, returns the destination and the trace's reply.
    pub(in crate::shard) fn on_traced_reply(
        &mut self,
        core: &mut Core,
        links: &mut Links,
        number: u32,
        reply: &[u8],
    ) -> Option<(ReplyTo, Vec<u8>)> {
        let trace = self.traces.remove(number);
        let command =
            Traced { reply: reply.to_vec(), arrived_us: trace.origin.arrived_us, ended_us: core.precise_ns() / 1000 };
        let query =
            Query { question: Question::Spans { trace: trace.id }, key: Vec::new(), targets: trace.recorders.clone() };
        let survey = Survey::new(Arc::clone(&core.cluster.view), trace.protocol, None);
        self.begin_survey(core, links, PendingSurvey::new(query, survey, trace.to, Some(EndedTrace { trace, command })))
    }
}

impl EndedTrace {
    /// Ends this core's recording, which by now also has the replicas that answered after the quorum.
    pub(super) fn write(self, core: &mut Core, survey: &Survey, out: &mut Vec<u8>) {
        let (RunningTrace { id, origin, began_us, disk_wait, .. }, ended_us) = (self.trace, self.command.ended_us);
        let (recorded, mut spans) = (core.tracer.end(id), Vec::new());
        let mut add = |step: &str, detail: &str, core, start_us: u64, end_us: u64| {
            let (step, detail, duration_us) =
                (step.to_owned(), detail.to_owned(), Some(end_us.saturating_sub(start_us)));
            spans.push(Span { operation: Operation::Wait, step, detail, core, start_us, duration_us });
        };
        add("queue", "behind earlier commands", origin.core, origin.arrived_us, origin.dispatched_us);
        if origin.core != core.number {
            add("core", "to the core of the key", core.number, origin.dispatched_us, began_us);
        }
        let quorum = recorded.iter().find(|span| matches!(span.operation, Operation::Quorum { .. }));
        let next_us = disk_wait.map(|(_, since_us)| since_us).or(quorum.map(|span| span.start_us));
        add(
            "run",
            "admission, key queue and handler",
            core.number,
            began_us,
            next_us.unwrap_or(ended_us).min(ended_us),
        );
        if let Some((detail, since_us)) = disk_wait {
            add("disk", detail, core.number, since_us, ended_us);
        }
        spans.extend(recorded);
        trace::write(survey, &self.command, &spans, out);
    }
}
