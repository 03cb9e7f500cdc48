//! Read-your-writes: each connection's last write of a key. Its next commands on that key count the write as seen (rule
//! S9), so a client's own writes never become siblings. Of a cart it also keeps the earlier writes that the last one does not
//! cover (rule O1).
//!
//! This is an LRU cache, large enough for a client's pipeline. An evicted entry causes a sibling at worst.
//!
//! ```text
//!  hash of (client, key) ──▶ head of a chain ──▶ entry ──▶ entry           entries also form one list, oldest to newest
//! ```
//!
//! Invariant: every entry is in one chain and in the list. Once the cache is full, only carts allocate.

use annulus_cluster::base::mutation::{Mutation, mutated};
use annulus_cluster::data_plane::effect::Reach;
use annulus_engine::{Disk, Engine};
use annulus_object::Dot;
use smallvec::SmallVec;

use super::request::ReplyBytes;
use crate::commands::dynamo;
use crate::commands::read_object::ReadObject;
use crate::limits;
use crate::shard::core::Core;

/// Entries of one core: 1 MiB.
const ENTRIES_MAX: usize = 16_384;
const NONE: u32 = u32::MAX;

/// A connection's last acknowledged write of a key.
#[derive(Debug, Clone, Copy)]
pub(super) struct OwnWrite {
    pub(super) dot: Dot,
    /// It had no siblings at its coordinator.
    pub(super) has_no_siblings: bool,
    /// The expiry of its value in Unix milliseconds, 0 for never, or [`OwnWrite::DELETED`].
    pub(super) absent_from_ms: u64,
}

impl OwnWrite {
    /// Denotes a delete. No value is written with this expiry, because it lies in the past.
    pub(super) const DELETED: u64 = 1;

    /// Whether it wrote a value that has not expired.
    pub(super) fn is_live(&self, now_ms: u64) -> bool {
        !(1..=now_ms).contains(&self.absent_from_ms)
    }

    /// Whether a cache has evicted it, so that a read need not show it.
    #[inline]
    pub(super) fn is_evicted<D: Disk>(&self, engine: &Engine<D>, partition: u16) -> bool {
        self.dot.clock <= engine.eviction_horizon(partition)
    }

    /// Whether it wrote a value that has expired, and that replicas may have dropped.
    #[inline]
    pub(super) fn has_expired(&self, now_ms: u64) -> bool {
        self.absent_from_ms != Self::DELETED && !self.is_live(now_ms)
    }
}

/// The end of a write's read-your-writes window, in Unix milliseconds.
#[inline]
pub(super) fn checked_until_ms(dot: Dot) -> u64 {
    dot.clock.unix_ms() + limits::OWN_WRITE_CHECKED.as_millis() as u64
}

/// A write that the context of a cart's read has to cover.
#[derive(Debug, Clone, Copy)]
pub(super) struct CartWrite {
    pub(super) dot: Dot,
    /// From then on, the replicas may have no trace of it.
    pub(super) until_ms: u64,
}

impl CartWrite {
    /// A write with this purge time; 0 is never.
    pub(super) fn new(dot: Dot, purge_ms: u64) -> Self {
        let lasts = purge_ms == 0 || mutated(Mutation::PurgedCartWriteChecked);
        Self { dot, until_ms: checked_until_ms(dot).min(if lasts { u64::MAX } else { purge_ms }) }
    }
}

struct Entry {
    client: u64,
    hash: u128,
    write: OwnWrite,
    /// About one for each coordinator.
    cart_writes: Option<Box<SmallVec<[CartWrite; 1]>>>,
    /// The next entry of the chain.
    next: u32,
    older: u32,
    newer: u32,
}

/// The beginning of a chain.
#[derive(Clone, Copy)]
struct Head {
    first: u32,
    /// A one-hash Bloom filter of the chain's entries. Most keys are in no chain, and the filter saves their cache
    /// misses.
    marks: u32,
}

fn mark_of(hash: u128) -> u32 {
    1 << (hash >> 123)
}

/// An LRU cache of last writes, by connection and key.
pub struct OwnWrites {
    entries_max: usize,
    entries: Vec<Entry>,
    /// The length is a power of two, or 0 before the first entry.
    heads: Vec<Head>,
    oldest: u32,
    newest: u32,
}

impl Default for OwnWrites {
    fn default() -> Self {
        Self::with_entries(ENTRIES_MAX)
    }
}

impl OwnWrites {
    /// Creates a cache of at most `entries_max` entries, which must be at least 1 (asserted).
    pub fn with_entries(entries_max: usize) -> Self {
        assert!((1..NONE as usize).contains(&entries_max), "an entry has a number");
        Self { entries_max, entries: Vec::new(), heads: Vec::new(), oldest: NONE, newest: NONE }
    }

