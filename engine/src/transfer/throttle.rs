//! How fast partitions move: as fast as the disks can, unless clients wait much longer for theirs than they do otherwise.
//!
//! Each side keeps to what its own clients feel: who reads records for another node, and who takes them. Log writes tell, because
//! every client's write waits for one. Beside clients that write, a move begins at the least rate and speeds up while they fare well.
//!
//! Invariant: there is a least rate, so that whatever moves arrives.

/// Between two looks at how clients fare.
const LOOK_EVERY_US: u64 = 100_000;
/// Whoever has not moved anything for so long does not disturb anybody.
const MOVING_US: u64 = 200_000;
/// Looks without a log write, after which nobody is taken to wait for one.
const IDLE_LOOKS: u32 = 10;
/// Log writes may take one and a half times as long as otherwise, and this more.
const SLOWER_US: f64 = 200.0;
/// From here on the rate is no limit.
const RATE_MAX: u64 = 8 << 30;

/// See the module.
#[derive(Debug)]
pub(crate) struct TransferThrottle {
    /// How long log writes take: while nothing moves, learned from the last few hundred; while something does, from the last few.
    quiet_us: f64,
    moving_us: f64,
    /// The longest log write since the last look, and the usual one of a look while nothing moves. A mean would hide what makes p99.9.
    longest_us: u64,
    quiet_longest_us: f64,
    /// Log writes since the last look, and how many looks found none.
    writes: u32,
    idle_looks: u32,
    /// Bytes a second.
    rate: u64,
    rate_min: u64,
    /// Bytes that may be moved now. What is moved is counted when it is known: this may fall below zero.
    credit: i64,
    /// Bytes since the last look.
    moved: u64,
    refilled_us: u64,
    looked_us: u64,
    moved_us: Option<u64>,
}

impl TransferThrottle {
    /// Nothing has moved yet; never slower than `rate_min` bytes a second.
    pub(crate) fn new(rate_min: u64) -> Self {
        assert!(rate_min > 0, "what moves arrives");
        Self {
            quiet_us: 0.0,
            moving_us: 0.0,
            longest_us: 0,
            quiet_longest_us: 0.0,
            writes: 0,
            idle_looks: 0,
            rate: RATE_MAX,
            rate_min: rate_min.min(RATE_MAX),
            credit: 0,
            moved: 0,
            refilled_us: 0,
            looked_us: 0,
            moved_us: None,
        }
    }

    fn is_moving(&self, now_us: u64) -> bool {
        self.moved_us.is_some_and(|moved_us| now_us.saturating_sub(moved_us) < MOVING_US)
    }

    /// A log write took so long.
    pub(crate) fn note(&mut self, now_us: u64, took_us: u64) {
        let is_moving = self.is_moving(now_us);
        let (estimate, share) = if is_moving { (&mut self.moving_us, 0.1) } else { (&mut self.quiet_us, 0.005) };
        learn(estimate, took_us, share);
        self.longest_us = self.longest_us.max(took_us);
        self.writes += 1;
    }

    /// Time has gone on.
    pub(crate) fn refill(&mut self, now_us: u64) {
        let elapsed_us = now_us.saturating_sub(self.looked_us);
        if elapsed_us >= LOOK_EVERY_US {
            self.look(now_us, elapsed_us);
            self.looked_us = now_us;
        }
        // What could not be used is not made up for.
        let elapsed_us = now_us.saturating_sub(std::mem::replace(&mut self.refilled_us, now_us)).min(LOOK_EVERY_US);
        let refill = u128::from(self.rate) * u128::from(elapsed_us) / 1_000_000;
        let refill = i64::try_from(refill).expect("the rate has a limit");
        self.credit = (self.credit + refill).min(refill.max(1));
    }

    fn look(&mut self, now_us: u64, elapsed_us: u64) {
        let (writes, moved) = (std::mem::take(&mut self.writes), std::mem::take(&mut self.moved));
        let longest_us = std::mem::take(&mut self.longest_us);
        self.idle_looks = if writes > 0 { 0 } else { self.idle_looks.saturating_add(1) };
        let is_slow = self.quiet_us > 0.0
            && (self.moving_us > 1.5 * self.quiet_us + SLOWER_US
                || longest_us as f64 > 2.0 * self.quiet_longest_us + SLOWER_US);
        if self.idle_looks >= IDLE_LOOKS {
            self.rate = RATE_MAX;
        } else if writes > 0 && !self.is_moving(now_us) {
            learn(&mut self.quiet_longest_us, longest_us, 0.05);
            self.rate = self.rate_min;
        } else if writes > 0 && is_slow {
            let moved_rate = u128::from(moved) * 1_000_000 / u128::from(elapsed_us);
            let rate = self.rate.min(u64::try_from(moved_rate).unwrap_or(u64::MAX));
            self.rate = (rate / 4 * 3).max(self.rate_min);
        } else if !is_slow {
            self.rate = (self.rate + self.rate / 8).min(RATE_MAX);
        }
    }

