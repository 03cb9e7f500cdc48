//! XINFO.

use std::ops::Range;

use annulus_net::resp::writer;
use annulus_object::value::stream::{Entry, Group, Pending, Prefix, Stream};
use annulus_object::value::tree::Missing;

use super::groups::find_in_existing;
use super::lag::Extent;
use super::{both, ids, integer, pending, subcommand_syntax_error, write_entry};
use crate::commands::call::{Call, ReplyWriter, Stop};
use crate::commands::draft::Draft;
use crate::commands::elements::{End, is};
use crate::commands::keys::NO_SUCH_KEY;

/// The length of each list in XINFO STREAM FULL, unless COUNT sets it.
const DEFAULT_COUNT: usize = 10;

fn existing<'k>(key: &'k mut Draft<'_>) -> Result<Stream<'k>, Stop> {
    Ok(Some(key.stream()?).filter(|stream| stream.exists()).ok_or(NO_SUCH_KEY)?)
}

fn map(reply: &mut ReplyWriter<'_>, fields: usize) {
    writer::map_header(reply.out, reply.protocol, fields);
}

/// Writes the name of a field. Its value follows.
fn field<'r, 'a>(reply: &'r mut ReplyWriter<'a>, name: &str) -> &'r mut ReplyWriter<'a> {
    writer::bulk(reply.out, name.as_bytes());
    reply
}

pub(super) fn consumers(call: &mut Call<'_>) -> Result<(), Stop> {
    let (key, now_ms) = (call.key_name(), call.scope.now_ms);
    let (stream, reply) = (existing(&mut call.key)?, &mut call.reply);
    let consumers = pending::by_consumer(stream, find_in_existing(stream, key, call.args[3])?.name)?;
    reply.array(consumers.len())?;
    for (consumer, owned) in consumers {
        map(reply, 4);
        field(reply, "name").bulk(consumer.name)?;
        field(reply, "pending").integer(owned.len())?;
        field(reply, "idle").integer(now_ms.saturating_sub(consumer.seen_ms))?;
        field(reply, "inactive").integer(consumer.active_ms.map_or(-1, |ms| i128::from(now_ms.saturating_sub(ms))))?;
    }
    Ok(())
}

