//! Replays the commands on lists, sets and sorted sets. `rest` is the arguments after the first key, which the
//! caller deletes if it is left empty.

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Range;

use super::database::{Data, Database, edit, pairs, unsigned};
use super::sorted_set::SortedSet;
use crate::commands::Args;
use crate::commands::data::parse_integer;
use crate::commands::data::sorted_set::algebra::{Aggregate, SetOperation, zero_if_nan};
use crate::commands::data::sorted_set::members::AddOptions;
use crate::commands::data::sorted_set::{range, score};
use crate::commands::elements::{End, is, positions};

pub(super) fn list(database: &mut Database, name: &str, key: &[u8], rest: Args<'_>) -> Option<()> {
    let elements = edit!(database, key, List);
    let end = if name.starts_with('L') { End::Front } else { End::Back };
    match (name, rest) {
        ("LPUSHX" | "RPUSHX", _) if elements.is_empty() => {}
        ("LPUSH" | "RPUSH" | "LPUSHX" | "RPUSHX", _) => rest.iter().for_each(|new| push(elements, end, new.to_vec())),
        ("LPOP" | "RPOP", _) => drop(elements.drain(end.positions(pop_count(rest)?, elements.len()))),
        ("LSET", [index, new]) => {
            let index = parse_integer(index)?;
            let position = positions(index, index, elements.len()).next()?;
            elements[position] = new.to_vec();
        }
        ("LTRIM", [start, stop]) => {
            let kept = positions(parse_integer(start)?, parse_integer(stop)?, elements.len());
            elements.truncate(kept.end);
            elements.drain(..kept.start);
        }
        ("LINSERT", [side, pivot, new]) => {
            let is_after = End::parse(side, ["BEFORE", "AFTER"]).ok()? == End::Back;
            let position = elements.iter().position(|element| element == pivot)?;
            elements.insert(position + usize::from(is_after), new.to_vec());
        }
        ("LREM", [count, unwanted]) => remove_matches(elements, parse_integer(count)?, unwanted),
        ("RPOPLPUSH", [target]) => list(database, "LMOVE", key, &[target, b"RIGHT", b"LEFT"])?,
        ("LMOVE", [target, from, to]) => {
            let [from, to] = [from, to].map(|end| End::parse(end, ["LEFT", "RIGHT"]).ok());
            let element = pop(elements, from?)?;
            push(edit!(database, target, List), to?, element);
        }
        _ => return None,
    }
    Some(())
}

fn push(elements: &mut VecDeque<Vec<u8>>, end: End, element: Vec<u8>) {
    if end == End::Front { elements.push_front(element) } else { elements.push_back(element) }
}

fn pop(elements: &mut VecDeque<Vec<u8>>, end: End) -> Option<Vec<u8>> {
    if end == End::Front { elements.pop_front() } else { elements.pop_back() }
}

fn pop_count(rest: Args<'_>) -> Option<usize> {
    rest.first().map_or(Some(1), |count| unsigned(count))
}

/// LREM, which visits no element beyond the last that it removes.
fn remove_matches(elements: &mut VecDeque<Vec<u8>>, count: i64, unwanted: &[u8]) {
    let end = if count < 0 { End::Back } else { End::Front };
    let mut left = if count == 0 { u64::MAX } else { count.unsigned_abs() };
    let mut kept = Vec::new();
    while left > 0
        && let Some(element) = pop(elements, end)
    {
        if element == unwanted { left -= 1 } else { kept.push(element) }
    }
    kept.into_iter().rev().for_each(|element| push(elements, end, element));
}

pub(super) fn set(database: &mut Database, name: &str, key: &[u8], rest: Args<'_>) -> Option<()> {
    let members = edit!(database, key, Set);
    match (name, rest) {
        ("SADD", _) => members.extend(rest.iter().map(|member| member.to_vec())),
        ("SREM", _) => rest.iter().for_each(|member| _ = members.remove(*member)),
        ("SMOVE", [target, member]) => {
            let member = members.take(*member)?;
            edit!(database, target, Set).insert(member);
        }
        _ => return None,
    }
    Some(())
}

