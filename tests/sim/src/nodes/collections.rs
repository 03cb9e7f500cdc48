//! Runs with collections: job queues with blocking pops, a counter in a hash, and the carts of `carts`.
//!
//! The history's checker knows only strings, so these runs have their own clients. Every element is unique. After healing
//! no job may be lost, popped twice or out of order, and every increment counts once. Scripted wake-ups follow.

use std::collections::{BTreeMap, BTreeSet};

use super::World;
use super::clients::Purpose;
use super::shape::{Scenario, Shape};
use crate::checkers::{Promise, Violation};
use crate::clock::{Instant, MILLISECOND, SECOND};
use crate::faults::{Kind, Kinds};
use crate::seeds::{Consumer, Random};

/// One in so many seeds has collections, if it has one data centre.
const SHARE: u64 = 5;
/// A node that is cut off acknowledges a cart's write alone. So a run that may lose a disk writes carts only in scripts.
pub(super) const LOSSES: Kinds = Kinds::of(&[Kind::Wipe, Kind::Rollback, Kind::Restore, Kind::Rot]);
/// One in so many runs with collections keeps these faults.
const LOSSY_SHARE: u64 = 4;
const QUEUES: usize = 2;
const CLIENTS_PER_NODE: usize = 3;
/// The mean time between two commands.
const INTERVAL: Instant = 4 * MILLISECOND;
/// A cart's replicas agree within this time after healing.
const CONVERGENCE: Instant = 60 * SECOND;
/// A blocked client gets its element within this time: well before it would retry by itself.
const WAKE_UP: Instant = 600 * MILLISECOND;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Verb {
    /// Pushes the operation's number to this queue.
    Push(usize),
    Pop,
    Increment,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Ending {
    /// No reply, or one that leaves the outcome open.
    InDoubt,
    Refused,
    /// At this time, with the number at the end of the reply.
    Acknowledged(Instant, Option<usize>),
}

#[derive(Debug)]
struct Operation {
    verb: Verb,
    began: Instant,
    is_answered: bool,
    ending: Ending,
}

impl Operation {
    fn precedes(&self, other: &Self) -> bool {
        matches!(self.ending, Ending::Acknowledged(at, _) if at < other.began)
    }

    fn number(&self) -> Option<usize> {
        if let Ending::Acknowledged(_, number) = self.ending { number } else { None }
    }
}

/// The clients of collections, and all that they did.
#[derive(Default)]
pub(super) struct CollectionClients {
    /// By node and index: the client, and its last operation.
    clients: BTreeMap<(usize, usize), (usize, usize)>,
    operations: Vec<Operation>,
}

impl Shape {
    /// Gives some runs collections.
    pub(super) fn maybe_collections(mut self, seed: u64, allowed: Kinds) -> Self {
        if self.scenario != Scenario::Local || !allowed.has(Kind::Split) || seed % SHARE != 2 {
            return self;
        }
        self.kinds.retain(|kind| !LOSSES.has(*kind) || seed / SHARE % LOSSY_SHARE == LOSSY_SHARE - 1);
        if !self.is_standalone() {
            self.kinds.extend([Kind::Split, Kind::Crash, Kind::Reset].into_iter().filter(|kind| allowed.has(*kind)));
        }
        // The queues then change between one record and a tree.
        self.has_small_pages = seed % (2 * SHARE) == 7;
        Self { has_collections: true, faults: self.faults.max(4), checks_status: false, last_fault: None, ..self }
    }
}

pub(super) fn broken<T>(text: String) -> Result<T, Violation> {
    Err(Violation::new(Promise::Collections, None, text))
}

/// The numbers among the words of a reply.
pub(super) fn numbers(reply: &str) -> Vec<usize> {
    reply.split_whitespace().filter_map(|word| word.trim_start_matches(':').parse().ok()).collect()
}

impl World {
    pub(super) fn run_collections(&mut self) -> Result<(), Violation> {
        let mut random = Random::new(self.seed, Consumer::Workload, 1);
        if !self.shape.is_standalone() {
            self.create_cart_keyspace()?;
        }
        self.clients.active = self.now..self.now + self.shape.duration;
        self.schedule_faults();
        while self.now < self.clients.active.end {
            let serving = self.serving_nodes();
            if self.carts.takes_turn() {
                self.send_to_cart();
            } else if !serving.is_empty() {
                self.send_to_collection((*random.pick(&serving), random.index(CLIENTS_PER_NODE)), &mut random);
            }
            self.run_with_cuts(random.waiting(INTERVAL))?;
        }
        self.heal()?;
        self.tally.collection_runs += 1;
        self.check_queues()?;
        self.check_counter()?;
        self.check_carts()?;
        if self.shape.kinds.iter().all(|kind| ![Kind::Jump, Kind::Drift].contains(kind)) {
            self.check_wake_ups()?;
        }
        self.check_cart_conflicts()?;
        self.tally.virtual_ms = self.now / MILLISECOND;
        Ok(())
    }

    fn send_to_collection(&mut self, place: (usize, usize), random: &mut Random) {
        let CollectionClients { clients, operations } = &self.collections;
        let known = clients.get(&place).copied().filter(|(client, _)| self.clients.is_connected(*client));
        if known.is_some_and(|(_, last)| !operations[last].is_answered) {
            return;
        }
        let (number, queue) = (operations.len(), random.index(QUEUES));
        let (verb, command) = match random.weighted(&[26, 10, 14, 10]) {
            0 => (Verb::Push(queue), format!("RPUSH queue{queue} {number}")),
            1 => (Verb::Pop, format!("LPOP queue{queue}")),
            2 => (Verb::Pop, format!("BLPOP queue0 queue1 {}", random.pick(&["0.003", "0.02", "0.2"]))),
            _ => (Verb::Increment, "HINCRBY hash field 1".to_owned()),
        };
        let client = known.map_or_else(|| self.add_visitor(place.0).0, |(client, _)| client);
        self.collections.clients.insert(place, (client, number));
        self.collections.operations.push(Operation {
            verb,
            began: self.now,
            is_answered: false,
            ending: Ending::InDoubt,
        });
        self.tally.requests += 1;
        self.send_command(client, &command, Purpose::Collection(number));
    }

    pub(super) fn on_collection_reply(&mut self, number: usize, reply: &[u8]) {
        let operation = &mut self.collections.operations[number];
        operation.is_answered = true;
        operation.ending = match reply {
            _ if reply.starts_with(b"-INDOUBT") => Ending::InDoubt,
            [b'-', ..] => Ending::Refused,
            _ => Ending::Acknowledged(self.now, numbers(&String::from_utf8_lossy(reply)).pop()),
        };
        self.tally.acknowledged += u64::from(!reply.starts_with(b"-"));
    }

    /// Repeats a check until it passes.
    pub(super) fn eventually(&mut self, check: impl Fn(&mut Self) -> Result<(), Violation>) -> Result<(), Violation> {
        let deadline = self.now + CONVERGENCE;
        loop {
            match check(self) {
                Err(violation) if violation.promise == Promise::Collections && self.now < deadline => {}
                verdict => return verdict,
            }
            self.run_until(self.now + SECOND)?;
        }
    }

    /// Drains the queues, and accounts for every job.
    fn check_queues(&mut self) -> Result<(), Violation> {
        for queue in 0..QUEUES {
            // A pop that changes nothing settles the writes in doubt.
            self.script(0, &format!("LPOP queue{queue} 0"))?;
            for number in numbers(&self.script(0, &format!("LRANGE queue{queue} 0 -1"))?) {
                self.run_until(self.now + 2)?;
                let ending = Ending::Acknowledged(self.now, Some(number));
                self.collections.operations.push(Operation {
                    verb: Verb::Pop,
                    began: self.now,
                    is_answered: true,
                    ending,
                });
            }
        }
        let operations = &self.collections.operations;
        let pops = || operations.iter().filter(|operation| operation.verb == Verb::Pop);
        let mut popped: BTreeMap<usize, &Operation> = BTreeMap::new();
        for (job, pop) in pops().filter_map(|pop| Some((pop.number()?, pop))) {
            let push = &operations[job];
            if popped.insert(job, pop).is_some() || push.ending == Ending::Refused {
                return broken(format!("job {job} was popped twice, or although it was refused: {push:?}"));
            }
        }
        let is_pushed =
            |push: &Operation| matches!((push.verb, push.ending), (Verb::Push(_), Ending::Acknowledged(..)));
        let lost: Vec<_> =
            (0..operations.len()).filter(|job| is_pushed(&operations[*job]) && !popped.contains_key(job)).collect();
        let in_doubt = pops().filter(|pop| pop.ending == Ending::InDoubt).count();
        if lost.len() > in_doubt {
            return broken(format!("the jobs {lost:?} are lost, with {in_doubt} pops in doubt"));
        }
        for ((first, late), (second, early)) in
            popped.iter().flat_map(|one| popped.iter().map(move |other| (one, other)))
        {
            let (older, newer) = (&operations[*first], &operations[*second]);
            if older.verb == newer.verb && older.precedes(newer) && early.precedes(late) {
                return broken(format!("job {second} was popped before job {first}, which was pushed before it"));
            }
        }
        Ok(())
    }

    /// Every acknowledged increment counts once, and a refused one does not.
    fn check_counter(&mut self) -> Result<(), Violation> {
        let count = numbers(&self.script(0, "HGET hash field")?).pop().unwrap_or(0);
        let increments = || self.collections.operations.iter().filter(|operation| operation.verb == Verb::Increment);
        let replies: Vec<usize> = increments().filter_map(Operation::number).collect();
        let most = increments().filter(|increment| increment.ending != Ending::Refused).count();
        if (replies.len()..=most).contains(&count) && replies.iter().collect::<BTreeSet<_>>().len() == replies.len() {
            return Ok(());
        }
        broken(format!(
            "the hash counts {count} after {} to {most} increments, which replied {replies:?}",
            replies.len()
        ))
    }

    /// A client at each node blocks, and each gets one of the elements of a single push.
    fn check_wake_ups(&mut self) -> Result<(), Violation> {
        // The simulator must not itself delay a pop by more than the time that it is given.
        self.long_commands.fixed_duration = Some(MILLISECOND);
        let (nodes, first) = (self.serving_nodes(), self.collections.operations.len());
        for node in &nodes {
            self.script(*node, "LPOP idle")?;
            let (client, number) = (self.add_visitor(*node).0, self.collections.operations.len());
            self.collections.operations.push(Operation {
                verb: Verb::Pop,
                began: self.now,
                is_answered: false,
                ending: Ending::InDoubt,
            });
            self.send_command(client, "BLPOP other idle 0", Purpose::Collection(number));
        }
        self.run_until(self.now + WAKE_UP)?;
        let elements: Vec<String> = (0..nodes.len()).map(|element| element.to_string()).collect();
        self.script(nodes[0], &format!("RPUSH idle {}", elements.join(" ")))?;
        self.run_until(self.now + WAKE_UP + 2 * nodes.len() as u64 * self.shape.round_trip())?;
        self.long_commands.fixed_duration = None;
        let pops = &self.collections.operations[first..];
        let popped: BTreeSet<usize> = pops.iter().filter_map(Operation::number).collect();
        if popped.len() == nodes.len() { Ok(()) } else { broken(format!("blocked clients were not served: {pops:?}")) }
    }
}
