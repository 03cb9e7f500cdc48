//! The frames with which a member's snapshot asks other nodes, on [`Channel::Anchors`]. Numbers are little-endian.
//!
//! ```text
//! 0 | token u64 | partition u16 | from u64                  asks for anchors whose hashes have an upper half of at least `from`
//! 1 | token u64 | partition u16 | from u64 | hash u128 …    their hashes
//! 2 | hash u128                                             asks to delay the checkpoints of this key
//! 3 | token u64                                             asks whether all hints for the sender are handed off
//! 4 | token u64                                             they are
//! ```
//!
//! The token tells a reply from those to an earlier snapshot. A core that cannot answer stays silent, and is asked again.

use annulus_base::bytes::Reader;
use annulus_cluster::base::feature::Feature;
use annulus_cluster::placement::route::Routes;
use annulus_engine::{Disk, Engine};

use super::hint_barrier::may_hand_off_to;
use crate::node::view::coverage::core_at;
use crate::peers::Channel;
use crate::peers::core_inbox::PeerCore;
use crate::shard::core::Core;
use crate::shard::execution::jobs::ExecutionIo;
use crate::shard::execution::owned_key::OwnedKey;
use crate::shard::execution::{Answers, Execution};
use crate::shard::jobs::Receiver;

const LIST_ANCHORS: u8 = 0;
const ANCHORS: u8 = 1;
const THROTTLE: u8 = 2;
const CHECK_HINTS: u8 = 3;
const NO_HINTS: u8 = 4;
const ANCHORS_HEADER_BYTES: usize = 19;
/// A reply with fewer hashes is the last one.
pub(super) const HASHES_MAX: usize = 1024;

/// Sends a request, and returns the rest of the reply that repeats its fields.
fn ask<D: Disk>(io: &ExecutionIo<D>, peer: PeerCore, kind: u8, reply_kind: u8, fields: &[u8]) -> Receiver<Vec<u8>> {
    let header = [&[reply_kind], fields].concat();
    let reply = io.request(move |execution, _, reply| execution.snapshot.await_reply(peer, header, reply));
    io.send_frame(peer, [&[kind], fields].concat());
    reply
}

/// Ends when a core has confirmed that it has no hints for this node.
pub(super) fn check_hints<D: Disk>(io: &ExecutionIo<D>, peer: PeerCore, token: u64) -> Receiver<Vec<u8>> {
    ask(io, peer, CHECK_HINTS, NO_HINTS, &token.to_le_bytes())
}

/// Returns the hashes of a replica's next anchors.
pub(super) async fn list_anchors<D: Disk>(
    io: &ExecutionIo<D>,
    peer: PeerCore,
    token: u64,
    partition: u16,
    from: u64,
) -> Vec<u128> {
    let fields = [&token.to_le_bytes()[..], &partition.to_le_bytes(), &from.to_le_bytes()].concat();
    let hashes = ask(io, peer, LIST_ANCHORS, ANCHORS, &fields).await;
    hashes.as_chunks().0.iter().copied().map(u128::from_le_bytes).collect()
}

/// Asks every member, this one included, to delay the checkpoints of a key.
pub(super) async fn throttle<D: Disk>(io: &ExecutionIo<D>, owner: &OwnedKey) {
    let core = io.view();
    let view = &core.cluster.view;
    let hash = owner.hash;
    for member in view.members.iter().filter(|member| member.is_up && member.node != view.own) {
        if view.routes.supports_with(member.node, Feature::AnchorLists) {
            let peer = core_at(view, &core.map, member.node, owner.partition);
            io.send_frame(peer, [&[THROTTLE][..], &hash.to_le_bytes()].concat());
        }
    }
    io.with(move |execution, core| execution.trees.delay_checkpoints(core, hash)).await;
}

/// The reply to a request for anchors, if this core has a complete replica of that partition.
fn anchors_reply<D: Disk>(core: &Core, engine: &Engine<D>, fields: &[u8]) -> Option<Vec<u8>> {
    let fields = fields.get(..ANCHORS_HEADER_BYTES - 1)?;
    let mut reader = Reader::new(fields);
    let _token = reader.u64().ok()?;
    let partition = reader.u16().ok()?;
    let from = reader.u64().ok()?;
    let view = &core.cluster.view;
    if !core.map.owned(core.number).contains(&partition.into()) || !view.routes.is_complete_replica(partition, view.own)
    {
        return None;
    }
    let mut reply = [&[ANCHORS], fields].concat();
    reply.extend(engine.anchor_hashes(partition, from).take(HASHES_MAX).flat_map(u128::to_le_bytes));
    Some(reply)
}

impl<D: Disk> Execution<D> {
    /// Handles a frame of [`Channel::Anchors`].
    pub(in crate::shard) fn on_snapshot_message(
        &mut self,
        core: &Core,
        answers: &mut impl Answers,
        peer: PeerCore,
        frame: &[u8],
    ) {
        let mut reply = None;
        match frame {
            [LIST_ANCHORS, fields @ ..] => reply = anchors_reply(core, self.engine(), fields),
            [ANCHORS, ..] if let Some((header, hashes)) = frame.split_at_checked(ANCHORS_HEADER_BYTES) => {
                self.snapshot.on_reply(peer, header, hashes);
            }
            [THROTTLE, owner @ ..] if let Ok(owner) = owner.try_into() => {
                self.trees.delay_checkpoints(core, u128::from_le_bytes(owner));
            }
            [CHECK_HINTS, token @ ..] if !may_hand_off_to(core, self.engine(), peer.node) => {
                reply = Some([&[NO_HINTS], token].concat());
            }
            [NO_HINTS, ..] => self.snapshot.on_reply(peer, frame, &[]),
            _ => {}
        }
        if let Some(reply) = reply {
            answers.send(core, peer, core.cluster.address(peer.node), Channel::Anchors, &reply);
        }
    }
}