pub(super) fn sorted_set(database: &mut Database, name: &str, key: &[u8], rest: Args<'_>) -> Option<()> {
    let set: &mut SortedSet = edit!(database, key, SortedSet);
    match (name, rest) {
        ("ZADD" | "ZINCRBY", _) => {
            let mut options = AddOptions::default();
            for [number, label] in pairs(options.parse(rest).ok()?)? {
                let old = set.score(label);
                let base = old.filter(|_| options.incr || name == "ZINCRBY").unwrap_or(0.0);
                let new = Some(base + score::parse(number)?).filter(|new| !new.is_nan())?;
                if options.allows(old, new) {
                    set.insert(label, new);
                }
            }
        }
        ("ZREM", _) => rest.iter().for_each(|label| set.remove(label)),
        ("ZPOPMIN", _) => set.remove_range(End::Front.positions(pop_count(rest)?, set.len())),
        ("ZPOPMAX", _) => set.remove_range(End::Back.positions(pop_count(rest)?, set.len())),
        ("ZREMRANGEBYRANK", [start, stop]) => {
            set.remove_range(positions(parse_integer(start)?, parse_integer(stop)?, set.len()))
        }
        ("ZREMRANGEBYSCORE" | "ZREMRANGEBYLEX", [min, max]) => {
            let kind = name.strip_prefix("ZREMRANGE")?.as_bytes();
            set.remove_range(ranks(set, &[b"ZRANGESTORE", key, key, min, max, kind])?);
        }
        _ => return None,
    }
    Some(())
}

pub(super) fn store_range(database: &mut Database, args: Args<'_>) -> Option<()> {
    let result = match database.get(args.get(2)?) {
        None => Data::SortedSet(Box::default()),
        Some(Data::SortedSet(set)) => Data::sorted_set(set.range(ranks(set, args)?)),
        Some(_) => return None,
    };
    database.put(args[1], result, None);
    Some(())
}

/// The ranks that a ZRANGESTORE command selects. BYLEX is unspecified if the scores differ.
fn ranks(set: &SortedSet, args: Args<'_>) -> Option<Range<usize>> {
    if args.get(5..)?.iter().any(|option| is(option, "BYLEX")) && !set.has_equal_scores() {
        return None;
    }
    range::selected_positions(args, set.len(), |precedes| set.partition_point(precedes)).ok()
}

/// Stores the union, intersection or difference of sets or sorted sets.
pub(super) fn combine(database: &mut Database, name: &str, target: &[u8], rest: Args<'_>) -> Option<()> {
    let operation = match name {
        "SUNIONSTORE" | "ZUNIONSTORE" => SetOperation::Union,
        "SINTERSTORE" | "ZINTERSTORE" => SetOperation::Intersection,
        "SDIFFSTORE" | "ZDIFFSTORE" => SetOperation::Difference,
        _ => return None,
    };
    let is_sorted = name.starts_with('Z');
    let (keys, options) =
        if is_sorted { rest.get(1..)?.split_at_checked(unsigned(rest[0])?)? } else { (rest, &[][..]) };
    let empty = Data::Set(BTreeSet::new());
    let mut inputs: Vec<_> = keys.iter().map(|key| (database.get(key).unwrap_or(&empty), 1.0)).collect();
    if !inputs.iter().all(|(data, _)| matches!(data, Data::Set(_) | Data::SortedSet(_))) {
        return None;
    }
    let (mut aggregate, mut options) = (&b"SUM"[..], options.iter());
    while let Some(option) = options.next() {
        match &option.to_ascii_uppercase()[..] {
            b"AGGREGATE" => aggregate = options.next()?,
            b"WEIGHTS" => {
                for (_, weight) in &mut inputs {
                    *weight = score::parse(options.next()?)?;
                }
            }
            _ => return None,
        }
    }
    let totals = totals(operation, inputs, aggregate)?;
    let result = if is_sorted {
        Data::sorted_set(totals.into_iter())
    } else {
        Data::Set(totals.into_keys().map(Vec::from).collect())
    };
    database.put(target, result, None);
    Some(())
}

/// The members and scores that an operation makes of weighted inputs.
fn totals<'a>(
    operation: SetOperation,
    mut inputs: Vec<(&'a Data, f64)>,
    aggregate: &[u8],
) -> Option<BTreeMap<&'a [u8], f64>> {
    let counts = is(aggregate, "COUNT");
    let aggregate = if counts { Aggregate::Sum } else { Aggregate::parse(aggregate).ok()? };
    if operation != SetOperation::Difference {
        // Redis begins with the smallest input, and a floating-point sum depends on the order.
        inputs.sort_by_key(|(data, _)| data.cardinality());
    }
    let mut totals = BTreeMap::<&[u8], f64>::new();
    for (index, (data, weight)) in inputs.into_iter().enumerate() {
        let weighted = |score: f64| if counts { weight } else { score * weight };
        if index == 0 || operation == SetOperation::Union {
            for label in labels(data)? {
                let score = zero_if_nan(weighted(score_in(data, label)?));
                totals.entry(label).and_modify(|total| *total = aggregate.apply(*total, score)).or_insert(score);
            }
        } else {
            totals.retain(|label, total| {
                let Some(score) = score_in(data, label) else { return operation == SetOperation::Difference };
                *total = aggregate.apply(*total, weighted(score));
                operation == SetOperation::Intersection
            });
        }
    }
    Some(totals)
}

