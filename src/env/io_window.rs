//! The I/O window: a limit on the bytes of background I/O that all cores of a node have at the disk together.
//!
//! A commit waits for everything in the device's queue and write cache. So a read counts until it has ended, and a write
//! until a later commit or sync has ended too. Helper threads get their bytes in the order in which they ask.
//!
//! The window's size follows the commits that meet background I/O ([`size`]). It does not apply while the node has no
//! clients, or while the work of any core is urgent.
//!
//! Invariant: cores use only atomics here, so they never wait for a helper thread.

mod commits;
mod size;
#[cfg(test)]
mod tests;

use std::panic::RefUnwindSafe;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::sync::{Arc, Condvar, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use annulus_engine::BackgroundDemand;

pub(crate) use self::commits::{CommitStart, CommitWatch};
use self::size::{Evidence, WindowSize};

/// If no commit has ended for this long, the helper thread syncs instead of waiting for one. A busy machine often stalls
/// a steady writer for 10 ms, and a sync would then only delay its next commit.
const COMMIT_WAIT: Duration = Duration::from_millis(25);
/// The longest sleep of the first helper in the queue. Cores wake it without a lock, so it can miss a notification.
const RECHECK: Duration = Duration::from_millis(1);
/// The time of the last commit is shared only once in this many microseconds, to spare the other cores' caches.
const LAST_COMMIT_STEP_US: u64 = 1_000;

/// How long an operation counts against the window.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Direction {
    Read,
    /// Any change, also a sync or a removal.
    Write,
}

/// The I/O window of a node.
pub(crate) struct IoWindow {
    began: Instant,
    /// Empties the device's write cache. The released `Helper` holds the window, and must stay unwind safe.
    sync_device: Box<dyn Fn() + Send + Sync + RefUnwindSafe>,
    queue: Mutex<Queue>,
    /// Wakes the helpers that wait for their turn.
    next_turn: Condvar,
    /// Wakes the helper whose turn it is.
    room: Condvar,
    /// The size in force, for the metric.
    size_bytes: Arc<AtomicU64>,
    traffic: Traffic,
    demands: Demands,
    commits: Commits,
}

/// A ticket lock, and the state that only the holder of the turn changes.
struct Queue {
    next_ticket: u64,
    serving: u64,
    size: WindowSize,
}

/// Bytes of background I/O since the start.
#[derive(Default)]
struct Traffic {
    granted: AtomicU64,
    /// Those of reads that have ended.
    read: AtomicU64,
    /// Those of writes that have ended.
    written: AtomicU64,
    /// Those of the latter that a commit or sync has followed.
    synced: AtomicU64,
}

/// The sums of the cores' [`BackgroundDemand`].
#[derive(Default)]
struct Demands {
    cores_with_clients: AtomicU64,
    urgent_cores: AtomicU64,
    overdue_bytes: AtomicU64,
}

/// The commits of all cores.
#[derive(Default)]
struct Commits {
    /// When the last one ended.
    last_us: AtomicU64,
    /// Those that have met background I/O since the size was last reviewed, and the slow ones among them.
    exposed: AtomicU64,
    slow: AtomicU64,
}

/// The right to one operation of up to [`Permit::bytes`]. Dropping it reports the operation's end.
pub(crate) struct Permit<'a> {
    window: &'a IoWindow,
    direction: Direction,
    pub(crate) bytes: usize,
}

impl Traffic {
    /// The bytes that count against the window.
    fn outstanding(&self) -> u64 {
        // These are read first, so that they never exceed what is read as granted.
        let ended = self.read.load(SeqCst) + self.synced.load(SeqCst);
        self.granted.load(SeqCst) - ended
    }
}

impl IoWindow {
    /// A window that publishes its size in `size_bytes`.
    pub(crate) fn new(
        size_bytes: Arc<AtomicU64>,
        sync_device: impl Fn() + Send + Sync + RefUnwindSafe + 'static,
    ) -> Self {
        let size = WindowSize::default();
        size_bytes.store(size.bytes(0), Relaxed);
        Self {
            began: Instant::now(),
            sync_device: Box::new(sync_device),
            queue: Mutex::new(Queue { next_ticket: 0, serving: 0, size }),
            next_turn: Condvar::new(),
            room: Condvar::new(),
            size_bytes,
            traffic: Traffic::default(),
            demands: Demands::default(),
            commits: Commits::default(),
        }
    }

