//! The copies of one stamped write: which node keeps which copy, and which node is asked next (sloppy quorum).
//!
//! The coordinator sends the whole object to every owner at once. Each owner has one *slot*. When an owner is down, refuses or
//! does not answer in time, the next healthy node of the preference list gets the slot's copy, with a hint for that owner. When
//! no such node is left, or at the deadline, the coordinator keeps the hint itself. That copy does not count for W, because the
//! coordinator counts already. When room for new writes runs short, the coordinator does the same earlier for writes that were
//! answered. A copy of which not even a hint is kept is left to anti-entropy.
//!
//! While data moves, new owners that have all of a partition wait for a seat (successors): each is sent the object as a repair, and nobody
//! waits for it. What is lost on that way they get when they catch up. While all owners are whole, new ones that are not filled yet are sent
//! nothing: their filling brings it in bulk, and otherwise every write of a whole move would cost up to twice as much.
//!
//! The coordinator may take a node for an owner that has no seat, because it has not heard of one that was whole earlier. Strict reads do not
//! count such a node, so PW must not. An answer that bears the coordinator's mark shows that its sender knows of its seat. An owner whose
//! answer bears another is asked for its versions, which tell that too; and again after a while, since it may be the one that is behind.
//!
//! An owner may be up although the connection to it was lost. The coordinator then sends the copy again until the client has its
//! answer. Otherwise two connections that break at the same moment would fail a write where there is no fallback. A copy that
//! arrives twice changes nothing.
//!
//! Invariant: no node is asked for two slots; a slot's hint is always for that slot's owner.

use annulus_object::ObjectView;
use smallvec::SmallVec;

use crate::base::ids::{Fingerprint, Home, NodeId, RequestId};
use crate::base::limits::carrying_us;
use crate::base::mutation::{Mutation, mutated};
use crate::base::slab::Handle;
use crate::data_plane::effect::{Effect, Span};
use crate::data_plane::event::{Key, Quorum};
use crate::data_plane::event_context::EventContext;
use crate::data_plane::message::{Message, WRITE_KEY_AT};
use crate::data_plane::quorum::{Keeping, SlotState, Verdict, WriteTally};
use crate::replica::is_young;

/// The part of a request's token that means this node's own copy.
pub(crate) const OWN_COPY: u8 = 0x40;
/// With the slot behind it: a hint that this node keeps beside its own copy.
const OWN_HINT: u8 = 0x80;

/// Which of the owners' answers count for PW, by the mark that they bear.
#[derive(Debug, Default, Clone, Copy)]
enum Strictness {
    /// The write has no PW.
    #[default]
    None,
    /// Those of whole owners that go by these routes. One that goes by others counts once it has said that it has a seat.
    Seated(Fingerprint),
    /// Only those by these routes. The key was claimed by them; or owners count that are being filled, and by other routes there may be
    /// an owner that this node does not ask.
    Fixed(Fingerprint),
}

/// The copies of a write.
#[derive(Debug, Default)]
pub(crate) struct Copies {
    partition: u16,
    hash: u128,
    pub(crate) key: Vec<u8>,
    pub(crate) object: Vec<u8>,
    n: u8,
    deadline_us: u64,
    owners: SmallVec<[NodeId; 5]>,
    tally: WriteTally,
    strictness: Strictness,
    /// The write's key was claimed: only owners that have everything count, and these take it only if they have promised nothing newer.
    is_claimed: bool,
    /// Per slot: when a node was last asked for it.
    asked_us: SmallVec<[u64; 5]>,
    next_fallback: usize,
    /// Slots for which this node has tried to keep a hint itself, and those of them of which the end is not known.
    own_hints: u32,
    open_hints: u32,
    /// Whether the end of this node's own copy is not known: until it is, its failure must not be missed (rule S1).
    is_own_open: bool,
}

