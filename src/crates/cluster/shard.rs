//! The entry point of one core's data plane (Dynamo, DeCandia et al. 2007): events in, effects out, no I/O.
//!
//! The shard only dispatches. `coordinator` runs reads and writes or forwards them, `paxos` runs CASPaxos rounds,
//! `replica` serves remote coordinators and does hinted handoff, and `anti_entropy` compares replicas.
//!
//! Invariant: all state is bounded. Beyond its limits the shard refuses requests; it never drops an acknowledged write.

mod carts;
mod conditional;
mod forwarded;
mod locks;
mod messages;
mod silent_peers;
mod writes;

use annulus_object::{Actor, Clock, Context, Database, Fullness};

use crate::anti_entropy::exchange::{DirtyPairs, Exchanges, Taking};
use crate::anti_entropy::pair_status::{PairFact, PairFacts};
use crate::base::budget::{Budget, FULL_SHARE};
use crate::base::counters::Counters;
use crate::base::ids::{ClientToken, NodeId, Session, StoreToken};
use crate::base::limits::Limits;
use crate::base::mutation::{Mutation, mutated};
use crate::base::slab::{Handle, Kind};
use crate::coordinator::compose::WriteRef;
use crate::coordinator::forward::once::Once;
use crate::coordinator::get::GetCommand;
use crate::coordinator::large_reads::{self, LargeReads};
use crate::coordinator::put::{PutCommand, Repetition};
use crate::coordinator::read_resolver::Nodes;
use crate::coordinator::requests::Requests;
use crate::coordinator::write_batches::WriteBatches;
use crate::data_plane::avoided_nodes::AvoidedNodes;
use crate::data_plane::cut_off::RequestOptions;
use crate::data_plane::dot_assignment::DotAssigner;
use crate::data_plane::effect::{Effect, Effects};
use crate::data_plane::event::{Event, Get, Now, Put, Quorum, StoreFailure};
use crate::data_plane::event_context::{Common, EventContext, HybridTime, Origin, client_share};
use crate::data_plane::fullness::FullnessReports;
use crate::data_plane::latency::Latencies;
use crate::data_plane::local_versions::LocalVersions;
use crate::data_plane::message::{Refusal, WriteOutcome, asked_by};
use crate::data_plane::retry_budget::RetryBudget;
use crate::data_plane::store::Store;
use crate::data_plane::suspicion::Suspicion;
use crate::gc::clocks::MemberClocks;
use crate::gc::eviction::HorizonAnnouncer;
use crate::gc::horizon::Horizons;
use crate::paxos::acceptor::{Acceptor, promises_needed};
use crate::paxos::drain::{self, Drain};
use crate::paxos::lease::Leases;
use crate::placement::route::Routes;
use crate::rebalance::handoff::Rebalancer;
use crate::replica::Replica;
use crate::replica::hinted_handoff::Hints;
use forwarded::origin;

/// How long a node leaves Paxos proposals to others after its demotion has ended. All nodes know of the end by then,
/// so they return to it at the same moment, and a key never has two proposers.
const DEMOTION_TAIL_US: u64 = 1_000_000;

/// The startup parameters of a core's data plane.
#[derive(Debug, Clone)]
pub struct Start {
    /// This node.
    pub node: NodeId,
    /// Identifies this run of this core; never reused.
    pub session: Session,
    /// The actor of an earlier run, if this run keeps assigning dots with it; `None` if the incarnation is new. The
    /// earlier run may have dropped hints that it coordinated as a fallback, so this run requests a new incarnation
    /// before it assigns a dot as a fallback (rule S4).
    pub earlier_actor: Option<Actor>,
    /// Limits on work in flight.
    pub limits: Limits,
}

/// The data plane of one core.
pub struct Shard {
    common: Common,
    parts: Parts,
}

struct Parts {
    requests: Requests,
    replica: Replica,
    hints: Hints,
    exchanges: Exchanges,
    clocks: MemberClocks,
    horizons: Horizons,
    eviction: HorizonAnnouncer,
    once: Once,
    /// Scratch space for the context of a forwarded write.
    context: Context,
}

