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

use annulus_cluster::base::mutation::{Mutation, mutated};
use annulus_engine::Disk;
use annulus_net::resp::writer;
use annulus_object::Database;
use smallvec::SmallVec;

use super::atomic::{ending_of, fallback_cause};
use super::{Job, Next};
use crate::commands::owned_args::OwnedArgs;
use crate::commands::several_keys::{KeyLayout, KeyPositions, KeyUsage};
use crate::commands::table::{Group, Row};
use crate::commands::transaction::{Statement, Transaction, WithoutMajority};
use crate::commands::unit::{Ran, Unit};
use crate::commands::{Args, blocking};
use crate::config::runtime::TransactionMode;
use crate::node::telemetry::metrics::Metric;
use crate::shard::execution::request::ReplyBytes;
use crate::shard::execution::waiters::{Interest, Waiter};
use crate::shard::routing::Routing;
use crate::shard::routing::atomicity::supports_transactions;
use crate::shard::routing::dispatch::Dispatch;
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

/// Such a pop in flight.
pub(super) struct Pop {
    row: &'static Row,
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
    /// The positions of the `$` that the round in flight resolves.
    unresolved: Vec<usize>,
    /// The other keys whose wake-ups the attempt of a stream read answers.
    also_woken: Vec<usize>,
    /// The keys that had another type at their last attempt.
    mistyped: BTreeSet<usize>,
    /// The key of the attempt in flight.
    trying: Option<(usize, Reason)>,
    /// That attempt is a transaction without a probe.
    skips_probe: bool,
    /// The keys whose elements it has left to clients that waited before it.
    reserved: BTreeSet<usize>,
    /// Its deadline has come, and it makes its last attempts at those keys.
    has_expired: bool,
    /// On the steady clock; `None` for a command that does not block.
    deadline_us: Option<u64>,
    is_blocked: bool,
    /// Its next step is scheduled or in flight.
    is_busy: bool,
    unblock: Option<Unblock>,
}

/// The blocked clients of a core.
#[derive(Debug, Default)]
pub(in crate::shard) struct BlockedClients {
    /// The index of each client's command.
    by_id: BTreeMap<u64, u32>,
    deadlines: BTreeSet<(u64, u64)>,
}

impl BlockedClients {
    /// The next timeout, on the steady clock.
    #[inline]
    pub(in crate::shard) fn next_deadline_us(&self) -> Option<u64> {
        self.deadlines.first().map(|(deadline_us, _)| *deadline_us)
    }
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

    fn attempt(&self, index: usize, reason: Reason) -> Unit {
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

    /// Records the reply of an attempt. Returns whether the pop goes on.
    fn has_found_nothing(&mut self, tried: usize, reply: &[u8], was_transaction: bool) -> bool {
        let is_reserved = reply.strip_prefix(b"-").is_some_and(|text| text.starts_with(blocking::RESERVED.as_bytes()));
        // A client that waits goes on waiting if a key that it pops gets another type.
        let outlasts_key = self.is_blocked && !matches!(self.interest, Interest::Group(_));
        let is_mistyped = outlasts_key && !was_transaction && reply.starts_with(b"-WRONGTYPE ");
        for (keys, is_member) in [(&mut self.reserved, is_reserved), (&mut self.mistyped, is_mistyped)] {
            keys.remove(&tried);
            keys.extend(is_member.then_some(tried));
        }
        is_reserved || is_mistyped || matches!(reply, b"*-1\r\n" | b"$-1\r\n" | b"_\r\n")
    }
}

impl Routing {
    /// Changes a blocked client's pop, and schedules its next step. Returns whether the client is blocked.
    fn resume_pop(&mut self, client: u64, change: impl FnOnce(&mut Pop)) -> bool {
        let Some(number) = self.blocked.by_id.get(&client).copied() else { return false };
        let pop = self.pop(number);
        change(pop);
        if !std::mem::replace(&mut pop.is_busy, true) {
            self.end_round(number, Vec::new());
        }
        true
    }

