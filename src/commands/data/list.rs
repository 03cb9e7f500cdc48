//! Lists.

use annulus_object::value::CollectionType::List;
use annulus_object::value::{Element, Elements};

use crate::commands::call::{Call, SYNTAX_ERROR, Stop};
use crate::commands::elements::{self, End, at_least, is};
use crate::commands::keys::NO_SUCH_KEY;
use crate::commands::several_keys::KeyLayout::{Counted, Fixed};
use crate::commands::several_keys::KeyUsage::{FirstNonEmpty, Move};
use crate::commands::table::Access::{Exact, Read};
use crate::commands::table::access::{ACCESS, DELETE, INSERT, RO, RW, UPDATE};
use crate::commands::table::{self, Row, rows};
use crate::commands::transaction::MultiCall;
use crate::commands::{Args, blocking};

const ENDS: [&str; 2] = ["LEFT", "RIGHT"];
const EACH: &str = "O(log N) for each element, in a list of N";
const ONE: &str = "O(log N) for N elements";
const WHOLE: &str = "O(N) for N elements";

pub(crate) static ROWS: &[Row] = rows! { List:
    "lpush" -3 (1 1 1) [WRITE DENYOOM FAST] "1.0.0"
        => data(lpush, Exact, "key element [element ...]", EACH, "Adds elements at the head of a list.")
        .access(RW | INSERT);
    "rpush" -3 (1 1 1) [WRITE DENYOOM FAST] "1.0.0"
        => data(rpush, Exact, "key element [element ...]", EACH, "Adds elements at the tail of a list.")
        .access(RW | INSERT);
    "lpushx" -3 (1 1 1) [WRITE DENYOOM FAST] "2.2.0"
        => data(lpushx, Exact, "key element [element ...]", EACH, "Adds elements at the head of a list that exists.")
        .access(RW | INSERT);
    "rpushx" -3 (1 1 1) [WRITE DENYOOM FAST] "2.2.0"
        => data(rpushx, Exact, "key element [element ...]", EACH, "Adds elements at the tail of a list that exists.")
        .access(RW | INSERT);
    "lpop" -2 (1 1 1) [WRITE FAST] "1.0.0"
        => data(lpop, Exact, "key [count]", EACH, "Removes and returns the first elements of a list.")
        .access(RW | ACCESS | DELETE);
    "rpop" -2 (1 1 1) [WRITE FAST] "1.0.0"
        => data(rpop, Exact, "key [count]", EACH, "Removes and returns the last elements of a list.")
        .access(RW | ACCESS | DELETE);
    "lmpop" -4 () [WRITE MOVABLEKEYS] "7.0.0"
        => data(lmpop, Exact, "numkeys key [key ...] <LEFT | RIGHT> [COUNT count]", EACH,
            "Pops elements from the first list that has any.")
        .access(RW | ACCESS | DELETE).several(FirstNonEmpty, Counted(1));
    "blpop" -3 (1 -2 1) [WRITE BLOCKING] "2.0.0"
        => data(blpop, Exact, "key [key ...] timeout", ONE, "Pops the first element of a list, or waits for one.")
        .access(RW | ACCESS | DELETE).several(FirstNonEmpty, Fixed);
    "brpop" -3 (1 -2 1) [WRITE BLOCKING] "2.0.0"
        => data(brpop, Exact, "key [key ...] timeout", ONE, "Pops the last element of a list, or waits for one.")
        .access(RW | ACCESS | DELETE).several(FirstNonEmpty, Fixed);
    "blmpop" -5 () [WRITE BLOCKING MOVABLEKEYS] "7.0.0"
        => data(lmpop, Exact, "timeout numkeys key [key ...] <LEFT | RIGHT> [COUNT count]", EACH,
            "Pops elements from the first list that has any, or waits for some.")
        .access(RW | ACCESS | DELETE).several(FirstNonEmpty, Counted(2));
    "llen" 2 (1 1 1) [READONLY FAST] "1.0.0"
        => data(llen, Read, "key", "O(1)", "Returns the length of a list.")
        .access(RO);
    "lindex" 3 (1 1 1) [READONLY] "1.0.0"
        => data(lindex, Read, "key index", ONE, "Returns an element of a list.")
        .access(RO | ACCESS);
    "lrange" 4 (1 1 1) [READONLY] "1.0.0"
        => data(lrange, Read, "key start stop", "O(log N + M) for M of N elements", "Returns a range of a list.")
        .access(RO | ACCESS);
    "lpos" -3 (1 1 1) [READONLY] "6.0.6"
        => data(lpos, Read, "key element [RANK rank] [COUNT num-matches] [MAXLEN len]", WHOLE,
            "Returns the positions of an element in a list.")
        .access(RO | ACCESS);
    "lset" 4 (1 1 1) [WRITE DENYOOM] "1.0.0"
        => data(lset, Exact, "key index element", ONE, "Replaces an element of a list.")
        .access(RW | UPDATE);
    "linsert" 5 (1 1 1) [WRITE DENYOOM] "2.2.0"
        => data(linsert, Exact, "key <BEFORE | AFTER> pivot element", WHOLE, "Inserts an element beside another.")
        .access(RW | INSERT);
    "lrem" 4 (1 1 1) [WRITE] "1.0.0"
        => data(lrem, Exact, "key count element", WHOLE, "Removes occurrences of an element from a list.")
        .access(RW | DELETE);
    "ltrim" 4 (1 1 1) [WRITE] "1.0.0"
        => data(ltrim, Exact, "key start stop", EACH, "Keeps only a range of a list.")
        .access(RW | DELETE);
    "lmove" 5 (1 2 1) [WRITE DENYOOM] "6.2.0"
        => data(rotate, Exact, "source destination <LEFT | RIGHT> <LEFT | RIGHT>", ONE,
            "Moves an element from one list to another.")
        .access(RW | ACCESS | DELETE).several(Move, Fixed).in_transaction(move_element);
    "blmove" 6 (1 2 1) [WRITE DENYOOM BLOCKING] "6.2.0"
        => data(rotate, Exact, "source destination <LEFT | RIGHT> <LEFT | RIGHT> timeout", ONE,
            "Moves an element from one list to another, or waits for one.")
        .access(RW | ACCESS | DELETE).several(Move, Fixed).in_transaction(move_element);
    "rpoplpush" 3 (1 2 1) [WRITE DENYOOM] "1.2.0"
        => data(rotate, Exact, "source destination", ONE, "Moves the last element of a list to the head of another.")
        .access(RW | ACCESS | DELETE).several(Move, Fixed).in_transaction(move_element).deprecated("6.2.0", "`LMOVE`");
    "brpoplpush" 4 (1 2 1) [WRITE DENYOOM BLOCKING] "2.2.0"
        => data(rotate, Exact, "source destination timeout", ONE,
            "Moves an element from one list to another, or waits for one.")
        .access(RW | ACCESS | DELETE).several(Move, Fixed).in_transaction(move_element).deprecated("6.2.0", "`BLMOVE`");
};

