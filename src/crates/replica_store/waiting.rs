//! Queues of pending requests: stores wait for a commit, a record or room in the engine; loads wait for a record.
//!
//! Invariant: all queues are bounded. [`STALLED_MAX`] and [`STALLED_BYTES_MAX`] bound stalled stores, the engine's
//! limit of reads bounds waiting merges, [`UNREAD_MAX`] bounds loads, and the engine's frames bound stores that wait
//! for a commit.

use std::collections::VecDeque;
use std::rc::Rc;

use annulus_cluster::base::ids::{Home, NodeId, StoreToken};
use annulus_cluster::data_plane::event::{Key, Now};
use annulus_engine::{Commit, MergeTicket, ReadPlan, Record};
use annulus_object::{Clock, Database, ObjectView};

/// Maximum number of stores that wait for room, and maximum total bytes of their keys and objects.
pub(super) const STALLED_MAX: usize = 1024;
const STALLED_BYTES_MAX: usize = 16 << 20;
/// Maximum number of loads that wait until the engine can start their read.
const UNREAD_MAX: usize = 4096;
/// A store that finds no room for this long is refused. Its coordinator has timed out by then.
const STALL_US_MAX: u64 = 1_000_000;

/// A store that the engine has no room for yet.
#[derive(Debug)]
pub(super) struct Stalled {
    pub(super) token: StoreToken,
    pub(super) home: Home,
    pub(super) hash: u128,
    pub(super) object: Box<[u8]>,
    pub(super) until_us: u64,
    key: Box<[u8]>,
}

impl Stalled {
    pub(super) fn new(token: StoreToken, home: Home, key: &Key<'_>, object: &[u8], now: Now) -> Self {
        assert_eq!(key.partition, home.partition(), "the key is made anew from the home's partition");
        let until_us = now.steady_us + STALL_US_MAX;
        Self { token, home, hash: key.hash, key: key.bytes.into(), object: object.into(), until_us }
    }

    pub(super) fn key(&self) -> Key<'_> {
        Key { bytes: &self.key, partition: self.home.partition(), hash: self.hash }
    }

    fn bytes(&self) -> usize {
        self.key.len() + self.object.len()
    }
}

/// A merge that waits for room after its read; `record` is `None` if the record was gone.
#[derive(Debug)]
pub(super) struct Unmerged {
    pub(super) token: StoreToken,
    pub(super) ticket: MergeTicket,
    pub(super) record: Option<Rc<Record>>,
    pub(super) until_us: u64,
}

impl Unmerged {
    pub(super) fn new(token: StoreToken, ticket: MergeTicket, record: Option<Rc<Record>>, now: Now) -> Self {
        Self { token, ticket, record, until_us: now.steady_us + STALL_US_MAX }
    }
}

/// A pending load.
#[derive(Debug)]
pub(super) struct Loading {
    pub(super) token: StoreToken,
    pub(super) home: Home,
    pub(super) hash: u128,
    /// The key's bytes from the request. Empty where only a hint's name is known.
    pub(super) key: Vec<u8>,
}

impl Loading {
    pub(super) fn key(&self) -> Key<'_> {
        Key { bytes: &self.key, partition: self.home.partition(), hash: self.hash }
    }

    /// The hint's target node, if this load knows the hint only by its name.
    pub(super) fn name_only(&self) -> Option<u64> {
        match self.home {
            Home::Hinted { target, .. } if self.key.is_empty() => Some(target.raw()),
            _ => None,
        }
    }

    /// Whether this load is for the node's own replica and has no key bytes: the key is empty, or only part of its hash
    /// is known.
    pub(super) fn is_by_hash(&self) -> bool {
        matches!(self.home, Home::Owned(_)) && self.key.is_empty()
    }
}

/// The request that a record is read for.
#[derive(Debug)]
pub(super) enum Reading {
    Merge { token: StoreToken, ticket: MergeTicket },
    Load(Loading),
}

/// Stores and loads that are tried again later.
#[derive(Debug, Default)]
pub(super) struct Waiting {
    stalled: VecDeque<Stalled>,
    stalled_bytes: usize,
    unmerged: VecDeque<Unmerged>,
    unread: VecDeque<(Reading, ReadPlan)>,
}

impl Waiting {
    /// Whether one more store of so many bytes may wait.
    pub(super) fn has_room(&self, bytes: usize) -> bool {
        self.stalled.len() < STALLED_MAX && self.stalled_bytes + bytes <= STALLED_BYTES_MAX
    }

    /// Whether any stalled store has a key in a database other than 0.
    pub(super) fn has_databases(&self) -> bool {
        self.stalled.iter().any(|stalled| Database::split(&stalled.key).0 != Database::ZERO)
    }

    /// Whether so many stores wait that writes should go to other nodes.
    pub(super) fn is_crowded(&self) -> bool {
        self.stalled.len() >= STALLED_MAX / 2 || self.stalled_bytes >= STALLED_BYTES_MAX / 2
    }

    pub(super) fn add_stalled(&mut self, stalled: Stalled) {
        assert!(self.has_room(stalled.bytes()), "stalled stores are bounded");
        self.stalled_bytes += stalled.bytes();
        self.stalled.push_back(stalled);
    }

    /// Puts back the store that [`Waiting::next_stalled`] gave last.
    pub(super) fn return_stalled(&mut self, stalled: Stalled) {
        assert!(self.has_room(stalled.bytes()), "its place was not given away");
        self.stalled_bytes += stalled.bytes();
        self.stalled.push_front(stalled);
    }

