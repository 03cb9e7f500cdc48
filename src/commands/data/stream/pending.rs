//! XACK and XPENDING.

use std::ops::{Range, RangeInclusive};

use annulus_object::value::stream::{Consumer, Edits, Pending, Prefix, Stream, StreamId};
use annulus_object::value::tree::Missing;

use super::{apply, count, groups, ids};
use crate::commands::Args;
use crate::commands::call::{Call, ReplyWriter, SYNTAX_ERROR, Stop};
use crate::commands::elements::{End, is};

pub(super) fn xack(call: &mut Call<'_>) -> Result<(), Stop> {
    let (stream, mut edits) = (call.key.stream()?, Edits::default());
    let Some(group) = stream.group(call.args[2])? else { return call.reply.integer(0) };
    let ids = ids::parse_distinct(&call.args[3..])?;
    let found = Missing::collect(ids.into_iter().filter_map(|id| stream.pending(group.name, id).transpose()))?;
    for pending in &found {
        edits.remove_pending(*pending);
    }
    call.reply.integer(found.len())?;
    apply(call, &edits)
}

/// The extended form of XPENDING.
struct Query<'a> {
    idle_ms_min: u64,
    ids: RangeInclusive<StreamId>,
    count: usize,
    consumer: Option<&'a [u8]>,
}

impl<'a> Query<'a> {
    fn parse(options: Args<'a>) -> Result<Self, Stop> {
        let (idle_ms_min, rest) = match options {
            _ if !(3..=6).contains(&options.len()) => return Err(SYNTAX_ERROR.into()),
            [name, text, rest @ ..] if is(name, "IDLE") => (count(text)? as u64, rest),
            _ => (0, options),
        };
        let [start, end, most, rest @ ..] = rest else { return Err(SYNTAX_ERROR.into()) };
        let count = count(most)?;
        Ok(Self { idle_ms_min, ids: ids::parse_range(start, end)?, count, consumer: rest.first().copied() })
    }

    /// It reads ranges of doubling length, so early matches need few pages, and late ones few fetches.
    fn run<'s>(self, stream: Stream<'s>, group: &[u8], now_ms: u64) -> Result<Vec<Pending<'s>>, Missing> {
        let prefix = self.consumer.map_or_else(|| Prefix::pending(group), |name| Prefix::owned(group).name(name));
        let (mut left, mut step, mut found) = (stream.ranks_of_ids(&prefix, self.ids)?, self.count, Vec::new());
        while !left.is_empty() && found.len() < self.count {
            let ranks = End::Front.take(step, left.clone());
            left.start = ranks.end;
            step = step.saturating_mul(2);
            let is_idle = |pending: &Pending<'_>| now_ms.saturating_sub(pending.delivered_ms) >= self.idle_ms_min;
            found.extend(stream.pending_at(ranks)?.into_iter().filter(is_idle));
        }
        found.truncate(self.count);
        Ok(found)
    }
}

pub(super) fn xpending(call: &mut Call<'_>) -> Result<(), Stop> {
    let query = (call.args.len() > 3).then(|| Query::parse(&call.args[3..])).transpose()?;
    let (key, now_ms) = (call.key_name(), call.scope.now_ms);
    let (stream, reply) = (call.key.stream()?, &mut call.reply);
    let group = groups::find(stream, key, call.args[2], "")?.name;
    let Some(query) = query else { return write_summary(reply, stream, group) };
    let found = query.run(stream, group, now_ms)?;
    reply.array(found.len())?;
    for pending in found {
        reply.array(4)?;
        ids::write(reply, pending.id)?;
        reply.bulk(pending.consumer)?;
        reply.integer(now_ms.saturating_sub(pending.delivered_ms))?;
        reply.integer(pending.deliveries)?;
    }
    Ok(())
}

/// A group's consumers, each with the ranks of its pending entries.
pub(super) fn by_consumer<'s>(stream: Stream<'s>, group: &[u8]) -> Result<Vec<(Consumer<'s>, Range<usize>)>, Missing> {
    let with_ranks = |consumer: Consumer<'s>| Ok((consumer, stream.ranks(&Prefix::owned(group).name(consumer.name))?));
    Missing::collect(stream.consumers(group)?.into_iter().map(with_ranks))
}

fn write_summary(reply: &mut ReplyWriter<'_>, stream: Stream<'_>, group: &[u8]) -> Result<(), Stop> {
    let ranks = stream.ranks(&Prefix::pending(group))?;
    reply.array(4)?;
    reply.integer(ranks.len())?;
    if ranks.is_empty() {
        reply.null()?;
        reply.null()?;
        return reply.null_array();
    }
    ids::write(reply, stream.id_at(ranks.start)?)?;
    ids::write(reply, stream.id_at(ranks.end - 1)?)?;
    let mut owners = by_consumer(stream, group)?;
    owners.retain(|(_, owned)| !owned.is_empty());
    reply.array(owners.len())?;
    for (consumer, owned) in owners {
        reply.array(2)?;
        reply.bulk(consumer.name)?;
        reply.bulk(owned.len().to_string().as_bytes())?;
    }
    Ok(())
}
