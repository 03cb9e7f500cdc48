//! The cluster of the timing mode: machines, the links between them, the clients' routes, and faults.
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
    /// Through a load balancer to any running node.
    Balancer,
    /// Straight to the first replica of the key.
    ClusterClient,
}

pub(super) struct Reply {
    pub(super) key: u64,
    /// The number that the client gave to the request.
    pub(super) tag: usize,
    pub(super) latency_us: Instant,
    pub(super) outcome: Outcome,
}

#[derive(Debug, Clone, Copy)]
pub(super) enum Fault {
    Crash(usize),
    Restart(usize),
    /// Cuts this many nodes off from the others; 0 heals. Clients reach both sides.
    Partition(usize),
    /// Every failure detector learns which nodes its node can reach.
    Detect,
}

enum TimedEvent {
    Iteration(usize),
    Arrival(usize, Input),
    Reply(ClientToken, Outcome),
    Fault(Fault),
}

struct PendingRequest {
    key: u64,
    tag: usize,
    node: usize,
    sent: Instant,
}

struct Machine {
    disk: PlainDisk,
    incarnation: u16,
    process: Option<Process>,
    /// The arrival of the last message to each peer.
    last_arrivals: [Instant; NODES],
}

pub(super) struct Cluster {
    now: Instant,
    agenda: Agenda<TimedEvent>,
    machines: Vec<Machine>,
    cut_off: usize,
    route: Route,
    network: Random,
    pending: BTreeMap<u64, PendingRequest>,
    requests_sent: u64,
}

impl Cluster {
    pub(super) fn new(seed: u64, route: Route) -> Self {
        let machine = |node| Machine {
            disk: PlainDisk::new(PARTITIONS, Random::new(seed, Consumer::Disk, node)).with_commit_time(COMMIT),
            incarnation: 0,
            process: None,
            last_arrivals: [0; NODES],
        };
        let mut cluster = Self {
            now: 0,
            agenda: Agenda::default(),
            machines: (0..NODES as u64).map(machine).collect(),
            cut_off: 0,
            route,
            network: Random::new(seed, Consumer::Network, 0),
            pending: BTreeMap::new(),
            requests_sent: 0,
        };
        (0..NODES).for_each(|node| cluster.start(node));
        cluster
    }

    pub(super) fn now(&self) -> Instant {
        self.now
    }

    /// The requests that each running node has received.
    pub(super) fn loads(&self) -> Vec<u64> {
        self.machines.iter().filter_map(|machine| machine.process.as_ref()).map(Process::requests).collect()
    }

    pub(super) fn schedule(&mut self, at: Instant, fault: Fault) {
        self.agenda.add(at, TimedEvent::Fault(fault));
    }

    /// Sends a request now.
    pub(super) fn send(&mut self, key: u64, tag: usize, operation: Operation) {
        let runs = |node: &usize| self.machines[*node].process.is_some();
        let node = match self.route {
            Route::Balancer => std::iter::repeat_with(|| self.network.index(NODES)).find(runs),
            Route::ClusterClient => FOUNDED.ring.owners(partition_of(key)).map(place_of).find(runs),
        };
        let node = node.expect("a replica runs");
        self.requests_sent += 1;
        let client = ClientToken(self.requests_sent);
        self.pending.insert(client.0, PendingRequest { key, tag, node, sent: self.now });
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
                TimedEvent::Fault(fault) => self.inject(fault),
                TimedEvent::Reply(client, outcome) => {
                    // A crash may have failed the request while its reply was on the way.
                    if let Some(PendingRequest { key, tag, sent, .. }) = self.pending.remove(&client.0) {
                        return Some(Reply { key, tag, latency_us: at - sent, outcome });
                    }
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
            self.send(key, 0, operation);
        }
        std::iter::from_fn(|| self.next_reply()).for_each(on_reply);
    }

    fn client_delay(&mut self) -> Instant {
        match self.route {
            Route::Balancer => LINK.draw(&mut self.network) + LINK.draw(&mut self.network),
            Route::ClusterClient => LINK.draw(&mut self.network),
        }
    }

    fn start(&mut self, node: usize) {
        let Machine { disk, incarnation, process, .. } = &mut self.machines[node];
        *incarnation += 1;
        *process = Some(Process::start(node_id(node), *incarnation, disk, self.now));
        self.wake(node, self.now);
    }

    /// Schedules an iteration for `at`, or for when the core is free, unless an earlier one is scheduled.
    fn wake(&mut self, node: usize, at: Instant) {
        let Some(process) = &mut self.machines[node].process else { return };
        let at = at.max(process.busy_until);
        if at < process.due {
            process.due = at;
            self.agenda.add(at, TimedEvent::Iteration(node));
        }
    }

    fn iterate(&mut self, node: usize) {
        let Some(process) = self.machines[node].process.as_mut().filter(|process| process.due == self.now) else {
            return;
        };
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

    fn are_connected(&self, one: usize, other: usize) -> bool {
        (one < self.cut_off) == (other < self.cut_off)
    }

    fn deliver(&mut self, node: usize, input: Input) {
        let sender = if let Input::Message { from, .. } = &input { Some(place_of(*from)) } else { None };
        if sender.is_some_and(|sender| !self.are_connected(sender, node)) {
            return;
        }
        if let Some(process) = &mut self.machines[node].process {
            process.inputs.push(input);
            self.wake(node, self.now);
        } else if let Some(sender) = sender {
            let reset = self.now + LINK.draw(&mut self.network);
            self.agenda.add(reset, TimedEvent::Arrival(sender, Input::Unreachable(node_id(node))));
        }
    }

    fn inject(&mut self, fault: Fault) {
        match fault {
            Fault::Crash(node) => {
                let machine = &mut self.machines[node];
                machine.process.take().expect("only a running node crashes").crash(&mut machine.disk);
                for (client, _) in self.pending.iter().filter(|(_, request)| request.node == node) {
                    self.agenda.add(self.now, TimedEvent::Reply(ClientToken(*client), Outcome::Failed));
                }
            }
            Fault::Restart(node) => self.start(node),
            Fault::Partition(nodes) => self.cut_off = nodes,
            Fault::Detect => (0..NODES).for_each(|node| self.detect(node)),
        }
    }

    fn detect(&mut self, node: usize) {
        let is_up = |peer: &usize| self.machines[*peer].process.is_some() && self.are_connected(node, *peer);
        let up = (0..NODES).filter(is_up).map(node_id).collect();
        if let Some(process) = &mut self.machines[node].process {
            process.set_up(up);
            self.wake(node, self.now);
        }
    }
}

pub(super) fn blind_write() -> Operation {
    Operation::Write { value: vec![0; VALUE_BYTES], context: None }
}

/// A read or a blind write, equally likely.
pub(super) fn read_or_write(random: &mut Random) -> Operation {
    if random.one_in(2) { Operation::Read } else { blind_write() }
}
