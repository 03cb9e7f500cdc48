//! What a core does so that its node may say to have all of a partition, or none of it (rule S11, invariant I3).
//!
//! ```text
//!  an heir that is part:   catches up with enough owners that are whole ─────────────────────────▶ whole
//!  a holder, and no heir:  offers ──▶ every heir catches up with it ──▶ takes no writes ──▶ offers again ──▶ none
//! ```
//!
//! *Catching up* with a node means to get everything that it has on its disk, and to know that: see `exchange/catch_up`.
//!
//! A holder that is no heir gives its copy up only when all heirs have promised, in one round, to keep everything that it has. In that
//! round it takes nothing new. Whoever promises forgets the promises that it was given itself: so two nodes never give up a copy
//! because of each other, whatever their maps say.
//!
//! What is found out here is only reported. The node stores it, and says so by its next routes; until then nothing is deleted.
//!
//! Invariant: a partition that is being given up takes nothing new.

use std::collections::{BTreeMap, BTreeSet};

use smallvec::SmallVec;

use crate::base::ids::{Fingerprint, NodeId, PartitionId, RequestId};
use crate::base::mutation::{Mutation, mutated};
use crate::data_plane::effect::Effect;
use crate::data_plane::event::Now;
use crate::data_plane::event_context::EventContext;
use crate::data_plane::message::{ExchangeMessage, Header, Message};
use crate::rebalance::replica_states::{Finding, Nodes};

/// For so long at most a partition takes no writes here before it is given up; others stand in meanwhile.
const CLOSED_US_MAX: u64 = 1_000_000;
/// Between two offers of the same, and between two looks at a partition that could not be given up: at first, and at most.
const PAUSE_US: (u64, u64) = (200_000, 10_000_000);
/// For so long at most a holder waits for one that gives the same partition up before it. That takes two rounds, a stored report and
/// the news of it.
const TURN_US: u64 = 3_000_000;
/// Partitions that are offered at a time.
const OFFERED_MAX: usize = 8;
/// So many more may be released, and wait until the node has stored that. They cost the heirs nothing any more.
const RELEASED_MAX: usize = 32;
/// Offers of others that are kept in mind; they come again.
const OFFERS_MAX: usize = 1024;
/// After so long a report is repeated: the node may have had no room for it.
const REPORT_AGAIN_US: u64 = 1_000_000;
/// Partitions that are looked at in one event.
const LOOKS_MAX: usize = 256;

/// A node with which this one is to catch up.
#[derive(Debug, Clone, Copy)]
pub(crate) struct CatchUpTask {
    pub(crate) partition: PartitionId,
    pub(crate) peer: NodeId,
    /// It has offered what it has, and waits for a promise.
    pub(crate) offer: Option<Offer>,
}

/// What another node would give up.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Offer {
    from: NodeId,
    asked: Header,
    round: u64,
    /// After that it has no promise of use: it is made again.
    until_us: u64,
}

/// A partition of which this node lacks something.
#[derive(Debug)]
struct Bootstrap {
    mark: Fingerprint,
    /// With whom it has caught up while the same ones counted.
    covered: Nodes,
    not_before_us: u64,
    /// Errands in vain: the next one goes to another node.
    failures: usize,
    /// This replica was complete once, and had to start over.
    is_repeat: bool,
}

