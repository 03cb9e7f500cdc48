//! The table of a core's requests in flight in the replication protocol.

mod answers;

use annulus_cluster::base::ids::ClientToken;
use annulus_cluster::base::mutation::{Mutation, mutated};
use annulus_engine::Key;
use annulus_net::resp::Protocol;
use annulus_object::keyspace::Policy;
use annulus_object::{KeyMap, Write};

use super::deferred::is_cart;
use super::own_writes::OwnWrite;
use super::owned_key::OwnedKey;
use super::paxos::{LoneWrite, Round};
use super::protocol_requests::quorum;
use super::removals::{OverwrittenKey, RemovedKey};
use super::request::{Parked, ReplyBytes, ReplyTo, Target};
use super::transaction::TransactionRequest;
use super::trees::RecordOperation;
use super::window::{AdmissionWindow, RequestClass};
use crate::commands::consistency::{ClientOptions, Consistency};
use crate::commands::table::Row;
use crate::limits;
use crate::node::shared::event_queue::Events;
use crate::shard::core::Core;
use crate::shard::slab::Slab;

/// The command that waits for a quorum read.
pub(super) enum Reader {
    /// GET needs no copy of its arguments.
    Get { row: &'static Row, protocol: Protocol, with_context: bool },
    /// With its number among the core's reads.
    Command(Box<Parked>, u64),
    /// It keeps its key only for client tracking.
    DynGet(Option<Box<Parked>>),
}

/// The read of a cart, which is repeated after a repair.
pub(super) struct CartRead {
    reader: Reader,
    key: OwnedKey,
    options: ClientOptions,
    policy: Policy,
    repairs: u8,
}

impl CartRead {
    pub(super) fn new(target: Target<'_>, reader: Reader, repairs: u8) -> Box<Self> {
        Box::new(Self {
            reader,
            key: OwnedKey::of(&target.key),
            options: target.options,
            policy: *target.policy,
            repairs,
        })
    }
}

/// A blind write and its reply.
pub(super) struct BlindWrite {
    command: Parked,
    reply: ReplyBytes,
    events: Events,
}

impl BlindWrite {
    #[inline(always)]
    pub(super) fn new(command: Parked, reply: &[u8], events: Events) -> Box<Self> {
        Box::new(Self { command, reply: ReplyBytes::from_slice(reply), events })
    }
}

/// The purpose of a request to the protocol.
pub(super) enum Purpose {
    Read(Reader, Option<OwnWrite>),
    CartRead(Box<CartRead>),
    Write(Box<BlindWrite>),
    /// DYN.PUT or DYN.DEL, which reply with the key's context.
    VersionedWrite(Events),
    /// The round is filled in after the request was passed to the protocol, because the request borrows from it.
    Round(Option<Box<Round>>),
    /// The conditional accept of a command that needs no round.
    LoneWrite(LoneWrite),
    /// A page or an anchor. It is filled in like a round.
    Record(Option<Box<RecordOperation>>),
    /// A read of a watched key that is absent.
    Reread,
    /// A read of a key that this replica has expired or evicted.
    Removal(Box<RemovedKey>),
    /// A read of a key whose value may have expired, before a blind write replaces that.
    Overwritten(Box<OverwrittenKey>),
    Transaction(TransactionRequest),
}

/// A request in flight in the protocol.
pub(super) struct Operation {
    to: ReplyTo,
    client: u64,
    consistency: Consistency,
    partition: u16,
    hash: u128,
    written: WriteFacts,
    pub(super) purpose: Purpose,
    class: RequestClass,
    began_us: u64,
    is_reserved: bool,
    is_lww: bool,
    is_cart: bool,
    /// It counts in [`Operations::standalone_writes`].
    is_standalone_write: bool,
}

impl Operation {
    /// Its key, which has this name, and the options of another read of it.
    pub(super) fn key_and_options(&self, name: &[u8]) -> (OwnedKey, ClientOptions) {
        let key = OwnedKey::of(&Key { bytes: name, partition: self.partition, hash: self.hash });
        (key, ClientOptions { consistency: self.consistency, ..ClientOptions::internal() })
    }
}

/// A key's writes in flight, on a standalone node.
#[derive(Debug, Default)]
struct KeyWrites {
    count: usize,
    /// A transaction's lock waits for their end.
    is_awaited: bool,
}

/// The facts of a write that are needed after its value was sent.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct WriteFacts {
    value_bytes: usize,
    /// When the key stops having this value, in Unix milliseconds: 0 for never, and 1 for a delete.
    absent_from_ms: u64,
}

