//! Keyspaces: a policy for the keys of one database that begin with a prefix. They give each use its own quorums and
//! conflict rule, as Dynamo's services configure their instances (DeCandia et al. 2007, section 6).
//!
//! A policy never decides where a key is stored, so nodes may disagree about it for a while. The longest matching
//! prefix applies, and inherits nothing from shorter ones.

use std::fmt;

use crate::Database;

/// The most keyspaces that an operator can create. Concurrent requests at different nodes may exceed it.
pub const KEYSPACES_MAX: usize = 64;
/// The longest prefix.
pub const PREFIX_BYTES_MAX: usize = 64;

/// A keyspace's database and prefix. A prefix sorts before its extensions.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct KeyspaceName {
    database: Database,
    /// Padded with zeros.
    bytes: [u8; PREFIX_BYTES_MAX],
    length: u8,
}

impl KeyspaceName {
    /// `None` if the prefix is longer than [`PREFIX_BYTES_MAX`].
    #[must_use]
    pub fn new(database: Database, prefix: &[u8]) -> Option<Self> {
        let mut bytes = [0; PREFIX_BYTES_MAX];
        bytes.get_mut(..prefix.len())?.copy_from_slice(prefix);
        Some(Self { database, bytes, length: u8::try_from(prefix.len()).ok()? })
    }

    /// The database.
    #[must_use]
    pub fn database(&self) -> Database {
        self.database
    }

    /// The prefix, which may be empty.
    #[must_use]
    pub fn prefix(&self) -> &[u8] {
        &self.bytes[..usize::from(self.length)]
    }
}

/// The quoted and escaped prefix, and the database unless it is 0.
impl fmt::Display for KeyspaceName {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "\"{}\"", self.prefix().escape_ascii())?;
        match self.database.number() {
            0 => Ok(()),
            number => write!(formatter, " in database {number}"),
        }
    }
}

impl fmt::Debug for KeyspaceName {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, formatter)
    }
}

/// A quorum size, which may follow the replication factor.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Replicas {
    /// So many.
    Count(u8),
    /// More than half of N.
    Majority,
    /// N.
    All,
}

impl Replicas {
    /// The number for a key with `copies` replicas.
    #[must_use]
    pub fn of(self, copies: u8) -> u8 {
        match self {
            Self::Count(count) => count.min(copies),
            Self::Majority => copies / 2 + 1,
            Self::All => copies,
        }
    }
}

/// The fate of concurrent writes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Conflicts {
    /// All stay, until a write that has seen them replaces them.
    Siblings,
    /// The last writer wins: see [`crate::lww`].
    Lww,
    /// As `Siblings`, but hashes and sets are written without a majority too, and merge: see [`crate::value::or_map`].
    Merge,
}

/// Whether a keyspace has an ordered index beside the hash index.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Index {
    /// While range queries use it.
    Auto,
    /// Never.
    Hash,
    /// Always.
    Ordered,
}

/// The rules for a key. `None` leaves a value to the node's settings.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Policy {
    /// The read quorum, at least 1.
    pub r: Option<Replicas>,
    /// The write quorum, at least 1.
    pub w: Option<Replicas>,
    /// How many of the R must be replicas rather than fallback nodes.
    pub pr: Option<Replicas>,
    /// How many of the W must be replicas rather than fallback nodes.
    pub pw: Option<Replicas>,
    /// How many of the W must have the write on stable storage.
    pub dw: Option<Replicas>,
    /// Whether R and W shrink to the nodes that are reachable.
    pub serves_cut_off: Option<bool>,
    /// `durability interval`: a write with DW = 0 is acknowledged before its commit.
    pub acks_early: bool,
    /// The conflict rule.
    pub conflicts: Conflicts,
    /// The index.
    pub index: Index,
    /// The time to live of a value that is created without one, in milliseconds; 0 for none.
    pub ttl_ms: u64,
}

impl Policy {
    /// The policy of a key outside all keyspaces.
    pub const DEFAULT: Self = Self {
        r: None,
        w: None,
        pr: None,
        pw: None,
        dw: None,
        serves_cut_off: None,
        acks_early: false,
        conflicts: Conflicts::Siblings,
        index: Index::Auto,
        ttl_ms: 0,
    };

    /// Whether the last writer wins.
    #[inline]
    #[must_use]
    pub fn is_lww(&self) -> bool {
        self.conflicts == Conflicts::Lww
    }

    /// The expiry of a value that is created at `now_ms` without one; 0 for never.
    #[inline]
    #[must_use]
    pub fn default_expiry_ms(&self, now_ms: u64) -> u64 {
        if self.ttl_ms == 0 { 0 } else { now_ms.saturating_add(self.ttl_ms) }
    }
}

