//! Anti-entropy with Merkle trees (Dynamo, DeCandia et al. 2007, section 4.7): two replicas of a partition compare
//! their trees, and each receives the objects that it lacks.
//!
//! ```text
//! initiator                                     peer replica
//! root hash at a cutoff epoch      ──────────►  equal: done
//! hashes (sums) of differing nodes ◄─────────►  64 children each, level by level
//! keys of differing leaves         ◄─────────►  with their versions, message by message
//! objects that the peer lacks      ──────────►  merged there, as repairs
//! hashes of keys that it lacks     ──────────►  objects come back, as repairs
//! ```
//!
//! Unlike Dynamo's, the trees are compared at a cutoff epoch (`cut`). That excludes the writes of the latest epochs,
//! which may still be in flight, so healthy replicas compare equal under load. Versions are compared in their current
//! state. The outcome is a merge, so no unseen version is ever removed and stale findings are harmless.
//!
//! Bootstrap and handoff need a stronger guarantee before a replica counts as complete or may drop its data: see
//! `catch_up`.
//!
//! `schedule` picks the next pair of replicas, `comparison` walks one tree, `answers` is the peer's side, `supply`
//! sends objects, `batches` sends raw disk records, and `damage` requests the objects of damaged records. All work is
//! bounded by a [`Budget`] or by a limit on operations in flight.
//!
//! Invariant: an exchange either reports failure or gives each side the versions that it lacked of the differing keys.
//! An exchange never causes a hint to be dropped (rule S5).

use annulus_object::Clock;

use crate::base::budget::Budget;
use crate::base::feature::Feature;
use crate::base::ids::{NodeId, PartitionId, StoreToken};
use crate::base::limits::{Limits, WINDOW_GROWTH_MAX};
use crate::base::mutation::{Mutation, mutated};
use crate::base::slab::{Handle, Kind, Slab};
use crate::base::timers::Timers;
use crate::data_plane::event::Now;
use crate::data_plane::event_context::EventContext;
use crate::data_plane::message::{
    ExchangeMessage, ExchangeRefusal, HashList, Header, KeyList, Message, SumList, write_hash, write_key,
};
use crate::data_plane::store::Versions;

mod answers;
mod batches;
mod catch_up;
mod comparison;
mod damage;
mod schedule;
mod supply;

pub(crate) use answers::cut_of;
use answers::{Answers, refusal, refuse};
use batches::Batches;
pub(crate) use batches::Taking;
use catch_up::CatchUp;
use comparison::{Comparison, has_more, lacks};
use damage::DamageRepair;
pub(crate) use schedule::DirtyPairs;
use schedule::Schedule;
use supply::Supply;

/// The cutoff lags the current epoch by this many epochs, so every write up to it has had a full epoch to arrive.
const CUT_LAG: u64 = 2;

/// The budgets get this many times the background share. Catch-up tasks time out on a peer that supplies them slowly,
/// and until they end a partition has fewer complete replicas.
const SHARE_WEIGHT: u64 = 4;

/// The current epoch.
pub(crate) fn epoch_of(now: Now, limits: &Limits) -> u64 {
    now.unix_ms >> limits.exchange_epoch_bits
}

/// The largest clock that a cutoff epoch includes.
pub(crate) fn end_of(cut: u64, limits: &Limits) -> Clock {
    let next_ms = (cut + 1).saturating_mul(1 << limits.exchange_epoch_bits);
    Clock::from_raw(Clock::from_unix_ms(next_ms, 0).raw().saturating_sub(1)).expect("it is below a clock")
}

/// Returns `cut`, unless a deliberate bug disables the cutoff.
fn cut_in_use(cut: u64) -> u64 {
    if mutated(Mutation::ExchangeIgnoresCut) { u64::MAX } else { cut }
}

/// Removes tombstones at or below the GC horizon, which may have arrived late, from the tree. Returns whether there
/// were any.
pub(crate) fn leaves_out(context: &mut EventContext<'_>, partition: PartitionId) -> bool {
    let floor = context.store.floor(partition);
    floor > Clock::ZERO && context.store.leave_out(partition, floor)
}

/// Whether this replica has acknowledged a version up to `up_to` that its tree still lacks. Its root then proves
/// nothing: the hint that delivered the version may already be dropped, so no hint watermark protects it either (rule
/// F9).
pub(crate) fn has_unwritten(context: &EventContext<'_>, partition: PartitionId, up_to: Clock) -> bool {
    context.store.has_unwritten(partition, up_to) && !mutated(Mutation::FloorOverUnwritten)
}

