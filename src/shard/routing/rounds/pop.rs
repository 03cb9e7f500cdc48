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
//! Invariant: a timeout, CLIENT UNBLOCK or a lost connection takes effect only between two attempts, and no attempt
//! begins afterwards (rule B2). So a popped element always becomes the reply.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use annulus_cluster::base::mutation::{Mutation, mutated};
use annulus_engine::Disk;
use annulus_net::resp::writer;
use annulus_object::Database;
use smallvec::SmallVec;

use super::{Job, Next};
use crate::commands::packed::Packed;
use crate::commands::several_keys::{KeyLayout, KeyPositions, KeyUsage};
use crate::commands::table::{Group, Row};
use crate::commands::unit::{Ran, Unit};
use crate::commands::{Args, blocking};
use crate::node::telemetry::metrics::Metric;
use crate::shard::execution::request::ReplyBytes;
use crate::shard::execution::waiters::Waiter;
use crate::shard::routing::Routing;
use crate::shard::routing::dispatch::Dispatch;
use crate::shard::routing::signal::{Signal, SignalKind};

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

/// Such a pop in flight.
pub(super) struct Pop {
    row: &'static Row,
    command: Packed,
    /// The command with only its first key, and that key's index among the arguments.
    on_first_key: Packed,
    key_at: usize,
    /// The distinct stored names of its keys, and their indexes in the order of the names.
    names: Vec<Vec<u8>>,
    by_name: Vec<usize>,
    untried: UntriedKeys,
    /// The key of the attempt in flight.
    trying: Option<(usize, Reason)>,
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

/// A pop's arguments with only its first key.
fn on_first_key(row: &Row, args: Args<'_>, positions: &[usize]) -> Packed {
    let several = row.several_keys().expect("its route says so");
    let mut args = args.to_vec();
    if several.usage == KeyUsage::FirstNonEmpty {
        args.drain(positions[0] + 1..positions[0] + positions.len());
    }
    if let KeyLayout::Counted(at) = several.layout {
        args[usize::from(at)] = b"1";
    }
    Packed::of(&args)
}

impl Pop {
    /// The command with one of its keys.
    fn on_key(&self, index: usize) -> SmallVec<[&[u8]; 4]> {
        let mut args = self.on_first_key.arguments();
        args[self.key_at] = Database::split(&self.names[index]).1;
        args
    }

    fn attempt(&self, index: usize, reason: Reason) -> Unit {
        let (args, name) = (self.on_key(index), &self.names[index]);
        let several = self.row.several_keys().expect("its route says so");
        if self.deadline_us.is_some() && reason == Reason::KeyOrder && several.usage == KeyUsage::FirstNonEmpty {
            return blocking::first_attempt(name.clone(), &args);
        }
        let mut unit = Unit::new(name.clone());
        unit.push(&args);
        unit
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
            let Some(index) = found.ok().map(|at| pop.by_name[at]).filter(|_| !pop.has_expired) else { return };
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
        let (database, mut seen) = (self.requester.client.database, BTreeSet::new());
        let keys = positions.iter().map(|at| args[*at]).filter(|key| seen.insert(*key));
        let names: Vec<_> = keys.map(|key| database.name(key)).collect();
        // The first attempt reports a bad timeout.
        let deadline_us = blocking::timeout_ms(row, args).ok().flatten().map(|ms| match ms {
            0 => u64::MAX,
            ms => self.core.now_us().saturating_add(ms.saturating_mul(1000)),
        });
        let mut by_name: Vec<usize> = (0..names.len()).collect();
        by_name.sort_unstable_by_key(|index| &names[*index]);
        let mut untried = UntriedKeys::default();
        untried.push_prefix(names.len());
        let trying = untried.pop_front();
        let pop = Pop {
            row,
            command: Packed::of(args),
            on_first_key: on_first_key(row, args, &positions),
            key_at: positions[0],
            names,
            by_name,
            untried,
            trying,
            reserved: BTreeSet::new(),
            has_expired: false,
            deadline_us,
            is_blocked: false,
            is_busy: true,
            unblock: None,
        };
        let first = pop.attempt(0, Reason::KeyOrder);
        self.begin_rounds(Job::Pop(pop), &[first], true);
    }

