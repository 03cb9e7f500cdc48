//! Shows the tests of `shard/` the commands that wait.

use annulus_engine::Disk;

use super::Execution;
use super::key_queue::KeyQueues;
use super::waiting::CommitWaiters;

impl<D: Disk> Execution<D> {
    pub(in crate::shard) fn queues(&self) -> &KeyQueues {
        &self.queues
    }

    pub(in crate::shard) fn commits(&self) -> &CommitWaiters {
        &self.commits
    }

    pub(in crate::shard) fn has_scans(&self) -> bool {
        !self.scans.is_empty()
    }
}
