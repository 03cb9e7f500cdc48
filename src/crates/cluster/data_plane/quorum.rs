//! Counts replies for R and W (Dynamo, sections 4.5 and 4.6), and for PR, PW and DW as in Riak.
//!
//! A write has N slots, one per replica. A slot is stored by its replica, or by a fallback with a hint for that
//! replica. It counts once even if both have it, because the hint will be handed off to that replica (invariant I2). A
//! node is asked for one slot only, so that W counts machines.
//!
//! PW and PR count only complete replicas. Nodes may disagree on the replicas until gossip converges, so both count a
//! node only if it knows itself that it serves the partition.
//!
//! A read counts replicas, and those fallbacks that have the key: a fallback's "absent" proves nothing. A partial
//! replica counts only once all replicas have replied: it may have copied an old value, and lost the write that
//! replaced it. Its "absent" also requires that any other holder of the partition has replied.
//!
//! Invariant: a write's `Met` verdict is final for its quorum; `Impossible` means that no outstanding reply can change the verdict.

use smallvec::SmallVec;

use crate::base::ids::{Fingerprint, NodeId};
use crate::base::mutation::{Mutation, mutated};
use crate::data_plane::event::Quorum;

/// Whether a request has its quorum.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    /// More replies are needed and may come.
    Pending,
    /// The quorum is met.
    Met,
    /// The outstanding replies cannot meet the quorum.
    Impossible,
}

/// A node's reply to a write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Keeping {
    /// No reply yet.
    Waiting,
    /// No reply, and the write may be lost: it is to be resent.
    Lost,
    /// Not stored, or the node will not reply.
    Failed,
    /// Stored, as durably as the key's durability level requires.
    Stored,
    /// Stored on stable storage.
    Durable,
}

#[derive(Debug, Clone, Copy)]
struct Keeper {
    node: NodeId,
    slot: u8,
    is_owner: bool,
    keeping: Keeping,
}

/// Counts the acknowledgements of a write.
#[derive(Debug, Default)]
pub struct WriteTally {
    slots: u8,
    need: (u8, u8, u8),
    keepers: SmallVec<[Keeper; 8]>,
    /// Slots for which no further node will be asked.
    closed: u32,
    /// Slots whose replicas count for PW.
    counted: u32,
    /// Those of `counted` that count only once they confirm that they serve the partition.
    unconfirmed: u32,
    /// The sum of `keepers`, as if every replica counted and had confirmed.
    replies: Slots,
}

/// The state of all slots, one bit per slot.
#[derive(Debug, Default, Clone, Copy)]
struct Slots {
    kept: u32,
    owned: u32,
    durable: u32,
    waiting: u32,
    owner_waiting: u32,
    /// Slots whose write may be resent; only replicas get resends.
    lost: u32,
    /// Slots stored by a replica that would count for PW if it confirmed that it serves.
    unconfirmed: u32,
}

impl Slots {
    #[inline]
    fn with(mut self, keeper: &Keeper) -> Self {
        let bit = 1 << keeper.slot;
        let owner = if keeper.is_owner || mutated(Mutation::FallbackCountsForPw) { bit } else { 0 };
        match keeper.keeping {
            Keeping::Failed => {}
            Keeping::Lost => self.lost |= bit,
            Keeping::Waiting => {
                self.waiting |= bit;
                self.owner_waiting |= owner;
            }
            Keeping::Stored | Keeping::Durable => {
                self.kept |= bit;
                self.owned |= owner;
                self.durable |= if keeper.keeping == Keeping::Durable { bit } else { 0 };
            }
        }
        self
    }
}

/// The state of one slot: see the methods of [`WriteTally`] with the same names.
#[derive(Debug, Clone, Copy)]
pub(crate) struct SlotState {
    pub(crate) is_kept: bool,
    pub(crate) is_lost: bool,
    pub(crate) is_waiting: bool,
    pub(crate) is_unconfirmed: bool,
}

