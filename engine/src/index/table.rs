//! One partition's hash table: ordered linear probing with backward-shift deletion, without wrap-around.
//!
//! ```text
//! slots   home positions ─────────────────────────────────────────┬─ pad ─┐
//!         │ a │ b │ c │   │   │ d │ e │   │ f │ ...               │       │
//! chunks  └──────── 85 ────────┴──────── 85 ────────┴──────── 85 ─────────┘
//! home(hash) = high × homes / 2^64, which grows with the hash
//! ```
//!
//! Invariant: filled slots ascend by hash, and each is at or after its home with no empty slot in between. So a lookup
//! probes from the home to the first empty or larger slot, and a hash range is a contiguous range of slots.
//!
//! Resizing is incremental and in place: each insertion or removal moves one hash range, so no request waits for the
//! whole table. Meanwhile hashes below a border use the homes of the smaller size, and the others those of the larger.
//! Homes still grow with the hash, so the invariant holds throughout. The border moves down while a table grows, and up
//! while it shrinks.
//!
//! Memory: at a load factor of 0.9 a table grows by a quarter, a large one by an eighth. It shrinks by as much when
//! that leaves a load of at most 0.85. Each partition starts at a different phase of the growth step, so a core's
//! memory per key stays near its average at any key count. Slots are in equal-sized chunks, so memory freed by one
//! table fits any other. With one allocation per table, the allocator would hold 20 to 100 % extra.
//!
//! The table knows nothing about a slot except its hash.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use super::entry::IndexHash;
use crate::base::prefetch::prefetch;

/// A fixed-size slot that carries its own hash.
pub(crate) trait Slot: Copy {
    /// A slot that holds nothing.
    const EMPTY: Self;
    /// Whether the smallest table keeps its memory when its last slot is removed, because further ones come and go.
    const KEEPS_SMALLEST_TABLE: bool = false;
    /// Whether the slot holds nothing.
    fn is_empty(&self) -> bool;
    /// The upper 64 bits of the hash.
    fn high(&self) -> u64;
    /// The lower 8 bits of the hash.
    fn low(&self) -> u8;
    /// The whole hash.
    #[inline]
    fn hash(&self) -> IndexHash {
        IndexHash { high: self.high(), low: self.low() }
    }
}

/// Slots per chunk, and in the smallest table: as many 24-byte slots as leave 8 of [`CHUNK_BYTES`] for the allocator's
/// alignment or header.
const CHUNK_SLOTS: usize = 85;
/// Bytes of memory that a chunk takes.
const CHUNK_BYTES: usize = 2048;
const GROWTH: f64 = 1.25;
/// From this level on, at about 6,000 keys, a table grows by half steps: that saves 1.5 bytes a key, and moves each key
/// twice as often.
const LARGE_LEVEL: f64 = 20.0;
const PAD_MAX: usize = 24;
/// Approximate slots moved per insertion or removal during a resize.
const STRETCH_SLOTS: u64 = 256;
/// The load at a table's end is sampled over this many slots. Larger tables check for shrinking only once per
/// `SHRINK_LOOK_KEYS` keys.
const LAST_SLOTS: usize = 512;
const SHRINK_LOOK_KEYS: usize = 4;
/// The border is compared with the upper 32 bits of a hash. This value is above all hashes.
const BORDER_MAX: u64 = 1 << 32;

type Chunk<S> = [S; CHUNK_SLOTS];

/// A hash table of one partition. Empty tables own no memory, except by [`Slot::KEEPS_SMALLEST_TABLE`].
pub(crate) struct Table<S> {
    chunks: Vec<Box<Chunk<S>>>,
    /// Number of home positions for hashes below the border, and for the others. The two differ only during a resize.
    /// The slots after the homes are the pad, into which the last entries may overflow.
    homes: [u32; 2],
    border: u64,
    len: usize,
    /// Growth steps taken; `grows` is whether the last resize was a growth.
    level: u16,
    grows: bool,
    /// This table's offset within a growth step: 0 to 1.
    phase: f32,
    /// The last slot that a lookup found: low bits of its hash 32 │ chunk 24 │ offset 8. It may have moved since.
    last_found: AtomicU64,
}

