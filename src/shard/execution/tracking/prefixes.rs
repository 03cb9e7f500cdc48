//! The subscribers of key prefixes.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use annulus_object::Database;

use crate::commands::connection::tracking::PREFIX_OVERHEAD_BYTES;

pub(super) struct PrefixTable<S> {
    subscribers: BTreeMap<Box<[u8]>, BTreeSet<S>>,
    bytes: usize,
}

impl<S> Default for PrefixTable<S> {
    fn default() -> Self {
        Self { subscribers: BTreeMap::new(), bytes: 0 }
    }
}

impl<S: Ord + Copy> PrefixTable<S> {
    pub(super) fn is_empty(&self) -> bool {
        self.subscribers.is_empty()
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn iter(&self) -> impl ExactSizeIterator<Item = (&[u8], &BTreeSet<S>)> {
        self.subscribers.iter().map(|(prefix, subscribers)| (&**prefix, subscribers))
    }

    /// Returns whether the prefix is new.
    pub(super) fn add(&mut self, prefix: &[u8], subscriber: S) -> bool {
        let subscribers = self.subscribers.entry(prefix.into()).or_default();
        let is_new = subscribers.is_empty();
        if subscribers.insert(subscriber) {
            self.bytes += prefix.len() + PREFIX_OVERHEAD_BYTES;
        }
        is_new
    }

    /// Returns whether this was the prefix's last subscriber.
    pub(super) fn remove(&mut self, prefix: &[u8], subscriber: S) -> bool {
        let Some(subscribers) = self.subscribers.get_mut(prefix) else { return false };
        if subscribers.remove(&subscriber) {
            self.bytes -= prefix.len() + PREFIX_OVERHEAD_BYTES;
        }
        subscribers.is_empty() && self.subscribers.remove(prefix).is_some()
    }

    /// The prefixes of the key with this stored name, in any database, the longest first.
    pub(super) fn matching<'t>(&'t self, name: &[u8]) -> impl Iterator<Item = (&'t [u8], &'t BTreeSet<S>)> {
        let mut rest = Database::split_user_key(name).map(|(_, key)| key);
        std::iter::from_fn(move || {
            loop {
                // Every prefix of the key is also one of the key's predecessor.
                let key = rest?;
                let (before, subscribers) =
                    self.subscribers.range::<[u8], _>((Bound::Unbounded, Bound::Included(key))).next_back()?;
                let common = before.iter().zip(key).take_while(|(one, other)| one == other).count();
                if common == before.len() {
                    rest = common.checked_sub(1).map(|length| &key[..length]);
                    return Some((&**before, subscribers));
                }
                rest = Some(&key[..common]);
            }
        })
    }
}
