//! Partitions that move while disks are damaged, full or failing, and while machines crash: nothing half-taken counts,
//! and nothing that was taken is lost.
//!
//! `ANNULUS_SEEDS=200` makes more runs; `ANNULUS_SEED=n ANNULUS_SEEDS=1` replays one.

use crate::support::objects::moving::records_of;
use crate::support::objects::{Met, Objects};
use crate::support::{Node, PARTITIONS, Random, tiny};
use crate::transfer::{names, seeds, store};
use annulus_engine::disk::memory::{MemoryDisk, Replay};
use annulus_engine::{Durability, Refusal, TakeError};
use annulus_object::Clock;

/// Images of one point.
const IMAGES_MAX: usize = 12;

fn configure(node: &mut Node) {
    (node.is_alone, node.limits, node.work_steps) = (false, tiny(), Some(2));
    node.hot_log_bytes = 40 << 10;
    // Where there is so little, padding is most of it.
    (node.limits.space_per_mille, node.limits.garbage_per_mille_min) = (1_000, 1);
}

/// Keys of all partitions, or of one: a batch may then begin another file.
fn keys(is_one: bool) -> Vec<Vec<u8>> {
    if is_one { names(3, "key", 60) } else { (0..30).map(|number| format!("key-{number}").into_bytes()).collect() }
}

fn write(objects: &mut Objects, random: &mut Random, keys: &[Vec<u8>]) {
    let key = keys[random.below(keys.len() as u64) as usize].clone();
    let bytes = if random.one_in(10) { 1100 + random.below(6_000) } else { random.below(700) };
    let value = (!random.one_in(6)).then(|| vec![bytes as u8; bytes as usize]);
    objects.foreign_writes(random, &key, value, 0);
    objects.foreign_sends(random, &key);
    objects.turn(2);
}

/// Batches of all partitions of a store.
fn batches(random: &mut Random, keys: &[Vec<u8>]) -> Vec<(u16, Vec<u8>)> {
    let (mut from, mut batches) = (store(2, Durability::Sync), Vec::new());
    (0..2 * keys.len()).for_each(|_| write(&mut from, random, keys));
    from.settle_all();
    for partition in 0..PARTITIONS {
        let mut next = Some(0);
        while let Some(at) = next {
            let records = from.read_records(partition, at, 1 << random.below(14)).unwrap();
            batches.push((partition, records.bytes));
            next = records.next;
        }
    }
    batches
}

#[test]
#[ignore = "slow"]
fn a_crash_leaves_what_was_taken_and_no_part_of_a_record() {
    let (mut met, mut images, mut repaired) = (Met::default(), 0, 0);
    for seed in seeds(12) {
        let mut random = Random(seed ^ 0xc0de);
        let keys = keys(seed % 3 == 0);
        let mut batches = batches(&mut random, &keys);
        let disk = MemoryDisk::new(seed);
        disk.record();
        let mut node = Node::closed(disk, Durability::Sync);
        configure(&mut node);
        node.open(1, None).unwrap();
        let mut to = Objects::new(node);
        to.keeps_steps = true;
        while let Some((partition, bytes)) = batches.pop() {
            while to.take_records(partition, &bytes).is_err() {
                to.turn(2);
            }
            if random.one_in(3) {
                write(&mut to, &mut random, &keys);
            }
            (0..random.below(6)).for_each(|_| to.turn(random.below(3) as usize));
            to.node.now_ms += random.below(20);
            to.tick();
        }
        to.settle_all();
        to.node.end();
        met.add(&to.met);
        let recording = to.node.disk.take_recording();
        let mut replay = Replay::new(&recording);
        loop {
            for recipe in replay.recipes(IMAGES_MAX, &mut |end| random.below(end)) {
                images += 1;
                let image = replay.build(&recipe, random.below(1 << 40));
                let mut node = Node::closed(image.disk, Durability::Sync);
                configure(&mut node);
                (node.incarnation, node.now_ms) = (2, to.node.now_ms);
                let mut started = to.after_crash(node, replay.point());
                let story = || format!("seed {seed}, point {}: {recipe}", replay.point());
                let outcome = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
                    started.start();
                    write(&mut started, &mut random, &keys);
                    started.restart(false, 1);
                }));
                assert!(outcome.is_ok(), "{}", story());
                repaired += started.node.cores[0].recovery().rebuilt_runs;
            }
            if !replay.advance() {
                break;
            }
        }
    }
    println!("{met:?}\n{images} images, {repaired} runs rebuilt");
    assert!(seeds(12).count() < 12 || (met.taken > 100 && images > 3000 && repaired == 0));
}

/// A store with records in partition files and in its log, and their keys, all of one partition.
fn filled(seed: u64) -> (Objects, Vec<Vec<u8>>) {
    let (mut from, keys) = (store(3, Durability::Sync), names(3, "key", 150));
    for key in &keys {
        from.write(key, Some((vec![seed as u8; 600], 0)));
        from.turn(3);
        from.node.now_ms += 20;
        from.tick();
    }
    from.settle_all();
    (from, keys)
}

