//! Rounds that keep their read and their lease while they fetch segments of the redo log (rule L7). On a busy tree each later
//! root would name further segments, so a node without a copy could fetch for ever.

use annulus_cluster::base::mutation::{Mutation, mutated};
use annulus_cluster::data_plane::effect::Reach;
use annulus_engine::Disk;

use super::fetch::{FetchAccount, RECENT_SEGMENTS_MAX};
use crate::commands::paged::{Obstacle, OpenTree};
use crate::commands::read_object::{Folded, ReadObject, without_removed};
use crate::shard::core::Core;
use crate::shard::execution::paxos::Round;
use crate::shard::execution::request::ReplyTo;
use crate::shard::execution::task_queues::BatchState;
use crate::shard::execution::worker::HeldRound;
use crate::shard::execution::{Answers, Execution};

impl Round {
    /// Whether it goes on after a fetch of the segments that have stopped it.
    pub(in crate::shard::execution) fn outlasts_fetch(&self, open: &OpenTree) -> bool {
        let segments = open.obstacle.missing.iter().filter(|id| id.is_segment()).count();
        !self.has_fetched_segments
            && segments > 0
            && (segments <= RECENT_SEGMENTS_MAX || self.tasks[0].stops.fetches() > 0)
            && !open.obstacle.missing.iter().any(|id| open.unavailable.contains_key(id))
            && !mutated(Mutation::SegmentFetchEndsRound)
    }
}

impl<D: Disk> Execution<D> {
    pub(in crate::shard::execution) fn fetch_segments(
        &mut self,
        core: &mut Core,
        mut round: Round,
        object: &ReadObject<'_>,
        reach: Reach,
        mut open: Box<OpenTree>,
    ) {
        let hash = round.hash;
        let partition = round.target().key.partition;
        round.has_fetched_segments = true;
        open.roll_back();
        open.obstacle = Obstacle::default();
        self.tasks.of(hash).enter(BatchState::Running);
        self.trees.held_rounds.insert(hash, HeldRound::new(core, round, object, reach));
        self.fetch(core, hash, partition, open, FetchAccount::Command(ReplyTo::Nobody));
    }

    pub(super) fn renew_held_rounds(&mut self, core: &Core) {
        let rounds = self.trees.held_rounds.values_mut();
        for (prepare, hash) in rounds.filter_map(|held| held.take_renewal(core)).collect::<Vec<_>>() {
            self.renew_lease(core, prepare, hash);
        }
    }

    /// Runs the rounds whose fetch has ended, as if their reads had just arrived.
    pub(super) fn resume_held_rounds(&mut self, core: &mut Core, answers: &mut impl Answers) {
        while let Some(hash) = self.trees.resumed_rounds.pop_front() {
            let (round, object, reach) = self.trees.held_rounds.remove(&hash).expect("it was held").into_read();
            self.tasks.of(hash).enter(BatchState::Loading);
            let object = without_removed(
                &object,
                self.engine().eviction_horizon(round.target().key.partition),
                core.cluster.view.dead,
            );
            let object = ReadObject::new(&object, core.now.unix_ms);
            let folded = Folded::of(&object, core.now.unix_ms);
            self.run_and_commit(core, answers, round, object.with(folded.as_ref()), reach);
        }
    }
}
