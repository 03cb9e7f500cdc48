//! A blocking XREAD or XREADGROUP waits as a pop does. Each attempt runs the whole command, with several streams as a
//! transaction.
//!
//! Invariant: `$` is resolved once, before the first attempt (rule ST5).

use annulus_cluster::base::mutation::{Mutation, mutated};
use annulus_net::resp::reader;
use annulus_object::Database;
use annulus_object::value::tree::cursor_of;

use super::{Pop, Reason};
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
        self.unresolved = keys.iter().map(|at| at + keys.len()).filter(|at| args[*at] == b"$").collect();
        let unit = |at: &usize| {
            let mut unit = Unit::new(database.name(args[at - keys.len()]));
            unit.push(&[LAST_ID[0].name.as_bytes()]);
            unit
        };
        self.unresolved.iter().map(unit).collect()
    }

    /// Puts the replies of those units into the command. The error is the reply.
    pub(super) fn resolve<'r>(&mut self, replies: &'r [ReplyBytes]) -> Result<(), &'r [u8]> {
        if self.unresolved.is_empty() {
            return Ok(());
        }
        let mut args = self.command.arguments().to_vec();
        for (at, reply) in self.unresolved.drain(..).zip(replies) {
            let reply = Ran::of(reply).last_reply();
            args[at] = reader::read_bulk(reply).ok_or(reply)?;
        }
        self.command = OwnedArgs::of(&args);
        Ok(())
    }

    /// Lets the attempt that begins now stand for all keys.
    pub(super) fn try_all_keys(&mut self) {
        while let Some((index, reason)) = self.untried.pop_front() {
            self.also_woken.extend((reason == Reason::Woken).then_some(index));
        }
    }
}
