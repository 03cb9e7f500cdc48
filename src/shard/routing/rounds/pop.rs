//! Pops from the first of several keys, and blocking pops.
//!
//! ```text
//! try each key in turn ─▶ wait at every key's core ─▶ woken: try the keys up to that one ─▶ reply
//!                                   ▲──────────────── nothing there ──┘
//! ```
//!
//! A waiting client holds no lock and no Paxos round (rule B1).
//!
//! The first attempt of a blocking pop leaves an element for each client that waits already. If it has left them all,
//! the pop tries that key once more at its deadline, so it never times out without having seen the key empty.
//!
//! A woken pop starts at its first key, because the order of the keys is their priority. It does so once until it waits
//! again, so wake-ups for all keys cost linear time.
//!
//! An attempt that depends on a second key begins with a probe of its own key. If that finds an element, a transaction
//! runs the move, or the pop with all keys up to that one. So only an element costs a transaction, and none in the first key.
//! On a standalone node a woken move skips the probe, so that it locks its keys before the pushing client's next command.
//!
//! Invariant: a timeout, CLIENT UNBLOCK or a lost connection takes effect only between two attempts, and no attempt
//! begins afterwards (rule B2). So a popped element always becomes the reply.

mod streams;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use annulus_cluster::base::mutation::{Mutation, mutated};
use annulus_engine::Disk;
use annulus_net::resp::{Protocol, writer};
use annulus_object::Database;
use smallvec::SmallVec;

use super::{Kind, MultiStepCommands, Next, Step, StepResult};
use crate::commands::consistency::ClientOptions;
use crate::commands::owned_args::OwnedArgs;
use crate::commands::several_keys::{KeyLayout, KeyPositions, KeyUsage};
use crate::commands::table::{Group, Row};
use crate::commands::transaction::{Statement, Transaction, WithoutMajority};
use crate::commands::transactions::Share;
use crate::commands::unit::{Ran, Unit};
use crate::commands::{Args, blocking};
use crate::config::runtime::TransactionMode;
use crate::node::telemetry::metrics::Metric;
use crate::shard::execution::waiters::{Interest, Waiter};
use crate::shard::jobs::io::ErrorReply;
use crate::shard::routing::atomicity::supports_transactions;
use crate::shard::routing::dispatch::{Dispatch, DispatchResult};
use crate::shard::routing::signal::{Signal, SignalKind};

/// The reply of a pop that has not looked at its keys, so that null could be wrong.
const ABANDONED: &[u8] =
    b"-BUSY the connection was closed while the command waited for memory; nothing was changed\r\n";

/// Why a client waits no longer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::shard) enum Unblock {
    /// It gets a null.
    Timeout,
    /// It gets an error.
    Error,
}

/// Why a pop tries a key. The greater of two reasons holds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Reason {
    /// The key is the next in the command. A blocking pop leaves an element for each client that has waited longer.
    KeyOrder,
    /// The pop has left the key's elements to other clients, and its deadline has come.
    Deadline,
    /// The key's core has woken the client, and waits for the result.
    Woken,
}

/// The keys that a pop has yet to try, by index, each once.
#[derive(Default)]
struct UntriedKeys {
    order: VecDeque<usize>,
    reasons: BTreeMap<usize, Reason>,
    /// The number of leading keys that were queued since the pop last waited.
    queued_prefix: usize,
}

impl UntriedKeys {
    fn push(&mut self, index: usize, reason: Reason) {
        let known = self.reasons.entry(index).or_insert_with(|| {
            self.order.push_back(index);
            reason
        });
        *known = reason.max(*known);
    }

    /// Queues the first `count` keys, except those that were queued since the pop last waited.
    fn push_prefix(&mut self, count: usize) {
        for index in self.queued_prefix..count {
            self.push(index, Reason::KeyOrder);
        }
        self.queued_prefix = self.queued_prefix.max(count);
    }

    fn pop_front(&mut self) -> Option<(usize, Reason)> {
        let next = self.order.pop_front();
        if next.is_none() {
            self.queued_prefix = 0;
        }
        self.reasons.remove_entry(&next?)
    }

