//! Convergence: after healing, all replicas have the same versions and Merkle roots, no hints remain, and every node
//! reads the same.
//!
//! Contexts may still differ in superseded versions: the Merkle trees do not cover them, so anti-entropy does not find
//! the difference. If such a version still arrives, the replica that accepts it differs, and anti-entropy finds that.

use annulus_object::{Actor, Object, Sibling};

use super::{Promise, Violation};
use crate::model::{KeyIndex, Model};

fn disagree(key: Option<KeyIndex>, text: String) -> Violation {
    Violation::new(Promise::Convergence, key, text)
}

/// Checks that all replicas have the same versions of a key. Returns the number of comparisons.
pub fn check_objects(model: &Model, key: KeyIndex, objects: &[(usize, Object)]) -> Result<u64, Violation> {
    let Some(((first, wanted), others)) = objects.split_first() else { return Ok(0) };
    let held = |object: &Object| {
        let live = model.key(key).known(object.siblings().iter().map(|sibling| sibling.dot));
        format!("{} (context {:?})", model.names(key, live), object.context())
    };
    // With members on an older protocol version, only a version's coordinator may know its purge time.
    let end_of = |sibling: &Sibling| if model.expires { sibling.ends_at_ms } else { 0 };
    let says = |it: &Sibling| (it.expires_at_ms, it.value.clone(), it.value_dot, end_of(it));
    // One replica may already have dropped an expired value that another still has.
    let has_dropped =
        |one: &Sibling, other: &Sibling| one.value.is_none() && model.expires && model.has_expired(other.expires_at_ms);
    let is_same = |(one, other): (&Sibling, &Sibling)| {
        one.dot == other.dot && (says(one) == says(other) || has_dropped(one, other) || has_dropped(other, one))
    };
    let agrees = |object: &Object| {
        let (theirs, ours) = (object.siblings(), wanted.siblings());
        theirs.len() == ours.len() && theirs.iter().zip(ours).all(is_same)
    };
    match others.iter().find(|(_, object)| !agrees(object)) {
        None => Ok(others.len() as u64),
        Some((node, object)) => {
            let name = model.key_name(key);
            let text = format!("of {name} n{first} has {}, n{node} has {}", held(wanted), held(object));
            Err(disagree(Some(key), text))
        }
    }
}

/// Checks that all replicas of a partition have the same Merkle root. Returns the number of comparisons.
pub fn check_roots(partition: u16, roots: &[(usize, u128)]) -> Result<u64, Violation> {
    let Some(((first, wanted), others)) = roots.split_first() else { return Ok(0) };
    match others.iter().find(|(_, root)| root != wanted) {
        None => Ok(others.len() as u64),
        Some((node, root)) => Err(disagree(
            None,
            format!("the roots of partition {partition} differ: n{first} {wanted:x}, n{node} {root:x}"),
        )),
    }
}

/// Checks that a core that left a write to anti-entropy has started an exchange for it, ahead of the schedule.
/// Returns 1.
pub fn check_left(node: usize, core: u16, has_left_some: bool, begun: u64) -> Result<u64, Violation> {
    if !has_left_some || begun > 0 {
        return Ok(1);
    }
    let text = format!("core {core} of n{node} has left copies to an exchange, and has begun none because of them");
    Err(disagree(None, text))
}

/// Checks that a replica has no version with a purge time before `before_ms`. Returns the number of checks.
pub fn check_ended(
    model: &Model,
    key: KeyIndex,
    node: usize,
    object: &Object,
    before_ms: u64,
) -> Result<u64, Violation> {
    match object.siblings().iter().find(|sibling| sibling.has_ended(before_ms)) {
        None => Ok(object.siblings().len() as u64 + 1),
        Some(sibling) => {
            let names = model.names(key, model.key(key).known([sibling.dot]));
            let text = format!("n{node} still has {names} of {}, which has ended", model.key_name(key));
            Err(Violation::new(Promise::Ends, Some(key), text))
        }
    }
}

/// Checks that a replica has no tombstones, except those dated by a clock that was ahead. Returns the number of checks.
pub fn check_forgotten(model: &Model, key: KeyIndex, node: usize, object: &Object) -> Result<u64, Violation> {
    let is_due = |sibling: &&Sibling| model.has_expired(sibling.dot.clock.unix_ms()) && sibling.value.is_none();
    match object.siblings().iter().find(is_due) {
        None => Ok(object.siblings().len() as u64 + 1),
        Some(sibling) => {
            let names = model.names(key, model.key(key).known([sibling.dot]));
            let text = format!("n{node} still remembers {names} of {}", model.key_name(key));
            Err(Violation::new(Promise::Ends, Some(key), text))
        }
    }
}

/// Checks that the replica that advances the GC horizon has no context entries for superseded versions, unless a
/// version, which may have expired since, was dated by a clock that was ahead. Other replicas may keep more until the
/// next horizon. Returns the number of entries checked.
pub fn check_short(model: &Model, key: KeyIndex, node: usize, object: &Object) -> Result<u64, Violation> {
    let entries = object.context().entries();
    let is_here = |actor: Actor| object.siblings().iter().any(|sibling| sibling.dot.actor == actor);
    let is_old = object.latest().is_some() && entries.iter().all(|(_, clock)| model.has_expired(clock.unix_ms()));
    match entries.iter().find(|(actor, _)| is_old && !is_here(*actor)) {
        None => Ok(entries.len() as u64),
        Some((actor, clock)) => {
            let name = model.key_name(key);
            let text = format!("n{node} still tells that a version of {actor:?} at {clock:?} of {name} was replaced");
            Err(Violation::new(Promise::Ends, Some(key), text))
        }
    }
}

/// Checks that a node has no hints left. Returns 1.
pub fn check_hints(node: usize, left: usize) -> Result<u64, Violation> {
    if left == 0 { Ok(1) } else { Err(disagree(None, format!("n{node} still keeps {left} hints"))) }
}
