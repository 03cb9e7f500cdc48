//! The wire and disk encoding of replica states.
//!
//! ```text
//! bytes  little endian
//!        a `Saying`: one node's states, or a delta of them
//!     6    node id
//!     8    epoch: the node's earlier states are void
//!     4    number of partitions, ascending; for each:
//!     2      partition
//!     1      0 none, 1 partial, 2 complete
//!     8      clock of the state; one tick after the epoch marks a replica that has lost data
//!
//!        all states that a node knows, for its own disk
//!     4    number of `Saying`s, which follow
//!     4    number of own partitions, ascending; for each:
//!     2      partition
//!     2      the incarnation in which the replica was last dropped or acquired
//!     1      number of complete serving replicas at the last evaluation; for each:
//!     6        node id
//! ```
//!
//! Invariant: a [`Saying`] is fully validated; the decoder accepts all that the encoder writes.

use annulus_object::Clock;

use super::{Holder, Known, Nodes, ReplicaStates, Said, State};
use crate::base::checked_bytes::{CheckedBytes, write_node};
use crate::base::ids::{NodeId, PartitionId};
use crate::base::limits::{CLOCK_LAST, COPIES_MAX, MEMBERS_MAX};

/// The bytes of one partition's entry.
const ENTRY_BYTES: usize = 2 + 1 + 8;

/// The encoded replica states are truncated or invalid.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("it is cut, or says something impossible of a partition")]
pub struct BadHoldings;

/// The unvalidated encoding of one node's replica states.
#[derive(Debug, Clone, Copy)]
pub struct UncheckedHoldings<'a>(pub &'a [u8]);

/// One node's declared replica states, or a delta of them.
#[derive(Debug, Clone, Copy)]
pub struct Saying<'a> {
    node: NodeId,
    epoch: Clock,
    newest: Clock,
    entries: &'a [u8],
}

impl<'a> Saying<'a> {
    /// The node that declared the states.
    #[must_use]
    pub fn node(&self) -> NodeId {
        self.node
    }

    pub(crate) fn epoch(&self) -> Clock {
        self.epoch
    }

    pub(super) fn newest(&self) -> Clock {
        self.newest
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (PartitionId, State, Clock)> + use<'a> {
        let mut bytes = CheckedBytes::new(self.entries);
        std::iter::from_fn(move || read_entry(&mut bytes))
    }
}

fn read_entry(bytes: &mut CheckedBytes<'_>) -> Option<(PartitionId, State, Clock)> {
    let partition = bytes.u16()?;
    let state = bytes.u8()?;
    let since = bytes.u64()?;
    let state = [State::None, State::Part, State::Whole].get(usize::from(state)).copied()?;
    Some((partition, state, read_clock(since)?))
}

fn read_clock(raw: u64) -> Option<Clock> {
    Clock::from_raw(raw).filter(|clock| *clock > Clock::ZERO && *clock <= CLOCK_LAST)
}

impl<'a> UncheckedHoldings<'a> {
    /// Validates all the bytes, for a cluster with this many `partitions`.
    pub fn check(self, partitions: u16) -> Result<Saying<'a>, BadHoldings> {
        let mut bytes = CheckedBytes::new(self.0);
        let saying = read_saying(&mut bytes, partitions).ok_or(BadHoldings)?;
        if bytes.rest().is_empty() { Ok(saying) } else { Err(BadHoldings) }
    }
}

fn read_saying<'a>(bytes: &mut CheckedBytes<'a>, partitions: u16) -> Option<Saying<'a>> {
    let node = bytes.node()?;
    let epoch = read_clock(bytes.u64()?)?;
    let count = usize::try_from(bytes.u32()?).ok()?;
    let entries = bytes.take(count.checked_mul(ENTRY_BYTES)?)?;
    let mut rest = CheckedBytes::new(entries);
    let mut last = None;
    let mut newest = epoch;
    for _ in 0..count {
        let (partition, _, since) = read_entry(&mut rest)?;
        if last.replace(partition) >= Some(partition) || partition >= partitions || since <= epoch {
            return None;
        }
        newest = newest.max(since);
    }
    Some(Saying { node, epoch, newest, entries })
}