    pub(super) fn next_stalled(&mut self) -> Option<Stalled> {
        let stalled = self.stalled.pop_front()?;
        self.stalled_bytes -= stalled.bytes();
        assert!(!self.stalled.is_empty() || self.stalled_bytes == 0, "the bytes are those of the stalled stores");
        Some(stalled)
    }

    /// The minimum, over all stalled stores, of the clock of the store's newest version.
    pub(super) fn oldest(&self) -> Option<Clock> {
        let newest = |stalled: &Stalled| Some(ObjectView::checked_before(&stalled.object).latest()?.dot.clock);
        self.stalled.iter().filter_map(newest).min()
    }

    /// Whether a store to the node's own replica of `partition` is stalled.
    pub(super) fn has_any_of(&self, partition: u16) -> bool {
        self.stalled.iter().any(|stalled| stalled.home == Home::Owned(partition))
    }

    /// Stalled stores of a key.
    pub(super) fn stalled_at(&self, home: Home, hash: u128) -> impl Iterator<Item = &Stalled> {
        self.stalled.iter().filter(move |stalled| (stalled.home, stalled.hash) == (home, hash))
    }

    /// Whether a store of the key is stalled, as a replica write or as a hint.
    #[inline]
    pub(super) fn has_stalled(&self, hash: u128) -> bool {
        !self.stalled.is_empty() && self.stalled.iter().any(|stalled| stalled.hash == hash)
    }

    /// Calls `visit` with the target of each stalled hint for the key.
    #[inline]
    pub(super) fn stalled_targets(&self, key: &Key<'_>, mut visit: impl FnMut(NodeId)) {
        if self.stalled.is_empty() {
            return;
        }
        for stalled in self.stalled.iter().filter(|stalled| stalled.hash == key.hash) {
            if let Home::Hinted { target, .. } = stalled.home {
                visit(target);
            }
        }
    }

    pub(super) fn add_unmerged(&mut self, unmerged: Unmerged) {
        self.unmerged.push_back(unmerged);
    }

    pub(super) fn unmerged(&self) -> usize {
        self.unmerged.len()
    }

    pub(super) fn next_unmerged(&mut self) -> Option<Unmerged> {
        self.unmerged.pop_front()
    }

    /// Queues a request whose read cannot start yet. A load is returned as an error if the queue is full. Merges are
    /// always queued, because the engine bounds them.
    pub(super) fn add_unread(&mut self, reading: Reading, plan: ReadPlan) -> Result<(), Reading> {
        if matches!(reading, Reading::Load(_)) && self.unread.len() >= UNREAD_MAX {
            return Err(reading);
        }
        self.unread.push_back((reading, plan));
        Ok(())
    }

    pub(super) fn unread(&self) -> usize {
        self.unread.len()
    }

    pub(super) fn next_unread(&mut self) -> Option<(Reading, ReadPlan)> {
        self.unread.pop_front()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.stalled.is_empty() && self.unmerged.is_empty() && self.unread.is_empty()
    }
}

/// Stores that wait for a commit, in the order of the commits. The log has two instances, whose commits are
/// independent.
#[derive(Debug, Default)]
pub(super) struct Commits {
    /// The ordinal of the newest durable commit of each instance.
    durable: [u64; 2],
    /// The ordinal of each instance's newest commit that a request waits for.
    awaited: [u64; 2],
    queues: [VecDeque<(Commit, StoreToken)>; 2],
}

impl Commits {
    #[inline(always)]
    pub(super) fn wait(&mut self, commit: Commit, token: StoreToken) {
        assert!(commit.ordinal > self.durable[usize::from(commit.instance)], "the end of the commit is still to come");
        if token != StoreToken::NOBODY {
            let awaited = &mut self.awaited[usize::from(commit.instance)];
            *awaited = commit.ordinal.max(*awaited);
        }
        let queue = &mut self.queues[usize::from(commit.instance)];
        // Nearly always the newest commit. Only a store whose object was written already waits for an older one.
        match queue.back() {
            Some((last, _)) if *last > commit => {
                queue.insert(queue.partition_point(|(other, _)| *other <= commit), (commit, token));
            }
            _ => queue.push_back((commit, token)),
        }
        debug_assert!(
            queue.iter().is_sorted_by_key(|(commit, _)| *commit),
            "stores wait in the order of their commits"
        );
    }

    /// Removes the stores that wait for this commit or an earlier one of its instance, and passes them to `visit`.
    pub(super) fn up_to(&mut self, commit: Commit, mut visit: impl FnMut(StoreToken)) {
        let durable = &mut self.durable[usize::from(commit.instance)];
        assert!(commit.ordinal > *durable, "commits become durable in their order, and once");
        *durable = commit.ordinal;
        let queue = &mut self.queues[usize::from(commit.instance)];
        while let Some((_, token)) = queue.pop_front_if(|(other, _)| *other <= commit) {
            visit(token);
        }
    }

    /// Removes the stores that wait for exactly this failed commit, and passes them to `visit`.
    pub(super) fn of(&mut self, commit: Commit, mut visit: impl FnMut(StoreToken)) {
        assert!(commit.ordinal > self.durable[usize::from(commit.instance)], "a durable commit does not fail later");
        self.queues[usize::from(commit.instance)].retain(|(other, token)| {
            if *other == commit {
                visit(*token);
            }
            *other != commit
        });
    }

    /// Whether a request may be waiting for a commit.
    pub(super) fn is_awaited(&self) -> bool {
        self.awaited.iter().zip(&self.durable).any(|(awaited, durable)| awaited > durable)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.queues.iter().all(VecDeque::is_empty)
    }
}
