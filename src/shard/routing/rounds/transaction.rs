//! MULTI … EXEC. EXEC becomes a transaction (`atomic`), unless it has one key or runs in per-key mode. Then
//! its [`Plan`] has one unit for each key, in these rounds:
//!
//! ```text
//! 1  watched keys that are not written   have they changed?
//! 2  the watched key that is written     its commands run if it has not changed: this is the commit point
//! 3  all other keys                      concurrently, each by itself
//! 4  commands without a key              last, so that a published message follows the writes
//! ```
//!
//! Most plans have only round 3. No plan writes two watched keys: the second could turn out to have changed when the
//! first is written already.
//!
//! Invariant: when EXEC replies null, nothing was written.

use std::collections::VecDeque;

use annulus_engine::Disk;
use annulus_net::resp::{Protocol, writer};
use annulus_object::Database;

use super::atomic::Purpose;
use super::units::{Source, Units, failure_of};
use super::{Ending, Kind, Next, Step};
use crate::commands::connection::database_named;
use crate::commands::data::Version;
use crate::commands::owned_args::OwnedArgs;
use crate::commands::table::{Command, Route, Row};
use crate::commands::transaction::{Statement, Transaction};
use crate::commands::transactions::{self, Share};
use crate::commands::unit::{Ran, Unit};
use crate::commands::{Args, scripts};
use crate::shard::clients::replies::{Captured, ReplyKind};
use crate::shard::execution::request::ReplyBytes;
use crate::shard::routing::atomicity::{AtomicOptions, is_statement, splits_by_key};
use crate::shard::routing::dispatch::{Destination, Dispatch, DispatchResult, check_keys};
use crate::shard::routing::ordering::is_on_all_keys;
use crate::shard::routing::queued_listings::check_listings;

/// A queued command at its EXEC.
enum Queued {
    Answered(Vec<u8>),
    /// The transaction's next statement.
    Statement,
    Keyless(OwnedArgs),
}

/// An EXEC apart from its statements.
pub(super) struct Exec {
    commands: Vec<Queued>,
    /// The transaction's memory is counted, and its keys are watched, until its end.
    _share: Share,
}

impl Exec {
    /// The reply of the whole EXEC. `write_reply` appends that of the statement with an index. Each message comes with the
    /// index of the script that has published it.
    pub(super) fn end(
        self,
        mut messages: Vec<(usize, OwnedArgs)>,
        write_reply: impl Fn(usize, &mut Vec<u8>),
    ) -> Ending {
        let mut ending = Ending::default();
        let mut keyless_before = Vec::with_capacity(self.commands.len());
        writer::array_header(&mut ending.reply, self.commands.len());
        for command in self.commands {
            let out = ending.rest.last_mut().map_or(&mut ending.reply, |(_, behind)| behind);
            match command {
                Queued::Answered(reply) => out.extend(reply),
                Queued::Keyless(command) => ending.rest.push((command, Vec::new())),
                Queued::Statement => {
                    write_reply(keyless_before.len(), out);
                    keyless_before.push(ending.rest.len());
                }
            }
        }
        for (position, _) in &mut messages {
            *position = keyless_before[*position];
        }
        Ending { messages, ..ending }
    }

    fn has_keyless_command(&self) -> bool {
        self.commands.iter().any(|command| matches!(command, Queued::Keyless(_)))
    }
}

/// Units that run concurrently.
#[derive(Default)]
struct PlannedRound {
    /// The indexes of the units among those of the whole plan.
    indexes: Vec<usize>,
    units: Vec<Unit>,
    /// Unless all of them have run, the transaction ends here.
    decides: bool,
}

/// An EXEC that runs key by key.
pub(super) struct Plan {
    exec: Exec,
    protocol: Protocol,
    /// One for each statement.
    sources: Vec<Source>,
    /// The remaining rounds. The first one is running.
    rounds: VecDeque<PlannedRound>,
    /// By unit.
    replies: Vec<ReplyBytes>,
}

