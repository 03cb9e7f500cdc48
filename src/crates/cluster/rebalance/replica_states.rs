//! Replica states: each node's declared state for each partition, and the serving replicas that follow from them.
//!
//! The ring names the *target replicas* of a partition (`heirs`), but not the nodes that have its data. So each node
//! keeps one state per partition, persists it, and gossips it. Each state has a single writer, so no consensus is
//! needed.
//!
//! ```text
//!  none ──▶ partial ──▶ complete ──▶ none
//!   │        │           │            └ all target replicas have acknowledged the handoff
//!   │        │           └ caught up with enough serving replicas (bootstrap)
//!   │        └ became a target replica, or found local data
//!   └ holds no data
//! ```
//!
//! The *serving replicas* (`seats`) count for quorums: the N nodes that have been complete for the longest time. If
//! fewer are complete, target replicas fill the remaining positions: they accept writes, but their "not found" proves
//! nothing. So new target replicas wait behind the old holders, and are promoted when one of those has handed off.
//! Among the *non-serving holders* (`guests`), the complete ones (`successors`) receive writes too.
//!
//! A member on protocol version 1 declares no states. It is assumed to be a complete replica of the partitions that the
//! ring assigns to it, as that version does.
//!
//! Invariant: a promoted replica has all data of the one that it replaces, or it first bootstraps again. Only this
//! node's own states are changed here; those of other nodes originate from them.

mod codec;
mod losses;
mod row;
#[cfg(test)]
mod tests;
mod versions;

use std::collections::BTreeMap;
use std::hash::Hasher;

use annulus_object::{Clock, HybridClock};
use siphasher::sip::SipHasher13;
use smallvec::SmallVec;

use crate::base::ids::{Fingerprint, NodeId, PartitionId};
use crate::base::mutation::{Mutation, mutated};
use crate::control_plane::membership::{self, Membership, Role};
use crate::placement::ring::Ring;
use crate::rebalance::handoff::enough;

pub use codec::{BadHoldings, Saying, UncheckedHoldings};
pub use row::Row;
pub use versions::*;

/// The SipHash key of digests and fingerprints: "annulus: " and "holdings". It is not a secret.
const MARK_KEY: (u64, u64) = (0x616e_6e75_6c75_733a, 0x686f_6c64_696e_6773);

/// Nodes of one partition.
pub type Nodes = SmallVec<[NodeId; 4]>;

/// The state of a node's replica of a partition.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum State {
    /// No data.
    #[default]
    None,
    /// A partial replica: it may lack data, so its "not found" proves nothing.
    Part,
    /// A complete replica: it has caught up with enough others.
    Whole,
}

/// A core's report to the control plane about a partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Finding {
    /// The store holds data of it, although this node's state is `None`.
    Found,
    /// The bootstrap is finished: this node has caught up with enough serving replicas.
    Whole,
    /// The handoff is finished: all target replicas have acknowledged it.
    Released,
    /// All target replicas have caught up, but are fewer than the replication factor. This node keeps its data, and may
    /// be stopped.
    Copied,
}

/// The source of timestamps for replica states: above all that this node has observed, whatever its wall clock shows.
#[derive(Debug)]
pub struct Clocks<'a> {
    /// The hybrid logical clock, shared with this node's entry in the membership map.
    pub clock: &'a mut HybridClock,
    /// The wall clock.
    pub unix_ms: u64,
}

impl Clocks<'_> {
    fn stamp(&mut self) -> Clock {
        self.clock.stamp(self.unix_ms, Clock::ZERO)
    }
}

/// One node's declared state for one partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Holder {
    node: NodeId,
    state: State,
    since: Clock,
}

/// The replica states of one partition.
#[derive(Debug, Clone, Default)]
struct Known {
    /// Sorted by node. Includes nodes that have handed off, which differs from never having declared a state. Three old
    /// and three new replicas need no allocation.
    holders: SmallVec<[Holder; 6]>,
    /// The complete serving replicas at the last evaluation.
    counted: Nodes,
    /// The incarnation in which this node last dropped or acquired its replica. It may have lost the dots that it
    /// assigned up to then (rule S4).
    lost_by: u16,
    /// See [`Finding::Copied`].
    is_copied: bool,
}

