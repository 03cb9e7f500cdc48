//! Scripted executions with nodes at their memory limit or their disk watermark.

use std::panic::catch_unwind;

use annulus::node::telemetry::metrics::Metric;
use annulus_cluster::base::mutation::{Mutation, switch};
use annulus_object::Fullness;

use super::connections::{Client, bulk, integer};
use super::scripted::three_nodes;
use crate::clock::Instant;
use crate::nodes::World;
use crate::nodes::collections::numbers;
use crate::nodes::shape::Shape;
use crate::nodes::trees::full_nodes::REPORTED;

const LIMITS: [Fullness; 2] = [Fullness::Memory, Fullness::Disk];
/// The list `k` has so many elements, which makes it a tree.
const JOBS: usize = 120;

/// A cluster whose list `k` has the jobs, a client of each node, and the replicas of `k`. Other keys have the tag `{k}`.
fn with_jobs(nodes: usize) -> (World, Vec<Client>, Vec<usize>) {
    let mut world = World::scripted(Shape { founders: nodes, machines: nodes, ..three_nodes() });
    world.found().unwrap();
    let clients: Vec<Client> = (0..nodes).map(|node| world.client(node, 0)).collect();
    let jobs: String = (0..JOBS).map(|job| format!(" {job}")).collect();
    assert_eq!(
        integer(&world.ask_last(clients[0], &format!("SET {{k}}old 1; SADD {{k}}set a b; RPUSH k{jobs}"))),
        JOBS
    );
    world.run_to_count(Metric::Checkpoints, 0).unwrap();
    let replicas = world.replicas_of("k");
    (world, clients, replicas)
}

fn fill(world: &mut World, nodes: &[usize], fullness: Fullness) {
    nodes.iter().for_each(|node| world.fill(*node, fullness));
    world.run_for(REPORTED);
}

#[track_caller]
fn assert_refused(reply: &str, fullness: Fullness) {
    let error =
        if fullness == Fullness::Disk { "-MISCONF the disk is nearly full" } else { "-OOM command not allowed" };
    assert!(reply.contains(error), "not refused: {reply}");
}

/// Asserts that a deliberate bug makes a script fail with this text.
pub(super) fn assert_catches(script: fn(), mutation: Mutation, text: &str) {
    let _switched = switch(Some(mutation));
    let panic = crate::panic_text(catch_unwind(script).expect_err("the bug does harm").as_ref());
    assert!(panic.contains(text), "{panic}");
}

/// Every node gets pushes and pops of all forms at once, while so many replicas are full.
fn pop_beside_producers(nodes: usize, full: usize, fullness: Fullness) {
    let (mut world, clients, replicas) = with_jobs(nodes);
    fill(&mut world, &replicas[..full], fullness);
    let forms = [
        ("RPUSH k 900", "LPOP k"),
        ("MULTI; LPOP k; RPUSH k 901; EXEC", "MULTI; LPOP k; LPOP k; EXEC"),
        (
            "EVAL redis.call('RPUSH',KEYS[1],redis.call('LPOP',KEYS[1])) 1 k",
            "EVAL return(redis.call('LPOP',KEYS[1])) 1 k",
        ),
        ("LPUSH k 902", "BLPOP k 0"),
    ];
    let (mut all, mut commands) = (Vec::new(), Vec::new());
    for node in 0..nodes {
        for command in forms.into_iter().flat_map(<[&str; 2]>::from) {
            all.push(world.client(node, 0));
            commands.push(command);
        }
    }
    let mut jobs = Vec::new();
    for _ in 0..2 {
        for replies in world.race(&all, |number| commands[number].to_owned()).chunks(2) {
            assert_refused(&replies[0], fullness);
            assert!(!replies[1].contains('-'), "a pop gets no job: {}", replies[1]);
            jobs.extend(numbers(&replies[1]));
        }
    }
    jobs.sort_unstable();
    jobs.extend(numbers(&world.ask_last(clients[0], "LPOP k 1000")));
    assert_eq!(jobs, Vec::from_iter(0..JOBS), "other jobs");
}

#[test]
#[ignore = "slow"]
fn pops_are_served_beside_refused_pushes() {
    for fullness in LIMITS {
        for (nodes, full) in [(1, 1), (3, 3), (4, 2)] {
            pop_beside_producers(nodes, full, fullness);
        }
    }
    assert_catches(|| pop_beside_producers(3, 2, Fullness::Memory), Mutation::FullnessNotReported, "not refused");
    assert_catches(|| pop_beside_producers(3, 3, Fullness::Memory), Mutation::RefusedGrowthStays, " job");
}

