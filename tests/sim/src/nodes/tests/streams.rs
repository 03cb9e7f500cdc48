//! The rules of streams, each with its deliberate bug, and streams beside the other features.

use annulus::node::telemetry::metrics::Metric;
use annulus_cluster::base::mutation::Mutation;
use annulus_object::Fullness;
use annulus_rdb::stream::{Builder, Header, Item};
use annulus_rdb::{Spool, Value};

use super::connections::Client;
use super::interception::MessageKind;
use super::scripted::{cluster, cluster_with, three_nodes};
use crate::clock::{Instant, MILLISECOND, SECOND};
use crate::nodes::shape::Shape;
use crate::nodes::trees::full_nodes::REPORTED;
use crate::nodes::{STREAM_SEEDS, World};
use crate::versions::RollingUpgrade;
use crate::{Options, run};

/// A read has begun to wait by then, and a woken one has its reply.
const BLOCKED: Instant = 100 * MILLISECOND;

fn assert_catches(script: fn(), bug: Mutation, text: &str) {
    script();
    super::full_nodes::assert_catches(script, bug, text);
}

fn ids(reply: &str) -> Vec<&str> {
    reply
        .split(' ')
        .filter(|word| word.starts_with(|first: char| first.is_ascii_digit()) && word.contains('-'))
        .collect()
}

/// Gives the stream `s` the ids 1 to `count`, and the group `g` before them.
fn fill(world: &mut World, client: Client, count: usize) {
    let adds: String = (1..=count).map(|ms| format!("XADD s {ms} field value; ")).collect();
    assert_eq!(world.ask_last(client, &format!("{adds}XGROUP CREATE s g 0")), "+OK");
}

#[test]
fn an_emptied_stream_keeps_its_last_id() {
    let script = || {
        let (mut world, [client]) = cluster_with::<1>(1, &[("page-size", "32")]);
        fill(&mut world, client, 60);
        assert_eq!(world.ask(client, "XTRIM s MAXLEN 0; XADD s 60-* f v"), [":60", "$4 60-1"], "ids start again");
    };
    assert_catches(script, Mutation::EmptyStreamVanishes, "ids start again");
}

#[test]
fn a_slow_clock_appends_above_the_last_id() {
    let script = || {
        let (mut world, [fast, slow, _]) = cluster::<3>(1);
        world.machines[0].clock.jump(world.now, 400);
        let added = [fast, slow].map(|client| world.ask_last(client, "XADD s * f v"));
        let read = world.ask_last(slow, &format!("XREAD STREAMS s {}", ids(&added[0])[0]));
        assert_eq!(ids(&read), ids(&added[1]), "the reader skips");
    };
    assert_catches(script, Mutation::IdFromClock, "the reader skips");
}

/// Only one replica stores entry 7, and its node reads after a restart. Then the others go on without it.
fn read_beside_write_in_doubt(read: &str) {
    let (mut world, [first, second, _]) = World::founded(three_nodes(), "s").unwrap();
    world.script(first, "XADD s 5 f v").unwrap();
    world.run_for(BLOCKED);
    world.hold(|message| matches!(message.kind, MessageKind::Accept | MessageKind::Replicate));
    world.begin(first, "XADD s 7 f v");
    world.run_for(20 * MILLISECOND);
    world.crash(first, MILLISECOND, false);
    world.lose_held();
    world.hold(|message| message.kind == MessageKind::Replicate);
    world.run_for(SECOND);
    let seen = world.script(first, read).unwrap().replace("\r\n", " ");
    world.isolate(first);
    let client = world.client(second, 0);
    let all = world.ask_last(client, "XADD s 6 f v; XRANGE s - +");
    assert!(ids(&all).starts_with(&ids(&seen)), "the reader skips: {seen}, and then {all}");
}

#[test]
fn a_read_shows_only_chosen_entries() {
    assert_catches(|| read_beside_write_in_doubt("XREAD STREAMS s 0"), Mutation::StreamQuorumRead, "the reader skips");
    read_beside_write_in_doubt("XREAD STREAMS s other 0 0");
    read_beside_write_in_doubt("EVAL_RO return(redis.call('XRANGE',KEYS[1],'-','+')) 1 s");
}

