//! MULTI … EXEC, and WATCH. EXEC becomes a transaction (`atomic`), unless it has one key or runs in per-key mode. Then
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

use std::collections::{BTreeMap, VecDeque};

use annulus_engine::Disk;
use annulus_net::resp::{Protocol, writer};
use annulus_object::Database;

use super::{Ending, Job, Next, atomic};
use crate::commands::client_state::ClientState;
use crate::commands::connection::database_named;
use crate::commands::data::Version;
use crate::commands::owned_args::OwnedArgs;
use crate::commands::table::{Command, Gather as GatherKind, Route, Row, flag};
use crate::commands::transaction::{Statement, Transaction};
use crate::commands::transactions::{self, Share};
use crate::commands::unit::{Ran, Unit};
use crate::commands::{Args, scripts};
use crate::shard::clients::replies::{Captured, ReplyKind};
use crate::shard::execution::request::{ReplyBytes, ReplyTo};
use crate::shard::routing::atomicity::{AtomicOptions, is_statement, splits_by_key};
use crate::shard::routing::dispatch::{Dispatch, check_keys, part_of};
use crate::shard::routing::gather::Gather;
use crate::shard::routing::ordering::is_on_all_keys;
use crate::shard::routing::queued_listings::check_listings;
use crate::shard::routing::signal::{Signal, SignalKind};

/// The index of a unit, and of a command in it.
type Place = (usize, usize);

/// Where the reply to one command comes from.
enum Source {
    Known(Vec<u8>),
    One(Place),
    /// A command on several keys, and whether it writes.
    Several(GatherKind, bool, Vec<Place>),
    /// A command without a key.
    Last(OwnedArgs),
}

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
    share: Share,
}

impl Exec {
    /// The reply after the commit.
    pub(super) fn end(self, replies: Vec<Vec<u8>>, mut messages: Vec<(usize, OwnedArgs)>) -> Ending {
        let mut ending = Ending::default();
        let mut keyless_before = Vec::with_capacity(replies.len());
        writer::array_header(&mut ending.reply, self.commands.len());
        let mut replies = replies.into_iter();
        for command in self.commands {
            let out = ending.rest.last_mut().map_or(&mut ending.reply, |(_, behind)| behind);
            match command {
                Queued::Answered(reply) => out.extend(reply),
                Queued::Keyless(command) => ending.rest.push((command, Vec::new())),
                Queued::Statement => {
                    out.extend(replies.next().expect("each statement has a reply"));
                    keyless_before.push(ending.rest.len());
                }
            }
        }
        for (position, _) in &mut messages {
            *position = keyless_before[*position];
        }
        Ending { messages, ..ending }
    }

    /// Splits it by key. `watched` is ordered by name.
    pub(super) fn plan(self, statements: &[Statement], watched: &[(Vec<u8>, Version)], protocol: Protocol) -> Plan {
        let mut units = Units::default();
        let mut statements = statements.iter();
        let place = |command| match command {
            Queued::Answered(reply) => Source::Known(reply),
            Queued::Keyless(command) => Source::Last(command),
            Queued::Statement => {
                let Statement { row, database, args: packed, script } = statements.next().expect("it was added");
                let args = packed.arguments();
                assert!(splits_by_key(row, &args), "only a transaction runs {}", row.name);
                if script.is_some() && scripts::key_of(&args) == Ok(None) {
                    Source::Last(packed.clone())
                } else {
                    units.add(*database, row, &args)
                }
            }
        };
        let sources: Vec<Source> = self.commands.into_iter().map(place).collect();
        for (name, version) in watched {
            let unit = units.of(name.clone());
            units.units[unit].expect_version(version);
        }
        // A MULTI on one key is refused whole, so that no message announces a write that has failed.
        let is_whole = units.units.len() == 1 && sources.iter().any(|source| matches!(source, Source::Last(_)));
        let mut rounds = [true, true, is_whole].map(|decides| Round { decides, ..Round::default() });
        for (number, unit) in units.units.into_iter().enumerate() {
            let is_watched = watched.binary_search_by_key(&&unit.name, |(name, _)| name).is_ok();
            let round = &mut rounds[if is_watched { usize::from(unit.writes) } else { 2 }];
            round.numbers.push(number);
            round.units.push(unit);
        }
        assert!(rounds[1].units.len() <= 1, "only a transaction writes two watched keys");
        let rounds = rounds.into_iter().filter(|round| !round.units.is_empty()).collect();
        Plan::new(Purpose::Exec { _share: self.share }, protocol, sources, rounds)
    }
}