impl Shard {
    /// Creates an idle shard.
    #[must_use]
    pub fn new(start: Start) -> Self {
        let limits = start.limits;
        limits.assert_valid();
        let parts = Parts {
            requests: Requests::new(&limits),
            replica: Replica::new(limits.replica_operations_max),
            hints: Hints::new(limits.hints_in_flight_max),
            exchanges: Exchanges::new(&limits),
            clocks: MemberClocks::default(),
            horizons: Horizons::new(),
            eviction: HorizonAnnouncer::default(),
            once: Once::new(limits.forwarders_max),
            context: Context::default(),
        };
        let common = Common {
            node: start.node,
            session: start.session,
            counters: Counters::default(),
            dots: DotAssigner::new(start.node, start.earlier_actor),
            acceptor: Acceptor::default(),
            leases: Leases::default(),
            drain: Drain::default(),
            large_reads: LargeReads::new(),
            write_batches: WriteBatches::new(&limits),
            just_stored: Vec::new(),
            contentions: Default::default(),
            awaits_clocks: false,
            client_requests_max: client_share(limits.requests_max),
            cluster_time: Default::default(),
            silent_acceptors: Nodes::new(),
            repairs: Budget::new(limits.read_repairs_per_second),
            background_share: FULL_SHARE,
            peer_requests: 0,
            clock: HybridTime::default(),
            silent: AvoidedNodes::default(),
            suspicion: Suspicion::new(limits.serves_cut_off),
            shrunk_writes: 0,
            fullness: FullnessReports::default(),
            latencies: Latencies::default(),
            demoted_until_us: 0,
            request_bytes: 0,
            retry_budget: RetryBudget::default(),
            dirty: DirtyPairs::default(),
            rebalancer: Rebalancer::default(),
            taking: Taking::new(&limits),
            pair_facts: PairFacts::default(),
            held: LocalVersions::default(),
            limits,
        };
        Self { common, parts }
    }

    /// Handles one event and appends to `effects`. The caller executes them before the next event.
    #[inline]
    pub fn handle(
        &mut self,
        now: Now,
        event: Event<'_>,
        store: &mut dyn Store,
        routes: &dyn Routes,
        effects: &mut Effects,
    ) {
        self.handle_with(now, event, RequestOptions::default(), store, routes, effects);
    }

    /// Like [`Shard::handle`], with options for a client's request.
    pub fn handle_with(
        &mut self,
        now: Now,
        event: Event<'_>,
        options: RequestOptions,
        store: &mut dyn Store,
        routes: &dyn Routes,
        effects: &mut Effects,
    ) {
        let before = effects.list().len();
        self.common.just_stored.clear();
        let context = &mut EventContext { now, store, routes, effects, common: &mut self.common };
        // Queued commands continue after this event, which may report that an earlier write was not stored.
        let mut lines = self.parts.requests.lines();
        let mut is_release = matches!(event, Event::Release { .. });
        match event {
            Event::Put(put) => self.parts.on_put(context, &put, options),
            Event::Get(get) => self.parts.on_get(context, &get, options, false),
            Event::HotGet(get) => self.parts.on_get(context, &get, options, true),
            Event::Claim(get) => self.parts.on_prepare(context, &get, options, false),
            Event::PrepareToDelete(get) => self.parts.on_prepare(context, &get, options, true),
            Event::ClaimedPut { claim: proposer, put } => {
                self.parts.on_accept(context, Origin::Client(proposer), &command_of(&put, options))
            }
            Event::Release { claim: proposer, hash } => {
                self.parts.requests.on_release(context, Origin::Client(proposer), hash)
            }
            Event::Message { from, bytes } => is_release = self.parts.on_message(context, from, bytes),
            Event::Unreachable { peer } => self.parts.on_unreachable(context, peer),
            Event::Unsent { to, message } => self.parts.on_unsent(context, to, message),
            Event::Stored { token, result } => self.parts.on_stored(context, token, result),
            Event::Loaded { token, home: _, key, hash, object } => {
                self.parts.on_loaded(context, token, (key, hash), object);
            }
            Event::RecordsRead { token, records, next } => {
                self.parts.exchanges.on_records_read(context, token, (records, next));
            }
            Event::RecordsTaken { token, is_taken } => self.parts.exchanges.on_records_taken(context, token, is_taken),
            Event::ClockKept => self.parts.resume_promises(context),
            Event::TurnEnds => self.parts.send_batches(context),
            Event::Tick => self.parts.on_tick(context),
            Event::Liveness { node, up: true } => {
                context.common.silent.remove(node);
                self.parts.requests.hurry();
                self.parts.hints.on_up(context, node);
            }
            Event::Liveness { node, up: false } => {
                context.common.suspicion.has_lost_member = true;
                self.parts.on_unreachable(context, node);
            }
        }
        if is_release {
            // A release assigns no dot, so there is no store result to wait for.
            lines = self.parts.requests.lines();
        }
        self.parts.end_event(context, lines);
        debug_assert!(are_answered_once(&context.effects.list()[before..]), "a client is answered once");
    }

