//! The end of an event-loop iteration: persists the map, then sends the buffered output.
//!
//! Invariant: no output that depends on the map is sent before the map is persisted. An event for a core waits until
//! its inbox has room. A message for another node does not wait: its recipient is reported as unreachable instead.

use std::collections::VecDeque;
use std::net::SocketAddr;

use annulus_cluster::base::ids::NodeId;

use super::{Control, Host, STORE_RETRY, TELL_RETRY};
use crate::node::view::cluster_view::ClusterView;
use crate::node::view::health::Health;
use crate::node_meta;
use crate::peers::core_inbox::CoreEvent;

/// The output that is buffered until the end of the iteration.
#[derive(Debug, Default)]
pub(super) struct Outgoing {
    datagrams: Vec<(SocketAddr, Vec<u8>)>,
    messages: Vec<(NodeId, Option<SocketAddr>, Vec<u8>)>,
    /// Events with their target cores, including those left from earlier iterations.
    told: VecDeque<(u16, CoreEvent)>,
    unreachable: Vec<NodeId>,
    is_map_stored: bool,
    /// The replica states may differ from the persisted ones.
    are_replica_states_new: bool,
    /// The replica states as last persisted.
    holdings: Vec<u8>,
    is_view_old: bool,
    /// `node.meta` records that the cluster has other members.
    has_others: bool,
    /// The earliest time to retry a failed write.
    store_from_us: u64,
}

impl Outgoing {
    /// Creates empty buffers. `has_others`: the persisted map lists other nodes.
    pub(super) fn new(has_others: bool) -> Self {
        Self { is_map_stored: true, are_replica_states_new: true, is_view_old: true, has_others, ..Self::default() }
    }

    pub(super) fn datagram(&mut self, to: SocketAddr, bytes: &[u8]) {
        self.datagrams.push((to, bytes.to_vec()));
    }

    pub(super) fn message(&mut self, to: NodeId, at: Option<SocketAddr>, bytes: &[u8]) {
        self.messages.push((to, at, bytes.to_vec()));
    }

    pub(super) fn tell(&mut self, core: u16, event: CoreEvent) {
        self.told.push_back((core, event));
    }

    /// The map has changed: it must be persisted, and the view published again.
    pub(super) fn map_changed(&mut self) {
        (self.is_map_stored, self.is_view_old) = (false, true);
    }

    /// The replica states have changed: they must be persisted, and the view published again.
    pub(super) fn replica_states_changed(&mut self) {
        (self.are_replica_states_new, self.is_view_old) = (true, true);
    }

    pub(super) fn view_is_old(&mut self) {
        self.is_view_old = true;
    }

    /// The published view is up to date.
    pub(super) fn view_is_new(&mut self) {
        self.is_view_old = false;
    }

    /// Whether the cluster has ever had other members.
    pub(super) fn has_others(&self) -> bool {
        self.has_others
    }

    /// The number of events not yet delivered to cores.
    pub(super) fn answers(&self) -> usize {
        self.told.len()
    }

    /// Takes the peers whose messages could not be sent.
    pub(super) fn take_unreachable(&mut self) -> Vec<NodeId> {
        std::mem::take(&mut self.unreachable)
    }

    /// When the pending output needs another iteration.
    pub(super) fn next_due_us(&self, now_us: u64) -> Option<u64> {
        let retry_us = |wait: std::time::Duration| u64::try_from(wait.as_micros()).expect("a short while");
        let store_us = (!self.is_map_stored || self.are_replica_states_new).then_some(self.store_from_us);
        let tell_us = (!self.told.is_empty()).then_some(now_us + retry_us(TELL_RETRY));
        let unreachable_us = (!self.unreachable.is_empty()).then_some(now_us);
        [store_us, tell_us, unreachable_us].into_iter().flatten().min()
    }
}

impl<H: Host> Control<H> {
    /// Persists the changes, then publishes the view and sends the output.
    pub(super) fn deliver(&mut self) {
        if !self.store() {
            // State that is not persisted must not be sent. Dropping is safe: datagrams may be lost, and messages are
            // requested again.
            self.outgoing.datagrams.clear();
            let lost = std::mem::take(&mut self.outgoing.messages);
            self.outgoing.unreachable.extend(lost.into_iter().map(|(to, ..)| to));
            return self.mark_view_outdated();
        }
        if self.outgoing.is_view_old {
            self.publish();
        }
        self.send();
        self.tell_cores();
    }

