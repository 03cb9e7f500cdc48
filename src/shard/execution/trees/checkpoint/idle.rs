//! Has the roots of trees written again that no client writes any more. Such a write drops the patches that a checkpoint has
//! stored, or else starts that checkpoint.
//!
//! A core remembers a tree only for some seconds after its last write. The sweeper finds the roots that a restart has left.

use annulus_engine::{Disk, Engine, Key};
use annulus_object::Clock;
use annulus_object::value::tree::{Tree, TreeId};

use super::{Checkpoints, DRAIN_US, IDLE_US};
use crate::shard::core::Core;
use crate::shard::execution::task::TaskKind;
use crate::shard::execution::task_queues::TaskQueues;
use crate::shard::execution::trees::{Trees, paging};

/// The state of a tree without writes is dropped after this time.
const KEPT_US: u64 = 10_000_000;
/// The most of these writes that begin in one tick.
const WRITES_PER_TICK: usize = 128;

impl Checkpoints {
    /// Has a stored root shortened, if its short log has the size of a whole collection. It is of a `tree` with an anchor, so
    /// the pages probably repeat that log. Nothing is written if this core's copy of the key loses its `clock` soon.
    pub(in crate::shard::execution::trees) fn note_stored_root(
        &mut self,
        core: &Core,
        owner: &Key<'_>,
        (tree, stored): (TreeId, &[u8]),
        clock: Clock,
    ) {
        let paging = paging(core);
        if stored.len() < paging.packed_bytes_max() {
            return;
        }
        let Ok(found) = Tree::open(stored, |of_type| paging.sizes(of_type)) else { return };
        if found.id() != tree || found.has_long_log() || found.log_bytes() < paging.packed_bytes_max() {
            return;
        }
        let version = found.root_id().version;
        let now_us = self.now_us;
        let state = self.state_of(owner, tree);
        if version > state.version || version == state.version && state.found_clock.is_some() {
            state.note_version(version, now_us);
            state.delay_us = Some(DRAIN_US);
            state.found_clock = Some(clock);
            state.used_us = now_us;
        }
    }

    /// Queues the keys whose delay has ended, and drops the state of trees that are no longer written.
    fn find_idle<D: Disk>(&mut self, core: &Core, engine: &Engine<D>) {
        let now_us = self.now_us;
        self.trees.retain(|_, state| {
            let idle_us = if state.running.is_empty() { now_us - state.used_us } else { 0 };
            if state.delay_us.take_if(|delay_us| idle_us > *delay_us).is_none() {
                return idle_us < KEPT_US || state.delay_us.is_some();
            }
            let clock = || engine.describe(&state.owner.borrow(), core.now.unix_ms).map(|found| found.clock);
            if state.found_clock.is_none() || state.found_clock == clock() {
                self.idle.push_back(state.owner.clone());
                state.used_us = now_us;
            }
            true
        });
    }
}

impl Trees {
    pub(in crate::shard::execution::trees) fn tick_checkpoints<D: Disk>(
        &mut self,
        core: &Core,
        engine: &Engine<D>,
        tasks: &mut TaskQueues,
    ) {
        self.checkpoints.now_us = core.now_us();
        if core.now_us() >= self.checkpoints.looked_us + IDLE_US / 4 {
            self.checkpoints.looked_us = core.now_us();
            self.checkpoints.find_idle(core, engine);
            self.renew_anchors(core, engine);
        }
        // Each of these writes may start a checkpoint of its whole root.
        let Checkpoints { idle, backlog, .. } = &mut self.checkpoints;
        let mut room_bytes = backlog.room_bytes();
        for _ in 0..WRITES_PER_TICK {
            let Some(owner) = idle.pop_front_if(|_| room_bytes > 0) else { break };
            room_bytes = room_bytes.saturating_sub(engine.record_bytes(&owner.borrow()));
            tasks.propose_task(core, owner.borrow(), TaskKind::Checkpoint, None);
        }
        if idle.is_empty() {
            idle.shrink_to_fit();
        }
    }
}
