//! What every part of the shard works with while one event is handled: the time, the store, the ring, the list of effects, and
//! what the requests of a core share.
//!
//! Invariant: a node that is avoided is still sent what it owns; it is only not waited for.

use annulus_object::{Dot, ObjectView};

use crate::anti_entropy::exchange::{DirtyPairs, Taking};
use crate::anti_entropy::pair_status::{PairFact, PairFacts};
use crate::base::budget::Budget;
use crate::base::counters::Counters;
use crate::base::ids::{ClientToken, Home, NodeId, PartitionId, RequestId, Session, StoreToken};
use crate::base::limits::Limits;
use crate::base::mutation::{Mutation, mutated};
use crate::coordinator::read_resolver::Nodes;
use crate::data_plane::avoided_nodes::AvoidedNodes;
use crate::data_plane::dot_assignment::DotAssigner;
use crate::data_plane::effect::{Answer, Effect, Effects, Failure, Reach, Span};
use crate::data_plane::event::{Key, Now};
use crate::data_plane::local_versions::LocalVersions;
use crate::data_plane::message::{ForwardOutcome, Header, Message, NotCarriedOut, Unverified};
use crate::data_plane::retry_budget::RetryBudget;
use crate::data_plane::store::Store;
use crate::paxos::acceptor::Acceptor;
use crate::placement::route::{PreferenceList, Routes};
use crate::rebalance::handoff::Rebalancer;

/// What the requests of a core share.
#[derive(Debug)]
pub(crate) struct Common {
    pub(crate) node: NodeId,
    pub(crate) session: Session,
    pub(crate) limits: Limits,
    pub(crate) counters: Counters,
    pub(crate) dots: DotAssigner,
    pub(crate) promises: Acceptor,
    /// The core has just begun, and most members have not told it the time yet.
    pub(crate) awaits_clocks: bool,
    /// Guards that have left a claim unanswered, until they are heard again. Claims do not go by `silent`: a guard that is only slow would
    /// lose some nodes' claims and keep others, and two coordinators of a key put each other's writes in doubt.
    pub(crate) silent_acceptors: Nodes,
    pub(crate) repairs: Budget,
    pub(crate) clock: HybridTime,
    /// Nodes that did not answer.
    pub(crate) silent: AvoidedNodes,
    /// Bytes that requests under way hold.
    pub(crate) request_bytes: usize,
    /// Of these requests, those that wait until more nodes answer.
    pub(crate) retry_budget: RetryBudget,
    /// Owners that are known to lack something.
    pub(crate) dirty: DirtyPairs,
    /// Partitions that this node is to have all of, or none.
    pub(crate) rebalancer: Rebalancer,
    /// Records that come to the disk in batches.
    pub(crate) taking: Taking,
    /// What is remembered of exchanges.
    pub(crate) pair_facts: PairFacts,
    /// Scratch.
    pub(crate) held: LocalVersions,
}

/// One event's work.
pub(crate) struct EventContext<'a> {
    pub(crate) now: Now,
    pub(crate) store: &'a mut dyn Store,
    pub(crate) routes: &'a dyn Routes,
    pub(crate) effects: &'a mut Effects,
    pub(crate) common: &'a mut Common,
}

/// What waits for a command's end.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Origin {
    /// A client of this node.
    Client(ClientToken),
    /// A node that passed on what its client asked.
    Forward { from: NodeId, session: Session, request: RequestId },
}

impl Default for Origin {
    fn default() -> Self {
        Self::Client(ClientToken(0))
    }
}

impl Origin {
    pub(crate) const fn is_forward(self) -> bool {
        matches!(self, Self::Forward { .. })
    }
}

