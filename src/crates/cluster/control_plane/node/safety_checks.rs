//! Safety checks on the membership changes that operators request.
//!
//! Changes may be made concurrently, at any node and at any time, because a node keeps its data until all target
//! replicas have it ([`crate::rebalance::replica_states`]). The checks refuse a change that would leave too few live
//! members, and every change that moves data while a member runs version 1, which neither publishes replica states nor
//! hands off.
//!
//! A refusal states what the operator should wait for. Success is reported once other members know of the change.
//!
//! Invariant: a refused request has changed nothing.

use super::{ControlNode, MapChange, Refusal};
use crate::base::ids::NodeId;
use crate::control_plane::membership::{Entry, Role, SettingChange};
use crate::rebalance::replica_states::SAYS_SINCE_VERSION;

/// How far a change has spread. A member that does not know of it would allow a conflicting one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Heard {
    /// No other member has it, so it would be lost with this node.
    ByNobody,
    /// At least one other member has it.
    BySome,
    /// Every live member has it.
    ByAll,
}

impl ControlNode {
    /// How far this node's latest write to the map has spread.
    #[must_use]
    pub fn heard(&self) -> Heard {
        match self.detector.members().filter(|member| !self.heard_by.contains(&member.node())).count() {
            0 => Heard::ByAll,
            missing if missing < self.detector.member_count() => Heard::BySome,
            _ => Heard::ByNobody,
        }
    }

    /// Whether an operator may change a node now; `copies` is the replication factor. A change that passes may still be
    /// refused for other reasons.
    pub fn may_change(&self, node: NodeId, change: MapChange, copies: usize) -> Result<(), Refusal> {
        let entry = self.map.get(node).ok_or(Refusal::Unknown)?;
        if matches!(change, MapChange::Leave | MapChange::Remove) && entry.role() == Role::Removed {
            return Err(Refusal::Removed);
        }
        let announced = entry.announced();
        // A Leaving node that never publishes its replica states would keep its operator waiting forever.
        let is_old = announced.is_some_and(|announced| announced.version < SAYS_SINCE_VERSION);
        if is_old && change == MapChange::Leave && self.holdings.partitions() > 0 {
            return Err(Refusal::Upgrading(node));
        }
        // Such a node cannot read the settings, and the members refuse its links.
        let oldest = u32::from(self.map.settings().oldest_version());
        if change == MapChange::Join && node != self.own && announced.is_some_and(|it| it.version < oldest) {
            return Err(Refusal::Upgrading(node));
        }
        if change == MapChange::Remove && self.reachability.is_heard(node) {
            return Err(Refusal::Answers(node));
        }
        if let MapChange::Zone(zone) = change
            && let Some(old) = self.member_older_than(zone.since_version())
        {
            return Err(Refusal::Upgrading(old));
        }
        if !self.moves_data(node, change) {
            return Ok(());
        }
        if let Some(old) = self.holdings.old_member() {
            return Err(Refusal::Upgrading(old));
        }
        let is_silent = node != self.own && !self.reachability.is_heard(node);
        if is_silent { self.may_change_silent(node, change, copies) } else { Ok(()) }
    }

    /// Whether an operator may change a setting now.
    pub(super) fn may_configure(&self, change: SettingChange) -> Result<(), Refusal> {
        if let Some(old) = self.member_older_than(change.oldest_version()) {
            return Err(Refusal::Upgrading(old));
        }
        // A request for the current factor calls off a change, which needs nobody.
        if let SettingChange::Copies(copies) = change
            && usize::from(copies) != self.holdings.wanted()
        {
            let members = self.map.placed().len();
            if usize::from(copies) > members {
                return Err(Refusal::TooFewForCopies { copies, members });
            }
            let mut others = self.map.iter().filter(|(_, entry)| entry.role() != Role::Removed);
            if let Some((silent, _)) = others.find(|(node, _)| !self.is_heard(*node)) {
                return Err(Refusal::Silent(silent));
            }
        }
        self.map.settings().allow(change)
    }

    /// The members that are not known to have this node's latest write to the map.
    pub fn unaware_members(&self) -> impl Iterator<Item = NodeId> {
        let members = self.map.iter().filter(|(_, entry)| entry.role() != Role::Removed).map(|(node, _)| node);
        members.filter(|node| *node != self.own && !self.heard_by.contains(node))
    }

    /// A member whose protocol version is below `version`.
    pub(super) fn member_older_than(&self, version: u32) -> Option<NodeId> {
        let is_old = |entry: &Entry| entry.announced().is_some_and(|announced| announced.version < version);
        // The map may still have what this node announced before it was upgraded.
        let mut others = self.map.iter().filter(|(node, entry)| *node != self.own && entry.role() != Role::Removed);
        others.find(|(_, entry)| is_old(entry)).map(|(node, _)| node)
    }

