//! The stored forms of a cluster's transactions: intents and commit records, as in Percolator (Peng and Dabek 2010) and
//! CockroachDB (Taft et al. 2020).
//!
//! ```text
//! intent         marker 8 │ type 7 │ flags │ batch id │ key's name │ replaced context │ before-image │ after-image
//! image          flags u8: 1 has a value, 2 has a value dot │ expiry u64 │ value dot 16 │ value
//! batch id       clock u64 │ node u64 │ partition u16 │ nonce u64
//! commit record  marker 8 │ type 8 │ flags │ closed u64 │ forgotten u64 │ lost u64 │ entries
//! entry          batch id │ count │ names of the written keys
//! its name       MARK 8 │ 0x82 │ partition u16                                  `MARK` as in `Database`
//! ```
//!
//! Numbers are little endian. Counts, and the lengths before names, contexts and values, are LEB128.
//!
//! Invariant: an intent stands for one of its images, with that image's birth (rule TX8).

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use annulus_base::bytes::{Reader, put_bytes, put_varint};

use super::{BODY_AT, COMMIT_RECORD_TYPE, INTENT_TYPE, MARKER, ONLY_REMOVED, TYPE_AT, is_intent, is_typed};
use crate::database::MARK;
use crate::mutation::{Mutation, mutated};
use crate::view::FORMAT_ENDS;
use crate::{Actor, Clock, Context, Dot, ObjectView, SiblingRef, Write, encode_object, encode_single, lww, retention};

const NAME_KIND: u8 = 0x82;
const HAS_VALUE: u8 = 1;
const HAS_VALUE_DOT: u8 = 2;
const EMPTY_RECORD_BYTES: usize = BODY_AT + 3 * 8;

/// Identifies one attempt of a batch of transactions.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct BatchId {
    clock: Clock,
    node: u64,
    partition: u16,
    nonce: u64,
}

impl BatchId {
    /// `nonce` tells the runs of the coordinator's node apart.
    #[must_use]
    pub fn new(clock: Clock, node: u64, partition: u16, nonce: u64) -> Self {
        Self { clock, node, partition, nonce }
    }

    /// It is above all versions that the batch has read.
    #[must_use]
    pub fn clock(self) -> Clock {
        self.clock
    }

    /// The coordinator's node.
    #[must_use]
    pub fn node(self) -> u64 {
        self.node
    }

    /// The partition of its commit record. The coordinator is that partition's core.
    #[must_use]
    pub fn partition(self) -> u16 {
        self.partition
    }

    /// Appends it.
    pub fn encode(self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.clock.raw().to_le_bytes());
        out.extend_from_slice(&self.node.to_le_bytes());
        out.extend_from_slice(&self.partition.to_le_bytes());
        out.extend_from_slice(&self.nonce.to_le_bytes());
    }

    /// Reads one.
    #[inline]
    pub fn decode(reader: &mut Reader<'_>) -> Option<Self> {
        Some(Self::new(read_clock(reader)?, reader.u64().ok()?, reader.u16().ok()?, reader.u64().ok()?))
    }
}

fn read_clock(reader: &mut Reader<'_>) -> Option<Clock> {
    crate::read_clock(reader).ok()
}

/// The state that an intent stands for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Image {
    /// Its batch has aborted.
    Before,
    /// Its batch has committed.
    After,
    /// A cache has evicted its commit record, and so evicts the key too (rule TX21).
    Absent,
    /// The before-image with a context that lacks the intent, so that a write which derives from it erases no commit.
    Undecided,
}

/// A write that takes effect if its batch commits.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Intent<'a> {
    batch: BatchId,
    key: &'a [u8],
    replaces: Context,
    before: Write<'a>,
    after: Write<'a>,
}

impl<'a> Intent<'a> {
    /// `replaces` is the context that the batch has read.
    #[must_use]
    pub fn new(batch: BatchId, key: &'a [u8], replaces: Context, before: Write<'a>, after: Write<'a>) -> Self {
        Self { batch, key, replaces, before, after }
    }

