//! Runs in which an operator restarts, drains, adds and removes nodes while clients work, or one link breaks.
//!
//! No reply may be an error then, and only a node that stops may close a connection. Errors are excused only after a
//! crash, a cut or a stall of the disks, which leave writes in doubt. So is the doubt of a shared key's SET or delete
//! that was on the link as it broke. In every case each command must take effect at most once.

mod ledger;

use std::ops::Range;

use annulus::node::telemetry::metrics::AddedMetric;
use annulus_cluster::control_plane::membership::Role;
use annulus_cluster::placement::route::Routes;

use super::clients::Purpose;
use super::machine::{client_address, node_id};
use super::shape::{COPIES, Shape};
use super::{Event, World};
use crate::Options;
use crate::checkers::{Promise, Violation};
use crate::clock::{Instant, MILLISECOND, SECOND};
use crate::faults::Kind;
use crate::seeds::{Consumer, Random};
use ledger::{Ledger, Operation};

/// Every seed in this range has this workload.
pub(super) const SEEDS: Range<u64> = 76_000_000_000..77_000_000_000;
/// The index of this module's random numbers.
const RANDOM_INDEX: u64 = 176;
const CLIENTS_PER_NODE: usize = 2;
/// For this time after a step begins, and after a node returns, the clients send their commands back to back.
const BUSY: Instant = 120 * MILLISECOND;
/// A client's mean pause between two commands, while it is busy and otherwise.
const BUSY_PAUSE: Instant = 2 * MILLISECOND;
const IDLE_PAUSE: Instant = 80 * MILLISECOND;
const SHORTEST_PAUSE: Instant = MILLISECOND / 4;
/// The time until a silent link is suspected, and a command's deadline.
const LINK_DOUBTS: Instant = 1300 * MILLISECOND;
/// With this latency, a forwarded SET spends much of its time on the network.
const FORWARD_LATENCY: Instant = 600;
/// A node stores a write within this time.
const SILENCE: Instant = 20 * MILLISECOND;
/// A delay on a link that lets no node suspect another.
const LATE_FORWARD: Instant = 90 * MILLISECOND;
/// Longer than a command's deadline.
const STALL: Instant = 2 * SECOND;

#[derive(Debug, Clone, Copy)]
enum Step {
    Restart,
    DrainAndCancel,
    ChangeMembers,
    BreakLink,
    Crash,
    /// The node stores some writes, sends nothing, and loses its power.
    SilentCrash,
    CutProposers,
    /// The writes in flight outlast their deadline, and then take effect.
    StallDisks,
}

const STEPS: [Step; 11] = [
    Step::Restart,
    Step::Restart,
    Step::Restart,
    Step::DrainAndCancel,
    Step::ChangeMembers,
    Step::ChangeMembers,
    Step::BreakLink,
    Step::Crash,
    Step::CutProposers,
    Step::StallDisks,
    Step::StallDisks,
];

/// The steps of a run that aims at forwarded SETs.
const FORWARD_STEPS: [Step; 3] = [Step::Restart, Step::Crash, Step::SilentCrash];

/// Whether a run has five nodes, whose clients send SETs and deletes without a pause.
fn aims_at_forwards(seed: u64) -> bool {
    seed.is_multiple_of(2)
}

#[derive(Default)]
struct Client {
    connection: Option<usize>,
    pending: Option<Operation>,
}

pub(super) struct Maintenance {
    random: Random,
    clients: Vec<Client>,
    ledger: Ledger,
    is_running: bool,
    busy_until: Instant,
    /// The node that may close its connections.
    stopping: Option<usize>,
    /// The first replica of a SET that has to be forwarded; `None` while a step waits for the next such SET.
    coordinator: Option<usize>,
    excuses_errors: bool,
    /// A link has just broken, so a write that was sent over it and cannot be settled may end in doubt until then.
    excuses_doubts_until: Instant,
}

impl Maintenance {
    pub(super) fn new(seed: u64) -> Self {
        Self {
            random: Random::new(seed, Consumer::Workload, RANDOM_INDEX),
            clients: Vec::new(),
            ledger: Ledger::default(),
            is_running: false,
            busy_until: 0,
            stopping: None,
            coordinator: None,
            excuses_errors: false,
            excuses_doubts_until: 0,
        }
    }
}

