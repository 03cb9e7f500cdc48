//! The messages between a coordinator and the other cores of its node. A core also sends them to itself.
//!
//! Invariant: the messages from one core to another arrive in order, and none is lost or waits for capacity.

use std::collections::VecDeque;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;

use annulus_cluster::base::ids::ClientToken;
use annulus_cluster::paxos::Contention;
use annulus_cluster::transaction::decision::{Decision, Outcome};
use annulus_object::value::transaction::BatchId;

use super::local_commit::LocalMessage;
use super::locks::{LockReply, LockRequest, PrepareRequest, Vote};
use super::{TransactionEvent, Transactions};
use crate::commands::paged::OpenTree;
use crate::commands::transaction::{Finding, Refusal, Transaction};
use crate::node::shared::tracking::ClientRef;
use crate::shard::execution::owned_key::OwnedKey;
use crate::shard::execution::trees::Duplication;

/// An attempt of a batch, within its node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::shard::execution) struct BatchRef {
    pub(super) core: u16,
    pub(super) number: u64,
}

/// A `number` is that of an attempt on the receiving core, which may have ended it. A `hash` is that of a key.
#[rustfmt::skip]
pub(super) enum Message {
    Submit { transaction: Arc<Transaction>, origin: u16, ticket: u64 },
    Resume { client: u64 },
    Event(Box<TransactionEvent>),
    Found { number: u64, finding: Result<Arc<Finding>, Vec<u8>> },
    Lock(Box<LockRequest>),
    Locked(Box<LockReply>),
    Contended { number: u64, hash: u128, contention: Contention },
    /// If the tree needs a checkpoint, the key is released for that, and `Locked` follows in place of `Fetched`.
    Fetch { hash: u128, tree: Box<OpenTree>, memory: super::BatchMemory },
    Fetched { number: u64, hash: u128, tree: Box<OpenTree>, refusal: Option<Refusal> },
    /// To the core of the source, and to that of the destination. They take turns until `Duplicated`.
    ReadPages(Box<Duplication>),
    WritePages(Box<Duplication>),
    Duplicated { number: u64, duplication: Box<Duplication> },
    Unlock { hash: u128, tree: Option<Box<OpenTree>> },
    /// Precedes the commit of a key that clients have used under CLIENT TRACKING.
    Track { hash: u128, readers: Vec<ClientRef>, is_written: bool, noloop_writer: Option<u64> },
    Local(Box<LocalMessage>),
    Prepare { hash: u128, request: Box<PrepareRequest> },
    /// A validation that `is_final` ends the lock of a key without an intent.
    Validate { hash: u128, is_final: bool },
    Voted { number: u64, hash: u128, vote: Vote },
    /// The result of the batch's round on its commit record; `None` if no write was sent.
    Decided { number: u64, decision: Option<Decision> },
    Finish { id: BatchId, hash: u128, decision: Decision, is_large: bool },
    Clean { key: Box<OwnedKey>, batch: BatchRef },
    Cleaned { number: u64, is_clean: bool },
    /// To the core of the batch's commit record, which learns the outcome as `Resolved`, and answers with `Inquired`.
    Inquire { id: BatchId, origin: u16 },
    Resolved { id: BatchId, outcome: Option<Outcome> },
    Inquired { id: BatchId, outcome: Option<Outcome> },
    /// The round that repeats a plain read has ended.
    Reread { token: ClientToken, is_chosen: bool },
}

// Each key of a batch takes six messages, and larger ones would be copied by a call.
const _: () = assert!(size_of::<Message>() <= 80);

/// A message for another core. The released `Mesh`, which carries it, is unwind safe.
pub(in crate::shard) struct Envelope(AssertUnwindSafe<Message>);

pub(super) struct Mailbox {
    core: u16,
    own: VecDeque<Message>,
    outgoing: Vec<(u16, Envelope)>,
}

impl Mailbox {
    pub(super) fn new(core: u16) -> Self {
        Self { core, own: VecDeque::new(), outgoing: Vec::new() }
    }

    pub(super) fn send(&mut self, to: u16, message: Message) {
        if to == self.core {
            self.own.push_back(message)
        } else {
            self.outgoing.push((to, Envelope(AssertUnwindSafe(message))))
        }
    }

    pub(super) fn send_to_self(&mut self, message: Message) {
        self.own.push_back(message);
    }

    pub(super) fn next_own(&mut self) -> Option<Message> {
        self.own.pop_front()
    }

    #[inline]
    pub(super) fn has_messages(&self) -> bool {
        !self.own.is_empty() || !self.outgoing.is_empty()
    }
}

impl Transactions {
    pub(in crate::shard) fn receive(&mut self, Envelope(AssertUnwindSafe(message)): Envelope) {
        self.mailbox.own.push_back(message);
    }

    /// Takes the messages for other cores.
    pub(in crate::shard) fn drain_outgoing(&mut self) -> impl Iterator<Item = (u16, Envelope)> {
        self.mailbox.outgoing.drain(..)
    }
}
