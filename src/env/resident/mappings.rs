//! Gives each huge block a memory mapping of its own. Such a block grows without a copy, and its memory returns to the system
//! when it is freed. mimalloc would copy it, which holds the core and needs both blocks at once.

use std::alloc::Layout;
use std::ffi::c_void;
use std::ptr;

use rustix::mm::{Advice, MapFlags, MremapFlags, ProtFlags, madvise, mmap_anonymous, mremap, munmap};

/// The buffers for the longest values of the default settings are smaller. mimalloc reuses those, which saves their page faults.
/// Such a buffer that has doubled is larger, and its unused half takes no memory in a new mapping.
const HUGE_BYTES: usize = 20 << 20;
/// A mapping has at least this alignment.
const PAGE_BYTES_MIN: usize = 4096;

#[inline(always)]
pub(super) fn is_huge(layout: Layout) -> bool {
    layout.size() >= HUGE_BYTES && layout.align() <= PAGE_BYTES_MIN
}

/// Returns a block of zeros, or null.
#[cold]
pub(super) fn allocate(bytes: usize) -> *mut u8 {
    let protection = ProtFlags::READ | ProtFlags::WRITE;
    // SAFETY: the kernel chooses the address, so the mapping replaces no other.
    let mapped = unsafe { mmap_anonymous(ptr::null_mut(), bytes, protection, MapFlags::PRIVATE | MapFlags::NORESERVE) };
    let Ok(block) = mapped else { return ptr::null_mut() };
    // SAFETY: the advice changes no byte of the mapping. A kernel without huge pages refuses it, which does no harm.
    let _ = unsafe { madvise(block, bytes, Advice::LinuxHugepage) };
    block.cast()
}

/// Changes the size of a block, which may move. Returns null if it stays as it was.
///
/// # Safety
///
/// The block is from this module, and has `old_bytes`. After a success the caller uses only the result.
#[cold]
pub(super) unsafe fn resize(block: *mut u8, old_bytes: usize, new_bytes: usize) -> *mut u8 {
    // SAFETY: the range is one whole mapping, to which the caller has the only pointer.
    let moved = unsafe { mremap(block.cast(), old_bytes, new_bytes, MremapFlags::MAYMOVE) };
    moved.map_or(ptr::null_mut(), <*mut c_void>::cast)
}

/// # Safety
///
/// The block is from this module, has so many bytes, and is not used again.
#[cold]
pub(super) unsafe fn free(block: *mut u8, bytes: usize) {
    // SAFETY: as the caller guarantees. The call fails only at the limit on mappings, and then the block leaks.
    let _ = unsafe { munmap(block.cast(), bytes) };
}
