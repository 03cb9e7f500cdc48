//! CLIENT TRACKING: its modes, and an execution for each of the rules C1 to C4 with its deliberate bug.

use annulus::node::telemetry::metrics::Metric;
use annulus_cluster::base::mutation::{Mutation, switch};

use super::connections::{Client, array, integer};
use super::interception::MessageKind;
use super::scripted::{cluster, three_nodes};
use crate::Options;
use crate::clock::{Instant, MILLISECOND, SECOND};
use crate::nodes::machine::client_address;
use crate::nodes::shape::Shape;
use crate::nodes::tracking::STALE_MAX;
use crate::nodes::{TRACKING_SEEDS, World};

const ALL_KEYS: &str = ">2 $10 invalidate _";
const NOTHING: [&str; 0] = [];

fn invalidation(key: &str) -> String {
    format!(">2 $10 invalidate {}", array(&[key]))
}

impl World {
    fn tracking_client(&mut self, node: usize, options: &str) -> Client {
        let client = self.client(node, 0);
        assert_eq!(self.ask_last(client, format!("HELLO 3; CLIENT TRACKING ON {options}").trim()), "+OK");
        client
    }

    /// The invalidations that a client gets until a pipeline has run without errors.
    #[track_caller]
    fn pushes_after(&mut self, sender: Client, commands: &str, receiver: Client) -> Vec<String> {
        let replies = [self.ask(sender, commands), self.replies(receiver)].concat();
        assert!(!replies.iter().any(|reply| reply.starts_with('-')), "{commands}: {replies:?}");
        replies.into_iter().filter(|reply| reply.contains("invalidate")).collect()
    }

    /// Whether within some time the client's last message is one that removes the key `k`.
    fn is_invalidated(&mut self, client: Client, within: Instant) -> bool {
        (0..within / (50 * MILLISECOND)).any(|_| {
            self.run_for(50 * MILLISECOND);
            self.replies(client).last().is_some_and(|last| *last == ALL_KEYS || *last == invalidation("k"))
        })
    }
}

#[track_caller]
fn holds_unless(mutation: Mutation, execution: impl Fn() -> bool) {
    assert!(execution());
    let _switched = switch(Some(mutation));
    assert!(!execution(), "{mutation:?} is not caught");
}

/// Four nodes, the one that is no replica of `k`, and a client of a replica, which has set `k`.
fn with_outsider(shape: Shape) -> (World, usize, Client) {
    let (mut world, replicas) = World::founded(Shape { founders: 4, machines: 4, ..shape }, "k").unwrap();
    let writer = world.client(replicas[0], 0);
    world.ask(writer, "SET k old");
    (world, (0..4).find(|node| !replicas.contains(node)).unwrap(), writer)
}

/// Reads of the key `@`, each with a write that changes it.
const READS: &[(&str, &str)] = &[
    ("GET @", "APPEND @ x"),
    ("MGET other @", "MSET @ 1"),
    ("EXISTS @", "INCR @"),
    ("DYN.GET @", "SET @ 1"),
    ("HGETALL @", "HINCRBY @ f 1"),
    ("XRANGE @ - +", "XADD @ * f v"),
    ("XREAD STREAMS other @ 0 0", "XADD @ * f v"),
    ("SUNION other @", "SADD @ a b; SPOP @"),
    ("MULTI; PTTL @; LLEN @; EXEC", "RPUSH @ a"),
    ("MULTI; INCR counter; GET @; EXEC", "SET from 1; RENAME from @"),
    ("WATCH @; GET @; UNWATCH", "INCR @"),
    ("EVAL return(redis.call('get',KEYS[1])) 1 @", "INCR @"),
    ("EVAL return(redis.call('get','@')) 2 counter from", "MULTI; INCR @; INCR counter; EXEC"),
    ("SELECT 3; GET @; SELECT 0", "SELECT 3; INCR @; SELECT 0"),
];

