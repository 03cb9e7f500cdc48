//! XREAD and XREADGROUP. Their handlers never block: routing repeats them (`shard::routing::rounds::pop`).
//!
//! Invariant: a read of several streams checks them all before it changes one.

use std::ops::Range;

use annulus_net::resp::{Protocol, writer};
use annulus_object::mutation::{Mutation, mutated};
use annulus_object::value::stream::{Consumer, Edits, Entry, Group, Pending, Prefix, Record, Stream, StreamId};
use annulus_object::value::tree::Missing;

use super::budget::ReadBudget;
use super::entries::write_entries;
use super::groups::{self, NamedConsumer};
use super::lag::Extent;
use super::{apply_with, count, ids, write_entry};
use crate::commands::Args;
use crate::commands::call::{Call, ReplyWriter, SYNTAX_ERROR, Stop};
use crate::commands::data::parse_integer;
use crate::commands::elements::{End, is};
use crate::commands::table::{Access, Row, rows};
use crate::commands::transaction::MultiCall;
use crate::limits;

/// A blocked consumer tries again each second in a cluster, so it stores its seen time less often than others.
const BLOCKED_SEEN_INTERVAL_MS: u64 = 10_000;

/// A command of units only. It resolves the `$` of a blocking XREAD.
pub(crate) static LAST_ID: &[Row] = rows! { Stream:
    "stream-last-id" 1 () [READONLY] "5.0.0" => data(last_id, Access::Exact, "", "", "");
};

fn last_id(call: &mut Call<'_>) -> Result<(), Stop> {
    ids::write(&mut call.reply, call.key.stream()?.header()?.last_id)
}

#[derive(Default)]
pub(crate) struct ReadOptions<'a> {
    /// The positions of the keys. As many ids follow.
    pub(crate) keys: Range<usize>,
    /// 0 for no timeout.
    pub(crate) block_ms: Option<u64>,
    pub(crate) group: Option<&'a [u8]>,
    consumer: &'a [u8],
    count: usize,
    no_ack: bool,
}

fn timeout_ms(text: &[u8]) -> Result<u64, Stop> {
    match parse_integer(text).ok_or("ERR timeout is not an integer or out of range")? {
        ..0 => Err("ERR timeout is negative".into()),
        i64::MAX => Err("ERR timeout is out of range".into()),
        ms => Ok(ms.cast_unsigned()),
    }
}

impl<'a> ReadOptions<'a> {
    pub(crate) fn parse(row: &Row, args: Args<'a>) -> Result<Self, Stop> {
        let needs_group = |option: &str| match row.writes() {
            true => Ok(()),
            false => Err(format!("ERR The {option} option is only supported by XREADGROUP. You called XREAD instead.")),
        };
        let (mut options, mut rest) = (Self { count: usize::MAX, ..Self::default() }, &args[1..]);
        let streams = loop {
            rest = match rest {
                [name, streams @ ..] if is(name, "STREAMS") && !streams.is_empty() => break streams,
                [name, text, rest @ ..] if is(name, "BLOCK") => {
                    options.block_ms = Some(timeout_ms(text)?);
                    rest
                }
                [name, text, rest @ ..] if is(name, "COUNT") => {
                    options.count = Some(count(text)?).filter(|count| *count > 0).unwrap_or(usize::MAX);
                    rest
                }
                [name, group, consumer, rest @ ..] if is(name, "GROUP") => {
                    needs_group("GROUP")?;
                    options.group = Some(group);
                    options.consumer = consumer;
                    rest
                }
                [name, rest @ ..] if is(name, "NOACK") => {
                    needs_group("NOACK")?;
                    options.no_ack = true;
                    rest
                }
                _ => return Err(SYNTAX_ERROR.into()),
            };
        };
        if streams.len() % 2 == 1 {
            let (name, symbol) = (row.name, if row.writes() { '>' } else { '$' });
            let rule = format!("for each stream key an ID or '{symbol}' must be specified.");
            return Err(format!("ERR Unbalanced '{name}' list of streams: {rule}").into());
        }
        if row.writes() && options.group.is_none() {
            return Err("ERR Missing GROUP option for XREADGROUP".into());
        }
        options.keys = args.len() - streams.len()..args.len() - streams.len() / 2;
        Ok(options)
    }
}

