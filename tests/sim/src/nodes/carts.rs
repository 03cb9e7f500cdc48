//! The carts of a run with collections: a hash and a set under `preset cart`, which clients of all nodes write during the faults.
//!
//! `workload` draws the commands, and `history` checks every reply. After healing, `merge_table` scripts the manual's table.

mod history;
pub(super) mod merge_table;
mod workload;

use std::collections::BTreeMap;

use annulus_object::Clock;

use super::clients::Purpose;
use super::collections::{LOSSES, broken};
use super::machine::node_id;
use super::shape::{COPIES, Shape};
use super::{Event, World};
use crate::checkers::Violation;
use crate::clock::{Instant, MILLISECOND, SECOND};
use crate::faults::Kind;
use crate::seeds::{Consumer, Random};
use history::{Checker, Operation, Outcome};
use workload::{Cart, CartType, HASH_KEY};

const CLIENTS_PER_NODE: usize = 2;
/// A command whose connection is lost has run within this time, if at all.
const LOST_COMMAND: Instant = 30 * SECOND;
/// The length of a further phase with only carts, and the mean time between two of its commands.
const CART_PHASE: Instant = 2 * SECOND;
const CART_INTERVAL: Instant = 5 * MILLISECOND;
/// The next cut comes at most this long after the end of the last.
const CUT_PAUSE_MAX: Instant = 700 * MILLISECOND;
/// The time between two looks for the moment of a cut: less than a Paxos round takes.
const AIM: Instant = 100;
/// A healthy cluster raises a GC horizon within this time of a delete.
const HORIZON_TIMEOUT: Instant = 300 * SECOND;

/// The part that carts have in a run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Emphasis {
    /// Only scripts write them, because a disk may be lost.
    Scripted,
    Light,
    /// Most commands are on carts, one node is cut off again and again, and the sibling limit is low.
    Flapping,
    /// The same for minutes, in which the GC horizon rises.
    Long,
}

/// A connection, and its last operation.
#[derive(Debug, Clone, Copy)]
struct Connection {
    client: usize,
    cart: usize,
    operation: usize,
    missing_replies: usize,
}

pub(super) struct Carts {
    random: Random,
    emphasis: Emphasis,
    /// The sibling limit of every node, if it is not the production one.
    pub siblings_max: Option<usize>,
    all: [Cart; 2],
    /// By node times [`CLIENTS_PER_NODE`] plus index.
    connections: BTreeMap<usize, Connection>,
    flapping_node: usize,
    next_cut: Instant,
    /// From this end of the last cut on, the arrival of a deferred write at another node brings the next cut forward.
    aims_from: Instant,
}

impl Carts {
    pub(super) fn new(seed: u64, shape: &Shape) -> Self {
        let mut random = Random::new(seed, Consumer::Workload, 2);
        let may_lose_disk = shape.kinds.iter().any(|kind| LOSSES.has(*kind));
        let emphasis = if !shape.has_collections || shape.trees.is_some() || may_lose_disk {
            Emphasis::Scripted
        } else if shape.founders < COPIES {
            Emphasis::Light
        } else {
            [Emphasis::Light, Emphasis::Flapping, Emphasis::Long][random.weighted(&[8, 7, 1])]
        };
        Self {
            emphasis,
            siblings_max: (emphasis >= Emphasis::Flapping).then(|| *random.pick(&[2, 3, 4, 8])),
            all: [CartType::Hash, CartType::Set].map(Cart::new),
            connections: BTreeMap::new(),
            flapping_node: random.index(shape.founders),
            next_cut: 0,
            aims_from: Instant::MAX,
            random,
        }
    }

    /// Such a run has one core on each node, because idle cores take most of its time.
    pub(super) fn is_long(&self) -> bool {
        self.emphasis == Emphasis::Long
    }

    /// Whether the run's next command is on a cart.
    pub(super) fn takes_turn(&mut self) -> bool {
        self.random.per_mille(match self.emphasis {
            Emphasis::Scripted => 0,
            Emphasis::Light => 250,
            Emphasis::Flapping | Emphasis::Long => 500,
        })
    }
}

impl World {
    pub(super) fn create_cart_keyspace(&mut self) -> Result<(), Violation> {
        let Carts { emphasis, siblings_max, .. } = self.carts;
        self.tell(|| format!("the carts are {emphasis:?}, with the sibling limit {siblings_max:?}"));
        let cut_off_after = *self.carts.random.pick(&["125ms", "1s"]);
        self.script(0, &format!("DYN.ADMIN KEYSPACE SET cart: preset cart cut-off-after {cut_off_after}"))?;
        self.wait_for_equal_keyspaces()
    }

