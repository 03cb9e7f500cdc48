//! Blocking pops whose client goes away, and pops of several keys.

use annulus_cluster::base::mutation::{Mutation, switch};

use super::connections::array;
use super::scripted::cluster;
use crate::clock::{Instant, MILLISECOND, SECOND};

/// A pop has begun to wait by then.
const BLOCKED: Instant = 500 * MILLISECOND;

/// The lengths of two queues, after a worker has pipelined a pop of each and has closed its connection.
fn lengths_after_close<const NODES: usize>(closes_after: Instant) -> Vec<String> {
    let (mut world, clients) = cluster::<NODES>(2);
    let worker = world.client(NODES - 1, 1);
    world.ask(clients[0], "RPUSH jobs a");
    world.say(worker, "BLPOP empty 0; BLPOP jobs 0");
    world.run_for(closes_after);
    world.close_client(worker);
    world.run_for(BLOCKED);
    world.ask(clients[0], "RPUSH empty b");
    world.run_for(SECOND);
    world.ask(clients[0], "LLEN empty; LLEN jobs")
}

#[test]
fn a_closed_waiter_pops_nothing() {
    for closes_after in [0, BLOCKED] {
        assert_eq!(lengths_after_close::<1>(closes_after), [":1", ":1"]);
        assert_eq!(lengths_after_close::<3>(closes_after), [":1", ":1"]);
    }
    let _switched = switch(Some(Mutation::ClosedWaiterRunsOn));
    assert_eq!(lengths_after_close::<3>(BLOCKED), [":1", ":0"]);
}

/// The reply of a worker that waits for two queues, which one transaction fills.
fn popped_after_transaction() -> Vec<String> {
    let (mut world, [producer]) = cluster::<1>(1);
    let worker = world.client(0, 0);
    world.say(worker, "BLPOP high low 0");
    world.run_for(BLOCKED);
    world.ask(producer, "MULTI; RPUSH low a; RPUSH high b; EXEC");
    world.receive(worker, 1)
}

#[test]
fn a_woken_pop_starts_at_its_first_key() {
    assert_eq!(popped_after_transaction(), [array(&["high", "b"])]);
    let _switched = switch(Some(Mutation::WokenPopSkipsKeys));
    assert_eq!(popped_after_transaction(), [array(&["low", "a"])]);
}