    /// Its batch.
    #[must_use]
    pub fn batch(&self) -> BatchId {
        self.batch
    }

    /// The stored name of its key.
    #[must_use]
    pub fn key(&self) -> &'a [u8] {
        self.key
    }

    /// The context that its batch has read. Other siblings outlast a commit.
    #[must_use]
    pub fn replaces(&self) -> &Context {
        &self.replaces
    }

    /// One of its images.
    #[must_use]
    pub fn image(&self, image: Image) -> Write<'a> {
        match image {
            Image::Before | Image::Undecided => self.before,
            Image::After => self.after,
            Image::Absent => Write { value_dot: self.before.value_dot, ..Write::DELETE },
        }
    }

    /// The stored form. A full node takes it: the batch has checked the growth already.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let bytes =
            self.key.len() + self.replaces.encoded_bytes() + self.before.value_bytes() + self.after.value_bytes();
        let mut stored = Vec::with_capacity(128 + bytes);
        stored.extend_from_slice(&MARKER);
        stored.extend_from_slice(&[INTENT_TYPE, ONLY_REMOVED]);
        self.batch.encode(&mut stored);
        put_bytes(&mut stored, self.key);
        put_varint(&mut stored, self.replaces.encoded_bytes() as u64);
        self.replaces.encode(&mut stored);
        encode_image(&self.before, &mut stored);
        encode_image(&self.after, &mut stored);
        stored
    }

    /// Parses a stored value.
    #[inline]
    #[must_use]
    pub fn decode(stored: &'a [u8]) -> Option<Self> {
        let reader = &mut Reader::new(stored.get(BODY_AT..).filter(|_| is_intent(stored))?);
        let intent = Self {
            batch: BatchId::decode(reader)?,
            key: reader.bytes().ok()?,
            replaces: Context::decode(reader.bytes().ok()?).ok()?,
            before: decode_image(reader)?,
            after: decode_image(reader)?,
        };
        reader.rest().is_empty().then_some(intent)
    }

    /// Whether a validated object, empty where there is none, has an intent.
    #[inline]
    #[must_use]
    pub fn is_in(object: &[u8]) -> bool {
        // An intent is pinned, so it has a purge time.
        object.first() == Some(&FORMAT_ENDS)
            && ObjectView::checked_before(object).siblings().any(|sibling| sibling.value.is_some_and(is_intent))
    }

    /// The intent of such an object, with its dot. Only Paxos rounds write intents, so an object has at most one.
    #[must_use]
    pub fn find(object: &'a [u8]) -> Option<(Dot, Self)> {
        let view = (!object.is_empty()).then(|| ObjectView::checked_before(object))?;
        view.siblings().find_map(|sibling| Some((sibling.dot, Self::decode(sibling.value?)?)))
    }

    /// The object in which it was found with this dot, with an image in its place.
    #[must_use]
    pub fn resolve(&self, object: &[u8], dot: Dot, image: Image) -> Vec<u8> {
        let view = ObjectView::checked_before(object);
        let mut context = view.context().to_context();
        let mut resolved = Vec::new();
        // Nearly always the intent is alone, and has replaced all that its batch has read.
        if image == Image::After && view.siblings().len() == 1 && context.includes(&self.replaces) {
            encode_single(&context, version_of(self.after, dot), &mut resolved);
            return resolved;
        }
        let mut siblings: Vec<_> = view.siblings().filter(|sibling| sibling.dot != dot).collect();
        let mut own = version_of(self.image(image), dot);
        match image {
            Image::Before => {}
            Image::After | Image::Absent => {
                let replaces_copies = own.copy_of().is_none();
                let is_stale_copy = |it: &SiblingRef<'_>| replaces_copies && it.is_copy_seen_by(&self.replaces);
                siblings.retain(|sibling| !self.replaces.covers(sibling.dot) && !is_stale_copy(sibling));
                context.merge(&self.replaces);
                if !context.fits() {
                    context = view.context().to_context();
                }
            }
            Image::Undecided => {
                context = context.without(&[dot]);
                own = version_of(self.before, Dot::new(dot.clock.previous().max(Clock::ZERO.next()), dot.actor));
            }
        }
        if own.copy_of().is_some_and(|original| self.is_deleted(original, &context, &siblings)) {
            own = SiblingRef::tombstone(own.dot);
        }
        siblings.push(own);
        siblings.sort_unstable_by_key(|sibling| sibling.dot);
        for sibling in &siblings {
            context.insert(sibling.dot);
        }
        encode_object(&context, siblings, &mut resolved);
        resolved
    }

    /// What [`Intent::resolve`] makes of a committed intent that is its key's only version. The intent has this after-image,
    /// and was written with this context and dot.
    #[must_use]
    pub fn committed_object(after: Write<'_>, mut context: Context, dot: Dot) -> Vec<u8> {
        let mut object = Vec::new();
        context.insert(dot);
        encode_single(&context, version_of(after, dot), &mut object);
        object
    }

    /// Whether a delete that the batch has not read removes a copy of `original`. The intent has hidden that copy from rule
    /// S17. A delete with a client's context must have seen the value; any other must be later.
    fn is_deleted(&self, original: Dot, context: &Context, siblings: &[SiblingRef<'_>]) -> bool {
        // Tombstone GC prunes an old original from the context of its copy, so a client may have seen only the copy.
        let is_seen = context.was_deleted(original) || context.was_all_deleted(&self.replaces);
        let mut unread = siblings.iter().filter(|other| other.value.is_none() && !self.replaces.covers(other.dot));
        unread.any(|tombstone| is_seen || lww::birth(tombstone).clock > original.clock)
    }
}