/// Writes an array of all groups. It asks for all their pages at once.
fn write_groups(
    reply: &mut ReplyWriter<'_>,
    groups: &[Group<'_>],
    write: impl Fn(&mut ReplyWriter<'_>, &Group<'_>) -> Result<(), Stop>,
) -> Result<(), Stop> {
    reply.array(groups.len())?;
    let results = groups.iter().map(|group| match write(reply, group) {
        Err(Stop::Missing(missing)) => Err(missing),
        result => Ok(result),
    });
    Missing::collect(results)?.into_iter().collect()
}

pub(super) fn groups(call: &mut Call<'_>) -> Result<(), Stop> {
    let stream = existing(&mut call.key)?;
    let (extent, groups) = both(Extent::of(stream), stream.groups())?;
    write_groups(&mut call.reply, &groups, |reply, group| {
        let (consumers, pending) =
            both(stream.ranks(&Prefix::consumers(group.name)), stream.ranks(&Prefix::pending(group.name)))?;
        map(reply, 6);
        field(reply, "name").bulk(group.name)?;
        field(reply, "consumers").integer(consumers.len())?;
        field(reply, "pending").integer(pending.len())?;
        write_progress(reply, &extent, group)
    })
}

fn write_progress(reply: &mut ReplyWriter<'_>, extent: &Extent, group: &Group<'_>) -> Result<(), Stop> {
    ids::write(field(reply, "last-delivered-id"), group.last_delivered_id)?;
    for (name, counter) in [("entries-read", group.entries_read), ("lag", extent.lag(group))] {
        match counter {
            Some(number) => field(reply, name).integer(number)?,
            None => field(reply, name).null()?,
        }
    }
    Ok(())
}

pub(super) fn stream(call: &mut Call<'_>) -> Result<(), Stop> {
    let (stream, reply) = (existing(&mut call.key)?, &mut call.reply);
    let full_count = match call.args[3..] {
        [] => None,
        [full] if is(full, "FULL") => Some(DEFAULT_COUNT),
        [full, name, text] if is(full, "FULL") && is(name, "COUNT") => match integer(text)? {
            0 => Some(usize::MAX),
            count => Some(usize::try_from(count).unwrap_or(DEFAULT_COUNT)),
        },
        _ => return Err(subcommand_syntax_error(call.args)),
    };
    let (extent, groups) = both(Extent::of(stream), stream.ranks(&Prefix::groups()))?;
    let entries = stream.entries()?;
    let blocks = entries.len().div_ceil(call.scope.collections.stream_block_entries.max(1));
    map(reply, if full_count.is_some() { 9 } else { 10 });
    field(reply, "length").integer(extent.length)?;
    field(reply, "radix-tree-keys").integer(blocks)?;
    field(reply, "radix-tree-nodes").integer(blocks + 1)?;
    ids::write(field(reply, "last-generated-id"), extent.header.last_id)?;
    ids::write(field(reply, "max-deleted-entry-id"), extent.header.max_deleted_id)?;
    field(reply, "entries-added").integer(extent.header.entries_added)?;
    ids::write(field(reply, "recorded-first-entry-id"), extent.first_id)?;
    if let Some(count) = full_count {
        let mut shown = stream.elements().range(End::Front.take(count, entries))?;
        field(reply, "entries").array(shown.len())?;
        shown.try_for_each(|record| write_entry(reply, Entry::of(record)))?;
        return write_groups(field(reply, "groups"), &stream.groups()?, |reply, group| {
            write_full_group(reply, stream, &extent, group, count)
        });
    }
    field(reply, "groups").integer(groups.len())?;
    for (name, end) in [("first-entry", End::Front), ("last-entry", End::Back)] {
        match stream.elements().range(end.take(1, entries.clone()))?.next() {
            Some(record) => write_entry(field(reply, name), Entry::of(record))?,
            None => field(reply, name).null()?,
        }
    }
    Ok(())
}

fn write_full_group(
    reply: &mut ReplyWriter<'_>,
    stream: Stream<'_>,
    extent: &Extent,
    group: &Group<'_>,
    count: usize,
) -> Result<(), Stop> {
    let first_of = |ranks: &Range<usize>| stream.pending_at(End::Front.take(count, ranks.clone()));
    let (all, consumers) = both(stream.ranks(&Prefix::pending(group.name)), pending::by_consumer(stream, group.name))?;
    let shown = Missing::collect(consumers.iter().map(|(_, owned)| first_of(owned)))?;
    map(reply, 7);
    field(reply, "name").bulk(group.name)?;
    write_progress(reply, extent, group)?;
    field(reply, "pel-count").integer(all.len())?;
    write_pending(reply, &first_of(&all)?, true)?;
    field(reply, "consumers").array(consumers.len())?;
    for ((consumer, owned), shown) in consumers.iter().zip(shown) {
        map(reply, 5);
        field(reply, "name").bulk(consumer.name)?;
        field(reply, "seen-time").integer(consumer.seen_ms)?;
        field(reply, "active-time").integer(consumer.active_ms.map_or(-1, i128::from))?;
        field(reply, "pel-count").integer(owned.len())?;
        write_pending(reply, &shown, false)?;
    }
    Ok(())
}

fn write_pending(reply: &mut ReplyWriter<'_>, shown: &[Pending<'_>], names_owner: bool) -> Result<(), Stop> {
    field(reply, "pending").array(shown.len())?;
    for pending in shown {
        reply.array(3 + usize::from(names_owner))?;
        ids::write(reply, pending.id)?;
        if names_owner {
            reply.bulk(pending.consumer)?;
        }
        reply.integer(pending.delivered_ms)?;
        reply.integer(pending.deliveries)?;
    }
    Ok(())
}
