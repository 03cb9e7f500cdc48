//! The ground truth: every operation, every write that was assigned a dot, the writes that each had seen, and the nodes
//! that have it.
//!
//! Nodes track causality with dotted version vectors; the model keeps explicit causal histories. For each write it
//! keeps two sets of earlier writes of the key: those it *must* have seen (given to its client, or held by its
//! coordinator), and those it *may* have seen. A state of a key is correct if it has superseded every write that a live
//! write must have seen, and only writes that one may have seen. Deletes are writes.
//!
//! The model is white-box where exactness requires it: it learns of a write when the coordinator first stores it,
//! together with that core's versions of the key just before.
//!
//! Invariant: a write's `may` is transitively closed, and `must` is a subset of `may`.

mod copies;
mod learn;

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use annulus_cluster::data_plane::effect::Failure;
use annulus_cluster::data_plane::event::Quorum;
use annulus_object::{Clock, Context, Dot, Object};

use crate::bits::Bits;
use crate::clock::{Instant, MILLISECOND, START_UNIX_MS};
use crate::store::HINT_AGE_MS;

pub use copies::Copies;
pub use learn::Storing;

/// Tombstones are kept at least this long after their write or their dot's time, whichever is earlier.
const FORGOTTEN_AFTER: Instant = HINT_AGE_MS * MILLISECOND / 2;

/// The id of a client operation, in order of invocation.
pub type OpId = u32;
/// A key of the run.
pub type KeyIndex = u32;
/// The index of a write of a key, in order of dot assignment.
pub type WriteIndex = u32;

/// A causal history: the writes of a key that a client or write has seen.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Seen {
    /// The writes that it has certainly seen.
    pub must: Bits,
    /// The writes that it may have seen.
    pub may: Bits,
}

/// The type of an operation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// Reads.
    Get,
    /// Writes a value.
    Put,
    /// Deletes.
    Delete,
}

/// How an operation ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outcome {
    /// Still in flight.
    Open,
    /// Acknowledged.
    Written(WriteIndex),
    /// Read.
    Found,
    /// Refused, or with an unknown outcome.
    Failed(Failure),
    /// The connection broke, or the client timed out.
    Unknown,
}

/// An operation of a client.
#[derive(Debug, Clone)]
pub struct Op {
    /// The issuing client.
    pub client: usize,
    /// The key.
    pub key: KeyIndex,
    /// Get, put or delete.
    pub kind: Kind,
    /// The value to write, unique in the run.
    pub value: Vec<u8>,
    /// When that expires, in Unix milliseconds; 0 is never.
    pub expires_at_ms: u64,
    /// The causal history of its context; `None` for a blind write.
    pub context: Option<Rc<Seen>>,
    /// The connection's last write of the key.
    pub own_last: Option<WriteIndex>,
    /// Whether that write had no siblings.
    pub own_is_alone: bool,
    /// Whether it may be executed more than once.
    pub is_repeatable: bool,
    /// The requested quorum.
    pub quorum: Quorum,
    /// When it began.
    pub invoked: Instant,
    /// Its deadline, once it has reached its node.
    pub due: Option<Instant>,
    /// The node that it was sent to.
    pub node: usize,
    /// How it ended.
    pub outcome: Outcome,
    /// The number of replies received.
    pub answers: u32,
    /// The resulting writes: one, if it was executed once.
    pub writes: Vec<WriteIndex>,
}

/// When a write was acknowledged, and for which quorum.
#[derive(Debug, Clone, Copy)]
pub struct Acknowledged {
    /// When the coordinator acknowledged it.
    pub at: Instant,
    /// The quorum that the client requested.
    pub quorum: Quorum,
}

/// A state that treated a write as superseded although none of its live writes had seen it.
#[derive(Debug, Clone)]
pub struct Unjust {
    /// The node that held the state.
    pub node: usize,
    /// The time of the observation.
    pub at: Instant,
    /// The writes that were live there.
    pub live: Vec<WriteIndex>,
}

