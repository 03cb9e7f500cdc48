//! Which pair of owners is compared next.
//!
//! First come owners that are known to lack a write of which nobody keeps a hint ([`DirtyPairs`]). A pair is due once its write
//! can be seen at the cut, which lags. It is forgotten when an exchange with it has come to an end; one that fails brings it
//! back. Beyond the limit, and where this node is no owner itself, the regular exchanges find what is missing.
//!
//! The regular exchanges ([`Schedule`]) compare every pair of every partition once in an interval, evenly over it.
//!
//! Of two owners one begins, by their ids and the partition's number, so that each begins about as many. Both sides are repaired
//! by it. A round goes through all partitions with their first two owners, then with the first and the third, and so on: whoever
//! lacks something is compared with one owner well before the next, and seldom sent the same objects by both.
//!
//! Invariant: in a round every pair that this node begins comes up once; no pair is known to differ twice.

use super::CUT_LAG;
use crate::base::ids::{NodeId, PartitionId};
use crate::base::limits::Limits;
use crate::base::mutation::{Mutation, mutated};
use crate::data_plane::event::Now;
use crate::data_plane::event_context::EventContext;

/// Pairs that are looked at in one event.
const LOOKS_MAX: usize = 256;

/// Where the round is.
#[derive(Debug, Default)]
pub(super) struct Schedule {
    /// Partitions below this have been looked at with these two owners of theirs.
    partition: u32,
    owners: (usize, usize),
    /// Some partition has one more owner.
    has_more_owners: bool,
    /// Of this round so far.
    pairs: u64,
    /// `None` before the first.
    round_us: Option<u64>,
    next_us: u64,
    spacing_us: u64,
}

impl Schedule {
    /// A pair whose turn has come, with a node that answers.
    pub(super) fn next(&mut self, turn: &EventContext<'_>) -> Option<(PartitionId, NodeId)> {
        if self.round_us.is_none() {
            // Cuts lag: before this nothing can be said about what was written since the start.
            let limits = &turn.common.limits;
            let lag_us = 1000 << (limits.exchange_epoch_bits + 2);
            let first_us = turn.now.steady_us + limits.exchange_interval_us.min(lag_us);
            (self.round_us, self.next_us, self.owners) = (Some(first_us), first_us, (0, 1));
        }
        for _ in 0..LOOKS_MAX {
            if turn.now.steady_us < self.next_us {
                return None;
            }
            let Some(pair) = self.step(turn) else {
                self.end_round(turn);
                return None;
            };
            let (partition, node) = pair;
            if begins(turn, partition, node) {
                self.pairs += 1;
                self.next_us += self.spacing_us;
                if turn.is_usable(node) {
                    return Some(pair);
                }
            }
        }
        None
    }

    /// The next partition, and the other one of two owners of which this node is one; `None` at the end.
    fn step(&mut self, turn: &EventContext<'_>) -> Option<(PartitionId, NodeId)> {
        loop {
            let from = PartitionId::try_from(self.partition).ok();
            let Some(partition) = from.and_then(|from| turn.store.partition_from(from)) else {
                self.next_owners()?;
                continue;
            };
            self.partition = u32::from(partition) + 1;
            let owners = turn.routes.owners(partition);
            let (first, second) = self.owners;
            self.has_more_owners |= owners.len() > second + 1;
            match (owners.get(first), owners.get(second)) {
                (Some(first), Some(second)) if *first == turn.common.node => return Some((partition, *second)),
                (Some(first), Some(second)) if *second == turn.common.node => return Some((partition, *first)),
                _ => {}
            }
        }
    }

    /// All partitions again with another two of their owners; `None` where there are no others.
    fn next_owners(&mut self) -> Option<()> {
        let (first, second) = self.owners;
        self.partition = 0;
        if first + 1 < second {
            self.owners = (first + 1, second);
        } else {
            std::mem::take(&mut self.has_more_owners).then_some(())?;
            self.owners = (0, second + 1);
        }
        Some(())
    }

    fn end_round(&mut self, turn: &EventContext<'_>) {
        let interval_us = turn.common.limits.exchange_interval_us;
        self.spacing_us = interval_us / self.pairs.max(1);
        let next_us = (self.round_us.unwrap_or_default() + interval_us).max(turn.now.steady_us);
        (self.round_us, self.next_us) = (Some(next_us), next_us);
        (self.partition, self.owners, self.has_more_owners, self.pairs) = (0, (0, 1), false, 0);
    }
}

/// Whether it is this node that begins the exchanges with another owner of a partition.
fn begins(turn: &EventContext<'_>, partition: PartitionId, node: NodeId) -> bool {
    let own = turn.common.node;
    assert!(own != node, "of two owners one begins");
    if partition.is_multiple_of(2) { own < node } else { own > node }
}

#[derive(Debug, Clone, Copy)]
struct Pair {
    partition: PartitionId,
    node: NodeId,
    /// From then on the write can be seen at the cut; on the steady clock, since the wall clock may be set back.
    not_before_us: u64,
}

/// The pairs, the longest known first.
#[derive(Debug, Default)]
pub(crate) struct DirtyPairs {
    pairs: Vec<Pair>,
}

impl DirtyPairs {
    /// A write that is stamped by now is not on that owner; false where there are too many already.
    pub(crate) fn note(&mut self, limits: &Limits, now: Now, (partition, node): (PartitionId, NodeId)) -> bool {
        if mutated(Mutation::DirtyForgotten) {
            return true;
        }
        // A stamp may be a little ahead of the clock.
        let not_before_us = now.steady_us + ((CUT_LAG + 1) << limits.exchange_epoch_bits) * 1000;
        self.add(limits, Pair { partition, node, not_before_us })
    }

    /// It is to be compared now, whatever it lacks; false where there are too many already.
    pub(crate) fn note_at_once(&mut self, limits: &Limits, now: Now, (partition, node): (PartitionId, NodeId)) -> bool {
        self.add(limits, Pair { partition, node, not_before_us: now.steady_us })
    }

    /// An exchange with it has failed.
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

    /// Takes the first pair that is due and that `may_begin`; forgets those that are not `worth` it.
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

    /// How many there are.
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
                // What the partitions say that are passed meanwhile.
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
