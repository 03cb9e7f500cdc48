//! A paged slab: numbered slots that grow without ever moving their values.
//!
//! The crate `slab` does not do this job. It keeps all slots in one `Vec`, and here there may be one slot for each key,
//! so a doubling could copy millions of slots while clients wait. Its order of reuse differs too: it keeps its free
//! list when it becomes empty, whereas this slab frees its pages and restarts at number 0.
//!
//! Invariant: a number belongs to one value from `insert` to `remove`; the numbers of removed values
//! are handed out again before new ones, so that they stay below the largest count there ever was.

use super::prefetch::prefetch;

const PAGE_SLOTS: usize = 4096;
const NO_SLOT: u64 = u64::MAX;

enum Slot<T> {
    Full(T),
    /// The next free slot, or [`NO_SLOT`].
    Free(u64),
}

/// Values by number.
pub(crate) struct Slab<T> {
    /// Every page but the last is full.
    pages: Vec<Vec<Slot<T>>>,
    free: u64,
    len: usize,
    /// The slots in all pages, full or free.
    slots: usize,
}

impl<T> Slab<T> {
    /// Bytes that one value takes here.
    pub(crate) const SLOT_BYTES: usize = size_of::<Slot<T>>();

    pub(crate) const fn new() -> Slab<T> {
        Slab { pages: Vec::new(), free: NO_SLOT, len: 0, slots: 0 }
    }

    pub(crate) fn len(&self) -> usize {
        self.len
    }

    /// Bytes of all slots ever used since the slab was last empty.
    #[inline]
    pub(crate) fn bytes(&self) -> usize {
        self.slots * Self::SLOT_BYTES
    }

    /// The values, by ascending number.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (u64, &T)> {
        (0..self.slots as u64).filter_map(|number| Some((number, self.get(number)?)))
    }

    /// Stores `value` and returns its number.
    pub(crate) fn insert(&mut self, value: T) -> u64 {
        self.len += 1;
        if self.free != NO_SLOT {
            let number = self.free;
            let slot = self.slot_mut(number).expect("free slots exist");
            let Slot::Free(next) = std::mem::replace(slot, Slot::Full(value)) else {
                panic!("a slot of the free list is free");
            };
            self.free = next;
            return number;
        }
        if self.pages.last().is_none_or(|page| page.len() == PAGE_SLOTS) {
            self.pages.push(Vec::with_capacity(PAGE_SLOTS));
        }
        let page = self.pages.last_mut().expect("a page was just pushed");
        page.push(Slot::Full(value));
        self.slots += 1;
        self.slots as u64 - 1
    }

    #[inline]
    pub(crate) fn get(&self, number: u64) -> Option<&T> {
        let page = self.pages.get(number as usize / PAGE_SLOTS)?;
        match page.get(number as usize % PAGE_SLOTS)? {
            Slot::Full(value) => Some(value),
            Slot::Free(_) => None,
        }
    }

    /// Prefetches both ends of a value.
    #[inline]
    pub(crate) fn prefetch(&self, number: u64) {
        let Some(page) = self.pages.get(number as usize / PAGE_SLOTS) else { return };
        let offset = number as usize % PAGE_SLOTS;
        if let Some(slot) = page.get(offset) {
            prefetch(slot);
        }
        if let Some(next) = page.get(offset + 1) {
            prefetch(next);
        }
    }

    #[inline]
    pub(crate) fn get_mut(&mut self, number: u64) -> Option<&mut T> {
        match self.slot_mut(number)? {
            Slot::Full(value) => Some(value),
            Slot::Free(_) => None,
        }
    }

    /// Removes the value of `number`. Removing the last value frees all pages but the first.
    pub(crate) fn remove(&mut self, number: u64) -> Option<T> {
        let next = self.free;
        let slot = self.slot_mut(number)?;
        if matches!(slot, Slot::Free(_)) {
            return None;
        }
        let Slot::Full(value) = std::mem::replace(slot, Slot::Free(next)) else {
            panic!("the slot was seen to be full");
        };
        self.free = number;
        self.len -= 1;
        if self.len == 0 {
            self.clear();
        }
        Some(value)
    }

    /// Drops all values and all pages but the first.
    pub(crate) fn clear(&mut self) {
        self.pages.truncate(1);
        self.pages.shrink_to(1);
        self.pages.iter_mut().for_each(Vec::clear);
        self.free = NO_SLOT;
        self.len = 0;
        self.slots = 0;
    }

    #[inline]
    fn slot_mut(&mut self, number: u64) -> Option<&mut Slot<T>> {
        let page = self.pages.get_mut(number as usize / PAGE_SLOTS)?;
        page.get_mut(number as usize % PAGE_SLOTS)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_reused_and_values_stay() {
        let mut slab = Slab::new();
        let count = PAGE_SLOTS as u64 * 2 + 10;
        for n in 0..count {
            assert_eq!(slab.insert(n * 3), n);
        }
        for n in (0..count).step_by(2) {
            assert_eq!(slab.remove(n), Some(n * 3));
            assert_eq!(slab.remove(n), None);
            assert_eq!(slab.get(n), None);
        }
        assert_eq!(slab.get(1), Some(&3));
        let bytes = slab.bytes();
        let numbers: Vec<u64> = (0..count / 2).map(|n| slab.insert(n)).collect();
        assert!(numbers.iter().all(|number| *number < count && number % 2 == 0));
        assert_eq!((slab.bytes(), slab.len()), (bytes, count as usize));
        assert_eq!(slab.get(count), None);
    }

    #[test]
    fn an_empty_slab_starts_over() {
        let mut slab = Slab::new();
        let numbers: Vec<u64> = (0..PAGE_SLOTS * 3).map(|n| slab.insert(n)).collect();
        numbers.into_iter().for_each(|number| assert!(slab.remove(number).is_some()));
        assert_eq!((slab.len(), slab.bytes(), slab.pages.len()), (0, 0, 1));
        assert_eq!(slab.insert(1), 0);
    }

    #[test]
    fn a_boxed_slice_takes_two_words() {
        assert_eq!(Slab::<Box<[u8]>>::SLOT_BYTES, 16);
    }
}
