//! Paces compaction against the writes that make it necessary, as TigerBeetle does.
//!
//! Each byte of the log earns *credit*: the bytes that compaction must still read and write before the log gets room,
//! divided by the room that is left. A step runs if there is credit, or if the admission controller has time for it. So
//! the work is spread evenly over the writes, and ends before the log is full.
//!
//! ```text
//! credit piles up ─▶ the node's I/O window widens ─▶ steps get larger
//! the log exceeds its budget ─▶ the window is lifted, and log writes are delayed
//! the log reaches 1.5 times its budget ─▶ writers wait, and go on only as compaction makes progress
//! ```
//!
//! Invariant: writers wait only for a log that can be flushed without them.

use super::policy::{self, SpaceUsage};
use super::{Compaction, CompactionInput, Pacing};
use crate::admission::FULL_SHARE;
use crate::disk::{BackgroundDemand, Disk};
use crate::engine::Engine;
use crate::format::frame::BLOCK_BYTES;
use crate::log::instance::{LARGE, SMALL};

/// The least share of time of a log flush or compaction that a transfer waits for, in thousandths.
const AWAITED_SHARE: u64 = 500;
/// Credit is earned so that the work ends with one part in this many of the log's budget to spare.
const SPARED_BUDGET_PARTS: u64 = 16;
/// Steps get larger when the unspent credit exceeds one part in this many of the work that is due.
const GENTLE_CREDIT_PARTS: u64 = 16;
/// The steps without I/O, which search and update the index, count as one part in this many of a compaction's bytes.
const INDEX_WORK_PARTS: u64 = 8;
/// A log at its limit gets one byte of allowance for this many that compaction reads or writes. A record costs twice its
/// length, so the log grows by a sixteenth of those bytes. That is far less than a flush frees, and spares writers the wait
/// for a whole flush, or for many after a pause.
const PROGRESS_PER_LOG_BYTE: u64 = 8;

/// The bytes that compaction may read and write without the admission controller's consent.
#[derive(Debug, Default, Clone, Copy)]
pub(crate) struct Credit {
    /// It is negative while a large step has not been paid off.
    bytes: i64,
}

impl Credit {
    pub(super) fn unspent_bytes(self) -> u64 {
        u64::try_from(self.bytes).unwrap_or(0)
    }

    /// Earns the part of `due_bytes` that `logged_bytes` are of the log's room before them.
    fn earn(&mut self, logged_bytes: u64, due_bytes: u64, room_bytes: u64) {
        let earned = u128::from(due_bytes) * u128::from(logged_bytes) / u128::from((room_bytes + logged_bytes).max(1));
        let signed = |bytes: u128| i64::try_from(bytes).expect("a core's files are far below 2^63 bytes");
        self.bytes = (self.bytes + signed(earned)).min(signed(due_bytes.into()));
    }

    /// Pays for a step. A step that the admission controller has allowed makes no debt.
    fn spend(&mut self, bytes: u64) {
        if self.bytes > 0 {
            self.bytes = self.bytes.saturating_sub_unsigned(bytes);
        }
    }
}

impl Pacing {
    /// Accounts for a step that reads and writes so many bytes. One without I/O counts as a block.
    pub(super) fn note_step(&mut self, io_bytes: u64) {
        let bytes = io_bytes.max(BLOCK_BYTES as u64);
        self.credit.spend(bytes);
        self.progress_bytes += bytes;
    }
}

/// The written bytes of a log instance, and its budget.
#[derive(Clone, Copy)]
struct LogFill {
    bytes: u64,
    budget: u64,
}

impl<F> Compaction<F> {
    /// The bytes that it has read and written so far.
    pub(super) fn io_bytes(&self) -> u64 {
        self.read_bytes + self.written_bytes
    }

    /// An estimate of the work that is left, in bytes.
    fn remaining_bytes(&self) -> u64 {
        self.expected_bytes.saturating_sub(self.io_bytes() + self.spared_bytes) + self.expected_bytes / INDEX_WORK_PARTS
    }
}

