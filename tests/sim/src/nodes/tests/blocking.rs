//! Blocking pops whose client goes away, and pops of several keys.

use annulus_cluster::base::mutation::{Mutation, switch};

use super::connections::array;
use super::scripted::{cluster, cluster_with};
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
    let (mut world, [producer]) = cluster_with::<1>(1, &[("transactions", "per-key")]);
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

/// Whether a pop takes from its first key, wherever a transaction that fills two of them falls between its attempts.
fn pops_first_key() -> bool {
    let (mut world, [worker, producer, _]) = cluster::<3>(1);
    (0..12).all(|step| {
        world.say(worker, "BLPOP high a b c d e f low 0");
        world.run_for(step * MILLISECOND / 2);
        world.ask(producer, "MULTI; RPUSH low x; RPUSH high y; EXEC");
        world.receive(worker, 1) == [array(&["high", "y"])]
            && world.ask(worker, "LMPOP 3 high a low LEFT") == ["*2 $3 low *1 $1 x"]
    })
}

#[test]
fn a_transaction_between_two_attempts_does_not_invert_the_keys() {
    assert!(pops_first_key());
    let _switched = switch(Some(Mutation::PopIgnoresEarlierKeys));
    assert!(!pops_first_key());
}

#[test]
fn blocking_moves_are_served_in_order() {
    for mut world in [cluster::<1>(2).0, cluster::<3>(2).0] {
        let [wrong, gone, first, second, producer] = [0, 1, 0, 1, 0].map(|core| world.client(0, core));
        for (worker, destination) in [(wrong, "string"), (gone, "active"), (first, "active"), (second, "active")] {
            world.say(worker, &format!("BRPOPLPUSH wait {destination} 0"));
            world.run_for(BLOCKED);
        }
        world.close_client(gone);
        world.ask(producer, "SET string x; SET wait x");
        assert!(world.replies(wrong).is_empty(), "only an element ends the wait");
        assert_eq!(world.ask_last(producer, "DEL wait; LPUSH wait a b; BLMOVE wait late LEFT LEFT 0.5"), "*-1");
        assert!(world.receive(wrong, 1)[0].starts_with("-WRONGTYPE "));
        assert_eq!([world.receive(first, 1), world.receive(second, 1)], [["$1 a"], ["$1 b"]]);
        assert_eq!(world.ask(producer, "LRANGE active 0 -1"), [array(&["b", "a"])]);
        assert_eq!(world.ask(producer, "BLMOVE wait active UP LEFT 0"), ["-ERR syntax error"]);
    }
}
