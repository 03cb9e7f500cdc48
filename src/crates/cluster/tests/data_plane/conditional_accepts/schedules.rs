//! Seeded schedules of conditional accepts and classic rounds on one key, with broken links, crashes and stalls.
//!
//! Each command appends its number. The history is linearizable if every acknowledged value is a prefix of the last one,
//! and no number occurs twice.

use annulus_cluster::base::random::Random;
use annulus_cluster::data_plane::effect::Failure;
use annulus_cluster::data_plane::event::Event;
use annulus_object::Object;

use super::{KEY, exchange_writes, world_of};
use crate::data_plane::world::{ClientReply, World, WriteOptions, assert_holds_but_for, node, values};

const SEEDS: u64 = 150;
const STEPS: usize = 1_500;

/// The request that a node's command waits for.
#[derive(Debug, Clone)]
enum Request {
    Prepare(u64),
    /// With the value that it writes.
    Accept(u64, String),
}

struct Schedule {
    world: World,
    random: Random,
    /// The number of each node's command, and its request.
    commands: Vec<Option<(usize, Request)>>,
    begun: usize,
    acknowledged: Vec<String>,
}

impl Schedule {
    fn new(seed: u64) -> Self {
        let replicas = if seed.is_multiple_of(5) { 2 } else { 3 };
        let mut random = Random::new(seed);
        let mut world = world_of(replicas);
        for member in &mut world.nodes {
            member.skew_ms = random.below(3) as i64;
        }
        Self { world, random, commands: vec![None; replicas.into()], begun: 0, acknowledged: Vec::new() }
    }

    fn step(&mut self) {
        let nodes = self.commands.len();
        let index = self.random.below(nodes as u64) as usize;
        let other = (index + 1 + self.random.below(nodes as u64 - 1) as usize) % nodes;
        match self.random.below(1000) {
            0..500 => self.deliver(other, index),
            500..650 if !self.world.nodes[index].store.writes.is_empty() => self.world.finish_store(index, 0, Ok(())),
            500..800 => self.world.end_turn(index),
            800..900 => self.advance(index),
            900..980 => self.world.tick(self.random.below(4)),
            980..990 => self.pause(),
            990..997 => self.break_link(index, other),
            997 => self.world.tick(450),
            _ => self.restart(index),
        }
    }

    /// A link keeps the order of its packets.
    fn deliver(&mut self, from: usize, to: usize) {
        if let Some(at) = self.world.packets.iter().position(|packet| (packet.from, packet.to) == (from, to)) {
            self.world.deliver(at);
        }
    }

    /// Lets the key's contention end, so that the next commands are conditional again.
    fn pause(&mut self) {
        self.world.wait(40);
        exchange_writes(&mut self.world);
    }

    fn break_link(&mut self, one: usize, other: usize) {
        self.world.packets.retain(|packet| ![(one, other), (other, one)].contains(&(packet.from, packet.to)));
        self.world.handle(one, Event::Unreachable { peer: node(other) });
        self.world.handle(other, Event::Unreachable { peer: node(one) });
    }

    fn restart(&mut self, index: usize) {
        self.world.crash(index);
        self.commands[index] = None;
        self.world.restart(index, true);
        for other in (0..self.commands.len()).filter(|other| *other != index) {
            self.break_link(index, other);
        }
    }

    /// Takes a node's command one step further, as the executor would.
    fn advance(&mut self, index: usize) {
        let Some((number, request)) = self.commands[index].clone() else {
            self.begun += 1;
            let request = match self.world.read_if_free(index, KEY) {
                Some(object) => self.accept(index, self.begun, &object, None),
                None => Request::Prepare(self.world.prepare(index, KEY)),
            };
            self.commands[index] = Some((self.begun, request));
            return;
        };
        let (Request::Prepare(client) | Request::Accept(client, _)) = request;
        let Some(reply) = self.world.told.get(&client).cloned() else { return };
        let next = match (reply, request) {
            (ClientReply::Found { object, .. }, _) => Some(self.accept(index, number, &object, Some(client))),
            (ClientReply::Written { .. }, Request::Accept(_, value)) => {
                self.acknowledged.push(value);
                None
            }
            (ClientReply::Failed(Failure::NotCoordinating), _) => {
                Some(Request::Prepare(self.world.prepare(index, KEY)))
            }
            _ => None,
        };
        self.commands[index] = next.map(|request| (number, request));
    }

    fn accept(&mut self, index: usize, number: usize, object: &Object, round: Option<u64>) -> Request {
        let value = format!("{}{number};", values(object).concat());
        let context = Some(object.context().clone());
        let options = WriteOptions { value: Some(value.as_bytes()), context, ..WriteOptions::default() };
        let client = match round {
            Some(_) => self.world.write(index, KEY, &options, round),
            None => self.world.accept_if_unchanged(index, KEY, &options, object.latest().map(|sibling| sibling.dot)),
        };
        Request::Accept(client, value)
    }

    fn last_value(&mut self) -> String {
        self.world.wait(3_000);
        let round = self.world.prepare(0, KEY);
        self.world.wait(100);
        let ClientReply::Found { object, .. } = &self.world.told[&round] else { panic!("the key is stuck") };
        values(object).concat()
    }
}

fn is_linearizable(seed: u64) -> bool {
    let mut schedule = Schedule::new(seed);
    (0..STEPS).for_each(|_| schedule.step());
    let last = schedule.last_value();
    let mut numbers: Vec<&str> = last.split_terminator(';').collect();
    numbers.sort_unstable();
    let is_sound = numbers.windows(2).all(|pair| pair[0] != pair[1])
        && schedule.acknowledged.iter().all(|value| last.starts_with(value));
    if !is_sound {
        eprintln!("seed {seed}: {last} after {:?}", schedule.acknowledged);
    }
    is_sound
}

#[test]
#[ignore = "slow"]
fn every_acknowledged_command_takes_effect_once() {
    assert_holds_but_for(&["base-not-checked", "proposer-stores-at-once"], || (0..SEEDS).all(is_linearizable));
}
