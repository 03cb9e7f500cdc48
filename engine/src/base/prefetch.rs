//! CPU cache prefetching. It never changes what a program computes.

#![allow(unsafe_code)] // SAFETY: one instruction that has no effect but on the cache; its address comes from a reference.

/// Prefetches the cache line at the start of `place`.
#[inline(always)]
pub(crate) fn prefetch<T>(place: &T) {
    #[cfg(target_arch = "x86_64")]
    // SAFETY: a prefetch of any address never faults and changes nothing that a program can see; every x86-64 has it.
    unsafe {
        use std::arch::x86_64::{_MM_HINT_T0, _mm_prefetch};
        _mm_prefetch::<_MM_HINT_T0>(std::ptr::from_ref(place).cast());
    }
    #[cfg(not(target_arch = "x86_64"))]
    let _ = place;
}

/// Prefetches the first `BYTES` bytes of `memory`, or all of it if it is shorter.
#[inline(always)]
pub(crate) fn prefetch_bytes<const BYTES: usize>(memory: &[u8]) {
    // With a constant length there is no loop.
    match memory.first_chunk::<BYTES>() {
        Some(first) => prefetch_lines(first),
        None => prefetch_lines(memory),
    }
}

#[inline(always)]
fn prefetch_lines(memory: &[u8]) {
    let mut at = 0;
    while let Some(byte) = memory.get(at) {
        prefetch(byte);
        at += 64;
    }
    // An unaligned range touches one more cache line.
    if let Some(last) = memory.last() {
        prefetch(last);
    }
}
