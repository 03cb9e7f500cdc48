//! The log's size and the pace of its flushes, on a disk of limited speed.

use annulus_engine::disk::memory::{MemoryDisk, block_on};
use annulus_engine::{Durability, Engine, Limits, Refusal, Statistics, WorkDone};
use annulus_object::Actor;

use crate::support::{Node, START_MS, partition_of};

const SEGMENT_BYTES: u64 = 256 << 10;
const BUDGET_BYTES: u64 = 8 * SEGMENT_BYTES;
/// A record with this value fills a frame of one block.
const VALUE: [u8; 3_800] = [7; 3_800];
const KEYS: u64 = 2_000;

/// How long clients wait for the event loop beside background work.
#[derive(Clone, Copy)]
enum Clients {
    Absent,
    Undisturbed,
    Slowed,
}

/// One core on a disk that moves a fixed number of bytes in each millisecond. Log writes go first.
struct Replica {
    engine: Engine<MemoryDisk>,
    disk: MemoryDisk,
    now_ms: u64,
    bytes_per_ms: u64,
    /// The bytes that the disk has been asked for, and those that it has had the time to move.
    asked_bytes: u64,
    moved_bytes: u64,
    /// Results of background work, each with the `moved_bytes` at which it ends.
    running: Vec<(u64, WorkDone<MemoryDisk>)>,
    clients: Clients,
}

impl Replica {
    fn open(disk: MemoryDisk, node: u64, bytes_per_ms: u64) -> Self {
        let mut template = Node::closed(disk.clone(), Durability::Sync);
        template.hot_log_bytes = BUDGET_BYTES;
        template.limits = Limits {
            segment_bytes_min: SEGMENT_BYTES,
            segment_bytes_max: SEGMENT_BYTES,
            frame_bytes_max: 64 << 10,
            small_record_bytes_max: 64 << 10,
            compaction_sets_bytes: BUDGET_BYTES / 2,
            ..Limits::PRODUCTION
        };
        let mut config = template.config(0, 1, None);
        config.actor = Actor::new(node, 1);
        let engine = block_on(Engine::open(disk.clone(), config)).unwrap();
        let running = Vec::new();
        Self {
            engine,
            disk,
            now_ms: 0,
            bytes_per_ms,
            asked_bytes: 0,
            moved_bytes: 0,
            running,
            clients: Clients::Undisturbed,
        }
    }

    fn preallocated(node: u64, bytes_per_ms: u64) -> Self {
        let mut replica = Self::open(MemoryDisk::new(node), node, bytes_per_ms);
        block_on(replica.engine.preallocate_log(|| true)).unwrap();
        replica
    }

    fn put(&mut self, number: u64) -> Result<(), Refusal> {
        let name = (annulus_base::random::mix(number) % KEYS).to_le_bytes();
        let key = self.engine.key(&name, partition_of(&name));
        self.engine.put(&key, &VALUE, 0, START_MS + self.now_ms).map(drop)
    }

    fn statistics(&self) -> Statistics {
        self.engine.statistics()
    }

    fn pass_millisecond(&mut self) {
        self.now_ms += 1;
        let unix_ms = START_MS + self.now_ms;
        match self.clients {
            Clients::Absent => {}
            Clients::Slowed if !self.engine.admission().is_paused => self.engine.note_client_iteration(10_000),
            Clients::Slowed | Clients::Undisturbed => self.engine.note_client_iteration(100),
        }
        let logged_before = self.statistics().counts.bytes_written;
        self.engine.end_turn(self.now_ms * 1_000);
        while let Some(completion) = self.disk.poll() {
            self.engine.on_completion(completion, unix_ms);
        }
        self.engine.enter_durable();
        let logged = self.statistics().counts.bytes_written - logged_before;
        if self.now_ms.is_multiple_of(20) {
            self.engine.tick(unix_ms);
        }
        // An idle disk saves no time for later.
        self.moved_bytes = self.moved_bytes.min(self.asked_bytes) + self.bytes_per_ms.saturating_sub(logged);
        self.run_background_work(unix_ms);
        while self.engine.next_event().is_some() {}
    }

