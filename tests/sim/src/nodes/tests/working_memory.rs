//! Commands that wait for working memory.

use annulus::node::telemetry::metrics::Metric;
use annulus_object::mutation::{Mutation, switch};

use super::connections::{Client, array, bulk};
use super::scripted::three_nodes;
use crate::clock::SECOND;
use crate::nodes::World;
use crate::nodes::shape::Shape;
use crate::nodes::working_memory::WorkingMemory;

/// Nodes of two cores that have room for one command on a long value, and eight clients of the first.
fn cluster(nodes: usize) -> (World, [Client; 8]) {
    let mut world = World::scripted(Shape { founders: nodes, machines: nodes, ..three_nodes() });
    world.machines.iter_mut().for_each(|machine| machine.cores = 2);
    world.working_memory = Some(WorkingMemory { capacity_bytes: 1024, large_bytes: 256 });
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
