//! A token bucket that rate-limits anti-entropy and read repair.
//!
//! The cost of a step is known only afterwards, so the bucket may go into debt, which is repaid before the next step.
//!
//! The core's admission controller scales the rates of background work by its share of time.
//!
//! Invariant: spending in any interval is at most the rate times its length, plus one second's burst and the last
//! step's cost.

use crate::data_plane::event::Now;

/// A token bucket that holds at most one second's worth.
#[derive(Debug)]
pub(crate) struct Budget {
    /// The rate with a full share, and the present one.
    per_second_max: i64,
    per_second: i64,
    is_paused: bool,
    /// The balance in millionths of a token; below 0 is debt.
    saved: i64,
    last_us: u64,
}

const ONE: i64 = 1_000_000;

/// All of a core's time. Shares are in thousandths.
pub(crate) const FULL_SHARE: u64 = 1_000;

/// The part of a limit that background work may use with this share of time: at least 1, unless the share is 0.
pub(crate) fn scaled(limit: usize, share: u64) -> usize {
    let part = (limit as u64 * share.min(FULL_SHARE)).div_ceil(FULL_SHARE);
    usize::try_from(part).expect("it is at most the limit")
}

impl Budget {
    /// Starts full.
    pub(crate) fn new(per_second: u32) -> Self {
        let per_second = i64::from(per_second);
        Self { per_second_max: per_second, per_second, is_paused: false, saved: per_second * ONE, last_us: 0 }
    }

    /// Scales the rate by a share of time. With 0 the bucket gives no token, and keeps its rate.
    pub(crate) fn set_share(&mut self, share: u64) {
        self.is_paused = share == 0;
        if !self.is_paused {
            let most = usize::try_from(self.per_second_max).expect("a rate is small");
            self.per_second = i64::try_from(scaled(most, share)).expect("a rate is small");
            self.saved = self.saved.max(-10 * self.per_second * ONE);
        }
    }

    /// Refills the bucket, and returns whether it holds a token.
    pub(crate) fn has_any(&mut self, now: Now) -> bool {
        let passed_us = now.steady_us.saturating_sub(self.last_us).min(ONE.unsigned_abs()).cast_signed();
        self.last_us = self.last_us.max(now.steady_us);
        self.saved = (self.saved + passed_us * self.per_second).min(self.per_second * ONE);
        self.saved >= ONE && !self.is_paused
    }

    /// Spends one token if there is one, and returns whether there was.
    pub(crate) fn take(&mut self, now: Now) -> bool {
        let has_any = self.has_any(now);
        if has_any {
            self.spend(1);
        }
        has_any
    }

    /// Spends `count` tokens. Debt is capped at ten seconds' worth.
    pub(crate) fn spend(&mut self, count: usize) {
        let count = i64::try_from(count).expect("a count is small").min(10 * self.per_second);
        self.saved = (self.saved - count * ONE).max(-10 * self.per_second * ONE);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_was_spent_comes_back_with_time() {
        let mut budget = Budget::new(10);
        let at = |steady_us| Now { unix_ms: 0, steady_us };
        assert!(budget.has_any(at(1_000_000)));
        budget.spend(30);
        assert!(!budget.has_any(at(2_000_000)) && !budget.has_any(at(3_000_000)));
        assert!(budget.has_any(at(3_100_000)), "a debt of twenty is paid in two seconds");
        budget.spend(usize::MAX >> 1);
        assert!(!budget.has_any(at(4_100_000)));
        assert!((5..=13).all(|second| !budget.has_any(at(second * 1_000_000))));
        assert!(budget.has_any(at(16_000_000)), "no debt is for ever");
        budget.spend(10);
        assert!(!budget.has_any(at(1_000_000)), "a clock that goes back gives nothing");
    }

    #[test]
    fn the_rate_follows_the_share_and_never_rounds_to_nothing() {
        let mut budget = Budget::new(10);
        let taken = [(1, 500), (2, 0), (3, 1), (4, 4_000)].map(|(second, share)| {
            budget.set_share(share);
            (0..100).filter(|_| budget.take(Now { unix_ms: 0, steady_us: second * 1_000_000 })).count()
        });
        assert_eq!(taken, [5, 0, 1, 10]);
    }

    #[test]
    fn a_rate_gives_so_many_a_second_and_saves_no_more() {
        let mut rate = Budget::new(10);
        let at = |steady_us| Now { unix_ms: 0, steady_us };
        let taken = |rate: &mut Budget, now| (0..100).filter(|_| rate.take(now)).count();
        assert_eq!(taken(&mut rate, at(5_000_000)), 10);
        assert_eq!(taken(&mut rate, at(5_100_000)), 1);
        assert_eq!(taken(&mut rate, at(5_150_000)), 0);
        assert_eq!(taken(&mut rate, at(5_200_000)), 1);
        assert_eq!(taken(&mut rate, at(60_000_000)), 10);
        assert_eq!(taken(&mut rate, at(1_000_000)), 0, "a clock that goes back gives nothing");
    }
}