#[test]
fn without_a_majority_only_a_stale_dump_reads_entries() {
    let script = || {
        let (mut world, [client, ..]) =
            cluster_with::<3>(1, &[("relaxed-commands", "true"), ("when-cut-off", "serve")]);
        fill(&mut world, client, 1);
        world.isolate(0);
        assert_eq!(world.ask(client, "EVAL return(redis.call('INCR',KEYS[1])) 1 n; XLEN s"), [":1"; 2]);
        let read = "return(redis.call('XRANGE',KEYS[1],'-','+')) 1 s";
        for commands in
            [&format!("EVAL {read}"), &format!("EVAL_RO {read}"), &format!("MULTI; EVAL {read}; EXEC"), "DYN.XDUMP s"]
        {
            let reply = world.ask_last(client, commands);
            assert!(reply.contains("NOQUORUM"), "a quorum read: {commands}: {reply}");
        }
        assert!(world.ask_last(client, "DYN.XDUMP s STALE").contains("value"));
    };
    assert_catches(script, Mutation::StreamQuorumRead, "a quorum read: EVAL ");
}

#[test]
fn a_deleted_consumer_takes_only_its_own_pending_entries() {
    for page_size in ["32", "1024"] {
        let (mut world, [client]) = cluster_with::<1>(1, &[("page-size", page_size)]);
        fill(&mut world, client, 80);
        for (name, count) in [("few", 1), ("many", 19), ("rest", 20)].repeat(2) {
            world.ask(client, &format!("XREADGROUP GROUP g {name} COUNT {count} STREAMS s >"));
        }
        for (name, owned, left) in [("few", 2, 78), ("many", 38, 40), ("rest", 40, 0)] {
            assert_eq!(world.ask_last(client, &format!("XGROUP DELCONSUMER s g {name}")), format!(":{owned}"));
            let state =
                world.ask(client, &format!("XPENDING s g - + 99; XPENDING s g - + 99 {name}; XINFO CONSUMERS s g"));
            assert!(ids(&state[0]).len() == left && !state.concat().contains(name), "{state:?}");
        }
        assert_eq!(world.ask(client, "XLEN s"), [":80"]);
    }
}

#[test]
fn a_read_of_cold_streams_delivers_each_entry_once() {
    let (mut world, [writer, reader, ..]) = cluster_with::<5>(1, &[("page-size", "32")]);
    let keys = "a b c d e f s";
    fill(&mut world, writer, 60);
    for key in keys.split(' ').take(6) {
        assert_eq!(world.ask(writer, &format!("COPY s {key}")), [":1"]);
    }
    world.run_for(2 * SECOND);
    let (read, fetched) =
        (format!("XREADGROUP GROUP g c STREAMS {keys}{}", " >".repeat(7)), world.count(Metric::PagesFetched));
    assert_eq!(ids(&world.ask_last(reader, &read)).len(), 7 * 60);
    assert!(world.count(Metric::PagesFetched) > fetched);
    assert_eq!(world.ask(reader, &read), ["*-1"]);
}

#[test]
fn a_trim_of_more_pages_than_a_root_lists_is_refused_with_advice() {
    let mut world = World::scripted(Shape { founders: 1, machines: 1, ..three_nodes() });
    world.machines[0].sizes.limits.large_segment_bytes_min = 224 << 10;
    let length = world.machines[0].sizes.limits.value_bytes_max() / 16;
    world.found().unwrap();
    let client = world.client(0, 0);
    fill(&mut world, client, length);
    for reply in world.ask(client, "XTRIM s MAXLEN 0; XADD s MAXLEN 1 * f v") {
        assert!(reply.ends_with("with ~ and LIMIT"), "{reply}");
    }
    assert_eq!(world.ask(client, "XTRIM s MAXLEN ~ 0 LIMIT 500; XLEN s"), [":500", &format!(":{}", length - 500)]);
}

#[test]
fn a_delivered_entry_outlasts_the_consumers_node() {
    let script = || {
        let (mut world, [dying, other, _]) = cluster::<3>(1);
        fill(&mut world, other, 2);
        assert_eq!(ids(&world.ask_last(dying, "XREADGROUP GROUP g a COUNT 1 STREAMS s >")), ["1-0"]);
        world.lose_power(0);
        world.heal().unwrap();
        assert_eq!(ids(&world.ask_last(other, "XAUTOCLAIM s g b 10 0")), ["0-0", "1-0"], "a message is lost");
    };
    assert_catches(script, Mutation::CursorWithoutPending, "a message is lost");
}

