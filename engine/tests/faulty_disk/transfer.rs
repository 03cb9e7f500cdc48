//! Partitions that move to another store: everything goes over, at rest and while both stores live on; what is half
//! done, full or damaged harms nothing.
//!
//! `ANNULUS_SEEDS=200` makes more runs; `ANNULUS_SEED=n ANNULUS_SEEDS=1` replays one.

use std::collections::{BTreeMap, BTreeSet};

use crate::anti_entropy::{object, told};
use crate::objects::{BASE, Mix, operate};
use crate::support::objects::moving::records_of;
use crate::support::objects::{Met, Objects};
use crate::support::{Node, PARTITIONS, Random, partition_of, tiny};
use annulus_engine::Durability;
use annulus_engine::disk::memory::MemoryDisk;
use annulus_object::Object;

/// A store among others that holds nothing yet. Both stores of a run have the same limits.
pub(crate) fn store(seed: u64, durability: Durability) -> Objects {
    store_of(seed, durability, 1)
}

/// A store that stamps as this incarnation, and later ones: two that write at the same time have different actors.
fn store_of(seed: u64, durability: Durability, incarnation: u16) -> Objects {
    let mut node = Node::closed(MemoryDisk::new(seed), durability);
    node.incarnation = incarnation;
    node.is_alone = false;
    if seed.is_multiple_of(2) {
        node.limits = tiny();
        node.hot_log_bytes = 40 << 10;
    }
    // Every other one does a little of its background work a turn, so that much comes in between.
    node.work_steps = (seed % 4 < 2).then_some(2);
    node.has_cluster_time = true;
    node.open(1, None).unwrap();
    Objects::new(node)
}

/// Reads a partition of one store and gives it to the other, until there is nothing more.
pub(crate) fn move_partition(from: &mut Objects, to: &mut Objects, partition: u16, bytes_max: usize) {
    let mut next = Some(0);
    while let Some(at) = next {
        let records = from.read_records(partition, at, bytes_max).unwrap();
        to.take_all(partition, &records.bytes).unwrap();
        assert_ne!(records.next, Some(at), "it goes on");
        next = records.next;
    }
}

/// Both hold the same, and say so.
pub(crate) fn assert_same(from: &mut Objects, to: &mut Objects) -> usize {
    let mut compared = 0;
    // What has expired is noted.
    from.tick();
    to.tick();
    for partition in 0..PARTITIONS {
        let versions = told(&from.node.cores[0], partition, 100);
        assert_eq!(told(&to.node.cores[0], partition, 100), versions, "partition {partition}");
        for hash in versions.keys() {
            assert_eq!(object(to, 0, partition, *hash), object(from, 0, partition, *hash));
            compared += 1;
        }
        let [ours, theirs] = [&to, &from].map(|objects| objects.node.cores[0].merkle_tree(partition).root());
        assert_eq!(ours, theirs, "the trees of partition {partition}");
    }
    to.check_sums();
    compared
}

pub(crate) fn seeds(count: u64) -> std::ops::Range<u64> {
    let number = |name| std::env::var(name).ok().and_then(|number| number.parse::<u64>().ok());
    let first = number("ANNULUS_SEED").unwrap_or(1);
    first..first + number("ANNULUS_SEEDS").unwrap_or(count)
}

fn durability(random: &mut Random) -> Durability {
    if random.one_in(4) { Durability::Memory } else { Durability::Sync }
}

#[test]
#[ignore = "slow"]
fn everything_moves_and_stays() {
    let (mut compared, mut repeated) = (0, 0);
    for seed in seeds(40) {
        let mut random = Random(seed);
        let (mut from, mut to) = (store(seed, durability(&mut random)), store(seed, durability(&mut random)));
        let mix = Mix { keys: 10 + random.below(150), expiry: true, ..BASE };
        (0..random.below(1500)).for_each(|step| operate(&mut from, &mut random, &mix, step));
        from.settle_all();
        for partition in 0..PARTITIONS {
            let bytes_max = 1 << random.below(18);
            move_partition(&mut from, &mut to, partition, bytes_max);
        }
        compared += assert_same(&mut from, &mut to);
        // Once more costs nothing.
        let counts = |to: &Objects| to.node.cores[0].statistics().counts;
        let before = counts(&to);
        (0..PARTITIONS).for_each(|partition| move_partition(&mut from, &mut to, partition, 1 << 16));
        if counts(&to).compactions == before.compactions {
            assert_eq!(counts(&to).runs_sealed, before.runs_sealed, "seed {seed}: what is there is not written again");
            repeated += 1;
        }
        if to.node.durability != Durability::Memory {
            to.restart(random.one_in(2), 1);
            assert_same(&mut from, &mut to);
        }
    }
    println!("{compared} keys were compared, {repeated} transfers repeated");
    assert!(seeds(40).count() < 40 || (compared > 1500 && repeated > 10));
}

