//! Commands that run on a separate thread. The clock stands still while a core runs, so no command is long by itself.
//! Instead some runs count every command with a few arguments as long, and some end each time slice after a few commands.

use std::time::Duration;

use crate::clock::{Instant, MILLISECOND};
use crate::seeds::{Consumer, Random};

pub(super) struct LongCommands {
    seed: u64,
    random: Random,
    /// `None` for the server's own limit.
    pub arguments_max: Option<usize>,
    /// With a time slice, each reading of the stopwatch takes a nanosecond.
    pub time_slice: Option<Duration>,
    /// The keys beyond which a transaction is large, and the short passes after which a script pauses for its keys.
    pub small_transactions: Option<(usize, u32)>,
    /// The most leased locks of a core; `None` for the server's own limit.
    pub leases_max: Option<usize>,
    /// The duration of each one in a scripted run.
    pub fixed_duration: Option<Instant>,
}

impl LongCommands {
    pub(super) fn new(seed: u64) -> Self {
        Self {
            seed,
            random: Random::new(seed, Consumer::Turns, 7),
            time_slice: None,
            arguments_max: None,
            small_transactions: None,
            leases_max: None,
            fixed_duration: None,
        }
    }

    pub(super) fn maybe_enable(&mut self) {
        self.arguments_max = self.random.one_in(6).then(|| *self.random.pick(&[1, 3, 6]));
        let mut random = Random::new(self.seed, Consumer::Turns, 207);
        self.time_slice = random.one_in(8).then(|| Duration::from_nanos(*random.pick(&[0, 2, 8])));
    }

    /// Lets some runs treat transactions of a few keys as large ones, and gives some no more leases than they need.
    pub(super) fn maybe_enlarge_transactions(&mut self, seed: u64, leases_needed: usize) {
        let mut random = Random::new(seed, Consumer::Turns, 107);
        self.small_transactions = random.one_in(5).then(|| (*random.pick(&[0, 0, 1, 2]), *random.pick(&[0, 4])));
        self.leases_max = random.one_in(20).then_some(leases_needed);
    }

    /// A few outlast the lease of their Paxos round.
    pub(super) fn duration(&mut self) -> Instant {
        let drawn = if self.random.one_in(300) { 600 * MILLISECOND } else { 1 + self.random.waiting(300) };
        self.fixed_duration.unwrap_or(drawn)
    }
}
