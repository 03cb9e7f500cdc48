//! Makes a stream's records agree with each other, after a salvage has dropped some or kept stale ones.
//!
//! Invariant: a repair may make a group deliver an entry again, and never makes it skip one.

use std::collections::BTreeSet;

use super::{Consumer, Edits, Group, Header, Pending, Prefix, Record, Stream, StreamId};
use crate::value::tree::Missing;

/// The keys of a page that was lost, or replaced by a stale copy.
pub(in crate::value) struct KeyRange {
    pub(in crate::value) low: Vec<u8>,
    /// Exclusive; `None` for the last page.
    pub(in crate::value) high: Option<Vec<u8>>,
}

impl KeyRange {
    fn overlaps(&self, prefix: &Prefix) -> bool {
        self.high.as_deref().is_none_or(|high| prefix.bytes() < high) && self.low < prefix.upper_bound()
    }
}

impl Stream<'_> {
    /// The edits that add the records which others imply. It reads the whole stream.
    pub fn repairs(self) -> Result<Edits, Missing> {
        self.repairs_after(&[])
    }

    /// The same, if records with these keys may be missing or stale.
    pub(in crate::value) fn repairs_after(self, damaged: &[KeyRange]) -> Result<Edits, Missing> {
        let is_damaged = |prefix: Prefix| damaged.iter().any(|range| range.overlaps(&prefix));
        let (mut edits, mut consumers, mut restored) = (Edits::default(), BTreeSet::new(), BTreeSet::new());
        let (mut stored, mut implied, mut highest_id) = (None, Header::default(), StreamId::ZERO);
        for record in self.records(0..self.elements.len())? {
            let id = if let Record::Group(group) = record { Some(group.last_delivered_id) } else { record.id() };
            // XGROUP SETID with `+` must not exhaust the ids.
            highest_id = highest_id.max(id.filter(|id| *id != StreamId::MAX).unwrap_or_default());
            match record {
                Record::Group(Group { name, .. }) => {
                    // Any entry below the cursor may have lost both its pending records.
                    if is_damaged(Prefix::pending(name)) && is_damaged(Prefix::owned(name)) {
                        edits.put(Record::Group(Group::new(name, StreamId::ZERO, None)));
                    }
                }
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
        let mut header = stored.unwrap_or(implied);
        if stored.is_none() || is_damaged(Record::Header(header).key()) {
            header.last_id = header.last_id.max(highest_id);
        }
        header.last_id = header.last_id.max(implied.last_id);
        header.entries_added = header.entries_added.max(implied.entries_added);
        if stored != Some(header) {
            edits.put(Record::Header(header));
        }
        Ok(edits)
    }
}
