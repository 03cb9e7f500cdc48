//! Large requests reserve their memory before they run, and none holds the core for all its work.

use super::*;
use crate::node::shared::memory_budget::Reservation;
use crate::node::shared::request_budget::RequestReservation;
use crate::node::telemetry::metrics::{AddedMetric, Metric};
use crate::shard::clients::session::Blocked;
use crate::shard::routing::dispatch::Dispatch;

/// Stands for large requests that are in flight elsewhere.
fn take_whole_budget(cluster: &Cluster) -> [RequestReservation; 2] {
    let budget = &cluster.node.memory_budget.requests;
    let halves = [0; 2].map(|_| budget.enqueue(budget.capacity_bytes() / 2, 0));
    assert!(halves.iter().all(RequestReservation::is_admitted));
    halves
}

fn reserved_bytes(cluster: &Cluster) -> usize {
    cluster.node.memory_budget.requests.reserved_bytes()
}

fn names(count: usize) -> String {
    (0..count).map(|number| format!(" k{number}")).collect()
}

fn large_push(key: &str) -> String {
    format!("RPUSH {key}{}", " x".repeat(2000))
}

fn long_commands(cluster: &Cluster) -> u64 {
    cluster.cores.iter().map(|core| core.shard.core.counts.get(Metric::LongCommands)).sum()
}

#[test]
fn a_large_request_waits_for_memory_and_keeps_its_place() {
    let mut cluster = Cluster::new(2, 1 << 20);
    let [first, second, small] = [0, 1, 0].map(|core| cluster.connect(core));
    let others = take_whole_budget(&cluster);
    assert_eq!(cluster.ask(first, &format!("RPUSH a 1; {}; RPOP a", large_push("a"))), [":1|"]);
    assert!(cluster.ask(second, &large_push("b")).is_empty());
    cluster.expect(small, "LLEN a; LLEN b", &[":1|", ":0|"]);
    drop(others);
    cluster.settle();
    assert_eq!(cluster.replies(first), [":2001|", "$1|x|"]);
    assert_eq!(cluster.replies(second), [":2000|"]);
    assert_eq!(reserved_bytes(&cluster), 0);
}

#[test]
fn a_reservation_lasts_until_the_reply() {
    let mut cluster = Cluster::new(1, 1 << 20);
    let client = cluster.connect(0);
    cluster.completions_max = 0;
    cluster.say(client, &large_push("a"));
    cluster.turns(0, 5);
    assert!(reserved_bytes(&cluster) > 2000 * 100, "the write is not durable yet");
    cluster.completions_max = usize::MAX;
    cluster.settle();
    assert_eq!(cluster.replies(client), [":2000|"]);
    assert_eq!(reserved_bytes(&cluster), 0);
}

#[test]
fn a_request_that_waits_for_other_clients_holds_no_reservation() {
    let mut cluster = Cluster::new(1, 1 << 20);
    let [blocked, paused, killed, operator] = [0; 4].map(|core| cluster.connect(core));
    assert!(cluster.ask(blocked, &format!("BLPOP{} 0", names(1100))).is_empty());
    let others = take_whole_budget(&cluster);
    let id = cluster.ask(killed, "CLIENT ID").remove(0);
    assert!(cluster.ask(killed, &large_push("never")).is_empty());
    assert!(cluster.ask(paused, &large_push("k7")).is_empty());
    let id = id.trim_matches([':', '|']);
    cluster.expect(operator, &format!("CLIENT KILL ID {id}; CLIENT PAUSE 100000 WRITE"), &[":1|", "+OK|"]);
    drop(others);
    cluster.settle();
    assert_eq!(reserved_bytes(&cluster), 0);
    cluster.expect(operator, "CLIENT UNPAUSE; EXISTS never", &["+OK|", ":0|"]);
    assert_eq!(cluster.replies(paused), [":2000|"]);
    assert_eq!(cluster.replies(blocked), ["*2|$2|k7|$1|x|"]);
}

#[test]
fn a_client_that_waits_for_its_admission_is_not_idle() {
    let mut cluster = Cluster::new(1, 1 << 20);
    let client = cluster.connect(0);
    cluster.expect(client, "CONFIG SET timeout 1", &["+OK|"]);
    let others = take_whole_budget(&cluster);
    cluster.say(client, &large_push("a"));
    cluster.turns(0, 3500);
    drop(others);
    cluster.settle();
    assert_eq!(cluster.replies(client), [":2000|"]);
}

#[test]
fn a_shed_request_gives_its_reservation_back() {
    let mut cluster = Cluster::new(1, 1 << 20);
    cluster.connect(0);
    let reservation = cluster.node.memory_budget.requests.enqueue(1 << 20, 0);
    let Shard { core, clients, routing, execution, links, .. } = &mut cluster.cores[0].shard;
    let requester = &mut clients.session(0).requester;
    requester.reservation = Some(reservation);
    Dispatch { core, routing, execution, links, requester }.shed(&[b"RPUSH", b"a", b"x"], None);
    assert_eq!(reserved_bytes(&cluster), 0);
}

