//! Scripted executions with large collections, for the rules of `annulus::shard::execution::trees` that random faults
//! rarely test.

use std::collections::BTreeSet;
use std::ops::Range;

use annulus::node::telemetry::metrics::Metric;
use annulus_cluster::base::mutation::{Mutation, switch};
use annulus_object::Clock;

use super::scripted::{LASTING, Outcome, three_nodes};
use crate::checkers::{Promise, Violation};
use crate::clock::{Instant, MILLISECOND, SECOND};
use crate::faults::Kind;
use crate::nodes::World;
use crate::nodes::collections::numbers;
use crate::nodes::machine::client_address;
use crate::nodes::network::Link;
use crate::nodes::shape::Shape;
use crate::nodes::trees::{SWEEP, TreeMode, check_whole};

pub(super) const TORN: &str = "a tree is torn";
const LEAKED: &str = "records of trees left";
/// The records of a flushed tree are gone within this time: a purge does not wait for the GC horizon.
const PURGE: Instant = 15 * SECOND;

pub(super) fn with_elements(command: &str, elements: Range<usize>) -> String {
    elements.fold(command.to_owned(), |command, element| format!("{command} {element}"))
}

/// Asserts that a script passes, and that a deliberate bug makes it fail with this text.
pub(super) fn assert_catches(script: fn() -> Outcome, mutation: Mutation, text: &str) {
    script().unwrap();
    let _switched = switch(Some(mutation));
    let violation = format!("{:?}", script().expect_err("the bug does harm"));
    assert!(violation.contains(text), "{violation}");
}

impl World {
    /// Sends a write, and waits for the end of its checkpoint.
    pub(super) fn write_pages(&mut self, node: usize, command: &str) -> Outcome {
        let before = self.count(Metric::Checkpoints);
        self.script(node, command)?;
        self.run_to_count(Metric::Checkpoints, before)
    }

    /// Appends elements to the list `k`, and drops their patches from the redo log.
    pub(super) fn push_and_trim(&mut self, node: usize, elements: Range<usize>) -> Outcome {
        self.write_pages(node, &with_elements("RPUSH k", elements.start..elements.end + 1))?;
        self.script(node, "RPOP k").map(drop)
    }

    /// Begins the checkpoint of a new list `k`, and runs until the node has stored the first pages.
    fn begin_checkpoint(&mut self, node: usize, elements: usize) -> Outcome {
        self.begin(node, &with_elements("RPUSH k", 0..elements));
        self.run_to("the first pages", |world| world.stored_records(node).1 > 1)
    }

    /// The elements that a command lists, after a CASPaxos round has settled the key's writes in doubt.
    fn elements(&mut self, node: usize, command: &str) -> Outcome<Vec<usize>> {
        let key = command.split(' ').nth(1).expect("the command has a key");
        self.script(node, &format!("EVAL return 1 {key}"))?;
        check_whole(&self.try_script(node, command)?)?;
        Ok(numbers(&self.script(node, command)?))
    }

    /// Reads the list `k` through every node.
    pub(super) fn expect_list(&mut self, expected: impl Iterator<Item = usize>) -> Outcome {
        let expected: Vec<usize> = expected.collect();
        for node in self.serving_nodes() {
            let found = self.elements(node, "LRANGE k 0 -1")?;
            if found != expected {
                return Err(Violation::new(Promise::Collections, None, format!("n{node} reads {found:?}")));
            }
        }
        Ok(())
    }

    /// Restarts all nodes, so that none has an open tree.
    pub(super) fn restart_all(&mut self) -> Outcome {
        self.serving_nodes().into_iter().for_each(|node| self.stop(node, MILLISECOND));
        self.heal()
    }
}