/// A write that was assigned a dot.
#[derive(Debug, Clone)]
pub struct Write {
    /// The dot that identifies it.
    pub dot: Dot,
    /// Its operation; `None` for a delete that could stem from several operations.
    pub op: Option<OpId>,
    /// Whether it deletes.
    pub is_tombstone: bool,
    /// When its value expires, in Unix milliseconds; 0 is never.
    pub expires_at_ms: u64,
    /// The coordinator that assigned the dot.
    pub node: usize,
    /// When the dot was assigned.
    pub at: Instant,
    /// Its causal history.
    pub seen: Seen,
    /// The write itself and all that it has transitively superseded: see [`Model::replaced_by`].
    pub past: Bits,
    /// Whether and when it was acknowledged.
    pub acknowledged: Option<Acknowledged>,
    /// The first state that wrongly treated it as superseded.
    pub unjust: Option<Unjust>,
    /// The nodes that have it on stable storage.
    pub copies: Copies,
}

/// A key of the run.
#[derive(Debug, Default)]
pub struct KeyModel {
    /// Its bytes.
    pub bytes: Vec<u8>,
    /// Its partition.
    pub partition: u16,
    /// Its keyed hash.
    pub hash: u128,
    /// All writes that were assigned a dot.
    pub writes: Vec<Write>,
    by_dot: BTreeMap<Dot, WriteIndex>,
    deletes: Vec<OpId>,
}

impl KeyModel {
    /// The write of a dot.
    #[must_use]
    pub fn find(&self, dot: Dot) -> Option<WriteIndex> {
        self.by_dot.get(&dot).copied()
    }

    /// The write at an index.
    #[must_use]
    pub fn write(&self, index: WriteIndex) -> &Write {
        &self.writes[index as usize]
    }

    /// How many writes there are.
    #[must_use]
    pub fn count(&self) -> u32 {
        u32::try_from(self.writes.len()).expect("a run has fewer writes")
    }

    /// All writes, with their indexes.
    pub fn all(&self) -> impl Iterator<Item = (WriteIndex, &Write)> {
        (0..).zip(&self.writes)
    }

    /// The writes that a context covers.
    #[must_use]
    pub fn covered(&self, context: &Context) -> Bits {
        self.all().filter(|(_, write)| context.covers(write.dot)).map(|(index, _)| index).collect()
    }

    /// The union of `writes` and their causal histories.
    #[must_use]
    pub fn closure(&self, writes: impl IntoIterator<Item = WriteIndex>) -> Seen {
        let mut seen = Seen::default();
        for index in writes {
            let write = self.write(index);
            seen.must.add(&write.seen.must);
            seen.may.add(&write.seen.may);
            seen.must.insert(index);
            seen.may.insert(index);
        }
        seen
    }

    /// These writes and all that they have transitively superseded.
    #[must_use]
    pub fn past(&self, writes: impl IntoIterator<Item = WriteIndex>) -> Bits {
        let mut past = Bits::default();
        // Newest first: a later write's past usually includes the earlier writes and their pasts.
        for index in writes.into_iter().collect::<Vec<_>>().into_iter().rev() {
            if !past.has(index) {
                past.add(&self.write(index).past);
            }
        }
        past
    }

    /// The known writes among dots.
    pub fn known<'a>(&'a self, dots: impl IntoIterator<Item = Dot> + 'a) -> impl Iterator<Item = WriteIndex> + 'a {
        dots.into_iter().filter_map(|dot| self.find(dot))
    }
}

/// The ground truth of a run.
#[derive(Debug, Default)]
pub struct Model {
    /// Virtual time.
    pub now: Instant,
    /// Values expire in this run, and versions are purged.
    pub expires: bool,
    /// All writes of this run use CASPaxos.
    pub claims: bool,
    /// No wall clock jumps or drifts in this run: deadlines hold to the millisecond.
    pub clocks_are_right: bool,
    /// Membership changes in this run.
    pub are_members_moving: bool,
    /// The intervals in which some node did not know of a dead member's removal. That member may restart without
    /// knowing it either, so quorums that count it need not intersect those that do not.
    pub removals: Vec<(Instant, Instant)>,
    /// A FLUSHALL has deleted everything up to here.
    pub dead: Clock,
    /// Each FLUSHALL's time of acknowledgement, and the clock up to which it deleted.
    pub flushed: Vec<(Instant, Clock)>,
    ops: Vec<Op>,
    keys: Vec<KeyModel>,
    by_hash: BTreeMap<u128, KeyIndex>,
    /// The key of each dot, by partition. No two keys of a partition share a dot.
    by_partition: BTreeMap<(u16, Dot), KeyIndex>,
    /// Every assigned dot, with the node and core that assigned it.
    stamps: BTreeSet<(usize, u16, Dot)>,
    /// The ballots that cores have got with piggybacked prepares.
    prepared: BTreeSet<(usize, u16, Clock)>,
}

