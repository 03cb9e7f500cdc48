//! A key as a command sees it: the stored value, and the change that the command has made so far.
//!
//! A draft is itself a [`Source`]. So the commands of a transaction, of a script or of one Paxos round each see the
//! changes of those before them, and the executor writes the result once.
//!
//! Invariant: no other client sees a change before the executor writes it.

mod change;
mod field_expiry;
mod siblings;
mod stream;
mod strings;
#[cfg(test)]
mod tests;

use std::borrow::Cow;

use annulus_object::mutation::{Mutation, mutated};
use annulus_object::value::tree::{Missing, Tree};
use annulus_object::value::{self, Collection, CollectionMut, CollectionType, Elements, TypedValue};
use smallvec::SmallVec;

use super::Args;
use super::call::{Stop, WRONG_TYPE};
use super::changes::padded;
use super::data::{Version, has_expired};
use super::draft_tree::DraftTree;
use super::paged::{Editor, OpenTree, Pagination};
use super::several_keys::inputs::bounded_range;
pub(crate) use change::{Change, NewValue};
pub(crate) use field_expiry::watched_version;
pub(crate) use siblings::{SiblingValues, rivals_among};
pub(crate) use strings::{Decompressed, plain_content, plain_string_of, string_of};

/// A value that a command has computed. Numbers need no allocation.
pub(crate) type Computed = SmallVec<[u8; 24]>;

/// A value in its stored form. It has not expired, and is no empty collection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Value<'a> {
    pub(crate) bytes: &'a [u8],
    /// In Unix milliseconds; 0 for never.
    pub(crate) expires_at_ms: u64,
}

/// The facts of an existing key that need no read of its value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Metadata {
    /// In Unix milliseconds; 0 for never.
    pub(crate) expires_at_ms: u64,
    /// An estimate of the size of its record.
    pub(crate) record_bytes: usize,
    /// TTL shows `expires_at_ms`. Otherwise the value decides: see [`Draft::key_expiry`].
    pub(crate) is_key_expiry: bool,
}

impl Metadata {
    /// Of a key whose value is in memory.
    #[inline]
    pub(crate) fn new(expires_at_ms: u64, record_bytes: usize) -> Self {
        Self { expires_at_ms, record_bytes, is_key_expiry: expires_at_ms == 0 }
    }
}

/// A value, or the tree that it is the root of.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Content<'a> {
    Stored(&'a [u8]),
    Tree(&'a Tree),
}

impl<'a> Content<'a> {
    /// The value, with a large collection as one packed value.
    pub(super) fn whole(self) -> Result<Cow<'a, [u8]>, Stop> {
        Ok(match self {
            Self::Stored(stored) => stored.into(),
            Self::Tree(tree) => {
                bounded_range(Elements::Paged(tree), 0..tree.len())?;
                Elements::Paged(tree).to_packed()?.into()
            }
        })
    }
}

/// The stored state of one key. `None` means that the key does not exist or has expired.
pub(crate) trait Source {
    fn value(&mut self) -> Result<Option<Value<'_>>, Stop>;

    /// The value without its expiry, which some sources find faster.
    fn bytes(&mut self) -> Result<Option<&[u8]>, Stop> {
        Ok(self.value()?.map(|value| value.bytes))
    }

    fn metadata(&mut self) -> Result<Option<Metadata>, Stop>;

    /// The stored part of [`watched_version`].
    fn version(&mut self) -> Result<Version, Stop>;

    /// The strings that are concurrent with the key's string.
    fn rivals(&mut self) -> Result<SiblingValues, Stop> {
        Ok(SiblingValues::default())
    }

    /// A collection that an earlier command has copied and that is not written yet. It is edited in place.
    fn pending_collection(&mut self) -> Option<&mut Vec<u8>> {
        None
    }

    /// The same, once its transaction or script has made it a tree.
    fn draft_tree(&mut self) -> Option<&mut DraftTree> {
        None
    }

    /// The same for a string that is stored unescaped.
    fn pending_string(&mut self) -> Option<&mut Computed> {
        None
    }

    /// Whether it has only the part of a key that routing has read for the command.
    fn is_excerpt(&self) -> bool {
        false
    }

    /// `None` if the source stores no trees.
    fn pagination(&self) -> Option<Pagination> {
        None
    }

