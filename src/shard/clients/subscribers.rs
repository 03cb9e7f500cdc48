//! Published messages at the clients of one core: delivery to subscribers, and the clients' side of flow control.
//!
//! A subscriber *lags* while much output waits for it. Its output is sent in parts, so that each completed send shows
//! that it still reads.
//!
//! Invariant: publishers wait for a subscriber only until [`limits::SUBSCRIBER_SEND_TIMEOUT`] after its last send
//! began.

use std::net::IpAddr;
use std::sync::Arc;

use annulus_cluster::control_plane::membership::Role;
use annulus_object::mutation::{Mutation, mutated};

use super::session::{Blocked, Requester};
use super::{Clients, output_limit};
use crate::commands::messages::Message;
use crate::commands::sentinel;
use crate::limits;
use crate::node::shared::subscriptions::Kind;
use crate::node::telemetry::metrics::Metric;
use crate::node::view::cluster_view::{ClusterView, MemberView};
use crate::node::view::coverage::Extent;
use crate::shard::core::Core;
use crate::shard::execution::request::Reply;

/// Whether a port has the keyspace events of a partition (rule K3).
fn shows_events(core: &Core, on_core_port: bool, partition: u16) -> bool {
    let coverage = core.cluster.coverage.as_ref();
    let is_primary = coverage.is_none_or(|coverage| coverage.all().core_of(partition).node == core.cluster.view.own);
    match Extent::of(core.node.config.announce, on_core_port) {
        _ if mutated(Mutation::EventAtEveryPrimary) => true,
        Extent::Core => is_primary && core.map.core_of(partition) == core.number,
        Extent::Node => is_primary,
        Extent::Cluster => true,
    }
}

impl Clients {
    /// Delivers a message to all subscribers of its channel, and returns the number of deliveries.
    pub fn deliver(&mut self, core: &mut Core, message: Message<'_>) -> usize {
        self.deliver_in(core, message, None)
    }

    /// The same for a message that may be the event of a key in a `partition`.
    pub(crate) fn deliver_in(&mut self, core: &mut Core, message: Message<'_>, partition: Option<u16>) -> usize {
        let mut given = 0;
        let mut slow = Vec::new();
        for (kind, name, clients) in core.listeners.of(message) {
            for &index in clients {
                let on_core_port = self.sessions.get_mut(index).requester.client.on_core_port;
                if partition.is_some_and(|partition| !shows_events(core, on_core_port, partition)) {
                    continue;
                }
                given += usize::from(self.push_message(core, index, message, (kind, name), &mut slow));
            }
        }
        core.counts.add(Metric::MessagesDelivered, given as u64);
        slow.into_iter().for_each(|index| self.close_slow(core, index));
        given
    }

    /// Publishes Redis Sentinel's failover event to its subscribers: a member is lost, and which node to use instead.
    /// All of them get it, because a node of another version or setting may have named the lost member.
    pub fn tell_of_lost(&mut self, core: &mut Core, lost: &MemberView) {
        self.publish_switch(core, |_, _| Some(lost));
    }

    /// Publishes that event to the subscribers whose master has changed for another reason since the view `before`:
    /// a node was demoted, has recovered, has joined or leaves.
    pub(crate) fn tell_of_new_masters(&mut self, core: &mut Core, before: &ClusterView) {
        let view = Arc::clone(&core.cluster.view);
        let preferred = core.runtime.sentinel_master;
        if sentinel::may_switch(before, &view) {
            let is_lost = |node| view.member(node).is_some_and(|now| !now.is_up && now.role == Role::Active);
            self.publish_switch(core, |name, host| {
                sentinel::master_named(before, preferred, name, host).filter(|old| !is_lost(old.node))
            });
        }
    }

