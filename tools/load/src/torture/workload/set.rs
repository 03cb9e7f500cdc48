//! Riak's set test: read all siblings, add an element to their union, and write it with the context that was read.
//! Adding is idempotent, so these writes are repeatable. Versions that the read missed remain as siblings, so one
//! replica's reply suffices if fewer than R are available.

use super::{Draft, Failure, Kind, Turn};
use crate::torture::history::{union, value};

pub(crate) fn attempt(turn: &mut Turn<'_>) -> Result<(), Failure> {
    let key = turn.keys.pick(Kind::Set, turn.random);
    let (context, siblings) = turn.versions_of_any(key)?;
    let id = turn.next_id();
    let mut elements = union(&siblings);
    elements.insert(id);
    let bytes = value(key, &elements);
    let draft = Draft { key, id: Some(id), seen: Vec::new(), is_blind: false };
    turn.write(draft, &[b"DYN.PUT", &key.name(&turn.keys.run), &bytes, b"CONTEXT", &context, b"REPEATABLE", b"yes"])?;
    Ok(())
}
