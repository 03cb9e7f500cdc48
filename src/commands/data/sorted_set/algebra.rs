//! Union, intersection and difference of sorted sets. An input may be a set, whose members have the score 1.

use std::collections::HashMap;

use annulus_object::value::CollectionType::{Set, SortedSet};
use annulus_object::value::{Element, pack};

use super::score;
use crate::commands::call::{Call, SYNTAX_ERROR, Stop};
use crate::commands::elements::{cardinality_limit, is};
use crate::commands::several_keys::inputs::{self, InputCollection};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SetOperation {
    Union,
    Intersection,
    Difference,
}

#[derive(Debug, Clone, Copy)]
pub(crate) enum Aggregate {
    Sum,
    Min,
    Max,
}

impl Aggregate {
    pub(crate) fn parse(name: &[u8]) -> Result<Self, Stop> {
        let all = [("SUM", Self::Sum), ("MIN", Self::Min), ("MAX", Self::Max)];
        Ok(all.into_iter().find(|(known, _)| is(name, known)).ok_or(SYNTAX_ERROR)?.1)
    }

    pub(crate) fn apply(self, total: f64, score: f64) -> f64 {
        match self {
            Self::Sum => zero_if_nan(total + score),
            Self::Min if score < total => score,
            Self::Max if score > total => score,
            Self::Min | Self::Max => total,
        }
    }
}

pub(crate) fn zero_if_nan(score: f64) -> f64 {
    if score.is_nan() { 0.0 } else { score }
}

#[derive(Debug, Clone, Copy)]
struct WeightedSet<'a> {
    members: InputCollection<'a>,
    weight: f64,
}

impl<'a> WeightedSet<'a> {
    fn scored(self) -> Result<impl ExactSizeIterator<Item = ScoredMember<'a>>, Stop> {
        Ok(self.members.all()?.map(move |member| (zero_if_nan(member.score() * self.weight), member.label)))
    }
}

type ScoredMember<'a> = (f64, &'a [u8]);

pub(super) fn zunion(call: &mut Call<'_>) -> Result<(), Stop> {
    combine(call, SetOperation::Union)
}

pub(super) fn zinter(call: &mut Call<'_>) -> Result<(), Stop> {
    combine(call, SetOperation::Intersection)
}

pub(super) fn zdiff(call: &mut Call<'_>) -> Result<(), Stop> {
    combine(call, SetOperation::Difference)
}

pub(super) fn zintercard(call: &mut Call<'_>) -> Result<(), Stop> {
    let keys = call.key_positions()?.len();
    let sets = inputs::collections(&mut call.key, call.others, &call.args[2..2 + keys], &[SortedSet, Set])?;
    let limit = cardinality_limit(&call.args[2 + keys..])?;
    call.reply.integer(inputs::intersection(sets)?.len().min(limit))
}

/// Replies with the result, or stores it if the command writes.
fn combine(call: &mut Call<'_>, operation: SetOperation) -> Result<(), Stop> {
    let (keys, stores) = (call.key_positions()?.len(), call.row.writes());
    let names = &call.args[2 + usize::from(stores)..2 + keys];
    let sets = inputs::collections(&mut call.key, call.others, names, &[SortedSet, Set])?;
    let mut inputs: Vec<_> = sets.iter().map(|&members| WeightedSet { members, weight: 1.0 }).collect();
    let (mut options, mut aggregate, mut with_scores) = (&call.args[2 + keys..], Aggregate::Sum, false);
    let is_weighted = operation != SetOperation::Difference;
    while let [option, rest @ ..] = options {
        let consumed = if is_weighted && is(option, "WEIGHTS") && rest.len() >= inputs.len() {
            for (input, text) in inputs.iter_mut().zip(rest) {
                input.weight = score::parse(text).ok_or("ERR weight value is not a float")?;
            }
            inputs.len()
        } else if is_weighted && is(option, "AGGREGATE") && !rest.is_empty() {
            aggregate = Aggregate::parse(rest[0])?;
            1
        } else if !stores && is(option, "WITHSCORES") {
            with_scores = true;
            0
        } else {
            return Err(SYNTAX_ERROR.into());
        };
        options = &rest[consumed..];
    }
    if is_weighted {
        inputs::check_repetitions(&sets)?;
    }
    let mut result = match operation {
        SetOperation::Union => inputs::check_union(&sets).and_then(|()| union(&mut inputs, aggregate))?,
        SetOperation::Intersection => intersection(&mut inputs, aggregate)?,
        SetOperation::Difference => {
            inputs::difference(sets)?.iter().map(|member| (member.score(), member.label)).collect()
        }
    };
    result.sort_unstable_by(|one, other| one.partial_cmp(other).expect("no score is NaN"));
    let encode = if stores { score::encode } else { f64::to_le_bytes };
    let encoded: Vec<_> = result.into_iter().map(|(score, label)| (encode(score), label)).collect();
    let members = encoded.iter().map(|(value, label)| Element { label, value });
    if !stores {
        return score::write_members(&mut call.reply, members, with_scores);
    }
    call.reply.integer(members.len())?;
    let packed = pack(SortedSet, members);
    call.store(packed)
}

/// Aggregates the smallest input first, as Redis does: a floating-point sum depends on the order.
fn union<'a>(inputs: &mut [WeightedSet<'a>], aggregate: Aggregate) -> Result<Vec<ScoredMember<'a>>, Stop> {
    inputs.sort_by_key(|input| input.members.cardinality());
    let mut totals = HashMap::new();
    for input in inputs {
        let members = input.scored()?;
        totals.reserve(members.len().saturating_sub(totals.len()));
        for (score, label) in members {
            totals.entry(label).and_modify(|total| *total = aggregate.apply(*total, score)).or_insert(score);
        }
    }
    Ok(totals.into_iter().map(|(label, total)| (total, label)).collect())
}

fn intersection<'a>(inputs: &mut [WeightedSet<'a>], aggregate: Aggregate) -> Result<Vec<ScoredMember<'a>>, Stop> {
    inputs.sort_by_key(|input| input.members.cardinality());
    let mut result: Vec<_> = inputs[0].scored()?.collect();
    let mut bytes = 0;
    for input in &inputs[1..] {
        let found = input.members.find(result.iter().map(|(_, label)| *label))?;
        input.members.count(found.iter().flatten().copied(), &mut bytes)?;
        let mut found = found.into_iter();
        result.retain_mut(|(total, _)| {
            let Some(member) = found.next().flatten() else { return false };
            *total = aggregate.apply(*total, member.score() * input.weight);
            true
        });
    }
    Ok(result)
}
