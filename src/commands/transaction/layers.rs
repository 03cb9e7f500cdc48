//! A locked key under nested savepoints. Each savepoint has a layer with the change that was made since.
//!
//! A layer copies a packed value when it first edits it. A tree is edited in place and has only one savepoint, its last
//! commit. So a layer can undo its edits of a tree only if the layers below it have no uncommitted ones. RENAME and COPY
//! replace the tree as a whole: see `duplicates`.

use annulus_object::value;
use annulus_object::value::or_map::Edits;
use annulus_object::value::tree::Missing;

use super::duplicates::{Duplicates, Original};
use super::{KeyResult, KeyUse, LockedKey, Refusal};
use crate::commands::Args;
use crate::commands::call::Stop;
use crate::commands::data::Version;
use crate::commands::draft::{
    Change, Computed, Content, Draft, Metadata, NewValue, SiblingValues, Source, Value, content_after,
};
use crate::commands::draft_tree::{DraftTree, PackedWork};
use crate::commands::paged::{OpenTree, Pagination};
use crate::node::shared::tracking::ClientRef;

/// Whose changes a layer has, from the bottom up.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Level {
    /// The transactions that have ended.
    Ended,
    /// Those that end if the guesses are right.
    Speculated,
    #[default]
    Transaction,
    Script,
}

pub(super) const LEVELS: usize = Level::Script as usize + 1;

#[derive(Debug, Default)]
struct Layer {
    change: Change,
    /// `None` until the key is used at this level.
    savepoint: Option<Savepoint>,
    /// The size of the key's new record, as counted against the limits.
    bytes: usize,
}

#[derive(Debug, Clone, Copy, Default)]
struct Savepoint {
    additions: usize,
    writers: usize,
    was_tree_dirty: bool,
}

#[derive(Debug, Default)]
pub(super) enum LockState {
    #[default]
    Unknown,
    /// The current pass takes the key for absent.
    Guessed,
    Locked,
    Refused(Refusal),
}

#[derive(Default)]
pub(super) struct LayeredKey {
    pub(super) state: LockState,
    pub(super) locked: LockedKey,
    /// Why the obstacle of its tree cannot be removed.
    pub(super) tree_refusal: Option<Refusal>,
    /// The trees that were stored to replace its own.
    pub(super) duplicates: Option<Box<Duplicates>>,
    pub(super) additions: Option<Edits>,
    /// The current transaction has run a command on it that a full node may refuse.
    pub(super) may_grow: bool,
    /// A command of the current pass has lacked its pages.
    pub(super) lacks_pages: bool,
    /// See [`KeyResult::readers`]. A rollback keeps them.
    pub(super) readers: Vec<ClientRef>,
    writers: Vec<u64>,
    layers: [Layer; LEVELS],
    /// The layer that commands write.
    top: Level,
    packed_work: PackedWork,
}

impl LayeredKey {
    pub(super) fn new(state: LockState, mut locked: LockedKey) -> Self {
        if let Some(open) = locked.source.tree() {
            open.commit();
        }
        Self { state, additions: locked.tracks_additions.then(Edits::new), locked, ..Self::default() }
    }

    pub(super) fn change(&self, level: Level) -> &Change {
        &self.layers[level as usize].change
    }

    pub(super) fn is_changed_in(&self, levels: &[Level]) -> bool {
        levels.iter().any(|level| !matches!(self.change(*level), Change::None))
    }

    pub(super) fn is_changed(&self) -> bool {
        self.layers.iter().any(|layer| !matches!(layer.change, Change::None))
    }

