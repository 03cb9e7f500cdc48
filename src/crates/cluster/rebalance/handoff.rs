//! Partition bootstrap and handoff: the steps before a node may declare its replica complete, or drop it (rule S11,
//! invariant I3).
//!
//! ```text
//!  bootstrap (partial target replica):  catch up with enough complete replicas ──▶ complete
//!  handoff (holder, not a target):      offer ──▶ all targets catch up ──▶ refuse writes ──▶ offer again ──▶ drop
//! ```
//!
//! To *catch up* with a node is to fetch everything on its disk, and to verify that: see `exchange/catch_up`.
//!
//! A holder that is not a target replica drops its data only after all target replicas have acknowledged (`Promise`),
//! in one round, that they keep all of it. During that round it accepts no writes. A node that acknowledges a handoff
//! discards the acknowledgements of its own handoff of that partition. So two nodes never drop their data by relying on
//! each other, even if their membership maps differ.
//!
//! This module only reports its findings. The control plane persists them and confirms with its next routes; until then
//! nothing is deleted.
//!
//! Invariant: a partition accepts no new data during the last round of its handoff.

use std::collections::{BTreeMap, BTreeSet};

use smallvec::SmallVec;

use crate::base::ids::{Fingerprint, NodeId, PartitionId, RequestId};
use crate::base::mutation::{Mutation, mutated};
use crate::data_plane::effect::Effect;
use crate::data_plane::event::Now;
use crate::data_plane::event_context::EventContext;
use crate::data_plane::message::{ExchangeMessage, Header, Message};
use crate::rebalance::replica_states::{Finding, Nodes};

/// The time for which a partition first refuses writes during a handoff, besides [`ROUND_TRIPS`]; fallbacks take them
/// meanwhile. Safety does not depend on it: acknowledgements count only in their own round, which ends when the
/// partition accepts writes again.
const CLOSED_US_MAX: u64 = 1_000_000;
/// That time doubles after each round that it did not suffice for, this often at most.
const CLOSED_DOUBLINGS_MAX: u32 = 5;
/// The round trips allowed for one round: offer and acknowledgement, a batch, the roots, and a walk down the tree.
const ROUND_TRIPS: u64 = 8;
/// The backoff between repeated offers, and between attempts at a handoff: initial and maximum.
const PAUSE_US: (u64, u64) = (200_000, 10_000_000);
/// The longest wait for another holder that hands off the same partition first. That takes two rounds, a persisted
/// report and its gossip.
const TURN_US: u64 = 3_000_000;
/// The most partitions on offer at a time.
const OFFERED_MAX: usize = 8;
/// This many more may be released and waiting for the control plane to persist that. They put no load on the target
/// replicas.
const RELEASED_MAX: usize = 32;
/// The most incoming offers that are queued. Senders repeat the ones that are dropped.
const OFFERS_MAX: usize = 1024;
/// The interval at which a report is resent: the control plane may have had no room for it.
const REPORT_AGAIN_US: u64 = 1_000_000;
/// The most partitions examined per event.
const LOOKS_MAX: usize = 256;

/// The time for which a partition first refuses writes, at the measured round trip.
fn closed_us(context: &EventContext<'_>) -> u64 {
    CLOSED_US_MAX + ROUND_TRIPS * context.round_trip_us()
}

/// A task to catch up with one peer on one partition.
#[derive(Debug, Clone, Copy)]
pub(crate) struct CatchUpTask {
    pub(crate) partition: PartitionId,
    pub(crate) peer: NodeId,
    /// Set if the peer is handing off the partition and waits for an acknowledgement.
    pub(crate) offer: Option<Offer>,
}

/// Another node's offer to hand off a partition.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Offer {
    from: NodeId,
    asked: Header,
    round: u64,
    /// The time after which an acknowledgement would be useless; the sender then offers again.
    until_us: u64,
}

/// The bootstrap of a partition for which this node is a partial target replica.
#[derive(Debug)]
struct Bootstrap {
    mark: Fingerprint,
    /// The peers with which it has caught up under the fingerprint `mark`.
    covered: Nodes,
    not_before_us: u64,
    /// The number of failed tasks; it rotates the choice of peer.
    failures: usize,
    /// This replica was complete once, and had to start over.
    is_repeat: bool,
}

