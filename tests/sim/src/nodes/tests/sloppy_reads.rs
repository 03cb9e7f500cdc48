//! A key that has lost two of its three replicas: which commands the last one and a fallback serve.

use annulus::node::telemetry::metrics::Metric;

use super::scripted::{LASTING, cluster, three_nodes};
use crate::nodes::World;
use crate::nodes::shape::Shape;
use crate::nodes::sloppy_reads::SEEDS;
use crate::{Options, run};

/// The nodes of a cluster of five: first the replicas of the key in their order.
fn replicas_first(world: &World, key: &str) -> [usize; 5] {
    let replicas = world.replicas_of(key);
    let nodes: Vec<usize> = replicas.iter().copied().chain((0..5).filter(|node| !replicas.contains(node))).collect();
    nodes.try_into().unwrap()
}

fn kill(world: &mut World, nodes: [usize; 2]) {
    for node in nodes {
        world.crash(node, LASTING, false);
    }
    for observer in world.serving_nodes() {
        world.run_to("the failures", |world| !nodes.iter().any(|node| world.takes_for_up(observer, *node))).unwrap();
    }
}

#[test]
fn only_plain_reads_are_sloppy() {
    let (mut world, clients) = cluster::<5>(1);
    let [first, second, last, fallback, _] = replicas_first(&world, "k");
    let is_unharmed = |key: &String| !world.replicas_of(key).contains(&first);
    let other = (0..).map(|number| format!("other{number}")).find(is_unharmed).unwrap();
    world.ask(clients[0], "DYN.CONSISTENCY W 3; SET k v; SADD {k}set member");
    kill(&mut world, [first, second]);
    for node in [last, fallback] {
        let served = world.ask(clients[node], "GET k; MGET k {k}absent; SMEMBERS {k}set; EXISTS {k}absent");
        assert_eq!(served, ["$1 v", "*2 $1 v $-1", "*1 $6 member", ":0"]);
    }
    let refused = [
        "DYN.CONSISTENCY PR 2; GET k",
        "HELLO 3; CLIENT TRACKING ON; GET k",
        "WATCH k",
        "DEL k",
        "EXPIRE k 100",
        "GETDEL k",
        &format!("MSETNX {other} 1 {{k}}set 1"),
        &format!("SUNIONSTORE {other} {{k}}set"),
    ];
    let senders = refused.map(|_| world.client(fallback, 0));
    for (reply, commands) in world.race(&senders, |at| refused[at].to_owned()).iter().zip(refused) {
        assert!(reply.starts_with("-NOQUORUM"), "{commands}: {reply}");
    }
}

#[test]
fn a_sloppy_read_fetches_the_pages_of_a_large_collection() {
    let mut world = World::scripted(Shape { founders: 5, machines: 5, ..three_nodes() });
    world.found().unwrap();
    let [first, second, last, fallback, _] = replicas_first(&world, "list");
    let elements: Vec<String> = (0..60).map(|element| element.to_string()).collect();
    world.script(last, &format!("DYN.CONSISTENCY W 3; RPUSH list {}", elements.join(" "))).unwrap();
    world.run_to_count(Metric::Checkpoints, 0).unwrap();
    world.run_for(crate::clock::SECOND);
    kill(&mut world, [first, second]);
    assert_eq!(world.try_script(fallback, "LINDEX list 30").unwrap(), "$2 30");
}

#[test]
fn replicas_that_fall_silent_are_waited_for_until_they_are_lost() {
    let (mut world, clients) = cluster::<5>(1);
    let [first, second, last, ..] = replicas_first(&world, "k");
    world.ask(clients[0], "DYN.CONSISTENCY W 3; SET k v");
    world.silence(first);
    world.silence(second);
    let began = world.now;
    assert_eq!(world.ask_last(clients[last], "GET k"), "$1 v");
    assert!(world.now - began >= crate::clock::SECOND);
}

#[test]
fn a_connection_does_not_read_past_its_own_write() {
    let (mut world, clients) = cluster::<5>(1);
    let [first, second, last, fallback, _] = replicas_first(&world, "k");
    world.ask(clients[0], "DYN.CONSISTENCY W 3; SET k old");
    world.isolate(last);
    assert_eq!(world.ask_last(clients[fallback], "SET k new"), "+OK");
    kill(&mut world, [first, second]);
    world.mend_link(last, fallback);
    world.run_to("the return", |world| world.takes_for_up(fallback, last)).unwrap();
    let reply = world.ask_last(clients[fallback], "GET k");
    assert!(reply == "$3 new" || reply.starts_with("-NOQUORUM"), "{reply}");
}

#[test]
#[ignore = "slow"]
fn seeds_read_from_the_replicas_that_are_left() {
    let mut sloppy = 0;
    for seed in SEEDS.take(12) {
        let report = run(seed, &Options::whole_nodes());
        assert_eq!(report.verdict(), None, "seed {seed}");
        sloppy += report.nodes.unwrap().keys;
    }
    assert!(sloppy > 0);
}