    /// Replaces one core's demand.
    pub(crate) fn change_demand(&self, before: BackgroundDemand, now: BackgroundDemand) {
        let change = |sum: &AtomicU64, before: u64, now: u64| {
            if now != before {
                sum.fetch_add(now.wrapping_sub(before), Relaxed);
            }
        };
        change(&self.demands.cores_with_clients, before.has_clients.into(), now.has_clients.into());
        change(&self.demands.urgent_cores, before.is_urgent.into(), now.is_urgent.into());
        change(&self.demands.overdue_bytes, before.overdue_bytes, now.overdue_bytes);
    }

    /// Whether background I/O must fit the window now.
    pub(crate) fn applies(&self) -> bool {
        self.demands.cores_with_clients.load(Relaxed) > 0 && self.demands.urgent_cores.load(Relaxed) == 0
    }

    /// Waits until the window has room for `bytes`, or is empty. In that case the permit may be for fewer bytes: for a
    /// whole number of blocks. Only helper threads call this.
    pub(crate) fn admit(&self, direction: Direction, bytes: usize) -> Permit<'_> {
        let mut queue = self.await_turn();
        let bytes = loop {
            if !self.applies() {
                break bytes;
            }
            let size_bytes = self.review_size(&mut queue.size);
            let piece = bytes.min(usize::try_from(size_bytes).expect("the window has a few megabytes"));
            if self.traffic.outstanding() + piece as u64 <= size_bytes {
                queue.size.note_use(piece < bytes);
                break piece;
            }
            queue.size.note_use(true);
            queue = self.await_room(queue);
        };
        self.traffic.granted.fetch_add(bytes as u64, SeqCst);
        queue.serving += 1;
        self.next_turn.notify_all();
        Permit { window: self, direction, bytes }
    }

    fn lock(&self) -> MutexGuard<'_, Queue> {
        self.queue.lock().expect("a panic ends the process")
    }

    fn await_turn(&self) -> MutexGuard<'_, Queue> {
        let mut queue = self.lock();
        let ticket = queue.next_ticket;
        queue.next_ticket += 1;
        self.next_turn.wait_while(queue, |queue| queue.serving != ticket).expect("a panic ends the process")
    }

    /// Waits for an operation or a commit to end. Syncs if only a commit is missing, and none is likely to come.
    fn await_room<'a>(&'a self, queue: MutexGuard<'a, Queue>) -> MutexGuard<'a, Queue> {
        let written = self.traffic.written.load(SeqCst);
        if written == self.traffic.synced.load(SeqCst) || self.since_last_commit() < COMMIT_WAIT {
            return self.room.wait_timeout(queue, RECHECK).expect("a panic ends the process").0;
        }
        drop(queue);
        (self.sync_device)();
        self.traffic.synced.fetch_max(written, SeqCst);
        self.lock()
    }

    /// Returns the size in force.
    fn review_size(&self, size: &mut WindowSize) -> u64 {
        let evidence = Evidence {
            commits: self.commits.exposed.load(Relaxed),
            slow_commits: self.commits.slow.load(Relaxed),
            since_last_commit: self.since_last_commit(),
        };
        if size.review(self.began.elapsed(), evidence) {
            self.commits.exposed.fetch_sub(evidence.commits, Relaxed);
            self.commits.slow.fetch_sub(evidence.slow_commits, Relaxed);
        }
        let bytes = size.bytes(self.demands.overdue_bytes.load(Relaxed));
        self.size_bytes.store(bytes, Relaxed);
        bytes
    }

    fn since_last_commit(&self) -> Duration {
        self.began.elapsed().saturating_sub(Duration::from_micros(self.commits.last_us.load(Relaxed)))
    }

    /// Records the end of a commit that began after `written` bytes of background writes had ended.
    fn note_commit(&self, ended: Instant, written: u64) {
        let ended_us = u64::try_from(ended.duration_since(self.began).as_micros()).unwrap_or(u64::MAX);
        if ended_us.saturating_sub(self.commits.last_us.load(Relaxed)) >= LAST_COMMIT_STEP_US {
            self.commits.last_us.store(ended_us, Relaxed);
        }
        if written > self.traffic.synced.load(SeqCst) && written > self.traffic.synced.fetch_max(written, SeqCst) {
            self.room.notify_one();
        }
    }
}

impl Drop for Permit<'_> {
    fn drop(&mut self) {
        let Traffic { read, written, .. } = &self.window.traffic;
        let ended = match self.direction {
            Direction::Read => read,
            Direction::Write => written,
        };
        // With the lock, the first helper in the queue cannot miss the notification.
        let _queue = self.window.lock();
        ended.fetch_add(self.bytes as u64, SeqCst);
        self.window.room.notify_one();
    }
}
