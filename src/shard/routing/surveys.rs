//! Sends the questions of a survey (`commands/admin/survey.rs`) to the members' cores, and collects their reports.
//!
//! Invariant: a survey ends within [`limits::REPORT_WITHIN`] and a round trip, whatever other cores and nodes do.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use annulus_cluster::base::ids::NodeId;
use annulus_engine::Disk;
use annulus_net::resp::Protocol;

use super::Routing;
use super::dispatch::Dispatch;
use super::mesh::RequestFlags;
use super::peer_parts::BUSY;
use super::remote::{Expected, Given};
use super::traces::EndedTrace;
use crate::commands::Args;
use crate::commands::survey::{self, Query, Question, Survey};
use crate::commands::table::Row;
use crate::limits;
use crate::node::view::cluster_view::ClusterView;
use crate::node::view::coverage;
use crate::shard::core::Core;
use crate::shard::execution::request::{ReplyTo, Request};
use crate::shard::links::Links;

/// A survey's number is reused only after so many others, so a late report matches none.
const NUMBERS: u32 = 1 << 29;

/// A survey that waits for reports.
pub(super) struct PendingSurvey {
    query: Query,
    survey: Survey,
    to: ReplyTo,
    /// The node of each part that has not answered.
    awaited: BTreeMap<u32, NodeId>,
    deadline_us: u64,
    /// The trace whose spans it collects.
    trace: Option<EndedTrace>,
}

impl PendingSurvey {
    pub(super) fn new(query: Query, survey: Survey, to: ReplyTo, trace: Option<EndedTrace>) -> Self {
        Self { query, survey, to, awaited: BTreeMap::new(), deadline_us: 0, trace }
    }
}

/// The state of a node that need not be asked.
pub(super) fn why_unavailable(view: &ClusterView, node: NodeId) -> Option<&'static str> {
    match view.member(node).filter(|member| member.is_up).and_then(|member| member.announced.as_ref()) {
        _ if node == view.own => None,
        Some(announced) => (announced.version < survey::SINCE_VERSION).then_some(survey::OLDER),
        None => Some(survey::SILENT),
    }
}

impl<D: Disk> Dispatch<'_, D> {
    pub(super) fn route_survey(&mut self, row: &Row, args: Args<'_>) {
        let client = &self.requester.client;
        let query = match Query::parse(&self.core.node, self.core.number, client.database, row, args) {
            Ok(_) if self.routing.surveys.len() >= limits::SURVEYS_MAX => return self.refuse(BUSY),
            Ok(query) => query,
            Err(text) => return self.refuse(&text),
        };
        let user = client.restricted_user().and(client.user.clone());
        if matches!(query.question, Question::Events)
            && user.as_ref().is_some_and(|user| !user.may_read_all_with(row, args))
        {
            return self.refuse("NOPERM the log can name any key, so EVENTS needs the right to read all keys");
        }
        let survey = Survey::new(Arc::clone(&self.core.cluster.view), client.protocol, user);
        let pending = PendingSurvey::new(query, survey, self.requester.reserve(), None);
        self.requester.replies.exempt_last_from_timing();
        let ended = self.routing.begin_survey(self.core, self.links, pending);
        if let Some((ReplyTo::Session { slot, .. }, reply)) = ended {
            self.requester.replies.fill_with(slot, &reply);
        }
    }
}

impl Routing {
    /// Sends the questions. If no node can be asked, returns the destination and the reply.
    pub(super) fn begin_survey(
        &mut self,
        core: &mut Core,
        links: &mut Links,
        mut pending: PendingSurvey,
    ) -> Option<(ReplyTo, Vec<u8>)> {
        let (view, query, row) = (Arc::clone(&core.cluster.view), &pending.query, survey::report_row());
        let core_of = |&(node, partition): &(NodeId, u16)| coverage::core_at(&view, &core.map, node, partition);
        let peers: BTreeSet<_> = query.targets.iter().map(core_of).collect();
        let question = serde_json::to_vec(&query.question).expect("a question has only plain values");
        let args = &[row.name.as_bytes(), &question, &query.key.clone()];
        self.last_survey = (self.last_survey + 1) % NUMBERS;
        let (number, since_us) = (self.last_survey, core.now_us());
        let deadline_us = since_us + limits::REPORT_WITHIN.as_micros() as u64 + core.round_trip_us;
        for (part, peer) in (0..).zip(peers) {
            if let Some(state) = why_unavailable(&view, peer.node).or((!self.parts.has_room(1)).then_some(BUSY)) {
                pending.survey.add_missing(peer.node, state);
                continue;
            }
            let to = ReplyTo::Survey { survey: number, part };
            pending.awaited.insert(part, peer.node);
            if peer.node == view.own {
                self.run_on(core, peer.core, &Request::internal(row, args), to);
            } else {
                let given = Given { peer, to, expected: Expected::Key, since_us, deadline_us };
                self.parts.give(core, links, given, RequestFlags::new(Protocol::Resp2, 0), args);
            }
        }
        self.surveys.insert(number, PendingSurvey { deadline_us, ..pending });
        self.maybe_end_survey(core, number)
    }

    /// Takes a core's report or error. After the last one, returns the destination and the reply.
    pub(in crate::shard) fn on_report(
        &mut self,
        core: &mut Core,
        number: u32,
        part: u32,
        reply: &[u8],
    ) -> Option<(ReplyTo, Vec<u8>)> {
        let pending = self.surveys.get_mut(&number)?;
        pending.survey.add(pending.awaited.remove(&part)?, reply);
        self.maybe_end_survey(core, number)
    }

    /// Ends the next survey whose time is over, and returns its destination and reply.
    pub(in crate::shard) fn next_late_survey(&mut self, core: &mut Core) -> Option<(ReplyTo, Vec<u8>)> {
        let (&number, pending) = self.surveys.iter_mut().find(|(_, pending)| pending.deadline_us <= core.now_us())?;
        std::mem::take(&mut pending.awaited)
            .into_values()
            .for_each(|node| pending.survey.add_missing(node, survey::SILENT));
        self.maybe_end_survey(core, number)
    }

    fn maybe_end_survey(&mut self, core: &mut Core, number: u32) -> Option<(ReplyTo, Vec<u8>)> {
        if !self.surveys[&number].awaited.is_empty() {
            return None;
        }
        let (PendingSurvey { query, survey, to, trace, .. }, mut reply) = (self.surveys.remove(&number)?, Vec::new());
        match trace {
            Some(trace) => trace.write(core, &survey, &mut reply),
            None => survey.write(&query, core.map.partitions(), core.now.unix_ms, &mut reply),
        }
        Some((to, reply))
    }
}
