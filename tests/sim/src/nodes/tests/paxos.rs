//! CASPaxos commands on one key: concurrent with each other, and across a network partition.

use annulus_cluster::base::mutation::{Mutation, switch};

use super::connections::{Client, bulk, integer};
use super::scripted::{cluster, cluster_with};
use crate::clock::{MILLISECOND, SECOND};
use crate::nodes::World;

#[test]
fn locks_and_counters_are_exact_whichever_node_is_asked() {
    // Each key has three replicas among the four nodes.
    let (mut world, clients) = cluster::<4>(1);
    for (node, client) in clients.into_iter().enumerate() {
        let said =
            world.ask(client, "INCR n; INCRBY n 9; GET n; SET n 5; INCR n; GET n; EXPIRE n 100; TTL n; GETDEL n");
        assert_eq!(said, [":1", ":10", &bulk("10"), "+OK", ":6", &bulk("6"), ":1", ":100", &bulk("6")], "{node}");
        let lock = format!("SET lock {node} NX PX 5000; SETNX lock x; GET lock; APPEND s {node}; GETSET old {node}");
        let said = world.ask(client, &lock);
        let is_first = node == 0;
        assert_eq!(said[..3], [if is_first { "+OK" } else { "$-1" }, ":0", &bulk("0")], "{node}");
        assert_eq!(said[3], format!(":{}", node + 1));
        assert_eq!(said[4], if is_first { "$-1".to_owned() } else { bulk(&(node - 1).to_string()) });
    }
    // All at once: each gets another number, and none is left out.
    for client in clients {
        world.say(client, &["INCR all"; 25].join("; "));
    }
    let replies = clients.map(|client| world.receive(client, 25));
    let mut numbers: Vec<usize> = replies.iter().flatten().map(|reply| integer(reply)).collect();
    numbers.sort_unstable();
    assert!(numbers.into_iter().eq(1..=100));
    // A node that is cut off has no majority.
    world.isolate(3);
    let said = world.ask(clients[3], "INCR all; SET all 7; GET all");
    assert!(said[0].starts_with("-NOQUORUM "), "{said:?}");
}

#[test]
fn a_long_pipeline_on_one_key_is_carried_out_whole() {
    let (mut world, clients) = cluster::<4>(2);
    let said = world.race(&clients, |_| ["GET n; EXPIRE n 999; INCR n"; 1000].join(";"));
    assert!(said.contains(&":4000".to_owned()), "{said:?}");
}

#[test]
fn a_session_is_prolonged_where_most_copies_are_away() {
    let (mut world, [client, ..]) = cluster_with::<3>(1, &[("when-cut-off", "serve")]);
    assert_eq!(world.ask(client, "SET session 1 NX EX 50"), ["+OK"]);
    world.isolate(0);
    assert_eq!(world.ask(client, "EXPIRE session 500; TTL session; DEL session"), [":1", ":500", ":1"]);
}

#[test]
#[ignore = "slow"]
fn an_expire_does_not_undo_a_delete_on_the_other_side_of_a_split() {
    let sides = (0..3).flat_map(|reader| [(reader, (0, 1)), (reader, (1, 0))]);
    let histories: [&[&str]; 3] = [&[], &["APPEND session a"], &["SET session bob XX EX 100", "EXPIRE session 200"]];
    for ((reader, (deletes, expires)), history) in sides.flat_map(|sides| histories.map(|history| (sides, history))) {
        let (mut world, clients) = cluster_with::<3>(1, &[("when-cut-off", "serve")]);
        assert_eq!(world.ask(clients[0], "SET session ann EX 100"), ["+OK"]);
        history.iter().for_each(|command| drop(world.ask(clients[0], command)));
        world.isolate(0);
        assert_eq!(world.ask(clients[deletes], "DEL session"), [":1"]);
        assert_eq!(world.ask(clients[expires], "EXPIRE session 500"), [":1"]);
        world.reconnect();
        for node in (0..6).map(|step| (reader + step) % 3) {
            let client = world.client(node, 0);
            assert_eq!(world.ask(client, "DYN.CONSISTENCY R 3; GET session")[1], "$-1", "node {node}, {history:?}");
        }
        assert_eq!(world.ask(clients[reader], "SET session bob NX"), ["+OK"]);
    }
}