/// One replica misses the pages of the elements 600 to 699, and stores the root without their patches. One of the
/// others loses power, and one its disk.
fn lose_power_after_trim() -> Outcome<World> {
    let shape = Shape { trees: Some(TreeMode::Interval), interval_ms: 60_000, ..three_nodes() };
    let (mut world, [first, second, third]) = World::founded(shape, "k")?;
    (0..3).try_for_each(|node| world.script(node, "CONFIG SET page-size 128").map(drop))?;
    world.push_and_trim(first, 0..600)?;
    world.cut(first, &[third]);
    world.push_and_trim(first, 600..700)?;
    world.script(third, "EVAL return 1 k")?;
    let root = world.stored_versions(second, "k").siblings;
    world.run_to("the trimmed root", |world| world.stored_versions(third, "k").siblings == root)?;
    world.shape.interval_ms = three_nodes().interval_ms;
    world.stop(third, MILLISECOND);
    world.lose_power(second);
    world.lose_power(first);
    world.machines[first].replace_disk();
    world.mend()?;
    Ok(world)
}

#[test]
#[ignore = "slow"]
fn pages_are_on_stable_storage_before_their_patches_are_trimmed() {
    assert_catches(|| lose_power_after_trim()?.expect_list(0..700), Mutation::PagesNotStable, TORN);
}

/// A DEL reaches only the sweeper's node, which is then cut off. A later write of the majority wins.
fn sweep_beside_delete_in_doubt() -> Outcome {
    let (mut world, [first, second, third]) = World::founded(three_nodes(), "k")?;
    world.push_and_trim(first, 0..100)?;
    let root = world.stored_versions(first, "k").siblings;
    world.begin(first, "DEL k");
    world.run_to("the DEL", |world| world.stored_versions(first, "k").siblings != root)?;
    world.cut(first, &[second, third]);
    // The sweeper visits an anchor every two seconds.
    world.run_until(world.now + 10 * SECOND)?;
    assert_eq!(world.script(second, "RPUSH k 100")?, ":101");
    world.mend()?;
    world.run_until(world.now + 10 * SECOND)?;
    world.restart_all()?;
    world.expect_list(0..101)
}

#[test]
#[ignore = "slow"]
fn the_sweeper_keeps_a_tree_whose_delete_in_doubt_loses() {
    assert_catches(sweep_beside_delete_in_doubt, Mutation::SweepWithoutFence, TORN);
}

/// One node sweeps two partitions, and one of them has many dead trees and no majority.
#[test]
#[ignore = "slow"]
fn dead_trees_without_a_majority_do_not_delay_the_sweep_of_others() -> Outcome {
    const STUCK_TREES: usize = 600;
    let shape = Shape { founders: 4, machines: 4, partitions: 64, ..three_nodes() };
    let (mut world, [sweeper, second, third]) = World::founded(shape, "k")?;
    let fourth = (0..4).find(|node| ![sweeper, second, third].contains(node)).expect("one node is no replica");
    let mut keys = (0..1000).map(|number| format!("other{number}"));
    let has_majority = |replicas: Vec<usize>| replicas[0] == sweeper && replicas.contains(&fourth);
    let other = keys.find(|key| has_majority(world.replicas_of(key))).expect("the ring has such a partition");
    let stuck: Vec<String> = (0..STUCK_TREES).map(|number| format!("{{k}}{number}")).collect();
    for key in stuck.iter().chain([&other]) {
        world.write_pages(sweeper, &with_elements(&format!("RPUSH {key}"), 0..100))?;
    }
    world.script(sweeper, &format!("DEL {}", stuck.join(" ")))?;
    world.stop(second, LASTING);
    world.stop(third, LASTING);
    world.run_to_true_liveness();
    let freed_before = world.node(sweeper).metrics.sum(Metric::PagesFreed);
    world.script(sweeper, &format!("DEL {other}"))?;
    // Two fences and a pass over the pages take three cycles of two seconds.
    world.run_for(10 * SECOND);
    assert!(world.node(sweeper).metrics.sum(Metric::PagesFreed) > freed_before);
    Ok(())
}

