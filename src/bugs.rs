//! The deliberate bugs in this crate's code. A test switches one on to show that it would notice the mistake.
//!
//! A new bug is a constant here, an entry in [`ALL`], and a call of [`Bug::is_on`] at the place that goes wrong.

use annulus_object::mutation::Bug;

/// A watched key that a transaction only reads votes with the written ones, so a write of it can go unnoticed.
pub(crate) const WATCHED_KEYS_VOTE_TOGETHER: Bug = Bug::new("watched-keys-vote-together");

const ALL: &[Bug] = &[WATCHED_KEYS_VOTE_TOGETHER];

/// The bugs of this crate, and of the crates below it.
fn declared() -> impl Iterator<Item = Bug> {
    ALL.iter().chain(annulus_cluster::DELIBERATE_BUGS).copied()
}

#[cfg_attr(panic = "abort", allow(dead_code, reason = "a release build switches no bug on"))]
pub(crate) fn by_name(name: &str) -> Option<Bug> {
    declared().find(|bug| bug.name() == name)
}

/// The deliberate bug of this name. The variants of `Mutation` are not among these bugs.
#[cfg(feature = "testing")]
pub fn deliberate_bug(name: &str) -> Option<Bug> {
    by_name(name)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use annulus_object::mutation::Mutation;

    use super::*;

    #[test]
    fn no_two_bugs_have_the_same_name() {
        let mutations = [Mutation::ALL, Mutation::NARROW, Mutation::MAP, Mutation::OF_USERS].concat();
        let mut names = BTreeSet::new();
        for name in mutations.into_iter().map(Mutation::name).chain(declared().map(Bug::name)) {
            assert!(names.insert(name), "two bugs are called {name}");
        }
    }
}
