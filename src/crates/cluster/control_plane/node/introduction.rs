//! Initial synchronization (introduction): a node that has found a member requests its member list and its whole map.
//!
//! Otherwise the node would learn of the others one datagram at a time, which takes minutes with a thousand nodes. When
//! many nodes start together, none has the full state yet. So the node keeps asking members until a reply has nothing
//! new, or, if the map lists nodes that are not live, until several replies in a row have nothing new.
//!
//! Invariant: at most one request is in flight, and it is replaced only if it fails or times out; a synchronization has
//! at most [`ROUNDS_MAX`] replies.

use crate::base::ids::NodeId;

/// The limit of rounds. A cluster whose nodes all start together converges in fewer.
const ROUNDS_MAX: u32 = 12;
/// After this many consecutive replies with nothing new, nodes that are not live count as gone.
const IDLE_ROUNDS_MAX: u32 = 3;
/// The interval between rounds.
const ROUND_US: u64 = 1_000_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum State {
    /// There is no member to ask, or no need to ask.
    Idle,
    /// A request is due at `from_us`, to `whom` or else to any member.
    Wanted { whom: Option<NodeId>, from_us: u64 },
    /// A request is in flight and times out at `until_us`.
    Asked { whom: NodeId, until_us: u64, answers: Answers },
}

/// The parts of a reply received so far.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct Answers {
    members: bool,
    map: bool,
    is_news: bool,
}

/// The progress of the synchronization.
#[derive(Debug)]
pub(super) struct Introduction {
    state: State,
    rounds: u32,
    /// The number of consecutive latest rounds that had nothing new.
    idle_rounds: u32,
    /// A complete reply has arrived since the process started.
    is_answered: bool,
    /// A synchronization has completed since the process started.
    is_done: bool,
}

impl Introduction {
    pub(super) const fn new() -> Self {
        Self { state: State::Idle, rounds: 0, idle_rounds: 0, is_answered: false, is_done: false }
    }

    /// Whether the first synchronization is incomplete, so that incoming entries are already known to the other
    /// members.
    pub(super) const fn is_first(&self) -> bool {
        !self.is_done
    }

    /// Whether a member has sent its full state, which includes this node's earlier announcements.
    pub(super) const fn is_answered(&self) -> bool {
        self.is_answered
    }

    /// Starts a synchronization at once, with `whom` or else with any member.
    pub(super) const fn want(&mut self, whom: Option<NodeId>) {
        self.rounds = 0;
        self.idle_rounds = 0;
        self.state = State::Wanted { whom, from_us: 0 };
    }

    /// Cancels the synchronization.
    pub(super) const fn cancel(&mut self) {
        self.state = State::Idle;
    }

    /// When the next request is due, if any.
    pub(super) const fn next_due_us(&self) -> Option<u64> {
        match self.state {
            State::Idle => None,
            State::Wanted { from_us, .. } => Some(from_us),
            State::Asked { until_us, .. } => Some(until_us),
        }
    }

    /// Starts a round if one is due, and returns the member to ask: the preferred one, or any.
    pub(super) fn begin(
        &mut self,
        now_us: u64,
        timeout_us: u64,
        any: impl FnOnce() -> Option<NodeId>,
    ) -> Option<NodeId> {
        let whom = match self.state {
            State::Wanted { whom, from_us } if from_us <= now_us => whom.or_else(any),
            State::Asked { until_us, .. } if until_us <= now_us => any(),
            _ => return None,
        };
        self.state = match whom {
            Some(whom) => State::Asked { whom, until_us: now_us + timeout_us, answers: Answers::default() },
            None => State::Idle,
        };
        whom
    }

    /// Retries with another member at once if the one that was asked is unreachable.
    pub(super) fn on_unreachable(&mut self, peer: NodeId) {
        if matches!(self.state, State::Asked { whom, .. } if whom == peer) {
            self.state = State::Wanted { whom: None, from_us: 0 };
        }
    }

    /// Records the member list's arrival; `is_news` if it had unknown members. `hears_all` returns whether every node
    /// in the map is live.
    pub(super) fn on_members(&mut self, now_us: u64, from: NodeId, is_news: bool, hears_all: impl Fn() -> bool) {
        self.on_answer(now_us, from, Answers { members: true, map: false, is_news }, hears_all);
    }

