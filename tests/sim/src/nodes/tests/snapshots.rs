//! Scripted executions in which a cluster with a large collection is restored from snapshots of different ages (rule P8).

use annulus::node::telemetry::metrics::Metric;
use annulus_cluster::base::mutation::{Mutation, switch};
use annulus_cluster::placement::route::Routes;

use super::scripted::{LASTING, Outcome, three_nodes};
use super::trees::{TORN, assert_catches, with_elements};
use crate::checkers::{Promise, Violation};
use crate::clock::{Instant, MILLISECOND, SECOND};
use crate::nodes::World;
use crate::nodes::collections::numbers;
use crate::nodes::machine::{client_address, node_id};
use crate::nodes::network::Link;
use crate::nodes::shape::Shape;
use crate::nodes::snapshots::total;

fn four_nodes() -> Shape {
    Shape { founders: 4, machines: 4, ..three_nodes() }
}

impl World {
    /// The replicas of `k` in their order, and the fourth node.
    fn replicas_and_fallback(&self) -> [usize; 4] {
        let mut nodes = self.replicas_of("k");
        nodes.push((0..4).find(|node| !nodes.contains(node)).expect("one node is no replica"));
        nodes.try_into().expect("a key has three replicas")
    }

    pub(super) fn takes_for_up(&self, node: usize, other: usize) -> bool {
        self.node(node).view.get().routes.is_up(node_id(other))
    }

    pub(super) fn delay_messages_of(&mut self, node: usize, slow_delay: Instant) {
        self.network.links[node].fill(Link { slow_until: LASTING, slow_delay, ..Link::default() });
    }

    pub(super) fn snapshot(&mut self, node: usize) -> Outcome<String> {
        let reply = self.take_snapshot(node, |world| world.run_until(world.now + MILLISECOND))?;
        assert!(reply.contains("unverified_partitions"), "{reply}");
        Ok(reply)
    }

    pub(super) fn verified_snapshot(&mut self, node: usize) -> Outcome {
        let reply = self.snapshot(node)?;
        assert_eq!(total(&reply, "unverified_partitions") + total(&reply, "torn_collections"), 0, "{reply}");
        Ok(())
    }

    pub(super) fn expect_restored(&mut self, length: usize) -> Outcome {
        self.mend()?;
        self.restore_all()?;
        self.expect_list(0..length)?;
        assert!(!self.status_after_audit(0)?.contains("NOT SAFE"));
        Ok(())
    }
}

/// Two replicas take their snapshots of a list with `length` elements. The third misses its growth to 100 elements; it
/// is returned. With `has_root` it then gets the root alone.
pub(super) fn lagging_replica(length: usize, has_root: bool) -> Outcome<(World, usize)> {
    let (mut world, [first, second, third]) = World::founded(three_nodes(), "k")?;
    match length {
        1 => _ = world.script(first, "RPUSH k 0")?,
        _ => world.push_and_trim(first, 0..length)?,
    }
    world.verified_snapshot(first)?;
    world.verified_snapshot(second)?;
    // The metrics have to show the earlier checkpoints, or the next step would take one of them for its own.
    world.run_for(50 * MILLISECOND);
    world.cut(first, &[third]);
    world.push_and_trim(first, length..100)?;
    if has_root {
        world.script(third, "EXISTS k")?;
        let root = world.stored_versions(second, "k").siblings;
        world.run_to("the read repair", |world| world.stored_versions(third, "k").siblings == root)?;
    }
    Ok((world, third))
}

fn restore_with_lagging_replica(length: usize, has_root: bool) -> Outcome {
    let (mut world, third) = lagging_replica(length, has_root)?;
    world.verified_snapshot(third)?;
    world.expect_restored(100)
}

#[test]
fn a_snapshot_adds_the_pages_that_its_replica_lacks() {
    assert_catches(|| restore_with_lagging_replica(60, true), Mutation::SnapshotLacksPages, TORN);
}

