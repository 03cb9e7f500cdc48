//! Views of a cut while writes, log flushes and compactions go on: each lists and reads exactly the keys of its moment.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use annulus_engine::disk::memory::MemoryDisk;
use annulus_engine::{CutId, Cuts, Durability, ReadError, ScanEntry, ViewLost};
use annulus_object::mutation::Bug;
use annulus_object::{Clock, ObjectView};

use crate::objects::{BASE, operate};
use crate::support::{Node, Random, owned, partition_of, tiny};
use crate::transfer::{move_partition, store};

const SEEDS: u64 = 40;

type Keys = BTreeMap<Vec<u8>, Vec<u8>>;

struct Run {
    random: Random,
    node: Node,
    cuts: Arc<Cuts>,
    /// Writes choose among so many keys.
    keys: u64,
    writes: u64,
    /// Reads of the cut that have needed the disk.
    disk_reads: u64,
}

impl Run {
    fn new(seed: u64, durability: Durability) -> Self {
        let mut random = Random(seed ^ 0xc07);
        let mut node = Node::closed(MemoryDisk::new(seed), durability);
        node.limits = tiny();
        node.limits.space_per_mille = 1_000;
        node.limits.garbage_per_mille_min = 1;
        node.hot_log_bytes = 40 << 10;
        node.open(1, None).unwrap();
        let cuts = Arc::new(Cuts::new(owned(0, 1).end.into()));
        node.cores[0].follow_cuts(Arc::clone(&cuts));
        let keys = 10 + random.below(60);
        Self { random, node, cuts, keys, writes: 0, disk_reads: 0 }
    }

    fn write(&mut self, count: u64) {
        for _ in 0..count {
            let key = format!("key-{}", self.random.below(self.keys)).into_bytes();
            let bytes = if self.random.one_in(8) { 1100 + self.random.below(3_000) } else { self.random.below(700) };
            self.writes += 1;
            let mut value = self.writes.to_le_bytes().to_vec();
            value.resize(8 + bytes as usize, b'v');
            let is_delete = self.random.one_in(5);
            self.node.write(&key, if is_delete { None } else { Some((value, 0)) });
            for _ in 0..self.random.below(3) {
                self.node.turn(self.random.below(3) as usize);
            }
            self.node.now_ms += self.random.below(15);
            self.node.tick();
        }
    }

    fn take_cut(&self) -> CutId {
        let cut = self.cuts.next_id(0, 0);
        assert!(self.cuts.confirm(cut, 0));
        cut
    }

    fn hash_of(&self, key: &[u8]) -> u128 {
        self.node.cores[0].key(key, partition_of(key)).hash >> 56 << 56
    }

    /// The hashes of the keys that the store lists as changed.
    fn changes(&mut self, since: CutId) -> Result<BTreeSet<u128>, ViewLost> {
        let mut hashes = BTreeSet::new();
        for partition in owned(0, 1) {
            let mut cursor = Some(0);
            while let Some(from) = cursor {
                cursor = self.node.cores[0].scan_changes(since, partition, from, 2, |it| assert!(hashes.insert(it)))?;
            }
        }
        Ok(hashes)
    }

    fn present_keys(&self) -> Keys {
        self.node.known_keys().into_iter().filter_map(|key| Some((key.clone(), self.node.visible(&key)?))).collect()
    }

    /// Reads a cut in short steps, with some writes after each.
    fn read(&mut self, cut: CutId, writes_max: u64) -> Result<Keys, String> {
        let mut keys = Keys::new();
        for partition in owned(0, 1) {
            let mut hashes = Vec::new();
            let mut cursor = Some(0);
            while let Some(from) = cursor {
                let next = self.node.cores[0].scan_versions_at(cut, partition, from, 2, |hash, _| hashes.push(hash));
                cursor = next.map_err(|lost| lost.to_string())?;
                let writes = self.random.below(writes_max + 1);
                self.write(writes);
            }
            assert_eq!(BTreeSet::from_iter(&hashes).len(), hashes.len(), "each key is listed once");
            for hash in hashes {
                let (name, object) = self.object(cut, partition, hash)?;
                assert_eq!(partition_of(&name), partition);
                let only = ObjectView::check(&object).unwrap().only_sibling().unwrap();
                keys.insert(name, only.value.ok_or("a listed key is deleted")?.to_vec());
                let writes = self.random.below(writes_max + 1);
                self.write(writes);
            }
            self.cuts.renew(cut, u32::from(partition) + 1, 0);
        }
        Ok(keys)
    }

