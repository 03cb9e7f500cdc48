//! Decides which new strings and pages a core compresses. `annulus_object::value::compression` has their format.
//!
//! The node that runs a write's handler compresses its string, once. A command that reads the string decompresses it:
//! see [`super::draft::string_of`].
//!
//! Invariant: every reader takes both forms, so the choice changes only the sizes that a node reports.

use std::sync::Arc;

use annulus_object::keyspace::Keyspaces;
use annulus_object::value::{self, compression};

/// After this many strings in a row that did not shrink, a keyspace tries only some.
const FAILURES_MAX: u8 = 8;
/// It then tries one in this many.
const TRY_EVERY: u8 = 32;
/// A reply that is longer than its record by this much shows a compressed string.
const UNRESERVED_EXPANSION_BYTES: usize = 1024;

/// How a collection's pages are stored.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Effort {
    #[default]
    Plain,
    IfSmaller,
    /// For the simulator, whose values are too short to shrink.
    Always,
}

impl Effort {
    /// The compressed form of a stored string or page, if it is to be used.
    pub(crate) fn apply(self, stored: &[u8]) -> Option<Vec<u8>> {
        match self {
            Self::Plain => None,
            Self::IfSmaller => compression::compress_if_smaller(stored),
            Self::Always => compression::compress(stored),
        }
    }
}

/// A core's state of compression.
#[derive(Debug, Clone, Default)]
pub(crate) struct Compression {
    /// `None` while nothing is compressed.
    keyspaces: Option<Arc<Keyspaces>>,
    /// For each keyspace, its strings since the last one that has shrunk.
    failures: Vec<u8>,
    /// Every string and page is compressed as soon as all members can read that.
    pub(crate) is_forced: bool,
    /// A read has met a compressed string without its key's name at hand. Such strings outlast their policy.
    has_met_expansion: bool,
    /// The bytes of the strings that it has been offered, and of their stored forms.
    pub(crate) plain_bytes: u64,
    pub(crate) stored_bytes: u64,
}

impl Compression {
    /// Follows the cluster's keyspaces. `is_supported`: every member reads compressed values.
    pub(crate) fn configure(&mut self, keyspaces: &Arc<Keyspaces>, is_supported: bool) {
        let is_wanted = self.is_forced || keyspaces.entries().any(|(_, options)| options.compresses());
        self.keyspaces = (is_wanted && is_supported).then(|| Arc::clone(keyspaces));
        self.failures = vec![0; if self.is_on() { keyspaces.list().len() } else { 0 }];
    }

    /// Whether any key's values are compressed.
    #[inline]
    pub(crate) fn is_on(&self) -> bool {
        self.keyspaces.is_some()
    }

    /// The index of a stored name's keyspace, if that compresses.
    fn keyspace_of(&self, name: &[u8]) -> Option<usize> {
        let keyspaces = self.keyspaces.as_ref()?;
        keyspaces.find(name).filter(|index| keyspaces.cut_off_after(Some(*index)).compresses())
    }

    /// The treatment of the pages of the collection with this stored name.
    pub(crate) fn effort(&self, name: &[u8]) -> Effort {
        if self.is_forced && self.is_on() {
            Effort::Always
        } else if self.keyspace_of(name).is_some() {
            Effort::IfSmaller
        } else {
            Effort::Plain
        }
    }

    /// Whether a key's value may be much longer than its record, so that only the reply tells what a read needs.
    #[inline]
    pub(crate) fn may_expand(&self, name: &[u8]) -> bool {
        self.has_met_expansion || self.is_on() && self.effort(name) != Effort::Plain
    }

    /// The bytes that a DYN.GET reserves for a record of this size. It cannot be repeated once its reply is known.
    pub(crate) fn bytes_to_reserve(&self, name: &[u8], record_bytes: usize) -> usize {
        let may_be_compressed = self.has_met_expansion || self.keyspace_of(name).is_some();
        if may_be_compressed { record_bytes.max(compression::PLAIN_BYTES_MAX) } else { record_bytes }
    }

    /// Notes the size of a reply that was made from a record.
    #[inline]
    pub(crate) fn on_reply(&mut self, record_bytes: usize, reply_bytes: usize) {
        self.has_met_expansion |= reply_bytes > record_bytes + UNRESERVED_EXPANSION_BYTES;
    }

    /// The compressed form of a new value of the key with this stored name, if it is a string that is to be compressed.
    pub(crate) fn string(&mut self, name: &[u8], stored: &[u8]) -> Option<Vec<u8>> {
        if value::is_typed(stored) {
            return None;
        }
        if self.is_forced {
            return self.effort(name).apply(stored);
        }
        let keyspace = self.keyspace_of(name)?;
        let compressed =
            if compression::has_compressible_size(stored) { self.try_string(keyspace, stored) } else { None };
        self.plain_bytes += stored.len() as u64;
        self.stored_bytes += compressed.as_ref().map_or(stored.len(), Vec::len) as u64;
        compressed
    }

    fn try_string(&mut self, keyspace: usize, string: &[u8]) -> Option<Vec<u8>> {
        let failures = &mut self.failures[keyspace];
        if *failures == FAILURES_MAX + TRY_EVERY {
            *failures = FAILURES_MAX;
        }
        let compressed = if *failures <= FAILURES_MAX { compression::compress_if_smaller(string) } else { None };
        *failures = if compressed.is_some() { 0 } else { *failures + 1 };
        compressed
    }
}

#[cfg(test)]
mod tests {
    use annulus_object::Database;
    use annulus_object::keyspace::{Keyspace, KeyspaceName, KeyspaceOptions, Policy};

    use super::*;

    const TEXT: &[u8] = &[b'a'; 500];

    /// The keyspaces `a` and `b` compress, and `a:plain` does not.
    fn configured(is_supported: bool) -> Compression {
        let names = ["a", "b", "a:plain"].map(|prefix| KeyspaceName::new(Database::ZERO, prefix.as_bytes()).unwrap());
        let mut table = Keyspaces::new(names.map(|name| Keyspace { name, policy: Policy::DEFAULT }));
        for name in &names[..2] {
            table = table.with_cut_off_after(*name, KeyspaceOptions::DEFAULT.with_compression(true));
        }
        let mut compression = Compression::default();
        compression.configure(&Arc::new(table), is_supported);
        compression
    }

    #[test]
    fn the_keyspace_decides_once_all_members_can_read_the_result() {
        let mut compression = configured(true);
        let names: [&[u8]; 3] = [b"a:1", b"a:plain:1", b"c"];
        assert_eq!(names.map(|name| compression.string(name, TEXT).is_some()), [true, false, false]);
        assert_eq!(configured(false).string(b"a:1", TEXT), None);
    }

    #[test]
    fn a_keyspace_whose_strings_do_not_shrink_tries_one_in_32() {
        let mut compression = configured(true);
        let mut state = 1;
        let random: Vec<u8> = (0..64).flat_map(|_| annulus_base::random::next(&mut state).to_le_bytes()).collect();
        for _ in 0..=FAILURES_MAX {
            assert_eq!(compression.string(b"a", &random), None);
        }
        assert!(compression.string(b"b", TEXT).is_some(), "another keyspace is not affected");
        let skipped = (0..100).take_while(|_| compression.string(b"a", TEXT).is_none()).count();
        assert_eq!(skipped, usize::from(TRY_EVERY) - 1);
        assert!(compression.string(b"a", TEXT).is_some());
    }
}
