//! When rows of a partition are due, about: for each stretch of hashes an instant before which none of its rows is.
//!
//! A row that is written again lowers the instant of its stretch, or leaves it as it is. So a write costs one comparison and no memory,
//! however often a key is written. What has become too early is found when that time comes: then the stretch is looked through, and has
//! its next instant.
//!
//! Invariant: nothing in a stretch is due before its instant, and nothing in the partition before the least of them.

/// About so many rows make a stretch: few are looked through at a time, and each costs half a byte.
const ROWS: usize = 16;

/// See the module.
#[derive(Debug, Clone)]
pub(super) struct Earliest {
    /// There are 2^this stretches, once anything was noted.
    bits: u32,
    instants: Vec<u64>,
    least: u64,
}

impl Default for Earliest {
    fn default() -> Self {
        Self { bits: 0, instants: Vec::new(), least: u64::MAX }
    }
}

impl Earliest {
    /// A row with these upper bits of its hash is due then; its partition has so many rows. Returns by how many bytes the memory has grown.
    #[inline]
    pub(super) fn note(&mut self, high: u64, instant: u64, rows: usize) -> usize {
        let bytes = self.bytes();
        if rows > (2 * ROWS) << self.bits || self.instants.is_empty() {
            self.split(rows);
        }
        let stretch = self.stretch(high);
        self.instants[stretch] = self.instants[stretch].min(instant);
        self.least = self.least.min(instant);
        self.bytes() - bytes
    }

    /// More stretches: what holds for one holds for its parts.
    fn split(&mut self, rows: usize) {
        let bits = (rows / ROWS).max(1).ilog2().max(self.bits);
        let (parts, old) = (1 << (bits - self.bits), std::mem::take(&mut self.instants));
        self.instants = Vec::with_capacity(1 << bits);
        self.instants.extend(old.iter().flat_map(|instant| std::iter::repeat_n(*instant, parts)));
        self.instants.resize(1 << bits, u64::MAX);
        self.bits = bits;
    }

    /// In which stretch a row is.
    #[inline]
    pub(super) fn stretch(&self, high: u64) -> usize {
        ((u128::from(high) << self.bits) >> u64::BITS) as usize
    }

    /// The upper bits of the first hash of a stretch.
    pub(super) fn start(&self, stretch: usize) -> u64 {
        (((stretch as u128) << u64::BITS) >> self.bits) as u64
    }

    /// The next stretch, from this one on, in which something may be due.
    pub(super) fn find(&self, from: usize, until: u64) -> Option<usize> {
        if self.least > until {
            return None;
        }
        self.instants[from..].iter().position(|instant| *instant <= until).map(|ahead| from + ahead)
    }

    /// A stretch was looked through: that is the earliest instant in it.
    pub(super) fn set(&mut self, stretch: usize, instant: u64) {
        assert!(instant >= self.instants[stretch], "nothing was due earlier than it was noted");
        self.instants[stretch] = instant;
    }

    /// All stretches that may have been due were looked through.
    pub(super) fn settle(&mut self) {
        self.least = self.instants.iter().copied().min().unwrap_or(u64::MAX);
    }

    /// Nothing in the partition is due before this.
    pub(super) fn least(&self) -> u64 {
        self.least
    }

    /// Bytes of memory in use.
    #[inline]
    pub(super) fn bytes(&self) -> usize {
        self.instants.capacity() * size_of::<u64>()
    }
}