    /// The name and the object of a key.
    fn object(&mut self, cut: CutId, partition: u16, hash: u128) -> Result<(Vec<u8>, Vec<u8>), String> {
        let found = self.node.cores[0].keys_at(cut, partition, &[hash], 1).map_err(|lost| lost.to_string())?;
        let key = found.into_iter().flatten().next().ok_or("a listed key has no record")?;
        let record = match key.record() {
            ScanEntry::InMemory(record) => record.clone(),
            ScanEntry::OnDisk(plan) => {
                self.disk_reads += 1;
                assert!(self.node.cores[0].start_read(plan, u64::MAX));
                self.node.finish_read(u64::MAX).map_err(|error| error.to_string())?
            }
        };
        let mut object = Vec::new();
        key.encode_object(&record, &mut object);
        Ok((record.key().to_vec(), object))
    }

    /// Takes and reads three cuts. Returns whether each had the keys of its moment.
    fn keeps_its_cuts(&mut self) -> bool {
        (0..3).all(|_| {
            self.write(100);
            let expected = self.present_keys();
            let cut = self.take_cut();
            let is_right = self.read(cut, 12) == Ok(expected);
            self.node.tick();
            assert!(!is_right || self.node.cores[0].view_bytes() == 0, "a released partition takes no memory");
            self.cuts.end(cut);
            is_right
        })
    }
}

#[test]
fn a_view_has_the_keys_of_its_cut() {
    let mut disk_reads = 0;
    let mut removed_segments = 0;
    for seed in 0..SEEDS {
        let durability = [Durability::Sync, Durability::Interval { ms: 20 }, Durability::Memory][seed as usize % 3];
        let mut run = Run::new(seed, durability);
        assert!(run.keeps_its_cuts(), "seed {seed}");
        disk_reads += run.disk_reads;
        removed_segments += run.node.cores[0].statistics().counts.segments_removed;
    }
    assert!(disk_reads > 100 && removed_segments > 10, "{disk_reads} reads, {removed_segments} segments");
}

#[test]
fn seeds_catch_a_view_that_saves_too_little() {
    for name in ["view-saves-nothing", "kept-segment-reused"] {
        let _on = Bug::new(name).switch_on();
        assert!((0..SEEDS).any(|seed| !Run::new(seed, Durability::Sync).keeps_its_cuts()), "{name}");
    }
}

/// Between the first writes of the cold keys, further hot ones make compactions replace all files again and again.
#[test]
fn a_long_cut_keeps_few_removed_files_open() {
    const COLD_KEYS: usize = 200;
    let mut run = Run::new(1, Durability::Sync);
    let cold_key = |number: usize| format!("cold-{number}").into_bytes();
    (0..COLD_KEYS).for_each(|number| run.node.write(&cold_key(number), Some((b"old".to_vec(), 0))));
    run.write(200);
    let expected = run.present_keys();
    let cut = run.take_cut();
    let mut most_files = 0;
    for number in 0..COLD_KEYS {
        run.node.write(&cold_key(number), Some((b"new".to_vec(), 0)));
        run.write(20);
        most_files = most_files.max(run.node.cores[0].view_files());
    }
    assert!((1..=2 * owned(0, 1).len()).contains(&most_files), "{most_files}");
    assert_eq!(run.read(cut, 0), Ok(expected));
}

