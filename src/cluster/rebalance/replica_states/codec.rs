//! What nodes say to hold as bytes, for peers and for the disk.
//!
//! ```text
//! bytes  little endian
//!        a saying: what one node has said, or what is new of it
//!     6    node
//!     8    when it began to speak: what it said before that is void
//!     4    partitions that follow, ascending; of each:
//!     2      partition
//!     1      0 nothing, 1 part, 2 whole
//!     8      since when
//!
//!        all that a node knows, for its own disk
//!     4    sayings, which follow
//!     4    own partitions that follow, ascending; of each:
//!     2      partition
//!     2      the incarnation under which its copy was given up last
//!     1      nodes that counted when that was looked at last, which follow
//!     6      each
//! ```
//!
//! Invariant: a [`Saying`] was checked to its end; what is written here is read here.

use annulus_object::Clock;

use super::{Holder, Known, Nodes, ReplicaStates, Said, State};
use crate::base::checked_bytes::{CheckedBytes, write_node};
use crate::base::ids::{NodeId, PartitionId};
use crate::base::limits::{CLOCK_LAST, COPIES_MAX, MEMBERS_MAX};

/// Bytes of one partition of a saying.
const ENTRY_BYTES: usize = 2 + 1 + 8;

/// Cut, or no encoder writes it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("it is cut, or says something impossible of a partition")]
pub struct BadHoldings;

/// Bytes that somebody says are a saying.
#[derive(Debug, Clone, Copy)]
pub struct UncheckedHoldings<'a>(pub &'a [u8]);

/// What one node says to hold, or what is new of it.
#[derive(Debug, Clone, Copy)]
pub struct Saying<'a> {
    node: NodeId,
    epoch: Clock,
    newest: Clock,
    entries: &'a [u8],
}

impl<'a> Saying<'a> {
    /// Whose word it is.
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
    let (partition, state, since) = (bytes.u16()?, bytes.u8()?, bytes.u64()?);
    let state = [State::None, State::Part, State::Whole].get(usize::from(state)).copied()?;
    Some((partition, state, read_clock(since)?))
}

fn read_clock(raw: u64) -> Option<Clock> {
    Clock::from_raw(raw).filter(|clock| *clock > Clock::ZERO && *clock <= CLOCK_LAST)
}

impl<'a> UncheckedHoldings<'a> {
    /// The saying of a node of a cluster with so many partitions, if it is one to its end.
    pub fn check(self, partitions: u16) -> Result<Saying<'a>, BadHoldings> {
        let mut bytes = CheckedBytes::new(self.0);
        let saying = read_saying(&mut bytes, partitions).ok_or(BadHoldings)?;
        if bytes.rest().is_empty() { Ok(saying) } else { Err(BadHoldings) }
    }
}

fn read_saying<'a>(bytes: &mut CheckedBytes<'a>, partitions: u16) -> Option<Saying<'a>> {
    let (node, epoch) = (bytes.node()?, read_clock(bytes.u64()?)?);
    let count = usize::try_from(bytes.u32()?).ok()?;
    let entries = bytes.take(count.checked_mul(ENTRY_BYTES)?)?;
    let (mut rest, mut last, mut newest) = (CheckedBytes::new(entries), None, epoch);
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
    /// Appends what a node has said, for one that knows what it said up to `newest` of what it began at `epoch`. False where
    /// nothing is known of it.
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

    /// Appends all that is known.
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

    /// What [`ReplicaStates::encode`] wrote at this node.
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
            let (node, epoch) = (saying.node, saying.epoch);
            if self.said.insert(node, Said { epoch, newest: epoch, digest: 0 }).is_some() {
                return None;
            }
            for (partition, state, since) in saying.iter() {
                self.put(partition, Holder { node, state, since });
            }
        }
        let mut last = None;
        for _ in 0..bytes.u32()? {
            let (partition, lost_by, count) = (bytes.u16()?, bytes.u16()?, usize::from(bytes.u8()?));
            if last.replace(partition) >= Some(partition) || partition >= partitions || count > COPIES_MAX {
                return None;
            }
            let known = &mut self.partitions[usize::from(partition)];
            known.lost_by = lost_by;
            known.counted = (0..count).map(|_| bytes.node()).collect::<Option<Nodes>>()?;
        }
        Some(())
    }

    /// Above everything that was said.
    #[must_use]
    pub fn newest(&self) -> Clock {
        self.said.values().map(|said| said.newest).fold(Clock::ZERO, Clock::max)
    }
}
