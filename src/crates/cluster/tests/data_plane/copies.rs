//! A request whose quorum was chosen for three replicas meets routes with four (rule N3).

use crate::data_plane::world::{ClientReply, World, WriteOptions, node};

const VALUE: Option<&[u8]> = Some(b"v");

/// Makes the fourth node a replica, which the ring ranks second. Clients still ask for N = 3 and majorities of two.
fn raise(world: &mut World) {
    for ring in world.nodes.iter_mut().map(|node| &mut node.ring) {
        (ring.owners, ring.fallbacks) = ([0, 3, 1, 2].map(node).to_vec(), Vec::new());
        (ring.fingerprint, ring.is_resized) = (2, true);
    }
}

#[test]
fn two_of_four_replicas_are_no_majority() {
    for (unreachable, succeeds) in [(&[1][..], true), (&[1, 2], false)] {
        let mut world = World::new(4);
        raise(&mut world);
        world.quorum.pr = 2;
        world.cuts.extend(unreachable.iter().map(|other| (0, *other)));
        let write = world.put(0, b"w", &WriteOptions { value: VALUE, ..WriteOptions::default() });
        let (read, round) = (world.get(0, b"r", None), world.prepare(0, b"p"));
        world.wait(1_100);
        assert_eq!(matches!(world.told[&write], ClientReply::Written { .. }), succeeds);
        assert_eq!(matches!(world.told[&read], ClientReply::Found { .. }), succeeds);
        assert_eq!(matches!(world.told[&round], ClientReply::Found { .. }), succeeds);
    }
}

#[test]
fn a_write_in_flight_needs_the_new_majority() {
    for is_third_reachable in [true, false] {
        let mut world = World::new(4);
        world.cuts.insert((0, 3));
        world.cuts.extend((!is_third_reachable).then_some((0, 2)));
        let write = world.put(0, b"k", &WriteOptions { value: VALUE, ..WriteOptions::default() });
        raise(&mut world);
        world.wait(1_100);
        assert_eq!(matches!(world.told[&write], ClientReply::Written { .. }), is_third_reachable);
    }
}
