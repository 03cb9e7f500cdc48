//! The search for a legal order of one key's operations (Wing and Gong, with Lowe's memoisation).
//!
//! Ours differs in three ways:
//!
//! * The state is a list of sibling versions, the winner first, instead of one value.
//! * The search is best-first. A step that needs a write in doubt or an allowance for siblings costs as much as several
//!   ordinary steps gain, so the search tries other orders of the latest operations before it takes such a step.
//! * A state is pruned if an equal one was reached with a subset of its spent writes in doubt.

use std::collections::BinaryHeap;
use std::rc::Rc;

use crate::data_flow::DataFlow;
use crate::hash::{Map, Set};
use crate::history::Timestamp;
use crate::key_history::{KeyHistory, Staleness};
use crate::model::{Effect, Entry};

/// The states that one key's search may generate, and the addition for each operation.
const BUDGET: u64 = 200_000;
const BUDGET_PER_OPERATION: u64 = 200;
/// The cost of an unusual step, in ordinary steps.
const PENALTY: i64 = 8;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Verdict {
    Legal,
    /// No order gets past the operation `culprit`.
    Illegal {
        culprit: usize,
    },
    Undecided,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct BitSet(Vec<u64>);

impl BitSet {
    fn new(capacity: usize) -> Self {
        Self(vec![0; capacity.div_ceil(64)])
    }

    fn contains(&self, index: usize) -> bool {
        self.0[index / 64] >> (index % 64) & 1 == 1
    }

    fn insert(&mut self, index: usize) {
        self.0[index / 64] |= 1 << (index % 64);
    }

    fn remove(&mut self, index: usize) {
        self.0[index / 64] &= !(1 << (index % 64));
    }

    fn is_subset(&self, other: &Self) -> bool {
        self.0.iter().zip(&other.0).all(|(own, other)| own & !other == 0)
    }

    fn iter(&self) -> impl Iterator<Item = usize> {
        self.0.iter().enumerate().flat_map(|(position, word)| {
            let rests = std::iter::successors(Some(*word), |rest| Some(rest & rest.wrapping_sub(1)));
            rests.take_while(|rest| *rest != 0).map(move |rest| position * 64 + rest.trailing_zeros() as usize)
        })
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
struct Version {
    entry: Entry,
    writer: usize,
    /// The last exact command that found this version and may have proposed it again. At first the writer.
    proposer: usize,
}

impl Version {
    fn new(entry: Entry, writer: usize) -> Self {
        Self { entry, writer, proposer: writer }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct State {
    /// The acknowledged operations that have no place in the order yet.
    remaining: BitSet,
    /// The winner, then its siblings in sorted order. Empty before the first write.
    versions: Vec<Version>,
    /// The last step was a write in doubt. Only a step that looks at its result is worth taking next.
    awaits_observer: bool,
}

#[derive(Debug, Clone)]
struct Node {
    state: State,
    /// Bit `2 * i`: operation `i` is in doubt and has taken effect. Bit `2 * i + 1`: it has had its second effect.
    spent: BitSet,
}

/// The kinds of step from a node, the cheapest first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Tier {
    /// An acknowledged operation runs on the current state.
    Ordinary,
    /// A write in doubt takes effect, or a blind write loses or takes effect again.
    Unusual,
    /// An operation runs on a stale base.
    Stale,
}

/// The operations that may take the next step.
struct Frontier {
    /// The remaining operations that began before `horizon`.
    open: Vec<usize>,
    /// The earliest end of a remaining operation.
    horizon: Timestamp,
}

pub(crate) fn search(key: &KeyHistory<'_>, flow: &DataFlow<'_>, steps: &mut u64) -> Verdict {
    let mut remaining = BitSet::new(key.operations.len());
    for operation in key.indices().filter(|operation| !key.is_in_doubt(*operation)) {
        let is_exempt = |read| key.rules.staleness != Staleness::None || flow.is_explained_by_overlap(read);
        if !(key.is_read(operation) && is_exempt(operation)) {
            remaining.insert(operation);
        }
    }
    let mut search = Search::new(key, flow, remaining.clone());
    let state = State { remaining, versions: Vec::new(), awaits_observer: false };
    search.enqueue(Node { state, spent: BitSet::new(2 * key.operations.len()) }, 0);
    let verdict = search.run();
    *steps += search.steps;
    verdict
}

struct Search<'a> {
    key: &'a KeyHistory<'a>,
    flow: &'a DataFlow<'a>,
    /// The acknowledged operations that the order has to contain.
    ordered: BitSet,
    /// The writes in doubt, the latest first, each with the first write in doubt that is interchangeable with it.
    in_doubt: Vec<(usize, usize)>,
    /// For each transaction, its WATCH.
    watches: Vec<Option<usize>>,
    /// The start of the first flush in doubt. Rule 6 allows every order from then on.
    goal: Timestamp,
    nodes: Vec<Rc<Node>>,
    /// Score, index in `nodes` and the steps to try. Among equal scores the newest node comes first.
    queue: BinaryHeap<(i64, usize, Tier)>,
    visited: Map<State, Vec<usize>>,
    steps: u64,
}

impl<'a> Search<'a> {
    fn new(key: &'a KeyHistory<'a>, flow: &'a DataFlow<'a>, ordered: BitSet) -> Self {
        let watches: Vec<_> = key.indices().map(|operation| key.watch_of(operation)).collect();
        let in_doubt: Vec<usize> = key.indices().filter(|index| key.is_in_doubt(*index)).collect();
        let is_interchangeable = |a: usize, b: usize| {
            key.instructions[a] == key.instructions[b]
                && (key.operations[a].access, watches[a]) == (key.operations[b].access, watches[b])
                && key.flushes.iter().all(|flush| (key.start(a) < flush.end) == (key.start(b) < flush.end))
        };
        let class = |write| in_doubt.iter().copied().find(|first| is_interchangeable(*first, write)).unwrap_or(write);
        let endless_flushes = key.flushes.iter().filter(|flush| flush.end == Timestamp::NEVER);
        Self {
            key,
            flow,
            ordered,
            in_doubt: in_doubt.iter().rev().map(|write| (*write, class(*write))).collect(),
            watches,
            goal: endless_flushes.map(|flush| flush.start).min().unwrap_or(Timestamp::NEVER),
            nodes: Vec::new(),
            queue: BinaryHeap::new(),
            visited: Map::default(),
            steps: 0,
        }
    }

    fn run(&mut self) -> Verdict {
        let budget = BUDGET + BUDGET_PER_OPERATION * self.key.operations.len() as u64;
        let mut furthest = None;
        while let Some((score, index, tier)) = self.queue.pop() {
            let node = Rc::clone(&self.nodes[index]);
            let frontier = self.frontier(&node.state);
            if frontier.horizon >= self.goal {
                return Verdict::Legal;
            }
            if self.steps > budget {
                return Verdict::Undecided;
            }
            let due = frontier.open.iter().copied().find(|open| self.key.end(*open) == frontier.horizon);
            furthest = furthest.max(due.map(|due| (frontier.horizon, due)));
            if let Some(successor) = self.read_step(&node, &frontier) {
                self.enqueue(successor, score + 1);
                continue;
            }
            let (successors, gain, next_tier) = match tier {
                Tier::Ordinary => (self.ordinary_steps(&node, &frontier), 1, Some(Tier::Unusual)),
                Tier::Unusual => (self.unusual_steps(&node, &frontier), 0, Some(Tier::Stale)),
                Tier::Stale => (self.stale_steps(&node, &frontier), 0, None),
            };
            self.queue.extend(next_tier.map(|tier| (score - PENALTY, index, tier)));
            successors.into_iter().for_each(|successor| self.enqueue(successor, score + gain));
        }
        Verdict::Illegal { culprit: furthest.expect("the first node has a remaining operation").1 }
    }

    fn enqueue(&mut self, mut node: Node, score: i64) {
        self.steps += 1;
        if let Some(siblings) = node.state.versions.get_mut(1..) {
            siblings.sort_unstable();
        }
        let rivals = self.visited.entry(node.state.clone()).or_default();
        if rivals.iter().any(|rival| self.nodes[*rival].spent.is_subset(&node.spent)) {
            return;
        }
        rivals.retain(|rival| !node.spent.is_subset(&self.nodes[*rival].spent));
        rivals.push(self.nodes.len());
        self.queue.push((score, self.nodes.len(), Tier::Ordinary));
        self.nodes.push(Rc::new(node));
    }

    fn frontier(&self, state: &State) -> Frontier {
        let mut frontier = Frontier { open: Vec::new(), horizon: Timestamp::NEVER };
        for operation in state.remaining.iter() {
            if self.key.start(operation) > frontier.horizon {
                break;
            }
            frontier.open.push(operation);
            frontier.horizon = frontier.horizon.min(self.key.end(operation));
        }
        frontier
    }

    fn is_enabled(&self, operation: usize, frontier: &Frontier) -> bool {
        self.key.start(operation) <= frontier.horizon
            && !frontier.open.iter().any(|open| self.key.is_sent_before(*open, operation))
    }

    /// The acknowledged writes that may come next, the one that ends first at the end.
    fn enabled_writes(&self, frontier: &Frontier) -> Vec<usize> {
        let is_enabled_write = |open: &usize| !self.key.is_read(*open) && self.is_enabled(*open, frontier);
        let mut writes: Vec<usize> = frontier.open.iter().copied().filter(is_enabled_write).collect();
        writes.sort_by_key(|write| std::cmp::Reverse(self.key.end(*write)));
        writes
    }

    /// A read changes nothing, so a read that fits now goes next without an alternative.
    fn read_step(&self, node: &Node, frontier: &Frontier) -> Option<Node> {
        let versions = &node.state.versions;
        let fits = |read: usize| {
            let mut views = self.views(versions, read, self.key.end(read)).into_iter();
            views.any(|view| self.execute(read, versions, view).is_some())
        };
        let is_next = |open: &&usize| self.key.is_read(**open) && self.is_enabled(**open, frontier) && fits(**open);
        frontier.open.iter().find(is_next).map(|read| self.place(node, *read, versions.clone()))
    }

    fn ordinary_steps(&self, node: &Node, frontier: &Frontier) -> Vec<Node> {
        let mut successors = Vec::new();
        for write in self.enabled_writes(frontier) {
            if !(self.key.is_blind(write) && node.state.awaits_observer) {
                let outcomes = self.outcomes(&node.state.versions, write, frontier);
                successors.extend(outcomes.into_iter().map(|versions| self.place(node, write, versions)));
            }
        }
        successors
    }

    fn unusual_steps(&self, node: &Node, frontier: &Frontier) -> Vec<Node> {
        let versions = &node.state.versions;
        let mut successors =
            self.steps_in_doubt(node, frontier, |write| match self.key.is_blind(write) && node.state.awaits_observer {
                true => Vec::new(),
                false => self.outcomes(versions, write, frontier),
            });
        if node.state.awaits_observer {
            return successors;
        }
        for write in self.enabled_writes(frontier).into_iter().filter(|write| self.key.is_blind(*write)) {
            for won in self.outcomes(versions, write, frontier) {
                successors.extend(self.losses(&won).map(|lost| self.place(node, write, lost)));
            }
        }
        for write in self.ordered.iter().filter(|write| self.may_repeat(node, *write)) {
            for won in self.outcomes(versions, write, frontier) {
                for versions in self.losses(&won).chain([won.clone()]) {
                    let mut successor = Node { state: State { versions, ..node.state.clone() }, ..node.clone() };
                    successor.spent.insert(2 * write + 1);
                    successors.push(successor);
                }
            }
        }
        successors
    }

    /// An exact command has a stale base if it overlaps a flush.
    fn stale_steps(&self, node: &Node, frontier: &Frontier) -> Vec<Node> {
        let (key, versions) = (self.key, &node.state.versions);
        if node.state.awaits_observer {
            return Vec::new();
        }
        let effects = |write| self.flow.bases(write).filter_map(move |base| self.execute_on(write, base));
        let on_top = |write, effect: Effect| [&[Version::new(effect.entry, write)], versions.as_slice()].concat();
        let mut successors = self.steps_in_doubt(node, frontier, |write| {
            if key.is_blind(write) || !key.overlaps_flush(write, frontier.horizon) {
                return Vec::new();
            }
            let proposed = effects(write).filter(|effect| effect.has_written || effect.entry.is_present());
            proposed.map(|effect| on_top(write, effect)).collect()
        });
        for write in self.enabled_writes(frontier) {
            if !key.is_blind(write) && key.overlaps_flush(write, Timestamp::NEVER) {
                let after = |effect: Effect| if effect.has_written { on_top(write, effect) } else { versions.clone() };
                successors.extend(effects(write).map(|effect| self.place(node, write, after(effect))));
            }
        }
        successors
    }

    /// Lets each available write in doubt take effect. Of interchangeable writes with one result only the latest is
    /// spent, because an earlier one can do everything that a later one can.
    fn steps_in_doubt(
        &self,
        node: &Node,
        frontier: &Frontier,
        outcomes: impl Fn(usize) -> Vec<Vec<Version>>,
    ) -> Vec<Node> {
        let mut successors = Vec::new();
        let mut known = Set::default();
        for &(write, class) in self.in_doubt.iter().filter(|(write, _)| self.is_enabled(*write, frontier)) {
            let effects_max = if self.key.is_blind(write) { 2 } else { 1 };
            let Some(bit) = (2 * write..2 * write + effects_max).find(|bit| !node.spent.contains(*bit)) else {
                continue;
            };
            for versions in outcomes(write) {
                let is_new = |winner: &Version| winner.writer == write && known.insert((class, winner.entry));
                if versions.first().is_some_and(is_new) {
                    let state = State { remaining: node.state.remaining.clone(), versions, awaits_observer: true };
                    let mut spent = node.spent.clone();
                    spent.insert(bit);
                    successors.push(Node { state, spent });
                }
            }
        }
        successors
    }

    fn has_taken_effect(&self, node: &Node, write: usize) -> bool {
        node.spent.contains(2 * write) || (self.ordered.contains(write) && !node.state.remaining.contains(write))
    }

    /// Whether an acknowledged blind write may take effect a second time now.
    fn may_repeat(&self, node: &Node, write: usize) -> bool {
        let key = self.key;
        let is_over = |later: usize| key.precedes(write, later) && self.has_taken_effect(node, later);
        key.is_blind(write)
            && self.has_taken_effect(node, write)
            && !node.spent.contains(2 * write + 1)
            && !(write + 1..key.operations.len()).any(is_over)
            && key.indices().any(|rival| key.may_be_siblings(write, rival))
    }

    /// The node after an acknowledged operation has taken its place in the order.
    fn place(&self, node: &Node, operation: usize, versions: Vec<Version>) -> Node {
        let (mut remaining, mut spent) = (node.state.remaining.clone(), node.spent.clone());
        remaining.remove(operation);
        // `may_repeat` refuses these from now on anyway. Without their bits more nodes are equal.
        node.spent.iter().filter(|bit| self.key.precedes(bit / 2, operation)).for_each(|bit| spent.remove(bit));
        Node { state: State { remaining, versions, awaits_observer: false }, spent }
    }

    /// The positions of the versions that an operation may find, with `None` for an absent key.
    fn views(&self, versions: &[Version], operation: usize, end: Timestamp) -> Vec<Option<usize>> {
        let is_gone = versions.first().is_none_or(|winner| self.key.may_be_gone(&winner.entry, winner.writer, end));
        let visible = if is_gone { versions.len() } else { 1 };
        let alive = (0..visible).rev().filter(|position| self.key.may_be_alive(&versions[*position].entry, operation));
        is_gone.then_some(None).into_iter().chain(alive.map(Some)).collect()
    }

    fn execute(&self, operation: usize, versions: &[Version], view: Option<usize>) -> Option<Effect> {
        self.execute_on(operation, view.map_or(Entry::ABSENT, |position| versions[position].entry))
    }

    fn execute_on(&self, operation: usize, base: Entry) -> Option<Effect> {
        let is_unchanged = self.watches[operation].is_none_or(|watch| self.flow.may_have_seen(watch, base.value));
        is_unchanged.then(|| self.key.execute(operation, base))?
    }

    /// The possible versions after `write` has run on the current state and has not lost to a sibling.
    fn outcomes(&self, versions: &[Version], write: usize, frontier: &Frontier) -> Vec<Vec<Version>> {
        let key = self.key;
        let end = if key.is_in_doubt(write) { frontier.horizon } else { key.end(write) };
        let views = if key.is_blind(write) { vec![None] } else { self.views(versions, write, end) };
        let keeps_all = key.overlaps_flush(write, end) || (key.is_blind(write) && key.is_in_doubt(write));
        let outcome = |view: Option<usize>| {
            let effect = self.execute(write, versions, view)?;
            if !effect.has_written {
                return Some(self.propose_again(versions, view, write));
            }
            let survives = |(position, version): &(usize, &Version)| {
                let is_hidden = Some(*position) != view && self.may_be_sibling(version, write);
                version.writer != write && (keeps_all || is_hidden)
            };
            let survivors = versions.iter().enumerate().filter(survives).map(|(_, version)| *version);
            Some([Version::new(effect.entry, write)].into_iter().chain(survivors).collect())
        };
        views.into_iter().filter_map(outcome).collect()
    }

    fn may_be_sibling(&self, version: &Version, write: usize) -> bool {
        self.key.may_be_siblings(version.writer, write) || self.key.may_be_siblings(version.proposer, write)
    }

    /// The versions after an exact command has found `view` and changed nothing. A sibling that it has found behind a
    /// dead winner becomes the winner, so that it cannot vanish again.
    fn propose_again(&self, versions: &[Version], view: Option<usize>, proposer: usize) -> Vec<Version> {
        let mut versions = versions.to_vec();
        if let Some(position) = view {
            versions[position].proposer = proposer;
            if !self.key.may_be_alive(&versions[0].entry, proposer) {
                versions.swap_remove(0);
                let found = if position == versions.len() { 0 } else { position };
                versions.swap(0, found);
            }
        }
        versions
    }

    /// The alternatives to `won` in which another blind write beats the one that has just run.
    fn losses(&self, won: &[Version]) -> impl Iterator<Item = Vec<Version>> {
        // Under last-writer-wins the clocks decide between all concurrent writes.
        let is_blind = |rival: &Version| self.key.is_blind(rival.writer) || self.key.rules.delete_always_writes;
        let may_win = move |rival: &Version| is_blind(rival) && self.may_be_sibling(rival, won[0].writer);
        (1..won.len()).filter(move |position| may_win(&won[*position])).map(|position| {
            let mut lost = won.to_vec();
            lost.swap(0, position);
            lost
        })
    }
}