    /// The dot of the client's last write of the key with this hash, and whether it had no siblings. `None` if the
    /// value has expired: replicas drop it, so a read would wait in vain for one that has it.
    #[inline]
    pub fn get(&self, client: u64, hash: u128, now_ms: u64) -> Option<(Dot, bool)> {
        self.last(client, hash).filter(|own| !own.has_expired(now_ms)).map(|own| (own.dot, own.has_no_siblings))
    }

    /// The client's last write of the key with this hash, expired or not.
    #[inline]
    pub(super) fn last(&self, client: u64, hash: u128) -> Option<OwnWrite> {
        if self.entries.is_empty() {
            return None;
        }
        Some(self.entries[self.find(client, hash)? as usize].write)
    }

    /// Records an acknowledged write. A client's writes of one key are acknowledged in dot order; if one is late, the
    /// newer entry stays.
    pub fn insert(&mut self, client: u64, hash: u128, (dot, has_no_siblings): (Dot, bool), expires_at_ms: u64) {
        self.note(client, hash, OwnWrite { dot, has_no_siblings, absent_from_ms: expires_at_ms });
    }

    /// As [`OwnWrites::insert`].
    pub(super) fn note(&mut self, client: u64, hash: u128, write: OwnWrite) {
        if self.heads.is_empty() {
            self.heads = vec![Head { first: NONE, marks: 0 }; self.entries_max.next_power_of_two()];
            self.entries.reserve_exact(self.entries_max);
        }
        if let Some(number) = self.find(client, hash) {
            let entry = &mut self.entries[number as usize];
            if entry.write.dot < write.dot {
                entry.write = write;
            }
            self.leave_list(number);
            return self.append(number);
        }
        let head = self.head_of(client, hash);
        let entry = Entry { client, hash, write, cart_writes: None, next: NONE, older: NONE, newer: NONE };
        let number = if self.entries.len() < self.entries_max {
            self.entries.push(entry);
            u32::try_from(self.entries.len() - 1).expect("bounded at the start")
        } else {
            let oldest = self.oldest;
            self.leave_list(oldest);
            self.leave_chain(oldest);
            self.entries[oldest as usize] = entry;
            oldest
        };
        self.entries[number as usize].next = std::mem::replace(&mut self.heads[head].first, number);
        self.heads[head].marks |= mark_of(hash);
        self.append(number);
    }

    /// The dots that the client's read of a cart has to cover.
    #[inline]
    pub(super) fn cart_writes(&self, client: u64, hash: u128, now_ms: u64) -> impl Iterator<Item = Dot> {
        let number = if self.entries.is_empty() { None } else { self.find(client, hash) };
        let writes = number.and_then(|number| self.entries[number as usize].cart_writes.as_deref());
        writes.into_iter().flatten().filter(move |write| write.until_ms > now_ms).map(|write| write.dot)
    }

    /// Adds to those dots the write that was just recorded, and keeps the earlier ones that pass `stays`.
    pub(super) fn add_cart_write(
        &mut self,
        client: u64,
        hash: u128,
        write: CartWrite,
        stays: impl Fn(&CartWrite) -> bool,
    ) {
        let number = self.find(client, hash).expect("the write was just recorded");
        let writes = self.entries[number as usize].cart_writes.get_or_insert_default();
        writes.retain(|earlier| stays(earlier));
        writes.push(write);
    }

    /// The chain of a key. The hash is keyed, so clients cannot force long chains. A multiplication spreads the client
    /// id.
    #[inline]
    fn head_of(&self, client: u64, hash: u128) -> usize {
        let mixed = hash as u64 ^ client.wrapping_mul(0x9E37_79B9_7F4A_7C15).rotate_left(32);
        mixed as usize & (self.heads.len() - 1)
    }

    fn find(&self, client: u64, hash: u128) -> Option<u32> {
        let head = self.heads[self.head_of(client, hash)];
        let mut number = if head.marks & mark_of(hash) == 0 { NONE } else { head.first };
        while number != NONE {
            let entry = &self.entries[number as usize];
            if entry.client == client && entry.hash == hash {
                return Some(number);
            }
            number = entry.next;
        }
        None
    }

    fn leave_chain(&mut self, number: u32) {
        let Entry { client, hash, next, .. } = self.entries[number as usize];
        let head = self.head_of(client, hash);
        let mut marks = 0;
        let mut is_found = self.heads[head].first == number;
        if is_found {
            self.heads[head].first = next;
        }
        let mut other = self.heads[head].first;
        while other != NONE {
            let entry = &mut self.entries[other as usize];
            if entry.next == number {
                entry.next = next;
                is_found = true;
            }
            marks |= mark_of(entry.hash);
            other = entry.next;
        }
        assert!(is_found, "an entry is in the chain of its key");
        self.heads[head].marks = marks;
    }

    fn leave_list(&mut self, number: u32) {
        let Entry { older, newer, .. } = self.entries[number as usize];
        let next_of_older = match older {
            NONE => &mut self.oldest,
            older => &mut self.entries[older as usize].newer,
        };
        assert_eq!(std::mem::replace(next_of_older, newer), number, "an entry's older neighbour names it");
        let next_of_newer = match newer {
            NONE => &mut self.newest,
            newer => &mut self.entries[newer as usize].older,
        };
        assert_eq!(std::mem::replace(next_of_newer, older), number, "an entry's newer neighbour names it");
    }

