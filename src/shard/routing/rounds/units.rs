//! Splits commands into units, one for each key, and finds each command's reply among those of the units.

use std::collections::BTreeMap;

use annulus_net::resp::{Protocol, writer};
use annulus_object::Database;

use crate::commands::Args;
use crate::commands::table::{Gather as GatherKind, Route, Row};
use crate::commands::unit::{Ran, Unit};
use crate::shard::execution::request::ReplyTo;
use crate::shard::routing::dispatch::part_of;
use crate::shard::routing::gather::Gather;

/// The index of a unit, and of a command in it.
type Place = (usize, usize);

/// Units while they are put together.
#[derive(Default)]
pub(super) struct Units {
    units: Vec<Unit>,
    by_name: BTreeMap<Vec<u8>, usize>,
}

impl Units {
    /// The index of the unit for the key with this stored name. The unit is added if there is none.
    pub(super) fn of(&mut self, name: Vec<u8>) -> usize {
        *self.by_name.entry(name).or_insert_with_key(|name| {
            self.units.push(Unit::new(name.clone()));
            self.units.len() - 1
        })
    }

    /// Lets a key's commands run only if the key has this version.
    pub(super) fn expect_version(&mut self, name: Vec<u8>, version: &[u8]) {
        let unit = self.of(name);
        self.units[unit].expect_version(version);
    }

    fn push(&mut self, name: Vec<u8>, args: Args<'_>) -> Place {
        let unit = self.of(name);
        (unit, self.units[unit].push(args))
    }

    /// Adds a checked command on one key or several.
    pub(super) fn add(&mut self, database: Database, row: &'static Row, args: Args<'_>) -> Source {
        let mut part = |at: usize| self.push(database.name(args[at]), &part_of((row, row.on_one_key()), args, at));
        match (row.route, row.key_argument_in(args)) {
            (Route::Gather(kind), _) => {
                Source::Several(kind, row.writes(), row.key_positions(args.len()).map(part).collect())
            }
            (_, Some(at)) => Source::One(self.push(database.name(args[at]), args)),
            // This is an MSETNX of one key.
            (_, None) => Source::One(part(1)),
        }
    }

    pub(super) fn into_vec(self) -> Vec<Unit> {
        self.units
    }
}

/// Where the reply to one command comes from.
pub(super) enum Source {
    One(Place),
    /// A command on several keys, and whether it writes.
    Several(GatherKind, bool, Vec<Place>),
}

impl Source {
    /// Writes the command's reply, given the replies of all units.
    pub(super) fn write(&self, ran: &[Ran<'_>], protocol: Protocol, out: &mut Vec<u8>) {
        let reply_at = |&(unit, command): &Place| match &ran[unit] {
            Ran::Done { replies, .. } => replies[command],
            Ran::Failed(error) => error,
            Ran::Changed => unreachable!("a key that has changed ends the whole command"),
        };
        match self {
            Self::One(place) => out.extend_from_slice(reply_at(place)),
            Self::Several(kind, writes, places) => {
                let mut gather = Gather::new(*kind, (ReplyTo::Nobody, protocol), (places.len(), *writes), 0);
                for (part, place) in (0..).zip(places) {
                    gather.fill(part, reply_at(place));
                }
                gather.finish(out);
            }
        }
    }
}

/// The client's reply if a unit has not run: its error, or null because a watched key has changed.
pub(super) fn failure_of(reply: &[u8], protocol: Protocol) -> Option<Vec<u8>> {
    match Ran::of(reply) {
        Ran::Done { .. } => None,
        Ran::Failed(error) => Some(error.to_vec()),
        Ran::Changed => {
            let mut null = Vec::new();
            writer::null_array(&mut null, protocol);
            Some(null)
        }
    }
}
