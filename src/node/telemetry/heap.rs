//! Counts what the server's allocator hands out, in builds for tests. Nothing here allocates, because the allocator calls it.

use std::cell::Cell;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

static LIVE_BYTES: AtomicUsize = AtomicUsize::new(0);
static PEAK_BYTES: AtomicUsize = AtomicUsize::new(0);

thread_local! {
    static OF_THREAD: Cell<Allocated> = const { Cell::new(Allocated { blocks: 0, bytes: 0 }) };
}

/// All that a thread has ever allocated.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Allocated {
    pub(crate) blocks: u64,
    pub(crate) bytes: u64,
}

#[inline]
pub(crate) fn count_allocation(bytes: usize) {
    let live_bytes = LIVE_BYTES.fetch_add(bytes, Relaxed) + bytes;
    if live_bytes > PEAK_BYTES.load(Relaxed) {
        PEAK_BYTES.fetch_max(live_bytes, Relaxed);
    }
    let before = OF_THREAD.get();
    OF_THREAD.set(Allocated { blocks: before.blocks + 1, bytes: before.bytes + bytes as u64 });
}

#[inline]
pub(crate) fn count_release(bytes: usize) {
    LIVE_BYTES.fetch_sub(bytes, Relaxed);
}

/// Counts a block that is replaced by one of another size.
#[inline]
pub(crate) fn count_copy(old_bytes: usize, new_bytes: usize) {
    count_release(old_bytes);
    count_allocation(new_bytes);
}

/// Counts a block that changes its size without a copy. Only its growth is new memory.
pub(crate) fn count_remapping(old_bytes: usize, new_bytes: usize) {
    count_release(old_bytes.saturating_sub(new_bytes));
    count_allocation(new_bytes.saturating_sub(old_bytes));
}

pub(super) fn allocated_by_this_thread() -> Allocated {
    OF_THREAD.get()
}

pub(super) fn live_bytes() -> usize {
    LIVE_BYTES.load(Relaxed)
}

/// The most live bytes since [`reset_peak`].
pub(super) fn peak_bytes() -> usize {
    PEAK_BYTES.load(Relaxed)
}

/// Lowers the peak to the live bytes, and returns them.
pub(super) fn reset_peak() -> usize {
    let bytes = live_bytes();
    PEAK_BYTES.store(bytes, Relaxed);
    bytes
}
