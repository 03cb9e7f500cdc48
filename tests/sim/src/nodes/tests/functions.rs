//! Function libraries on whole nodes: an acknowledged one is found through every node.

use annulus_object::Fullness;
use annulus_object::mutation::Mutation;

use super::connections::{Client, bulk};
use super::full_nodes::assert_catches;
use super::scripted::{cluster, three_nodes};
use crate::clock::{MILLISECOND, SECOND};
use crate::nodes::World;
use crate::versions::RollingUpgrade;

const NOT_FOUND: &str = "-ERR Function not found";

/// A library with one function of the same name, and a variable `kept`.
fn library(name: &str, body: &str) -> String {
    format!("#!lua name={name}\nlocal kept server.register_function('{name}', function(keys) {body} end)")
}

impl World {
    fn load_library(&mut self, client: Client, name: &str, body: &str) -> String {
        self.say_bytes(client, &[b"FUNCTION", b"LOAD", library(name, body).as_bytes()]);
        self.receive(client, 1).remove(0)
    }
}

fn call_through_a_node_that_has_missed_the_load() {
    let (mut world, [first, _, third]) = cluster::<3>(2);
    world.cut(0, &[2]);
    assert_eq!(world.load_library(first, "add", "return server.call('INCR', keys[1])"), bulk("add"));
    let clients = [third, world.client(2, 0), world.client(2, 1)];
    let replies = world.race(&clients, |number| format!("SET n{number} 4; FCALL add 1 n{number}; GET n{number}"));
    assert_eq!(replies, ["$1 5"; 3], "a call is lost");
    assert_eq!(world.load_library(first, "two", "return 2"), bulk("two"));
    assert_eq!(world.ask_last(third, "MULTI; FCALL two 0; FCALL none 0; EXEC"), format!("*2 :2 {NOT_FOUND}"));
}

#[test]
fn a_node_that_lacks_a_function_asks_a_majority() {
    call_through_a_node_that_has_missed_the_load();
    assert_catches(call_through_a_node_that_has_missed_the_load, Mutation::FunctionRefusedLocally, "a call is lost");
}

#[test]
fn a_node_that_is_cut_off_keeps_its_libraries_and_changes_none() {
    let (mut world, [first, _, third]) = cluster::<3>(1);
    assert_eq!(world.load_library(third, "old", "return 1"), bulk("old"));
    world.isolate(2);
    assert!(world.load_library(third, "lost", "").starts_with("-NOQUORUM a change of functions"));
    assert_eq!(world.ask(first, "FUNCTION FLUSH"), ["+OK"]);
    assert_eq!(world.load_library(first, "new", "return 2"), bulk("new"));
    let replies = world.ask(third, "FCALL old 0; FCALL new 0; FUNCTION LIST");
    assert!(replies[0] == ":1" && replies[1].starts_with("-NOQUORUM") && replies[2].contains("old"), "{replies:?}");
    world.mend().unwrap();
    world.run_for(3 * SECOND);
    assert_eq!(world.ask(third, "FCALL old 0; FCALL new 0; FCALL lost 0"), [NOT_FOUND, ":2", NOT_FOUND]);
}

#[test]
fn a_cluster_client_may_send_a_change_to_every_node() {
    let (mut world, clients) = cluster::<3>(1);
    for client in clients {
        assert_eq!(world.load_library(client, "same", "return 1"), bulk("same"));
    }
    assert_eq!(world.load_library(clients[1], "same", "return 2"), "-ERR Library 'same' already exists");
    assert_eq!(world.ask(clients[2], "ACL DELUSER same; FLUSHALL; FCALL same 0"), [":0", "+OK", ":1"]);
    world.fill(0, Fullness::Memory);
    world.run_for(SECOND);
    assert!(world.load_library(clients[0], "more", "").starts_with("-OOM"));
    for client in clients {
        assert_eq!(world.ask(client, "FUNCTION DELETE same; FUNCTION DELETE other"), ["+OK", "-ERR Library not found"]);
    }
}

fn cache_an_undeclared_key() {
    let (mut world, [client, ..]) = cluster::<3>(1);
    world.ask(client, "SET setting on");
    world.load_library(client, "cached", "kept = kept or server.call('GET', 'setting') or 'off' return kept");
    assert_eq!(world.ask(client, "FCALL cached 0"), [bulk("on")], "a void reply is kept");
}

#[test]
fn a_library_forgets_a_run_that_has_lacked_a_key() {
    cache_an_undeclared_key();
    assert_catches(cache_an_undeclared_key, Mutation::LibraryKeepsDiscardedRun, "a void reply is kept");
}

#[test]
fn libraries_wait_for_the_last_upgrade() {
    let mut world = World::scripted(three_nodes());
    world.upgrade = RollingUpgrade::with_one_older(3, 2, 9);
    world.found().unwrap();
    let client = world.client(0, 0);
    assert!(world.load_library(client, "one", "return 1").ends_with("is not upgraded yet"));
    assert_eq!(world.ask(client, "FCALL one 0; FUNCTION LIST"), [NOT_FOUND, "*0"]);
    world.upgrade.install(2);
    world.stop(2, MILLISECOND);
    world.heal().unwrap();
    assert_eq!(world.load_library(client, "one", "return 1"), bulk("one"));
}