#[test]
fn a_snapshot_adds_the_root_of_its_pages() {
    assert_catches(|| restore_with_lagging_replica(60, false), Mutation::SnapshotLacksRoot, TORN);
}

#[test]
fn a_snapshot_waits_for_the_anchor_of_a_new_tree() {
    assert_catches(|| restore_with_lagging_replica(1, true), Mutation::SnapshotTrustsOwnAnchors, TORN);
}

/// The first replica alone stores some pages. A late checkpoint gives their older versions higher ballots, and the others
/// take their snapshots. The first replica misses the next checkpoint too, but its copies fit the trimmed root.
fn restore_with_page_in_doubt() -> Outcome {
    let (mut world, _) = World::founded(Shape { partitions: 1, ..four_nodes() }, "k")?;
    let [first, second, third, late] = world.replicas_and_fallback();
    world.push_and_trim(late, 2..70)?;
    world.run_to_count(Metric::Checkpoints, 1)?;
    world.verified_snapshot(late)?;
    let written = world.count(Metric::PagesWritten);
    let root = world.stored_versions(first, "k").siblings;
    world.begin(late, "RPUSH k 70");
    world.run_to("the root", |world| world.stored_versions(first, "k").siblings != root)?;
    world.silence(late);
    world.run_to_count(Metric::PagesWritten, written)?;
    world.cut(late, &[first]);

    let records = world.stored_records(first).1;
    world.delay_messages_of(first, 20 * MILLISECOND);
    world.begin(first, &with_elements("RPUSH k", 71..100));
    world.run_to("the pages in doubt", |world| world.stored_records(first).1 > records)?;
    world.cut(first, &[second, third]);
    // Gossip passes, so that no node is declared down.
    let clogged = || Link { clogged_until: LASTING, ..Link::default() };
    world.network.links[first][third] = clogged();
    world.network.links[third][first] = clogged();

    let checkpoints = world.count(Metric::Checkpoints);
    [second, third].into_iter().for_each(|replica| world.mend_link(late, replica));
    world.run_to_count(Metric::Checkpoints, checkpoints)?;
    [second, third].into_iter().try_for_each(|node| world.verified_snapshot(node))?;
    world.write_pages(second, "LPUSH k 1")?;
    world.script(second, "LPUSH k 0")?;
    // The fallback stops, so that the snapshot reports its hints and does not wait for them.
    world.network.links[first][late] = clogged();
    world.network.links[late][first] = clogged();
    world.stop(late, SECOND);
    world.run_to("the shutdown", |world| !world.takes_for_up(first, late))?;
    world.mend_link(first, third);
    world.snapshot(first)?;
    world.expect_restored(100)
}

#[test]
fn a_snapshot_takes_no_page_in_doubt_that_a_late_checkpoint_has_replaced() {
    assert_catches(restore_with_page_in_doubt, Mutation::SnapshotTrustsOwnPages, TORN);
}

/// Several checkpoints overwrite the same pages during each round trip of the snapshot's node.
fn snapshot_of_distant_replica() -> Outcome {
    let (mut world, [first, second, third]) = World::founded(three_nodes(), "k")?;
    world.push_and_trim(first, 0..30)?;
    [first, second].into_iter().try_for_each(|node| world.verified_snapshot(node))?;
    world.delay_messages_of(third, 20 * MILLISECOND);
    let deadline = world.now + 3 * SECOND;
    let reply = world.take_snapshot(third, |world| {
        assert_eq!(world.count(Metric::CheckpointsFailed), 0);
        world.begin(first, "LSET k 15 15");
        world.run_until(world.now + 10 * MILLISECOND)?;
        let outpaced = || Violation::new(Promise::Answers, None, "the snapshot is outpaced".to_owned());
        (world.now < deadline).then_some(()).ok_or_else(outpaced)
    })?;
    assert!(!reply.contains("-ERR") && total(&reply, "unverified_partitions") == 0, "{reply}");
    world.expect_restored(30)
}

