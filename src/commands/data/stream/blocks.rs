//! The blocks in which `~` trims. They are not stored, but have the sizes of the nodes in which Redis keeps a stream.

use std::ops::Range;

use annulus_object::value::stream::{Entry, Stream};
use annulus_object::value::tree::Missing;

use crate::commands::data::parse_integer;
use crate::commands::elements::End;

/// Redis' default of `stream-node-max-bytes`.
const BLOCK_BYTES: usize = 4096;
/// The oldest entries show whether blocks end at their number of entries, which needs no further reading.
const SAMPLED: usize = 4;
/// A trim of more entries estimates their sizes, so that it need not read them.
const MEASURED_MAX: usize = 1024;
/// The bytes of a node beside its entries and the first one's field names, and those of an entry beside its id and strings.
const NODE_OVERHEAD_BYTES: usize = 15;
const ENTRY_OVERHEAD_BYTES: usize = 4;

/// How many of the first `count` entries fill whole blocks. A further entry follows them.
#[inline]
pub(super) fn in_whole_blocks(
    stream: Stream<'_>,
    entries: Range<usize>,
    count: usize,
    entries_max: usize,
) -> Result<usize, Missing> {
    let sample = End::Front.take(SAMPLED, entries.clone());
    let sample_bytes: usize = stream.elements().range(sample.clone())?.map(|entry| entry.label.len()).sum();
    let block = (BLOCK_BYTES * sample.len() / sample_bytes.max(1)).min(entries_max).max(1);
    if block < entries_max && count <= MEASURED_MAX {
        return measure(stream, entries.start..entries.end.min(entries.start + count + 1), entries_max);
    }
    // Blocks count from the first entry that the stream ever had.
    let removed = stream.header()?.entries_added.saturating_sub(entries.len() as u64) as usize;
    Ok(count.saturating_sub((removed % block + count) % block))
}

/// The number of entries before the last one that begins a block. The first one begins one.
fn measure(stream: Stream<'_>, ranks: Range<usize>, entries_max: usize) -> Result<usize, Missing> {
    let mut start = 0;
    let mut first = Entry::default();
    let mut bytes = 0;
    for (index, entry) in stream.elements().range(ranks)?.map(Entry::of).enumerate() {
        let string_bytes: usize = entry.strings().map(<[u8]>::len).sum();
        if index == 0 || bytes + string_bytes >= BLOCK_BYTES || index - start >= entries_max {
            start = index;
            first = entry;
            bytes = NODE_OVERHEAD_BYTES + entry.strings().step_by(2).map(listpack_bytes).sum::<usize>();
        }
        bytes += bytes_in_node(entry, first);
    }
    Ok(start)
}

/// An entry is stored relative to the first one of its node, and without field names if it has the same.
fn bytes_in_node(entry: Entry<'_>, first: Entry<'_>) -> usize {
    let id_bytes = integer_bytes(entry.id.ms().abs_diff(first.id.ms()))
        + integer_bytes(entry.id.sequence().abs_diff(first.id.sequence()));
    let string_bytes: usize = if entry.strings().step_by(2).eq(first.strings().step_by(2)) {
        entry.strings().skip(1).step_by(2).map(listpack_bytes).sum()
    } else {
        integer_bytes(0) + entry.strings().map(listpack_bytes).sum::<usize>()
    };
    ENTRY_OVERHEAD_BYTES + id_bytes + string_bytes
}

fn listpack_bytes(string: &[u8]) -> usize {
    match parse_integer(string) {
        Some(number) => integer_bytes(number.unsigned_abs()),
        None if string.len() < 64 => string.len() + 2,
        None if string.len() < 126 => string.len() + 3,
        None => string.len() + 4,
    }
}

fn integer_bytes(magnitude: u64) -> usize {
    match magnitude.checked_ilog2().unwrap_or(0) {
        0..7 => 2,
        7..12 => 3,
        12..15 => 4,
        15..23 => 5,
        23..31 => 6,
        _ => 10,
    }
}
