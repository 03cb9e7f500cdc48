//! The order of transactions within a connection, scripts that become transactions, and the per-key mode.

use annulus::node::telemetry::metrics::Metric;
use annulus_object::mutation::{Mutation, switch};

use super::connections::array;
use super::scripted::{cluster, cluster_with, three_nodes};
use crate::clock::{MILLISECOND, SECOND};
use crate::nodes::World;

/// It needs a transaction if its argument is not its key.
const PUSH_BOTH: &str = "EVAL return{redis.call('rpush',KEYS[1],'s'),redis.call('rpush',ARGV[1],'s')} 1";

/// Whether a script that first touches another key in the middle of a pipeline keeps its place, from each core.
fn keeps_its_place(world: &mut World) -> bool {
    let scripts = [format!("{PUSH_BOTH} k other"), format!("MULTI; LLEN k; {PUSH_BOTH} k other; EXEC")];
    (0..world.machines[0].cores).all(|core| {
        let client = world.client(0, core);
        scripts.iter().all(|script| {
            world.ask(client, &format!("SELECT {core}; SCRIPT FLUSH; {PUSH_BOTH} k k; DEL k other"));
            let pipeline = format!("RPUSH k a; RPUSH k b; {script}; RPUSH k c; {script}; RPUSH k d; LRANGE k 0 -1");
            let list = world.ask_last(client, &pipeline);
            assert_eq!(world.ask(client, "LLEN other"), [":2"]);
            list == array(&["a", "b", "s", "c", "s", "d"])
        })
    })
}

#[test]
#[ignore = "slow"]
fn an_escalated_script_keeps_its_place_on_its_declared_key() {
    assert!(keeps_its_place(&mut cluster::<1>(2).0));
    let (mut world, _) = cluster::<3>(2);
    assert!(keeps_its_place(&mut world));
    let _switched = switch(Some(Mutation::ScriptOvertaken));
    assert!(!keeps_its_place(&mut world));
}

#[test]
fn a_script_is_escalated_from_the_thread() {
    let mut world = World::scripted(three_nodes());
    world.long_commands.arguments_max = Some(4);
    world.long_commands.fixed_duration = Some(MILLISECOND);
    world.found().unwrap();
    assert!(keeps_its_place(&mut world));
    assert!(world.count(Metric::LongCommands) > 0);
}

fn pipeline_is_ordered<const NODES: usize>() -> bool {
    let (mut world, clients) = cluster::<NODES>(2);
    let moves =
        "RPUSH a x; RPOPLPUSH a b; RENAME b c; MULTI; RPOPLPUSH c d; EXEC; BRPOPLPUSH d e 1; RENAME e f; LPOP f";
    let first_run = format!("RPUSH o a; {PUSH_BOTH} k o; RPUSH o b; LRANGE o 0 -1");
    world.ask_last(clients[0], moves) == "$1 x" && world.ask_last(clients[0], &first_run) == array(&["a", "s", "b"])
}

#[test]
#[ignore = "slow"]
fn transactions_keep_their_order_with_the_other_commands_of_a_connection() {
    assert!(pipeline_is_ordered::<1>() && pipeline_is_ordered::<3>());
    let _switched = switch(Some(Mutation::TransactionUnordered));
    assert!(!pipeline_is_ordered::<3>());
}

#[test]
fn concurrent_first_runs_and_keyless_scripts_keep_their_order() {
    let (mut world, [first, ..]) = cluster::<3>(1);
    let second = world.client(0, 0);
    for (client, list) in [(first, "x"), (second, "y")] {
        world.say(client, &format!("{PUSH_BOTH} k {list}; RPUSH {list} b"));
    }
    for client in [first, second] {
        assert_eq!(world.receive(client, 2)[1], ":2");
    }
    let push = "EVAL return(ARGV[1])and(redis.call('rpush',ARGV[1],'s')) 0";
    assert_eq!(world.ask_last(first, &format!("{push}; {push} z; RPUSH z b")), ":2");
}

