//! The coordinator of one write.
//!
//! ```text
//! queued ──▶ gathering ──▶ loading ──▶ copying ──▶ done
//!            a plain delete   values that   stamped and sent; goes on after the answer
//!            asks R owners    stay beside   until every copy is kept or the deadline
//!            (rule S7)        it (S3)
//!                      └─▶ waiting for an actor (rule S1) ─┘
//! ```
//!
//! A plain write goes straight to copying. Nothing is stamped before `copying`, and nothing is asked of the store twice; what
//! is looked up then includes every write that was carried out meanwhile (rule S2).
//!
//! Invariant: the client is answered once. `NoReplicas` and all other refusals are said only while nothing was sent; from the
//! first copy on it is `Written` or `InDoubt` (rule S14).

use annulus_object::{Context, Dot, Object, ObjectView};
use smallvec::SmallVec;

use crate::base::ids::{Fingerprint, Home, NodeId};
use crate::base::mutation::{Mutation, mutated};
use crate::base::slab::Handle;
use crate::coordinator::compose::{Composed, Obstacle, SavedWrite, WriteRef, compose, shrink};
use crate::coordinator::copies::{Copies, OWN_COPY};
use crate::data_plane::effect::Failure;
use crate::data_plane::event::{Quorum, StoreFailure};
use crate::data_plane::event_context::{EventContext, Origin};
use crate::data_plane::message::{Message, WriteOutcome};
use crate::data_plane::quorum::{Knowing, ReadTally, Verdict};
use crate::data_plane::versions::VersionsView;
use crate::paxos::acceptor::Grant;
use crate::replica::counts_as_owner;

/// How often it is tried again to stamp, in microseconds.
const STAMP_RETRY_US: u64 = 10_000;
/// When it is first looked whether more nodes answer now, in microseconds; each further time is twice as long, up to the most.
pub(crate) const NODES_RETRY_US: u64 = 25_000;
const NODES_RETRY_US_MAX: u64 = 1_000_000;

/// How far a write is.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Phase {
    /// Nothing to do, or nothing any more.
    #[default]
    Done,
    /// Behind an earlier write of the same key that is not stamped yet.
    Queued,
    /// Asks other owners what they have.
    Gathering,
    /// Reads values that stay.
    Loading,
    /// Waits until this node may stamp, or until as many nodes answer as the write needs.
    Waiting,
    /// Stamped and sent.
    Copying,
}

/// A client's write, as it comes.
#[derive(Debug, Clone, Copy)]
pub(crate) struct PutCommand<'a> {
    pub(crate) origin: Origin,
    pub(crate) write: WriteRef<'a>,
    pub(crate) quorum: Quorum,
    pub(crate) deadline_us: u64,
    pub(crate) repetition: Repetition,
}

/// Whether several owners may carry a write out.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Repetition {
    /// No.
    #[default]
    Forbidden,
    /// Yes.
    Allowed,
    /// One that was asked before may have.
    Suspected,
}

impl Repetition {
    /// What the client is told when nothing is carried out now.
    pub(crate) fn refusal(self, failure: Failure) -> Failure {
        if self == Self::Suspected && !mutated(Mutation::SuspectedPutRefused) { Failure::InDoubt } else { failure }
    }
}

/// One write.
#[derive(Debug, Default)]
pub(crate) struct Put {
    pub(crate) phase: Phase,
    /// When [`Put::on_time`] is next due.
    pub(crate) wake_us: u64,
    origin: Origin,
    partition: u16,
    pub(crate) hash: u128,
    quorum: Quorum,
    /// When the client gives up.
    pub(crate) deadline_us: u64,
    /// Bytes that the request counts for.
    pub(crate) bytes: usize,
    saved: SavedWrite,
    /// What other owners have seen.
    seen: Context,
    gathered: ReadTally,
    /// What was read of this node's homes, and how many reads are under way.
    loaded: Vec<u8>,
    loads: u8,
    copies: Copies,
    stamped: Option<Composed>,
    is_blind: bool,
    has_value: bool,
    /// The newest version that a replica has and this write does not cover (rule S16).
    beside: Option<Dot>,
    is_answered: bool,
    repetition: Repetition,
    /// What it waits for: also what the client is told when that does not come.
    lacks: Lack,
    /// How long it waits for more nodes next.
    retry_us: u64,
    /// Whether it counts as one that waits for nodes.
    pub(crate) is_counted: bool,
    /// The claim that it was made for, if any.
    pub(crate) grant: Option<Grant>,
}

/// Why a write waits.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
enum Lack {
    /// This node cannot stamp.
    #[default]
    Actor,
    /// Too few nodes answer.
    Nodes,
}

