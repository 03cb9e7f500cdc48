//! One attempt of each workload, on one connection.
//!
//! Invariant: every write that was sent is in the history, whatever its outcome.

pub(super) mod cart;
mod delete;
mod queue;
mod register;
mod set;
mod siblings;
mod sorted_set;
pub(super) mod stream;

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use rand::RngExt;
use rand::rngs::StdRng;

use super::conversation::{Answer, Conversation, Failure};
use super::history::{History, Id, Key, Kind, NEVER, Outcome, Sibling, Write};

pub(crate) use delete::Own;

/// Writes per key before the next generation replaces it. A set grows with every write. A register shows only its last
/// value, so fewer writes per key mean more final states to check. A cart must last through a network partition.
fn writes_per_key(kind: Kind) -> u64 {
    match kind {
        Kind::SortedSet | Kind::Stream => 4_000,
        Kind::Cart => 800,
        Kind::Set | Kind::Queue => 100,
        Kind::Siblings => 40,
        Kind::Register => 12,
        Kind::Delete => 8,
    }
}

/// The keys that are in use, shared by all clients.
#[derive(Debug)]
pub(crate) struct Keys {
    /// Attempts so far, by kind and slot.
    counts: Vec<Vec<AtomicU64>>,
    /// The run's name, which keeps its keys apart from those of other runs.
    pub run: String,
}

impl Keys {
    /// `slots` keys of each kind.
    pub(crate) fn new(run: String, slots: u32) -> Self {
        assert!(slots > 0, "there is a key");
        let counts = |_| (0..slots).map(|_| AtomicU64::new(0)).collect();
        Self { counts: Kind::ALL.iter().map(counts).collect(), run }
    }

    /// A key for one more write.
    fn pick(&self, kind: Kind, random: &mut StdRng) -> Key {
        self.next_in(kind, random.random_range(0..self.slots())).0
    }

    /// Like [`Keys::next_in`], with half of all attempts on one busy key.
    fn pick_skewed(&self, kind: Kind, random: &mut StdRng) -> (Key, u32) {
        let slot = if random.random_bool(0.5) { 0 } else { random.random_range(0..self.slots()) };
        self.next_in(kind, slot)
    }

    /// The key in a slot, and the number of this attempt on it.
    fn next_in(&self, kind: Kind, slot: u32) -> (Key, u32) {
        let place = Kind::ALL.iter().position(|other| *other == kind).expect("a kind is one of all");
        let count = self.counts[place][slot as usize].fetch_add(1, Ordering::Relaxed);
        let generation = u32::try_from(count / writes_per_key(kind)).expect("runs are bounded");
        let number = u32::try_from(count % writes_per_key(kind)).expect("a key has few writes");
        (Key { kind, slot, generation }, number)
    }

    fn slots(&self) -> u32 {
        u32::try_from(self.counts[0].len()).expect("it was made of a u32")
    }
}

/// The kind of an attempt, or its current phase: a read-modify-write begins as a read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Attempt {
    /// A read.
    Read,
    /// A write or delete.
    Write,
}

/// The context of one attempt.
pub(crate) struct Turn<'a> {
    /// The connection.
    pub conversation: &'a mut Conversation,
    /// The connection's unique id.
    pub connection: u64,
    /// Reply timeout.
    pub timeout: Duration,
    /// When the run began.
    pub epoch: Instant,
    /// The client's random number generator.
    pub random: &'a mut StdRng,
    /// The client's number.
    pub client: u32,
    /// The number of the client's last write.
    pub number: &'a mut u32,
    /// The keys shared by all clients.
    pub keys: &'a Keys,
    /// This client's history.
    pub history: &'a mut History,
    /// This client's private keys and recorded reads.
    pub own: &'a mut Own,
    /// The current phase.
    pub doing: Attempt,
    /// When the read of a read-modify-write completed, in nanoseconds since the run began.
    pub read_done_ns: Option<u64>,
}

/// A write that is about to be sent.
struct Draft {
    key: Key,
    id: Option<Id>,
    seen: Vec<Id>,
    is_blind: bool,
}

