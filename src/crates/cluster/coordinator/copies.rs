//! Replicates one write with a sloppy quorum (Dynamo, section 4.6): tracks which node stores which copy, and which node
//! is asked next.
//!
//! The coordinator sends the whole object to all replicas at once. Each replica has one *slot*. When a replica is down,
//! refuses or times out, the next healthy node of the preference list gets the slot's copy, with a hint for that
//! replica. When no such node is left, or at the deadline, the coordinator stores the hint itself. That hint does not
//! count for W, because the coordinator counts already. Under load, the coordinator does this earlier for acknowledged
//! writes. A copy without even a hint is left to anti-entropy.
//!
//! While all replicas are healthy, a write needs none of this, and takes the `fast_path`.
//!
//! Fallbacks are often nearer than the replica of another zone. So a write whose copies are all in one zone is not
//! acknowledged while a node of another zone may still reply in time, and fallbacks in other zones are asked first.
//!
//! During a rebalance, complete target replicas that do not serve yet (successors) get the object as an unacknowledged
//! repair; catch-up brings them any that are lost. While all serving replicas are complete, bootstrapping replicas are
//! sent nothing: the bootstrap brings the write in bulk, and otherwise every write during a rebalance would cost up to
//! twice as much.
//!
//! With stale routes, the coordinator may take a node for a serving replica although another became complete before it.
//! Strict reads do not count such a node, so PW must not. A reply with the coordinator's routes fingerprint proves that
//! its sender knows that it serves. A replica that replies with another fingerprint is sent a version read, whose reply
//! also shows that. The read is repeated after a while, since the replica may be the one that is behind.
//!
//! A replica may be up although its connection was lost. The coordinator then resends the copy until the client has its
//! reply. Otherwise two connections that break together would fail a write that has no fallback. A duplicate copy
//! changes nothing.
//!
//! Invariant: no node is asked for two slots; a slot's hint is always for that slot's replica.

mod fast_path;
mod partial_replicas;
mod timeouts;

use annulus_object::{Fullness, ObjectView};
use smallvec::SmallVec;

use self::fast_path::Acks;
pub(crate) use self::fast_path::Progress;
use self::partial_replicas::PartialReplicas;
pub(crate) use self::timeouts::Urgency;
use crate::base::feature::Feature;
use crate::base::ids::{Fingerprint, Home, NodeId, RequestId, StoreToken};
use crate::base::limits::carrying_us;
use crate::base::mutation::{Mutation, mutated};
use crate::base::slab::Handle;
use crate::coordinator::write_batches::{ACCEPT_BYTES_MAX, BatchedCopy, COPY_BYTES_MAX};
use crate::data_plane::effect::{Effect, Span};
use crate::data_plane::event::{Key, Quorum};
use crate::data_plane::event_context::EventContext;
use crate::data_plane::latency::Timing;
use crate::data_plane::message::{BatchEntry, EntryKind, Message, WRITE_KEY_AT, declared_bytes};
use crate::data_plane::quorum::{Keeping, Verdict, WriteTally};
use crate::paxos::acceptor::acceptor_positions;
use crate::placement::route::HealthyPartition;
use crate::replica::is_young;

/// The part of a store token that denotes this node's own copy.
pub(crate) const OWN_COPY: u8 = 0x40;
/// Combined with a slot number: a hint that this node stores in addition to its own copy.
const OWN_HINT: u8 = 0x80;
/// The round trip of a write is measured up to about 64 KiB.
const TIMED_CARRYING_US_MAX: u64 = 16_000;

/// Which replicas' replies count for PW, by their routes fingerprint.
#[derive(Debug, Default, Clone, Copy)]
enum Strictness {
    /// The write has no PW.
    #[default]
    None,
    /// Complete replicas with this fingerprint. One with another fingerprint counts once it confirms that it serves.
    Serving(Fingerprint),
    /// Only replicas with this fingerprint. Either the Paxos promises were given under it, or bootstrapping replicas
    /// count, and other routes may name a replica that this node does not ask.
    Fixed(Fingerprint),
}

/// The kind of a write, as far as it matters for its copies.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum WriteKind {
    /// A blind write of a value, which replaces all that its coordinator has.
    Overwrite,
    /// A Paxos accept.
    Accept,
    /// A delete, or a write with a context.
    Other,
}

