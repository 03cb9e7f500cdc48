//! The validated settings of a run.

use std::time::Duration;

use crate::filler::Texture;
use crate::schedule::Arrivals;
use crate::template::Request;
use crate::workload::{Operation, Sizes, Workload, Write};

/// The trigger for the next request.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum Mode {
    /// Open loop: `rate` requests per second over all threads, regardless of replies.
    Open {
        /// Requests a second.
        rate: f64,
        /// How they are spread.
        arrivals: Arrivals,
    },
    /// Closed loop: each reply triggers the next request.
    Closed,
}

/// One run.
#[derive(Debug, Clone)]
pub(crate) struct Settings {
    /// Open or closed loop.
    pub mode: Mode,
    /// Connections over all threads.
    pub connections: u32,
    /// Requests that one connection has outstanding at most.
    pub pipeline: u32,
    /// Threads.
    pub threads: u32,
    /// The operation mix and key distribution.
    pub workload: Workload,
    /// The templates that replace the mix of GET and SET, if any.
    pub requests: Vec<Request>,
    /// The prefix of every key.
    pub key_prefix: String,
    /// The command that writes.
    pub write: Write,
    /// The number of the first key.
    pub first_key: u64,
    /// Keys to begin with.
    pub keys: u64,
    /// Sizes of keys.
    pub key_sizes: Sizes,
    /// Sizes of values.
    pub value_sizes: Sizes,
    /// What values consist of.
    pub texture: Texture,
    /// Write every key before the run.
    pub preload: bool,
    /// Replicas, besides the primary, that a WAIT after every SET requires; 0 for no WAIT.
    pub wait: u32,
    /// Check every value.
    pub verify: bool,
    /// Load that is not counted.
    pub warm_up: Duration,
    /// Load that is counted.
    pub duration: Duration,
    /// End earlier, after so many requests over all threads.
    pub count: Option<u64>,
    /// Run the hiccup meter.
    pub measures_hiccups: bool,
    /// The significant digits of each second's histograms.
    pub second_digits: u8,
    /// Random seed.
    pub seed: u64,
    /// How long the last replies are waited for.
    pub timeout: Duration,
    /// A run that only a count ends is given up after this long without a reply.
    pub silence_max: Option<Duration>,
}

impl Settings {
    /// What the preload sends for each key.
    pub(crate) fn preload_operation(&self) -> Operation {
        let found = (0..).zip(&self.requests).find(|(_, request)| request.ratio == 0);
        found.map_or(Operation::Update, |(index, _)| Operation::Template(index))
    }

    /// This thread's share of a total that is split over all threads.
    pub(crate) fn part(&self, whole: u64, thread: u32) -> u64 {
        let threads = u64::from(self.threads);
        whole / threads + u64::from(u64::from(thread) < whole % threads)
    }

    /// The WAIT that follows every SET, encoded; nothing where none is wanted.
    pub(crate) fn wait_behind_a_write(&self) -> Vec<u8> {
        if self.wait == 0 {
            return Vec::new();
        }
        let (copies, time) = (self.wait.to_string(), self.timeout.as_millis().to_string());
        format!("*3\r\n$4\r\nWAIT\r\n${}\r\n{copies}\r\n${}\r\n{time}\r\n", copies.len(), time.len()).into_bytes()
    }
}
