//! A cache of one and of several nodes: what clients see of an eviction.

use annulus_engine::disk::memory::MemoryDisk;
use annulus_object::Clock;

use super::nodes::Fleet;
use super::{Cluster, NODE_ID, bulk, limits};
use crate::config::{Config, Durability, Environment, MaxmemoryPolicy, Sources, WhenCutOff};

const NIL: &str = "$-1|";

fn make_cache(config: &mut Config) {
    (config.durability, config.quorums.durable) = (Durability::Memory, 0);
    (config.maxmemory_policy, config.memory_limit_bytes) = (MaxmemoryPolicy::AllkeysLru, 4 << 20);
}

fn fleet_of_three(when_cut_off: WhenCutOff) -> (Fleet, Vec<(usize, usize)>) {
    let mut fleet = Fleet::configured(3, 1, |config| {
        make_cache(config);
        config.when_cut_off = when_cut_off;
    });
    let clients = (0..3).map(|node| (node, fleet.nodes[node].connect(0))).collect();
    (fleet, clients)
}

fn clock_of(fleet: &Fleet, node: usize) -> Clock {
    fleet.nodes[node].cores[0].shard.execution.engine().clock()
}

fn evict_up_to(fleet: &mut Fleet, node: usize, horizon: Clock) {
    let engine = fleet.nodes[node].cores[0].shard.execution.engine_mut();
    engine.partitions().for_each(|partition| engine.raise_eviction_horizon(partition, horizon));
}

fn keys_of(fleet: &Fleet, node: usize) -> u64 {
    fleet.nodes[node].cores[0].shard.execution.engine().keys()
}

#[test]
fn a_standalone_cache_takes_every_write_and_reports_its_evictions() {
    let environment = Environment { affinity: vec![0], cpu_quota: None, memory_bytes: 1 << 30 };
    let mut config = Config::build(&Sources::none(), &environment).unwrap();
    make_cache(&mut config);
    let mut node = Cluster::open_with(config, (NODE_ID, 1), true, (MemoryDisk::new(1), limits()), 0);
    let client = node.connect(0);
    for number in 0..100 {
        node.expect(client, &format!("SETRANGE k{number} 99999 x"), &[":100000|"]);
    }
    node.expect(client, "EXISTS k0; EXISTS k99", &[":0|", ":1|"]);
    node.now.steady_ns += 1_000_000_000;
    node.settle();
    let (keys, info) = (node.cores[0].shard.execution.engine().keys(), node.ask(client, "INFO").remove(0));
    assert!((25..42).contains(&keys), "{keys}");
    assert!(info.contains(&format!("evicted_keys:{}|", 100 - keys)) && info.contains("maxmemory_policy:allkeys-lrm|"));
    assert!(node.ask(client, "CONFIG GET maxmemory-policy")[0].ends_with(&bulk("allkeys-lrm")));
    node.expect(client, "CONFIG SET maxmemory-policy allkeys-lru", &["+OK|"]);
    assert!(node.ask(client, "CONFIG SET maxmemory-policy noeviction")[0].contains("is fixed while the node runs"));
    assert!(node.ask(client, "DYN.KEYSPACE k")[0].contains(&bulk("lww")));
    for fields in ["conflicts siblings", "preset cart"] {
        let said = node.ask(client, &format!("DYN.ADMIN KEYSPACE SET k {fields}")).remove(0);
        assert!(said.starts_with("-ERR ") && said.contains("cannot be 'siblings' or 'merge' in a cache"), "{said}");
    }
}

#[test]
fn a_replica_that_missed_an_evicted_write_does_not_return_the_older_value() {
    let (mut fleet, clients) = fleet_of_three(WhenCutOff::Refuse);
    assert_eq!(fleet.ask(clients[0], "MSET a old b old c old"), ["+OK|"]);
    fleet.cut_off(2);
    fleet.publish();
    assert_eq!(fleet.ask(clients[0], "SET a new; DEL b; SET c 7"), ["+OK|", ":1|", "+OK|"]);
    let horizon = clock_of(&fleet, 0);
    [0, 1].into_iter().for_each(|node| evict_up_to(&mut fleet, node, horizon));
    assert_eq!(fleet.ask(clients[0], "GET a; GET b"), [NIL, NIL], "a client's own write may be evicted");
    assert_eq!([0, 1, 2].map(|node| keys_of(&fleet, node)), [0, 0, 3]);
    fleet.heal();
    assert_eq!(fleet.ask(clients[2], "GET a; GET b; INCR c"), [NIL, NIL, ":1|"]);
    assert_eq!([0, 1, 2].map(|node| keys_of(&fleet, node)), [1; 3]);
}

#[test]
fn a_later_change_of_a_replaced_value_is_evicted_with_its_successor() {
    let (mut fleet, clients) = fleet_of_three(WhenCutOff::Serve);
    assert_eq!(fleet.ask(clients[0], "SET k old"), ["+OK|"]);
    fleet.cut_off(2);
    fleet.publish();
    assert_eq!(fleet.ask(clients[0], "SET k new"), ["+OK|"]);
    let horizon = clock_of(&fleet, 0);
    // A step of half a second would make the node wait for the other clocks.
    fleet.nodes[2].now.unix_ms += 400;
    assert_eq!(fleet.ask(clients[2], "EXPIRE k 1000; GET k"), [":1|", &bulk("old")]);
    assert!(clock_of(&fleet, 2) > horizon);
    [0, 1].into_iter().for_each(|node| evict_up_to(&mut fleet, node, horizon));
    fleet.heal();
    for client in [2, 0, 1] {
        assert_eq!(fleet.ask(clients[client], "GET k"), [NIL]);
    }
    assert_eq!([0, 1, 2].map(|node| keys_of(&fleet, node)), [0; 3]);
}

#[test]
fn an_idle_replica_learns_a_horizon_and_an_evicted_lock_can_be_taken_again() {
    let (mut fleet, clients) = fleet_of_three(WhenCutOff::Refuse);
    assert_eq!(fleet.ask(clients[0], "SET lock one NX; INCR count; INCR count"), ["+OK|", ":1|", ":2|"]);
    // The horizon of a node whose clock is an hour ahead.
    let horizon = Clock::from_unix_ms(clock_of(&fleet, 1).unix_ms() + 3_600_000, 0);
    evict_up_to(&mut fleet, 1, horizon);
    fleet.nodes[1].now.steady_ns += 100_000_000;
    fleet.settle();
    assert_eq!([0, 1, 2].map(|node| keys_of(&fleet, node)), [0; 3]);
    assert_eq!(fleet.ask(clients[0], "INCR count; SET lock two NX; SET k v"), [":1|", "+OK|", "+OK|"]);
    assert_eq!(fleet.ask(clients[2], "INCR count; SET lock three NX; GET k"), [":2|", NIL, &bulk("v")]);
}

#[test]
fn a_hint_of_an_evicted_value_does_not_block_a_paxos_round() {
    let (mut fleet, clients) = fleet_of_three(WhenCutOff::Refuse);
    fleet.cut_off(2);
    fleet.publish();
    assert_eq!(fleet.ask(clients[0], "SET a 7; SET b 7"), ["+OK|", "+OK|"]);
    let horizon = clock_of(&fleet, 0);
    evict_up_to(&mut fleet, 1, horizon);
    assert_eq!(fleet.nodes[0].cores[0].shard.execution.engine().hint_targets().count(), 1);
    assert_eq!(fleet.ask(clients[0], "INCR a"), [":1|"]);
    assert_eq!(fleet.ask(clients[1], "SET b 8 NX"), ["+OK|"]);
}
