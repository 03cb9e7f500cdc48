//! Sets.

use std::collections::HashSet;

use annulus_net::resp::writer;
use annulus_object::value::CollectionType::Set;
use annulus_object::value::or_map::Edit;
use annulus_object::value::{Element, pack};

use crate::commands::Args;
use crate::commands::call::{Call, ReplyWriter, SYNTAX_ERROR, Stop};
use crate::commands::elements::{self, End};
use crate::commands::several_keys::KeyLayout::{Counted, Fixed};
use crate::commands::several_keys::KeyUsage::{Combine, Move};
use crate::commands::several_keys::ReadPattern::{Difference, Intersection};
use crate::commands::several_keys::inputs::{self, InputCollection};
use crate::commands::table::Access::{Exact, Merge, Read};
use crate::commands::table::access::{ACCESS, DELETE, INSERT, OW, RO, RW, UPDATE};
use crate::commands::table::{Row, rows};
use crate::commands::transaction::MultiCall;

const SEARCH: &str = "O(log N) for each member, in a set of N";
const ALL: &str = "O(N) for N bytes of all sets";
pub(crate) const INTERSECTION: &str = "O(M log N) for each key of N members, and M members of the smallest";
pub(crate) const DIFFERENCE: &str = "O(M log N) for each key of N members, and M members of the first";
const UNORDERED: &[&str] = &["nondeterministic_output_order"];
const RANDOM: &[&str] = &["nondeterministic_output"];

pub(crate) static ROWS: &[Row] = rows! { Set:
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
        => data(sismember, Exact, "source destination member", SEARCH, "Moves a member from one set to another.")
        .access(RW | ACCESS | DELETE).several(Move, Fixed).in_transaction(smove);
    "sinter" -2 (1 -1 1) [READONLY] "1.0.0"
        => data(sinter, Read, "key [key ...]", INTERSECTION, "Returns the intersection of sets.")
        .access(RO | ACCESS).tips(UNORDERED).several(Combine, Fixed).reads(Intersection);
    "sintercard" -3 () [READONLY MOVABLEKEYS] "7.0.0"
        => data(sintercard, Read, "numkeys key [key ...] [LIMIT limit]", INTERSECTION, "Counts the members of an intersection.")
        .access(RO | ACCESS).several(Combine, Counted(1)).reads(Intersection);
    "sunion" -2 (1 -1 1) [READONLY] "1.0.0"
        => data(sunion, Read, "key [key ...]", ALL, "Returns the union of sets.")
        .access(RO | ACCESS).tips(UNORDERED).several(Combine, Fixed);
    "sdiff" -2 (1 -1 1) [READONLY] "1.0.0"
        => data(sdiff, Read, "key [key ...]", DIFFERENCE, "Returns the members of the first set that no other has.")
        .access(RO | ACCESS).tips(UNORDERED).several(Combine, Fixed).reads(Difference);
    "sinterstore" -3 (1 -1 1) [WRITE DENYOOM] "1.0.0"
        => data(sinter, Exact, "destination key [key ...]", INTERSECTION, "Stores the result of SINTER.")
        .access(OW | UPDATE).several(Combine, Fixed).reads(Intersection);
    "sunionstore" -3 (1 -1 1) [WRITE DENYOOM] "1.0.0"
        => data(sunion, Exact, "destination key [key ...]", ALL, "Stores the result of SUNION.")
        .access(OW | UPDATE).several(Combine, Fixed);
    "sdiffstore" -3 (1 -1 1) [WRITE DENYOOM] "1.0.0"
        => data(sdiff, Exact, "destination key [key ...]", DIFFERENCE, "Stores the result of SDIFF.")
        .access(OW | UPDATE).several(Combine, Fixed).reads(Difference);
};

fn write_set<'e>(
    reply: &mut ReplyWriter<'_>,
    mut members: impl ExactSizeIterator<Item = Element<'e>>,
) -> Result<(), Stop> {
    writer::set_header(reply.out, reply.protocol, members.len());
    members.try_for_each(|member| reply.bulk(member.label))
}

fn sadd(call: &mut Call<'_>) -> Result<(), Stop> {
    let new = add(call, &call.args[2..])?;
    call.reply.integer(new)
}

/// Returns the number of new members.
#[inline]
fn add(call: &mut Call<'_>, labels: Args<'_>) -> Result<usize, Stop> {
    let mut new = 0;
    if elements::has_any(call.key.collection(Set)?, labels, false)? || call.scope.collections.additions.is_some() {
        let mut set = call.edit_by_label(Set, labels, labels.len())?;
        new = labels.iter().filter(|label| set.put(Element::bare(label))).count();
        set.finish()?;
    }
    call.scope.note_added(labels.iter().copied(), Edit::Set);
    call.notify("sadd", new > 0);
    Ok(new)
}

/// A move between different sets.
fn smove(call: &mut MultiCall<'_, '_>) -> Result<(), Stop> {
    let (from, to, label) = (call.args[1], call.args[2], call.args[3]);
    // As in Redis, a missing source goes before a destination of the wrong type.
    if !call.exists(call.database(), from)? {
        return call.reply.integer(0);
    }
    let is_member = call.on_key(from, |source| Ok(source.key.collection(Set)?.get(label)?.is_some()))?;
    call.on_key(to, |destination| destination.key.collection(Set).map(drop))?;
    if is_member {
        call.on_key(to, |destination| add(destination, &[label]))?;
        call.on_key(from, |source| {
            let mut set = source.edit_by_label(Set, &[], 1)?;
            set.remove(label);
            Ok(set.finish()?)
        })?;
    }
    call.reply.integer(is_member)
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
        call.edit(Set, &[])?.remove_all(&positions)?;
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

type SetOperation = fn(Vec<InputCollection<'_>>) -> Result<Vec<Element<'_>>, Stop>;

/// Replies with the result of an operation on sets, or stores it if the command writes.
fn combine(call: &mut Call<'_>, operation: SetOperation) -> Result<(), Stop> {
    let names = &call.args[1 + usize::from(call.row.writes())..];
    let members = operation(inputs::collections(&mut call.key, call.others, names, &[Set])?)?;
    if !call.row.writes() {
        return write_set(&mut call.reply, members.into_iter());
    }
    call.reply.integer(members.len())?;
    let packed = pack(Set, members.into_iter());
    call.store(packed)
}

fn sinter(call: &mut Call<'_>) -> Result<(), Stop> {
    combine(call, inputs::intersection)
}

fn sunion(call: &mut Call<'_>) -> Result<(), Stop> {
    combine(call, |sets| {
        let sets = inputs::distinct(sets);
        inputs::check_union(&sets)?;
        let (mut members, mut seen) = (Vec::new(), HashSet::new());
        for set in sets {
            members.extend(set.all()?.filter(|member| seen.insert(member.label)));
        }
        Ok(members)
    })
}

fn sdiff(call: &mut Call<'_>) -> Result<(), Stop> {
    combine(call, inputs::difference)
}

fn sintercard(call: &mut Call<'_>) -> Result<(), Stop> {
    let count = call.key_positions()?.len();
    let limit = elements::cardinality_limit(&call.args[2 + count..])?;
    let sets = inputs::collections(&mut call.key, call.others, &call.args[2..2 + count], &[Set])?;
    call.reply.integer(inputs::intersection(sets)?.len().min(limit))
}
