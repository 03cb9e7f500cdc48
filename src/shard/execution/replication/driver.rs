//! Drives this core's part of the replication protocol. Events go in. Effects on the store are carried out at once;
//! messages and replies are sent at the end of the event-loop iteration.
//!
//! ```text
//! command, message, completion, time ──▶ tell ──▶ Shard ──▶ effects ─┬─▶ store: at once, in their order (rule S2)
//!                                                                    └─▶ peers, clients: at the end of the iteration
//! ```
//!
//! Invariant: effects on the store are carried out before the next event goes in, and all effects before the core
//! sleeps.

use annulus_cluster::base::counters::Counters;
use annulus_cluster::base::ids::{ClientToken, Home, NodeId, StoreToken};
use annulus_cluster::data_plane::cut_off::RequestOptions;
use annulus_cluster::data_plane::effect::Effect;
use annulus_cluster::data_plane::event::{Event, Key, Now, Put, Quorum};
use annulus_cluster::paxos::OwnCopy;
use annulus_cluster::placement::route::Routes;
use annulus_engine::Disk;
use annulus_object::{Dot, ObjectView};
use annulus_replica_store::Ended;

use super::Replication;
use crate::node::core_map::CoreMap;
use crate::node::shared::control_inbox::ToControl;
use crate::peers::Channel;
use crate::peers::core_inbox::PeerCore;
use crate::shard::core::{Core, Surroundings};
use crate::shard::execution::protocol_requests::Basis;
use crate::shard::execution::request::Target;
use crate::shard::execution::{Answers, Applied, Execution, cache_loan};

/// The interval between protocol ticks.
const TICK_US: u64 = 10_000;
/// Maximum bytes of effects that wait for the end of an iteration.
const EFFECT_BYTES_MAX: usize = 1 << 20;
/// An effect buffer of this size takes no further event. Its offsets have 32 bits, and one packet of pipelined reads can
/// produce more than 4 GiB of replies.
const BUFFER_BYTES_MAX: usize = 8 << 20;
/// A larger buffer is not kept for reuse.
const KEPT_BYTES_MAX: usize = 2 * EFFECT_BYTES_MAX;

impl<D: Disk> Execution<D> {
    /// The protocol's counters.
    pub fn protocol_counters(&self) -> Counters {
        self.replication.shard.counters()
    }

    /// Whether this core allows the node's next run to keep assigning dots under the current actor.
    pub fn may_keep_actor(&self) -> bool {
        self.replication.shard.may_keep_actor(self.engine().present_actor())
    }

    /// The numbers of partitions that this core is bootstrapping, and handing off.
    pub fn custody(&self) -> (usize, usize) {
        self.replication.shard.custody()
    }

    /// Passes an event to the protocol.
    #[inline]
    pub fn tell(&mut self, core: &Core, event: Event<'_>) {
        self.tell_with(core, event, RequestOptions::default());
    }

    /// The same for a client's request with options.
    pub(in crate::shard::execution) fn tell_with(&mut self, core: &Core, event: Event<'_>, options: RequestOptions) {
        let now = core.protocol_now();
        let Replication { shard, effects, carried, .. } = &mut self.replication;
        if core.tracer.is_recording() {
            core.tracer.on_event(&event, core.precise_ns() / 1000);
        }
        shard.handle_with(now, event, options, &mut self.store, &*core.cluster.view.routes, effects);
        if core.tracer.is_recording() {
            core.tracer.on_effects(effects, *carried, core.precise_ns() / 1000);
        }
        self.carry_out_stores(now);
    }

    /// This node's object of a key, if a command may run on it without a prepare phase.
    #[inline]
    pub(in crate::shard::execution) fn read_if_free(
        &mut self,
        core: &Core,
        key: &Key<'_>,
        quorum: Quorum,
    ) -> Option<Vec<u8>> {
        let Replication { shard, own_copy, .. } = &mut self.replication;
        own_copy.clear();
        let routes = &*core.cluster.view.routes;
        let is_free = shard.read_if_free(core.protocol_now(), key, quorum, &mut self.store, routes, own_copy);
        is_free.then(|| std::mem::take(own_copy))
    }

