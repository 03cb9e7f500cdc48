//! What all owners have seen deleted leaves the tree, then the disk, and is never back, whatever is written under its
//! name later.

use std::collections::BTreeMap;

use crate::support::objects::encoded;
use crate::support::{AFTER_MS, Node, Random, limits, partition_of, tiny};
use annulus_engine::{DiskError, Durability, Limits, Versions};
use annulus_object::{Actor, Clock, Dot, Object, ObjectView, Sibling};

/// A version that another node has stamped, with what that one had seen.
fn version(
    node: &Node,
    actor: u64,
    value: Option<&[u8]>,
    (expires_at_ms, ends_at_ms): (u64, u64),
    seen: &Object,
) -> Object {
    let dot = Dot::new(Clock::from_unix_ms(node.now_ms, actor as u16), Actor::new(actor, 1));
    let value = value.map(<[u8]>::to_vec);
    Object::single(Sibling { dot, expires_at_ms, value, value_dot: None, ends_at_ms }, seen.context().clone())
}

fn merge(node: &mut Node, key: &[u8], object: &Object) {
    node.take(key, object);
    node.settle_all();
}

/// All owners have everything up to now.
fn raise_horizons(node: &mut Node) {
    let horizon = Clock::from_unix_ms(node.now_ms, u16::MAX >> 2);
    let partitions = node.cores[0].partitions();
    partitions.for_each(|partition| node.cores[0].raise_floor(partition, horizon));
    node.check_trees();
}

#[test]
fn a_tombstone_below_the_gc_horizon_is_hidden_from_replicas_and_then_purged() {
    for durability in [Durability::Sync, Durability::Memory] {
        let mut node = Node::among_others(durability, tiny());
        let empty = node.roots();
        let keys: Vec<Vec<u8>> = (0..60).map(|number| format!("key-{number}").into_bytes()).collect();
        for key in &keys {
            let value = version(&node, 1, Some(&[1; 400]), (0, 0), &Object::default());
            merge(&mut node, key, &value);
            node.now_ms += 1;
            let delete = version(&node, 2, None, (0, 0), &value);
            merge(&mut node, key, &delete);
        }
        assert!(node.roots() != empty && node.cores[0].statistics().tombstones == 60);
        raise_horizons(&mut node);
        assert_eq!(node.roots(), empty);
        let key = node.cores[0].key(&keys[7], partition_of(&keys[7]));
        assert!(node.cores[0].versions(&key).is_empty());
        // What is written now goes through the log, and lets the deleted records go.
        let mut seen = Object::default();
        for number in 0..400_u64 {
            node.now_ms += 20;
            seen = version(&node, 3, Some(&[number as u8; 700]), (0, 0), &seen);
            merge(&mut node, b"busy", &seen);
            node.tick();
        }
        let statistics = node.cores[0].statistics();
        assert_eq!((statistics.tombstones, statistics.index_entries), (0, 1), "{statistics:?}");
        if durability == Durability::Sync {
            node.restart(false, 1);
            assert_eq!(node.cores[0].statistics().index_entries, 1);
        }
    }
}

/// Writes so many keys among others, deletes them, and raises the floors.
fn write_and_purge(node: &mut Node, keys: u64) {
    for number in 0..keys {
        let key = format!("key-{number}").into_bytes();
        let value = version(node, 1, Some(&[1; 400]), (0, 0), &Object::default());
        merge(node, &key, &value);
        let delete = version(node, 2, None, (0, 0), &value);
        merge(node, &key, &delete);
    }
    raise_horizons(node);
}

/// An old value in the instance of large records comes before all that was deleted later.
#[test]
fn a_quiet_store_lets_its_deleted_keys_go() {
    let mut node = Node::among_others(Durability::Sync, limits());
    let large = version(&node, 1, Some(&[7; 5_000]), (0, 0), &Object::default());
    merge(&mut node, b"large", &large);
    // Much of it is in partition files by now.
    write_and_purge(&mut node, 600);
    assert!(node.cores[0].statistics().index_entries > 100);
    for _ in 0..3 {
        node.now_us += node.limits.log_emptied_every_us;
        (0..40).for_each(|_| node.settle_all());
    }
    let statistics = node.cores[0].statistics();
    assert_eq!((statistics.tombstones, statistics.index_entries), (0, 1), "{statistics:?}");
    assert_eq!(node.read(b"large").unwrap(), Some(vec![7; 5_000]));
    let written = statistics.counts.bytes_written;
    node.now_us += 10 * node.limits.log_emptied_every_us;
    (0..40).for_each(|_| node.settle_all());
    assert_eq!(node.cores[0].statistics().counts.bytes_written, written, "a log without deleted keys is left alone");
}