    /// Handles the success of several stores, such as those of one commit, as one [`Event::Stored`].
    pub fn handle_stored(
        &mut self,
        now: Now,
        tokens: &[StoreToken],
        store: &mut dyn Store,
        routes: &dyn Routes,
        effects: &mut Effects,
    ) {
        self.common.just_stored.clear();
        let context = &mut EventContext { now, store, routes, effects, common: &mut self.common };
        let lines = self.parts.requests.lines();
        for token in tokens {
            self.parts.on_stored(context, *token, Ok(()));
        }
        self.parts.end_event(context, lines);
    }

    /// The node's time, in Unix milliseconds: the wall clock of `now`, unless that is far from the time on which a
    /// majority of members last agreed.
    #[must_use]
    pub fn judge_time(&self, now: Now) -> u64 {
        self.parts.clocks.time(now)
    }

    /// Takes a reading of the machine's clocks, and returns the node's time. A driver that calls this at the start of
    /// each iteration passes that time with the iteration's events, so that dots and ballots use it.
    #[inline]
    pub fn read_clocks(&mut self, now: Now) -> u64 {
        self.parts.clocks.read(now, &mut self.common)
    }

    /// Whether the core waits for the members' clocks, after its start or a step of its wall clock.
    #[must_use]
    pub fn awaits_clocks(&self) -> bool {
        self.common.awaits_clocks
    }

    /// Whether a majority of members has agreed on the node's time since the core started.
    #[must_use]
    pub fn is_time_confirmed(&self) -> bool {
        self.parts.clocks.is_confirmed()
    }

    /// By how many milliseconds each member's wall clock was ahead of the local one when it last replied to a probe.
    pub fn clock_skews_ms(&self) -> impl Iterator<Item = (NodeId, i64)> {
        self.parts.clocks.skews_ms()
    }

    /// The time that the clocks of a majority of members have reached, in Unix milliseconds, once it is known.
    #[must_use]
    pub fn cluster_time_ms(&self, now: Now) -> Option<u64> {
        self.common.cluster_time.at(now)
    }

    /// Whether this core allows the node to keep assigning dots with this actor after a restart (rule S4).
    #[must_use]
    pub fn may_keep_actor(&self, actor: Actor) -> bool {
        self.common.dots.may_keep_actor(actor)
    }

    /// Sets the share of time for hinted handoff, anti-entropy and catch-up, in thousandths. It is 1,000 at first, and 0
    /// pauses them.
    pub fn set_background_share(&mut self, per_mille: u64) {
        self.common.background_share = per_mille;
        self.parts.exchanges.set_share(per_mille);
    }

    /// The number of messages so far in which other nodes asked for reads or writes.
    #[must_use]
    pub fn peer_requests(&self) -> u64 {
        self.common.peer_requests
    }

    /// The counters so far.
    #[must_use]
    pub fn counters(&self) -> Counters {
        let incarnations_needed = self.common.dots.needed();
        let probations = self.common.latencies.probations;
        Counters { incarnations_needed, probations, ..self.common.counters }
    }

    /// The peers that this core has put on probation, ascending.
    pub fn on_probation(&self) -> impl Iterator<Item = NodeId> {
        self.common.latencies.on_probation()
    }

    /// The typical round trip to the peers when they are idle, in microseconds: at most 500 ms, and 0 while unknown.
    #[must_use]
    pub fn round_trip_us(&self) -> u64 {
        self.common.latencies.typical_us()
    }

    /// When a read or a prepare is next due to be hedged, if that is before `until_us`. Any event then does it, such as
    /// [`Event::TurnEnds`]. Other timers can wait for the next tick.
    #[must_use]
    pub fn next_due_us(&self, until_us: u64) -> Option<u64> {
        self.parts.requests.next_hedge_due_us(until_us)
    }

    /// The numbers of commands, replica operations and hints in flight.
    #[must_use]
    pub fn in_flight(&self) -> (usize, usize, usize) {
        (self.parts.requests.len(), self.parts.replica.len(), self.parts.hints.len())
    }