fn track_every_read<const NODES: usize>() {
    let (mut world, writers) = cluster::<NODES>(2);
    let (reader, writer) = (world.tracking_client(0, ""), writers[NODES - 1]);
    for (number, (read, write)) in READS.iter().enumerate() {
        let key = format!("k{number}");
        let [read, write] = [read, write].map(|commands| commands.replace('@', &key));
        assert_eq!(world.pushes_after(reader, &read, reader), NOTHING, "{read}");
        assert_eq!(world.pushes_after(writer, &write, reader), [invalidation(&key)], "{read}");
    }
    assert_eq!(world.pushes_after(reader, "SET k0 1; EVAL redis.call('incr',KEYS[1]) 1 k1", reader), NOTHING);
    assert_eq!(world.pushes_after(reader, "MULTI; SET k 1; GET k; DEL k; EXEC", reader), [invalidation("k")]);
    assert_eq!(world.pushes_after(writer, "FLUSHALL", reader), [ALL_KEYS]);
    assert!(world.ask_last(reader, "DYN.CONSISTENCY ATTRIBUTES yes; GET k").starts_with('|'));
    assert_eq!(world.pushes_after(writer, "SET k 1", reader), [invalidation("k")]);
    world.ask(reader, "GET k; RESET");
    world.run_to("empty tables", |world| world.count(Metric::TrackingBytes) == 0).unwrap();
}

#[test]
#[ignore = "slow"]
fn every_read_is_invalidated_once() {
    track_every_read::<1>();
    track_every_read::<4>();
}

fn follow_options<const NODES: usize>() {
    let (mut world, writers) = cluster::<NODES>(2);
    let cases = [
        ("OPTIN", "GET b; CLIENT CACHING yes; GET a; GET c"),
        ("OPTIN", "CLIENT CACHING yes; MULTI; PING; GET a; EXEC; GET b"),
        ("OPTIN", "MULTI; CLIENT CACHING yes; GET a; EXEC; GET b"),
        ("OPTOUT", "CLIENT CACHING no; GET b; MULTI; CLIENT CACHING no; EXEC; GET a"),
        ("NOLOOP", "MGET a b c|SET b 1; INCR c"),
        ("BCAST PREFIX a PREFIX bb", "GET c"),
        ("BCAST PREFIX a NOLOOP", "SET a 1|INCR a"),
    ];
    for (options, pipelines) in cases {
        let reader = world.tracking_client(0, options);
        for commands in pipelines.split('|') {
            assert_eq!(world.pushes_after(reader, commands, reader), NOTHING, "{options}: {commands}");
        }
        let pushes = world.pushes_after(writers[NODES - 1], "MSET a 1 b 1 c 1", reader);
        assert_eq!(pushes, [invalidation("a")], "{options}: {pipelines}");
    }
}

#[test]
#[ignore = "slow"]
fn the_options_choose_the_keys() {
    follow_options::<1>();
    follow_options::<4>();
}

#[test]
fn client_caching_covers_a_blocking_read_of_several_streams() {
    let (mut world, [writer, ..]) = cluster::<3>(2);
    world.ask(writer, "XADD a 1 f v; XADD b 1 f v");
    let reader = world.tracking_client(1, "OPTIN");
    assert!(world.ask(reader, "CLIENT CACHING yes; XREAD BLOCK 100 STREAMS a b 0 0")[1].starts_with("%2"));
    for key in ["b", "a"] {
        assert_eq!(world.pushes_after(writer, &format!("XDEL {key} 1-0"), reader), [invalidation(key)]);
    }
}

#[test]
fn a_get_keeps_its_context_while_another_client_tracks() {
    let (mut world, [client, ..]) = cluster::<3>(1);
    let untracked = world.ask_last(client, "HELLO 3; SET k 1; DYN.CONSISTENCY ATTRIBUTES yes; GET k");
    assert!(untracked.starts_with('|'), "{untracked}");
    world.tracking_client(1, "BCAST");
    assert_eq!(world.ask_last(client, "GET k"), untracked);
}