impl WriteTally {
    /// Resets the tally for a write with `slots` replicas; keeps the memory.
    pub fn start(&mut self, slots: usize, quorum: Quorum) {
        assert!(slots > 0 && slots <= crate::base::limits::COPIES_MAX, "a write has a bounded number of copies");
        self.slots = slots as u8;
        self.require(quorum);
        self.keepers.clear();
        self.replies = Slots::default();
        (self.closed, self.counted, self.unconfirmed) = (0, self.all(), 0);
    }

    /// Sets the acknowledgements that the write needs.
    pub(crate) fn require(&mut self, quorum: Quorum) {
        self.need = (quorum.w.max(1), quorum.pw, quorum.dw);
    }

    /// Only the replicas of these slots count for PW, one bit each.
    pub fn count_owners(&mut self, counted: u32) {
        self.counted = counted;
    }

    /// Whether the replicas of all slots count for PW.
    #[inline]
    pub(crate) fn counts_all_owners(&self) -> bool {
        self.all() & !self.counted == 0
    }

    /// Whether the replicas of these slots, which all count for PW, would be a quorum. Some of them have the write durably.
    #[inline]
    pub(crate) fn is_met_by_owners(&self, stored: u32, durable: u32) -> bool {
        self.is_enough(stored, stored, durable)
    }

    #[inline]
    fn is_enough(&self, kept: u32, owned: u32, durable: u32) -> bool {
        let (mut w, pw, mut dw) = self.need;
        if mutated(Mutation::AckBeforeW) {
            w = w.saturating_sub(1);
            dw = dw.saturating_sub(1);
        }
        kept.count_ones() >= u32::from(w)
            && owned.count_ones() >= u32::from(pw)
            && durable.count_ones() >= u32::from(dw)
    }

    /// Excludes a node from PW, whatever it replies.
    pub fn discount(&mut self, node: NodeId) {
        self.counted &= !self.owned_by(node);
    }

    /// No replica counts for PW before [`WriteTally::confirm`].
    pub(crate) fn await_confirmations(&mut self) {
        self.unconfirmed = self.counted;
    }

    /// Records that a node knows that it serves the partition.
    pub(crate) fn confirm(&mut self, node: NodeId) {
        self.unconfirmed &= !self.owned_by(node);
    }

    /// Whether the slot's replica has stored the write, but has not confirmed that it serves the partition.
    pub(crate) fn is_unconfirmed(&self, slot: usize) -> bool {
        self.unconfirmed != 0 && self.look().unconfirmed >> slot & 1 == 1
    }

    /// The slot for which a node was asked as the replica, as a bit.
    fn owned_by(&self, node: NodeId) -> u32 {
        let owned = self.keepers.iter().filter(|keeper| keeper.node == node && keeper.is_owner);
        owned.fold(0, |slots, keeper| slots | 1 << keeper.slot)
    }

    /// Records that a node is asked to store the write, as the slot's replica or as a fallback. A node is asked once
    /// (asserted).
    pub fn ask(&mut self, node: NodeId, slot: usize, is_owner: bool) {
        assert!(!self.was_asked(node), "a node counts once");
        assert!(slot < usize::from(self.slots), "a slot is one of the replicas");
        let keeper = Keeper { node, slot: slot as u8, is_owner, keeping: Keeping::Waiting };
        self.replies = self.replies.with(&keeper);
        self.keepers.push(keeper);
    }

    /// Whether the node was asked.
    #[must_use]
    pub fn was_asked(&self, node: NodeId) -> bool {
        self.keepers.iter().any(|keeper| keeper.node == node)
    }

