//! Admission of writes when nodes are at their memory limit or out of disk space.
//!
//! A write that replicas refuse ends in doubt, and so do the pops that share its Paxos round. So the coordinator decides
//! before it sends anything. Each core reports its fullness to all members when it changes, and again before each promise
//! and acknowledgement while it is full, or has been lately.
//!
//! | the nodes with room | growth | a removal |
//! |---|---|---|
//! | form a quorum | is sent; a full replica may refuse its copy | the same |
//! | are too few | is refused | is sent, and the full replicas store it |
//!
//! A copy that the quorum may need is *admitted*: its replica stores it even if it has filled up since its last report. So a
//! node exceeds its limit by the writes in flight. A lost or late report makes that excess larger, or refuses a write that
//! would have fitted. It never loses a write.
//!
//! Invariant: a node that the quorum does not need, and that is known to be full, gets no admitted copy.

use std::collections::BTreeMap;

use annulus_object::{Fullness, Key, Write};

use crate::base::feature::Feature;
use crate::base::ids::{NodeId, PartitionId, RequestId};
use crate::base::mutation::{Mutation, mutated};
use crate::coordinator::copies::Copies;
use crate::data_plane::event::Quorum;
use crate::data_plane::event_context::EventContext;
use crate::data_plane::message::Message;

/// The interval at which a full core repeats its report.
const REPEAT_US: u64 = 250_000;
/// A report expires after this time, because the message that revokes it may be lost.
const VALID_US: u64 = 8 * REPEAT_US;
/// A node that has timed out still counts with its room for this long, so that a short stall refuses no write.
const SILENCE_US_MAX: u64 = 1_000_000;

#[derive(Debug, Clone, Copy)]
struct Report {
    fullness: Fullness,
    until_us: u64,
}

/// What a core knows about full cores, itself included.
#[derive(Debug, Default)]
pub(crate) struct FullnessReports {
    /// `None` also while a member does not support reports.
    own: Option<Fullness>,
    /// `own` has changed since the last broadcast.
    has_changed: bool,
    /// A core at its limit may change with every write. Further changes wait for the next tick.
    has_broadcast_since_tick: bool,
    repeat_at_us: u64,
    /// Until then a peer may believe an earlier report, so this core also repeats that it has room.
    revoking_until_us: u64,
    /// By node and core.
    peers: BTreeMap<(NodeId, Option<u16>), Report>,
}

impl FullnessReports {
    /// Whether no core is known to be full.
    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.own.is_none() && self.peers.is_empty()
    }

    /// Drops the reports of a node, which may restart with more room.
    pub(crate) fn forget(&mut self, node: NodeId) {
        self.peers.retain(|(peer, _), _| *peer != node);
    }
}