fn lpush(call: &mut Call<'_>) -> Result<(), Stop> {
    push(call, End::Front)
}

fn rpush(call: &mut Call<'_>) -> Result<(), Stop> {
    push(call, End::Back)
}

fn lpushx(call: &mut Call<'_>) -> Result<(), Stop> {
    if call.key.collection(List)?.is_empty() { call.reply.integer(0) } else { lpush(call) }
}

fn rpushx(call: &mut Call<'_>) -> Result<(), Stop> {
    if call.key.collection(List)?.is_empty() { call.reply.integer(0) } else { rpush(call) }
}

fn push(call: &mut Call<'_>, end: End) -> Result<(), Stop> {
    let added = &call.args[2..];
    let mut list = call.edit(List, added)?;
    let (length, elements) = (list.len(), added.iter().map(|label| Element::bare(label)));
    match end {
        End::Front => list.insert(0, elements.rev())?,
        End::Back => list.insert(length, elements)?,
    }
    call.reply.integer(length + added.len())
}

fn push_event(end: End) -> &'static str {
    if end == End::Front { "lpush" } else { "rpush" }
}

fn pop_event(end: End) -> &'static str {
    if end == End::Front { "lpop" } else { "rpop" }
}

/// Pops one element, or an array of up to `count`, from a list that exists.
fn take(call: &mut Call<'_>, end: End, count: Option<usize>) -> Result<(), Stop> {
    let list = call.key.collection(List)?;
    let positions = end.positions(count.unwrap_or(1), list.len());
    match (count, end) {
        (None, _) => call.reply.bulk(list.at(positions.start)?.label)?,
        (Some(_), End::Front) => call.reply.labels(list.range(positions.clone())?)?,
        (Some(_), End::Back) => call.reply.labels(list.range(positions.clone())?.rev())?,
    }
    if !positions.is_empty() {
        call.edit(List, &[])?.remove_range(positions)?;
        call.notify(pop_event(end), true);
    }
    Ok(())
}

fn lpop(call: &mut Call<'_>) -> Result<(), Stop> {
    pop(call, End::Front)
}

