//! Snapshots beside intents (rules TX23 and TX27).

use annulus_cluster::base::mutation::Mutation;

use super::{Fate, assert_catches, prepared};
use crate::clock::MILLISECOND;
use crate::nodes::World;
use crate::nodes::shape::Shape;
use crate::nodes::snapshots::total;
use crate::nodes::tests::scripted::three_nodes;
use crate::nodes::tests::snapshots::lagging_replica;
use crate::nodes::tests::trees::TORN;

/// The keys' replicas take their snapshots before the sweeper comes, and the commit record's replica afterwards.
#[test]
fn a_restore_rolls_back_no_transaction_from_before_the_snapshots() {
    let script = || {
        let (mut world, _) = prepared(Shape { copies: 1, partitions: 16, ..three_nodes() }, "PING");
        let key_on = |node| (0..).map(|it| format!("k{it}")).find(|key| world.replicas_of(key) == [node]).unwrap();
        let [from, to] = [1, 2].map(key_on);
        world.script(0, &format!("SET {from} 1")).unwrap();
        world.orphan_intents(&format!("RENAME {from} {to}"), &[&from, &to], Fate::Committed);
        world.start(0);
        assert!(world.has_intent(2, &to), "the sweeper comes later");
        world.snapshot(2).unwrap();
        world.run_to_cleanup();
        (0..2).for_each(|node| world.verified_snapshot(node).unwrap());
        world.restore_all().unwrap();
        let client = world.client(0, 0);
        assert_eq!(world.ask(client, &format!("GET {from}; GET {to}")), ["$-1", "$1 1"], "the value is lost");
    };
    assert_catches(script, Mutation::SnapshotKeepsIntents, "the value is lost");
}

/// The last snapshot is of a replica that lacks the pages, while one transaction follows the other.
#[test]
#[ignore = "slow"]
fn a_snapshot_adds_the_pages_of_an_intent() {
    let script = || {
        let (mut world, third) = lagging_replica(60, true).unwrap();
        let client = world.client(world.replicas_of("k")[0], 0);
        let mut transact = |world: &mut World| {
            world.say(client, "MULTI; LSET k 0 0; INCR {k}a; EXEC");
            world.receive(client, 4);
            world.run_until(world.now + MILLISECOND / 10)
        };
        transact(&mut world).unwrap();
        let reply = world.take_snapshot(third, &mut transact).unwrap();
        assert!(
            !reply.contains("-ERR") && total(&reply, "unverified_partitions") + total(&reply, "torn_collections") == 0,
            "{reply}"
        );
        world.expect_restored(100).unwrap();
    };
    assert_catches(script, Mutation::SnapshotIgnoresImages, TORN);
}
