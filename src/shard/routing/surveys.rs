//! Sends the questions of a survey (`commands/survey.rs`) to the members' cores, and collects their reports.
//!
//! Invariant: a survey ends within [`limits::REPORT_WITHIN`] and a round trip, whatever other nodes do.

use std::collections::BTreeSet;
use std::sync::Arc;

use annulus_cluster::base::ids::NodeId;
use annulus_engine::Disk;
use annulus_net::resp::Protocol;
use annulus_object::Database;
use annulus_object::keyspace::Policy;

use super::Routing;
use super::dispatch::Dispatch;
use super::peer_parts::BUSY;
use super::traces::EndedTrace;
use crate::commands::Args;
use crate::commands::consistency::Asker;
use crate::commands::survey::{self, Query, Survey};
use crate::commands::table::Row;
use crate::limits;
use crate::node::view::cluster_view::ClusterView;
use crate::node::view::coverage;
use crate::shard::core::Core;
use crate::shard::execution::request::{ReplyTo, Request};
use crate::shard::links::Links;

/// A survey that waits for reports.
pub(super) struct PendingSurvey {
    query: Query,
    survey: Survey,
    to: ReplyTo,
    /// The node of each part.
    asked: Vec<NodeId>,
    answered: usize,
    /// The trace whose spans it collects.
    trace: Option<EndedTrace>,
}

impl PendingSurvey {
    pub(super) fn new(query: Query, survey: Survey, to: ReplyTo, trace: Option<EndedTrace>) -> Self {
        Self { query, survey, to, asked: Vec::new(), answered: 0, trace }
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
        pending: PendingSurvey,
    ) -> Option<(ReplyTo, Vec<u8>)> {
        let (view, query, row) = (Arc::clone(&core.cluster.view), &pending.query, survey::report_row());
        let core_of = |&(node, partition): &(NodeId, u16)| coverage::core_at(&view, &core.map, node, partition);
        let peers: BTreeSet<_> = query.targets.iter().map(core_of).collect();
        let question = serde_json::to_vec(&query.question).expect("a question has only plain values");
        let args = &[row.name.as_bytes(), &question, &query.key.clone()];
        let number = self.surveys.insert(pending);
        for peer in peers {
            let pending = self.surveys.get_mut(number);
            if let Some(state) = why_unavailable(&view, peer.node).or((!self.parts.has_room(1)).then_some(BUSY)) {
                pending.survey.add_missing(peer.node, state);
                continue;
            }
            let to =
                ReplyTo::Survey { survey: number, part: u32::try_from(pending.asked.len()).expect("cores are few") };
            pending.asked.push(peer.node);
            if peer.node == view.own {
                let (protocol, asker, database) = (Protocol::Resp2, Asker::internal(), Database::ZERO);
                let request =
                    Request { row, protocol, asker, partition: 0, database, key: None, policy: Policy::DEFAULT, args };
                self.run_on(core, peer.core, &request, to);
            } else {
                self.parts.ask_for_report(core, links, peer, args, to);
            }
        }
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
        let pending = self.surveys.get_mut(number);
        pending.survey.add(pending.asked[part as usize], reply);
        pending.answered += 1;
        self.maybe_end_survey(core, number)
    }

    fn maybe_end_survey(&mut self, core: &mut Core, number: u32) -> Option<(ReplyTo, Vec<u8>)> {
        let pending = self.surveys.get_mut(number);
        if pending.answered < pending.asked.len() {
            return None;
        }
        let (PendingSurvey { query, survey, to, trace, .. }, mut reply) = (self.surveys.remove(number), Vec::new());
        match trace {
            Some(trace) => trace.write(core, &survey, &mut reply),
            None => survey.write(&query, core.map.partitions(), core.now.unix_ms, &mut reply),
        }
        Some((to, reply))
    }
}
