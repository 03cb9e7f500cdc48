//! KEYS and SCAN in a script. The names are listed without locks, and corrected by the batch's changes.

use std::collections::BTreeSet;
use std::sync::Arc;

use annulus_object::Database;

use super::key_table::KeyTable;
use crate::commands::draft::Source;
use crate::commands::glob::{self, literal_prefix};

/// Each listing repeats the batch. After so many, the next one covers a common prefix, so that their number is bounded.
const EXACT_LISTINGS_MAX: usize = 8;
/// The longest such prefix. Each further listing has a shorter one.
const COMMON_BYTES_MAX: usize = 32;

pub(super) struct Listing {
    pub(super) database: Database,
    pub(super) pattern: Vec<u8>,
    pub(super) keys: Arc<[Vec<u8>]>,
}

impl Listing {
    fn covers(&self, pattern: &[u8]) -> bool {
        let prefix = literal_prefix(&self.pattern);
        self.pattern == pattern || self.pattern[prefix.len()..] == *b"*" && literal_prefix(pattern).starts_with(prefix)
    }
}

/// The keys that match a pattern. The error is the pattern that has to be listed first.
pub(super) fn matching<'k>(
    listings: &'k [Listing],
    table: &'k mut KeyTable,
    database: Database,
    pattern: &[u8],
) -> Result<BTreeSet<&'k [u8]>, Vec<u8>> {
    let known = || listings.iter().filter(|listing| listing.database == database);
    let Some(listing) = known().find(|listing| listing.covers(pattern)) else {
        let Some(last) = known().skip(EXACT_LISTINGS_MAX - 1).last() else { return Err(pattern.to_vec()) };
        let pairs = literal_prefix(pattern).iter().zip(literal_prefix(&last.pattern));
        let common = pairs.take(COMMON_BYTES_MAX).take_while(|(one, other)| one == other).count();
        return Err([&pattern[..common], b"*"].concat());
    };
    let mut found: BTreeSet<_> =
        listing.keys.iter().map(Vec::as_slice).filter(|key| glob::matches(pattern, key)).collect();
    for (name, index) in &table.indexes {
        let (key, (its_database, name)) = (&mut table.keys[*index], Database::split(name));
        if key.is_changed() && its_database == database && glob::matches(pattern, name) {
            match key.value() {
                Ok(Some(_)) => found.insert(name),
                _ => found.remove(name),
            };
        }
    }
    Ok(found)
}
