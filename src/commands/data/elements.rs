//! Arguments and replies that the commands of several collection types share.

use std::collections::BTreeSet;
use std::ops::Range;

use annulus_net::resp::Protocol;
use annulus_object::value::field_expiry::Field;
use annulus_object::value::tree::cursor_of;
use annulus_object::value::{Collection, CollectionType, Element, Elements};

use crate::commands::call::{Call, ReplyWriter, SYNTAX_ERROR, Scope, Stop};
use crate::commands::data::parse_integer;
use crate::commands::draft::{Draft, Source};
use crate::commands::hash::expiring;
use crate::commands::paged::{LongReply, WriteElement};
use crate::commands::{Args, blocking, glob};
use crate::limits;

/// Redis' error for a number whose negation would overflow.
const NOT_NEGATABLE: &str =
    "ERR value is out of range, value must between -9223372036854775807 and 9223372036854775807";
/// A scan returns a collection of this many elements in one reply, as Redis does.
const SCANNED_AT_ONCE: usize = 512;
/// A scan of a larger packed one takes at most this many steps, because each visits every element.
const SCAN_STEPS_MAX: usize = 16;
/// A step of a tree's scan returns about this many elements at most, whatever its COUNT.
const SCANNED_IN_TREE_MAX: usize = 10_000;
/// A reply with so many elements of a tree is written at once on the core, also within a transaction.
const SHORT_REPLY_MAX: usize = 16 << 10;
/// About what a reply adds to each random element.
const DRAW_BYTES: usize = 16;

/// Whether an argument is this option.
pub(crate) fn is(argument: &[u8], option: &str) -> bool {
    argument.eq_ignore_ascii_case(option.as_bytes())
}

/// Parses a number that is at least `least`.
pub(crate) fn at_least(least: usize, text: &[u8], error: &'static str) -> Result<usize, Stop> {
    let number = parse_integer(text).and_then(|number| usize::try_from(number).ok());
    Ok(number.filter(|number| *number >= least).ok_or(error)?)
}

/// The optional count of a pop.
pub(crate) fn pop_count(call: &Call<'_>) -> Result<Option<usize>, Stop> {
    call.args.get(2).map(|count| at_least(0, count, "ERR value is out of range, must be positive")).transpose()
}

/// The argument at an index, as an integer whose negation is one too.
pub(crate) fn negatable(call: &Call<'_>, index: usize) -> Result<i64, Stop> {
    Ok(Some(call.integer(index)?).filter(|number| *number != i64::MIN).ok_or(NOT_NEGATABLE)?)
}

/// The positions from `start` to `stop`, both included. Negative ones count from the end.
pub(crate) fn positions(start: i64, stop: i64, length: usize) -> Range<usize> {
    let length = length as i64;
    let from_front = |index: i64| if index < 0 { index + length } else { index };
    let (start, stop) = (from_front(start).max(0), from_front(stop).min(length - 1));
    if start > stop { 0..0 } else { start as usize..stop as usize + 1 }
}

/// The end of a list or a sorted set.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum End {
    Front,
    Back,
}

impl End {
    /// Parses an argument, given the names of the front and the back.
    pub(crate) fn parse(argument: &[u8], [front, back]: [&str; 2]) -> Result<Self, Stop> {
        let ends = [(front, Self::Front), (back, Self::Back)];
        Ok(ends.into_iter().find(|(name, _)| is(argument, name)).ok_or(SYNTAX_ERROR)?.1)
    }

    /// Up to `count` of some ranks, at this end.
    pub(crate) fn take(self, count: usize, ranks: Range<usize>) -> Range<usize> {
        let taken = self.positions(count, ranks.len());
        ranks.start + taken.start..ranks.start + taken.end
    }

    /// The positions of up to `count` elements at this end.
    pub(crate) fn positions(self, count: usize, length: usize) -> Range<usize> {
        if self == Self::Front { 0..count.min(length) } else { length.saturating_sub(count)..length }
    }
}