    /// Lets commands write a layer. Returns whether this is the key's first use at that level.
    pub(super) fn enter(&mut self, level: Level) -> bool {
        self.top = level;
        if self.layers[level as usize].savepoint.is_some() {
            return false;
        }
        match level {
            Level::Transaction => self.may_grow = false,
            Level::Script => {
                // The script's copy of a packed collection costs as much as a command on it.
                self.count_packed_work(Level::Transaction, &[&[][..]; 4]);
                if let Some(draft) = self.draft_tree() {
                    draft.set_savepoint();
                }
            }
            Level::Ended | Level::Speculated => {}
        }
        let was_tree_dirty = self.trees().any(|open| open.tree.is_dirty());
        self.layers[level as usize].savepoint = Some(Savepoint {
            additions: self.additions.as_ref().map_or(0, Vec::len),
            writers: self.writers.len(),
            was_tree_dirty,
        });
        true
    }

    fn edit(&mut self, level: Level, edit: impl FnOnce(&mut Draft<'_>)) {
        let change = &mut self.layers[level as usize].change;
        // The expiry of a change is in the future, so the draft needs no clock.
        let mut draft = Draft::new(&mut self.locked.source, &[], 0).resume(std::mem::take(change));
        edit(&mut draft);
        *change = draft.into_change();
    }

    /// Makes a large packed collection a draft tree before a command, if that pays.
    pub(super) fn count_packed_work(&mut self, level: Level, args: Args<'_>) {
        if matches!(self.change(level), Change::Set { value: NewValue::Collection(_), .. }) {
            let mut work = std::mem::take(&mut self.packed_work);
            self.edit(level, |draft| work.before_command(draft, args));
            self.packed_work = work;
        }
    }

    /// Adds the change of a command with these arguments.
    pub(super) fn apply(&mut self, change: Change, args: Args<'_>) {
        match change {
            Change::None => {}
            // An absent cart may still have bytes, which an extension of its expiry would bring back.
            Change::Delete if !self.locked.tracks_additions && matches!(self.value(), Ok(None)) => {}
            change => self.edit(self.top, |draft| draft.apply(change, args)),
        }
    }

    /// Estimates the value that the current transaction writes, and updates the `sum` over its keys.
    pub(super) fn count_bytes(&mut self, sum: &mut usize) {
        let bytes = if !self.is_changed_in(&[Level::Transaction, Level::Script]) {
            0
        } else if let Some(draft) = self.draft_tree() {
            draft.packed_bytes()
        } else if self.layers[self.value_layer()].change.is_of_tree() {
            self.tree().map_or(0, |open| open.tree.log_bytes() + open.added_bytes())
        } else {
            self.bytes().ok().flatten().map_or(0, <[u8]>::len)
        };
        *sum = *sum + bytes - std::mem::replace(&mut self.layers[Level::Transaction as usize].bytes, bytes);
    }

    /// Completes the current transaction's change. Returns the bytes that it adds to the batch's commit.
    pub(super) fn seal(&mut self, client: u64) -> usize {
        if self.is_changed_in(&[Level::Transaction]) {
            self.edit(Level::Transaction, |draft| draft.pack());
            self.writers.push(client);
        }
        let [ended, speculated, transaction, _] = &self.layers;
        transaction.bytes.saturating_sub(ended.bytes.max(speculated.bytes))
    }

    /// Merges a layer into the one below it.
    pub(super) fn release(&mut self, level: Level, below: Level) {
        let Layer { change, bytes, .. } = std::mem::take(&mut self.layers[level as usize]);
        if !matches!(change, Change::None) {
            self.edit(below, |draft| draft.apply(change, &[]));
        }
        let layer = &mut self.layers[below as usize];
        layer.bytes = layer.bytes.max(bytes);
        if let Some(duplicates) = &mut self.duplicates {
            duplicates.release(level, below);
        }
        if below != Level::Ended {
            return;
        }
        if let Some(mut duplicates) = self.duplicates.take()
            && let Some(shown) = duplicates.shown_slot()
        {
            self.locked.source.tree = shown.take();
        }
        if let Some(open) = self.tree() {
            open.commit();
        }
    }

    pub(super) fn can_roll_back(&self, level: Level) -> bool {
        let savepoint = self.layers[level as usize].savepoint;
        !self.is_changed_in(&[level]) || savepoint.is_some_and(|savepoint| !savepoint.was_tree_dirty)
    }

    /// Drops the top layer. Unless [`LayeredKey::can_roll_back`], the one below it must follow.
    pub(super) fn roll_back(&mut self, level: Level) {
        let savepoint = std::mem::take(&mut self.layers[level as usize]).savepoint.expect("the key was used");
        if let Some(additions) = &mut self.additions {
            additions.truncate(savepoint.additions);
        }
        self.writers.truncate(savepoint.writers);
        if let Some(draft) = self.draft_tree() {
            draft.roll_back();
        }
        if let Some(duplicates) = &mut self.duplicates {
            duplicates.roll_back(level);
        }
        if !savepoint.was_tree_dirty {
            self.for_each_tree(OpenTree::roll_back);
        }
    }

    /// Its own tree, and its duplicates.
    pub(super) fn trees(&self) -> impl Iterator<Item = &OpenTree> {
        let duplicates = self.duplicates.iter().flat_map(|duplicates| duplicates.trees());
        self.locked.source.tree.as_deref().into_iter().chain(duplicates)
    }

    fn for_each_tree(&mut self, mut visit: impl FnMut(&mut OpenTree)) {
        if let Some(open) = &mut self.locked.source.tree {
            visit(open);
        }
        if let Some(duplicates) = &mut self.duplicates {
            duplicates.slots().flatten().for_each(|open| visit(open));
        }
    }

    /// Lends out a tree that has an obstacle, or else any.
    pub(super) fn take_tree(&mut self) -> Option<Box<OpenTree>> {
        let duplicates = self.duplicates.iter_mut().flat_map(|duplicates| duplicates.slots());
        let slots = std::iter::once(&mut self.locked.source.tree).chain(duplicates).filter(|slot| slot.is_some());
        slots.min_by_key(|slot| slot.as_ref().is_some_and(|open| open.obstacle.is_none()))?.take()
    }

    /// Takes back the tree that it has lent out.
    pub(super) fn put_tree(&mut self, tree: Box<OpenTree>) {
        let duplicate = self.duplicates.as_mut().and_then(|duplicates| duplicates.lent_slot());
        let replaced = duplicate.unwrap_or(&mut self.locked.source.tree).replace(tree);
        assert!(replaced.is_none(), "a key lends out one tree at a time");
    }

    /// The stored tree that has the same pages as its current one. `index` is that of this key.
    pub(super) fn original(&self, index: usize) -> Option<Original> {
        let own = || Some(Original { key: index, root: self.locked.source.tree.as_ref()?.tree.root_id() });
        self.duplicates.as_ref().and_then(|duplicates| duplicates.shown_original()).or_else(own)
    }

    /// Replaces its tree by the duplicate of an original, with the edits of `source`. Returns false if it has no such duplicate.
    pub(super) fn show_duplicate(&mut self, original: Original, source: &OpenTree) -> bool {
        self.duplicates.as_mut().is_some_and(|duplicates| duplicates.show(self.top, original, source))
    }

    pub(super) fn clear_obstacle(&mut self) {
        self.lacks_pages = false;
        self.for_each_tree(|open| open.obstacle = Default::default());
    }

    pub(super) fn prepare_commit(&mut self) {
        let change = &mut self.layers[Level::Ended as usize].change;
        *change = self.locked.source.prepare_commit(std::mem::take(change));
    }

    pub(super) fn usage(&self) -> KeyUse {
        match &self.layers[Level::Ended as usize] {
            Layer { savepoint: None, .. } => KeyUse::Unused,
            Layer { change: Change::None, .. } => KeyUse::Read,
            _ => KeyUse::Written,
        }
    }

    pub(super) fn into_result(mut self, name: Vec<u8>) -> KeyResult {
        self.clear_obstacle();
        self.writers.sort_unstable();
        self.writers.dedup();
        let usage = self.usage();
        let Self { layers: [Layer { change, .. }, ..], mut locked, additions, readers, writers, .. } = self;
        assert!(!change.is_of_tree() || locked.source.tree.is_some(), "no tree is lent out");
        let stored = locked.source.take_value();
        let stored_bytes = stored.as_ref().map_or(0, Vec::len);
        let kept_value = if matches!(change, Change::Expiry(_)) { stored } else { None };
        KeyResult {
            name,
            hash: locked.hash,
            usage,
            change,
            kept_value,
            stored_bytes,
            tree: locked.source.tree,
            additions,
            readers,
            writers,
        }
    }

    /// The highest layer that replaces the value, or else the lowest.
    fn value_layer(&self) -> usize {
        self.layers.iter().rposition(|layer| !matches!(layer.change, Change::None | Change::Expiry(_))).unwrap_or(0)
    }

    fn new_expiry(&self) -> Option<u64> {
        self.layers.iter().rev().find_map(|layer| match layer.change {
            Change::Expiry(expires_at_ms) | Change::Set { expires_at_ms, .. } => Some(expires_at_ms),
            _ => None,
        })
    }
}

impl Source for LayeredKey {
    fn value(&mut self) -> Result<Option<Value<'_>>, Stop> {
        let expiry = self.new_expiry();
        let value = match &self.layers[self.value_layer()].change {
            Change::None | Change::Expiry(_) => self.locked.source.value()?,
            Change::Set { value, expires_at_ms } => {
                Some(Value { bytes: value.bytes(&[]), expires_at_ms: *expires_at_ms })
                    .filter(|new| !value::is_hidden(new.bytes))
            }
            Change::Delete | Change::SetAndDelete => None,
        };
        Ok(value.map(|value| Value { expires_at_ms: expiry.unwrap_or(value.expires_at_ms), ..value }))
    }

