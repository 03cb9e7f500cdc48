//! The per-key mode of commands such as SINTER, PFCOUNT and ZUNIONSTORE. Each step of a [`ReadPlan`] is a round.

use annulus_object::Database;

use super::{Kind, Next, Step};
use crate::commands::Args;
use crate::commands::several_keys::plan::{ReadPlan, Step as PlanStep};
use crate::commands::table::Row;
use crate::shard::core::Core;
use crate::shard::execution::request::ReplyBytes;

/// Such a command in flight.
pub(super) struct Combine(ReadPlan);

impl Combine {
    /// The copies of the values that it reads: in the replies, the plan, the last unit and its request.
    pub(super) const COPIES: usize = 4;

    /// The state of a checked command, and its first round.
    pub(super) fn begin(database: Database, row: &'static Row, args: Args<'_>) -> (Kind, Step) {
        let mut plan = ReadPlan::new(row, args, &row.keys_in(args).expect("its keys were checked"), database);
        let reads = plan.begin();
        (Kind::Combine(Self(plan)), Step::Round(reads))
    }

    /// Decides the next step from the replies of the current round.
    pub(super) fn next(mut self, core: &mut Core, replies: &[ReplyBytes]) -> Next {
        let Self(plan) = &mut self;
        match plan.next(replies) {
            PlanStep::Run(units) => Next::Step((Kind::Combine(self), Step::Round(units))),
            PlanStep::Reply(reply) => {
                core.count_call(plan.row, &plan.command.arguments(), &reply);
                Next::reply(reply)
            }
        }
    }
}
