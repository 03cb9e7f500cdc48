//! Reads of names: they spare long values, share blocks, and return no damaged name.

use annulus_engine::disk::memory::MemoryDisk;
use annulus_engine::{Durability, NameRead, ReadPlan, ScanEntry};
use annulus_object::mutation::Bug;

use crate::support::{Node, partition_of};

const KEY: &[u8] = b"the name of a long value";

/// A store without a cache that has these keys of one partition.
fn store_with(keys: &[Vec<u8>], value_bytes: usize) -> Node {
    let mut node = Node::closed(MemoryDisk::new(1), Durability::Sync);
    node.cache_bytes = 0;
    node.open(1, None).unwrap();
    for key in keys {
        node.write(key, Some((vec![7; value_bytes], 0)));
    }
    node.settle_all();
    node
}

fn plans_of(node: &mut Node) -> Vec<ReadPlan> {
    let entries = node.cores[0].scan(partition_of(KEY), 0, usize::MAX, node.now_ms).entries;
    let plan_of = |entry| match entry {
        ScanEntry::OnDisk(plan) => plan,
        ScanEntry::InMemory(_) => panic!("there is no cache"),
    };
    let mut plans: Vec<_> = entries.into_iter().map(plan_of).collect();
    plans.sort_by_key(ReadPlan::position);
    plans
}

/// The names that one read finds, and the bytes that it takes from the disk.
fn read_names(node: &mut Node) -> (Vec<Option<Vec<u8>>>, u64) {
    let plans = plans_of(node);
    let mut read = NameRead::new(&plans[0]);
    assert!(plans[1..].iter().all(|plan| read.try_add(plan)));
    let before = node.cores[0].statistics().counts.disk_read_bytes;
    let tokens: Vec<u64> = (0..plans.len() as u64).collect();
    assert!(node.cores[0].start_name_read(&read, &tokens));
    let results: Vec<_> = (0..10).flat_map(|_| node.turn(8)).collect();
    assert!(results.iter().map(|(token, _)| *token).eq(tokens));
    let names = results.into_iter().map(|(_, result)| Some(result.ok()?.key().to_vec()));
    (names.collect(), node.cores[0].statistics().counts.disk_read_bytes - before)
}

/// Flips a bit so many bytes behind the start of the name.
fn damage(node: &Node, distance: usize) {
    let find = |path: String| Some((node.disk.contents(&path).windows(KEY.len()).position(|it| it == KEY)?, path));
    let (offset, path) = node.disk.paths().into_iter().find_map(find).unwrap();
    node.disk.flip_bit(&path, offset + distance, 0);
}

#[test]
fn a_long_value_is_not_read() {
    let mut node = store_with(&[KEY.to_vec()], 40_000);
    assert_eq!(read_names(&mut node), (vec![Some(KEY.to_vec())], 4096));
    node.check(KEY);
}

#[test]
fn neighbours_share_a_read() {
    let names = (0..).map(|number| format!("key-{number}").into_bytes());
    let names: Vec<_> = names.filter(|name| partition_of(name) == partition_of(KEY)).take(20).collect();
    let (found, bytes) = read_names(&mut store_with(&names, 900));
    assert_eq!(found, names.into_iter().map(Some).collect::<Vec<_>>());
    assert!(bytes <= 32 << 10, "{bytes}");
}

#[test]
fn a_name_beyond_the_head_needs_the_whole_record() {
    let names = (0..).map(|number| format!("{number:09000}").into_bytes());
    let names: Vec<_> = names.filter(|name| partition_of(name) == partition_of(KEY)).take(1).collect();
    assert_eq!(read_names(&mut store_with(&names, 10)).0, [None]);
}

#[test]
fn a_damaged_name_is_not_returned() {
    let mut node = store_with(&[KEY.to_vec()], 40_000);
    damage(&node, 3);
    assert_eq!(read_names(&mut node).0, [None]);
    let _on = Bug::new("name-unchecked").switch_on();
    assert!(matches!(&read_names(&mut node).0[..], [Some(name)] if name != KEY));
}

#[test]
fn the_name_of_a_damaged_value_does_not_end_its_repair() {
    let mut node = store_with(&[KEY.to_vec()], 40_000);
    damage(&node, 30_000);
    assert!(node.read(KEY).is_err());
    assert_eq!(read_names(&mut node).0, [Some(KEY.to_vec())]);
    assert!(node.cores[0].is_damaged(&node.cores[0].key(KEY, partition_of(KEY))));
}