impl Turn<'_> {
    /// Makes one attempt. Afterwards `doing` holds its last phase.
    pub(crate) fn attempt(&mut self, kind: Kind) -> Result<(), Failure> {
        match kind {
            Kind::Set => set::attempt(self),
            Kind::Siblings => siblings::attempt(self),
            Kind::Register => register::attempt(self),
            Kind::Delete => delete::attempt(self),
            Kind::Cart => cart::attempt(self),
            Kind::Queue => queue::attempt(self),
            Kind::SortedSet => sorted_set::attempt(self),
            Kind::Stream => stream::attempt(self),
        }
    }

    fn ask(&mut self, arguments: &[&[u8]]) -> Result<Answer, Failure> {
        self.conversation.ask(arguments, Instant::now() + self.timeout)
    }

    /// A fresh identifier.
    fn next_id(&mut self) -> Id {
        *self.number = self.number.checked_add(1).expect("runs are bounded");
        Id { client: self.client, number: *self.number }
    }

    /// All siblings of a key, with their context.
    fn versions(&mut self, key: Key) -> Result<(Vec<u8>, Vec<Sibling>), Failure> {
        self.read(key, &[])
    }

    /// Like `versions`, but falls back to `R 1` if fewer than R replicas reply.
    fn versions_of_any(&mut self, key: Key) -> Result<(Vec<u8>, Vec<Sibling>), Failure> {
        match self.read(key, &[]) {
            Err(Failure::Refused(code)) if code == "NOQUORUM" || code == "TRYAGAIN" => self.read(key, &[b"R", b"1"]),
            result => result,
        }
    }

    fn read(&mut self, key: Key, options: &[&[u8]]) -> Result<(Vec<u8>, Vec<Sibling>), Failure> {
        self.doing = Attempt::Read;
        let deadline = Instant::now() + self.timeout;
        let versions = versions(self.conversation, (key, options), &self.keys.run, deadline)?;
        self.read_done_ns = Some(self.now_ns());
        Ok(versions)
    }

    /// Sends a write and records it with its outcome.
    fn write(&mut self, draft: Draft, arguments: &[&[u8]]) -> Result<Answer, Failure> {
        let key = draft.key;
        let (write, answer) = self.send(draft, arguments);
        self.history.push(key, write);
        answer
    }

    /// Sends a write. The caller records it.
    fn send(&mut self, draft: Draft, arguments: &[&[u8]]) -> (Write, Result<Answer, Failure>) {
        self.doing = Attempt::Write;
        let began_ns = self.now_ns();
        let answer = self.ask(arguments);
        let outcome = match &answer {
            Ok(_) => Outcome::Acknowledged,
            Err(failure) if failure.is_refusal() => Outcome::Refused,
            Err(_) => Outcome::InDoubt,
        };
        let ended_ns = if outcome == Outcome::InDoubt { NEVER } else { self.now_ns() };
        let Draft { id, seen, is_blind, .. } = draft;
        let write = Write { id, seen, is_blind, connection: self.connection, began_ns, ended_ns, outcome };
        (write, answer)
    }

    fn now_ns(&self) -> u64 {
        u64::try_from(self.epoch.elapsed().as_nanos()).expect("a run is shorter than 500 years")
    }
}

/// Sends DYN.GET with these options. Returns the context and the siblings.
pub(crate) fn versions(
    conversation: &mut Conversation,
    (key, options): (Key, &[&[u8]]),
    run: &str,
    deadline: Instant,
) -> Result<(Vec<u8>, Vec<Sibling>), Failure> {
    let name = key.name(run);
    let arguments: Vec<&[u8]> = [b"DYN.GET", &name[..]].into_iter().chain(options.iter().copied()).collect();
    let mut values = conversation.ask(&arguments, deadline)?.into_values()?.into_iter();
    let context = values.next().ok_or(Failure::Malformed)?;
    Ok((context, values.map(|value| Sibling::read(key, &value)).collect()))
}

/// Reads a key with GET.
pub(crate) fn shown(
    conversation: &mut Conversation,
    key: Key,
    run: &str,
    deadline: Instant,
) -> Result<Vec<Sibling>, Failure> {
    match conversation.ask(&[b"GET", &key.name(run)], deadline)? {
        Answer::Bulk(value) => Ok(vec![Sibling::read(key, &value)]),
        Answer::Null => Ok(Vec::new()),
        _ => Err(Failure::Malformed),
    }
}