impl Put {
    /// Takes the write on.
    pub(crate) fn begin(&mut self, turn: &mut EventContext<'_>, command: &PutCommand<'_>) {
        let key = command.write.key;
        self.origin = command.origin;
        (self.partition, self.hash) = (key.partition, key.hash);
        self.quorum = command.quorum;
        self.deadline_us = command.deadline_us;
        self.bytes = key.bytes.len() + command.write.wanted.value_bytes();
        self.seen.clear();
        self.loaded.clear();
        (self.loads, self.stamped, self.is_answered, self.repetition) = (0, None, false, command.repetition);
        (self.retry_us, self.grant) = (NODES_RETRY_US, None);
        (self.is_blind, self.has_value) = (command.write.context.is_none(), command.write.wanted.value.is_some());
        self.beside = None;
        turn.common.counters.puts += 1;
    }

    /// Waits behind an earlier write of the key.
    pub(crate) fn queue(&mut self, command: &PutCommand<'_>) {
        self.saved.save(&command.write);
        (self.phase, self.wake_us) = (Phase::Queued, self.deadline_us);
    }

    /// The write's turn has come; with `fresh` it needs no copy of the command.
    pub(crate) fn start(&mut self, turn: &mut EventContext<'_>, id: Handle, fresh: Option<&WriteRef<'_>>) {
        let write = fresh.copied().unwrap_or_else(|| self.saved.borrowed());
        let is_plain_delete =
            write.context.is_none() && write.wanted.value.is_none() && !mutated(Mutation::DeleteDoesNotRead);
        match fresh {
            Some(write) if is_plain_delete => self.saved.save(write),
            _ => {}
        }
        if is_plain_delete { self.gather(turn, id) } else { self.stamp(turn, id, fresh) }
    }

    /// Whether later commands for the key have to wait.
    pub(crate) fn is_unstamped(&self) -> bool {
        matches!(self.phase, Phase::Queued | Phase::Gathering | Phase::Loading | Phase::Waiting)
    }

    /// Asks the other owners what they have, so that the delete replaces it (rule S7).
    fn gather(&mut self, turn: &mut EventContext<'_>, id: Handle) {
        self.phase = Phase::Gathering;
        let pr = if mutated(Mutation::DeleteReadsAnybody) { 0 } else { self.quorum.pr };
        let list = turn.preference_list(self.partition, self.quorum.n);
        let standing = turn.routes.standing(self.partition);
        self.gathered.start((list.owners.len(), !standing.is_elsewhere, standing.mark), self.quorum.r, pr);
        self.gathered.trusts_partial |= turn.trusts_partial(self.partition);
        let node = turn.common.node;
        let is_owner = list.owners.contains(&node);
        let write = self.saved.borrowed();
        turn.common.held.look_up(&*turn.store, &write.key);
        let knowing = if turn.common.held.versions.is_empty() { Knowing::Absent } else { Knowing::Found };
        let counts = is_owner && counts_as_owner(turn, self.partition);
        self.gathered.ask(node, is_owner);
        self.gathered.answer(node, knowing, counts);
        let read = Message::VersionRead { hash: self.hash, key: write.key.bytes };
        let message = turn.write_message(self.partition, id.request(), &read);
        for &owner in list.owners.iter().filter(|owner| **owner != node && turn.routes.is_up(**owner)) {
            self.gathered.ask(owner, true);
            turn.send(owner, self.partition, &message);
        }
        // Fallbacks may have what the missing owners were meant to get.
        let missing = list.owners.iter().filter(|owner| !self.gathered.was_asked(**owner)).count();
        let is_usable = |node: &NodeId| *node != turn.common.node && turn.is_usable(*node);
        let fallbacks: SmallVec<[NodeId; 4]> = list.fallbacks().filter(is_usable).take(missing).collect();
        for node in fallbacks {
            self.gathered.ask(node, false);
            turn.send(node, self.partition, &message);
        }
        self.wake_us = self.deadline_us;
        self.on_gathered(turn, id);
    }

