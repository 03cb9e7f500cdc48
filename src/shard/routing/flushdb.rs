//! FLUSHDB: deletes the keys of one database, and no others.
//!
//! ```text
//! earlier replies have come ─▶ no other database has keys: delete everything at once, as FLUSHALL does
//!                           └▶ SCAN ─▶ DEL the keys found ─▶ SCAN ─▶ … until the walk ends
//! ```
//!
//! The fast path applies only to database 0, which is nearly always the only one. On a standalone node each core
//! decides on it by itself; the members of a cluster decide together ([`annulus_cluster::control_plane::flushall`]).
//! Otherwise each key is deleted as a client would delete it, so that all its replicas get the tombstone. One replica
//! may lack a key, so the walk visits every node, and after a change of the view all go on from the same position. Keys
//! that are written meanwhile may survive. Deletes that end in doubt are retried: during a rebalance a long walk nearly always meets a change of
//! acceptors.
//!
//! Invariant: no other command of the client runs concurrently, so its earlier writes are deleted and its later ones
//! are not.

use std::collections::{BTreeMap, BTreeSet};

use annulus_cluster::base::feature::Feature;
use annulus_cluster::base::ids::NodeId;
use annulus_cluster::placement::route::Routes;
use annulus_engine::Disk;
use annulus_net::resp::writer;
use annulus_object::Database;

use super::dispatch::Dispatch;
use super::gather;
use super::key_query::{KeyList, Query, Step};
use crate::commands::events::OF_FLUSHDB;
use crate::commands::table::Gather as GatherKind;
use crate::limits;
use crate::node::shared::admin_request::{AdminMode, AdminRequest};
use crate::node::view::coverage::{self, Position};
use crate::peers::core_inbox::PeerCore;
use crate::shard::clients::replies::ReplyKind;
use crate::shard::execution::scan::UNPURGED;
use crate::shard::jobs::JobResult;
use crate::shard::jobs::io::{CoreView, ErrorReply, Io, Part};

#[doc(hidden)]
pub use crate::compat::in_flushdb::*;

/// How often the deletes of one walk are repeated while they end in doubt.
const REPEATS_MAX: u8 = 3;

const TOO_FEW_OWNERS: &str =
    "NOQUORUM too few replicas of a partition answer; some keys may have been deleted: send it again";

impl<D: Disk> Dispatch<'_, D> {
    /// FLUSHDB.
    pub(super) fn route_flushdb(&mut self) {
        let mut query = self.query(None);
        query.options.consistency.attributes = false;
        self.spawn_alone("flushdb", flushdb(self.core.jobs.io(), query));
    }
}

async fn flushdb(io: Io, query: Query) -> JobResult {
    if query.database == Database::ZERO && flush_if_only_database(&io, &query).await? {
        return Ok(writer::OK.to_vec());
    }
    delete_all(&io, &query).await?;
    Ok(writer::OK.to_vec())
}

/// Deletes everything if no other database has keys. Returns whether it did.
async fn flush_if_only_database(io: &Io, query: &Query) -> Result<bool, ErrorReply> {
    let core = io.view();
    let reply = if core.cluster.is_standalone() {
        core.node.transaction_gate.close(core.map.cores().into());
        let parts = Part::for_all_cores(&core, &query.request(0, &[b"FLUSHDB"]));
        gather::combine_writes(GatherKind::Sum, io.send_all(parts).await)
    } else {
        io.operate(AdminRequest { changes: Vec::new(), manner: AdminMode::FlushAlone }).await.into_vec()
    };
    ErrorReply::check(&reply)?;
    // Any other number says that there are keys in other databases.
    Ok(reply == b":0\r\n" || reply == writer::OK)
}

/// Deletes the keys that any replica has.
async fn delete_all(io: &Io, query: &Query) -> Result<(), ErrorReply> {
    let end = Position::at(io.view().map.partitions());
    let mut view_number = None;
    // All replicas have been walked up to `from`, and each node up to its own position.
    let mut from = Position::at(0);
    let mut reached = BTreeMap::new();
    while from < end {
        let core = io.view();
        if view_number.replace(core.cluster.view.number) != Some(core.cluster.view.number) {
            reached = nodes_to_walk(&core)?.into_iter().map(|node| (node, from)).collect();
        }
        let behind = reached.iter().filter(|(_, position)| **position == from).map(|(node, _)| *node);
        let steps: Vec<_> = behind.map(|node| step_of(&core, node, from)).collect();
        let lister = with_expired_keys(&core, query);
        let replies =
            io.send_all(steps.iter().map(|(peer, step)| lister.step_part(&core, *peer, *step)).collect()).await;
        let mut found = Vec::new();
        for ((peer, step), reply) in steps.into_iter().zip(&replies) {
            ErrorReply::check(reply)?;
            let reply = step.read_reply(&core, peer, reply);
            reached.insert(peer.node, reply.reached);
            found.push(KeyList::of_step(&reply));
        }
        let keys: BTreeSet<_> = found.iter().flat_map(KeyList::iter).collect();
        for keys in Vec::from_iter(keys).chunks(limits::SCAN_STEP_KEYS_MAX) {
            delete(io, query, keys).await?;
        }
        from = *reached.values().min().expect("this node is walked");
    }
    Ok(())
}

fn nodes_to_walk(core: &CoreView) -> Result<BTreeSet<NodeId>, ErrorReply> {
    let view = &core.cluster.view;
    // With a majority of the replicas, the walks meet every acknowledged write.
    let missing_max = if core.cluster.is_cut_off { view.copies } else { view.copies.saturating_sub(1) / 2 };
    let mut nodes = coverage::replica_nodes(view, &core.map, missing_max).ok_or(TOO_FEW_OWNERS)?;
    nodes.insert(view.own);
    Ok(nodes)
}

/// The step from a position to the end of the node's core that has it.
fn step_of(core: &CoreView, node: NodeId, from: Position) -> (PeerCore, Step) {
    let view = &core.cluster.view;
    let first = u16::try_from(from.partition).expect("at most 16384 partitions");
    let end = coverage::core_end(view, &core.map, node, first, core.map.partitions());
    (coverage::core_at(view, &core.map, node, first), Step { from, end, count: limits::SCAN_STEP_KEYS_MAX })
}

/// Other nodes judge expiry by their own clocks, so they list expired keys too.
fn with_expired_keys(core: &CoreView, query: &Query) -> Query {
    let is_known = !core.cluster.is_standalone() && core.cluster.view.routes.supports(Feature::ExpiredKeyScans);
    Query { of_type: is_known.then_some(UNPURGED), ..query.clone() }
}

/// Deletes keys, and repeats that while it ends in doubt.
async fn delete(io: &Io, query: &Query, keys: &[&[u8]]) -> Result<(), ErrorReply> {
    let mut repeats = 0;
    loop {
        let parts = keys.iter().map(|key| delete_part(&io.view(), query, key)).collect();
        let reply = gather::combine_writes(GatherKind::Sum, io.send_all(parts).await);
        if ReplyKind::of(&reply) != ReplyKind::InDoubt || repeats == REPEATS_MAX {
            return ErrorReply::check(&reply);
        }
        repeats += 1;
    }
}

fn delete_part(core: &CoreView, query: &Query, key: &[u8]) -> Part {
    let name = query.database.name(key);
    let partition = core.partition_of(key);
    let args: &[&[u8]] = if core.has_notifications { &[b"DEL", &name, OF_FLUSHDB] } else { &[b"DEL", &name] };
    Part::local(core.map.core_of(partition), &query.request(partition, args))
}
