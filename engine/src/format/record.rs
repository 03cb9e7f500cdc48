//! The record format: the complete state of one key, as stored in frames, files and the cache.
//!
//! ```text
//!  0 crc u32 │ 4 total_bytes u32 │ 8 clock u64 │ 16 actor u64 │ 24 hash u128 │ 40 partition u16
//! 42 partition_incarnation u16 │ 44 key_bytes u16 │ 46 kind u8 │ 47 flags u8 (zero)
//! 48 value_bytes u32 │ 52 optional_bytes u32 │ 56 floor u64
//! 64 optional fields │ key │ value │ zeros up to a multiple of 16
//! ```
//!
//! All numbers are little endian; the CRC-32 covers everything after it, padding included. The context of the record's
//! version is its floor, its own dot, and the entries of an optional field. A record with several versions has the
//! encoded object as its value, and their largest dot as its dot. An optional field is `tag u16, zero u16, length u32,
//! bytes, zeros up to a multiple of 8`, tags ascending. A reader skips an unknown tag if [`TAG_SKIPPABLE`] is set in
//! it, and otherwise rejects the record.
//!
//! This module knows nothing of record locations, the index, or time.
//!
//! Invariant: a [`RecordRef`] that came from [`RecordRef::check`] is wholly valid, and a record is
//! only ever moved verbatim, so its checksum holds end to end.

#[cfg(target_endian = "big")]
compile_error!("the formats on disk are little endian and are read in place: build for a little-endian target");

mod optional;
mod view;

pub use view::RecordRef;

use annulus_object::{Actor, CONTEXT_ENTRIES_MAX, Clock, DecodeError, Dot, Key, retention};
use bytemuck::{Pod, Zeroable};

/// Bytes of the fixed header.
pub const RECORD_HEADER_BYTES: usize = 64;
/// Records start and end at multiples of this.
pub const RECORD_ALIGNMENT: usize = 16;
/// The longest key.
pub const KEY_BYTES_MAX: usize = 65_535;
/// The longest value, and the longest encoded set of siblings.
pub const VALUE_BYTES_MAX: usize = 32 << 20;
/// The most that all optional fields of a record take together.
pub const OPTIONAL_BYTES_MAX: usize = 128 << 10;
/// The longest record.
pub const RECORD_BYTES_MAX: usize = align(RECORD_HEADER_BYTES + OPTIONAL_BYTES_MAX + KEY_BYTES_MAX + VALUE_BYTES_MAX);
/// Set in the tag of an optional field that a reader may skip if it does not know it.
pub const TAG_SKIPPABLE: u16 = 0x8000;

const _: () = assert!(size_of::<RecordHeader>() == RECORD_HEADER_BYTES);
const _: () = assert!(KEY_BYTES_MAX == u16::MAX as usize);
const _: () = assert!(RECORD_BYTES_MAX < 33 << 20 && RECORD_BYTES_MAX.is_multiple_of(RECORD_ALIGNMENT));

/// The first 64 bytes of a record, field by field as on disk.
#[derive(Clone, Copy, Debug, Pod, Zeroable)]
#[repr(C)]
pub struct RecordHeader {
    /// CRC-32 of everything after this field.
    pub crc: u32,
    /// Bytes of the whole record.
    pub total_bytes: u32,
    /// Clock of the dot.
    pub clock: u64,
    /// Actor of the dot.
    pub actor: u64,
    /// Keyed 128-bit hash of the key, little endian.
    pub hash: [u8; 16],
    /// Partition of the key.
    pub partition: u16,
    /// Incarnation of the partition on this node.
    pub partition_incarnation: u16,
    /// Bytes of the key.
    pub key_bytes: u16,
    /// A [`Kind`].
    pub kind: u8,
    /// No flag is defined: zero.
    pub flags: u8,
    /// Bytes of the value.
    pub value_bytes: u32,
    /// Bytes of all optional fields.
    pub optional_bytes: u32,
    /// Floor of the context.
    pub floor: u64,
}

/// The type of a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[repr(u8)]
pub enum Kind {
    /// One live version with a value.
    Value = 1,
    /// One version that deletes.
    Tombstone = 2,
    /// Any number of versions: the value is an encoded `Object`, and the dot is its latest sibling's. With no sibling,
    /// all versions in the context are dead, and the dot is one that the context covers.
    Siblings = 3,
    /// A flush marker (FLUSHALL), without a key: every version with a clock at or below the dot's is dead.
    Mark = 4,
}

impl Kind {
    fn from_u8(kind: u8) -> Option<Kind> {
        match kind {
            1 => Some(Kind::Value),
            2 => Some(Kind::Tombstone),
            3 => Some(Kind::Siblings),
            4 => Some(Kind::Mark),
            _ => None,
        }
    }
}