/// The fields of a keyspace beside its [`Policy`], which is released and cannot grow. A new field belongs here.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct KeyspaceOptions {
    /// `cut-off-after`: the silence of a peer after which `when-cut-off serve` goes on without it.
    cut_off_ms: u16,
    compresses: bool,
}

/// The name of [`KeyspaceOptions`] where only `cut-off-after` matters.
pub use KeyspaceOptions as CutOffAfter;

impl KeyspaceOptions {
    /// The shortest `cut-off-after`: a peer is not suspected earlier.
    pub const MIN: Self = Self { cut_off_ms: 125, ..Self::DEFAULT };
    /// The default. It has the longest `cut-off-after`: a link that is silent for so long ends, and its peer is down.
    pub const DEFAULT: Self = Self { cut_off_ms: 1000, compresses: false };

    /// The default with another `cut-off-after`; `None` outside these bounds.
    #[must_use]
    pub fn from_ms(ms: u64) -> Option<Self> {
        let cut_off_ms =
            u16::try_from(ms).ok().filter(|ms| (Self::MIN.as_ms()..=Self::DEFAULT.as_ms()).contains(ms))?;
        Some(Self { cut_off_ms, ..Self::DEFAULT })
    }

    /// `cut-off-after` in milliseconds.
    #[must_use]
    pub const fn as_ms(self) -> u16 {
        self.cut_off_ms
    }

    /// `cut-off-after` in microseconds.
    #[must_use]
    pub const fn as_us(self) -> u64 {
        self.cut_off_ms as u64 * 1000
    }

    /// Whether `cut-off-after` is not the default.
    #[must_use]
    pub const fn has_cut_off_after(self) -> bool {
        self.cut_off_ms != Self::DEFAULT.cut_off_ms
    }

    /// Whether new strings and pages are [compressed](crate::value::compression).
    #[must_use]
    pub const fn compresses(self) -> bool {
        self.compresses
    }

    /// These options with or without compression.
    #[must_use]
    pub const fn with_compression(self, compresses: bool) -> Self {
        Self { compresses, ..self }
    }
}

/// A name and its policy.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Keyspace {
    /// The database and prefix.
    pub name: KeyspaceName,
    /// The policy.
    pub policy: Policy,
}

/// A node of the trie of prefixes.
#[derive(Clone, PartialEq, Eq)]
struct TrieNode {
    /// The node for each next byte; 0 for none.
    children: [u16; 256],
    /// The keyspace with the longest prefix that ends here or above.
    keyspace: Option<u16>,
}

/// An immutable table of keyspaces. A lookup costs one load for each byte of the key that some prefix shares.
#[derive(Clone, PartialEq, Eq)]
pub struct Keyspaces {
    /// Ascending by name.
    list: Vec<Keyspace>,
    /// One for each keyspace of the list.
    options: Vec<KeyspaceOptions>,
    /// The trie. Its first nodes are the roots, by database. Empty without keyspaces.
    nodes: Vec<TrieNode>,
    /// The policy of all other keys.
    rest: Policy,
}

/// The table without keyspaces.
pub static NO_KEYSPACES: Keyspaces =
    Keyspaces { list: Vec::new(), options: Vec::new(), nodes: Vec::new(), rest: Policy::DEFAULT };

impl Default for Keyspaces {
    fn default() -> Self {
        NO_KEYSPACES.clone()
    }
}

impl fmt::Debug for Keyspaces {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_list().entries(self.entries()).finish()
    }
}

impl Keyspaces {
    /// The table of at most a thousand keyspaces with distinct names (asserted).
    #[must_use]
    pub fn new(keyspaces: impl IntoIterator<Item = Keyspace>) -> Self {
        let mut list: Vec<Keyspace> = keyspaces.into_iter().collect();
        list.sort_unstable_by_key(|keyspace| keyspace.name);
        assert!(list.is_sorted_by(|one, next| one.name < next.name), "a name has one policy");
        let leaf = |keyspace| TrieNode { children: [0; 256], keyspace };
        let mut nodes = vec![leaf(None); if list.is_empty() { 0 } else { Database::COUNT }];
        // A prefix comes before its extensions, so a new node inherits the final keyspace of its parent.
        for (number, keyspace) in (0..).zip(&list) {
            let mut at = usize::from(keyspace.name.database.number());
            for byte in keyspace.name.prefix().iter().copied().map(usize::from) {
                if nodes[at].children[byte] == 0 {
                    nodes[at].children[byte] = u16::try_from(nodes.len()).expect("keyspaces are bounded");
                    nodes.push(leaf(nodes[at].keyspace));
                }
                at = usize::from(nodes[at].children[byte]);
            }
            nodes[at].keyspace = Some(number);
        }
        Self { options: vec![KeyspaceOptions::DEFAULT; list.len()], list, nodes, rest: Policy::DEFAULT }
    }

