//! Finds the pages that the commands behind a waiting one will need, so that one fetch reads them all at once. Without
//! it, each command on a collection that is not in memory would wait for its own disk reads and its own commit.
//!
//! The commands run speculatively (Chang and Gibson 1999): their edits are rolled back, and their replies dropped. Pops would all
//! find the same element, so a list is read ahead from its end instead.

use annulus_engine::Disk;
use annulus_object::value::CollectionType;
use annulus_object::value::tree::Missing;

use super::TreeSource;
use crate::commands::draft::Source;
use crate::commands::elements::End;
use crate::commands::paged::{Obstacle, OpenTree};
use crate::commands::table::flag;
use crate::commands::unit;
use crate::limits;
use crate::shard::core::Core;
use crate::shard::execution::batch::run_handler;
use crate::shard::execution::request::Parked;
use crate::shard::execution::task::Task;

/// The most commands that run speculatively for one fetch.
const COMMANDS_MAX: usize = 256;
/// A command that lacks more pages has a fetch of its own.
const PAGES_PER_COMMAND_MAX: usize = 4;
/// The most elements and pages of a list that one fetch reads ahead.
const READ_AHEAD_ELEMENTS_MAX: usize = 4096;
const READ_AHEAD_PAGES_MAX: usize = 512;
/// A command that has loaded more reads no further ahead, so that it stays within its limit.
const READ_AHEAD_BYTES_MAX: usize = 32 << 20;

/// The command of a task that reads or edits a few elements, and has no other effect.
fn short_command(task: &Task) -> Option<&Parked> {
    task.command().filter(|command| command.row.is_on_collection() && command.row.has(flag::FAST))
}

/// Notes the pages near the end of a list at which the first task has stopped. Other nodes pop elements during a fetch, so
/// each further fetch of the task reads twice as far.
fn read_ahead(open: &mut OpenTree, tasks: &[Task]) {
    let is_pop = |task: &Task| task.command().is_some_and(|it| unit::only_removes_elements(it.row, &it.arguments()));
    let pops = if is_pop(&tasks[0]) { tasks.iter().filter(|task| is_pop(task)).count() } else { 1 };
    let count = (pops << tasks[0].stops.fetches().min(16)).min(READ_AHEAD_ELEMENTS_MAX);
    // Every command on a stream needs its groups in front or its header at the back. Only a trim removes from an end.
    let may_trim = tasks[0].command().is_some_and(|it| matches!(it.row.name, "xadd" | "xtrim"));
    let ends: &[End] = if !open.tree.is_stream() {
        &[End::Front, End::Back]
    } else if may_trim {
        &[End::Front]
    } else {
        &[]
    };
    for end in ends {
        let missing = |count| open.tree.range(end.positions(count, open.tree.len())).err().unwrap_or_default();
        if missing(1).0.iter().any(|id| open.obstacle.missing.contains(id)) {
            let Missing(pages) = missing(count);
            open.obstacle.prefetched.extend(&pages[end.positions(READ_AHEAD_PAGES_MAX, pages.len())]);
        }
    }
}

impl<D: Disk> TreeSource<'_, D> {
    /// Notes the pages that the other tasks lack, if the first one has stopped for pages.
    pub(in crate::shard::execution) fn prefetch_for(&mut self, core: &mut Core, tasks: &[Task]) {
        let Some(open) = self.tree().filter(|open| !open.obstacle.missing.is_empty()) else { return };
        let may_read_ahead = !open.has_large_pages && open.loaded_bytes() < READ_AHEAD_BYTES_MAX;
        if open.tree.of_type() == CollectionType::List && may_read_ahead && !open.tree.is_dirty() {
            read_ahead(open, tasks);
        }
        if open.never_waits || open.has_large_pages || open.lacks_segments() || short_command(&tasks[0]).is_none() {
            return;
        }
        let mut obstacle = std::mem::take(&mut open.obstacle);
        let hits = core.hits;
        let began_ns = core.stopwatch_ns();
        let mut reply = Vec::new();
        for command in tasks[1..].iter().take(COMMANDS_MAX).filter_map(short_command) {
            command.with(|request| drop(run_handler(core, request, self, 0, &mut reply)));
            reply.clear();
            // A command that removes the last element closes the tree.
            self.close_tree();
            self.content().expect("the root has opened before");
            let Obstacle { missing, .. } = std::mem::take(&mut self.tree().expect("it is open").obstacle);
            if missing.len() <= PAGES_PER_COMMAND_MAX {
                obstacle.prefetched.extend(&missing);
            }
            if u128::from(core.stopwatch_ns().saturating_sub(began_ns)) > limits::SHARED_CLAIM_RUNS.as_nanos() {
                break;
            }
        }
        core.hits = hits;
        self.tree().expect("it is open").obstacle = obstacle;
    }
}
