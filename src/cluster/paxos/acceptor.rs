//! Claims: how a command becomes the only one that changes a key, without a leader.
//!
//! A lock or a counter has to change what really was there. Its coordinator is one of the *guards* of the key, which are the owners that
//! have everything. It stamps a dot, the *ballot*, and asks the guards for a promise:
//!
//! ```text
//! coordinator ── claim, ballot ──▶ guards     a guard that has promised no newer ballot promises this one, and tells its versions
//!             ◀── versions ─────              from most guards: what was written last is among them
//!             the command runs
//!             ── write ───────────▶ owners    its clock is the ballot's; a guard that has promised a newer one meanwhile refuses it
//!             ◀── stored ──────               by most guards: it is carried out
//! ```
//!
//! Why two cannot succeed side by side: of the guards that promise the newer ballot one has the older write, and tells of it, or it refuses
//! that write from then on. Whoever promises and whoever stores have to know the same guards, and since when each of them has everything:
//! the mark of the partition says so ([`crate::placement::route::PartitionState::mark`]). So the guards may change in between. Hints, and owners that are
//! being filled, get the write and never count.
//!
//! A write that ended in doubt may lie on one guard that the next claim does not hear. It must not come back beside that claim's write. So
//! all claimed writes have one actor ([`Actor::CLAIMS`]), and merging keeps only the one with the newest ballot. A clock is promised to one
//! coordinator only, so no two writes of a key have one dot.
//!
//! Promises are in memory only, and a start forgets them. So a promise counts only once the store's clock will be above its ballot after
//! every start ([`crate::data_plane::store::Store::keep_clock`]), and after a start nothing is promised below that clock. Each log write keeps the
//! clock for a while ahead: only a claim on an idle core waits for the disk.
//!
//! Invariant: whoever has told of a promise for a key promises no older ballot, and takes no older claimed write of it; over starts too.

use annulus_object::{Actor, Clock, Dot, KeyMap, ObjectView};

use crate::base::ids::{Fingerprint, NodeId, PartitionId};
use crate::base::limits::CLOCK_LAST;
use crate::base::mutation::{Mutation, mutated};
use crate::coordinator::read_resolver::Nodes;
use crate::data_plane::event::Quorum;
use crate::data_plane::event_context::EventContext;
use crate::data_plane::store::Store;
use crate::placement::route::Routes;
use crate::replica::counts_as_owner;

/// Promises of one half of the memory; of older ones only the newest ballot of all is known.
const KEPT_MAX: usize = 1 << 14;
/// After a start ballots begin so far ahead of the wall clock, in milliseconds. That protects promises of a store that keeps no clock.
const AHEAD_MS: u64 = 250;

/// How many of `n` copies are most of them.
pub(crate) fn majority_of(n: u8) -> u8 {
    n / 2 + 1 - u8::from(mutated(Mutation::PromisesOfFewer))
}

/// The guards of a key that answer, this node among them.
pub(crate) fn acceptors(turn: &EventContext<'_>, partition: PartitionId, n: u8) -> Nodes {
    acceptors_by(turn.routes, turn.common.node, partition, n)
}

fn acceptors_by(routes: &dyn Routes, own: NodeId, partition: PartitionId, n: u8) -> Nodes {
    let whole = routes.standing(partition).whole;
    let owners = routes.owners(partition).iter().copied().enumerate().take(usize::from(n));
    let answers = |node: NodeId| node == own || routes.is_up(node);
    owners.filter(|(seat, owner)| whole >> seat & 1 == 1 && answers(*owner)).map(|(_, owner)| owner).collect()
}

/// Whether as many guards answer as have to promise a key of `n` copies.
#[must_use]
pub fn are_enough(routes: &dyn Routes, own: NodeId, partition: PartitionId, n: u8) -> bool {
    acceptors_by(routes, own, partition, n).len() >= usize::from(majority_of(n))
}

/// How many acceptors must promise a key for a request: a majority, and as many as its read and its write need. One that
/// has not promised may refuse the write, which would then be in doubt.
pub(crate) fn promises_needed(Quorum { n, r, pr, w, pw, .. }: Quorum) -> u8 {
    majority_of(n).max(r).max(pr).max(w).max(pw)
}

/// Whether as many acceptors answer as must promise a key for a request with this quorum.
#[must_use]
pub fn can_prepare(routes: &dyn Routes, own: NodeId, partition: PartitionId, quorum: Quorum) -> bool {
    acceptors_by(routes, own, partition, quorum.n).len() >= usize::from(promises_needed(quorum))
}

/// Whether a read that R owners have answered shows that a majority of acceptors answers, whatever this node has heard of
/// them. Partial replicas are no acceptors, and they count for R only when all owners answer and no other node has data.
#[must_use]
pub fn read_reaches_acceptors(routes: &dyn Routes, partition: PartitionId, quorum: Quorum) -> bool {
    let (needed, standing) = (promises_needed(quorum), routes.standing(partition));
    let owners = || routes.owners(partition).iter().take(usize::from(quorum.n));
    let complete = (0..owners().count()).filter(|place| standing.whole >> place & 1 == 1).count();
    let may_count_partial = !standing.is_elsewhere && owners().all(|owner| routes.is_up(*owner));
    routes.knows_claims() && quorum.r >= needed && (complete >= usize::from(needed) || !may_count_partial)
}

