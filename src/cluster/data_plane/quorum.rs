//! Counts answers: arithmetic over the nodes that were asked and what they said.
//!
//! A write has N slots, one per owner. A slot is kept by its owner, or by a fallback that has a hint for that owner. It counts
//! once even when both have it, because the hint will be handed to that owner (invariant I2). A node is asked for one slot only,
//! so that W counts machines.
//!
//! PW counts owners that have everything, as PR does. Nodes may differ about who an owner is, for as long as the news travel. So both
//! count a node only where it knows of its seat itself.
//!
//! A read counts owners, and those fallbacks that have something. That a fallback knows nothing proves nothing. A partial replica
//! counts only once all owners have answered: it may have copied an old value, and lost the write that replaced it. Its "absent" also
//! needs that nobody else has any data: then no other node could know more.
//!
//! Invariant: once a verdict is `Met` it stays so for a write; `Impossible` means that no answer that may still come changes it.

use smallvec::SmallVec;

use crate::base::ids::{Fingerprint, NodeId};
use crate::base::mutation::{Mutation, mutated};
use crate::data_plane::event::Quorum;

/// Where a request stands.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    /// More answers are needed and may come.
    Pending,
    /// Enough answers.
    Met,
    /// Whatever may still come is not enough.
    Impossible,
}

/// What a node that was asked to keep a write has said.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Keeping {
    /// Nothing yet.
    Waiting,
    /// Nothing, and what it was sent may be lost: it is to be asked again.
    Lost,
    /// It has not, or will not be heard of.
    Failed,
    /// It keeps it, as durably as the key's durability promises.
    Stored,
    /// It keeps it on stable storage.
    Durable,
}

#[derive(Debug, Clone, Copy)]
struct Keeper {
    node: NodeId,
    slot: u8,
    is_owner: bool,
    keeping: Keeping,
}

/// Which nodes keep a write.
#[derive(Debug, Default)]
pub struct WriteTally {
    slots: u8,
    need: (u8, u8, u8),
    keepers: SmallVec<[Keeper; 8]>,
    /// Slots that no further node will be asked to keep.
    closed: u32,
    /// Slots whose owners count for PW.
    counted: u32,
    /// Of these, such as count only once they have shown that they know of their seats.
    unconfirmed: u32,
}

/// What has become of the slots so far: one bit per slot.
#[derive(Debug, Default, Clone, Copy)]
struct Slots {
    kept: u32,
    owned: u32,
    durable: u32,
    waiting: u32,
    owner_waiting: u32,
    /// What may be asked for again: all of owners.
    lost: u32,
    /// Their owners keep them, and would count for PW if they knew of their seats.
    unconfirmed: u32,
}

/// What has become of one slot: see the methods of [`WriteTally`] with the same names.
#[derive(Debug, Clone, Copy)]
pub(crate) struct SlotState {
    pub(crate) is_kept: bool,
    pub(crate) is_lost: bool,
    pub(crate) is_waiting: bool,
    pub(crate) is_unconfirmed: bool,
}

impl WriteTally {
    /// Begins to count for a write with `slots` owners; keeps the memory.
    pub fn start(&mut self, slots: usize, quorum: Quorum) {
        assert!(slots > 0 && slots <= crate::base::limits::COPIES_MAX, "a write has a bounded number of copies");
        self.slots = slots as u8;
        self.need = (quorum.w.max(1), quorum.pw, quorum.dw);
        self.keepers.clear();
        (self.closed, self.counted, self.unconfirmed) = (0, self.all(), 0);
    }

    /// Only the owners of these slots count for PW, one bit each.
    pub fn count_owners(&mut self, counted: u32) {
        self.counted = counted;
    }

    /// This node does not count for PW, whatever it says.
    pub fn discount(&mut self, node: NodeId) {
        self.counted &= !self.owned_by(node);
    }

    /// No owner counts for PW before [`WriteTally::confirm`].
    pub(crate) fn await_confirmations(&mut self) {
        self.unconfirmed = self.counted;
    }

    /// This node knows of its seat.
    pub(crate) fn confirm(&mut self, node: NodeId) {
        self.unconfirmed &= !self.owned_by(node);
    }

