//! The keyspace policy `compression zstd` on real nodes: it saves disk, and changes no reply.

use std::path::Path;

use crate::readiness;
use crate::relayed_cluster::Cluster;
use serde_json::{Value, json};
use support::directory::Directory;
use support::node::{Options, free_ports};
use support::random::Random;
use support::resp::{Client, Reply};
use support::{inspect, wait_until};

const COMPRESS: &str = "DYN.ADMIN KEYSPACE SET z: compression zstd";
const WORDS: [&str; 12] =
    ["blue", "cotton", "garden", "kettle", "lamp", "large", "oak", "shirt", "small", "steel", "table", "wool"];

/// An order of a shop, with random ids and prices. It has 200 B to 4 KB, and 1 KB on average.
fn order(random: &mut Random) -> String {
    let word = |random: &mut Random| WORDS[random.below(WORDS.len() as u64) as usize];
    let longest = if random.one_in(6) { 32 } else { 9 };
    let items: Vec<Value> = (0..=random.below(longest))
        .map(|_| {
            json!({
                "sku": format!("SKU-{:06}", random.below(1_000_000)),
                "title": format!("{} {} {}", word(random), word(random), word(random)),
                "quantity": 1 + random.below(4),
                "price": { "cents": random.below(20_000), "currency": "EUR" },
                "gift": random.one_in(9),
            })
        })
        .collect();
    let order = json!({
        "id": format!("{:016x}{:016x}", random.bits(), random.bits()),
        "customer": format!("{}{}@example.org", word(random), random.below(100_000)),
        "created_ms": 1_800_000_000_000 + random.below(1 << 32),
        "items": items,
    });
    order.to_string()
}

/// A figure of `annulus-inspect space` for one prefix.
fn space(data: &Path, prefix: &str, figure: &str) -> f64 {
    let space: Value = serde_json::from_slice(&inspect::output(&["space", "--json"], data)).expect("it is JSON");
    let mut prefixes = space["prefixes"].as_array().expect("a list").iter();
    prefixes.find(|sum| sum["prefix"] == prefix).and_then(|sum| sum[figure].as_f64()).expect("the prefix has keys")
}

#[test]
fn json_takes_at_most_six_tenths_of_its_disk_and_the_inspector_foresees_that() {
    let directory = Directory::new("compressed-json");
    let options = Options::new(directory.path()).cores(1);
    let mut node = options.start();
    let mut client = node.client();
    assert_eq!(client.words(COMPRESS).error(), None);
    let mut random = Random::new(1);
    let orders: Vec<String> = (0..300).map(|_| order(&mut random)).collect();
    for (number, order) in orders.iter().enumerate() {
        let [plain, compressed] = ["p", "z"].map(|prefix| format!("{prefix}:{number}"));
        client
            .command(&[b"MSET", plain.as_bytes(), order.as_bytes(), compressed.as_bytes(), order.as_bytes()])
            .expect_ok();
    }
    node.kill();

    inspect::verify(directory.path()).unwrap();
    let [plain, compressed] = ["p:", "z:"].map(|prefix| space(directory.path(), prefix, "bytes"));
    println!("{compressed} of {plain} bytes: {:.2}", compressed / plain);
    assert!(compressed <= 0.6 * plain);
    assert!((space(directory.path(), "p:", "bytes_with_compression") / compressed - 1.0).abs() < 0.03);
    assert_eq!(inspect::output(&["get", "z:7", "--raw"], directory.path()), orders[7].as_bytes());

    let mut node = options.start();
    let mut client = node.client();
    assert_eq!(client.words("DYN.ADMIN KEYSPACE DROP z:").error(), None);
    for (number, order) in orders.iter().enumerate() {
        assert_eq!(client.words(&format!("GET z:{number}")).bytes(), order.as_bytes());
    }
    node.stop();
}

/// In these commands `@` stands for the prefix, and `$` for a text that compresses.
const COMMANDS: &str = "SET @a $; GET @a; STRLEN @a; TYPE @a; OBJECT ENCODING @a; GETRANGE @a 5 40; DUMP @a; BITCOUNT @a; \
    INCR @a; LPUSH @a x; XADD @a * f v; SUNION @a @b; PFCOUNT @a; EXPIRE @a 1000; GET @a; SET @a $ GET; SET @a $1 IFEQ $; \
    MSET @b $ @c $2; MGET @a @b @c @none; BITOP XOR @d @a @b @c @a; GET @d; LCS @a @b LEN; APPEND @b !; GET @b; SETBIT @c 7 1; \
    GET @c; COPY @a @e; RENAME @e @f; GETDEL @f; SET @g $; DELEX @g IFEQ $; RPUSH @list a; SORT @list BY nosort GET @*; \
    MULTI; SET @h $; GET @h; BITOP OR @i @h @a; MGET @h @list; APPEND @h ?; EXEC; GET @h; GET @i; \
    EVAL redis.call('set',KEYS[1],ARGV[1])return(redis.call('get',KEYS[1])) 1 @j $; GETEX @j PERSIST; DEL @j";

