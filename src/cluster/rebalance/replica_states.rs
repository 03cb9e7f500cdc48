//! Who holds what: what every node says to have of each partition, and who counts by that.
//!
//! The ring says who *shall* own a partition, its heirs. It does not say who has the data. So each node keeps one state per
//! partition, stores it, and tells it to the others; nobody else writes it, so there is nothing to agree on.
//!
//! ```text
//!  none ──▶ part ──▶ whole ──▶ none
//!   │        │         │         └ all heirs have promised to keep everything (custody)
//!   │        │         └ compared with enough of those that count (custody)
//!   │        └ an heir now, or data was found here
//!   └ nothing is here
//! ```
//!
//! *Seats* are the nodes that count for a partition: as many as copies are wanted, those that have been whole for the longest time.
//! Where fewer are whole, heirs fill the other seats: they take writes, and their "absent" says nothing. So new heirs wait behind
//! old holders, and move up when one of these has handed over. *Guests* have no seat. Those that are whole, *successors*, are sent what is
//! written nevertheless.
//!
//! While some member of protocol version 1 is left, which says nothing of what it holds, it is taken to be whole of what the ring
//! gives it. That is the counting of that version.
//!
//! Invariant: whoever takes a seat has everything that the one had who left it, or it is compared again first. Only this node's
//! own states are changed here; those of others come from them.

mod codec;
mod row;
#[cfg(test)]
mod tests;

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

/// The first version of the protocol whose nodes say what they hold.
pub const SAYS_SINCE_VERSION: u32 = 2;
/// Nodes know that versions end since this version of the protocol.
pub const ENDS_SINCE_VERSION: u32 = 3;
/// Nodes agree on what a FLUSHALL deletes since this version of the protocol.
pub const FLUSHES_SINCE_VERSION: u32 = 4;
/// Nodes promise keys to commands that change them by what they were since this version of the protocol.
pub const CLAIMS_SINCE_VERSION: u32 = 5;
/// Nodes pass on published messages since this version of the protocol.
pub const MESSAGES_SINCE_VERSION: u32 = 5;
/// Nodes show a key of another database than 0 as such since this version of the protocol.
pub const DATABASES_SINCE_VERSION: u32 = 5;
/// Nodes answer bundles of questions since this version of the protocol.
pub const BUNDLES_SINCE_VERSION: u32 = 6;
/// Replicas report the versions that a write does not replace since this version of the protocol.
pub const CONFLICTS_SINCE_VERSION: u32 = 7;
/// Nodes send health reports since this version of the protocol.
pub const HEALTH_SINCE_VERSION: u32 = 7;
/// "annulus: " and "holdings"; only for telling lists apart.
const MARK_KEY: (u64, u64) = (0x616e_6e75_6c75_733a, 0x686f_6c64_696e_6773);

/// Nodes of one partition.
pub type Nodes = SmallVec<[NodeId; 4]>;

/// What a node has of a partition.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum State {
    /// Nothing.
    #[default]
    None,
    /// It may lack something: its "absent" counts for nothing.
    Part,
    /// It was compared with enough others.
    Whole,
}

/// What a core has found out of a partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Finding {
    /// Something of it is here, though this node says to have nothing.
    Found,
    /// This node has everything that enough of those have that count.
    Whole,
    /// All heirs have promised to keep everything that this node has.
    Released,
    /// All heirs have what this node had, and are fewer than copies are wanted: it keeps its copy, and may be stopped.
    Copied,
}

/// The time by which states are said: above everything that this node has heard, whatever its wall clock shows.
#[derive(Debug)]
pub struct Clocks<'a> {
    /// What stamps this node's part of the membership map, too.
    pub clock: &'a mut HybridClock,
    /// The wall clock.
    pub unix_ms: u64,
}

impl Clocks<'_> {
    fn stamp(&mut self) -> Clock {
        self.clock.stamp(self.unix_ms, Clock::ZERO)
    }
}

/// One node's word on one partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Holder {
    node: NodeId,
    state: State,
    since: Clock,
}

