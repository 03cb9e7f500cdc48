//! The fast path of a write: this node is a replica, and all other replicas are healthy and get their copies in batches.
//!
//! Nearly all writes qualify, and all their replicas store them in time. Such a write needs no tally, no timeouts and no
//! fallbacks, only one bit for each replica. Anything else ends the fast path: a refusal, other routes, a late or lost copy.
//!
//! Invariant: leaving the fast path gives the write the state that it would have reached without it.

use super::{Copies, Strictness};
use crate::base::ids::{Fingerprint, Home, NodeId};
use crate::base::limits::carrying_us;
use crate::base::mutation::{Mutation, mutated};
use crate::base::slab::Handle;
use crate::bugs;
use crate::coordinator::read_repair::repair_now;
use crate::data_plane::event_context::EventContext;
use crate::data_plane::latency::Timing;
use crate::data_plane::message::EntryKind;
use crate::data_plane::quorum::Keeping;
use crate::paxos::conditional::Base;

/// The replicas that have acknowledged a write, one bit for each slot.
#[derive(Debug, Default, Clone, Copy)]
pub(super) struct Acks {
    stored: u32,
    durable: u32,
}

/// The state of a write on the fast path.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Progress {
    /// The quorum is not met yet.
    Pending,
    /// The quorum is met, and further copies are outstanding.
    Met,
    /// The quorum is met, and all replicas have the write.
    Complete,
}

impl Copies {
    #[inline]
    pub(crate) fn may_take_fast_path(&self, context: &EventContext<'_>, is_healthy: bool) -> bool {
        let own = context.common.node;
        let may_batch_all = || self.owners.iter().all(|owner| *owner == own || self.may_batch(context, *owner));
        self.tally.counts_all_owners()
            && (is_healthy && context.has_no_trouble() && self.fits_batch()
                || self.owners.contains(&own) && may_batch_all())
    }

    #[inline]
    pub(crate) fn begin_fast_path(&mut self) {
        self.fast_path = Some(Acks::default());
    }

    /// Stores this replica's copy: the object, or the part of it that is `admitted`.
    #[inline]
    pub(crate) fn store_own_copy(&mut self, context: &mut EventContext<'_>, id: Handle, admitted: Option<&[u8]>) {
        self.is_own_open = true;
        let token = self.own_token(context, id);
        context.store_copy_of(token, Home::Owned(self.partition), &self.key(), admitted.unwrap_or(&self.object));
        if mutated(Mutation::AckBeforeStored) {
            self.count_on_fast_path(context.common.node, context.routes.standing(self.partition).mark, true);
        }
    }

    /// This acceptor may not accept its own write. It takes it as a repair, which does not count.
    #[cold]
    pub(crate) fn skip_own_copy(&mut self, context: &mut EventContext<'_>) {
        let own = context.common.node;
        self.leave_fast_path(context);
        let slot = self.tally.answer(own, Keeping::Failed).expect("the own copy was outstanding");
        self.tally.close(slot);
        self.own_hints |= 1 << slot;
        repair_now(context, &self.key(), &self.object, std::iter::once(own));
    }

    /// Sends the copies of some slots.
    #[inline]
    pub(super) fn batch_copies(&self, context: &mut EventContext<'_>, id: Handle, slots: u32) {
        let copy = self.batched_copy(context, id);
        for owner in self.owners_in(slots) {
            context.batch_copy(owner, &copy);
        }
    }

    /// Sends the copies of some slots as conditional accepts. Returns the slots for which that has worked.
    #[inline]
    pub(crate) fn batch_conditional(
        &self,
        context: &mut EventContext<'_>,
        id: Handle,
        slots: u32,
        mark: Fingerprint,
        base: Base,
    ) -> u32 {
        let copy = self.batched_as(id, mark, EntryKind::Conditional(base));
        let mut sent = 0;
        for (slot, owner) in self.owners.iter().enumerate() {
            if slots >> slot & 1 == 1 && context.batch_copy(*owner, &copy) {
                sent |= 1 << slot;
            }
        }
        sent
    }

    /// Sends an accept to the slots that have refused or missed it as a conditional one.
    #[cold]
    pub(crate) fn send_without_condition(&mut self, context: &mut EventContext<'_>, id: Handle, slots: u32) {
        for slot in (0..self.owners.len()).filter(|slot| slots >> slot & 1 == 1) {
            let owner = self.owners[slot];
            if self.may_batch(context, owner) {
                self.batch_copies(context, id, 1 << slot);
            } else {
                self.on_unreachable(context, owner, context.routes.is_up(owner));
                self.due_us[slot] = context.now.steady_us;
            }
        }
    }

