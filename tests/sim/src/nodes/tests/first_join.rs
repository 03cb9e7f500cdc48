//! One node grows to three.

use annulus_cluster::placement::route::Routes;

use super::scripted::{Outcome, three_nodes};
use crate::Options;
use crate::nodes::World;
use crate::nodes::shape::Shape;

#[test]
fn a_queue_is_served_while_the_new_replicas_are_partial() -> Outcome {
    let mut world = World::scripted(Shape { founders: 1, ..three_nodes() });
    world.found()?;
    let push = format!("RPUSH k{}", " 1 2".repeat(10));
    assert_eq!(world.script(0, &push)?, ":20");
    // The new replicas have to catch up with each other too, so this keeps them partial.
    world.cut(1, &[2]);
    (1..3).for_each(|node| world.ask_to_join(node));
    world.run_to("the joins", |world| world.node(0).view.get().active().count() == 3)?;
    assert_eq!(world.node(0).view.get().copies, 3, "the ring follows a first join at once");
    for length in (40..=100).step_by(20) {
        assert_eq!(world.try_script(0, &push)?, format!(":{length}"));
    }
    assert_eq!(world.try_script(0, "INCR n")?, ":1");
    let view = world.node(0).view.get();
    assert!((0..4).all(|partition| view.routes.standing(partition).whole.count_ones() == 1));
    world.mend()?;
    world.isolate(0);
    assert_eq!(world.script(1, "LPOP k 999")?, format!("*100{}", " $1 1 $1 2".repeat(50)));
    assert_eq!(world.script(2, "INCR n")?, ":2");
    Ok(())
}

#[test]
fn some_seeds_have_a_first_join_with_faults_and_some_without() {
    let shapes = (1..=400).map(|seed| World::draw_shape(seed, &Options::whole_nodes())).filter(Shape::has_first_join);
    let are_healthy: Vec<bool> = shapes.map(|shape| shape.kinds.is_empty()).collect();
    assert!(are_healthy.contains(&true) && are_healthy.contains(&false), "{are_healthy:?}");
}