/// A partition that this node shall not own any more.
#[derive(Debug)]
struct Handoff {
    step: HandoffStep,
    round: u64,
    promised: Nodes,
    until_us: u64,
    pause_us: u64,
    /// All heirs have what it had by these routes, and are too few for it to be given up.
    copied: Option<Fingerprint>,
    /// It rests because an heir is not whole, or is away.
    awaits_targets: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum HandoffStep {
    /// Until `until_us` nothing is offered.
    Resting,
    /// Heirs catch up, and it still takes writes.
    Offered,
    /// It takes none; what is on its way to the disk is waited for.
    Closed,
    /// It takes none, and heirs catch up for the last time.
    Asking,
    /// All have promised. The node decides.
    Released,
}

/// Something that the node was told, and has not decided on.
#[derive(Debug, Clone, Copy)]
struct Report {
    finding: Finding,
    mark: Fingerprint,
    number: u64,
    at_us: u64,
}

/// See the module.
#[derive(Debug, Default)]
pub(crate) struct Rebalancer {
    /// It knows what this core is to do by the routes of now.
    has_begun: bool,
    filling: BTreeMap<PartitionId, Bootstrap>,
    leaving: BTreeMap<PartitionId, Handoff>,
    /// Partitions of `filling` whose last errand has brought their data. Their next errand goes first. Otherwise all partitions
    /// would become whole at the end of a move, and all would be handed over and erased at once.
    begun: BTreeSet<PartitionId>,
    /// Partitions that this core has bootstrapped, while its node is their target replica.
    completed: BTreeSet<PartitionId>,
    reports: BTreeMap<PartitionId, Report>,
    offers: Vec<(PartitionId, Offer)>,
    /// How many partitions take no writes.
    closed: usize,
    rounds: u64,
    reported: u64,
    /// Where the looks at what is filled and what is left go on.
    next_bootstrap: PartitionId,
    next_leaving: PartitionId,
}

impl HandoffStep {
    fn is_closed(self) -> bool {
        matches!(self, Self::Closed | Self::Asking | Self::Released)
    }
}

impl Rebalancer {
    /// The routes are others. The node has decided on this core's reports up to `decided`.
    pub(crate) fn follow(&mut self, turn: &mut EventContext<'_>, decided: u64) {
        self.has_begun = true;
        for (partition, _) in self.reports.extract_if(.., |_, report| report.number <= decided) {
            // Where the node has refused it, it waits for news of others.
            if let Some(filling) = self.filling.get_mut(&partition) {
                filling.not_before_us = turn.now.steady_us + PAUSE_US.0;
            }
        }
        let mut next = turn.store.partition_from(0);
        while let Some(partition) = next {
            self.follow_one(turn, partition);
            next = partition.checked_add(1).and_then(|from| turn.store.partition_from(from));
        }
        self.begun.retain(|partition| self.filling.contains_key(partition));
        self.count_closed();
    }

    fn follow_one(&mut self, turn: &mut EventContext<'_>, partition: PartitionId) {
        let is_undecided = self.reports.contains_key(&partition);
        let is_target = turn.routes.heirs(partition).contains(&turn.common.node);
        if !is_target {
            self.completed.remove(&partition);
        }
        if !turn.is_holder(partition) {
            self.filling.remove(&partition);
            let is_released =
                self.leaving.remove(&partition).is_some_and(|leaving| leaving.step == HandoffStep::Released);
            if is_released && !mutated(Mutation::DeletedBeforeStored) {
                turn.effects.push(Effect::Drop { partition });
            } else if !is_released && !is_undecided && turn.store.has_any(partition) {
                if turn.routes.standing(partition).is_handed_over {
                    // The node stopped while it erased its copy. What is left may be a value without the delete that hid it.
                    turn.effects.push(Effect::Drop { partition });
                } else if !mutated(Mutation::FoundIsIgnored) {
                    self.report(turn, partition, Finding::Found);
                }
            }
            return;
        }
        let standing = turn.routes.standing(partition);
        if is_target && standing.is_part {
            let (mark, is_repeat) = (standing.mark, self.completed.contains(&partition));
            let filling = Bootstrap { mark, covered: Nodes::new(), not_before_us: 0, failures: 0, is_repeat };
            let known = self.filling.entry(partition).or_insert(filling);
            if known.mark != mark {
                (known.mark, known.not_before_us) = (mark, 0);
                known.covered.clear();
            }
        } else {
            self.filling.remove(&partition);
        }
        if is_target || mutated(Mutation::LeaverKeepsSilent) {
            self.leaving.remove(&partition);
            return;
        }
        let leaving = self.leaving.entry(partition).or_insert_with(Handoff::new);
        if leaving.awaits_targets && may_be_copied(turn, partition) {
            // Partitions are offered at the pace at which they arrive. Their pauses began together, and would end together.
            (leaving.awaits_targets, leaving.until_us, leaving.pause_us) = (false, 0, PAUSE_US.0);
        }
        if leaving.step == HandoffStep::Released && !is_undecided {
            // The node has refused it: somebody else counts by now, or shall own it.
            leaving.rest(turn.now);
        }
    }

    fn count_closed(&mut self) {
        self.closed = self.leaving.values().filter(|leaving| leaving.step.is_closed()).count();
    }

