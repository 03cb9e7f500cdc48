//! A draft's stream. It has the layout of a list, and counts as a type of its own.

use annulus_object::value::stream::{self, Stream};
use annulus_object::value::{Collection, CollectionType, Elements, TypedValue};

use super::{Content, Draft, EditPlan, wrong_type};
use crate::commands::call::{Stop, WRONG_TYPE};
use crate::commands::paged::Editor;

/// As [`super::collection_of`], for a stream.
#[inline]
pub(super) fn packed_stream_of(stored: Option<&[u8]>) -> Result<Collection<'_>, Stop> {
    let Some(stored) = stored else { return Ok(stream::absent()) };
    match TypedValue::of(stored) {
        TypedValue::Collection(collection) if collection.is_stream() => Ok(collection),
        _ => Err(wrong_type(stored)),
    }
}

impl Draft<'_> {
    /// The key's stream, which may not exist.
    #[inline]
    pub(crate) fn stream(&mut self) -> Result<Stream<'_>, Stop> {
        Ok(Stream::new(match self.read()? {
            None => Elements::Packed(stream::absent()),
            Some(Content::Stored(stored)) => Elements::Packed(packed_stream_of(Some(stored))?),
            Some(Content::Tree(tree)) if tree.is_stream() => Elements::Paged(tree),
            Some(Content::Tree(_)) => return Err(WRONG_TYPE.into()),
        }))
    }

    /// As [`Draft::edit`], for a stream. Without `needs_room` a full node takes the write like a removal.
    #[inline]
    pub(crate) fn edit_stream(
        &mut self,
        growth: usize,
        needs_room: bool,
        bytes_max: usize,
    ) -> Result<Editor<'_>, Stop> {
        self.edit_as(EditPlan {
            of_type: CollectionType::List,
            is_stream: true,
            growth,
            needs_room,
            is_rewrite: false,
            bytes_max,
        })
    }
}
