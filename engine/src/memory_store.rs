//! The record store for memory durability. Records are numbered, and the index holds the number instead of a file
//! location.
//!
//! The header would be a third of a typical record, and the index has nearly all of its fields. So a short single-value
//! record is stored in a cell without its header, which is rebuilt on reads. Other records are stored in full, each in
//! its own allocation. A cache keeps those of medium length in cells too, because only cells can be defragmented.
//!
//! ```text
//! cell   value_bytes u16 │ key_bytes u8 │ optional_bytes u8 │ optional fields │ key │ value
//! ```
//!
//! A record gets its checksum when it leaves memory.
//!
//! Invariant: a number is valid from `insert` to `remove`; using any other number panics.

pub(crate) mod cells;

use std::mem::offset_of;

use annulus_object::{Clock, Database, Dot, Key};

use crate::base::slab::Slab;
use crate::format::record::{self, Kind, RECORD_ALIGNMENT, RECORD_HEADER_BYTES, RecordFields, RecordHeader, RecordRef};
use crate::index::directory::KeyDirectory;
use crate::index::side_table::Extra;
use crate::index::{Entry, Flags, size_class};
use crate::memory_store::cells::Cells;
use crate::read::shows;

/// Set in the numbers of cells: the highest of the 38 bits of an index place.
const IN_CELL: u64 = 1 << 37;
/// Set in the numbers of whole records that are in cells.
const IN_MEDIUM_CELL: u64 = 1 << 36;
/// The largest cell of a short record, and the lengths of medium ones.
const CELL_BYTES_MAX: usize = 512;
const MEDIUM_BYTES: std::ops::RangeInclusive<usize> = 513..=64 << 10;
/// Bytes of the lengths in front of a cell.
const LENGTHS_BYTES: usize = 4;
/// Marks a freed cell. Stored as the length of the optional fields, which is otherwise a multiple of 8.
const FREED: u8 = u8::MAX;
/// The longest record that may be stored in a cell.
const SHORT_BYTES_MAX: usize = RECORD_HEADER_BYTES + CELL_BYTES_MAX - RECORD_ALIGNMENT;

type ShortCells = Cells<8>;
type MediumCells = Cells<128>;

/// The header fields of a record that the index holds.
#[derive(Clone, Copy)]
pub(crate) struct Indexed {
    pub(crate) partition: u16,
    pub(crate) dot: Dot,
    pub(crate) floor: Clock,
}

/// Records by number.
pub(crate) struct MemoryStore {
    cells: ShortCells,
    medium: MediumCells,
    is_cache: bool,
    boxed: Slab<Box<[u8]>>,
    boxed_bytes: usize,
    /// Buffer for rebuilding a short record with its header.
    scratch: [u8; SHORT_BYTES_MAX],
}

/// The length prefix and body of a record's cell; `None` if the record must be stored in full.
#[inline]
fn cell_of(record: &[u8]) -> Option<([u8; LENGTHS_BYTES], &[u8])> {
    let header = RecordRef::checked_before(record).header();
    if record.len() > SHORT_BYTES_MAX || header.kind != Kind::Value as u8 || header.partition_incarnation != 0 {
        return None;
    }
    let (optional, key, value) = (header.optional_bytes as usize, header.key_bytes.into(), header.value_bytes as usize);
    Some((lengths_of(optional, key, value)?, &record[RECORD_HEADER_BYTES..][..optional + key + value]))
}

/// A cell's length prefix; `None` if a length does not fit.
#[inline]
fn lengths_of(optional: usize, key: usize, value: usize) -> Option<[u8; LENGTHS_BYTES]> {
    let [low, high] = u16::try_from(value).ok()?.to_le_bytes();
    Some([low, high, key.try_into().ok()?, optional.try_into().ok()?])
}

/// The lengths of a cell's optional fields, key and value, and their bytes.
#[inline]
fn parts_of(cell: &[u8]) -> ((u8, u8, u16), &[u8]) {
    let (&[low, high, key, optional], rest) = cell.split_first_chunk().expect("a cell begins with its lengths");
    assert!(optional != FREED, "the index names records that are there");
    let value = u16::from_le_bytes([low, high]);
    ((optional, key, value), &rest[..usize::from(optional) + usize::from(key) + usize::from(value)])
}

impl MemoryStore {
    /// An empty store.
    pub(crate) fn new(is_cache: bool) -> Self {
        Self {
            cells: Cells::new(is_cache),
            medium: Cells::new(is_cache),
            is_cache,
            boxed: Slab::new(),
            boxed_bytes: 0,
            scratch: [0; SHORT_BYTES_MAX],
        }
    }