    /// Sends each subscriber of `+switch-master` from the member that `old_master` gives for a name and its host to that
    /// name's master.
    fn publish_switch<'a>(&mut self, core: &mut Core, old_master: impl Fn(&str, IpAddr) -> Option<&'a MemberView>) {
        let mut slow = Vec::new();
        let preferred = core.runtime.sentinel_master;
        let watched = Message { is_sharded: false, channel: sentinel::SWITCHED, payload: b"" };
        for (kind, name, clients) in core.listeners.of(watched) {
            for &index in clients {
                let client = &self.sessions.get_mut(index).requester.client;
                let old = |name: &str| old_master(name, client.peer.ip());
                for text in sentinel::switched_from(&core.node, &core.cluster.view, preferred, old, client) {
                    let message = Message { payload: text.as_bytes(), ..watched };
                    self.push_message(core, index, message, (kind, name), &mut slow);
                }
            }
        }
        slow.into_iter().for_each(|index| self.close_slow(core, index));
    }

    /// Appends a message to a client's output, unless the client is closing. It goes behind all outstanding replies, so
    /// a message never precedes the confirmation of its subscription. A client above its hard output limit is added to
    /// `slow`.
    fn push_message(
        &mut self,
        core: &Core,
        index: u32,
        message: Message<'_>,
        subscribed: (Kind, &[u8]),
        slow: &mut Vec<u32>,
    ) -> bool {
        let session = self.sessions.get_mut(index);
        if session.is_over() {
            return false;
        }
        let Requester { client, replies, .. } = &mut session.requester;
        replies.answer(|_, out| {
            message.write(out, client.protocol, subscribed);
            Reply::Ready
        });
        if replies.unread_bytes() as u64 > output_limit(core, client).hard_bytes {
            slow.push(index);
        }
        if replies.unread_bytes() > limits::SUBSCRIBER_BACKLOG_BYTES && !session.is_lagging {
            session.is_lagging = true;
            self.lagging.push(index);
            if !session.sending {
                session.send_began_ns = core.now.steady_ns;
            }
        }
        self.mark_dirty(index);
        true
    }

    /// Sends a subscriber its output, or the first part of it.
    pub(super) fn send_to_subscriber(&mut self, core: &mut Core, index: u32, output: Vec<u8>) {
        let parts = &mut self.sessions.get_mut(index).unsent_parts;
        if output.len() <= limits::SUBSCRIBER_BACKLOG_BYTES {
            parts.push_back(output);
        } else {
            parts.extend(output.chunks(limits::SUBSCRIBER_BACKLOG_BYTES).map(<[u8]>::to_vec));
        }
        self.send_next_part(core, index);
    }

    pub(super) fn send_next_part(&mut self, core: &mut Core, index: u32) {
        let session = self.sessions.get_mut(index);
        session.send_began_ns = core.now.steady_ns;
        core.outbox.sends.extend(session.connection.zip(session.unsent_parts.pop_front()));
        self.awaits_sends |= session.requester.replies.unread_bytes() > limits::SUBSCRIBER_BACKLOG_BYTES;
    }

    /// Begins an event-loop iteration. The last iteration's sends have been submitted.
    #[inline]
    pub(crate) fn begin_turn(&mut self) {
        self.awaits_sends = false;
    }

    /// Whether work waits for a send of this iteration to complete. The core must not sleep then: a send that completes
    /// at once causes no wake-up.
    pub(crate) fn awaits_sends(&self) -> bool {
        self.awaits_sends
    }

    /// Whether publishers have to wait for a subscriber that lags and still reads.
    pub(crate) fn has_lagging_reader(&mut self, core: &Core) -> bool {
        let mut any = false;
        self.lagging.retain(|index| {
            let session = self.sessions.get_mut(*index);
            session.is_lagging = session.requester.replies.unread_bytes() > limits::SUBSCRIBER_BACKLOG_BYTES;
            let sending_ns = u128::from(core.now.steady_ns - session.send_began_ns);
            any |= session.is_lagging && !session.closed && sending_ns < limits::SUBSCRIBER_SEND_TIMEOUT.as_nanos();
            session.is_lagging
        });
        any
    }

    /// Unblocks the publishers that waited for flow control, round-robin, because the first may fill the window.
    #[inline]
    pub(crate) fn release_publishers(&mut self) {
        if self.publishers.is_empty() {
            return;
        }
        self.publishers.rotate_left(1);
        for index in self.publishers.drain(..) {
            self.sessions.get_mut(index).blocked = Blocked::No;
            self.ready.push(index);
        }
    }
}
