//! Pops from a sorted set. A handler sees one key and never blocks: routing tries the other keys, and waits.

use annulus_net::resp::Protocol;
use annulus_object::value::CollectionType::SortedSet;

use super::score;
use crate::commands::blocking;
use crate::commands::call::{Call, SYNTAX_ERROR, Stop};
use crate::commands::elements::{End, multi_pop_options, pop_count};

pub(super) fn zpopmin(call: &mut Call<'_>) -> Result<(), Stop> {
    pop(call, End::Front)
}

pub(super) fn zpopmax(call: &mut Call<'_>) -> Result<(), Stop> {
    pop(call, End::Back)
}

pub(super) fn bzpopmin(call: &mut Call<'_>) -> Result<(), Stop> {
    pop_with_key(call, End::Front)
}

pub(super) fn bzpopmax(call: &mut Call<'_>) -> Result<(), Stop> {
    pop_with_key(call, End::Back)
}

/// ZMPOP and BZMPOP.
pub(super) fn zmpop(call: &mut Call<'_>) -> Result<(), Stop> {
    let (end, count) = multi_pop_options(call, ["MIN", "MAX"])?;
    if blocking::finds_nothing(call, SortedSet)? {
        return call.reply.null_array();
    }
    let count = count.min(call.key.collection(SortedSet)?.len());
    call.reply.array(2)?;
    call.reply.bulk(call.key_name())?;
    call.reply.array(count)?;
    take(call, end, count, Layout::Pairs)
}

/// How a reply lists members and their scores.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Layout {
    Flat,
    Pairs,
}

fn pop(call: &mut Call<'_>, end: End) -> Result<(), Stop> {
    if call.args.len() > 3 {
        return Err(SYNTAX_ERROR.into());
    }
    let asked = pop_count(call)?;
    let count = asked.unwrap_or(1).min(call.key.collection(SortedSet)?.len());
    let layout = if asked.is_some() && call.reply.protocol == Protocol::Resp3 { Layout::Pairs } else { Layout::Flat };
    call.reply.array(if layout == Layout::Pairs { count } else { 2 * count })?;
    take(call, end, count, layout)
}

fn pop_with_key(call: &mut Call<'_>, end: End) -> Result<(), Stop> {
    blocking::timeout_ms(call.row, call.args)?;
    if blocking::finds_nothing(call, SortedSet)? {
        return call.reply.null_array();
    }
    call.reply.array(3)?;
    call.reply.bulk(call.key_name())?;
    take(call, end, 1, Layout::Flat)
}

/// Appends `count` members to the reply, the outermost first, and removes them.
fn take(call: &mut Call<'_>, end: End, count: usize, layout: Layout) -> Result<(), Stop> {
    let set = call.key.collection(SortedSet)?;
    let positions = end.positions(count, set.len());
    let mut members = set.range(positions.clone())?;
    while let Some(member) = if end == End::Front { members.next() } else { members.next_back() } {
        if layout == Layout::Pairs {
            call.reply.array(2)?;
        }
        call.reply.bulk(member.label)?;
        score::write_of(&mut call.reply, member)?;
    }
    drop(members);
    if count > 0 {
        call.edit(SortedSet, &[])?.remove_range(positions)?;
        call.notify(if end == End::Front { "zpopmin" } else { "zpopmax" }, true);
    }
    Ok(())
}
