//! DYN.ADMIN SNAPSHOT with ALL: every reachable member takes a snapshot, and all end at one cut. Together they are a state
//! that a power failure of the whole cluster could have left.
//!
//! The leader names the cut in advance, waits until all cores of all members are prepared for it, and then takes it as for
//! a backup. A member completes its snapshot only if the leader has confirmed the cut there.

use std::collections::BTreeSet;
use std::os::unix::ffi::OsStrExt;
use std::pin::pin;

use annulus_cluster::base::feature::Feature;
use annulus_cluster::base::ids::NodeId;
use annulus_cluster::placement::route::Routes;
use annulus_engine::{CutId, Disk};
use annulus_net::resp::{Protocol, reader, writer};

use super::cuts::{self, linked_core, part_with};
use super::dispatch::{Dispatch, DispatchResult};
use crate::commands::Args;
use crate::commands::admin::snapshot;
use crate::commands::backup::NOT_FINALIZED;
use crate::commands::survey::{Question, Report, SnapshotOrder};
use crate::limits::SNAPSHOT_PREPARATION;
use crate::node::files::snapshot::{directory_of, parse_directory};
use crate::peers::core_inbox::PeerCore;
use crate::shard::execution::request::ReplyBytes;
use crate::shard::jobs::io::{CoreView, ErrorReply, Io};
use crate::shard::jobs::{Concurrent, JobResult};

const JOB: &str = "snapshot of all";
const PREPARATION_US: u64 = SNAPSHOT_PREPARATION.as_micros() as u64;
const POLL_US: u64 = 20_000;
/// The members check their confirmation within this time. Afterwards the cut's views are of no use.
const VIEWS_US: u64 = 5_000_000;
/// A member may copy its files for so long. A broken link ends the wait sooner.
const COPY_US: u64 = 86_400_000_000;

impl<D: Disk> Dispatch<'_, D> {
    pub(super) fn route_all_snapshots(&mut self, args: Args<'_>) -> DispatchResult {
        if !self.core.cluster.view.routes.supports(Feature::Cuts) {
            return Err(format!("ERR {NOT_FINALIZED}: take separate snapshots").into());
        }
        if self.core.jobs.count(JOB) > 0 || !self.core.node.backups.cuts.has_room() {
            return Err("BUSY other snapshots, backups or exports are in progress".into());
        }
        // The cuts of backups that begin during the preparation must have lower ids.
        let unix_ms = self.core.now.unix_ms + 2 * PREPARATION_US / 1000;
        let random = self.core.next_random() as u16;
        let cut = self.core.node.backups.cuts.next_id(unix_ms, random);
        let order = SnapshotOrder {
            cut: cut.number(),
            may_be_anywhere: self.requester.client.may_snapshot_anywhere(),
            is_resp3: self.requester.client.protocol == Protocol::Resp3,
            missing_members: 0,
        };
        self.spawn(JOB, lead(self.core.jobs.io(), cut, order, args[2].to_vec()));
        self.requester.replies.exempt_last_from_timing();
        Ok(())
    }
}

async fn lead(io: Io, cut: CutId, mut order: SnapshotOrder, directory: Vec<u8>) -> JobResult {
    let core = io.view();
    let members: BTreeSet<NodeId> = cuts::reachable_members(&core).collect();
    check_majorities(&core, &members)?;
    let holders = core.cluster.view.members.iter().filter(|member| member.may_have_hints());
    order.missing_members = holders.filter(|member| !members.contains(&member.node)).count() as u64;
    let mut snapshots = Concurrent::new();
    for &node in &members {
        let part = part_with(&core, linked_core(&core, node), Question::Snapshot(order), &directory);
        let reply = io.send(part.with_deadline(core.now_us() + COPY_US));
        snapshots.push(async move { rows_of(node, &reply.await) });
    }
    let mut all_rows = pin!(async {
        let mut all = Vec::new();
        while let Some(rows) = snapshots.next().await {
            all.push(rows?);
        }
        Ok::<_, ErrorReply>(all)
    });
    // Before the cut, a snapshot can only end with an error.
    let failure = async { all_rows.as_mut().await.and(Err("ERR the snapshots have ended before their cut".into())) };
    let taken = futures_lite::future::or(take_cut(&io, &members, cut), failure).await;
    let early = match taken {
        Ok(()) => io.until(io.view().now_us() + VIEWS_US, all_rows.as_mut()).await,
        Err(error) => Some(Err(error)),
    };
    // The marker of a cut that is never confirmed makes the members give up.
    io.view().node.backups.cuts.take(cut);
    cuts::tell(&io, Question::EndCut { cut: cut.number(), changes_s: 0 });
    let mut all = match early {
        Some(rows) => rows?,
        None => all_rows.await?,
    };
    all.sort();
    let mut reply = Vec::new();
    writer::array_header(&mut reply, all.iter().map(|(_, rows)| rows.len()).sum());
    reply.extend(all.into_iter().flat_map(|(_, rows)| rows).flatten());
    Ok(reply)
}