    fn pop(&mut self, number: u32) -> &mut Pop {
        let Job::Pop(pop) = &mut self.rounds.get_mut(number).job else { unreachable!("the command is a pop") };
        pop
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
        while self.blocked.next_deadline_us().is_some_and(|deadline_us| deadline_us <= now_us) {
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
    pub(in crate::shard) fn blocked_sessions(&mut self) -> Vec<u32> {
        self.blocked.by_id.values().map(|number| self.rounds.get_mut(*number).session).collect()
    }
}

impl<D: Disk> Dispatch<'_, D> {
    pub(super) fn begin_pop(&mut self, row: &'static Row, args: Args<'_>, positions: KeyPositions) {
        let database = self.requester.client.database;
        let mut seen = BTreeSet::new();
        let keys = positions.iter().map(|at| args[*at]).filter(|key| seen.insert(*key));
        let mut names: Vec<_> = keys.map(|key| database.name(key)).collect();
        let mode = self.transaction_mode();
        let atomicity = match mode {
            _ if row.group == Group::Stream && positions.len() > 1 => Atomicity::Streams,
            _ if names.len() == 1 || mutated(Mutation::PopIgnoresEarlierKeys) && !is_move(row) => Atomicity::None,
            _ if is_move(row) => Atomicity::Move,
            TransactionMode::Strict if !self.admit_transaction(row) => return,
            TransactionMode::Strict => Atomicity::LaterKeys { may_fall_back: false },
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
        let mut pop = Pop {
            row,
            command: OwnedArgs::of(args),
            on_first_key: on_first_key(row, args, &positions),
            key_at: positions[0],
            names,
            by_name,
            untried,
            atomicity,
            mistyped: BTreeSet::new(),
            trying: None,
            interest: streams::interest_of(row, args, self.requester.client.id),
            unresolved: Vec::new(),
            also_woken: Vec::new(),
            skips_probe: false,
            reserved: BTreeSet::new(),
            has_expired: false,
            deadline_us,
            is_blocked: false,
            is_busy: true,
            unblock: None,
        };
        if row.group == Group::Stream {
            let first = pop.begin_resolving(database, args, &positions);
            return self.begin_rounds(Job::Pop(Box::new(pop)), &first, true);
        }
        self.requester.has_pop = deadline_us.is_some();
        if self.requester.has_pop && self.requester.has_left {
            self.core.node.abandoned_pops.on_closed(self.requester.client.id);
        }
        pop.trying = pop.untried.pop_front();
        let first = pop.attempt(0, Reason::KeyOrder);
        self.begin_rounds(Job::Pop(Box::new(pop)), &[first], true);
    }

    fn submit_attempt(&mut self, number: u32, index: usize) -> Next {
        // By now the client has forgotten its CLIENT CACHING.
        let reply_as = self.routing.rounds.get_mut(number).reply_as;
        let pop = self.routing.pop(number);
        let mut transaction = Transaction::new(vec![pop.statement(index)], Vec::new(), reply_as);
        transaction.has_per_key_form = pop.atomicity == Atomicity::LaterKeys { may_fall_back: true };
        if transaction.has_per_key_form {
            transaction.without_majority = WithoutMajority::PerKeyAtDeadline;
        }
        transaction.is_pop = true;
        self.submit(number, transaction);
        Next::Wait
    }

    /// Takes the result of an attempt's unit or transaction. Returns `None` if the attempt has ended without an element.
    fn continue_attempt(&mut self, number: u32, replies: &[ReplyBytes]) -> Option<Next> {
        let ended = self.take_transaction(number);
        let pop = self.routing.pop(number);
        let (tried, reason) = pop.trying?;
        let is_over = pop.unblock.is_some() || self.requester.closing && pop.is_blocked;
        if ended.as_ref().is_some_and(|(transaction, outcome, _)| fallback_cause(transaction, outcome).is_some()) {
            self.core.counts.add(Metric::TransactionFallbacks, 1);
            pop.atomicity = Atomicity::None;
            return (!is_over).then(|| Next::Round(vec![pop.attempt(tried, reason)]));
        }
        let ending = ended.map(|(transaction, outcome, _)| ending_of(&transaction, outcome));
        let reply = ending.as_ref().map_or_else(|| Ran::of(&replies[0]).last_reply(), |ending| &ending.reply);
        if std::mem::take(&mut pop.skips_probe) && reply.starts_with(b"-WRONGTYPE ") {
            // Only the probe tells which key has the wrong type.
            return (!is_over).then(|| Next::Round(vec![pop.attempt(tried, reason)]));
        }
        let is_empty = pop.has_found_nothing(tried, reply, ending.is_some());
        if reply == blocking::READY {
            return (!is_over).then(|| self.submit_attempt(number, tried));
        }
        let has_timed_out = pop.unblock.is_some() && mutated(Mutation::TimeoutDuringPop);
        if !is_empty && !has_timed_out {
            return Some(self.end_pop(number, reply));
        }
        for woken in std::mem::take(&mut pop.also_woken).into_iter().chain((reason == Reason::Woken).then_some(tried)) {
            self.signal_keys(number, SignalKind::StillWaits, woken..woken + 1);
        }
        None
    }

    /// Decides the next step of a pop, after an attempt or while it waits.
    pub(super) fn continue_pop(&mut self, number: u32, replies: &[ReplyBytes]) -> Next {
        if let Err(error) = self.routing.pop(number).resolve(replies) {
            return self.end_pop(number, error);
        }
        if let Some(next) = self.continue_attempt(number, replies) {
            return next;
        }
        let pop = self.routing.pop(number);
        let mut null = Vec::new();
        writer::null_array(&mut null, self.requester.client.protocol);
        // Like Redis, a pop tries all its keys once also for a client that has closed its side of the connection.
        let is_abandoned = self.core.node.abandoned_pops.contains(self.requester.client.id);
        let is_gone = self.requester.closing && (pop.is_blocked || pop.untried.is_empty());
        match pop.unblock.or(is_gone.then_some(Unblock::Timeout)) {
            Some(Unblock::Timeout) if is_abandoned => return self.end_pop(number, ABANDONED),
            Some(Unblock::Timeout) => return self.end_pop(number, &null),
            Some(Unblock::Error) => return self.end_pop(number, b"-UNBLOCKED client unblocked via CLIENT UNBLOCK\r\n"),
            None => pop.trying = pop.untried.pop_front(),
        }
        if let Some((index, reason)) = pop.trying {
            // The user may have lost its rights while the client waited. Checking all keys for each would be quadratic.
            let checks_all = replies.is_empty() || pop.atomicity == Atomicity::Move;
            let checked = || if checks_all { pop.command.arguments() } else { pop.on_key(index) };
            let user = self.requester.client.restricted_user();
            let Some(denial) = user.and_then(|user| user.check(pop.row, &checked()).err()) else {
                if pop.atomicity == Atomicity::Streams {
                    pop.try_all_keys();
                    return self.submit_attempt(number, index);
                }
                if pop.atomicity == Atomicity::Move && reason == Reason::Woken && self.core.cluster.is_standalone() {
                    pop.skips_probe = true;
                    return self.submit_attempt(number, index);
                }
                return Next::Round(vec![pop.attempt(index, reason)]);
            };
            let row = pop.row;
            let command = OwnedArgs::of(&checked());
            let mut reply = Vec::new();
            writer::error(&mut reply, &self.log_denial(denial, "toplevel", row, &command.arguments()));
            return self.end_pop(number, &reply);
        }
        let Some(deadline_us) = pop.deadline_us else { return self.end_pop(number, &null) };
        if pop.has_expired {
            return self.end_pop(number, &null);
        }
        pop.is_busy = false;
        if !std::mem::replace(&mut pop.is_blocked, true) {
            let keys = 0..pop.names.len();
            let client = &mut self.requester.client;
            client.is_blocked = true;
            self.routing.blocked.by_id.insert(client.id, number);
            self.routing.blocked.deadlines.insert((deadline_us, client.id));
            self.core.counts.set(Metric::ClientsBlocked, self.routing.blocked.by_id.len() as u64);
            self.core.unpublished = true;
            self.signal_keys(number, SignalKind::Wait, keys);
        }
        Next::Wait
    }

    fn signal_keys(&mut self, number: u32, kind: SignalKind, keys: std::ops::Range<usize>) {
        let pop = self.routing.pop(number);
        let waiter = Waiter { core: self.core.number, client: self.requester.client.id, interest: pop.interest };
        let names = std::mem::take(&mut pop.names);
        names[keys].iter().for_each(|name| self.routing.signal(self.core, &Signal { kind, waiter, name }));
        self.routing.pop(number).names = names;
    }

    fn end_pop(&mut self, number: u32, reply: &[u8]) -> Next {
        self.requester.has_pop = false;
        self.core.node.abandoned_pops.remove(self.requester.client.id);
        let pop = self.routing.pop(number);
        self.core.count_call(pop.row, &pop.command.arguments(), reply);
        if let Some(deadline_us) = pop.deadline_us
            && pop.is_blocked
        {
            let keys = 0..pop.names.len();
            let client = &mut self.requester.client;
            client.is_blocked = false;
            self.routing.blocked.by_id.remove(&client.id);
            self.routing.blocked.deadlines.remove(&(deadline_us, client.id));
            self.core.counts.set(Metric::ClientsBlocked, self.routing.blocked.by_id.len() as u64);
            self.signal_keys(number, SignalKind::Leaves, keys);
            // The wait is no part of the request's duration.
            self.requester.replies.restart_timing(self.core.now.steady_ns);
            self.core.unpublished = true;
        }
        Next::reply(reply)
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
