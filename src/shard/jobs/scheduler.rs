//! Decides which job runs next. A job waits for a value from a channel, or for a timer.
//!
//! The scheduler knows which job is being polled, so it needs no `Waker`.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::future::poll_fn;
use std::pin::Pin;
use std::rc::{Rc, Weak};
use std::task::{Context, Poll};

pub(in crate::shard) type JobId = u32;

/// A deadline on the steady clock in microseconds, and a number that makes it unique.
type TimerId = (u64, u64);

#[derive(Default)]
pub(super) struct Scheduler {
    /// The job that is being polled.
    current: Cell<JobId>,
    ready: RefCell<VecDeque<JobId>>,
    timers: RefCell<BTreeMap<TimerId, JobId>>,
    last_timer: Cell<u64>,
}

impl Scheduler {
    fn wake(&self, job: JobId) {
        self.ready.borrow_mut().push_back(job);
    }

    /// Wakes the jobs whose timers have expired.
    pub(super) fn wake_due(&self, now_us: u64) {
        for (_, job) in self.timers.borrow_mut().extract_if(..=(now_us, u64::MAX), |_, _| true) {
            self.wake(job);
        }
    }

    pub(super) fn next_ready(&self) -> Option<JobId> {
        self.ready.borrow_mut().pop_front()
    }

    pub(super) fn set_current(&self, job: JobId) {
        self.current.set(job);
    }

    pub(super) fn next_due_us(&self) -> Option<u64> {
        if !self.ready.borrow().is_empty() {
            return Some(0);
        }
        self.timers.borrow().keys().next().map(|(deadline_us, _)| *deadline_us)
    }

    /// Wakes the current job at a deadline, unless the timer is dropped before.
    pub(super) fn set_timer(&self, deadline_us: u64) -> Timer<'_> {
        self.last_timer.set(self.last_timer.get() + 1);
        let id = (deadline_us, self.last_timer.get());
        self.timers.borrow_mut().insert(id, self.current.get());
        Timer { scheduler: self, id }
    }

    /// A channel for one value, which a job awaits.
    pub(super) fn channel<T>(self: &Rc<Self>) -> (Sender<T>, Receiver<T>) {
        let slot = Rc::new(Slot {
            value: Cell::new(None),
            is_closed: Cell::new(false),
            waiter: Cell::new(None),
            scheduler: Rc::clone(self),
        });
        (Sender(Rc::downgrade(&slot)), Receiver(slot))
    }
}

#[must_use]
pub(super) struct Timer<'a> {
    scheduler: &'a Scheduler,
    id: TimerId,
}

impl Drop for Timer<'_> {
    fn drop(&mut self) {
        self.scheduler.timers.borrow_mut().remove(&self.id);
    }
}

struct Slot<T> {
    value: Cell<Option<T>>,
    /// The sender was used or dropped.
    is_closed: Cell<bool>,
    waiter: Cell<Option<JobId>>,
    scheduler: Rc<Scheduler>,
}

/// The core's end of a channel. It must be used, unless the job awaits [`Receiver::unless_dropped`] (asserted).
#[must_use]
#[derive(Debug)]
pub(in crate::shard) struct Sender<T>(Weak<Slot<T>>);

impl<T> Sender<T> {
    /// Gives the job its value. The value is discarded if the job waits no longer.
    pub(in crate::shard) fn send(self, value: T) {
        if let Some(slot) = self.0.upgrade() {
            slot.value.set(Some(value));
        }
    }
}

impl<T> Drop for Sender<T> {
    fn drop(&mut self) {
        let Some(slot) = self.0.upgrade() else { return };
        slot.is_closed.set(true);
        if let Some(job) = slot.waiter.get() {
            slot.scheduler.wake(job);
        }
    }
}

/// The job's end of a channel.
#[must_use]
pub(in crate::shard) struct Receiver<T>(Rc<Slot<T>>);

impl<T> Receiver<T> {
    /// The value, or `None` if the core drops the sender.
    pub(in crate::shard) async fn unless_dropped(self) -> Option<T> {
        poll_fn(|_| self.poll_value()).await
    }

    fn poll_value(&self) -> Poll<Option<T>> {
        let slot = &self.0;
        slot.waiter.set(Some(slot.scheduler.current.get()));
        if slot.is_closed.get() { Poll::Ready(slot.value.take()) } else { Poll::Pending }
    }
}

impl<T> Future for Receiver<T> {
    type Output = T;

    fn poll(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<T> {
        self.poll_value().map(|value| value.expect("the core answers every call that a job awaits"))
    }
}
