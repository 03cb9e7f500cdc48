//! XCLAIM and XAUTOCLAIM.

use std::collections::BTreeMap;

use annulus_object::value::stream::{Edits, Entry, Pending, Prefix, Record, StreamId};
use annulus_object::value::tree::Missing;

use super::budget::{ReadBudget, reply_bytes};
use super::groups::{self, NamedConsumer};
use super::{apply_with, both, ids, write_entry};
use crate::commands::Args;
use crate::commands::call::{Call, ReplyWriter, SYNTAX_ERROR, Stop};
use crate::commands::data::parse_integer;
use crate::commands::elements::{End, check_reply_bytes, is};
use crate::commands::paged::check_growth;

/// XAUTOCLAIM looks at so many pending entries for each one that it may claim.
const ATTEMPTS_PER_CLAIM: usize = 10;
const DEFAULT_COUNT: usize = 100;
/// As in Redis.
const COUNT_MAX: i64 = i64::MAX / 16;

#[derive(Default)]
struct Options {
    now_ms: u64,
    idle_ms_min: u64,
    delivered_ms: Option<u64>,
    deliveries: Option<u64>,
    last_id: StreamId,
    is_forced: bool,
    only_ids: bool,
}

impl Options {
    fn new(command: &str, idle: &[u8], now_ms: u64) -> Result<Self, Stop> {
        let idle = parse_integer(idle).ok_or_else(|| format!("ERR Invalid min-idle-time argument for {command}"))?;
        Ok(Self { now_ms, idle_ms_min: u64::try_from(idle).unwrap_or(0), ..Self::default() })
    }

    fn parse_xclaim(&mut self, args: Args<'_>) -> Result<(), Stop> {
        let mut words = args.iter();
        while let Some(name) = words.next() {
            let mut value = || words.next().ok_or_else(|| unrecognized(name));
            // A negative number stands for the default.
            let mut number = |option: &str| -> Result<Option<u64>, Stop> {
                let number = parse_integer(value()?)
                    .ok_or_else(|| format!("ERR Invalid {option} option argument for XCLAIM"))?;
                Ok(u64::try_from(number).ok())
            };
            match &name.to_ascii_uppercase()[..] {
                b"FORCE" => self.is_forced = true,
                b"JUSTID" => self.only_ids = true,
                b"IDLE" => self.delivered_ms = number("IDLE")?.and_then(|idle| self.now_ms.checked_sub(idle)),
                b"TIME" => self.delivered_ms = number("TIME")?.filter(|time| *time <= self.now_ms),
                b"RETRYCOUNT" => self.deliveries = number("RETRYCOUNT")?,
                b"LASTID" => self.last_id = ids::parse(value()?)?,
                _ => return Err(unrecognized(name)),
            }
        }
        Ok(())
    }
}

fn unrecognized(option: &[u8]) -> Stop {
    format!("ERR Unrecognized XCLAIM option '{}'", String::from_utf8_lossy(option)).into()
}

/// The claims of one command.
struct Claims<'a> {
    options: Options,
    consumer: NamedConsumer<'a>,
    edits: Edits,
    claimed: Vec<Entry<'a>>,
    /// The pending entries that the stream no longer has.
    dropped: Vec<StreamId>,
}

impl<'a> Claims<'a> {
    fn new(options: Options, consumer: NamedConsumer<'a>) -> Self {
        Self { options, consumer, edits: Edits::default(), claimed: Vec::new(), dropped: Vec::new() }
    }

    /// Claims an entry if it qualifies, and returns its new pending record.
    fn claim(&mut self, entry: Option<Entry<'a>>, old: Option<Pending<'a>>) -> Option<Pending<'a>> {
        let (options, consumer) = (&self.options, &mut self.consumer.record);
        let Some(entry) = entry else {
            self.edits.remove_pending(old?);
            self.dropped.push(old?.id);
            return None;
        };
        if !old.map_or(options.is_forced, |old| options.now_ms.saturating_sub(old.delivered_ms) >= options.idle_ms_min)
        {
            return None;
        }
        let counted = old.map_or(1, |old| old.deliveries).saturating_add(u64::from(!options.only_ids));
        let delivered_ms = options.delivered_ms.unwrap_or(options.now_ms);
        let new =
            Pending::new(consumer.group, entry.id, consumer.name, delivered_ms, options.deliveries.unwrap_or(counted));
        consumer.active_ms = Some(options.now_ms);
        self.edits.put_pending(new, old);
        self.claimed.push(entry);
        Some(new)
    }

    fn write_claimed(&self, reply: &mut ReplyWriter<'_>) -> Result<(), Stop> {
        reply.array(self.claimed.len())?;
        self.claimed.iter().try_for_each(|entry| match self.options.only_ids {
            true => ids::write(reply, entry.id),
            false => write_entry(reply, *entry),
        })
    }

    fn into_edits(mut self) -> Edits {
        self.consumer.note_seen(&mut self.edits, self.options.now_ms, NamedConsumer::SEEN_INTERVAL_MS);
        self.edits
    }
}