/// The end and the count of LMPOP, ZMPOP and their blocking forms.
pub(crate) fn multi_pop_options(call: &Call<'_>, ends: [&str; 2]) -> Result<(End, usize), Stop> {
    let last_key = *call.key_positions()?.last().expect("there is a key");
    let [end, options @ ..] = &call.args[last_key + 1..] else { return Err(SYNTAX_ERROR.into()) };
    let end = End::parse(end, ends)?;
    let count = match options {
        [] => 1,
        [option, count, rest @ ..] if is(option, "COUNT") => {
            let count = at_least(1, count, "ERR count should be greater than 0")?;
            rest.is_empty().then_some(count).ok_or(SYNTAX_ERROR)?
        }
        _ => return Err(SYNTAX_ERROR.into()),
    };
    blocking::timeout_ms(call.row, call.args)?;
    Ok((end, count))
}

/// The options of SINTERCARD and ZINTERCARD: the count at which to stop.
pub(crate) fn cardinality_limit(options: Args<'_>) -> Result<usize, Stop> {
    let limit = options.chunks(2).try_fold(0, |_, option| match option {
        [name, limit] if is(name, "LIMIT") => at_least(0, limit, "ERR LIMIT can't be negative"),
        _ => Err(SYNTAX_ERROR.into()),
    })?;
    Ok(if limit == 0 { usize::MAX } else { limit })
}