#[test]
fn an_expire_on_the_other_side_of_a_split_hides_no_increment() {
    let (mut world, clients) = cluster_with::<3>(1, &[("when-cut-off", "serve")]);
    assert_eq!(world.ask(clients[0], "SET n 1"), ["+OK"]);
    world.isolate(0);
    assert_eq!(world.ask(clients[1], "INCR n"), [":2"]);
    assert_eq!(world.ask(clients[0], "EXPIRE n 500"), [":1"]);
    world.reconnect();
    assert_eq!(world.ask(clients[2], "DYN.CONSISTENCY R 3; GET n")[1], bulk("2"));
}

#[test]
fn an_increment_outlives_a_delete_on_the_other_side_of_a_split() {
    let (mut world, clients) = cluster_with::<3>(1, &[("when-cut-off", "serve")]);
    assert_eq!(world.ask(clients[0], "SET n 1"), ["+OK"]);
    world.isolate(0);
    assert_eq!(world.ask(clients[0], "DEL n"), [":1"]);
    assert_eq!(world.ask(clients[1], "INCR n"), [":2"]);
    assert_eq!(world.ask(clients[1], "EXPIRE n 500"), [":1"]);
    world.reconnect();
    assert_eq!(world.ask(clients[2], "DYN.CONSISTENCY R 3; GET n")[1], bulk("2"));
}

#[test]
fn a_set_that_fails_in_a_transaction_leaves_the_value_to_the_next_command() {
    let (mut world, clients) = cluster::<3>(2);
    for failing in ["SETEX k 0 v", "SET k v EX x", "SET k v EX", "SET k v EX 9223372036854775807", "SET k v WHAT 1"] {
        let said = world.ask(clients[0], &format!("SET k 41; MULTI; {failing}; SET k 7 NX; INCR k; EXEC"));
        assert!(said[5].starts_with("*3 -ERR") && said[5].ends_with(" $-1 :42"), "{failing}: {said:?}");
    }
}

#[test]
fn a_plain_write_does_not_wait_out_a_paxos_round_that_cannot_succeed() {
    let (mut world, clients) = cluster_with::<3>(1, &[("when-cut-off", "serve")]);
    world.isolate(0);
    let mut time_of = |commands: &str| {
        let began = world.now;
        world.say(clients[0], commands);
        world.receive(clients[0], 1);
        world.now - began
    };
    let (alone, before_a_write) = (time_of("INCR k"), time_of("INCR k; SET k 1"));
    assert!(before_a_write * 10 < alone, "{before_a_write} µs, and {alone} where nobody waits");
}

#[test]
fn of_concurrent_restores_of_a_new_key_exactly_one_succeeds() {
    let (mut world, clients) = cluster::<3>(1);
    let payloads = [b"a", b"b", b"c"].map(|element| annulus_rdb::dump(&annulus_rdb::Value::List(vec![element.into()])));
    for (node, payload) in payloads.iter().enumerate() {
        world.say_bytes(clients[node], &[b"RESTORE", b"k", b"0", payload]);
    }
    let replies: Vec<String> = (0..3).flat_map(|node| world.receive(clients[node], 1)).collect();
    assert_eq!(replies.iter().filter(|reply| reply.starts_with("-BUSYKEY")).count(), 2, "{replies:?}");
    let winner = replies.iter().position(|reply| reply == "+OK").unwrap();
    let payload = format!("${} {}", payloads[winner].len(), String::from_utf8_lossy(&payloads[winner]));
    assert_eq!(world.ask(clients[0], "DUMP k"), [payload]);
}