#[test]
fn a_store_at_rest_lets_a_few_deleted_keys_among_many_go() {
    let mut node = Node::among_others(Durability::Sync, limits());
    let mut values = Vec::new();
    for number in 0..600 {
        values.push(version(&node, 1, Some(&[1; 400]), (0, 0), &Object::default()));
        merge(&mut node, format!("key-{number}").as_bytes(), &values[number]);
    }
    // The first value is in a partition file, and the last one in the log.
    for number in [0, 599] {
        let delete = version(&node, 2, None, (0, 0), &values[number]);
        merge(&mut node, format!("key-{number}").as_bytes(), &delete);
    }
    raise_horizons(&mut node);
    for _ in 0..4 {
        for _ in 0..100 {
            node.now_us += node.limits.log_emptied_every_us / 100;
            node.settle_all();
        }
    }
    node.restart(false, 1);
    let statistics = node.cores[0].statistics();
    assert_eq!((statistics.tombstones, statistics.index_entries), (0, 598), "{statistics:?}");
}

/// Too little is garbage for a compaction to be worth it. Some keys of the partition are in the log, and some in its
/// files.
#[test]
fn a_partition_that_was_given_up_leaves_the_disk() {
    let mut node = Node::among_others(Durability::Sync, limits());
    for number in 0..600 {
        let value = version(&node, 1, Some(&[1; 400]), (0, 0), &Object::default());
        merge(&mut node, format!("key-{number}").as_bytes(), &value);
    }
    let partition = partition_of(b"key-599");
    node.cores[0].drop_partition(partition);
    let left = node.cores[0].statistics();
    assert!(left.partition_files > 0 && (1..600).contains(&left.index_entries), "{left:?}");
    node.now_us += node.limits.leftovers_kept_us;
    (0..80).for_each(|_| node.settle_all());
    node.restart(false, 1);
    assert!(!node.cores[0].has_any(partition));
    assert_eq!(node.cores[0].statistics().index_entries, left.index_entries);
}

/// A store that has published a hint watermark, and then gives up a partition.
fn with_dropped_partition() -> Node {
    let mut node = Node::among_others(Durability::Sync, tiny());
    for number in 0..20 {
        let value = version(&node, 1, Some(b"value"), (0, 0), &Object::default());
        merge(&mut node, format!("key-{number}").as_bytes(), &value);
    }
    node.tick();
    node.cores[0].note_low(None);
    node.settle_all();
    assert!(node.cores[0].low() > Clock::ZERO);
    node.cores[0].drop_partition(partition_of(b"key-0"));
    node
}

/// A start would find the records, and offer them to replicas that have purged their tombstones.
#[test]
fn the_gc_horizon_waits_until_a_dropped_partition_has_left_the_disk() {
    let mut node = with_dropped_partition();
    node.settle_all();
    assert_eq!(node.cores[0].low(), Clock::ZERO);
    node.now_us += node.limits.leftovers_kept_us;
    (0..80).for_each(|_| node.settle_all());
    assert!(node.cores[0].low() > Clock::ZERO);
}

#[test]
fn the_gc_horizon_does_not_wait_for_a_core_that_cannot_compact() {
    let mut stopped = 0;
    for call in 0..40 {
        let mut node = with_dropped_partition();
        node.disk.fail_call(Some(node.disk.calls() + call), false);
        for _ in 0..20 {
            node.now_us += node.limits.leftovers_kept_us;
            node.settle_all();
        }
        if node.cores[0].statistics().is_read_only && node.cores[0].statistics().counts.compactions_failed > 0 {
            stopped += 1;
            assert!(node.cores[0].low() > Clock::ZERO, "call {call}");
        }
    }
    assert!(stopped > 0, "no failed sync has stopped compaction");
}

fn sibling_count(node: &Node, name: &[u8]) -> usize {
    node.cores[0].versions(&node.cores[0].key(name, partition_of(name))).siblings.len()
}

