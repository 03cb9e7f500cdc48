//! Batches the copies that one event-loop iteration sends to a core of another node: one message, one acknowledgement and one
//! latency sample serve them all.
//!
//! ```text
//! copy ──▶ the link's open batch ──▶ sealed and sent ──▶ acknowledgement ──▶ each write gets its outcome
//! ```
//!
//! A batch is sealed at the end of the iteration, when it is full, or before another message about one of its partitions.
//! A batch of one copy without a condition is sent as a [`Message::Write`], and the write gets that reply itself.
//! A batch has no timeout: each write asks other nodes when its copies are late.
//!
//! Invariant: no message overtakes a copy of its partition (rule R3).

use annulus_object::Key;
use smallvec::SmallVec;

use crate::base::feature::Feature;
use crate::base::ids::{Fingerprint, NodeId, PartitionId};
use crate::base::limits::Limits;
use crate::base::slab::{Handle, Kind, Slab};
use crate::bugs;
use crate::coordinator::compose::shrink;
use crate::data_plane::effect::{Effect, Span};
use crate::data_plane::event_context::EventContext;
use crate::data_plane::latency::Timing;
#[cfg(doc)]
use crate::data_plane::message::Message;
use crate::data_plane::message::{BATCH_ENTRIES_MAX, BatchEntry, BatchMessage, EntryKind, Header, WriteBatch};

/// With its header and its eviction horizons, a batch fits one frame of a link.
const BATCH_BYTES_MAX: usize = 60 << 10;
/// A larger copy is sent alone: a batch would save it little, and copy it twice more.
pub(crate) const COPY_BYTES_MAX: usize = 16 << 10;
/// An accept may be larger, because only a batch carries a condition. An intent has the root of a tree twice.
pub(crate) const ACCEPT_BYTES_MAX: usize = 48 << 10;
/// The buffer capacity that a batch retains for reuse: enough for a full batch of short intents.
const KEEP_BYTES: usize = 32 << 10;
/// The filter of a batch's keys has 1,024 bits.
const FILTER_WORDS: usize = 16;

/// A write's copy for one replica.
#[derive(Debug, Clone, Copy)]
pub(crate) struct BatchedCopy<'a> {
    pub(crate) put: Handle,
    pub(crate) entry: BatchEntry<'a>,
    pub(crate) is_early: bool,
    /// It is a blind write of a value, and so covers every earlier write of this core.
    pub(crate) is_overwrite: bool,
}

/// A write that waits for a batch.
#[derive(Debug, Clone, Copy)]
pub(crate) struct BatchedWrite {
    pub(crate) put: Handle,
    /// The fingerprint that its entry carries.
    pub(crate) mark: Fingerprint,
    partition: PartitionId,
    hash: u128,
}

#[derive(Debug, Default)]
struct Batch {
    /// The receiver, once the batch is sent.
    sent_to: Option<NodeId>,
    writes: Vec<BatchedWrite>,
    /// The encoded entries, until then.
    entries: Vec<u8>,
}

/// An unsent batch. It has taken the contents of its slot.
#[derive(Debug)]
struct OpenBatch {
    to: Destination,
    id: Handle,
    batch: Batch,
    has_only_overwrites: bool,
    /// A Bloom filter of its keys, with one hash function.
    key_filter: [u64; FILTER_WORDS],
}

/// The receiver of a batch. Early acknowledgements do not wait for the others, so they have batches of their own.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Destination {
    node: NodeId,
    core: u16,
    is_early: bool,
}

/// The batches that a core has begun, until they are acknowledged.
#[derive(Debug)]
pub(crate) struct WriteBatches {
    all: Slab<Batch>,
    /// The unsent batches, oldest first.
    open: Vec<OpenBatch>,
}

/// The word and the bit of a key in [`OpenBatch::key_filter`].
#[inline]
fn filter_bit(hash: u128) -> (usize, u64) {
    let bits = hash as usize;
    (bits / 64 % FILTER_WORDS, 1 << (bits % 64))
}

