//! Members that do not answer: since when, and whether the others go on without them for good.
//!
//! ```text
//!  a leaving one   ──▶ removed once the others have all that they own: it hands nothing over
//!  a removed one   ──▶ forgotten, if it had handed everything over and has said itself that it shuts down
//!  an owner        ──▶ removed after a time that an operator has set, if at all, and unless a brake holds that back
//! ```
//!
//! Removing an owner gives its partitions to others, who get them from the copies that are left. What only the absent node has is not
//! lost by that: it hands it over when it is back. But copying costs disk and network, and after many removals too few nodes would
//! be left to hold everything. So the brakes stand where many members are away, where the reason may be a network, and where another
//! copy is in danger already.
//!
//! Silence alone never has a node forgotten: one that has handed everything over may be cut off, and keep a client's write as a hint.
//!
//! Invariant: one member is removed at a time, and only while every partition has a whole copy that answers.

use std::collections::BTreeMap;

use super::{ControlNode, MapChange, NodeEffects};
use crate::base::ids::NodeId;
use crate::control_plane::membership::{Entry, Role, Zone};
use crate::rebalance::safety::Safety;

/// Between two looks at whether somebody is to be removed.
const LOOK_EVERY_US: u64 = 1_000_000;

/// Why a member that is away for long enough is not replaced yet.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, thiserror::Error)]
pub enum Brake {
    /// One of these speaks the first version of the protocol.
    #[error("node {0} is not upgraded yet")]
    Upgrading(NodeId),
    /// One at a time.
    #[error("another membership change is in progress")]
    ChangeUnderWay,
    /// It may be this node that is cut off.
    #[error("only {answering} of {members} members answer")]
    FewAnswer {
        /// How many answer, this node among them.
        answering: usize,
        /// Members that shall own something.
        members: usize,
    },
    /// Fewer members than copies.
    #[error("{0} members would be left, which is below the replication factor")]
    TooFewRemain(usize),
    /// What they have in common has failed, and will be mended.
    #[error("all members of zone {} are away", .0.name())]
    ZoneAway(Zone),
    /// What is left is not copied before it is complete.
    #[error("{0} partitions have no complete replica that answers")]
    NoWholeCopy(usize),
}

/// How a removal that was published here stands.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Removal {
    /// Others may object.
    UnderWay,
    /// The node is removed.
    Done,
    /// It answers again, or another change was faster.
    CalledOff,
}

/// See the module.
#[derive(Debug, Default)]
pub(super) struct Absent {
    /// On the steady clock: when this process missed them.
    since: BTreeMap<NodeId, u64>,
    /// Members that own nothing and have told this process that they shut down; and since when each may be forgotten.
    shut_down: BTreeMap<NodeId, Option<u64>>,
    /// Of the one that is to be replaced next.
    brake: Option<(NodeId, Brake)>,
    /// Whose removal was published here, and whether it did not answer then.
    removing: Option<(NodeId, bool)>,
    /// That was because it was away, and no operator wanted it.
    is_automatic: bool,
    /// Brakes look at all partitions, and not at every turn.
    looked_us: u64,
}

impl ControlNode {
    /// Since when a member has not answered, on the steady clock, as far as this process has seen.
    #[must_use]
    pub fn silent_since_us(&self, node: NodeId) -> Option<u64> {
        self.absent.since.get(&node).copied()
    }

    /// The member that would be replaced now, and why it is not.
    #[must_use]
    pub const fn held_back(&self) -> Option<(NodeId, Brake)> {
        self.absent.brake
    }

    /// How the removal of a node stands that was published here.
    #[must_use]
    pub fn removal_of(&self, node: NodeId) -> Removal {
        match self.map.get(node).map(Entry::role) {
            _ if self.removals.own() == Some(node) => Removal::UnderWay,
            None | Some(Role::Removed) => Removal::Done,
            Some(_) => Removal::CalledOff,
        }
    }

    /// Whether owners have changed a moment ago, so that nodes have not said yet what they lack.
    #[must_use]
    pub fn is_settling(&self, now_us: u64) -> bool {
        self.owners_changed_us.is_some_and(|at_us| now_us < at_us + self.limits.owners_settle_us())
    }

    fn is_silent(&self, node: NodeId) -> bool {
        node != self.own && !self.reachability.is_heard(node)
    }

    /// Takes note of who answers, and removes whoever is away for good.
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
        (self.absent.looked_us, self.absent.brake) = (now_us, None);
        self.forget_leavers(now_us, effects);
        if self.holdings.partitions() == 0 || !self.is_introduced() || self.absent.since.is_empty() {
            return;
        }
        // One is enough to see to it.
        let first = self.with_role(Role::Active).map(|(node, _)| node).find(|node| !self.is_silent(*node));
        if self.removals.own().is_none() && first == Some(self.own) {
            self.maybe_remove_leaver(now_us, effects);
            self.maybe_replace(now_us, effects);
        }
    }

    fn with_role(&self, role: Role) -> impl Iterator<Item = (NodeId, &Entry)> {
        self.map.iter().filter(move |(_, entry)| entry.role() == role)
    }

    /// Removes a member that was told to leave and does not answer, once all others have what they own: it hands nothing over, and what
    /// it had would stay its own for ever. When it comes back, it hands that over as a removed one.
    ///
    /// Who left a cluster of version 1 and was stopped is among these. Until it is removed, the cluster waits for it to be upgraded.
    fn maybe_remove_leaver(&mut self, now_us: u64, effects: &mut NodeEffects) {
        let gone = self.with_role(Role::Leaving).map(|(node, _)| node).find(|node| self.is_silent(*node));
        if let Some(gone) = gone.filter(|gone| self.has_left(now_us, *gone) == Some(true)) {
            // Refused while another one is being removed: then later.
            let _ = self.intend_removal(now_us, gone, effects);
        }
    }

    /// Takes note if a datagram's part says that a member which was told to leave shuts down.
    pub(super) fn note_shutdown(&mut self, sender: NodeId, part: &[u8]) {
        let is_leaver = self.map.get(sender).is_some_and(|entry| matches!(entry.role(), Role::Leaving | Role::Removed));
        if is_leaver && self.detector.is_shutdown(part) {
            self.absent.shut_down.insert(sender, None);
        }
    }

    /// Forgets the members that have left in order, once their removal has had the time to reach all others.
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

    /// Whether a node is removed, and has said that it holds nothing. While an owner is silent, the node may run again beside it.
    fn may_forget_leaver(&self, node: NodeId) -> bool {
        let Some(entry) = self.map.get(node) else { return false };
        let (Some(announced), Some(announced_at)) = (entry.announced(), entry.announced_at()) else { return false };
        // A node that is stopped as soon as it has left has sent its replica states, and has not announced their summary.
        let holds_nothing = if self.holdings.known_of(node).1 > announced_at.clock {
            self.holdings.only_at(node, |_| false) == 0
        } else {
            !announced.holdings.is_any()
        };
        let hears_owners = self.with_role(Role::Active).all(|(owner, _)| !self.is_silent(owner));
        holds_nothing && hears_owners && self.may_forget(node, false).is_ok()
    }

    /// Removes an owner that has been away for longer than an operator wants to wait.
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

    /// The removal of a member was published here.
    pub(super) fn note_removal(&mut self, node: NodeId) {
        (self.absent.removing, self.absent.is_automatic) = (Some((node, self.is_silent(node))), false);
    }

    /// Whether a member whose removal was published here is still to be removed. One that was silent and answers again stays. Where
    /// nobody asked for it, everything that spoke against it before does so now.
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
        // Of a zone with one member nobody can tell which of both has failed.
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