/// The result of reading a cut after something has happened.
fn read_after(durability: Durability, event: impl FnOnce(&mut Run, CutId)) -> Result<Keys, String> {
    let mut run = Run::new(1, durability);
    run.write(100);
    let cut = run.take_cut();
    event(&mut run, cut);
    run.read(cut, 0)
}

#[test]
fn a_flushall_costs_the_view() {
    for durability in [Durability::Sync, Durability::Memory] {
        let flush = |run: &mut Run, _| run.node.flush_all(0);
        assert_eq!(read_after(durability, flush), Err(ViewLost::FlushAll.to_string()));
        let _on = Bug::new("view-outlasts-flush").switch_on();
        assert_eq!(read_after(durability, flush), Ok(Keys::new()));
    }
}

#[test]
fn a_failed_log_write_costs_the_view() {
    let fail_write = |run: &mut Run, _| {
        run.node.settle_all();
        run.node.disk.fail_call(Some(run.node.disk.calls()), false);
        run.write(5);
    };
    assert_eq!(read_after(Durability::Sync, fail_write), Err(ViewLost::FailedWrite.to_string()));
}

#[test]
fn a_view_gives_its_removed_files_up_when_the_disk_is_short_of_space() {
    let fill_disk = |run: &mut Run, _| {
        run.node.disk.set_free_space(12 << 20, 100 << 20);
        run.write(1000);
    };
    assert_eq!(read_after(Durability::Sync, fill_disk), Err(ViewLost::DiskSpace.to_string()));
}

#[test]
fn a_view_and_a_list_of_changes_end_at_their_share_of_memory_and_writes_go_on() {
    const LIMIT_BYTES: usize = 4 << 20;
    let mut run = Run::new(1, Durability::Sync);
    run.node.cores[0].set_memory_limit(LIMIT_BYTES);
    let cut = run.take_cut();
    run.cuts.keep_changes(cut, u64::MAX);
    let mut written = 0;
    while run.changes(cut).is_ok() {
        assert!(run.node.cores[0].view_bytes().max(run.node.cores[0].change_list_bytes()) < LIMIT_BYTES / 8);
        for _ in 0..500 {
            written += 1;
            run.node.write(format!("new-{written}").as_bytes(), Some((b"value".to_vec(), 0)));
            run.node.settle_all();
        }
    }
    assert!(written > 2000, "the list has ended after {written} keys");
    assert_eq!(run.read(cut, 0), Err(ViewLost::Memory.to_string()));
    assert_eq!(run.present_keys().len(), written);
}

#[test]
fn a_cut_that_has_ended_is_not_read() {
    let unknown = Err(ViewLost::Unknown.to_string());
    assert_eq!(read_after(Durability::Sync, |run, cut| run.cuts.end(cut)), unknown);
    assert_eq!(read_after(Durability::Sync, |run, cut| run.cuts.renew(cut, 1, 0)), unknown);
    let join = |run: &mut Run, _| run.node.cores[0].join_others();
    assert_eq!(read_after(Durability::Sync, join), Err(ViewLost::Joined.to_string()));
}

#[test]
fn two_views_are_independent() {
    for seed in 0..SEEDS / 4 {
        let mut run = Run::new(seed, Durability::Sync);
        let mut cuts = [(); 2].map(|()| {
            run.write(100);
            (run.present_keys(), run.take_cut())
        });
        cuts.rotate_left(seed as usize % 2);
        for (expected, cut) in cuts {
            assert_eq!(run.read(cut, 12), Ok(expected), "seed {seed}");
            run.cuts.end(cut);
        }
    }
}

#[test]
fn a_view_keeps_its_tombstones() {
    let has_tombstone = || {
        let mut run = Run::new(1, Durability::Sync);
        run.node.cores[0].join_others();
        run.node.write(b"deleted", Some((b"value".to_vec(), 0)));
        run.node.write(b"deleted", None);
        run.write(20);
        let cut = run.take_cut();
        let partition = partition_of(b"deleted");
        run.node.cores[0].raise_floor(partition, Clock::from_unix_ms(run.node.now_ms + 1, 0));
        run.object(cut, partition, run.hash_of(b"deleted")).is_ok()
    };
    assert!(has_tombstone());
    let _on = Bug::new("gc-passes-view").switch_on();
    assert!(!has_tombstone());
}

