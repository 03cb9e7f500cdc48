//! Versions that end leave by themselves, and what has expired loses its bytes: in memory, in the log, in files, and
//! over restarts.

use crate::support::{AFTER_MS, Node, limits, partition_of, tiny};
use annulus_engine::{Durability, ObjectFound};
use annulus_object::{Actor, Clock, Context, Dot, Object, ObjectView, Sibling};

/// A value that another node has written, which expires and ends so many milliseconds from now; 0 is never.
fn value(node: &Node, number: u64, bytes: usize, (expires_in, ends_in): (u64, u64)) -> Object {
    let at = |from_now: u64| if from_now == 0 { 0 } else { node.now_ms + from_now };
    let sibling = Sibling {
        dot: Dot::new(Clock::from_unix_ms(node.now_ms, 1), Actor::new(number, 1)),
        expires_at_ms: at(expires_in),
        value: Some(vec![number as u8; bytes]),
        value_dot: None,
        ends_at_ms: at(ends_in),
    };
    Object::single(sibling, Context::default())
}

/// Entries of the index, live bytes, and the sum over all trees.
fn left(node: &Node) -> (u64, u64, u128) {
    let statistics = node.cores[0].statistics();
    (statistics.index_entries, statistics.live_bytes + statistics.memory_store_bytes, node.roots())
}

#[test]
fn a_purged_version_leaves_nothing_and_is_not_back_after_a_restart() {
    for durability in [Durability::Sync, Durability::Memory] {
        let mut node = Node::among_others(durability, tiny());
        let empty = left(&node);
        for number in 1..40_u64 {
            let session = value(&node, number, 900, (500, 500));
            assert!(node.take(format!("session-{number}").as_bytes(), &session));
            (0..3).for_each(|_| drop(node.turn(4)));
        }
        node.settle_all();
        let late = value(&node, 7, 100, (500, 500));
        node.pass(AFTER_MS);
        assert_eq!(left(&node).0, 39, "the last instant has not passed everywhere");
        assert_eq!(node.cores[0].keys(), 0, "but nobody counts them");
        node.pass(500);
        assert_eq!(left(&node), empty);
        assert_eq!(node.cores[0].statistics().counts.ended, 39);
        node.check_trees();
        assert!(!node.take(b"late", &late), "what comes now is not kept");
        assert_eq!(left(&node), empty);
        if durability == Durability::Sync {
            node.restart(false, 1);
            assert_eq!(node.cores[0].keys(), 0);
            node.pass(1);
            assert_eq!(left(&node), empty, "records that are still in the log are let go of once more");
        }
    }
}

#[test]
fn a_hint_in_memory_keeps_its_name_when_its_value_expires() {
    let mut node = Node::among_others(Durability::Memory, tiny());
    let (mut bytes, now_ms) = (Vec::new(), node.now_ms);
    value(&node, 1, 50, (500, 0)).encode(&mut bytes);
    let core = &mut node.cores[0];
    core.add_hint_partition(9).unwrap();
    let hint = core.hint_key(&core.key(b"k", partition_of(b"k")), 9).unwrap();
    core.merge(&hint, &ObjectView::check(&bytes).unwrap(), now_ms).unwrap();
    node.pass(AFTER_MS + 500);
    assert_eq!(node.cores[0].hint_count(9), 1);
    assert!(node.cores[0].versions(&hint).latest().unwrap().deletes);
}

/// A session under a name that another one had: its record knows nothing of the one that has left.
#[test]
fn a_new_value_replaces_the_record_of_a_purged_one() {
    let mut node = Node::among_others(Durability::Sync, tiny());
    let first = value(&node, 1, 50, (500, 500));
    node.take(b"session", &first);
    node.pass(AFTER_MS + 600);
    let second = value(&node, 2, 50, (0, 0));
    node.take(b"session", &second);
    node.settle_all();
    for is_clean in [true, false] {
        node.restart(is_clean, 1);
        assert_eq!(node.cores[0].recovery().joined, 0, "nothing has to be written anew");
        assert_eq!(node.cores[0].recovery().siblings, 0);
        assert_eq!(node.read(b"session").unwrap(), Some(vec![2; 50]));
    }
}

