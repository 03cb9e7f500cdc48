//! Paxos rounds on a cluster that is slow, but has no failure.

use annulus_cluster::base::mutation::{Mutation, switch};

use super::connections::integer;
use super::scripted::{LASTING, cluster, cluster_with};
use crate::clock::{MILLISECOND, SECOND};

/// The replies to two pops. All disks stall under the first one's write, for longer than three deadlines.
fn pops_across_a_stall() -> [String; 2] {
    let (mut world, [client, ..]) = cluster::<3>(1);
    world.say(client, "RPUSH jobs a b");
    world.receive(client, 1);
    world.machines.iter_mut().for_each(|machine| machine.slow_disk = (world.now + SECOND, 5 * SECOND));
    let first = world.ask_last(client, "LPOP jobs");
    world.mend().unwrap();
    world.run_for(6 * SECOND);
    [first, world.ask_last(client, "LPOP jobs")]
}

#[test]
fn a_pop_in_doubt_waits_for_slow_replicas() {
    assert_eq!(pops_across_a_stall(), ["$1 a", "$1 b"]);
}

#[test]
fn a_doubt_that_ends_at_the_deadline_loses_a_job() {
    let _on = switch(Some(Mutation::DoubtEndsAtDeadline));
    let [first, second] = pops_across_a_stall();
    assert!(first.starts_with("-INDOUBT") && second == "$1 b", "{first}, {second}");
}

#[test]
fn rounds_wait_beyond_their_deadline_in_a_queue_that_advances() {
    let (mut world, clients) = cluster_with::<5>(1, &[("deadline", "300ms")]);
    for link in world.network.links.iter_mut().flatten() {
        link.slow_until = LASTING;
        link.slow_delay = 30 * MILLISECOND;
    }
    let began = world.now;
    let mut counts: Vec<usize> =
        world.race(&clients, |_| "INCR n".to_owned()).iter().map(|reply| integer(reply)).collect();
    counts.sort_unstable();
    assert_eq!(counts, [1, 2, 3, 4, 5]);
    assert!(world.now - began > 500 * MILLISECOND, "the queue took only {} µs", world.now - began);
}
