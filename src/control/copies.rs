//! Changes the replication factor by one at a time, like Raft's single-server membership change (Ongaro 2014, section
//! 4.1). `src/crates/cluster/README.md` has the safety argument.
//!
//! An operator writes only the target. Each member's health report says under which settings and ring it sees no
//! rebalance. When all members report the same, the Active member with the lowest id writes the next step. So a change
//! needs neither its client nor the node that took the command.
//!
//! Two nodes never step in opposite directions, even if both take themselves for the lowest. Their settings would
//! differ, and settings only grow: the node with the later ones lacks the other's report of them without that step.
//!
//! Invariant: the members' factors differ by at most one.

use std::hash::Hasher;

use annulus_cluster::base::mutation::{Mutation, mutated};
use annulus_cluster::control_plane::membership::{Role, SettingChange};
use annulus_cluster::control_plane::node::NodeEvent;
use annulus_cluster::placement::route::Routes;
use siphasher::sip::SipHasher13;

use super::health::CopiesReport;
use super::{Control, Host};
use crate::node::view::cluster_view::{ClusterView, CopiesChange, CopiesWait};
use crate::node::view::health::Fault;

/// This node's part in changes of the replication factor.
#[derive(Debug, Default)]
pub(super) struct Copies {
    /// Describes the published view; `None` if no operator has ever set the factor.
    pub(super) report: Option<CopiesReport>,
    /// The change in progress.
    pub(super) change: Option<CopiesChange>,
}

impl<H: Host> Control<H> {
    /// The replication factor of the current ring.
    pub(super) fn replication_factor(&self) -> u8 {
        u8::try_from(self.routing.ring().wanted()).expect("it was a byte")
    }

    /// Derives this node's report from a view that is about to be published, and whose map is persisted.
    pub(super) fn report_copies(&mut self, view: &ClusterView) {
        let settings = self.control.map().settings();
        self.copies.report = settings.target_copies().map(|_| {
            let (routes, copies) = (&view.routes, self.replication_factor());
            let is_at_rest = |partition| {
                let has_only_targets =
                    routes.owners(partition).len() == view.copies && routes.guests(partition).is_empty();
                has_only_targets && !routes.standing(partition).is_moving
            };
            let is_settled = self.pending_copies().is_some()
                && settings.copies().is_none_or(|stored| stored == copies)
                && !view.is_settling
                && (0..self.routing.ring().partitions()).all(is_at_rest);
            CopiesReport { copies, settled: if is_settled { self.settled_mark() } else { 0 } }
        });
    }

    /// A fingerprint of the settings and the ring. Never 0.
    fn settled_mark(&self) -> u64 {
        let mut hasher = SipHasher13::new();
        hasher.write_u64(self.control.map().settings_digest());
        hasher.write_u64(self.routing.ring().fingerprint().0);
        hasher.finish().max(1)
    }

    /// Takes the next step if it is due, and updates the progress that operators see.
    pub(super) fn go_on_changing_copies(&mut self) {
        let change = self.pending_copies().map(|target| {
            let copies = self.replication_factor();
            CopiesChange {
                target,
                waits_for: self.obstacle(copies, target).unwrap_or_else(|| self.step(copies, target)),
            }
        });
        let before = std::mem::replace(&mut self.copies.change, change);
        if before != change {
            self.outgoing.view_is_old();
        }
        if before.is_some() && change.is_none() {
            tracing::info!(copies = self.replication_factor(), "the change of the replication factor has ended");
        }
    }

    /// Writes the next step or the end of the change, unless that is another member's task.
    fn step(&mut self, copies: u8, target: u8) -> CopiesWait {
        let first = self.control.map().iter().find(|(_, entry)| entry.role() == Role::Active).map(|(node, _)| node);
        if let Some(other) = first.filter(|first| *first != self.own) {
            return CopiesWait::Confirmation(other);
        }
        let next = if mutated(Mutation::CopiesJump) { target } else { target.clamp(copies - 1, copies + 1) };
        if next == copies {
            self.event(NodeEvent::Configure(SettingChange::CopiesReached(copies)));
        } else {
            tracing::info!(from = copies, to = next, target, "the replication factor changes");
            self.event(NodeEvent::Configure(SettingChange::CopiesStep(next)));
        }
        CopiesWait::Rebalance
    }

    /// The reason why the last step has not ended on all members, or why the next one cannot begin.
    fn obstacle(&self, copies: u8, target: u8) -> Option<CopiesWait> {
        let (map, health) = (self.control.map(), &self.reports.health);
        let members = || map.iter().filter(|(_, entry)| entry.role() != Role::Removed);
        let others = || members().map(|(node, _)| node).filter(|node| *node != self.own);
        if let Some(node) = others().find(|node| !self.control.is_heard(*node) || !health.answers(*node)) {
            return Some(CopiesWait::Answer(node));
        }
        let mark = self.settled_mark();
        let is_settled = |report: Option<CopiesReport>| report.is_some_and(|report| report.settled == mark);
        if !is_settled(self.copies.report) {
            let leaving = members().find(|(_, entry)| entry.role() == Role::Leaving);
            return Some(leaving.map_or(CopiesWait::Rebalance, |(node, _)| CopiesWait::Leave(node)));
        }
        if let Some(node) = others().find(|node| !is_settled(self.reports.copies_of(*node))) {
            return Some(CopiesWait::Confirmation(node));
        }
        if target <= copies {
            return None;
        }
        if self.routing.ring().loads().count() <= usize::from(copies) {
            return Some(CopiesWait::Join);
        }
        // Its new replicas would stay partial, and the larger quorums would need all the others.
        let full = health.faults.iter().find(|(_, fault)| matches!(fault, Fault::HoldsBack | Fault::RefusesWrites));
        full.map(|(node, _)| CopiesWait::Space(*node))
    }

    /// The target of the change in progress.
    pub(super) fn pending_copies(&self) -> Option<u8> {
        self.control.map().settings().pending_copies(self.node.config.quorums.copies)
    }

    /// The factor that the cluster has or is changing to.
    pub(super) fn target_copies(&self) -> u8 {
        self.control.map().settings().target_copies().unwrap_or(self.replication_factor())
    }
}