/// The anchors are older than the flush marker, and many pages are newer.
fn flush_during_checkpoint() -> Outcome {
    let (mut world, _, replica) = slow_checkpoints(4, 100 * MILLISECOND)?;
    world.script(replica, "FLUSHALL")?;
    world.mend()?;
    world.wait_for_sweep(PURGE)
}

#[test]
#[ignore = "slow"]
fn flushall_removes_the_pages_that_are_written_during_it() {
    assert_catches(flush_during_checkpoint, Mutation::PageWithoutBirth, LEAKED);
}

#[test]
#[ignore = "slow"]
fn a_standalone_node_keeps_its_trees_through_the_first_join() -> Outcome {
    let mut world = World::scripted(Shape { founders: 1, ..three_nodes() });
    world.start(0);
    world.wait(Promise::Convergence, |world| world.unsettled(1))?;
    world.push_and_trim(0, 0..100)?;
    for key in ["set", "untouched", "dead"] {
        world.write_pages(0, &with_elements(&format!("SADD {key}"), 0..60))?;
    }
    world.script(0, &format!("{}; DEL dead", with_elements("SREM set", 0..10)))?;
    assert!(world.machines[0].serving().is_some_and(|node| node.view.get().is_standalone()));
    // The join interrupts the writes of the list.
    let mut length = 100;
    (1..3).for_each(|node| world.start(node));
    for node in 1..3 {
        let join = format!("DYN.ADMIN JOIN {}", client_address(node));
        while world.try_script(0, &join)?.starts_with('-') {
            assert!(length < 1000, "n{node} cannot join");
            length += usize::from(!world.try_script(0, &format!("RPUSH k {length}"))?.starts_with('-'));
        }
    }
    world.heal()?;
    assert_eq!(world.replicas_of("k").len(), 3);
    for node in 0..3 {
        world.script(node, "LPOP k 20")?;
        world.push_and_trim(node, length..length + 20)?;
        world.script(node, &with_elements("SREM set", 10 * node + 10..10 * node + 20))?;
        length += 20;
    }
    world.restart_all()?;
    world.expect_list(60..length)?;
    for (key, expected) in [("set", 40..60), ("untouched", 0..60)] {
        let mut members = world.elements(2, &format!("SMEMBERS {key}"))?;
        members.sort_unstable();
        assert_eq!(members, Vec::from_iter(expected), "{key}");
    }
    world.script(1, "DEL k untouched; SET set 1")?;
    world.wait_for_sweep(SWEEP)
}

#[test]
#[ignore = "slow"]
fn a_salvage_asks_every_replica_and_leaves_a_whole_tree() -> Outcome {
    let switched = switch(Some(Mutation::PagesNotStable));
    let mut world = lose_power_after_trim()?;
    drop(switched);
    assert!(world.try_script(0, "LRANGE k 0 -1")?.contains("annulus admin salvage"));
    world.restart_all()?;
    world.cut(2, &[0, 1]);
    let refusal = world.try_script(0, "DYN.SALVAGE k")?;
    assert!(refusal.starts_with("-NOQUORUM"), "the absent replica may have the pages: {refusal}");
    world.mend()?;
    assert_eq!(world.script(0, "LLEN k")?, ":700");
    let report = numbers(&world.script(0, "DYN.SALVAGE k")?);
    let kept = world.elements(1, "LRANGE k 0 -1")?;
    assert!(report[0] > 0 && kept.len() > 50 && kept.is_sorted_by(|one, other| one < other), "{report:?} {kept:?}");
    assert_eq!(report[1..3], [700 - kept.len(), kept.len()]);
    world.push_and_trim(2, 700..800)?;
    world.restart_all()?;
    assert_eq!(numbers(&world.script(1, "DYN.SALVAGE k")?), [0, 0, kept.len() + 100]);
    world.expect_list(kept.into_iter().chain(700..800))
}