/// Whether the presence of any of the labels is `is_present`.
#[inline]
pub(crate) fn has_any(collection: Elements<'_>, labels: Args<'_>, is_present: bool) -> Result<bool, Stop> {
    let lookup = collection.lookup(labels.iter().copied())?;
    for label in labels {
        if lookup.get(label)?.is_some() == is_present {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Adds an element to a sorted set, or replaces the one with its label.
pub(crate) fn put(call: &mut Call<'_>, of_type: CollectionType, element: Element<'_>) -> Result<(), Stop> {
    let mut map = call.edit_by_label(of_type, &[element.label, element.value], 1)?;
    map.put(element);
    Ok(map.finish()?)
}

pub(crate) fn write_label(reply: &mut ReplyWriter<'_>, element: Element<'_>) -> Result<(), Stop> {
    reply.bulk(element.label)
}

/// Ends a reply with the elements at some ranks, from one end on. The executor writes many elements of a tree in steps.
#[inline]
pub(crate) fn write_range(
    call: &mut Call<'_>,
    of_type: CollectionType,
    range: (Range<usize>, End),
    write: WriteElement,
) -> Result<(), Stop> {
    write_range_of(call, |key| key.collection(of_type), range, write)
}

/// As [`write_range`], for the collection that `read` returns.
#[inline]
pub(crate) fn write_range_of(
    call: &mut Call<'_>,
    read: impl for<'k> FnOnce(&'k mut Draft<'_>) -> Result<Elements<'k>, Stop>,
    (ranks, from): (Range<usize>, End),
    write: WriteElement,
) -> Result<(), Stop> {
    let open = call.key.tree().filter(|open| !open.never_waits);
    let short_max = open.map_or(usize::MAX, |open| open.paging.short_reply_max());
    let collection = read(&mut call.key)?;
    let expired_at_ms = Some(call.scope.now_ms).filter(|now_ms| collection.has_expired_fields(*now_ms));
    // A tree stays open after a command has replaced it.
    if ranks.len() > short_max && !call.scope.is_nested && matches!(collection, Elements::Paged(_)) {
        let open = call.key.tree().expect("it is open");
        open.check_loaded(ranks.clone())?;
        let reply = call.reply.out[call.reply_start..].to_vec();
        open.obstacle.long_reply = Some(LongReply { reply, ranks, from, write, expired_at_ms });
        return Err(Stop::NotLoaded);
    }
    let mut elements = match collection {
        // So short a reply is no work for a separate thread.
        Elements::Paged(tree) if ranks.len() <= short_max.min(SHORT_REPLY_MAX) => tree.range(ranks)?,
        _ => collection.range(ranks)?,
    };
    match from {
        _ if let Some(now_ms) = expired_at_ms => elements
            .filter(|element| Field::of(element.value).is_live(now_ms))
            .try_for_each(|element| write(&mut call.reply, element)),
        End::Front => elements.try_for_each(|element| write(&mut call.reply, element)),
        End::Back => elements.rev().try_for_each(|element| write(&mut call.reply, element)),
    }
}

/// So many labels are removed from a tree page by page, and fewer one by one.
const BULK_LABELS_MIN: usize = 8;

/// Removes the labels that follow the key, and replies with their number: HDEL, SREM and ZREM.
pub(crate) fn remove(call: &mut Call<'_>, of_type: CollectionType) -> Result<(), Stop> {
    let (labels, mut removed) = (&call.args[2..], 0);
    match call.key.collection(of_type)? {
        hash if hash.expiry_summary().is_some() => removed = expiring::remove(call, labels)?,
        Elements::Paged(tree) if labels.len() >= BULK_LABELS_MIN => {
            let ranks = tree.ranks_of_labels(labels)?;
            removed = ranks.len();
            if removed > 0 {
                call.edit(of_type, &[])?.remove_all(&ranks)?;
            }
        }
        collection if has_any(collection, labels, true)? => {
            let mut map = call.edit_by_label(of_type, &[], labels.len())?;
            removed = labels.iter().filter(|label| map.remove(label)).count();
            map.finish()?;
        }
        _ => {}
    }
    call.reply.integer(removed)
}

/// Up to `count` distinct random positions, ascending: by selection sampling (Knuth's Algorithm S) if they are many, else
/// by Floyd's algorithm.
pub(crate) fn sample(scope: &mut Scope<'_>, count: usize, length: usize) -> Vec<usize> {
    if count > 1 + length / 16 {
        let mut chosen = Vec::with_capacity(count.min(length));
        for position in 0..length {
            if scope.random_below(length - position) < count - chosen.len() {
                chosen.push(position);
            }
        }
        return chosen;
    }
    let mut chosen = BTreeSet::new();
    for bound in length.saturating_sub(count)..length {
        if !chosen.insert(scope.random_below(bound + 1)) {
            chosen.insert(bound);
        }
    }
    chosen.into_iter().collect()
}

/// HRANDFIELD, SRANDMEMBER and ZRANDMEMBER. `values` names the option that adds a value to each label.
pub(crate) fn random(
    call: &mut Call<'_>,
    of_type: CollectionType,
    values: Option<(&str, WriteElement)>,
) -> Result<(), Stop> {
    if call.args.len() == 2 {
        let collection = call.key.collection(of_type)?;
        let element = match collection.live_len(call.scope.now_ms)? {
            0 => None,
            length if length < collection.len() => {
                let rank = call.scope.random_below(length);
                expiring::sample(&mut call.scope, collection, &[rank])?.pop()
            }
            length => Some(collection.at(call.scope.random_below(length))?),
        };
        return call.reply.bulk_or_null(element.map(|element| element.label));
    }
    if values.is_none() && call.args.len() > 3 {
        return Err(SYNTAX_ERROR.into());
    }
    let count = negatable(call, 2)?;
    let write_value = match (&call.args[3..], values) {
        ([], _) => None,
        ([option], Some((name, write))) if is(option, name) => Some(write),
        _ => return Err(SYNTAX_ERROR.into()),
    };
    if write_value.is_some() && count.abs() > i64::MAX / 2 {
        return Err("ERR value is out of range".into());
    }
    let collection = call.key.collection(of_type)?;
    let length = collection.live_len(call.scope.now_ms)?;
    let draws = count.unsigned_abs() as usize;
    let chosen = match usize::try_from(count) {
        Ok(count) => {
            let ranks = sample(&mut call.scope, count, length);
            at_random_ranks(&mut call.scope, collection, &ranks)?
        }
        Err(_) if length == 0 => Vec::new(),
        Err(_) if draws > length && !collection.has_expired_fields(call.scope.now_ms) => {
            let elements = dense_sample(&mut call.scope, draws, collection)?;
            return write_sample(&mut call.reply, elements, write_value);
        }
        Err(_) => repeated_sample(&mut call.scope, draws, collection)?,
    };
    write_sample(&mut call.reply, chosen.into_iter(), write_value)
}

fn write_sample<'e>(
    reply: &mut ReplyWriter<'_>,
    elements: impl ExactSizeIterator<Item = Element<'e>>,
    write_value: Option<WriteElement>,
) -> Result<(), Stop> {
    match write_value {
        Some(write_value) => write_pairs(reply, elements, write_value),
        None => reply.labels(elements),
    }
}

/// Like [`repeated_sample`], for more draws than elements. It looks each element up once, and keeps only the rank of a draw.
fn dense_sample<'e>(
    scope: &mut Scope<'_>,
    count: usize,
    from: Elements<'e>,
) -> Result<impl ExactSizeIterator<Item = Element<'e>> + use<'e>, Stop> {
    let ranks = repeated_ranks(scope, count, from)?;
    let all: Vec<Element<'e>> = from.range(0..from.len())?.collect();
    check_sample_bytes(ranks.iter().map(|rank| all[*rank]))?;
    Ok(ranks.into_iter().map(move |rank| all[rank]))
}

/// The elements for random ranks below the number of live elements.
fn at_random_ranks<'e>(scope: &mut Scope<'_>, from: Elements<'e>, ranks: &[usize]) -> Result<Vec<Element<'e>>, Stop> {
    if from.has_expired_fields(scope.now_ms) { expiring::sample(scope, from, ranks) } else { Ok(from.at_all(ranks)?) }
}

/// Limits a reply that repeats elements.
pub(crate) fn check_reply_bytes(bytes: usize) -> Result<(), Stop> {
    let most = limits::REPEATING_REPLY_BYTES_MAX;
    if bytes <= most {
        Ok(())
    } else {
        Err(format!("ERR the reply would exceed {} MiB: ask for fewer elements", most >> 20).into())
    }
}

/// The ranks of live elements for so many independent draws, unless their reply would be too long in any case.
fn repeated_ranks(scope: &mut Scope<'_>, count: usize, from: Elements<'_>) -> Result<Vec<usize>, Stop> {
    check_reply_bytes(count.saturating_mul(DRAW_BYTES))?;
    let length = from.live_len(scope.now_ms)?;
    Ok((0..count).map(|_| scope.random_below(length)).collect())
}

fn check_sample_bytes<'e>(chosen: impl Iterator<Item = Element<'e>>) -> Result<(), Stop> {
    check_reply_bytes(chosen.map(|element| DRAW_BYTES + element.label.len() + element.value.len()).sum())
}

