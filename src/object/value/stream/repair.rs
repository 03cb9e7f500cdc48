//! Makes a stream's records agree with each other, after a salvage has dropped some or kept stale ones.
//!
//! Invariant: a repair may make a group deliver an entry again, and never makes it skip one.

use std::collections::BTreeSet;

use super::{Consumer, Edits, Group, Header, Pending, Record, Stream, StreamId};
use crate::value::tree::Missing;

impl Stream<'_> {
    /// The edits that add the records which others imply. It reads the whole stream.
    pub fn repairs(self) -> Result<Edits, Missing> {
        let (mut edits, mut consumers, mut restored) = (Edits::default(), BTreeSet::new(), BTreeSet::new());
        let (mut stored, mut implied, mut last_cursor) = (None, Header::default(), StreamId::ZERO);
        for record in self.records(0..self.elements.len())? {
            match record {
                Record::Group(group) => last_cursor = last_cursor.max(group.last_delivered_id),
                Record::Consumer(consumer) => _ = consumers.insert((consumer.group, consumer.name)),
                Record::Pending(pending) => {
                    consumers.insert((pending.group, pending.consumer));
                    if self.get(&pending.owned().key())?.is_none() {
                        edits.put(pending.owned());
                    }
                }
                Record::Owned { group, consumer, id } => match self.pending(group, id)? {
                    Some(pending) if pending.consumer == consumer => {}
                    None if restored.insert((group, id)) => {
                        consumers.insert((group, consumer));
                        edits.put(Record::Pending(Pending::new(group, id, consumer, 0, 1)));
                    }
                    _ => edits.remove(record),
                },
                Record::Entry(entry) => {
                    implied.last_id = entry.id;
                    implied.entries_added += 1;
                }
                Record::Header(header) => stored = Some(header),
            }
        }
        for (group, name) in consumers {
            if self.consumer(group, name)?.is_none() {
                edits.put(Record::Consumer(Consumer::new(group, name, 0, None)));
            }
            if self.group(group)?.is_none() {
                edits.put(Record::Group(Group::new(group, StreamId::ZERO, None)));
            }
        }
        let mut header = stored.unwrap_or(Header { last_id: last_cursor, ..implied });
        header.last_id = header.last_id.max(implied.last_id);
        header.entries_added = header.entries_added.max(implied.entries_added);
        if stored != Some(header) {
            edits.put(Record::Header(header));
        }
        Ok(edits)
    }
}
