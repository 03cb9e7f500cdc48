//! What is written into the map here: what operators want, and what this node says of itself.
//!
//! Whatever is written is stamped above everything in the map, so that it is in force wherever it arrives, however wrong the
//! wall clocks of those who wrote before.
//!
//! Invariant: what is written is told; nothing is written of a node that the map does not know, but of this one.

use std::net::SocketAddr;

use annulus_object::Clock;

use super::{ControlNode, NodeEffect, NodeEffects};
use crate::base::ids::NodeId;
use crate::base::limits::CLOCK_LAST;
use crate::base::mutation::{Mutation, mutated};
use crate::control_plane::datagram::News;
use crate::control_plane::flushall::{Flush, question};
use crate::control_plane::membership::{Announced, Membership, Role, TooManyMembers, Weight, Zone};
use crate::placement::Member;

/// What an operator may want of a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MapChange {
    /// It shall own its share, whatever it was before.
    Join,
    /// It shall own nothing any more, and hand over what it has.
    Leave,
    /// It is gone, and others shall own what it had. An intent is published; [`NodeEffect::RemovalEnded`] follows.
    Remove,
    /// It was leaving and has handed everything over. Only the node itself knows.
    Retire,
    /// How much it takes.
    Weight(Weight),
    /// Where it is.
    Zone(Zone),
    /// It was removed, and what only it had is given up. Final: see [`crate::control_plane::membership`].
    Forget,
}

/// Why the membership change was refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    /// The map does not name it, or it was forgotten.
    #[error("no such node")]
    Unknown,
    /// It was removed already. To have it back, let it join.
    #[error("the node was removed")]
    Removed,
    /// Only a node that was removed is forgotten.
    #[error("the node has not been removed: let it leave first, or remove it if it will not come back")]
    NotRemoved,
    /// Only a node that is leaving retires, and of its own accord.
    #[error("the node is not leaving, or another one")]
    NotLeaving,
    /// Nobody would own anything.
    #[error(
        "it is the only member that owns partitions, and no key could be served without it: let another node join first, or stop \
         this one if the cluster is to end"
    )]
    LastOwner,
    /// One at a time.
    #[error("the removal of node {0} is in progress")]
    RemovalUnderWay(NodeId),
    /// Some member speaks the first version of the protocol, in which nodes do not hand over what they hold.
    #[error("node {0} is not upgraded yet: start all members with this version first, then change them")]
    Upgrading(NodeId),
    /// It was leaving, and was let in again before it had handed everything over.
    #[error("node {0} has joined again meanwhile, and owns partitions")]
    OwnsAgain(NodeId),
    /// A member does not answer, so that what it has can neither move nor be counted on.
    #[error("node {0} does not answer: start it again, or let it leave first if it will not come back")]
    Silent(NodeId),
    /// Others that have what it had may be away, too.
    #[error(
        "node {0} does not answer, and too few others do: start some of them again, or start another machine at the address of one, \
         which takes its place"
    )]
    TooFewRemain(NodeId),
    /// Who answers hands over what it has.
    #[error(
        "node {0} answers: let it leave instead (`annulus admin leave --node {0}`), so that it hands off its partitions"
    )]
    Answers(NodeId),
    /// It was to be removed.
    #[error("node {0} was not removed: it answers again, another removal was first, or its role has changed meanwhile")]
    Stays(NodeId),
    /// It was removed, and is giving back what it has.
    #[error(
        "node {0} answers and is still handing off partitions: wait until `annulus admin status` shows 0 for it in `handing_over`"
    )]
    HandsOver(NodeId),
    /// Its data would be gone.
    #[error(
        "node {node} may hold the only reachable data of {partitions} partitions: start it, and wait until `annulus admin \
         status` says SAFE; or give that data up, with GIVE-UP-DATA at the end"
    )]
    OnlyCopy {
        /// Which.
        node: NodeId,
        /// Of how many partitions.
        partitions: usize,
    },
    /// Each waits for a minute, in which others may object.
    #[error("one node is removed at a time: let the others follow when it is")]
    OneRemoval,
    /// Somebody has changed members since.
    #[error("the members have changed since that plan was made: make a new one with `annulus admin plan`")]
    PlanIsOld,
    /// It is written here, and would be forgotten with this node.
    #[error(
        "the change is made at this node, and no other member has heard of it yet: do not stop this node or the one that is \
         changed before `annulus admin status` says the same at another member"
    )]
    Unheard,
    /// A member might go on acknowledging what would be deleted.
    #[error(
        "FLUSHALL needs every member, and node {0} does not answer: nothing was deleted. Start it again, or have it removed and \
         forgotten if it will not come back"
    )]
    FlushUnheard(NodeId),
    /// Earlier versions do not know how.
    #[error("FLUSHALL needs all members to run this version, and node {0} is not upgraded yet: nothing was deleted")]
    FlushUpgrading(NodeId),
    /// All members would have to stamp as late.
    #[error(
        "FLUSHALL would have all members follow the clock of node {0}, which is more than a minute ahead: nothing was deleted. Set the \
         clocks right, and wait until they have passed that node's newest timestamp"
    )]
    FlushAhead(NodeId),
    /// Two nodes cannot ask at once.
    #[error("FLUSHALL has waited too long for that of node {0}: nothing was deleted by this one; try again")]
    FlushBusy(NodeId),
    /// It is decided, and will be carried out.
    #[error(
        "FLUSHALL is under way, and node {0} has not carried it out yet: it will, as soon as it answers. New writes are \
         kept"
    )]
    FlushUnderWay(NodeId),
    /// The map has as many nodes as it may.
    #[error("{0}")]
    Full(#[from] TooManyMembers),
}