/// The part of a read that concerns one stream, checked.
enum Plan<'s> {
    Entries(Range<usize>),
    /// The consumer gets new entries, or its pending ones above an id.
    Delivery(Group<'s>, NamedConsumer<'s>, Option<StreamId>),
}

impl<'s> Plan<'s> {
    fn of(stream: Stream<'s>, key: &[u8], id: &[u8], options: &ReadOptions<'s>) -> Result<Self, Stop> {
        let Some(group) = options.group else {
            return Ok(Self::Entries(match id {
                b"$" => 0..0,
                b"+" => End::Back.take(1, stream.entries()?),
                b">" => {
                    let option = "using the GROUP <group> <consumer> option.";
                    return Err(format!("ERR The > ID can be specified only when calling XREADGROUP {option}").into());
                }
                _ => End::Front.take(options.count, stream.entries_after(ids::parse(id)?)?),
            }));
        };
        let group = groups::find(stream, key, group, " in XREADGROUP with GROUP option")?;
        let after = match id {
            b">" => None,
            [symbol @ (b'$' | b'+')] => return Err(meaningless(char::from(*symbol)).into()),
            _ => Some(ids::parse(id)?).filter(|id| *id != StreamId::MAX),
        };
        Ok(Self::Delivery(group, NamedConsumer::find(stream, group.name, options.consumer)?, after))
    }
}

fn meaningless(symbol: char) -> String {
    format!(
        "ERR The {symbol} ID is meaningless in the context of XREADGROUP: you want to read the history of this consumer by \
         specifying a proper ID, or use the > ID to get new messages. The {symbol} ID would just return an empty result set."
    )
}

fn write_header(out: &mut Vec<u8>, protocol: Protocol, streams: usize) {
    match protocol {
        _ if streams == 0 => writer::null_array(out, protocol),
        Protocol::Resp2 => writer::array_header(out, streams),
        Protocol::Resp3 => writer::map_header(out, protocol, streams),
    }
}

pub(super) fn one_stream(call: &mut Call<'_>) -> Result<(), Stop> {
    let (options, start) = (ReadOptions::parse(call.row, call.args)?, call.reply.out.len());
    assert_eq!(options.keys.len(), 1, "a transaction reads several streams");
    write_header(call.reply.out, call.reply.protocol, 1);
    if !read(call, call.args[options.keys.end], &options)? {
        call.reply.out.truncate(start);
        call.reply.null_array()?;
    }
    Ok(())
}

pub(super) fn several_streams(call: &mut MultiCall<'_, '_>) -> Result<(), Stop> {
    let (options, start) = (ReadOptions::parse(call.row, call.args)?, call.reply.out.len());
    let streams = call.args[options.keys.clone()].iter().zip(&call.args[options.keys.end..]);
    let mut checked = Ok(());
    for (key, id) in streams.clone() {
        // It goes on after a missing page, so that one fetch brings the pages of all streams.
        checked = checked.and(call.on_key(key, |call| Plan::of(call.key.stream()?, key, id, &options).map(drop)));
    }
    checked?;
    let (mut served, mut lacks_pages) = (0, false);
    for (key, id) in streams {
        match call.on_key(key, |call| read(call, id, &options)) {
            Ok(is_served) => served += usize::from(is_served),
            Err(Stop::NotLoaded) if !call.has_halted() => lacks_pages = true,
            Err(_) if lacks_pages => break,
            Err(stop) => return Err(stop),
        }
    }
    if lacks_pages {
        return Err(Stop::NotLoaded);
    }
    let mut header = Vec::new();
    write_header(&mut header, call.reply.protocol, served);
    call.reply.out.splice(start..start, header);
    Ok(())
}

