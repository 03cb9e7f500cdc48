//! The stored form of a redo record: the new records of a transaction on several cores of a standalone node.
//!
//! ```text
//! name   MARK 8 │ 0x83 │ partition u16 │ slot u32                               `MARK` as in `Database`
//! chunk  marker 8 │ type 9 │ flags │ id u64 │ index u32 │ count u32 │ bytes
//! ```
//!
//! A redo record is the bytes of its chunks, in order. They are in one partition, and have the same id.
//!
//! Invariant: a redo record counts only if all its chunks are there.

use std::collections::BTreeMap;

use annulus_base::bytes::Reader;

use super::{MARKER, ONLY_REMOVED, REDO_TYPE};
use crate::database::MARK;

const NAME_KIND: u8 = 0x83;

/// A piece of a redo record.
#[derive(Debug, Clone, Copy)]
pub struct RedoChunk<'a> {
    id: u64,
    index: u32,
    count: u32,
    bytes: &'a [u8],
}

impl<'a> RedoChunk<'a> {
    /// The expiry of every chunk, in the year 9999. It tells a chunk from other pinned versions without a disk read.
    pub const EXPIRES_AT_MS: u64 = 253_402_300_799_002;

    /// The stored name of a slot. Slots are reused, so their tombstones do not accumulate.
    #[must_use]
    pub fn name(partition: u16, slot: u32) -> Vec<u8> {
        [&MARK[..], &[NAME_KIND], &partition.to_le_bytes(), &slot.to_le_bytes()].concat()
    }

    /// The slot that a stored name stands for.
    #[must_use]
    pub fn slot_of(name: &[u8]) -> Option<u32> {
        let [NAME_KIND, _, _, slot @ ..] = name.strip_prefix(&MARK)? else { return None };
        slot.try_into().ok().map(u32::from_le_bytes)
    }

    /// The chunk of a redo record with this index, if there are so many.
    #[must_use]
    pub fn cut(id: u64, redo: &'a [u8], chunk_bytes: usize, index: usize) -> Option<Self> {
        let count = u32::try_from(redo.len().div_ceil(chunk_bytes)).expect("a transaction's size is limited");
        redo.chunks(chunk_bytes).nth(index).map(|bytes| Self { id, index: index as u32, count, bytes })
    }

    /// The redo records that are whole, given chunks with their partitions.
    pub fn join(chunks: impl Iterator<Item = (u16, Self)>) -> Vec<Vec<u8>> {
        let mut records: BTreeMap<_, BTreeMap<u32, &[u8]>> = BTreeMap::new();
        for (partition, chunk) in chunks {
            records.entry((partition, chunk.id, chunk.count)).or_default().insert(chunk.index, chunk.bytes);
        }
        let whole = records.into_iter().filter(|((.., count), chunks)| chunks.len() == *count as usize);
        whole.map(|(_, chunks)| Vec::from_iter(chunks.into_values()).concat()).collect()
    }

    /// The stored value. A full disk takes it like a delete.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let (id, index, count) = (self.id.to_le_bytes(), self.index.to_le_bytes(), self.count.to_le_bytes());
        [&MARKER[..], &[REDO_TYPE, ONLY_REMOVED], &id, &index, &count, self.bytes].concat()
    }

    /// Parses a stored value.
    #[must_use]
    pub fn decode(stored: &'a [u8]) -> Option<Self> {
        let mut reader = Reader::new(stored.strip_prefix(&MARKER)?.strip_prefix(&[REDO_TYPE, ONLY_REMOVED])?);
        let (id, index, count) = (reader.u64().ok()?, reader.u32().ok()?, reader.u32().ok()?);
        (index < count).then(|| Self { id, index, count, bytes: reader.rest() })
    }

    /// The id of its redo record.
    #[must_use]
    pub fn id(&self) -> u64 {
        self.id
    }

    /// Its index, and the number of chunks.
    #[must_use]
    pub fn position(&self) -> (u32, u32) {
        (self.index, self.count)
    }

    /// Its bytes of the redo record.
    #[must_use]
    pub fn bytes(&self) -> &'a [u8] {
        self.bytes
    }
}