/// Random elements that may repeat.
fn repeated_sample<'e>(scope: &mut Scope<'_>, count: usize, from: Elements<'e>) -> Result<Vec<Element<'e>>, Stop> {
    let ranks = repeated_ranks(scope, count, from)?;
    let chosen = at_random_ranks(scope, from, &ranks)?;
    check_sample_bytes(chosen.iter().copied())?;
    Ok(chosen)
}

/// An array of labels with their values: flat in RESP2, and of pairs in RESP3.
pub(crate) fn write_pairs<'e>(
    reply: &mut ReplyWriter<'_>,
    mut elements: impl ExactSizeIterator<Item = Element<'e>>,
    write_value: WriteElement,
) -> Result<(), Stop> {
    write_pairs_header(reply, elements.len())?;
    elements.try_for_each(|element| write_pair(reply, element, write_value))
}

pub(crate) fn write_pairs_header(reply: &mut ReplyWriter<'_>, count: usize) -> Result<(), Stop> {
    reply.array(if reply.protocol == Protocol::Resp3 { count } else { 2 * count })
}

#[inline]
pub(crate) fn write_pair(reply: &mut ReplyWriter<'_>, element: Element<'_>, value: WriteElement) -> Result<(), Stop> {
    if reply.protocol == Protocol::Resp3 {
        reply.array(2)?;
    }
    reply.bulk(element.label)?;
    value(reply, element)
}