/// What is known of one partition.
#[derive(Debug, Clone, Default)]
struct Known {
    /// By node. Those that have handed everything over among them: that is another thing than never having said anything.
    /// Three old and three new owners need no allocation.
    holders: SmallVec<[Holder; 6]>,
    /// Who was whole and had a seat when that was looked at last.
    counted: Nodes,
    /// The incarnation under which this node gave its copy up last, or got one: its stamps of before are forgotten (rule S4).
    lost_by: u16,
    /// See [`Finding::Copied`].
    is_copied: bool,
}

/// What a node has said, all in all.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Said {
    /// When it began to speak: after it lost its disk, and after it was removed, it begins anew, and what it said before is void.
    epoch: Clock,
    newest: Clock,
    digest: u64,
}

/// What the membership map says of a node, as far as its holdings depend on that.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct Member {
    is_removed: bool,
    /// What it said before it was removed last does not count.
    returned: Clock,
    /// It speaks version 1: what it is taken to have of what the ring gives it.
    silent: Option<State>,
    /// The digest that it has announced, and when.
    digest: u64,
    announced: Clock,
    /// Its greatest incarnation.
    incarnation: u16,
    /// The version of the protocol that it has announced; 0 before it has.
    version: u32,
    /// How many cores it has announced; 0 before it has.
    cores: u16,
}

impl Member {
    /// What decides whether a node counts.
    fn role((node, member): (&NodeId, &Self)) -> (NodeId, bool, Clock, Option<State>) {
        (*node, member.is_removed, member.returned, member.silent)
    }

    /// Whether it is there, and says nothing of what it holds.
    fn is_silent(&self) -> bool {
        self.silent.is_some() && !self.is_removed
    }
}

/// See the module.
#[derive(Debug, Clone)]
pub struct ReplicaStates {
    own: NodeId,
    /// Copies that are wanted.
    wanted: usize,
    /// Who shall own each partition, by the ring: so many nodes for each.
    heirs: Vec<NodeId>,
    copies: usize,
    ring: Fingerprint,
    members: BTreeMap<NodeId, Member>,
    said: BTreeMap<NodeId, Said>,
    partitions: Vec<Known>,
    /// Members that hold something and have not told what.
    unknown: Vec<NodeId>,
    is_mixed: bool,
    /// Somebody has told this node of itself, whom its map does not have yet.
    awaits_others: bool,
}

impl ReplicaStates {
    /// Nobody holds anything.
    #[must_use]
    pub fn new(own: NodeId, partitions: u16, wanted: u8) -> Self {
        Self {
            own,
            wanted: usize::from(wanted),
            heirs: Vec::new(),
            copies: 0,
            ring: Fingerprint::default(),
            members: BTreeMap::new(),
            said: BTreeMap::new(),
            partitions: vec![Known::default(); usize::from(partitions)],
            unknown: Vec::new(),
            is_mixed: false,
            awaits_others: false,
        }
    }

    /// As if the ring had never changed: its owners have everything.
    #[must_use]
    pub fn settled(own: NodeId, ring: &Ring) -> Self {
        let wanted = u8::try_from(ring.wanted()).expect("copies are counted in a byte");
        let mut holdings = Self::new(own, ring.partitions(), wanted);
        holdings.take_ring(ring);
        let whole = Member { silent: Some(State::Whole), version: u32::MAX, ..Member::default() };
        holdings.members = ring.loads().map(|(member, _)| (member.node, whole)).collect();
        holdings.is_mixed = true;
        holdings
    }

    /// Another ring is in force.
    pub fn on_ring(&mut self, ring: &Ring, clocks: &mut Clocks<'_>) -> bool {
        self.take_ring(ring);
        self.look(clocks)
    }

    /// Goes on with what was stored. True when this node says something else now.
    pub fn resume(&mut self, map: &Membership, ring: &Ring, clocks: &mut Clocks<'_>) -> bool {
        self.take_ring(ring);
        self.on_map(map, clocks) | self.look(clocks)
    }

    /// This is the first ring of a new cluster: nobody has anything that its owners lack.
    pub fn found(&mut self, ring: &Ring, clocks: &mut Clocks<'_>) {
        self.take_ring(ring);
        if !self.said.contains_key(&self.own) {
            self.begin(true, clocks);
        }
        self.look(clocks);
    }

