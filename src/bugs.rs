//! The deliberate bugs in this crate's code. A test switches one on to show that it would notice the mistake.
//!
//! A new bug is a constant here, an entry in [`by_name`], and a call of [`Bug::is_on`] at the place that goes wrong.

use annulus_object::mutation::Bug;

/// A watched key that a transaction only reads votes with the written ones, so a write of it can go unnoticed.
pub(crate) const WATCHED_KEYS_VOTE_TOGETHER: Bug = Bug::new("watched-keys-vote-together");

#[cfg_attr(panic = "abort", allow(dead_code, reason = "a release build switches no bug on"))]
pub(crate) fn by_name(name: &str) -> Option<Bug> {
    [WATCHED_KEYS_VOTE_TOGETHER].into_iter().find(|bug| bug.name() == name)
}

/// The deliberate bug of this name. The variants of `Mutation` are not among these bugs.
#[cfg(feature = "testing")]
pub fn deliberate_bug(name: &str) -> Option<Bug> {
    by_name(name)
}
