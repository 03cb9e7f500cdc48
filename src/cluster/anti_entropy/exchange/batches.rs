//! Records in batches: a node that lacks most of a partition gets it as it lies on the disk of another one.
//!
//! ```text
//! who lacks it (`catch_up`)                     who has it
//! records from 0 on?             ───────────►   read from the disk, one behind the other: about 1 MiB
//! taken to the own disk          ◄───────────   a batch, and where the next one begins
//! records from there on?         ───────────►   …
//! ```
//!
//! An object that is sent by itself is read at a place of its own, which costs the disk as much as some hundred objects of a batch do.
//! What a batch contains is for the two stores to know. It proves nothing: see `catch_up`.
//!
//! Invariant: no more batches are read at a time than the limit says, and none for a node that has gone.

use std::collections::VecDeque;

use super::answers::refuse;
use crate::base::ids::{NodeId, PartitionId, StoreToken};
use crate::base::limits::Limits;
use crate::base::slab::{Handle, Kind, Slab};
use crate::data_plane::effect::Effect;
use crate::data_plane::event_context::EventContext;
use crate::data_plane::message::{ExchangeMessage, ExchangeRefusal, Header, Message};

/// Nodes that wait for a read to begin; more are refused.
const WAITING_MAX: usize = 256;
/// Batches of one partition that are on their way to the disk: one is taken while the next one comes.
const TAKEN_MAX: usize = 2;

/// Who waits for a batch.
#[derive(Debug, Clone, Copy)]
struct Asker {
    node: NodeId,
    asked: Header,
    from: u64,
    /// Then the answer has no reader any more.
    until_us: u64,
}

/// Batches that others have asked for.
pub(super) struct Batches {
    waiting: VecDeque<Asker>,
    /// What is read; `None` where the node that asked has gone.
    reads: Slab<Option<Asker>>,
}

impl Batches {
    pub(super) fn new(limits: &Limits) -> Self {
        Self { waiting: VecDeque::new(), reads: Slab::new(Kind::Batch, limits.batches_read_max) }
    }

    /// Whether nobody waits.
    pub(super) fn is_idle(&self) -> bool {
        self.waiting.is_empty() && self.reads.len() == 0
    }

    /// A node asks for the records from a place on.
    pub(super) fn add(&mut self, turn: &mut EventContext<'_>, (node, asked): (NodeId, &Header), from: u64) {
        let until_us = turn.now.steady_us + turn.common.limits.batch_timeout_us();
        let asker = Asker { node, asked: *asked, from, until_us };
        if self.asks_again(asker) {
            return;
        }
        if self.waiting.len() >= WAITING_MAX || turn.common.limits.batches_read_max == 0 {
            return refuse(turn, (node, asked), ExchangeRefusal::Records);
        }
        self.waiting.push_back(asker);
        self.go_on(turn);
    }

    /// Whether a node asks again for what it waits for: then it keeps its place. It waits for one answer of a partition, so whatever else it
    /// asked before it has given up.
    fn asks_again(&mut self, asker: Asker) -> bool {
        let is_same = |other: &Asker| (other.node, other.asked.partition) == (asker.node, asker.asked.partition);
        self.waiting.retain(|other| !is_same(other) || other.from == asker.from);
        if let Some(other) = self.waiting.iter_mut().find(|other| is_same(other)) {
            *other = asker;
            return true;
        }
        for slot in 0..self.reads.slots() {
            let read = self.reads.at(slot).and_then(|handle| self.reads.get(handle));
            if let Some(Some(other)) = read
                && is_same(other)
                && other.from == asker.from
            {
                *other = asker;
                return true;
            }
        }
        false
    }

    /// Reads what may be read now.
    fn go_on(&mut self, turn: &mut EventContext<'_>) {
        self.waiting.retain(|asker| turn.now.steady_us < asker.until_us);
        while !self.waiting.is_empty() {
            let Some(handle) = self.reads.claim() else { return };
            let asker = self.waiting.pop_front().expect("one waits");
            *self.reads.get(handle).expect("claimed just now") = Some(asker);
            let (token, partition, from) = (handle.token(0), asker.asked.partition, asker.from);
            turn.effects.push(Effect::ReadRecords { token, partition, from });
        }
    }

    /// The disk has given a batch, or has not.
    pub(super) fn on_read(
        &mut self,
        turn: &mut EventContext<'_>,
        token: StoreToken,
        records: Option<&[u8]>,
        next: Option<u64>,
    ) {
        let (handle, _) = Handle::of_token(token).expect("a read ends under its name");
        let asker = self.reads.get(handle).expect("a read ends once").take();
        self.reads.release(handle);
        if let Some(Asker { node, asked, .. }) = asker {
            match records {
                Some(records) => {
                    turn.common.counters.batches_sent += 1;
                    turn.common.counters.batch_bytes_sent += records.len() as u64;
                    turn.reply(node, &asked, &Message::Exchange(ExchangeMessage::Records { next, records }));
                }
                None => refuse(turn, (node, &asked), ExchangeRefusal::Records),
            }
        }
        self.go_on(turn);
    }

