//! Makes a member's snapshot *closed* (rule P8). Its cut may lack pages of a root, or have pages of a later root. So for each
//! anchor the core reads the owner from a majority, and adds that root and the pages that the cut lacks. A restore merges
//! all snapshots record by record, and needs no rule for trees:
//!
//! 1. The newest root R of all snapshots wins. It was read from a majority after a cut, so it has every write that was
//!    acknowledged before that snapshot.
//! 2. R's snapshot has a copy of each page that R's redo log brings up to date. It was read from a majority after the
//!    version on which that log builds was chosen, so no higher ballot has a lower version (rule P4). The replica's own
//!    copy would not do: it may be a write in doubt, above which a late checkpoint has written an older version.
//! 3. A copy with a higher ballot in another snapshot is from a checkpoint of that snapshot's root or an earlier one, and so
//!    of an ancestor of R. Its version lies on the page's chain of patches, so it fits too.
//! 4. Only replicas contribute. A restored store skips its hints of Paxos writes, and a rebalance is reported: by a
//!    snapshot during it, and by the status of a cluster that is restored from snapshots of different rings.

use std::cell::RefCell;
use std::collections::BTreeSet;

use annulus_cluster::base::mutation::{Mutation, mutated};
use annulus_engine::{AnchorId, Disk};
use futures_lite::future::or;

use super::{Findings, frames};
use crate::shard::execution::jobs::ExecutionIo;
use crate::shard::execution::owned_key::OwnedKey;
use crate::shard::execution::trees::anchors::read_anchor;
use crate::shard::execution::trees::verification::{Purpose, RUNNING_MAX, Verdict, Verification};
use crate::shard::jobs::Concurrent;

/// After so many passes over a tree, its checkpoints are delayed.
const UNTHROTTLED_PASSES: u32 = 3;
const PASSES_MAX: u32 = 200;
/// The interval at which the request for that delay is repeated.
const THROTTLE_US: u64 = 20_000;

/// Verifies the trees of all anchors of this core. With an error the snapshot has to fail.
pub(super) async fn verify_trees<D: Disk>(io: &ExecutionIo<D>, findings: &mut Findings) -> Result<(), &'static str> {
    // The anchors of a key's deleted trees name it too.
    let owners = &RefCell::new(BTreeSet::new());
    let mut running = Concurrent::new();
    let mut next = io.engine(|engine| engine.next_anchor(None)).await;
    loop {
        while running.len() < RUNNING_MAX
            && let Some(anchor) = next
        {
            running.push(async move { (anchor.partition, verify_tree(io, anchor, owners).await) });
            next = io.engine(move |engine| engine.next_anchor(Some(anchor))).await;
        }
        let Some((partition, verdict)) = running.next().await else { return Ok(()) };
        match verdict? {
            Verdict::Whole => {}
            Verdict::Torn => findings.torn += 1,
            Verdict::Unreachable => _ = findings.unverified.insert(partition),
            Verdict::Outpaced => return Err("a large collection changes faster than this node can read it"),
        }
    }
}

/// Verifies the tree of an anchor's owner, unless that is among `owners` already.
async fn verify_tree<D: Disk>(
    io: &ExecutionIo<D>,
    anchor: AnchorId,
    owners: &RefCell<BTreeSet<u128>>,
) -> Result<Verdict, &'static str> {
    let owner = match read_anchor(io, anchor).await {
        Ok(Some((_, owner))) if owners.borrow_mut().insert(owner.hash) => owner,
        Ok(_) => return Ok(Verdict::Whole),
        Err(_) => return Ok(Verdict::Unreachable),
    };
    let mut verification = Verification::new(io, Purpose::Snapshot, owner.clone(), None).await;
    let mut verdict = verification.run(UNTHROTTLED_PASSES).await;
    if verdict == Verdict::Outpaced {
        verdict = or(verification.run(PASSES_MAX - UNTHROTTLED_PASSES), keep_throttling(io, &owner)).await;
    }
    match verdict {
        // Later pages without their root would tear the tree in every restore.
        Verdict::Unreachable if verification.has_added() => {
            return Err("the replicas of a large collection have stopped answering");
        }
        // The audit names the key in the log, and reports it in the status.
        Verdict::Torn => io.with(move |execution, _| execution.trees.audits.request(owner)).await,
        _ => {}
    }
    Ok(verdict)
}

/// Has the checkpoints of a key delayed, until it is cancelled.
async fn keep_throttling<D: Disk>(io: &ExecutionIo<D>, owner: &OwnedKey) -> Verdict {
    loop {
        if !mutated(Mutation::SnapshotDelaysNoCheckpoint) {
            frames::throttle(io, owner).await;
        }
        io.sleep(THROTTLE_US).await;
    }
}
