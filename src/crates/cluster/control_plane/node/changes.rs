//! Local writes to the membership map: admin requests, and this node's own announcement.
//!
//! Every write is stamped above all clocks in the map, so that it supersedes the earlier writes even if their authors'
//! wall clocks were wrong.
//!
//! Invariant: every write is gossiped; no entry is written for a node that the map does not know, except for this node.

use std::net::SocketAddr;

use annulus_object::Clock;
use annulus_object::keyspace::{KEYSPACES_MAX, KeyspaceName};

use super::{ControlNode, NodeEffect, NodeEffects};
use crate::base::feature::Feature;
use crate::base::ids::NodeId;
use crate::base::limits::CLOCK_LAST;
use crate::base::mutation::{Mutation, mutated};
use crate::bugs;
use crate::control_plane::datagram::News;
use crate::control_plane::flushall::{Flush, question};
use crate::control_plane::membership::{
    Announced, Membership, Role, Setting, SettingChange, TooManyMembers, Weight, Zone,
};
use crate::placement::Member;

/// A membership change that an operator can request for a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MapChange {
    /// Make the node Active, whatever its role was, so that it is assigned partitions.
    Join,
    /// Decommission the node: it is assigned no partitions and hands off its data.
    Leave,
    /// Remove a dead node and reassign its partitions. An intent is published; [`NodeEffect::RemovalEnded`] follows.
    Remove,
    /// Mark a Leaving node as Removed once it has handed everything off. Only the node itself can request this.
    Retire,
    /// Set the node's weight.
    Weight(Weight),
    /// Set the node's zone.
    Zone(Zone),
    /// Forget a Removed node, giving up the data that only it had. Final: see [`crate::control_plane::membership`].
    Forget,
}

