//! A readers-writer lock that gives demanding tests the machine to themselves.
//!
//! `cargo test` runs one test per processor, which suits most tests. Some saturate the machine, need all of a process'
//! connections, or time a reply, and would fail spuriously beside other tests. Each of these begins with [`alone`]. All
//! other tests share the machine for as long as they have a [`Directory`](crate::directory::Directory).

use std::any::Any;
use std::cell::RefCell;
use std::rc::{Rc, Weak};
use std::sync::{PoisonError, RwLock};

static MACHINE: RwLock<()> = RwLock::new(());

thread_local! {
    /// The guard that this thread's test holds, so that its second directory does not wait for its first.
    static HELD: RefCell<Weak<dyn Any>> = RefCell::new(Weak::<()>::new());
}

/// A guard of the machine lock. The lock is released when the test has dropped all of them.
pub type Turn = Rc<dyn Any>;

/// Waits until no other test runs, and keeps others waiting. Must be called before the test has a directory.
pub fn alone() -> Turn {
    let holds = HELD.with_borrow(|held| held.strong_count() > 0);
    assert!(!holds, "a test that shares the machine cannot have it alone: it would wait for itself");
    hold(|| Rc::new(MACHINE.write().unwrap_or_else(PoisonError::into_inner)))
}

/// Waits until no test has the machine alone.
pub(crate) fn shared() -> Turn {
    hold(|| Rc::new(MACHINE.read().unwrap_or_else(PoisonError::into_inner)))
}

fn hold(lock: impl FnOnce() -> Turn) -> Turn {
    HELD.with_borrow_mut(|held| {
        held.upgrade().unwrap_or_else(|| {
            let turn = lock();
            *held = Rc::downgrade(&turn);
            turn
        })
    })
}
