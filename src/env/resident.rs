//! Keeps the resident memory of the process close to the memory that it uses.
//!
//! * The allocator keeps freed memory for a second, or until it next runs. Near the limit it has to return that at once.
//! * Transparent huge pages save CPU on a large index, but make each sparsely used buffer resident as a whole. So they are off
//!   while the process is small, and again near the limit, where they would fill the holes that the allocator has returned.

#![allow(unsafe_code)] // SAFETY: each item below says why it is sound.

mod mappings;

use std::alloc::{GlobalAlloc, Layout};
use std::ffi::c_long;
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::sync::{Mutex, OnceLock};
use std::time::{Duration, Instant};

use mimalloc::{MiMalloc, sys};
use rustix::thread::{disable_transparent_huge_pages, transparent_huge_pages_are_disabled};

#[cfg(feature = "testing")]
use crate::node::telemetry::heap;

/// The time between two checks.
const PERIOD: Duration = Duration::from_millis(4);
/// Huge pages begin at so many resident bytes for each core.
const HUGE_PAGES_FROM_BYTES: u64 = 16 << 20;
/// Memory is returned whenever the process has grown by this share of the limit since the last time.
const SLACK_SHARE: u64 = 64;
/// A block of this share of the limit is returned as soon as it is freed.
const LARGE_BLOCK_SHARE: u64 = 32;
/// The allocator's unit of memory.
const RETURNED_KIB_MIN: c_long = 64;
/// An allocation of this size causes a check, because one event-loop iteration can make many.
const LARGE_BYTES: usize = 2 << 20;

/// The server's allocator: mimalloc, which gives each core a heap of its own. Huge blocks are mappings instead. With the feature
/// `testing` it also counts.
#[derive(Debug)]
pub struct Allocator;

// SAFETY: a block's layout decides whether it belongs to mimalloc or to `mappings`, and callers pass the layout with which they
// got it. Each method passes its caller's guarantees on to that owner. Neither `make_room` nor the counters allocate.
unsafe impl GlobalAlloc for Allocator {
    #[inline]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        #[cfg(feature = "testing")]
        heap::count_allocation(layout.size());
        if layout.size() >= LARGE_BYTES {
            make_room(layout.size());
            if mappings::is_huge(layout) {
                return mappings::allocate(layout.size());
            }
        }
        // SAFETY: see above.
        unsafe { MiMalloc.alloc(layout) }
    }

    #[inline]
    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        #[cfg(feature = "testing")]
        heap::count_allocation(layout.size());
        if mappings::is_huge(layout) {
            return mappings::allocate(layout.size());
        }
        // SAFETY: see above.
        unsafe { MiMalloc.alloc_zeroed(layout) }
    }

    #[inline]
    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        #[cfg(feature = "testing")]
        heap::count_release(layout.size());
        if mappings::is_huge(layout) {
            // SAFETY: see above.
            return unsafe { mappings::free(pointer, layout.size()) };
        }
        // SAFETY: see above.
        unsafe { MiMalloc.dealloc(pointer, layout) }
    }

    #[inline]
    unsafe fn realloc(&self, pointer: *mut u8, layout: Layout, bytes: usize) -> *mut u8 {
        if bytes.max(layout.size()) >= LARGE_BYTES {
            // SAFETY: see above.
            return unsafe { self.resize_large(pointer, layout, bytes) };
        }
        #[cfg(feature = "testing")]
        heap::count_copy(layout.size(), bytes);
        // SAFETY: see above.
        unsafe { MiMalloc.realloc(pointer, layout, bytes) }
    }
}

impl Allocator {
    /// # Safety
    ///
    /// As [`GlobalAlloc::realloc`].
    #[cold]
    unsafe fn resize_large(&self, pointer: *mut u8, old: Layout, bytes: usize) -> *mut u8 {
        // SAFETY: the caller guarantees that the new size is valid for the old alignment.
        let new = unsafe { Layout::from_size_align_unchecked(bytes, old.align()) };
        if !mappings::is_huge(old) && !mappings::is_huge(new) {
            make_room(bytes);
            #[cfg(feature = "testing")]
            heap::count_copy(old.size(), bytes);
            // SAFETY: the block is mimalloc's, and stays so.
            return unsafe { MiMalloc.realloc(pointer, old, bytes) };
        }
        if mappings::is_huge(old) && mappings::is_huge(new) {
            make_room(bytes.saturating_sub(old.size()));
            #[cfg(feature = "testing")]
            heap::count_remapping(old.size(), bytes);
            // SAFETY: the block is a mapping, and stays one.
            return unsafe { mappings::resize(pointer, old.size(), bytes) };
        }
        // SAFETY: the new block is apart from the old one, and both have at least the copied bytes.
        unsafe {
            let moved = self.alloc(new);
            if !moved.is_null() {
                moved.copy_from_nonoverlapping(pointer, old.size().min(bytes));
                self.dealloc(pointer, old);
            }
            moved
        }
    }
}

