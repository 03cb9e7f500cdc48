//! How often a task has stopped for its key's tree, and the limits of that.

use annulus_object::value::tree::TreeVersion;

use crate::shard::core::Core;

/// The most checkpoints that one command asks for.
const CHECKPOINTS_MAX: u8 = 3;
/// The same if they succeed, and other writers take the room again.
const OUTPACED_CHECKPOINTS_MAX: u8 = 32;
/// The most runs of a long command that are discarded because its key has changed.
const DISCARDED_RUNS_MAX: u8 = 3;

#[derive(Debug, Default, Clone, Copy)]
pub(super) struct Stops {
    fetches: u16,
    /// The checkpoints that it has asked for.
    checkpoints: u8,
    /// The oldest patch of the redo log when it last asked. It runs once that is trimmed, also if other nodes have filled the
    /// log again.
    oldest_patch: Option<TreeVersion>,
    /// That patch was trimmed, and it had to ask again.
    is_outpaced: bool,
    /// It has waited for a checkpoint, and now passes a full redo log.
    has_waited: bool,
    discarded_runs: u8,
    /// Its write has found no room in the engine's buffers.
    pub(super) has_stalled: bool,
    /// The seed of its random elements, so that each run needs the same pages.
    seed: u64,
}

impl Stops {
    #[inline]
    pub(super) fn fetches(&self) -> u16 {
        self.fetches
    }

    pub(super) fn seed(&self) -> u64 {
        self.seed
    }

    /// Whether the task passes a full redo log, and otherwise the patch whose trimming it waits for.
    #[inline]
    pub(super) fn log_wait(&self) -> (bool, Option<TreeVersion>) {
        (self.has_waited, self.oldest_patch)
    }

    pub(super) fn count_fetch(&mut self, core: &mut Core) {
        if self.fetches == 0 {
            self.seed = core.next_random();
        }
        self.fetches = self.fetches.saturating_add(1);
    }

    pub(super) fn may_request_checkpoint(&self) -> bool {
        self.checkpoints < if self.is_outpaced { OUTPACED_CHECKPOINTS_MAX } else { CHECKPOINTS_MAX }
    }

    /// The same for a lock, which could also go on with a large intent.
    pub(super) fn may_shorten_log(&self) -> bool {
        !self.has_waited && self.checkpoints + 1 < CHECKPOINTS_MAX
    }

    pub(super) fn request_checkpoint(&mut self, oldest_patch: Option<TreeVersion>) {
        self.checkpoints += 1;
        self.is_outpaced |= self.oldest_patch.is_some() && oldest_patch > self.oldest_patch;
        self.oldest_patch = oldest_patch;
    }

    /// The task waits for a checkpoint that runs already.
    pub(super) fn await_checkpoint(&mut self) {
        self.has_waited = true;
    }

    /// Counts a discarded run, and returns whether the task may run again.
    pub(super) fn discard_run(&mut self) -> bool {
        self.discarded_runs += 1;
        self.discarded_runs < DISCARDED_RUNS_MAX
    }
}
