//! Which clients of this core have subscribed to which names.
//!
//! Invariant: a subscription stands in three places, and is changed here in all of them: with its client, with its core, and with
//! the node's [`NodeSubscriptions`](crate::node::shared::subscriptions::Audience). A client's subscriptions end before its index is given to another one.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::core::Core;
use crate::commands::client_state::ClientState;
use crate::commands::glob;
use crate::commands::messages::{self, Message, Subscriptions};
use crate::node::shared::subscriptions::{Kind, Name};

/// See the module.
#[derive(Debug, Default)]
pub struct Listeners {
    /// Indexes of clients by name, by kind.
    clients: [BTreeMap<Name, BTreeSet<u32>>; 3],
}

impl Listeners {
    /// The names under which a message is subscribed to, each with its clients.
    pub fn of<'a>(&'a self, message: Message<'a>) -> impl Iterator<Item = (Kind, &'a [u8], &'a BTreeSet<u32>)> {
        let kind = if message.is_sharded { Kind::Shard } else { Kind::Channel };
        let exact = self.clients[kind as usize].get(message.channel).map(|clients| (kind, message.channel, clients));
        // Sharded channels have no patterns.
        let patterns = (!message.is_sharded).then_some(&self.clients[Kind::Pattern as usize]).into_iter().flatten();
        let matching = patterns.filter(move |(pattern, _)| glob::matches(pattern, message.channel));
        exact.into_iter().chain(matching.map(|(pattern, clients)| (Kind::Pattern, &**pattern, clients)))
    }

    /// True when no client has subscribed to anything.
    #[cfg(test)]
    pub fn is_empty(&self) -> bool {
        self.clients.iter().all(BTreeMap::is_empty)
    }
}

impl Core {
    /// A client subscribes to a name, if it has not yet.
    pub fn subscribe(&mut self, (index, client): (u32, &mut ClientState), kind: Kind, name: &[u8]) {
        let audience = &self.node.audience;
        let own = client.subscriptions.get_or_insert_with(|| {
            audience.add_client(self.number);
            Box::<Subscriptions>::default()
        });
        let clients = &mut self.listeners.clients[kind as usize];
        let name = clients.get_key_value(name).map_or_else(|| Name::from(name), |(known, _)| Arc::clone(known));
        if own.names_mut(kind).insert(Arc::clone(&name)) {
            audience.join(kind, &name);
            let is_new = clients.entry(name).or_default().insert(index);
            assert!(is_new, "a client's subscription stands with its core exactly if it stands with the client");
        }
    }

    /// A client ends its subscription to a name, if it has one.
    pub fn unsubscribe(&mut self, (index, client): (u32, &mut ClientState), kind: Kind, name: &[u8]) {
        let Some(own) = &mut client.subscriptions else { return };
        if !own.names_mut(kind).remove(name) {
            return;
        }
        let names = &mut self.listeners.clients[kind as usize];
        let clients = names.get_mut(name).expect("a client's subscription stands with its core");
        let was_there = clients.remove(&index);
        assert!(was_there, "a client's subscription stands with its core under the client's index");
        if clients.is_empty() {
            names.remove(name);
        }
        self.node.audience.leave(kind, name);
        if own.is_empty() {
            client.subscriptions = None;
            self.node.audience.remove_client(self.number);
        }
    }

    /// A client goes, or is as if new.
    pub fn forget_subscriptions(&mut self, (index, client): (u32, &mut ClientState)) {
        for kind in Kind::ALL {
            messages::names(client, kind).iter().for_each(|name| self.unsubscribe((index, client), kind, name));
        }
        assert!(client.subscriptions.is_none(), "who has unsubscribed from everything has no subscriptions");
    }
}
