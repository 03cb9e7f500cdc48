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
//! may lack a key, so the walk is made once for each position in the preference list. Keys that are written meanwhile
//! may survive. Deletes that end in doubt are retried: during a rebalance a long walk nearly always meets a change of
//! acceptors.
//!
//! Invariant: no other command of the client runs concurrently, so its earlier writes are deleted and its later ones
//! are not.

use annulus_cluster::base::feature::Feature;
use annulus_cluster::placement::route::Routes;
use annulus_engine::Disk;
use annulus_net::resp::writer;
use annulus_object::Database;

use super::dispatch::Dispatch;
use super::key_query::{KeyList, Query, Step};
use super::scan::StepResult;
use super::{gather, scan};
use crate::commands::events::OF_FLUSHDB;
use crate::commands::table::Gather as GatherKind;
use crate::limits;
use crate::node::shared::admin_request::{AdminMode, AdminRequest};
use crate::node::view::coverage::{BaseScan, Coverage, CursorForm, Position};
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
    for replica in 0.. {
        flush_replica(&io, &query, replica).await?;
        let cluster = &io.view().cluster;
        if cluster.is_standalone() || replica + 1 >= cluster.view.copies {
            break;
        }
    }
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

/// Deletes the keys that the replicas at one position of the preference lists have.
async fn flush_replica(io: &Io, query: &Query, replica: usize) -> Result<(), ErrorReply> {
    let mut view_number = io.view().cluster.view.number;
    let mut coverage = coverage_of(&io.view(), replica)?;
    let mut from = Position::at(0);
    loop {
        let (keys, cursor) = find_keys(io, query, &coverage, from).await?;
        delete(io, query, &keys).await?;
        if cursor == 0 {
            return Ok(());
        }
        let core = io.view();
        from = Position::from_cursor(cursor, core.map.partitions(), CursorForm::Client).expect("a walk has made it");
        if view_number != core.cluster.view.number {
            view_number = core.cluster.view.number;
            coverage = coverage_of(&core, replica)?;
        }
    }
}

fn coverage_of(core: &CoreView, replica: usize) -> Result<Coverage, ErrorReply> {
    let view = &core.cluster.view;
    // With a majority of the replicas, the walks meet every acknowledged write.
    let missing_max = if core.cluster.is_cut_off { view.copies } else { view.copies.saturating_sub(1) / 2 };
    Coverage::of_replica(view, &core.map, replica, missing_max).ok_or_else(|| ErrorReply::new(TOO_FEW_OWNERS))
}

/// The next keys from a position on, and the cursor behind them.
async fn find_keys(io: &Io, query: &Query, coverage: &Coverage, from: Position) -> Result<(KeyList, u64), ErrorReply> {
    let mut query = query.clone();
    let cluster = &io.view().cluster;
    // Other nodes judge expiry by their own clocks, so they list expired keys too.
    if !cluster.is_standalone() && cluster.view.routes.supports(Feature::ExpiredKeyScans) {
        query.of_type = Some(UNPURGED);
    }
    let list_step = async |peer, step: Step| {
        let reply = io.send(query.step_part(&io.view(), peer, step)).await;
        ErrorReply::check(&reply)?;
        let reply = step.read_reply(&io.view(), peer, &reply);
        Ok(StepResult::new(step, KeyList::of_step(&reply), reply.reached, false))
    };
    scan::walk(BaseScan::new(from, None, limits::SCAN_STEP_KEYS_MAX), coverage, list_step).await
}

/// Deletes keys, and repeats that while it ends in doubt.
async fn delete(io: &Io, query: &Query, keys: &KeyList) -> Result<(), ErrorReply> {
    if keys.is_empty() {
        return Ok(());
    }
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
