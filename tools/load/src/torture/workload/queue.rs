//! Job queues: RPUSH and LPOP. The history has a pop as a delete that has seen its job.

use rand::RngExt;

use super::{Answer, Draft, Failure, Kind, Turn};
use crate::torture::history::{Key, Sibling, value};

/// Above a half, so that most pops find a job and some jobs remain for the final check.
const PUSH_SHARE: f64 = 0.55;

pub(crate) fn attempt(turn: &mut Turn<'_>) -> Result<(), Failure> {
    let key = turn.keys.pick(Kind::Queue, turn.random);
    let name = key.name(&turn.keys.run);
    if !turn.random.random_bool(PUSH_SHARE) {
        return pop(turn, key, &[b"LPOP", &name]);
    }
    let id = turn.next_id();
    let draft = Draft { key, id: Some(id), seen: Vec::new(), is_blind: false };
    turn.write(draft, &[b"RPUSH", &name, &value(key, &[id])]).map(drop)
}

/// Sends a command whose reply is a job, or begins with one.
pub(super) fn pop(turn: &mut Turn<'_>, key: Key, command: &[&[u8]]) -> Result<(), Failure> {
    let (mut pop, answer) = turn.send(Draft { key, id: None, seen: Vec::new(), is_blind: false }, command);
    let job = match &answer {
        Ok(Answer::Bulk(job)) => Some(job),
        Ok(Answer::Values(values)) => values.first(),
        _ => None,
    };
    if let Some(job) = job {
        let job = Sibling::read(key, job);
        pop.seen = job.ids().to_vec();
        turn.own.note_read(key, vec![job]);
    }
    // A pop of an empty queue has written nothing.
    if job.is_some() || answer.is_err() {
        turn.history.push(key, pop);
    }
    answer.map(drop)
}