#[test]
fn a_broadcast_reaches_all_prefixes_of_a_key_and_names_no_forbidden_one() {
    let (mut world, [writer, ..]) = cluster::<3>(1);
    let readers =
        ["a", "aa", "ab", "abb", "abcd"].map(|prefix| world.tracking_client(0, &format!("BCAST PREFIX {prefix}")));
    let restricted = world.tracking_client(0, "BCAST");
    world.ask(restricted, "ACL SETUSER u on >p +@all ~z*; AUTH u p");
    assert_eq!(world.pushes_after(writer, "MSET abc 1 z 1", restricted), [invalidation("z")]);
    assert_eq!(readers.map(|reader| world.replies(reader).len()), [1, 0, 1, 0, 0]);
}

#[test]
fn a_redirect_reaches_a_subscriber_of_another_core_until_that_leaves() {
    let (mut world, [writer]) = cluster::<1>(2);
    let target = world.client(0, 1);
    let id = integer(&world.ask(target, "CLIENT ID; SUBSCRIBE __redis__:invalidate")[0]);
    let reader = world.tracking_client(0, &format!("REDIRECT {id}"));
    world.ask(reader, "MGET a b");
    assert_eq!(world.pushes_after(writer, "SET a 1", target), ["*3 $7 message $20 __redis__:invalidate *1 $1 a"]);
    world.close_client(target);
    world.run_for(MILLISECOND);
    assert_eq!(world.ask(reader, "SET b 1"), ["+OK".to_owned(), format!(">2 $21 tracking-redir-broken :{id}")]);
    let info = world.ask_last(reader, "CLIENT INFO");
    assert!(info.contains(" flags=tR ") && info.contains(&format!(" redir={id} ")), "{info}");
}

#[test]
fn a_write_between_a_read_and_its_registration_is_reported() {
    let execution = |options: &str| {
        let (mut world, outsider, writer) = with_outsider(three_nodes());
        let reader = world.client(outsider, 0);
        world.hold(|message| message.kind == MessageKind::Signal);
        world.say(reader, &format!("HELLO 3; CLIENT TRACKING {options}; GET k"));
        world.run_for(20 * MILLISECOND);
        world.ask(writer, "SET k new");
        world.deliver_held();
        world.run_for(SECOND);
        world.replies(reader).last().unwrap() != "$3 old"
    };
    holds_unless(Mutation::WatchWithoutVersion, || execution("ON"));
    holds_unless(Mutation::ReadBeforePrefix, || execution("ON BCAST"));
}

#[test]
#[ignore = "slow"]
fn a_lost_registration_or_report_invalidates_everything() {
    for loses_reports in [false, true] {
        holds_unless(Mutation::GapIgnored, || {
            let (mut world, outsider, writer) = with_outsider(three_nodes());
            let reader = world.tracking_client(outsider, "");
            world.ask(reader, "GET {k}other");
            world.hold(move |it| it.kind == MessageKind::Signal && (it.to == outsider) == loses_reports);
            world.ask(reader, "GET k");
            world.ask(writer, "SET k new");
            world.lose_held();
            world.is_invalidated(reader, STALE_MAX)
        });
    }
}

#[test]
#[ignore = "slow"]
fn a_node_that_is_cut_off_lets_nothing_stay_cached() {
    let execution = |options: &str| {
        let (mut world, _) = cluster::<3>(1);
        let reader = world.tracking_client(0, options);
        world.ask(reader, "DYN.CONSISTENCY R 1; GET k");
        world.cut(0, &[1, 2]);
        let is_flushed = world.is_invalidated(reader, STALE_MAX);
        world.run_for(SECOND);
        let is_read_invalidated = |_| {
            world.replies(reader);
            world.say(reader, "GET k");
            world.is_invalidated(reader, 600 * MILLISECOND)
        };
        is_flushed && (0..4).all(is_read_invalidated)
    };
    holds_unless(Mutation::SilenceIgnored, || execution(""));
    holds_unless(Mutation::WatchAtMinority, || execution(""));
    holds_unless(Mutation::WatchAtMinority, || execution("BCAST"));
}

