//! Zero-copy views of encoded objects and contexts, which allocate nothing.
//!
//! A view is built only from validated bytes, so its accessors need no further checks.
//!
//! ```text
//! object   format u8 │ context │ count u32 │ siblings
//! sibling  clock u64 │ actor u64 │ expiry u64 │ flags u8 │ bytes of the value u32 │ value dot 16, if flagged │ end u64, if flagged │ value
//! ```
//!
//! An object has format 3 if some sibling has a purge time (`end` above), else format 2 if some sibling has a value
//! dot, else format 1. An older build rejects a format that it does not know, and reports its number.
//!
//! Invariant: [`ObjectView::check`] accepts exactly what [`crate::Object::encode`] and [`encode_object`] write.

use std::hash::{Hash, Hasher};

use annulus_base::bytes::Reader;

use crate::context::SCANNED_ENTRIES_MAX;
use crate::{Actor, CONTEXT_ENTRIES_MAX, Clock, Context, DecodeError, Dot, read_clock};

const FORMAT_PLAIN: u8 = 1;
const FORMAT_VALUE_DOTS: u8 = 2;
pub(crate) const FORMAT_ENDS: u8 = 3;
const TOMBSTONE: u8 = 1;
const HAS_VALUE_DOT: u8 = 2;
const ENDS: u8 = 4;
const CONTEXT_HEADER_BYTES: usize = 8 + 4;
const ENTRY_BYTES: usize = 8 + 8;
/// Clock, actor, expiry, flags, length of the value.
pub(crate) const SIBLING_BYTES_MIN: usize = 8 + 8 + 8 + 1 + 4;
/// Clock and actor.
pub(crate) const VALUE_DOT_BYTES: usize = 8 + 8;
/// The purge time.
pub(crate) const ENDS_BYTES: usize = 8;

/// One live version of a key, its value borrowed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SiblingRef<'a> {
    /// The write that made it.
    pub dot: Dot,
    /// The instant in Unix milliseconds from which it counts as deleted; 0 = never.
    pub expires_at_ms: u64,
    /// The value; `None` is a tombstone.
    pub value: Option<&'a [u8]>,
    /// See [`crate::Sibling::value_dot`].
    pub value_dot: Option<Dot>,
    /// See [`crate::Sibling::ends_at_ms`].
    pub ends_at_ms: u64,
}

impl<'a> SiblingRef<'a> {
    /// A version that deletes.
    #[must_use]
    pub const fn tombstone(dot: Dot) -> SiblingRef<'a> {
        SiblingRef { dot, expires_at_ms: 0, value: None, value_dot: None, ends_at_ms: 0 }
    }

    /// Whether the purge time has been reached at `now_unix_ms`.
    #[must_use]
    pub fn has_ended(&self, now_unix_ms: u64) -> bool {
        (1..=now_unix_ms).contains(&self.ends_at_ms)
    }

    /// Whether it is retained only because its expiry gets extended (rule E7), and not as a merging collection.
    #[inline]
    #[must_use]
    pub fn is_retained_for_extension(&self) -> bool {
        crate::retention::recorded_expiry(self.ends_at_ms).is_some()
            && self.value.is_some_and(|stored| !crate::value::is_cumulative(stored))
    }

    /// The write that made the value.
    #[must_use]
    #[inline]
    pub fn made_by(&self) -> Dot {
        self.value_dot.unwrap_or(self.dot)
    }

    /// A sort key for siblings, the newest value last: by birth, then by the last change, then by the version's own
    /// clock. So an expiry that was set without Paxos hides no increment.
    #[must_use]
    pub fn newness(&self) -> (Dot, Dot) {
        let birth = self.made_by();
        match self.last_change() {
            Some(change) => (
                Dot::new(birth.clock, Actor::from_raw(u64::MAX)),
                Dot::new(change.clock, Actor::from_raw(self.dot.clock.raw())),
            ),
            // Older builds do not flag a change, but they make it in a Paxos round.
            None if self.dot.actor == Actor::CLAIMS => (birth, Dot::new(Clock::MAX, Actor::CLAIMS)),
            None => (birth, self.dot),
        }
    }

    /// Whether it has a value that has not expired.
    #[must_use]
    #[inline]
    pub fn is_live(&self, now_unix_ms: u64) -> bool {
        self.value.is_some() && !(1..=now_unix_ms).contains(&self.expires_at_ms)
    }
}

