//! Ordered indexes: a range has exactly the keys that reads find, or is refused; automatic indexes come and go.

use std::sync::Arc;

use crate::databases::name;
use crate::objects::{BASE, Mix, operate};
use crate::support::{Node, PARTITIONS, Random, partition_of, tiny};
use crate::transfer::{move_partition, seeds, store};
use annulus_engine::disk::memory::MemoryDisk;
use annulus_engine::{Durability, Engine, KeyRange, NoIndex, OrderedState, RangeQuery, Refusal};
use annulus_object::Database;
use annulus_object::keyspace::{Index, Keyspace, KeyspaceName, Keyspaces, Policy};

type Keys = Result<Vec<Vec<u8>>, NoIndex>;

const MINUTE_US: u64 = 60_000_000;

fn keyspace(prefix: &str) -> KeyspaceName {
    KeyspaceName::new(Database::ZERO, prefix.as_bytes()).unwrap()
}

fn table(policies: impl IntoIterator<Item = (KeyspaceName, Index)>) -> Arc<Keyspaces> {
    let keyspace = |(name, index)| Keyspace { name, policy: Policy { index, ..Policy::DEFAULT } };
    Arc::new(Keyspaces::new(policies.into_iter().map(keyspace)))
}

/// The same policy for all keys of the databases that random histories use.
fn everywhere(index: Index) -> Arc<Keyspaces> {
    table(Database::all().take(3).map(|database| (KeyspaceName::new(database, b"").unwrap(), index)))
}

fn list(engine: &mut Engine<MemoryDisk>, range: &KeyRange, is_reverse: bool, count: usize, now_ms: u64) -> Keys {
    engine.keys_in_range(&RangeQuery { range, is_wanted: &|_| true, is_reverse, count, bytes_max: usize::MAX }, now_ms)
}

fn with_prefix(node: &mut Node, prefix: &str) -> Keys {
    list(&mut node.cores[0], &KeyRange::of_prefix(Database::ZERO, prefix.as_bytes()), false, usize::MAX, node.now_ms)
}

fn states(node: &Node) -> Vec<(KeyspaceName, OrderedState)> {
    node.cores[0].ordered_indexes().iter().map(|index| (index.name, index.state)).collect()
}

/// Runs until no build makes progress.
fn build(node: &mut Node) {
    for _ in 0..2_000 {
        node.now_us += 20_000;
        node.settle_all();
        if states(node).iter().all(|(_, state)| *state != OrderedState::Building) {
            return;
        }
    }
    panic!("the build never ends: {:?}", node.cores[0].ordered_indexes());
}

/// A store with `count` keys for each prefix, most of them in partition files.
fn filled(prefixes: &[&str], count: usize) -> Node {
    let mut node = Node::closed(MemoryDisk::new(1), Durability::Sync);
    (node.limits, node.hot_log_bytes, node.cache_bytes) = (tiny(), 40 << 10, 32 << 10);
    node.open(1, None).unwrap();
    for number in 0..count {
        prefixes
            .iter()
            .for_each(|prefix| node.write(format!("{prefix}{number:04}").as_bytes(), Some((vec![1; 50], 0))));
        node.settle_all();
    }
    node
}

#[test]
#[ignore = "slow"]
fn a_standalone_store_lists_what_its_model_has() {
    let (mut answered, mut refused) = (0, 0);
    for seed in seeds(24) {
        let mut random = Random(seed);
        let mut node =
            Node::closed(MemoryDisk::new(seed), if seed % 4 == 0 { Durability::Memory } else { Durability::Sync });
        (node.limits, node.hot_log_bytes, node.work_steps) = (tiny(), 40 << 10, (seed % 2 == 0).then_some(2));
        node.open(1, None).unwrap();
        let key = |random: &mut Random| format!("k{}", random.below(200)).into_bytes();
        for _ in 0..2_000 {
            let expires_at_ms = if random.one_in(5) { node.now_ms + 1 + random.below(300) } else { 0 };
            match random.below(1000) {
                0..400 => node.write(&key(&mut random), Some((vec![7; random.below(300) as usize], expires_at_ms))),
                400..520 => node.write(&key(&mut random), None),
                520..800 => drop(node.turn(random.below(3) as usize)),
                800..850 => {
                    node.now_ms += 20;
                    node.tick();
                }
                850 => node.flush_all(0),
                851 if node.durability == Durability::Sync => node.restart(random.one_in(2), 1),
                852 => node.disk.fail_call(Some(node.disk.calls() + random.below(6)), false),
                853..858 => node.cores[0].set_keyspaces(everywhere(Index::Hash)),
                _ => {
                    node.cores[0].set_keyspaces(everywhere(Index::Ordered));
                    let start = key(&mut random);
                    let end = Some(key(&mut random)).filter(|end| *end > start);
                    let range = KeyRange { database: Database::ZERO, start, end };
                    let (is_reverse, count) = (random.one_in(2), 1 + random.below(150) as usize);
                    let Ok(keys) = list(&mut node.cores[0], &range, is_reverse, count, node.now_ms) else {
                        refused += 1;
                        continue;
                    };
                    let mut expected = node.expected_keys();
                    expected.retain(|key| range.contains(key));
                    if is_reverse {
                        expected.reverse();
                    }
                    expected.truncate(count);
                    assert_eq!(keys, expected, "seed {seed}");
                    answered += 1;
                }
            }
        }
    }
    assert!(answered > refused && refused > 0, "{answered} {refused}");
}

