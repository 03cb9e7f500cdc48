//! Cluster-wide FLUSHALL: all members agree on a cutoff, a hybrid logical clock value. Every version with a dot up to
//! the cutoff is deleted, wherever it arrives from.
//!
//! ```text
//!  leader: proposes a cutoff ──▶ every member assigns dots above the cutoff from now on,
//!                            ◀── and reports the clock of its newest dot
//!  (if a dot was newer: one more round, with the newest clock as the cutoff)
//!  leader: commits the cutoff ──▶ every member deletes the versions up to it   ◀── deleted here
//! ```
//!
//! Each member publishes its state in its own register of the membership map, so a lost message loses nothing, and an
//! absent member catches up when it returns. Nothing is deleted while a member does not respond, because it may still
//! acknowledge writes with dots below the cutoff.
//!
//! Every earlier write is deleted, because each write acknowledged before the proposal is at or below the cutoff. No
//! later write is lost, because by the time of the commit all members assign dots above the cutoff.
//!
//! A transaction must not carry a value across the cutoff (rule TX20). So a member ends its transactions before it
//! acknowledges a proposal, and begins none until that is committed or withdrawn. The first round only does that: a
//! transaction may get a dot from a member that has acknowledged already.
//!
//! FLUSHDB of database 0 uses the same protocol, unless a member has, or may have, keys in another database. Then this
//! protocol deletes nothing, and the caller deletes key by key. A member reports such keys when it acknowledges the
//! proposal; its later dots are above the cutoff.
//!
//! Invariant: the clocks that a node publishes never decrease.

use annulus_object::Clock;

use crate::base::ids::NodeId;
use crate::base::mutation::{Mutation, mutated};
use crate::control_plane::membership::Stamp;

/// One node's FLUSHALL state, as published in the membership map.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Flush {
    /// The cutoff that this node proposes: all others must assign dots above it.
    pub asks: Clock,
    /// The newest proposal that this node has acknowledged. It assigns dots above that cutoff.
    pub heard: Option<Stamp>,
    /// The clock of this node's newest dot before that acknowledgement.
    pub stamped: Clock,
    /// Whether this node may then have had keys in databases other than 0.
    pub has_databases: bool,
    /// The committed cutoff: every version up to it is deleted, wherever it arrives from.
    pub dead: Clock,
    /// The cutoff up to which this node has carried out the deletion.
    pub gone: Clock,
}

impl Flush {
    /// Whether this node's proposal may still be committed, given the greatest committed cutoff.
    #[must_use]
    pub fn is_open(&self, dead: Clock) -> bool {
        self.asks > dead && is_by_birth(self.asks)
    }

    /// Announces that this node will not commit its open proposal. Before version 10 that reads as a new proposal.
    pub fn withdraw(&mut self) {
        assert!(is_by_birth(self.asks), "the proposal is open");
        self.asks = Clock::from_unix_ms(self.asks.unix_ms() + 1, WITHDRAWN);
    }

    /// The cutoff that this node has proposed last, also if it has withdrawn it.
    fn proposal(&self) -> Clock {
        match self.asks.logical() {
            WITHDRAWN => Clock::from_unix_ms(self.asks.unix_ms().saturating_sub(1), BY_BIRTH),
            _ => self.asks,
        }
    }

    /// Acknowledges a proposal, with the clock of this node's newest dot and whether it has keys in databases other
    /// than 0.
    pub fn hear(&mut self, proposal: Stamp, stamped: Clock, has_databases: bool) {
        assert!(self.heard < Some(proposal), "a proposal is answered once");
        self.heard = Some(proposal);
        self.stamped = stamped;
        self.has_databases = has_databases;
    }

    /// Records that this node has deleted everything up to `clock`.
    pub fn let_go(&mut self, clock: Clock) {
        assert!(self.gone < clock, "a clock only rises");
        // Republish the commit, so that it spreads even if no other node that published it remains.
        self.gone = clock;
        self.dead = self.dead.max(clock);
    }
}