    /// As [`Source::bytes`], but opens the tree of a large collection.
    #[inline]
    fn content(&mut self) -> Result<Option<Content<'_>>, Stop> {
        Ok(self.bytes()?.map(Content::Stored))
    }

    /// The tree that [`Source::content`] has opened, with the edits of earlier commands.
    fn tree(&mut self) -> Option<&mut OpenTree> {
        None
    }

    /// Supplies the open tree with those of the pages that are in memory. The others become its obstacle.
    fn load_pages(&mut self, _: Missing) {
        unreachable!("only an open tree lacks pages")
    }

    /// Drops all edits of the open tree, also those that were committed.
    fn close_tree(&mut self) {}
}

/// A key that was not loaded. Only a blind write runs to its end on it.
pub(crate) struct Unloaded;

impl Source for Unloaded {
    fn value(&mut self) -> Result<Option<Value<'_>>, Stop> {
        Err(Stop::NotLoaded)
    }

    fn metadata(&mut self) -> Result<Option<Metadata>, Stop> {
        Err(Stop::NotLoaded)
    }

    fn version(&mut self) -> Result<Version, Stop> {
        Err(Stop::NotLoaded)
    }
}

/// The collection in a stored value, which must have this type. A missing key stands for an empty one.
#[inline]
pub(crate) fn collection_of(stored: Option<&[u8]>, of_type: CollectionType) -> Result<Collection<'_>, Stop> {
    let Some(stored) = stored else { return Ok(Collection::empty(of_type)) };
    match TypedValue::of(stored) {
        TypedValue::Collection(collection) if collection.of_type() == of_type && !collection.is_stream() => {
            Ok(collection)
        }
        _ => Err(wrong_type(stored)),
    }
}

/// As [`collection_of`], for a packed or a paged collection.
#[inline]
pub(super) fn elements_of(content: Option<Content<'_>>, of_type: CollectionType) -> Result<Elements<'_>, Stop> {
    match content {
        None => Ok(Elements::Packed(Collection::empty(of_type))),
        Some(Content::Stored(stored)) => collection_of(Some(stored), of_type).map(Elements::Packed),
        Some(Content::Tree(tree)) if tree.of_type() == of_type && !tree.is_stream() => Ok(Elements::Paged(tree)),
        Some(Content::Tree(_)) => Err(WRONG_TYPE.into()),
    }
}

#[cold]
fn wrong_type(stored: &[u8]) -> Stop {
    match TypedValue::of(stored) {
        TypedValue::Unknown if !value::is_string(stored) => {
            "ERR the value was written by a newer version: upgrade this node".into()
        }
        _ => WRONG_TYPE.into(),
    }
}

/// An edit of a collection that is about to begin: see [`Draft::edit`].
#[derive(Clone, Copy)]
struct EditPlan {
    of_type: CollectionType,
    is_stream: bool,
    growth: usize,
    /// A full node refuses it.
    needs_room: bool,
    /// It changes no page.
    is_rewrite: bool,
    bytes_max: usize,
}

impl EditPlan {
    fn too_large(self) -> Stop {
        too_large(if self.is_stream { "stream" } else { self.of_type.name() }, self.bytes_max)
    }
}

/// A key and its pending change.
pub(crate) struct Draft<'a> {
    source: &'a mut dyn Source,
    args: Args<'a>,
    now_ms: u64,
    default_expiry_ms: u64,
    change: Change,
    was_found: Option<bool>,
    /// The command has begun an edit, which may be in place and so leave no `change`.
    is_edited: bool,
    /// The key's string, if it is compressed and the command has read it.
    decompressed: Decompressed,
}

impl<'a> Draft<'a> {
    #[inline]
    pub(crate) fn new(source: &'a mut dyn Source, args: Args<'a>, now_ms: u64) -> Self {
        Self {
            source,
            args,
            now_ms,
            default_expiry_ms: 0,
            change: Change::None,
            was_found: None,
            is_edited: false,
            decompressed: None,
        }
    }

    /// This draft with an expiry for the values that are created without one.
    #[inline]
    pub(crate) fn with_default_expiry(self, default_expiry_ms: u64) -> Self {
        Self { default_expiry_ms, ..self }
    }

    /// This draft with the change that earlier commands have made.
    pub(crate) fn resume(self, change: Change) -> Self {
        Self { change, ..self }
    }

    /// The key's value in its stored form.
    #[inline]
    pub(crate) fn stored(&mut self) -> Result<Option<&[u8]>, Stop> {
        let bytes = stored_after(&self.change, self.args, self.source)?;
        self.was_found = Some(bytes.is_some());
        Ok(bytes)
    }

