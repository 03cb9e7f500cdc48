//! The responding side of an anti-entropy exchange. All requests except those for records are served at once from
//! memory.
//!
//! A node that holds any data of a partition replies to every node that, in its view, holds some or is a target
//! replica. That is safe because the outcome is only merges. The reply carries the sender's view of which replicas
//! count, so the requester can judge what it proves.
//!
//! Invariant: a node that does not hold a partition refuses, and is never mistaken for a replica that has lost all its
//! data.

use std::ops::Range;

use annulus_object::Clock;

use super::catch_up::NO_CUT;
use super::{CUT_LAG, cut_in_use, end_of, epoch_of, has_unwritten};
use crate::base::feature::Feature;
use crate::base::ids::{NodeId, PartitionId};
use crate::bugs;
use crate::data_plane::event_context::EventContext;
use crate::data_plane::message::{
    ExchangeMessage, ExchangeRefusal, Header, KeyList, Message, NodeList, SumList, write_key,
};

/// The bytes of keys and versions per message, which one more key may exceed.
const KEYS_BYTES_MAX: usize = 256 << 10;

/// Builds replies in reusable buffers.
#[derive(Debug, Default)]
pub(super) struct Answers {
    sums: Vec<u64>,
    bytes: Vec<u8>,
}

impl Answers {
    /// Replies to an admitted request for a root, sums or keys. Returns the numbers of sums and keys sent.
    pub(super) fn answer(
        &mut self,
        context: &mut EventContext<'_>,
        (from, asked): (NodeId, &Header),
        request: &ExchangeMessage<'_>,
    ) -> (usize, usize) {
        match *request {
            ExchangeMessage::RootRead { cut, root, floor } => {
                let bits = context.common.limits.exchange_epoch_bits;
                let is_equal = is_equal(context, (asked.partition, from), (cut, root), floor);
                let asked_cut = cut;
                let cut = cut_in_use(cut);
                let leaf_bits = context.store.leaf_bits_at(asked.partition, cut) as u8;
                let answer = if is_equal {
                    let now_ms = context.now.unix_ms;
                    context.note_pair((asked.partition, from), |fact| fact.note_equal(asked_cut, bits, now_ms));
                    ExchangeMessage::Equal
                } else {
                    let is_level = floor > Clock::ZERO && floor == context.store.floor(asked.partition);
                    ExchangeMessage::Differs { leaf_bits, is_level }
                };
                context.reply(from, asked, &Message::Exchange(answer));
                (1, 0)
            }
            ExchangeMessage::SumsRead { cut, parent_bits, bits, nodes } => {
                let levels = (u32::from(parent_bits), u32::from(bits));
                let sums = self.sums(context, (from, asked), cut, levels, nodes);
                (sums, 0)
            }
            ExchangeMessage::KeysRead { from: first, to } => (0, self.keys(context, (from, asked), (first, to))),
            _ => unreachable!("only requests are answered"),
        }
    }

    fn sums(
        &mut self,
        context: &mut EventContext<'_>,
        (from, asked): (NodeId, &Header),
        cut: u64,
        (parent_bits, bits): (u32, u32),
        nodes: NodeList<'_>,
    ) -> usize {
        self.sums.clear();
        for node in nodes.iter() {
            let below = nodes_below(node, parent_bits, bits);
            context.store.sums_at(asked.partition, cut_in_use(cut), bits, below, &mut self.sums);
        }
        let per_node = 1 << (bits - parent_bits);
        assert!(self.sums.len() == nodes.iter().len() * per_node, "the store tells the sums of all nodes below");
        self.bytes.clear();
        self.sums.iter().for_each(|sum| self.bytes.extend_from_slice(&sum.to_le_bytes()));
        context.reply(from, asked, &Message::Exchange(ExchangeMessage::Sums(SumList::written(&self.bytes))));
        self.sums.len()
    }