/// Appends a stream's name and entries. Returns false if the stream is no part of the reply.
fn read(call: &mut Call<'_>, id: &[u8], options: &ReadOptions<'_>) -> Result<bool, Stop> {
    let (key, start, now_ms) = (call.key_name(), call.reply.out.len(), call.scope.now_ms);
    if call.reply.protocol == Protocol::Resp2 {
        call.reply.array(2)?;
    }
    call.reply.bulk(key)?;
    let stream = call.key.stream()?;
    let budget = ReadBudget::among(options.keys.len());
    let is_served = match Plan::of(stream, key, id, options)? {
        Plan::Entries(ranks) => {
            // The attempt of a blocking read cannot reply in steps.
            let ranks = if options.block_ms.is_some() { budget.take_ranks(stream, ranks)? } else { ranks };
            write_entries(call, ranks.clone(), End::Front)?;
            !ranks.is_empty()
        }
        Plan::Delivery(group, mut consumer, after) => {
            let bytes_max = call.scope.value_bytes_max.min(limits::STREAM_DELIVERY_BYTES_MAX) / options.keys.len();
            let count = options.count.min(groups::deliveries_max(&consumer.record, bytes_max));
            let delivery = Delivery { stream, consumer: &mut consumer.record, count, budget, now_ms };
            let mut edits = match after {
                None => delivery.of_new(&mut call.reply, group, options.no_ack)?,
                Some(id) => delivery.of_pending(&mut call.reply, id)?,
            };
            let is_served = after.is_some() || !edits.is_empty();
            let adds_pending = is_served && after.is_none() && !options.no_ack;
            let needs_room = consumer.needs_room(stream, adds_pending, call.scope.value_bytes_max)?;
            let interval_ms = options.block_ms.map_or(NamedConsumer::SEEN_INTERVAL_MS, |_| BLOCKED_SEEN_INTERVAL_MS);
            consumer.note_seen(&mut edits, now_ms, interval_ms);
            let is_new_consumer = consumer.is_new;
            call.notify("xgroup-createconsumer", is_new_consumer);
            apply_with(call, &edits, edits.added_bytes(), needs_room)?;
            is_served
        }
    };
    if !is_served {
        call.reply.out.truncate(start);
    }
    Ok(is_served)
}

/// Writes up to `count` entries for a consumer, and returns the edits that record this.
struct Delivery<'d, 's> {
    stream: Stream<'s>,
    consumer: &'d mut Consumer<'s>,
    count: usize,
    budget: ReadBudget,
    now_ms: u64,
}

impl Delivery<'_, '_> {
    /// Rule ST4.
    fn of_new(self, reply: &mut ReplyWriter<'_>, mut group: Group<'_>, no_ack: bool) -> Result<Edits, Stop> {
        let (stream, mut edits) = (self.stream, Edits::default());
        let ranks = End::Front.take(self.count, stream.entries_after(group.last_delivered_id)?);
        if ranks.is_empty() {
            return Ok(edits);
        }
        let ranks = self.budget.take_ranks(stream, ranks)?;
        let (entries, extent) = (stream.elements().range(ranks)?.map(Entry::of), Extent::of(stream)?);
        if !no_ack && !mutated(Mutation::CursorWithoutPending) {
            Missing::gather(entries.clone().map(|entry| {
                // XGROUP SETID may have moved the cursor back.
                let old = stream.pending(group.name, entry.id)?;
                edits.put_pending(Pending::new(group.name, entry.id, self.consumer.name, self.now_ms, 1), old);
                Ok(())
            }))?;
            self.consumer.active_ms = Some(self.now_ms);
        }
        reply.array(entries.len())?;
        for entry in entries {
            extent.advance(&mut group, entry.id);
            write_entry(reply, entry)?;
        }
        edits.put(Record::Group(group));
        Ok(edits)
    }

    fn of_pending(mut self, reply: &mut ReplyWriter<'_>, after: StreamId) -> Result<Edits, Stop> {
        let (stream, mut edits) = (self.stream, Edits::default());
        let ids = after.successor().unwrap_or(StreamId::MAX)..=StreamId::MAX;
        let ranks = stream.ranks_of_ids(&Prefix::owned(self.consumer.group).name(self.consumer.name), ids)?;
        let owned = stream.pending_at(End::Front.take(self.count, ranks))?;
        let entries = self.budget.take(owned.iter().map(|pending| stream.entry(pending.id)))?;
        reply.array(entries.len())?;
        for (mut pending, entry) in owned.into_iter().zip(entries) {
            if let Some(entry) = entry {
                pending.delivered_ms = self.now_ms;
                pending.deliveries = pending.deliveries.saturating_add(1);
                edits.put(Record::Pending(pending));
                write_entry(reply, entry)?;
            } else {
                reply.array(2)?;
                ids::write(reply, pending.id)?;
                reply.null_array()?;
            }
        }
        Ok(edits)
    }
}
