//! Refuses the commands of a batch that would grow its key on a full node, or on a full quorum. The others share the commit
//! as usual, so consumers drain a queue beside refused producers.
//!
//! Only a run shows whether a command grows its key: a script may push or pop, and SETNX may find the key.
//!
//! Invariant: a refused command leaves no trace in its batch. A transaction or a script is refused whole.

use annulus_cluster::base::mutation::{Mutation, mutated};
use annulus_cluster::data_plane::effect::Failure;
use annulus_engine::{Disk, Durability};
use annulus_object::{Fullness, value};

use super::batch::Batch;
use super::trees::paging;
use crate::commands::call::NotLoaded;
use crate::commands::draft::{Change, Draft, Source};
use crate::commands::failures;
use crate::shard::core::Core;

/// The check of one command of a full batch.
pub(super) struct GrowthCheck {
    fullness: Fullness,
    /// The key has no index entry, not even a tombstone's.
    is_new_key: bool,
    are_values_in_memory: bool,
    /// Hashes and sets stay packed at any size.
    merges: bool,
    /// Earlier commands of the batch have edited the key's tree.
    has_tree_edits: bool,
    has_refused: bool,
}

/// Whether a change needs no room, whichever limit is reached.
pub(super) fn only_removes(change: &Change) -> bool {
    let Change::Set { value: new, .. } = change else { return true };
    change.collection_type().is_some() && (value::only_removes(new.bytes(&[])) || value::is_hidden(new.bytes(&[])))
}

impl GrowthCheck {
    #[cold]
    pub(super) fn new<D: Disk>(batch: &Batch<'_, D>, fullness: Fullness) -> Self {
        let (engine, key) = (&*batch.source.key.engine, batch.source.key.key);
        let is_stored = batch.source.object.map_or_else(|| engine.has_entry(key), |object| object.latest().is_some());
        Self {
            fullness,
            is_new_key: !is_stored && !matches!(batch.change, Change::Set { .. }),
            are_values_in_memory: engine.durability() == Durability::Memory,
            merges: batch.source.merges,
            has_tree_edits: batch.change.is_of_tree(),
            has_refused: false,
        }
    }

    /// Runs a command. If it grows the key, the limit's error replaces its reply, and it changes nothing.
    #[cold]
    pub(super) fn run(
        &mut self,
        core: &mut Core,
        draft: &mut Draft<'_>,
        out: &mut Vec<u8>,
        command: impl FnOnce(&mut Core, &mut Draft<'_>, &mut Vec<u8>) -> Result<Change, NotLoaded>,
    ) -> Result<Change, NotLoaded> {
        let (reply_start, now_ms) = (out.len(), core.now.unix_ms);
        let additions_before = core.collections.additions.as_ref().map_or(0, Vec::len);
        // The savepoint of a tree. A further draft keeps the command from editing a packed collection in place.
        if let Some(open) = draft.tree() {
            open.commit();
        }
        let result = command(core, &mut Draft::new(draft, &[], now_ms), out);
        self.has_refused = match &result {
            Ok(change) => self.refuses(core, change),
            // Only growth waits for a checkpoint, and the pops behind it would wait too.
            Err(NotLoaded) => draft.tree().is_some_and(|open| open.obstacle.is_log_full),
        };
        if !self.has_refused {
            return result;
        }
        if let Some(open) = draft.tree().filter(|_| !mutated(Mutation::RefusedGrowthStays)) {
            open.roll_back();
            open.obstacle = Default::default();
        }
        if !self.has_tree_edits {
            draft.close_tree();
        }
        if let Some(additions) = &mut core.collections.additions {
            additions.truncate(additions_before);
        }
        out.truncate(reply_start);
        failures::write(out, Failure::of_fullness(self.fullness));
        Ok(Change::None)
    }

    /// The limit that has refused the command, if one has.
    pub(super) fn refusal(self) -> Option<Fullness> {
        self.has_refused.then_some(self.fullness)
    }

    /// The engine's rule. With values on the disk, only a key or a page needs memory.
    fn refuses(&self, core: &Core, change: &Change) -> bool {
        let needs_memory = change.collection().map_or(change.is_of_tree(), |new| {
            let stays_packed = self.merges && new.of_type().is_mergeable();
            self.are_values_in_memory || !stays_packed && new.packed().len() > paging(core).packed_bytes_max()
        });
        !only_removes(change) && (self.fullness == Fullness::Disk || self.is_new_key || needs_memory)
    }
}