impl Model {
    /// Adds a key.
    pub fn add_key(&mut self, bytes: Vec<u8>, partition: u16, hash: u128) -> KeyIndex {
        let index = KeyIndex::try_from(self.keys.len()).expect("a run has fewer keys");
        let before = self.by_hash.insert(hash, index);
        assert_eq!(before, None, "keys have different hashes");
        self.keys.push(KeyModel { bytes, partition, hash, ..KeyModel::default() });
        index
    }

    /// Records the invocation of an operation. A put's value must begin with the operation's id.
    pub fn invoke(&mut self, op: Op) -> OpId {
        let id = self.next_op();
        if op.kind == Kind::Put {
            assert_eq!(op_of_value(&op.value), Some(id), "a value names its operation");
        }
        if op.kind == Kind::Delete {
            self.keys[op.key as usize].deletes.push(id);
        }
        self.ops.push(op);
        id
    }

    /// The id of the next operation.
    #[must_use]
    pub fn next_op(&self) -> OpId {
        OpId::try_from(self.ops.len()).expect("a run has fewer operations")
    }

    /// An operation.
    #[must_use]
    pub fn op(&self, id: OpId) -> &Op {
        &self.ops[id as usize]
    }

    /// An operation, to be changed.
    pub fn op_mut(&mut self, id: OpId) -> &mut Op {
        &mut self.ops[id as usize]
    }

    /// All operations.
    #[must_use]
    pub fn ops(&self) -> &[Op] {
        &self.ops
    }

    /// A key.
    #[must_use]
    pub fn key(&self, index: KeyIndex) -> &KeyModel {
        &self.keys[index as usize]
    }

    /// The keys of a partition.
    #[must_use]
    pub fn keys_of(&self, partition: u16) -> Vec<KeyIndex> {
        (0..).zip(&self.keys).filter(|(_, key)| key.partition == partition).map(|(index, _)| index).collect()
    }

    /// All keys.
    #[must_use]
    pub fn keys(&self) -> &[KeyModel] {
        &self.keys
    }

    /// The key with a hash.
    #[must_use]
    pub fn key_of(&self, hash: u128) -> Option<KeyIndex> {
        self.by_hash.get(&hash).copied()
    }

    /// The key that a dot of a partition belongs to.
    #[must_use]
    pub fn key_of_dot(&self, partition: u16, dot: Dot) -> Option<KeyIndex> {
        self.by_partition.get(&(partition, dot)).copied()
    }

    /// Whether a write shows no value and may be purged: it is a tombstone, has expired, or was deleted by FLUSHALL.
    /// Its predecessors must still not reappear: see [`crate::checkers::acknowledged::check_back`].
    #[must_use]
    pub fn is_over(&self, key: KeyIndex, write: WriteIndex) -> bool {
        let write = self.key(key).write(write);
        self.expires && (write.is_tombstone || self.has_expired(write.expires_at_ms) || write.dot.clock <= self.dead)
    }

    /// Whether a write may be gone without a trace: a successor shows no value, and is old enough that all replicas may
    /// have seen it.
    #[must_use]
    pub fn is_forgotten(&self, key: KeyIndex, write: WriteIndex) -> bool {
        let is_settled = |(index, new): &(WriteIndex, &Write)| {
            let is_stored =
                new.acknowledged.is_some() || new.copies.any() | new.copies.wiped | new.copies.given_up != 0;
            // The GC horizon goes by the dot, which a slow clock dates earlier than the write.
            let dated_at = new.dot.clock.unix_ms().saturating_sub(START_UNIX_MS) * MILLISECOND;
            is_stored && new.at.min(dated_at) + FORGOTTEN_AFTER <= self.now && self.is_over(key, *index)
        };
        // Only a later write can supersede it, and writes are numbered as they are first seen.
        let mut later = (write..).zip(&self.key(key).writes[write as usize..]);
        self.expires && later.any(|new| new.1.past.has(write) && is_settled(&new))
    }

