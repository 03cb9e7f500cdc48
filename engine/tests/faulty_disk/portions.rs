//! Work on many keys is done a portion at a time, and ends as if it had been done at once.

use crate::support::{Node, partition_of};
use annulus_engine::disk::memory::{MemoryDisk, block_on};
use annulus_engine::{Durability, Limits};
use annulus_object::{Actor, Clock, Context, Dot, Object, Sibling};

/// One value of each of these nodes, none of which has seen another.
fn written_by(node: &Node, writers: std::ops::Range<u64>, expires_at_ms: u64) -> Object {
    let mut object = Object::default();
    for writer in writers {
        let dot = Dot::new(Clock::from_unix_ms(node.now_ms, 1), Actor::new(writer, 1));
        let sibling = Sibling { dot, expires_at_ms, value: Some(vec![1]), value_dot: None, ends_at_ms: expires_at_ms };
        object.merge(Object::single(sibling, Context::default()));
    }
    object
}

#[test]
fn a_tree_that_gets_more_leaves_has_all_siblings_also_of_keys_that_change_meanwhile() {
    let mut node = Node::among_others(Durability::Memory, Limits::PRODUCTION);
    let names = (0..).map(|number| format!("key-{number}").into_bytes());
    let names: Vec<_> = names.filter(|name| partition_of(name) == 0).take(6_400).collect();
    for (number, name) in names.iter().enumerate() {
        assert!(node.take(name, &written_by(&node, 1..3, 0)));
        if let Some(earlier) = number.checked_sub(6_000) {
            assert!(node.take(&names[earlier], &written_by(&node, 3..4, 0)));
        }
    }
    assert_eq!(node.cores[0].merkle_tree(0).leaf_count(), 256);
    node.check_trees();
}

fn with_expired_keys(count: u64) -> Node {
    let mut node = Node::among_others(Durability::Memory, Limits::PRODUCTION);
    let object = written_by(&node, 1..2, node.now_ms + 100);
    (0..count).for_each(|number| assert!(node.take(format!("key-{number}").as_bytes(), &object)));
    node.now_ms += 100;
    node.tick();
    node
}

#[test]
fn keys_of_one_tick_expire_over_many_iterations_and_then_the_core_may_sleep() {
    let mut node = with_expired_keys(3_000);
    let (core, mut before) = (&mut node.cores[0], 3_000);
    for now_us in 0..64 {
        assert!(before - core.keys() <= 128, "{before} keys, and then {}", core.keys());
        before = core.keys();
        core.end_turn(now_us);
    }
    assert!(core.keys() == 0 && !core.is_expiring());
}

#[test]
fn a_core_with_few_iterations_does_not_fall_behind_with_expiry() {
    let mut node = with_expired_keys(3_000);
    assert!(node.cores[0].is_expiring());
    node.tick();
    assert_eq!(node.cores[0].keys(), 0);
}

#[test]
fn the_records_of_one_read_are_flushed_over_many_iterations() {
    // A segment is one read.
    let bytes = 256 << 10;
    let limits =
        Limits { segment_bytes_min: bytes, segment_bytes_max: bytes, frame_bytes_max: 128 << 10, ..Limits::PRODUCTION };
    let mut node = Node::among_others(Durability::Sync, limits);
    node.settle_all();
    node.cores[0].let_compaction_run(false);
    let object = written_by(&node, 1..2, 0);
    // The last log write is short: behind a long one a step takes more.
    for numbers in (0..14).map(|frame| frame * 1_000..(frame + 1) * 1_000).chain(std::iter::once(14_000..14_001)) {
        numbers.for_each(|number| assert!(node.take(format!("key-{number}").as_bytes(), &object)));
        node.settle_all();
    }
    let core = &mut node.cores[0];
    core.let_compaction_run(true);
    let mut iterations = 0;
    for tick in 0..1_000 {
        core.end_turn(node.now_us + tick * 20_000);
        core.tick(node.now_ms);
        while let Some(work) = core.next_work() {
            core.on_work_done(block_on(work.run()), node.now_ms);
            iterations += u64::from(core.statistics().counts.runs_sealed == 0);
        }
    }
    let moved = core.statistics().counts.records_moved;
    assert!(moved >= 2_000 && iterations >= moved / 112, "{moved} records in {iterations} turns");
    assert_eq!(core.keys(), 14_001);
    node.check_trees();
}

/// A node whose log has a budget of four segments of 256 KiB.
fn with_small_log() -> Node {
    let (mut node, bytes) = (Node::closed(MemoryDisk::new(5), Durability::Sync), 256 << 10);
    node.limits =
        Limits { segment_bytes_min: bytes, segment_bytes_max: bytes, frame_bytes_max: 128 << 10, ..Limits::PRODUCTION };
    node.hot_log_bytes = 4 * bytes;
    node.open(1, None).unwrap();
    node
}

#[test]
fn the_memory_of_a_running_compaction_refuses_no_write() {
    let mut node = with_small_log();
    node.cores[0].let_compaction_run(false);
    for number in 0..300_u32 {
        node.write(&number.to_le_bytes(), Some((vec![0; 3_000], 0)));
        node.settle_all();
    }
    let (core, limit) = (&mut node.cores[0], 64 << 20);
    core.set_outside_bytes(limit - core.memory_bytes() - (32 << 10));
    core.let_compaction_run(true);
    let mut peak = 0;
    for tick in 0..1_000 {
        core.end_turn(node.now_us + tick * 20_000);
        core.tick(node.now_ms);
        peak = peak.max(core.memory_bytes());
        assert!(core.takes_new_keys() && core.fullness().is_none());
        if let Some(work) = core.next_work() {
            core.on_work_done(block_on(work.run()), node.now_ms);
        }
    }
    assert!(peak > limit, "no compaction has exceeded the limit");
}

#[test]
fn the_delay_of_writers_grows_with_each_write_and_ends_on_time() {
    let mut node = with_small_log();
    let delays = [290, 1, 1, 1].map(|blocks| {
        node.cores[0].let_compaction_run(false);
        for _ in 0..blocks {
            node.write(&node.now_us.to_le_bytes(), Some((vec![0; 3_000], 0)));
            node.settle_all();
        }
        node.cores[0].let_compaction_run(true);
        node.cores[0].tick(node.now_ms);
        node.cores[0].statistics().write_delay_us
    });
    assert!(delays[0] > 0 && delays.is_sorted_by(|before, after| before < after), "{delays:?}");

    node.now_us += 1_000_000;
    node.write(b"key", Some((vec![1], 0)));
    node.turn(8);
    assert_eq!((node.disk.in_flight(), node.cores[0].delayed_write_due_us(node.now_us)), (0, None));
    node.write(b"key", Some((vec![2], 0)));
    let due_us = node.cores[0].delayed_write_due_us(node.now_us).expect("it follows the last write too soon");
    assert_eq!(node.cores[0].delayed_write_due_us(due_us), None, "a core that puts it off further may sleep");
    for (now_us, in_flight) in [(due_us - 1, 0), (due_us, 1)] {
        node.cores[0].end_turn(now_us);
        assert_eq!(node.disk.in_flight(), in_flight);
    }
}