/// Two nodes set a key at about the same time. Returns whether the hidden value ever returns when the shown one expires.
fn hidden_value_returns() -> bool {
    let (mut world, clients) = cluster::<3>(1);
    (0..12).any(|key| {
        let (first, second) = (clients[key % 2], clients[1 - key % 2]);
        world.say(first, &format!("SET {key} lasting"));
        world.run_for(20 * key as u64);
        assert_eq!(world.ask(second, &format!("SET {key} expiring PX 200")), ["+OK"]);
        assert_eq!(world.receive(first, 1), ["+OK"]);
        let before = world.ask_last(second, &format!("GET {key}"));
        world.run_for(200 * MILLISECOND);
        before == bulk("expiring") && world.ask_last(second, &format!("GET {key}")) != "$-1"
    })
}

#[test]
fn a_set_replaces_the_value_that_it_has_met() {
    assert!(!hidden_value_returns());
    let _on = switch(Some(Mutation::ReplacedValueStays));
    assert!(hidden_value_returns());
}

/// A SET follows one from a faster clock, which its node has missed. Returns whether a read ever shows the earlier value.
fn earlier_value_hides_set() -> bool {
    let (mut world, clients) = cluster::<3>(1);
    world.cut(1, &[0]);
    (0..6).any(|key| {
        world.machines[1].clock.jump(world.now, 400);
        assert_eq!(world.ask(clients[1], &format!("SET {key} earlier")), ["+OK"]);
        world.ask(clients[0], &format!("SET {key} later")) == ["+OK"]
            && world.ask_last(clients[2], &format!("GET {key}")) == bulk("earlier")
    })
}

#[test]
fn a_set_replaces_an_earlier_value_with_a_later_timestamp() {
    assert!(!earlier_value_hides_set());
    let _on = switch(Some(Mutation::HiddenSetStays));
    assert!(earlier_value_hides_set());
}

/// Writes `k` with an empty context. `arguments` are the value and its options.
fn add_sibling(world: &mut World, client: Client, arguments: &str) {
    let command = ["DYN.PUT", "k"].into_iter().chain(arguments.split(' ')).chain(["CONTEXT", ""]);
    world.say_bytes(client, &command.map(str::as_bytes).collect::<Vec<_>>());
    assert!(!world.receive(client, 1)[0].starts_with('-'));
    world.run_for(50 * MILLISECOND);
}

/// The values of `k`, the newest first.
fn siblings(world: &mut World, client: Client) -> String {
    world.ask_last(client, "DYN.GET k").split(' ').skip(4).step_by(2).collect::<Vec<_>>().join(" ")
}

/// The proposer of `k` restarts, and so does not know that its last write was committed (rule S18). Returns its client.
fn restart_proposer(world: &mut World) -> Client {
    let proposer = world.replicas_of("k")[0];
    world.crash(proposer, MILLISECOND, false);
    world.heal().unwrap();
    world.run_for(SECOND);
    world.client(proposer, 0)
}

fn siblings_after_failed_setnx(mut world: World) -> String {
    let client = restart_proposer(&mut world);
    assert_eq!(world.ask(client, "SETNX k eggs; GET k"), [":0", &bulk("bread")]);
    siblings(&mut world, client)
}

#[test]
fn a_failed_setnx_keeps_an_older_paxos_sibling() {
    for (bug, expected) in [(None, "bread milk"), (Some(Mutation::RewriteDropsSiblings), "bread")] {
        let _on = switch(bug);
        let (mut world, [client, ..]) = cluster::<3>(1);
        assert_eq!(world.ask(client, "SETNX k milk"), [":1"]);
        add_sibling(&mut world, client, "bread");
        assert_eq!(siblings_after_failed_setnx(world), expected);
    }
}

#[test]
fn a_failed_setnx_keeps_an_older_plain_sibling() {
    let (mut world, clients) = cluster_with::<3>(1, &[("when-cut-off", "serve")]);
    world.isolate(2);
    assert_eq!(world.ask(clients[2], "SET k milk"), ["+OK"]);
    world.run_for(SECOND);
    assert_eq!(world.ask(clients[0], "SETNX k bread"), [":1"]);
    world.mend().unwrap();
    // A read of all replicas repairs them.
    assert!(world.ask_last(clients[0], "DYN.GET k R 3").starts_with("*3 "));
    assert_eq!(siblings_after_failed_setnx(world), "bread milk");
}

