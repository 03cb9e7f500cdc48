//! The optional fields between a record's header and its key: expiry time, context entries, value dot, type flag and
//! purge time.
//!
//! Each is `tag u16, zero u16, length u32, bytes, zeros up to a multiple of 8`; tags ascend. The parent module checks
//! their lengths against the header.
//!
//! Invariant: a field with its default value is omitted, so equal contents encode to equal bytes.

use super::{Kind, OPTIONAL_BYTES_MAX, RecordError, RecordFields, TAG_SKIPPABLE, array};
use annulus_object::{Actor, CONTEXT_ENTRIES_MAX, Clock, Dot, ObjectView, retention, value};

pub(super) const TAG_EXPIRY: u16 = 1;
pub(super) const TAG_CONTEXT: u16 = 2;
/// Clock and actor. Not skippable: a reader that ignored it would return an old value instead of a newer one.
pub(super) const TAG_VALUE_DOT: u16 = 3;
/// Empty; present if a version has a typed value. Not skippable: a reader that ignored it would return a collection as a
/// string.
const TAG_TYPED: u16 = 5;
/// Takes the place of `TAG_TYPED` if a value has the cumulative format. A reader that ignored it would drop writes.
const TAG_CUMULATIVE: u16 = 6;
/// Takes the place of both if a value is an intent, a commit record, a redo record or a stream. A reader that ignored it
/// would lose a part of a transaction, or leave a stream out of a backup.
const TAG_TRANSACTIONAL: u16 = 7;
/// The purge time; empty if equal to the expiry time. Skippable: a reader that ignores it keeps the version forever,
/// which only costs space.
pub(super) const TAG_PURGE_TIME: u16 = TAG_SKIPPABLE | 4;
const FIELD_HEADER_BYTES: usize = 8;
const EXPIRY_FIELD_BYTES: usize = FIELD_HEADER_BYTES + 8;
const CONTEXT_ENTRY_BYTES: usize = 16;
const VALUE_DOT_FIELD_BYTES: usize = FIELD_HEADER_BYTES + 16;
const PURGE_TIME_FIELD_BYTES_MAX: usize = FIELD_HEADER_BYTES + 8;
const CONTEXT_FIELD_BYTES_MAX: usize = FIELD_HEADER_BYTES + CONTEXT_ENTRIES_MAX * CONTEXT_ENTRY_BYTES;

const _: () = assert!(
    EXPIRY_FIELD_BYTES
        + CONTEXT_FIELD_BYTES_MAX
        + VALUE_DOT_FIELD_BYTES
        + FIELD_HEADER_BYTES
        + PURGE_TIME_FIELD_BYTES_MAX
        <= OPTIONAL_BYTES_MAX
);

#[inline(always)]
pub(super) fn bytes(fields: &RecordFields<'_>) -> usize {
    let expiry = if fields.expires_at_ms == 0 { 0 } else { EXPIRY_FIELD_BYTES };
    let value_dot = if fields.value_dot.is_none() { 0 } else { VALUE_DOT_FIELD_BYTES };
    expiry + context_bytes(fields) + value_dot + typed_bytes(fields) + purge_time_bytes(fields)
}

#[inline(always)]
fn typed_bytes(fields: &RecordFields<'_>) -> usize {
    usize::from(has_value(fields, value::is_typed)) * FIELD_HEADER_BYTES
}

#[inline]
fn has_value(fields: &RecordFields<'_>, is_wanted: fn(&[u8]) -> bool) -> bool {
    if fields.kind == Kind::Siblings { has_sibling(fields.value, is_wanted) } else { is_wanted(fields.value) }
}

#[cold]
fn has_sibling(object: &[u8], is_wanted: fn(&[u8]) -> bool) -> bool {
    ObjectView::check(object).is_ok_and(|object| object.siblings().any(|it| it.value.is_some_and(is_wanted)))
}

#[inline]
fn purge_time_bytes(fields: &RecordFields<'_>) -> usize {
    match fields.ends_at_ms {
        0 => 0,
        purge_time if purge_time == fields.expires_at_ms => FIELD_HEADER_BYTES,
        _ => PURGE_TIME_FIELD_BYTES_MAX,
    }
}

