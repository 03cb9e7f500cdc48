//! RENAME, COPY and MOVE of large collections, whose pages are duplicated while the transaction holds its locks (rule P9).

use annulus::node::telemetry::metrics::Metric;
use annulus_object::ObjectView;
use annulus_object::value::tree::RootId;

use super::connections::Client;
use super::scripted::{LASTING, Outcome, three_nodes};
use super::trees::{TORN, with_elements};
use crate::clock::{Instant, MILLISECOND, SECOND};
use crate::nodes::World;
use crate::nodes::network::Link;
use crate::nodes::shape::Shape;
use crate::nodes::trees::SWEEP;

/// A list of this length needs dozens of windows.
const LENGTH: usize = 2000;
/// The sweeper fences a tree twice and frees its pages within this time.
const FREEING: Instant = 10 * SECOND;

fn founded(nodes: usize, cores: u16) -> Outcome<World> {
    let mut world = World::scripted(Shape { founders: nodes, machines: nodes, ..three_nodes() });
    world.machines.iter_mut().for_each(|machine| machine.cores = cores);
    world.found()?;
    Ok(world)
}

/// Asserts that a script passes, and that a deliberate bug makes it fail with this text.
fn assert_catches(script: impl Fn() -> Outcome, bug: &str, text: &str) {
    script().unwrap();
    let _on = annulus::deliberate_bug(bug).unwrap().switch_on();
    let violation = format!("{:?}", script().expect_err("the bug does harm"));
    assert!(violation.contains(text), "{violation}");
}

impl World {
    /// Begins to rename a long list `new` to `k`, and runs until the first of the new pages are written.
    fn begin_rename(&mut self, node: usize, slow_down: impl FnOnce(&mut Self)) -> Outcome<Client> {
        self.write_pages(node, &with_elements("RPUSH new", 0..LENGTH))?;
        self.run_for(100 * MILLISECOND);
        let written = self.count(Metric::PagesWritten);
        let client = self.client(node, 0);
        slow_down(self);
        self.say(client, "RENAME new k");
        self.run_to_count(Metric::PagesWritten, written)?;
        Ok(client)
    }

    fn slow_disks(&mut self, delay: Instant) {
        self.machines.iter_mut().for_each(|machine| machine.slow_disk = (LASTING, delay));
    }

    fn slow_links_from(&mut self, node: usize, slow_delay: Instant) {
        self.network.links[node].fill(Link { slow_until: LASTING, slow_delay, ..Link::default() });
    }

    /// Waits for the reply of a RENAME that takes longer than the sweeper does.
    fn finish_slow_rename(&mut self, client: Client) -> Outcome {
        self.run_for(FREEING);
        assert_eq!(self.replies(client), [""; 0], "the RENAME is still running");
        self.mend()?;
        assert_eq!(self.receive(client, 1), ["+OK"]);
        self.restart_all()?;
        self.expect_list(0..LENGTH)
    }
}

