//! Damaged records of a replica: what compactions make of them, and what a start finds before they are repaired.

use crate::support::{AFTER_MS, Node, limits, partition_of};
use annulus_engine::disk::memory::MemoryDisk;
use annulus_engine::{Durability, RecordRef, Statistics};
use annulus_object::{Actor, Clock, Dot, Object, Sibling};

const KEY: &[u8] = b"the key";
const OLD: &[u8] = b"old";

/// A replica without caches, and the newest versions of its keys, as the other replicas have them.
struct Replica {
    node: Node,
    objects: std::collections::BTreeMap<Vec<u8>, Object>,
    filled: u64,
}

fn open(disk: MemoryDisk, incarnation: u16, now_ms: Option<u64>) -> Node {
    let mut node = Node::closed(disk, Durability::Sync);
    (node.is_alone, node.cache_bytes, node.incarnation) = (false, 0, incarnation);
    node.limits = annulus_engine::Limits { leftovers_kept_us: 1_000_000, ..limits() };
    node.now_ms = now_ms.unwrap_or(node.now_ms);
    node.open(1, None).unwrap();
    node
}

impl Replica {
    fn new() -> Self {
        Self { node: open(MemoryDisk::new(5), 1, None), objects: Default::default(), filled: 0 }
    }

    fn write(&mut self, key: &[u8], value: Option<&[u8]>) {
        self.node.now_ms += 1;
        let dot = Dot::new(Clock::from_unix_ms(self.node.now_ms, 0), Actor::new(1 + u64::from(value.is_none()), 1));
        let sibling =
            Sibling { dot, expires_at_ms: 0, value: value.map(<[u8]>::to_vec), value_dot: None, ends_at_ms: 0 };
        let object = self.objects.entry(key.to_vec()).or_default();
        *object = Object::single(sibling, object.context().clone());
        self.node.take(key, object);
        self.node.settle_all();
    }

    /// Writes other keys, each in a frame of its own, and each of them again and again.
    fn fill(&mut self, count: u64) {
        for number in self.filled..self.filled + count {
            self.write(format!("key-{}", number % 90).as_bytes(), Some(&[number as u8; 700]));
        }
        self.filled += count;
    }

    fn fill_until(&mut self, holds: impl Fn(&Statistics) -> bool) {
        for _ in 0..1000 {
            if holds(&self.statistics()) {
                return;
            }
            self.fill(1);
        }
        panic!("the condition never holds: {:?}", self.statistics());
    }

    fn statistics(&self) -> Statistics {
        self.node.cores[0].statistics()
    }

    /// File and offset of the newest record of [`KEY`].
    fn place(&self) -> (String, usize) {
        let mut found = Vec::new();
        for path in self.node.disk.paths() {
            let bytes = self.node.disk.contents(&path);
            for offset in (0..bytes.len()).step_by(16) {
                let record = RecordRef::check(&bytes[offset..]).ok().filter(|record| record.key() == KEY);
                found
                    .extend(record.map(|record| (record.dot(), path.starts_with("partitions/"), path.clone(), offset)));
            }
        }
        found.into_iter().max().map(|(_, _, path, offset)| (path, offset)).unwrap()
    }

    fn rot(&self) {
        let (path, offset) = self.place();
        self.node.disk.flip_bit(&path, offset + 20, 1);
    }

    fn purge(&mut self) {
        let horizon = Clock::from_unix_ms(self.node.now_ms, 0);
        self.node.cores[0].raise_floor(partition_of(KEY), horizon);
    }

    /// One turn, 10 ms later. Damaged files may go, as on a complete replica.
    fn turn(&mut self) {
        self.node.now_us += 10_000;
        self.node.turn(2);
        self.node.tick();
        self.node.cores[0].partitions().for_each(|partition| self.node.cores[0].discard_damaged_files(partition));
    }

    fn scrub(&mut self) {
        self.node.cores[0].scrub_now();
        for _ in 0..3000 {
            if self.statistics().partitions_damaged > 0 {
                return;
            }
            self.turn();
        }
        panic!("the scrub finds nothing");
    }

