//! The CASPaxos acceptor (Rystsov 2018). Unlike the paper's, it keeps promises in memory only, and stores accepted
//! values as ordinary versions of the key.
//!
//! A lock or a counter needs an atomic read-modify-write. A key's *acceptors* are its complete replicas, and the
//! proposer is one of them. It assigns a dot, the *ballot*, and asks the acceptors for a promise:
//!
//! ```text
//! proposer ── prepare, ballot ──▶ acceptors   each promises, unless it promised a higher one, and reports its versions
//!          ◀── versions ───────               from a majority: they include the latest write
//!          the command runs
//!          ── accept (write) ───▶ replicas    its clock is the ballot's; a higher promise since then rejects it
//!          ◀── stored ─────────               by a majority: the write is committed
//! ```
//!
//! Two concurrent rounds cannot both succeed: some acceptor that promises the higher ballot either has the older write
//! and reports it, or refuses that write from then on. Both phases must agree on the acceptors, and on when each became
//! complete. The partition's fingerprint ([`crate::placement::route::PartitionState::mark`]) checks that, so the
//! acceptors may safely change at any time. Fallbacks get the write but never count, and partial replicas count only
//! in a unanimous quorum: see `unanimous`.
//!
//! An in-doubt write may be on one acceptor that the next round does not hear from. It must not resurface as a sibling
//! of that round's write. So all Paxos writes share one actor ([`Actor::CLAIMS`]), and a merge keeps only the highest
//! ballot. A clock value is promised to one proposer only, so no two writes of a key share a dot.
//!
//! A restart loses the promises. So a promise counts only once the store guarantees that its clock will exceed the
//! ballot after any restart ([`crate::data_plane::store::Store::keep_clock`]), and a restarted acceptor promises
//! nothing below that clock. Each write to the write-ahead log persists the clock some way ahead, so only a round on an
//! idle core waits for that. A promise also waits for the plain versions that it reports: see `unsynced`.
//!
//! Invariant: an acceptor that has sent a promise for a key neither promises nor accepts a lower ballot for it, even
//! after a restart.

use annulus_object::{Actor, Clock, Dot, KeyMap, ObjectView};

use crate::base::feature::Feature;
use crate::base::ids::{Fingerprint, NodeId, PartitionId, RequestId};
use crate::base::limits::CLOCK_LAST;
use crate::base::mutation::{Mutation, mutated};
use crate::bugs;
use crate::coordinator::read_resolver::Nodes;
use crate::data_plane::event::Quorum;
use crate::data_plane::event_context::EventContext;
use crate::data_plane::message::Message;
use crate::data_plane::store::Store;
use crate::paxos::conditional::{self, Base};
use crate::paxos::drain::expect_accept;
use crate::paxos::unanimous::{allows_unanimous, is_unanimous};
use crate::placement::route::Routes;
use crate::replica::{counts_as_owner, is_owner};

/// Promises per generation; there are two. Of evicted promises only the highest ballot is remembered.
const KEPT_MAX: usize = 1 << 14;
/// A generation grows by its promises to locks, up to this many: a core holds thousands of locks at once.
const LOCKS_MAX: usize = 2 * KEPT_MAX;
/// After a restart, ballots begin this many milliseconds ahead of the wall clock. That protects the promises of a store
/// that persists no clock.
const AHEAD_MS: u64 = 250;

/// The size of a majority of `n` replicas.
pub(crate) fn majority_of(n: u8) -> u8 {
    n / 2 + 1 - u8::from(mutated(Mutation::PromisesOfFewer))
}

/// The acceptors of a key that are up, including this node if it is one.
pub(crate) fn acceptors(context: &EventContext<'_>, partition: PartitionId, n: u8) -> Nodes {
    acceptors_by(context.routes, context.common.node, partition, n)
}

/// One bit per serving replica, set if it is an acceptor.
pub(crate) fn acceptor_positions(routes: &dyn Routes, partition: PartitionId, n: u8) -> u32 {
    if is_unanimous(routes, partition, n) { u32::MAX } else { routes.standing(partition).whole }
}