impl EventContext<'_> {
    /// Reads this core's fullness from its store, and reports a change.
    #[inline]
    pub(crate) fn refresh_fullness(&mut self) -> Option<Fullness> {
        let mut own = self.store.fullness();
        if own.is_some() && !self.routes.supports(Feature::FullnessReports) {
            own = None;
        }
        let reports = &mut self.common.fullness;
        if std::mem::replace(&mut reports.own, own) != own {
            reports.has_changed = true;
            reports.revoking_until_us = self.now.steady_us + VALID_US;
        }
        if reports.has_changed && !reports.has_broadcast_since_tick {
            self.broadcast_fullness();
        }
        own
    }

    #[inline]
    fn has_fullness_to_report(&mut self) -> bool {
        self.refresh_fullness().is_some() || self.now.steady_us < self.common.fullness.revoking_until_us
    }

    /// Expires old reports, and repeats this core's.
    pub(crate) fn tick_fullness(&mut self) {
        let now_us = self.now.steady_us;
        self.common.fullness.peers.retain(|_, report| now_us < report.until_us);
        self.common.fullness.has_broadcast_since_tick = false;
        if self.has_fullness_to_report() && now_us >= self.common.fullness.repeat_at_us {
            self.broadcast_fullness();
        }
    }

    /// Reports to every core of another node that shares a partition with this core.
    #[cold]
    fn broadcast_fullness(&mut self) {
        let reports = &mut self.common.fullness;
        reports.has_changed = false;
        reports.has_broadcast_since_tick = true;
        reports.repeat_at_us = self.now.steady_us + REPEAT_US;
        let routes = self.routes;
        let own = self.common.node;
        let owned = std::iter::successors(self.store.partition_from(0), |last| self.store.partition_from(last + 1));
        let partitions: Vec<PartitionId> = owned.take_while(|partition| routes.has(*partition)).collect();
        for &node in routes.keepers().iter().filter(|node| **node != own && routes.is_up(**node)) {
            let core_of = |partition: &PartitionId| routes.core_for_digests(node, *partition);
            for shared in partitions.chunk_by(|one, other| core_of(one) == core_of(other)) {
                self.send_fullness(node, shared[0]);
            }
        }
    }

    /// Brings a coordinator up to date, before this core replies to it.
    #[inline]
    pub(crate) fn report_fullness(&mut self, to: NodeId, partition: PartitionId) {
        if self.has_fullness_to_report() {
            self.send_fullness(to, partition);
        }
    }

    fn send_fullness(&mut self, to: NodeId, partition: PartitionId) {
        if self.routes.supports_with(to, Feature::FullnessReports) && !mutated(Mutation::FullnessNotReported) {
            let report = Message::Fullness(self.common.fullness.own);
            let message = self.write_message(partition, RequestId::NONE, &report);
            self.send(to, partition, &message);
        }
    }

    /// Handles the report of the core that serves a partition on another node.
    pub(crate) fn on_fullness(&mut self, from: NodeId, partition: PartitionId, fullness: Option<Fullness>) {
        let core = (from, self.routes.core_for_digests(from, partition));
        let until_us = self.now.steady_us + VALID_US;
        match fullness {
            Some(fullness) => self.common.fullness.peers.insert(core, Report { fullness, until_us }),
            None => self.common.fullness.peers.remove(&core),
        };
    }

    /// The last known fullness of the core that serves a partition on a node.
    #[inline]
    pub(crate) fn fullness_of(&self, node: NodeId, partition: PartitionId) -> Option<Fullness> {
        let reports = &self.common.fullness;
        if node == self.common.node || reports.is_empty() {
            return reports.own;
        }
        reports.peers.get(&(node, self.routes.core_for_digests(node, partition))).map(|report| report.fullness)
    }

    /// The fullness that decides which writes are refused: that of the fullest node in the emptiest quorum.
    #[inline]
    pub(crate) fn quorum_fullness(&self, partition: PartitionId, quorum: Quorum) -> Option<Fullness> {
        self.least_fullness(partition, quorum, SILENCE_US_MAX)
    }

    /// Nodes up to this fullness get admitted copies of a write. They form a quorum without any node that has timed out.
    #[inline]
    pub(crate) fn admitted_fullness(&self, partition: PartitionId, quorum: Quorum) -> Option<Fullness> {
        self.least_fullness(partition, quorum, 0)
    }

    /// If possible, the quorum has no node that has been silent for `silence_us`.
    fn least_fullness(&self, partition: PartitionId, quorum: Quorum, silence_us: u64) -> Option<Fullness> {
        if self.common.fullness.is_empty() {
            return None;
        }
        let least_among = |counts: &dyn Fn(NodeId) -> bool| {
            [None, Some(Fullness::Memory), Some(Fullness::Disk)].into_iter().find(|most| {
                let is_counted = |node| counts(node) && self.fullness_of(node, partition) <= *most;
                Copies::is_enough(self, partition, quorum, is_counted)
            })
        };
        let is_up = |node| node == self.common.node || self.routes.is_up(node);
        let is_silent = |node| {
            let since_us = self.common.silent.silent_since_us(node);
            since_us.is_some_and(|since_us| since_us + silence_us <= self.now.steady_us) && self.is_doubted(node)
        };
        least_among(&|node| is_up(node) && !is_silent(node)).or_else(|| least_among(&is_up)).flatten()
    }

    /// Whether a node with this fullness refuses a write that is no Paxos accept.
    fn is_refused_at(&self, fullness: Fullness, key: &Key<'_>, write: &Write<'_>) -> bool {
        let needs_memory = || write.value.is_some_and(|value| self.store.needs_memory(key, value));
        !write.only_removes() && (fullness == Fullness::Disk || needs_memory())
    }

    /// The fullness of a write's quorum, if it refuses the write.
    #[inline(always)]
    pub(crate) fn quorum_refusal(&self, key: &Key<'_>, write: &Write<'_>, quorum: Quorum) -> Option<Fullness> {
        self.quorum_fullness(key.partition, quorum).filter(|fullness| self.is_refused_at(*fullness, key, write))
    }

    /// This core's fullness, if it refuses a write. It must not coordinate it then: losing its own copy would cost it its
    /// actor (rule S1).
    #[inline(always)]
    pub(crate) fn own_refusal(&mut self, key: &Key<'_>, write: &Write<'_>) -> Option<Fullness> {
        self.refresh_fullness().filter(|own| self.is_refused_at(*own, key, write))
    }

    /// Whether this core's disk lets it propose any Paxos round. A full one does, so that all nodes agree on the proposer.
    pub(crate) fn can_propose(&self) -> bool {
        let is_full = self.common.fullness.own.is_some() && !mutated(Mutation::FullAcceptorDoesNotPropose);
        self.store.takes_writes() || is_full && self.store.takes_promises()
    }
}
