//! Anti-entropy scheduling: picks the next pair of replicas to compare.
//!
//! Replicas known to lack a write for which no hint exists come first ([`DirtyPairs`]). Such a pair is due once the
//! lagging cutoff includes the write. A completed exchange removes the pair, and a failed one requeues it. If the list
//! is full, or this node is not a replica itself, the periodic exchanges find the difference.
//!
//! The periodic exchanges ([`Schedule`]) compare every pair of every partition once per interval, spread evenly over
//! it.
//!
//! The node ids and the partition number decide which replica of a pair initiates, so each initiates about half. An
//! exchange repairs both sides. A round visits all partitions with their first two replicas, then with the first and
//! third, and so on. So a stale replica meets one peer well before the next, and seldom receives the same objects from
//! both.
//!
//! Invariant: each pair that this node initiates comes up once per round; the dirty list has no duplicates.

use super::CUT_LAG;
use crate::base::ids::{NodeId, PartitionId};
use crate::base::limits::Limits;
use crate::base::mutation::{Mutation, mutated};
use crate::data_plane::event::Now;
use crate::data_plane::event_context::EventContext;

/// The most pairs examined per event.
const LOOKS_MAX: usize = 256;

/// The cursor of the current round.
#[derive(Debug, Default)]
pub(super) struct Schedule {
    /// Partitions below this have been visited for the replica positions in `owners`.
    partition: u32,
    owners: (usize, usize),
    /// Some partition has a replica beyond those positions.
    has_more_owners: bool,
    /// The pairs counted in this round so far.
    pairs: u64,
    /// The start of the round; `None` before the first.
    round_us: Option<u64>,
    next_us: u64,
    spacing_us: u64,
}

impl Schedule {
    /// The next pair that is due and whose peer is reachable.
    pub(super) fn next(&mut self, context: &EventContext<'_>) -> Option<(PartitionId, NodeId)> {
        if self.round_us.is_none() {
            // The cutoff lags: an earlier round would cover no write made since startup.
            let limits = &context.common.limits;
            let lag_us = 1000 << (limits.exchange_epoch_bits + 2);
            let first_us = context.now.steady_us + limits.exchange_interval_us.min(lag_us);
            self.round_us = Some(first_us);
            self.next_us = first_us;
            self.owners = (0, 1);
        }
        for _ in 0..LOOKS_MAX {
            if context.now.steady_us < self.next_us {
                return None;
            }
            let Some(pair) = self.step(context) else {
                self.end_round(context);
                return None;
            };
            let (partition, node) = pair;
            if begins(context, partition, node) {
                self.pairs += 1;
                self.next_us += self.spacing_us;
                if context.is_usable(node) {
                    return Some(pair);
                }
            }
        }
        None
    }

    /// The next partition in which this node is one of the current two replicas, and the other one; `None` at the end
    /// of the round.
    fn step(&mut self, context: &EventContext<'_>) -> Option<(PartitionId, NodeId)> {
        loop {
            let from = PartitionId::try_from(self.partition).ok();
            let Some(partition) = from.and_then(|from| context.store.partition_from(from)) else {
                self.next_owners()?;
                continue;
            };
            self.partition = u32::from(partition) + 1;
            let owners = context.routes.owners(partition);
            let (first, second) = self.owners;
            self.has_more_owners |= owners.len() > second + 1;
            match (owners.get(first), owners.get(second)) {
                (Some(first), Some(second)) if *first == context.common.node => return Some((partition, *second)),
                (Some(first), Some(second)) if *second == context.common.node => return Some((partition, *first)),
                _ => {}
            }
        }
    }

    /// Restarts the partitions with the next two replica positions; `None` if there are no more.
    fn next_owners(&mut self) -> Option<()> {
        let (first, second) = self.owners;
        self.partition = 0;
        if first + 1 < second {
            self.owners = (first + 1, second);
        } else {
            if !self.has_more_owners {
                return None;
            }
            self.has_more_owners = false;
            self.owners = (0, second + 1);
        }
        Some(())
    }

