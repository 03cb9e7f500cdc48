//! Commands that run on a separate thread for longer than a lease and a deadline.

use annulus::node::telemetry::metrics::Metric;
use annulus_object::mutation::{Mutation, switch};

use super::connections::Client;
use super::scripted::three_nodes;
use crate::clock::SECOND;
use crate::nodes::World;
use crate::nodes::shape::Shape;

/// A cluster in which a command of five arguments takes three seconds, and a client of each replica of the key `k`.
fn cluster() -> (World, [Client; 3]) {
    cluster_with_limit(4)
}

fn cluster_with_limit(arguments_max: usize) -> (World, [Client; 3]) {
    let mut world = World::scripted(three_nodes());
    world.long_commands.arguments_max = Some(arguments_max);
    world.long_commands.fixed_duration = Some(3 * SECOND);
    world.found().unwrap();
    let replicas = world.replicas_of("k");
    let clients = std::array::from_fn(|at| world.client(replicas[at], 0));
    (world, clients)
}

/// The same for a standalone node with one core, and three of its clients.
fn standalone() -> (World, [Client; 3]) {
    let mut world = World::scripted(Shape { founders: 1, machines: 1, ..three_nodes() });
    world.long_commands.arguments_max = Some(4);
    world.long_commands.fixed_duration = Some(3 * SECOND);
    world.machines[0].cores = 1;
    world.start(0);
    world.run_to("the start", |world| world.unsettled(1).is_none()).unwrap();
    let clients = std::array::from_fn(|_| world.client(0, 0));
    (world, clients)
}

fn begin(world: &mut World, client: Client, command: &str) {
    let before = world.count(Metric::LongCommands);
    world.say(client, command);
    world.run_to_count(Metric::LongCommands, before).unwrap();
}

#[test]
fn a_long_command_runs_once_and_only_writers_of_its_key_wait() {
    let (mut world, clients) = cluster();
    for at in 0..3 {
        let (long, writer, reader) = (clients[at], clients[(at + 1) % 3], clients[(at + 2) % 3]);
        begin(&mut world, long, "RPUSH k a b c");
        world.say(writer, "RPUSH k d");
        assert_eq!(world.ask(reader, "INCR other; LLEN k"), [format!(":{}", at + 1), format!(":{}", 4 * at)]);
        assert_eq!(world.receive(long, 1), [format!(":{}", 4 * at + 3)]);
        assert_eq!(world.receive(writer, 1), [format!(":{}", 4 * at + 4)]);
    }
    assert_eq!(world.count(Metric::LongCommands), 3);
}

#[test]
fn a_command_that_combines_large_keys_runs_on_the_thread() {
    let (mut world, clients) = cluster_with_limit(20);
    world.ask(clients[0], &format!("SADD large a{0} b{0}; SADD small a", "x".repeat(200)));
    // The lowered limit does not apply to transactions.
    world.ask(clients[1], "CONFIG SET transactions per-key");
    let commands = "SUNIONSTORE k large small; SINTERCARD 2 k large";
    assert_eq!(world.ask(clients[1], commands), [":3", ":2"]);
    assert_eq!(world.ask(clients[1], "SUNIONSTORE k small; SINTERCARD 2 k small"), [":1", ":1"]);
    assert_eq!(world.count(Metric::LongCommands), 2);
}

#[test]
fn long_commands_of_several_keys_take_turns() {
    let (mut world, clients) = cluster();
    assert_eq!(world.ask(clients[1], "RPUSH k a b c; RPUSH l a b c d; LLEN l"), [":3", ":4", ":4"]);
}

#[test]
fn a_long_command_brings_back_no_value_that_has_expired_meanwhile() {
    let length = |bug| {
        let (_on, (mut world, clients)) = (switch(bug), cluster());
        world.ask(clients[0], "RPUSH k old; PEXPIRE k 1000");
        // After this extension, the next one takes a single round.
        world.ask(clients[0], "PEXPIRE k 1500");
        begin(&mut world, clients[0], "MULTI; RPUSH k new; PERSIST k; EXEC");
        world.run_to("the expiry", |world| world.ask(clients[1], "EXISTS k") == [":0"]).unwrap();
        world.receive(clients[0], 4);
        world.ask_last(clients[0], "LLEN k")
    };
    assert_eq!(length(None), ":1");
    assert_eq!(length(Some(Mutation::LongCommandRevivesValue)), ":2");
}

#[test]
fn a_long_command_whose_value_always_expires_first_is_refused() {
    let (mut world, clients) = cluster();
    world.ask(clients[1], "PSETEX k 1000 v");
    world.say(clients[0], "EVAL return(1) 1 k argument");
    let mut replies = Vec::new();
    let has_replied = |world: &mut World| {
        world.ask(clients[1], "PSETEX k 1000 v");
        replies = world.replies(clients[0]);
        !replies.is_empty()
    };
    world.run_to("the reply", has_replied).unwrap();
    assert!(replies[0].starts_with("-BUSY the key keeps expiring"), "{replies:?}");
}

#[test]
fn a_long_script_does_not_run_again_for_each_page() {
    let (mut world, clients) = cluster();
    world.long_commands.fixed_duration = Some(1);
    world.ask(clients[0], &format!("RPUSH k{}", " 1".repeat(1000)));
    world.run_to_count(Metric::Checkpoints, 0).unwrap();
    world.ask(clients[0], "RPUSH k 1");
    let script = b"local sum = 0 for at = 0, 1000 do sum = sum + redis.call('lindex', KEYS[1], at) end return sum";
    world.say_bytes(clients[1], &[b"EVAL", script, b"1", b"k", b"argument"]);
    assert_eq!(world.receive(clients[1], 1), [":1001"]);
    world.ask(clients[1], "PING");
    let (runs, pages) = (world.count(Metric::LongCommands), world.count(Metric::PagesWritten));
    assert!(pages > 100 && (3..40).contains(&runs), "{runs} runs for {pages} pages");
}