#[test]
fn replicas_agree_after_each_has_purged_the_sibling_of_the_other() {
    let mut node = Node::among_others(Durability::Sync, tiny());
    let empty = node.roots();
    let mut ours = version(&node, 1, None, (0, 0), &Object::default());
    ours.merge(version(&node, 2, None, (0, 0), &Object::default()));
    merge(&mut node, b"key", &ours);
    let first = ours.siblings()[0].dot;
    node.cores[0].raise_floor(partition_of(b"key"), first.clock);
    assert_eq!(sibling_count(&node, b"key"), 1);
    let mut theirs = ours;
    theirs.drop_ended(|sibling| sibling.dot != first);
    merge(&mut node, b"key", &theirs);
    assert_eq!(node.roots(), empty);
}

/// After a restart the index lacks the expiry times of siblings in partition files.
#[test]
fn an_expired_sibling_in_a_partition_file_is_purged_once_another_replica_lacks_it() {
    // The overhead of these tiny files must cause no other compaction.
    let mut node = Node::among_others(Durability::Sync, Limits { space_per_mille: 10_000, ..limits() });
    let lasting = version(&node, 2, Some(b"lasts"), (0, 0), &Object::default());
    let mut both = version(&node, 1, Some(b"expires"), (node.now_ms + 1_000, 0), &Object::default());
    both.merge(lasting.clone());
    merge(&mut node, b"key", &both);
    for number in 0..600 {
        let value = version(&node, 1, Some(&[1; 400]), (0, 0), &Object::default());
        merge(&mut node, format!("key-{number}").as_bytes(), &value);
    }
    node.restart(true, 1);
    node.pass(2_000 + AFTER_MS);
    raise_horizons(&mut node);
    assert_eq!(sibling_count(&node, b"key"), 2);
    let left = Versions::of_object(&ObjectView::check(&encoded(&lasting)).unwrap());
    let key = node.cores[0].key(b"key", partition_of(b"key"));
    let horizon = node.cores[0].floor(key.partition);
    for _ in 0..2 {
        node.cores[0].bury(key.partition, key.hash, horizon, &left);
        (0..80).for_each(|_| node.settle_all());
    }
    assert_eq!(sibling_count(&node, b"key"), 1);
}

/// An empty hint could never be handed off, and would hold back every GC horizon.
#[test]
fn a_flush_all_that_deletes_the_last_sibling_of_a_hint_removes_the_hint() {
    let mut node = Node::among_others(Durability::Sync, tiny());
    let now_ms = node.now_ms;
    let mut both = version(&node, 1, Some(b"older"), (0, 0), &Object::default());
    both.merge(version(&node, 2, Some(b"newer"), (now_ms + 1, now_ms + 1), &Object::default()));
    let core = &mut node.cores[0];
    core.add_hint_partition(9).unwrap();
    let hint = core.hint_key(&core.key(b"key", partition_of(b"key")), 9).unwrap();
    core.merge(&hint, &ObjectView::check(&encoded(&both)).unwrap(), now_ms).unwrap();
    node.settle_all();
    node.pass(1_000 + AFTER_MS);
    assert_eq!(node.cores[0].versions(&hint).siblings.len(), 1);
    node.cores[0].flush_to(both.siblings()[0].dot.clock);
    assert_eq!(node.cores[0].hint_count(9), 0);
}