/// Sends every form of a new expiry to a key with two siblings. Returns whether all were refused, and the values that are left.
fn change_expiry_beside_siblings<const NODES: usize>() -> (bool, String) {
    let (mut world, clients) = cluster::<NODES>(1);
    let (client, other) = (clients[0], clients[NODES - 1]);
    add_sibling(&mut world, client, "milk");
    // The older sibling is a copy.
    assert_eq!(world.ask(client, "EXPIRE k 100"), [":1"]);
    add_sibling(&mut world, other, "bread EX 100");
    let commands = ["EXPIRE k 200", "PERSIST k", "GETEX k EX 9", "MULTI; INCR other; PEXPIRE k 9000; EXEC"];
    let replies = commands.map(|command| world.ask_last(other, command));
    (replies.iter().all(|reply| reply.contains("-TOOMANYSIBLINGS a new expiry")), siblings(&mut world, client))
}

#[test]
fn a_new_expiry_drops_no_value_of_dyn_put() {
    for change in [change_expiry_beside_siblings::<1>, change_expiry_beside_siblings::<4>] {
        assert_eq!(change(), (true, "bread milk".into()));
        let _on = switch(Some(Mutation::ExpiryDropsSiblings));
        assert_eq!(change(), (false, "bread".into()));
    }
}

/// Each side of a network partition writes `k`, and gives it an expiry. Returns the first word of the reply to a new expiry
/// afterwards, and the values that are left.
fn expiry_after_split(majority_is_first: bool, write: impl Fn(&mut World, Client, &str)) -> [String; 2] {
    let (mut world, clients) = cluster_with::<3>(1, &[("when-cut-off", "serve")]);
    let [proposer, _, cut_off] = world.replicas_of("k")[..] else { panic!("it has three replicas") };
    let sides = if majority_is_first { [proposer, cut_off] } else { [cut_off, proposer] };
    world.isolate(cut_off);
    for (node, value) in sides.into_iter().zip(["milk", "bread"]) {
        write(&mut world, clients[node], value);
        assert_eq!(world.ask(clients[node], "EXPIRE k 500"), [":1"]);
    }
    world.mend().unwrap();
    // A read of all replicas repairs them.
    assert!(world.ask_last(clients[0], "DYN.GET k R 3").starts_with("*3 "));
    let client = restart_proposer(&mut world);
    let reply = world.ask_last(client, "EXPIRE k 900");
    [reply.split(' ').next().unwrap().into(), siblings(&mut world, client)]
}

#[test]
fn a_new_expiry_chooses_among_sets_but_not_among_the_values_of_dyn_put() {
    let set =
        |world: &mut World, client, value: &str| assert_eq!(world.ask(client, &format!("SET k {value}")), ["+OK"]);
    for majority_is_first in [false, true] {
        assert_eq!(expiry_after_split(majority_is_first, set), [":1", "bread"]);
        assert_eq!(expiry_after_split(majority_is_first, add_sibling), ["-TOOMANYSIBLINGS", "bread milk"]);
    }
}

#[test]
fn an_expiry_in_the_past_deletes_all_siblings() {
    let (mut world, [client, ..]) = cluster::<3>(1);
    add_sibling(&mut world, client, "milk");
    add_sibling(&mut world, client, "bread");
    assert_eq!(world.ask(client, "GETEX k PXAT 1; EXISTS k"), [&bulk("bread"), ":0"]);
}

/// Returns the context of the reply.
fn put(world: &mut World, client: Client, value: &str, context: &str) -> String {
    world.say_bytes(client, &["DYN.PUT", "k", value, "CONTEXT", context].map(str::as_bytes));
    world.receive(client, 1)[0].split(' ').nth(1).unwrap().into()
}

fn read_context(world: &mut World, client: Client) -> String {
    world.ask_last(client, "DYN.GET k").split(' ').nth(2).unwrap().into()
}

