//! Ranges of a sorted set: by rank, by score, or lexicographical. As in Redis, the last assumes equal scores.

use std::ops::Range;

use annulus_object::value::CollectionType::SortedSet;
use annulus_object::value::{Elements, pack};

use super::score;
use crate::commands::Args;
use crate::commands::call::{Call, NOT_AN_INTEGER, SYNTAX_ERROR, Stop};
use crate::commands::data::parse_integer;
use crate::commands::elements::{self, End, is};
use crate::commands::paged::WriteElement;
use crate::commands::several_keys::excerpt;
use crate::commands::several_keys::inputs::{self, Input};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum RangeKind {
    Rank,
    Score,
    Lex,
}

/// A place between two members.
#[derive(Debug, Clone, Copy)]
enum Cut<T> {
    Start,
    Before(T),
    After(T),
    Finish,
}

impl<T: PartialOrd> Cut<T> {
    /// The cut for a bound at one end of a range.
    fn at(value: T, end: End, is_included: bool) -> Self {
        if is_included == (end == End::Front) { Self::Before(value) } else { Self::After(value) }
    }

    fn follows(&self, value: &T) -> bool {
        match self {
            Self::Start => false,
            Self::Before(bound) => value < bound,
            Self::After(bound) => value <= bound,
            Self::Finish => true,
        }
    }
}

impl Cut<&[u8]> {
    /// The number of members before it. With equal scores a tree finds the place in one descent. A binary search by rank
    /// would fetch a leaf in each step.
    fn position(self, set: Elements<'_>) -> Result<usize, Stop> {
        let (label, suffix) = match self {
            Self::Start => return Ok(0),
            Self::Before(label) => (label, &b""[..]),
            Self::After(label) => (label, &b"\0"[..]),
            Self::Finish => return Ok(set.len()),
        };
        if let (Elements::Paged(tree), Some(last @ 1..)) = (set, set.len().checked_sub(1)) {
            let ends = set.at_all(&[0, last])?;
            if ends[0].score() >= ends[1].score() {
                return Ok(tree.rank_of(ends[0].score(), &[label, suffix].concat())?);
            }
        }
        Ok(set.partition_point(|member| self.follows(&member.label))?)
    }
}

impl Cut<f64> {
    /// The number of members before it.
    fn position(self, set: Elements<'_>) -> Result<usize, Stop> {
        Ok(match self {
            Self::Start => 0,
            Self::Before(bound) => set.count_below(bound)?,
            Self::After(bound) if bound < f64::INFINITY => set.count_below(bound.next_up())?,
            Self::After(_) | Self::Finish => set.len(),
        })
    }
}

fn score_cut(text: &[u8], end: End) -> Result<Cut<f64>, Stop> {
    let excluded = text.strip_prefix(b"(");
    let bound = score::parse_lenient(excluded.unwrap_or(text)).ok_or("ERR min or max is not a float")?;
    Ok(Cut::at(bound, end, excluded.is_none()))
}

fn lex_cut(text: &[u8], end: End) -> Result<Cut<&[u8]>, Stop> {
    match text {
        b"-" => Ok(Cut::Start),
        b"+" => Ok(Cut::Finish),
        [bracket @ (b'[' | b'('), label @ ..] => Ok(Cut::at(label, end, *bracket == b'[')),
        _ => Err("ERR min or max not valid string range item".into()),
    }
}