impl<S: Slot> Table<S> {
    /// An empty table. `ordinal` selects the phase; multiples of the golden ratio spread consecutive ordinals evenly.
    pub(crate) fn new(ordinal: u16) -> Table<S> {
        const { assert!(size_of::<Chunk<S>>() + 8 <= CHUNK_BYTES) };
        let phase = (f64::from(ordinal) * 0.618_033_988_749_894_9).fract() as f32;
        Table {
            chunks: Vec::new(),
            homes: [0; 2],
            border: 0,
            len: 0,
            level: 0,
            grows: true,
            phase,
            last_found: 0.into(),
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.len
    }

    /// Bytes allocated.
    #[inline(always)]
    pub(crate) fn bytes(&self) -> usize {
        self.chunks.len() * CHUNK_BYTES + self.chunks.capacity() * size_of::<usize>()
    }

    /// The slot of `hash`. A command looks its key up two to five times, and only the first lookup probes.
    #[inline(always)]
    pub(crate) fn get(&self, hash: IndexHash) -> Option<&S> {
        if let Some((chunk, offset)) = self.found_before(hash) {
            return Some(&self.chunks[chunk][offset]);
        }
        self.probe(hash)
    }

    /// The chunk and offset of `hash`, if the last lookup found it and it has not moved since.
    #[inline(always)]
    fn found_before(&self, hash: IndexHash) -> Option<(usize, usize)> {
        let last = self.last_found.load(Relaxed);
        if (last >> 32) as u32 != hash.high as u32 {
            return None;
        }
        let chunk = (last as u32 >> 8) as usize;
        let offset = usize::from(last as u8);
        let slot = &self.chunks.get(chunk)?[offset];
        if slot.hash() != hash || slot.is_empty() {
            return None;
        }
        debug_assert_eq!(self.find(hash), Ok(chunk * CHUNK_SLOTS + offset), "a hash has one slot");
        Some((chunk, offset))
    }

    /// Finds the slot of `hash`, and remembers where it is.
    #[inline(never)]
    fn probe(&self, hash: IndexHash) -> Option<&S> {
        let (chunk, offset) = self.find_place(hash).ok()?;
        self.last_found.store(hash.high << 32 | (chunk as u64) << 8 | offset as u64, Relaxed);
        Some(&self.chunks[chunk][offset])
    }

    /// Prefetches the pointer to the chunk of `hash`.
    #[inline]
    pub(crate) fn prefetch_chunk(&self, hash: IndexHash) {
        if let Some(chunk) = self.chunks.get(self.home(hash.high) / CHUNK_SLOTS) {
            prefetch(chunk);
        }
    }

    /// Prefetches the slots that a lookup of `hash` probes.
    #[inline]
    pub(crate) fn prefetch_slots(&self, hash: IndexHash) {
        let home = self.home(hash.high);
        if let Some(chunk) = self.chunks.get(home / CHUNK_SLOTS) {
            // Every cache line of the first eight slots: the load factor is up to 0.9, so few keys are at their home.
            let first = (home % CHUNK_SLOTS).min(CHUNK_SLOTS - 9);
            for ahead in [0, 2, 4, 6, 8] {
                prefetch(&chunk[first + ahead]);
            }
        }
    }

    /// The slot of `hash`, for changes that leave its hash as it is.
    #[inline(always)]
    pub(crate) fn get_mut(&mut self, hash: IndexHash) -> Option<&mut S> {
        if let Some((chunk, offset)) = self.found_before(hash) {
            return Some(&mut self.chunks[chunk][offset]);
        }
        let index = self.find(hash).ok()?;
        Some(self.slot_mut(index))
    }

    /// As [`Table::get_mut`], but without probing: `None` also if the last lookup was for another hash.
    #[inline(always)]
    pub(crate) fn get_mut_if_found_before(&mut self, hash: IndexHash) -> Option<&mut S> {
        self.found_before(hash).map(|(chunk, offset)| &mut self.chunks[chunk][offset])
    }

    /// Grows so that `more` slots fit.
    pub(crate) fn reserve(&mut self, more: usize) {
        self.maybe_grow(more);
        self.end_resizing();
    }

    /// Shrinks the table to its slots.
    pub(crate) fn fit(&mut self) {
        self.maybe_shrink();
        self.end_resizing();
    }

    /// Stores `slot`, and returns the one of the same hash that it replaced.
    #[inline]
    pub(crate) fn insert(&mut self, slot: S) -> Option<S> {
        assert!(!slot.is_empty(), "an empty slot cannot be told from none");
        match self.find(slot.hash()) {
            Ok(index) => Some(std::mem::replace(self.slot_mut(index), slot)),
            Err(index) => {
                self.insert_at(index, slot);
                debug_assert!(self.find(slot.hash()).is_ok(), "a stored slot is found");
                None
            }
        }
    }

    /// Removes the slot of `hash`, and shifts the displaced slots after it back by one.
    pub(crate) fn remove(&mut self, hash: IndexHash) -> Option<S> {
        let index = self.find(hash).ok()?;
        let removed = *self.slot(index);
        let is_displaced = |at: &usize| !self.slot(*at).is_empty() && self.home(self.slot(*at).high()) < *at;
        let displaced = (index + 1..self.slots()).take_while(is_displaced).count();
        self.close(index, index + displaced);
        self.len -= 1;
        debug_assert!(self.find(hash).is_err(), "a hash has one slot");
        if S::KEEPS_SMALLEST_TABLE && self.chunks.len() == 1 && self.level == 0 {
            return Some(removed);
        }
        if self.slots() <= LAST_SLOTS || self.len.is_multiple_of(SHRINK_LOOK_KEYS) {
            self.maybe_shrink();
        }
        self.go_on_resizing();
        Some(removed)
    }

    /// Filled slots from `high` on, in order.
    pub(crate) fn iter_from(&self, high: u64) -> impl Iterator<Item = &S> {
        let filled = self.iter_slots(self.home(high)).filter(|slot| !slot.is_empty());
        filled.skip_while(move |slot| slot.high() < high)
    }

    /// Filled slots from a position chosen by `random` on, each once.
    pub(crate) fn iter_around(&self, random: u64) -> impl Iterator<Item = &S> {
        let start = fast_range(random, self.slots());
        let around = self.iter_slots(start).chain(self.iter_slots(0).take(start));
        around.filter(|slot| !slot.is_empty())
    }

    /// Removes every slot for which `keep` returns false.
    pub(crate) fn retain(&mut self, mut keep: impl FnMut(&S) -> bool) {
        let (mut end, mut kept) = (0, 0);
        for index in 0..self.slots() {
            let slot = std::mem::replace(self.slot_mut(index), S::EMPTY);
            if slot.is_empty() {
                continue;
            }
            if !keep(&slot) {
                self.len -= 1;
                continue;
            }
            let at = self.home(slot.high()).max(end);
            assert!(at <= index, "slots only move back");
            *self.slot_mut(at) = slot;
            (end, kept) = (at + 1, kept + 1);
        }
        assert_eq!(kept, self.len, "only what was refused is gone");
        self.fit();
    }

    /// Removes everything and frees the memory.
    pub(crate) fn clear(&mut self) {
        (self.chunks, self.homes, self.len, self.level) = (Vec::new(), [0; 2], 0, 0);
    }

    #[inline]
    fn home(&self, high: u64) -> usize {
        let homes = self.homes[usize::from(high >> 32 >= self.border)];
        // A home is below `homes`. Dividing 32 bits by the chunk size is cheaper than dividing 64.
        fast_range(high, homes as usize) as u32 as usize
    }

    #[inline]
    fn slots(&self) -> usize {
        self.chunks.len() * CHUNK_SLOTS
    }

    #[inline]
    fn slot(&self, index: usize) -> &S {
        &self.chunks[index / CHUNK_SLOTS][index % CHUNK_SLOTS]
    }

    #[inline]
    fn slot_mut(&mut self, index: usize) -> &mut S {
        &mut self.chunks[index / CHUNK_SLOTS][index % CHUNK_SLOTS]
    }

    /// All slots from `index` on, empty ones too.
    #[inline]
    fn iter_slots(&self, index: usize) -> impl Iterator<Item = &S> {
        let chunks = self.chunks.get(index / CHUNK_SLOTS..).unwrap_or_default();
        chunks.iter().flat_map(|chunk| chunk.iter()).skip(index % CHUNK_SLOTS)
    }

    /// Where `hash` is, or else where it belongs.
    #[inline]
    fn find(&self, hash: IndexHash) -> Result<usize, usize> {
        let index = |(chunk, offset)| chunk * CHUNK_SLOTS + offset;
        self.find_place(hash).map(index).map_err(index)
    }

    /// As [`Table::find`], but returns a chunk and an offset in it.
    #[inline(always)]
    fn find_place(&self, hash: IndexHash) -> Result<(usize, usize), (usize, usize)> {
        let home = self.home(hash.high);
        let mut chunk = home / CHUNK_SLOTS;
        let mut first = home % CHUNK_SLOTS;
        while let Some(slots) = self.chunks.get(chunk) {
            for offset in first..CHUNK_SLOTS {
                let slot = &slots[offset];
                if slot.is_empty() || slot.high() > hash.high {
                    return Err((chunk, offset));
                }
                if slot.high() == hash.high && slot.low() >= hash.low {
                    let found = slot.low() == hash.low;
                    return if found { Ok((chunk, offset)) } else { Err((chunk, offset)) };
                }
            }
            chunk += 1;
            first = 0;
        }
        Err((chunk, first))
    }

    /// The first empty slot at or after `index`.
    #[inline]
    fn find_empty(&self, index: usize) -> Option<usize> {
        let mut start = index;
        while let Some(chunk) = self.chunks.get(start / CHUNK_SLOTS) {
            if let Some(offset) = chunk[start % CHUNK_SLOTS..].iter().position(Slot::is_empty) {
                return Some(start + offset);
            }
            start = (start / CHUNK_SLOTS + 1) * CHUNK_SLOTS;
        }
        None
    }

    fn insert_at(&mut self, index: usize, slot: S) {
        // Extend the pad if it is full.
        let empty = self.find_empty(index).unwrap_or(self.slots());
        self.extend(empty + 1);
        self.open(index, empty, slot);
        self.len += 1;
        self.maybe_grow(0);
        self.go_on_resizing();
    }

    /// Puts `slot` at `index`. The slots from there on move by one, up to the empty slot at `empty`.
    #[inline]
    fn open(&mut self, mut index: usize, empty: usize, mut slot: S) {
        while index / CHUNK_SLOTS < empty / CHUNK_SLOTS {
            let (chunk, at) = (&mut self.chunks[index / CHUNK_SLOTS], index % CHUNK_SLOTS);
            let last = chunk[CHUNK_SLOTS - 1];
            chunk.copy_within(at..CHUNK_SLOTS - 1, at + 1);
            chunk[at] = slot;
            (slot, index) = (last, (index / CHUNK_SLOTS + 1) * CHUNK_SLOTS);
        }
        let (chunk, at) = (&mut self.chunks[index / CHUNK_SLOTS], index % CHUNK_SLOTS);
        debug_assert!(chunk[empty % CHUNK_SLOTS].is_empty(), "only an empty slot is written over");
        if at < empty % CHUNK_SLOTS {
            chunk.copy_within(at..empty % CHUNK_SLOTS, at + 1);
        }
        chunk[at] = slot;
    }

    /// Shifts the slots after `index`, up to `last`, back by one. `last` becomes empty.
    fn close(&mut self, mut index: usize, last: usize) {
        while index / CHUNK_SLOTS < last / CHUNK_SLOTS {
            let next = (index / CHUNK_SLOTS + 1) * CHUNK_SLOTS;
            let first = *self.slot(next);
            let chunk = &mut self.chunks[index / CHUNK_SLOTS];
            chunk.copy_within(index % CHUNK_SLOTS + 1.., index % CHUNK_SLOTS);
            chunk[CHUNK_SLOTS - 1] = first;
            index = next;
        }
        let (chunk, last) = (&mut self.chunks[index / CHUNK_SLOTS], last % CHUNK_SLOTS);
        if index % CHUNK_SLOTS < last {
            chunk.copy_within(index % CHUNK_SLOTS + 1..=last, index % CHUNK_SLOTS);
        }
        chunk[last] = S::EMPTY;
    }

    /// Begins to grow, unless `more` slots fit.
    #[inline]
    fn maybe_grow(&mut self, more: usize) {
        let fits = |homes: usize| (self.len + more) * 10 <= homes * 9;
        if !fits(self.homes[usize::from(self.grows)] as usize) {
            let level = (self.level..).find(|level| fits(self.homes_at(*level))).expect("levels grow without end");
            self.begin_resizing(level);
        }
    }

    fn maybe_shrink(&mut self) {
        if self.len == 0 {
            return self.clear();
        }
        if self.level_for(self.len) < self.level {
            let level = self.level_for(self.len.max(self.len_by_last_slots()));
            if level < self.level {
                self.begin_resizing(level);
            }
        }
    }

    /// The level that the table would shrink to with `len` keys.
    fn level_for(&self, len: usize) -> u16 {
        (0..self.level).rev().take_while(|level| len * 100 < self.homes_at(*level) * 85).last().unwrap_or(self.level)
    }

    /// Extrapolates the number of keys from the load at the table's end, minus a tenth for sampling error.
    ///
    /// Expiry, and a client that deletes the keys it scans, remove keys in hash order. Shrinking by key count alone
    /// would squeeze the rest into one long cluster, which every lookup and removal would have to probe.
    fn len_by_last_slots(&self) -> usize {
        let parts = (self.slots() / LAST_SLOTS).max(1);
        self.iter_from(u64::MAX - u64::MAX / parts as u64).count() * parts / 10 * 9
    }

    /// Starts a resize, with the border at the end where it changes no home yet.
    fn begin_resizing(&mut self, level: u16) {
        self.end_resizing();
        let homes = u32::try_from(self.homes_at(level)).expect("a partition has far fewer keys");
        (self.level, self.grows) = (level, homes > self.homes[0]);
        self.homes[usize::from(self.grows)] = homes;
        self.border = if self.grows { BORDER_MAX } else { 0 };
        self.extend(self.total_at(level));
    }

    #[inline]
    fn is_resizing(&self) -> bool {
        self.homes[0] != self.homes[1]
    }

    #[inline]
    fn go_on_resizing(&mut self) {
        if self.is_resizing() {
            self.move_border();
        }
    }

    fn end_resizing(&mut self) {
        while self.is_resizing() {
            self.move_border();
        }
    }

    /// Advances the border by one step, and moves the slots that it passes.
    fn move_border(&mut self) {
        let by = BORDER_MAX * STRETCH_SLOTS / u64::from(self.homes[1]);
        let border = if self.grows { self.border.saturating_sub(by) } else { BORDER_MAX.min(self.border + by) };
        let passed = self.take_out(border.min(self.border), border.max(self.border));
        self.border = border;
        self.put_back(passed);
        if border == 0 || border == BORDER_MAX {
            self.homes = [self.homes[usize::from(self.grows)]; 2];
            let wanted = self.total_at(self.level);
            while self.slots() > wanted && self.chunks.pop_if(|chunk| chunk.iter().all(Slot::is_empty)).is_some() {}
            self.chunks.shrink_to_fit();
        }
    }

    /// Removes the slots between two borders, and those that follow without a gap, which may have been displaced by
    /// them.
    fn take_out(&mut self, from: u64, to: u64) -> VecDeque<S> {
        let (Ok(first) | Err(first)) = self.find(IndexHash { high: from << 32, low: 0 });
        let last_home = self.home((to - 1) << 32 | u64::from(u32::MAX));
        let mut taken = VecDeque::with_capacity(2 * STRETCH_SLOTS as usize);
        for index in first..self.slots() {
            let slot = std::mem::replace(self.slot_mut(index), S::EMPTY);
            if !slot.is_empty() {
                taken.push_back(slot);
            } else if index >= last_home {
                break;
            }
        }
        taken
    }

    /// Reinserts ascending slots between which the table has none. A later slot that is in their way is reinserted
    /// after them.
    fn put_back(&mut self, mut slots: VecDeque<S>) {
        let Some(first) = slots.front() else { return };
        let mut next = self.find(first.hash()).expect_err("the slot was taken out");
        while let Some(slot) = slots.pop_front() {
            let at = self.home(slot.high()).max(next);
            next = at + 1;
            self.extend(next);
            let later = std::mem::replace(self.slot_mut(at), slot);
            if !later.is_empty() {
                assert!(later.hash() > slots.back().unwrap_or(&slot).hash(), "slots keep their order");
                slots.push_back(later);
            }
        }
    }

    /// Appends empty chunks until the table has at least `slots` slots.
    #[inline]
    fn extend(&mut self, slots: usize) {
        if slots > self.slots() {
            let chunks = slots.div_ceil(CHUNK_SLOTS);
            self.chunks.reserve_exact(chunks - self.chunks.len());
            self.chunks.resize_with(chunks, || Box::new([S::EMPTY; CHUNK_SLOTS]));
        }
    }

    /// Slots of a table of `level`: whole chunks.
    fn total_at(&self, level: u16) -> usize {
        let steps = f64::from(level) + f64::from(self.phase);
        let chunks = GROWTH.powf(steps.min(steps.midpoint(LARGE_LEVEL))).round();
        chunks as usize * CHUNK_SLOTS
    }

    fn homes_at(&self, level: u16) -> usize {
        let total = self.total_at(level);
        total - (total / 8).clamp(2, PAD_MAX)
    }

    /// Where each filled slot is.
    #[cfg(test)]
    pub(crate) fn places(&self) -> impl Iterator<Item = usize> {
        self.iter_slots(0).enumerate().filter(|(_, slot)| !slot.is_empty()).map(|(at, _)| at)
    }

    /// Panics where the invariant at the top of this file does not hold.
    #[cfg(test)]
    pub(crate) fn check(&self) {
        let mut last = None;
        let mut filled = 0;
        for (at, slot) in self.iter_slots(0).enumerate().filter(|(_, slot)| !slot.is_empty()) {
            let home = self.home(slot.high());
            assert!(home <= at && self.iter_slots(home).take(at - home).all(|slot| !slot.is_empty()));
            assert!(last < Some(slot.hash()));
            last = Some(slot.hash());
            filled += 1;
        }
        assert_eq!(filled, self.len);
        assert!(self.len * 10 <= self.homes[usize::from(self.grows)] as usize * 9);
    }
}

/// `value` scaled from 64 bits to below `end` (0 for 0), keeping the order.
#[inline]
pub(crate) fn fast_range(value: u64, end: usize) -> usize {
    ((u128::from(value) * end as u128) >> 64) as usize
}
