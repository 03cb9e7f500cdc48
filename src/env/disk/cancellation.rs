//! Keeps the kernel's cancellations from failing the executor's file operations.
//!
//! io_uring hands a blocking request to a worker thread, which the submitting thread has to create. Linux creates no
//! thread while a signal is pending, and after a few attempts ends the request with `ECANCELED`. The executor reports
//! that as `ETIMEDOUT`, which a failing device returns too.
//!
//! Invariant: a sync is never repeated, because a second one may succeed although the first has lost data.

use std::io;
use std::os::fd::{AsRawFd, BorrowedFd};
use std::sync::Arc;
use std::time::{Duration, Instant};

use annulus_engine::DiskError;
use glommio::io::{DmaFile, OwnedDmaFile};

use super::{disk_error, executor_error};
use crate::env::background::on_own_thread;

/// No retry begins later than this after the first failure. A device takes longer to time out, so it gets one retry.
const RETRY_WITHIN: Duration = Duration::from_secs(10);
const RETRY_PAUSE: Duration = Duration::from_millis(1);

/// Runs an idempotent operation, and again if it may have been cancelled.
pub(super) async fn retry<T>(
    what: &'static str,
    operation: impl AsyncFn() -> glommio::Result<T, ()>,
) -> Result<T, DiskError> {
    let mut first_failure = None;
    loop {
        let result = operation().await.map_err(|error| executor_error(what, &error));
        if !matches!(result, Err(DiskError::Io { errno: libc::ETIMEDOUT | libc::EINTR, .. })) {
            return result;
        }
        let since = first_failure.get_or_insert_with(|| {
            tracing::info!(what, "a file operation was cancelled or has timed out, and is tried again");
            Instant::now()
        });
        if since.elapsed() > RETRY_WITHIN {
            return result;
        }
        glommio::timer::sleep(RETRY_PAUSE).await;
    }
}

/// Syncs with a plain system call, on its own thread: the helper may be busy with a compaction for seconds.
pub(super) async fn sync(file: &DmaFile) -> Result<(), DiskError> {
    let file = Arc::new(OwnedDmaFile::from(file.clone()));
    // SAFETY: the closure owns `file`, which keeps the descriptor open.
    let sync = move || rustix::fs::fdatasync(unsafe { BorrowedFd::borrow_raw(file.as_raw_fd()) });
    let result = on_own_thread("sync", sync, || false).await.expect("the wait is never given up");
    result.map_err(|errno| disk_error("sync", &io::Error::from(errno)))
}
