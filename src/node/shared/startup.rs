//! The startup status of a node: the condition that it waits for before it can load, or the progress of recovery with a
//! linear estimate of the remaining time.
//!
//! Invariant: the bytes shown as done never exceed the total.

use std::sync::{Arc, Mutex};

use annulus_engine::Progress;

/// The startup status. The boot thread and the recovering cores write it; clients, HTTP and the log read it.
#[derive(Debug, Default)]
pub(crate) struct Startup {
    /// The cores' progress in recovery.
    pub(crate) progress: Arc<Progress>,
    awaited: Mutex<Option<String>>,
}

impl Startup {
    /// Sets or clears the description of the condition that the node waits for.
    pub(crate) fn set_awaited(&self, text: Option<String>) {
        *self.awaited.lock().expect("a panic ends the process") = text;
    }

    /// The description, while something is awaited.
    pub(crate) fn awaited(&self) -> Option<String> {
        self.awaited.lock().expect("a panic ends the process").clone()
    }

    /// The whole percent of recovery that are done.
    pub(crate) fn percent(&self) -> f64 {
        (self.progress.share() * 100.0).floor()
    }

    /// The error for a command that is not served yet.
    pub(crate) fn refusal(&self) -> String {
        match self.awaited() {
            Some(awaited) => format!("LOADING Annulus is waiting: {awaited}"),
            None => format!("LOADING Annulus is loading the dataset: {} % done", self.percent()),
        }
    }

    /// The reply to INFO, `seconds` after the start. The remaining time is −1, as in Redis, while it is unknown.
    pub(crate) fn info(&self, seconds: f64) -> String {
        let share = self.progress.share();
        let eta = if share == 0.0 { -1.0 } else { (seconds * (1.0 - share) / share).round() };
        format!(
            "# Persistence\r\nloading:1\r\nloading_loaded_perc:{:.2}\r\nloading_eta_seconds:{eta}\r\n",
            share * 100.0
        )
    }

    /// The log line: `loading: 45 % (1.2 of 2.7 GB), 3 s so far`.
    pub(crate) fn line(&self, seconds: u64) -> String {
        let total = self.progress.bytes_total();
        let units = [(1u64 << 40, "TB"), (1 << 30, "GB"), (1 << 20, "MB"), (1 << 10, "KB")];
        let (size, unit) = *units.iter().find(|(size, _)| total >= *size).unwrap_or(&(1, "bytes"));
        let places = usize::from(size > 1);
        let shown = |bytes: u64| format!("{:.places$}", bytes as f64 / size as f64);
        let done = shown(self.progress.bytes_done().min(total));
        format!("loading: {} % ({done} of {} {unit}), {seconds} s so far", self.percent(), shown(total))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn loaded(done_bytes: u64, total_bytes: u64) -> Startup {
        let startup = Startup::default();
        startup.progress.expect(total_bytes);
        startup.progress.advance(done_bytes);
        startup
    }

    #[test]
    fn lines() {
        assert_eq!(loaded(1_288_490_189, 2_899_102_925).line(3), "loading: 44 % (1.2 of 2.7 GB), 3 s so far");
        assert_eq!(loaded(0, 0).line(1), "loading: 0 % (0 of 0 bytes), 1 s so far");
        assert_eq!(loaded(512, 4096).line(2), "loading: 12 % (0.5 of 4.0 KB), 2 s so far");
        assert_eq!(loaded(4 << 40, 3 << 40).line(900), "loading: 100 % (3.0 of 3.0 TB), 900 s so far");
    }

    #[test]
    fn the_remaining_time_is_estimated_from_the_progress() {
        for (done, total, eta) in [(0, 1000, -1), (250, 1000, 15), (1000, 1000, 0), (0, 0, -1)] {
            let info = loaded(done, total).info(5.0);
            assert!(info.ends_with(&format!("loading_eta_seconds:{eta}\r\n")), "{info}");
        }
    }
}
