//! MGET, MSET, DEL and their relatives with very many or very long arguments. All their parts together would hold the core, and take many times
//! the memory of the request. So a job sends a window of them at a time. These commands are atomic only for each key anyway.
//!
//! Invariant: no other command of the client runs beside such a job, so its commands on a key keep their order.

use std::sync::Arc;

use annulus_engine::Disk;
use annulus_net::resp::{Protocol, writer};
use annulus_object::Database;

use super::dispatch::Dispatch;
use super::gather::Gather;
use crate::commands::Args;
use crate::commands::consistency::ClientOptions;
use crate::commands::owned_args::OwnedArgs;
use crate::commands::table::{Gather as GatherKind, Row};
use crate::limits::{WINDOW_BYTES, WINDOW_KEYS};
use crate::node::shared::memory_budget::StoredBytes;
use crate::shard::core::reservations::REPLY_COPIES;
use crate::shard::execution::request::{ReplyBytes, ReplyTo, Request};
use crate::shard::jobs::JobResult;
use crate::shard::jobs::io::{ErrorReply, Io, Part};

/// A command with more keys, or with more bytes, is sent in windows.
pub(super) const KEYS_AT_ONCE_MAX: usize = 4096;
pub(super) const BYTES_AT_ONCE_MAX: usize = 8 * WINDOW_BYTES;

struct ManyKeys {
    row: &'static Row,
    kind: GatherKind,
    args: OwnedArgs,
    database: Database,
    reply_as: (Protocol, ClientOptions),
}

impl<D: Disk> Dispatch<'_, D> {
    #[cold]
    pub(super) fn route_many_keys(&mut self, row: &'static Row, kind: GatherKind, args: Args<'_>) {
        let database = self.requester.client.database;
        let command = ManyKeys { row, kind, args: OwnedArgs::of(args), database, reply_as: self.reply_as() };
        let io = self.core.jobs.io();
        if kind == GatherKind::Positions {
            self.spawn_alone(row.name, command.read_values(io));
        } else {
            self.spawn_alone(row.name, command.sum_up(io));
        }
    }
}

impl ManyKeys {
    /// MGET.
    async fn read_values(self, io: Io) -> JobResult {
        let budget = Arc::clone(&io.view().node.memory_budget);
        let mut memory = StoredBytes::new(&budget);
        let mut positions = self.row.key_positions(self.args.count());
        let mut values = Vec::new();
        writer::array_header(&mut values, positions.len());
        while positions.len() > 0 {
            memory.set(REPLY_COPIES * values.len());
            let room_bytes = (budget.command_bytes_max() / REPLY_COPIES).saturating_sub(values.len());
            for reply in io.read_all(self.parts(&io, self.next_window(&mut positions)), room_bytes).await {
                if reply.starts_with(b"-WRONGTYPE ") {
                    writer::null(&mut values, self.reply_as.0);
                } else {
                    ErrorReply::check(&reply)?;
                    values.extend_from_slice(&reply);
                }
            }
        }
        Ok(values)
    }

    /// The other commands, whose reply is as short as that of one key.
    async fn sum_up(self, io: Io) -> JobResult {
        let mut positions = self.row.key_positions(self.args.count());
        let mut window_replies = Vec::new();
        while positions.len() > 0 {
            let window = self.next_window(&mut positions);
            let replies = if self.row.writes() {
                io.send_all(self.parts(&io, window)).await
            } else {
                self.read_each_key_once(&io, window).await
            };
            window_replies.push(ReplyBytes::from_vec(self.combine(&replies)));
        }
        Ok(self.combine(&window_replies))
    }

    /// The replies for the keys at some positions, in any order. In a cluster even EXISTS reads its key's whole value, so a
    /// request that names a long one again and again would take hours.
    async fn read_each_key_once(&self, io: &Io, mut positions: Vec<usize>) -> Vec<ReplyBytes> {
        positions.sort_unstable_by_key(|at| self.args.get(*at));
        let mentions = || positions.chunk_by(|one, other| self.args.get(*one) == self.args.get(*other));
        let replies = io.send_all(self.parts(io, mentions().map(|same| same[0]))).await;
        replies.into_iter().zip(mentions()).flat_map(|(reply, same)| std::iter::repeat_n(reply, same.len())).collect()
    }

    /// The positions of the next keys.
    fn next_window(&self, positions: &mut impl Iterator<Item = usize>) -> Vec<usize> {
        let mut window = Vec::new();
        let mut bytes = 0;
        while window.len() < WINDOW_KEYS
            && bytes < WINDOW_BYTES
            && let Some(at) = positions.next()
        {
            window.push(at);
            bytes += self.args.get(at).len() + self.value_behind(at).map_or(0, <[u8]>::len);
        }
        window
    }

    /// The value for the key at a position, if the command has values.
    fn value_behind(&self, at: usize) -> Option<&[u8]> {
        self.row.keys.is_some_and(|keys| keys.step > 1).then(|| self.args.get(at + 1))
    }

    /// The parts for the keys at some positions.
    fn parts(&self, io: &Io, positions: impl IntoIterator<Item = usize>) -> Vec<Part> {
        let core = io.view();
        let row = self.row.on_one_key();
        let part = |at: usize| {
            let key = self.args.get(at);
            let name = self.database.name(key);
            let value = self.value_behind(at);
            let args = [row.name.as_bytes(), &name, value.unwrap_or_default()];
            let args = &args[..2 + usize::from(value.is_some())];
            let partition = core.partition_of(key);
            Part::local(core.map.core_of(partition), &Request::new(row, self.reply_as, self.database, partition, args))
        };
        positions.into_iter().map(part).collect()
    }

    /// One reply for those of several keys, or of several windows.
    fn combine(&self, replies: &[ReplyBytes]) -> Vec<u8> {
        let to = (ReplyTo::Nobody, self.reply_as.0);
        let mut gather = Gather::new(self.kind, to, (replies.len(), self.row.writes()), 0);
        for (part, reply) in (0..).zip(replies) {
            gather.fill(part, reply);
        }
        let mut out = Vec::new();
        gather.finish(&mut out);
        out
    }
}
