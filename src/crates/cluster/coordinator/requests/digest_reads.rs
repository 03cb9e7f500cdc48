//! Batched digest reads, the fast path of a read: this node is a complete replica, has the object in memory, and needs
//! at most one other replica to confirm it. The digest is the object's only dot, not a hash of its value.
//!
//! Nearly all reads qualify, and the other replica nearly always agrees, so they need no
//! [`Get`](crate::coordinator::get::Get). The reads of one event-loop iteration that ask the same core share a *batch*:
//! one message each way, one timer, and one buffer for their keys and objects.
//!
//! ```text
//! read ──▶ local object ──▶ batch ──▶ "same" ──▶ reply
//!                             └─▶ any other reply, or a timeout ──▶ a `Get`, in the state it would have reached alone
//! ```
//!
//! Invariant: either the batch or the `Get` replies to a read, never both. The digest request is sent before any later
//! write of its key, and the object is read once, so a read never sees its client's later writes.

use std::ops::Range;

use annulus_object::{Dot, ObjectView};
use smallvec::SmallVec;

use super::Requests;
use crate::base::ids::{Home, NodeId, PartitionId};
use crate::base::limits::Limits;
use crate::base::mutation::{Mutation, mutated};
use crate::base::slab::{Handle, Kind, Slab};
use crate::base::timers::Timers;
use crate::coordinator::compose::shrink;
use crate::coordinator::get::{Begun, GetCommand, first_to_ask};
use crate::data_plane::cut_off::RequestOptions;
use crate::data_plane::effect::{Failure, Reach};
use crate::data_plane::event::{Key, Quorum};
use crate::data_plane::event_context::{EventContext, Origin};
use crate::data_plane::latency::Timing;
use crate::data_plane::message::{DigestReplies, DigestReply, DigestRequest, DigestRequests, Message, QUESTIONS_MAX};
use crate::data_plane::store::Targets;

/// A batch is sent once its keys and objects reach this size.
const BYTES_MAX: usize = 64 << 10;
/// The buffer capacity that a batch retains for reuse: enough for a full batch of short values.
const KEEP_BYTES: usize = 32 << 10;

/// The digest batches of a core.
pub(super) struct DigestReads {
    all: Slab<DigestBatch>,
    pub(super) timers: Timers,
    /// The unsent batches, each with its destination node and core.
    open: SmallVec<[(NodeId, u16, Handle); 4]>,
    /// The replicas of the last read, and the one that it has asked.
    last_choice: (SmallVec<[NodeId; 3]>, Option<NodeId>),
    /// The number of batched reads that have no `Get`.
    pub(super) reads: usize,
    /// Scratch.
    object: Vec<u8>,
    targets: Targets,
}

/// Reads that ask one core of another node.
#[derive(Debug, Default)]
struct DigestBatch {
    peer: Option<NodeId>,
    reads: Vec<Read>,
    /// Each read's object, and its key.
    bytes: Vec<u8>,
    digest_requests: Vec<u8>,
    /// The reply is late, and every read has its `Get`. A late reply is still passed to them.
    is_late: bool,
}

/// One read of a batch.
#[derive(Debug)]
struct Read {
    origin: Origin,
    partition: PartitionId,
    hash: u128,
    /// A range of the batch's `bytes`.
    object: Range<usize>,
    key_end: usize,
    own_last: Option<Dot>,
    options: RequestOptions,
    quorum: Quorum,
    deadline_us: u64,
    writes: u32,
    begun: Begun,
    get: Option<Handle>,
}

/// Why a read cannot take the fast path.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum SlowPath {
    /// The local object needs a disk read.
    IsCold,
    /// There are siblings or hints, more replicas must reply, or a replica is unresponsive.
    IsUnusual,
}

impl DigestReads {
    pub(super) fn new(limits: &Limits) -> Self {
        Self {
            all: Slab::new(Kind::DigestBatch, limits.requests_max),
            timers: Timers::new(),
            open: SmallVec::new(),
            last_choice: Default::default(),
            reads: 0,
            object: Vec::new(),
            targets: Targets::new(),
        }
    }