    fn is_empty(&self) -> bool {
        self.order.is_empty()
    }
}

/// The attempts of a pop that are transactions.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Atomicity {
    None,
    /// Those at a key other than the first.
    LaterKeys {
        may_fall_back: bool,
    },
    /// All, because it moves an element to another key.
    Move,
    /// All, because it reads several streams.
    Streams,
}

/// A pop's attempt at one key.
struct Attempt {
    /// The index of the key.
    key: usize,
    reason: Reason,
    /// It is a transaction without a probe.
    skips_probe: bool,
    /// The other keys whose wake-ups the attempt of a stream read answers.
    also_woken: Vec<usize>,
}

impl Attempt {
    fn new((key, reason): (usize, Reason)) -> Self {
        Self { key, reason, skips_probe: false, also_woken: Vec::new() }
    }
}

/// What a pop is doing.
enum Phase {
    /// It finds the ids for the `$` at these positions of a stream read.
    Resolving(Vec<usize>),
    Trying(Attempt),
    /// It has no key to try, and nothing in flight.
    Waiting,
    /// It is about to decide its next step.
    Ready,
}

/// The next step of a pop.
enum Decision {
    /// It runs the command on the attempt's key, or probes that key.
    TryKey(Attempt),
    RunTransaction(Attempt),
    Wait,
    Reply(Vec<u8>),
}

/// Such a pop in flight.
pub(super) struct Pop {
    row: &'static Row,
    /// The client when it sent the command. By a later attempt it has forgotten its CLIENT CACHING.
    reply_as: (Protocol, ClientOptions),
    command: OwnedArgs,
    /// The command with only its first key, and that key's index among the arguments.
    on_first_key: OwnedArgs,
    key_at: usize,
    /// The distinct stored names of the keys that it pops, and their indexes in the order of the names.
    names: Vec<Vec<u8>>,
    by_name: Vec<usize>,
    untried: UntriedKeys,
    atomicity: Atomicity,
    interest: Interest,
    phase: Phase,
    /// The keys that had another type at their last attempt.
    mistyped: BTreeSet<usize>,
    /// The keys whose elements it has left to clients that waited before it.
    reserved: BTreeSet<usize>,
    /// Its deadline has come, and it makes its last attempts at those keys.
    has_expired: bool,
    /// On the steady clock; `None` for a command that does not block.
    deadline_us: Option<u64>,
    is_blocked: bool,
    unblock: Option<Unblock>,
    _memory: Share,
}

/// The blocked clients of a core.
#[derive(Debug, Default)]
pub(super) struct BlockedClients {
    /// The index of each client's command.
    by_id: BTreeMap<u64, u32>,
    deadlines: BTreeSet<(u64, u64)>,
}

fn is_move(row: &Row) -> bool {
    row.several_keys().is_some_and(|several| several.usage == KeyUsage::Move)
}

/// A pop's arguments with only its first key.
fn on_first_key(row: &Row, args: Args<'_>, positions: &[usize]) -> OwnedArgs {
    let several = row.several_keys().expect("its route says so");
    let mut args = args.to_vec();
    if several.usage == KeyUsage::FirstNonEmpty {
        args.drain(positions[0] + 1..positions[0] + positions.len());
    } else if several.usage == KeyUsage::Move {
        args[positions[1]] = args[positions[0]];
    }
    if let KeyLayout::Counted(at) = several.layout {
        args[usize::from(at)] = b"1";
    }
    OwnedArgs::of(&args)
}

impl Pop {
    /// The command with one of its keys.
    fn on_key(&self, index: usize) -> SmallVec<[&[u8]; 4]> {
        if self.row.group == Group::Stream {
            return self.command.arguments();
        }
        let mut args = self.on_first_key.arguments();
        args[self.key_at] = Database::split(&self.names[index]).1;
        args
    }

    fn unit(&self, &Attempt { key: index, reason, .. }: &Attempt) -> Unit {
        let is_probe = self.atomicity == Atomicity::Move || index > 0 && self.atomicity != Atomicity::None;
        let rotates = is_move(self.row) && self.atomicity == Atomicity::None;
        let takes_element = !rotates && self.row.group != Group::Stream;
        let is_behind_waiters = takes_element && self.deadline_us.is_some() && reason == Reason::KeyOrder;
        blocking::attempt(self.names[index].clone(), &self.on_key(index), is_probe, is_behind_waiters)
    }

