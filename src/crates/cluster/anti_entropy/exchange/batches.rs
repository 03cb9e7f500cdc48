//! Bulk transfer for bootstrap: a node that lacks most of a partition streams the raw records from another node's disk.
//!
//! ```text
//! receiver (`catch_up`)                         source
//! request records from 0         ───────────►   reads about 1 MiB sequentially
//! writes them to its disk        ◄───────────   a batch, and the position of the next
//! request records from there     ───────────►   …
//! ```
//!
//! Sending a single object takes a random read, which costs the disk as much as a few hundred objects in a batch. Only
//! the two stores interpret a batch. Batches do not prove that a replica is complete: see `catch_up`.
//!
//! Invariant: concurrent batch reads stay within their limit, and none is started for an unreachable node.

use std::collections::VecDeque;

use super::answers::refuse;
use crate::base::ids::{NodeId, PartitionId, StoreToken};
use crate::base::limits::Limits;
use crate::base::slab::{Handle, Kind, Slab};
use crate::data_plane::effect::Effect;
use crate::data_plane::event_context::EventContext;
use crate::data_plane::message::{ExchangeMessage, ExchangeRefusal, Header, Message};

/// The most requests that may queue for a read; more are refused.
const WAITING_MAX: usize = 256;
/// The most batches per partition in flight to the disk: one is written while the next arrives.
const TAKEN_MAX: usize = 2;

/// A node's pending request for a batch.
#[derive(Debug, Clone, Copy)]
struct BatchRequest {
    node: NodeId,
    asked: Header,
    from: u64,
    /// The time at which the requester stops waiting.
    until_us: u64,
}

/// The source's side: batches that other nodes have requested.
pub(super) struct Batches {
    waiting: VecDeque<BatchRequest>,
    /// Reads in flight; `None` if the requester has become unreachable.
    reads: Slab<Option<BatchRequest>>,
}

impl Batches {
    pub(super) fn new(limits: &Limits) -> Self {
        Self { waiting: VecDeque::new(), reads: Slab::new(Kind::Batch, limits.batches_read_max) }
    }

    /// Whether no request is queued or being read.
    pub(super) fn is_idle(&self) -> bool {
        self.waiting.is_empty() && self.reads.len() == 0
    }

    /// Queues a request for the records from position `from`.
    pub(super) fn add(&mut self, context: &mut EventContext<'_>, (node, asked): (NodeId, &Header), from: u64) {
        let until_us = context.now.steady_us + context.common.limits.batch_timeout_us();
        let request = BatchRequest { node, asked: *asked, from, until_us };
        if self.asks_again(request) {
            return;
        }
        if self.waiting.len() >= WAITING_MAX || context.common.limits.batches_read_max == 0 {
            return refuse(context, (node, asked), ExchangeRefusal::Records);
        }
        self.waiting.push_back(request);
        self.go_on(context);
    }

    /// Whether the request repeats a pending one, which then keeps its place. A node awaits one reply per partition, so
    /// its other queued requests for that partition are dropped.
    fn asks_again(&mut self, request: BatchRequest) -> bool {
        let is_same =
            |other: &BatchRequest| (other.node, other.asked.partition) == (request.node, request.asked.partition);
        self.waiting.retain(|other| !is_same(other) || other.from == request.from);
        if let Some(other) = self.waiting.iter_mut().find(|other| is_same(other)) {
            *other = request;
            return true;
        }
        for slot in 0..self.reads.slots() {
            let read = self.reads.at(slot).and_then(|handle| self.reads.get(handle));
            if let Some(Some(other)) = read
                && is_same(other)
                && other.from == request.from
            {
                *other = request;
                return true;
            }
        }
        false
    }

    /// Starts as many reads as the limit allows.
    fn go_on(&mut self, context: &mut EventContext<'_>) {
        self.waiting.retain(|request| context.now.steady_us < request.until_us);
        while !self.waiting.is_empty() {
            let Some(handle) = self.reads.reserve() else { return };
            let request = self.waiting.pop_front().expect("one waits");
            *self.reads.get(handle).expect("just allocated") = Some(request);
            let token = handle.token(0);
            let partition = request.asked.partition;
            let from = request.from;
            context.effects.push(Effect::ReadRecords { token, partition, from });
        }
    }

    /// Replies with the batch that was read, or refuses if the read failed.
    pub(super) fn on_read(
        &mut self,
        context: &mut EventContext<'_>,
        token: StoreToken,
        records: Option<&[u8]>,
        next: Option<u64>,
    ) {
        let (handle, _) = Handle::of_token(token).expect("a read ends under its name");
        let request = self.reads.get(handle).expect("a read ends once").take();
        self.reads.release(handle);
        if let Some(BatchRequest { node, asked, .. }) = request {
            match records {
                Some(records) => {
                    context.common.counters.batches_sent += 1;
                    context.common.counters.batch_bytes_sent += records.len() as u64;
                    context.reply(node, &asked, &Message::Exchange(ExchangeMessage::Records { next, records }));
                }
                None => refuse(context, (node, &asked), ExchangeRefusal::Records),
            }
        }
        self.go_on(context);
    }

