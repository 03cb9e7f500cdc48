//! A core batches its small sends to peers, and the log writes of read repair, but not for long.

use annulus_cluster::data_plane::event::Event;
use annulus_cluster::data_plane::message::{Header, Message};
use annulus_object::{Actor, Clock, Context, Dot, Object, Sibling};

use super::nodes::{Fleet, node_id};
use crate::shard::Shard;

/// Bytes that a node sends its peers in each of some turns of 150 µs, each with a SET of so many bytes, and more to
/// come.
fn sent_while_more_comes(value_bytes: usize) -> [usize; 3] {
    let mut fleet = Fleet::new(3, 1);
    let client = fleet.nodes[0].connect(0);
    assert_eq!(fleet.ask((0, client), "SET warm up"), ["+OK|"]);
    while fleet.turn() {}
    let node = &mut fleet.nodes[0];
    [0, 1, 2].map(|number| {
        node.say(client, &format!("SET k{number} {}", "v".repeat(value_bytes)));
        node.cores[0].shard.begin_turn(node.now);
        node.arrive(client);
        super::STOPWATCH_NS.set(super::STOPWATCH_NS.get() + 150_000);
        let shard = &mut node.cores[0].shard;
        shard.end_turn(true);
        shard.outbox().sends.drain(..).map(|(_, buffer)| buffer.len()).sum()
    })
}

#[test]
fn few_frames_wait_for_those_of_the_next_turns_but_not_for_long() {
    let sent = sent_while_more_comes(1000);
    assert!(sent[..2] == [0, 0] && sent[2] > 3 * 2 * 1000, "{sent:?}");
    assert!(sent_while_more_comes(crate::limits::FRAMES_HOLD_BYTES)[0] > 0);
}

#[test]
fn repairs_share_log_writes_and_none_waits_for_long() {
    let mut fleet = Fleet::new(3, 1);
    let node = &mut fleet.nodes[0];
    node.settle();
    let before = node.cores[0].shard.engine().statistics().counts.commits;
    let dot = Dot::new(Clock::from_unix_ms(node.now.unix_ms, 1), Actor::new(2, 1));
    let sibling = Sibling { dot, expires_at_ms: 0, value: Some(vec![1]), value_dot: None, ends_at_ms: 0 };
    let mut object = Vec::new();
    Object::single(sibling, Context::default()).encode(&mut object);
    // A turn takes a millisecond.
    for number in 0..60 {
        let Shard { core, execution, .. } = &mut node.cores[0].shard;
        let (key, mut bytes) = ([number], Vec::new());
        let repair = Message::Repair { hash: execution.key(&key, 0).hash, key: &key, object: &object };
        repair.encode(&Header::default(), &mut bytes);
        execution.tell(core, Event::Message { from: node_id(1), bytes: &bytes });
        node.turn(0);
        let durable = node.cores[0].shard.engine().entries_in(0);
        assert!(durable + 12 >= u64::from(number), "{durable} of {number} are on the disk");
    }
    let commits = node.cores[0].shard.engine().statistics().counts.commits - before;
    assert!((5..=12).contains(&commits), "{commits}");
}
