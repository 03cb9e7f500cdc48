//! Reports the keys that expire or are evicted. The index has no names, so a report may need a read of the record.
//!
//! Hints, pages and empty collections are not reported, nor are the keys that recovery finds expired.

use std::collections::{BTreeMap, VecDeque};

use annulus_object::Clock;

use crate::index::{Entry, IndexHash};
use crate::{Disk, Engine, Key, ReadPlan};

/// With so many reports waiting, a standalone store expires no further keys: compaction would drop the unread names.
const BACKLOG_MAX: usize = 4096;

/// Why a key is gone without a write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum RemovalCause {
    /// Its expiry has passed, by this node's clock.
    Expired,
    /// A cache has evicted it.
    Evicted,
}

/// A version that has expired or was evicted.
#[derive(Debug, Clone, Copy)]
#[non_exhaustive]
pub struct Removal {
    /// Which of the two.
    pub cause: RemovalCause,
    /// The partition of its key.
    pub partition: u16,
    /// The clock of its dot.
    pub clock: Clock,
    /// When it was removed, on the steady clock.
    pub at_us: u64,
    /// The expiry of its value in Unix milliseconds; 0 for none.
    pub expires_at_ms: u64,
}

/// The reports that the caller has not taken yet.
#[derive(Debug, Default)]
pub struct Removals {
    causes: Vec<RemovalCause>,
    named: VecDeque<(Removal, Box<[u8]>)>,
    unread: VecDeque<(Removal, ReadPlan)>,
    /// In a standalone store, the reports that [`Engine::take_removal`] has not returned yet.
    unsettled: BTreeMap<IndexHash, Removal>,
    name_bytes: usize,
    dropped: u64,
}

impl Removals {
    /// Reports these causes from now on.
    pub fn select(&mut self, causes: impl IntoIterator<Item = RemovalCause>) {
        self.causes = causes.into_iter().collect();
    }

    /// Takes the next report that has its key's stored name.
    pub fn pop_named(&mut self) -> Option<(Removal, Box<[u8]>)> {
        let next = self.named.pop_front().inspect(|(_, name)| self.name_bytes -= name.len());
        if next.is_none() {
            self.named.shrink_to(BACKLOG_MAX);
        }
        next
    }

    /// Takes the next report whose record is on the disk.
    pub fn pop_unread(&mut self) -> Option<(Removal, ReadPlan)> {
        let next = self.unread.pop_front();
        if next.is_none() {
            self.unread.shrink_to(BACKLOG_MAX);
        }
        next
    }

    /// Returns a report whose read could not start.
    pub fn put_back(&mut self, removal: Removal, plan: ReadPlan) {
        self.unread.push_front((removal, plan));
    }

    /// Whether no report waits.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.named.is_empty() && self.unread.is_empty()
    }

    /// The memory of the reports. Beyond a sixteenth of the store's limit, further ones are dropped.
    pub fn bytes(&self) -> usize {
        let reports = self.named.len() + self.unread.len() + self.unsettled.len();
        self.name_bytes + reports * size_of::<(Removal, ReadPlan)>()
    }

    /// Forgets the removals whose reports were taken. The caller has settled or dropped all of those.
    pub fn forget_taken(&mut self) {
        if self.is_empty() {
            self.unsettled.clear();
        }
    }

    /// The number of reports that were dropped since the last call.
    pub fn take_dropped(&mut self) -> u64 {
        std::mem::take(&mut self.dropped)
    }

    pub(crate) fn has_backlog(&self) -> bool {
        self.unread.len() >= BACKLOG_MAX
    }
}

impl<D: Disk> Engine<D> {
    /// The reports of expired and evicted keys.
    #[inline]
    pub fn removals(&mut self) -> &mut Removals {
        &mut self.removals
    }

    /// In a standalone store, returns the removal that has left a key absent, unless an earlier call has returned it. So a
    /// caller can announce it before it writes the key again. A value that is not in the index yet may be returned repeatedly.
    pub fn take_removal(&mut self, key: &Key<'_>, now_ms: u64) -> Option<Removal> {
        if self.removals.causes.is_empty() {
            return None;
        }
        // This reports a value that has just expired.
        self.counted(key, now_ms);
        let reported = self.removals.unsettled.remove(&IndexHash::of(key.hash));
        if self.describe(key, now_ms).is_some() {
            return None;
        }
        let Some(pending) = self.pending.get(key.hash) else { return reported };
        let record = pending.view();
        let is_expired = pending.counts_as_key
            && (1..=now_ms).contains(&record.expires_at_ms())
            && !self.flush_all.hides(record.dot().clock)
            && self.removals.causes.contains(&RemovalCause::Expired);
        is_expired.then(|| Removal {
            cause: RemovalCause::Expired,
            partition: key.partition,
            clock: record.dot().clock,
            at_us: self.now_us,
            expires_at_ms: record.expires_at_ms(),
        })
    }

    /// Whether the removal of an entry's value is to be reported.
    #[inline]
    pub(crate) fn reports_removal(&self, cause: RemovalCause, partition: u16, entry: &Entry) -> bool {
        self.removals.causes.contains(&cause)
            && !entry.is_tombstone()
            && !self.partitions.is_hints(partition)
            && !self.keydir.is_entry_hidden(partition, entry)
            && !self.flush_all.hides(entry.clock)
    }

    /// Reports an entry that is still indexed. The caller may know the `name` of its key.
    #[cold]
    pub(crate) fn report_removal(&mut self, cause: RemovalCause, partition: u16, entry: &Entry, name: Option<&[u8]>) {
        if self.removals.bytes() >= self.config.memory_bytes / 16 {
            self.removals.dropped += 1;
            return;
        }
        let expires_at_ms = self.keydir.expires_at(partition, entry).unwrap_or(0);
        let removal = Removal { cause, partition, clock: entry.clock, at_us: self.now_us, expires_at_ms };
        let name: Option<Box<[u8]>> = name.map(Box::from);
        match name.or_else(|| self.record_without_io(partition, entry).map(|record| record.key().into())) {
            // A write has replaced the value in time.
            Some(name) if self.pending.get(self.key(&name, partition).hash).is_some() => return,
            Some(name) => {
                self.removals.name_bytes += name.len();
                self.removals.named.push_back((removal, name));
            }
            None => {
                let plan = self.plan(partition, entry);
                self.removals.unread.push_back((removal, plan));
            }
        }
        if self.config.is_alone {
            self.removals.unsettled.insert(entry.hash, removal);
        }
    }
}