    /// Records a node's reply, and returns its slot if the state changed. A late success overrides a failure, never the
    /// reverse.
    pub fn answer(&mut self, node: NodeId, keeping: Keeping) -> Option<usize> {
        let keeper = self.keepers.iter_mut().find(|keeper| keeper.node == node)?;
        if mutated(Mutation::CountTwice) && keeper.keeping == keeping {
            (self.need.0, self.need.2) = (self.need.0.saturating_sub(1), self.need.2.saturating_sub(1));
        }
        let had_it = matches!(keeper.keeping, Keeping::Stored | Keeping::Durable);
        let is_news = match keeper.keeping {
            Keeping::Waiting => keeping != Keeping::Waiting,
            Keeping::Lost => !matches!(keeping, Keeping::Waiting | Keeping::Lost),
            Keeping::Failed => matches!(keeping, Keeping::Stored | Keeping::Durable),
            Keeping::Stored => keeping == Keeping::Durable,
            Keeping::Durable => false,
        };
        if !is_news {
            return None;
        }
        assert!(!had_it || keeping == Keeping::Durable, "a copy that was confirmed stays confirmed");
        keeper.keeping = keeping;
        let slot = keeper.slot.into();
        self.recount();
        Some(slot)
    }

    /// Whether the write to the slot's replica may be lost, and no reply has come.
    #[must_use]
    pub fn is_lost(&self, slot: usize) -> bool {
        self.look().lost >> slot & 1 == 1
    }

    /// Whether the write needs replicas themselves, so that a fallback's hint does not replace a lost copy.
    pub(crate) fn needs_replicas(&self) -> bool {
        self.need.1 > 0
    }

    /// Records that a possibly lost write is resent to the slot's replica.
    pub fn ask_again(&mut self, slot: usize) {
        assert!(!self.is_kept(slot) || self.needs_replicas(), "a stored write is resent only for PW");
        let is_lost = |keeper: &&mut Keeper| usize::from(keeper.slot) == slot && keeper.keeping == Keeping::Lost;
        self.keepers.iter_mut().filter(is_lost).for_each(|keeper| keeper.keeping = Keeping::Waiting);
        self.recount();
    }

    /// Records that the write to a node may be lost: a replica may be asked again, a fallback has failed. Returns the
    /// node's slot if the state changed.
    pub fn lose(&mut self, node: NodeId) -> Option<usize> {
        let is_owner = self.keepers.iter().any(|keeper| keeper.node == node && keeper.is_owner);
        self.answer(node, if is_owner { Keeping::Lost } else { Keeping::Failed })
    }

    /// Records that no further node will be asked for this slot.
    pub fn close(&mut self, slot: usize) {
        assert!(slot < usize::from(self.slots), "a slot is one of the replicas");
        self.closed |= 1 << slot;
    }

    /// Whether no further node will be asked for this slot.
    pub(crate) fn is_closed(&self, slot: usize) -> bool {
        self.closed >> slot & 1 == 1
    }

    /// Whether a node has the slot's copy.
    #[must_use]
    pub fn is_kept(&self, slot: usize) -> bool {
        self.look().kept >> slot & 1 == 1
    }

    /// Whether every slot is stored, except for these, one bit each.
    pub(crate) fn is_complete_without(&self, slots: u32) -> bool {
        self.all() & !(self.replies.kept | slots) == 0
    }

    /// Whether a reply for the slot may still come.
    #[must_use]
    pub fn is_waiting(&self, slot: usize) -> bool {
        self.look().waiting >> slot & 1 == 1
    }

    /// The states of all slots, in order.
    pub(crate) fn states(&self) -> impl Iterator<Item = SlotState> {
        let Slots { kept, lost, waiting, unconfirmed, .. } = self.look();
        (0..self.slots).map(move |slot| {
            let [is_kept, is_lost, is_waiting, is_unconfirmed] =
                [kept, lost, waiting, unconfirmed].map(|bits| bits >> slot & 1 == 1);
            SlotState { is_kept, is_lost, is_waiting, is_unconfirmed }
        })
    }

    /// The nodes that have not replied, with their slots.
    pub fn waiting(&self) -> impl Iterator<Item = (NodeId, usize)> {
        let waiting = self.keepers.iter().filter(|keeper| keeper.keeping == Keeping::Waiting);
        waiting.map(|keeper| (keeper.node, usize::from(keeper.slot)))
    }

