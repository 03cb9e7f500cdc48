//! A stream with its consumer groups: a list of [records](Record), sorted by their bytes.
//!
//! It has the layout of a list under its own type byte, packed or paged. So `of_type` says `List`, and only `is_stream`
//! tells the two apart. The leaves of its tree are plain lists, and the pointers have separators.
//!
//! Counts are differences of ranks. The header follows the newest entry, so an append is one splice in one leaf.
//!
//! Invariant: the header is the last record. It is never removed, so a stream without entries still exists (rule ST1).

mod edits;
mod record;
mod repair;
#[cfg(test)]
mod tests;

use std::ops::{Range, RangeInclusive};

use super::collection::{HEADER_BYTES, empty_header};
use super::tree::Missing;
use super::{Collection, CollectionType, Element, Elements, STREAM_TYPE, TYPE_AT};
pub use edits::Edits;
pub use record::{Consumer, Entry, Group, Header, Pending, Prefix, Record, StreamId};
pub(super) use record::{is_entry, is_header};
pub(super) use repair::KeyRange;

static ABSENT: [u8; HEADER_BYTES] = {
    let mut header = empty_header(CollectionType::List);
    header[TYPE_AT] = STREAM_TYPE;
    header
};

/// Turns a packed list of sorted records, or the header of its root, into a stream.
pub fn mark(list: &mut [u8]) {
    list[TYPE_AT] = STREAM_TYPE;
}

/// The packed form of a missing key. It has no header.
#[must_use]
pub fn absent() -> Collection<'static> {
    Collection::parse(&ABSENT).expect("it is an empty list")
}

/// The stored form of these records, which come in any order. [`Stream::repairs`] adds those that they imply, such as
/// [`Record::Owned`].
pub fn pack<'r>(records: impl IntoIterator<Item = Record<'r>>) -> Vec<u8> {
    let (mut edits, mut packed) = (Edits::default(), ABSENT.to_vec());
    for record in records {
        edits.put(record);
    }
    let mut collection = super::CollectionMut::new(&mut packed);
    edits.apply_to_packed(&mut collection);
    let repairs = Stream::new(Elements::Packed(collection.view())).repairs().expect("it has no pages");
    repairs.apply_to_packed(&mut collection);
    packed
}

/// A view of a stream. A read of a paged one may lack pages.
#[derive(Debug, Clone, Copy)]
pub struct Stream<'a> {
    elements: Elements<'a>,
}

impl<'a> Stream<'a> {
    /// The elements are those of a stream (asserted).
    #[inline]
    #[must_use]
    pub fn new(elements: Elements<'a>) -> Self {
        assert!(elements.is_stream(), "the caller has checked the type");
        Self { elements }
    }

