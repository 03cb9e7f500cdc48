//! What cores tell the control plane, and how it is woken.
//!
//! Invariant: the inbox is bounded, and nobody waits for it: who finds it full gets back what was to be told.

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
use crate::node::telemetry::control_counts::{ControlCounts, ControlStatus};

/// What waits for the control plane at most.
const INBOX_MAX: usize = 4096;

/// One thing that the control plane is told.
#[derive(Debug)]
pub enum ToControl {
    /// A message has come from a node's control plane.
    Message {
        /// Of whom the connection is.
        from: NodeId,
        /// One message.
        bytes: Vec<u8>,
    },
    /// A message surely did not reach a peer, or the connection to it is gone.
    Unreachable {
        /// The peer.
        peer: NodeId,
    },
    /// What became of something that was asked of a peer.
    Observed {
        /// The peer.
        peer: NodeId,
        /// What became of it.
        outcome: Outcome,
    },
    /// An operator wants something; [`crate::peers::core_inbox::CoreEvent::Operated`] answers.
    Operate {
        /// The core that is told what became of it.
        core: u16,
        /// What is wanted.
        operation: Operation,
    },
    /// This node stamps under a new incarnation, which is stored.
    Incarnation(u16),
    /// A core has found out what this node may say to hold; repeated until a view has the node's decision.
    Report {
        /// Which core.
        core: u16,
        /// Its report's number.
        number: u64,
        /// The partition.
        partition: PartitionId,
        /// By which routes.
        mark: Fingerprint,
        /// What.
        finding: Finding,
    },
    /// The node ends: the others are to be told.
    Leave,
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

/// Both ends. Errors: the process has no descriptor left.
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
    /// Tells the control plane something and wakes it; gives it back when the inbox is full, or the control plane has ended.
    pub fn send(&self, what: ToControl) -> Result<(), ToControl> {
        match self.sender.try_send(what) {
            Ok(()) => {
                self.ring();
                Ok(())
            }
            Err(TrySendError::Full(what) | TrySendError::Disconnected(what)) => Err(what),
        }
    }

    /// What the control plane has counted.
    pub fn counts(&self) -> ControlCounts {
        self.status.counts()
    }

    /// Wakes it, which finds something elsewhere.
    pub(crate) fn ring(&self) {
        match &*self.bell {
            // It fails only when it was rung 2^64 times and never heard: the thread has gone.
            Bell::Descriptor(descriptor) => _ = rustix::io::write(descriptor, &1_u64.to_ne_bytes()),
            Bell::Flag(flag) => flag.store(true, Ordering::Release),
        }
    }
}

impl ControlInbox {
    /// Where counts are shown.
    pub(crate) fn status(&self) -> &ControlStatus {
        &self.status
    }

    /// What comes next.
    pub(crate) fn next(&self) -> Option<ToControl> {
        self.receiver.try_recv().ok()
    }

    /// Readable when it was rung.
    pub(crate) fn bell(&self) -> BorrowedFd<'_> {
        match &*self.bell {
            Bell::Descriptor(descriptor) => descriptor.as_fd(),
            Bell::Flag(_) => panic!("a thread cannot sleep on a polled channel"),
        }
    }

    /// Whether a [`polled_channel`] was rung.
    pub(crate) fn is_rung(&self) -> bool {
        matches!(&*self.bell, Bell::Flag(flag) if flag.load(Ordering::Acquire))
    }

    /// Lets it be rung anew. What was told before is found by [`ControlInbox::next`] after this.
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
