//! The adaptive rate limit of partition transfers: as fast as the disks allow, unless client latency rises markedly.
//!
//! Sender and receiver each protect their own clients. The signal is log write latency, because every client write
//! waits for a log write. While clients write, a transfer starts at the minimum rate and speeds up as long as latency
//! stays low.
//!
//! Invariant: the rate has a minimum, so every transfer completes.

/// The interval between rate adjustments.
const LOOK_EVERY_US: u64 = 100_000;
/// After this long without transferred bytes, transfers count as inactive.
const MOVING_US: u64 = 200_000;
/// After this many intervals without a log write, clients count as idle.
const IDLE_LOOKS: u32 = 10;
/// Log writes may take 1.5 times their baseline latency, plus this margin.
const SLOWER_US: f64 = 200.0;
/// This rate means no limit.
const RATE_MAX: u64 = 8 << 30;

/// A token bucket whose rate follows log write latency.
#[derive(Debug)]
pub(crate) struct TransferThrottle {
    /// Moving averages of log write latency: over the last few hundred writes without transfers, and the last few with.
    quiet_us: f64,
    moving_us: f64,
    /// The longest log write in this interval, and its usual value without transfers. A mean would hide the p99.9
    /// latency.
    longest_us: u64,
    quiet_longest_us: f64,
    /// Log writes in this interval, and the number of consecutive intervals without any.
    writes: u32,
    idle_looks: u32,
    /// Bytes a second.
    rate: u64,
    rate_min: u64,
    /// Bytes that may be transferred now. Bytes are charged once they are known, so this may be negative.
    credit: i64,
    /// Bytes transferred in this interval.
    moved: u64,
    refilled_us: u64,
    looked_us: u64,
    moved_us: Option<u64>,
}

impl TransferThrottle {
    /// A throttle that never goes below `rate_min` bytes a second.
    pub(crate) fn new(rate_min: u64) -> Self {
        assert!(rate_min > 0, "the rate is not 0");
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

    /// Records the latency of a log write.
    pub(crate) fn note(&mut self, now_us: u64, took_us: u64) {
        let is_moving = self.is_moving(now_us);
        let (estimate, share) = if is_moving { (&mut self.moving_us, 0.1) } else { (&mut self.quiet_us, 0.005) };
        learn(estimate, took_us, share);
        self.longest_us = self.longest_us.max(took_us);
        self.writes += 1;
    }

    /// Adds credit for the elapsed time, and adjusts the rate once per interval.
    pub(crate) fn refill(&mut self, now_us: u64) {
        let elapsed_us = now_us.saturating_sub(self.looked_us);
        if elapsed_us >= LOOK_EVERY_US {
            self.look(now_us, elapsed_us);
            self.looked_us = now_us;
        }
        // Unused credit does not accumulate.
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

    /// The approximate number of bytes to transfer at once.
    pub(crate) fn portion(&self) -> usize {
        usize::try_from(self.rate / (1_000_000 / LOOK_EVERY_US)).unwrap_or(usize::MAX)
    }

    /// Whether more bytes may be transferred now.
    pub(crate) fn allows(&self) -> bool {
        self.rate == RATE_MAX || self.credit >= 0
    }

    /// Bytes a second at present.
    pub(crate) fn rate(&self) -> u64 {
        self.rate
    }

    /// Charges for transferred bytes.
    pub(crate) fn spend(&mut self, now_us: u64, bytes: usize) {
        self.moved += bytes as u64;
        self.credit = self.credit.saturating_sub(i64::try_from(bytes).unwrap_or(i64::MAX));
        self.note_moving(now_us);
    }

    /// Replaces an advance charge of `spent` bytes by the `moved` bytes actually transferred.
    pub(crate) fn settle(&mut self, now_us: u64, spent: usize, moved: usize) {
        self.moved = self.moved.saturating_sub(spent as u64);
        self.credit = self.credit.saturating_add_unsigned(spent as u64);
        self.spend(now_us, moved);
    }

    /// Marks transfers as active: they still load the disk, so current log writes measure their effect.
    pub(crate) fn note_moving(&mut self, now_us: u64) {
        self.moved_us = Some(now_us);
    }
}

/// Updates an exponential moving average, giving the new sample the weight `share`.
fn learn(estimate: &mut f64, took_us: u64, share: f64) {
    let took_us = took_us as f64;
    *estimate = if *estimate == 0.0 { took_us } else { *estimate + (took_us - *estimate) * share };
}

#[cfg(test)]
mod tests {
    use super::*;

    const TICK_US: u64 = 20_000;
    const MIB: u64 = 1 << 20;

    /// Clients write every millisecond, which takes 1 ms, and a further 1 ms for every 20 MiB a second that move.
    /// Returns the MiB that were moved in each second.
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