/// The copies of a write.
#[derive(Debug, Default)]
pub(crate) struct Copies {
    partition: u16,
    hash: u128,
    pub(crate) key: Vec<u8>,
    pub(crate) object: Vec<u8>,
    quorum: Quorum,
    deadline_us: u64,
    started_us: u64,
    owners: SmallVec<[NodeId; 5]>,
    /// While this is set, the tally has only the quorum, and there are no due times.
    fast_path: Option<Acks>,
    tally: WriteTally,
    strictness: Strictness,
    is_overwrite: bool,
    partial: PartialReplicas,
    /// The write is a Paxos accept: only acceptors count, and they refuse it if they promised a higher ballot.
    is_claimed: bool,
    /// One of them has.
    is_preempted: bool,
    /// Nodes acknowledge the write before its commit.
    is_early: bool,
    /// Replicas up to this fullness must store their copies: see [`crate::data_plane::fullness`].
    admitted_fullness: Option<Fullness>,
    /// Per slot: when its latest request times out.
    due_us: SmallVec<[u64; 5]>,
    /// Bit sets of slots: those for which this node has tried to store a hint or needs none, and those whose hint is
    /// still being stored.
    own_hints: u32,
    open_hints: u32,
    /// The local copy is still being stored. The write must wait for the result, so that it sees a failure (rule S1).
    is_own_open: bool,
}

impl Copies {
    /// Whether enough nodes are up for the write's quorum. Sends nothing.
    pub(crate) fn is_possible(context: &EventContext<'_>, partition: u16, quorum: Quorum) -> bool {
        Self::is_enough(context, partition, quorum, |node| node == context.common.node || context.routes.is_up(node))
    }

    /// Whether enough nodes are up and have not timed out recently.
    pub(crate) fn is_likely(context: &EventContext<'_>, partition: u16, quorum: Quorum) -> bool {
        Self::is_enough(context, partition, quorum, |node| context.is_usable(node))
    }

    /// Whether the nodes that pass a test form the write's quorum.
    pub(crate) fn is_enough(
        context: &EventContext<'_>,
        partition: u16,
        quorum: Quorum,
        answers: impl Fn(NodeId) -> bool,
    ) -> bool {
        let list = context.preference_list(partition, quorum.n);
        let owners = list.owners.iter().filter(|owner| answers(**owner)).count();
        let all = owners + list.fallbacks().filter(|fallback| answers(*fallback)).count();
        let most = all.min(list.owners.len());
        let is_strict = || {
            let counted = counted_owners(context, partition, (list.owners.len(), quorum.pw));
            let owners = list.owners.iter().enumerate();
            let counted = owners.filter(|(slot, owner)| counted >> slot & 1 == 1 && answers(**owner)).count();
            counted >= usize::from(quorum.pw)
        };
        let is_enough = most >= usize::from(quorum.w.max(1)) && most >= usize::from(quorum.dw);
        is_enough && (quorum.pw == 0 || is_strict())
    }

    /// Begins the copies of the object that is composed in `object`. Nothing is sent yet. `healthy` is the partition, if
    /// it is healthy and has the quorum's number of replicas.
    #[inline(always)]
    pub(crate) fn begin(
        &mut self,
        context: &EventContext<'_>,
        key: &Key<'_>,
        (quorum, deadline_us): (Quorum, u64),
        kind: WriteKind,
        healthy: Option<HealthyPartition<'_>>,
    ) {
        let is_claimed = kind == WriteKind::Accept;
        self.is_overwrite = kind == WriteKind::Overwrite;
        let replicas = healthy.map_or_else(|| context.replicas(key.partition, quorum.n), |healthy| healthy.replicas);
        self.partition = key.partition;
        self.hash = key.hash;
        self.quorum = quorum;
        self.deadline_us = deadline_us;
        self.started_us = context.now.steady_us;
        self.key.clear();
        self.key.extend_from_slice(key.bytes);
        self.owners.clear();
        for replica in replicas {
            self.owners.push(*replica);
        }
        assert!(!self.object.is_empty(), "the object was composed");
        self.tally.start(self.owners.len(), quorum);
        self.strictness = Strictness::None;
        self.partial = PartialReplicas::of(context, key.partition, healthy);
        self.is_claimed = is_claimed;
        self.is_preempted = false;
        self.is_early = (quorum.dw == 0 || mutated(Mutation::EarlyAckIsDurable))
            && (!is_claimed || mutated(Mutation::AcceptAckedEarly))
            && context.policy(key.bytes).acks_early;
        match healthy {
            Some(healthy) if is_claimed && !mutated(Mutation::PromisesToOtherGuards) => {
                self.strictness = Strictness::Fixed(healthy.mark);
            }
            _ if is_claimed || quorum.pw > 0 => self.count_strictly(context, quorum.pw),
            _ => {}
        }
        self.admitted_fullness = context.admitted_fullness(key.partition, quorum);
        assert!(!self.is_storing(), "the write that had this place before has heard of its own copy (rule S1)");
        self.own_hints = 0;
    }