    /// A node will not answer, nor wait for one.
    pub(super) fn on_unreachable(&mut self, node: NodeId) {
        self.waiting.retain(|asker| asker.node != node);
        for slot in 0..self.reads.slots() {
            let read = self.reads.at(slot).and_then(|handle| self.reads.get(handle));
            read.into_iter().for_each(|asker| *asker = asker.filter(|asker| asker.node != node));
        }
    }
}

/// Batches of others that are on their way to this core's disk.
#[derive(Debug)]
pub(crate) struct Taking {
    batches: Slab<(PartitionId, usize)>,
    /// Of all of them.
    bytes: usize,
    /// How long the last batches were: the next one is taken to be as long.
    expected: usize,
}

/// Bytes of batches that are to come from one node.
const LINK_BYTES_MAX: usize = 16 << 20;
/// How long the first batch is taken to be.
const EXPECTED_BYTES: usize = 1 << 20;

impl Taking {
    pub(crate) fn new(limits: &Limits) -> Self {
        // An errand may fail, and the next one begin, before its last batches are on the disk.
        let batches = Slab::new(Kind::Taking, 2 * TAKEN_MAX * limits.errands_max);
        Self { batches, bytes: 0, expected: EXPECTED_BYTES }
    }

    /// Whether any records of a partition are on their way.
    pub(crate) fn has_any(&self, partition: PartitionId) -> bool {
        self.count(partition) > 0
    }

    fn count(&self, partition: PartitionId) -> usize {
        self.batches.iter().filter(|(of, _)| *of == partition).count()
    }

    /// Whether another batch of a partition may come.
    pub(super) fn may_ask(&self, partition: PartitionId) -> bool {
        self.count(partition) < TAKEN_MAX
    }

    /// Whether one more may be asked of a node that `asked` are to come from: its link has other long messages to carry too.
    pub(super) fn may_ask_node(&self, asked: usize) -> bool {
        asked == 0 || (asked + 1).saturating_mul(self.expected) <= LINK_BYTES_MAX
    }

    /// Whether there is room for one more batch beside `asked` that are still to come. What finds no room on the disk's side would
    /// have travelled in vain.
    pub(super) fn has_room(&self, limits: &Limits, asked: usize) -> bool {
        let coming = asked.saturating_add(1).saturating_mul(self.expected);
        (self.bytes == 0 && asked == 0) || self.bytes.saturating_add(coming) <= limits.batch_bytes_max
    }

    /// The name for a batch of so many bytes; `None` where too many are on their way.
    pub(super) fn begin(&mut self, partition: PartitionId, bytes: usize) -> Option<StoreToken> {
        let handle = self.batches.claim()?;
        *self.batches.get(handle).expect("claimed just now") = (partition, bytes);
        // The last batch of a partition is short, and says little of others.
        (self.bytes, self.expected) = (self.bytes + bytes, bytes.max(self.expected - self.expected / 8));
        Some(handle.token(0))
    }

    /// The batch with this name is on its way no more: of which partition it is, and how long.
    pub(super) fn end(&mut self, token: StoreToken) -> (PartitionId, usize) {
        let (handle, _) = Handle::of_token(token).expect("a batch ends under its name");
        let batch = *self.batches.get(handle).expect("a batch ends once");
        self.batches.release(handle);
        self.bytes -= batch.1;
        batch
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::ids::RequestId;

    fn asker(node: u64, partition: PartitionId, request: u32, from: u64) -> Asker {
        let asked = Header { partition, request: RequestId(request.into()), ..Header::default() };
        Asker { node: NodeId::new(node), asked, from, until_us: 0 }
    }

    #[test]
    fn who_asks_again_keeps_its_place() {
        let mut batches = Batches::new(&Limits { batches_read_max: 1, ..Limits::default() });
        let read = batches.reads.claim().unwrap();
        *batches.reads.get(read).unwrap() = Some(asker(1, 7, 1, 50));
        batches.waiting.extend([asker(2, 7, 2, 0), asker(2, 8, 3, 0), asker(3, 7, 4, 0)]);
        assert!(batches.asks_again(asker(1, 7, 5, 50)) && batches.asks_again(asker(2, 7, 6, 0)));
        assert_eq!(
            batches.reads.get(read).unwrap().unwrap().asked.request,
            RequestId(5),
            "it is answered by its new name"
        );
        let waiting = |batches: &Batches| batches.waiting.iter().map(|asker| asker.asked.request.0).collect::<Vec<_>>();
        assert_eq!(waiting(&batches), [6, 3, 4]);
        assert!(!batches.asks_again(asker(2, 7, 7, 99)), "another place is another question");
        assert_eq!(waiting(&batches), [3, 4], "and the old one has no reader any more");
    }
}
