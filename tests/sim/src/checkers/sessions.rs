//! Read-your-writes: a read returns the same connection's last write of the key, or a successor.

use annulus_object::Object;

use super::acknowledged::may_be_gone;
use super::{Promise, Violation};
use crate::model::{Model, OpId};

/// Checks a read's result. Returns the number of writes checked.
pub fn check(model: &Model, op: OpId, object: &Object) -> Result<u64, Violation> {
    let known = model.op(op);
    let Some(own) = known.own_last else { return Ok(0) };
    let dots = object.siblings().iter().map(|sibling| sibling.dot);
    if model.covered_by(known.key, object.context(), dots).has(own) || may_be_gone(model, known.key, own) {
        return Ok(1);
    }
    let text = format!("#{op} reads without {}, which its own connection wrote", model.name(known.key, own));
    Err(Violation::new(Promise::Sessions, Some(known.key), text))
}
