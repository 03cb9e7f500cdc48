//! The admission window: how many requests a core may have in flight in the replication protocol.
//!
//! The window is a delay-based concurrency limit, as in TCP Vegas (Brakmo and Peterson, 1995). Like CoDel (Nichols and
//! Jacobson, 2012) it looks at the *lowest* latency of an interval: a standing queue delays every request, whereas a
//! dead node or a cold key delays only some.
//!
//! * The *base latency* is the latency without a queue, which the network and the disks decide. It is the lowest
//!   latency since the core last had few requests in flight. Each class of requests has its own.
//! * The window shrinks while the latency is above twice the base plus [`QUEUE_DELAY_US`], and grows while it is below.
//! * It also shrinks while event-loop iterations are long. They show a queue at this core even if the base latency was
//!   measured under load, and is too high.
//! * If the path has become slower, the window falls to its minimum, measures the new base there, and grows again.
//! * If no request completes, the requests wait for something other than this core, and the window grows.
//!
//! Invariant: the size is between [`SIZE_MIN`] and [`limits::REPLICATED_COMMANDS_MAX`].

use crate::limits;

/// The smallest window.
const SIZE_MIN: usize = 64;
/// The first window. It is small enough for a slow core to meet the deadline.
const SIZE_INITIAL: usize = 256;
/// The time between two adjustments.
const INTERVAL_US: u64 = 50_000;
/// The queueing delay that the fastest request of an interval may have.
const QUEUE_DELAY_US: u64 = 5_000;
/// The mean duration that an event-loop iteration may have, or an eighth of the base latency if that is more.
const ITERATION_US: u64 = 2_000;

/// Requests whose latencies are comparable.
#[derive(Debug, Clone, Copy)]
pub(super) enum RequestClass {
    Read,
    /// A read with R = 1, which may need no other node.
    ReadOne,
    Write,
    /// A write with W = 1.
    WriteOne,
    /// The read or the write of a round.
    Round,
}

const CLASSES: usize = RequestClass::Round as usize + 1;

/// The requests of one class that have succeeded in an interval.
#[derive(Debug, Clone, Copy)]
struct Completions {
    count: u64,
    lowest_us: u64,
}

impl Completions {
    const NONE: Self = Self { count: 0, lowest_us: u64::MAX };
}

/// One core's admission window.
#[derive(Debug)]
pub(super) struct AdmissionWindow {
    size: usize,
    base_us: [u64; CLASSES],
    interval_began_us: u64,
    completions: [Completions; CLASSES],
    /// The sum of the latencies of those completions.
    latencies_us: u64,
    /// The event-loop iterations of this interval, and their total duration.
    iterations: u64,
    busy_us: u64,
    /// The most requests in flight in this interval.
    peak: usize,
    /// The most commands that have waited for their key in this interval. They are outside the window.
    waiting_peak: usize,
    /// Since when requests have been admitted only while too few were in flight to form a queue.
    unloaded_since_us: Option<u64>,
    /// The latency that the last adjustment was based on.
    last_latency_us: u64,
}

impl Default for AdmissionWindow {
    fn default() -> Self {
        Self {
            size: SIZE_INITIAL,
            base_us: [u64::MAX; CLASSES],
            interval_began_us: 0,
            completions: [Completions::NONE; CLASSES],
            latencies_us: 0,
            iterations: 0,
            busy_us: 0,
            peak: 0,
            waiting_peak: 0,
            unloaded_since_us: None,
            last_latency_us: 0,
        }
    }
}

impl AdmissionWindow {
    /// The number of requests that may be in flight.
    #[inline]
    pub(super) fn size(&self) -> usize {
        self.size
    }

    /// Records that a request has begun. `in_flight` includes it.
    #[inline]
    pub(super) fn on_begun(&mut self, in_flight: usize) {
        self.peak = self.peak.max(in_flight);
    }

    /// Records how many commands wait for an earlier command on their key.
    #[inline]
    pub(super) fn on_waiting(&mut self, commands: usize) {
        self.waiting_peak = self.waiting_peak.max(commands);
    }

