//! The Dynamo paper's three strategies of partitioning and placement (section 6.2), computed.
//!
//! 1. *T random tokens per node, partition by token value.* The ranges between tokens are the partitions. Each node keeps S·T tokens.
//! 2. *T random tokens per node, equal-sized partitions.* A partition goes to the first N nodes clockwise from its end. The paper
//!    asks for Q much greater than S·T; here Q = 8·S·T, and each node keeps the tokens and where the partitions are: S·T + Q.
//! 3. *Q/S tokens per node, equal-sized partitions.* Every node has as many partitions as every other, at random places; their copies go to
//!    the next nodes on the ring. Each node keeps Q places.
//!
//! Keys are spread evenly, so a node's load is the part of the key space of which it holds a copy. The paper counts "abstract
//! units"; what it does not say of Strategy 2 is the choice above.
//!
//! Invariant: the same seed gives the same figures.

use annulus_base::random::SplitMix64;
use serde::{Deserialize, Serialize};

use super::COPIES;

/// One of the paper's strategies.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Strategy {
    RandomTokens,
    TokensAndPartitions,
    EqualTokens,
}

/// Partitions of Strategy 2 for each token.
const PARTITIONS_PER_TOKEN: u64 = 8;

/// One setting and its efficiency.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct Point {
    pub parameter: String,
    /// The metadata size per node.
    pub units: f64,
    pub mean: f64,
    pub worst: f64,
}

/// A range of the ring, as 64-bit positions: (end, start).
type Range = (u64, u64);

/// A ring. Positions and sizes are shares of the key space.
#[derive(Serialize, Deserialize)]
pub(super) struct Layout {
    pub(super) nodes: u64,
    /// The position and the node of each token.
    pub(super) tokens: Vec<(f64, usize)>,
    pub(super) partitions: Vec<Partition>,
}

#[derive(Serialize, Deserialize)]
pub(super) struct Partition {
    pub(super) start: f64,
    pub(super) size: f64,
    pub(super) replicas: [usize; COPIES as usize],
}

impl Layout {
    /// Each node's share of the key space.
    fn loads(&self) -> Vec<f64> {
        let mut loads = vec![0.0; self.nodes as usize];
        for partition in &self.partitions {
            partition.replicas.iter().for_each(|node| loads[*node] += partition.size);
        }
        loads
    }

    fn efficiency(&self) -> f64 {
        f64::from(COPIES) / self.nodes as f64 / self.loads().into_iter().fold(0.0, f64::max)
    }
}

impl Strategy {
    pub(super) const ALL: [Strategy; 3] =
        [Strategy::RandomTokens, Strategy::TokensAndPartitions, Strategy::EqualTokens];

    pub(super) fn layout(self, nodes: u64, tokens: u64, seed: u64) -> Layout {
        assert!(nodes >= u64::from(COPIES), "every replica has its own node");
        let random = &mut SplitMix64::new(seed);
        match self {
            Strategy::RandomTokens => by_token(nodes, tokens, random),
            Strategy::TokensAndPartitions => by_partition(nodes, tokens, random),
            Strategy::EqualTokens => by_equal_tokens(nodes, tokens, random),
        }
    }
}

impl Point {
    pub(crate) fn of(parameter: String, units: f64, efficiencies: &[f64]) -> Point {
        let mean = efficiencies.iter().sum::<f64>() / efficiencies.len() as f64;
        let worst = efficiencies.iter().copied().fold(f64::INFINITY, f64::min);
        Point { parameter, units, mean, worst }
    }
}

/// `tokens` per node, T or Q/S.
pub(crate) fn efficiency(strategy: Strategy, nodes: u64, tokens: u64, seeds: std::ops::Range<u64>) -> Point {
    let all = nodes * tokens;
    let (parameter, units) = match strategy {
        Strategy::RandomTokens => (format!("T = {tokens}"), all),
        Strategy::TokensAndPartitions => {
            let partitions = PARTITIONS_PER_TOKEN * all;
            (format!("T = {tokens}, Q = {partitions}"), all + partitions)
        }
        Strategy::EqualTokens => (format!("Q = {all}"), all),
    };
    let efficiencies: Vec<f64> = seeds.map(|seed| strategy.layout(nodes, tokens, seed).efficiency()).collect();
    Point::of(parameter, units as f64, &efficiencies)
}

