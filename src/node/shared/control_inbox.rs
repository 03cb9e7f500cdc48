//! The queue from the cores to the control plane, and its wakeup.
//!
//! Invariant: the inbox is bounded and never blocks. If it is full, the sender gets its message back.

use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, TrySendError, sync_channel};

use annulus_cluster::base::ids::{Fingerprint, NodeId, PartitionId};
use annulus_cluster::control_plane::reachability::Outcome;
use annulus_cluster::rebalance::replica_states::Finding;
use rustix::event::{EventfdFlags, eventfd};

use super::admin_request::Operation;
use super::users::UserChange;
use crate::node::telemetry::control_counts::{ControlCounts, ControlStatus};

/// Capacity of the inbox.
const INBOX_MAX: usize = 4096;

/// A message to the control plane.
#[derive(Debug)]
pub enum ToControl {
    /// A message has come from a node's control plane.
    Message {
        /// The peer on whose connection it arrived.
        from: NodeId,
        /// One message.
        bytes: Vec<u8>,
    },
    /// A message surely did not reach a peer, or the connection to it is gone.
    Unreachable {
        /// The peer.
        peer: NodeId,
    },
    /// The outcome of a request to a peer.
    Observed {
        /// The peer.
        peer: NodeId,
        /// How the request ended.
        outcome: Outcome,
    },
    /// An admin request. [`crate::peers::core_inbox::CoreEvent::Operated`] carries the result.
    Operate {
        /// The core that gets the result.
        core: u16,
        /// The request and its token.
        operation: Operation,
    },
    /// This node has stored a new incarnation, and assigns dots under it.
    Incarnation(u16),
    /// A core reports a finding about this node's replica state. It repeats the report until a view has the node's
    /// decision.
    Report {
        /// The reporting core.
        core: u16,
        /// The report's sequence number.
        number: u64,
        /// The partition.
        partition: PartitionId,
        /// Fingerprint of the routes on which the finding is based.
        mark: Fingerprint,
        /// The core's finding about the partition.
        finding: Finding,
    },
    /// The node is shutting down, and must notify its peers.
    Leave,
    /// A change of users. [`crate::peers::core_inbox::CoreEvent::Operated`] carries the result.
    ChangeUsers {
        /// The core that gets the result.
        core: u16,
        /// The request and its token.
        change: UserChange,
    },
}

/// How a sender wakes the control plane.
#[derive(Debug)]
enum Bell {
    /// The control plane's thread sleeps on this eventfd.
    Descriptor(OwnedFd),
    /// The control plane's driver polls this flag.
    Flag(AtomicBool),
}

/// The sending end; every thread has its own.
#[derive(Debug, Clone)]
pub struct ControlSender {
    sender: SyncSender<ToControl>,
    bell: Arc<Bell>,
    status: Arc<ControlStatus>,
}

/// The receiving end.
#[derive(Debug)]
pub struct ControlInbox {
    receiver: Receiver<ToControl>,
    bell: Arc<Bell>,
    status: Arc<ControlStatus>,
}

/// Creates both ends. Fails if the process is out of file descriptors.
pub fn channel() -> io::Result<(ControlSender, ControlInbox)> {
    Ok(channel_with(Bell::Descriptor(eventfd(0, EventfdFlags::CLOEXEC | EventfdFlags::NONBLOCK)?)))
}

/// Both ends of a channel that makes no system calls, for the simulator.
#[doc(hidden)]
pub fn polled_channel() -> (ControlSender, ControlInbox) {
    channel_with(Bell::Flag(AtomicBool::new(false)))
}

fn channel_with(bell: Bell) -> (ControlSender, ControlInbox) {
    let bell = Arc::new(bell);
    let (sender, receiver) = sync_channel(INBOX_MAX);
    let status = Arc::new(ControlStatus::default());
    let control = ControlSender { sender, bell: Arc::clone(&bell), status: Arc::clone(&status) };
    (control, ControlInbox { receiver, bell, status })
}

impl ControlSender {
    /// Sends a message and wakes the control plane. Returns the message if the inbox is full or the control plane has
    /// exited.
    #[expect(clippy::result_large_err, reason = "the message moves into the channel at the same cost")]
    pub fn send(&self, what: ToControl) -> Result<(), ToControl> {
        match self.sender.try_send(what) {
            Ok(()) => {
                self.ring();
                Ok(())
            }
            Err(TrySendError::Full(what) | TrySendError::Disconnected(what)) => Err(what),
        }
    }

    /// The control plane's counters.
    pub fn counts(&self) -> ControlCounts {
        self.status.counts()
    }

    /// Wakes the control plane, also for work that is queued elsewhere.
    pub(crate) fn ring(&self) {
        match &*self.bell {
            // Fails only after 2^64 unread wakeups, which means that the thread is gone.
            Bell::Descriptor(descriptor) => _ = rustix::io::write(descriptor, &1_u64.to_ne_bytes()),
            Bell::Flag(flag) => flag.store(true, Ordering::Release),
        }
    }
}

impl ControlInbox {
    /// Where the control plane publishes its counters.
    pub(crate) fn status(&self) -> &ControlStatus {
        &self.status
    }

    /// The next message, without blocking.
    pub(crate) fn next(&self) -> Option<ToControl> {
        self.receiver.try_recv().ok()
    }

    /// The eventfd, which is readable after a wakeup.
    pub(crate) fn bell(&self) -> BorrowedFd<'_> {
        match &*self.bell {
            Bell::Descriptor(descriptor) => descriptor.as_fd(),
            Bell::Flag(_) => panic!("a thread cannot sleep on a polled channel"),
        }
    }

    /// Whether a [`polled_channel`] has a pending wakeup.
    pub(crate) fn is_rung(&self) -> bool {
        matches!(&*self.bell, Bell::Flag(flag) if flag.load(Ordering::Acquire))
    }

    /// Clears the wakeup. [`ControlInbox::next`] then finds every message that was sent before.
    pub(crate) fn still(&self) {
        match &*self.bell {
            Bell::Descriptor(descriptor) => _ = rustix::io::read(descriptor, &mut [0; 8]),
            Bell::Flag(flag) => flag.store(false, Ordering::Release),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_inbox_gives_back_what_it_was_told() {
        let (sender, inbox) = channel().unwrap();
        let mut told = 0;
        while sender.send(ToControl::Incarnation(told)).is_ok() {
            told += 1;
        }
        assert_eq!(usize::from(told), INBOX_MAX);
        assert!(matches!(sender.send(ToControl::Leave), Err(ToControl::Leave)));
        inbox.still();
        assert!(matches!(inbox.next(), Some(ToControl::Incarnation(0))));
        assert!(sender.send(ToControl::Leave).is_ok());
        drop(inbox);
        assert!(sender.send(ToControl::Leave).is_err());
    }
}