/// Why the membership change was refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    /// The node is not in the map, or was forgotten.
    #[error("no such node")]
    Unknown,
    /// The node is already removed. A join brings it back.
    #[error("the node was removed")]
    Removed,
    /// Only a removed node can be forgotten.
    #[error("the node has not been removed: let it leave first, or remove it if it will not come back")]
    NotRemoved,
    /// Only a Leaving node can retire, and only at its own request.
    #[error("the node is not leaving, or another one")]
    NotLeaving,
    /// No Active member would remain.
    #[error(
        "it is the only member that owns partitions, and no key could be served without it: let another node join first, or stop \
         this one if the cluster is to end"
    )]
    LastOwner,
    /// Only one removal runs at a time.
    #[error("the removal of node {0} is in progress")]
    RemovalUnderWay(NodeId),
    /// This member's protocol version is too old for the change. Version 1, for example, has no partition handoff.
    #[error("node {0} is not upgraded yet: start all members with this version first, then change them")]
    Upgrading(NodeId),
    /// The node was Leaving, and was made Active again before its handoff was complete.
    #[error("node {0} has joined again meanwhile, and owns partitions")]
    OwnsAgain(NodeId),
    /// This member does not respond, so its data can neither be moved nor relied on.
    #[error("node {0} does not answer: start it again, or let it leave first if it will not come back")]
    Silent(NodeId),
    /// This member does not respond, and the other replicas of its data may be down too.
    #[error(
        "node {0} does not answer, and too few others do: start some of them again, or start another machine at the address of one, \
         which takes its place"
    )]
    TooFewRemain(NodeId),
    /// The node responds, so it should leave and hand off its data instead.
    #[error(
        "node {0} answers: let it leave instead (`annulus admin leave --node {0}`), so that it hands off its partitions"
    )]
    Answers(NodeId),
    /// The node's removal was cancelled.
    #[error("node {0} was not removed: it answers again, another removal was first, or its role has changed meanwhile")]
    Stays(NodeId),
    /// The node is removed, but is still handing off its data.
    #[error(
        "node {0} answers and is still handing off partitions: wait until `annulus admin status` shows 0 for it in `handing_over`"
    )]
    HandsOver(NodeId),
    /// Forgetting the node could lose data.
    #[error(
        "node {node} may hold the only reachable data of {partitions} partitions: start it, and wait until `annulus admin \
         status` says SAFE; or give that data up, with GIVE-UP-DATA at the end"
    )]
    OnlyCopy {
        /// The node to be forgotten.
        node: NodeId,
        /// The number of partitions at risk.
        partitions: usize,
    },
    /// The request has several removals. Each needs its own minute in which other nodes may object.
    #[error("one node is removed at a time: let the others follow when it is")]
    OneRemoval,
    /// The membership has changed since the plan was made.
    #[error("the members have changed since that plan was made: make a new one with `annulus admin plan`")]
    PlanIsOld,
    /// The change exists only on this node, and would be lost with it.
    #[error(
        "the change is made at this node, and no other member has heard of it yet: do not stop this node or the one that is \
         changed before `annulus admin status` says the same at another member"
    )]
    Unheard,
    /// This member does not respond, and might still acknowledge writes that would be deleted.
    #[error(
        "FLUSHALL needs every member, and node {0} does not answer: nothing was deleted. Start it again, or have it removed and \
         forgotten if it will not come back"
    )]
    FlushUnheard(NodeId),
    /// This member's version does not support a cluster-wide FLUSHALL.
    #[error("FLUSHALL needs all members to run this version, and node {0} is not upgraded yet: nothing was deleted")]
    FlushUpgrading(NodeId),
    /// All members would have to advance their clocks to that of this member, which is too far ahead.
    #[error(
        "FLUSHALL would have all members follow the clock of node {0}, which is more than a minute ahead: nothing was deleted. Set the \
         clocks right, and wait until they have passed that node's newest timestamp"
    )]
    FlushAhead(NodeId),
    /// This member leads a concurrent FLUSHALL, and only one can run at a time.
    #[error("FLUSHALL has waited too long for that of node {0}: nothing was deleted by this one; try again")]
    FlushBusy(NodeId),
    /// The FLUSHALL is committed and will complete, but this member has not carried it out yet.
    #[error(
        "FLUSHALL is under way, and node {0} has not carried it out yet: it will, as soon as it answers. New writes are \
         kept"
    )]
    FlushUnderWay(NodeId),
    /// There is no keyspace to drop.
    #[error("there is no such keyspace in that database: `annulus admin keyspaces` lists them")]
    NoKeyspace,
    /// The limit of keyspaces is reached.
    #[error("there are too many keyspaces, at most {KEYSPACES_MAX}: drop one, or give several uses a common prefix")]
    TooManyKeyspaces,
    /// The replication factor would exceed the number of Active members.
    #[error(
        "a replication factor of {copies} needs as many active members, and there are {members}: let nodes join first"
    )]
    TooFewForCopies {
        /// The requested factor.
        copies: u8,
        /// The Active members.
        members: usize,
    },
    /// A keyspace needs more replicas than the requested replication factor.
    #[error(
        "keyspace {keyspace} has {quorum} = {count}, which is above that replication factor: change the keyspace first"
    )]
    QuorumAboveCopies {
        /// The keyspace.
        keyspace: KeyspaceName,
        /// The name of its quorum.
        quorum: &'static str,
        /// The size of that quorum.
        count: u8,
    },
    /// A later request has replaced the target of the replication factor.
    #[error(
        "another command has set the replication factor to {0} meanwhile: `annulus admin copies` shows the progress"
    )]
    CopiesSuperseded(u8),
    /// This node stops before the replication factor has reached its target.
    #[error("this node is stopping: the replication factor goes on changing when it is back")]
    CopiesInterrupted,
    /// The map is full.
    #[error("{0}")]
    Full(#[from] TooManyMembers),
}

impl ControlNode {
    /// Applies an operator's change and reports the result.
    pub(super) fn operate(&mut self, now_us: u64, node: NodeId, change: MapChange, effects: &mut NodeEffects) {
        let result = self.change(now_us, node, change, effects);
        if result.is_ok() {
            self.gossip.on_operated(now_us);
        }
        effects.push(NodeEffect::Operated { node, result });
    }

    /// Applies an operator's change of a setting, and reports the result as that of a change of this node.
    pub(super) fn configure(&mut self, now_us: u64, change: SettingChange, effects: &mut NodeEffects) {
        let own = self.own;
        let result = self.may_configure(change).and_then(|()| {
            self.write(now_us, NodeId::SETTINGS, effects, |map, clock| Ok(map.configure(clock, own, change)))
        });
        if result.is_ok() {
            self.gossip.on_operated(now_us);
        }
        effects.push(NodeEffect::Operated { node: own, result });
    }

