//! The concurrent values of a string, of which a command sees only the newest.

use annulus_object::SiblingRef;
use annulus_object::mutation::{Mutation, mutated};
use annulus_object::value::{self, without_receipts};

use super::{Draft, Source};
use crate::commands::call::Stop;
use crate::commands::data::{has_expired, has_same_bytes, is_same_value};

/// The strings that are concurrent with a key's shown string.
#[derive(Debug, Clone, Default)]
pub(crate) struct SiblingValues {
    /// In their stored form, each with its expiry. The newest comes first.
    pub(crate) hidden: Vec<(Vec<u8>, u64)>,
    /// There is a hidden one, and DYN.PUT has written it or the shown one. So a client will merge them (rule S22).
    pub(crate) awaits_merge: bool,
}

/// The live strings among a key's siblings beside the shown one, if that is a string too.
pub(crate) fn rivals_among<'a>(
    siblings: impl Iterator<Item = SiblingRef<'a>>,
    shown: Option<SiblingRef<'a>>,
    now_ms: u64,
) -> SiblingValues {
    let is_string = |sibling: &SiblingRef<'_>| sibling.value.is_some_and(value::is_string);
    let Some(shown) = shown.filter(is_string) else { return SiblingValues::default() };
    let mut rivals: Vec<_> = siblings
        .filter(|it| it.dot != shown.dot && !is_same_value(it, &shown) && it.is_live(now_ms) && is_string(it))
        .collect();
    rivals.sort_unstable_by_key(|rival| std::cmp::Reverse(rival.newness()));
    let is_versioned = |sibling: &SiblingRef<'_>| sibling.made_by().actor.is_versioned();
    // An older copy of the shown value differs only in its expiry.
    let mut others = rivals.iter().filter(|rival| !has_same_bytes(rival, &shown));
    let stored_string = |rival: &SiblingRef<'_>| without_receipts(rival.value.unwrap_or_default()).to_vec();
    SiblingValues {
        awaits_merge: others.any(|rival| is_versioned(rival) || is_versioned(&shown)),
        hidden: rivals.iter().map(|rival| (stored_string(rival), rival.expires_at_ms)).collect(),
    }
}

impl Draft<'_> {
    /// Refuses a new expiry for a string whose siblings a client has yet to merge: only the shown one would stay (rule S22).
    pub(crate) fn check_may_rewrite(&mut self, expires_at_ms: u64) -> Result<(), Stop> {
        if has_expired(expires_at_ms, self.now_ms)
            || !self.rivals()?.awaits_merge
            || mutated(Mutation::ExpiryDropsSiblings)
        {
            return Ok(());
        }
        Err("TOOMANYSIBLINGS a new expiry would drop concurrent values of DYN.PUT; nothing was written: read them with \
             DYN.GET, and write the merged value and its expiry with DYN.PUT and that CONTEXT"
            .into())
    }
}
