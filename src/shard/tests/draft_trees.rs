//! Transactions, scripts and pipelines that fill a collection: their counted work, their limits, and their rollback.

use annulus_cluster::control_plane::membership::Membership;
use annulus_object::value::work;

use super::*;

fn node(page_bytes: usize) -> (Cluster, usize) {
    let mut node = Cluster::new(1, 1 << 20);
    let client = node.connect(0);
    node.expect(client, &format!("CONFIG SET page-size {page_bytes}"), &["+OK|"]);
    super::keyspaces::configure(&mut node, &mut Membership::default(), "SET cart: conflicts merge");
    (node, client)
}

/// A command for each number, which replaces its `#`.
fn repeated(command: &str, count: usize) -> String {
    (0..count).map(|number| command.replace('#', &number.to_string()) + ";").collect()
}

/// An EVAL on `k` that calls these commands and then returns or fails.
fn script(commands: &str, fails: bool) -> String {
    let call = |command: &str| format!("redis.pcall('{}')", command.replace(' ', "','"));
    let calls: String = commands.split_terminator(';').map(call).collect();
    format!("EVAL {calls}{} 1 k;", if fails { "error('failed')" } else { "return(1)" })
}

#[test]
#[ignore = "slow"]
fn filling_a_collection_copies_a_bounded_number_of_bytes_for_each_element() {
    const COUNT: usize = 1500;
    let multi = |commands: &str| format!("MULTI; {} EXEC;", repeated(commands, COUNT));
    let cases = [
        (multi("HSET k field# value"), "HLEN k", "hashtable"),
        (multi("LPUSH k element#"), "LLEN k", "quicklist"),
        (multi("ZADD k # member#"), "ZCARD k", "skiplist"),
        (multi("SADD cart:1 member#"), "SCARD cart:1", "listpack"),
        (multi("EVAL redis.call('sadd',KEYS[1],ARGV[1]) 1 k member#"), "SCARD k", "hashtable"),
        (script(&repeated("SADD k member#", COUNT), false), "SCARD k", "hashtable"),
        (repeated("SADD k member#", COUNT), "SCARD k", "hashtable"),
    ];
    for (commands, length, encoding) in cases {
        let (mut node, client) = node(64);
        node.cores[0].shard.core.scripts.time_max_ms = 60_000;
        let before = work::copied_bytes();
        node.ask(client, &commands);
        let copied = (work::copied_bytes() - before) / COUNT as u64;
        assert!(copied < 2500, "{copied} bytes for each of {commands:.40}");
        let key = length.split_once(' ').unwrap().1;
        node.expect(client, &format!("{length}; OBJECT ENCODING {key}"), &[&format!(":{COUNT}|"), &bulk(encoding)]);
    }
}

/// Up to `most` steps that fill, shrink, empty, replace or read the list `k`.
fn random_commands(random: &mut Random, most: usize) -> String {
    let others = [
        "LPOP k 3;",
        "LTRIM k 2 -3;",
        "LTRIM k 1 0;",
        "DEL k;",
        "PEXPIREAT k 1900000000000;",
        "PERSIST k;",
        "SORT k ALPHA STORE k;",
        "RPOPLPUSH k k;",
        "SADD k x;SREM k x;",
        "DYN.SALVAGE k;TYPE k;",
    ];
    let count = 1 + random.below(most);
    let step = |_| match others.get(random.below(others.len() + 5)) {
        Some(other) => (*other).to_owned(),
        None => repeated(&format!("RPUSH k a-long-element-{}-#", random.below(100)), 1 + random.below(10)),
    };
    (0..count).map(step).collect()
}

#[test]
fn transactions_with_failing_scripts_reply_as_without_pages() {
    let mut nodes = [node(8), node(1024)];
    let random = &mut Random(1);
    for _ in 0..80 {
        let step = |_| {
            let commands = random_commands(random, 4);
            let step = if random.one_in(2) { commands } else { script(&commands, random.one_in(2)) };
            step + "LRANGE k 0 -1; PEXPIRETIME k;"
        };
        let steps: String = (0..6).map(step).collect();
        let commands = if random.one_in(4) { steps } else { format!("MULTI; {steps} EXEC; LRANGE k 0 -1") };
        let [paged, packed] = nodes.each_mut().map(|(node, client)| node.ask(*client, &commands));
        assert_eq!(paged, packed, "{commands}");
    }
}

#[test]
fn only_a_collection_that_stays_packed_is_limited_to_the_longest_value() {
    let (mut node, client) = node(64);
    node.cores[0].shard.core.runtime.bulk_bytes_max = 10_000;
    for (key, fields) in [("k", ":20|"), ("cart:1", ":9|")] {
        let value = "v".repeat(1000);
        // Values that are overwritten do not count.
        let [first, overwrites, rest] = [("#", 5), ("0", 20), ("#", 20)]
            .map(|(field, count)| repeated(&format!("HSET {key} {field} {value}"), count));
        node.ask(client, &format!("MULTI; {first} {overwrites} {rest} EXEC"));
        node.expect(client, &format!("HLEN {key}"), &[fields]);
    }
}

#[test]
fn a_sorted_set_gets_pages_if_its_first_root_fits_a_record() {
    let (mut node, client) = node(1024);
    let packed_bytes = node.cores[0].shard.execution.engine().value_bytes_max() * 42 / 100;
    let members: String = (0..packed_bytes / 113).map(|number| format!(" {number} {number:0100}")).collect();
    node.ask(client, &format!("ZADD k {members}"));
    node.expect(client, "OBJECT ENCODING k; ZADD k 0 more", &[&bulk("skiplist"), ":1|"]);
}

#[test]
fn a_script_that_pops_does_not_hide_the_growth_of_its_transaction() {
    let (mut node, client) = node(1024);
    let pushes = repeated(&format!("RPUSH k {}", "v".repeat(1000)), 20);
    node.ask(client, &format!("MULTI; {pushes} {} EXEC", script("LPOP k", false)));
    node.expect(client, "LLEN k; OBJECT ENCODING k", &[":19|", &bulk("quicklist")]);
}