    /// Whether the shard should be given a new client command. An eighth of the capacity is reserved for continuing and
    /// forwarded commands. An acknowledged write uses capacity until its last copy is accounted for. There is no room
    /// while the core [awaits the members' clocks](Shard::awaits_clocks).
    #[must_use]
    #[inline(always)]
    pub fn has_room(&self) -> bool {
        self.parts.requests.len() < self.common.client_requests_max
            && self.common.request_bytes < client_share(self.common.limits.request_bytes_max)
    }

    /// Whether a key of a database other than 0 is in a Paxos round. Its write will carry the ballot, which may be
    /// assigned already, so a FLUSHDB must count it like a stored key.
    pub fn has_round_in_other_database(&self) -> bool {
        self.parts.requests.has_round(|name| Database::split(name).0 != Database::ZERO)
    }

    /// The fullness of the quorum that has answered a client's prepare. The client must write nothing that a node so full
    /// refuses: the acceptors store its write in any case.
    pub fn fullness_of_round(&mut self, prepare: ClientToken, hash: u128) -> Option<Fullness> {
        self.parts.requests.fullness_of_round(Origin::Client(prepare), hash)
    }

    /// The ballot that a client's prepare has won. The round's write gets a dot with this clock, and no other Paxos write does.
    /// `None` if the round has ended, or if its proposer runs an older release.
    pub fn ballot_of_round(&mut self, prepare: ClientToken, hash: u128) -> Option<Clock> {
        self.parts.requests.ballot_of_round(Origin::Client(prepare), hash)
    }

    /// Prefetches the acceptor state of keys whose Paxos messages or rounds follow. Affects only CPU caches.
    pub fn prefetch_promises(&self, hashes: impl Iterator<Item = u128>) {
        self.common.acceptor.prefetch(hashes);
    }

    /// Whether batched writes or digest reads are waiting for [`Event::TurnEnds`] to be sent.
    #[must_use]
    pub fn gathers_questions(&self) -> bool {
        self.common.write_batches.has_open() || self.parts.requests.has_open_digest_batches()
    }

    /// The number of anti-entropy exchanges in flight that this core started.
    #[must_use]
    pub fn exchanges_in_flight(&self) -> usize {
        self.parts.exchanges.len()
    }

    /// For a driver that starts no write before the same client's earlier reads and writes of its key have ended. A request
    /// then goes on retrying although other clients write its key.
    #[must_use]
    pub fn with_ordered_clients(mut self) -> Self {
        self.common.retry_budget.is_order_kept = true;
        self
    }

    /// Drains the CASPaxos rounds that a change from `routes` to `next` would leave in doubt. Repeat the call with the same
    /// `next` until it returns true, and then call [`Shard::follow`].
    pub fn drain_rounds(&mut self, now: Now, store: &mut dyn Store, routes: &dyn Routes, next: &dyn Routes) -> bool {
        let context =
            &mut EventContext { now, store, routes, effects: &mut Effects::default(), common: &mut self.common };
        drain::begin(context, next);
        let drain = &context.common.drain;
        let Parts { requests, replica, .. } = &self.parts;
        let has_accept = || requests.has_accept(drain) || replica.has_accept(drain) || drain::expects_accept(context);
        !drain.is_running(now.steady_us) || !has_accept() || mutated(Mutation::RoutesChangeMidRound)
    }

    /// Applies new routes; call it before any event that uses them. The node has processed this core's reports up to
    /// the number `decided`: see [`Effect::Report`].
    pub fn follow(
        &mut self,
        now: Now,
        decided: u64,
        store: &mut dyn Store,
        routes: &dyn Routes,
        effects: &mut Effects,
    ) {
        let context = &mut EventContext { now, store, routes, effects, common: &mut self.common };
        context.with_rebalancer(|rebalancer, context| rebalancer.follow(context, decided));
        context.common.drain.end();
        context.common.pair_facts.follow(routes);
        context.common.latencies.has_new_routes = true;
        self.parts.clocks.on_routes(context);
        self.parts.requests.hurry();
    }

    /// Rebalance progress: the numbers of partitions that this core is bootstrapping, and handing off.
    #[must_use]
    pub fn custody(&self) -> (usize, usize) {
        self.common.rebalancer.len()
    }

    /// Anti-entropy statistics, by partition and peer.
    pub fn pair_facts(&self) -> impl Iterator<Item = &PairFact> {
        self.common.pair_facts.iter()
    }