/// A record decoding error. Nothing may be returned or replicated from such bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RecordError {
    /// Fewer bytes than the record takes.
    #[error("a record needs {needed} bytes, {available} are there")]
    Truncated {
        /// Bytes of the record, or of its header while that is incomplete.
        needed: usize,
        /// Bytes given.
        available: usize,
    },
    /// The lengths in the header contradict each other or the limits.
    #[error("the lengths of the record contradict each other")]
    Lengths,
    /// The checksum does not match.
    #[error("the record's checksum is {computed:08x}, not {stored:08x}")]
    Checksum {
        /// The checksum in the header.
        stored: u32,
        /// The checksum of the bytes.
        computed: u32,
    },
    /// A kind that this build does not know: written by a newer one.
    #[error("unknown kind of record {0}")]
    Kind(u8),
    /// Flags that this build does not know: written by a newer one.
    #[error("unknown record flags {0:#04x}")]
    Flags(u8),
    /// An optional field that this build does not know and may not skip.
    #[error("unknown record field {0}; the record was written by a newer version")]
    UnknownField(u16),
    /// An optional field with an invalid value.
    #[error("malformed record field {0}")]
    Field(u16),
    /// The siblings are not a valid encoded object.
    #[error("the siblings of the record cannot be read: {0}")]
    Siblings(DecodeError),
    /// Invalid contents: a clock out of range, a tombstone with a value, non-zero padding.
    #[error("the record's contents are impossible")]
    Contents,
}

/// The input for encoding a record; see [`RecordHeader`] for the meaning of each field.
#[derive(Clone, Copy, Debug)]
pub struct RecordFields<'a> {
    /// The dot of the write; its clock is above zero.
    pub dot: Dot,
    /// Keyed hash of the key.
    pub hash: u128,
    /// Partition of the key.
    pub partition: u16,
    /// Incarnation of the partition on this node.
    pub partition_incarnation: u16,
    /// The type of the record.
    pub kind: Kind,
    /// Floor of the context.
    pub floor: Clock,
    /// Unix milliseconds, 0 = never; only values expire (siblings carry theirs inside).
    pub expires_at_ms: u64,
    /// Entries of the context as `annulus_object::Context::entries` returns them: sorted by actor, above the floor. An
    /// entry that the dot implies is allowed, but not stored.
    pub context: &'a [(Actor, Clock)],
    /// As [`annulus_object::Sibling::value_dot`]; only for a single version with a value (siblings carry theirs
    /// inside).
    pub value_dot: Option<Dot>,
    /// The purge time, as [`annulus_object::Sibling::ends_at_ms`]; only for a single version (siblings carry theirs
    /// inside).
    pub ends_at_ms: u64,
    /// The key; empty for a flush marker.
    pub key: &'a [u8],
    /// The value, or the encoded object; empty for tombstones and flush markers.
    pub value: &'a [u8],
}

/// Rounds up to the alignment of records.
#[must_use]
pub const fn align(bytes: usize) -> usize {
    bytes.next_multiple_of(RECORD_ALIGNMENT)
}

impl<'a> RecordFields<'a> {
    /// A record of `key` with no value and no optional field.
    #[inline]
    pub(crate) fn bare(key: &Key<'a>, kind: Kind, dot: Dot, floor: Clock) -> Self {
        Self {
            dot,
            hash: key.hash,
            partition: key.partition,
            partition_incarnation: 0,
            kind,
            floor,
            expires_at_ms: 0,
            context: &[],
            value_dot: None,
            ends_at_ms: 0,
            key: key.bytes,
            value: &[],
        }
    }

    #[inline(always)]
    fn assert_valid(&self) {
        assert!(self.dot.clock > Clock::ZERO, "no dot is at clock zero");
        assert!(self.context.len() <= CONTEXT_ENTRIES_MAX);
        assert!(self.expires_at_ms == 0 || self.kind == Kind::Value);
        assert!(self.value_dot.is_none_or(|made| self.kind == Kind::Value && self.dot.may_touch(made)));
        assert!(
            match self.kind {
                // Purging a value before its expiry would resurrect older writes.
                Kind::Value =>
                    matches!(self.ends_at_ms, 0 | retention::PINNED_MS)
                        || (1..=self.ends_at_ms).contains(&self.expires_at_ms),
                Kind::Tombstone => true,
                Kind::Siblings | Kind::Mark => self.ends_at_ms == 0,
            },
            "a value does not end before it has expired"
        );
        match self.kind {
            Kind::Value => {}
            Kind::Tombstone => assert!(self.value.is_empty()),
            Kind::Siblings => assert!(!self.value.is_empty() && self.context.is_empty()),
            Kind::Mark => {
                assert!(self.key.is_empty() && self.value.is_empty() && self.context.is_empty());
            }
        }
    }
}

/// The exact length of the record that [`encode`] writes: a multiple of 16, at most
/// [`RECORD_BYTES_MAX`]. Asserts the limits on key, value and context.
#[must_use]
#[inline(always)]
pub fn encoded_bytes(fields: &RecordFields<'_>) -> usize {
    total_bytes(fields, optional::bytes(fields))
}

/// As [`encoded_bytes`], where the length of the optional fields is known.
#[inline(always)]
fn total_bytes(fields: &RecordFields<'_>, optional_bytes: usize) -> usize {
    assert!(fields.key.len() <= KEY_BYTES_MAX, "keys are bounded before they are stored");
    assert!(fields.value.len() <= VALUE_BYTES_MAX, "values are bounded before they are stored");
    assert!(fields.context.len() <= CONTEXT_ENTRIES_MAX, "contexts are bounded");
    align(RECORD_HEADER_BYTES + optional_bytes + fields.key.len() + fields.value.len())
}