/// The newest proposal.
pub fn question(said: impl Iterator<Item = (NodeId, Flush)>) -> Option<Stamp> {
    let asked = said.filter(|(_, flush)| flush.asks > Clock::ZERO);
    asked.map(|(author, flush)| Stamp { clock: flush.proposal(), author }).max()
}

/// A clock for a new proposal: above every proposed, acknowledged or committed cutoff. A forgotten node's proposal
/// survives only in the acknowledgements of others.
pub fn above_all(said: impl Iterator<Item = (NodeId, Flush)>) -> Clock {
    let newest = |(_, flush): (NodeId, Flush)| {
        let heard = flush.heard.map_or(Clock::ZERO, |heard| heard.clock);
        flush.asks.max(flush.dead).max(heard)
    };
    said.map(newest).fold(Clock::ZERO, Clock::max).next()
}

/// The greatest committed cutoff.
pub fn dead_to(said: impl Iterator<Item = (NodeId, Flush)>) -> Clock {
    said.map(|(_, flush)| flush.dead).fold(Clock::ZERO, Clock::max)
}

/// The logical counter of a flush marker that removes values by birth: the last of its millisecond, which no dot
/// reaches.
const BY_BIRTH: u16 = (1 << 14) - 1;
/// The logical counter that withdraws the proposal of the millisecond before.
const WITHDRAWN: u16 = BY_BIRTH - 1;

/// The next flush marker at or above a clock that removes values by their birth (rule S15a).
///
/// Before protocol version 7 a rewritten value outlived a FLUSHALL, and clients may have used it ever since. So the
/// rule applies only to markers decided while all members know it; their logical counter identifies them.
#[must_use]
pub fn by_birth(clock: Clock) -> Clock {
    Clock::from_unix_ms(clock.unix_ms(), BY_BIRTH)
}

/// Whether a marker was made by [`by_birth`].
#[must_use]
pub fn is_by_birth(marker: Clock) -> bool {
    marker.logical() == BY_BIRTH
}

/// The leader's state of a FLUSHALL.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Leading {
    proposal: Stamp,
    step: FlushStep,
    /// Delete nothing if any member has keys in databases other than 0.
    only_alone: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum FlushStep {
    /// Members end their transactions.
    Pausing,
    /// Collecting each member's newest dot.
    Finding,
    /// All members move their clocks above the newest dot.
    Lifting,
    /// The cutoff is committed; members are deleting.
    Committed,
}

/// The progress of a FLUSHALL.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Going {
    /// Waiting for this member.
    Waits(NodeId),
    /// This node's state has changed and must be published.
    Says,
    /// All members have deleted their data.
    Done,
    /// This member's newest dot is too far in the future: the others do not follow a clock that runs ahead.
    Ahead(NodeId),
    /// A member has keys in databases other than 0, so nothing is deleted.
    Shared,
    /// Another node's newer proposal has superseded this one. Start again when that one is done.
    Overtaken(Stamp),
}

impl Leading {
    /// Proposes `clock`, which is at least [`above_all`]. With `only_alone`, nothing is deleted if any member has keys
    /// in databases other than 0.
    pub fn begin(own: NodeId, clock: Clock, flush: &mut Flush, only_alone: bool) -> Self {
        assert!(clock > flush.asks, "a proposal is newer than the one before");
        flush.asks = clock;
        let mut leading = Self { proposal: Stamp { clock, author: own }, step: FlushStep::Finding, only_alone };
        if mutated(Mutation::FlushWithoutLifting) {
            leading.tell(flush);
        }
        leading
    }

    /// Puts a round first in which the members end their transactions.
    #[must_use]
    pub fn with_pause(self) -> Self {
        if self.is_decided() { self } else { Self { step: FlushStep::Pausing, ..self } }
    }

    /// The cutoff, proposed or committed.
    #[must_use]
    pub fn clock(&self) -> Clock {
        self.proposal.clock
    }

    /// Whether the cutoff is committed, so that the deletion will complete whatever happens.
    #[must_use]
    pub fn is_decided(&self) -> bool {
        self.step == FlushStep::Committed
    }

