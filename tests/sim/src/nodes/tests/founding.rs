//! The first commands of a new cluster.

use super::scripted::{Outcome, three_nodes};
use crate::Options;
use crate::clock::MILLISECOND;
use crate::nodes::World;
use annulus_cluster::placement::route::Routes;

#[test]
fn all_acceptors_are_known_as_soon_as_the_cluster_is_founded() -> Outcome {
    for seed in 1..=8 {
        let mut world = World::with_shape(seed, three_nodes(), &Options::whole_nodes());
        let view = |world: &World, node: usize| world.machines[node].serving().map(|node| node.view.get());
        (0..3).for_each(|node| world.start(node));
        world.run_to("a ring", |world| (0..3).all(|node| view(world, node).is_some_and(|view| view.has_owners())))?;
        // The control plane gathers replica states for up to 250 ms.
        world.run_until(world.now + 300 * MILLISECOND)?;
        let states = [0, 1, 2].map(|node| view(&world, node).expect("it serves").routes.standing(0));
        assert!(states.iter().all(|state| state.whole == 0b111 && state.mark == states[0].mark), "seed {seed}");
        for node in 0..3 {
            assert_eq!(world.try_script(node, "INCR k")?, format!(":{}", node + 1), "seed {seed}");
        }
    }
    Ok(())
}
