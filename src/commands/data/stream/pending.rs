//! XACK and XPENDING.

use std::ops::{Range, RangeInclusive};

use annulus_net::resp::Protocol;
use annulus_object::value::stream::{Consumer, Edits, Pending, Prefix, Stream, StreamId};
use annulus_object::value::tree::Missing;

use super::budget::ranks_of_step;
use super::{apply, count, groups, ids};
use crate::commands::Args;
use crate::commands::call::{Call, ReplyWriter, SYNTAX_ERROR, Stop};
use crate::commands::elements::{End, check_reply_bytes, is};
use crate::commands::steps::Step;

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

    fn prefix(&self, group: &[u8]) -> Prefix {
        self.consumer.map_or_else(|| Prefix::pending(group), |name| Prefix::owned(group).name(name))
    }

    /// The ranks of the pending entries with its ids and its consumer.
    fn ranks(&self, stream: Stream<'_>, group: &[u8]) -> Result<Range<usize>, Missing> {
        stream.ranks_of_ids(&self.prefix(group), self.ids.clone())
    }

    fn is_idle(&self, pending: &Pending<'_>, now_ms: u64) -> bool {
        now_ms.saturating_sub(pending.delivered_ms) >= self.idle_ms_min
    }

    /// It reads ranges of doubling length, so early matches need few pages, and late ones few fetches.
    fn run<'s>(self, stream: Stream<'s>, group: &[u8], now_ms: u64) -> Result<Vec<Pending<'s>>, Missing> {
        let mut left = self.ranks(stream, group)?;
        let mut step = self.count;
        let mut found = Vec::new();
        while !left.is_empty() && found.len() < self.count {
            let ranks = End::Front.take(step, left.clone());
            left.start = ranks.end;
            step = step.saturating_mul(2);
            found.extend(stream.pending_at(ranks)?.into_iter().filter(|pending| self.is_idle(pending, now_ms)));
        }
        found.truncate(self.count);
        Ok(found)
    }
}

pub(super) fn xpending(call: &mut Call<'_>) -> Result<(), Stop> {
    let query = (call.args.len() > 3).then(|| Query::parse(&call.args[3..])).transpose()?;
    let (key, now_ms) = (call.key_name(), call.scope.now_ms);
    let step = call.step();
    let (stream, reply) = (call.key.stream()?, &mut call.reply);
    let group = groups::find(stream, key, call.args[2], "")?.name;
    let Some(query) = query else { return write_summary(reply, stream, group) };
    if let Some(step) = step
        && (!step.progress.is_empty() || query.idle_ms_min > 0 && query.ranks(stream, group)?.len() > step.lookups_max)
    {
        let mut search = Search::resume(&step.progress, *query.ids.start());
        if !search.advance(&query, stream, group, now_ms, &step)? {
            return call.continue_later(&search.encode());
        }
        reply.array(search.count)?;
        reply.out.extend_from_slice(&search.entries);
        return Ok(());
    }
    let found = query.run(stream, group, now_ms)?;
    reply.array(found.len())?;
    found.into_iter().try_for_each(|pending| write_pending(reply, pending, now_ms))
}

fn write_pending(reply: &mut ReplyWriter<'_>, pending: Pending<'_>, now_ms: u64) -> Result<(), Stop> {
    reply.array(4)?;
    ids::write(reply, pending.id)?;
    reply.bulk(pending.consumer)?;
    reply.integer(now_ms.saturating_sub(pending.delivered_ms))?;
    reply.integer(pending.deliveries)
}

/// The progress of a query with IDLE through a long pending list.
struct Search {
    /// The id at which it goes on.
    next: StreamId,
    /// The matches so far, and their part of the reply, which is the same in RESP2 and RESP3.
    count: usize,
    entries: Vec<u8>,
}

impl Search {
    fn resume(progress: &[u8], first: StreamId) -> Self {
        let Some((numbers, entries)) = progress.split_first_chunk::<24>() else {
            return Self { next: first, count: 0, entries: Vec::new() };
        };
        let [ms, sequence, count] = std::array::from_fn(|at| u64::from_le_bytes(numbers.as_chunks().0[at]));
        Self { next: StreamId::new(ms, sequence), count: count as usize, entries: entries.to_vec() }
    }

    fn encode(&self) -> Vec<u8> {
        let numbers = [self.next.ms(), self.next.sequence(), self.count as u64].map(u64::to_le_bytes);
        [numbers.as_flattened(), &self.entries].concat()
    }

    /// Looks at the group's next pending entries. Returns whether the search has ended.
    fn advance(
        &mut self,
        query: &Query<'_>,
        stream: Stream<'_>,
        group: &[u8],
        now_ms: u64,
        step: &Step,
    ) -> Result<bool, Stop> {
        let last = *query.ids.end();
        let candidates = stream.ranks_of_ids(&query.prefix(group), self.next..=last)?;
        if candidates.is_empty() {
            return Ok(true);
        }
        let left = stream.ranks_of_ids(&Prefix::pending(group), stream.id_at(candidates.start)?..=last)?;
        let ranks = ranks_of_step(stream, left.clone(), step)?;
        let reply = &mut ReplyWriter { out: &mut self.entries, protocol: Protocol::Resp2 };
        let is_match = |pending: &Pending<'_>| {
            query.is_idle(pending, now_ms) && query.consumer.is_none_or(|name| name == pending.consumer)
        };
        for pending in stream.pending_at(ranks.clone())?.into_iter().filter(is_match).take(query.count - self.count) {
            write_pending(reply, pending, now_ms)?;
            self.count += 1;
        }
        if self.count == query.count || ranks.end == left.end {
            return Ok(true);
        }
        check_reply_bytes(self.entries.len())?;
        self.next = stream.id_at(ranks.end)?;
        Ok(false)
    }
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
