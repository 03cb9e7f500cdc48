//! MONITOR, CLIENT PAUSE, and the statistics that a node's cores share.

use super::scripted::{cluster, cluster_with};

/// Lines of MONITOR without their times, addresses and quotes.
fn commands(lines: &[String]) -> Vec<String> {
    let short = |line: &String| {
        let (origin, command) = line.split_once('[').and_then(|(_, rest)| rest.split_once("] ")).expect(line);
        let origin = if origin.ends_with("lua") { origin } else { &origin[..1] };
        format!("{origin} {}", command.replace('"', ""))
    };
    lines.iter().map(short).collect()
}

#[test]
fn a_monitor_sees_its_nodes_commands_once_in_order_and_without_passwords() {
    let (mut world, [client, elsewhere, _]) = cluster::<3>(2);
    let monitor = world.client(0, 1);
    assert_eq!(world.ask(monitor, "MONITOR"), ["+OK"]);
    world.ask(elsewhere, "SET other 1");
    world.ask(client, "INCR n; SET k é; GET; NOTHING; MULTI; GET no; DISCARD; MULTI; SELECT 2; GET k; EXEC");
    world.ask(client, "ACL SETUSER u >secret; AUTH u secret; HELLO 2 AUTH u secret");
    let expected = "0 INCR n; 0 SET k \\xc3\\xa9; 0 MULTI; 0 DISCARD; 0 MULTI; 2 SELECT 2; 2 GET k; 2 EXEC; \
        2 AUTH (redacted) (redacted); 2 HELLO 2 AUTH (redacted) (redacted)";
    assert_eq!(commands(&world.receive(monitor, 10)).join("; "), expected);
    assert_eq!(world.ask(monitor, "RESET; PING"), ["+RESET", "+PONG"]);
}

#[test]
fn a_monitor_sees_only_the_final_run_of_a_script() {
    let (mut world, clients) = cluster::<3>(2);
    let monitor = world.client(0, 1);
    world.ask(monitor, "MONITOR");
    // The undeclared key and the other nodes make it run several times.
    let script = "EVAL return(redis.call('ECHO',redis.call('INCR',KEYS[1])+redis.call('INCR','b'))) 1 a";
    for client in clients {
        world.say(client, &format!("{script}; {script}; MULTI; {script}; {script}; EXEC"));
    }
    let replies = world.receive(clients[0], 6).join(" ");
    let sums = replies.split(' ').filter(|word| word.parse::<u32>().is_ok());
    let calls: Vec<_> = sums.map(|sum| format!("0 lua INCR a; 0 lua INCR b; 0 lua ECHO {sum}")).collect();
    let [first, second, third, fourth] = &calls[..] else { panic!("{replies}") };
    let expected = format!(
        "0 {script}; {first}; 0 {script}; {second}; 0 MULTI; 0 {script}; 0 {script}; 0 EXEC; {third}; {fourth}"
    );
    assert_eq!(commands(&world.receive(monitor, 18)).join("; "), expected);
}

#[test]
fn a_monitor_above_the_limit_of_subscribers_is_closed() {
    let (mut world, [client]) = cluster::<1>(2);
    let monitor = world.client(0, 1);
    world.say_bytes(client, &[b"CONFIG", b"SET", b"client-output-buffer-limit", b"pubsub 1mb 0 0"]);
    assert_eq!(world.receive(client, 1), ["+OK"]);
    world.ask(monitor, "MONITOR");
    assert!(world.ask_last(client, "CLIENT LIST").contains("flags=O"));
    world.ask(client, &format!("ECHO {}", "é".repeat(140_000)));
    assert!(!world.ask_last(client, "CLIENT LIST").contains("flags=O"));
}

#[test]
fn a_pause_holds_back_the_writes_of_one_nodes_clients() {
    let (mut world, [operator, elsewhere, _]) = cluster::<3>(2);
    let writer = world.client(0, 1);
    assert_eq!(world.ask(operator, "CLIENT PAUSE 600000 WRITE; CLIENT PAUSE 1 WRITE"), ["+OK"; 2]);
    world.say(writer, "GET n; MULTI; INCR n; EXEC; GET n");
    assert_eq!(world.receive(writer, 3), ["$-1", "+OK", "+QUEUED"]);
    assert_eq!(world.ask(elsewhere, "INCR n"), [":1"]);
    assert!(world.ask_last(operator, "INFO clients").contains("blocked_clients:1 "));
    assert_eq!(world.ask(operator, "GET n; CLIENT UNPAUSE"), ["$1 1", "+OK"]);
    assert_eq!(world.receive(writer, 2), ["*1 :2", "$1 2"]);
}