#[test]
fn a_full_cluster_replies_as_a_full_standalone_node() {
    let growth = "SET {k}new 1; SETNX {k}new 1; INCR {k}new; DYN.PUT {k}new 1; SADD {k}new a; RPUSH k 1";
    let expiries = ["k", "{k}old", "{k}set"].map(|key| format!("EXPIRE {key} 99; PERSIST {key}")).join(";");
    for (nodes, fullness) in [1, 4].into_iter().flat_map(|nodes| LIMITS.map(|fullness| (nodes, fullness))) {
        let (mut world, clients, _) = with_jobs(nodes);
        fill(&mut world, &Vec::from_iter(0..nodes), fullness);
        for (node, client) in clients.iter().copied().enumerate() {
            world.ask(client, growth).iter().for_each(|reply| assert_refused(reply, fullness));
            assert_eq!(world.ask(client, &expiries), [":1"; 6]);
            assert!(!world.ask_last(client, &format!("DYN.DEL {{k}}absent{node}")).starts_with('-'));
            assert_eq!(world.ask(client, "EXISTS {k}new; SETNX {k}old 2; DEL {k}new"), [":0"; 3]);
            let hidden = "MULTI; SADD {k}new a b; EVAL redis.call('SPOP',KEYS[1]) 1 {k}new; EXEC";
            assert_refused(&world.ask_last(client, hidden), fullness);
            let overwrites = world.ask(client, "SET {k}old 5; INCR {k}old");
            match fullness {
                Fullness::Disk => overwrites.iter().for_each(|reply| assert_refused(reply, fullness)),
                _ => assert_eq!(overwrites, ["+OK", ":6"]),
            }
        }
        assert!(world.count(Metric::WritesRefused) >= 6 * nodes as u64);
        assert_eq!(world.ask(clients[0], "SREM {k}set a; DEL {k}old k"), [":1", ":2"]);
        world.make_room();
        world.run_for(REPORTED);
        assert_eq!(world.ask(clients[0], "SET {k}new 1; RPUSH k 1"), ["+OK", ":1"]);
    }
}

/// A push is stored on its proposer alone, loses to another write, and runs again on full nodes.
fn fill_during_doubt() {
    let (mut world, clients, replicas) = with_jobs(4);
    let (first, outsider) = (replicas[0], (0..4).find(|node| !replicas.contains(node)).unwrap());
    world.run_for(REPORTED);
    world.ask(clients[outsider], "RPUSH k 899");
    let root = world.stored_versions(first, "k").siblings;
    world.say(clients[outsider], "RPUSH k 900");
    world.run_to("the accept", |world| world.stored_versions(first, "k").siblings != root).unwrap();
    (0..4).for_each(|node| world.fill(node, Fullness::Disk));
    world.cut(first, &[replicas[1], replicas[2], outsider]);
    assert_eq!(world.receive(clients[outsider], 1), [format!(":{}", JOBS + 2)], "a read may have shown the job");
}

#[test]
fn a_write_in_doubt_stays_admitted() {
    fill_during_doubt();
    assert_catches(fill_during_doubt, Mutation::RefusedAfterDoubt, "MISCONF");
}

fn pop_through_all_nodes() {
    let (mut world, clients, replicas) = with_jobs(3);
    let time_of_pops = |world: &mut World| -> Instant {
        let began = world.now;
        for _ in 0..10 {
            let replies = world.race(&clients, |_| "LPOP k".to_owned());
            assert!(replies.iter().all(|reply| reply.starts_with('$')), "pops fail: {replies:?}");
        }
        world.now - began
    };
    let with_room = time_of_pops(&mut world);
    fill(&mut world, &replicas, Fullness::Disk);
    let when_full = time_of_pops(&mut world);
    assert!(when_full < with_room * 3 / 2, "pops take {when_full} µs, and {with_room} with room");
}

#[test]
#[ignore = "slow"]
fn full_disks_do_not_slow_pops_down() {
    pop_through_all_nodes();
    assert_catches(pop_through_all_nodes, Mutation::FullAcceptorDoesNotPropose, "pops ");
}