    /// Advances by the published states of all members, this node included. `members` lists every node that may assign
    /// dots or hold old data. `latest` is the latest acceptable cutoff.
    pub fn go_on(
        &mut self,
        flush: &mut Flush,
        latest: Clock,
        members: impl Iterator<Item = NodeId> + Clone,
        said: impl Fn(NodeId) -> Flush,
    ) -> Going {
        if self.step == FlushStep::Committed {
            let late = members.clone().find(|node| said(*node).gone < self.proposal.clock);
            return late.map_or(Going::Done, Going::Waits);
        }
        let heard = |node: NodeId| said(node).heard;
        if let Some(newer) = members.clone().filter_map(heard).find(|heard| *heard > self.proposal) {
            return Going::Overtaken(newer);
        }
        if let Some(silent) = members.clone().find(|node| heard(*node) != Some(self.proposal)) {
            return Going::Waits(silent);
        }
        if self.only_alone && members.clone().any(|node| said(node).has_databases) {
            return Going::Shared;
        }
        let newest = members.map(|node| (said(node).stamped, node)).max();
        let (newest, node) = newest.expect("the leader is a member");
        if self.step != FlushStep::Lifting && newest > latest {
            return Going::Ahead(node);
        }
        if self.step == FlushStep::Pausing {
            self.step = FlushStep::Finding;
            self.proposal.clock = by_birth(newest.max(self.proposal.clock.next()));
            flush.asks = self.proposal.clock;
        } else if self.step == FlushStep::Finding && newest > self.proposal.clock {
            let newest = if is_by_birth(self.proposal.clock) { by_birth(newest) } else { newest };
            self.proposal.clock = newest;
            self.step = FlushStep::Lifting;
            flush.asks = newest;
        } else {
            self.tell(flush);
        }
        Going::Says
    }

