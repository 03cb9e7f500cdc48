//! The context for handling one event: the time, the store, the routes, the effect list, and the state that a core's
//! requests share.
//!
//! Invariant: an avoided replica is still sent its writes; requests only do not wait for it.

use std::collections::VecDeque;

use annulus_object::keyspace::{Conflicts, Policy};
use annulus_object::{Clock, Dot, ObjectView};

use crate::anti_entropy::exchange::{DirtyPairs, Taking};
use crate::anti_entropy::pair_status::{PairFact, PairFacts};
use crate::base::budget::Budget;
use crate::base::counters::Counters;
use crate::base::feature::Feature;
use crate::base::ids::{ClientToken, Home, NodeId, PartitionId, RequestId, Session, StoreToken};
use crate::base::limits::{Limits, window_at};
use crate::base::mutation::{Mutation, mutated};
use crate::coordinator::large_reads::{self, LargeReads};
use crate::coordinator::read_resolver::Nodes;
use crate::coordinator::write_batches::WriteBatches;
use crate::data_plane::avoided_nodes::AvoidedNodes;
use crate::data_plane::dot_assignment::DotAssigner;
use crate::data_plane::effect::{Answer, Effect, Effects, Failure, Reach, Span};
use crate::data_plane::event::{Key, Now, Quorum};
use crate::data_plane::fullness::FullnessReports;
use crate::data_plane::latency::{Latencies, Rank, Timing};
use crate::data_plane::local_versions::LocalVersions;
use crate::data_plane::message::{ForwardOutcome, Header, Message, NotCarriedOut, Unverified, write_horizon};
use crate::data_plane::retry_budget::RetryBudget;
use crate::data_plane::store::Store;
use crate::data_plane::suspicion::Suspicion;
use crate::gc::clocks::ClusterTime;
use crate::paxos::Contention;
use crate::paxos::acceptor::Acceptor;
use crate::paxos::drain::Drain;
use crate::paxos::lease::Leases;
use crate::placement::route::{HealthyPartition, PreferenceList, Routes, split_replicas};
use crate::rebalance::handoff::Rebalancer;

/// The state that a core's requests share.
#[derive(Debug)]
pub(crate) struct Common {
    pub(crate) node: NodeId,
    pub(crate) session: Session,
    pub(crate) limits: Limits,
    pub(crate) counters: Counters,
    pub(crate) dots: DotAssigner,
    pub(crate) acceptor: Acceptor,
    pub(crate) leases: Leases,
    pub(crate) drain: Drain,
    pub(crate) large_reads: LargeReads,
    pub(crate) write_batches: WriteBatches,
    /// The keys that the current event has stored. The store shows those writes only from the next event on.
    pub(crate) just_stored: Vec<u128>,
    /// See [`crate::shard::Shard::next_contention`].
    pub(crate) contentions: VecDeque<(u128, Contention)>,
    /// The core has just started, or its wall clock has stepped, and it waits for the members' clocks (rule K2).
    pub(crate) awaits_clocks: bool,
    /// With this many requests in flight, the core takes no further command of a client.
    pub(crate) client_requests_max: usize,
    pub(crate) cluster_time: ClusterTime,
    /// Acceptors that have left a forwarded round unanswered, until they are heard from again. Rounds do not use
    /// `silent`: an acceptor that is merely slow would lose some nodes' rounds and keep others', and two proposers of a
    /// key put each other's writes in doubt.
    pub(crate) silent_acceptors: Nodes,
    pub(crate) repairs: Budget,
    /// The share of time that admission control grants to background work, in thousandths; 0 during its pauses.
    pub(crate) background_share: u64,
    /// Messages in which other nodes asked for reads or writes.
    pub(crate) peer_requests: u64,
    pub(crate) clock: HybridTime,
    /// Nodes that have timed out.
    pub(crate) silent: AvoidedNodes,
    /// The peers that answer no ping.
    pub(crate) suspicion: Suspicion,
    /// See [`crate::shard::Shard::shrunk_writes`].
    pub(crate) shrunk_writes: u64,
    /// The cores that are full.
    pub(crate) fullness: FullnessReports,
    /// The peers' round trips.
    pub(crate) latencies: Latencies,
    /// Until when this node leaves Paxos proposals to others because it is or was demoted.
    pub(crate) demoted_until_us: u64,
    /// Bytes held by requests in flight.
    pub(crate) request_bytes: usize,
    /// The budget for requests that wait for more nodes.
    pub(crate) retry_budget: RetryBudget,
    /// Replicas that are known to be stale.
    pub(crate) dirty: DirtyPairs,
    /// Partition bootstrap and handoff.
    pub(crate) rebalancer: Rebalancer,
    /// Batches of records that are being written to the disk.
    pub(crate) taking: Taking,
    /// Anti-entropy statistics.
    pub(crate) pair_facts: PairFacts,
    /// Scratch.
    pub(crate) held: LocalVersions,
}

