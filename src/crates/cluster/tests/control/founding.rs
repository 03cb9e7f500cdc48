//! The first change of a cluster that several nodes have founded together.

use annulus_cluster::base::ids::NodeId;
use annulus_cluster::control_plane::node::{MapChange, NodeEvent};
use annulus_cluster::placement::ring::Ring;

use super::world::{Data, PARTITIONS, World};

const MS: u64 = 1_000;

/// Three founders that have become Active one after the other, beginning at this time.
fn founded(at_ms: u64) -> World {
    let (mut world, founders) = (World::new(), [1, 2, 3].map(NodeId::new));
    world.data = Some(Data { is_copied: true, replace_after_us: None, old_from: u64::MAX });
    world.is_founding = true;
    for node in 1..=4 {
        world.start(NodeId::new(node), &founders);
    }
    world.run_until(at_ms * MS);
    for node in founders {
        world.operate(node, node, MapChange::Join);
        world.run_until(world.now_us + 100 * MS);
    }
    let ring_at = |world: &World, node| Ring::of(world.control(node).map(), PARTITIONS, 3);
    while founders.iter().any(|node| ring_at(&world, *node).copies() < 3) {
        assert!(world.now_us < (at_ms + 5_000) * MS, "{:#?}", world.said);
        world.run_until(world.now_us + 10 * MS);
    }
    world.is_founding = false;
    for node in founders {
        let ring = ring_at(&world, node);
        world.event(node, NodeEvent::Founded(&ring));
    }
    world
}

#[test]
fn all_founders_delay_the_ring_of_an_early_join_equally() {
    // The founding comes during the nodes' first synchronization, and after it.
    for (founding_ms, join_after_ms) in [(300, 2_500), (6_000, 4_000)] {
        let mut world = founded(founding_ms);
        world.run_until(world.now_us + join_after_ms * MS);
        world.operate(NodeId::new(1), NodeId::new(4), MapChange::Join);
        let joined_us = world.now_us;
        let new_rings = |world: &World| {
            let lines = world.said.iter().filter(|line| line.ends_with("ring of n1 n2 n3 n4"));
            lines.filter(|line| !line.contains("n4:")).count()
        };
        world.run_until(joined_us + 9_900 * MS);
        assert_eq!(new_rings(&world), 0, "{:#?}", world.said);
        world.run_until(joined_us + 10_100 * MS);
        assert_eq!(new_rings(&world), 3, "{:#?}", world.said);
    }
}
