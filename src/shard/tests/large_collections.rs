//! Large collections: long replies, prefetching, shared writes, scans, WATCH, and the salvage of a torn tree.

use std::collections::BTreeSet;

use annulus_engine::Found;
use annulus_node_meta::slot;
use annulus_object::value::tree::{FIRST_PAGE, InternalName, PageSizes, RootId, Tree};

use super::*;

/// A node with tiny pages, whose key `k` gets the elements 0 to 499 from a command.
fn node_with(command: &str) -> (Cluster, usize) {
    fill(Cluster::new(1, 1 << 20), command)
}

fn fill(mut node: Cluster, command: &str) -> (Cluster, usize) {
    let client = node.connect(0);
    node.expect(client, "CONFIG SET page-size 8", &["+OK|"]);
    let elements: Vec<String> = (0..500).map(|element| element.to_string()).collect();
    node.expect(client, &format!("{command} k {}", elements.join(" ")), &[":500|"]);
    (node, client)
}

/// Unloads the pages of `k`: the root of a write drops the stored patches, and another page size closes the tree.
fn unload(node: &mut Cluster, client: usize, write: &str) {
    assert!(!node.ask(client, write)[0].starts_with('-'));
    node.expect(client, "CONFIG SET page-size 9", &["+OK|"]);
}

fn records_written(node: &Cluster) -> u64 {
    node.cores[0].shard.execution.engine().statistics().counts.records_written
}

fn numbers(reply: &str) -> Vec<usize> {
    reply.split('|').filter_map(|part| part.parse().ok()).collect()
}

#[test]
fn a_long_reply_shows_one_state_and_lets_other_clients_in() {
    let (mut node, reader) = node_with("RPUSH");
    let writer = node.connect(0);
    node.say(reader, "LRANGE k 0 -1");
    node.turns(0, 3);
    node.say(writer, "PING; LTRIM k 100 199");
    node.turns(0, 3);
    assert_eq!((node.replies(reader).len(), &node.replies(writer)[0][..]), (0, "+PONG|"));
    node.settle();
    node.turns(0, 20);
    assert!(numbers(&node.replies(reader)[0]).into_iter().eq(0..500));
    node.expect(reader, "LLEN k", &[":100|"]);
}

#[test]
fn a_reply_visits_loaded_pages_once() {
    let (mut node, client) = node_with("RPUSH");
    unload(&mut node, client, "RPOP k");
    let mut visits = |commands: &str| {
        let before = annulus_object::value::work::visited_pages();
        node.say(client, commands);
        node.settle();
        node.turns(0, 100);
        assert_eq!(node.replies(client).len(), commands.split(';').count());
        annulus_object::value::work::visited_pages() - before
    };
    visits("LRANGE k 0 -1");
    for last in [99, 498] {
        // A transaction writes its reply in one pass. Each step of a long reply descends from the top.
        let once = visits(&format!("MULTI; LRANGE k 0 {last}; EXEC"));
        let alone = visits(&format!("LRANGE k 0 {last}"));
        assert!(alone < once + once / 2, "{alone} visits for {once} pages");
    }
}

#[test]
fn a_scan_returns_each_lasting_member_once() {
    let (mut node, client) = node_with("SADD");
    let (mut cursor, mut found) = (0, Vec::new());
    for step in 0.. {
        let writes = format!("SREM k {}; SADD k {} {}", 400 + step, 1000 + step, 2000 + step);
        let reply = numbers(&node.ask(client, &format!("{writes}; SSCAN k {cursor}"))[2]);
        found.extend(reply[1..].iter().filter(|member| **member < 400));
        cursor = reply[0];
        if cursor == 0 {
            break;
        }
    }
    assert_eq!((found.len(), found.into_iter().collect::<BTreeSet<usize>>().len()), (400, 400));
}

#[test]
fn pages_do_not_count_as_keys() {
    let (mut node, client) = node_with("RPUSH");
    node.expect(client, "SET a 1; SET b 1", &["+OK|", "+OK|"]);
    node.turns(0, 50);
    node.expect(client, "DBSIZE", &[":3|"]);
}

#[test]
fn watch_sees_every_write_of_a_tree() {
    let (mut node, client) = node_with("RPUSH");
    let other = node.connect(0);
    for (command, is_aborted) in [("LLEN k", false), ("LSET k 0 0", true), ("EXPIRE k 100; PERSIST k", true)] {
        node.expect(client, "WATCH k", &["+OK|"]);
        node.ask(other, command);
        assert_eq!(node.ask(client, "MULTI; LLEN k; EXEC")[2] == "*-1|", is_aborted, "{command}");
    }
}