/// All exchanges of a core.
pub(crate) struct Exchanges {
    schedule: Schedule,
    comparisons: Slab<Comparison>,
    timers: Timers,
    catch_ups: Slab<CatchUp>,
    task_timers: Timers,
    answers: Answers,
    supply: Supply,
    batches: Batches,
    damage: DamageRepair,
    sums: Budget,
    keys: Budget,
    /// Scratch buffers.
    own_sums: Vec<u64>,
    own_keys: Vec<(u128, Versions)>,
    other: Versions,
    wanted: Vec<u8>,
    lacking: Vec<u128>,
    gone: Vec<u8>,
}

impl Exchanges {
    pub(crate) fn new(limits: &Limits) -> Self {
        Self {
            schedule: Schedule::default(),
            comparisons: Slab::new(Kind::Exchange, limits.exchanges_max * WINDOW_GROWTH_MAX),
            timers: Timers::new(),
            catch_ups: Slab::new(Kind::CatchUp, limits.errands_max),
            task_timers: Timers::new(),
            answers: Answers::default(),
            supply: Supply::new(limits),
            batches: Batches::new(limits),
            damage: DamageRepair::default(),
            sums: Budget::new(limits.exchange_sums_per_second),
            keys: Budget::new(limits.exchange_keys_per_second),
            own_sums: Vec::new(),
            own_keys: Vec::new(),
            other: Versions::default(),
            wanted: Vec::new(),
            lacking: Vec::new(),
            gone: Vec::new(),
        }
    }

    /// Scales the budgets by the share of time for background work.
    pub(crate) fn set_share(&mut self, share: u64) {
        for budget in [&mut self.sums, &mut self.keys, &mut self.supply.budget] {
            budget.set_share(share.saturating_mul(SHARE_WEIGHT));
        }
    }

    /// The number of exchanges and catch-up tasks in flight.
    pub(crate) fn len(&self) -> usize {
        self.comparisons.len() + self.catch_ups.len()
    }

    /// Whether no exchange is in flight and no object or batch waits to be sent.
    pub(crate) fn is_idle(&self) -> bool {
        self.len() == 0 && self.supply.is_idle() && self.batches.is_idle()
    }

    /// Fails exchanges that timed out, resumes throttled ones, and starts those that are due.
    pub(crate) fn on_tick(&mut self, context: &mut EventContext<'_>) {
        let limits = &context.common.limits;
        let epoch = epoch_of(context.now, limits);
        let bits = limits.exchange_epoch_bits;
        context.store.open_epoch(epoch, bits);
        while let Some(slot) = self.timers.pop_due(context.now.steady_us) {
            if let Some(handle) = self.comparisons.at(slot) {
                self.fail(context, handle);
            }
        }
        self.supply.go_on(context);
        self.on_catch_ups_tick(context);
        self.damage.on_tick(context);
        for slot in 0..self.comparisons.slots() {
            let Some(handle) = self.comparisons.at(slot) else { continue };
            if self.comparisons.get(handle).is_some_and(|comparison| comparison.waits) {
                self.go_on(context, handle);
            }
        }
        while self.comparisons.len() < context.window(context.common.limits.exchanges_max)
            && self.sums.has_any(context.now)
        {
            if !self.begin(context) {
                break;
            }
        }
    }

    /// Starts the next exchange; returns false if none is due.
    fn begin(&mut self, context: &mut EventContext<'_>) -> bool {
        let mut dirty = std::mem::take(&mut context.common.dirty);
        let is_owner = |partition, node: NodeId| context.routes.owners(partition).contains(&node);
        let worth = |partition, node| is_owner(partition, node) && is_owner(partition, context.common.node);
        let may_begin = |pair: (PartitionId, NodeId)| context.is_usable(pair.1) && !self.are_compared(pair);
        let known = dirty.take(context.now, worth, may_begin);
        context.common.dirty = dirty;
        let next = known.or_else(|| self.schedule.next(context));
        let Some(pair) = next else { return false };
        if known.is_none() && self.are_compared(pair) {
            return true;
        }
        self.start(context, pair, known.is_some());
        true
    }

