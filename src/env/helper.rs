//! Runs blocking work on the helper thread of a core's executor.
//!
//! The core sleeps in its io_uring, where it does not see the executor's completions. So the helper rings the ring's
//! bell after each job, and the core need not poll while all its background tasks await the helper.
//!
//! Client writes queue behind earlier device I/O. Unless the engine's work is urgent, the helper is therefore throttled
//! ("gentle"): it issues one small operation at a time, and pauses after each.
//!
//! Invariant: a job leaves the `awaited` count before the bell rings for it.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use annulus_net::ring::Bell;

/// Ratio of a pause to the operation before it, so that clients have the device to themselves most of the time.
const PAUSE_TIMES: u32 = 3;
/// The longest pause, and so the longest delay before the end of throttling takes effect.
const PAUSE_MAX: Duration = Duration::from_millis(20);

/// A handle to a core's helper thread. Clones share the same helper.
#[derive(Clone, Default)]
pub struct Helper(Arc<Shared>);

#[derive(Default)]
struct Shared {
    bell: Option<Bell>,
    awaited: AtomicUsize,
    is_gentle: AtomicBool,
}

impl Helper {
    /// Creates a helper that rings `bell` after each job.
    pub fn ringing(bell: Bell) -> Self {
        Self(Arc::new(Shared { bell: Some(bell), ..Shared::default() }))
    }

    /// Runs `work` after all earlier jobs.
    pub async fn run<T: Send + 'static>(&self, work: impl FnOnce(&Self) -> T + Send + 'static) -> T {
        let helper = self.clone();
        self.0.awaited.fetch_add(1, Ordering::AcqRel);
        let ringing = move || {
            let result = work(&helper);
            helper.0.awaited.fetch_sub(1, Ordering::AcqRel);
            helper.0.bell.iter().for_each(Bell::ring);
            result
        };
        glommio::executor().spawn_blocking(ringing).await
    }

    /// Number of unfinished jobs.
    pub fn awaited(&self) -> usize {
        self.0.awaited.load(Ordering::Acquire)
    }

    /// Turns throttling on or off, also for the job in flight.
    pub fn set_gentle(&self, is_gentle: bool) {
        self.0.is_gentle.store(is_gentle, Ordering::Relaxed);
    }

    /// Whether the helper is throttled.
    pub fn is_gentle(&self) -> bool {
        self.0.is_gentle.load(Ordering::Relaxed)
    }

    /// Runs one device operation, then pauses if throttled. Call it only on the helper thread.
    pub fn paced<T>(&self, operation: impl FnOnce() -> T) -> T {
        let began = Instant::now();
        let result = operation();
        if self.is_gentle() {
            std::thread::sleep((began.elapsed() * PAUSE_TIMES).min(PAUSE_MAX));
        }
        result
    }
}