    /// Whether an expiry time in Unix milliseconds has passed; 0 is never.
    #[must_use]
    pub fn has_expired(&self, expires_at_ms: u64) -> bool {
        (1..=START_UNIX_MS + self.now / MILLISECOND).contains(&expires_at_ms)
    }

    pub(crate) fn write_mut(&mut self, key: KeyIndex, write: WriteIndex) -> &mut Write {
        &mut self.keys[key as usize].writes[write as usize]
    }

    /// The causal history of a client that has read this object.
    #[must_use]
    pub fn seen_in(&self, key: KeyIndex, object: &Object) -> Seen {
        let key = self.key(key);
        key.closure(key.known(object.siblings().iter().map(|sibling| sibling.dot)))
    }

    /// The versions of an object and all that they have transitively superseded.
    ///
    /// A write supersedes the writes that it must have seen, plus those that its first object's context covered and
    /// that it may have seen. The second set is needed where the model cannot determine the first, as for a plain
    /// delete that learned of versions from replicas that it need not have waited for. This masks no lost write: the
    /// context is that of the write's own object as it left the coordinator, with no other sibling that could have
    /// superseded them instead. Wherever that object arrived it hid those writes, and hiding a write that it cannot
    /// have seen is itself a violation (`checkers::causality`).
    #[must_use]
    pub fn replaced_by(&self, key: KeyIndex, object: &Object) -> Bits {
        self.key(key).past(self.seen_in(key, object).must.iter())
    }

    /// The writes that a state of a key covers: those in its context, and those that its versions have superseded. Once
    /// all replicas have purged the latter, no context covers them any more.
    #[must_use]
    pub fn covered_by(&self, key: KeyIndex, context: &Context, dots: impl IntoIterator<Item = Dot>) -> Bits {
        let known = self.key(key);
        let mut covered = known.covered(context);
        if self.expires {
            covered.add(&known.past(known.known(dots)));
        }
        covered
    }

    /// The causal history of a client that received the context resulting from its own write.
    #[must_use]
    pub fn seen_after(&self, op: OpId, (write, is_alone): (WriteIndex, bool), context: &Context) -> Seen {
        let op = self.op(op);
        if !is_alone {
            // The client gets back the context that it sent, because it has not read its write's siblings.
            return op.context.as_deref().cloned().unwrap_or_default();
        }
        let key = self.key(op.key);
        let mut seen = key.closure([write]);
        seen.may.add(&key.closure(key.covered(context).iter()).may);
        seen
    }

    /// A write's name in traces: the id of its operation.
    #[must_use]
    pub fn name(&self, key: KeyIndex, write: WriteIndex) -> String {
        let write = self.key(key).write(write);
        let deletes = if write.is_tombstone { " (deletes)" } else { "" };
        match write.op {
            Some(op) => format!("#{op}{deletes}"),
            None => format!("{:?}{deletes}", write.dot),
        }
    }

    /// The names of several writes in traces.
    #[must_use]
    pub fn names(&self, key: KeyIndex, writes: impl IntoIterator<Item = WriteIndex>) -> String {
        let names: Vec<String> = writes.into_iter().map(|write| self.name(key, write)).collect();
        if names.is_empty() { "nothing".to_owned() } else { names.join(", ") }
    }

    /// A key's name in traces.
    #[must_use]
    pub fn key_name(&self, key: KeyIndex) -> String {
        String::from_utf8_lossy(&self.key(key).bytes).into_owned()
    }
}

/// A delete has no value, so its otherwise unused expiry time identifies it: this base plus the operation's id.
const DELETE_EXPIRES_MS: u64 = 1 << 41;

/// The expiry time that identifies a delete.
#[must_use]
pub fn expiry_of_delete(op: OpId) -> u64 {
    DELETE_EXPIRES_MS + u64::from(op)
}

/// The operation that a delete's expiry time identifies.
#[must_use]
pub fn op_of_delete(expires_at_ms: u64) -> Option<OpId> {
    OpId::try_from(expires_at_ms.checked_sub(DELETE_EXPIRES_MS)?).ok()
}

/// The operation that a value identifies.
#[must_use]
pub fn op_of_value(value: &[u8]) -> Option<OpId> {
    value.first_chunk::<4>().map(|bytes| OpId::from_le_bytes(*bytes))
}

#[cfg(test)]
pub(crate) mod tests;