/// The handoff of a partition for which this node is no longer a target replica.
#[derive(Debug)]
struct Handoff {
    step: HandoffStep,
    round: u64,
    promised: Nodes,
    until_us: u64,
    pause_us: u64,
    /// The number of last rounds that have timed out.
    timeouts: u32,
    offered_us: u64,
    /// The fingerprint under which all target replicas have caught up, but are too few for this node to drop its data.
    copied: Option<Fingerprint>,
    /// The handoff is paused because a target replica is partial or down.
    awaits_targets: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum HandoffStep {
    /// Paused until `until_us`.
    Resting,
    /// The target replicas are catching up; writes are still accepted.
    Offered,
    /// Writes are refused; waiting for those in flight to reach the disk.
    Closed,
    /// Writes are refused; the target replicas are catching up for the last time.
    Asking,
    /// All target replicas have acknowledged. The control plane decides.
    Released,
}

/// A finding that was reported to the control plane and is not yet decided.
#[derive(Debug, Clone, Copy)]
struct Report {
    finding: Finding,
    mark: Fingerprint,
    number: u64,
    at_us: u64,
}

/// The bootstraps and handoffs of one core.
#[derive(Debug, Default)]
pub(crate) struct Rebalancer {
    /// The tasks have been derived from the routes at least once.
    has_begun: bool,
    bootstraps: BTreeMap<PartitionId, Bootstrap>,
    leaving: BTreeMap<PartitionId, Handoff>,
    /// Partitions of `bootstraps` whose last task has fetched their data. Their next task has priority. Otherwise all
    /// partitions would complete at the end of a rebalance, and all would be handed off and erased at once.
    begun: BTreeSet<PartitionId>,
    /// Partitions that this core has bootstrapped, while its node is their target replica.
    completed: BTreeSet<PartitionId>,
    reports: BTreeMap<PartitionId, Report>,
    offers: Vec<(PartitionId, Offer)>,
    /// The number of partitions that refuse writes.
    closed: usize,
    rounds: u64,
    reported: u64,
    /// The round-robin cursors into `bootstraps` and `leaving`.
    next_bootstrap: PartitionId,
    next_leaving: PartitionId,
}

impl HandoffStep {
    fn is_closed(self) -> bool {
        matches!(self, Self::Closed | Self::Asking | Self::Released)
    }
}

impl Rebalancer {
    /// Handles new routes. The control plane has decided this core's reports up to number `decided`.
    pub(crate) fn follow(&mut self, context: &mut EventContext<'_>, decided: u64) {
        self.has_begun = true;
        for (partition, _) in self.reports.extract_if(.., |_, report| report.number <= decided) {
            // If the report was rejected, the bootstrap waits for news from other nodes.
            if let Some(bootstrap) = self.bootstraps.get_mut(&partition) {
                bootstrap.not_before_us = context.now.steady_us + PAUSE_US.0;
            }
        }
        let mut next = context.store.partition_from(0);
        while let Some(partition) = next {
            self.follow_one(context, partition);
            next = partition.checked_add(1).and_then(|from| context.store.partition_from(from));
        }
        self.begun.retain(|partition| self.bootstraps.contains_key(partition));
        self.count_closed();
    }

    fn follow_one(&mut self, context: &mut EventContext<'_>, partition: PartitionId) {
        let is_undecided = self.reports.contains_key(&partition);
        let is_target = context.routes.target_replicas(partition).contains(&context.common.node);
        if !is_target {
            self.completed.remove(&partition);
        }
        if !context.is_holder(partition) {
            self.bootstraps.remove(&partition);
            let is_released =
                self.leaving.remove(&partition).is_some_and(|leaving| leaving.step == HandoffStep::Released);
            if is_released && !mutated(Mutation::DeletedBeforeStored) {
                context.effects.push(Effect::Drop { partition });
            } else if !is_released && !is_undecided && context.store.has_any(partition) {
                if context.routes.standing(partition).is_handed_over {
                    // The node stopped while erasing its replica. The remainder may hold a value without the tombstone
                    // that hid it.
                    context.effects.push(Effect::Drop { partition });
                } else if !mutated(Mutation::FoundIsIgnored) {
                    self.report(context, partition, Finding::Found);
                }
            }
            return;
        }
        let state = context.routes.standing(partition);
        if is_target && state.is_part {
            let mark = state.mark;
            let is_repeat = self.completed.contains(&partition);
            let bootstrap = Bootstrap { mark, covered: Nodes::new(), not_before_us: 0, failures: 0, is_repeat };
            let known = self.bootstraps.entry(partition).or_insert(bootstrap);
            if known.mark != mark {
                known.mark = mark;
                known.not_before_us = 0;
                known.covered.clear();
            }
        } else {
            self.bootstraps.remove(&partition);
        }
        if is_target || mutated(Mutation::LeaverKeepsSilent) {
            self.leaving.remove(&partition);
            return;
        }
        let leaving = self.leaving.entry(partition).or_insert_with(Handoff::new);
        if leaving.awaits_targets && may_be_copied(context, partition) {
            // Offer each partition as soon as its targets are ready. The backoffs began together, and would expire
            // together.
            leaving.awaits_targets = false;
            leaving.until_us = 0;
            leaving.pause_us = PAUSE_US.0;
        }
        if leaving.step == HandoffStep::Released && !is_undecided {
            // The control plane rejected the release: the serving or target replicas have changed.
            leaving.rest(context.now);
        }
    }

