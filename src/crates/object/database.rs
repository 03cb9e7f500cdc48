//! Redis' numbered databases (SELECT), implemented as a prefix of the stored key name.
//!
//! ```text
//! database 0      key                       as it is
//! any database    MARK 8 │ number 1 │ key   where the line above does not hold
//! ```
//!
//! Layers below the commands see ordinary keys: they hash, log, replicate and compare the stored name. Only the slot
//! comes from the user's key, so equal keys of two databases share a partition.
//!
//! A key of database 0 that begins with `MARK` is prefixed too, so a stored name is unambiguous. A store that predates
//! databases may hold such a key unprefixed. That case is ignored: `MARK` has 63 random bits and begins with a byte
//! that is invalid in UTF-8, so it does not occur by accident.
//!
//! Invariant: two keys, or one key in two databases, never have the same stored name.

/// The start of every prefixed name. It must never change: data is stored under it.
pub(crate) const MARK: [u8; 8] = [0xFF, 0x2F, 0xB8, 0xFD, 0x71, 0x5D, 0xB1, 0xFA];

/// One of the databases that SELECT chooses among.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Database(u8);

impl Database {
    /// The number of databases, as in Redis' default configuration.
    pub const COUNT: usize = 16;
    /// The database of a new connection.
    pub const ZERO: Self = Self(0);
    /// No database of clients. A store counts a key here while its collection is empty.
    pub const HIDDEN: Self = Self(Self::COUNT as u8);
    /// The bytes that the prefix adds to a key.
    pub const NAME_BYTES: usize = MARK.len() + 1;

    /// The database of that number, if there is one.
    #[must_use]
    pub const fn new(number: u8) -> Option<Self> {
        if (number as usize) < Self::COUNT { Some(Self(number)) } else { None }
    }

    /// Its number, below [`Database::COUNT`] unless it is [`Database::HIDDEN`].
    #[must_use]
    pub const fn number(self) -> u8 {
        self.0
    }

    /// All databases, in ascending order.
    pub fn all() -> impl Iterator<Item = Self> {
        (0..).map_while(Self::new)
    }

    /// Whether a key of this database is stored without a prefix, as nearly all are.
    #[inline]
    #[must_use]
    pub fn stores_plainly(self, key: &[u8]) -> bool {
        self == Self::ZERO && !key.starts_with(&MARK)
    }

    /// Appends the stored name of a key that needs a prefix.
    pub fn push_name(self, key: &[u8], out: &mut Vec<u8>) {
        debug_assert!(!self.stores_plainly(key), "a key has one name");
        out.extend_from_slice(&MARK);
        out.push(self.0);
        out.extend_from_slice(key);
    }

    /// The stored name of any key.
    #[must_use]
    pub fn name(self, key: &[u8]) -> Vec<u8> {
        let mut name = Vec::new();
        if self.stores_plainly(key) {
            name.extend_from_slice(key)
        } else {
            self.push_name(key, &mut name)
        }
        name
    }

    /// Like [`Database::split`], but `None` for an internal name, which no client's key has.
    #[inline]
    #[must_use]
    pub fn split_user_key(name: &[u8]) -> Option<(Self, &[u8])> {
        name.strip_prefix(&MARK).map_or(Some((Self::ZERO, name)), split_marked)
    }

    /// The database and the user's key that a stored name stands for.
    #[inline]
    #[must_use]
    pub fn split(name: &[u8]) -> (Self, &[u8]) {
        Self::split_user_key(name).unwrap_or((Self::ZERO, name))
    }
}

/// Parses the bytes after `MARK`; `None` if they do not begin with a database number.
#[cold]
fn split_marked(marked: &[u8]) -> Option<(Database, &[u8])> {
    let (number, key) = marked.split_first()?;
    Database::new(*number).map(|database| (database, key))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_says_which_key_of_which_database_it_is() {
        let marked = [&MARK[..], b"\x03key"].concat();
        let mut names = std::collections::BTreeSet::new();
        for database in Database::all() {
            for key in [&b""[..], b"key", &MARK, &MARK[..7], &marked] {
                let mut name = Vec::new();
                match database.stores_plainly(key) {
                    true => name.extend_from_slice(key),
                    false => database.push_name(key, &mut name),
                }
                assert_eq!(Database::split(&name), (database, key));
                assert!(names.insert(name), "database {} {}", database.number(), key.escape_ascii());
            }
        }
        assert_eq!(names.len(), 5 * Database::COUNT);
        assert!(Database::ZERO.stores_plainly(b"key") && !Database::ZERO.stores_plainly(&MARK));
        let newer = [&MARK[..], &[16, b'x']].concat();
        assert_eq!(Database::split(&newer), (Database::ZERO, &newer[..]), "a number that there is not");
    }
}
