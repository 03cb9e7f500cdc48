//! A cart on the side of a network partition that has none of its replicas.

use super::scripted::{Outcome, three_nodes};
use crate::clock::SECOND;
use crate::nodes::World;
use crate::nodes::shape::Shape;

#[test]
fn a_fallback_removes_an_element_that_only_another_fallback_has() -> Outcome {
    let (mut world, replicas) = World::founded(Shape { founders: 5, machines: 5, ..three_nodes() }, "k")?;
    let others: Vec<usize> = (0..5).filter(|node| !replicas.contains(node)).collect();
    let (adder, remover) = (others[0], others[1]);
    world.script(adder, "DYN.ADMIN KEYSPACE SET k preset cart")?;
    world.run_until(world.now + 5 * SECOND)?;
    others.iter().for_each(|node| world.cut(*node, &replicas));
    world.cut(adder, &[remover]);
    world.run_until(world.now + 10 * SECOND)?;
    assert_eq!(world.script(adder, "SADD k tea")?, ":1");
    world.network.links[adder][remover].cut_until = world.now;
    world.network.links[remover][adder].cut_until = world.now;
    world.run_until(world.now + 30 * SECOND)?;
    assert_eq!(world.try_script(remover, "SREM k tea")?, ":1");
    assert_eq!(world.try_script(adder, "SISMEMBER k tea")?, ":0");
    Ok(())
}
