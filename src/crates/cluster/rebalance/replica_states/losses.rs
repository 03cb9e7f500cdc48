//! Lost data: which replicas are partial because their node has lost data, and whether too many were at one time.
//!
//! A new replica is partial too, but has lost nothing. So a node marks the replicas that it has lost: it declares them
//! partial at the first tick after its epoch, which no other state gets. The mark is thus stored and spread with the state,
//! and ends with it.
//!
//! A replica that finds too few complete ones catches up with all holders under one fingerprint, so it knows their current
//! states. If too many of them have the mark, acknowledged writes may be gone.
//!
//! Invariant: no loss is detected while every majority of a partition's replicas includes a complete one.

use annulus_object::Clock;

use super::{Clocks, Holder, ReplicaStates, Row, Said, State};
use crate::base::ids::{NodeId, PartitionId};
use crate::base::mutation::{Mutation, mutated};
use crate::rebalance::handoff::enough;

/// An older node may give the clock of the mark to any state.
const MARKS_SINCE_VERSION: u32 = 11;

/// What this process knows of losses, beside the marks.
#[derive(Debug, Clone, Default)]
pub(super) struct Losses {
    /// The whole cluster is restored from snapshots, so its partial replicas have lost nothing.
    is_restored: bool,
    /// This node has lost its map too, and marks its replicas when a ring has assigned them.
    awaits_ring: bool,
    detected: Option<Clock>,
}

/// The clock of the states that mark a loss.
pub(super) fn mark_clock(epoch: Clock) -> Clock {
    epoch.next()
}

impl ReplicaStates {
    /// Handles possible data loss: this node's replicas become partial.
    pub fn on_loss(&mut self, clocks: &mut Clocks<'_>) -> bool {
        if mutated(Mutation::LossForgotten) {
            return false;
        }
        self.losses.awaits_ring |= self.awaits_others && !self.holds_any();
        let is_restored = self.losses.is_restored;
        self.begin_anew(clocks, |state| !is_restored || state == State::Whole);
        self.look(clocks);
        true
    }

    /// Handles the first start in a cluster that is restored from snapshots: this node's replicas become partial.
    pub fn on_restore(&mut self, clocks: &mut Clocks<'_>) {
        self.losses.is_restored = true;
        if !mutated(Mutation::LossForgotten) {
            self.begin_anew(clocks, |_| false);
            self.look(clocks);
        }
    }

    /// Starts a new epoch: voids this node's earlier states, and declares its replicas partial. Those keep their mark that
    /// have one, and those get one whose state `is_lost`.
    pub(super) fn begin_anew(&mut self, clocks: &mut Clocks<'_>, is_lost: impl Fn(State) -> bool) {
        let own = self.own;
        let held = |partition: PartitionId| {
            let holder = self.holder(partition, own).filter(|holder| holder.state.is_any())?;
            Some((partition, self.has_mark(holder) || is_lost(holder.state)))
        };
        let held: Vec<(PartitionId, bool)> = self.all().filter_map(held).collect();
        self.drop_said(own);
        let epoch = clocks.stamp();
        clocks.clock.observe(mark_clock(epoch));
        self.said.insert(own, Said { epoch, newest: epoch, digest: 0 });
        for (partition, is_marked) in held {
            if is_marked {
                self.put(partition, Holder { node: own, state: State::Part, since: mark_clock(epoch) });
            } else {
                self.say(partition, State::Part, clocks);
            }
        }
    }

    /// Marks the replicas that the first ring after the loss of the whole disk has assigned to this node.
    pub(super) fn mark_first_replicas(&mut self, clocks: &mut Clocks<'_>) {
        if self.losses.awaits_ring && self.holds_any() {
            self.losses.awaits_ring = false;
            self.begin_anew(clocks, |_| true);
        }
    }

    fn holds_any(&self) -> bool {
        self.all().any(|partition| self.said_of(partition, self.own).is_some_and(State::is_any))
    }

    /// Whether this node's replica of a partition is partial because it has lost the data.
    pub(super) fn has_lost(&self, partition: PartitionId) -> bool {
        self.holder(partition, self.own).is_some_and(|holder| self.has_mark(holder))
    }

    fn holder(&self, partition: PartitionId, node: NodeId) -> Option<&Holder> {
        self.partitions[usize::from(partition)].holders.iter().find(|holder| holder.node == node)
    }

    fn has_mark(&self, holder: &Holder) -> bool {
        holder.state == State::Part && holder.since == mark_clock(self.known_of(holder.node).0)
    }

    /// How many other complete replicas of a partition have all of a node's acknowledged writes between them. One is enough,
    /// unless a write may be only on that node and on others that have lost their data or were removed.
    pub(super) fn needed_without(&self, partition: PartitionId, node: NodeId) -> usize {
        let is_removed = |node| self.members.get(&node).is_some_and(|member| member.is_removed);
        let is_gone =
            |holder: &&Holder| self.has_mark(holder) || holder.state == State::Whole && is_removed(holder.node);
        let gone = self.partitions[usize::from(partition)].holders.iter().filter(is_gone);
        let is_among_several = gone.clone().any(|holder| holder.node == node && holder.state == State::Whole)
            && gone.count() > self.wanted / 2;
        if is_among_several { enough(self.wanted) } else { 1 }
    }

    /// Judges a partition whose bootstrap has just ended, before this node declares it complete.
    pub(super) fn detect_loss(&mut self, partition: PartitionId, row: &Row) {
        let replicas = row.seats.len();
        let complete = row.standing.whole.count_ones() as usize;
        if complete >= enough(replicas) {
            return;
        }
        let marks = |node: &NodeId| self.members.get(node).is_some_and(|member| member.version >= MARKS_SINCE_VERSION);
        let holders = self.partitions[usize::from(partition)].holders.iter();
        let lost = holders.filter(|holder| marks(&holder.node) && self.has_mark(holder));
        let epochs: Vec<Clock> = lost.map(|holder| self.known_of(holder.node).0).collect();
        if complete == 0 || epochs.len() > replicas / 2 {
            self.losses.detected = self.losses.detected.max(epochs.into_iter().max());
        }
    }

    /// The newest loss that this process has detected: a majority of some partition's replicas had lost their data at one
    /// time, or its last complete replica had. The clock is that of the last of these nodes' losses, so every node that
    /// detects the loss has the same.
    #[must_use]
    pub fn detected_loss(&self) -> Option<Clock> {
        self.losses.detected
    }

    /// Whether this node has lost its whole disk, and no ring has assigned it a replica since.
    #[must_use]
    pub fn awaits_ring_after_loss(&self) -> bool {
        self.losses.awaits_ring
    }

    /// The clock at which this node's current states began. A loss raises it.
    #[must_use]
    pub fn own_epoch(&self) -> Clock {
        self.known_of(self.own).0
    }

    /// Whether states of a node are known here that it has voided when it began this epoch.
    #[must_use]
    pub fn has_void_states_of(&self, node: NodeId, epoch: Clock) -> bool {
        self.said.get(&node).is_some_and(|said| said.epoch < epoch && said.digest != 0)
    }
}