#[test]
fn a_paused_client_that_closes_leaves_with_its_writes() {
    let (mut world, [operator, elsewhere, _]) = cluster::<3>(1);
    world.ask(operator, "CLIENT PAUSE 600000 WRITE");
    // The longer input would stop the receiving that notices the close.
    for value in ["1".to_owned(), "1".repeat(200_000)] {
        let writer = world.client(0, 0);
        world.say(writer, &format!("SET k {value}; SET k {value}"));
        world.close_client(writer);
    }
    world.ask(elsewhere, "SET k 2");
    assert!(world.ask_last(operator, "INFO clients").contains("blocked_clients:0 "));
    world.ask(operator, "CLIENT UNPAUSE");
    assert_eq!(world.ask(operator, "GET k"), ["$1 2"]);
}

#[test]
fn no_amount_of_input_hides_the_close_of_a_paused_client() {
    // The input of all clients may take 4 MiB.
    let (mut world, [operator]) = cluster_with::<1>(1, &[("memory-limit", "16mb"), ("proto-max-bulk-len", "1mb")]);
    let patient = world.client(0, 0);
    world.ask(operator, "CLIENT PAUSE 600000 WRITE");
    world.say(patient, "INCR n");
    for (writes, disconnections) in [(150, 0), (500, 1)] {
        let writer = world.client(0, 0);
        for _ in 0..writes {
            world.say_bytes(writer, &[b"SET", b"k", &[b'v'; 10_000]]);
        }
        world.close_client(writer);
        world.run_for(500_000);
        let info = world.ask_last(operator, "INFO clients stats");
        assert!(info.contains("blocked_clients:1 "), "{info}");
        assert!(info.contains(&format!("query_buffer_limit_disconnections:{disconnections} ")), "{info}");
    }
    world.ask(operator, "CLIENT UNPAUSE");
    assert_eq!(world.receive(patient, 1), [":1"]);
    assert_eq!(world.ask(operator, "EXISTS k"), [":0"]);
}

#[test]
fn a_pause_inside_a_transaction_begins_at_its_end() {
    let (mut world, [client]) = cluster::<1>(2);
    assert_eq!(world.ask_last(client, "MULTI; SET a 1; CLIENT PAUSE 600000 WRITE; SET b 1; EXEC"), "*3 +OK +OK +OK");
    let writer = world.client(0, 1);
    world.say(writer, "SET c 1");
    world.run_for(100_000);
    assert_eq!(world.ask(client, "MGET a b c"), ["*3 $1 1 $1 1 $-1"]);
}

#[test]
fn a_monitor_sees_no_password_behind_a_trace() {
    let (mut world, [client]) = cluster::<1>(1);
    let monitor = world.client(0, 0);
    world.ask(monitor, "MONITOR");
    for command in ["ACL SETUSER u >secret", "CONFIG SET requirepass secret", "MIGRATE AUTH2 u secret", "AUTH secret"] {
        world.ask(client, &format!("DYN.TRACE {command}"));
        assert!(!world.receive(monitor, 1).concat().contains("secret"), "{command}");
    }
    world.ask(client, "DYN.TRACE SET auth v");
    assert_eq!(commands(&world.receive(monitor, 1)), ["0 DYN.TRACE SET auth v"]);
}

#[test]
fn a_pause_of_all_commands_ends_by_itself() {
    let (mut world, [client]) = cluster::<1>(2);
    world.say(client, "CLIENT PAUSE 500; PING");
    world.run_for(400_000);
    assert_eq!(world.replies(client), ["+OK"]);
    assert_eq!(world.receive(client, 1), ["+PONG"]);
}

#[test]
fn the_cores_share_one_slow_log_and_count_a_command_once() {
    let (mut world, [client]) = cluster::<1>(3);
    world.ask(client, "CONFIG SET slowlog-log-slower-than 0 slowlog-max-len 3; CLIENT LIST");
    world.ask(client, "GET a; GET b; GET c; GET d; GET e; GET f");
    assert_eq!(world.ask(client, "SLOWLOG LEN; SLOWLOG RESET; SLOWLOG LEN"), [":3", "+OK", ":1"]);
    assert!(world.ask_last(client, "INFO commandstats").contains("cmdstat_client|list:calls=1,"));
}

#[test]
fn info_counts_the_keys_for_which_clients_wait() {
    let (mut world, [client]) = cluster::<1>(2);
    world.ask(client, "XGROUP CREATE s g $ MKSTREAM");
    for command in ["BLPOP a b 0", "BLPOP a 0", "XREADGROUP GROUP g c BLOCK 0 STREAMS s >"] {
        let waiter = world.client(0, 1);
        world.say(waiter, command);
    }
    for (commands, keys, of_groups) in [("PING", 3, 1), ("DEL s", 2, 0), ("RPUSH b 1", 1, 0), ("RPUSH a 1", 0, 0)] {
        world.ask(client, commands);
        let info = world.ask_last(client, "INFO clients");
        assert!(info.contains(&format!("keys:{keys} total_blocking_keys_on_nokey:{of_groups} ")), "{info}");
    }
    assert!(world.ask_last(client, "INFO stats").contains("total_error_replies:1 "), "the group's reader has failed");
}
