//! The coordinator of one read.
//!
//! The coordinator reads its own copy in full and asks other owners for their versions, which costs them no disk. As long as
//! all versions agree, the own copy is the answer, byte for byte. Where versions differ, the coordinator fetches the objects that
//! have more and merges them before it answers the client (rule S3). Afterwards it repairs owners that lack something.
//!
//! While all owners answer in time, the coordinator asks only as many of them as R needs ([`Asked::Enough`]): each further one
//! would cost a message both ways and tell nothing new. It asks the rest as soon as one of the first is late, fails or tells of
//! other versions.
//!
//! The most common reads begin without any of this, in `requests/bundles.rs`. They come here only where the owner that they ask has
//! something else, or is late.
//!
//! When fewer answer than the client asked for, the read begins anew after a while, as long as the client waits: clients that are
//! told to send a read again also send what they wrote behind it. It does not once a client of this core has written the key: that
//! write may be one behind the read.
//!
//! An owner that does not answer is not replaced. A fallback may have newer versions, as hints, so the coordinator asks it; that
//! a fallback knows nothing proves nothing. When fewer owners than R answer until the deadline, the client gets what is known, marked
//! as possibly stale. PR is never relaxed.
//!
//! Invariant: the answer includes everything that any node that counts has told; it is given once.

use annulus_object::Dot;
use smallvec::SmallVec;

use crate::base::ids::{Fingerprint, Home, NodeId};
use crate::base::limits::Limits;
use crate::base::mutation::{Mutation, mutated};
use crate::base::slab::Handle;
use crate::coordinator::compose::shrink;
use crate::coordinator::put::{NODES_RETRY_US, merge_into, next_retry_us};
use crate::coordinator::read_repair::repair;
use crate::coordinator::read_resolver::{Nodes, ReadResolver, encode_versions};
use crate::data_plane::effect::{Failure, Reach};
use crate::data_plane::event::{Key, Quorum};
use crate::data_plane::event_context::{EventContext, Origin};
use crate::data_plane::message::{DigestReply, Message};
use crate::data_plane::quorum::{Knowing, ReadTally, Verdict};
use crate::data_plane::versions::VersionsView;
use crate::placement::route::PartitionState;
use crate::replica::counts_as_owner;

/// How far a read is.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Phase {
    /// Nothing to do, or nothing any more.
    #[default]
    Done,
    /// Behind a write of the same key that is not stamped yet.
    Queued,
    /// Under way; perhaps answered.
    Reading,
    /// Too few nodes have answered: it begins anew soon.
    Waiting,
}

/// Which of the other owners were asked for their versions.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
enum Asked {
    /// None: the own copy is enough for R.
    #[default]
    Nobody,
    /// As many as R and PR need.
    Enough,
    /// All, and fallbacks in place of those that do not answer.
    All,
}

/// For so long a core's reads prefer the same owners. Longer than a turn of a busy core: all that it asks in one turn then goes
/// to few nodes, in few sends. Short enough that every owner gets its share of the load.
const PREFERENCE_US: u64 = 1 << 10;

/// A client's read, as it comes.
#[derive(Debug, Clone, Copy)]
pub(crate) struct GetCommand<'a> {
    pub(crate) origin: Origin,
    pub(crate) key: Key<'a>,
    pub(crate) own_last: Option<Dot>,
    pub(crate) quorum: Quorum,
    pub(crate) deadline_us: u64,
    /// Of [`RetryBudget::writes`](crate::data_plane::retry_budget::Patience::writes), when the client asked.
    pub(crate) writes: u32,
}

/// When a read began, and by which routes.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Begun {
    at_us: u64,
    mark: Fingerprint,
    owners: u8,
    /// Nobody but owners may have anything.
    are_all: bool,
}