/// What an exchange does: whatever the second store lacks of the first one's is merged, key by key.
fn exchange(from: &mut Objects, to: &mut Objects) -> usize {
    let mut merged = 0;
    for partition in 0..PARTITIONS {
        let theirs = told(&to.node.cores[0], partition, 100);
        for (hash, versions) in told(&from.node.cores[0], partition, 100) {
            if !theirs.get(&hash).is_some_and(|theirs| theirs.is_unchanged_by(&versions)) {
                let (key, object) = object(from, 0, partition, hash);
                to.merge(&key, &object);
                merged += 1;
            }
        }
    }
    to.settle_all();
    merged
}

#[test]
#[ignore = "slow"]
fn both_stores_live_on_meanwhile() {
    let (mut met, mut merged, mut moved) = (Met::default(), 0, 0);
    for seed in seeds(40) {
        let mut random = Random(seed ^ 0x11fe);
        let mut from = store(seed, durability(&mut random));
        let mut to = store_of(seed, durability(&mut random), 1000);
        let mix = Mix { keys: 10 + random.below(60), expiry: random.one_in(2), ..BASE };
        (0..random.below(800)).for_each(|step| operate(&mut from, &mut random, &mix, step));
        (0..random.below(100)).for_each(|step| operate(&mut to, &mut random, &mix, step));
        // Up to four partitions side by side, a batch of each at a time.
        let mut step = 1000;
        let mut positions: Vec<(u16, Option<u64>)> = (0..PARTITIONS).map(|partition| (partition, Some(0))).collect();
        while !positions.is_empty() {
            let at = random.below(positions.len().min(4) as u64) as usize;
            let (partition, next) = positions[at];
            let Some(next) = next else {
                positions.remove(at);
                continue;
            };
            let records = from.read_records(partition, next, 1 << random.below(14)).unwrap();
            positions[at].1 = records.next;
            moved += records.bytes.len();
            while to.take_records(partition, &records.bytes).is_err() {
                to.turn(2);
            }
            for _ in 0..random.below(8) {
                step += 1;
                operate(&mut from, &mut random, &mix, step);
                operate(&mut to, &mut random, &mix, step);
            }
        }
        from.settle_all();
        to.settle_all();
        merged += exchange(&mut from, &mut to);
        assert_eq!(exchange(&mut from, &mut to), 0, "seed {seed}: nothing is left");
        to.known_keys().iter().for_each(|key| to.check(key));
        to.node.now_ms += 1;
        to.tick();
        to.check_sums();
        if to.node.durability != Durability::Memory {
            to.restart(random.one_in(2), 1);
            to.check_sums();
            assert_eq!(exchange(&mut from, &mut to), 0, "seed {seed}: what was taken stays");
        }
        met.add(&to.met);
    }
    println!("{met:?}, {moved} bytes moved, {merged} keys merged afterwards");
    assert!(seeds(40).count() < 40 || (met.taken > 500 && merged > 50));
}

/// Names of keys of one partition.
pub(crate) fn names(partition: u16, prefix: &str, count: usize) -> Vec<Vec<u8>> {
    let names = (0..).map(|number| format!("{prefix}-{number}").into_bytes());
    names.filter(|name| partition_of(name) == partition).take(count).collect()
}

/// Writes some keys of a partition over and over, so that drains and compactions have work.
fn churn(from: &mut Objects, rounds: usize) {
    let churned = names(3, "churned", 30);
    for round in 0..rounds {
        from.write(&churned[round % 30], Some((vec![round as u8; 900], 0)));
        from.turn(3);
        from.node.now_ms += 20;
        from.tick();
    }
}

/// A store with garbage in a partition's files, and keys of the partition that stay as they are.
fn churned() -> (Objects, Vec<Vec<u8>>) {
    let (mut from, kept) = (store(3, Durability::Sync), names(3, "kept", 150));
    for key in &kept {
        from.write(key, Some((vec![1; 600], 0)));
        from.turn(3);
    }
    churn(&mut from, 400);
    from.settle_all();
    (from, kept)
}