    /// Whether a removed node may be forgotten. With `gives_up`, it may even if that loses data that only it has.
    pub fn may_forget(&self, node: NodeId, gives_up: bool) -> Result<(), Refusal> {
        let entry = self.map.get(node).ok_or(Refusal::Unknown)?;
        if entry.role() != Role::Removed {
            return Err(Refusal::NotRemoved);
        }
        let holds = entry.announced().map(|announced| announced.holdings);
        let holds_any = holds.is_some_and(|holds| holds.is_any());
        if self.reachability.is_heard(node) && holds_any {
            return Err(Refusal::HandsOver(node));
        }
        if gives_up {
            return Ok(());
        }
        match self.holdings.only_at(node, |other| other == self.own || self.reachability.is_heard(other)) {
            0 => Ok(()),
            partitions => Err(Refusal::OnlyCopy { node, partitions }),
        }
    }

    /// Whether these changes may be made together: an Active member must remain, and at most one node is removed.
    pub fn may_change_all(&self, now_us: u64, changes: &[(NodeId, MapChange)]) -> Result<(), Refusal> {
        let removes = changes.iter().filter(|(_, change)| *change == MapChange::Remove).count();
        if removes > 1 {
            return Err(Refusal::OneRemoval);
        }
        let under_way = self.removals.own().or_else(|| self.removals.lowest(now_us, &self.map).map(|(_, node)| node));
        if let Some(node) = under_way
            && removes > 0
        {
            return Err(Refusal::RemovalUnderWay(node));
        }
        self.keeps_an_owner(changes)
    }

    /// Whether an Active member remains after all of these changes.
    fn keeps_an_owner(&self, changes: &[(NodeId, MapChange)]) -> Result<(), Refusal> {
        let becomes = |node: NodeId, entry: &Entry| {
            let last = changes.iter().rev().find_map(|(of, change)| match change {
                _ if *of != node => None,
                MapChange::Join => Some(true),
                MapChange::Leave | MapChange::Remove | MapChange::Retire => Some(false),
                MapChange::Weight(_) | MapChange::Zone(_) | MapChange::Forget => None,
            });
            last.unwrap_or(entry.role() == Role::Active)
        };
        let is_owned = self.map.iter().any(|(_, entry)| entry.role() == Role::Active);
        if is_owned && !self.map.iter().any(|(node, entry)| becomes(node, entry)) {
            return Err(Refusal::LastOwner);
        }
        Ok(())
    }

    /// Whether a node that does not respond may be changed. It neither sends nor receives data, so it may leave or be
    /// removed regardless of other faults, if enough live members remain or the remaining ones already replicate every
    /// partition.
    fn may_change_silent(&self, node: NodeId, change: MapChange, copies: usize) -> Result<(), Refusal> {
        let others = || self.map.iter().filter(|(other, entry)| *other != node && entry.role() == Role::Active);
        let answering = others().filter(|(other, _)| self.is_up(*other)).count();
        let remain = answering >= copies || (answering >= 2 && answering == others().count());
        // In a network partition only one side may proceed: the majority, or in a tie the side with the lowest node id.
        let has_run = |entry: &Entry| !entry.announced().is_some_and(|announced| announced.awaits_restore());
        let members = || {
            self.map.iter().filter(|(_, entry)| entry.role() == Role::Active && has_run(entry)).map(|(other, _)| other)
        };
        let all = members().count();
        let up = members().filter(|other| self.is_up(*other)).count();
        let has_first = members().next().is_some_and(|first| self.is_up(first));
        let remain = remain && (2 * up > all || (2 * up == all && has_first));
        match change {
            MapChange::Leave | MapChange::Remove if remain => Ok(()),
            MapChange::Leave | MapChange::Remove => Err(Refusal::TooFewRemain(node)),
            _ => Err(Refusal::Silent(node)),
        }
    }

    /// Whether a change reassigns partitions. Before the first assignment there is no data to lose.
    fn moves_data(&self, node: NodeId, change: MapChange) -> bool {
        let Some(entry) = self.map.get(node) else { return false };
        self.has_owners
            && match change {
                MapChange::Join => entry.role() != Role::Active,
                MapChange::Leave | MapChange::Remove => entry.role() == Role::Active,
                MapChange::Weight(weight) => entry.role() == Role::Active && entry.weight() != weight,
                MapChange::Zone(zone) => entry.role() == Role::Active && entry.zone() != zone,
                MapChange::Retire | MapChange::Forget => false,
            }
    }
}
