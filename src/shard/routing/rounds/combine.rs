//! Commands that read several keys, such as SINTER, PFCOUNT and ZUNIONSTORE. Each step of a [`ReadPlan`] is a round.

use annulus_engine::Disk;

use super::{Job, Next};
use crate::commands::Args;
use crate::commands::several_keys::KeyPositions;
use crate::commands::several_keys::plan::{ReadPlan, Step};
use crate::commands::table::Row;
use crate::shard::core::Core;
use crate::shard::execution::request::ReplyBytes;
use crate::shard::routing::dispatch::Dispatch;

/// Such a command in flight.
pub(super) struct Combine(ReadPlan);

impl<D: Disk> Dispatch<'_, D> {
    pub(super) fn begin_combine(&mut self, row: &'static Row, args: Args<'_>, positions: KeyPositions) {
        let mut plan = ReadPlan::new(row, args, &positions, self.requester.client.database);
        let reads = plan.begin();
        self.begin_rounds(Job::Combine(Combine(plan)), &reads, true);
    }
}

impl Combine {
    /// Decides the next step from the replies of the current round.
    pub(super) fn next(&mut self, core: &mut Core, replies: &[ReplyBytes]) -> Next {
        let Self(plan) = self;
        match plan.next(replies) {
            Step::Run(units) => Next::Round(units),
            Step::Reply(reply) => {
                core.count_call(plan.row, &plan.command.arguments(), &reply);
                Next::reply(&reply)
            }
        }
    }
}
