//! Sets.

use std::collections::HashSet;

use annulus_net::resp::writer;
use annulus_object::value::CollectionType::Set;
use annulus_object::value::{Collection, Element, pack};

use super::call::{Call, ReplyWriter, SYNTAX_ERROR, Stop};
use super::draft::{Draft, collection_of};
use super::elements::End;
use super::several_keys::KeyLayout::{Counted, Fixed};
use super::several_keys::KeyUsage::{Combine, SameOnly};
use super::table::Access::{Exact, Merge, Read};
use super::table::access::{ACCESS, DELETE, INSERT, OW, RO, RW, UPDATE};
use super::table::{Row, rows};
use super::{Args, elements, several_keys};

const SEARCH: &str = "O(log N) for each member, in a set of N";
const ALL: &str = "O(N) for N bytes of all sets";
const UNORDERED: &[&str] = &["nondeterministic_output_order"];
const RANDOM: &[&str] = &["nondeterministic_output"];

pub(super) static ROWS: &[Row] = rows! { Set:
    "sadd" -3 (1 1 1) [WRITE DENYOOM FAST] "1.0.0"
        => data(sadd, Merge, "key member [member ...]", SEARCH, "Adds members to a set, and counts the new ones.")
        .access(RW | INSERT);
    "srem" -3 (1 1 1) [WRITE FAST] "1.0.0"
        => data(srem, Merge, "key member [member ...]", SEARCH, "Removes members from a set.")
        .access(RW | DELETE);
    "spop" -2 (1 1 1) [WRITE FAST] "1.0.0"
        => data(spop, Exact, "key [count]", SEARCH, "Removes and returns random members.")
        .access(RW | ACCESS | DELETE).tips(RANDOM);
    "smembers" 2 (1 1 1) [READONLY] "1.0.0"
        => data(smembers, Read, "key", "O(N) for N members", "Returns all members of a set.")
        .access(RO | ACCESS).tips(UNORDERED);
    "scard" 2 (1 1 1) [READONLY FAST] "1.0.0"
        => data(scard, Read, "key", "O(1)", "Returns the number of members.")
        .access(RO);
    "sismember" 3 (1 1 1) [READONLY FAST] "1.0.0"
        => data(sismember, Read, "key member", SEARCH, "Returns whether a set has a member.")
        .access(RO);
    "smismember" -3 (1 1 1) [READONLY FAST] "6.2.0"
        => data(smismember, Read, "key member [member ...]", SEARCH, "Returns whether a set has each of the members.")
        .access(RO | ACCESS);
    "srandmember" -2 (1 1 1) [READONLY] "1.0.0"
        => data(srandmember, Read, "key [count]", SEARCH, "Returns random members.")
        .access(RO | ACCESS).tips(RANDOM);
    "sscan" -3 (1 1 1) [READONLY] "2.8.0"
        => data(sscan, Read, "key cursor [MATCH pattern] [COUNT count]", "O(log N + COUNT) for N members",
            "Returns some members, and the cursor with which to go on.")
        .access(RO | ACCESS).tips(RANDOM);
    "smove" 4 (1 2 1) [WRITE FAST] "1.0.0"
        => data(sismember, Exact, "source destination member", SEARCH,
            "Returns whether a set has a member; refused unless both keys are the same.")
        .access(RW | ACCESS | DELETE).several(SameOnly, Fixed);
    "sinter" -2 (1 -1 1) [READONLY] "1.0.0"
        => data(sinter, Read, "key [key ...]", ALL, "Returns the intersection of sets, each read on its own.")
        .access(RO | ACCESS).tips(UNORDERED).several(Combine, Fixed);
    "sintercard" -3 () [READONLY MOVABLEKEYS] "7.0.0"
        => data(sintercard, Read, "numkeys key [key ...] [LIMIT limit]", ALL, "Counts the members of an intersection.")
        .access(RO | ACCESS).several(Combine, Counted(1));
    "sunion" -2 (1 -1 1) [READONLY] "1.0.0"
        => data(sunion, Read, "key [key ...]", ALL, "Returns the union of sets, each read on its own.")
        .access(RO | ACCESS).tips(UNORDERED).several(Combine, Fixed);
    "sdiff" -2 (1 -1 1) [READONLY] "1.0.0"
        => data(sdiff, Read, "key [key ...]", ALL, "Returns the members of the first set that no other has.")
        .access(RO | ACCESS).tips(UNORDERED).several(Combine, Fixed);
    "sinterstore" -3 (1 -1 1) [WRITE DENYOOM] "1.0.0"
        => data(sinter, Exact, "destination key [key ...]", ALL, "Stores the result of SINTER.")
        .access(OW | UPDATE).several(Combine, Fixed);
    "sunionstore" -3 (1 -1 1) [WRITE DENYOOM] "1.0.0"
        => data(sunion, Exact, "destination key [key ...]", ALL, "Stores the result of SUNION.")
        .access(OW | UPDATE).several(Combine, Fixed);
    "sdiffstore" -3 (1 -1 1) [WRITE DENYOOM] "1.0.0"
        => data(sdiff, Exact, "destination key [key ...]", ALL, "Stores the result of SDIFF.")
        .access(OW | UPDATE).several(Combine, Fixed);
};

