//! Drains of a log in which few records count: these are found in the index, and only they are read.

use crate::support::Node;
use annulus_engine::disk::memory::MemoryDisk;
use annulus_engine::{Durability, Limits};

const SEGMENT_BYTES: u64 = 256 << 10;
const HOT_KEYS: u64 = 8;
/// A round writes each hot key once, in one frame of this length.
const ROUND_BYTES: u64 = 8 << 10;
const SEGMENT_ROUNDS: u64 = SEGMENT_BYTES / ROUND_BYTES - 1;

fn node() -> Node {
    let mut node = Node::closed(MemoryDisk::new(1), Durability::Sync);
    node.limits = Limits {
        segment_bytes_min: SEGMENT_BYTES,
        segment_bytes_max: SEGMENT_BYTES,
        large_segment_bytes_min: SEGMENT_BYTES,
        waiting_bytes_max: SEGMENT_BYTES as usize,
        ..node.limits
    };
    node.hot_log_bytes = 8 * SEGMENT_BYTES;
    node.open(1, None).unwrap();
    node.settle_all();
    node
}

fn cold(number: u64) -> (Vec<u8>, Vec<u8>) {
    // Of many lengths, so that some end where their frame does and some lie in two blocks.
    (format!("cold-{number}").into_bytes(), format!("<{number}>").repeat(1 + number as usize * 7 % 90).into_bytes())
}

/// Fills about a segment with writes of the hot keys, and of the cold keys in `numbers` between them.
fn fill_segment(node: &mut Node, mut numbers: std::ops::Range<u64>) {
    let at_once = (numbers.end - numbers.start).div_ceil(SEGMENT_ROUNDS) as usize;
    for round in 0..SEGMENT_ROUNDS {
        (0..HOT_KEYS).for_each(|hot| node.write(&[b'h', hot as u8], Some((vec![round as u8; 600], 0))));
        numbers.by_ref().take(at_once).map(cold).for_each(|(key, value)| node.write(&key, Some((value, 0))));
        node.settle_all();
    }
}

fn check_cold_keys(node: &mut Node, count: u64) {
    for (key, value) in (0..count).map(cold) {
        assert_eq!(node.read(&key).unwrap(), Some(value));
    }
    assert_eq!(node.counted_keys(), count + HOT_KEYS);
}

#[test]
fn only_the_records_that_count_are_read_and_all_of_them_survive_a_crash() {
    let mut node = node();
    (0..20).for_each(|segment| fill_segment(&mut node, segment * 3..(segment + 1) * 3));
    let counts = node.cores[0].statistics().counts;
    assert!(counts.segments_drained >= 12 && counts.records_moved >= 36, "{counts:?}");
    // Each lies in two blocks at most. Partitions that are compacted are read whole.
    assert!(counts.compaction_read_bytes < counts.segments_drained * SEGMENT_BYTES / 4, "{counts:?}");
    assert_eq!((counts.compactions_failed, counts.compaction_damaged_records), (0, 0));
    check_cold_keys(&mut node, 60);
    node.cores.clear();
    node.disk.crash();
    node.incarnation += 1;
    node.open(1, None).unwrap();
    // Now among segments that a start has found.
    (20..28).for_each(|segment| fill_segment(&mut node, segment * 3..(segment + 1) * 3));
    assert!(node.cores[0].statistics().counts.drains > 0);
    check_cold_keys(&mut node, 84);
    node.check_trees();
}

/// Segments that the first drain takes, where so many records count in the oldest and in each later one.
fn first_flush(oldest: u64, later: u64) -> u64 {
    let mut node = node();
    fill_segment(&mut node, 0..oldest);
    for segment in 0..8 {
        fill_segment(&mut node, oldest + segment * later..oldest + (segment + 1) * later);
        let counts = node.cores[0].statistics().counts;
        if let Some(segments) = counts.segments_drained.checked_div(counts.drains) {
            return segments;
        }
    }
    panic!("the log was never drained");
}

#[test]
fn segments_in_which_much_more_counts_than_in_the_oldest_are_left_for_later() {
    assert_eq!((first_flush(1, 30), first_flush(30, 30)), (1, 4));
}

#[test]
fn a_damaged_record_that_counts_keeps_its_segment() {
    let mut node = node();
    fill_segment(&mut node, 0..3);
    let (key, _) = cold(1);
    let holds = |path: &String| node.disk.contents(path).windows(key.len()).position(|bytes| bytes == key);
    let (path, at) = node.disk.paths().iter().find_map(|path| Some((path.clone(), holds(path)?))).unwrap();
    node.disk.flip_bit(&path, at, 0);
    (0..7).for_each(|_| fill_segment(&mut node, 0..0));
    let counts = node.cores[0].statistics().counts;
    assert_eq!((counts.drains, counts.compactions_failed, counts.compaction_damaged_records), (0, 1, 1));
    assert!(node.read(&key).is_err() && node.read(&cold(2).0).unwrap() == Some(cold(2).1));
}
