//! Decides when a fallback takes the slot of a replica that is up, but has not replied.
//!
//! A hint costs a further write and a handoff, and a busy replica usually stores its copy a little later. So the slot goes
//! to a fallback
//!
//! * without a grace period, if the replica has recently timed out on a write, if it is silent and the quorum or a
//!   second zone depends on it, or if the client has its reply and the coordinator is overloaded;
//! * after 250 ms, if the client still waits, and the replica is suspected or a second zone depends on it;
//! * otherwise after 500 ms. When all nodes are busy, fallbacks only add to their load.
//!
//! Invariant: these times decide only when a hint is made. Every slot has a copy or a hint by the deadline.

use super::{Copies, TIMED_CARRYING_US_MAX};
use crate::base::ids::NodeId;
use crate::base::limits::carrying_us;
use crate::base::slab::Handle;
use crate::data_plane::event_context::EventContext;
use crate::data_plane::quorum::SlotState;

/// Leaves a fallback the time to store a copy within 300 ms.
const SHORT_GRACE_US: u64 = 250_000;
const LONG_GRACE_US: u64 = 500_000;

/// How much depends on the copies that are still outstanding.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Urgency {
    /// The client has no reply yet.
    ClientWaits,
    /// The client has its reply.
    Background,
    /// The client has its reply, and the core needs the room for other requests.
    Overloaded,
}

impl Copies {
    /// Asks another node for every unstored slot whose reply is overdue.
    pub(crate) fn reroute(&mut self, context: &mut EventContext<'_>, id: Handle, urgency: Urgency) {
        let now_us = context.now.steady_us;
        for slot in 0..self.owners.len() {
            if self.tally.is_kept(slot) || self.own_hints >> slot & 1 == 1 {
                continue;
            }
            if self.tally.is_waiting(slot) && self.due_us[slot] <= now_us {
                self.due_us[slot] = self.due_us[slot].max(self.grace_until_us(context, slot, urgency));
            }
            if self.tally.is_waiting(slot) && now_us < self.due_us[slot] {
                continue;
            }
            let own = context.common.node;
            for node in self.awaited_for(slot).filter(|node| *node != own) {
                // A replica that loses its slot early needs no further hints once it replies again.
                let grace_us = if context.is_suspected(node) { LONG_GRACE_US } else { SHORT_GRACE_US };
                if now_us < self.grace_end_us(grace_us) && urgency != Urgency::Overloaded {
                    context.avoid(node);
                } else {
                    context.avoid_for_writes(node);
                }
            }
            if !self.stand_in(context, id, slot) && urgency == Urgency::Overloaded {
                self.hint_here(context, id, slot);
            }
        }
    }

    /// The time before which no further node is asked for a slot, even if its reply is late.
    pub(super) fn grace_until_us(&self, context: &EventContext<'_>, slot: usize, urgency: Urgency) -> u64 {
        let replica = self.owners[slot];
        let may_be_busy = self.awaited_for(slot).eq([replica])
            && (replica == context.common.node || context.can_ping(replica))
            && !context.has_missed_write(replica);
        let lacks_zone = self.is_only_second_zone(context, replica, |other| context.answers_pings(other));
        // The wait for a second zone ends halfway, so a fallback there has to be asked well before.
        let may_need_zone = self.is_only_second_zone(context, replica, |_| false);
        let grace_us = match urgency {
            Urgency::Overloaded => 0,
            Urgency::Background if may_be_busy => LONG_GRACE_US,
            _ if may_be_busy && !may_need_zone && !context.is_suspected(replica) => LONG_GRACE_US,
            _ if self.awaits_disk(context, slot) || may_be_busy && context.is_slow(replica) => SHORT_GRACE_US,
            _ if may_be_busy && !lacks_zone && self.has_quorum_without_suspects(context) => SHORT_GRACE_US,
            _ => 0,
        };
        self.grace_end_us(grace_us)
    }

    /// Halfway to the deadline: the latest end of the wait for a second zone, or for a late replica.
    pub(super) fn halfway_us(&self) -> u64 {
        self.started_us.midpoint(self.deadline_us)
    }

