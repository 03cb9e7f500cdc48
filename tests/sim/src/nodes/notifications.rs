//! Runs with keyspace notifications, hash fields that expire, and function libraries, beside each other under faults.
//!
//! The clients only log their operations. `events`, `fields` and `libraries` draw the commands, and check the log after healing.
//! A standalone node has no libraries here, because it would write them to a real file.

mod events;
mod fields;
mod libraries;

use std::collections::BTreeMap;
use std::ops::Range;

use annulus_history::Request;

use super::clients::Purpose;
use super::collections::LOSSES;
use super::shape::{COPIES, Shape};
use super::{World, mixed_kinds};
use crate::Options;
use crate::checkers::{Promise, Violation};
use crate::clock::{Instant, MILLISECOND};
use crate::seeds::{Consumer, Random};

/// Every seed in this range has this workload.
pub const NOTIFICATION_SEEDS: Range<u64> = 20_000_000_000..21_000_000_000;
/// The index of this module's random numbers.
const RANDOM_INDEX: u64 = 120;
const FAULTLESS_ONE_IN: u64 = 8;
const CLIENTS_PER_NODE: usize = 4;
/// The mean time between two bursts, and the pipelines of one.
const INTERVAL: Instant = 40 * MILLISECOND;
const BURST: usize = 3;
/// The final reads are tried this often, each time after this pause.
const READ_ATTEMPTS: usize = 20;
const SETTLE: Instant = 500 * MILLISECOND;

/// A command or a transaction.
#[derive(Debug)]
pub(super) struct Operation {
    text: String,
    node: usize,
    sent: Instant,
    missing_replies: usize,
    /// The time of the last reply; the end of time without one.
    ended: Instant,
    reply: String,
    /// The disks that the run had lost at its start and at its end.
    disk_losses: Range<u64>,
}

impl Operation {
    fn error(&self) -> Option<&str> {
        let mut words = self.reply.split(' ');
        words.find_map(|word| word.strip_prefix('-').filter(|code| code.starts_with(char::is_uppercase)))
    }

    fn is_acknowledged(&self) -> bool {
        self.missing_replies == 0 && self.error().is_none()
    }

    fn is_refused(&self) -> bool {
        self.error().is_some_and(|code| code != "INDOUBT")
    }

    /// Whether it was acknowledged before the other began.
    fn precedes(&self, other: &Self) -> bool {
        self.is_acknowledged() && self.ended < other.sent
    }

    fn may_affect(&self, other: &Self) -> bool {
        !self.is_refused() && self.sent <= other.ended
    }
}

/// A connection whose operations are logged.
struct Sender<'w> {
    world: &'w mut World,
    node: usize,
    client: usize,
}

impl Sender<'_> {
    /// Returns the operation's index in the log.
    fn send(&mut self, commands: &str) -> usize {
        self.send_request(Request::parse(commands))
    }

    fn send_request(&mut self, request: Request) -> usize {
        let (index, losses) = (self.world.operations.len(), self.world.disk_losses());
        self.world.operations.push(Operation {
            text: request.to_string(),
            node: self.node,
            sent: self.world.now,
            missing_replies: request.commands.len(),
            ended: Instant::MAX,
            reply: String::new(),
            disk_losses: losses..losses,
        });
        self.world.send_requests(self.client, vec![request], Purpose::Logged(index));
        index
    }
}

#[derive(Default)]
struct Workload {
    /// By node and index: the client, and its last operation.
    clients: BTreeMap<(usize, usize), (usize, usize)>,
    events: events::Events,
    fields: fields::Fields,
    libraries: libraries::Libraries,
}