    /// Batches a read, or replies at once, if it qualifies for the fast path. No write of its key may be waiting for
    /// its dot.
    pub(super) fn begin(&mut self, context: &mut EventContext<'_>, command: &GetCommand<'_>) -> Result<(), SlowPath> {
        let key = &command.key;
        let node = context.common.node;
        let owners = context.replicas(key.partition, command.quorum.n);
        let state = context.routes.standing(key.partition);
        let is_complete = owners.iter().position(|owner| *owner == node).is_some_and(|at| state.whole >> at & 1 == 1);
        context.store.hinted_for(key, &mut self.targets);
        if !is_complete || context.common.rebalancer.is_released(key.partition) || !self.targets.is_empty() {
            return Err(SlowPath::IsUnusual);
        }
        match command.quorum.r.max(command.quorum.pr) {
            0 | 1 => self.answer_alone(context, command),
            // A digest reply that agrees has no routes fingerprint (rule S23).
            2 if !state.is_moving || command.quorum.pr < 2 => {
                let peer = self.peer_among(context, owners).ok_or(SlowPath::IsUnusual)?;
                self.add(context, command, (peer, Begun::new(context, owners, &state)))
            }
            _ => Err(SlowPath::IsUnusual),
        }
    }

    /// The replica to ask. The reads of an iteration that have the same replicas share that choice.
    #[inline]
    fn peer_among(&mut self, context: &EventContext<'_>, replicas: &[NodeId]) -> Option<NodeId> {
        let (chosen_among, peer) = &mut self.last_choice;
        let chosen: &[NodeId] = chosen_among;
        let is_same = chosen.len() == replicas.len() && replicas.iter().all(|node| chosen.iter().any(|it| it == node));
        if self.open.is_empty() || !is_same {
            *chosen_among = SmallVec::from_slice(replicas);
            *peer = first_to_ask(context, replicas);
        }
        *peer
    }

    fn answer_alone(&mut self, context: &mut EventContext<'_>, command: &GetCommand<'_>) -> Result<(), SlowPath> {
        self.object.clear();
        let own = read_own(context, command, &mut self.object);
        if own.is_ok() {
            answer(context, (command.origin, command.key.partition), &self.object);
        }
        shrink(&mut self.object, context.common.limits.buffer_keep_bytes);
        own.map(|_| ())
    }

    fn add(
        &mut self,
        context: &mut EventContext<'_>,
        command: &GetCommand<'_>,
        (peer, begun): (NodeId, Begun),
    ) -> Result<(), SlowPath> {
        let GetCommand { origin, key, own_last, quorum, options, deadline_us, writes } = *command;
        let Key { partition, hash, .. } = key;
        let at = self.open_for(context, peer, partition).ok_or(SlowPath::IsUnusual)?;
        let batch = self.all.get(self.open[at].2).expect("it is open");
        let start = batch.bytes.len();
        let dot = read_own(context, command, &mut batch.bytes).inspect_err(|_| batch.bytes.truncate(start))?;
        let object = start..batch.bytes.len();
        batch.bytes.extend_from_slice(key.bytes);
        let key_end = batch.bytes.len();
        let get = None;
        let read = Read {
            origin,
            partition,
            hash,
            object,
            key_end,
            own_last,
            quorum,
            options,
            deadline_us,
            writes,
            begun,
            get,
        };
        batch.reads.push(read);
        DigestRequest { partition, hash, dot }.write(&mut batch.digest_requests);
        self.reads += 1;
        if batch.reads.len() == QUESTIONS_MAX || batch.bytes.len() >= BYTES_MAX {
            self.send(context, at);
        }
        Ok(())
    }

    /// The index of the open batch for the peer's core that has the partition; `None` if the peer takes no digest
    /// reads, or there is no capacity.
    fn open_for(&mut self, context: &EventContext<'_>, peer: NodeId, partition: PartitionId) -> Option<usize> {
        let core = context.routes.core_for_digests(peer, partition)?;
        self.open.iter().position(|open| (open.0, open.1) == (peer, core)).or_else(|| {
            let id = self.all.reserve()?;
            let batch = self.all.get(id).expect("just allocated");
            batch.peer = Some(peer);
            batch.is_late = false;
            self.open.push((peer, core, id));
            Some(self.open.len() - 1)
        })
    }

    /// Whether [`DigestReads::send_all`] has anything to do.
    pub(super) fn has_open(&self) -> bool {
        !self.open.is_empty()
    }

    /// Sends all open batches.
    pub(super) fn send_all(&mut self, context: &mut EventContext<'_>) {
        (0..self.open.len()).rev().for_each(|at| self.send(context, at));
    }

