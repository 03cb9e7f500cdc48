//! Admission control: background work slows down while clients wait too long, and still ends.

use crate::support::Node;
use annulus_engine::Durability;
use annulus_engine::disk::memory::MemoryDisk;

/// One millisecond, in which clients wait for the event loop for `wait_us`.
fn iterate(node: &mut Node, wait_us: u64) {
    node.cores[0].note_client_iteration(wait_us);
    node.turn(8);
    node.now_ms += 1;
    if node.now_ms.is_multiple_of(20) {
        node.tick();
    }
}

/// The share, and the milliseconds that a scrub takes, once the clients' waits have changed from 100 µs to `wait_us`.
fn scrub_beside_clients(wait_us: u64) -> (u64, usize) {
    let mut node = Node::new(MemoryDisk::new(1), 1, Durability::Sync);
    for number in 0..200 {
        node.write(format!("key-{number}").as_bytes(), Some((vec![1; 900], 0)));
        node.settle_all();
    }
    node.works_per_turn = 1;
    let has_learned = |node: &Node| node.cores[0].admission().iteration_target_us == 700;
    let learned = (0..10_000).find(|_| {
        iterate(&mut node, 100);
        has_learned(&node)
    });
    assert!(learned.is_some(), "{:?}", node.cores[0].admission());
    (0..600).for_each(|_| iterate(&mut node, wait_us));
    let share = node.cores[0].admission().share_per_mille;
    node.cores[0].scrub_now();
    let took_ms = (0..10_000).find(|_| {
        iterate(&mut node, wait_us);
        !node.cores[0].scrub_status().is_hurried
    });
    (share, took_ms.expect("the scrub ends"))
}

#[test]
fn a_scrub_yields_to_clients_that_wait_and_ends() {
    let ((full, fast_ms), (least, slow_ms)) = (scrub_beside_clients(700), scrub_beside_clients(701));
    assert_eq!((full, least), (1_000, 50));
    assert!(slow_ms > 3 * fast_ms, "{slow_ms} ms beside {fast_ms} ms");
}
