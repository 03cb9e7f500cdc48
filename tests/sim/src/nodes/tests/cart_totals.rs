//! The running totals of exact increments (rule D9).

use annulus_cluster::base::mutation::{Mutation, switch};

use super::connections::bulk;
use super::scripted::cluster;

/// An increment of 10 is never committed, but a removal on the only replica that has stored it sees it. Its node then adds
/// 100 with the other replicas.
fn count_after_doubt() -> String {
    let (mut world, clients) = cluster::<4>(1);
    let replicas = world.replicas_of("cart:1");
    let (first, outsider) = (replicas[0], (0..4).find(|node| !replicas.contains(node)).unwrap());
    let client = clients[outsider];
    world.ask(client, "DYN.ADMIN KEYSPACE SET cart: preset cart");
    assert_eq!(world.ask(client, "HINCRBY cart:1 milk 1"), [":1"]);
    let committed = world.stored_versions(first, "cart:1").siblings;
    world.say(client, "HINCRBY cart:1 milk 10");
    world.run_to("the accept", |world| world.stored_versions(first, "cart:1").siblings != committed).unwrap();
    world.cut(first, &replicas[1..]);
    world.isolate(outsider);
    assert!(world.receive(client, 1)[0].starts_with("-INDOUBT"));
    assert_eq!(world.ask(clients[first], "HGET cart:1 milk; HDEL cart:1 milk"), [&bulk("11"), ":1"]);
    replicas[1..].iter().for_each(|replica| world.mend_link(outsider, *replica));
    world.run_to_true_liveness();
    assert_eq!(world.ask(client, "HINCRBY cart:1 milk 100"), [":101"]);
    world.reconnect();
    world.ask_last(client, "DYN.CONSISTENCY R 3; HGET cart:1 milk")
}

#[test]
#[ignore = "slow"]
fn a_removal_subtracts_no_increment_that_was_never_committed() {
    assert_eq!(count_after_doubt(), bulk("100"));
    let _on = switch(Some(Mutation::ProposerIdKeptAfterDoubt));
    assert_eq!(count_after_doubt(), bulk("90"));
}
