//! Causality: a write supersedes exactly the versions that it has seen. A state never holds a write beside one that has
//! seen it, and its context never covers an acknowledged write that none of its siblings has seen.

use annulus_object::Context;

use super::acknowledged::may_be_gone;
use super::{Promise, Violation};
use crate::model::{KeyIndex, Model, WriteIndex};

/// Checks a state of a key. Returns the number of pairs compared, and the writes that the context covers although no
/// sibling has seen them.
pub fn check_state(
    model: &Model,
    key: KeyIndex,
    live: &[WriteIndex],
    context: &Context,
) -> Result<(u64, Vec<WriteIndex>), Violation> {
    let known = model.key(key);
    let covered = || (0..known.count()).filter(|write| context.covers(known.write(*write).dot));
    if live.is_empty() && covered().any(|write| !may_be_gone(model, key, write)) {
        // Deletes are writes: a superseding version is itself present until it is purged.
        let text = format!("nothing is left of {}, and nothing has replaced it: {context:?}", model.key_name(key));
        return Err(Violation::new(Promise::Causality, Some(key), text));
    }
    let seen = known.closure(live.iter().copied());
    // A deleted or expired version may have been purged at its successor's coordinator but not yet here. The
    // successor's context then does not cover it.
    for &old in live.iter().filter(|old| !model.is_over(key, **old)) {
        if let Some(&new) = live.iter().find(|new| known.write(**new).seen.must.has(old)) {
            let (old, new) = (model.name(key, old), model.name(key, new));
            let text = format!("{old} is still there beside {new}, which had seen it");
            return Err(Violation::new(Promise::Causality, Some(key), text));
        }
    }
    let hidden = seen.may.missing(known.count());
    let is_hidden = |index: &WriteIndex| context.covers(known.write(*index).dot) && !may_be_gone(model, key, *index);
    let unjust: Vec<WriteIndex> = hidden.filter(is_hidden).collect();
    let pairs = live.len() as u64 * u64::from(known.count());
    Ok((pairs, unjust))
}

/// Checks that no state has wrongly treated an acknowledged write as superseded.
pub fn check_kept(model: &Model, key: KeyIndex, write: WriteIndex) -> Result<u64, Violation> {
    let known = model.key(key).write(write);
    let (Some(_), Some(unjust)) = (known.acknowledged, &known.unjust) else {
        return Ok(1);
    };
    let name = model.name(key, write);
    let live = model.names(key, unjust.live.iter().copied());
    let text = format!(
        "{name} was acknowledged, and at {} µs n{} counted it as replaced, holding {live}, none of which had seen it",
        unjust.at, unjust.node
    );
    Err(Violation::new(Promise::Causality, Some(key), text))
}
