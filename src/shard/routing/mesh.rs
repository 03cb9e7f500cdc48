//! The queues between the cores of a node: bounded single-producer, single-consumer rings of batches, from every core
//! to every other.
//!
//! All requests that one event-loop iteration has for another core travel as one [`Batch`], and so do the replies.
//! Requests and replies have separate queues, so that a core which accepts no more requests can still receive replies.
//! The messages of transactions, client tracking and the relay have a third, because the requests may wait for long.
//!
//! A request is a RESP command behind a header with the sender's token, the reply's RESP version, and the client. A
//! reply is RESP behind the token.
//!
//! The number of queues grows with the square of the cores. So their length and the spare buffers shrink as cores are
//! added, and a core's memory for them does not grow.
//!
//! Invariant: a core reaches the keys of another core only through these queues. The state that cores do share is in
//! `node`. A queue that is full delays its sender; nothing is dropped.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, Ordering};

use annulus_net::resp::Protocol;
use annulus_net::ring::RingAddress;
use annulus_object::Database;
use rtrb::{Consumer, Producer, RingBuffer};

use crate::commands::connection::tracking::TrackingTag;
use crate::commands::consistency::ClientOptions;
use crate::limits;
use crate::node::shared::memory_budget::Reservation;
use crate::shard::core::tracking_notice::TrackingNotice;
use crate::shard::execution::request::Reply;
use crate::shard::execution::transaction::Envelope;
use crate::shard::links::relay::Relayed;

/// The requests or replies of one iteration for one core.
#[derive(Debug, Default)]
pub struct Batch {
    bytes: Vec<u8>,
    /// The working memory of its replies.
    pub(in crate::shard) reservation: Option<Box<Reservation>>,
}

const HEADER_BYTES: usize = 16;
const DATABASE_SHIFT: u32 = 17;
/// The slots of one core's queues of one kind, together. All slots of a ring become resident with use.
const CORE_SLOTS: usize = 4096;
const QUEUE_SLOTS_MIN: usize = 16;
/// The capacity of all cores' spare buffers.
const NODE_SPARE_BYTES: usize = 2 * limits::MESH_SPARE_BATCHES * limits::MESH_BATCH_BYTES;

/// The length of each queue of a node.
fn queue_slots(cores: usize) -> usize {
    (CORE_SLOTS / cores).clamp(QUEUE_SLOTS_MIN, limits::MESH_QUEUE_MESSAGES)
}

impl Batch {
    /// Adds a message, with `flags` for the receiver. A deferred reply is removed again.
    fn push(&mut self, token: u64, flags: u32, message: impl FnOnce(&mut Vec<u8>) -> Reply) {
        let start = self.bytes.len();
        self.bytes.extend_from_slice(&token.to_le_bytes());
        self.bytes.extend_from_slice(&flags.to_le_bytes());
        self.bytes.extend_from_slice(&[0; 4]);
        if message(&mut self.bytes) == Reply::Later {
            return self.bytes.truncate(start);
        }
        let length = u32::try_from(self.bytes.len() - start - HEADER_BYTES).expect("a message is far below 4 GiB");
        self.bytes[start + 12..start + HEADER_BYTES].copy_from_slice(&length.to_le_bytes());
    }

    /// Adds a request whose RESP command `write` appends.
    pub fn push_request(
        &mut self,
        token: u64,
        (flags, options): (RequestFlags, ClientOptions),
        write: impl FnOnce(&mut Vec<u8>),
    ) {
        self.push(token, flags.0, |bytes| {
            bytes.extend_from_slice(&options.to_bytes());
            bytes.extend_from_slice(&options.tracking.0.to_le_bytes());
            write(bytes);
            Reply::Ready
        });
    }

    /// Adds the reply that `write` appends, unless it is deferred.
    pub fn push_reply(&mut self, token: u64, write: impl FnOnce(&mut Vec<u8>) -> Reply) {
        self.push(token, 0, write);
    }

    /// Keeps the reservation of one of its replies.
    pub(in crate::shard) fn attach(&mut self, reservation: Reservation) {
        match &mut self.reservation {
            Some(held) => held.set(held.bytes() + reservation.bytes()),
            None => self.reservation = Some(Box::new(reservation)),
        }
    }

    /// The request at `offset`, and where the next one starts.
    pub fn request(&self, offset: usize) -> Option<(Request<'_>, usize)> {
        let (token, flags, message, next) = self.message(offset)?;
        let (options, rest) = message.split_first_chunk().expect("a request begins with its client's options");
        let (tag, command) = rest.split_first_chunk().expect("the tracking tag follows");
        let tracking = TrackingTag(u16::from_le_bytes(*tag));
        let options = ClientOptions { tracking, ..ClientOptions::from_bytes(options) };
        Some((Request { token, flags, asker: options, command }, next))
    }

