//! The command parts that a core has in flight on other nodes.
//!
//! Invariant: a token is never reused, so a late reply matches no part.

use std::collections::BTreeMap;

use annulus_cluster::base::ids::NodeId;

use super::Expected;
use crate::limits;
use crate::peers::core_inbox::PeerCore;
use crate::shard::execution::request::ReplyTo;

/// One part of a command that was sent to another node's core.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Given {
    /// The core that runs it.
    pub peer: PeerCore,
    /// The destination of its reply.
    pub to: ReplyTo,
    /// The expected kind of reply.
    pub expected: Expected,
    /// When it was sent, on the steady clock in microseconds.
    pub since_us: u64,
    /// When it times out.
    pub deadline_us: u64,
}

/// The parts in flight, by token.
#[derive(Debug, Default)]
pub struct Asked {
    given: BTreeMap<u64, Given>,
    last_token: u64,
}

impl Asked {
    /// Whether `parts` more parts may be in flight.
    pub fn has_room(&self, parts: usize) -> bool {
        self.given.len() + parts <= limits::REMOTE_ASKED_MAX
    }

    /// Registers a part, and returns the token for its reply. There must be room for it (asserted).
    pub fn insert(&mut self, given: Given) -> u64 {
        assert!(self.has_room(1), "the caller checked for room");
        assert!(given.deadline_us > given.since_us, "a part has time to be answered in");
        self.last_token += 1;
        self.given.insert(self.last_token, given);
        self.last_token
    }

    /// Takes the part that a reply belongs to, if it was sent to that core.
    pub fn replied(&mut self, peer: PeerCore, token: u64) -> Option<Given> {
        if self.given.get(&token)?.peer != peer {
            return None;
        }
        self.given.remove(&token)
    }

    /// Makes a part time out at once, because no reply will come.
    pub fn end_early(&mut self, token: u64) {
        if let Some(given) = self.given.get_mut(&token) {
            given.deadline_us = given.since_us;
        }
    }

    /// Takes the next part that has timed out.
    pub fn next_late(&mut self, now_us: u64) -> Option<Given> {
        self.take(|given| given.deadline_us <= now_us)
    }

    /// Takes the next part that was sent to a node.
    pub fn next_of(&mut self, node: NodeId) -> Option<Given> {
        self.take(|given| given.peer.node == node)
    }

    fn take(&mut self, is_it: impl Fn(&Given) -> bool) -> Option<Given> {
        let token = *self.given.iter().find(|(_, given)| is_it(given))?.0;
        self.given.remove(&token)
    }

    /// The number of parts in flight.
    pub fn len(&self) -> usize {
        self.given.len()
    }

    /// Whether no part is in flight.
    pub fn is_empty(&self) -> bool {
        self.given.is_empty()
    }
}
