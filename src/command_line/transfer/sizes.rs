//! How a node counts a collection against `proto-max-bulk-len`, so that an import takes what a node has stored.
//!
//! A write is charged for its arguments, which is some bytes more than its elements then take. A collection with pages
//! limits only each write. One without pages, such as a cart, limits its own size together with the write.

use std::ops::Range;

use annulus_object::value::field_expiry::Field;
use annulus_object::value::{Collection, CollectionType, Element};
use annulus_rdb::Value;

/// A stream's part takes at most so much beside its only item.
const STREAM_PART_BYTES: usize = 90;

/// The sizes of one element.
#[derive(Debug, Clone, Copy)]
pub(super) struct ElementSize {
    /// What the command that adds it is charged.
    pub(super) charged: usize,
    /// What it takes in a collection without pages.
    packed: usize,
}

/// The shortest text that a node reads as this score.
pub(super) fn score_text(score: f64) -> String {
    std::cmp::min_by_key(format!("{score}"), format!("{score:e}"), String::len)
}

/// The sizes of a collection's elements; none for a string or a stream.
pub(super) fn of_elements(value: &Value) -> Vec<ElementSize> {
    const OVERHEAD: usize = Element::OVERHEAD_BYTES;
    // Each element has an end offset. Outside a list it also has a fingerprint, and a field has its length.
    const END: usize = 4;
    let size = |charged, packed| ElementSize { charged, packed };
    let packed_field =
        |label: &[u8], stored: usize| END + 1 + (label.len() | 1).ilog2() as usize / 7 + 1 + label.len() + stored;
    match value {
        Value::String(_) | Value::Stream(_) => Vec::new(),
        Value::List(labels) => labels.iter().map(|label| size(label.len() + OVERHEAD, END + label.len())).collect(),
        Value::Set(labels) => labels.iter().map(|label| size(label.len() + OVERHEAD, END + 1 + label.len())).collect(),
        Value::SortedSet(members) => {
            let of_member = |(label, score): &(Vec<u8>, f64)| {
                size(label.len() + score_text(*score).len() + 2 * OVERHEAD, END + 1 + size_of::<f64>() + label.len())
            };
            members.iter().map(of_member).collect()
        }
        Value::Hash(fields) => {
            let of_field = |(label, value): &(Vec<u8>, Vec<u8>)| {
                let stored = Field::new(value, 0).encode().len();
                size(label.len() + value.len() + 2 * OVERHEAD, packed_field(label, stored))
            };
            fields.iter().map(of_field).collect()
        }
        Value::ExpiringHash(fields) => {
            let of_field = |(label, value, expiry): &annulus_rdb::ExpiringField| {
                let stored = Field::new(value, expiry.unwrap_or(0)).encode().len();
                // The index of expiries has the name again.
                let names = 1 + usize::from(expiry.is_some());
                size(names * (label.len() + OVERHEAD) + stored, packed_field(label, stored))
            };
            fields.iter().map(of_field).collect()
        }
    }
}

fn header_bytes() -> usize {
    Collection::empty(CollectionType::Hash).packed().len()
}

fn packed_bytes(sizes: &[ElementSize]) -> usize {
    header_bytes() + sizes.iter().map(|size| size.packed).sum::<usize>()
}

/// Whether one of the ways to write a value stays within the limit.
pub(super) fn can_write(value: &Value, bytes_max: usize) -> bool {
    match value {
        Value::String(string) => string.len() <= bytes_max,
        Value::Stream(stream) => stream.item_bytes_max() + STREAM_PART_BYTES <= bytes_max,
        _ => fits_in_parts(value, bytes_max) || fits_whole(value, bytes_max),
    }
}

/// Whether each element can be added to a collection that may get pages. A sorted set with pages has each member twice,
/// so only the member that creates it may take more than half of the limit.
pub(super) fn fits_in_parts(value: &Value, bytes_max: usize) -> bool {
    let sizes = of_elements(value);
    let count_above = |bytes: usize| sizes.iter().filter(|size| size.charged > bytes).count();
    count_above(bytes_max) == 0 && (!matches!(value, Value::SortedSet(_)) || count_above(bytes_max / 2) <= 1)
}

/// Whether the parts of [`split_for_packed`] can all be added to a collection without pages.
pub(super) fn fits_in_packed_parts(value: &Value, bytes_max: usize) -> bool {
    let sizes = of_elements(value);
    let excess = sizes.iter().map(|size| size.charged.saturating_sub(size.packed)).max().unwrap_or(0);
    packed_bytes(&sizes) + excess <= bytes_max
}

/// Whether one RESTORE takes a collection.
pub(super) fn fits_whole(value: &Value, bytes_max: usize) -> bool {
    packed_bytes(&of_elements(value)) <= bytes_max && annulus_rdb::dump(value).len() <= bytes_max
}

/// Halves the last parts of a collection that is just within the limit, until each fits beside those before it.
pub(super) fn split_for_packed(parts: Vec<Range<usize>>, sizes: &[ElementSize], bytes_max: usize) -> Vec<Range<usize>> {
    if packed_bytes(sizes) > bytes_max {
        return parts;
    }
    let mut pending: Vec<_> = parts.into_iter().rev().collect();
    let mut fitting = Vec::new();
    let mut stored = header_bytes();
    while let Some(part) = pending.pop() {
        let elements = &sizes[part.clone()];
        if part.len() > 1 && stored + elements.iter().map(|size| size.charged).sum::<usize>() > bytes_max {
            let middle = part.start + part.len() / 2;
            pending.extend([middle..part.end, part.start..middle]);
        } else {
            stored += elements.iter().map(|size| size.packed).sum::<usize>();
            fitting.push(part);
        }
    }
    fitting
}

#[cfg(test)]
mod tests {
    use annulus_object::value::pack;

    use super::*;

    #[test]
    fn packed_sizes_are_those_of_a_node() {
        let labels: Vec<Vec<u8>> = [0, 1, 127, 128, 20_000].map(|bytes| vec![b'x'; bytes]).into();
        let score = 1f64.to_le_bytes();
        let paired = labels.iter().cloned();
        let values = [
            (Value::List(labels.clone()), CollectionType::List, &[][..]),
            (Value::Set(labels.clone()), CollectionType::Set, &[]),
            (Value::Hash(paired.clone().map(|label| (label, b"v".to_vec())).collect()), CollectionType::Hash, b"v"),
            (Value::SortedSet(paired.map(|label| (label, 1.0)).collect()), CollectionType::SortedSet, &score),
        ];
        for (collection, of_type, value) in values {
            let packed = pack(of_type, labels.iter().map(|label| Element { label, value }));
            assert_eq!(packed_bytes(&of_elements(&collection)), packed.len(), "{of_type:?}");
        }
    }
}
