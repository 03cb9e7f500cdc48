//! The memory of a node's large requests, from their admission to their reply. It is a weighted semaphore whose waiters are
//! served in the order of their arrival.
//!
//! A request cannot give its memory back, unlike a command that has loaded a value and can load it again. So this budget is
//! apart from the working memory, for which an admitted request may have to wait.
//!
//! Invariant: an admitted request ends without the admission of another, so every waiter is admitted in the end.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU64, AtomicUsize};
use std::sync::{Arc, Mutex, MutexGuard};

use super::memory_budget::Sum;

/// The capacity is this share of `memory-limit`, and has at least these bytes.
const CAPACITY_SHARE: usize = 4;
const CAPACITY_BYTES_MIN: usize = 32 << 20;
/// However much a request takes, it leaves this share of the capacity to the others. It may run for long.
const SPARE_SHARE: usize = 4;
/// After this time a request no longer waits for the backlog, which small requests can keep up.
const OVERDUE_US: u64 = 5_000_000;

#[derive(Debug)]
struct Waiter {
    bytes: usize,
    since_us: u64,
}

#[derive(Debug, Default)]
struct Queue {
    by_ticket: BTreeMap<u64, Waiter>,
    next_ticket: u64,
    /// The part of the capacity that the admitted requests take.
    weight: usize,
}

#[derive(Debug)]
pub(crate) struct RequestBudget {
    capacity_bytes: AtomicUsize,
    /// It changes only while the queue is locked.
    reserved_bytes: AtomicUsize,
    /// The elements of answered requests that checkpoints have yet to store in pages.
    pub(crate) backlog: Sum,
    /// No request with a lower ticket waits.
    admitted_below: AtomicU64,
    queue: Mutex<Queue>,
}

impl RequestBudget {
    pub(crate) fn new(memory_limit_bytes: usize) -> Arc<Self> {
        Arc::new(Self {
            capacity_bytes: (memory_limit_bytes / CAPACITY_SHARE).max(CAPACITY_BYTES_MIN).into(),
            reserved_bytes: AtomicUsize::new(0),
            backlog: Sum::default(),
            admitted_below: AtomicU64::new(0),
            queue: Mutex::default(),
        })
    }

    fn queue(&self) -> MutexGuard<'_, Queue> {
        self.queue.lock().expect("a panic ends the process")
    }

    pub(crate) fn capacity_bytes(&self) -> usize {
        self.capacity_bytes.load(Relaxed)
    }

    #[cfg(any(test, feature = "testing"))]
    pub(super) fn set_capacity(&self, bytes: usize) {
        assert_eq!(self.queue().weight, 0, "the weight of a request depends on the capacity");
        self.capacity_bytes.store(bytes, Relaxed);
    }

    pub(crate) fn reserved_bytes(&self) -> usize {
        self.reserved_bytes.load(Relaxed)
    }

    /// Queues a request, and admits it at once if it can.
    pub(crate) fn enqueue(self: &Arc<Self>, bytes: usize, now_us: u64) -> RequestReservation {
        let mut queue = self.queue();
        let ticket = queue.next_ticket;
        queue.next_ticket += 1;
        queue.by_ticket.insert(ticket, Waiter { bytes, since_us: now_us });
        self.admit_from(&mut queue, now_us);
        RequestReservation { budget: Arc::clone(self), ticket, bytes }
    }

    /// Admits the first waiters of all cores, as far as they fit. Each core that has a waiter calls this in every iteration.
    pub(crate) fn admit_waiters(&self, now_us: u64) {
        self.admit_from(&mut self.queue(), now_us);
    }

    fn admit_from(&self, queue: &mut Queue, now_us: u64) {
        while let Some(first) = queue.by_ticket.first_entry()
            && self.has_room_for(first.get(), queue.weight, now_us)
        {
            let (ticket, waiter) = first.remove_entry();
            queue.weight += self.weight_of(waiter.bytes);
            self.reserved_bytes.fetch_add(waiter.bytes, Relaxed);
            self.admitted_below.store(ticket + 1, Relaxed);
        }
    }

    /// The part of the capacity that a request takes. The largest ones exceed it, one at a time.
    fn weight_of(&self, bytes: usize) -> usize {
        bytes.min(self.capacity_bytes() - self.capacity_bytes() / SPARE_SHARE)
    }

    fn has_room_for(&self, waiter: &Waiter, admitted_weight: usize, now_us: u64) -> bool {
        let is_overdue = now_us >= waiter.since_us + OVERDUE_US;
        let backlog_bytes = if is_overdue { 0 } else { self.backlog.total() };
        admitted_weight + backlog_bytes + self.weight_of(waiter.bytes) <= self.capacity_bytes()
    }
}

/// A request's place in the queue and then its memory, until it is dropped.
#[derive(Debug)]
pub(crate) struct RequestReservation {
    budget: Arc<RequestBudget>,
    ticket: u64,
    bytes: usize,
}

impl RequestReservation {
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(crate) fn is_admitted(&self) -> bool {
        self.ticket < self.budget.admitted_below.load(Relaxed)
    }
}

impl Drop for RequestReservation {
    fn drop(&mut self) {
        let mut queue = self.budget.queue();
        if queue.by_ticket.remove(&self.ticket).is_none() {
            queue.weight -= self.budget.weight_of(self.bytes);
            self.budget.reserved_bytes.fetch_sub(self.bytes, Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: usize = 1 << 20;

    #[test]
    fn one_request_at_a_time_exceeds_the_capacity_and_leaves_room_for_small_ones() {
        let budget = RequestBudget::new(256 * MIB);
        let [first, oversized, small, second] = [20, 150, 16, 100].map(|mib| budget.enqueue(mib * MIB, 0));
        assert!(first.is_admitted() && !oversized.is_admitted() && !small.is_admitted());
        drop(first);
        budget.admit_waiters(0);
        assert!(oversized.is_admitted() && small.is_admitted() && !second.is_admitted());
        drop(oversized);
        budget.admit_waiters(0);
        assert!(second.is_admitted());
        assert_eq!(budget.reserved_bytes(), 116 * MIB);
    }

    #[test]
    fn a_waiter_that_leaves_holds_nobody_up() {
        let budget = RequestBudget::new(256 * MIB);
        let [first, oversized, last] = [20, 150, 1].map(|mib| budget.enqueue(mib * MIB, 0));
        drop(oversized);
        budget.admit_waiters(0);
        assert!(last.is_admitted());
        drop((first, last));
        assert_eq!(budget.reserved_bytes(), 0);
    }

    #[test]
    fn the_backlog_delays_a_request_only_for_a_time() {
        let budget = RequestBudget::new(256 * MIB);
        budget.backlog.update(&mut 0, 60 * MIB);
        assert!(budget.enqueue(4 * MIB, 0).is_admitted());
        let larger = budget.enqueue(5 * MIB, 0);
        budget.admit_waiters(OVERDUE_US - 1);
        assert!(!larger.is_admitted());
        budget.admit_waiters(OVERDUE_US);
        assert!(larger.is_admitted());
    }
}
