//! Connects the two ends of blocking pops: the client's core (`routing::rounds::pop`) and the key's core
//! (`execution::waiters`). The same signals tell that core which keys are watched (`execution::watches`).
//!
//! Invariant: a signal has no reply, and a stale one has no effect beyond one more attempt.

use annulus_cluster::base::feature::Feature;
use annulus_cluster::base::mutation::{Mutation, mutated};
use annulus_cluster::placement::route::Routes;
use annulus_engine::{Disk, Key};
use annulus_net::resp::writer;

use super::Shard;
use super::core::Core;
use super::execution::request::{ReplyTo, Request};
use super::execution::waiters::Notice;
use super::links::Links;
use super::routing::rounds::pop::Unblock;
use super::routing::signal::{Signal, SignalKind};
use crate::commands::blocking;
use crate::peers::Channel;
use crate::peers::core_inbox::PeerCore;

fn send(core: &Core, links: &mut Links, peer: PeerCore, kind: SignalKind, key: &Key<'_>) {
    links.send(core, peer, core.cluster.address(peer.node), Channel::Signal, &Signal::about(kind, key.bytes).encode());
}

/// Asks a replica to report a key's writes, unless this node stores them itself.
fn watch_at_replica(core: &Core, links: &mut Links, key: &Key<'_>) {
    let view = &core.cluster.view;
    if core.cluster.is_standalone()
        || view.routes.owners(key.partition).contains(&view.own)
        || !view.routes.supports(Feature::ConflictRules)
    {
        return;
    }
    let replica = core.cluster.coverage().all().core_of(key.partition);
    if replica.node != view.own {
        send(core, links, replica, SignalKind::Watch, key);
    }
}

/// The watched keys that one event-loop iteration releases.
const RELEASED_AT_ONCE: usize = 4096;

impl<D: Disk> Shard<D> {
    /// Runs this core's part of CLIENT UNBLOCK, or handles a signal from a core of this node.
    pub(super) fn run_unblock(&mut self, request: &Request<'_>, to: ReplyTo) {
        if std::ptr::eq(request.row, blocking::signal_row()) {
            return self.on_signal(&Signal::decode(request.args[1]).expect("a core has encoded it"));
        }
        let mut reply = Vec::new();
        match blocking::parse_unblock(request.args) {
            Ok((client, is_error)) => {
                let why = if is_error { Unblock::Error } else { Unblock::Timeout };
                writer::integer(&mut reply, self.routing.rounds.unblock(client, why).into());
            }
            Err(text) => writer::error(&mut reply, text),
        }
        super::core_part::count_part(&mut self.core, request, to, &reply);
        self.reply(to, &reply);
    }

    fn on_signal(&mut self, signal: &Signal<'_>) {
        if signal.kind == SignalKind::Wake {
            return self.routing.rounds.wake(signal.waiter.client, signal.name);
        }
        if signal.kind == SignalKind::Published {
            return self.on_published(signal);
        }
        let key = self.execution.key(signal.name, signal.partition(&self.core));
        let observers = &mut self.execution.observers;
        let before = observers.waiters.blocking(key.hash);
        match signal.kind {
            SignalKind::Retain => observers.watches.retain(&key),
            SignalKind::Release => observers.watches.release(key.hash),
            SignalKind::Wait => {
                if observers.waiters.add(&key, signal.waiter) {
                    watch_at_replica(&self.core, &mut self.links, &key);
                }
            }
            kind => observers.waiters.end_attempt(key.hash, signal.waiter, kind == SignalKind::Leaves),
        }
        let metrics = &self.core.node.metrics.cores()[usize::from(self.core.number)];
        metrics.count_blocking_key(before, observers.waiters.blocking(key.hash));
        observers.update_interest();
    }

    /// Releases the watched keys of the transactions that have ended. After a few thousand the rest waits for the next iteration.
    pub(super) fn release_watches(&mut self) {
        let unwatched = &mut self.routing.unwatched;
        unwatched.extend(self.core.transactions.take_unwatched());
        let names: Vec<_> = unwatched.drain(..unwatched.len().min(RELEASED_AT_ONCE)).collect();
        if unwatched.is_empty() {
            unwatched.shrink_to_fit();
        }
        for name in names {
            self.routing.signal(&mut self.core, &Signal::about(SignalKind::Release, &name));
        }
    }

    /// Handles a signal from another node.
    pub(super) fn on_peer_signal(&mut self, peer: PeerCore, bytes: &[u8]) {
        let is_here = |signal: &Signal<'_>| self.core.map.core_of(signal.partition(&self.core)) == self.core.number;
        let Some(signal) = Signal::decode(bytes).filter(is_here) else { return };
        let key = self.execution.key(signal.name, signal.partition(&self.core));
        match signal.kind {
            SignalKind::Watch => self.execution.observers.waiters.watch(&key, peer, self.core.now_us()),
            SignalKind::Changed => self.execution.observers.waiters.on_remote_write(key.hash),
            _ => {}
        }
        self.execution.observers.update_interest();
    }

    /// Wakes the clients, and tells the nodes, that wait for keys which were written.
    #[inline]
    pub(super) fn wake_waiters(&mut self) {
        let Self { core, routing, execution, links, .. } = self;
        if !execution.observers.waiters.has_due() {
            return;
        }
        let engine = execution.store.engine();
        let now_ms = core.now.unix_ms;
        let now_us = core.now_us();
        let notify = |key: &Key<'_>, notice| match notice {
            Notice::Wake(waiter) => routing.signal(core, &Signal { kind: SignalKind::Wake, waiter, name: key.bytes }),
            Notice::Changed(peer) => send(core, links, peer, SignalKind::Changed, key),
        };
        execution.observers.waiters.take_due(now_us, |key| engine.may_exist(key, now_ms), notify);
        execution.observers.update_interest();
    }

    /// Runs each second.
    pub(super) fn tick_waiters(&mut self) {
        let Self { core, execution, links, .. } = self;
        execution.observers.waiters.tick(!core.cluster.is_standalone(), |key| watch_at_replica(core, links, key));
        self.unblock_closed();
    }

    /// Makes sure that the close of a blocked client is noticed. It may have come before the pop began to wait.
    pub(super) fn check_blocked_session(&mut self, index: u32) {
        let session = self.clients.session(index);
        match (session.requester.client.is_blocked, session.ended) {
            (false, _) => {}
            (true, true) => self.unblock_session(index),
            (true, false) => self.clients.pace_receiving(&mut self.core, index),
        }
    }

    /// Ends the wait of a client that sends no more, and discards its commands behind the pop (rule B3).
    pub(super) fn unblock_session(&mut self, index: u32) {
        let requester = &mut self.clients.session(index).requester;
        let client = requester.client.id;
        requester.has_left = true;
        if requester.has_pop {
            self.core.node.abandoned_pops.on_closed(client);
        }
        if self.routing.rounds.unblock(client, Unblock::Timeout) && !mutated(Mutation::ClosedWaiterRunsOn) {
            self.clients.close_after_replies(index);
        }
    }

    /// Ends the waits of all clients that are being closed.
    pub(super) fn unblock_closed(&mut self) {
        for index in self.routing.rounds.blocked_sessions() {
            if self.clients.session(index).is_over() {
                self.unblock_session(index);
            } else {
                self.check_blocked_session(index);
            }
        }
    }
}