    /// Decides the next step of a pop, after an attempt or while it waits.
    pub(super) fn continue_pop(&mut self, number: u32, replies: &[ReplyBytes]) -> Next {
        let (pop, mut null) = (self.routing.pop(number), Vec::new());
        writer::null_array(&mut null, self.requester.client.protocol);
        if let Some((tried, reason)) = pop.trying.take() {
            let reply = Ran::of(&replies[0]).last_reply();
            let is_null = matches!(reply, b"*-1\r\n" | b"$-1\r\n" | b"_\r\n");
            let is_reserved =
                reply.strip_prefix(b"-").is_some_and(|text| text.starts_with(blocking::RESERVED.as_bytes()));
            pop.reserved.remove(&tried);
            pop.reserved.extend(is_reserved.then_some(tried));
            // A client that waits goes on waiting if the key gets another type.
            let is_empty = is_null || is_reserved || pop.is_blocked && reply.starts_with(b"-WRONGTYPE ");
            let has_timed_out = pop.unblock.is_some() && mutated(Mutation::TimeoutDuringPop);
            if !is_empty && !has_timed_out {
                return self.end_pop(number, reply);
            }
            if reason == Reason::Woken {
                self.signal_keys(number, SignalKind::StillWaits, tried..tried + 1);
            }
        }
        let pop = self.routing.pop(number);
        // Like Redis, a pop tries all its keys once also for a client that has closed its side of the connection.
        let is_gone = self.requester.closing && (pop.is_blocked || pop.untried.is_empty());
        match pop.unblock.or(is_gone.then_some(Unblock::Timeout)) {
            Some(Unblock::Timeout) => return self.end_pop(number, &null),
            Some(Unblock::Error) => return self.end_pop(number, b"-UNBLOCKED client unblocked via CLIENT UNBLOCK\r\n"),
            None => pop.trying = pop.untried.pop_front(),
        }
        if let Some((index, reason)) = pop.trying {
            // The user may have lost its rights while the client waited. Checking all keys for each would be quadratic.
            let checked = || if replies.is_empty() { pop.command.arguments() } else { pop.on_key(index) };
            let user = self.requester.client.restricted_user();
            let Some(denial) = user.and_then(|user| user.check(pop.row, &checked()).err()) else {
                return Next::Round(vec![pop.attempt(index, reason)]);
            };
            let (row, command, mut reply) = (pop.row, Packed::of(&checked()), Vec::new());
            writer::error(&mut reply, &self.log_denial(denial, "toplevel", row, &command.arguments()));
            return self.end_pop(number, &reply);
        }
        let Some(deadline_us) = pop.deadline_us.filter(|_| !pop.has_expired) else {
            return self.end_pop(number, &null);
        };
        pop.is_busy = false;
        if !std::mem::replace(&mut pop.is_blocked, true) {
            let (keys, client) = (0..pop.names.len(), &mut self.requester.client);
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
        let waiter = Waiter {
            core: self.core.number,
            client: self.requester.client.id,
            is_sorted: pop.row.group == Group::SortedSet,
        };
        let names = std::mem::take(&mut pop.names);
        names[keys].iter().for_each(|name| self.routing.signal(self.core, &Signal { kind, waiter, name }));
        self.routing.pop(number).names = names;
    }

    fn end_pop(&mut self, number: u32, reply: &[u8]) -> Next {
        let pop = self.routing.pop(number);
        self.core.count_call(pop.row, &pop.command.arguments(), reply);
        if let Some(deadline_us) = pop.deadline_us.filter(|_| pop.is_blocked) {
            let (keys, client) = (0..pop.names.len(), &mut self.requester.client);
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