    /// Whether [`Execution::read_if_free`] is likely to return an object.
    #[inline]
    pub(in crate::shard::execution) fn is_free(&mut self, core: &Core, key: &Key<'_>, quorum: Quorum) -> bool {
        self.replication.shard.is_free(core.protocol_now(), key, quorum, &mut self.store, &*core.cluster.view.routes)
    }

    /// This node's object of a transaction's key, with what this node knows about the object.
    #[inline]
    pub(in crate::shard::execution) fn read_for_lock(
        &mut self,
        cluster: &Surroundings,
        now: Now,
        target: Target<'_>,
    ) -> Option<(Vec<u8>, OwnCopy)> {
        let quorum = cluster.quorum(target.options.consistency, target.policy);
        let mut object = Vec::new();
        let routes = &*cluster.view.routes;
        let known =
            self.replication.shard.read_for_lock(now, &target.key, quorum, &mut self.store, routes, &mut object)?;
        Some((object, known))
    }

    /// Sends the write of a CASPaxos round.
    pub(in crate::shard::execution) fn accept(
        &mut self,
        core: &Core,
        basis: Basis,
        put: Put<'_>,
        options: RequestOptions,
    ) {
        match basis {
            Basis::Prepared(claim) => self.tell_with(core, Event::ClaimedPut { claim, put }, options),
            Basis::OwnCopy(base) => self.accept_if_unchanged(core, &put, base, options),
        }
    }

    /// Sends the write of a command that has run on this node's own copy, whose version was `base`.
    pub(in crate::shard::execution) fn accept_if_unchanged(
        &mut self,
        core: &Core,
        put: &Put<'_>,
        base: Option<Dot>,
        options: RequestOptions,
    ) {
        let now = core.protocol_now();
        let Replication { shard, effects, carried, .. } = &mut self.replication;
        shard.accept_if_unchanged(now, (put, base), options, &mut self.store, &*core.cluster.view.routes, effects);
        if core.tracer.is_recording() {
            core.tracer.on_event(&Event::ClaimedPut { claim: put.client, put: *put }, core.precise_ns() / 1000);
            core.tracer.on_effects(effects, *carried, core.precise_ns() / 1000);
        }
        self.carry_out_stores(now);
    }

    /// Carries out the store part of the new effects.
    fn carry_out_stores(&mut self, now: Now) {
        let Replication { effects, carried, .. } = &mut self.replication;
        let store = &mut self.store;
        assert!(*carried <= effects.list().len(), "effects are cleared only when all were carried out");
        for effect in &effects.list()[*carried..] {
            match effect {
                Effect::Store { token, home, key, hash, object } => {
                    let key = Key { bytes: effects.bytes(key), partition: home.partition(), hash: *hash };
                    if let Home::Owned(_) = home {
                        self.observers.on_applied(&key, Applied::Replicated(effects.bytes(object)));
                    }
                    store.store(*token, *home, &key, effects.bytes(object), now);
                }
                Effect::Load { token, home, key, hash } => {
                    let key = Key { bytes: effects.bytes(key), partition: home.partition(), hash: *hash };
                    store.load(*token, *home, &key);
                }
                Effect::Forget { home, key, hash, dot } => {
                    let key = Key { bytes: effects.bytes(key), partition: home.partition(), hash: *hash };
                    // A version that could not be dropped is handed off again.
                    store.forget(*home, &key, *dot);
                }
                Effect::Drop { partition } => store.drop_partition(*partition),
                Effect::ReadRecords { token, partition, from } => store.read_records(*token, *partition, *from),
                Effect::TakeRecords { token, partition, records } => {
                    self.observers.tracking.reporter.on_ingesting(*token, *partition);
                    store.take_records(*token, *partition, effects.bytes(records));
                }
                Effect::Send { .. }
                | Effect::Answer { .. }
                | Effect::Dirty { .. }
                | Effect::Report { .. }
                | Effect::NeedIncarnation => {}
            }
        }
        *carried = effects.list().len();
        if effects.byte_count() > BUFFER_BYTES_MAX {
            let full = self.replication.take_buffer();
            self.replication.full.push_back(full);
        }
    }

