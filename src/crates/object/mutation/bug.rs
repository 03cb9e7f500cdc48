//! Deliberate bugs that are declared in the crate whose code has them.
//!
//! Every crate depends on this one, so a new variant of `Mutation` would compile the whole workspace again. It would
//! also break programs that match on that released enum. A new bug is therefore a constant in its own crate.

use std::cell::Cell;

use super::COMPILED_IN;

thread_local! {
    static ON: Cell<Option<Bug>> = const { Cell::new(None) };
}

/// A deliberate bug. At most one is on in each thread.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Bug {
    name: &'static str,
}

impl Bug {
    /// Declares a bug. Its name must differ from those of all other bugs and mutations.
    #[must_use]
    pub const fn new(name: &'static str) -> Self {
        Self { name }
    }

    /// Its name on the command line.
    #[must_use]
    pub const fn name(self) -> &'static str {
        self.name
    }

    /// The bug that is on in this thread. In a build without deliberate bugs it is `None` at compile time.
    #[inline]
    #[must_use]
    pub fn current() -> Option<Self> {
        if COMPILED_IN { ON.get() } else { None }
    }

    /// Whether the code that this bug guards must do the wrong thing.
    #[inline]
    #[must_use]
    pub fn is_on(self) -> bool {
        Self::current() == Some(self)
    }

    /// Switches the bug on in this thread.
    ///
    /// # Panics
    ///
    /// If this build has no deliberate bugs.
    #[must_use]
    pub fn switch_on(self) -> BugGuard {
        if !COMPILED_IN {
            panic!("this build has no deliberate bugs: use --profile sim");
        }
        BugGuard { previous: ON.replace(Some(self)) }
    }
}

/// Keeps a [`Bug`] on until it is dropped.
#[derive(Debug)]
pub struct BugGuard {
    previous: Option<Bug>,
}

impl Drop for BugGuard {
    fn drop(&mut self) {
        ON.set(self.previous);
    }
}

#[cfg(all(test, feature = "mutations", debug_assertions))]
mod tests {
    use super::*;

    #[test]
    fn a_bug_is_on_in_one_thread_while_its_guard_lives() {
        let bug = Bug::new("one");
        let other = Bug::new("other");
        let guard = bug.switch_on();
        assert!(bug.is_on() && !other.is_on());
        assert!(!std::thread::spawn(move || bug.is_on()).join().unwrap());
        drop(other.switch_on());
        assert!(bug.is_on());
        drop(guard);
        assert_eq!(Bug::current(), None);
    }
}