    /// For each hint target: the numbers of hints handed off and dropped, and of failed attempts, since this core has
    /// had hints for it.
    pub fn hint_targets(&self) -> impl Iterator<Item = (NodeId, u64, u64)> {
        self.parts.hints.targets()
    }

    /// Whether anti-entropy and rebalancing are idle on this core, and no replica is known to lack a write.
    #[must_use]
    pub fn has_no_repairs(&self) -> bool {
        self.parts.exchanges.is_idle() && self.common.dirty.len() == 0 && self.common.rebalancer.is_idle()
    }
}

impl Parts {
    /// Advances the key queues that were ready before the event, and fires the timers.
    #[inline]
    fn end_event(&mut self, context: &mut EventContext<'_>, lines: usize) {
        assert!(lines <= self.requests.lines(), "only the next event advances a queue (rule S2)");
        if lines > 0 {
            self.requests.move_up(context, lines);
        }
        self.requests.on_time(context);
    }

    /// `cargo xtask instructions` leaves it out by its name.
    #[inline(never)]
    fn on_tick(&mut self, context: &mut EventContext<'_>) {
        context.common.acceptor.begin(&*context.store, context.now.unix_ms);
        self.send_batches(context);
        self.requests.watch_writes(context);
        // The log write that was to persist the clock may have failed.
        self.resume_promises(context);
        self.requests.prune_leases(context);
        large_reads::on_tick(context);
        self.begin_large_reads(context);
        self.clocks.on_tick(context);
        context.probe_peers();
        self.watch_peers(context);
        if context.routes.is_demoted(context.common.node) {
            context.common.demoted_until_us = context.now.steady_us + DEMOTION_TAIL_US;
        }
        context.tick_fullness();
        self.eviction.on_tick(context);
        self.hints.on_tick(context);
        self.exchanges.on_tick(context);
        self.horizons.on_tick(context);
        context.with_rebalancer(Rebalancer::on_tick);
    }

    fn send_batches(&mut self, context: &mut EventContext<'_>) {
        context.seal_batches();
        self.requests.send_digest_batches(context);
    }

    fn on_put(&mut self, context: &mut EventContext<'_>, put: &Put<'_>, options: RequestOptions) {
        assert!(!put.is_repeatable || put.context.is_some(), "a blind write is carried out once");
        let is_repeatable = put.is_repeatable || (put.write.value.is_none() && put.context.is_some());
        // Under last-writer-wins a second execution would discard the writes since the first (rule S8).
        let is_repeatable = is_repeatable && !context.policy(put.key.bytes).is_lww();
        let repetition = if is_repeatable { Repetition::Allowed } else { Repetition::Forbidden };
        self.requests.on_put(context, &PutCommand { repetition, ..command_of(put, options) });
    }

    fn on_accept(&mut self, context: &mut EventContext<'_>, requester: Origin, command: &PutCommand<'_>) {
        assert!(command.write.context.is_some(), "a client writes what it has read");
        let quorum = context.shrink_write(&command.write.key, command.quorum, command.options).of_accept();
        self.requests.on_accept(context, requester, &PutCommand { quorum, ..*command });
    }

    fn on_prepare(&mut self, context: &mut EventContext<'_>, get: &Get<'_>, options: RequestOptions, deletes: bool) {
        let quorum = Quorum { pr: promises_needed(get.quorum), ..get.quorum };
        let Get { client, key, own_last, deadline_us, .. } = *get;
        let origin = Origin::Client(client);
        let command = GetCommand { origin, key, own_last, quorum, options, deadline_us, writes: 0 };
        self.requests.on_prepare(context, &command, deletes, None);
    }

    /// Retries the Paxos promises that wait for the store to persist its clock.
    fn resume_promises(&mut self, context: &mut EventContext<'_>) {
        self.replica.send_promises(context);
        self.requests.resume_promises();
    }

    fn on_get(&mut self, context: &mut EventContext<'_>, get: &Get<'_>, options: RequestOptions, is_hot: bool) {
        let origin = Origin::Client(get.client);
        let Get { key, own_last, quorum, deadline_us, .. } = *get;
        let writes = context.common.retry_budget.writes(key.hash);
        self.requests.on_get(
            context,
            &GetCommand { origin, key, own_last, quorum, options, deadline_us, writes },
            is_hot,
        );
    }

