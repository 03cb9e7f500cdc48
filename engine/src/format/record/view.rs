//! A zero-copy view of a record: validated once, then read field by field.
//!
//! The view holds only the bytes; encoding is in the parent module.
//!
//! Invariant: a [`RecordRef`] covers exactly one record whose lengths and contents were checked, so
//! that no accessor can fail; only [`RecordRef::check`] also verifies the checksum.

use super::optional::{self, TAG_CONTEXT, TAG_EXPIRY, TAG_PURGE_TIME, TAG_VALUE_DOT, VersionFields, clock};
use super::{Kind, RECORD_HEADER_BYTES, RecordError, RecordHeader, array, peek_total_bytes};
use annulus_object::{
    Actor, Clock, Context, Database, Dot, Object, ObjectView, Sibling, SiblingRef, encode_object, shown, value,
};

/// A view of one record: exactly its bytes, already checked.
#[derive(Clone, Copy, Debug)]
pub struct RecordRef<'a> {
    bytes: &'a [u8],
}

impl<'a> RecordRef<'a> {
    /// The record at the start of `bytes` (more may follow), if lengths, checksum, kind, optional fields and padding
    /// are valid.
    pub fn check(bytes: &'a [u8]) -> Result<RecordRef<'a>, RecordError> {
        let record = RecordRef::measure(bytes)?;
        let stored = record.header().crc;
        let computed = crc32fast::hash(&record.bytes[4..]);
        if computed != stored {
            return Err(RecordError::Checksum { stored, computed });
        }
        record.check_contents()
    }

    /// As [`RecordRef::check`], but skips the checksum: for records inside a frame whose own checksum was just
    /// verified.
    pub fn check_in_frame(bytes: &'a [u8]) -> Result<RecordRef<'a>, RecordError> {
        RecordRef::measure(bytes)?.check_contents()
    }

    /// A view of the record at the start of `bytes`, which were checked when they came into memory.
    /// Panics if they are too short.
    #[must_use]
    #[inline(always)]
    pub fn checked_before(bytes: &'a [u8]) -> RecordRef<'a> {
        let total_bytes = u32::from_le_bytes(array(bytes, 4)) as usize;
        let bytes = &bytes[..total_bytes];
        debug_assert!(RecordRef::check_in_frame(bytes).is_ok());
        RecordRef { bytes }
    }

    /// The header's fields.
    #[must_use]
    #[inline]
    pub fn header(&self) -> RecordHeader {
        bytemuck::pod_read_unaligned(&self.bytes[..RECORD_HEADER_BYTES])
    }

    /// The whole record, as it is copied between files.
    #[must_use]
    pub fn bytes(&self) -> &'a [u8] {
        self.bytes
    }

    /// Length of the whole record, a multiple of 16.
    #[must_use]
    #[inline]
    pub fn total_bytes(&self) -> usize {
        self.bytes.len()
    }

    /// The dot of the write; with siblings, the latest.
    #[must_use]
    #[inline]
    pub fn dot(&self) -> Dot {
        let header = self.header();
        Dot::new(clock(header.clock), Actor::from_raw(header.actor))
    }

    /// The smallest clock of a version in the record. A flush marker is not a version of any key.
    #[must_use]
    #[inline]
    pub fn oldest_clock(&self) -> Clock {
        if self.kind() == Kind::Mark {
            return Clock::MAX;
        }
        let oldest = self.encoded_object().and_then(|object| object.siblings().next());
        oldest.map_or_else(|| self.dot().clock, |oldest| oldest.dot.clock)
    }

    /// Keyed hash of the key.
    #[must_use]
    #[inline]
    pub fn hash(&self) -> u128 {
        u128::from_le_bytes(self.header().hash)
    }

    /// Partition of the key.
    #[must_use]
    #[inline]
    pub fn partition(&self) -> u16 {
        self.header().partition
    }

    /// Incarnation of the partition on the node that wrote it.
    #[must_use]
    pub fn partition_incarnation(&self) -> u16 {
        self.header().partition_incarnation
    }

    /// The type of the record.
    #[must_use]
    #[inline(always)]
    pub fn kind(&self) -> Kind {
        Kind::from_u8(self.bytes[46]).expect("the kind was checked")
    }

    /// The key.
    #[must_use]
    #[inline]
    pub fn key(&self) -> &'a [u8] {
        let header = self.header();
        let start = RECORD_HEADER_BYTES + header.optional_bytes as usize;
        &self.bytes[start..start + usize::from(header.key_bytes)]
    }

    /// The bytes after the key: the value, or the encoded object of siblings.
    #[must_use]
    #[inline(always)]
    pub fn body(&self) -> &'a [u8] {
        let header = self.header();
        let key_start = RECORD_HEADER_BYTES + header.optional_bytes as usize;
        let start = key_start + usize::from(header.key_bytes);
        &self.bytes[start..start + header.value_bytes as usize]
    }