impl World {
    pub(super) fn with_maintenance(seed: u64, options: &Options) -> Self {
        let mut random = Random::new(seed, Consumer::Shape, RANDOM_INDEX);
        let sizes = *random.pick(&[(3, 3), (3, 3), (3, 4), (4, 4), (4, 5), (5, 5)]);
        let (founders, machines) = if aims_at_forwards(seed) { (5, 5) } else { sizes };
        let mut shape = Shape { machines, ..Shape::without_faults(seed, founders) };
        if aims_at_forwards(seed) {
            shape.latency = FORWARD_LATENCY;
        }
        let mut world = Self::with_shape(seed, shape, options);
        // The heartbeats of many cores would take most of a run's time.
        for machine in &mut world.machines {
            machine.cores = machine.cores.min(if machines > COPIES { 1 } else { 2 });
        }
        world
    }

    pub(super) fn run_maintenance(&mut self) -> Result<(), Violation> {
        let mut random = Random::new(self.seed, Consumer::Faults, RANDOM_INDEX);
        let clients = CLIENTS_PER_NODE * self.shape.machines;
        for command in Ledger::setup() {
            self.script(0, &command)?;
        }
        self.maintenance.clients.resize_with(clients, Client::default);
        self.maintenance.is_running = true;
        (0..clients).for_each(|number| self.after(0, Event::MaintenanceClient(number)));
        for _ in 0..random.between(1, 3) {
            self.wait_until_any_node_may_stop()?;
            self.maintenance.excuses_errors = false;
            self.keep_clients_busy();
            self.run_until(self.now + random.between(IDLE_PAUSE / 2, IDLE_PAUSE))?;
            self.keep_clients_busy();
            let steps = if aims_at_forwards(self.seed) { &FORWARD_STEPS[..] } else { &STEPS };
            self.take_step(*random.pick(steps), &mut random)?;
        }
        self.wait_until_any_node_may_stop()?;
        self.maintenance.is_running = false;
        self.heal()?;
        self.note_lost_connections();
        let node = self.active_nodes()[0];
        let reads = self.maintenance.ledger.final_reads();
        let replies = self.pipeline(node, "PR 2", &reads)?;
        self.tally.keys += replies.len() as u64;
        self.tally.virtual_ms = self.now / MILLISECOND;
        self.maintenance.ledger.check(&replies).map_err(|text| Violation::new(Promise::Once, None, text))
    }

    fn take_step(&mut self, step: Step, random: &mut Random) -> Result<(), Violation> {
        let mut nodes = self.active_nodes();
        random.shuffle(&mut nodes);
        let node = if aims_at_forwards(self.seed) { self.run_to_forwarded_set(step, random)? } else { nodes[0] };
        let longest = *random.pick(&[20 * MILLISECOND, SECOND]);
        let length = random.between(MILLISECOND, longest);
        self.tell(|| format!("FAULT {step:?} of n{node}, for {} ms", length / MILLISECOND));
        match step {
            Step::Restart => self.restart_cleanly(node, length)?,
            Step::DrainAndCancel => {
                self.send_admin(node, "DYN.ADMIN DRAIN", Kind::Stop);
                self.run_until(self.now + BUSY + length)?;
                self.keep_clients_busy();
                self.send_admin(node, "DYN.ADMIN DRAIN CANCEL", Kind::Stop);
            }
            Step::ChangeMembers => self.join_or_leave(&nodes)?,
            Step::BreakLink => {
                let until = self.now + 3 * length;
                if random.one_in(2) {
                    self.reject_until(node, &nodes[1..2], until);
                } else {
                    self.network.links[node][nodes[1]].cut_until = until;
                    self.network.links[nodes[1]][node].cut_until = until;
                }
                self.injected.add(Kind::Split, 1);
                self.maintenance.excuses_doubts_until = self.now + LINK_DOUBTS;
                self.run_until(until)?;
                self.keep_clients_busy();
            }
            Step::Crash => {
                self.maintenance.excuses_errors = true;
                self.crash(node, length, random.one_in(2));
                self.injected.add(Kind::Crash, 1);
                self.wait_for_return(node)?;
            }
            Step::SilentCrash => {
                self.maintenance.excuses_errors = true;
                let until = self.now + SILENCE;
                self.network.links[node].iter_mut().for_each(|link| link.clogged_until = until + MILLISECOND);
                self.run_until(until)?;
                for socket in self.network.open_sockets_of(node) {
                    if self.network.cores_towards(socket).is_some() {
                        self.break_connection(socket);
                    }
                }
                // The writes in doubt are settled, and their keys deleted, before it returns.
                self.crash(node, STALL, true);
                self.injected.add(Kind::Crash, 1);
                self.wait_for_return(node)?;
            }
            Step::CutProposers => {
                self.maintenance.excuses_errors = true;
                self.faults.aimed_cuts_until = self.now + SECOND / 2 + length;
                self.run_until(self.faults.aimed_cuts_until)?;
            }
            Step::StallDisks => {
                self.maintenance.excuses_errors = true;
                self.run_until(self.now + BUSY / 2)?;
                for machine in &mut self.machines {
                    machine.slow_disk = (self.now + 5 * MILLISECOND, STALL);
                }
                self.injected.add(Kind::SlowDisk, 1);
                self.run_until(self.now + STALL)?;
                // An operation may take several times the mean, and a background write can block the log later on.
                let ends = self.machines.iter().map(|machine| machine.disk_idle_at).fold(self.now, Instant::max);
                self.tell(|| format!("the last stalled disk operation ends at {} ms", ends / MILLISECOND));
                self.run_until(ends)?;
            }
        }
        self.run_until(self.now + BUSY)?;
        if self.maintenance.excuses_errors || self.now < self.maintenance.excuses_doubts_until {
            self.wait_out_errors()?;
        }
        self.maintenance.excuses_doubts_until = 0;
        self.note_lost_connections();
        self.maintenance.stopping = None;
        Ok(())
    }