    fn keys(
        &mut self,
        context: &mut EventContext<'_>,
        (from, asked): (NodeId, &Header),
        (first, to): (u64, u64),
    ) -> usize {
        let bytes = &mut self.bytes;
        bytes.clear();
        let mut count = 0;
        let mut last = None;
        let mut cut_off = None;
        let max = context.common.limits.exchange_keys_per_message;
        let next = context.store.visit_versions(asked.partition, first..=to, max, &mut |hash, versions| {
            let high = (hash >> 64) as u64;
            // Keys with the same upper 64 hash bits stay in one message.
            if cut_off.is_none() && bytes.len() >= KEYS_BYTES_MAX && last != Some(high) {
                cut_off = Some(high);
            }
            assert!(last <= Some(high), "keys are told in the order of their hashes, or the other side refuses them");
            if cut_off.is_none() {
                last = Some(high);
                count += 1;
                write_key(hash, versions, bytes);
            }
        });
        let next = cut_off.or(next);
        assert!(next.is_none_or(|next| next > first && Some(next) > last), "the next page follows the keys sent");
        let answer = ExchangeMessage::Keys { next, keys: KeyList::written(bytes) };
        context.reply(from, asked, &Message::Exchange(answer));
        count
    }
}

/// Whether the local tree has the same root. Tombstones below the peer's GC horizon are left out of the comparison; if
/// the rest is equal, this replica adopts that horizon (rule S6).
fn is_equal(
    context: &mut EventContext<'_>,
    (partition, from): (PartitionId, NodeId),
    (cut, root): (u64, u128),
    floor: Clock,
) -> bool {
    if cut != NO_CUT && has_unwritten(context, partition, end_of(cut, &context.common.limits)) {
        return false;
    }
    let has_floor = floor > Clock::ZERO
        && cut != NO_CUT
        && context.is_complete_replica(partition, from)
        && floor <= end_of(cut, &context.common.limits);
    let is_same = |context: &EventContext<'_>| context.store.root_at(partition, cut_in_use(cut)) == root;
    let is_equal = is_same(context) || (has_floor && context.store.leave_out(partition, floor) && is_same(context));
    if is_equal && has_floor && floor > context.store.floor(partition) {
        context.store.raise_floor(partition, floor);
    }
    is_equal
}

/// The descendants of `node`, of the level with 2^`parent_bits` nodes, on the level with 2^`bits` nodes.
pub(super) fn nodes_below(node: u32, parent_bits: u32, bits: u32) -> Range<u32> {
    assert!(parent_bits <= bits && node >> parent_bits == 0, "a request is checked before its nodes are looked up");
    let step = bits - parent_bits;
    node << step..(node + 1) << step
}

/// Replies with a refusal and its reason.
pub(super) fn refuse(context: &mut EventContext<'_>, (from, asked): (NodeId, &Header), why: ExchangeRefusal) {
    let epoch = epoch_of(context.now, &context.common.limits);
    context.reply(from, asked, &Message::Exchange(ExchangeMessage::Refused { why, epoch }));
}

/// The reason to refuse a request, if any.
pub(super) fn refusal(
    context: &EventContext<'_>,
    (from, asked): (NodeId, &Header),
    request: &ExchangeMessage<'_>,
) -> Option<ExchangeRefusal> {
    let partition = asked.partition;
    let has_partition = context.store.partition_from(partition) == Some(partition);
    if !context.is_holder(partition) || !has_partition || !context.concerns(partition, from) {
        return Some(ExchangeRefusal::Ring);
    }
    match *request {
        ExchangeMessage::RootRead { cut: NO_CUT, .. } => {
            let is_incomplete =
                context.store.has_unsettled_transaction(partition) && !bugs::CATCH_UP_MISSES_REDO.is_on();
            is_incomplete.then_some(ExchangeRefusal::Records)
        }
        ExchangeMessage::RootRead { cut, floor, .. } => {
            let is_behind = epoch_of(context.now, &context.common.limits) <= cut;
            let is_higher = floor < context.store.floor(partition) && context.routes.supports(Feature::PurgeTimes);
            if is_behind {
                Some(ExchangeRefusal::Behind)
            } else if is_higher {
                Some(ExchangeRefusal::Floor)
            } else {
                None
            }
        }
        ExchangeMessage::SumsRead { cut, bits, .. } => {
            let has_level = u32::from(bits) <= context.store.leaf_bits_at(partition, cut_in_use(cut));
            (!has_level).then_some(ExchangeRefusal::Leaves)
        }
        // A requester with 7/8 of the keys gets the rest faster one by one. Batches raise its count, so only the first
        // request is checked.
        ExchangeMessage::RecordsRead { from: 0, has } => {
            let has_most = has.saturating_mul(8) >= context.store.key_count(partition).saturating_mul(7);
            has_most.then_some(ExchangeRefusal::Records)
        }
        _ => None,
    }
}

/// The cutoff epoch for a node whose current epoch is `epoch`.
pub(crate) fn cut_of(epoch: u64) -> u64 {
    epoch.saturating_sub(CUT_LAG)
}
