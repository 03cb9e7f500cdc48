//! Writes the log to standard error on a thread of its own. A reader that stalls, such as journald or a container's log
//! driver, then costs lines, and stops neither a core nor the shutdown.
//!
//! Invariant: every line is written or counted as dropped, and no thread holds the lock during a write.

use std::collections::VecDeque;
use std::io::{self, Write};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use rustix::event::{PollFd, PollFlags, poll};
use rustix::io::Errno;

/// The most bytes of lines that wait. A single longer line is still taken.
const QUEUED_BYTES_MAX: usize = 4 << 20;
/// How long a process that ends waits for its last lines.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(2);

static QUEUE: Mutex<Queue> = Mutex::new(Queue { lines: VecDeque::new(), bytes: 0, unreported: 0 });
static HAS_LINES: Condvar = Condvar::new();
static IS_EMPTY: Condvar = Condvar::new();
static HAS_THREAD: AtomicBool = AtomicBool::new(false);
static DROPPED: AtomicU64 = AtomicU64::new(0);

struct Queue {
    lines: VecDeque<Vec<u8>>,
    /// Those of the queued lines, and of the one that is being written.
    bytes: usize,
    /// The lines that were dropped since the log last said so.
    unreported: u64,
}

impl Queue {
    fn push(&mut self, line: &[u8]) {
        self.bytes += line.len();
        self.lines.push_back(line.to_vec());
        HAS_LINES.notify_one();
    }
}

/// The panic hook logs too, so a panic must not make the queue unusable.
fn queue() -> MutexGuard<'static, Queue> {
    QUEUE.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Takes one whole line with each call of `write`.
pub(super) struct Output;

impl Write for Output {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let mut queue = queue();
        if queue.bytes >= QUEUED_BYTES_MAX {
            queue.unreported += 1;
            DROPPED.fetch_add(1, Ordering::Relaxed);
        } else {
            queue.push(line);
        }
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

pub(super) fn start() -> io::Result<()> {
    std::thread::Builder::new().name("log".to_owned()).spawn(write_lines)?;
    HAS_THREAD.store(true, Ordering::Release);
    Ok(())
}

fn write_lines() {
    loop {
        let has_none = |queue: &mut Queue| queue.lines.is_empty();
        let line = HAS_LINES.wait_while(queue(), has_none).unwrap_or_else(PoisonError::into_inner).lines.pop_front();
        let line = line.expect("no other thread takes lines");
        if write_directly(&line).is_err() {
            DROPPED.fetch_add(1, Ordering::Relaxed);
        }
        let mut queue = queue();
        queue.bytes -= line.len();
        if queue.bytes > 0 {
            continue;
        }
        let dropped = std::mem::take(&mut queue.unreported);
        drop(queue);
        if dropped > 0 {
            tracing::warn!(dropped, "log lines were dropped, because standard error was blocked");
        }
        IS_EMPTY.notify_all();
    }
}

/// Writes without the lock of `std::io::stderr`, which a blocked write would keep from all other threads.
fn write_directly(mut bytes: &[u8]) -> Result<(), Errno> {
    let stderr = rustix::stdio::stderr();
    while !bytes.is_empty() {
        match rustix::io::write(stderr, bytes) {
            Ok(written) => bytes = &bytes[written..],
            Err(Errno::INTR) => {}
            // Another process that shares the pipe has made it non-blocking.
            Err(Errno::AGAIN) => drop(poll(&mut [PollFd::from_borrowed_fd(stderr, PollFlags::OUT)], None)),
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

/// Waits until the lines so far are written, unless standard error is blocked.
pub(crate) fn flush() {
    drop(IS_EMPTY.wait_timeout_while(queue(), FLUSH_TIMEOUT, |queue| queue.bytes > 0));
}

/// Writes the last line of a process behind all others, and returns even if standard error is blocked.
pub fn write_last(line: &str) {
    if HAS_THREAD.load(Ordering::Acquire) {
        queue().push(line.as_bytes());
        flush();
    } else {
        // A closed standard error cannot be reported anywhere.
        let _ = write_directly(line.as_bytes());
    }
}

pub(crate) fn dropped_lines() -> u64 {
    DROPPED.load(Ordering::Relaxed)
}