    /// The end of a grace period, which leaves a fallback half of the write's time.
    fn grace_end_us(&self, grace_us: u64) -> u64 {
        self.halfway_us().min(self.started_us + grace_us)
    }

    fn has_quorum_without_suspects(&self, context: &EventContext<'_>) -> bool {
        let is_likely = |slot: &usize| self.tally.is_kept(*slot) || !self.awaits_only_suspects(context, *slot);
        (0..self.owners.len()).filter(is_likely).count() >= usize::from(self.quorum.w.max(self.quorum.dw))
    }

    fn awaited_for(&self, slot: usize) -> impl Iterator<Item = NodeId> {
        self.tally.waiting().filter(move |(_, of)| *of == slot).map(|(node, _)| node)
    }

    fn awaits_disk(&self, context: &EventContext<'_>, slot: usize) -> bool {
        self.awaited_for(slot).any(|node| node == context.common.node || context.answers_pings(node))
    }

    pub(super) fn awaits_only_suspects(&self, context: &EventContext<'_>, slot: usize) -> bool {
        self.awaited_for(slot).all(|node| context.is_suspected(node))
    }

    /// The nodes that have not replied.
    pub(crate) fn awaited(&self) -> impl Iterator<Item = NodeId> {
        self.tally.waiting().map(|(node, _)| node).chain(self.awaited_on_fast_path())
    }

    /// Whether a preempted accept waits only for suspects, while a new round has a quorum without them.
    pub(crate) fn is_preempted_beside_suspects(&self, context: &EventContext<'_>) -> bool {
        if !self.is_preempted || self.is_large() {
            return false;
        }
        let lost = (0..self.owners.len()).filter(|slot| self.tally.is_lost(*slot)).map(|slot| self.owners[slot]);
        let answers =
            |node: NodeId| node == context.common.node || context.routes.is_up(node) && !context.is_suspected(node);
        self.awaited().chain(lost).all(|node| context.is_suspected(node))
            && Self::is_enough(context, self.partition, self.quorum, answers)
    }

    /// Whether a node may be silent because it is busy with this very write.
    pub(super) fn is_large(&self) -> bool {
        carrying_us(self.object.len()) > TIMED_CARRYING_US_MAX
    }

    /// Times out the slots that wait only for suspects and have another fallback. Returns true if there is one.
    pub(crate) fn expire_suspects(&mut self, context: &EventContext<'_>) -> bool {
        if self.is_large() {
            return false;
        }
        self.leave_fast_path(context);
        let mut has_expired = false;
        for slot in 0..self.owners.len() {
            let is_open = self.tally.is_waiting(slot) && !self.tally.is_kept(slot);
            if is_open && self.awaits_only_suspects(context, slot) && self.next_fallback(context, slot).is_some() {
                self.due_us[slot] = context.now.steady_us;
                has_expired = true;
            }
        }
        has_expired
    }

    /// When a slot next needs attention: while its reply is pending or, with `sends_again`, a resend is.
    pub(crate) fn next_reroute_us(&self, context: &EventContext<'_>, sends_again: bool) -> Option<u64> {
        let soon_us = context.now.steady_us + 1;
        let next_us = |(slot, state): (usize, SlotState)| {
            let due_us = self.due_us[slot];
            let is_lost = state.is_lost && (!state.is_kept || self.tally.needs_replicas());
            let is_waiting = state.is_waiting && !state.is_kept;
            let can_ask = state.is_unconfirmed || (is_lost && context.routes.is_up(self.owners[slot]));
            let can_reroute = is_waiting && !self.tally.is_closed(slot) && self.own_hints >> slot & 1 == 0;
            if can_reroute || (sends_again && can_ask) {
                // Timers fire late, so another reply may arrive between the due time and its timer.
                return Some(due_us.max(soon_us));
            }
            // Once no node is left to ask, only the deadline changes anything.
            let is_open = is_waiting || (sends_again && is_lost);
            (is_open && due_us >= soon_us).then_some(due_us)
        };
        (0..self.owners.len()).zip(self.tally.states()).filter_map(next_us).min()
    }
}
