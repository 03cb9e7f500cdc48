//! The locks of one batch, by the hashes of their keys. Deadlocks are avoided by lock ordering (Havender 1968), but only
//! under contention: a batch requests its locks together, and gives up those that it has got out of order.
//!
//! Invariant: a batch that is blocked on a key keeps no higher one that another batch awaits. So waits form no cycle.

use std::collections::BTreeSet;

use annulus_object::KeyMap;

use crate::base::mutation::{Mutation, mutated};
use crate::paxos::Contention;

/// The most requests in flight.
const WINDOW: usize = 256;

/// The locks that a batch wants, has requested and holds.
#[derive(Debug, Default)]
pub struct LockSet {
    wanted: BTreeSet<u128>,
    requested: KeyMap<()>,
    /// A subset of `requested`.
    blocked: BTreeSet<u128>,
    held: KeyMap<()>,
    /// A subset of `held`.
    awaited: BTreeSet<u128>,
}

impl LockSet {
    /// Adds a key that it lacks.
    pub fn want(&mut self, key: u128) {
        self.wanted.insert(key);
    }

    /// The next key to request now.
    pub fn next_request(&mut self) -> Option<u128> {
        let key = *self.wanted.first()?;
        if self.requested.len() >= WINDOW || self.blocked.first().is_some_and(|blocked| *blocked < key) {
            return None;
        }
        self.wanted.pop_first();
        self.requested.insert(key, ());
        Some(key)
    }

    /// Ends a request.
    pub fn on_answer(&mut self, key: u128, is_granted: bool) {
        self.requested.remove(&key);
        self.blocked.remove(&key);
        if is_granted {
            self.held.insert(key, ());
        }
    }

    /// Turns a held lock into a request again.
    pub fn on_requeued(&mut self, key: u128) {
        self.held.remove(&key);
        self.awaited.remove(&key);
        self.requested.insert(key, ());
    }

    /// Notes a contention, unless the notice is out of date.
    pub fn on_contention(&mut self, key: u128, contention: Contention) {
        match contention {
            Contention::Blocked => self.blocked.extend(self.requested.contains_key(&key).then_some(key)),
            Contention::Awaited => self.awaited.extend(self.held.contains_key(&key).then_some(key)),
        }
    }

    /// Takes every key for contended, because notices may be lost.
    pub fn on_timeout(&mut self) {
        self.blocked = self.requested.keys().copied().collect();
        self.awaited = self.held.keys().copied().collect();
    }

    /// Whether it is blocked, and holds a higher key that another batch awaits.
    #[must_use]
    pub fn must_yield(&self) -> bool {
        self.blocked.first().is_some_and(|blocked| self.awaited.range(blocked..).next().is_some())
    }

    /// Takes the next lock to release. It is requested again later.
    pub fn next_to_yield(&mut self) -> Option<u128> {
        let key = *self.awaited.range(self.blocked.first()?..).next()?;
        if mutated(Mutation::LocksNeverYield) {
            return None;
        }
        self.awaited.remove(&key);
        self.held.remove(&key);
        self.wanted.insert(key);
        Some(key)
    }

    /// Whether every key is locked or was refused.
    #[must_use]
    pub fn is_complete(&self) -> bool {
        self.wanted.is_empty() && self.requested.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_blocked_batch_yields_only_its_awaited_higher_locks() {
        let mut locks = LockSet::default();
        for key in 1..=4 {
            locks.want(key);
            assert_eq!(locks.next_request(), Some(key));
        }
        for key in [1, 3, 4] {
            locks.on_answer(key, true);
        }
        locks.on_contention(1, Contention::Awaited);
        locks.on_contention(4, Contention::Awaited);
        assert_eq!(locks.next_to_yield(), None);
        locks.on_contention(2, Contention::Blocked);
        assert_eq!([locks.next_to_yield(), locks.next_to_yield(), locks.next_request()], [Some(4), None, None]);
        locks.on_timeout();
        assert_eq!([locks.next_to_yield(), locks.next_to_yield()], [Some(3), None]);
        locks.on_answer(2, true);
        assert_eq!([locks.next_request(), locks.next_request()], [Some(3), Some(4)]);
        assert!(!locks.is_complete());
    }
}