#[test]
fn a_large_request_that_is_exempt_from_shedding_waits_for_memory() {
    let mut cluster = Cluster::new(1, 1 << 20);
    cluster.connect(0);
    let _others = take_whole_budget(&cluster);
    let Shard { core, clients, routing, execution, links, .. } = &mut cluster.cores[0].shard;
    let requester = &mut clients.session(0).requester;
    let blocked = Dispatch { core, routing, execution, links, requester }.shed(&[&b"SUBSCRIBE"[..]; 2000], None);
    assert_eq!(blocked, Blocked::Memory);
}

#[test]
fn a_request_beyond_its_budget_borrows_the_memory_of_the_caches_for_a_time() {
    let mut cluster = Cluster::new(1, 1 << 20);
    cluster.cores[0].shard.limit_large_requests(100 << 10, 1024);
    let client = cluster.connect(0);
    let disk_reads = |cluster: &mut Cluster| {
        let count = |cluster: &Cluster| cluster.cores[0].shard.execution.engine().statistics().counts.disk_reads;
        let before = count(cluster);
        cluster.expect(client, "GET k", &["$1|v|"]);
        count(cluster) - before
    };
    cluster.expect(client, "SET k v", &["+OK|"]);
    assert_eq!(disk_reads(&mut cluster), 0);
    cluster.expect(client, &large_push("a"), &[":2000|"]);
    assert_eq!([disk_reads(&mut cluster), disk_reads(&mut cluster)], [1, 1]);
    cluster.turns(0, 1500);
    assert_eq!([disk_reads(&mut cluster), disk_reads(&mut cluster)], [1, 0]);
    assert_eq!(cluster.cores[0].shard.core.counts.get(AddedMetric::CacheSuspensions), 1);
}

#[test]
fn a_command_may_name_a_collection_again_but_not_without_end() {
    let mut cluster = Cluster::new(1, 1 << 20);
    let client = cluster.connect(0);
    cluster.expect(client, &format!("SADD a{}; SINTERCARD 3 a a a", names(4096)), &[":4096|", ":4096|"]);
    let keys = " a".repeat(4098);
    cluster.expect(client, &format!("SINTERCARD 4098{keys}; SUNIONSTORE b{keys}"), &[":4096|", ":4096|"]);
    cluster.expect(client, &format!("SDIFF{keys}; SDIFFSTORE c a none none"), &["*0|", ":4096|"]);
    let refusal = "-ERR the repeated keys exceed 16777216 elements: name each key once|";
    cluster.expect(client, &format!("ZUNION 4098{keys}; ZINTERSTORE b 4098{keys}"), &[refusal, refusal]);
}

#[test]
fn a_short_command_reserves_the_memory_of_the_value_that_it_pads() {
    for command in ["SETRANGE k 100000 x", "SETBIT k 800000 1", "BITFIELD k SET u8 #100000 1"] {
        let mut cluster = Cluster::new(1, 1 << 20);
        let client = cluster.connect(0);
        let budget = Arc::clone(&cluster.node.memory_budget);
        budget.set_capacity(256 << 10);
        let mut other = Reservation::empty(&budget);
        other.set(256 << 10);
        cluster.say(client, &format!("{command}; STRLEN k"));
        cluster.turns(0, 20);
        assert!(cluster.replies(client).is_empty() && budget.has_waiters(), "{command}");
        drop(other);
        cluster.settle();
        assert_eq!(cluster.replies(client)[1], ":100001|");
        assert_eq!(budget.reserved_bytes(), 0);
    }
}

#[test]
fn a_standalone_node_counts_the_long_values_that_its_open_batches_make() {
    let mut cluster = Cluster::new(1, 1 << 20);
    let client = cluster.connect(0);
    let mut open_bytes = |commands: &str| {
        cluster.say(client, commands);
        cluster.begin(0);
        cluster.arrive(client);
        let bytes = cluster.cores[0].shard.execution.local.open_bytes();
        cluster.end(0);
        cluster.settle();
        bytes
    };
    assert!(open_bytes("RPUSH a 1; RPUSH a 2; DEL a; SETRANGE a 199999 x") >= 200_000);
    assert!(
        open_bytes("SETBIT a 1 1; SETBIT a 2 1; SETBIT a 3 1") < 1000,
        "a string that does not grow shares its batch"
    );
}

#[test]
fn a_long_exists_counts_each_mention_of_a_key_and_reads_it_once_in_a_window() {
    let mut cluster = Cluster::new(2, 1 << 20);
    let client = cluster.connect(0);
    cluster.expect(client, "MSET a 1 b 2", &["+OK|"]);
    cluster.expect(client, &format!("EXISTS{}", " a absent b a".repeat(1500)), &[":4500|"]);
    let hits: u64 = cluster.cores.iter().map(|core| core.shard.core.hits).sum();
    assert!(hits <= 6, "{hits} reads have found their key");
}

