//! The limits of `limits.md` that lie beyond the sizes of the matrix. A request at a limit is served, and one beyond it
//! is refused and changes nothing. Most need hundreds of MiB, and belong to the full run.

use std::panic::{catch_unwind, resume_unwind};

use support::retries::Retries;

use annulus::config::ConfigLimits;
use annulus::limits::{NEW_KEYS_MAX, TRANSACTION_BYTES_MAX, UNIT_REPLY_BYTES_MAX};
use annulus_net::limits::Limits;
use support::resp::Reply;

use crate::cell::{Condition, Mode, Topology};
use crate::deployment::Deployment;
use crate::fixture::text;
use crate::sizes::Settings;
use crate::wire::{self, Command, brief, command, words};

const MIB: usize = 1 << 20;
/// A key of the core that does not have the client.
const KEY: &str = "{a}key";

/// Sends commands on a new connection, and checks that the last reply contains a text.
#[track_caller]
fn expect_last(nodes: &Deployment, mode: Mode, commands: &[Command], wanted: &str) {
    let replies = wire::send(&mut nodes.client(), mode, &[KEY.into()], commands).expect("the node answers");
    let last = brief(&replies[replies.len() - 1]);
    assert!(last == wanted || !wanted.starts_with(':') && last.contains(wanted), "{last} instead of {wanted}");
}

#[track_caller]
fn expect(nodes: &Deployment, command: Command, wanted: &str) {
    expect_last(nodes, Mode::Alone, &[command], wanted);
}

fn repeating(head: &str, argument: &[u8], count: usize) -> Command {
    [words(head), vec![argument.to_vec(); count]].concat()
}

fn longest_key(nodes: &Deployment) {
    for (database, bytes) in [("0", 65_535), ("1", 65_526)] {
        let key = [KEY.as_bytes(), &text(0, bytes - KEY.len())].concat();
        let longer = [&key[..], b"x"].concat();
        for (command, wanted) in [
            (command!["ZADD", key, "1", text(0, 20_000), "2", "b"], ":2"),
            (command!["ZINTERCARD", "2", "absent", key], ":0"),
            (command!["BZPOPMAX", "absent", key, "0"], "\"b\", \"2\"]"),
            (command!["ZADD", longer, "1", "a"], "a key has at most"),
            (command!["ZINTERCARD", "2", "absent", longer], "a key has at most"),
            (command!["SORT", key, "ALPHA", "STORE", longer], "a key has at most"),
            (command!["DEL", key, longer], "a key has at most"),
            (command!["DEL", key], ":1"),
        ] {
            expect_last(nodes, Mode::Pipeline, &[command!["SELECT", database], command], wanted);
        }
    }
}

fn repeated_keys_and_elements(nodes: &Deployment) {
    expect(nodes, command!["SADD", KEY, text(0, MIB)], ":1");
    let mut meter = crate::work::Meter::of(nodes);
    let before = meter.read_when_idle();
    expect(nodes, repeating("ZUNION 301 absent", KEY.as_bytes(), 300), "these keys exceed 256 MiB");
    let copied = meter.read_when_idle().since(before).get("core_collection_copied_bytes");
    assert!(copied < 30 * MIB as u64, "a refused command has copied {copied} bytes");
    // A command without weights reads a repeated key once.
    expect(nodes, repeating("SUNION absent", KEY.as_bytes(), 300), "*1[");
    expect(nodes, command!["SRANDMEMBER", KEY, "-65"], "would exceed 64 MiB");
    expect(nodes, repeating("MSETNX", b"k", 2 * NEW_KEYS_MAX + 2), "keys in one MSETNX");
}

fn most_arguments(nodes: &Deployment) {
    let most = Limits::PRODUCTION.arguments_max;
    expect(nodes, repeating("SADD {a}key", b"", most - 1), "Protocol error");
    expect(nodes, repeating("SADD {a}key", b"", most - 2), ":1");
    expect(nodes, repeating("SINTER {a}key", b"absent", most - 2), "*0[]");
}

fn longest_command(nodes: &Deployment) {
    let count = Limits::PRODUCTION.command_bytes_max / MIB;
    expect(nodes, repeating("SMISMEMBER {a}key", &text(0, MIB), count), "the arguments exceed the maximum");
    expect(nodes, repeating("SMISMEMBER {a}key", &text(0, MIB), count - 1), "*63[:0");
}

