//! Sends invalidations to the clients of one core, or to the clients that they redirect to.
//!
//! An invalidation is held until the replies that were outstanding at its arrival have left (rule C3). A blocking pop may
//! delay these for ever, so after a while the client gets an early copy too.
//!
//! Invariant: no message stands inside a reply.

use std::collections::{BTreeMap, VecDeque};

use annulus_cluster::base::mutation::{Mutation, mutated};
use annulus_net::resp::{Protocol, writer};

use super::session::{Requester, Session};
use super::{Clients, output_limit};
use crate::commands::client_state::ClientState;
use crate::node::shared::tracking::ClientRef;
use crate::node::telemetry::metrics::Metric;
use crate::shard::core::Core;
use crate::shard::core::tracking_notice::{FlushScope, Push, TrackingNotice};

const EARLY_COPY_US: u64 = 250_000;
/// One invalidation of all keys replaces a client's held ones beyond this size.
const HELD_BYTES_MAX: usize = 4 << 20;
/// The flushes that the cores ask for within this time count as one.
const SAME_FLUSH_US: u64 = 40_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Destination {
    /// The connection that the client's settings name.
    AsConfigured,
    OwnConnection,
}

struct HeldPush {
    push: Push,
    /// It follows the replies before this slot.
    barrier: u32,
    since_us: u64,
}

impl HeldPush {
    fn bytes(&self) -> usize {
        let keys = if let Push::Keys(keys) = &self.push { &keys[..] } else { &[] };
        size_of::<Self>() + keys.iter().map(|key| size_of_val(key) + key.len()).sum::<usize>()
    }
}

#[derive(Default)]
struct PushQueue {
    held: VecDeque<HeldPush>,
    /// So many at the front have had their early copy.
    copied: usize,
    bytes: usize,
}

impl PushQueue {
    fn next_due(&mut self, requester: &Requester, now_us: u64) -> Option<Push> {
        let Requester { replies, barriers, .. } = requester;
        if replies.awaits_before(barriers.reply_parts) {
            return None;
        }
        let is_free =
            |held: &mut HeldPush| !replies.awaits_before(held.barrier) || mutated(Mutation::InvalidationFirst);
        if let Some(held) = self.held.pop_front_if(is_free) {
            self.copied = self.copied.saturating_sub(1);
            self.bytes -= held.bytes();
            return Some(held.push);
        }
        let late = self.held.get(self.copied).filter(|held| now_us >= held.since_us + EARLY_COPY_US)?;
        self.copied += 1;
        Some(late.push.clone())
    }
}

/// By the ids of their clients.
#[derive(Default)]
pub(super) struct HeldPushes(BTreeMap<(u64, Destination), PushQueue>);

impl HeldPushes {
    pub(super) fn bytes(&self) -> usize {
        self.0.values().map(|queue| queue.bytes).sum()
    }

    fn add(&mut self, core: &Core, requester: &Requester, destination: Destination, push: Push) {
        let queue = self.0.entry((requester.client.id, destination)).or_default();
        let mut held = HeldPush { push, barrier: requester.replies.next_slot(), since_us: core.now_us() };
        if queue.bytes > HELD_BYTES_MAX {
            held = HeldPush { push: Push::AllKeys, since_us: queue.held[0].since_us, ..held };
            *queue = PushQueue::default();
        }
        queue.bytes += held.bytes();
        queue.held.push_back(held);
    }
}

/// Appends a message, unless the client's protocol has no form for it.
fn write_push(out: &mut Vec<u8>, client: &ClientState, push: &Push) {
    match (client.protocol, push) {
        (Protocol::Resp3, Push::RedirectBroken(_)) => out.extend_from_slice(b">2\r\n$21\r\ntracking-redir-broken\r\n"),
        (Protocol::Resp3, _) => out.extend_from_slice(b">2\r\n$10\r\ninvalidate\r\n"),
        (Protocol::Resp2, Push::Keys(_) | Push::AllKeys) if client.subscriptions.is_some() => {
            out.extend_from_slice(b"*3\r\n$7\r\nmessage\r\n$20\r\n__redis__:invalidate\r\n");
        }
        (Protocol::Resp2, _) => return,
    }
    match push {
        Push::Keys(keys) => {
            writer::array_header(out, keys.len());
            keys.iter().for_each(|key| writer::bulk(out, key));
        }
        Push::AllKeys => writer::null(out, client.protocol),
        Push::RedirectBroken(target) => writer::integer(out, target.cast_signed()),
    }
}

