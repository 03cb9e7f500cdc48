//! A cache: the order of eviction, the memory limit, and the rules of the eviction horizon.

use std::sync::Arc;

use annulus_engine::disk::memory::{MemoryDisk, block_on};
use annulus_engine::{Config, Cuts, Durability, Engine, Limits, Merge, Refusal, object_record};
use annulus_object::keyspace::Keyspaces;
use annulus_object::mutation::{Mutation, switch};
use annulus_object::{Actor, Clock, Context, Dot, ObjectView, SiblingRef, encode_object};

use crate::support::{Node, PARTITIONS, START_MS, partition_of};

const LIMIT_BYTES: usize = 256 << 10;

type Store = Engine<MemoryDisk>;

fn open(durability: Durability, is_alone: bool) -> Store {
    let node = Node::closed(MemoryDisk::new(1), durability);
    let config = Config { memory_bytes: LIMIT_BYTES, is_alone, ..node.config(0, 1, None) };
    let mut store = block_on(Engine::open(node.disk.for_core(0), config)).unwrap();
    if durability == Durability::Memory {
        store.enable_eviction();
    }
    store
}

fn clock(ms: u64) -> Clock {
    Clock::from_unix_ms(START_MS + ms, 0)
}

fn value(ms: u64) -> SiblingRef<'static> {
    SiblingRef { value: Some(&[1; 200]), ..SiblingRef::tombstone(Dot::new(clock(ms), Actor::new(ms + 100, 1))) }
}

