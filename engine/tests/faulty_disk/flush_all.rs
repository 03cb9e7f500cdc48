//! FLUSHALL of a cluster: what was stamped up to its clock is gone, and stays so over restarts and late arrivals.

use crate::support::objects::encoded;
use crate::support::{Node, Random, limits, partition_of, tiny};
use annulus_engine::{Durability, Limits};
use annulus_object::{Actor, Clock, Context, Dot, Object, ObjectView, Sibling};

/// A version that another node has stamped at that time.
fn value(at_ms: u64, actor: u64, value: &[u8]) -> Object {
    let dot = Dot::new(Clock::from_unix_ms(at_ms, 7), Actor::new(actor, 1));
    let sibling = Sibling { dot, expires_at_ms: 0, value: Some(value.to_vec()), value_dot: None, ends_at_ms: 0 };
    Object::single(sibling, Context::default())
}

/// The dots of a key's versions.
fn dots(node: &Node, key: &[u8]) -> Vec<Dot> {
    let key = node.cores[0].key(key, partition_of(key));
    node.cores[0].versions(&key).siblings.iter().map(|version| version.dot).collect()
}

#[test]
fn what_is_older_is_gone_and_comes_back_from_nowhere() {
    for (durability, limits) in [(Durability::Sync, tiny()), (Durability::Sync, limits()), (Durability::Memory, tiny())]
    {
        let mut node = Node::among_others(durability, limits);
        let (old_ms, flush_ms) = (node.now_ms, node.now_ms + 1_000);
        let old = |number: u64| value(old_ms + number, 1, &[number as u8; 600]);
        for number in 0..80 {
            node.take(format!("old-{number}").as_bytes(), &old(number));
            node.settle_all();
        }
        let (young, mut mixed) = (value(flush_ms + 1, 2, b"young"), old(7));
        mixed.merge(young.clone());
        node.take(b"young", &young);
        node.take(b"mixed", &mixed);
        node.settle_all();
        // On their way to the disk when everything is deleted.
        node.take(b"late", &old(9));
        let mut both = old(11);
        both.merge(young.clone());
        node.take(b"both", &both);
        let flush = Clock::from_unix_ms(flush_ms, 0);
        let mut clean = Node::among_others(durability, tiny());
        for key in [&b"young"[..], b"mixed", b"both"] {
            clean.take(key, &young);
        }
        clean.settle_all();
        for round in 0..3 {
            node.cores[0].flush_to(flush);
            node.check_trees();
            assert_eq!(node.cores[0].keys(), 3, "round {round}");
            node.settle_all();
            node.check_trees();
            assert_eq!(node.cores[0].keys(), 3, "round {round}");
            assert!(!node.take(b"old-3", &old(3)), "what comes late is dead");
            node.take(b"mixed", &mixed);
            node.settle_all();
            assert_eq!(node.roots(), clean.roots(), "round {round}");
            for key in [&b"young"[..], b"mixed", b"both"] {
                assert_eq!(dots(&node, key), [young.siblings()[0].dot], "round {round}");
                assert_eq!(node.read(key).unwrap(), Some(b"young".to_vec()));
            }
            let gone = node.cores[0].key(b"old-3", partition_of(b"old-3"));
            assert!(node.cores[0].versions(&gone).is_empty(), "nobody asks for what is left of it");
            assert_eq!(node.read(b"old-3").unwrap(), None);
            assert!(node.cores[0].stamp_above(Clock::ZERO) >= flush);
            if durability == Durability::Sync {
                // The cluster's clock is told anew at every start.
                node.restart(round == 0, 1);
            }
        }
    }
}