/// A summary of all states that one node has declared.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Said {
    /// The start of the node's declarations. A disk loss or a removal starts a new epoch, which voids all earlier
    /// states.
    epoch: Clock,
    newest: Clock,
    digest: u64,
}

/// The fields of a node's membership entry that its replica states depend on.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct Member {
    is_removed: bool,
    /// The time of its last removal. States declared before that are void.
    returned: Clock,
    /// For a node on protocol version 1: the state assumed for the partitions that the ring assigns to it.
    silent: Option<State>,
    /// The digest that it has announced, and when.
    digest: u64,
    announced: Clock,
    /// Its greatest incarnation.
    incarnation: u16,
    /// The protocol version that it has announced; 0 until then.
    version: u32,
    /// The number of cores that it has announced; 0 until then.
    cores: u16,
}

impl Member {
    /// The fields that decide whether a node may serve.
    fn role((node, member): (&NodeId, &Self)) -> (NodeId, bool, Clock, Option<State>) {
        (*node, member.is_removed, member.returned, member.silent)
    }

    /// Whether it is a current member that declares no replica states.
    fn is_silent(&self) -> bool {
        self.silent.is_some() && !self.is_removed
    }
}

/// This node's view of all nodes' replica states.
#[derive(Debug, Clone)]
pub struct ReplicaStates {
    own: NodeId,
    /// No member counts as newer than this protocol version. Only the simulator lowers it.
    version_max: u32,
    /// No feature of a later protocol version is used, whatever the members speak.
    finalized_version: u32,
    /// The replication factor.
    wanted: usize,
    /// The ring's target replicas: `copies` nodes per partition.
    targets: Vec<NodeId>,
    copies: usize,
    ring: Fingerprint,
    members: BTreeMap<NodeId, Member>,
    said: BTreeMap<NodeId, Said>,
    partitions: Vec<Known>,
    /// Members that hold data, but whose states have not arrived.
    unknown: Vec<NodeId>,
    is_mixed: bool,
    /// A peer that is not in the membership map yet has reported this node's earlier states.
    awaits_others: bool,
    losses: losses::Losses,
}

impl ReplicaStates {
    /// A view in which no node holds any data.
    #[must_use]
    pub fn new(own: NodeId, partitions: u16, wanted: u8) -> Self {
        Self {
            own,
            version_max: u32::MAX,
            finalized_version: u32::MAX,
            wanted: usize::from(wanted),
            targets: Vec::new(),
            copies: 0,
            ring: Fingerprint::default(),
            members: BTreeMap::new(),
            said: BTreeMap::new(),
            partitions: vec![Known::default(); usize::from(partitions)],
            unknown: Vec::new(),
            is_mixed: false,
            awaits_others: false,
            losses: losses::Losses::default(),
        }
    }

    /// A view of a ring that has never changed: all its replicas are complete.
    #[must_use]
    pub fn settled(own: NodeId, ring: &Ring) -> Self {
        let wanted = u8::try_from(ring.wanted()).expect("copies are counted in a byte");
        let mut holdings = Self::new(own, ring.partitions(), wanted);
        holdings.take_ring(ring);
        let complete = Member { silent: Some(State::Whole), version: u32::MAX, ..Member::default() };
        holdings.members = ring.loads().map(|(member, _)| (member.node, complete)).collect();
        holdings.is_mixed = true;
        holdings
    }

    /// Applies a new ring. Returns whether this node's states changed.
    pub fn on_ring(&mut self, ring: &Ring, clocks: &mut Clocks<'_>) -> bool {
        self.take_ring(ring);
        self.look(clocks)
    }

    /// Resumes from the persisted states. Returns whether this node's states changed.
    pub fn resume(&mut self, map: &Membership, ring: &Ring, clocks: &mut Clocks<'_>) -> bool {
        self.take_ring(ring);
        self.on_map(map, clocks) | self.look(clocks)
    }

