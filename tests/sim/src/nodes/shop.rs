//! Section 6.3 of the Dynamo paper on whole nodes: the versions that reads of shopping carts return, and the updates
//! that fail. The nodes have the production timeouts, and find out about faults by themselves.
//!
//! An update adds a new item to a cart. People pick one of many carts; robots share a few. A load balancer gives each
//! update an idle connection to any running node, and nothing is retried.
//!
//! Invariant: an item is added once, so a later update cannot hide its loss.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use annulus_engine::Limits;
use annulus_history::Request;
use annulus_net::resp::reader;
use serde_json::{Value, json};

use super::World;
use super::clients::Purpose;
use super::shape::Shape;
use crate::Options;
use crate::checkers::Violation;
use crate::clock::{Instant, SECOND};
use crate::engine_store::Sizes;
use crate::faults::Kinds;
use crate::seeds::{Consumer, Random};
use crate::timing::distributions::poisson_gap;
use crate::timing::{NODES, both};

/// In a case with faults. One without faults has a quarter of them.
pub(crate) const UPDATES: u64 = 170_000;
const CART_POLICY: &str = "preset cart cut-off-after 125ms";
const PARTITIONS: u32 = 256;
/// The usual one-way delay between two nodes.
const LINK_US: Instant = 500;
const CARTS: u64 = 50_000;
const ROBOTS: u64 = 16;
const ROBOT_CARTS: u64 = 4;
/// The updates of all people, and of each robot.
const PEOPLE_PER_SECOND: u64 = 2_000;
const ROBOT_PER_SECOND: u64 = 20;
/// The length of each fault, as a share of the run.
const FAULT_PERCENT: u64 = 10;
/// A network partition cuts off one in this many nodes.
const CUT_OFF_ONE_IN: usize = 3;
/// The time between two of the final reads.
const CHECK_GAP: Instant = 20;

/// Who merges the concurrent versions of a cart.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum Merger {
    /// As in the paper: an update reads all versions, and writes their union with the context. A cart is a bitmap.
    #[default]
    Client,
    /// An update is one SADD.
    Store,
}

/// One row of the results.
#[derive(Debug, Clone, Copy)]
struct Case {
    nodes: usize,
    partitions: u32,
    updates: u64,
    people_per_second: u64,
    robots: u64,
    has_faults: bool,
    /// The carts' keyspace; `None` for the default policy.
    policy: Option<&'static str>,
    merger: Merger,
}

#[derive(Clone, Default)]
struct Cart {
    items: usize,
    acknowledged: Vec<usize>,
}

#[derive(Debug, Clone, Copy)]
enum Step {
    Read {
        item: usize,
    },
    Write {
        item: usize,
    },
    /// The read after healing.
    Check,
}

/// A request in flight.
#[derive(Debug, Clone, Copy)]
pub(super) struct ShopRequest {
    node: usize,
    cart: usize,
    step: Step,
}

/// The clients' state and their counts.
#[derive(Default)]
pub(super) struct Shop {
    merger: Merger,
    carts: Vec<Cart>,
    /// The idle clients of each node.
    pools: Vec<Vec<usize>>,
    /// Reads that returned 1, 2, 3, 4, and more versions.
    reads: [u64; 5],
    /// Failed updates by their error.
    errors: BTreeMap<String, u64>,
    /// The acknowledged items that the final reads have found.
    found: u64,
}

/// Runs all cases, and returns their results with the parameters of the load.
pub(crate) fn run(seed: u64, updates: u64) -> Value {
    let faulty = Case {
        nodes: NODES,
        partitions: PARTITIONS,
        updates,
        people_per_second: PEOPLE_PER_SECOND,
        robots: 0,
        has_faults: true,
        policy: Some(CART_POLICY),
        merger: Merger::Client,
    };
    let healthy = Case { updates: updates / 4, has_faults: false, ..faulty };
    let pairs = [
        [healthy, Case { robots: ROBOTS, ..healthy }],
        [faulty, Case { robots: ROBOTS, ..faulty }],
        [Case { merger: Merger::Store, ..faulty }, Case { policy: None, ..faulty }],
    ];
    let run = |case: Case| case.run(seed).unwrap_or_else(|violation| panic!("{case:?}: {violation:?}"));
    json!({
        "nodes": NODES,
        "link_us": LINK_US,
        "policy": CART_POLICY,
        "carts": CARTS,
        "robot_carts": ROBOT_CARTS,
        "people_per_second": PEOPLE_PER_SECOND,
        "robot_per_second": ROBOT_PER_SECOND,
        "fault_percent": FAULT_PERCENT,
        "cut_off": NODES / CUT_OFF_ONE_IN,
        "cases": pairs.map(|pair| both(pair, run)).concat(),
    })
}