    /// Whether a partition takes no writes here, because it is being given up.
    pub(crate) fn is_closed(&self, partition: PartitionId) -> bool {
        self.closed > 0 && self.leaving.get(&partition).is_some_and(|leaving| leaving.step.is_closed())
    }

    /// Whether all heirs have a partition, so that what this node tells of it counts no more.
    pub(crate) fn is_released(&self, partition: PartitionId) -> bool {
        self.closed > 0 && self.leaving.get(&partition).is_some_and(|leaving| leaving.step == HandoffStep::Released)
    }

    /// This node takes something new of a partition: what it was promised does not cover that.
    pub(crate) fn on_taken(&mut self, partition: PartitionId, now: Now) {
        if self.closed == 0 || mutated(Mutation::ReleasedWhileTaking) {
            return;
        }
        if let Some(leaving) = self.leaving.get_mut(&partition).filter(|leaving| leaving.step.is_closed()) {
            assert!(
                leaving.step != HandoffStep::Released,
                "what all heirs have promised to keep takes nothing new (invariant I3)"
            );
            leaving.rest(now);
            self.count_closed();
        }
    }

    /// Whether nothing is left to be filled or to be given up.
    pub(crate) fn is_idle(&self) -> bool {
        self.filling.is_empty() && self.leaving.is_empty() && self.reports.is_empty()
    }

    /// How many partitions are filled, and how many are given up.
    pub(crate) fn len(&self) -> (usize, usize) {
        (self.filling.len(), self.leaving.len())
    }