/// The parts of an intent that tell whether its key exists. They cost less to parse than an [`Intent`].
#[derive(Debug, Clone, Copy)]
pub struct IntentOutline<'a> {
    batch: BatchId,
    replaces: &'a [u8],
    values: [Option<&'a [u8]>; 2],
}

impl<'a> IntentOutline<'a> {
    /// Parses a stored value.
    #[inline(always)]
    #[must_use]
    pub fn decode(stored: &'a [u8]) -> Option<Self> {
        if !is_intent(stored) {
            return None;
        }
        let reader = &mut Reader::new(stored.get(BODY_AT..)?);
        let batch = BatchId::decode(reader)?;
        let _key = reader.bytes().ok()?;
        let replaces = reader.bytes().ok()?;
        Some(Self { batch, replaces, values: [value_of_image(reader)?, value_of_image(reader)?] })
    }

    /// Its batch.
    #[must_use]
    pub fn batch(&self) -> BatchId {
        self.batch
    }

    /// The encoding of [`Intent::replaces`], which is not checked.
    #[must_use]
    pub fn replaces(&self) -> &'a [u8] {
        self.replaces
    }

    /// The values of the before-image and the after-image.
    #[must_use]
    pub fn values(&self) -> [Option<&'a [u8]>; 2] {
        self.values
    }
}

/// An image, as a Paxos round would have written it.
fn version_of(image: Write<'_>, dot: Dot) -> SiblingRef<'_> {
    let value_dot = image.value_dot.filter(|birth| dot.may_touch(*birth) && !mutated(Mutation::ImageGetsNewBirth));
    let image = Write { value_dot, ..image };
    SiblingRef {
        dot,
        expires_at_ms: image.expires_at_ms,
        value: image.value,
        value_dot: image.value.and(value_dot),
        ends_at_ms: retention::purge_time_of(&image).unwrap_or_else(|| lww::purge_time_of(&image, dot)),
    }
}

fn encode_image(image: &Write<'_>, out: &mut Vec<u8>) {
    out.push(image.value.map_or(0, |_| HAS_VALUE) | image.value_dot.map_or(0, |_| HAS_VALUE_DOT));
    out.extend_from_slice(&image.expires_at_ms.to_le_bytes());
    if let Some(dot) = image.value_dot {
        out.extend_from_slice(&dot.clock.raw().to_le_bytes());
        out.extend_from_slice(&dot.actor.raw().to_le_bytes());
    }
    if let Some(value) = image.value {
        assert!(!is_intent(value), "an image is resolved");
        put_bytes(out, value);
    }
}

#[inline(always)]
fn decode_image<'a>(reader: &mut Reader<'a>) -> Option<Write<'a>> {
    let flags = reader.u8().ok().filter(|flags| flags & !(HAS_VALUE | HAS_VALUE_DOT) == 0)?;
    let mut image = Write { expires_at_ms: reader.u64().ok()?, ..Write::DELETE };
    if flags & HAS_VALUE_DOT != 0 {
        image.value_dot = Some(Dot::new(read_clock(reader)?, Actor::from_raw(reader.u64().ok()?)));
    }
    if flags & HAS_VALUE != 0 {
        image.value = Some(reader.bytes().ok().filter(|value| !is_intent(value))?);
    }
    Some(image)
}