/// How many acceptors a phase needs whose request asks for `wanted`.
pub(crate) fn quorum_size(routes: &dyn Routes, partition: PartitionId, n: u8, wanted: u8) -> u8 {
    if is_unanimous(routes, partition, n) { n } else { wanted }
}

pub(crate) fn acceptors_by(routes: &dyn Routes, own: NodeId, partition: PartitionId, n: u8) -> Nodes {
    let positions = acceptor_positions(routes, partition, n);
    let owners = routes.owners(partition).iter().copied().enumerate().take(usize::from(n));
    let answers = |node: NodeId| node == own || routes.is_up(node);
    owners
        .filter(|(position, owner)| positions >> position & 1 == 1 && answers(*owner))
        .map(|(_, owner)| owner)
        .collect()
}

/// Whether enough of the `n` replicas of a key are acceptors and up: a majority, or all in a unanimous quorum.
#[must_use]
pub fn are_enough(routes: &dyn Routes, own: NodeId, partition: PartitionId, n: u8) -> bool {
    acceptors_by(routes, own, partition, n).len() >= usize::from(quorum_size(routes, partition, n, majority_of(n)))
}

/// How many acceptors must promise a key for a request: a majority, and as many as its read and its write need. An
/// acceptor that has not promised may refuse the write, which would then be in doubt.
#[must_use]
pub fn promises_needed(Quorum { n, r, pr, w, pw, .. }: Quorum) -> u8 {
    majority_of(n).max(r).max(pr).max(w).max(pw)
}

/// Whether enough acceptors are up to promise a key for a request with this quorum.
#[must_use]
pub fn can_prepare(routes: &dyn Routes, own: NodeId, partition: PartitionId, quorum: Quorum) -> bool {
    let needed = quorum_size(routes, partition, quorum.n, promises_needed(quorum));
    acceptors_by(routes, own, partition, quorum.n).len() >= usize::from(needed)
}

/// Whether replies from R replicas to a read prove that a majority of acceptors is reachable, regardless of the failure
/// detector. Partial replicas make no majority, and they count for R only when all nodes that may have data reply.
#[must_use]
pub fn read_reaches_acceptors(routes: &dyn Routes, partition: PartitionId, quorum: Quorum) -> bool {
    let needed = promises_needed(quorum);
    let state = routes.standing(partition);
    let owners = || routes.owners(partition).iter().take(usize::from(quorum.n));
    let complete = (0..owners().count()).filter(|place| state.whole >> place & 1 == 1).count();
    let asks_all_holders = !state.is_elsewhere || is_unanimous(routes, partition, quorum.n);
    let may_count_partial = asks_all_holders && owners().all(|owner| routes.is_up(*owner));
    routes.supports(Feature::Paxos) && quorum.r >= needed && (complete >= usize::from(needed) || !may_count_partial)
}

/// Whether a checked object, empty where there is none, has a version written by a Paxos round.
#[must_use]
pub fn has_claimed(object: &[u8]) -> bool {
    !object.is_empty()
        && ObjectView::checked_before(object).siblings().any(|sibling| sibling.dot.actor == Actor::CLAIMS)
}

/// Whether this node is an acceptor of a partition, for a proposer whose routes have the fingerprint `mark`.
#[inline]
pub(crate) fn is_acceptor(context: &mut EventContext<'_>, partition: PartitionId, mark: Fingerprint) -> bool {
    if context.healthy(partition).is_some_and(|healthy| healthy.mark == mark) {
        return true;
    }
    let is_same = context.routes.standing(partition).mark == mark || mutated(Mutation::PromisesToOtherGuards);
    is_same
        && context.takes(partition)
        && (counts_as_owner(context, partition) || is_in_unanimous_quorum(context, partition))
}