fn largest_record(nodes: &Deployment) {
    let most = ConfigLimits::BULK_BYTES_MAX as usize;
    expect(nodes, command!["CONFIG", "SET", "proto-max-bulk-len", most.to_string()], "+OK");
    expect(nodes, command!["SET", KEY, text(0, most)], "+OK");
    let value = nodes.reader().command(&[b"GET", KEY.as_bytes()]);
    assert!(value == Reply::Bulk(text(0, most)), "{}", brief(&value));
    // In a cluster, the next commands would outlast their Paxos round on a slow machine.
    if nodes.nodes.len() > 1 {
        return;
    }
    expect(nodes, command!["APPEND", KEY, "x"], "exceeds maximum allowed size");
    expect(nodes, command!["BITOP", "OR", "{a}copy", KEY], &format!(":{most}"));
    expect(nodes, command!["DEL", KEY, "{a}copy"], ":2");
    expect(nodes, command!["RPUSH", KEY, text(0, MIB)], ":1");
    expect_last(nodes, Mode::Multi, &vec![command!["RPUSH", KEY, text(0, MIB)]; 33], "-ERR");
    expect(nodes, command!["LLEN", KEY], ":1");
}

fn largest_transaction(nodes: &Deployment) {
    let sets = vec![command!["SET", KEY, text(0, MIB)]; TRANSACTION_BYTES_MAX / MIB];
    expect_last(nodes, Mode::Multi, &sets, "EXECABORT");
    expect_last(nodes, Mode::Multi, &sets[1..], "+OK");
    expect_last(nodes, Mode::Script, &[repeating("MGET", KEY.as_bytes(), 65)], "exceeds 64 MiB");
    let mut reads = vec![command!["GET", KEY]; UNIT_REPLY_BYTES_MAX / MIB];
    reads.push(command!["DEL", KEY]);
    expect_last(nodes, Mode::Multi, &reads, "the replies for this key exceed");
    expect_last(nodes, Mode::Multi, &reads[1..], ":1");
}

fn scripts_that_add_gigabytes(nodes: &Deployment) {
    expect(nodes, command!["RPUSH", KEY, text(0, MIB)], ":1");
    let script = "return redis.call('RPUSH', KEYS[1], redis.call('LINDEX', KEYS[1], 0))";
    expect_last(
        nodes,
        Mode::Multi,
        &vec![command!["EVAL", script, "1", KEY]; 4200],
        "new elements for this key exceed",
    );
    expect(nodes, command!["LLEN", KEY], ":1");
}

fn largest_combination(nodes: &Deployment) {
    let add = |numbers: std::ops::Range<usize>| {
        numbers.for_each(|number| expect(nodes, command!["SADD", KEY, text(number, MIB)], ":1"));
    };
    expect(nodes, command!["SADD", "{a}small", text(7, MIB)], ":1");
    add(0..255);
    expect(nodes, command!["SINTERCARD", "2", KEY, KEY], ":255");
    add(255..257);
    expect(nodes, command!["SINTERCARD", "2", "{a}small", KEY], ":1");
    expect(nodes, command!["SINTERCARD", "2", KEY, "{a}small"], ":1");
    expect(nodes, command!["SUNION", "{a}small", KEY], "exceeds 256 MiB");
}

/// Runs checks on new nodes, and again after a timeout.
fn run(topology: Topology, checks: &[fn(&Deployment)]) {
    let mut retries = Retries::at_most(crate::RETRIES);
    loop {
        let attempt = catch_unwind(|| {
            let mut nodes = Deployment::start(Settings::Default, topology, Condition::Warm);
            for check in checks {
                expect_last(&nodes, Mode::Pipeline, &[command!["DEL", KEY], command!["TYPE", KEY]], "+none");
                check(&nodes);
            }
            assert_eq!(nodes.crash(), None);
        });
        let Err(panic) = attempt else { return };
        match panic.downcast_ref::<String>() {
            Some(why) if crate::has_load_symptom(why) => retries.again(why),
            _ => resume_unwind(panic),
        }
    }
}

#[test]
fn matrix_of_limits() {
    run(Topology::TwoCores, &[longest_key, repeated_keys_and_elements]);
    if crate::is_full_run() {
        run(Topology::TwoCores, &[longest_command, most_arguments, largest_record, largest_transaction]);
        run(Topology::TwoCores, &[scripts_that_add_gigabytes]);
        run(Topology::TwoCores, &[largest_combination]);
        // Only keys and records travel between nodes.
        run(Topology::ThreeNodes, &[longest_key, largest_record]);
    }
}
