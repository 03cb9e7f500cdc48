//! The limits of scripts in a real process: CPU time and memory.

use std::time::Duration;

use rustix::process::Signal;
use support::directory::Directory;
use support::node::Options;
use support::resp::{Client, encode};

use crate::relayed_cluster::Cluster;

fn eval(client: &mut Client, source: &str) -> String {
    client.command(&[b"EVAL", source.as_bytes(), b"0"]).to_string()
}

fn info(client: &mut Client, name: &str) -> usize {
    let reply = client.words("INFO memory");
    let text = String::from_utf8_lossy(reply.bytes());
    text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':')?.parse().ok()).expect("a number")
}

#[test]
fn the_time_limit_counts_cpu_time() {
    let directory = Directory::new("script-time");
    let node = Options::new(directory.path()).cores(1).durability("memory").start();
    let mut client = node.client();
    client.words("CONFIG SET busy-reply-threshold 50").expect_ok();
    // Too few instructions for the count alone to end this script.
    let slow = eval(
        &mut client,
        "local s = ('\\0'):rep(2^11) for i = 1, 11 do s = s .. s end for i = 1, 300 do local _ = s < s end",
    );
    assert!(slow.contains("BUSY"), "{slow}");

    client.words("CONFIG SET busy-reply-threshold 250").expect_ok();
    let mut request = Vec::new();
    encode(
        &mut request,
        &[b"EVAL", b"for i = 1, 1e5 do end redis.log(3, 'it runs') for i = 1, 2e6 do end return 1", b"0"],
    );
    client.send(&request.repeat(10)).expect("the node reads");
    support::wait_until("a script runs", || node.said().contains("it runs"));
    node.signal(Signal::STOP);
    // The pause is the fault: it is longer than the limit.
    std::thread::sleep(Duration::from_millis(300));
    node.signal(Signal::CONT);
    (0..10).for_each(|_| assert_eq!(client.read_reply().expect("a reply").integer(), 1));
}

#[test]
fn scripts_count_in_the_memory_limit() {
    let directory = Directory::new("script-memory");
    let options = Options::new(directory.path()).cores(1).durability("memory");
    let node = options.argument("--memory-limit").argument("32MiB").start();
    let mut client = node.client();
    let large = eval(&mut client, "local s = ('a'):rep(2^22) return #(s .. s .. s)");
    assert!(large.contains("not enough memory"), "{large}");
    let before = info(&mut client, "used_memory");
    for number in 0..50 {
        let source = format!("return {number} --{}", "-".repeat(100_000));
        assert!(client.command(&[b"SCRIPT", b"LOAD", source.as_bytes()]).error().is_none());
    }
    support::wait_until("the sources are counted", || info(&mut client, "used_memory") > before + (1 << 20));
    let bytes = info(&mut client, "used_memory_lua");
    assert!((1 << 20..=3 << 20).contains(&bytes), "{bytes}");
}

const FILL: &str = "for i = 1, 15000 do redis.call('set', 'job:' .. i, i) end";
/// It deletes those keys page by page, as the clean-up scripts of job queues and caches do.
const SCAN_AND_DELETE: &str = "local cursor, deleted = '0', 0 repeat \
    local page = redis.call('scan', cursor, 'match', 'job:*', 'count', 1000) cursor = page[1] \
    if #page[2] > 0 then deleted = deleted + redis.call('del', unpack(page[2])) end \
    until cursor == '0' return deleted";

fn fill_and_delete(client: &mut Client) {
    client.set_timeout(Duration::from_secs(120));
    client.words("CONFIG SET busy-reply-threshold 60000").expect_ok();
    assert_eq!(eval(client, FILL), "$-1");
    assert_eq!(client.words("EXISTS job:1 job:7500 job:15000").integer(), 3);
    assert_eq!(eval(client, SCAN_AND_DELETE), ":15000");
    assert_eq!(client.words("KEYS *").items().len(), 0);
}

#[test]
#[ignore = "slow"]
fn a_script_touches_more_keys_than_a_batch_takes() {
    let directory = Directory::new("large-script");
    let node = Options::new(directory.path()).cores(2).start();
    fill_and_delete(&mut node.client());
    let cluster = Cluster::start("large-script-cluster", 3);
    cluster.wait_members(&[0, 1, 2], 3, 3);
    fill_and_delete(&mut cluster.client(0));
}

#[test]
#[ignore = "slow"]
fn a_script_beyond_the_memory_limit_changes_nothing() {
    let directory = Directory::new("huge-script");
    let node = Options::new(directory.path()).cores(2).argument("--memory-limit").argument("64mb").start();
    let mut client = node.client();
    client.words("CONFIG SET busy-reply-threshold 60000").expect_ok();
    for source in ["for i = 1, 1e6 do redis.call('set', i, 1) end", "redis.call('set', 1, 1) return ('x'):rep(2^27)"] {
        let reply = eval(&mut client, source);
        assert!(reply.starts_with("-ERR") && reply.contains("memory-limit"), "{reply}");
        assert_eq!(client.words("DBSIZE").integer(), 0);
    }
}