/// An entry that the dot implies is in the header already. A context has one entry per actor, so at most one such.
#[inline(always)]
fn context_bytes(fields: &RecordFields<'_>) -> usize {
    let own = (fields.dot.actor, fields.dot.clock);
    let has_implied = fields.context.iter().any(|entry| is_implied(*entry, own));
    match fields.context.len() - usize::from(has_implied) {
        0 => 0,
        count => FIELD_HEADER_BYTES + count * CONTEXT_ENTRY_BYTES,
    }
}

/// A dot covers the smaller clocks of its actor.
#[inline]
fn is_implied(entry: (Actor, Clock), own: (Actor, Clock)) -> bool {
    entry.0 == own.0 && entry.1 <= own.1
}

/// Writes the optional fields to the start of `out`, and returns the space behind them.
#[inline(always)]
pub(super) fn encode<'a>(fields: &RecordFields<'_>, mut out: &'a mut [u8]) -> &'a mut [u8] {
    if fields.expires_at_ms != 0 {
        put_field(&mut out, TAG_EXPIRY, &[fields.expires_at_ms]);
    }
    if !fields.context.is_empty() {
        put_context(&mut out, fields);
    }
    if let Some(made) = fields.value_dot {
        put_field(&mut out, TAG_VALUE_DOT, &[made.clock.raw(), made.actor.raw()]);
    }
    if has_value(fields, value::is_typed) {
        let tag = if has_value(fields, value::needs_protocol_10) {
            TAG_TRANSACTIONAL
        } else if has_value(fields, value::is_cumulative) {
            TAG_CUMULATIVE
        } else {
            TAG_TYPED
        };
        put_field(&mut out, tag, &[]);
    }
    match fields.ends_at_ms {
        0 => {}
        purge_time if purge_time == fields.expires_at_ms => put_field(&mut out, TAG_PURGE_TIME, &[]),
        purge_time => put_field(&mut out, TAG_PURGE_TIME, &[purge_time]),
    }
    out
}

/// Writes a field of whole words to the start of `out`, and moves `out` behind it.
#[inline(always)]
fn put_field(out: &mut &mut [u8], tag: u16, words: &[u64]) {
    let contents = begin_field(out, tag, size_of_val(words));
    for (slot, word) in contents.as_chunks_mut().0.iter_mut().zip(words) {
        *slot = word.to_le_bytes();
    }
}

/// As [`put_field`], for the context entries that the dot does not imply. Writes nothing if there are none.
#[inline(always)]
fn put_context(out: &mut &mut [u8], fields: &RecordFields<'_>) {
    let own = (fields.dot.actor, fields.dot.clock);
    let (slots, _) = out.get_mut(FIELD_HEADER_BYTES..).unwrap_or_default().as_chunks_mut::<CONTEXT_ENTRY_BYTES>();
    let mut count = 0;
    let mut last = None;
    for &(actor, clock) in fields.context {
        if is_implied((actor, clock), own) {
            continue;
        }
        assert!(last < Some(actor) && clock > fields.floor, "a context is in normal form");
        last = Some(actor);
        slots[count][..8].copy_from_slice(&actor.raw().to_le_bytes());
        slots[count][8..].copy_from_slice(&clock.raw().to_le_bytes());
        count += 1;
    }
    if count > 0 {
        begin_field(out, TAG_CONTEXT, count * CONTEXT_ENTRY_BYTES);
    }
}

/// Writes a field's header to the start of `out`, and moves `out` behind the field. Returns the space of its contents.
#[inline(always)]
fn begin_field<'a>(out: &mut &'a mut [u8], tag: u16, bytes: usize) -> &'a mut [u8] {
    let field = out.split_off_mut(..FIELD_HEADER_BYTES + bytes).expect("the fields fit their space");
    let (header, contents) = field.split_at_mut(FIELD_HEADER_BYTES);
    header.copy_from_slice(&field_header(tag, bytes));
    contents
}

fn field_header(tag: u16, bytes: usize) -> [u8; 8] {
    (u64::from(tag) | (bytes as u64) << 32).to_le_bytes()
}