/// The metadata of a live version, without its value.
#[derive(Clone, Copy, Debug)]
pub struct Version {
    /// The write that made it.
    pub dot: Dot,
    /// Whether it is a tombstone.
    pub deletes: bool,
    /// See [`crate::Sibling::ends_at_ms`].
    pub ends_at_ms: u64,
    /// When its value expires, in Unix milliseconds; 0 is never, or not known here.
    pub expires_at_ms: u64,
}

/// Ignores `expires_at_ms`, which not every store knows.
impl PartialEq for Version {
    fn eq(&self, other: &Self) -> bool {
        (self.dot, self.deletes, self.ends_at_ms) == (other.dot, other.deletes, other.ends_at_ms)
    }
}

impl Eq for Version {}

impl Hash for Version {
    fn hash<H: Hasher>(&self, state: &mut H) {
        (self.dot, self.deletes, self.ends_at_ms).hash(state);
    }
}

impl Version {
    /// A version without expiry or purge time.
    #[must_use]
    pub const fn new(dot: Dot, deletes: bool) -> Version {
        Version { dot, deletes, ends_at_ms: 0, expires_at_ms: 0 }
    }

    /// The metadata of a sibling.
    #[must_use]
    pub const fn of(sibling: &SiblingRef<'_>) -> Version {
        let deletes = sibling.value.is_none();
        let expires_at_ms = if deletes { 0 } else { sibling.expires_at_ms };
        Version { dot: sibling.dot, deletes, ends_at_ms: sibling.ends_at_ms, expires_at_ms }
    }

    /// A tombstone with this version's dot and purge time.
    #[must_use]
    pub const fn tombstone(&self) -> SiblingRef<'static> {
        SiblingRef { ends_at_ms: self.ends_at_ms, ..SiblingRef::tombstone(self.dot) }
    }

    /// Whether the purge time has been reached at `now_unix_ms`.
    #[must_use]
    pub fn has_ended(&self, now_unix_ms: u64) -> bool {
        (1..=now_unix_ms).contains(&self.ends_at_ms)
    }

    /// Whether it has no purge time, or one that only records something.
    #[inline]
    #[must_use]
    pub fn awaits_tombstone_gc(&self) -> bool {
        self.ends_at_ms == 0
            || crate::lww::recorded_birth(self.dot, self.ends_at_ms).is_some()
            || crate::retention::outlives_expiry(self.ends_at_ms)
    }

    /// Whether it is a tombstone, or its value is known to have expired at `now_unix_ms`.
    #[must_use]
    pub fn is_over(&self, now_unix_ms: u64) -> bool {
        self.deletes || (1..=now_unix_ms).contains(&self.expires_at_ms)
    }

    /// Joins two stores' metadata of the same dot (asserted). One store may have dropped the value after it expired. If
    /// a fault has given the dot two payloads, a value wins over a tombstone, and the later purge time wins.
    #[must_use]
    pub fn joined(&self, other: &Version) -> Version {
        assert!(self.dot == other.dot, "a version is joined with itself");
        let never = self.ends_at_ms == 0 || other.ends_at_ms == 0;
        let ends_at_ms = if never { 0 } else { self.ends_at_ms.max(other.ends_at_ms) };
        let expires_at_ms = self.expires_at_ms.max(other.expires_at_ms);
        Version { dot: self.dot, deletes: self.deletes && other.deletes, ends_at_ms, expires_at_ms }
    }
}

/// The sibling that a single-value read returns: the newest unexpired value, ordered by the writes that created the
/// values. Tombstones and expired values are skipped: a delete hides only the versions that its writer had seen.
#[must_use]
pub fn shown<'a>(siblings: impl IntoIterator<Item = SiblingRef<'a>>, now_unix_ms: u64) -> Option<SiblingRef<'a>> {
    siblings.into_iter().filter(|sibling| sibling.is_live(now_unix_ms)).max_by_key(SiblingRef::newness)
}

/// A checked, encoded context.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ContextView<'a> {
    bytes: &'a [u8],
    floor: Clock,
}

