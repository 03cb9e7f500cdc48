//! What a store tells its cluster about the transactions that it has run as a standalone one (rule TX13).

use annulus_engine::disk::memory::MemoryDisk;
use annulus_engine::{Durability, OperationId, WriteBatch};
use annulus_object::{Clock, Write};

use crate::support::{Node, partition_of};

const KEY: &[u8] = b"key";

fn standalone(seed: u64) -> Node {
    let mut node = Node::new(MemoryDisk::new(seed), 1, Durability::Sync);
    node.write(b"other", Some((b"old".to_vec(), 0)));
    node.settle_all();
    node
}

fn prepare(node: &mut Node) -> WriteBatch {
    let engine = &mut node.cores[0];
    let mut batch = WriteBatch::default();
    let key = engine.key(KEY, partition_of(KEY));
    engine.prepare_write(&mut batch, &key, Write::value(b"new", 0), node.now_ms).unwrap();
    batch
}

/// A store with an atomic frame in its log's queue.
fn with_atomic_frame(seed: u64) -> Node {
    let mut node = standalone(seed);
    let batch = prepare(&mut node);
    node.cores[0].write_atomically(&batch, node.now_ms).unwrap();
    node
}

/// A store whose key is durable only in a redo record.
fn with_applied_redo() -> Node {
    let mut node = standalone(1);
    let batch = prepare(&mut node);
    node.cores[0].log_redo(1, batch, node.now_ms);
    assert!(node.cores[0].poll_redo(node.now_ms).is_none());
    node.settle_all();
    let (_, redo) = node.cores[0].poll_redo(node.now_ms).unwrap();
    node.cores[0].apply_redo(&redo.unwrap());
    node.cores[0].join_others();
    node
}

fn is_unsettled(node: &Node) -> bool {
    node.cores[0].has_unsettled_transaction(partition_of(KEY))
}

#[test]
fn an_atomic_frame_is_unsettled_until_it_is_durable() {
    let mut node = with_atomic_frame(1);
    assert!(is_unsettled(&node) && !node.cores[0].has_stuck_transaction());
    node.settle_all();
    assert!(!is_unsettled(&node));
}

#[test]
fn a_frame_that_fails_after_its_core_has_become_read_only_is_in_doubt() {
    let mut recovered = 0;
    for seed in 0..20 {
        let mut node = with_atomic_frame(seed);
        node.turn(0);
        node.cores[0].refuse_writes();
        let completion = node.disk.end(OperationId(0), true);
        node.cores[0].on_completion(completion, node.now_ms);
        assert_eq!(node.read(KEY).unwrap(), None);
        assert!(is_unsettled(&node) && node.cores[0].has_stuck_transaction());
        node.end();
        node.disk.stop();
        node.incarnation += 1;
        node.open(1, None).unwrap();
        assert!(!is_unsettled(&node));
        recovered += usize::from(node.read(KEY).unwrap().is_some());
    }
    assert!(recovered > 0, "a failed write can reach the disk");
}

#[test]
fn a_frame_that_was_never_written_is_not_in_doubt() {
    let mut node = with_atomic_frame(1);
    node.cores[0].refuse_writes();
    assert!(!is_unsettled(&node) && !node.cores[0].has_stuck_transaction());
}

#[test]
fn a_write_of_a_redo_record_is_unwritten_until_its_core_has_logged_it() {
    let mut node = with_applied_redo();
    assert!(node.cores[0].has_unwritten(partition_of(KEY), Clock::MAX) && is_unsettled(&node));
    node.cores[0].clean_up_redo();
    node.settle_all();
    assert!(!node.cores[0].has_unwritten(partition_of(KEY), Clock::MAX));
}

#[test]
fn a_redo_record_is_deleted_after_its_partition_was_dropped() {
    let mut node = with_applied_redo();
    node.cores[0].clean_up_redo();
    node.settle_all();
    node.cores[0].enter_durable();
    // The next cleanup would have found the record in the index.
    node.cores[0].drop_partition(partition_of(KEY));
    for _ in 0..3 {
        node.cores[0].clean_up_redo();
        node.settle_all();
    }
    assert!(!node.cores[0].has_redo() && !is_unsettled(&node));
}