#[test]
fn a_replica_that_stays_away_empties_the_caches_only_once() {
    let (mut world, [writer, ..]) = cluster::<3>(1);
    let reader = world.tracking_client(0, "");
    world.ask(reader, "GET k");
    world.cut(2, &[0, 1]);
    assert!(world.is_invalidated(reader, STALE_MAX));
    assert_eq!(world.ask(reader, "GET k"), ["_"]);
    assert!(!world.is_invalidated(reader, STALE_MAX));
    assert_eq!(world.pushes_after(writer, "SET k 1", reader), [invalidation("k")]);
}

#[test]
#[ignore = "slow"]
fn a_broadcast_covers_an_expiry_that_only_an_unreachable_member_knows() {
    for unreachable in [&[0][..], &[0, 2]] {
        let (mut world, [writer, other, _]) = cluster::<3>(1);
        world.ask(writer, "SET k v EX 12");
        let reader = world.tracking_client(0, "BCAST");
        world.cut(1, unreachable);
        world.run_for(11 * SECOND);
        assert_eq!(world.ask_last(other, "DYN.CONSISTENCY R 1; GET k"), "$1 v");
        world.replies(reader);
        assert!(world.is_invalidated(reader, STALE_MAX));
    }
}

#[test]
#[ignore = "slow"]
fn a_burst_on_a_healthy_link_empties_no_cache() {
    let (mut world, [operator, ..]) = cluster::<3>(1);
    let reader = world.tracking_client(0, "");
    for number in 0..145 {
        world.say(reader, &format!("GET {number}{}", "k".repeat(60_000)));
        assert_eq!(world.receive(reader, 1), ["_"]);
    }
    // One iteration ends the watches, whose names have more than 8 MiB.
    world.ask(operator, "CONFIG SET tracking-table-max-keys 1");
    world.run_for(STALE_MAX);
    assert_eq!((world.count(Metric::TrackedKeys), world.count(Metric::TrackingFlushes)), (1, 0));
}

#[test]
#[ignore = "slow"]
fn a_change_of_replicas_invalidates_their_keys() {
    holds_unless(Mutation::WatchOutlivesReplica, || {
        let (mut world, outsider, writer) = with_outsider(three_nodes());
        let (reader, leaving) = (world.tracking_client(outsider, ""), world.replicas_of("k")[2]);
        world.ask(reader, "GET k");
        world.ask(writer, &format!("DYN.ADMIN LEAVE {}", client_address(leaving)));
        world.run_to("the move", |world| world.replicas_of("k").contains(&outsider)).unwrap();
        world.is_invalidated(reader, SECOND)
    });
}

#[test]
fn an_invalidation_follows_a_delayed_reply_and_waits_for_no_blocked_client() {
    holds_unless(Mutation::InvalidationFirst, || {
        let (mut world, [writer]) = cluster::<1>(2);
        let reader = world.tracking_client(0, "");
        // The reply waits for the disk, and the one with a PUBLISH has several parts.
        world.say(reader, "MULTI; GET k; SET k 1; PUBLISH c m; EXEC");
        let follows = world.is_invalidated(reader, SECOND);
        world.ask(reader, "GET k");
        world.say(reader, "BLPOP queue 0");
        world.run_for(MILLISECOND);
        world.ask(writer, "DEL k");
        assert!(world.is_invalidated(reader, SECOND));
        follows
    });
}