    /// The reply at `offset` with its token, and where the next one starts.
    pub fn reply(&self, offset: usize) -> Option<(u64, &[u8], usize)> {
        self.message(offset).map(|(token, _, reply, next)| (token, reply, next))
    }

    fn message(&self, offset: usize) -> Option<(u64, RequestFlags, &[u8], usize)> {
        let header = self.bytes.get(offset..offset + HEADER_BYTES)?;
        let token = u64::from_le_bytes(header[..8].try_into().expect("eight bytes"));
        let flags = u32::from_le_bytes(header[8..12].try_into().expect("four bytes"));
        let length = u32::from_le_bytes(header[12..].try_into().expect("four bytes")) as usize;
        let end = offset + HEADER_BYTES + length;
        assert!(end <= self.bytes.len(), "a batch has whole messages");
        Some((token, RequestFlags(flags), &self.bytes[offset + HEADER_BYTES..end], end))
    }

    /// Bytes of all messages.
    pub fn len(&self) -> usize {
        self.bytes.len()
    }

    /// True without messages.
    pub fn is_empty(&self) -> bool {
        self.bytes.is_empty()
    }
}

/// A command for another core.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Request<'a> {
    /// The sender's token, which comes back with the reply.
    pub token: u64,
    /// How to run it.
    pub flags: RequestFlags,
    /// The client, and its consistency settings.
    pub asker: ClientOptions,
    /// RESP.
    pub command: &'a [u8],
}

/// A request's metadata for the executing core. From the lowest bit up: RESP3 (1 bit), the partition (16), the database
/// (4). Requests between nodes use the same format.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RequestFlags(u32);

impl RequestFlags {
    /// The flags of a request with this RESP version and partition.
    pub fn new(protocol: Protocol, partition: u16) -> Self {
        Self(u32::from(matches!(protocol, Protocol::Resp3)) | u32::from(partition) << 1)
    }

    /// Sets the database of a command on all keys. A single key encodes its own database.
    pub fn of(self, database: Database) -> Self {
        Self(self.0 & !(u32::MAX << DATABASE_SHIFT) | u32::from(database.number()) << DATABASE_SHIFT)
    }

    /// The wire format, for another node.
    pub fn to_bits(self) -> u32 {
        self.0
    }

    /// The inverse of `to_bits`; `None` for invalid bits.
    pub fn from_bits(bits: u32) -> Option<Self> {
        let database = u8::try_from(bits >> DATABASE_SHIFT).ok().and_then(Database::new);
        database.map(|_| Self(bits))
    }

    /// The database of a command on all keys.
    pub fn database(self) -> Database {
        let number = u8::try_from(self.0 >> DATABASE_SHIFT).ok();
        number.and_then(Database::new).expect("made from a database")
    }

    /// The partition of the command's key, if it has one.
    pub fn partition(self) -> u16 {
        (self.0 >> 1) as u16
    }

    /// The RESP version of the reply.
    pub fn protocol(self) -> Protocol {
        if self.0 & 1 == 1 { Protocol::Resp3 } else { Protocol::Resp2 }
    }
}

/// A message between cores.
#[derive(Debug)]
pub enum Message {
    /// Requests or replies, depending on the queue.
    Batch(Batch),
    /// Hands over a client that connected to the base port.
    Client(std::os::fd::OwnedFd),
}

/// A message on the third queue.
pub(in crate::shard) enum CoreMessage {
    Transaction(Envelope),
    Tracking(TrackingNotice),
    Relayed(Relayed),
}

/// Records whether a core sleeps, and how to wake it.
#[derive(Debug)]
pub struct Doorbell {
    asleep: AtomicBool,
    address: RingAddress,
}

impl Doorbell {
    /// The bell of a core whose ring has this address.
    pub fn new(address: RingAddress) -> Self {
        Self { asleep: AtomicBool::new(false), address }
    }

    /// Call before sleeping, and *then* check the queues once more.
    pub fn about_to_sleep(&self) {
        self.asleep.store(true, Ordering::SeqCst);
        std::sync::atomic::fence(Ordering::SeqCst);
    }

    /// To be called after sleeping.
    pub fn awake(&self) {
        if self.asleep.load(Ordering::Relaxed) {
            self.asleep.store(false, Ordering::Relaxed);
        }
    }

