//! Sends the questions of a survey (`commands/admin/survey.rs`) to the members' cores, and collects their reports.
//!
//! Invariant: a survey ends within [`limits::REPORT_WITHIN`] and a round trip, whatever other cores and nodes do.

use std::collections::BTreeSet;
use std::sync::Arc;

use annulus_cluster::base::ids::NodeId;
use annulus_engine::Disk;

use super::dispatch::{Dispatch, DispatchResult};
use super::peer_parts::BUSY;
use crate::commands::Args;
use crate::commands::survey::{self, Query, Question, Survey};
use crate::commands::table::Row;
use crate::limits;
use crate::node::view::cluster_view::ClusterView;
use crate::node::view::coverage;
use crate::shard::core::part_reply::Expected;
use crate::shard::execution::request::Request;
use crate::shard::jobs::JobResult;
use crate::shard::jobs::io::{Io, Part};

const JOB: &str = "survey";

/// The state of a node that need not be asked.
pub(super) fn why_unavailable(view: &ClusterView, node: NodeId) -> Option<&'static str> {
    match view.member(node).filter(|member| member.is_up).and_then(|member| member.announced.as_ref()) {
        _ if node == view.own => None,
        Some(announced) if announced.version < survey::SINCE_VERSION => Some(survey::OLDER),
        Some(_) => None,
        None => Some(survey::SILENT),
    }
}

impl<D: Disk> Dispatch<'_, D> {
    pub(super) fn route_survey(&mut self, row: &Row, args: Args<'_>) -> DispatchResult {
        let client = &self.requester.client;
        let query = Query::parse(&self.core.node, self.core.number, client.database, row, args)?;
        if self.core.jobs.count(JOB) >= limits::SURVEYS_MAX {
            return Err(BUSY.into());
        }
        let user = client.restricted_user().and(client.user.clone());
        if matches!(query.question, Question::Events)
            && user.as_ref().is_some_and(|user| !user.may_read_all_with(row, args))
        {
            return Err("NOPERM the log can name any key, so EVENTS needs the right to read all keys".into());
        }
        let survey = Survey::new(Arc::clone(&self.core.cluster.view), client.protocol, user);
        self.spawn(JOB, answer(self.core.jobs.io(), query, survey));
        self.requester.replies.exempt_last_from_timing();
        Ok(())
    }
}

async fn answer(io: Io, query: Query, mut survey: Survey) -> JobResult {
    collect_reports(&io, &query, &mut survey).await;
    let core = io.view();
    let mut reply = Vec::new();
    survey.write(&query, core.map.partitions(), core.unix_ms, &mut reply);
    Ok(reply)
}

/// Asks all cores of a query at once, and adds the reports that come in time.
pub(super) async fn collect_reports(io: &Io, query: &Query, survey: &mut Survey) {
    let core = io.view();
    let view = &core.cluster.view;
    let core_of = |&(node, partition): &(NodeId, u16)| coverage::core_at(view, &core.map, node, partition);
    let peers: BTreeSet<_> = query.targets.iter().map(core_of).collect();
    let row = survey::report_row();
    let question = serde_json::to_vec(&query.question).expect("a question has only plain values");
    let args = [row.name.as_bytes(), &question, &query.key];
    let request = Request::internal(row, &args);
    let deadline_us = core.now_us() + limits::REPORT_WITHIN.as_micros() as u64 + core.round_trip_us;
    let mut reports = Vec::new();
    for peer in peers {
        if let Some(state) = why_unavailable(view, peer.node) {
            survey.add_missing(peer.node, state);
        } else {
            let part = Part::at(&core, peer, &request, Expected::Key).with_deadline(deadline_us);
            reports.push((peer.node, io.send(part)));
        }
    }
    for (node, report) in reports {
        match io.until(deadline_us, report).await {
            Some(report) => survey.add(node, &report),
            None => survey.add_missing(node, survey::SILENT),
        }
    }
}
