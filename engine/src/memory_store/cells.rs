//! A size-class allocator: small numbered cells, in pages of one cell size each.
//!
//! A cell's number encodes its location, so a cell needs no pointer, and a lookup costs one cache miss.
//!
//! When fewer values have one size, their pages become sparse, and no other size can use the room. So the owner *defragments*:
//! it moves the cells of the highest pages into the holes of the lowest.
//!
//! Invariant: a page is listed as open exactly when it has a free cell, and it is freed with its last used cell.

use std::collections::{BTreeMap, BTreeSet};

use crate::base::slab::Slab;

/// Ends a page's list of free cells.
const NO_CELL: u16 = u16::MAX;
const PAGE_BYTES: usize = 32 << 10;
/// The allocator takes only large pages back one by one. So in a cache, a size with so many bytes gets pages of so many.
const LARGE_PAGES: [(usize, usize); 2] = [(16 << 20, 2 << 20), (1 << 20, 1 << 20)];
/// The allocator's header in a large page, and the unit to which it rounds one.
const SLICE_BYTES: usize = 64 << 10;
/// A size is defragmented if it has a spare page, and more than one spare cell in so many.
const SPARE_SHARE: usize = 64;

struct Page {
    /// The cells that were ever used.
    bytes: Vec<u8>,
    cell_bytes: u32,
    capacity: u16,
    used: u16,
    /// Head of the free list: the index of a freed cell, whose first two bytes link to the next.
    free: u16,
}

/// The memory that the allocator adds to a page.
fn overhead_bytes(page_bytes: usize) -> usize {
    if page_bytes > SLICE_BYTES { page_bytes.next_multiple_of(SLICE_BYTES) - page_bytes + SLICE_BYTES } else { 0 }
}

/// The pages of all cell sizes, which are multiples of `UNIT_BYTES`.
pub(crate) struct Cells<const UNIT_BYTES: usize> {
    pages: Slab<Page>,
    /// Pages with room, by the size of their cells. The lowest is filled first, so that others can become empty.
    open: BTreeSet<(u32, u64)>,
    /// For each size that is being defragmented, the lowest page to empty.
    emptied_from: BTreeMap<u32, u64>,
    /// The bytes of the pages of each size, if there may be large pages.
    size_bytes: Option<BTreeMap<u32, usize>>,
    /// A cell's number has its first unit in so many bits, below the number of its page.
    unit_bits: u32,
    bytes: usize,
}

impl<const UNIT_BYTES: usize> Cells<UNIT_BYTES> {
    pub(crate) fn new(has_large_pages: bool) -> Self {
        let page_bytes = if has_large_pages { LARGE_PAGES[0].1 } else { PAGE_BYTES };
        Self {
            pages: Slab::new(),
            open: BTreeSet::new(),
            emptied_from: BTreeMap::new(),
            size_bytes: has_large_pages.then(BTreeMap::new),
            unit_bits: (page_bytes / UNIT_BYTES).next_power_of_two().ilog2(),
            bytes: 0,
        }
    }

    /// The cell size for `bytes`.
    pub(crate) const fn cell_bytes(bytes: usize) -> usize {
        bytes.next_multiple_of(UNIT_BYTES)
    }

    /// The page of a cell, and where the cell begins in it.
    #[inline]
    fn place_of(&self, number: u64) -> (u64, usize) {
        (number >> self.unit_bits, (number & ((1 << self.unit_bits) - 1)) as usize * UNIT_BYTES)
    }

    fn add_page(&mut self, cell_bytes: u32) -> u64 {
        let size_bytes = self.size_bytes.as_mut().map(|sizes| sizes.entry(cell_bytes).or_default());
        let large = size_bytes.as_deref().and_then(|bytes| LARGE_PAGES.iter().find(|(from, _)| bytes >= from));
        let page_bytes = large.map_or(PAGE_BYTES, |(_, bytes)| bytes - SLICE_BYTES);
        let capacity = (page_bytes / cell_bytes as usize).clamp(1, NO_CELL.into());
        let bytes = Vec::with_capacity(capacity * cell_bytes as usize);
        if let Some(size_bytes) = size_bytes {
            *size_bytes += bytes.capacity();
        }
        self.bytes += overhead_bytes(bytes.capacity());
        let number = self.pages.insert(Page { bytes, cell_bytes, capacity: capacity as u16, used: 0, free: NO_CELL });
        self.open.insert((cell_bytes, number));
        number
    }

