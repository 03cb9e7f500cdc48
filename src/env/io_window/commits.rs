//! Times one core's commits for the I/O window.
//!
//! A commit is *quiet* if the node had no background I/O from its start to its end. The core learns the p99 of its quiet
//! commits, and any other commit is *slow* if it takes over 1.5 times as long.

use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::time::{Duration, Instant};

use super::IoWindow;

/// The quiet p99 is updated after this many quiet commits.
const QUIET_SAMPLES: usize = 200;

/// The state of the window when a commit began.
#[derive(Debug, Clone, Copy)]
pub(crate) struct CommitStart {
    at: Instant,
    granted: u64,
    written: u64,
    is_quiet: bool,
}

/// The commit times of one core.
#[derive(Debug, Default)]
pub(crate) struct CommitWatch {
    quiet_samples: Vec<Duration>,
    /// A moving average.
    quiet_p99: Option<Duration>,
}

impl CommitStart {
    pub(crate) fn new(window: &IoWindow, at: Instant) -> Self {
        let traffic = &window.traffic;
        let granted = traffic.granted.load(SeqCst);
        Self { at, granted, written: traffic.written.load(SeqCst), is_quiet: traffic.outstanding() == 0 }
    }
}

impl CommitWatch {
    /// Reports the end of a commit to the window.
    pub(crate) fn end(&mut self, window: &IoWindow, start: CommitStart, ended: Instant) {
        let took = ended.duration_since(start.at);
        if start.is_quiet && start.granted == window.traffic.granted.load(SeqCst) {
            self.learn(took);
        } else if let Some(quiet_p99) = self.quiet_p99
            && window.applies()
        {
            window.commits.exposed.fetch_add(1, Relaxed);
            if took > quiet_p99 * 3 / 2 {
                window.commits.slow.fetch_add(1, Relaxed);
            }
        }
        window.note_commit(ended, start.written);
    }

    fn learn(&mut self, took: Duration) {
        self.quiet_samples.push(took);
        if self.quiet_samples.len() < QUIET_SAMPLES {
            return;
        }
        let p99 = *self.quiet_samples.select_nth_unstable(QUIET_SAMPLES - 1 - QUIET_SAMPLES / 100).1;
        self.quiet_p99 = Some(self.quiet_p99.map_or(p99, |before| (before * 3 + p99) / 4));
        self.quiet_samples.clear();
    }
}
