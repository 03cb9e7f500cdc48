//! Commands on individual members of a sorted set.

use annulus_object::value::CollectionType::SortedSet;
use annulus_object::value::Element;
use smallvec::SmallVec;

use super::score;
use crate::commands::Args;
use crate::commands::call::{Call, SYNTAX_ERROR, Stop};
use crate::commands::changes::NOT_A_FLOAT;
use crate::commands::elements::{self, End, is};

/// The options of ZADD, by their names.
#[derive(Debug, Default, Clone, Copy)]
pub(crate) struct AddOptions {
    nx: bool,
    xx: bool,
    gt: bool,
    lt: bool,
    ch: bool,
    pub(crate) incr: bool,
}

impl AddOptions {
    /// Reads the leading options, and returns the scores and members behind them.
    pub(crate) fn parse<'a>(&mut self, mut args: Args<'a>) -> Result<Args<'a>, Stop> {
        while let [option, rest @ ..] = args {
            match option {
                _ if is(option, "NX") => self.nx = true,
                _ if is(option, "XX") => self.xx = true,
                _ if is(option, "GT") => self.gt = true,
                _ if is(option, "LT") => self.lt = true,
                _ if is(option, "CH") => self.ch = true,
                _ if is(option, "INCR") => self.incr = true,
                _ => break,
            }
            args = rest;
        }
        if args.is_empty() || !args.len().is_multiple_of(2) {
            Err(SYNTAX_ERROR.into())
        } else if self.nx && self.xx {
            Err("ERR XX and NX options at the same time are not compatible".into())
        } else if self.nx && (self.gt || self.lt) || self.gt && self.lt {
            Err("ERR GT, LT, and/or NX options at the same time are not compatible".into())
        } else if self.incr && args.len() > 2 {
            Err("ERR INCR option supports a single increment-element pair".into())
        } else {
            Ok(args)
        }
    }

    pub(crate) fn allows(self, old: Option<f64>, new: f64) -> bool {
        old.map_or(!self.xx, |old| !(self.nx || self.gt && new <= old || self.lt && new >= old))
    }

    fn changes(self, old: Option<Element<'_>>, new: f64) -> bool {
        let old = old.map(|old| old.score());
        old != Some(new) && self.allows(old, new)
    }
}

pub(super) fn zadd(call: &mut Call<'_>) -> Result<(), Stop> {
    add(call, AddOptions::default(), &call.args[2..])
}

pub(super) fn zincrby(call: &mut Call<'_>) -> Result<(), Stop> {
    add(call, AddOptions { incr: true, ..AddOptions::default() }, &call.args[2..])
}

/// `args` are those of ZADD behind the key.
pub(in crate::commands) fn add(call: &mut Call<'_>, mut options: AddOptions, args: Args<'_>) -> Result<(), Stop> {
    let pairs = options.parse(args)?;
    if options.incr {
        return increment(call, options, pairs);
    }
    let mut members = SmallVec::<[(f64, &[u8]); 4]>::with_capacity(pairs.len() / 2);
    for [text, label] in pairs.as_chunks().0 {
        members.push((score::parse(text).ok_or(NOT_A_FLOAT)?, label));
    }
    let lookup = call.key.collection(SortedSet)?.lookup(members.iter().map(|(_, label)| *label))?;
    let (mut first, mut counted) = (0, 0_usize);
    while first < members.len() && !options.changes(lookup.get(members[first].1)?, members[first].0) {
        first += 1;
    }
    if first < members.len() {
        let mut map = call.edit_by_label(SortedSet, &pairs[2 * first..], members.len() - first)?;
        for (index, &(new, label)) in members[first..].iter().enumerate() {
            if index == 0 || options.changes(map.get(label), new) {
                let is_new = map.put(Element { label, value: &score::encode(new) });
                counted += usize::from(is_new || options.ch);
            }
        }
        map.finish()?;
    }
    call.reply.integer(counted)
}

/// ZINCRBY, and ZADD with INCR. `pair` is the increment and the member.
fn increment(call: &mut Call<'_>, options: AddOptions, pair: Args<'_>) -> Result<(), Stop> {
    let (step, label) = (score::parse(pair[0]).ok_or(NOT_A_FLOAT)?, pair[1]);
    let old = call.key.collection(SortedSet)?.get(label)?.map(|old| old.score());
    let new = old.map_or(step, |old| old + step);
    if new.is_nan() && !options.nx {
        return Err("ERR resulting score is not a number (NaN)".into());
    }
    if !options.allows(old, new) {
        return call.reply.null();
    }
    if old != Some(new) {
        elements::put(call, SortedSet, Element { label, value: &score::encode(new) })?;
        call.notify("zincr", true);
    }
    score::write(&mut call.reply, new)
}

pub(super) fn zrem(call: &mut Call<'_>) -> Result<(), Stop> {
    elements::remove(call, SortedSet)
}

pub(super) fn zcard(call: &mut Call<'_>) -> Result<(), Stop> {
    call.reply.integer(call.key.collection(SortedSet)?.len())
}

pub(super) fn zscore(call: &mut Call<'_>) -> Result<(), Stop> {
    let member = call.key.collection(SortedSet)?.get(call.args[2])?;
    score::write_or_null(&mut call.reply, member.map(|member| member.score()))
}

pub(super) fn zmscore(call: &mut Call<'_>) -> Result<(), Stop> {
    let labels = &call.args[2..];
    let lookup = call.key.collection(SortedSet)?.lookup(labels.iter().copied())?;
    call.reply.array(labels.len())?;
    labels
        .iter()
        .try_for_each(|label| score::write_or_null(&mut call.reply, lookup.get(label)?.map(|member| member.score())))
}

pub(super) fn zrank(call: &mut Call<'_>) -> Result<(), Stop> {
    rank(call, End::Front)
}

pub(super) fn zrevrank(call: &mut Call<'_>) -> Result<(), Stop> {
    rank(call, End::Back)
}

fn rank(call: &mut Call<'_>, from: End) -> Result<(), Stop> {
    let with_score = match call.args[3..] {
        [] => false,
        [option] if is(option, "WITHSCORE") => true,
        [_] => return Err(SYNTAX_ERROR.into()),
        _ => return Err(format!("ERR wrong number of arguments for '{}' command", call.row.name).into()),
    };
    let set = call.key.collection(SortedSet)?;
    let Some((position, member)) = set.rank(call.args[2])? else {
        return if with_score { call.reply.null_array() } else { call.reply.null() };
    };
    let rank = if from == End::Front { position } else { set.len() - 1 - position };
    if !with_score {
        return call.reply.integer(rank);
    }
    call.reply.array(2)?;
    call.reply.integer(rank)?;
    score::write_of(&mut call.reply, member)
}

pub(super) fn zrandmember(call: &mut Call<'_>) -> Result<(), Stop> {
    elements::random(call, SortedSet, Some(("WITHSCORES", score::write_of)))
}

pub(super) fn zscan(call: &mut Call<'_>) -> Result<(), Stop> {
    elements::scan(call, SortedSet, Some(score::write_of))
}