impl Copies {
    /// Whether as many nodes answer as the write needs. Nothing is sent.
    pub(crate) fn is_possible(turn: &EventContext<'_>, partition: u16, quorum: Quorum) -> bool {
        Self::is_enough(turn, partition, quorum, |node| node == turn.common.node || turn.routes.is_up(node))
    }

    /// Whether as many have answered in time of late.
    pub(crate) fn is_likely(turn: &EventContext<'_>, partition: u16, quorum: Quorum) -> bool {
        Self::is_enough(turn, partition, quorum, |node| turn.is_usable(node))
    }

    fn is_enough(turn: &EventContext<'_>, partition: u16, quorum: Quorum, answers: impl Fn(NodeId) -> bool) -> bool {
        let list = turn.preference_list(partition, quorum.n);
        let owners = list.owners.iter().filter(|owner| answers(**owner)).count();
        let all = owners + list.fallbacks().filter(|fallback| answers(*fallback)).count();
        let most = all.min(list.owners.len());
        let is_strict = || {
            let counted = counted_owners(turn, partition, (list.owners.len(), quorum.pw));
            let owners = list.owners.iter().enumerate();
            let counted = owners.filter(|(slot, owner)| counted >> slot & 1 == 1 && answers(**owner)).count();
            counted >= usize::from(quorum.pw)
        };
        let is_enough = most >= usize::from(quorum.w.max(1)) && most >= usize::from(quorum.dw);
        is_enough && (quorum.pw == 0 || is_strict())
    }

    /// Sends the object, which is in `object` already, to all owners.
    pub(crate) fn start(
        &mut self,
        turn: &mut EventContext<'_>,
        id: Handle,
        key: &Key<'_>,
        (quorum, deadline_us): (Quorum, u64),
        is_claimed: bool,
    ) {
        let list = turn.preference_list(key.partition, quorum.n);
        (self.partition, self.hash, self.n, self.deadline_us) = (key.partition, key.hash, quorum.n, deadline_us);
        self.key.clear();
        self.key.extend_from_slice(key.bytes);
        self.owners.clear();
        self.owners.extend_from_slice(list.owners);
        assert!(!self.object.is_empty(), "what is sent was composed");
        self.tally.start(self.owners.len(), quorum);
        (self.strictness, self.is_claimed) = (Strictness::None, is_claimed);
        if is_claimed || quorum.pw > 0 {
            self.count_strictly(turn, quorum.pw);
        }
        self.asked_us.clear();
        self.asked_us.resize(self.owners.len(), turn.now.steady_us);
        assert!(!self.is_storing(), "the write that had this place before has heard of its own copy (rule S1)");
        (self.next_fallback, self.own_hints, self.open_hints, self.is_own_open) = (0, 0, 0, true);
        let message = self.write_message(turn, id, None);
        for (slot, &owner) in list.owners.iter().enumerate() {
            if owner == turn.common.node {
                self.tally.ask(owner, slot, true);
                let home = Home::Owned(self.partition);
                turn.store_object(id.token(OWN_COPY), home, self.hash, self.spans(&message));
                if mutated(Mutation::AckBeforeStored) {
                    self.tally.answer(owner, Keeping::Durable);
                }
            } else if turn.routes.is_up(owner) {
                self.tally.ask(owner, slot, true);
                turn.send(owner, self.partition, &message);
            }
        }
        self.tell_successors(turn, key);
        if !self.tally.was_asked(turn.common.node) {
            self.stand_in_itself(turn, id, &message);
        }
        assert!(self.tally.was_asked(turn.common.node), "who stamps keeps what it stamps (rule S4)");
        for slot in 0..self.owners.len() {
            let owner = self.owners[slot];
            let is_missing = !self.tally.was_asked(owner) || turn.is_avoided(owner);
            if !is_missing {
                turn.wait_for(owner, id.request());
            } else if !self.is_stood_in_for(slot, owner) {
                self.stand_in(turn, id, slot);
            }
        }
    }

