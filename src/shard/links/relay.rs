//! Relays frames through another core of this node, so that links join only cores that share a partition.
//!
//! Any core may run SCAN, KEYS or DBSIZE, which ask cores all over the cluster. With direct links their number would grow
//! with the square of a node's cores. A *gateway* is a local core that shares a partition with the remote one.
//!
//! ```text
//! requester ── mesh ──▶ gateway ── link ──▶ remote core          the reply takes the same way back
//! token on the link:    01 │ requester 14 │ its own token 48     the remote core only echoes it
//! ```
//!
//! Invariant: the requester keeps its part in flight, with its timeout. It hears when the gateway may have lost a frame.

use std::collections::{BTreeMap, BTreeSet};

use annulus_cluster::base::ids::NodeId;

use crate::node::core_map::CoreMap;
use crate::peers::Channel;
use crate::peers::core_inbox::PeerCore;
use crate::shard::core::{Core, part_reply};

/// A node with so few cores has few links anyway, and saves the hop.
const DIRECT_CORES_MAX: u16 = 4;
const REQUESTER_SHIFT: u32 = 48;
/// Marks a requester in the upper 16 bits of a token. The highest bit belongs to the probes of flow control.
const RELAYED: u16 = 1 << 14;

/// A message between a requester and its gateway.
pub(in crate::shard) enum Relayed {
    Request { requester: u16, peer: PeerCore, channel: Channel, frame: Vec<u8> },
    Reply { peer: PeerCore, frame: Vec<u8> },
    Lost(NodeId),
}

/// One core's state as a requester and as a gateway.
#[derive(Default)]
pub(in crate::shard) struct Relay {
    /// This iteration's messages, each with the core that gets it.
    outgoing: Vec<(u16, Relayed)>,
    /// The cores whose commands went to a node since its last loss.
    requesters: BTreeMap<NodeId, BTreeSet<u16>>,
}

/// The local core that has the link from `own` to a core of a node with `remote_cores`.
fn gateway(map: &CoreMap, own: u16, remote: u16, remote_cores: u16) -> Option<u16> {
    if remote >= remote_cores {
        return None;
    }
    let start = |core: u32| (core * map.partitions()).div_ceil(remote_cores.into());
    let mut partitions = start(remote.into())..start(u32::from(remote) + 1);
    let first = partitions.next()?;
    let core_of = |partition: u32| u16::try_from(partition).ok().map(|partition| map.core_of(partition));
    Some(own.clamp(core_of(first)?, core_of(partitions.end - 1)?))
}

impl Relay {
    /// Takes a frame if another core has the link for it.
    pub(super) fn take_request(&mut self, core: &Core, peer: PeerCore, channel: Channel, frame: &[u8]) -> bool {
        if core.map.cores() <= DIRECT_CORES_MAX {
            return false;
        }
        let announced = core.cluster.view.member(peer.node).and_then(|member| member.announced.as_ref());
        let gateway = announced.and_then(|announced| gateway(&core.map, core.number, peer.core, announced.cores));
        let Some(gateway) = gateway.filter(|gateway| *gateway != core.number) else { return false };
        self.outgoing
            .push((gateway, Relayed::Request { requester: core.number, peer, channel, frame: frame.to_vec() }));
        true
    }

    /// Takes a reply if it is for another core.
    pub(in crate::shard) fn take_reply(&mut self, peer: PeerCore, frame: &[u8]) -> bool {
        let Some((token, reply)) = part_reply::decode_reply(frame) else { return false };
        let requester = (token >> REQUESTER_SHIFT) as u16 ^ RELAYED;
        if !self.requesters.get(&peer.node).is_some_and(|cores| cores.contains(&requester)) {
            return false;
        }
        let mut frame = Vec::with_capacity(frame.len());
        part_reply::encode_reply(&mut frame, token & ((1 << REQUESTER_SHIFT) - 1), reply);
        self.outgoing.push((requester, Relayed::Reply { peer, frame }));
        true
    }

    /// Tells the requesters that frames to a node may have been lost.
    pub(in crate::shard) fn on_lost(&mut self, node: NodeId) {
        let requesters = self.requesters.remove(&node).unwrap_or_default();
        self.outgoing.extend(requesters.into_iter().map(|requester| (requester, Relayed::Lost(node))));
    }

    /// Whether this iteration has messages for other cores.
    #[inline]
    pub(in crate::shard) fn has_outgoing(&self) -> bool {
        !self.outgoing.is_empty()
    }

    /// Takes those messages, each with the core that gets it.
    pub(in crate::shard) fn take_outgoing(&mut self) -> Vec<(u16, Relayed)> {
        std::mem::take(&mut self.outgoing)
    }

    /// Writes the requester into a command's token.
    pub(in crate::shard) fn mark(&mut self, requester: u16, node: NodeId, command: &mut [u8]) {
        let bytes = command.first_chunk_mut().expect("a command begins with its token");
        let token = u64::from_le_bytes(*bytes);
        assert!(token >> REQUESTER_SHIFT == 0 && requester < RELAYED, "both fit into one token");
        *bytes = (u64::from(RELAYED | requester) << REQUESTER_SHIFT | token).to_le_bytes();
        self.requesters.entry(node).or_default().insert(requester);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_cores_that_share_a_partition_are_linked() {
        for (cores, remote_cores, links) in [(64, 64, 64), (16, 8, 16), (16, 3, 18), (5, 64, 68), (64, 1, 64)] {
            let (map, remote_map) = (CoreMap::new(1024, cores), CoreMap::new(1024, remote_cores));
            let sharing: BTreeSet<_> = (0..1024).map(|it| (map.core_of(it), remote_map.core_of(it))).collect();
            let pairs = (0..cores).flat_map(|own| (0..remote_cores).map(move |remote| (own, remote)));
            let linked: BTreeSet<_> =
                pairs.map(|(own, remote)| (gateway(&map, own, remote, remote_cores).unwrap(), remote)).collect();
            assert_eq!(linked, sharing);
            assert_eq!(linked.len(), links);
            assert_eq!(gateway(&map, 0, remote_cores, remote_cores), None);
        }
    }
}
