//! Views of a cut while writes, log flushes and compactions go on: each lists and reads exactly the keys of its moment.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use annulus_engine::disk::memory::MemoryDisk;
use annulus_engine::{CutId, Cuts, Durability, ScanEntry, ViewLost};
use annulus_object::ObjectView;
use annulus_object::mutation::Bug;

use crate::support::{Node, Random, owned, partition_of, tiny};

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
            self.cuts.release(cut, partition);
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
            let cut = self.cuts.begin(0, 0);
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
    let cut = run.cuts.begin(0, 0);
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
    let cut = run.cuts.begin(0, 0);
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
fn a_cut_that_has_ended_is_not_read() {
    let unknown = Err(ViewLost::Unknown.to_string());
    assert_eq!(read_after(Durability::Sync, |run, cut| run.cuts.end(cut)), unknown);
    assert_eq!(read_after(Durability::Sync, |run, _| _ = run.cuts.begin(0, 0)), unknown);
    assert_eq!(read_after(Durability::Sync, |run, cut| run.cuts.release(cut, 0)), unknown);
    let join = |run: &mut Run, _| run.node.cores[0].join_others();
    assert_eq!(read_after(Durability::Sync, join), Err(ViewLost::Joined.to_string()));
}