    /// Decides which owners count for PW.
    fn count_strictly(&mut self, turn: &EventContext<'_>, pw: u8) {
        let standing = turn.routes.standing(self.partition);
        let whole = standing.whole & ((1 << self.owners.len()) - 1);
        let counted =
            if self.is_claimed { whole } else { counted_owners(turn, self.partition, (self.owners.len(), pw)) };
        self.tally.count_owners(counted);
        if self.is_claimed && mutated(Mutation::PromisesToOtherGuards) {
            return;
        }
        if self.is_claimed || counted != whole {
            self.strictness = Strictness::Fixed(standing.mark);
        } else if !mutated(Mutation::UnseatedCountsForPw) {
            self.strictness = Strictness::Seated(standing.mark);
            self.tally.await_confirmations();
        }
    }

    /// Sends the object to those that are no owners, and may be the next.
    fn tell_successors(&self, turn: &mut EventContext<'_>, key: &Key<'_>) {
        let guests = turn.routes.successors(self.partition);
        if guests.is_empty() {
            return;
        }
        let repair = Message::Repair { hash: self.hash, key: key.bytes, object: &self.object };
        let message = turn.write_message(self.partition, RequestId::NONE, &repair);
        for &holder in guests {
            if holder != turn.common.node && turn.routes.is_up(holder) {
                turn.send(holder, self.partition, &message);
            }
        }
    }

    /// Whether another node than the owner was asked for the slot.
    fn is_stood_in_for(&self, slot: usize, owner: NodeId) -> bool {
        self.tally.waiting().any(|(node, of)| of == slot && node != owner)
    }

    /// This node is no owner and has stamped nevertheless: what it stamps it keeps (rule S4), for an owner that is missing.
    fn stand_in_itself(&mut self, turn: &mut EventContext<'_>, id: Handle, message: &Span) {
        assert!(!self.owners.contains(&turn.common.node), "an owner keeps its own copy");
        let is_missing = |owner: &NodeId| !self.tally.was_asked(*owner);
        let is_avoided = |owner: &NodeId| turn.is_avoided(*owner);
        let slot = self.owners.iter().position(is_missing).or_else(|| self.owners.iter().position(is_avoided));
        let slot = slot.unwrap_or(0);
        turn.common.counters.fallback_puts += 1;
        self.tally.ask(turn.common.node, slot, false);
        let home = Home::Hinted { partition: self.partition, target: self.owners[slot] };
        turn.store_object(id.token(OWN_COPY), home, self.hash, self.spans(message));
    }

    /// The next healthy node is asked to keep the slot's copy, with a hint for its owner; false when there is none.
    fn stand_in(&mut self, turn: &mut EventContext<'_>, id: Handle, slot: usize) -> bool {
        let Some(node) = self.next_fallback(turn, slot) else {
            self.tally.close(slot);
            if !self.tally.is_waiting(slot) {
                self.hint_here(turn, id, slot);
            }
            return false;
        };
        assert!(!self.owners.contains(&node), "an owner's copy and a fallback's are two machines");
        self.tally.ask(node, slot, false);
        self.asked_us[slot] = turn.now.steady_us;
        turn.common.counters.sloppy_copies += 1;
        turn.wait_for(node, id.request());
        let message = self.write_message(turn, id, Some(self.owners[slot]));
        turn.send(node, self.partition, &message);
        true
    }

    /// The next node that may stand in: one that answers. When none is left and no answer is awaited, one that was silent a short
    /// while ago.
    fn next_fallback(&mut self, turn: &EventContext<'_>, slot: usize) -> Option<NodeId> {
        let list = turn.preference_list(self.partition, self.n);
        // The ring may have changed meanwhile: one of the owners may be among the fallbacks now.
        let is_new = |node: &NodeId| !self.tally.was_asked(*node) && !self.owners.contains(node);
        while let Some(node) = list.fallback(self.next_fallback) {
            self.next_fallback += 1;
            if is_new(&node) && turn.is_usable(node) {
                return Some(node);
            }
        }
        let is_left = |node: &NodeId| is_new(node) && turn.routes.is_up(*node) && *node != turn.common.node;
        if self.tally.is_waiting(slot) { None } else { list.fallbacks().find(is_left) }
    }

