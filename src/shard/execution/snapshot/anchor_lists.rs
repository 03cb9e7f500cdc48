//! Waits until this core has every anchor that a majority of the replicas has. The index does not tell roots from other
//! keys, so a snapshot finds trees only by their anchors, and a replica that was cut off may get a root before its anchor.
//!
//! The core asks the other replicas for the hashes of their anchors, and asks again while it lacks one. Hinted handoff
//! or anti-entropy brings that.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::future::pending;

use annulus_cluster::base::feature::Feature;
use annulus_cluster::base::mutation::{Mutation, mutated};
use annulus_cluster::placement::route::Routes;
use annulus_engine::Disk;

use super::frames::{HASHES_MAX, list_anchors};
use super::replicated_partitions;
use crate::node::view::coverage::core_at;
use crate::shard::execution::jobs::ExecutionIo;
use crate::shard::jobs::Concurrent;

/// The most partitions that are compared at a time.
const WINDOW: usize = 256;
const RESEND_US: u64 = 200_000;
/// The comparison is given up after this time without progress: more than one round of anti-entropy.
const TIMEOUT_US: u64 = 90_000_000;

/// Compares the anchors of all partitions of which this core is a replica. Returns those that it could not confirm.
pub(super) async fn await_anchors<D: Disk>(io: &ExecutionIo<D>) -> Vec<u16> {
    let mut unconfirmed = Vec::new();
    if mutated(Mutation::SnapshotTrustsOwnAnchors) {
        return unconfirmed;
    }
    let token = io.with(|_, core| core.next_random()).await;
    let core = io.view();
    let progress_us = &Cell::new(core.now_us());
    let mut partitions = replicated_partitions(&core);
    let mut comparisons = Concurrent::new();
    loop {
        for partition in partitions.by_ref().take(WINDOW - comparisons.len()) {
            comparisons.push(async move { (partition, compare(io, token, partition, progress_us).await) });
        }
        match comparisons.next().await {
            Some((_, true)) => {}
            Some((partition, false)) => unconfirmed.push(partition),
            None => return unconfirmed,
        }
    }
}

/// Returns whether this core has all anchors of a majority of a partition's replicas.
async fn compare<D: Disk>(io: &ExecutionIo<D>, token: u64, partition: u16, progress_us: &Cell<u64>) -> bool {
    // How far this core has the anchors of each replica; `None` if it has all.
    let mut cursors = BTreeMap::from([(io.view().cluster.view.own, None)]);
    loop {
        let core = io.view();
        let cluster = &core.cluster;
        let compared = cluster.complete_replicas(partition).filter(|node| cursors.get(node) == Some(&None));
        if cluster.is_majority(partition, compared) {
            return true;
        }
        let is_late = core.now_us() >= progress_us.get() + TIMEOUT_US;
        if is_late || !cluster.view.routes.supports(Feature::AnchorLists) || !cluster.has_complete_majority(partition) {
            return false;
        }
        let mut lists = Concurrent::new();
        for node in cluster.complete_replicas(partition) {
            let Some(from) = *cursors.entry(node).or_insert(Some(0)) else { continue };
            let peer = core_at(&cluster.view, &core.map, node, partition);
            lists.push(async move {
                let hashes = list_anchors(io, peer, token, partition, from).await;
                let cursor = hashes.get(HASHES_MAX - 1).map(|last| (last >> 64) as u64);
                if !io.engine(move |engine| hashes.iter().all(|hash| engine.is_indexed(partition, *hash))).await {
                    // The replica is asked again after the timeout.
                    pending::<()>().await;
                }
                (node, cursor)
            });
        }
        if let Some(Some((node, cursor))) = io.until(core.now_us() + RESEND_US, lists.next()).await {
            cursors.insert(node, cursor);
            progress_us.set(io.view().now_us());
        }
    }
}