/// The units of a transaction while they are put together.
#[derive(Default)]
struct Units {
    units: Vec<Unit>,
    by_name: BTreeMap<Vec<u8>, usize>,
}

impl Units {
    fn of(&mut self, name: Vec<u8>) -> usize {
        *self.by_name.entry(name).or_insert_with_key(|name| {
            self.units.push(Unit::new(name.clone()));
            self.units.len() - 1
        })
    }

    fn push(&mut self, name: Vec<u8>, args: Args<'_>) -> Place {
        let unit = self.of(name);
        (unit, self.units[unit].push(args))
    }

    /// Adds a checked command on one key or several.
    fn add(&mut self, database: Database, row: &'static Row, args: Args<'_>) -> Source {
        let mut part = |at: usize| self.push(database.name(args[at]), &part_of((row, row.on_one_key()), args, at));
        match (row.route, row.key_argument_in(args)) {
            (Route::Gather(kind), _) => {
                Source::Several(kind, row.writes(), row.key_positions(args.len()).map(part).collect())
            }
            (_, Some(at)) => Source::One(self.push(database.name(args[at]), args)),
            // MSETNX of one key.
            (_, None) => Source::One(part(1)),
        }
    }
}

/// Units that run concurrently.
#[derive(Default)]
struct Round {
    numbers: Vec<usize>,
    units: Vec<Unit>,
    /// Unless all of them have run, the transaction ends here.
    decides: bool,
}

/// The command that the units belong to.
enum Purpose {
    /// EXEC. The transaction's memory is counted, and its keys are watched, until its end.
    Exec { _share: Share },
    /// WATCH, or one read of watched keys: the versions of these units' keys are recorded.
    Watch(Vec<(usize, Vec<u8>)>),
}

/// An EXEC or a WATCH that runs key by key.
pub(super) struct Plan {
    purpose: Purpose,
    protocol: Protocol,
    sources: Vec<Source>,
    /// The remaining rounds. The first one is running.
    rounds: VecDeque<Round>,
    /// By unit.
    replies: Vec<ReplyBytes>,
}