impl Begun {
    /// Now.
    pub(crate) fn new(turn: &EventContext<'_>, owners: &[NodeId], standing: &PartitionState) -> Self {
        let owners = u8::try_from(owners.len()).expect("a key has few owners");
        Self { at_us: turn.now.steady_us, mark: standing.mark, owners, are_all: !standing.is_elsewhere }
    }

    /// Until when the owners that are asked first are the only ones.
    pub(crate) fn hesitates_us(&self, limits: &Limits) -> u64 {
        self.at_us + limits.ask_all_after_us.min(limits.reroute_after_us)
    }
}

/// One read.
#[derive(Debug, Default)]
pub(crate) struct Get {
    pub(crate) phase: Phase,
    /// When [`Get::on_time`] is next due.
    pub(crate) wake_us: u64,
    origin: Origin,
    partition: u16,
    pub(crate) hash: u128,
    key: Vec<u8>,
    own_last: Option<Dot>,
    quorum: Quorum,
    /// When the client gives up.
    pub(crate) deadline_us: u64,
    /// What the read counts owners by: see [`crate::placement::route::PartitionState`].
    ring: Fingerprint,
    /// Whether this node is an owner, and whether what it knows counts as an owner's word.
    is_owner: bool,
    counts: bool,
    tally: ReadTally,
    resolver: ReadResolver,
    /// Whether something was read, or there is nothing to read.
    has_object: bool,
    /// The store has just said that it cannot give the own object at once.
    pub(crate) is_cold: bool,
    /// Reads of this node's homes that are under way, and what they gave so far; nothing once one could not tell.
    loads: u8,
    own: Option<Vec<u8>>,
    asked: Asked,
    /// From when on all owners are asked, if those that were asked first have not answered.
    all_us: u64,
    /// From when on silent nodes are not waited for, and whether that is so.
    late_us: u64,
    is_late: bool,
    is_answered: bool,
    /// How long it waits for more nodes next.
    retry_us: u64,
    /// See [`GetCommand::writes`].
    writes: u32,
    /// Whether it counts as one that waits for nodes.
    pub(crate) is_counted: bool,
}

impl Get {
    /// Takes the read on.
    pub(crate) fn begin(&mut self, turn: &mut EventContext<'_>, command: &GetCommand<'_>) {
        let key = command.key;
        self.origin = command.origin;
        (self.partition, self.hash) = (key.partition, key.hash);
        self.key.clear();
        self.key.extend_from_slice(key.bytes);
        (self.own_last, self.quorum, self.deadline_us) = (command.own_last, command.quorum, command.deadline_us);
        (self.has_object, self.is_cold, self.loads) = (false, false, 0);
        (self.asked, self.is_late, self.is_answered) = (Asked::Nobody, false, false);
        (self.retry_us, self.writes) = (NODES_RETRY_US, command.writes);
        turn.common.counters.gets += 1;
    }

    /// Waits behind a write of the key.
    pub(crate) fn queue(&mut self) {
        (self.phase, self.wake_us) = (Phase::Queued, self.deadline_us);
    }