impl<'a> EventContext<'a> {
    /// The nodes that are asked for a key of this partition, in order.
    pub(crate) fn preference_list(&self, partition: PartitionId, n: u8) -> PreferenceList<'a> {
        PreferenceList::new(self.routes, partition, n)
    }

    /// Whether a read goes on with partial replicas, because an owner is down and this node is to serve all the same.
    pub(crate) fn trusts_partial(&self, partition: u16) -> bool {
        self.common.limits.serves_cut_off
            && !self.routes.owners(partition).iter().all(|owner| self.routes.is_up(*owner))
    }

    /// Whether a node is worth waiting for.
    pub(crate) fn is_usable(&self, node: NodeId) -> bool {
        node == self.common.node || (self.routes.is_up(node) && !self.is_avoided(node))
    }

    /// Whether a node did not answer a short while ago.
    pub(crate) fn is_avoided(&self, node: NodeId) -> bool {
        self.common.silent.is_avoided(node, self.now.steady_us)
    }

    /// Whether a node did not answer, and it is not known yet that it does again.
    pub(crate) fn is_doubted(&self, node: NodeId) -> bool {
        self.common.silent.is_doubted(node, self.now.steady_us, &self.common.limits)
    }

    /// Whether a node answers, but late.
    pub(crate) fn is_slow(&self, node: NodeId) -> bool {
        self.common.silent.is_slow(node, self.now.steady_us, &self.common.limits)
    }

    /// Whether a node has kept a read waiting a short while ago.
    pub(crate) fn was_late(&self, node: NodeId) -> bool {
        self.common.silent.was_late(node, self.now.steady_us)
    }

    /// A node keeps a read waiting, not long enough to be avoided.
    pub(crate) fn note_late(&mut self, node: NodeId) {
        self.common.silent.note_late(node, self.now.steady_us, &self.common.limits);
    }

    /// A request waits for a node, as long as it is not silent.
    pub(crate) fn wait_for(&mut self, node: NodeId, request: RequestId) {
        self.common.silent.on_asked(node, request, self.now.steady_us, &self.common.limits);
    }

    /// No request waits for this node for a while.
    pub(crate) fn avoid(&mut self, node: NodeId) {
        self.common.silent.add(node, self.now.steady_us, &self.common.limits);
    }

    /// An owner lacks a write, and no node keeps a hint of it: the exchange with that owner comes before others. If this node is
    /// the one that lacks the write, any other owner may have it.
    pub(crate) fn note_dirty(&mut self, partition: PartitionId, node: NodeId) {
        let own = self.common.node;
        let is_meant = |owner: &NodeId| *owner != own && (node == own || *owner == node);
        for owner in self.routes.owners(partition).iter().copied().filter(is_meant) {
            let has_room = self.common.dirty.note(&self.common.limits, self.now, (partition, owner));
            self.common.counters.dirty_dropped += u64::from(!has_room);
        }
    }

    /// This node begins to compare a partition with another owner as soon as it may.
    pub(crate) fn compare_soon(&mut self, partition: PartitionId, node: NodeId) {
        let has_room = self.common.dirty.note_at_once(&self.common.limits, self.now, (partition, node));
        self.common.counters.dirty_dropped += u64::from(!has_room);
    }

    /// Lets the keeper of partitions do something that takes a turn.
    pub(crate) fn with_custody<T>(&mut self, run: impl FnOnce(&mut Rebalancer, &mut Self) -> T) -> T {
        let mut rebalancer = std::mem::take(&mut self.common.rebalancer);
        let result = run(&mut rebalancer, self);
        self.common.rebalancer = rebalancer;
        result
    }

    /// Whether this node has some of a partition as an owner has it, or shall.
    pub(crate) fn is_holder(&self, partition: PartitionId) -> bool {
        let node = self.common.node;
        self.routes.owners(partition).contains(&node) || self.routes.guests(partition).contains(&node)
    }

    /// Whether a node is an owner that has all of a partition, as far as this one knows.
    pub(crate) fn is_complete_replica(&self, partition: PartitionId, node: NodeId) -> bool {
        self.routes.is_complete_replica(partition, node)
    }

    /// Whether a node has some of a partition or shall, as far as this one knows.
    pub(crate) fn concerns(&self, partition: PartitionId, node: NodeId) -> bool {
        let routes = self.routes;
        let lists =
            [routes.owners(partition), routes.heirs(partition), routes.guests(partition), routes.ghosts(partition)];
        lists.iter().any(|nodes| nodes.contains(&node))
    }

    /// Whether this node takes what owners are sent.
    pub(crate) fn takes(&self, partition: PartitionId) -> bool {
        self.is_holder(partition) && !self.common.rebalancer.is_closed(partition)
    }

    /// Remembers something of comparing a partition with another node.
    pub(crate) fn note_pair(&mut self, pair: (PartitionId, NodeId), note: impl FnOnce(&mut PairFact)) {
        if self.store.partition_from(pair.0) != Some(pair.0) {
            return;
        }
        self.common.pair_facts.note(pair, self.routes, note);
    }

    /// Writes a message of this core's own; it may be sent to several.
    pub(crate) fn write_message(&mut self, partition: PartitionId, request: RequestId, message: &Message<'_>) -> Span {
        self.encode(partition, self.common.session, request, message)
    }

    fn encode(&mut self, partition: PartitionId, session: Session, request: RequestId, message: &Message<'_>) -> Span {
        let sent_ms = self.common.clock.read(self.now);
        let fingerprint = self.routes.standing(partition).mark;
        let header = Header { partition, session, request, fingerprint, sent_ms };
        let span = self.effects.write(|out| match self.routes.knows_ends() {
            true => message.encode(&header, out),
            false => message.without_ends(&mut Vec::new()).encode(&header, out),
        });
        debug_assert!(
            Unverified::new(self.effects.bytes(&span)).check(usize::MAX).is_ok(),
            "the other side would drop what it cannot read: {message:?}"
        );
        span
    }

    /// Sends a message that was written.
    pub(crate) fn send(&mut self, to: NodeId, partition: PartitionId, message: &Span) {
        assert!(to != self.common.node, "this node's own copy does not travel: it would count twice");
        if message.len() > self.common.limits.message_bytes_max {
            self.common.counters.oversized += 1;
            return;
        }
        self.effects.push(Effect::Send { to, partition, message: message.clone() });
    }

    /// Answers what another core asked.
    pub(crate) fn reply(&mut self, to: NodeId, asked: &Header, message: &Message<'_>) {
        let span = self.encode(asked.partition, asked.session, asked.request, message);
        self.send(to, asked.partition, &span);
    }

    /// Stores an object whose bytes are in the effects already.
    pub(crate) fn store_object(&mut self, token: StoreToken, home: Home, hash: u128, (key, object): (Span, Span)) {
        assert!(!object.is_empty(), "a store merges an object, which is never empty");
        assert!(
            !matches!(home, Home::Hinted { target, .. } if target == self.common.node),
            "a hint for this node itself would be handed to nobody"
        );
        if let Home::Owned(partition) = home {
            self.common.rebalancer.on_taken(partition, self.now);
        }
        self.effects.push(Effect::Store { token, home, key, hash, object });
    }

    /// Reads an object of this node.
    pub(crate) fn load(&mut self, token: StoreToken, home: Home, key: &Key<'_>) {
        let span = self.effects.write(|out| out.extend_from_slice(key.bytes));
        self.effects.push(Effect::Load { token, home, key: span, hash: key.hash });
    }

    /// A write is kept as asked.
    pub(crate) fn answer_written(
        &mut self,
        (origin, partition): (Origin, PartitionId),
        dot: Dot,
        is_alone: bool,
        context: &[u8],
    ) {
        match origin {
            Origin::Client(client) => {
                let context = self.effects.write(|out| out.extend_from_slice(context));
                let answer = Answer::Written { dot, is_alone, context };
                self.effects.push(Effect::Answer { client, answer });
            }
            Origin::Forward { .. } => {
                self.answer_forward(origin, partition, ForwardOutcome::Written { dot, is_alone, context });
            }
        }
    }

    /// A blind or Paxos write is kept as asked, beside versions of which `newest` is the newest.
    pub(crate) fn answer_written_beside(
        &mut self,
        (origin, partition): (Origin, PartitionId),
        dot: Dot,
        context: &[u8],
        newest: Dot,
    ) {
        match origin {
            Origin::Client(client) => {
                self.common.counters.conflicts += 1;
                let context = self.effects.write(|out| out.extend_from_slice(context));
                self.effects.push(Effect::Answer { client, answer: Answer::WrittenBeside { dot, context, newest } });
            }
            Origin::Forward { .. } => {
                self.answer_forward(origin, partition, ForwardOutcome::WrittenBeside { dot, context, newest });
            }
        }
    }

    /// A key was read.
    pub(crate) fn answer_found(&mut self, (origin, partition): (Origin, PartitionId), object: &[u8], reach: Reach) {
        debug_assert!(object.is_empty() || ObjectView::check(object).is_ok(), "a client gets a whole object");
        self.common.counters.stale_possible += u64::from(reach.is_stale_possible());
        match origin {
            Origin::Client(client) => {
                let object = self.effects.write(|out| out.extend_from_slice(object));
                let answer = Answer::Found { object, reach };
                self.effects.push(Effect::Answer { client, answer });
            }
            Origin::Forward { .. } => {
                self.answer_forward(origin, partition, ForwardOutcome::Found { reach, object });
            }
        }
    }

    /// A command was refused, or its end is not known.
    pub(crate) fn answer_failed(&mut self, (origin, partition): (Origin, PartitionId), failure: Failure) {
        let is_wrong = mutated(Mutation::InDoubtAsNoReplicas) && failure == Failure::InDoubt;
        let failure = if is_wrong { Failure::NoReplicas } else { failure };
        let counters = &mut self.common.counters;
        match failure {
            Failure::NoReplicas => counters.no_replicas += 1,
            Failure::InDoubt => counters.in_doubt += 1,
            Failure::ReadTimeout => counters.read_timeouts += 1,
            Failure::TooManySiblings => counters.siblings_refused += 1,
            Failure::TooLarge => counters.oversized += 1,
            Failure::Busy => counters.busy += 1,
            Failure::NotCoordinating => {}
        }
        match origin {
            Origin::Client(client) => self.effects.push(Effect::Answer { client, answer: Answer::Failed(failure) }),
            Origin::Forward { .. } if failure == Failure::NotCoordinating => {
                let why = NotCarriedOut::NotCoordinating;
                self.answer_forward(origin, partition, ForwardOutcome::NotCarriedOut(why));
            }
            Origin::Forward { .. } => self.answer_forward(origin, partition, ForwardOutcome::Failed(failure)),
        }
    }

    /// Tells the node that passed a command on.
    pub(crate) fn answer_forward(&mut self, origin: Origin, partition: PartitionId, outcome: ForwardOutcome<'_>) {
        let Origin::Forward { from, session, request } = origin else {
            unreachable!("clients of this node get effects");
        };
        let span = self.encode(partition, session, request, &Message::ForwardReply(outcome));
        self.send(from, partition, &span);
    }
}