    pub(super) fn write_setting(
        &mut self,
        now_us: u64,
        setting: Setting,
        value: u64,
        effects: &mut NodeEffects,
    ) -> Result<(), Refusal> {
        let own = self.own;
        let version = setting.needed_version(value);
        if self.announced.version < version {
            return Err(Refusal::Upgrading(own));
        }
        if let Some(old) = self.member_older_than(version) {
            return Err(Refusal::Upgrading(old));
        }
        self.write(now_us, NodeId::SETTINGS, effects, |map, clock| Ok(map.raise(clock, own, setting, value)))?;
        self.gossip.on_operated(now_us);
        Ok(())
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
        // A removal published here counts as in progress until its wait ends, even if another one has won.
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

    /// Ends this node's pending removal once its wait is over: removes the node, unless another removal takes
    /// precedence.
    pub(super) fn end_removal(&mut self, now_us: u64, effects: &mut NodeEffects) {
        let Some((node, is_removed)) = self.removals.end(now_us, &self.map) else { return };
        let own = self.own;
        let is_removed = is_removed
            && self.is_still_away(now_us, node)
            && self.write(now_us, node, effects, |map, clock| map.intend_removal(node, clock, node)).is_ok()
            && self.write(now_us, node, effects, |map, clock| map.set_role(node, clock, own, Role::Removed)).is_ok();
        effects.push(NodeEffect::RemovalEnded { node, is_removed });
    }

    /// Sets this node's announcement.
    pub(super) fn announce(&mut self, now_us: u64, announced: &Announced, effects: &mut NodeEffects) {
        assert!(announced.is_valid(), "a node announces what others accept: {announced:?}");
        self.announced.clone_from(announced);
        if self.holdings.partitions() > 0 {
            self.announced.holdings = self.summary();
        }
        self.look_at_own(now_us, effects);
    }

    /// Publishes this node's FLUSHALL state. If the map has no room for this node, the caller retries.
    pub(super) fn say_flush(&mut self, now_us: u64, flush: Flush, effects: &mut NodeEffects) {
        let own = self.own;
        let _ = self.write(now_us, own, effects, |map, clock| map.say_flush(own, clock, flush));
        // A client is waiting, so send the entry directly. Gossip would take some tenths of a second longer.
        let leader = question(self.map.flushes()).map(|proposal| proposal.author);
        let members = self.detector.members().map(|member| member.node());
        let hear: Vec<NodeId> = members.filter(|node| leader == Some(own) || leader == Some(*node)).collect();
        hear.into_iter().for_each(|node| self.send_entries(node, false, vec![own], effects));
    }

    /// Schedules an announcement if the map's version of it is out of date.
    pub(super) fn look_at_own(&mut self, now_us: u64, effects: &mut NodeEffects) {
        self.announce_us = None;
        if self.map.is_forgotten(self.own) {
            effects.push(NodeEffect::Forgotten);
            return;
        }
        let known = self.map.get(self.own).and_then(|entry| entry.announced());
        let is_other = known != Some(&self.announced);
        let is_silenced = known.is_some() && mutated(Mutation::AnnouncedOnce);
        // An announcement must not hide which incarnations were used, so wait until this node has a new one.
        let is_new_actor = self.announced.incarnation > self.lost_incarnation;
        if is_other && is_new_actor && self.has_joined && !is_silenced {
            self.announce_us = Some(now_us.max(self.next_announce_us));
        }
    }

    /// Handles an announcement of this node that arrived from a peer and is unknown here. Announcements are persisted
    /// before they are gossiped, so the disk was lost or rolled back, and those incarnations are used up.
    pub(super) fn on_own_lost(&mut self, effects: &mut NodeEffects) {
        self.has_lost_word = true;
        self.holdings.expect_others();
        let above = self.map.get(self.own).map_or(0, |entry| entry.incarnation_most());
        if above >= self.announced.incarnation && !mutated(Mutation::LostIncarnationUsed) {
            self.lost_incarnation = above;
            effects.push(NodeEffect::NeedIncarnation { above });
        }
    }

    /// Writes the announcement if it is due. Rate-limited, so that two nodes with the same id do not overwrite each
    /// other constantly.
    pub(super) fn maybe_announce(&mut self, now_us: u64, effects: &mut NodeEffects) {
        if self.announce_us.is_none_or(|due_us| due_us > now_us) {
            return;
        }
        self.announce_us = None;
        self.next_announce_us = now_us + self.limits.announce_self_every_us;
        assert!(
            self.announced.incarnation > self.lost_incarnation,
            "a node does not announce an incarnation that it used and lost (rule S1)"
        );
        let own = self.own;
        let announced = self.announced.clone();
        let known = self.map.get(own).map_or(0, |entry| entry.incarnation_most());
        if mutated(Mutation::IncarnationChangesRole) && known > 0 && announced.incarnation > known {
            let _ = self.write(now_us, own, effects, |map, clock| map.set_role(own, clock, own, Role::Active));
        }
        if self.write(now_us, own, effects, |map, clock| map.announce(own, clock, announced)).is_err() {
            // Retry until an operator makes room by forgetting nodes.
            self.announce_us = Some(self.next_announce_us);
        }
    }

    /// Writes to a node's entry under a new stamp, and gossips the change.
    fn write(
        &mut self,
        now_us: u64,
        node: NodeId,
        effects: &mut NodeEffects,
        write: impl FnOnce(&mut Membership, Clock) -> Result<bool, TooManyMembers>,
    ) -> Result<(), Refusal> {
        let above = if mutated(Mutation::StampIgnoresMap) { Clock::ZERO } else { self.map.epoch() };
        // A wall clock beyond `CLOCK_LAST` would produce stamps that peers reject.
        let wall_ms = if self.unix_ms < CLOCK_LAST.unix_ms() { self.unix_ms } else { 0 };
        let clock = self.clock.stamp(wall_ms, above);
        assert!(clock > above, "a write is newer than all in the map, or peers would ignore it");
        let before = self.placed(node);
        if write(&mut self.map, clock)? {
            self.heard_by.clear();
            self.on_written(now_us, node, before, effects);
            self.on_map_changed(effects);
            let stamp = self.map.stamp(node).expect("it was written");
            self.gossip.tell(News { node, stamp });
            if before.is_none() && self.placed(node).is_some() && self.is_growing_to_copies() {
                self.push_map(effects);
            }
        }
        Ok(())
    }

    /// Sends the whole map to all live members. A rumor may take longer than a request can wait for their rings.
    fn push_map(&mut self, effects: &mut NodeEffects) {
        let entries: Vec<NodeId> = self.map.gossiped_stamps().map(|(node, _)| node).collect();
        for member in self.tellers() {
            self.send_entries(member, false, entries.clone(), effects);
        }
    }

    pub(super) fn placed(&self, node: NodeId) -> Option<Member> {
        self.map.get(node).and_then(|entry| entry.placed(node))
    }

    /// Reacts to a changed entry, written here or merged. `before` is the node's previous input to placement.
    pub(super) fn on_written(&mut self, now_us: u64, node: NodeId, before: Option<Member>, effects: &mut NodeEffects) {
        self.removals.note(now_us, node, &self.map);
        // The node's address may have changed.
        self.addresses.remove(&node);
        let ring_cores = self.map.settings().ring_cores();
        let has_other_cores = std::mem::replace(&mut self.ring_cores, ring_cores) != ring_cores;
        if self.placed(node) != before || (has_other_cores && !bugs::RING_CORES_CHANGE_NO_RING.is_on()) {
            // A node that has just started has a stale ring or none, so it does not wait.
            let is_settled = self.has_owners && (self.is_founder || !self.introduction.is_first());
            let wait_us = if is_settled { self.limits.ring_settle_us } else { 0 };
            self.ring_us.get_or_insert(now_us + wait_us);
            if before.is_none() && self.is_growing_to_copies() {
                self.ring_us = Some(now_us);
            }
            if is_settled {
                self.owners_changed_us = Some(now_us);
            }
        }
        // The steps of the replication factor come one at a time, so there is nothing to wait for.
        if node == NodeId::SETTINGS
            && self.map.settings().copies().is_some_and(|copies| usize::from(copies) != self.holdings.wanted())
        {
            self.ring_us = Some(now_us);
        }
        if node == self.own {
            self.look_at_own(now_us, effects);
        }
    }

    /// Whether fewer members than the replication factor have ended their bootstrap. A join then changes the ring at once:
    /// a unanimous quorum needs the same ring on all replicas, and the delay ends later on a node that has just started.
    pub(super) fn is_growing_to_copies(&self) -> bool {
        let announced = self.map.iter().filter_map(|(_, entry)| entry.announced());
        let complete =
            announced.filter(|it| it.holdings.active > 0 && it.holdings.pending == 0).take(self.holdings.wanted());
        self.holdings.partitions() > 0
            && (1..self.holdings.wanted()).contains(&complete.count())
            && self.holdings.common_version() >= Feature::UnanimousQuorum.since_version()
    }

    /// Requests a new ring if one is due.
    pub(super) fn maybe_change_ring(&mut self, now_us: u64, effects: &mut NodeEffects) {
        if self.ring_us.is_some_and(|due_us| due_us <= now_us) {
            self.ring_us = None;
            self.has_owners = self.map.iter().any(|(_, entry)| entry.role() == Role::Active);
            effects.push(NodeEffect::RingChanged);
        }
    }

    /// Where to contact a node's control plane. A removed node is not contacted.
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

/// Where a node can be contacted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Contact {
    /// The node should not be contacted, or has announced no address.
    Nowhere,
    /// At an IP address.
    At(SocketAddr),
    /// At a host name, with the address that it last resolved to.
    Named(Option<SocketAddr>),
}