/// Promises another node's ballot. Returns false if this node gives no promises under that routes fingerprint.
///
/// Errors: the clock of a higher ballot that it has promised.
#[inline]
pub(crate) fn promise(
    context: &mut EventContext<'_>,
    partition: PartitionId,
    hash: u128,
    ballot: Dot,
    mark: Fingerprint,
) -> Result<bool, Clock> {
    if !is_acceptor(context, partition, mark) || context.common.drain.includes(partition) {
        return Ok(false);
    }
    if context.common.acceptor.is_held(hash) {
        // The other acceptors may form the quorum, and this node's next round of the key will be a classic one.
        conditional::note_contention(context, hash);
        return Ok(false);
    }
    if let Err(higher) = context.common.acceptor.give((&*context.store, context.now.unix_ms), hash, ballot) {
        // The bound from this node's start may rest on a wrong clock, which the proposer's next ballot would spread.
        return Err(if context.common.awaits_clocks { ballot.clock } else { higher });
    }
    expect_accept(context, partition, hash);
    Ok(true)
}

fn is_in_unanimous_quorum(context: &EventContext<'_>, partition: PartitionId) -> bool {
    let serving = u8::try_from(context.routes.owners(partition).len()).expect("replicas are few");
    is_owner(context, partition) && allows_unanimous(context.routes, partition, serving)
}

/// Whether a replica is down or suspected. It may have a write in doubt that no other node has.
pub(crate) fn has_silent_replica(context: &EventContext<'_>, partition: PartitionId) -> bool {
    let is_silent = |node: NodeId| !context.routes.is_up(node) || context.is_suspected(node);
    context.routes.owners(partition).iter().any(|replica| *replica != context.common.node && is_silent(*replica))
}

/// The result of a successful prepare phase, needed for the accept.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Grant {
    pub(crate) ballot: Dot,
    /// The routes fingerprint under which the acceptors promised.
    pub(crate) mark: Fingerprint,
    /// The end of the lease's extension for this write, if it is large.
    pub(crate) extended_until_us: Option<u64>,
    /// The acceptor that has assigned the ballot and holds the key until the accept arrives, if that is another node.
    pub(crate) queued_at: Option<NodeId>,
    /// The base of a conditional accept, which only this node has promised so far.
    pub(crate) base: Option<Base>,
}

impl Grant {
    /// Whether its write may supersede a write in doubt that the prepare has not read (rule E6). A stand-in proposes because
    /// some node has no answer from the first replica. Any replica may propose a conditional accept.
    pub(crate) fn may_supersede_unread(&self, context: &EventContext<'_>, partition: PartitionId) -> bool {
        let proposer = self.queued_at.unwrap_or(context.common.node);
        let is_stand_in = self.base.is_none() && context.routes.owners(partition).first() != Some(&proposer);
        is_stand_in || has_silent_replica(context, partition)
    }

    /// Tells that acceptor how the round has ended.
    #[inline]
    pub(crate) fn tell_queue(&self, context: &mut EventContext<'_>, partition: PartitionId, message: &Message<'_>) {
        if let Some(acceptor) = self.queued_at {
            let message = context.write_message(partition, RequestId::NONE, message);
            context.send(acceptor, partition, &message);
        }
    }

    /// Whether this node's promise and the routes still hold, and `needed` acceptors are up. After a long lease the ballot may be
    /// below the hint watermark: a GC horizon could then pass the write before all replicas have it (rule F1).
    pub(crate) fn holds(
        &self,
        context: &mut EventContext<'_>,
        (partition, hash): (PartitionId, u128),
        (n, needed): (u8, u8),
    ) -> bool {
        is_acceptor(context, partition, self.mark)
            && (context.store.takes_hint(self.ballot) || mutated(Mutation::BallotBelowWatermark))
            && acceptors(context, partition, n).len() >= usize::from(needed)
            && context.common.acceptor.give((&*context.store, context.now.unix_ms), hash, self.ballot).is_ok()
    }
}

