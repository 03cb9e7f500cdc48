//! Section 6.3 of the Dynamo paper: the number of versions that reads of shopping carts return.
//!
//! An update reads a cart, unites its versions, adds a new item and writes with the context. People pick one of many
//! carts; robots share a few. A cart is a bitmap of its items.
//!
//! Invariant: an item is added once, so a later update cannot hide its loss.

use annulus_object::Object;
use serde_json::{Value, json};

use super::cluster::{Cluster, Fault, Reply, Route};
use super::distributions::poisson_gap;
use super::node::{Operation, Outcome};
use super::{NODES, both};
use crate::clock::{Instant, SECOND};
use crate::seeds::{Consumer, Random};

/// In each of the six cases: a million in all.
pub(super) const UPDATES: u64 = 170_000;
const ROBOTS: [u64; 3] = [0, 4, 16];
const CARTS: u64 = 50_000;
const ROBOT_CARTS: u64 = 4;
/// The updates of all people, and of each robot.
const PEOPLE_PER_SECOND: u64 = 2_000;
const ROBOT_PER_SECOND: u64 = 20;
/// The length of each fault, as a share of the run.
const FAULT_PERCENT: u64 = 10;
const CUT_OFF: usize = NODES / 3;
/// The time that the failure detector takes to notice a fault and its end, about as in `sim --scale`.
const DETECTION: Instant = 7 * SECOND;
const RECOVERY: Instant = 2 * SECOND;
/// The time for hinted handoff before the carts are checked.
const SETTLING: Instant = 10 * SECOND;
const CHECKS_PER_SECOND: f64 = 50_000.0;

#[derive(Clone, Default)]
struct Cart {
    items: usize,
    acknowledged: Vec<usize>,
}

struct Shop {
    cluster: Cluster,
    carts: Vec<Cart>,
    /// Reads that returned 1, 2, 3, 4, and more versions.
    reads: [u64; 5],
    failed: u64,
}

pub(super) fn run(seed: u64, updates: u64) -> Value {
    let cases = ROBOTS.map(|robots| both([false, true], |has_faults| case(seed, updates, robots, has_faults)));
    json!({
        "updates": updates,
        "carts": CARTS,
        "robot_carts": ROBOT_CARTS,
        "people_per_second": PEOPLE_PER_SECOND,
        "robot_per_second": ROBOT_PER_SECOND,
        "fault_percent": FAULT_PERCENT,
        "cut_off": CUT_OFF,
        "cases": cases.concat(),
    })
}

pub(super) fn case(seed: u64, updates: u64, robots: u64, has_faults: bool) -> Value {
    let per_second = PEOPLE_PER_SECOND + robots * ROBOT_PER_SECOND;
    let mut cluster = Cluster::new(seed, Route::Balancer);
    if has_faults {
        schedule_faults(&mut cluster, seed, updates * SECOND / per_second);
    }
    let carts = vec![Cart::default(); (CARTS + ROBOT_CARTS) as usize];
    let mut shop = Shop { cluster, carts, reads: [0; 5], failed: 0 };
    let mut random = Random::new(seed, Consumer::Workload, 0);
    for _ in 0..updates {
        shop.run_for(poisson_gap(&mut random, per_second as f64));
        let is_person = random.below(per_second) < PEOPLE_PER_SECOND;
        let key = if is_person { random.below(CARTS) } else { CARTS + random.below(ROBOT_CARTS) };
        let cart = &mut shop.carts[key as usize];
        shop.cluster.send(key, cart.items, Operation::Read);
        cart.items += 1;
    }
    shop.run_for(SETTLING);
    let acknowledged: u64 = shop.carts.iter().map(|cart| cart.acknowledged.len() as u64).sum();
    assert_eq!(acknowledged + shop.failed, updates, "every update has ended");
    let lost = shop.lost_items();
    json!({ "robots": robots, "has_faults": has_faults, "reads": shop.reads, "failed": shop.failed, "lost": lost })
}

/// A node crashes after a quarter of the run, and the network splits after half.
fn schedule_faults(cluster: &mut Cluster, seed: u64, run: Instant) {
    let victim = Random::new(seed, Consumer::Faults, 0).index(NODES);
    let length = run * FAULT_PERCENT / 100;
    for (at, fault, repair) in [
        (run / 4, Fault::Crash(victim), Fault::Restart(victim)),
        (run / 2, Fault::Partition(CUT_OFF), Fault::Partition(0)),
    ] {
        cluster.schedule(at, fault);
        cluster.schedule(at + length, repair);
        if length > DETECTION {
            cluster.schedule(at + DETECTION, Fault::Detect);
            cluster.schedule(at + length + RECOVERY, Fault::Detect);
        }
    }
}

/// The union of a cart's versions, with room for `items` items.
fn union(object: &Object, items: usize) -> Vec<u8> {
    let mut all = vec![0; items.div_ceil(8)];
    for value in object.siblings().iter().filter_map(|sibling| sibling.value.as_ref()) {
        all.iter_mut().zip(value).for_each(|(all, byte)| *all |= byte);
    }
    all
}

impl Shop {
    fn run_for(&mut self, time: Instant) {
        let end = self.cluster.now() + time;
        while let Some(reply) = self.cluster.reply_before(end) {
            self.on_reply(reply);
        }
    }

    fn on_reply(&mut self, Reply { key, tag: item, outcome, .. }: Reply) {
        let cart = &mut self.carts[key as usize];
        match outcome {
            Outcome::Found(object) => {
                if let Some(index) = object.siblings().len().min(self.reads.len()).checked_sub(1) {
                    self.reads[index] += 1;
                }
                let mut value = union(&object, cart.items);
                value[item / 8] |= 1 << (item % 8);
                self.cluster.send(key, item, Operation::Write { value, context: Some(object.context().clone()) });
            }
            Outcome::Written => cart.acknowledged.push(item),
            Outcome::Failed => self.failed += 1,
        }
    }

    /// Reads every cart, and counts the acknowledged items that are missing.
    fn lost_items(&mut self) -> usize {
        let used = (0..).zip(&self.carts).filter(|(_, cart)| cart.items > 0);
        let mut lost = 0;
        self.cluster.open_loop(CHECKS_PER_SECOND, &mut used.map(|(key, _)| (key, Operation::Read)), &mut |reply| {
            let Outcome::Found(object) = reply.outcome else { panic!("a read failed in a healed cluster") };
            let cart = &self.carts[reply.key as usize];
            let found = union(&object, cart.items);
            lost += cart.acknowledged.iter().filter(|item| found[*item / 8] >> (*item % 8) & 1 == 0).count();
        });
        lost
    }
}