impl<'a> ContextView<'a> {
    /// Checks a context that fills `bytes`. Only the normal form is accepted.
    pub fn check(bytes: &'a [u8]) -> Result<ContextView<'a>, DecodeError> {
        let mut reader = Reader::new(bytes);
        let context = ContextView::read(&mut reader)?;
        if reader.rest().is_empty() { Ok(context) } else { Err(DecodeError::Trailing) }
    }

    /// Checks the context at the beginning of `bytes`; also returns the remaining bytes.
    pub fn check_prefix(bytes: &'a [u8]) -> Result<(ContextView<'a>, &'a [u8]), DecodeError> {
        let mut reader = Reader::new(bytes);
        let context = ContextView::read(&mut reader)?;
        Ok((context, reader.rest()))
    }

    /// Takes a context from the reader, without looking at its entries.
    #[inline(always)]
    fn split(reader: &mut Reader<'a>) -> Result<ContextView<'a>, DecodeError> {
        let start = reader.rest();
        let floor = read_clock(reader)?;
        let count = reader.u32()? as usize;
        if count > CONTEXT_ENTRIES_MAX {
            return Err(DecodeError::TooManyEntries);
        }
        reader.take(count * ENTRY_BYTES)?;
        Ok(ContextView { bytes: &start[..CONTEXT_HEADER_BYTES + count * ENTRY_BYTES], floor })
    }

    #[inline(always)]
    fn read(reader: &mut Reader<'a>) -> Result<ContextView<'a>, DecodeError> {
        let context = ContextView::split(reader)?;
        let mut last = None;
        for bytes in context.encoded_entries() {
            let (actor, clock) = raw_entry(bytes);
            let clock = Clock::from_raw(clock).ok_or(DecodeError::ClockRange)?;
            if clock <= context.floor || last.is_some_and(|last| last >= actor) {
                return Err(DecodeError::Order);
            }
            last = Some(actor);
        }
        Ok(context)
    }

    #[inline]
    fn encoded_entries(self) -> &'a [[u8; ENTRY_BYTES]] {
        self.bytes[CONTEXT_HEADER_BYTES..].as_chunks().0
    }

    /// The encoding.
    #[must_use]
    pub fn bytes(self) -> &'a [u8] {
        self.bytes
    }

    /// The clock up to which the dots of all actors are covered.
    #[must_use]
    pub fn floor(self) -> Clock {
        self.floor
    }

    /// The version vector above the floor: sorted by actor, one clock per actor.
    #[inline]
    pub fn entries(self) -> impl ExactSizeIterator<Item = (Actor, Clock)> + 'a {
        self.encoded_entries().iter().map(entry)
    }

    /// Whether nothing is covered.
    #[must_use]
    pub fn is_empty(self) -> bool {
        self.floor == Clock::ZERO && self.bytes.len() == CONTEXT_HEADER_BYTES
    }

    /// Whether `dot` is in the set.
    #[must_use]
    #[inline(always)]
    pub fn covers(self, dot: Dot) -> bool {
        if dot.clock <= self.floor {
            return true;
        }
        let entries = self.encoded_entries();
        if entries.len() <= SCANNED_ENTRIES_MAX {
            return entries.iter().map(raw_entry).any(|(actor, clock)| actor == dot.actor && dot.clock.raw() <= clock);
        }
        is_covered_by_many(entries, dot)
    }

    /// The largest clock in the set; [`Clock::ZERO`] if it is empty.
    #[must_use]
    #[inline]
    pub fn highest(self) -> Clock {
        self.entries().map(|(_, clock)| clock).fold(self.floor, Clock::max)
    }

    /// Copies the view into an owned context.
    #[must_use]
    #[inline(always)]
    pub fn to_context(self) -> Context {
        Context::from_normal(self.floor, self.entries())
    }
}

/// Whether one of a context's entries covers `dot`.
#[inline(never)]
fn is_covered_by_many(entries: &[[u8; ENTRY_BYTES]], dot: Dot) -> bool {
    let found = entries.binary_search_by_key(&dot.actor, |bytes| raw_entry(bytes).0);
    found.is_ok_and(|index| dot.clock <= entry(&entries[index]).1)
}

#[inline]
fn entry(bytes: &[u8; ENTRY_BYTES]) -> (Actor, Clock) {
    let (actor, clock) = raw_entry(bytes);
    (actor, Clock::from_raw(clock).expect("clocks were checked"))
}

/// An entry whose clock may be out of range.
#[inline]
fn raw_entry(bytes: &[u8; ENTRY_BYTES]) -> (Actor, u64) {
    let (actor, clock) = bytes.split_at(8);
    let number = |bytes: &[u8]| u64::from_le_bytes(bytes.try_into().expect("half of an entry"));
    (Actor::from_raw(number(actor)), number(clock))
}

/// A checked, encoded object.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ObjectView<'a> {
    bytes: &'a [u8],
    context: ContextView<'a>,
    count: u32,
}

