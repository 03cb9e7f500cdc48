//! Waits until this core has every anchor that a majority of the replicas has. The index does not tell roots from other
//! keys, so a snapshot finds trees only by their anchors, and a replica that was cut off may get a root before its anchor.
//!
//! The core asks the other replicas for the hashes of their anchors, and asks again while it lacks one. Hinted handoff
//! or anti-entropy brings that.
//!
//! ```text
//! Channel::Anchors    0 | token u64 | partition u16 | from u64                   a request; little-endian
//!                     1 | token u64 | partition u16 | from u64 | hash u128 …     its reply
//! ```

use std::collections::{BTreeMap, BTreeSet};

use annulus_base::bytes::Reader;
use annulus_cluster::base::feature::Feature;
use annulus_cluster::base::ids::NodeId;
use annulus_cluster::base::mutation::{Mutation, mutated};
use annulus_cluster::placement::route::Routes;
use annulus_engine::Disk;

use super::throttle::THROTTLE;
use crate::node::view::coverage::core_at;
use crate::peers::Channel;
use crate::peers::core_inbox::PeerCore;
use crate::shard::core::Core;
use crate::shard::execution::protocol_requests::reachable_replicas;
use crate::shard::execution::{Answers, Execution};

const REQUEST: u8 = 0;
const REPLY: u8 = 1;
/// A reply with fewer hashes is the last one.
const HASHES_MAX: usize = 1024;
/// The most partitions that are compared at a time.
const WINDOW: usize = 256;
const RESEND_US: u64 = 200_000;
/// The comparison is given up after this time without progress: more than one round of anti-entropy.
const TIMEOUT_US: u64 = 90_000_000;

#[derive(Debug, Clone, Copy)]
struct Header {
    kind: u8,
    token: u64,
    partition: u16,
    /// The upper half of the lowest hash that is asked for.
    from: u64,
}

impl Header {
    fn encode(self) -> Vec<u8> {
        [&[self.kind][..], &self.token.to_le_bytes(), &self.partition.to_le_bytes(), &self.from.to_le_bytes()].concat()
    }

    fn decode(reader: &mut Reader<'_>) -> Option<Self> {
        let kind = reader.u8().ok()?;
        let token = reader.u64().ok()?;
        Some(Self { kind, token, partition: reader.u16().ok()?, from: reader.u64().ok()? })
    }
}

/// The comparison of one partition.
#[derive(Debug, Default)]
struct Comparison {
    /// How far this core has the anchors of each replica; `None` if it has all.
    cursors: BTreeMap<NodeId, Option<u64>>,
    resend_us: u64,
}

/// The partitions whose anchors are not confirmed yet.
#[derive(Debug)]
pub(super) struct AnchorLists {
    /// Tells the replies from those to an earlier snapshot.
    token: u64,
    partitions: BTreeMap<u16, Comparison>,
    deadline_us: u64,
}

/// The complete replicas of a partition that are up.
fn complete_replicas(core: &Core, partition: u16) -> impl Iterator<Item = NodeId> {
    reachable_replicas(core, partition)
        .filter(move |node| core.cluster.view.routes.is_complete_replica(partition, *node))
}

fn is_majority(core: &Core, partition: u16, replicas: impl Iterator<Item = NodeId>) -> bool {
    2 * replicas.count() > core.cluster.view.routes.owners(partition).len()
}

/// Whether a majority of a partition's replicas is complete and up.
pub(super) fn has_majority(core: &Core, partition: u16) -> bool {
    core.cluster.is_standalone() || is_majority(core, partition, complete_replicas(core, partition))
}

impl AnchorLists {
    /// Begins with all partitions of which this core is a replica.
    pub(super) fn new(core: &Core, token: u64) -> Self {
        let view = &core.cluster.view;
        let partitions = core.map.owned(core.number).filter_map(|partition| u16::try_from(partition).ok());
        let partitions = partitions.filter(|partition| view.routes.owners(*partition).contains(&view.own));
        let partitions = partitions.filter(|_| !mutated(Mutation::SnapshotTrustsOwnAnchors));
        let partitions = partitions.map(|partition| (partition, Comparison::default())).collect();
        Self { token, partitions, deadline_us: core.now_us() + TIMEOUT_US }
    }

