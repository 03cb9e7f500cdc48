//! Steps of wall clocks (rules K1 and K2). The workload `clock-jumps` has those of a single member.

use annulus::node::telemetry::metrics::Metric;

use super::connections::integer;
use super::scripted::{LASTING, Outcome, cluster};
use crate::clock::{MILLISECOND, SECOND};
use crate::nodes::World;
use crate::nodes::machine::node_id;

const DAY_MS: i64 = 86_400_000;

fn reported_skew_ms(world: &World, node: usize) -> u64 {
    world.node(node).metrics.sum(Metric::ClockSkewMilliseconds)
}

#[test]
fn a_standalone_node_follows_its_wall_clock() {
    let (mut world, [client]) = cluster::<1>(1);
    world.ask(client, "SET k v EX 3600");
    world.machines[0].clock.jump(world.now, DAY_MS);
    assert_eq!(world.ask(client, "GET k"), ["$-1"]);
}

#[test]
fn two_nodes_follow_a_step_only_together() {
    let (mut world, clients) = cluster::<2>(1);
    world.ask(clients[0], "SET lock first EX 3600");
    world.machines[1].clock.jump(world.now, DAY_MS);
    assert_eq!(world.ask(clients[1], "SET lock second NX"), ["$-1"]);
    world.machines[0].clock.jump(world.now, DAY_MS);
    world.run_for(2 * SECOND);
    assert_eq!(clients.map(|client| world.ask_last(client, "GET lock")), ["$-1"; 2]);
}

#[test]
fn all_nodes_follow_a_majority_that_steps_back() {
    let (mut world, clients) = cluster::<3>(1);
    world.ask(clients[0], "SET k v EX 100");
    (0..2).for_each(|node| world.machines[node].clock.jump(world.now, -DAY_MS));
    world.run_for(2 * SECOND);
    for client in clients {
        assert!(integer(&world.ask_last(client, "TTL k")) > 86_400);
    }
}

#[test]
fn keys_that_seemed_expired_at_a_start_are_counted_again_and_expire_later() -> Outcome {
    let (mut world, [client, ..]) = cluster::<3>(1);
    for key in 0..40 {
        world.ask(client, &format!("SET k{key} v EX 3600"));
    }
    world.run_for(SECOND);
    world.restart_with_clock_step(1, DAY_MS)?;
    world.heal()?;
    world.run_for(2 * SECOND);
    for node in 0..3 {
        assert_eq!(world.script(node, "DBSIZE")?, ":40");
        assert_eq!(world.node(node).metrics.sum(Metric::Keys), 40, "n{node}");
    }
    [0, 2].into_iter().for_each(|node| world.machines[node].clock.jump(world.now, DAY_MS));
    world.run_to("the expiries", |world| world.node(1).metrics.sum(Metric::Keys) == 0)
}

#[test]
#[ignore = "slow"]
fn a_node_that_is_cut_off_keeps_its_time_and_reports_its_clock() {
    let (mut world, [alone, ..]) = cluster::<3>(1);
    world.ask(alone, "SET k v EX 3600");
    world.isolate(0);
    world.machines[0].clock.jump(world.now, DAY_MS);
    assert_eq!(world.ask_last(alone, "DYN.CONSISTENCY R 1; GET k"), "$1 v");
    world.run_for(2 * SECOND);
    assert!(reported_skew_ms(&world, 0).abs_diff(DAY_MS as u64) < 10);
}

#[test]
#[ignore = "slow"]
fn replies_that_a_network_partition_has_held_back_show_no_skew() {
    let (mut world, _) = cluster::<3>(1);
    world.network.links[0].iter_mut().for_each(|link| link.clogged_until = world.now + LASTING);
    world.run_for(3 * SECOND);
    world.reconnect();
    for _ in 0..100 {
        world.run_for(20 * MILLISECOND);
        assert!((0..3).all(|node| world.node(node).skews.farthest_ms(|_| true) < 10));
    }
    assert!(world.node(1).skews.of(node_id(0)).is_some(), "the nodes keep measuring");
}