    /// Records the arrival of a part of the map; `is_news` if it changed ours.
    pub(super) fn on_map(
        &mut self,
        now_us: u64,
        from: NodeId,
        (is_news, is_last): (bool, bool),
        hears_all: impl Fn() -> bool,
    ) {
        self.on_answer(now_us, from, Answers { members: false, map: is_last, is_news }, hears_all);
    }

    fn on_answer(&mut self, now_us: u64, from: NodeId, part: Answers, hears_all: impl Fn() -> bool) {
        let State::Asked { whom, answers, .. } = &mut self.state else { return };
        if *whom != from {
            return;
        }
        answers.members |= part.members;
        answers.map |= part.map;
        answers.is_news |= part.is_news;
        if !(answers.members && answers.map) {
            return;
        }
        self.rounds += 1;
        self.is_answered = true;
        self.idle_rounds = if answers.is_news { 0 } else { self.idle_rounds + 1 };
        let is_over = self.idle_rounds >= IDLE_ROUNDS_MAX || (self.idle_rounds > 0 && hears_all());
        if !is_over && self.rounds < ROUNDS_MAX {
            self.state = State::Wanted { whom: None, from_us: now_us + ROUND_US };
        } else {
            self.state = State::Idle;
            self.is_done = true;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{IDLE_ROUNDS_MAX, Introduction, ROUND_US, ROUNDS_MAX};
    use crate::base::ids::NodeId;

    #[test]
    fn members_are_asked_one_after_the_other_until_one_has_answered_both() {
        let (one, two) = (NodeId::new(1), NodeId::new(2));
        let mut introduction = Introduction::new();
        assert_eq!((introduction.begin(0, 10, || Some(one)), introduction.next_due_us()), (None, None));
        introduction.want(None);
        assert_eq!(introduction.begin(0, 10, || Some(one)), Some(one));
        assert_eq!((introduction.begin(9, 10, || Some(two)), introduction.next_due_us()), (None, Some(10)));
        assert_eq!(introduction.begin(10, 10, || Some(two)), Some(two));
        introduction.on_members(11, one, true, || true);
        introduction.on_members(11, two, false, || true);
        introduction.on_unreachable(one);
        introduction.on_map(11, two, (false, false), || true);
        assert!(introduction.is_first() && introduction.next_due_us() == Some(20));
        introduction.on_unreachable(two);
        assert_eq!(introduction.begin(11, 10, || Some(one)), Some(one));
        introduction.on_map(12, one, (false, true), || true);
        introduction.on_members(12, one, false, || true);
        assert!(!introduction.is_first() && introduction.next_due_us().is_none());
        introduction.want(Some(two));
        assert_eq!(introduction.begin(30, 10, || None), Some(two));
        introduction.cancel();
        assert_eq!(introduction.next_due_us(), None);
    }

    #[test]
    fn who_does_not_hear_all_asks_a_few_more() {
        let one = NodeId::new(1);
        let mut introduction = Introduction::new();
        introduction.want(None);
        let mut rounds = 0;
        while let Some(now_us) = introduction.next_due_us() {
            assert_eq!(introduction.begin(now_us, 10, || Some(one)), Some(one));
            introduction.on_members(now_us, one, rounds == 1, || false);
            introduction.on_map(now_us, one, (false, true), || false);
            rounds += 1;
        }
        assert_eq!(rounds, 2 + IDLE_ROUNDS_MAX, "the second answer had something");
    }

    #[test]
    fn who_learnt_something_asks_again_but_not_for_ever() {
        let one = NodeId::new(1);
        let mut introduction = Introduction::new();
        introduction.want(None);
        let mut rounds = 0;
        while let Some(now_us) = introduction.next_due_us() {
            assert_eq!(introduction.begin(now_us, 10, || Some(one)), Some(one));
            introduction.on_members(now_us, one, true, || true);
            introduction.on_map(now_us, one, (false, true), || true);
            rounds += 1;
            assert!(introduction.next_due_us().is_none_or(|due_us| due_us == now_us + ROUND_US));
        }
        assert_eq!((rounds, introduction.is_first()), (ROUNDS_MAX, false));
    }
}
