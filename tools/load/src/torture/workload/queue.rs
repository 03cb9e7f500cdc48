//! Job queues: RPUSH and LPOP. The history has a pop as a delete that has seen its job.

use rand::Rng;

use super::{Answer, Draft, Failure, Kind, Turn};
use crate::torture::history::{Sibling, value};

/// Above a half, so that most pops find a job and some jobs remain for the final check.
const PUSH_SHARE: f64 = 0.55;

pub(crate) fn attempt(turn: &mut Turn<'_>) -> Result<(), Failure> {
    let key = turn.keys.pick(Kind::Queue, turn.random);
    let name = key.name(&turn.keys.run);
    let draft = |id| Draft { key, id, seen: Vec::new(), is_blind: false };
    if turn.random.random_bool(PUSH_SHARE) {
        let id = turn.next_id();
        turn.write(draft(Some(id)), &[b"RPUSH", &name, &value(key, &[id])])?;
        return Ok(());
    }
    let (mut pop, answer) = turn.send(draft(None), &[b"LPOP", &name]);
    if let Ok(Answer::Bulk(job)) = &answer {
        let job = Sibling::read(key, job);
        pop.seen = job.ids().to_vec();
        turn.own.note_read(key, vec![job]);
    }
    // A pop of an empty queue has written nothing.
    if answer != Ok(Answer::Null) {
        turn.history.push(key, pop);
    }
    answer.map(drop)
}
