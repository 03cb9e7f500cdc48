//! Sloppy reads (Dynamo, section 4.6): fallbacks stand in for replicas that are down, even if they lack the key.
//!
//! Such a fallback only shows that it has no hint. So the result may be stale, and a read needs
//! [`RequestOptions::SLOPPY_READ`] to get it. That option is not forwarded: a replica replies that too few nodes have
//! answered, and the forwarder then coordinates the read itself.
//!
//! Invariant: a complete replica has answered, and so has every other replica that is not lost (rule S24).

use super::Get;
use crate::base::ids::NodeId;
use crate::bugs;
use crate::data_plane::cut_off::RequestOptions;
use crate::data_plane::event_context::EventContext;

impl Get {
    /// Whether the read may be answered before its deadline. It waits for the hints of the fallbacks until they are late.
    pub(super) fn may_answer_sloppily(&self, context: &EventContext<'_>) -> bool {
        let is_down = |replica| {
            !context.routes.is_up(replica)
                || bugs::SLOPPY_READ_PASSES_SLOW_REPLICA.is_on() && context.is_avoided(replica)
        };
        (self.is_late || self.tally.is_settled()) && self.has_own() && self.has_sloppy_quorum(context, is_down)
    }

    /// Whether a read that can wait no longer has a sloppy quorum. A replica that answers no ping is lost too.
    pub(super) fn ends_with_sloppy_quorum(&self, context: &EventContext<'_>) -> bool {
        self.has_sloppy_quorum(context, |replica| !context.routes.is_up(replica) || context.is_suspected(replica))
    }

    fn has_sloppy_quorum(&self, context: &EventContext<'_>, is_lost: impl Fn(NodeId) -> bool) -> bool {
        if !self.options.has(RequestOptions::SLOPPY_READ) || bugs::READS_ARE_NEVER_SLOPPY.is_on() {
            return false;
        }
        let list = context.preference_list(self.partition, self.quorum.n);
        let mut lost = 0;
        for &replica in list.owners {
            if self.tally.told().any(|node| node == replica) {
                continue;
            }
            if !is_lost(replica) {
                return false;
            }
            lost += 1;
        }
        let stand_ins = self.tally.absent().filter(|node| list.fallbacks().any(|fallback| fallback == *node)).count();
        let (complete, counted) = self.tally.counted();
        complete > 0 && self.tally.has_primaries() && counted + stand_ins.min(lost) >= usize::from(self.quorum.r)
    }
}
