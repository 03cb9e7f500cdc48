//! Prefetches many keys before the first of them is needed, so that their cache misses overlap.
//!
//! `clients::input` does that within one pipeline. This module does it across the connections of an event-loop
//! iteration, and for peer messages.
//!
//! Invariant: a wrong guess changes nothing but caches, and messages keep their order.

use annulus_cluster::base::ids::NodeId;
use annulus_cluster::data_plane::event::Event;
use annulus_cluster::data_plane::message::Unverified;
use annulus_engine::{Disk, Key, Need};
use smallvec::SmallVec;

use super::Shard;
use super::core::Core;
use super::execution::Execution;
use crate::node::slot;

/// Maximum number of keys that are prefetched together.
const KEYS_MAX: usize = 16;
/// Longer client input is a pipeline or a large value. A longer peer message costs more to copy than prefetching saves.
const SHORT_BYTES: usize = 512;

impl<D: Disk> Shard<D> {
    /// Prefetches the keys of the commands that an iteration has received, before any of them runs.
    pub fn warm_arrivals<'a>(&self, arrivals: impl Iterator<Item = &'a [u8]>) {
        let mut commands = arrivals.filter(|bytes| bytes.len() <= SHORT_BYTES).filter_map(likely_command);
        let own_key = |&(_, name): &(&[u8], &'a [u8])| {
            let partition = slot::partition(slot::of_key(name), self.core.map.partitions());
            is_own(&self.core, partition).then(|| self.execution.key(name, partition))
        };
        loop {
            let some: SmallVec<[(&[u8], &[u8]); KEYS_MAX]> = commands.by_ref().take(KEYS_MAX).collect();
            // A single command has no other cache miss to overlap with.
            if some.len() < 2 {
                return;
            }
            let keys: SmallVec<[Key<'_>; KEYS_MAX]> = some.iter().filter_map(own_key).collect();
            let are_all = |name: &[u8]| some.iter().all(|(command, _)| command.eq_ignore_ascii_case(name));
            let need = match (are_all(b"GET"), are_all(b"SET")) {
                (true, _) => Need::Read,
                (_, true) => Need::Overwrite,
                _ => Need::Write,
            };
            self.execution.prefetch(&self.core, need, || keys.iter());
        }
    }
}

fn is_own(core: &Core, partition: u16) -> bool {
    u32::from(partition) < core.map.partitions() && core.map.core_of(partition) == core.number
}

/// A command's name and the first argument behind it: the third and the fifth line of the request.
fn likely_command(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let mut lines = bytes.strip_prefix(b"*")?.split(|byte| *byte == b'\n');
    Some((lines.nth(2)?.strip_suffix(b"\r")?, lines.nth(1)?.strip_suffix(b"\r")?))
}

/// Short peer messages that have not been passed to the protocol yet.
#[derive(Default)]
pub(super) struct Gathered {
    bytes: Vec<u8>,
    /// The sender and the end offset of each message.
    ends: Vec<(NodeId, usize)>,
    keys: Vec<Key<'static>>,
    reads_values: bool,
    writes: bool,
    has_paxos: bool,
}

impl Gathered {
    /// Takes a message. It is passed to the protocol now, or by [`Gathered::tell`].
    pub(super) fn push<D: Disk>(&mut self, core: &Core, execution: &mut Execution<D>, from: NodeId, bytes: &[u8]) {
        if let Some(asked) = Unverified::new(bytes).likely_bundle() {
            self.tell(core, execution);
            let own = asked.filter(|(partition, _)| is_own(core, *partition));
            self.keys.extend(own.map(|(partition, hash)| Key { bytes: &[], partition, hash }));
            if self.keys.len() > 1 {
                execution.prefetch_for_digests(core, &self.keys);
            }
            self.keys.clear();
            return execution.tell(core, Event::Message { from, bytes });
        }
        if let Some(writes) = Unverified::new(bytes).likely_writes() {
            self.tell(core, execution);
            let mut are_all_accepts = true;
            for (partition, hash, is_accept) in writes.filter(|(partition, ..)| is_own(core, *partition)) {
                self.keys.push(Key { bytes: &[], partition, hash });
                self.has_paxos |= is_accept;
                are_all_accepts &= is_accept;
            }
            if are_all_accepts && self.keys.len() > 1 {
                execution.prefetch_for_accepts(&self.keys);
                self.keys.clear();
            }
            self.writes = true;
            self.tell(core, execution);
            return execution.tell(core, Event::Message { from, bytes });
        }
        let key = Unverified::new(bytes).likely_key().filter(|(partition, _)| is_own(core, *partition));
        if bytes.len() > SHORT_BYTES || key.is_none() && self.ends.is_empty() {
            self.tell(core, execution);
            return execution.tell(core, Event::Message { from, bytes });
        }
        self.bytes.extend_from_slice(bytes);
        self.ends.push((from, self.bytes.len()));
        self.reads_values |= Unverified::new(bytes).likely_reads_value();
        self.has_paxos |= Unverified::new(bytes).likely_paxos();
        self.writes |= key.is_some() && !Unverified::new(bytes).likely_asks_for_versions();
        self.keys.extend(key.map(|(partition, hash)| Key { bytes: &[], partition, hash }));
        if self.ends.len() == KEYS_MAX {
            self.tell(core, execution);
        }
    }

    /// Prefetches the keys of all buffered messages, then passes the messages to the protocol.
    pub(super) fn tell<D: Disk>(&mut self, core: &Core, execution: &mut Execution<D>) {
        if self.keys.len() > 1 {
            let need = match (self.reads_values, self.writes) {
                (true, _) => Need::Write,
                (false, true) => Need::Overwrite,
                (false, false) => Need::Versions,
            };
            execution.prefetch(core, need, || self.keys.iter());
            if self.has_paxos {
                execution.replication.prefetch_promises(self.keys.iter().map(|key| key.hash));
            }
        }
        let mut start = 0;
        for (from, end) in self.ends.drain(..) {
            execution.tell(core, Event::Message { from, bytes: &self.bytes[start..end] });
            start = end;
        }
        self.bytes.clear();
        self.keys.clear();
        self.reads_values = false;
        self.writes = false;
        self.has_paxos = false;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_is_guessed_only_where_all_of_it_has_come() {
        let request = b"*2\r\n$3\r\nGET\r\n$4\r\ncart\r\n";
        assert_eq!(likely_command(request), Some((&b"GET"[..], &b"cart"[..])));
        assert!((0..request.len() - 1).all(|cut| likely_command(&request[..cut]).is_none()));
        assert_eq!(likely_command(&request[1..]), None);
    }
}