    /// Applies the first ring of a new cluster, whose replicas all start complete.
    pub fn found(&mut self, ring: &Ring, clocks: &mut Clocks<'_>) {
        self.take_ring(ring);
        if !self.said.contains_key(&self.own) {
            self.begin(true, clocks);
        }
        self.look(clocks);
    }

    fn take_ring(&mut self, ring: &Ring) {
        assert_eq!(usize::from(ring.partitions()), self.partitions.len(), "partitions are fixed for ever");
        self.targets = (0..ring.partitions()).flat_map(|partition| ring.owners(partition)).collect();
        if self.ring != ring.fingerprint() {
            self.partitions.iter_mut().for_each(|known| known.is_copied = false);
        }
        self.wanted = ring.wanted();
        self.copies = ring.copies();
        self.ring = ring.fingerprint();
    }

    /// Adopts a map and a ring without declaring any state: [`ReplicaStates::begin`] follows.
    pub fn take_up(&mut self, map: &Membership, ring: &Ring) {
        self.finalized_version = map.settings().finalized_version();
        self.members = self.members_of(map);
        self.take_ring(ring);
    }

    /// Applies a new membership map. Returns whether this node's states changed or were declared anew.
    pub fn on_map(&mut self, map: &Membership, clocks: &mut Clocks<'_>) -> bool {
        self.finalized_version = map.settings().finalized_version();
        let members = self.members_of(map);
        if members == self.members {
            return false;
        }
        let is_gone = |node: &NodeId| *node != self.own && !members.contains_key(node);
        let gone: Vec<NodeId> = self.said.keys().copied().filter(is_gone).collect();
        gone.into_iter().for_each(|node| self.drop_said(node));
        self.awaits_others &= !members.keys().any(|node| *node != self.own);
        let is_same = members.iter().map(Member::role).eq(self.members.iter().map(Member::role));
        self.members = members;
        // During a rebalance, each member announces a new digest every second. Only a sole member's states depend on
        // those.
        if is_same && self.has_fellows() {
            self.find_unknown();
            return false;
        }
        self.look(clocks)
    }

    fn members_of(&self, map: &Membership) -> BTreeMap<NodeId, Member> {
        let member = |node: NodeId, entry: &membership::Entry| {
            let announced = entry.announced();
            let version = announced.map(|announced| announced.version.min(self.version_max));
            let is_silent = version.is_some_and(|version| version < SAYS_SINCE_VERSION);
            let is_bootstrapping = announced.is_some_and(|announced| announced.holdings.pending > 0);
            Member {
                is_removed: entry.role() == Role::Removed,
                returned: entry.removed_at(node).unwrap_or(Clock::ZERO),
                silent: is_silent.then_some(if is_bootstrapping { State::Part } else { State::Whole }),
                digest: announced.map_or(0, |announced| announced.holdings.digest),
                announced: entry.announced_at().map_or(Clock::ZERO, |stamp| stamp.clock),
                incarnation: entry.incarnation_most(),
                version: version.unwrap_or(0),
                cores: announced.map_or(0, |announced| announced.cores),
            }
        };
        let mut members: BTreeMap<NodeId, Member> =
            map.iter().map(|(node, entry)| (node, member(node, entry))).collect();
        // The map may still have this node's announcement from before an upgrade.
        members.entry(self.own).and_modify(|member| {
            member.silent = None;
            member.version = self.version_max;
        });
        members
    }

    /// Declares this node's first states: complete if `is_whole`, else partial, for the partitions that the ring
    /// assigns to it.
    pub fn begin(&mut self, is_whole: bool, clocks: &mut Clocks<'_>) {
        assert!(!self.said.contains_key(&self.own), "this node declares its first states once");
        let state = if is_whole { State::Whole } else { State::Part };
        for partition in self.all() {
            if self.target_replicas(partition).contains(&self.own) {
                self.say(partition, state, clocks);
            }
        }
        for partition in self.all() {
            self.partitions[usize::from(partition)].counted = self.counted(partition);
        }
    }