    /// The other members are about to count this node as down, and its own status must not go on calling it healthy.
    fn mark_view_outdated(&mut self) {
        let view = self.node.view.get();
        if !view.health.is_outdated {
            let health = Health { is_outdated: true, ..view.health.clone() };
            self.node.view.publish(ClusterView { number: view.number + 1, health, ..ClusterView::clone(&view) });
            self.outgoing.view_is_old();
        }
    }

    /// Persists the map, the replica states and the users if they have changed. Returns false while that fails.
    fn store(&mut self) -> bool {
        if self.is_stored() {
            return true;
        }
        let now_us = self.now().steady_us;
        if now_us < self.outgoing.store_from_us {
            return false;
        }
        // A node with a stored map is no newcomer any more, so it must have stored first that it lacks the users.
        let result = self.store_users().map_err(|error| error.to_string());
        match result.and_then(|()| self.store_map()).and_then(|()| self.store_replica_states()) {
            Ok(()) => (self.outgoing.is_map_stored, self.outgoing.are_replica_states_new) = (true, false),
            Err(error) => {
                self.counts.failed_stores += 1;
                self.outgoing.store_from_us = now_us + u64::try_from(STORE_RETRY.as_micros()).expect("a short while");
                tracing::error!(
                    error,
                    "the membership map, the replica states or the users cannot be stored: this node does not gossip until they can"
                );
            }
        }
        self.is_stored()
    }

    fn is_stored(&self) -> bool {
        self.outgoing.is_map_stored && !self.outgoing.are_replica_states_new && self.users.is_stored()
    }

    fn store_map(&mut self) -> Result<(), String> {
        if self.outgoing.is_map_stored {
            return Ok(());
        }
        self.host.write_members(self.control.map()).map_err(|error| error.to_string())?;
        self.store_others().map_err(|error| error.to_string())
    }

    /// Persists the replica states if they have changed.
    fn store_replica_states(&mut self) -> Result<(), String> {
        let mut bytes = Vec::new();
        self.control.holdings().encode(&mut bytes);
        if bytes != self.outgoing.holdings {
            self.host.write_holdings(&bytes).map_err(|error| error.to_string())?;
            self.outgoing.holdings = bytes;
        }
        self.relieve_meta().map_err(|error| error.to_string())?;
        self.publish_replica_states();
        Ok(())
    }

    /// Records in `node.meta` that there are other members, so that this node never acts alone again, even if the map
    /// is lost.
    fn store_others(&mut self) -> Result<(), node_meta::MetaError> {
        let own = self.own;
        if self.outgoing.has_others || self.control.map().stamps().all(|(node, _)| node == own) {
            return Ok(());
        }
        node_meta::save(&self.meta, |meta| meta.cluster.has_others = true)?;
        self.outgoing.has_others = true;
        Ok(())
    }

    fn send(&mut self) {
        for (to, bytes) in self.outgoing.datagrams.drain(..) {
            match self.host.send_datagram(to, &bytes) {
                Ok(()) => self.counts.datagrams_out += 1,
                Err(error) => {
                    self.counts.datagrams_unsent += 1;
                    tracing::debug!(%to, %error, "a datagram was not sent");
                }
            }
        }
        for (to, at, bytes) in self.outgoing.messages.drain(..) {
            if self.host.tell_core(0, CoreEvent::SendControl { to, at, bytes }).is_err() {
                self.outgoing.unreachable.push(to);
            }
        }
    }

    /// Delivers the pending events to the cores, in order for each core. Events for a full inbox stay queued.
    fn tell_cores(&mut self) {
        let mut full = Vec::new();
        for _ in 0..self.outgoing.told.len() {
            let (core, event) = self.outgoing.told.pop_front().expect("it was counted");
            let result = if full.contains(&core) { Err(event) } else { self.host.tell_core(core, event) };
            if let Err(event) = result {
                full.push(core);
                self.outgoing.told.push_back((core, event));
            }
        }
    }
}
