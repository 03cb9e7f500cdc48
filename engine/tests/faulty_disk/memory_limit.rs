//! Memory that comes free by itself makes writers wait. Only lasting memory refuses them.

use annulus_engine::disk::memory::{MemoryDisk, block_on};
use annulus_engine::{Config, Durability, Engine, Limits, Refusal};

use crate::support::{Node, partition_of};

const LIMIT_BYTES: usize = 32 << 20;

fn open() -> (Engine<MemoryDisk>, u64) {
    let node = Node::closed(MemoryDisk::new(1), Durability::Sync);
    let config = Config { memory_bytes: LIMIT_BYTES, limits: Limits::PRODUCTION, ..node.config(0, 1, None) };
    (block_on(Engine::open(node.disk.for_core(0), config)).unwrap(), node.now_ms)
}

/// Writes new keys while the disk stands still, and returns the refusal that ends that.
fn fill_queue(engine: &mut Engine<MemoryDisk>, now_ms: u64) -> Refusal {
    let mut results = (0..10_000).map(|number| {
        let name = format!("key-{number}").into_bytes();
        engine.put(&engine.key(&name, partition_of(&name)), &[7; 20_000], 0, now_ms)
    });
    results.find_map(Result::err).unwrap()
}

#[test]
fn writers_stall_before_the_queue_takes_much_memory() {
    let (mut engine, now_ms) = open();
    assert_eq!(fill_queue(&mut engine, now_ms), Refusal::Stall);
    assert!(engine.memory_bytes() < LIMIT_BYTES / 2, "{}", engine.memory_bytes());
}

#[test]
fn only_lasting_memory_refuses_new_keys() {
    let (mut engine, now_ms) = open();
    let free_bytes = LIMIT_BYTES - engine.memory_bytes();
    engine.set_outside_bytes(free_bytes - 1000);
    engine.set_upcoming_bytes(1 << 20);
    assert!(engine.memory_bytes() > LIMIT_BYTES);
    assert_eq!(fill_queue(&mut engine, now_ms), Refusal::Stall);
    assert_eq!(engine.fullness(), None);
    engine.set_outside_bytes(LIMIT_BYTES);
    let key = engine.key(b"another", partition_of(b"another"));
    assert_eq!(engine.put(&key, b"value", 0, now_ms), Err(Refusal::OutOfMemory));
}