    /// Sends the open batches that read a key about to be written. A Paxos prepare need not call this: its write
    /// follows in a later event-loop iteration.
    pub(super) fn send_before_write(&mut self, context: &mut EventContext<'_>, hash: u128) {
        for at in (0..self.open.len()).rev() {
            let reads = &self.all.get(self.open[at].2).expect("it is open").reads;
            if reads.iter().any(|read| read.hash == hash) && !mutated(Mutation::WriteOvertakesQuestion) {
                self.send(context, at);
            }
        }
    }

    /// The peers whose replies are outstanding.
    pub(super) fn awaited(&self) -> impl Iterator<Item = (NodeId, PartitionId)> {
        self.all.iter().filter_map(|batch| Some((batch.peer?, batch.reads.first()?.partition)))
    }

    fn send(&mut self, context: &mut EventContext<'_>, at: usize) {
        let (peer, _, id) = self.open.remove(at);
        let batch = self.all.get(id).expect("it is open");
        let Some(first) = batch.reads.first() else { return self.release(id) };
        // The replica would report other versions for a key whose write it has yet to get.
        context.seal_batches_to(peer);
        let digest_requests = Message::BundleRead(DigestRequests::written(&batch.digest_requests));
        let message = context.write_message(first.partition, id.request(), &digest_requests);
        context.wait_for(peer, id.request(), Some(Timing::Read));
        context.send(peer, first.partition, &message);
        context.common.counters.bundles += 1;
        let late_us = first.begun.hedge_us(context, peer);
        self.timers.set(id.slot(), batch.reads.iter().map(|read| read.deadline_us).fold(late_us, u64::min));
    }

    fn release(&mut self, id: Handle) {
        let batch = self.all.get(id).expect("it is in flight");
        batch.reads.clear();
        batch.digest_requests.clear();
        batch.bytes.clear();
        shrink(&mut batch.bytes, KEEP_BYTES);
        self.timers.clear(id.slot());
        self.all.release(id);
    }
}

/// Appends the key's local object, and returns its only dot; `None` if the key is unknown.
#[inline(always)]
fn read_own(
    context: &mut EventContext<'_>,
    command: &GetCommand<'_>,
    out: &mut Vec<u8>,
) -> Result<Option<Dot>, SlowPath> {
    let key = &command.key;
    let start = out.len();
    if !context.store.object_at_once(Home::Owned(key.partition), key, out) {
        return Err(SlowPath::IsCold);
    }
    // A write below these horizons that is not here was replaced, deleted or evicted.
    let own_last = command.own_last.filter(|own| own.clock > context.store.settled_to(key.partition));
    if out.len() == start {
        context.common.held.look_up(&*context.store, key);
        let is_absent = context.common.held.versions.is_empty() && own_last.is_none();
        return if is_absent { Ok(None) } else { Err(SlowPath::IsUnusual) };
    }
    let object = ObjectView::checked_before(&out[start..]);
    let has_own = own_last.is_none_or(|own| object.context().covers(own));
    match object.only_sibling() {
        Some(only) if has_own => Ok(Some(only.dot)),
        _ => Err(SlowPath::IsUnusual),
    }
}

fn answer(context: &mut EventContext<'_>, reply_to: (Origin, PartitionId), object: &[u8]) {
    context.common.counters.gets += 1;
    context.answer_found(reply_to, object, Reach::Owners);
}

impl Requests {
    /// Whether reads wait for [`Requests::send_digest_batches`].
    pub(crate) fn has_open_digest_batches(&self) -> bool {
        self.digest_reads.has_open()
    }

    /// Sends all open batches.
    pub(crate) fn send_digest_batches(&mut self, context: &mut EventContext<'_>) {
        self.digest_reads.send_all(context);
    }

    /// Handles the reply to a batch.
    pub(crate) fn on_digest_reply(
        &mut self,
        context: &mut EventContext<'_>,
        id: Handle,
        from: NodeId,
        digest_replies: DigestReplies<'_>,
    ) {
        let is_open = self.digest_reads.open.iter().any(|open| open.2 == id);
        let Some(batch) = self.digest_reads.all.get(id).filter(|batch| batch.peer == Some(from) && !is_open) else {
            context.common.counters.late_replies += 1;
            return;
        };
        if digest_replies.iter().count() != batch.reads.len() {
            context.common.counters.bad_messages += 1;
            return;
        }
        self.end_digest_batch(context, id, digest_replies.iter());
    }

