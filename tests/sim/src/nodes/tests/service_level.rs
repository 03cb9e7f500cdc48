//! Dynamo's service level on five nodes: the requests that fail or take over 300 ms while a fault begins, lasts and ends.
//!
//! Each node has one client for each kind of request, at 25 requests a second, and no client retries. Cart requests run at
//! every running node, and the others at the nodes that still reach all members but one. With `ANNULUS_STORY=1` a
//! failed test prints its messages.

use std::ops::Range;

use annulus::node::telemetry::metrics::Metric;

use super::connections::Client;
use super::scripted::{LASTING, three_nodes};
use super::suspicion::{CART, cut_for, five_nodes, with_keyspace};
use crate::clock::{Instant, MILLISECOND, SECOND};
use crate::nodes::World;
use crate::nodes::shape::Shape;
use crate::seeds::{Consumer, Random};
use crate::trace::Trace;

const PERIOD: Instant = 40 * MILLISECOND;
const LATE: Instant = 300 * MILLISECOND;
/// Long enough for the links to end.
const FAULT: Instant = 1500 * MILLISECOND;
const CART_COMMANDS: [&str; 4] =
    ["SET cart:s# v", "HINCRBY cart:h# milk 1", "HLEN cart:h#", "HINCRBY cart:busy milk 1"];
const OTHER_COMMANDS: [&str; 5] = ["GET s:#", "SET s:# v", "DEL s:#", "INCR n:#", "HSET h:# f #"];

struct PacedClient {
    connection: Client,
    node: usize,
    command: &'static str,
    due: Instant,
    sent: Option<Instant>,
}

struct Load {
    clients: Vec<PacedClient>,
    random: Random,
    /// Descriptions of the requests that have failed, and of those that were served late.
    failed: Vec<String>,
    late: Vec<String>,
}

impl Load {
    fn new(world: &mut World, cart_nodes: Range<usize>, other_nodes: Range<usize>) -> Self {
        let mut random = Random::new(1, Consumer::Workload, 0);
        let carts = cart_nodes.flat_map(|node| CART_COMMANDS.map(|command| (node, command)));
        let others = other_nodes.flat_map(|node| OTHER_COMMANDS.map(|command| (node, command)));
        let connect = |(node, command)| {
            let due = world.now + random.below(PERIOD);
            PacedClient { connection: world.client(node, 0), node, command, due, sent: None }
        };
        Self { clients: carts.chain(others).map(connect).collect(), random, failed: Vec::new(), late: Vec::new() }
    }

    /// Runs for a millisecond. Clients send requests only before `end`.
    fn step(&mut self, world: &mut World, end: Instant) {
        for client in &mut self.clients {
            if let Some(sent) = client.sent {
                let Some(reply) = world.replies(client.connection).pop() else { continue };
                client.sent = None;
                let took = world.now - sent;
                let text = || {
                    format!("{reply:.40}: {} at n{}, sent at {sent} µs, took {took} µs", client.command, client.node)
                };
                if reply.starts_with('-') {
                    self.failed.push(text());
                } else if took > LATE {
                    self.late.push(text());
                }
            } else if (client.due..end).contains(&world.now) {
                world.say(client.connection, &client.command.replace('#', &self.random.below(300).to_string()));
                client.sent = Some(world.now);
                client.due = world.now + PERIOD;
            }
        }
        world.run_for(MILLISECOND);
    }

    /// Sends requests for a time, and waits for the last replies.
    fn finish_after(&mut self, world: &mut World, time: Instant) {
        let end = world.now + time;
        while world.now < end || self.clients.iter().any(|client| client.sent.is_some()) {
            assert!(world.now < end + 30 * SECOND, "a client gets no reply");
            self.step(world, end);
        }
    }
}

/// Only the few writes that are in flight at the start of the fault may fail.
fn assert_served(cart_nodes: Range<usize>, other_nodes: Range<usize>, fault: impl FnOnce(&mut World)) {
    let (mut world, _) = five_nodes(CART);
    let mut load = Load::new(&mut world, cart_nodes, other_nodes);
    for _ in 0..200 {
        load.step(&mut world, LASTING);
    }
    world.trace = Trace::new(std::env::var_os("ANNULUS_STORY").is_some());
    world.tell(|| "the fault begins".to_owned());
    fault(&mut world);
    load.finish_after(&mut world, FAULT + SECOND);
    print!("{}", world.trace.story(None));
    let Load { failed, late, .. } = load;
    let are_in_doubt = failed.iter().all(|text| text.starts_with("-INDOUBT"));
    assert!(late.is_empty() && failed.len() <= 3 && are_in_doubt, "failed: {failed:#?}, late: {late:#?}");
}

#[test]
#[ignore = "slow"]
fn a_paused_node() {
    assert_served(1..5, 1..5, |world| world.machines[0].paused_until = world.now + FAULT);
}

#[test]
#[ignore = "slow"]
fn an_isolated_node() {
    assert_served(0..5, 1..5, |world| cut_for(world, &[0], FAULT));
}

#[test]
#[ignore = "slow"]
fn a_node_that_hears_nothing() {
    assert_served(0..5, 1..5, |world| {
        for from in 1..5 {
            world.network.links[from][0].cut_until = world.now + FAULT;
        }
    });
}

#[test]
#[ignore = "slow"]
fn two_nodes_split_from_three() {
    assert_served(0..5, 0..0, |world| cut_for(world, &[0, 1], FAULT));
}

fn assert_no_false_alarm(mut world: World) {
    let alarms = |world: &World| {
        [Metric::Suspicions, Metric::WritesDeferred, Metric::SloppyCopies].map(|metric| world.count(metric))
    };
    let (before, mut load) = (alarms(&world), Load::new(&mut world, 0..5, 0..5));
    load.finish_after(&mut world, 2 * SECOND);
    assert_eq!((alarms(&world), load.failed), (before, vec![]));
}

#[test]
#[ignore = "slow"]
fn slow_disks_defer_no_write_and_make_no_hint() {
    let (mut world, _) = five_nodes(CART);
    for machine in &mut world.machines {
        machine.slow_disk = (LASTING, 20 * MILLISECOND);
    }
    assert_no_false_alarm(world);
}

#[test]
#[ignore = "slow"]
fn distant_zones_defer_no_write_and_make_no_hint() {
    let distances = [75 * MILLISECOND; 3];
    let mut world =
        World::scripted(Shape { founders: 5, machines: 5, has_small_pages: false, distances, ..three_nodes() });
    world.found().unwrap();
    assert_no_false_alarm(with_keyspace(world, CART));
}

#[test]
#[ignore = "slow"]
fn only_a_long_stall_of_one_node_makes_hints() {
    for (stall_ms, makes_hints) in [(110, false), (200, false), (800, true)] {
        let (mut world, _) = five_nodes(CART);
        let mut load = Load::new(&mut world, 0..5, 0..5);
        for _ in 0..200 {
            load.step(&mut world, LASTING);
        }
        let before = world.count(Metric::SloppyCopies);
        world.machines[0].paused_until = world.now + stall_ms * MILLISECOND;
        load.finish_after(&mut world, SECOND);
        let counts = (world.count(Metric::SloppyCopies) > before, world.count(Metric::WritesDeferred));
        assert_eq!(counts, (makes_hints, 0), "a stall of {stall_ms} ms");
    }
}