/// The minority has the packed set and a policy that merges. The majority has neither, and makes the set a tree.
#[test]
#[ignore = "slow"]
fn deferred_writes_are_folded_into_a_tree() -> Outcome {
    let (mut world, [first, second, third]) = World::founded(three_nodes(), "k")?;
    (0..3).try_for_each(|node| world.script(node, "CONFIG SET page-size 32").map(drop))?;
    world.script(third, "SADD k 0 1 2")?;
    world.cut(third, &[first, second]);
    world.write_pages(first, &with_elements("SADD k", 3..200))?;
    world.script(first, "SREM k 199")?;
    world.begin(third, "DYN.ADMIN KEYSPACE SET k preset cart");
    assert_eq!([world.script(third, "SADD k 199 200")?, world.script(third, "SREM k 0")?], [":2", ":1"]);
    world.run_to_count(Metric::WritesDeferred, 1)?;
    // The fold has to fetch its pages.
    world.lose_power(first);
    world.mend()?;
    world.wait_for_equal_keyspaces()?;
    world.run_to("the fold", |world| {
        let versions = [0, 1, 2].map(|node| world.stored_versions(node, "k").siblings);
        versions.iter().all(|siblings| siblings.len() == 1 && *siblings == versions[0])
    })?;
    world.cut(third, &[first, second]);
    let refusal = world.try_script(third, "SADD k 300")?;
    assert!(refusal.starts_with("-NOQUORUM"), "a write of a tree is not deferred: {refusal}");
    world.mend()?;
    for node in 0..3 {
        let mut members = world.elements(node, "SMEMBERS k")?;
        members.sort_unstable();
        assert_eq!(members, Vec::from_iter(1..=200), "n{node}");
    }
    Ok(())
}

#[test]
#[ignore = "slow"]
fn full_disks_serve_the_pages_that_are_not_loaded() -> Outcome {
    let (mut world, [first, ..]) = World::founded(three_nodes(), "k")?;
    world.push_and_trim(first, 0..600)?;
    world.restart_all()?;
    (0..3).for_each(|node| world.fill_disk(node, world.now + LASTING, false));
    world.run_to("a refused write", |world| world.try_script(first, "SET a 1").is_ok_and(|it| it.starts_with('-')))?;
    world.run_until(world.now + SECOND)?;
    for node in 0..3 {
        assert_eq!(numbers(&world.try_script(node, "LRANGE k 0 -1")?), Vec::from_iter(0..600), "n{node}");
    }
    Ok(())
}

#[test]
#[ignore = "slow"]
fn a_checkpoint_that_loses_its_majority_keeps_its_patches() -> Outcome {
    let (mut world, [first, second, third]) = World::founded(three_nodes(), "k")?;
    world.begin_checkpoint(first, 600)?;
    world.cut(first, &[second, third]);
    world.run_to_count(Metric::CheckpointsFailed, 0)?;
    assert_eq!(world.count(Metric::Checkpoints), 0);
    world.mend()?;
    world.push_and_trim(first, 600..610)?;
    world.restart_all()?;
    world.expect_list(0..610)
}

#[test]
fn a_checkpoint_whose_log_write_fails_keeps_its_patches() -> Outcome {
    let mut world = World::scripted(Shape { founders: 1, machines: 1, ..three_nodes() });
    world.found()?;
    world.begin(0, &with_elements("RPUSH k", 0..200));
    world.run_to("the anchor", |world| world.stored_records(0).0 == 1)?;
    world.machines[0].fails_next_write = true;
    world.run_to_count(Metric::CheckpointsFailed, 0)?;
    assert_eq!((world.injected.of(Kind::FailedAppend), world.count(Metric::Checkpoints)), (1, 0));
    world.push_and_trim(0, 200..210)?;
    world.lose_power(0);
    world.heal()?;
    world.expect_list(0..210)?;
    world.script(0, "DEL k")?;
    world.wait_for_sweep(SWEEP)
}

