//! Checks siblings and deletes against each write's causal context.
//!
//! A value may disappear only if a write that applied, or may have applied, had seen it. A blind write may have seen
//! any write that began before it ended. A value must disappear if an acknowledged write had seen it.
//!
//! Invariant: a refused write had no effect, so it cannot explain a missing value.

use super::{Verdict, acknowledged, present};
use crate::torture::history::{Id, Key, Outcome, Sibling, Write};

/// Judges one key.
pub(crate) fn judge(key: Key, writes: &[Write], found: &[Sibling], verdict: &mut Verdict) {
    let there = present(key, writes, found, verdict);
    for (id, count) in &there {
        if *count > 1 {
            verdict.find(|verdict| &mut verdict.duplicated, key, Some(*id), "is there twice");
        }
        if let Some(by) = acknowledged(writes).find(|write| write.seen.contains(id)) {
            let what = match by.id {
                Some(by) => format!("is there, although {by} replaced it"),
                None => "is there, although it was deleted".to_owned(),
            };
            verdict.find(|verdict| &mut verdict.resurrected, key, Some(*id), &what);
        }
    }
    for write in acknowledged(writes) {
        let Some(id) = write.id else { continue };
        if !there.contains_key(&id) && !writes.iter().any(|other| may_replace(other, id, write)) {
            verdict.find(|verdict| &mut verdict.lost, key, Some(id), "is gone, and nothing had seen it");
        }
    }
}

/// Whether `other` may have superseded `write`.
fn may_replace(other: &Write, id: Id, write: &Write) -> bool {
    other.outcome != Outcome::Refused
        && other.id != Some(id)
        && (other.seen.contains(&id) || (other.is_blind && other.ended_ns >= write.began_ns))
}
