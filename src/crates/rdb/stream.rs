//! Streams with their consumer groups.
//!
//! A [`Stream`] is whole, as in a file. It is also a sequence of [`Item`]s, in which form a large one travels in parts.
//! A [`Builder`] joins them again.

mod builder;
pub(crate) mod decode;
pub(crate) mod encode;
mod node;
mod part;

use std::collections::BTreeMap;
use std::io;

use crate::Blob;
pub use builder::Builder;
pub use part::{decode_part, encode_part, is_part};

/// The id of an entry: milliseconds in the upper half, and a sequence number in the lower.
pub type Id = u128;

/// Joins the halves of an id.
pub fn id(ms: u64, sequence: u64) -> Id {
    Id::from(ms) << 64 | Id::from(sequence)
}

/// The milliseconds and the sequence number of an id.
pub fn halves(id: Id) -> [u64; 2] {
    [(id >> 64) as u64, id as u64]
}

/// A stream. Its ids ascend up to the header's last id at most, and each pending entry has a consumer in its group.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Stream {
    header: Header,
    /// The entries: see [`node`]. Equal entries give equal nodes.
    nodes: Vec<Blob>,
    length: u64,
    first_id: Id,
    groups: BTreeMap<Vec<u8>, Group>,
    /// The sum and the maximum of [`Item::bytes`].
    bytes: usize,
    item_bytes_max: usize,
}

/// The counters of a stream.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Header {
    /// The highest id that was ever added.
    pub last_id: Id,
    /// The highest id that XDEL has removed.
    pub max_deleted_id: Id,
    /// The number of entries that were ever added.
    pub entries_added: u64,
}

/// How far a group has read.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Cursor {
    /// The id after which the next delivery begins.
    pub last_delivered: Id,
    /// The number of entries that were ever added up to that id, if it is known.
    pub entries_read: Option<u64>,
}

/// The times of a consumer, in Unix milliseconds.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Consumer {
    /// Its last attempt to read or claim.
    pub seen_ms: u64,
    /// Its last success.
    pub active_ms: Option<u64>,
}

/// An entry that was delivered and not acknowledged. The entry itself may be deleted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Pending {
    /// The name of its owner.
    pub consumer: Vec<u8>,
    /// The last delivery, in Unix milliseconds.
    pub delivered_ms: u64,
    /// The number of deliveries.
    pub deliveries: u64,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct Group {
    cursor: Cursor,
    consumers: BTreeMap<Vec<u8>, Consumer>,
    pending: BTreeMap<Id, Pending>,
}

/// One fact of a stream. The enum is exhaustive, because a copy that passed over a kind of item would lose data.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Item {
    /// The counters.
    Header(Header),
    /// An id, and at least one field with its value, in turn.
    Entry(Id, Vec<Vec<u8>>),
    /// A group's name and cursor.
    Group(Vec<u8>, Cursor),
    /// The names of a group and of its consumer, and the consumer's times.
    Consumer(Vec<u8>, Vec<u8>, Consumer),
    /// A group's name, and one of its pending entries.
    Pending(Vec<u8>, Id, Pending),
}

impl Item {
    /// An upper bound of its size in a part.
    pub fn bytes(&self) -> usize {
        const NUMBERS_BYTES: usize = 48;
        const LENGTH_BYTES: usize = 5;
        let strings = match self {
            Self::Header(_) => 0,
            Self::Entry(_, words) => words.iter().map(|word| LENGTH_BYTES + word.len()).sum(),
            Self::Group(name, _) => name.len(),
            Self::Consumer(group, consumer, _) | Self::Pending(group, _, Pending { consumer, .. }) => {
                group.len() + consumer.len()
            }
        };
        NUMBERS_BYTES + strings
    }
}

impl Stream {
    /// The number of entries.
    pub fn length(&self) -> u64 {
        self.length
    }

    /// The sum of [`Item::bytes`].
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// The maximum of [`Item::bytes`].
    pub fn item_bytes_max(&self) -> usize {
        self.item_bytes_max
    }

    /// The header, the entries, and then each group with its consumers and its pending entries. So an item follows those
    /// that it refers to. Only the file of a [`Spool`](crate::Spool) can fail.
    pub fn items(&self) -> impl Iterator<Item = io::Result<Item>> {
        let entries = self.nodes.iter().flat_map(|node| match node.read().and_then(|bytes| node::entries(&bytes)) {
            Ok(entries) => entries.into_iter().map(Ok).collect(),
            Err(error) => vec![Err(error)],
        });
        std::iter::once(Ok(Item::Header(self.header))).chain(entries).chain(self.group_items().map(Ok))
    }

    /// The items after the entries.
    pub fn group_items(&self) -> impl Iterator<Item = Item> {
        self.groups.iter().flat_map(|(name, group)| {
            let consumers = group.consumers.iter().map(|(it, times)| Item::Consumer(name.clone(), it.clone(), *times));
            let pending = group.pending.iter().map(|(id, pending)| Item::Pending(name.clone(), *id, pending.clone()));
            std::iter::once(Item::Group(name.clone(), group.cursor)).chain(consumers).chain(pending)
        })
    }

    /// Whether two streams are equal but for the times of their consumers, which Redis neither replicates nor logs.
    pub fn is_replica_of(&self, other: &Self) -> bool {
        let is_equal = |(one, other): (&Group, &Group)| {
            one.cursor == other.cursor
                && one.pending == other.pending
                && one.consumers.keys().eq(other.consumers.keys())
        };
        self.header == other.header
            && self.groups.keys().eq(other.groups.keys())
            && self.groups.values().zip(other.groups.values()).all(is_equal)
            && self.nodes == other.nodes
    }
}
