//! The records of a stream. Each is a key and a value, and no key is a prefix of another.
//!
//! ```text
//! group     0x10 group             │ last delivered id, entries read?
//! consumer  0x20 group consumer    │ seen time, active time?
//! pending   0x30 group id          │ consumer, delivery time, deliveries
//! owned     0x40 group consumer id │
//! entry     0xE0 id                │ count of strings (LEB128), fields and values in turn
//! header    0xF0                   │ last id, highest deleted id, entries added
//! ```
//!
//! A string follows its length in LEB128. A number is its length in one byte and its big-endian bytes without leading
//! zeros, so numbers sort bytewise. An id is two numbers. An optional number (?) is 0 if absent, and else one higher.

use std::fmt;

use annulus_base::bytes::{Reader, put_bytes, put_varint};

use crate::value::Element;

const GROUP: u8 = 0x10;
const CONSUMER: u8 = 0x20;
const PENDING: u8 = 0x30;
const OWNED: u8 = 0x40;
pub(super) const ENTRY: u8 = 0xE0;
const HEADER: u8 = 0xF0;

/// The id of an entry: milliseconds and a sequence number.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct StreamId(u128);

impl StreamId {
    /// No entry has it.
    pub const ZERO: Self = Self(0);
    /// The highest id.
    pub const MAX: Self = Self(u128::MAX);

    /// The id `ms-sequence`.
    #[must_use]
    pub const fn new(ms: u64, sequence: u64) -> Self {
        Self((ms as u128) << 64 | sequence as u128)
    }

    /// Its first part.
    #[must_use]
    pub const fn ms(self) -> u64 {
        (self.0 >> 64) as u64
    }

    /// Its second part.
    #[must_use]
    pub const fn sequence(self) -> u64 {
        self.0 as u64
    }

    /// The lowest id above it.
    #[must_use]
    pub fn successor(self) -> Option<Self> {
        self.0.checked_add(1).map(Self)
    }

    /// The highest id below it.
    #[must_use]
    pub fn predecessor(self) -> Option<Self> {
        self.0.checked_sub(1).map(Self)
    }
}

impl fmt::Display for StreamId {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}-{}", self.ms(), self.sequence())
    }
}

/// The counters of a stream.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Header {
    /// No entry has a higher id.
    pub last_id: StreamId,
    /// The highest id that XDEL has removed.
    pub max_deleted_id: StreamId,
    /// The entries that were ever added.
    pub entries_added: u64,
}

/// A consumer group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct Group<'a> {
    /// Its name.
    pub name: &'a [u8],
    /// Its cursor.
    pub last_delivered_id: StreamId,
    /// The entries that were added up to the cursor, if that is known.
    pub entries_read: Option<u64>,
}

/// A consumer. Times are Unix milliseconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct Consumer<'a> {
    /// The name of its group.
    pub group: &'a [u8],
    /// Its name.
    pub name: &'a [u8],
    /// When it last asked for entries.
    pub seen_ms: u64,
    /// When it last got one.
    pub active_ms: Option<u64>,
}

/// An entry that was delivered and is not acknowledged.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct Pending<'a> {
    /// The name of its group.
    pub group: &'a [u8],
    /// The entry, which may have been removed since.
    pub id: StreamId,
    /// The name of its owner.
    pub consumer: &'a [u8],
    /// The last delivery, in Unix milliseconds.
    pub delivered_ms: u64,
    /// The number of deliveries.
    pub deliveries: u64,
}

/// An entry.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Entry<'a> {
    /// Its id.
    pub id: StreamId,
    body: &'a [u8],
}

impl Header {
    /// A header with these fields.
    #[must_use]
    pub fn new(last_id: StreamId, max_deleted_id: StreamId, entries_added: u64) -> Self {
        Self { last_id, max_deleted_id, entries_added }
    }
}

impl<'a> Group<'a> {
    /// A group with these fields.
    #[must_use]
    pub fn new(name: &'a [u8], last_delivered_id: StreamId, entries_read: Option<u64>) -> Self {
        Self { name, last_delivered_id, entries_read }
    }
}

impl<'a> Consumer<'a> {
    /// A consumer with these fields.
    #[must_use]
    pub fn new(group: &'a [u8], name: &'a [u8], seen_ms: u64, active_ms: Option<u64>) -> Self {
        Self { group, name, seen_ms, active_ms }
    }
}

impl<'a> Pending<'a> {
    /// A pending entry with these fields.
    #[must_use]
    pub fn new(group: &'a [u8], id: StreamId, consumer: &'a [u8], delivered_ms: u64, deliveries: u64) -> Self {
        Self { group, id, consumer, delivered_ms, deliveries }
    }

