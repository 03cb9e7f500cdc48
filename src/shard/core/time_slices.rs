//! Bounds an event-loop iteration. Commands come from a few sources, and an iteration runs those of each for at most
//! `time-slice`. The rest waits for the next iteration, which begins at once.
//!
//! A slice ends between two commands. It is checked against the last reading of the stopwatch, which times each command
//! anyway. A single command that would outlast a slice is *long*, and runs on a separate thread: see `execution::worker`.
//!
//! Invariant: a source's slice begins when it first asks for time, so the other sources cannot starve it.

use super::Core;

/// A command with more arguments is long.
const ARGUMENTS_MAX: usize = 4096;

/// The sources of commands, other than the clients' input.
#[derive(Debug, Clone, Copy)]
pub(in crate::shard) enum CommandSource {
    OtherCores,
    /// They have found no room in the engine or in the admission window.
    Stalled,
    /// They have waited for an earlier command of their connection.
    KeyQueues,
    /// They have waited for the next batch of their key.
    Batches,
    /// They have waited for the next batch of their coordinator.
    Transactions,
}

const SOURCES: usize = CommandSource::Transactions as usize + 1;

/// The ends of this iteration's slices, as readings of the stopwatch.
#[derive(Debug)]
pub(in crate::shard) struct TimeSlices {
    input_end_ns: u64,
    /// By source; 0 until it has asked for time.
    ends_ns: [u64; SOURCES],
    /// A source has commands left, so the core must not sleep.
    pub(in crate::shard) has_yielded: bool,
    /// A command with more arguments is long. Tests lower it.
    pub(in crate::shard) arguments_max: usize,
}

impl Default for TimeSlices {
    fn default() -> Self {
        Self { input_end_ns: u64::MAX, ends_ns: [0; SOURCES], has_yielded: false, arguments_max: ARGUMENTS_MAX }
    }
}

impl Core {
    #[inline]
    pub(in crate::shard) fn time_slice_ns(&self) -> u64 {
        self.runtime.time_slice.as_nanos() as u64
    }

    /// Begins an iteration, and the slice of the input that has arrived for it.
    #[inline]
    pub(in crate::shard) fn begin_slices(&mut self) {
        self.iteration_began_ns = self.stopwatch_ns();
        self.slices.input_end_ns = self.iteration_began_ns + self.time_slice_ns();
        self.slices.ends_ns = [0; SOURCES];
        self.slices.has_yielded = false;
    }

    /// Begins a further slice for input, that of the connections that have waited.
    pub(in crate::shard) fn renew_input_slice(&mut self) {
        self.start_timing();
        self.slices.input_end_ns = self.timing_started_ns() + self.time_slice_ns();
    }

    #[inline(always)]
    pub(in crate::shard) fn has_time_for_input(&self) -> bool {
        self.timing_started_ns() <= self.slices.input_end_ns
    }

    /// Connections with a single command get one slice more than pipelines.
    #[inline]
    pub(in crate::shard) fn has_time_for_single_commands(&self) -> bool {
        self.timing_started_ns().saturating_sub(self.time_slice_ns()) <= self.slices.input_end_ns
    }

    /// Whether a source may run its next command in this iteration. The first call begins its slice.
    #[inline]
    pub(in crate::shard) fn has_time_for(&mut self, source: CommandSource) -> bool {
        if self.slices.ends_ns[source as usize] == 0 {
            self.start_timing();
            self.slices.ends_ns[source as usize] = self.timing_started_ns() + self.time_slice_ns();
        }
        let has_time = self.timing_started_ns() <= self.slices.ends_ns[source as usize];
        self.slices.has_yielded |= !has_time;
        has_time
    }
}