    /// Passes the store's completed operations to the protocol, or to the standalone commands that wait for them.
    pub fn take_ended(&mut self, core: &mut Core, answers: &mut impl Answers) {
        self.store.take_events(core.protocol_now());
        let mut bytes = std::mem::take(&mut self.replication.loaded);
        while let Some(ended) = self.store.next_ended(&mut bytes) {
            if let Ended::Stored { token, result: Ok(()) } = ended
                && !core.tracer.is_recording()
            {
                self.tell_stored(core, token);
                continue;
            }
            if let Ended::Taken { token, .. } = ended {
                self.observers.tracking.reporter.on_ingested(token);
            }
            if let Some(event) = ended.event(&bytes) {
                self.tell(core, event);
                continue;
            }
            match ended {
                Ended::Records { token, records, next } => {
                    self.tell(core, Event::RecordsRead { token, records: records.as_deref(), next });
                }
                Ended::Engine(event) => self.on_engine_event(core, answers, event),
                Ended::NeedIncarnation => core.outbox.needs_incarnation = true,
                Ended::ReadOnly => {
                    tracing::error!(core = core.number, "this core is read-only: its disk fails to write");
                }
                Ended::Stored { .. } | Ended::Loaded { .. } | Ended::Taken { .. } | Ended::ClockKept => {
                    unreachable!("the protocol was told")
                }
            }
        }
        if bytes.object.capacity() <= KEPT_BYTES_MAX {
            self.replication.loaded = bytes;
        }
    }

    /// Passes a successful store to the protocol, together with those that directly follow it.
    fn tell_stored(&mut self, core: &Core, first: StoreToken) {
        let now = core.protocol_now();
        let Replication { shard, effects, stored, .. } = &mut self.replication;
        stored.clear();
        stored.push(first);
        self.store.take_stored(stored);
        shard.handle_stored(now, stored, &mut self.store, &*core.cluster.view.routes, effects);
        self.carry_out_stores(now);
    }

    /// Leaves standalone mode. Other nodes may now hold data of these partitions, so the engine no longer sets its own
    /// GC horizon.
    pub fn join_others(&mut self) {
        self.store.engine_mut().join_others();
    }

    /// Drains the Paxos rounds that the `next` routes would leave in doubt. Returns true once that is done.
    pub(in crate::shard) fn drain_rounds(&mut self, core: &Core, next: &dyn Routes) -> bool {
        self.replication.shard.drain_rounds(core.protocol_now(), &mut self.store, &*core.cluster.view.routes, next)
    }

    /// Passes a new view's placement and replica states to the protocol. Call it before any other event of that view.
    pub fn follow(&mut self, core: &Core) {
        let now = core.protocol_now();
        let view = &core.cluster.view;
        let decided = view.decided.get(usize::from(core.number)).copied().unwrap_or(0);
        let Replication { shard, effects, .. } = &mut self.replication;
        shard.follow(now, decided, &mut self.store, &*view.routes, effects);
        self.carry_out_stores(now);
    }

    /// Extends the lease of a prepared round, and the deadlines of the rounds that wait for it.
    pub(in crate::shard::execution) fn renew_lease(&mut self, core: &Core, prepare: ClientToken, hash: u128) {
        let Replication { shard, effects, .. } = &mut self.replication;
        shard.renew_lease(core.protocol_now(), prepare, hash, &mut self.store, &*core.cluster.view.routes, effects);
        self.carry_out_stores(core.protocol_now());
    }

    /// Ends a prepared round, and answers `token` with whether its read still holds.
    pub(in crate::shard::execution) fn validate_round(
        &mut self,
        core: &Core,
        prepare: ClientToken,
        token: ClientToken,
        hash: u128,
    ) {
        let Replication { shard, effects, .. } = &mut self.replication;
        let now = core.protocol_now();
        shard.validate_round(now, prepare, token, hash, &mut self.store, &*core.cluster.view.routes, effects);
        self.carry_out_stores(now);
    }

