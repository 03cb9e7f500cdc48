//! The one-way messages of blocking pops and of WATCH, between the cores of a node and between nodes.
//!
//! ```text
//! kind u8 │ interest u8 │ core u16 │ client u64 │ for a group: its hash u64 │ the key's stored name      little-endian
//! ```

use annulus_object::Database;

use super::Routing;
use crate::commands::blocking;
use crate::node::slot;
use crate::shard::core::Core;
use crate::shard::execution::request::{ReplyTo, Request};
use crate::shard::execution::waiters::{Interest, Waiter};

/// The meaning of a signal. The numbers of `Watch` and `Changed` are on the wire.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::shard) enum SignalKind {
    /// To the key's core: the client begins to wait.
    Wait,
    /// To the key's core: the client's attempt has found nothing.
    StillWaits,
    /// To the key's core: the client waits no more.
    Leaves,
    /// To the client's core: try the key.
    Wake,
    /// To a replica: report the key's writes for a while.
    Watch,
    /// From that replica: the key has a value.
    Changed,
    /// To the key's core: a WATCH of the key follows.
    Retain,
    /// To the key's core: the transaction of that WATCH has ended.
    Release,
    /// To the client's core: an escalated script has published. In place of a client it has the token of the reply, and
    /// in place of a name a RESP array of the reply and the messages.
    Published,
}

/// A message about one key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::shard) struct Signal<'a> {
    pub(in crate::shard) kind: SignalKind,
    pub(in crate::shard) waiter: Waiter,
    pub(in crate::shard) name: &'a [u8],
}

impl<'a> Signal<'a> {
    /// A signal that concerns no blocked client.
    pub(in crate::shard) fn about(kind: SignalKind, name: &'a [u8]) -> Self {
        Self { kind, waiter: Waiter { core: 0, client: 0, interest: Interest::default() }, name }
    }

    pub(in crate::shard) fn encode(&self) -> Vec<u8> {
        let Waiter { core, client, interest } = self.waiter;
        let (tag, group): (u8, &[u8]) = match interest {
            Interest::List => (0, &[]),
            Interest::SortedSet => (1, &[]),
            Interest::Entries(_) => (2, &[]),
            Interest::Group(hash) => (3, &hash.to_le_bytes()),
        };
        [&[self.kind as u8, tag][..], &core.to_le_bytes(), &client.to_le_bytes(), group, self.name].concat()
    }

    pub(in crate::shard) fn decode(bytes: &'a [u8]) -> Option<Self> {
        use SignalKind::*;
        let (&[kind, tag, low, high], rest) = bytes.split_first_chunk()?;
        let (client, rest) = rest.split_first_chunk()?;
        let client = u64::from_le_bytes(*client);
        let (interest, name) = match tag {
            0 => (Interest::List, rest),
            1 => (Interest::SortedSet, rest),
            2 => (Interest::Entries(client), rest),
            _ => rest.split_first_chunk().map(|(hash, name)| (Interest::Group(u64::from_le_bytes(*hash)), name))?,
        };
        let waiter = Waiter { core: u16::from_le_bytes([low, high]), client, interest };
        Some(Self {
            kind: *[Wait, StillWaits, Leaves, Wake, Watch, Changed, Retain, Release, Published]
                .get(usize::from(kind))?,
            waiter,
            name,
        })
    }

    /// The partition of its key.
    pub(in crate::shard) fn partition(&self, core: &Core) -> u16 {
        slot::partition(slot::of_key(Database::split(self.name).1), core.map.partitions())
    }
}

impl Routing {
    /// Sends a signal within this node.
    pub(in crate::shard) fn signal(&mut self, core: &mut Core, signal: &Signal<'_>) {
        let to = match signal.kind {
            SignalKind::Wake | SignalKind::Published => signal.waiter.core,
            _ => core.map.core_of(signal.partition(core)),
        };
        let row = blocking::signal_row();
        self.run_on(core, to, &Request::internal(row, &[row.name.as_bytes(), &signal.encode()]), ReplyTo::Nobody);
    }
}
