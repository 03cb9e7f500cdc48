//! Routes the subcommands of PUBSUB. A client sees the subscribers of its [`Extent`], as it sees keys. So a cluster client
//! that adds up the replies of all primaries counts each subscriber once.
//!
//! A member that is down, silent or of an older version adds nothing.

use annulus_engine::Disk;
use annulus_net::resp::reader;

use super::dispatch::{Dispatch, DispatchResult};
use super::surveys::why_unavailable;
use crate::commands::Args;
use crate::commands::connection::subscriber_counts::{SubscriberCounts, SubscriberQuery};
use crate::commands::survey::{self, Report};
use crate::commands::table::Command;
use crate::limits;
use crate::node::view::coverage::{self, Extent};
use crate::shard::core::part_reply::Expected;
use crate::shard::execution::request::Request;
use crate::shard::jobs::JobResult;
use crate::shard::jobs::io::{ErrorReply, Io, Part};

/// A longer list of names would not fit into a command for another node, which then reports all its names.
const ARGUMENT_BYTES_MAX: usize = limits::REMOTE_COMMAND_BYTES_MAX - 1024;

impl<D: Disk> Dispatch<'_, D> {
    pub(super) fn count_subscribers(
        &mut self,
        command: Command,
        query: SubscriberQuery,
        args: Args<'_>,
    ) -> DispatchResult {
        let counts = match self.extent() {
            Extent::Core => Some(self.core.listeners.select(&query)),
            Extent::Cluster if !self.core.cluster.is_standalone() => None,
            Extent::Node | Extent::Cluster => Some(query.on_node(self.core.node.audience.all_names())),
        };
        if let Some(counts) = counts {
            self.reply(|out| query.write_reply(&counts, out));
        } else {
            self.check_sendable(self.core.cluster.view.members.len(), &[])?;
            self.spawn("pubsub", reply_for_cluster(self.core.jobs.io(), query));
        }
        self.core.time_command(command, args);
        Ok(())
    }
}

async fn reply_for_cluster(io: Io, query: SubscriberQuery) -> JobResult {
    let counts = count_on_all_nodes(&io, &query).await?;
    let mut reply = Vec::new();
    query.write_reply(&counts, &mut reply);
    Ok(reply)
}

pub(super) async fn count_on_all_nodes(io: &Io, query: &SubscriberQuery) -> Result<SubscriberCounts, ErrorReply> {
    let core = io.view();
    let view = &core.cluster.view;
    let (mut question, mut argument) = query.encode();
    if argument.len() > ARGUMENT_BYTES_MAX {
        (question, argument) = query.widened().encode();
    }
    let row = survey::report_row();
    let question = serde_json::to_vec(&question).expect("a question has only plain values");
    let args = [row.name.as_bytes(), &question, &argument];
    let request = Request::internal(row, &args);
    let deadline_us = core.now_us() + limits::REPORT_WITHIN.as_micros() as u64 + core.round_trip_us;
    // This core has links to the cores with its own partitions already.
    let partition = u16::try_from(core.map.owned(core.number).start).expect("at most 16384 partitions");
    let members = view.members.iter().map(|member| member.node);
    let others = members.filter(|node| *node != view.own && why_unavailable(view, *node).is_none());
    let peers = others.map(|node| coverage::core_at(view, &core.map, node, partition));
    let parts = peers.map(|peer| Part::at(&core, peer, &request, Expected::Key).with_deadline(deadline_us));
    let replies: Vec<_> = parts.map(|part| io.send(part)).collect();
    let mut counts = query.on_node(core.node.audience.all_names());
    for reply in replies {
        let reply = reply.await;
        if let Some(Report::Subscribers(reported)) = Report::read(&reply) {
            for (name, subscribers) in reported {
                let count = counts.entry(name).or_default();
                *count = count.saturating_add(subscribers);
            }
        } else if !is_silent_or_older(&reply) {
            ErrorReply::check(&reply)?;
        }
    }
    Ok(counts)
}

fn is_silent_or_older(reply: &[u8]) -> bool {
    reader::read_error(reply)
        .is_some_and(|error| error.starts_with(b"NOQUORUM") || error == survey::UNKNOWN_QUESTION.as_bytes())
}
