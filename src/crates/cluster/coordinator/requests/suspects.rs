//! Connects a core's requests in flight with [`crate::data_plane::suspicion`].

use super::Requests;
use crate::base::ids::{NodeId, PartitionId};
use crate::data_plane::event_context::EventContext;
use crate::placement::route::Routes;

impl Requests {
    /// Visits the nodes on whose replies the requests depend. A forwarded request depends on all replicas.
    pub(crate) fn visit_awaited(&self, routes: &dyn Routes, visit: &mut impl FnMut(NodeId, PartitionId)) {
        let of_puts = self.puts.iter().flat_map(|put| put.awaited());
        let of_gets = self.gets.iter().flat_map(|get| get.awaited());
        let rounds = || self.proposers.iter().filter(|proposer| !proposer.is_idle_lock());
        let holders = rounds().filter_map(|proposer| proposer.remote_holder());
        for (node, partition) in of_puts.chain(of_gets).chain(holders).chain(self.digest_reads.awaited()) {
            visit(node, partition);
        }
        let of_forwards = self.forwards.iter().map(|forward| forward.key().partition);
        for partition in of_forwards.chain(rounds().map(|proposer| proposer.partition)) {
            for &replica in routes.owners(partition) {
                visit(replica, partition);
            }
        }
    }

    /// Lets each request react to the peers that are suspected, cut off or down.
    pub(crate) fn on_suspects(&mut self, context: &mut EventContext<'_>) {
        for slot in 0..self.puts.slots() {
            if self.puts.at(slot).and_then(|id| self.puts.get(id)).is_some_and(|put| put.on_suspects(context)) {
                self.put_timers.set(slot, 0);
            }
        }
        for slot in 0..self.gets.slots() {
            let Some(id) = self.gets.at(slot) else { continue };
            if self.gets.get(id).is_some_and(|get| get.on_suspects(context, id)) {
                self.get_timers.set(slot, 0);
            }
        }
        for slot in 0..self.forwards.slots() {
            let forward = self.forwards.at(slot).and_then(|id| self.forwards.get(id));
            if forward.is_some_and(|forward| forward.on_suspects(context)) {
                self.forward_timers.set(slot, 0);
            }
        }
        self.rounds_on_suspects(context);
    }

    /// Lets the writes that wait for a ping's reply choose their replica again.
    pub(crate) fn wake_held_forwards(&mut self) {
        for id in self.held_forwards.drain(..) {
            if self.forwards.get(id).is_some_and(|forward| forward.is_held()) {
                self.forward_timers.set(id.slot(), 0);
            }
        }
    }
}
