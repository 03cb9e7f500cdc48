//! A prepared CASPaxos round: its lease (see [`crate::paxos::lease`]), and its end by a write or a release.
//!
//! Invariant: a round that is known to have lost its lease or its promises sends no write, so its client may retry.

use annulus_object::Clock;

use super::{Phase, Proposer, deadline_ms};
use crate::base::ids::NodeId;
use crate::base::mutation::{Mutation, mutated};
use crate::base::slab::Handle;
use crate::coordinator::compose::WriteRef;
use crate::coordinator::put::PutCommand;
use crate::data_plane::effect::Failure;
use crate::data_plane::event_context::{EventContext, Origin};
use crate::data_plane::message::{ForwardPut, Message};
use crate::paxos::acceptor::{Grant, acceptors};
use crate::paxos::lease::{lease_us, notify, transfer_us};

impl Proposer {
    /// Begins the lease, before the client is sent an object of this size.
    pub(super) fn hold(&mut self, context: &mut EventContext<'_>, object_bytes: usize) {
        let now_us = context.now.steady_us;
        match transfer_us(object_bytes) {
            Some(transfer_us) => {
                self.extend_lease(context, transfer_us);
                self.follow_lease(context);
            }
            None => context.common.leases.end_transfer(self.hash, now_us),
        }
        self.phase = Phase::Held;
        self.wake_us = now_us + self.hold_us(context);
        self.lost_promises.clear();
    }

    fn extend_lease(&self, context: &mut EventContext<'_>, transfer_us: u32) {
        let peer = match self.origin {
            Origin::Forward { from, .. } => from,
            Origin::Client(_) => self.through.unwrap_or(context.common.node),
        };
        context.common.leases.extend(self.hash, context.now.steady_us + u64::from(transfer_us), peer);
    }

    /// Adds the time by which the key's lease was extended to this round's timeouts, here and at its client's node.
    pub(super) fn follow_lease(&mut self, context: &mut EventContext<'_>) {
        let until_us = context.common.leases.extended_until_us(self.hash);
        let Some(until_us) = until_us.filter(|until_us| *until_us > self.extended_to_us) else { return };
        // Only time that has passed is added: a transfer may end early.
        let passed_us = until_us.min(context.now.steady_us);
        let added_us = passed_us.saturating_sub(self.extended_to_us);
        let lease_end_us = passed_us + lease_us(context);
        self.extended_to_us = passed_us;
        match self.phase {
            Phase::Held => self.wake_us = self.wake_us.max(passed_us + self.hold_us(context)),
            Phase::Writing | Phase::Validating => {}
            _ if mutated(Mutation::WaitersIgnoreLease) => {}
            Phase::Done | Phase::Queued | Phase::Again | Phase::Asking | Phase::Waiting => {
                // If the holder has died, this round prepares when the lease ends.
                let prepared_us = lease_end_us + context.common.limits.reroute_after_us + 2 * context.round_trip_us();
                self.late_us = self.late_us.max(prepared_us);
                self.deadline_us = (self.deadline_us + added_us).max(prepared_us);
                self.wake_us = self.deadline_us.min(self.late_us);
                if let Origin::Forward { from, .. } = self.origin
                    && context.common.leases.is_own(self.hash)
                {
                    let transfer_us = u32::try_from(until_us - passed_us).unwrap_or(u32::MAX);
                    notify(context, from, self.partition, &Message::LeaseExtended { hash: self.hash, transfer_us });
                }
            }
        }
    }

    /// Whether the round holds its key. After a pause the lease may be over although its timer has not fired yet.
    pub(crate) fn has_lease(&mut self, context: &mut EventContext<'_>) -> bool {
        if self.phase != Phase::Held {
            return false;
        }
        self.follow_lease(context);
        context.now.steady_us < self.wake_us
    }

    /// The clock of the dot that its write will have, if the round is prepared and this node knows its ballot.
    pub(crate) fn held_ballot(&self) -> Option<Clock> {
        if self.phase == Phase::Held { self.ballot.map(|ballot| ballot.clock) } else { None }
    }

    /// Whether a write is this round's, and not a late one of its sender's previous round. In every version the request id
    /// of a forwarded write follows that of its prepare.
    pub(crate) fn expects_write(&self, origin: Origin) -> bool {
        let (Origin::Forward { request: prepare, .. }, Origin::Forward { request, .. }) = (self.origin, origin) else {
            return true;
        };
        Handle::of_request(prepare).is_some_and(|prepare| prepare.renewed().request() == request)
    }

    /// Starts the lease anew, after a transfer that takes up to `transfer_us`.
    pub(crate) fn renew_lease(&self, context: &mut EventContext<'_>, id: Handle, transfer_us: u32) {
        assert!(self.phase == Phase::Held, "only a prepared round has a lease");
        self.extend_lease(context, transfer_us);
        if let Some(acceptor) = self.through {
            return notify(context, acceptor, self.partition, &Message::RenewLease { hash: self.hash, transfer_us });
        }
        if mutated(Mutation::RenewalSkipsPromises) {
            return;
        }
        let ballot = self.ballot.expect("it was prepared");
        // If a higher ballot was promised here, the write is refused before it is sent.
        if context.common.acceptor.give((&*context.store, context.now.unix_ms), self.hash, ballot).is_err() {
            return;
        }
        let message = self.write_prepare(context, id, ballot);
        for acceptor in self.other_acceptors(context) {
            context.send(acceptor, self.partition, &message);
        }
    }

