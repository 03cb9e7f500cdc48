//! MSETNX in per-key mode: sets several keys if none of them exists.
//!
//! ```text
//! does any exist? ─▶ SETNX, key after key ─▶ 1
//!       └▶ 0             └ another client was first ─▶ read the keys set ─▶ delete them, if unchanged ─▶ 0
//! ```
//!
//! All clients set keys in name order, so of two that want the same keys one gets all. Other clients may see the first
//! keys before the last are set, or before they are rolled back.
//!
//! Invariant: no value of another client is replaced or deleted. Unless the reply is 1 or INDOUBT, none of the values
//! stays.

use std::collections::BTreeMap;

use annulus_engine::Disk;
use annulus_net::resp::reader;
use annulus_object::Database;

use super::{Job, Next};
use crate::commands::Args;
use crate::commands::data::keys::QUIET_EXISTS;
use crate::commands::table::Row;
use crate::commands::unit::{Ran, Unit};
use crate::limits;
use crate::shard::execution::request::ReplyBytes;
use crate::shard::routing::dispatch::{Dispatch, check_keys};

const NO: &[u8] = b":0\r\n";
const YES: &[u8] = b":1\r\n";
const HALF_DONE: &[u8] =
    b"-INDOUBT some keys of this command were written, and could not be deleted again: read before retrying\r\n";

/// An MSETNX in flight.
pub(super) struct NewKeys {
    /// Stored names with their values, by name.
    pairs: Vec<(Vec<u8>, Vec<u8>)>,
    step: NewKeysStep,
}

/// The current round.
enum NewKeysStep {
    Looks,
    /// Sets the key with this index.
    Sets(usize),
    /// Reads the keys to roll back. Holds the reply for a complete rollback.
    Reads(ReplyBytes),
    Deletes(ReplyBytes),
}

/// A unit of one command, whose key goes behind its name.
fn unit(command: &[u8], name: &[u8], rest: Args<'_>) -> Unit {
    let mut unit = Unit::new(name.to_vec());
    unit.push(&[&[command, name], rest].concat());
    unit
}

impl<D: Disk> Dispatch<'_, D> {
    /// MSETNX.
    pub(super) fn set_new_keys(&mut self, row: &'static Row, args: Args<'_>) {
        let database = self.requester.client.database;
        let keys = args.len() / 2;
        if let Err(text) = check_keys(database, row, args) {
            return self.refuse(&text);
        }
        if keys > limits::NEW_KEYS_MAX {
            return self.refuse(&format!("ERR {keys} keys in one MSETNX; at most {} are taken", limits::NEW_KEYS_MAX));
        }
        let (job, first) = NewKeys::begin(database, args);
        self.begin_rounds(job, &first, true);
    }
}

impl NewKeys {
    /// The job of a checked command, and its first round.
    pub(super) fn begin(database: Database, args: Args<'_>) -> (Job, Vec<Unit>) {
        // If a key is named twice, the last value counts.
        let pairs: BTreeMap<_, _> =
            args[1..].chunks(2).map(|pair| (database.name(pair[0]), pair[1].to_vec())).collect();
        let exists = QUIET_EXISTS[0].name.as_bytes();
        // SETNX checks the first key by itself.
        let looks: Vec<Unit> = pairs.keys().skip(1).map(|name| unit(exists, name, &[])).collect();
        (Job::NewKeys(Self { pairs: pairs.into_iter().collect(), step: NewKeysStep::Looks }), looks)
    }

    /// Decides the next step from the replies of the current round.
    pub(super) fn next(&mut self, replies: &[ReplyBytes]) -> Next {
        let mut said = replies.iter().map(|reply| Ran::of(reply).last_reply());
        match &self.step {
            NewKeysStep::Looks => match said.find(|reply| *reply != NO) {
                None => self.set(0),
                Some(YES) => Next::reply(NO),
                Some(error) => Next::reply(error),
            },
            &NewKeysStep::Sets(number) => match said.next().expect("one key is set at a time") {
                YES => self.set(number + 1),
                refusal => {
                    self.step = NewKeysStep::Reads(ReplyBytes::from_slice(refusal));
                    let mut reads: Vec<Unit> =
                        self.pairs[..number].iter().map(|(name, _)| unit(b"get", name, &[])).collect();
                    reads.iter_mut().for_each(Unit::tell_version);
                    Next::Round(reads)
                }
            },
            NewKeysStep::Reads(refusal) => {
                let deletes: Vec<Unit> =
                    self.pairs.iter().zip(replies).filter_map(|(pair, read)| take_back(pair, read)).collect();
                let is_whole = deletes.len() == replies.len();
                self.step =
                    NewKeysStep::Deletes(if is_whole { refusal.clone() } else { ReplyBytes::from_slice(HALF_DONE) });
                Next::Round(deletes)
            }
            NewKeysStep::Deletes(refusal) => {
                Next::reply(if said.all(|reply| reply == YES) { refusal } else { HALF_DONE })
            }
        }
    }

    fn set(&mut self, number: usize) -> Next {
        self.step = NewKeysStep::Sets(number);
        match self.pairs.get(number) {
            Some((name, value)) => Next::Round(vec![unit(b"setnx", name, &[value])]),
            None => Next::reply(YES),
        }
    }
}

/// The unit that rolls back a key, if it still has the value that was set.
fn take_back((name, value): &(Vec<u8>, Vec<u8>), read: &[u8]) -> Option<Unit> {
    let Ran::Done { version, replies } = Ran::of(read) else { return None };
    let mut delete = unit(b"del", name, &[]);
    delete.expect_version(version);
    (reader::read_bulk(replies[0]) == Some(value)).then_some(delete)
}