#[test]
fn a_script_moves_to_the_thread_and_ends_at_its_time_limit() {
    let (mut world, clients) = cluster();
    world.ask(clients[1], "CONFIG SET busy-reply-threshold 80");
    for (before, command) in (0..).zip(["EVAL @ 0", "EVAL @ 1 k", "EVAL_RO @ 1 k"]) {
        begin(&mut world, clients[1], &command.replace('@', "repeat(type)(1)until(false)"));
        assert!(world.receive(clients[1], 1)[0].starts_with("-BUSY The script"), "{command}");
        assert_eq!(world.count(Metric::LongCommands), before + 1, "{command}");
    }
}

#[test]
#[ignore = "slow"]
fn a_short_script_or_a_transaction_does_not_run_again_for_each_page() {
    let (mut world, replicas) = World::founded(Shape { founders: 5, machines: 5, ..three_nodes() }, "k").unwrap();
    let clients: [Client; 5] = std::array::from_fn(|node| world.client(node, 0));
    for first in (0..1000).step_by(50) {
        let members: String = (first..first + 50).map(|number| format!(" {number} m{number}")).collect();
        assert_eq!(world.ask_last(clients[replicas[0]], &format!("ZADD k{members}")), ":50");
    }
    let script = "EVAL repeat(type)(1)until(redis.call('zpopmin',KEYS[1])[1]=='m399') 1 k".to_owned();
    let transaction = format!("MULTI; {}EXEC", "ZPOPMAX k; ".repeat(400));
    // Neither of these nodes has any page.
    for (node, commands) in (0..5).filter(|node| !replicas.contains(node)).zip([script, transaction]) {
        let root_rounds = |world: &mut World| {
            world.run_for(3 * SECOND);
            world.count(Metric::Claims) - world.count(Metric::PagesWritten) - world.count(Metric::PagesFreed)
        };
        let before = root_rounds(&mut world);
        world.ask(clients[node], &commands);
        let rounds = root_rounds(&mut world) - before;
        assert!((10..100).contains(&rounds), "{rounds} rounds");
    }
    assert_eq!(world.ask_last(clients[0], "ZCARD k"), ":200");
}

#[test]
fn scripts_that_are_long_only_together_move_to_the_thread() {
    let (mut world, clients) = cluster_with_limit(usize::MAX);
    world.ask(clients[0], "CONFIG SET busy-reply-threshold 20");
    let endless = "EVAL repeat(type)(1)until(false) 1 k; ".repeat(6);
    begin(&mut world, clients[0], &format!("MULTI; {endless}EXEC"));
    assert_eq!(world.receive(clients[0], 8)[7].matches("-BUSY The script").count(), 6);
}

#[test]
fn a_standalone_node_serves_other_keys_beside_a_long_command() {
    let (mut world, [long, same_key, other]) = standalone();
    begin(&mut world, long, "RPUSH k a b c; LLEN k");
    world.say(same_key, "RPUSH k d");
    assert_eq!(world.ask(other, "INCR other; DBSIZE; KEYS *"), [":1", ":1", "*1 $5 other"]);
    assert_eq!((world.replies(long), world.replies(same_key)), (vec![], vec![]));
    assert_eq!(world.receive(long, 2), [":3", ":3"]);
    assert_eq!(world.receive(same_key, 1), [":4"]);
    assert_eq!(world.count(Metric::LongCommands), 1);
}

#[test]
fn a_command_that_reads_much_of_a_tree_moves_to_the_thread() {
    for (mut world, [client, ..]) in [standalone(), cluster()] {
        for member in 0..100 {
            world.ask(client, &format!("ZADD k {member} member{member}"));
        }
        assert_eq!(world.ask(client, "ZSCORE k member7; ZCARD k"), ["$1 7", ":100"]);
        assert_eq!(world.count(Metric::LongCommands), 0);
        for command in ["DUMP k", "SORT k ALPHA", "ZRANDMEMBER k 50", "ZPOPMIN k 50"] {
            let before = world.count(Metric::LongCommands);
            let reply = world.ask_last(client, command);
            assert!(!reply.starts_with('-') && world.count(Metric::LongCommands) > before, "{command}: {reply}");
        }
        assert_eq!(world.ask(client, "ZRANGE k 0 0; ZCARD k"), ["*1 $8 member50", ":50"]);
    }
}

#[test]
fn a_standalone_long_command_brings_back_no_value_that_has_gone_meanwhile() {
    let length = |removal: &str| {
        let (mut world, [long, other, _]) = standalone();
        world.ask(long, "RPUSH k old; PEXPIRE k 1000");
        begin(&mut world, long, "MULTI; RPUSH k new; PERSIST k; EXEC");
        world.ask(other, removal);
        world.run_to("the removal", |world| world.ask(other, "KEYS *") == ["*0"]).unwrap();
        world.receive(long, 4);
        world.ask_last(long, "LLEN k")
    };
    assert_eq!(["PING", "FLUSHALL"].map(length), [":1"; 2]);
    let _on = annulus::deliberate_bug("long-command-misses-change").unwrap().switch_on();
    assert_eq!(["PING", "FLUSHALL"].map(length), [":2"; 2]);
}