    /// Records that a peer knows states that this node has declared and lost. So other members exist, though the map
    /// may lack them, and this node does not declare itself complete until it has heard of them.
    pub fn expect_others(&mut self) {
        self.awaits_others =
            !self.members.keys().any(|node| *node != self.own) && !mutated(Mutation::EmptyNodeIsOnlyReplica);
    }

    /// Applies a core's finding, made while the partition had the fingerprint `mark`. Returns whether it was accepted.
    pub fn on_finding(
        &mut self,
        (partition, mark): (PartitionId, Fingerprint),
        finding: Finding,
        incarnation: u16,
        clocks: &mut Clocks<'_>,
    ) -> bool {
        let state = self.own_state(partition);
        let is_target_replica = self.target_replicas(partition).contains(&self.own);
        let row = self.row(partition);
        let is_same = row.standing.mark == mark;
        let next = match finding {
            Finding::Found if state == State::None => State::Part,
            Finding::Whole
                if state == State::Part && is_target_replica && is_same && self.may_be_complete(partition, &row) =>
            {
                self.detect_loss(partition, &row);
                State::Whole
            }
            Finding::Copied if state.is_any() && !is_target_replica && is_same => {
                self.partitions[usize::from(partition)].is_copied = true;
                return true;
            }
            Finding::Released if state.is_any() && !is_target_replica && is_same && row.standing.can_take_over => {
                State::None
            }
            _ => return false,
        };
        if next == State::None {
            self.note_lost(partition, incarnation);
        }
        self.say(partition, next, clocks);
        self.look_at(partition, clocks);
        true
    }

    /// Whether a replica that has caught up with enough others may become complete. If too few complete replicas serve,
    /// this node must know every member's current states. Removed members may be lost for good, so they are awaited
    /// only if no other replica is complete: otherwise one that returns with its old map would serve the partition too.
    fn may_be_complete(&self, partition: PartitionId, row: &Row) -> bool {
        let others = self.counted(partition).iter().filter(|node| **node != self.own).count();
        let is_known = |node| {
            others > 0 && self.members.get(&node).is_some_and(|member| member.is_removed)
                || self.said_of(partition, node).is_some_and(State::is_any)
        };
        let are_known = others >= enough(row.seats.len()) || self.behind().all(|(node, ..)| is_known(node));
        !row.standing.waits_for_seat && (are_known || mutated(Mutation::UnheardHasNothing))
    }

    /// Records that this node may have lost the dots that it assigned up to `incarnation`.
    fn note_lost(&mut self, partition: PartitionId, incarnation: u16) {
        let lost_by = &mut self.partitions[usize::from(partition)].lost_by;
        *lost_by = incarnation.max(*lost_by);
    }

    /// This node's state for a partition.
    #[must_use]
    pub fn own_state(&self, partition: PartitionId) -> State {
        if let Some(state) = self.said_of(partition, self.own) {
            return state;
        }
        match self.silent_state(self.own) {
            Some(state) if self.target_replicas(partition).contains(&self.own) => state,
            _ => State::default(),
        }
    }

    /// The summary of this node's states for the membership map.
    #[must_use]
    pub fn summary(&self) -> membership::ReplicaSummary {
        let mut summary = membership::ReplicaSummary::default();
        for partition in self.all() {
            let is_target_replica = self.target_replicas(partition).contains(&self.own);
            match self.own_state(partition) {
                State::None => {}
                State::Part if is_target_replica => summary.pending += 1,
                State::Whole if is_target_replica => summary.active += 1,
                State::Part | State::Whole if self.partitions[usize::from(partition)].is_copied => {}
                State::Part | State::Whole => summary.draining += 1,
            }
        }
        summary.digest = self.said.get(&self.own).map_or(0, |said| said.digest);
        summary
    }

    /// The members whose announced digest is ahead of the states known here, each with the epoch and newest clock that
    /// are known.
    pub fn behind(&self) -> impl Iterator<Item = (NodeId, Clock, Clock)> {
        let said = |node: &NodeId| self.said.get(node).copied();
        self.members.iter().filter(|(node, _)| **node != self.own).filter_map(move |(node, member)| {
            let known = said(node).map_or(0, |said| said.digest);
            let from = self.known_of(*node);
            // A node's states spread faster than its announced digest.
            let is_older = member.digest != known && from.1 <= member.announced;
            (member.silent.is_none() && is_older).then_some((*node, from.0, from.1))
        })
    }

