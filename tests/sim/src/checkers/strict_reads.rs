//! Strict quorums: if only replicas count and the read and write quorums intersect (PR + PW > N), a read returns or
//! supersedes every write that was acknowledged before it began.
//!
//! This is guaranteed for stable rings. A node that has lost its disk does not count until it has caught up (rule S11).
//! Writes that were on more than one lost disk are exempt.

use annulus_cluster::data_plane::effect::Reach;
use annulus_object::Object;

use super::acknowledged::may_be_gone;
use super::{Promise, Violation};
use crate::model::{Model, OpId};

/// Checks a read's result. Returns the number of writes checked.
pub fn check(model: &Model, op: OpId, object: &Object) -> Result<u64, Violation> {
    let known = model.op(op);
    let settled = model.settled_before(known.key, known.invoked, known.quorum.pr, known.quorum.n);
    let mut covered =
        model.covered_by(known.key, object.context(), object.siblings().iter().map(|sibling| sibling.dot));
    // A new replica that has the newest version fetches no older one, so its context need not cover all superseded
    // versions.
    covered.add(&model.replaced_by(known.key, object));
    let mut compared = 0;
    for index in settled.must.iter() {
        compared += 1;
        if !covered.has(index) && !may_be_gone(model, known.key, index) {
            let name = model.name(known.key, index);
            let text =
                format!("#{op} asks {} owners and misses {name}, which was acknowledged before", known.quorum.pr);
            return Err(Violation::new(Promise::StrictReads, Some(known.key), text));
        }
    }
    Ok(compared)
}

/// Checks that no fallback's "not found" has counted for R. Of a key that was never written, fallbacks can report
/// nothing else.
pub(crate) fn check_reach(model: &Model, op: OpId, reach: Reach) -> Result<(), Violation> {
    let key = model.op(op).key;
    if reach != Reach::Nodes || !model.key(key).writes.is_empty() {
        return Ok(());
    }
    let text = format!("#{op} counts a fallback for R that has nothing of {}", model.key_name(key));
    Err(Violation::new(Promise::StrictReads, Some(key), text))
}