/// The hybrid clock of this core: never behind its wall clock, nor behind any node that it has heard of, and always moving.
/// For deadlines only; stamps have their own.
///
/// What is told are whole milliseconds, and nodes' milliseconds begin at different moments. Kept in milliseconds, two clocks
/// that talk would drive each other on, by up to one with every message; kept in microseconds none passes the one most ahead.
#[derive(Debug, Default)]
pub(crate) struct HybridTime {
    /// How far the wall clock that is most ahead is ahead of this node's steady clock.
    ahead_us: u64,
    /// What was read last.
    last_ms: u64,
}

impl HybridTime {
    /// The time, in Unix milliseconds.
    pub(crate) fn read(&mut self, now: Now) -> u64 {
        self.observe(now.unix_ms, now);
        let unix_ms = (now.steady_us + self.ahead_us) / 1000;
        assert!(
            unix_ms >= self.last_ms,
            "with a clock that goes back, a write could be carried out after its deadline (rule S8)"
        );
        self.last_ms = unix_ms;
        unix_ms
    }

    /// Takes note of another node's time.
    pub(crate) fn observe(&mut self, unix_ms: u64, now: Now) {
        self.ahead_us = self.ahead_us.max(unix_ms.saturating_mul(1000).saturating_sub(now.steady_us));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clocks_that_are_right_stay_right_however_often_they_talk() {
        let (mut ours, mut theirs) = (HybridTime::default(), HybridTime::default());
        let now = |true_us: u64, offset_us: u64| Now { unix_ms: true_us / 1000, steady_us: true_us - offset_us };
        for true_us in (1_000_000..2_000_000).step_by(70) {
            let told = ours.read(now(true_us, 333));
            theirs.observe(told, now(true_us + 35, 777));
            let told = theirs.read(now(true_us + 35, 777));
            ours.observe(told, now(true_us + 70, 333));
            assert_eq!(told, (true_us + 35) / 1000);
        }
    }

    #[test]
    fn a_clock_follows_the_one_most_ahead_and_goes_on() {
        let mut clock = HybridTime::default();
        let now = |steady_us| Now { unix_ms: 5_000, steady_us };
        clock.observe(9_000, now(1_000_000));
        clock.observe(7_000, now(1_000_000));
        assert_eq!(clock.read(now(1_000_000)), 9_000);
        assert_eq!(clock.read(now(1_250_000)), 9_250, "a wall clock that stands still does not stop it");
    }
}
