//! A disk that is filled until values are refused for good, and emptied by deletes, over many sizes and orders: deletes
//! are taken, compaction goes on with the little space there is, and in the end values are taken again.
//!
//! `ANNULUS_SEEDS=600` runs more histories, `ANNULUS_SEED=n ANNULUS_SEEDS=1` replays one.
//!
//! Invariant: what a history needs is bounded in ticks, so that a store that waits for ever fails.

use crate::support::{Node, PARTITIONS, Random, partition_of};
use annulus_engine::disk::memory::{MemoryDisk, block_on};
use annulus_engine::disk::{Disk, File, OpenMode};
use annulus_engine::{DiskLevel, Durability, Refusal};
use annulus_object::Clock;
use annulus_object::value::{CollectionType, Element, pack, set_only_removes};

/// Ticks, 20 ms each, in which nothing is taken before a disk counts as full: looks at the disk are a second apart.
const FULL_TICKS: u32 = 150;
/// Ticks in which whatever has to happen happens.
const PATIENCE_TICKS: u32 = 3_000;

struct History {
    node: Node,
    random: Random,
    next: u32,
}

impl History {
    fn tick(&mut self) {
        (0..3).for_each(|_| drop(self.node.turn(4)));
        self.node.now_ms += 20;
        self.node.tick();
    }

    /// Whether a write is taken.
    fn write(&mut self, key: &[u8], value: Option<Vec<u8>>) -> bool {
        let refusals = self.node.told.refusals;
        self.node.write(key, value.map(|value| (value, 0)));
        self.node.told.refusals == refusals
    }

    fn put_next(&mut self) -> bool {
        let bytes = if self.random.one_in(60) { 2_000 } else { 100 + self.random.below(800) as usize };
        let key = format!("key-{:06}", self.next);
        self.next += 1;
        self.write(key.as_bytes(), Some(vec![self.next as u8; bytes]))
    }

    /// Writes new keys, in bursts, until none is taken for a long time.
    fn fill(&mut self) {
        let mut idle = 0;
        let burst = 1 + self.random.below(30);
        while idle < FULL_TICKS {
            let mut taken = 0;
            for _ in 0..burst {
                taken += u32::from(self.put_next());
            }
            idle = if taken > 0 { 0 } else { idle + 1 };
            self.tick();
        }
    }

    /// Deletes keys; those that are refused again and again, with time between.
    fn delete(&mut self, mut keys: Vec<Vec<u8>>, what: &str) {
        let all = keys.len();
        for _ in 0..PATIENCE_TICKS {
            let mut refused = Vec::new();
            for key in keys {
                if !refused.is_empty() || !self.write(&key, None) {
                    refused.push(key);
                }
            }
            keys = refused;
            if keys.is_empty() {
                return;
            }
            self.tick();
        }
        panic!("{what}: {} of {all} deletes are refused for ever\n{}", keys.len(), self.state());
    }

    fn state(&self) -> String {
        let core = &self.node.cores[0];
        let partitions: Vec<_> = (0..PARTITIONS).map(|partition| core.partition_status(partition)).collect();
        format!("{:#?}\n{partitions:?}\n{:?}", core.statistics(), self.node.disk.injected())
    }

    /// Most of the keys: the older or the newer ones, all but some here and there, all of some partitions, or all. In
    /// the order of their partitions: there are few here, and what is left of one has to fit into what the water mark
    /// keeps free.
    fn choose(&mut self) -> Vec<Vec<u8>> {
        let mut keys = self.node.expected_keys();
        let left = keys.len() / 8;
        match self.random.below(5) {
            0 => keys.truncate(keys.len() - left),
            1 => drop(keys.drain(..left)),
            2 => keys = keys.into_iter().enumerate().filter(|(at, _)| at % 8 > 0).map(|(_, key)| key).collect(),
            3 => keys.retain(|key| partition_of(key).is_multiple_of(2)),
            _ => {}
        }
        keys.sort_by_key(|key| partition_of(key));
        keys
    }
}

#[test]
fn a_full_disk_keeps_clocks_with_half_of_its_reserve() {
    (1..=12).for_each(keep_clocks_on_full_disk);
}