#[derive(Debug, Clone, Copy)]
enum Bounds<'a> {
    Rank([i64; 2]),
    Score([Cut<f64>; 2]),
    Lex([Cut<&'a [u8]>; 2]),
}

impl<'a> Bounds<'a> {
    fn parse(kind: RangeKind, min: &'a [u8], max: &'a [u8]) -> Result<Self, Stop> {
        let rank = |text| parse_integer(text).ok_or(NOT_AN_INTEGER);
        Ok(match kind {
            RangeKind::Rank => Self::Rank([rank(min)?, rank(max)?]),
            RangeKind::Score => Self::Score([score_cut(min, End::Front)?, score_cut(max, End::Back)?]),
            RangeKind::Lex => Self::Lex([lex_cut(min, End::Front)?, lex_cut(max, End::Back)?]),
        })
    }

    fn positions(self, set: Elements<'a>) -> Result<Range<usize>, Stop> {
        let [start, end] = match self {
            Self::Rank([start, stop]) => return Ok(elements::positions(start, stop, set.len())),
            Self::Score(cuts) => cuts.map(|cut| cut.position(set)),
            Self::Lex(cuts) => cuts.map(|cut| cut.position(set)),
        };
        let start = start?;
        Ok(start..end?.max(start))
    }
}

/// The arguments of ZRANGE and its variants.
#[derive(Debug)]
struct RangeQuery<'a> {
    bounds: Bounds<'a>,
    from: End,
    offset: i64,
    count: i64,
    with_scores: bool,
}

impl<'a> RangeQuery<'a> {
    /// Options may choose the kind and the direction, unless the command has done so.
    fn parse(args: Args<'a>, stores: bool, mut kind: Option<RangeKind>, mut from: Option<End>) -> Result<Self, Stop> {
        let integer = |at: usize| parse_integer(args[at]).ok_or(NOT_AN_INTEGER);
        let first = 2 + usize::from(stores);
        let (mut at, mut offset, mut count, mut with_scores) = (first + 2, 0, -1, false);
        while let Some(option) = args.get(at) {
            match option {
                _ if is(option, "WITHSCORES") && !stores => with_scores = true,
                _ if is(option, "LIMIT") && at + 2 < args.len() => {
                    (offset, count) = (integer(at + 1)?, integer(at + 2)?);
                    at += 2;
                }
                _ if is(option, "REV") && from.is_none() => from = Some(End::Back),
                _ if is(option, "BYSCORE") && kind.is_none() => kind = Some(RangeKind::Score),
                _ if is(option, "BYLEX") && kind.is_none() => kind = Some(RangeKind::Lex),
                _ => return Err(SYNTAX_ERROR.into()),
            }
            at += 1;
        }
        let (kind, from) = (kind.unwrap_or(RangeKind::Rank), from.unwrap_or(End::Front));
        if kind == RangeKind::Rank && count != -1 {
            return Err("ERR syntax error, LIMIT is only supported in combination with either BYSCORE or BYLEX".into());
        }
        if kind == RangeKind::Lex && with_scores {
            return Err("ERR syntax error, WITHSCORES not supported in combination with BYLEX".into());
        }
        let swapped = usize::from(from == End::Back && kind != RangeKind::Rank);
        let bounds = Bounds::parse(kind, args[first + swapped], args[first + 1 - swapped])?;
        Ok(Self { bounds, from, offset, count, with_scores })
    }

    /// The positions of the selected members, ascending.
    fn positions(&self, set: Elements<'a>) -> Result<Range<usize>, Stop> {
        Ok(self.select(self.bounds.positions(set)?, set.len()))
    }

    /// Applies the direction and the limit to the positions within the bounds.
    fn select(&self, all: Range<usize>, length: usize) -> Range<usize> {
        if let Bounds::Rank(_) = self.bounds {
            return if self.from == End::Front { all } else { length - all.end..length - all.start };
        }
        // A negative offset selects nothing, and a negative count everything.
        let skipped = usize::try_from(self.offset).unwrap_or(usize::MAX).min(all.len());
        let count = usize::try_from(self.count).unwrap_or(usize::MAX).min(all.len() - skipped);
        let start = if self.from == End::Front { all.start + skipped } else { all.end - skipped - count };
        start..start + count
    }
}

/// The positions that ZRANGESTORE with these arguments, at least five, selects among `length` members in any storage.
/// `partition_point` counts the leading members whose score and label satisfy a predicate.
pub(crate) fn selected_positions(
    args: Args<'_>,
    length: usize,
    partition_point: impl Fn(&dyn Fn(f64, &[u8]) -> bool) -> usize,
) -> Result<Range<usize>, Stop> {
    let query = RangeQuery::parse(args, true, None, None)?;
    let [start, end] = match query.bounds {
        Bounds::Rank([start, stop]) => return Ok(query.select(elements::positions(start, stop, length), length)),
        Bounds::Score(cuts) => cuts.map(|cut| partition_point(&|score, _| cut.follows(&score))),
        Bounds::Lex(cuts) => cuts.map(|cut| partition_point(&|_, label| cut.follows(&label))),
    };
    Ok(query.select(start..end.max(start), length))
}