    /// Announces a large write to its receivers. The messages of the key's next rounds will wait behind it.
    pub(crate) fn announce_write(&self, context: &mut EventContext<'_>, id: Handle, bytes: usize) {
        let Some(transfer_us) = transfer_us(bytes) else { return };
        if self.through.is_some() {
            return self.renew_lease(context, id, transfer_us);
        }
        self.extend_lease(context, transfer_us);
        for acceptor in self.other_acceptors(context) {
            notify(context, acceptor, self.partition, &Message::LeaseExtended { hash: self.hash, transfer_us });
        }
    }

    pub(super) fn other_acceptors(&self, context: &EventContext<'_>) -> impl Iterator<Item = NodeId> + use<> {
        let own = context.common.node;
        acceptors(context, self.partition, self.quorum.n).into_iter().filter(move |acceptor| *acceptor != own)
    }

    /// Notes that an acceptor may refuse the write, and ends the round if too few are left.
    pub(super) fn on_promise_lost(&mut self, context: &EventContext<'_>, acceptor: NodeId) {
        if !self.lost_promises.contains(&acceptor) {
            self.lost_promises.push(acceptor);
        }
        let others = self.other_acceptors(context).filter(|other| !self.lost_promises.contains(other));
        if 1 + others.count() < self.needed() {
            self.phase = Phase::Done;
        }
    }

    /// Handles a message that has not left this node. Returns true if the round's timer should fire now.
    pub(crate) fn on_unsent(&mut self, context: &mut EventContext<'_>, id: Handle, to: NodeId) -> bool {
        if self.phase != Phase::Writing {
            return self.on_unreachable(to);
        }
        // The write is the only message with this request id.
        self.send_release(context, id);
        self.fail(context, Failure::Busy);
        true
    }

    /// Ends the round and returns the ballot for the client's write; `None` if the write has to be forwarded too.
    pub(crate) fn hand_over(
        &mut self,
        context: &mut EventContext<'_>,
        write: &WriteRef<'_>,
        has_room: bool,
    ) -> Option<Grant> {
        assert!(self.phase == Phase::Held, "accept follows a successful prepare");
        let grant = if self.through.is_some() {
            let grant = self.own_grant(context, write)?;
            if !has_room {
                return None;
            }
            grant
        } else {
            let extended_until_us =
                transfer_us(write.bytes()).and_then(|_| context.common.leases.extended_until_us(self.hash));
            Grant {
                ballot: self.ballot.expect("it was prepared"),
                mark: self.mark,
                extended_until_us,
                queued_at: None,
                base: None,
            }
        };
        self.phase = Phase::Done;
        Some(grant)
    }

    /// Forwards the write to the acceptor that holds the round. It is never resent: a silent acceptor may have executed
    /// it.
    pub(crate) fn write_through(
        &mut self,
        context: &mut EventContext<'_>,
        id: Handle,
        command: &PutCommand<'_>,
        number: u64,
    ) {
        let acceptor = self.through.expect("the round was forwarded");
        assert!(self.phase == Phase::Held, "a round is written once");
        self.phase = Phase::Writing;
        self.origin = command.origin;
        self.deadline_us = command.deadline_us;
        self.options = command.options;
        self.wake_us = self.deadline_us;
        self.waiting.clear();
        self.waiting.push(acceptor);
        context.common.acceptor.note_forwarded(self.hash);
        let mut seen = Vec::new();
        command.write.context.expect("a client writes what it has read").encode(&mut seen);
        let put = Message::ForwardPut(ForwardPut {
            number,
            hash: self.hash,
            key: &self.key,
            write: command.write.wanted,
            context: Some(&seen),
            own_last: None,
            own_is_alone: false,
            quorum: command.quorum,
            deadline_ms: deadline_ms(context, self.deadline_us),
            is_claimed: true,
        });
        let message = context.write_message(self.partition, id.request(), &put);
        context.wait_for(acceptor, id.request(), None);
        context.send(acceptor, self.partition, &message);
    }

    /// Ends the round because the client writes nothing, or the forwarding node has abandoned it.
    pub(crate) fn release(&mut self, context: &mut EventContext<'_>, id: Handle) {
        if self.phase == Phase::Held {
            self.phase = Phase::Done;
            context.common.leases.end_transfer(self.hash, context.now.steady_us);
            self.send_release(context, id);
        } else if self.origin.is_forward() {
            self.fail(context, Failure::NotCoordinating);
        }
    }

    pub(super) fn send_release(&self, context: &mut EventContext<'_>, id: Handle) {
        if let Some(acceptor) = self.through {
            let message = context.write_message(self.partition, id.request(), &Message::Release { hash: self.hash });
            context.send(acceptor, self.partition, &message);
        }
    }
}
