//! Commands on all keys within MULTI. They lock no keys, so they run outside the transaction: before it if its writes
//! follow them, and otherwise after its commit. EXEC stays in the session's input until the leading ones have replied.
//!
//! Invariant: a listing sees the earlier writes of its MULTI, and no later one. So none stands between two writes.

use annulus_engine::Disk;

use super::dispatch::{Dispatch, Known};
use super::ordering::{is_on_all_keys, may_write};
use crate::commands::client_state::ReplyMode;
use crate::commands::connection::database_named;
use crate::commands::owned_args::OwnedArgs;
use crate::commands::table::{Command, Row};
use crate::commands::transactions::Transaction;
use crate::shard::clients::session::{Blocked, Requester};

/// The replies of so many listings may wait for their transaction. No output limit counts them until then.
const LEADING_MAX: usize = 16;
const TOO_MANY: &str = "ERR at most 16 commands on all keys, such as KEYS or DBSIZE, may precede a MULTI's writes";
const BETWEEN_WRITES: &str = "ERR a command on all keys, such as KEYS or DBSIZE, cannot stand between two writes of a MULTI: put it first or last";

/// Checks that a further command leaves every listing a place. The error is the reply.
pub(super) fn check_listings(multi: &Transaction, row: &Row) -> Result<(), String> {
    if multi.is_aborted || !may_write(row) {
        return Ok(());
    }
    let queued = multi.queued.as_deref().unwrap_or_default();
    let last_write = queued.iter().rposition(|(row, _)| may_write(row));
    let listings = queued[last_write.unwrap_or(0)..].iter().filter(|(row, _)| is_on_all_keys(row)).count();
    match last_write {
        Some(_) if listings > 0 => Err(BETWEEN_WRITES.to_owned()),
        None if listings > LEADING_MAX => Err(TOO_MANY.to_owned()),
        _ => Ok(()),
    }
}

/// The commands before the first write; none if nothing is written.
fn leading(multi: &Transaction) -> &[(&'static Row, OwnedArgs)] {
    if multi.is_aborted || multi.is_outdated {
        return &[];
    }
    let queued = multi.queued.as_deref().unwrap_or_default();
    &queued[..queued.iter().position(|(row, _)| may_write(row)).unwrap_or(0)]
}

impl<D: Disk> Dispatch<'_, D> {
    /// Runs the listings before the first write, one at a time, and captures their replies. Returns the reason if EXEC
    /// has to wait.
    #[inline(never)]
    pub(super) fn await_leading_listings(&mut self) -> Option<Blocked> {
        let Requester { client, replies, .. } = &mut *self.requester;
        let answered = replies.captured.replies.len();
        let multi = client
            .transaction
            .take_if(|multi| leading(multi).iter().filter(|(row, _)| is_on_all_keys(row)).count() > answered)?;
        let database = client.database;
        let reply_mode = std::mem::replace(&mut client.reply_mode, ReplyMode::Off);
        let mut listings = 0;
        for (row, command) in leading(&multi) {
            let Requester { client, replies, .. } = &mut *self.requester;
            if replies.outstanding() > 0 {
                break;
            }
            if row.command() == Some(Command::Select) {
                client.database = database_named(&self.core.node, command.arguments()[1]).unwrap_or(client.database);
            }
            listings += usize::from(is_on_all_keys(row));
            if is_on_all_keys(row) && listings > answered {
                replies.captured.takes_next = true;
                let args = command.arguments();
                if let Err(error) = self.admit(row, &args).and_then(|()| self.route(row, &args, Known::default())) {
                    self.reject(error);
                }
            }
        }
        let Requester { client, replies, barriers, .. } = &mut *self.requester;
        client.transaction = Some(multi);
        client.database = database;
        client.reply_mode = reply_mode;
        barriers.awaited = replies.next_slot();
        if replies.outstanding() > 0 { Some(Blocked::Outstanding) } else { None }
    }
}
