//! Work on many keys is done a portion at a time, and ends as if it had been done at once.

use crate::support::{Node, partition_of};
use annulus_engine::{Durability, Limits};
use annulus_object::{Actor, Clock, Context, Dot, Object, Sibling};

/// One value of each of these nodes, none of which has seen another.
fn written_by(node: &Node, writers: std::ops::Range<u64>, expires_at_ms: u64) -> Object {
    let mut object = Object::default();
    for writer in writers {
        let dot = Dot::new(Clock::from_unix_ms(node.now_ms, 1), Actor::new(writer, 1));
        let sibling = Sibling { dot, expires_at_ms, value: Some(vec![1]), value_dot: None, ends_at_ms: expires_at_ms };
        object.merge(Object::single(sibling, Context::default()));
    }
    object
}

#[test]
fn a_tree_that_gets_more_leaves_has_all_siblings_also_of_keys_that_change_meanwhile() {
    let mut node = Node::among_others(Durability::Memory, Limits::PRODUCTION);
    let names = (0..).map(|number| format!("key-{number}").into_bytes());
    let names: Vec<_> = names.filter(|name| partition_of(name) == 0).take(6_400).collect();
    for (number, name) in names.iter().enumerate() {
        assert!(node.take(name, &written_by(&node, 1..3, 0)));
        if let Some(earlier) = number.checked_sub(6_000) {
            assert!(node.take(&names[earlier], &written_by(&node, 3..4, 0)));
        }
    }
    assert_eq!(node.cores[0].merkle_tree(0).leaf_count(), 256);
    node.check_trees();
}

fn with_expired_keys(count: u64) -> Node {
    let mut node = Node::among_others(Durability::Memory, Limits::PRODUCTION);
    let object = written_by(&node, 1..2, node.now_ms + 100);
    (0..count).for_each(|number| assert!(node.take(format!("key-{number}").as_bytes(), &object)));
    node.now_ms += 100;
    node.tick();
    node
}

#[test]
fn keys_of_one_tick_expire_over_many_turns_and_then_the_core_may_sleep() {
    let mut node = with_expired_keys(3_000);
    let (core, mut before) = (&mut node.cores[0], 3_000);
    for now_us in 0..64 {
        assert!(before - core.keys() <= 128, "{before} keys, and then {}", core.keys());
        before = core.keys();
        core.end_turn(now_us);
    }
    assert!(core.keys() == 0 && !core.is_expiring());
}

#[test]
fn a_core_with_few_turns_does_not_fall_behind_with_expiry() {
    let mut node = with_expired_keys(3_000);
    assert!(node.cores[0].is_expiring());
    node.tick();
    assert_eq!(node.cores[0].keys(), 0);
}
