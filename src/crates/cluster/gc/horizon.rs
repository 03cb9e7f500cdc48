//! Tombstone GC: advances a partition's GC horizon (`floor`), so that deletes that all replicas have seen can be purged
//! (rule S6). Unlike Cassandra's fixed grace period, the horizon advances only after the replicas are verified to be
//! equal.
//!
//! The first replica of a partition runs a round periodically, while there is something to purge:
//!
//! ```text
//!  ── read hint watermark (`low`) ─────────▶ every node that may hold hints     ◀── its watermark; all must reply
//!  ── compare root at the cutoff ──────────▶ every other replica, afterwards    ◀── equal
//!     horizon := minimum of all watermarks and the end of the cutoff epoch
//!  ── compare root, with the new horizon ──▶ every other replica                ◀── equal: it adopts the horizon
//! ```
//!
//! Safety: once the last watermark has arrived, no hint holds a version at or below the horizon, and none ever will,
//! because later dots are above it. So all live versions up to the horizon are in the replicas' own stores, which are
//! equal. A version up to the horizon that they lack was replaced or deleted. A replica that learns of a horizon later
//! adopts it only if its tree is then equal.
//!
//! With interval durability a replica acknowledges a version before its tree shows it. While a replica has such a
//! version up to the cutoff, its tree counts as different (rule F9).
//!
//! A round keeps no state after it ends, and concurrent rounds are harmless. A silent member blocks all horizons,
//! because it may hold hints.
//!
//! Invariant: a horizon advances only while all replicas of the partition are complete and no other node holds any of
//! its data.

use std::hash::Hasher;

use annulus_object::Clock;
use siphasher::sip::SipHasher13;

use crate::anti_entropy::exchange::{cut_of, end_of, epoch_of, has_unwritten, leaves_out};
use crate::base::feature::Feature;
use crate::base::ids::{Fingerprint, NodeId, PartitionId};
use crate::base::limits::WINDOW_GROWTH_MAX;
use crate::base::mutation::{Mutation, mutated};
use crate::base::slab::{Handle, Kind, Slab};
use crate::base::timers::Timers;
use crate::coordinator::read_resolver::Nodes;
use crate::data_plane::event_context::EventContext;
use crate::data_plane::message::{ExchangeMessage, ExchangeRefusal, Message};
use crate::placement::route::Routes;

/// The most concurrent rounds per core, within a data centre.
const ROUNDS_MAX: usize = 4;
/// The most partitions examined per event.
const LOOKS_MAX: usize = 16;
/// The SipHash key of the fingerprint: "annulus: " and "keepers". It is not a secret.
const MARK_KEY: (u64, u64) = (0x616e_6e75_6c75_733a, 0x6b65_6570_6572_7300);

/// The replies that a round is waiting for.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
enum HorizonStep {
    #[default]
    Lows,
    Trees,
    /// The horizon has advanced locally, and is being sent to the other replicas.
    Announcing,
}

#[derive(Debug, Default)]
struct Round {
    partition: PartitionId,
    /// The fingerprint of the partition's replica states at the start of the round.
    mark: Fingerprint,
    step: HorizonStep,
    waiting: Nodes,
    cut: u64,
    /// The lowest hint watermark so far; later the new horizon.
    floor: Clock,
}

/// The GC horizon rounds of a core.
pub(crate) struct Horizons {
    rounds: Slab<Round>,
    timers: Timers,
    /// The cursor and pacing of the pass over all partitions.
    partition: u32,
    looked: u64,
    spacing_us: u64,
    began_us: Option<u64>,
    next_us: u64,
}

impl Horizons {
    pub(crate) fn new() -> Self {
        Self {
            rounds: Slab::new(Kind::Floor, ROUNDS_MAX * WINDOW_GROWTH_MAX),
            timers: Timers::new(),
            partition: 0,
            looked: 0,
            spacing_us: 0,
            began_us: None,
            next_us: 0,
        }
    }

    /// Ends rounds that timed out, and examines the next partitions.
    pub(crate) fn on_tick(&mut self, context: &mut EventContext<'_>) {
        while let Some(slot) = self.timers.pop_due(context.now.steady_us) {
            if let Some(handle) = self.rounds.at(slot) {
                self.end(handle);
            }
        }
        if !context.routes.supports(Feature::PurgeTimes) {
            return;
        }
        for _ in 0..LOOKS_MAX {
            if context.now.steady_us < self.next_us || self.rounds.len() >= context.window(ROUNDS_MAX) {
                return;
            }
            let from = PartitionId::try_from(self.partition).ok();
            let Some(partition) = from.and_then(|from| context.store.partition_from(from)) else {
                return self.end_pass(context);
            };
            self.partition = u32::from(partition) + 1;
            self.looked += 1;
            self.next_us += self.spacing_us;
            self.look(context, partition);
        }
    }

