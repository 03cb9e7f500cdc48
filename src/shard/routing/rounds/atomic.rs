//! A transaction on its client's core: submits it to a coordinator, and turns its ending into the reply.
//!
//! Invariant: only a transaction that has certainly changed nothing runs again in per-key mode (rule TX17).

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use annulus_cluster::base::mutation::{Mutation, mutated};
use annulus_engine::Disk;
use annulus_net::resp::{Protocol, writer};

use super::combine::Combine;
use super::transaction::{Exec, Plan};
use super::{Ending, Kind, MultiStepCommands, Next, Step, StepResult, new_keys};
use crate::commands::consistency::ClientOptions;
use crate::commands::owned_args::OwnedArgs;
use crate::commands::table::refusals::OLD_MEMBER;
use crate::commands::table::{self, Command, Route, Row};
use crate::commands::transaction::{Ending as Outcome, RefusalKind, Statement, Transaction, WithoutMajority};
use crate::commands::{Args, scripts};
use crate::limits;
use crate::shard::clients::session::Alone;
use crate::shard::core::Core;
use crate::shard::execution::escalation::{coordinator_of, start_timing_of};
use crate::shard::execution::transaction::Timeline;
use crate::shard::jobs::io::ErrorReply;
use crate::shard::routing::atomicity::{AtomicOptions, FallbackCause, supports_transactions};
use crate::shard::routing::dispatch::{Dispatch, DispatchResult, check_keys};
use crate::shard::routing::traces::TraceOrigin;

/// The command that a transaction answers.
pub(super) enum Purpose {
    /// Its only statement.
    Command,
    Exec(Exec),
    Trace(TraceOrigin),
}

/// The transactions that this core's clients have in flight.
#[derive(Default)]
pub(super) struct Submissions {
    /// Those of each session, in order.
    by_session: BTreeMap<u32, VecDeque<Submitted>>,
    bytes: usize,
}

struct Submitted {
    /// The index of its command.
    number: u32,
    transaction: Arc<Transaction>,
    ended: Option<Box<Ended>>,
}

/// A transaction that has ended.
pub(in crate::shard) struct Ended {
    transaction: Arc<Transaction>,
    outcome: Outcome,
    timeline: Timeline,
}

/// The memory that a transaction counts as.
fn bytes_of(transaction: &Transaction) -> usize {
    let statements = transaction.statements.iter().map(|it| size_of::<Statement>() + it.args.bytes());
    let keys = transaction.keys.iter().map(|name| size_of_val(name) + name.len());
    size_of::<Transaction>() + statements.chain(keys).sum::<usize>()
}

impl Ended {
    /// Why it runs again in per-key mode; `None` if it does not.
    pub(super) fn fallback_cause(&self) -> Option<FallbackCause> {
        if !self.transaction.has_per_key_form {
            return None;
        }
        let needs_majority = self.transaction.without_majority == WithoutMajority::Refused;
        match &self.outcome {
            Outcome::Refused(refusal) => match refusal.kind {
                RefusalKind::NoQuorum | RefusalKind::Unmerged if needs_majority => None,
                RefusalKind::NoQuorum | RefusalKind::Unmerged => Some(FallbackCause::Unavailable),
                RefusalKind::Limit => Some(FallbackCause::Limit),
                RefusalKind::NoLease | RefusalKind::Other => None,
            },
            Outcome::InDoubt(_) if mutated(Mutation::PerKeyAfterDoubt) => Some(FallbackCause::Unavailable),
            Outcome::InDoubt(_) | Outcome::Done { .. } | Outcome::WatchFailed => None,
        }
    }

    /// The reply to a transaction of one statement.
    pub(super) fn into_reply(self) -> Vec<u8> {
        ending_of(&self.transaction, self.outcome).reply
    }
}