#[test]
fn a_replica_lists_merged_and_transferred_keys() {
    let mut listed = 0;
    for seed in seeds(16) {
        let mut random = Random(seed);
        let durability = if seed % 5 == 0 { Durability::Memory } else { Durability::Sync };
        let (mut from, mut to) = (store(seed, durability), store(seed, durability));
        let mix = Mix { keys: 90, expiry: true, hints: durability == Durability::Sync, ..BASE };
        to.node.cores[0].set_keyspaces(everywhere(Index::Ordered));
        for step in 0..1_200 {
            operate(&mut from, &mut random, &mix, step);
            if random.one_in(100) {
                from.node.cores[0].set_keyspaces(everywhere(Index::Hash));
                from.node.cores[0].set_keyspaces(everywhere(Index::Ordered));
            }
        }
        from.settle_all();
        if durability == Durability::Sync && random.one_in(2) {
            from.restart(true, 1);
        }
        from.node.cores[0].set_keyspaces(everywhere(Index::Ordered));
        (0..PARTITIONS).for_each(|partition| move_partition(&mut from, &mut to, partition, 4 << 10));
        build(&mut from.node);
        let now_ms = from.node.now_ms.max(to.node.now_ms);
        for database in Database::all().take(3) {
            let is_live = |name: &Vec<u8>| {
                from.visible(name)
                    .siblings()
                    .iter()
                    .any(|one| one.value.is_some() && !(1..=now_ms).contains(&one.expires_at_ms))
            };
            let names = (0..mix.keys).map(|number| name(database, number)).filter(is_live);
            let mut expected: Vec<_> = names.map(|name| Database::split(&name).1.to_vec()).collect();
            expected.sort();
            for node in [&mut from.node, &mut to.node] {
                let keys = list(&mut node.cores[0], &KeyRange::of_prefix(database, b""), false, usize::MAX, now_ms);
                assert_eq!(keys.as_ref(), Ok(&expected), "seed {seed}");
            }
            listed += expected.len();
        }
    }
    assert!(listed > 100, "{listed}");
}

#[test]
fn queries_create_an_automatic_index_and_a_day_without_any_drops_it() {
    let mut node = filled(&["a:", "b:"], 100);
    let scan = |node: &mut Node, minutes_later: u64| {
        node.now_us += minutes_later * MINUTE_US;
        node.settle_all();
        node.cores[0].note_prefix_scan(&KeyRange::of_prefix(Database::ZERO, b"a:00"));
    };
    [0, 6, 6].into_iter().for_each(|minutes| scan(&mut node, minutes));
    assert_eq!(states(&node), [], "only two scans were within ten minutes");
    scan(&mut node, 1);
    assert!(matches!(with_prefix(&mut node, "b:001"), Err(NoIndex::Incomplete(_))));
    build(&mut node);
    assert_eq!(states(&node), [(keyspace("a:"), OrderedState::Ready), (keyspace("b:"), OrderedState::Ready)]);
    for _ in 0..2 {
        assert_eq!(with_prefix(&mut node, "b:001").unwrap().len(), 10);
        node.now_us += 13 * 60 * MINUTE_US;
        node.settle_all();
    }
    assert_eq!(states(&node), [(keyspace("b:"), OrderedState::Ready)]);
}

#[test]
fn an_automatic_index_takes_at_most_half_of_the_cache() {
    let mut node = filled(&["a:a-long-name-that-makes-the-index-large-", "b:"], 400);
    ["a:", "b:"].into_iter().for_each(|prefix| drop(with_prefix(&mut node, prefix)));
    build(&mut node);
    assert_eq!(with_prefix(&mut node, "a:"), Err(NoIndex::TooLarge(keyspace("a:"))));
    assert_eq!(with_prefix(&mut node, "b:").unwrap().len(), 400);
    node.cores[0].set_keyspaces(table([(keyspace("a:"), Index::Ordered)]));
    build(&mut node);
    assert_eq!(with_prefix(&mut node, "a:").unwrap().len(), 400);
}

#[test]
fn at_the_memory_limit_automatic_indexes_go_and_builds_wait() {
    let mut node = filled(&["a:", "b:"], 50);
    drop(with_prefix(&mut node, "b:"));
    build(&mut node);
    node.cores[0].set_outside_bytes(64 << 20);
    node.cores[0].set_keyspaces(table([(keyspace("a:"), Index::Ordered)]));
    build(&mut node);
    assert_eq!(states(&node), [(keyspace("b:"), OrderedState::TooLarge), (keyspace("a:"), OrderedState::OutOfMemory)]);
    node.cores[0].set_outside_bytes(0);
    build(&mut node);
    let (engine, now_ms) = (&mut node.cores[0], node.now_ms);
    // The limit is exceeded only with the index.
    engine.set_outside_bytes((64 << 20) - engine.memory_bytes());
    while engine.fullness().is_none() {
        engine.set_outside_bytes(engine.outside_bytes() + 16);
    }
    let key = engine.key(b"new", 0);
    assert_eq!(engine.put(&key, b"v", 0, now_ms), Err(Refusal::OutOfMemory));
    engine.set_keyspaces(table([(keyspace("a:"), Index::Hash)]));
    assert!(engine.put(&key, b"v", 0, now_ms).is_ok());
}

