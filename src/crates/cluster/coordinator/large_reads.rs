//! Flow control for the large objects that other nodes read through this replica: a window of bytes, and a queue before it.
//! Only a replica knows an object's size, so the client's node cannot pace these reads.
//!
//! ```text
//! client's node                     replica
//!      ── ForwardGet ─────────────▶ queues the read
//!      ◀─ Queued, repeatedly ──────                 each notice extends the read's deadline
//!      ◀─ Found, then Queued ────── once the window has room
//!      ── ReadEnded ──────────────▶ frees the room
//! ```
//!
//! The client's node answers each notice that it does not await with `ReadEnded`. A partition's messages arrive in order, so
//! that both acknowledges a reply and cancels a read that has gone elsewhere. A coordinator that fetches an object for a read
//! takes part in the same way. Paxos rounds do not, because they hold their keys meanwhile.
//!
//! Invariant: two nodes never wait for each other. The window is apart from the node's working memory. A forwarded read may
//! wait for a fetch, so fetches have a window of their own.

use std::collections::VecDeque;

use annulus_object::{Dot, KeyMap};

use crate::base::feature::Feature;
use crate::base::ids::NodeId;
use crate::base::limits::carrying_us;
use crate::base::mutation::{Mutation, mutated};
use crate::data_plane::effect::Failure;
use crate::data_plane::event::{Key, Quorum};
use crate::data_plane::event_context::{EventContext, Origin};
use crate::data_plane::message::{ForwardOutcome, Header, Message, NotCarriedOut};

/// Smaller objects bypass the window.
const LARGE_BYTES: usize = 32 << 10;
/// The bytes of large reads that one core has in flight for other nodes: half of a link's queue. Further reads wait. A
/// larger object has the window to itself.
const WINDOW_BYTES: usize = 16 << 20;
const NOTICE_PERIOD_US: u64 = 250_000;
/// A read that has waited this long is refused.
const WAIT_US_MAX: u64 = 60_000_000;
/// If a running read has no reply after this time, and more for its size, the queued ones go to other replicas.
const STALLED_US: u64 = 1_000_000;
/// Reads within this share of the window get no notice on arrival.
const PROMPT_SHARE: usize = 16;
const BUSY: ForwardOutcome<'_> = ForwardOutcome::Failed(Failure::Busy);
const ASK_ANOTHER: ForwardOutcome<'_> = ForwardOutcome::NotCarriedOut(NotCarriedOut::NotCoordinating);

#[derive(Debug, Clone, Copy)]
pub(crate) enum ReadKind {
    /// A client's read that this replica coordinates, with the time that it had left on arrival.
    Forwarded { own_last: Option<Dot>, quorum: Quorum, timeout_us: u64 },
    /// The coordinator of a read fetches this replica's object.
    Fetch,
}

/// The request of a read.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Reader {
    pub(crate) from: NodeId,
    pub(crate) header: Header,
    pub(crate) kind: ReadKind,
}

impl Reader {
    pub(crate) fn origin(&self) -> Origin {
        Origin::Forward { from: self.from, session: self.header.session, request: self.header.request }
    }

    fn is_fetch(&self) -> bool {
        matches!(self.kind, ReadKind::Fetch)
    }

    fn notify(&self, context: &mut EventContext<'_>) {
        context.reply(self.from, &self.header, &Message::ForwardReply(ForwardOutcome::Queued));
    }

    fn refuse(&self, context: &mut EventContext<'_>, outcome: ForwardOutcome<'_>) {
        let reply = match self.kind {
            ReadKind::Forwarded { .. } => Message::ForwardReply(outcome),
            ReadKind::Fetch => Message::ObjectReply { is_owner: false, object: None },
        };
        context.reply(self.from, &self.header, &reply);
    }
}

#[derive(Debug)]
pub(crate) struct QueuedRead {
    pub(crate) reader: Reader,
    hash: u128,
    key: Vec<u8>,
    since_us: u64,
}

impl QueuedRead {
    pub(crate) fn key(&self) -> Key<'_> {
        Key { bytes: &self.key, partition: self.reader.header.partition, hash: self.hash }
    }
}

#[derive(Debug)]
struct RunningRead {
    reader: Reader,
    bytes: usize,
    since_us: u64,
    answered_us: Option<u64>,
}

#[derive(Debug)]
pub(crate) struct LargeReads {
    pub(crate) large_bytes: usize,
    pub(crate) window_bytes: usize,
    /// Fetches come first.
    queued: VecDeque<QueuedRead>,
    /// The number of queued reads of each key. A later read must not overtake them, even if the object has shrunk.
    queued_keys: KeyMap<usize>,
    running: Vec<RunningRead>,
    next_notice_us: u64,
}

impl LargeReads {
    pub(crate) fn new() -> Self {
        Self {
            large_bytes: LARGE_BYTES,
            window_bytes: WINDOW_BYTES,
            queued: VecDeque::new(),
            queued_keys: KeyMap::default(),
            running: Vec::new(),
            next_notice_us: 0,
        }
    }

    pub(crate) fn waiting(&self) -> usize {
        self.queued.len()
    }

    pub(crate) fn running_bytes(&self) -> usize {
        self.running.iter().map(|read| read.bytes).sum()
    }

    /// The time within which the next notice or acknowledgement is due. A whole window may travel before it.
    pub(crate) fn timeout_us(&self) -> u64 {
        2 * NOTICE_PERIOD_US + carrying_us(self.window_bytes)
    }

    fn dequeue(&mut self, at: usize) -> QueuedRead {
        let read = self.queued.remove(at).expect("the caller has found it");
        let count = self.queued_keys.get_mut(&read.hash).expect("it was counted");
        *count -= 1;
        if *count == 0 {
            self.queued_keys.remove(&read.hash);
        }
        read
    }

