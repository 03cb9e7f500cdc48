//! Admission control for background work (Dynamo, DeCandia et al. 2007, section 6.5): one feedback loop per core sets
//! the share of time for which each kind of background work may run.
//!
//! The controller watches the foreground's local waits: event-loop iterations, commits and disk reads. It ignores waits
//! for other nodes, so a slow peer cannot stop repair. The share follows AIMD (Chiu and Jain 1989):
//!
//! ```text
//! every 100 ms:   over 1 % of one kind of wait exceeded its target ─▶ halve the share
//!                 otherwise                                        ─▶ add 0.01
//! every 2 s:      one period without background work ─▶ target = 2 × its p99 + 0.5 ms
//! ```
//!
//! Dynamo's target is a fixed threshold, which would starve repair on a slow disk. Here it is learned. The wall clock
//! numbers the periods, so that cores which share a disk, and nodes which send each other work, pause together.
//!
//! The engine enforces the share by a rest after each step. The replication protocol scales its own limits by it.
//!
//! Invariant: the share has a minimum and a rest has a maximum, so every kind of work ends.

#[cfg(test)]
mod tests;

use crate::disk::Disk;
use crate::engine::Engine;

/// The whole of the time. Shares are in thousandths.
pub(crate) const FULL_SHARE: u64 = 1_000;
const SHARE_MIN: u64 = 50;
const SHARE_STEP: u64 = 10;
const PERIOD_MS: u64 = 100;
/// One period in this many is a pause.
const PAUSE_EVERY: u64 = 20;
/// The margin of a target above twice the quiet p99.
const TARGET_MARGIN_US: u64 = 500;
/// A period with fewer iterations and commits for clients is idle. A monitoring client stays below it.
const BUSY_WAITS_MIN: u64 = 5;
/// After this many idle periods the core has no clients.
const IDLE_PERIODS: u32 = 10;
/// The longest rest after a step. The disk may spread out a long step: see [`Disk::set_demand`].
const REST_US_MAX: u64 = 250_000;
/// Earlier periods may excuse this many slow waits. One slow commit among the 30 of a period says little about the p99.
const EXCUSED_MAX: u64 = 3;
/// The most waits of one kind that a pause records.
const QUIET_SAMPLES_MAX: usize = 8_192;

/// A kind of local wait of the foreground.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Wait {
    Iteration,
    Commit,
    Read,
}

/// A kind of the engine's background work.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Task {
    /// Log flushes, partition compactions and ingest, of which one runs at a time.
    Compaction,
    /// Reads of records for another node.
    Transfer,
    Scrub,
}

/// The state of a core's admission controller for background work.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct AdmissionStatus {
    /// The share of time for background work, in thousandths.
    pub share_per_mille: u64,
    /// Background work pauses for this period, so that the controller can learn its targets.
    pub is_paused: bool,
    /// The p99 target of event-loop iterations in microseconds; 0 until it is learned.
    pub iteration_target_us: u64,
    /// The same for commits.
    pub commit_target_us: u64,
    /// The same for disk reads.
    pub read_target_us: u64,
    /// Waits that were compared with their target.
    pub waits: u64,
    /// Waits that exceeded it.
    pub slow_waits: u64,
}

/// The measurements of one kind of wait.
#[derive(Debug, Default)]
struct Signal {
    /// The smoothed p99 of the pauses.
    quiet_p99_us: Option<u64>,
    /// The waits of this period, and those above the target.
    waits: u64,
    slow_waits: u64,
    /// The slow waits that earlier periods were allowed and did not have, in hundredths.
    allowance: u64,
    /// The waits of this pause.
    quiet_samples: Vec<u64>,
}

impl Signal {
    fn target_us(&self) -> Option<u64> {
        self.quiet_p99_us.map(|p99_us| 2 * p99_us + TARGET_MARGIN_US)
    }

    /// Settles the period: each wait allows a hundredth of a slow one. Returns whether there were more.
    fn misses_target(&mut self) -> bool {
        let left = (self.allowance + self.waits).checked_sub(100 * self.slow_waits);
        self.allowance = left.unwrap_or(0).min(100 * EXCUSED_MAX);
        left.is_none()
    }

    fn learn(&mut self) {
        let Some(last) = self.quiet_samples.len().checked_sub(1) else { return };
        let rank = last - self.quiet_samples.len() / 100;
        let p99_us = *self.quiet_samples.select_nth_unstable(rank).1;
        self.quiet_p99_us = Some(self.quiet_p99_us.map_or(p99_us, |before| before.midpoint(p99_us)));
    }
}

/// The steps of one kind of task.
#[derive(Debug, Default, Clone, Copy)]
struct Steps {
    in_flight: usize,
    /// The start of the time since which a step has been in flight, and its end once none is.
    began_us: u64,
    ended_us: u64,
}

/// The admission controller of one core.
#[derive(Debug)]
pub(crate) struct Admission {
    share: u64,
    /// The number of the current period by the wall clock, and its start on the monotonic clock.
    period: u64,
    period_began_us: u64,
    is_paused: bool,
    /// The idle periods left until the core has no clients.
    busy_periods: u32,
    signals: [Signal; 3],
    steps: [Steps; 3],
    /// The earliest end of a rest that holds back a step.
    resume_us: u64,
    waits: u64,
    slow_waits: u64,
}

impl Admission {
    pub(crate) fn new() -> Self {
        Self {
            share: FULL_SHARE,
            period: 0,
            period_began_us: 0,
            is_paused: false,
            busy_periods: 0,
            signals: Default::default(),
            steps: Default::default(),
            resume_us: u64::MAX,
            waits: 0,
            slow_waits: 0,
        }
    }