    /// Call after pushing to one of the core's queues. Returns the address to wake, at most once per sleep.
    pub fn must_ring(&self) -> Option<RingAddress> {
        std::sync::atomic::fence(Ordering::SeqCst);
        (self.asleep.load(Ordering::SeqCst) && self.asleep.swap(false, Ordering::SeqCst)).then_some(self.address)
    }
}

/// One core's emptied batches, to be filled again.
struct SpareBuffers {
    buffers: Vec<Vec<u8>>,
    buffers_max: usize,
    /// The capacity that may still be added.
    room_bytes: usize,
}

impl SpareBuffers {
    fn new(cores: usize) -> Self {
        let buffers_max = limits::MESH_SPARE_BATCHES * (cores - 1);
        Self { buffers: Vec::new(), buffers_max, room_bytes: NODE_SPARE_BYTES / cores }
    }

    fn keep(&mut self, mut buffer: Vec<u8>) {
        if buffer.capacity() <= self.room_bytes.min(limits::MESH_BATCH_BYTES) && self.buffers.len() < self.buffers_max {
            self.room_bytes -= buffer.capacity();
            buffer.clear();
            self.buffers.push(buffer);
        }
    }

    /// Gives a buffer to a batch that has none.
    #[inline]
    fn supply(&mut self, batch: &mut Batch) {
        if batch.bytes.capacity() == 0
            && let Some(buffer) = self.buffers.pop()
        {
            self.room_bytes += buffer.capacity();
            batch.bytes = buffer;
        }
    }
}

/// The ends of the queues to and from one other core.
struct Neighbour {
    requests_out: Producer<Message>,
    requests_in: Consumer<Message>,
    /// The rest of a batch from `requests_in`, for which the last time slice was too short.
    unserved: Option<Batch>,
    replies_out: Producer<Message>,
    replies_in: Consumer<Message>,
    envelopes_out: Producer<Vec<CoreMessage>>,
    envelopes_in: Consumer<Vec<CoreMessage>>,
    /// The batches that this iteration collects.
    requests: Batch,
    replies: Batch,
    envelopes: Vec<CoreMessage>,
    /// The number of entries pushed to `requests_out` so far.
    requests_pushed: u64,
    /// Bytes of other nodes' published messages, by the number of the entry that has them, and their sum.
    published: VecDeque<(u64, usize)>,
    published_bytes: usize,
    /// The number of requests that were ever added for that core, and of those that it is known to have taken.
    requests_added: u64,
    requests_taken: u64,
    /// For each batch in `requests_out`: the number of its entry, and `requests_added` when it was pushed.
    untaken: VecDeque<(u64, u64)>,
}

impl Neighbour {
    /// The number of entries that the other core has taken from `requests_out`.
    fn entries_taken(&self) -> u64 {
        self.requests_pushed - (self.requests_out.buffer().capacity() - self.requests_out.slots()) as u64
    }

    /// Updates `requests_taken`.
    fn count_taken(&mut self) {
        let taken = self.entries_taken();
        while let Some((_, requests)) = self.untaken.pop_front_if(|(entry, _)| *entry < taken) {
            self.requests_taken = requests;
        }
    }

    /// Returns whether it has pushed any.
    #[inline]
    fn flush_envelopes(&mut self) -> bool {
        let pushes = !self.envelopes.is_empty() && !self.envelopes_out.is_full();
        if pushes {
            let pushed = self.envelopes_out.push(std::mem::take(&mut self.envelopes));
            assert!(pushed.is_ok(), "a slot was free and this core is the only sender");
        }
        pushes
    }

    #[inline]
    fn is_congested(&self, backlog_max: u64) -> bool {
        self.requests.len() >= limits::MESH_BATCH_BYTES || self.requests_added - self.requests_taken >= backlog_max
    }
}

/// One core's ends of all queues.
pub struct Mesh {
    core: u16,
    neighbours: Vec<Option<Neighbour>>,
    /// The number of requests that may wait for one core.
    backlog_max: u64,
    spare: SpareBuffers,
}