/// Tokens at random, by place: (place, node).
fn draw_tokens(nodes: u64, tokens: u64, random: &mut SplitMix64) -> Vec<(u64, usize)> {
    let mut ring: Vec<(u64, usize)> =
        (0..nodes * tokens).map(|token| (random.bits(), (token % nodes) as usize)).collect();
    ring.sort_unstable();
    ring
}

fn by_token(nodes: u64, tokens: u64, random: &mut SplitMix64) -> Layout {
    let ring = draw_tokens(nodes, tokens, random);
    let before = |at: usize| ring[(at + ring.len() - 1) % ring.len()].0;
    // A range ends at its token; the first one wraps around.
    let ranges: Vec<(usize, Range)> = (0..ring.len()).map(|at| (at, (ring[at].0, before(at)))).collect();
    walk(&ring, &ranges, nodes)
}

fn by_partition(nodes: u64, tokens: u64, random: &mut SplitMix64) -> Layout {
    let ring = draw_tokens(nodes, tokens, random);
    let partitions = PARTITIONS_PER_TOKEN * nodes * tokens;
    let end = |partition: u64| (u128::from(partition) * (1 << 64) / u128::from(partitions)) as u64;
    let range = |partition| {
        let first = ring.partition_point(|(place, _)| *place < end(partition)) % ring.len();
        (first, (end(partition), end((partition + partitions - 1) % partitions)))
    };
    let ranges: Vec<(usize, Range)> = (0..partitions).map(range).collect();
    walk(&ring, &ranges, nodes)
}

fn by_equal_tokens(nodes: u64, tokens: u64, random: &mut SplitMix64) -> Layout {
    let mut owners: Vec<usize> = (0..nodes * tokens).map(|token| (token % nodes) as usize).collect();
    for last in (1..owners.len()).rev() {
        owners.swap(last, (random.bits() % (last as u64 + 1)) as usize);
    }
    let partitions = owners.len() as u128;
    let end = |at: u128| ((at % partitions) * (1 << 64) / partitions) as u64;
    let ring: Vec<(u64, usize)> = (0..).zip(owners).map(|(at, owner)| (end(at + 1), owner)).collect();
    let ranges: Vec<(usize, Range)> = (0..ring.len()).map(|at| (at, (end(at as u128 + 1), end(at as u128)))).collect();
    walk(&ring, &ranges, nodes)
}

/// Assigns each range to the first distinct nodes from its token on.
fn walk(ring: &[(u64, usize)], ranges: &[(usize, Range)], nodes: u64) -> Layout {
    let share = |position: u64| position as f64 / u64::MAX as f64;
    let partition = |&(mut token, (end, start)): &(usize, Range)| {
        let mut replicas = [0; COPIES as usize];
        for rank in 0..replicas.len() {
            while replicas[..rank].contains(&ring[token].1) {
                token = (token + 1) % ring.len();
            }
            replicas[rank] = ring[token].1;
        }
        Partition { start: share(start), size: share(end.wrapping_sub(start)), replicas }
    };
    let tokens = ring.iter().map(|(position, node)| (share(*position), *node)).collect();
    Layout { nodes, tokens, partitions: ranges.iter().map(partition).collect() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_strategy_places_every_copy() {
        for strategy in Strategy::ALL {
            for (nodes, tokens) in [(3, 1), (5, 4), (30, 16)] {
                let loads = strategy.layout(nodes, tokens, 9).loads();
                let sum: f64 = loads.iter().sum();
                assert!((sum - 3.0).abs() < 1e-6, "{nodes} nodes, {tokens} tokens: {sum}");
            }
        }
    }

    #[test]
    fn more_tokens_are_more_even_and_equal_ones_most() {
        let mean = |strategy, tokens| efficiency(strategy, 30, tokens, 0..10).mean;
        for strategy in Strategy::ALL {
            // With one token each, equal ones are perfectly even: whoever comes next has the copies.
            assert!(mean(strategy, 2) < mean(strategy, 16) && mean(strategy, 16) < mean(strategy, 128));
        }
        assert!(mean(Strategy::EqualTokens, 64) > mean(Strategy::RandomTokens, 64));
    }
}
