//! The ring balances the cores of a new cluster, and an operator can change their number.

use annulus_cluster::placement::route::Routes;
use annulus_object::core_among;

use super::connections::bulk;
use super::forwarded_sets::assert_catches;
use super::scripted::cluster;
use crate::checkers::Promise;
use crate::clock::SECOND;
use crate::nodes::World;
use crate::nodes::machine::node_id;

const NODES: usize = 5;
const CORES: u16 = 3;
const PARTITIONS: u16 = 64;
const KEYS: usize = 100;

/// The largest difference between two ranges of one node, if each node's partitions are divided into so many ranges.
fn widest_gap(world: &World, ranges: u16) -> usize {
    let view = world.machines[0].serving().unwrap().view.get();
    let gap = |node| {
        let mut counts = vec![0; ranges.into()];
        for partition in (0..PARTITIONS).filter(|partition| view.routes.owners(*partition).contains(&node_id(node))) {
            counts[usize::from(core_among(partition, PARTITIONS.into(), ranges))] += 1;
        }
        counts.iter().max().unwrap() - counts.iter().min().unwrap()
    };
    (0..NODES).map(gap).max().unwrap()
}

#[test]
fn founders_balance_their_cores() {
    let (mut world, clients) = cluster::<NODES>(CORES);
    assert!(widest_gap(&world, CORES) <= 2);
    for client in clients {
        assert!(world.ask_last(client, "DYN.ADMIN RING-CORES").contains("ring_cores :3 "));
    }
}

#[test]
#[ignore = "slow"]
fn a_change_moves_the_replicas_and_keeps_every_key() {
    let execution = || {
        let (mut world, clients) = cluster::<NODES>(CORES);
        for key in 0..KEYS {
            assert_eq!(world.ask_last(clients[key % NODES], &format!("SET key:{key} {key}")), "+OK");
        }
        assert_eq!(world.ask_last(clients[1], "DYN.ADMIN RING-CORES 16"), "+OK");
        world.run_for(SECOND);
        world.wait(Promise::Convergence, |world| world.unsettled(NODES)).unwrap();
        for key in 0..KEYS {
            assert_eq!(world.ask_last(clients[0], &format!("GET key:{key}")), bulk(&key.to_string()));
        }
        format!("balanced: {}", widest_gap(&world, 16) <= 1)
    };
    assert_catches("ring-cores-change-no-ring", execution, "balanced: true", "balanced: false");
}

#[test]
fn a_change_needs_a_valid_number_and_all_members() {
    let (mut world, clients) = cluster::<NODES>(CORES);
    for bad in ["0", "65", "-1", "many"] {
        let reply = world.ask_last(clients[0], &format!("DYN.ADMIN RING-CORES {bad}"));
        assert_eq!(reply, "-ERR ring-cores is a number from 1 to 64");
    }
    world.isolate(4);
    assert!(world.ask_last(clients[0], "DYN.ADMIN RING-CORES 2").contains("does not answer"));
}
