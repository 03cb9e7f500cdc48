//! Refuses the commands of a batch that would grow its key on a full node, or on a full quorum. The others share the commit
//! as usual, so consumers drain a queue beside refused producers.
//!
//! Only a run shows whether a command grows its key: a script may push or pop, and SETNX may find the key.
//!
//! Invariant: a refused command leaves no trace in its batch. A transaction or a script is refused whole.

use annulus_cluster::base::mutation::{Mutation, mutated};
use annulus_cluster::data_plane::effect::Failure;
use annulus_engine::{Disk, Durability};
use annulus_object::Fullness;

use super::batch::Batch;
use super::trees::TreeSource;
use crate::commands::call::Halt;
use crate::commands::draft::{Change, Draft, Source};
use crate::commands::failures;
use crate::commands::growth::GrowthLimit;
use crate::shard::core::Core;

/// The check of one command of a full batch.
pub(super) struct GrowthCheck {
    limit: GrowthLimit,
    /// Earlier commands of the batch have edited the key's tree.
    has_tree_edits: bool,
    has_refused: bool,
}

impl<D: Disk> TreeSource<'_, D> {
    /// The rule for a change of the stored key at a fullness.
    pub(super) fn growth_limit(&self, fullness: Fullness) -> GrowthLimit {
        let engine = &*self.key.engine;
        let key = self.key.key;
        GrowthLimit {
            fullness,
            is_new_key: !self.object.map_or_else(|| engine.has_entry(key), |object| object.latest().is_some()),
            are_values_in_memory: engine.durability() == Durability::Memory,
            merges: self.merges,
            packed_bytes_max: self.paging.packed_bytes_max(),
        }
    }
}

impl GrowthCheck {
    #[cold]
    pub(super) fn new<D: Disk>(batch: &Batch<'_, D>, fullness: Fullness) -> Self {
        let mut limit = batch.source.growth_limit(fullness);
        limit.is_new_key &= !matches!(batch.change, Change::Set { .. });
        Self { limit, has_tree_edits: batch.change.is_of_tree(), has_refused: false }
    }

    /// Runs a command. If it grows the key, the limit's error replaces its reply, and it changes nothing.
    #[cold]
    pub(super) fn run(
        &mut self,
        core: &mut Core,
        draft: &mut Draft<'_>,
        out: &mut Vec<u8>,
        command: impl FnOnce(&mut Core, &mut Draft<'_>, &mut Vec<u8>) -> Result<Change, Halt>,
    ) -> Result<Change, Halt> {
        let reply_start = out.len();
        let now_ms = core.now.unix_ms;
        let additions_before = core.collections.additions.as_ref().map_or(0, Vec::len);
        // The savepoint of a tree. A further draft keeps the command from editing a packed collection in place.
        if let Some(open) = draft.tree() {
            open.commit();
        }
        let result = command(core, &mut Draft::new(draft, &[], now_ms), out);
        self.has_refused = match &result {
            Ok(change) => self.limit.refuses(change),
            // Growth does not wait for a checkpoint, because the pops behind it would wait too.
            Err(_) => draft.tree().is_some_and(|open| open.obstacle.is_log_full && open.obstacle.needs_room),
        };
        if !self.has_refused {
            return result;
        }
        if let Some(open) = draft.tree()
            && !mutated(Mutation::RefusedGrowthStays)
        {
            open.roll_back();
            open.obstacle = Default::default();
        }
        if !self.has_tree_edits {
            draft.close_tree();
        }
        if let Some(additions) = &mut core.collections.additions {
            additions.truncate(additions_before);
        }
        core.collections.events.clear();
        out.truncate(reply_start);
        failures::write(out, Failure::of_fullness(self.limit.fullness));
        Ok(Change::None)
    }

    /// The limit that has refused the command, if one has.
    pub(super) fn refusal(self) -> Option<Fullness> {
        self.has_refused.then_some(self.limit.fullness)
    }
}