    /// Stores a record and returns its number, which may have belonged to a removed one.
    pub(crate) fn insert(&mut self, record: Vec<u8>) -> u64 {
        let (number, kind) = match cell_of(&record) {
            Some((lengths, rest)) => {
                let number = self.cells.take(LENGTHS_BYTES + rest.len());
                let cell = self.cells.get_mut(number);
                cell[..LENGTHS_BYTES].copy_from_slice(&lengths);
                cell[LENGTHS_BYTES..][..rest.len()].copy_from_slice(rest);
                (number, IN_CELL)
            }
            None if self.is_cache && MEDIUM_BYTES.contains(&record.len()) => {
                let number = self.medium.take(allocation_bytes(record.len()));
                self.medium.get_mut(number)[..record.len()].copy_from_slice(&record);
                (number, IN_MEDIUM_CELL)
            }
            None => {
                self.boxed_bytes += allocation_bytes(record.len());
                (self.boxed.insert(record.into()), 0)
            }
        };
        assert!(number < kind.max(IN_MEDIUM_CELL), "a place of the index has room for the number");
        number | kind
    }

    /// Overwrites the record of `number` with one of `bytes`. Returns false and changes nothing if they differ in
    /// allocation size. A collection changes its length with most writes, but seldom its allocation.
    #[inline]
    fn overwrite(&mut self, number: u64, fields: &RecordFields<'_>, bytes: usize) -> bool {
        if number & IN_CELL == 0 {
            if number & IN_MEDIUM_CELL != 0 {
                let cell = self.medium.get_mut(number ^ IN_MEDIUM_CELL);
                let fits = cell.len() == allocation_bytes(bytes);
                if fits {
                    record::encode_in_memory(fields, &mut cell[..bytes]);
                }
                return fits;
            }
            let old = self.boxed.get_mut(number).expect("the index names records that are there");
            let fits = allocation_bytes(old.len()) == allocation_bytes(bytes);
            if fits {
                if old.len() != bytes {
                    let mut resized = std::mem::take(old).into_vec();
                    resized.reserve_exact(bytes.saturating_sub(resized.len()));
                    resized.resize(bytes, 0);
                    *old = resized.into_boxed_slice();
                }
                record::encode_in_memory(fields, old);
            }
            return fits;
        }
        let optional = record::optional_bytes(fields);
        let Some(lengths) = lengths_of(optional, fields.key.len(), fields.value.len()) else { return false };
        let cell = self.cells.get_mut(number ^ IN_CELL);
        assert!(cell[LENGTHS_BYTES - 1] != FREED, "the index names records that are there");
        let is_short = bytes <= SHORT_BYTES_MAX && fields.kind == Kind::Value && fields.partition_incarnation == 0;
        let fits = is_short
            && ShortCells::cell_bytes(LENGTHS_BYTES + optional + fields.key.len() + fields.value.len()) == cell.len();
        if fits {
            cell[..LENGTHS_BYTES].copy_from_slice(&lengths);
            let written = record::encode_behind_header(fields, &mut cell[LENGTHS_BYTES..]);
            assert!(written == optional, "the cell has the lengths of its record");
        }
        fits
    }

    /// The visible value of the record of `number`, if it belongs to `key`. The caller has checked that a single
    /// version has not expired.
    #[inline]
    pub(crate) fn value(&self, number: u64, key: &Key<'_>, now_ms: u64) -> Option<&[u8]> {
        if number & IN_CELL == 0 {
            let record = RecordRef::checked_before(self.memory(number));
            return shows(&record, key, now_ms).then(|| record.value(now_ms));
        }
        let ((optional, key_bytes, _), rest) = parts_of(self.cells.get(number ^ IN_CELL));
        let (stored, value) = rest[usize::from(optional)..].split_at(usize::from(key_bytes));
        (stored == key.bytes).then_some(value)
    }

