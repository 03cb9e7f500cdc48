//! Commands that wait for working memory.

use annulus::node::telemetry::metrics::Metric;
use annulus_object::mutation::{Mutation, switch};

use super::connections::{Client, array, bulk};
use super::scripted::three_nodes;
use crate::clock::{Instant, MILLISECOND, SECOND};
use crate::nodes::World;
use crate::nodes::shape::Shape;
use crate::nodes::working_memory::WorkingMemory;

/// Nodes of two cores that have room for one command on a long value, and eight clients of the first.
fn cluster(nodes: usize) -> (World, [Client; 8]) {
    cluster_of(Shape { founders: nodes, machines: nodes, ..three_nodes() }, 256)
}

/// The same with a network on which a hundred reads in a row exceed the deadline.
fn slow_cluster(nodes: usize, large_bytes: usize) -> (World, [Client; 8]) {
    cluster_of(Shape { founders: nodes, machines: nodes, latency: 20 * MILLISECOND, ..three_nodes() }, large_bytes)
}

fn cluster_of(shape: Shape, large_bytes: usize) -> (World, [Client; 8]) {
    let mut world = World::scripted(shape);
    world.machines.iter_mut().for_each(|machine| machine.cores = 2);
    world.working_memory = Some(WorkingMemory { capacity_bytes: 1024, large_bytes, small_arguments_max: None });
    world.found().unwrap();
    let clients = std::array::from_fn(|number| world.client(0, number as u16 % 2));
    (world, clients)
}

fn long(letter: &str) -> String {
    letter.repeat(500)
}

fn reads_precede_later_writes(nodes: usize) -> bool {
    let (mut world, clients) = cluster(nodes);
    world.race(&clients, |number| format!("SET k{number} {}", long("a")));
    for (number, client) in clients.into_iter().enumerate() {
        world.say(client, &format!("GET k{number}; SET k{number} new; GET k{number}"));
    }
    clients.into_iter().all(|client| world.receive(client, 3) == [&bulk(&long("a")), "+OK", &bulk("new")])
}

#[test]
fn a_waiting_read_keeps_its_place() {
    assert!([1, 3, 5].into_iter().all(reads_precede_later_writes));
    let _switched = switch(Some(Mutation::MemoryWaiterOvertaken));
    assert!(![1, 3].into_iter().any(reads_precede_later_writes));
}

#[test]
#[ignore = "slow"]
fn a_pop_whose_run_is_discarded_takes_effect_once() {
    for nodes in [1, 3] {
        let (mut world, clients) = cluster(nodes);
        let elements: Vec<_> = (0..60).map(|number| format!("{number:020}")).collect();
        world.race(&clients, |number| format!("RPUSH l{number} {}", elements.join(" ")));
        for popped in elements.chunks(20) {
            assert_eq!(world.race(&clients, |number| format!("LPOP l{number} 20")), vec![array(popped); 8]);
        }
        world.run_to_count(Metric::MemoryWaits, 0).unwrap();
        world.check_working_memory().unwrap();
    }
}

#[test]
fn transactions_and_commands_on_the_same_keys_do_not_deadlock() {
    for nodes in [1, 3] {
        let (mut world, clients) = cluster(nodes);
        world.ask(clients[0], &format!("MSET a {} b {}", long("a"), long("b")));
        let began = world.now;
        let commands = ["BITOP OR c a b", "SETRANGE a 0 a", "MGET a b a", "SETRANGE b 0 b"];
        let replies = world.race(&clients, |number| [commands[number % 4]; 5].join("; "));
        let expected = [":500", ":500", &array(&["a", "b", "a"].map(long)), ":500"];
        assert_eq!(replies, [expected, expected].concat());
        assert!(world.now - began < 5 * SECOND, "a waiter has become overdue");
        assert_eq!(world.ask_last(clients[0], "GET c"), bulk(&long("c")));
        world.check_working_memory().unwrap();
    }
}

/// Reads a long value many times at once through a node without a copy. Returns whether the reads have waited at a replica,
/// and their errors.
fn read_through_other_node(kills_replica: bool) -> (bool, Vec<String>) {
    let (mut world, [writer, ..]) = slow_cluster(5, 256);
    world.ask(writer, &format!("SET k {}", long("a")));
    world.run_for(SECOND);
    let other = (0..5).find(|node| world.node(*node).metrics.sum(Metric::Keys) == 0).unwrap();
    let clients: Vec<_> = (0..60).map(|_| world.client(other, 0)).collect();
    clients.iter().for_each(|client| world.say(*client, "GET k"));
    world.run_for(SECOND / 2);
    let replica = (0..5).find(|node| *node != other && world.node(*node).metrics.sum(Metric::MemoryWaiters) > 0);
    if kills_replica {
        world.silence(replica.unwrap());
    }
    let mut errors: Vec<_> = clients.into_iter().flat_map(|client| world.receive(client, 1)).collect();
    errors.retain(|reply| *reply != bulk(&long("a")));
    world.check_working_memory().unwrap();
    (replica.is_some(), errors)
}

#[test]
#[ignore = "slow"]
fn large_reads_wait_at_their_replica_beyond_the_deadline() {
    assert_eq!([false, true].map(read_through_other_node), [(true, vec![]), (true, vec![])]);
    let with = |mutation| {
        let _switched = switch(Some(mutation));
        read_through_other_node(false)
    };
    assert!(!with(Mutation::ReadWindowIgnored).0);
    assert!(!with(Mutation::QueuedReadTimesOut).1.is_empty());
}

/// Whether a job stays in its list if the client of a pop closes after some time, while reads wait for memory.
fn job_outlasts(pop: &str, job_bytes: usize, closed_after: Instant) -> bool {
    // With its receipts, even the record of a short job has 256 bytes.
    let (mut world, [writer, popper, ..]) = slow_cluster(3, if job_bytes < 256 { 512 } else { 256 });
    world.ask(writer, &format!("SET k {}; RPUSH jobs {}", long("a"), &long("j")[..job_bytes]));
    let readers: Vec<_> = (0..20).map(|_| world.client(0, 0)).collect();
    readers.iter().for_each(|reader| world.say(*reader, "GET k; GET k; GET k"));
    world.run_for(100 * MILLISECOND);
    world.say(popper, pop);
    world.run_for(closed_after);
    world.close_client(popper);
    readers.into_iter().for_each(|reader| drop(world.receive(reader, 3)));
    world.check_working_memory().unwrap();
    world.ask_last(writer, "LLEN jobs") == ":1"
}

#[test]
#[ignore = "slow"]
fn a_pop_that_waits_for_memory_takes_nothing_for_a_client_that_has_left() {
    for pop in ["BLPOP jobs 0", "BLPOP none jobs 0", "BLMOVE jobs taken LEFT LEFT 0"] {
        assert_eq!([0, 200 * MILLISECOND].map(|closed_after| job_outlasts(pop, 300, closed_after)), [true; 2], "{pop}");
    }
    assert!(!job_outlasts("BLPOP jobs 0", 1, 0), "a client that only stops sending gets a job that is there");
    let _switched = switch(Some(Mutation::AbandonedPopRuns));
    assert!(!job_outlasts("BLPOP jobs 0", 300, 200 * MILLISECOND));
}
