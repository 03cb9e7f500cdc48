//! Runs with so little working memory that ordinary commands wait for it. The checkers of their workloads apply unchanged.

use annulus::node::telemetry::metrics::Metric;

use super::{Promise, Violation, World};
use crate::seeds::{Consumer, Random};

#[derive(Debug, Clone, Copy)]
pub(super) struct WorkingMemory {
    pub capacity_bytes: usize,
    /// Values from this size on need a reservation.
    pub large_bytes: usize,
    /// Requests with more arguments are large. They get a second budget of the same capacity.
    pub small_arguments_max: Option<usize>,
}

impl WorkingMemory {
    pub(super) fn draw(seed: u64) -> Option<Self> {
        let mut random = Random::new(seed, Consumer::Turns, 8);
        random.one_in(6).then(|| Self {
            capacity_bytes: *random.pick(&[2 << 10, 8 << 10, 32 << 10]),
            large_bytes: *random.pick(&[8, 64, 256]),
            small_arguments_max: *random.pick(&[None, None, Some(2), Some(3)]),
        })
    }
}

impl World {
    /// Checks that no reservation and no waiter is left over.
    pub(super) fn check_working_memory(&mut self) -> Result<(), Violation> {
        self.wait(Promise::Bounded, |world| {
            world.machines.iter().enumerate().find_map(|(index, machine)| {
                let metrics = &machine.serving()?.metrics;
                let [bytes, waiters] = [Metric::ReservedMemoryBytes, Metric::MemoryWaiters].map(|it| metrics.sum(it));
                (bytes + waiters > 0).then(|| format!("n{index} has {bytes} reserved bytes and {waiters} waiters"))
            })
        })
    }
}