    fn count_closed(&mut self) {
        self.closed = self.leaving.values().filter(|leaving| leaving.step.is_closed()).count();
    }

    /// Whether a partition refuses writes because it is being handed off.
    pub(crate) fn is_closed(&self, partition: PartitionId) -> bool {
        self.closed > 0 && self.leaving.get(&partition).is_some_and(|leaving| leaving.step.is_closed())
    }

    /// Whether all target replicas have acknowledged the handoff, so that this node's read replies no longer count.
    pub(crate) fn is_released(&self, partition: PartitionId) -> bool {
        self.closed > 0 && self.leaving.get(&partition).is_some_and(|leaving| leaving.step == HandoffStep::Released)
    }

    /// Restarts a closed handoff when the partition accepts new data, which the acknowledgements do not cover.
    pub(crate) fn on_taken(&mut self, partition: PartitionId, now: Now) {
        if self.closed == 0 || mutated(Mutation::ReleasedWhileTaking) {
            return;
        }
        if let Some(leaving) = self.leaving.get_mut(&partition).filter(|leaving| leaving.step.is_closed()) {
            assert!(
                leaving.step != HandoffStep::Released,
                "a partition that was handed off takes no new writes (invariant I3)"
            );
            leaving.rest(now);
            self.count_closed();
        }
    }

    /// Whether no bootstrap, handoff or report is pending.
    pub(crate) fn is_idle(&self) -> bool {
        self.bootstraps.is_empty() && self.leaving.is_empty() && self.reports.is_empty()
    }

    /// The numbers of pending bootstraps and handoffs.
    pub(crate) fn len(&self) -> (usize, usize) {
        (self.bootstraps.len(), self.leaving.len())
    }

    /// Resends undecided reports and advances the handoffs.
    pub(crate) fn on_tick(&mut self, context: &mut EventContext<'_>) {
        if !self.has_begun {
            self.follow(context, 0);
        }
        let now_us = context.now.steady_us;
        for (partition, report) in &mut self.reports {
            if now_us >= report.at_us + REPORT_AGAIN_US {
                report.at_us = now_us;
                context.effects.push(report.effect(*partition));
            }
        }
        let released = self.leaving.values().filter(|leaving| leaving.step == HandoffStep::Released).count();
        let busy = self.leaving.values().filter(|leaving| leaving.step != HandoffStep::Resting).count();
        let mut room = OFFERED_MAX.saturating_sub(busy - released.min(RELEASED_MAX));
        let mut due: SmallVec<[PartitionId; OFFERED_MAX]> = SmallVec::new();
        let round = self.leaving.range(self.next_leaving..).chain(self.leaving.range(..self.next_leaving));
        for (&partition, leaving) in round.take(LOOKS_MAX) {
            self.next_leaving = partition.wrapping_add(1);
            let is_resting = leaving.step == HandoffStep::Resting;
            if !is_resting || (room > 0 && now_us >= leaving.until_us) {
                room -= usize::from(is_resting);
                due.push(partition);
            }
        }
        if !due.is_empty() {
            due.into_iter().for_each(|partition| self.go_on(context, partition));
            self.count_closed();
        }
    }

