//! Balances the partitions of each core separately, so that the cores of a node hold equally many.
//!
//! A partition's core follows from its number: each core has one contiguous range. Within a range, every node gets its
//! fair share of the replicas, rounded down or up. Of all such placements that keep the zone rule, this is the one with
//! the best sum of scores, so a join changes little. It is a minimum-cost flow with one unit for each replica:
//!
//! ```text
//!                 ┌─ (partition, zone) ─┐  score  ┌─ node ─┬─ share, rounded down ────────────┬─ sink
//!  further ───────┤  the zone's least   ├─────────┤        │                                  │
//!  replicas       └─ replicas enter here┘         └─ node ─┴─ one more ── rounded up ── rest ─┘
//! ```
//!
//! The edges into the sink have room for exactly all replicas, so every node gets at least its share, rounded down.
//!
//! Invariant: a flow for all replicas exists, because the shares are a fractional one.

use std::ops::Range;

use super::flow::{Flow, SINK, Vertex};
use super::score::Score;
use super::share::{self, Spread};
use crate::base::ids::PartitionId;

/// A longer range is balanced in equal parts, because the time grows with the square of the length.
const RANGE_PARTITIONS_MAX: u32 = 512;
/// The low bits of a score that its cost drops, so that the cost of any path fits 63 bits.
const DROPPED_SCORE_BITS: u32 = 16;

/// What placement needs to know of the members. The slices are indexed by member, and `spreads` by zone.
pub(super) struct Candidates<'a> {
    /// The weight and the zone's index.
    pub(super) nodes: &'a [(u16, u16)],
    pub(super) scores: &'a [Score],
    pub(super) spreads: &'a [Spread],
    pub(super) copies: u32,
}

/// The replicas of all partitions.
pub(super) struct Balanced {
    /// For each partition, the indexes of its members.
    pub(super) owners: Vec<Vec<u16>>,
    /// For each member, the most replicas that it could have got.
    pub(super) caps: Vec<u32>,
}

/// Places `partitions` for nodes with this number of cores.
pub(super) fn balance(candidates: &Candidates<'_>, partitions: u16, cores: u16) -> Balanced {
    let mut balanced = Balanced { owners: Vec::new(), caps: vec![0; candidates.nodes.len()] };
    for range in ranges(partitions, cores) {
        balanced.add_range(candidates, range);
    }
    assert_eq!(balanced.owners.len(), usize::from(partitions), "the ranges cover all partitions");
    balanced
}

/// The ranges that are balanced separately. Each lies within the range of one core: see `core_among`.
fn ranges(partitions: u16, cores: u16) -> impl Iterator<Item = Range<PartitionId>> {
    let partitions = u32::from(partitions);
    let cores = u32::from(cores).min(partitions);
    let count = cores * partitions.div_ceil(cores * RANGE_PARTITIONS_MAX);
    let start = move |range: u32| u16::try_from((range * partitions).div_ceil(count)).expect("at most all partitions");
    (0..count).map(move |range| start(range)..start(range + 1))
}

impl Balanced {
    fn add_range(&mut self, candidates: &Candidates<'_>, range: Range<PartitionId>) {
        let mut flow = Flow::new();
        let nodes = self.add_nodes(&mut flow, candidates, (range.end - range.start).into());
        let further_replicas = candidates.copies - candidates.spreads.iter().map(|spread| spread.least).sum::<u32>();
        let mut sources = Vec::new();
        let mut choices = Vec::new();
        for partition in range {
            let further = flow.add_vertex();
            let mut zones = Vec::new();
            for spread in candidates.spreads {
                let zone = flow.add_vertex();
                flow.add_edge(further, zone, spread.most - spread.least, 0);
                sources.extend((0..spread.least).map(|_| zone));
                zones.push(zone);
            }
            sources.extend((0..further_replicas).map(|_| further));
            for (((_, zone), score), node) in candidates.nodes.iter().zip(candidates.scores).zip(&nodes) {
                let cost = i64::try_from(score.of(partition) >> DROPPED_SCORE_BITS).expect("its high bits are 0");
                choices.push(flow.add_edge(zones[usize::from(*zone)], *node, 1, cost));
            }
        }
        for source in sources {
            flow.send(source);
        }
        for edges in choices.chunks_exact(nodes.len()) {
            let chosen = (0..).zip(edges).filter(|(_, edge)| flow.is_used(**edge));
            self.owners.push(chosen.map(|(member, _)| member).collect());
        }
    }

    /// Adds a vertex for each node, with room for its share of a range of so many partitions.
    fn add_nodes(&mut self, flow: &mut Flow, candidates: &Candidates<'_>, partitions: u32) -> Vec<Vertex> {
        let shares = share::shares(candidates.nodes, candidates.spreads, partitions, candidates.copies);
        let rounded_up = flow.add_vertex();
        let mut rest = partitions * candidates.copies;
        let mut nodes = Vec::new();
        for (share, cap) in shares.into_iter().zip(&mut self.caps) {
            let (least, most) = share.rounded();
            let node = flow.add_vertex();
            flow.add_edge(node, SINK, least, 0);
            flow.add_edge(node, rounded_up, most - least, 0);
            nodes.push(node);
            rest -= least;
            *cap += most;
        }
        flow.add_edge(rounded_up, SINK, rest, 0);
        nodes
    }
}

#[cfg(test)]
mod tests {
    use annulus_object::core_among;

    use super::*;

    #[test]
    fn no_range_is_empty_or_long_or_on_two_cores() {
        for partitions in [1, 8, 1024, 16_384] {
            for cores in [2, 3, 7, 48, 64, 1024] {
                let core = |partition| core_among(partition, partitions.into(), cores.min(partitions));
                let mut next = 0;
                for range in ranges(partitions, cores) {
                    assert!((1..=RANGE_PARTITIONS_MAX as usize).contains(&range.len()), "{range:?}");
                    assert_eq!((range.start, core(range.start)), (next, core(range.end - 1)));
                    next = range.end;
                }
                assert_eq!(next, partitions);
            }
        }
    }
}
