//! A blocking XREAD or XREADGROUP waits as a pop does. Each attempt runs the whole command, with several streams as a
//! transaction.
//!
//! Invariant: `$` is resolved once, before the first attempt (rule ST5).

use annulus_cluster::base::mutation::{Mutation, mutated};
use annulus_net::resp::reader;
use annulus_object::Database;
use annulus_object::value::tree::cursor_of;

use super::{Phase, Pop, Reason};
use crate::commands::Args;
use crate::commands::owned_args::OwnedArgs;
use crate::commands::stream::read::{LAST_ID, ReadOptions};
use crate::commands::table::{Group, Row};
use crate::commands::unit::{Ran, Unit};
use crate::shard::execution::request::ReplyBytes;
use crate::shard::execution::waiters::Interest;

/// What the client of a checked command waits for.
pub(super) fn interest_of(row: &Row, args: Args<'_>, client: u64) -> Interest {
    match row.group {
        Group::SortedSet => Interest::SortedSet,
        Group::Stream => match ReadOptions::parse(row, args).ok().and_then(|options| options.group) {
            Some(group) => Interest::Group(cursor_of(group)),
            None => Interest::Entries(client),
        },
        _ => Interest::List,
    }
}

impl Pop {
    /// The units that find the last id of each stream with a `$`.
    pub(super) fn begin_resolving(&mut self, database: Database, args: Args<'_>, keys: &[usize]) -> Vec<Unit> {
        if self.row.writes() || mutated(Mutation::DollarResolvedAgain) {
            return Vec::new();
        }
        let positions: Vec<usize> = keys.iter().map(|at| at + keys.len()).filter(|at| args[*at] == b"$").collect();
        if positions.is_empty() {
            return Vec::new();
        }
        let unit = |at: &usize| {
            let mut unit = Unit::new(database.name(args[at - keys.len()]));
            unit.push(&[LAST_ID[0].name.as_bytes()]);
            unit
        };
        let units = positions.iter().map(unit).collect();
        self.phase = Phase::Resolving(positions);
        units
    }

    /// Puts the replies of those units into the command. The error is the reply.
    pub(super) fn resolve<'r>(&mut self, positions: Vec<usize>, replies: &'r [ReplyBytes]) -> Result<(), &'r [u8]> {
        let mut args = self.command.arguments().to_vec();
        for (at, reply) in positions.into_iter().zip(replies) {
            let reply = Ran::of(reply).last_reply();
            args[at] = reader::read_bulk(reply).ok_or(reply)?;
        }
        self.command = OwnedArgs::of(&args);
        Ok(())
    }

    /// Takes all untried keys, because one attempt stands for them. Returns those that have woken the client.
    pub(super) fn take_all_keys(&mut self) -> Vec<usize> {
        let mut woken = Vec::new();
        while let Some((index, reason)) = self.untried.pop_front() {
            if reason == Reason::Woken {
                woken.push(index);
            }
        }
        woken
    }
}