/// Whether a checked object, empty where there is none, has a version that was written under a claim.
#[must_use]
pub fn has_claimed(object: &[u8]) -> bool {
    !object.is_empty()
        && ObjectView::checked_before(object).siblings().any(|sibling| sibling.dot.actor == Actor::CLAIMS)
}

/// Whether this node is a guard of a partition, for somebody who goes by the guards of this mark.
pub(crate) fn is_acceptor(turn: &mut EventContext<'_>, partition: PartitionId, mark: Fingerprint) -> bool {
    let is_same = turn.routes.standing(partition).mark == mark || mutated(Mutation::PromisesToOtherGuards);
    is_same && turn.takes(partition) && counts_as_owner(turn, partition)
}

/// What a write needs that was made for a claim.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Grant {
    pub(crate) ballot: Dot,
    /// By what the guards counted that promised it.
    pub(crate) mark: Fingerprint,
}

impl Grant {
    /// Whether nothing has come in between, and so many guards answer.
    pub(crate) fn holds(
        &self,
        turn: &mut EventContext<'_>,
        (partition, hash): (PartitionId, u128),
        (n, needed): (u8, u8),
    ) -> bool {
        is_acceptor(turn, partition, self.mark)
            && acceptors(turn, partition, n).len() >= usize::from(needed)
            && turn.common.promises.give((&*turn.store, turn.now.unix_ms), hash, self.ballot).is_ok()
    }
}

/// What a core remembers of one key.
#[derive(Debug, Clone, Copy)]
struct Promise {
    ballot: Dot,
    /// The last ballot whose write this core has coordinated and a majority has accepted.
    committed: Clock,
}

/// What one core has promised.
#[derive(Debug, Default)]
pub(crate) struct Acceptor {
    newer: KeyMap<Promise>,
    older: KeyMap<Promise>,
    /// At or below this everything may have been promised to others.
    forgotten: Option<Clock>,
}

impl Acceptor {
    /// The clock up to which everything may have been promised. The first call fixes it: earlier lives have promised
    /// nothing above it, and the later it comes, the further ballots are pushed ahead of the wall clock.
    pub(crate) fn begin(&mut self, store: &dyn Store, unix_ms: u64) -> Clock {
        *self.forgotten.get_or_insert_with(|| {
            let ahead = Clock::from_unix_ms((unix_ms + AHEAD_MS).min(CLOCK_LAST.unix_ms()), 0);
            if mutated(Mutation::PromisesForgotten) { Clock::ZERO } else { store.clock().max(ahead) }
        })
    }

    /// A majority has accepted the write of a ballot.
    pub(crate) fn note_committed(&mut self, hash: u128, ballot: Clock) {
        if let Some(promise) = self.newer.get_mut(&hash).or_else(|| self.older.get_mut(&hash)) {
            promise.committed = promise.committed.max(ballot);
        }
    }

    /// Whether this core knows that a majority has accepted the write of a ballot.
    pub(crate) fn is_committed(&self, hash: u128, ballot: Clock) -> bool {
        self.of(hash).is_some_and(|promise| promise.committed == ballot)
    }

    /// Looks keys up in one short loop, so that their cache misses overlap.
    pub(crate) fn prefetch(&self, hashes: impl Iterator<Item = u128>) {
        for hash in hashes {
            std::hint::black_box((self.newer.contains_key(&hash), self.older.contains_key(&hash)));
        }
    }

    fn of(&self, hash: u128) -> Option<Promise> {
        self.newer.get(&hash).or_else(|| self.older.get(&hash)).copied()
    }

    /// Promises a key to a ballot, in memory. Otherwise says above which clock a ballot has to be.
    pub(crate) fn give(&mut self, (store, unix_ms): (&dyn Store, u64), hash: u128, ballot: Dot) -> Result<(), Clock> {
        let (forgotten, before) = (self.begin(store, unix_ms), self.of(hash));
        let known = before.map(|promise| promise.ballot);
        // A promise that is known is the key's newest, whatever was forgotten of other keys since.
        if known.is_none() && ballot.clock <= forgotten {
            return Err(forgotten);
        }
        // Whoever writes at a clock was promised it by most guards.
        let is_rival =
            |known: &Dot| known.clock == ballot.clock && ![known.actor, Actor::CLAIMS].contains(&ballot.actor);
        if let Some(known) =
            known.filter(|known| (known.clock > ballot.clock || is_rival(known)) && !mutated(Mutation::PromisesBroken))
        {
            return Err(known.clock);
        }
        if self.newer.len() >= KEPT_MAX {
            std::mem::swap(&mut self.older, &mut self.newer);
            let newest = self.newer.drain().map(|(_, promise)| promise.ballot.clock).max();
            self.forgotten = self.forgotten.max(newest);
        }
        let committed = before.map_or(Clock::ZERO, |promise| promise.committed);
        self.newer.insert(hash, Promise { ballot, committed });
        Ok(())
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