    /// Whether the slot's owner keeps the write, and has yet to show that it knows of its seat.
    pub(crate) fn is_unconfirmed(&self, slot: usize) -> bool {
        self.unconfirmed != 0 && self.look().unconfirmed >> slot & 1 == 1
    }

    /// The slot for which a node was asked as its owner, as a bit.
    fn owned_by(&self, node: NodeId) -> u32 {
        let owned = self.keepers.iter().filter(|keeper| keeper.node == node && keeper.is_owner);
        owned.fold(0, |slots, keeper| slots | 1 << keeper.slot)
    }

    /// A node is asked to keep the write, as the slot's owner or for it. A node is asked once (asserted).
    pub fn ask(&mut self, node: NodeId, slot: usize, is_owner: bool) {
        assert!(!self.was_asked(node), "a node counts once");
        assert!(slot < usize::from(self.slots), "a slot is one of the owners");
        self.keepers.push(Keeper { node, slot: slot as u8, is_owner, keeping: Keeping::Waiting });
    }

    /// Whether the node was asked.
    #[must_use]
    pub fn was_asked(&self, node: NodeId) -> bool {
        self.keepers.iter().any(|keeper| keeper.node == node)
    }

    /// What a node has said; the slot for which it was asked, if that is news. A late success undoes a failure, never the
    /// other way round.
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
        is_news.then(|| {
            assert!(!had_it || keeping == Keeping::Durable, "a copy that was confirmed stays confirmed");
            keeper.keeping = keeping;
            usize::from(keeper.slot)
        })
    }

    /// Whether what the slot's owner was sent may be lost, and it has not answered nevertheless.
    #[must_use]
    pub fn is_lost(&self, slot: usize) -> bool {
        self.look().lost >> slot & 1 == 1
    }

    /// The slot's owner is asked again, after what it was sent may have been lost.
    pub fn ask_again(&mut self, slot: usize) {
        assert!(!self.is_kept(slot), "who has its copy is not sent another");
        let is_lost = |keeper: &&mut Keeper| usize::from(keeper.slot) == slot && keeper.keeping == Keeping::Lost;
        self.keepers.iter_mut().filter(is_lost).for_each(|keeper| keeper.keeping = Keeping::Waiting);
    }

    /// What a node was sent may be lost: an owner may be asked again, anybody else has failed. The slot for which it was asked,
    /// if that is news.
    pub fn lose(&mut self, node: NodeId) -> Option<usize> {
        let is_owner = self.keepers.iter().any(|keeper| keeper.node == node && keeper.is_owner);
        self.answer(node, if is_owner { Keeping::Lost } else { Keeping::Failed })
    }

    /// No further node will be asked to keep this slot.
    pub fn close(&mut self, slot: usize) {
        assert!(slot < usize::from(self.slots), "a slot is one of the owners");
        self.closed |= 1 << slot;
    }

    /// Whether no further node will be asked to keep this slot.
    pub(crate) fn is_closed(&self, slot: usize) -> bool {
        self.closed >> slot & 1 == 1
    }

    /// Whether a node has the slot's copy.
    #[must_use]
    pub fn is_kept(&self, slot: usize) -> bool {
        self.look().kept >> slot & 1 == 1
    }

    /// Whether an answer for the slot may still come.
    #[must_use]
    pub fn is_waiting(&self, slot: usize) -> bool {
        self.look().waiting >> slot & 1 == 1
    }

    /// All slots in their order, from one look at the answers.
    pub(crate) fn states(&self) -> impl Iterator<Item = SlotState> {
        let Slots { kept, lost, waiting, unconfirmed, .. } = self.look();
        (0..self.slots).map(move |slot| {
            let [is_kept, is_lost, is_waiting, is_unconfirmed] =
                [kept, lost, waiting, unconfirmed].map(|bits| bits >> slot & 1 == 1);
            SlotState { is_kept, is_lost, is_waiting, is_unconfirmed }
        })
    }

    /// The nodes that have not answered, with their slots.
    pub fn waiting(&self) -> impl Iterator<Item = (NodeId, usize)> {
        let waiting = self.keepers.iter().filter(|keeper| keeper.keeping == Keeping::Waiting);
        waiting.map(|keeper| (keeper.node, usize::from(keeper.slot)))
    }

    /// Whether every slot is kept.
    #[must_use]
    pub fn is_complete(&self) -> bool {
        self.look().kept == self.all()
    }

    /// Where the write stands.
    #[must_use]
    pub fn verdict(&self) -> Verdict {
        let slots = self.look();
        let (mut w, pw, mut dw) = self.need;
        if mutated(Mutation::AckBeforeW) {
            (w, dw) = (w.saturating_sub(1), dw.saturating_sub(1));
        }
        let is_kept = |keeper: &&Keeper| matches!(keeper.keeping, Keeping::Stored | Keeping::Durable);
        if mutated(Mutation::OwnerAndFallbackCount) && self.keepers.iter().filter(is_kept).count() >= usize::from(w) {
            return Verdict::Met;
        }
        let is_enough = |kept: u32, owned: u32, durable: u32| {
            kept.count_ones() >= u32::from(w)
                && owned.count_ones() >= u32::from(pw)
                && durable.count_ones() >= u32::from(dw)
        };
        // A kept slot is not given to others; one that is neither kept nor closed may be.
        let open = self.all() & !self.closed & !slots.kept;
        let hope = slots.waiting | slots.lost | open;
        let owners_hope = slots.owner_waiting | slots.lost | slots.unconfirmed;
        if is_enough(slots.kept, slots.owned, slots.durable) {
            Verdict::Met
        } else if is_enough(slots.kept | hope, slots.owned | owners_hope, slots.durable | hope) {
            Verdict::Pending
        } else {
            Verdict::Impossible
        }
    }

    fn all(&self) -> u32 {
        (1 << self.slots) - 1
    }

    fn look(&self) -> Slots {
        let mut slots = Slots::default();
        for keeper in &self.keepers {
            let bit = 1 << keeper.slot;
            let counts = keeper.is_owner && self.counted & bit != 0;
            let owner = if counts || mutated(Mutation::FallbackCountsForPw) { bit } else { 0 };
            match keeper.keeping {
                Keeping::Failed => {}
                Keeping::Lost => slots.lost |= bit,
                Keeping::Waiting => {
                    slots.waiting |= bit;
                    slots.owner_waiting |= owner;
                }
                Keeping::Stored | Keeping::Durable => {
                    slots.kept |= bit;
                    slots.owned |= owner & !self.unconfirmed;
                    slots.unconfirmed |= owner & self.unconfirmed;
                    slots.durable |= if keeper.keeping == Keeping::Durable { bit } else { 0 };
                }
            }
        }
        assert!(slots.kept & !self.all() == 0, "no more copies count than there are owners");
        assert!((slots.owned | slots.durable) & !slots.kept == 0, "what an owner or a disk has is kept");
        slots
    }
}

