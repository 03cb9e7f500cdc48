//! A core's part of a snapshot whose cut all members share. It needs no barrier and no verification, because a restore
//! recovers from it as from a power failure: with its hints, intents and redo logs.

use std::path::Path;

use annulus_engine::{CutId, Disk};

use super::check_running;
use crate::limits::{CUT_WITHIN, SNAPSHOT_PREPARATION};
use crate::node::files::snapshot::PartResult;
use crate::shard::execution::jobs::ExecutionIo;
use crate::shard::jobs::Receiver;

const POLL_US: u64 = 5_000;
/// The leader takes the cut, or gives up, within its time for the preparation.
const CUT_US: u64 = 2 * SNAPSHOT_PREPARATION.as_micros() as u64;
/// After the cut, its confirmation comes and the log becomes durable within this time. Writes wait for the latter.
const SETTLE_US: u64 = 2 * CUT_WITHIN.as_micros() as u64;

/// Has the engine fix a snapshot's contents at a cut. Returns the end of that snapshot.
pub(super) async fn take<D: Disk>(
    io: &ExecutionIo<D>,
    directory: &Path,
    cut: CutId,
) -> Result<Receiver<PartResult>, String> {
    let directory = directory.to_string_lossy().into_owned();
    let (sender, end) = io.channel();
    let begun = io.with(move |execution, _| {
        execution.snapshot.await_end(sender);
        execution.engine_mut().begin_snapshot_at(&directory, cut)
    });
    begun.await.map_err(|error| error.to_string())?;
    let Err(why) = await_cut(io, cut).await else { return Ok(end) };
    io.engine(|engine| engine.abandon_snapshot()).await;
    // The event of its end must not reach a later snapshot.
    let _ = end.await;
    Err(why)
}

async fn await_cut<D: Disk>(io: &ExecutionIo<D>, cut: CutId) -> Result<(), String> {
    let node = std::sync::Arc::clone(&io.view().node);
    let deadline_us = io.view().now_us() + CUT_US;
    while !io.engine(|engine| engine.is_ready_for_cut()).await {
        if !io.engine(|engine| engine.awaits_cut()).await && node.backups.cuts.latest() < Some(cut) {
            // The snapshot has failed, and its end says why.
            return Ok(());
        }
        if node.backups.cuts.latest() >= Some(cut) {
            return Err("the leader has given up".to_owned());
        }
        poll(io, deadline_us, "its directory was not made in time").await?;
    }
    node.backups.snapshot_cut.add_ready_core();
    while node.backups.cuts.latest() < Some(cut) {
        poll(io, deadline_us, "the leader has taken no cut").await?;
    }
    let deadline_us = io.view().now_us() + SETTLE_US;
    while io.engine(|engine| engine.awaits_cut()).await {
        poll(io, deadline_us, "its log did not become durable in time").await?;
    }
    while !node.backups.cuts.is_confirmed(cut) {
        poll(io, deadline_us, "the leader has not confirmed the cut").await?;
    }
    Ok(())
}

/// Pauses between two checks of a condition. It fails with a cause after the deadline.
async fn poll<D: Disk>(io: &ExecutionIo<D>, deadline_us: u64, cause: &str) -> Result<(), String> {
    if io.view().now_us() >= deadline_us {
        return Err(cause.to_owned());
    }
    io.sleep(POLL_US).await;
    check_running(&io.view())
}