fn rpop(call: &mut Call<'_>) -> Result<(), Stop> {
    pop(call, End::Back)
}

fn pop(call: &mut Call<'_>, end: End) -> Result<(), Stop> {
    if call.args.len() > 3 {
        table::wrong_arity(call.reply.out, call.row);
        return Ok(());
    }
    match (elements::pop_count(call)?, call.key.collection(List)?.is_empty()) {
        (None, true) => call.reply.null(),
        (Some(_), true) => call.reply.null_array(),
        (count, false) => take(call, end, count),
    }
}

/// Pops, and replies with the key's name too.
fn pop_named(call: &mut Call<'_>, end: End, count: Option<usize>) -> Result<(), Stop> {
    blocking::timeout_ms(call.row, call.args)?;
    if blocking::finds_nothing(call, List)? {
        return call.reply.null_array();
    }
    call.reply.array(2)?;
    call.reply.bulk(call.key_name())?;
    take(call, end, count)
}

fn blpop(call: &mut Call<'_>) -> Result<(), Stop> {
    pop_named(call, End::Front, None)
}

fn brpop(call: &mut Call<'_>) -> Result<(), Stop> {
    pop_named(call, End::Back, None)
}

fn lmpop(call: &mut Call<'_>) -> Result<(), Stop> {
    let (end, count) = elements::multi_pop_options(call, ENDS)?;
    pop_named(call, end, Some(count))
}

fn llen(call: &mut Call<'_>) -> Result<(), Stop> {
    call.reply.integer(call.key.collection(List)?.len())
}

/// The position that the index argument names, if the list has it. As in Redis, a missing key goes before a bad index.
fn indexed(call: &mut Call<'_>) -> Result<Option<usize>, Stop> {
    let length = call.key.collection(List)?.len();
    let index = if length == 0 { 0 } else { call.integer(2)? };
    let position = usize::try_from(if index < 0 { index + length as i64 } else { index });
    Ok(position.ok().filter(|position| *position < length))
}

fn lindex(call: &mut Call<'_>) -> Result<(), Stop> {
    let Some(position) = indexed(call)? else { return call.reply.null() };
    call.reply.bulk(call.key.collection(List)?.at(position)?.label)
}

fn lset(call: &mut Call<'_>) -> Result<(), Stop> {
    let error = if call.key.collection(List)?.is_empty() { NO_SUCH_KEY } else { "ERR index out of range" };
    let position = indexed(call)?.ok_or(error)?;
    let new = &call.args[3..];
    call.edit(List, new)?.replace(position, Element::bare(new[0]))?;
    call.reply.ok()
}

fn lrange(call: &mut Call<'_>) -> Result<(), Stop> {
    let (start, stop) = (call.integer(2)?, call.integer(3)?);
    let positions = elements::positions(start, stop, call.key.collection(List)?.len());
    call.reply.array(positions.len())?;
    elements::write_range(call, List, (positions, End::Front), elements::write_label)
}

fn ltrim(call: &mut Call<'_>) -> Result<(), Stop> {
    let (start, stop) = (call.integer(2)?, call.integer(3)?);
    let length = call.key.collection(List)?.len();
    let kept = elements::positions(start, stop, length);
    call.notify("ltrim", length > 0);
    if kept.len() < length {
        let cuts = [kept.end..length, 0..kept.start].into_iter().filter(|cut| !cut.is_empty());
        let mut list = call.edit_repeatedly(List, &[], cuts.clone().count())?;
        cuts.into_iter().try_for_each(|cut| list.remove_range(cut))?;
    }
    call.reply.ok()
}

fn linsert(call: &mut Call<'_>) -> Result<(), Stop> {
    let (side, args) = (End::parse(call.args[2], ["BEFORE", "AFTER"])?, call.args);
    let list = call.key.collection(List)?;
    let length = list.len();
    let Some(&pivot) = find(list, args[3], End::Front, length, 1)?.first() else {
        return call.reply.integer(if length == 0 { 0 } else { -1 });
    };
    let position = pivot + usize::from(side == End::Back);
    call.edit(List, &args[4..])?.insert(position, std::iter::once(Element::bare(args[4])))?;
    call.reply.integer(length + 1)
}