fn write_set<'e>(
    reply: &mut ReplyWriter<'_>,
    mut members: impl ExactSizeIterator<Item = Element<'e>>,
) -> Result<(), Stop> {
    writer::set_header(reply.out, reply.protocol, members.len());
    members.try_for_each(|member| reply.bulk(member.label))
}

fn sadd(call: &mut Call<'_>) -> Result<(), Stop> {
    let (labels, mut new) = (&call.args[2..], 0);
    if elements::has_any(call.key.collection(Set)?, labels, false)? || call.scope.collections.additions.is_some() {
        let mut set = call.edit_by_label(Set, labels, labels.len())?;
        new = labels.iter().filter(|label| set.put(Element::bare(label))).count();
        set.finish()?;
    }
    call.scope.note_added(labels.iter().copied(), false);
    call.reply.integer(new)
}

fn srem(call: &mut Call<'_>) -> Result<(), Stop> {
    elements::remove(call, Set)
}

fn spop(call: &mut Call<'_>) -> Result<(), Stop> {
    if call.args.len() > 3 {
        return Err(SYNTAX_ERROR.into());
    }
    let count = elements::pop_count(call)?;
    let set = call.key.collection(Set)?;
    let positions = elements::sample(&mut call.scope, count.unwrap_or(1), set.len());
    let mut members = set.at_all(&positions)?.into_iter();
    match count {
        Some(_) => write_set(&mut call.reply, members)?,
        None => call.reply.bulk_or_null(members.next().map(|member| member.label))?,
    }
    if !positions.is_empty() {
        call.edit_repeatedly(Set, &[], positions.len())?.remove_all(&positions)?;
    }
    Ok(())
}

fn smembers(call: &mut Call<'_>) -> Result<(), Stop> {
    let length = call.key.collection(Set)?.len();
    writer::set_header(call.reply.out, call.reply.protocol, length);
    elements::write_range(call, Set, (0..length, End::Front), elements::write_label)
}

fn scard(call: &mut Call<'_>) -> Result<(), Stop> {
    call.reply.integer(call.key.collection(Set)?.len())
}

fn sismember(call: &mut Call<'_>) -> Result<(), Stop> {
    call.reply.integer(call.key.collection(Set)?.get(call.args[call.args.len() - 1])?.is_some())
}

fn smismember(call: &mut Call<'_>) -> Result<(), Stop> {
    let labels = &call.args[2..];
    let set = call.key.collection(Set)?.lookup(labels.iter().copied())?;
    call.reply.array(labels.len())?;
    labels.iter().try_for_each(|label| call.reply.integer(set.get(label)?.is_some()))
}

fn srandmember(call: &mut Call<'_>) -> Result<(), Stop> {
    elements::random(call, Set, None)
}

fn sscan(call: &mut Call<'_>) -> Result<(), Stop> {
    elements::scan(call, Set, None)
}

/// The sets of some of the command's keys.
fn inputs<'v>(
    key: &'v mut Draft<'_>,
    attached: Args<'v>,
    keys: std::ops::Range<usize>,
) -> Result<Vec<Collection<'v>>, Stop> {
    several_keys::values(key, attached, keys)?.into_iter().map(|stored| collection_of(stored, Set)).collect()
}

/// The members of the first set whose membership in every other one is `is_member`.
fn filtered<'v>(sets: &[Collection<'v>], is_member: bool) -> Vec<Element<'v>> {
    let mut members: Vec<_> = sets[0].iter().collect();
    for other in &sets[1..] {
        let other = other.lookup(members.len());
        members.retain(|member| matches!(other.get(member.label), Ok(Some(_))) == is_member);
    }
    members
}

fn intersection(mut sets: Vec<Collection<'_>>) -> Vec<Element<'_>> {
    sets.sort_by_key(Collection::len);
    filtered(&sets, true)
}

/// Replies with the result of an operation on sets, or stores it if the command writes.
fn combine(call: &mut Call<'_>, operation: fn(Vec<Collection<'_>>) -> Vec<Element<'_>>) -> Result<(), Stop> {
    let keys = usize::from(call.row.writes())..call.args.len() - 1;
    let members = operation(inputs(&mut call.key, call.scope.attached, keys)?);
    if !call.row.writes() {
        return write_set(&mut call.reply, members.into_iter());
    }
    call.reply.integer(members.len())?;
    let packed = pack(Set, members.into_iter());
    call.store(packed)
}

fn sinter(call: &mut Call<'_>) -> Result<(), Stop> {
    combine(call, intersection)
}

fn sunion(call: &mut Call<'_>) -> Result<(), Stop> {
    combine(call, |sets| {
        let mut seen = HashSet::new();
        sets.into_iter().flat_map(Collection::iter).filter(|member| seen.insert(member.label)).collect()
    })
}

fn sdiff(call: &mut Call<'_>) -> Result<(), Stop> {
    combine(call, |sets| filtered(&sets, false))
}

fn sintercard(call: &mut Call<'_>) -> Result<(), Stop> {
    let count = call.key_positions()?.len();
    let limit = elements::cardinality_limit(&call.args[2 + count..])?;
    call.reply.integer(intersection(inputs(&mut call.key, call.scope.attached, 0..count)?).len().min(limit))
}
