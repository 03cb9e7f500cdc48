//! System calls in a snapshot's directory, whose file system may hang: each runs on a thread of its own, with a
//! deadline.
//!
//! Invariant: a call that never returns holds its own thread and nothing else, and such threads are limited in number.

use std::io;
use std::path::Path;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use crate::limits;

/// Calls of this process that timed out and have not returned.
static HANGING: AtomicUsize = AtomicUsize::new(0);

/// A call in flight.
pub(crate) struct MountCall<T> {
    result: Receiver<io::Result<T>>,
    deadline: Instant,
    /// The thread and this value each hold a clone, so a timed-out call is counted until both have dropped it.
    hanging: Arc<OnceLock<Hanging>>,
}

/// Counts in [`HANGING`] while it exists.
struct Hanging;

impl Hanging {
    fn new() -> Self {
        HANGING.fetch_add(1, Ordering::Relaxed);
        Self
    }
}

impl Drop for Hanging {
    fn drop(&mut self) {
        HANGING.fetch_sub(1, Ordering::Relaxed);
    }
}

impl<T: Send + 'static> MountCall<T> {
    /// Fails if no thread can be started, or too many earlier calls still hang.
    pub(crate) fn start(timeout: Duration, work: impl FnOnce() -> io::Result<T> + Send + 'static) -> io::Result<Self> {
        if HANGING.load(Ordering::Relaxed) >= limits::SNAPSHOT_CALLS_HANGING_MAX {
            tracing::error!("too many calls of earlier snapshots still hang: repair their file system");
            return Err(io::Error::from_raw_os_error(libc::EBUSY));
        }
        let (sender, result) = mpsc::sync_channel(1);
        let call = Self { result, deadline: Instant::now() + timeout, hanging: Arc::default() };
        let hanging = Arc::clone(&call.hanging);
        std::thread::Builder::new().name("snapshot".into()).spawn(move || {
            // The receiver is gone after a timeout.
            let _ = sender.send(work());
            drop(hanging);
        })?;
        Ok(call)
    }

    /// The result, or `ETIMEDOUT` after the deadline. `None` if neither came within `wait`.
    pub(crate) fn poll(&self, wait: Duration) -> Option<io::Result<T>> {
        match self.result.recv_timeout(wait) {
            Ok(result) => Some(result),
            Err(RecvTimeoutError::Timeout) if Instant::now() < self.deadline => None,
            Err(_) => {
                self.hanging.get_or_init(Hanging::new);
                tracing::error!("the file system of a snapshot does not answer: the snapshot is given up");
                Some(Err(io::Error::from_raw_os_error(libc::ETIMEDOUT)))
            }
        }
    }
}

/// Runs `work` on a snapshot's directory, and blocks until it has ended or timed out.
pub(crate) fn on_mount(
    directory: &Path,
    work: impl FnOnce(&Path) -> Result<(), String> + Send + 'static,
) -> Result<(), String> {
    let (directory, timeout) = (directory.to_owned(), limits::SNAPSHOT_CALL_TIMEOUT);
    MountCall::start(timeout, move || Ok(work(&directory)))
        .and_then(|call| call.poll(timeout).expect("the deadline has passed after the whole timeout"))
        .map_err(|error| error.to_string())?
}
