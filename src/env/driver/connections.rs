//! The way of a new connection into a core.
//!
//! ```text
//! accepted ─▶ TLS handshake, on the pool ─▶ admitted: counted, given a core ─▶ adopted by that core's ring
//! ```
//!
//! Invariant: a client that was counted is either adopted, or counted out again.

use std::net::{Ipv4Addr, SocketAddr};
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;

use annulus_net::listener;
use annulus_net::tls::{HandshakeFailure, Negotiated, Session};

use super::{BASE_LISTENER, Driver};
use crate::limits;
use crate::node::{Node, Phase};
use crate::peers::core_inbox::{Connected, CoreEvent};

/// The reply to a client that exceeds the connection limit.
pub(super) const NO_ROOM: &[u8] = b"-ERR max number of clients reached\r\n";

/// Logs why TLS has ended a connection, once a minute for each address.
pub(super) fn log_tls_failure(node: &Node, peer: Option<SocketAddr>, why: &dyn std::fmt::Display) {
    let address = peer.map_or(Ipv4Addr::UNSPECIFIED.into(), |peer| peer.ip());
    if node.foreigners.is_news(address, "tls", Instant::now()) {
        tracing::warn!(peer = peer.map(tracing::field::display), "TLS has ended a connection: {why}");
    }
}

impl Driver {
    /// Begins to accept once the placeholder has stopped, and retries failed accepts after a delay: without free
    /// descriptors, an immediate retry would fail too.
    pub(super) fn maybe_accept(&mut self) {
        if !self.listeners.is_empty() && !self.node.defers_clients.load(Ordering::Acquire) {
            self.listeners.drain(..).for_each(|(number, socket)| self.ring.listen(number, socket));
        }
        if self.ring.has_failed_accepts() && self.turn_began.duration_since(self.accepts_tried) > limits::ACCEPT_RETRY {
            self.accepts_tried = self.turn_began;
            self.ring.retry_accepts();
        }
    }

    pub(super) fn on_accepted(&mut self, listener: u16, socket: OwnedFd) {
        let Some(tls) = &self.node.tls else { return self.admit(listener, Negotiated::plain(socket)) };
        let Ok((peer, _)) = listener::addresses(&socket) else { return };
        let (inboxes, core) = (Arc::clone(&self.node.inboxes), usize::from(self.core));
        tls.negotiate(socket, move |result| {
            let inbox = inboxes[core].get().expect("a core that accepts has one");
            // If the core has stopped or is far behind, the client is closed.
            let _ = inbox.send(CoreEvent::ClientNegotiated { listener, peer, result });
        });
    }

    pub(super) fn on_negotiated(
        &mut self,
        listener: u16,
        peer: SocketAddr,
        result: Result<Negotiated, HandshakeFailure>,
    ) {
        match result {
            Ok(client) => self.admit(listener, client),
            Err(HandshakeFailure::Gone) => {}
            Err(failure) => {
                self.shard.count_tls_failure();
                log_tls_failure(&self.node, Some(peer), &failure);
            }
        }
    }

    /// Counts a client, and gives it to its core.
    fn admit(&mut self, listener: u16, client: Negotiated) {
        let target = if listener == BASE_LISTENER { self.node.least_busy_core() } else { self.core };
        if !self.shard.may_connect(target) {
            self.refuse(client);
        } else if target == self.core {
            self.adopt(client);
        } else if self.node.tls.is_none() {
            self.handovers.push((target, client.socket));
        } else {
            let inbox = self.node.inboxes[usize::from(target)].get().expect("a core that serves has one");
            if inbox.send(CoreEvent::ClientAdmitted(client)).is_err() {
                self.node.remove_client(target);
            }
        }
    }

    /// Adopts a client that is already included in the node's client count.
    pub(super) fn adopt(&mut self, client: Negotiated) {
        let keepalive = self.shard.keepalive();
        let prepared =
            listener::configure(&client.socket, keepalive).and_then(|()| listener::addresses(&client.socket));
        match (prepared, self.node.phase()) {
            (Ok(addresses), Phase::Ready) => {
                let certified_name = client.session.as_ref().map(Session::peer_name);
                let connection = self.transport.adopt(&mut self.ring, client.socket, client.session);
                self.shard.on_connected(connection, addresses);
                if let Some(name) = certified_name {
                    self.shard.on_encrypted(connection, name.as_deref());
                }
                if !client.early_input.is_empty() {
                    self.shard.on_received(connection, &client.early_input);
                }
                return;
            }
            (Ok(_), _) => self.refuse(client),
            (Err(error), _) => tracing::debug!(core = self.core, %error, "a client went before it was taken in"),
        }
        self.node.remove_client(self.core);
    }

    /// Adopts a thread of this node as a client. It counts towards `maxclients`, but is not refused by it.
    pub(super) fn adopt_internal(&mut self, socket: OwnedFd) {
        if self.node.phase() == Phase::Ready && self.node.add_client(self.core, u64::MAX) {
            let connection = self.transport.adopt(&mut self.ring, socket, None);
            self.shard.on_internal_client(connection);
        }
    }

    /// Adopts a session of the console. `maxclients` does not refuse it either, so operators can look at a full node.
    pub(super) fn adopt_console(&mut self, socket: OwnedFd, addresses: (SocketAddr, SocketAddr), is_encrypted: bool) {
        if self.node.phase() == Phase::Ready && self.node.add_client(self.core, u64::MAX) {
            let connection = self.transport.adopt(&mut self.ring, socket, None);
            self.shard.on_connected(connection, addresses);
            if is_encrypted {
                self.shard.on_encrypted(connection, None);
            }
        }
    }

    pub(super) fn adopt_peer(&mut self, connected: Connected, link: Negotiated) {
        let connection = self.transport.adopt(&mut self.ring, link.socket, link.session);
        self.shard.on_peer_connected(connection, connected);
        if !link.early_input.is_empty() {
            self.shard.on_received(connection, &link.early_input);
        }
    }

    /// Tells a client why it is closed.
    fn refuse(&self, client: Negotiated) {
        match self.node.phase() {
            Phase::Ready => client.refuse(NO_ROOM),
            // Loading has just ended: the client connects again, like the placeholder's other clients.
            _ if self.node.loading.is_some() => {}
            _ => client.refuse(b"-TRYAGAIN the node is shutting down: connect to another one, or later\r\n"),
        }
    }
}