fn alternate_put_and_expire<const NODES: usize>(cores: u16, flags: &[(&'static str, &str)], expire: &str) {
    let (mut world, clients) = cluster_with::<NODES>(cores, flags);
    let mut context = String::new();
    for value in ["milk", "bread", "eggs"] {
        context = put(&mut world, clients[0], value, &context);
        assert!(world.ask_last(clients[0], expire).ends_with(":1"), "{value}");
        world.run_for(50 * MILLISECOND);
    }
    let context = read_context(&mut world, clients[0]);
    assert!(world.ask_last(clients[0], expire).ends_with(":1"));
    world.run_for(50 * MILLISECOND);
    let context = put(&mut world, clients[0], "tea", &context);
    assert_eq!(siblings(&mut world, clients[0]), "tea");
    assert!(world.ask_last(clients[0], expire).ends_with(":1"));
    world.run_for(50 * MILLISECOND);
    assert_eq!(world.ask_last(clients[0], &format!("DYN.DEL k CONTEXT {context}; EXISTS k")), ":0");
}

#[test]
fn a_context_covers_its_value_after_a_new_expiry() {
    for expire in ["EXPIRE k 100", "MULTI; INCR a; INCR b; INCR c; EXPIRE k 100; EXEC"] {
        alternate_put_and_expire::<1>(1, &[], expire);
        alternate_put_and_expire::<1>(2, &[], expire);
        alternate_put_and_expire::<1>(2, &[("durability", "memory")], expire);
        alternate_put_and_expire::<4>(1, &[], expire);
    }
}

/// How often a value of DYN.PUT is lost, if another one arrives at each moment of a transaction that renews the key's expiry.
fn values_lost_beside(transaction: &str) -> usize {
    let (mut world, clients) = cluster::<3>(1);
    let others = [0, 1, 2].map(|node| world.client(node, 0));
    let mut lost = 0;
    for step in 0..120 {
        let (client, other) = (clients[step % 3], others[step / 3 % 3]);
        world.ask(client, "DEL k");
        add_sibling(&mut world, client, if step % 4 == 0 { "milk" } else { "milk EX 500" });
        if step % 2 == 0 {
            assert_eq!(world.ask(client, "EXPIRE k 600"), [":1"]);
        }
        world.say(client, transaction);
        world.run_for(step as u64 * MILLISECOND / 10);
        add_sibling(&mut world, other, if step % 5 == 0 { "bread" } else { "bread EX 500" });
        world.run_for(SECOND);
        assert_eq!(world.replies(client).len(), transaction.split("; ").count());
        // The next transaction finds what the cleanup has left.
        world.ask(other, "MULTI; GET k; INCR other; EXEC");
        let values = siblings(&mut world, client);
        lost += usize::from(!values.contains("bread") || !values.contains("milk"));
    }
    lost
}

#[test]
#[ignore = "slow"]
fn a_transaction_drops_no_value_of_dyn_put_that_it_has_not_changed() {
    let renewal = "MULTI; EXPIRE k 1000; INCR other; EXEC";
    for transaction in [renewal, "MULTI; INCR other; PERSIST k; EXEC", "MULTI; GET k; INCR other; EXEC"] {
        assert_eq!(values_lost_beside(transaction), 0, "{transaction}");
    }
    let _on = switch(Some(Mutation::RewriteDropsHiddenValue));
    assert!(values_lost_beside(renewal) > 0);
}

#[test]
fn a_context_does_not_cover_the_extension_of_a_value_that_had_expired() {
    let (mut world, [majority, _, cut_off]) = cluster_with::<3>(1, &[("when-cut-off", "serve")]);
    add_sibling(&mut world, majority, "milk EX 4");
    world.isolate(2);
    assert_eq!(world.ask(majority, "EXPIRE k 1000"), [":1"]);
    world.run_for(4 * SECOND);
    assert_eq!(siblings(&mut world, cut_off), "");
    let context = read_context(&mut world, cut_off);
    world.mend().unwrap();
    put(&mut world, majority, "bread", &context);
    assert_eq!(siblings(&mut world, majority), "bread milk");
}

/// Whether a value of DYN.PUT ever stays beside a SET that arrives during a transaction that renews the key's expiry.
fn value_outlives_set() -> bool {
    let (mut world, [client, other, _]) = cluster::<3>(1);
    (0..60).any(|step| {
        world.ask(client, "DEL k");
        add_sibling(&mut world, client, "milk");
        world.say(client, "MULTI; EXPIRE k 1000; INCR other; EXEC");
        world.run_for(step * MILLISECOND / 10);
        assert_eq!(world.ask(other, "SET k bread"), ["+OK"]);
        world.receive(client, 4);
        world.run_for(SECOND);
        siblings(&mut world, client) != "bread"
    })
}

#[test]
#[ignore = "slow"]
fn a_set_during_a_transaction_replaces_a_value_of_dyn_put() {
    assert!(!value_outlives_set());
    let _on = switch(Some(Mutation::ImageOutlivesSet));
    assert!(value_outlives_set());
}

/// A newer sibling expires before an older one whose expiry was renewed. Returns the key's value then, and its siblings later.
fn outlast_newer_sibling<const NODES: usize>() -> [String; 2] {
    let (mut world, clients) = cluster::<NODES>(1);
    let client = clients[0];
    add_sibling(&mut world, client, "milk EX 100");
    assert_eq!(world.ask(client, "EXPIRE k 500"), [":1"]);
    add_sibling(&mut world, client, "bread EX 1");
    world.run_for(SECOND);
    let value = world.ask_last(client, "EXPIRE k 600; GET k");
    world.run_for(30 * SECOND);
    [value, siblings(&mut world, client)]
}

#[test]
#[ignore = "slow"]
fn a_value_of_dyn_put_outlasts_a_newer_sibling_that_expires() {
    let expected = [bulk("milk"), "milk".into()];
    assert_eq!(outlast_newer_sibling::<1>(), expected);
    assert_eq!(outlast_newer_sibling::<3>(), expected);
    let _on = switch(Some(Mutation::ExpiredPutHidesCopy));
    assert_ne!(outlast_newer_sibling::<3>(), expected);
}

/// How often a standalone node loses a value of DYN.PUT, if that and a transaction both read their key from the disk.
fn values_lost_on_a_cold_key() -> usize {
    let (mut world, _) = cluster::<1>(1);
    let is_lost = |step: &i64| {
        let client = world.client(0, 0);
        world.ask(client, "DEL k");
        add_sibling(&mut world, client, "milk");
        let clients = [restart_proposer(&mut world), world.client(0, 0)];
        world.machines[0].slow_disk = (world.now + SECOND, 10 * MILLISECOND);
        let send = |world: &mut World, is_put: bool| match is_put {
            true => world.say_bytes(clients[1], &["DYN.PUT", "k", "bread", "CONTEXT", ""].map(str::as_bytes)),
            false => world.say(clients[0], "MULTI; EXPIRE k 1000; INCR other; EXEC"),
        };
        send(&mut world, *step < 0);
        world.run_for(step.unsigned_abs() * MILLISECOND);
        send(&mut world, *step >= 0);
        world.receive(clients[0], 4);
        assert!(!world.receive(clients[1], 1)[0].starts_with('-'));
        siblings(&mut world, clients[0]) != "bread milk"
    };
    (-12..12).filter(is_lost).count()
}

#[test]
fn a_standalone_transaction_waits_for_a_dyn_put_in_flight() {
    assert_eq!(values_lost_on_a_cold_key(), 0);
    let _on = switch(Some(Mutation::LockIgnoresVersionedWrite));
    assert!(values_lost_on_a_cold_key() > 0);
}

#[test]
fn a_renewed_set_does_not_return_when_the_dyn_put_that_has_seen_it_expires() {
    let (mut world, [client, ..]) = cluster::<3>(1);
    assert_eq!(world.ask(client, "SET k milk"), ["+OK"]);
    let context = read_context(&mut world, client);
    assert_eq!(world.ask(client, "EXPIRE k 500"), [":1"]);
    assert!(!world.ask_last(client, &format!("DYN.PUT k bread CONTEXT {context} EX 1")).starts_with('-'));
    world.run_for(SECOND);
    assert_eq!(world.ask(client, "GET k"), ["$-1"]);
}