fn read(call: &mut Call<'_>, kind: Option<RangeKind>, from: Option<End>) -> Result<(), Stop> {
    let query = RangeQuery::parse(call.args, false, kind, from)?;
    let ranks = query.positions(call.key.collection(SortedSet)?)?;
    if !query.with_scores {
        call.reply.array(ranks.len())?;
        return elements::write_range(call, SortedSet, (ranks, query.from), elements::write_label);
    }
    elements::write_pairs_header(&mut call.reply, ranks.len())?;
    let write: WriteElement = |reply, member| elements::write_pair(reply, member, score::write_of);
    elements::write_range(call, SortedSet, (ranks, query.from), write)
}

/// The positions between the two bounds that follow the key.
fn between(call: &mut Call<'_>, kind: RangeKind) -> Result<Range<usize>, Stop> {
    let bounds = Bounds::parse(kind, call.args[2], call.args[3])?;
    bounds.positions(call.key.collection(SortedSet)?)
}

fn count(call: &mut Call<'_>, kind: RangeKind) -> Result<(), Stop> {
    let positions = between(call, kind)?;
    call.reply.integer(positions.len())
}

fn remove(call: &mut Call<'_>, kind: RangeKind) -> Result<(), Stop> {
    let positions = between(call, kind)?;
    if !positions.is_empty() {
        call.key.collection(SortedSet)?.announce_reads(positions.len())?;
        call.edit(SortedSet, &[])?.remove_range(positions.clone())?;
    }
    call.reply.integer(positions.len())
}

/// The sorted set that ZRANGESTORE with these arguments makes of its source.
pub(in crate::commands) fn pack_range(args: Args<'_>, source: Input<'_>) -> Result<Vec<u8>, Stop> {
    let query = RangeQuery::parse(args, true, None, None)?;
    source.collection(&[SortedSet])?.read(|set| Ok(pack(SortedSet, inputs::bounded_range(set, query.positions(set)?)?)))
}

pub(super) fn zrangestore(call: &mut Call<'_>) -> Result<(), Stop> {
    excerpt::store_range(call, 2)
}

pub(super) fn zrange(call: &mut Call<'_>) -> Result<(), Stop> {
    read(call, None, None)
}

pub(super) fn zrevrange(call: &mut Call<'_>) -> Result<(), Stop> {
    read(call, Some(RangeKind::Rank), Some(End::Back))
}

pub(super) fn zrangebyscore(call: &mut Call<'_>) -> Result<(), Stop> {
    read(call, Some(RangeKind::Score), Some(End::Front))
}

pub(super) fn zrevrangebyscore(call: &mut Call<'_>) -> Result<(), Stop> {
    read(call, Some(RangeKind::Score), Some(End::Back))
}

pub(super) fn zrangebylex(call: &mut Call<'_>) -> Result<(), Stop> {
    read(call, Some(RangeKind::Lex), Some(End::Front))
}

pub(super) fn zrevrangebylex(call: &mut Call<'_>) -> Result<(), Stop> {
    read(call, Some(RangeKind::Lex), Some(End::Back))
}

pub(super) fn zcount(call: &mut Call<'_>) -> Result<(), Stop> {
    count(call, RangeKind::Score)
}

pub(super) fn zlexcount(call: &mut Call<'_>) -> Result<(), Stop> {
    count(call, RangeKind::Lex)
}

pub(super) fn zremrangebyrank(call: &mut Call<'_>) -> Result<(), Stop> {
    remove(call, RangeKind::Rank)
}

pub(super) fn zremrangebyscore(call: &mut Call<'_>) -> Result<(), Stop> {
    remove(call, RangeKind::Score)
}

pub(super) fn zremrangebylex(call: &mut Call<'_>) -> Result<(), Stop> {
    remove(call, RangeKind::Lex)
}
