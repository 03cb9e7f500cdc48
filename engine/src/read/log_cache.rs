//! The log cache: the newest bytes of the write-ahead log, from which recently written values are read.
//!
//! Frames are appended to a ring buffer (the arena), so caching a value costs only its share of one sequential copy,
//! with no allocation or hash lookup. The index gives a record's location in the log, and [`CachedBlocks`] maps that to
//! the arena.
//!
//! Invariant: a position is valid until the arena's capacity has been written after it.

use crate::format::frame::{BLOCK_BYTES, FRAME_HEADER_BYTES};

/// No position.
const NOWHERE: u64 = u64::MAX;

/// The ring buffer. Positions count every byte ever written, so stale ones can be detected.
#[derive(Debug)]
pub(crate) struct LogCache {
    /// It is empty while the cache is suspended.
    arena: Vec<u8>,
    capacity_bytes: usize,
    /// The first position of this arena.
    start: u64,
    head: u64,
}

/// The arena positions of one segment's cached blocks.
#[derive(Debug, Default)]
pub(crate) struct CachedBlocks {
    positions: Vec<u64>,
}

impl LogCache {
    /// An arena of `capacity_bytes`; 0 caches nothing. Pages are committed when first written.
    pub(crate) fn new(capacity_bytes: usize) -> Self {
        Self { arena: vec![0; capacity_bytes], capacity_bytes, start: 0, head: 0 }
    }

    /// Frees the arena. The cache declines all frames until it is resumed.
    pub(crate) fn suspend(&mut self) {
        self.arena = Vec::new();
        // This makes all positions stale.
        self.head += self.capacity_bytes as u64 + 1;
        self.start = self.head;
    }

    pub(crate) fn resume(&mut self) {
        self.arena = vec![0; self.capacity_bytes];
    }

    /// Caches the records of the frame at `frame_offset` of a segment of `segment_bytes`; returns `false` if it
    /// declines.
    pub(crate) fn keep(
        &mut self,
        payload: &[u8],
        frame_offset: u64,
        segment_bytes: u64,
        blocks: &mut CachedBlocks,
    ) -> bool {
        // The header is not copied, but its space is kept, so that offsets within blocks are preserved.
        let bytes = FRAME_HEADER_BYTES + payload.len();
        // A frame that would take much of the arena is not worth the evictions.
        if bytes > self.arena.len() / 8 {
            return false;
        }
        let capacity = self.arena.len() as u64;
        let mut position = self.head.next_multiple_of(16);
        let left = capacity - position % capacity;
        if left < bytes as u64 {
            position += left;
        }
        let start = usize::try_from(position % capacity).expect("below the capacity");
        self.arena[start + FRAME_HEADER_BYTES..start + bytes].copy_from_slice(payload);
        self.head = position + bytes as u64;
        blocks.note(position, bytes, frame_offset, segment_bytes);
        true
    }

    /// The cached bytes from a segment's `offset` to the arena's end, and whether they will soon be overwritten.
    #[inline]
    pub(crate) fn bytes(&self, blocks: &CachedBlocks, offset: u64) -> Option<(&[u8], bool)> {
        let (block, rest) = (offset / BLOCK_BYTES as u64, offset % BLOCK_BYTES as u64);
        let position = *blocks.positions.get(usize::try_from(block).ok()?)?;
        let capacity = self.arena.len() as u64;
        if position == NOWHERE || self.head - position > capacity {
            return None;
        }
        let goes_soon = self.head - position > capacity - capacity / 4;
        let start = usize::try_from((position + rest) % capacity).expect("below the capacity");
        Some((&self.arena[start..], goes_soon))
    }

    /// Bytes of the arena.
    pub(crate) fn capacity_bytes(&self) -> usize {
        self.capacity_bytes
    }

    /// Bytes of the arena that were ever written.
    pub(crate) fn used_bytes(&self) -> usize {
        usize::try_from(self.head - self.start).unwrap_or(usize::MAX).min(self.arena.len())
    }
}

impl CachedBlocks {
    fn note(&mut self, position: u64, bytes: usize, frame_offset: u64, segment_bytes: u64) {
        if self.positions.is_empty() {
            let blocks = usize::try_from(segment_bytes).expect("segments fit memory") / BLOCK_BYTES;
            self.positions = vec![NOWHERE; blocks];
        }
        let first = usize::try_from(frame_offset).expect("segments fit memory") / BLOCK_BYTES;
        for (number, block) in self.positions[first..first + bytes.div_ceil(BLOCK_BYTES)].iter_mut().enumerate() {
            *block = position + (number * BLOCK_BYTES) as u64;
        }
    }

    /// Drops all positions when the segment is reused.
    pub(crate) fn clear(&mut self) {
        self.positions = Vec::new();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_was_kept_is_found_until_it_is_written_over() {
        let mut log_cache = LogCache::new(64 << 10);
        let mut blocks = CachedBlocks::default();
        let frame = |byte: u8| vec![byte; 5000];
        let mut oldest = 0;
        for number in 0..40_u8 {
            assert!(log_cache.keep(&frame(number), u64::from(number) * 8192, 1 << 20, &mut blocks));
            for earlier in 0..=number {
                // The first and the second block of each frame.
                for offset in [100, 4096 + 900] {
                    match log_cache.bytes(&blocks, u64::from(earlier) * 8192 + offset) {
                        Some((bytes, _)) => assert_eq!(bytes[..4], [earlier; 4], "{earlier} of {number}"),
                        None => oldest = oldest.max(earlier),
                    }
                }
            }
            assert!(number - oldest >= number.min(9), "about 12 frames fit");
        }
        assert!(oldest > 20, "old frames went");
        assert!(log_cache.bytes(&blocks, 500 * 4096).is_none());
    }

    #[test]
    fn a_suspended_cache_forgets_all_and_begins_again_empty() {
        let mut log_cache = LogCache::new(64 << 10);
        let mut blocks = CachedBlocks::default();
        assert!(log_cache.keep(&[1; 100], 0, 1 << 20, &mut blocks));
        log_cache.suspend();
        assert!(log_cache.bytes(&blocks, 100).is_none() && !log_cache.keep(&[2; 100], 4096, 1 << 20, &mut blocks));
        log_cache.resume();
        assert_eq!((log_cache.used_bytes(), log_cache.capacity_bytes()), (0, 64 << 10));
        assert!(log_cache.keep(&[3; 100], 8192, 1 << 20, &mut blocks));
        let first_bytes = [100, 4196, 8292].map(|offset| log_cache.bytes(&blocks, offset).map(|(bytes, _)| bytes[0]));
        assert_eq!(first_bytes, [None, None, Some(3)]);
    }

    #[test]
    fn nothing_is_kept_without_room() {
        let mut log_cache = LogCache::new(0);
        let mut blocks = CachedBlocks::default();
        assert!(!log_cache.keep(&[1; 100], 4096, 1 << 20, &mut blocks));
        assert!(log_cache.bytes(&blocks, 4096).is_none());
    }
}
