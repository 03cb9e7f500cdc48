//! DYN.BACKUP CUT: takes a cut of all keys, renews it, or ends it. The node that gets the command is the cut's *leader*.
//!
//! A standalone node lets its transactions end, takes the cut, and lets the next ones begin (rule TX20). A cluster pauses
//! nothing: the leader takes the cut, and its links carry it to the members (`peers/markers.rs`). `backup/README.md` has
//! the rules.

use std::collections::{BTreeMap, BTreeSet};
use std::future::pending;

use annulus_cluster::base::feature::Feature;
use annulus_cluster::base::ids::NodeId;
use annulus_cluster::placement::route::Routes;
use annulus_engine::{CutId, Disk};
use annulus_net::resp::{reader, writer};

use super::dispatch::{Dispatch, DispatchResult};
use crate::bugs;
use crate::commands::Args;
use crate::commands::backup::wire::TakenCut;
use crate::commands::backup::{self, NO_CUT, NOT_FINALIZED, Replica, TASK_BYTES_MAX};
use crate::commands::survey::{self, Question, Report};
use crate::limits::CUT_WITHIN;
use crate::node::Phase;
use crate::node::view::coverage::core_at;
use crate::peers::core_inbox::PeerCore;
use crate::shard::core::part_reply::Expected;
use crate::shard::execution::request::Request;
use crate::shard::jobs::JobResult;
use crate::shard::jobs::io::{CoreView, ErrorReply, Io, Part};

const JOB: &str = "cut";
const ATTEMPTS_MAX: u32 = 5;
/// Transactions run for so long between two attempts.
const RETRY_US: u64 = 1_000_000;
/// On a standalone node, transactions wait at most so long at the first attempt. Each further attempt doubles the time: it
/// is only needed where a transaction takes about as long.
const FIRST_DRAIN_US: u64 = 100_000;
const DRAIN_POLL_US: u64 = 200;
/// More than the longest backoff of hinted handoff.
const HINTS_US: u64 = 15_000_000;
const HINTS_POLL_US: u64 = 100_000;
const WITHIN_US: u64 = CUT_WITHIN.as_micros() as u64;
/// The leader waits so long for a report. The rest of [`WITHIN_US`] is for the delays of its own event loop.
const REPORT_US: u64 = WITHIN_US * 4 / 5;

impl<D: Disk> Dispatch<'_, D> {
    pub(super) fn route_cut(&mut self, args: Args<'_>) -> DispatchResult {
        let io = self.core.jobs.io();
        if let Some(message) = backup::cut_message(args)? {
            self.spawn("cut message", tell_members(io, message));
        } else if self.core.jobs.count(JOB) > 0 {
            return Err("BUSY this core is taking another cut".into());
        } else {
            let random = self.core.next_random() as u16;
            self.spawn(JOB, take(io, random));
        }
        self.requester.replies.exempt_last_from_timing();
        Ok(())
    }

    /// DYN.BACKUP UPLOAD: passes a task on to a member, and returns that one's report.
    pub(super) fn route_upload(&mut self, args: Args<'_>) -> DispatchResult {
        let Replica { node, partition } = Replica::parse(args, self.core.map.partitions())?;
        let view = &self.core.cluster.view;
        if node == view.own || view.member(node).is_none() || args[4].len() > TASK_BYTES_MAX {
            return Err("ERR the node is no other member, or the task is too long".into());
        }
        let peer = core_at(view, &self.core.map, node, partition);
        let io = self.core.jobs.io();
        let task = args[4].to_vec();
        self.spawn("upload", async move {
            let part = part_with(&io.view(), peer, Question::Upload, &task);
            Ok(io.send(part).await.to_vec())
        });
        Ok(())
    }
}

fn no_cut(why: &str) -> ErrorReply {
    format!("{NO_CUT} {why}").into()
}

