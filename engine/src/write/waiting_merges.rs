//! Objects whose merge waits for a disk read of the stored record.
//!
//! They are not stored yet, and no command reads them. But every lookup of the key's versions includes theirs, so that
//! a new write covers every dot that this node has issued for the key (rule S2).
//!
//! Invariant: every waiting merge is in `by_key` once, under its key's hash.

use std::collections::{BTreeMap, HashMap};

use annulus_object::{Clock, ObjectView};
use smallvec::SmallVec;

use crate::base::keyed_hash::{BuildPassThrough, KeyedHash};
use crate::engine::Key;
use crate::index::versions::Versions;
use crate::write::fullness::SpaceCheck;

/// Identifies a waiting merge, for [`crate::Engine::merge_with`] or [`crate::Engine::abandon_merge`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct MergeTicket(u64);

pub(crate) struct WaitingMerge {
    key: Box<[u8]>,
    partition: u16,
    hash: u128,
    object: Box<[u8]>,
    versions: Versions,
    pub(crate) check: SpaceCheck,
}

impl WaitingMerge {
    pub(crate) fn new(key: &Key<'_>, object: &ObjectView<'_>, check: SpaceCheck) -> Self {
        let (bytes, partition, hash) = (key.bytes.into(), key.partition, key.hash);
        Self {
            key: bytes,
            partition,
            hash,
            object: object.bytes().into(),
            versions: Versions::of_object(object),
            check,
        }
    }

    pub(crate) fn key(&self) -> Key<'_> {
        Key { bytes: &self.key, partition: self.partition, hash: self.hash }
    }

    pub(crate) fn object(&self) -> ObjectView<'_> {
        ObjectView::checked_before(&self.object)
    }

    fn bytes(&self) -> usize {
        size_of::<Self>() + self.key.len() + self.object.len()
    }
}

/// All waiting merges of a core.
#[derive(Default)]
pub(crate) struct WaitingMerges {
    merges: BTreeMap<MergeTicket, WaitingMerge>,
    by_key: HashMap<KeyedHash, SmallVec<[MergeTicket; 2]>, BuildPassThrough>,
    issued: u64,
    bytes: usize,
}

impl WaitingMerges {
    /// A ticket that was never used.
    pub(crate) fn next_ticket(&mut self) -> MergeTicket {
        self.issued += 1;
        MergeTicket(self.issued)
    }

    /// The smallest clock among the latest versions of the waiting objects.
    pub(crate) fn oldest(&self) -> Option<Clock> {
        let newest = |waiting: &WaitingMerge| waiting.versions.latest().map(|latest| latest.dot.clock);
        self.merges.values().filter_map(newest).min()
    }

    /// Keeps an object until its stored record has been read.
    pub(crate) fn insert(&mut self, ticket: MergeTicket, waiting: WaitingMerge) {
        self.bytes += waiting.bytes();
        self.by_key.entry(KeyedHash::new(waiting.hash)).or_default().push(ticket);
        let old = self.merges.insert(ticket, waiting);
        assert!(old.is_none(), "a ticket is one merge's");
    }

    /// Removes a merge. Panics if it is not waiting.
    pub(crate) fn remove(&mut self, ticket: MergeTicket) -> WaitingMerge {
        let waiting = self.merges.remove(&ticket).expect("the ticket is of a merge that waits");
        self.bytes -= waiting.bytes();
        let key = KeyedHash::new(waiting.hash);
        let tickets = self.by_key.get_mut(&key).expect("a waiting merge is indexed");
        let before = tickets.len();
        tickets.retain(|other| *other != ticket);
        assert_eq!(tickets.len() + 1, before, "a waiting merge is indexed once");
        if tickets.is_empty() {
            self.by_key.remove(&key);
        }
        assert_eq!(self.merges.is_empty(), self.by_key.is_empty(), "waiting merges are indexed");
        assert!(!self.merges.is_empty() || self.bytes == 0, "the bytes are those of what waits");
        waiting
    }

    /// The key hashes of a partition's waiting merges.
    pub(crate) fn hashes_in(&self, partition: u16) -> impl Iterator<Item = u128> {
        self.merges.values().filter(move |merge| merge.partition == partition).map(|merge| merge.hash)
    }

    /// Whether a merge waits for a key's record.
    #[inline]
    pub(crate) fn is_waiting(&self, hash: u128) -> bool {
        !self.by_key.is_empty() && self.by_key.contains_key(&KeyedHash::new(hash))
    }

    /// Merges the versions of a key's waiting objects into `versions`.
    pub(crate) fn join(&self, hash: u128, versions: &mut Versions) {
        for ticket in self.by_key.get(&KeyedHash::new(hash)).into_iter().flatten() {
            versions.take_in(&self.merges[ticket].versions);
        }
    }

    /// The objects that wait for a key's record.
    pub(crate) fn objects(&self, hash: u128) -> impl Iterator<Item = ObjectView<'_>> {
        let tickets = if self.by_key.is_empty() { None } else { self.by_key.get(&KeyedHash::new(hash)) };
        tickets.into_iter().flatten().map(|ticket| self.merges[ticket].object())
    }

    pub(crate) fn len(&self) -> usize {
        self.merges.len()
    }

    /// Memory in use.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }
}