#[test]
fn a_client_that_delays_a_shutdown_still_gets_invalidations() {
    let (mut world, [_, writer, _]) = cluster::<3>(1);
    world.ask(writer, "SET k v PX 500");
    let reader = world.tracking_client(0, "");
    assert_eq!(world.ask(reader, "GET k"), ["$1 v"]);
    world.hold(|message| message.kind == MessageKind::Accept);
    world.say(reader, "RPUSH list 1");
    world.run_to_held();
    world.stop(0, SECOND);
    assert!(world.is_invalidated(reader, SECOND));
}

#[test]
#[ignore = "slow"]
fn an_expiry_invalidates() {
    for (options, read) in [("", "TTL k"), ("BCAST", "GET k"), ("BCAST", "MULTI; GET k; INCR n; EXEC")] {
        holds_unless(Mutation::ExpiryNotInvalidated, || {
            let (mut world, outsider, writer) = with_outsider(three_nodes());
            world.ask(writer, "PEXPIRE k 500");
            let reader = world.tracking_client(outsider, options);
            world.ask(reader, read);
            assert!(!world.is_invalidated(reader, 200 * MILLISECOND));
            world.is_invalidated(reader, 400 * MILLISECOND)
        });
    }
}

#[test]
fn each_expiry_of_a_field_invalidates_its_hash() {
    for (nodes, fields, options) in [(1, 3, ""), (1, 200, "BCAST"), (3, 3, "BCAST"), (3, 200, "")] {
        let mut world = World::scripted(Shape { founders: nodes, machines: nodes, ..three_nodes() });
        world.found().unwrap();
        let (writer, pairs) = (world.client(0, 0), (0..fields).map(|field| format!("{field} v")).collect::<Vec<_>>());
        world.ask(writer, &format!("HSET k {}; HPEXPIRE k 500 FIELDS 1 0; HPEXPIRE k 900 FIELDS 1 1", pairs.join(" ")));
        let reader = world.tracking_client(0, options);
        assert_eq!(world.ask(reader, "HGET k 0"), ["$1 v"]);
        assert!(!world.is_invalidated(reader, 200 * MILLISECOND) && world.is_invalidated(reader, 300 * MILLISECOND));
        world.say(reader, "HGET k 1");
        assert!(world.is_invalidated(reader, 500 * MILLISECOND), "{nodes} {fields} {options}");
    }
}

#[test]
fn an_eviction_invalidates() {
    for options in ["", "BCAST PREFIX k"] {
        holds_unless(Mutation::EvictionNotInvalidated, || {
            let (mut world, outsider, writer) = with_outsider(Shape { is_cache: true, ..three_nodes() });
            let reader = world.tracking_client(outsider, options);
            assert_eq!(world.ask(reader, "GET k"), ["$3 old"]);
            let fill = |number| format!("SET {{k}}{number} {}; EXISTS k", "x".repeat(20_000));
            assert!((0..100).any(|number| world.ask_last(writer, &fill(number)) == ":0"));
            world.is_invalidated(reader, 200 * MILLISECOND)
        });
    }
}

#[test]
fn a_full_table_invalidates_the_keys_that_it_drops() {
    let (mut world, [operator]) = cluster::<1>(2);
    let reader = world.tracking_client(0, "");
    world.ask(reader, "MGET a b c d e f g h");
    assert_eq!(world.pushes_after(operator, "CONFIG SET tracking-table-max-keys 3", reader).len(), 5);
    assert!(world.ask_last(operator, "INFO stats").contains("tracking_total_keys:3 tracking_total_items:3"));
}

#[test]
#[ignore = "slow"]
fn the_seeded_workload_is_clean_and_finds_stale_values() {
    let seeds = || TRACKING_SEEDS.take(40);
    for seed in seeds().take(4) {
        assert_eq!(crate::run(seed, &Options::whole_nodes()).violation, None, "seed {seed}");
    }
    for mutation in [Mutation::SilenceIgnored, Mutation::ExpiryNotInvalidated] {
        let options = Options { mutation: Some(mutation), ..Options::whole_nodes() };
        assert!(seeds().any(|seed| crate::run(seed, &options).violation.is_some()), "{mutation:?}");
    }
}