    /// The record of `number`. `hash_of` gives the hash of its key.
    #[inline]
    pub(crate) fn get(&mut self, number: u64, indexed: Indexed, hash_of: impl FnOnce(&[u8]) -> u128) -> RecordRef<'_> {
        if number & IN_CELL == 0 {
            return RecordRef::checked_before(self.memory(number));
        }
        let ((optional, key, value), rest) = parts_of(self.cells.get(number ^ IN_CELL));
        let bytes = record::align(RECORD_HEADER_BYTES + rest.len());
        let header = RecordHeader {
            crc: 0,
            total_bytes: bytes as u32,
            clock: indexed.dot.clock.raw(),
            actor: indexed.dot.actor.raw(),
            hash: hash_of(&rest[usize::from(optional)..][..usize::from(key)]).to_le_bytes(),
            partition: indexed.partition,
            partition_incarnation: 0,
            key_bytes: key.into(),
            kind: Kind::Value as u8,
            flags: 0,
            value_bytes: value.into(),
            optional_bytes: optional.into(),
            floor: indexed.floor.raw(),
        };
        let record = &mut self.scratch[..bytes];
        record[bytes - RECORD_ALIGNMENT..].fill(0);
        record[..RECORD_HEADER_BYTES].copy_from_slice(bytemuck::bytes_of(&header));
        record[RECORD_HEADER_BYTES..][..rest.len()].copy_from_slice(rest);
        RecordRef::checked_before(record)
    }

    /// The memory that holds the record of `number`.
    #[inline(always)]
    pub(crate) fn memory(&self, number: u64) -> &[u8] {
        match number & IN_CELL {
            0 if number & IN_MEDIUM_CELL != 0 => self.medium.get(number ^ IN_MEDIUM_CELL),
            0 => self.boxed.get(number).expect("the index names records that are there"),
            _ => self.cells.get(number ^ IN_CELL),
        }
    }

    /// Drops the record of `number`.
    pub(crate) fn remove(&mut self, number: u64) {
        if number & (IN_CELL | IN_MEDIUM_CELL) == IN_MEDIUM_CELL {
            let length =
                &mut self.medium.get_mut(number ^ IN_MEDIUM_CELL)[offset_of!(RecordHeader, total_bytes)..][..4];
            assert!(length != [0; 4], "a cell that was freed twice would be given to two keys");
            length.fill(0);
            return self.medium.free(number ^ IN_MEDIUM_CELL);
        }
        if number & IN_CELL == 0 {
            let record = self.boxed.remove(number).expect("the index names records that are there");
            self.boxed_bytes -= allocation_bytes(record.len());
            return;
        }
        let optional = std::mem::replace(&mut self.cells.get_mut(number ^ IN_CELL)[LENGTHS_BYTES - 1], FREED);
        assert!(optional != FREED, "a cell that was freed twice would be given to two keys");
        self.cells.free(number ^ IN_CELL);
    }

    /// Chooses the sparse pages to empty. Returns whether there are any.
    pub(crate) fn plan_defragmentation(&mut self) -> bool {
        [self.cells.plan_defragmentation(), self.medium.plan_defragmentation()].contains(&true)
    }

    /// Moves a record out of such a page, and returns its new number.
    pub(crate) fn relocate(&mut self, number: u64) -> Option<u64> {
        let copy = match number & IN_CELL {
            0 if number & IN_MEDIUM_CELL == 0 => return None,
            0 => self.medium.copy_down(number ^ IN_MEDIUM_CELL)? | IN_MEDIUM_CELL,
            _ => self.cells.copy_down(number ^ IN_CELL)? | IN_CELL,
        };
        self.remove(number);
        Some(copy)
    }

    /// Drops every record.
    pub(crate) fn clear(&mut self) {
        *self = Self::new(self.is_cache);
    }

    /// Bytes of memory in use, including allocator rounding.
    #[inline]
    pub(crate) fn bytes(&self) -> usize {
        self.cells.bytes() + self.medium.bytes() + self.boxed_bytes + self.boxed.bytes()
    }

    /// Writes a plain value over the record of `old`, and updates the key directory. Returns false and changes nothing
    /// unless both records have the same actor, floor and size class; the caller then inserts a new record.
    #[inline]
    pub(crate) fn write_in_place(
        &mut self,
        keydir: &mut KeyDirectory,
        key: &Key<'_>,
        fields: &RecordFields<'_>,
        bytes: usize,
        old: &Entry,
    ) -> bool {
        // Overwrite in place only if neither record has side table data other than an expiry time.
        let RecordFields { expires_at_ms, ends_at_ms, .. } = *fields;
        let says_little = fields.kind == Kind::Value && fields.context.is_empty();
        let is_plain = says_little
            && match expires_at_ms {
                0 => old.flags == Flags::NONE,
                _ => {
                    let is_purged_at_expiry = ends_at_ms == 0 || ends_at_ms == expires_at_ms;
                    old.flags == Flags::EXTRA
                        && is_purged_at_expiry
                        && keydir.side.has_instant_only(key.partition, old.hash)
                }
            };
        if is_plain
            && keydir.actors.resolve(old.actor_slot) == Some((fields.dot.actor, fields.floor))
            && old.size_class == size_class(bytes)
            && self.overwrite(old.place.raw(), fields, bytes)
        {
            keydir.index.advance(key.partition, old.hash, fields.dot.clock);
            if expires_at_ms > 0 {
                let (database, _) = Database::split(key.bytes);
                let extra = Extra { expires_at_ms, ends_at_ms, database, ..Extra::default() };
                keydir.side.set(key.partition, old.hash, extra);
            }
            let before = Dot::new(old.clock, fields.dot.actor);
            keydir.tree_insert(key.partition, old.hash, fields.dot, Some(before));
            return true;
        }
        false
    }
}