    /// Takes the next step of a handoff.
    fn go_on(&mut self, context: &mut EventContext<'_>, partition: PartitionId) {
        let may = may_be_copied(context, partition);
        let state = context.routes.standing(partition);
        let leaving = self.leaving.get_mut(&partition).expect("it is being given up");
        let is_over = context.now.steady_us >= leaving.until_us;
        leaving.awaits_targets = !may && leaving.step != HandoffStep::Released;
        match leaving.step {
            HandoffStep::Released => {}
            _ if !may => leaving.rest(context.now),
            HandoffStep::Resting if leaving.copied == Some(state.mark) => leaving.rest(context.now),
            HandoffStep::Resting => self.offer(context, partition, HandoffStep::Offered),
            // While there are fewer members than the replication factor, no node drops data.
            HandoffStep::Offered if leaving.has_all(context, partition) && !state.can_take_over => {
                leaving.copied = Some(state.mark);
                leaving.rest(context.now);
                self.report(context, partition, Finding::Copied);
            }
            HandoffStep::Offered if leaving.has_all(context, partition) => {
                if is_over || is_first_to_go(context, partition) {
                    leaving.step = HandoffStep::Closed;
                    leaving.until_us =
                        context.now.steady_us + (closed_us(context) << leaving.timeouts.min(CLOSED_DOUBLINGS_MAX));
                }
            }
            // A target with much to fetch takes long. The offer is repeated in case it was lost.
            HandoffStep::Offered if is_over => self.offer(context, partition, HandoffStep::Offered),
            HandoffStep::Closed | HandoffStep::Asking if is_over => {
                leaving.timeouts = leaving.timeouts.saturating_add(1);
                leaving.rest(context.now);
            }
            HandoffStep::Closed
                if !context.store.is_arriving(partition) && !context.common.taking.has_any(partition) =>
            {
                self.offer(context, partition, HandoffStep::Asking)
            }
            HandoffStep::Asking if leaving.has_all(context, partition) => {
                leaving.step = HandoffStep::Released;
                self.report(context, partition, Finding::Released);
                if mutated(Mutation::DeletedBeforeStored) {
                    context.effects.push(Effect::Drop { partition });
                }
            }
            // A busy target discards the offer after this time.
            HandoffStep::Asking if context.now.steady_us >= leaving.offered_us + closed_us(context) => {
                self.offer(context, partition, HandoffStep::Asking)
            }
            HandoffStep::Offered | HandoffStep::Closed | HandoffStep::Asking => {}
        }
    }

    /// Asks all target replicas to catch up and to acknowledge that they keep all of this node's data.
    fn offer(&mut self, context: &mut EventContext<'_>, partition: PartitionId, step: HandoffStep) {
        let leaving = self.leaving.get_mut(&partition).expect("it is being given up");
        let is_again = leaving.step == step;
        leaving.offered_us = context.now.steady_us;
        if !is_again {
            self.rounds += 1;
            leaving.step = step;
            leaving.round = self.rounds;
            leaving.promised.clear();
        }
        // The last round keeps the deadline that was set when the partition closed.
        if step == HandoffStep::Offered {
            leaving.until_us = context.now.steady_us + leaving.pause_us;
            leaving.pause_us = (2 * leaving.pause_us).min(PAUSE_US.1);
        }
        let offer = ExchangeMessage::Offer { round: leaving.round };
        let message = context.write_message(partition, RequestId::NONE, &Message::Exchange(offer));
        for target_replica in context
            .routes
            .target_replicas(partition)
            .iter()
            .filter(|target_replica| !leaving.promised.contains(target_replica))
        {
            context.send(*target_replica, partition, &message);
        }
    }

    /// Handles a target replica's acknowledgement: it has all data that this node had at the offer, and will keep it.
    pub(crate) fn on_promise(
        &mut self,
        context: &mut EventContext<'_>,
        (partition, from): (PartitionId, NodeId),
        round: u64,
    ) {
        let leaving = self.leaving.get_mut(&partition);
        match leaving.filter(|leaving| leaving.round == round && !leaving.promised.contains(&from)) {
            Some(leaving) => {
                leaving.promised.push(from);
                if leaving.step == HandoffStep::Offered && leaving.has_all(context, partition) {
                    leaving.until_us = context.now.steady_us + TURN_US + 2 * ROUND_TRIPS * context.round_trip_us();
                }
                self.go_on(context, partition);
                self.count_closed();
            }
            None => context.common.counters.late_replies += 1,
        }
    }

