//! Load shedding: the commands that an overloaded core refuses. `shard/overload.rs` decides when.
//!
//! Invariant: a refused command has no effect. A transaction is refused at its EXEC, which discards it: if MULTI were
//! refused, the commands behind it would run outside a transaction.

use annulus_engine::Disk;

use super::dispatch::{Dispatch, Known};
use crate::commands::table::{self, Command, Route, Row};
use crate::commands::{Args, transactions};
use crate::node::telemetry::metrics::Metric;
use crate::shard::clients::session::Blocked;

const OVERLOADED: &[u8] = b"-BUSY the node is overloaded; nothing was done: send it again later\r\n";

impl<D: Disk> Dispatch<'_, D> {
    /// Refuses the client's next command, or runs it if it is exempt. A refusal waits for no earlier command, and does
    /// not count as a write for WAIT.
    pub(crate) fn shed(&mut self, args: Args<'_>, raw: Option<&[u8]>) -> Blocked {
        let row = table::resolve(args[0], args.get(1).copied()).ok();
        let Some(row) = row.filter(|row| self.is_sheddable(row)) else {
            return self.admit_and_run(args, Known { row, raw, ..Known::default() });
        };
        // The command may have been admitted as a large request while it waited. No later one may inherit that.
        self.requester.reservation = None;
        let client = &mut self.requester.client;
        if client.is_exempt_from_shedding() {
            return Blocked::Busy;
        }
        client.commands += 1;
        client.last_command = row.name;
        client.last_served = row.command();
        transactions::on_refused(client);
        client.end_command();
        self.core.counts.add(Metric::CommandsShed, 1);
        self.core.counts.add(Metric::CommandErrors, 1);
        self.core.latency.record_rejection(Some(row.number()), OVERLOADED);
        self.requester.replies.push(OVERLOADED);
        Blocked::No
    }

    /// Whether a command reads, writes or publishes. Commands that change the connection's state are never refused,
    /// because later commands depend on them; neither is administration.
    fn is_sheddable(&mut self, row: &Row) -> bool {
        let client = &mut self.requester.client;
        match row.command() {
            None | Some(Command::FlushAll | Command::FlushDb) => false,
            Some(_) if !client.authenticated => false,
            Some(command) if transactions::open(client).is_some() => command == Command::Exec,
            Some(Command::Publish | Command::SPublish) => true,
            Some(_) => !matches!(row.route, Route::Session | Route::Messages | Route::Scripts),
        }
    }
}
