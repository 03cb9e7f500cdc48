//! The limits of scripts in a real process: CPU time and memory.

use std::time::Duration;

use rustix::process::Signal;
use support::directory::Directory;
use support::node::Options;
use support::resp::{Client, encode};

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