    fn start(&mut self, context: &mut EventContext<'_>, pair: (PartitionId, NodeId), is_dirty: bool) {
        let handle = self.comparisons.reserve().expect("there is room for one");
        let cut = cut_of(epoch_of(context.now, &context.common.limits));
        let comparison = self.comparisons.get(handle).expect("just allocated");
        comparison.start(pair, cut, is_dirty);
        assert!(pair.1 != context.common.node, "a replica's peer is another node");
        context.common.counters.exchanges += 1;
        context.common.counters.exchanges_of_dirty += u64::from(is_dirty);
        self.ask_root(context, handle);
    }

    /// Whether an exchange for this pair is in flight.
    fn are_compared(&self, (partition, node): (PartitionId, NodeId)) -> bool {
        self.comparisons.iter().any(|comparison| (comparison.partition, comparison.peer) == (partition, Some(node)))
    }

    fn ask_root(&mut self, context: &mut EventContext<'_>, handle: Handle) {
        let comparison = self.comparisons.get(handle).expect("it is in flight");
        let partition = comparison.partition;
        let cut = comparison.cut;
        let root = context.store.root_at(partition, cut_in_use(cut));
        let floor =
            if context.routes.supports(Feature::PurgeTimes) { context.store.floor(partition) } else { Clock::ZERO };
        self.sums.spend(1);
        self.ask(context, handle, &ExchangeMessage::RootRead { cut, root, floor });
    }

    fn ask(&mut self, context: &mut EventContext<'_>, handle: Handle, request: &ExchangeMessage<'_>) {
        // A new request id keeps a duplicate reply to an earlier request from matching this one.
        let handle = self.comparisons.renew(handle);
        let comparison = self.comparisons.get(handle).expect("it is in flight");
        comparison.waits = false;
        let partition = comparison.partition;
        let peer = comparison.peer.expect("every exchange has another side");
        let message = context.write_message(partition, handle.request(), &Message::Exchange(*request));
        context.send(peer, partition, &message);
        self.timers.set(handle.slot(), context.now.steady_us + context.exchange_timeout_us());
    }

    /// Takes the next step of an exchange, if the budgets allow it.
    fn go_on(&mut self, context: &mut EventContext<'_>, handle: Handle) {
        let limits = &context.common.limits;
        let has_room = self.supply.has_room(limits, 2 * limits.exchange_keys_per_message);
        let may_go_on = self.sums.has_any(context.now) && self.keys.has_any(context.now) && has_room;
        let comparison = self.comparisons.get(handle).expect("it is in flight");
        if !may_go_on {
            comparison.waits = true;
            self.timers.clear(handle.slot());
            return;
        }
        let mut nodes = std::mem::take(&mut self.wanted);
        if let Some(request) = comparison.next_request(context, &mut nodes) {
            self.ask(context, handle, &request);
        } else {
            context.common.counters.exchanges_differing += 1;
            let pair = (comparison.partition, comparison.peer.expect("every exchange has another side"));
            context.note_pair(pair, |fact| {
                fact.exchanges += 1;
                fact.differing += 1;
            });
            self.end(handle);
        }
        self.wanted = nodes;
    }

    /// Handles a request from a replica that initiated an exchange, catch-up or handoff.
    pub(crate) fn on_request(
        &mut self,
        context: &mut EventContext<'_>,
        (from, asked): (NodeId, &Header),
        request: &ExchangeMessage<'_>,
    ) {
        match *request {
            ExchangeMessage::Wanted(hashes) => {
                if context.concerns(asked.partition, from) {
                    self.supply.add(context, (from, asked.partition), hashes.iter());
                }
                return;
            }
            ExchangeMessage::Gone { floor, keys } => {
                let is_known =
                    context.is_complete_replica(asked.partition, from) && floor >= context.store.floor(asked.partition);
                if is_known {
                    for (hash, left) in keys.iter() {
                        left.copy_to(&mut self.other);
                        context.store.bury(asked.partition, hash, floor, &self.other);
                    }
                }
                return;
            }
            ExchangeMessage::Offer { round } => {
                context.with_rebalancer(|rebalancer, context| rebalancer.on_offer(context, (from, asked), round));
                return self.begin_catch_ups(context);
            }
            ExchangeMessage::Promise { round } => {
                if asked.session == context.common.session || mutated(Mutation::StaleReplyAccepted) {
                    context.with_rebalancer(|rebalancer, context| {
                        rebalancer.on_promise(context, (asked.partition, from), round)
                    });
                }
                return;
            }
            _ => {}
        }
        if let Some(why) = refusal(context, (from, asked), request) {
            if why == ExchangeRefusal::Floor {
                context.compare_soon(asked.partition, from);
            }
            return refuse(context, (from, asked), why);
        }
        if let ExchangeMessage::RecordsRead { from: place, .. } = *request {
            return self.batches.add(context, (from, asked), place);
        }
        let (sums, keys) = self.answers.answer(context, (from, asked), request);
        self.sums.spend(sums);
        self.keys.spend(keys);
    }

