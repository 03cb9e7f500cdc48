//! The peak resident memory of real processes, against `memory-limit`.

use support::directory::Directory;
use support::figures::{self, fields};
use support::machine;
use support::node::{Node, Options};
use support::resp::{Client, Reply, encode};

use crate::overload::status;
use crate::relayed_cluster::Cluster;

const VALUE_BYTES: usize = 4_000_000;

#[track_caller]
fn expect_within(node: &Node, limit_mib: u64, work: &str) {
    let peak_mib = (status(node, "VmHWM:") - status(node, "RssFile:")) >> 10;
    assert!(peak_mib <= limit_mib * 5 / 4, "{work} has taken {peak_mib} MiB");
}

/// Sends a command from many clients at once.
fn burst(node: &Node, clients: usize, command: &[&[u8]], is_right: impl Fn(&Reply) -> bool + Sync) {
    let clients: Vec<Client> = (0..clients).map(|_| node.client()).collect();
    std::thread::scope(|scope| {
        for mut client in clients {
            let is_right = &is_right;
            scope.spawn(move || {
                let reply = client.command(command);
                assert!(reply.error().is_none() && is_right(&reply), "{:?}", reply.error());
            });
        }
    });
}

/// The replies of each burst together exceed the limit.
fn expect_bounded_reads(node: &Node, limit_mib: u64) {
    let (mut client, value, clients) = (node.client(), vec![b'x'; VALUE_BYTES], limit_mib as usize / 3);
    client.command(&[b"SET", b"string", &value]).expect_ok();
    let push = [vec![&b"RPUSH"[..], b"list"], vec![&value[..VALUE_BYTES / 2000]; 100]].concat();
    (1..=20).for_each(|pushes| assert_eq!(client.command(&push).integer(), 100 * pushes));
    burst(node, clients, &[b"GET", b"string"], |reply| reply.bytes() == value);
    expect_within(node, limit_mib, "GET");
    burst(node, clients, &[b"LRANGE", b"list", b"0", b"-1"], |reply| reply.items().len() == 2000);
    expect_within(node, limit_mib, "LRANGE");
}

#[test]
#[ignore = "needs the whole machine"]
fn large_commands_wait_for_memory() {
    let _alone = machine::alone();
    let directory = Directory::new("memory-bursts");
    let node = Options::new(directory.path()).cores(2).argument("--unpinned").argument("--memory-limit=256MiB").start();
    expect_bounded_reads(&node, 256);
    let value = vec![b'y'; VALUE_BYTES];
    burst(&node, 60, &[b"SET", b"other", &value], |reply| reply.to_string() == "+OK");
    burst(&node, 40, &[b"MGET", b"string", b"other"], |reply| reply.items()[1].bytes() == value);
    burst(&node, 40, &[b"BITOP", b"OR", b"both", b"string", b"other"], |reply| reply.integer() == VALUE_BYTES as i64);
    expect_within(&node, 256, "SET, MGET or BITOP");
    let (mut client, keys): (_, Vec<_>) = (node.client(), (0..200_u8).map(|number| [number]).collect());
    keys.iter().for_each(|key| client.command(&[b"SET", key, &value[..20_000]]).expect_ok());
    let mget: Vec<&[u8]> = std::iter::once(&b"MGET"[..]).chain(keys.iter().map(|key| &key[..])).collect();
    burst(&node, 100, &mget, |reply| reply.items().len() == keys.len());
    expect_within(&node, 256, "MGET of many values");
    burst(&node, 200, &[&mget[..1], &[mget[1]; 200]].concat(), |reply| reply.items().len() == 200);
    expect_within(&node, 256, "MGET that repeats a key");
}

#[test]
#[ignore = "needs the whole machine"]
fn the_long_requests_of_many_clients_wait_in_their_sockets() {
    let _alone = machine::alone();
    let directory = Directory::new("memory-sockets");
    let node = Options::new(directory.path()).cores(1).argument("--unpinned").argument("--memory-limit=128MiB").start();
    burst(&node, 500, &[b"SET", b"key", &vec![b'x'; 1 << 20]], |reply| reply.to_string() == "+OK");
    expect_within(&node, 128, "SET");
}

#[test]
#[ignore = "needs the whole machine"]
fn large_pushes_for_one_core_wait_on_all_cores() {
    let _alone = machine::alone();
    let directory = Directory::new("memory-pushes");
    let node = Options::new(directory.path()).cores(2).argument("--unpinned").argument("--memory-limit=256MiB").start();
    std::thread::scope(|scope| {
        for number in 0..40 {
            let (mut client, key) = (node.client(), format!("{{tag}}{number}"));
            scope.spawn(move || {
                let push = [vec![&b"RPUSH"[..], key.as_bytes()], vec![&[b'x'; 1000]; 5000]].concat();
                assert_eq!(client.command(&push).integer(), 5000);
            });
        }
    });
    expect_within(&node, 256, "RPUSH");
}

#[test]
#[ignore = "needs the whole machine"]
fn large_reads_wait_for_memory_in_a_cluster() {
    let _alone = machine::alone();
    let mut cluster = Cluster::start("memory-cluster", 3);
    let node = cluster.node(0);
    expect_bounded_reads(node, 256);
    burst(node, 80, &[b"MGET", b"string", b"string", b"string"], |reply| reply.items().len() == 3);
    expect_within(node, 256, "MGET that repeats a key");
}

