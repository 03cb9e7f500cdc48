//! The progress of a node's recovery, in bytes of files, readable from another thread.
//!
//! It is approximate. Both counters only grow, but they are read separately, and the total covers only the files found
//! so far, so the share may go back.
//!
//! Invariant: a store that opens without error adds the same amount to both counters, so they end up equal.

use std::sync::atomic::{AtomicU64, Ordering};

/// Bytes to read and bytes read, shared by all stores that open at the same time.
#[derive(Debug, Default)]
pub struct Progress {
    bytes_total: AtomicU64,
    bytes_done: AtomicU64,
}

impl Progress {
    /// Adds to the bytes that have to be read.
    pub fn expect(&self, bytes: u64) {
        self.bytes_total.fetch_add(bytes, Ordering::Relaxed);
    }

    /// Adds to the bytes that were read, or skipped as unneeded.
    pub fn advance(&self, bytes: u64) {
        self.bytes_done.fetch_add(bytes, Ordering::Relaxed);
    }

    /// Bytes that have to be read, as far as is known.
    pub fn bytes_total(&self) -> u64 {
        self.bytes_total.load(Ordering::Relaxed)
    }

    /// Bytes read so far. Another core's may be visible here before they are in the total.
    pub fn bytes_done(&self) -> u64 {
        self.bytes_done.load(Ordering::Relaxed)
    }

    /// The share that is done, 0 to 1; 0 while nothing was found.
    pub fn share(&self) -> f64 {
        match (self.bytes_done(), self.bytes_total()) {
            (_, 0) => 0.0,
            (done, total) => done.min(total) as f64 / total as f64,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Progress;

    #[test]
    fn the_share_is_never_beyond_one() {
        let progress = Progress::default();
        assert_eq!(progress.share(), 0.0);
        progress.expect(400);
        progress.advance(100);
        assert_eq!((progress.bytes_total(), progress.bytes_done(), progress.share()), (400, 100, 0.25));
        progress.advance(400);
        assert_eq!((progress.bytes_done(), progress.share()), (500, 1.0));
    }
}
