//! When a node is ready, and which events count as a loss of data.

use annulus::node::telemetry::metrics::Metric;

use super::scripted::{LASTING, Outcome, cluster, cluster_with, three_nodes};
use crate::clock::{MILLISECOND, SECOND};
use crate::nodes::drains::SEEDS;
use crate::nodes::machine::client_address;
use crate::nodes::shape::Shape;
use crate::nodes::{Event, World};
use crate::versions::RollingUpgrade;
use crate::{Options, run};

impl World {
    fn is_ready(&self, node: usize) -> bool {
        self.machines[node].serving().is_some_and(|node| node.view.get().is_ready())
    }

    fn run_to_readiness(&mut self, node: usize) -> Outcome {
        self.wait(crate::checkers::Promise::Status, |world| (!world.is_ready(node)).then(|| format!("n{node} waits")))
    }
}

#[test]
fn a_node_that_restarts_with_its_disk_is_ready_once_it_has_its_hints() -> Outcome {
    let (mut world, [client, ..]) = cluster::<3>(1);
    world.halt(2);
    for key in 0..20 {
        world.ask(client, &format!("SET k{key} v"));
    }
    world.run_for(3 * SECOND);
    let began = world.now;
    world.after(0, Event::Start(2));
    world.run_to("readiness", |world| world.is_ready(2))?;
    assert_eq!([0, 1].map(|node| world.node(node).metrics.sum(Metric::HintsKept)), [0, 0]);
    assert!(world.now - began < 3 * SECOND, "{} µs", world.now - began);
    Ok(())
}

#[test]
fn a_node_does_not_wait_for_a_member_that_is_started_after_it() -> Outcome {
    let (mut world, _) = cluster_with::<3>(1, &[("when-cut-off", "serve")]);
    for node in 0..3 {
        world.machines[node].take_image();
        world.halt(node);
        world.machines[node].restore();
    }
    for node in 0..3 {
        world.after(0, Event::Start(node));
        world.run_for(200 * MILLISECOND);
        assert!(node == 2 || !world.is_ready(node), "the others may be about to answer");
        world.run_to_readiness(node)?;
    }
    world.heal()?;
    (0..3).try_for_each(|node| world.run_to_readiness(node))?;
    world.expect_loss(true)
}

#[test]
fn an_empty_node_is_not_ready_while_a_member_that_is_down_holds_up_its_bootstrap() -> Outcome {
    let (mut world, _) = cluster::<3>(1);
    world.run_to_readiness(0)?;
    world.halt(2);
    world.crash(1, 10 * MILLISECOND, false);
    world.machines[1].replace_disk();
    for _ in 0..150 {
        world.run_for(100 * MILLISECOND);
        assert!(!world.is_ready(1), "only n0 has the data");
    }
    assert!(world.is_ready(0));
    world.after(0, Event::Start(2));
    (0..3).try_for_each(|node| world.run_to_readiness(node))?;
    world.expect_loss(false)
}

#[test]
fn the_members_stay_ready_while_they_replace_a_removed_one() -> Outcome {
    let (mut world, _) = World::founded(Shape { founders: 4, machines: 4, ..three_nodes() }, "k")?;
    world.run_for(SECOND);
    world.crash(3, LASTING, false);
    world.run_for(5 * SECOND);
    world.begin(0, &format!("DYN.ADMIN REMOVE {}", client_address(3)));
    let mut has_bootstrapped = false;
    world.run_to("the end of the rebalance", |world| {
        assert!((0..3).all(|node| world.is_ready(node)));
        let is_bootstrapping = (0..3).any(|node| world.node(node).refilling.is_under_way());
        has_bootstrapped |= is_bootstrapping;
        has_bootstrapped && !is_bootstrapping
    })?;
    world.expect_loss(false)
}

#[test]
fn a_dead_member_beside_an_empty_one_is_forgotten_only_with_its_data() -> Outcome {
    let (mut world, _) = World::founded(Shape { founders: 4, machines: 4, ..three_nodes() }, "k")?;
    world.run_for(SECOND);
    world.halt(3);
    world.crash(1, 10 * MILLISECOND, false);
    world.machines[1].replace_disk();
    world.run_for(15 * SECOND);
    assert_eq!(world.script(0, &format!("DYN.ADMIN REMOVE {}", client_address(3)))?, "+OK");
    world.run_for(15 * SECOND);
    let forget = format!("DYN.ADMIN FORGET {}", client_address(3));
    let refusal = world.try_script(0, &forget)?;
    assert!(refusal.contains("may hold the only reachable data"), "{refusal}");
    assert_eq!(world.script(0, &format!("{forget} GIVE-UP-DATA"))?, "+OK");
    Ok(())
}

#[test]
fn a_node_that_grows_to_three_has_lost_nothing() -> Outcome {
    let mut world = World::scripted(Shape { founders: 1, ..three_nodes() });
    world.begin_first_join()?;
    world.wait_for_first_join()?;
    world.heal()?;
    (0..3).try_for_each(|node| world.run_to_readiness(node))?;
    world.expect_loss(false)
}

#[test]
fn a_cluster_that_is_restored_under_a_new_name_has_lost_nothing() -> Outcome {
    let (mut world, _) = World::founded(three_nodes(), "k")?;
    world.cluster_name = "restored";
    for node in 0..3 {
        world.machines[node].take_image();
        world.halt(node);
        world.machines[node].restore_into("restored");
        world.after(MILLISECOND, Event::Start(node));
    }
    world.heal()?;
    world.expect_loss(false)?;
    assert!(world.try_script(0, "DYN.ADMIN FORGET LOSS GIVE-UP-DATA")?.contains("no loss"));
    Ok(())
}

#[test]
fn a_loss_during_an_upgrade_outlasts_restarts_and_does_not_finalize_it() -> Outcome {
    let mut world = World::scripted(three_nodes());
    world.upgrade = RollingUpgrade::with_one_older(3, 0, 10);
    world.found()?;
    for node in [1, 2] {
        world.crash(node, 10 * MILLISECOND, false);
        world.machines[node].replace_disk();
    }
    world.heal()?;
    for node in [1, 2] {
        world.expect_loss(true)?;
        world.lose_power(node);
        world.heal()?;
    }
    world.expect_loss(true)?;
    assert_eq!(world.script(1, "DYN.ADMIN FORGET LOSS GIVE-UP-DATA")?, "+OK");
    assert!(world.script(1, "DYN.ADMIN UPGRADE")?.contains("finalized_protocol :10"));
    world.expect_loss(false)
}

#[test]
#[ignore = "slow"]
fn seeds_lose_only_what_an_operator_has_forced() {
    for seed in SEEDS.take(4) {
        assert_eq!(run(seed, &Options::whole_nodes()).verdict(), None, "seed {seed}");
    }
}