    fn run_background_work(&mut self, unix_ms: u64) {
        loop {
            while let Some(work) = self.engine.next_work() {
                let counts = self.statistics().counts;
                let asked_bytes = counts.compaction_read_bytes + counts.compaction_written_bytes;
                // Only compaction's reads and writes take time.
                let ends_at = if asked_bytes > self.asked_bytes { asked_bytes } else { 0 };
                self.asked_bytes = asked_bytes;
                self.running.push((ends_at, block_on(work.run())));
            }
            let Some(ended) = self.running.iter().position(|(ends_at, _)| *ends_at <= self.moved_bytes) else { return };
            let (_, done) = self.running.remove(ended);
            self.engine.on_work_done(done, unix_ms);
        }
    }

    /// Writes as fast as the store allows, and returns the number of writes.
    fn write_flat_out(&mut self, milliseconds: u64, mut check: impl FnMut(&Self)) -> u64 {
        let mut writes = 0;
        for _ in 0..milliseconds {
            for _ in 0..4 {
                match self.put(self.now_ms << 16 | writes & 0xffff) {
                    Ok(()) => writes += 1,
                    Err(refusal) => assert_eq!(refusal, Refusal::Stall),
                }
            }
            self.pass_millisecond();
            check(self);
        }
        writes
    }
}

#[test]
fn writers_wait_for_a_starved_compaction_and_then_go_on() {
    let mut replica = Replica::preallocated(1, 0);
    let is_within_limit = |replica: &Replica| {
        let statistics = replica.statistics();
        assert!(
            statistics.log_bytes <= BUDGET_BYTES * 3 / 2 + 2 * SEGMENT_BYTES,
            "{} ms: {statistics:?}",
            replica.now_ms
        );
    };
    replica.write_flat_out(5_000, is_within_limit);
    assert_eq!(replica.write_flat_out(1_000, is_within_limit), 0);
    assert_eq!(replica.statistics().pending_writes, 0, "what was accepted is written");

    replica.bytes_per_ms = 1 << 20;
    assert!(replica.write_flat_out(1_000, is_within_limit) > 2 * BUDGET_BYTES / 4_096);
}

#[test]
fn writers_do_not_wait_for_a_paused_compaction() {
    let mut replica = Replica::preallocated(1, 1 << 20);
    replica.engine.let_compaction_run(false);
    replica.write_flat_out(1_000, |_| {});
    assert!(replica.statistics().log_bytes > 3 * BUDGET_BYTES);
}

#[test]
fn writers_go_on_while_a_log_far_beyond_its_limit_shrinks() {
    let mut replica = Replica::preallocated(1, 16 << 10);
    replica.engine.let_compaction_run(false);
    replica.write_flat_out(2_000, |_| {});
    replica.engine.let_compaction_run(true);
    let mut periods = 0;
    while replica.statistics().log_bytes > 2 * BUDGET_BYTES + SEGMENT_BYTES {
        assert!(replica.write_flat_out(200, |_| {}) > 0, "no write after {periods} periods");
        periods += 1;
        assert!(periods < 300, "the log does not shrink");
    }
    assert!(periods > 10, "the flushes have taken only {periods} periods");
}

#[test]
fn the_garbage_of_a_bulk_load_does_not_hold_back_log_flushes() {
    let mut replica = Replica::preallocated(1, 1 << 20);
    let names = || (KEYS..5 * KEYS).map(u64::to_le_bytes);
    for name in names() {
        let key = replica.engine.key(&name, partition_of(&name));
        replica.engine.put(&key, &VALUE, 0, START_MS + replica.now_ms).unwrap();
        replica.pass_millisecond();
    }
    replica.bytes_per_ms = 16 << 10;
    for name in names().step_by(2) {
        let key = replica.engine.key(&name, partition_of(&name));
        replica.engine.delete(&key, START_MS + replica.now_ms).unwrap();
    }
    let before = replica.statistics().counts;
    while replica.statistics().counts.drains < before.drains + 2 {
        replica.write_flat_out(10, |_| {});
    }
    let compactions = replica.statistics().counts.compactions - before.compactions;
    assert!((1..=4).contains(&compactions), "{compactions} of eight partitions are compacted before two flushes");
}