    /// The value of a single version, expired or not; with siblings, that of the visible one. Empty if there is none.
    #[must_use]
    #[inline]
    pub fn value(&self, now_ms: u64) -> &'a [u8] {
        if self.has_siblings() { self.value_among_siblings(now_ms) } else { self.body() }
    }

    /// Whether a version is visible: it has a value that has not expired.
    #[must_use]
    #[inline]
    pub fn is_shown(&self, now_ms: u64) -> bool {
        match self.kind() {
            Kind::Value => !(1..=now_ms).contains(&self.single_expires_at_ms()),
            Kind::Tombstone | Kind::Mark => false,
            Kind::Siblings => self.shown(now_ms).is_some(),
        }
    }

    /// The version that a single-value read returns, if any: see [`annulus_object::shown`].
    #[must_use]
    pub fn shown(&self, now_ms: u64) -> Option<SiblingRef<'a>> {
        shown(self.siblings(), now_ms)
    }

    /// Whether the record is a delete; with siblings, whether the latest is a tombstone or there is none. For
    /// visibility use [`RecordRef::shown`].
    #[must_use]
    #[inline]
    pub fn deletes(&self) -> bool {
        match self.kind() {
            Kind::Value => false,
            Kind::Tombstone | Kind::Mark => true,
            Kind::Siblings => self.latest().is_none_or(|latest| latest.value.is_none()),
        }
    }

    /// Whether any version has a value, expired or not.
    #[inline(always)]
    pub(crate) fn has_value(&self) -> bool {
        match self.kind() {
            Kind::Value => true,
            Kind::Tombstone | Kind::Mark => false,
            Kind::Siblings => self.has_value_among_siblings(),
        }
    }

    #[cold]
    #[inline(never)]
    fn has_value_among_siblings(&self) -> bool {
        self.siblings().any(|sibling| sibling.value.is_some())
    }

    /// Whether any version has a typed value.
    #[must_use]
    pub fn is_typed(&self) -> bool {
        !self.is_plain() && self.siblings().any(|sibling| sibling.value.is_some_and(value::is_typed))
    }

    /// Whether its only values are empty collections, so that the key counts as absent.
    #[must_use]
    #[inline(always)]
    pub fn is_hidden(&self) -> bool {
        if self.has_siblings() { self.are_siblings_hidden() } else { value::is_hidden(self.body()) }
    }

    #[cold]
    #[inline(never)]
    fn are_siblings_hidden(&self) -> bool {
        self.is_typed() && self.siblings().filter_map(|sibling| sibling.value).all(value::is_hidden)
    }

    /// Whether DBSIZE counts its key until the values expire.
    #[inline(always)]
    pub(crate) fn counts_as_key(&self) -> bool {
        self.has_value() && !self.is_hidden()
    }

    /// Whether its only version is a hash with field expiries.
    #[inline]
    pub(crate) fn has_field_expiries(&self) -> bool {
        !self.has_siblings() && value::has_field_expiries(self.body())
    }

    /// The database that the key counts for. A sole tombstone counts in none, and reports 0.
    #[inline(always)]
    pub(crate) fn database(&self) -> Database {
        match self.kind() {
            Kind::Value | Kind::Siblings if self.is_hidden() => Database::HIDDEN,
            Kind::Value | Kind::Siblings => Database::split(self.key()).0,
            Kind::Tombstone | Kind::Mark => Database::ZERO,
        }
    }

    /// Unix milliseconds from which the value counts as deleted; 0 = never. With siblings, the latest one's.
    #[must_use]
    #[inline]
    pub fn expires_at_ms(&self) -> u64 {
        if self.has_siblings() {
            self.latest().map_or(0, |latest| latest.expires_at_ms)
        } else {
            self.single_expires_at_ms()
        }
    }

    /// Whether any version has a purge time, see [`Sibling::ends_at_ms`].
    #[must_use]
    pub fn has_ends(&self) -> bool {
        self.single_ends_at_ms() > 0 || self.encoded_object().is_some_and(ObjectView::has_ends)
    }

    /// Whether any version has a value dot: it keeps the value of an earlier write.
    #[must_use]
    pub fn has_value_dots(&self) -> bool {
        self.single_value_dot().is_some() || self.encoded_object().is_some_and(ObjectView::has_value_dots)
    }

    /// Floor of the context.
    #[must_use]
    #[inline]
    pub fn floor(&self) -> Clock {
        let floor = clock(self.header().floor);
        if self.has_siblings() { self.floor_of_siblings().max(floor) } else { floor }
    }

    #[cold]
    #[inline(never)]
    fn floor_of_siblings(&self) -> Clock {
        ObjectView::checked_before(self.body()).context().floor()
    }

    /// Entries of the context above the floor, sorted by actor. For a single version, the dot's own entry is omitted.
    pub fn context_entries(&self) -> impl Iterator<Item = (Actor, Clock)> + use<'a> {
        let of_siblings = self.context_of_siblings().map_or_else(Vec::new, |context| context.entries().to_vec());
        self.single_context_entries().chain(of_siblings)
    }

    /// As [`RecordRef::context_entries`]; none for siblings, which carry their own.
    #[inline(always)]
    pub(crate) fn single_context_entries(&self) -> impl ExactSizeIterator<Item = (Actor, Clock)> + Clone + use<'a> {
        optional::entries(self.field(TAG_CONTEXT).unwrap_or_default())
    }

    /// The whole context, the dots' own entries included.
    #[must_use]
    pub fn context(&self) -> Context {
        if let Some(context) = self.context_of_siblings() {
            return context;
        }
        let mut context = Context::from_parts(self.floor(), self.single_context_entries());
        context.insert(self.dot());
        context
    }

    /// The live versions in dot order, tombstones included; none for a flush marker.
    pub fn siblings(&self) -> impl Iterator<Item = SiblingRef<'a>> + use<'a> {
        self.single().into_iter().chain(self.encoded_object().into_iter().flat_map(|object| object.siblings()))
    }

    /// The version with this dot.
    #[inline(always)]
    pub(crate) fn sibling(&self, dot: Dot) -> Option<SiblingRef<'a>> {
        if self.has_siblings() {
            return ObjectView::checked_before(self.body()).sibling(dot);
        }
        self.single().filter(|single| single.dot == dot)
    }

    /// The version of a record that has exactly one in its own fields.
    #[inline(always)]
    pub(crate) fn single(&self) -> Option<SiblingRef<'a>> {
        let value = match self.kind() {
            Kind::Value => Some(self.body()),
            Kind::Tombstone => None,
            Kind::Siblings | Kind::Mark => return None,
        };
        let VersionFields { expires_at_ms, value_dot, ends_at_ms } = optional::version_fields(self.fields());
        Some(SiblingRef { dot: self.dot(), expires_at_ms, value, value_dot, ends_at_ms })
    }

    /// The state that the record carries, values copied; `None` for a flush marker.
    #[must_use]
    pub fn object(&self) -> Option<Object> {
        match self.kind() {
            Kind::Mark => None,
            Kind::Siblings => {
                let (siblings, mut bytes) = (self.siblings().collect::<Vec<_>>(), Vec::new());
                encode_object(&self.context(), siblings, &mut bytes);
                Some(Object::decode(&bytes).expect("an encoded object decodes"))
            }
            Kind::Value | Kind::Tombstone => {
                let only = self.siblings().next().expect("there is one version");
                let SiblingRef { dot, expires_at_ms, value, value_dot, ends_at_ms } = only;
                let value = value.map(<[u8]>::to_vec);
                let sibling = Sibling { dot, expires_at_ms, value, value_dot, ends_at_ms };
                Some(Object::single(sibling, self.context()))
            }
        }
    }

    /// The context entries of a visible value that never expires, and whether it is pinned; `None` for any other record.
    #[inline(always)]
    pub(crate) fn context_of_lasting_value(
        &self,
    ) -> Option<(impl ExactSizeIterator<Item = (Actor, Clock)> + Clone + use<'a>, bool)> {
        if self.kind() != Kind::Value {
            return None;
        }
        let (context, is_pinned) = optional::context_if_lasting(self.fields())?;
        (!value::is_hidden(self.body())).then(|| (optional::entries(context), is_pinned))
    }

    /// Whether the record is a single version without expiry, whose dot and floor are its whole context.
    #[inline]
    pub(crate) fn is_plain(&self) -> bool {
        self.header().optional_bytes == 0 && !self.has_siblings()
    }

    #[inline]
    pub(crate) fn has_siblings(&self) -> bool {
        self.bytes[46] == Kind::Siblings as u8
    }

    /// The encoded object of siblings.
    #[inline]
    fn encoded_object(&self) -> Option<ObjectView<'a>> {
        self.has_siblings().then(|| ObjectView::checked_before(self.body()))
    }

    /// With siblings: the encoded object's context, raised to the floor in the record's header.
    fn context_of_siblings(&self) -> Option<Context> {
        let mut context = self.encoded_object()?.context().to_context();
        context.raise_floor(clock(self.header().floor));
        Some(context)
    }

    /// The latest sibling. Kept off the hot path, since nearly all reads are of single versions.
    #[cold]
    #[inline(never)]
    fn latest(&self) -> Option<SiblingRef<'a>> {
        self.encoded_object().and_then(|object| object.latest())
    }

    #[cold]
    #[inline(never)]
    fn value_among_siblings(&self, now_ms: u64) -> &'a [u8] {
        self.shown(now_ms).and_then(|shown| shown.value).unwrap_or_default()
    }

    #[inline(always)]
    fn single_expires_at_ms(&self) -> u64 {
        self.field(TAG_EXPIRY).map_or(0, |bytes| u64::from_le_bytes(array(bytes, 0)))
    }

    /// The purge time of a single version, see [`Sibling::ends_at_ms`]; 0 for siblings, which carry their own.
    #[must_use]
    #[inline]
    pub fn single_ends_at_ms(&self) -> u64 {
        match self.field(TAG_PURGE_TIME) {
            None => 0,
            Some([]) => self.single_expires_at_ms(),
            Some(bytes) => u64::from_le_bytes(array(bytes, 0)),
        }
    }

    #[inline]
    fn single_value_dot(&self) -> Option<Dot> {
        self.field(TAG_VALUE_DOT).map(optional::value_dot)
    }

    /// Cuts `bytes` to the record's length.
    fn measure(bytes: &'a [u8]) -> Result<RecordRef<'a>, RecordError> {
        let needed = peek_total_bytes(bytes)?;
        match bytes.get(..needed) {
            Some(bytes) => Ok(RecordRef { bytes }),
            None => Err(RecordError::Truncated { needed, available: bytes.len() }),
        }
    }

    fn check_contents(self) -> Result<RecordRef<'a>, RecordError> {
        let header = self.header();
        if header.flags != 0 {
            return Err(RecordError::Flags(header.flags));
        }
        let kind = Kind::from_u8(header.kind).ok_or(RecordError::Kind(header.kind))?;
        let floor = Clock::from_raw(header.floor).ok_or(RecordError::Contents)?;
        let clock = Clock::from_raw(header.clock).ok_or(RecordError::Contents)?;
        let no_value = header.value_bytes == 0;
        let possible = match kind {
            Kind::Value => true,
            Kind::Tombstone => no_value,
            Kind::Siblings => !no_value,
            Kind::Mark => no_value && header.key_bytes == 0,
        };
        let used = RECORD_HEADER_BYTES
            + header.optional_bytes as usize
            + usize::from(header.key_bytes)
            + header.value_bytes as usize;
        let padded = self.bytes[used..].iter().all(|byte| *byte == 0);
        if !possible || !padded || clock == Clock::ZERO {
            return Err(RecordError::Contents);
        }
        if header.optional_bytes > 0 {
            let own = (Actor::from_raw(header.actor), clock);
            optional::check(self.fields(), kind, floor, own)?;
        }
        if kind == Kind::Siblings {
            let object = ObjectView::check(self.body()).map_err(RecordError::Siblings)?;
            let is_own = |latest: SiblingRef<'_>| latest.dot == self.dot();
            if !object.latest().is_none_or(is_own) {
                return Err(RecordError::Contents);
            }
        }
        Ok(self)
    }

    #[inline]
    fn fields(&self) -> &'a [u8] {
        let optional_bytes = u32::from_le_bytes(array(self.bytes, 52)) as usize;
        &self.bytes[RECORD_HEADER_BYTES..RECORD_HEADER_BYTES + optional_bytes]
    }

    #[inline(always)]
    fn field(&self, tag: u16) -> Option<&'a [u8]> {
        optional::find(self.fields(), tag)
    }
}
