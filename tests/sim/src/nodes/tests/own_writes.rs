//! A connection reads its own writes of a cart when a network partition begins, changes and ends (rules O1 and O2).

use annulus::node::telemetry::metrics::Metric;
use annulus_cluster::base::mutation::{Mutation, switch};

use super::connections::{Client, array, bulk};
use super::scripted::three_nodes;
use crate::clock::SECOND;
use crate::nodes::World;
use crate::nodes::shape::Shape;

/// Five nodes on which `k` and the keys with the hash tag `{k}` are carts.
struct Shop {
    world: World,
    replicas: [usize; 3],
    /// The client's node, which is no replica.
    node: usize,
    client: Client,
}

impl Shop {
    fn new() -> Self {
        let shape = Shape { founders: 5, machines: 5, has_small_pages: false, ..three_nodes() };
        let (mut world, replicas) = World::founded(shape, "k").unwrap();
        let node = (0..5).find(|node| !replicas.contains(node)).unwrap();
        world.script(node, "DYN.ADMIN KEYSPACE SET k preset cart").unwrap();
        world.wait_for_equal_keyspaces().unwrap();
        let client = world.client(node, 0);
        Self { world, replicas, node, client }
    }

    fn disable_cache(&mut self) {
        let core = &mut self.world.machines[self.node].process.as_mut().unwrap().cores[0];
        core.shard.as_mut().unwrap().disable_cart_cache();
    }

    fn ask(&mut self, commands: &str) -> Vec<String> {
        self.world.ask(self.client, commands)
    }

    /// Cuts all links but that between the client's node and one replica.
    fn reach_only(&mut self, replica: usize) {
        for node in 0..5 {
            self.world.cut(node, &(0..node).collect::<Vec<_>>());
        }
        self.world.mend_link(self.node, replica);
        self.world.run_to_true_liveness();
    }
}

fn is_refused(reply: &str) -> bool {
    reply.starts_with("-NOQUORUM ")
}

#[test]
fn a_side_without_replicas_serves_the_carts_that_it_has_written() {
    let mut shop = Shop::new();
    assert_eq!(shop.ask("HSET k milk 1 eggs 1; SET k{k}s v; SADD k{k}t tea"), [":2", "+OK", ":1"]);
    assert_eq!(shop.ask("HLEN k; GET k{k}s"), [":2", "$1 v"]);
    assert_eq!(shop.world.count(Metric::CartRepairs), 0);
    shop.world.isolate(shop.node);
    assert_eq!(shop.ask("HINCRBY k milk 2; HDEL k eggs; GET k{k}s"), [":3", ":1", "$1 v"]);
    assert_eq!(shop.world.try_script(shop.node, "SCARD k{k}t").unwrap(), ":1", "another connection of a pool");
    assert_eq!(shop.world.script(shop.replicas[0], "DEL k{k}t").unwrap(), ":1");
    shop.world.mend().unwrap();
    assert_eq!(shop.ask("HGETALL k; EXISTS k{k}t"), [&array(&["milk", "3"]), ":0"]);
}

/// The client's read after it was cut off, and another client has written.
fn read_beside_later_write(has_cache: bool) -> String {
    let mut shop = Shop::new();
    assert_eq!(shop.ask("HSET k milk 1"), [":1"]);
    if !has_cache {
        shop.disable_cache();
    }
    shop.world.isolate(shop.node);
    assert_eq!(shop.world.script(shop.node, "HSET k bread 1").unwrap(), ":1");
    shop.ask("HKEYS k").remove(0)
}

#[test]
#[ignore = "slow"]
fn a_later_write_of_another_client_does_not_pass_for_the_own() {
    assert_eq!(read_beside_later_write(true), array(&["milk", "bread"]));
    assert!(is_refused(&read_beside_later_write(false)));
    let _on = switch(Some(Mutation::NewerCartWriteSuffices));
    assert_eq!(read_beside_later_write(false), array(&["bread"]));
}

/// The client writes through two replicas that do not reach each other, and reads through the second.
fn read_after_two_coordinators(has_cache: bool) -> String {
    let mut shop = Shop::new();
    if !has_cache {
        shop.disable_cache();
    }
    // The client's node takes no hint, which would carry the first write to the second replica.
    shop.world.fill_disk(shop.node, shop.world.now + 3600 * SECOND, false);
    shop.ask("DYN.CONSISTENCY W 1");
    for (replica, value) in shop.replicas.into_iter().zip(["milk", "bread"]) {
        shop.reach_only(replica);
        shop.world.say_bytes(shop.client, &[b"DYN.PUT", b"k", value.as_bytes(), b"CONTEXT", b""]);
        assert!(!shop.world.receive(shop.client, 1)[0].starts_with('-'));
    }
    shop.ask("DYN.GET k").remove(0)
}

