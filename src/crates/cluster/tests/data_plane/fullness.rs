//! Reports of full nodes.

use annulus_cluster::data_plane::effect::Failure;
use annulus_object::Fullness;

use crate::data_plane::world::{ClientReply, World, WriteOptions};

fn write(world: &mut World) -> ClientReply {
    let write = world.put(0, b"k", &WriteOptions { value: Some(b"v"), ..WriteOptions::default() });
    world.wait(40);
    world.told[&write].clone()
}

#[test]
fn a_node_with_room_again_repeats_a_lost_report() {
    let mut world = World::new(3);
    world.nodes.iter_mut().for_each(|node| node.ring.members.clone_from(&node.ring.owners));
    (1..3).for_each(|node| world.nodes[node].store.fullness = Some(Fullness::Disk));
    world.wait(40);
    assert_eq!(write(&mut world), ClientReply::Failed(Failure::DiskFull));

    (1..3).for_each(|node| world.nodes[node].store.fullness = None);
    world.tick(20);
    world.packets.clear();
    assert_eq!(write(&mut world), ClientReply::Failed(Failure::DiskFull), "the report is lost");
    world.wait(300);
    assert!(matches!(write(&mut world), ClientReply::Written { .. }));
}
