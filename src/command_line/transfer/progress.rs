//! Progress on standard error: one line that is redrawn on a terminal, and a line now and then in a log.

use std::io::{self, IsTerminal};
use std::time::{Duration, Instant};

const WIDTH: usize = 30;
const INTERVAL: Duration = Duration::from_millis(250);
const LOG_INTERVAL: Duration = Duration::from_secs(10);

pub(super) struct Progress {
    label: &'static str,
    /// All work, in any unit.
    total: u64,
    began: Instant,
    line: StatusLine,
}

impl Progress {
    pub(super) fn new(label: &'static str, total: u64) -> Self {
        Self { label, total, began: Instant::now(), line: StatusLine::new() }
    }

    pub(super) fn update(&mut self, done: u64, keys: u64) {
        if self.line.is_due() {
            self.line.show(&self.text(done, keys));
        }
    }

    /// The bar as it is now, for a caller that shows it in a line of its own.
    pub(super) fn text(&self, done: u64, keys: u64) -> String {
        self.text_after(done, keys, self.began.elapsed())
    }

    fn text_after(&self, done: u64, keys: u64, elapsed: Duration) -> String {
        let share = (done.max(1) as f64 / self.total.max(1) as f64).min(1.0);
        let bar = "#".repeat((share * WIDTH as f64) as usize);
        let left_s = (elapsed.as_secs_f64() * (1.0 - share) / share).ceil() as u64;
        let (label, percent, minutes, seconds) = (self.label, (share * 100.0) as u8, left_s / 60, left_s % 60);
        format!("{label} [{bar:<WIDTH$}] {percent} %, {keys} keys, {minutes}:{seconds:02} left")
    }
}

/// Dropping it clears its line.
pub(super) struct StatusLine {
    is_terminal: bool,
    shown: Instant,
}

impl StatusLine {
    pub(super) fn new() -> Self {
        Self { is_terminal: io::stderr().is_terminal(), shown: Instant::now() }
    }

    pub(super) fn is_due(&self) -> bool {
        self.shown.elapsed() >= if self.is_terminal { INTERVAL } else { LOG_INTERVAL }
    }

    pub(super) fn show(&mut self, text: &str) {
        self.shown = Instant::now();
        // The escapes turn off wrapping meanwhile, because a carriage return reaches only the last row.
        if self.is_terminal { eprint!("\r\x1b[?7l{text}\x1b[K\x1b[?7h") } else { eprintln!("annulus: {text}") }
    }

    /// Prints a message that stays.
    pub(super) fn announce(&self, text: &str) {
        self.clear();
        eprintln!("annulus: {text}");
    }

    fn clear(&self) {
        if self.is_terminal {
            eprint!("\r\x1b[K");
        }
    }
}

impl Drop for StatusLine {
    fn drop(&mut self) {
        self.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_time_left_follows_from_the_share_that_is_done() {
        let line = Progress::new("writing", 400).text_after(100, 7, Duration::from_secs(25));
        assert_eq!(line, "writing [#######                       ] 25 %, 7 keys, 1:15 left");
    }
}
