//! Union, intersection and difference of sorted sets. An input may be a set, whose members have the score 1.

use std::collections::HashMap;

use annulus_object::value::CollectionType::{Set, SortedSet};
use annulus_object::value::{Collection, Element, pack};

use super::score;
use crate::commands::call::{Call, SYNTAX_ERROR, Stop};
use crate::commands::draft::{Draft, collection_of};
use crate::commands::elements::{cardinality_limit, is};
use crate::commands::{Args, several_keys};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum SetOperation {
    Union,
    Intersection,
    Difference,
}

#[derive(Debug, Clone, Copy)]
enum Aggregate {
    Sum,
    Min,
    Max,
}

impl Aggregate {
    fn parse(name: &[u8]) -> Result<Self, Stop> {
        let all = [("SUM", Self::Sum), ("MIN", Self::Min), ("MAX", Self::Max)];
        Ok(all.into_iter().find(|(known, _)| is(name, known)).ok_or(SYNTAX_ERROR)?.1)
    }

    fn apply(self, total: f64, score: f64) -> f64 {
        match self {
            Self::Sum => zero_if_nan(total + score),
            Self::Min if score < total => score,
            Self::Max if score > total => score,
            Self::Min | Self::Max => total,
        }
    }
}

fn zero_if_nan(score: f64) -> f64 {
    if score.is_nan() { 0.0 } else { score }
}

#[derive(Debug, Clone, Copy)]
struct WeightedSet<'a> {
    members: Collection<'a>,
    weight: f64,
}

impl<'a> WeightedSet<'a> {
    fn scored(self) -> impl Iterator<Item = ScoredMember<'a>> {
        self.members.iter().map(move |member| (zero_if_nan(member.score() * self.weight), member.label))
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
    let mut inputs = inputs(&mut call.key, call.scope.attached, 0..keys)?;
    let limit = cardinality_limit(&call.args[2 + keys..])?;
    call.reply.integer(intersection(&mut inputs, Aggregate::Sum).len().min(limit))
}

/// Replies with the result, or stores it if the command writes.
fn combine(call: &mut Call<'_>, operation: SetOperation) -> Result<(), Stop> {
    let (keys, stores) = (call.key_positions()?.len(), call.row.writes());
    let mut inputs = inputs(&mut call.key, call.scope.attached, usize::from(stores)..keys)?;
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
    let mut result = match operation {
        SetOperation::Union => union(&mut inputs, aggregate),
        SetOperation::Intersection => intersection(&mut inputs, aggregate),
        SetOperation::Difference => difference(&inputs),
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

fn inputs<'v>(
    key: &'v mut Draft<'_>,
    attached: Args<'v>,
    indexes: std::ops::Range<usize>,
) -> Result<Vec<WeightedSet<'v>>, Stop> {
    let input = |stored| {
        let members = collection_of(stored, SortedSet).or_else(|_| collection_of(stored, Set))?;
        Ok(WeightedSet { members, weight: 1.0 })
    };
    several_keys::values(key, attached, indexes)?.into_iter().map(input).collect()
}

/// Aggregates the smallest input first, as Redis does: a floating-point sum depends on the order.
fn union<'a>(inputs: &mut [WeightedSet<'a>], aggregate: Aggregate) -> Vec<ScoredMember<'a>> {
    inputs.sort_by_key(|input| input.members.len());
    let mut totals = HashMap::with_capacity(inputs.last().map_or(0, |largest| largest.members.len()));
    for (score, label) in inputs.iter().flat_map(|input| input.scored()) {
        totals.entry(label).and_modify(|total| *total = aggregate.apply(*total, score)).or_insert(score);
    }
    totals.into_iter().map(|(label, total)| (total, label)).collect()
}

fn intersection<'a>(inputs: &mut [WeightedSet<'a>], aggregate: Aggregate) -> Vec<ScoredMember<'a>> {
    inputs.sort_by_key(|input| input.members.len());
    let mut result: Vec<_> = inputs[0].scored().collect();
    for input in &inputs[1..] {
        let lookup = input.members.lookup(result.len());
        result.retain_mut(|(total, label)| {
            let Ok(Some(member)) = lookup.get(label) else { return false };
            *total = aggregate.apply(*total, member.score() * input.weight);
            true
        });
    }
    result
}

fn difference<'a>(inputs: &[WeightedSet<'a>]) -> Vec<ScoredMember<'a>> {
    let mut left: HashMap<_, _> = inputs[0].scored().map(|(score, label)| (label, score)).collect();
    for member in inputs[1..].iter().flat_map(|input| input.members.iter()) {
        left.remove(member.label);
    }
    left.into_iter().map(|(label, score)| (score, label)).collect()
}