impl<'a> ObjectView<'a> {
    /// Checks an object that fills `bytes`.
    pub fn check(bytes: &'a [u8]) -> Result<ObjectView<'a>, DecodeError> {
        let mut reader = Reader::new(bytes);
        let format = reader.u8()?;
        if !matches!(format, FORMAT_PLAIN | FORMAT_VALUE_DOTS | FORMAT_ENDS) {
            return Err(DecodeError::Format(format));
        }
        let context = ContextView::read(&mut reader)?;
        let count = reader.u32()?;
        if u64::from(count) * SIBLING_BYTES_MIN as u64 > reader.rest().len() as u64 {
            return Err(DecodeError::Truncated);
        }
        // Nearly every object has one sibling.
        let (least_format, rest) = if count == 1 {
            (format_of(&read_sibling(&mut reader, context)?), reader.rest())
        } else {
            check_siblings(reader, context, count)?
        };
        if !rest.is_empty() {
            return Err(DecodeError::Trailing);
        }
        if format != least_format {
            return Err(DecodeError::Field);
        }
        Ok(ObjectView { bytes, context, count })
    }

    /// A view of an object that fills `bytes`, which were validated on arrival. Panics if the header is malformed.
    #[must_use]
    #[inline(always)]
    pub fn checked_before(bytes: &'a [u8]) -> ObjectView<'a> {
        debug_assert!(ObjectView::check(bytes).is_ok());
        let mut reader = Reader::new(&bytes[1..]);
        let Ok(context) = ContextView::split(&mut reader) else { panic!("the context was checked") };
        let Ok(count) = reader.u32() else { panic!("the object was checked") };
        ObjectView { bytes, context, count }
    }

    /// The encoding.
    #[must_use]
    pub fn bytes(self) -> &'a [u8] {
        self.bytes
    }

    /// The sibling with the largest dot, tombstones included: the last write as far as clocks can tell.
    #[must_use]
    #[inline]
    pub fn latest(self) -> Option<SiblingRef<'a>> {
        if self.count == 1 { self.only_sibling() } else { self.last_of_many() }
    }

    #[inline(never)]
    fn last_of_many(self) -> Option<SiblingRef<'a>> {
        self.siblings().last()
    }

    /// The sibling, if there is exactly one.
    #[must_use]
    #[inline(always)]
    pub fn only_sibling(self) -> Option<SiblingRef<'a>> {
        if self.count != 1 {
            return None;
        }
        let mut reader = Reader::new(self.encoded_siblings());
        let Ok((only, _)) = split_sibling(&mut reader) else { panic!("the sibling was checked") };
        Some(only)
    }

    /// Whether a sibling's value was made by an earlier write than the sibling.
    #[must_use]
    #[inline]
    pub fn has_value_dots(self) -> bool {
        match self.bytes[0] {
            FORMAT_PLAIN => false,
            FORMAT_VALUE_DOTS => true,
            _ => self.siblings().any(|sibling| sibling.value_dot.is_some()),
        }
    }

    /// Whether some sibling has a purge time.
    #[must_use]
    pub fn has_ends(self) -> bool {
        self.bytes[0] == FORMAT_ENDS
    }

    /// The sibling of this dot.
    #[must_use]
    pub fn sibling(self, dot: Dot) -> Option<SiblingRef<'a>> {
        self.siblings().find(|sibling| sibling.dot == dot)
    }

    /// Every dot that was seen, the siblings' own included.
    #[must_use]
    pub fn context(self) -> ContextView<'a> {
        self.context
    }

    /// The live versions, sorted by dot.
    #[inline]
    pub fn siblings(self) -> impl ExactSizeIterator<Item = SiblingRef<'a>> {
        let mut reader = Reader::new(self.encoded_siblings());
        (0..self.count as usize).map(move |_| split_sibling(&mut reader).expect("siblings were checked").0)
    }

    #[inline(always)]
    fn encoded_siblings(self) -> &'a [u8] {
        &self.bytes[1 + self.context.bytes.len() + 4..]
    }
}

/// Takes a sibling and its flags from the reader, without checking that its fields agree.
#[inline(always)]
fn split_sibling<'a>(reader: &mut Reader<'a>) -> Result<(SiblingRef<'a>, u8), DecodeError> {
    let head = &mut Reader::new(reader.take(SIBLING_BYTES_MIN)?);
    let dot = Dot::new(read_clock(head)?, Actor::from_raw(head.u64()?));
    let (expires_at_ms, flags, value_bytes) = (head.u64()?, head.u8()?, head.u32()?);
    let value_dot = match flags & HAS_VALUE_DOT {
        0 => None,
        _ => Some(Dot::new(read_clock(reader)?, Actor::from_raw(reader.u64()?))),
    };
    let ends_at_ms = if flags & ENDS == 0 { 0 } else { reader.u64()? };
    let value = reader.take(value_bytes as usize)?;
    let value = (flags & TOMBSTONE == 0 || !value.is_empty()).then_some(value);
    Ok((SiblingRef { dot, expires_at_ms, value, value_dot, ends_at_ms }, flags))
}

