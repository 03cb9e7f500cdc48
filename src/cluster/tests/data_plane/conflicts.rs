//! A blind write learns of the versions that its coordinator lacks (rule S16).

use annulus_object::Dot;

use crate::data_plane::world::{ClientReply, World, WriteOptions};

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

#[test]
fn a_write_that_covers_all_versions_meets_no_conflict() {
    assert_eq!(overwrite_after_missed_write(World::new(3), 2, true).1, []);
}

#[test]
fn no_conflict_is_reported_while_a_member_would_not_understand_it() {
    assert_eq!(overwrite_after_missed_write(World::new(3), 0, false).1, []);
}