    /// The key's value, or its tree.
    #[inline]
    pub(super) fn read(&mut self) -> Result<Option<Content<'_>>, Stop> {
        let content = content_after(&self.change, self.args, self.source)?;
        self.was_found = Some(content.is_some());
        Ok(content)
    }

    /// The key's collection; an empty one if the key does not exist.
    #[inline]
    pub(crate) fn collection(&mut self, of_type: CollectionType) -> Result<Elements<'_>, Stop> {
        elements_of(self.read()?, of_type)
    }

    /// The key's collection, to be changed and written. `growth` bounds the bytes that the command adds, and the result
    /// must stay within `bytes_max`. The edit may be in place, so the command must not fail afterwards.
    #[inline]
    pub(super) fn edit(
        &mut self,
        of_type: CollectionType,
        growth: usize,
        bytes_max: usize,
    ) -> Result<Editor<'_>, Stop> {
        self.edit_as(EditPlan {
            of_type,
            is_stream: false,
            growth,
            needs_room: growth > 0,
            is_rewrite: false,
            bytes_max,
        })
    }

    #[inline]
    fn edit_as(&mut self, plan: EditPlan) -> Result<Editor<'_>, Stop> {
        let EditPlan { of_type, growth, bytes_max, .. } = plan;
        self.is_edited = true;
        let is_own = self.pending_collection().is_some();
        let is_shared = !is_own && self.change == Change::None && self.source.pending_collection().is_some();
        let default_expiry_ms = self.default_expiry_ms;
        let old = self.value()?;
        if let Some(Value { expires_at_ms, .. }) = old.filter(|old| value::is_paged(old.bytes)) {
            return self.edit_tree(plan, expires_at_ms);
        }
        let stored = old.map(|old| old.bytes);
        let packed =
            if plan.is_stream { stream::packed_stream_of(stored) } else { collection_of(stored, of_type) }?.packed();
        let (bytes, expires_at_ms) = (packed.len() + growth, old.map_or(default_expiry_ms, |old| old.expires_at_ms));
        let copy = (!is_own && !is_shared).then(|| {
            let mut copy = Vec::with_capacity(packed.len() + growth.min(bytes_max));
            copy.extend_from_slice(packed);
            copy
        });
        if growth > 0 && bytes > bytes_max && bytes > self.packed_bytes_max(of_type, growth, bytes_max)? {
            return Err(plan.too_large());
        }
        if let Some(mut copy) = copy {
            value::set_only_removes(&mut copy, true);
            self.change = Change::Set { value: NewValue::Collection(copy), expires_at_ms };
        }
        let packed = match &mut self.change {
            Change::Set { value: NewValue::Collection(packed), .. } => packed,
            _ => self.source.pending_collection().expect("the collection is shared"),
        };
        if plan.needs_room {
            value::set_only_removes(packed, false);
        }
        Ok(Editor::Packed(CollectionMut::new(packed)))
    }

    /// The size that a packed collection may have after an edit. If it will get pages, `bytes_max` limits only the edit.
    fn packed_bytes_max(&mut self, of_type: CollectionType, growth: usize, bytes_max: usize) -> Result<usize, Stop> {
        let has_field_expiries = self.expiry_summary()?.is_some();
        let pagination = self.pagination().filter(|_| growth <= bytes_max);
        Ok(pagination.map_or(0, |pagination| pagination.pageable_bytes_max(of_type, has_field_expiries)).max(bytes_max))
    }

    /// Replaces a pending packed collection by a draft tree.
    pub(super) fn unpack(&mut self, build: impl FnOnce(&[u8]) -> DraftTree) {
        if let Change::Set { value: value @ NewValue::Collection(_), .. } = &mut self.change {
            *value = NewValue::DraftTree(Box::new(build(value.bytes(&[]))));
        }
    }

    /// Packs a draft tree, at the end of its transaction or script.
    pub(super) fn pack(&mut self) {
        if let Change::Set { value, .. } = &mut self.change
            && let NewValue::DraftTree(draft) = value
        {
            *value = NewValue::Collection(draft.pack());
        }
    }

    fn edit_tree(&mut self, plan: EditPlan, expires_at_ms: u64) -> Result<Editor<'_>, Stop> {
        let EditPlan { of_type, growth, bytes_max, .. } = plan;
        let mut header = match self.read()? {
            Some(Content::Tree(tree)) if tree.of_type() == of_type && tree.is_stream() == plan.is_stream => {
                tree.root_header()
            }
            Some(Content::Stored(stored)) => return Err(wrong_type(stored)),
            _ => return Err(WRONG_TYPE.into()),
        };
        if self.draft_tree().is_some() {
            let packed_bytes_max = self.packed_bytes_max(of_type, growth, bytes_max)?;
            let tree = self.draft_tree().and_then(|draft| draft.edit(growth, plan.needs_room, packed_bytes_max));
            return tree.map(Editor::Paged).ok_or_else(|| plan.too_large());
        }
        let open = self.tree().expect("it was just opened");
        if !plan.is_rewrite && open.lacks_segments() {
            // A writer writes the log back, and needs all of it for that.
            return Err(Missing(open.wanted_segments()).into());
        }
        if growth > 0 {
            open.reserve(growth, plan.needs_room, bytes_max)?;
        }
        value::set_only_removes(&mut header, !plan.needs_room);
        self.apply(Change::Set { value: NewValue::Tree(header), expires_at_ms }, &[]);
        Ok(Editor::Paged(&mut self.tree().expect("it was just opened").tree))
    }

    /// Has the key's tree written, even without edits. `None` if the key has no tree.
    pub(crate) fn rewrite_tree(&mut self) -> Result<Option<&mut Tree>, Stop> {
        let Some(Content::Tree(tree)) = self.content()? else { return Ok(None) };
        let plan = EditPlan {
            of_type: tree.of_type(),
            is_stream: tree.is_stream(),
            growth: 0,
            needs_room: false,
            is_rewrite: true,
            bytes_max: 0,
        };
        let Editor::Paged(tree) = self.edit_as(plan)? else { unreachable!("the key has a tree") };
        Ok(Some(tree))
    }

    /// Makes a new expiry of a tree a commit like any other write, so that WATCH sees it.
    #[inline]
    pub(super) fn commit_expiry_of_tree(&mut self) -> Result<(), Stop> {
        if matches!(self.change, Change::Expiry(_)) { self.rewrite_tree().map(drop) } else { Ok(()) }
    }

    /// Replaces a tree that has lost its last element by an empty packed collection. The sweeper frees its pages.
    #[inline(always)]
    pub(crate) fn close_empty_tree(&mut self) {
        if let Change::Set { value: value @ NewValue::Tree(_), .. } = &mut self.change
            && let Some(open) = self.source.tree().filter(|open| open.tree.is_empty())
        {
            *value = NewValue::emptied(open.tree.of_type());
        }
    }

    /// Replaces the key, whatever it holds, by a collection. An empty one deletes the key.
    pub(super) fn set_to_collection(&mut self, packed: Vec<u8>, bytes_max: usize) -> Result<(), Stop> {
        let collection = value::collection_of(&packed).expect("the command has packed it");
        self.change = match collection.is_empty() {
            true => Change::Delete,
            false if packed.len() > bytes_max => return Err(too_large(value::type_name(&packed), bytes_max)),
            false => Change::Set { value: NewValue::Collection(packed), expires_at_ms: self.default_expiry_ms },
        };
        Ok(())
    }

    /// Replaces the key, whatever it holds, by a string.
    pub(super) fn set_to_string(&mut self, string: Computed) {
        let stored = value::escaped(&string).map_or(string, Computed::from_vec);
        self.change = Change::Set { value: NewValue::Copied(stored), expires_at_ms: self.default_expiry_ms };
    }

    /// The key's metadata. Unlike [`Draft::string`] it seldom needs the disk.
    #[inline]
    pub(crate) fn describe(&mut self) -> Result<Option<Metadata>, Stop> {
        let metadata = self.metadata()?;
        self.was_found = Some(metadata.is_some());
        Ok(metadata)
    }

    /// Sets the key to the argument at an index. The expiry is 0 for never, or `None` for the keyspace's default. An
    /// expiry in the past deletes the key instead.
    #[inline]
    pub(crate) fn set_to_argument(&mut self, index: usize, expires_at_ms: Option<u64>) {
        let expires_at_ms = expires_at_ms.unwrap_or(self.default_expiry_ms);
        self.change = match has_expired(expires_at_ms, self.now_ms) {
            true => Change::Delete,
            false => {
                let escaped = value::escaped(self.args[index]).map(|stored| NewValue::Copied(stored.into()));
                Change::Set { value: escaped.unwrap_or(NewValue::Argument(index)), expires_at_ms }
            }
        };
    }

    /// Replaces the string by one that `compute` derives from it. The expiry stays; a new key gets the default.
    #[inline]
    pub(crate) fn update(&mut self, compute: impl FnOnce(Option<&[u8]>) -> Result<Computed, Stop>) -> Result<(), Stop> {
        let default_expiry_ms = self.default_expiry_ms;
        let old = self.value()?;
        let expires_at_ms = old.map_or(default_expiry_ms, |old| old.expires_at_ms);
        let mut buffer = None;
        let bytes = compute(old.map(|old| string_of(old.bytes, &mut buffer)).transpose()?)?;
        let bytes = value::escaped(&bytes).map_or(bytes, Computed::from_vec);
        self.apply(Change::Set { value: NewValue::Derived(bytes), expires_at_ms }, &[]);
        Ok(())
    }

    /// Edits the key's string, padded with zeros to `length`. The edit may be in place, so the command must not fail
    /// afterwards.
    pub(crate) fn edit_string(
        &mut self,
        length: usize,
        edit: impl FnOnce(&mut [u8]) -> Result<(), Stop>,
    ) -> Result<(), Stop> {
        if self.change == Change::None
            && let Some(pending) = self.source.pending_string()
        {
            self.is_edited = true;
            pending.resize(length.max(pending.len()), 0);
            edit(pending).expect("an edit only writes its reply");
            if let Some(escaped) = value::escaped(pending) {
                *pending = Computed::from_vec(escaped);
            }
            return Ok(());
        }
        self.update(|old| {
            let mut new = padded(old.unwrap_or_default(), length);
            edit(&mut new).map(|()| new)
        })
    }

    /// Sets the expiry of a record that exists, 0 for never. An expiry in the past deletes the key. A key that may hold a
    /// hash needs [`Draft::set_key_expiry`].
    pub(crate) fn set_expiry(&mut self, expires_at_ms: u64) {
        match &mut self.change {
            _ if has_expired(expires_at_ms, self.now_ms) => self.delete(),
            Change::None | Change::Expiry(_) => self.change = Change::Expiry(expires_at_ms),
            Change::Set { expires_at_ms: expiry, .. } => *expiry = expires_at_ms,
            Change::Delete | Change::SetAndDelete => unreachable!("a deleted key gets no expiry"),
        }
    }

    pub(crate) fn delete(&mut self) {
        self.change = match self.change {
            _ if mutated(Mutation::SetAndDeleteLeavesNoTrace) => Change::Delete,
            Change::Set { .. } | Change::SetAndDelete => Change::SetAndDelete,
            Change::None | Change::Expiry(_) | Change::Delete => Change::Delete,
        };
    }

    /// As [`Draft::delete`], but a collection stays as an empty one, which keeps its receipts and marks.
    pub(super) fn clear(&mut self) -> Result<(), Stop> {
        match self.value()?.map(|old| (TypedValue::of(old.bytes).collection_type(), old.expires_at_ms)) {
            Some((Some(of_type), expires_at_ms)) => {
                self.change = Change::Set { value: NewValue::emptied(of_type), expires_at_ms }
            }
            _ => self.delete(),
        }
        Ok(())
    }

    /// Drops the pending change.
    pub(crate) fn discard(&mut self) {
        self.is_edited = false;
        self.change = Change::None;
    }

    /// Adds the change of a command with these arguments, which has run with this draft as its source.
    #[inline]
    pub(crate) fn apply(&mut self, change: Change, args: Args<'_>) {
        let is_replaced =
            !matches!(self.change, Change::None | Change::Expiry(_) | Change::Set { value: NewValue::Derived(_), .. });
        match change {
            Change::None => {}
            Change::Expiry(expires_at_ms) => self.set_expiry(expires_at_ms),
            Change::Delete => self.delete(),
            Change::SetAndDelete => self.change = Change::SetAndDelete,
            Change::Set { value, expires_at_ms } => {
                let value = match value {
                    NewValue::Argument(index) => NewValue::Copied(Computed::from_slice(args[index])),
                    NewValue::Derived(bytes) if is_replaced => NewValue::Copied(bytes),
                    mut new @ (NewValue::Collection(_) | NewValue::Tree(_) | NewValue::DraftTree(_)) => {
                        // A script edits a copy, which does not know that earlier commands have added elements.
                        if matches!(&self.change, Change::Set { value: old, .. } if !value::only_removes(old.bytes(self.args)))
                        {
                            new.note_growth();
                        }
                        new
                    }
                    owned => owned,
                };
                self.change = Change::Set { value, expires_at_ms };
            }
        }
    }

    pub(super) fn change(&self) -> &Change {
        &self.change
    }

    pub(super) fn is_changed(&self) -> bool {
        self.is_edited || self.change != Change::None
    }

    /// Whether the key existed when the command read it; `None` if it has not read it.
    #[inline]
    pub(super) fn was_found(&self) -> Option<bool> {
        self.was_found
    }

    #[inline]
    pub(crate) fn into_change(self) -> Change {
        self.change
    }
}