    /// Queues a handoff offer if this node is a complete target replica of the partition.
    pub(crate) fn on_offer(&mut self, context: &EventContext<'_>, (from, asked): (NodeId, &Header), round: u64) {
        let partition = asked.partition;
        let offer = Offer { from, asked: *asked, round, until_us: context.now.steady_us + closed_us(context) };
        if !keeps_all(context, partition) {
            return;
        }
        self.offers.retain(|(of, offer)| (*of, offer.from) != (partition, from));
        if self.offers.len() < OFFERS_MAX {
            self.offers.push((partition, offer));
        }
    }

    /// The next catch-up task: for a handoff that awaits acknowledgement or, if `may_fill`, for a bootstrap.
    /// `is_under_way` returns whether a partition already has a task in flight.
    pub(crate) fn next_catch_up(
        &mut self,
        context: &mut EventContext<'_>,
        may_fill: bool,
        is_under_way: impl Fn(PartitionId) -> bool,
    ) -> Option<CatchUpTask> {
        // A node that requests avoid for being slow is not avoided here: no other node can supply its data.
        let is_due = |(partition, offer): &(PartitionId, Offer)| {
            !is_under_way(*partition) && context.routes.is_up(offer.from) && knows_its_turn(context, *partition)
        };
        self.offers.retain(|(_, offer)| context.now.steady_us < offer.until_us);
        if let Some(index) = self.offers.iter().position(is_due) {
            let (partition, offer) = self.offers.remove(index);
            return Some(CatchUpTask { partition, peer: offer.from, offer: Some(offer) });
        }
        if may_fill { self.next_to_fill(context, is_under_way) } else { None }
    }

    /// The next bootstrap task: partitions in `begun` first, then round robin.
    fn next_to_fill(
        &mut self,
        context: &mut EventContext<'_>,
        is_under_way: impl Fn(PartitionId) -> bool,
    ) -> Option<CatchUpTask> {
        let now_us = context.now.steady_us;
        let is_ready = |partition, bootstrap: &Bootstrap| now_us >= bootstrap.not_before_us && !is_under_way(partition);
        let mut begun = self.begun.iter().copied().take(LOOKS_MAX).collect::<SmallVec<[_; 16]>>().into_iter();
        for _ in 0..begun.len() + LOOKS_MAX.min(self.bootstraps.len()) {
            let partition = begun.next().or_else(|| {
                let (&partition, _) = self.bootstraps.range(self.next_bootstrap..).chain(&self.bootstraps).next()?;
                self.next_bootstrap = partition.wrapping_add(1);
                Some(partition)
            })?;
            let bootstrap = self.bootstraps.get(&partition).expect("the partition is bootstrapping");
            if !is_ready(partition, bootstrap) || self.reports.contains_key(&partition) {
                continue;
            }
            self.begun.remove(&partition);
            let peer = bootstrap.next_peer(context, partition);
            // No task is needed if no other node can hold any of the data.
            if !self.end_bootstrap(context, partition)
                && let Some(peer) = peer
            {
                return Some(CatchUpTask { partition, peer, offer: None });
            }
        }
        None
    }

    /// Handles a finished task: this node has all data that the peer had at its start. `is_same`: both agree on which
    /// replicas count.
    pub(crate) fn on_caught_up(&mut self, context: &mut EventContext<'_>, task: CatchUpTask, is_same: bool) {
        let CatchUpTask { partition, peer, offer } = task;
        if let Some(offer) = offer
            && keeps_all(context, partition)
        {
            // A node that acknowledges a handoff discards the acknowledgements of its own.
            if let Some(leaving) = self.leaving.get_mut(&partition) {
                leaving.rest(context.now);
            }
            let promise = Message::Exchange(ExchangeMessage::Promise { round: offer.round });
            context.reply(offer.from, &offer.asked, &promise);
        }
        let Some(bootstrap) = self.bootstraps.get_mut(&partition) else { return };
        self.begun.insert(partition);
        if !is_same || bootstrap.mark != context.routes.standing(partition).mark {
            bootstrap.not_before_us = context.now.steady_us + PAUSE_US.0;
            return;
        }
        if !bootstrap.covered.contains(&peer) {
            bootstrap.covered.push(peer);
        }
        if self.end_bootstrap(context, partition) {
            context.common.counters.partitions_refilled += 1;
        }
    }

