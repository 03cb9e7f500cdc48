//! A blind write learns of the versions that its coordinator lacks (rule S16).

use annulus_object::Dot;

use crate::data_plane::world::{ClientReply, START_MS, World, WriteOptions, assert_holds_but_for, node};

/// Node 0 misses a write; then a client of node `through` overwrites the key. Returns the dot of the first write and
/// the conflicts that were reported.
fn overwrite_after_missed_write(mut world: World, through: usize, knows_conflicts: bool) -> (Dot, Vec<Dot>) {
    world.nodes.iter_mut().for_each(|node| node.ring.knows_conflicts = knows_conflicts);
    world.cuts.extend([(1, 0), (2, 0)]);
    let first = world.put(1, b"k", &WriteOptions { value: Some(b"old"), ..WriteOptions::default() });
    world.settle();
    let ClientReply::Written { dot, .. } = world.told[&first] else { panic!("two replicas are enough") };
    world.cuts.clear();
    let second = world.put(through, b"k", &WriteOptions { value: Some(b"new"), ..WriteOptions::default() });
    world.settle();
    assert!(matches!(world.told[&second], ClientReply::Written { .. }));
    (dot, world.conflicts.iter().map(|(_, newest)| *newest).collect())
}

#[test]
fn a_replica_reports_a_version_that_the_coordinator_lacks() {
    let (missed, conflicts) = overwrite_after_missed_write(World::new(3), 0, true);
    assert_eq!(conflicts, [missed]);
}

#[test]
fn the_report_reaches_a_node_that_has_forwarded_the_write() {
    let (missed, conflicts) = overwrite_after_missed_write(World::new(4), 3, true);
    assert_eq!(conflicts, [missed]);
}

/// Nodes 1 and 2 have a write, and node 1 loses its disk. So only node 2, which replies last, can report that write.
fn with_one_copy_left() -> (World, Dot) {
    let mut world = World::new(3);
    world.nodes.iter_mut().for_each(|node| node.ring.knows_conflicts = true);
    world.cuts.extend([(1, 0), (2, 0)]);
    let first = world.put(1, b"k", &WriteOptions { value: Some(b"old"), ..WriteOptions::default() });
    world.settle();
    let ClientReply::Written { dot, .. } = world.told[&first] else { panic!("two replicas are enough") };
    world.replace_disk(1);
    world.cuts.clear();
    (world, dot)
}

#[test]
fn a_write_waits_for_the_complete_replicas_if_a_partial_one_has_replied() {
    let is_reported = |through| {
        let (mut world, missed) = with_one_copy_left();
        let client = world.put(through, b"k", &WriteOptions { value: Some(b"new"), ..WriteOptions::default() });
        world.settle();
        assert!(matches!(world.told[&client], ClientReply::Written { .. }));
        world.conflicts.iter().map(|(_, newest)| *newest).eq([missed])
    };
    for through in [0, 1] {
        assert_holds_but_for(&["partial-replica-proves-overwrite"], || is_reported(through));
    }
}

#[test]
fn a_coordinator_that_has_not_heard_of_a_lost_disk_waits_because_of_the_other_routes() {
    assert_holds_but_for(&["partial-replica-proves-overwrite"], || {
        let (mut world, missed) = with_one_copy_left();
        world.nodes[0].ring.lacking.clear();
        world.nodes[1].ring.fingerprint = 2;
        world.put(0, b"k", &WriteOptions { value: Some(b"new"), ..WriteOptions::default() });
        world.settle();
        world.conflicts.iter().map(|(_, newest)| *newest).eq([missed])
    });
}