fn keep_clocks_on_full_disk(seed: u64) {
    let disk = MemoryDisk::new(1);
    disk.set_total_bytes(4_000 << 10);
    let mut node = Node::closed(disk, Durability::Sync);
    // The reserve is a quarter of a segment. As in production, it must be much larger than a frame.
    (node.limits.segment_bytes_min, node.limits.segment_bytes_max) = (128 << 10, 128 << 10);
    node.limits.large_segment_bytes_min = 128 << 10;
    node.limits.waiting_bytes_max = 128 << 10;
    node.open(1, None).unwrap();
    let mut history = History { node, random: Random(seed), next: 0 };
    history.fill();
    let core = &mut history.node.cores[0];
    assert!(core.is_quiet() && !core.takes_values());
    let mut kept = 0;
    while history.node.cores[0].keeps_clocks() && kept < 10_000 {
        history.node.now_ms += 10_000;
        let clock = Clock::from_unix_ms(history.node.now_ms + 1_000, 0);
        assert!(!history.node.cores[0].keep_clock(clock) && !history.node.cores[0].is_quiet());
        history.node.settle_all();
        assert!(history.node.cores[0].keep_clock(clock));
        kept += 1;
    }
    assert!(kept > 0, "a delete in a cluster needs a promise; seed {seed}\n{}", history.state());
    let some: Vec<Vec<u8>> = history.node.expected_keys().into_iter().take(5).collect();
    history.delete(some, "the last blocks are for deletes");
}

/// Another file fills the disk of a new node, whose logs have one segment each. A pop in a cluster needs a promise.
#[test]
fn a_full_disk_takes_more_pops_than_its_log_holds() {
    // A record of the small-record log, and one of the large-record log.
    for length in [100, 600] {
        let disk = MemoryDisk::new(1);
        disk.set_total_bytes(8_000 << 10);
        let mut history = History { node: Node::new(disk.clone(), 1, Durability::Sync), random: Random(1), next: 0 };
        let mut list = pack(CollectionType::List, std::iter::repeat_n(Element::bare(b"job"), length));
        assert!(history.write(b"queue", Some(list.clone())));
        history.node.settle_all();
        let other_file = block_on(disk.open("other", OpenMode::Prepare)).unwrap();
        block_on(other_file.fill_zeros(7_344 << 10)).unwrap();
        (0..FULL_TICKS).for_each(|_| history.tick());
        assert!(!history.write(b"queue", Some(list.clone())), "a push is refused");
        set_only_removes(&mut list, true);
        for pop in 0..200 {
            let is_taken = |_| {
                history.tick();
                history.node.cores[0].keeps_clocks() && history.write(b"queue", Some(list.clone()))
            };
            assert!((0..PATIENCE_TICKS).any(is_taken), "pop {pop} of {length} is refused\n{}", history.state());
        }
    }
}

#[test]
fn below_the_last_watermark_no_pop_waits_for_a_log_flush() {
    let disk = MemoryDisk::new(1);
    disk.set_total_bytes(24_000 << 10);
    let mut history = History { node: Node::new(disk.clone(), 1, Durability::Sync), random: Random(1), next: 0 };
    let mut list = pack(CollectionType::List, std::iter::repeat_n(Element::bare(b"job"), 100));
    assert!(history.write(b"queue", Some(list.clone())));
    history.node.settle_all();
    let other_file = block_on(disk.open("other", OpenMode::Prepare)).unwrap();
    block_on(other_file.fill_zeros(22_080 << 10)).unwrap();
    (0..FULL_TICKS).for_each(|_| history.tick());
    set_only_removes(&mut list, true);
    // Only a tick starts a log flush. These frames fill more than ten segments.
    for pop in 0..100 {
        let is_taken = history.node.cores[0].keeps_clocks() && history.write(b"queue", Some(list.clone()));
        assert!(is_taken, "pop {pop} is refused\n{}", history.state());
        assert!(!history.put_next(), "values get none of the new segments");
        (0..3).for_each(|_| drop(history.node.turn(4)));
    }
}

/// The number of lists, and of strings, on a nearly full disk.
const KEYS: usize = 24;

/// A disk with lists and strings of about `bytes` each, which another file then fills. Returns a list after a pop.
fn nearly_full(bytes: usize, free_kib: u64) -> (History, Vec<u8>) {
    let disk = MemoryDisk::new(1);
    let mut history = History { node: Node::new(disk.clone(), 1, Durability::Sync), random: Random(1), next: 0 };
    let mut list = pack(CollectionType::List, std::iter::once(Element::bare(&vec![7; bytes])));
    for key in 0..KEYS {
        assert!(history.write(format!("list-{key}").as_bytes(), Some(list.clone())));
        assert!(history.write(format!("string-{key}").as_bytes(), Some(vec![7; bytes])));
        history.tick();
    }
    history.node.settle_all();
    disk.set_total_bytes(40_000 << 10);
    let other_file = block_on(disk.open("other", OpenMode::Prepare)).unwrap();
    block_on(other_file.fill_zeros(disk.space().unwrap().available_bytes - (free_kib << 10))).unwrap();
    (0..FULL_TICKS).for_each(|_| history.tick());
    assert_eq!(history.node.cores[0].statistics().disk_state, DiskLevel::ReadOnly);
    set_only_removes(&mut list, true);
    (history, list)
}