    fn take_ring(&mut self, ring: &Ring) {
        assert_eq!(usize::from(ring.partitions()), self.partitions.len(), "partitions are fixed for ever");
        self.heirs = (0..ring.partitions()).flat_map(|partition| ring.owners(partition)).collect();
        if self.ring != ring.fingerprint() {
            self.partitions.iter_mut().for_each(|known| known.is_copied = false);
        }
        (self.copies, self.ring) = (ring.copies(), ring.fingerprint());
    }

    /// Takes note of a map and a ring, and says nothing: [`ReplicaStates::begin`] follows.
    pub fn take_up(&mut self, map: &Membership, ring: &Ring) {
        self.members = self.members_of(map);
        self.take_ring(ring);
    }

    /// The membership map is another one. True when this node holds something else now, or says so anew.
    pub fn on_map(&mut self, map: &Membership, clocks: &mut Clocks<'_>) -> bool {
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
        // While partitions move, each member announces another digest every second. Only a node that is alone depends on those.
        if is_same && self.has_fellows() {
            self.find_unknown();
            return false;
        }
        self.look(clocks)
    }

    fn members_of(&self, map: &Membership) -> BTreeMap<NodeId, Member> {
        let member = |node: NodeId, entry: &membership::Entry| {
            let announced = entry.announced();
            let is_silent = announced.is_some_and(|announced| announced.version < SAYS_SINCE_VERSION);
            let is_bootstrapping = announced.is_some_and(|announced| announced.holdings.pending > 0);
            Member {
                is_removed: entry.role() == Role::Removed,
                returned: entry.removed_at(node).unwrap_or(Clock::ZERO),
                silent: is_silent.then_some(if is_bootstrapping { State::Part } else { State::Whole }),
                digest: announced.map_or(0, |announced| announced.holdings.digest),
                announced: entry.announced_at().map_or(Clock::ZERO, |stamp| stamp.clock),
                incarnation: entry.incarnation_most(),
                version: announced.map_or(0, |announced| announced.version),
                cores: announced.map_or(0, |announced| announced.cores),
            }
        };
        let mut members: BTreeMap<NodeId, Member> =
            map.iter().map(|(node, entry)| (node, member(node, entry))).collect();
        // The map may still have what this node announced before it was upgraded.
        members.entry(self.own).and_modify(|member| {
            (member.silent, member.version) = (None, u32::MAX);
        });
        members
    }

    /// This node comes back with what `is_whole` says of the partitions that the ring gives it, and has never said so.
    pub fn begin(&mut self, is_whole: bool, clocks: &mut Clocks<'_>) {
        assert!(!self.said.contains_key(&self.own), "what this node said before is in force");
        let state = if is_whole { State::Whole } else { State::Part };
        for partition in self.all() {
            if self.heirs(partition).contains(&self.own) {
                self.say(partition, state, clocks);
            }
        }
        for partition in self.all() {
            self.partitions[usize::from(partition)].counted = self.counted(partition);
        }
    }

    /// Somebody else knows what this node has said and forgotten. So it is not alone, though its map may have nobody else yet: it does not
    /// take itself for whole before it has heard of them.
    pub fn expect_others(&mut self) {
        self.awaits_others =
            !self.members.keys().any(|node| *node != self.own) && !mutated(Mutation::EmptyNodeIsOnlyReplica);
    }

    /// This node may have lost some of what it had.
    pub fn on_loss(&mut self, clocks: &mut Clocks<'_>) -> bool {
        if mutated(Mutation::LossForgotten) {
            return false;
        }
        self.begin_anew(clocks);
        self.look(clocks);
        true
    }

    /// Nothing that this node has said before is in force; what it has may lack something.
    fn begin_anew(&mut self, clocks: &mut Clocks<'_>) {
        let held: Vec<PartitionId> =
            self.all().filter(|partition| self.said_of(*partition, self.own).is_some_and(State::is_any)).collect();
        self.drop_said(self.own);
        let epoch = clocks.stamp();
        self.said.insert(self.own, Said { epoch, newest: epoch, digest: 0 });
        held.into_iter().for_each(|partition| self.say(partition, State::Part, clocks));
    }