#[test]
fn a_write_is_not_refused_for_a_complete_replica_that_does_not_answer() {
    for is_known_down in [true, false] {
        let (mut world, _) = with_one_copy_left();
        world.cuts.extend([(0, 2), (1, 2), (2, 0), (2, 1)]);
        world.set_up(2, !is_known_down);
        let client = world.put(0, b"k", &WriteOptions { value: Some(b"new"), ..WriteOptions::default() });
        world.settle();
        assert_eq!(world.told.contains_key(&client), is_known_down);
        world.wait(600);
        assert!(matches!(world.told[&client], ClientReply::Written { .. }));
    }
}

/// The absent replica may have the only copy of a Paxos write, which would return after the purge (rule E9).
#[test]
fn a_set_beside_a_partial_replica_has_no_purge_time() {
    assert_holds_but_for(&["set-beside-partial-is-purged"], || {
        let (mut world, _) = with_one_copy_left();
        world.set_up(2, false);
        let expires_at_ms = START_MS + 100_000;
        world.put(0, b"k", &WriteOptions { value: Some(b"new"), expires_at_ms, ..WriteOptions::default() });
        world.settle();
        let object = world.owned(0, b"k");
        let set = object.siblings().iter().find(|version| version.expires_at_ms == expires_at_ms);
        set.expect("the SET is stored").ends_at_ms == 0
    });
}

#[test]
fn a_removed_member_of_an_older_version_gets_no_report() {
    // Node 0 coordinates its write, and node 3 forwards it.
    for through in [0, 3] {
        let mut world = World::new(4);
        world.nodes.iter_mut().for_each(|member| member.ring.outdated = Some(node(through)));
        assert_eq!(overwrite_after_missed_write(world, through, true).1, []);
    }
}

#[test]
fn a_write_that_covers_all_versions_meets_no_conflict() {
    assert_eq!(overwrite_after_missed_write(World::new(3), 2, true).1, []);
}

#[test]
fn no_conflict_is_reported_while_a_member_would_not_understand_it() {
    assert_eq!(overwrite_after_missed_write(World::new(3), 0, false).1, []);
}

/// A replica beyond a network partition may extend the value, and the tombstone has to be there when it returns (rule
/// S17). With a purge time it would also pass for a SET that has expired (rule E8).
#[test]
fn a_plain_delete_has_no_purge_time() {
    for expires_at_ms in [START_MS + 100_000_000, START_MS + 1] {
        let mut world = World::new(3);
        world.wait(10);
        world.put(0, b"k", &WriteOptions { value: Some(b"v"), expires_at_ms, ..WriteOptions::default() });
        world.settle();
        // A value that arrives expired is kept as long as a new tombstone (rule X2).
        let value = world.owned(1, b"k").siblings()[0].clone();
        assert_eq!(value.ends_at_ms, expires_at_ms.max(value.dot.clock.unix_ms() - 500));
        world.put(0, b"k", &WriteOptions::default());
        world.settle();
        let tombstone = world.owned(1, b"k").siblings()[0].clone();
        assert_eq!((tombstone.value, tombstone.ends_at_ms), (None, 0));
    }
}

#[test]
fn a_tombstone_that_arrives_drops_the_rewrite_of_its_value() {
    let mut world = World::new(3);
    world.nodes.iter_mut().for_each(|node| node.store.is_in_memory = true);
    let set = world.put(0, b"k", &WriteOptions { value: Some(b"v"), ..WriteOptions::default() });
    world.settle();
    let ClientReply::Written { dot, .. } = world.told[&set] else { panic!("all replicas answer") };
    let context = Some(world.owned(0, b"k").context().clone());
    world.cuts.extend([(1, 0), (2, 0)]);
    let rewrite = WriteOptions { value: Some(b"v"), value_dot: Some(dot), context, ..WriteOptions::default() };
    world.put(1, b"k", &rewrite);
    world.settle();
    world.put(0, b"k", &WriteOptions { value: None, value_dot: None, ..rewrite });
    world.settle();
    for node in [1, 2] {
        let object = world.owned(node, b"k");
        assert!(matches!(object.siblings(), [only] if only.value.is_none()), "node {node}: {object:?}");
    }
}