impl ControlNode {
    /// An operator wants something.
    pub(super) fn operate(&mut self, now_us: u64, node: NodeId, change: MapChange, effects: &mut NodeEffects) {
        let result = self.change(now_us, node, change, effects);
        if result.is_ok() {
            self.gossip.on_operated(now_us);
        }
        effects.push(NodeEffect::Operated { node, result });
    }

    fn change(
        &mut self,
        now_us: u64,
        node: NodeId,
        change: MapChange,
        effects: &mut NodeEffects,
    ) -> Result<(), Refusal> {
        let own = self.own;
        let role = self.map.get(node).ok_or(Refusal::Unknown)?.role();
        let is_going = matches!(change, MapChange::Leave | MapChange::Remove);
        if is_going && self.is_last_owner(node) {
            return Err(Refusal::LastOwner);
        }
        let new_role = match change {
            MapChange::Join => Role::Active,
            MapChange::Leave if role != Role::Removed => Role::Leaving,
            MapChange::Retire if role == Role::Leaving && node == own => Role::Removed,
            MapChange::Retire => return Err(Refusal::NotLeaving),
            MapChange::Remove if role != Role::Removed && mutated(Mutation::RemovalWithoutIntent) => Role::Removed,
            MapChange::Remove if role != Role::Removed => return self.intend_removal(now_us, node, effects),
            MapChange::Leave | MapChange::Remove => return Err(Refusal::Removed),
            MapChange::Forget if role != Role::Removed => return Err(Refusal::NotRemoved),
            MapChange::Forget => return self.write(now_us, node, effects, |map, clock| map.forget(node, clock)),
            MapChange::Weight(weight) => {
                return self.write(now_us, node, effects, |map, clock| map.set_weight(node, clock, own, weight));
            }
            MapChange::Zone(zone) => {
                return self.write(now_us, node, effects, |map, clock| map.set_zone(node, clock, own, zone));
            }
        };
        self.write(now_us, node, effects, |map, clock| map.set_role(node, clock, own, new_role))
    }

    fn is_last_owner(&self, node: NodeId) -> bool {
        let mut owners = self.map.iter().filter(|(other, entry)| entry.placed(*other).is_some());
        owners.next().is_some_and(|(first, _)| first == node) && owners.next().is_none()
    }