    /// This table with other options for one of its keyspaces (asserted).
    #[must_use]
    pub fn with_cut_off_after(mut self, name: KeyspaceName, after: KeyspaceOptions) -> Self {
        let index = self.list.binary_search_by_key(&name, |keyspace| keyspace.name).expect("the keyspace exists");
        self.options[index] = after;
        self
    }

    /// The options, among them `cut-off-after`, for a result of [`Keyspaces::find`].
    #[must_use]
    pub fn cut_off_after(&self, index: Option<usize>) -> KeyspaceOptions {
        index.map_or(KeyspaceOptions::DEFAULT, |index| self.options[index])
    }

    /// The keyspaces, each with its options.
    pub fn entries(&self) -> impl Iterator<Item = (&Keyspace, KeyspaceOptions)> {
        self.list.iter().zip(self.options.iter().copied())
    }

    /// This table with last-writer-wins for every key, as a cache needs it.
    #[must_use]
    pub fn with_lww_everywhere(mut self) -> Self {
        let policies = self.list.iter_mut().map(|keyspace| &mut keyspace.policy).chain([&mut self.rest]);
        policies.for_each(|policy| policy.conflicts = Conflicts::Lww);
        self
    }

    /// Whether every key has [`Policy::DEFAULT`], and none is in a keyspace.
    #[inline]
    #[must_use]
    pub fn is_default(&self) -> bool {
        self.list.is_empty() && !self.rest.is_lww()
    }

    /// The keyspaces, ascending by name.
    #[must_use]
    pub fn list(&self) -> &[Keyspace] {
        &self.list
    }

    /// The index in [`Keyspaces::list`] of the keyspace of a user's key.
    #[inline]
    #[must_use]
    pub fn find_in(&self, database: Database, key: &[u8]) -> Option<usize> {
        let mut node = self.nodes.get(usize::from(database.number()))?;
        for byte in key {
            match node.children[usize::from(*byte)] {
                0 => break,
                child => node = &self.nodes[usize::from(child)],
            }
        }
        node.keyspace.map(usize::from)
    }

    /// The same for a stored name. An internal name is in no keyspace.
    #[inline]
    #[must_use]
    pub fn find(&self, stored_name: &[u8]) -> Option<usize> {
        let (database, key) = Database::split_user_key(stored_name).filter(|_| !self.list.is_empty())?;
        self.find_in(database, key)
    }

    /// The policy for a result of [`Keyspaces::find`].
    #[inline]
    #[must_use]
    pub fn policy_at(&self, index: Option<usize>) -> &Policy {
        index.map_or(&self.rest, |index| &self.list[index].policy)
    }

    /// The policy of a stored name.
    #[inline]
    #[must_use]
    pub fn policy(&self, stored_name: &[u8]) -> &Policy {
        self.policy_at(self.find(stored_name))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn table(names: impl IntoIterator<Item = (u8, Vec<u8>)>) -> Keyspaces {
        let name = |(database, prefix): (u8, Vec<u8>)| KeyspaceName::new(Database::new(database).unwrap(), &prefix);
        Keyspaces::new(names.into_iter().map(|of| Keyspace { name: name(of).unwrap(), policy: Policy::DEFAULT }))
    }

    proptest! {
        #[test]
        fn the_longest_prefix_of_the_key_s_database_applies(
            names in prop::collection::btree_set((0..2u8, prop::collection::vec(0..3u8, 0..4)), 0..12),
            database in 0..3u8,
            key in prop::collection::vec(0..3u8, 0..6),
        ) {
            let matching = names.iter().filter(|(of, prefix)| *of == database && key.starts_with(prefix));
            let expected = matching.map(|(_, prefix)| prefix.as_slice()).max_by_key(|prefix| prefix.len());
            let table = table(names.iter().rev().cloned());
            let found = table.find(&Database::new(database).unwrap().name(&key));
            prop_assert_eq!(found.map(|index| table.list()[index].name.prefix()), expected);
        }
    }

    #[test]
    fn an_internal_name_is_in_no_keyspace() {
        let table = table([(0, Vec::new())]);
        let mut name = Database::new(1).unwrap().name(b"page");
        name[Database::NAME_BYTES - 1] = 16;
        assert_eq!(table.find(&name), None);
        assert_eq!(table.find(&Database::ZERO.name(&name)), Some(0), "a client's key with the same bytes");
    }
}