    fn on_unreachable(&mut self, context: &mut EventContext<'_>, node: NodeId) {
        context.avoid_for_writes(node);
        context.common.suspicion.on_unreachable(node);
        context.common.fullness.forget(node);
        context.common.large_reads.on_unreachable(node);
        context.common.latencies.on_unreachable(node);
        context.common.leases.on_unreachable(node, context.now.steady_us);
        self.requests.on_unreachable(context, node);
        self.hints.on_unreachable(context, node);
        self.exchanges.on_unreachable(context, node);
        self.horizons.on_unreachable(node);
    }

    /// Handles a message that was dropped for lack of send capacity. A peer that awaits a reply or anti-entropy data
    /// notices the loss by itself.
    fn on_unsent(&mut self, context: &mut EventContext<'_>, to: NodeId, message: &[u8]) {
        let Some((session, request)) = asked_by(message) else { return };
        large_reads::on_unsent(context, Origin::Forward { from: to, session, request });
        let Some(id) = Handle::of_request(request) else { return };
        if session != context.common.session {
            return;
        }
        match id.kind {
            Kind::Put | Kind::WriteBatch | Kind::Get | Kind::DigestBatch | Kind::Forward | Kind::Claim => {
                self.requests.on_unsent(context, id, to)
            }
            Kind::Handover => self.hints.on_outcome(context, id, to, WriteOutcome::Refused(Refusal::Busy)),
            Kind::Replica
            | Kind::ReplicaWrite
            | Kind::Exchange
            | Kind::Supply
            | Kind::CatchUp
            | Kind::Batch
            | Kind::Taking
            | Kind::Floor => {}
        }
    }

    #[inline(always)]
    fn on_stored(&mut self, context: &mut EventContext<'_>, token: StoreToken, result: Result<(), StoreFailure>) {
        // A refused write was never visible.
        if result == Err(StoreFailure::Unknown) {
            self.exchanges.on_store_failed(context);
        }
        let Some((id, part)) = Handle::of_token(token) else { return };
        match id.kind {
            Kind::Put => self.requests.on_stored(context, (id, part), result),
            Kind::ReplicaWrite => self.replica.on_stored(context, (id, part), result),
            Kind::Handover => self.hints.on_stored(context, id, result),
            Kind::Get
            | Kind::Forward
            | Kind::Exchange
            | Kind::Supply
            | Kind::CatchUp
            | Kind::Batch
            | Kind::Taking
            | Kind::Floor
            | Kind::Claim
            | Kind::Replica
            | Kind::WriteBatch
            | Kind::DigestBatch => {
                unreachable!("they store nothing that is waited for")
            }
        }
    }

    fn on_loaded(
        &mut self,
        context: &mut EventContext<'_>,
        token: StoreToken,
        key: (&[u8], u128),
        object: Option<&[u8]>,
    ) {
        let Some((id, _)) = Handle::of_token(token) else { return };
        match id.kind {
            Kind::Put | Kind::Get | Kind::Claim => self.requests.on_loaded(context, id, object),
            Kind::Replica => self.replica.on_loaded(context, id, object),
            Kind::Handover => self.hints.on_loaded(context, id, key, object),
            Kind::Supply => self.exchanges.on_loaded(context, id, key, object),
            Kind::Forward
            | Kind::Exchange
            | Kind::CatchUp
            | Kind::Batch
            | Kind::Taking
            | Kind::Floor
            | Kind::WriteBatch
            | Kind::ReplicaWrite
            | Kind::DigestBatch => {
                unreachable!("they read no objects")
            }
        }
    }
}

fn command_of<'a>(put: &Put<'a>, options: RequestOptions) -> PutCommand<'a> {
    let write = WriteRef {
        key: put.key,
        wanted: put.write,
        context: put.context,
        own: put.own_last,
        own_is_alone: put.own_is_alone,
    };
    let origin = Origin::Client(put.client);
    let quorum = put.quorum;
    let deadline_us = put.deadline_us;
    PutCommand { origin, write, quorum, options, deadline_us, repetition: Repetition::Forbidden, dot_range: None }
}

fn are_answered_once(effects: &[Effect]) -> bool {
    let answered = effects.iter().filter_map(|effect| match effect {
        Effect::Answer { client, .. } => Some(*client),
        _ => None,
    });
    answered.clone().enumerate().all(|(at, client)| !answered.clone().take(at).any(|before| before == client))
}