#[test]
fn the_pages_of_a_pipeline_are_read_together() {
    let (mut node, client) = fill(Cluster::new(1, 0), "SADD");
    unload(&mut node, client, "SREM k 499");
    node.say(client, &(0..40).map(|member| format!("SREM k {member}; SISMEMBER k {member};")).collect::<String>());
    let (mut replies, mut most_reads) = (Vec::new(), 0);
    for _ in 0..1000 {
        node.completions_max = 0;
        node.turns(0, 3);
        most_reads = most_reads.max(node.in_flight());
        node.completions_max = usize::MAX;
        node.turn(0);
        replies.extend(node.replies(client));
    }
    assert!(most_reads >= 10, "{most_reads}");
    assert_eq!(replies.concat(), ":1|:0|".repeat(40));
    node.expect(client, "SCARD k", &[":459|"]);
}

#[test]
fn a_standalone_node_waits_for_pages_and_checkpoints_without_paxos() {
    let (mut node, client) = fill(Cluster::new(1, 0), "SADD");
    unload(&mut node, client, "SREM k 499");
    let commands: String = (0..200).map(|member| format!("SREM k {member}; SADD k {};", 1000 + member)).collect();
    node.say(client, &(commands + "SCARD k; SET k v; GET k"));
    let mut replies = Vec::new();
    for _ in 0..5000 {
        node.turn(0);
        replies.extend(node.replies(client));
    }
    assert_eq!(replies.concat(), ":1|".repeat(400) + ":499|+OK|" + &bulk("v"));
    let execution = &node.cores[0].shard.execution;
    assert!(execution.engine().statistics().counts.disk_reads > 0);
    assert_eq!(execution.protocol_counters().claims, 0);
}

#[test]
fn the_writes_that_wait_for_one_commit_share_a_root() {
    let (mut node, client) = node_with("RPUSH");
    node.expect(client, "CONFIG SET page-size 1024; LTRIM k 0 1", &["+OK|", "+OK|"]);
    node.expect(client, "RPOP k", &[&bulk("1")]);
    let before = records_written(&node);
    node.completions_max = 0;
    for _ in 0..10 {
        node.say(client, "RPUSH k x");
        node.turn(0);
    }
    assert!(node.replies(client).is_empty());
    node.completions_max = 1;
    node.settle();
    assert_eq!((node.replies(client).pop().as_deref(), records_written(&node) - before), (Some(":11|"), 2));
}

#[test]
fn a_full_redo_log_delays_only_its_own_key() {
    let (mut node, client) = node_with("RPUSH");
    let other = node.connect(0);
    node.completions_max = 0;
    for _ in 0..2 {
        node.say(client, &format!("RPUSH k {}", "element ".repeat(500).trim_end()));
        node.turns(0, 3);
    }
    node.say(other, "EXISTS absent");
    node.turns(0, 3);
    assert_eq!(node.replies(other), [":0|"]);
    assert!(!node.cores[0].shard.execution.is_stalled());
    node.completions_max = 1;
    node.settle();
    assert_eq!(node.replies(client), [":1000|", ":1500|"]);
}

#[test]
fn a_command_on_all_keys_does_not_overtake_a_shared_write() {
    let (mut node, client) = node_with("RPUSH");
    node.completions_max = 0;
    for commands in ["RPUSH k x", "RPUSH k y", "FLUSHALL; EXISTS k"] {
        node.say(client, commands);
        node.turn(0);
    }
    node.completions_max = 1;
    node.settle();
    assert_eq!(node.replies(client), [":501|", ":502|", "+OK|", ":0|"]);
}

#[test]
fn a_write_after_the_expiry_of_a_shared_write_makes_a_new_key() {
    let (mut node, client) = node_with("RPUSH");
    node.completions_max = 0;
    for commands in ["PEXPIRE k 20", "RPUSH k x"] {
        node.say(client, commands);
        node.turn(0);
    }
    node.now.unix_ms += 20;
    node.say(client, "RPUSH k job");
    node.turn(0);
    node.completions_max = 1;
    node.settle();
    assert_eq!(node.replies(client), [":1|", ":501|", ":1|"]);
    node.expect(client, "LPOP k", &[&bulk("job")]);
}

#[test]
fn a_long_range_is_read_from_the_list_that_has_replaced_a_tree() {
    let (mut node, client) = node_with("RPUSH");
    node.expect(client, "LTRIM k 0 9", &["+OK|"]);
    let elements: Vec<String> = (0..200).map(|element| element.to_string()).collect();
    let said = node.ask(client, &format!("RPUSH k x; DEL k; RPUSH k {}; LRANGE k 0 -1", elements.join(" ")));
    assert!(numbers(&said[3]).into_iter().eq(0..200), "{said:?}");
}