#[test]
fn a_write_wakes_all_readers_and_one_consumer_of_each_group() {
    let script = || {
        let (mut world, clients) = cluster::<4>(2);
        world.ask(clients[0], "XADD s 1 f v; XGROUP CREATE s g $; XGROUP CREATE s h $; XGROUP CREATE t h $ MKSTREAM");
        let replicas = world.replicas_of("s");
        let outsider = (0..4).find(|node| !replicas.contains(node)).unwrap();
        for (ms, node) in [(2, replicas[1]), (4, outsider)] {
            let reads = [
                "XREAD BLOCK 0 STREAMS s $",
                "XREAD BLOCK 0 STREAMS t s $ $",
                "XREADGROUP GROUP g a BLOCK 0 STREAMS s >",
                "XREADGROUP GROUP h a BLOCK 0 STREAMS t s > >",
                "XREADGROUP GROUP g b BLOCK 0 STREAMS s >",
            ];
            let [woken @ .., behind] = reads.map(|read| {
                let client = world.client(node, 0);
                world.say(client, read);
                world.run_for(BLOCKED);
                client
            });
            for (ms, served) in [(ms, &woken[..]), (ms + 1, &[behind])] {
                world.ask(clients[0], &format!("XADD s {ms} f v"));
                world.run_for(BLOCKED);
                for client in served {
                    assert_eq!(ids(&world.replies(*client).concat()), [format!("{ms}-0")], "an entry is skipped");
                }
            }
            world.ask(clients[0], "XGROUP SETID s h $");
        }
    };
    assert_catches(script, Mutation::DollarResolvedAgain, "an entry is skipped");
}

#[test]
fn idle_readers_do_not_wake_each_other() {
    let (mut world, clients) = cluster::<3>(1);
    fill(&mut world, clients[0], 1);
    world.ask(clients[0], "XGROUP SETID s g $");
    world.isolate(2);
    world.say(clients[0], "XREADGROUP GROUP g a BLOCK 0 STREAMS s >");
    world.say(clients[1], "XREAD BLOCK 0 STREAMS s t $ $");
    world.run_for(SECOND);
    let before = world.count(Metric::Claims);
    world.run_for(3 * SECOND);
    assert!(world.count(Metric::Claims) - before <= 20);
    assert!(world.ask_last(clients[2], "XRANGE s - +").starts_with("-NOQUORUM"));
    world.script(1, "DEL s").unwrap();
    assert!(world.receive(clients[0], 1)[0].starts_with("-NOGROUP"));
    assert!(world.replies(clients[1]).is_empty());
}

#[test]
fn consumers_drain_a_full_node() {
    for (fullness, count) in [(Fullness::Memory, 60), (Fullness::Disk, 60), (Fullness::Disk, 15)] {
        let (mut world, replicas) = World::founded(three_nodes(), "s").unwrap();
        let client = world.client(0, 0);
        fill(&mut world, client, count);
        for node in replicas {
            world.fill(node, fullness);
        }
        world.run_for(REPORTED);
        let refused = world.ask_last(client, "XADD s * f v");
        assert!(refused.starts_with("-OOM") || refused.starts_with("-MISCONF"), "{refused}");
        // Each delivery finds the long redo log of the one before it.
        let read = "XREADGROUP GROUP g a-consumer-with-a-long-name COUNT 25 STREAMS s >";
        let delivered = world.ask(client, &[read; 3].join(";")).join(" ");
        let replies = world.ask(client, &format!("XACK s g {}; XTRIM s MAXLEN 0", ids(&delivered).join(" ")));
        assert_eq!(replies, vec![format!(":{count}"); 2], "{delivered}");
    }
}

