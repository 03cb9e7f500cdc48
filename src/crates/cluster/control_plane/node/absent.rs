//! Tracks members that do not respond, and removes or forgets them automatically.
//!
//! ```text
//!  Leaving ──▶ removed once the other target replicas are complete, since it cannot hand off
//!  Removed ──▶ forgotten, if it handed everything off and announced its own shutdown
//!  Active  ──▶ removed after a timeout, if an operator has set one and no brake applies
//! ```
//!
//! Removing an Active member reassigns its partitions, which bootstrap from the remaining replicas. Data that only the
//! absent node has is not lost: the node hands it off when it returns. But copying costs disk and network, and many
//! removals would leave too few nodes for the data. So brakes apply when many members are absent, when the cause may be
//! a network partition, and when another replica is already at risk.
//!
//! Silence alone never causes a node to be forgotten: a node that has handed everything off may be partitioned away and
//! hold a client's write as a hint.
//!
//! Invariant: one member is removed at a time, and only while every partition has a live complete replica.

use std::collections::BTreeMap;

use super::{ControlNode, MapChange, NodeEffects};
use crate::base::ids::NodeId;
use crate::control_plane::membership::{Entry, Role, Zone};
use crate::rebalance::safety::Safety;

/// The interval between checks for members to remove.
const LOOK_EVERY_US: u64 = 1_000_000;

/// Why a member that has been absent for long enough is not replaced yet.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, thiserror::Error)]
pub enum Brake {
    /// This member still runs protocol version 1.
    #[error("node {0} is not upgraded yet")]
    Upgrading(NodeId),
    /// Another membership change or a rebalance is in progress.
    #[error("another membership change is in progress")]
    ChangeUnderWay,
    /// No majority responds, so this node may be the one that is partitioned away.
    #[error("only {answering} of {members} members answer")]
    FewAnswer {
        /// The number of Active members that respond, this node included.
        answering: usize,
        /// The number of Active members.
        members: usize,
    },
    /// Fewer members than the replication factor would remain.
    #[error("{0} members would be left, which is below the replication factor")]
    TooFewRemain(usize),
    /// The whole zone is down, which suggests a common cause that will be repaired.
    #[error("all members of zone {} are away", .0.name())]
    ZoneAway(Zone),
    /// This many partitions have no live complete replica to bootstrap from.
    #[error("{0} partitions have no complete replica that answers")]
    NoWholeCopy(usize),
}

/// The state of a removal that this node published.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Removal {
    /// In progress: other nodes may still object.
    UnderWay,
    /// The node is removed.
    Done,
    /// Cancelled: the node responds again, or a concurrent change won.
    CalledOff,
}

/// The state of absence tracking and automatic removal.
#[derive(Debug, Default)]
pub(super) struct Absent {
    /// When this process first found each member absent, on the monotonic clock.
    since: BTreeMap<NodeId, u64>,
    /// Leaving or Removed members that announced their shutdown to this process, and since when each may be forgotten.
    shut_down: BTreeMap<NodeId, Option<u64>>,
    /// The member that is next to be replaced, and the brake that prevents it.
    brake: Option<(NodeId, Brake)>,
    /// The member whose removal this node published, and whether it was absent then.
    removing: Option<(NodeId, bool)>,
    /// That removal was caused by absence, not requested by an operator.
    is_automatic: bool,
    /// The time of the last check. Brakes scan all partitions, so they do not run on every tick.
    looked_us: u64,
}

impl ControlNode {
    /// Since when this process has seen a member not respond, on the monotonic clock.
    #[must_use]
    pub fn silent_since_us(&self, node: NodeId) -> Option<u64> {
        self.absent.since.get(&node).copied()
    }

    /// The member that is due for replacement, and the brake that prevents it.
    #[must_use]
    pub const fn held_back(&self) -> Option<(NodeId, Brake)> {
        self.absent.brake
    }

