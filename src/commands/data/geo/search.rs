//! Searches of an area. They read the score ranges of its cells, and keep the members that are in it.

use std::ops::Range;

use annulus_object::value::CollectionType::SortedSet;
use annulus_object::value::tree::Missing;
use annulus_object::value::{Element, Elements, pack};

use super::geohash::{Area, Point};
use super::query::{self, Order, Query};
use super::{write_distance, write_point};
use crate::commands::Args;
use crate::commands::call::{Call, Stop};
use crate::commands::several_keys::{excerpt, inputs::Input};
use crate::commands::sorted_set::score;
use crate::commands::table::Row;
use crate::limits;

/// The members that a search reads first. Each further step reads three times as many as all before it.
const FIRST_STEP: usize = 256;

struct Match<'a> {
    member: Element<'a>,
    /// From the centre, in the query's unit.
    distance: f64,
}

/// GEOSEARCH, GEORADIUS and their variants.
pub(super) fn search(call: &mut Call<'_>) -> Result<(), Stop> {
    if query::destination(call.row, call.args).is_some() {
        return excerpt::store_range(call, query::source(call.row));
    }
    let index = call.key.collection(SortedSet)?;
    let (query, area) = Query::parse(call.row, call.args, index)?;
    let matches = select(index, area, &query)?;
    call.reply.array(matches.len())?;
    for Match { member, distance } in matches {
        if query.detail_count() > 0 {
            call.reply.array(1 + query.detail_count())?;
        }
        call.reply.bulk(member.label)?;
        if query.with_distance {
            write_distance(&mut call.reply, distance)?;
        }
        if query.with_hash {
            call.reply.integer(member.score() as i64)?;
        }
        if query.with_position {
            write_point(&mut call.reply, Point::of_score(member.score()))?;
        }
    }
    Ok(())
}

/// The sorted set that a search with a destination makes of its source.
pub(in crate::commands) fn pack_matches(row: &Row, args: Args<'_>, source: Input<'_>) -> Result<Vec<u8>, Stop> {
    source.collection(&[SortedSet])?.read(|index| {
        let (query, area) = Query::parse(row, args, index)?;
        let score_of = |found: &Match<'_>| if query.stores_distance { found.distance } else { found.member.score() };
        let mut matches = select(index, area, &query)?;
        matches.sort_unstable_by(|one, other| {
            score_of(one).total_cmp(&score_of(other)).then_with(|| one.member.label.cmp(other.member.label))
        });
        let encoded: Vec<_> =
            matches.iter().map(|found| (found.member.label, score::encode(score_of(found)))).collect();
        Ok(pack(SortedSet, encoded.iter().map(|(label, value)| Element { label, value })))
    })
}

/// The matches in the query's order, up to its count.
fn select<'a>(index: Elements<'a>, area: Area, query: &Query) -> Result<Vec<Match<'a>>, Stop> {
    let mut matches = find(index, area, query)?;
    keep_best(&mut matches, query);
    Ok(matches)
}

/// The sort is stable, so the result does not depend on how often a search calls this.
fn keep_best(matches: &mut Vec<Match<'_>>, query: &Query) {
    match query.order {
        Some(Order::NearestFirst) => matches.sort_by(|one, other| one.distance.total_cmp(&other.distance)),
        Some(Order::FarthestFirst) => matches.sort_by(|one, other| other.distance.total_cmp(&one.distance)),
        None => {}
    }
    matches.truncate(query.count.unwrap_or(usize::MAX));
}

/// The ranks of the members in each cell. It asks for the pages of all bounds at once.
fn cell_ranks(index: Elements<'_>, area: Area) -> Result<Vec<Range<usize>>, Missing> {
    let mut ranks = Vec::new();
    let bounds = area.score_ranges().into_iter().flat_map(|scores| [scores.start, scores.end]);
    Missing::gather(bounds.map(|score| index.count_below(score as f64).map(|rank| ranks.push(rank))))?;
    Ok(ranks.as_chunks().0.iter().map(|[start, end]| *start..*end).collect())
}

fn check_size(bytes: usize) -> Result<(), Stop> {
    if bytes > limits::COMBINED_BYTES_MAX {
        let (most, advice) = (limits::COMBINED_BYTES_MAX >> 20, "search a smaller one, or use ANY");
        return Err(format!("ERR the members near the area exceed {most} MiB: {advice}").into());
    }
    Ok(())
}

/// Reads in steps, so that ANY ends the search before it has loaded all cells. With COUNT it drops the worst matches early.
fn find<'a>(index: Elements<'a>, area: Area, query: &Query) -> Result<Vec<Match<'a>>, Stop> {
    let (mut matches, mut visited, mut bytes) = (Vec::new(), 0, 0);
    let cells = cell_ranks(index, area)?;
    if !query.takes_any {
        // A missing page restarts the search, so all pages come before the first distance.
        check_size(cells.iter().map(|ranks| ranks.len() * size_of::<Match<'_>>()).sum())?;
        Missing::gather(cells.iter().map(|ranks| index.range(ranks.clone()).map(drop)))?;
    }
    for mut ranks in cells {
        while !ranks.is_empty() {
            let end = ranks.end.min(ranks.start + FIRST_STEP + 3 * visited);
            for member in index.range(ranks.start..end)? {
                visited += 1;
                bytes += member.label.len() + size_of::<Match<'_>>();
                check_size(bytes)?;
                if let Some(metres) = area.distance_within(Point::of_score(member.score())) {
                    matches.push(Match { member, distance: metres / query.unit });
                }
                if query.takes_any && query.count == Some(matches.len()) {
                    return Ok(matches);
                }
                if query.count.is_some_and(|count| matches.len() / 2 > count) {
                    keep_best(&mut matches, query);
                }
            }
            ranks.start = end;
        }
    }
    Ok(matches)
}