impl<D: Disk> Dispatch<'_, D> {
    /// Intercepts a checked command of a client that has a transaction or watches keys. Returns false if the command
    /// should run normally.
    #[cold]
    pub(in crate::shard::routing) fn takes_into_transaction(&mut self, row: &'static Row, args: Args<'_>) -> bool {
        let command = row.command().expect("refused rows were answered");
        if transactions::is_never_queued(command) {
            return false;
        }
        let Some(transaction) = transactions::open(&mut self.requester.client) else {
            return self.reads_watched(row, args);
        };
        let room = if transactions::may_queue(row, command, args) {
            check_listings(transaction, row).and_then(|()| transaction.share.grow(&self.core.transactions, args))
        } else {
            Err("ERR Command not allowed inside a transaction".to_owned())
        };
        match room {
            Ok(()) => {
                transaction.queued.get_or_insert_default().push((row, OwnedArgs::of(args)));
                // An EXEC that was refused may have left some.
                self.requester.replies.captured = Captured::default();
                self.reply(|out| out.extend_from_slice(writer::QUEUED));
            }
            Err(text) => self.refuse(&text),
        }
        true
    }

    /// WATCH.
    pub(super) fn watch(&mut self, row: &'static Row, args: Args<'_>) {
        let client = &mut self.requester.client;
        if transactions::open(client).is_some() {
            return self.reply(|out| writer::error(out, "ERR WATCH inside MULTI is not allowed"));
        }
        let database = client.database;
        let transaction = client.transaction.get_or_insert_default();
        let mut units = Units::default();
        let taken = check_keys(database, row, args).and_then(|()| {
            let mut names =
                args[1..].iter().map(|key| database.name(key)).filter(|name| !transaction.watched.contains_key(name));
            names.try_for_each(|name| {
                transaction.share.retain(&self.core.transactions, &name)?;
                self.routing.signal(self.core, &Signal::about(SignalKind::Retain, &name));
                units.of(name);
                Ok(())
            })
        });
        if let Err(text) = taken {
            return self.refuse(&text);
        }
        let noted = units.by_name.into_iter().map(|(name, unit)| (unit, name)).collect();
        self.begin_watch(units.units, noted, Source::Known(writer::OK.to_vec()));
    }

    /// Runs a read of watched keys so that their versions are compared. In a cluster two reads may reach different
    /// replicas: without this, WATCH and EXEC could both see a write that the GET between them has missed.
    fn reads_watched(&mut self, row: &'static Row, args: Args<'_>) -> bool {
        let ClientState { database, transaction: Some(transaction), .. } = &self.requester.client else { return false };
        let is_read = row.has(flag::READONLY) && matches!(row.route, Route::OneKey | Route::Gather(_));
        if self.core.cluster.is_standalone() || !is_read || check_keys(*database, row, args).is_err() {
            return false;
        }
        let mut units = Units::default();
        let source = units.add(*database, row, args);
        let watched = units.by_name.into_iter().filter(|(name, _)| transaction.watched.contains_key(name));
        let noted: Vec<_> = watched.map(|(name, unit)| (unit, name)).collect();
        if noted.is_empty() {
            return false;
        }
        self.begin_watch(units.units, noted, source);
        true
    }

    fn begin_watch(&mut self, mut units: Vec<Unit>, noted: Vec<(usize, Vec<u8>)>, source: Source) {
        noted.iter().for_each(|(unit, _)| units[*unit].tell_version());
        let round = Round { numbers: (0..units.len()).collect(), units, decides: true };
        let protocol = self.requester.client.protocol;
        self.begin_plan(Plan::new(Purpose::Watch(noted), protocol, vec![source], VecDeque::from([round])));
    }

    /// EXEC: as a transaction with these options, or else key by key.
    pub(super) fn exec(&mut self, atomic: Option<AtomicOptions>) {
        let client = &mut self.requester.client;
        let Some(transaction) = client.transaction.take_if(|transaction| transaction.queued.is_some()) else {
            return self.refuse("ERR EXEC without MULTI");
        };
        let transactions::Transaction { queued, is_aborted, watched, is_outdated, share } = *transaction;
        let protocol = client.protocol;
        if is_aborted {
            return self.refuse("EXECABORT Transaction discarded because of previous errors.");
        }
        if is_outdated {
            return self.reply(|out| writer::null_array(out, protocol));
        }
        let mut statements = Vec::new();
        let mut database = client.database;
        let mut listed = std::mem::take(&mut self.requester.replies.captured).replies.into_iter();
        let check = |(row, command)| match is_on_all_keys(row).then(|| listed.next()).flatten() {
            Some(reply) => Ok(Queued::Answered(reply)),
            None => self.check_queued(&mut statements, &mut database, row, command),
        };
        let exec = match queued.into_iter().flatten().map(check).collect() {
            Ok(commands) => Exec { commands, share },
            Err(text) => return self.refuse(&format!("EXECABORT Transaction discarded because of: {text}")),
        };
        let watched: Vec<_> = watched.into_iter().collect();
        let Some(options) = atomic else { return self.begin_plan(exec.plan(&statements, &watched, protocol)) };
        self.begin_atomic(atomic::Purpose::Exec(exec), Transaction::new(statements, watched, self.reply_as()), options);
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

    fn begin_plan(&mut self, plan: Plan) {
        let has_last = plan.sources.iter().any(|source| matches!(source, Source::Last(_)));
        let holds_client = has_last || plan.rounds.len() > 1 || matches!(plan.purpose, Purpose::Watch(_));
        let (job, first) = plan.begin();
        self.begin_rounds(job, &first, holds_client);
    }
}

