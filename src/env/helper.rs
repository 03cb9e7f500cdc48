//! Work that blocks, on the helper thread of a core's executor.
//!
//! The core sleeps in its ring, where it does not see what ends in its executor. So the helper rings the ring's bell, and a core whose
//! background tasks all wait for the helper need not look for them.
//!
//! Clients' writes wait behind whatever the device was given before. While the engine is in no hurry, the helper therefore gives the
//! device one small operation at a time, and pauses after each.
//!
//! Invariant: work counts as awaited no more when the bell rings for it.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use annulus_net::ring::Bell;

/// A pause is so many times as long as the operation before it, so that clients have the device to themselves most of the time.
const PAUSE_TIMES: u32 = 3;
/// The longest pause: a hurry is noticed after it.
const PAUSE_MAX: Duration = Duration::from_millis(20);

/// See the module. Clones are the same helper.
#[derive(Clone, Default)]
pub struct Helper(Arc<Shared>);

#[derive(Default)]
struct Shared {
    bell: Option<Bell>,
    awaited: AtomicUsize,
    is_gentle: AtomicBool,
}

impl Helper {
    /// One that rings a bell whenever a piece of work has ended.
    pub fn ringing(bell: Bell) -> Self {
        Self(Arc::new(Shared { bell: Some(bell), ..Shared::default() }))
    }

    /// Does work behind all that was given before.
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

    /// Pieces of work that have not ended.
    pub fn awaited(&self) -> usize {
        self.0.awaited.load(Ordering::Acquire)
    }

    /// Whether the helper pauses for the clients' sake from now on, also within the work under way.
    pub fn set_gentle(&self, is_gentle: bool) {
        self.0.is_gentle.store(is_gentle, Ordering::Relaxed);
    }

    /// Whether it does.
    pub fn is_gentle(&self) -> bool {
        self.0.is_gentle.load(Ordering::Relaxed)
    }

    /// One operation of the device, and the pause behind it. For the helper's thread only.
    pub fn paced<T>(&self, operation: impl FnOnce() -> T) -> T {
        let began = Instant::now();
        let result = operation();
        if self.is_gentle() {
            std::thread::sleep((began.elapsed() * PAUSE_TIMES).min(PAUSE_MAX));
        }
        result
    }
}
