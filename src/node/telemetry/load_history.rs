//! Each core's load over the last 15 minutes, for DYN.ADMIN TOP.
//!
//! A core stores its running totals once a second, so the load of any period is the difference of two samples. The
//! samples take about 0.7 MiB for each core.

use std::collections::VecDeque;
use std::sync::Mutex;

use serde::{Deserialize, Serialize};

use super::metrics::{CoreCounts, Metric, RequestDurations};

/// The age of the oldest sample.
pub(crate) const SECONDS_MAX: u64 = 900;
/// A core whose newest sample is older than this has stalled.
const LAG_SECONDS_MAX: u64 = 2;

/// The CPU time of a core's thread, and the steady time at which it was read.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct CpuTime {
    pub(crate) used_us: u64,
    pub(crate) at_us: u64,
}

#[derive(Debug)]
struct Sample {
    at_us: u64,
    cpu: CpuTime,
    durations: RequestDurations,
    errors: u64,
    hints: u64,
    batch_bytes: u64,
    repaired_objects: u64,
}

impl Sample {
    fn second(&self) -> u64 {
        self.at_us / 1_000_000
    }
}

/// The load of one or more cores in a period.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Load {
    pub(crate) durations: RequestDurations,
    pub(crate) per_second: f32,
    pub(crate) errors: u64,
    /// The CPUs that the cores kept busy.
    pub(crate) busy: f32,
    pub(crate) cores: u64,
    /// The hints at the end of the period.
    pub(crate) hints: u64,
}

impl Load {
    /// The sum of some loads; `None` of none. It saturates, because other nodes may report any number.
    pub(crate) fn sum<'a>(loads: impl IntoIterator<Item = &'a Self>) -> Option<Self> {
        let mut loads = loads.into_iter();
        let mut sum = loads.next()?.clone();
        for load in loads {
            sum.durations.add(&load.durations);
            sum.per_second += load.per_second;
            sum.errors = sum.errors.saturating_add(load.errors);
            sum.busy += load.busy;
            sum.cores = sum.cores.saturating_add(load.cores);
            sum.hints = sum.hints.saturating_add(load.hints);
        }
        Some(sum)
    }
}

/// A period that has ended `seconds_ago` before `now_us`.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Period {
    pub(crate) now_us: u64,
    pub(crate) seconds_ago: u64,
    pub(crate) seconds: u64,
}

/// The samples of all cores.
#[derive(Debug)]
pub(crate) struct LoadHistory(Box<[Mutex<VecDeque<Sample>>]>);

impl LoadHistory {
    pub(crate) fn new(cores: u16) -> Self {
        Self((0..cores).map(|_| Mutex::default()).collect())
    }

    /// Stores a sample, unless this second has one.
    pub(crate) fn sample(&self, core: u16, now_us: u64, counts: &CoreCounts, cpu: CpuTime) {
        let mut samples = self.0[usize::from(core)].lock().expect("a panic ends the process");
        let second = now_us / 1_000_000;
        if samples.back().is_some_and(|newest| newest.second() == second) {
            return;
        }
        while samples.pop_front_if(|oldest| oldest.second() + SECONDS_MAX < second).is_some() {}
        samples.push_back(Sample {
            at_us: now_us,
            cpu,
            durations: counts.requests.clone(),
            errors: counts.get(Metric::CommandErrors),
            hints: counts.get(Metric::HintsKept),
            batch_bytes: counts.get(Metric::BatchTakenBytes),
            repaired_objects: counts.get(Metric::ExchangeObjectsReceived),
        });
    }

    /// A core's load; `None` if the core did not run in that period.
    pub(crate) fn load(&self, core: u16, period: Period) -> Option<Load> {
        self.compare(core, period, |first, last, seconds| {
            let durations = last.durations.since(&first.durations);
            Load {
                per_second: durations.count() as f32 / seconds,
                durations,
                errors: last.errors.saturating_sub(first.errors),
                busy: (last.cpu.used_us - first.cpu.used_us) as f32 / (last.cpu.at_us - first.cpu.at_us).max(1) as f32,
                cores: 1,
                hints: last.hints,
            }
        })
    }

    /// The bytes a second that a core has copied from other replicas. A single object counts as `record_bytes`.
    pub(crate) fn copy_rate(&self, core: u16, period: Period, record_bytes: u64) -> Option<u64> {
        self.compare(core, period, |first, last, seconds| {
            let bytes = |sample: &Sample| sample.batch_bytes + sample.repaired_objects * record_bytes;
            (bytes(last).saturating_sub(bytes(first)) as f32 / seconds) as u64
        })
    }

    /// Passes the samples at both ends of a period, and the seconds between them.
    fn compare<T>(&self, core: u16, period: Period, compute: impl FnOnce(&Sample, &Sample, f32) -> T) -> Option<T> {
        let samples = self.0[usize::from(core)].lock().expect("a panic ends the process");
        let (now, newest) = (period.now_us / 1_000_000, samples.back()?.second());
        let end = (if now <= newest + LAG_SECONDS_MAX { newest } else { now }).checked_sub(period.seconds_ago)?;
        let up_to = |second| &samples[samples.partition_point(|sample| sample.second() <= second).saturating_sub(1)];
        let (first, last) = (up_to(end.saturating_sub(period.seconds)), up_to(end));
        (first.at_us < last.at_us).then(|| compute(first, last, (last.at_us - first.at_us) as f32 / 1e6))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_period_has_its_own_requests_and_a_stalled_core_has_no_load() {
        let (history, mut counts) = (LoadHistory::new(1), CoreCounts::new());
        for second in 1..=2000 {
            counts.requests.record(100, second);
            let at_us = second * 1_000_000;
            history.sample(0, at_us, &counts, CpuTime { used_us: at_us / 4, at_us });
        }
        let load = |now: u64, seconds_ago, seconds| {
            let load = history.load(0, Period { now_us: now * 1_000_000, seconds_ago, seconds })?;
            Some((load.durations.count(), load.per_second, load.busy))
        };
        assert_eq!(load(2000, 0, 1), Some((2000, 2000.0, 0.25)));
        assert_eq!(load(2001, 10, 3), Some((3 * 1989, 1989.0, 0.25)));
        assert_eq!(load(2000, 899, 5), Some((1101, 1101.0, 0.25)));
        assert_eq!((load(2000, 900, 5), load(2010, 0, 5)), (None, None));
    }
}