/// The mark is on the disk for tools and snapshots as long as there is something that it deletes.
#[test]
fn a_store_that_is_not_told_again_has_the_flush_marker() {
    let (mut starts, mut markers) = (0, 0);
    for seed in 0..40 {
        let mut random = Random(seed + 1);
        let mut node = Node::among_others(Durability::Sync, tiny());
        let old_ms = node.now_ms;
        for number in 0..random.below(60) {
            node.take(format!("old-{number}").as_bytes(), &value(old_ms + number, 1, &[1; 500]));
            if number % 4 == 3 || random.one_in(3) {
                node.settle_all();
            }
        }
        node.now_ms += 5_000;
        node.cores[0].flush_to(Clock::from_unix_ms(node.now_ms - 10, 0));
        for number in 0..random.below(60) {
            node.take(format!("new-{number}").as_bytes(), &value(node.now_ms, 1, &[1; 500]));
            node.settle_all();
            node.now_ms += 1;
        }
        node.settle_all();
        let keys = node.cores[0].keys();
        node.restart(random.one_in(2), 1);
        (starts, markers) = (starts + 1, markers + u32::from(keys > 0));
        assert_eq!(node.cores[0].keys(), keys, "seed {seed}");
    }
    assert!(starts == 40 && markers > 20);
}

/// Whether they are there already, or on their way.
#[test]
fn hints_go_with_everything_else() {
    let mut node = Node::among_others(Durability::Sync, tiny());
    node.cores[0].add_hint_partition(9).unwrap();
    for number in 0..8 {
        let name = format!("key-{number}");
        let object = encoded(&value(node.now_ms, 1, b"value"));
        let owned = node.cores[0].key(name.as_bytes(), partition_of(name.as_bytes()));
        let hint = node.cores[0].hint_key(&owned, 9).unwrap();
        let now_ms = node.now_ms;
        node.cores[0].merge(&hint, &ObjectView::check(&object).unwrap(), now_ms).unwrap();
        if number == 4 {
            node.settle_all();
        }
    }
    assert_eq!(node.cores[0].hint_count(9), 8);
    node.cores[0].flush_to(Clock::from_unix_ms(node.now_ms, 8));
    node.settle_all();
    assert_eq!(node.cores[0].hint_count(9), 0);
}

/// Such a record goes on as it is, and is no reason to compact its partition again.
#[test]
fn a_record_with_a_dead_sibling_is_not_compacted_for_ever() {
    let limits = Limits { partition_file_bytes_max: 1 << 20, ..tiny() };
    let mut node = Node::among_others(Durability::Sync, limits);
    let began_ms = node.now_ms;
    let mut mixed = value(began_ms, 1, &[1; 600]);
    mixed.merge(value(began_ms + 1_000, 2, &[2; 600]));
    for number in 0..200 {
        node.take(format!("mixed-{number}").as_bytes(), &mixed);
        node.settle_all();
    }
    node.cores[0].flush_to(Clock::from_unix_ms(began_ms + 500, 0));
    (0..100).for_each(|_| node.settle_all());
    let before = node.cores[0].statistics().counts.compaction_written_bytes;
    (0..100).for_each(|_| node.settle_all());
    assert_eq!(node.cores[0].statistics().counts.compaction_written_bytes, before);
    // Nor when some of them are written again.
    for number in 0..400 {
        node.take(format!("mixed-{}", number % 4).as_bytes(), &value(began_ms + 2_000 + number, 2, &[3; 600]));
        node.settle_all();
    }
    let written = node.cores[0].statistics().counts.compaction_written_bytes - before;
    assert!(written < 3 << 20, "{written}");
    assert_eq!(node.cores[0].keys(), 200);
}

#[test]
fn pending_writes_are_recounted_when_a_flush_takes_a_sibling() {
    let mut node = Node::among_others(Durability::Sync, tiny());
    let flush_ms = node.now_ms + 1_000;
    let dot = Dot::new(Clock::from_unix_ms(flush_ms + 1, 7), Actor::new(2, 1));
    let tombstone = Sibling { dot, expires_at_ms: 0, value: None, value_dot: None, ends_at_ms: 0 };
    let mut mixed = value(node.now_ms, 1, b"old");
    mixed.merge(Object::single(tombstone, Context::default()));
    assert!(node.take(b"k", &mixed));
    assert!(node.take(b"k", &value(flush_ms + 2, 3, b"young")));
    node.cores[0].flush_to(Clock::from_unix_ms(flush_ms, 0));
    assert_eq!(node.counted_keys(), 1);
    node.settle_all();
    assert_eq!(node.counted_keys(), 1);
    assert_eq!(node.read(b"k").unwrap(), Some(b"young".to_vec()));
}
