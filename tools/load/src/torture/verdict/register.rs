//! Checks a last-write-wins register: the newest value must remain at the end.
//!
//! A write that began after another was acknowledged is newer: always on the same connection, and otherwise if the gap
//! is at least the clock skew.
//!
//! Invariant: a write in doubt may apply at any time, so no loss is reported if its value remains.

use super::{Verdict, acknowledged, present};
use crate::torture::history::{Key, Outcome, Sibling, Write};

/// Checks one key. `found` is the result of a GET, so at most one value.
pub(crate) fn judge(key: Key, writes: &[Write], found: &[Sibling], skew_ns: u64, verdict: &mut Verdict) {
    let there = present(key, writes, found, verdict);
    let shown = there.keys().next().and_then(|id| writes.iter().find(|write| write.id == Some(*id)));
    for write in acknowledged(writes) {
        let what = match shown {
            None => "was written, and nothing of ours is there".to_owned(),
            Some(shown) if is_newer(write, shown, skew_ns) => {
                format!("was written after {}, which is there", shown.id.expect("a value that was read was written"))
            }
            Some(_) => continue,
        };
        verdict.find(|verdict| &mut verdict.lost, key, write.id, &what);
    }
}

fn is_newer(write: &Write, shown: &Write, skew_ns: u64) -> bool {
    let apart = if write.connection == shown.connection { 0 } else { skew_ns };
    shown.outcome == Outcome::Acknowledged
        && write.id != shown.id
        && write.began_ns >= shown.ended_ns.saturating_add(apart)
}