    /// The epoch and the newest clock of a node's states, as known here.
    pub(crate) fn known_of(&self, node: NodeId) -> (Clock, Clock) {
        self.said.get(&node).map_or((Clock::ZERO, Clock::ZERO), |said| (said.epoch, said.newest))
    }

    /// The number of partitions; 0 if no node stores data.
    #[must_use]
    pub fn partitions(&self) -> u16 {
        self.all().end
    }

    /// The replication factor.
    #[must_use]
    pub fn wanted(&self) -> usize {
        self.wanted
    }

    /// Every node that may hold hints: all members that are not forgotten. Even one that has declared no data may be
    /// cut off by a network partition, accept a client's write, and keep it as a hint.
    pub fn keepers(&self) -> impl Iterator<Item = NodeId> + Clone {
        self.members.keys().copied().filter(|node| *node != self.own).chain([self.own])
    }

    /// All partitions.
    fn all(&self) -> std::ops::Range<PartitionId> {
        0..PartitionId::try_from(self.partitions.len()).expect("at most 2^14 partitions")
    }

    /// The target replicas of a partition, in the ring's order of preference.
    #[must_use]
    pub fn target_replicas(&self, partition: PartitionId) -> &[NodeId] {
        let start = usize::from(partition) * self.copies;
        &self.targets[start..start + self.copies]
    }

    /// A node's declared state for a partition; `None` if it has no valid one.
    fn said_of(&self, partition: PartitionId, node: NodeId) -> Option<State> {
        let holders = &self.partitions[usize::from(partition)].holders;
        holders.iter().find(|holder| holder.node == node).map(|holder| holder.state)
    }

    /// Declares this node's state for a partition.
    fn say(&mut self, partition: PartitionId, state: State, clocks: &mut Clocks<'_>) {
        if !self.said.contains_key(&self.own) {
            let epoch = clocks.stamp();
            self.said.insert(self.own, Said { epoch, newest: epoch, digest: 0 });
        }
        clocks.clock.observe(losses::mark_clock(self.own_epoch()));
        let since = clocks.stamp();
        self.put(partition, Holder { node: self.own, state, since });
    }

    /// Stores a node's state, which must be newer than the stored one.
    fn put(&mut self, partition: PartitionId, new: Holder) {
        let said = self.said.get_mut(&new.node).expect("the reporting node is known");
        let holders = &mut self.partitions[usize::from(partition)].holders;
        match holders.binary_search_by_key(&new.node, |holder| holder.node) {
            Ok(index) => {
                assert!(holders[index].since < new.since, "of two words of a node the later one is in force");
                said.digest = said.digest.wrapping_sub(digest_of(said.epoch, partition, &holders[index]));
                holders[index] = new;
            }
            Err(index) => holders.insert(index, new),
        }
        said.digest = said.digest.wrapping_add(digest_of(said.epoch, partition, &new));
        said.newest = said.newest.max(new.since);
    }

    /// Merges a node's states, received from it or relayed by a peer. Returns whether any were new.
    pub fn on_saying(&mut self, saying: &Saying<'_>, clocks: &mut Clocks<'_>) -> bool {
        let node = saying.node();
        clocks.clock.observe(saying.newest());
        if node == self.own || !self.members.contains_key(&node) {
            return false;
        }
        let before = self.said.get(&node).copied();
        if before.is_some_and(|known| known.epoch > saying.epoch()) {
            return false;
        }
        if before.is_none_or(|known| known.epoch < saying.epoch()) {
            self.drop_said(node);
            let epoch = saying.epoch();
            self.said.insert(node, Said { epoch, newest: epoch, digest: 0 });
        }
        let mut touched = Vec::new();
        for (partition, state, since) in saying.iter() {
            let holders = &self.partitions[usize::from(partition)].holders;
            let known = holders.iter().find(|holder| holder.node == node);
            if known.is_none_or(|known| known.since < since) {
                self.put(partition, Holder { node, state, since });
                touched.push(partition);
            }
        }
        let is_news = self.said.get(&node).copied() != before;
        if before.is_none_or(|known| known.epoch < saying.epoch()) {
            self.look(clocks);
        } else {
            touched.into_iter().for_each(|partition| self.look_at(partition, clocks));
        }
        is_news
    }