    /// Time has passed.
    pub(crate) fn on_tick(&mut self, turn: &mut EventContext<'_>) {
        if !self.has_begun {
            self.follow(turn, 0);
        }
        let now_us = turn.now.steady_us;
        for (partition, report) in &mut self.reports {
            if now_us >= report.at_us + REPORT_AGAIN_US {
                report.at_us = now_us;
                turn.effects.push(report.effect(*partition));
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
            due.into_iter().for_each(|partition| self.go_on(turn, partition));
            self.count_closed();
        }
    }

    /// The next step of giving a partition up.
    fn go_on(&mut self, turn: &mut EventContext<'_>, partition: PartitionId) {
        let (may, standing) = (may_be_copied(turn, partition), turn.routes.standing(partition));
        let leaving = self.leaving.get_mut(&partition).expect("it is being given up");
        let is_over = turn.now.steady_us >= leaving.until_us;
        leaving.awaits_targets = !may && leaving.step != HandoffStep::Released;
        match leaving.step {
            HandoffStep::Released => {}
            _ if !may => leaving.rest(turn.now),
            HandoffStep::Resting if leaving.copied == Some(standing.mark) => leaving.rest(turn.now),
            HandoffStep::Resting => self.offer(turn, partition, HandoffStep::Offered),
            // While there are fewer members than copies nobody gives anything up.
            HandoffStep::Offered if leaving.has_all(turn, partition) && !standing.can_take_over => {
                leaving.copied = Some(standing.mark);
                leaving.rest(turn.now);
                self.report(turn, partition, Finding::Copied);
            }
            HandoffStep::Offered if leaving.has_all(turn, partition) => {
                if is_over || is_first_to_go(turn, partition) {
                    leaving.step = HandoffStep::Closed;
                    leaving.until_us = turn.now.steady_us + CLOSED_US_MAX;
                }
            }
            // Who has much to get takes long; it is asked again for the case that it did not hear.
            HandoffStep::Offered if is_over => self.offer(turn, partition, HandoffStep::Offered),
            HandoffStep::Closed | HandoffStep::Asking if is_over => leaving.rest(turn.now),
            HandoffStep::Closed if !turn.store.is_arriving(partition) && !turn.common.taking.has_any(partition) => {
                self.offer(turn, partition, HandoffStep::Asking)
            }
            HandoffStep::Asking if leaving.has_all(turn, partition) => {
                leaving.step = HandoffStep::Released;
                self.report(turn, partition, Finding::Released);
                if mutated(Mutation::DeletedBeforeStored) {
                    turn.effects.push(Effect::Drop { partition });
                }
            }
            HandoffStep::Offered | HandoffStep::Closed | HandoffStep::Asking => {}
        }
    }

    /// Asks all heirs to promise that they keep everything that this node has.
    fn offer(&mut self, turn: &mut EventContext<'_>, partition: PartitionId, step: HandoffStep) {
        let leaving = self.leaving.get_mut(&partition).expect("it is being given up");
        let is_again = leaving.step == step;
        if !is_again {
            self.rounds += 1;
            (leaving.step, leaving.round) = (step, self.rounds);
            leaving.promised.clear();
        }
        // The last round has the time for which the partition is closed.
        if step == HandoffStep::Offered {
            leaving.until_us = turn.now.steady_us + leaving.pause_us;
            leaving.pause_us = (2 * leaving.pause_us).min(PAUSE_US.1);
        }
        let offer = ExchangeMessage::Offer { round: leaving.round };
        let message = turn.write_message(partition, RequestId::NONE, &Message::Exchange(offer));
        for target_replica in
            turn.routes.heirs(partition).iter().filter(|target_replica| !leaving.promised.contains(target_replica))
        {
            turn.send(*target_replica, partition, &message);
        }
    }

    /// An heir has everything that this node had when it made an offer, and will keep it.
    pub(crate) fn on_promise(
        &mut self,
        turn: &mut EventContext<'_>,
        (partition, from): (PartitionId, NodeId),
        round: u64,
    ) {
        let leaving = self.leaving.get_mut(&partition);
        match leaving.filter(|leaving| leaving.round == round && !leaving.promised.contains(&from)) {
            Some(leaving) => {
                leaving.promised.push(from);
                if leaving.step == HandoffStep::Offered && leaving.has_all(turn, partition) {
                    leaving.until_us = turn.now.steady_us + TURN_US;
                }
                self.go_on(turn, partition);
                self.count_closed();
            }
            None => turn.common.counters.late_replies += 1,
        }
    }

    /// A node would give up what it has of a partition that this one shall own.
    pub(crate) fn on_offer(&mut self, turn: &EventContext<'_>, (from, asked): (NodeId, &Header), round: u64) {
        let partition = asked.partition;
        let offer = Offer { from, asked: *asked, round, until_us: turn.now.steady_us + CLOSED_US_MAX };
        if !keeps_all(turn, partition) {
            return;
        }
        self.offers.retain(|(of, offer)| (*of, offer.from) != (partition, from));
        if self.offers.len() < OFFERS_MAX {
            self.offers.push((partition, offer));
        }
    }

    /// The next node to catch up with: one that waits for a promise, or with `may_fill` one that has what this node lacks.
    /// `is_under_way` tells of a partition whether that is done with some node now.
    pub(crate) fn next_catch_up(
        &mut self,
        turn: &mut EventContext<'_>,
        may_fill: bool,
        is_under_way: impl Fn(PartitionId) -> bool,
    ) -> Option<CatchUpTask> {
        // Whom requests avoid because it is slow is not avoided here: nobody else can give what it has.
        let is_due = |(partition, offer): &(PartitionId, Offer)| {
            !is_under_way(*partition) && turn.routes.is_up(offer.from) && knows_its_turn(turn, *partition)
        };
        self.offers.retain(|(_, offer)| turn.now.steady_us < offer.until_us);
        if let Some(index) = self.offers.iter().position(is_due) {
            let (partition, offer) = self.offers.remove(index);
            return Some(CatchUpTask { partition, peer: offer.from, offer: Some(offer) });
        }
        if may_fill { self.next_to_fill(turn, is_under_way) } else { None }
    }

    /// The next errand for a partition that this node lacks something of: one that is begun, or each in turn.
    fn next_to_fill(
        &mut self,
        turn: &mut EventContext<'_>,
        is_under_way: impl Fn(PartitionId) -> bool,
    ) -> Option<CatchUpTask> {
        let now_us = turn.now.steady_us;
        let is_ready = |partition, filling: &Bootstrap| now_us >= filling.not_before_us && !is_under_way(partition);
        let mut begun = self.begun.iter().copied().take(LOOKS_MAX).collect::<SmallVec<[_; 16]>>().into_iter();
        for _ in 0..begun.len() + LOOKS_MAX.min(self.filling.len()) {
            let partition = begun.next().or_else(|| {
                let (&partition, _) = self.filling.range(self.next_bootstrap..).chain(&self.filling).next()?;
                self.next_bootstrap = partition.wrapping_add(1);
                Some(partition)
            })?;
            let filling = self.filling.get(&partition).expect("what is begun is being filled");
            if !is_ready(partition, filling) || self.reports.contains_key(&partition) {
                continue;
            }
            self.begun.remove(&partition);
            let peer = filling.next_peer(turn, partition);
            // It may be that nobody else could have any of it.
            if !self.end_bootstrap(turn, partition)
                && let Some(peer) = peer
            {
                return Some(CatchUpTask { partition, peer, offer: None });
            }
        }
        None
    }

    /// This node has everything that another had when the errand began. `is_same`: the same ones count by what both know.
    pub(crate) fn on_caught_up(&mut self, turn: &mut EventContext<'_>, task: CatchUpTask, is_same: bool) {
        let CatchUpTask { partition, peer, offer } = task;
        if let Some(offer) = offer.filter(|_| keeps_all(turn, partition)) {
            // Whoever promises relies on no promise that is older.
            if let Some(leaving) = self.leaving.get_mut(&partition) {
                leaving.rest(turn.now);
            }
            let promise = Message::Exchange(ExchangeMessage::Promise { round: offer.round });
            turn.reply(offer.from, &offer.asked, &promise);
        }
        let Some(filling) = self.filling.get_mut(&partition) else { return };
        self.begun.insert(partition);
        if !is_same || filling.mark != turn.routes.standing(partition).mark {
            filling.not_before_us = turn.now.steady_us + PAUSE_US.0;
            return;
        }
        if !filling.covered.contains(&peer) {
            filling.covered.push(peer);
        }
        if self.end_bootstrap(turn, partition) {
            turn.common.counters.partitions_refilled += 1;
        }
    }

    /// Says that this node has all of a partition, as soon as it may. False where it has to be compared with others first.
    fn end_bootstrap(&mut self, turn: &mut EventContext<'_>, partition: PartitionId) -> bool {
        let is_enough = self.filling.get(&partition).is_some_and(|filling| filling.is_enough(turn, partition));
        if is_enough && !turn.routes.standing(partition).waits_for_seat {
            self.completed.insert(partition);
            self.report(turn, partition, Finding::Whole);
        }
        is_enough
    }

    /// The other node did not answer, or could not give everything.
    pub(crate) fn on_failed(&mut self, turn: &EventContext<'_>, task: CatchUpTask) {
        if let Some(filling) = self.filling.get_mut(&task.partition).filter(|_| task.offer.is_none()) {
            filling.not_before_us = turn.now.steady_us + PAUSE_US.0;
            filling.failures += 1;
        }
    }

    /// Something that this node seemed to have is lost: it catches up again.
    pub(crate) fn on_store_failed(&mut self) {
        self.filling.values_mut().for_each(|filling| filling.covered.clear());
    }

    fn report(&mut self, turn: &mut EventContext<'_>, partition: PartitionId, finding: Finding) {
        self.reported += 1;
        let mark = turn.routes.standing(partition).mark;
        let report = Report { finding, mark, number: self.reported, at_us: turn.now.steady_us };
        turn.effects.push(report.effect(partition));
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
    /// A partition that may be offered at once.
    fn new() -> Self {
        let (step, promised) = (HandoffStep::Resting, Nodes::new());
        Self { step, round: 0, promised, until_us: 0, pause_us: PAUSE_US.0, copied: None, awaits_targets: false }
    }

    /// Not now: it takes writes again, and is offered later.
    fn rest(&mut self, now: Now) {
        self.step = HandoffStep::Resting;
        self.promised.clear();
        self.round = 0;
        self.until_us = now.steady_us + self.pause_us;
        self.pause_us = (2 * self.pause_us).min(PAUSE_US.1);
    }

    /// Whether all heirs have promised.
    fn has_all(&self, turn: &EventContext<'_>, partition: PartitionId) -> bool {
        let mut heirs = turn.routes.heirs(partition).iter();
        match mutated(Mutation::OnePromiseIsEnough) {
            true => !self.promised.is_empty(),
            false => heirs.all(|target_replica| self.promised.contains(target_replica)),
        }
    }
}

impl Bootstrap {
    /// The next node that counts; or where too few do, the next that may have something.
    fn next_peer(&self, turn: &EventContext<'_>, partition: PartitionId) -> Option<NodeId> {
        let is_left =
            |node: &NodeId| *node != turn.common.node && !self.covered.contains(node) && turn.routes.is_up(*node);
        let whole: Nodes = complete_replicas(turn, partition).filter(is_left).collect();
        // Not all partitions at once from the same node.
        if !whole.is_empty() {
            return Some(whole[(usize::from(partition) + self.failures) % whole.len()]);
        }
        let others: Nodes = holders(turn, partition).filter(is_left).collect();
        others.get(self.failures % others.len().max(1)).copied()
    }

    /// Whether of every majority of owners one was among them; or everybody who may have something.
    fn is_enough(&self, turn: &EventContext<'_>, partition: PartitionId) -> bool {
        let has = |node: &NodeId| *node == turn.common.node || self.covered.contains(node);
        let whole = complete_replicas(turn, partition).filter(|node| self.covered.contains(node)).count();
        whole >= enough(turn.routes.owners(partition).len()) && self.is_confirmed(turn, partition)
            || holders(turn, partition).all(|node| has(&node))
            || mutated(Mutation::WholeByAnyOne)
    }

    /// Whether a repeated bootstrap has compared with every complete replica that is up. Two target replicas could else
    /// demote each other for ever: each completes by stale news that the other is complete, then takes its place unchecked.
    fn is_confirmed(&self, turn: &EventContext<'_>, partition: PartitionId) -> bool {
        let is_compared = |node| self.covered.contains(&node) || !turn.routes.is_up(node);
        !self.is_repeat
            || complete_replicas(turn, partition).all(is_compared)
            || mutated(Mutation::ReplicasDemoteEachOther)
    }
}

/// Other owners that are whole.
fn complete_replicas<'a>(turn: &EventContext<'a>, partition: PartitionId) -> impl Iterator<Item = NodeId> + use<'a> {
    let (whole, own) = (turn.routes.standing(partition).whole, turn.common.node);
    let owners = turn.routes.owners(partition).iter().copied().enumerate();
    owners.filter(move |(seat, node)| whole >> seat & 1 == 1 && *node != own).map(|(_, node)| node)
}

/// Everybody who may have some of a partition.
fn holders<'a>(turn: &EventContext<'a>, partition: PartitionId) -> impl Iterator<Item = NodeId> + use<'a> {
    let routes = turn.routes;
    let lists: SmallVec<[&[NodeId]; 3]> =
        SmallVec::from([routes.owners(partition), routes.guests(partition), routes.ghosts(partition)]);
    lists.into_iter().flatten().copied()
}