    /// Restarts a node, which must leave no SET in doubt. The client of such a SET gets no error, but has to wait.
    fn restart_cleanly(&mut self, node: usize, downtime: Instant) -> Result<(), Violation> {
        self.maintenance.stopping = Some(node);
        let rechecked = self.count(AddedMetric::SetsRechecked);
        let stopped_at = self.now;
        if aims_at_forwards(self.seed) {
            // The forwarded writes arrive when a node that does not wait for its peers has stopped.
            self.network.links.iter_mut().for_each(|links| links[node].clogged_until = stopped_at + LATE_FORWARD);
        }
        self.stop(node, downtime);
        self.injected.add(Kind::Stop, 1);
        self.wait_for_return(node)?;
        if aims_at_forwards(self.seed) {
            // A SET is counted only when its range of dots has passed.
            self.run_until(self.now.max(stopped_at + LINK_DOUBTS))?;
        }
        if self.count(AddedMetric::SetsRechecked) > rechecked {
            let text = format!("the stop of n{node} has left a SET in doubt");
            return Err(Violation::new(Promise::Status, None, text));
        }
        Ok(())
    }

    /// Runs until a client has sent a SET to a node that is no replica. Returns the node that is likely to coordinate it.
    fn run_to_forwarded_set(&mut self, step: Step, random: &mut Random) -> Result<usize, Violation> {
        self.maintenance.coordinator = None;
        let deadline = self.now + SECOND;
        while self.maintenance.coordinator.is_none() && self.now < deadline {
            self.run_until(self.now + SHORTEST_PAUSE / 5)?;
        }
        let coordinator = *self.maintenance.coordinator.get_or_insert_default();
        if matches!(step, Step::Crash | Step::Restart) {
            self.run_until(self.now + random.below(3 * self.shape.latency))?;
        }
        Ok(coordinator)
    }

    /// Returns when the change has begun to move data, so that the next step waits for its end.
    fn join_or_leave(&mut self, active: &[usize]) -> Result<(), Violation> {
        let spare = self.shape.machines - 1;
        let ring = |world: &Self| world.machines[active[0]].serving().map(|node| node.view.get().routes.fingerprint());
        let before = ring(self);
        if self.role_of(spare) == Some(Role::Joining) {
            self.send_admin(active[0], &format!("DYN.ADMIN JOIN {}", client_address(spare)), Kind::Join);
        } else if active.len() > COPIES {
            self.send_admin(active[0], &format!("DYN.ADMIN LEAVE {}", client_address(active[1])), Kind::Leave);
        } else {
            return Ok(());
        }
        self.wait(Promise::Convergence, |world| {
            (ring(world) == before).then(|| "the ring does not change".to_owned())
        })?;
        self.keep_clients_busy();
        Ok(())
    }

    /// A node's role, as it sees that itself.
    fn role_of(&self, node: usize) -> Option<Role> {
        Some(self.machines[node].serving()?.view.get().member(node_id(node))?.role)
    }

    fn active_nodes(&self) -> Vec<usize> {
        (0..self.shape.machines).filter(|node| self.role_of(*node) == Some(Role::Active)).collect()
    }

    fn keep_clients_busy(&mut self) {
        self.maintenance.busy_until = self.now + BUSY;
    }

    fn wait_for_return(&mut self, node: usize) -> Result<(), Violation> {
        self.wait(Promise::Convergence, |world| Some(format!("n{node} {}", world.machines[node].outage()?)))?;
        self.keep_clients_busy();
        Ok(())
    }