/// What a node that was asked for a key has said.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Knowing {
    /// Nothing yet.
    Waiting,
    /// It cannot tell, or will not be heard of.
    Failed,
    /// It knows the key, be it as deleted.
    Found,
    /// It never heard of it.
    Absent,
}

#[derive(Debug, Clone, Copy)]
struct Witness {
    node: NodeId,
    is_owner: bool,
    /// What it tells counts as an owner's word.
    counts: bool,
    knowing: Knowing,
}

/// Which nodes know a key.
#[derive(Debug, Default)]
pub struct ReadTally {
    owners: usize,
    /// Nobody but owners may have anything, by these routes.
    are_all: Option<Fingerprint>,
    need: (u8, u8),
    /// A partial replica that has the key counts before all owners have answered.
    pub(crate) trusts_partial: bool,
    witnesses: SmallVec<[Witness; 8]>,
}

impl ReadTally {
    /// Begins to count for a read of a key with so many `owners`; keeps the memory.
    /// With `are_all`, nobody else may know the key, by the routes of this mark.
    pub fn start(&mut self, (owners, are_all, mark): (usize, bool, Fingerprint), r: u8, pr: u8) {
        assert!(owners <= crate::base::limits::COPIES_MAX, "a key has a bounded number of owners");
        let fewer = u8::from(mutated(Mutation::ReadAnswersEarly));
        self.owners = owners;
        self.trusts_partial = mutated(Mutation::PartialReplicaCounts);
        self.are_all = (are_all || mutated(Mutation::AbsentWithoutWitness)).then_some(mark);
        self.need = (r.saturating_sub(fewer).max(1), pr.saturating_sub(fewer));
        self.witnesses.clear();
    }