/// Checks `count` siblings. Returns the oldest format that can encode them, and the bytes behind them.
#[inline(never)]
fn check_siblings<'a>(
    mut reader: Reader<'a>,
    context: ContextView<'_>,
    count: u32,
) -> Result<(u8, &'a [u8]), DecodeError> {
    let mut last = None;
    let mut least_format = FORMAT_PLAIN;
    for _ in 0..count {
        let sibling = read_sibling(&mut reader, context)?;
        if last.is_some_and(|last| last >= sibling.dot) {
            return Err(DecodeError::Order);
        }
        last = Some(sibling.dot);
        least_format = least_format.max(format_of(&sibling));
    }
    Ok((least_format, reader.rest()))
}

/// Takes a sibling from the reader. Checks that its fields agree, and that the context covers it.
#[inline(always)]
fn read_sibling<'a>(reader: &mut Reader<'a>, context: ContextView<'_>) -> Result<SiblingRef<'a>, DecodeError> {
    let (sibling @ SiblingRef { dot, value, value_dot, ends_at_ms, .. }, flags) = split_sibling(reader)?;
    let is_sound = matches!((flags & !ENDS, value), (0 | HAS_VALUE_DOT, Some(_)) | (TOMBSTONE, None))
        && (flags & ENDS != 0) == (ends_at_ms != 0)
        && dot.clock != Clock::ZERO
        && value_dot.is_none_or(|made| dot.may_touch(made))
        && may_end(&sibling);
    if !is_sound {
        return Err(DecodeError::Field);
    }
    if context.covers(dot) { Ok(sibling) } else { Err(DecodeError::Uncovered) }
}

/// The oldest format that can encode this sibling.
#[inline]
fn format_of(sibling: &SiblingRef<'_>) -> u8 {
    match (sibling.ends_at_ms, sibling.value_dot) {
        (0, None) => FORMAT_PLAIN,
        (0, Some(_)) => FORMAT_VALUE_DOTS,
        _ => FORMAT_ENDS,
    }
}

/// Whether the sibling's purge time is valid: a value cannot be purged before it expires.
#[inline]
fn may_end(sibling: &SiblingRef<'_>) -> bool {
    let expires = 1..=sibling.ends_at_ms;
    matches!(sibling.ends_at_ms, 0 | crate::retention::PINNED_MS)
        || sibling.value.is_none()
        || expires.contains(&sibling.expires_at_ms)
}

/// Appends an object: format, context, count and siblings, all little endian. Asserts that the siblings ascend and are
/// covered by the context, that values are below 4 GiB, that the context fits, and that value dots and purge times obey
/// the rules in [`crate::Sibling`].
pub fn encode_object<'a>(context: &Context, siblings: impl IntoIterator<Item = SiblingRef<'a>>, out: &mut Vec<u8>) {
    let format_at = out.len();
    out.push(FORMAT_PLAIN);
    context.encode(out);
    let count_at = out.len();
    out.extend_from_slice(&[0; 4]);
    let mut count = 0u32;
    let (mut last, mut format) = (None, FORMAT_PLAIN);
    for sibling in siblings {
        assert!(last.is_none_or(|last| last < sibling.dot), "siblings ascend");
        assert!(context.covers(sibling.dot), "siblings are in context");
        last = Some(sibling.dot);
        count += 1;
        format = format.max(format_of(&sibling));
        encode_sibling(sibling, out);
    }
    out[format_at] = format;
    out[count_at..count_at + 4].copy_from_slice(&count.to_le_bytes());
}

/// As [`encode_object`], for one sibling.
#[inline(never)]
pub fn encode_single(context: &Context, only: SiblingRef<'_>, out: &mut Vec<u8>) {
    assert!(context.covers(only.dot), "siblings are in context");
    // Beside its fixed fields a sibling may have a value dot and a purge time.
    out.reserve(1 + context.encoded_bytes() + 4 + SIBLING_BYTES_MIN + 24 + only.value.map_or(0, <[u8]>::len));
    out.push(format_of(&only));
    context.encode(out);
    out.extend_from_slice(&1_u32.to_le_bytes());
    encode_sibling(only, out);
}