/// HSCAN, SSCAN and ZSCAN. A cursor is a 52-bit hash of a label, so it stays valid across writes and on every node.
pub(crate) fn scan(
    call: &mut Call<'_>,
    of_type: CollectionType,
    mut write_value: Option<WriteElement>,
) -> Result<(), Stop> {
    let cursor: u64 =
        std::str::from_utf8(call.args[2]).ok().and_then(|text| text.parse().ok()).ok_or("ERR invalid cursor")?;
    let collection = call.key.collection(of_type)?;
    let (mut pattern, mut count) = (None, 10);
    // As in Redis, the options of a missing key are not checked.
    let mut options = call.args[3..].iter().filter(|_| !collection.is_empty());
    while let Some(option) = options.next() {
        match option.to_ascii_uppercase().as_slice() {
            b"MATCH" => pattern = Some(*options.next().ok_or(SYNTAX_ERROR)?),
            b"COUNT" => {
                let text = options.next().ok_or(SYNTAX_ERROR)?;
                parse_integer(text).ok_or(crate::commands::call::NOT_AN_INTEGER)?;
                count = at_least(1, text, SYNTAX_ERROR)?;
            }
            b"NOVALUES" if call.row.name != "hscan" => {
                return Err("ERR NOVALUES option can only be used in HSCAN".into());
            }
            b"NOSCORES" if call.row.name != "zscan" => {
                return Err("ERR NOSCORES option can only be used in ZSCAN".into());
            }
            b"NOVALUES" | b"NOSCORES" => write_value = None,
            _ => return Err(SYNTAX_ERROR.into()),
        }
    }
    let (mut found, next) = match collection {
        Elements::Packed(packed) => scan_step(packed, cursor, count),
        Elements::Paged(tree) => tree.scan(cursor, count.min(SCANNED_IN_TREE_MAX))?,
    };
    if collection.has_expired_fields(call.scope.now_ms) {
        found.retain(|element| Field::of(element.value).is_live(call.scope.now_ms));
    }
    if let Some(pattern) = pattern.map(glob::simplified) {
        found.retain(|element| glob::matches(&pattern, element.label));
    }
    call.reply.array(2)?;
    call.reply.bulk(next.to_string().as_bytes())?;
    // These replies have flat strings in RESP3 too.
    let reply = &mut ReplyWriter { out: call.reply.out, protocol: Protocol::Resp2 };
    match write_value {
        Some(write_value) => write_pairs(reply, found.into_iter(), write_value),
        None => reply.labels(found.into_iter()),
    }
}

/// At least `count` elements from a cursor on, and the next cursor.
fn scan_step(collection: Collection<'_>, cursor: u64, count: usize) -> (Vec<Element<'_>>, u64) {
    if collection.len() <= SCANNED_AT_ONCE {
        return (collection.iter().collect(), 0);
    }
    let hashed = collection.iter().map(|element| (cursor_of(element.label), element));
    let mut left: Vec<_> = hashed.filter(|(hash, _)| *hash >= cursor).collect();
    let (count, mut next) = (count.max(collection.len().div_ceil(SCAN_STEPS_MAX)), 0);
    if count < left.len() {
        next = left.select_nth_unstable_by_key(count - 1, |(hash, _)| *hash).1.0 + 1;
        left.retain(|(hash, _)| *hash < next);
    }
    (left.into_iter().map(|(_, element)| element).collect(), next)
}
