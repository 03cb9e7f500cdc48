//! The node's pub/sub registry: which channels and patterns have subscribers, and which cores have any.
//!
//! Each core keeps its own subscribers. This summary lets PUBLISH skip cores that have none, and lets PUBSUB and INFO
//! report all cores as one server.
//!
//! Invariant: a subscription is registered here before it is confirmed, so the client gets every message published
//! after the confirmation.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

use serde::{Deserialize, Serialize};

/// The kind of a subscription.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Kind {
    /// SUBSCRIBE: a channel.
    Channel,
    /// PSUBSCRIBE: all channels that match a pattern.
    Pattern,
    /// SSUBSCRIBE: a sharded channel, in a separate namespace.
    Shard,
}

impl Kind {
    /// All of them, by number.
    pub const ALL: [Self; 3] = [Self::Channel, Self::Pattern, Self::Shard];
}

/// A channel or a pattern. Its subscribers share the bytes.
pub type Name = Arc<[u8]>;

/// Subscriber counts per core and per name.
#[derive(Debug)]
pub struct NodeSubscriptions {
    /// Clients of each core that subscribe to anything.
    clients: Box<[AtomicUsize]>,
    names: SubscribedNames,
    /// The memory of all cores' subscriptions.
    bytes: AtomicUsize,
}

/// How many clients subscribe to each name, by [`Kind`]. It is locked for one lookup or change, or to list the names.
#[derive(Debug, Clone, Default)]
pub(crate) struct SubscribedNames(Arc<Mutex<[BTreeMap<Name, usize>; 3]>>);

impl SubscribedNames {
    pub(crate) fn lock(&self) -> MutexGuard<'_, [BTreeMap<Name, usize>; 3]> {
        self.0.lock().expect("a panic ends the process")
    }
}

impl NodeSubscriptions {
    /// Creates an empty registry.
    pub fn new(cores: u16) -> Self {
        Self {
            clients: (0..cores).map(|_| AtomicUsize::new(0)).collect(),
            names: SubscribedNames::default(),
            bytes: AtomicUsize::new(0),
        }
    }

    pub(crate) fn bytes(&self) -> usize {
        self.bytes.load(Ordering::Relaxed)
    }

    pub(crate) fn charge(&self, bytes: usize) {
        self.bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    pub(crate) fn release(&self, bytes: usize) {
        let before = self.bytes.fetch_sub(bytes, Ordering::Relaxed);
        assert!(before >= bytes, "the memory was counted");
    }

    /// A client of a core subscribes to its first name.
    pub fn add_client(&self, core: u16) {
        self.clients[usize::from(core)].fetch_add(1, Ordering::AcqRel);
    }

    /// A client of a core has no subscription any more.
    pub fn remove_client(&self, core: u16) {
        let before = self.clients[usize::from(core)].fetch_sub(1, Ordering::AcqRel);
        assert!(before > 0, "a client that leaves has subscribed");
    }

    /// The cores that have subscribers.
    pub fn cores(&self) -> impl Iterator<Item = u16> + '_ {
        let listens = |(core, clients): (u16, &AtomicUsize)| (clients.load(Ordering::Acquire) > 0).then_some(core);
        (0..).zip(&self.clients).filter_map(listens)
    }

    /// Clients that subscribe to anything.
    pub fn clients(&self) -> usize {
        self.clients.iter().map(|clients| clients.load(Ordering::Relaxed)).sum()
    }

    /// One more client subscribes to a name.
    pub fn join(&self, kind: Kind, name: &Name) {
        *self.lock()[kind as usize].entry(Arc::clone(name)).or_default() += 1;
    }

    /// A client unsubscribes from a name.
    pub fn leave(&self, kind: Kind, name: &[u8]) {
        let names = &mut self.lock()[kind as usize];
        let clients = names.get_mut(name).expect("the subscription exists");
        *clients -= 1;
        if *clients == 0 {
            names.remove(name);
        }
    }

    /// Names with subscribers.
    pub fn len(&self, kind: Kind) -> usize {
        self.lock()[kind as usize].len()
    }

    /// Clients that subscribe to a name.
    pub fn subscribers(&self, kind: Kind, name: &[u8]) -> usize {
        self.lock()[kind as usize].get(name).copied().unwrap_or(0)
    }

    /// The names with subscribers that pass `is_wanted`, ascending.
    pub fn names(&self, kind: Kind, is_wanted: impl Fn(&[u8]) -> bool) -> Vec<Name> {
        self.lock()[kind as usize].keys().filter(|name| is_wanted(name)).cloned().collect()
    }

    pub(crate) fn all_names(&self) -> &SubscribedNames {
        &self.names
    }

    fn lock(&self) -> MutexGuard<'_, [BTreeMap<Name, usize>; 3]> {
        self.names.lock()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_there_as_long_as_somebody_listens() {
        let (subscriptions, name) = (NodeSubscriptions::new(3), Name::from(&b"news"[..]));
        assert_eq!((subscriptions.cores().count(), subscriptions.clients()), (0, 0));
        for core in [2, 0] {
            subscriptions.add_client(core);
            subscriptions.join(Kind::Channel, &name);
        }
        assert_eq!((subscriptions.cores().collect::<Vec<_>>(), subscriptions.clients()), (vec![0, 2], 2));
        assert_eq!(
            (subscriptions.subscribers(Kind::Channel, b"news"), subscriptions.subscribers(Kind::Shard, b"news")),
            (2, 0)
        );
        assert_eq!(subscriptions.names(Kind::Channel, |name| name.starts_with(b"n")), [Arc::clone(&name)]);
        subscriptions.leave(Kind::Channel, b"news");
        assert_eq!(subscriptions.len(Kind::Channel), 1);
        subscriptions.leave(Kind::Channel, b"news");
        subscriptions.remove_client(0);
        assert_eq!((subscriptions.len(Kind::Channel), subscriptions.cores().collect::<Vec<_>>()), (0, vec![2]));
    }
}