    fn tell(&mut self, flush: &mut Flush) {
        self.step = FlushStep::Committed;
        flush.dead = flush.dead.max(self.proposal.clock);
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    fn at(ms: u64) -> Clock {
        Clock::from_unix_ms(1_700_000_000_000 + ms, 0)
    }

    #[test]
    fn a_marker_by_birth_stays_one_when_it_is_lifted() {
        let node = NodeId::new(1);
        for (asked, expected) in [(by_birth(at(5)), by_birth(at(9))), (at(5), at(9))] {
            let mut flush = Flush::default();
            let mut leading = Leading::begin(node, asked, &mut flush, false);
            let said = Flush { heard: Some(Stamp { clock: asked, author: node }), stamped: at(9), ..flush };
            assert_eq!(leading.go_on(&mut flush, Clock::MAX, [node].into_iter(), |_| said), Going::Says);
            assert_eq!((leading.clock(), is_by_birth(leading.clock())), (expected, is_by_birth(asked)));
        }
    }

    /// Members that hear each other at once, and stamp a millisecond apart.
    struct Members(Vec<(NodeId, Cell<Flush>, Cell<Clock>)>);

    impl Members {
        fn new(clocks: &[u64]) -> Self {
            let member = |(number, clock): (u64, &u64)| {
                let clock = Cell::new(at(*clock));
                (NodeId::new(number), Cell::default(), clock)
            };
            Self((1..).zip(clocks).map(member).collect())
        }

        fn said(&self) -> impl Iterator<Item = (NodeId, Flush)> {
            self.0.iter().map(|(node, flush, _)| (*node, flush.get()))
        }

        fn of(&self, wanted: NodeId) -> &Cell<Flush> {
            &self.0.iter().find(|(node, ..)| *node == wanted).unwrap().1
        }

        /// All but some hear of what is said, and stamp once more.
        fn react(&self, deaf: Option<NodeId>) {
            let (proposal, dead) = (question(self.said()), dead_to(self.said()));
            for (_, said, clock) in self.0.iter().filter(|(node, ..)| Some(*node) != deaf) {
                let mut flush = said.get();
                if let Some(proposal) = proposal.filter(|proposal| flush.heard < Some(*proposal)) {
                    flush.hear(proposal, clock.get(), false);
                    clock.set(clock.get().max(proposal.clock));
                }
                if flush.gone < dead {
                    flush.let_go(dead);
                }
                said.set(flush);
                clock.set(clock.get().next());
            }
        }

        fn go_on(&self, leading: &mut Leading, own: NodeId) -> Going {
            let mut flush = self.of(own).get();
            let (latest, members) = (at(1_000), self.0.iter().map(|(node, ..)| *node));
            let going = leading.go_on(&mut flush, latest, members, |node| self.of(node).get());
            self.of(own).set(flush);
            going
        }
    }

    #[test]
    fn the_clock_is_above_every_earlier_stamp_and_below_every_later_one() {
        let (own, deaf) = (NodeId::new(1), NodeId::new(3));
        for clocks in [[5, 5, 5], [5, 9, 7], [9, 5, 5]] {
            let members = Members::new(&clocks);
            let before: Vec<Clock> = members.0.iter().map(|(.., clock)| clock.get()).collect();
            let mut flush = Flush::default();
            let mut leading = Leading::begin(own, before[0].next(), &mut flush, true);
            members.of(own).set(flush);
            members.react(Some(deaf));
            assert_eq!(members.go_on(&mut leading, own), Going::Waits(deaf));
            assert_eq!(dead_to(members.said()), Clock::ZERO, "nothing is deleted while somebody is silent");
            let mut proposals = 1;
            while !leading.is_decided() {
                members.react(None);
                assert_eq!(members.go_on(&mut leading, own), Going::Says);
                proposals += 1;
            }
            let dead = dead_to(members.said());
            assert!(before.iter().all(|stamp| *stamp <= dead) && dead == leading.clock());
            assert!(members.0.iter().all(|(.., clock)| clock.get() >= dead), "the next stamp is above");
            assert!(proposals <= 3, "the newest stamp is asked for once");
            assert!(matches!(members.go_on(&mut leading, own), Going::Waits(_)));
            members.react(None);
            assert_eq!(members.go_on(&mut leading, own), Going::Done);
        }
    }

    #[test]
    fn nobody_follows_a_clock_that_is_far_ahead() {
        let (own, members) = (NodeId::new(1), Members::new(&[5, 1_001]));
        let mut flush = Flush::default();
        let mut leading = Leading::begin(own, at(6), &mut flush, false);
        members.of(own).set(flush);
        members.react(None);
        assert_eq!(members.go_on(&mut leading, own), Going::Ahead(NodeId::new(2)));
        assert_eq!(dead_to(members.said()), Clock::ZERO);
    }

    #[test]
    fn nothing_is_deleted_if_another_database_has_keys() {
        let (own, other) = (NodeId::new(1), NodeId::new(2));
        for only_alone in [false, true] {
            let members = Members::new(&[5, 5]);
            let mut flush = Flush::default();
            let mut leading = Leading::begin(own, at(6), &mut flush, only_alone);
            members.of(own).set(flush);
            members.react(None);
            members.of(other).set(Flush { has_databases: true, ..members.of(other).get() });
            let expected = if only_alone { Going::Shared } else { Going::Says };
            assert_eq!(members.go_on(&mut leading, own), expected);
            assert_eq!(dead_to(members.said()) > Clock::ZERO, !only_alone);
        }
    }

    #[test]
    fn of_two_the_newer_proposal_goes_on_and_the_other_begins_anew() {
        let members = Members::new(&[5, 5]);
        let (one, two) = (NodeId::new(1), NodeId::new(2));
        let begin = |own, ms| {
            let mut flush = members.of(own).get();
            let leading = Leading::begin(own, at(ms), &mut flush, false);
            members.of(own).set(flush);
            leading
        };
        let (mut first, mut second) = (begin(one, 6), begin(two, 6));
        members.react(None);
        let newer = Stamp { clock: at(6), author: two };
        assert_eq!(members.go_on(&mut first, one), Going::Overtaken(newer));
        assert_eq!(members.go_on(&mut second, two), Going::Says);
        members.react(None);
        assert_eq!(members.go_on(&mut second, two), Going::Done);
        let mut again = begin(one, 9);
        members.react(None);
        assert_eq!(members.go_on(&mut again, one), Going::Says);
    }
}
