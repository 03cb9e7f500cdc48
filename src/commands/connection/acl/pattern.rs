//! A user's key patterns, and the keys of a command that they must allow.

use crate::commands::glob;
use crate::commands::table::access;

/// Reading, writing, both or neither: bits of `READ` and `WRITE`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Permissions(u8);

impl Permissions {
    pub(crate) const READ: Self = Self(1);
    pub(crate) const WRITE: Self = Self(2);
    pub(crate) const BOTH: Self = Self(3);

    /// The permissions that these bits of [`access`] need. For a key's metadata, as in STRLEN, any pattern will do.
    #[inline]
    pub(super) fn of_access(access: u32) -> Self {
        let writes = access & (access::UPDATE | access::INSERT | access::DELETE) != 0;
        Self(u8::from(access & access::ACCESS != 0) | u8::from(writes) << 1)
    }

    pub(super) fn with(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }

    #[inline]
    pub(super) fn include(self, needed: Self) -> bool {
        self.0 & needed.0 == needed.0
    }
}

/// The first eight bytes of a key, padded with zeros.
#[inline]
pub(super) fn head(key: &[u8]) -> u64 {
    key.first_chunk().map_or_else(
        || key.iter().rev().fold(0, |word, byte| word << 8 | u64::from(*byte)),
        |head| u64::from_le_bytes(*head),
    )
}

/// `~pattern`, `%R~pattern` or `%W~pattern`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct KeyPattern {
    pub(super) glob: Vec<u8>,
    pub(super) permissions: Permissions,
    /// The [`head`] of the glob's literal prefix, and the mask of its bytes. One comparison rejects most other keys.
    head: u64,
    mask: u64,
    /// The glob is a literal and a final `*`.
    is_prefix: bool,
}

impl KeyPattern {
    pub(super) fn new(glob: &[u8], permissions: Permissions) -> Self {
        let literal = glob::literal_prefix(glob);
        let mask = head(&[0xff; 8][..literal.len().min(8)]);
        Self { glob: glob.to_vec(), permissions, head: head(literal), mask, is_prefix: glob[literal.len()..] == *b"*" }
    }

    fn prefix(&self) -> Option<&[u8]> {
        self.is_prefix.then(|| &self.glob[..self.glob.len() - 1])
    }

    /// `key_head` is the [`head`] of `key`.
    #[inline]
    pub(super) fn matches(&self, key: &[u8], key_head: u64) -> bool {
        key_head & self.mask == self.head
            && self.prefix().map_or_else(|| glob::matches(&self.glob, key), |prefix| key.starts_with(prefix))
    }

    /// Whether every key from `start` up to `end`, which is excluded, matches.
    pub(super) fn covers(&self, start: &[u8], end: Option<&[u8]>) -> bool {
        self.prefix().is_some_and(|prefix| {
            start.starts_with(prefix) && behind_prefix(prefix).is_none_or(|limit| end.is_some_and(|end| *end <= *limit))
        })
    }

    pub(super) fn rule(&self) -> Vec<u8> {
        let mark: &[u8] = match self.permissions {
            Permissions::READ => b"%R~",
            Permissions::WRITE => b"%W~",
            _ => b"~",
        };
        [mark, &self.glob].concat()
    }
}

/// The least key behind all keys with a prefix; `None` if there is none.
pub(super) fn behind_prefix(prefix: &[u8]) -> Option<Vec<u8>> {
    let last = prefix.iter().rposition(|byte| *byte < u8::MAX)?;
    Some([&prefix[..last], &[prefix[last] + 1]].concat())
}