#[test]
#[ignore = "slow"]
fn nothing_is_passed_over_while_records_move_under_a_transfer() {
    for seed in seeds(30) {
        let mut random = Random(seed);
        let (mut from, kept) = churned();
        from.node.work_steps = Some(1 + random.below(3) as usize);
        let (mut found, mut next) = (BTreeSet::new(), Some(0));
        while let Some(at) = next {
            let records = from.read_records(3, at, 3 << 10).unwrap();
            found.extend(records_of(&records.bytes).iter().map(|record| record.key().to_vec()));
            next = records.next;
            churn(&mut from, random.below(12) as usize);
        }
        let missing = kept.iter().filter(|key| !found.contains(*key)).count();
        assert_eq!(missing, 0, "seed {seed}");
    }
}

#[test]
#[ignore = "slow"]
fn a_transfer_goes_on_where_a_compaction_has_put_the_records() {
    let mut compactions = 0;
    for seed in seeds(10) {
        let mut random = Random(seed);
        let (mut from, kept) = churned();
        let (mut times, mut next) = (BTreeMap::new(), Some(0));
        let stop = 1 + random.below(20);
        let mut requests = 0;
        while let Some(at) = next {
            let records = from.read_records(3, at, 4 << 10).unwrap();
            records_of(&records.bytes).iter().for_each(|record| *times.entry(record.key().to_vec()).or_insert(0) += 1);
            next = records.next;
            requests += 1;
            if requests == stop {
                let counts = |from: &Objects| from.node.cores[0].statistics().counts.compactions;
                let before = counts(&from);
                // A position is followed through one compaction. After a second one the transfer starts over.
                for _ in 0..800 {
                    if counts(&from) == before {
                        churn(&mut from, 1);
                    }
                }
                from.node.cores[0].let_compaction_run(false);
                from.settle_all();
                compactions += counts(&from) - before;
            }
        }
        assert!(kept.iter().all(|key| times.contains_key(key)), "seed {seed}: nothing is passed over");
        let repeated = kept.iter().filter(|key| times[*key] > 1).count();
        assert!(repeated <= 30, "seed {seed}: {repeated} records came again");
    }
    assert!(compactions >= 5, "{compactions} compactions");
}

/// Objects that each of two nodes has written of the same keys, encoded as records.
fn foreign_records(random: &mut Random, keys: &[Vec<u8>]) -> (Vec<u8>, Vec<Object>) {
    let (mut from, mut objects) = (store(3, Durability::Memory), Vec::new());
    for key in keys {
        from.foreign_writes(random, key, Some(vec![7; 100]), 0);
        (0..9).for_each(|_| from.foreign_sends(random, key));
        objects.push(from.visible(key));
    }
    let records = from.read_records(partition_of(&keys[0]), 0, 1 << 20).unwrap();
    assert_eq!(records.next, None);
    (records.bytes, objects)
}

/// A record that came too late for the index lies in a file all the same. A start joins it with what is there.
#[test]
fn what_is_written_while_its_record_comes_is_left_alone() {
    let (mut left, mut joined) = (0, 0);
    for seed in seeds(60) {
        let mut random = Random(seed);
        let keys = names(3, "key", 6);
        let (bytes, objects) = foreign_records(&mut random, &keys);
        let mut to = store(1, Durability::Sync);
        let token = to.take_records(3, &bytes).unwrap();
        for _ in 0..random.below(12) {
            to.turn(1);
        }
        // The writes are durable soon, or not before all else has ended.
        let completions = random.below(2) as usize;
        for key in &keys {
            to.coordinate(&mut random, key, Some(vec![8; 100]), 0);
            (0..random.below(8)).for_each(|_| to.turn(completions));
        }
        to.taken(token).unwrap();
        to.settle_all();
        to.check_sums();
        for (key, object) in keys.iter().zip(&objects) {
            to.check(key);
            let is_there = object.siblings().iter().all(|sibling| to.visible(key).context().covers(sibling.dot));
            left += u64::from(!is_there);
        }
        to.restart(random.one_in(2), 1);
        to.check_sums();
        joined += to.met.joined;
        to.restart(false, 1);
        to.check_sums();
    }
    println!("{left} records were left alone, {joined} were joined by a start");
    assert!(seeds(60).count() < 60 || (left > 5 && joined > 5));
}