pub(super) fn xclaim(call: &mut Call<'_>) -> Result<(), Stop> {
    let (key, args) = (call.key_name(), call.args);
    let stream = call.key.stream()?;
    let mut group = groups::find(stream, key, args[2], "")?;
    let mut options = Options::new("XCLAIM", args[4], call.scope.now_ms)?;
    let ids: Vec<_> = args[5..].iter().map_while(|text| ids::parse(text).ok()).collect();
    options.parse_xclaim(&args[5 + ids.len()..])?;

    let mut claims = Claims::new(options, NamedConsumer::find(stream, group.name, args[3])?);
    if claims.options.last_id > group.last_delivered_id {
        group.last_delivered_id = claims.options.last_id;
        claims.edits.put(Record::Group(group));
    }
    // An id may be named twice.
    let (mut latest, mut repeated_bytes) = (BTreeMap::new(), 0);
    // One fetch brings all missing pages. The results for a million ids would take too much memory to keep.
    let mut missing = Missing::default();
    for &id in &ids {
        let (entry, stored) = match both(stream.entry(id), stream.pending(group.name, id)) {
            Ok(found) => found,
            Err(Missing(pages)) => {
                missing.0.extend(pages);
                continue;
            }
        };
        if let Some(new) = claims.claim(entry, latest.get(&id).copied().or(stored))
            && latest.insert(id, new).is_some()
        {
            repeated_bytes += reply_bytes(entry.unwrap_or_default());
            check_reply_bytes(repeated_bytes)?;
        }
        // Each id adds the names of the group and the consumer twice, so a short command can ask for gigabytes.
        check_growth(claims.edits.added_bytes(), call.scope.value_bytes_max)?;
    }
    Missing::gather(std::iter::once(Err(missing)))?;
    claims.write_claimed(&mut call.reply)?;
    let needs_room = claims.consumer.needs_room(stream, claims.options.is_forced, call.scope.value_bytes_max)?;
    let is_new_consumer = claims.consumer.is_new;
    let edits = claims.into_edits();
    call.notify("xgroup-createconsumer", is_new_consumer);
    apply_with(call, &edits, edits.added_bytes(), needs_room)
}

pub(super) fn xautoclaim(call: &mut Call<'_>) -> Result<(), Stop> {
    let (key, args) = (call.key_name(), call.args);
    let mut options = Options::new("XAUTOCLAIM", args[4], call.scope.now_ms)?;
    let (ids, mut count, mut words) = (ids::parse_range(args[5], b"+")?, DEFAULT_COUNT, args[6..].iter());
    while let Some(name) = words.next() {
        if is(name, "JUSTID") {
            options.only_ids = true;
        } else {
            let number = parse_integer(words.next().filter(|_| is(name, "COUNT")).ok_or(SYNTAX_ERROR)?);
            count = number.filter(|count| (1..=COUNT_MAX).contains(count)).ok_or("ERR COUNT must be > 0")? as usize;
        }
    }
    let stream = call.key.stream()?;
    let group = groups::find(stream, key, args[2], "")?.name;
    let mut claims = Claims::new(options, NamedConsumer::find(stream, group, args[3])?);
    count = count.min(groups::deliveries_max(&claims.consumer.record, call.scope.value_bytes_max));

    let ranks = stream.ranks_of_ids(&Prefix::pending(group), ids)?;
    let mut left = End::Front.take(ATTEMPTS_PER_CLAIM * count, ranks.clone());
    let is_full = |claims: &Claims<'_>| claims.claimed.len() + claims.dropped.len() == count;
    let mut budget = ReadBudget::among(1);
    while !left.is_empty() && !is_full(&claims) && !budget.is_spent() {
        let records = stream.elements().range(End::Front.take(count, left.clone()))?;
        let pending = records.map(|record| match Record::decode(record) {
            Some(Record::Pending(old)) => Some(old),
            _ => None,
        });
        let entries = budget.take(pending.clone().map(|old| old.map_or(Ok(None), |old| stream.entry(old.id))))?;
        for (entry, old) in entries.into_iter().zip(pending) {
            if !is_full(&claims) {
                claims.claim(entry, old);
                left.start += 1;
            }
        }
    }
    let reply = &mut call.reply;
    reply.array(3)?;
    ids::write(reply, if left.start < ranks.end { stream.id_at(left.start)? } else { StreamId::ZERO })?;
    claims.write_claimed(reply)?;
    reply.array(claims.dropped.len())?;
    claims.dropped.iter().try_for_each(|id| ids::write(reply, *id))?;
    let needs_room = claims.consumer.needs_room(stream, claims.options.is_forced, call.scope.value_bytes_max)?;
    let is_new_consumer = claims.consumer.is_new;
    let edits = claims.into_edits();
    call.notify("xgroup-createconsumer", is_new_consumer);
    apply_with(call, &edits, edits.added_bytes(), needs_room)
}