    /// Sends the damaged keys, as another replica does.
    fn repair(&mut self) {
        for (name, object) in &self.objects {
            let key = self.node.cores[0].key(name, partition_of(name));
            if self.node.cores[0].is_damaged(&key) {
                self.node.take(name, object);
                self.node.settle_all();
            }
        }
    }

    /// A start after a crash at this moment shows the old value only if it reports damage, which makes the replica
    /// partial. Every other key is there. Returns whether damage is reported.
    fn check_start(&self, old: &[u8]) -> bool {
        let mut node = open(self.node.disk.copy(1), 2, Some(self.node.now_ms));
        if !node.cores[0].recovery().corruption.is_empty() {
            return true;
        }
        assert!(node.read(KEY) != Ok(Some(old.to_vec())), "the old value is back, and the start reports nothing");
        check_values(&mut node, self.objects.iter().filter(|(key, _)| *key != KEY));
        false
    }

    /// Goes on until no damage is left, with a start after every change of the disk.
    fn check_starts_until_repaired(&mut self, old: &[u8]) {
        let mut calls = 0;
        for _ in 0..600 {
            self.turn();
            if std::mem::replace(&mut calls, self.node.disk.calls()) != calls {
                self.check_start(old);
            }
        }
        assert_eq!((self.statistics().partitions_damaged, self.check_start(old)), (0, false));
        self.node.check_trees();
    }
}

fn check_values<'a>(node: &mut Node, objects: impl Iterator<Item = (&'a Vec<u8>, &'a Object)>) {
    for (key, object) in objects {
        assert!(node.read(key) == Ok(object.siblings()[0].value.clone()), "{}", key.escape_ascii());
    }
}

#[test]
fn a_damaged_tombstone_below_the_gc_horizon_hides_older_values_at_every_start() {
    // The old value is in a partition's file, or in the log's instance of large records.
    for (old, by_scrub) in [(OLD, true), (OLD, false), (&[7; 5000], true), (&[7; 5000], false)] {
        let mut replica = Replica::new();
        replica.write(KEY, Some(old));
        replica.fill_until(|statistics| statistics.counts.drains > 0);
        replica.write(KEY, None);
        replica.fill(8);
        replica.rot();
        match by_scrub {
            true => replica.scrub(),
            false => replica.fill_until(|statistics| statistics.partitions_damaged > 0),
        }
        replica.purge();
        replica.check_starts_until_repaired(old);
        let mut node = open(replica.node.disk.copy(1), 2, Some(replica.node.now_ms));
        assert_eq!(node.read(KEY), Ok(None));
    }
}

#[test]
fn a_damaged_purged_value_hides_older_ones_and_is_purged_again_after_a_restart() {
    let mut replica = Replica::new();
    replica.write(KEY, Some(OLD));
    replica.fill_until(|statistics| statistics.counts.drains > 0);
    replica.write(KEY, None);
    replica.purge();
    let (now_ms, value) = (replica.node.now_ms, Some(b"new".to_vec()));
    let dot = Dot::new(Clock::from_unix_ms(now_ms + 1, 0), Actor::new(3, 1));
    let sibling = Sibling { dot, expires_at_ms: now_ms + 50, value, value_dot: None, ends_at_ms: now_ms + 50 };
    replica.node.take(KEY, &Object::single(sibling, replica.objects[KEY].context().clone()));
    replica.fill(8);
    replica.rot();
    replica.scrub();
    replica.node.pass(2 * AFTER_MS);
    let is_drained = (0..600).any(|_| {
        replica.turn();
        !replica.check_start(OLD)
    });
    assert!(is_drained && replica.statistics().partitions_damaged > 0, "the placeholder is on the disk");
    let mut node = open(replica.node.disk.copy(1), 2, Some(replica.node.now_ms));
    node.pass(2 * AFTER_MS);
    assert_eq!((node.read(KEY), node.roots()), (Ok(None), replica.node.roots()));
    replica.check_starts_until_repaired(OLD);
}