    /// About so many bytes may be moved in one go.
    pub(crate) fn portion(&self) -> usize {
        usize::try_from(self.rate / (1_000_000 / LOOK_EVERY_US)).unwrap_or(usize::MAX)
    }

    /// Whether more may be moved now.
    pub(crate) fn allows(&self) -> bool {
        self.rate == RATE_MAX || self.credit >= 0
    }

    /// Bytes a second at present.
    pub(crate) fn rate(&self) -> u64 {
        self.rate
    }

    /// So many bytes are moved.
    pub(crate) fn spend(&mut self, now_us: u64, bytes: usize) {
        self.moved += bytes as u64;
        self.credit = self.credit.saturating_sub(i64::try_from(bytes).unwrap_or(i64::MAX));
        self.note_moving(now_us);
    }

    /// Of the bytes that were spent beforehand so many have been moved.
    pub(crate) fn settle(&mut self, now_us: u64, spent: usize, moved: usize) {
        self.moved = self.moved.saturating_sub(spent as u64);
        self.credit = self.credit.saturating_add_unsigned(spent as u64);
        self.spend(now_us, moved);
    }

    /// What was moved still keeps the disk busy: log writes of now tell how clients fare beside it.
    pub(crate) fn note_moving(&mut self, now_us: u64) {
        self.moved_us = Some(now_us);
    }
}

/// Moves an estimate towards what was measured, by a share of the way.
fn learn(estimate: &mut f64, took_us: u64, share: f64) {
    let took_us = took_us as f64;
    *estimate = if *estimate == 0.0 { took_us } else { *estimate + (took_us - *estimate) * share };
}

#[cfg(test)]
mod tests {
    use super::*;

    const TICK_US: u64 = 20_000;
    const MIB: u64 = 1 << 20;

    /// Clients write every millisecond, which takes 1 ms, and a further 1 ms for every 20 MiB a second that move. Returns the MiB that
    /// were moved in each second.
    fn moved(seconds: u64, clients_from: u64, clients_to: u64) -> Vec<u64> {
        let mut pace = TransferThrottle::new(8 * MIB);
        let (mut moved, mut load) = (vec![0; usize::try_from(seconds).unwrap()], 0);
        for tick in 0..(seconds + 10) * 1_000_000 / TICK_US {
            let now_us = tick * TICK_US;
            pace.refill(now_us);
            // For ten seconds nothing moves.
            let second = (now_us / 1_000_000).checked_sub(10);
            if second.is_none_or(|second| (clients_from..clients_to).contains(&second)) {
                (0..20).for_each(|_| pace.note(now_us, 1000 + load * 50));
            }
            let Some(second) = second else { continue };
            let mut bytes = 0;
            // The disk cannot do more than 400 MiB a second.
            while pace.allows() && bytes < 8 * MIB {
                pace.spend(now_us, MIB as usize);
                bytes += MIB;
            }
            // About the last tenth of a second.
            load = (load * 4 + bytes / MIB * 50) / 5;
            moved[usize::try_from(second).unwrap()] += bytes / MIB;
        }
        moved
    }

    #[test]
    fn clients_wait_hardly_longer_and_it_goes_on() {
        let moved = moved(20, 0, 20);
        let later: u64 = moved[5..].iter().sum::<u64>() / 15;
        // Half a millisecond more is 10 MiB a second.
        assert!((8..=20).contains(&later), "{moved:?}");
        assert!(moved[0] <= 20, "it begins slowly: {moved:?}");
    }

    #[test]
    fn where_nobody_writes_the_disk_is_the_limit() {
        assert!(moved(10, 10, 10)[2..].iter().all(|moved| *moved >= 390));
        let moved = moved(20, 0, 10);
        assert!(moved[9] < 50 && moved[19] >= 390, "{moved:?}");
    }
}