#[test]
fn the_list_of_changes_has_the_keys_that_were_written_since_its_cut() {
    for durability in [Durability::Sync, Durability::Memory] {
        let mut run = Run::new(1, durability);
        for round in 0..3 {
            run.write(50);
            let cut = run.take_cut();
            assert_eq!(run.changes(cut), Err(ViewLost::Changes), "nobody has asked to keep it");
            let keys: Vec<Vec<u8>> = (round..20).map(|number| format!("later-{number}").into_bytes()).collect();
            keys[..5].iter().for_each(|key| run.node.write(key, Some((b"value".to_vec(), 0))));
            run.cuts.keep_changes(cut, 1);
            run.cuts.end(cut);
            keys[5..].iter().for_each(|key| run.node.write(key, Some((b"value".to_vec(), 0))));
            assert_eq!(run.changes(cut), Ok(keys.iter().map(|key| run.hash_of(key)).collect()));
        }
        run.cuts.expire(1);
        run.write(5);
        assert_eq!(run.node.cores[0].change_list_bytes(), 0);
    }
}

#[test]
fn a_flushall_costs_the_list_of_changes() {
    let mut run = Run::new(1, Durability::Sync);
    run.write(50);
    let cut = run.take_cut();
    run.cuts.keep_changes(cut, 1);
    run.node.flush_all(0);
    assert_eq!(run.changes(cut), Err(ViewLost::Changes));
    let _on = Bug::new("lost-changes-count").switch_on();
    assert_eq!(run.changes(cut), Ok(BTreeSet::new()));
}

#[test]
fn a_view_lacks_the_keys_that_a_later_transfer_has_brought() {
    for durability in [Durability::Sync, Durability::Memory] {
        let [mut from, mut to] = [2, 3].map(|seed| store(seed, durability));
        let mut random = Random(1);
        (0..100).for_each(|step| operate(&mut from, &mut random, &BASE, step));
        from.node.settle_all();
        let cuts = Arc::new(Cuts::new(owned(0, 1).end.into()));
        to.node.cores[0].follow_cuts(Arc::clone(&cuts));
        let cut = cuts.next_id(0, 0);
        cuts.take(cut);
        for partition in owned(0, 1) {
            move_partition(&mut from, &mut to, partition, 4096);
            let listed = to.node.cores[0].scan_versions_at(cut, partition, 0, 1000, |_, _| panic!("a later key"));
            assert_eq!(listed, Ok(None));
        }
        assert!(to.node.cores[0].keys() > 0);
    }
}

/// A read may wait with its plan while the file grows and is then removed. The view knows only the earlier length.
#[test]
fn a_late_read_of_a_record_that_no_view_has_saved_gets_the_current_one() {
    let mut late_reads = 0;
    for seed in 0..SEEDS / 4 {
        let mut run = Run::new(seed, Durability::Sync);
        run.write(200);
        run.take_cut();
        let mut plans = Vec::new();
        for _ in 0..30 {
            run.write(10);
            for key in run.node.known_keys() {
                let hash = run.node.cores[0].key(&key, partition_of(&key)).hash;
                if let Some(ScanEntry::OnDisk(plan)) = run.node.cores[0].entries_of(partition_of(&key), &[hash]).pop() {
                    plans.push((key, plan));
                }
            }
        }
        for (key, plan) in plans {
            assert!(run.node.cores[0].start_read(&plan, u64::MAX));
            match run.node.finish_read(u64::MAX) {
                Ok(record) => assert_eq!(record.key(), key, "seed {seed}"),
                Err(error) => assert!(matches!(error, ReadError::Gone), "seed {seed}: {error}"),
            }
            late_reads += 1;
        }
    }
    assert!(late_reads > 100, "{late_reads}");
}
