//! Adopts a new cluster view on a core, once the work under the old one has drained.

use std::sync::Arc;

use annulus_cluster::base::ids::NodeId;
use annulus_cluster::control_plane::membership::Role;
use annulus_cluster::data_plane::event::Event;
use annulus_engine::Disk;

use super::Shard;
use crate::config::QuorumConfig;
use crate::node::telemetry::metrics::Metric;
use crate::node::view::cluster_view::ClusterView;

impl<D: Disk> Shard<D> {
    /// Adopts the newest view, unless open batches or Paxos rounds have to end first. A drain keeps the view for which it
    /// began, so that a stream of views cannot prolong it.
    pub(super) fn follow_when_drained(&mut self, newest: &Arc<ClusterView>) {
        let may_wait = newest.may_follow_late(&self.core.cluster.view);
        if self.core.cluster.is_standalone() && !newest.is_standalone() {
            // A node that joins others may then write only through them.
            self.execution.local.is_closing = true;
            self.commit_open_batches(true);
            if !self.execution.are_local_commits_drained(&self.core) {
                return;
            }
            if may_wait && newest.active().count() == 1 && self.execution.local.delays_join() {
                return;
            }
        }
        let may_wait = may_wait && !self.core.cluster.view.is_standalone();
        while self.core.cluster.view.number < newest.number {
            let view = match self.next_view.take() {
                Some(view) if may_wait => view,
                _ => Arc::clone(newest),
            };
            if may_wait && !self.execution.drain_rounds(&self.core, &*view.routes) {
                self.next_view = Some(view);
                return;
            }
            self.follow(view);
            self.follow_flushes();
        }
    }

    /// Adopts a new cluster view, and reports liveness changes to the protocol.
    fn follow(&mut self, view: Arc<ClusterView>) {
        self.commit_open_batches(true);
        let before = self.core.see(Arc::clone(&view));
        assert!(
            !self.core.cluster.is_standalone() || before.is_standalone(),
            "a cluster node never becomes standalone"
        );
        if before.is_standalone() && !self.core.cluster.is_standalone() {
            self.execution.join_others();
        }
        self.follow_keyspaces(&before);
        self.execution.follow(&self.core);
        self.execution.observers.tracking.follow_view(&self.core, &before);
        if self.core.cluster.is_cut_off && !before.is_cut_off {
            // Writes in flight are guaranteed only on as many replicas as are reachable now.
            let QuorumConfig { write, durable, .. } = self.core.cluster.quorums;
            self.clients.promise_at_most(write, durable);
        }
        if view.wanted > before.view.wanted {
            // Earlier writes had the smaller quorums.
            let QuorumConfig { write, durable, .. } = before.quorums;
            self.clients.promise_at_most(write, durable);
        }
        let is_demoted = |view: &ClusterView| view.health.demoted.contains(&view.own);
        let is_news = self.core.number == 0 && is_demoted(&view) && !is_demoted(&before.view);
        self.core.counts.add(Metric::Demotions, u64::from(is_news));
        let was_up = |node| before.view.member(node).is_some_and(|member| member.is_up);
        for member in view.members.iter().filter(|member| member.node != view.own) {
            if member.is_up != was_up(member.node) {
                self.note_liveness(member.node, member.is_up);
                if !member.is_up && member.role == Role::Active {
                    self.clients.tell_of_lost(&mut self.core, member);
                }
            }
        }
        self.clients.tell_of_new_masters(&mut self.core, &before.view);
        for member in before.view.members.iter().filter(|member| member.role != Role::Removed) {
            let now = view.member(member.node);
            if now.is_none() && member.is_up {
                self.note_liveness(member.node, false);
            }
            if now.is_none_or(|now| now.role == Role::Removed) {
                self.links.peers.forget(member.node);
            }
        }
    }

    fn note_liveness(&mut self, node: NodeId, up: bool) {
        self.execution.tell(&self.core, Event::Liveness { node, up });
        if !up {
            self.lose_asked(node);
        }
    }
}
