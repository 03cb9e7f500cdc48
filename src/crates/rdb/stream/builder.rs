//! Joins items to a stream.

use std::collections::BTreeSet;
use std::io::{self, ErrorKind};

use super::{Consumer, Header, Id, Item, Stream, node};
use crate::Spool;

/// The defaults of Redis' `stream-node-max-entries` and `stream-node-max-bytes`.
const NODE_ENTRIES_MAX: usize = 100;
const NODE_BYTES_MAX: usize = 4096;

/// Takes the entries in the order of their ids, and the other items in any order.
///
/// The items may have been read at different moments. So those of a missing group are dropped, and the missing consumer
/// of a pending entry is added. An error of the kind `InvalidData` means that the items are no stream; others are the
/// spool's.
#[derive(Debug)]
pub struct Builder {
    stream: Stream,
    spool: Spool,
    header: Option<Header>,
    last_entry: Id,
    /// The entries of the next node, and the bytes of their words.
    tail: Vec<(Id, Vec<Vec<u8>>)>,
    tail_bytes: usize,
    groups: BTreeSet<Vec<u8>>,
}

impl Builder {
    /// The spool takes the entries. The groups stay in memory.
    pub fn new(spool: Spool) -> Self {
        let stream = Stream::default();
        Self { stream, spool, header: None, last_entry: 0, tail: Vec::new(), tail_bytes: 0, groups: BTreeSet::new() }
    }

    /// Adds an item.
    pub fn add(&mut self, item: Item) -> io::Result<()> {
        let bytes = item.bytes();
        let groups = &mut self.stream.groups;
        match item {
            Item::Header(header) => self.header = Some(header),
            Item::Entry(id, words) => {
                self.add_entry(id, words)?;
                self.count(bytes);
            }
            Item::Group(name, cursor) => {
                groups.entry(name.clone()).or_default().cursor = cursor;
                self.groups.insert(name);
            }
            Item::Consumer(group, name, times) => _ = groups.entry(group).or_default().consumers.insert(name, times),
            Item::Pending(group, id, pending) => {
                let group = groups.entry(group).or_default();
                let times = Consumer { seen_ms: pending.delivered_ms, active_ms: Some(pending.delivered_ms) };
                group.consumers.entry(pending.consumer.clone()).or_insert(times);
                group.pending.insert(id, pending);
            }
        }
        Ok(())
    }

    fn count(&mut self, item_bytes: usize) {
        self.stream.bytes += item_bytes;
        self.stream.item_bytes_max = self.stream.item_bytes_max.max(item_bytes);
    }

    fn add_entry(&mut self, id: Id, words: Vec<Vec<u8>>) -> io::Result<()> {
        if id <= self.last_entry || words.is_empty() || !words.len().is_multiple_of(2) {
            return Err(invalid("an entry of a stream is out of order, or incomplete"));
        }
        let bytes: usize = words.iter().map(|word| word.len() + 1).sum();
        if self.tail.len() == NODE_ENTRIES_MAX || self.tail_bytes + bytes > NODE_BYTES_MAX {
            self.seal_node()?;
        }
        if self.stream.length == 0 {
            self.stream.first_id = id;
        }
        self.stream.length += 1;
        self.last_entry = id;
        self.tail.push((id, words));
        self.tail_bytes += bytes;
        Ok(())
    }

    fn seal_node(&mut self) -> io::Result<()> {
        if !self.tail.is_empty() {
            let node = node::encode(&self.tail).ok_or_else(|| invalid("an entry of a stream exceeds 4 GiB"))?;
            self.stream.nodes.push(self.spool.store(node)?);
            self.tail.clear();
            self.tail_bytes = 0;
        }
        Ok(())
    }

    /// Ends the stream. Its header must cover its entries.
    pub fn finish(mut self) -> io::Result<Stream> {
        self.seal_node()?;
        let covers = |it: &Header| it.last_id >= self.last_entry && it.entries_added >= self.stream.length;
        let header = self.header.filter(covers).ok_or_else(|| invalid("a stream has entries beyond its counters"))?;
        self.stream.header = header;
        self.stream.groups.retain(|name, _| self.groups.contains(name));
        let sizes: Vec<_> = self.stream.group_items().chain([Item::Header(header)]).map(|item| item.bytes()).collect();
        for bytes in sizes {
            self.count(bytes);
        }
        Ok(self.stream)
    }
}

fn invalid(why: &str) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, why)
}