    /// The read's turn has come.
    pub(crate) fn start(&mut self, turn: &mut EventContext<'_>, id: Handle) {
        assert!(self.phase != Phase::Reading, "a read starts when it waits");
        assert!(self.loads == 0 && !self.is_answered, "nothing of it is under way");
        self.phase = Phase::Reading;
        (self.has_object, self.asked, self.is_late) = (false, Asked::Nobody, false);
        // What is so old and not here was replaced or deleted: nobody is asked for it.
        self.own_last = self.own_last.filter(|own| own.clock > turn.store.floor(self.partition));
        let list = turn.preference_list(self.partition, self.quorum.n);
        let node = turn.common.node;
        let is_cold = std::mem::take(&mut self.is_cold);
        self.is_owner = list.owners.contains(&node);
        self.counts = self.is_owner && counts_as_owner(turn, self.partition);
        let primaries = list.owners.iter().filter(|owner| **owner == node || turn.routes.is_up(**owner)).count();
        if primaries < usize::from(self.quorum.pr) {
            if !self.begins_anew(turn) {
                self.fail(turn, Failure::NoReplicas);
            }
            return;
        }
        // While the read stood in line the ring may have changed.
        self.start_counting(turn, Begun::new(turn, list.owners, &turn.routes.standing(self.partition)));
        let key = Key { bytes: &self.key, partition: self.partition, hash: self.hash };
        turn.common.held.look_up(&*turn.store, &key);
        self.resolver.start(&turn.common.held.versions, self.own_last);
        if turn.common.held.homes.is_empty() {
            self.tally.answer(node, Knowing::Absent, self.counts);
            self.has_object = self.resolver.see_object(node, &[]);
        } else {
            let homes: SmallVec<[Home; 2]> = turn.common.held.homes.clone();
            let store = &mut *turn.store;
            let is_here = !is_cold
                && homes.len() == 1
                && self.resolver.see_own(node, |object| store.object_at_once(homes[0], &key, object));
            if is_here {
                self.tally.answer(node, Knowing::Found, self.counts);
                self.has_object = true;
            } else {
                self.loads = u8::try_from(homes.len()).expect("few nodes are stood in for");
                self.own.get_or_insert_default().clear();
                homes.into_iter().for_each(|home| turn.load(id.token(0), home, &key));
            }
        }
        let wanted = usize::from(self.quorum.r.max(self.quorum.pr).max(1)) - usize::from(self.counts);
        if self.own_last.is_some_and(|own| !self.resolver.began_with(own)) {
            self.ask_all(turn, id);
        } else if wanted > 0 {
            self.ask_enough(turn, id, wanted);
        }
        let next_us = if self.asked == Asked::Enough { self.all_us.min(self.late_us) } else { self.late_us };
        self.wake_us = self.deadline_us.min(next_us);
        self.proceed(turn, id);
    }

    fn start_counting(&mut self, turn: &EventContext<'_>, begun: Begun) {
        let limits = &turn.common.limits;
        self.ring = begun.mark;
        (self.all_us, self.late_us) = (begun.at_us + limits.ask_all_after_us, begun.at_us + limits.reroute_after_us);
        self.tally.start((begun.owners.into(), begun.are_all, begun.mark), self.quorum.r, self.quorum.pr);
        self.tally.trusts_partial |= turn.trusts_partial(self.partition);
        self.tally.ask(turn.common.node, self.is_owner);
    }

    /// The read has begun in a bundle: this node was a whole owner, had this object, and has asked `peer`.
    pub(crate) fn resume(&mut self, turn: &EventContext<'_>, (peer, begun): (NodeId, Begun), object: &[u8]) {
        assert!(self.phase == Phase::Done, "a free place holds no read that is under way");
        (self.phase, self.asked) = (Phase::Reading, if begun.owners > 2 { Asked::Enough } else { Asked::All });
        (self.is_owner, self.counts, self.has_object) = (true, true, true);
        self.own_last = self.own_last.filter(|own| own.clock > turn.store.floor(self.partition));
        self.start_counting(turn, begun);
        self.resolver.start_with(turn.common.node, object, self.own_last);
        self.tally.answer(turn.common.node, if object.is_empty() { Knowing::Absent } else { Knowing::Found }, true);
        self.tally.ask(peer, true);
        self.wake_us = self.deadline_us.min(begun.hesitates_us(&turn.common.limits));
    }

