//! An expiry that has passed, and that depends on deferred writes (rule D10).
//!
//! The tail of a run has only one lifetime, so it forgets such an expiry, and the elements would return. The next deferred
//! write therefore acts as a DEL first: it removes the expired versions, and overwrites their expiries. That is not
//! needed if only the collection's own expiry has passed, which the other side may have extended.

use super::OrMap;
use super::changes::{Changes, Removal};
use super::lifetime::{Lifetime, Part};
use super::run::latest;
use super::version::{ElementVersion, live};

/// What the next deferred write has to remove and overwrite.
#[derive(Debug, Default)]
pub(super) struct Expired<'a> {
    pub(super) removals: Vec<Removal<'a>>,
    pub(super) lifetimes: Vec<Lifetime>,
}

impl<'a> Expired<'a> {
    /// `parts` are those of `writes`, and then the map's. The map has their resolved lifetime, but not their changes.
    pub(super) fn of(map: &OrMap<'a>, writes: &[Changes<'a>], parts: &[Part], now_ms: u64) -> Self {
        let has_ended = map.lifetime.has_ended(now_ms);
        let expired_below = |part: &Part| if has_ended { u64::MAX } else { part.expired_below };
        let end_ms = if has_ended { map.lifetime.expires_at_ms() } else { map.lifetime.born_ms };
        let ends_by_itself = |part: &Part| part.written.is_weak() && part.written.has_ended(end_ms);
        if parts[..writes.len()].iter().all(|part| expired_below(part) == 0 || ends_by_itself(part)) {
            return Self::default();
        }
        let (removed, mut removals) = (latest(writes.iter().flat_map(|write| &write.removed)), Vec::new());
        let mut note = |part: &Part, label: &'a [u8], version: &ElementVersion<'_>| {
            let is_removed = removed.get(&(version.tag, label)).is_some_and(|removal| removal.seen >= version.added);
            if version.added.clock < expired_below(part) && !is_removed {
                removals.push(Removal::of(label, version));
            }
        };
        for (write, part) in writes.iter().zip(parts) {
            write.added.iter().for_each(|(label, version)| note(part, label, version));
        }
        for (label, versions) in &map.elements {
            live(versions).for_each(|version| note(&parts[writes.len()], label, version));
        }
        let lifetimes = parts.iter().filter(|part| expired_below(part) > 0).map(|part| part.written).collect();
        Self { removals, lifetimes }
    }
}