fn expect_equal_replies(client: &mut Client) {
    assert_eq!(client.words(COMPRESS).error(), None);
    let text = "a-text-that-repeats,".repeat(40);
    let [plain, compressed] = ["p:", "z:"].map(|prefix| -> Vec<Reply> {
        COMMANDS.split("; ").map(|command| client.words(&command.replace('@', prefix).replace('$', &text))).collect()
    });
    for ((command, plain), compressed) in COMMANDS.split("; ").zip(plain).zip(compressed) {
        assert_eq!(compressed, plain, "{command}");
    }
    assert_eq!(client.words(&format!("DYN.PUT z:put {text}")).error(), None);
    assert_eq!(client.words("DYN.GET z:put").items()[1].bytes(), text.as_bytes());
    let [plain, compressed] = ["p:a", "z:a"].map(|key| client.words(&format!("MEMORY USAGE {key}")).integer());
    assert!(compressed < plain / 2, "{compressed} of {plain} bytes");
}

/// A metric of a node with one core.
fn counter(port: u16, name: &str) -> Option<u64> {
    let metrics = readiness::get(port, "/metrics");
    metrics.lines().find(|line| line.starts_with(name))?.rsplit(' ').next()?.parse().ok()
}

#[test]
fn the_metrics_show_the_gain() {
    let directory = Directory::new("compressed-metrics");
    let mut options = Options::new(directory.path()).cores(1);
    options.port = free_ports();
    let node = readiness::in_memory(options).start();
    let mut client = node.client();
    assert_eq!(client.words(COMPRESS).error(), None);
    client.words(&format!("MSET z:a {0} p:a {0}", "a".repeat(1000))).expect_ok();
    wait_until("the metric", || counter(node.port, "annulus_compression_plain_bytes_total") == Some(1000));
    assert!(
        counter(node.port, "annulus_compression_stored_bytes_total").is_some_and(|bytes| (1..100).contains(&bytes))
    );
}

#[test]
#[ignore = "slow"]
fn dyn_get_reserves_memory_for_the_plain_length() {
    let directory = Directory::new("compressed-reads");
    let node = Options::new(directory.path()).cores(1).durability("memory").argument("--memory-limit=128mb").start();
    let mut client = node.client();
    assert_eq!(client.words(COMPRESS).error(), None);
    for key in 0..8 {
        client.words(&format!("SET z:{key} {}", "a".repeat(128 << 10))).expect_ok();
    }
    // These clients ask for 375 MiB before they read anything.
    let pipeline: String = (0..500).map(|number| format!("DYN.GET z:{}\r\n", number % 8)).collect();
    let mut clients: Vec<Client> = (0..6).map(|_| node.client()).collect();
    clients.iter_mut().for_each(|client| client.send(pipeline.as_bytes()).expect("the node reads"));
    std::thread::scope(|scope| {
        for mut client in clients {
            scope.spawn(move || {
                (0..500).for_each(|_| assert_eq!(client.read_reply().expect("a reply").items().len(), 2))
            });
        }
    });
    let status = std::fs::read_to_string(format!("/proc/{}/status", node.id())).expect("the node runs");
    let peak =
        status.lines().find_map(|line| line.strip_prefix("VmHWM:")?.trim().strip_suffix(" kB")?.parse::<u64>().ok());
    assert!(peak.is_some_and(|kib| kib < 160 << 10), "{peak:?} KiB");
}

#[test]
fn a_standalone_node_gives_the_same_replies() {
    let directory = Directory::new("compressed-replies");
    let node = Options::new(directory.path()).cores(2).start();
    expect_equal_replies(&mut node.client());
}

#[test]
#[ignore = "slow"]
fn a_cluster_gives_the_same_replies() {
    let cluster = Cluster::start("compressed-cluster", 3);
    let mut client = cluster.client(0);
    wait_until("a finalized cluster", || client.words(COMPRESS).error().is_none());
    wait_until("a majority", || client.words("INCR ready").error().is_none());
    expect_equal_replies(&mut client);
}

#[test]
#[ignore = "slow"]
fn the_pages_of_a_large_collection_shrink() {
    const FIELDS: usize = 3000;
    let directory = Directory::new("compressed-pages");
    let options = Options::new(directory.path()).cores(1);
    let mut node = options.start();
    let mut client = node.client();
    assert_eq!(client.words(COMPRESS).error(), None);
    let value = |field: usize| format!("the-value-of-the-field-with-the-number-{field}");
    for first in (0..FIELDS).step_by(100) {
        let pairs: String = (first..first + 100).map(|field| format!(" {field} {}", value(field))).collect();
        for key in ["p:hash", "z:hash"] {
            assert_eq!(client.words(&format!("HSET {key}{pairs}")).integer(), 100);
        }
    }
    wait_until("the pages to be written", || {
        space(directory.path(), "z:", "bytes") < 0.5 * space(directory.path(), "p:", "bytes")
    });
    node.stop();
    inspect::verify(directory.path()).unwrap();
    let node = options.start();
    let mut client = node.client();
    for field in (0..FIELDS).step_by(7) {
        assert_eq!(client.words(&format!("HGET z:hash {field}")).bytes(), value(field).as_bytes());
    }
}
