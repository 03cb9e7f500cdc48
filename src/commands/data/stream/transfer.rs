//! A stream as the items of [`annulus_rdb::stream`]: whole for DUMP and RESTORE, and in parts for DYN.XDUMP, DYN.XLOAD
//! and backups. Redis' commands would not do for a copy: they can neither show nor set the times of consumers, nor add
//! a pending entry whose entry is deleted.
//!
//! DYN.XDUMP reads the cursors of the groups, then the pending entries, and then the entries up to the last id of that
//! moment. So the copy of a busy stream ends, and its groups may deliver an entry again but skip none. That needs
//! rule ST3, which the option STALE gives up for a quorum read.
//!
//! Invariant: a load is checked like any client's input, so the records of a stream always agree with each other.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use annulus_object::value::stream::{
    self, Consumer, Edits, Entry, Group, Header, Pending, Prefix, Record, Stream, StreamId,
};
use annulus_object::value::tree::TreeId;
use annulus_object::value::{CollectionMut, Element, Elements};
use annulus_rdb::Spool;
use annulus_rdb::stream::{self as rdb, Builder, Item};

use super::apply;
use super::entries::checked_entry_bytes;
use super::groups::{check_consumers, check_name};
use crate::commands::call::{Call, SYNTAX_ERROR, Stop};
use crate::commands::dump::BAD_DATA;
use crate::commands::elements::is;
use crate::commands::keys::NO_SUCH_KEY;

/// A part ends with the record that reaches this size.
const PART_BYTES: usize = 256 << 10;
/// The pages of at most so many records are fetched together, since their size is not known before.
const FETCHED_RECORDS_MAX: usize = 128;
/// [`rdb::decode_part`] limits the words of a part, and in a backup an entry shares its part with others. Only DYN.XLOAD can
/// bring so many.
const ENTRY_WORDS_MAX: usize = 3_500_000;

fn rdb_id(id: StreamId) -> rdb::Id {
    rdb::id(id.ms(), id.sequence())
}

fn stored_id(id: rdb::Id) -> StreamId {
    let [ms, sequence] = rdb::halves(id);
    StreamId::new(ms, sequence)
}

/// `None` for the index by consumer, which the pending entries imply.
fn item_of(record: Record<'_>) -> Option<Item> {
    Some(match record {
        Record::Header(Header { last_id, max_deleted_id, entries_added, .. }) => Item::Header(rdb::Header {
            last_id: rdb_id(last_id),
            max_deleted_id: rdb_id(max_deleted_id),
            entries_added,
        }),
        Record::Entry(entry) => Item::Entry(rdb_id(entry.id), entry.strings().map(<[u8]>::to_vec).collect()),
        Record::Group(Group { name, last_delivered_id, entries_read, .. }) => {
            Item::Group(name.into(), rdb::Cursor { last_delivered: rdb_id(last_delivered_id), entries_read })
        }
        Record::Consumer(Consumer { group, name, seen_ms, active_ms, .. }) => {
            Item::Consumer(group.into(), name.into(), rdb::Consumer { seen_ms, active_ms })
        }
        Record::Pending(Pending { group, id, consumer, delivered_ms, deliveries, .. }) => Item::Pending(
            group.into(),
            rdb_id(id),
            rdb::Pending { consumer: consumer.into(), delivered_ms, deliveries },
        ),
        _ => return None,
    })
}

/// The items of a whole stream, or of one leaf.
pub(crate) fn items_of<'a>(records: impl Iterator<Item = Element<'a>>) -> impl Iterator<Item = Item> {
    records.filter_map(Record::decode).filter_map(item_of)
}

pub(crate) fn unpack<'a>(records: impl Iterator<Item = Element<'a>>) -> Result<rdb::Stream, Stop> {
    let mut builder = Builder::new(Spool::in_memory());
    let added = items_of(records).try_for_each(|item| builder.add(item));
    added.and_then(|()| builder.finish()).map_err(|error| format!("ERR {error}").into())
}

pub(crate) fn pack(stream: &rdb::Stream, entry_bytes_max: usize) -> Result<Vec<u8>, Stop> {
    let items = stream.items().map(|item| item.expect("a node keeps a decoded stream in memory"));
    let load = Load::of(Stream::new(Elements::Packed(stream::absent())), items, entry_bytes_max)?;
    let mut packed = stream::absent().packed().to_vec();
    load.edits.apply_to_packed(&mut CollectionMut::new(&mut packed));
    Ok(packed)
}