#[test]
#[ignore = "slow"]
fn a_snapshot_delays_the_checkpoints_that_overtake_it() {
    assert_catches(snapshot_of_distant_replica, Mutation::SnapshotDelaysNoCheckpoint, "outpaced");
}

/// In two zones, a fallback stands in for a replica, and takes the last snapshot. It is restored with so
/// many cores, and restarted.
fn restore_with_fallback(cores: u16) -> Outcome {
    let mut world = World::scripted(four_nodes());
    for (node, machine) in world.machines.iter_mut().enumerate() {
        machine.flags = vec![("zone", format!("zone-{}", node % 2))];
    }
    world.found()?;
    let [first, second, third, fallback] = world.replicas_and_fallback();
    world.push_and_trim(first, 0..60)?;
    [first, second, third].into_iter().try_for_each(|node| world.verified_snapshot(node))?;
    world.push_and_trim(first, 60..100)?;
    world.isolate(third);
    world.script(first, "RPUSH k 100")?;
    world.script(first, "SET {k}plain 7")?;
    world.snapshot(fallback)?;
    world.mend()?;
    world.restore_images();
    world.machines[fallback].cores = cores;
    (0..4).for_each(|node| world.start(node));
    world.heal()?;
    world.lose_power(fallback);
    world.heal()?;
    assert_eq!(numbers(&world.script(third, "GET {k}plain")?), [7], "the hint of a plain write is restored");
    world.expect_list(0..60)
}

#[test]
#[ignore = "slow"]
fn a_restored_fallback_hands_off_no_part_of_a_tree() -> Outcome {
    assert_catches(|| restore_with_fallback(1), Mutation::RestoreKeepsPaxosHints, TORN);
    restore_with_fallback(2)
}

#[test]
fn a_snapshot_waits_for_the_writes_that_only_fallbacks_have_or_reports_them() -> Outcome {
    const KEYS: usize = 40;
    let (mut world, replicas) =
        World::founded(Shape { founders: 5, machines: 5, partitions: 1, ..three_nodes() }, "k")?;
    let fallbacks: Vec<usize> = (0..5).filter(|node| !replicas.contains(node)).collect();
    // These snapshots lack the hints, like those that are taken after the handoff.
    fallbacks.iter().try_for_each(|node| world.verified_snapshot(*node))?;
    fallbacks.iter().for_each(|node| world.cut(*node, &replicas));
    world.run_to_true_liveness();
    for key in 0..KEYS {
        assert_eq!(world.script(fallbacks[0], &format!("SET k{key} {key}"))?, "+OK");
    }
    assert_eq!(total(&world.snapshot(replicas[0])?, "unverified_partitions"), 1);

    for &fallback in &fallbacks {
        replicas.into_iter().for_each(|replica| world.mend_link(fallback, replica));
        world.delay_messages_of(fallback, 200 * MILLISECOND);
    }
    world.run_to("the fallbacks", |world| fallbacks.iter().all(|node| world.takes_for_up(replicas[0], *node)))?;
    let lacks_keys = |world: &mut World| {
        (0..KEYS).any(|key| world.stored_versions(replicas[0], &format!("k{key}")).siblings.is_empty())
    };
    assert!(lacks_keys(&mut world), "the handoff has not ended");
    world.verified_snapshot(replicas[0])?;
    assert!(!lacks_keys(&mut world));
    replicas[1..].iter().try_for_each(|node| world.snapshot(*node).map(drop))?;
    world.mend()?;
    world.restore_all()?;
    for key in 0..KEYS {
        assert_eq!(numbers(&world.script(0, &format!("GET k{key}"))?), [key]);
    }
    Ok(())
}

