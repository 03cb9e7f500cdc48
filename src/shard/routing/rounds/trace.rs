//! DYN.TRACE on the client's core: checks the traced command like any other, and passes it to the core of its key.
//!
//! Invariant: a trace runs after its connection's earlier commands and before its later ones, and WAIT covers its write.

use annulus_engine::Disk;

use super::atomic::Purpose;
use super::{Ending, Kind, Next, Step};
use crate::commands::Args;
use crate::commands::survey::trace;
use crate::commands::table::{Route, Row};
use crate::node::slot;
use crate::shard::execution::request::Request;
use crate::shard::jobs::io::Part;
use crate::shard::routing::atomicity::{AtomicOptions, Path};
use crate::shard::routing::dispatch::{Dispatch, DispatchResult, check_keys};
use crate::shard::routing::traces::TraceOrigin;

impl<D: Disk> Dispatch<'_, D> {
    pub(super) fn trace(&mut self, row: &'static Row, args: Args<'_>) -> DispatchResult {
        let command = &args[1..];
        let database = self.requester.client.database;
        let atomic = trace::row_of(command).filter(|row| matches!(self.path_of(row, command), Path::Atomic(_)));
        let traced = atomic.map_or_else(|| trace::traced_row(command), Ok)?;
        if self.requester.client.transaction.is_some() {
            return Err("ERR DYN.TRACE is not allowed after WATCH".into());
        }
        self.admit(traced, command)?;
        check_keys(database, traced, command)?;
        let origin = TraceOrigin::now(self.core, self.requester.replies.arrived_ns);
        if atomic.is_some() {
            self.admit_transaction(traced)?;
            self.begin_statement(Purpose::Trace(origin), traced, command, AtomicOptions::exclusive())?;
            self.requester.replies.exempt_last_from_timing();
            return Ok(());
        }
        if traced.route == Route::Protocol {
            self.lower_guarantee_by_options(traced, command);
        }
        let at = traced.key_argument().expect("a traced command has a key");
        let partition = slot::partition(slot::of_key(command[at]), self.core.map.partitions());
        let origin = serde_json::to_vec(&origin).expect("three numbers");
        let name = database.name(command[at]);
        let args = [&[args[0], &origin], &command[..at], &[&name], &command[at + 1..]].concat();
        let request = Request::new(row, self.reply_as(), database, partition, &args);
        let part = Part::local(self.core.map.core_of(partition), &request);
        let io = self.core.jobs.io();
        let job = async move { Ok(io.send(part).await.into_vec()) };
        self.begin((Kind::Trace, Step::Job(row.name, Box::pin(job))), true);
        self.requester.replies.exempt_last_from_timing();
        Ok(())
    }
}

/// The traced command's error stands within the trace, where WAIT would not see it.
pub(super) fn end(reply: &[u8]) -> Next {
    Next::End(Ending { reply: reply.to_vec(), is_in_doubt: trace::is_in_doubt(reply), ..Ending::default() })
}
