//! One node grows to three.

use annulus_cluster::placement::route::Routes;

use super::scripted::{LASTING, Outcome, three_nodes};
use crate::Options;
use crate::clock::{MILLISECOND, SECOND};
use crate::nodes::World;
use crate::nodes::shape::Shape;

#[test]
fn a_queue_is_served_while_the_new_replicas_are_partial() -> Outcome {
    let mut world = World::scripted(Shape { founders: 1, duration: SECOND, ..three_nodes() });
    world.begin_first_join()?;
    // Slow disks prolong the bootstrap.
    world.machines[1..].iter_mut().for_each(|machine| machine.slow_disk = (LASTING, 20 * MILLISECOND));
    let (client, deadline) = (world.client(0, 0), world.now + 30 * SECOND);
    let complete_replicas = |world: &World| {
        let view = world.node(0).view.get();
        // A new replica is partial in the partition that has the data for the longest.
        (0..4).map(|partition| (view.routes.standing(partition).whole.count_ones(), view.copies)).min().unwrap()
    };
    let (mut length, mut unanimous) = (0, 0);
    while complete_replicas(&world) != (3, 3) {
        assert!(world.now < deadline, "the bootstrap does not end");
        let before = complete_replicas(&world);
        world.say(client, "RPUSH k 1 2 3");
        length += 3;
        assert_eq!(world.receive(client, 1), [format!(":{length}")]);
        unanimous += usize::from(before == (1, 3) && complete_replicas(&world) == before);
        world.run_for(5 * MILLISECOND);
    }
    assert!(unanimous > 0, "no push has run beside two partial replicas");
    world.mend()?;
    world.isolate(0);
    assert_eq!(world.script(1, "LPOP k 9999")?, format!("*{length}{}", " $1 1 $1 2 $1 3".repeat(length / 3)));
    Ok(())
}

#[test]
fn some_seeds_have_a_first_join_with_faults_and_some_without() {
    let shapes = (1..=400).map(|seed| World::draw_shape(seed, &Options::whole_nodes())).filter(Shape::has_first_join);
    let are_healthy: Vec<bool> = shapes.map(|shape| shape.kinds.is_empty()).collect();
    assert!(are_healthy.contains(&true) && are_healthy.contains(&false), "{are_healthy:?}");
}