    /// The nodes that have stored the write, if W asks for more than one.
    pub(crate) fn redundant_copies(&self) -> impl Iterator<Item = NodeId> {
        let is_stored =
            |keeper: &&Keeper| self.need.0 > 1 && matches!(keeper.keeping, Keeping::Stored | Keeping::Durable);
        self.keepers.iter().filter(is_stored).map(|keeper| keeper.node)
    }

    /// Whether every slot is stored.
    #[must_use]
    pub fn is_complete(&self) -> bool {
        self.is_complete_without(0)
    }

    /// Whether the write has its quorum.
    #[must_use]
    pub fn verdict(&self) -> Verdict {
        let slots = self.look();
        let is_kept = |keeper: &&Keeper| matches!(keeper.keeping, Keeping::Stored | Keeping::Durable);
        if mutated(Mutation::OwnerAndFallbackCount)
            && self.keepers.iter().filter(is_kept).count() >= usize::from(self.need.0)
        {
            return Verdict::Met;
        }
        // Only a slot that is neither stored nor closed may still go to another node.
        let open = self.all() & !self.closed & !slots.kept;
        let hope = slots.waiting | slots.lost | open;
        let owners_hope = slots.owner_waiting | slots.lost | slots.unconfirmed;
        if self.is_enough(slots.kept, slots.owned, slots.durable) {
            Verdict::Met
        } else if self.is_enough(slots.kept | hope, slots.owned | owners_hope, slots.durable | hope) {
            Verdict::Pending
        } else {
            Verdict::Impossible
        }
    }

    fn all(&self) -> u32 {
        (1 << self.slots) - 1
    }

    fn recount(&mut self) {
        self.replies = self.keepers.iter().fold(Slots::default(), Slots::with);
        let Slots { kept, owned, durable, .. } = self.replies;
        assert!(kept & !self.all() == 0, "only the key's replica slots count");
        assert!((owned | durable) & !kept == 0, "owned or durable slots are kept");
    }

    #[inline]
    fn look(&self) -> Slots {
        let counted = if mutated(Mutation::FallbackCountsForPw) { u32::MAX } else { self.counted };
        let owned = self.replies.owned & counted;
        Slots {
            owned: owned & !self.unconfirmed,
            unconfirmed: owned & self.unconfirmed,
            owner_waiting: self.replies.owner_waiting & counted,
            ..self.replies
        }
    }
}

/// A node's reply to a read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Knowing {
    /// No reply yet.
    Waiting,
    /// The read failed there, or the node will not reply.
    Failed,
    /// The node has the key, possibly as a tombstone.
    Found,
    /// The node has no record of the key.
    Absent,
}

#[derive(Debug, Clone, Copy)]
struct Witness {
    node: NodeId,
    is_owner: bool,
    /// The node's reply counts as a complete replica's.
    counts: bool,
    knowing: Knowing,
    /// The routes fingerprint of its reply.
    fingerprint: Fingerprint,
}

/// Counts the replies to a read.
#[derive(Debug, Default)]
pub struct ReadTally {
    owners: usize,
    /// Set if only the replicas can have data, under the routes with this fingerprint.
    are_all: Option<Fingerprint>,
    need: (u8, u8),
    /// The coordinator's routes fingerprint.
    fingerprint: Fingerprint,
    /// The partition is being rebalanced, so only replicas with equal fingerprints count together for PR (rule S23).
    pub(crate) is_rebalancing: bool,
    /// A partial replica that has the key counts before all replicas have replied.
    pub(crate) trusts_partial: bool,
    /// A fallback that lacks the key counts too.
    pub(crate) trusts_absent: bool,
    /// The other nodes that can have data under those routes.
    other_holders: Vec<NodeId>,
    witnesses: SmallVec<[Witness; 8]>,
}