fn object(siblings: &[SiblingRef<'_>]) -> Vec<u8> {
    let (mut context, mut bytes) = (Context::default(), Vec::new());
    siblings.iter().for_each(|sibling| context.insert(sibling.dot));
    encode_object(&context, siblings.iter().copied(), &mut bytes);
    bytes
}

/// Merges siblings into a key, or into its hint for a node.
fn merge(store: &mut Store, name: &str, hint_for: Option<u64>, siblings: &[SiblingRef<'_>]) {
    let mut key = store.key(name.as_bytes(), partition_of(name.as_bytes()));
    if let Some(target) = hint_for {
        store.add_hint_partition(target).unwrap();
        key = store.hint_key(&key, target).unwrap();
    }
    let merged = store.merge(&key, &ObjectView::check(&object(siblings)).unwrap(), START_MS);
    assert!(matches!(merged, Ok(Merge::Done(_))), "{merged:?}");
}

/// The time of each sibling, and whether it has a value.
fn stored(store: &Store, name: &str) -> Vec<(u64, bool)> {
    let versions = store.versions(&store.key(name.as_bytes(), partition_of(name.as_bytes())));
    versions.siblings.iter().map(|version| (version.dot.clock.unix_ms() - START_MS, !version.deletes)).collect()
}

fn put(store: &mut Store, name: &str, bytes: usize, expires_at_ms: u64) -> Result<Dot, Refusal> {
    let key = store.key(name.as_bytes(), partition_of(name.as_bytes()));
    store.put(&key, &vec![7; bytes], expires_at_ms, START_MS).map(|written| written.dot)
}

fn raise_all(store: &mut Store, ms: u64) {
    (0..PARTITIONS).for_each(|partition| store.raise_eviction_horizon(partition, clock(ms)));
}

#[test]
fn a_full_cache_evicts_the_least_recently_written_keys() {
    let mut store = open(Durability::Memory, true);
    for number in 0..6000 {
        put(&mut store, &format!("k{number}"), 100 + number % 900, START_MS + 9000 * (number as u64 % 2) + 1).unwrap();
        put(&mut store, "hot", 100, 0).unwrap();
        assert!(store.memory_bytes() <= LIMIT_BYTES + LIMIT_BYTES / 50 && store.takes_new_keys());
    }
    assert!(store.memory_bytes() > LIMIT_BYTES * 9 / 10);
    let kept: Vec<usize> = (0..6000).filter(|number| !stored(&store, &format!("k{number}")).is_empty()).collect();
    assert!(6000 - kept[0] <= kept.len() * 11 / 10, "{} keys from {} on", kept.len(), kept[0]);
    assert_eq!((store.keys(), store.evicted_keys()), (kept.len() as u64 + 1, 6000 - kept.len() as u64));
    assert!((0..PARTITIONS).all(|at| store.merkle_tree(at).root() == store.recount_merkle_tree(at).root()));
}

#[test]
fn growing_values_and_client_buffers_make_room_and_a_huge_value_is_refused() {
    let mut store = open(Durability::Memory, true);
    for bytes in [10, 5000] {
        (0..100).for_each(|number| assert!(put(&mut store, &format!("k{number}"), bytes, 0).is_ok()));
    }
    assert!(store.memory_bytes() <= LIMIT_BYTES);
    let keys = store.keys();
    assert!(matches!(put(&mut store, "huge", LIMIT_BYTES / 2 + 1, 0), Err(Refusal::TooLarge { .. })));
    assert_eq!(store.keys(), keys);
    store.set_outside_bytes(LIMIT_BYTES / 2);
    store.tick(START_MS);
    assert!(store.memory_bytes() <= LIMIT_BYTES && (1..keys).contains(&store.keys()));
    store.set_outside_bytes(2 * LIMIT_BYTES);
    store.tick(START_MS);
    assert_eq!((put(&mut store, "k", 1, 0), store.takes_new_keys()), (Err(Refusal::OutOfMemory), false));
}

#[test]
fn a_horizon_removes_versions_by_their_dots_and_rewrites_by_their_births() {
    let mut store = open(Durability::Memory, false);
    let rewrite = SiblingRef { value_dot: Some(value(1).dot), ..value(10) };
    merge(&mut store, "old", None, &[value(5)]);
    merge(&mut store, "deleted", None, &[SiblingRef::tombstone(value(5).dot)]);
    merge(&mut store, "siblings", None, &[value(5), value(10)]);
    merge(&mut store, "rewritten", None, &[rewrite]);
    merge(&mut store, "young", None, &[SiblingRef { value_dot: Some(value(6).dot), ..rewrite }]);
    merge(&mut store, "beside", None, &[SiblingRef::tombstone(value(8).dot), rewrite]);
    raise_all(&mut store, 5);
    assert_eq!(stored(&store, "beside"), [(8, false), (10, false)]);
    merge(&mut store, "late", None, &[rewrite]);
    assert_eq!([stored(&store, "old"), stored(&store, "deleted")], [[], []]);
    assert_eq!([stored(&store, "siblings"), stored(&store, "young")], [[(10, true)]; 2]);
    assert_eq!([stored(&store, "rewritten"), stored(&store, "late")], [[(10, false)]; 2]);
    assert_eq!((store.keys(), store.evicted_keys()), (2, 3));
    store.set_keyspaces(Keyspaces::default().with_lww_everywhere().into());
    merge(&mut store, "rewritten", None, &[value(7)]);
    assert_eq!(stored(&store, "rewritten"), [(7, true), (10, false)], "the tombstone is no delete");
    raise_all(&mut store, 3);
    assert_eq!(store.eviction_horizon(0), clock(5), "it never falls");
    assert!((0..PARTITIONS).all(|at| store.merkle_tree(at).root() == store.recount_merkle_tree(at).root()));
}

#[test]
fn an_evicted_hint_raises_the_horizon_of_its_key() {
    let mut store = open(Durability::Memory, false);
    // All of these keys are in one partition.
    let names: Vec<String> = (0..20_000).map(|number| format!("k{number}")).collect();
    let names = names.iter().filter(|name| partition_of(name.as_bytes()) == 3);
    (1..=2000).zip(names).for_each(|(ms, name)| merge(&mut store, name, Some(9), &[value(ms)]));
    assert!(store.memory_bytes() <= LIMIT_BYTES && !store.takes_spare_hint());
    assert_eq!(store.eviction_horizon(3), clock(2000 - store.hint_count(9)));
    assert_eq!((store.eviction_horizon(2), store.evicted_keys()), (Clock::ZERO, 0));
}

/// Asserts that a rule holds, and that its deliberate bug breaks it.
fn check_rule(bug: Mutation, holds: impl Fn() -> bool) {
    assert!(holds());
    if cfg!(debug_assertions) {
        let _on = switch(Some(bug));
        assert!(!holds(), "{bug:?} is not noticed");
    }
}

#[test]
fn a_version_at_or_below_the_horizon_counts_as_stored_and_is_not_kept() {
    let arrivals: [fn(&mut Store); 3] = [
        |store| merge(store, "k", None, &[value(5)]),
        |store| merge(store, "k", Some(9), &[value(5)]),
        |store| {
            let (key, object) = (store.key(b"k", partition_of(b"k")), object(&[value(5)]));
            let record = object_record(&key, &ObjectView::check(&object).unwrap()).unwrap();
            store.take_records(1, key.partition, &record).unwrap();
        },
    ];
    for arrive in arrivals {
        check_rule(Mutation::BelowHorizonKept, || {
            let mut store = open(Durability::Memory, false);
            raise_all(&mut store, 5);
            arrive(&mut store);
            store.statistics().index_entries == 0
        });
    }
}

#[test]
fn a_node_with_a_slow_clock_assigns_dots_above_the_horizon() {
    check_rule(Mutation::StampBelowHorizon, || {
        let mut store = open(Durability::Memory, false);
        raise_all(&mut store, 3_600_000);
        store.stamp(START_MS, Clock::ZERO).unwrap().clock > clock(3_600_000)
    });
}

#[test]
fn a_store_on_a_disk_ignores_a_horizon() {
    check_rule(Mutation::DiskTakesHorizon, || {
        let mut node = Node::among_others(Durability::Sync, crate::support::limits());
        merge(&mut node.cores[0], "k", None, &[value(0)]);
        node.settle_all();
        raise_all(&mut node.cores[0], 5);
        stored(&node.cores[0], "k") == [(0, true)]
    });
}

#[test]
fn a_cache_leaves_room_for_the_copies_of_a_large_value_until_it_evicts_that() {
    const MIB: usize = 1 << 20;
    let node = Node::closed(MemoryDisk::new(1), Durability::Memory);
    let config = Config { memory_bytes: 32 * MIB, limits: Limits::PRODUCTION, ..node.config(0, 1, None) };
    let mut store = block_on(Engine::open(node.disk.for_core(0), config)).unwrap();
    store.enable_eviction();
    let fill = |store: &mut Store, name: &str, count: usize| {
        (0..count).for_each(|number| assert!(put(store, &format!("{name}{number}"), 50_000, 0).is_ok()));
        store.memory_bytes() / MIB
    };
    assert!((28..=30).contains(&fill(&mut store, "a", 700)));
    put(&mut store, "large", MIB, 0).unwrap();
    assert!(store.memory_bytes() / MIB <= 22 && fill(&mut store, "b", 200) <= 22);
    assert!((28..=30).contains(&fill(&mut store, "c", 700)) && stored(&store, "large").is_empty());
}

#[test]
fn a_store_that_is_alone_lists_an_evicted_key_as_changed() {
    let mut store = open(Durability::Memory, true);
    let cuts = Arc::new(Cuts::new(PARTITIONS.into()));
    store.follow_cuts(Arc::clone(&cuts));
    merge(&mut store, "evicted", None, &[value(1)]);
    let cut = cuts.next_id(0, 0);
    assert!(cuts.confirm(cut, 0));
    cuts.keep_changes(cut, 1);
    let partition = partition_of(b"evicted");
    store.raise_eviction_horizon(partition, clock(1));
    let mut changed = 0;
    assert_eq!(store.scan_changes(cut, partition, 0, 10, |_| changed += 1), Ok(None));
    assert_eq!((changed, store.keys(), store.eviction_horizon_of_views(partition)), (1, 0, Clock::ZERO));
}