#[test]
fn failing_scripts_restart_a_transaction_only_so_often() {
    let (mut node, client) = node_with("RPUSH");
    let mut run = |script: &str| {
        let commands = format!("RPUSH k x; EVAL {script} 1 k;").repeat(crate::limits::UNIT_RESTARTS_MAX + 1);
        node.ask(client, &format!("MULTI; {commands} EXEC; LLEN k"))
    };
    let said = run("error(redis.call('rpush',KEYS[1],1))");
    assert!(
        matches!(&said[..], [.., exec, length] if exec.contains("more than 64 scripts") && length == ":500|"),
        "{said:?}"
    );
    assert_eq!(run("error(redis.call('llen',KEYS[1]))").pop().as_deref(), Some(":565|"));
}

/// Overwrites or deletes a page of `k` in the engine.
fn replace_page(node: &mut Cluster, value: Option<&[u8]>) {
    let shard = &mut node.cores[0].shard;
    let (partition, now_ms) =
        (slot::partition(slot::of_key(b"k"), shard.core.map.partitions()), shard.core.now.unix_ms);
    let engine = shard.execution.engine_mut();
    let Found::Here { record, .. } = engine.find(&engine.key(b"k", partition), now_ms) else {
        panic!("it was just written")
    };
    let name = InternalName::Page(RootId::of(record.value(now_ms)).unwrap().tree, FIRST_PAGE + 3).encode();
    let page = engine.key(&name, partition);
    match value {
        Some(value) => drop(engine.put(&page, value, 0, now_ms).unwrap()),
        None => assert!(engine.delete(&page, now_ms).unwrap().is_some()),
    }
}

#[test]
fn a_page_of_a_newer_version_is_not_salvaged() {
    let (mut node, client) = node_with("RPUSH");
    unload(&mut node, client, "RPOP k");
    replace_page(&mut node, Some(b"a page of another format"));
    let said = node.ask(client, "LPOS k absent; DYN.SALVAGE k; LLEN k");
    assert!(said[..2].iter().all(|error| error.contains("upgrade this node")) && said[2] == ":499|", "{said:?}");
}

#[test]
fn a_salvage_keeps_the_rest_of_a_torn_tree() {
    let (mut node, client) = node_with("RPUSH");
    unload(&mut node, client, "RPOP k");
    replace_page(&mut node, None);
    let said = node.ask(client, "LPOS k absent; DYN.SALVAGE k; LPOS k absent; LLEN k; DYN.SALVAGE k");
    assert!(said[0].contains("annulus admin salvage"), "{said:?}");
    let kept: usize = said[3].trim_matches([':', '|']).parse().unwrap();
    let report = |pages, lost| {
        let fields = [("lost-pages", pages), ("lost-elements", lost), ("kept-elements", kept)];
        format!("*6|{}", fields.map(|(name, count)| format!("{}:{count}|", bulk(name))).concat())
    };
    assert!((480..499).contains(&kept), "{said:?}");
    assert_eq!([&said[1], &said[2], &said[4]], [&report(1, 499 - kept), "$-1|", &report(0, 0)]);
    assert!(node.ask(client, "SET k v; DYN.SALVAGE k")[1].starts_with("-WRONGTYPE"));
}

#[test]
fn a_salvage_after_a_lost_segment_keeps_the_older_members() {
    let (mut node, client) = node_with("SADD");
    for member in 500..540 {
        node.expect(client, &format!("SADD k {member} a{member} b{member}"), &[":3|"]);
    }
    node.expect(client, "CONFIG SET page-size 9", &["+OK|"]);
    let shard = &mut node.cores[0].shard;
    let partition = slot::partition(slot::of_key(b"k"), shard.core.map.partitions());
    let engine = shard.execution.engine_mut();
    let Found::Here { record, .. } = engine.find(&engine.key(b"k", partition), 0) else {
        panic!("it was just written")
    };
    let tree = Tree::open(record.value(0), |of_type| PageSizes::of(of_type, 8)).unwrap();
    let name = InternalName::Page(tree.id(), tree.missing_segments().last().unwrap().number).encode();
    assert!(engine.delete(&engine.key(&name, partition), 0).unwrap().is_some());
    let said = node.ask(client, "SMEMBERS k; DYN.SALVAGE k; SMEMBERS k; SADD k new");
    assert!(said[0].contains("annulus admin salvage") && said[1].contains("lost-pages"), "{said:?}");
    let kept = numbers(&said[2]);
    assert!((0..500).all(|member| kept.contains(&member)) && said[3] == ":1|", "{said:?}");
}