/// How many other owners that are whole are enough, of so many owners altogether: every majority has one of them.
pub(crate) fn enough(owners: usize) -> usize {
    let majority = owners / 2 + 1;
    let enough = (owners + 1).saturating_sub(majority).max(1);
    assert!(enough + majority > owners, "every majority has one of them (rule S11)");
    enough
}

/// Whether this node shall own a partition, and has all of it.
fn keeps_all(turn: &EventContext<'_>, partition: PartitionId) -> bool {
    let is_target = turn.routes.heirs(partition).contains(&turn.common.node);
    is_target && turn.is_holder(partition) && !turn.routes.standing(partition).is_part
}

/// Whether this node knows which heir takes the seat that a handover frees. One that had not heard of an heir that was whole earlier
/// would take the same seat, and strict quorums of the two need not meet.
fn knows_its_turn(turn: &EventContext<'_>, partition: PartitionId) -> bool {
    turn.routes.standing(partition).are_heirs_whole || mutated(Mutation::PromisesOutOfTurn)
}

/// Whether all that shall own a partition are whole and there.
fn may_be_copied(turn: &EventContext<'_>, partition: PartitionId) -> bool {
    let heirs = turn.routes.heirs(partition);
    turn.routes.standing(partition).are_heirs_whole
        && heirs.iter().all(|target_replica| turn.routes.is_up(*target_replica))
}

/// Of those that hold a partition and are no heirs one closes after the other, so that writes find enough owners.
fn is_first_to_go(turn: &EventContext<'_>, partition: PartitionId) -> bool {
    let heirs = turn.routes.heirs(partition);
    let goes = |node: &NodeId| !heirs.contains(node) && turn.routes.is_up(*node);
    holders(turn, partition).filter(goes).min() == Some(turn.common.node)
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
