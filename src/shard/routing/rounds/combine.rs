//! Commands that read several keys, such as SINTER, PFCOUNT and ZUNIONSTORE.
//!
//! ```text
//! read the other keys, each by itself ─▶ run the command on its first key, with their values attached
//! ```
//!
//! Invariant: nothing is written unless every read has succeeded.

use std::collections::BTreeMap;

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
    /// The index of the first key among the arguments.
    own_key: usize,
    /// For each key, the index of its read; `None` for the first key. A key that is named many times is read once.
    sources: Vec<Option<usize>>,
    has_read: bool,
}

impl<D: Disk> Dispatch<'_, D> {
    pub(super) fn begin_combine(&mut self, row: &'static Row, args: Args<'_>, positions: KeyPositions) {
        let database = self.requester.client.database;
        let own_key = positions[0];
        let (mut reads, mut read_of_key) = (Vec::new(), BTreeMap::new());
        let mut read = |key| {
            *read_of_key.entry(key).or_insert_with(|| {
                let mut unit = Unit::new(database.name(key));
                unit.push(&[READ_STORED]);
                reads.push(unit);
                reads.len() - 1
            })
        };
        let sources = positions.iter().map(|at| (args[*at] != args[own_key]).then(|| read(args[*at]))).collect();
        let combine = Combine { row, command: Packed::of(args), database, own_key, sources, has_read: false };
        self.begin_rounds(Job::Combine(combine), &reads, true);
    }
}

impl Combine {
    /// Decides the next step from the replies of the current round.
    pub(super) fn next(&mut self, core: &mut Core, replies: &[ReplyBytes]) -> Next {
        let said: Vec<&[u8]> = replies.iter().map(|reply| Ran::of(reply).last_reply()).collect();
        let attached_bytes = || self.sources.iter().flatten().map(|read| said[*read].len()).sum::<usize>();
        let reply = match said.iter().find(|reply| self.has_read || reply.starts_with(b"-")) {
            Some(reply) => reply.to_vec(),
            None if attached_bytes() > limits::COMBINED_BYTES_MAX => {
                let (most, mut error) = (limits::COMBINED_BYTES_MAX >> 20, Vec::new());
                writer::error(&mut error, &format!("ERR the values of these keys exceed {most} MiB: name fewer keys"));
                error
            }
            None => return Next::Round(vec![self.with_values(&said)]),
        };
        core.count_call(self.row, &self.command.arguments(), &reply);
        Next::reply(&reply)
    }

    /// The unit that runs the command, given the replies of the reads.
    fn with_values(&mut self, replies: &[&[u8]]) -> Unit {
        self.has_read = true;
        let args = self.command.arguments();
        let attached = |source: &Option<usize>| match source {
            None => OWN_KEY.to_vec(),
            Some(read) => reader::read_bulk(replies[*read]).map_or_else(Vec::new, |value| [PRESENT, value].concat()),
        };
        let attached: Vec<Vec<u8>> = self.sources.iter().map(attached).collect();
        let mut unit = Unit::new(self.database.name(args[self.own_key]));
        unit.push(&std::iter::once(ATTACH).chain(attached.iter().map(Vec::as_slice)).collect::<Vec<_>>());
        unit.push(&args);
        unit
    }
}