    /// The statement that follows a successful probe.
    fn statement(&self, index: usize) -> Statement {
        let row = self.row;
        let database = Database::split(&self.names[index]).0;
        if matches!(self.atomicity, Atomicity::Move | Atomicity::Streams) {
            return Statement { row, database, args: self.command.clone(), script: None };
        }
        let earlier = (0..index).filter(|at| !self.reserved.contains(at) && !self.mistyped.contains(at));
        let count = (earlier.clone().count() + 1).to_string();
        let mut args = self.on_key(index).to_vec();
        args.splice(self.key_at..self.key_at, earlier.map(|at| Database::split(&self.names[at]).1));
        if let Some(KeyLayout::Counted(at)) = row.several_keys().map(|several| several.layout) {
            args[usize::from(at)] = count.as_bytes();
        }
        Statement { row, database, args: OwnedArgs::of(&args), script: None }
    }

    fn transaction(&self, index: usize) -> Transaction {
        let mut transaction = Transaction::new(vec![self.statement(index)], Vec::new(), self.reply_as);
        transaction.has_per_key_form = self.atomicity == Atomicity::LaterKeys { may_fall_back: true };
        if transaction.has_per_key_form {
            transaction.without_majority = WithoutMajority::PerKeyAtDeadline;
        }
        transaction.is_pop = true;
        transaction
    }

    /// Records the reply of an attempt. Returns whether the pop goes on.
    fn has_found_nothing(&mut self, tried: usize, reply: &[u8], was_transaction: bool) -> bool {
        let is_reserved = reply.strip_prefix(b"-").is_some_and(|text| text.starts_with(blocking::RESERVED.as_bytes()));
        // A client that waits goes on waiting if a key that it pops gets another type.
        let outlasts_key = self.is_blocked && !matches!(self.interest, Interest::Group(_));
        let is_mistyped = outlasts_key && !was_transaction && reply.starts_with(b"-WRONGTYPE ");
        for (keys, is_member) in [(&mut self.reserved, is_reserved), (&mut self.mistyped, is_mistyped)] {
            if is_member {
                keys.insert(tried);
            } else {
                keys.remove(&tried);
            }
        }
        is_reserved || is_mistyped || matches!(reply, b"*-1\r\n" | b"$-1\r\n" | b"_\r\n")
    }
}

impl MultiStepCommands {
    /// The next timeout of a blocked client, on the steady clock.
    #[inline]
    pub(in crate::shard) fn next_deadline_us(&self) -> Option<u64> {
        self.blocked.deadlines.first().map(|(deadline_us, _)| *deadline_us)
    }

    /// Changes a blocked client's pop, and schedules its next step. Returns whether the client is blocked.
    fn resume_pop(&mut self, client: u64, change: impl FnOnce(&mut Pop)) -> bool {
        let Some(number) = self.blocked.by_id.get(&client).copied() else { return false };
        let Some(Kind::Pop(pop)) = &mut self.commands.get_mut(number).kind else { unreachable!("only a pop blocks") };
        change(pop);
        if matches!(pop.phase, Phase::Waiting) {
            pop.phase = Phase::Ready;
            self.end_step(number, Vec::new());
        }
        true
    }

    /// Lets a blocked client try a key, after the keys before it.
    pub(in crate::shard) fn wake(&mut self, client: u64, name: &[u8]) {
        self.resume_pop(client, |pop| {
            let found = pop.by_name.binary_search_by(|index| pop.names[*index][..].cmp(name));
            let Some(index) = found.ok().map(|at| pop.by_name[at]) else { return };
            if pop.has_expired {
                return;
            }
            if !mutated(Mutation::WokenPopSkipsKeys) {
                pop.untried.push_prefix(index + 1);
            }
            pop.untried.push(index, Reason::Woken);
        });
    }

    /// Ends a client's wait. Returns whether it is blocked.
    pub(in crate::shard) fn unblock(&mut self, client: u64, why: Unblock) -> bool {
        self.resume_pop(client, |pop| pop.unblock = pop.unblock.or(Some(why)))
    }

