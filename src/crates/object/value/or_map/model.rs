//! A seeded model of one merging hash on five nodes, which runs the production merge (rules D3, D4 and D8 to D11).
//!
//! Nodes exchange whole objects, which may be lost, late or duplicated, and rounds may end in doubt. It checks that:
//!
//! * no addition is lost, counts twice, or returns after a removal that has seen it;
//! * a writer reads the result that Redis would have, and without concurrency so does every node at any later time;
//! * the size of a key does not depend on the number of its writes, and a deleted or expired key leaves nothing.
//!
//! A round and a rise of the GC horizon are single steps. Wall clocks differ, but dots come from one clock. Retries,
//! FLUSHALL, rebalancing and trees are left to the simulator.

mod cart;
mod cluster;
mod oracle;
mod scripts;

use std::ops::Range;

use annulus_base::random::SplitMix64;

use self::cart::{Command, FIELDS};
use self::cluster::{Cluster, FALLBACKS, NODES, REPLICAS, Round};
use self::oracle::{Oracle, Outcome, Verdict};
use crate::Object;
use crate::mutation::{Mutation, switch};

const HISTORIES: u64 = 2000;
const TTL_SECONDS: u64 = 300;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Expiries {
    None,
    Sliding,
    Any,
}

#[derive(Debug, Clone, Copy)]
enum Step {
    Defer,
    Commit,
    Fold,
    SetString,
    Repair,
    Delay,
    DeliverLate,
    HandOff,
    Restart,
    RaiseHorizon,
    Heal,
    Wait,
    Converge,
}

/// A history takes one of these weights for each step (swarm testing, Groce et al. 2012).
const WEIGHTS: [(Step, [usize; 3]); 13] = [
    (Step::Defer, [6, 16, 24]),
    (Step::Commit, [0, 4, 12]),
    (Step::Fold, [0, 4, 16]),
    (Step::SetString, [0, 0, 1]),
    (Step::Repair, [0, 6, 20]),
    (Step::Delay, [0, 0, 2]),
    (Step::DeliverLate, [2, 2, 2]),
    (Step::HandOff, [0, 2, 4]),
    (Step::Restart, [0, 0, 1]),
    (Step::RaiseHorizon, [0, 6, 16]),
    (Step::Heal, [0, 1, 4]),
    (Step::Wait, [0, 3, 8]),
    (Step::Converge, [0, 0, 1]),
];

struct History {
    random: SplitMix64,
    cluster: Cluster,
    writers: Vec<usize>,
    expiries: Expiries,
    /// Every write reaches all replicas before the next step.
    is_sequential: bool,
    has_doubts: bool,
    has_deletes: bool,
    delayed: Vec<Object>,
    story: Vec<String>,
}

fn choose<T: Copy>(random: &mut SplitMix64, items: &[T]) -> T {
    items[random.below(items.len() as u64) as usize]
}

impl History {
    fn new(seed: u64) -> Self {
        let mut random = SplitMix64::new(seed);
        let is_sequential = random.below(4) == 0;
        let expiries = choose(&mut random, &[Expiries::None, Expiries::None, Expiries::Sliding, Expiries::Any]);
        let expiries = if is_sequential { Expiries::Any } else { expiries };
        let mut cluster = Cluster::with_sibling_limit(choose(&mut random, &[0, 0, 3, 8]));
        let mut oracle = Oracle::default();
        oracle.is_sliding = expiries == Expiries::Sliding;
        oracle.skew_ms = if oracle.is_sliding { 0 } else { choose(&mut random, &[0, 50_000]) };
        for node in &mut cluster.nodes {
            node.clock_ahead_ms = random.below(oracle.skew_ms + 1);
        }
        cluster.oracle = Some(oracle);
        cluster.default_ttl_ms = (expiries != Expiries::None && random.below(2) == 0).then_some(200_000);
        let nodes = if is_sequential { REPLICAS.end } else { NODES };
        Self {
            writers: (0..=random.below(4)).map(|_| random.below(nodes as u64) as usize).collect(),
            has_doubts: !is_sequential && random.below(2) == 0,
            has_deletes: random.below(3) > 0,
            random,
            cluster,
            expiries,
            is_sequential,
            delayed: Vec::new(),
            story: Vec::new(),
        }
    }