async fn take(io: Io, random: u16) -> JobResult {
    let is_standalone = io.view().cluster.is_standalone();
    if !is_standalone && !io.view().cluster.view.routes.supports(Feature::Cuts) {
        return Err(no_cut(NOT_FINALIZED));
    }
    let members = if is_standalone { BTreeSet::new() } else { members_without_hints(&io).await? };
    for attempt in 0..ATTEMPTS_MAX {
        if attempt > 0 {
            sleep(&io, RETRY_US).await?;
        }
        if !io.view().node.backups.cuts.has_room() {
            return Err(no_cut("two other backups, exports or snapshots are in progress"));
        }
        let cut = if is_standalone {
            let node = &io.view().node;
            node.transaction_gate.close(1);
            let cut = take_when_drained(&io, FIRST_DRAIN_US << attempt, random).await;
            node.transaction_gate.end_part();
            cut?
        } else {
            let core = io.view();
            let cut = core.node.backups.cuts.next_id(core.unix_ms, random);
            take_with(&io, &members, cut).await?.map(|members| describe(&core, cut, &members))
        };
        if let Some(cut) = cut {
            let mut reply = Vec::new();
            writer::bulk(&mut reply, &cut.encode());
            return Ok(reply);
        }
    }
    Err(no_cut(if is_standalone {
        "transactions, a FLUSHALL or a snapshot did not end in time"
    } else {
        "this node is too busy to ask the members in time"
    }))
}

/// Fails if the node shuts down.
pub(super) async fn sleep(io: &Io, time_us: u64) -> Result<(), ErrorReply> {
    io.until(io.view().now_us() + time_us, pending::<()>()).await;
    if io.view().node.phase() == Phase::Draining { Err(no_cut("the node stops")) } else { Ok(()) }
}

/// The reply for a cut that this core has taken at the time of `core`, and of which some members have views.
fn describe(core: &CoreView, id: CutId, members: &BTreeSet<NodeId>) -> TakenCut {
    let view = &core.cluster.view;
    let replicas_of = |partition| {
        let mut nodes = if view.is_standalone() { vec![view.own] } else { view.routes.owners(partition).to_vec() };
        nodes.retain(|node| members.contains(node));
        nodes.sort_by_key(|node| view.routes.is_demoted(*node));
        (partition, nodes)
    };
    let replicas = partitions(core).map(replicas_of).collect();
    TakenCut {
        id,
        unix_ms: core.unix_ms,
        flushed_to: view.dead,
        nearest: view.own,
        partitions: core.map.partitions(),
        replicas,
    }
}

pub(super) fn partitions(core: &CoreView) -> impl Iterator<Item = u16> + Clone + use<> {
    (0..core.map.partitions()).flat_map(u16::try_from)
}

/// Takes the cut of a standalone node, whose gate the caller has closed.
async fn take_when_drained(io: &Io, time_max_us: u64, random: u16) -> Result<Option<TakenCut>, ErrorReply> {
    let deadline_us = io.view().now_us() + time_max_us;
    while !io.view().node.transaction_gate.is_empty() && !bugs::CUT_SPLITS_TRANSACTION.is_on() {
        if io.view().now_us() >= deadline_us {
            return Ok(None);
        }
        sleep(io, DRAIN_POLL_US).await?;
    }
    let core = io.view();
    let node = &core.node;
    let cut = node.backups.cuts.next_id(core.unix_ms, random);
    node.backups.cuts.take(cut);
    // A FLUSHALL that has ended by now has cost a core its view, unless it came before the cut on all.
    let has_gate_alone = node.transaction_gate.parts() == 1 || bugs::CUT_SPLITS_FLUSH.is_on();
    // A later join costs the cores their views too.
    let is_valid = has_gate_alone && node.view.get().is_standalone();
    if is_valid && node.backups.cuts.confirm(cut, core.now_us()) {
        return Ok(Some(describe(&core, cut, &BTreeSet::from([core.cluster.view.own]))));
    }
    node.backups.cuts.end(cut);
    Ok(None)
}

/// Takes the cut of a cluster. Returns those of some members that have confirmed their views in time (rule BK3), or `None`
/// if this core was too slow to tell.
pub(super) async fn take_with(
    io: &Io,
    members: &BTreeSet<NodeId>,
    cut: CutId,
) -> Result<Option<BTreeSet<NodeId>>, ErrorReply> {
    let core = io.view();
    core.node.backups.cuts.take(cut);
    let cores = members.iter().map(|node| linked_core(&core, *node));
    let reports = ask(io, cores, Question::ConfirmCut { cut: cut.number() }).await;
    // The time of an iteration may be older than the replies that it handles.
    sleep(io, 1).await?;
    if io.view().now_us() - core.now_us() > WITHIN_US {
        tell(io, Question::EndCut { cut: cut.number(), changes_s: 0 });
        return Ok(None);
    }
    let confirming = reports.into_iter().filter(|(_, report)| matches!(report, Report::Cut(true)));
    Ok(Some(confirming.map(|(peer, _)| peer.node).collect()))
}

