//! Messages between cores: their order, and the effect of a full queue.

use super::*;
use crate::commands::consistency::{Consistency, Count};

#[test]
fn batches_cross_with_their_tokens() {
    let mut meshes = Mesh::for_cores(2);
    let flags = RequestFlags::new(Protocol::Resp3, 1023);
    let mut consistency = Consistency::default();
    consistency.set(Count::R, 1);
    let asker = ClientOptions { client: 77, consistency, ..ClientOptions::internal() };
    meshes[0].requests_to(1).push_request(7, (flags, asker), |bytes| bytes.extend_from_slice(b"GET"));
    meshes[0].requests_to(1).push_request(8, (flags, asker), |bytes| bytes.extend_from_slice(b"SET"));
    let mut woken = Vec::new();
    assert!(meshes[0].flush(|core| woken.push(core)));
    assert_eq!(woken, [1]);
    let Some(Message::Batch(batch)) = meshes[1].next_requests(0) else { panic!("a batch was sent") };
    let (request, next) = batch.request(0).unwrap();
    assert_eq!(request, Request { token: 7, flags, asker, command: b"GET" });
    assert_eq!((request.flags.protocol(), request.flags.partition()), (Protocol::Resp3, 1023));
    let (request, next) = batch.request(next).unwrap();
    assert_eq!((request.token, request.command), (8, &b"SET"[..]));
    assert!(batch.request(next).is_none());
    meshes[1].replies_to(0).push_reply(7, |out| {
        out.extend_from_slice(b"+OK");
        Reply::Ready
    });
    assert!(meshes[1].flush(|_| ()));
    let Some(Message::Batch(batch)) = meshes[0].next_replies(1) else { panic!("a batch was sent") };
    let (token, reply, next) = batch.reply(0).unwrap();
    assert_eq!((token, reply), (7, &b"+OK"[..]));
    assert!(batch.reply(next).is_none());
}

#[test]
fn a_full_queue_keeps_the_batch() {
    let mut meshes = Mesh::for_cores(2);
    let mut sent = 0;
    for token in 0..limits::MESH_QUEUE_MESSAGES as u64 + 3 {
        let asker = ClientOptions { client: token, ..ClientOptions::internal() };
        meshes[0].requests_to(1).push_request(token, (RequestFlags::new(Protocol::Resp2, 0), asker), |_| {});
        meshes[0].flush(|_| sent += 1);
    }
    assert_eq!(sent, limits::MESH_QUEUE_MESSAGES);
    assert!(!meshes[0].is_flushed());
    let mut tokens = 0;
    while let Some(Message::Batch(batch)) = meshes[1].next_requests(0) {
        let mut offset = 0;
        while let Some((request, next)) = batch.request(offset) {
            assert_eq!((request.token, request.asker.client), (tokens, tokens));
            tokens += 1;
            offset = next;
        }
        meshes[0].flush(|_| ());
    }
    assert_eq!(tokens, limits::MESH_QUEUE_MESSAGES as u64 + 3);
}

#[test]
fn published_messages_that_a_core_has_not_taken_are_bounded() {
    let mut meshes = Mesh::for_cores(2);
    for _ in 0..2 {
        assert!(meshes[0].admit_published(1, limits::MESSAGES_MESH_BYTES_MAX / 2));
        meshes[0].requests_to(1).push_reply(0, |_| Reply::Ready);
        meshes[0].flush(|_| {});
    }
    assert!(!meshes[0].admit_published(1, 1));
    assert!(meshes[1].next_requests(0).is_some());
    assert!(meshes[0].admit_published(1, limits::MESSAGES_MESH_BYTES_MAX / 2));
    assert!(!meshes[0].admit_published(1, 1));
}

/// The memory of the queues to other cores, and of the buffers.
fn held_bytes(mesh: &Mesh) -> usize {
    let of_neighbour = |it: &Neighbour| {
        (it.requests_out.buffer().capacity() + it.replies_out.buffer().capacity()) * size_of::<Message>()
            + it.envelopes_out.buffer().capacity() * size_of::<Vec<CoreMessage>>()
            + it.untaken.capacity() * size_of::<(u64, u64)>()
            + it.requests.bytes.capacity()
            + it.replies.bytes.capacity()
    };
    mesh.neighbours.iter().flatten().map(of_neighbour).chain(mesh.spare.buffers.iter().map(Vec::capacity)).sum()
}

#[test]
fn one_of_64_cores_holds_little_after_traffic_through_all_queues() {
    let mut meshes = Mesh::for_cores(64);
    for round in 0..2 * queue_slots(64) {
        let value = vec![0; if round % 16 == 0 { 100_000 } else { 100 }];
        let head = (RequestFlags::new(Protocol::Resp2, 0), ClientOptions::internal());
        for (from, to) in (1..64).flat_map(|other| [(0, other), (other, 0)]) {
            let sender = &mut meshes[usize::from(from)];
            sender.requests_to(to).push_request(0, head, |out| out.extend_from_slice(&value));
            assert!(sender.flush(|_| ()));
            let receiver = &mut meshes[usize::from(to)];
            let Some(Message::Batch(batch)) = receiver.next_requests(from) else { panic!("a batch was sent") };
            assert_eq!(batch.request(0).unwrap().0.command, value);
            receiver.recycle(from, batch);
        }
    }
    for other in 1..64 {
        meshes[0].recycle(other, Batch { bytes: vec![0; 100_000], reservation: None });
    }
    assert!(!meshes[0].spare.buffers.is_empty());
    assert!(held_bytes(&meshes[0]) <= 640 << 10, "{}", held_bytes(&meshes[0]));
}