    /// Records a request that has succeeded. A failure says nothing about queues: it comes at once, or at the deadline.
    #[inline]
    pub(super) fn on_completed(&mut self, class: RequestClass, latency_us: u64) {
        let completions = &mut self.completions[class as usize];
        self.latencies_us += latency_us;
        completions.count += 1;
        completions.lowest_us = completions.lowest_us.min(latency_us);
    }

    /// Records the duration of an event-loop iteration.
    #[inline]
    pub(super) fn on_iteration(&mut self, busy_us: u64) {
        self.iterations += 1;
        self.busy_us += busy_us;
    }

    /// Adjusts the size if an interval has ended. Call it before an event-loop iteration begins new requests.
    #[inline]
    pub(super) fn maybe_adjust(&mut self, now_us: u64, in_flight: usize) {
        if in_flight == 0 && self.peak == 0 {
            self.interval_began_us = now_us;
            self.iterations = 0;
            self.busy_us = 0;
            self.waiting_peak = 0;
        } else if now_us - self.interval_began_us >= INTERVAL_US {
            self.adjust(now_us, in_flight);
        }
    }

    fn adjust(&mut self, now_us: u64, in_flight: usize) {
        // The most frequent class decides: a few fast requests must not hide a queue, nor a few slow ones feign one.
        let class = (0..CLASSES).max_by_key(|class| self.completions[*class].count).expect("there are classes");
        let Completions { count, lowest_us } = self.completions[class];
        let elapsed_us = now_us - self.interval_began_us;
        if count == 0 && elapsed_us < 2 * self.last_latency_us {
            return;
        }
        self.update_bases();
        let mut wanted = 2 * self.size;
        if count > 0 {
            // Little's law gives the part of the window that moves. The rest may hold requests for a dead node.
            let moving = (self.latencies_us / elapsed_us).clamp(SIZE_MIN as u64, self.size as u64);
            let base_us = self.base_us[class];
            let by_latency = moving * (2 * base_us + QUEUE_DELAY_US) / lowest_us.max(1);
            let iteration_us = self.busy_us / self.iterations.max(1);
            let by_iterations = moving * ITERATION_US.max(base_us / 8) / iteration_us.max(1);
            let fitting = by_latency.min(by_iterations).min(3 * moving);
            // Half a step, because the latency shows a change only in the next interval.
            wanted = self.size - moving as usize + moving.midpoint(fitting) as usize;
            self.last_latency_us = lowest_us;
        }
        // The latency says nothing about a window that is mostly unused. Commands that wait for their key count towards
        // shrinking it: they take the core's time, and only a full window makes their connections wait.
        let waiting = std::mem::take(&mut self.waiting_peak);
        let used = if wanted < self.size { self.peak + waiting } else { self.peak };
        if 2 * used >= self.size {
            self.size = wanted.clamp(SIZE_MIN, limits::REPLICATED_COMMANDS_MAX);
        }
        self.interval_began_us = now_us;
        self.completions = [Completions::NONE; CLASSES];
        self.peak = in_flight;
        self.latencies_us = 0;
        self.iterations = 0;
        self.busy_us = 0;
    }

