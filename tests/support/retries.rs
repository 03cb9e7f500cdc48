//! Counts the retries of a test. A retry can hide a fault, so each one is printed, and too many fail the test.

use std::time::Duration;

use crate::resp::Reply;

/// The back-off before a command is sent again. Without it, one quick refusal would use up all retries.
const BACK_OFF: Duration = Duration::from_millis(200);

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

    /// Sends an idempotent command until its reply is no error, and returns that reply. Each error is a retry.
    #[track_caller]
    pub fn until_served(&mut self, what: &str, mut send: impl FnMut() -> Reply) -> Reply {
        loop {
            let reply = send();
            let Some(error) = reply.error() else { return reply };
            self.again(&format!("{what:.60}: {error}"));
            std::thread::sleep(BACK_OFF);
        }
    }
}
