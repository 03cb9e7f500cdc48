//! The messages of client tracking within one node. `shard/tracking.rs` explains the protocol.

use super::Core;
use crate::commands::connection::tracking::Prefixes;
use crate::node::shared::tracking::ClientRef;

/// A message for a client.
#[derive(Debug, Clone)]
pub(in crate::shard) enum Push {
    Keys(Vec<Box<[u8]>>),
    AllKeys,
    /// The client with this id, to which it redirects, is gone.
    RedirectBroken(u64),
}

/// Whose caches are invalidated as a whole.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::shard) enum FlushScope {
    BroadcastClients,
    AllClients,
}

/// A message between the cores of a node. Those from one core to another arrive in order, and never wait for capacity.
#[derive(Debug)]
#[rustfmt::skip]
pub(in crate::shard) enum TrackingNotice {
    /// To every core, which replies to `token` once the members know the prefixes.
    Subscribe { client: ClientRef, prefixes: Prefixes, token: u64 },
    Unsubscribe { client: ClientRef, prefixes: Prefixes },
    Invalidate { client: u64, push: Push },
    Broadcast { client: u64, keys: Vec<Box<[u8]>> },
    Flush(FlushScope),
    Redirect { origin: ClientRef, target: u64, push: Push },
}

impl Core {
    pub(in crate::shard) fn send_notice(&mut self, to: u16, notice: TrackingNotice) {
        self.tracking_notices.push_back((to, notice));
    }

    /// Ends a client's subscriptions to these prefixes.
    pub(in crate::shard) fn untrack_prefixes(&mut self, id: u64, prefixes: &Prefixes) {
        if prefixes.is_empty() {
            return;
        }
        let client = ClientRef { id, core: self.number };
        for to in 0..self.map.cores() {
            self.send_notice(to, TrackingNotice::Unsubscribe { client, prefixes: prefixes.clone() });
        }
    }
}