impl Plan {
    /// Splits an EXEC by key. `watched` is ordered by name.
    pub(super) fn new(
        mut exec: Exec,
        statements: &[Statement],
        watched: &[(Vec<u8>, Version)],
        protocol: Protocol,
    ) -> Self {
        let mut units = Units::default();
        let mut sources = Vec::with_capacity(statements.len());
        let queued = exec.commands.iter_mut().filter(|command| matches!(command, Queued::Statement));
        for (command, Statement { row, database, args: packed, script }) in queued.zip(statements) {
            let args = packed.arguments();
            assert!(splits_by_key(row, &args), "only a transaction runs {}", row.name);
            if script.is_some() && scripts::key_of(&args) == Ok(None) {
                *command = Queued::Keyless(packed.clone());
            } else {
                sources.push(units.add(*database, row, &args));
            }
        }
        for (name, version) in watched {
            units.expect_version(name.clone(), version);
        }
        let units = units.into_vec();
        let replies = vec![ReplyBytes::new(); units.len()];
        // A MULTI on one key is refused whole, so that no message announces a write that has failed.
        let is_whole = units.len() == 1 && exec.has_keyless_command();
        let mut rounds = [true, true, is_whole].map(|decides| PlannedRound { decides, ..PlannedRound::default() });
        for (index, unit) in units.into_iter().enumerate() {
            let is_watched = watched.binary_search_by_key(&&unit.name, |(name, _)| name).is_ok();
            let round = &mut rounds[if is_watched { usize::from(unit.writes) } else { 2 }];
            round.indexes.push(index);
            round.units.push(unit);
        }
        assert!(rounds[1].units.len() <= 1, "only a transaction writes two watched keys");
        let rounds = rounds.into_iter().filter(|round| !round.units.is_empty()).collect();
        Self { exec, protocol, sources, rounds, replies }
    }

    /// The first of the remaining rounds.
    pub(super) fn next_round(mut self) -> (Kind, Step) {
        let units = self.rounds.front_mut().map(|round| std::mem::take(&mut round.units)).unwrap_or_default();
        (Kind::PerKey(self), Step::Round(units))
    }

    /// Decides the next step from the replies of the current round.
    pub(super) fn next(mut self, replies: Vec<ReplyBytes>) -> Next {
        let round = self.rounds.pop_front().unwrap_or_default();
        assert_eq!(round.indexes.len(), replies.len(), "every unit answers");
        for (unit, reply) in round.indexes.into_iter().zip(replies) {
            if round.decides
                && let Some(failure) = failure_of(&reply, self.protocol)
            {
                return Next::reply(failure);
            }
            self.replies[unit] = reply;
        }
        if !self.rounds.is_empty() {
            return Next::Step(self.next_round());
        }
        let ran: Vec<Ran<'_>> = self.replies.iter().map(|reply| Ran::of(reply)).collect();
        let mut ending = self.exec.end(Vec::new(), |index, out| self.sources[index].write(&ran, self.protocol, out));
        ending.is_in_doubt = self.replies.iter().any(|reply| ReplyKind::of(reply) == ReplyKind::InDoubt);
        Next::End(ending)
    }
}