    pub(super) fn is_done(&self) -> bool {
        self.partitions.is_empty()
    }

    /// Sends the requests that are due. Partitions that cannot be confirmed are added to `unverified`.
    pub(super) fn tick(&mut self, core: &Core, answers: &mut impl Answers, unverified: &mut BTreeSet<u16>) {
        let view = &core.cluster.view;
        let now_us = core.now_us();
        let can_ask = now_us < self.deadline_us && view.routes.supports(Feature::AnchorLists);
        self.partitions.retain(|&partition, comparison| {
            let is_compared = |node: &NodeId| *node == view.own || comparison.cursors.get(node) == Some(&None);
            if is_majority(core, partition, complete_replicas(core, partition).filter(is_compared)) {
                return false;
            }
            let goes_on = can_ask && has_majority(core, partition);
            unverified.extend((!goes_on).then_some(partition));
            goes_on
        });
        for (&partition, comparison) in self.partitions.iter_mut().take(WINDOW).filter(|(_, it)| it.resend_us <= now_us)
        {
            comparison.resend_us = now_us + RESEND_US;
            for node in complete_replicas(core, partition).filter(|node| *node != view.own) {
                let Some(from) = *comparison.cursors.entry(node).or_insert(Some(0)) else { continue };
                let request = Header { kind: REQUEST, token: self.token, partition, from }.encode();
                let peer = core_at(view, &core.map, node, partition);
                answers.send(core, peer, core.cluster.address(node), Channel::Anchors, &request);
            }
        }
    }

    /// Handles a reply all of whose anchors this core has.
    fn confirm(&mut self, core: &Core, node: NodeId, header: Header, hashes: &[u128]) {
        let Some(comparison) = self.partitions.get_mut(&header.partition) else { return };
        if header.token == self.token && comparison.cursors.get(&node) == Some(&Some(header.from)) {
            comparison.cursors.insert(node, hashes.get(HASHES_MAX - 1).map(|last| (last >> 64) as u64));
            comparison.resend_us = 0;
            self.deadline_us = core.now_us() + TIMEOUT_US;
        }
    }
}

impl<D: Disk> Execution<D> {
    /// Handles a message of [`Channel::Anchors`] that is about trees.
    pub(in crate::shard::execution) fn on_anchor_list(
        &mut self,
        core: &Core,
        answers: &mut impl Answers,
        peer: PeerCore,
        bytes: &[u8],
    ) {
        if let [THROTTLE, owner @ ..] = bytes
            && let Ok(owner) = owner.try_into()
        {
            return self.trees.throttle.on_request(core, u128::from_le_bytes(owner));
        }
        let reader = &mut Reader::new(bytes);
        let engine = self.store.engine();
        let view = &core.cluster.view;
        let is_own = |header: &Header| core.map.owned(core.number).contains(&header.partition.into());
        let Some(header @ Header { partition, .. }) = Header::decode(reader).filter(is_own) else { return };
        match (header.kind, &mut self.trees.verifier.snapshot) {
            (REQUEST, _) if view.routes.is_complete_replica(partition, view.own) => {
                let mut reply = Header { kind: REPLY, ..header }.encode();
                reply.extend(engine.anchor_hashes(partition, header.from).take(HASHES_MAX).flat_map(u128::to_le_bytes));
                answers.send(core, peer, core.cluster.address(peer.node), Channel::Anchors, &reply);
            }
            (REPLY, Some(snapshot)) => {
                let hashes: Vec<u128> = std::iter::from_fn(|| reader.u128().ok()).collect();
                if hashes.iter().all(|hash| engine.is_indexed(partition, *hash)) {
                    snapshot.lists.confirm(core, peer.node, header, &hashes);
                }
            }
            _ => {}
        }
    }
}
