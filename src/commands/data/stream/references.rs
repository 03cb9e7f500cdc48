//! XDELEX and XACKDEL, and what a removal of entries does about the consumer groups that still refer to them.
//!
//! A group refers to an entry that is pending in it, or that it has yet to read.

use std::collections::BTreeSet;

use annulus_object::value::stream::{Edits, Entry, Group, Header, Pending, Record, Stream, StreamId};
use annulus_object::value::tree::Missing;

use super::{apply_with, both, ids};
use crate::commands::Args;
use crate::commands::call::{Call, SYNTAX_ERROR, Stop};
use crate::commands::data::parse_integer;
use crate::commands::elements::is;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum References {
    /// KEEPREF: pending entries stay.
    #[default]
    Keep,
    /// DELREF: they go too.
    Delete,
    /// ACKED: an entry stays while a group refers to it.
    Respect,
}

impl References {
    pub(super) fn parse(word: &[u8]) -> Option<Self> {
        let words = [("KEEPREF", Self::Keep), ("DELREF", Self::Delete), ("ACKED", Self::Respect)];
        words.into_iter().find(|(name, _)| is(word, name)).map(|(_, references)| references)
    }
}

/// The reply for one id.
#[derive(Debug, Clone, Copy)]
enum Fate {
    NotFound = -1,
    Deleted = 1,
    StillReferenced = 2,
}

/// Parses `[KEEPREF | DELREF | ACKED] IDS count id ...`, in any order.
fn parse_options(mut args: Args<'_>) -> Result<(References, Args<'_>), Stop> {
    let mut references = None;
    let mut ids = None;
    while let Some((word, rest)) = args.split_first() {
        args = rest;
        if references.is_none()
            && let Some(named) = References::parse(word)
        {
            references = Some(named);
        } else if is(word, "IDS")
            && let Some((count, rest)) = rest.split_first()
        {
            let count = parse_integer(count).and_then(|count| usize::try_from(count).ok()).filter(|count| *count > 0);
            let count = count.ok_or("ERR Number of IDs must be a positive integer")?;
            let (named, rest) =
                rest.split_at_checked(count).ok_or("ERR The `numids` parameter must match the number of arguments")?;
            ids = Some(named);
            args = rest;
        } else {
            return Err(SYNTAX_ERROR.into());
        }
    }
    Ok((references.unwrap_or_default(), ids.ok_or("ERR IDS option is required")?))
}

/// The edits of one command. An id may come twice, so it remembers what it has removed.
struct Removal<'s> {
    stream: Stream<'s>,
    references: References,
    groups: Vec<Group<'s>>,
    header: Header,
    edits: Edits,
    deleted: BTreeSet<StreamId>,
    acknowledged: BTreeSet<(&'s [u8], StreamId)>,
}

impl<'s> Removal<'s> {
    /// It reads only the groups that the command concerns: all of them, or else its own.
    fn new(stream: Stream<'s>, references: References, own: Option<Group<'s>>) -> Result<Self, Missing> {
        let groups = if references == References::Keep { Ok(Vec::from_iter(own)) } else { stream.groups() };
        let (groups, header) = both(groups, stream.header())?;
        let edits = Edits::default();
        Ok(Self { stream, references, groups, header, edits, deleted: BTreeSet::new(), acknowledged: BTreeSet::new() })
    }

    /// The entry with an id, and its pending entries, without those that the command has removed.
    fn find(&self, id: StreamId) -> Result<(Option<Entry<'s>>, Vec<Pending<'s>>), Missing> {
        let groups = self.groups.iter().filter(|group| !self.acknowledged.contains(&(group.name, id)));
        let pending = Missing::collect(groups.filter_map(|group| self.stream.pending(group.name, id).transpose()));
        let entry = if self.deleted.contains(&id) { Ok(None) } else { self.stream.entry(id) };
        both(entry, pending)
    }

    fn acknowledge(&mut self, pending: Pending<'s>) {
        self.edits.remove_pending(pending);
        self.acknowledged.insert((pending.group, pending.id));
    }

    /// Also returns whether they delete an entry.
    fn into_edits(mut self) -> (Edits, bool) {
        let has_deleted = !self.deleted.is_empty();
        if has_deleted {
            self.edits.put(Record::Header(self.header));
        }
        (self.edits, has_deleted)
    }

    /// Removes an entry. With a group, it does so only after acknowledging the entry there.
    fn remove(&mut self, id: StreamId, group: Option<&[u8]>) -> Result<Fate, Missing> {
        let (entry, mut pending) = self.find(id)?;
        if let Some(group) = group {
            let Some(own) = pending.iter().position(|pending| pending.group == group) else {
                return Ok(Fate::NotFound);
            };
            self.acknowledge(pending.swap_remove(own));
        }
        match self.references {
            References::Keep => {}
            References::Delete => pending.into_iter().for_each(|pending| self.acknowledge(pending)),
            References::Respect => {
                if !pending.is_empty() || self.groups.iter().any(|group| group.last_delivered_id < id) {
                    return Ok(Fate::StillReferenced);
                }
            }
        }
        if let Some(entry) = entry {
            self.header.max_deleted_id = self.header.max_deleted_id.max(id);
            self.edits.remove(Record::Entry(entry));
            self.deleted.insert(id);
        }
        Ok(if entry.is_some() || group.is_some() { Fate::Deleted } else { Fate::NotFound })
    }
}

pub(super) fn xdelex(call: &mut Call<'_>) -> Result<(), Stop> {
    remove_entries(call, None, &call.args[2..])
}

pub(super) fn xackdel(call: &mut Call<'_>) -> Result<(), Stop> {
    remove_entries(call, Some(call.args[2]), &call.args[3..])
}

fn remove_entries(call: &mut Call<'_>, group: Option<&[u8]>, options: Args<'_>) -> Result<(), Stop> {
    let stream = call.key.stream()?;
    let (references, texts) = parse_options(options)?;
    let own = group.map(|name| stream.group(name)).transpose()?.flatten();
    if !stream.exists() || group.is_some() && own.is_none() {
        return write_fates(call, &vec![Fate::NotFound; texts.len()]);
    }
    let ids = texts.iter().map(|text| ids::parse(text)).collect::<Result<Vec<_>, _>>()?;
    let mut removal = Removal::new(stream, references, own)?;
    let fates = Missing::collect(ids.into_iter().map(|id| removal.remove(id, group)))?;
    let (edits, has_deleted) = removal.into_edits();
    apply_with(call, &edits, 0, false)?;
    call.notify("xdel", has_deleted);
    write_fates(call, &fates)
}

fn write_fates(call: &mut Call<'_>, fates: &[Fate]) -> Result<(), Stop> {
    call.reply.array(fates.len())?;
    fates.iter().try_for_each(|fate| call.reply.integer(*fate as i64))
}