impl Case {
    fn run(self, seed: u64) -> Result<Value, Violation> {
        let mut world = self.found(seed)?;
        self.run_load(&mut world)?;
        world.heal()?;
        for cart in 0..world.shop.carts.len() {
            if !world.shop.carts[cart].acknowledged.is_empty() {
                world.send_shop_request(ShopRequest { node: cart % self.nodes, cart, step: Step::Check });
                world.run_shop_for(CHECK_GAP)?;
            }
        }
        world.wait_for_replies()?;
        let Shop { carts, reads, mut errors, found, .. } = world.shop;
        let acknowledged: u64 = carts.iter().map(|cart| cart.acknowledged.len() as u64).sum();
        let failed = self.updates - acknowledged;
        let unanswered = failed - errors.values().sum::<u64>();
        if unanswered > 0 {
            errors.insert("disconnected".to_owned(), unanswered);
        }
        Ok(json!({
            "robots": self.robots,
            "has_faults": self.has_faults,
            "has_preset": self.policy.is_some(),
            "store_merges": self.merger == Merger::Store,
            "updates": self.updates,
            "reads": reads,
            "failed": failed,
            "errors": errors,
            "lost": acknowledged - found,
        }))
    }

    /// A healthy cluster with the carts' keyspace.
    fn found(self, seed: u64) -> Result<World, Violation> {
        let shape = Shape {
            founders: self.nodes,
            machines: self.nodes,
            partitions: self.partitions,
            latency: LINK_US,
            uses_primary_quorums: false,
            has_production_timeouts: true,
            ..Shape::draw(seed, Kinds(0))
        };
        let mut world = World::with_shape(seed, shape, &Options::whole_nodes());
        // No check needs to know, and looking would decode every message.
        world.wiretap.has_seen_fallback = true;
        for machine in &mut world.machines {
            machine.cores = 1;
            machine.sizes = engine_sizes();
        }
        world.shop = Shop {
            merger: self.merger,
            carts: vec![Cart::default(); (CARTS + ROBOT_CARTS) as usize],
            pools: vec![Vec::new(); self.nodes],
            ..Shop::default()
        };
        world.found()?;
        if let Some(policy) = self.policy {
            world.script(0, &format!("DYN.ADMIN KEYSPACE SET cart: {policy}"))?;
            world.wait_for_equal_keyspaces()?;
        }
        Ok(world)
    }

    /// Sends the updates as a Poisson process. A node is killed after a quarter of them, and the network splits after half.
    fn run_load(self, world: &mut World) -> Result<(), Violation> {
        let per_second = self.people_per_second + self.robots * ROBOT_PER_SECOND;
        let fault_length = self.updates * SECOND / per_second * FAULT_PERCENT / 100;
        let mut random = Random::new(world.seed, Consumer::Workload, 1);
        for update in 0..self.updates {
            world.run_shop_for(poisson_gap(&mut random, per_second as f64))?;
            if self.has_faults && update == self.updates / 4 {
                world.crash(random.index(self.nodes), fault_length, false);
            }
            if self.has_faults && update == self.updates / 2 {
                world.cut_off_first(self.nodes / CUT_OFF_ONE_IN, fault_length);
            }
            let is_person = random.below(per_second) < self.people_per_second;
            let cart = if is_person { random.below(CARTS) } else { CARTS + random.below(ROBOT_CARTS) } as usize;
            let item = world.shop.carts[cart].items;
            world.shop.carts[cart].items += 1;
            let step = match self.merger {
                Merger::Client => Step::Read { item },
                Merger::Store => Step::Write { item },
            };
            let node = *random.pick(&world.serving_nodes());
            world.send_shop_request(ShopRequest { node, cart, step });
        }
        Ok(())
    }
}

/// The production engine with a smaller log, because all disks are in memory.
fn engine_sizes() -> Sizes {
    let limits = Limits {
        segment_bytes_min: 512 << 10,
        segment_bytes_max: 512 << 10,
        large_segment_bytes_min: 1 << 20,
        frame_bytes_max: 256 << 10,
        compaction_sets_bytes: 1 << 20,
        compaction_buffer_bytes: 1 << 20,
        ..Limits::PRODUCTION
    };
    Sizes { limits, hot_log_bytes: 4 << 20, cache_bytes: 4 << 20 }
}