    /// Lets the timeouts of the copies begin now.
    pub(crate) fn restart_timeouts(&mut self, context: &EventContext<'_>) {
        self.started_us = context.now.steady_us;
    }

    /// The slot of a replica as a bit; 0 for another node.
    #[inline]
    pub(crate) fn slot_bit(&self, node: NodeId) -> u32 {
        self.owners.iter().position(|owner| *owner == node).map_or(0, |slot| 1 << slot)
    }

    /// The slots of all replicas but this one.
    #[inline]
    pub(crate) fn other_slots(&self, own: NodeId) -> u32 {
        ((1 << self.owners.len()) - 1) & !self.slot_bit(own)
    }

    #[inline]
    pub(crate) fn is_on_fast_path(&self) -> bool {
        self.fast_path.is_some()
    }

    /// Counts a stored copy. Returns false if the write is not on the fast path, or this reply has to end that.
    #[inline]
    pub(super) fn count_on_fast_path(&mut self, node: NodeId, mark: Fingerprint, is_durable: bool) -> bool {
        let Some(acks) = &mut self.fast_path else { return false };
        let Some(slot) = self.owners.iter().position(|owner| *owner == node) else { return false };
        if let Strictness::Serving(same) | Strictness::Fixed(same) = self.strictness
            && mark != same
            && !bugs::FAST_PATH_IGNORES_ROUTES.is_on()
        {
            return false;
        }
        acks.stored |= 1 << slot;
        acks.durable |= u32::from(is_durable) << slot;
        true
    }

    /// The state of a write on the fast path; `None` if only the general path can decide it.
    #[inline(always)]
    pub(crate) fn progress(&self, context: &EventContext<'_>, is_answered: bool) -> Option<Progress> {
        let Acks { stored, durable } = self.fast_path?;
        let is_complete = stored == (1 << self.owners.len()) - 1;
        if !is_answered {
            if !self.tally.is_met_by_owners(stored, durable) {
                return if is_complete { None } else { Some(Progress::Pending) };
            }
            let has_more_replicas = context.routes.changed_copies().is_some_and(|copies| copies > self.quorum.n);
            if has_more_replicas || self.relies_on_partial(stored) || self.is_in_one_zone(context, stored) {
                return None;
            }
        }
        Some(if is_complete { Progress::Complete } else { Progress::Met })
    }

    /// Whether the cluster has zones, and these slots are all in one of them.
    #[inline(always)]
    fn is_in_one_zone(&self, context: &EventContext<'_>, slots: u32) -> bool {
        let mut only_zone = None;
        for (slot, owner) in self.owners.iter().enumerate() {
            if slots >> slot & 1 == 1
                && let Some(zone) = context.routes.zone(*owner)
                && zone != *only_zone.get_or_insert(zone)
            {
                return false;
            }
        }
        self.quorum.w > 1 && only_zone.is_some()
    }

    pub(crate) fn owners_in(&self, slots: u32) -> impl Iterator<Item = NodeId> {
        let owners = self.owners.iter().enumerate();
        owners.filter(move |(slot, _)| slots >> slot & 1 == 1).map(|(_, owner)| *owner)
    }

    /// The replicas that a write on the fast path waits for.
    pub(super) fn awaited_on_fast_path(&self) -> impl Iterator<Item = NodeId> {
        self.owners_in(self.fast_path.map_or(0, |acks| !acks.stored))
    }

    /// Enters the requests and the acknowledgements so far into the tally, unless the write has left the fast path before.
    #[inline(never)]
    pub(crate) fn leave_fast_path(&mut self, context: &EventContext<'_>) {
        let Some(Acks { stored, durable }) = self.fast_path.take() else { return };
        self.due_us.clear();
        for (slot, &owner) in self.owners.iter().enumerate() {
            let timeout_us = context.timeout_us(owner, Timing::Write) + carrying_us(self.object.len());
            self.due_us.push(self.started_us + timeout_us);
            self.tally.ask(owner, slot, true);
            if stored >> slot & 1 == 1 {
                self.tally.confirm(owner);
                self.tally.answer(owner, if durable >> slot & 1 == 1 { Keeping::Durable } else { Keeping::Stored });
            }
        }
    }
}