/// Five nodes have written each key in turn. Once all owners have its last value, nobody needs to know that.
#[test]
fn an_idle_store_prunes_the_contexts_of_its_values() {
    for durability in [Durability::Sync, Durability::Memory] {
        let mut node = Node::among_others(durability, limits());
        let write = |node: &mut Node, rounds: u64| {
            for number in 0..40 {
                let (key, mut seen) = (format!("key-{number}").into_bytes(), Object::default());
                for round in 0..rounds {
                    node.now_ms += 1;
                    seen = version(node, 1 + round % 5, Some(&[round as u8; 300]), (0, 0), &seen);
                    merge(node, &key, &seen);
                }
            }
        };
        write(&mut node, 20);
        let told = |node: &Node, name: &[u8]| node.cores[0].versions(&node.cores[0].key(name, partition_of(name)));
        assert_eq!(told(&node, b"key-7").context.entries().len(), 5);
        assert!(!node.cores[0].has_forgettable(partition_of(b"key-7"), Clock::ZERO));
        assert!(node.cores[0].has_forgettable(partition_of(b"key-7"), Clock::MAX));
        assert_eq!(node.cores[0].statistics().keys_with_context, 40);
        raise_horizons(&mut node);
        assert_eq!(told(&node, b"key-7").context.entries().len(), 1, "others are told of no more at once");
        assert!(!node.cores[0].has_forgettable(partition_of(b"key-7"), Clock::MAX));
        for _ in 0..3 {
            node.now_us += node.limits.log_emptied_every_us;
            (0..40).for_each(|_| node.settle_all());
        }
        assert_eq!(node.cores[0].statistics().keys_with_context, 0);
        if durability == Durability::Sync {
            node.restart(false, 1);
            assert_eq!(node.cores[0].statistics().keys_with_context, 0, "nor does the disk say more");
        }
        for number in 0..40 {
            let key = format!("key-{number}").into_bytes();
            assert_eq!(node.read(&key).unwrap(), Some(vec![19; 300]));
            assert_eq!(told(&node, &key).siblings.len(), 1, "no older value is back");
        }
        node.check_trees();
    }
}

/// These are in files of one short run each by then, whose bytes are mostly padding.
#[test]
fn keys_purged_after_a_forced_log_flush_are_removed_too() {
    let mut node = Node::among_others(Durability::Sync, limits());
    let empty = |node: &mut Node| {
        node.now_us += node.limits.log_emptied_every_us;
        (0..40).for_each(|_| node.settle_all());
    };
    let write = |node: &mut Node, name: &str, value: Option<&[u8]>| {
        let object = version(node, 1, value, (0, 0), &Object::default());
        for number in 0..16 {
            node.take(format!("{name}-{number}").as_bytes(), &object);
        }
        node.settle_all();
    };
    (0..3).for_each(|round| write(&mut node, &format!("goes-{round}"), None));
    raise_horizons(&mut node);
    write(&mut node, "stays", Some(b"value"));
    write(&mut node, "goes later", None);
    empty(&mut node);
    assert_eq!(node.cores[0].statistics().tombstones, 16, "the log was emptied for the others");
    raise_horizons(&mut node);
    empty(&mut node);
    let statistics = node.cores[0].statistics();
    assert_eq!((statistics.tombstones, statistics.index_entries), (0, 16), "{statistics:?}");
}

/// What a compaction has to keep is no reason for the next one.
#[test]
fn deleted_keys_that_have_to_stay_are_not_compacted_again_and_again() {
    let mut node = Node::among_others(Durability::Sync, limits());
    node.limits.log_emptied_every_us = u64::MAX / 2;
    node.restart(true, 1);
    let large = version(&node, 1, Some(&[7; 5_000]), (0, 0), &Object::default());
    merge(&mut node, b"large", &large);
    write_and_purge(&mut node, 600);
    (0..100).for_each(|_| node.settle_all());
    let before = node.cores[0].statistics();
    assert!(before.tombstones > 0, "the large value holds them back");
    (0..400).for_each(|_| node.settle_all());
    let after = node.cores[0].statistics();
    assert_eq!(after.counts.compaction_written_bytes, before.counts.compaction_written_bytes);
}

/// A tombstone leaves by itself, whatever is beside it.
#[test]
fn a_tombstone_beside_a_value_is_purged_without_it() {
    let mut node = Node::among_others(Durability::Sync, tiny());
    let value = version(&node, 1, Some(b"value"), (0, 0), &Object::default());
    let mut both = version(&node, 2, None, (0, 0), &Object::default());
    merge(&mut node, b"alone", &value);
    let standalone = node.roots();
    both.merge(value.clone());
    merge(&mut node, b"alone", &both);
    assert!(node.roots() != standalone);
    raise_horizons(&mut node);
    assert_eq!(node.roots(), standalone);
    assert_eq!(node.read(b"alone").unwrap(), Some(b"value".to_vec()));
}

/// Keeps a hint for another node, which is forgotten after a while.
fn hand_over(node: &mut Node, key: &[u8], object: &Object) {
    const TARGET: u64 = 9;
    node.cores[0].add_hint_partition(TARGET).unwrap();
    let (owned, mut bytes) = (node.cores[0].key(key, partition_of(key)), Vec::new());
    object.encode(&mut bytes);
    let hint = node.cores[0].hint_key(&owned, TARGET).unwrap();
    let now_ms = node.now_ms;
    node.cores[0].merge(&hint, &ObjectView::check(&bytes).unwrap(), now_ms).unwrap();
    node.settle_all();
    assert_eq!(node.cores[0].hint_count(TARGET), 1);
    assert!(node.cores[0].forget(&hint, object.siblings()[0].dot));
}

