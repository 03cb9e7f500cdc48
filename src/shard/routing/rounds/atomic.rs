//! A transaction on its client's core: submits it to a coordinator, and turns its ending into the reply.
//!
//! Invariant: only a transaction that has certainly changed nothing runs again in per-key mode (rule TX17).

use std::sync::Arc;

use annulus_cluster::base::mutation::{Mutation, mutated};
use annulus_engine::Disk;
use annulus_net::resp::writer;
use annulus_object::Database;

use super::combine::Combine;
use super::new_keys::NewKeys;
use super::transaction::Exec;
use super::{Ending, Job, Next, trace};
use crate::commands::owned_args::OwnedArgs;
use crate::commands::table::refusals::OLD_MEMBER;
use crate::commands::table::{self, Command, Route, Row};
use crate::commands::transaction::{Ending as Outcome, RefusalKind, Statement, Transaction, WithoutMajority};
use crate::commands::{Args, scripts};
use crate::limits;
use crate::shard::clients::session::Alone;
use crate::shard::execution::escalation::{coordinator_of, start_timing_of};
use crate::shard::execution::transaction::Timeline;
use crate::shard::routing::Routing;
use crate::shard::routing::atomicity::{AtomicOptions, FallbackCause, supports_transactions};
use crate::shard::routing::dispatch::{Dispatch, check_keys};
use crate::shard::routing::traces::TraceOrigin;

/// The command that a transaction answers.
pub(super) enum Purpose {
    /// Its only statement.
    Command,
    Exec(Exec),
    Trace(TraceOrigin),
}

/// A transaction in flight.
pub(super) struct Submitted {
    transaction: Arc<Transaction>,
    bytes: usize,
    ended: Option<(Outcome, Timeline)>,
}

/// Why a transaction that has ended like this runs again in per-key mode; `None` if it does not.
pub(super) fn fallback_cause(transaction: &Transaction, outcome: &Outcome) -> Option<FallbackCause> {
    if !transaction.has_per_key_form {
        return None;
    }
    match outcome {
        Outcome::Refused(refusal) => match refusal.kind {
            RefusalKind::NoQuorum | RefusalKind::Unmerged => {
                (transaction.without_majority != WithoutMajority::Refused).then_some(FallbackCause::Unavailable)
            }
            RefusalKind::Limit => Some(FallbackCause::Limit),
            RefusalKind::Other => None,
        },
        Outcome::InDoubt(_) => mutated(Mutation::PerKeyAfterDoubt).then_some(FallbackCause::Unavailable),
        Outcome::Done { .. } | Outcome::WatchFailed => None,
    }
}

/// The reply to a transaction of one statement, or to one that has failed as a whole.
pub(super) fn ending_of(transaction: &Transaction, outcome: Outcome) -> Ending {
    let mut ending = Ending { is_in_doubt: matches!(outcome, Outcome::InDoubt(_)), ..Ending::default() };
    match outcome {
        Outcome::Done { mut replies, messages, .. } => {
            ending.reply = replies.swap_remove(0);
            ending.messages = messages;
        }
        Outcome::WatchFailed => writer::null_array(&mut ending.reply, transaction.protocol),
        Outcome::Refused(refusal) => ending.reply = refusal.reply,
        Outcome::InDoubt(error) => ending.reply = error,
    }
    ending
}

impl Routing {
    /// Whether this core's clients may submit another transaction.
    #[inline]
    pub(in crate::shard) fn may_submit(&self) -> bool {
        self.submitted_bytes < limits::SUBMITTED_BYTES_MAX
    }

    /// Whether a client of this core has a transaction in flight.
    pub(in crate::shard) fn has_submitted(&self) -> bool {
        self.submitted_bytes > 0
    }

    /// Schedules the next step of the command whose transaction has ended. A connection's commands go on in order, so
    /// that their messages do.
    pub(in crate::shard) fn on_transaction_ended(&mut self, ticket: u64, outcome: Outcome, timeline: Timeline) {
        let number = u32::try_from(ticket).expect("a ticket is the index of a command");
        let session = self.rounds.get_mut(number).session;
        let submitted = self.rounds.get_mut(number).submitted.as_mut().expect("the command has a transaction");
        assert!(submitted.ended.replace((outcome, timeline)).is_none(), "a transaction ends once");
        let in_order = self.submitted.get_mut(&session).expect("its session has submitted it");
        let mut has_ended =
            |number: &mut u32| self.rounds.get_mut(*number).submitted.as_ref().is_some_and(|it| it.ended.is_some());
        while let Some(number) = in_order.pop_front_if(&mut has_ended) {
            self.ended_rounds.push_back((number, Vec::new()));
        }
        if in_order.is_empty() {
            self.submitted.remove(&session);
        }
    }
}