    fn update_bases(&mut self) {
        let is_unloaded = self.peak.min(self.size) <= SIZE_MIN;
        self.unloaded_since_us = is_unloaded.then(|| self.unloaded_since_us.unwrap_or(self.interval_began_us));
        // A request that took longer than this may have begun earlier, and waited in a queue.
        let unloaded_us = self.unloaded_since_us.map_or(0, |since_us| self.interval_began_us - since_us);
        for (base_us, completions) in self.base_us.iter_mut().zip(self.completions) {
            if completions.lowest_us < unloaded_us.max(*base_us) {
                *base_us = completions.lowest_us;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use super::*;

    /// A core whose clients always have requests: one server with a queue, and a fixed delay behind it.
    #[derive(Default)]
    struct Model {
        window: AdmissionWindow,
        now_us: u64,
        server_free_us: u64,
        /// When each request began, and when it ends.
        in_flight: VecDeque<(u64, u64)>,
        /// Requests that never end.
        stuck: usize,
    }

    impl Model {
        /// Runs for some time. Returns the completed requests, and the highest latency.
        fn run(&mut self, millis: u64, service_us: u64, delay_us: u64) -> (u64, u64) {
            let (mut completed, mut highest_us) = (0, 0);
            for _ in 0..millis {
                self.now_us += 1000;
                while let Some((began_us, _)) = self.in_flight.pop_front_if(|(_, end_us)| *end_us <= self.now_us) {
                    self.window.on_completed(RequestClass::Write, self.now_us - began_us);
                    (completed, highest_us) = (completed + 1, highest_us.max(self.now_us - began_us));
                }
                self.window.maybe_adjust(self.now_us, self.stuck + self.in_flight.len());
                while self.stuck + self.in_flight.len() < self.window.size() {
                    self.server_free_us = self.server_free_us.max(self.now_us) + service_us;
                    self.in_flight.push_back((self.now_us, self.server_free_us + delay_us));
                    self.window.on_begun(self.stuck + self.in_flight.len());
                }
            }
            (completed, highest_us)
        }
    }

    #[test]
    fn the_queue_stays_short_and_the_core_busy_at_any_speed() {
        let mut model = Model::default();
        for service_us in [5, 100, 20, 1000, 5] {
            model.run(6000, service_us, 1000);
            let (completed, highest_us) = model.run(10_000, service_us, 1000);
            assert!(completed >= 9_900_000 / service_us, "{completed} at {service_us} µs");
            assert!(highest_us <= 25_000.max(400 * service_us), "{highest_us} µs at {service_us} µs");
        }
    }

    #[test]
    fn long_iterations_shrink_a_window_whose_base_was_measured_under_load() {
        for (iteration_us, size) in [(1000, 400), (20_000, 160)] {
            let mut window = AdmissionWindow::default();
            window.on_begun(SIZE_INITIAL);
            window.on_iteration(iteration_us);
            (0..400).for_each(|_| window.on_completed(RequestClass::Write, 40_000));
            window.maybe_adjust(INTERVAL_US, 0);
            assert_eq!(window.size(), size);
        }
    }

    #[test]
    fn commands_that_wait_for_their_key_let_a_mostly_unused_window_shrink_but_not_grow() {
        use std::cmp::Ordering::{Equal, Less};
        for (waiting, iteration_us, change) in [(5000, 20_000, Less), (0, 20_000, Equal), (5000, 100, Equal)] {
            let mut window = AdmissionWindow { size: 2000, ..AdmissionWindow::default() };
            window.on_begun(500);
            window.on_waiting(waiting);
            window.on_iteration(iteration_us);
            (0..1000).for_each(|_| window.on_completed(RequestClass::Write, INTERVAL_US / 2));
            window.maybe_adjust(INTERVAL_US, 0);
            assert_eq!(window.size().cmp(&2000), change, "{waiting} wait, iterations of {iteration_us} µs");
        }
    }

    #[test]
    fn a_distant_quorum_or_a_slow_disk_gets_the_whole_window() {
        for delay_us in [30_000, 150_000, 600_000] {
            let mut model = Model::default();
            model.run(1000, 5, delay_us);
            for _ in 0..100 {
                model.window.on_completed(RequestClass::ReadOne, 0);
                model.run(100, 5, delay_us);
                assert_eq!(model.window.size(), limits::REPLICATED_COMMANDS_MAX, "{delay_us} µs");
            }
        }
    }

    #[test]
    fn the_window_recovers_when_the_path_becomes_slower() {
        let mut model = Model::default();
        model.run(1000, 5, 1000);
        model.run(3000, 5, 150_000);
        assert_eq!(model.window.size(), limits::REPLICATED_COMMANDS_MAX);
    }

    #[test]
    fn requests_that_wait_for_a_dead_node_do_not_block_the_others() {
        let mut model = Model::default();
        model.run(1000, 100, 1000);
        assert!(model.window.size() < 256);
        model.stuck = 1024;
        model.run(1000, 100, 1000);
        let (completed, _) = model.run(1000, 100, 1000);
        assert!(completed >= 9000, "{completed}");
    }
}