    fn node_in(&mut self, nodes: Range<usize>) -> usize {
        nodes.start + self.random.below(nodes.len() as u64) as usize
    }

    /// A replica or a writer. Hints on other nodes would only hold back the GC horizon.
    fn any_node(&mut self) -> usize {
        if self.random.below(3) == 0 { choose(&mut self.random, &self.writers) } else { self.node_in(REPLICAS) }
    }

    fn command(&mut self) -> Option<Command> {
        let (field, oracle) = (choose(&mut self.random, &FIELDS), self.cluster.oracle.as_mut()?);
        Some(match self.random.below(if self.expiries == Expiries::Any { 13 } else { 9 }) {
            0 if self.has_deletes => Command::Del,
            1 if self.has_deletes => Command::Hdel(field),
            2 => Command::Hset(field, oracle.new_amount(field)?),
            0..9 => Command::Hincrby(field, oracle.new_amount(field)?),
            9 => Command::Persist,
            _ => Command::Expire(choose(&mut self.random, &[10, 100, TTL_SECONDS])),
        })
    }

    fn transaction(&mut self) -> Vec<Command> {
        let mut commands: Vec<_> =
            (0..choose(&mut self.random, &[1, 1, 1, 3])).filter_map(|_| self.command()).collect();
        commands.extend((self.expiries == Expiries::Sliding).then_some(Command::Expire(TTL_SECONDS)));
        self.tell(format!("{commands:?}"));
        commands
    }

    fn round(&mut self) -> Round {
        let first = self.node_in(REPLICAS);
        let acceptors = [first, (first + self.node_in(1..REPLICAS.end)) % REPLICAS.end];
        let outcome = if self.has_doubts && self.random.below(3) == 0 { Outcome::InDoubt } else { Outcome::Committed };
        let round = Round { proposer: self.any_node(), acceptors, outcome };
        self.tell(format!("{round:?}"));
        round
    }

    fn tell(&mut self, text: String) {
        self.story.push(text);
    }

    fn take(&mut self, step: Step) -> Verdict {
        let (writer, from, to) = (choose(&mut self.random, &self.writers), self.any_node(), self.any_node());
        self.tell(format!("\n{} ms: {step:?}", self.cluster.elapsed_ms));
        match step {
            Step::Defer => {
                let (node, commands) = (choose(&mut self.random, &[writer, writer, writer, from]), self.transaction());
                self.tell(format!("on {node} through {writer}"));
                self.cluster.defer(node, writer, &commands)?;
            }
            Step::Commit | Step::Fold => {
                let commands = if matches!(step, Step::Commit) { self.transaction() } else { Vec::new() };
                let round = self.round();
                self.cluster.commit(round, &commands)?;
            }
            Step::SetString if self.expiries != Expiries::Sliding => {
                let round = self.round();
                self.cluster.set_string(round);
                if self.random.below(4) > 0 {
                    self.tell("and DEL".into());
                    self.cluster.commit(round, &[Command::Del])?;
                }
            }
            Step::Repair => {
                self.tell(format!("from {from} to {to}"));
                self.cluster.repair(from, to);
            }
            Step::Delay => {
                self.tell(format!("message {} from {from}", self.delayed.len()));
                self.delayed.push(self.cluster.nodes[from].store.clone());
            }
            Step::DeliverLate if !self.delayed.is_empty() => {
                let message = self.random.below(self.delayed.len() as u64) as usize;
                self.tell(format!("message {message} to {to}"));
                self.cluster.deliver(self.delayed[message].clone(), to);
            }
            Step::HandOff => {
                let (fallback, replica) = (self.node_in(FALLBACKS), self.node_in(REPLICAS));
                self.tell(format!("from {fallback} to {replica}"));
                self.cluster.hand_off(fallback, replica);
            }
            Step::Restart => {
                self.tell(format!("of {writer}"));
                self.cluster.restart(writer);
            }
            Step::RaiseHorizon => self.cluster.raise_horizon(choose(&mut self.random, &[0, 0, 1, 2, 4])),
            Step::Heal => self.cluster.heal(),
            Step::Wait => self.cluster.elapsed_ms += choose(&mut self.random, &[7_000, 40_000, 190_000]),
            Step::Converge => self.cluster.converge()?,
            Step::SetString | Step::DeliverLate => {}
        }
        if self.is_sequential {
            self.cluster.heal();
            self.cluster.check_last_write(&self.cluster.nodes[to].store, self.cluster.now_ms(to))?;
        }
        Ok(())
    }

