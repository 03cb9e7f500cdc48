//! The versions that outlive their expiry, because a node that does not answer may have extended it (rules D10, D11 and E7).
//!
//! The extension of a merging collection needs its elements. The extension of any other value must find the write that
//! has replaced or deleted that value since. The store's index has no values, so the purge time says how long a version stays. Real purge times are below 2^44.
//!
//! | purge time | the version | it stays until |
//! |---|---|---|
//! | 2^46 + its expiry | is *retained*: a merging collection that expires, or a value whose expiry gets extended | the GC horizon has passed its expiry, and no deferred write remains |
//! | 2^47 | is *pinned*: a deferred write, a collection with metadata to collect, an intent, or a commit record with entries | a Paxos round replaces it |
//!
//! Invariant: replicas with the same versions up to a GC horizon purge the same ones.

use crate::mutation::{Mutation, mutated};
use crate::value::{self, or_map};
use crate::{Clock, Version, Write};

const RETAINED_MS: u64 = 1 << 46;
/// The purge time of a pinned version. It is valid with any expiry.
pub const PINNED_MS: u64 = 1 << 47;
/// An extension is made before the expiry by its writer's clock. Its dot may be this much later than the expiry.
const CLOCK_SKEW_MS: u64 = 60_000;

/// The purge time of a write that is retained or pinned.
#[inline]
#[must_use]
pub fn purge_time_of(write: &Write<'_>) -> Option<u64> {
    let stored = write.value.filter(|stored| value::is_typed(stored))?;
    if !value::is_cumulative(stored) {
        let is_exempt = mutated(Mutation::IntentExpires) && write.expires_at_ms != 0;
        return (value::transaction::awaits_cleanup(stored) && !is_exempt).then_some(PINNED_MS);
    }
    if value::is_deferred(stored) || or_map::next_collection(stored).is_some() {
        return Some(PINNED_MS);
    }
    if value::is_hidden(stored) || mutated(Mutation::ExpiredCartPurged) {
        return None;
    }
    retained_purge_time(write.expires_at_ms)
}

/// The purge time of a retained version with this expiry; `None` if it never expires.
#[inline]
#[must_use]
pub fn retained_purge_time(expires_at_ms: u64) -> Option<u64> {
    (1..RETAINED_MS).contains(&expires_at_ms).then(|| RETAINED_MS + expires_at_ms)
}

/// Whether a version with this purge time is retained or pinned.
#[inline]
#[must_use]
pub fn outlives_expiry(ends_at_ms: u64) -> bool {
    (RETAINED_MS..=PINNED_MS).contains(&ends_at_ms)
}

/// The expiry of a retained version with this purge time.
#[must_use]
pub fn recorded_expiry(ends_at_ms: u64) -> Option<u64> {
    (RETAINED_MS..PINNED_MS).contains(&ends_at_ms).then(|| ends_at_ms - RETAINED_MS)
}

/// Whether tombstone GC purges one of a key's `siblings`. Times up to `passed_ms` have passed on all nodes.
#[must_use]
pub fn is_purgeable(version: &Version, siblings: &[Version], horizon: Clock, passed_ms: u64) -> bool {
    if version.dot.clock > horizon {
        return false;
    }
    if version.deletes || !outlives_expiry(version.ends_at_ms) {
        return version.is_over(passed_ms);
    }
    let may_extend = |other: &Version| other.ends_at_ms == PINNED_MS && !other.deletes && other.dot.clock <= horizon;
    let has_passed = |expiry_ms: u64| expiry_ms + CLOCK_SKEW_MS <= horizon.unix_ms();
    recorded_expiry(version.ends_at_ms).is_some_and(has_passed)
        && (!siblings.iter().any(may_extend) || mutated(Mutation::CartPurgedBeforeFold))
}