/// The real size of an allocation of `bytes`. The allocator rounds to 16 bytes when small, to a quarter of a power of two up
/// to 512 KiB, and beyond that to 64 KiB. The rest is resident too, if the memory was used before.
#[must_use]
#[inline]
pub(crate) fn allocation_bytes(bytes: usize) -> usize {
    if bytes <= 128 {
        return bytes.next_multiple_of(16).max(16);
    }
    if bytes > 512 << 10 {
        return bytes.next_multiple_of(64 << 10);
    }
    let quarter = 1 << (usize::BITS - 1 - (bytes - 1).leading_zeros() - 2);
    bytes.next_multiple_of(quarter)
}

#[cfg(test)]
mod tests {
    use annulus_object::Actor;

    use super::*;

    fn fields<'a>(key: &'a [u8], value: &'a [u8], expires_at_ms: u64) -> RecordFields<'a> {
        RecordFields {
            dot: Dot::new(Clock::from_unix_ms(1_900_000_000_000, 1), Actor::new(3, 1)),
            hash: key.len() as u128,
            partition: 7,
            partition_incarnation: 0,
            kind: Kind::Value,
            floor: Clock::ZERO.next(),
            expires_at_ms,
            context: &[],
            value_dot: None,
            ends_at_ms: 0,
            key,
            value,
        }
    }

    fn read(store: &mut MemoryStore, number: u64) -> Vec<u8> {
        let RecordFields { partition, dot, floor, .. } = fields(b"", b"", 0);
        store.get(number, Indexed { partition, dot, floor }, |key| key.len() as u128).bytes().to_vec()
    }

    #[test]
    fn records_of_all_lengths_come_back_as_they_were_written() {
        let (mut store, mut overwritten) = (MemoryStore::new(false), 0);
        for (key, expires_at_ms) in [(0, 0), (16, 0), (16, 99), (255, 99), (256, 0)] {
            for value in 0..600 {
                store.is_cache = value % 3 == 0;
                let first = fields(&[1; 256][..key], &[2; 600][..value], expires_at_ms);
                let second = RecordFields { value: &[3; 600][..=value], ..first };
                let number = store.insert(record::in_memory(&first));
                assert_eq!(read(&mut store, number), record::in_memory(&first));
                let fits = store.overwrite(number, &second, record::encoded_bytes(&second));
                assert_eq!(read(&mut store, number), record::in_memory(if fits { &second } else { &first }));
                let key = Key { bytes: first.key, partition: first.partition, hash: first.hash };
                assert_eq!(store.value(number, &key, 0), Some(if fits { second.value } else { first.value }));
                assert_eq!(store.value(number, &Key { bytes: b"other", ..key }, 0), None);
                overwritten += usize::from(fits);
                store.remove(number);
                assert_eq!(store.bytes(), 0);
            }
        }
        assert!((2_500..3_000).contains(&overwritten), "{overwritten}");
    }

    #[test]
    fn a_short_record_takes_four_bytes_beside_key_and_value() {
        let mut store = MemoryStore::new(false);
        store.insert(record::in_memory(&fields(&[1; 16], &[2; 100], 0)));
        assert_eq!(store.bytes(), 120);
        store.insert(record::in_memory(&fields(&[1; 16], &[2; 1000], 0)));
        assert_eq!(store.bytes(), 120 + 1280 + 16);
        store.clear();
        assert_eq!(store.bytes(), 0);
    }

    #[test]
    fn allocations_are_rounded_up_by_at_most_a_quarter() {
        let mut last = 0;
        for bytes in 128..100_000 {
            let allocation = allocation_bytes(bytes);
            assert!(allocation >= bytes && allocation >= last && allocation * 4 <= bytes * 5 + 64);
            last = allocation;
        }
    }
}