    /// The state of a node's removal that this node published.
    #[must_use]
    pub fn removal_of(&self, node: NodeId) -> Removal {
        match self.map.get(node).map(Entry::role) {
            _ if self.removals.own() == Some(node) => Removal::UnderWay,
            None | Some(Role::Removed) => Removal::Done,
            Some(_) => Removal::CalledOff,
        }
    }

    /// Whether the target replicas changed so recently that nodes have not yet reported which partitions they lack.
    #[must_use]
    pub fn is_settling(&self, now_us: u64) -> bool {
        self.owners_changed_us.is_some_and(|at_us| now_us < at_us + self.limits.owners_settle_us())
    }

    fn is_silent(&self, node: NodeId) -> bool {
        node != self.own && !self.reachability.is_heard(node)
    }

    /// Updates the set of absent members, and removes those that are permanently gone.
    pub(super) fn look_for_absent(&mut self, now_us: u64, effects: &mut NodeEffects) {
        let members = self.map.iter().filter(|(_, entry)| entry.role() != Role::Removed);
        let silent: Vec<NodeId> = members.map(|(node, _)| node).filter(|node| self.is_silent(*node)).collect();
        self.absent.since.retain(|node, _| silent.contains(node));
        self.absent.shut_down.retain(|node, _| self.map.get(*node).is_some() && !self.reachability.is_heard(*node));
        for node in silent {
            self.absent.since.entry(node).or_insert(now_us);
        }
        if now_us < self.absent.looked_us + LOOK_EVERY_US {
            return;
        }
        self.absent.looked_us = now_us;
        self.absent.brake = None;
        self.forget_leavers(now_us, effects);
        if self.holdings.partitions() == 0 || !self.is_introduced() || self.absent.since.is_empty() {
            return;
        }
        // Only the live Active member with the lowest id acts.
        let first = self.with_role(Role::Active).map(|(node, _)| node).find(|node| !self.is_silent(*node));
        if self.removals.own().is_none() && first == Some(self.own) {
            self.maybe_remove_leaver(now_us, effects);
            self.maybe_replace(now_us, effects);
        }
    }

    fn with_role(&self, role: Role) -> impl Iterator<Item = (NodeId, &Entry)> {
        self.map.iter().filter(move |(_, entry)| entry.role() == role)
    }

    /// Removes a Leaving member that does not respond, once all other target replicas are complete. It cannot hand off,
    /// so it would otherwise keep its partitions forever. If it returns, it hands them off as a Removed member.
    ///
    /// This includes a node that left a version 1 cluster and was stopped. Until it is removed, the cluster waits for
    /// its upgrade.
    fn maybe_remove_leaver(&mut self, now_us: u64, effects: &mut NodeEffects) {
        let gone = self.with_role(Role::Leaving).map(|(node, _)| node).find(|node| self.is_silent(*node));
        if let Some(gone) = gone.filter(|gone| self.has_left(now_us, *gone) == Some(true)) {
            // Refused while another removal is in progress; a later check retries.
            let _ = self.intend_removal(now_us, gone, effects);
        }
    }

    /// Records a Leaving or Removed member's shutdown, if the datagram's payload announces it.
    pub(super) fn note_shutdown(&mut self, sender: NodeId, part: &[u8]) {
        let is_leaver = self.map.get(sender).is_some_and(|entry| matches!(entry.role(), Role::Leaving | Role::Removed));
        if is_leaver && self.detector.is_shutdown(part) {
            self.absent.shut_down.insert(sender, None);
        }
    }

    /// Forgets the members that left gracefully, once their removal has had time to reach all others.
    fn forget_leavers(&mut self, now_us: u64, effects: &mut NodeEffects) {
        for (node, since_us) in std::mem::take(&mut self.absent.shut_down) {
            let since_us = self.may_forget_leaver(node).then_some(since_us.unwrap_or(now_us));
            if since_us.is_some_and(|since_us| now_us >= since_us + self.limits.ring_settle_us) {
                self.operate(now_us, node, MapChange::Forget, effects);
            } else {
                self.absent.shut_down.insert(node, since_us);
            }
        }
    }