#[test]
#[ignore = "slow"]
fn a_full_node_limits_pending_entries_and_consumers() {
    for (fullness, refusal) in [(Fullness::Memory, "-OOM"), (Fullness::Disk, "-MISCONF")] {
        let (mut world, replicas) = World::founded(three_nodes(), "s").unwrap();
        let client = world.client(0, 0);
        assert_eq!(world.ask_last(client, "CONFIG SET proto-max-bulk-len 1048576"), "+OK");
        fill(&mut world, client, 135);
        for number in 0..13 {
            world.ask(client, &format!("XREADGROUP GROUP g {number} COUNT 10 STREAMS s >"));
        }
        world.ask(client, "XGROUP CREATE other g 0 MKSTREAM");
        // With this name 128 pending entries reach the limit.
        let name = "c".repeat(4000);
        let read = format!("XREADGROUP GROUP g {name} COUNT 1 STREAMS s >");
        assert_eq!(ids(&world.ask_last(client, &read)), ["131-0"]);
        for node in replicas {
            world.fill(node, fullness);
        }
        world.run_for(REPORTED);
        for number in 0..128 {
            assert_eq!(world.ask_last(client, &format!("XCLAIM s g {number} 0 999")), "*0");
        }
        let of_two = format!("XREADGROUP GROUP g {name} COUNT 1 STREAMS s other > >");
        for command in
            [&read, &of_two, &format!("XCLAIM s g {name} 0 135 FORCE"), &format!("XCLAIM s g new-{name} 0 1")]
        {
            let reply = world.ask_last(client, command);
            assert!(reply.starts_with(refusal), "{command:.20}: {reply}");
        }
        assert_eq!(ids(&world.ask_last(client, &format!("XCLAIM s g {name} 0 1"))), ["1-0"]);
        assert_eq!(world.ask_last(client, "XACK s g 1 2 3 4"), ":4");
        assert_eq!(ids(&world.ask_last(client, &read)), ["132-0"]);
        assert_eq!(world.ask_last(client, "XACK s g 5"), ":1");
        assert_eq!(ids(&world.ask_last(client, &of_two)), ["133-0"]);
    }
}

#[test]
fn a_stream_in_a_cart_keyspace_needs_a_majority() {
    let (mut world, [cut_off, other, _]) = cluster::<3>(1);
    world.script(0, "DYN.ADMIN KEYSPACE SET s preset cart").unwrap();
    world.wait_for_equal_keyspaces().unwrap();
    fill(&mut world, other, 1);
    world.isolate(0);
    for command in ["XADD s 3 f v", "XADD s2 3 f v", "XRANGE s - +", "XREADGROUP GROUP g a STREAMS s >"] {
        assert!(world.ask_last(cut_off, command).starts_with("-NOQUORUM"), "{command}");
    }
    world.ask(other, "XADD s 2 f v");
    world.mend().unwrap();
    assert_eq!(ids(&world.ask_last(cut_off, "XRANGE s - +")), ["1-0", "2-0"]);
}

#[test]
fn streams_wait_for_the_last_upgrade() {
    let mut world = World::scripted(three_nodes());
    world.upgrade = RollingUpgrade::with_one_older(3, 2, 9);
    for machine in &mut world.machines {
        machine.sizes.limits.large_segment_bytes_min = 1 << 20;
        machine.sizes.limits.waiting_bytes_max = 1 << 20;
    }
    world.found().unwrap();
    let client = world.client(0, 0);
    for command in ["XADD s 1 f v", "XGROUP CREATE s g 0 MKSTREAM", "EVAL redis.call('XADD',KEYS[1],1,1,1) 1 s"] {
        assert!(world.ask_last(client, command).contains("upgrade all members"), "{command}");
    }
    // The refusal shares a round with edits of a tree.
    world.ask(client, &format!("RPUSH k{}", " element".repeat(40)));
    world.say(
        client,
        "LPOP k; RPUSH k x; EVAL redis.call('DEL',KEYS[1])redis.call('XADD',KEYS[1],1,1,1) 1 k; RPUSH k y",
    );
    assert!(world.receive(client, 4)[2].contains("upgrade all members"));
    assert_eq!(world.ask(client, "LLEN k; LRANGE k -2 -1"), [":41", "*2 $1 x $1 y"]);
    // A large payload runs on a separate thread, which gives the stream its pages.
    for bytes in [1, 600_000] {
        let mut builder = Builder::new(Spool::in_memory());
        builder.add(Item::Header(Header { last_id: 1, max_deleted_id: 0, entries_added: 1 })).unwrap();
        builder.add(Item::Entry(1, vec![b"f".to_vec(), vec![b'v'; bytes]])).unwrap();
        let payload = annulus_rdb::dump(&Value::Stream(builder.finish().unwrap().into()));
        world.say_bytes(client, &[b"RESTORE", b"s", b"0", &payload]);
        let reply = world.receive(client, 1).concat();
        assert!(reply.contains("upgrade all members"), "{reply}");
    }
    world.upgrade.install(2);
    world.stop(2, MILLISECOND);
    world.heal().unwrap();
    world.script(0, "XADD s 1 f v").unwrap();
}

#[test]
#[ignore = "slow"]
fn seeds_with_streams_are_clean() {
    for seed in STREAM_SEEDS.skip(2).take(6) {
        let report = run(seed, &Options::whole_nodes());
        assert_eq!(report.violation, None, "seed {seed}");
        assert!(report.nodes.unwrap().acknowledged > 20, "seed {seed}");
    }
}