#[test]
fn a_keyspace_with_a_hash_index_is_left_out_and_refused() {
    let mut node = filled(&["a:1:", "a:2:", "a:2:x:", "a:3:"], 10);
    let policies = [("a:", Index::Ordered), ("a:2:", Index::Hash), ("a:2:x:", Index::Ordered)];
    node.cores[0].set_keyspaces(table(policies.map(|(prefix, index)| (keyspace(prefix), index))));
    build(&mut node);
    assert_eq!(node.cores[0].ordered_indexes().iter().map(|index| index.keys).collect::<Vec<_>>(), [20, 10]);
    for prefix in ["", "a:", "a:2", "a:2:0"] {
        assert_eq!(with_prefix(&mut node, prefix), Err(NoIndex::Disabled(keyspace("a:2:"))), "{prefix}");
    }
    for prefix in ["a:1", "a:2:x:", "a:3"] {
        assert_eq!(with_prefix(&mut node, prefix).unwrap().len(), 10, "{prefix}");
    }
    node.cores[0].set_keyspaces(table([(keyspace("a:"), Index::Ordered)]));
    build(&mut node);
    assert_eq!(with_prefix(&mut node, "a:").unwrap().len(), 40);
}

#[test]
fn the_names_of_deleted_keys_go_without_a_query() {
    let mut node = filled(&["a:", "b:"], 300);
    node.cores[0].set_keyspaces(table([(keyspace("a:"), Index::Ordered)]));
    build(&mut node);
    (10..300).for_each(|number| node.write(format!("a:{number:04}").as_bytes(), None));
    (0..4).for_each(|_| node.settle_all());
    assert_eq!(node.cores[0].ordered_indexes()[0].keys, 10);
}

#[test]
fn an_unreadable_key_refuses_ranges_until_it_is_replaced() {
    let mut node = filled(&["a:"], 600);
    node.restart(true, 1);
    let mut copies = 0;
    for path in node.disk.paths() {
        let bytes = node.disk.contents(&path);
        for (at, _) in bytes.windows(6).enumerate().filter(|(_, window)| window == b"a:0007") {
            node.disk.flip_bit(&path, at, 0);
            copies += 1;
        }
    }
    assert!(copies > 0);
    node.cores[0].set_keyspaces(table([(keyspace("a:"), Index::Ordered)]));
    build(&mut node);
    assert!(
        matches!(with_prefix(&mut node, "a:"), Err(NoIndex::Incomplete(status)) if status.state == OrderedState::Unreadable)
    );
    let run = |node: &mut Node, step_us| {
        for _ in 0..20 {
            node.now_us += step_us;
            node.settle_all();
        }
    };
    run(&mut node, 20_000);
    assert!(node.cores[0].damaged_partition_from(0).is_some(), "a scrub has listed the record for repair");
    // The backoff grows to its maximum, and the repair ends it.
    run(&mut node, MINUTE_US);
    node.write(b"a:0007", Some((vec![2], 0)));
    run(&mut node, 100_000);
    assert_eq!(with_prefix(&mut node, "a:").unwrap().len(), 600);
}

#[test]
fn a_full_cache_builds_an_index_and_lists_what_it_has_not_evicted() {
    let mut node = Node::new(MemoryDisk::new(1), 1, Durability::Memory);
    let engine = &mut node.cores[0];
    engine.enable_eviction();
    // A cache uses 15 sixteenths of its limit.
    engine.set_outside_bytes((60 << 20) - engine.memory_bytes() - (512 << 10));
    let names: Vec<Vec<u8>> = (0..30_000).map(|number| format!("a:{number:05}").into_bytes()).collect();
    for (number, name) in names.iter().enumerate() {
        let engine = &mut node.cores[0];
        if number == 10_000 {
            assert!(engine.evicted_keys() > 0);
            engine.set_keyspaces(table([(keyspace("a:"), Index::Ordered)]));
        }
        engine.put(&engine.key(name, partition_of(name)), &[1; 100], 0, node.now_ms).unwrap();
        if number.is_multiple_of(200) {
            node.settle_all();
        }
    }
    let listed = with_prefix(&mut node, "a:").unwrap();
    let engine = &node.cores[0];
    let is_cached = |name: &&Vec<u8>| engine.describe(&engine.key(name, partition_of(name)), node.now_ms).is_some();
    assert!(listed.iter().eq(names.iter().filter(is_cached)));
    assert!(listed.len() > 1_000, "stale names leave room for {} keys", listed.len());
}