    /// No other node keeps the slot's copy for its owner: this node does, beside its own copy.
    fn hint_here(&mut self, turn: &mut EventContext<'_>, id: Handle, slot: usize) {
        let (bit, target) = (1 << slot, self.owners[slot]);
        if self.own_hints & bit != 0 || self.tally.is_kept(slot) {
            return;
        }
        self.own_hints |= bit;
        let has_room = turn.store.hint_count(target) < turn.common.limits.hints_per_target_max;
        // An old one would be lost at the next start.
        if target == turn.common.node || !has_room || !is_young(turn, &self.object) {
            self.give_up(turn, target);
            return;
        }
        assert!(self.open_hints & bit == 0, "a hint of its own is kept once");
        turn.common.counters.hints_own += 1;
        self.open_hints |= bit;
        let key = turn.effects.write(|out| out.extend_from_slice(&self.key));
        let object = turn.effects.write(|out| out.extend_from_slice(&self.object));
        let home = Home::Hinted { partition: self.partition, target };
        turn.store_object(id.token(OWN_HINT | slot as u8), home, self.hash, (key, object));
    }

    fn give_up(&self, turn: &mut EventContext<'_>, node: NodeId) {
        turn.common.counters.dirty += 1;
        turn.note_dirty(self.partition, node);
        turn.effects.push(Effect::Dirty { partition: self.partition, node });
    }

    /// This node's own copy, or one of its own hints, is stored or not.
    pub(crate) fn on_stored(&mut self, turn: &mut EventContext<'_>, id: Handle, part: u8, is_stored: bool) {
        if part == OWN_COPY {
            assert!(self.is_own_open, "the own copy ends once");
            self.is_own_open = false;
            let key = Key { bytes: &self.key, partition: self.partition, hash: self.hash };
            let is_durable = is_stored && turn.store.is_stable(&key);
            let own = (turn.common.node, turn.routes.standing(self.partition).mark);
            self.on_outcome(turn, id, own, is_stored, is_durable);
            return;
        }
        let slot = usize::from(part & !OWN_HINT);
        assert!(part & OWN_HINT != 0 && slot < self.owners.len(), "a token comes back as it was given");
        assert!(self.open_hints >> slot & 1 == 1, "an own hint ends once");
        self.open_hints &= !(1 << slot);
        if mutated(Mutation::OwnHintCounts) && is_stored {
            self.count_own_hint(slot);
        }
        if !is_stored {
            self.give_up(turn, self.owners[slot]);
        }
    }

    /// A deliberate bug: this node counts once more, in the owner's place.
    fn count_own_hint(&mut self, slot: usize) {
        let owner = self.owners[slot];
        if !self.tally.was_asked(owner) {
            self.tally.ask(owner, slot, false);
        }
        self.tally.answer(owner, Keeping::Durable);
    }

    /// A node keeps its copy, or has refused to.
    pub(crate) fn on_outcome(
        &mut self,
        turn: &mut EventContext<'_>,
        id: Handle,
        (node, mark): (NodeId, Fingerprint),
        is_stored: bool,
        is_durable: bool,
    ) {
        match self.strictness {
            // This node took its own copy by those routes, whatever it has heard since.
            Strictness::Seated(same) if mark == same || node == turn.common.node => self.tally.confirm(node),
            Strictness::Fixed(only) if mark != only => self.tally.discount(node),
            Strictness::None | Strictness::Seated(_) | Strictness::Fixed(_) => {}
        }
        assert!(is_stored || !is_durable, "what is on a disk is stored");
        let is_stored = is_stored || mutated(Mutation::FailureCounts);
        let keeping = match (is_stored, is_durable) {
            _ if mutated(Mutation::FailureCounts) => Keeping::Durable,
            (false, _) => Keeping::Failed,
            (true, false) => Keeping::Stored,
            (true, true) => Keeping::Durable,
        };
        let Some(slot) = self.tally.answer(node, keeping) else { return };
        if !is_stored && !self.tally.is_kept(slot) && !self.is_stood_in_for(slot, node) {
            self.stand_in(turn, id, slot);
        } else if self.tally.is_unconfirmed(slot) {
            self.ask_if_serving(turn, id, slot);
        }
    }

