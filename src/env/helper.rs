//! Runs blocking work on the helper thread of a core's executor.
//!
//! The core sleeps in its io_uring, where it does not see the executor's completions. So the helper rings the ring's
//! bell after each job, and the core need not poll while all its background tasks await the helper.
//!
//! Client writes queue behind earlier device I/O, so the helper's operations take turns in the node's I/O window.
//!
//! Invariant: a job leaves the `awaited` count before the bell rings for it.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use annulus_net::ring::Bell;

use super::io_window::{Direction, IoWindow};

/// A sync or a removal counts as a write of this size, or of the whole I/O window if that is smaller.
const METADATA_BYTES: usize = 256 << 10;

/// A handle to a core's helper thread. Clones share the same helper.
#[derive(Clone, Default)]
pub struct Helper(Arc<Shared>);

#[derive(Default)]
struct Shared {
    bell: Option<Bell>,
    awaited: AtomicUsize,
    is_gentle: AtomicBool,
    window: Option<Arc<IoWindow>>,
}

impl Helper {
    /// Creates a helper that rings `bell` after each job.
    pub fn ringing(bell: Bell) -> Self {
        Self(Arc::new(Shared { bell: Some(bell), ..Shared::default() }))
    }

    /// As [`Helper::ringing`], for a helper whose operations take turns in `window`.
    pub(crate) fn within(window: Arc<IoWindow>, bell: Bell) -> Self {
        Self(Arc::new(Shared { bell: Some(bell), window: Some(window), ..Shared::default() }))
    }

    /// The node's I/O window, if the helper has one.
    pub(super) fn window(&self) -> Option<&IoWindow> {
        self.0.window.as_deref()
    }

    /// Whether operations must fit the I/O window now.
    pub(super) fn is_limited(&self) -> bool {
        self.window().is_some_and(IoWindow::applies)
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

    /// Sets whether the core spaces out the steps of its background work, to serve clients in between.
    pub fn set_gentle(&self, is_gentle: bool) {
        self.0.is_gentle.store(is_gentle, Ordering::Relaxed);
    }

    /// Whether the core spaces out the steps of its background work.
    pub fn is_gentle(&self) -> bool {
        self.0.is_gentle.load(Ordering::Relaxed)
    }

    /// Runs a sync or another change of metadata in its turn. Call it only on the helper thread.
    pub fn paced<T>(&self, operation: impl FnOnce() -> T) -> T {
        self.transfer(Direction::Write, METADATA_BYTES, |_| operation())
    }

    /// Runs a read or a write of at most `bytes` in its turn. `operation` gets the bytes that it may move.
    pub(super) fn transfer<T>(&self, direction: Direction, bytes: usize, operation: impl FnOnce(usize) -> T) -> T {
        let permit = self.window().map(|window| window.admit(direction, bytes));
        operation(permit.as_ref().map_or(bytes, |permit| permit.bytes))
    }
}