impl Plan {
    fn new(purpose: Purpose, protocol: Protocol, sources: Vec<Source>, rounds: VecDeque<Round>) -> Self {
        let replies = vec![ReplyBytes::new(); rounds.iter().map(|round| round.units.len()).sum()];
        Self { purpose, protocol, sources, rounds, replies }
    }

    /// Its job, and its first round.
    pub(super) fn begin(mut self) -> (Job, Vec<Unit>) {
        let first = self.rounds.front_mut().map(|round| std::mem::take(&mut round.units)).unwrap_or_default();
        (Job::PerKey(self), first)
    }

    /// Decides the next step from the replies of the current round.
    pub(super) fn next(&mut self, replies: Vec<ReplyBytes>, client: &mut ClientState) -> Next {
        let round = self.rounds.pop_front().unwrap_or_default();
        assert_eq!(round.numbers.len(), replies.len(), "every unit answers");
        for (unit, reply) in round.numbers.into_iter().zip(replies) {
            if let Some(end) = round.decides.then(|| self.end_early(&reply)).flatten() {
                if matches!(self.purpose, Purpose::Watch(_)) {
                    client.transaction.get_or_insert_default().is_outdated = true;
                }
                return end;
            }
            self.replies[unit] = reply;
        }
        match self.rounds.front_mut() {
            Some(round) => Next::Round(std::mem::take(&mut round.units)),
            None => Next::End(self.end(client)),
        }
    }

    /// The end of the transaction, if a unit that decides has not run.
    fn end_early(&self, reply: &[u8]) -> Option<Next> {
        match Ran::of(reply) {
            Ran::Done { .. } => None,
            Ran::Failed(error) => Some(Next::reply(error)),
            Ran::Changed => {
                let mut null = Vec::new();
                writer::null_array(&mut null, self.protocol);
                Some(Next::reply(&null))
            }
        }
    }

    fn end(&mut self, client: &mut ClientState) -> Ending {
        let ran: Vec<Ran<'_>> = self.replies.iter().map(|reply| Ran::of(reply)).collect();
        let is_in_doubt = self.replies.iter().any(|reply| ReplyKind::of(reply) == ReplyKind::InDoubt);
        let mut ending = Ending { is_in_doubt, ..Ending::default() };
        match &mut self.purpose {
            Purpose::Exec { .. } => writer::array_header(&mut ending.reply, self.sources.len()),
            Purpose::Watch(noted) => {
                for (unit, name) in noted.drain(..) {
                    let Ran::Done { version, .. } = ran[unit] else { unreachable!("the round has decided") };
                    client.transaction.get_or_insert_default().note_version(name, version);
                }
            }
        }
        let reply_at = |(unit, place): Place| match &ran[unit] {
            Ran::Done { replies, .. } => replies[place],
            Ran::Failed(error) => error,
            Ran::Changed => unreachable!("only units that decide expect a version"),
        };
        for source in self.sources.drain(..) {
            let out = ending.rest.last_mut().map_or(&mut ending.reply, |(_, behind)| behind);
            match source {
                Source::Known(reply) => out.extend_from_slice(&reply),
                Source::One(place) => out.extend_from_slice(reply_at(place)),
                Source::Several(kind, writes, places) => {
                    let mut gather = Gather::new(kind, (ReplyTo::Nobody, self.protocol), (places.len(), writes), 0);
                    for (part, place) in (0..).zip(places) {
                        gather.fill(part, reply_at(place));
                    }
                    gather.finish(out);
                }
                Source::Last(command) => ending.rest.push((command, Vec::new())),
            }
        }
        ending
    }
}
