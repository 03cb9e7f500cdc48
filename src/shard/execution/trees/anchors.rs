//! Reads this core's copy of an anchor, which leads from the index to a tree and its owner.

use annulus_engine::{AnchorId, Disk, ReadError, ScanEntry};
use annulus_object::value::tree::{Anchor, InternalName, TreeId};

use crate::shard::execution::jobs::ExecutionIo;
use crate::shard::execution::owned_key::OwnedKey;
use crate::shard::execution::readings::Reading;

/// The most reads of an anchor that fail, and the pause after each. A compaction may have moved its record.
const FAILURES_MAX: u32 = 8;
const FAILURE_PAUSE_US: u64 = 100_000;

/// The tree of an anchor, and the key that owns it. Returns `None` if the anchor is gone, or in an unknown format.
pub(in crate::shard::execution) async fn read_anchor<D: Disk>(
    io: &ExecutionIo<D>,
    id: AnchorId,
) -> Result<Option<(TreeId, OwnedKey)>, ReadError> {
    let mut failures = 0;
    let record = loop {
        let plan = match io.engine(move |engine| engine.anchor_record(id)).await {
            None => return Ok(None),
            Some(ScanEntry::InMemory(record)) => break record,
            Some(ScanEntry::OnDisk(plan)) => plan,
        };
        match io.load(plan, Reading::Job).await {
            None => io.pause().await,
            Some(Ok(record)) => break record,
            Some(Err(error)) if failures + 1 == FAILURES_MAX => return Err(error),
            Some(Err(_)) => {
                failures += 1;
                io.sleep(FAILURE_PAUSE_US).await;
            }
        }
    };
    let Some(InternalName::Anchor(tree)) = InternalName::parse(record.key()) else { return Ok(None) };
    let anchor = record.view().siblings().find_map(|sibling| Anchor::decode(sibling.value?));
    Ok(anchor.map(|anchor| (tree, OwnedKey::in_partition(&anchor.owner, id.partition, &io.view().hash_key))))
}