/// The acceptor state of one key.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Promise {
    ballot: Dot,
    /// The last ballot whose write a majority has accepted, as its coordinator has seen.
    committed: Clock,
    conditional: Conditional,
    /// Until then this node's rounds of the key are classic, because other nodes write it too.
    contended_until_us: u64,
}

/// The part that a promise has in a conditional accept.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Conditional {
    No,
    /// This node has proposed it, and waits for the first yes. Meanwhile it promises and accepts no other ballot.
    Held,
    /// This node has accepted it from that proposer.
    AcceptedFrom(NodeId),
    /// None, but the accept that comes next is no contention: this node has forwarded that write itself.
    Forwarded,
}

impl Promise {
    /// Whether the round that it was given to has sent its write. One that writes nothing does not tell the acceptors.
    pub(crate) fn has_ended(&self) -> bool {
        self.ballot.actor == Actor::CLAIMS || self.is_committed(self.ballot.clock)
    }

    /// Whether this core knows that a majority has accepted the write of a ballot.
    pub(crate) fn is_committed(&self, ballot: Clock) -> bool {
        self.committed == ballot
    }

    /// Whether another node has had a round of the key lately.
    pub(crate) fn is_contended(&self, now_us: u64) -> bool {
        now_us < self.contended_until_us
    }

    /// Whether a conditional accept would disturb the round that it was given to.
    fn is_busy(&self) -> bool {
        self.conditional == Conditional::Held || !self.has_ended() && !bugs::CONDITIONAL_PREEMPTS_ROUND.is_on()
    }
}

/// The promises of one core.
#[derive(Debug, Default)]
pub(crate) struct Acceptor {
    newer: KeyMap<Promise>,
    older: KeyMap<Promise>,
    /// The highest ballot that this run has promised for any key.
    highest: Clock,
    /// The prepares of locks since `newer` began.
    locks: usize,
    /// Any ballot at or below this clock may have been promised to another proposer.
    forgotten: Clock,
    /// The same for the earlier runs of a store that persists no clock. It follows from the time of the start.
    before_start: Option<Clock>,
}

/// A clock above the ballots that were promised before this time.
fn bound_of_earlier_runs(unix_ms: u64) -> Clock {
    if mutated(Mutation::PromisesForgotten) {
        return Clock::ZERO;
    }
    Clock::from_unix_ms((unix_ms + AHEAD_MS).min(CLOCK_LAST.unix_ms()), 0)
}

impl Acceptor {
    /// The clock up to which any ballot may have been promised. The first call fixes it: earlier runs have promised
    /// nothing above it. The later that call, the further ballots are pushed ahead of the wall clock.
    #[inline]
    pub(crate) fn begin(&mut self, store: &dyn Store, unix_ms: u64) -> Clock {
        let before_start = match self.before_start {
            Some(before_start) => before_start,
            None => {
                self.forgotten = if mutated(Mutation::PromisesForgotten) { Clock::ZERO } else { store.clock() };
                *self.before_start.insert(bound_of_earlier_runs(unix_ms))
            }
        };
        self.forgotten.max(before_start)
    }

    /// Replaces the time of the start, which a majority of members has shown to be wrong, by the present time.
    pub(crate) fn correct_start(&mut self, unix_ms: u64) {
        if let Some(before_start) = &mut self.before_start {
            *before_start = bound_of_earlier_runs(unix_ms);
        }
    }

    /// The highest ballot that this run has promised for any key.
    #[inline]
    pub(crate) fn highest_promise(&self) -> Clock {
        self.highest
    }

    /// The highest ballot that may have been promised for a key, if it is at or above `clock`.
    #[inline]
    pub(crate) fn promise_since(&self, hash: u128, clock: Clock) -> Option<Clock> {
        // Most writes are newer than all promises, and need no lookup.
        if clock > self.highest.max(self.forgotten) {
            return None;
        }
        let promised = self.of(hash).map_or(self.forgotten, |promise| promise.ballot.clock);
        (promised >= clock).then_some(promised)
    }