/// The union of a cart's versions, with room for `items` items.
fn union(versions: &[&[u8]], items: usize) -> Vec<u8> {
    let mut all = vec![0; items.div_ceil(8)];
    for version in versions {
        all.iter_mut().zip(*version).for_each(|(all, byte)| *all |= byte);
    }
    all
}

fn strings_in(reply: &[u8]) -> Vec<&[u8]> {
    let items = reader::array_items(reply).unwrap_or_else(|| panic!("a read got {}", reply.escape_ascii()));
    items.filter_map(reader::read_bulk).collect()
}

impl Shop {
    /// Counts the versions in a reply to DYN.GET, and returns the write that adds an item to their union.
    fn write_after(&mut self, reply: &[u8], cart: usize, item: usize) -> Request {
        let strings = strings_in(reply);
        let (context, versions) = strings.split_first().expect("DYN.GET returns a context");
        if let Some(index) = versions.len().min(self.reads.len()).checked_sub(1) {
            self.reads[index] += 1;
        }
        let mut value = union(versions, self.carts[cart].items);
        value[item / 8] |= 1 << (item % 8);
        let key = format!("cart:{cart}");
        let command = [b"DYN.PUT", key.as_bytes(), &value, b"CONTEXT", context, b"REPEATABLE", b"yes"];
        Request { commands: vec![command.map(<[u8]>::to_vec).to_vec()] }
    }

    /// Counts the acknowledged items in the final read of a cart.
    fn check(&mut self, reply: &[u8], cart: usize) {
        let Cart { items, acknowledged } = &self.carts[cart];
        let strings = strings_in(reply);
        let found = match self.merger {
            Merger::Client => {
                let bitmap = union(&strings[1..], *items);
                acknowledged.iter().filter(|item| bitmap[*item / 8] >> (*item % 8) & 1 == 1).count()
            }
            Merger::Store => acknowledged.iter().filter(|item| strings.contains(&item.to_string().as_bytes())).count(),
        };
        self.found += found as u64;
    }
}

impl World {
    /// The limit on events, which suits a seed's short run, applies to each call.
    fn run_shop_for(&mut self, time: Instant) -> Result<(), Violation> {
        self.tally.events = 0;
        self.run_until(self.now + time)
    }

    /// Silences the links between the first nodes and the others. No connection is reset.
    fn cut_off_first(&mut self, nodes: usize, length: Instant) {
        for one in 0..nodes {
            for other in nodes..self.machines.len() {
                self.network.links[one][other].cut_until = self.now + length;
                self.network.links[other][one].cut_until = self.now + length;
            }
        }
    }

    /// Sends the first request of an update, or a final read.
    fn send_shop_request(&mut self, request: ShopRequest) {
        let ShopRequest { node, cart, step } = request;
        let command = match (step, self.shop.merger) {
            (_, Merger::Client) => format!("DYN.GET cart:{cart}"),
            (Step::Write { item }, Merger::Store) => format!("SADD cart:{cart} {item}"),
            (_, Merger::Store) => format!("SMEMBERS cart:{cart}"),
        };
        let idle = std::iter::from_fn(|| self.shop.pools[node].pop()).find(|client| self.clients.is_connected(*client));
        let client = idle.unwrap_or_else(|| self.add_visitor(node).0);
        self.send_command(client, &command, Purpose::Shop(request));
    }

    pub(super) fn on_shop_reply(&mut self, client: usize, request: ShopRequest, reply: &[u8]) {
        let ShopRequest { node, cart, step } = request;
        match (step, reader::read_error(reply)) {
            (Step::Check, _) => self.shop.check(reply, cart),
            (_, Some(error)) => {
                let code = error.iter().take_while(|byte| **byte != b' ').copied().map(char::from).collect();
                *self.shop.errors.entry(code).or_default() += 1;
            }
            (Step::Write { item }, None) => self.shop.carts[cart].acknowledged.push(item),
            (Step::Read { item }, None) => {
                let write = self.shop.write_after(reply, cart, item);
                let purpose = Purpose::Shop(ShopRequest { step: Step::Write { item }, ..request });
                return self.send_requests(client, vec![write], purpose);
            }
        }
        self.shop.pools[node].push(client);
    }
}