/// The first replica is cut off as soon as it knows the flush marker, and the others go on storing pages.
#[test]
#[ignore = "slow"]
fn flushall_removes_the_pages_that_the_first_replica_does_not_purge() -> Outcome {
    let (mut world, [first, second, third]) = World::founded(three_nodes(), "k")?;
    world.machines.iter_mut().for_each(|machine| machine.slow_disk = (LASTING, 100 * MILLISECOND));
    world.begin_checkpoint(second, 1000)?;
    world.begin(second, "FLUSHALL");
    world.run_to("the flush marker", |world| {
        world.machines[first].serving().is_some_and(|node| node.view.get().dead > Clock::ZERO)
    })?;
    world.cut(first, &[second, third]);
    world.run_until(world.now + PURGE)?;
    world.mend()?;
    world.wait_for_sweep(PURGE)
}

/// A node's pages wait in its queue for longer than the sweeper takes to free their trees. Then its links recover.
#[test]
#[ignore = "slow"]
fn a_late_checkpoint_of_a_deleted_tree_leaves_no_pages_when_its_node_crashes() -> Outcome {
    let (mut world, writer, replica) = slow_checkpoints(16, 800 * MILLISECOND)?;
    world.script(replica, &(0..16).fold("DEL".to_owned(), |command, list| format!("{command} {{k}}{list}")))?;
    world.wait_for_sweep(SWEEP)?;
    world.network.links[writer].fill(Default::default());
    let end = world.now + 3 * SECOND;
    world.run_to("a late page", |world| world.stored_records(replica).1 > 0 || world.now > end)?;
    world.lose_power(writer);
    world.mend()?;
    world.wait_for_sweep(SWEEP)
}

#[test]
#[ignore = "slow"]
fn a_long_checkpoint_renews_its_anchor_and_succeeds() -> Outcome {
    let (mut world, writer, _) = slow_checkpoints(12, 380 * MILLISECOND)?;
    // A replica that finds such a root idle stores its pages too.
    let ended = |world: &World| world.machines[writer].count(Metric::Checkpoints);
    world.run_until(world.now + 5 * SECOND)?;
    world.wiretap.anchored = Some(BTreeSet::new());
    world.run_to("a renewal", |world| world.wiretap.anchored.iter().flatten().count() > 0)?;
    world.run_until(world.now + 2 * SECOND)?;
    let renewed = world.wiretap.anchored.iter().flatten().count() as u64;
    let running = 12 - ended(&world);
    assert!(running > 0 && renewed >= running, "{running} checkpoints run, and {renewed} anchors are renewed");
    world.run_to("the last checkpoint", |world| ended(world) >= 12)?;
    assert_eq!(world.count(Metric::CheckpointsFailed), 0);
    Ok(())
}

/// Begins the checkpoints of some lists on a node that is no replica of them, and delays all that it sends. Returns that
/// node, and the first replica.
fn slow_checkpoints(lists: usize, delay: Instant) -> Outcome<(World, usize, usize)> {
    let (mut world, replicas) = World::founded(Shape { founders: 4, machines: 4, ..three_nodes() }, "k")?;
    let writer = (0..4).find(|node| !replicas.contains(node)).expect("one node is no replica");
    let slow = |slow_delay| Link { slow_until: LASTING, slow_delay, ..Link::default() };
    // With a short delay the anchors are written together, before most pages.
    world.network.links[writer].fill(slow(50 * MILLISECOND));
    (0..lists).for_each(|list| world.begin(writer, &with_elements(&format!("RPUSH {{k}}{list}"), 0..1000)));
    world.run_to("the anchors", |world| world.stored_records(replicas[0]).0 == lists)?;
    world.network.links[writer].fill(slow(delay));
    Ok((world, writer, replicas[0]))
}

#[test]
fn a_long_read_ends_although_its_root_is_read_from_the_disk_for_each_run() -> Outcome {
    let mut world = World::scripted(Shape { founders: 1, machines: 1, ..three_nodes() });
    world.machines[0].sizes.cache_bytes = 0;
    world.found()?;
    world.push_and_trim(0, 0..1100)?;
    world.restart_all()?;
    world.expect_list(0..1100)
}
