//! Priority queues that grow into large collections: ZADD and ZPOPMIN. The history is that of a job queue.

use rand::RngExt;

use super::{Draft, Failure, Kind, Turn, queue};
use crate::torture::history::value;

const ADD_SHARE: f64 = 0.75;
/// A few dozen members of this size make the set a B+tree.
const MEMBER_BYTES: usize = 200;

pub(crate) fn attempt(turn: &mut Turn<'_>) -> Result<(), Failure> {
    let key = turn.keys.pick_skewed(Kind::SortedSet, turn.random).0;
    let name = key.name(&turn.keys.run);
    if !turn.random.random_bool(ADD_SHARE) {
        return queue::pop(turn, key, &[b"ZPOPMIN", &name]);
    }
    let (id, score) = (turn.next_id(), turn.random.random::<u32>().to_string());
    let mut member = value(key, &[id]);
    member.resize(MEMBER_BYTES, b' ');
    let draft = Draft { key, id: Some(id), seen: Vec::new(), is_blind: false };
    turn.write(draft, &[b"ZADD", &name, score.as_bytes(), &member]).map(drop)
}
