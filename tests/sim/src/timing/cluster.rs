//! The cluster of the timing mode: machines, the links between them, and the clients' routes.
//!
//! Invariant: every request gets one reply. Messages between two nodes arrive in order, as over TCP.

use std::collections::BTreeMap;

use annulus_cluster::base::ids::ClientToken;

use super::distributions::poisson_gap;
use super::founding::FOUNDED;
use super::node::{Input, Operation, Outcome, Output, Process, partition_of};
use super::{COMMIT, LINK, NODES, PARTITIONS};
use crate::agenda::Agenda;
use crate::clock::{Instant, SECOND};
use crate::node::Disk;
use crate::ring::{node_id, place_of};
use crate::seeds::{Consumer, Random};
use crate::store::PlainDisk;

const VALUE_BYTES: usize = 100;
/// Far above a request's deadline.
const REPLY_WAIT_MAX: Instant = 10 * SECOND;

/// The path from a client to a node.
#[derive(Debug, Clone, Copy)]
pub(super) enum Route {
    /// Through a load balancer to any node.
    Balancer,
    /// Straight to the first replica of the key.
    ClusterClient,
}

pub(super) struct Reply {
    pub(super) latency_us: Instant,
    pub(super) outcome: Outcome,
}

enum TimedEvent {
    Iteration(usize),
    Arrival(usize, Input),
    Reply(ClientToken, Outcome),
}

struct Machine {
    process: Process,
    /// The arrival of the last message to each peer.
    last_arrivals: [Instant; NODES],
}

pub(super) struct Cluster {
    now: Instant,
    agenda: Agenda<TimedEvent>,
    machines: Vec<Machine>,
    route: Route,
    network: Random,
    /// The send time of each request in flight.
    pending: BTreeMap<u64, Instant>,
    requests_sent: u64,
}

impl Cluster {
    pub(super) fn new(seed: u64, route: Route) -> Self {
        let machine = |node| {
            let mut disk =
                PlainDisk::new(PARTITIONS, Random::new(seed, Consumer::Disk, node as u64)).with_commit_time(COMMIT);
            Machine { process: Process::start(node_id(node), &mut disk), last_arrivals: [0; NODES] }
        };
        let mut cluster = Self {
            now: 0,
            agenda: Agenda::default(),
            machines: (0..NODES).map(machine).collect(),
            route,
            network: Random::new(seed, Consumer::Network, 0),
            pending: BTreeMap::new(),
            requests_sent: 0,
        };
        (0..NODES).for_each(|node| cluster.wake(node, 0));
        cluster
    }

    /// The requests that each node has received.
    pub(super) fn loads(&self) -> Vec<u64> {
        self.machines.iter().map(|machine| machine.process.requests()).collect()
    }

    /// Sends a request now.
    fn send(&mut self, key: u64, operation: Operation) {
        let node = match self.route {
            Route::Balancer => self.network.index(NODES),
            Route::ClusterClient => {
                place_of(FOUNDED.ring.owners(partition_of(key)).next().expect("a key has a replica"))
            }
        };
        self.requests_sent += 1;
        let client = ClientToken(self.requests_sent);
        self.pending.insert(client.0, self.now);
        let arrival = self.now + self.client_delay();
        self.agenda.add(arrival, TimedEvent::Arrival(node, Input::Request { client, key, operation }));
    }

    /// Runs until a client gets a reply, or else until `end`.
    pub(super) fn reply_before(&mut self, end: Instant) -> Option<Reply> {
        while self.agenda.next_due().is_some_and(|due| due <= end) {
            let (at, event) = self.agenda.take()?;
            self.now = at;
            match event {
                TimedEvent::Iteration(node) => self.iterate(node),
                TimedEvent::Arrival(node, input) => self.deliver(node, input),
                TimedEvent::Reply(client, outcome) => {
                    let sent = self.pending.remove(&client.0).expect("a request gets one reply");
                    return Some(Reply { latency_us: at - sent, outcome });
                }
            }
        }
        self.now = end;
        None
    }

    /// Runs until the next reply; `None` if no request is pending.
    pub(super) fn next_reply(&mut self) -> Option<Reply> {
        let end = self.now + REPLY_WAIT_MAX;
        (!self.pending.is_empty()).then(|| self.reply_before(end).expect("a request ends by its deadline"))
    }

    /// Sends requests as a Poisson process, regardless of replies, and waits for the last reply.
    pub(super) fn open_loop(
        &mut self,
        per_second: f64,
        requests: &mut dyn Iterator<Item = (u64, Operation)>,
        on_reply: &mut dyn FnMut(Reply),
    ) {
        for (key, operation) in requests {
            let due = self.now + poisson_gap(&mut self.network, per_second);
            std::iter::from_fn(|| self.reply_before(due)).for_each(&mut *on_reply);
            self.send(key, operation);
        }
        std::iter::from_fn(|| self.next_reply()).for_each(on_reply);
    }

    fn client_delay(&mut self) -> Instant {
        match self.route {
            Route::Balancer => LINK.draw(&mut self.network) + LINK.draw(&mut self.network),
            Route::ClusterClient => LINK.draw(&mut self.network),
        }
    }

    /// Schedules an iteration for `at`, or for when the core is free, unless an earlier one is scheduled.
    fn wake(&mut self, node: usize, at: Instant) {
        let process = &mut self.machines[node].process;
        let at = at.max(process.busy_until);
        if at < process.due {
            process.due = at;
            self.agenda.add(at, TimedEvent::Iteration(node));
        }
    }

    fn iterate(&mut self, node: usize) {
        let process = &mut self.machines[node].process;
        if process.due != self.now {
            return;
        }
        process.due = Instant::MAX;
        let next = process.iterate(self.now);
        let end = process.busy_until;
        for output in std::mem::take(&mut process.outputs) {
            match output {
                Output::Message { to, bytes } => {
                    let arrival = &mut self.machines[node].last_arrivals[place_of(to)];
                    *arrival = (end + LINK.draw(&mut self.network)).max(*arrival);
                    let message = Input::Message { from: node_id(node), bytes };
                    self.agenda.add(*arrival, TimedEvent::Arrival(place_of(to), message));
                }
                Output::Reply { client, outcome } => {
                    let arrival = end + self.client_delay();
                    self.agenda.add(arrival, TimedEvent::Reply(client, outcome));
                }
            }
        }
        self.wake(node, next);
    }

    fn deliver(&mut self, node: usize, input: Input) {
        self.machines[node].process.inputs.push(input);
        self.wake(node, self.now);
    }
}

pub(super) fn blind_write() -> Operation {
    Operation::Write { value: vec![0; VALUE_BYTES] }
}

/// A read or a blind write, equally likely.
pub(super) fn read_or_write(random: &mut Random) -> Operation {
    if random.one_in(2) { Operation::Read } else { blind_write() }
}
