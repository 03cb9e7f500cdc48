//! Renews the links after the secrets were reloaded, so that none stays open under a secret that is being replaced.
//!
//! Closing a link makes requests avoid its peer for a moment. So pairs of nodes take turns by the wall clock, as in a
//! round-robin tournament: whichever nodes reload at once, each loses at most one peer at a time.

use annulus_cluster::base::ids::NodeId;
use annulus_net::handshake::ENCRYPTS;
use annulus_net::ring::ConnectionId;

use super::{Peers, Slot, limits};

/// The length of a pair's turn. Its links are closed in the first quarter.
const TURN_MS: u64 = 2000;

/// The member with which this node has its turn now. `members` ascend.
pub(crate) fn partner(members: &[NodeId], own: NodeId, unix_ms: u64) -> Option<NodeId> {
    let (own, count) = (members.binary_search(&own).ok()? as u64, members.len() as u64);
    let at = (unix_ms / TURN_MS % count + count - own) % count;
    (unix_ms % TURN_MS < TURN_MS / 4).then(|| members[at as usize])
}

impl Peers {
    /// Marks all links as old, including those whose handshake is in progress.
    pub(crate) fn begin_renewal(&mut self, now_us: u64) {
        self.renew_before_us = now_us + 2 * limits::HANDSHAKE_WITHIN.as_micros() as u64;
    }

    fn is_old(&self, slot: &Slot) -> bool {
        slot.link.is_some() && slot.since_us < self.renew_before_us
    }

    /// The number of links that were made before the last reload.
    pub(crate) fn old_links(&self) -> usize {
        self.slots.iter().flatten().filter(|slot| self.is_old(slot)).count()
    }

    /// The number of links without encryption.
    pub(crate) fn plain_links(&self) -> usize {
        self.slots
            .iter()
            .flatten()
            .filter(|slot| slot.link.is_some() && slot.facts.capabilities & ENCRYPTS == 0)
            .count()
    }

    /// Closes the old links to some nodes. The next message dials a new one.
    pub(crate) fn renew(&mut self, now_us: u64, is_due: impl Fn(NodeId) -> bool) {
        for index in (0..self.slots.len()).filter(|_| now_us >= self.renew_before_us).collect::<Vec<_>>() {
            if self.slots[index].as_deref().is_some_and(|slot| self.is_old(slot) && is_due(slot.facts.peer.node)) {
                self.end(ConnectionId::from_index(index));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn partners_are_mutual_and_every_pair_has_a_turn() {
        for count in 1..=6 {
            let members: Vec<NodeId> = (1..=count).map(NodeId::new).collect();
            for own in &members {
                let partners = (0..count).map(|turn| {
                    let other = partner(&members, *own, turn * TURN_MS).unwrap();
                    assert_eq!(partner(&members, other, turn * TURN_MS), Some(*own));
                    other
                });
                assert_eq!(partners.collect::<BTreeSet<_>>().len(), members.len());
            }
        }
    }
}