    fn has_room(&self, reader: &Reader, bytes: usize) -> bool {
        let rivals = self.running.iter().filter(|read| read.reader.is_fetch() || !reader.is_fetch());
        let running_bytes: usize = rivals.map(|read| read.bytes).sum();
        running_bytes == 0 || running_bytes + bytes <= self.window_bytes || mutated(Mutation::ReadWindowIgnored)
    }

    fn take_answered(&mut self, origin: Origin) -> Option<Reader> {
        let at = self.running.iter().position(|read| read.reader.origin() == origin && read.answered_us.is_some())?;
        Some(self.running.remove(at).reader)
    }

    /// A read that is being loaded keeps its room, or a series of cancellations would start all queued reads at once.
    pub(crate) fn on_ended(&mut self, origin: Origin) {
        if self.take_answered(origin).is_none()
            && let Some(at) = self.queued.iter().position(|read| read.reader.origin() == origin)
        {
            self.dequeue(at);
        }
    }

    pub(crate) fn on_unreachable(&mut self, node: NodeId) {
        for at in (0..self.queued.len()).rev() {
            if self.queued[at].reader.from == node {
                self.dequeue(at);
            }
        }
        self.running.retain(|read| read.reader.from != node || read.answered_us.is_none());
    }
}

/// Takes over a read if its object is large.
pub(crate) fn try_queue(context: &mut EventContext<'_>, reader: Reader, key: &Key<'_>) -> bool {
    let bytes = context.store.object_bytes(key);
    let reads = &mut context.common.large_reads;
    let is_small = bytes < reads.large_bytes && !reads.queued_keys.contains_key(&key.hash);
    if is_small || !context.routes.supports_with(reader.from, Feature::ReadFlowControl) {
        return false;
    }
    if reads.queued.len() >= context.common.limits.requests_max {
        reader.refuse(context, BUSY);
        return true;
    }
    // Otherwise the ordinary timeouts fit, and the read may be hedged.
    let takes_long = !reads.queued.is_empty() || reads.running_bytes() + bytes > reads.window_bytes / PROMPT_SHARE;
    let at = reads.queued.partition_point(|earlier| earlier.reader.is_fetch() || !reader.is_fetch());
    let since_us = context.now.steady_us;
    reads.queued.insert(at, QueuedRead { reader, hash: key.hash, key: key.bytes.to_vec(), since_us });
    *reads.queued_keys.entry(key.hash).or_default() += 1;
    if takes_long {
        reader.notify(context);
    }
    true
}

/// Takes the first queued read if the window has room for it. The caller must answer it.
pub(crate) fn admit(context: &mut EventContext<'_>) -> Option<QueuedRead> {
    let reads = &mut context.common.large_reads;
    let since_us = context.now.steady_us;
    // The key may have been written since.
    let first = reads.queued.front()?;
    let bytes = context.store.object_bytes(&first.key()).max(reads.large_bytes);
    let read = reads.has_room(&first.reader, bytes).then(|| reads.dequeue(0))?;
    reads.running.push(RunningRead { reader: read.reader, bytes, since_us, answered_us: None });
    Some(read)
}

/// Asks for the acknowledgement of a reply, if its read has room in the window.
#[inline]
pub(crate) fn on_answered(context: &mut EventContext<'_>, origin: Origin) {
    let mut running = context.common.large_reads.running.iter_mut();
    if let Some(read) = running.find(|read| read.reader.origin() == origin && read.answered_us.is_none()) {
        read.answered_us = Some(context.now.steady_us);
        let reader = read.reader;
        reader.notify(context);
    }
}

/// Sends a read to the next replica if the link had no room for its reply.
pub(crate) fn on_unsent(context: &mut EventContext<'_>, origin: Origin) {
    if let Some(reader) = context.common.large_reads.take_answered(origin) {
        reader.refuse(context, ASK_ANOTHER);
    }
}

/// Repeats the notices, and ends the reads that have waited too long for room or for their acknowledgements.
pub(crate) fn on_tick(context: &mut EventContext<'_>) {
    let now_us = context.now.steady_us;
    let reads = &mut context.common.large_reads;
    if now_us < reads.next_notice_us {
        return;
    }
    reads.next_notice_us = now_us + NOTICE_PERIOD_US;
    let timeout_us = reads.timeout_us();
    reads.running.retain(|read| read.answered_us.is_none_or(|answered_us| now_us < answered_us + timeout_us));
    let loading = || reads.running.iter().filter(|read| read.answered_us.is_none());
    let is_late = |read: &RunningRead| now_us > read.since_us + STALLED_US + carrying_us(read.bytes) / 4;
    let is_stalled = loading().any(is_late);
    let mut notified: Vec<_> = loading().filter(|read| !is_late(read)).map(|read| read.reader).collect();
    let is_disk_stalled = loading().any(|read| read.reader.is_fetch() && is_late(read));
    let mut at = 0;
    while let Some(&QueuedRead { reader, since_us, .. }) = context.common.large_reads.queued.get(at) {
        let is_stalled = if reader.is_fetch() { is_disk_stalled } else { is_stalled };
        if is_stalled || now_us > since_us + WAIT_US_MAX {
            context.common.large_reads.dequeue(at);
            reader.refuse(context, if is_stalled { ASK_ANOTHER } else { BUSY });
        } else {
            at += 1;
        }
    }
    notified.extend(context.common.large_reads.queued.iter().map(|read| read.reader));
    notified.iter().for_each(|reader| reader.notify(context));
}
