//! What a script asks beyond its keys: their names and number, INFO, and PUBSUB.
//!
//! A lookup takes no lock. The batch gives up its attempt, its coordinator finds the answer, and the next attempt has it.
//! So that a script needs few attempts, its later lookups ask for more than it has asked for.

use std::sync::Arc;

use annulus_object::Database;

use super::listings::{KeyQuery, Listing};
use crate::commands::Args;
use crate::commands::connection::subscriber_counts::{SubscriberCounts, SubscriberQuery};
use crate::commands::glob::literal_prefix;

/// After so many patterns or queries of one kind, the next lookup covers many.
const EXACT_LOOKUPS_MAX: usize = 8;
/// The longest prefix that such a listing covers. Each further listing has a shorter one.
const COMMON_BYTES_MAX: usize = 32;
/// Each further listing for SCAN looks at so many times as many keys.
const SCAN_GROWTH: usize = 8;

#[derive(Debug, Clone)]
pub(crate) enum Lookup {
    Keys(KeyQuery),
    /// DBSIZE.
    Size(Database),
    /// INFO with these sections.
    Info(Vec<Vec<u8>>),
    Subscribers(SubscriberQuery),
}

/// A [`Lookup`] with its answer.
pub(crate) enum Finding {
    Keys(Listing),
    Size(Database, i64),
    Info(Vec<Vec<u8>>, String),
    Subscribers(SubscriberQuery, SubscriberCounts),
}

/// The findings of a batch. The error of each method is the lookup that has to come first.
#[derive(Default)]
pub(super) struct Findings {
    pub(super) known: Vec<Arc<Finding>>,
}

impl Findings {
    fn all(&self) -> impl Iterator<Item = &Finding> + Clone {
        self.known.iter().map(Arc::as_ref)
    }

    /// A listing that has the first keys of a query, or all of them if it has no count.
    pub(super) fn listing(&self, wanted: &KeyQuery) -> Result<&Listing, Lookup> {
        let known = self.all().filter_map(|finding| match finding {
            Finding::Keys(listing) if listing.query.database == wanted.database => Some(listing),
            _ => None,
        });
        if let Some(listing) = known.clone().find(|listing| listing.covers(wanted)) {
            return Ok(listing);
        }
        let mut query = wanted.clone();
        query.count = query.count.map(|count| known.clone().fold(count, |count, _| count.saturating_mul(SCAN_GROWTH)));
        let walks = known.filter(|listing| listing.query.cursor == 0);
        if let Some(last) = walks.skip(EXACT_LOOKUPS_MAX - 1).last() {
            let pairs = literal_prefix(&wanted.pattern).iter().zip(literal_prefix(&last.query.pattern));
            let common = pairs.take(COMMON_BYTES_MAX).take_while(|(one, other)| one == other).count();
            query.pattern = [&wanted.pattern[..common], b"*"].concat();
        }
        Err(Lookup::Keys(query))
    }

    pub(super) fn size(&self, database: Database) -> Result<i64, Lookup> {
        let size = self.all().find_map(|finding| match finding {
            Finding::Size(counted, size) if *counted == database => Some(*size),
            _ => None,
        });
        size.ok_or(Lookup::Size(database))
    }

    pub(super) fn info(&self, sections: Args<'_>) -> Result<&str, Lookup> {
        let text = self.all().find_map(|finding| match finding {
            Finding::Info(known, text) if known == sections => Some(text.as_str()),
            _ => None,
        });
        text.ok_or_else(|| Lookup::Info(sections.iter().map(|name| name.to_vec()).collect()))
    }

    pub(super) fn subscribers(&self, wanted: &SubscriberQuery) -> Result<&SubscriberCounts, Lookup> {
        let known = self.all().filter_map(|finding| match finding {
            Finding::Subscribers(query, counts) => Some((query, counts)),
            _ => None,
        });
        match known.clone().find(|(query, _)| query.covers(wanted)) {
            Some((_, counts)) => Ok(counts),
            None if known.count() < EXACT_LOOKUPS_MAX => Err(Lookup::Subscribers(wanted.clone())),
            None => Err(Lookup::Subscribers(wanted.widened())),
        }
    }
}