#[test]
fn a_preallocated_log_makes_no_segment_under_load_or_after_a_restart() {
    let mut replica = Replica::preallocated(1, 1 << 20);
    assert_eq!(replica.statistics().log_bytes, BUDGET_BYTES + 2 * SEGMENT_BYTES);
    for number in 0..10_000 {
        replica.put(number).unwrap();
        replica.pass_millisecond();
    }
    (0..20_000).for_each(|_| replica.pass_millisecond());
    let counts = replica.statistics().counts;
    assert_eq!((counts.segments_created, counts.segments_removed), (10, 0));
    assert!(counts.drains > 20 && counts.bytes_written < 10_000 * 5_000, "{counts:?}");

    let mut restarted = Replica::open(replica.disk.clone(), 1, 1 << 20);
    block_on(restarted.engine.preallocate_log(|| true)).unwrap();
    assert_eq!((restarted.statistics().log_segments, restarted.statistics().counts.segments_created), (10, 0));
}

#[test]
fn a_start_without_time_completes_the_log_when_no_client_is_there() {
    let mut replica = Replica::open(MemoryDisk::new(1), 1, 1 << 20);
    block_on(replica.engine.preallocate_log(|| false)).unwrap();
    assert_eq!(replica.statistics().log_segments, 1);
    (0..20_000).for_each(|_| replica.pass_millisecond());
    assert_eq!(replica.statistics().log_segments, 1);
    replica.clients = Clients::Absent;
    (0..30_000).for_each(|_| replica.pass_millisecond());
    assert_eq!(replica.statistics().log_segments, 10);
}

#[test]
fn a_small_disk_is_not_filled_with_empty_segments() {
    let disk = MemoryDisk::new(1);
    disk.set_total_bytes(5 * BUDGET_BYTES);
    let mut replica = Replica::open(disk, 1, 1 << 20);
    replica.clients = Clients::Absent;
    block_on(replica.engine.preallocate_log(|| true)).unwrap();
    (0..20_000).for_each(|_| replica.pass_millisecond());
    assert_eq!(replica.statistics().log_segments, 1);
}

/// The admission controller grants its least share, so only credit keeps compaction going.
#[test]
fn no_write_is_delayed_at_half_of_the_disks_capacity() {
    const BYTES_PER_MS: u64 = 16 << 10;
    let mut replica = Replica::preallocated(1, BYTES_PER_MS);
    replica.write_flat_out(20_000, |_| {});
    let capacity_per_s = replica.write_flat_out(20_000, |_| {}) / 20;
    assert!(replica.statistics().counts.compactions > 0 && capacity_per_s < 2_000, "{capacity_per_s}");

    for node in 1..=3 {
        let mut replica = Replica::preallocated(node, BYTES_PER_MS);
        replica.clients = Clients::Slowed;
        let mut writes = 0;
        while replica.now_ms < 60_000 {
            while writes * 1_000 < replica.now_ms * capacity_per_s / 2 {
                replica.put(writes).unwrap();
                writes += 1;
            }
            replica.pass_millisecond();
            assert_eq!(replica.statistics().write_delay_us, 0, "after {} ms at {capacity_per_s} / 2", replica.now_ms);
        }
        assert!(replica.statistics().counts.compactions > 0);
        assert_eq!(replica.engine.admission().share_per_mille, 50);
    }
}

#[test]
fn replicas_seldom_begin_their_flushes_together() {
    let beginnings = [1, 2, 3].map(|node| {
        let mut replica = Replica::preallocated(node, 1 << 20);
        let mut beginnings = Vec::new();
        for number in 0..15_000_u64 {
            let flushes = replica.statistics().counts.drains;
            replica.put(number).unwrap();
            (0..5).for_each(|_| replica.pass_millisecond());
            // This disk is so fast that a flush ends within the next writes.
            if replica.statistics().counts.drains > flushes {
                beginnings.push(number);
            }
        }
        beginnings
    });
    let [first, others @ ..] = &beginnings;
    // A sixteenth of the writes between two flushes.
    let is_near = |one: u64, other: u64| one.abs_diff(other) <= BUDGET_BYTES / 2 / 4_096 / 16;
    let is_shared = |one: &&u64| others.iter().all(|others| others.iter().any(|other| is_near(**one, *other)));
    let shared = first.iter().filter(is_shared).count();
    assert!(first.len() > 50 && shared * 10 < first.len(), "{shared} of {}", first.len());
}
