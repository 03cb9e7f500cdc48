//! The version that a read has seen, and how long its value lasts if nothing is written.

use annulus_base::random::mix;
use annulus_object::value::field_expiry::ExpirySummary;
use annulus_object::value::tree::RootId;
use annulus_object::{Clock, Context, Dot, SiblingRef, value};

use crate::commands::read_object::ReadObject;

/// The expiry of a value that has none.
pub(super) const NEVER: u64 = u64::MAX;
/// The root of a large hash names only its earliest field expiry. Until that field is removed, a read counts for this long.
const UNKNOWN_EXPIRY_MS: u64 = 100;

/// The time after `now_ms` at which the next field of a stored hash expires.
fn next_field_expiry(stored: &[u8], now_ms: u64) -> Option<u64> {
    match ExpirySummary::of(stored)?.earliest_ms() {
        earliest_ms if earliest_ms > now_ms => Some(earliest_ms),
        _ if value::is_paged(stored) => Some(now_ms + UNKNOWN_EXPIRY_MS),
        _ => value::collection_of(stored)?.field_expiries().filter(|at_ms| *at_ms > now_ms).min(),
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Lifetime {
    /// The first expiry of the key, of a sibling or of a hash field.
    pub(super) expires_at_ms: u64,
    /// A cache evicts the value when its horizon reaches this clock.
    pub(super) birth: Clock,
}

impl Lifetime {
    pub(super) const ABSENT: Self = Self { expires_at_ms: NEVER, birth: Clock::MAX };

    /// A stored expiry of 0 means none.
    pub(super) fn new(stored_expiry_ms: u64, birth: Clock) -> Self {
        Self { expires_at_ms: if stored_expiry_ms == 0 { NEVER } else { stored_expiry_ms }, birth }
    }

    pub(super) fn of<'a>(siblings: impl Iterator<Item = SiblingRef<'a>>, now_ms: u64) -> Self {
        let of_sibling = |sibling: SiblingRef<'_>| {
            let tree_birth = sibling.value.and_then(RootId::of).map_or(Clock::MAX, |root| root.tree.birth());
            let field_ms = sibling.value.and_then(|stored| next_field_expiry(stored, now_ms));
            Self::new(sibling.expires_at_ms, sibling.made_by().clock)
                .shorter(Self::new(field_ms.unwrap_or(0), tree_birth))
        };
        siblings.filter(|sibling| sibling.is_live(now_ms)).map(of_sibling).fold(Self::ABSENT, Self::shorter)
    }

    pub(super) fn shorter(self, other: Self) -> Self {
        Self { expires_at_ms: self.expires_at_ms.min(other.expires_at_ms), birth: self.birth.min(other.birth) }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(in crate::shard::execution) struct ReadVersion {
    pub(super) context: Context,
    /// A hash of the siblings' dots.
    pub(super) digest: u64,
    pub(super) lifetime: Lifetime,
}

pub(super) fn digest_of(dots: impl Iterator<Item = Dot>) -> u64 {
    dots.fold(0, |digest, dot| mix(mix(digest ^ dot.clock.raw()) ^ dot.actor.raw()))
}

impl ReadVersion {
    pub(in crate::shard::execution) fn of_object(object: &ReadObject<'_>) -> Self {
        Self {
            context: object.context(),
            digest: digest_of(object.siblings().map(|sibling| sibling.dot)),
            // The shown value includes deferred writes, which may shorten its expiry.
            lifetime: Lifetime::of(object.siblings().chain(object.shown()), object.now_ms),
        }
    }
}
