//! Writes a stream as Redis 7.0 does, or as 7.2 does if that is needed.

use std::collections::BTreeMap;
use std::io::{self, Write};

use super::{Cursor, Group, Id, Stream, halves};
use crate::encode::{length, string};

/// Redis' -1, for a count that is unknown and a time that has not come.
pub(super) const NONE: u64 = u64::MAX;

/// Without active times, a reader takes the seen times for them.
pub(crate) fn needs_active_times(stream: &Stream) -> bool {
    stream.groups.values().flat_map(|group| group.consumers.values()).any(|it| it.active_ms != Some(it.seen_ms))
}

pub(crate) fn stream(out: &mut impl Write, stream: &Stream) -> io::Result<()> {
    length(out, stream.nodes.len() as u64)?;
    for node in &stream.nodes {
        let node = node.read()?;
        let (base, listpack) = node.split_at(size_of::<Id>());
        string(out, base)?;
        string(out, listpack)?;
    }
    length(out, stream.length)?;
    id(out, stream.header.last_id)?;
    id(out, stream.first_id)?;
    id(out, stream.header.max_deleted_id)?;
    length(out, stream.header.entries_added)?;
    length(out, stream.groups.len() as u64)?;
    let has_active_times = needs_active_times(stream);
    stream.groups.iter().try_for_each(|(name, it)| group(out, name, it, has_active_times))
}

fn group(out: &mut impl Write, name: &[u8], group: &Group, has_active_times: bool) -> io::Result<()> {
    string(out, name)?;
    cursor(out, group.cursor)?;
    length(out, group.pending.len() as u64)?;
    let mut owned = BTreeMap::<&[u8], Vec<Id>>::new();
    for (id, pending) in &group.pending {
        out.write_all(&id.to_be_bytes())?;
        out.write_all(&pending.delivered_ms.to_le_bytes())?;
        length(out, pending.deliveries)?;
        owned.entry(&pending.consumer).or_default().push(*id);
    }
    length(out, group.consumers.len() as u64)?;
    for (name, consumer) in &group.consumers {
        string(out, name)?;
        out.write_all(&consumer.seen_ms.to_le_bytes())?;
        if has_active_times {
            out.write_all(&consumer.active_ms.unwrap_or(NONE).to_le_bytes())?;
        }
        let ids = owned.remove(&name[..]).unwrap_or_default();
        length(out, ids.len() as u64)?;
        ids.iter().try_for_each(|id| out.write_all(&id.to_be_bytes()))?;
    }
    Ok(())
}

pub(super) fn id(out: &mut impl Write, id: Id) -> io::Result<()> {
    halves(id).into_iter().try_for_each(|half| length(out, half))
}

pub(super) fn cursor(out: &mut impl Write, cursor: Cursor) -> io::Result<()> {
    id(out, cursor.last_delivered)?;
    length(out, cursor.entries_read.unwrap_or(NONE))
}