    pub(crate) fn share(&self) -> u64 {
        self.share
    }

    /// Whether background work pauses for this period.
    pub(crate) fn is_paused(&self) -> bool {
        self.is_paused
    }

    /// Whether the core has served clients within the last second.
    pub(crate) fn has_clients(&self) -> bool {
        self.busy_periods > 0
    }

    /// Records a wait of the foreground.
    #[inline]
    pub(crate) fn note(&mut self, wait: Wait, took_us: u64) {
        let signal = &mut self.signals[wait as usize];
        signal.waits += 1;
        signal.slow_waits += u64::from(signal.target_us().is_some_and(|target_us| took_us > target_us));
        if self.is_paused && signal.quiet_samples.len() < QUIET_SAMPLES_MAX {
            signal.quiet_samples.push(took_us);
        }
    }

    /// Ends the period if it is over. A wall clock that stands still does not prolong a pause.
    pub(crate) fn tick(&mut self, now_us: u64, unix_ms: u64) {
        let period = unix_ms / PERIOD_MS;
        let is_new = period != self.period;
        if !is_new && now_us.saturating_sub(self.period_began_us) < 2 * PERIOD_MS * 1_000 {
            return;
        }
        self.end_period();
        self.is_paused = is_new && !self.is_paused && self.has_clients() && period.is_multiple_of(PAUSE_EVERY);
        (self.period, self.period_began_us) = (period, now_us);
    }

    fn end_period(&mut self) {
        // Reads do not show that there are clients: hints and repairs read too.
        let served = self.signals[Wait::Iteration as usize].waits + self.signals[Wait::Commit as usize].waits;
        self.busy_periods = if served >= BUSY_WAITS_MIN { IDLE_PERIODS } else { self.busy_periods.saturating_sub(1) };
        let is_slow = self.signals.each_mut().map(Signal::misses_target).contains(&true);
        if !self.has_clients() {
            self.share = FULL_SHARE;
        } else if !self.is_paused {
            self.share = if is_slow { self.share / 2 } else { self.share + SHARE_STEP }.clamp(SHARE_MIN, FULL_SHARE);
        }
        let was_quiet = self.steps.iter().all(|steps| steps.in_flight == 0);
        for signal in &mut self.signals {
            if signal.quiet_p99_us.is_some() {
                self.waits += signal.waits;
                self.slow_waits += signal.slow_waits;
            }
            if was_quiet {
                signal.learn();
            }
            signal.quiet_samples.clear();
            (signal.waits, signal.slow_waits) = (0, 0);
        }
    }

    /// Whether a step of `task` may begin. Work that is falling behind names the share that it `needs`; with
    /// [`FULL_SHARE`] it bypasses the controller.
    pub(crate) fn admits(&mut self, task: Task, needs: u64, now_us: u64) -> bool {
        if !self.has_clients() || needs >= FULL_SHARE {
            return true;
        }
        let (steps, share) = (self.steps[task as usize], self.share.max(needs));
        if self.is_paused || steps.in_flight > 0 {
            return false;
        }
        let rest_us = steps.ended_us.saturating_sub(steps.began_us) * (FULL_SHARE - share) / share;
        let rested_us = steps.ended_us + rest_us.min(REST_US_MAX);
        if now_us < rested_us {
            self.resume_us = self.resume_us.min(rested_us);
        }
        now_us >= rested_us
    }

    /// Records the start of a step.
    pub(crate) fn begin_step(&mut self, task: Task, now_us: u64) {
        let steps = &mut self.steps[task as usize];
        if steps.in_flight == 0 {
            steps.began_us = now_us;
        }
        steps.in_flight += 1;
    }

    /// Records the end of a step.
    pub(crate) fn end_step(&mut self, task: Task, now_us: u64) {
        let steps = &mut self.steps[task as usize];
        steps.in_flight = steps.in_flight.checked_sub(1).expect("a step ends once");
        steps.ended_us = now_us;
        // The pause has not been quiet so far.
        self.signals.iter_mut().for_each(|signal| signal.quiet_samples.clear());
    }

    fn status(&self) -> AdmissionStatus {
        let target_us = |wait: Wait| self.signals[wait as usize].target_us().unwrap_or(0);
        AdmissionStatus {
            share_per_mille: self.share,
            is_paused: self.is_paused,
            iteration_target_us: target_us(Wait::Iteration),
            commit_target_us: target_us(Wait::Commit),
            read_target_us: target_us(Wait::Read),
            waits: self.waits,
            slow_waits: self.slow_waits,
        }
    }
}

impl<D: Disk> Engine<D> {
    /// Tells the admission controller for background work how long the event loop kept clients' requests waiting in one
    /// iteration. The engine measures commits and disk reads itself.
    #[inline]
    pub fn note_client_iteration(&mut self, took_us: u64) {
        self.admission.note(Wait::Iteration, took_us);
    }

    /// The state of the admission controller for background work.
    pub fn admission(&self) -> AdmissionStatus {
        self.admission.status()
    }

    /// Starts the steps whose rest is over. A tick does so too, but most rests are shorter than a tick.
    #[inline]
    pub(crate) fn resume_rested(&mut self) {
        if self.now_us >= self.admission.resume_us {
            self.admission.resume_us = u64::MAX;
            self.release_transfers();
            self.continue_compaction();
            self.continue_scrub();
        }
    }
}
