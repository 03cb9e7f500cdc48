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
//! The roundings of short ranges could add up to an overloaded node. So the edge for one more replica costs much for a
//! node that is too far ahead of its share, and nothing for one that is too far behind.
//!
//! Invariant: a flow for all replicas exists, because the shares are a fractional one.

use std::ops::Range;

use super::flow::{EdgeId, Flow, SINK, Vertex};
use super::score::Score;
use super::share::{self, Share, Spread};
use crate::base::ids::PartitionId;

/// A longer range is balanced in equal parts, because the time grows with the square of the length.
const RANGE_PARTITIONS_MAX: u32 = 256;
/// The low bits of a score that its cost drops, so that the cost of any path fits 63 bits.
const DROPPED_SCORE_BITS: u32 = 16;
/// More than the cost of any score.
const ROUNDING_COST: i64 = 1 << (u64::BITS - DROPPED_SCORE_BITS - 2);
/// A node's replicas may differ from its share by this many per cent, or by one, before that decides its roundings.
const SLACK_PER_CENT: u64 = 4;

/// What placement needs to know of the members. The slices are indexed by member, and `spreads` by zone.
pub(super) struct Candidates<'a> {
    /// The weight and the zone's index.
    pub(super) nodes: &'a [(u16, u16)],
    pub(super) scores: &'a [Score],
    pub(super) spreads: &'a [Spread],
    pub(super) copies: u32,
}

impl Candidates<'_> {
    fn shares(&self, partitions: u32) -> Vec<Share> {
        share::shares(self.nodes, self.spreads, partitions, self.copies)
    }
}

/// The replicas of all partitions.
pub(super) struct Balanced {
    /// For each partition, the indexes of its members.
    pub(super) owners: Vec<Vec<u16>>,
    /// For each member, the most replicas that it could have got.
    pub(super) caps: Vec<u32>,
}

/// A member's account over the ranges so far.
#[derive(Debug, Clone, Copy, Default)]
struct Account {
    replicas: u32,
    cap: u32,
    /// Its share, and how far it may be from that, in thousandths of a replica.
    share: u64,
    slack: u64,
}

impl Account {
    /// Adds a range's share, and returns the cost of rounding it up.
    fn add_share(&mut self, share: Share) -> i64 {
        let (least, most) = share.rounded();
        self.share += share.per_mille();
        self.cap += most;
        let total = |more: u32| 1000 * u64::from(self.replicas + more);
        if total(most) > self.share + self.slack {
            2 * ROUNDING_COST
        } else if total(least) + self.slack < self.share {
            0
        } else {
            ROUNDING_COST
        }
    }
}

/// Places `partitions` for nodes with this number of cores.
pub(super) fn balance(candidates: &Candidates<'_>, partitions: u16, cores: u16) -> Balanced {
    let account =
        |share: Share| Account { slack: (share.per_mille() * SLACK_PER_CENT / 100).max(1000), ..Account::default() };
    let mut accounts: Vec<Account> = candidates.shares(partitions.into()).into_iter().map(account).collect();
    let mut owners = Vec::with_capacity(partitions.into());
    for range in ranges(partitions, cores) {
        for row in place_range(candidates, range, &mut accounts) {
            row.iter().for_each(|member| accounts[usize::from(*member)].replicas += 1);
            owners.push(row);
        }
    }
    assert_eq!(owners.len(), usize::from(partitions), "the ranges cover all partitions");
    Balanced { owners, caps: accounts.iter().map(|account| account.cap).collect() }
}

/// The ranges that are balanced separately. Each lies within the range of one core: see `core_among`.
fn ranges(partitions: u16, cores: u16) -> impl Iterator<Item = Range<PartitionId>> {
    let partitions = u32::from(partitions);
    let cores = u32::from(cores).min(partitions);
    let count = cores * partitions.div_ceil(cores * RANGE_PARTITIONS_MAX);
    let start = move |range: u32| u16::try_from((range * partitions).div_ceil(count)).expect("at most all partitions");
    (0..count).map(move |range| start(range)..start(range + 1))
}

/// The members of each partition of a range.
fn place_range(candidates: &Candidates<'_>, range: Range<PartitionId>, accounts: &mut [Account]) -> Vec<Vec<u16>> {
    let mut flow = Flow::new();
    let nodes = add_nodes(&mut flow, candidates, (range.end - range.start).into(), accounts);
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
    let members = |edges: &[EdgeId]| {
        (0..).zip(edges).filter(|(_, edge)| flow.is_used(**edge)).map(|(member, _)| member).collect()
    };
    choices.chunks_exact(nodes.len()).map(members).collect()
}

/// Adds a vertex for each node, with room for its share of a range of so many partitions.
fn add_nodes(flow: &mut Flow, candidates: &Candidates<'_>, partitions: u32, accounts: &mut [Account]) -> Vec<Vertex> {
    let rounded_up = flow.add_vertex();
    let mut rest = partitions * candidates.copies;
    let mut nodes = Vec::new();
    for (share, account) in candidates.shares(partitions).into_iter().zip(accounts) {
        let (least, most) = share.rounded();
        let node = flow.add_vertex();
        flow.add_edge(node, SINK, least, 0);
        flow.add_edge(node, rounded_up, most - least, account.add_share(share));
        nodes.push(node);
        rest -= least;
    }
    flow.add_edge(rounded_up, SINK, rest, 0);
    nodes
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