impl History {
    /// Pops from one of the lists, with the promise that a cluster needs. Only a stall lets a tick pass.
    fn pop(&mut self, number: usize, list: &[u8]) {
        let (key, began_ms) = (format!("list-{}", number % KEYS), self.node.now_ms);
        let is_taken = self.node.cores[0].keeps_clocks() && self.write(key.as_bytes(), Some(list.to_vec()));
        assert!(is_taken, "pop {number} of {} bytes is refused\n{}", list.len(), self.state());
        assert!(self.node.now_ms - began_ms < 1_000, "pop {number} outlasts its round");
        self.node.turn(4);
    }

    fn check_after_restart(&mut self) {
        self.node.restart(false, 1);
        self.node.expected_keys().iter().for_each(|key| self.node.check(key));
    }
}

/// A small record, a large one that fits a frame of the small-record log, and a larger one.
const SIZES: [usize; 3] = [600, 2_000, 12_000];

#[test]
fn beyond_the_last_watermark_no_pop_is_refused() {
    for bytes in SIZES {
        let (mut history, list) = nearly_full(bytes, 900);
        (0..400).for_each(|number| history.pop(number, &list));
        assert!(!history.put_next());
        history.check_after_restart();
        (0..100).for_each(|number| history.pop(number, &list));
    }
}

#[test]
fn new_expiries_leave_the_reserve_to_removals() {
    for bytes in SIZES {
        let (mut history, list) = nearly_full(bytes, 900);
        let mut taken = 0;
        for number in 0..40 {
            // No tick recycles a segment, so these take all the room that they may.
            loop {
                let (name, now_ms) = (format!("string-{}", taken % KEYS), history.node.now_ms);
                let core = &mut history.node.cores[0];
                let key = core.key(name.as_bytes(), partition_of(name.as_bytes()));
                match core.put_admitted(&key, &vec![7; bytes], now_ms + 3_600_000, None, now_ms) {
                    Ok(_) => taken += 1,
                    Err(Refusal::Stall | Refusal::DiskFull) => break,
                    Err(other) => panic!("{other:?}"),
                }
                history.node.turn(4);
            }
            history.pop(number, &list);
            (0..5).for_each(|_| history.tick());
        }
        assert!(taken > KEYS, "only {taken} expiries of {bytes} bytes are taken");
        history.check_after_restart();
    }
}

fn run(seed: u64) {
    let mut random = Random(seed);
    let disk = MemoryDisk::new(seed);
    disk.set_total_bytes((4_000 + random.below(8_000)) << 10);
    let mut node = Node::closed(disk.clone(), Durability::Sync);
    // Blocks are a small part of the files, as they are in production.
    node.limits.partition_file_bytes_max = 1 << 20;
    node.open(1, None).unwrap();
    let mut history = History { node, random, next: 0 };
    for round in 0..3 {
        history.fill();
        let some: Vec<Vec<u8>> = history.node.expected_keys().into_iter().step_by(20).collect();
        history.delete(some, &format!("seed {seed}, round {round}, a few"));
        if history.random.one_in(3) {
            history.node.restart(false, 1);
        }
        let chosen = history.choose();
        history.delete(chosen, &format!("seed {seed}, round {round}, many"));
        let mut ticks = 0;
        while !history.put_next() {
            history.tick();
            ticks += 1;
            assert!(
                ticks < PATIENCE_TICKS,
                "seed {seed}, round {round}: values are refused for ever\n{}",
                history.state()
            );
        }
        assert_eq!(history.node.told.read_only, 0, "seed {seed}, round {round}: a full disk has not failed");
    }
    history.node.restart(false, 1);
    history.node.expected_keys().iter().for_each(|key| history.node.check(key));
    history.node.check_trees();
}

#[test]
#[ignore = "slow"]
fn deletes_make_room_again() {
    let number = |name: &str| std::env::var(name).ok().map(|text| text.parse::<u64>().unwrap());
    let (first, count) = (number("ANNULUS_SEED").unwrap_or(0), number("ANNULUS_SEEDS").unwrap_or(6));
    (first..first + count).for_each(run);
}