impl Workload {
    /// Lets a client of a node send, unless it still waits for a reply.
    fn send_pipeline(&mut self, world: &mut World, node: usize, random: &mut Random) {
        let place = (node, random.index(CLIENTS_PER_NODE));
        let client = match self.clients.get(&place).filter(|(client, _)| world.clients.is_connected(*client)) {
            Some((_, last)) if world.operations[*last].missing_replies > 0 => return,
            Some((client, _)) => *client,
            None => world.add_visitor(node).0,
        };
        let kind = random.weighted(&[3, 4, if world.shape.is_standalone() { 0 } else { 3 }]);
        let sender = &mut Sender { world, node, client };
        match kind {
            0 => self.events.send(sender, random),
            1 => self.fields.send(sender, random),
            _ => self.libraries.send(sender, random, &mut self.events),
        }
        self.clients.insert(place, (client, world.operations.len() - 1));
    }

    /// Reads every hash and calls every function through every node.
    fn read_everywhere(&mut self, world: &mut World) -> Result<(), Violation> {
        let mut failure = String::new();
        for _ in 0..READ_ATTEMPTS {
            world.run_until(world.now + SETTLE)?;
            let first = world.operations.len();
            for node in world.serving_nodes() {
                let (client, _) = world.add_visitor(node);
                let sender = &mut Sender { world, node, client };
                self.fields.read_all(sender);
                self.libraries.call_all(sender);
            }
            world.wait_for_replies()?;
            let has_failed = |read: &&Operation| !read.is_acknowledged() && read.reply != libraries::NOT_FOUND;
            let Some(read) = world.operations[first..].iter().find(has_failed) else { return Ok(()) };
            failure = format!("{read:?} still fails after healing");
        }
        Err(Violation::new(Promise::Convergence, None, failure))
    }
}

impl World {
    pub(super) fn with_notifications(seed: u64, options: &Options) -> Self {
        let mut shape = Shape::draw(seed, mixed_kinds(options.kinds));
        if seed.is_multiple_of(FAULTLESS_ONE_IN) {
            shape.kinds.clear();
            shape.machines = shape.founders;
        }
        shape.uses_primary_quorums = shape.machines > COPIES;
        shape.has_collections = true;
        shape.has_small_pages = !seed.is_multiple_of(3);
        Self::with_shape(seed, shape, options)
    }

    pub(super) fn run_notifications(&mut self) -> Result<(), Violation> {
        let mut random = Random::new(self.seed, Consumer::Workload, RANDOM_INDEX);
        let mut workload = Workload::default();
        events::turn_on(self)?;
        self.clients.active = self.now..self.now + self.shape.duration;
        self.schedule_faults();
        while self.now < self.clients.active.end {
            workload.events.subscribe_everywhere(self, &mut random);
            let serving = self.serving_nodes();
            for _ in (0..BURST).filter(|_| !serving.is_empty()) {
                workload.send_pipeline(self, *random.pick(&serving), &mut random);
            }
            self.run_until(self.now + random.waiting(INTERVAL))?;
        }
        self.heal()?;
        libraries::wait_for_anti_entropy(self)?;
        let healed = self.now;
        workload.read_everywhere(self)?;
        let total = events::read_total(self)?;
        self.count_operations();
        let broken = |text| Violation::new(Promise::History, None, text);
        self.tally.messages += workload.events.check(self, total).map_err(broken)?;
        self.tally.keys += workload.fields.check(self).map_err(broken)?;
        workload.libraries.check(&self.operations, healed).map_err(broken)
    }

    pub(super) fn on_logged_reply(&mut self, index: usize, reply: &[u8]) {
        let losses = self.disk_losses();
        let operation = &mut self.operations[index];
        operation.missing_replies -= 1;
        if operation.missing_replies == 0 {
            operation.ended = self.now;
            operation.reply = String::from_utf8_lossy(reply).trim_end().replace("\r\n", " ");
            operation.disk_losses.end = losses;
        }
    }

    fn disk_losses(&self) -> u64 {
        LOSSES.iter().map(|kind| self.injected.of(kind)).sum()
    }

    fn count_operations(&mut self) {
        self.tally.virtual_ms = self.now / MILLISECOND;
        for operation in &self.operations {
            self.tally.requests += 1;
            if operation.is_acknowledged() {
                self.tally.acknowledged += 1;
            } else if operation.is_refused() {
                self.tally.refused += 1;
            } else {
                self.tally.in_doubt += 1;
            }
        }
    }
}