    /// Sends the object to all replicas.
    #[inline]
    pub(crate) fn start(&mut self, context: &mut EventContext<'_>, id: Handle, is_healthy: bool) {
        if self.may_take_fast_path(context, is_healthy) {
            self.begin_fast_path();
            self.store_own_copy(context, id, None);
            self.batch_copies(context, id, self.other_slots(context.common.node));
            if !is_healthy {
                self.tell_successors(context);
            }
        } else {
            self.start_general_path(context, id);
        }
    }

    pub(crate) fn key(&self) -> Key<'_> {
        Key { bytes: &self.key, partition: self.partition, hash: self.hash }
    }

    pub(crate) fn started_us(&self) -> u64 {
        self.started_us
    }

    #[inline(never)]
    fn start_general_path(&mut self, context: &mut EventContext<'_>, id: Handle) {
        self.fast_path = None;
        self.is_own_open = true;
        self.due_us.clear();
        let due_us = context.now.steady_us + context.common.limits.reroute_after_us + carrying_us(self.object.len());
        self.due_us.resize(self.owners.len(), due_us);
        let message = self.write_message(context, id, None);
        let mut batched_slots = 0_u32;
        for slot in 0..self.owners.len() {
            let owner = self.owners[slot];
            if owner == context.common.node {
                self.tally.ask(owner, slot, true);
                let home = Home::Owned(self.partition);
                let spans = self.spans(context, &message);
                context.store_object(self.own_token(context, id), home, self.hash, spans);
                if mutated(Mutation::AckBeforeStored) {
                    self.tally.answer(owner, Keeping::Durable);
                }
            } else if self.may_batch(context, owner) {
                self.tally.ask(owner, slot, true);
                context.batch_copy(owner, &self.batched_copy(context, id));
                batched_slots |= 1 << slot;
            } else if context.routes.is_up(owner) {
                self.tally.ask(owner, slot, true);
                self.send_to_replica(context, id, owner, &message);
            }
        }
        self.tell_successors(context);
        if !self.tally.was_asked(context.common.node) {
            self.stand_in_itself(context, id, &message);
        }
        assert!(self.tally.was_asked(context.common.node), "the coordinator stores its write (rule S4)");
        for slot in 0..self.owners.len() {
            let owner = self.owners[slot];
            if batched_slots >> slot & 1 == 1 {
                self.set_timeout(context, owner, slot);
                continue;
            }
            let is_missing = !self.tally.was_asked(owner)
                || context.is_avoided(owner)
                    && self.grace_until_us(context, slot, Urgency::ClientWaits) <= context.now.steady_us;
            if !is_missing {
                self.wait_for(context, id, owner, slot);
                continue;
            }
            self.due_us[slot] += context.common.latencies.distance_us(owner);
            if !self.is_stood_in_for(slot, owner) {
                self.stand_in(context, id, slot);
            }
        }
    }

    #[inline]
    fn may_batch(&self, context: &EventContext<'_>, replica: NodeId) -> bool {
        self.fits_batch() && context.takes_batches(replica) && self.is_admitted_at(context, replica)
    }

    #[inline]
    fn fits_batch(&self) -> bool {
        self.key.len() + self.object.len() <= if self.is_claimed { ACCEPT_BYTES_MAX } else { COPY_BYTES_MAX }
    }

    #[inline]
    fn batched_copy(&self, context: &EventContext<'_>, put: Handle) -> BatchedCopy<'_> {
        let kind = if self.is_claimed { EntryKind::Accept } else { EntryKind::Plain };
        self.batched_as(put, context.routes.standing(self.partition).mark, kind)
    }

    #[inline]
    fn batched_as(&self, put: Handle, mark: Fingerprint, kind: EntryKind) -> BatchedCopy<'_> {
        let entry = BatchEntry { key: self.key(), mark, kind, object: &self.object };
        BatchedCopy { put, entry, is_early: self.is_early, is_overwrite: self.is_overwrite }
    }

    #[inline]
    fn is_admitted_at(&self, context: &EventContext<'_>, replica: NodeId) -> bool {
        context.fullness_of(replica, self.partition) <= self.admitted_fullness || mutated(Mutation::FullMinorityGrows)
    }

    /// The token of this node's copy. Only a Paxos proposer can do without that copy (rule S1).
    fn own_token(&self, context: &EventContext<'_>, id: Handle) -> StoreToken {
        let is_needed = !self.is_claimed || self.is_admitted_at(context, context.common.node);
        let is_admitted = is_needed && context.routes.supports(Feature::FullnessReports);
        id.token(OWN_COPY).early_if(self.is_early).admitted_if(is_admitted)
    }

    /// Sends a replica the encoded write, or a copy that it may refuse.
    fn send_to_replica(&self, context: &mut EventContext<'_>, id: Handle, replica: NodeId, write: &Span) {
        if self.is_admitted_at(context, replica) {
            return context.send(replica, self.partition, write);
        }
        let hash = self.hash;
        let key = &self.key;
        let object = &self.object;
        let write = Message::WriteIfRoom { hash, key, object, is_accept: self.is_claimed, is_early: self.is_early };
        let message = context.write_message(self.partition, id.request(), &write);
        context.send(replica, self.partition, &message);
    }

    /// Decides which replicas count for PW.
    fn count_strictly(&mut self, context: &EventContext<'_>, pw: u8) {
        let state = context.routes.standing(self.partition);
        let complete = state.whole & ((1 << self.owners.len()) - 1);
        let counted = if self.is_claimed {
            acceptor_positions(context.routes, self.partition, self.quorum.n)
        } else {
            counted_owners(context, self.partition, (self.owners.len(), pw))
        };
        self.tally.count_owners(counted);
        if self.is_claimed && mutated(Mutation::PromisesToOtherGuards) {
            return;
        }
        if self.is_claimed || counted != complete {
            self.strictness = Strictness::Fixed(state.mark);
        } else if !mutated(Mutation::UnseatedCountsForPw) {
            self.strictness = Strictness::Serving(state.mark);
            self.tally.await_confirmations();
        }
    }

    /// Sends the object to the target replicas that may serve next.
    fn tell_successors(&self, context: &mut EventContext<'_>) {
        let successors = context.routes.successors(self.partition);
        if successors.is_empty() {
            return;
        }
        let repair = Message::Repair { hash: self.hash, key: &self.key, object: &self.object };
        let message = context.write_message(self.partition, RequestId::NONE, &repair);
        for &holder in successors {
            if holder != context.common.node && context.routes.is_up(holder) {
                context.send(holder, self.partition, &message);
            }
        }
    }

    /// Whether a fallback's reply for the slot is pending.
    fn is_stood_in_for(&self, slot: usize, owner: NodeId) -> bool {
        self.tally.waiting().any(|(node, of)| of == slot && node != owner)
    }

    /// This node coordinates without being a replica. It must store what it assigns a dot to (rule S4), and does so as
    /// a hint for a missing replica.
    fn stand_in_itself(&mut self, context: &mut EventContext<'_>, id: Handle, message: &Span) {
        assert!(!self.owners.contains(&context.common.node), "a replica keeps its own copy");
        let is_missing = |owner: &NodeId| !self.tally.was_asked(*owner) || context.is_suspected(*owner);
        let is_avoided = |owner: &NodeId| context.is_avoided(*owner);
        let slot = self.owners.iter().position(is_missing).or_else(|| self.owners.iter().position(is_avoided));
        let slot = slot.unwrap_or(0);
        context.common.counters.fallback_puts += 1;
        self.tally.ask(context.common.node, slot, false);
        let home = Home::Hinted { partition: self.partition, target: self.owners[slot] };
        let spans = self.spans(context, message);
        context.store_object(self.own_token(context, id), home, self.hash, spans);
    }

    /// Asks the next healthy fallback to store the slot's copy as a hint. Returns false if there is none.
    fn stand_in(&mut self, context: &mut EventContext<'_>, id: Handle, slot: usize) -> bool {
        let Some(node) = self.next_fallback(context, slot) else {
            self.tally.close(slot);
            if !self.tally.is_waiting(slot) {
                self.hint_here(context, id, slot);
            }
            return false;
        };
        assert!(!self.owners.contains(&node), "a fallback is not one of the replicas");
        self.tally.ask(node, slot, false);
        context.common.counters.sloppy_copies += 1;
        self.wait_for(context, id, node, slot);
        let message = self.write_message(context, id, Some(self.owners[slot]));
        context.send(node, self.partition, &message);
        true
    }

    /// The next responsive fallback, if possible in a second zone. If none is left and no reply is expected, one that timed out recently.
    fn next_fallback(&self, context: &EventContext<'_>, slot: usize) -> Option<NodeId> {
        let list = context.preference_list(self.partition, self.quorum.n);
        // The ring may have changed: one of this write's replicas may be listed as a fallback now.
        let is_new = |node: &NodeId| !self.tally.was_asked(*node) && !self.owners.contains(node);
        let usable = || list.fallbacks().filter(|node| is_new(node) && context.is_usable(*node));
        let own_zone = context.routes.zone(context.common.node);
        let is_elsewhere = |node: &NodeId| context.routes.zone(*node) != own_zone;
        let awaited =
            self.tally.waiting().filter(|(node, of)| *of != slot && context.is_usable(*node)).map(|(node, _)| node);
        let has_second_zone = awaited.chain(self.tally.redundant_copies()).any(|node| is_elsewhere(&node));
        if let Some(node) = usable().find(|node| has_second_zone || is_elsewhere(node)).or_else(|| usable().next()) {
            return Some(node);
        }
        let is_left = |node: &NodeId| is_new(node) && context.routes.is_up(*node) && *node != context.common.node;
        let left = || list.fallbacks().filter(is_left);
        let replying = left().find(|node| !context.is_suspected(*node));
        if !self.tally.is_waiting(slot) {
            return replying.or_else(|| left().next());
        }
        if replying.is_some() && self.awaits_only_suspects(context, slot) { replying } else { None }
    }

    /// Stores a local hint for the slot's replica, because no other node has its copy.
    fn hint_here(&mut self, context: &mut EventContext<'_>, id: Handle, slot: usize) {
        let bit = 1 << slot;
        let target = self.owners[slot];
        if self.own_hints & bit != 0 || self.tally.is_kept(slot) {
            return;
        }
        self.own_hints |= bit;
        let has_room = context.store.hint_count(target) < context.common.limits.hints_per_target_max
            && context.store.takes_spare_hint();
        // A hint that is too old would be lost at the next restart.
        if target == context.common.node || !has_room || !is_young(context, &self.object) {
            self.give_up(context, target);
            return;
        }
        assert!(self.open_hints & bit == 0, "a hint of its own is kept once");
        context.common.counters.hints_own += 1;
        self.open_hints |= bit;
        let home = Home::Hinted { partition: self.partition, target };
        context.store_copy_of(id.token(OWN_HINT | slot as u8), home, &self.key(), &self.object);
    }

    fn give_up(&self, context: &mut EventContext<'_>, node: NodeId) {
        context.common.counters.dirty += 1;
        context.note_dirty(self.partition, node);
        context.effects.push(Effect::Dirty { partition: self.partition, node });
    }

    /// Handles the store's result for the local copy or a local hint.
    pub(crate) fn on_stored(&mut self, context: &mut EventContext<'_>, id: Handle, part: u8, is_stored: bool) {
        if part == OWN_COPY {
            assert!(self.is_own_open, "the own copy ends once");
            self.is_own_open = false;
            let key = Key { bytes: &self.key, partition: self.partition, hash: self.hash };
            let has_waited = !self.is_early || mutated(Mutation::EarlyAckIsDurable);
            let is_durable = is_stored && has_waited && context.store.is_stable(&key);
            let own = (context.common.node, context.routes.standing(self.partition).mark);
            self.on_outcome(context, id, own, is_stored, is_durable);
            return;
        }
        let slot = usize::from(part & !OWN_HINT);
        assert!(part & OWN_HINT != 0 && slot < self.owners.len(), "a token comes back as it was given");
        assert!(self.open_hints >> slot & 1 == 1, "an own hint ends once");
        self.open_hints &= !(1 << slot);
        if mutated(Mutation::OwnHintCounts) && is_stored {
            self.count_own_hint(slot);
        }
        if !is_stored {
            self.give_up(context, self.owners[slot]);
        }
    }

    /// A deliberate bug: this node counts a second time, in the replica's place.
    fn count_own_hint(&mut self, slot: usize) {
        let owner = self.owners[slot];
        if !self.tally.was_asked(owner) {
            self.tally.ask(owner, slot, false);
        }
        self.tally.answer(owner, Keeping::Durable);
    }

    /// Handles a node's acknowledgement or refusal of its copy.
    #[inline(always)]
    pub(crate) fn on_outcome(
        &mut self,
        context: &mut EventContext<'_>,
        id: Handle,
        (node, mark): (NodeId, Fingerprint),
        is_stored: bool,
        is_durable: bool,
    ) {
        self.note_routes_of(node, mark);
        if !is_stored || !self.count_on_fast_path(node, mark, is_durable) {
            self.leave_fast_path(context);
            self.tally_outcome(context, id, (node, mark), is_stored, is_durable);
        }
    }

    #[inline(never)]
    fn tally_outcome(
        &mut self,
        context: &mut EventContext<'_>,
        id: Handle,
        (node, mark): (NodeId, Fingerprint),
        is_stored: bool,
        is_durable: bool,
    ) {
        match self.strictness {
            // This node stored its own copy under those routes, even if its routes have changed since.
            Strictness::Serving(same) if mark == same || node == context.common.node => self.tally.confirm(node),
            Strictness::Fixed(only) if mark != only => self.tally.discount(node),
            Strictness::None | Strictness::Serving(_) | Strictness::Fixed(_) => {}
        }
        assert!(is_stored || !is_durable, "durable implies stored");
        let is_stored = is_stored || mutated(Mutation::FailureCounts);
        let keeping = match (is_stored, is_durable) {
            _ if mutated(Mutation::FailureCounts) => Keeping::Durable,
            (false, _) => Keeping::Failed,
            (true, false) => Keeping::Stored,
            (true, true) => Keeping::Durable,
        };
        let Some(slot) = self.tally.answer(node, keeping) else { return };
        if !is_stored && !self.tally.is_kept(slot) && !self.is_stood_in_for(slot, node) {
            self.stand_in(context, id, slot);
        } else if self.tally.is_unconfirmed(slot) {
            self.ask_if_serving(context, id, slot);
        }
    }

    /// Whether a node that has refused an accept is an acceptor under the same routes, and a fallback in its place would add
    /// neither to the quorum nor a second zone.
    pub(crate) fn needs_no_fallback_for(
        &self,
        context: &EventContext<'_>,
        (node, mark): (NodeId, Fingerprint),
    ) -> bool {
        let is_acceptor = matches!(self.strictness, Strictness::Fixed(only) if only == mark)
            && context.is_complete_replica(self.partition, node);
        is_acceptor
            && self.quorum.w.max(self.quorum.dw) <= self.quorum.pw
            && !self.is_only_second_zone(context, node, |other| context.is_usable(other))
    }

    /// Whether no other node outside this node's zone has the write, or is likely to store it.
    fn is_only_second_zone(
        &self,
        context: &EventContext<'_>,
        node: NodeId,
        is_likely: impl Fn(NodeId) -> bool,
    ) -> bool {
        let is_elsewhere = |other| context.routes.zone(other) != context.routes.zone(context.common.node);
        let awaited = self.awaited().filter(|other| is_likely(*other));
        let mut others = awaited.chain(self.tally.redundant_copies()).filter(|other| *other != node);
        is_elsewhere(node) && !others.any(is_elsewhere)
    }

    /// An acceptor has promised a higher ballot. It is up, so it gets the object as a repair, and needs no hint.
    pub(crate) fn on_preempted(&mut self, context: &mut EventContext<'_>, acceptor: NodeId) {
        let Some(slot) = self.tally.answer(acceptor, Keeping::Failed) else { return };
        self.is_preempted = true;
        self.tally.close(slot);
        self.own_hints |= 1 << slot;
        let repair = Message::Repair { hash: self.hash, key: &self.key, object: &self.object };
        let message = context.write_message(self.partition, RequestId::NONE, &repair);
        context.send(acceptor, self.partition, &message);
    }

    /// Asks a replica that stored the write under other routes whether it serves the partition.
    fn ask_if_serving(&mut self, context: &mut EventContext<'_>, id: Handle, slot: usize) {
        self.due_us[slot] = context.now.steady_us + context.timeout_us(self.owners[slot], Timing::Read);
        if context.routes.is_up(self.owners[slot]) {
            let read = Message::VersionRead { hash: self.hash, key: &self.key };
            let message = context.write_message(self.partition, id.request(), &read);
            context.send(self.owners[slot], self.partition, &message);
        }
    }

    /// A node has confirmed that it serves the partition, at a time when it had the write.
    pub(crate) fn on_serving(&mut self, node: NodeId) {
        self.tally.confirm(node);
    }

    /// A message to `node` may be lost; the caller fires the request's timer, which asks other nodes. `is_up`: the node
    /// is still up. Returns true if the tally changed.
    pub(crate) fn on_unreachable(&mut self, context: &EventContext<'_>, node: NodeId, is_up: bool) -> bool {
        if self.awaited_on_fast_path().any(|awaited| awaited == node) {
            self.leave_fast_path(context);
        }
        let news = if is_up { self.tally.lose(node) } else { self.tally.answer(node, Keeping::Failed) };
        news.is_some()
    }

    /// Resends overdue lost copies that the quorum may need, and asks unconfirmed replicas again whether they serve.
    pub(crate) fn send_again(&mut self, context: &mut EventContext<'_>, id: Handle) {
        for slot in 0..self.owners.len() {
            let owner = self.owners[slot];
            let is_due = self.due_us[slot] <= context.now.steady_us;
            let is_needed = || !self.tally.is_kept(slot) || self.tally.needs_replicas();
            if is_due && self.tally.is_unconfirmed(slot) {
                self.ask_if_serving(context, id, slot);
            } else if is_due && self.tally.is_lost(slot) && is_needed() && context.routes.is_up(owner) {
                self.tally.ask_again(slot);
                self.wait_for(context, id, owner, slot);
                context.common.counters.copies_again += 1;
                self.admitted_fullness = context.admitted_fullness(self.partition, self.quorum);
                let message = self.write_message(context, id, None);
                self.send_to_replica(context, id, owner, &message);
            }
        }
    }

    /// Notes that a node was asked for a slot, and when that times out.
    fn wait_for(&mut self, context: &mut EventContext<'_>, id: Handle, node: NodeId, slot: usize) {
        self.set_timeout(context, node, slot);
        // A large write takes long on a healthy node too.
        context.wait_for(node, id.request(), (!self.is_large()).then_some(Timing::Write));
    }

    fn set_timeout(&mut self, context: &EventContext<'_>, node: NodeId, slot: usize) {
        let timeout_us = context.timeout_us(node, Timing::Write) + carrying_us(self.object.len());
        self.due_us[slot] = context.now.steady_us + timeout_us;
    }

    /// The only zone that has stored the write so far, if there are several zones and W asks for several copies.
    fn only_zone(&self, context: &EventContext<'_>) -> Option<u16> {
        // One lookup decides for a cluster with one zone.
        context.routes.zone(self.owners[0]).or_else(|| context.routes.zone(context.common.node))?;
        let mut zones = self.tally.redundant_copies().filter_map(|node| context.routes.zone(node));
        let first = zones.next()?;
        zones.all(|zone| zone == first).then_some(first)
    }

    /// If the write is stored in one zone only: until when a node of another zone may still store it in time.
    pub(crate) fn awaits_second_zone_us(&self, context: &EventContext<'_>) -> Option<u64> {
        let only = self.only_zone(context)?;
        if mutated(Mutation::AckInOneZone) {
            return None;
        }
        // A node that has timed out is waited for again once it replies to anything.
        let answers = |node| context.routes.is_up(node) && (!context.is_avoided(node) || context.is_slow(node));
        let is_elsewhere = |node| context.routes.zone(node).is_some_and(|zone| zone != only) && answers(node);
        let lost = self.owners.iter().copied().zip(0..).filter(|(_, slot)| self.tally.is_lost(*slot));
        let awaited = self.tally.waiting().chain(lost).filter(|(node, _)| is_elsewhere(*node));
        let due_us = awaited.map(|(_, slot)| self.due_us[slot]).max()?;
        Some(due_us.min(self.halfway_us())).filter(|until_us| *until_us > context.now.steady_us)
    }

    /// At the deadline, stores a local hint for every replica with no known copy.
    pub(crate) fn give_hints(&mut self, context: &mut EventContext<'_>, id: Handle) {
        for slot in 0..self.owners.len() {
            // The local copy may still be stored.
            if self.owners[slot] != context.common.node || !self.is_own_open {
                self.hint_here(context, id, slot);
            }
        }
        assert!(self.is_own_open || self.are_all_cared_for(), "no missing replica is retried after the deadline");
    }

    /// Whether the write quorum is met, pending or impossible.
    ///
    /// If the replication factor has risen since the write was sent, new replicas may have bootstrapped without it, so
    /// it needs a majority of the new number (rule N3). Paxos acceptors refuse such a write instead.
    pub(crate) fn verdict(&mut self, context: &EventContext<'_>) -> Verdict {
        if let Some(copies) =
            context.routes.changed_copies().filter(|copies| *copies > self.quorum.n && !self.is_claimed)
        {
            self.tally.require(self.quorum.resized(copies));
        }
        self.tally.verdict()
    }

    /// The verdict under a smaller quorum. The full one applies again afterwards, because nodes may return.
    pub(crate) fn verdict_under(&mut self, quorum: Quorum) -> Verdict {
        self.tally.require(quorum);
        let verdict = self.tally.verdict();
        self.tally.require(self.quorum);
        verdict
    }

    /// Whether nothing is left to be done for any copy.
    pub(crate) fn is_settled(&self) -> bool {
        !self.is_storing() && self.are_all_cared_for()
    }

    /// Whether every replica's copy is stored, by the replica or as a hint, or is known to be missing.
    fn are_all_cared_for(&self) -> bool {
        self.tally.is_complete_without(self.own_hints)
    }

    /// Whether a write to the local store is in flight.
    pub(crate) fn is_storing(&self) -> bool {
        self.is_own_open || self.open_hints != 0
    }

    fn has_ends(&self) -> bool {
        ObjectView::check(&self.object).is_ok_and(|object| object.has_ends())
    }

    fn write_message(&self, context: &mut EventContext<'_>, id: Handle, target: Option<NodeId>) -> Span {
        let remaining_us = self.deadline_us.saturating_sub(context.now.steady_us);
        let is_claimed = self.is_claimed && target.is_none();
        let hash = self.hash;
        let key = &self.key;
        let object = &self.object;
        let write = Message::Write { target, hash, remaining_us, key, object, is_claimed, is_early: self.is_early };
        context.write_message(self.partition, id.request(), &write)
    }

    /// The key and object within a message. The local store gets the same bytes as the peers, possibly without purge
    /// times.
    fn spans(&self, context: &EventContext<'_>, message: &Span) -> (Span, Span) {
        let end = message.start + declared_bytes(context.effects.bytes(message)).expect("a message has a header");
        let key = message.start + WRITE_KEY_AT as u32;
        let object = key + self.key.len() as u32;
        let bytes = (end as usize).checked_sub(object as usize).expect("a message ends with its object");
        let is_whole = bytes == self.object.len();
        assert!(is_whole || (bytes < self.object.len() && self.has_ends()), "the store gets what the others get");
        (key..object, object..end)
    }
}

/// The replicas that count for PW, one bit each: the complete ones. If those are fewer than PW, all count, so that
/// replicas that lost their data do not block writes.
fn counted_owners(context: &EventContext<'_>, partition: u16, (owners, pw): (usize, u8)) -> u32 {
    let all = (1 << owners) - 1;
    let complete = context.routes.standing(partition).whole & all;
    let is_enough = complete.count_ones() >= u32::from(pw) && !mutated(Mutation::PartOwnerCountsForPw);
    if is_enough { complete } else { all }
}
