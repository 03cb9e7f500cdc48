//! A node of a stream: a base id of 16 bytes, and a listpack of some entries.
//!
//! ```text
//! listpack  live │ deleted │ n │ field*n │ 0 │ entry*
//! entry     flags │ ms │ sequence │ value*n │ elements                  with the node's fields
//!           flags │ ms │ sequence │ m │ (field │ value)*m │ elements
//! ```
//!
//! Each half of an id is the wrapping difference to the base's. `elements` counts the entry's other elements.

use std::io;

use super::{Id, Item, halves, id};
use crate::packed::Element;
use crate::packed::listpack::{Elements, ListpackWriter};

const DELETED: i64 = 1;
const SAME_FIELDS: i64 = 2;
/// The flags and the id.
const LEADING_ELEMENTS: usize = 3;

/// Encodes at least one entry. `None` if they exceed a listpack.
pub(super) fn encode(entries: &[(Id, Vec<Vec<u8>>)]) -> Option<Vec<u8>> {
    let (base, first) = &entries[0];
    let mut out = ListpackWriter::after(&base.to_be_bytes());
    out.integer(entries.len() as i64);
    out.integer(0);
    out.integer(first.len() as i64 / 2);
    first.iter().step_by(2).for_each(|field| out.string(field));
    out.integer(0);
    for (id, words) in entries {
        let has_same_fields = words.iter().step_by(2).eq(first.iter().step_by(2));
        out.integer(if has_same_fields { SAME_FIELDS } else { 0 });
        for (half, base) in halves(*id).into_iter().zip(halves(*base)) {
            out.integer(half.wrapping_sub(base).cast_signed());
        }
        if has_same_fields {
            words.iter().skip(1).step_by(2).for_each(|value| out.string(value));
        } else {
            out.integer(words.len() as i64 / 2);
            words.iter().for_each(|word| out.string(word));
        }
        out.integer(element_count(words.len() / 2, has_same_fields) as i64);
    }
    out.finish()
}

fn element_count(fields: usize, has_same_fields: bool) -> usize {
    LEADING_ELEMENTS + if has_same_fields { fields } else { 1 + 2 * fields }
}

/// Decodes the result of [`encode`].
pub(super) fn entries(node: &[u8]) -> io::Result<Vec<Item>> {
    let mut entries = Vec::new();
    let walked = node.split_first_chunk().and_then(|(base, listpack)| {
        walk(Id::from_be_bytes(*base), listpack, |id, words| entries.push(Item::Entry(id, words.to_vec())))
    });
    walked.map(|()| entries).ok_or_else(|| io::Error::other("the temporary file for a large stream is damaged"))
}

/// The fields and values of an entry, in turn. They are not copied yet, since all entries may share a long field.
#[derive(Clone, Copy)]
pub(super) struct Words<'a> {
    shared_fields: Option<Elements<'a>>,
    own: Elements<'a>,
    fields: usize,
}

impl<'a> Words<'a> {
    pub(super) fn iter(mut self) -> impl Iterator<Item = Element<'a>> {
        (0..2 * self.fields).map_while(move |at| match &mut self.shared_fields {
            Some(fields) if at % 2 == 0 => fields.element(),
            _ => self.own.element(),
        })
    }

    pub(super) fn to_vec(self) -> Vec<Vec<u8>> {
        self.iter().map(Element::to_vec).collect()
    }
}

/// Shows the entries that are not deleted. Returns `None` if the bytes are malformed, possibly after some visits.
pub(super) fn walk<'a>(base: Id, listpack: &'a [u8], mut visit: impl FnMut(Id, Words<'a>)) -> Option<()> {
    let mut elements = Elements::of(listpack)?;
    let (mut live, mut deleted, shared_count) = (elements.count()?, elements.count()?, elements.count()?);
    let shared_fields = elements;
    elements.skip(shared_count)?;
    elements.integer().filter(|end| *end == 0)?;
    while live > 0 || deleted > 0 {
        let flags = elements.integer()?;
        let [ms, sequence] = halves(base);
        let id = id(ms.wrapping_add_signed(elements.integer()?), sequence.wrapping_add_signed(elements.integer()?));
        let has_same_fields = flags & SAME_FIELDS != 0;
        let fields = if has_same_fields { shared_count } else { elements.count()? };
        let words = Words { shared_fields: has_same_fields.then_some(shared_fields), own: elements, fields };
        elements.skip(if has_same_fields { fields } else { fields.checked_mul(2)? })?;
        elements.count().filter(|count| *count == element_count(fields, has_same_fields))?;
        if flags & DELETED == 0 {
            live = live.checked_sub(1)?;
            visit(id, words);
        } else {
            deleted = deleted.checked_sub(1)?;
        }
    }
    elements.element().is_none().then_some(())
}
