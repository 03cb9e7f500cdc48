//! Counts the retries of a test. A retry can hide a fault, so each one is printed, and too many fail the test.

/// The retries that a test has left.
#[derive(Debug)]
pub struct Retries {
    used: usize,
    limit: usize,
}

impl Retries {
    /// Allows at most this many retries.
    pub fn at_most(limit: usize) -> Self {
        Self { used: 0, limit }
    }

    /// Prints `RETRY`, the test's name and the reason. Panics if no retry is left.
    #[track_caller]
    pub fn again(&mut self, why: &str) {
        assert!(self.used < self.limit, "more than {} retries; the last reason: {why}", self.limit);
        self.used += 1;
        crate::report("RETRY", &format!("{} of at most {}: {why:.300}", self.used, self.limit));
    }
}