    /// Makes room for the promise to a lock.
    pub(crate) fn reserve_for_lock(&mut self) {
        self.locks = LOCKS_MAX.min(self.locks + 1);
    }

    /// A majority has accepted the write of a ballot.
    #[inline(always)]
    pub(crate) fn note_committed(&mut self, hash: u128, ballot: Clock) {
        if let Some(promise) = self.of_mut(hash) {
            promise.committed = promise.committed.max(ballot);
        }
    }

    /// Whether this core knows that a majority has accepted the write of a ballot.
    pub(crate) fn is_committed(&self, hash: u128, ballot: Clock) -> bool {
        self.of(hash).is_some_and(|promise| promise.is_committed(ballot))
    }

    /// Whether the last ballot that another node has sent for a key was a prepare.
    pub(crate) fn awaits_accept(&self, hash: u128) -> bool {
        self.of(hash).is_some_and(|promise| promise.ballot.actor != Actor::CLAIMS)
    }

    /// Whether no round of a key is under way, and none of another node was lately.
    #[inline]
    pub(crate) fn is_free(&self, hash: u128, now_us: u64) -> bool {
        self.of(hash).is_none_or(|promise| promise.has_ended() && !promise.is_contended(now_us))
    }

    /// The state of a key, which this call keeps from being evicted soon.
    #[inline]
    pub(crate) fn recall(&mut self, hash: u128) -> Option<Promise> {
        if let Some(promise) = self.newer.get(&hash) {
            return Some(*promise);
        }
        let promise = self.older.remove(&hash)?;
        self.insert(hash, promise);
        Some(promise)
    }

    /// Notes that this node has forwarded the write of a key's round to its proposer.
    pub(crate) fn note_forwarded(&mut self, hash: u128) {
        if let Some(promise) = self.of_mut(hash).filter(|promise| promise.conditional == Conditional::No) {
            promise.conditional = Conditional::Forwarded;
        }
    }

    /// Whether no ballot of a key has arrived since then.
    pub(crate) fn awaits_forwarded(&self, hash: u128) -> bool {
        self.of(hash).is_some_and(|promise| promise.conditional == Conditional::Forwarded)
    }

    /// Lets a key that has a promise count as contended until then.
    pub(crate) fn note_contention(&mut self, hash: u128, until_us: u64) {
        if let Some(promise) = self.of_mut(hash) {
            promise.contended_until_us = until_us;
        }
    }

    /// The clock that a new ballot of a key has to exceed.
    #[inline(always)]
    pub(crate) fn promised_to(&mut self, store: &dyn Store, unix_ms: u64, hash: u128) -> Clock {
        let forgotten = self.begin(store, unix_ms);
        self.of(hash).map_or(forgotten, |promise| promise.ballot.clock)
    }

    /// Promises this node's own ballot for a conditional accept, and holds the key. Returns false if it may not.
    #[inline(always)]
    pub(crate) fn hold(&mut self, store: &dyn Store, unix_ms: u64, hash: u128, ballot: Dot) -> bool {
        let conditional = if bugs::PROPOSER_DOES_NOT_HOLD.is_on() { Conditional::No } else { Conditional::Held };
        self.give_if_free((store, unix_ms), hash, ballot, conditional, 0)
    }

    /// Promises the ballot of another node's conditional accept. Returns false if it may not.
    #[inline(always)]
    pub(crate) fn accept_if_free(
        &mut self,
        time: (&dyn Store, u64),
        hash: u128,
        (ballot, proposer): (Clock, NodeId),
        contended_until_us: u64,
    ) -> bool {
        let accepted = Conditional::AcceptedFrom(proposer);
        self.give_if_free(time, hash, Dot::new(ballot, Actor::CLAIMS), accepted, contended_until_us)
    }