    /// Gives an object to the nodes that answer the next read of its key.
    pub(in crate::shard::execution) fn repair(&mut self, core: &Core, key: &Key<'_>, object: ObjectView<'_>) {
        let Replication { shard, effects, .. } = &mut self.replication;
        shard.repair(core.protocol_now(), key, object, &mut self.store, &*core.cluster.view.routes, effects);
        self.carry_out_stores(core.protocol_now());
    }

    /// Ticks the protocol if a tick is due, and returns whether it did.
    pub fn maybe_tick_protocol(&mut self, core: &Core) -> bool {
        let now_us = core.now_us();
        let has_work = !core.cluster.is_standalone() || !self.replication.is_idle();
        assert!(now_us >= self.replication.last_tick_us, "the steady clock never goes back");
        let ticks = has_work && now_us - self.replication.last_tick_us >= TICK_US;
        if ticks {
            self.replication.last_tick_us = now_us;
            self.tell(core, Event::Tick);
        } else if has_work && self.replication.shard.next_due_us(now_us).is_some() {
            self.tell(core, Event::TurnEnds);
        }
        ticks
    }

    /// Carries out the pending effects early if they have grown large.
    pub fn maybe_carry_out(&mut self, core: &mut Core, answers: &mut impl Answers) {
        if self.replication.effects.byte_count() > EFFECT_BYTES_MAX || !self.replication.full.is_empty() {
            self.carry_out(core, answers);
        }
    }

    /// Starts the commands that are ready, then sends messages and replies until no effect is left.
    pub fn carry_out(&mut self, core: &mut Core, answers: &mut impl Answers) {
        loop {
            self.resume_queues(core, answers);
            self.continue_purge(core);
            self.run_records(core);
            self.begin_batches(core, answers);
            if self.replication.shard.gathers_questions() {
                self.tell(core, Event::TurnEnds);
            }
            self.replication.suspects.follow(core, &self.replication.shard);
            if self.replication.is_carried_out() {
                while let Some((hash, contention)) = self.replication.shard.next_contention() {
                    self.transactions.on_contention(&mut self.tasks, hash, contention);
                }
                return;
            }
            // Answers let further commands start, which adds new effects.
            let mut done = self.replication.full.pop_front().unwrap_or_else(|| self.replication.take_buffer());
            if !core.cluster.is_standalone() {
                for (hash, object) in done.written_objects() {
                    self.cart_cache.insert(hash, object, core.now_us());
                }
            }
            for effect in done.list() {
                match effect {
                    Effect::Send { to, partition, message } => {
                        self.send_to_peer(core, answers, (*to, *partition), done.bytes(message));
                    }
                    Effect::Answer { client, answer } => self.on_answer(core, answers, (*client, answer), &done),
                    Effect::NeedIncarnation => core.outbox.needs_incarnation = true,
                    // The protocol itself tracks what anti-entropy has to repair.
                    Effect::Dirty { .. } => {}
                    Effect::Report { partition, finding, mark, number } => core.tell_control(ToControl::Report {
                        core: core.number,
                        number: *number,
                        partition: *partition,
                        mark: *mark,
                        finding: *finding,
                    }),
                    Effect::Store { .. }
                    | Effect::Load { .. }
                    | Effect::Forget { .. }
                    | Effect::Drop { .. }
                    | Effect::ReadRecords { .. }
                    | Effect::TakeRecords { .. } => {}
                }
            }
            if done.byte_count() <= KEPT_BYTES_MAX {
                done.clear();
                self.replication.spare = done;
            }
        }
    }

    fn send_to_peer(
        &mut self,
        core: &Core,
        answers: &mut impl Answers,
        (to, partition): (NodeId, u16),
        message: &[u8],
    ) {
        let member = core.cluster.view.member(to);
        let cores = member.and_then(|member| member.announced.as_ref()).map(|announced| announced.cores);
        let (Some(member), Some(cores)) = (member, cores) else {
            // The node has not announced itself yet.
            return self.tell(core, Event::Unreachable { peer: to });
        };
        let peer = PeerCore { node: to, core: CoreMap::core_among(partition, core.map.partitions(), cores) };
        cache_loan::on_message(core, self, message);
        if !answers.send(core, peer, member.address, Channel::Data, message) {
            self.tell(core, Event::Unsent { to, message });
        }
    }
}