impl Common {
    /// Begins or ends the wait for the members' clocks. By a wrong time a command could take a lock that has not expired,
    /// or write a value that has.
    pub(crate) fn await_clocks(&mut self, awaits: bool) {
        self.awaits_clocks = awaits;
        self.client_requests_max = if awaits { 0 } else { client_share(self.limits.requests_max) };
    }
}

/// The part of a capacity that new commands may use. An eighth is reserved for continuing and forwarded commands.
#[inline]
pub(crate) fn client_share(capacity: usize) -> usize {
    capacity - capacity / 8
}

/// Everything that a handler needs during one event.
pub(crate) struct EventContext<'a> {
    pub(crate) now: Now,
    pub(crate) store: &'a mut dyn Store,
    pub(crate) routes: &'a dyn Routes,
    pub(crate) effects: &'a mut Effects,
    pub(crate) common: &'a mut Common,
}

/// The requester that gets a command's reply.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Origin {
    /// A client of this node.
    Client(ClientToken),
    /// A node that forwarded its client's command.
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

    /// A partition that is [healthy](Routes::healthy), and that this core is not handing off.
    #[inline]
    pub(crate) fn healthy(&self, partition: PartitionId) -> Option<HealthyPartition<'a>> {
        if self.common.rebalancer.is_closed(partition) {
            return None;
        }
        self.routes.healthy(partition, self.common.node)
    }

    /// Whether this node is among the first `n` replicas of a partition.
    #[inline]
    pub(crate) fn is_replica(&self, partition: PartitionId, n: u8) -> bool {
        self.replicas(partition, n).contains(&self.common.node)
    }

    /// The replicas in the preference list.
    #[inline]
    pub(crate) fn replicas(&self, partition: PartitionId, n: u8) -> &'a [NodeId] {
        split_replicas(self.routes.owners(partition), n).0
    }

    /// Whether no peer has timed out lately, is suspected, or is known to be full. Nor is this core full.
    #[inline]
    pub(crate) fn has_no_trouble(&self) -> bool {
        self.common.silent.is_empty() && self.suspects().is_empty() && self.common.fullness.is_empty()
    }

    /// A request's quorum under these routes. It was chosen earlier or at another node, and the replication factor may
    /// have changed since, or a cluster with fewer members than that may have grown.
    #[inline]
    pub(crate) fn current_quorum(&self, quorum: Quorum) -> Quorum {
        self.routes.copies_instead_of(quorum.n).map_or(quorum, |copies| quorum.resized(copies))
    }

    /// The policy of a key, as far as this node knows it.
    #[inline(always)]
    pub(crate) fn policy(&self, key: &[u8]) -> &Policy {
        self.routes.keyspaces().policy(key)
    }

    /// Whether a read counts partial replicas, because a replica is down and the key is to be served anyway.
    pub(crate) fn trusts_partial(&self, partition: u16, key: &[u8]) -> bool {
        self.policy(key).serves_cut_off.unwrap_or(self.common.limits.serves_cut_off)
            && !self.routes.owners(partition).iter().all(|owner| self.is_reachable(*owner, key))
    }

    /// Whether a key that no reachable node has reads as absent: no replica is reachable, and the key's writes merge.
    pub(crate) fn starts_empty(&self, partition: u16, key: &[u8]) -> bool {
        let is_reachable = |replica: &NodeId| *replica == self.common.node || self.is_reachable(*replica, key);
        self.policy(key).conflicts == Conflicts::Merge && !self.routes.owners(partition).iter().any(is_reachable)
    }

    /// Whether a node is worth waiting for.
    pub(crate) fn is_usable(&self, node: NodeId) -> bool {
        node == self.common.node || (self.routes.is_up(node) && !self.is_avoided(node))
    }

    /// The size of a window of background requests that is `nearby` within a data centre.
    pub(crate) fn window(&self, nearby: usize) -> usize {
        window_at(nearby, self.round_trip_us())
    }

    /// The timeout for a reply in an anti-entropy exchange, a catch-up task or a GC horizon round.
    pub(crate) fn exchange_timeout_us(&self) -> u64 {
        self.common.limits.exchange_timeout_us + self.round_trip_us()
    }

    /// Whether a node has timed out recently, or is suspected.
    pub(crate) fn is_avoided(&self, node: NodeId) -> bool {
        self.common.silent.is_avoided(node, self.now.steady_us) || self.is_suspected(node)
    }

    /// Whether a node has timed out and is not yet known to have recovered.
    pub(crate) fn is_doubted(&self, node: NodeId) -> bool {
        self.common.silent.is_doubted(node, self.now.steady_us, &self.common.limits)
    }

    /// Whether a node replies, but late.
    pub(crate) fn is_slow(&self, node: NodeId) -> bool {
        self.common.silent.is_slow(node, self.now.steady_us, &self.common.limits) && !self.is_suspected(node)
    }

    /// Whether a node has demoted itself. For this node that lasts a little longer, until the others know of the end.
    pub(crate) fn is_demoted(&self, node: NodeId) -> bool {
        self.routes.is_demoted(node) || (node == self.common.node && self.now.steady_us < self.common.demoted_until_us)
    }

    /// The place of another node in the order in which replicas are asked.
    pub(crate) fn rank(&self, node: NodeId) -> Rank {
        self.common.latencies.rank(node, self.routes.is_demoted(node), self.now.steady_us)
    }

    /// The typical round trip to the peers, at most 500 ms; 0 while it is unknown.
    pub(crate) fn round_trip_us(&self) -> u64 {
        self.common.latencies.typical_us()
    }

    /// The time after which a request is rerouted from a node.
    pub(crate) fn timeout_us(&self, node: NodeId, timing: Timing) -> u64 {
        self.common.latencies.timeout_us(node, timing, &self.common.limits)
    }

    /// The same for a forwarded command, whose coordinator asks other nodes in turn.
    pub(crate) fn forward_timeout_us(&self, node: NodeId, timing: Timing) -> u64 {
        self.timeout_us(node, timing) + 2 * self.round_trip_us()
    }

    /// The time after which a read that waits for a node is hedged.
    pub(crate) fn hedge_after_us(&self, node: NodeId) -> u64 {
        self.common.latencies.hedge_after_us(node, &self.common.limits)
    }

    /// Whether the budget allows `reads` reads to be hedged now.
    pub(crate) fn take_hedges(&mut self, reads: usize) -> bool {
        let Common { latencies, counters, .. } = &mut *self.common;
        let is_granted = latencies.take_hedges(reads);
        *if is_granted { &mut counters.hedges } else { &mut counters.hedges_denied } += reads as u64;
        is_granted
    }

    /// Notes that a request waits for a node. It may serve as the node's probe and, with a `timing`, be timed.
    pub(crate) fn wait_for(&mut self, node: NodeId, request: RequestId, timing: Option<Timing>) {
        let Common { silent, latencies, limits, .. } = &mut *self.common;
        silent.on_asked(node, request, self.now.steady_us, || latencies.timeout_us(node, Timing::Write, limits));
        latencies.on_request(node, request, timing, self.now.steady_us);
    }

    /// No request waits for this node for a while.
    pub(crate) fn avoid(&mut self, node: NodeId) {
        self.common.silent.add(node, self.now.steady_us, &self.common.limits);
    }

    /// Avoids a node, and meanwhile sends its copies to fallbacks too.
    pub(crate) fn avoid_for_writes(&mut self, node: NodeId) {
        self.common.silent.add_for_writes(node, self.now.steady_us, &self.common.limits);
    }

    /// Whether a node was avoided for writes, and is not yet known to have recovered.
    pub(crate) fn has_missed_write(&self, node: NodeId) -> bool {
        self.common.silent.has_missed_write(node, self.now.steady_us, &self.common.limits)
    }

    /// Gives priority to anti-entropy with a replica that lacks a write for which no hint exists. If this node is that
    /// replica, it compares with all the others.
    pub(crate) fn note_dirty(&mut self, partition: PartitionId, node: NodeId) {
        let own = self.common.node;
        let is_meant = |owner: &NodeId| *owner != own && (node == own || *owner == node);
        for owner in self.routes.owners(partition).iter().copied().filter(is_meant) {
            let has_room = self.common.dirty.note(&self.common.limits, self.now, (partition, owner));
            self.common.counters.dirty_dropped += u64::from(!has_room);
        }
    }

    /// Schedules an anti-entropy exchange with another replica as soon as possible.
    pub(crate) fn compare_soon(&mut self, partition: PartitionId, node: NodeId) {
        let has_room = self.common.dirty.note_at_once(&self.common.limits, self.now, (partition, node));
        self.common.counters.dirty_dropped += u64::from(!has_room);
    }

    /// Runs `run` with both the rebalancer and this context borrowed mutably.
    pub(crate) fn with_rebalancer<T>(&mut self, run: impl FnOnce(&mut Rebalancer, &mut Self) -> T) -> T {
        let mut rebalancer = std::mem::take(&mut self.common.rebalancer);
        let result = run(&mut rebalancer, self);
        self.common.rebalancer = rebalancer;
        result
    }

    /// Whether this node is a serving replica or a non-serving holder of a partition.
    pub(crate) fn is_holder(&self, partition: PartitionId) -> bool {
        let node = self.common.node;
        self.routes.owners(partition).contains(&node) || self.routes.guests(partition).contains(&node)
    }

    /// Whether a node is a complete serving replica of a partition, by this node's routes.
    pub(crate) fn is_complete_replica(&self, partition: PartitionId, node: NodeId) -> bool {
        self.routes.is_complete_replica(partition, node)
    }

    /// Whether a node holds, may hold or is to hold data of a partition, by this node's routes.
    pub(crate) fn concerns(&self, partition: PartitionId, node: NodeId) -> bool {
        let routes = self.routes;
        let lists = [
            routes.owners(partition),
            routes.target_replicas(partition),
            routes.guests(partition),
            routes.ghosts(partition),
        ];
        lists.iter().any(|nodes| nodes.contains(&node))
    }

    /// Whether this node accepts replica writes for a partition.
    pub(crate) fn takes(&self, partition: PartitionId) -> bool {
        self.is_holder(partition) && !self.common.rebalancer.is_closed(partition)
    }

    /// Updates the anti-entropy statistics of a partition and peer.
    pub(crate) fn note_pair(&mut self, pair: (PartitionId, NodeId), note: impl FnOnce(&mut PairFact)) {
        if self.store.partition_from(pair.0) != Some(pair.0) {
            return;
        }
        self.common.pair_facts.note(pair, self.routes, note);
    }

    /// Encodes a message under this core's session. It may be sent to several nodes.
    pub(crate) fn write_message(&mut self, partition: PartitionId, request: RequestId, message: &Message<'_>) -> Span {
        self.encode(partition, self.common.session, request, message)
    }

    fn encode(&mut self, partition: PartitionId, session: Session, request: RequestId, message: &Message<'_>) -> Span {
        let header = self.header(partition, session, request);
        self.encode_with(&header, message)
    }

    /// The header of a message that is sent now.
    pub(crate) fn header(&mut self, partition: PartitionId, session: Session, request: RequestId) -> Header {
        let sent_ms = self.common.clock.read(self.now);
        Header { partition, session, request, fingerprint: self.routes.standing(partition).mark, sent_ms }
    }

    /// Encodes a message with its partition's eviction horizon.
    pub(crate) fn encode_with(&mut self, header: &Header, message: &Message<'_>) -> Span {
        let span = if self.routes.supports(Feature::PurgeTimes) {
            self.effects.write(|out| message.encode(header, out))
        } else {
            self.effects.write(|out| message.without_ends(&mut Vec::new()).encode(header, out))
        };
        debug_assert!(
            Unverified::new(self.effects.bytes(&span)).check(usize::MAX).is_ok(),
            "the other side would drop what it cannot read: {message:?}"
        );
        self.append_horizons(span, [header.partition])
    }

    /// Appends the eviction horizons of some partitions to the message that was encoded last (asserted).
    #[inline]
    pub(crate) fn append_horizons(
        &mut self,
        mut message: Span,
        partitions: impl IntoIterator<Item = PartitionId>,
    ) -> Span {
        for partition in partitions {
            let horizon = self.store.eviction_horizon(partition);
            if horizon > Clock::ZERO && !mutated(Mutation::HorizonNotShared) {
                let appended = self.effects.write(|out| write_horizon(partition, horizon, out));
                assert!(appended.start == message.end, "horizons follow their message");
                message.end = appended.end;
            }
        }
        message
    }

    /// Sends an encoded message.
    pub(crate) fn send(&mut self, to: NodeId, partition: PartitionId, message: &Span) {
        assert!(to != self.common.node, "this node's own copy does not travel: it would count twice");
        if message.len() > self.common.limits.message_bytes_max {
            self.common.counters.oversized += 1;
            return;
        }
        if self.common.write_batches.has_open() {
            self.seal_batch_before(to, partition);
        }
        self.effects.push(Effect::Send { to, partition, message: message.clone() });
    }

    /// Replies to another core's request.
    pub(crate) fn reply(&mut self, to: NodeId, asked: &Header, message: &Message<'_>) {
        let span = self.encode(asked.partition, asked.session, asked.request, message);
        self.send(to, asked.partition, &span);
    }

    /// Replies to a request about the keys of several partitions.
    pub(crate) fn reply_about(
        &mut self,
        to: NodeId,
        asked: &Header,
        message: &Message<'_>,
        partitions: impl Iterator<Item = PartitionId>,
    ) {
        let mut span = self.encode(asked.partition, asked.session, asked.request, message);
        if self.store.evicts() {
            span = self.append_horizons(span, partitions.filter(|partition| *partition != asked.partition));
        }
        self.send(to, asked.partition, &span);
    }

    /// Stores an object.
    #[inline(always)]
    pub(crate) fn store_copy_of(&mut self, token: StoreToken, home: Home, key: &Key<'_>, object: &[u8]) {
        let key_span = self.effects.write(|out| out.extend_from_slice(key.bytes));
        let object_span = self.effects.write(|out| out.extend_from_slice(object));
        self.store_object(token, home, key.hash, (key_span, object_span));
    }

    /// Stores an object whose bytes are in the effects already.
    #[inline(always)]
    pub(crate) fn store_object(&mut self, token: StoreToken, home: Home, hash: u128, (key, object): (Span, Span)) {
        assert!(!object.is_empty(), "a store merges an object, which is never empty");
        assert!(
            !matches!(home, Home::Hinted { target, .. } if target == self.common.node),
            "a hint for this node itself would never be delivered"
        );
        if let Home::Owned(partition) = home {
            self.common.rebalancer.on_taken(partition, self.now);
        }
        self.common.just_stored.push(hash);
        self.effects.push(Effect::Store { token, home, key, hash, object });
    }

    /// Reads a local object.
    pub(crate) fn load(&mut self, token: StoreToken, home: Home, key: &Key<'_>) {
        let span = self.effects.write(|out| out.extend_from_slice(key.bytes));
        self.effects.push(Effect::Load { token, home, key: span, hash: key.hash });
    }

    /// As [`Routes::reports_conflicts_to`], for a command's origin.
    pub(crate) fn reports_conflicts_to(&self, origin: Origin) -> bool {
        match origin {
            Origin::Client(_) => self.routes.supports(Feature::ConflictRules),
            Origin::Forward { from, .. } => self.routes.reports_conflicts_to(from),
        }
    }

    /// Replies that a write has met its quorum.
    #[inline(always)]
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

    /// Replies that a blind or Paxos write has met its quorum, but has concurrent versions, the newest being `newest`.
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

    /// Replies with the result of a read.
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

    /// Replies that a command was refused, or that its outcome is unknown.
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
            Failure::NotCoordinating | Failure::OutOfMemory | Failure::DiskFull => {}
        }
        let is_unknown_to =
            |node| failure.fullness().is_some() && !self.routes.supports_with(node, Feature::FullnessReports);
        match origin {
            Origin::Client(client) => self.effects.push(Effect::Answer { client, answer: Answer::Failed(failure) }),
            Origin::Forward { from, .. } if failure == Failure::NotCoordinating || is_unknown_to(from) => {
                let why = NotCarriedOut::NotCoordinating;
                self.answer_forward(origin, partition, ForwardOutcome::NotCarriedOut(why));
            }
            Origin::Forward { .. } => self.answer_forward(origin, partition, ForwardOutcome::Failed(failure)),
        }
    }

    /// Replies to the node that forwarded a command.
    pub(crate) fn answer_forward(&mut self, origin: Origin, partition: PartitionId, outcome: ForwardOutcome<'_>) {
        let Origin::Forward { from, session, request } = origin else {
            unreachable!("clients of this node get effects");
        };
        let span = self.encode(partition, session, request, &Message::ForwardReply(outcome));
        self.send(from, partition, &span);
        large_reads::on_answered(self, origin);
    }
}

/// This core's hybrid clock: never behind its wall clock or any peer's clock that it has seen, and always advancing.
/// Used only for deadlines; dots have their own clock.
///
/// Messages carry whole milliseconds, which begin at different moments on each node. With millisecond state, two clocks
/// would push each other forward by up to 1 ms per message. With microsecond state, none passes the leading clock.
#[derive(Debug, Default)]
pub(crate) struct HybridTime {
    /// The offset from this node's steady clock to the leading wall clock.
    ahead_us: u64,
    /// The last value read.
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