impl WriteFacts {
    pub(super) fn of(write: &Write<'_>) -> Self {
        let absent_from_ms = if write.value.is_some() { write.expires_at_ms } else { OwnWrite::DELETED };
        Self { value_bytes: write.value_bytes(), absent_from_ms }
    }

    /// Those of a round's read, for commands of so many bytes. The write follows without asking for room, so the read takes
    /// that room, and as much again for the commands. One round leaves most of it to others, because it may wait for a lease.
    pub(super) fn expected(command_bytes: usize) -> Self {
        let value_bytes = (2 * command_bytes).min(limits::REPLICATED_VALUE_BYTES_MAX / 4);
        Self { value_bytes, absent_from_ms: 0 }
    }
}

/// One core's requests in flight in the protocol.
#[derive(Default)]
pub(super) struct Operations {
    all: Slab<Operation>,
    /// Bytes of the values that they write.
    value_bytes: usize,
    pub(super) window: AdmissionWindow,
    /// The requests that are in the reserve, which is outside the window.
    reserved: usize,
    /// The requests for pages, anchors and transactions, which have limits of their own.
    records: usize,
    /// Requests that begin now go into the reserve.
    pub(super) uses_reserve: bool,
    /// Counts the reads of [`Reader::Command`].
    command_reads: u64,
    /// The protocol stores these writes past any lock, possibly after a disk read.
    standalone_writes: KeyMap<KeyWrites>,
}

impl Operations {
    #[inline]
    pub(super) fn adjust_window(&mut self, now_us: u64, waiting_commands: usize) {
        self.window.on_waiting(waiting_commands);
        self.window.maybe_adjust(now_us, self.in_window());
    }

    #[inline]
    pub(super) fn count_command_read(&mut self) -> u64 {
        self.command_reads += 1;
        self.command_reads
    }

    #[inline]
    fn in_window(&self) -> usize {
        self.all.len() - self.reserved - self.records
    }

    /// Whether `count` more requests may begin.
    #[inline]
    pub(super) fn has_room_for(&self, count: usize) -> bool {
        let (used, size) = if self.uses_reserve {
            (self.reserved, limits::RESERVED_COMMANDS_MAX)
        } else {
            (self.in_window(), self.window.size())
        };
        used + count <= size && self.value_bytes < limits::REPLICATED_VALUE_BYTES_MAX
    }

    #[inline(always)]
    pub(super) fn insert(
        &mut self,
        core: &Core,
        target: Target<'_>,
        to: ReplyTo,
        written: WriteFacts,
        purpose: Purpose,
    ) -> ClientToken {
        self.value_bytes += written.value_bytes;
        let client = target.options.client;
        let Key { partition, hash, .. } = target.key;
        let quorum = || quorum(core, target.options, target.policy);
        let class = match &purpose {
            Purpose::Read(..) | Purpose::CartRead(_) if quorum().r == 1 => RequestClass::ReadOne,
            Purpose::Read(..)
            | Purpose::CartRead(_)
            | Purpose::Reread
            | Purpose::Removal(_)
            | Purpose::Overwritten(_) => RequestClass::Read,
            Purpose::Write(_) | Purpose::VersionedWrite(_) if quorum().w == 1 => RequestClass::WriteOne,
            Purpose::Write(_) | Purpose::VersionedWrite(_) => RequestClass::Write,
            Purpose::Round(_) | Purpose::LoneWrite(_) | Purpose::Record(_) | Purpose::Transaction(_) => {
                RequestClass::Round
            }
        };
        let is_standalone_write =
            matches!(purpose, Purpose::Write(_) | Purpose::VersionedWrite(_)) && core.cluster.is_standalone();
        if is_standalone_write {
            self.standalone_writes.entry(hash).or_default().count += 1;
        }
        let is_reserved = self.uses_reserve;
        self.reserved += usize::from(is_reserved);
        self.window.on_begun(self.all.len() + 1 - self.reserved - self.records);
        let began_us = core.now_us();
        let is_lww = target.policy.is_lww();
        let is_cart = is_cart(core, target.policy);
        let consistency = target.options.consistency;
        let operation = Operation {
            to,
            client,
            consistency,
            partition,
            hash,
            written,
            purpose,
            class,
            began_us,
            is_reserved,
            is_lww,
            is_cart,
            is_standalone_write,
        };
        ClientToken(self.all.insert(operation).into())
    }

