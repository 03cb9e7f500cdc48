//! A small seeded generator (SplitMix64): a test's choices are a function of its seed, which it prints.

use annulus_base::random::SplitMix64;

/// A pseudorandom stream.
pub struct Random(SplitMix64);

impl Random {
    /// A stream that is a function of `seed`.
    pub fn new(seed: u64) -> Self {
        Random(SplitMix64::new(seed))
    }

    /// The seed from `ANNULUS_SEED`, else one from the clock and this process.
    pub fn seed_from_environment() -> u64 {
        if let Ok(text) = std::env::var("ANNULUS_SEED") {
            return text.parse().expect("ANNULUS_SEED is a number");
        }
        let now = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).expect("the clock is past 1970");
        now.as_nanos() as u64 ^ (u64::from(std::process::id()) << 40)
    }

    /// 64 fresh bits.
    pub fn bits(&mut self) -> u64 {
        self.0.bits()
    }

    /// A number in `0..bound`.
    pub fn below(&mut self, bound: u64) -> u64 {
        self.0.below(bound)
    }

    /// True once in `times`.
    pub fn one_in(&mut self, times: u64) -> bool {
        self.below(times) == 0
    }
}
