//! Removes the expired fields of a hash in the background (rule H2). The sweeper finds the earliest expiry in the root of a
//! large one, and queues one batch after the other until that lies in the future. `field_timers` queues those of small hashes.
//!
//! Invariant: a batch removes only fields that no read shows, so any replica may run it at any time.

use annulus_object::value::CollectionType::Hash;
use annulus_object::value::tree::Missing;

use crate::commands::call::{NotLoaded, Stop};
use crate::commands::draft::{Content, Draft, Source};
use crate::commands::paged::OpenTree;

/// A batch that has loaded this much asks only for the pages of its first field.
const LOADED_BYTES_MAX: usize = 8 << 20;
/// Enough for the descents of both trees.
const RUNS_MAX: usize = 32;

/// Removes some fields that have expired at `passed_ms`, and returns their number. The draft has no change yet.
pub(in crate::shard::execution) fn remove_expired_fields(
    draft: &mut Draft<'_>,
    passed_ms: u64,
) -> Result<usize, NotLoaded> {
    for _ in 0..RUNS_MAX {
        let missing = match try_remove(draft, passed_ms) {
            Ok(removed) => return Ok(removed),
            Err(Stop::Missing(missing)) => missing,
            // A root that cannot be opened stays as it is.
            Err(Stop::Error(_)) => return Ok(0),
            Err(_) => break,
        };
        draft.discard();
        draft.tree().expect("only an open tree lacks pages").roll_back();
        draft.load_pages(missing);
        if draft.tree().is_some_and(|open| !open.obstacle.is_none()) {
            break;
        }
    }
    Err(NotLoaded)
}

fn try_remove(draft: &mut Draft<'_>, passed_ms: u64) -> Result<usize, Stop> {
    if !matches!(draft.content()?, Some(Content::Tree(_))) {
        let is_due = draft.collection(Hash)?.has_expired_fields(passed_ms);
        return if is_due { draft.finish_field_edits(passed_ms, usize::MAX) } else { Ok(0) };
    }
    match removable(draft.tree().expect("it was just opened"), passed_ms)? {
        0 => Ok(0),
        most => draft.finish_field_edits(passed_ms, most),
    }
}

/// The most fields that the batch removes. Their patches take a small part of the redo log, and a long log waits for its
/// checkpoint.
fn removable(open: &OpenTree, passed_ms: u64) -> Result<usize, Missing> {
    let is_due = open.tree.expiry_summary().is_some_and(|summary| summary.earliest_ms() <= passed_ms);
    if !is_due || open.tree.log_bytes() > open.paging.log_bytes_max() {
        return Ok(0);
    }
    let most = (open.paging.page_bytes / 2).min(1024);
    open.tree.check_expired_loaded(passed_ms, if open.loaded_bytes() > LOADED_BYTES_MAX { 1 } else { most })?;
    Ok(most)
}
