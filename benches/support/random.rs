//! A fixed sequence of random numbers, the same in every run and on every machine. Not for anything secret.

use annulus_base::random::SplitMix64;

/// Where every sequence begins.
pub(crate) const SEED: u64 = 0x616e_6e75_6c75_7300;

/// A fixed sequence of 64 random bits each.
pub(crate) struct Random(SplitMix64);

impl Random {
    /// The sequence of a stream; streams differ by a small number.
    pub(crate) fn new(stream: u64) -> Random {
        Random(SplitMix64::new(SEED.wrapping_add(stream << 40)))
    }

    /// The next number.
    pub(crate) fn next(&mut self) -> u64 {
        self.0.bits()
    }

    /// Returns `count` random bytes.
    pub(crate) fn bytes(&mut self, count: usize) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(count + 8);
        while bytes.len() < count {
            bytes.extend_from_slice(&self.next().to_le_bytes());
        }
        bytes.truncate(count);
        bytes
    }
}
