//! A FLUSHALL deletes every write that was acknowledged before it began, and none that began after it was acknowledged.

use annulus_object::{Clock, Object};

use super::{Promise, Violation};
use crate::clock::Instant;
use crate::model::{KeyIndex, Model, Write};

/// Checks and records an acknowledged FLUSHALL, which ran from `began` to `ended` and deleted all writes up to `clock`.
pub fn note(model: &mut Model, (began, ended): (Instant, Instant), clock: Clock) -> Result<(), Violation> {
    let is_left = |write: &Write| write.acknowledged.is_some_and(|it| it.at < began) && write.dot.clock > clock;
    check(model, is_left, "was acknowledged before everything was deleted, and is left")?;
    model.flushed.push((ended, clock));
    Ok(())
}

/// Final check: no FLUSHALL covers a write that began after it. Returns the number of writes checked.
pub fn check_later(model: &Model) -> Result<u64, Violation> {
    let is_dead = |write: &Write| {
        let began = write.op.map(|op| model.op(op).invoked);
        let is_before = |(ended, clock): &(Instant, Clock)| began > Some(*ended) && write.dot.clock <= *clock;
        write.acknowledged.is_some() && model.flushed.iter().any(is_before)
    };
    check(model, is_dead, "began after everything was deleted, and counts as deleted")
}

fn check(model: &Model, is_wrong: impl Fn(&Write) -> bool, how: &str) -> Result<u64, Violation> {
    let mut compared = 0;
    for (key, known) in (0..).zip(model.keys()) {
        compared += known.writes.len() as u64;
        if let Some((index, _)) = known.all().find(|(_, write)| is_wrong(write)) {
            let text = format!("{} {how}", model.name(key, index));
            return Err(Violation::new(Promise::Kept, Some(key), text));
        }
    }
    Ok(compared)
}

/// Final check: a replica has no version that a FLUSHALL deleted. Returns the number of versions checked.
pub fn check_gone(model: &Model, key: KeyIndex, node: usize, object: &Object) -> Result<u64, Violation> {
    match object.siblings().iter().find(|sibling| sibling.dot.clock <= model.dead) {
        None => Ok(object.siblings().len() as u64),
        Some(sibling) => {
            let names = model.names(key, model.key(key).known([sibling.dot]));
            let text = format!("n{node} has {names} of {}, which was deleted with everything", model.key_name(key));
            Err(Violation::new(Promise::Kept, Some(key), text))
        }
    }
}
