//! Delays a snapshot's cut until this core's earlier intents are resolved (rule TX27). A later snapshot of another node
//! would lack their commit entries, and a restore would roll them back.

use annulus_engine::Disk;
use annulus_object::mutation::{Mutation, mutated};

use super::{check_running, own_partitions, pause};
use crate::shard::execution::Execution;
use crate::shard::execution::jobs::ExecutionIo;

/// An intent that its coordinator has not replaced within this time gets a cleanup, and so on.
const SWEEP_US: u64 = 500_000;
const CHECK_US: u64 = 20_000;
/// More than the longest backoff of hinted handoff, which brings a cleanup that this replica has missed.
const TIMEOUT_US: u64 = 15_000_000;

/// Waits for the intents that have arrived so far. Returns the partitions that may still have some.
pub(super) async fn await_cleanups<D: Disk>(io: &ExecutionIo<D>) -> Result<Vec<u16>, String> {
    let deadline_us = io.view().now_us() + TIMEOUT_US;
    let mut sweep_us = io.view().now_us() + SWEEP_US;
    // The scan of pinned keys finds the intents from before a restart.
    while !io.with(|execution, _| execution.observers.folds.has_scanned()).await {
        if io.view().now_us() >= deadline_us {
            return Ok(own_partitions(&io.view()).collect());
        }
        pause(io).await?;
    }
    let arrived = io.with(|execution, _| execution.observers.intents.arrivals()).await;
    let arrived = if mutated(Mutation::SnapshotKeepsIntents) { 0 } else { arrived };
    loop {
        let keys =
            io.with(move |Execution { observers, store, .. }, _| observers.intents.keys(store.engine(), arrived));
        let keys = keys.await;
        let core = io.view();
        check_running(&core)?;
        if core.now_us() >= deadline_us || !keys.iter().any(|key| core.cluster.has_acceptors(key.partition)) {
            return Ok(keys.iter().map(|key| key.partition).collect());
        }
        if core.now_us() >= sweep_us {
            sweep_us = core.now_us() + SWEEP_US;
            io.with(move |Execution { store, transactions, .. }, _| {
                for key in &keys {
                    let record = store.engine_mut().describe(&key.borrow(), 0);
                    transactions.sweep_intent(&key.borrow(), record.map_or(0, |record| record.record_bytes));
                }
            })
            .await;
        }
        io.sleep(CHECK_US).await;
    }
}
