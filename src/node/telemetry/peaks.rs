//! The most memory and the longest event-loop iteration since CONFIG RESETSTAT, in builds for tests. They tell whether a command
//! takes memory that the node has not accounted for, or keeps its core from other clients. `tests/matrix/README.md` has the test.
//!
//! The length of an iteration is *counted work*: a weighted sum of counters, which a busy machine does not raise. The peaks belong
//! to the process, as the heap does. Until the first CONFIG RESETSTAT no iteration is measured.

use std::cell::Cell;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Mutex, MutexGuard};

use annulus_object::value::work;
use rustix::time::{ClockId, clock_gettime};

use super::heap;

// The weights estimate an optimised build. Each includes the uncounted work that usually comes with one such event.
const ALLOCATION_NS: u64 = 100;
const ALLOCATED_KIB_NS: u64 = 200;
const COPIED_KIB_NS: u64 = 100;
const VISITED_PAGE_NS: u64 = 100;
const COMMAND_NS: u64 = 300;

static IS_MEASURING: AtomicBool = AtomicBool::new(false);
static PEAKS: Mutex<Peaks> = Mutex::new(Peaks::starting_at(0, 0));

thread_local! {
    /// The totals of this core's thread at the end of its last iteration.
    static LAST_TOTALS: Cell<Option<Work>> = const { Cell::new(None) };
}

#[derive(Debug, Clone, Copy)]
struct Peaks {
    heap_start_bytes: usize,
    accounted_start_bytes: usize,
    accounted_bytes: usize,
    /// The iteration with the most counted work.
    longest: Work,
    /// The most CPU time of any iteration. It shows work that no counter sees, but depends on the machine.
    cpu_ns: u64,
}

impl Peaks {
    const fn starting_at(heap_start_bytes: usize, accounted_bytes: usize) -> Self {
        Self {
            heap_start_bytes,
            accounted_start_bytes: accounted_bytes,
            accounted_bytes,
            longest: Work::NONE,
            cpu_ns: 0,
        }
    }
}

#[derive(Debug, Clone, Copy)]
struct Work {
    allocations: u64,
    allocated_bytes: u64,
    copied_bytes: u64,
    visited_pages: u64,
    commands: u64,
    cpu_ns: u64,
}

impl Work {
    const NONE: Self =
        Self { allocations: 0, allocated_bytes: 0, copied_bytes: 0, visited_pages: 0, commands: 0, cpu_ns: 0 };

    fn of_this_thread(commands: u64) -> Self {
        let allocated = heap::allocated_by_this_thread();
        let cpu_time = clock_gettime(ClockId::ThreadCPUTime);
        Self {
            allocations: allocated.blocks,
            allocated_bytes: allocated.bytes,
            copied_bytes: work::copied_bytes(),
            visited_pages: work::visited_pages(),
            commands,
            cpu_ns: cpu_time.tv_sec.unsigned_abs() * 1_000_000_000 + cpu_time.tv_nsec.unsigned_abs(),
        }
    }

    fn since(self, before: Self) -> Self {
        Self {
            allocations: self.allocations - before.allocations,
            allocated_bytes: self.allocated_bytes - before.allocated_bytes,
            copied_bytes: self.copied_bytes - before.copied_bytes,
            visited_pages: self.visited_pages - before.visited_pages,
            commands: self.commands - before.commands,
            cpu_ns: self.cpu_ns - before.cpu_ns,
        }
    }

    fn counted_ns(self) -> u64 {
        self.allocations * ALLOCATION_NS
            + self.allocated_bytes * ALLOCATED_KIB_NS / 1024
            + self.copied_bytes * COPIED_KIB_NS / 1024
            + self.visited_pages * VISITED_PAGE_NS
            + self.commands * COMMAND_NS
    }
}

fn peaks() -> MutexGuard<'static, Peaks> {
    PEAKS.lock().expect("a panic ends the process")
}

#[inline]
pub(crate) fn is_measuring() -> bool {
    IS_MEASURING.load(Relaxed)
}

/// Starts all peaks again from the present.
pub(crate) fn reset(accounted_bytes: usize) {
    *peaks() = Peaks::starting_at(heap::reset_peak(), accounted_bytes);
    IS_MEASURING.store(true, Relaxed);
}

/// Notes the memory that the node accounts for now.
pub(crate) fn note_accounted(bytes: usize) {
    if is_measuring() {
        let mut peaks = peaks();
        peaks.accounted_bytes = peaks.accounted_bytes.max(bytes);
    }
}

/// Ends an iteration of the calling core, which has run so many commands since it started. The iteration includes all that the
/// thread has done since the last call, so background work counts too. The thread of a long command does not.
pub(crate) fn end_iteration(commands: u64) {
    let totals = Work::of_this_thread(commands);
    let Some(before) = LAST_TOTALS.replace(Some(totals)) else { return };
    let iteration = totals.since(before);
    let mut peaks = peaks();
    peaks.cpu_ns = peaks.cpu_ns.max(iteration.cpu_ns);
    if iteration.counted_ns() > peaks.longest.counted_ns() {
        peaks.longest = iteration;
    }
}

/// The fields of INFO's section `peaks`.
pub(crate) fn fields() -> [(&'static str, u64); 12] {
    let peaks = *peaks();
    [
        ("heap_bytes", heap::live_bytes() as u64),
        ("heap_start_bytes", peaks.heap_start_bytes as u64),
        ("heap_peak_bytes", heap::peak_bytes() as u64),
        ("accounted_start_bytes", peaks.accounted_start_bytes as u64),
        ("accounted_peak_bytes", peaks.accounted_bytes as u64),
        ("iteration_work_ns", peaks.longest.counted_ns()),
        ("iteration_allocations", peaks.longest.allocations),
        ("iteration_allocated_bytes", peaks.longest.allocated_bytes),
        ("iteration_copied_bytes", peaks.longest.copied_bytes),
        ("iteration_visited_pages", peaks.longest.visited_pages),
        ("iteration_commands", peaks.longest.commands),
        ("iteration_cpu_ns", peaks.cpu_ns),
    ]
}