    /// Makes an entry that is not in the list the newest.
    fn append(&mut self, number: u32) {
        let before = std::mem::replace(&mut self.newest, number);
        assert_ne!(before, number, "an entry is in the list once");
        let entry = &mut self.entries[number as usize];
        entry.older = before;
        entry.newer = NONE;
        match before {
            NONE => self.oldest = number,
            before => self.entries[before as usize].newer = number,
        }
    }
}

/// An acknowledged write.
#[derive(Debug, Clone, Copy)]
pub(super) struct Written<'a> {
    pub(super) own: OwnWrite,
    /// The encoded context for the client's next write.
    pub(super) context: &'a [u8],
}

impl Written<'_> {
    /// A reply with the write's context before it, as an attribute.
    pub(super) fn with_attribute(&self, hash: u128, reply: &[u8]) -> ReplyBytes {
        let mut out = Vec::new();
        dynamo::write_written_attribute(&mut out, (self.own.dot, self.own.has_no_siblings, self.context), hash);
        out.extend_from_slice(reply);
        ReplyBytes::from_vec(out)
    }
}

/// Whether a read shows a state from before its connection's last write. That happens when fallbacks hold the write or
/// have answered the read, or when R + W is not above N.
pub(super) fn misses_own_write(core: &Core, object: &ReadObject<'_>, reach: Reach, own: OwnWrite) -> bool {
    let now_ms = core.now.unix_ms;
    if object.covers(own.dot) || checked_until_ms(own.dot) <= now_ms {
        return false;
    }
    match object.shown() {
        Some(shown) => shown.dot < own.dot,
        None => reach != Reach::Owners && own.is_live(now_ms) && object.latest() < Some(own.dot),
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use annulus_object::{Actor, Clock};
    use proptest::prelude::*;

    use super::*;

    const NOW_MS: u64 = 1_800_000_000_000;

    fn dot(clock: u64) -> Dot {
        Dot::new(Clock::from_raw(clock).unwrap(), Actor::from_raw(1))
    }

    #[test]
    fn a_connection_finds_its_own_write_and_no_others() {
        let mut writes = OwnWrites::default();
        assert_eq!(writes.get(1, 7, NOW_MS), None);
        writes.insert(1, 7, (dot(5), true), 0);
        assert_eq!(writes.get(1, 7, NOW_MS), Some((dot(5), true)));
        assert_eq!((writes.get(2, 7, NOW_MS), writes.get(1, 8, NOW_MS)), (None, None));
        writes.insert(1, 7, (dot(6), false), NOW_MS + 1);
        writes.insert(1, 7, (dot(4), true), 0);
        assert_eq!(writes.get(1, 7, NOW_MS), Some((dot(6), false)));
        assert_eq!(writes.get(1, 7, NOW_MS + 1), None, "it has expired");
        writes.insert(1, 7, (dot(7), true), 0);
        assert_eq!(writes.get(1, 7, NOW_MS + 1), Some((dot(7), true)));
    }

    #[test]
    fn it_takes_no_more_memory_than_it_may() {
        let mut writes = OwnWrites::default();
        for clock in 1..=3 * ENTRIES_MAX as u64 {
            writes.insert(clock, u128::from(clock), (dot(clock), true), 0);
        }
        assert_eq!((writes.entries.len(), writes.entries.capacity()), (ENTRIES_MAX, ENTRIES_MAX));
        assert!(size_of::<Entry>() * ENTRIES_MAX <= 2 << 20);
        let last = 3 * ENTRIES_MAX as u64;
        assert!(writes.get(last, u128::from(last), NOW_MS).is_some());
        assert!(writes.get(1, 1, NOW_MS).is_none());
    }

    proptest! {
        #[test]
        fn the_newest_are_kept(
            entries_max in 1..9usize, asked in prop::collection::vec((0..4u64, 0..4u128, any::<bool>()), 1..200),
        ) {
            let mut writes = OwnWrites::with_entries(entries_max);
            let mut model: VecDeque<(u64, u128, Dot, bool)> = VecDeque::new();
            for (clock, (client, hash, has_no_siblings)) in (1..).zip(asked) {
                writes.insert(client, hash, (dot(clock), has_no_siblings), 0);
                model.retain(|entry| (entry.0, entry.1) != (client, hash));
                model.push_back((client, hash, dot(clock), has_no_siblings));
                if model.len() > entries_max {
                    model.pop_front();
                }
                for (client, hash) in (0..4).flat_map(|client| (0..4).map(move |hash| (client, hash))) {
                    let expected = model.iter().find(|entry| (entry.0, entry.1) == (client, hash));
                    prop_assert_eq!(writes.get(client, hash, NOW_MS), expected.map(|entry| (entry.2, entry.3)));
                }
            }
        }
    }
}