    /// What another owner has.
    pub(crate) fn on_versions(
        &mut self,
        turn: &mut EventContext<'_>,
        id: Handle,
        (from, mark): (NodeId, Fingerprint),
        (is_owner, versions): (bool, VersionsView<'_>),
    ) {
        // An answer that has not seen the write is a late one of a delete's gathering.
        if self.stamped.is_some_and(|stamped| is_owner && versions.context().covers(stamped.dot)) {
            self.copies.on_serving(from);
            return self.settle(turn, id);
        }
        let knowing = if versions.context().is_empty() { Knowing::Absent } else { Knowing::Found };
        if !is_owner {
            self.gathered.see_routes(mark);
        }
        if self.phase != Phase::Gathering || !self.gathered.answer(from, knowing, is_owner) {
            turn.common.counters.late_replies += 1;
            return;
        }
        self.seen.merge(&versions.context().to_context());
        self.on_gathered(turn, id);
    }

    fn on_gathered(&mut self, turn: &mut EventContext<'_>, id: Handle) {
        match self.gathered.verdict() {
            Verdict::Pending => {}
            Verdict::Met => self.stamp(turn, id, None),
            Verdict::Impossible => self.await_nodes(turn, None),
        }
    }

    /// Stamps and sends, if nothing is in the way.
    fn stamp(&mut self, turn: &mut EventContext<'_>, id: Handle, fresh: Option<&WriteRef<'_>>) {
        if turn.now.steady_us >= self.deadline_us && !mutated(Mutation::StampAfterDeadline) {
            // A node that was stopped for a while must not write what its client has given up (rule S8).
            self.refuse(turn, Failure::Busy);
            return;
        }
        if !Copies::is_possible(turn, self.partition, self.quorum) {
            self.await_nodes(turn, fresh);
            return;
        }
        if let Some(grant) = self.grant
            && !grant.holds(turn, (self.partition, self.hash), (self.quorum.n, self.quorum.pw))
        {
            self.refuse(turn, Failure::NotCoordinating);
            return;
        }
        let loaded = (!self.loaded.is_empty()).then(|| ObjectView::check(&self.loaded).expect("checked when loaded"));
        let write = fresh.copied().unwrap_or_else(|| self.saved.borrowed());
        assert!(self.stamped.is_none() && !self.is_answered, "a write is stamped once, and before its answer");
        // As the ring is now: a fallback stamps by stricter rules (rule S4).
        let is_owner = turn.preference_list(self.partition, self.quorum.n).owners.contains(&turn.common.node);
        let ballot = self.grant.map(|grant| grant.ballot);
        match compose(turn, &write, (&self.seen, loaded), (is_owner, ballot), &mut self.copies.object) {
            Ok(stamped) => {
                self.stamped = Some(stamped);
                self.phase = Phase::Copying;
                self.copies.start(turn, id, &write.key, (self.quorum, self.deadline_us), ballot.is_some());
                self.settle(turn, id);
            }
            Err(Obstacle::TooManySiblings) => self.refuse(turn, Failure::TooManySiblings),
            Err(Obstacle::TooLarge) => self.refuse(turn, Failure::TooLarge),
            Err(obstacle) => {
                if let Some(write) = fresh {
                    self.saved.save(write);
                }
                match obstacle {
                    Obstacle::NeedValues => self.load(turn, id),
                    // The node that passed the write on finds another owner sooner than this node gets an actor. What was claimed is
                    // read again.
                    _ if self.origin.is_forward() || self.grant.is_some() => {
                        self.refuse(turn, Failure::NotCoordinating)
                    }
                    _ => {
                        (self.phase, self.lacks) = (Phase::Waiting, Lack::Actor);
                        self.wake_us = self.deadline_us.min(turn.now.steady_us + STAMP_RETRY_US);
                    }
                }
            }
        }
    }

    /// Too few nodes answer. Clients send again by themselves what they are told to, and then it may be carried out twice: so this
    /// node tries again for them, as long as they wait. The node that passed a write on finds another owner sooner.
    fn await_nodes(&mut self, turn: &mut EventContext<'_>, fresh: Option<&WriteRef<'_>>) {
        let may_wait = self.is_counted || turn.common.retry_budget.has_room(&turn.common.limits, self.bytes);
        if self.origin.is_forward() || self.grant.is_some() || !may_wait || turn.now.steady_us >= self.deadline_us {
            self.refuse(turn, Failure::NoReplicas);
            return;
        }
        if let Some(write) = fresh {
            self.saved.save(write);
        }
        // What stays beside the write may be something else by then.
        self.loaded.clear();
        (self.phase, self.lacks) = (Phase::Waiting, Lack::Nodes);
        self.wake_us = self.deadline_us.min(turn.now.steady_us + self.retry_us);
        self.retry_us = next_retry_us(self.retry_us);
    }

    /// Reads what stays beside the write.
    fn load(&mut self, turn: &mut EventContext<'_>, id: Handle) {
        (self.phase, self.wake_us) = (Phase::Loading, self.deadline_us);
        self.loaded.clear();
        let homes: SmallVec<[Home; 2]> = turn.common.held.homes.clone();
        assert!(!homes.is_empty(), "siblings are somewhere");
        self.loads = u8::try_from(homes.len()).expect("few nodes are stood in for");
        let key = self.saved.borrowed().key;
        homes.into_iter().for_each(|home| turn.load(id.token(0), home, &key));
    }

    /// One of this node's homes was read.
    pub(crate) fn on_loaded(&mut self, turn: &mut EventContext<'_>, id: Handle, object: Option<&[u8]>) {
        assert!(self.phase == Phase::Loading && self.loads > 0, "reads end while they are waited for");
        self.loads -= 1;
        if !object.is_some_and(|object| merge_into(&mut self.loaded, object)) {
            // Without the values that stay the write cannot be sent; nothing was.
            self.refuse(turn, Failure::NotCoordinating);
        } else if self.loads == 0 {
            self.stamp(turn, id, None);
        }
    }

    /// This node's own copy, or a hint that it keeps, is stored or not.
    pub(crate) fn on_stored(
        &mut self,
        turn: &mut EventContext<'_>,
        id: Handle,
        part: u8,
        result: Result<(), StoreFailure>,
    ) {
        let stamped = self.stamped.expect("what is stored was stamped");
        assert!(self.phase == Phase::Copying, "a write does not end before its own copy has");
        let is_stored = result.is_ok();
        if part == OWN_COPY && !is_stored && self.grant.is_none() && !mutated(Mutation::SameActorAfterFailedAppend) {
            // Others have the write, and this node forgets it: its next stamp would seem to have seen it (rule S1).
            turn.common.dots.retire(stamped.dot.actor, turn.effects);
        }
        self.copies.on_stored(turn, id, part, is_stored);
        self.settle(turn, id);
    }

    /// A replica has stored its copy or refused it.
    pub(crate) fn on_outcome(
        &mut self,
        turn: &mut EventContext<'_>,
        id: Handle,
        from: (NodeId, Fingerprint),
        outcome: WriteOutcome,
    ) {
        if self.phase != Phase::Copying {
            turn.common.counters.late_replies += 1;
            return;
        }
        assert!(self.stamped.is_some(), "copies are of a stamped write");
        let (is_stored, is_durable) = match outcome {
            WriteOutcome::Stored { is_durable } => (true, is_durable),
            WriteOutcome::StoredBeside { is_durable, newest } => {
                self.beside = self.beside.max(Some(newest));
                (true, is_durable)
            }
            WriteOutcome::Refused(_) => (false, false),
        };
        self.copies.on_outcome(turn, id, from, is_stored, is_durable);
        self.settle(turn, id);
    }

    /// A node will not answer what it was sent; true when that changes something, at once. With `is_up` it is there.
    pub(crate) fn on_unreachable(&mut self, node: NodeId, is_up: bool) -> bool {
        match self.phase {
            Phase::Gathering => self.gathered.answer(node, Knowing::Failed, true),
            Phase::Copying => self.copies.on_unreachable(node, is_up),
            _ => false,
        }
    }

    /// Whether it waits until more nodes answer.
    pub(crate) fn awaits_nodes(&self) -> bool {
        self.phase == Phase::Waiting && self.lacks == Lack::Nodes
    }

    /// More nodes may answer now, or other ones: whether it waits for such. Then it asks at once, and soon again.
    pub(crate) fn hurry(&mut self) -> bool {
        if self.awaits_nodes() {
            self.retry_us = NODES_RETRY_US;
        }
        self.awaits_nodes()
    }

    /// It waits no longer for more nodes.
    pub(crate) fn give_up(&mut self, turn: &mut EventContext<'_>) {
        assert!(self.awaits_nodes(), "what is under way is not given up");
        self.refuse(turn, Failure::NoReplicas);
    }

    /// Its time has come, or a node is gone. Where it is crowded, what was answered does not wait for copies that are late.
    pub(crate) fn on_time(&mut self, turn: &mut EventContext<'_>, id: Handle, is_crowded: bool) {
        let is_over = turn.now.steady_us >= self.deadline_us;
        match self.phase {
            Phase::Done => {}
            Phase::Gathering if is_over => self.refuse(turn, Failure::NoReplicas),
            Phase::Waiting if self.awaits_nodes() && is_over => self.give_up(turn),
            Phase::Waiting if is_over => self.refuse(turn, Failure::NotCoordinating),
            Phase::Queued | Phase::Loading if is_over => self.refuse(turn, Failure::Busy),
            Phase::Gathering => self.on_gathered(turn, id),
            Phase::Waiting if !self.awaits_nodes() && mutated(Mutation::DeleteForgetsOwn) => self.stamp(turn, id, None),
            // A plain delete asks once more what there is: this node may have given the partition away since.
            Phase::Waiting => self.start(turn, id, None),
            Phase::Queued | Phase::Loading => {}
            Phase::Copying => {
                if !is_over {
                    self.copies.reroute(turn, id, is_crowded && self.is_answered);
                    // Of what was answered the hints that stand in for owners are enough.
                    if !self.is_answered {
                        self.copies.send_again(turn, id);
                    }
                }
                self.settle(turn, id);
            }
        }
    }

    /// Answers when it is time to, and ends when nothing is left to do.
    fn settle(&mut self, turn: &mut EventContext<'_>, id: Handle) {
        let is_over = turn.now.steady_us >= self.deadline_us;
        if is_over {
            // Whichever comes first at the deadline, a last answer or the time itself: no owner is left without a hint.
            self.copies.give_hints(turn, id);
        }
        let asker = (self.origin, self.partition);
        if !self.is_answered {
            match self.copies.verdict() {
                Verdict::Met => self.answer_written(turn),
                Verdict::Pending if !is_over => {}
                _ if mutated(Mutation::TimeoutForgotten) => self.is_answered = true,
                _ if mutated(Mutation::TimeoutAsSuccess) => self.answer_written(turn),
                _ => {
                    assert!(self.stamped.is_some(), "only what was sent is in doubt");
                    self.is_answered = true;
                    turn.answer_failed(asker, Failure::InDoubt);
                }
            }
        }
        if self.copies.is_settled() && self.is_answered {
            self.phase = Phase::Done;
            return;
        }
        let next_us = self
            .copies
            .next_reroute_us(turn, !self.is_answered)
            .map_or(self.deadline_us, |due| due.min(self.deadline_us));
        self.wake_us = if is_over { u64::MAX } else { next_us };
    }

    fn answer_written(&mut self, turn: &mut EventContext<'_>) {
        assert!(!self.is_answered, "a client is answered once");
        self.is_answered = true;
        let Composed { dot, is_alone, beside } = self.stamped.expect("what is kept was stamped");
        let asker = (self.origin, self.partition);
        if self.grant.is_some() {
            turn.common.promises.note_committed(self.hash, dot.clock);
        }
        if is_alone {
            let object = ObjectView::check(&self.copies.object).expect("composed here");
            assert!(object.context().covers(dot), "the client's next write replaces this one");
            // A write with a client's context is meant to leave siblings, and a tombstone hides nothing.
            let is_checked = self.has_value && (self.is_blind || self.grant.is_some()) && turn.routes.knows_conflicts();
            match self.beside.max(beside).filter(|_| is_checked) {
                None => turn.answer_written(asker, dot, true, object.context().bytes()),
                Some(newest) => turn.answer_written_beside(asker, dot, object.context().bytes(), newest),
            }
        } else {
            let mut context = Vec::new();
            self.saved.context().encode(&mut context);
            turn.answer_written(asker, dot, false, &context);
        }
    }

    /// Nothing was sent.
    fn refuse(&mut self, turn: &mut EventContext<'_>, failure: Failure) {
        assert!(self.stamped.is_none() && !self.is_answered, "what was sent is not refused");
        assert!(failure != Failure::InDoubt, "nothing was sent");
        self.is_answered = true;
        self.phase = Phase::Done;
        turn.answer_failed((self.origin, self.partition), self.repetition.refusal(failure));
    }

    /// The end: large buffers go back.
    pub(crate) fn shrink(&mut self, keep: usize) {
        self.saved.shrink(keep);
        shrink(&mut self.loaded, keep);
        shrink(&mut self.copies.object, keep);
    }
}

/// How long a command waits for more nodes after it has waited so long for nothing.
pub(crate) fn next_retry_us(retry_us: u64) -> u64 {
    (2 * retry_us).min(NODES_RETRY_US_MAX)
}

/// Merges an encoded object into another; false when it does not decode. The first one is copied.
pub(crate) fn merge_into(into: &mut Vec<u8>, object: &[u8]) -> bool {
    if object.is_empty() {
        return true;
    }
    if into.is_empty() {
        let is_valid = ObjectView::check(object).is_ok();
        into.extend_from_slice(if is_valid { object } else { &[] });
        return is_valid;
    }
    let (Ok(mut ours), Ok(theirs)) = (Object::decode(into), Object::decode(object)) else { return false };
    ours.merge(theirs);
    if !ours.context().fits() {
        return false;
    }
    into.clear();
    ours.encode(into);
    debug_assert!(ObjectView::check(into).is_ok(), "what was merged can be sent and stored");
    true
}