impl<D: Disk> Dispatch<'_, D> {
    /// Intercepts a checked command of a client that has a transaction or watches keys. Returns false if the command
    /// should run normally.
    #[cold]
    pub(in crate::shard::routing) fn takes_into_transaction(
        &mut self,
        row: &'static Row,
        args: Args<'_>,
    ) -> DispatchResult<bool> {
        let command = row.command().expect("refused rows were answered");
        if transactions::is_never_queued(command) {
            return Ok(false);
        }
        let Some(transaction) = transactions::open(&mut self.requester.client) else {
            return Ok(self.reads_watched(row, args));
        };
        if !transactions::may_queue(row, command, args) {
            return Err("ERR Command not allowed inside a transaction".into());
        }
        check_listings(transaction, row)?;
        transaction.share.grow(&self.core.transactions, args)?;
        transaction.queued.get_or_insert_default().push((row, OwnedArgs::of(args)));
        // An EXEC that was refused may have left some.
        self.requester.replies.captured = Captured::default();
        self.reply(|out| out.extend_from_slice(writer::QUEUED));
        Ok(true)
    }

    /// EXEC: as a transaction with these options, or else key by key.
    pub(super) fn exec(&mut self, atomic: Option<AtomicOptions>) -> DispatchResult<Destination> {
        let client = &mut self.requester.client;
        let Some(transaction) = client.transaction.take_if(|transaction| transaction.queued.is_some()) else {
            return Err("ERR EXEC without MULTI".into());
        };
        let transactions::Transaction { queued, is_aborted, watched, is_outdated, share } = *transaction;
        let protocol = client.protocol;
        if is_aborted {
            return Err("EXECABORT Transaction discarded because of previous errors.".into());
        }
        if is_outdated {
            self.reply(|out| writer::null_array(out, protocol));
            return Ok(Destination::Here);
        }
        let mut statements = Vec::new();
        let mut database = client.database;
        let mut listed = std::mem::take(&mut self.requester.replies.captured).replies.into_iter();
        let queued = queued.unwrap_or_default();
        let mut commands = Vec::with_capacity(queued.len());
        for (row, command) in queued {
            if is_on_all_keys(row)
                && let Some(reply) = listed.next()
            {
                commands.push(Queued::Answered(reply));
                continue;
            }
            let checked = self.check_queued(&mut statements, &mut database, row, command);
            commands.push(checked.map_err(|text| format!("EXECABORT Transaction discarded because of: {text}"))?);
        }
        let exec = Exec { commands, _share: share };
        let watched: Vec<_> = watched.into_iter().collect();
        if let Some(options) = atomic {
            let transaction = Transaction::new(statements, watched, self.reply_as());
            self.begin_atomic(Purpose::Exec(exec), transaction, options);
            return Ok(Destination::Elsewhere);
        }
        let plan = Plan::new(exec, &statements, &watched, protocol);
        let holds_client = plan.exec.has_keyless_command() || plan.rounds.len() > 1;
        Ok(self.begin(plan.next_round(), holds_client))
    }

    /// Checks a queued command, and adds it to the statements if it is one. An error is a refusal that Redis does not
    /// have, and aborts the transaction before anything runs.
    fn check_queued(
        &mut self,
        statements: &mut Vec<Statement>,
        database: &mut Database,
        row: &'static Row,
        packed: OwnedArgs,
    ) -> Result<Queued, String> {
        let command = row.command().expect("refused rows are not queued");
        let args = packed.arguments();
        if let Some(reply) = self.denial_at_exec(row, &args) {
            return Ok(Queued::Answered(reply));
        }
        let mut reply = Vec::new();
        let mut script = None;
        match row.route {
            Route::SeveralKeys if let Err(text) = row.keys_in(&args) => writer::error(&mut reply, &text),
            // A later command may name the script by its digest.
            Route::Script => match scripts::declared_keys(&args).map(|_| self.core.scripts.find(command, &args))? {
                Ok(found) => script = Some(found),
                Err(text) => writer::error(&mut reply, &text),
            },
            Route::Scripts if command == Command::ScriptLoad => self.core.scripts.manage(command, &args, &mut reply),
            _ if command == Command::Select => {
                *database = database_named(&self.core.node, args[1]).map_err(|why| why.text())?
            }
            _ => {}
        }
        if !reply.is_empty() {
            return Ok(Queued::Answered(reply));
        }
        if !is_statement(row) {
            return Ok(Queued::Keyless(packed.clone()));
        }
        check_keys(*database, row, &args)?;
        drop(args);
        statements.push(Statement { row, database: *database, args: packed, script });
        Ok(Queued::Statement)
    }
}