    /// Begins the read or the write of a round, for its first command. [`Operations::keep_round`] follows.
    #[inline(always)]
    pub(super) fn begin_round(&mut self, core: &Core, first: Target<'_>, written: WriteFacts) -> ClientToken {
        self.insert(core, first, ReplyTo::Nobody, written, Purpose::Round(None))
    }

    pub(super) fn keep_round(&mut self, token: ClientToken, round: Round) {
        self.all.get_mut(number_of(token)).purpose = Purpose::Round(Some(Box::new(round)));
    }

    /// Begins a request for a page, an anchor or a transaction, outside the admission window.
    pub(super) fn begin_internal(&mut self, core: &Core, key: &Key<'_>, purpose: Purpose) -> ClientToken {
        assert!(
            matches!(purpose, Purpose::Record(_) | Purpose::Transaction(_)),
            "only these are counted when they end"
        );
        self.records += 1;
        let operation = Operation {
            to: ReplyTo::Nobody,
            client: 0,
            consistency: Consistency::default(),
            partition: key.partition,
            hash: key.hash,
            written: WriteFacts::default(),
            purpose,
            class: RequestClass::Round,
            began_us: core.now_us(),
            is_reserved: false,
            is_lww: false,
            is_cart: false,
            is_standalone_write: false,
        };
        ClientToken(self.all.insert(operation).into())
    }

    pub(super) fn keep_record(&mut self, token: ClientToken, record: RecordOperation) {
        self.all.get_mut(number_of(token)).purpose = Purpose::Record(Some(Box::new(record)));
    }

    /// The quorum reads of commands: where each replies, and when it began.
    pub(super) fn reads(&self) -> impl Iterator<Item = (ReplyTo, u64)> {
        let reads = self.all.values().filter(|operation| matches!(operation.purpose, Purpose::Read(..)));
        reads.map(|read| (read.to, read.began_us))
    }

    pub(super) fn get_mut(&mut self, token: ClientToken) -> &mut Operation {
        self.all.get_mut(number_of(token))
    }

    #[inline(always)]
    pub(super) fn remove(&mut self, token: ClientToken) -> Operation {
        let operation = self.all.remove(number_of(token));
        self.reserved -= usize::from(operation.is_reserved);
        self.records -= usize::from(matches!(operation.purpose, Purpose::Record(_) | Purpose::Transaction(_)));
        self.value_bytes -= operation.written.value_bytes;
        operation
    }

    /// Counts the end of a standalone node's write. Returns whether a lock has waited for it, and may now copy the key.
    pub(super) fn end_standalone_write(&mut self, hash: u128) -> bool {
        let writes = self.standalone_writes.get_mut(&hash).expect("the write was counted");
        writes.count -= 1;
        writes.count == 0 && self.standalone_writes.remove(&hash).is_some_and(|writes| writes.is_awaited)
    }

    /// Whether the protocol may still store a write of a standalone node's key. A lock must not copy that key yet.
    pub(super) fn is_writing(&self, hash: u128) -> bool {
        self.standalone_writes.contains_key(&hash) && !mutated(Mutation::LockIgnoresVersionedWrite)
    }

    /// Notes that a lock waits for the end of a key's writes.
    pub(super) fn await_writes(&mut self, hash: u128) {
        self.standalone_writes.get_mut(&hash).expect("the key is being written").is_awaited = true;
    }

    /// Whether a lock waits for a key's writes, so that no further one may begin.
    pub(super) fn are_writes_awaited(&self, hash: u128) -> bool {
        self.standalone_writes.get(&hash).is_some_and(|writes| writes.is_awaited)
    }
}

fn number_of(token: ClientToken) -> u32 {
    u32::try_from(token.0).expect("a token is the number of an operation")
}