    /// Sends a command on any connection, unless that one waits for a reply.
    pub(super) fn send_to_cart(&mut self) {
        let is_flapping = self.carts.emphasis >= Emphasis::Flapping;
        let Carts { random, connections, all, flapping_node, .. } = &mut self.carts;
        let node = if is_flapping && random.one_in(3) { *flapping_node } else { random.index(self.machines.len()) };
        let place = node * CLIENTS_PER_NODE + random.index(CLIENTS_PER_NODE);
        let known = connections.get(&place).copied().filter(|known| self.clients.is_connected(known.client));
        if self.machines[node].serving().is_none() || known.is_some_and(|known| known.missing_replies > 0) {
            return;
        }
        let cart = random.weighted(&[2, 1]);
        let mut drawn = all[cart].draw(random);
        if self.shape.transactions.is_some() && random.one_in(3) {
            let commands = drawn.command.trim_start_matches("MULTI; ").trim_end_matches("; EXEC");
            drawn.command = format!("MULTI; {commands}; EVAL <calls> 2 orders stock INCR,orders DECR,stock; EXEC");
        }
        let client = known.map_or_else(|| self.add_visitor(node).0, |known| known.client);
        if known.is_none() && is_flapping {
            self.send_command(client, "DYN.CONSISTENCY PR 0 PW 0", Purpose::Setup);
        }
        self.tally.requests += 1;
        self.send_command(client, &drawn.command, Purpose::Cart(place));
        let (operations, missing_replies) = (&mut self.carts.all[cart].operations, drawn.command.split(';').count());
        self.carts.connections.insert(place, Connection { client, cart, operation: operations.len(), missing_replies });
        operations.push(Operation {
            connection: Some(client),
            began: self.now,
            ended: self.now + LOST_COMMAND,
            ..drawn
        });
    }

    /// Lets time pass between two commands, and makes the cuts that are due.
    pub(super) fn run_with_cuts(&mut self, time: Instant) -> Result<(), Violation> {
        let end = self.now + time;
        while self.carts.emphasis >= Emphasis::Flapping && self.now < end.min(self.clients.active.end) {
            if self.now >= self.carts.aims_from && self.has_deferred_write_arrived() {
                let Carts { random, next_cut, aims_from, .. } = &mut self.carts;
                *next_cut = self.now + if random.one_in(2) { 0 } else { random.waiting(60 * MILLISECOND) };
                *aims_from = Instant::MAX;
            }
            if self.now >= self.carts.next_cut {
                self.cut_flapping_node();
            }
            self.run_until(end.min(self.now + AIM))?;
        }
        self.run_until(end)
    }

    /// Whether another node has a write of the hash that the flapping node has coordinated outside Paxos.
    fn has_deferred_write_arrived(&mut self) -> bool {
        let writer = self.carts.flapping_node;
        self.serving_nodes().into_iter().filter(|node| *node != writer).any(|node| {
            let siblings = self.stored_versions(node, HASH_KEY).siblings;
            siblings.iter().any(|version| version.dot.actor.node() == node_id(writer).raw())
        })
    }

    /// Cuts the node off from all others, or all but one. Its deferred writes then reach the majority through that one, or
    /// between two cuts, and are folded while it goes on writing.
    fn cut_flapping_node(&mut self) {
        let Carts { random, flapping_node, next_cut, aims_from, .. } = &mut self.carts;
        let (node, nodes) = (*flapping_node, self.machines.len());
        let until = self.clients.active.end.min(self.now + random.between(100, 300) * MILLISECOND);
        *next_cut = until + CUT_PAUSE_MAX;
        *aims_from = until;
        let spared = if nodes > COPIES && random.one_in(2) { random.index(nodes) } else { node };
        let others: Vec<usize> = (0..nodes).filter(|other| ![node, spared].contains(other)).collect();
        self.reject_until(node, &others, until);
        self.injected.add(Kind::Split, 1);
        self.tell(|| format!("FAULT n{node} is cut off from {others:?} until {} ms", until / MILLISECOND));
    }

    pub(super) fn on_cart_reply(&mut self, place: usize, reply: &[u8]) {
        let connection = self.carts.connections.get_mut(&place).expect("the connection has sent a command");
        connection.missing_replies -= 1;
        if connection.missing_replies > 0 {
            return;
        }
        let text = String::from_utf8_lossy(reply);
        assert!(
            !text.contains("as many writes") && !text.contains("siblings"),
            "a cart takes any number of writes: {text}"
        );
        let cart = &mut self.carts.all[connection.cart];
        cart.on_reply(connection.operation, reply);
        let operation = &mut cart.operations[connection.operation];
        operation.ended = self.now;
        self.tally.acknowledged += u64::from(operation.outcome == Outcome::Acknowledged);
    }

