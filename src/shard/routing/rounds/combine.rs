//! Commands that read several keys, such as SINTER, PFCOUNT and ZUNIONSTORE.
//!
//! ```text
//! read the other keys, each by itself ─▶ run the command on its first key, with their values attached
//! ```
//!
//! Invariant: nothing is written unless every read has succeeded.

use annulus_engine::Disk;
use annulus_net::resp::{reader, writer};
use annulus_object::Database;

use super::{Job, Next};
use crate::commands::Args;
use crate::commands::packed::Packed;
use crate::commands::several_keys::{KeyPositions, OWN_KEY, PRESENT};
use crate::commands::table::Row;
use crate::commands::unit::{ATTACH, READ_STORED, Ran, Unit};
use crate::limits;
use crate::shard::core::Core;
use crate::shard::execution::request::ReplyBytes;
use crate::shard::routing::dispatch::Dispatch;

/// Such a command in flight.
pub(super) struct Combine {
    row: &'static Row,
    command: Packed,
    database: Database,
    positions: KeyPositions,
    has_read: bool,
}

impl<D: Disk> Dispatch<'_, D> {
    pub(super) fn begin_combine(&mut self, row: &'static Row, args: Args<'_>, positions: KeyPositions) {
        let database = self.requester.client.database;
        let read = |key: &[u8]| {
            let mut unit = Unit::new(database.name(key));
            unit.push(&[READ_STORED]);
            unit
        };
        let keys = positions.iter().map(|at| args[*at]);
        let reads: Vec<Unit> = keys.filter(|key| *key != args[positions[0]]).map(read).collect();
        let combine = Combine { row, command: Packed::of(args), database, positions, has_read: false };
        self.begin_rounds(Job::Combine(combine), &reads, true);
    }
}

impl Combine {
    /// Decides the next step from the replies of the current round.
    pub(super) fn next(&mut self, core: &mut Core, replies: &[ReplyBytes]) -> Next {
        let said = replies.iter().map(|reply| Ran::of(reply).last_reply());
        let reply = match said.clone().find(|reply| self.has_read || reply.starts_with(b"-")) {
            Some(reply) => reply.to_vec(),
            None if said.clone().map(<[u8]>::len).sum::<usize>() > limits::COMBINED_BYTES_MAX => {
                let (most, mut error) = (limits::COMBINED_BYTES_MAX >> 20, Vec::new());
                writer::error(&mut error, &format!("ERR the values of these keys exceed {most} MiB: name fewer keys"));
                error
            }
            None => return Next::Round(vec![self.with_values(said.map(reader::read_bulk))]),
        };
        core.count_call(self.row, &self.command.arguments(), &reply);
        Next::reply(&reply)
    }

    /// The unit that runs the command, given the values of the other keys.
    fn with_values<'v>(&mut self, mut values: impl Iterator<Item = Option<&'v [u8]>>) -> Unit {
        self.has_read = true;
        let args = self.command.arguments();
        let own = args[self.positions[0]];
        let attached = |at: &usize| match args[*at] == own {
            true => OWN_KEY.to_vec(),
            false => values.next().flatten().map_or_else(Vec::new, |value| [PRESENT, value].concat()),
        };
        let attached: Vec<Vec<u8>> = self.positions.iter().map(attached).collect();
        let mut unit = Unit::new(self.database.name(own));
        unit.push(&std::iter::once(ATTACH).chain(attached.iter().map(Vec::as_slice)).collect::<Vec<_>>());
        unit.push(&args);
        unit
    }
}