    /// A node is asked; once (asserted).
    pub fn ask(&mut self, node: NodeId, is_owner: bool) {
        assert!(!self.was_asked(node), "a node counts once");
        self.witnesses.push(Witness { node, is_owner, counts: is_owner, knowing: Knowing::Waiting });
        let owners = self.witnesses.iter().filter(|witness| witness.is_owner).count();
        assert!(owners <= self.owners, "all owners have told only when those of one ring have (rule S11)");
    }

    /// Whether the node was asked.
    #[must_use]
    pub fn was_asked(&self, node: NodeId) -> bool {
        self.witnesses.iter().any(|witness| witness.node == node)
    }

    /// What a node has said, and whether it says that this is an owner's word; false when it was not asked, or had answered.
    pub fn answer(&mut self, node: NodeId, knowing: Knowing, counts: bool) -> bool {
        let Some(witness) = self.witnesses.iter_mut().find(|witness| witness.node == node) else { return false };
        let was_open = matches!(witness.knowing, Knowing::Waiting | Knowing::Failed);
        if was_open {
            witness.knowing = knowing;
            witness.counts &= counts;
        }
        was_open
    }

    /// A node that does not count goes by routes of this mark. Where they are others, it may have handed over what it had, to nodes
    /// that are not asked.
    pub fn see_routes(&mut self, mark: Fingerprint) {
        let is_same = self.are_all == Some(mark) || mutated(Mutation::AbsentWithoutWitness);
        self.are_all = self.are_all.filter(|_| is_same);
    }

    /// A node that had answered cannot give what it spoke of.
    pub fn withdraw(&mut self, node: NodeId) {
        self.witnesses.iter_mut().filter(|witness| witness.node == node).for_each(|witness| {
            witness.knowing = Knowing::Failed;
        });
    }

    /// Whether the node has not answered.
    #[must_use]
    pub fn is_waiting_for(&self, node: NodeId) -> bool {
        self.waiting().any(|waiting| waiting == node)
    }

    /// The nodes that have not answered.
    pub fn waiting(&self) -> impl Iterator<Item = NodeId> {
        let waiting = self.witnesses.iter().filter(|witness| witness.knowing == Knowing::Waiting);
        waiting.map(|witness| witness.node)
    }

    /// The nodes that have answered, whatever they hold themselves for.
    pub fn told(&self) -> impl Iterator<Item = NodeId> {
        self.witnesses.iter().filter(|witness| witness.has_answered()).map(|witness| witness.node)
    }

    /// Whether every node that was asked has answered or failed.
    #[must_use]
    pub fn is_settled(&self) -> bool {
        self.waiting().next().is_none()
    }

    /// How many owners, and how many nodes altogether, have said something that counts.
    #[must_use]
    pub fn counted(&self) -> (usize, usize) {
        self.count(Witness::has_answered)
    }

    /// The same, where those have answered that `has_answered` says.
    fn count(&self, has_answered: impl Fn(&Witness) -> bool) -> (usize, usize) {
        let answered = || self.witnesses.iter().filter(|witness| has_answered(witness));
        let have_all_told = answered().filter(|witness| witness.is_owner).count() == self.owners;
        let are_all = self.are_all.is_some() && have_all_told;
        let is_counted = |witness: &&Witness| witness.counts || (are_all && witness.is_owner);
        let owners = answered().filter(is_counted).count();
        let knows = |other: &&Witness| other.knowing != Knowing::Absent || mutated(Mutation::FallbackNotFoundCounts);
        let may_count = |other: &&Witness| have_all_told || !other.is_owner || self.trusts_partial;
        let others = answered().filter(|other| !is_counted(other) && may_count(other) && knows(other)).count();
        assert!(owners <= self.owners, "no more owners count than there are");
        (owners, owners + others)
    }

    /// Where the read stands if no further node is asked.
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

    /// Whether as many owners have answered as R and PR ask for.
    #[must_use]
    pub fn has_owners(&self) -> bool {
        self.counted().0 >= usize::from(self.need.0.max(self.need.1))
    }

    /// Whether as many owners have answered as PR asks for.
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
