//! A standalone node drops the tombstones that a queue leaves in its partition's files, and no deleted key returns.

use annulus_engine::Durability;
use annulus_engine::disk::memory::MemoryDisk;

use crate::support::{Node, partition_of};

/// The pages that the queue has at one time.
const LIVE_PAGES: usize = 20;
/// The log holds about so many tombstones.
const ROUND_PAGES: usize = 2500;

/// The pages of one queue, which share a partition.
struct Queue {
    node: Node,
    names: Vec<Vec<u8>>,
    added: usize,
}

impl Queue {
    fn new(seed: u64) -> Self {
        let mut node = Node::closed(MemoryDisk::new(seed), Durability::Sync);
        node.hot_log_bytes = 1 << 20;
        node.limits.partition_file_bytes_max = 16 << 20;
        node.limits.compaction_move_entries = 256;
        node.limits.compaction_step_weight = 96;
        node.open(1, None).unwrap();
        let names = (0..).map(|number| format!("page-{number}").into_bytes());
        let mut names: Vec<_> = names.filter(|name| partition_of(name) == 0).take(8 * ROUND_PAGES).collect();
        // An old record in the files keeps every later tombstone through its log flush.
        node.write(&names.pop().unwrap(), Some((b"lasting".to_vec(), 0)));
        Self { node, names, added: 0 }
    }

    /// Adds and trims pages, and returns the most tombstones that the index had meanwhile.
    fn pass(&mut self, pages: usize) -> u64 {
        let mut most = 0;
        for page in self.added..self.added + pages {
            self.node.write(&self.names[page], Some((vec![1; 100], 0)));
            if let Some(trimmed) = page.checked_sub(LIVE_PAGES) {
                self.node.write(&self.names[trimmed], None);
            }
            if page % 25 == 0 {
                (0..3).for_each(|_| drop(self.node.turn(8)));
                self.node.tick();
                most = most.max(self.tombstones());
            }
        }
        self.added += pages;
        most
    }

    fn rest(&mut self, seconds: u64) {
        for _ in 0..seconds {
            self.node.now_us += 1_000_000;
            self.node.settle_all();
        }
    }

    fn tombstones(&self) -> u64 {
        self.node.cores[0].statistics().tombstones
    }

    fn compactions(&self) -> u64 {
        self.node.cores[0].statistics().counts.compactions
    }
}

#[test]
fn the_tombstones_of_a_queue_level_off() {
    let mut queue = Queue::new(1);
    let early = queue.pass(3 * ROUND_PAGES);
    let late = queue.pass(3 * ROUND_PAGES);
    assert!(late < early * 5 / 4, "{early} tombstones, and later {late}");
    queue.rest(5);
    let compactions = queue.compactions();
    queue.rest(200);
    assert_eq!(queue.compactions(), compactions, "an idle core has nothing to do");
    queue.node.restart(false, 1);
    assert_eq!(queue.node.counted_keys(), 1 + LIVE_PAGES as u64);
}

#[test]
fn an_old_large_record_keeps_tombstones_only_until_its_log_is_flushed() {
    for crash_after_s in [0, 61, 62, 200] {
        let mut queue = Queue::new(crash_after_s);
        let large = queue.names.pop().unwrap();
        queue.node.write(&large, Some((vec![2; 3000], 0)));
        queue.node.write(b"another large one", Some((vec![2; 3000], 0)));
        queue.node.settle_all();
        queue.node.write(&large, None);
        queue.pass(2 * ROUND_PAGES);
        assert!(queue.tombstones() > ROUND_PAGES as u64 * 3 / 2, "the log could bring the large value back");
        queue.rest(crash_after_s);
        queue.node.restart(false, 1);
        queue.rest(200);
        assert!(queue.tombstones() < ROUND_PAGES as u64 / 2, "{} after {crash_after_s} s", queue.tombstones());
        queue.node.restart(false, 1);
        assert_eq!(queue.node.read(&large), Ok(None));
        assert_eq!(queue.node.counted_keys(), 2 + LIVE_PAGES as u64);
    }
}
