//! The history of all writes: each write's causal context, time interval and outcome.
//!
//! Invariant: a key's identifiers are unique, so a value that is read identifies the write that produced it.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::str::FromStr;

/// The end of a write that may still take effect.
pub(crate) const NEVER: u64 = u64::MAX;

/// The carts of all runs share one keyspace.
pub(crate) const CART_PREFIX: &str = "torture:cart:";

/// A promise that is tried.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, clap::ValueEnum)]
pub(crate) enum Kind {
    /// Riak's set test: read all siblings, add an element to their union, write it with the context
    Set,
    /// Writes that have seen nothing, and now and then one that replaces all siblings
    Siblings,
    /// SET and GET of values that are written once
    Register,
    /// DEL and DYN.DEL, and values that come after
    Delete,
    /// HSET, HINCRBY and HLEN; creates the keyspace torture:cart: with `preset cart`
    Cart,
    /// RPUSH and LPOP of jobs
    Queue,
    /// ZADD and ZPOPMIN on large sorted sets
    SortedSet,
    /// XADD and XREVRANGE
    Stream,
}

impl Kind {
    /// All kinds.
    pub(crate) const ALL: [Self; 8] = [
        Self::Set,
        Self::Siblings,
        Self::Register,
        Self::Delete,
        Self::Cart,
        Self::Queue,
        Self::SortedSet,
        Self::Stream,
    ];
    /// The kinds that run unless others are named.
    pub(crate) const DEFAULT: [Self; 4] = [Self::Set, Self::Siblings, Self::Register, Self::Delete];

    /// The name in reports and keys.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Set => "set",
            Self::Siblings => "siblings",
            Self::Register => "register",
            Self::Delete => "delete",
            Self::Cart => "cart",
            Self::Queue => "queue",
            Self::SortedSet => "sorted-set",
            Self::Stream => "stream",
        }
    }
}

/// One key. Only a key's final state is checked, so the next generation replaces it after a few writes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Key {
    /// The workload that uses it.
    pub kind: Kind,
    /// Index among the keys in use at one time.
    pub slot: u32,
    /// How many keys had this slot before.
    pub generation: u32,
}

impl Key {
    /// Its name in the store; `run` keeps runs apart.
    pub(crate) fn name(self, run: &str) -> Vec<u8> {
        let Self { kind, slot, generation } = self;
        match kind {
            Kind::Cart => format!("{CART_PREFIX}{run}:{slot}:{generation}").into_bytes(),
            _ => format!("torture:{run}:{}:{slot}:{generation}", kind.name()).into_bytes(),
        }
    }
}

/// Identifies a write by its client and number.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Id {
    /// The client's number.
    pub client: u32,
    /// Counts the client's writes, from 1.
    pub number: u32,
}

impl fmt::Display for Id {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}.{}", self.client, self.number)
    }
}

impl FromStr for Id {
    type Err = std::num::ParseIntError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let (client, number) = text.split_once('.').unwrap_or((text, ""));
        Ok(Self { client: client.parse()?, number: number.parse()? })
    }
}

/// A sibling as read: the identifiers in it, or bytes that no client wrote.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Sibling {
    /// The identifiers, in stored order.
    Ids(Vec<Id>),
    /// A truncated, corrupted or foreign value.
    Foreign(Vec<u8>),
}

impl Sibling {
    /// Reads a value of `key`.
    pub(crate) fn read(key: Key, value: &[u8]) -> Self {
        let foreign = || Self::Foreign(value[..value.len().min(80)].to_vec());
        let Ok(text) = str::from_utf8(value) else { return foreign() };
        let Some(ids) = text.strip_prefix(&prefix(key)) else { return foreign() };
        let ids: Result<Vec<Id>, _> = ids.split_whitespace().map(str::parse).collect();
        ids.map_or_else(|_| foreign(), Self::Ids)
    }

    /// The identifiers; none in foreign bytes.
    pub(crate) fn ids(&self) -> &[Id] {
        match self {
            Self::Ids(ids) => ids,
            Self::Foreign(_) => &[],
        }
    }
}

/// Encodes a value that holds `ids`. It names its key, so that a misplaced value is detected.
pub(crate) fn value<'a>(key: Key, ids: impl IntoIterator<Item = &'a Id>) -> Vec<u8> {
    let mut text = prefix(key);
    ids.into_iter().for_each(|id| text.push_str(&format!(" {id}")));
    text.into_bytes()
}

fn prefix(key: Key) -> String {
    format!("{}/{}/{}:", key.kind.name(), key.slot, key.generation)
}

/// How a write ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Outcome {
    /// The store acknowledged it.
    Acknowledged,
    /// The store reported that it had no effect.
    Refused,
    /// The outcome is unknown: there was no reply, or an indeterminate error.
    InDoubt,
}

/// One write or delete of one key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Write {
    /// The identifier written; `None` for a delete.
    pub id: Option<Id>,
    /// The writes that it must supersede: those in its context, or the previous write on the same connection.
    pub seen: Vec<Id>,
    /// It has no context, so besides `seen` it may supersede any version that its coordinator held.
    pub is_blind: bool,
    /// Its connection's id, unique within the run.
    pub connection: u64,
    /// Send time, in nanoseconds since the run began.
    pub began_ns: u64,
    /// When its answer came; [`NEVER`] for a write in doubt.
    pub ended_ns: u64,
    /// How it ended.
    pub outcome: Outcome,
}

/// Every write by key.
#[derive(Debug, Default)]
pub(crate) struct History {
    writes: BTreeMap<Key, Vec<Write>>,
}

impl History {
    /// Adds a write.
    pub(crate) fn push(&mut self, key: Key, write: Write) {
        assert_eq!(write.ended_ns == NEVER, write.outcome == Outcome::InDoubt, "only a doubt has no end");
        self.writes.entry(key).or_default().push(write);
    }

    /// Merges another client's history.
    pub(crate) fn absorb(&mut self, other: Self) {
        for (key, writes) in other.writes {
            self.writes.entry(key).or_default().extend(writes);
        }
    }

    /// Every key that was written, or may have been.
    pub(crate) fn keys(&self) -> impl Iterator<Item = Key> {
        self.writes.keys().copied()
    }

    /// The writes of a key. Each client's writes are in order.
    pub(crate) fn of(&self, key: Key) -> &[Write] {
        self.writes.get(&key).map_or(&[], Vec::as_slice)
    }
}

/// Identifiers in several siblings, each once.
pub(crate) fn union(siblings: &[Sibling]) -> BTreeSet<Id> {
    siblings.iter().flat_map(Sibling::ids).copied().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_name_their_key_and_their_writes() {
        let key = Key { kind: Kind::Set, slot: 3, generation: 1 };
        let ids = [Id { client: 1, number: 2 }, Id { client: 0, number: 77 }];
        let bytes = value(key, &ids);
        assert_eq!(bytes, b"set/3/1: 1.2 0.77");
        assert_eq!(Sibling::read(key, &bytes), Sibling::Ids(ids.to_vec()));
        assert_eq!(Sibling::read(key, &value(key, &[])), Sibling::Ids(Vec::new()));
        let other = Key { generation: 2, ..key };
        for (key, bytes) in
            [(other, &bytes[..]), (key, b"set/3/1: 1.x"), (key, b"set/3/1: 12"), (key, b"\xff"), (key, b"")]
        {
            assert!(matches!(Sibling::read(key, bytes), Sibling::Foreign(_)), "{}", bytes.escape_ascii());
        }
    }
}