    fn run(&mut self) -> Verdict {
        let weighted = |(step, weights): (Step, [usize; 3])| vec![step; choose(&mut self.random, &weights)];
        let steps: Vec<_> = WEIGHTS.into_iter().flat_map(weighted).collect();
        if self.random.below(2) == 0 {
            self.take(Step::Commit)?;
            self.take(Step::Heal)?;
        }
        for _ in 0..choose(&mut self.random, &[12, 40, 100]) {
            let step = choose(&mut self.random, &steps);
            self.take(step)?;
        }
        self.take(Step::Converge)?;
        self.check_that_nothing_stays()
    }

    fn check_that_nothing_stays(&mut self) -> Verdict {
        let cluster = &mut self.cluster;
        cluster.oracle = None;
        let expires = !cluster.read(0).is_absent() && self.random.below(2) == 0;
        cluster.commit(Round::HEALTHY, &[if expires { Command::Expire(1) } else { Command::Del }])?;
        for _ in 0..6 {
            cluster.converge()?;
            cluster.elapsed_ms += 60_000;
            cluster.raise_horizon(0);
        }
        self.delayed.drain(..).for_each(|late| cluster.deliver(late, 0));
        let is_purged = cluster.nodes.iter().all(|node| node.store.is_empty());
        if is_purged { Ok(()) } else { Err("a deleted or expired key leaves data behind".into()) }
    }
}

/// The violation in a seed's history, with its steps.
fn violation(seed: u64) -> Option<String> {
    let mut history = History::new(seed);
    let violation = history.run().err()?;
    let Cluster { siblings_max, default_ttl_ms, nodes, .. } = history.cluster;
    let (ahead_ms, story) = (nodes.map(|node| node.clock_ahead_ms), history.story.join(" "));
    let settings = format!("{siblings_max} siblings, default TTL {default_ttl_ms:?}, clocks ahead {ahead_ms:?}");
    Some(format!("seed {seed}: {violation}\n{settings}, sequential: {}{story}", history.is_sequential))
}

#[test]
#[ignore = "slow"]
fn random_histories_keep_the_promises() {
    let histories = std::env::var("ANNULUS_HISTORIES").map_or(HISTORIES, |count| count.parse().unwrap());
    let mut violations: Vec<_> = (0..histories).filter_map(violation).take(20).collect();
    violations.sort_by_key(String::len);
    let shortest = violations[..violations.len().min(3)].join("\n\n");
    assert!(violations.is_empty(), "{} or more histories fail. The shortest:\n{shortest}", violations.len());
}

#[test]
#[ignore = "slow"]
fn random_histories_find_the_deliberate_bugs() {
    for bug in [
        Mutation::NewestVersionOnly,
        Mutation::RemovalDropsUnseen,
        Mutation::MarkIgnored,
        Mutation::UnlistedVersionStays,
        Mutation::RemovedTotalForgotten,
        Mutation::RemovalTakesWholeTotal,
        Mutation::ExactIncrementIsValue,
        Mutation::ExpiredCartPurged,
        Mutation::ExpiryTakesLaterAdditions,
        Mutation::NewCartGainsExpired,
        Mutation::MarkAgesWithoutHorizon,
    ] {
        let _on = switch(Some(bug));
        assert!((0..HISTORIES).any(|seed| violation(seed).is_some()), "{bug:?} goes unnoticed");
    }
}