    /// Drops the requests of an unreachable node.
    pub(super) fn on_unreachable(&mut self, node: NodeId) {
        self.waiting.retain(|request| request.node != node);
        for slot in 0..self.reads.slots() {
            if let Some(read) = self.reads.at(slot).and_then(|handle| self.reads.get(handle)) {
                read.take_if(|request| request.node == node);
            }
        }
    }
}

/// The receiver's side: batches in flight to this core's disk.
#[derive(Debug)]
pub(crate) struct Taking {
    batches: Slab<(PartitionId, usize)>,
    /// Their total size.
    bytes: usize,
    /// The expected size of the next batch, estimated from recent ones.
    expected: usize,
}

/// The most bytes of batches that may be outstanding from one node.
const LINK_BYTES_MAX: usize = 16 << 20;
/// The expected size of the first batch.
const EXPECTED_BYTES: usize = 1 << 20;

impl Taking {
    pub(crate) fn new(limits: &Limits) -> Self {
        // A catch-up task may fail, and the next one start, before its last batches are on disk.
        let batches = Slab::new(Kind::Taking, 2 * TAKEN_MAX * limits.errands_max);
        Self { batches, bytes: 0, expected: EXPECTED_BYTES }
    }

    /// Whether any batch of the partition is still being written.
    pub(crate) fn has_any(&self, partition: PartitionId) -> bool {
        self.count(partition) > 0
    }

    fn count(&self, partition: PartitionId) -> usize {
        self.batches.iter().filter(|(of, _)| *of == partition).count()
    }

    /// Whether another batch of the partition may be requested.
    pub(super) fn may_ask(&self, partition: PartitionId) -> bool {
        self.count(partition) < TAKEN_MAX
    }

    /// Whether a node with `asked` outstanding batches may be asked for another. Its link carries other large messages
    /// too.
    pub(super) fn may_ask_node(&self, asked: usize) -> bool {
        asked == 0 || (asked + 1).saturating_mul(self.expected) <= LINK_BYTES_MAX
    }

    /// Whether there is room for another batch besides the `asked` outstanding ones. A batch that the store has no room
    /// for would be a wasted transfer.
    pub(super) fn has_room(&self, limits: &Limits, asked: usize) -> bool {
        let coming = asked.saturating_add(1).saturating_mul(self.expected);
        (self.bytes == 0 && asked == 0) || self.bytes.saturating_add(coming) <= limits.batch_bytes_max
    }

    /// Registers a batch of `bytes` and returns its token; `None` if too many are in flight.
    pub(super) fn begin(&mut self, partition: PartitionId, bytes: usize) -> Option<StoreToken> {
        let handle = self.batches.reserve()?;
        *self.batches.get(handle).expect("just allocated") = (partition, bytes);
        // The last batch of a partition is short, so the estimate decays slowly.
        self.bytes += bytes;
        self.expected = bytes.max(self.expected - self.expected / 8);
        Some(handle.token(0))
    }

    /// Releases a finished batch. Returns its partition and size.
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

    fn request(node: u64, partition: PartitionId, request: u32, from: u64) -> BatchRequest {
        let asked = Header { partition, request: RequestId(request.into()), ..Header::default() };
        BatchRequest { node: NodeId::new(node), asked, from, until_us: 0 }
    }

    #[test]
    fn who_asks_again_keeps_its_place() {
        let mut batches = Batches::new(&Limits { batches_read_max: 1, ..Limits::default() });
        let read = batches.reads.reserve().unwrap();
        *batches.reads.get(read).unwrap() = Some(request(1, 7, 1, 50));
        batches.waiting.extend([request(2, 7, 2, 0), request(2, 8, 3, 0), request(3, 7, 4, 0)]);
        assert!(batches.asks_again(request(1, 7, 5, 50)) && batches.asks_again(request(2, 7, 6, 0)));
        assert_eq!(
            batches.reads.get(read).unwrap().unwrap().asked.request,
            RequestId(5),
            "it is answered by its new name"
        );
        let waiting =
            |batches: &Batches| batches.waiting.iter().map(|request| request.asked.request.0).collect::<Vec<_>>();
        assert_eq!(waiting(&batches), [6, 3, 4]);
        assert!(!batches.asks_again(request(2, 7, 7, 99)), "another position is another request");
        assert_eq!(waiting(&batches), [3, 4], "and the old one has no reader any more");
    }
}