    /// No majority has promised such a ballot yet. So it must be strictly above the promise, or two writes could share a dot.
    #[inline(always)]
    fn give_if_free(
        &mut self,
        (store, unix_ms): (&dyn Store, u64),
        hash: u128,
        ballot: Dot,
        conditional: Conditional,
        contended_until_us: u64,
    ) -> bool {
        let forgotten = self.begin(store, unix_ms);
        let new = Promise { ballot, committed: Clock::ZERO, conditional, contended_until_us };
        let is_above = |promised| ballot.clock > promised || bugs::CONDITIONAL_BALLOT_NOT_ABOVE_PROMISE.is_on();
        let may_replace = |before: &Promise| is_above(before.ballot.clock) && !before.is_busy();
        if let Some(promise) = self.newer.get_mut(&hash) {
            if !may_replace(promise) {
                return false;
            }
            *promise = Promise { committed: promise.committed, ..new };
            self.highest = self.highest.max(ballot.clock);
            return true;
        }
        match self.older.get(&hash) {
            Some(before) if may_replace(before) => self.insert(hash, Promise { committed: before.committed, ..new }),
            None if is_above(forgotten) => self.insert(hash, new),
            _ => return false,
        }
        true
    }

    /// Whether this node's promise is still that of a conditional accept which it has taken from this proposer.
    pub(crate) fn has_accepted(&self, hash: u128, ballot: Clock, proposer: NodeId) -> bool {
        let is_it = |it: &Promise| it.ballot.clock == ballot && it.conditional == Conditional::AcceptedFrom(proposer);
        self.of(hash).is_some_and(is_it)
    }

    /// Whether this node waits for the first yes to its conditional accept of a key.
    pub(crate) fn is_held(&self, hash: u128) -> bool {
        self.of(hash).is_some_and(|promise| promise.conditional == Conditional::Held)
    }

    /// Ends the hold of a ballot, if there is one. Returns whether the key is still promised to it.
    #[inline(always)]
    pub(crate) fn end_hold(&mut self, hash: u128, ballot: Dot) -> bool {
        let Some(promise) = self.of_mut(hash).filter(|promise| promise.ballot == ballot) else { return false };
        promise.conditional = Conditional::No;
        true
    }

    /// Looks keys up in one short loop, so that their cache misses overlap.
    pub(crate) fn prefetch(&self, hashes: impl Iterator<Item = u128>) {
        for hash in hashes {
            std::hint::black_box(self.of(hash).is_some());
        }
    }

    #[inline(always)]
    fn of(&self, hash: u128) -> Option<&Promise> {
        self.newer.get(&hash).or_else(|| self.older.get(&hash))
    }

    #[inline(always)]
    fn of_mut(&mut self, hash: u128) -> Option<&mut Promise> {
        self.newer.get_mut(&hash).or_else(|| self.older.get_mut(&hash))
    }

    /// Promises a key to a ballot, in memory. On rejection, returns the clock that a ballot must exceed.
    pub(crate) fn give(&mut self, (store, unix_ms): (&dyn Store, u64), hash: u128, ballot: Dot) -> Result<(), Clock> {
        let forgotten = self.begin(store, unix_ms);
        let before = self.of(hash).copied();
        let known = before.map(|promise| promise.ballot);
        // A remembered promise is the key's highest, whatever was evicted for other keys since.
        if known.is_none() && ballot.clock <= forgotten {
            return Err(forgotten);
        }
        // An accept (`Actor::CLAIMS`) is no rival: a majority has promised its clock to its proposer.
        let is_rival =
            |known: &Dot| known.clock == ballot.clock && ![known.actor, Actor::CLAIMS].contains(&ballot.actor);
        if let Some(known) =
            known.filter(|known| (known.clock > ballot.clock || is_rival(known)) && !mutated(Mutation::PromisesBroken))
        {
            return Err(known.clock);
        }
        if let Some(held) = before.filter(|promise| promise.conditional == Conditional::Held) {
            return Err(held.ballot.clock);
        }
        let committed = before.map_or(Clock::ZERO, |promise| promise.committed);
        let contended_until_us = before.map_or(0, |promise| promise.contended_until_us);
        self.insert(hash, Promise { ballot, committed, conditional: Conditional::No, contended_until_us });
        Ok(())
    }