    /// Waits as `annulus admin rolling-restart` does.
    fn wait_until_any_node_may_stop(&mut self) -> Result<(), Violation> {
        self.wait(Promise::Convergence, |world| {
            world.unsettled(world.shape.machines).or_else(|| {
                let objects = |node: &usize| {
                    let view = world.machines[*node].serving().expect("it is active").view.get();
                    !view.is_ready() || !view.allows_stopping(node_id(*node))
                };
                Some(format!("n{} is not ready, or may not stop", world.active_nodes().into_iter().find(objects)?))
            })
        })
    }

    /// Waits until the commands that a fault has struck have ended.
    fn wait_out_errors(&mut self) -> Result<(), Violation> {
        self.maintenance.is_running = false;
        self.heal()?;
        self.maintenance.is_running = true;
        Ok(())
    }

    /// Sends a client's next command, unless it waits for a reply or for its node.
    pub(super) fn step_maintenance_client(&mut self, number: usize) {
        let busy_pause = if aims_at_forwards(self.seed) { SHORTEST_PAUSE } else { BUSY_PAUSE };
        let pause = if self.now < self.maintenance.busy_until { busy_pause } else { IDLE_PAUSE };
        let delay = 1 + self.maintenance.random.waiting(pause);
        self.after(delay, Event::MaintenanceClient(number));
        self.note_lost_connection(number);
        let node = number / CLIENTS_PER_NODE;
        let Client { connection, pending } = &self.maintenance.clients[number];
        if pending.is_some() || !self.maintenance.is_running || self.role_of(node) != Some(Role::Active) {
            return;
        }
        let connection = match *connection {
            Some(connection) => connection,
            None if self.machines[node].serving().is_some_and(|it| it.view.get().is_ready()) => {
                self.add_visitor(node).0
            }
            None => return,
        };
        let Maintenance { ledger, random, excuses_errors, .. } = &mut self.maintenance;
        let operation = if aims_at_forwards(self.seed) {
            ledger.draw_for_forwards(number, random, *excuses_errors)
        } else {
            ledger.draw(number, random)
        };
        self.maintenance.clients[number] = Client { connection: Some(connection), pending: Some(operation) };
        self.tally.requests += 1;
        let command = operation.command();
        if self.maintenance.coordinator.is_none()
            && aims_at_forwards(self.seed)
            && let Some((key, _)) = command.strip_prefix("SET ").and_then(|rest| rest.split_once(' '))
            && let replicas = self.replicas_of(key)
            && !replicas.contains(&node)
        {
            self.maintenance.coordinator = replicas.first().copied();
        }
        self.send_command(connection, &command, Purpose::Maintenance(number));
    }

    fn note_lost_connections(&mut self) {
        (0..self.maintenance.clients.len()).for_each(|number| self.note_lost_connection(number));
    }

    fn note_lost_connection(&mut self, number: usize) {
        let client = &mut self.maintenance.clients[number];
        if client.connection.is_none_or(|connection| self.clients.is_connected(connection)) {
            return;
        }
        if let Some(operation) = std::mem::take(client).pending {
            self.maintenance.ledger.on_doubt(operation);
        }
        let node = number / CLIENTS_PER_NODE;
        if self.maintenance.stopping != Some(node) && !self.maintenance.excuses_errors {
            let text = format!("n{node} has closed a connection");
            self.probes.violation = Some(Violation::new(Promise::Status, None, text));
        }
    }

    pub(super) fn on_maintenance_reply(&mut self, number: usize, reply: &[u8]) {
        let operation = self.maintenance.clients[number].pending.take().expect("the client waits for a reply");
        let reply = String::from_utf8_lossy(reply).trim_end().replace("\r\n", " ");
        let describe = || format!("n{} answers {} with {reply}", number / CLIENTS_PER_NODE, operation.command());
        if !reply.starts_with('-') {
            self.tally.acknowledged += 1;
            if let Err(why) = self.maintenance.ledger.on_reply(operation, &reply) {
                self.probes.violation = Some(Violation::new(Promise::Once, None, format!("{}: {why}", describe())));
            }
            return;
        }
        self.tally.refused += 1;
        let is_in_doubt = reply.starts_with("-INDOUBT");
        if is_in_doubt {
            self.maintenance.ledger.on_doubt(operation);
        }
        let was_on_link =
            is_in_doubt && !operation.can_be_settled() && self.now < self.maintenance.excuses_doubts_until;
        if !self.maintenance.excuses_errors && !was_on_link {
            self.probes.violation = Some(Violation::new(Promise::Status, None, describe()));
        }
    }
}