impl ReplicaStates {
    /// Appends a node's states, as a delta for a peer that knows them up to `newest` in `epoch`. Returns false if none
    /// are known here.
    pub fn write_saying(&self, node: NodeId, (epoch, newest): (Clock, Clock), out: &mut Vec<u8>) -> bool {
        let Some(said) = self.said.get(&node) else { return false };
        let from = if said.epoch == epoch { newest } else { Clock::ZERO };
        write_node(node, out);
        out.extend_from_slice(&said.epoch.raw().to_le_bytes());
        let head = out.len();
        out.extend_from_slice(&[0; 4]);
        for (partition, known) in self.all().zip(&self.partitions) {
            let new = known.holders.iter().find(|holder| holder.node == node && holder.since > from);
            if let Some(Holder { state, since, .. }) = new {
                out.extend_from_slice(&partition.to_le_bytes());
                out.push(*state as u8);
                out.extend_from_slice(&since.raw().to_le_bytes());
            }
        }
        let count = u32::try_from((out.len() - head - 4) / ENTRY_BYTES).expect("at most 2^14 partitions");
        out[head..head + 4].copy_from_slice(&count.to_le_bytes());
        true
    }

    /// Appends all known states, for the disk.
    pub fn encode(&self, out: &mut Vec<u8>) {
        let count = |count: usize| u32::try_from(count).expect("nodes and partitions are few").to_le_bytes();
        out.extend_from_slice(&count(self.said.len()));
        for node in self.said.keys() {
            assert!(self.write_saying(*node, (Clock::ZERO, Clock::ZERO), out), "it has said something");
        }
        let is_own = |known: &Known| known.lost_by > 0 || known.holders.iter().any(|holder| holder.node == self.own);
        let own = || self.all().zip(&self.partitions).filter(|(_, known)| is_own(known));
        out.extend_from_slice(&count(own().count()));
        for (partition, known) in own() {
            out.extend_from_slice(&partition.to_le_bytes());
            out.extend_from_slice(&known.lost_by.to_le_bytes());
            out.push(u8::try_from(known.counted.len()).expect("few nodes count"));
            known.counted.iter().for_each(|node| write_node(*node, out));
        }
    }

    /// Decodes the output of [`ReplicaStates::encode`] on this node.
    pub fn decode(own: NodeId, partitions: u16, wanted: u8, bytes: &[u8]) -> Result<Self, BadHoldings> {
        let mut holdings = Self::new(own, partitions, wanted);
        let mut bytes = CheckedBytes::new(bytes);
        holdings.read(&mut bytes, partitions).ok_or(BadHoldings)?;
        if bytes.rest().is_empty() { Ok(holdings) } else { Err(BadHoldings) }
    }

    fn read(&mut self, bytes: &mut CheckedBytes<'_>, partitions: u16) -> Option<()> {
        let sayings = usize::try_from(bytes.u32()?).ok().filter(|sayings| *sayings <= MEMBERS_MAX)?;
        for _ in 0..sayings {
            let saying = read_saying(bytes, partitions)?;
            let node = saying.node;
            let epoch = saying.epoch;
            if self.said.insert(node, Said { epoch, newest: epoch, digest: 0 }).is_some() {
                return None;
            }
            for (partition, state, since) in saying.iter() {
                self.put(partition, Holder { node, state, since });
            }
        }
        let mut last = None;
        for _ in 0..bytes.u32()? {
            let partition = bytes.u16()?;
            let lost_by = bytes.u16()?;
            let count = usize::from(bytes.u8()?);
            if last.replace(partition) >= Some(partition) || partition >= partitions || count > COPIES_MAX {
                return None;
            }
            let known = &mut self.partitions[usize::from(partition)];
            known.lost_by = lost_by;
            known.counted = (0..count).map(|_| bytes.node()).collect::<Option<Nodes>>()?;
        }
        Some(())
    }

    /// The largest clock of all known states.
    #[must_use]
    pub fn newest(&self) -> Clock {
        self.said.values().map(|said| said.newest).fold(Clock::ZERO, Clock::max)
    }
}