    /// Its encoded records.
    #[must_use]
    pub fn elements(self) -> Elements<'a> {
        self.elements
    }

    /// Whether its key exists.
    #[inline]
    #[must_use]
    pub fn exists(self) -> bool {
        !self.elements.is_empty()
    }

    /// Its header. That of a missing key is all zeros.
    #[inline]
    pub fn header(self) -> Result<Header, Missing> {
        let last = match self.elements {
            Elements::Packed(packed) => packed.iter().next_back(),
            Elements::Paged(tree) => tree.last_record()?,
        };
        Ok(match last.and_then(Record::decode) {
            Some(Record::Header(header)) => header,
            _ => Header::default(),
        })
    }

    /// The number of records below these bytes.
    pub fn rank(self, key: &[u8]) -> Result<usize, Missing> {
        match self.elements {
            Elements::Packed(packed) => Ok(packed.partition_point(|record| record.label < key)),
            Elements::Paged(tree) => tree.rank_of_record(key),
        }
    }

    fn ranks_between(self, first: &Prefix, last: &Prefix) -> Result<Range<usize>, Missing> {
        match (self.rank(first.bytes()), self.rank(&last.upper_bound())) {
            (Ok(start), Ok(end)) => Ok(start..end.max(start)),
            (start, end) => Missing::gather([start, end].into_iter().map(|rank| rank.map(drop))).map(|()| 0..0),
        }
    }

    /// The ranks of the records with a prefix.
    pub fn ranks(self, prefix: &Prefix) -> Result<Range<usize>, Missing> {
        self.ranks_between(prefix, prefix)
    }

    /// The ranks of the records in which one of these ids follows the prefix.
    pub fn ranks_of_ids(self, prefix: &Prefix, ids: RangeInclusive<StreamId>) -> Result<Range<usize>, Missing> {
        self.ranks_between(&prefix.clone().id(*ids.start()), &prefix.clone().id(*ids.end()))
    }

    /// The ranks of all entries.
    #[inline]
    pub fn entries(self) -> Result<Range<usize>, Missing> {
        Ok(self.rank(&[record::ENTRY])?..self.elements.len().saturating_sub(1))
    }

    /// The ranks of the entries above an id.
    pub fn entries_after(self, id: StreamId) -> Result<Range<usize>, Missing> {
        Ok(self.rank(&Prefix::entries().id(id).upper_bound())?..self.elements.len().saturating_sub(1))
    }

    /// The records at some ranks.
    pub fn records(self, ranks: Range<usize>) -> Result<impl Iterator<Item = Record<'a>>, Missing> {
        Ok(self.elements.range(ranks)?.filter_map(Record::decode))
    }

    /// The id of the entry or pending entry at a rank.
    pub fn id_at(self, rank: usize) -> Result<StreamId, Missing> {
        Ok(Record::decode(self.elements.at(rank)?).and_then(Record::id).unwrap_or_default())
    }

    /// The key of the record at a rank. [`Stream::rank`] finds its place again, also after edits.
    pub fn key_at(self, rank: usize) -> Result<Vec<u8>, Missing> {
        let element = self.elements.at(rank)?;
        Ok(Record::decode(element).map_or_else(|| element.label.to_vec(), |record| record.key().bytes().to_vec()))
    }

    fn get(self, key: &Prefix) -> Result<Option<Record<'a>>, Missing> {
        let found = match self.elements {
            Elements::Packed(packed) => search(packed, key.bytes()).1,
            Elements::Paged(tree) => {
                tree.charge_descents(1)?;
                tree.path_to_record(key.bytes())?.1
            }
        };
        Ok(found.and_then(Record::decode))
    }

    /// The entry with an id.
    pub fn entry(self, id: StreamId) -> Result<Option<Entry<'a>>, Missing> {
        let Some(Record::Entry(entry)) = self.get(&Prefix::entries().id(id))? else { return Ok(None) };
        Ok(Some(entry))
    }

    /// The group with a name.
    pub fn group(self, name: &[u8]) -> Result<Option<Group<'a>>, Missing> {
        let Some(Record::Group(group)) = self.get(&Prefix::groups().name(name))? else { return Ok(None) };
        Ok(Some(group))
    }

    /// A consumer of a group.
    pub fn consumer(self, group: &[u8], name: &[u8]) -> Result<Option<Consumer<'a>>, Missing> {
        let Some(Record::Consumer(consumer)) = self.get(&Prefix::consumers(group).name(name))? else { return Ok(None) };
        Ok(Some(consumer))
    }

    /// A pending entry of a group.
    pub fn pending(self, group: &[u8], id: StreamId) -> Result<Option<Pending<'a>>, Missing> {
        let Some(Record::Pending(pending)) = self.get(&Prefix::pending(group).id(id))? else { return Ok(None) };
        Ok(Some(pending))
    }

    /// The pending entries at some ranks of [`Prefix::pending`] or [`Prefix::owned`].
    pub fn pending_at(self, ranks: Range<usize>) -> Result<Vec<Pending<'a>>, Missing> {
        let found = Missing::collect(self.records(ranks)?.map(|record| match record {
            Record::Pending(pending) => Ok(Some(pending)),
            Record::Owned { group, id, .. } => self.pending(group, id),
            _ => Ok(None),
        }))?;
        Ok(found.into_iter().flatten().collect())
    }

    /// All groups, by name.
    pub fn groups(self) -> Result<Vec<Group<'a>>, Missing> {
        let as_group = |record| if let Record::Group(group) = record { Some(group) } else { None };
        let mut groups: Vec<_> = self.records(self.ranks(&Prefix::groups())?)?.filter_map(as_group).collect();
        groups.sort_unstable_by_key(|group| group.name);
        Ok(groups)
    }

    /// All consumers of a group, by name.
    pub fn consumers(self, group: &[u8]) -> Result<Vec<Consumer<'a>>, Missing> {
        let as_consumer = |record| if let Record::Consumer(consumer) = record { Some(consumer) } else { None };
        let records = self.records(self.ranks(&Prefix::consumers(group))?)?;
        let mut consumers: Vec<_> = records.filter_map(as_consumer).collect();
        consumers.sort_unstable_by_key(|consumer| consumer.name);
        Ok(consumers)
    }
}

/// The position of a key among sorted records, and the record that has it.
pub(super) fn search<'a>(records: Collection<'a>, key: &[u8]) -> (usize, Option<Element<'a>>) {
    let position = records.partition_point(|record| record.label < key);
    (position, records.range(position..records.len()).next().filter(|record| record.label.starts_with(key)))
}
