//! Wakes executors that may be sleeping although they have runnable tasks.
//!
//! The executor mistakes "pre-empted before anything ran" for "nothing to do", and then sleeps until something
//! completes, perhaps forever. A timer cannot fix this, because the task that would arm it may be the one that is
//! waiting to run. So a separate thread wakes each executor that may sleep, every few milliseconds. The bug then costs
//! only that delay.
//!
//! The thread uses the waker of the executor's first task. A signal takes its place only until that task begins, and so
//! before any file operation: signals make the kernel cancel io_uring requests (`disk/cancellation.rs`).
//!
//! Invariant: while an executor's gate is open and attached, no sleep lasts longer than `PERIOD` plus the watchdog
//! thread's own delay. This bounds one sleep, not the time until a task runs: the executor may be pre-empted again, and
//! always is if its pre-emption timer is shorter than its scheduling loop. The minimum `preempt-timer` is far above
//! that. While no gate is open, the thread is parked, so an idle node costs nothing.

#![allow(unsafe_code)] // SAFETY: the one call below says why it is sound.

use std::io;
use std::sync::atomic::{AtomicBool, AtomicI32, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Poll, Waker};
use std::thread::{JoinHandle, Thread};
use std::time::Duration;

use glommio::LocalExecutor;

/// Time between two wake-ups of one executor.
const PERIOD: Duration = Duration::from_millis(2);
/// This signal is ignored by default and otherwise unused.
const SIGNAL: i32 = libc::SIGURG;

/// The watchdog's state for one executor.
#[derive(Default)]
struct Sleeper {
    may_sleep: AtomicBool,
    /// The executor's kernel thread id; 0 while it is not running.
    thread: AtomicI32,
    /// Set once the executor's first task has begun.
    waker: Mutex<Option<Waker>>,
}

impl Sleeper {
    fn waker(&self) -> MutexGuard<'_, Option<Waker>> {
        self.waker.lock().expect("a panic ends the process")
    }

    fn interrupt(&self) {
        let waker = self.waker();
        let thread = self.thread.load(Ordering::Acquire);
        if let Some(waker) = &*waker {
            waker.wake_by_ref();
        } else if thread != 0 {
            // SAFETY: the call takes only integers. If the thread has exited, the error is harmless; if another thread
            // of this process has reused its id, that thread gets one spurious interrupt.
            unsafe { libc::syscall(libc::SYS_tgkill, libc::getpid(), thread, SIGNAL) };
        }
    }
}

/// The watchdog thread and the executors that it watches.
pub struct Watchdog {
    sleepers: Arc<[Sleeper]>,
    ends: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl Watchdog {
    /// Starts the thread for `cores` executors. Errors: the thread or the signal handler cannot be set up.
    pub fn start(cores: u16) -> io::Result<Self> {
        // Only a signal with a handler interrupts a sleep; the flag itself is unused.
        signal_hook::flag::register(SIGNAL, Arc::default())?;
        let sleepers: Arc<[Sleeper]> = (0..cores).map(|_| Sleeper::default()).collect();
        let ends = Arc::new(AtomicBool::new(false));
        let (of_thread, must_end) = (Arc::clone(&sleepers), Arc::clone(&ends));
        let thread = std::thread::Builder::new().name("watchdog".into()).spawn(move || beat(&of_thread, &must_end))?;
        Ok(Self { sleepers, ends, thread: Some(thread) })
    }

    /// Returns the gate of one executor, initially open.
    pub fn gate(&self, core: u16) -> Gate {
        let thread = self.thread.as_ref().expect("the watchdog thread runs").thread().clone();
        let gate = Gate { sleepers: Arc::clone(&self.sleepers), core: usize::from(core), thread };
        gate.open();
        gate
    }
}

impl Drop for Watchdog {
    fn drop(&mut self) {
        self.ends.store(true, Ordering::Release);
        if let Some(thread) = self.thread.take() {
            thread.thread().unpark();
            // Its panic has been reported by the hook.
            let _ = thread.join();
        }
    }
}

fn beat(sleepers: &[Sleeper], ends: &AtomicBool) {
    while !ends.load(Ordering::Acquire) {
        // A gate is usually open for microseconds. Opening one during this sleep costs no wake-up, and one that has
        // closed again needs none.
        std::thread::sleep(PERIOD);
        let mut any = false;
        for sleeper in sleepers.iter().filter(|sleeper| sleeper.may_sleep.load(Ordering::Acquire)) {
            any = true;
            sleeper.interrupt();
        }
        if !any {
            std::thread::park();
        }
    }
}

/// Tells the watchdog whether one executor may sleep.
pub struct Gate {
    sleepers: Arc<[Sleeper]>,
    core: usize,
    thread: Thread,
}

impl Gate {
    /// Registers the calling thread as the executor's thread.
    pub fn attach(&self) {
        self.sleepers[self.core].thread.store(rustix::thread::gettid().as_raw_nonzero().get(), Ordering::Release);
    }

    /// Runs `task` on the calling thread's executor, under the watchdog. The task keeps the gate.
    pub(crate) fn run<T>(self, executor: &LocalExecutor, task: impl AsyncFnOnce(Self) -> T) -> T {
        self.attach();
        executor.run(async {
            let waker = std::future::poll_fn(|context| Poll::Ready(context.waker().clone())).await;
            *self.sleepers[self.core].waker() = Some(waker);
            task(self).await
        })
    }

    /// From now on the executor may sleep.
    pub fn open(&self) {
        if !self.sleepers[self.core].may_sleep.swap(true, Ordering::AcqRel) {
            self.thread.unpark();
        }
    }

    /// From now on the executor does not sleep.
    pub fn close(&self) {
        self.sleepers[self.core].may_sleep.store(false, Ordering::Release);
    }
}

impl Drop for Gate {
    fn drop(&mut self) {
        self.close();
        self.sleepers[self.core].thread.store(0, Ordering::Release);
        *self.sleepers[self.core].waker() = None;
    }
}

#[cfg(test)]
mod tests;
