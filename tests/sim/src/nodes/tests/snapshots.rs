//! Scripted executions in which a cluster with a large collection is restored from snapshots of different ages (rule P8).

use annulus_cluster::base::mutation::{Mutation, switch};

use super::scripted::{Outcome, three_nodes};
use super::trees::{TORN, assert_catches, with_elements};
use crate::clock::{MILLISECOND, SECOND};
use crate::nodes::World;
use crate::nodes::collections::numbers;
use crate::nodes::shape::Shape;
use crate::nodes::snapshots::total;

impl World {
    fn snapshot(&mut self, node: usize) -> Outcome<String> {
        let reply = self.take_snapshot(node, |world| world.run_until(world.now + MILLISECOND))?;
        assert!(reply.contains("unverified_partitions"), "{reply}");
        Ok(reply)
    }

    fn verified_snapshot(&mut self, node: usize) -> Outcome {
        let reply = self.snapshot(node)?;
        assert_eq!(total(&reply, "unverified_partitions") + total(&reply, "torn_collections"), 0, "{reply}");
        Ok(())
    }

    fn expect_restored(&mut self, length: usize) -> Outcome {
        self.mend()?;
        self.restore_all()?;
        self.expect_list(0..length)?;
        assert!(!self.status_after_audit(0)?.contains("NOT SAFE"));
        Ok(())
    }
}

/// Two replicas take their snapshots of a list with `length` elements. The third misses its growth to 100 elements; it
/// is returned. With `has_root` it then gets the root alone.
fn lagging_replica(length: usize, has_root: bool) -> Outcome<(World, usize)> {
    let (mut world, [first, second, third]) = World::founded(three_nodes(), "k")?;
    match length {
        1 => _ = world.script(first, "RPUSH k 0")?,
        _ => world.push_and_trim(first, 0..length)?,
    }
    world.verified_snapshot(first)?;
    world.verified_snapshot(second)?;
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

/// A node that is no replica takes the last snapshot, after one replica has missed a write.
fn restore_with_fallback() -> Outcome {
    let (mut world, replicas @ [first, _, third]) =
        World::founded(Shape { founders: 4, machines: 4, ..three_nodes() }, "k")?;
    world.push_and_trim(first, 0..60)?;
    replicas.into_iter().try_for_each(|node| world.verified_snapshot(node))?;
    world.push_and_trim(first, 60..100)?;
    world.isolate(third);
    world.script(first, "RPUSH k 100")?;
    world.verified_snapshot((0..4).find(|node| !replicas.contains(node)).expect("one node is no replica"))?;
    world.expect_restored(60)
}

#[test]
fn the_snapshot_of_a_fallback_has_no_part_of_a_tree() {
    assert_catches(restore_with_fallback, Mutation::FallbackStoresTrees, TORN);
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