    fn end_pass(&mut self, context: &EventContext<'_>) {
        let interval_us = context.common.limits.floor_interval_us;
        self.spacing_us = interval_us / self.looked.max(1);
        let next_us = self.began_us.map_or(0, |began_us| began_us + interval_us).max(context.now.steady_us);
        self.began_us = Some(next_us);
        self.next_us = next_us;
        self.partition = 0;
        self.looked = 0;
    }

    /// Starts a round if this node is the partition's first replica and there is something to purge.
    fn look(&mut self, context: &mut EventContext<'_>, partition: PartitionId) {
        let is_first = context.routes.owners(partition).first() == Some(&context.common.node);
        if !is_first || !is_quiet(context, partition) || !context.store.has_forgettable(partition, Clock::MAX) {
            return;
        }
        if context.common.awaits_clocks {
            // A hint watermark lifts the clock of the dots to the node's time, for good.
            return;
        }
        let low = context.store.low();
        let next =
            Clock::from_unix_ms(context.store.floor(partition).unix_ms() + context.common.limits.floor_step_ms, 0);
        if low < next || !context.store.has_forgettable(partition, low) {
            return;
        }
        let own = context.common.node;
        let others = context.routes.keepers().iter().copied().filter(|node| *node != own);
        let others: Nodes = if mutated(Mutation::SilentMemberSkipped) {
            others.filter(|node| context.routes.is_up(*node)).collect()
        } else {
            others.collect()
        };
        if others.iter().any(|node| !context.routes.is_up(*node)) {
            return;
        }
        let Some(handle) = self.rounds.reserve() else { return };
        context.common.counters.floor_rounds += 1;
        let round = self.rounds.get(handle).expect("just allocated");
        *round = Round {
            partition,
            mark: context.routes.standing(partition).mark,
            step: HorizonStep::Lows,
            waiting: others,
            cut: u64::MAX,
            floor: low,
        };
        self.ask(context, handle, &Message::LowRead);
        self.go_on(context, handle);
    }

    /// Sends a request to all nodes in `waiting`.
    fn ask(&mut self, context: &mut EventContext<'_>, handle: Handle, request: &Message<'_>) {
        let round = self.rounds.get(handle).expect("it is in flight");
        let partition = round.partition;
        let waiting = round.waiting.clone();
        let message = context.write_message(partition, handle.request(), request);
        waiting.into_iter().for_each(|node| context.send(node, partition, &message));
        self.timers.set(handle.slot(), context.now.steady_us + context.exchange_timeout_us());
    }

    /// Handles a node's hint watermark. `keepers` is its fingerprint of the nodes that may hold hints.
    pub(crate) fn on_hint_watermark(
        &mut self,
        context: &mut EventContext<'_>,
        handle: Handle,
        from: NodeId,
        (low, keepers): (Clock, u64),
    ) {
        let is_same = keepers == mark_of(context.routes);
        let Some(round) = self.rounds.get(handle).filter(|round| round.step == HorizonStep::Lows) else { return };
        if !is_same {
            // The two nodes disagree on the membership.
            return self.end(handle);
        }
        round.waiting.retain(|waiting| *waiting != from);
        round.floor = round.floor.min(low);
        self.go_on(context, handle);
    }

    /// Handles a replica's reply to a root comparison. `is_same`: both sides agree on which replicas count.
    pub(crate) fn on_answer(
        &mut self,
        context: &mut EventContext<'_>,
        handle: Handle,
        (from, is_same): (NodeId, bool),
        answer: &ExchangeMessage<'_>,
    ) {
        let Some(round) = self.rounds.get(handle).filter(|round| round.step != HorizonStep::Lows) else { return };
        if let ExchangeMessage::Refused { why: ExchangeRefusal::Behind, epoch } = *answer
            && round.step == HorizonStep::Trees
        {
            // The replica's clock is behind, so the comparison begins again at its cutoff. It gets a new request id,
            // because a late reply is about another root.
            let cut = cut_of(epoch);
            let is_lower = cut_of(epoch) < round.cut;
            let again = Round { cut, step: HorizonStep::Lows, waiting: Nodes::new(), ..*round };
            self.end(handle);
            if let Some(handle) = is_lower.then(|| self.rounds.reserve()).flatten() {
                *self.rounds.get(handle).expect("just allocated") = again;
                self.go_on(context, handle);
            }
            return;
        }
        if *answer != ExchangeMessage::Equal || !is_same {
            let partition = round.partition;
            self.end(handle);
            if let ExchangeMessage::Differs { .. } = answer {
                context.compare_soon(partition, from);
            }
            return;
        }
        round.waiting.retain(|waiting| *waiting != from);
        self.go_on(context, handle);
    }