/// The first `wanted` positions of a label among the `compared` elements at one end. It reads ranges of doubling length,
/// so an early match needs few pages, and a late one few fetches.
fn find(list: Elements<'_>, label: &[u8], from: End, compared: usize, wanted: usize) -> Result<Vec<usize>, Stop> {
    let (mut found, mut done, length) = (Vec::new(), 0, list.len());
    while done < compared.min(length) && found.len() < wanted {
        let end = (2 * done + 64).min(compared).min(length);
        let positions = if from == End::Front { done..end } else { length - end..length - done };
        let numbered = list.range(positions.clone())?.zip(positions);
        let matches = numbered.filter(|(element, _)| element.label == label).map(|(_, position)| position);
        let left = wanted - found.len();
        if from == End::Front {
            found.extend(matches.take(left))
        } else {
            found.extend(matches.rev().take(left))
        }
        done = end;
    }
    Ok(found)
}

/// The end at which a search with this count or rank begins.
fn end_of(count: i64) -> End {
    if count < 0 { End::Back } else { End::Front }
}

/// A count of which 0 means no limit.
fn limit(count: u64) -> usize {
    if count == 0 { usize::MAX } else { count as usize }
}

fn lrem(call: &mut Call<'_>) -> Result<(), Stop> {
    let (count, label) = (elements::negatable(call, 2)?, call.args[3]);
    let list = call.key.collection(List)?;
    let mut positions = find(list, label, end_of(count), list.len(), limit(count.unsigned_abs()))?;
    positions.sort_unstable();
    if !positions.is_empty() {
        call.edit(List, &[])?.remove_all(&positions)?;
    }
    call.reply.integer(positions.len())
}

fn lpos(call: &mut Call<'_>) -> Result<(), Stop> {
    let (mut rank, mut count, mut compared, label) = (1, None, 0, call.args[2]);
    for (at, option) in (4..).step_by(2).zip(call.args[3..].chunks(2)) {
        match option {
            [name, _] if is(name, "RANK") => rank = elements::negatable(call, at)?,
            [name, text] if is(name, "COUNT") => count = Some(at_least(0, text, "ERR COUNT can't be negative")?),
            [name, text] if is(name, "MAXLEN") => compared = at_least(0, text, "ERR MAXLEN can't be negative")?,
            _ => return Err(SYNTAX_ERROR.into()),
        }
        if rank == 0 {
            return Err("ERR RANK can't be zero: use 1 to start from the first match, 2 from the second ... or use \
                        negative to start from the end of the list"
                .into());
        }
    }
    let list = call.key.collection(List)?;
    let skipped = rank.unsigned_abs() as usize - 1;
    let wanted = count.map_or(1, |count| limit(count as u64)).saturating_add(skipped);
    let mut matches = find(list, label, end_of(rank), limit(compared as u64), wanted)?.into_iter().skip(skipped);
    if count.is_none() {
        return match matches.next() {
            Some(position) => call.reply.integer(position),
            None => call.reply.null(),
        };
    }
    call.reply.array(matches.len())?;
    matches.try_for_each(|position| call.reply.integer(position))
}

/// The ends of a move: where it pops, and where it pushes.
fn ends_of_move(row: &Row, args: Args<'_>) -> Result<(End, End), Stop> {
    let ends = match args {
        [_, _, _, from, to, ..] => (End::parse(from, ENDS)?, End::parse(to, ENDS)?),
        _ => (End::Back, End::Front),
    };
    blocking::timeout_ms(row, args).map(|_| ends)
}

/// A move between different lists.
fn move_element(call: &mut MultiCall<'_, '_>) -> Result<(), Stop> {
    let (from, to) = ends_of_move(call.row, call.args)?;
    let label = call.on_key(call.args[1], |source| {
        let list = source.key.collection(List)?;
        Ok(list.range(from.positions(1, list.len()))?.next().map(|element| element.label.to_vec()))
    })?;
    let Some(label) = label else { return call.reply.null() };
    call.on_key(call.args[2], |destination| {
        destination.notify(push_event(to), true);
        let mut list = destination.edit(List, &[&label])?;
        Ok(list.insert(to.positions(0, list.len()).start, std::iter::once(Element::bare(&label)))?)
    })?;
    call.on_key(call.args[1], |source| take(source, from, None))
}

/// A move within one list.
fn rotate(call: &mut Call<'_>) -> Result<(), Stop> {
    let (from, to) = ends_of_move(call.row, call.args)?;
    let list = call.key.collection(List)?;
    let (source, length) = (from.positions(1, list.len()), list.len());
    let Some(label) = list.range(source.clone())?.next().map(|element| element.label.to_vec()) else {
        return call.reply.null();
    };
    let mut list = call.edit_repeatedly(List, &[], 2)?;
    list.remove_range(source)?;
    list.insert(to.positions(0, length - 1).start, std::iter::once(Element::bare(&label)))?;
    call.notify(push_event(to), true);
    call.notify(pop_event(from), true);
    call.reply.bulk(&label)
}