/// Forgetting is not written. Once others were told that there is no hint up to some clock, none of those is back.
#[test]
fn a_dropped_hint_is_not_back_once_the_watermark_was_published() {
    for (is_told, cores) in [(false, 1), (true, 1), (true, 2)] {
        let mut node = Node::among_others(Durability::Sync, tiny());
        let object = version(&node, 1, Some(b"value"), (0, 0), &Object::default());
        hand_over(&mut node, b"key", &object);
        node.now_ms += node.limits.hint_age_ms + 1_000;
        node.tick();
        if is_told {
            assert_eq!(node.cores[0].low(), Clock::ZERO, "nothing was stored yet");
            assert!(node.cores[0].wants_low() && node.cores[0].takes_hint(object.siblings()[0].dot));
            node.cores[0].note_low(None);
            assert!(!node.cores[0].takes_hint(object.siblings()[0].dot), "none is taken while it is stored");
            node.settle_all();
            assert!(node.cores[0].low() > object.siblings()[0].dot.clock);
        }
        node.restart(false, cores);
        let hints: u64 = node.cores.iter().map(|core| core.hint_count(9)).sum();
        assert_eq!(hints, u64::from(!is_told), "told: {is_told}, {cores} cores");
    }
}

/// WATCH needs that time to read a tombstone.
#[test]
fn a_slow_clock_stays_well_above_every_gc_horizon() {
    let mut node = Node::among_others(Durability::Sync, tiny());
    let cluster_ms = node.now_ms + 3_600_000;
    node.cores[0].settle(cluster_ms);
    let highest_horizon_ms = cluster_ms - node.limits.hint_age_ms;
    assert!(node.cores[0].clock().unix_ms() >= highest_horizon_ms + node.limits.passed_after_ms);
}

/// What is here, or on its way, is never below the low.
#[test]
fn the_hint_watermark_is_below_every_hint_and_every_pending_write() {
    let mut node = Node::among_others(Durability::Sync, tiny());
    let old = version(&node, 1, Some(b"old"), (0, 0), &Object::default());
    let (oldest, owned) = (old.siblings()[0].dot, node.cores[0].key(b"key", partition_of(b"key")));
    let mut bytes = Vec::new();
    old.encode(&mut bytes);
    let view = ObjectView::check(&bytes).unwrap();
    node.now_ms += 2 * node.limits.hint_age_ms;
    node.tick();
    let watermark_of = |node: &mut Node| {
        node.now_ms += node.limits.low_every_ms;
        let now_ms = node.now_ms;
        node.cores[0].tick(now_ms);
        node.cores[0].note_low(None);
        (0..40).for_each(|_| drop(node.turn(0)));
        node.cores[0].low()
    };
    let now_ms = node.now_ms;
    node.cores[0].merge(&owned, &view, now_ms).unwrap();
    assert!(watermark_of(&mut node) < oldest.clock, "the write is not on the disk");
    node.settle_all();
    node.cores[0].add_hint_partition(9).unwrap();
    let hint = node.cores[0].hint_key(&owned, 9).unwrap();
    node.cores[0].merge(&hint, &view, now_ms).unwrap();
    node.settle_all();
    assert!(watermark_of(&mut node) < oldest.clock, "the hint is here");
    assert!(node.cores[0].forget(&hint, oldest));
    assert!(watermark_of(&mut node) > oldest.clock);
}

/// What other owners know of a key: they forget it sooner than this disk does.
#[derive(Default)]
struct Elsewhere(Object);

impl Elsewhere {
    fn sibling(&self) -> Option<&Sibling> {
        self.0.siblings().first()
    }

    fn shown(&self, now_ms: u64) -> Option<Vec<u8>> {
        let sibling = self.sibling().filter(|sibling| sibling.expires_at_ms == 0 || sibling.expires_at_ms > now_ms);
        sibling.and_then(|sibling| sibling.value.clone())
    }