impl OpenBatch {
    /// Whether a copy may join. The replica looks up all entries before it stores the first, so a key may occur again only
    /// where those lookups cannot matter (rule R4).
    #[inline]
    fn takes(&self, copy: &BatchedCopy<'_>) -> bool {
        let may_repeat_key = self.has_only_overwrites && copy.is_overwrite || bugs::BATCH_REPEATS_KEY.is_on();
        self.to.is_early == copy.is_early
            && self.batch.writes.len() < BATCH_ENTRIES_MAX
            && self.batch.entries.len() + copy.entry.bytes() <= BATCH_BYTES_MAX
            && (may_repeat_key || !self.has_key(copy.entry.key.hash))
    }

    #[inline]
    fn has_key(&self, hash: u128) -> bool {
        let (word, bit) = filter_bit(hash);
        self.key_filter[word] & bit != 0 && self.batch.writes.iter().any(|write| write.hash == hash)
    }

    #[inline(always)]
    fn push(&mut self, copy: &BatchedCopy<'_>) {
        let BatchEntry { key: Key { partition, hash, .. }, mark, .. } = copy.entry;
        let (word, bit) = filter_bit(hash);
        self.key_filter[word] |= bit;
        self.has_only_overwrites &= copy.is_overwrite;
        self.batch.writes.push(BatchedWrite { put: copy.put, mark, partition, hash });
        copy.entry.write(&mut self.batch.entries);
    }
}

impl WriteBatches {
    pub(crate) fn new(limits: &Limits) -> Self {
        Self { all: Slab::new(Kind::WriteBatch, limits.requests_max), open: Vec::new() }
    }

    /// Whether [`EventContext::seal_batches`] has anything to do.
    #[inline]
    pub(crate) fn has_open(&self) -> bool {
        !self.open.is_empty()
    }

    /// Ends a batch that was sent to `node`, and moves its writes into the empty `writes`. Returns false if there is none.
    pub(crate) fn end(&mut self, id: Handle, node: NodeId, writes: &mut Vec<BatchedWrite>) -> bool {
        assert!(writes.is_empty(), "a free batch has no writes");
        let Some(batch) = self.all.get(id).filter(|batch| batch.sent_to == Some(node)) else { return false };
        std::mem::swap(&mut batch.writes, writes);
        self.release(id);
        true
    }

    /// Drops the sent batches whose writes have all ended. Their acknowledgements may be lost.
    pub(crate) fn prune(&mut self, mut is_in_flight: impl FnMut(Handle) -> bool) {
        let mut next = self.all.first_from(0);
        while let Some(id) = next {
            let batch = self.all.get(id).expect("it is in flight");
            if batch.sent_to.is_some() && !batch.writes.iter().any(|write| is_in_flight(write.put)) {
                self.release(id);
            }
            next = self.all.first_from(id.slot() + 1);
        }
    }

    fn release(&mut self, id: Handle) {
        let batch = self.all.get(id).expect("a batch ends once");
        batch.writes.clear();
        batch.sent_to = None;
        self.all.release(id);
    }
}