    /// Takes the next step once all replies have arrived.
    fn go_on(&mut self, context: &mut EventContext<'_>, handle: Handle) {
        let round = self.rounds.get(handle).expect("it is in flight");
        if !round.waiting.is_empty() {
            return;
        }
        let partition = round.partition;
        if round.mark != context.routes.standing(partition).mark || !is_quiet(context, partition) {
            return self.end(handle);
        }
        match round.step {
            HorizonStep::Lows => {
                let limits = &context.common.limits;
                round.cut = round.cut.min(cut_of(epoch_of(context.now, limits)));
                round.floor = round.floor.min(end_of(round.cut, limits));
                if round.floor <= context.store.floor(partition)
                    || !context.store.has_forgettable(partition, round.floor)
                {
                    return self.end(handle);
                }
                if has_unwritten(context, partition, round.floor) {
                    return self.end(handle);
                }
                round.step = HorizonStep::Trees;
                leaves_out(context, partition);
                if mutated(Mutation::FloorWithoutRoots) {
                    return self.go_on(context, handle);
                }
            }
            HorizonStep::Trees if has_unwritten(context, partition, round.floor) => return self.end(handle),
            HorizonStep::Trees => {
                // Another replica may have reported a higher horizon meanwhile.
                context.store.raise_floor(partition, round.floor);
                // The store keeps its horizon while a backup reads the partition.
                context.common.counters.floors_raised += u64::from(context.store.floor(partition) >= round.floor);
                round.step = HorizonStep::Announcing;
            }
            HorizonStep::Announcing => return self.end(handle),
        }
        self.compare(context, handle);
    }

    fn compare(&mut self, context: &mut EventContext<'_>, handle: Handle) {
        let own = context.common.node;
        let round = self.rounds.get(handle).expect("it is in flight");
        let partition = round.partition;
        let cut = round.cut;
        round.waiting = context.routes.owners(partition).iter().copied().filter(|owner| *owner != own).collect();
        if round.waiting.is_empty() {
            return self.go_on(context, handle);
        }
        let floor = context.store.floor(partition);
        let root = context.store.root_at(partition, cut);
        self.ask(context, handle, &Message::Exchange(ExchangeMessage::RootRead { cut, root, floor }));
    }

    /// Ends the rounds that wait for an unreachable node.
    pub(crate) fn on_unreachable(&mut self, node: NodeId) {
        for slot in 0..self.rounds.slots() {
            let Some(handle) = self.rounds.at(slot) else { continue };
            if self.rounds.get(handle).is_some_and(|round| round.waiting.contains(&node)) {
                self.end(handle);
            }
        }
    }

    fn end(&mut self, handle: Handle) {
        self.timers.clear(handle.slot());
        self.rounds.release(handle);
    }
}

/// Whether all replicas of a partition are complete and no other node holds any of its data.
fn is_quiet(context: &EventContext<'_>, partition: PartitionId) -> bool {
    let routes = context.routes;
    let state = context.routes.standing(partition);
    let are_complete = (0..routes.owners(partition).len()).all(|position| state.whole >> position & 1 == 1);
    let are_alone = routes.guests(partition).is_empty() && routes.ghosts(partition).is_empty();
    are_complete && are_alone && !state.is_elsewhere && !state.is_moving && !state.is_part
}

/// The fingerprint of the nodes that may hold hints, according to `routes`.
pub(crate) fn mark_of(routes: &dyn Routes) -> u64 {
    let mut hasher = SipHasher13::new_with_keys(MARK_KEY.0, MARK_KEY.1);
    let mut keepers: Nodes = routes.keepers().iter().copied().collect();
    keepers.sort_unstable();
    keepers.iter().for_each(|node| hasher.write_u64(node.raw()));
    hasher.finish()
}
