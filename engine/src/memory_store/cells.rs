//! A size-class allocator: small numbered cells, in pages of one cell size each.
//!
//! A cell's number encodes its location, so a cell needs no pointer, and a lookup costs one cache miss.
//!
//! Invariant: a page is listed as open exactly when it has a free cell, and it is freed with its last used cell.

use std::collections::BTreeSet;

use crate::base::slab::Slab;

/// The largest cell.
pub(crate) const CELL_BYTES_MAX: usize = 512;
/// Cells are multiples of this.
const UNIT_BYTES: usize = 8;
const PAGE_BYTES: usize = 32 << 10;
/// A cell's number is its page's number times this, plus the cell's first unit in the page.
const PAGE_UNITS: u64 = (PAGE_BYTES / UNIT_BYTES) as u64;
/// Ends a page's list of free cells.
const NO_CELL: u16 = u16::MAX;

struct Page {
    /// The cells that were ever used.
    bytes: Vec<u8>,
    cell_bytes: u16,
    used: u16,
    /// Head of the free list: the offset of a freed cell, whose first two bytes link to the next.
    free: u16,
}

impl Page {
    fn is_full(&self) -> bool {
        usize::from(self.used) == PAGE_BYTES / usize::from(self.cell_bytes)
    }
}

/// The pages of all cell sizes.
pub(crate) struct Cells {
    pages: Slab<Page>,
    /// Pages with room, by the size of their cells. The lowest is filled first, so that others can become empty.
    open: BTreeSet<(u16, u64)>,
    bytes: usize,
}

/// The cell size for `bytes`.
pub(crate) const fn cell_bytes(bytes: usize) -> usize {
    bytes.next_multiple_of(UNIT_BYTES)
}

/// The page of a cell, and where the cell begins in it.
const fn place_of(number: u64) -> (u64, usize) {
    (number / PAGE_UNITS, (number % PAGE_UNITS) as usize * UNIT_BYTES)
}

impl Cells {
    pub(crate) const fn new() -> Self {
        Self { pages: Slab::new(), open: BTreeSet::new(), bytes: 0 }
    }

    /// Bytes of the cells in use.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Allocates a cell for `bytes`. Its contents are unspecified.
    pub(crate) fn take(&mut self, bytes: usize) -> u64 {
        assert!((1..=CELL_BYTES_MAX).contains(&bytes), "a piece fits a cell");
        let cell_bytes = cell_bytes(bytes) as u16;
        let open = self.open.range((cell_bytes, 0)..=(cell_bytes, u64::MAX)).next().map(|(_, number)| *number);
        let number = open.unwrap_or_else(|| {
            let number =
                self.pages.insert(Page { bytes: Vec::with_capacity(PAGE_BYTES), cell_bytes, used: 0, free: NO_CELL });
            self.open.insert((cell_bytes, number));
            number
        });
        let page = self.pages.get_mut(number).expect("an open page is there");
        let mut start = usize::from(page.free);
        if page.free == NO_CELL {
            start = page.bytes.len();
            page.bytes.resize(start + usize::from(cell_bytes), 0);
        } else {
            page.free = u16::from_le_bytes([page.bytes[start], page.bytes[start + 1]]);
        }
        page.used += 1;
        if page.is_full() {
            self.open.remove(&(cell_bytes, number));
        }
        self.bytes += usize::from(cell_bytes);
        number * PAGE_UNITS + (start / UNIT_BYTES) as u64
    }

    /// A cell that is in use.
    #[inline]
    pub(crate) fn get(&self, number: u64) -> &[u8] {
        let (page, start) = place_of(number);
        let page = self.pages.get(page).expect("a cell in use has its page");
        &page.bytes[start..start + usize::from(page.cell_bytes)]
    }

    /// A cell that is in use, mutably.
    #[inline]
    pub(crate) fn get_mut(&mut self, number: u64) -> &mut [u8] {
        let (page, start) = place_of(number);
        let page = self.pages.get_mut(page).expect("a cell in use has its page");
        &mut page.bytes[start..start + usize::from(page.cell_bytes)]
    }

    /// Frees a cell. All but its first two bytes stay unchanged while its page exists.
    pub(crate) fn free(&mut self, number: u64) {
        let (number, start) = place_of(number);
        let page = self.pages.get_mut(number).expect("a cell in use has its page");
        if page.is_full() {
            self.open.insert((page.cell_bytes, number));
        }
        page.bytes[start..start + 2].copy_from_slice(&page.free.to_le_bytes());
        (page.free, page.used) = (start as u16, page.used - 1);
        self.bytes -= usize::from(page.cell_bytes);
        if page.used == 0 {
            self.open.remove(&(page.cell_bytes, number));
            self.pages.remove(number);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn freed_cells_are_used_again_and_empty_pages_go() {
        let mut cells = Cells::new();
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
            assert_eq!(cells.get(number), vec![(n % 251) as u8; cell_bytes(n % CELL_BYTES_MAX + 1)]);
            cells.free(number);
        }
        assert_eq!((cells.pages.len(), cells.open.len(), cells.bytes()), (0, 0, 0));
    }
}