/// Takes an image, and checks only its lengths.
#[inline(always)]
fn value_of_image<'a>(reader: &mut Reader<'a>) -> Option<Option<&'a [u8]>> {
    let flags = reader.u8().ok()?;
    reader.take(if flags & HAS_VALUE_DOT == 0 { 8 } else { 8 + 16 }).ok()?;
    if flags & HAS_VALUE == 0 { Some(None) } else { reader.bytes().ok().map(Some) }
}

/// The decisions of the batches that name one partition. It is a CASPaxos register.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct CommitRecord {
    /// No batch up to this clock can commit any more.
    pub closed: Clock,
    /// The entry of a batch up to this clock may have been removed without its coordinator.
    pub forgotten: Clock,
    /// The entry of a batch up to this clock may have been evicted or flushed before its intents.
    pub lost: Clock,
    /// The committed batches that may still have intents, with the stored names of the keys that they have written.
    pub entries: BTreeMap<BatchId, Vec<Vec<u8>>>,
}

impl CommitRecord {
    /// The stored name of a partition's record. No client can name it.
    #[must_use]
    pub fn name(partition: u16) -> Vec<u8> {
        [&MARK[..], &[NAME_KIND], &partition.to_le_bytes()].concat()
    }

    /// The partition of the record with this stored name.
    #[must_use]
    pub fn partition_of(name: &[u8]) -> Option<u16> {
        let &[NAME_KIND, low, high] = name.strip_prefix(&MARK)? else { return None };
        Some(u16::from_le_bytes([low, high]))
    }

    /// The stored form. A full node takes it.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let mut stored = [&MARKER[..], &[COMMIT_RECORD_TYPE, ONLY_REMOVED]].concat();
        for clock in [self.closed, self.forgotten, self.lost] {
            stored.extend_from_slice(&clock.raw().to_le_bytes());
        }
        for (batch, names) in &self.entries {
            batch.encode(&mut stored);
            put_varint(&mut stored, names.len() as u64);
            for name in names {
                put_bytes(&mut stored, name);
            }
        }
        stored
    }

    /// Parses a stored value.
    #[must_use]
    pub fn decode(stored: &[u8]) -> Option<Self> {
        let body = stored.get(BODY_AT..).filter(|_| is_typed(stored) && stored[TYPE_AT] == COMMIT_RECORD_TYPE)?;
        let reader = &mut Reader::new(body);
        let (closed, forgotten, lost) = (read_clock(reader)?, read_clock(reader)?, read_clock(reader)?);
        let mut entries = BTreeMap::new();
        while !reader.rest().is_empty() {
            let batch = BatchId::decode(reader)?;
            let names = (0..reader.varint::<u32>().ok()?).map(|_| reader.bytes().ok().map(<[u8]>::to_vec));
            entries.insert(batch, names.collect::<Option<_>>()?);
        }
        Some(Self { closed, forgotten, lost, entries })
    }
}

/// Whether a typed value needs the sweeper if its coordinator dies: an intent, or a commit record with entries.
pub(crate) fn awaits_cleanup(typed: &[u8]) -> bool {
    is_intent(typed) || typed.len() > EMPTY_RECORD_BYTES && typed[TYPE_AT] == COMMIT_RECORD_TYPE
}
