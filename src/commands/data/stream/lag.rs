//! The counters `entries-read` and `lag` of a group. As in Redis, they are unknown while XDEL has left a gap ahead of it.

use annulus_object::value::stream::{Group, Header, Stream, StreamId};
use annulus_object::value::tree::Missing;

/// The facts of a stream from which those counters follow.
pub(super) struct Extent {
    pub(super) header: Header,
    pub(super) length: u64,
    /// Zero without entries.
    pub(super) first_id: StreamId,
}

impl Extent {
    pub(super) fn of(stream: Stream<'_>) -> Result<Self, Missing> {
        let (entries, header) = super::both(stream.entries(), stream.header())?;
        let first_id = if entries.is_empty() { StreamId::ZERO } else { stream.id_at(entries.start)? };
        Ok(Self { header, length: entries.len() as u64, first_id })
    }

    /// The number of entries that were ever added up to an id, where the stream alone shows it.
    fn added_up_to(&self, id: StreamId) -> Option<u64> {
        let Header { last_id, max_deleted_id, entries_added, .. } = self.header;
        if self.length == 0 || id == last_id {
            return Some(entries_added);
        }
        let removed = entries_added.saturating_sub(self.length);
        (max_deleted_id < self.first_id && id <= self.first_id).then(|| removed + u64::from(id == self.first_id))
    }

    /// A group's own counter, unless an entry ahead of it may have been removed.
    fn trusted_counter(&self, group: &Group<'_>) -> Option<u64> {
        let cursor = group.last_delivered_id;
        group.entries_read.filter(|_| self.length > 0 && cursor >= self.first_id && cursor > self.header.max_deleted_id)
    }

    /// Moves a group's cursor to the next entry.
    pub(super) fn advance(&self, group: &mut Group<'_>, id: StreamId) {
        group.entries_read = self.trusted_counter(group).map(|read| read.saturating_add(1)).or(self.added_up_to(id));
        group.last_delivered_id = id;
    }

    pub(super) fn lag(&self, group: &Group<'_>) -> Option<u64> {
        let read = self.trusted_counter(group).or(self.added_up_to(group.last_delivered_id))?;
        Some(self.header.entries_added.saturating_sub(read))
    }
}