    /// A core has found something out, by a view in which the partition had this mark. True when it was taken.
    pub fn on_finding(
        &mut self,
        (partition, mark): (PartitionId, Fingerprint),
        finding: Finding,
        incarnation: u16,
        clocks: &mut Clocks<'_>,
    ) -> bool {
        let (state, is_target_replica) = (self.own_state(partition), self.heirs(partition).contains(&self.own));
        let row = self.row(partition);
        let is_same = row.standing.mark == mark;
        let next = match finding {
            Finding::Found if state == State::None => State::Part,
            Finding::Whole
                if state == State::Part && is_target_replica && is_same && self.may_be_complete(partition, &row) =>
            {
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

    /// Whether whoever was compared with enough others is whole. Where too few count, this node must have heard what every member has by
    /// now. Removed ones may have burnt, and are waited for only where nobody counts: else one that returns with its old map would take
    /// the partition for its own as well.
    fn may_be_complete(&self, partition: PartitionId, row: &Row) -> bool {
        let others = self.counted(partition).iter().filter(|node| **node != self.own).count();
        let is_known = |node| {
            others > 0 && self.members.get(&node).is_some_and(|member| member.is_removed)
                || self.said_of(partition, node).is_some_and(State::is_any)
        };
        let are_known = others >= enough(row.seats.len()) || self.behind().all(|(node, ..)| is_known(node));
        !row.standing.waits_for_seat && (are_known || mutated(Mutation::UnheardHasNothing))
    }

    /// What this node stamped up to an incarnation it may have forgotten.
    fn note_lost(&mut self, partition: PartitionId, incarnation: u16) {
        let lost_by = &mut self.partitions[usize::from(partition)].lost_by;
        *lost_by = incarnation.max(*lost_by);
    }

    /// What this node has of a partition.
    #[must_use]
    pub fn own_state(&self, partition: PartitionId) -> State {
        let as_settled = || self.silent_state(self.own).filter(|_| self.heirs(partition).contains(&self.own));
        self.said_of(partition, self.own).or_else(as_settled).unwrap_or_default()
    }

    /// In short, for the membership map.
    #[must_use]
    pub fn summary(&self) -> membership::ReplicaSummary {
        let mut summary = membership::ReplicaSummary::default();
        for partition in self.all() {
            let is_target_replica = self.heirs(partition).contains(&self.own);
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

    /// Members that have announced to hold something else than is known, and from when on what they have said is not known.
    pub fn behind(&self) -> impl Iterator<Item = (NodeId, Clock, Clock)> {
        let said = |node: &NodeId| self.said.get(node).copied();
        self.members.iter().filter(|(node, _)| **node != self.own).filter_map(move |(node, member)| {
            let known = said(node).map_or(0, |said| said.digest);
            let from = self.known_of(*node);
            // What a node says travels faster than what it announces.
            let is_older = member.digest != known && from.1 <= member.announced;
            (member.silent.is_none() && is_older).then_some((*node, from.0, from.1))
        })
    }

    /// When a node began to speak, and its newest word, as far as known here.
    pub(crate) fn known_of(&self, node: NodeId) -> (Clock, Clock) {
        self.said.get(&node).map_or((Clock::ZERO, Clock::ZERO), |said| (said.epoch, said.newest))
    }

    /// How many partitions there are; 0 where nobody keeps data.
    #[must_use]
    pub fn partitions(&self) -> u16 {
        self.all().end
    }

    /// Copies that are wanted of each partition.
    #[must_use]
    pub fn wanted(&self) -> usize {
        self.wanted
    }

    /// Whether some member speaks version 1.
    #[must_use]
    pub fn is_mixed(&self) -> bool {
        self.is_mixed
    }

    /// Whether every member knows that versions end.
    #[must_use]
    pub fn knows_ends(&self) -> bool {
        self.all_speak(ENDS_SINCE_VERSION)
    }

    /// Whether every member can promise a key.
    #[must_use]
    pub fn knows_claims(&self) -> bool {
        self.all_speak(CLAIMS_SINCE_VERSION)
    }

    /// Whether every member follows the rules of protocol version 7 about conflicting writes.
    #[must_use]
    pub fn knows_conflicts(&self) -> bool {
        self.all_speak(CONFLICTS_SINCE_VERSION)
    }

    /// The members that answer bundles of questions, ascending, and how many cores each has.
    pub(crate) fn cores_for_digests(&self) -> impl Iterator<Item = (NodeId, u16)> {
        let answers = |(_, member): &(&NodeId, &Member)| member.version >= BUNDLES_SINCE_VERSION && member.cores > 0;
        self.members.iter().filter(answers).map(|(node, member)| (*node, member.cores))
    }

    fn all_speak(&self, version: u32) -> bool {
        self.members.values().all(|member| member.version >= version || member.is_removed)
    }

    /// Every node that may keep hints: all that are not forgotten. One that has said that it holds nothing may be cut off, take a client's
    /// write, and keep it as a hint.
    pub fn keepers(&self) -> impl Iterator<Item = NodeId> + Clone {
        self.members.keys().copied().filter(|node| *node != self.own).chain([self.own])
    }

    /// One of these members.
    #[must_use]
    pub fn old_member(&self) -> Option<NodeId> {
        self.members.iter().find(|(_, member)| member.is_silent()).map(|(node, _)| *node)
    }

    /// All partitions.
    fn all(&self) -> std::ops::Range<PartitionId> {
        0..PartitionId::try_from(self.partitions.len()).expect("at most 2^14 partitions")
    }

    /// Who shall own a partition, the best first.
    #[must_use]
    pub fn heirs(&self, partition: PartitionId) -> &[NodeId] {
        let start = usize::from(partition) * self.copies;
        &self.heirs[start..start + self.copies]
    }

    /// What a node has said of a partition; `None` where it has said nothing that is in force.
    fn said_of(&self, partition: PartitionId, node: NodeId) -> Option<State> {
        let holders = &self.partitions[usize::from(partition)].holders;
        holders.iter().find(|holder| holder.node == node).map(|holder| holder.state)
    }

    /// This node says what it has of a partition.
    fn say(&mut self, partition: PartitionId, state: State, clocks: &mut Clocks<'_>) {
        if !self.said.contains_key(&self.own) {
            let epoch = clocks.stamp();
            self.said.insert(self.own, Said { epoch, newest: epoch, digest: 0 });
        }
        let since = clocks.stamp();
        self.put(partition, Holder { node: self.own, state, since });
    }

    /// Takes a node's word, which is newer than the one that is there.
    fn put(&mut self, partition: PartitionId, new: Holder) {
        let said = self.said.get_mut(&new.node).expect("whoever speaks has begun to");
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

    /// Takes what a node says, from itself or from another that has heard it. True when something of it is new.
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

    /// What a node has said is void.
    fn drop_said(&mut self, node: NodeId) {
        self.said.remove(&node);
        for known in &mut self.partitions {
            known.holders.retain(|holder| holder.node != node);
        }
    }

    /// Brings what this node says into line with the ring, the map and what others say. True when it says something else now.
    fn look(&mut self, clocks: &mut Clocks<'_>) -> bool {
        self.is_mixed = self.members.values().any(Member::is_silent);
        self.find_unknown();
        let before = self.said.get(&self.own).copied();
        let returned = self.members.get(&self.own).map_or(Clock::ZERO, |member| member.returned);
        if before.is_some_and(|said| said.epoch < returned) && !mutated(Mutation::ReturnedCountsAtOnce) {
            // The removal may bear a clock that was far ahead. An epoch below it would be void again at the next look.
            clocks.clock.observe(returned);
            self.begin_anew(clocks);
        }
        self.all().for_each(|partition| self.look_at(partition, clocks));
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
            let (own, state) = (self.own, self.own_state(partition));
            let is_target_replica = self.heirs(partition).contains(&own);
            let counted = self.counted(partition);
            let before = &self.partitions[usize::from(partition)].counted;
            let is_serving = counted.contains(&own);
            let is_new = is_serving && !before.contains(&own);
            let next = match state {
                State::None if is_target_replica => State::Part,
                State::Part if is_target_replica && self.is_only_holder(partition) => State::Whole,
                // It would move up later without what those that leave have given to the heirs only.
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
                // It may have stood in for owners of the partition, and forgotten what it stamped for them.
                let stamped_as = self.members.get(&self.own).map_or(0, |member| member.incarnation);
                self.note_lost(partition, stamped_as);
            }
            if state == State::Whole {
                // Whoever comes back is compared by what counts now.
                self.partitions[usize::from(partition)].counted = counted;
            }
            self.say(partition, next, clocks);
        }
    }

    /// Whether this node, which is among the `counted` from now on, has all that those had whose seat it takes. They must have handed
    /// over. All heirs were whole then: one that is not any more may have had the seat meanwhile.
    fn is_next(&self, partition: PartitionId, counted: &Nodes) -> bool {
        let is_whole = |target_replica: &NodeId| {
            counted.contains(target_replica) || self.said_of(partition, *target_replica) == Some(State::Whole)
        };
        let mut gone = self.partitions[usize::from(partition)].counted.iter().filter(|node| !counted.contains(node));
        gone.all(|node| self.has_handed_over(partition, *node) && self.heirs(partition).iter().all(is_whole))
    }

    /// Whether a node has said to have nothing any more, so that all heirs have what it had.
    fn has_handed_over(&self, partition: PartitionId, node: NodeId) -> bool {
        self.said_of(partition, node) == Some(State::None)
    }

    /// Of how many partitions a node may have what no other member has that answers: because none of them has the whole, or because
    /// it is not known what the node has.
    #[must_use]
    pub fn only_at(&self, node: NodeId, is_up: impl Fn(NodeId) -> bool) -> usize {
        let is_silent = self.members.get(&node).is_some_and(|member| member.silent.is_some());
        if is_silent || self.behind().any(|(behind, ..)| behind == node) {
            return self.partitions.len();
        }
        let holds = |partition: &PartitionId| self.said_of(*partition, node).is_some_and(State::is_any);
        let is_elsewhere = |partition| self.counted(partition).iter().any(|other| *other != node && is_up(*other));
        self.all().filter(holds).filter(|partition| !is_elsewhere(*partition)).count()
    }

    /// Whether nobody else is there who could have any of a partition.
    fn is_only_holder(&self, partition: PartitionId) -> bool {
        let holders = &self.partitions[usize::from(partition)].holders;
        let holds = |holder: &Holder| holder.node != self.own && holder.state.is_any();
        !self.awaits_others && !self.has_fellows() && !holders.iter().any(holds) && self.behind().next().is_none()
    }

    /// Whether another member is there that was not removed.
    fn has_fellows(&self) -> bool {
        self.members.iter().any(|(node, member)| *node != self.own && !member.is_removed)
    }

    /// What a node of version 1 is taken to have of a partition that the ring gives it.
    fn silent_state(&self, node: NodeId) -> Option<State> {
        self.members.get(&node).filter(|member| !member.is_removed).and_then(|member| member.silent)
    }

    /// Those that are whole and have a seat, the longest whole first.
    fn counted(&self, partition: PartitionId) -> Nodes {
        let holders = self.partitions[usize::from(partition)].holders.iter();
        let counts = |holder: &&Holder| {
            let member = self.members.get(&holder.node).copied().unwrap_or_default();
            let is_member = holder.node == self.own || self.members.contains_key(&holder.node);
            let is_valid = self.said.get(&holder.node).is_some_and(|said| said.epoch >= member.returned)
                || mutated(Mutation::ReturnedCountsAtOnce);
            holder.state == State::Whole && is_member && !member.is_removed && member.silent.is_none() && is_valid
        };
        let mut whole: SmallVec<[(Clock, NodeId); 4]> = holders.filter(counts).map(|of| (of.since, of.node)).collect();
        let silent = self
            .heirs(partition)
            .iter()
            .filter(|target_replica| self.silent_state(**target_replica) == Some(State::Whole));
        whole.extend(silent.map(|target_replica| (Clock::ZERO, *target_replica)));
        if mutated(Mutation::HeirsCountFirst) {
            let heirs = self.heirs(partition);
            whole.sort_unstable_by_key(|(since, node)| (!heirs.contains(node), *since, *node));
        } else {
            whole.sort_unstable();
        }
        whole.into_iter().take(self.wanted).map(|(_, node)| node).collect()
    }
}

impl State {
    /// Whether anything is there.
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