impl<D: Disk> Dispatch<'_, D> {
    /// As [`Dispatch::run`], for a command that becomes a transaction.
    pub(in crate::shard::routing) fn run_atomic(&mut self, row: &'static Row, args: Args<'_>, options: AtomicOptions) {
        self.requester.client.commands += 1;
        self.requester.client.last_served = None;
        if !self.answers_as_loading(row) && self.admit(row, args) && self.admit_transaction(row) {
            match row.command() {
                Some(Command::Exec) => self.exec(Some(options)),
                _ => self.begin_statement(Purpose::Command, row, args, options),
            }
        }
        self.requester.client.end_command();
    }

    /// Refuses a command that needs a transaction while a member has none. Returns false then.
    pub(super) fn admit_transaction(&mut self, row: &Row) -> bool {
        let is_supported = supports_transactions(self.core);
        if !is_supported {
            self.refuse_with(|out| table::refuse(out, &format!("{} on several keys", row.title()), &OLD_MEMBER));
        }
        is_supported
    }

    /// Checks a command's keys, and finds its script. The error is the reply.
    fn statement(&mut self, database: Database, row: &'static Row, args: Args<'_>) -> Result<Statement, String> {
        let mut script = None;
        if let (Route::Script, Some(command)) = (row.route, row.command()) {
            scripts::declared_keys(args)?;
            script = Some(self.core.scripts.find(command, args)?);
        }
        check_keys(database, row, args)?;
        Ok(Statement { row, database, args: OwnedArgs::of(args), script })
    }

    /// Begins the transaction of one command.
    pub(super) fn begin_statement(
        &mut self,
        purpose: Purpose,
        row: &'static Row,
        args: Args<'_>,
        options: AtomicOptions,
    ) {
        match self.statement(self.requester.client.database, row, args) {
            Ok(statement) => {
                self.begin_atomic(purpose, Transaction::new(vec![statement], Vec::new(), self.reply_as()), options);
            }
            Err(text) => self.refuse(&text),
        }
    }

    pub(super) fn begin_atomic(&mut self, purpose: Purpose, mut transaction: Transaction, options: AtomicOptions) {
        transaction.has_per_key_form = options.may_fall_back;
        transaction.without_majority = options.without_majority;
        transaction.is_pipelined = !options.is_exclusive;
        transaction.is_traced = matches!(purpose, Purpose::Trace(_));
        let number = self.add_job(Job::Atomic(purpose), options.is_exclusive);
        self.submit(number, transaction);
    }

    /// Submits the transaction of a command. A connection keeps its coordinator while it has one in flight (rule TX16).
    pub(super) fn submit(&mut self, number: u32, transaction: Transaction) {
        let requester = &mut *self.requester;
        if requester.transactions == 0 {
            requester.coordinator = coordinator_of(self.core, &transaction);
        }
        requester.transactions += 1;
        let statements = transaction.statements.iter().map(|it| size_of::<Statement>() + it.args.bytes());
        let keys = transaction.keys.iter().map(|name| size_of_val(name) + name.len());
        let bytes = size_of::<Transaction>() + statements.chain(keys).sum::<usize>();
        self.routing.submitted_bytes += bytes;
        self.routing.submitted.entry(requester.index).or_default().push_back(number);
        let transaction = Arc::new(transaction);
        self.execution.transactions.submit(self.core, requester.coordinator, Arc::clone(&transaction), number.into());
        self.routing.rounds.get_mut(number).submitted = Some(Box::new(Submitted { transaction, bytes, ended: None }));
    }

    /// Takes a command's transaction, if its last step was one.
    pub(super) fn take_transaction(&mut self, number: u32) -> Option<(Arc<Transaction>, Outcome, Timeline)> {
        let Submitted { transaction, bytes, ended } = *self.routing.rounds.get_mut(number).submitted.take()?;
        self.routing.submitted_bytes -= bytes;
        self.requester.transactions -= 1;
        let (outcome, timeline) = ended.expect("a command goes on when its transaction has ended");
        start_timing_of(self.core, &outcome);
        Some((transaction, outcome, timeline))
    }

    pub(super) fn end_atomic(&mut self, number: u32, purpose: Purpose) -> Next {
        let (transaction, outcome, timeline) = self.take_transaction(number).expect("the command has a transaction");
        // No later transaction of the connection may overtake the fallback.
        let is_suspended = transaction.suspends_pipeline(&outcome);
        if let Some(cause) = fallback_cause(&transaction, &outcome)
            && (is_suspended || self.requester.transactions == 0)
        {
            self.note_fallback(cause);
            self.routing.rounds.get_mut(number).resumes_pipeline = is_suspended;
            return self.fall_back(number, purpose, &transaction);
        }
        if let Purpose::Exec(exec) = purpose {
            let ending = match outcome {
                Outcome::Done { replies, messages, .. } => exec.end(replies, messages),
                failed => ending_of(&transaction, failed),
            };
            self.core.count_call(table::unit(), &[b"EXEC"], &ending.reply);
            return Next::End(ending);
        }
        let statement = &transaction.statements[0];
        let mut ending = ending_of(&transaction, outcome);
        self.core.count_call(statement.row, &statement.args.arguments(), &ending.reply);
        if let Purpose::Trace(origin) = purpose {
            ending.reply = trace::of_transaction(self.core, &transaction, origin, &timeline, ending.reply);
        }
        Next::End(ending)
    }

    fn fall_back(&mut self, number: u32, purpose: Purpose, transaction: &Transaction) -> Next {
        self.requester.alone = Some(Alone::Runs);
        let Transaction { statements, watched, protocol, .. } = transaction;
        let (job, first) = if let Purpose::Exec(exec) = purpose {
            exec.plan(statements, watched, *protocol).begin()
        } else {
            let Statement { row, database, args, .. } = &statements[0];
            match row.command() {
                Some(Command::MSetNx) => NewKeys::begin(*database, &args.arguments()),
                _ => Combine::begin(*database, row, &args.arguments()),
            }
        };
        self.routing.rounds.get_mut(number).job = job;
        Next::Round(first)
    }
}