/// Validates the optional fields `bytes` for a record of this kind, floor and dot.
pub(super) fn check(bytes: &[u8], kind: Kind, floor: Clock, own: (Actor, Clock)) -> Result<(), RecordError> {
    let (mut last_tag, mut expires_at_ms) = (0, 0);
    for field in (Fields { rest: bytes }) {
        let (tag, bytes) = field?;
        if tag <= last_tag {
            return Err(RecordError::Field(tag));
        }
        last_tag = tag;
        match tag {
            TAG_EXPIRY if kind == Kind::Value && bytes.len() == 8 && bytes != [0; 8] => {
                expires_at_ms = u64::from_le_bytes(array(bytes, 0));
            }
            TAG_CONTEXT if matches!(kind, Kind::Value | Kind::Tombstone) => {
                check_context(bytes, floor, own)?;
            }
            TAG_VALUE_DOT if kind == Kind::Value => check_value_dot(bytes, own)?,
            TAG_PURGE_TIME if is_end(bytes, kind, expires_at_ms) => {}
            TAG_TYPED | TAG_CUMULATIVE | TAG_TRANSACTIONAL
                if matches!(kind, Kind::Value | Kind::Siblings) && bytes.is_empty() => {}
            TAG_EXPIRY | TAG_CONTEXT | TAG_VALUE_DOT | TAG_TYPED | TAG_CUMULATIVE | TAG_TRANSACTIONAL
            | TAG_PURGE_TIME => {
                return Err(RecordError::Field(tag));
            }
            _ if tag & TAG_SKIPPABLE != 0 => {}
            _ => return Err(RecordError::UnknownField(tag)),
        }
    }
    Ok(())
}

/// The contents of a field among checked optional fields.
#[inline]
pub(super) fn find(mut fields: &[u8], tag: u16) -> Option<&[u8]> {
    loop {
        let (header, rest) = fields.split_first_chunk::<FIELD_HEADER_BYTES>()?;
        let header = u64::from_le_bytes(*header);
        let length = (header >> 32) as usize;
        if header as u16 >= tag {
            return (header as u16 == tag).then(|| &rest[..length]);
        }
        fields = &rest[(length + 7) & !7..];
    }
}

/// The fields of a single version. One that is absent has its default value.
#[derive(Default)]
pub(super) struct VersionFields {
    pub(super) expires_at_ms: u64,
    pub(super) value_dot: Option<Dot>,
    pub(super) ends_at_ms: u64,
}

/// Reads checked optional fields in one pass.
#[inline(always)]
pub(super) fn version_fields(mut fields: &[u8]) -> VersionFields {
    let mut found = VersionFields::default();
    while let Some((header, rest)) = fields.split_first_chunk::<FIELD_HEADER_BYTES>() {
        let header = u64::from_le_bytes(*header);
        let length = (header >> 32) as usize;
        match header as u16 {
            TAG_EXPIRY => found.expires_at_ms = u64::from_le_bytes(array(rest, 0)),
            TAG_VALUE_DOT => found.value_dot = Some(value_dot(rest)),
            TAG_PURGE_TIME if length == 0 => found.ends_at_ms = found.expires_at_ms,
            TAG_PURGE_TIME => found.ends_at_ms = u64::from_le_bytes(array(rest, 0)),
            _ => {}
        }
        fields = &rest[(length + 7) & !7..];
    }
    found
}

/// The context field among checked optional fields, empty if there is none, and whether they pin their value. `None` if they
/// have an expiry or any other purge time.
#[inline(always)]
pub(super) fn context_if_lasting(mut fields: &[u8]) -> Option<(&[u8], bool)> {
    let mut context: &[u8] = &[];
    let mut is_pinned = false;
    while let Some((header, rest)) = fields.split_first_chunk::<FIELD_HEADER_BYTES>() {
        let header = u64::from_le_bytes(*header);
        let length = (header >> 32) as usize;
        match header as u16 {
            TAG_VALUE_DOT | TAG_TYPED | TAG_CUMULATIVE | TAG_TRANSACTIONAL => {}
            TAG_CONTEXT => context = &rest[..length],
            TAG_PURGE_TIME if rest[..length] == retention::PINNED_MS.to_le_bytes() => is_pinned = true,
            _ => return None,
        }
        fields = &rest[length..];
    }
    Some((context, is_pinned))
}

