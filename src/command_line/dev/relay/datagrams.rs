//! The UDP relay: each datagram to a node's front address is forwarded to the node from its sender's front address.
//!
//! Invariant: a delayed datagram is sent at its time, or dropped if its link is cut or its queue is full.

use std::collections::BTreeMap;
use std::time::Instant;

use super::delay::{DelayQueue, is_readable_within};
use super::{LOOK, Shared};

/// The largest datagram there is.
const DATAGRAM_BYTES_MAX: usize = 64 << 10;

/// Forwards datagrams to one node until the relay ends.
pub(super) fn forward(shared: &Shared, to: usize) {
    let socket = &shared.fronts[to];
    let mut queues: BTreeMap<Option<usize>, DelayQueue> = BTreeMap::new();
    let mut bytes = vec![0; DATAGRAM_BYTES_MAX];
    while !shared.is_stopped() {
        let mut wait = LOOK;
        for (from, queue) in &mut queues {
            let delay = shared.faults.delay(*from, Some(to));
            while let Some(datagram) = queue.pop_due(Instant::now(), delay) {
                send(shared, *from, to, &datagram);
            }
            wait = wait.min(queue.wait(Instant::now(), delay));
        }
        if is_readable_within(socket, wait)
            && let Ok((count, source)) = socket.recv_from(&mut bytes)
        {
            let queue = queues.entry(shared.node_of(source.ip())).or_default();
            if queue.has_room() {
                queue.push(Instant::now(), &bytes[..count]);
            }
        }
    }
}

fn send(shared: &Shared, from: Option<usize>, to: usize, bytes: &[u8]) {
    if shared.faults.passes(from, Some(to)) {
        // A datagram that is not sent is lost, as any may be.
        let _ = shared.fronts[from.unwrap_or(to)].send_to(bytes, shared.nodes[to].real);
    }
}