impl ReadTally {
    /// Resets the tally for a read of a key with `owners` replicas; keeps the memory. With `are_all`, no other node can
    /// have the key under the routes with the fingerprint `mark`.
    pub fn start(&mut self, (owners, are_all, mark): (usize, bool, Fingerprint), r: u8, pr: u8) {
        assert!(owners <= crate::base::limits::COPIES_MAX, "a key's replica count is bounded");
        let fewer = u8::from(mutated(Mutation::ReadAnswersEarly));
        self.owners = owners;
        self.trusts_partial = mutated(Mutation::PartialReplicaCounts);
        self.trusts_absent = false;
        self.fingerprint = mark;
        self.is_rebalancing = false;
        self.are_all = (are_all || mutated(Mutation::AbsentWithoutWitness)).then_some(mark);
        self.need = (r.saturating_sub(fewer).max(1), pr.saturating_sub(fewer));
        self.witnesses.clear();
        self.other_holders.clear();
    }

    /// Lowers R.
    pub(crate) fn lower_r(&mut self, r: u8) {
        self.need.0 = self.need.0.min(r.max(1));
    }

    /// Lets partial replicas count once these nodes have replied too: all other holders under the fingerprint `mark`.
    pub(crate) fn require_holders(&mut self, holders: &[NodeId], mark: Fingerprint) {
        self.are_all = Some(mark);
        self.other_holders.extend_from_slice(holders);
    }

    /// The nodes of [`ReadTally::require_holders`].
    pub(crate) fn other_holders(&self) -> &[NodeId] {
        &self.other_holders
    }

    /// Records that a node is asked. A node is asked once (asserted).
    pub fn ask(&mut self, node: NodeId, is_owner: bool) {
        assert!(!self.was_asked(node), "a node counts once");
        let fingerprint = self.fingerprint;
        self.witnesses.push(Witness { node, is_owner, counts: is_owner, knowing: Knowing::Waiting, fingerprint });
        let owners = self.witnesses.iter().filter(|witness| witness.is_owner).count();
        assert!(owners <= self.owners, "a read asks no more replicas than one ring has (rule S11)");
    }

    /// Whether the node was asked.
    #[must_use]
    pub fn was_asked(&self, node: NodeId) -> bool {
        self.witnesses.iter().any(|witness| witness.node == node)
    }

    /// Records a node's reply, and whether it calls itself a complete replica. Returns false if it was not asked, or
    /// had replied already.
    pub fn answer(&mut self, node: NodeId, knowing: Knowing, counts: bool) -> bool {
        let Some(witness) = self.witnesses.iter_mut().find(|witness| witness.node == node) else { return false };
        let was_open = matches!(witness.knowing, Knowing::Waiting | Knowing::Failed);
        if was_open {
            witness.knowing = knowing;
            witness.counts &= counts;
        }
        was_open
    }

    /// As [`ReadTally::answer`], for another node's reply with its routes fingerprint.
    pub(crate) fn answer_under(&mut self, node: NodeId, knowing: Knowing, counts: bool, mark: Fingerprint) -> bool {
        if !counts || self.other_holders.contains(&node) {
            self.see_routes(mark);
        }
        let is_new = self.answer(node, knowing, counts);
        if let Some(witness) = self.witnesses.iter_mut().find(|witness| is_new && witness.node == node) {
            witness.fingerprint = mark;
        }
        is_new
    }

    /// Records the routes fingerprint of a node that does not count. If that differs, the node may have handed off its
    /// data to nodes that are not asked.
    pub fn see_routes(&mut self, mark: Fingerprint) {
        let is_same = self.are_all == Some(mark) || mutated(Mutation::AbsentWithoutWitness);
        if !is_same {
            self.are_all = None;
        }
    }

    /// Discounts a node that cannot deliver the versions it reported.
    pub fn withdraw(&mut self, node: NodeId) {
        self.witnesses.iter_mut().filter(|witness| witness.node == node).for_each(|witness| {
            witness.knowing = Knowing::Failed;
        });
    }

    /// Whether the node's reply is outstanding.
    #[must_use]
    pub fn is_waiting_for(&self, node: NodeId) -> bool {
        self.waiting().any(|waiting| waiting == node)
    }

    /// The nodes that have not replied.
    pub fn waiting(&self) -> impl Iterator<Item = NodeId> {
        let waiting = self.witnesses.iter().filter(|witness| witness.knowing == Knowing::Waiting);
        waiting.map(|witness| witness.node)
    }