/// Walks the optional fields: `(tag, bytes)`, or an error as the last item.
struct Fields<'a> {
    rest: &'a [u8],
}

impl<'a> Iterator for Fields<'a> {
    type Item = Result<(u16, &'a [u8]), RecordError>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.rest.is_empty() {
            return None;
        }
        let field = split_field(self.rest);
        self.rest = field.map_or(&[], |(_, _, rest)| rest);
        Some(field.map(|(tag, bytes, _)| (tag, bytes)).ok_or(RecordError::Lengths))
    }
}

/// Tag, contents, and what follows the field; `None` if it does not fit or is not padded with zeros.
fn split_field(bytes: &[u8]) -> Option<(u16, &[u8], &[u8])> {
    let (header, rest) = bytes.split_first_chunk::<FIELD_HEADER_BYTES>()?;
    let header = u64::from_le_bytes(*header);
    let (tag, zero, length) = (header as u16, (header >> 16) as u16, (header >> 32) as usize);
    let (padded, rest) = rest.split_at_checked(length.next_multiple_of(8))?;
    let (contents, padding) = padded.split_at(length);
    (zero == 0 && padding.iter().all(|byte| *byte == 0)).then_some((tag, contents, rest))
}

fn check_context(bytes: &[u8], floor: Clock, own: (Actor, Clock)) -> Result<(), RecordError> {
    let error = RecordError::Field(TAG_CONTEXT);
    let (chunks, rest) = bytes.as_chunks::<CONTEXT_ENTRY_BYTES>();
    if chunks.is_empty() || !rest.is_empty() || chunks.len() > CONTEXT_ENTRIES_MAX {
        return Err(error);
    }
    let mut last = None;
    for chunk in chunks {
        let actor = Actor::from_raw(u64::from_le_bytes(array(chunk, 0)));
        let clock = Clock::from_raw(u64::from_le_bytes(array(chunk, 8))).ok_or(error)?;
        if last >= Some(actor) || clock <= floor || is_implied((actor, clock), own) {
            return Err(error);
        }
        last = Some(actor);
    }
    Ok(())
}

/// Whether `bytes` are a valid purge time field.
fn is_end(bytes: &[u8], kind: Kind, expires_at_ms: u64) -> bool {
    match (kind, bytes.len()) {
        (Kind::Value, 0) => expires_at_ms > 0,
        (Kind::Value, 8) if bytes == retention::PINNED_MS.to_le_bytes() => expires_at_ms != retention::PINNED_MS,
        (Kind::Value, 8) => expires_at_ms > 0 && u64::from_le_bytes(array(bytes, 0)) > expires_at_ms,
        (Kind::Tombstone, 8) => bytes != [0; 8],
        _ => false,
    }
}

fn check_value_dot(bytes: &[u8], (actor, clock): (Actor, Clock)) -> Result<(), RecordError> {
    let error = RecordError::Field(TAG_VALUE_DOT);
    let is_sound = bytes.len() == 16 && Clock::from_raw(u64::from_le_bytes(array(bytes, 0))).is_some();
    if is_sound && Dot::new(clock, actor).may_touch(value_dot(bytes)) { Ok(()) } else { Err(error) }
}

/// Decodes a checked value dot field.
#[inline]
pub(super) fn value_dot(bytes: &[u8]) -> Dot {
    Dot::new(clock(u64::from_le_bytes(array(bytes, 0))), Actor::from_raw(u64::from_le_bytes(array(bytes, 8))))
}

/// The entries in a checked context field.
#[inline]
pub(super) fn entries(bytes: &[u8]) -> impl ExactSizeIterator<Item = (Actor, Clock)> + Clone {
    let (chunks, _) = bytes.as_chunks::<CONTEXT_ENTRY_BYTES>();
    chunks.iter().map(|chunk| {
        let actor = Actor::from_raw(u64::from_le_bytes(array(chunk, 0)));
        (actor, clock(u64::from_le_bytes(array(chunk, 8))))
    })
}

#[inline]
pub(super) fn clock(raw: u64) -> Clock {
    Clock::from_raw(raw).expect("clocks were checked")
}
