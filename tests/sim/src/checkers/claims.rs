//! If every write uses CASPaxos, a key's acknowledged writes are totally ordered: of any two, one has seen the other.
//! So no lock is granted twice, and no increment is lost or repeated.

use super::acknowledged::may_be_gone;
use super::{Promise, Violation};
use crate::model::{KeyIndex, Model, WriteIndex};

/// Checks an acknowledged CASPaxos write. Returns the number of writes that it was compared with.
pub fn check(model: &Model, key: KeyIndex, write: WriteIndex) -> Result<u64, Violation> {
    let known = model.key(key);
    let mut compared = 0;
    for (other, it) in known.all().filter(|(other, it)| *other != write && it.acknowledged.is_some()) {
        compared += 1;
        let older = if it.dot < known.write(write).dot { other } else { write };
        if !known.write(write).past.has(other) && !it.past.has(write) && !may_be_gone(model, key, older) {
            let (write, other) = (model.name(key, write), model.name(key, other));
            let text = format!("{write} and {other} were acknowledged, and neither had seen the other");
            return Err(Violation::new(Promise::Claims, Some(key), text));
        }
    }
    Ok(compared)
}

/// Checks that CASPaxos writes are never siblings. The older one, whose outcome was unknown, would become visible once
/// the newer is deleted or has expired.
pub fn check_alone(model: &Model, key: KeyIndex, live: &[WriteIndex]) -> Result<(), Violation> {
    if live.len() <= 1 {
        return Ok(());
    }
    Err(Violation::new(
        Promise::Claims,
        Some(key),
        format!("{} stand side by side", model.names(key, live.iter().copied())),
    ))
}