    /// The end of what a write replaces and of itself.
    fn ends(&self, expires_at_ms: u64) -> u64 {
        match self.sibling() {
            None => expires_at_ms,
            Some(old) if old.ends_at_ms == 0 || expires_at_ms == 0 => 0,
            Some(old) => old.ends_at_ms.max(expires_at_ms),
        }
    }
}

/// Writes, deletes, expiry, floors and starts in any order, on a disk that drains and compacts all the while.
#[test]
#[ignore = "slow"]
fn no_purged_key_is_back_after_any_restart() {
    let (mut forgotten, mut starts, mut hidden) = (0, 0, 0);
    for seed in 0..120 {
        let mut random = Random(seed + 1);
        let mut node = Node::among_others(Durability::Sync, tiny());
        node.limits = if random.one_in(3) { limits() } else { tiny() };
        let mut keys: BTreeMap<Vec<u8>, Elsewhere> = BTreeMap::new();
        let mut busy = Object::default();
        for step in 0..60_u64 {
            node.now_ms += 1 + random.below(40);
            let key = format!("key-{}", random.below(3)).into_bytes();
            match random.below(12) {
                0..5 => {
                    let known = keys.entry(key.clone()).or_default();
                    let lives_ms = [0, 0, 500, 5_000, 20_000][random.below(5) as usize];
                    let expires_at_ms = if lives_ms == 0 { 0 } else { node.now_ms + lives_ms };
                    let value = [step as u8; 300];
                    let times = (expires_at_ms, known.ends(expires_at_ms));
                    known.0 = version(&node, 1 + random.below(2), Some(&value), times, &known.0);
                    merge(&mut node, &key, &known.0.clone());
                }
                5 | 6 => {
                    let known = keys.entry(key.clone()).or_default();
                    let Some(old) = known.sibling() else { continue };
                    let ends_at_ms = old.ends_at_ms;
                    known.0 = version(&node, 1 + random.below(2), None, (0, ends_at_ms), &known.0);
                    merge(&mut node, &key, &known.0.clone());
                }
                7 => {
                    let by_ms = [700, AFTER_MS, 2 * AFTER_MS][random.below(3) as usize];
                    node.pass(by_ms);
                    let passed_ms = node.now_ms - AFTER_MS;
                    for known in keys.values_mut() {
                        known.0.drop_ended(|sibling| sibling.has_ended(passed_ms));
                        if known.0.siblings().is_empty() {
                            known.0 = Object::default();
                        }
                    }
                }
                8 | 9 => {
                    let now_ms = node.now_ms;
                    node.cores[0].settle(now_ms);
                    (0..2).for_each(|_| node.tick());
                    raise_horizons(&mut node);
                    let passed_ms = node.now_ms - AFTER_MS;
                    let is_over =
                        |sibling: &Sibling| sibling.value.is_none() || (1..=passed_ms).contains(&sibling.expires_at_ms);
                    for known in keys.values_mut().filter(|known| known.sibling().is_some_and(is_over)) {
                        forgotten += 1;
                        known.0 = Object::default();
                    }
                    // Nor do other owners tell any more what the others have replaced.
                    keys.values_mut().for_each(|known| known.0.forget_replaced());
                }
                10 => {
                    for _ in 0..60 {
                        node.now_ms += 1;
                        busy = version(&node, 3, Some(&[9; 600]), (0, 0), &busy);
                        merge(&mut node, b"busy", &busy);
                        node.tick();
                    }
                }
                _ => {
                    node.restart(random.one_in(2), 1);
                    // The other members tell the time within a second.
                    node.pass(0);
                    starts += 1;
                }
            }
            for (key, known) in &keys {
                // Each value has a byte of its own.
                let (found, wanted) = (node.read(key).unwrap(), known.shown(node.now_ms));
                let bytes = [found, wanted].map(|value| value.map(|value| value[0]));
                let name = String::from_utf8_lossy(key);
                assert_eq!(bytes[0], bytes[1], "seed {seed}, step {step}, {name}");
                let versions = node.cores[0].versions(&node.cores[0].key(key, partition_of(key)));
                let values = versions.siblings.iter().filter(|version| !version.deletes).count();
                assert!(values <= 1, "seed {seed}, step {step}: an older value of {name} is back");
            }
        }
        hidden += node.counted.iter().map(|counts| counts.tombstones_reaped).sum::<u64>();
        node.check_trees();
    }
    println!("{forgotten} keys forgotten, {starts} starts, {hidden} entries that went later");
    assert!(forgotten > 300 && starts > 300);
}