impl Mesh {
    /// The ends for every core of a node.
    pub fn for_cores(cores: u16) -> Vec<Self> {
        assert!(cores > 0, "a node has a core");
        let count = usize::from(cores);
        let mut ends: Vec<Vec<Ends>> = (0..count).map(|_| (0..count).map(|_| Ends::default()).collect()).collect();
        let pairs = (0..count).flat_map(|from| (0..count).map(move |to| (from, to)));
        for (from, to) in pairs.filter(|(from, to)| from != to) {
            let (requests_out, requests_in) = RingBuffer::new(queue_slots(count));
            let (replies_out, replies_in) = RingBuffer::new(queue_slots(count));
            ends[from][to].requests_out = Some(requests_out);
            ends[from][to].replies_out = Some(replies_out);
            ends[to][from].requests_in = Some(requests_in);
            ends[to][from].replies_in = Some(replies_in);
            let (envelopes_out, envelopes_in) = RingBuffer::new(queue_slots(count));
            ends[from][to].envelopes_out = Some(envelopes_out);
            ends[to][from].envelopes_in = Some(envelopes_in);
        }
        let mesh_of = |(core, row): (usize, Vec<Ends>)| Self {
            core: u16::try_from(core).expect("counted in u16"),
            neighbours: row.into_iter().map(Ends::into_neighbour).collect(),
            backlog_max: u64::MAX,
            spare: SpareBuffers::new(count),
        };
        ends.into_iter().enumerate().map(mesh_of).collect()
    }

    /// The core that holds these ends.
    pub fn core(&self) -> u16 {
        self.core
    }

    /// The other cores.
    pub fn others(&self) -> impl Iterator<Item = u16> + use<> {
        let core = self.core;
        (0..u16::try_from(self.neighbours.len()).expect("counted in u16")).filter(move |other| *other != core)
    }

    fn neighbour(&mut self, core: u16) -> &mut Neighbour {
        self.neighbours[usize::from(core)].as_mut().expect("a core sends to others only")
    }

    /// The batch of requests that this iteration collects for a core. The caller adds one request.
    pub fn requests_to(&mut self, core: u16) -> &mut Batch {
        let neighbour = self.neighbours[usize::from(core)].as_mut().expect("a core sends to others only");
        neighbour.requests_added += 1;
        self.spare.supply(&mut neighbour.requests);
        &mut neighbour.requests
    }

    /// The batch of replies that this iteration collects for a core.
    pub fn replies_to(&mut self, core: u16) -> &mut Batch {
        let neighbour = self.neighbours[usize::from(core)].as_mut().expect("a core sends to others only");
        self.spare.supply(&mut neighbour.replies);
        &mut neighbour.replies
    }

    /// True when a client must wait before it may send this core more requests.
    pub fn is_congested(&self, core: u16) -> bool {
        let neighbour = self.neighbours[usize::from(core)].as_ref().expect("a core sends to others only");
        neighbour.is_congested(self.backlog_max)
    }

    /// Counts a core as congested while so many requests wait for it. Its queue is first in, first out, so a longer
    /// backlog must stay with the connections, where it is served fairly and can be shed. Call this in every iteration.
    pub(crate) fn limit_backlog(&mut self, requests: usize) {
        self.backlog_max = requests as u64;
        let waited_for = self.neighbours.iter_mut().flatten().filter(|neighbour| !neighbour.untaken.is_empty());
        waited_for.for_each(Neighbour::count_taken);
    }

    /// True when any other core is congested.
    #[inline]
    pub fn any_congested(&self) -> bool {
        self.neighbours.iter().flatten().any(|neighbour| neighbour.is_congested(self.backlog_max))
    }

    /// Sends a message that is not a batch. Returns the message if the queue is full.
    pub fn send(&mut self, core: u16, message: Message) -> Result<(), Message> {
        let neighbour = self.neighbour(core);
        neighbour.requests_out.push(message).map_err(|rtrb::PushError::Full(message)| message)?;
        neighbour.requests_pushed += 1;
        Ok(())
    }

    /// Counts a published message of another node that is about to be sent to a core; false when too many wait for that
    /// core. No client of this core sends them, so congestion would not stop them.
    pub(crate) fn admit_published(&mut self, core: u16, bytes: usize) -> bool {
        let taken = self.neighbour(core).entries_taken();
        let Neighbour { requests_pushed, published, published_bytes, .. } = self.neighbour(core);
        while let Some((_, bytes)) = published.pop_front_if(|(entry, _)| *entry < taken) {
            *published_bytes -= bytes;
        }
        if *published_bytes >= limits::MESSAGES_MESH_BYTES_MAX {
            return false;
        }
        *published_bytes += bytes;
        match published.back_mut() {
            Some((entry, sum)) if entry == requests_pushed => *sum += bytes,
            _ => published.push_back((*requests_pushed, bytes)),
        }
        true
    }