#[test]
fn a_damaged_record_is_left_out_and_counted() {
    let mut damaged = 0;
    for seed in seeds(60) {
        let mut random = Random(seed);
        let (mut from, keys) = filled(seed);
        // A byte of some value, in a file or in the log.
        let paths: Vec<String> = from.node.disk.paths();
        let values = |path: &String| {
            let bytes = from.node.disk.contents(path);
            let starts =
                (0..bytes.len() - 400).step_by(16).filter(|at| bytes[*at..at + 400].iter().all(|b| *b == seed as u8));
            starts.map(|at| (path.clone(), at)).collect::<Vec<_>>()
        };
        let places: Vec<(String, usize)> = paths.iter().flat_map(values).collect();
        let (path, at) = &places[random.below(places.len() as u64) as usize];
        from.node.disk.flip_bit(path, at + 200, 3);
        let (mut found, mut next) = (Vec::new(), Some(0));
        while let Some(at) = next {
            let records = from.read_records(3, at, 2 << 10).unwrap();
            found.extend(records_of(&records.bytes).iter().map(|record| record.key().to_vec()));
            next = records.next;
        }
        let counted = from.node.cores[0].statistics().counts.transfer_damaged_records;
        found.sort();
        found.dedup();
        // The record may be in memory as well, or nothing may point at that copy of it.
        assert!(found.len() as u64 + counted >= keys.len() as u64, "seed {seed}: {} and {counted}", found.len());
        assert!(found.len() + 1 >= keys.len(), "seed {seed}: one record is damaged, not {}", keys.len() - found.len());
        damaged += keys.len() - found.len();
    }
    assert!(seeds(60).count() < 60 || damaged > 10, "{damaged} records were lost");
}

#[test]
fn of_a_batch_with_a_bad_record_nothing_is_taken() {
    let mut random = Random(5);
    let (partition, bytes) =
        batches(&mut random, &keys(false)).into_iter().max_by_key(|(_, bytes)| bytes.len()).unwrap();
    let mut to = store(3, Durability::Sync);
    let count = 3000;
    for token in 0..count {
        let mut bad = bytes.clone();
        let at = random.below(bytes.len() as u64) as usize;
        bad[at] ^= 1 << random.below(8);
        if random.one_in(2) {
            // With a good checksum, what is inside is looked at.
            let start = records_of(&bytes).into_iter().scan(0, |end, record| {
                *end += record.total_bytes();
                Some(*end - record.total_bytes())
            });
            let start = start.take_while(|start| *start <= at).last().unwrap();
            let total = u32::from_le_bytes(*bad[start + 4..].first_chunk().unwrap()) as usize;
            if let Some(rest) = bad.get(start + 4..start + total).filter(|rest| rest.len() > 60) {
                let crc = crc32fast::hash(rest);
                bad[start..start + 4].copy_from_slice(&crc.to_le_bytes());
            }
        }
        to.node.cores[0].take_records(token, partition, &bad).unwrap();
        to.turn(2);
    }
    for _ in 0..count {
        to.node.settle_all();
    }
    assert_eq!(to.node.taken.len() as u64, count, "every batch has a verdict");
    let refused = to.node.taken.iter().filter(|(_, result)| result.is_err()).count();
    assert!(refused > 1400, "{refused} batches were refused");
    // A changed value with a good checksum is another value; whatever was taken can be read and opened again.
    to.node.check_trees();
    to.node.end();
    to.node.incarnation += 1;
    to.node.open(1, None).unwrap();
    assert_eq!(to.node.cores[0].recovery().corruption, []);
    to.node.check_trees();
    // Another partition's records, and those of a partition that is not this store's.
    for other in [partition ^ 1, 1000] {
        to.node.taken.clear();
        to.node.cores[0].take_records(9999, other, &bytes).unwrap();
        for _ in 0..100 {
            to.node.settle_all();
        }
        let (_, result) = to.node.taken.pop().unwrap();
        assert_eq!(result, Err(TakeError::Foreign(0)));
    }
}

#[test]
fn a_call_that_fails_costs_the_batch_at_most() {
    let (mut failed, mut taken) = (0, 0);
    for number in 0..40 {
        let mut random = Random(7);
        let batches = batches(&mut random, &keys(false));
        let mut node = Node::closed(MemoryDisk::new(number), Durability::Sync);
        configure(&mut node);
        node.open(1, None).unwrap();
        let mut to = Objects::new(node);
        to.node.disk.fail_call(Some(to.node.disk.calls() + number), false);
        for (partition, bytes) in &batches {
            match to.take_records(*partition, bytes) {
                Ok(token) if to.taken(token).is_err() => failed += 1,
                Ok(_) => taken += 1,
                Err(refusal) => assert!(matches!(refusal, Refusal::ReadOnly), "{refusal}"),
            }
        }
        to.node.disk.fail_call(None, false);
        if to.node.told.read_only == 0 {
            to.settle_all();
            to.check_sums();
        }
        to.restart(false, 1);
        to.check_sums();
    }
    println!("{failed} batches failed, {taken} were taken");
    assert!(failed > 10 && taken > 100);
}