    /// Discards all states of a node.
    fn drop_said(&mut self, node: NodeId) {
        self.said.remove(&node);
        for known in &mut self.partitions {
            known.holders.retain(|holder| holder.node != node);
        }
    }

    /// Reconciles this node's states with the ring, the map and the other nodes' states. Returns whether they changed.
    fn look(&mut self, clocks: &mut Clocks<'_>) -> bool {
        self.is_mixed = self.members.values().any(Member::is_silent);
        self.find_unknown();
        let before = self.said.get(&self.own).copied();
        let returned = self.members.get(&self.own).map_or(Clock::ZERO, |member| member.returned);
        if before.is_some_and(|said| said.epoch < returned) && !mutated(Mutation::ReturnedCountsAtOnce) {
            // The removal may bear a clock that was far ahead. An epoch below it would be void again at the next
            // evaluation.
            clocks.clock.observe(returned);
            self.begin_anew(clocks, |_| false);
        }
        self.all().for_each(|partition| self.look_at(partition, clocks));
        self.mark_first_replicas(clocks);
        self.said.get(&self.own).copied() != before
    }

    fn find_unknown(&mut self) {
        let unknown = self.members.iter().filter(|(node, member)| {
            **node != self.own && member.silent.is_none() && member.digest != 0 && !self.said.contains_key(node)
        });
        self.unknown = unknown.map(|(node, _)| *node).collect();
    }

    fn look_at(&mut self, partition: PartitionId, clocks: &mut Clocks<'_>) {
        loop {
            let own = self.own;
            let state = self.own_state(partition);
            let is_target_replica = self.target_replicas(partition).contains(&own);
            let counted = self.counted(partition);
            let before = &self.partitions[usize::from(partition)].counted;
            let is_serving = counted.contains(&own);
            let is_new = is_serving && !before.contains(&own);
            let next = match state {
                State::None if is_target_replica => State::Part,
                State::Part if is_target_replica && self.is_only_holder(partition) => State::Whole,
                // Otherwise it could be promoted later without the data that outgoing holders handed only to the target
                // replicas.
                State::Whole if !is_target_replica && !is_serving && !mutated(Mutation::SpareStaysWhole) => State::Part,
                State::Whole
                    if is_new && !self.is_next(partition, &counted) && !mutated(Mutation::MovesUpUncompared) =>
                {
                    State::Part
                }
                _ => {
                    self.partitions[usize::from(partition)].counted = counted;
                    return;
                }
            };
            if state == State::None {
                // It may have been a fallback for the partition, and dropped the writes to which it assigned dots.
                let stamped_as = self.members.get(&self.own).map_or(0, |member| member.incarnation);
                self.note_lost(partition, stamped_as);
            }
            if state == State::Whole {
                // A demoted replica bootstraps against the current serving replicas.
                self.partitions[usize::from(partition)].counted = counted;
            }
            self.say(partition, next, clocks);
        }
    }

    /// Whether this node, newly among the `counted`, has all data of the replicas that it replaces. They must have
    /// handed off. All target replicas were complete then, so one that no longer is may have served in between.
    fn is_next(&self, partition: PartitionId, counted: &Nodes) -> bool {
        let is_whole = |target_replica: &NodeId| {
            counted.contains(target_replica) || self.said_of(partition, *target_replica) == Some(State::Whole)
        };
        let mut gone = self.partitions[usize::from(partition)].counted.iter().filter(|node| !counted.contains(node));
        gone.all(|node| self.has_handed_over(partition, *node) && self.target_replicas(partition).iter().all(is_whole))
    }

    /// Whether a node has declared that it dropped the partition, which implies that all target replicas have its data.
    fn has_handed_over(&self, partition: PartitionId, node: NodeId) -> bool {
        self.said_of(partition, node) == Some(State::None)
    }