    /// The slot's owner keeps the write, and goes by other routes.
    fn ask_if_serving(&mut self, turn: &mut EventContext<'_>, id: Handle, slot: usize) {
        self.asked_us[slot] = turn.now.steady_us;
        if turn.routes.is_up(self.owners[slot]) {
            let read = Message::VersionRead { hash: self.hash, key: &self.key };
            let message = turn.write_message(self.partition, id.request(), &read);
            turn.send(self.owners[slot], self.partition, &message);
        }
    }

    /// A node has said that it has a seat, at a time when it had the write.
    pub(crate) fn on_serving(&mut self, node: NodeId) {
        self.tally.confirm(node);
    }

    /// What a node was sent may be lost: others are asked when the request's time comes, which is now. With `is_up` it is there
    /// nevertheless. True when that changes something.
    pub(crate) fn on_unreachable(&mut self, node: NodeId, is_up: bool) -> bool {
        let news = if is_up { self.tally.lose(node) } else { self.tally.answer(node, Keeping::Failed) };
        news.is_some()
    }

    /// Sends copies again that were lost some time ago and that no node keeps, and asks owners again that knew of no seat then.
    pub(crate) fn send_again(&mut self, turn: &mut EventContext<'_>, id: Handle) {
        for slot in 0..self.owners.len() {
            let owner = self.owners[slot];
            let is_due = self.due_us(turn, slot) <= turn.now.steady_us;
            if is_due && self.tally.is_unconfirmed(slot) {
                self.ask_if_serving(turn, id, slot);
            } else if is_due && self.tally.is_lost(slot) && !self.tally.is_kept(slot) && turn.routes.is_up(owner) {
                self.tally.ask_again(slot);
                self.asked_us[slot] = turn.now.steady_us;
                turn.common.counters.copies_again += 1;
                let message = self.write_message(turn, id, None);
                turn.send(owner, self.partition, &message);
            }
        }
    }

    /// When the node that was asked for a slot last has had time to answer.
    fn due_us(&self, turn: &EventContext<'_>, slot: usize) -> u64 {
        self.asked_us[slot] + turn.common.limits.reroute_after_us + carrying_us(self.object.len())
    }

    /// Asks another node for every slot that no node keeps and whose answer is late. In a hurry a hint takes the place of an
    /// answer that may still come.
    pub(crate) fn reroute(&mut self, turn: &mut EventContext<'_>, id: Handle, hurries: bool) {
        for slot in 0..self.owners.len() {
            if self.tally.is_kept(slot) || self.own_hints >> slot & 1 == 1 {
                continue;
            }
            let is_late = self.due_us(turn, slot) <= turn.now.steady_us;
            if self.tally.is_waiting(slot) && !is_late {
                continue;
            }
            for (node, of) in self.tally.waiting() {
                if of == slot && node != turn.common.node {
                    turn.avoid(node);
                }
            }
            if !self.stand_in(turn, id, slot) && hurries {
                self.hint_here(turn, id, slot);
            }
        }
    }

