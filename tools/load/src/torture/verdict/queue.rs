//! Checks a job queue: every acknowledged job was popped once, or is still queued once.
//!
//! Invariant: a pop in doubt explains one missing job of its own queue, and no more.

use super::{Verdict, acknowledged, present};
use crate::torture::history::{Key, Outcome, Sibling, Write};

/// Checks one queue. `found` is the jobs that remain in it.
pub(crate) fn judge(key: Key, writes: &[Write], found: &[Sibling], verdict: &mut Verdict) {
    let pops = || writes.iter().filter(|write| write.id.is_none());
    let mut jobs = found.to_vec();
    jobs.extend(pops().map(|pop| Sibling::Ids(pop.seen.clone())));
    let counts = present(key, writes, &jobs, verdict);
    for (id, _) in counts.iter().filter(|(_, count)| **count > 1) {
        verdict.find(|verdict| &mut verdict.duplicated, key, Some(*id), "was popped or is queued more than once");
    }
    let in_doubt = pops().filter(|pop| pop.outcome == Outcome::InDoubt).count();
    let missing = acknowledged(writes).filter_map(|push| push.id).filter(|id| !counts.contains_key(id));
    for id in missing.skip(in_doubt) {
        let what = format!("was pushed and is gone, beyond the {in_doubt} pops in doubt");
        verdict.find(|verdict| &mut verdict.lost, key, Some(id), &what);
    }
}
