//! Streams: XADD and XREVRANGE. The history is that of a job queue without pops.

use rand::RngExt;

use super::{Attempt, Draft, Failure, Kind, Turn};
use crate::torture::history::{Key, Sibling, value};

const ADD_SHARE: f64 = 0.75;
/// A few dozen entries of this size give the stream pages.
const ENTRY_BYTES: usize = 200;

pub(crate) fn attempt(turn: &mut Turn<'_>) -> Result<(), Failure> {
    let key = turn.keys.pick_skewed(Kind::Stream, turn.random).0;
    let name = key.name(&turn.keys.run);
    if !turn.random.random_bool(ADD_SHARE) {
        turn.doing = Attempt::Read;
        let newest = turn.ask(&[b"XREVRANGE", &name, b"+", b"-", b"COUNT", b"3"])?.into_values()?;
        turn.own.note_read(key, entries(key, &newest));
        return Ok(());
    }
    let id = turn.next_id();
    let mut entry = value(key, &[id]);
    entry.resize(ENTRY_BYTES, b' ');
    let draft = Draft { key, id: Some(id), seen: Vec::new(), is_blind: false };
    turn.write(draft, &[b"XADD", &name, b"*", b"job", &entry]).map(drop)
}

/// Decodes a reply to XRANGE, in which each entry is an id, a field and a value.
pub(crate) fn entries(key: Key, reply: &[Vec<u8>]) -> Vec<Sibling> {
    reply.chunks(3).filter_map(<[_]>::last).map(|value| Sibling::read(key, value)).collect()
}