#[test]
fn the_return_of_a_member_is_no_rebalance_for_a_snapshot() -> Outcome {
    let (mut world, [first, _, third]) = World::founded(three_nodes(), "k")?;
    world.halt(third);
    let is_silent =
        |world: &mut World| world.node(first).view.get().members.iter().any(|it| it.silent_since_ms.is_some());
    world.run_to("the failure detector", is_silent)?;
    world.start(third);
    world.run_to("the return", |world| world.node(first).view.get().is_settling)?;
    world.verified_snapshot(first)
}

#[test]
fn a_rebalance_is_reported_by_a_snapshot_during_it_and_by_a_restore_across_it() -> Outcome {
    let (mut world, _) = World::founded(four_nodes(), "k")?;
    let [first, second, third, fallback] = world.replicas_and_fallback();
    world.push_and_trim(first, 0..60)?;
    world.verified_snapshot(fallback)?;
    world.script(first, &format!("DYN.ADMIN WEIGHT {} 1", client_address(third)))?;
    assert!(total(&world.snapshot(first)?, "unverified_partitions") > 0);
    world.heal()?;
    assert!(world.replicas_of("k").contains(&fallback));
    world.push_and_trim(first, 60..100)?;
    [first, second, third].into_iter().try_for_each(|node| world.verified_snapshot(node))?;
    world.restore_all()?;
    world.expect_list(0..100)?;
    for node in 0..4 {
        let status = world.status_after_audit(node)?;
        assert!(status.contains("NOT SAFE. Partitions moved between the snapshots"), "{status}");
    }
    assert!(world.try_script(first, "DYN.ADMIN FORGET RESTORE")?.contains("add GIVE-UP-DATA"));
    assert_eq!(world.script(first, "DYN.ADMIN FORGET RESTORE GIVE-UP-DATA")?, "+OK");
    assert!(!world.status_after_audit(fallback)?.contains("NOT SAFE"));
    assert!(world.try_script(first, "DYN.ADMIN FORGET RESTORE GIVE-UP-DATA")?.contains("no restore"));
    Ok(())
}

#[test]
fn a_snapshot_follows_a_tree_that_was_replaced_behind_its_replica() -> Outcome {
    let (mut world, third) = lagging_replica(60, true)?;
    let [first, second, _] = world.replicas_of("k")[..] else { unreachable!("a key has three replicas") };
    world.script(first, "DEL k")?;
    world.write_pages(first, &with_elements("RPUSH k", 0..70))?;
    world.script(second, "RPOP k")?;
    world.verified_snapshot(third)?;
    world.expect_restored(69)
}

#[test]
fn a_node_that_is_cut_off_takes_a_snapshot_and_reports_its_doubt() -> Outcome {
    let (mut world, third) = lagging_replica(60, false)?;
    world.isolate(third);
    assert_eq!(total(&world.snapshot(third)?, "unverified_partitions"), 4);
    world.expect_restored(60)
}

/// The last snapshot lacks pages, as those of earlier versions may.
#[test]
fn the_status_reports_a_torn_tree_until_a_salvage_keeps_its_older_pages() -> Outcome {
    let (mut world, third) = lagging_replica(99, true)?;
    let switched = switch(Some(Mutation::SnapshotLacksPages));
    world.verified_snapshot(third)?;
    drop(switched);
    world.mend()?;
    world.restore_all()?;
    for node in 0..3 {
        let status = world.status_after_audit(node)?;
        assert!(status.contains("NOT SAFE") && status.contains("lost pages"), "{status}");
    }
    assert_eq!(total(&world.snapshot(0)?, "torn_collections"), 1);
    let report = world.script(0, "DYN.SALVAGE k")?;
    let kept = numbers(&report)[2];
    assert!(kept >= 99 && total(&report, "stale-elements") > 0, "{report}");
    world.expect_list(0..kept)?;
    world.run_for(3 * SECOND);
    assert!(!world.status_after_audit(1)?.contains("NOT SAFE"));
    Ok(())
}