    /// Checks the carts of a healed cluster. A run with a flapping node then goes on with carts alone.
    pub(super) fn check_carts(&mut self) -> Result<(), Violation> {
        self.check_cart_histories()?;
        let phases = match self.carts.emphasis {
            Emphasis::Scripted | Emphasis::Light => 0,
            Emphasis::Flapping => 1,
            Emphasis::Long => 3,
        };
        for phase in 0..phases {
            if phase > 0 {
                self.wait_for_gc_horizon()?;
            }
            self.clients.active = self.now..self.now + CART_PHASE;
            self.carts.next_cut = self.now + self.carts.random.below(CART_PHASE / 8);
            if self.shape.kinds.contains(&Kind::Crash) && self.carts.random.one_in(2) {
                let delay = self.carts.random.between(CART_PHASE / 2, CART_PHASE);
                self.after(delay, Event::Fault(Kind::Crash));
            }
            while self.now < self.clients.active.end {
                self.send_to_cart();
                let pause = self.carts.random.waiting(CART_INTERVAL);
                self.run_with_cuts(pause)?;
            }
            self.heal()?;
            self.check_cart_histories()?;
        }
        Ok(())
    }

    /// Leaves a tombstone in the carts' partition, and sends a few commands until its GC horizon rises.
    fn wait_for_gc_horizon(&mut self) -> Result<(), Violation> {
        self.script(0, "SET {a}deleted 1; DEL {a}deleted")?;
        let (before, deadline) = (self.gc_horizon_of_carts(), self.now + HORIZON_TIMEOUT);
        while self.gc_horizon_of_carts() == before {
            if self.now >= deadline {
                return broken("no GC horizon rises".to_owned());
            }
            if self.carts.random.one_in(20) {
                self.send_to_cart();
            }
            self.run_until(self.now + SECOND)?;
        }
        Ok(())
    }

    fn gc_horizon_of_carts(&mut self) -> Clock {
        let (partition, replica) = (self.partition_of("{a}"), self.replicas_of("{a}")[0]);
        let process = self.machines[replica].process.as_mut().expect("the cluster has healed");
        let core = &mut process.cores[usize::from(process.node.map.core_of(partition))];
        core.shard.as_mut().expect("no turn is running").engine().floor(partition)
    }

    /// Checks every reply so far, and that every node comes to show all writes.
    pub(super) fn check_cart_histories(&mut self) -> Result<(), Violation> {
        let (least_ms, most_ms) = self.faults.clock_errors_ms;
        let clock_slack = (most_ms.abs_diff(least_ms) + 1) * MILLISECOND;
        for cart in 0..self.carts.all.len() {
            let (operations, command) = (self.carts.all[cart].operations.clone(), self.carts.all[cart].read_command());
            let checker = Checker::new(&operations, clock_slack);
            checker.check_all().or_else(broken)?;
            self.eventually(|world| {
                for node in world.serving_nodes() {
                    let mut read = Operation { command: command.clone(), began: world.now, ..Operation::default() };
                    let reply = world.script(node, &command)?;
                    read.ended = world.now;
                    read.outcome = Outcome::Acknowledged;
                    read.view = Some(world.carts.all[cart].view_in(&reply));
                    checker.check(&read).or_else(|fault| broken(format!("after healing, at n{node}: {fault}")))?;
                }
                Ok(())
            })?;
        }
        Ok(())
    }

    /// Writes on both sides of a scripted network partition. The seed chooses the minority's side of each row.
    pub(super) fn check_cart_conflicts(&mut self) -> Result<(), Violation> {
        if self.injected.of(Kind::Leave) > 0 {
            return Ok(());
        }
        if self.serving_nodes().len() > COPIES {
            return self.check_carts_on_fallbacks();
        }
        if self.shape.founders < COPIES {
            return Ok(());
        }
        let has_true_clocks = self.faults.clock_errors_ms == (0, 0);
        let mut rows: Vec<_> = merge_table::CAUSAL.iter().collect();
        rows.extend(merge_table::BY_CLOCK.iter().filter(|_| has_true_clocks));
        rows.extend(merge_table::EXPIRING.iter().filter(|_| has_true_clocks && self.carts.is_long()));
        let cases: Vec<_> = rows.into_iter().map(|row| (row, self.carts.random.index(2))).collect();
        self.check_merge_table(&cases)
    }
}