impl Clients {
    pub(in crate::shard) fn invalidate(&mut self, core: &Core, id: u64, push: Push) {
        let Some(Session { requester, .. }) = self.sessions.open_with_id(id) else { return };
        let Some(tracking) = &mut requester.client.tracking else { return };
        let destination = match push {
            Push::RedirectBroken(gone) if tracking.redirect.is_some_and(|target| target.id == gone) => {
                tracking.is_redirect_broken = true;
                Destination::OwnConnection
            }
            // The client has a new target by now, which must not miss the invalidation.
            Push::RedirectBroken(_) => return self.invalidate(core, id, Push::AllKeys),
            // It has read the key in another mode.
            Push::Keys(_) if tracking.is_broadcast() => return,
            Push::Keys(_) | Push::AllKeys => Destination::AsConfigured,
        };
        self.held_pushes.add(core, requester, destination, push);
    }

    /// Invalidates keys of one of a client's prefixes, as far as its user may read them.
    pub(in crate::shard) fn broadcast(&mut self, core: &Core, id: u64, mut keys: Vec<Box<[u8]>>) {
        let Some(Session { requester, .. }) = self.sessions.open_with_id(id) else { return };
        if let Some(user) = requester.client.restricted_user() {
            keys.retain(|key| user.may_read(key, true));
        }
        if !keys.is_empty() && requester.client.tracking.as_ref().is_some_and(|tracking| tracking.is_broadcast()) {
            self.held_pushes.add(core, requester, Destination::AsConfigured, Push::Keys(keys));
        }
    }

    pub(in crate::shard) fn flush_caches(&mut self, core: &Core, scope: FlushScope) {
        for (_, Session { requester, .. }) in self.sessions.iter_mut() {
            let Some(tracking) = &mut requester.client.tracking else { continue };
            // Without BCAST a cache fills only through its own connection.
            let is_still_empty = tracking.last_flush.is_some_and(|(commands, at_us)| {
                commands == requester.client.commands && core.now_us() < at_us + SAME_FLUSH_US
            });
            if tracking.is_broadcast() || scope == FlushScope::AllClients && !is_still_empty {
                tracking.last_flush = Some((requester.client.commands, core.now_us()));
                self.held_pushes.add(core, requester, Destination::AsConfigured, Push::AllKeys);
            }
        }
    }

    pub(in crate::shard) fn on_redirected(&mut self, core: &mut Core, origin: ClientRef, target: u64, push: Push) {
        if let Some(session) = self.sessions.open_with_id(target) {
            return self.held_pushes.add(core, &session.requester, Destination::OwnConnection, push);
        }
        core.send_notice(
            origin.core,
            TrackingNotice::Invalidate { client: origin.id, push: Push::RedirectBroken(target) },
        );
    }

    /// Sends the invalidations that are due. Returns whether others are still held.
    pub(in crate::shard) fn release_pushes(&mut self, core: &mut Core) -> bool {
        let mut queues = std::mem::take(&mut self.held_pushes.0);
        queues.retain(|(id, destination), queue| self.release_queue(core, *id, *destination, queue));
        self.held_pushes.0 = queues;
        !self.held_pushes.0.is_empty()
    }

    /// Returns whether the queue has more.
    fn release_queue(&mut self, core: &mut Core, id: u64, destination: Destination, queue: &mut PushQueue) -> bool {
        let Some(Session { requester, .. }) = self.sessions.open_with_id(id) else { return false };
        let redirect = match (destination, &requester.client.tracking) {
            (Destination::OwnConnection, _) => None,
            (Destination::AsConfigured, Some(tracking)) => tracking.redirect,
            (Destination::AsConfigured, None) => return false,
        };
        while let Some(push) = queue.next_due(requester, core.now_us()) {
            if let Some(target) = redirect {
                let origin = ClientRef { id, core: core.number };
                core.send_notice(target.core, TrackingNotice::Redirect { origin, target: target.id, push });
            } else {
                write_push(requester.replies.output_mut(), &requester.client, &push);
                core.counts.add(Metric::Invalidations, 1);
            }
        }
        let index = requester.index;
        if requester.replies.unread_bytes() as u64 > output_limit(core, &requester.client).hard_bytes {
            self.close_slow(core, index);
        } else if requester.replies.has_output() {
            self.mark_dirty(index);
        }
        !queue.held.is_empty()
    }
}