    fn metadata(&mut self) -> Result<Option<Metadata>, Stop> {
        if !self.is_changed() {
            return self.locked.source.metadata();
        }
        Ok(self.value()?.map(|new| Metadata::new(new.expires_at_ms, new.bytes.len())))
    }

    fn version(&mut self) -> Result<Version, Stop> {
        self.locked.source.version()
    }

    fn rivals(&mut self) -> Result<SiblingValues, Stop> {
        if self.is_changed() { Ok(SiblingValues::default()) } else { self.locked.source.rivals() }
    }

    fn pending_collection(&mut self) -> Option<&mut Vec<u8>> {
        self.layers[self.top as usize].change.pending_collection()
    }

    fn draft_tree(&mut self) -> Option<&mut DraftTree> {
        match &mut self.layers[self.value_layer()].change {
            Change::Set { value: NewValue::DraftTree(draft), .. } => Some(draft),
            _ => None,
        }
    }

    fn pending_string(&mut self) -> Option<&mut Computed> {
        self.layers[self.top as usize].change.pending_string()
    }

    fn pagination(&self) -> Option<Pagination> {
        self.locked.source.pagination()
    }

    fn content(&mut self) -> Result<Option<Content<'_>>, Stop> {
        let layer = self.value_layer();
        if self.duplicates.is_some() && self.layers[layer].change.is_of_tree() {
            return Ok(self.tree().map(|open| Content::Tree(&open.tree)));
        }
        content_after(&self.layers[layer].change, &[], &mut self.locked.source)
    }

    fn tree(&mut self) -> Option<&mut OpenTree> {
        let duplicate = self.duplicates.as_mut().and_then(|duplicates| duplicates.shown_slot());
        duplicate.unwrap_or(&mut self.locked.source.tree).as_deref_mut()
    }

    fn load_pages(&mut self, Missing(pages): Missing) {
        self.tree().expect("only an open tree lacks pages").load_pages_from_log(&pages);
    }
}