impl Source for Draft<'_> {
    #[inline]
    fn value(&mut self) -> Result<Option<Value<'_>>, Stop> {
        Ok(match self.change {
            Change::None => self.source.value()?,
            Change::Expiry(expires_at_ms) => self.source.bytes()?.map(|bytes| Value { bytes, expires_at_ms }),
            Change::Set { ref value, expires_at_ms } => {
                Some(Value { bytes: value.bytes(self.args), expires_at_ms }).filter(|new| !value::is_hidden(new.bytes))
            }
            Change::Delete | Change::SetAndDelete => None,
        })
    }

    #[inline]
    fn metadata(&mut self) -> Result<Option<Metadata>, Stop> {
        Ok(match self.change {
            Change::None => self.source.metadata()?,
            Change::Expiry(expires_at_ms) => {
                self.source.metadata()?.map(|old| Metadata::new(expires_at_ms, old.record_bytes))
            }
            Change::Set { expires_at_ms, .. } => self.bytes()?.map(|new| Metadata::new(expires_at_ms, new.len())),
            Change::Delete | Change::SetAndDelete => None,
        })
    }

    fn version(&mut self) -> Result<Version, Stop> {
        // A round folds deferred writes into a tree before its commands run.
        assert!(self.change == Change::None || self.source.tree().is_some(), "a pending change has no version");
        self.source.version()
    }

    fn rivals(&mut self) -> Result<SiblingValues, Stop> {
        if self.change == Change::None { self.source.rivals() } else { Ok(SiblingValues::default()) }
    }

    #[inline]
    fn pending_collection(&mut self) -> Option<&mut Vec<u8>> {
        self.change.pending_collection()
    }

    fn draft_tree(&mut self) -> Option<&mut DraftTree> {
        match &mut self.change {
            Change::Set { value: NewValue::DraftTree(draft), .. } => Some(draft),
            Change::None | Change::Expiry(_) => self.source.draft_tree(),
            _ => None,
        }
    }

    fn pending_string(&mut self) -> Option<&mut Computed> {
        self.change.pending_string()
    }

    fn pagination(&self) -> Option<Pagination> {
        self.source.pagination()
    }

    #[inline]
    fn content(&mut self) -> Result<Option<Content<'_>>, Stop> {
        content_after(&self.change, self.args, self.source)
    }

    #[inline]
    fn tree(&mut self) -> Option<&mut OpenTree> {
        self.source.tree()
    }

    fn load_pages(&mut self, missing: Missing) {
        self.source.load_pages(missing);
    }

    fn close_tree(&mut self) {
        self.source.close_tree();
    }
}