    /// The nodes that have replied, whether or not they count.
    pub fn told(&self) -> impl Iterator<Item = NodeId> {
        self.witnesses.iter().filter(|witness| witness.has_answered()).map(|witness| witness.node)
    }

    /// The nodes that have replied that they lack the key.
    pub(crate) fn absent(&self) -> impl Iterator<Item = NodeId> {
        self.witnesses.iter().filter(|witness| witness.knowing == Knowing::Absent).map(|witness| witness.node)
    }

    /// Whether every node that was asked has replied or failed.
    #[must_use]
    pub fn is_settled(&self) -> bool {
        self.waiting().next().is_none()
    }

    /// The numbers of replicas, and of all nodes, whose replies count.
    #[must_use]
    pub fn counted(&self) -> (usize, usize) {
        self.count(Witness::has_answered)
    }

    /// Like `counted`, assuming replies from the nodes that `has_answered` selects.
    fn count(&self, has_answered: impl Fn(&Witness) -> bool) -> (usize, usize) {
        let answered = || self.witnesses.iter().filter(|witness| has_answered(witness));
        let has_told = |holder: &NodeId| answered().any(|witness| witness.node == *holder);
        let have_all_told = answered().filter(|witness| witness.is_owner).count() == self.owners
            && self.other_holders.iter().all(has_told);
        let are_all = self.are_all.is_some() && have_all_told;
        let is_counted = |witness: &&Witness| witness.counts || (are_all && witness.is_owner);
        let owners = answered().filter(is_counted).count();
        let trusts_absent = self.trusts_absent || mutated(Mutation::FallbackNotFoundCounts);
        let knows = |other: &&Witness| other.knowing != Knowing::Absent || trusts_absent;
        let may_count = |other: &&Witness| {
            self.trusts_partial
                || if other.is_owner { have_all_told } else { !self.other_holders.contains(&other.node) }
        };
        let others = answered().filter(|other| !is_counted(other) && may_count(other) && knows(other)).count();
        assert!(owners <= self.owners, "no more replicas count than exist");
        if !self.is_rebalancing || self.need.1 < 2 || mutated(Mutation::HandoffCountsTwice) {
            return (owners, owners + others);
        }
        // A holder that replies before its handoff and a target that replies after it have the same serving place.
        let agreeing = |one: &Witness| {
            let agrees = |other: &&Witness| other.knowing == Knowing::Waiting || other.fingerprint == one.fingerprint;
            answered().filter(is_counted).filter(agrees).count()
        };
        (answered().map(agreeing).max().unwrap_or(0), owners + others)
    }

    /// Whether the read has, or can get, its quorum without asking further nodes.
    #[must_use]
    pub fn verdict(&self) -> Verdict {
        let is_enough =
            |(owners, all): (usize, usize)| all >= usize::from(self.need.0) && owners >= usize::from(self.need.1);
        if is_enough(self.counted()) {
            Verdict::Met
        } else if is_enough(self.count(|witness| witness.knowing != Knowing::Failed)) {
            Verdict::Pending
        } else {
            Verdict::Impossible
        }
    }

    /// Whether enough replicas have replied for PR, but under different routes. They will soon agree (rule S23).
    pub(crate) fn has_mixed_routes(&self) -> bool {
        let replied = || self.witnesses.iter().filter(|witness| witness.counts && witness.has_answered()).count();
        self.is_rebalancing && replied() >= usize::from(self.need.1) && !self.has_primaries()
    }

    /// Whether enough replicas have replied for both R and PR.
    #[must_use]
    pub fn has_owners(&self) -> bool {
        self.counted().0 >= usize::from(self.need.0.max(self.need.1))
    }

    /// Whether enough replicas have replied for PR.
    #[must_use]
    pub fn has_primaries(&self) -> bool {
        self.counted().0 >= usize::from(self.need.1)
    }
}

impl Witness {
    fn has_answered(&self) -> bool {
        matches!(self.knowing, Knowing::Found | Knowing::Absent)
    }
}

#[cfg(test)]
mod tests;
