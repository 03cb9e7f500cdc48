//! Named deliberate bugs for mutation testing: the simulator must find each.
//!
//! A build has the bugs only with both the feature `mutations` and debug assertions (all profiles but `release` and
//! `dist`). A test can then switch one on per thread, and the places that [`mutated`] guards do the wrong thing. In any
//! other build [`mutated`] is `false` at compile time. The feature alone would not do: Cargo unifies features, so
//! `cargo build --release --workspace` passes it from the simulator to the server.
//!
//! These are not environment faults, which are injected from outside. Each is a mistake that an earlier draft made, or
//! that a refactoring might introduce.
//!
//! [`Mutation`] lists the bugs up to version 0.3.0, in `protocol` and `features`, and is closed. A new bug is a [`Bug`],
//! which its own crate declares: `src/bugs.rs` shows how.
//!
//! Invariant: a mutation is enabled only by a test: on its own thread until it ends, or in a server that it has started.

/// The tests that find a bug.
#[derive(Clone, Copy)]
enum Group {
    Replication,
    Expiry,
    Rebalance,
    Paxos,
    Nodes,
    Narrow,
    Membership,
    Users,
}

/// The bugs of some groups, as a constant.
macro_rules! in_groups {
    ($($group:ident)|+) => {{
        const FOUND: ([Mutation; GROUPS.len()], usize) = {
            let (mut found, mut count, mut at) = ([GROUPS[0].0; GROUPS.len()], 0, 0);
            while at < GROUPS.len() {
                if let (mutation, $(Group::$group)|+) = GROUPS[at] {
                    found[count] = mutation;
                    count += 1;
                }
                at += 1;
            }
            (found, count)
        };
        FOUND.0.split_at(FOUND.1).0
    }};
}

/// A group may have several sections.
macro_rules! mutations {
    ($($group:ident: $($(#[doc = $text:literal])+ $name:ident = $word:literal,)+)+) => {
        /// A deliberate bug.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Mutation {
            $($($(#[doc = $text])+ $name,)+)+
        }

        const GROUPS: &[(Mutation, Group)] = &[$($((Mutation::$name, Group::$group),)+)+];

        impl Mutation {
            /// The data plane's bugs, which the simulator has to find.
            pub const ALL: &'static [Mutation] = in_groups!(Replication | Expiry | Rebalance | Paxos | Nodes);
            /// The subset that concerns expiry, purge times and GC horizons.
            pub const OF_ENDS: &'static [Mutation] = in_groups!(Expiry);
            /// The subset that concerns rebalancing.
            pub const OF_MOVES: &'static [Mutation] = in_groups!(Rebalance);
            /// The subset that concerns CASPaxos.
            pub const OF_CLAIMS: &'static [Mutation] = in_groups!(Paxos);
            /// The subset between a client's connection and the protocol. Only simulations of entire nodes find them.
            pub const OF_NODES: &'static [Mutation] = in_groups!(Nodes);
            /// Data plane bugs that only cost work, or break a guarantee too rarely for the simulator to find.
            /// `tests/data_plane`, the tests in `rebalance` or a scripted execution of whole nodes find each.
            pub const NARROW: &'static [Mutation] = in_groups!(Narrow);
            /// Bugs in the membership map and the ring: `tests/control/bugs.rs` names the scenario that finds each.
            pub const MAP: &'static [Mutation] = in_groups!(Membership);
            /// Those of the replication of users, which the cluster crate's seeded model finds.
            pub const OF_USERS: &'static [Mutation] = in_groups!(Users);

            /// Whether it does harm only in runs with FLUSHALL.
            #[must_use]
            pub const fn is_of_flushes(self) -> bool {
                matches!(self, Mutation::FlushWithoutLifting)
            }

            /// Its name on the command line.
            #[must_use]
            pub const fn name(self) -> &'static str {
                match self {
                    $($(Mutation::$name => $word,)+)+
                }
            }

            /// A one-sentence description of the bug.
            #[must_use]
            pub const fn text(self) -> &'static str {
                match self {
                    $($(Mutation::$name => concat!($($text),+),)+)+
                }
            }
        }
    };
}

#[macro_use]
mod protocol;
mod bug;
mod features;

pub use bug::{Bug, BugGuard};
pub use features::Mutation;

/// Whether this build has the deliberate bugs.
pub const COMPILED_IN: bool = cfg!(all(feature = "mutations", debug_assertions));

#[cfg(feature = "mutations")]
mod switch {
    use std::cell::Cell;

    use super::{COMPILED_IN, Mutation};

    thread_local! {
        pub(super) static ON: Cell<Option<Mutation>> = const { Cell::new(None) };
    }

    /// Keeps a mutation on until it is dropped.
    #[derive(Debug)]
    pub struct Switched(());

    impl Drop for Switched {
        fn drop(&mut self) {
            ON.set(None);
        }
    }

    /// Switches a mutation on for this thread, or none.
    #[must_use]
    pub fn switch(mutation: Option<Mutation>) -> Switched {
        assert!(mutation.is_none() || COMPILED_IN, "deliberate bugs need debug assertions: use --profile sim");
        ON.set(mutation);
        Switched(())
    }
}

#[cfg(feature = "mutations")]
pub use switch::{Switched, switch};

/// Switches the bug of this name on for the rest of this thread. Returns false if this build has no such bug.
#[must_use]
pub fn switch_on_by_name(name: &str) -> bool {
    let bug = Mutation::ALL.iter().chain(Mutation::NARROW).copied().find(|bug| COMPILED_IN && bug.name() == name);
    #[cfg(feature = "mutations")]
    switch::ON.set(bug);
    bug.is_some()
}

/// Whether any deliberate bug is on, on this thread. An assertion that compares two code paths does not hold then.
#[must_use]
pub fn is_any_on() -> bool {
    #[cfg(feature = "mutations")]
    if switch::ON.get().is_some() {
        return true;
    }
    Bug::current().is_some()
}

/// Whether a deliberate bug is on, on this thread.
#[cfg(all(feature = "mutations", debug_assertions))]
#[inline]
#[must_use]
pub fn mutated(mutation: Mutation) -> bool {
    switch::ON.get() == Some(mutation)
}

/// Whether a deliberate bug is on: never, in this build.
#[cfg(not(all(feature = "mutations", debug_assertions)))]
#[inline(always)]
#[must_use]
pub const fn mutated(_mutation: Mutation) -> bool {
    false
}
