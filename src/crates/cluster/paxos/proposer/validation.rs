//! Validates a transaction's read, as in optimistic concurrency control (Kung and Robinson 1981): a prepared round sends
//! its prepare again, with the same ballot and a new request id (rules TX3, TX4 and TX22).
//!
//! Invariant: if a validation succeeds, no higher ballot had a quorum of promises when it began.

use annulus_object::Actor;

use super::{Phase, Proposer};
use crate::base::feature::Feature;
use crate::base::ids::{Fingerprint, NodeId};
use crate::base::mutation::{Mutation, mutated};
use crate::base::slab::Handle;
use crate::data_plane::effect::{Failure, Reach};
use crate::data_plane::event::Key;
use crate::data_plane::event_context::{EventContext, Origin};
use crate::data_plane::message::{LockSignal, Message};
use crate::data_plane::versions::{Versions, VersionsView};
use crate::paxos::acceptor::is_acceptor;
use crate::paxos::lease::lease_us;

/// The timeout of a validation, in leases.
const LEASES_MAX: u64 = 2;

impl Proposer {
    /// Begins the validation, whose result goes to `origin`. No message may have had the request `id` before.
    pub(crate) fn validate(&mut self, context: &mut EventContext<'_>, id: Handle, origin: Origin) {
        assert!(self.phase == Phase::Held, "validation follows a successful prepare");
        self.phase = Phase::Validating;
        self.origin = origin;
        self.wake_us = context.now.steady_us + LEASES_MAX * lease_us(context);
        self.has_unread = false;
        self.promised.clear();
        self.waiting.clear();
        context.common.leases.end_transfer(self.hash, context.now.steady_us);
        match self.through {
            Some(acceptor) if context.routes.supports_with(acceptor, Feature::Transactions) => {
                let request = Message::Lock { hash: self.hash, signal: LockSignal::Validate };
                let message = context.write_message(self.partition, id.request(), &request);
                self.waiting.push(acceptor);
                context.send(acceptor, self.partition, &message);
            }
            Some(_) => self.send_release(context, id),
            None => self.prepare_again(context, id),
        }
        self.conclude_validation(context);
    }

    fn prepare_again(&mut self, context: &mut EventContext<'_>, id: Handle) {
        let ballot = self.ballot.expect("it was prepared");
        let mark = context.routes.standing(self.partition).mark;
        if !self.has_mark(mark) || !is_acceptor(context, self.partition, mark) {
            return;
        }
        let promise = context.common.acceptor.give((&*context.store, context.now.unix_ms), self.hash, ballot);
        if promise.is_err() && !mutated(Mutation::ValidationIgnoresPromise) {
            return;
        }
        let key = Key { bytes: &self.key, partition: self.partition, hash: self.hash };
        context.common.held.look_up(&*context.store, &key);
        self.count_promise(context, context.common.node, &context.common.held.versions);
        let message = self.write_prepare(context, id, ballot);
        for acceptor in self.other_acceptors(context) {
            self.waiting.push(acceptor);
            context.send(acceptor, self.partition, &message);
        }
    }

    /// Whether the round was prepared under this routes fingerprint.
    pub(super) fn has_mark(&self, mark: Fingerprint) -> bool {
        mark == self.mark || mutated(Mutation::ValidationIgnoresRoutes)
    }

    /// Handles an acceptor's reply: its versions, if it has promised.
    pub(super) fn on_validation_reply(
        &mut self,
        context: &mut EventContext<'_>,
        from: NodeId,
        promise: Option<VersionsView<'_>>,
    ) {
        let Some(at) = self.waiting.iter().position(|waiting| *waiting == from) else {
            context.common.counters.late_replies += 1;
            return;
        };
        self.waiting.remove(at);
        if let Some(view) = promise {
            let mut versions = Versions::default();
            view.copy_to(&mut versions);
            self.count_promise(context, from, &versions);
        } else if mutated(Mutation::ValidationIgnoresPromise) {
            self.promised.push(from);
        }
        self.conclude_validation(context);
    }

    /// Counts an acceptor, unless it has a Paxos write that the round has not read.
    fn count_promise(&mut self, context: &EventContext<'_>, acceptor: NodeId, versions: &Versions) {
        let settled = context.store.settled_to(self.partition);
        let dots = versions.siblings.iter().map(|version| version.dot);
        let mut unread = dots.filter(|dot| dot.clock > settled && !self.resolver.covers(*dot));
        if unread.clone().all(|dot| dot.actor != Actor::CLAIMS) {
            self.has_unread |= unread.next().is_some() && !mutated(Mutation::ValidationIgnoresVersions);
            self.promised.push(acceptor);
        }
    }

    /// Ends the round if its result is known, or its time is over.
    pub(super) fn conclude_validation(&mut self, context: &mut EventContext<'_>) {
        // A forwarded round needs only the reply of its proposer.
        let needed = if self.through.is_some() { 1 } else { self.needed() };
        if self.promised.len() >= self.needed() && self.through.is_none() {
            self.phase = Phase::Done;
            let reach = if self.has_unread { Reach::Nodes } else { Reach::Owners };
            context.answer_found((self.origin, self.partition), &[], reach);
        } else if self.promised.len() + self.waiting.len() < needed {
            self.fail(context, Failure::NotCoordinating);
        } else if context.now.steady_us >= self.wake_us {
            self.fail(context, Failure::NoReplicas);
        }
    }
}