    pub(super) fn intend_removal(
        &mut self,
        now_us: u64,
        node: NodeId,
        effects: &mut NodeEffects,
    ) -> Result<(), Refusal> {
        // One that is published here keeps its operator waiting until its time is over, even if another one has gone first.
        let under_way = self.removals.own().or_else(|| self.removals.lowest(now_us, &self.map).map(|(_, other)| other));
        if let Some(other) = under_way {
            return Err(Refusal::RemovalUnderWay(other));
        }
        let own = self.own;
        self.write(now_us, node, effects, |map, clock| map.intend_removal(node, clock, own))?;
        self.note_removal(node);
        let stamp = self.map.get(node).and_then(|entry| entry.removal());
        self.removals.begin(now_us, node, stamp.expect("it was written above the role"));
        Ok(())
    }

    /// Removes a node whose time has come, unless another removal goes first.
    pub(super) fn end_removal(&mut self, now_us: u64, effects: &mut NodeEffects) {
        let Some((node, is_removed)) = self.removals.end(now_us, &self.map) else { return };
        let own = self.own;
        let is_removed = is_removed
            && self.is_still_away(now_us, node)
            && self.write(now_us, node, effects, |map, clock| map.intend_removal(node, clock, node)).is_ok()
            && self.write(now_us, node, effects, |map, clock| map.set_role(node, clock, own, Role::Removed)).is_ok();
        effects.push(NodeEffect::RemovalEnded { node, is_removed });
    }

    /// This node has something to say of itself, or says it for the first time.
    pub(super) fn announce(&mut self, now_us: u64, announced: &Announced, effects: &mut NodeEffects) {
        assert!(announced.is_valid(), "a node announces what others accept: {announced:?}");
        self.announced.clone_from(announced);
        if self.holdings.partitions() > 0 {
            self.announced.holdings = self.summary();
        }
        self.look_at_own(now_us, effects);
    }

    /// This node goes on with a FLUSHALL. Where the map has no room for the node, it says so again.
    pub(super) fn say_flush(&mut self, now_us: u64, flush: Flush, effects: &mut NodeEffects) {
        let own = self.own;
        let _ = self.write(now_us, own, effects, |map, clock| map.say_flush(own, clock, flush));
        // A client waits. Gossip would tell them some tenths of a second later.
        let leader = question(self.map.flushes()).map(|question| question.author);
        let members = self.detector.members().map(|member| member.node());
        let hear: Vec<NodeId> = members.filter(|node| leader == Some(own) || leader == Some(*node)).collect();
        hear.into_iter().for_each(|node| self.send_entries(node, false, vec![own], effects));
    }

    /// What the map says of this node has to be what it says itself.
    pub(super) fn look_at_own(&mut self, now_us: u64, effects: &mut NodeEffects) {
        self.announce_us = None;
        if self.map.is_forgotten(self.own) {
            effects.push(NodeEffect::Forgotten);
            return;
        }
        let known = self.map.get(self.own).and_then(|entry| entry.announced());
        let is_other = known != Some(&self.announced);
        let is_silenced = known.is_some() && mutated(Mutation::AnnouncedOnce);
        // Whatever else it says, it must not hide which incarnations were used.
        let is_new_actor = self.announced.incarnation > self.lost_incarnation;
        if is_other && is_new_actor && self.has_joined && !is_silenced {
            self.announce_us = Some(now_us.max(self.next_announce_us));
        }
    }

    /// Something that this node has announced comes from elsewhere. Whatever it announces is stored before it is told, so that
    /// its disk was lost or put back: the incarnations were used.
    pub(super) fn on_own_lost(&mut self, effects: &mut NodeEffects) {
        self.has_lost_word = true;
        self.holdings.expect_others();
        let above = self.map.get(self.own).map_or(0, |entry| entry.incarnation_most());
        if above >= self.announced.incarnation && !mutated(Mutation::LostIncarnationUsed) {
            self.lost_incarnation = above;
            effects.push(NodeEffect::NeedIncarnation { above });
        }
    }

