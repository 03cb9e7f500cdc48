//! Hints in a store that was restored from a member's snapshot: their Paxos values must not reach the replicas.

use crate::support::objects::encoded;
use crate::support::{Node, START_MS, limits, partition_of};
use annulus_engine::disk::memory::block_on;
use annulus_engine::{AlignedBuffer, Disk, Durability, File, OpenMode, PAXOS_WATERMARK_FILE, Versions, log_directory};
use annulus_object::{Actor, Clock, Context, Dot, Object, ObjectView, Sibling};

const KEY: &[u8] = b"list";
const TARGET: u64 = 9;

fn dot(actor: Actor, logical: u16) -> Dot {
    Dot::new(Clock::from_unix_ms(START_MS, logical), actor)
}

fn write(dot: Dot, seen: Context) -> Object {
    let sibling = Sibling { dot, expires_at_ms: 0, value: Some(b"value".to_vec()), value_dot: None, ends_at_ms: 0 };
    Object::single(sibling, seen)
}

/// A stored hint, and the watermark above it that a snapshot adds.
fn snapshot_with(hint: &Object) -> Node {
    let mut node = Node::among_others(Durability::Sync, limits());
    let engine = &mut node.cores[0];
    engine.add_hint_partition(TARGET).unwrap();
    let key = engine.hint_key(&engine.key(KEY, partition_of(KEY)), TARGET).unwrap();
    engine.merge(&key, &ObjectView::check(&encoded(hint)).unwrap(), START_MS).unwrap();
    node.settle_all();

    let watermark = Clock::from_unix_ms(START_MS + 1, 0);
    let fields = [*b"ANNLOW01", [0; 8], watermark.raw().to_le_bytes()].concat();
    let mut block = AlignedBuffer::default();
    block.extend_from_slice(&fields);
    block.extend_from_slice(&crc32fast::hash(&fields).to_le_bytes());
    block.resize_zeroed(4096);
    let directory = log_directory(1, 0);
    let file = block_on(node.disk.open(&format!("{directory}/{PAXOS_WATERMARK_FILE}"), OpenMode::Prepare)).unwrap();
    block_on(file.write_at(0, block, 0)).unwrap();
    block_on(file.sync()).unwrap();
    block_on(node.disk.sync_directory(&directory)).unwrap();
    node
}

fn hinted_versions(node: &Node) -> Versions {
    let engine = &node.cores[usize::from(node.core_of(KEY))];
    engine.versions(&engine.hint_key(&engine.key(KEY, partition_of(KEY)), TARGET).unwrap())
}

#[test]
fn a_restored_hint_loses_its_paxos_value_and_keeps_its_plain_sibling() {
    let (replaced, root) = (dot(Actor::new(2, 1), 1), dot(Actor::CLAIMS, 5));
    for (cores, logical) in [(1, 3), (1, 7), (2, 3), (2, 7)] {
        let plain = dot(Actor::new(1, 1), logical);
        let mut hint = write(root, Context::from_parts(Clock::ZERO, [(replaced.actor, replaced.clock)]));
        hint.merge(write(plain, Context::default()));
        let mut node = snapshot_with(&hint);
        assert_eq!(hinted_versions(&node).siblings.len(), 2);
        for start in 0..2 {
            node.restart(true, cores);
            let Versions { siblings, context } = hinted_versions(&node);
            let dots: Vec<Dot> = siblings.iter().map(|version| version.dot).collect();
            assert_eq!(dots, [plain], "start {start} with {cores} cores");
            assert!(!context.covers(dot(Actor::CLAIMS, 2)) && !context.covers(replaced), "the replicas keep theirs");
            assert_eq!(node.told.corruption, 0);
        }
    }
}
