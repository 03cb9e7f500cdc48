//! Values that were just written are read from memory; what is read often stays there when the newest part of the log,
//! which is kept in memory, has moved on; and nothing old is ever shown.

use crate::support::{Node, Random, partition_of};
use annulus_engine::disk::memory::MemoryDisk;
use annulus_engine::{Durability, Found};
use annulus_object::{Actor, Clock, Context, Dot, Object, Sibling};

/// A store that keeps the newest 16 KiB of its log in memory, and 16 KiB of what is read.
fn node(seed: u64) -> Node {
    let mut node = Node::closed(MemoryDisk::new(seed), Durability::Sync);
    node.cache_bytes = 32 << 10;
    node.open(1, None).unwrap();
    node
}

fn put(node: &mut Node, key: &str, fill: u8) {
    node.write(key.as_bytes(), Some((vec![fill; 700], 0)));
    node.settle_all();
}

/// Whether reading a key, which must be right, took a read of the disk.
fn reads_disk(node: &mut Node, key: &str) -> bool {
    let before = node.told.disk_reads;
    node.check(key.as_bytes());
    node.told.disk_reads > before
}

#[test]
fn what_was_just_written_needs_no_disk() {
    let mut node = node(1);
    for n in 0..100 {
        let key = format!("key-{}", n % 7);
        put(&mut node, &key, n);
        assert!(!reads_disk(&mut node, &key), "write {n}");
    }
    assert!(node.cores[0].statistics().cache_hits >= 100);
}

#[test]
fn what_was_written_over_in_memory_comes_from_the_disk_once() {
    let mut node = node(2);
    (0..60).for_each(|n| put(&mut node, &format!("key-{n}"), n));
    // About twenty frames fit.
    assert!(reads_disk(&mut node, "key-0"));
    assert!(!reads_disk(&mut node, "key-0"), "what was read is cached");
    assert!(!reads_disk(&mut node, "key-59"));
    for n in 0..60 {
        reads_disk(&mut node, &format!("key-{n}"));
    }
}

#[test]
fn what_is_read_before_it_goes_stays() {
    let mut node = node(3);
    put(&mut node, "hot", 1);
    for n in 0..60 {
        put(&mut node, &format!("key-{n}"), n);
        assert!(!reads_disk(&mut node, "hot"), "after {n}");
    }
    // The cache has an older version now.
    put(&mut node, "hot", 2);
    assert!(!reads_disk(&mut node, "hot"));
    (0..60).for_each(|n| put(&mut node, &format!("other-{n}"), n));
    assert!(reads_disk(&mut node, "hot"), "the older version is not shown");
}

#[test]
fn a_segment_that_is_used_again_shows_nothing_old() {
    let mut node = node(4);
    let mut random = Random(4);
    for step in 0..600_u64 {
        let key = format!("key-{}", random.below(12));
        if random.one_in(6) {
            node.write(key.as_bytes(), None);
        } else {
            put(&mut node, &key, step as u8);
        }
        reads_disk(&mut node, &format!("key-{}", random.below(12)));
    }
    node.settle_all();
    node.known_keys().iter().for_each(|key| node.check(key));
    node.note_counts();
    assert!(node.told.recycled > 20 && node.told.disk_reads > 20, "{:?}", node.told);
}

#[test]
fn a_record_that_was_cached_or_read_does_not_stand_for_a_later_one_with_an_older_sibling() {
    let mut node = Node::closed(MemoryDisk::new(4), Durability::Sync);
    (node.cache_bytes, node.is_alone) = (32 << 10, false);
    node.open(1, None).unwrap();
    let (start_ms, hour_ms) = (node.now_ms, 3_600_000);
    let version = |writer: u64, value: &[u8], expires_at_ms| {
        let dot = Dot::new(Clock::from_unix_ms(start_ms + writer, 0), Actor::new(writer, 1));
        let sibling = Sibling { dot, expires_at_ms, value: Some(value.to_vec()), value_dot: None, ends_at_ms: 0 };
        Object::single(sibling, Context::default())
    };
    let mut object = version(2, b"newer", start_ms + hour_ms);
    let (key, mut first_read) = (node.cores[0].key(b"k", partition_of(b"k")), None);
    for _ in 0..2 {
        assert!(node.take(b"k", &object));
        (0..60).for_each(|n| put(&mut node, &format!("key-{n}"), n));
        if first_read.is_none() {
            let Found::OnDisk(plan) = node.cores[0].find(&key, start_ms) else { panic!("it has left memory") };
            assert!(node.cores[0].start_read(&plan, 0));
            first_read = Some(node.turn(8).remove(0).1.unwrap());
        }
        assert_eq!(node.read(b"k").unwrap().as_deref(), Some(&b"newer"[..]));
        object.merge(version(1, b"older", 0));
    }
    node.now_ms += hour_ms;
    let found = node.cores[0].find_with(&key, start_ms + hour_ms, first_read.as_ref());
    let Found::Here { record, .. } = found else { panic!("the later record is cached") };
    assert_eq!(record.value(start_ms + hour_ms), b"older");
    assert_eq!(node.read(b"k").unwrap().as_deref(), Some(&b"older"[..]));
}