/// A key's stored value after the change of a command with these arguments.
#[inline(always)]
fn stored_after<'v>(change: &'v Change, args: Args<'v>, source: &'v mut dyn Source) -> Result<Option<&'v [u8]>, Stop> {
    Ok(match change {
        Change::None | Change::Expiry(_) => source.bytes()?,
        Change::Set { value, .. } => Some(value.bytes(args)).filter(|bytes| !value::is_hidden(bytes)),
        Change::Delete | Change::SetAndDelete => None,
    })
}

/// A key's content after the change of a command with these arguments.
#[inline]
pub(super) fn content_after<'v>(
    change: &'v Change,
    args: Args<'v>,
    source: &'v mut dyn Source,
) -> Result<Option<Content<'v>>, Stop> {
    match change {
        Change::None | Change::Expiry(_) | Change::Set { value: NewValue::Tree(_), .. } => source.content(),
        Change::Set { value: NewValue::DraftTree(draft), .. } => {
            Ok((!draft.tree.is_empty()).then_some(Content::Tree(&draft.tree)))
        }
        Change::Set { value, .. } => {
            Ok(Some(value.bytes(args)).filter(|bytes| !value::is_hidden(bytes)).map(Content::Stored))
        }
        Change::Delete | Change::SetAndDelete => Ok(None),
    }
}

#[cold]
fn too_large(name: &str, bytes_max: usize) -> Stop {
    format!("ERR this write of the {name} would exceed {bytes_max} bytes (proto-max-bulk-len); nothing was changed: add fewer elements at once").into()
}