/// The commands that fill the key `a`, and one that reads the key `#`.
fn collections() -> [(String, &'static str); 6] {
    let with_pairs = |command: &str| (0..80).fold(command.to_owned(), |command, it| format!("{command} {it} {it}"));
    let entries: String = (1..40).map(|id| format!("XADD a {id} field {id}; ")).collect();
    [
        (with_elements("RPUSH a", 0..150), "LRANGE # 0 -1"),
        (with_elements("SADD a", 0..150) + "; PEXPIREAT a 1900000000000", "SMEMBERS #; PEXPIRETIME #"),
        (with_pairs("ZADD a"), "ZRANGE # 0 -1 WITHSCORES; ZSCORE # 70"),
        (with_pairs("HSET a"), "HGETALL #"),
        (
            with_pairs("HSET a") + "; " + &with_elements("HPEXPIREAT a 1900000000000 FIELDS 40", 0..40),
            "HGETALL #; HPEXPIRETIME # FIELDS 2 39 40; PEXPIRETIME #",
        ),
        (entries + "XGROUP CREATE a g 0; XREADGROUP GROUP g c COUNT 20 STREAMS a >", "XRANGE # - +; XPENDING # g"),
    ]
}

fn duplicate_each_type(nodes: usize, cores: u16) -> Outcome {
    let mut world = founded(nodes, cores)?;
    for (fill, read) in collections() {
        let client = world.client(nodes - 1, 0);
        world.ask(client, &fill);
        let expected = world.ask(client, &read.replace('#', "a"));
        assert!(expected.iter().all(|reply| !reply.starts_with('-')), "{expected:?}");
        let replies = world.ask(client, "COPY a b; RENAME a c; RENAMENX c b; RENAMENX c d; COPY d e; MOVE e 1");
        assert_eq!(replies, [":1", "+OK", ":0", ":1", ":1", ":1"]);
        world.restart_all()?;
        let client = world.client(0, 0);
        assert_eq!(world.ask(client, "EXISTS a c e"), [":0"]);
        for key in ["b", "d"] {
            assert_eq!(world.ask(client, &read.replace('#', key)), expected, "{key}");
        }
        assert_eq!(world.ask(client, "DEL b d; SELECT 1"), [":2", "+OK"]);
        assert_eq!(world.ask(client, &read.replace('#', "e")), expected);
        assert_eq!(world.ask(client, "DEL e"), [":1"]);
    }
    world.wait_for_sweep(SWEEP)
}

#[test]
#[ignore = "slow"]
fn a_standalone_node_renames_copies_and_moves_each_type() -> Outcome {
    duplicate_each_type(1, 1)?;
    duplicate_each_type(1, 3)
}

#[test]
#[ignore = "slow"]
fn a_cluster_renames_copies_and_moves_each_type() -> Outcome {
    duplicate_each_type(4, 1)
}

#[test]
#[ignore = "slow"]
fn a_transaction_edits_a_collection_before_and_after_it_renames_it() -> Outcome {
    for nodes in [1, 3] {
        let mut world = founded(nodes, 2)?;
        world.write_pages(0, &with_elements("RPUSH new", 0..200))?;
        world.write_pages(0, &with_elements("SADD k", 0..100))?;
        world.restart_all()?;
        let client = world.client(0, 0);
        let commands =
            "MULTI; LPOP new 10; RENAME new other; RPUSH other 200; RENAME other k; LINDEX k 90; LPOP k; EXEC";
        assert!(world.ask_last(client, commands).ends_with("+OK :191 +OK $3 100 $2 10"));
        world.restart_all()?;
        world.expect_list(11..201)?;
    }
    Ok(())
}

/// A set that has had many small writes has a long redo log, whose segments are not loaded after a restart.
#[test]
#[ignore = "slow"]
fn a_duplicate_has_the_commits_of_a_long_redo_log() -> Outcome {
    let mut world = founded(1, 2)?;
    world.write_pages(0, &with_elements("SADD a", 0..400))?;
    let client = world.client(0, 0);
    for member in 400..500 {
        world.say(client, &format!("SADD a {member}"));
        world.receive(client, 1);
    }
    let expected = world.ask(client, "SMEMBERS a");
    assert!(world.count(Metric::SegmentsWritten) > 0);
    world.restart_all()?;
    let client = world.client(0, 0);
    assert_eq!(world.ask(client, "RENAME a b"), ["+OK"]);
    assert_eq!(world.ask(client, "SMEMBERS b"), expected);
    Ok(())
}

#[test]
#[ignore = "slow"]
fn the_sweeper_of_a_standalone_node_keeps_the_pages_of_a_running_rename() {
    let script = || {
        let mut world = founded(1, 1)?;
        let client = world.begin_rename(0, |world| world.slow_disks(600 * MILLISECOND))?;
        world.finish_slow_rename(client)
    };
    assert_catches(script, "duplicate-swept", TORN);
}

/// The destination is a counter, so a fence writes nothing that the transaction could notice.
fn rename_beside_sweeper(has_optimistic_locks: bool) -> Outcome {
    let (mut world, [_, _, third]) = World::founded(three_nodes(), "k")?;
    if has_optimistic_locks {
        let processes = world.machines.iter_mut().filter_map(|machine| machine.process.as_mut());
        for core in processes.flat_map(|process| &mut process.cores) {
            core.shard.as_mut().expect("no turn is running").limit_small_transactions(0, 4);
        }
    }
    world.script(third, "INCR k")?;
    let client = world.begin_rename(third, |world| world.slow_links_from(third, 200 * MILLISECOND))?;
    world.finish_slow_rename(client)
}

#[test]
#[ignore = "slow"]
fn the_fence_of_another_node_waits_for_a_running_rename() {
    rename_beside_sweeper(false).unwrap();
    assert_catches(|| rename_beside_sweeper(true), "duplicate-without-lease", TORN);
}

/// The coordinator is cut off for so long that the sweeper frees the pages which it has written.
#[test]
#[ignore = "slow"]
fn a_rename_that_has_lost_its_lock_commits_no_freed_pages() -> Outcome {
    let (mut world, [first, _, third]) = World::founded(three_nodes(), "k")?;
    world.script(third, "INCR k")?;
    let client = world.begin_rename(third, |world| world.slow_links_from(third, 20 * MILLISECOND))?;
    world.run_for(500 * MILLISECOND);
    let freed = world.count(Metric::PagesFreed);
    world.isolate(third);
    world.run_to_count(Metric::PagesFreed, freed)?;
    world.mend()?;
    let reply = world.receive(client, 1).remove(0);
    if reply != "+OK" {
        assert!(reply.contains("nothing was changed"), "{reply}");
        assert_eq!(world.script(first, "GET k")?, "$1 1");
        world.script(first, "RENAME new k")?;
    }
    world.restart_all()?;
    world.expect_list(0..LENGTH)?;
    world.script(first, "DEL k")?;
    world.wait_for_sweep(SWEEP)
}

#[test]
#[ignore = "slow"]
fn a_crash_during_a_rename_keeps_both_keys_and_leaves_no_pages() -> Outcome {
    for nodes in [1, 3] {
        let mut world = founded(nodes, 2)?;
        world.push_and_trim(0, 0..100)?;
        world.begin_rename(0, |world| world.slow_disks(50 * MILLISECOND))?;
        world.run_for(200 * MILLISECOND);
        world.lose_power(0);
        world.mend()?;
        world.run_for(FREEING);
        world.expect_list(0..100)?;
        assert_eq!(world.script(0, "LLEN new")?, format!(":{LENGTH}"));
        world.script(0, "DEL k new")?;
        world.wait_for_sweep(SWEEP)?;
    }
    Ok(())
}

/// The members wait for the transaction, so FLUSHALL fails until that has ended, and then meets its cleanup.
#[test]
#[ignore = "slow"]
fn flushall_during_a_long_rename_leaves_neither_keys_nor_pages() -> Outcome {
    let (mut world, [first, _, third]) = World::founded(three_nodes(), "k")?;
    let client = world.begin_rename(third, |world| world.slow_links_from(third, 80 * MILLISECOND))?;
    world.script(first, "FLUSHALL")?;
    world.mend()?;
    world.receive(client, 1);
    assert_eq!(world.script(first, "EXISTS k new")?, ":0");
    world.wait_for_sweep(SWEEP)
}

/// The first replica gives the root its dot, and its clock is ahead.
#[test]
fn a_root_is_no_younger_than_the_pages_that_were_copied_for_it() {
    let is_root_younger = || {
        let (mut world, [first, _, third]) = World::founded(three_nodes(), "k").unwrap();
        world.write_pages(third, &with_elements("RPUSH new", 0..100)).unwrap();
        world.machines[first].clock.jump(world.now, 300);
        world.script(third, "RENAME new k").unwrap();
        world.run_for(200 * MILLISECOND);
        let partition = world.partition_of("k");
        let engine = world.engine_of(third, partition);
        let mut object = Vec::new();
        engine.object(&engine.key(b"k", partition), &mut object);
        let root = ObjectView::checked_before(&object).only_sibling().unwrap();
        root.made_by().clock > RootId::of(root.value.unwrap()).unwrap().tree.birth()
    };
    assert!(!is_root_younger());
    let _on = annulus::deliberate_bug("duplicate-born-at-commit").unwrap().switch_on();
    assert!(is_root_younger(), "a flush marker between the two births would tear the tree");
}

#[test]
#[ignore = "slow"]
fn the_writers_of_other_nodes_do_not_starve_a_rename() -> Outcome {
    let mut world = founded(3, 1)?;
    world.write_pages(0, &with_elements("RPUSH new", 0..LENGTH))?;
    let [renamer, writer] = [0, 1].map(|node| world.client(node, 0));
    world.slow_disks(5 * MILLISECOND);
    world.say(renamer, "RENAME new k");
    let mut length = LENGTH;
    loop {
        world.say(writer, &format!("RPUSHX new {length}"));
        if world.receive(writer, 1) == [":0"] {
            break;
        }
        length += 1;
        assert!(length < LENGTH + 20, "the RENAME never gets its turn");
    }
    assert_eq!(world.receive(renamer, 1), ["+OK"]);
    world.mend()?;
    world.expect_list(0..length)
}

#[test]
fn transactions_that_share_the_batch_of_a_rename_do_not_wait_for_it() -> Outcome {
    let mut world = founded(1, 1)?;
    world.write_pages(0, &with_elements("RPUSH new", 0..300))?;
    let [renamer, other] = [0, 0].map(|node| world.client(node, 0));
    world.ask(other, "SET a 1");
    world.slow_disks(20 * MILLISECOND);
    world.say(renamer, "RENAME new k");
    world.say(other, "RENAME a b");
    assert_eq!(world.receive(other, 1), ["+OK"]);
    assert_eq!(world.replies(renamer), [""; 0]);
    assert_eq!(world.receive(renamer, 1), ["+OK"]);
    world.expect_list(0..300)
}

#[test]
#[ignore = "slow"]
fn a_full_cluster_renames_a_queue_but_does_not_copy_it() -> Outcome {
    let mut world = founded(3, 1)?;
    world.write_pages(0, &with_elements("RPUSH new", 0..100))?;
    (0..3).for_each(|node| world.fill_disk(node, world.now + LASTING, false));
    world.run_to("a refused write", |world| world.try_script(0, "SET a 1").is_ok_and(|it| it.starts_with('-')))?;
    world.run_for(SECOND);
    assert!(world.try_script(0, "COPY new other")?.starts_with("-MISCONF"));
    assert_eq!(world.try_script(0, "RENAME new k")?, "+OK");
    assert_eq!(world.try_script(0, "LLEN k")?, ":100");
    Ok(())
}
