//! io_uring provided buffers: a registered ring of equal-sized receive buffers, from which the kernel picks as bytes
//! arrive.
//!
//! There are two buffer groups. Every receive takes a whole buffer, however few bytes it brings, so most buffers are
//! small. A connection that sends large values gets large ones, because each buffer costs the kernel a separate
//! receive.
//!
//! Invariant: a buffer is either the kernel's or lent to us by a completion; each is given back exactly once per
//! completion.

#![allow(unsafe_code)] // SAFETY: proofs at each block; the memory below is registered for as long as this value lives.

use std::io;
use std::sync::atomic::{AtomicU16, Ordering};

use io_uring::IoUring;
use io_uring::types::BufRingEntry;

use super::RingLimits;

/// Which buffers a connection receives into.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Group {
    Small = 0,
    Large = 1,
}

/// Both buffer groups. The ids of large buffers follow those of the small ones.
pub(super) struct ProvidedBuffers {
    small: Buffers,
    large: Buffers,
}

impl ProvidedBuffers {
    pub(super) fn register(io: &IoUring, limits: &RingLimits) -> io::Result<Self> {
        let small = Buffers::register(io, Group::Small, 0, (limits.provided_buffers, limits.provided_buffer_bytes))?;
        // No receive is armed yet, so if this fails, the small buffers can be freed safely.
        let large = Buffers::register(io, Group::Large, small.count, limits.large_buffers())?;
        Ok(Self { small, large })
    }

    /// The group that suits a receive of `bytes` bytes.
    pub(super) fn group_for(&self, bytes: usize) -> Group {
        if bytes < self.small.buffer_bytes { Group::Small } else { Group::Large }
    }

    /// The first `bytes` bytes of a lent buffer.
    pub(super) fn bytes(&self, buffer: u16, bytes: usize) -> &[u8] {
        let group = if buffer < self.large.first { &self.small } else { &self.large };
        group.bytes(buffer - group.first, bytes)
    }

    /// Returns a buffer to the kernel.
    pub(super) fn give_back(&mut self, buffer: u16) {
        let group = if buffer < self.large.first { &mut self.small } else { &mut self.large };
        group.give_back(buffer - group.first);
    }
}

/// Zeroed, page-aligned memory, as the kernel requires. Pages are 4, 16 or 64 KiB on ARM.
struct Pages {
    memory: Vec<u8>,
    start: usize,
}

impl Pages {
    fn new(bytes: usize, page_bytes: usize) -> Self {
        let memory = vec![0; bytes.next_multiple_of(page_bytes) + page_bytes];
        let address = memory.as_ptr().addr();
        Self { start: address.next_multiple_of(page_bytes) - address, memory }
    }

    fn as_mut_ptr(&mut self) -> *mut u8 {
        self.memory.as_mut_ptr().wrapping_add(self.start)
    }
}

/// One buffer group. Its pages become resident when first written.
struct Buffers {
    /// The id of the group's first buffer.
    first: u16,
    entries: Pages,
    memory: Vec<u8>,
    count: u16,
    buffer_bytes: usize,
    tail: u16,
}

impl Buffers {
    fn register(io: &IoUring, group: Group, first: u16, (count, buffer_bytes): (u16, usize)) -> io::Result<Self> {
        assert!(count.is_power_of_two() && count <= 1 << 15, "the kernel's bound on a buffer ring");
        assert!(buffer_bytes > 0 && u32::try_from(buffer_bytes).is_ok());
        let entries = Pages::new(usize::from(count) * size_of::<BufRingEntry>(), rustix::param::page_size());
        let memory = vec![0; usize::from(count) * buffer_bytes];
        let mut provided = Self { first, entries, memory, count, buffer_bytes, tail: 0 };
        // SAFETY: the entries are page-aligned, large enough for `count`, and outlive the ring: `Ring` drops its
        // IoUring before this value.
        unsafe {
            io.submitter().register_buf_ring_with_flags(
                provided.entries.as_mut_ptr() as u64,
                count,
                group as u16,
                0,
            )?;
        }
        for buffer in 0..count {
            provided.give_back(buffer);
        }
        Ok(provided)
    }

    fn bytes(&self, buffer: u16, bytes: usize) -> &[u8] {
        assert!(buffer < self.count && bytes <= self.buffer_bytes, "the kernel filled one of our buffers");
        let start = usize::from(buffer) * self.buffer_bytes;
        &self.memory[start..start + bytes]
    }

    fn give_back(&mut self, buffer: u16) {
        assert!(buffer < self.count);
        let base = self.entries.as_mut_ptr().cast::<BufRingEntry>();
        let index = usize::from(self.tail & (self.count - 1));
        let address = self.memory.as_mut_ptr().wrapping_add(usize::from(buffer) * self.buffer_bytes);
        // SAFETY: `index` is below `count`, so the entry lies in the registered pages; only this thread writes entries,
        // and the kernel reads an entry only after the tail below has passed it.
        unsafe {
            let entry = &mut *base.add(index);
            entry.set_addr(address as u64);
            entry.set_len(u32::try_from(self.buffer_bytes).expect("checked at registration"));
            entry.set_bid(self.first + buffer);
        }
        self.tail = self.tail.wrapping_add(1);
        // SAFETY: the tail lies in the first registered entry, is aligned, and is shared with the kernel as an atomic.
        unsafe {
            let tail = BufRingEntry::tail(base).cast::<AtomicU16>();
            (*tail).store(self.tail, Ordering::Release);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_lie_in_whole_pages_of_any_size() {
        for page_bytes in [4 << 10, 16 << 10, 64 << 10] {
            let mut pages = Pages::new(page_bytes + 1, page_bytes);
            assert!(pages.as_mut_ptr().addr().is_multiple_of(page_bytes));
            assert!(pages.memory.len() - pages.start >= 2 * page_bytes);
        }
    }
}
