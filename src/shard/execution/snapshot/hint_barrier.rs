//! Delays a snapshot's cut until the fallbacks have handed off their hints for this core. A sloppy quorum may have stored
//! a write on fallbacks alone. Handed off after the replicas' snapshots and before theirs, it would be in none.
//!
//! A partition's other replicas are not asked: they keep their own copies.
//!
//! ```text
//! Channel::Anchors    3 | token u64        a request; little-endian
//!                     4 | token u64        its reply, from a core that has no such hint
//! ```

use std::collections::{BTreeMap, BTreeSet};

use annulus_cluster::base::feature::Feature;
use annulus_cluster::base::ids::NodeId;
use annulus_cluster::control_plane::membership::Role;
use annulus_cluster::placement::route::Routes;
use annulus_engine::Disk;

use crate::node::view::cluster_view::MemberView;
use crate::node::view::coverage::core_at;
use crate::peers::Channel;
use crate::peers::core_inbox::PeerCore;
use crate::shard::core::Core;
use crate::shard::execution::{Answers, Execution};

const REQUEST: u8 = 3;
const REPLY: u8 = 4;
/// A longer backlog for another node delays the reply too.
const INSPECTED_HINTS_MAX: usize = 1024;
const RESEND_US: u64 = 100_000;
/// More than the longest backoff of hinted handoff.
const TIMEOUT_US: u64 = 15_000_000;

pub(super) struct HintBarrier {
    /// Tells the replies from those to an earlier snapshot.
    token: [u8; 8],
    /// The cores that have not replied, each with the partitions of which it is a fallback.
    awaited: BTreeMap<PeerCore, Vec<u16>>,
    resend_us: u64,
    deadline_us: u64,
}

fn may_hand_off(member: &MemberView) -> bool {
    match member.role {
        Role::Active | Role::Leaving => true,
        Role::Joining => member.is_up,
        Role::Removed => false,
    }
}

impl HintBarrier {
    pub(super) fn new(core: &mut Core) -> Self {
        let token = core.next_random().to_le_bytes();
        let view = &core.cluster.view;
        let mut awaited = BTreeMap::<_, Vec<_>>::new();
        let partitions = core.map.owned(core.number).filter_map(|partition| u16::try_from(partition).ok());
        for partition in partitions.filter(|partition| view.routes.owners(*partition).contains(&view.own)) {
            let nodes = view.members.iter().filter(|member| may_hand_off(member)).map(|member| member.node);
            for node in nodes.filter(|node| !view.routes.owners(partition).contains(node)) {
                awaited.entry(core_at(view, &core.map, node, partition)).or_default().push(partition);
            }
        }
        Self { token, awaited, resend_us: 0, deadline_us: core.now_us() + TIMEOUT_US }
    }

    /// Sends the requests that are due. Returns whether a further reply is worth waiting for.
    pub(super) fn poll(&mut self, core: &Core, answers: &mut impl Answers) -> bool {
        let routes = &core.cluster.view.routes;
        let can_reply =
            |peer: &PeerCore| routes.is_up(peer.node) && routes.supports_with(peer.node, Feature::AnchorLists);
        if self.resend_us <= core.now_us() {
            self.resend_us = core.now_us() + RESEND_US;
            let request = [&[REQUEST][..], &self.token].concat();
            for peer in self.awaited.keys().copied().filter(can_reply) {
                answers.send(core, peer, core.cluster.address(peer.node), Channel::Anchors, &request);
            }
        }
        core.now_us() < self.deadline_us && self.awaited.keys().any(can_reply)
    }

    /// The partitions of which a fallback may still have hints.
    pub(super) fn hinted_partitions(self) -> BTreeSet<u16> {
        self.awaited.into_values().flatten().collect()
    }
}

impl<D: Disk> Execution<D> {
    /// Whether this core has hints for a node, or for a former replica: those go to all replicas.
    fn may_hand_off_to(&self, core: &Core, node: NodeId) -> bool {
        let engine = self.store.engine();
        let view = &core.cluster.view;
        engine.hint_targets().any(|(target, count)| {
            let Some(other) = view.active().find(|it| it.node != node && it.node.raw() == target) else { return true };
            let mut may_reroute = count > INSPECTED_HINTS_MAX as u64;
            if !may_reroute {
                engine.hints(target, 0, INSPECTED_HINTS_MAX, |partition, _, _| {
                    may_reroute |= !view.routes.owners(partition).contains(&other.node);
                });
            }
            may_reroute
        })
    }

    /// Handles a message of [`Channel::Anchors`].
    pub(in crate::shard) fn on_snapshot_message(
        &mut self,
        core: &Core,
        answers: &mut impl Answers,
        peer: PeerCore,
        bytes: &[u8],
    ) {
        match bytes {
            [REQUEST, token @ ..] => {
                if !self.may_hand_off_to(core, peer.node) {
                    let reply = [&[REPLY], token].concat();
                    answers.send(core, peer, core.cluster.address(peer.node), Channel::Anchors, &reply);
                }
            }
            [REPLY, token @ ..] => {
                let barrier = self.snapshot.as_mut().and_then(|part| part.barrier.as_mut());
                if let Some(barrier) = barrier.filter(|barrier| barrier.token == token) {
                    barrier.awaited.remove(&peer);
                }
            }
            _ => self.on_anchor_list(core, answers, peer, bytes),
        }
    }
}