    /// Reports the replica as complete as soon as that is allowed. Returns false if it must first catch up with more
    /// peers.
    fn end_bootstrap(&mut self, context: &mut EventContext<'_>, partition: PartitionId) -> bool {
        let is_enough =
            self.bootstraps.get(&partition).is_some_and(|bootstrap| bootstrap.is_enough(context, partition));
        if is_enough && !context.routes.standing(partition).waits_for_seat {
            self.completed.insert(partition);
            self.report(context, partition, Finding::Whole);
        }
        is_enough
    }

    /// Handles a failed task: the peer did not reply, or could not supply everything.
    pub(crate) fn on_failed(&mut self, context: &EventContext<'_>, task: CatchUpTask) {
        if let Some(bootstrap) = self.bootstraps.get_mut(&task.partition)
            && task.offer.is_none()
        {
            bootstrap.not_before_us = context.now.steady_us + PAUSE_US.0;
            bootstrap.failures += 1;
        }
    }

    /// Restarts all bootstraps: the store has lost data that it appeared to have.
    pub(crate) fn on_store_failed(&mut self) {
        self.bootstraps.values_mut().for_each(|bootstrap| bootstrap.covered.clear());
    }

    fn report(&mut self, context: &mut EventContext<'_>, partition: PartitionId, finding: Finding) {
        self.reported += 1;
        let mark = context.routes.standing(partition).mark;
        let report = Report { finding, mark, number: self.reported, at_us: context.now.steady_us };
        context.effects.push(report.effect(partition));
        self.reports.insert(partition, report);
    }
}

impl Report {
    fn effect(&self, partition: PartitionId) -> Effect {
        let Report { finding, mark, number, .. } = *self;
        Effect::Report { partition, finding, mark, number }
    }
}

impl Handoff {
    /// A handoff that may be offered at once.
    fn new() -> Self {
        let step = HandoffStep::Resting;
        let promised = Nodes::new();
        Self {
            step,
            round: 0,
            promised,
            until_us: 0,
            pause_us: PAUSE_US.0,
            timeouts: 0,
            offered_us: 0,
            copied: None,
            awaits_targets: false,
        }
    }

    /// Pauses the handoff: the partition accepts writes again, and is offered after a backoff.
    fn rest(&mut self, now: Now) {
        self.step = HandoffStep::Resting;
        self.promised.clear();
        self.round = 0;
        self.until_us = now.steady_us + self.pause_us;
        self.pause_us = (2 * self.pause_us).min(PAUSE_US.1);
    }

    /// Whether all target replicas have acknowledged.
    fn has_all(&self, context: &EventContext<'_>, partition: PartitionId) -> bool {
        let mut targets = context.routes.target_replicas(partition).iter();
        if mutated(Mutation::OnePromiseIsEnough) {
            !self.promised.is_empty()
        } else {
            targets.all(|target_replica| self.promised.contains(target_replica))
        }
    }
}

impl Bootstrap {
    /// The next complete replica to catch up with or, if none is left, the next node that may hold data.
    fn next_peer(&self, context: &EventContext<'_>, partition: PartitionId) -> Option<NodeId> {
        let is_left =
            |node: &NodeId| *node != context.common.node && !self.covered.contains(node) && context.routes.is_up(*node);
        let complete: Nodes = complete_replicas(context, partition).filter(is_left).collect();
        // Spread the partitions over the source nodes.
        if !complete.is_empty() {
            return Some(complete[(usize::from(partition) + self.failures) % complete.len()]);
        }
        let others: Nodes = holders(context, partition).filter(is_left).collect();
        others.get(self.failures % others.len().max(1)).copied()
    }

    /// Whether the covered peers intersect every majority of the serving replicas, or include every possible holder.
    fn is_enough(&self, context: &EventContext<'_>, partition: PartitionId) -> bool {
        let has = |node: &NodeId| *node == context.common.node || self.covered.contains(node);
        let complete = complete_replicas(context, partition).filter(|node| self.covered.contains(node)).count();
        complete >= enough(context.routes.owners(partition).len()) && self.is_confirmed(context, partition)
            || holders(context, partition).all(|node| has(&node))
            || mutated(Mutation::WholeByAnyOne)
    }