impl EventContext<'_> {
    /// Whether a node gets its copies in batches. One that has timed out is probed by a single write.
    #[inline]
    pub(crate) fn takes_batches(&self, node: NodeId) -> bool {
        self.routes.supports_with(node, Feature::WriteBatches)
            && self.routes.is_up(node)
            && !self.is_doubted(node)
            && !self.is_suspected(node)
    }

    /// Sends a copy with the next batch to a node that [takes batches](Self::takes_batches). Returns false if it is a
    /// conditional accept for which there is no batch.
    #[inline(always)]
    pub(crate) fn batch_copy(&mut self, node: NodeId, copy: &BatchedCopy<'_>) -> bool {
        match self.batch_for(node, copy) {
            Some(at) => self.common.write_batches.open[at].push(copy),
            None if matches!(copy.entry.kind, EntryKind::Conditional(_)) => return false,
            None => self.send_alone(node, copy.put, &copy.entry, copy.is_early),
        }
        true
    }

    /// The index of the open batch that takes a copy; `None` if the node's cores are unknown, or too many batches are in flight.
    #[inline(always)]
    fn batch_for(&mut self, node: NodeId, copy: &BatchedCopy<'_>) -> Option<usize> {
        let core = self.routes.core_for_digests(node, copy.entry.key.partition)?;
        let open = &self.common.write_batches.open;
        let of_link = open.iter().position(|open| open.to.node == node && open.to.core == core);
        match of_link {
            Some(at) if open[at].takes(copy) => Some(at),
            _ => self.open_batch(Destination { node, core, is_early: copy.is_early }, of_link),
        }
    }

    /// Begins a batch, and sends the one that its link has had so far.
    #[inline(never)]
    fn open_batch(&mut self, to: Destination, replaced: Option<usize>) -> Option<usize> {
        if let Some(at) = replaced {
            self.seal(at);
        }
        let WriteBatches { all, open } = &mut self.common.write_batches;
        let id = all.reserve()?;
        let batch = std::mem::take(all.get(id).expect("just allocated"));
        open.push(OpenBatch { to, id, batch, has_only_overwrites: true, key_filter: [0; FILTER_WORDS] });
        Some(open.len() - 1)
    }

    /// Sends all open batches.
    pub(crate) fn seal_batches(&mut self) {
        while self.common.write_batches.has_open() {
            self.seal(0);
        }
    }

    /// Sends the open batches to a node, ahead of a message about several partitions.
    pub(crate) fn seal_batches_to(&mut self, node: NodeId) {
        while let Some(at) = self.common.write_batches.open.iter().position(|open| open.to.node == node) {
            self.seal(at);
        }
    }

    /// Sends the open batch that a message to a node would overtake, if there is one.
    pub(crate) fn seal_batch_before(&mut self, node: NodeId, partition: PartitionId) {
        let has_partition = |batch: &Batch| batch.writes.iter().any(|write| write.partition == partition);
        let open = &self.common.write_batches.open;
        let overtaken = open.iter().position(|open| open.to.node == node && has_partition(&open.batch));
        if let Some(at) = overtaken
            && !bugs::MESSAGE_OVERTAKES_BATCH.is_on()
        {
            self.seal(at);
        }
    }

    fn seal(&mut self, at: usize) {
        let OpenBatch { to, id, mut batch, .. } = self.common.write_batches.open.remove(at);
        let Destination { node, is_early, .. } = to;
        let encoded = WriteBatch::written(is_early, batch.writes.len(), &batch.entries);
        let first = batch.writes[0];
        let session = self.common.session;
        let entry = encoded.entries().next().expect("a batch has an entry");
        let is_alone = batch.writes.len() == 1 && !matches!(entry.kind, EntryKind::Conditional(_));
        if is_alone {
            self.send_alone(node, first.put, &entry, is_early);
        } else {
            let header = Header { fingerprint: first.mark, ..self.header(first.partition, session, id.request()) };
            let partitions = batch.writes.iter().map(|write| write.partition);
            let message = self.encode_batch(&header, &BatchMessage::Writes(encoded), partitions);
            self.send_copies(node, &header, message);
        }
        batch.entries.clear();
        shrink(&mut batch.entries, KEEP_BYTES);
        batch.sent_to = Some(node);
        *self.common.write_batches.all.get(id).expect("it was open") = batch;
        if is_alone {
            self.common.write_batches.release(id);
        }
    }

    fn send_alone(&mut self, node: NodeId, put: Handle, entry: &BatchEntry<'_>, is_early: bool) {
        assert!(!matches!(entry.kind, EntryKind::Conditional(_)), "a write alone would lose its condition");
        self.seal_batch_before(node, entry.key.partition);
        let session = self.common.session;
        let header = Header { fingerprint: entry.mark, ..self.header(entry.key.partition, session, put.request()) };
        let message = self.encode_with(&header, &entry.as_write(is_early));
        self.send_copies(node, &header, message);
    }

    fn send_copies(&mut self, to: NodeId, header: &Header, message: Span) {
        self.wait_for(to, header.request, Some(Timing::Write));
        self.effects.push(Effect::Send { to, partition: header.partition, message });
    }

    /// Encodes a batch or its acknowledgement, with the eviction horizons of its entries' partitions (rule V1).
    pub(crate) fn encode_batch(
        &mut self,
        header: &Header,
        message: &BatchMessage<'_>,
        partitions: impl Iterator<Item = PartitionId>,
    ) -> Span {
        let span = self.effects.write(|out| message.encode(header, out));
        if !self.store.evicts() || bugs::BATCH_LACKS_HORIZONS.is_on() {
            return span;
        }
        let mut partitions: SmallVec<[PartitionId; BATCH_ENTRIES_MAX]> = partitions.collect();
        partitions.sort_unstable();
        partitions.dedup();
        self.append_horizons(span, partitions)
    }
}
