//! DYN.TRACE on the client's core: checks the traced command like any other, and passes it to the core of its key.
//!
//! Invariant: a trace runs after its connection's earlier commands and before its later ones, and WAIT covers its write.

use annulus_engine::Disk;

use super::{Ending, Job, Next};
use crate::commands::Args;
use crate::commands::survey::trace;
use crate::commands::table::{Gather as GatherKind, Route, Row};
use crate::node::slot;
use crate::shard::execution::request::ReplyTo;
use crate::shard::routing::dispatch::{Dispatch, check_keys};
use crate::shard::routing::gather::Gather;
use crate::shard::routing::traces::TraceOrigin;

impl<D: Disk> Dispatch<'_, D> {
    pub(super) fn trace(&mut self, row: &'static Row, args: Args<'_>) {
        let (command, database) = (&args[1..], self.requester.client.database);
        let traced = match trace::traced_row(command) {
            Ok(_) if self.requester.client.transaction.is_some() => {
                return self.refuse("ERR DYN.TRACE is not allowed after WATCH");
            }
            Ok(traced) => traced,
            Err(text) => return self.refuse(text),
        };
        if !self.admit(traced, command) {
            return;
        }
        if let Err(text) = check_keys(database, traced, command) {
            return self.refuse(&text);
        }
        if traced.route == Route::Protocol {
            self.lower_guarantee_by_options(traced, command);
        }
        let at = traced.key_argument().expect("a traced command has a key");
        let partition = slot::partition(slot::of_key(command[at]), self.core.map.partitions());
        let (arrived_us, dispatched_us) = (self.requester.replies.arrived_ns / 1000, self.core.precise_ns() / 1000);
        let origin = TraceOrigin { core: self.core.number, arrived_us, dispatched_us };
        let (origin, name) = (serde_json::to_vec(&origin).expect("three numbers"), database.name(command[at]));
        let part = [&[args[0], &origin], &command[..at], &[&name], &command[at + 1..]].concat();
        let to = (ReplyTo::Rounds { number: self.add_job(Job::Trace, true) }, self.requester.client.protocol);
        self.requester.replies.exempt_last_from_timing();
        let gather = self.routing.gathers.insert(Gather::new(GatherKind::Positions, to, (1, true), 0));
        self.give(self.core.map.core_of(partition), row, partition, &part, ReplyTo::Gather { gather, part: 0 });
    }
}

pub(super) fn end(reply: &[u8]) -> Next {
    Next::End(Ending { reply: reply.to_vec(), rest: Vec::new(), is_in_doubt: trace::is_in_doubt(reply) })
}