    #[inline]
    fn insert(&mut self, hash: u128, promise: Promise) {
        if self.newer.len() >= KEPT_MAX + self.locks {
            self.locks = 0;
            std::mem::swap(&mut self.older, &mut self.newer);
            let evicted = self.newer.extract_if(|_, promise| promise.conditional != Conditional::Held);
            let newest = evicted.map(|(_, promise)| promise.ballot.clock).max();
            self.forgotten = self.forgotten.max(newest.unwrap_or(Clock::ZERO));
        }
        self.newer.insert(hash, promise);
        self.highest = self.highest.max(promise.ballot.clock);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::data_plane::store::example::Stamps;

    fn ballot(clock: u64, node: u64) -> Dot {
        Dot::new(Clock::from_raw(clock).unwrap(), Actor::new(node, 1))
    }

    #[test]
    fn an_older_ballot_is_refused_also_when_its_promise_is_forgotten() {
        let (store, mut promises) = (Stamps(Actor::new(1, 1), 100), Acceptor::default());
        let ahead = |clock: u64| Err(Clock::from_raw(clock).unwrap());
        assert_eq!(promises.give((&store, 0), 7, ballot(100, 1)), ahead(100), "before the start");
        assert_eq!(promises.give((&store, 0), 7, ballot(110, 2)), Ok(()));
        assert_eq!(promises.give((&store, 0), 7, ballot(110, 2)), Ok(()), "it writes");
        assert_eq!(promises.give((&store, 0), 7, ballot(110, 3)), ahead(110), "a clock is promised once");
        assert_eq!(promises.give((&store, 0), 8, ballot(105, 1)), Ok(()), "another key");
        for number in 0..2 * KEPT_MAX as u64 {
            assert_eq!(promises.give((&store, 0), 1_000 + u128::from(number), ballot(200 + number, 1)), Ok(()));
        }
        assert!(promises.newer.len() + promises.older.len() <= 2 * KEPT_MAX);
        assert!(promises.give((&store, 0), 7, ballot(109, 1)).is_err(), "nobody knows the promise any more");
    }

    #[test]
    #[ignore = "slow"]
    fn locks_do_not_evict_each_others_promises() {
        let (store, mut promises) = (Stamps(Actor::new(1, 1), 100), Acceptor::default());
        assert!((1..KEPT_MAX).all(|key| promises.give((&store, 0), !(key as u128), ballot(110, 1)).is_ok()));
        for key in (0..LOCKS_MAX).chain(0..LOCKS_MAX) {
            promises.reserve_for_lock();
            assert_eq!(promises.give((&store, 0), key as u128, ballot(120, 1)), Ok(()));
        }
    }

    #[cfg(feature = "mutations")]
    #[test]
    fn a_start_that_forgets_promises_grants_an_older_ballot() {
        let _on = crate::base::mutation::switch(Some(Mutation::PromisesForgotten));
        assert_eq!(Acceptor::default().give((&Stamps(Actor::new(1, 1), 100), 0), 7, ballot(100, 1)), Ok(()));
    }

    #[test]
    fn a_promise_holds_while_newer_ballots_of_other_keys_are_forgotten() {
        let (store, mut promises) = (Stamps(Actor::new(1, 1), 100), Acceptor::default());
        let mut give = |key: usize, clock| promises.give((&store, 0), key as u128, ballot(clock, 1));
        assert!((1..2 * KEPT_MAX).all(|key| give(key, 900).is_ok()));
        assert_eq!(give(0, 110), Ok(()));
        assert_eq!(give(2 * KEPT_MAX, 900), Ok(()));
        assert!(give(1, 900).is_err(), "the older half is forgotten");
        assert_eq!(give(0, 110), Ok(()), "a refusal would leave the write in doubt");
    }
}
