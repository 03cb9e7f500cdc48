//! A lower bound on the deadlines of a partition's rows, for each hash range (*stretch*).
//!
//! Rewriting a row can only lower its stretch's bound. So a write costs one comparison and no memory, however often a
//! key is written. A bound that has become too early is corrected when it is reached: the stretch is scanned and gets
//! its true next deadline.
//!
//! Invariant: no row of a stretch is due before its bound, and no row of the partition before the smallest bound.

/// Approximate rows per stretch: a scan is short, and each row costs half a byte.
const ROWS: usize = 16;

/// The deadline bounds of one partition.
#[derive(Debug, Clone)]
pub(super) struct Earliest {
    /// There are 2^`bits` stretches, once a deadline was recorded.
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
    /// Records the deadline of the row with upper hash bits `high`, in a partition of `rows` rows. Returns the growth
    /// of memory in bytes.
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

    /// Splits the stretches. Each part inherits its parent's bound.
    fn split(&mut self, rows: usize) {
        let bits = (rows / ROWS).max(1).ilog2().max(self.bits);
        let (parts, old) = (1 << (bits - self.bits), std::mem::take(&mut self.instants));
        self.instants = Vec::with_capacity(1 << bits);
        self.instants.extend(old.iter().flat_map(|instant| std::iter::repeat_n(*instant, parts)));
        self.instants.resize(1 << bits, u64::MAX);
        self.bits = bits;
    }

    /// The stretch of a row.
    #[inline]
    pub(super) fn stretch(&self, high: u64) -> usize {
        ((u128::from(high) << self.bits) >> u64::BITS) as usize
    }

    /// The upper bits of the first hash of a stretch.
    pub(super) fn start(&self, stretch: usize) -> u64 {
        (((stretch as u128) << u64::BITS) >> self.bits) as u64
    }

    /// The first stretch at or after `from` in which a row may be due by `until`.
    pub(super) fn find(&self, from: usize, until: u64) -> Option<usize> {
        if self.least > until {
            return None;
        }
        self.instants[from..].iter().position(|instant| *instant <= until).map(|ahead| from + ahead)
    }

    /// Sets a stretch's exact earliest deadline after a scan.
    pub(super) fn set(&mut self, stretch: usize, instant: u64) {
        assert!(instant >= self.instants[stretch], "nothing was due earlier than it was noted");
        self.instants[stretch] = instant;
    }

    /// Recomputes the smallest bound after all due stretches were scanned.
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