#[test]
fn a_store_without_room_refuses() {
    let mut random = Random(9);
    let (partition, bytes) =
        batches(&mut random, &keys(false)).into_iter().max_by_key(|(_, bytes)| bytes.len()).unwrap();
    let mut to = store(3, Durability::Sync);
    to.write(b"key", Some((vec![1; 900], 0)));
    to.settle_all();
    let used: u64 = to.node.disk.paths().iter().map(|path| to.node.disk.contents(path).len() as u64).sum();
    // Other nodes send nothing any more, and clients still may.
    to.node.disk.set_total_bytes(used * 100 / 88);
    assert_eq!(to.node.cores[0].take_records(1, partition, &bytes), Err(Refusal::DiskFull));
    to.node.disk.set_total_bytes(1 << 40);
    to.node.cores[0].set_outside_bytes(64 << 20);
    assert_eq!(to.node.cores[0].take_records(2, partition, &bytes), Err(Refusal::OutOfMemory));
    to.node.cores[0].set_outside_bytes(0);
    let engine = &mut to.node.cores[0];
    let long = bytes.repeat((12 << 20) / bytes.len());
    // One is written at once, and two wait.
    assert_eq!(engine.take_records(3, partition, &long), Ok(()));
    assert_eq!(engine.take_records(4, partition, &long), Ok(()));
    assert_eq!(
        (engine.take_records(5, partition, &long), engine.take_records(6, partition, &long)),
        (Ok(()), Err(Refusal::Stall))
    );
    assert!(engine.is_arriving(partition));
    to.node.settle_all();
    assert!(to.node.taken.iter().map(|(token, _)| *token).eq([3, 4, 5]) && !to.node.cores[0].is_arriving(partition));
}

#[test]
fn what_a_flushall_deletes_does_not_come_back_with_a_batch() {
    for seed in seeds(40) {
        let (mut random, (mut from, keys)) = (Random(seed), filled(seed));
        let mut to = Node::closed(MemoryDisk::new(seed), Durability::Sync);
        configure(&mut to);
        to.now_ms = from.node.now_ms + 3_600_000;
        to.open(1, None).unwrap();
        let (flushes, mut next) = (1 + random.below(200), Some(0));
        let mut iterations = 0;
        let mut turn = |to: &mut Node| {
            to.turn(1);
            to.now_ms += 1;
            to.tick();
            iterations += 1;
            if iterations == flushes {
                while to.cores[0].flush_all(to.now_ms).is_err() {
                    to.turn(1);
                }
            }
            iterations
        };
        while let Some(at) = next {
            let records = from.read_records(3, at, 8 << 10).unwrap();
            while to.cores[0].take_records(at, 3, &records.bytes).is_err() {
                turn(&mut to);
            }
            for _ in 0..random.below(12) {
                turn(&mut to);
            }
            next = records.next;
        }
        while turn(&mut to) <= flushes {}
        to.settle_all();
        to.check_trees();
        assert!(to.taken.iter().all(|(_, result)| result.is_ok()));
        assert_eq!(to.counted_keys(), 0, "seed {seed}: {} keys were flushed", keys.len());
        to.end();
        to.incarnation += 1;
        to.open(1, None).unwrap();
        assert_eq!(to.counted_keys(), 0, "seed {seed}: nothing is back after a start");
        // And a store that has flushed them gives none.
        let now_ms = from.node.now_ms + 3_600_000;
        from.node.cores[0].flush_all(now_ms).unwrap();
        assert!(from.read_records(3, 0, 1 << 20).unwrap().bytes.is_empty());
    }
}

/// Some of the dots are an hour ahead: a FLUSHALL must be above those, too.
#[test]
fn new_dots_are_above_all_received_ones() {
    for durability in [Durability::Sync, Durability::Memory] {
        let mut to = Node::closed(MemoryDisk::new(1), durability);
        configure(&mut to);
        to.open(1, None).unwrap();
        let newest = |bytes: &[u8]| records_of(bytes).iter().map(|record| record.dot().clock).max();
        let near = |clock: &Clock| clock.unix_ms() <= to.now_ms + 400;
        let batches = batches(&mut Random(3), &keys(false));
        let clocks = batches.iter().flat_map(|(_, bytes)| records_of(bytes)).map(|record| record.dot().clock);
        let newest_near = clocks.filter(near).max().unwrap();
        assert!(
            batches.iter().filter_map(|(_, bytes)| newest(bytes)).any(|clock| clock.unix_ms() > to.now_ms + 3_000_000)
        );
        for (number, (partition, bytes)) in (0..).zip(&batches) {
            while to.cores[0].take_records(number, *partition, bytes).is_err() {
                to.turn(2);
            }
        }
        to.settle_all();
        assert!(to.counted_keys() > 0 && to.cores[0].clock() >= newest_near);
        let now_ms = to.now_ms;
        to.cores[0].flush_all(now_ms).unwrap();
        to.settle_all();
        assert_eq!(to.counted_keys(), 0);
    }
}