    /// Whether a node is removed and has reported that it holds nothing. False while an Active member is absent,
    /// because the node may be running again on that member's side of a network partition.
    fn may_forget_leaver(&self, node: NodeId) -> bool {
        let Some(entry) = self.map.get(node) else { return false };
        let (Some(announced), Some(announced_at)) = (entry.announced(), entry.announced_at()) else { return false };
        // A node that is stopped as soon as it has left has sent its replica states, and has not announced their
        // summary.
        let holds_nothing = if self.holdings.known_of(node).1 > announced_at.clock {
            self.holdings.only_at(node, |_| false) == 0
        } else {
            !announced.holdings.is_any()
        };
        let hears_owners = self.with_role(Role::Active).all(|(owner, _)| !self.is_silent(owner));
        holds_nothing && hears_owners && self.may_forget(node, false).is_ok()
    }

    /// Removes an Active member that has been absent for longer than the operator's timeout.
    fn maybe_replace(&mut self, now_us: u64, effects: &mut NodeEffects) {
        let Some(after_us) = self.limits.replace_after_us else { return };
        let is_due = |node: &NodeId| self.silent_since_us(*node).is_some_and(|at_us| now_us >= at_us + after_us);
        let due = self.with_role(Role::Active).map(|(node, _)| node).filter(is_due);
        let Some(gone) = due.min_by_key(|node| self.silent_since_us(*node)) else { return };
        match self.may_replace(now_us, gone) {
            Err(brake) => self.absent.brake = Some((gone, brake)),
            Ok(()) => self.absent.is_automatic = self.intend_removal(now_us, gone, effects).is_ok(),
        }
    }

    /// Records that this node published a member's removal.
    pub(super) fn note_removal(&mut self, node: NodeId) {
        self.absent.removing = Some((node, self.is_silent(node)));
        self.absent.is_automatic = false;
    }

    /// Whether a removal that this node published should still complete. A member that was absent and responds again
    /// stays. An automatic removal must also pass the brakes again.
    pub(super) fn is_still_away(&mut self, now_us: u64, node: NodeId) -> bool {
        let was_silent =
            self.absent.removing.take().is_some_and(|(removing, was_silent)| removing == node && was_silent);
        let is_back = was_silent && !self.is_silent(node);
        let is_held =
            self.absent.is_automatic && !matches!(self.may_replace(now_us, node), Ok(()) | Err(Brake::ChangeUnderWay));
        !is_back && !is_held
    }

    fn may_replace(&self, now_us: u64, gone: NodeId) -> Result<(), Brake> {
        if let Some(old) = self.holdings.old_member() {
            return Err(Brake::Upgrading(old));
        }
        let members = self.with_role(Role::Active).count();
        let answering = self.with_role(Role::Active).filter(|(node, _)| !self.is_silent(*node)).count();
        if 2 * answering <= members {
            return Err(Brake::FewAnswer { answering, members });
        }
        if members <= self.holdings.wanted() {
            return Err(Brake::TooFewRemain(members - 1));
        }
        let zone = self.map.get(gone).map(Entry::zone).unwrap_or_default();
        let mut neighbours = self.with_role(Role::Active).filter(|(node, entry)| *node != gone && entry.zone() == zone);
        // In a zone with one member, a node failure cannot be distinguished from a zone failure.
        if let Some((first, _)) = neighbours.next()
            && self.is_silent(first)
            && neighbours.all(|(node, _)| self.is_silent(node))
        {
            return Err(Brake::ZoneAway(zone));
        }
        let safety = Safety::of_holdings(&self.holdings, |node| !self.is_silent(node));
        if safety.unreachable > 0 {
            return Err(Brake::NoWholeCopy(safety.unreachable));
        }
        let is_moving =
            safety.moving > 0 || self.is_settling(now_us) || self.removals.lowest(now_us, &self.map).is_some();
        if is_moving { Err(Brake::ChangeUnderWay) } else { Ok(()) }
    }
}