/// Whether a node takes the names and the consumers of a stream.
pub(crate) fn is_within_limits(stream: &rdb::Stream) -> bool {
    let mut consumers = 0;
    stream.group_items().all(|item| {
        let (Item::Group(name, _) | Item::Consumer(_, name, _)) = &item else { return true };
        consumers = if matches!(item, Item::Group(..)) { 0 } else { consumers + 1 };
        check_name(name).and(check_consumers(consumers)).is_ok()
    })
}

/// The edits that add some items to a stream. Each item must follow those that it refers to, and may exist already.
struct Load<'a> {
    stream: Stream<'a>,
    edits: Edits,
    header: Option<Header>,
    /// The number of entries after the edits.
    length: usize,
    /// The groups, consumers and pending entries among the items.
    groups: BTreeSet<Vec<u8>>,
    new_consumers: BTreeMap<Vec<u8>, BTreeSet<Vec<u8>>>,
    pending: BTreeSet<(Vec<u8>, StreamId)>,
    last_entry: StreamId,
}

fn require(holds: bool) -> Result<(), Stop> {
    if holds { Ok(()) } else { Err(BAD_DATA.into()) }
}

impl<'a> Load<'a> {
    fn of(stream: Stream<'a>, items: impl IntoIterator<Item = Item>, entry_bytes_max: usize) -> Result<Self, Stop> {
        let mut load = Self {
            stream,
            edits: Edits::default(),
            header: stream.exists().then_some(stream.header()?),
            length: stream.entries()?.len(),
            groups: BTreeSet::new(),
            new_consumers: BTreeMap::new(),
            pending: BTreeSet::new(),
            last_entry: StreamId::ZERO,
        };
        for item in items {
            match item {
                Item::Header(header) => load.add_header(header),
                Item::Entry(id, words) => load.add_entry(stored_id(id), &words, entry_bytes_max),
                Item::Group(name, cursor) => load.add_group(name, cursor),
                Item::Consumer(group, name, times) => load.add_consumer(group, name, times),
                Item::Pending(group, id, pending) => load.add_pending(group, stored_id(id), &pending),
            }?;
        }
        Ok(load)
    }

    fn header(&self) -> Result<Header, Stop> {
        Ok(self.header.ok_or(NO_SUCH_KEY)?)
    }

    fn add_header(&mut self, header: rdb::Header) -> Result<(), Stop> {
        let header = Header::new(stored_id(header.last_id), stored_id(header.max_deleted_id), header.entries_added);
        self.edits.put(Record::Header(header));
        require(*self.header.get_or_insert(header) == header)
    }

    fn add_entry(&mut self, id: StreamId, words: &[Vec<u8>], bytes_max: usize) -> Result<(), Stop> {
        let header = self.header()?;
        self.length += usize::from(self.stream.entry(id)?.is_none());
        require(id > self.last_entry && id <= header.last_id && self.length as u64 <= header.entries_added)?;
        require(words.len() <= ENTRY_WORDS_MAX)?;
        self.last_entry = id;
        let mut record = Vec::with_capacity(checked_entry_bytes(words, bytes_max)?);
        Entry::encode(id, words, &mut record);
        self.edits.put(Record::Entry(Entry::of(Element::bare(&record))));
        Ok(())
    }

    fn add_group(&mut self, name: Vec<u8>, cursor: rdb::Cursor) -> Result<(), Stop> {
        self.header()?;
        check_name(&name)?;
        self.edits.put(Record::Group(Group::new(&name, stored_id(cursor.last_delivered), cursor.entries_read)));
        require(self.groups.insert(name))
    }

    fn add_consumer(&mut self, group: Vec<u8>, name: Vec<u8>, times: rdb::Consumer) -> Result<(), Stop> {
        require(self.groups.contains(&group) || self.stream.group(&group)?.is_some())?;
        check_name(&name)?;
        self.edits.put(Record::Consumer(Consumer::new(&group, &name, times.seen_ms, times.active_ms)));
        if self.stream.consumer(&group, &name)?.is_some() {
            return Ok(());
        }
        let stored = self.stream.ranks(&Prefix::consumers(&group))?.len();
        let new = self.new_consumers.entry(group).or_default();
        new.insert(name);
        check_consumers(stored + new.len())
    }