#[test]
fn an_mget_that_cannot_fit_stops_reading() {
    let mut cluster = Cluster::new(1, 0);
    let client = cluster.connect(0);
    cluster.expect(client, "SETRANGE k 199999 x", &[":200000|"]);
    cluster.node.memory_budget.set_capacity(1 << 20);
    let replies = cluster.ask(client, &format!("MGET{}; STRLEN k", " k".repeat(4000)));
    assert_eq!(replies, ["-ERR the values of these keys do not fit into memory-limit: name fewer keys|", ":200000|"]);
    let fitting = cluster.node.memory_budget.command_bytes_max() as u64 / 2 / 200_000;
    assert!(cluster.cores[0].shard.core.hits < fitting + 100, "{} values were read", cluster.cores[0].shard.core.hits);
}

#[test]
#[ignore = "slow"]
fn a_request_that_can_never_fit_is_refused_like_any_other() {
    let mut cluster = Cluster::new(1, 1 << 20);
    let client = cluster.connect(0);
    let keys = " k".repeat(cluster.node.memory_budget.command_bytes_max() >> 10);
    let replies =
        cluster.ask(client, &format!("MULTI; SET a 1; SUNION{keys}; EXEC; WATCH{keys}; MULTI; SET a 1; EXEC"));
    let words: Vec<_> = replies.iter().map(|reply| reply.split([' ', '|']).next().unwrap()).collect();
    assert_eq!(words, ["+OK", "+QUEUED", "-OOM", "-EXECABORT", "-OOM", "+OK", "+QUEUED", "*-1"]);
    assert!(replies[2].starts_with("-OOM the command needs about"), "{}", replies[2]);
    cluster.expect(client, "EXISTS a", &[":0|"]);
}

#[test]
#[ignore = "slow"]
fn a_round_of_several_windows_has_all_its_replies_and_keeps_its_place() {
    const KEYS: usize = 5000;
    let keys = names(KEYS);
    let last = format!("k{}", KEYS - 1);
    for cores in [1, 2] {
        let mut cluster = Cluster::new(cores, 1 << 20);
        let [client, other] = [0; 2].map(|core| cluster.connect(core));
        cluster.ask(client, "CONFIG SET transactions per-key");
        let additions: String = (0..KEYS).map(|number| format!("SADD k{number} {number} all;")).collect();
        let replies = cluster.ask(client, &format!("MULTI; {additions} EXEC; SCARD {last}"));
        assert_eq!(replies[KEYS + 1..], [format!("*{KEYS}|{}", ":2|".repeat(KEYS)), ":2|".into()]);
        cluster.expect(client, &format!("SUNIONSTORE union{keys}; SINTER{keys}"), &[":5001|", "*1|$3|all|"]);

        cluster.expect(client, &format!("WATCH{keys}; MULTI; SET a 1; EXEC"), &["+OK|", "+OK|", "+QUEUED|", "*1|+OK|"]);
        cluster.expect(client, &format!("WATCH{keys}"), &["+OK|"]);
        cluster.expect(other, &format!("SADD {last} more"), &[":1|"]);
        cluster.expect(client, "MULTI; SET a 2; EXEC; GET a", &["+OK|", "+QUEUED|", "*-1|", "$1|1|"]);
        assert!(cluster.cores.iter().all(|core| core.shard.execution.observers.watches.is_empty()));
    }
}

#[test]
#[ignore = "slow"]
fn a_transaction_that_reads_much_leaves_the_core_and_takes_effect_once() {
    const MEMBERS: usize = 20_000;
    let mut cluster = Cluster::new(1, 16 << 20);
    let client = cluster.connect(0);
    for first in (0..MEMBERS).step_by(1000) {
        let members: String = (first..first + 1000).map(|number| format!(" {number}")).collect();
        cluster.ask(client, &format!("SADD a{members}; SADD b{members}; RPUSH list{members}"));
    }
    assert_eq!(long_commands(&cluster), 0);
    cluster.expect(client, "SINTERCARD 2 a b", &[&format!(":{MEMBERS}|")]);
    let after_intersection = long_commands(&cluster);
    assert!(after_intersection > 0);

    let replies = cluster.ask(client, "MULTI; INCR n; RPUSH list last; LRANGE list 0 -1; EXEC; GET n; LLEN list");
    assert!(replies[4].starts_with("*3|:1|:20001|*20001|$1|0|") && replies[4].ends_with("$4|last|"));
    assert_eq!(replies[5..], ["$1|1|", ":20001|"]);
    assert!(long_commands(&cluster) > after_intersection);
}
