//! Finds the pages that the commands behind a waiting one will need, so that one fetch reads them all at once. Without
//! it, each command on a collection that is not in memory would wait for its own disk reads and its own commit.
//!
//! The commands run speculatively (Chang and Gibson 1999): their edits are rolled back, and their replies dropped.

use annulus_engine::Disk;

use super::TreeSource;
use crate::commands::draft::Source;
use crate::commands::paged::Obstacle;
use crate::commands::table::flag;
use crate::limits;
use crate::shard::core::Core;
use crate::shard::execution::batch::run_handler;
use crate::shard::execution::request::Parked;
use crate::shard::execution::task::Task;

/// The most commands that run speculatively for one fetch.
const COMMANDS_MAX: usize = 256;
/// A command that lacks more pages has a fetch of its own.
const PAGES_PER_COMMAND_MAX: usize = 4;

/// The command of a task that reads or edits a few elements, and has no other effect.
fn short_command(task: &Task) -> Option<&Parked> {
    task.command().filter(|command| command.row.is_on_collection() && command.row.has(flag::FAST))
}

impl<D: Disk> TreeSource<'_, D> {
    /// Notes the pages that the other tasks lack, if the first one has stopped for pages.
    pub(in crate::shard::execution) fn prefetch_for(&mut self, core: &mut Core, tasks: &[Task]) {
        let Some(open) = self.tree().filter(|open| !open.obstacle.missing.is_empty()) else { return };
        if open.never_waits || open.has_large_pages || short_command(&tasks[0]).is_none() {
            return;
        }
        let mut obstacle = std::mem::take(&mut open.obstacle);
        let (hits, began_ns, mut reply) = (core.hits, core.stopwatch_ns(), Vec::new());
        for command in tasks[1..].iter().take(COMMANDS_MAX).filter_map(short_command) {
            command.with(|request| drop(run_handler(core, request, self, 0, &mut reply)));
            reply.clear();
            // A command that removes the last element closes the tree.
            self.close_tree();
            self.content().expect("the root has opened before");
            let Obstacle { missing, .. } = std::mem::take(&mut self.tree().expect("it is open").obstacle);
            obstacle.prefetched.extend(missing.iter().filter(|_| missing.len() <= PAGES_PER_COMMAND_MAX));
            if u128::from(core.stopwatch_ns().saturating_sub(began_ns)) > limits::SHARED_CLAIM_RUNS.as_nanos() {
                break;
            }
        }
        core.hits = hits;
        self.tree().expect("it is open").obstacle = obstacle;
    }
}