    /// Pushes the collected batches to the queues, and calls `sent` for each core that got one. Returns false if a
    /// batch did not fit; it stays for the next iteration.
    pub fn flush(&mut self, mut sent: impl FnMut(u16)) -> bool {
        let mut fits = true;
        for core in self.others() {
            let neighbour = self.neighbour(core);
            let mut any = neighbour.flush_envelopes();
            fits &= neighbour.envelopes.is_empty();
            let Neighbour { requests, replies, requests_out, replies_out, .. } = neighbour;
            let had_requests = !requests.is_empty();
            for (batch, queue) in [(&mut *requests, requests_out), (replies, replies_out)] {
                if batch.is_empty() || queue.slots() == 0 {
                    fits &= batch.is_empty();
                    continue;
                }
                let pushed = queue.push(Message::Batch(std::mem::take(batch)));
                assert!(pushed.is_ok(), "a slot was free and this core is the only sender");
                any = true;
            }
            if had_requests && requests.is_empty() {
                if neighbour.untaken.len() >= neighbour.requests_out.buffer().capacity() {
                    neighbour.untaken.pop_front();
                }
                neighbour.untaken.push_back((neighbour.requests_pushed, neighbour.requests_added));
                neighbour.requests_pushed += 1;
            }
            if any {
                sent(core);
            }
        }
        fits
    }

    /// The next message of requests from a core.
    pub fn next_requests(&mut self, core: u16) -> Option<Message> {
        let neighbour = self.neighbour(core);
        neighbour.unserved.take().map(Message::Batch).or_else(|| neighbour.requests_in.pop().ok())
    }

    /// Makes a batch's requests from `offset` on the next message from their core.
    pub(in crate::shard) fn put_back(&mut self, core: u16, mut batch: Batch, offset: usize) {
        batch.bytes.drain(..offset);
        let earlier = self.neighbour(core).unserved.replace(batch);
        assert!(earlier.is_none(), "a core's batches are served one at a time");
    }

    /// The next batch of replies from a core.
    pub fn next_replies(&mut self, core: u16) -> Option<Message> {
        self.neighbour(core).replies_in.pop().ok()
    }

    /// Sends a message on the third queue.
    pub(in crate::shard) fn send_envelope(&mut self, core: u16, message: CoreMessage) {
        self.neighbour(core).envelopes.push(message);
    }

    pub(in crate::shard) fn next_envelopes(&mut self, core: u16) -> Option<Vec<CoreMessage>> {
        self.neighbour(core).envelopes_in.pop().ok()
    }

    /// Keeps a batch's memory for later.
    pub fn recycle(&mut self, _from: u16, batch: Batch) {
        self.spare.keep(batch.bytes);
    }

    /// True when nothing has arrived.
    pub fn is_quiet(&self) -> bool {
        let has_requests = |neighbour: &Neighbour| neighbour.unserved.is_some() || !neighbour.requests_in.is_empty();
        !self.has_replies() && !self.neighbours.iter().flatten().any(has_requests)
    }

    /// True when replies or messages of transactions have arrived.
    pub fn has_replies(&self) -> bool {
        self.neighbours
            .iter()
            .flatten()
            .any(|neighbour| !neighbour.replies_in.is_empty() || !neighbour.envelopes_in.is_empty())
    }

    /// True when nothing waits for a place in a queue.
    pub fn is_flushed(&self) -> bool {
        self.neighbours.iter().flatten().all(|neighbour| {
            neighbour.requests.is_empty() && neighbour.replies.is_empty() && neighbour.envelopes.is_empty()
        })
    }
}

#[derive(Default)]
struct Ends {
    requests_out: Option<Producer<Message>>,
    requests_in: Option<Consumer<Message>>,
    replies_out: Option<Producer<Message>>,
    replies_in: Option<Consumer<Message>>,
    envelopes_out: Option<Producer<Vec<CoreMessage>>>,
    envelopes_in: Option<Consumer<Vec<CoreMessage>>>,
}

impl Ends {
    /// `None` for a core's ends to itself.
    fn into_neighbour(self) -> Option<Neighbour> {
        Some(Neighbour {
            requests_out: self.requests_out?,
            requests_in: self.requests_in?,
            unserved: None,
            replies_out: self.replies_out?,
            replies_in: self.replies_in?,
            envelopes_out: self.envelopes_out?,
            envelopes_in: self.envelopes_in?,
            envelopes: Vec::new(),
            requests: Batch::default(),
            replies: Batch::default(),
            requests_pushed: 0,
            published: VecDeque::new(),
            published_bytes: 0,
            requests_added: 0,
            requests_taken: 0,
            untaken: VecDeque::new(),
        })
    }
}

#[cfg(test)]
mod tests;