/// A store whose log write of a value has reached the disk whole, but was reported as failed.
fn with_failed_write(bytes: usize, is_first_frame: bool) -> (Node, Object) {
    let mut node = Node::among_others(Durability::Sync, limits());
    if !is_first_frame {
        // Its dot is later, so only the failed frame holds back pruning.
        node.now_ms += 2_000;
        let other = version(&node, 4, Some(&vec![4; bytes]), (0, 0), &Object::default());
        node.now_ms -= 2_000;
        merge(&mut node, b"other", &other);
    }
    let failed = version(&node, 1, Some(&vec![1; bytes]), (0, 0), &Object::default());
    assert!(node.take(b"key", &failed));
    let written = (0..100).find_map(|_| {
        node.turn(0);
        node.disk.poll()
    });
    let mut written = written.expect("the frame is written");
    written.result = Err(DiskError::Io { errno: 5, what: "write" });
    node.cores[0].on_completion(written, node.now_ms);
    assert_eq!((node.cores[0].statistics().counts.write_failures, sibling_count(&node, b"key")), (1, 0));
    (node, failed)
}

/// Recovery may replay a failed frame, so its successor's context or tombstone must stay on disk for as long.
#[test]
#[ignore = "slow"]
fn a_failed_write_is_not_back_after_its_successor_was_pruned_or_purged() {
    let (mut pruned, mut purged) = (0, 0);
    for (bytes, is_first_frame) in [(50, false), (50, true), (5_000, false), (5_000, true)] {
        let (mut node, _) = with_failed_write(bytes, is_first_frame);
        node.restart(false, 1);
        assert_eq!(sibling_count(&node, b"key"), 1, "without a successor the failed frame is replayed");
        for variant in 0..32 {
            let [is_resent, deletes, compacts, is_rewritten, is_busy] = [1, 2, 4, 8, 16].map(|bit| variant & bit != 0);
            let case = format!("{bytes} bytes, first frame: {is_first_frame}, variant {variant}");
            let (mut node, failed) = with_failed_write(bytes, is_first_frame);
            node.settle_all();
            if is_resent {
                merge(&mut node, b"key", &failed);
            }
            let mut newest = version(&node, 2, (!deletes).then_some(b"successor"), (0, 0), &failed);
            merge(&mut node, b"key", &newest);
            raise_horizons(&mut node);
            if is_rewritten {
                newest.forget_replaced();
                node.now_ms += 1;
                let seen = if deletes { Object::default() } else { newest };
                newest = version(&node, 3, Some(b"later"), (0, 0), &seen);
                merge(&mut node, b"key", &newest);
                raise_horizons(&mut node);
            }
            if is_busy {
                // Only the small instance is flushed: a failed frame of the large one outlasts the successor's segment.
                for number in 0..120 {
                    let value = version(&node, 4, Some(&[4; 900]), (0, 0), &Object::default());
                    merge(&mut node, format!("busy-{number}").as_bytes(), &value);
                }
                let left = node.cores[0].statistics();
                assert!(left.counts.drains > 0, "{case}");
                if bytes > node.limits.small_record_bytes_max && !is_first_frame && !is_resent {
                    assert!(left.keys_with_context > 0, "{case}: the failed frame holds back pruning");
                }
            }
            if compacts {
                for _ in 0..4 {
                    node.now_us += node.limits.log_emptied_every_us;
                    (0..40).for_each(|_| node.settle_all());
                }
                let left = node.cores[0].statistics();
                assert!(left.counts.drains > 0, "{case}");
                pruned += u64::from(!deletes && left.keys_with_context == 0);
                purged += left.counts.tombstones_reaped;
            }
            for is_clean in [false, true] {
                node.restart(is_clean, 1);
                let versions = node.cores[0].versions(&node.cores[0].key(b"key", partition_of(b"key")));
                assert!(versions.siblings.iter().all(|it| it.dot == newest.siblings()[0].dot), "{case}: {versions:?}");
                assert_eq!(node.read(b"key").unwrap(), newest.siblings()[0].value, "{case}");
            }
        }
    }
    assert!(pruned > 0 && purged > 0, "{pruned} contexts pruned, {purged} tombstones purged");
}