    /// When a slot has to be looked at again: as long as one is waited for, or, with `sends_again`, to be asked for again.
    pub(crate) fn next_reroute_us(&self, turn: &EventContext<'_>, sends_again: bool) -> Option<u64> {
        let soon_us = turn.now.steady_us + 1;
        let next_us = |(slot, state): (usize, SlotState)| {
            let due_us = self.due_us(turn, slot);
            let (is_lost, is_waiting) = (!state.is_kept && state.is_lost, !state.is_kept && state.is_waiting);
            let can_ask = state.is_unconfirmed || (is_lost && turn.routes.is_up(self.owners[slot]));
            let can_reroute = is_waiting && !self.tally.is_closed(slot) && self.own_hints >> slot & 1 == 0;
            if can_reroute || (sends_again && can_ask) {
                // Timers pass late, so another answer may come between the time that is due and its timer.
                return Some(due_us.max(soon_us));
            }
            // Once no node is left to ask, only the deadline changes anything.
            let is_open = is_waiting || (sends_again && is_lost);
            (is_open && due_us >= soon_us).then_some(due_us)
        };
        (0..self.owners.len()).zip(self.tally.states()).filter_map(next_us).min()
    }

    /// The deadline has passed: this node keeps a hint for every owner of which no copy is known.
    pub(crate) fn give_hints(&mut self, turn: &mut EventContext<'_>, id: Handle) {
        for slot in 0..self.owners.len() {
            // Its own copy may still arrive.
            if self.owners[slot] != turn.common.node || !self.is_own_open {
                self.hint_here(turn, id, slot);
            }
        }
        assert!(
            self.is_own_open || self.are_all_cared_for(),
            "after the deadline nobody looks for a missing copy any more"
        );
    }

    /// Where the write stands.
    pub(crate) fn verdict(&self) -> Verdict {
        self.tally.verdict()
    }

    /// Whether nothing is left to be done for any copy.
    pub(crate) fn is_settled(&self) -> bool {
        !self.is_storing() && self.are_all_cared_for()
    }

    /// Whether every owner's copy is kept, by the owner or for it, or is known to be missing.
    fn are_all_cared_for(&self) -> bool {
        self.tally.states().enumerate().all(|(slot, state)| state.is_kept || self.own_hints >> slot & 1 == 1)
    }

    /// Whether the end of something that was asked of this node's store is not known.
    pub(crate) fn is_storing(&self) -> bool {
        self.is_own_open || self.open_hints != 0
    }

    fn has_ends(&self) -> bool {
        ObjectView::check(&self.object).is_ok_and(|object| object.has_ends())
    }

    fn write_message(&self, turn: &mut EventContext<'_>, id: Handle, target: Option<NodeId>) -> Span {
        let remaining_us = self.deadline_us.saturating_sub(turn.now.steady_us);
        let is_claimed = self.is_claimed && target.is_none();
        let (hash, key, object) = (self.hash, &self.key, &self.object);
        let write = Message::Write { target, hash, remaining_us, key, object, is_claimed };
        turn.write_message(self.partition, id.request(), &write)
    }

    /// Key and object within a message: the store gets what the others get, which may be without ends.
    fn spans(&self, message: &Span) -> (Span, Span) {
        let key = message.start + WRITE_KEY_AT as u32;
        let object = key + self.key.len() as u32;
        let bytes = (message.end as usize).checked_sub(object as usize).expect("a message ends with its object");
        let is_whole = bytes == self.object.len();
        assert!(is_whole || (bytes < self.object.len() && self.has_ends()), "the store gets what the others get");
        (key..object, object..message.end)
    }
}

/// Which owners count for PW, one bit each: those that have everything. Where they are fewer than PW, all do: what owners lost cannot keep
/// others from writing.
fn counted_owners(turn: &EventContext<'_>, partition: u16, (owners, pw): (usize, u8)) -> u32 {
    let all = (1 << owners) - 1;
    let whole = turn.routes.standing(partition).whole & all;
    let is_enough = whole.count_ones() >= u32::from(pw) && !mutated(Mutation::PartOwnerCountsForPw);
    if is_enough { whole } else { all }
}