    /// Moves the reads of a lost or unsent batch to the slow path.
    pub(super) fn lose_digest_batch(&mut self, context: &mut EventContext<'_>, id: Handle) {
        if self.digest_reads.all.get(id).is_some() {
            self.digest_reads.open.retain(|open| open.2 != id);
            self.end_digest_batch(context, id, std::iter::repeat(DigestReply::Unknown));
        }
    }

    /// Treats all batches for an unreachable node as lost.
    pub(super) fn lose_digest_batches_of(&mut self, context: &mut EventContext<'_>, node: NodeId) {
        for slot in 0..self.digest_reads.all.slots() {
            let Some(id) = self.digest_reads.all.at(slot) else { continue };
            if self.digest_reads.all.get(id).is_some_and(|batch| batch.peer == Some(node)) {
                self.lose_digest_batch(context, id);
            }
        }
    }

    fn end_digest_batch<'a>(
        &mut self,
        context: &mut EventContext<'_>,
        id: Handle,
        digest_replies: impl Iterator<Item = DigestReply<'a>>,
    ) {
        let batch = std::mem::take(self.digest_reads.all.get(id).expect("it is in flight"));
        let peer = batch.peer.expect("a batch is for a node");
        for (read, digest_reply) in batch.reads.iter().zip(digest_replies) {
            if !batch.is_late && digest_reply == DigestReply::Same {
                self.digest_reads.reads -= 1;
                answer(context, (read.origin, read.partition), &batch.bytes[read.object.clone()]);
                continue;
            }
            let get = if batch.is_late { read.get } else { self.make_get(context, (read, peer), &batch.bytes) };
            let Some((get_id, get)) = get.and_then(|id| Some((id, self.gets.get(id)?))) else { continue };
            let is_due = get.on_digest_reply(context, get_id, (peer, digest_reply), &batch.bytes[read.object.clone()]);
            self.after_get(context, get_id);
            if is_due {
                self.get_timers.set(get_id.slot(), 0);
            }
        }
        *self.digest_reads.all.get(id).expect("it is in flight") = batch;
        self.digest_reads.release(id);
    }

    /// Moves the reads of overdue batches to the slow path: early if the budget allows hedging them all.
    pub(super) fn digest_batches_on_time(&mut self, context: &mut EventContext<'_>) {
        while let Some(slot) = self.digest_reads.timers.pop_due(context.now.steady_us) {
            let id = self.digest_reads.all.at(slot).expect("a deadline is of a batch in flight");
            let batch = self.digest_reads.all.get(id).expect("it is there");
            if batch.is_late {
                self.digest_reads.release(id);
                continue;
            }
            let peer = batch.peer.expect("a batch is for a node");
            let deadlines = batch.reads.iter().map(|read| read.deadline_us);
            let timeout_us = deadlines.fold(batch.reads[0].begun.late_us(context, peer), u64::min);
            if context.now.steady_us < timeout_us && !context.take_hedges(batch.reads.len()) {
                self.digest_reads.timers.set(slot, timeout_us);
                continue;
            }
            let mut batch = std::mem::take(batch);
            batch.is_late = true;
            for read in &mut batch.reads {
                read.get = self.make_get(context, (read, peer), &batch.bytes);
                if let Some(id) = read.get {
                    self.gets.get(id).expect("just allocated").has_hedge = true;
                    self.after_get(context, id);
                }
            }
            self.digest_reads.timers.set(slot, batch.reads.iter().map(|read| read.deadline_us).fold(0, u64::max));
            *self.digest_reads.all.get(id).expect("it is there") = batch;
        }
    }

    /// Turns a batched read into a `Get` that has already asked `peer`.
    fn make_get(
        &mut self,
        context: &mut EventContext<'_>,
        (read, peer): (&Read, NodeId),
        bytes: &[u8],
    ) -> Option<Handle> {
        let Read { origin, partition, hash, own_last, quorum, options, deadline_us, writes, .. } = *read;
        self.digest_reads.reads -= 1;
        let Some(id) = self.gets.reserve() else {
            context.answer_failed((origin, partition), Failure::Busy);
            return None;
        };
        let key = Key { bytes: &bytes[read.object.end..read.key_end], partition, hash };
        let get = self.gets.get(id).expect("just allocated");
        get.begin(context, &GetCommand { origin, key, own_last, quorum, options, deadline_us, writes });
        get.resume(context, (peer, read.begun), &bytes[read.object.clone()]);
        Some(id)
    }
}