/// Waits until the hints that exist now are handed off (rule BK5). Returns the reachable members for which none is left. A
/// core that does not answer counts as down.
async fn members_without_hints(io: &Io) -> Result<BTreeSet<NodeId>, ErrorReply> {
    let core = io.view();
    let view = &core.cluster.view;
    let mut members: BTreeSet<NodeId> = reachable_members(&core).collect();
    let holders = view.members.iter().filter(|member| member.may_have_hints());
    // Without a fallback, only replicas count for a quorum.
    if holders.clone().count() <= view.copies || bugs::CUT_IGNORES_HINTS.is_on() {
        return Ok(members);
    }
    let cores = holders.flat_map(|holder| partitions(&core).map(|it| core_at(view, &core.map, holder.node, it)));
    // For each core, the members for which it has had hints in all its reports; `None` before the first.
    let mut awaited: BTreeMap<PeerCore, Option<BTreeSet<NodeId>>> = cores.map(|peer| (peer, None)).collect();
    loop {
        let asked = awaited.keys().copied().filter(|peer| members.contains(&peer.node));
        for (peer, report) in ask(io, asked, Question::Hints).await {
            if let (Report::Hints(reported), Some(targets)) = (report, awaited.get_mut(&peer)) {
                targets.get_or_insert_with(|| members.clone()).retain(|node| reported.contains(&node.raw()));
            }
        }
        let still_reachable: BTreeSet<NodeId> = reachable_members(&io.view()).collect();
        members.retain(|node| still_reachable.contains(node));
        awaited.retain(|_, targets| targets.as_ref().is_none_or(|targets| !targets.is_disjoint(&members)));
        let can_progress = awaited.keys().any(|peer| members.contains(&peer.node));
        if !can_progress || io.view().now_us() >= core.now_us() + HINTS_US {
            members.retain(|node| !awaited.values().flatten().any(|targets| targets.contains(node)));
            return Ok(members);
        }
        sleep(io, HINTS_POLL_US).await?;
    }
}

/// Sends all members a message about a cut. No reply is awaited: a member that hears nothing for a minute drops its view.
pub(super) fn tell(io: &Io, message: Question) {
    let core = io.view();
    for node in reachable_members(&core) {
        drop(io.send(part_for(&core, linked_core(&core, node), message)));
    }
}

async fn tell_members(io: Io, message: Question) -> JobResult {
    tell(&io, message);
    let mut reply = Vec::new();
    writer::simple(&mut reply, "OK");
    Ok(reply)
}

/// This node, and the members that are up and keep views.
pub(super) fn reachable_members(core: &CoreView) -> impl Iterator<Item = NodeId> {
    let view = &core.cluster.view;
    let others = view.members.iter().filter(|member| member.node != view.own && member.is_up);
    let others = others.map(|member| member.node).filter(|node| view.routes.supports_with(*node, Feature::Cuts));
    others.chain([view.own])
}

/// A core of a node that shares a partition with this one, and so has a link to it.
pub(super) fn linked_core(core: &CoreView, node: NodeId) -> PeerCore {
    let partition = u16::try_from(core.map.owned(core.number).start).expect("at most 16384 partitions");
    core_at(&core.cluster.view, &core.map, node, partition)
}

/// A question with its argument.
pub(super) fn part_with(core: &CoreView, peer: PeerCore, question: Question, argument: &[u8]) -> Part {
    let row = survey::report_row();
    let question = serde_json::to_vec(&question).expect("a question has only plain values");
    let args = [row.name.as_bytes(), &question, argument];
    Part::at(core, peer, &Request::internal(row, &args), Expected::Key)
}

fn part_for(core: &CoreView, peer: PeerCore, question: Question) -> Part {
    part_with(core, peer, question, b"").with_deadline(core.now_us() + REPORT_US)
}

/// Asks some cores at once, and returns the reports that come in time.
pub(super) async fn ask(io: &Io, cores: impl Iterator<Item = PeerCore>, question: Question) -> Vec<(PeerCore, Report)> {
    let core = io.view();
    let replies: Vec<_> = cores.map(|peer| (peer, io.send(part_for(&core, peer, question)))).collect();
    let mut reports = Vec::new();
    for (peer, reply) in replies {
        if let Some(reply) = io.until(core.now_us() + REPORT_US, reply).await
            && let Some(report) = reader::read_bulk(&reply).and_then(|json| serde_json::from_slice(json).ok())
        {
            reports.push((peer, report));
        }
    }
    reports
}