/// It replaced something that never ends: it protects from that, and costs no more than that.
#[test]
fn a_value_without_a_purge_time_loses_its_bytes_when_it_has_expired() {
    for durability in [Durability::Sync, Durability::Memory] {
        let mut node = Node::among_others(durability, limits());
        let short = value(&node, 3, 20_000, (500, 0));
        node.take(b"short", &short);
        node.settle_all();
        let before = left(&node);
        node.pass(AFTER_MS + 500);
        let after = left(&node);
        assert_eq!((after.0, after.2), (1, before.2), "its version is there as before");
        assert!(after.1 * 10 < before.1, "{after:?} after {before:?}");
        // Its record is still the long one, until its file is compacted.
        let (mut key, mut object) = (Vec::new(), Vec::new());
        let hash = node.cores[0].key(b"short", partition_of(b"short")).hash >> 56 << 56;
        let mut fetched = None;
        loop {
            let out = (&mut key, &mut object);
            match node.cores[0].object_in_index(partition_of(b"short"), hash, fetched.as_ref(), out) {
                ObjectFound::OnDisk(plan) => {
                    assert!(node.cores[0].start_read(&plan, 77));
                    let read = (0..100).find_map(|_| node.turn(4).into_iter().find(|(token, _)| *token == 77));
                    fetched = Some(read.expect("the read ends").1.expect("the whole record is read"));
                }
                found => break assert!(matches!(found, ObjectFound::Here { .. }), "{found:?}"),
            }
        }
        let object = Object::decode(&object).unwrap();
        assert_eq!((key.as_slice(), object.siblings().len()), (&b"short"[..], 1));
        assert_eq!((object.siblings()[0].dot, &object.siblings()[0].value), (short.siblings()[0].dot, &None));
        // Another node may be given it as it lies there.
        node.cores[0].read_records(5, partition_of(b"short"), 0, 1 << 20);
        (0..20).for_each(|_| drop(node.turn(8)));
        let (_, records) = node.records.pop().expect("the read ends");
        assert!(!records.unwrap().bytes.is_empty());
        assert_eq!(node.cores[0].statistics().counts.transfer_damaged_records, 0);
    }
}

#[test]
fn siblings_leave_one_by_one() {
    let mut node = Node::among_others(Durability::Sync, tiny());
    let (soon, later) = (value(&node, 1, 30, (500, 500)), value(&node, 2, 30, (5_000, 5_000)));
    let mut both = soon.clone();
    both.merge(later.clone());
    node.take(b"both", &both);
    node.settle_all();
    let key = node.cores[0].key(b"both", partition_of(b"both"));
    node.pass(AFTER_MS + 500);
    let dots: Vec<Dot> = node.cores[0].versions(&key).siblings.iter().map(|version| version.dot).collect();
    assert_eq!(dots, [later.siblings()[0].dot]);
    node.check_trees();
    node.pass(5_000);
    assert_eq!(left(&node).0, 0);
    node.check_trees();
}

/// While much is written it may keep twice its budget. It always keeps its budget and two segments.
#[test]
#[ignore = "slow"]
fn a_quiet_log_gives_back_what_a_burst_has_made() {
    let mut node = Node::among_others(Durability::Sync, limits());
    let kept = node.hot_log_bytes + 2 * node.limits.segment_bytes_max;
    let mut most = 0;
    for number in 0..2_000_u64 {
        node.cores[0].let_compaction_run(number >= 80);
        let session = value(&node, 1 + number % 50, 900, if number < 80 { (2_000, 2_000) } else { (100, 100) });
        node.take(format!("session-{number}").as_bytes(), &session);
        (0..6).for_each(|_| drop(node.turn(8)));
        node.now_ms += 6;
        node.tick();
        most = most.max(node.cores[0].statistics().log_bytes);
    }
    (0..60).for_each(|_| node.pass(1_000));
    let after = node.cores[0].statistics();
    assert!(most > kept && after.log_bytes <= kept, "{most} and then {} of {kept}", after.log_bytes);
    assert!(after.counts.segments_removed > 0);
}

#[test]
fn a_standalone_run_has_the_expiry_of_each_sibling() {
    let mut node = Node::closed(annulus_engine::disk::memory::MemoryDisk::new(1), Durability::Sync);
    node.limits = tiny();
    node.open(1, None).unwrap();
    // The older sibling lives longer. Nothing reads the key, because a read would learn the expiries from its record.
    let mut cart = value(&node, 1, 50, (600_000, 0));
    cart.merge(value(&node, 2, 50, (300_000, 0)));
    assert!(node.take(b"cart", &cart));
    for number in 0..400 {
        node.write(format!("filler-{number}").as_bytes(), Some((vec![7; 900], 0)));
        node.settle_all();
    }
    node.restart(true, 1);
    assert!(node.told.drains > 0, "the log was flushed into runs");
    for (by_ms, keys) in [(400_000, 401), (300_000, 400)] {
        node.now_ms += by_ms;
        node.settle_all();
        assert_eq!(node.counted_keys(), keys);
    }
}