    /// Says it, at most once a while, so that two nodes with one number do not contradict each other all the time.
    pub(super) fn maybe_announce(&mut self, now_us: u64, effects: &mut NodeEffects) {
        if self.announce_us.is_none_or(|due_us| due_us > now_us) {
            return;
        }
        (self.announce_us, self.next_announce_us) = (None, now_us + self.limits.announce_self_every_us);
        assert!(
            self.announced.incarnation > self.lost_incarnation,
            "a node does not announce an incarnation that it had used and forgot (rule S1)"
        );
        let (own, announced) = (self.own, self.announced.clone());
        let known = self.map.get(own).map_or(0, |entry| entry.incarnation_most());
        if mutated(Mutation::IncarnationChangesRole) && known > 0 && announced.incarnation > known {
            let _ = self.write(now_us, own, effects, |map, clock| map.set_role(own, clock, own, Role::Active));
        }
        if self.write(now_us, own, effects, |map, clock| map.announce(own, clock, announced)).is_err() {
            // Until somebody forgets nodes.
            self.announce_us = Some(self.next_announce_us);
        }
    }

    /// Writes something of a node under a new stamp, and tells others.
    fn write(
        &mut self,
        now_us: u64,
        node: NodeId,
        effects: &mut NodeEffects,
        write: impl FnOnce(&mut Membership, Clock) -> Result<bool, TooManyMembers>,
    ) -> Result<(), Refusal> {
        let above = if mutated(Mutation::StampIgnoresMap) { Clock::ZERO } else { self.map.epoch() };
        // A wall clock from beyond the end of time would make stamps that nobody accepts.
        let wall_ms = if self.unix_ms < CLOCK_LAST.unix_ms() { self.unix_ms } else { 0 };
        let clock = self.clock.stamp(wall_ms, above);
        assert!(clock > above, "what is written is newer than all in the map, or nobody would take it");
        let before = self.placed(node);
        if write(&mut self.map, clock)? {
            self.heard_by.clear();
            self.on_written(now_us, node, before, effects);
            self.on_map_changed(effects);
            let stamp = self.map.stamp(node).expect("it was written");
            self.gossip.tell(News { node, stamp });
        }
        Ok(())
    }

    pub(super) fn placed(&self, node: NodeId) -> Option<Member> {
        self.map.get(node).and_then(|entry| entry.placed(node))
    }

    /// An entry has changed, here or by merging; `before` is what was placed of it.
    pub(super) fn on_written(&mut self, now_us: u64, node: NodeId, before: Option<Member>, effects: &mut NodeEffects) {
        self.removals.note(now_us, node, &self.map);
        // It may be reached somewhere else now.
        self.addresses.remove(&node);
        if self.placed(node) != before {
            // Who has just begun has an old ring, or none.
            let is_settled = self.has_owners && !self.introduction.is_first();
            let wait_us = if is_settled { self.limits.ring_settle_us } else { 0 };
            self.ring_us.get_or_insert(now_us + wait_us);
            if is_settled {
                self.owners_changed_us = Some(now_us);
            }
        }
        if node == self.own {
            self.look_at_own(now_us, effects);
        }
    }

    /// Has the ring made anew where that is due.
    pub(super) fn maybe_change_ring(&mut self, now_us: u64, effects: &mut NodeEffects) {
        if self.ring_us.is_some_and(|due_us| due_us <= now_us) {
            self.ring_us = None;
            self.has_owners = self.map.iter().any(|(_, entry)| entry.role() == Role::Active);
            effects.push(NodeEffect::RingChanged);
        }
    }

    /// Where the control plane of a node may be found. A node that was removed is not looked for.
    pub(super) fn contact(&self, node: NodeId) -> Contact {
        let entry = self.map.get(node).filter(|entry| entry.role() != Role::Removed);
        let announced = entry.and_then(|entry| entry.announced()).filter(|announced| !announced.awaits_restore());
        let Some(announced) = announced else { return Contact::Nowhere };
        match announced.peers.literal() {
            Some(address) => Contact::At(address),
            None => Contact::Named(self.addresses.get(&node).copied()),
        }
    }
}

/// Where a node may be found.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Contact {
    /// It is not to be looked for, or has not said where.
    Nowhere,
    /// There.
    At(SocketAddr),
    /// Under a name, which had this address when it was last resolved.
    Named(Option<SocketAddr>),
}