    /// Handles the peer's reply in an exchange that this core initiated.
    pub(crate) fn on_answer(
        &mut self,
        context: &mut EventContext<'_>,
        handle: Handle,
        from: NodeId,
        answer: &ExchangeMessage<'_>,
    ) {
        let Some(comparison) = self.comparisons.get(handle).filter(|comparison| comparison.peer == Some(from)) else {
            context.common.counters.late_replies += 1;
            return;
        };
        self.timers.clear(handle.slot());
        match *answer {
            ExchangeMessage::Equal if !comparison.differs => {
                context.common.counters.exchanges_equal += 1;
                let partition = comparison.partition;
                let cut = comparison.cut;
                let bits = context.common.limits.exchange_epoch_bits;
                let now_ms = context.now.unix_ms;
                context.note_pair((partition, from), |fact| fact.note_equal(cut, bits, now_ms));
                self.end(handle);
            }
            ExchangeMessage::Differs { .. } if !comparison.differs && leaves_out(context, comparison.partition) => {
                self.ask_root(context, handle);
            }
            ExchangeMessage::Differs { leaf_bits, is_level } if !comparison.differs => {
                comparison.is_level = is_level;
                let own = context.store.leaf_bits_at(comparison.partition, cut_in_use(comparison.cut));
                comparison.descend(own.min(u32::from(leaf_bits)));
                self.go_on(context, handle);
            }
            ExchangeMessage::Sums(sums) => self.on_sums(context, handle, sums),
            ExchangeMessage::Keys { next, keys } if comparison.range.is_some() => {
                self.on_keys(context, handle, next, keys);
            }
            ExchangeMessage::Refused { why: ExchangeRefusal::Behind, epoch } if !comparison.is_retried => {
                // Retry at the peer's cutoff: a tree with no open epochs shows its current state at any cutoff.
                comparison.is_retried = true;
                comparison.cut = comparison.cut.min(cut_of(epoch));
                self.ask_root(context, handle);
            }
            ExchangeMessage::Refused { why: ExchangeRefusal::Floor, .. } => self.end(handle),
            _ => self.fail(context, handle),
        }
    }

    fn on_sums(&mut self, context: &mut EventContext<'_>, handle: Handle, others: SumList<'_>) {
        let comparison = self.comparisons.get(handle).expect("it is in flight");
        comparison.read_sums(&*context.store, &mut self.own_sums);
        self.sums.spend(self.own_sums.len());
        if comparison.compare(&self.own_sums, others.iter()) {
            self.go_on(context, handle);
        } else {
            self.fail(context, handle);
        }
    }

    fn on_keys(&mut self, context: &mut EventContext<'_>, handle: Handle, next: Option<u64>, keys: KeyList<'_>) {
        let comparison = self.comparisons.get(handle).expect("it is in flight");
        let partition = comparison.partition;
        let Some(told) = comparison.told(next, keys) else {
            context.common.counters.bad_messages += 1;
            self.fail(context, handle);
            return;
        };
        self.own_keys.clear();
        let own = &mut self.own_keys;
        let max = context.common.limits.exchange_keys_per_message;
        let own_next = context.store.visit_versions(partition, told.clone(), max, &mut |hash, versions| {
            own.push((hash, versions.clone()));
        });
        debug_assert!(own.is_sorted_by(|one, next| one.0 < next.0), "keys are compared in the order of their hashes");
        // Keys that the peer listed beyond the last local key are requested again.
        let end = own_next.map_or(*told.end(), |next| next - 1);
        assert!(told.contains(&end), "an exchange goes on, and compares only what both have told");
        comparison.pass(end);
        if mutated(Mutation::ExchangeFirstKeysOnly) {
            comparison.skip_range();
        }
        let peer = comparison.peer.expect("every exchange has another side");
        let floor = context.store.floor(partition);
        let is_level = comparison.is_level;
        self.join(context, (partition, end), (floor, is_level), keys);
        // Older members do not support GC horizons.
        if !self.gone.is_empty() && context.routes.supports(Feature::PurgeTimes) {
            let gone = ExchangeMessage::Gone { floor, keys: KeyList::written(&self.gone) };
            let message = context.write_message(partition, handle.request(), &Message::Exchange(gone));
            context.send(peer, partition, &message);
        }
        if !self.wanted.is_empty() && !mutated(Mutation::ExchangeOneWay) {
            let wanted = ExchangeMessage::Wanted(HashList::written(&self.wanted));
            let message = context.write_message(partition, handle.request(), &Message::Exchange(wanted));
            context.send(peer, partition, &message);
        }
        self.supply.add(context, (peer, partition), self.lacking.iter().copied());
        self.go_on(context, handle);
    }