    fn end_round(&mut self, context: &EventContext<'_>) {
        let interval_us = context.common.limits.exchange_interval_us;
        self.spacing_us = interval_us / self.pairs.max(1);
        let next_us = (self.round_us.unwrap_or_default() + interval_us).max(context.now.steady_us);
        self.round_us = Some(next_us);
        self.next_us = next_us;
        self.partition = 0;
        self.owners = (0, 1);
        self.has_more_owners = false;
        self.pairs = 0;
    }
}

/// Whether this node initiates the partition's exchanges with `node`.
fn begins(context: &EventContext<'_>, partition: PartitionId, node: NodeId) -> bool {
    let own = context.common.node;
    assert!(own != node, "the peer is another node");
    if partition.is_multiple_of(2) { own < node } else { own > node }
}

#[derive(Debug, Clone, Copy)]
struct Pair {
    partition: PartitionId,
    node: NodeId,
    /// The time from which the cutoff includes the write; on the monotonic clock, since the wall clock may step back.
    not_before_us: u64,
}

/// The pairs that are known to differ, oldest first.
#[derive(Debug, Default)]
pub(crate) struct DirtyPairs {
    pairs: Vec<Pair>,
}

impl DirtyPairs {
    /// Records that the replica lacks a write whose dot is already assigned. Returns false if the list is full.
    pub(crate) fn note(&mut self, limits: &Limits, now: Now, (partition, node): (PartitionId, NodeId)) -> bool {
        if mutated(Mutation::DirtyForgotten) {
            return true;
        }
        // A dot's clock may be slightly ahead of the wall clock.
        let not_before_us = now.steady_us + ((CUT_LAG + 1) << limits.exchange_epoch_bits) * 1000;
        self.add(limits, Pair { partition, node, not_before_us })
    }

    /// Schedules the pair without waiting for the cutoff. Returns false if the list is full.
    pub(crate) fn note_at_once(&mut self, limits: &Limits, now: Now, (partition, node): (PartitionId, NodeId)) -> bool {
        self.add(limits, Pair { partition, node, not_before_us: now.steady_us })
    }

    /// Requeues the pair after a failed exchange.
    pub(super) fn bring_back(&mut self, limits: &Limits, now: Now, (partition, node): (PartitionId, NodeId)) -> bool {
        let not_before_us = now.steady_us + limits.exchange_timeout_us;
        self.add(limits, Pair { partition, node, not_before_us })
    }

    fn add(&mut self, limits: &Limits, new: Pair) -> bool {
        let pair = self.pairs.iter_mut().find(|pair| (pair.partition, pair.node) == (new.partition, new.node));
        if let Some(pair) = pair {
            pair.not_before_us = pair.not_before_us.max(new.not_before_us);
            return true;
        }
        let has_room = self.pairs.len() < limits.dirty_pairs_max;
        if has_room {
            self.pairs.push(new);
        }
        has_room
    }

    /// Removes and returns the first due pair that passes `may_begin`. Drops the pairs that fail `worth`.
    pub(super) fn take(
        &mut self,
        now: Now,
        worth: impl Fn(PartitionId, NodeId) -> bool,
        may_begin: impl Fn((PartitionId, NodeId)) -> bool,
    ) -> Option<(PartitionId, NodeId)> {
        self.pairs.retain(|pair| worth(pair.partition, pair.node));
        let is_due = |pair: &Pair| now.steady_us >= pair.not_before_us;
        let index = self.pairs.iter().position(|pair| is_due(pair) && may_begin((pair.partition, pair.node)))?;
        let pair = self.pairs.remove(index);
        Some((pair.partition, pair.node))
    }

    pub(crate) fn len(&self) -> usize {
        self.pairs.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_two_of_the_owners_have_a_turn_of_their_own() {
        for owners in 2..6 {
            let mut schedule = Schedule { owners: (0, 1), ..Schedule::default() };
            let mut turns = vec![schedule.owners];
            loop {
                // Stands in for the replica counts of the partitions visited meanwhile.
                schedule.has_more_owners |= owners > schedule.owners.1 + 1;
                if schedule.next_owners().is_none() {
                    break;
                }
                turns.push(schedule.owners);
            }
            let all = (1..owners).flat_map(|second| (0..second).map(move |first| (first, second)));
            assert_eq!(turns, all.collect::<Vec<_>>());
        }
    }
}