    /// A node has answered the question that a bundle had about the `own` object. True when the read is due at once.
    pub(crate) fn on_telling(
        &mut self,
        turn: &mut EventContext<'_>,
        id: Handle,
        (from, telling): (NodeId, DigestReply<'_>),
        own: &[u8],
    ) -> bool {
        match telling {
            DigestReply::Unknown => return self.on_unreachable(from),
            DigestReply::Versions { is_owner, mark, versions } => {
                self.on_versions(turn, id, (from, mark), (is_owner, versions));
            }
            DigestReply::Same => {
                let mut versions = Vec::new();
                encode_versions(own, &mut versions);
                self.on_versions(turn, id, (from, self.ring), (true, VersionsView::checked_before(&versions)));
            }
        }
        false
    }

    /// Asks so many other owners for their versions: those that were not late lately, if there is a choice. All of them while one
    /// is silent.
    fn ask_enough(&mut self, turn: &mut EventContext<'_>, id: Handle, wanted: usize) {
        let list = turn.preference_list(self.partition, self.quorum.n);
        let node = turn.common.node;
        let mut others: Nodes = list.owners.iter().copied().filter(|owner| *owner != node).collect();
        if others.len() <= wanted || !others.iter().all(|owner| answers(turn, *owner)) {
            return self.ask_all(turn, id);
        }
        self.asked = Asked::Enough;
        others.sort_unstable_by_key(|owner| rank(turn, *owner));
        let read = Message::VersionRead { hash: self.hash, key: &self.key };
        let message = turn.write_message(self.partition, id.request(), &read);
        for &owner in &others[..wanted] {
            self.tally.ask(owner, true);
            turn.wait_for(owner, id.request());
            turn.send(owner, self.partition, &message);
        }
    }

    /// Asks all other owners for their versions that were not asked yet, and fallbacks in place of those that are down.
    fn ask_all(&mut self, turn: &mut EventContext<'_>, id: Handle) {
        self.asked = Asked::All;
        let list = turn.preference_list(self.partition, self.quorum.n);
        let node = turn.common.node;
        let read = Message::VersionRead { hash: self.hash, key: &self.key };
        let message = turn.write_message(self.partition, id.request(), &read);
        // A node that became an owner after the read started may lack the key: it counts as a fallback (rule S11).
        let are_owners = turn.routes.standing(self.partition).mark == self.ring;
        let mut missing = 0;
        for &owner in list.owners.iter().filter(|owner| **owner != node) {
            missing += usize::from(!turn.is_usable(owner));
            if turn.routes.is_up(owner) && !self.tally.was_asked(owner) {
                self.tally.ask(owner, are_owners);
                turn.wait_for(owner, id.request());
                turn.send(owner, self.partition, &message);
            }
        }
        self.ask_fallbacks(turn, id, missing);
    }

    fn ask_fallbacks(&mut self, turn: &mut EventContext<'_>, id: Handle, most: usize) {
        if most == 0 {
            return;
        }
        let list = turn.preference_list(self.partition, self.quorum.n);
        let read = Message::VersionRead { hash: self.hash, key: &self.key };
        let message = turn.write_message(self.partition, id.request(), &read);
        let is_new = |node: &NodeId| !self.tally.was_asked(*node) && turn.is_usable(*node);
        let nodes: SmallVec<[NodeId; 4]> = list.fallbacks().filter(is_new).take(most).collect();
        for node in nodes {
            self.tally.ask(node, false);
            turn.wait_for(node, id.request());
            turn.send(node, self.partition, &message);
        }
    }

    /// Another node has told its versions.
    pub(crate) fn on_versions(
        &mut self,
        turn: &mut EventContext<'_>,
        id: Handle,
        (from, mark): (NodeId, Fingerprint),
        (is_owner, versions): (bool, VersionsView<'_>),
    ) {
        let knowing = if versions.context().is_empty() { Knowing::Absent } else { Knowing::Found };
        if !is_owner {
            self.tally.see_routes(mark);
        }
        if self.phase != Phase::Reading || !self.tally.answer(from, knowing, is_owner) {
            turn.common.counters.late_replies += 1;
            return;
        }
        self.resolver.see(from, versions);
        if self.asked == Asked::Enough && self.resolver.is_disputed() {
            // The answer does not wait for the rest. They are asked so that those that lack something are repaired.
            self.ask_all(turn, id);
        }
        self.proceed(turn, id);
    }

    /// One of this node's homes was read.
    pub(crate) fn on_loaded(&mut self, turn: &mut EventContext<'_>, id: Handle, object: Option<&[u8]>) {
        assert!(self.loads > 0, "a read of the store ends once");
        self.loads -= 1;
        let object = object.or_else(|| mutated(Mutation::LoadFailureAsAbsent).then_some(&[][..]));
        let node = turn.common.node;
        let is_only = self.loads == 0 && self.own.as_ref().is_some_and(Vec::is_empty);
        let is_seen = if is_only {
            object.is_some_and(|object| self.resolver.see_object(node, object))
        } else {
            let merged = self.own.as_mut().zip(object).is_some_and(|(own, object)| merge_into(own, object));
            if !merged {
                self.own = None;
            }
            if self.loads > 0 {
                return;
            }
            self.own.as_ref().is_some_and(|own| self.resolver.see_object(node, own))
        };
        // While the disk was read, this node may have handed its copy over.
        let is_seen = is_seen && (!self.counts || counts_as_owner(turn, self.partition));
        self.tally.answer(node, if is_seen { Knowing::Found } else { Knowing::Failed }, self.counts);
        self.has_object = true;
        self.proceed(turn, id);
    }

    /// Another node has given its object.
    pub(crate) fn on_object(
        &mut self,
        turn: &mut EventContext<'_>,
        id: Handle,
        from: NodeId,
        object: (bool, Option<&[u8]>),
    ) {
        if self.phase != Phase::Reading {
            turn.common.counters.late_replies += 1;
            return;
        }
        if self.resolver.see_fetched(from, object) {
            self.has_object = true;
        } else {
            self.lose(from);
        }
        self.proceed(turn, id);
    }

    /// A node cannot give what it told of.
    fn lose(&mut self, node: NodeId) {
        self.tally.withdraw(node);
        self.resolver.lose(node);
    }

    /// A node will not answer; true when that changes something, at once.
    pub(crate) fn on_unreachable(&mut self, node: NodeId) -> bool {
        if self.phase != Phase::Reading {
            return false;
        }
        let was_waiting = self.tally.answer(node, Knowing::Failed, true);
        let was_fetched = self.resolver.is_fetched(node);
        if was_fetched {
            self.lose(node);
        }
        was_waiting || was_fetched
    }

    /// Its time has come, or a node is gone.
    pub(crate) fn on_time(&mut self, turn: &mut EventContext<'_>, id: Handle) {
        if self.phase == Phase::Done {
            return;
        }
        if turn.now.steady_us >= self.deadline_us || (self.phase == Phase::Waiting && self.is_overtaken(turn)) {
            self.finish(turn);
            return;
        }
        match self.phase {
            Phase::Waiting => return self.start(turn, id),
            Phase::Queued => return,
            Phase::Reading | Phase::Done => {}
        }
        if !self.is_late && turn.now.steady_us >= self.late_us {
            self.on_late(turn, id);
        } else if !self.is_late {
            self.wake_us = self.deadline_us.min(self.late_us);
            if self.asked == Asked::Enough {
                self.on_hesitation(turn, id);
            }
        }
        self.proceed(turn, id);
    }

    /// One of the few that were asked takes longer than usual, or is gone: the others are asked as well.
    fn on_hesitation(&mut self, turn: &mut EventContext<'_>, id: Handle) {
        let node = turn.common.node;
        let late: Nodes = self.tally.waiting().filter(|late| *late != node).collect();
        if turn.now.steady_us >= self.all_us {
            late.iter().for_each(|late| turn.note_late(*late));
        }
        // A read that waits only for the own disk needs no other node.
        if !late.is_empty() || self.tally.verdict() == Verdict::Impossible {
            self.ask_all(turn, id);
        }
    }

    /// Some have been silent for long: fallbacks may know more, and the own disk is not waited for.
    fn on_late(&mut self, turn: &mut EventContext<'_>, id: Handle) {
        self.is_late = true;
        self.wake_us = self.deadline_us;
        let node = turn.common.node;
        let silent: SmallVec<[NodeId; 4]> = self.tally.waiting().filter(|silent| *silent != node).collect();
        silent.iter().for_each(|silent| turn.avoid(*silent));
        if self.asked == Asked::Enough || (!self.has_object && self.asked == Asked::Nobody) {
            self.ask_all(turn, id);
        } else {
            self.ask_fallbacks(turn, id, silent.len());
        }
        if !self.has_object {
            self.hedge(turn, id);
        }
    }

    /// Reads the object elsewhere while the own disk does not tell.
    fn hedge(&mut self, turn: &mut EventContext<'_>, id: Handle) {
        if let Some(other) = self.resolver.instead_of(turn.common.node) {
            self.fetch(turn, id, other);
        }
    }

    fn fetch(&self, turn: &mut EventContext<'_>, id: Handle, node: NodeId) {
        let read = Message::ObjectRead { hash: self.hash, key: &self.key };
        let message = turn.write_message(self.partition, id.request(), &read);
        turn.send(node, self.partition, &message);
    }

    /// Does what can be done with what is known now.
    fn proceed(&mut self, turn: &mut EventContext<'_>, id: Handle) {
        if !self.has_object {
            // The own disk is late, and another node has answered since.
            if self.is_late {
                self.hedge(turn, id);
            }
            return;
        }
        // What is missing is waited for.
        if let Some(nodes) = self.resolver.missing(turn.common.node) {
            turn.common.counters.merged_reads += u64::from(!nodes.is_empty());
            nodes.into_iter().for_each(|node| self.fetch(turn, id, node));
            return;
        }
        if !self.is_answered {
            let has_own = self.has_own();
            let mut verdict = self.tally.verdict();
            let needs_all = if verdict == Verdict::Met { !has_own } else { self.tally.is_settled() };
            if needs_all && self.asked != Asked::All {
                self.ask_all(turn, id);
                verdict = self.tally.verdict();
            }
            let is_settled = self.tally.is_settled();
            match verdict {
                Verdict::Met if has_own || is_settled => self.answer(turn),
                _ if is_settled && self.begins_anew(turn) => return,
                _ if is_settled => self.answer_what_is_known(turn),
                _ => return,
            }
        }
        if self.tally.is_settled() {
            assert!(self.is_answered, "a read ends after its answer");
            self.repair(turn);
            self.phase = Phase::Done;
        }
    }

    /// Lets the read wait until more nodes may answer, if there is time for that.
    fn begins_anew(&mut self, turn: &EventContext<'_>) -> bool {
        let at_us = turn.now.steady_us + self.retry_us;
        // A node that passed a read on asks another owner. A read of the own disk that has not ended belongs to this attempt.
        let may = !self.origin.is_forward() && self.loads == 0 && at_us < self.deadline_us && !self.is_overtaken(turn);
        if may && (self.is_counted || turn.common.retry_budget.has_room(&turn.common.limits, 0)) {
            (self.phase, self.wake_us, self.retry_us) = (Phase::Waiting, at_us, next_retry_us(self.retry_us));
        }
        self.phase == Phase::Waiting
    }

    /// More nodes may answer now, or other ones: whether it waits for such. Then it asks at once, and soon again.
    pub(crate) fn hurry(&mut self) -> bool {
        if self.phase == Phase::Waiting {
            self.retry_us = NODES_RETRY_US;
        }
        self.phase == Phase::Waiting
    }

    /// Whether what is read from now on may be what the same client has written after it asked.
    fn is_overtaken(&self, turn: &EventContext<'_>) -> bool {
        turn.common.retry_budget.writes(self.hash) != self.writes
    }

    /// Whether the client's own last write is in it.
    fn has_own(&self) -> bool {
        self.own_last.is_none_or(|own| self.resolver.covers(own)) || mutated(Mutation::ReadIgnoresOwnLast)
    }

    fn answer(&mut self, turn: &mut EventContext<'_>) {
        assert!(!self.is_answered && self.has_object, "a client is answered once, with what was read");
        self.is_answered = true;
        let reach = if self.tally.has_owners() && self.has_own() { Reach::Owners } else { Reach::Nodes };
        turn.answer_found((self.origin, self.partition), &self.resolver.answer(turn.routes), reach);
    }

    /// Not enough have answered, and no more will.
    fn answer_what_is_known(&mut self, turn: &mut EventContext<'_>) {
        assert!(!self.is_answered && self.has_object, "a client is answered once, with what was read");
        let is_anything_known = self.tally.counted().1 > 0;
        if is_anything_known && self.tally.has_primaries() {
            self.is_answered = true;
            let is_met = self.tally.verdict() == Verdict::Met;
            let reach = if is_met { Reach::Nodes } else { Reach::Fewer };
            turn.answer_found((self.origin, self.partition), &self.resolver.answer(turn.routes), reach);
        } else {
            self.fail(turn, Failure::ReadTimeout);
        }
    }

    /// The deadline has passed.
    fn finish(&mut self, turn: &mut EventContext<'_>) {
        if self.phase == Phase::Queued {
            self.fail(turn, Failure::Busy);
        } else if !self.is_answered && self.has_object {
            if !mutated(Mutation::ReadAnswersWithoutTold) {
                self.resolver.lose_missing().into_iter().for_each(|node| self.tally.withdraw(node));
            }
            self.answer_what_is_known(turn);
        } else if !self.is_answered {
            self.fail(turn, Failure::ReadTimeout);
        }
        if self.has_object {
            self.repair(turn);
        }
        self.phase = Phase::Done;
    }

    fn fail(&mut self, turn: &mut EventContext<'_>, failure: Failure) {
        assert!(!self.is_answered, "a client is answered once");
        assert!(failure != Failure::InDoubt, "a read changes nothing");
        self.is_answered = true;
        self.phase = Phase::Done;
        turn.answer_failed((self.origin, self.partition), failure);
    }

    /// Owners that lack some of the answer get it.
    fn repair(&mut self, turn: &mut EventContext<'_>) {
        // Those too whose word does not count yet, because they have lost their disk.
        let owners = turn.preference_list(self.partition, self.quorum.n).owners;
        let stale = self.resolver.stale(self.tally.told().filter(|node| owners.contains(node)));
        if !stale.is_empty() {
            let key = Key { bytes: &self.key, partition: self.partition, hash: self.hash };
            repair(turn, &key, &self.resolver.answer(turn.routes), stale.into_iter());
        }
    }

    /// The end: large buffers go back.
    pub(crate) fn shrink(&mut self, keep: usize) {
        self.resolver.shrink(keep);
        self.own.iter_mut().for_each(|own| shrink(own, keep));
    }
}

/// The other owner that a read asks where one is enough; `None` while one of them is silent.
pub(crate) fn first_to_ask(turn: &EventContext<'_>, owners: &[NodeId]) -> Option<NodeId> {
    let others = || owners.iter().copied().filter(|owner| *owner != turn.common.node);
    others().all(|owner| answers(turn, owner)).then(|| others().min_by_key(|owner| rank(turn, *owner)))?
}

fn answers(turn: &EventContext<'_>, owner: NodeId) -> bool {
    turn.is_usable(owner) && !turn.is_doubted(owner)
}

/// The place of an owner among those that a read may ask, the lowest first: late ones last, and else another one in each period.
fn rank(turn: &EventContext<'_>, owner: NodeId) -> (bool, u64) {
    let mixed = (owner.raw() ^ (turn.now.steady_us / PREFERENCE_US)).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    (turn.was_late(owner), mixed.rotate_left(32).wrapping_mul(0xbf58_476d_1ce4_e5b9))
}
