//! The clients of this node that wait for a key of this core to get elements, and the other nodes that watch one.
//!
//! A write of the key wakes its first waiter, which then tries its pop. When that waiter leaves, the next is woken. So
//! the clients of a node are served in order, and an element wakes one of them. A new blocking pop leaves an element
//! for each waiter. A node that is no replica of the key watches it at a replica. In a cluster the first waiter is also
//! woken each second, so a lost message only delays (rule B1).
//!
//! Each consumer group of a stream has a queue of its own, and so has each XREAD client (rule ST5).
//!
//! Invariant: while a key has waiters, a change of it is followed by a wake-up.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use annulus_cluster::base::mutation::{Mutation, mutated};
use annulus_engine::Key;

use super::request::Request;
use crate::commands::blocking;
use crate::commands::table::{Command, Group};
use crate::peers::core_inbox::PeerCore;

/// How long a woken client holds back the next one.
const ATTEMPT_US: u64 = 100_000;
/// How long another node's watch lasts unless it is renewed, as it is each second.
const WATCH_US: u64 = 3_000_000;
/// The most keys that a core watches for other nodes. Their clients still retry each second.
const WATCHED_MAX: usize = 1 << 16;

/// A blocked client.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::shard) struct Waiter {
    pub(in crate::shard) core: u16,
    pub(in crate::shard) client: u64,
    pub(in crate::shard) interest: Interest,
}

/// What a client waits for. Clients with the same interest compete, and share a queue.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::shard) enum Interest {
    #[default]
    List,
    SortedSet,
    /// New entries of a stream, for the client with this id.
    Entries(u64),
    /// The same for the consumer group with this hash of its name. The deletion of the key ends the wait too.
    Group(u64),
}

/// Why the first waiter of a queue should try again.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
enum Cause {
    #[default]
    None,
    /// The key may have expired or been flushed.
    Tick,
    /// The local store may have changed, and knows whether the key exists.
    Local,
    /// The key may have changed elsewhere.
    Remote,
}

/// The clients with one interest in a key.
#[derive(Debug, Default)]
struct WaiterQueue {
    waiters: VecDeque<Waiter>,
    cause: Cause,
    /// The client whose attempt is in flight, and when it was woken.
    woken: Option<(u64, u64)>,
}

#[derive(Debug)]
struct AwaitedKey {
    name: Box<[u8]>,
    partition: u16,
    /// None is empty.
    queues: BTreeMap<Interest, WaiterQueue>,
    /// Other nodes' cores, each with the end of its watch.
    watchers: Vec<(PeerCore, u64)>,
    has_changed: bool,
}

/// A message that is due about a key.
#[derive(Debug, Clone, Copy)]
pub(in crate::shard) enum Notice {
    Wake(Waiter),
    Changed(PeerCore),
}

/// The awaited keys of a core.
#[derive(Debug, Default)]
pub(in crate::shard) struct Waiters {
    keys: BTreeMap<u128, AwaitedKey>,
    /// Keys that may have a notice due.
    due: Vec<u128>,
}

impl Waiters {
    pub(super) fn is_empty(&self) -> bool {
        self.keys.is_empty()
    }

    #[inline]
    pub(in crate::shard) fn has_due(&self) -> bool {
        !self.due.is_empty()
    }

    /// The number of clients that wait before the request, if it is the first attempt of a blocking pop.
    #[inline]
    pub(super) fn ahead_of(&self, request: &Request<'_>) -> usize {
        if self.keys.is_empty() || request.row.command() != Some(Command::Exec) {
            return 0;
        }
        let awaited = self.keys.get(&request.the_key().hash).zip(blocking::pop_of_first_attempt(request.args));
        let Some((key, pop)) = awaited else { return 0 };
        let interest = if pop.group == Group::SortedSet { Interest::SortedSet } else { Interest::List };
        let Some(queue) = key.queues.get(&interest) else { return 0 };
        queue.waiters.iter().take_while(|waiter| waiter.client != request.asker.client).count()
    }

    /// Whether clients wait for a key, and whether its deletion would end the wait of any.
    pub(in crate::shard) fn blocking(&self, hash: u128) -> [bool; 2] {
        let last = self.keys.get(&hash).and_then(|key| key.queues.keys().next_back());
        [last.is_some(), matches!(last, Some(Interest::Group(_)))]
    }

    /// Observes a write that this core stores.
    #[inline]
    pub(super) fn on_write(&mut self, hash: u128) {
        if !mutated(Mutation::WakeIsLost) {
            self.note(hash, Cause::Local);
        }
    }

    /// A replica reports a write.
    pub(in crate::shard) fn on_remote_write(&mut self, hash: u128) {
        self.note(hash, Cause::Remote);
    }

    fn note(&mut self, hash: u128, cause: Cause) {
        let Some(key) = self.keys.get_mut(&hash) else { return };
        key.queues.values_mut().for_each(|queue| queue.cause = queue.cause.max(cause));
        key.has_changed |= cause == Cause::Local;
        self.due.push(hash);
    }