/// Writes the record over all of `out`, whose length is [`encoded_bytes`] (asserted).
#[inline(always)]
pub fn encode(fields: &RecordFields<'_>, out: &mut [u8]) {
    encode_in_memory(fields, out);
    add_checksum(out);
}

/// As [`encode`], into a new allocation.
pub(crate) fn to_vec(fields: &RecordFields<'_>) -> Vec<u8> {
    let mut record = in_memory(fields);
    add_checksum(&mut record);
    record
}

/// Adds the checksum to a record that was in memory only. An empty slice is left unchanged.
pub(crate) fn add_checksum(record: &mut [u8]) {
    if let Some((crc, rest)) = record.split_first_chunk_mut() {
        *crc = crc32fast::hash(rest).to_le_bytes();
    }
}

/// A record without its checksum.
pub(crate) fn in_memory(fields: &RecordFields<'_>) -> Vec<u8> {
    let mut record = vec![0; encoded_bytes(fields)];
    encode_in_memory(fields, &mut record);
    record
}

/// As [`encode`], but without the checksum, which must be added before the record leaves memory.
#[inline(always)]
pub(crate) fn encode_in_memory(fields: &RecordFields<'_>, out: &mut [u8]) {
    // The padding is within the last 16 bytes; the rest of them is overwritten below.
    *out.last_chunk_mut().expect("the space is of the record's size") = [0; RECORD_ALIGNMENT];
    let optional_bytes = encode_behind_header(fields, &mut out[RECORD_HEADER_BYTES..]);
    let total_bytes = total_bytes(fields, optional_bytes);
    assert_eq!(out.len(), total_bytes, "the space is of the record's size");
    let header = RecordHeader {
        crc: 0,
        total_bytes: total_bytes as u32,
        clock: fields.dot.clock.raw(),
        actor: fields.dot.actor.raw(),
        hash: fields.hash.to_le_bytes(),
        partition: fields.partition,
        partition_incarnation: fields.partition_incarnation,
        key_bytes: fields.key.len() as u16,
        kind: fields.kind as u8,
        flags: 0,
        value_bytes: fields.value.len() as u32,
        optional_bytes: optional_bytes as u32,
        floor: fields.floor.raw(),
    };
    out[..RECORD_HEADER_BYTES].copy_from_slice(bytemuck::bytes_of(&header));
}

/// The length of a record's optional fields.
#[inline]
pub(crate) fn optional_bytes(fields: &RecordFields<'_>) -> usize {
    optional::bytes(fields)
}

/// Writes the optional fields, the key and the value to the start of `out`. Returns the length of the optional fields.
#[inline(always)]
pub(crate) fn encode_behind_header(fields: &RecordFields<'_>, out: &mut [u8]) -> usize {
    fields.assert_valid();
    let room = out.len();
    let rest = optional::encode(fields, out);
    let optional_bytes = room - rest.len();
    debug_assert_eq!(optional_bytes, optional::bytes(fields), "the length was predicted");
    let (key, rest) = rest.split_at_mut(fields.key.len());
    key.copy_from_slice(fields.key);
    rest[..fields.value.len()].copy_from_slice(fields.value);
    optional_bytes
}

/// The length of the record that begins with `prefix`, from its first 64 bytes. It is within the limits and consistent
/// with the other lengths, but not yet verified by a checksum.
pub fn peek_total_bytes(prefix: &[u8]) -> Result<usize, RecordError> {
    let Some(header) = prefix.first_chunk::<RECORD_HEADER_BYTES>() else {
        return Err(RecordError::Truncated { needed: RECORD_HEADER_BYTES, available: prefix.len() });
    };
    let header: RecordHeader = bytemuck::pod_read_unaligned(header);
    let optional_bytes = header.optional_bytes as usize;
    let value_bytes = header.value_bytes as usize;
    if optional_bytes > OPTIONAL_BYTES_MAX || value_bytes > VALUE_BYTES_MAX {
        return Err(RecordError::Lengths);
    }
    let key_bytes = usize::from(header.key_bytes);
    let total_bytes = align(RECORD_HEADER_BYTES + optional_bytes + key_bytes + value_bytes);
    if header.total_bytes as usize == total_bytes { Ok(total_bytes) } else { Err(RecordError::Lengths) }
}

#[inline]
fn array<const N: usize>(bytes: &[u8], at: usize) -> [u8; N] {
    *bytes[at..].first_chunk::<N>().expect("the length was checked")
}

/// Iterates over the records in validated bytes.
pub(crate) fn records_of(mut bytes: &[u8]) -> impl Iterator<Item = RecordRef<'_>> {
    std::iter::from_fn(move || {
        let record = (!bytes.is_empty()).then(|| RecordRef::checked_before(bytes))?;
        bytes = &bytes[record.total_bytes()..];
        Some(record)
    })
}

#[cfg(test)]
mod tests;