/// The reply to a transaction of one statement, or to one that has failed as a whole.
fn ending_of(transaction: &Transaction, outcome: Outcome) -> Ending {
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

impl MultiStepCommands {
    /// Whether this core's clients may submit another transaction.
    #[inline]
    pub(in crate::shard) fn may_submit(&self) -> bool {
        self.submissions.bytes < limits::SUBMITTED_BYTES_MAX
    }

    /// Whether a client of this core has a transaction in flight.
    pub(in crate::shard) fn has_submitted(&self) -> bool {
        self.submissions.bytes > 0
    }

    /// Schedules the next step of the command whose transaction has ended. A connection's commands go on in order, so
    /// that their messages do.
    pub(in crate::shard) fn on_transaction_ended(&mut self, ticket: u64, outcome: Outcome, timeline: Timeline) {
        let number = u32::try_from(ticket).expect("a ticket is the index of a command");
        let session = self.commands.get(number).session;
        let in_order = self.submissions.by_session.get_mut(&session).expect("its session has submitted it");
        let submitted = in_order.iter_mut().find(|it| it.number == number).expect("the command has a transaction");
        assert!(submitted.ended.is_none(), "a transaction ends once");
        submitted.ended = Some(Box::new(Ended { transaction: Arc::clone(&submitted.transaction), outcome, timeline }));
        while let Some(Submitted { number, ended: Some(ended), .. }) = in_order.pop_front_if(|it| it.ended.is_some()) {
            self.ended.push_back((number, StepResult::Transaction(ended)));
        }
        if in_order.is_empty() {
            self.submissions.by_session.remove(&session);
        }
    }
}

impl<D: Disk> Dispatch<'_, D> {
    /// As [`Dispatch::run`], for a command that becomes a transaction.
    pub(in crate::shard::routing) fn run_atomic(&mut self, row: &'static Row, args: Args<'_>, options: AtomicOptions) {
        self.requester.client.commands += 1;
        self.requester.client.last_served = None;
        if !self.answers_as_loading(row)
            && let Err(error) = self.check_and_submit(row, args, options)
        {
            self.reject(error);
        }
        self.requester.client.end_command();
    }

    fn check_and_submit(&mut self, row: &'static Row, args: Args<'_>, options: AtomicOptions) -> DispatchResult {
        self.admit(row, args)?;
        self.admit_transaction(row)?;
        match row.command() {
            Some(Command::Exec) => self.exec(Some(options)).map(drop),
            _ => self.begin_statement(Purpose::Command, row, args, options),
        }
    }

    /// Refuses a command that needs a transaction while a member has none.
    pub(super) fn admit_transaction(&self, row: &Row) -> DispatchResult {
        if supports_transactions(self.core) {
            return Ok(());
        }
        Err(ErrorReply::written_by(|out| table::refuse(out, &format!("{} on several keys", row.title()), &OLD_MEMBER)))
    }

    /// Checks a command's keys, finds its script, and begins its transaction.
    pub(super) fn begin_statement(
        &mut self,
        purpose: Purpose,
        row: &'static Row,
        args: Args<'_>,
        options: AtomicOptions,
    ) -> DispatchResult {
        let mut script = None;
        if let (Route::Script, Some(command)) = (row.route, row.command()) {
            scripts::declared_keys(args)?;
            script = Some(self.core.scripts.find(command, args)?);
        }
        let database = self.requester.client.database;
        check_keys(database, row, args)?;
        let statement = Statement { row, database, args: OwnedArgs::of(args), script };
        self.begin_atomic(purpose, Transaction::new(vec![statement], Vec::new(), self.reply_as()), options);
        Ok(())
    }

    pub(super) fn begin_atomic(&mut self, purpose: Purpose, mut transaction: Transaction, options: AtomicOptions) {
        options.apply_to(&mut transaction);
        let holds_client = !transaction.is_pipelined;
        transaction.is_traced = matches!(purpose, Purpose::Trace(_));
        self.begin((Kind::Atomic(purpose), Step::Transaction(Arc::new(transaction))), holds_client);
    }

    /// Submits the transaction of a command. A connection keeps its coordinator while it has one in flight (rule TX16).
    pub(super) fn submit(&mut self, number: u32, transaction: Arc<Transaction>) {
        let requester = &mut *self.requester;
        if requester.transactions == 0 {
            requester.coordinator = coordinator_of(self.core, &transaction);
        }
        requester.transactions += 1;
        self.execution.transactions.submit(self.core, requester.coordinator, Arc::clone(&transaction), number.into());
        let submissions = &mut self.routing.rounds.submissions;
        submissions.bytes += bytes_of(&transaction);
        let submitted = Submitted { number, transaction, ended: None };
        submissions.by_session.entry(requester.index).or_default().push_back(submitted);
    }

    /// Stops counting a transaction of the client as in flight.
    pub(super) fn release_transaction(&mut self, ended: &Ended) {
        self.routing.rounds.submissions.bytes -= bytes_of(&ended.transaction);
        self.requester.transactions -= 1;
        start_timing_of(self.core, &ended.outcome);
    }

    pub(super) fn end_atomic(&mut self, number: u32, purpose: Purpose, ended: Ended) -> Next {
        // No later transaction of the connection may overtake the fallback.
        let is_suspended = ended.transaction.suspends_pipeline(&ended.outcome);
        if let Some(cause) = ended.fallback_cause()
            && (is_suspended || self.requester.transactions == 0)
        {
            let is_refused = matches!(ended.outcome, Outcome::Refused(_));
            assert!(is_refused || mutated(Mutation::PerKeyAfterDoubt), "its writes would take effect twice");
            self.note_fallback(cause);
            self.requester.alone = Some(Alone::Runs);
            let command = self.routing.rounds.commands.get_mut(number);
            command.resumes_pipeline = is_suspended;
            return Next::Step(per_key_form(self.core, command.reply_as, purpose, &ended.transaction));
        }
        let Ended { transaction, outcome, timeline } = ended;
        if let Purpose::Exec(exec) = purpose {
            let ending = match outcome {
                Outcome::Done { replies, messages, .. } => {
                    exec.end(messages, |index, out| out.extend_from_slice(&replies[index]))
                }
                failed => ending_of(&transaction, failed),
            };
            self.core.count_call(table::unit(), &[b"EXEC"], &ending.reply);
            return Next::End(ending);
        }
        let statement = &transaction.statements[0];
        let mut ending = ending_of(&transaction, outcome);
        self.core.count_call(statement.row, &statement.args.arguments(), &ending.reply);
        if let Purpose::Trace(origin) = purpose {
            ending.reply = origin.trace_transaction(self.core, &transaction, &timeline, ending.reply);
        }
        Next::End(ending)
    }
}

/// The first step of a transaction that runs again, key by key.
fn per_key_form(
    core: &Core,
    reply_as: (Protocol, ClientOptions),
    purpose: Purpose,
    transaction: &Transaction,
) -> (Kind, Step) {
    let Transaction { statements, watched, protocol, .. } = transaction;
    if let Purpose::Exec(exec) = purpose {
        return Plan::new(exec, statements, watched, *protocol).next_round();
    }
    let Statement { row, database, args, .. } = &statements[0];
    match row.command() {
        Some(Command::MSetNx) => new_keys::begin(core.jobs.io(), reply_as, *database, &args.arguments()),
        _ => Combine::begin(*database, row, &args.arguments()),
    }
}