#[test]
fn a_start_never_takes_the_value_before_a_damaged_one_silently() {
    // The damaged record is in the log's last frame, in an earlier one, or in a partition's file.
    for behind in [0, 8, 90] {
        let mut replica = Replica::new();
        replica.write(KEY, Some(OLD));
        replica.fill_until(|statistics| statistics.counts.drains > 0);
        replica.write(KEY, Some(b"new"));
        replica.fill(behind);
        replica.rot();
        assert!(replica.node.read(KEY).is_err());
        replica.node.settle_all();
        assert_eq!(replica.check_start(OLD), behind < 90);
        replica.repair();
        replica.check_start(OLD);
        replica.fill(90);
        replica.check_starts_until_repaired(OLD);
        assert_eq!(replica.node.read(KEY), Ok(Some(b"new".to_vec())));
    }
}

#[test]
fn a_log_flush_that_fails_after_a_repair_keeps_its_segments_and_is_retried() {
    let mut failed = 0;
    for call in 0..12 {
        let mut replica = Replica::new();
        replica.write(KEY, Some(OLD));
        replica.fill_until(|statistics| statistics.counts.drains > 0);
        replica.write(KEY, None);
        replica.rot();
        replica.fill_until(|statistics| statistics.partitions_damaged > 0);
        replica.purge();
        replica.node.disk.fail_call(Some(replica.node.disk.calls() + call), false);
        (0..600).for_each(|_| replica.turn());
        // A failed sync ends all writing.
        if replica.node.told.read_only == 0 {
            failed += replica.statistics().counts.compactions_failed - 1;
            assert_eq!((replica.statistics().partitions_damaged, replica.check_start(OLD)), (0, false), "call {call}");
        }
        replica.check_start(OLD);
    }
    assert!(failed > 0);
}

#[test]
fn a_compaction_lists_the_records_of_an_unreadable_block_and_goes_on_after_their_repair() {
    for is_drained in [false, true] {
        let mut replica = Replica::new();
        replica.write(KEY, Some(OLD));
        replica.fill_until(|statistics| !is_drained || statistics.counts.drains > 0);
        let (path, offset) = replica.place();
        assert_eq!(path.starts_with("partitions/"), is_drained);
        replica.node.disk.make_unreadable(&path, offset);
        replica.fill_until(|statistics| statistics.partitions_damaged > 0);
        // Nothing is tried again while the repair does not come.
        (0..200).for_each(|_| replica.turn());
        let before = replica.statistics().counts;
        (0..200).for_each(|_| replica.turn());
        assert_eq!(replica.statistics().counts.compaction_read_bytes, before.compaction_read_bytes);
        assert!(before.compactions_failed <= 2, "{before:?}");

        replica.repair();
        (0..200).for_each(|_| replica.turn());
        replica.fill_until(|statistics| statistics.counts.drains > before.drains + 1);
        let statistics = replica.statistics();
        assert!(statistics.partitions_damaged == 0 && statistics.counts.records_repaired > 0, "{statistics:?}");
        check_values(&mut replica.node, replica.objects.iter());
        assert!(!is_drained || !replica.node.disk.paths().contains(&path));
    }
}

#[test]
fn a_disk_that_refuses_all_reads_for_a_while_damages_nothing() {
    let mut replica = Replica::new();
    replica.fill_until(|statistics| statistics.counts.drains > 1);
    let disk = replica.node.disk.clone();
    for _ in 0..60 {
        for path in disk.paths() {
            (0..disk.contents(&path).len()).step_by(4096).for_each(|offset| disk.make_unreadable(&path, offset));
        }
        replica.fill(1);
    }
    let statistics = replica.statistics();
    assert!(statistics.counts.compactions_failed > 0 && statistics.partitions_damaged == 0, "{statistics:?}");
    disk.make_readable();
    replica.fill_until(|now| now.counts.drains > statistics.counts.drains);
    check_values(&mut replica.node, replica.objects.iter());
}