#[test]
fn the_messages_of_scripts_keep_their_order_on_all_nodes() {
    let (mut world, subscribers) = cluster::<3>(2);
    world.race(&subscribers, |_| "SUBSCRIBE news".to_owned());
    let publish = "EVAL redis.call('publish','news',ARGV[1])";
    let pipeline = format!(
        "SCRIPT FLUSH; PUBLISH news 0; {publish} 1 a 1; {publish} 2 a b 2; {publish} 2 c d 3; PUBLISH news 4; \
         MULTI; {publish} 0 5; PUBLISH news 6; {publish} 1 a 7; EXEC; SCRIPT FLUSH; {publish} 0 8; PUBLISH news 9"
    );
    let expected: Vec<_> = (0..10).map(|number| array(&["message", "news", &number.to_string()])).collect();
    for core in 0..2 {
        let publisher = world.client(0, core);
        world.ask(publisher, &pipeline);
        for subscriber in subscribers {
            assert_eq!(world.receive(subscriber, 10), expected);
        }
    }
}

#[test]
#[ignore = "slow"]
fn a_script_lists_the_keys_of_all_cores_and_nodes() {
    for mut world in [cluster::<1>(2).0, cluster::<4>(2).0] {
        let client = world.client(0, 0);
        world.ask(client, "SET k0 0; SELECT 2; MSET k1 1 k2 2 k3 3 k4 4 k5 5 other 6");
        let count = "EVAL return#redis.call('keys','k*') 1 k1";
        assert_eq!(world.ask(client, &format!("{count}; RENAME other k6; {count}")), [":5", "+OK", ":6"]);
    }
}

#[test]
#[ignore = "slow"]
fn without_a_majority_a_multi_is_refused_whole_unless_it_only_reads_and_sets() {
    let (mut world, [client, ..]) = cluster_with::<3>(1, &[("when-cut-off", "serve")]);
    let watcher = world.client(0, 0);
    world.ask(watcher, "SADD s x; SADD t x; WATCH s");
    world.isolate(0);
    let said = world.ask_last(watcher, "MULTI; SET a 3; EXEC");
    assert!(said.starts_with("-NOQUORUM "), "{said}");
    let began = world.now;
    assert_eq!(world.ask_last(client, "MULTI; SET a 1; MSET b 1 c 1; GET s2; EXEC"), "*3 +OK +OK $-1");
    assert!(world.now - began < SECOND / 2, "it does not wait for a majority");
    assert_eq!(world.ask(client, "SINTER s t"), ["*1 $1 x"]);
    assert_eq!(world.count(Metric::TransactionFallbacks), 2);
    let said = world.ask(client, "DYN.CONSISTENCY TRANSACTIONS per-key; MULTI; SET a 2; INCR n; EXEC; RESET");
    assert!(said[4].starts_with("*2 +OK -NOQUORUM "), "{said:?}");
    for refused in [
        "MULTI; SET a 3; INCR n; EXEC",
        "MULTI; SET a 3; SET b 3; EXPIRE b 999; EXEC",
        "MULTI; DEL a; DEL b; EXEC",
        "MULTI; INCR n; PUBLISH news 1; EXEC",
        "MULTI; DECR a; INCR n; EXEC",
        "MULTI; SET a 3; RENAME b c; EXEC",
        "CONFIG SET transactions strict; MSET a 3 b 3",
    ] {
        assert!(world.ask_last(client, refused).starts_with("-NOQUORUM "), "{refused}");
    }
    assert_eq!(world.ask(client, "GET a"), ["$1 2"]);
}

/// The reply to an EXEC whose coordinator is cut off after this time.
fn exec_cut_off_after(delay: u64) -> String {
    let (mut world, [client, ..]) = cluster::<3>(1);
    world.say(client, "MULTI; INCR a; INCR b; EXEC");
    world.run_for(delay);
    world.cut(0, &[1, 2]);
    world.receive(client, 4).remove(3)
}

#[test]
#[ignore = "slow"]
fn a_commit_in_doubt_is_not_repeated_key_by_key() {
    // A binary search for the moment between the intents and the commit.
    let (mut early, mut late) = (0, SECOND / 32);
    let in_doubt = loop {
        assert!(early + 1 < late, "no cut leaves the commit in doubt");
        let delay = u64::midpoint(early, late);
        match exec_cut_off_after(delay) {
            reply if reply.starts_with("-INDOUBT ") => break delay,
            reply if reply == "*2 :1 :1" => late = delay,
            _ => early = delay,
        }
    };
    let _switched = switch(Some(Mutation::PerKeyAfterDoubt));
    assert!(exec_cut_off_after(in_doubt).starts_with("*2 -NOQUORUM "), "the reply claims that nothing was changed");
}