#[test]
#[ignore = "slow"]
fn beyond_the_last_watermark_recycled_segments_serve_every_pop() {
    let (mut world, clients, _) = with_jobs(3);
    let more_jobs: String = (JOBS..3 * JOBS).map(|job| format!(" {job}")).collect();
    world.ask(clients[0], &format!("RPUSH k{more_jobs}"));
    for machine in &world.machines {
        machine.disk.set_free_space(1 << 20, 100 << 20);
    }
    world.run_for(REPORTED);
    // Each pop takes a block of the log, so together they need more than the free space.
    for job in 0..3 * JOBS {
        let client = clients[job % clients.len()];
        world.say(client, "LPOP k");
        assert_eq!(world.receive(client, 1), [bulk(&job.to_string())]);
    }
    assert_refused(&world.ask_last(clients[0], "RPUSH k 1"), Fullness::Disk);
}

/// The proposer has stored its copy, and the accept is on its way when the other replicas fill up.
fn fill_before_the_accept() {
    let (mut world, clients, replicas) = with_jobs(3);
    let (first, before) = (replicas[0], world.stored_versions(replicas[0], "k").siblings);
    world.say(clients[first], "MULTI; LPOP k; RPUSH k 900; EXEC");
    world.run_to("the accept", |world| world.stored_versions(first, "k").siblings != before).unwrap();
    for &node in &replicas[1..] {
        assert_eq!(world.stored_versions(node, "k").siblings, before);
        world.fill(node, Fullness::Memory);
    }
    assert_eq!(world.receive(clients[first], 4)[3], format!("*2 $1 0 :{JOBS}"), "the job is lost");
    let replies = world.ask(clients[first], "RPUSH k 901; LPOP k");
    assert_refused(&replies[0], Fullness::Memory);
    assert_eq!(replies[1], bulk("1"));
}

#[test]
fn replicas_that_fill_up_after_their_promise_lose_no_job() {
    fill_before_the_accept();
    assert_catches(fill_before_the_accept, Mutation::AdmittedWriteRefused, "the job is lost");
}

/// One replica is full, and then a second one fails.
fn write_beside_full_replica(place: usize, fullness: Fullness) {
    let (mut world, clients, replicas) = with_jobs(3);
    let (full, failing) = (replicas[place], replicas[2]);
    fill(&mut world, &[full], fullness);
    for (node, client) in clients.iter().enumerate() {
        let commands = format!("SET {{k}}{node} 1; INCR {{k}}{node}; RPUSH {{k}}list a; SET {{k}}plain 1");
        assert_eq!(world.ask(*client, &commands), ["+OK", ":2", &format!(":{}", node + 1), "+OK"]);
    }
    for key in ["{k}0", "{k}1", "{k}2", "{k}list", "{k}plain"] {
        assert!(world.stored_versions(full, key).siblings.is_empty(), "the full replica has grown by {key}");
    }
    world.isolate(failing);
    let replies = world.ask(clients[full], "RPUSH k 900; LPOP {k}list; GETDEL {k}plain");
    assert_refused(&replies[0], fullness);
    assert_eq!(replies[1..], [bulk("a"), bulk("1")]);
}

#[test]
#[ignore = "slow"]
fn a_full_minority_refuses_no_write_and_takes_no_new_key() {
    for fullness in LIMITS {
        (0..2).for_each(|place| write_beside_full_replica(place, fullness));
    }
    assert_catches(|| write_beside_full_replica(1, Fullness::Memory), Mutation::FullMinorityGrows, "has grown");
}

#[test]
fn fallbacks_take_a_plain_write_for_full_replicas() {
    let (mut world, clients, replicas) = with_jobs(5);
    fill(&mut world, &replicas[..2], Fullness::Memory);
    for (node, client) in clients.into_iter().enumerate() {
        assert_eq!(world.ask(client, &format!("SET {{k}}{node} 1")), ["+OK"]);
    }
}

#[test]
fn a_cluster_that_fills_up_leaves_no_plain_write_in_doubt() {
    let (mut world, clients, _) = with_jobs(3);
    (1..3).for_each(|node| world.fill(node, Fullness::Memory));
    world.say(clients[0], "DYN.CONSISTENCY W 3; SET first 1");
    let first = world.receive(clients[0], 2).remove(1);
    assert!(first == "+OK" || first.starts_with("-OOM"), "{first}");
    assert_refused(&world.ask_last(clients[0], "SET second 1"), Fullness::Memory);
}