    /// Merge-joins the local keys with the peer's up to `end`, to find the keys that each side lacks.
    ///
    /// A version at or below the local GC horizon is dead if it is missing here, or missing on a peer with the same
    /// horizon.
    fn join(
        &mut self,
        context: &mut EventContext<'_>,
        (partition, end): (PartitionId, u64),
        (floor, is_level): (Clock, bool),
        keys: KeyList<'_>,
    ) {
        self.wanted.clear();
        self.gone.clear();
        self.lacking.clear();
        let nothing = Versions::default();
        let mut own = self.own_keys.iter().peekable();
        let mut others = keys.iter().filter(|(hash, _)| (hash >> 64) as u64 <= end).peekable();
        let mut count = 0;
        loop {
            let hashes = (own.peek().map(|(hash, _)| *hash), others.peek().map(|(hash, _)| *hash));
            let first = hashes.0.into_iter().chain(hashes.1).min();
            let Some(hash) = first else { break };
            let ours = own.next_if(|(own, _)| *own == hash).map_or(&nothing, |(_, versions)| versions);
            match others.next_if(|(other, _)| *other == hash) {
                Some((_, view)) => view.copy_to(&mut self.other),
                None => self.other.clear(),
            }
            if has_more(&self.other, ours, floor) {
                write_key(hash, ours, &mut self.gone);
            }
            let is_over = is_level && has_more(ours, &self.other, floor);
            if is_over {
                context.store.bury(partition, hash, floor, &self.other);
            }
            let (own_lacks, other_lacks) = lacks(ours, &self.other, floor);
            if own_lacks {
                write_hash(hash, &mut self.wanted);
            }
            if other_lacks && !is_over {
                self.lacking.push(hash);
            }
            count += 1;
        }
        self.keys.spend(count);
        context.common.counters.exchange_keys += count as u64;
    }

    /// Handles the completed read of an object that another replica lacks.
    pub(crate) fn on_loaded(
        &mut self,
        context: &mut EventContext<'_>,
        handle: Handle,
        key: (&[u8], u128),
        object: Option<&[u8]>,
    ) {
        self.supply.on_loaded(context, handle, key, object);
    }

    /// Handles the completed read of a batch of records that another node requested.
    pub(crate) fn on_records_read(
        &mut self,
        context: &mut EventContext<'_>,
        token: StoreToken,
        (records, next): (Option<&[u8]>, Option<u64>),
    ) {
        self.batches.on_read(context, token, records, next);
    }

    /// Abandons all work that involves an unreachable node.
    pub(crate) fn on_unreachable(&mut self, context: &mut EventContext<'_>, node: NodeId) {
        self.supply.on_unreachable(node);
        self.batches.on_unreachable(node);
        self.on_catch_ups_unreachable(context, node);
        for slot in 0..self.comparisons.slots() {
            let Some(handle) = self.comparisons.at(slot) else { continue };
            if self.comparisons.get(handle).is_some_and(|comparison| comparison.peer == Some(node)) {
                self.fail(context, handle);
            }
        }
    }

    /// Ends an incomplete exchange. A pair that is known to differ is scheduled again.
    fn fail(&mut self, context: &mut EventContext<'_>, handle: Handle) {
        context.common.counters.exchanges_failed += 1;
        let comparison = self.comparisons.get(handle).expect("it is in flight");
        let pair = (comparison.partition, comparison.peer.expect("every exchange has another side"));
        context.note_pair(pair, |fact| fact.failed += 1);
        if comparison.is_dirty {
            let has_room = context.common.dirty.bring_back(&context.common.limits, context.now, pair);
            context.common.counters.dirty_dropped += u64::from(!has_room);
        }
        self.end(handle);
    }

    fn end(&mut self, handle: Handle) {
        self.timers.clear(handle.slot());
        self.comparisons.release(handle);
    }
}