#[test]
#[ignore = "needs the whole machine"]
fn mgets_wait_for_memory_on_a_node_without_a_copy() {
    let _alone = machine::alone();
    // The replicas send 800 MB, and the first reads wait behind that. On a busy machine they would miss the usual deadline.
    let mut cluster = Cluster::start_with("memory-remote", 4, |options, _| options.argument("--deadline=20s"));
    cluster.wait_members(&[0, 1, 2, 3], 4, 4);
    let (mut client, value) = (cluster.client(0), vec![b'x'; VALUE_BYTES]);
    let own = figures::status(&mut client)["node_id"].clone();
    let is_remote = |key: &String| {
        let reply = client.words(&format!("DYN.ADMIN KEY {key}"));
        !fields(&reply)["replicas"].items().iter().any(|replica| fields(replica)["node"] == own)
    };
    let keys: Vec<String> = (0..500).map(|number| format!("k{number}")).filter(is_remote).take(4).collect();
    keys.iter().for_each(|key| client.command(&[b"SET", key.as_bytes(), &value]).expect_ok());
    let mget: Vec<&[u8]> = std::iter::once(&b"MGET"[..]).chain(keys.iter().map(String::as_bytes)).collect();
    burst(cluster.node(0), 50, &mget, |reply| reply.items().len() == 4);
    expect_within(cluster.node(0), 256, "MGET");
}

#[test]
#[ignore = "slow"]
fn a_command_that_can_never_fit_is_refused() {
    let directory = Directory::new("memory-refused");
    let node = Options::new(directory.path()).cores(1).argument("--memory-limit=256MiB").start();
    let mut client = node.client();
    let keys: Vec<String> = (0..11).map(|number| format!("k{number}")).collect();
    keys.iter().for_each(|key| assert_eq!(client.words(&format!("SETRANGE {key} 9999999 x")).integer(), 10_000_000));
    for command in ["MGET", "BITOP OR result"] {
        let reply = client.words(&format!("{command} {}", keys.join(" ")));
        assert!(reply.error().is_some_and(|error| error.contains("do not fit into memory-limit")), "{command}");
    }
    assert_eq!(client.words("EXISTS result").integer(), 0);
    assert_eq!(client.words(&format!("BITOP OR result {}", keys[..9].join(" "))).integer(), 10_000_000);
    expect_within(&node, 256, "BITOP");
}

#[test]
#[ignore = "slow"]
fn a_cache_returns_memory_when_its_values_change_size() {
    let directory = Directory::new("memory-cache");
    let options = Options::new(directory.path()).cores(1).durability("memory");
    let node = options.argument("--memory-limit=256MiB").argument("--maxmemory-policy=allkeys-lrm").start();
    let mut client = node.client();
    let value_of = |number: usize, size| vec![number as u8; size];
    for size in [400, 4000, 50_000, 1900] {
        let (count, key) = ((1 << 20) / size, |number: usize| format!("{size}:{number}"));
        // Every tenth key is written again later, and so outlives its neighbours.
        let numbers: Vec<usize> = (0..200 * count).chain((0..200 * count).step_by(10)).collect();
        for pipeline in numbers.chunks(count) {
            let mut bytes = Vec::new();
            pipeline.iter().for_each(|at| encode(&mut bytes, &[b"SET", key(*at).as_bytes(), &value_of(*at, size)]));
            client.send(&bytes).expect("the node reads");
            pipeline.iter().for_each(|_| client.read_reply().expect("a reply").expect_ok());
        }
    }
    // The survivors were moved while the last size evicted their neighbours.
    let replies = (0..4000).map(|number| (number, client.words(&format!("GET 50000:{number}"))));
    let survivors: Vec<_> = replies.filter(|(_, reply)| !reply.is_null()).collect();
    assert!(survivors.len() >= 100 && survivors.iter().all(|(at, reply)| reply.bytes() == value_of(*at, 50_000)));
    expect_within(&node, 256, "the cache");
}

#[test]
fn an_empty_core_takes_at_most_6_mib() {
    let directory = Directory::new("memory-cores");
    let options = Options::new(directory.path()).argument("--cores").argument("16").argument("--unpinned");
    let node = options.argument("--memory-limit=2GiB").start();
    let mut client = node.client();
    (0..200).for_each(|number| client.words(&format!("SET {number} v")).expect_ok());
    let resident_mib = status(&node, "RssAnon:") >> 10;
    assert!(resident_mib <= 16 * 6, "{resident_mib} MiB");
}

#[test]
fn a_restart_stays_within_the_memory_limit() {
    let directory = Directory::new("restart-memory");
    let options = Options::new(directory.path()).cores(2).argument("--unpinned").argument("--memory-limit=128MiB");
    // Each core stores these values in a segment of 64 MiB, of which they fill more than recovery keeps in memory.
    let entries = (0..100).map(|number: u8| (number.to_string(), vec![number; 200_000]));
    let mut node = options.start();
    let mut client = node.client();
    entries.clone().for_each(|(key, value)| client.command(&[b"SET", key.as_bytes(), &value]).expect_ok());
    node.kill();
    let node = options.start();
    expect_within(&node, 100, "the start");
    let mut client = node.client();
    entries.for_each(|(key, value)| assert!(client.command(&[b"GET", key.as_bytes()]).bytes() == value, "{key}"));
}