    /// Bytes of the cells in use, and the overhead of large pages.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    fn lowest_open(&self, cell_bytes: u32) -> Option<u64> {
        self.open.range((cell_bytes, 0)..=(cell_bytes, u64::MAX)).next().map(|(_, number)| *number)
    }

    /// Allocates a cell for `bytes`. Its contents are unspecified.
    pub(crate) fn take(&mut self, bytes: usize) -> u64 {
        assert!((1..=SLICE_BYTES).contains(&bytes), "a cell fits a page");
        let cell_bytes = Self::cell_bytes(bytes) as u32;
        let number = self.lowest_open(cell_bytes).unwrap_or_else(|| self.add_page(cell_bytes));
        let page = self.pages.get_mut(number).expect("an open page is there");
        let mut start = usize::from(page.free) * cell_bytes as usize;
        if page.free == NO_CELL {
            start = page.bytes.len();
            page.bytes.resize(start + cell_bytes as usize, 0);
        } else {
            page.free = u16::from_le_bytes([page.bytes[start], page.bytes[start + 1]]);
        }
        page.used += 1;
        if page.used == page.capacity {
            self.open.remove(&(cell_bytes, number));
        }
        self.bytes += cell_bytes as usize;
        number << self.unit_bits | (start / UNIT_BYTES) as u64
    }

    /// A cell that is in use.
    #[inline]
    pub(crate) fn get(&self, number: u64) -> &[u8] {
        let (page, start) = self.place_of(number);
        let page = self.pages.get(page).expect("a cell in use has its page");
        &page.bytes[start..start + page.cell_bytes as usize]
    }

    /// A cell that is in use, mutably.
    #[inline]
    pub(crate) fn get_mut(&mut self, number: u64) -> &mut [u8] {
        let (page, start) = self.place_of(number);
        let page = self.pages.get_mut(page).expect("a cell in use has its page");
        &mut page.bytes[start..start + page.cell_bytes as usize]
    }

    /// Frees a cell. All but its first two bytes stay unchanged while its page exists.
    pub(crate) fn free(&mut self, number: u64) {
        let (number, start) = self.place_of(number);
        let page = self.pages.get_mut(number).expect("a cell in use has its page");
        if page.used == page.capacity {
            self.open.insert((page.cell_bytes, number));
        }
        page.bytes[start..start + 2].copy_from_slice(&page.free.to_le_bytes());
        (page.free, page.used) = ((start as u32 / page.cell_bytes) as u16, page.used - 1);
        self.bytes -= page.cell_bytes as usize;
        if page.used == 0 {
            self.open.remove(&(page.cell_bytes, number));
            if let Some(size_bytes) = self.size_bytes.as_mut().and_then(|sizes| sizes.get_mut(&page.cell_bytes)) {
                *size_bytes -= page.bytes.capacity();
            }
            self.bytes -= overhead_bytes(page.bytes.capacity());
            self.pages.remove(number);
        }
    }

    /// Chooses the pages to empty. Returns whether there are any.
    pub(crate) fn plan_defragmentation(&mut self) -> bool {
        self.emptied_from.clear();
        if self.open.len() <= self.pages.len() / SPARE_SHARE {
            return false;
        }
        let mut sizes = BTreeMap::<u32, Vec<(u64, &Page)>>::new();
        for (number, page) in self.pages.iter() {
            sizes.entry(page.cell_bytes).or_default().push((number, page));
        }
        for (cell_bytes, pages) in sizes {
            let used: usize = pages.iter().map(|(_, page)| usize::from(page.used)).sum();
            // The first page behind those that hold so many cells.
            let behind = |cells: usize| {
                let mut capacity = 0;
                let last = pages.iter().position(|(_, page)| {
                    capacity += usize::from(page.capacity);
                    capacity >= cells
                });
                Some(pages.get(last? + 1)?.0)
            };
            // More cells are freed while the owner passes over them.
            let first = behind(used + used / SPARE_SHARE).and(behind(used - used / SPARE_SHARE));
            self.emptied_from.extend(first.map(|first| (cell_bytes, first)));
        }
        !self.emptied_from.is_empty()
    }

    /// Copies a cell to a lower page if its own is to be emptied. The caller then frees the original.
    pub(crate) fn copy_down(&mut self, number: u64) -> Option<u64> {
        if self.emptied_from.is_empty() {
            return None;
        }
        let page = self.place_of(number).0;
        let cell_bytes = self.pages.get(page).expect("a cell in use has its page").cell_bytes;
        if page < *self.emptied_from.get(&cell_bytes)? || page <= self.lowest_open(cell_bytes)? {
            return None;
        }
        let bytes = self.get(number).to_vec();
        let copy = self.take(bytes.len());
        self.get_mut(copy).copy_from_slice(&bytes);
        Some(copy)
    }
}

