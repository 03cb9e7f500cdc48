//! A progress bar on standard error, if that is a terminal.

use std::io::{self, IsTerminal};
use std::time::{Duration, Instant};

const WIDTH: usize = 30;
const INTERVAL: Duration = Duration::from_millis(250);

/// Dropping it clears its line.
pub(super) struct Progress {
    label: &'static str,
    /// All work, in any unit.
    total: u64,
    began: Instant,
    /// `None` without a terminal.
    shown: Option<Instant>,
}

impl Progress {
    pub(super) fn new(label: &'static str, total: u64) -> Self {
        let began = Instant::now();
        Self { label, total, began, shown: io::stderr().is_terminal().then_some(began) }
    }

    pub(super) fn update(&mut self, done: u64, keys: u64) {
        if self.shown.is_some_and(|shown| shown.elapsed() >= INTERVAL) {
            eprint!("\r{}\x1b[K", self.line(done, keys, self.began.elapsed()));
            self.shown = Some(Instant::now());
        }
    }

    fn line(&self, done: u64, keys: u64, elapsed: Duration) -> String {
        let share = (done.max(1) as f64 / self.total.max(1) as f64).min(1.0);
        let bar = "#".repeat((share * WIDTH as f64) as usize);
        let left_s = (elapsed.as_secs_f64() * (1.0 - share) / share).ceil() as u64;
        let (label, percent, minutes, seconds) = (self.label, (share * 100.0) as u8, left_s / 60, left_s % 60);
        format!("{label} [{bar:<WIDTH$}] {percent} %, {keys} keys, {minutes}:{seconds:02} left")
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        if self.shown.is_some() {
            eprint!("\r\x1b[K");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_time_left_follows_from_the_share_that_is_done() {
        let line = Progress::new("writing", 400).line(100, 7, Duration::from_secs(25));
        assert_eq!(line, "writing [#######                       ] 25 %, 7 keys, 1:15 left");
    }
}