    fn entry(&mut self, key: &Key<'_>) -> &mut AwaitedKey {
        self.due.push(key.hash);
        self.keys.entry(key.hash).or_insert_with(|| AwaitedKey {
            name: key.bytes.into(),
            partition: key.partition,
            queues: Default::default(),
            watchers: Vec::new(),
            has_changed: false,
        })
    }

    /// Queues a client whose first attempt has found nothing. Returns whether a replica should be asked to watch.
    pub(in crate::shard) fn add(&mut self, key: &Key<'_>, waiter: Waiter) -> bool {
        let queues = &mut self.entry(key).queues;
        // A new watch would wake all readers of a stream.
        let joins_watch = !queues.is_empty() && matches!(waiter.interest, Interest::Entries(_) | Interest::Group(_));
        let queue = queues.entry(waiter.interest).or_default();
        let is_first = queue.waiters.is_empty();
        // A write may have come between the attempt and now.
        if is_first {
            queue.cause = if joins_watch { Cause::Remote } else { Cause::Local };
        }
        queue.waiters.push_back(waiter);
        is_first && !joins_watch
    }

    /// Ends the attempt of a woken client. It keeps its place unless it `leaves`.
    pub(in crate::shard) fn end_attempt(&mut self, hash: u128, waiter: Waiter, leaves: bool) {
        let Some(key) = self.keys.get_mut(&hash) else { return };
        let Some(queue) = key.queues.get_mut(&waiter.interest) else { return };
        let was_woken = queue.woken.take_if(|(client, _)| *client == waiter.client).is_some();
        if leaves {
            queue.waiters.iter().position(|other| *other == waiter).and_then(|at| queue.waiters.remove(at));
            queue.cause = queue.cause.max(if was_woken { Cause::Remote } else { Cause::None });
            if queue.waiters.is_empty() {
                key.queues.remove(&waiter.interest);
            }
        }
        self.due.push(hash);
    }

    /// Begins or renews another node's watch.
    pub(in crate::shard) fn watch(&mut self, key: &Key<'_>, peer: PeerCore, now_us: u64) {
        if self.keys.len() < WATCHED_MAX || self.keys.contains_key(&key.hash) {
            let key = self.entry(key);
            key.watchers.retain(|(other, _)| *other != peer);
            key.watchers.push((peer, now_us + WATCH_US));
            key.has_changed = true;
        }
    }

    /// Runs each second. Visits the keys that this node's clients wait for; with `retries`, they try again.
    pub(in crate::shard) fn tick(&mut self, retries: bool, mut visit: impl FnMut(&Key<'_>)) {
        for (hash, key) in &mut self.keys {
            self.due.push(*hash);
            for queue in key.queues.values_mut() {
                queue.cause = queue.cause.max(Cause::Tick);
            }
            if retries && !mutated(Mutation::WakeIsLost) && !key.queues.is_empty() {
                key.queues.values_mut().for_each(|queue| queue.cause = Cause::Remote);
                visit(&Key { bytes: &key.name, partition: key.partition, hash: *hash });
            }
        }
    }

    /// Passes on the notices that are due. `exists` asks the local store.
    pub(in crate::shard) fn take_due(
        &mut self,
        now_us: u64,
        exists: impl Fn(&Key<'_>) -> bool,
        mut send: impl FnMut(&Key<'_>, Notice),
    ) {
        let mut seen = BTreeSet::new();
        for hash in std::mem::take(&mut self.due).into_iter().filter(|hash| seen.insert(*hash)) {
            let Some(awaited) = self.keys.get_mut(&hash) else { continue };
            let key = &Key { bytes: &awaited.name, partition: awaited.partition, hash };
            awaited.watchers.retain(|(_, until_us)| *until_us > now_us);
            if std::mem::take(&mut awaited.has_changed) && !awaited.watchers.is_empty() && exists(key) {
                awaited.watchers.iter().for_each(|(peer, _)| send(key, Notice::Changed(*peer)));
            }
            for (interest, queue) in &mut awaited.queues {
                // A client whose attempt is slow is passed over.
                let slow =
                    queue.woken.filter(|(_, since_us)| now_us >= since_us + ATTEMPT_US).map(|(client, _)| client);
                let next = queue.waiters.iter().find(|waiter| Some(waiter.client) != slow);
                let Some(next) = next else { continue };
                if queue.woken.is_some() && slow.is_none() {
                    continue;
                }
                let is_group = matches!(interest, Interest::Group(_));
                let is_due = match std::mem::take(&mut queue.cause) {
                    Cause::None => false,
                    Cause::Tick => is_group && !exists(key),
                    Cause::Local => is_group || exists(key),
                    Cause::Remote => true,
                };
                if is_due {
                    queue.woken = Some((next.client, now_us));
                    send(key, Notice::Wake(*next));
                }
            }
            if awaited.watchers.is_empty() && awaited.queues.is_empty() {
                self.keys.remove(&hash);
            }
        }
    }
}