#[test]
#[ignore = "slow"]
fn a_pipelined_multi_beyond_a_limit_runs_key_by_key_in_its_place() {
    let order = || {
        let (mut world, [client]) = cluster::<1>(2);
        assert_eq!(world.ask(client, "SETRANGE a 50000 x; SETRANGE b 50000 x"), [":50001"; 2]);
        let small = |element: &str| format!("MULTI; RPUSH log {element}; INCR n; EXEC");
        let large = format!("MULTI; {}RPUSH log 2; EXEC", "GET a; GET b; ".repeat(1400));
        let pipeline = format!("CLIENT REPLY OFF; {}; {large}; {}; CLIENT REPLY ON", small("1"), small("3"));
        world.say(client, &pipeline);
        world.receive(client, 1);
        let order = world.ask_last(client, "LRANGE log 0 -1");
        assert_eq!(world.count(Metric::TransactionFallbacks), 1);
        order
    };
    assert_eq!(order(), array(&["1", "2", "3"]));
    let _switched = switch(Some(Mutation::FallbackOvertaken));
    assert_eq!(order(), array(&["1", "3", "2"]));
}

#[test]
fn woken_moves_of_a_standalone_node_precede_the_next_command_of_the_pushing_client() {
    let (mut world, [pusher]) = cluster::<1>(1);
    for command in ["BRPOPLPUSH a b 0", "BRPOPLPUSH b c 0"] {
        let (mover, blocked) = (world.client(0, 0), world.count(Metric::ClientsBlocked));
        world.say(mover, command);
        world.run_to_count(Metric::ClientsBlocked, blocked).unwrap();
    }
    assert_eq!(world.ask(pusher, "SET a text; DEL a"), ["+OK", ":1"]);
    for (command, reply) in [("RPUSH a x", ":1"), ("LLEN a", ":0"), ("LLEN b", ":0"), ("LLEN c", ":1")] {
        world.say(pusher, command);
        assert_eq!(world.receive(pusher, 1), [reply], "{command}");
    }
}

fn assert_listings_keep_their_place<const NODES: usize>(mode: &str) {
    let (mut world, clients) = cluster_with::<NODES>(2, &[("transactions", mode)]);
    let client = clients[0];
    world.ask(client, "SET c 1; SELECT 1; SET other 1; SELECT 0");
    let said = world.ask_last(client, "MULTI; KEYS *; DBSIZE; DEL c d; KEYS *; EXEC");
    assert_eq!(said, format!("*4 {} :1 :1 *0", array(&["c"])));
    let said = world.ask(client, "SET c 1; MULTI; SCAN x; KEYS *; SELECT 1; RANDOMKEY; DEL other; EXEC; SELECT 0");
    assert_eq!(said[7], format!("*5 -ERR invalid cursor {} +OK $5 other :1", array(&["c"])));
    let said = world.ask(client, "WATCH c; SET c 2; MULTI; DBSIZE; DEL c; EXEC; MULTI; KEYS *; INCR c; EXEC");
    assert_eq!([&said[5], &said[9]], ["*-1", &format!("*2 {} :3", array(&["c"]))]);
    let said = world.ask(client, "MULTI; SET d 1; DBSIZE; DEL c; EXEC; EXISTS c d");
    assert!(said[3].contains("between two writes") && said[4].starts_with("-EXECABORT "), "{said:?}");
    assert_eq!(said[5], ":1");
    for (listings, reply) in [(16, "*17 "), (17, "-EXECABORT ")] {
        let said = world.ask_last(client, &format!("MULTI; {}SET d 1; EXEC", "DBSIZE; ".repeat(listings)));
        assert!(said.starts_with(reply), "{said}");
    }
}

#[test]
#[ignore = "slow"]
fn a_listing_in_a_multi_sees_no_later_write() {
    for mode in ["auto", "per-key"] {
        assert_listings_keep_their_place::<1>(mode);
        assert_listings_keep_their_place::<3>(mode);
    }
}