    /// Whether a repeated bootstrap has compared with every complete replica that is up. Otherwise two target replicas
    /// could demote each other for ever: each completes by stale news that the other is complete, then takes its place
    /// unchecked.
    fn is_confirmed(&self, context: &EventContext<'_>, partition: PartitionId) -> bool {
        let is_compared = |node| self.covered.contains(&node) || !context.routes.is_up(node);
        !self.is_repeat
            || complete_replicas(context, partition).all(is_compared)
            || mutated(Mutation::ReplicasDemoteEachOther)
    }
}

/// The other serving replicas that are complete.
fn complete_replicas<'a>(context: &EventContext<'a>, partition: PartitionId) -> impl Iterator<Item = NodeId> + use<'a> {
    let complete = context.routes.standing(partition).whole;
    let own = context.common.node;
    let owners = context.routes.owners(partition).iter().copied().enumerate();
    owners.filter(move |(position, node)| complete >> position & 1 == 1 && *node != own).map(|(_, node)| node)
}

/// All nodes that may hold data of a partition.
fn holders<'a>(context: &EventContext<'a>, partition: PartitionId) -> impl Iterator<Item = NodeId> + use<'a> {
    let routes = context.routes;
    let lists: SmallVec<[&[NodeId]; 3]> =
        SmallVec::from([routes.owners(partition), routes.guests(partition), routes.ghosts(partition)]);
    lists.into_iter().flatten().copied()
}

/// How many complete replicas a bootstrap must catch up with to intersect every majority of `owners` replicas.
pub(crate) fn enough(owners: usize) -> usize {
    let majority = owners / 2 + 1;
    let enough = (owners + 1).saturating_sub(majority).max(1);
    assert!(enough + majority > owners, "every majority has one of them (rule S11)");
    enough
}

/// Whether this node is a complete target replica of a partition.
fn keeps_all(context: &EventContext<'_>, partition: PartitionId) -> bool {
    let is_target = context.routes.target_replicas(partition).contains(&context.common.node);
    is_target && context.is_holder(partition) && !context.routes.standing(partition).is_part
}

/// Whether this node knows which target replica starts serving after a handoff. If it had not heard of a target that
/// completed earlier, both would take the same position, and their strict quorums might not intersect.
fn knows_its_turn(context: &EventContext<'_>, partition: PartitionId) -> bool {
    context.routes.standing(partition).are_heirs_whole || mutated(Mutation::PromisesOutOfTurn)
}

/// Whether all target replicas of a partition are complete and up.
fn may_be_copied(context: &EventContext<'_>, partition: PartitionId) -> bool {
    let targets = context.routes.target_replicas(partition);
    context.routes.standing(partition).are_heirs_whole
        && targets.iter().all(|target_replica| context.routes.is_up(*target_replica))
}

/// Whether this node is next to close. Outgoing holders close one at a time, so that writes find enough replicas.
fn is_first_to_go(context: &EventContext<'_>, partition: PartitionId) -> bool {
    let targets = context.routes.target_replicas(partition);
    let goes = |node: &NodeId| !targets.contains(node) && context.routes.is_up(*node);
    holders(context, partition).filter(goes).min() == Some(context.common.node)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn enough_owners_overlap_every_majority() {
        for owners in 2..=crate::base::limits::COPIES_MAX {
            let (majority, enough) = (owners / 2 + 1, enough(owners));
            assert!(majority + enough > owners && enough < owners, "{owners}");
        }
    }

    /// Whether a partition that is offered for the last time is still closed after something new has come.
    fn stays_closed() -> bool {
        let (partition, now) = (3, Now { unix_ms: 1, steady_us: 1 });
        let promised = Nodes::from_slice(&[NodeId::new(7)]);
        let leaving = Handoff { step: HandoffStep::Asking, round: 5, promised, until_us: 9, ..Handoff::new() };
        let mut rebalancer = Rebalancer { leaving: [(partition, leaving)].into(), closed: 1, ..Rebalancer::default() };
        rebalancer.on_taken(partition, now);
        assert_eq!(rebalancer.is_closed(partition), !rebalancer.leaving[&partition].promised.is_empty());
        rebalancer.is_closed(partition)
    }

    #[test]
    fn what_is_new_voids_what_was_promised() {
        assert!(!stays_closed());
    }

    #[cfg(feature = "mutations")]
    #[test]
    fn a_copy_that_takes_writes_is_given_up() {
        let _on = crate::base::mutation::switch(Some(Mutation::ReleasedWhileTaking));
        assert!(stays_closed());
    }
}
