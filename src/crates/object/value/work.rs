//! Counters of the work that this thread has done on collections. Unlike CPU time they do not depend on the machine or
//! its load, so they show the complexity of a command exactly.

use std::cell::Cell;

thread_local! {
    static COPIED_BYTES: Cell<u64> = const { Cell::new(0) };
    static VISITED_PAGES: Cell<u64> = const { Cell::new(0) };
}

/// Bytes that this thread has written or moved within packed collections and pages.
#[must_use]
pub fn copied_bytes() -> u64 {
    COPIED_BYTES.get()
}

/// Pointers to pages that this thread has followed.
#[must_use]
pub fn visited_pages() -> u64 {
    VISITED_PAGES.get()
}

#[inline]
pub(super) fn count_copy(bytes: usize) {
    COPIED_BYTES.set(COPIED_BYTES.get().wrapping_add(bytes as u64));
}

#[inline]
pub(super) fn count_page_visit() {
    VISITED_PAGES.set(VISITED_PAGES.get().wrapping_add(1));
}