#[test]
#[ignore = "slow"]
fn a_read_covers_the_writes_of_all_coordinators() {
    assert!(read_after_two_coordinators(true).ends_with("$5 bread $4 milk"));
    assert!(is_refused(&read_after_two_coordinators(false)));
    let _on = switch(Some(Mutation::OnlyLastCartWriteChecked));
    assert!(read_after_two_coordinators(false).ends_with("$5 bread"));
}

/// The client writes to the first replica alone, and then reaches only others. Its own node has no room for hints.
fn write_and_change_sides(has_majority: bool) -> Shop {
    let mut shop = Shop::new();
    let [first, second, third] = shop.replicas;
    shop.reach_only(first);
    shop.world.fill_disk(shop.node, shop.world.now + 3600 * SECOND, false);
    shop.world.run_for(2 * SECOND);
    shop.ask("DYN.CONSISTENCY W 1");
    assert_eq!(shop.ask("HINCRBY k milk 1; HSET k eggs 1; SET k{k}s v"), [":1", ":1", "+OK"]);
    shop.reach_only(second);
    if has_majority {
        shop.world.mend_link(shop.node, third);
        shop.world.mend_link(second, third);
        shop.world.run_to_true_liveness();
    }
    shop
}

#[test]
#[ignore = "slow"]
fn deferred_writes_follow_their_client_to_other_replicas_and_count_once() {
    for has_majority in [false, true] {
        let mut shop = write_and_change_sides(has_majority);
        assert_eq!(shop.ask("HDEL k eggs; HINCRBY k milk 2; GET k{k}s"), [":1", ":3", "$1 v"]);
        shop.world.free_disk(shop.node);
        shop.world.mend().unwrap();
        assert_eq!(shop.ask("DYN.CONSISTENCY R 3; HGETALL k")[1], array(&["milk", "3"]));
    }
    let _on = switch(Some(Mutation::CartNotRepaired));
    assert!(is_refused(&write_and_change_sides(true).ask("HINCRBY k milk 2")[0]));
}

#[test]
fn a_client_is_served_while_its_writes_are_still_hints() {
    const CARTS: usize = 40;
    let mut shop = Shop::new();
    let commands: Vec<String> = (0..CARTS).map(|cart| format!("HINCRBY k{{k}}{cart} milk 1")).collect();
    shop.world.isolate(shop.node);
    assert_eq!(shop.ask(&commands.join("; ")), [":1"; CARTS]);
    // Hinted handoff sends the next hints only when the first are on the disk.
    for replica in shop.replicas {
        shop.world.machines[replica].slow_disk = (shop.world.now + 60 * SECOND, SECOND / 40);
    }
    (0..5).for_each(|other| shop.world.mend_link(shop.node, other));
    shop.world.run_to_true_liveness();
    assert_eq!(shop.ask(&commands.join("; ")), [":2"; CARTS]);
    assert!(shop.world.count(Metric::CartRepairs) > 0);
}

#[test]
fn a_flushed_cart_leaves_the_cache() {
    let mut shop = Shop::new();
    assert_eq!(shop.ask("HSET k milk 1"), [":1"]);
    shop.world.run_to_count(Metric::CartCacheBytes, 0).unwrap();
    assert_eq!(shop.world.script(shop.replicas[0], "FLUSHALL").unwrap(), "+OK");
    shop.world.isolate(shop.node);
    assert_eq!(shop.ask("HLEN k; HINCRBY k milk 2"), [":0", ":2"]);
    shop.world.mend().unwrap();
    assert_eq!(shop.ask("HGET k milk"), [bulk("2")]);
}

fn read_after_purge() -> String {
    let mut shop = Shop::new();
    assert_eq!(shop.ask("SET k v PX 100"), ["+OK"]);
    for replica in shop.replicas {
        let is_purged = |world: &mut World| world.stored_versions(replica, "k").context.is_empty();
        shop.world.run_to("the purge", is_purged).unwrap();
    }
    shop.ask("GET k").remove(0)
}

#[test]
#[ignore = "slow"]
fn a_purged_write_is_not_missed() {
    assert_eq!(read_after_purge(), "$-1");
    let _on = switch(Some(Mutation::PurgedCartWriteChecked));
    assert!(is_refused(&read_after_purge()));
}