#[inline(always)]
fn encode_sibling(sibling: SiblingRef<'_>, out: &mut Vec<u8>) {
    let value = sibling.value.unwrap_or_default();
    let value_bytes = u32::try_from(value.len()).expect("a value is below 4 GiB");
    let flags = match (sibling.value, sibling.value_dot) {
        (Some(_), None) => 0,
        (None, None) => TOMBSTONE,
        (Some(_), Some(_)) => HAS_VALUE_DOT,
        (None, Some(_)) => panic!("a tombstone has no value that another write could have made"),
    };
    assert!(may_end(&sibling), "a value does not end before it has expired");
    let ends = if sibling.ends_at_ms == 0 { 0 } else { ENDS };
    let words = [sibling.dot.clock.raw(), sibling.dot.actor.raw(), sibling.expires_at_ms];
    let mut head = [0; SIBLING_BYTES_MIN];
    head[..24].copy_from_slice(words.map(u64::to_le_bytes).as_flattened());
    head[24] = flags | ends;
    head[25..].copy_from_slice(&value_bytes.to_le_bytes());
    out.extend_from_slice(&head);
    if let Some(made) = sibling.value_dot {
        assert!(sibling.dot.may_touch(made), "a value was there before it was touched");
        out.extend_from_slice([made.clock.raw(), made.actor.raw()].map(u64::to_le_bytes).as_flattened());
    }
    if ends != 0 {
        out.extend_from_slice(&sibling.ends_at_ms.to_le_bytes());
    }
    out.extend_from_slice(value);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Object;
    use crate::object::tests::any_object;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn a_view_shows_what_was_encoded(object in any_object(2)) {
            let mut bytes = Vec::new();
            object.encode(&mut bytes);
            let view = ObjectView::check(&bytes).unwrap();
            prop_assert_eq!(view.context().to_context(), object.context().clone());
            prop_assert_eq!(view.context().highest(), object.context().highest());
            prop_assert_eq!(view.context().is_empty(), object.context().is_empty());
            prop_assert_eq!(view.siblings().len(), object.siblings().len());
            for (seen, sibling) in view.siblings().zip(object.siblings()) {
                prop_assert_eq!(seen, sibling.borrowed());
            }
            prop_assert_eq!(view.latest(), object.latest().map(crate::Sibling::borrowed));
            prop_assert_eq!(view.has_value_dots(), object.siblings().iter().any(|sibling| sibling.value_dot.is_some()));
            prop_assert!(object.siblings().iter().all(|sibling| view.sibling(sibling.dot) == Some(sibling.borrowed())));
            prop_assert_eq!(ObjectView::checked_before(&bytes), view);
            let mut again = Vec::new();
            encode_object(object.context(), view.siblings(), &mut again);
            prop_assert_eq!(&again, &bytes);
        }

        #[test]
        fn short_and_long_contexts_cover_the_same_dots(
            floor in 0..4u64,
            entries in prop::collection::vec((0..16u64, 1..10u64), 0..3 * SCANNED_ENTRIES_MAX),
        ) {
            let dot = |(actor, clock)| Dot::new(Clock::from_raw(clock).unwrap(), Actor::from_raw(actor));
            let mut context = Context::with_floor(Clock::from_raw(floor).unwrap());
            entries.iter().for_each(|entry| context.insert(dot(*entry)));
            let mut bytes = Vec::new();
            context.encode(&mut bytes);
            let view = ContextView::check(&bytes).unwrap();
            prop_assert_eq!(&view.to_context(), &context);
            for actor in 0..17 {
                for clock in 1..11 {
                    let is_covered = clock <= floor || entries.iter().any(|entry| entry.0 == actor && clock <= entry.1);
                    prop_assert_eq!(context.covers(dot((actor, clock))), is_covered);
                    prop_assert_eq!(view.covers(dot((actor, clock))), is_covered);
                }
            }
        }

        #[test]
        fn a_view_covers_what_the_context_covers(object in any_object(1), clock in 1..10u64, actor in 0..5u64) {
            let mut bytes = Vec::new();
            object.encode(&mut bytes);
            let dot = Dot::new(Clock::from_raw(clock).unwrap(), Actor::from_raw(actor));
            let view = ObjectView::check(&bytes).unwrap();
            prop_assert_eq!(view.context().covers(dot), object.context().covers(dot));
            prop_assert_eq!(Object::decode(view.bytes()), Ok(object));
        }
    }
}