impl<D: Disk> Engine<D> {
    /// Measures how far compaction is behind, and begins or continues a compaction.
    pub(crate) fn pace_compaction(&mut self) {
        let space = self.space();
        self.pacing.live_bytes = space.live_bytes;
        self.pacing.memory_bytes = self.compaction.as_ref().map_or(0, |job| job.memory_bytes());
        let logs = [SMALL, LARGE].map(|instance| self.log_fill(instance));
        let logged_bytes = self.measure_write_rate();
        self.hold_back_writers(logs);
        self.set_pace(logs, logged_bytes, space);
        self.maybe_force_log_flush();
        self.follow_log_tail();
        self.clean_up_dropped_partitions();
        self.carry_tails();
        if self.compaction.is_none() {
            self.maybe_begin_compaction(space);
        }
        self.continue_compaction();
    }

    /// Only written bytes count. With whole segments, the delay of writers would jump from 1.6 to 12.5 to 42 ms.
    fn log_fill(&self, instance: u8) -> LogFill {
        let (log, segments) = (&self.wal.instances[usize::from(instance)], &self.wal.segments);
        LogFill { bytes: log.bytes_in_use(segments) - log.unwritten_bytes(segments), budget: self.log_budget(instance) }
    }

    /// Updates the log's write rate, and returns the bytes that were logged since the last update.
    fn measure_write_rate(&mut self) -> u64 {
        let elapsed_us = self.now_us.saturating_sub(self.pacing.measured_us);
        if elapsed_us == 0 {
            return 0;
        }
        let logged_bytes = self.counts.bytes_written - self.pacing.log_bytes;
        let rate_now = u128::from(logged_bytes) * 1_000_000 / u128::from(elapsed_us);
        let rate_now = u64::try_from(rate_now).unwrap_or(u64::MAX);
        // A moving average over about the last second.
        self.pacing.write_rate = self.pacing.write_rate - self.pacing.write_rate / 32 + rate_now / 32;
        self.pacing.log_bytes = self.counts.bytes_written;
        self.pacing.measured_us = self.now_us;
        logged_bytes
    }

    /// Delays the writes of a log that exceeds its budget, and lets them wait at 1.5 times the budget.
    fn hold_back_writers(&mut self, logs: [LogFill; 2]) {
        let [small, large] = logs.map(|log| policy::write_delay_us(log.bytes, log.budget));
        self.pacing.write_delay_us = if self.pacing.paused { 0 } else { small.max(large) };
        let more_bytes = std::mem::take(&mut self.pacing.progress_bytes) / PROGRESS_PER_LOG_BYTE;
        for (instance, log) in [SMALL, LARGE].into_iter().zip(logs) {
            let below_limit = policy::log_limit_bytes(log.budget).saturating_sub(log.bytes);
            let room_bytes = if self.will_get_room(instance) { below_limit } else { u64::MAX };
            self.wal.instances[usize::from(instance)].allow(room_bytes, more_bytes, &self.config.limits);
        }
    }

    /// Whether a flush can free a log's segments soon, without any further write. A full disk has its own rules, and
    /// after a failure or during a snapshot the wait would be too long.
    fn will_get_room(&self, instance: u8) -> bool {
        let sealed = self.wal.instances[usize::from(instance)].sealed.len();
        let awaits_repair = self.flushable_segments(instance).count() < sealed;
        let Pacing { not_before_us, futile_until_us, futile_flush_until_us, .. } = self.pacing;
        let backs_off = self.now_us < not_before_us.max(futile_until_us).max(futile_flush_until_us);
        let is_hindered =
            awaits_repair || backs_off || self.snapshots.needs_files() || self.disk_state.is_space_short();
        self.may_flush_log() && !is_hindered
    }

