//! The Pub/Sub subscriptions of this core's clients.
//!
//! Invariant: a subscription is recorded in three places, which change together here: the client, the core, and the
//! node's `NodeSubscriptions`. A client's subscriptions end before its index is reused.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::core::Core;
use crate::commands::Args;
use crate::commands::client_state::ClientState;
use crate::commands::connection::subscriber_counts::{SubscriberCounts, SubscriberQuery};
use crate::commands::glob;
use crate::commands::messages::{self, Message, Subscriptions};
use crate::node::shared::subscriptions::{Kind, Name};

/// The memory of a name in the tables of the core and the node, beside its own bytes; and that of each of its subscribers.
const NAME_OVERHEAD_BYTES: usize = 224;
const SUBSCRIBER_BYTES: usize = 48;
/// The subscriptions of a node get this share of `memory-limit`.
const MEMORY_SHARE: u64 = 4;

const NO_ROOM: &str = "OOM subscriptions would exceed a quarter of memory-limit; none was added: subscribe to fewer channels, or \
                       raise memory-limit";

/// The memory of one subscription. The only subscriber of a name on its core also pays for the name.
fn subscription_bytes(name: &[u8], is_only_subscriber: bool) -> usize {
    SUBSCRIBER_BYTES + if is_only_subscriber { NAME_OVERHEAD_BYTES + name.len() } else { 0 }
}

/// This core's subscribers, by channel or pattern.
#[derive(Debug, Default)]
pub struct Listeners {
    /// Indexes of clients by name, by kind.
    clients: [BTreeMap<Name, BTreeSet<u32>>; 3],
}

impl Listeners {
    /// The channel and the patterns that match a message, each with its subscribers.
    pub fn of<'a>(&'a self, message: Message<'a>) -> impl Iterator<Item = (Kind, &'a [u8], &'a BTreeSet<u32>)> {
        let kind = if message.is_sharded { Kind::Shard } else { Kind::Channel };
        let exact = self.clients[kind as usize].get(message.channel).map(|clients| (kind, message.channel, clients));
        // Sharded channels have no patterns.
        let patterns =
            if message.is_sharded { Default::default() } else { self.clients[Kind::Pattern as usize].iter() };
        let matching = patterns.filter(move |(pattern, _)| glob::matches(pattern, message.channel));
        exact.into_iter().chain(matching.map(|(pattern, clients)| (Kind::Pattern, &**pattern, clients)))
    }

    /// This core's answer to a subcommand of PUBSUB.
    pub(super) fn select(&self, query: &SubscriberQuery) -> SubscriberCounts {
        query.select(&self.clients[query.kind() as usize], BTreeSet::len)
    }

    /// True when no client has subscribed to anything.
    #[cfg(test)]
    pub fn is_empty(&self) -> bool {
        self.clients.iter().all(BTreeMap::is_empty)
    }
}

impl Core {
    /// Checks that the node has memory for a client's further subscriptions. The error is the reply.
    pub(super) fn check_room_to_subscribe(
        &self,
        client: &ClientState,
        kind: Kind,
        names: Args<'_>,
    ) -> Result<(), &'static str> {
        let known = &self.listeners.clients[kind as usize];
        let is_new = |name: &[u8]| client.subscriptions.as_ref().is_none_or(|own| !own.names(kind).contains(name));
        let new_names = names.iter().filter(|name| is_new(name));
        let bytes: usize = new_names.map(|name| subscription_bytes(name, !known.contains_key(*name))).sum();
        let bytes_max = self.node.config.memory_limit_bytes / MEMORY_SHARE;
        if bytes > 0 && (self.node.audience.bytes() + bytes) as u64 > bytes_max { Err(NO_ROOM) } else { Ok(()) }
    }

    /// Subscribes a client to a channel or pattern, unless it already is.
    pub fn subscribe(&mut self, (index, client): (u32, &mut ClientState), kind: Kind, name: &[u8]) {
        let subscriptions = &self.node.audience;
        let own = client.subscriptions.get_or_insert_with(|| {
            subscriptions.add_client(self.number);
            Box::<Subscriptions>::default()
        });
        let clients = &mut self.listeners.clients[kind as usize];
        let name = clients.get_key_value(name).map_or_else(|| Name::from(name), |(known, _)| Arc::clone(known));
        if own.names_mut(kind).insert(Arc::clone(&name)) {
            subscriptions.join(kind, &name);
            let subscribers = clients.entry(Arc::clone(&name)).or_default();
            subscriptions.charge(subscription_bytes(&name, subscribers.is_empty()));
            let is_new = subscribers.insert(index);
            assert!(is_new, "a client's subscription stands with its core exactly if it stands with the client");
        }
    }

    /// Ends a client's subscription to a channel or pattern, if it has one.
    pub fn unsubscribe(&mut self, (index, client): (u32, &mut ClientState), kind: Kind, name: &[u8]) {
        let Some(own) = &mut client.subscriptions else { return };
        if !own.names_mut(kind).remove(name) {
            return;
        }
        let names = &mut self.listeners.clients[kind as usize];
        let clients = names.get_mut(name).expect("a client's subscription stands with its core");
        let was_there = clients.remove(&index);
        assert!(was_there, "a client's subscription stands with its core under the client's index");
        self.node.audience.release(subscription_bytes(name, clients.is_empty()));
        if clients.is_empty() {
            names.remove(name);
        }
        self.node.audience.leave(kind, name);
        if own.is_empty() {
            client.subscriptions = None;
            self.node.audience.remove_client(self.number);
        }
    }

    /// Ends all subscriptions and the MONITOR of a client that disconnects or is reset.
    pub fn forget_subscriptions(&mut self, (index, client): (u32, &mut ClientState)) {
        self.end_script_trace(index, client);
        self.set_monitor(index, client, false);
        for kind in Kind::ALL {
            messages::names(client, kind).iter().for_each(|name| self.unsubscribe((index, client), kind, name));
        }
        assert!(client.subscriptions.is_none(), "no subscription is left after unsubscribing from all");
    }
}
