//! The effect of commands on their key, before the executor writes it.

use annulus_object::value::tree::RootHeader;
use annulus_object::value::{self, Collection, CollectionType, TypedValue};

use super::Computed;
use crate::commands::Args;
use crate::commands::draft_tree::DraftTree;

/// The bytes of a new value.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum NewValue {
    /// The command's argument at this index, which saves a copy.
    Argument(usize),
    /// Bytes that replace the value.
    Copied(Computed),
    /// Bytes that the command computed from the stored value.
    Derived(Computed),
    /// A collection without sections. If it is empty, the key counts as deleted.
    Collection(Vec<u8>),
    /// The source's open tree, which is not empty. The executor encodes its root; these are the first bytes.
    Tree(RootHeader),
    /// A large collection within a transaction or a script. The executor never gets one.
    DraftTree(Box<DraftTree>),
}

impl NewValue {
    /// A collection that has lost all its elements.
    pub(super) fn emptied(of_type: CollectionType) -> Self {
        let mut empty = Collection::empty(of_type).packed().to_vec();
        value::set_only_removes(&mut empty, true);
        Self::Collection(empty)
    }

    /// Records that a collection has gained elements, unless it has lost them all again.
    pub(super) fn note_growth(&mut self) {
        match self {
            Self::Collection(packed) if !value::is_hidden(packed) => value::set_only_removes(packed, false),
            Self::Tree(header) => value::set_only_removes(header, false),
            Self::DraftTree(draft) if !draft.tree.is_empty() => draft.note_growth(),
            _ => {}
        }
    }

    /// `args` are those of the command that made the change.
    #[inline]
    pub(crate) fn bytes<'a>(&'a self, args: Args<'a>) -> &'a [u8] {
        match self {
            Self::Argument(index) => args[*index],
            Self::Copied(bytes) | Self::Derived(bytes) => bytes,
            Self::Collection(packed) => packed,
            Self::Tree(header) => header,
            Self::DraftTree(draft) => draft.header(),
        }
    }
}

/// The effect of one or more commands on their key. Its expiry is 0 for never, or lies in the future.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) enum Change {
    #[default]
    None,
    /// The stored value gets this expiry.
    Expiry(u64),
    Set {
        value: NewValue,
        expires_at_ms: u64,
    },
    Delete,
    /// A delete after a new value. WATCH must see it, even if the stored key is absent.
    SetAndDelete,
}

impl Change {
    /// See [`super::Source::pending_collection`].
    #[inline]
    pub(crate) fn pending_collection(&mut self) -> Option<&mut Vec<u8>> {
        match self {
            Self::Set { value: NewValue::Collection(packed), .. } if !value::is_hidden(packed) => Some(packed),
            _ => None,
        }
    }

    /// See [`super::Source::pending_string`].
    pub(crate) fn pending_string(&mut self) -> Option<&mut Computed> {
        match self {
            Self::Set { value: NewValue::Copied(bytes) | NewValue::Derived(bytes), .. } => {
                Some(bytes).filter(|bytes| !value::is_typed(bytes))
            }
            _ => None,
        }
    }

    /// The length of the value that it holds. One that is still a command's argument counts as 0.
    #[inline(always)]
    pub(crate) fn value_bytes(&self) -> usize {
        match self {
            Self::Set { value: NewValue::Copied(bytes) | NewValue::Derived(bytes), .. } => bytes.len(),
            Self::Set { value: NewValue::Collection(packed), .. } => packed.len(),
            _ => 0,
        }
    }

    /// The collection that it writes.
    #[inline(always)]
    pub(crate) fn collection(&self) -> Option<Collection<'_>> {
        match self {
            Self::Set { value: NewValue::Collection(packed), .. } => value::collection_of(packed),
            _ => None,
        }
    }

    /// Whether it writes the source's open tree.
    #[inline]
    pub(crate) fn is_of_tree(&self) -> bool {
        matches!(self, Self::Set { value: NewValue::Tree(_), .. })
    }

    /// The type of the collection that it writes, packed or paged.
    #[inline]
    pub(crate) fn collection_type(&self) -> Option<CollectionType> {
        match self {
            Self::Set { value: value @ (NewValue::Collection(_) | NewValue::Tree(_)), .. } => {
                TypedValue::of(value.bytes(&[])).collection_type()
            }
            _ => None,
        }
    }
}