/// Without a majority of some partition's replicas, the snapshots could lack acknowledged writes.
fn check_majorities(core: &CoreView, members: &BTreeSet<NodeId>) -> Result<(), ErrorReply> {
    let routes = &core.cluster.view.routes;
    for partition in cuts::partitions(core) {
        let replicas = routes.owners(partition);
        let counts = |node: &&NodeId| members.contains(node) && routes.is_complete_replica(partition, **node);
        if replicas.iter().filter(counts).count() <= replicas.len() / 2 {
            return Err(format!("NOQUORUM too few complete replicas of partition {partition} are up").into());
        }
    }
    Ok(())
}

fn failed(why: &str) -> ErrorReply {
    format!("ERR {why}; remove the snapshots from all members, and try again").into()
}

/// Waits until all members are prepared, and takes the cut with all of them.
async fn take_cut(io: &Io, members: &BTreeSet<NodeId>, cut: CutId) -> Result<(), ErrorReply> {
    let deadline_us = io.view().now_us() + PREPARATION_US;
    let mut unprepared = members.clone();
    while let Some(&node) = unprepared.first() {
        let core = io.view();
        if core.now_us() >= deadline_us {
            return Err(failed(&format!("node {node} has not prepared its snapshot in time")));
        }
        cuts::sleep(io, POLL_US).await?;
        let cores: Vec<PeerCore> = unprepared.iter().map(|node| linked_core(&core, *node)).collect();
        for (peer, report) in cuts::ask(io, cores.into_iter(), Question::SnapshotReady { cut: cut.number() }).await {
            if matches!(report, Report::Cut(true)) {
                unprepared.remove(&peer.node);
            }
        }
    }
    let confirmed = cuts::take_with(io, members, cut).await?.unwrap_or_default();
    match members.difference(&confirmed).next() {
        Some(node) => Err(failed(&format!("node {node} has not taken the cut in time"))),
        None => Ok(()),
    }
}

/// The replies of a member's cores.
fn rows_of(node: NodeId, reply: &ReplyBytes) -> Result<(NodeId, Vec<Vec<u8>>), ErrorReply> {
    match reader::read_bulk(reply).and_then(reader::array_items) {
        Some(rows) => Ok((node, rows.map(<[u8]>::to_vec).collect())),
        None => {
            let why = String::from_utf8_lossy(reader::read_error(reply).unwrap_or(b"its reply has an unexpected form"));
            Err(failed(&format!("on node {node}: {}", why.strip_prefix("ERR ").unwrap_or(&why))))
        }
    }
}

/// A member's part: has all its cores take their snapshots below a directory.
pub(in crate::shard) async fn take_own(io: Io, order: SnapshotOrder, all_directory: Vec<u8>) -> JobResult {
    let core = io.view();
    let own = core.cluster.view.own;
    let directory = directory_of(own, parse_directory(&all_directory)?);
    if core.cluster.is_standalone() {
        return Err("ERR this node is no member of a cluster".into());
    }
    let cut = CutId::new(order.cut).ok_or("ERR the cut is malformed")?;
    snapshot::begin(&core.node, order.may_be_anywhere)?;
    core.node.backups.snapshot_cut.set(Some(cut));
    let part_of = |number| {
        let peer = PeerCore { node: own, core: number };
        part_with(&core, peer, Question::SnapshotPart(order), directory.as_os_str().as_bytes())
    };
    let replies = io.send_all((0..core.map.cores()).map(part_of).collect()).await;
    replies.iter().try_for_each(|reply| ErrorReply::check(reply))?;
    let mut rows = Vec::new();
    writer::array_header(&mut rows, replies.len());
    replies.iter().for_each(|reply| rows.extend_from_slice(reply));
    let mut reply = Vec::new();
    writer::bulk(&mut reply, &rows);
    Ok(reply)
}