    /// Earns credit, and tells the disk how much the background work needs it.
    fn set_pace(&mut self, logs: [LogFill; 2], logged_bytes: u64, space: SpaceUsage) {
        let [small, large] = logs.map(|log| (log.budget - log.budget / SPARED_BUDGET_PARTS).saturating_sub(log.bytes));
        let due_bytes = self.due_bytes(logs);
        self.pacing.credit.earn(logged_bytes, due_bytes, small.min(large));
        let credit_bytes = self.pacing.credit.unspent_bytes();

        let delays_writers = self.pacing.write_delay_us > 0;
        let mut instances = self.wal.instances.iter().zip(self.wal.preparing);
        let awaits_segment = instances.any(|(log, is_preparing)| is_preparing && !log.can_write(&self.wal.segments));
        let is_urgent = delays_writers || awaits_segment || space.hurry || self.closing;
        let has_clients = self.admission.has_clients();
        self.pacing.needed_share = if is_urgent { FULL_SHARE } else { self.needed_share(space) };
        self.pacing.is_gentle = has_clients && !is_urgent && credit_bytes <= due_bytes / GENTLE_CREDIT_PARTS;
        self.disk.set_demand(BackgroundDemand {
            has_clients,
            is_gentle: self.pacing.is_gentle,
            is_urgent,
            overdue_bytes: credit_bytes + self.overdue_segment_bytes(),
        });
    }

    /// The bytes that compaction must read and write before the log gets room; 0 if none is running.
    fn due_bytes(&self, logs: [LogFill; 2]) -> u64 {
        let Some(job) = &self.compaction else { return 0 };
        let [small, large] = logs.map(|log| log.bytes.min(log.budget / 2));
        let next_flush = 2 * small.max(large);
        match job.input {
            CompactionInput::LogFlush { .. } => job.remaining_bytes(),
            CompactionInput::Received => next_flush,
            // About half of what a partition compaction reads is written again.
            CompactionInput::Partitions { .. } => {
                job.remaining_bytes().max(self.pacing.owed_bytes / 2 * 3) + next_flush
            }
        }
    }

    /// The bytes of the segments that are being preallocated, and that the log will need within a second.
    fn overdue_segment_bytes(&self) -> u64 {
        let is_overdue = |instance: &u8| {
            let number = usize::from(*instance);
            self.wal.preparing[number] && self.wal.instances[number].room(&self.wal.segments) < self.pacing.write_rate
        };
        [SMALL, LARGE].into_iter().filter(is_overdue).map(|instance| self.config.segment_bytes(instance)).sum()
    }

    /// The share of time that the running compaction needs, to limit space amplification and to make way for transfers.
    fn needed_share(&self, space: SpaceUsage) -> u64 {
        let input = self.compaction.as_ref().map(|job| &job.input);
        let blocks_ingest = self.received.waits() && input.is_some_and(|input| *input != CompactionInput::Received);
        let for_transfers = if blocks_ingest || !self.transfers.waiting.is_empty() { AWAITED_SHARE } else { 0 };
        match input {
            Some(CompactionInput::Partitions { .. }) => policy::needed_share(space).max(for_transfers),
            _ => for_transfers,
        }
    }

    /// Whether the log's writes have paid for the next step. Small steps still keep the admission controller's pauses.
    pub(super) fn is_step_paid(&self) -> bool {
        let keeps_pause = self.pacing.is_gentle && self.admission.is_paused();
        self.pacing.credit.unspent_bytes() > 0 && !keeps_pause
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn work_is_paid_evenly_and_in_full_when_the_room_is_used() {
        let mut credit = Credit::default();
        let mut due = 1_000_000;
        for room in (0..10).rev() {
            credit.earn(1_000, due, room * 1_000);
            assert_eq!(credit.unspent_bytes(), 100_000);
            credit.spend(100_000);
            due -= 100_000;
        }
    }

    #[test]
    fn a_large_step_is_paid_off_and_a_step_without_credit_makes_no_debt() {
        let mut credit = Credit::default();
        credit.spend(1 << 20);
        let mut earn_and_spend = |bytes| {
            credit.earn(1, 1_000_000, 99);
            let unspent = credit.unspent_bytes();
            credit.spend(bytes);
            unspent
        };
        assert_eq!([25_000; 3].map(&mut earn_and_spend), [10_000, 0, 5_000]);
    }
}