    /// Ends the waits whose timeout has come.
    #[inline]
    pub(in crate::shard) fn expire_pops(&mut self, now_us: u64) {
        while self.next_deadline_us().is_some_and(|deadline_us| deadline_us <= now_us) {
            let (_, client) = self.blocked.deadlines.pop_first().expect("it was just seen");
            self.resume_pop(client, |pop| {
                if pop.reserved.is_empty() {
                    pop.unblock = pop.unblock.or(Some(Unblock::Timeout));
                }
                for index in std::mem::take(&mut pop.reserved) {
                    pop.untried.push(index, Reason::Deadline);
                }
                pop.has_expired = true;
            });
        }
    }

    /// The sessions of the blocked clients.
    pub(in crate::shard) fn blocked_sessions(&self) -> Vec<u32> {
        self.blocked.by_id.values().map(|number| self.commands.get(*number).session).collect()
    }
}

impl<D: Disk> Dispatch<'_, D> {
    pub(super) fn begin_pop(&mut self, row: &'static Row, args: Args<'_>, positions: KeyPositions) -> DispatchResult {
        let memory = Share::of_pop(&self.core.transactions, args, positions.len())?;
        let database = self.requester.client.database;
        let mut seen = BTreeSet::new();
        let keys = positions.iter().map(|at| args[*at]).filter(|key| seen.insert(*key));
        let mut names: Vec<_> = keys.map(|key| database.name(key)).collect();
        let mode = self.transaction_mode();
        let atomicity = match mode {
            _ if row.group == Group::Stream && positions.len() > 1 => Atomicity::Streams,
            _ if names.len() == 1 || mutated(Mutation::PopIgnoresEarlierKeys) && !is_move(row) => Atomicity::None,
            _ if is_move(row) => Atomicity::Move,
            TransactionMode::Strict => {
                self.admit_transaction(row)?;
                Atomicity::LaterKeys { may_fall_back: false }
            }
            TransactionMode::Auto if supports_transactions(self.core) => Atomicity::LaterKeys { may_fall_back: true },
            TransactionMode::Auto | TransactionMode::PerKey => Atomicity::None,
        };
        if atomicity == Atomicity::Move {
            names.truncate(1);
        }
        // The first attempt reports a bad timeout.
        let deadline_us = blocking::timeout_ms(row, args).ok().flatten().map(|ms| match ms {
            0 => u64::MAX,
            ms => self.core.now_us().saturating_add(ms.saturating_mul(1000)),
        });
        let mut by_name: Vec<usize> = (0..names.len()).collect();
        by_name.sort_unstable_by_key(|index| &names[*index]);
        let mut untried = UntriedKeys::default();
        untried.push_prefix(names.len());
        let mut pop = Box::new(Pop {
            row,
            reply_as: self.reply_as(),
            command: OwnedArgs::of(args),
            on_first_key: on_first_key(row, args, &positions),
            key_at: positions[0],
            names,
            by_name,
            untried,
            atomicity,
            mistyped: BTreeSet::new(),
            interest: streams::interest_of(row, args, self.requester.client.id),
            phase: Phase::Ready,
            reserved: BTreeSet::new(),
            has_expired: false,
            deadline_us,
            is_blocked: false,
            unblock: None,
            _memory: memory,
        });
        if row.group == Group::Stream {
            let first = pop.begin_resolving(database, args, &positions);
            self.begin((Kind::Pop(pop), Step::Round(first)), true);
            return Ok(());
        }
        self.requester.has_pop = deadline_us.is_some();
        if self.requester.has_pop && self.requester.has_left {
            self.core.node.abandoned_pops.on_closed(self.requester.client.id);
        }
        let attempt = Attempt::new(pop.untried.pop_front().expect("a pop has a key"));
        let first = Step::Round(vec![pop.unit(&attempt)]);
        pop.phase = Phase::Trying(attempt);
        self.begin((Kind::Pop(pop), first), true);
        Ok(())
    }

    /// Decides the next step of a pop, after an attempt or a wait.
    pub(super) fn continue_pop(&mut self, number: u32, mut pop: Box<Pop>, result: StepResult) -> Next {
        // It may try many keys, and then wait for ever. Its share of the memory for blocked clients covers it meanwhile.
        self.requester.replies.release_memory(self.routing.rounds.commands.get(number).slot);
        let follows_unit = matches!(&result, StepResult::Replies(replies) if !replies.is_empty());
        let decision = match (std::mem::replace(&mut pop.phase, Phase::Ready), result) {
            (Phase::Trying(attempt), result) => self.continue_attempt(&mut pop, attempt, result),
            (Phase::Resolving(positions), StepResult::Replies(replies)) => {
                pop.resolve(positions, &replies).err().map(|error| Decision::Reply(error.to_vec()))
            }
            (Phase::Ready, _) => None,
            _ => unreachable!("only the result of an attempt ends it, so that no popped element is lost"),
        };
        let step = match decision.unwrap_or_else(|| self.try_next_key(&mut pop, follows_unit)) {
            Decision::TryKey(attempt) => {
                let unit = pop.unit(&attempt);
                pop.phase = Phase::Trying(attempt);
                Step::Round(vec![unit])
            }
            Decision::RunTransaction(attempt) => {
                let transaction = pop.transaction(attempt.key);
                pop.phase = Phase::Trying(attempt);
                Step::Transaction(Arc::new(transaction))
            }
            Decision::Wait => {
                self.block(number, &mut pop);
                Step::Wait
            }
            Decision::Reply(reply) => {
                self.end_pop(&pop, &reply);
                return Next::reply(reply);
            }
        };
        Next::Step((Kind::Pop(pop), step))
    }

    /// Takes the result of an attempt's unit or transaction. Returns `None` if the attempt has ended without an element.
    fn continue_attempt(&mut self, pop: &mut Pop, mut attempt: Attempt, result: StepResult) -> Option<Decision> {
        let is_over = pop.unblock.is_some() || self.requester.closing && pop.is_blocked;
        let unless_over = |decision| if is_over { None } else { Some(decision) };
        let was_transaction = matches!(result, StepResult::Transaction(_));
        let reply = match result {
            StepResult::Replies(replies) => Ran::of(&replies[0]).last_reply().to_vec(),
            StepResult::Transaction(ended) if ended.fallback_cause().is_some() => {
                self.core.counts.add(Metric::TransactionFallbacks, 1);
                pop.atomicity = Atomicity::None;
                return unless_over(Decision::TryKey(attempt));
            }
            StepResult::Transaction(ended) => ended.into_reply(),
        };
        if attempt.skips_probe && reply.starts_with(b"-WRONGTYPE ") {
            // Only the probe tells which key has the wrong type.
            attempt.skips_probe = false;
            return unless_over(Decision::TryKey(attempt));
        }
        let is_empty = pop.has_found_nothing(attempt.key, &reply, was_transaction);
        if reply == blocking::READY {
            return unless_over(Decision::RunTransaction(attempt));
        }
        let has_timed_out = pop.unblock.is_some() && mutated(Mutation::TimeoutDuringPop);
        if !is_empty && !has_timed_out {
            return Some(Decision::Reply(reply));
        }
        self.signal_keys(pop, SignalKind::StillWaits, attempt.also_woken);
        if attempt.reason == Reason::Woken {
            self.signal_keys(pop, SignalKind::StillWaits, [attempt.key]);
        }
        None
    }

    /// Decides the step of a pop that has no attempt in flight.
    fn try_next_key(&mut self, pop: &mut Pop, follows_unit: bool) -> Decision {
        let client = &self.requester.client;
        let null = || {
            let mut null = Vec::new();
            writer::null_array(&mut null, client.protocol);
            Decision::Reply(null)
        };
        // Like Redis, a pop tries all its keys once also for a client that has closed its side of the connection.
        let is_gone = self.requester.closing && (pop.is_blocked || pop.untried.is_empty());
        if pop.unblock == Some(Unblock::Error) {
            return Decision::Reply(b"-UNBLOCKED client unblocked via CLIENT UNBLOCK\r\n".to_vec());
        }
        if pop.unblock == Some(Unblock::Timeout) || is_gone {
            let is_abandoned = self.core.node.abandoned_pops.contains(client.id);
            return if is_abandoned { Decision::Reply(ABANDONED.to_vec()) } else { null() };
        }
        let Some(mut attempt) = pop.untried.pop_front().map(Attempt::new) else {
            return if pop.deadline_us.is_none() || pop.has_expired { null() } else { Decision::Wait };
        };
        // The user may have lost its rights while the client waited. Checking all keys for each would be quadratic.
        if let Some(user) = client.restricted_user() {
            let checks_all = !follows_unit || pop.atomicity == Atomicity::Move;
            let args = if checks_all { pop.command.arguments() } else { pop.on_key(attempt.key) };
            if let Err(denial) = user.check(pop.row, &args) {
                let text = self.log_denial(denial, "toplevel", pop.row, &args);
                return Decision::Reply(ErrorReply::from(text).into_bytes());
            }
        }
        match pop.atomicity {
            Atomicity::Streams => attempt.also_woken = pop.take_all_keys(),
            Atomicity::Move if attempt.reason == Reason::Woken && self.core.cluster.is_standalone() => {
                attempt.skips_probe = true;
            }
            _ => return Decision::TryKey(attempt),
        }
        Decision::RunTransaction(attempt)
    }

    /// Lets the client wait. The first time, this tells the cores of its keys.
    fn block(&mut self, number: u32, pop: &mut Pop) {
        pop.phase = Phase::Waiting;
        if pop.is_blocked {
            return;
        }
        pop.is_blocked = true;
        let client = &mut self.requester.client;
        client.is_blocked = true;
        let blocked = &mut self.routing.rounds.blocked;
        blocked.by_id.insert(client.id, number);
        blocked.deadlines.insert((pop.deadline_us.expect("only a blocking pop waits"), client.id));
        self.core.counts.set(Metric::ClientsBlocked, blocked.by_id.len() as u64);
        self.core.unpublished = true;
        self.signal_keys(pop, SignalKind::Wait, 0..pop.names.len());
    }

    fn signal_keys(&mut self, pop: &Pop, kind: SignalKind, keys: impl IntoIterator<Item = usize>) {
        let waiter = Waiter { core: self.core.number, client: self.requester.client.id, interest: pop.interest };
        for key in keys {
            self.routing.signal(self.core, &Signal { kind, waiter, name: &pop.names[key] });
        }
    }

    fn end_pop(&mut self, pop: &Pop, reply: &[u8]) {
        self.requester.has_pop = false;
        self.core.node.abandoned_pops.remove(self.requester.client.id);
        self.core.count_call(pop.row, &pop.command.arguments(), reply);
        if let Some(deadline_us) = pop.deadline_us
            && pop.is_blocked
        {
            let client = &mut self.requester.client;
            client.is_blocked = false;
            let blocked = &mut self.routing.rounds.blocked;
            blocked.by_id.remove(&client.id);
            blocked.deadlines.remove(&(deadline_us, client.id));
            self.core.counts.set(Metric::ClientsBlocked, blocked.by_id.len() as u64);
            self.signal_keys(pop, SignalKind::Leaves, 0..pop.names.len());
            // The wait is no part of the request's duration.
            self.requester.replies.restart_timing(self.core.now.steady_ns);
            self.core.unpublished = true;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wake_ups_for_all_keys_cost_two_attempts_each_at_most() {
        let mut untried = UntriedKeys::default();
        let mut tried = Vec::new();
        for woken in (0..100).rev() {
            untried.push_prefix(woken + 1);
            untried.push(woken, Reason::Woken);
            tried.extend(untried.pop_front());
        }
        tried.extend(std::iter::from_fn(|| untried.pop_front()));
        assert!(tried.iter().map(|(index, _)| *index).take(100).eq(0..100));
        assert_eq!(tried.iter().filter(|(_, reason)| *reason == Reason::Woken).count(), 100);
        assert!(tried.len() <= 200);

        untried.push_prefix(2);
        assert_eq!(untried.pop_front(), Some((0, Reason::KeyOrder)), "after a wait it starts again");
    }
}