/// The elements in their order, which for a set is that of their bytes.
fn labels(data: &Data) -> Option<Vec<&[u8]>> {
    match data {
        Data::List(elements) => Some(elements.iter().map(Vec::as_slice).collect()),
        Data::Set(members) => Some(members.iter().map(Vec::as_slice).collect()),
        Data::SortedSet(set) => Some(set.iter().map(|(label, _)| label).collect()),
        _ => None,
    }
}

fn score_in(data: &Data, label: &[u8]) -> Option<f64> {
    match data {
        Data::Set(members) => members.contains(label).then_some(1.0),
        Data::SortedSet(set) => set.score(label),
        _ => None,
    }
}

/// SORT with STORE, which compares bytes whatever the server's locale.
pub(super) fn sort(database: &mut Database, key: &[u8], rest: Args<'_>) -> Option<()> {
    let (mut by, mut gets, mut target) = (&b"#"[..], Vec::new(), None);
    let (mut is_descending, mut is_alphabetic, mut keeps_order) = (false, false, false);
    let (mut offset, mut count, mut options) = (0, usize::MAX, rest.iter().copied());
    while let Some(option) = options.next() {
        match &option.to_ascii_uppercase()[..] {
            b"ASC" => is_descending = false,
            b"DESC" => is_descending = true,
            b"ALPHA" => is_alphabetic = true,
            b"STORE" => target = options.next(),
            b"GET" => gets.push(options.next()?),
            b"BY" => {
                by = options.next()?;
                keeps_order |= !by.contains(&b'*');
            }
            b"LIMIT" => {
                offset = usize::try_from(parse_integer(options.next()?)?).unwrap_or(0);
                count = usize::try_from(parse_integer(options.next()?)?).unwrap_or(usize::MAX);
            }
            _ => return None,
        }
    }
    if gets.is_empty() {
        gets.push(b"#");
    }
    let mut elements = database.get(key).map_or(Some(Vec::new()), labels)?;
    if !keeps_order {
        elements = sorted(database, elements, by, is_alphabetic)?;
    }
    if is_descending {
        elements.reverse();
    }
    let mut result = VecDeque::new();
    for element in elements.into_iter().skip(offset).take(count) {
        for pattern in &gets {
            result.push_back(look_up(database, pattern, element)?.unwrap_or_default().to_vec());
        }
    }
    database.put(target?, Data::List(result), None);
    Some(())
}

fn sorted<'a>(
    database: &'a Database,
    elements: Vec<&'a [u8]>,
    by: &[u8],
    is_alphabetic: bool,
) -> Option<Vec<&'a [u8]>> {
    let mut rows = Vec::new();
    for element in elements {
        let weight = look_up(database, by, element)?;
        rows.push(if is_alphabetic {
            (0.0, weight, element)
        } else {
            (weight.map_or(Some(0.0), score::parse)?, None, element)
        });
    }
    rows.sort_unstable_by(|one, other| one.partial_cmp(other).unwrap_or(Ordering::Equal));
    // With ALPHA, the order of elements with equal weights is unspecified.
    let has_tie = is_alphabetic && rows.windows(2).any(|pair| pair[0].1 == pair[1].1 && pair[0].2 != pair[1].2);
    (!has_tie).then(|| rows.into_iter().map(|(_, _, element)| element).collect())
}

/// The value that a pattern of SORT, such as `user:*->age`, names for an element; `Some(None)` if there is none.
fn look_up<'a>(database: &'a Database, pattern: &[u8], element: &'a [u8]) -> Option<Option<&'a [u8]>> {
    // Redis reads a pattern partly as a C string.
    if pattern.contains(&0) {
        return None;
    }
    let Some(star) = pattern.iter().position(|byte| *byte == b'*') else {
        return Some((pattern == b"#").then_some(element));
    };
    let tail = &pattern[star + 1..];
    let arrow = tail.windows(3).position(|bytes| bytes.starts_with(b"->"));
    let key = [&pattern[..star], element, &tail[..arrow.unwrap_or(tail.len())]].concat();
    match (database.get(&key), arrow) {
        (Some(Data::Unknown(_)), _) => None,
        (Some(Data::String(string)), None) => Some(Some(string)),
        (Some(Data::Hash(fields)), Some(arrow)) => Some(fields.get(&tail[arrow + 2..]).map(|field| &field.value[..])),
        _ => Some(None),
    }
}