    /// Its record in the index by consumer.
    #[must_use]
    pub fn owned(self) -> Record<'a> {
        Record::Owned { group: self.group, consumer: self.consumer, id: self.id }
    }
}

impl<'a> Entry<'a> {
    /// Appends the record of an entry. `strings` are its fields and values in turn.
    #[inline]
    pub fn encode(id: StreamId, strings: &[impl AsRef<[u8]>], out: &mut Vec<u8>) {
        out.push(ENTRY);
        put_id(out, id);
        put_varint(out, strings.len() as u64);
        for string in strings {
            put_bytes(out, string.as_ref());
        }
    }

    /// The entry in an encoded record; an empty one if that is no entry.
    #[inline]
    #[must_use]
    pub fn of(record: Element<'a>) -> Self {
        if let Some(Record::Entry(entry)) = Record::decode(record) { entry } else { Self::default() }
    }

    /// Its fields and values in turn.
    #[inline]
    pub fn strings(self) -> impl ExactSizeIterator<Item = &'a [u8]> + Clone {
        let mut reader = Reader::new(self.body);
        let count = reader.varint::<usize>().unwrap_or(0).min(self.body.len());
        (0..count).map(move |_| reader.bytes().unwrap_or_default())
    }
}

/// A decoded record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
#[allow(missing_docs, reason = "the types say it")]
pub enum Record<'a> {
    Group(Group<'a>),
    Consumer(Consumer<'a>),
    Pending(Pending<'a>),
    /// Indexes a pending entry by its consumer.
    Owned {
        group: &'a [u8],
        consumer: &'a [u8],
        id: StreamId,
    },
    Entry(Entry<'a>),
    Header(Header),
}

impl<'a> Record<'a> {
    /// Parses an element of a stream.
    #[inline]
    #[must_use]
    pub fn decode(element: Element<'a>) -> Option<Self> {
        let reader = &mut Reader::new(element.label);
        let record = match reader.u8().ok()? {
            GROUP => Self::Group(Group {
                name: reader.bytes().ok()?,
                last_delivered_id: read_id(reader)?,
                entries_read: read_number(reader)?.checked_sub(1),
            }),
            CONSUMER => Self::Consumer(Consumer {
                group: reader.bytes().ok()?,
                name: reader.bytes().ok()?,
                seen_ms: read_number(reader)?,
                active_ms: read_number(reader)?.checked_sub(1),
            }),
            PENDING => Self::Pending(Pending {
                group: reader.bytes().ok()?,
                id: read_id(reader)?,
                consumer: reader.bytes().ok()?,
                delivered_ms: read_number(reader)?,
                deliveries: read_number(reader)?,
            }),
            OWNED => Self::Owned { group: reader.bytes().ok()?, consumer: reader.bytes().ok()?, id: read_id(reader)? },
            ENTRY => Self::Entry(Entry { id: read_id(reader)?, body: reader.take_rest() }),
            HEADER => Self::Header(Header::new(read_id(reader)?, read_id(reader)?, read_number(reader)?)),
            _ => return None,
        };
        reader.rest().is_empty().then_some(record)
    }

    /// The id of an entry or a pending entry.
    #[must_use]
    pub fn id(self) -> Option<StreamId> {
        match self {
            Self::Pending(Pending { id, .. }) | Self::Owned { id, .. } | Self::Entry(Entry { id, .. }) => Some(id),
            Self::Group(_) | Self::Consumer(_) | Self::Header(_) => None,
        }
    }

    /// One line for an operator. `show` formats a client's string.
    pub fn describe(self, show: impl Fn(&[u8]) -> String) -> String {
        match self {
            Self::Group(Group { name, last_delivered_id, .. }) => {
                format!("group {} at {last_delivered_id}", show(name))
            }
            Self::Consumer(Consumer { group, name, .. }) => format!("consumer {} of {}", show(name), show(group)),
            Self::Pending(Pending { group, id, deliveries, .. }) => {
                format!("{id} pending in {} (delivery {deliveries})", show(group))
            }
            Self::Owned { group, consumer, id } => format!("{id} owned by {} of {}", show(consumer), show(group)),
            Self::Entry(entry) => entry.strings().fold(entry.id.to_string(), |text, string| text + " " + &show(string)),
            Self::Header(Header { last_id, entries_added, .. }) => format!("last id {last_id} ({entries_added} added)"),
        }
    }

    pub(super) fn key(self) -> Prefix {
        match self {
            Self::Group(group) => Prefix::groups().name(group.name),
            Self::Consumer(consumer) => Prefix::consumers(consumer.group).name(consumer.name),
            Self::Pending(pending) => Prefix::pending(pending.group).id(pending.id),
            Self::Owned { group, consumer, id } => Prefix::owned(group).name(consumer).id(id),
            Self::Entry(entry) => Prefix::entries().id(entry.id),
            Self::Header(_) => Prefix::of(HEADER),
        }
    }

    /// Appends it.
    #[inline]
    pub fn encode(self, out: &mut Vec<u8>) {
        match self {
            Self::Header(_) => out.push(HEADER),
            _ => out.extend_from_slice(self.key().bytes()),
        }
        self.encode_value(out);
    }

    #[inline]
    pub(super) fn encode_value(self, out: &mut Vec<u8>) {
        let optional = |number: Option<u64>| number.map_or(0, |number| number.saturating_add(1));
        match self {
            Self::Group(group) => {
                put_id(out, group.last_delivered_id);
                put_number(out, optional(group.entries_read));
            }
            Self::Consumer(consumer) => {
                put_number(out, consumer.seen_ms);
                put_number(out, optional(consumer.active_ms));
            }
            Self::Pending(pending) => {
                put_bytes(out, pending.consumer);
                put_number(out, pending.delivered_ms);
                put_number(out, pending.deliveries);
            }
            Self::Owned { .. } => {}
            Self::Entry(entry) => out.extend_from_slice(entry.body),
            Self::Header(header) => {
                put_id(out, header.last_id);
                put_id(out, header.max_deleted_id);
                put_number(out, header.entries_added);
            }
        }
    }
}

pub(in crate::value) fn is_header(record: Element<'_>) -> bool {
    record.label.first() == Some(&HEADER)
}

pub(in crate::value) fn is_entry(record: Element<'_>) -> bool {
    record.label.first() == Some(&ENTRY)
}

/// A key, or its first parts.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
#[must_use]
pub struct Prefix(Vec<u8>);

impl Prefix {
    fn of(tag: u8) -> Self {
        let mut bytes = Vec::with_capacity(48);
        bytes.push(tag);
        Self(bytes)
    }

    /// All groups. A name follows.
    pub fn groups() -> Self {
        Self::of(GROUP)
    }

    /// The consumers of a group. A name follows.
    pub fn consumers(group: &[u8]) -> Self {
        Self::of(CONSUMER).name(group)
    }

    /// The pending entries of a group. An id follows.
    pub fn pending(group: &[u8]) -> Self {
        Self::of(PENDING).name(group)
    }

    /// The same by consumer. A name and an id follow.
    pub fn owned(group: &[u8]) -> Self {
        Self::of(OWNED).name(group)
    }

    /// All entries. An id follows.
    pub fn entries() -> Self {
        Self::of(ENTRY)
    }

    /// Appends a name.
    pub fn name(mut self, name: &[u8]) -> Self {
        put_bytes(&mut self.0, name);
        self
    }

    pub(super) fn id(mut self, id: StreamId) -> Self {
        put_id(&mut self.0, id);
        self
    }

    pub(super) fn bytes(&self) -> &[u8] {
        &self.0
    }

    /// The lowest bytes above all records with this prefix.
    pub(super) fn upper_bound(&self) -> Vec<u8> {
        let last = self.0.iter().rposition(|byte| *byte < u8::MAX).expect("a tag is below 0xFF");
        [&self.0[..last], &[self.0[last] + 1]].concat()
    }
}

#[inline]
fn put_number(out: &mut Vec<u8>, number: u64) {
    let zeros = number.leading_zeros() / 8;
    out.push(8 - zeros as u8);
    // A copy of constant length needs no call.
    out.extend_from_slice(&number.unbounded_shl(8 * zeros).to_be_bytes());
    out.truncate(out.len() - zeros as usize);
}

#[inline]
fn put_id(out: &mut Vec<u8>, id: StreamId) {
    put_number(out, id.ms());
    put_number(out, id.sequence());
}

#[inline]
fn read_number(reader: &mut Reader<'_>) -> Option<u64> {
    let length = reader.u8().ok().filter(|length| *length <= 8)?;
    Some(reader.take(length.into()).ok()?.iter().fold(0, |number, byte| number << 8 | u64::from(*byte)))
}

#[inline]
fn read_id(reader: &mut Reader<'_>) -> Option<StreamId> {
    Some(StreamId::new(read_number(reader)?, read_number(reader)?))
}