#[cfg(test)]
mod tests {
    use crate::memory_store::{CELL_BYTES_MAX, ShortCells as Cells};

    #[test]
    fn sparse_pages_are_emptied_and_their_cells_keep_their_bytes() {
        let mut cells = Cells::new(false);
        let numbers: Vec<u64> = (0..12_800).map(|_| cells.take(256)).collect();
        assert!(!cells.plan_defragmentation());
        for (n, four) in numbers.chunks(4).enumerate() {
            cells.get_mut(four[0]).fill(n as u8);
            four[1..].iter().for_each(|number| cells.free(*number));
        }
        assert!(cells.plan_defragmentation() && cells.pages.len() == 100);
        for (n, old) in numbers.into_iter().step_by(4).enumerate() {
            let new = cells.copy_down(old).inspect(|_| cells.free(old));
            assert_eq!(cells.get(new.unwrap_or(old)), [n as u8; 256]);
        }
        assert!(!cells.plan_defragmentation() && cells.pages.len() == 25);
    }

    #[test]
    fn large_pages_hold_cells_of_the_least_and_the_greatest_size() {
        for bytes in [8, CELL_BYTES_MAX] {
            let mut cells = Cells::new(true);
            let numbers: Vec<u64> = (0..(2 << 20) / bytes).map(|_| cells.take(bytes)).collect();
            assert!(cells.pages.len() <= 35);
            numbers.iter().for_each(|number| cells.get_mut(*number)[..8].copy_from_slice(&number.to_le_bytes()));
            for number in numbers {
                assert_eq!(cells.get(number)[..8], number.to_le_bytes());
                cells.free(number);
            }
            assert_eq!(cells.bytes(), 0);
            assert_eq!(cells.size_bytes.unwrap().values().sum::<usize>(), 0);
        }
    }

    #[test]
    fn freed_cells_are_used_again_and_empty_pages_go() {
        let mut cells = Cells::new(false);
        let take = |cells: &mut Cells, n: usize| {
            let number = cells.take(n % CELL_BYTES_MAX + 1);
            cells.get_mut(number).fill((n % 251) as u8);
            number
        };
        let mut numbers: Vec<u64> = (0..20_000).map(|n| take(&mut cells, n)).collect();
        let before = (cells.pages.len(), cells.bytes());
        numbers.iter().step_by(3).for_each(|number| cells.free(*number));
        (0..numbers.len()).step_by(3).for_each(|n| numbers[n] = take(&mut cells, n));
        assert_eq!((cells.pages.len(), cells.bytes()), before);
        for (n, number) in numbers.into_iter().enumerate() {
            assert_eq!(cells.get(number), vec![(n % 251) as u8; Cells::cell_bytes(n % CELL_BYTES_MAX + 1)]);
            cells.free(number);
        }
        assert_eq!((cells.pages.len(), cells.open.len(), cells.bytes()), (0, 0, 0));
    }
}
