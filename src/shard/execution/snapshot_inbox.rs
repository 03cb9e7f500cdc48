//! The events that a core's snapshot job waits for.

use std::collections::BTreeMap;

use crate::node::files::snapshot::{Done, PartResult};
use crate::peers::core_inbox::PeerCore;
use crate::shard::jobs::Sender;

#[derive(Default)]
pub(super) struct SnapshotInbox {
    task: Option<Sender<Done>>,
    end: Option<Sender<PartResult>>,
    /// By the core that is to reply, and the header of its reply.
    replies: BTreeMap<(PeerCore, Vec<u8>), Sender<Vec<u8>>>,
}

impl SnapshotInbox {
    pub(super) fn await_task(&mut self, done: Sender<Done>) {
        assert!(self.task.replace(done).is_none(), "a snapshot runs one task at a time");
    }

    pub(super) fn on_task_done(&mut self, done: Done) {
        self.task.take().expect("the snapshot has begun this task").send(done);
    }

    pub(super) fn await_end(&mut self, end: Sender<PartResult>) {
        self.end = Some(end);
    }

    /// Handles the end of the engine's snapshot.
    pub(super) fn on_end(&mut self, result: PartResult) {
        if let Some(end) = self.end.take() {
            end.send(result);
        }
    }

    pub(super) fn await_reply(&mut self, peer: PeerCore, header: Vec<u8>, body: Sender<Vec<u8>>) {
        self.replies.insert((peer, header), body);
    }

    /// Handles another node's reply, which may be a duplicate, or for an earlier snapshot.
    pub(super) fn on_reply(&mut self, peer: PeerCore, header: &[u8], body: &[u8]) {
        if let Some(waiter) = self.replies.remove(&(peer, header.to_vec())) {
            waiter.send(body.to_vec());
        }
    }

    /// Forgets the events that a snapshot has waited for in vain.
    pub(super) fn clear(&mut self) {
        *self = Self::default();
    }
}