    /// Whether a node holds a partition of which it is no target replica, as far as its states are known here.
    pub(crate) fn is_handing_off(&self, node: NodeId) -> bool {
        let holds = |partition: &PartitionId| self.said_of(*partition, node).is_some_and(State::is_any);
        self.all().filter(holds).any(|partition| !self.target_replicas(partition).contains(&node))
    }

    /// The number of partitions for which `node` may have the only reachable data: its states are unknown, or fewer
    /// other complete replicas are up than `needed_without` asks for.
    #[must_use]
    pub fn only_at(&self, node: NodeId, is_up: impl Fn(NodeId) -> bool) -> usize {
        let is_silent = self.members.get(&node).is_some_and(|member| member.silent.is_some());
        if is_silent || self.behind().any(|(behind, ..)| behind == node) {
            return self.partitions.len();
        }
        let holds = |partition: &PartitionId| self.said_of(*partition, node).is_some_and(State::is_any);
        let is_elsewhere = |partition| {
            let others = self.counted(partition).iter().filter(|other| **other != node && is_up(**other)).count();
            others >= self.needed_without(partition, node)
        };
        self.all().filter(holds).filter(|partition| !is_elsewhere(*partition)).count()
    }

    /// Whether no other node could hold any data of a partition.
    fn is_only_holder(&self, partition: PartitionId) -> bool {
        let holders = &self.partitions[usize::from(partition)].holders;
        let holds = |holder: &Holder| holder.node != self.own && holder.state.is_any();
        !self.awaits_others && !self.has_fellows() && !holders.iter().any(holds) && self.behind().next().is_none()
    }

    /// Whether there is another member that was not removed.
    fn has_fellows(&self) -> bool {
        self.members.iter().any(|(node, member)| *node != self.own && !member.is_removed)
    }

    /// The state assumed for a node on protocol version 1, for the partitions that the ring assigns to it.
    fn silent_state(&self, node: NodeId) -> Option<State> {
        self.members.get(&node).filter(|member| !member.is_removed).and_then(|member| member.silent)
    }

    /// The complete serving replicas, in the order in which they became complete.
    fn counted(&self, partition: PartitionId) -> Nodes {
        let holders = self.partitions[usize::from(partition)].holders.iter();
        let counts = |holder: &&Holder| {
            let member = self.members.get(&holder.node).copied().unwrap_or_default();
            let is_member = holder.node == self.own || self.members.contains_key(&holder.node);
            let is_valid = self.said.get(&holder.node).is_some_and(|said| said.epoch >= member.returned)
                || mutated(Mutation::ReturnedCountsAtOnce);
            holder.state == State::Whole && is_member && !member.is_removed && member.silent.is_none() && is_valid
        };
        let mut complete: SmallVec<[(Clock, NodeId); 4]> =
            holders.filter(counts).map(|of| (of.since, of.node)).collect();
        let silent = self
            .target_replicas(partition)
            .iter()
            .filter(|target_replica| self.silent_state(**target_replica) == Some(State::Whole));
        complete.extend(silent.map(|target_replica| (Clock::ZERO, *target_replica)));
        if mutated(Mutation::HeirsCountFirst) {
            let targets = self.target_replicas(partition);
            complete.sort_unstable_by_key(|(since, node)| (!targets.contains(node), *since, *node));
        } else {
            complete.sort_unstable();
        }
        complete.into_iter().take(self.wanted).map(|(_, node)| node).collect()
    }
}

impl State {
    /// Whether the replica is partial or complete.
    #[must_use]
    pub const fn is_any(self) -> bool {
        !matches!(self, Self::None)
    }
}

fn digest_of(epoch: Clock, partition: PartitionId, holder: &Holder) -> u64 {
    let mut hasher = SipHasher13::new_with_keys(MARK_KEY.0, MARK_KEY.1);
    hasher.write_u64(epoch.raw());
    hasher.write_u64(holder.since.raw());
    hasher.write_u32(u32::from(partition) << 8 | holder.state as u32);
    hasher.finish()
}