    fn add_pending(&mut self, group: Vec<u8>, id: StreamId, pending: &rdb::Pending) -> Result<(), Stop> {
        let has_new_owner = self.new_consumers.get(&group).is_some_and(|names| names.contains(&pending.consumer));
        require(has_new_owner || self.stream.consumer(&group, &pending.consumer)?.is_some())?;
        let new = Pending::new(&group, id, &pending.consumer, pending.delivered_ms, pending.deliveries);
        self.edits.put_pending(new, self.stream.pending(&group, id)?);
        require(self.pending.insert((group, id)))
    }
}

pub(super) fn xload(call: &mut Call<'_>) -> Result<(), Stop> {
    let stream = call.key.stream()?;
    let items = rdb::decode_part(call.args[2]).ok_or(BAD_DATA)?;
    let Load { edits, length, .. } = Load::of(stream, items, call.scope.value_bytes_max)?;
    apply(call, &edits)?;
    call.reply.integer(length)
}

/// Where DYN.XDUMP goes on. A client sees the fields in turn, with zero for `None`.
struct DumpCursor {
    /// Tells the stream from a later one under the same key. A packed stream has no id, and is a single part.
    tree: Option<TreeId>,
    /// The last id of the copy, once all groups have been read.
    last_id: Option<StreamId>,
    /// The key of the next record.
    key: Vec<u8>,
}

impl DumpCursor {
    fn decode(bytes: &[u8]) -> Option<Self> {
        let (tree, bytes) = bytes.split_first_chunk()?;
        let tree = Some(TreeId(u128::from_be_bytes(*tree)));
        let (last_id, key) = bytes.split_first_chunk()?;
        let last_id = stored_id(rdb::Id::from_be_bytes(*last_id));
        Some(Self { tree, last_id: (last_id != StreamId::ZERO).then_some(last_id), key: key.to_vec() })
    }

    fn encode(&self) -> Vec<u8> {
        let tree = self.tree.map_or(0, |tree| tree.0);
        [&tree.to_be_bytes(), &rdb_id(self.last_id.unwrap_or_default()).to_be_bytes(), &self.key[..]].concat()
    }
}

pub(super) fn xdump(call: &mut Call<'_>) -> Result<(), Stop> {
    let is_stale = call.args.get(2).is_some_and(|word| is(word, "STALE"));
    let given = match &call.args[2 + usize::from(is_stale)..] {
        [] => None,
        [cursor] => Some(DumpCursor::decode(cursor).ok_or("ERR invalid cursor")?),
        _ => return Err(SYNTAX_ERROR.into()),
    };
    let stream = call.key.stream()?;
    let tree = if let Elements::Paged(tree) = stream.elements() { Some(tree.id()) } else { None };
    let mut cursor = given.unwrap_or(DumpCursor { tree, last_id: None, key: Vec::new() });
    if !stream.exists() || cursor.tree != tree {
        return call.reply.null();
    }
    let last = cursor.last_id.unwrap_or(StreamId::MAX);
    let stop = stream.entries_after(last)?.start;
    let ranks = if tree.is_some() { first_part(stream, stream.rank(&cursor.key)?.min(stop)..stop)? } else { 0..stop };
    let mut header = None;
    if cursor.last_id.is_none() && ranks.end >= stream.entries()?.start {
        cursor.last_id = Some(header.insert(stream.header()?).last_id);
    }
    cursor.key = stream.key_at(ranks.end)?;
    let records = header.map(Record::Header).into_iter().chain(stream.records(ranks.clone())?);
    call.reply.array(2)?;
    call.reply.bulk(&if ranks.end < stop { cursor.encode() } else { Vec::new() })?;
    call.reply.bulk(&rdb::encode_part(records.filter_map(item_of)))
}

/// As many of these ranks as make a part.
fn first_part(stream: Stream<'_>, ranks: Range<usize>) -> Result<Range<usize>, Stop> {
    let (mut end, mut bytes) = (ranks.start, 0);
    while end < ranks.end {
        let step = (end - ranks.start).clamp(1, FETCHED_RECORDS_MAX);
        for record in stream.elements().range(end..ranks.end.min(end + step))? {
            end += 1;
            bytes += record.label.len() + Element::OVERHEAD_BYTES;
            if bytes >= PART_BYTES {
                return Ok(ranks.start..end);
            }
        }
    }
    Ok(ranks)
}
