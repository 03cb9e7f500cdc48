//! Holds a command back during CLIENT PAUSE, and shows it to the monitors.
//!
//! Invariant: a command is shown once, however often it has to wait. The calls of a script are known only at its end, so
//! the connection's next command waits for that.

use annulus_engine::Disk;

use super::atomicity::script_of;
use super::dispatch::Dispatch;
use crate::commands::client_state::ClientState;
use crate::commands::connection::pause::PauseMode;
use crate::commands::owned_args::OwnedArgs;
use crate::commands::server::monitor::Lines;
use crate::commands::table::{Command, Route, Row, flag};
use crate::commands::{Args, scripts, transactions};
use crate::node::shared::monitors::Trace;
use crate::shard::clients::session::{Blocked, Requester};
use crate::shard::core::Core;

/// The commands that an EXEC is about to run; none for another command.
fn queued<'c>(client: &'c ClientState, row: &Row) -> &'c [(&'static Row, OwnedArgs)] {
    let runs = client.transaction.as_ref().filter(|multi| row.command() == Some(Command::Exec) && !multi.is_aborted);
    runs.and_then(|multi| multi.queued.as_deref()).unwrap_or_default()
}

/// Whether a pause of writes holds a command back. These are the same commands as in Redis.
fn counts_as_write(core: &mut Core, row: &Row, args: Args<'_>) -> bool {
    match row.route {
        Route::Script => row.writes() && script_of(core, row, args).is_none_or(|script| script.may_write()),
        _ => row.writes() || matches!(row.name, "publish" | "spublish" | "pfcount" | "dyn.trace"),
    }
}

impl<D: Disk> Dispatch<'_, D> {
    /// Returns the reason if the client's next command has to wait.
    #[cold]
    pub(super) fn intercept(&mut self, row: &Row, args: Args<'_>) -> Option<Blocked> {
        let Requester { index, client, replies, barriers, .. } = &mut *self.requester;
        if self.core.interception.traced.get(index).is_some_and(|number| client.commands >= *number) {
            if replies.outstanding() > 0 {
                barriers.awaited = replies.next_slot();
                return Some(Blocked::Outstanding);
            }
            self.core.end_script_trace(*index, client);
        }
        let command = row.command()?;
        let is_queued = transactions::open(client).is_some() && !transactions::is_never_queued(command);
        let is_refused = !client.authenticated && !row.has(flag::NO_AUTH) || !row.check_arity(args.len());
        if client.is_internal || is_queued || is_refused || self.denial(row, args).is_some() {
            return None;
        }
        if self.is_paused(row, args) {
            return Some(Blocked::Paused);
        }
        if self.core.node.monitors.is_active() {
            self.show_to_monitors(row, args);
        }
        None
    }

    fn is_paused(&mut self, row: &Row, args: Args<'_>) -> bool {
        match self.core.interception.pause.map(|pause| pause.mode) {
            None => false,
            // An operator can still log in, inspect the cluster and end the pause.
            Some(PauseMode::All) => {
                !row.has(flag::NO_AUTH)
                    && row.command() != Some(Command::ClientUnpause)
                    && !row.name.starts_with("dyn.admin")
            }
            Some(PauseMode::Write) => {
                let mut queued = queued(&self.requester.client, row).iter();
                counts_as_write(self.core, row, args)
                    || queued.any(|(row, command)| counts_as_write(self.core, row, &command.arguments()))
            }
        }
    }

    fn show_to_monitors(&mut self, row: &Row, args: Args<'_>) {
        let Requester { index, client, .. } = &mut *self.requester;
        let number = client.commands + 1;
        if std::mem::replace(&mut client.last_monitored, number) == number {
            return;
        }
        let mut lines = Lines::new(self.core.now.unix_ms, client.database, client.peer);
        let mut trace = Trace::default();
        let mut show = |row: &Row, args: Args<'_>| {
            lines.add(row, args);
            if row.route == Route::Script
                && let Ok(keys) = scripts::declared_keys(args)
            {
                trace.add_script(keys.first().copied().unwrap_or_default(), lines.database);
            }
        };
        for (row, command) in queued(client, row) {
            show(row, &command.arguments());
        }
        show(row, args);
        self.core.node.monitors.push(&lines.text);
        if !trace.is_empty() {
            self.core.node.monitors.begin_trace(client.id, trace);
            self.core.interception.traced.insert(*index, number);
        }
    }
}
