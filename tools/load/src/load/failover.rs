//! The health of a load's connections, and its switch to a new slot map.
//!
//! Invariant: with a ledger, a key never has requests in flight on two open connections.

use annulus_net::ring::ConnectionId;

use super::Load;
use crate::connection::Connection;
use crate::endpoints::Endpoints;

/// A node is suspect once a request to it is this old.
const SUSPECT_AFTER_NS: u64 = 1_000_000_000;

impl Load {
    /// The current addresses and slot map.
    pub(crate) fn endpoints(&self) -> &Endpoints {
        &self.endpoints
    }

    /// Whether all connections to an endpoint are open and get replies.
    pub(crate) fn is_healthy(&self, endpoint: usize, now_ns: u64) -> bool {
        self.of_endpoint[endpoint].iter().map(|index| &self.connections[*index]).all(|one| {
            one.id.is_some() && one.outstanding.front().is_none_or(|oldest| now_ns < oldest.due_ns + SUSPECT_AFTER_NS)
        })
    }

    /// The indices of the connections that are needed, but not open.
    pub(crate) fn missing_connections(&self) -> Vec<usize> {
        let is_missing = |one: &Connection| one.id.is_none() && self.endpoints.is_primary(one.endpoint);
        (0..self.connections.len()).filter(|index| is_missing(&self.connections[*index])).collect()
    }

    /// Routes by a newer slot map, and returns the connections to close. Their requests in flight fail.
    pub(crate) fn on_slot_map(&mut self, newer: Endpoints) -> Vec<ConnectionId> {
        let loses_slots = self.endpoints.losing_slots(&newer);
        let mut closing = Vec::new();
        for index in 0..self.connections.len() {
            let one = &self.connections[index];
            let may_reorder = self.pinned && loses_slots[one.endpoint] && !one.outstanding.is_empty();
            if may_reorder || !newer.is_primary(one.endpoint) {
                closing.extend(one.id);
                self.on_lost(index, "slot-moved");
            }
        }
        // A new primary gets as many connections as the first.
        for endpoint in self.of_endpoint.len()..newer.addresses().len() {
            let added = self.connections.len()..self.connections.len() + self.of_endpoint[0].len();
            self.connections.resize_with(added.end, || Connection::new(endpoint));
            self.of_endpoint.push(added.collect());
            self.cursors.push(0);
        }
        self.endpoints = newer;
        closing
    }
}