#[cold]
fn make_room(bytes: usize) {
    if let Some(Ok(mut process)) = PROCESS.get().map(Mutex::try_lock) {
        process.adjust(bytes as u64);
    }
}

/// By default the allocator returns only whole huge pages. The gaps between small blocks would stay resident, and they reach
/// 100 MiB after a few commands with a million arguments.
fn return_free_memory() {
    let usual_kib = mimalloc::option_get(sys::mi_option_arena_purge_min_size);
    mimalloc::option_set(sys::mi_option_arena_purge_min_size, RETURNED_KIB_MIN);
    mimalloc::collect(true);
    mimalloc::option_set(sys::mi_option_arena_purge_min_size, usual_kib);
}

/// Lets the allocator return a freed block at once, if that is large beside the limit. A new mapping cannot reuse its memory,
/// and becomes resident later and without a check.
fn return_large_blocks_at_once(limit_bytes: u64) {
    let option = sys::mi_option_arena_purge_immediate_size;
    let large_kib = (limit_bytes / LARGE_BLOCK_SHARE / 1024).try_into().unwrap_or(c_long::MAX);
    mimalloc::option_set(option, mimalloc::option_get(option).min(large_kib));
}

static PROCESS: OnceLock<Mutex<Process>> = OnceLock::new();

struct Process {
    statm: File,
    limit_bytes: u64,
    /// `None` if the operator has switched huge pages off.
    huge_pages_from_bytes: Option<u64>,
    has_huge_pages: bool,
    /// The least resident size since memory was last returned.
    lowest_bytes: u64,
    checked: Instant,
}

/// Begins to watch the process, unless `/proc` is missing.
pub(crate) fn watch(limit_bytes: u64, cores: u16) {
    return_large_blocks_at_once(limit_bytes);
    let Ok(statm) = File::open("/proc/self/statm") else { return };
    let controls = transparent_huge_pages_are_disabled() == Ok(false) && disable_transparent_huge_pages(true).is_ok();
    let huge_pages_from_bytes = controls.then_some(HUGE_PAGES_FROM_BYTES * u64::from(cores));
    let checked = Instant::now();
    let process =
        Process { statm, limit_bytes, huge_pages_from_bytes, has_huge_pages: false, lowest_bytes: 0, checked };
    PROCESS.get_or_init(|| Mutex::new(process));
}

/// Checks the process unless another thread has just done so. Returns the time for this thread's next call.
pub(crate) fn check(now: Instant) -> Instant {
    if let Some(Ok(mut process)) = PROCESS.get().map(Mutex::try_lock)
        && now >= process.checked + PERIOD
    {
        process.checked = now;
        process.adjust(0);
    }
    now + PERIOD
}

impl Process {
    /// The resident bytes without mapped files, which the kernel can reclaim.
    fn anonymous_bytes(&self) -> Option<u64> {
        let mut text = [0; 128];
        let length = self.statm.read_at(&mut text, 0).ok()?;
        let mut pages = str::from_utf8(&text[..length]).ok()?.split(' ').skip(1).map(str::parse::<u64>);
        let (resident, of_files) = (pages.next()?.ok()?, pages.next()?.ok()?);
        Some(resident.saturating_sub(of_files) * rustix::param::page_size() as u64)
    }

    fn adjust(&mut self, added_bytes: u64) {
        let Some(bytes) = self.anonymous_bytes() else { return };
        let is_near_limit = bytes + added_bytes > self.limit_bytes - self.limit_bytes / 8;
        let wants_huge_pages = !is_near_limit && self.huge_pages_from_bytes.is_some_and(|from| bytes >= from);
        if wants_huge_pages != self.has_huge_pages && disable_transparent_huge_pages(!wants_huge_pages).is_ok() {
            self.has_huge_pages = wants_huge_pages;
        }
        self.lowest_bytes = self.lowest_bytes.min(bytes);
        if is_near_limit && bytes + added_bytes > self.lowest_bytes + self.limit_bytes / SLACK_SHARE {
            return_free_memory();
            self.lowest_bytes = self.anonymous_bytes().unwrap_or(bytes);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_block_keeps_its_bytes_when_it_becomes_huge_grows_and_shrinks() {
        let layout = |bytes| Layout::from_size_align(bytes, 8).unwrap();
        let mut bytes = 4096;
        // SAFETY: each call gets the block's current layout, and each access is within its size.
        unsafe {
            let mut block = Allocator.alloc_zeroed(layout(bytes));
            block.add(4095).write(7);
            for next in [3 << 20, 40 << 20, (90 << 20) + 1, 34 << 20, 4096] {
                block = Allocator.realloc(block, layout(bytes), next);
                assert_eq!((block.read(), block.add(4095).read()), (0, 7), "from {bytes} to {next}");
                block.add(next - 1).write(7);
                bytes = next;
            }
            Allocator.dealloc(block, layout(bytes));
        }
    }
}
